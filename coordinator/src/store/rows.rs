//! Key encodings and typed accessors for the rows of the tables.
//!
//! Any module may read through them. The functions that write are for the state machine only.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use quire_proto::id::{DeviceId, NodeId, UnitId};
use quire_proto::reading::{Status, Via};
use quire_proto::store::{
    AuditRow, DeviceRow, EventRow, Heard, Member, Meta, ReachRow, RouterRow, ScriptRow, SegmentRow, Timeline,
    UnitRow,
};
use quire_proto::{address, convert};

use crate::network::topology::{ReachMap, SegmentLinks, SegmentReach};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt, key_after, prefix_end};

/// The key of the `Meta` row in [`Table::Meta`].
const META: &[u8] = b"meta";
/// The key of the `Timeline` row in [`Table::Meta`].
pub(crate) const TIMELINE: &[u8] = b"timeline";

/// Consecutive missed reads after which a device counts as offline. A single miss never does.
pub(crate) const OFFLINE_AFTER_MISSES: u32 = 2;

pub const DAY_MS: u64 = 24 * 3_600_000;

/// How far a node's wall clock may differ from the leader's before its times are corrected, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The longest time for which a routine commit waits for others.
pub(crate) const MAX_BATCH_INTERVAL_MS: u64 = 5_000;

/// True for an address that the operator hides from the Web Admin.
pub fn is_hidden_address(meta: &Meta, address: &str) -> bool {
    if meta.hide.is_empty() {
        return false;
    }

    let Some(socket) = address::socket(address) else { return false };
    let mut prefixes = meta.hide.iter().filter_map(|prefix| prefix.parse::<IpNet>().ok());
    prefixes.any(|prefix| prefix.contains(&socket.ip()))
}

/// The UTC day of a time, counted from 1 January 1970.
pub fn day(at_ms: u64) -> u64 {
    at_ms / DAY_MS
}

/// The last millisecond of a day.
pub(crate) fn day_end(day: u64) -> u64 {
    day.saturating_mul(DAY_MS).saturating_add(DAY_MS - 1)
}

/// The key of a node in [`Table::Members`] and [`Table::Recorded`], and of a number in
/// [`Table::Outbox`] and [`Table::Audit`].
pub fn number_key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// The key of a reading. Readings sort by time, then by id.
pub fn reading_key(at_ms: u64, id: &str) -> Vec<u8> {
    [&at_ms.to_be_bytes(), id.as_bytes()].concat()
}

/// Log index of the settings that sweeps and SNMPv3 user trials run under. Later settings that query devices
/// in the same way restart neither.
pub fn query_settings_index(meta: &Meta) -> u64 {
    if meta.asked_under > 0 { meta.asked_under } else { meta.settings_index }
}

/// The key of an event in [`Table::DeviceEvents`]. `event` is its key in [`Table::Events`].
pub(crate) fn device_event_key(device: &str, event: &[u8]) -> Vec<u8> {
    [device.as_bytes(), &[0], event].concat()
}

/// The events of one device id, by their keys in [`Table::Events`]. Reads only those events.
pub fn events_of(
    tables: &(impl TableRead + ?Sized),
    device: &str,
) -> Result<BTreeMap<Bytes, EventRow>, TableError> {
    let prefix = device_event_key(device, &[]);
    let from = device_event_key(device, &super::retention_cursor::scan_start(tables, Table::Events, &[])?);
    let mut events = BTreeMap::new();
    for (key, _) in tables.between(Table::DeviceEvents, &from, &prefix_end(&prefix), usize::MAX)? {
        let key = key.slice(prefix.len()..);
        if let Some(event) = tables.row(Table::Events, &key)? {
            events.insert(key, event);
        }
    }
    Ok(events)
}

/// The key of a device in [`Table::Places`]. The devices of a zone sort by address; those without an address
/// come last.
pub fn address_index_key(zone: &str, address: &str, id: &str) -> Vec<u8> {
    let mut key = zone_key(zone);
    match address::socket(address) {
        Some(socket) => {
            key.extend(ip_key(socket.ip()));
            key.extend(socket.port().to_be_bytes());
        }
        None => key.push(NO_ADDRESS),
    }
    key.extend(id.as_bytes());
    key
}

/// Key byte for a device without an address. It sorts after all addresses.
const NO_ADDRESS: u8 = u8::MAX;

fn zone_key(zone: &str) -> Vec<u8> {
    [zone.as_bytes(), &[0]].concat()
}

fn ip_key(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => [&[4], &ip.octets()[..]].concat(),
        IpAddr::V6(ip) => [&[6], &ip.octets()[..]].concat(),
    }
}

/// Visits the devices whose address is in a prefix of a zone, in address order. Reads only their rows. `visit` returns
/// false to stop.
pub fn devices_in(
    tables: &(impl TableRead + ?Sized),
    zone: &str,
    prefix: IpNet,
    visit: impl FnMut(DeviceRow) -> bool,
) -> Result<(), TableError> {
    let bound = |ip: IpAddr| [zone_key(zone), ip_key(ip)].concat();
    let to = prefix_end(&bound(prefix.broadcast()));
    devices_between(tables, bound(prefix.network()), &to, visit)
}

/// The prefixes that contain a device of any zone. Consecutive empty prefixes cost one seek together.
pub fn prefixes_with_devices(
    tables: &(impl TableRead + ?Sized),
    prefixes: impl Iterator<Item = IpNet>,
) -> Result<BTreeSet<IpNet>, TableError> {
    let mut prefixes: Vec<IpNet> = prefixes.collect();
    prefixes.sort_by_key(IpNet::network);
    let zones = if prefixes.is_empty() { Vec::new() } else { zones_in(tables, Table::Places)? };

    let mut populated = BTreeSet::new();
    for zone in zones {
        let bound = |ip: IpAddr| [zone_key(&zone), ip_key(ip)].concat();
        let mut next_key = Bytes::new();
        for prefix in &prefixes {
            let from = bound(prefix.network());
            if next_key[..] < from[..] {
                let Some((key, _)) = tables.range(Table::Places, &from, 1)?.pop() else { break };
                next_key = key;
            }
            if next_key[..] < prefix_end(&bound(prefix.broadcast()))[..] {
                populated.insert(*prefix);
            }
        }
    }
    Ok(populated)
}

/// Visits the devices that were last in a zone and have no address now. Reads only their rows.
pub fn displaced_devices(
    tables: &(impl TableRead + ?Sized),
    zone: &str,
    visit: impl FnMut(DeviceRow) -> bool,
) -> Result<(), TableError> {
    let from = [zone_key(zone), vec![NO_ADDRESS]].concat();
    let to = prefix_end(&from);
    devices_between(tables, from, &to, visit)
}

fn devices_between(
    tables: &(impl TableRead + ?Sized),
    mut from: Vec<u8>,
    to: &[u8],
    mut visit: impl FnMut(DeviceRow) -> bool,
) -> Result<(), TableError> {
    loop {
        let page = tables.between(Table::Places, &from, to, PAGE)?;
        let is_full_page = page.len() == PAGE;
        for (key, id) in page {
            if let Some(row) = tables.row(Table::Devices, &id)?
                && !visit(row)
            {
                return Ok(());
            }
            from = key_after(&key);
        }

        if !is_full_page {
            return Ok(());
        }
    }
}

/// The zones that have rows in [`Table::Places`] or [`Table::Segments`]. Reads one key per zone.
pub fn zones_in(tables: &(impl TableRead + ?Sized), table: Table) -> Result<Vec<String>, TableError> {
    let mut zones = Vec::new();
    let mut from = Vec::new();
    while let Some((key, _)) = tables.range(table, &from, 1)?.pop() {
        let zone = key.split(|byte| *byte == 0).next().unwrap_or_default();
        zones.push(String::from_utf8_lossy(zone).into_owned());
        // In each key a zero byte follows the zone, so this skips the zone's remaining keys.
        from = [zone, &[1]].concat();
    }
    Ok(zones)
}

/// Keys fetched at a time.
const PAGE: usize = 256;

/// The key in [`Table::Reach`] of one node's path to one segment.
pub fn reach_key(node: NodeId, segment: &str) -> Vec<u8> {
    [&node.0.to_be_bytes(), segment.as_bytes()].concat()
}

/// The state machine's singleton values. All are empty before the first log entry.
pub fn meta(tables: &(impl TableRead + ?Sized)) -> Result<Meta, TableError> {
    Ok(tables.row(Table::Meta, META)?.unwrap_or_default())
}

/// What the leader reported about a node in its last claim or renewal; `None` if it does not hear that node.
pub fn node_liveness(meta: &Meta, node: u64) -> Option<&Heard> {
    meta.heard.iter().find(|heard| heard.node == node)
}

/// Number of outbox entries that the Web Admin has not acknowledged.
pub fn outbox_pending(meta: &Meta) -> u64 {
    meta.outbox_next.saturating_sub(1).saturating_sub(meta.outbox_acked)
}

/// Number of devices in the reports: all that have not expired.
pub fn active_device_count(meta: &Meta) -> u64 {
    meta.devices.saturating_sub(meta.expired)
}

/// Like [`active_device_count`], for one unit.
pub fn active_devices_in(unit: &UnitRow) -> u32 {
    unit.devices.saturating_sub(unit.expired)
}

/// The prefixes that the settings exclude.
pub(crate) fn excluded_prefixes(meta: &Meta) -> Vec<IpNet> {
    meta.exclude.iter().filter_map(|prefix| prefix.parse().ok()).collect()
}

pub(crate) fn put_meta(tables: &mut Overlay<'_>, meta: &Meta) {
    tables.put(Table::Meta, META, meta);
}

/// All members, by id.
pub fn members(tables: &(impl TableRead + ?Sized)) -> Result<Vec<Member>, TableError> {
    tables.all(Table::Members, &[])
}

pub fn member(tables: &(impl TableRead + ?Sized), id: NodeId) -> Result<Option<Member>, TableError> {
    tables.row(Table::Members, &number_key(id.0))
}

/// The audit line of a join. It is stored under the id of the new node.
pub(crate) fn join_audit_text(name: &str) -> String {
    format!("node `{name}` joined")
}

/// The name with which a node joined, even after its removal; `None` for the first node, which never joined.
pub fn joined_as(tables: &(impl TableRead + ?Sized), node: NodeId) -> Result<Option<String>, TableError> {
    let entry: Option<AuditRow> = tables.row(Table::Audit, &number_key(node.0))?;
    Ok(entry.filter(|entry| entry.what.starts_with(&join_audit_text(&entry.by))).map(|entry| entry.by))
}

/// The last name of a former member.
pub fn former_name(tables: &(impl TableRead + ?Sized), node: NodeId) -> Result<Option<String>, TableError> {
    match meta(tables)?.former_members.into_iter().find(|former| former.id == node.0) {
        Some(former) => Ok(Some(former.name)),
        None => joined_as(tables, node),
    }
}

/// Stores the name of a leaving member in `meta`, unless the audit row of its join has that name.
pub(crate) fn keep_former_name(
    tables: &(impl TableRead + ?Sized),
    meta: &mut Meta,
    member: &Member,
) -> Result<(), TableError> {
    if joined_as(tables, NodeId(member.id))?.as_ref() != Some(&member.name) {
        meta.former_members
            .push(quire_proto::store::FormerMember { id: member.id, name: member.name.clone() });
    }
    Ok(())
}

/// All units, by id.
pub fn units(tables: &(impl TableRead + ?Sized)) -> Result<Vec<UnitRow>, TableError> {
    tables.all(Table::Units, &[])
}

/// The IPv6 units, by id. Reads at most a page of each IPv4 /8.
pub(crate) fn ipv6_units(tables: &(impl TableRead + ?Sized)) -> Result<Vec<UnitRow>, TableError> {
    let mut units = Vec::new();
    let mut from = Vec::new();
    loop {
        let page = tables.range(Table::Units, &from, PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(units) };
        from = through_first_octet(last).map_or_else(|| key_after(last), prefix_end);

        for (key, _) in page.iter().filter(|(key, _)| through_first_octet(key).is_none()) {
            units.extend(tables.row::<UnitRow>(Table::Units, key)?);
        }
    }
}

/// The start of an IPv4 unit's id, such as `hq:10.`. `None` for IPv6.
fn through_first_octet(id: &[u8]) -> Option<&[u8]> {
    let start = id.iter().position(|byte| *byte == b':')? + 1;
    let end = start + id[start..].iter().position(|byte| !byte.is_ascii_digit())?;
    (id[end] == b'.').then_some(&id[..=end])
}

pub fn unit(tables: &(impl TableRead + ?Sized), id: &UnitId) -> Result<Option<UnitRow>, TableError> {
    tables.row(Table::Units, id.as_str().as_bytes())
}

/// When a unit was first granted.
pub fn planned_at_ms(unit: &UnitRow) -> u64 {
    if unit.planned_at_ms == 0 { unit.granted_at_ms } else { unit.planned_at_ms }
}

pub fn device(tables: &(impl TableRead + ?Sized), id: &DeviceId) -> Result<Option<DeviceRow>, TableError> {
    tables.row(Table::Devices, id.as_str().as_bytes())
}

/// A device's address or, if it has none, its last one. This address decides whether it is hidden from the Web Admin.
pub fn last_address(device: &DeviceRow) -> &str {
    match device.addresses.first() {
        Some(last) if device.address.is_empty() => last,
        _ => &device.address,
    }
}

/// The latest changes of the leader and of the owners of units.
pub(crate) fn timeline(tables: &(impl TableRead + ?Sized)) -> Result<Timeline, TableError> {
    Ok(tables.row(Table::Meta, TIMELINE)?.unwrap_or_default())
}

/// A device's status as far as it is known. `reported` is the status in its latest reading.
pub fn status(device: &DeviceRow, reported: Option<Status>) -> Option<Status> {
    status_override(device).or(reported)
}

/// The status that replaces a device's last reported one: offline if it does not answer; unknown if it is not
/// polled, because it has no address, is excluded or is in no searched segment.
pub(crate) fn status_override(device: &DeviceRow) -> Option<Status> {
    if device.unasked {
        Some(Status::Unknown)
    } else if device.misses >= OFFLINE_AFTER_MISSES {
        Some(Status::Offline)
    } else if device.address.is_empty() {
        Some(Status::Unknown)
    } else {
        None
    }
}

/// Every node's measured paths to segments.
pub fn reaches(tables: &(impl TableRead + ?Sized)) -> Result<Vec<ReachRow>, TableError> {
    tables.all(Table::Reach, &[])
}

/// Every node's measured paths by segment, and the nodes' own links inside segments.
pub fn reach_map(tables: &(impl TableRead + ?Sized)) -> Result<(ReachMap, SegmentLinks), TableError> {
    let mut map = ReachMap::new();
    let mut links = SegmentLinks::new();
    for row in reaches(tables)? {
        let Some(reach) = row.reach else { continue };
        let Ok(segment) = reach.segment.parse() else { continue };
        let node = NodeId(row.node);

        for link in reach.links.iter().filter_map(|link| link.parse().ok()) {
            links.entry(segment).or_default().entry(node).or_default().push(link);
        }

        let path =
            SegmentReach { hops: reach.hops, reachable: reach.reachable, partly_routed: reach.partly_routed };
        map.entry(segment).or_default().insert(node, path);
    }
    Ok((map, links))
}

/// The key of a node's own surroundings in [`Table::Routers`].
pub fn surroundings_key(node: NodeId) -> Vec<u8> {
    [b"n", &node.0.to_be_bytes()[..]].concat()
}

/// The key of a router in [`Table::Routers`].
pub fn router_key(zone: &str, address: &str) -> Vec<u8> {
    [b"r", zone.as_bytes(), &[0], address.as_bytes()].concat()
}

/// The key of a found segment in [`Table::Segments`].
pub fn segment_key(zone: &str, prefix: &str) -> Vec<u8> {
    [zone.as_bytes(), &[0], prefix.as_bytes()].concat()
}

pub fn router(tables: &impl TableRead, zone: &str, address: IpAddr) -> Result<Option<RouterRow>, TableError> {
    tables.row(Table::Routers, &router_key(zone, &address.to_string()))
}

/// Every node's surroundings, and every router that was queried.
pub fn routers(tables: &(impl TableRead + ?Sized)) -> Result<Vec<RouterRow>, TableError> {
    tables.all(Table::Routers, &[])
}

/// Every segment that nodes found, by zone.
pub fn segments(tables: &(impl TableRead + ?Sized)) -> Result<Vec<SegmentRow>, TableError> {
    tables.all(Table::Segments, &[])
}

/// The uploaded profiles, by name.
pub fn scripts(tables: &(impl TableRead + ?Sized)) -> Result<Vec<ScriptRow>, TableError> {
    tables.all(Table::Scripts, &[])
}

/// The highest observation number that is stored for a node; 0 before the first.
pub fn recorded_through(tables: &(impl TableRead + ?Sized), node: NodeId) -> Result<u64, TableError> {
    let stored = tables.get(Table::Recorded, &number_key(node.0))?;
    Ok(stored.and_then(|bytes| bytes.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes))
}

pub(crate) fn put_recorded_through(tables: &mut Overlay<'_>, node: NodeId, seq: u64) {
    tables.put_bytes(Table::Recorded, &number_key(node.0), Bytes::copy_from_slice(&seq.to_be_bytes()));
}

/// Whether a device must be hidden from the Web Admin. The row's `hidden` flag says whether that has taken effect.
pub fn is_hidden(meta: &Meta, device: &DeviceRow) -> bool {
    is_hidden_address(meta, last_address(device))
}

/// Whether a device was last read over a node's USB or parallel cable.
pub fn is_from_cable(device: &DeviceRow) -> bool {
    convert::decode(&device.reading).is_ok_and(|reading| reading.via.contains(&Via::Usb))
}

/// Whether a device was last read over the cable of another node than this one.
pub fn is_on_other_cable(device: &DeviceRow, node: u64) -> bool {
    device.node != node && is_from_cable(device)
}

/// The key of an address in its zone.
pub fn address_key(zone: &str, address: &str) -> String {
    format!("address:{zone}/{address}")
}

/// Records a request for a sweep at the leader's time `at_ms`. Sweep times in the future, from a wall clock that has
/// since been corrected, are moved back. They would otherwise make the request look done.
pub(crate) fn request_sweep(unit: &mut UnitRow, at_ms: u64) {
    // A request that a person still waits for keeps its priority.
    if !super::search_log::is_urgent(unit)
        && let Some(log) = &mut unit.search
    {
        log.set_request(quire_proto::store::search_log::Request::General);
    }
    unit.asked_at_ms = at_ms;

    let move_back = |time_ms: &mut u64| {
        if *time_ms > at_ms.saturating_add(CLOCK_TOLERANCE_MS) {
            *time_ms = at_ms.saturating_sub(1);
        }
    };
    if let Some(sweep) = &mut unit.sweep
        && sweep.finished
    {
        move_back(&mut sweep.started_at_ms);
    }
    move_back(&mut unit.swept_at_ms);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn prefixes_with_devices_are_found_in_any_zone_order_and_nesting() {
        let mut tables = MemoryTables::default();
        for (zone, address) in
            [("a", "10.0.1.0:161"), ("a", "[fd00::5]:161"), ("a", ""), ("b", "10.0.9.255:161")]
        {
            let key = address_index_key(zone, address, "d");
            tables.change(|tables| tables.put_bytes(Table::Places, &key, Bytes::new()));
        }
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let populated = ["fd00::/64", "10.0.9.0/24", "10.0.1.0/24", "10.0.0.0/16"].map(net);
        let empty = ["10.0.0.0/24", "10.0.2.0/24", "10.0.10.0/24", "255.255.255.0/24", "fd01::/64"].map(net);

        let found = prefixes_with_devices(&tables, populated.into_iter().chain(empty)).unwrap();
        assert_eq!(found, BTreeSet::from(populated));
    }

    #[test]
    fn ipv6_units_are_found_among_pages_of_ipv4_units() {
        let ipv6 = ["a.b:100::/64", "a.b:10::/64", "a.b:::ffff:10.0.0.0/104", "c:fd00::/64"];
        let ipv4 = (0..600).map(|n| format!("a.b:10.{}.{}.0/24", n / 256, n % 256));
        let mut tables = MemoryTables::default();
        for unit in ipv4.chain(ipv6.map(str::to_owned)) {
            let row = UnitRow { unit, ..UnitRow::default() };
            tables.change(|tables| tables.put(Table::Units, row.unit.as_bytes(), &row));
        }

        let found: Vec<String> = ipv6_units(&tables).unwrap().into_iter().map(|row| row.unit).collect();
        assert_eq!(found, ipv6);
    }
}
