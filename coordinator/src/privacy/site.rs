//! Masking of text about the whole site: job results, the site report, settings and support bundles.
//!
//! Each masked value becomes a token such as `masked-1a2b3c4d`. One value always gives the same token, so the
//! dealer can follow it through a log and name it in a job.

use std::collections::BTreeMap;

use quire_proto::store::{DeviceRow, FaceRow, Meta};
use toml_edit::visit_mut::VisitMut;
use toml_edit::{DocumentMut, Formatted};

use super::entry::add_device;
use super::text::MaskedValues;
use super::{KeyedHash, MASK_PLACEHOLDER, PrivacyMask, TOKEN_PREFIX};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{rows, settings_text};

/// Hexadecimal digits in a token.
const TOKEN_DIGITS: usize = 8;

/// The masked values of all devices and nodes, and those that alert rules name.
pub fn site_values(tables: &impl TableRead, meta: &Meta) -> Result<MaskedValues, TableError> {
    let mut values = MaskedValues::new(PrivacyMask::from_bits(meta.mask));
    if values.mask().is_empty() {
        return Ok(values);
    }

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

    for member in rows::members(tables)? {
        let host = member.address.rsplit_once(':').map_or("", |(host, _)| host);
        // Node names are always sent.
        if host != member.name {
            values.add_field("address", host);
        }
    }

    let settings = settings_text::toml(tables)?;
    add_rule_values(&mut values, &settings);
    // A network's name usually reveals where its printers are.
    for label in crate::settings::written_labels(&settings) {
        values.add_field("location", &label.name);
        values.add_field("location", &label.location);
    }

    Ok(values)
}

/// Adds the texts that alert conditions compare with a device's name or location.
pub fn add_rule_values(values: &mut MaskedValues, settings: &str) {
    map_strings(settings, &mut |text| {
        for field in ["name", "location"] {
            for after in text.split(&format!("device.{field}")).skip(1) {
                values.add_field(field, after.split(['"', '\'']).nth(1).unwrap_or_default());
            }
        }
        text.to_owned()
    });
}

/// The token of a masked value.
pub fn token(hash: KeyedHash<'_>, value: &str) -> String {
    format!("{TOKEN_PREFIX}{:.TOKEN_DIGITS$}", hash(value))
}

/// Settings with `change` applied to every string value. Comments stay as they are.
pub fn map_strings(settings: &str, change: &mut dyn FnMut(&str) -> String) -> String {
    struct Strings<'c>(&'c mut dyn FnMut(&str) -> String);
    impl VisitMut for Strings<'_> {
        fn visit_string_mut(&mut self, node: &mut Formatted<String>) {
            let changed = (self.0)(node.value());
            if changed != *node.value() {
                let decor = node.decor().clone();
                *node = Formatted::new(changed);
                *node.decor_mut() = decor;
            }
        }
    }

    let Ok(mut document) = settings.parse::<DocumentMut>() else { return format!("# {MASK_PLACEHOLDER}\n") };
    Strings(change).visit_document_mut(&mut document);
    document.to_string()
}

/// Replaces each token in a text with its value from `known`. Unknown tokens stay.
pub fn resolve_tokens(text: &str, known: &BTreeMap<String, String>) -> String {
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
