//! The state of the forms: what each field holds, read from the settings or from a posted form.
//!
//! A field is named by its TOML path, with the id of its row: `metering.every`, `snmp.2.community`. A stored row's
//! id is its position in the stored list, and a new row's is `n` and a number. No value is ever a clear secret.

use std::collections::{BTreeMap, BTreeSet};

use toml_edit::{DocumentMut, Item, Value};

use super::schema::SECTIONS;
use super::secrets::{self, MASK, TypedSecrets, WEBHOOK};
use super::spec::{FieldKind, FieldSpec, SectionSpec};

/// Further rows of a posted form are ignored, and no more can be added.
const MAX_NEW_ROWS: usize = 500;
pub(super) const MAILTO: &str = "mailto:";

/// The fields and rows of all cards.
#[derive(Clone, Default)]
pub(super) struct FormValues {
    fields: BTreeMap<String, String>,
    /// Row ids by the path of their list.
    rows: BTreeMap<&'static str, Vec<String>>,
}

impl FormValues {
    /// Reads the settings. Keys that are left out show their defaults, unless the form only adds to other settings.
    pub(super) fn read(document: &DocumentMut, show_defaults: bool) -> FormValues {
        let mut values = FormValues::default();
        for section in SECTIONS {
            let item = section.path.split('.').try_fold(document.as_item(), |item, key| item.get(key));
            if section.rows.is_none() {
                for field in section.fields {
                    let stored =
                        item.and_then(|table| table.get(field.key)).map(|value| display(field, value));
                    let value = stored.or_else(|| show_defaults.then(|| field.default.to_owned()));
                    values.set(section.path, field, value.unwrap_or_default());
                }
                continue;
            }
            let rows = (0..).map_while(|index: usize| item?.get(index)).enumerate();
            for (index, row) in rows {
                let id = (index + 1).to_string();
                for (position, field) in section.fields.iter().enumerate() {
                    let stored =
                        if row.is_str() { Some(row).filter(|_| position == 0) } else { row.get(field.key) };
                    let value =
                        stored.map_or_else(|| field.default.to_owned(), |value| display(field, value));
                    values.set(&row_prefix(section, &id), field, value);
                }
                values.rows.entry(section.path).or_default().push(id);
            }
        }
        values
    }

    /// Takes over a posted form. A field that was not posted keeps its value; typed secrets move to `typed`.
    pub(super) fn update(
        &mut self,
        posted: &BTreeMap<String, String>,
        section: &SectionSpec,
        typed: &mut TypedSecrets,
    ) {
        if let (Some(_), Some(ids)) = (&section.rows, posted.get(&format!("{}.rows", section.path))) {
            let stored = self.rows.remove(section.path).unwrap_or_default();
            let ids: BTreeSet<&str> = ids.split(' ').collect();
            self.rows
                .insert(section.path, stored.into_iter().filter(|id| ids.contains(id.as_str())).collect());
            let new: BTreeSet<u16> = ids.iter().filter_map(|id| id.strip_prefix('n')?.parse().ok()).collect();
            for number in new.into_iter().take(MAX_NEW_ROWS) {
                self.insert_row(section, format!("n{number}"));
            }
        }
        for prefix in self.prefixes(section) {
            for field in section.fields {
                let name = field_name(&prefix, field);
                let Some(value) = posted.get(&name) else { continue };
                let earlier =
                    posted.get(&format!("{name}.typed")).filter(|placeholder| typed.holds(placeholder));
                let value = match field.kind {
                    FieldKind::Secret if !value.is_empty() && value != MASK => typed.hold(value),
                    FieldKind::Secret => earlier.map_or(self.get(&prefix, field), String::as_str).to_owned(),
                    FieldKind::Webhooks => {
                        let targets = value.split_whitespace().map(|line| line.trim_start_matches(WEBHOOK));
                        let masked =
                            targets.map(|address| typed.hold_webhook(&format!("{WEBHOOK}{address}")));
                        let shown = masked.map(|target| target.trim_start_matches(WEBHOOK).to_owned());
                        shown.collect::<Vec<_>>().join("\n")
                    }
                    _ => canonical(field, value),
                };
                self.set(&prefix, field, value);
            }
        }
    }

    pub(super) fn get(&self, prefix: &str, field: &FieldSpec) -> &str {
        self.named(prefix, field.name)
    }

    pub(super) fn named(&self, prefix: &str, name: &str) -> &str {
        self.fields.get(&format!("{prefix}.{name}")).map_or("", String::as_str)
    }

    fn set(&mut self, prefix: &str, field: &FieldSpec, value: String) {
        self.fields.insert(field_name(prefix, field), value);
    }

    pub(super) fn row_ids(&self, section: &SectionSpec) -> &[String] {
        self.rows.get(section.path).map_or(&[], Vec::as_slice)
    }

    /// What the names of a card's fields begin with: one prefix for each row, or the table's path.
    pub(super) fn prefixes(&self, section: &SectionSpec) -> Vec<String> {
        match section.rows {
            Some(_) => self.row_ids(section).iter().map(|id| row_prefix(section, id)).collect(),
            None => vec![section.path.to_owned()],
        }
    }

    /// Appends a row with defaults and the given values, and returns its prefix.
    pub(super) fn add_row(&mut self, section: &SectionSpec, preset: &[(&str, &str)]) -> Option<String> {
        let new: Vec<u16> =
            self.row_ids(section).iter().filter_map(|id| id.strip_prefix('n')?.parse().ok()).collect();
        let number =
            new.last().map_or(Some(1), |last| last.checked_add(1)).filter(|_| new.len() < MAX_NEW_ROWS)?;
        let prefix = self.insert_row(section, format!("n{number}"));
        self.fields
            .extend(preset.iter().map(|(name, value)| (format!("{prefix}.{name}"), (*value).to_owned())));
        Some(prefix)
    }

    fn insert_row(&mut self, section: &SectionSpec, id: String) -> String {
        let prefix = row_prefix(section, &id);
        for field in section.fields {
            self.set(&prefix, field, field.default.to_owned());
        }
        self.rows.entry(section.path).or_default().push(id);
        prefix
    }

    pub(super) fn remove_row(&mut self, section: &SectionSpec, id: &str) {
        self.rows.entry(section.path).or_default().retain(|other| other != id);
    }

    /// Removes the rows that were added and then left empty.
    pub(super) fn remove_blank_rows(&mut self) {
        for section in SECTIONS {
            for id in self.row_ids(section).to_vec() {
                let prefix = row_prefix(section, &id);
                if id.starts_with('n')
                    && section.fields.iter().all(|field| self.get(&prefix, field) == field.default)
                {
                    self.remove_row(section, &id);
                }
            }
        }
    }
}

pub(super) fn row_prefix(section: &SectionSpec, id: &str) -> String {
    format!("{}.{id}", section.path)
}

pub(super) fn field_name(prefix: &str, field: &FieldSpec) -> String {
    format!("{prefix}.{}", field.name)
}

/// The items in a field that holds a list.
pub(super) fn split_list<'a>(field: &FieldSpec, value: &'a str) -> Vec<&'a str> {
    let separators: &[char] = match field.kind {
        // An address may be followed by a space and its netmask.
        FieldKind::Lines | FieldKind::Names => &['\n', '\r', ',', ';'],
        FieldKind::Set(_) | FieldKind::Webhooks => &['\n'],
        _ => &['\n', '\r', ',', ';', ' '],
    };
    value.split(separators).map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// The one spelling of a field's value, so that a value which was only shown and posted compares as unchanged.
fn canonical(field: &FieldSpec, value: &str) -> String {
    let items = split_list(field, value);
    match field.kind {
        FieldKind::Lines | FieldKind::Webhooks => items.join("\n"),
        FieldKind::Names | FieldKind::Numbers | FieldKind::Mailboxes => items.join(", "),
        FieldKind::Set(options) => {
            let chosen = options
                .iter()
                .map(|(option, _)| *option)
                .filter(|option| items.iter().any(|item| is_option(item, option)));
            chosen.collect::<Vec<_>>().join("\n")
        }
        _ => value.replace(['\r', '\n'], " ").trim().to_owned(),
    }
}

/// Whether a list's item means this option. The settings' parser takes any case, and `_` or a space for `-`.
pub(super) fn is_option(item: &str, option: &str) -> bool {
    item.trim().replace(['_', ' '], "-").eq_ignore_ascii_case(option)
}

/// A TOML value as its field shows it.
pub(super) fn display(field: &FieldSpec, item: &Item) -> String {
    let list = || item.as_array().into_iter().flatten().map(scalar);
    let text = match field.kind {
        FieldKind::Secret => MASK.to_owned(),
        // An unchecked box posts nothing.
        FieldKind::Flag if item.as_bool() == Some(false) => String::new(),
        FieldKind::Webhooks => webhooks(list()).into_iter().map(|(shown, _)| shown + "\n").collect(),
        FieldKind::Mailboxes => {
            list().filter_map(|target| Some(format!("{},", target.strip_prefix(MAILTO)?))).collect()
        }
        _ if item.is_array() => list().map(|text| text + "\n").collect(),
        _ => item.as_value().map(scalar).unwrap_or_default(),
    };
    canonical(field, &text)
}

/// A string without its quotes, or any other value as TOML.
pub(super) fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.value().clone(),
        Value::Integer(number) => number.value().to_string(),
        other => other.clone().decorated("", "").to_string(),
    }
}

/// The webhooks among a rule's targets: each as its field shows it, and as it is stored. Those that would look
/// alike are numbered.
pub(super) fn webhooks(targets: impl Iterator<Item = String>) -> Vec<(String, String)> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let show = |target: String| {
        let shown = secrets::without_place(target.strip_prefix(WEBHOOK)?);
        let count = seen.entry(shown.clone()).and_modify(|count| *count += 1).or_insert(1);
        Some((if *count > 1 && shown.ends_with(MASK) { format!("{shown}{count}") } else { shown }, target))
    };
    targets.filter_map(show).collect()
}
