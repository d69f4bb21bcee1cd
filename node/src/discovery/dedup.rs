//! Deduplication of a scan's results: a printer responds at each of its addresses but is listed once.
//!
//! Each reading, a few kilobytes, stays in memory until the scan ends, because only then are all addresses of
//! its device known.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::identity::{self, Face, controller};
use quire_proto::address;
use quire_proto::id::{DeviceId, Millis};
use quire_proto::reading::Reading;
use serde_json::Value;

use crate::device::{DeviceListingInfo, device_json};

/// A printer as seen at one address.
pub(super) struct AddressSighting {
    pub(super) ip: IpAddr,
    pub(super) hops: Option<u8>,
    /// Identifies the printer if it reports no better evidence.
    pub(super) endpoint: String,
    /// It hangs on this machine, whose address stands for its own.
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
    first: AddressSighting,
    addresses: Vec<IpAddr>,
    /// First and last.
    seen: (Millis, Millis),
}

/// The devices, in the order of their addresses. One that also hangs on this machine is left to the network.
pub(super) fn devices(mut met: Vec<AddressSighting>) -> Vec<DiscoveredDevice> {
    met.sort_by_key(|one| (one.is_local, one.ip));
    // A card's address alone does not make one device of two models: some makers gave several cards the same.
    let mut alike: BTreeMap<(DeviceId, String), Vec<AddressSighting>> = BTreeMap::new();
    let mut by_id: BTreeMap<DeviceId, Vec<AddressSighting>> = BTreeMap::new();
    for one in met {
        by_id.entry(identity::standalone_id(&one.reading.facts, &one.endpoint)).or_default().push(one);
    }
    for (id, met) in by_id {
        let faces: Vec<Face> = met.iter().map(AddressSighting::face).collect();
        for (one, face) in met.into_iter().zip(&faces) {
            alike.entry((id.clone(), machine_model(face, &faces).to_owned())).or_default().push(one);
        }
    }
    let each = alike.into_iter().flat_map(|((id, _), met)| {
        split_by_identity(met).into_iter().filter_map(move |met| DiscoveredDevice::new(id.clone(), met))
    });
    let mut devices: Vec<DiscoveredDevice> = each.collect();
    make_ids_unique(&mut devices);
    devices.sort_by_key(|device| (device.first.ip, device.first.index()));
    devices
}

/// The model of the machine behind a face. For a print controller, that is the model of its press among the
/// faces with the same id, if only one model can be that.
fn machine_model<'f>(face: &'f Face, alike: &'f [Face]) -> &'f str {
    if face.controller_of.is_none() {
        return &face.model;
    }
    let mut presses = alike.iter().filter(|other| controller::can_drive(face, other));
    let press = presses.next().filter(|first| presses.all(|other| other.model == first.model));
    &press.unwrap_or(face).model
}

/// Gives distinct devices with the same id new ids, derived from their addresses.
fn make_ids_unique(devices: &mut [DiscoveredDevice]) {
    let mut times: BTreeMap<DeviceId, usize> = BTreeMap::new();
    devices.iter().for_each(|device| *times.entry(device.id.clone()).or_default() += 1);
    for device in devices.iter_mut().filter(|device| times.get(&device.id).is_some_and(|times| *times > 1)) {
        device.id = DeviceId::from_evidence(&format!("{} at {}", device.id, device.first.endpoint));
    }
}

/// Splits sightings that share an id but cannot be one device, such as a whole series with one serial number.
/// The rules are the same as in a cluster.
fn split_by_identity(met: Vec<AddressSighting>) -> Vec<Vec<AddressSighting>> {
    let faces: Vec<Face> = met.iter().map(AddressSighting::face).collect();
    let mut met: Vec<Option<AddressSighting>> = met.into_iter().map(Some).collect();
    let groups = identity::resolve(&faces, &[]).devices.into_iter();
    groups.map(|group| group.into_iter().filter_map(|n| met.get_mut(n)?.take()).collect()).collect()
}

impl AddressSighting {
    /// Which of the printers behind one address it is.
    fn index(&self) -> u32 {
        address::parse_endpoint(&self.endpoint).map_or(0, |(_, index)| index)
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
    /// Of the meetings with it; `None` without any.
    fn new(id: DeviceId, met: Vec<AddressSighting>) -> Option<DiscoveredDevice> {
        let times = || met.iter().map(|one| one.at);
        let seen = (times().min()?, times().max()?);
        let is_local = met.iter().all(|one| one.is_local);
        let mut addresses: Vec<IpAddr> =
            met.iter().filter(|one| one.is_local == is_local).map(|one| one.ip).collect();
        addresses.dedup();
        let is_controller = |one: &AddressSighting| controller::is_controller(&one.reading.facts);
        let has_total = |one: &AddressSighting| one.reading.counters.total.is_some_and(|total| total > 0);
        let controller_counts = met.iter().any(|one| is_controller(one) && has_total(one));
        // As in a cluster, the controller stands in for an engine that has no total.
        let rank = |one: &AddressSighting| {
            (controller_counts && !one.is_partial && !has_total(one), is_controller(one), one.is_partial)
        };
        Some(DiscoveredDevice { id, first: met.into_iter().min_by_key(rank)?, addresses, seen })
    }

    /// The address where it stopped answering, if it told all at no other.
    pub(super) fn silent_at(&self) -> Option<IpAddr> {
        self.first.is_partial.then_some(self.first.ip)
    }

    /// The device as the JSON of `docs/api.md`; `is_read` says whether its meters were read.
    pub(super) fn json(&self, is_read: bool) -> Value {
        let (first_seen, last_seen) = (self.seen.0.rfc3339(), self.seen.1.rfc3339());
        let metered_at = (is_read && !self.first.is_partial).then(|| self.first.at.rfc3339());
        let place = DeviceListingInfo {
            id: Some(self.id.as_str()),
            address: Some(self.first.ip),
            index: self.first.index(),
            addresses: &self.addresses,
            hops: self.first.hops,
            first_seen: Some(&first_seen),
            last_seen: Some(&last_seen),
            metered_at: metered_at.as_deref(),
            ..DeviceListingInfo::default()
        };
        let mut told = device_json(&place, &self.first.reading);
        if self.first.is_partial {
            told["incomplete"] = Value::Bool(true);
        }
        told
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use quire_proto::reading::{Counters, Facts};

    fn met(ip: &str, model: &str, serial: &str, mac: &str, total: u64) -> AddressSighting {
        let facts = Facts {
            model: Some(model.to_owned()),
            serial: Some(serial.to_owned()),
            mac: mac.parse().ok(),
            ..Facts::default()
        };
        let counters = Counters { total: Some(total), ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
        let (ip, place, at) = (ip.parse().unwrap(), format!("{ip}:161"), Millis(total));
        AddressSighting { ip, hops: None, endpoint: place, is_local: false, is_partial: false, at, reading }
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
    fn a_printer_at_several_addresses_is_one_device_with_all_of_them() {
        let wire = |ip: &str, at: u64| met(ip, "M605", "CNB1234567", CARD, at);
        let all = vec![
            wire("fd00::7", 1_002),
            wire("10.0.0.9", 1_001),
            met("10.0.0.30", "M605", "CNB1234567", RADIO, 1_003),
            met("10.0.0.20", "M605", "CNB7654321", "00:20:6b:00:01:09", 1_000),
            AddressSighting { is_local: true, ..wire("127.0.0.1", 1_000) },
        ];
        let told: Vec<Value> = devices(all).iter().map(|device| device.json(true)).collect();
        let [one, other] = &told[..] else { panic!("{told:?}") };
        assert_eq!(one["addresses"], serde_json::json!(["10.0.0.9", "10.0.0.30", "fd00::7"]));
        assert_eq!(one["address"], "10.0.0.9");
        assert_eq!(one["counters"]["total"], 1_001);
        assert_eq!(one["first_seen"], Millis(1_000).rfc3339());
        assert_eq!(one["last_seen"], Millis(1_003).rfc3339());
        assert_eq!(other["address"], "10.0.0.20");
    }

    #[test]
    fn what_a_device_told_in_full_stands_before_half_of_it() {
        let half =
            |ip: &str| AddressSighting { is_partial: true, ..met(ip, "M605", "CNB1234567", CARD, 1_000) };
        let whole = met("10.0.0.30", "M605", "CNB1234567", CARD, 1_001);
        let told = |met: Vec<AddressSighting>| devices(met).remove(0).json(true);
        let both = told(vec![half("10.0.0.9"), whole]);
        assert_eq!((&both["address"], both.get("incomplete")), (&Value::from("10.0.0.30"), None));
        let alone = told(vec![half("10.0.0.9")]);
        assert!(alone["incomplete"] == true && alone.get("metered_at").is_none(), "{alone}");
    }

    #[test]
    fn a_press_and_its_controller_are_one_device_with_the_counters_of_the_engine() {
        let both = [("10.0.0.1", "10.0.0.2"), ("10.0.0.2", "10.0.0.1")];
        for (model, total) in [("AccurioPrint C4065 IC-607", 328_967), ("Fiery PRO80 80C-KM", 90_000)] {
            for ((engine, controller), [card, other]) in both.into_iter().zip([[CARD, RADIO], ["", ""]]) {
                let all = vec![
                    met(controller, model, "ACC2011047356", other, total),
                    met(engine, "AccurioPrint C4065", "ACC2011047356", card, 329_280),
                ];
                let told: Vec<Value> = devices(all).iter().map(|device| device.json(true)).collect();
                let [press] = &told[..] else { panic!("{told:?}") };
                assert_eq!(press["addresses"], serde_json::json!(["10.0.0.1", "10.0.0.2"]));
                assert_eq!(press["address"], engine);
                assert_eq!(press["counters"]["total"], 329_280);
            }
        }
    }

    #[test]
    fn the_controller_of_another_press_with_the_same_serial_stays_apart() {
        for (model, total) in [("AccurioPress C3080 IC-605", 5_000), ("AccurioPrint C4065 IC-607", 800_000)] {
            let engine = met("10.0.0.1", "AccurioPrint C4065", "ACC2011047356", CARD, 329_280);
            let all = vec![engine, met("10.0.0.2", model, "ACC2011047356", RADIO, total)];
            assert_eq!(addresses(all), ["[10.0.0.1]", "[10.0.0.2]"], "{model}");
        }
    }

    #[test]
    fn devices_that_only_show_the_same_stay_apart() {
        let (a, b) = ("10.0.0.1", "10.0.0.2");
        let factory =
            vec![met(a, "M605", "CNB1234567", CARD, 10), met(b, "M605", "CNB1234567", RADIO, 90_000)];
        assert_eq!(addresses(factory), ["[10.0.0.1]", "[10.0.0.2]"], "one serial number for a whole series");
        let models = vec![met(a, "M605", "N/A", CARD, 10), met(b, "M606", "N/A", CARD, 10)];
        assert_eq!(addresses(models), ["[10.0.0.1]", "[10.0.0.2]"], "one card in two models");
        let silent = vec![met(a, "M605", "N/A", "", 10), met(b, "M605", "N/A", "", 10)];
        assert_eq!(addresses(silent), ["[10.0.0.1]", "[10.0.0.2]"], "nothing but the address");
        let engine = |ip: &str| {
            let mut one = met(ip, "M605", "N/A", "", 10);
            one.reading.facts.engine_id = Some(b"\x80\0\x1f\x88\x04factory".to_vec());
            one
        };
        assert_eq!(addresses(vec![engine(a), engine(b)]), ["[10.0.0.1]", "[10.0.0.2]"], "one engine's id");
    }
}
