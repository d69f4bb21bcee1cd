//! Parser for the usage counters of Xerox AltaLink and VersaLink.
//!
//! The labels follow the panel's language; the indentation does not.

use scraper::Html;

use super::{
    COLOR, COPIES, EwsPage, EwsPageSpec, EwsParser, FAXES, LARGE, LARGE_COLOR, LARGE_MONO, MONO, PRINTS,
    ReadingBuilder, TOTAL, html, number,
};

pub(super) static USAGE: EwsParser = EwsParser {
    id: "xerox",
    brands: &["Xerox"],
    pages: &[EwsPageSpec::plain(&["/counters/usage.php"])],
    parse: read,
};

/// Blanks that one level of the table is indented by.
const INDENT: usize = 3;

const BLACK: [&str; 8] = ["black", "negro", "noir", "schwarz", "nero", "preto", "zwart", "svart"];
const COLOURED: [&str; 7] = ["color", "colour", "couleur", "farb", "colore", "kleur", "färg"];
const LARGE_SIZE: [&str; 4] = ["large", "grand", "groß", "groot"];
const COPIED: [&str; 2] = ["copi", "kopi"];

/// A row: how deep, what, how many.
struct Row {
    depth: usize,
    label: String,
    value: u64,
}

fn contains_any(label: &str, words: &[&str]) -> bool {
    words.iter().any(|word| label.contains(word))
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

fn read(sheets: &[EwsPage], draft: &mut ReadingBuilder) {
    for sheet in sheets {
        let document = html::document(&sheet.text);
        let rows = impressions(&document);
        // A shop's page names a product, too.
        if rows.is_empty() {
            continue;
        }
        draft.set_source(&sheet.path);
        let name = html::first_text(&document, "#productName").unwrap_or_default();
        draft.model(&name.replace(['®', '™'], ""));
        if contains_any(&name, &["VersaLink", "AltaLink", "WorkCentre", "Phaser"]) {
            draft.vendor("Xerox");
        }
        read_counters(&rows, draft);
    }
}

fn read_counters(rows: &[Row], draft: &mut ReadingBuilder) {
    let Some((whole, parts)) = rows.split_first().filter(|(whole, _)| whole.depth == 0) else { return };
    // A row that is larger than the whole, or that stands beside it: this is another table.
    if parts.iter().any(|row| row.depth == 0 || row.value > whole.value) {
        return;
    }
    draft.count(TOTAL, Some(whole.value));
    // A group: its own row and those below it.
    let group = |words: &[&str]| {
        let at = parts.iter().position(|row| row.depth == 1 && contains_any(&row.label, words))?;
        let below = parts[at + 1..].iter().take_while(|row| row.depth > 1).collect::<Vec<_>>();
        Some((parts[at].value, below))
    };
    let mut groups = Vec::new();
    for (counter, words) in [(MONO, &BLACK[..]), (COLOR, &COLOURED)] {
        if let Some((value, below)) = group(words) {
            draft.count(counter, Some(value));
            groups.push((value, below));
        }
    }
    if let Some((faxes, _)) = group(&["fax"]) {
        draft.count(FAXES, Some(faxes));
    }
    if let Some((large, below)) = group(&LARGE_SIZE) {
        draft.count(LARGE, Some(large));
        for (counter, words) in [(LARGE_MONO, &BLACK[..]), (LARGE_COLOR, &COLOURED)] {
            let row = below.iter().find(|row| row.depth == 2 && contains_any(&row.label, words));
            draft.count(counter, row.map(|row| row.value));
        }
    }
    // Copied and printed, of every colour: only where both stand there and no third.
    let split: Option<Vec<(u64, u64)>> = groups
        .iter()
        .map(|(_, below)| {
            let [one, other] = below.as_slice() else { return None };
            match (contains_any(&one.label, &COPIED), contains_any(&other.label, &COPIED)) {
                (true, false) => Some((one.value, other.value)),
                (false, true) => Some((other.value, one.value)),
                _ => None,
            }
        })
        .collect();
    if let Some(split) = split.filter(|split| !split.is_empty()) {
        draft.count(COPIES, Some(split.iter().map(|(copies, _)| copies).sum()));
        draft.count(PRINTS, Some(split.iter().map(|(_, prints)| prints).sum()));
    }
}
