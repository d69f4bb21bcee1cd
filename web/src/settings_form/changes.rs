//! Describes the difference between two versions of the settings: each field's label with its old and new value.
//!
//! Entries are paired through hash tables, so the time is linear in the size of the settings.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::Hash;

use quire_proto::input::parse_duration_ms;
use toml_edit::{DocumentMut, Item};

use super::EditorMode;
use super::default_community::DEFAULT_COMMUNITY;
use super::schema::{SECTIONS, SEGMENTS, SNMP};
use super::secrets;
use super::spec::{FieldKind, FieldSpec, SectionSpec};
use super::values::{display, row_item, scalar, split_list};

/// Limit on the changes listed for one section. Further ones are only counted.
const MAX_LISTED: usize = 50;
/// The prefix of the alias that a site reports for a value that it hides from the Web Admin.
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
    let old: DocumentMut = old.parse().ok()?;
    let new: DocumentMut = new.parse().ok()?;

    let mut sections = Vec::new();
    for section in SECTIONS {
        let comparison = Comparison { section, mode };
        let old_item = section.find_in(&old);
        let new_item = section.find_in(&new);
        let mut changes = if section.rows.is_some() {
            comparison.list_changes(old_item, new_item)
        } else {
            comparison.table_changes(old_item, new_item)
        };
        if changes.is_empty() {
            continue;
        }

        let unlisted = changes.len().saturating_sub(MAX_LISTED);
        changes.truncate(MAX_LISTED);
        sections.push(SectionChanges { title: section.title, changes, unlisted });
    }
    Some(sections)
}

/// Compares the old and the new values of one section.
struct Comparison {
    section: &'static SectionSpec,
    mode: EditorMode,
}

impl Comparison {
    /// Reads a table or a row. A secret's value is its placeholder, which is compared but never shown.
    fn read(&self, table: Option<&Item>) -> Entry {
        let has_defaults =
            self.section.rows.is_some() || matches!(self.mode, EditorMode::Site | EditorMode::Remote);
        let value = |(position, field): (usize, &FieldSpec)| match table
            .and_then(|row| row_item(row, position, field))
        {
            Some(item) if field.kind == FieldKind::Secret => item.as_value().map(scalar),
            Some(item) => Some(display(field, item)),
            None => has_defaults.then(|| field.default.to_owned()),
        };
        self.section.fields.iter().enumerate().map(value).collect()
    }

    fn read_rows(&self, list: Option<&Item>) -> Vec<Entry> {
        (0..).map_while(|index: usize| list?.get(index)).map(|row| self.read(Some(row))).collect()
    }

    /// The changes of a section that is a single table.
    fn table_changes(&self, old: Option<&Item>, new: Option<&Item>) -> Vec<SettingChange> {
        let mut changes = Vec::new();
        for ((field, old), new) in self.section.fields.iter().zip(self.read(old)).zip(self.read(new)) {
            let is_added_to = field.kind == FieldKind::Numbers && self.mode == EditorMode::Merge;
            if field.kind == FieldKind::Lines || is_added_to {
                let old = old.as_deref().unwrap_or_default();
                let new = new.as_deref().unwrap_or_default();
                changes.extend(item_changes(field, old, new));
            } else if let Some(change) = self.field_change(field, old.as_deref(), new.as_deref()) {
                changes.push(SettingChange { sentence: String::new(), fields: vec![change] });
            }
        }
        changes
    }

    /// The changes of a section that is a list of entries.
    fn list_changes(&self, old_list: Option<&Item>, new_list: Option<&Item>) -> Vec<SettingChange> {
        let old = self.read_rows(old_list);
        let mut new = self.read_rows(new_list);

        // Listing the default community adds nothing to settings that had no list.
        let mut changes = Vec::new();
        let knows_old = matches!(self.mode, EditorMode::Site | EditorMode::Remote);
        let lists_default = new.iter().any(|entry| self.is_default_community(entry));
        if knows_old && old_list.is_none() && lists_default {
            new.retain(|entry| !self.is_default_community(entry));
            changes.push(sentence("Keeps the community “public”".to_owned()));
        }

        let origins = self.find_origins(&old, &new);
        for (index, (entry, origin)) in new.iter().zip(&origins).enumerate() {
            let fields = self.entry_changes(origin.map(|origin| &old[origin]), entry);
            let sentence = match origin {
                None => format!("Adds {}", self.entry_name(entry, index)),
                Some(_) if fields.is_empty() => continue,
                Some(origin) => format!("Changes {}", self.entry_name(&old[*origin], *origin)),
            };
            changes.push(SettingChange { sentence, fields });
        }

        let kept: HashSet<usize> = origins.iter().flatten().copied().collect();
        for (index, entry) in old.iter().enumerate().filter(|(index, _)| !kept.contains(index)) {
            changes.push(sentence(format!("Removes {}", self.entry_name(entry, index))));
        }

        // The order of logins and placements matters, because the first entry that matches is used.
        if matches!(self.section.path, "http_login" | "placement") && !origins.iter().flatten().is_sorted() {
            changes.push(sentence("Changes the order of the entries".to_owned()));
        }

        // `snmp = []` differs from no list, which means the default community.
        if self.section.path == SNMP.path
            && old.is_empty()
            && new.is_empty()
            && !lists_default
            && old_list.is_some() != new_list.is_some()
        {
            let verb = if new_list.is_some() { "Stops" } else { "Starts" };
            changes.push(sentence(format!("{verb} trying the community “public”")));
        }
        changes
    }

    fn is_default_community(&self, entry: &Entry) -> bool {
        let mut fields = self.section.fields.iter().zip(entry);
        fields.any(|(field, value)| field.key == "community" && value.as_deref() == Some(DEFAULT_COMMUNITY))
    }

    /// For each new entry, the index of the old entry that it comes from, if any.
    ///
    /// Equal entries are paired first, then those with the same stored secret, then those with the same name.
    fn find_origins(&self, old: &[Entry], new: &[Entry]) -> Vec<Option<usize>> {
        let mut origins = vec![None; new.len()];
        pair_by(old, new, &mut origins, Entry::clone);
        pair_by(old, new, &mut origins, |entry| {
            stored_secret(entry).map_or_else(|| entry.clone(), |place| vec![Some(place)])
        });
        pair_by(old, new, &mut origins, |entry| entry[self.naming_field()].clone());
        origins
    }

    /// The changed fields of an entry. For an added entry, the filled-in fields that its name does not show.
    fn entry_changes(&self, old: Option<&Entry>, new: &Entry) -> Vec<FieldChange> {
        let change = |(position, field): (usize, &FieldSpec)| {
            let value = new[position].as_deref();
            match old {
                Some(old) => self.field_change(field, old[position].as_deref(), value),
                None if position == self.naming_field() || field.key == "zone" || value == Some("") => None,
                None => self.field_change(field, None, value),
            }
        };
        self.section.fields.iter().enumerate().filter_map(change).collect()
    }

    /// `None` if the new value is unknown or the same as the old one.
    fn field_change(&self, field: &FieldSpec, old: Option<&str>, new: Option<&str>) -> Option<FieldChange> {
        let new = new?;
        if old == Some(new) {
            return None;
        }

        let old = if field.kind == FieldKind::Secret { None } else { old };
        let words = |value| value_in_words(field, value, self.mode);
        Some(FieldChange { label: self.mode.wording(field.label), old: old.map(words), new: words(new) })
    }

    /// The position of the field that gives an entry its name.
    fn naming_field(&self) -> usize {
        let is_snmp_user = |field: &FieldSpec| self.section.path == SNMP.path && field.key == "user";
        self.section.fields.iter().position(is_snmp_user).unwrap_or(0)
    }

    /// How a sentence refers to an entry, such as "the network 10.1.0.0/24 in zone lab".
    fn entry_name(&self, entry: &Entry, index: usize) -> String {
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
            "recipient" => format!("the recipient “{name}”"),
            "http_login" => format!("the web login for {name}{zone}"),
            other => format!("the {other} for {name}{zone}"),
        }
    }
}

/// One sentence for each item that is added to or removed from a field that holds a list.
fn item_changes(field: &FieldSpec, old: &str, new: &str) -> Vec<SettingChange> {
    let old = split_list(field, old);
    let new = split_list(field, new);

    let mut changes = Vec::new();
    for (verb, items, preposition, others) in [("Adds", &new, "to", &old), ("Removes", &old, "from", &new)] {
        let mut seen: HashSet<&str> = others.iter().copied().collect();
        for item in items.iter().copied().filter(|item| seen.insert(*item)) {
            changes.push(sentence(format!("{verb} {} {preposition} “{}”", shown(item), field.label)));
        }
    }
    changes
}

/// The entry's first placeholder that names a stored secret's place. It distinguishes entries that otherwise look
/// alike.
fn stored_secret(entry: &Entry) -> Option<String> {
    entry.iter().flatten().find(|value| value.starts_with(secrets::STORED)).cloned()
}

fn sentence(sentence: String) -> SettingChange {
    SettingChange { sentence, fields: Vec::new() }
}

/// Gives each new entry without an origin the first unpaired old entry that has the same key.
fn pair_by<K: Eq + Hash>(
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

/// A field's value as the review shows it.
pub(super) fn value_in_words(field: &FieldSpec, value: &str, mode: EditorMode) -> String {
    let options = match field.kind {
        FieldKind::Choice(options) | FieldKind::Set(options) => options,
        _ => field.suggestions,
    };
    let item = |item: &str| {
        let option = options.iter().find(|(option, label)| *option == item && !label.is_empty());
        match option {
            Some((_, label)) => mode.wording(label),
            None if item.is_empty() => field.if_empty.to_owned(),
            None => shown(item),
        }
    };

    match field.kind {
        FieldKind::Secret if value.is_empty() => "Removed".to_owned(),
        FieldKind::Secret if value == DEFAULT_COMMUNITY => value.to_owned(),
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
