//! Parser for Ricoh's Web Image Monitor (also Savin, Lanier, Gestetner, NRG and Nashuatec).
//!
//! Without cookies, every page is an error page with status 200. That error page was captured. The layout of
//! the counter rows (blank, label, colon, value) is known from public software.

use scraper::{ElementRef, Html, Node};

use super::labels::{self, contains_any};
use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, LARGE, MONO, PRINTS, ReadingBuilder,
    SCANS, TOTAL, html, number,
};
use crate::mib::vendor::VENDORS;

const COOKIES: &[(&str, &str)] = &[("cookieOnOffChecker", "on")];

/// The paths of a status page, one for each language. English comes first.
macro_rules! in_each_language {
    ($page:literal) => {
        in_each_language!($page: "en" "fr" "es" "de" "it" "nl" "pt" "br" "pl" "ja" "ko")
    };
    ($page:literal: $($language:literal)*) => {
        &[$(concat!("/web/guest/", $language, "/websys/status/", $page)),*]
    };
}

/// The label of the serial number, where it is not the usual word.
const MACHINE_ID: &str = "machine id|machine-id|id machine|id de la machine|maschinen-id|id de máquina\
    |id de la máquina|id da máquina|id macchina|機番";

pub(super) static WEB_IMAGE_MONITOR: EwsParser = EwsParser {
    id: "ricoh",
    brands: &["Ricoh", "Savin", "Lanier", "Gestetner", "NRG", "Nashuatec"],
    pages: &[
        EwsPageSpec {
            cookies: COOKIES,
            retry_with_cookies: true,
            ..EwsPageSpec::plain(in_each_language!("getUnificationCounter.cgi"))
        },
        EwsPageSpec {
            cookies: COOKIES,
            follows_language: true,
            ..EwsPageSpec::plain(in_each_language!("configuration.cgi"))
        },
    ],
    parse: read,
};

/// What a group of rows counts, according to the heading above it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Copier,
    Printer,
    Fax,
    Scanner,
    /// Everything sent, or faxes sent.
    Sent,
}

fn section_of_heading(heading: &str) -> Option<Section> {
    // `Scanner Send` is scanning, `Fax Transmission` is sending, and `Télécopieur` is no copier.
    [
        (labels::SCAN, Section::Scanner),
        (labels::SEND, Section::Sent),
        (labels::FAX, Section::Fax),
        (labels::COPY, Section::Copier),
        (labels::PRINTER, Section::Printer),
    ]
    .into_iter()
    .find_map(|(words, section)| contains_any(heading, words).then_some(section))
}

/// The rows between two headings.
struct RowGroup {
    section: Option<Section>,
    /// Labels and values.
    rows: Vec<(String, String)>,
}

impl RowGroup {
    fn sum(&self) -> Option<u64> {
        self.rows.iter().map(|(_, value)| number(value)).sum()
    }

    /// `None` if the group has pages, and not exactly one row is labelled black.
    fn black_pages(&self) -> Option<u64> {
        let is_black =
            |label: &str| contains_any(label, labels::BLACK) && !contains_any(label, labels::COLOURED);
        let mut black = self.rows.iter().filter(|(label, _)| is_black(label));
        match (black.next(), black.next()) {
            (Some((_, value)), None) => number(value),
            (_, _) => self.sum().filter(|pages| *pages == 0),
        }
    }
}

/// Splits the rows of the page into groups. Any text between two rows counts as a heading.
fn row_groups(document: &Html) -> Vec<RowGroup> {
    let mut groups: Vec<RowGroup> = Vec::new();
    let mut next_section = None;
    let mut is_after_heading = true;
    let mut last_row = None;

    for node in document.tree.nodes() {
        match node.value() {
            Node::Element(element)
                if element.name() == "tr" && element.classes().any(|c| c == "staticProp") =>
            {
                let Some(row) = ElementRef::wrap(node).and_then(label_and_value) else { continue };
                match groups.last_mut() {
                    Some(group) if !is_after_heading => group.rows.push(row),
                    _ => groups.push(RowGroup { section: next_section.take(), rows: vec![row] }),
                }
                is_after_heading = false;
                last_row = Some(node.id());
            }
            Node::Text(text)
                if !text.trim().is_empty() && !node.ancestors().any(|above| Some(above.id()) == last_row) =>
            {
                next_section = section_of_heading(text).or(next_section);
                is_after_heading = true;
            }
            _ => {}
        }
    }

    groups
}

/// The texts of the cells before and after the cell with the colon.
fn label_and_value(row: ElementRef<'_>) -> Option<(String, String)> {
    let cells: Vec<String> = html::select_below(row, "td").into_iter().map(html::text).collect();
    let colon = cells.iter().position(|cell| cell == ":").filter(|at| *at > 0)?;
    let value = cells.get(colon + 1)?;
    Some((cells[colon - 1].clone(), value.clone()))
}

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        builder.set_source(&page.path);
        let document = html::document(&page.text);

        let logo = html::select_all(&document, "#logo img[alt]");
        let brand = logo.first().and_then(|logo| VENDORS.brand_by_prefix(logo.value().attr("alt")?));
        if let Some(brand) = brand {
            builder.model(&html::first_text(&document, "h2#modelName").unwrap_or_default());
            builder.vendor(&brand.name);
        }

        let groups = row_groups(&document);
        match page.spec_index {
            0 => read_counters(&groups, builder),
            _ => read_identity(&groups, builder),
        }
    }
}

fn read_identity(groups: &[RowGroup], builder: &mut ReadingBuilder) {
    for (label, value) in groups.iter().flat_map(|group| &group.rows) {
        if contains_any(label, MACHINE_ID) || contains_any(label, labels::SERIAL) {
            builder.serial(value);
        } else if matches!(label.as_str(), "System" | "System Version" | "Sistema" | "Système" | "Systeem") {
            builder.firmware(value);
        }
    }
}

/// The page has the total, the functions that print, those that send, and last the large and two-sided pages.
fn read_counters(groups: &[RowGroup], builder: &mut ReadingBuilder) {
    let Some((first, rest)) = groups.split_first() else { return };
    let Some((label, value)) = first.rows.first() else { return };
    let Some(total) = number(value) else { return };
    let printing = printing_groups(rest, total);
    if printing.is_empty() && !contains_any(label, labels::TOTAL_WORDS) {
        return;
    }

    builder.count(TOTAL, Some(total));
    read_printing_groups(printing, total, builder);

    let later = &rest[printing.len()..];
    builder.count(SCANS, scans(later));

    // Paper sizes have the same names in every language, and two-sided pages are the only other row beside them.
    let is_large = |label: &str| contains_any(label, "a3|dlt");
    let rows = || later.iter().flat_map(|group| &group.rows);
    builder.count(LARGE, rows().find(|(label, _)| is_large(label)).and_then(|(_, value)| number(value)));

    let beside_large = later.iter().find_map(|group| match &group.rows[..] {
        [(size, _), other] if is_large(size) => Some(other),
        _ => None,
    });
    let two_sided = rows().find(|(label, _)| contains_any(label, labels::TWO_SIDED)).or(beside_large);
    builder.count(DUPLEX, two_sided.and_then(|(_, value)| number(value)));
}

/// The leading groups that add up to the total, or none. They include a function that has printed nothing.
fn printing_groups(groups: &[RowGroup], total: u64) -> &[RowGroup] {
    let mut sum = 0;
    let mut length = 0;
    for group in groups {
        let prints = matches!(group.section, Some(Section::Copier | Section::Printer | Section::Fax));
        match group.sum() {
            Some(pages) if sum < total || (prints && pages == 0) => {
                sum += pages;
                length += 1;
            }
            Some(_) | None => break,
        }
    }

    if sum == total { &groups[..length] } else { &[] }
}

fn read_printing_groups(groups: &[RowGroup], total: u64, builder: &mut ReadingBuilder) {
    for (counter, section) in [(COPIES, Section::Copier), (PRINTS, Section::Printer), (FAXES, Section::Fax)] {
        let of_section = groups.iter().filter(|group| group.section == Some(section));
        builder.count(counter, of_section.filter_map(RowGroup::sum).reduce(u64::saturating_add));
    }

    // Colour is the rest, so the black row of every function must be known.
    let mono: Option<u64> = groups.iter().map(RowGroup::black_pages).sum();
    if let Some(mono) = mono.filter(|_| !groups.is_empty()) {
        let has_color = groups.iter().any(|group| group.rows.len() > 1);
        builder.count(MONO, Some(mono));
        builder.count(COLOR, has_color.then_some(total - mono));
    }
}

/// The sum of the scanner's group. If the headings are in an unknown language, that is the group that equals
/// everything sent, either alone or together with the faxes sent, which are listed between the two.
fn scans(groups: &[RowGroup]) -> Option<u64> {
    if let Some(scanner) = groups.iter().find(|group| group.section == Some(Section::Scanner)) {
        return scanner.sum();
    }

    (0..groups.len()).find_map(|at| {
        let sum = |offset: usize| groups.get(at + offset)?.sum();
        let sent = sum(0).filter(|sent| *sent > 0)?;
        let next = sum(1)?;

        let has_colors = groups[at + 1].rows.len() > 1;
        if has_colors {
            Some(next).filter(|next| *next == sent)
        } else {
            sum(2).filter(|last| next + last == sent)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_counter_page(rows: &str) -> ReadingBuilder {
        let text = format!(
            "<div id=logo><h1><img alt=RICOH></h1><h2 id=modelName>MP C300</h2></div><table>{rows}</table>"
        );
        let mut builder = ReadingBuilder::default();
        read(&[EwsPage { spec_index: 0, path: "/c".into(), text }], &mut builder);
        builder
    }

    fn row(label: &str, value: u32) -> String {
        format!("<tr class=staticProp><td></td><td>{label}</td><td>:</td><td>{value}</td><td></td></tr>")
    }

    #[test]
    fn ricoh_web_counter_sections_that_add_up_to_the_total_are_read() {
        let rows = [
            row("Total", 150),
            "<tr><td>Copier</td></tr>".into(),
            row("Black &amp; White", 20),
            row("Full Color", 30),
            "<tr><td>Printer</td></tr>".into(),
            row("Black &amp; White", 60),
            row("Full Color", 35),
            "<tr><td>Fax</td></tr>".into(),
            row("Black &amp; White", 5),
            "<tr><td>Send/TX Total</td></tr>".into(),
            row("Black &amp; White", 900),
        ];

        let reading = read_counter_page(&rows.concat()).reading;
        let counters = reading.counters;
        assert_eq!((counters.total, counters.mono, counters.color), (Some(150), Some(85), Some(65)));
        assert_eq!((counters.copies, counters.prints, counters.faxes), (Some(50), Some(95), Some(5)));
        assert_eq!(
            (reading.facts.vendor.as_deref(), reading.facts.model.as_deref()),
            (Some("Ricoh"), Some("MP C300"))
        );
    }

    #[test]
    fn ricoh_web_page_yields_scan_large_and_duplex_counters_in_any_language() {
        let spanish =
            ["Total", "Impresora", "Enviar/TX Total", "Transmisión por fax", "Envío por escáner", "Dúplex"];
        let german = ["Gesamt", "Drucker", "Senden/TX Gesamt", "Faxübertragung", "Scanner senden", "Duplex"];
        let greek = ["Σύνολο", "Εκτυπωτής", "Αποστολή", "Μετάδοση φαξ", "Σαρωτής", "Διπλής όψης"];
        for [total, printer, sent, faxed, scanned, two_sided] in [spanish, german, greek] {
            let heading = |text: &str| format!("<tr><td>{text}</td></tr>");
            let rows = [
                [row(total, 150), heading(printer), row("K", 100), row("C", 50)].concat(),
                [heading(sent), row("K", 47), row("C", 30), heading(faxed), row(total, 7)].concat(),
                [heading(scanned), row("K", 40), row("C", 30)].concat(),
                [heading("…"), row("A3/DLT", 11), row(two_sided, 60)].concat(),
            ];

            let counters = read_counter_page(&rows.concat()).reading.counters;
            let found = [counters.total, counters.scans, counters.large, counters.duplex];
            assert_eq!(found, [150, 70, 11, 60].map(Some), "{total}");
        }
    }

    #[test]
    fn ricoh_row_with_an_unknown_label_is_not_taken_for_colour() {
        let split = |fax_label: &str, color: u32| {
            let printer =
                [row("Noir et blanc", 100), row("Pleine couleur", color), row("Monochrome", 0)].concat();
            let rows = [row("Total", 105 + color), "<tr><td>Imprimante".into(), printer];
            let page = format!("{}<tr><td>Fax{}", rows.concat(), row(fax_label, 5));
            let counters = read_counter_page(&page).reading.counters;
            (counters.mono, counters.color)
        };

        assert_eq!(split("N&amp;B", 30), (Some(105), Some(30)));
        assert_eq!(split("N&amp;B", 0), (Some(105), Some(0)));
        assert_eq!(split("Pages", 30), (None, None));
    }

    #[test]
    fn ricoh_web_counter_sections_that_do_not_add_up_to_the_total_are_left_out() {
        let rows = [row("Total", 150), "<tr><td>Copier</td></tr>".into(), row("Black", 20)];
        let counters = read_counter_page(&rows.concat()).reading.counters;
        assert_eq!((counters.total, counters.copies, counters.mono), (Some(150), None, None));
    }
}
