//! A site's list of printers, from a file or pasted text. It needs no header, and uses one that it understands.
//!
//! Invariant: every row with a letter or digit is a header, is in the result, or is counted in a note.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use quire_coordinator::identity::evidence::is_placeholder;
use quire_proto::address::Mac;
use quire_proto::input::fold_word;
use quire_web::sheet::cells::{RowCells, check_width, excerpt, mark};
use quire_web::sheet::headings::{SheetColumn, column_of};
use quire_web::sheet::values::{AS_TEXT, is_blank, is_error, is_scientific, is_total_word, unformatted};
use quire_web::sheet::{DelimitedText, HiddenCells, RowSink, is_workbook, place, read_workbook};
use quire_web::{counted, grouped};

use super::identifiers::{address_in, address_in_number, has_digit, host_in_url, is_word, separated_mac};

pub(crate) const MAX_LIST_BYTES: usize = 16 << 20;
const MAX_ROWS: u64 = 100_000;
/// Limit on the cells that may identify a printer. Each takes about 80 bytes.
const MAX_VALUES: usize = 1_000_000;
/// No identifier is longer.
const MAX_VALUE_BYTES: usize = 255;
/// The rows by which the delimiter is chosen, and the most titles above a header.
const SAMPLE_ROWS: usize = 50;
/// A note names at most this many rows.
const MAX_NAMED_ROWS: usize = 10;
/// A value that is in more rows, such as a model or a gateway, identifies no printer.
pub(super) const MAX_REPEATS: usize = 2;

pub(crate) fn list_too_large() -> String {
    format!("the list is larger than {} MB: remove other columns, or split it", MAX_LIST_BYTES >> 20)
}

/// What a column holds, by its heading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListRole {
    Serial,
    Address,
    Mac,
    Name,
    /// Something else, which may look like an identifier.
    Ignored,
    Unknown,
}

fn role_of(heading: &str) -> ListRole {
    const OTHERS: [&str; 11] = [
        "gateway", "mask", "subnet", "server", "router", "firmware", "version", "driver", "location", "room",
        "vlan",
    ];
    const NAMES: [&str; 10] = [
        "host",
        "hostname",
        "name",
        "dnsname",
        "fqdn",
        "printername",
        "devicename",
        "sysname",
        "druckername",
        "geratename",
    ];
    const MACS: [&str; 6] = ["mac", "macaddress", "macaddr", "macadresse", "adressemac", "hardwareaddress"];
    const ADDRESSES: [&str; 5] = ["ipv4", "ipv4address", "ipaddr", "printerip", "printerhostaddress"];

    let word = fold_word(heading.split(['(', '[']).next().unwrap_or_default());
    match column_of(heading) {
        Some(SheetColumn::Serial) => ListRole::Serial,
        Some(SheetColumn::IpAddress) => ListRole::Address,
        _ if ADDRESSES.contains(&word.as_str()) => ListRole::Address,
        _ if MACS.contains(&word.as_str()) => ListRole::Mac,
        _ if NAMES.contains(&word.as_str()) => ListRole::Name,
        _ if OTHERS.iter().any(|other| word.contains(other)) => ListRole::Ignored,
        None
        | Some(SheetColumn::Address | SheetColumn::Device | SheetColumn::EquipmentId | SheetColumn::Notes) => {
            ListRole::Unknown
        }
        Some(_) => ListRole::Ignored,
    }
}

/// Whether a heading shows that its sheet lists devices. "Name" alone may be that of a person or an article.
fn names_identifier(heading: &str) -> bool {
    !matches!(role_of(heading), ListRole::Ignored | ListRole::Unknown) && fold_word(heading) != "name"
}

/// A cell that may be a serial number or a host name.
#[derive(Debug)]
pub(super) struct ListValue {
    pub(super) column: usize,
    pub(super) role: ListRole,
    pub(super) text: String,
}

/// One printer of the list.
#[derive(Debug, Default)]
pub(super) struct ListEntry {
    /// Empty for a CSV file.
    pub(super) sheet: Arc<str>,
    pub(super) row: u32,
    /// Its first cells, by which the user recognises it.
    pub(super) label: String,
    /// The printer's own address comes first.
    pub(super) addresses: Vec<IpAddr>,
    has_headed_address: bool,
    /// Its header names a column of serial numbers, addresses or host names.
    pub(super) has_identifier_column: bool,
    pub(super) macs: Vec<Mac>,
    pub(super) values: Vec<ListValue>,
    /// Why one of its identifiers cannot be read.
    pub(super) problem: Option<String>,
}

impl ListEntry {
    pub(super) fn has_address_or_mac(&self) -> bool {
        !self.addresses.is_empty() || !self.macs.is_empty()
    }

    fn add_cell(&mut self, column: usize, role: ListRole, cell: &str) {
        let text = shown_text(cell);
        if role == ListRole::Ignored || is_blank(text) || text.len() > MAX_VALUE_BYTES {
            return;
        }

        let is_text = cell.rsplit('\0').next().is_some_and(|shown| shown.starts_with(mark::TEXT));
        let text = unformatted(SheetColumn::Serial, text);
        if let Some(ip) = address_in_number(&text).filter(|_| role == ListRole::Address) {
            self.add_text(column, role, &ip.to_string());
        } else if is_text && !is_error(&text) && !is_scientific(&text) {
            self.add_text(column, role, &text);
        } else if role != ListRole::Unknown || is_scientific(&text) {
            self.problem = Some(format!("A cell holds {text} in place of its value: {AS_TEXT}."));
        }
    }

    fn add_text(&mut self, column: usize, role: ListRole, text: &str) {
        let mac = if role == ListRole::Mac { text.parse().ok() } else { separated_mac(text) };

        if let Some(ip) = address_in(text) {
            let is_own = role == ListRole::Address && !self.has_headed_address;
            self.addresses.insert(if is_own { 0 } else { self.addresses.len() }, ip);
            self.has_headed_address |= is_own;
        } else if let Some(host) = host_in_url(text) {
            self.values.push(ListValue { column, role: ListRole::Name, text: host.to_owned() });
        } else if let Some(mac) = mac.filter(|_| role != ListRole::Serial) {
            self.macs.push(mac);
        } else if is_broken_address(role, text) {
            self.problem = Some(format!("“{text}” is not a printer's IP address: write it like 10.1.0.5."));
        } else if role == ListRole::Mac {
            self.problem = Some(format!("“{text}” is not a MAC address: write it like 00:1b:a9:12:34:56."));
        } else if role != ListRole::Serial || !is_placeholder(text) {
            self.values.push(ListValue { column, role, text: text.to_owned() });
        }
    }
}

fn is_broken_address(role: ListRole, text: &str) -> bool {
    let is_meant =
        || role == ListRole::Address || (text.matches('.').count() == 3 && !text.starts_with("255."));
    !text.contains(char::is_alphabetic) && is_meant()
}

/// What a marked cell shows.
fn shown_text(cell: &str) -> &str {
    cell.rsplit('\0').next().and_then(|shown| shown.get(1..)).unwrap_or_default()
}

#[derive(Debug, Default)]
pub(in crate::console) struct PrinterList {
    pub(super) entries: Vec<ListEntry>,
    /// What is not compared.
    pub(super) notes: Vec<String>,
}

impl PrinterList {
    /// Reads CSV, xlsx or plain lines. The error is for the user.
    pub(super) fn read(file: &[u8]) -> Result<PrinterList, String> {
        if file.len() > MAX_LIST_BYTES {
            return Err(list_too_large());
        }

        let mut reader = ListReader::default();
        if is_workbook(file)? {
            read_workbook(file, &mut reader)?;
            return reader.finish();
        }

        let text = DelimitedText::decode(file)?;
        text.read(choose_delimiter(&text), &mut reader)?;
        reader.finish()
    }
}

/// The delimiter that gives the first rows a header, and then the most identifiers.
fn choose_delimiter(text: &DelimitedText) -> u8 {
    let score = |delimiter: &u8| {
        let mut sample = ListReader { is_sample: true, ..ListReader::default() };
        // The real reading reports the error.
        drop(text.read(*delimiter, &mut sample));

        let headings = sample.roles.values().filter(|role| **role != ListRole::Unknown).count();
        std::cmp::Reverse((headings, sample.whole_words))
    };
    text.delimiters().min_by_key(score).unwrap_or(b',')
}

#[derive(Default)]
struct ListReader {
    list: PrinterList,
    /// It reads only the first rows, to try a delimiter.
    is_sample: bool,
    /// In a sample: the cells that are one identifier and nothing else.
    whole_words: usize,
    rows: usize,
    values: usize,
    sheet: Arc<str>,
    /// The index of this sheet's first entry.
    first_entry: usize,
    /// By column, from the latest header.
    roles: BTreeMap<usize, ListRole>,
    has_identifier_column: bool,
    /// The sheet and number of each row of titles, comments or totals.
    skipped: Vec<(Arc<str>, u32)>,
}

impl ListReader {
    /// The roles of the columns, if the row is a header.
    fn as_header(&self, cells: &RowCells) -> Option<BTreeMap<usize, ListRole>> {
        let mut texts = cells.values().map(|cell| shown_text(cell));
        let is_first = self.roles.is_empty() && self.list.entries.len() - self.first_entry < SAMPLE_ROWS;
        let is_data = if is_first {
            texts.any(|text| address_in(text).is_some() || separated_mac(text).is_some())
        } else {
            texts.any(|text| has_digit(text) && !text.contains("v4"))
        };
        if is_data {
            return None;
        }

        let roles =
            BTreeMap::from_iter(cells.iter().map(|(column, cell)| (*column, role_of(shown_text(cell)))));
        roles.values().any(|role| !matches!(role, ListRole::Ignored | ListRole::Unknown)).then_some(roles)
    }

    /// Takes the rows above a sheet's first header for titles, unless they are a list of their own.
    fn skip_titles(&mut self) {
        let above = &self.list.entries[self.first_entry..];
        if self.roles.is_empty()
            && above.len() < SAMPLE_ROWS
            && !above.iter().any(ListEntry::has_address_or_mac)
        {
            self.skipped
                .extend(self.list.entries.drain(self.first_entry..).map(|entry| (entry.sheet, entry.row)));
        }
    }

    fn entry(&self, row: u32, cells: &RowCells) -> ListEntry {
        let label =
            Vec::from_iter(cells.values().take(5).filter_map(|cell| cell.rsplit('\0').next()).map(excerpt));
        let mut entry = ListEntry {
            sheet: self.sheet.clone(),
            row,
            label: label.join(" · "),
            has_identifier_column: self.has_identifier_column,
            ..ListEntry::default()
        };

        for (column, cell) in cells {
            let text = shown_text(cell);
            let is_pasted_line = self.roles.is_empty()
                && cells.len() == 1
                && text.contains(' ')
                && text.len() <= MAX_VALUE_BYTES;
            if is_pasted_line && separated_mac(text).is_none() {
                for (position, word) in text.split_whitespace().enumerate() {
                    entry.add_text(position, ListRole::Unknown, word);
                }
            } else {
                entry.add_cell(*column, self.roles.get(column).copied().unwrap_or(ListRole::Unknown), cell);
            }
        }
        entry
    }

    /// Whether a row is a comment, a total, a caption, or a header that is not understood.
    fn is_remark(&self, entry: &ListEntry, cells: &RowCells) -> bool {
        let mut texts = cells.values().map(|cell| shown_text(cell));
        let first = texts.next().unwrap_or_default();
        if first.starts_with("# ") {
            return true;
        }
        if entry.has_address_or_mac() || host_in_url(first).is_some() {
            return false;
        }

        let is_caption = cells.len() == 1 && self.roles.len() > 1 && first.split(' ').count() > 2;
        let is_at_top = self.roles.is_empty() && self.list.entries.len() == self.first_entry;
        let is_heading =
            is_at_top && !has_digit(&entry.label) && (!is_word(&entry.label) || column_of(first).is_some());
        is_caption
            || is_heading
            || (!texts.any(|text| text.contains(char::is_alphabetic)) && is_total_word(first))
    }

    fn finish(mut self) -> Result<PrinterList, String> {
        if self.list.entries.is_empty() {
            return Err("the list has no printers: give each a row with its serial number, IP address, host name or MAC address".to_owned());
        }

        if !self.skipped.is_empty() {
            self.skipped.sort();
            let named = Vec::from_iter(
                self.skipped.iter().take(MAX_NAMED_ROWS).map(|(sheet, row)| place(sheet, *row)),
            );
            let more = if self.skipped.len() > named.len() { " and others" } else { "" };
            let rows = counted(&(self.skipped.len() as u64), "row");
            self.list.notes.push(format!(
                "the comparison skips {rows} of titles, comments or totals: {}{more}",
                named.join(", ")
            ));
        }

        drop_shared_addresses(&mut self.list.entries);
        Ok(self.list)
    }
}

/// Removes the addresses of gateways and servers: those that several rows have beside another one.
fn drop_shared_addresses(entries: &mut [ListEntry]) {
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for entry in entries.iter_mut() {
        entry.addresses.dedup();
        if entry.addresses.len() > 1 {
            entry.addresses.iter().for_each(|ip| *counts.entry(*ip).or_default() += 1);
        }
    }

    let count = |ip: &IpAddr| counts.get(ip).copied().unwrap_or(0);
    for entry in entries.iter_mut().filter(|entry| !entry.has_headed_address) {
        entry.addresses.retain(|ip| count(ip) <= MAX_REPEATS);
        entry.addresses.sort_by_key(count);

        if let [first, _, ..] = entry.addresses[..] {
            entry.problem = Some(format!(
                "Of the row's addresses, only {first} is compared: give each printer its own row."
            ));
        }
    }
}

impl RowSink for ListReader {
    fn counts_lines(&self) -> bool {
        true
    }

    fn has_table(&self) -> bool {
        !self.is_sample
    }

    fn gave_up(&self) -> bool {
        self.is_sample && self.rows > SAMPLE_ROWS
    }

    fn begin_sheet(&mut self, name: String) {
        self.sheet = name.into();
        self.first_entry = self.list.entries.len();
        self.roles.clear();
        self.has_identifier_column = false;
    }

    fn push(&mut self, number: u32, cells: &RowCells, _: usize) -> Result<(), String> {
        check_width(cells)?;
        let texts = || cells.values().map(|cell| shown_text(cell));
        if !texts().any(|text| text.contains(|c: char| c.is_alphanumeric() || c == '?')) {
            return Ok(());
        }

        self.rows += 1;
        if self.rows as u64 > MAX_ROWS {
            return Err(format!("the list has more than {} rows: split it", grouped(&MAX_ROWS)));
        }
        if self.is_sample {
            self.whole_words += texts().filter(|text| is_word(&text.replace(':', ""))).count();
        }

        if let Some(roles) = self.as_header(cells) {
            self.skip_titles();
            self.roles = roles;
            self.has_identifier_column = texts().any(names_identifier);
            return Ok(());
        }

        let entry = self.entry(number, cells);
        self.values += entry.values.len() + entry.addresses.len() + entry.macs.len();
        if self.values > MAX_VALUES {
            return Err("the list has too many cells: remove the columns that identify no printer".to_owned());
        }

        if self.is_remark(&entry, cells) {
            self.skipped.push((entry.sheet, number));
        } else {
            self.list.entries.push(entry);
        }
        Ok(())
    }

    fn end_sheet(&mut self, hidden: Option<&HiddenCells>) -> Result<(), String> {
        if hidden.is_some_and(|hidden| !hidden.rows.is_empty()) {
            self.list.notes.push(format!("the hidden rows of sheet `{}` are compared too", self.sheet));
        }
        Ok(())
    }

    fn note(&mut self, note: String) -> Result<(), String> {
        self.list.notes.push(note);
        Ok(())
    }
}
