//! Parser for the usage counters of Xerox AltaLink and VersaLink.
//!
//! The labels follow the panel's language; the indentation does not.

use scraper::Html;

use super::labels::{self, ColorMode, contains_any};
use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, LARGE, LARGE_COLOR, LARGE_MONO, MONO,
    PRINTS, ReadingBuilder, SCANS, TOTAL, html, number,
};

pub(super) static USAGE: EwsParser = EwsParser {
    id: "xerox",
    brands: &["Xerox"],
    pages: &[EwsPageSpec::plain(&["/counters/usage.php"])],
    parse: read,
};

/// The number of spaces by which each level of the table is indented.
const INDENT: usize = 3;

struct Row {
    /// The level of indentation.
    depth: usize,
    label: String,
    value: u64,
}

/// The first block of the table, which counts impressions: blocks of sheets and images follow after a blank row.
fn impressions(document: &Html) -> Vec<Row> {
    let mut rows = Vec::new();
    for row in html::select_all(document, "table.tableDiv tbody tr") {
        let cells = html::select_below(row, "td");
        let [label, value] = cells.as_slice() else { break };
        let raw: String = label.text().collect();
        let Some(value) = number(&html::text(*value)) else { break };
        let depth = raw.chars().take_while(|c| c.is_whitespace()).count() / INDENT;
        rows.push(Row { depth, label: raw.trim().to_lowercase(), value });
    }
    rows
}

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let document = html::document(&page.text);
        let rows = impressions(&document);
        // A shop's page names a product, too, so the name is read only from a page with counters.
        if rows.is_empty() {
            continue;
        }

        builder.set_source(&page.path);
        let name = html::first_text(&document, "#productName").unwrap_or_default();
        builder.model(&name.replace(['®', '™'], ""));
        if contains_any(&name, "versalink|altalink|workcentre|phaser") {
            builder.vendor("Xerox");
        }

        read_counters(&rows, builder);
        if builder.reading.counters.total.is_some() {
            read_sheets_and_images(&document, rows.len(), builder);
        }
    }
}

/// Adds up the two-sided sheets and the scanned images that follow the impressions, as SNMP counts them. An indented
/// row is a part of the one above it.
fn read_sheets_and_images(document: &Html, impression_rows: usize, builder: &mut ReadingBuilder) {
    let parse = |row| {
        let cells = html::select_below(row, "td");
        let [label, value] = cells.as_slice() else { return None };
        let label: String = label.text().collect();
        let is_part = label.chars().take_while(|c| c.is_whitespace()).count() >= INDENT;
        number(&html::text(*value)).filter(|_| !is_part).map(|value| (label, value))
    };
    let later = html::select_all(document, "table.tableDiv tbody tr").into_iter().skip(impression_rows);
    let rows: Vec<(String, u64)> = later.filter_map(parse).collect();

    let sum = |is_wanted: fn(&str) -> bool| {
        rows.iter().filter(|(label, _)| is_wanted(label)).map(|(_, value)| *value).reduce(u64::saturating_add)
    };
    builder.count(DUPLEX, sum(counts_two_sided_sheets));
    builder.count(SCANS, sum(counts_scanned_images));
}

fn counts_two_sided_sheets(label: &str) -> bool {
    contains_any(label, labels::TWO_SIDED) && !contains_any(label, labels::SCAN)
}

fn counts_scanned_images(label: &str) -> bool {
    (contains_any(label, labels::SCAN) || contains_any(label, labels::EMAIL))
        && !contains_any(label, labels::TWO_SIDED)
}

/// A row of the first level, and the rows indented below it.
struct Group<'a> {
    value: u64,
    below: Vec<&'a Row>,
}

impl<'a> Group<'a> {
    /// The first group whose label `is_wanted`.
    fn find(rows: &'a [Row], is_wanted: impl Fn(&str) -> bool) -> Option<Group<'a>> {
        let at = rows.iter().position(|row| row.depth == 1 && is_wanted(&row.label))?;
        let below = rows[at + 1..].iter().take_while(|row| row.depth > 1).collect();
        Some(Group { value: rows[at].value, below })
    }

    /// Returns `None` unless the group has exactly two rows, one of which counts copies.
    fn copies_and_prints(&self) -> Option<(u64, u64)> {
        let [one, other] = self.below.as_slice() else { return None };
        match (labels::is_copy(&one.label), labels::is_copy(&other.label)) {
            (true, false) => Some((one.value, other.value)),
            (false, true) => Some((other.value, one.value)),
            _ => None,
        }
    }
}

fn read_counters(rows: &[Row], builder: &mut ReadingBuilder) {
    let Some((total, parts)) = rows.split_first().filter(|(total, _)| total.depth == 0) else { return };
    // A row that is larger than the total, or on the same level, shows that this is another kind of table.
    if parts.iter().any(|row| row.depth == 0 || row.value > total.value) {
        return;
    }

    builder.count(TOTAL, Some(total.value));

    // Black and colour are the first two groups. Later ones have the same words, but count only some of those pages,
    // and so does a numbered level of colour.
    let third_group = parts.iter().enumerate().filter(|(_, row)| row.depth == 1).nth(2);
    let leading = &parts[..third_group.map_or(parts.len(), |(at, _)| at)];
    let mut by_color = Vec::new();
    for (counter, mode) in [(MONO, ColorMode::Mono), (COLOR, ColorMode::Color)] {
        let is_wanted = |label: &str| {
            labels::color_mode(label) == Some(mode)
                && !contains_any(label, labels::LARGE_SIZE)
                && !label.contains(char::is_numeric)
        };
        if let Some(group) = Group::find(leading, is_wanted) {
            builder.count(counter, Some(group.value));
            by_color.push(group);
        }
    }

    if let Some(faxes) = Group::find(parts, |label| contains_any(label, labels::FAX)) {
        builder.count(FAXES, Some(faxes.value));
    }

    if let Some(large) = Group::find(parts, |label| contains_any(label, labels::LARGE_SIZE)) {
        builder.count(LARGE, Some(large.value));
        for (counter, mode) in [(LARGE_MONO, ColorMode::Mono), (LARGE_COLOR, ColorMode::Color)] {
            let row =
                large.below.iter().find(|row| row.depth == 2 && labels::color_mode(&row.label) == Some(mode));
            builder.count(counter, row.map(|row| row.value));
        }
    }

    // Copies and prints are summed only if the group of every colour splits into exactly those two.
    let split: Option<Vec<(u64, u64)>> = by_color.iter().map(Group::copies_and_prints).collect();
    if let Some(split) = split.filter(|split| !split.is_empty()) {
        builder.count(COPIES, Some(split.iter().map(|(copies, _)| copies).sum()));
        builder.count(PRINTS, Some(split.iter().map(|(_, prints)| prints).sum()));
    }
}
