//! Parser for the usage counters of Xerox AltaLink and VersaLink.
//!
//! The labels follow the panel's language; the indentation does not.

use scraper::Html;

use super::labels::{self, ColorMode, contains_any};
use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, LARGE, LARGE_COLOR, LARGE_MONO, MONO,
    PRINTS, ReadingBuilder, SCANS, TOTAL, html, number,
};
use crate::web::merge::is_split_of;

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
    /// `None` if the cell has no number.
    value: Option<u64>,
}

fn table_rows(document: &Html) -> Vec<Row> {
    let parse = |row| {
        let cells = html::select_below(row, "td");
        let raw: String = cells.first()?.text().collect();
        let label = raw.trim().to_lowercase();
        let indent = if label.is_empty() { 0 } else { raw.chars().take_while(|c| c.is_whitespace()).count() };
        let value = if let [_, value] = cells[..] { number(&html::text(value)) } else { None };
        Some(Row { depth: indent / INDENT, label, value })
    };
    html::select_all(document, "table.tableDiv tbody tr").into_iter().filter_map(parse).collect()
}

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let document = html::document(&page.text);
        let rows = table_rows(&document);
        // A shop's page names a product, too, so the name is read only from a page with counters.
        if rows.iter().all(|row| row.value.is_none()) {
            continue;
        }

        builder.set_source(&page.path);
        let name = html::first_text(&document, "#productName").unwrap_or_default();
        builder.model(&name.replace(['®', '™'], ""));
        if contains_any(&name, "versalink|altalink|workcentre|phaser") {
            builder.vendor("Xerox");
        }

        read_counters(rows, builder);
    }
}

/// Adds up the two-sided sheets and the scanned images that follow the impressions, as SNMP counts them. An indented
/// row is a part of the one above it.
fn read_sheets_and_images(rows: &[Row], builder: &mut ReadingBuilder) {
    let sum = |is_wanted: fn(&str) -> bool| {
        let wanted = rows.iter().filter(|row| row.depth == 0 && is_wanted(&row.label));
        wanted.filter_map(|row| row.value).reduce(u64::saturating_add)
    };
    builder.count(DUPLEX, sum(counts_two_sided_sheets));
    builder.count(SCANS, sum(counts_scanned_images));
}

fn counts_two_sided_sheets(label: &str) -> bool {
    contains_any(label, labels::TWO_SIDED) && !contains_any(label, labels::SCAN)
}

fn counts_scanned_images(label: &str) -> bool {
    // Each destination has a row, and only some of them name scanning. Faxes are no scans.
    let is_destination =
        label.ends_with(" images sent") && !label.starts_with("total") && !contains_any(label, labels::FAX);
    let is_scan = is_destination || contains_any(label, labels::SCAN) || contains_any(label, labels::EMAIL);

    is_scan && !contains_any(label, labels::TWO_SIDED)
}

/// A row of the first level, and the rows indented below it.
struct Group<'a> {
    head: &'a Row,
    below: &'a [Row],
}

impl Group<'_> {
    /// The rows for copies and for prints, each if there is exactly one. Rows by size, side or level repeat their pages.
    fn copies_and_prints(&self) -> [Option<u64>; 2] {
        let is_function =
            |row: &&Row| row.depth == 2 && !is_subset(&row.label) && !contains_any(&row.label, labels::FAX);
        let (copies, mut prints): (Vec<&Row>, Vec<&Row>) =
            self.below.iter().filter(is_function).partition(|row| labels::is_copy(&row.label));
        // The only row beside the copies counts prints, whatever its label.
        if copies.len() != 1 || prints.len() != 1 {
            prints.retain(|row| contains_any(&row.label, labels::PRINT));
        }

        [copies, prints].map(|rows| if let [only] = rows[..] { only.value } else { None })
    }
}

/// Whether a label counts only some of a group's pages. A number is a paper size or a level of colour.
fn is_subset(label: &str) -> bool {
    let lists = [labels::LARGE_SIZE, labels::PAPER_SIZE, labels::TWO_SIDED, labels::SHEETS];
    label.contains(char::is_numeric) || lists.iter().any(|words| contains_any(label, words))
}

/// The table has the total, its parts indented below it, and then blocks of sheets and images.
fn read_counters(mut rows: Vec<Row>, builder: &mut ReadingBuilder) {
    let Some((total, rest)) = rows.split_first_mut().filter(|(total, _)| total.depth == 0) else { return };
    let part_count = rest.iter().take_while(|row| row.depth > 0).count();
    let (parts, later) = rest.split_at_mut(part_count);

    // Without a known label, only the layout tells the total from the first row of another kind of table.
    let has_layout = parts.first().is_none_or(|first| first.value <= total.value)
        && later.first().is_none_or(|next| next.value.is_none());
    if !has_layout && !contains_any(&total.label, labels::TOTAL_WORDS) {
        return;
    }

    // A larger count, such as that of A4 equivalents, is no part of the total.
    for row in parts.iter_mut() {
        row.value = row.value.filter(|value| total.value.is_none_or(|total| *value <= total));
    }
    let groups: Vec<Group<'_>> = parts
        .chunk_by(|_, next| next.depth > 1)
        .filter_map(|rows| rows.split_first())
        .filter(|(head, _)| head.depth == 1)
        .map(|(head, below)| Group { head, below })
        .collect();

    builder.count(TOTAL, total.value);
    read_faxes(&groups, builder);
    read_colors(&groups, parts, builder);
    read_large(&groups, builder);
    read_sheets_and_images(later, builder);
}

/// Embedded, server and internet faxes each have a group.
fn read_faxes(groups: &[Group<'_>], builder: &mut ReadingBuilder) {
    let is_fax = |row: &&Row| contains_any(&row.label, labels::FAX) && !is_subset(&row.label);
    let faxes: Vec<&Row> = groups.iter().map(|group| group.head).filter(is_fax).collect();

    // A label that all the others contain, such as `Fax Impressions`, is that of their sum.
    let whole = faxes.iter().find(|row| faxes.iter().all(|other| other.label.contains(&row.label)));
    let sum = faxes.iter().filter_map(|row| row.value).reduce(u64::saturating_add);
    builder.count_marked(FAXES, whole.map_or(sum, |row| row.value), (faxes.len() > 1).then_some("sum"));
}

/// Black and colour are the first two groups. Later ones have the same words, but count only some of those pages.
fn read_colors(groups: &[Group<'_>], parts: &[Row], builder: &mut ReadingBuilder) {
    let [mono, color] = [ColorMode::Mono, ColorMode::Color].map(|mode| {
        let is_wanted = |label: &str| labels::color_mode(label) == Some(mode) && !is_subset(label);
        groups.iter().take(2).find(|group| is_wanted(&group.head.label))
    });
    builder.count(MONO, mono.and_then(|group| group.head.value));
    builder.count(COLOR, color.and_then(|group| group.head.value));
    let Some(mono) = mono else { return };

    if color.is_none() {
        let counters = &builder.reading.counters;
        let is_nearly_all =
            |(mono, total): (u64, u64)| is_split_of(total.min(mono + counters.faxes.unwrap_or(0)), total);
        let names_color = parts.iter().any(|row| contains_any(&row.label, labels::COLOURED));
        // On a colour model, the black copies and prints are only a part.
        if names_color || !counters.mono.zip(counters.total).is_some_and(is_nearly_all) {
            return;
        }
        builder.black_only();
    }

    for (at, counter) in [COPIES, PRINTS].into_iter().enumerate() {
        let by_color = [mono].into_iter().chain(color);
        builder.count(counter, by_color.map(|group| group.copies_and_prints()[at]).sum());
    }
}

/// Large pages have one group with a row for each colour mode, or a group for each.
fn read_large(groups: &[Group<'_>], builder: &mut ReadingBuilder) {
    let large = groups.iter().filter(|group| contains_any(&group.head.label, labels::LARGE_SIZE));
    let heads: Vec<&Row> = large.clone().map(|group| group.head).collect();
    let below: Vec<&Row> = large.flat_map(|group| group.below).filter(|row| row.depth == 2).collect();
    let find = |rows: &[&Row], mode| rows.iter().find(|row| labels::color_mode(&row.label) == mode)?.value;

    let [mono, color] = [ColorMode::Mono, ColorMode::Color]
        .map(|mode| find(&heads, Some(mode)).or_else(|| find(&below, Some(mode))));
    builder.count(LARGE_MONO, mono);
    builder.count(LARGE_COLOR, color);

    let sum = mono.zip(color).map(|(mono, color)| mono + color);
    builder.count_marked(LARGE, find(&heads, None).or(sum), (heads.len() > 1).then_some("sum"));
}
