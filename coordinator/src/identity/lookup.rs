//! Resolution of user input to devices and units.
//!
//! A device is named by its id (also one that a merge retired), address, serial number, MAC address or engine
//! ID. Units to sweep are named by segment, unit id, prefix or address range.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use quire_proto::address::{self, Mac, ScanTarget};
use quire_proto::convert;
use quire_proto::id::UnitId;
use quire_proto::input;
use quire_proto::message::{self, SiteMessage};
use quire_proto::reading::Via;
use quire_proto::store::{DecisionRow, DeviceRow, FaceRow, KeyRow, Meta, UnitRow};

use crate::identity::faces::fast_path;
use crate::identity::{addresses, evidence};
use crate::network::block;
use crate::network::ip_set::{self, IpSet};
use crate::planner::unit_index::{self, UnreadReason};
use crate::settings::{self, Settings};
use crate::store::projection::DeviceAddressListView;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{ranges, rows};

/// The most devices that the error message for an ambiguous name lists.
const MAX_LISTED_MATCHES: usize = 10;

/// The id of the one device that `text` names, or a message that says why there is none. With `upstream`, the request
/// comes from the Web Admin, for which hidden devices do not exist.
pub fn find_device(
    tables: &(impl TableRead + ?Sized),
    text: &str,
    upstream: bool,
) -> Result<Result<String, SiteMessage>, TableError> {
    let meta = rows::meta(tables)?;
    let mut found = Vec::new();
    for id in matching_devices(tables, text)? {
        let row: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
        let is_hidden = upstream && rows::is_hidden(&meta, &row);
        if !is_hidden {
            found.push((id, row));
        }
    }

    if let [(id, _)] = &found[..] {
        return Ok(Ok(id.clone()));
    }
    if found.is_empty() {
        let hint = ": name it by its id, address or serial number; `quire devices --all` lists them";
        return Ok(Err(message::device_unknown(text).followed_by(hint)));
    }

    let more = if found.len() > MAX_LISTED_MATCHES { " and others" } else { "" };
    let describe =
        |(id, row): &(String, DeviceRow)| format!("{id} (at {} in zone {})", row.address, row.zone);
    let listed: Vec<String> = found.iter().take(MAX_LISTED_MATCHES).map(describe).collect();
    Ok(Err(message::device_ambiguous(text, listed.join(", ") + more)))
}

/// Like [`find_device`], but also refuses, with the reason, a device that cannot be read under these
/// settings.
pub fn find_readable_device(
    tables: &(impl TableRead + ?Sized),
    settings: &Settings,
    text: &str,
    upstream: bool,
) -> Result<Result<String, SiteMessage>, TableError> {
    let id = match find_device(tables, text, upstream)? {
        Ok(id) => id,
        Err(reason) => return Ok(Err(reason)),
    };
    let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(Ok(id)) };

    if row.address.is_empty() {
        return explain_displaced(tables, &row).map(Err);
    }

    let meta = rows::meta(tables)?;
    let reason = match unit_index::unread_reason(tables, &rows::excluded_prefixes(&meta), &row)? {
        None if has_no_working_user(&meta, settings, &row) => {
            message::device_rejects_users(&id, &row.address)
        }
        None => return Ok(Ok(id)),
        Some(UnreadReason::Excluded) => message::device_excluded(&id, &row.address),
        Some(UnreadReason::Unsearched) => message::device_not_searched(&id, &row.address),
        Some(UnreadReason::Unowned) => message::device_unassigned(&id, &row.address),
    };
    Ok(Err(reason))
}

/// The message for a device that has lost its address. It names the device that answers there now. Devices are hidden
/// by address, so a caller that may see the one may also see the other.
pub fn explain_displaced(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
) -> Result<SiteMessage, TableError> {
    let last = rows::last_address(device);
    let holder = addresses::device_at(tables, &rows::address_key(&device.zone, last))?;

    let answered = match holder {
        Some(id) => {
            let row: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
            let facts = convert::decode(&row.reading).unwrap_or_default().facts;
            let serial = facts.serial.as_ref().map(|serial| format!("serial {serial}"));
            let names = [facts.model.clone(), serial, Some(format!("device {id}"))];
            format!("answers at {last} ({})", names.into_iter().flatten().collect::<Vec<_>>().join(", "))
        }
        None => format!("answered at {last}"),
    };

    Ok(message::device_displaced(&device.id, answered))
}

/// Whether a device speaks SNMPv3, and the user that it last accepted has since been refused or removed from
/// the settings. A read offers no other user.
fn has_no_working_user(meta: &Meta, settings: &Settings, device: &DeviceRow) -> bool {
    // Without SNMPv3 users in the settings, communities are tried.
    let has_users = settings.snmp.iter().any(|entry| entry.credential.community().is_none());

    has_users
        && !settings::credential_numbers(meta, settings).contains(&device.credential)
        && convert::decode(&device.reading).is_ok_and(|reading| reading.via.contains(&Via::SnmpV3))
}

/// Converts a typed segment to the notation of unit rows. A unit's id, or any other text that is not a target, is only
/// trimmed.
pub fn canonical_segment(text: &str) -> String {
    let Ok(target) = input::canonical_target(text) else { return text.trim().to_owned() };
    target.parse::<IpNet>().map_or(target, |prefix| prefix.trunc().to_string())
}

/// Whether `text` names the unit by segment, id, prefix, range or one of its addresses. An empty text matches all units.
pub fn unit_matches(unit: &UnitRow, text: &str) -> bool {
    let is_network = text.is_empty() || unit.segment == text || is_in_range(unit, text);
    is_network
        || text.parse().is_ok_and(|part| is_in_part(unit, part))
        || (unit.block.is_none() && (unit.unit == text || unit.prefix == text || has_address(unit, text)))
}

/// Whether `part` is a prefix inside the unit's network that has addresses of the unit. A part up to a /16 names ranges, and
/// no block.
pub(crate) fn is_in_part(unit: &UnitRow, part: IpNet) -> bool {
    let is_inside = unit.segment.parse().is_ok_and(|segment: IpNet| segment.contains(&part));
    let overlaps = |prefix: IpNet| part.contains(&prefix) || prefix.contains(&part);
    is_inside
        && unit.prefix.parse().is_ok_and(overlaps)
        && (unit.block.is_none() || block::block_length(part).is_some())
}

/// All units. If `text` names ranges by an id, an address or a prefix up to a /16, those are among them even without a row.
pub fn units_for(tables: &impl TableRead, text: &str) -> Result<Vec<UnitRow>, TableError> {
    let text = canonical_segment(text);
    let prefix = text.parse::<IpNet>().ok().or_else(|| text.parse::<UnitId>().ok()?.prefix());
    let prefix = prefix.or_else(|| Some(text.parse::<IpAddr>().ok()?.to_canonical().into()));
    let part = IpSet::of(prefix.filter(|prefix| block::block_length(*prefix).is_none()).as_slice());

    let mut units = rows::units(tables)?;
    let mut named = Vec::new();
    for row in units.iter().filter(|row| row.prefix.parse().is_ok_and(|prefix| part.touches(prefix))) {
        let Some(block) = block::Block::of(row) else { continue };
        let octets = block.rowless().iter().filter(|octet| part.touches(block.range(*octet).into()));
        named.extend(octets.map(|octet| ranges::row_of_range(row, &block, octet)));
    }

    units.extend(named.into_iter().filter(|range| unit_matches(range, &text)));
    Ok(units)
}

/// Whether the text is one address inside the unit.
fn has_address(unit: &UnitRow, text: &str) -> bool {
    let Ok(address) = text.parse::<IpAddr>() else { return false };
    unit.prefix.parse::<IpNet>().is_ok_and(|prefix| prefix.contains(&address.to_canonical()))
}

/// Whether `text` is a range that contains all hosts of the unit's segment. A range of the settings consists of many
/// segments.
fn is_in_range(unit: &UnitRow, text: &str) -> bool {
    let Ok(ScanTarget::Range(first, last, None)) = text.parse::<ScanTarget>() else { return false };
    let Ok(segment) = unit.segment.parse::<IpNet>() else { return false };

    let (from, to) = ip_set::host_range(&ScanTarget::Prefix(segment, None));
    IpAddr::from(first) <= from && to <= IpAddr::from(last)
}

/// The segments that make up the range `text`. Empty unless they and the exclusions together cover the whole range.
fn segments_of_range(units: &[UnitRow], exclude: &[IpNet], text: &str) -> BTreeSet<String> {
    let Ok(ScanTarget::Range(first, last, None)) = text.parse::<ScanTarget>() else { return BTreeSet::new() };
    let inside = units.iter().filter(|unit| is_in_range(unit, text));
    let segments: BTreeSet<String> = inside.map(|unit| unit.segment.clone()).collect();

    let mut prefixes: Vec<IpNet> = segments.iter().filter_map(|segment| segment.parse().ok()).collect();
    prefixes.extend_from_slice(exclude);
    let mut range = IpSet::default();
    range.insert(first.into(), last.into());

    let is_covered = range.intersection_count(&IpSet::of(&prefixes)) == range.count();
    if is_covered { segments } else { BTreeSet::new() }
}

/// The names to request for a sweep of `text`, and a message that gives its size. The cluster knows segments,
/// their parts and unit ids, while users also write a unit's bare prefix, a range or an address. A text that matches nothing is
/// passed on unchanged, and the state machine rejects it.
pub fn sweep_targets(units: &[UnitRow], exclude: &[IpNet], text: &str) -> (Vec<String>, SiteMessage) {
    let text = &canonical_segment(text);

    let by_prefix = units
        .iter()
        .filter(|unit| unit.block.is_none())
        .filter(|unit| (unit.prefix == *text && unit.segment != *text) || has_address(unit, text));
    let mut names: Vec<String> = by_prefix.map(|unit| unit.unit.clone()).collect();
    names.extend(segments_of_range(units, exclude, text));
    if names.is_empty() || units.iter().any(|unit| unit.segment == *text) {
        names.push(text.to_owned());
    }

    let count = units.iter().filter(|unit| unit_matches(unit, text)).map(block::range_count).sum::<u64>();
    (names, sweep_requested(count as usize))
}

/// The answer to a request to sweep `count` units.
pub(crate) fn sweep_requested(count: usize) -> SiteMessage {
    message::sweep_requested(format!("{count} address {}", if count == 1 { "range" } else { "ranges" }))
}

/// The ids of all devices that `text` may name; exactly one if it is an id.
pub fn matching_devices(
    tables: &(impl TableRead + ?Sized),
    text: &str,
) -> Result<BTreeSet<String>, TableError> {
    let text = text.trim();
    if tables.get(Table::Devices, text.as_bytes())?.is_some() {
        return Ok(BTreeSet::from([text.to_owned()]));
    }

    if let Some(typed) = TypedAddress::parse(text) {
        return devices_at_address(tables, &typed);
    }

    let found = devices_with_evidence(tables, text)?;
    if !found.is_empty() {
        return Ok(found);
    }

    devices_with_retired_id(tables, text)
}

/// An address that a user typed to name a device.
struct TypedAddress {
    ip: IpAddr,
    /// The socket address and the printer's index behind it, if a port was given.
    endpoint: Option<(SocketAddr, u32)>,
}

impl TypedAddress {
    /// An IPv4 address that is written as an IPv6 one is converted.
    fn parse(text: &str) -> Option<TypedAddress> {
        let canonical = if text.contains('#') { None } else { input::canonical_target(text).ok() };

        if let Some((at, index)) = address::parse_endpoint(canonical.as_deref().unwrap_or(text)) {
            let ip = at.ip().to_canonical();
            return Some(TypedAddress { ip, endpoint: Some((SocketAddr::new(ip, at.port()), index)) });
        }

        let unbracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let ip: IpAddr = canonical.as_deref().unwrap_or(unbracketed).parse().ok()?;
        Some(TypedAddress { ip: ip.to_canonical(), endpoint: None })
    }

    fn matches(&self, stored: &str) -> bool {
        let Some((at, index)) = address::parse_endpoint(stored) else { return false };
        at.ip() == self.ip && self.endpoint.is_none_or(|endpoint| endpoint == (at, index))
    }
}

/// The devices that show `text` as their serial number, MAC address or engine ID.
fn devices_with_evidence(
    tables: &(impl TableRead + ?Sized),
    text: &str,
) -> Result<BTreeSet<String>, TableError> {
    let mut found = BTreeSet::new();
    for key in evidence_keys(text) {
        let row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();
        for face in row.faces {
            found.extend(device_of(tables, &face)?);
        }
    }
    Ok(found)
}

/// The devices that resulted from a merge of the device `retired`. Only the decision still has that id.
fn devices_with_retired_id(
    tables: &(impl TableRead + ?Sized),
    retired: &str,
) -> Result<BTreeSet<String>, TableError> {
    let mut found = BTreeSet::new();
    for merge in tables.all::<DecisionRow>(Table::Decisions, &[])? {
        if merged_ids(&merge).contains(&retired) {
            found.extend(device_of(tables, &merge.one)?);
        }
    }
    Ok(found)
}

/// The ids that two devices had when this decision merged them. Empty for other decisions.
fn merged_ids(decision: &DecisionRow) -> Vec<&str> {
    let is_merge = !decision.other.is_empty();

    match &decision.coded {
        _ if !is_merge => Vec::new(),
        Some(coded) => coded.arguments.values().map(String::as_str).collect(),
        // A row from before cluster version 11 has only the text of its release.
        None => {
            let ids = decision.what.strip_prefix("merged devices ");
            ids.map_or_else(Vec::new, |ids| ids.split(" and ").collect())
        }
    }
}

/// The devices at an address in any zone, or else those that were seen there: a device with several addresses
/// holds only the one where it was last read.
fn devices_at_address(
    tables: &(impl TableRead + ?Sized),
    typed: &TypedAddress,
) -> Result<BTreeSet<String>, TableError> {
    let mut found = BTreeSet::new();
    for zone in rows::zones_in(tables, Table::Places)? {
        rows::devices_in(tables, &zone, IpNet::from(typed.ip), |row: DeviceRow| {
            if typed.matches(&row.address) {
                found.insert(row.id);
            }
            true
        })?;
    }

    if found.is_empty() {
        tables.each(Table::Devices, &[], |_, row: DeviceAddressListView| {
            if row.addresses.iter().any(|address| typed.matches(address)) {
                found.insert(row.id);
            }
            true
        })?;
    }

    Ok(found)
}

/// The keys that `text` would have as a serial number, MAC address or engine ID. Serials are normalised by
/// vendor, so both forms are included.
fn evidence_keys(text: &str) -> BTreeSet<String> {
    let serials = [None, Some("another maker")]
        .into_iter()
        .filter_map(|vendor| evidence::normalize_serial(text, vendor));
    let serials = serials.map(|serial| format!("serial:{serial}"));
    let mac = text.parse::<Mac>().ok().map(|mac| format!("mac:{mac}"));

    serials.chain(mac).chain([text.to_owned(), format!("engine:{}", text.to_lowercase())]).collect()
}

/// The faces of a device, with that of its latest reading first. They include the sightings that the fast path has
/// deferred.
pub fn faces_of(tables: &(impl TableRead + ?Sized), device: &DeviceRow) -> Result<Vec<FaceRow>, TableError> {
    let mut faces = Vec::new();
    for key in &device.faces {
        if let Some(mut face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? {
            fast_path::catch_up(&mut face, device);
            faces.push(face);
        }
    }
    Ok(faces)
}

fn device_of(tables: &(impl TableRead + ?Sized), face: &str) -> Result<Option<String>, TableError> {
    Ok(tables.row::<FaceRow>(Table::Faces, face.as_bytes())?.map(|face| face.device))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::rows::{address_index_key, number_key};
    use crate::store::tables::MemoryTables;
    use bytes::Bytes;
    use prost::Message;
    use quire_proto::reading::Reading;

    fn tables() -> MemoryTables {
        let mut tables = MemoryTables::default();
        let mut put = |table, key: &[u8], row: Vec<u8>| {
            tables.commit([(table, Bytes::copy_from_slice(key), Some(Bytes::from(row)))].into_iter());
        };

        for (id, zone, address, serial) in [
            ("a", "any", "10.0.0.5:161", "CNB1234567"),
            ("b", "hq", "10.0.0.5:161", "X-77-Y"),
            ("c", "hq", "10.0.0.6:161", "X-77-Y"),
            ("d", "hq2", "10.0.0.7:1161", "S900"),
            ("e", "hq", "10.0.0.20:161", "S901"),
            ("f", "hq", "10.0.0.20:161#2", "S902"),
        ] {
            let addresses = vec![address.into(), format!("[fd00::{id}]:161")];
            let row = DeviceRow { id: id.into(), address: address.into(), addresses, ..DeviceRow::default() };
            put(Table::Devices, id.as_bytes(), row.encode_to_vec());
            put(Table::Places, &address_index_key(zone, address, id), id.into());
            let face = FaceRow { device: id.into(), ..FaceRow::default() };
            put(Table::Faces, id.as_bytes(), face.encode_to_vec());
            let faces = if serial == "X-77-Y" { vec!["b".into(), "c".into()] } else { vec![id.into()] };
            let key = KeyRow { faces, ..KeyRow::default() };
            put(Table::Keys, format!("serial:{serial}").as_bytes(), key.encode_to_vec());
        }

        let merge = DecisionRow { one: "a".into(), other: "x".into(), ..DecisionRow::default() };
        let uncoded = DecisionRow { what: "merged devices a and old".into(), ..merge.clone() };
        put(Table::Decisions, &number_key(6), uncoded.encode_to_vec());
        let coded = DecisionRow { coded: message::devices_merged("a", "gone").coded, ..merge };
        put(Table::Decisions, &number_key(7), coded.encode_to_vec());
        tables
    }

    #[test]
    fn device_lookup_matches_by_id_address_serial_or_retired_id() {
        let tables = tables();

        for (text, wanted) in [
            ("a", "a"),
            ("10.0.0.7", "d"),
            ("10.0.0.7:1161", "d"),
            ("10.0.0.7:161", ""),
            ("10.0.0.5", "a b"),
            ("10.0.0.20", "e f"),
            ("10.0.0.20:161", "e"),
            ("10.0.0.20:161#2", "f"),
            ("::ffff:10.0.0.7", "d"),
            ("[::ffff:10.0.0.7]:1161", "d"),
            ("fd00::d", "d"),
            ("[fd00::d]", "d"),
            ("[fd00::d]:161", "d"),
            ("[fd00::d]:162", ""),
            (" cnb1234567 ", "a"),
            ("00CNB1234567", "a"),
            ("serial:S900", "d"),
            ("x-77-y", "b c"),
            ("gone", "a"),
            ("old", "a"),
            ("merged", ""),
            ("nobody", ""),
            ("", ""),
        ] {
            let found = matching_devices(&tables, text).unwrap();
            assert_eq!(Vec::from_iter(found).join(" "), wanted, "{text}");
        }
    }

    #[test]
    fn find_device_reports_ambiguous_unknown_and_hidden_devices() {
        let mut tables = tables();
        let find = |tables: &MemoryTables, text, upstream| find_device(tables, text, upstream).unwrap();
        assert_eq!(find(&tables, "10.0.0.7", true).as_deref(), Ok("d"));
        let several = find(&tables, "10.0.0.5", true).unwrap_err();
        assert!(several.contains("a (at 10.0.0.5:161") && several.contains("b (at "), "{several}");
        assert!(find(&tables, "nobody", false).unwrap_err().starts_with("no device `nobody`"));

        let meta = Meta { hide: vec!["10.0.0.7/32".into()], ..Meta::default() };
        tables.commit([(Table::Meta, "meta".into(), Some(meta.encode_to_vec().into()))].into_iter());
        assert_eq!(find(&tables, "10.0.0.7", false).as_deref(), Ok("d"));
        assert!(find(&tables, "10.0.0.7", true).unwrap_err().starts_with("no device"), "it is hidden there");
    }

    #[test]
    fn request_to_read_an_unreadable_device_is_refused_with_the_reason() {
        let mut tables = tables();
        tables.change(|tables| {
            let addresses = vec!["10.0.0.5:161".into()];
            let lost = DeviceRow { id: "lost".into(), addresses, ..DeviceRow::default() };
            tables.put(Table::Devices, b"lost", &lost);
            for (unit, node) in [("any:10.0.0.7/32", 1), ("any:10.0.0.6/32", 0)] {
                tables.put(Table::Units, unit.as_bytes(), &UnitRow { node, ..UnitRow::default() });
            }
            let meta = Meta { exclude: vec!["10.0.0.8/32".into()], ..Meta::default() };
            rows::put_meta(tables, &meta);
            for (id, host) in [("excluded", 8), ("refused", 9)] {
                let row = DeviceRow { id: id.into(), address: format!("10.0.0.{host}:161"), ..lost.clone() };
                tables.put(Table::Devices, id.as_bytes(), &row);
            }
        });

        let find = |text| find_readable_device(&tables, &Settings::default(), text, false).unwrap();
        assert_eq!(find("10.0.0.7").as_deref(), Ok("d"));
        for (text, reason) in [
            ("lost", "device lost has no address now: another printer answered at 10.0.0.5:161"),
            ("excluded", "nobody reads device excluded at 10.0.0.8:161: the settings exclude"),
            ("refused", "nobody reads device refused at 10.0.0.9:161: its address is in no network"),
            ("c", "nobody reads device c at 10.0.0.6:161: no node can have"),
            ("nobody", "no device `nobody`"),
        ] {
            let message = find(text).unwrap_err();
            assert!(message.starts_with(reason), "{message}");
        }
    }

    #[test]
    fn read_of_a_device_without_a_working_snmpv3_user_is_refused_until_a_sweep() {
        let user = "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\nauth_pass = \"password a\"\n\
                    permission = \"p\"\n";
        let users = Settings::parse(user).unwrap();
        let mut tables = tables();

        for (via, credential, settings, is_read) in [
            (Via::SnmpV3, 1, &users, true),
            (Via::SnmpV3, 0, &users, false),
            (Via::SnmpV3, 7, &users, false),
            (Via::SnmpV2c, 0, &users, true),
            (Via::SnmpV3, 0, &Settings::default(), true),
        ] {
            tables.change(|tables| {
                let reading = convert::encode(&Reading { via: vec![via], ..Reading::default() });
                let row = DeviceRow {
                    id: "d".into(),
                    address: "10.0.0.7:1161".into(),
                    credential,
                    reading,
                    ..DeviceRow::default()
                };
                tables.put(Table::Devices, b"d", &row);
                let unit = UnitRow { node: 1, ..UnitRow::default() };
                tables.put(Table::Units, b"any:10.0.0.7/32", &unit);
            });

            let found = find_readable_device(&tables, settings, "d", false).unwrap();
            assert_eq!(found.is_ok(), is_read, "{via:?} {credential}: {found:?}");
            assert!(found.map_or_else(|why| why.contains("`quire sweep`"), |id| id == "d"));
        }
    }

    #[test]
    fn sweep_targets_can_be_given_as_a_segment_a_prefix_or_an_address_range() {
        let unit = |zone: &str, prefix: &str, segment: &str| UnitRow {
            unit: format!("{zone}:{prefix}"),
            prefix: prefix.into(),
            segment: segment.into(),
            ..UnitRow::default()
        };
        let units = [
            unit("a", "10.1.1.0/24", "10.1.0.0/16"),
            unit("a", "10.1.2.0/24", "10.1.0.0/16"),
            unit("b", "10.1.2.0/24", "10.1.2.0/24"),
            unit("b", "10.3.0.5/32", "10.3.0.5/32"),
            unit("b", "10.3.0.6/31", "10.3.0.6/31"),
        ];

        for (text, wanted, count) in [
            ("", "", "5 address ranges"),
            ("10.1.0.0/16", "10.1.0.0/16", "2 address ranges"),
            ("10.1.1.0/24", "a:10.1.1.0/24", "1 address range"),
            ("a:10.1.1.0/24", "a:10.1.1.0/24", "1 address range"),
            ("10.1.2.0/24", "a:10.1.2.0/24 10.1.2.0/24", "2 address ranges"),
            ("10.9.0.0/24", "10.9.0.0/24", "0 address ranges"),
            ("10.3.0.5-7", "10.3.0.5/32 10.3.0.6/31", "2 address ranges"),
            ("10.1.2.1-254", "10.1.2.0/24", "1 address range"),
        ] {
            let (names, message) = sweep_targets(&units, &[], text);
            assert_eq!(
                (names.join(" ").as_str(), message.text),
                (wanted, format!("asked for a sweep of {count}"))
            );
        }

        // A range that covers only part of a segment, or more than the segments, is passed on unchanged.
        for text in ["10.3.0.5-6", "10.3.0.5-8", "10.1.2.1-10.1.3.254"] {
            assert_eq!(sweep_targets(&units, &[], text).0, [text]);
        }
        let exclude = ["10.3.0.8/32".parse().unwrap()];
        assert_eq!(sweep_targets(&units, &exclude, "10.3.0.5-8").0, ["10.3.0.5/32", "10.3.0.6/31"]);
    }
}
