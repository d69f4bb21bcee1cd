//! Masking of text about the whole site: job results, the site report, settings and support bundles.
//!
//! Each masked value becomes a token such as `masked-1a2b3c4d`. One value always gives the same token, so the
//! dealer can follow it through a log and name it in a job.
//!
//! Invariant: a token is resolved only where its value is masked again. Otherwise a job could join it to other text,
//! or move it into a webhook's URL, and get the value back in clear.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::input::{HostPort, UrlRanges, clean_label};
use quire_proto::store::{DeviceRow, FaceRow, Meta, ReviewRow};

use super::addresses::find_ip_addresses;
use super::entry::add_device;
use super::settings::{ValuePart, each_part, kept_texts, map_parts};
use super::text::MaskedValues;
use super::{ALIAS_PREFIX, MASK_PLACEHOLDER, PrivacyMask, TOKEN_PREFIX};
use crate::condition::field::{DeviceField, Field, UnitField};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{rows, settings_text};

/// Hexadecimal digits in a token.
const TOKEN_DIGITS: usize = 8;

/// Replaces the masked values of the whole site with tokens, and resolves the tokens in jobs.
pub struct SiteMasker {
    values: MaskedValues,
    hash: Box<dyn Fn(&str) -> String + Send + Sync>,
}

impl SiteMasker {
    /// `None` without a mask. Reads every device. `hash` is a [`KeyedHash`](super::KeyedHash).
    pub fn load(
        tables: &impl TableRead,
        meta: &Meta,
        hash: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Result<Option<SiteMasker>, TableError> {
        if meta.mask == 0 {
            return Ok(None);
        }
        Ok(Some(SiteMasker { values: site_values(tables, meta)?, hash: Box::new(hash) }))
    }

    pub fn mask(&self) -> PrivacyMask {
        self.values.mask()
    }

    /// The text with a token for each masked value.
    pub fn text(&self, text: &str) -> String {
        self.values.replace(text, &mut |value| self.token(value))
    }

    /// Masks a network's name or location.
    pub fn label(&self, text: &str) -> String {
        self.part(ValuePart::Label, text)
    }

    /// Masks settings whose secrets and comments have been removed.
    pub fn settings(&self, settings: &str) -> String {
        map_parts(settings, |_, part, text| self.part(part, text))
    }

    fn part(&self, part: ValuePart, text: &str) -> String {
        let is_alias = text.strip_prefix(ALIAS_PREFIX).is_some_and(is_hexadecimal);
        if is_alias || text.is_empty() || text == MASK_PLACEHOLDER {
            return text.to_owned();
        }

        if part.is_withheld(self.mask()) { self.token(text) } else { self.text(text) }
    }

    fn token(&self, value: &str) -> String {
        format!("{TOKEN_PREFIX}{:.TOKEN_DIGITS$}", (self.hash)(value))
    }

    /// Resolves the tokens in a job's settings. Those of addresses count in every key for addresses. Any other text
    /// must come back as it was reported, under the same key.
    pub fn resolve_settings(&self, tables: &impl TableRead, settings: &str) -> Result<String, TableError> {
        let addresses = self.address_tokens(tables)?;
        let mut reported = BTreeMap::new();
        each_part(&settings_text::toml(tables)?, |key, part, text| {
            reported.insert((key.to_owned(), part, self.part(part, text)), text.to_owned());
        });

        Ok(map_parts(settings, |key, part, text| {
            match reported.get(&(key.to_owned(), part, text.to_owned())) {
                Some(stored) => stored.clone(),
                None if part == ValuePart::Addresses => self.resolve_addresses(text, &addresses),
                None => text.to_owned(),
            }
        }))
    }

    /// Resolves the tokens in a job's network or review case.
    pub fn resolve_argument(&self, tables: &impl TableRead, argument: &str) -> Result<String, TableError> {
        Ok(self.resolve_addresses(argument, &self.address_tokens(tables)?))
    }

    fn resolve_addresses(&self, text: &str, known: &BTreeMap<String, String>) -> String {
        let resolved = resolve_tokens(text, known);
        let masked = self.text(&resolved);
        let is_masked_again = masked == text || masked == self.text(text);

        // The parser of addresses turns some other characters into digits and dots before an error quotes them.
        let is_plain = text.chars().all(|c| c.is_ascii() || c.is_alphabetic());
        if is_masked_again && is_plain { resolved } else { text.to_owned() }
    }

    /// Maps tokens to the addresses that a job may name: those in the settings, networks and review cases.
    fn address_tokens(&self, tables: &impl TableRead) -> Result<BTreeMap<String, String>, TableError> {
        let mut configured = Vec::new();
        each_part(&settings_text::toml(tables)?, |_, part, text| {
            if part == ValuePart::Addresses {
                configured.push(text.to_owned());
            }
        });

        // A range is named by the first address of one segment and the last of another.
        let range_text = |segment: &str| {
            segment
                .parse()
                .map(|network: ipnet::IpNet| format!("{}-{}", network.network(), network.broadcast()))
                .unwrap_or_default()
        };
        let units = rows::units(tables)?
            .into_iter()
            .flat_map(|unit| [range_text(&unit.segment), unit.prefix, unit.segment]);
        let segments = rows::segments(tables)?.into_iter().map(|segment| segment.prefix);
        let cases = tables.all::<ReviewRow>(Table::Review, &[])?.into_iter().map(|case| case.id);

        let mut known = BTreeMap::new();
        for text in units.chain(segments).chain(cases).chain(configured) {
            self.values.replace(&text, &mut |value| {
                known.insert(self.token(value), value.to_owned());
                String::new()
            });
        }
        Ok(known)
    }
}

/// The masked values of all devices, nodes and settings.
fn site_values(tables: &impl TableRead, meta: &Meta) -> Result<MaskedValues, TableError> {
    let mut values = configured_values(tables, meta)?;

    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        add_device(&mut values, &device);
        true
    })?;
    tables.each(Table::Faces, &[], |_, face: FaceRow| {
        let mac = face.mac.as_deref().and_then(|key| key.get("mac:".len().."mac:00:00:00:00:00:00".len()));
        let serial = face.serial.and_then(|key| key.strip_prefix("serial:").map(str::to_owned));
        values.add_facts(&quire_proto::reading::Facts {
            vendor: face.vendor,
            model: Some(face.model),
            serial,
            mac: mac.and_then(|mac| mac.parse().ok()),
            name: Some(face.name),
            ..Default::default()
        });
        true
    })?;

    Ok(values)
}

/// The masked values of the nodes, the proxy and the kept versions of the settings.
pub(super) fn configured_values(tables: &impl TableRead, meta: &Meta) -> Result<MaskedValues, TableError> {
    let mut values = MaskedValues::new(PrivacyMask::from_bits(meta.mask));
    if values.mask().is_empty() {
        return Ok(values);
    }

    for member in rows::members(tables)? {
        let host = HostPort::split(&member.address).host;
        // Node names are always sent.
        if host != member.name {
            values.add_field("address", host);
        }
    }

    if let Some(proxy) = &meta.upstream_proxy {
        add_url_hosts(&mut values, &proxy.url);
    }
    for settings in kept_texts(tables, meta)? {
        each_part(&settings, |_, part, text| add_setting(&mut values, part, text));
    }

    Ok(values)
}

/// Adds a part of the settings that other texts may quote.
fn add_setting(values: &mut MaskedValues, part: ValuePart, text: &str) {
    add_url_hosts(values, text);

    match part {
        // A network's name usually reveals where its printers are.
        ValuePart::Label => {
            values.add_field("location", text);
            values.add_field("location", &clean_label(text));
        }
        ValuePart::Host => values.add_field("address", text),
        ValuePart::Literal(Field::Device(DeviceField::Name)) => values.add_field("name", text),
        ValuePart::Literal(Field::Device(DeviceField::Location)) => values.add_field("location", text),
        // Earlier releases accepted any text here, and a warning quotes it.
        ValuePart::Literal(Field::Device(DeviceField::Address) | Field::Unit(UnitField::Segment))
            if find_ip_addresses(text).is_empty() =>
        {
            values.add_field("address", text)
        }
        ValuePart::Literal(_) | ValuePart::Text | ValuePart::Addresses | ValuePart::Unclassified => {}
    }
}

fn add_url_hosts(values: &mut MaskedValues, text: &str) {
    for word in text.split_whitespace() {
        if let Some(url) = UrlRanges::find(word) {
            values.add_field("address", &word[url.host]);
        }
    }
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|c| c.is_ascii_hexdigit())
}

/// A token that is left in a job's settings after they were resolved, unless the `stored` ones have it as plain text.
pub fn unresolved_token(settings: &str, stored: &str) -> Option<String> {
    let tokens = |text: &str| -> BTreeSet<String> {
        let digits = text.split(TOKEN_PREFIX).skip(1).filter_map(|rest| rest.get(..TOKEN_DIGITS));
        digits
            .filter(|digits| is_hexadecimal(digits))
            .map(|digits| format!("{TOKEN_PREFIX}{digits}"))
            .collect()
    };

    let known = tokens(stored);
    tokens(settings).into_iter().find(|token| !known.contains(token))
}

/// Replaces each token in a text with its value from `known`. Unknown tokens stay.
fn resolve_tokens(text: &str, known: &BTreeMap<String, String>) -> String {
    let mut parts = text.split(TOKEN_PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |out, part| {
        let resolved = part.split_at_checked(TOKEN_DIGITS).and_then(|(digits, rest)| {
            let value = known.get(&format!("{TOKEN_PREFIX}{digits}"))?;
            Some((value, rest))
        });
        match resolved {
            Some((value, rest)) => out + value + rest,
            None => out + TOKEN_PREFIX + part,
        }
    })
}
