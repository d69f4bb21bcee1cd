//! Finds the counters that a device gives as texts, such as `12294`. Other digits may be a PIN or a telephone number.
//!
//! Digits are a counter if a known label of a counter is in the same text, in the object before them, or in the same row
//! of a table.

use std::collections::{BTreeMap, BTreeSet};

use quire_device::disclosure::{CounterLabel, MAX_COUNTER_DIGITS, Vocabulary};
use quire_proto::oid::Oid;
use quire_snmp::SnmpValue;

use super::Objects;
use super::anonymize::strip_framing;

/// The most arcs that are taken for the index of a table's row.
const MAX_INDEX_ARCS: usize = 4;

/// What a text is.
#[derive(Clone, Copy)]
enum Cell<'a> {
    Digits(u64),
    /// Known words. They may name a counter.
    Label(&'a str, Option<CounterLabel>),
    /// It may be private.
    Other,
}

/// The objects whose text is a counter, with or without its label.
pub(super) fn find(objects: &Objects, vocabulary: &Vocabulary) -> BTreeSet<Oid> {
    let mut found = BTreeSet::new();
    let mut cells: Vec<(&Oid, Cell<'_>)> = Vec::new();
    for (oid, value) in objects {
        let SnmpValue::OctetString(bytes) = value else { continue };
        let text = std::str::from_utf8(strip_framing(bytes)).map(str::trim);
        cells.push((oid, text.map_or(Cell::Other, |text| classify(text, vocabulary))));

        if text.is_ok_and(|text| is_labelled_count(text, vocabulary)) {
            found.insert(oid.clone());
        }
    }

    for pair in cells.windows(2) {
        if let [(label, Cell::Label(_, Some(CounterLabel::Counter))), (digits, Cell::Digits(_))] = pair
            && is_next_object(label.arcs(), digits.arcs())
        {
            found.insert((*digits).clone());
        }
    }

    for index_arcs in 1..=MAX_INDEX_ARCS {
        found.extend(in_tables(&cells, index_arcs));
    }
    found
}

fn classify<'a>(text: &'a str, vocabulary: &Vocabulary) -> Cell<'a> {
    match parse_count(text) {
        Some(count) => Cell::Digits(count),
        None if vocabulary.covers(text.as_bytes()) => Cell::Label(text, CounterLabel::of(text)),
        None => Cell::Other,
    }
}

/// Digits, perhaps with separators of thousands.
fn parse_count(text: &str) -> Option<u64> {
    let mut groups = text.split([',', '.']);
    let is_grouped =
        groups.next().is_some_and(|first| !first.is_empty()) && groups.all(|group| group.len() == 3);
    let digits = text.replace([',', '.'], "");

    let is_count =
        is_grouped && digits.len() <= MAX_COUNTER_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_count)
}

/// Whether a text has nothing but labels and their counts, as in `Total: 12294` or `BW=7;Color=3`.
fn is_labelled_count(text: &str, vocabulary: &Vocabulary) -> bool {
    let label_of = |part: &str| {
        let (label, count) = part.trim().rsplit_once([':', '=', ' '])?;
        let is_known = parse_count(count).is_some() && vocabulary.covers(label.replace('=', " ").as_bytes());
        CounterLabel::of(label).filter(|_| is_known)
    };

    let labels: Option<Vec<CounterLabel>> = text.split_terminator(';').map(label_of).collect();
    labels.is_some_and(|labels| labels.contains(&CounterLabel::Counter))
}

/// Whether the second OID is the next scalar of a group, or the next object of a list.
fn is_next_object(first: &[u32], second: &[u32]) -> bool {
    let (first, second) = first.strip_suffix(&[0]).zip(second.strip_suffix(&[0])).unwrap_or((first, second));
    first.split_last().zip(second.split_last()).is_some_and(|((one, group), (other, other_group))| {
        group == other_group && other.checked_sub(*one) == Some(1)
    })
}

/// The digits in the rows that have a counter's label and no private text, in tables with an index of this length.
fn in_tables(cells: &[(&Oid, Cell<'_>)], index_arcs: usize) -> Vec<Oid> {
    type Rows<'a> = BTreeMap<&'a [u32], Vec<(&'a Oid, Cell<'a>)>>;

    let mut tables: BTreeMap<&[u32], Rows<'_>> = BTreeMap::new();
    for (oid, cell) in cells {
        let Some(column) = oid.arcs().len().checked_sub(index_arcs + 1) else { continue };
        let index = &oid.arcs()[column + 1..];
        // The scalars of a group are no row.
        if index != [0] {
            tables.entry(&oid.arcs()[..column]).or_default().entry(index).or_default().push((*oid, *cell));
        }
    }

    let mut found = Vec::new();
    for rows in tables.values() {
        // A longer index is that of a device and a row. Otherwise it would join the columns of different tables.
        if BTreeSet::from_iter(rows.keys().map(|index| &index[..index_arcs - 1])).len() > 1 {
            continue;
        }

        let mut counts = Vec::new();
        let mut names = BTreeSet::new();
        let mut is_log = false;
        for row in rows.values().filter(|row| !row.iter().any(|(_, cell)| matches!(cell, Cell::Other))) {
            let labels = Vec::from_iter(row.iter().filter_map(|(_, cell)| match cell {
                Cell::Label(text, Some(kind)) => Some((*text, *kind)),
                _ => None,
            }));
            let is_counter = labels.iter().any(|(_, kind)| *kind == CounterLabel::Counter);
            let kind = if is_counter { CounterLabel::Counter } else { CounterLabel::Function };
            if labels.is_empty() {
                continue;
            }

            // A job log repeats its labels, and a table of counters does not.
            is_log |= !names.insert(Vec::from_iter(labels.iter().map(|(text, _)| *text)));
            counts.extend(row.iter().filter_map(|(oid, cell)| match cell {
                Cell::Digits(count) => Some((*oid, kind, *count)),
                _ => None,
            }));
        }

        let largest = counts
            .iter()
            .filter(|(_, kind, _)| *kind == CounterLabel::Counter)
            .map(|(_, _, count)| *count)
            .max();
        let admitted = counts.iter().filter(|(_, kind, count)| !is_log && kind.admits(*count, largest));
        found.extend(admitted.map(|(oid, _, _)| (*oid).clone()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts that are kept, of objects below one vendor's subtree.
    fn kept(objects: &[(&str, &str)]) -> Vec<String> {
        let oid = |suffix: &str| format!("1.3.6.1.4.1.99999.{suffix}").parse::<Oid>().unwrap();
        let text = |text: &str| SnmpValue::OctetString(text.as_bytes().to_vec().into());
        let all: Objects = objects.iter().map(|(suffix, value)| (oid(suffix), text(value))).collect();

        let found = find(&all, &Vocabulary::default());
        objects
            .iter()
            .filter(|(suffix, _)| found.contains(&oid(suffix)))
            .map(|(_, text)| (*text).to_owned())
            .collect()
    }

    #[test]
    fn digits_are_kept_in_the_row_of_a_counters_label() {
        let table = [
            ("2.1.2.1", "Black Total"),
            ("2.1.2.2", "Copies"),
            ("2.1.2.3", "Fax"),
            ("2.1.2.4", "Door code"),
            ("2.1.5.1", "12294"),
            ("2.1.5.2", "1,200"),
            ("2.1.5.3", "5551234"),
            ("2.1.5.4", "4711"),
        ];
        assert_eq!(kept(&table), ["12294", "1,200"]);
    }

    #[test]
    fn digits_are_kept_after_a_label_or_with_it() {
        let scalars = [
            ("3.1.0", "Color"),
            ("3.2.0", "3012"),
            ("3.3.0", "4711"),
            ("3.5.0", "BW=7000;Copy=30"),
            ("3.6.0", "Fax 5551234"),
        ];
        assert_eq!(kept(&scalars), ["3012", "BW=7000;Copy=30"]);
    }

    #[test]
    fn user_codes_of_a_job_log_are_removed() {
        let with_documents = [("4.1.2.1", "Color"), ("4.1.4.1", "salaries.xlsx"), ("4.1.6.1", "4711")];
        assert_eq!(kept(&with_documents), [""; 0]);

        let without = [("4.1.2.1", "Color"), ("4.1.2.2", "Color"), ("4.1.3.1", "4711"), ("4.1.3.2", "4712")];
        assert_eq!(kept(&without), [""; 0]);
    }
}
