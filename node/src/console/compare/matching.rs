//! The printer that a row of the list means: by serial number, then MAC address, then host name, then address.
//!
//! Names and addresses pass on to a printer's replacement, so they do not count against another serial number or MAC address.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use quire_coordinator::identity::evidence::is_placeholder;
use quire_proto::address::Mac;

use super::identifiers::{has_digit, is_same_serial, is_word, name_key, serial_key};
use super::list::{ListEntry, ListRole, ListValue, MAX_REPEATS};
use crate::console::device_index::DeviceSummary;

/// A row has at most this many candidates for one identifier. One that more devices share identifies none.
const MAX_SHARERS: usize = 16;

pub(super) enum EntryMatch<'a> {
    /// With the kind of identifier that matches.
    Device(&'a DeviceSummary, &'static str),
    /// Another printer is at the row's address.
    Replaced(&'a DeviceSummary),
    Nothing,
}

type Index<'a, Key> = HashMap<Key, Vec<&'a DeviceSummary>>;

fn index_by<Key: Eq + Hash>(
    devices: &[Arc<DeviceSummary>],
    key: impl Fn(&DeviceSummary) -> Option<Key>,
) -> Index<'_, Key> {
    let mut index = Index::new();
    for device in devices {
        if let Some(key) = key(device) {
            index.entry(key).or_default().push(&**device);
        }
    }

    index.retain(|_, sharers| sharers.len() <= MAX_SHARERS);
    index
}

fn serial_of(device: &DeviceSummary) -> Option<String> {
    device.reading.facts.serial.as_deref().filter(|serial| !is_placeholder(serial)).and_then(serial_key)
}

/// Many printers are named after their model until an admin names them.
fn name_of(device: &DeviceSummary) -> Option<String> {
    let key = name_key(device.reading.facts.name.as_deref()?);
    (!device.title().to_lowercase().contains(&key)).then_some(key)
}

pub(super) struct ListMatcher<'a> {
    by_serial: Index<'a, String>,
    by_mac: Index<'a, Mac>,
    by_name: Index<'a, String>,
    by_address: Index<'a, IpAddr>,
    /// How many rows have each value of the columns without a known heading.
    repeats: HashMap<&'a str, usize>,
    /// By sheet and column: the values that are the serial number of the printer at their row's address, less those that
    /// are not.
    serial_votes: HashMap<(&'a str, usize), i64>,
}

impl<'a> ListMatcher<'a> {
    pub(super) fn new(devices: &'a [Arc<DeviceSummary>], entries: &'a [ListEntry]) -> Self {
        let mut matcher = ListMatcher {
            by_serial: index_by(devices, serial_of),
            by_mac: index_by(devices, |device| device.reading.facts.mac),
            by_name: index_by(devices, name_of),
            by_address: index_by(devices, |device| device.ip.filter(|_| !device.is_expired)),
            repeats: HashMap::new(),
            serial_votes: HashMap::new(),
        };

        for entry in entries {
            let has_printer = entry.addresses.first().is_some_and(|ip| matcher.by_address.contains_key(ip));
            for value in entry.values.iter().filter(|value| value.role == ListRole::Unknown) {
                *matcher.repeats.entry(value.text.as_str()).or_default() += 1;
                if has_printer {
                    let vote = if matcher.with_serial(value).is_some() { 1 } else { -1 };
                    *matcher.serial_votes.entry((&*entry.sheet, value.column)).or_default() += vote;
                }
            }
        }
        matcher
    }

    fn with_serial(&self, value: &ListValue) -> Option<&Vec<&'a DeviceSummary>> {
        self.by_serial.get(&serial_key(&value.text)?)
    }

    fn with_name(&self, value: &ListValue) -> Option<&Vec<&'a DeviceSummary>> {
        let sharers = self.by_name.get(&name_key(&value.text))?;
        let is_rare = self.repeats.get(value.text.as_str()).is_none_or(|rows| *rows <= MAX_REPEATS);
        let is_name = value.role == ListRole::Name || (is_rare && is_word(&value.text));
        (is_name && sharers.iter().filter(|device| !device.is_expired).count() <= 1).then_some(sharers)
    }

    /// Whether the row has a serial number or MAC address of a kind that the device reports too. It is called when neither
    /// has matched.
    pub(super) fn contradicts(&self, entry: &'a ListEntry, device: &DeviceSummary) -> bool {
        let is_serial = |value: &ListValue| {
            let is_voted =
                self.serial_votes.get(&(&*entry.sheet, value.column)).is_some_and(|votes| *votes >= 0);
            let is_likely = is_voted && is_word(&value.text) && self.with_name(value).is_none();
            has_digit(&value.text) && (value.role == ListRole::Serial || is_likely)
        };
        // A printer's other interfaces often differ only in the last byte.
        let is_other_mac = |own: Mac| {
            !entry.macs.is_empty() && entry.macs.iter().all(|mac| mac.octets()[..5] != own.octets()[..5])
        };

        (entry.values.iter().any(is_serial) && serial_of(device).is_some())
            || device.reading.facts.mac.is_some_and(is_other_mac)
    }

    /// `address` is the row's own, or that of its host name.
    pub(super) fn find(&self, entry: &'a ListEntry, address: Option<IpAddr>) -> EntryMatch<'a> {
        let rank = |device: &&DeviceSummary| (device.is_expired, device.ip != address);
        let occupants = address.and_then(|ip| self.by_address.get(&ip)).map_or(&[][..], Vec::as_slice);
        let fits = |device: &&DeviceSummary| !self.contradicts(entry, device);

        let by_serial = entry.values.iter().filter_map(|value| self.with_serial(value));
        if let Some(device) = by_serial.flatten().copied().min_by_key(rank) {
            return EntryMatch::Device(device, "serial number");
        }

        // A part of a serial number counts only at the row's address.
        if let Some(device) = occupants.iter().find(|device| has_part_of_serial(entry, device)) {
            return EntryMatch::Device(device, "serial number");
        }

        let bare = entry
            .values
            .iter()
            .filter(|value| value.text.len() >= 12)
            .filter_map(|value| value.text.parse::<Mac>().ok());
        let by_mac = entry.macs.iter().copied().chain(bare).filter_map(|mac| self.by_mac.get(&mac));
        if let Some(device) = by_mac.flatten().copied().min_by_key(rank) {
            return EntryMatch::Device(device, "MAC address");
        }

        let by_name = entry.values.iter().filter_map(|value| self.with_name(value));
        if let Some(device) = by_name.flatten().copied().filter(fits).min_by_key(rank) {
            return EntryMatch::Device(device, "host name");
        }

        match occupants.iter().copied().find(fits) {
            Some(device) => EntryMatch::Device(device, "address"),
            None => occupants.first().map_or(EntryMatch::Nothing, |other| EntryMatch::Replaced(other)),
        }
    }
}

fn has_part_of_serial(entry: &ListEntry, device: &DeviceSummary) -> bool {
    let Some(own) = serial_of(device) else { return false };
    let candidates =
        entry.values.iter().filter(|value| value.role != ListRole::Name && has_digit(&value.text));
    candidates.filter_map(|value| serial_key(&value.text)).any(|listed| is_same_serial(&listed, &own))
}
