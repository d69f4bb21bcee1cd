//! The keys of `[discovery]` that choose the sources of hints.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quire_proto::store::FoundBy;

use super::form::{TomlField, TomlTable};

/// The sources that can be turned on, with their names in the settings.
const SOURCES: [(&str, FoundBy); 4] =
    [("routers", FoundBy::Router), ("traps", FoundBy::Trap), ("mdns", FoundBy::Mdns), ("wsd", FoundBy::Wsd)];

const MAX_NAMED_ROUTERS: usize = 1_024;

/// Where nodes learn of printers between sweeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintSettings {
    /// The sources that the key `hints` turns on.
    pub sources: BTreeSet<FoundBy>,
    /// Routers whose neighbour tables are read, besides the known ones.
    pub routers: BTreeSet<IpAddr>,
    /// The UDP port for traps.
    pub trap_port: u16,
}

impl Default for HintSettings {
    fn default() -> Self {
        HintSettings { sources: BTreeSet::new(), routers: BTreeSet::new(), trap_port: 162 }
    }
}

impl HintSettings {
    /// Whether a source is on.
    pub fn has(&self, source: FoundBy) -> bool {
        self.sources.contains(&source)
    }

    /// The names of the sources that are on.
    pub fn words(&self) -> Vec<&'static str> {
        SOURCES.iter().filter(|(_, source)| self.has(*source)).map(|(word, _)| *word).collect()
    }
}

pub(super) fn read(table: &mut TomlTable<'_>) -> HintSettings {
    let mut hints = HintSettings::default();
    if let Some(list) = table.take("hints") {
        let items = list.list("a list such as [\"routers\", \"traps\"]");
        hints.sources = items.iter().filter_map(|item| item.parsed("\"traps\"", parse_source)).collect();
    }
    if let Some(list) = table.take("routers") {
        hints.routers = read_routers(&list);
    }

    let port = table.take("trap_port").and_then(|field| field.number(1..=65_535));
    hints.trap_port = port.and_then(|port| u16::try_from(port).ok()).unwrap_or(hints.trap_port);
    hints
}

fn parse_source(text: &str) -> Result<FoundBy, String> {
    let found = SOURCES.iter().find(|(word, _)| word.eq_ignore_ascii_case(text.trim()));
    found.map(|(_, source)| *source).ok_or_else(|| {
        format!("`{text}` is not a source of hints: write \"routers\", \"traps\", \"mdns\" or \"wsd\"")
    })
}

fn read_routers(list: &TomlField<'_>) -> BTreeSet<IpAddr> {
    let address = |text: &str| {
        let ip = text.trim().parse::<IpAddr>().ok().filter(|ip| !ip.is_multicast() && !ip.is_unspecified());
        ip.ok_or_else(|| format!("`{text}` is not the address of a router: write one such as 10.1.0.1"))
    };

    let items = list.list("a list of addresses");
    if items.len() > MAX_NAMED_ROUTERS {
        list.reject(format_args!("names {} routers: the limit is {MAX_NAMED_ROUTERS}", items.len()));
    }
    items.iter().filter_map(|item| item.parsed("\"10.1.0.1\"", address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    fn problem(text: &str) -> String {
        Settings::parse_new(text).unwrap_err().to_string()
    }

    #[test]
    fn discovery_hints_are_off_by_default() {
        let text = "[discovery]\nhints = ['Traps', 'mdns']\ntrap_port = 1162\n";
        let hints = Settings::parse(text).unwrap().discovery.hints;

        assert_eq!((hints.words(), hints.trap_port), (vec!["traps", "mdns"], 1162));
        assert_eq!(Settings::parse("").unwrap().discovery.hints.sources, BTreeSet::new());
        assert!(problem("[discovery]\nhints = ['dhcp']").contains("`dhcp` is not a source of hints"));
    }

    #[test]
    fn ipv6_subnet_is_accepted_only_with_discovery_hints_enabled() {
        let network = "[discovery]\nsegments = ['2001:db8:1:2::/64']\n";

        assert!(problem(network).contains("or turn on `hints`"));
        assert_eq!(
            Settings::parse(&format!("{network}hints = ['mdns']")).unwrap().discovery.segments.len(),
            1
        );
    }
}
