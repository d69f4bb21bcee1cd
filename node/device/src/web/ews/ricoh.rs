//! Parser for Ricoh's Web Image Monitor (also Savin, Lanier, Gestetner, NRG and Nashuatec).
//!
//! Without cookies, every page is an error page with status 200. That error page was captured. The layout of
//! the counter rows (blank, label, colon, value) is known from public software. Newer models continue each row with
//! its sheets by paper size, which are not read.

use scraper::{ElementRef, Html, Node};

use super::labels::{self, contains_any};
use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, LARGE, MONO, PRINTS, ReadingBuilder,
    SCANS, TOTAL, html, number,
};
use crate::mib::vendor::VENDORS;
use crate::web::merge::is_split_of;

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
    fn prints(&self) -> bool {
        matches!(self.section, Some(Section::Copier | Section::Printer | Section::Fax))
    }

    /// The rows by colour mode, without a subtotal and the rows by paper size, which repeat their pages.
    fn modes(&self) -> Vec<&(String, String)> {
        let is_size = |label: &str| contains_any(label, labels::PAPER_SIZE);
        let is_mode =
            |label: &str| contains_any(label, labels::COLOURED) || labels::color_mode(label).is_some();
        let has_sizes = self.rows.iter().any(|(label, _)| is_size(label));
        let has_modes = self.rows.iter().any(|(label, _)| is_mode(label));

        let repeats = |label: &str| {
            has_modes && !is_mode(label) && (has_sizes || contains_any(label, labels::TOTAL_WORDS))
        };
        self.rows.iter().filter(|(label, _)| !repeats(label)).collect()
    }

    fn sum(&self) -> Option<u64> {
        self.modes().iter().map(|(_, value)| number(value)).sum()
    }

    /// `None` if the group has pages, and not exactly one row is labelled black.
    fn black_pages(&self) -> Option<u64> {
        let mut black = self.rows.iter().filter(|(label, _)| is_black(label));
        match (black.next(), black.next()) {
            (Some((_, value)), None) => number(value),
            (_, _) => self.sum().filter(|pages| *pages == 0),
        }
    }
}

fn is_black(label: &str) -> bool {
    contains_any(label, labels::BLACK) && !contains_any(label, labels::COLOURED)
}

/// Paper sizes have the same names in every language.
fn is_large(label: &str) -> bool {
    contains_any(label, "a3|dlt")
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

/// The texts of the cells before and after the first colon. A row with a further label before them has only counts
/// by paper size.
fn label_and_value(row: ElementRef<'_>) -> Option<(String, String)> {
    let cells: Vec<String> = html::select_below(row, "td").into_iter().map(html::text).collect();
    let colon = cells.iter().position(|cell| cell == ":")?;
    let (label, before) = cells[..colon].split_last()?;
    let value = cells.get(colon + 1)?;

    let is_by_size = contains_any(label, labels::PAPER_SIZE) && before.iter().any(|cell| !cell.is_empty());
    (!is_by_size).then(|| (label.clone(), value.clone()))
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
            0 => {
                let has_sizes = document.root_element().text().filter(|text| text.contains("A3")).count() > 1;
                read_counters(&groups, has_sizes, builder);
            }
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
fn read_counters(groups: &[RowGroup], has_sizes: bool, builder: &mut ReadingBuilder) {
    let Some((first, rest)) = groups.split_first() else { return };
    let Some((label, value)) = first.rows.first() else { return };
    let total = number(value);

    let (printing, later) = split_at_functions(rest, total);
    if (printing.is_empty() || total.is_none()) && !contains_any(label, labels::TOTAL_WORDS) {
        return;
    }

    builder.count(TOTAL, total);
    read_printing_groups(printing, builder);
    builder.count(SCANS, scans(later));

    // A size among rows by colour mode has only the pages of one mode.
    let other_functions =
        later.iter().filter(|group| !group.rows.iter().any(|(label, _)| is_black(label)) || !has_sizes);
    let rows = || other_functions.clone().flat_map(|group| &group.rows);
    let large = rows().find(|(label, _)| is_large(label)).and_then(|(_, value)| number(value));
    builder.count_marked(LARGE, large, has_sizes.then_some("other-functions"));

    // Two-sided pages are the only other row beside the large ones.
    let beside_large = later.iter().find_map(|group| match &group.rows[..] {
        [(size, _), other] if is_large(size) => Some(other),
        _ => None,
    });
    let two_sided = rows().find(|(label, _)| contains_any(label, labels::TWO_SIDED)).or(beside_large);
    builder.count(DUPLEX, two_sided.and_then(|(_, value)| number(value)));
}

/// The groups of the functions that print, and those after them. The total's own breakdown may come before both.
fn split_at_functions(groups: &[RowGroup], total: Option<u64>) -> (&[RowGroup], &[RowGroup]) {
    let first_known =
        groups.iter().position(|group| group.section.is_some()).filter(|at| groups[*at].prints());
    let headed = &groups[first_known.unwrap_or(0)..];
    for candidates in [headed, groups] {
        let length = total.map_or(0, |total| printing_groups(candidates, total).len());
        if length > 0 {
            return candidates.split_at(length);
        }
    }

    // Without an exact sum, the headings decide. They repeat further down, for coverage.
    let is_new = |at: &usize| {
        headed[*at].prints() && headed[..*at].iter().all(|group| group.section != headed[*at].section)
    };
    let (printing, later) = headed.split_at((0..headed.len()).take_while(is_new).count());
    let sum: Option<u64> = printing.iter().map(RowGroup::sum).sum();
    let fits = sum.zip(total).is_none_or(|(sum, total)| is_split_of(sum, total));
    if fits { (printing, later) } else { (&[], groups) }
}

/// The leading groups that add up to the total, or none. They include a function that has printed nothing.
fn printing_groups(groups: &[RowGroup], total: u64) -> &[RowGroup] {
    let mut sum = 0;
    let mut length = 0;
    for group in groups {
        match group.sum() {
            Some(pages) if sum < total || (group.prints() && pages == 0) => {
                sum += pages;
                length += 1;
            }
            Some(_) | None => break,
        }
    }

    if sum == total { &groups[..length] } else { &[] }
}

fn read_printing_groups(groups: &[RowGroup], builder: &mut ReadingBuilder) {
    for (counter, section) in [(COPIES, Section::Copier), (PRINTS, Section::Printer), (FAXES, Section::Fax)] {
        let of_section = groups.iter().filter(|group| group.section == Some(section));
        builder.count(counter, of_section.filter_map(RowGroup::sum).reduce(u64::saturating_add));
    }

    // Colour is the rest, so the black row of every function must be known.
    let mono: Option<u64> = groups.iter().map(RowGroup::black_pages).sum();
    if let Some(mono) = mono.filter(|_| !groups.is_empty()) {
        let has_color = groups.iter().any(|group| group.modes().len() > 1);
        let all: Option<u64> = groups.iter().map(RowGroup::sum).sum();
        builder.count(MONO, Some(mono));
        builder.count(COLOR, all.filter(|_| has_color).and_then(|all| all.checked_sub(mono)));

        // The fax of a colour model is black, too.
        let has_printer = groups.iter().any(|group| group.section == Some(Section::Printer));
        if has_printer && groups.iter().flat_map(RowGroup::modes).all(|(label, _)| is_black(label)) {
            builder.black_only();
        }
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
