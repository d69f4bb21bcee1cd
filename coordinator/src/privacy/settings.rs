//! Classification of the keys of the settings, and rewriting of their texts by class.
//!
//! It works on the TOML and not on `Settings`, so it also covers sealed settings and those of other releases.
//!
//! Invariant: any mask withholds the text of a key that is not classified. A test compares [`KEYS`] with the parser.

use quire_proto::input::UrlRanges;
use quire_proto::store::Meta;
use toml_edit::visit_mut::{self, VisitMut};
use toml_edit::{DocumentMut, Formatted, Item, KeyMut};

use super::{MASK_PLACEHOLDER, PrivacyMask};
use crate::condition::field::Field;
use crate::condition::map_literals;
use crate::settings::history;
use crate::store::settings_text;
use crate::store::tables::{TableError, TableRead};

/// What the value of a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyClass {
    /// Free text, a keyword or a number. It is sent without the masked values that are found in it.
    Text,
    Addresses,
    /// A network's name or location.
    Label,
    Condition,
    /// A URL, or else text.
    Url,
    /// `settings::redact` removes it.
    Secret,
}

/// Every key, by table and class.
pub(super) const KEYS: &[(&str, KeyClass, &[&str])] = &[
    ("discovery", KeyClass::Text, &["paused", "between_sweeps", "silent_every", "search_hours"]),
    ("discovery", KeyClass::Addresses, &["segments", "exclude", "hide", "routers"]),
    ("discovery", KeyClass::Text, &["hops", "accept", "schedule", "time_zone", "rate", "rate_per"]),
    ("discovery", KeyClass::Text, &["local", "port", "without_snmp", "ping", "dscp", "hints", "trap_port"]),
    ("discovery.segments", KeyClass::Addresses, &["prefix"]),
    ("discovery.segments", KeyClass::Label, &["name", "location"]),
    ("discovery.segments", KeyClass::Text, &["zone", "confirm_large", "search_hours", "time_zone", "rate"]),
    ("zone", KeyClass::Text, &["name", "search_hours", "time_zone", "rate"]),
    ("metering", KeyClass::Text, &["every", "expire_after", "hours", "status_every"]),
    ("snmp", KeyClass::Secret, &["community", "auth_pass", "priv_pass"]),
    ("snmp", KeyClass::Text, &["version", "user", "context", "auth", "priv", "priv_extension", "permission"]),
    ("snmp", KeyClass::Text, &["only_this_version"]),
    ("http", KeyClass::Text, &["ports", "chromium"]),
    ("snmp", KeyClass::Addresses, &["segments"]),
    ("snmp", KeyClass::Text, &["zone"]),
    ("http_login", KeyClass::Addresses, &["segment"]),
    ("http_login", KeyClass::Secret, &["password"]),
    ("http_login", KeyClass::Text, &["zone", "user"]),
    ("alert", KeyClass::Condition, &["when"]),
    ("alert", KeyClass::Url, &["notify"]),
    ("alert", KeyClass::Text, &["name", "for", "severity"]),
    ("alerts", KeyClass::Url, &["notify", "console_url"]),
    ("alerts", KeyClass::Text, &["builtin"]),
    ("recipient", KeyClass::Url, &["notify"]),
    ("recipient", KeyClass::Text, &["name", "severity", "rules", "grouped", "monthly_mail"]),
    ("placement", KeyClass::Addresses, &["segment"]),
    ("placement", KeyClass::Text, &["zone", "pin", "forbid"]),
    ("mail", KeyClass::Url, &["relay", "token_url", "scope"]),
    ("mail", KeyClass::Secret, &["password", "client_secret"]),
    ("mail", KeyClass::Text, &["from", "user", "client_id"]),
    ("upstream", KeyClass::Text, &["mode", "check_in"]),
    ("remote", KeyClass::Text, &["deny", "may_lift", "private_targets"]),
    ("privacy", KeyClass::Text, &["mask", "send_display", "send_exposure"]),
    ("update", KeyClass::Text, &["window", "rate"]),
    ("exposure", KeyClass::Text, &["check"]),
    ("cluster", KeyClass::Text, &["remove_after"]),
];

/// The class of a key such as `mail.relay`.
pub(super) fn class_of(path: &str) -> Option<KeyClass> {
    let (table, key) = path.rsplit_once('.')?;
    KEYS.iter().find(|(name, _, keys)| *name == table && keys.contains(&key)).map(|(_, class, _)| *class)
}

/// The last key of a path.
pub fn last_key(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// What a value, or a part of a condition or URL, holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValuePart {
    Text,
    Addresses,
    Label,
    Host,
    /// A quoted text that a condition compares with this field.
    Literal(Field),
    Unclassified,
}

impl ValuePart {
    /// Whether the mask withholds all of it, whatever its form and length.
    pub(super) fn is_withheld(self, mask: PrivacyMask) -> bool {
        match self {
            ValuePart::Text | ValuePart::Addresses => false,
            ValuePart::Label => mask.location,
            ValuePart::Host => mask.address,
            ValuePart::Literal(field) => field.masks().iter().any(|word| mask.covers(word)),
            ValuePart::Unclassified => true,
        }
    }
}

/// The settings in force and their kept versions. A job's result, an alert or a log may quote a removed value.
pub(super) fn kept_texts(tables: &impl TableRead, meta: &Meta) -> Result<Vec<String>, TableError> {
    let earlier = history::earlier_versions(tables, meta)?.into_iter().map(|version| version.toml);
    Ok(earlier.chain([settings_text::read(tables, meta)?.toml]).collect())
}

/// Settings with `change` applied to each part of each text but the secrets. It gets the key, too. Settings that are
/// not TOML become one comment.
pub(super) fn map_parts(settings: &str, mut change: impl FnMut(&str, ValuePart, &str) -> String) -> String {
    let changed = rewrite_strings(settings, &mut |path, value| {
        Some(map_value(class_of(path), value, |part, text| change(last_key(path), part, text)))
    });
    changed.unwrap_or_else(|| format!("# {MASK_PLACEHOLDER}\n"))
}

/// Visits the parts that [`map_parts`] would change.
pub(super) fn each_part(settings: &str, mut visit: impl FnMut(&str, ValuePart, &str)) {
    map_parts(settings, |key, part, text| {
        visit(key, part, text);
        text.to_owned()
    });
}

fn map_value(
    class: Option<KeyClass>,
    value: &str,
    mut change: impl FnMut(ValuePart, &str) -> String,
) -> String {
    match class {
        None => change(ValuePart::Unclassified, value),
        Some(KeyClass::Secret) => value.to_owned(),
        Some(KeyClass::Text) => change(ValuePart::Text, value),
        Some(KeyClass::Addresses) => change(ValuePart::Addresses, value),
        Some(KeyClass::Label) => change(ValuePart::Label, value),
        Some(KeyClass::Condition) => {
            let changed = map_literals(value, |field, text| change(ValuePart::Literal(field), text));
            changed.unwrap_or_else(|| change(ValuePart::Unclassified, value))
        }
        Some(KeyClass::Url) => {
            let Some(UrlRanges { host, .. }) = UrlRanges::find(value) else {
                return change(ValuePart::Text, value);
            };
            let path = value[host.end..].trim_start_matches(|c: char| c.is_ascii_digit() || "]:".contains(c));
            let port = &value[host.end..value.len() - path.len()];

            let scheme = change(ValuePart::Text, &value[..host.start]);
            let host = change(ValuePart::Host, &value[host]);
            format!("{scheme}{host}{port}{}", change(ValuePart::Text, path))
        }
    }
}

/// Gets a string's path, such as `alert.name`, and its value. Returns the new value, if any.
pub type StringRewrite<'a> = dyn FnMut(&str, &str) -> Option<String> + 'a;

/// Rewrites string values, and keeps the layout and the comments. `None` if the text is not TOML.
pub fn rewrite_strings(text: &str, rewrite: &mut StringRewrite<'_>) -> Option<String> {
    struct Visitor<'a, 'b> {
        path: String,
        rewrite: &'a mut StringRewrite<'b>,
    }
    impl VisitMut for Visitor<'_, '_> {
        fn visit_table_like_kv_mut(&mut self, key: KeyMut<'_>, node: &mut Item) {
            let outer = self.path.len();
            if outer > 0 {
                self.path.push('.');
            }
            self.path.push_str(key.get());

            visit_mut::visit_table_like_kv_mut(self, key, node);
            self.path.truncate(outer);
        }

        fn visit_string_mut(&mut self, node: &mut Formatted<String>) {
            if let Some(value) = (self.rewrite)(&self.path, node.value())
                && value != *node.value()
            {
                let decor = node.decor().clone();
                *node = Formatted::new(value);
                *node.decor_mut() = decor;
            }
        }
    }

    let mut document: DocumentMut = text.parse().ok()?;
    Visitor { path: String::new(), rewrite }.visit_document_mut(&mut document);
    Some(document.to_string())
}
