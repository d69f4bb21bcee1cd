//! Restores the site's comments in settings that were edited at the Web Admin, which never received them.

use toml_edit::{Array, ArrayOfTables, Decor, DocumentMut, Item, RawString, Table, Value};

/// Copies the comments of `stored` to the tables, keys and list items that `edited` still has. Secrets in `stored`
/// must be masked. Values never change, and a text that is not TOML is returned as it is.
pub(in crate::upstream) fn keep_comments(stored: &str, edited: &str) -> String {
    let Ok(old) = stored.parse::<DocumentMut>() else { return edited.to_owned() };
    let Ok(mut new) = edited.parse::<DocumentMut>() else { return edited.to_owned() };

    copy_table(old.as_table(), new.as_table_mut());
    if let Some(trailing) = join_comments(Some(old.trailing()), Some(new.trailing())) {
        new.set_trailing(trailing);
    }
    new.to_string()
}

fn raw(text: Option<&RawString>) -> &str {
    text.and_then(RawString::as_str).unwrap_or_default()
}

/// The stored comment followed by the edited one; `None` if there is nothing to restore.
fn join_comments(old: Option<&RawString>, new: Option<&RawString>) -> Option<String> {
    let old = raw(old);
    let new = raw(new);
    if !old.contains('#') || new.contains(old.trim()) {
        return None;
    }

    Some(format!("{old}{}", if new.contains('#') { new } else { "" }))
}

fn copy_decor(old: &Decor, new: &mut Decor) {
    if let Some(prefix) = join_comments(old.prefix(), new.prefix()) {
        new.set_prefix(prefix);
    }
    if let Some(suffix) = join_comments(old.suffix(), new.suffix()) {
        new.set_suffix(suffix);
    }
}

fn copy_table(old: &Table, new: &mut Table) {
    copy_decor(old.decor(), new.decor_mut());
    for (mut key, item) in new.iter_mut() {
        let Some((old_key, old_item)) = old.get_key_value(key.get()) else { continue };
        match (old_item, item) {
            (Item::Table(old), Item::Table(new)) => copy_table(old, new),
            (Item::ArrayOfTables(old), Item::ArrayOfTables(new)) => copy_entries(old, new),
            (Item::Value(old), Item::Value(new)) => {
                copy_decor(old_key.leaf_decor(), key.leaf_decor_mut());
                copy_decor(old.decor(), new.decor_mut());
                if let Value::Array(old) = old
                    && let Value::Array(new) = new
                {
                    copy_items(old, new);
                }
            }
            _ => {}
        }
    }
}

/// Copies the comments of an array of tables. An edited entry is paired with a stored one by the index in its masked
/// secret, else by its name or network, else by its position.
fn copy_entries(old: &ArrayOfTables, new: &mut ArrayOfTables) {
    let is_same_length = old.len() == new.len();
    let name = |entry: &Table| {
        ["name", "segment", "prefix"].iter().find_map(|key| entry.get(key)?.as_value()).map(item_key)
    };

    let mut unpaired: Vec<Option<&Table>> = old.iter().map(Some).collect();
    for (position, entry) in new.iter_mut().enumerate() {
        let by_secret = entry.iter().find_map(|(_, item)| index_in_masked_secret(item));
        let by_name = || {
            let wanted = name(entry)?;
            unpaired.iter().position(|other| other.and_then(name).as_ref() == Some(&wanted))
        };
        let by_position = if is_same_length { Some(position) } else { None };

        let index = by_secret.or_else(by_name).or(by_position);
        if let Some(stored) = index.and_then(|index| unpaired.get_mut(index)?.take()) {
            copy_table(stored, entry);
        }
    }
}

/// The zero-based entry index in a masked secret such as `…@snmp[2].community`.
fn index_in_masked_secret(item: &Item) -> Option<usize> {
    let (_, rest) = item.as_str()?.strip_prefix("…@")?.split_once('[')?;
    let (number, _) = rest.split_once(']')?;
    number.parse::<usize>().ok()?.checked_sub(1)
}

/// What identifies a list item: its text up to a masked secret, or a segment's prefix.
fn item_key(value: &Value) -> String {
    let value = value.as_inline_table().and_then(|table| table.get("prefix")).unwrap_or(value);
    match value.as_str() {
        Some(text) => text.split('…').next().unwrap_or_default().to_owned(),
        None => value.clone().decorated("", "").to_string(),
    }
}

/// The white space and comments before each item, and before the closing bracket.
fn gaps(list: &Array) -> Vec<String> {
    let before = list.iter().map(|item| raw(item.decor().prefix())).chain([raw(Some(list.trailing()))]);
    let after_previous = [""].into_iter().chain(list.iter().map(|item| raw(item.decor().suffix())));
    after_previous.zip(before).map(|(after, before)| format!("{after}{before}")).collect()
}

/// Puts each item on a line of its own, with the comments that it had above it and at the end of its line.
fn copy_items(old: &Array, new: &mut Array) {
    let has_comment = |gaps: &[String]| gaps.iter().any(|gap| gap.contains('#'));
    let stored = gaps(old);
    if !has_comment(&stored) || has_comment(&gaps(new)) {
        return;
    }

    let positions: std::collections::HashMap<String, usize> = old.iter().map(item_key).zip(0..).collect();
    // A gap's first line follows the item before it; its other lines lead up to the next item.
    let split = |index: usize| stored.get(index).and_then(|gap| gap.split_once('\n'));
    let mut line_end = split(0).map_or("", |(first, _)| first);
    for item in new.iter_mut() {
        let origin = positions.get(&item_key(item)).copied();
        let lead = origin.and_then(split).map_or("    ", |(_, lines)| lines);
        *item.decor_mut() = Decor::new(format!("{line_end}\n{lead}"), "");
        line_end = origin.and_then(|index| split(index + 1)).map_or("", |(first, _)| first);
    }

    new.set_trailing_comma(true);
    new.set_trailing(format!("{line_end}\n{}", split(old.len()).map_or("", |(_, lines)| lines)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_edited_at_the_web_admin_regain_the_sites_comments_on_remaining_entries() {
        let stored = "# Acme\n[discovery]\nsegments = [\n    \"10.1.0.0/16\", # office\n    # far\n    \"10.2.0.0/16\", # lab\n]\n\
            # agreed\nrate = 9 # slow\n\n# old\n[[snmp]]\ncommunity = \"…\"\n\n# new\n[[snmp]]\ncommunity = \"…\" # Ann's\n# end\n";
        let edited = "[discovery]\nsegments = [\"10.2.0.0/16\", \"10.3.0.0/16\"]\nrate = 5\n\n\
            [[snmp]]\ncommunity = \"…@snmp[2].community\" # secret 2 of version 7\n";
        let expected = "# Acme\n[discovery]\nsegments = [\n    # far\n    \"10.2.0.0/16\", # lab\n    \"10.3.0.0/16\",\n]\n\
            # agreed\nrate = 5 # slow\n\n# new\n[[snmp]]\ncommunity = \"…@snmp[2].community\" # Ann's # secret 2 of version 7\n# end\n";

        assert_eq!(keep_comments(stored, edited), expected);
        assert_eq!(keep_comments(stored, stored), stored);
        assert_eq!(keep_comments(stored, "[broken"), "[broken");
    }
}
