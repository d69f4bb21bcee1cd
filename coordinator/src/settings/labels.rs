//! The names and locations of networks, and the lookup of the network that an address is in.
//!
//! They are kept apart from the segments, so that renaming a network restarts no sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::ANY_ZONE;
use quire_proto::input::{MAX_LABEL_CHARS, clean_label};
use quire_proto::store::DeviceRow;
use toml::de::{DeTable, DeValue};

use super::Segment;
use super::form::TomlTable;
use crate::store::rows;

/// The keys of a segment that only describe it.
pub(super) const LABEL_KEYS: [&str; 2] = ["name", "location"];

/// A network's addresses, zone, name and location.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkLabel {
    /// A prefix, or a range as `FIRST-LAST`.
    pub network: String,
    pub zone: String,
    /// Empty if it has none.
    pub name: String,
    /// Empty if it has none.
    pub location: String,
}

impl NetworkLabel {
    /// Its name, or else its addresses.
    pub fn title(&self) -> &str {
        if self.name.is_empty() { &self.network } else { &self.name }
    }

    /// Its name and location in one text.
    pub fn description(&self) -> String {
        match (self.name.as_str(), self.location.as_str()) {
            (text, "") | ("", text) => text.to_owned(),
            (name, location) => format!("{name} ({location})"),
        }
    }
}

/// Longest-prefix match over networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkLabels {
    /// One label for each zone that has the prefix.
    by_prefix: BTreeMap<IpNet, Vec<Arc<NetworkLabel>>>,
    /// The prefix lengths that occur in `by_prefix`.
    lengths: BTreeSet<u8>,
}

impl NetworkLabels {
    /// Adds the network that consists of `parts`. It takes its addresses and its zone from them.
    pub fn insert(&mut self, parts: &[Segment], label: NetworkLabel) {
        let Some(first) = parts.first() else { return };
        let label = Arc::new(NetworkLabel { network: first.name(), zone: first.zone.clone(), ..label });

        for part in parts {
            self.by_prefix.entry(part.prefix).or_default().push(Arc::clone(&label));
            self.lengths.insert(part.prefix.prefix_len());
        }
    }

    /// The smallest network that contains an address. A network of the given zone is preferred to one without a zone.
    pub fn at(&self, zone: &str, ip: IpAddr) -> Option<&Arc<NetworkLabel>> {
        let mut enclosing = self.lengths.iter().rev().filter_map(|length| IpNet::new(ip, *length).ok());

        enclosing.find_map(|prefix| {
            let labels = self.by_prefix.get(&prefix.trunc())?;
            let in_zone = |zone: &str| labels.iter().find(|label| label.zone == zone);
            in_zone(zone).or_else(|| in_zone(ANY_ZONE))
        })
    }

    /// The network of a device, by its last address.
    pub fn of_device(&self, device: &DeviceRow) -> Option<&Arc<NetworkLabel>> {
        self.at(&device.zone, address::socket(rows::last_address(device))?.ip())
    }

    /// The labels by network and zone.
    pub fn by_network(&self) -> BTreeMap<(&str, &str), &NetworkLabel> {
        let labels = self.by_prefix.values().flatten();
        labels.map(|label| ((label.network.as_str(), label.zone.as_str()), &**label)).collect()
    }

    /// One line for each network whose name or location is different in `new`.
    pub(super) fn changes(&self, new: &NetworkLabels) -> Vec<String> {
        let before = self.by_network();
        let change = |(key, label): ((&str, &str), &NetworkLabel)| {
            let old = before.get(&key).filter(|old| **old != label)?;
            Some(format!("segment {}: {:?} -> {:?}", label.network, old.description(), label.description()))
        };

        new.by_network().into_iter().filter_map(change).collect()
    }
}

/// Takes the name and the location out of a segment's table.
pub(super) fn read(table: &mut TomlTable<'_>) -> NetworkLabel {
    let parse_label = |text: &str| match text.chars().count() {
        ..=MAX_LABEL_CHARS => Ok(clean_label(text)),
        _ => Err(format!("is too long: write at most {MAX_LABEL_CHARS} characters")),
    };
    let [name, location] = LABEL_KEYS.map(|key| {
        let field = table.take(key);
        field.and_then(|field| field.parsed("\"First floor\"", parse_label)).unwrap_or_default()
    });

    NetworkLabel { name, location, ..NetworkLabel::default() }
}

/// The labels of the segments as they are written in a settings text. The text's secrets may be sealed or masked.
pub fn written_labels(settings: &str) -> Vec<NetworkLabel> {
    let Ok(root) = DeTable::parse(settings) else { return Vec::new() };
    let discovery = root.get_ref().get("discovery").and_then(|section| section.get_ref().as_table());
    let segments = discovery.and_then(|section| section.get("segments")?.get_ref().as_array());

    let label = |item: &DeValue<'_>| {
        let text = |key: &str| Some(item.as_table()?.get(key)?.get_ref().as_str()?.to_owned());
        NetworkLabel {
            network: item.as_str().map(str::to_owned).or_else(|| text("prefix")).unwrap_or_default(),
            zone: text("zone").unwrap_or_else(|| ANY_ZONE.to_owned()),
            name: text("name").unwrap_or_default(),
            location: text("location").unwrap_or_default(),
        }
    };
    segments.into_iter().flatten().map(|item| label(item.get_ref())).collect()
}
