//! The addresses at which printers are read, and the warnings of a change that takes printers out of them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::text::counted;
use toml_edit::{DocumentMut, Item};

use super::segments::parse_prefixes;
use super::{AcceptPolicy, DiscoverySettings, Segment, Settings, parse_accept, written_labels};
use crate::network::ip_set::IpSet;

/// The searched networks without the exclusions.
#[derive(Debug, PartialEq, Eq)]
pub struct ReadScope {
    by_zone: BTreeMap<String, IpSet>,
    excluded: IpSet,
}

impl ReadScope {
    /// `found` has the found networks that are searched under these settings.
    pub fn new(discovery: &DiscoverySettings, found: &[Segment]) -> ReadScope {
        let mut by_zone: BTreeMap<String, IpSet> = BTreeMap::new();
        for segment in discovery.segments.iter().chain(found) {
            by_zone.entry(segment.zone.clone()).or_default().insert_prefix(segment.prefix);
        }
        ReadScope { by_zone, excluded: IpSet::of(&discovery.exclude) }
    }

    /// Whether a printer is read under this scope, but not under `new`.
    pub fn loses(&self, new: &ReadScope, zone: &str, ip: IpAddr) -> bool {
        self.contains(zone, ip) && !new.contains(zone, ip)
    }

    fn contains(&self, zone: &str, ip: IpAddr) -> bool {
        let fits = |other: &str| other == zone || other == ANY_ZONE || zone == ANY_ZONE;
        !self.excluded.contains(ip) && self.by_zone.iter().any(|(other, set)| fits(other) && set.contains(ip))
    }
}

/// The keys that [`ReadScope`] and [`warnings`] depend on, from a site's reported settings. Masked addresses are left out.
pub fn reported_discovery(text: &str) -> DiscoverySettings {
    let document: DocumentMut = text.parse().unwrap_or_default();
    let value = |key: &str| document.get("discovery")?.get(key);
    let number = |key: &str| u32::try_from(value(key)?.as_integer()?).ok();
    let prefixes = |text: &str| -> Vec<IpNet> { parse_prefixes(text).unwrap_or_default() };

    let mut discovery = Settings::default().discovery;
    for label in written_labels(text) {
        let segment = |prefix| Segment { prefix, zone: label.zone.clone(), range: None };
        discovery.segments.extend(prefixes(&label.network).into_iter().map(segment));
    }

    let exclusions = value("exclude").and_then(Item::as_array).into_iter().flatten();
    let accept: Option<AcceptPolicy> = value("accept").and_then(|item| parse_accept(item.as_str()?).ok());
    DiscoverySettings {
        exclude: exclusions.filter_map(|item| item.as_str()).flat_map(prefixes).collect(),
        hops: number("hops"),
        accept: accept.unwrap_or(discovery.accept),
        rate: number("rate").unwrap_or(discovery.rate),
        ..discovery
    }
}

/// Warns of the two changes that users mistake for a pause. `unread` printers leave the scope.
pub fn warnings(old: &DiscoverySettings, new: &DiscoverySettings, unread: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    if unread > 0 {
        let printers = counted(&unread, "printer");
        warnings
            .push(format!("{printers} will no longer be read. To stop only the search, pause it instead"));
    }
    if new.rate == 0 && old.rate != 0 {
        warnings.push("a rate of 0 is unlimited. To stop the search, pause it instead".to_owned());
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printer_leaves_the_scope_if_its_network_is_removed_narrowed_moved_or_excluded() {
        let scope = |lines: &str| ReadScope::new(&reported_discovery(&format!("[discovery]\n{lines}")), &[]);
        let old = scope("segments = ['10.1.0.0/16', 'masked:0123456789ab']");
        let loses = |lines: &str| old.loses(&scope(lines), "hq", IpAddr::from([10, 1, 2, 3]));

        assert!(loses(""));
        assert!(loses("segments = ['10.1.0.0/24']"));
        assert!(loses("segments = [{ prefix = '10.1.0.0/16', zone = 'branch' }]"));
        assert!(loses("segments = ['10.1.0.0/16']\nexclude = ['10.1.2.1-10.1.2.9']"));
        assert!(!loses("segments = ['10.1.2.0/24']\npaused = true"));
        assert!(!loses("segments = [{ prefix = '10.0.0.0/8', zone = 'hq' }]"));
    }
}
