//! Writes the changed fields of a form into the settings. Comments, layout and all other keys stay as they are.

use std::collections::HashMap;

use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, RawString, Table, TableLike, Value};

use super::schema::{SCOPE, SECTIONS, SEGMENTS, SNMP};
use super::secrets::{self, WEBHOOK};
use super::spec::{FieldCondition, FieldKind, FieldSpec, SectionSpec};
use super::values::{FormValues, MAILTO, is_option, row_prefix, scalar, split_list, webhooks};

/// Adds each masked secret's place to its placeholder, so that it still means the same secret after rows are removed.
pub(super) fn name_secret_places(document: &mut DocumentMut) {
    let mark = |value: &mut Value, place: &str| {
        if let Some(marked) = value.as_str().and_then(|text| secrets::with_place(text, place)) {
            replace_value(value, marked.into());
        }
    };

    for section in SECTIONS {
        let Some(item) = document.get_mut(section.path) else { continue };
        let tables: Vec<&mut dyn TableLike> = match item {
            Item::ArrayOfTables(rows) => rows.iter_mut().map(|row| row as &mut dyn TableLike).collect(),
            Item::Value(Value::Array(rows)) => rows
                .iter_mut()
                .filter_map(Value::as_inline_table_mut)
                .map(|row| row as &mut dyn TableLike)
                .collect(),
            table => table.as_table_like_mut().into_iter().collect(),
        };

        for (index, table) in tables.into_iter().enumerate() {
            for field in section.fields {
                let place = format!("{}[{}].{}", section.path, index + 1, field.key);
                match (field.kind, table.get_mut(field.key).and_then(Item::as_value_mut)) {
                    (FieldKind::Secret, Some(value)) => mark(value, &place),
                    (FieldKind::Webhooks, Some(Value::Array(targets))) => {
                        for (index, target) in targets.iter_mut().enumerate() {
                            mark(target, &format!("{place}[{}]", index + 1));
                        }
                    }
                    _ => {}
                }
            }
        }
    }
}

/// A form as it was shown and as it was posted.
#[derive(Clone, Copy)]
pub(super) struct FormChange<'a> {
    pub(super) before: &'a FormValues,
    pub(super) after: &'a FormValues,
}

impl FormChange<'_> {
    /// Applies the change to the settings that `before` was read from.
    pub(super) fn apply(self, document: &mut DocumentMut) {
        for section in self.changed_sections() {
            match section.rows {
                None => self.apply_table(section, document),
                Some(_) => self.apply_rows(section, document),
            }
        }
        self.after.default_community.write(document);
    }

    pub(super) fn changed_sections(self) -> impl Iterator<Item = &'static SectionSpec> {
        SECTIONS.into_iter().filter(move |section| {
            self.before.row_ids(section) != self.after.row_ids(section)
                || self.after.prefixes(section).iter().any(|prefix| self.is_changed(section, prefix))
                || section.path == SNMP.path && self.before.default_community != self.after.default_community
        })
    }

    fn is_changed(self, section: &SectionSpec, prefix: &str) -> bool {
        section.fields.iter().any(|field| self.before.get(prefix, field) != self.after.get(prefix, field))
    }

    fn apply_table(self, section: &SectionSpec, document: &mut DocumentMut) {
        let is_new = !document.contains_key(section.path);
        let Some(table) = table_at(document, section.path) else { return };
        self.apply_fields(section, section.path, table, |_| false);

        // An empty `[mail]` would lack its required keys.
        if table.is_empty() && (is_new || section.path == "mail") {
            let removed = document.remove(section.path);
            keep_headings(document, removed.iter().filter_map(Item::as_table));
        }
    }

    fn apply_rows(self, section: &SectionSpec, document: &mut DocumentMut) {
        let (parent, key) = match section.path.split_once('.') {
            Some((parent, key)) => (table_at(document, parent), key),
            None => (Some(document.as_table_mut() as &mut dyn TableLike), section.path),
        };
        let Some(parent) = parent else { return };

        let empty =
            if section.path == SEGMENTS { toml_edit::value(Array::new()) } else { toml_edit::array() };
        let ids = self.after.row_ids(section);
        // A stored row's id is its position, from 1. A new row has no origin.
        let origins: Vec<Option<usize>> =
            ids.iter().map(|id| id.parse::<usize>().ok()?.checked_sub(1)).collect();

        let mut removed = Vec::new();
        match parent.entry(key).or_insert(empty) {
            Item::ArrayOfTables(rows) => {
                let mut stored: Vec<Option<Table>> = std::mem::take(rows).into_iter().map(Some).collect();
                let edit = |(id, origin): (&String, Option<usize>)| {
                    let mut row = origin.and_then(|index| stored.get_mut(index)?.take()).unwrap_or_default();
                    self.apply_row(section, id, &mut row);
                    row
                };
                *rows = ids.iter().zip(origins).map(edit).collect::<ArrayOfTables>();
                removed.extend(stored.into_iter().flatten());
            }
            Item::Value(Value::Array(rows)) => {
                let edit = |(id, origin): (&String, Option<usize>)| {
                    (origin, self.inline_row(section, id, origin.and_then(|index| rows.get(index))))
                };
                let edited = ids.iter().zip(origins).map(edit).collect();
                rebuild(rows, edited);
            }
            _ => {}
        }

        // `snmp = []` would switch off the default community, which the card promises while it has no rows.
        if ids.is_empty() && section.path != SEGMENTS {
            parent.remove(key);
        }
        keep_headings(document, removed.iter());
    }

    /// An edited row of an inline array. A network that has only its first field is written as a plain string.
    fn inline_row(self, section: &SectionSpec, id: &str, stored: Option<&Value>) -> Value {
        let first = section.fields.first().map_or("", |field| field.key);
        let mut row = match stored {
            Some(stored) if !self.is_changed(section, &row_prefix(section, id)) => return stored.clone(),
            Some(Value::InlineTable(table)) => table.clone(),
            Some(text) => InlineTable::from_iter([(first, text.clone())]),
            None => InlineTable::new(),
        };

        self.apply_row(section, id, &mut row);
        row.fmt();

        if section.path == SEGMENTS
            && row.len() == 1
            && let Some(text) = row.get(first)
        {
            return text.clone();
        }
        row.into()
    }

    fn apply_row(self, section: &SectionSpec, id: &str, row: &mut dyn TableLike) {
        let prefix = row_prefix(section, id);
        let is_new = id.starts_with('n');
        if is_new || self.is_changed(section, &prefix) {
            self.apply_fields(section, &prefix, row, |field| is_new && field.is_required);
        }
    }

    /// Writes the fields that have changed or that `is_forced` selects, and removes those that do not apply.
    fn apply_fields(
        self,
        section: &SectionSpec,
        prefix: &str,
        table: &mut dyn TableLike,
        is_forced: impl Fn(&FieldSpec) -> bool,
    ) {
        let is_usm = self.after.named(prefix, "version") == "3";
        for field in section.fields {
            let value = self.after.get(prefix, field);
            // A secret that was just typed is kept, so that validation reports the missing field that it needs.
            let is_filled = |name| !self.after.named(prefix, name).is_empty() || secrets::is_typed(value);
            let applies = match field.needs {
                FieldCondition::Always => true,
                FieldCondition::Community => !is_usm,
                FieldCondition::Usm => is_usm,
                FieldCondition::Filled(name) => is_filled(name),
                FieldCondition::FilledWithout(name, other) => {
                    is_filled(name) && self.after.named(prefix, other).is_empty()
                }
                FieldCondition::UsmAndFilled(name) => is_usm && is_filled(name),
            };

            // The settings refuse an empty scope, which could mean all networks or none.
            let is_empty_scope = section.path == SNMP.path && field.key == SCOPE.key && value.is_empty();
            if !applies || is_empty_scope {
                table.remove(field.key);
            } else if value != self.before.get(prefix, field) || is_forced(field) {
                write_field(table, field, value);
            }
        }
    }
}

/// The top-level table with this name, which is created if it is missing.
fn table_at<'a>(document: &'a mut DocumentMut, name: &str) -> Option<&'a mut dyn TableLike> {
    document.entry(name).or_insert(toml_edit::table()).as_table_like_mut()
}

fn write_field(table: &mut dyn TableLike, field: &FieldSpec, text: &str) {
    // An invalid number is written as a string, so that the settings' parser reports the mistake.
    let number = |text: &str| text.parse::<i64>().map_or_else(|_| Value::from(text), Value::from);
    let items = split_list(field, text);
    let texts = || items.iter().map(|item| Value::from(*item)).collect();

    let value = match field.kind {
        FieldKind::Lines | FieldKind::Names => return write_list(table, field, texts(), |_| true),
        FieldKind::Numbers => {
            return write_list(table, field, items.iter().copied().map(number).collect(), |_| true);
        }
        FieldKind::Set(options) => {
            return write_list(table, field, texts(), |item| {
                options.iter().any(|(option, _)| is_option(item, option))
            });
        }
        FieldKind::Mailboxes => {
            let targets =
                items.iter().map(|item| format!("{MAILTO}{}", item.trim_start_matches(MAILTO)).into());
            return write_list(table, field, targets.collect(), |item| item.starts_with(MAILTO));
        }
        FieldKind::Webhooks => return write_webhooks(table, field, &items),
        FieldKind::Flag if text.is_empty() && field.default.is_empty() => None,
        FieldKind::Flag => Some(Value::from(text == "true")),
        _ if text.is_empty() => None,
        FieldKind::Number => Some(number(text)),
        // A flag whose default depends on other settings is a choice of three.
        FieldKind::Choice(_) if text == "true" || text == "false" => Some(Value::from(text == "true")),
        FieldKind::Text
        | FieldKind::Duration
        | FieldKind::TimeZone
        | FieldKind::Secret
        | FieldKind::Choice(_) => Some(text.into()),
    };

    match (value, table.get_mut(field.key).and_then(Item::as_value_mut)) {
        (Some(value), Some(stored)) => replace_value(stored, value),
        (Some(value), None) => drop(table.insert(field.key, Item::Value(value))),
        (None, _) => drop(table.remove(field.key)),
    }
}

/// Writes a rule's webhooks. One that is still shown as before keeps its stored target, with its masked secret.
fn write_webhooks(table: &mut dyn TableLike, field: &FieldSpec, items: &[&str]) {
    let stored = webhooks(table.get(field.key).and_then(Item::as_array).into_iter().flatten().map(scalar));
    let target = |item: &&str| match stored.iter().find(|(shown, _)| shown == item) {
        Some((_, target)) => Value::from(target),
        None => format!("{WEBHOOK}{item}").into(),
    };
    write_list(table, field, items.iter().map(target).collect(), |item| item.starts_with(WEBHOOK));
}

/// Replaces the items of a list that belong to a field, as `is_own` decides. The other items stay.
fn write_list(
    table: &mut dyn TableLike,
    field: &FieldSpec,
    wanted: Vec<Value>,
    is_own: impl Fn(&str) -> bool,
) {
    let Some(list) = table.entry(field.key).or_insert(toml_edit::value(Array::new())).as_array_mut() else {
        return;
    };

    let mut own: HashMap<String, usize> = HashMap::new();
    let mut others = Vec::new();
    for (index, item) in list.iter().enumerate() {
        let text = scalar(item);
        if is_own(&text) {
            own.entry(text).or_insert(index);
        } else {
            others.push((Some(index), item.clone()));
        }
    }

    // The wanted items go where the field's first item was. One that was there before keeps its stored form.
    let position = own.values().min().copied().unwrap_or(others.len());
    let items = wanted.into_iter().map(|item| {
        let origin = own.remove(&scalar(&item));
        (origin, origin.and_then(|index| list.get(index).cloned()).unwrap_or(item))
    });
    others.splice(position..position, items);
    rebuild(list, others);
}

/// Replaces a value, and keeps the white space and comments around it.
fn replace_value(stored: &mut Value, mut value: Value) {
    *value.decor_mut() = stored.decor().clone();
    *stored = value;
}

fn raw(text: Option<&RawString>) -> &str {
    text.and_then(RawString::as_str).unwrap_or_default()
}

/// The white space and comments before each item of a list, and before its closing bracket.
fn gaps_of(list: &Array) -> Vec<String> {
    let mut gaps = Vec::new();
    let mut gap = String::new();
    for item in list.iter() {
        gap.push_str(raw(item.decor().prefix()));
        gaps.push(gap);
        gap = raw(item.decor().suffix()).to_owned();
    }
    gap.push_str(raw(Some(list.trailing())));
    gaps.push(gap);
    gaps
}

/// Replaces the items of a list. Each item comes with its former position, and keeps the comments that it had there.
fn rebuild(list: &mut Array, items: Vec<(Option<usize>, Value)>) {
    let gaps = gaps_of(list);
    let is_multiline = gaps.iter().any(|gap| gap.contains('\n'));

    // A gap's first line follows the item before it; its other lines lead up to the next item.
    let split = |index: usize| gaps.get(index).and_then(|gap| gap.split_once('\n'));
    let indent =
        (0..list.len()).find_map(split).and_then(|(_, lines)| lines.rsplit('\n').next()).unwrap_or("    ");
    let mut line_end = split(0).map_or("", |(first, _)| first);
    let closing = split(list.len()).map_or("", |(_, lines)| lines);

    list.clear();
    for (origin, item) in items {
        let lead = origin.and_then(split).map_or(indent, |(_, lines)| lines);
        list.push_formatted(item.decorated(format!("{line_end}\n{lead}"), ""));
        line_end = origin.and_then(|index| split(index + 1)).map_or("", |(first, _)| first);
    }

    if is_multiline {
        list.set_trailing_comma(true);
        list.set_trailing(format!("{line_end}\n{closing}"));
    } else {
        list.fmt();
    }
}

/// Keeps the comments above removed tables that a blank line separated from them, such as a file's heading.
fn keep_headings<'a>(document: &mut DocumentMut, removed: impl DoubleEndedIterator<Item = &'a Table>) {
    for table in removed.rev() {
        let above = raw(table.decor().prefix()).rsplit_once("\n\n").map_or("", |(above, _)| above);
        if !above.contains('#') {
            continue;
        }

        let tables = document.iter_mut().flat_map(|(_, item)| match item {
            Item::Table(table) => vec![table],
            Item::ArrayOfTables(rows) => rows.iter_mut().collect(),
            _ => Vec::new(),
        });
        let later = tables.filter(|other| !other.is_implicit() && other.position() > table.position());
        if let Some(next) = later.min_by_key(|other| other.position()) {
            let prefix = format!("{above}\n\n{}", raw(next.decor().prefix()).trim_start_matches('\n'));
            next.decor_mut().set_prefix(prefix);
        } else {
            document.set_trailing(format!("{above}\n{}", raw(Some(document.trailing()))));
        }
    }
}
