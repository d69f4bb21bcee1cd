//! Deduplication of a scan's results: a printer responds at each of its addresses but is listed once.
//!
//! Each reading, a few kilobytes, stays in memory until the scan ends, because only then are all addresses of
//! its device known.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::identity::{self, Face, controller};
use quire_device::{DeviceListingInfo, device_json};
use quire_proto::address;
use quire_proto::id::{DeviceId, Millis};
use quire_proto::reading::Reading;
use serde_json::Value;

/// A printer as seen at one address.
pub(super) struct AddressSighting {
    pub(super) ip: IpAddr,
    pub(super) hops: Option<u8>,
    /// Identifies the printer if it reports no better evidence.
    pub(super) endpoint: String,
    /// The printer is attached to this host, and `ip` is the host's address.
    pub(super) is_local: bool,
    /// The printer stopped responding during the read, so the reading is incomplete.
    pub(super) is_partial: bool,
    pub(super) at: Millis,
    pub(super) reading: Reading,
}

/// A device, with the reading from the first of its addresses that gave a complete one, else from the first.
/// A press has the reading of its engine, not that of its print controller.
pub(super) struct DiscoveredDevice {
    id: DeviceId,
    /// The sighting whose reading and address are listed.
    primary: AddressSighting,
    addresses: Vec<IpAddr>,
    first_seen: Millis,
    last_seen: Millis,
}

/// The devices, in the order of their addresses. A printer that is both attached to this host and on the network is
/// listed with its network addresses only.
pub(super) fn devices(mut sightings: Vec<AddressSighting>) -> Vec<DiscoveredDevice> {
    sightings.sort_by_key(|sighting| (sighting.is_local, sighting.ip));

    let mut by_id: BTreeMap<DeviceId, Vec<AddressSighting>> = BTreeMap::new();
    for sighting in sightings {
        let id = identity::standalone_id(&sighting.reading.facts, &sighting.endpoint);
        by_id.entry(id).or_default().push(sighting);
    }

    // A shared MAC address does not make one device of two models: some makers gave several cards the same one.
    let mut by_id_and_model: BTreeMap<(DeviceId, String), Vec<AddressSighting>> = BTreeMap::new();
    for (id, sightings) in by_id {
        let faces: Vec<Face> = sightings.iter().map(AddressSighting::face).collect();
        for (sighting, face) in sightings.into_iter().zip(&faces) {
            let model = machine_model(face, &faces).to_owned();
            by_id_and_model.entry((id.clone(), model)).or_default().push(sighting);
        }
    }

    let mut devices: Vec<DiscoveredDevice> = Vec::new();
    for ((id, _), sightings) in by_id_and_model {
        for group in split_by_identity(sightings) {
            devices.extend(DiscoveredDevice::new(id.clone(), group));
        }
    }

    make_ids_unique(&mut devices);
    devices.sort_by_key(|device| (device.primary.ip, device.primary.index()));
    devices
}

/// The model of the machine behind a face. For a print controller, that is the model of its press among the
/// faces with the same id, if only one model can be that.
fn machine_model<'f>(face: &'f Face, same_id: &'f [Face]) -> &'f str {
    if face.controller_of.is_none() {
        return &face.model;
    }

    let mut presses = same_id.iter().filter(|other| controller::can_drive(face, other));
    let press = presses.next().filter(|first| presses.all(|other| other.model == first.model));
    &press.unwrap_or(face).model
}

/// Gives distinct devices with the same id new ids, derived from their addresses.
fn make_ids_unique(devices: &mut [DiscoveredDevice]) {
    let mut counts: BTreeMap<DeviceId, usize> = BTreeMap::new();
    for device in devices.iter() {
        *counts.entry(device.id.clone()).or_default() += 1;
    }

    for device in devices {
        if counts.get(&device.id).is_some_and(|count| *count > 1) {
            device.id = DeviceId::from_evidence(&format!("{} at {}", device.id, device.primary.endpoint));
        }
    }
}

/// Splits sightings that share an id but cannot be one device, such as a whole series with one serial number.
/// The rules are the same as in a cluster.
fn split_by_identity(sightings: Vec<AddressSighting>) -> Vec<Vec<AddressSighting>> {
    let faces: Vec<Face> = sightings.iter().map(AddressSighting::face).collect();
    let mut sightings: Vec<Option<AddressSighting>> = sightings.into_iter().map(Some).collect();

    let groups = identity::resolve(&faces, &[]).devices.into_iter();
    groups
        .map(|group| group.into_iter().filter_map(|index| sightings.get_mut(index)?.take()).collect())
        .collect()
}

impl AddressSighting {
    /// The printer's index among those behind its address; 0 for the first.
    fn index(&self) -> u32 {
        address::parse_endpoint(&self.endpoint).map_or(0, |(_, index)| index)
    }

    /// The address, model and serial number in one line.
    pub(super) fn describe(&self) -> String {
        let facts = &self.reading.facts;
        let model = facts.model.as_ref().or(facts.vendor.as_ref()).map_or("printer", String::as_str);
        let serial = facts.serial.as_ref().map(|serial| format!(", serial {serial}")).unwrap_or_default();
        format!("{:<15}  {model}{serial}", self.ip)
    }

    fn face(&self) -> Face {
        let DeviceEvidence { serial, vendor, mac, engine, model, address } =
            DeviceEvidence::new(&self.reading.facts, "", &self.endpoint);
        let total = self.reading.counters.total;

        Face {
            key: address.clone(),
            address_key: address,
            serial,
            vendor,
            mac,
            engine,
            model,
            seen: (self.at.0, self.at.0),
            total: total.zip(total),
            controller_of: controller::press_model(&self.reading.facts),
            ..Face::default()
        }
    }
}

impl DiscoveredDevice {
    /// The device that has these sightings. `None` if there are none.
    fn new(id: DeviceId, sightings: Vec<AddressSighting>) -> Option<DiscoveredDevice> {
        let first_seen = sightings.iter().map(|sighting| sighting.at).min()?;
        let last_seen = sightings.iter().map(|sighting| sighting.at).max()?;

        let is_local = sightings.iter().all(|sighting| sighting.is_local);
        let mut addresses: Vec<IpAddr> = sightings
            .iter()
            .filter(|sighting| sighting.is_local == is_local)
            .map(|sighting| sighting.ip)
            .collect();
        addresses.dedup();

        let is_controller = |sighting: &AddressSighting| controller::is_controller(&sighting.reading.facts);
        let has_total =
            |sighting: &AddressSighting| sighting.reading.counters.total.is_some_and(|total| total > 0);
        let controller_has_total =
            sightings.iter().any(|sighting| is_controller(sighting) && has_total(sighting));
        // The lowest rank wins. As in a cluster, the controller stands in for an engine that has no total.
        let rank = |sighting: &AddressSighting| {
            let lacks_total = controller_has_total && !sighting.is_partial && !has_total(sighting);
            (lacks_total, is_controller(sighting), sighting.is_partial)
        };
        let primary = sightings.into_iter().min_by_key(rank)?;

        Some(DiscoveredDevice { id, primary, addresses, first_seen, last_seen })
    }

    /// The address at which the device stopped answering, unless another address gave a complete reading.
    pub(super) fn silent_at(&self) -> Option<IpAddr> {
        self.primary.is_partial.then_some(self.primary.ip)
    }

    /// The device as the JSON of `docs/api.md`; `is_read` says whether its meters were read.
    pub(super) fn json(&self, is_read: bool) -> Value {
        let first_seen = self.first_seen.rfc3339();
        let last_seen = self.last_seen.rfc3339();
        let metered_at = (is_read && !self.primary.is_partial).then(|| self.primary.at.rfc3339());
        let info = DeviceListingInfo {
            id: Some(self.id.as_str()),
            address: Some(self.primary.ip),
            index: self.primary.index(),
            addresses: &self.addresses,
            hops: self.primary.hops,
            first_seen: Some(&first_seen),
            last_seen: Some(&last_seen),
            metered_at: metered_at.as_deref(),
            ..DeviceListingInfo::default()
        };

        let mut json = device_json(&info, &self.primary.reading);
        if self.primary.is_partial {
            json["incomplete"] = Value::Bool(true);
        }
        json
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use quire_proto::reading::{Counters, Facts};

    fn sighting(ip: &str, model: &str, serial: &str, mac: &str, total: u64) -> AddressSighting {
        let facts = Facts {
            model: Some(model.to_owned()),
            serial: Some(serial.to_owned()),
            mac: mac.parse().ok(),
            ..Facts::default()
        };
        let counters = Counters { total: Some(total), ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };

        AddressSighting {
            ip: ip.parse().unwrap(),
            hops: None,
            endpoint: format!("{ip}:161"),
            is_local: false,
            is_partial: false,
            at: Millis(total),
            reading,
        }
    }

    const CARD: &str = "00:20:6b:00:01:07";
    const RADIO: &str = "00:20:6b:00:01:08";

    fn addresses(all: Vec<AddressSighting>) -> Vec<String> {
        let devices = devices(all);
        let ids: BTreeSet<&str> = devices.iter().map(|device| device.id.as_str()).collect();
        assert_eq!(ids.len(), devices.len(), "each has an id of its own");

        let shown = |device: &DiscoveredDevice| device.json(true)["addresses"].to_string().replace('"', "");
        devices.iter().map(shown).collect()
    }

    #[test]
    fn discover_lists_a_printer_at_several_addresses_once_with_all_its_addresses() {
        let wire = |ip: &str, at: u64| sighting(ip, "M605", "CNB1234567", CARD, at);
        let all = vec![
            wire("fd00::7", 1_002),
            wire("10.0.0.9", 1_001),
            sighting("10.0.0.30", "M605", "CNB1234567", RADIO, 1_003),
            sighting("10.0.0.20", "M605", "CNB7654321", "00:20:6b:00:01:09", 1_000),
            AddressSighting { is_local: true, ..wire("127.0.0.1", 1_000) },
        ];

        let listed: Vec<Value> = devices(all).iter().map(|device| device.json(true)).collect();

        let [one, other] = &listed[..] else { panic!("{listed:?}") };
        assert_eq!(one["addresses"], serde_json::json!(["10.0.0.9", "10.0.0.30", "fd00::7"]));
        assert_eq!(one["address"], "10.0.0.9");
        assert_eq!(one["counters"]["total"], 1_001);
        assert_eq!(one["first_seen"], Millis(1_000).rfc3339());
        assert_eq!(one["last_seen"], Millis(1_003).rfc3339());
        assert_eq!(other["address"], "10.0.0.20");
    }

    #[test]
    fn discover_prefers_a_printers_complete_reading_to_a_partial_one() {
        let partial = |ip: &str| AddressSighting {
            is_partial: true,
            ..sighting(ip, "M605", "CNB1234567", CARD, 1_000)
        };
        let complete = sighting("10.0.0.30", "M605", "CNB1234567", CARD, 1_001);
        let listed = |all: Vec<AddressSighting>| devices(all).remove(0).json(true);

        let both = listed(vec![partial("10.0.0.9"), complete]);
        assert_eq!((&both["address"], both.get("incomplete")), (&Value::from("10.0.0.30"), None));

        let alone = listed(vec![partial("10.0.0.9")]);
        assert!(alone["incomplete"] == true && alone.get("metered_at").is_none(), "{alone}");
    }

    #[test]
    fn discover_lists_a_press_and_its_controller_as_one_device_with_the_press_counters() {
        let both = [("10.0.0.1", "10.0.0.2"), ("10.0.0.2", "10.0.0.1")];
        for (model, total) in [("AccurioPrint C4065 IC-607", 328_967), ("Fiery PRO80 80C-KM", 90_000)] {
            for ((engine, controller), [card, other]) in both.into_iter().zip([[CARD, RADIO], ["", ""]]) {
                let all = vec![
                    sighting(controller, model, "ACC2011047356", other, total),
                    sighting(engine, "AccurioPrint C4065", "ACC2011047356", card, 329_280),
                ];

                let listed: Vec<Value> = devices(all).iter().map(|device| device.json(true)).collect();
                let [press] = &listed[..] else { panic!("{listed:?}") };
                assert_eq!(press["addresses"], serde_json::json!(["10.0.0.1", "10.0.0.2"]));
                assert_eq!(press["address"], engine);
                assert_eq!(press["counters"]["total"], 329_280);
            }
        }
    }

    #[test]
    fn discover_keeps_a_press_apart_from_a_foreign_controller_with_the_same_serial() {
        for (model, total) in [("AccurioPress C3080 IC-605", 5_000), ("AccurioPrint C4065 IC-607", 800_000)] {
            let engine = sighting("10.0.0.1", "AccurioPrint C4065", "ACC2011047356", CARD, 329_280);
            let all = vec![engine, sighting("10.0.0.2", model, "ACC2011047356", RADIO, total)];
            assert_eq!(addresses(all), ["[10.0.0.1]", "[10.0.0.2]"], "{model}");
        }
    }

    #[test]
    fn discover_does_not_merge_devices_that_share_only_a_serial_mac_or_engine_id() {
        let a = "10.0.0.1";
        let b = "10.0.0.2";

        let factory = vec![
            sighting(a, "M605", "CNB1234567", CARD, 10),
            sighting(b, "M605", "CNB1234567", RADIO, 90_000),
        ];
        assert_eq!(addresses(factory), ["[10.0.0.1]", "[10.0.0.2]"], "one serial number for a whole series");

        let models = vec![sighting(a, "M605", "N/A", CARD, 10), sighting(b, "M606", "N/A", CARD, 10)];
        assert_eq!(addresses(models), ["[10.0.0.1]", "[10.0.0.2]"], "one card in two models");

        let silent = vec![sighting(a, "M605", "N/A", "", 10), sighting(b, "M605", "N/A", "", 10)];
        assert_eq!(addresses(silent), ["[10.0.0.1]", "[10.0.0.2]"], "nothing but the address");

        let engine = |ip: &str| {
            let mut one = sighting(ip, "M605", "N/A", "", 10);
            one.reading.facts.engine_id = Some(b"\x80\0\x1f\x88\x04factory".to_vec());
            one
        };
        assert_eq!(addresses(vec![engine(a), engine(b)]), ["[10.0.0.1]", "[10.0.0.2]"], "one engine's id");
    }
}
