//! The difference between two settings in words: each field's label with its old and new value.
//!
//! Entries are paired through hash tables, so the time is linear in the size of the settings.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::Hash;

use quire_proto::input::parse_duration_ms;
use toml_edit::{DocumentMut, Item};

use super::EditorMode;
use super::schema::{SECTIONS, SEGMENTS, SNMP};
use super::secrets;
use super::spec::{FieldKind, FieldSpec, SectionSpec};
use super::values::{display, scalar, split_list};

/// Changes that are listed for one section. The others are counted.
const MAX_LISTED: usize = 50;
/// Begins the alias that a site reports for a value which it keeps from the Web Admin.
const ALIAS: &str = "masked:";

/// The changes under one heading of the form.
pub(super) struct SectionChanges {
    pub(super) title: &'static str,
    pub(super) changes: Vec<SettingChange>,
    pub(super) unlisted: usize,
}

/// A sentence, changed fields, or both.
pub(super) struct SettingChange {
    pub(super) sentence: String,
    pub(super) fields: Vec<FieldChange>,
}

pub(super) struct FieldChange {
    pub(super) label: String,
    /// `None` in a new entry, and where the old value is secret or not known.
    pub(super) old: Option<String>,
    pub(super) new: String,
}

/// The value of each field of a section; `None` if it is not known.
type Entry = Vec<Option<String>>;

/// Compares two masked texts. `None` if one is not TOML.
pub(super) fn compare(old: &str, new: &str, mode: EditorMode) -> Option<Vec<SectionChanges>> {
    let (old, new): (DocumentMut, DocumentMut) = (old.parse().ok()?, new.parse().ok()?);
    let of_section = |section: &'static SectionSpec| {
        let comparison = Comparison { section, mode };
        let [old, new] = [&old, &new]
            .map(|document| section.path.split('.').try_fold(document.as_item(), |item, key| item.get(key)));
        let mut changes =
            if section.rows.is_some() { comparison.list(old, new) } else { comparison.table(old, new) };
        let unlisted = changes.len().saturating_sub(MAX_LISTED);
        changes.truncate(MAX_LISTED);
        (!changes.is_empty()).then_some(SectionChanges { title: section.title, changes, unlisted })
    };
    Some(SECTIONS.into_iter().filter_map(of_section).collect())
}

struct Comparison {
    section: &'static SectionSpec,
    mode: EditorMode,
}

impl Comparison {
    /// A secret's value is its placeholder, which is compared and never shown.
    fn read(&self, table: Option<&Item>) -> Entry {
        let has_defaults =
            self.section.rows.is_some() || matches!(self.mode, EditorMode::Site | EditorMode::Remote);
        let value = |(position, field): (usize, &FieldSpec)| {
            let stored = table.and_then(|row| {
                if row.is_str() { (position == 0).then_some(row) } else { row.get(field.key) }
            });
            match stored {
                Some(item) if field.kind == FieldKind::Secret => item.as_value().map(scalar),
                Some(item) => Some(display(field, item)),
                None => has_defaults.then(|| field.default.to_owned()),
            }
        };
        self.section.fields.iter().enumerate().map(value).collect()
    }

    fn table(&self, old: Option<&Item>, new: Option<&Item>) -> Vec<SettingChange> {
        let mut changes = Vec::new();
        for ((field, old), new) in self.section.fields.iter().zip(self.read(old)).zip(self.read(new)) {
            let is_added_to = field.kind == FieldKind::Numbers && self.mode == EditorMode::Merge;
            if field.kind == FieldKind::Lines || is_added_to {
                let [old, new] =
                    [&old, &new].map(|list| split_list(field, list.as_deref().unwrap_or_default()));
                for (verb, items, preposition, others) in
                    [("Adds", &new, "to", &old), ("Removes", &old, "from", &new)]
                {
                    let mut seen: HashSet<&str> = others.iter().copied().collect();
                    for item in items.iter().copied().filter(|item| seen.insert(*item)) {
                        changes.push(sentence(format!(
                            "{verb} {} {preposition} “{}”",
                            shown(item),
                            field.label
                        )));
                    }
                }
            } else if let Some(change) = self.field(field, old.as_deref(), new.as_deref()) {
                changes.push(SettingChange { sentence: String::new(), fields: vec![change] });
            }
        }
        changes
    }

    fn list(&self, old_list: Option<&Item>, new_list: Option<&Item>) -> Vec<SettingChange> {
        let [old, new] = [old_list, new_list].map(|list| {
            (0..)
                .map_while(|index: usize| list?.get(index))
                .map(|row| self.read(Some(row)))
                .collect::<Vec<_>>()
        });
        let mut origins = vec![None; new.len()];
        pair(&old, &new, &mut origins, Entry::clone);
        pair(&old, &new, &mut origins, |entry| {
            stored_secret(entry).map_or_else(|| entry.clone(), |place| vec![Some(place)])
        });
        pair(&old, &new, &mut origins, |entry| entry[self.naming_field()].clone());
        let mut changes = Vec::new();
        for (index, (entry, origin)) in new.iter().zip(&origins).enumerate() {
            let change = |(position, field): (usize, &FieldSpec)| {
                let value = entry[position].as_deref();
                match origin {
                    Some(origin) => self.field(field, old[*origin][position].as_deref(), value),
                    None if position == self.naming_field() || field.key == "zone" || value == Some("") => {
                        None
                    }
                    None => self.field(field, None, value),
                }
            };
            let fields: Vec<_> = self.section.fields.iter().enumerate().filter_map(change).collect();
            let sentence = match origin {
                None => format!("Adds {}", self.name(entry, index)),
                Some(_) if fields.is_empty() => continue,
                Some(origin) => format!("Changes {}", self.name(&old[*origin], *origin)),
            };
            changes.push(SettingChange { sentence, fields });
        }
        let kept: HashSet<usize> = origins.iter().flatten().copied().collect();
        let removed = old.iter().enumerate().filter(|(index, _)| !kept.contains(index));
        changes
            .extend(removed.map(|(index, entry)| sentence(format!("Removes {}", self.name(entry, index)))));
        // Of logins and placements, the first entry that fits counts.
        if matches!(self.section.path, "http_login" | "placement") && !origins.iter().flatten().is_sorted() {
            changes.push(sentence("Changes the order of the entries".to_owned()));
        }
        // `snmp = []` differs from no list, which means the default community.
        if self.section.path == SNMP.path
            && old.is_empty()
            && new.is_empty()
            && old_list.is_some() != new_list.is_some()
        {
            let verb = if new_list.is_some() { "Stops" } else { "Starts" };
            changes.push(sentence(format!("{verb} trying the community “public”")));
        }
        changes
    }

    fn field(&self, field: &FieldSpec, old: Option<&str>, new: Option<&str>) -> Option<FieldChange> {
        let new = new.filter(|new| old != Some(*new))?;
        let old = old.filter(|_| field.kind != FieldKind::Secret);
        let words = |value| value_in_words(field, value, self.mode);
        Some(FieldChange { label: self.mode.wording(field.label), old: old.map(words), new: words(new) })
    }

    /// The position of the field that an entry is called by.
    fn naming_field(&self) -> usize {
        let is_snmp_user = |field: &FieldSpec| self.section.path == SNMP.path && field.key == "user";
        self.section.fields.iter().position(is_snmp_user).unwrap_or(0)
    }

    fn name(&self, entry: &Entry, index: usize) -> String {
        let name = shown(entry[self.naming_field()].as_deref().unwrap_or_default());
        let mut fields = self.section.fields.iter().zip(entry);
        let zone = fields.find(|(field, _)| field.key == "zone").and_then(|(_, zone)| zone.as_deref());
        let zone =
            zone.filter(|zone| !zone.is_empty()).map(|zone| format!(" in zone {zone}")).unwrap_or_default();
        match self.section.path {
            SEGMENTS => format!("the network {name}{zone}"),
            "snmp" if !name.is_empty() => format!("the SNMPv3 user “{name}”"),
            "snmp" if stored_secret(entry).is_some() => {
                format!("an SNMP community (credential {})", index + 1)
            }
            "snmp" => "an SNMP community".to_owned(),
            "alert" => format!("the alert rule “{name}”"),
            "http_login" => format!("the web login for {name}{zone}"),
            other => format!("the {other} for {name}{zone}"),
        }
    }
}

/// A placeholder that names its stored place, and so tells the entry from those that look alike.
fn stored_secret(entry: &Entry) -> Option<String> {
    entry.iter().flatten().find(|value| value.starts_with(secrets::STORED)).cloned()
}

fn sentence(sentence: String) -> SettingChange {
    SettingChange { sentence, fields: Vec::new() }
}

/// Gives each new entry without an origin the first unpaired old entry that has the same key.
fn pair<K: Eq + Hash>(
    old: &[Entry],
    new: &[Entry],
    origins: &mut [Option<usize>],
    key: impl Fn(&Entry) -> K,
) {
    let paired: HashSet<usize> = origins.iter().flatten().copied().collect();
    let mut free: HashMap<K, VecDeque<usize>> = HashMap::new();
    for (index, entry) in old.iter().enumerate().filter(|(index, _)| !paired.contains(index)) {
        free.entry(key(entry)).or_default().push_back(index);
    }
    for (entry, origin) in new.iter().zip(origins).filter(|(_, origin)| origin.is_none()) {
        *origin = free.get_mut(&key(entry)).and_then(VecDeque::pop_front);
    }
}

fn shown(value: &str) -> String {
    if value.starts_with(ALIAS) { "(hidden by the site)".to_owned() } else { secrets::readable_value(value) }
}

/// A field's value as a review names it.
pub(super) fn value_in_words(field: &FieldSpec, value: &str, mode: EditorMode) -> String {
    let options = match field.kind {
        FieldKind::Choice(options) | FieldKind::Set(options) => options,
        _ => field.suggestions,
    };
    let item = |item: &str| match options.iter().find(|(option, label)| *option == item && !label.is_empty())
    {
        Some((_, label)) => mode.wording(label),
        None if item.is_empty() => field.if_empty.to_owned(),
        None => shown(item),
    };
    match field.kind {
        FieldKind::Secret if value.is_empty() => "Removed".to_owned(),
        FieldKind::Secret if secrets::is_typed(value) => "New, not shown".to_owned(),
        FieldKind::Secret => "Stored, not shown".to_owned(),
        FieldKind::Flag => if value == "true" { "Yes" } else { "No" }.to_owned(),
        FieldKind::Duration => duration_in_words(value).unwrap_or_else(|| item(value)),
        _ => value.split('\n').map(item).collect::<Vec<_>>().join(", "),
    }
}

/// `1h30m` as “90 minutes”. `None` unless it is a positive number of whole seconds.
pub fn duration_in_words(text: &str) -> Option<String> {
    let ms = parse_duration_ms(text).ok().filter(|ms| *ms > 0)?;
    let units = [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000)];
    let (unit, length) = units.into_iter().find(|(_, length)| ms.is_multiple_of(*length))?;
    Some(crate::counted(&(ms / length), unit))
}
