//! Search for masked values in free text.
//!
//! IP addresses and separated MAC addresses are recognised by their form. Everything else must be known: a
//! known value matches as a sequence of whole words, whatever the case and the punctuation between them, so
//! `10.0.0.5` also finds `10-0-0-5`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;

use quire_proto::address::{self, Mac};
use quire_proto::reading::Facts;
use quire_proto::store::Typed;

use super::addresses::find_ip_addresses;
use super::{MASK_PLACEHOLDER, PrivacyMask};
use crate::identity::evidence::normalize_model;

/// The number of hexadecimal digits in a MAC address.
const MAC_DIGITS: usize = 12;
/// The number of digits in the second half of a MAC address, which default host names end with.
const HALF_MAC_DIGITS: usize = 6;

/// The masked values of one device or of a whole site.
#[derive(Clone, Debug, Default)]
pub struct MaskedValues {
    mask: PrivacyMask,
    /// Every leading part of each value, as lowercase words with a space after each. The flag is true for a complete
    /// value.
    phrases: BTreeMap<String, bool>,
    /// MAC addresses and their second halves, in lowercase digits.
    macs: BTreeSet<String>,
}

impl MaskedValues {
    /// Starts with no known values.
    pub fn new(mask: PrivacyMask) -> Self {
        MaskedValues { mask, ..MaskedValues::default() }
    }

    pub fn mask(&self) -> PrivacyMask {
        self.mask
    }

    /// Adds the name, location and MAC address that a device reports.
    pub fn add_facts(&mut self, facts: &Facts) {
        // A default name that only repeats the model or the serial number reveals nothing more, so it is not masked.
        let product = [&facts.vendor, &facts.model].map(|text| text.as_deref().unwrap_or_default()).concat();
        let is_default = |name: &str| {
            normalize_model(&product).contains(&normalize_model(name))
                || facts.serial.as_deref() == Some(name)
        };

        if let Some(name) = facts.name.as_deref().filter(|name| !is_default(name)) {
            self.add_field("name", name);
        }
        self.add_field("location", facts.location.as_deref().unwrap_or_default());
        if let Some(mac) = facts.mac {
            self.add_mac(mac);
        }
    }

    /// Adds the values that operators entered.
    pub fn add_typed(&mut self, typed: &[Typed]) {
        typed.iter().for_each(|typed| self.add_field(&typed.field, &typed.value));
    }

    /// Adds the value of a field, if that field is masked.
    pub fn add_field(&mut self, field: &str, value: &str) {
        if !self.mask.covers(field) {
            return;
        }

        self.add_phrase(value);
        // A host name also appears without its domain.
        if field == "name" && !value.contains(' ') && value.parse::<IpAddr>().is_err() {
            self.add_phrase(value.split('.').next().unwrap_or_default());
        }
    }

    /// Adds a device's address, which may have a port.
    pub fn add_address(&mut self, address: &str) {
        let ip = address::socket(address).map(|at| at.ip()).or_else(|| address.parse().ok());
        if let Some(ip) = ip {
            self.add_field("address", &ip.to_string());
        }
    }

    fn add_mac(&mut self, mac: Mac) {
        if self.mask.mac {
            let pairs = mac.octets().map(|byte| format!("{byte:02x}"));
            self.add_phrase(&pairs.join(" "));
            self.macs.extend([pairs.concat(), pairs[3..].concat()]);
        }
    }

    /// Adds a value, whatever the mask.
    pub(super) fn add_phrase(&mut self, value: &str) {
        // One letter or a small number would match all over a text, and identifies nothing there.
        let plain = normalize_model(value);
        let is_small_number = plain.len() < 3 && plain.bytes().all(|c| c.is_ascii_digit());
        if plain.chars().count() < 2 || is_small_number {
            return;
        }

        let mut phrase = String::new();
        for word in runs(value, char::is_alphanumeric) {
            phrase += &(value[word].to_lowercase() + " ");
            self.phrases.entry(phrase.clone()).or_insert(false);
        }
        self.phrases.insert(phrase, true);
    }

    /// The text with a placeholder for each masked value.
    pub fn redact(&self, text: &str) -> String {
        self.replace(text, &mut |_| MASK_PLACEHOLDER.to_owned())
    }

    /// Like [`Self::redact`], but keeps text that merely looks like an IP address, as a firmware version may.
    pub fn redact_known(&self, text: &str) -> String {
        splice(text, self.find_known(text), &mut |_| MASK_PLACEHOLDER.to_owned())
    }

    /// The text with each masked value replaced by what `with` returns for it.
    pub fn replace(&self, text: &str, with: &mut dyn FnMut(&str) -> String) -> String {
        let mut found = self.find_known(text);
        if self.mask.address {
            found.extend(find_ip_addresses(text));
        }
        if self.mask.name || self.mask.address || self.mask.mac {
            found.extend(find_engine_ids(text));
        }

        splice(text, found, with)
    }

    /// Whether a serial number is really a masked MAC or IP address.
    pub fn is_masked_serial(&self, serial: &str) -> bool {
        let digits = normalize_model(serial);
        let has_mac = self.macs.iter().any(|mac| mac.len() == MAC_DIGITS && digits.contains(mac));
        has_mac || (self.mask.address && serial.trim().parse::<IpAddr>().is_ok())
    }

    /// Finds known values and separated MAC addresses.
    pub(super) fn find_known(&self, text: &str) -> Vec<Range<usize>> {
        let mut found = if self.mask.mac { find_separated_macs(text) } else { Vec::new() };
        if self.phrases.is_empty() {
            return found;
        }

        let words = runs(text, char::is_alphanumeric);
        for (n, first) in words.iter().enumerate() {
            // Known phrases that start with this word.
            let mut phrase = String::new();
            for word in &words[n..] {
                phrase += &(text[word.clone()].to_lowercase() + " ");
                let Some(&is_complete) = self.phrases.get(&phrase) else { break };
                if is_complete {
                    found.push(first.start..word.end);
                }
            }

            // A known MAC address anywhere in this word, or its second half at the end.
            let word = text[first.clone()].to_ascii_lowercase();
            let is_mac = |at: usize, digits: usize| {
                word.get(at..at + digits).is_some_and(|part| self.macs.contains(part))
            };
            let whole = (0..word.len()).filter(|at| is_mac(*at, MAC_DIGITS)).map(|at| at..at + MAC_DIGITS);
            let half = word.len().checked_sub(HALF_MAC_DIGITS).filter(|at| is_mac(*at, HALF_MAC_DIGITS));
            let parts = whole.chain(half.map(|at| at..word.len()));
            found.extend(parts.map(|part| first.start + part.start..first.start + part.end));
        }
        found
    }
}

/// The byte ranges of the maximal runs of characters that `is_part` accepts.
pub(super) fn runs(text: &str, is_part: impl Fn(char) -> bool) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> = Vec::new();
    for (at, c) in text.char_indices().filter(|(_, c)| is_part(*c)) {
        match found.last_mut() {
            Some(run) if run.end == at => run.end += c.len_utf8(),
            _ => found.push(at..at + c.len_utf8()),
        }
    }
    found
}

/// Replaces parts of a text. Parts that overlap are replaced as one.
pub(super) fn splice(
    text: &str,
    mut parts: Vec<Range<usize>>,
    with: &mut dyn FnMut(&str) -> String,
) -> String {
    parts.sort_by_key(|part| part.start);
    let mut parts = parts.into_iter().peekable();

    let mut out = String::new();
    let mut copied_to = 0;
    while let Some(mut part) = parts.next() {
        while let Some(next) = parts.next_if(|next| next.start < part.end) {
            part.end = part.end.max(next.end);
        }
        out += &text[copied_to..part.start];
        out += &with(&text[part.clone()]);
        copied_to = part.end;
    }
    out + &text[copied_to..]
}

/// Finds `00:1b:a9:12:34:56`, `00-1B-A9-12-34-56` and `001b.a912.3456`.
fn find_separated_macs(text: &str) -> Vec<Range<usize>> {
    let mut groups = runs(text, |c| c.is_ascii_hexdigit());
    // The label in `mac:00:1b:…` ends with two hexadecimal digits.
    groups.retain(|group| !["mac", "MAC"].iter().any(|label| text[..group.end].ends_with(label)));

    let mut found = Vec::new();
    for (separator, digits) in [(":", 2), ("-", 2), (".", 4)] {
        for window in groups.windows(MAC_DIGITS / digits) {
            let is_joined = window.windows(2).all(|pair| &text[pair[0].end..pair[1].start] == separator);
            if is_joined && window.iter().all(|group| group.len() == digits) {
                found.push(window[0].start..window[window.len() - 1].end);
            }
        }
    }
    found
}

/// Finds the digits of `engine:HEX`. An engine ID may be derived from an IP address, a MAC address or a name.
fn find_engine_ids(text: &str) -> Vec<Range<usize>> {
    let ids = text.match_indices("engine:").map(|(at, key)| {
        let start = at + key.len();
        start..start + text[start..].bytes().take_while(u8::is_ascii_hexdigit).count()
    });
    ids.filter(|id| !id.is_empty()).collect()
}
