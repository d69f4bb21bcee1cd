//! The state of the forms: what each field holds, read from the settings or from a posted form.
//!
//! A field is named by its TOML path, with the id of its row: `metering.every`, `snmp.2.community`. A stored row's
//! id is its position in the stored list, and a new row's is `n` and a number. No value is ever a clear secret.

use std::collections::{BTreeMap, BTreeSet};

use toml_edit::{DocumentMut, Item, Value};

use super::default_community::{self, DefaultCommunity};
use super::schema::{SECTIONS, SNMP};
use super::secrets::{self, MASK, TypedSecrets, WEBHOOK};
use super::spec::{FieldKind, FieldSpec, SectionSpec};

/// Limit on the new rows of a list. Further ones in a posted form are ignored, and no more can be added.
const MAX_NEW_ROWS: usize = 500;
pub(super) const MAILTO: &str = "mailto:";

/// The fields and rows of all cards.
#[derive(Clone, Default)]
pub(super) struct FormValues {
    fields: BTreeMap<String, String>,
    /// Row ids by the path of their list.
    rows: BTreeMap<&'static str, Vec<String>>,
    pub(super) default_community: DefaultCommunity,
}

impl FormValues {
    /// Reads the settings. Keys that are left out show their defaults, unless the form only adds to other settings.
    pub(super) fn read(document: &DocumentMut, show_defaults: bool) -> FormValues {
        let mut values =
            FormValues { default_community: DefaultCommunity::of(document), ..FormValues::default() };
        for section in SECTIONS {
            let item = section.find_in(document);
            if section.rows.is_some() {
                values.read_rows(section, item);
            } else {
                values.read_table(section, item, show_defaults);
            }
        }
        values
    }

    fn read_table(&mut self, section: &SectionSpec, table: Option<&Item>, show_defaults: bool) {
        for field in section.fields {
            let value = match table.and_then(|table| table.get(field.key)) {
                Some(item) => display(field, item),
                None if show_defaults => field.default.to_owned(),
                None => String::new(),
            };
            self.set(section.path, field, value);
        }
    }

    fn read_rows(&mut self, section: &SectionSpec, list: Option<&Item>) {
        let rows = (0..).map_while(|index: usize| list?.get(index));
        for (index, row) in rows.enumerate() {
            let id = (index + 1).to_string();
            let prefix = row_prefix(section, &id);
            for (position, field) in section.fields.iter().enumerate() {
                let value = match row_item(row, position, field) {
                    Some(item) => display(field, item),
                    None => field.default.to_owned(),
                };
                self.set(&prefix, field, value);
            }
            self.rows.entry(section.path).or_default().push(id);
        }
    }

    /// Applies a section of a posted form. A field that was not posted keeps its value; typed secrets move to `typed`.
    pub(super) fn update(
        &mut self,
        posted: &BTreeMap<String, String>,
        section: &SectionSpec,
        typed: &mut TypedSecrets,
    ) {
        if section.rows.is_some()
            && let Some(ids) = posted.get(&format!("{}.rows", section.path))
        {
            self.set_rows(section, ids);
        }
        if section.path == SNMP.path && posted.contains_key(default_community::REMOVED_FIELD) {
            self.default_community.remove();
        }

        for prefix in self.prefixes(section) {
            for field in section.fields {
                let name = field_name(&prefix, field);
                let Some(value) = posted.get(&name) else { continue };

                let value = match field.kind {
                    FieldKind::Secret if !value.is_empty() && value != MASK => typed.hold(value),
                    FieldKind::Secret => {
                        // Nothing was typed now, so keep the secret that was typed earlier, or else the stored one.
                        let earlier = posted
                            .get(&format!("{name}.typed"))
                            .filter(|placeholder| typed.holds(placeholder));
                        earlier.map_or(self.get(&prefix, field), String::as_str).to_owned()
                    }
                    FieldKind::Webhooks => hold_webhooks(value, typed),
                    _ => canonical(field, value),
                };
                self.set(&prefix, field, value);
            }
        }
    }

    /// Repeats the edits that turned `before` into `after`, in each field and list that is still as in `before`.
    pub(super) fn repeat_edits(&mut self, before: &FormValues, after: &FormValues) {
        for section in SECTIONS {
            let is_unchanged = |field: &&FieldSpec| {
                let prefixes = before.prefixes(section);
                prefixes.iter().all(|prefix| self.get(prefix, field) == before.get(prefix, field))
            };
            let unchanged: Vec<&FieldSpec> = section.fields.iter().filter(is_unchanged).collect();

            // A row's id is its position, so it may mean another row after any change of the list.
            let has_changed =
                unchanged.len() < section.fields.len() || self.row_ids(section) != before.row_ids(section);
            // A typed password must not go to a server that its author has not seen.
            let has_secret = section.fields.iter().any(|field| field.kind == FieldKind::Secret);
            if has_changed && (section.rows.is_some() || has_secret) {
                continue;
            }

            if section.path == SNMP.path && self.default_community == before.default_community {
                self.default_community = after.default_community;
            }
            self.rows.insert(section.path, after.row_ids(section).to_vec());
            for prefix in after.prefixes(section) {
                for field in &unchanged {
                    self.set(&prefix, field, after.get(&prefix, field).to_owned());
                }
            }
        }
    }

    /// Keeps the stored rows that are among the space-separated `ids`, and adds the new ones.
    fn set_rows(&mut self, section: &SectionSpec, ids: &str) {
        let ids: BTreeSet<&str> = ids.split(' ').collect();
        self.rows.entry(section.path).or_default().retain(|id| ids.contains(id.as_str()));

        let new: BTreeSet<u16> = ids.iter().filter_map(|id| new_row_number(id)).collect();
        for number in new.into_iter().take(MAX_NEW_ROWS) {
            self.insert_row(section, format!("n{number}"));
        }
    }

    pub(super) fn get(&self, prefix: &str, field: &FieldSpec) -> &str {
        self.named(prefix, field.name)
    }

    pub(super) fn named(&self, prefix: &str, name: &str) -> &str {
        self.fields.get(&format!("{prefix}.{name}")).map_or("", String::as_str)
    }

    pub(super) fn set(&mut self, prefix: &str, field: &FieldSpec, value: String) {
        self.fields.insert(field_name(prefix, field), value);
    }

    pub(super) fn row_ids(&self, section: &SectionSpec) -> &[String] {
        self.rows.get(section.path).map_or(&[], Vec::as_slice)
    }

    /// The prefixes of a card's field names: one for each row, or the table's path.
    pub(super) fn prefixes(&self, section: &SectionSpec) -> Vec<String> {
        match section.rows {
            Some(_) => self.row_ids(section).iter().map(|id| row_prefix(section, id)).collect(),
            None => vec![section.path.to_owned()],
        }
    }

    /// Appends a row with defaults and the given values, and returns its prefix.
    pub(super) fn add_row(&mut self, section: &SectionSpec, preset: &[(&str, &str)]) -> Option<String> {
        let new: Vec<u16> = self.row_ids(section).iter().filter_map(|id| new_row_number(id)).collect();
        if new.len() >= MAX_NEW_ROWS {
            return None;
        }

        let number = new.last().copied().unwrap_or(0).checked_add(1)?;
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
        if section.path == SNMP.path && id == default_community::ROW_ID {
            self.default_community.remove();
        }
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

/// The number in a new row's id; `None` for a stored row.
fn new_row_number(id: &str) -> Option<u16> {
    id.strip_prefix('n')?.parse().ok()
}

/// Moves the secret parts of a field's webhooks to `typed`, and returns what the field may show.
fn hold_webhooks(value: &str, typed: &mut TypedSecrets) -> String {
    let mut shown = Vec::new();
    for line in value.split_whitespace() {
        let target = format!("{WEBHOOK}{}", line.trim_start_matches(WEBHOOK));
        shown.push(typed.hold_webhook(&target).trim_start_matches(WEBHOOK).to_owned());
    }
    shown.join("\n")
}

/// A row's value for the field at `position`. A row that is a plain string has only the first field.
pub(super) fn row_item<'i>(row: &'i Item, position: usize, field: &FieldSpec) -> Option<&'i Item> {
    if row.is_str() { (position == 0).then_some(row) } else { row.get(field.key) }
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

/// The canonical spelling of a field's value, so that a value that was only shown and posted back compares as
/// unchanged.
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
        let shown = if *count > 1 && shown.ends_with(MASK) { format!("{shown}{count}") } else { shown };
        Some((shown, target))
    };
    targets.filter_map(show).collect()
}
