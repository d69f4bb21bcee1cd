//! The choice of a workbook's sheets that list printers, unlike a cover page or a sheet with toner stock.
//!
//! A sheet that is compared by mistake only adds missing rows. One that is left out by mistake hides a branch, of which no
//! printer may have been found. So one row that may be a printer is enough.

use std::collections::BTreeSet;

use quire_proto::input::fold_word;

use super::identifiers::{has_digit, has_domain, is_word};
use super::list::{ListEntry, ListRole, ListValue, PrinterList};
use super::matching::{EntryMatch, ListMatcher};

/// Parts of the names of sheets whose part numbers look like serial numbers.
const SUPPLY_WORDS: [&str; 5] = ["toner", "cartridge", "supplies", "consumable", "verbrauchsmaterial"];
/// Most models and part numbers are shorter, and most serial numbers are not.
const MIN_UNHEADED_CHARS: usize = 8;

/// The sheets to compare. If none seems to list printers, all are compared.
pub(super) fn compared_sheets<'l>(list: &'l PrinterList, matcher: &ListMatcher<'l>) -> BTreeSet<&'l str> {
    let mut sheets = BTreeSet::new();
    for entry in &list.entries {
        if !sheets.contains(&*entry.sheet) && may_be_printer(entry, matcher) {
            sheets.insert(&*entry.sheet);
        }
    }

    if sheets.is_empty() { list.entries.iter().map(|entry| &*entry.sheet).collect() } else { sheets }
}

fn may_be_printer<'l>(entry: &'l ListEntry, matcher: &ListMatcher<'l>) -> bool {
    entry.has_identifier_column
        || entry.has_address_or_mac()
        || matches!(matcher.find(entry, None), EntryMatch::Device(..))
        || (entry.values.iter().any(looks_like_identifier) && !is_about_supplies(&entry.sheet))
}

/// Whether a value has the form of a serial number or a host name.
fn looks_like_identifier(value: &ListValue) -> bool {
    let text = value.text.as_str();
    let is_long = text.len() >= MIN_UNHEADED_CHARS;
    // Digits with separators are a date, an amount or a phone number.
    let is_figure = !text.contains(char::is_alphabetic) && text.contains(['-', '.']);
    let is_code = is_word(text) && !is_figure && (has_digit(text) || text.contains(['-', '_']));

    has_domain(text) || (is_code && (is_long || value.role == ListRole::Name))
}

fn is_about_supplies(sheet: &str) -> bool {
    let name = fold_word(sheet);
    SUPPLY_WORDS.iter().any(|word| name.contains(word))
}
