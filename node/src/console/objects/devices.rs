//! Devices with their readings, events and evidence, and the cases and decisions on their identity.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER;
use quire_coordinator::identity::lookup;
use quire_coordinator::metering::meters;
use quire_coordinator::settings::{NetworkLabel, Settings};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::reading::{
    AlternativeValue, Condition, Counters, ExtraCounter, Reading, Status, Supply, Via, split_extra_counters,
};
use quire_proto::shared::Sources;
use quire_proto::store::{DecisionRow, DeviceRow, EventRow, FaceRow, Meter, ReadingRow, ReviewRow};
use quire_proto::{address, convert};
use quire_web::api::{ApiTime, MeterSchema, non_empty, non_empty_list};
use serde::{Serialize, Serializer};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{NodeNames, node_name, node_names};

/// The entry in `sources` for a value that an operator set.
const OVERRIDE_SOURCE: &str = "operator";

/// A device with its latest reading.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Device)]
pub(crate) struct DeviceObject {
    pub(crate) id: String,
    address: Option<String>,
    /// Behind a print server: which of the printers at this address it is. The first one has none.
    device_index: Option<u32>,
    addresses: Option<Vec<String>>,
    zone: String,
    /// The node that read it last.
    node: Option<String>,
    hops: Option<u32>,
    via: Option<Vec<Via>>,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    mac: Option<String>,
    name: Option<String>,
    location: Option<String>,
    /// The name of its network in the settings.
    network_name: Option<String>,
    /// The location of its network in the settings.
    network_location: Option<String>,
    firmware: Option<String>,
    asset: Option<String>,
    status: Option<Status>,
    conditions: Option<Vec<Condition>>,
    /// The text on its panel.
    display: Option<String>,
    counters: Option<Counters>,
    supplies: Option<Vec<DeviceSupplyObject>>,
    /// The origin of each value: OIDs (joined by `+` for a sum), a URL, an IPP attribute, or `operator`.
    #[schema(value_type = Option<BTreeMap<String, String>>)]
    sources: Option<Sources>,
    others: Option<Vec<AlternativeValue>>,
    extra_counters: Option<Vec<ExtraCounter>>,
    first_seen: ApiTime,
    last_seen: ApiTime,
    metered_at: Option<ApiTime>,
    /// How its address was found: `sweep`, `router`, `trap`, `mdns`, `wsd` or `local`; after a missed read also `credential`,
    /// `dns`, `mac` or `range`.
    found_by: &'static str,
    /// Why its web server cannot be read over TLS, or why no meter can be read over its cable, and what to do.
    web_problem: Option<String>,
    /// The name, version and error of a profile that failed in its latest read.
    profile_error: Option<String>,
    /// The counters that it had, and that its latest reading lacks. Those whose loss was accepted are left out.
    lost_meters: Option<Vec<String>>,
    /// When one of them was last read.
    lost_meters_read_at: Option<ApiTime>,
    /// The meters that have restarted, by counter.
    #[schema(value_type = Option<BTreeMap<String, MeterSchema>>)]
    counter_epochs: Option<MetersByCounter>,
    /// When it expired, after going unread for too long.
    expired_at: Option<ApiTime>,
    /// The id of the new printer that has taken its address.
    replaced_by: Option<String>,
    /// When that printer was first seen there.
    replaced_at: Option<ApiTime>,
    /// The history of each counter through restarts. Not in listings.
    #[schema(value_type = Option<BTreeMap<String, MeterSchema>>)]
    meters: Option<MetersByCounter>,
    /// The fingerprint of its TLS certificate. Not in listings.
    certificate: Option<String>,
    /// The identifiers that it has reported. Not in listings.
    evidence: Option<Vec<EvidenceObject>>,
    /// Its events. Not in listings.
    events: Option<Vec<EventObject>>,
}

/// Returns the name that listings give to the source of a device's address.
fn found_by(row: &DeviceRow) -> &'static str {
    let is_local = || {
        convert::decode(&row.reading)
            .is_ok_and(|reading| reading.via.contains(&quire_proto::reading::Via::Usb))
    };

    match row.found_by() {
        quire_proto::store::FoundBy::NotTold if is_local() => "local",
        source => quire_coordinator::hints::source_name(source),
    }
}

impl DeviceObject {
    /// Builds the device as listings show it, without the details.
    pub(crate) fn new(row: &DeviceRow, names: &NodeNames) -> Self {
        let mut reading = convert::decode(&row.reading).unwrap_or_default();
        apply_overrides(row, &mut reading);
        let (others, extra_counters) = split_extra_counters(reading.others);
        let facts = &reading.facts;

        let ip = |address: &String| address::socket(address).map(|socket| socket.ip().to_string());
        let supply_object = |supply: Supply| {
            let parts = row.parts.iter().filter(|part| part.index == supply.index);
            let replaced_at = parts.filter_map(|part| ApiTime::known(part.replaced_at_ms)).next();
            DeviceSupplyObject { supply, replaced_at }
        };
        let lost = row.meters.iter().filter(|meter| row.lost_meters.contains(&meter.field));
        let restarted = row.meters.iter().filter(|meter| meter.epoch > 1 || meter.wraps > 0);

        DeviceObject {
            id: row.id.clone(),
            address: ip(&row.address),
            device_index: address::parse_endpoint(&row.address)
                .map(|(_, index)| index)
                .filter(|index| *index > 0),
            addresses: non_empty_list(row.addresses.iter().filter_map(ip).collect()),
            zone: row.zone.clone(),
            node: names.get(&row.node).cloned(),
            hops: row.hops,
            via: non_empty_list(reading.via),
            vendor: facts.vendor.clone(),
            model: facts.model.clone(),
            serial: facts.serial.clone(),
            mac: facts.mac.map(|mac| mac.to_string()),
            name: facts.name.clone(),
            location: facts.location.clone(),
            network_name: None,
            network_location: None,
            firmware: facts.firmware.clone(),
            asset: facts.asset.clone(),
            status: rows::status(row, reading.status),
            conditions: non_empty_list(reading.conditions),
            display: reading.display,
            counters: Some(reading.counters).filter(|counters| !counters.is_empty()),
            supplies: non_empty_list(reading.supplies.into_iter().map(supply_object).collect()),
            sources: Some(reading.sources).filter(|sources| !sources.is_empty()),
            others: non_empty_list(others),
            extra_counters: non_empty_list(extra_counters),
            first_seen: ApiTime(row.first_seen_ms),
            last_seen: ApiTime(row.last_seen_ms),
            metered_at: ApiTime::known(row.metered_at_ms),
            web_problem: non_empty(&row.web_problem),
            profile_error: non_empty(&row.profile_error),
            lost_meters: non_empty_list(row.lost_meters.clone()),
            lost_meters_read_at: lost.map(|meter| meter.at_ms).max().map(ApiTime),
            found_by: found_by(row),
            counter_epochs: non_empty_list(restarted.cloned().collect()).map(MetersByCounter),
            expired_at: ApiTime::known(row.expired_at_ms),
            replaced_by: non_empty(&row.replaced_by),
            replaced_at: ApiTime::known(row.replaced_at_ms),
            meters: None,
            certificate: None,
            evidence: None,
            events: None,
        }
    }

    /// Adds the name and location of the device's network.
    pub(crate) fn in_network(self, network: &NetworkLabel) -> Self {
        DeviceObject {
            network_name: non_empty(&network.name),
            network_location: non_empty(&network.location),
            ..self
        }
    }

    /// Like [`Self::in_network`], for the network in the settings that contains the device of `row`.
    pub(crate) fn labelled(self, row: &DeviceRow, settings: &Settings) -> Self {
        match settings.discovery.labels.of_device(row) {
            Some(network) => self.in_network(network),
            None => self,
        }
    }

    /// Builds the device with all its meters.
    pub(crate) fn with_meters(row: &DeviceRow, names: &NodeNames) -> Self {
        DeviceObject { meters: Some(MetersByCounter(row.meters.clone())), ..DeviceObject::new(row, names) }
    }

    /// Builds the device with its meters, certificate, evidence and events.
    pub(crate) fn with_details(tables: &impl TableRead, row: &DeviceRow) -> Result<Self, TableError> {
        let names = node_names(tables)?;
        let faces = lookup::faces_of(tables, row)?;

        Ok(DeviceObject {
            certificate: (!row.certificate.is_empty())
                .then(|| format!("sha256:{}", HEXLOWER.encode(&row.certificate))),
            evidence: Some(faces.into_iter().map(|face| evidence_object(face, &names)).collect()),
            events: Some(events_of(tables, &row.id)?),
            ..DeviceObject::with_meters(row, &names)
        })
    }
}

/// Replaces values that were read with those that an operator set.
pub(crate) fn apply_overrides(row: &DeviceRow, reading: &mut Reading) {
    for typed in &row.typed {
        let fact = match typed.field.as_str() {
            "name" => &mut reading.facts.name,
            "location" => &mut reading.facts.location,
            "asset" => &mut reading.facts.asset,
            _ => continue,
        };
        *fact = Some(typed.value.clone());
        reading.sources.insert(typed.field.clone(), OVERRIDE_SOURCE.to_owned());
    }
}

/// Meters that serialise as an object, in the order in which they are stored.
struct MetersByCounter(Vec<Meter>);

impl Serialize for MetersByCounter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|meter| {
            let since = Millis(meter.since_ms).rfc3339();
            let used = meters::usage(meter);
            (&meter.field, MeterSchema { epoch: meter.epoch.into(), since, wraps: meter.wraps.into(), used })
        }))
    }
}

/// A supply with its last replacement.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = DeviceSupply)]
struct DeviceSupplyObject {
    #[serde(flatten)]
    supply: Supply,
    replaced_at: Option<ApiTime>,
}

/// One combination of serial number, MAC address and engine ID that a device showed.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Evidence)]
struct EvidenceObject {
    /// Its key, by which the device can be split.
    face: String,
    shows: Vec<String>,
    address: String,
    zone: String,
    first_seen: ApiTime,
    last_seen: ApiTime,
    /// The source of the serial number.
    serial_from: Option<String>,
    /// The source of the MAC address.
    mac_from: Option<String>,
    node: Option<String>,
    name: Option<String>,
}

fn evidence_object(face: FaceRow, names: &NodeNames) -> EvidenceObject {
    let source_of = |field: &str| {
        face.provenance.iter().find(|entry| entry.field == field).map(|entry| entry.from.clone())
    };

    EvidenceObject {
        serial_from: source_of("serial"),
        mac_from: source_of("mac"),
        face: face.key,
        shows: [face.serial, face.mac, face.engine].into_iter().flatten().collect(),
        address: face.address,
        zone: face.zone,
        first_seen: ApiTime(face.first_ms),
        last_seen: ApiTime(face.last_ms),
        node: names.get(&face.node).cloned(),
        name: non_empty(&face.name),
    }
}

/// Something that happened to a device.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Event)]
pub(crate) struct EventObject {
    at: ApiTime,
    kind: String,
    what: String,
    device: Option<String>,
    /// The counter or supply that changed.
    field: Option<String>,
    before: Option<u64>,
    after: Option<u64>,
    node: Option<String>,
}

impl EventObject {
    pub(crate) fn new(row: EventRow, names: &NodeNames) -> Self {
        EventObject {
            at: ApiTime(row.at_ms),
            kind: row.kind,
            what: row.what,
            device: non_empty(&row.device),
            field: non_empty(&row.field),
            before: row.before,
            after: row.after,
            node: names.get(&row.node).cloned(),
        }
    }
}

/// Returns a device's events, including those under the ids that its faces had before a merge.
pub(crate) fn events_of(tables: &impl TableRead, id: &str) -> Result<Vec<EventObject>, TableError> {
    let names = node_names(tables)?;

    let mut ids = BTreeSet::from([id.to_owned()]);
    let row: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
    for face in row.faces {
        let face: Option<FaceRow> = tables.row(Table::Faces, face.as_bytes())?;
        ids.extend(face.map(|face| face.born).filter(|born| !born.is_empty()));
    }

    let mut events = BTreeMap::new();
    for id in ids {
        events.extend(rows::events_of(tables, &id)?);
    }
    Ok(events.into_values().map(|row| EventObject::new(row, &names)).collect())
}

/// One read of one device.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Reading)]
pub(crate) struct ReadingObject {
    /// Never reused, and the same at the Web Admin.
    id: String,
    device: String,
    unit: String,
    at: ApiTime,
    node: Option<String>,
    epoch: u64,
    counters: Counters,
    supplies: Vec<Supply>,
    status: Option<Status>,
    /// True if it came from a node that no longer owned the address range.
    late: Option<bool>,
}

impl ReadingObject {
    pub(crate) fn new(row: ReadingRow, names: &NodeNames) -> Self {
        let reading = convert::decode(&row.reading).unwrap_or_default();
        ReadingObject {
            id: row.id,
            device: row.device,
            unit: row.unit,
            at: ApiTime(row.at_ms),
            node: node_name(names, row.node),
            epoch: row.epoch,
            counters: reading.counters,
            supplies: reading.supplies,
            status: reading.status,
            late: row.late.then_some(true),
        }
    }
}

/// Devices that may be duplicates.
#[derive(Serialize, ToSchema)]
#[schema(as = ReviewCase)]
pub(crate) struct ReviewCaseObject {
    id: String,
    what: String,
    why: String,
    devices: Vec<String>,
    evidence: Vec<String>,
    since: ApiTime,
}

impl From<ReviewRow> for ReviewCaseObject {
    fn from(row: ReviewRow) -> Self {
        let ReviewRow { id, what, why, devices, evidence, since_ms, .. } = row;
        ReviewCaseObject { id, what, why, devices, evidence, since: ApiTime(since_ms) }
    }
}

/// An operator's merge, split or review.
#[derive(Serialize, ToSchema)]
#[schema(as = Decision)]
pub(crate) struct DecisionObject {
    /// The number to pass to `quire undo`.
    id: u64,
    at: ApiTime,
    by: String,
    what: String,
}

impl From<DecisionRow> for DecisionObject {
    fn from(row: DecisionRow) -> Self {
        DecisionObject { id: row.index, at: ApiTime(row.at_ms), by: row.by, what: row.what }
    }
}

#[cfg(test)]
mod tests {
    use quire_device::{DeviceListingInfo, device_json};
    use quire_proto::reading::{Facts, SupplyKind, SupplyState};
    use quire_proto::store::{Part, Typed};

    use super::*;

    fn supply(index: u32) -> Supply {
        Supply {
            index,
            name: "Black".into(),
            kind: SupplyKind::Toner,
            color: None,
            level: None,
            max: None,
            unit: None,
            percent: Some(9),
            state: SupplyState::Ok,
        }
    }

    #[test]
    fn device_field_override_replaces_only_that_field_and_names_the_operator_as_source() {
        let typed = Typed { field: "location".into(), value: "Room 7".into(), ..Typed::default() };
        let row = DeviceRow { typed: vec![typed], ..DeviceRow::default() };
        let mut reading = Reading::default();
        reading.facts.location = Some("unset".into());
        reading.facts.name = Some("npi1".into());

        apply_overrides(&row, &mut reading);

        assert_eq!(reading.facts.location.as_deref(), Some("Room 7"));
        assert_eq!(reading.facts.name.as_deref(), Some("npi1"));
        assert_eq!(reading.sources["location"], "operator");
    }

    #[test]
    fn device_json_shows_supply_replacements_meter_restarts_and_expiry() {
        let part = Part { index: 2, replaced_at_ms: 1_700_000_000_000, ..Part::default() };
        let meter = |field: &str, epoch| Meter { field: field.into(), epoch, ..Meter::default() };
        let meters = vec![meter("total", 2), meter("mono", 1), meter("color", 3)];
        let reading =
            convert::encode(&Reading { supplies: vec![supply(1), supply(2)], ..Reading::default() });
        let row = DeviceRow { reading, parts: vec![part], meters, expired_at_ms: 1, ..DeviceRow::default() };

        let device = serde_json::to_value(DeviceObject::new(&row, &NodeNames::new())).unwrap();

        assert_eq!(device["supplies"][0].get("replaced_at"), None);
        assert_eq!(device["supplies"][1]["replaced_at"], "2023-11-14T22:13:20.000Z");
        assert_eq!(device["counter_epochs"]["total"]["epoch"], 2);
        assert_eq!(Vec::from_iter(device["counter_epochs"].as_object().unwrap().keys()), ["total", "color"]);
        assert!(device.get("expired_at").is_some());
    }

    #[test]
    fn device_json_has_the_same_keys_and_order_as_the_discover_command() {
        let text = |text: &str| Some(text.to_owned());
        let facts = Facts {
            vendor: text("Acme"),
            model: text("Laser"),
            serial: text("S1"),
            mac: "00:17:c8:65:e3:09".parse().ok(),
            name: text("p1"),
            location: text("Room 7"),
            firmware: text("1.0"),
            asset: text("A-1"),
            ..Facts::default()
        };
        let other = AlternativeValue {
            field: "counters.total".into(),
            value: 8,
            source: "1.4".into(),
            why: "later".into(),
        };
        let full = Reading {
            facts: facts.into(),
            counters: Counters { total: Some(7), unit: text("sheets"), ..Counters::default() },
            supplies: vec![supply(1)],
            status: Some(Status::Idle),
            conditions: vec![Condition::LowToner],
            display: text("Ready"),
            sources: [("serial".to_owned(), "1.3".to_owned())].into_iter().collect(),
            via: vec![Via::SnmpV2c],
            others: vec![other],
        };

        let unix_epoch = Millis(0).rfc3339();
        let info = DeviceListingInfo {
            id: Some("d1"),
            address: "10.0.0.9".parse().ok(),
            zone: Some("hq"),
            first_seen: Some(unix_epoch.as_str()),
            last_seen: Some(unix_epoch.as_str()),
            ..Default::default()
        };

        for reading in [full, Reading::default()] {
            let row = DeviceRow {
                id: "d1".into(),
                address: "10.0.0.9:161".into(),
                zone: "hq".into(),
                reading: convert::encode(&reading),
                ..DeviceRow::default()
            };
            let listed = serde_json::to_string(&DeviceObject::new(&row, &NodeNames::new())).unwrap();
            assert_eq!(
                listed.replace(r#","found_by":"sweep""#, ""),
                device_json(&info, &reading).to_string()
            );
        }
    }
}
