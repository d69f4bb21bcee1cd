//! `[discovery] hide` in texts for the Web Admin: removal of hidden networks' addresses, names and locations.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

use ipnet::IpNet;
use quire_proto::input::clean_label;
use quire_proto::message::{self, CodedMessage};
use quire_proto::store::Meta;

use super::MASK_PLACEHOLDER;
use super::addresses::find_ip_addresses;
use super::settings::{KeyClass, class_of, kept_texts};
use super::text::{MaskedValues, splice};
use crate::condition::parse_networks;
use crate::network::ip_set::IpSet;
use crate::settings::{NetworkLabel, written_labels};
use crate::store::tables::{TableError, TableRead};

/// What `[discovery] hide` keeps on site. The default hides nothing.
#[derive(Debug, Default)]
pub struct HiddenNetworks {
    prefixes: Vec<IpNet>,
    addresses: IpSet,
    /// The names and locations of hidden networks.
    labels: BTreeSet<String>,
    /// The labels that are searched for in free text: those that no visible network shares.
    phrases: MaskedValues,
}

impl HiddenNetworks {
    /// Only the addresses, which costs no parsing of settings. Use [`Self::load`] to redact text.
    pub fn without_labels(meta: &Meta) -> Self {
        let prefixes: Vec<IpNet> = meta.hide.iter().filter_map(|prefix| prefix.parse().ok()).collect();
        HiddenNetworks { addresses: IpSet::of(&prefixes), prefixes, ..HiddenNetworks::default() }
    }

    /// The addresses, and their names and locations in all kept versions of the settings.
    pub fn load(tables: &impl TableRead, meta: &Meta) -> Result<Self, TableError> {
        let mut hidden = HiddenNetworks::without_labels(meta);
        if hidden.prefixes.is_empty() {
            return Ok(hidden);
        }

        for settings in kept_texts(tables, meta)? {
            hidden.add_labels(&settings);
        }
        Ok(hidden)
    }

    fn add_labels(&mut self, settings: &str) {
        let (hidden, visible): (Vec<_>, Vec<_>) =
            written_labels(settings).into_iter().partition(|label| self.has_address_in(&label.network));
        let texts = |labels: Vec<NetworkLabel>| -> BTreeSet<String> {
            let written = labels.into_iter().flat_map(|label| [label.name, label.location]);
            written.flat_map(|text| [clean_label(&text), text]).filter(|text| !text.is_empty()).collect()
        };

        let hidden = texts(hidden);
        for label in hidden.difference(&texts(visible)) {
            self.phrases.add_phrase(label);
        }
        self.labels.extend(hidden);
    }

    pub fn prefixes(&self) -> &[IpNet] {
        &self.prefixes
    }

    /// Whether `text` is a prefix, an address or a unit id that is hidden as a whole.
    pub fn covers_network(&self, text: &str) -> bool {
        let parse =
            |text: &str| text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        let network = parse(text).or_else(|| parse(text.split_once(':')?.1));
        network.is_some_and(|network| self.addresses.covers(network))
    }

    /// Whether a value of the settings or the subject of a finding names something hidden.
    pub fn is_named_in(&self, text: &str) -> bool {
        self.has_address_in(text) || self.phrases.redact_known(text) != text
    }

    /// Whether the value of the key at `path`, such as `alert.name`, must stay on site.
    pub fn withholds_setting(&self, path: &str, value: &str) -> bool {
        match class_of(path) {
            Some(KeyClass::Addresses) => path == "discovery.hide" || self.has_address_in(value),
            Some(KeyClass::Label) if self.labels.contains(value) => true,
            _ => self.is_named_in(value),
        }
    }

    /// [`Self::redact`] for a text and the arguments of its code.
    pub fn redact_message(
        &self,
        mut text: String,
        mut coded: Option<CodedMessage>,
    ) -> (String, Option<CodedMessage>) {
        message::redact(&mut text, coded.as_mut(), &|text| self.redact(text));
        (text, coded)
    }

    /// The text with a placeholder for each hidden address, name and location.
    pub fn redact(&self, text: &str) -> String {
        let found = [self.find_addresses(text), self.phrases.find_known(text)].concat();
        splice(text, found, &mut |_| MASK_PLACEHOLDER.to_owned())
    }

    /// Removes only the hidden networks' names and locations.
    pub fn redact_labels(&self, text: &str) -> String {
        self.phrases.redact_known(text)
    }

    /// A prefix that merely begins with a hidden address is not hidden.
    pub fn has_address_in(&self, text: &str) -> bool {
        if text.parse::<IpNet>().is_ok() {
            self.covers_network(text)
        } else {
            !self.find_addresses(text).is_empty()
        }
    }

    fn find_addresses(&self, text: &str) -> Vec<Range<usize>> {
        if self.prefixes.is_empty() {
            return Vec::new();
        }

        let mut found = find_ip_addresses(text);
        found.retain(|range| self.covers_spelling(&text[range.clone()]));
        found
    }

    /// Whether an address or network in any spelling, or the network with these leading octets, is hidden.
    fn covers_spelling(&self, text: &str) -> bool {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return self.addresses.contains(ip.to_canonical());
        }

        let networks = parse_networks(text).or_else(|| parse_networks(&format!("{text}.*")));
        networks.into_iter().flatten().any(|network| self.addresses.covers(network))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_inside_a_hidden_prefix_are_matched_and_redacted() {
        let hidden =
            HiddenNetworks::without_labels(&Meta { hide: vec!["10.1.0.0/24".into()], ..Meta::default() });

        for text in ["10.1.0.0/25", "10.1.0.7", "hq:10.1.0.0/24", "device.address == \"10.1.0.7\""] {
            assert!(hidden.is_named_in(text), "{text}");
        }
        for text in ["10.1.0.0/16", "10.1.1.7", "public"] {
            assert!(!hidden.is_named_in(text), "{text}");
        }

        assert_eq!(hidden.redact("at 10.1.0.7:161 and 10.1.1.7"), "at …:161 and 10.1.1.7");
        let [clear, redacted] = ["10.1.0.7:161", "…:161"].map(|at| message::device_silent("d1", at));
        assert_eq!(hidden.redact_message(clear.text, clear.coded), (redacted.text, redacted.coded));
    }
}
