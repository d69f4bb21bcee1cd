//! Merging of a partial settings file into the settings in force, keeping the comments of both.
//!
//! A single value is replaced. A list gains the items that it lacks, and a network takes the keys that it is given. An
//! entry such as `[[alert]]` replaces the entry with the same identity, or is added. So merging a file twice is the
//! same as merging it once. An SNMP credential with a scope also replaces the same one without, which would make it useless.
//!
//! If the settings leave a list out, the new items are added to its default. Otherwise adding one community would stop
//! the use of `public`.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use toml::de::DeTable;
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Key, RawString, Table, Value};

use super::labels::LABEL_KEYS;
use super::segments::rules::RULE_KEYS;
use super::segments::{parse_prefix, parse_prefixes};
use super::{BadSettings, Settings, SettingsProblem, syntax_error};

const DEFAULT_CREDENTIALS: &str = "\n# The default, as before other credentials were added.\n\
    [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\n[[snmp]]\nversion = \"1\"\ncommunity = \"public\"\n";

/// Whether a text has nothing but comments and white space.
pub fn is_blank(text: &str) -> bool {
    let is_space = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\0');
    text.lines()
        .map(|line| line.trim_start_matches(is_space))
        .all(|line| line.is_empty() || line.starts_with('#'))
}

/// Merges `addition` into `current`. Fails if one of them is not TOML. The result is not validated.
pub fn merge(current: &str, addition: &str) -> Result<String, BadSettings> {
    let mut merged = parse_document(current)?;
    let addition = parse_document(addition)?;

    // Write out the defaults of the lists that the addition extends.
    let adds_credentials = addition.get("snmp").and_then(to_entries).is_some_and(|list| !list.is_empty());
    if is_searching(&merged) && adds_credentials && !merged.contains_key("snmp") {
        merge_document(&mut merged, &parse_document(DEFAULT_CREDENTIALS)?);
    }
    let adds_ports = addition.get("http").is_some_and(|http| http.get("ports").is_some());
    if adds_ports && merged.get("http").is_none_or(|http| http.get("ports").is_none()) {
        let ports = format!("\n[http]\nports = {:?}\n", Settings::default().http.ports);
        merge_document(&mut merged, &parse_document(&ports)?);
    }

    merge_document(&mut merged, &addition);
    Ok(merged.to_string())
}

/// Whether the settings search any network, by `hops` or `segments`.
fn is_searching(settings: &DocumentMut) -> bool {
    let Some(discovery) = settings.get("discovery") else { return false };
    let is_empty = |list: &Item| list.as_array().is_some_and(Array::is_empty);
    discovery.get("hops").is_some() || discovery.get("segments").is_some_and(|list| !is_empty(list))
}

/// The settings without the `[[alert]]` of this name. Fails if the text is not TOML.
pub fn without_alert_rule(current: &str, name: &str) -> Result<String, BadSettings> {
    let mut settings = parse_document(current)?;

    if let Some(rules) = settings.get_mut("alert") {
        match rules {
            Item::ArrayOfTables(rules) => rules.retain(|rule| entry_identity("alert", rule) != name),
            Item::Value(Value::Array(rules)) => rules.retain(|rule| {
                let rule_name = rule.as_inline_table().and_then(|rule| rule.get("name")?.as_str());
                rule_name.map(str::trim) != Some(name)
            }),
            _ => {}
        }
    }

    Ok(settings.to_string())
}

/// Parses a text for editing.
pub(super) fn parse_document(text: &str) -> Result<DocumentMut, BadSettings> {
    DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;
    text.parse().map_err(|error: toml_edit::TomlError| {
        let reason = format!("this is not TOML: {}", error.message());
        BadSettings { problems: vec![SettingsProblem { line: 1, key: String::new(), reason, target: None }] }
    })
}

/// The part of a text that has these sections.
pub(super) fn only_sections(text: &str, sections: &[&str]) -> Result<DocumentMut, BadSettings> {
    let mut part = parse_document(text)?;
    part.retain(|name, _| sections.contains(&name));
    part.set_trailing("");
    Ok(part)
}

fn merge_document(merged: &mut DocumentMut, addition: &DocumentMut) {
    for ((name, added), end) in addition.iter().zip(last_position(merged) + 1..) {
        let Some(mut item) = merge_item(name, merged.get(name), added, end) else { continue };

        // The comment above an inline value goes above the header that replaces it.
        let comment = merged.key(name).and_then(|key| key.leaf_decor().prefix()).cloned();
        let first_table = match &mut item {
            Item::Table(table) => Some(table),
            Item::ArrayOfTables(list) => list.get_mut(0),
            Item::None | Item::Value(_) => None,
        };
        if let Some(table) = first_table
            && let Some(comment) = comment
            && raw(Some(&comment)).contains('#')
        {
            table.decor_mut().set_prefix(comment);
        }

        merged.insert_formatted(&Key::new(name), item);
    }
}

/// Merges one top-level item. New tables get the position `end`. `None` if the result is an empty list of entries.
fn merge_item(name: &str, stored: Option<&Item>, added: &Item, end: isize) -> Option<Item> {
    match (stored.map(to_section), to_section(added)) {
        (Some(Some(mut stored)), Some(added)) => {
            merge_section(&mut stored, &added);
            return Some(Item::Table(stored));
        }
        (None, Some(added)) => return Some(Item::Table(place_at(added, end))),
        _ => {}
    }

    let stored_entries = stored.map_or_else(|| Some(ArrayOfTables::new()), to_entries);
    match (stored_entries, to_entries(added)) {
        (Some(stored), Some(added)) => {
            let entries = merge_entries(name, stored, added, end);
            if entries.is_empty() { None } else { Some(Item::ArrayOfTables(entries)) }
        }
        // One of them has the wrong type, which validation reports.
        _ => Some(added.clone()),
    }
}

fn to_section(item: &Item) -> Option<Table> {
    item.clone().into_table().ok()
}

fn to_entries(item: &Item) -> Option<ArrayOfTables> {
    match item.as_array() {
        Some(list) if list.is_empty() => Some(ArrayOfTables::new()),
        _ => item.clone().into_array_of_tables().ok(),
    }
}

/// The highest position in the document of a table or the tables inside it.
fn last_position(table: &Table) -> isize {
    let nested = table.iter().flat_map(|(_, item)| {
        item.as_table().into_iter().chain(item.as_array_of_tables().into_iter().flat_map(ArrayOfTables::iter))
    });
    nested.map(last_position).chain(table.position()).max().unwrap_or(0)
}

/// Gives a table of the addition its position in the merged text, with an empty line above it.
fn place_at(mut table: Table, position: isize) -> Table {
    let prefix = format!("\n{}", raw(table.decor().prefix()).trim_start());
    table.decor_mut().set_prefix(prefix);

    table.set_position(Some(position));
    table.set_dotted(false);
    table.set_implicit(false);
    table.iter_mut().for_each(|(_, item)| item.make_value());
    table
}

fn merge_section(stored: &mut Table, added: &Table) {
    for (name, item) in added {
        let Some(key) = added.key(name) else { continue };
        let Ok(mut value) = item.clone().into_value() else { continue };
        let Some(before) = stored.get_mut(name) else {
            stored.insert_formatted(key, Item::Value(value));
            continue;
        };

        before.make_value();
        match (before.as_value_mut(), &value) {
            (Some(Value::Array(list)), Value::Array(added)) => extend_list(list, added),
            (Some(before), _) if content(before) == content(&value) => {}
            (Some(before), _) => {
                // Keep the stored comment, unless the new value has its own.
                if !raw(value.decor().suffix()).contains('#') {
                    *value.decor_mut() = before.decor().clone();
                }
                *before = value;
            }
            (None, _) => {}
        }
    }
}

fn extend_list(list: &mut Array, added: &Array) {
    let mut positions: BTreeMap<String, usize> = list.iter().map(item_identity).zip(0..).collect();
    for (n, item) in added.iter().enumerate() {
        let position = *positions.entry(item_identity(item)).or_insert(list.len());
        if let Some(stored) = list.get_mut(position) {
            relabel(stored, item);
            continue;
        }

        // An item's comment comes after its comma, so it is in the prefix of the next item or the list's trailing text.
        let after_comma = added.get(n + 1).map_or(Some(added.trailing()), |next| next.decor().prefix());
        let after = format!("{}{}", raw(item.decor().suffix()), raw(after_comma));
        let comment = after.lines().next().filter(|line| line.contains('#'));
        push_item(list, item.clone(), comment);
    }
}

/// Gives a stored network the name, location, hours, time zone and rate that `added` has.
fn relabel(stored: &mut Value, added: &Value) {
    for key in LABEL_KEYS.into_iter().chain(RULE_KEYS) {
        let field = |item: &Value| item.as_inline_table()?.get(key).map(content);
        let Some(value) = added.as_inline_table().and_then(|added| added.get(key)) else { continue };
        if field(stored) == field(added) {
            continue;
        }

        let mut table = match stored.as_inline_table() {
            Some(table) => table.clone(),
            None => InlineTable::from_iter([("prefix", stored.clone())]),
        };
        table.insert(key, value.clone());
        table.fmt();

        *table.decor_mut() = stored.decor().clone();
        *stored = Value::InlineTable(table);
    }
}

/// Appends an item, on a line of its own if it had one, the list spans lines, or the item has a comment or a name.
fn push_item(list: &mut Array, item: Value, comment: Option<&str>) {
    // The white space and comments after the last item.
    let mut after = String::new();
    if let Some(last) = list.len().checked_sub(1).and_then(|last| list.get_mut(last)) {
        after.push_str(raw(last.decor().suffix()));
        last.decor_mut().set_suffix("");
    }
    after.push_str(raw(Some(list.trailing())));

    let has_label =
        item.as_inline_table().is_some_and(|item| LABEL_KEYS.iter().any(|key| item.contains_key(key)));
    let had_own_line = raw(item.decor().prefix()).contains('\n');
    if after.contains('\n') || had_own_line || comment.is_some() || has_label {
        list.push_formatted(item.decorated(format!("{}\n    ", after.trim_end()), ""));
        list.set_trailing(format!("{}\n", comment.unwrap_or_default()));
        list.set_trailing_comma(true);
    } else {
        list.push_formatted(item.decorated(if list.is_empty() { "" } else { " " }, ""));
    }
}

/// Adds or replaces entries of a list of tables, in O(n log n).
fn merge_entries(list: &str, stored: ArrayOfTables, added: ArrayOfTables, end: isize) -> ArrayOfTables {
    /// Orders the entries. One that must go before `[3, MAX]` gets `[3, N, MAX]`, so no other key changes.
    type SortKey = Vec<usize>;

    let mut merged: BTreeMap<SortKey, Table> = BTreeMap::new();
    let mut by_identity: BTreeMap<String, SortKey> = BTreeMap::new();
    let mut by_network: BTreeMap<(IpNet, String), SortKey> = BTreeMap::new();
    let first_added = stored.len();
    let added_identities = BTreeSet::from_iter(added.iter().map(|entry| entry_identity(list, entry)));

    for (number, mut entry) in stored.into_iter().chain(added).enumerate() {
        let identity = entry_identity(list, &entry);
        let zone = text_field(&entry, "zone").to_owned();
        let segment = parse_prefix(text_field(&entry, "segment")).ok();
        let mut key = vec![number, usize::MAX];

        if number >= first_added {
            let without_scope = (list == "snmp").then(|| credential_identity(&entry));
            if let Some(without_scope) = without_scope.filter(|other| !added_identities.contains(other))
                && !by_identity.contains_key(&identity)
                && let Some(key) = by_identity.remove(&without_scope)
            {
                by_identity.insert(identity.clone(), key);
            }

            if let Some(same) = by_identity.get(&identity).and_then(|key| merged.get_mut(key)) {
                // A zone's keys are single values, which a partial file leaves alone unless it has them.
                if list == "zone" {
                    merge_section(same, &entry);
                } else {
                    replace_entry(same, entry, end);
                }
                continue;
            }

            // The first login or placement that matches applies, so a narrower one goes before a wider one.
            let supernets = std::iter::successors(segment, IpNet::supernet);
            let networks = supernets.flat_map(|wider| [(wider, String::new()), (wider, zone.clone())]);
            let first_wider = networks.filter_map(|network| by_network.get(&network)).min();

            entry = place_at(entry, end);
            let neighbour = first_wider.and_then(|key| merged.get(key)).or(merged.values().next_back());
            if let Some(neighbour) = neighbour {
                entry.set_position(neighbour.position());
            }
            if let Some((_, start)) = first_wider.and_then(|key| key.split_last()) {
                key = [start, &key].concat();
            }
        }

        if let Some(segment) = segment {
            by_network.entry((segment, zone)).or_insert_with(|| key.clone());
        }
        by_identity.entry(identity).or_insert_with(|| key.clone());
        merged.insert(key, entry);
    }

    merged.into_values().collect()
}

/// Replaces a stored entry. It keeps its position, and its comment unless the new one has its own.
fn replace_entry(stored: &mut Table, entry: Table, end: isize) {
    if table_content(stored, |_| true) == table_content(&entry, |_| true) {
        return;
    }

    let decor = stored.decor().clone();
    let position = stored.position();
    *stored = place_at(entry, end);
    stored.set_position(position);
    if !raw(stored.decor().prefix()).contains('#') {
        *stored.decor_mut() = decor;
    }
}

/// The key that identifies an entry: an added entry replaces the stored one with the same key.
fn entry_identity(list: &str, entry: &Table) -> String {
    match list {
        "alert" | "recipient" | "zone" => text_field(entry, "name").trim().to_owned(),
        "http_login" | "placement" => {
            network_identity(text_field(entry, "segment"), text_field(entry, "zone"))
        }
        _ => table_content(entry, |key| !["permission", "only_this_version"].contains(&key)),
    }
}

/// The identity that an entry of `[[snmp]]` would have without its scope.
fn credential_identity(entry: &Table) -> String {
    table_content(entry, |key| !["permission", "only_this_version", "segments", "zone"].contains(&key))
}

/// The key that identifies a list item: items with the same key mean the same.
fn item_identity(item: &Value) -> String {
    let field = |key| item.as_inline_table()?.get(key)?.as_str();
    match item.as_str().or_else(|| field("prefix")) {
        Some(text) => network_identity(text, field("zone").unwrap_or_default()),
        None => content(item),
    }
}

fn network_identity(text: &str, zone: &str) -> String {
    parse_prefixes(text)
        .map_or_else(|_| format!("{text:?} {zone}"), |prefixes| format!("{prefixes:?} {zone}"))
}

/// A value without its layout and comments.
fn content(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{:?}", text.value()),
        Value::Integer(number) => number.value().to_string(),
        Value::Array(items) => format!("{:?}", items.iter().map(content).collect::<Vec<_>>()),
        other => other.clone().decorated("", "").to_string(),
    }
}

/// The keys that `includes` selects and their values, without order, layout and comments.
fn table_content(table: &Table, includes: impl Fn(&str) -> bool) -> String {
    let fields = table.iter().filter(|(key, _)| includes(key));
    let mut fields: Vec<_> = fields.map(|(key, item)| (key, item.as_value().map(content))).collect();
    fields.sort();
    format!("{fields:?}")
}

fn text_field<'t>(table: &'t Table, key: &str) -> &'t str {
    table.get(key).and_then(Item::as_str).unwrap_or_default()
}

fn raw(text: Option<&RawString>) -> &str {
    text.and_then(RawString::as_str).unwrap_or_default()
}
