//! Whom a pass has met, and who of them is one device: a printer answers at each of its addresses.
//!
//! Memory: a reading takes some kilobytes until the pass ends, for only then it is known where else its device answers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_coordinator::identity::evidence::{Evidence, plain_model};
use quire_coordinator::identity::{self, Face};
use quire_proto::address;
use quire_proto::id::{DeviceId, Millis};
use quire_proto::reading::Reading;
use serde_json::Value;

use crate::device::{Place, device_json};

/// A printer that was met at an address.
pub(super) struct Met {
    pub(super) ip: IpAddr,
    pub(super) hops: Option<u8>,
    /// Names it where nothing better does.
    pub(super) place: String,
    /// It hangs on this machine, whose address stands for its own.
    pub(super) is_local: bool,
    /// It fell silent in the middle: there is more to tell than this.
    pub(super) is_half: bool,
    pub(super) at: Millis,
    pub(super) reading: Reading,
}

/// A device with the reading at the first of its addresses, or at the first one that told all.
pub(super) struct Device {
    id: DeviceId,
    first: Met,
    addresses: Vec<IpAddr>,
    /// First and last.
    seen: (Millis, Millis),
}

/// The devices, in the order of their addresses. One that also hangs on this machine is left to the network.
pub(super) fn devices(mut met: Vec<Met>) -> Vec<Device> {
    met.sort_by_key(|one| (one.is_local, one.ip));
    // A card's address alone does not make one device of two models: some makers gave several cards the same.
    let mut alike: BTreeMap<(DeviceId, String), Vec<Met>> = BTreeMap::new();
    for one in met {
        let id = identity::standalone_id(&one.reading.facts, &one.place);
        let model = one.reading.facts.model.as_deref().map(plain_model).unwrap_or_default();
        alike.entry((id, model)).or_default().push(one);
    }
    let each = alike.into_iter().flat_map(|((id, _), met)| {
        apart(met).into_iter().filter_map(move |met| Device::new(id.clone(), met))
    });
    let mut devices: Vec<Device> = each.collect();
    tell_apart(&mut devices);
    devices.sort_by_key(|device| (device.first.ip, device.first.index()));
    devices
}

/// Gives devices that only show the same ids of their own, by where they are.
fn tell_apart(devices: &mut [Device]) {
    let mut times: BTreeMap<DeviceId, usize> = BTreeMap::new();
    devices.iter().for_each(|device| *times.entry(device.id.clone()).or_default() += 1);
    for device in devices.iter_mut().filter(|device| times.get(&device.id).is_some_and(|times| *times > 1)) {
        device.id = DeviceId::from_evidence(&format!("{} at {}", device.id, device.first.place));
    }
}

/// Parts those that cannot be one device although they show the same, such as one serial number in all of a series, by
/// the rules that clusters go by.
fn apart(met: Vec<Met>) -> Vec<Vec<Met>> {
    let faces: Vec<Face> = met.iter().map(Met::face).collect();
    let mut met: Vec<Option<Met>> = met.into_iter().map(Some).collect();
    let groups = identity::resolve(&faces, &[]).devices.into_iter();
    groups.map(|group| group.into_iter().filter_map(|n| met.get_mut(n)?.take()).collect()).collect()
}

impl Met {
    /// Which of the printers behind one address it is.
    fn index(&self) -> u32 {
        address::seat(&self.place).map_or(0, |(_, index)| index)
    }

    fn face(&self) -> Face {
        let Evidence { serial, vendor, mac, engine, model, address } =
            Evidence::new(&self.reading.facts, "", &self.place);
        let total = self.reading.counters.total;
        Face {
            key: address.clone(),
            place: address,
            serial,
            vendor,
            mac,
            engine,
            model,
            seen: (self.at.0, self.at.0),
            total: total.zip(total),
            ..Face::default()
        }
    }
}

impl Device {
    /// Of the meetings with it; `None` without any.
    fn new(id: DeviceId, met: Vec<Met>) -> Option<Device> {
        let times = || met.iter().map(|one| one.at);
        let seen = (times().min()?, times().max()?);
        let is_local = met.iter().all(|one| one.is_local);
        let mut addresses: Vec<IpAddr> =
            met.iter().filter(|one| one.is_local == is_local).map(|one| one.ip).collect();
        addresses.dedup();
        Some(Device { id, first: met.into_iter().min_by_key(|one| one.is_half)?, addresses, seen })
    }

    /// The address where it stopped answering, if it told all at no other.
    pub(super) fn silent_at(&self) -> Option<IpAddr> {
        self.first.is_half.then_some(self.first.ip)
    }

    /// As the contract has it; `is_read` says whether its meters were.
    pub(super) fn json(&self, is_read: bool) -> Value {
        let (first_seen, last_seen) = (self.seen.0.rfc3339(), self.seen.1.rfc3339());
        let metered_at = (is_read && !self.first.is_half).then(|| self.first.at.rfc3339());
        let place = Place {
            id: Some(self.id.as_str()),
            address: Some(self.first.ip),
            index: self.first.index(),
            addresses: &self.addresses,
            hops: self.first.hops,
            first_seen: Some(&first_seen),
            last_seen: Some(&last_seen),
            metered_at: metered_at.as_deref(),
            ..Place::default()
        };
        let mut told = device_json(&place, &self.first.reading);
        if self.first.is_half {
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

    fn met(ip: &str, model: &str, serial: &str, mac: &str, total: u64) -> Met {
        let facts = Facts {
            model: Some(model.to_owned()),
            serial: Some(serial.to_owned()),
            mac: mac.parse().ok(),
            ..Facts::default()
        };
        let counters = Counters { total: Some(total), ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
        let (ip, place, at) = (ip.parse().unwrap(), format!("{ip}:161"), Millis(total));
        Met { ip, hops: None, place, is_local: false, is_half: false, at, reading }
    }

    const CARD: &str = "00:20:6b:00:01:07";
    const RADIO: &str = "00:20:6b:00:01:08";

    fn addresses(all: Vec<Met>) -> Vec<String> {
        let devices = devices(all);
        let ids: BTreeSet<&str> = devices.iter().map(|device| device.id.as_str()).collect();
        assert_eq!(ids.len(), devices.len(), "each has an id of its own");
        let shown = |device: &Device| device.json(true)["addresses"].to_string().replace('"', "");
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
            Met { is_local: true, ..wire("127.0.0.1", 1_000) },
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
        let half = |ip: &str| Met { is_half: true, ..met(ip, "M605", "CNB1234567", CARD, 1_000) };
        let whole = met("10.0.0.30", "M605", "CNB1234567", CARD, 1_001);
        let told = |met: Vec<Met>| devices(met).remove(0).json(true);
        let both = told(vec![half("10.0.0.9"), whole]);
        assert_eq!((&both["address"], both.get("incomplete")), (&Value::from("10.0.0.30"), None));
        let alone = told(vec![half("10.0.0.9")]);
        assert!(alone["incomplete"] == true && alone.get("metered_at").is_none(), "{alone}");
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
