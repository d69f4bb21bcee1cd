//! Parser for Epson's PRESENTATION pages.

use quire_proto::address::Mac;
use quire_proto::reading::SupplyKind;
use scraper::{ElementRef, Html};

use super::labels::{self, contains_any};
use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, MONO, PageSupply, ReadingBuilder, SCANS,
    TOTAL,
};
use super::{color_of_code, html, number};

pub(super) static PRESENTATION: EwsParser = EwsParser {
    id: "epson",
    brands: &["Epson"],
    pages: &[
        EwsPageSpec::plain(&["/PRESENTATION/HTML/TOP/PRTINFO.HTML"]),
        EwsPageSpec::plain(&["/PRESENTATION/ADVANCED/INFO_PRTINFO/TOP"]),
        EwsPageSpec::plain(&["/PRESENTATION/ADVANCED/INFO_MENTINFO/TOP"]),
    ],
    parse: read,
};

/// The page that has the counters.
const MAINTENANCE_PAGE: usize = 2;

/// Height of a full ink tank in pixels, in every captured layout that draws levels as images.
const FULL_TANK_PIXELS: u64 = 50;

/// True for a page that describes a printer: one with ink tanks, or a list authored by Epson. Shops mention
/// Epson too, and its login page says nothing about the device.
fn is_epson_page(document: &Html) -> bool {
    let has = |selector: &str| !html::select_all(document, selector).is_empty();
    has(".inksection li.tank") || has("meta[name='Author'][content*='EPSON']") && has("li.tank, dl")
}

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let document = html::document(&page.text);
        if !is_epson_page(&document) {
            continue;
        }

        builder.set_source(&page.path);
        if page.text.contains("EPSON") {
            builder.vendor("Epson");
            if let Some(title) = html::first_text(&document, "title") {
                builder.model(&title);
            }
        }

        match page.spec_index {
            0 => read_status(&document, builder),
            _ => read_lists(&document, builder),
        }
        if page.spec_index == MAINTENANCE_PAGE && builder.reading.counters.total.is_none() {
            read_by_position(&document, builder);
        }
    }
}

fn read_status(document: &Html, builder: &mut ReadingBuilder) {
    // Older models have the status beside an icon.
    for selector in ["#PRT_STATUS li", "img[src*='/Sts_'] + span"] {
        builder.display(&html::first_text(document, selector).unwrap_or_default());
    }

    for row in html::select_all(document, "#info-network tr, #info-main tr") {
        let cells = html::select_below(row, "td");
        if let [label, value] = cells.as_slice() {
            read_pair(&html::clean_label(&html::text(*label)), &html::text(*value), builder);
        }
    }

    for tank in html::select_all(document, "li.tank") {
        read_tank(tank, builder);
    }
}

fn read_tank(tank: ElementRef<'_>, builder: &mut ReadingBuilder) {
    if !html::select_below(tank, ".mbicn").is_empty() {
        // The bar of a maintenance box may show either what is used or what is left, so it is not taken as a level.
        let kind = SupplyKind::WasteToner;
        builder.supply(PageSupply { name: "Maintenance Box", kind, color: None, percent: None, state: None });
        return;
    }

    let Some(code) = html::select_below(tank, ".clrname").first().map(|name| html::text(*name)) else {
        return;
    };

    let percent = percent_from_image(tank).or_else(|| percent_from_gradient(tank));

    let color = color_of_code(&code);
    builder.supply(PageSupply { name: &code, kind: SupplyKind::Ink, color, percent, state: None });
}

fn percent_from_image(tank: ElementRef<'_>) -> Option<u8> {
    let bar = *html::select_below(tank, "img.color").first()?;
    let height = bar.value().attr("height")?.trim_end_matches("px").parse::<u64>().ok()?;
    if height > FULL_TANK_PIXELS {
        return None;
    }

    u8::try_from(height * 100 / FULL_TANK_PIXELS).ok()
}

fn percent_from_gradient(tank: ElementRef<'_>) -> Option<u8> {
    let bar = *html::select_below(tank, "[style*='gradient']").first()?;
    parse_gradient(bar.value().attr("style")?)
}

/// `linear-gradient(to top, #000000 0%, #000000 34%, #FFFFFF 34%, #FFFFFF 100%)` is 34 %.
fn parse_gradient(style: &str) -> Option<u8> {
    let inside = style.split_once("to top,")?.1.split_once(')')?.0;
    let stops: Vec<(&str, u8)> = inside
        .split(',')
        .filter_map(|stop| stop.trim().rsplit_once(' '))
        .filter_map(|(color, at)| Some((color, at.strip_suffix('%')?.parse().ok()?)))
        .collect();

    let [(ink, 0), (ink_end, level), (paper, paper_start), (_, 100)] = stops.as_slice() else { return None };
    (ink == ink_end && ink != paper && level == paper_start && *level <= 100).then_some(*level)
}

fn read_pair(label: &str, value: &str, builder: &mut ReadingBuilder) {
    match label {
        "Device Name" | "Printer Name" | "Product Name" => builder.name(value),
        "Serial Number" | "Serial No." => builder.serial(value),
        "Firmware" | "Firmware Version" => builder.firmware(value),
        _ => {}
    }

    // The label is in the panel's language, so a MAC address is recognised by its format.
    let looks_like_mac = value.len() == 17 && value.bytes().filter(|b| matches!(b, b':' | b'-')).count() == 5;
    if looks_like_mac && value.parse::<Mac>().is_ok() {
        builder.mac(value);
    }
}

fn read_lists(document: &Html, builder: &mut ReadingBuilder) {
    let pairs = html::pairs(document);
    for (label, value) in &pairs {
        read_pair(label, value, builder);
    }

    let count = |label: &str| {
        pairs.iter().find(|(known, _)| known.eq_ignore_ascii_case(label)).and_then(|(_, value)| number(value))
    };
    let count_of_any = |labels: &[&str]| labels.iter().find_map(|label| count(label));
    builder.count(TOTAL, count("Total Number of Pages"));
    builder.count(MONO, count_of_any(&["Total Number of B&W Pages", "Number of B&W Pages", "B&W Pages"]));
    builder
        .count(COLOR, count_of_any(&["Total Number of Color Pages", "Number of Color Pages", "Color Pages"]));

    // A sum needs both of its parts. Prints are not summed at all, because the page splits them in ways that do not
    // add up to the total.
    let sum_of =
        |function: &str| Some(count(&format!("B&W {function}"))? + count(&format!("Color {function}"))?);
    builder.count(COPIES, sum_of("Copy"));
    builder.count(FAXES, sum_of("Fax"));
    builder.count(SCANS, sum_of("Scan"));

    // If several labels say two-sided, they are parts of a count, or count scans.
    let mut two_sided = pairs.iter().filter(|(label, _)| contains_any(label, labels::TWO_SIDED));
    if let Some((label, value)) = two_sided.next()
        && two_sided.next().is_none()
    {
        builder.count(DUPLEX, number(value).filter(|_| !contains_any(label, labels::SCAN)));
    }
}

/// Reads counters by position, for pages that are not in English. The first number is the total if a later
/// list adds up to it. The list by function exceeds the total by the number of scans. It comes in pairs of
/// black and colour: copied, faxed (if the device can fax), scanned, then printed.
fn read_by_position(document: &Html, builder: &mut ReadingBuilder) {
    let mut lists = html::select_all(document, "dl").into_iter().filter_map(numbers);
    let first = lists.next().and_then(|list| list.first().copied());
    let Some(total) = first.filter(|total| *total > 0) else { return };

    for list in lists.filter(|list| list.len() > 1) {
        let sum: u64 = list.iter().sum();
        let pair_sum = |index: usize| list.chunks_exact(2).nth(index).map(|pair| pair.iter().sum::<u64>());
        let scans_at = |index: usize| pair_sum(index).filter(|scans| *scans > 0 && sum - scans == total);
        let scans_without_fax = scans_at(1);
        let scans_with_fax = scans_at(2);
        let scans = scans_without_fax.or(scans_with_fax);
        if sum != total && scans.is_none() {
            continue;
        }

        builder.count(TOTAL, Some(total));
        // If both pairs fit, it is unknown which of them counts the scans.
        if scans_without_fax.is_some() != scans_with_fax.is_some() {
            builder.count(COPIES, pair_sum(0));
            builder.count(FAXES, scans_with_fax.and(pair_sum(1)));
            builder.count(SCANS, scans);
        }
    }
}

/// The values of a list, if all of them are numbers.
fn numbers(list: ElementRef<'_>) -> Option<Vec<u64>> {
    let values = html::select_below(list, "dd").into_iter().map(|value| number(&html::text(value)));
    values.collect::<Option<Vec<u64>>>().filter(|values| !values.is_empty())
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Counters;

    use super::*;

    /// Reads a maintenance page with the captured layout, but with German labels.
    fn read_german_page(total: u64, functions: &[u64]) -> Counters {
        let list = |values: &[u64]| {
            let rows =
                values.iter().map(|value| format!("<dt>Seiten&nbsp;:</dt><dd><div>{value}</div></dd>"));
            format!("<dl class=values>{}</dl>", rows.collect::<String>())
        };
        let text = format!(
            "<meta name=Author content='SEIKO EPSON'><dl><dt>Erster Druck&nbsp;:</dt><dd>2021-11-28</dd></dl>\
             <fieldset><legend>Druckinformationen</legend>{}</fieldset>{}",
            list(&[total]),
            list(functions)
        );

        let mut builder = ReadingBuilder::default();
        read(&[EwsPage { spec_index: MAINTENANCE_PAGE, path: "/m".into(), text }], &mut builder);
        builder.reading.counters
    }

    #[test]
    fn epson_web_counters_in_any_language_are_read_only_if_they_add_up() {
        let parts = |counters: &Counters| (counters.total, counters.copies, counters.faxes, counters.scans);

        let whole = read_german_page(1089, &[38, 27, 1, 2, 74, 351, 233, 776, 0, 12]);
        assert_eq!(parts(&whole), (Some(1089), Some(65), Some(3), Some(425)));

        let without_fax = read_german_page(1086, &[38, 27, 74, 351, 233, 776, 0, 12]);
        assert_eq!(parts(&without_fax), (Some(1086), Some(65), None, Some(425)));

        let by_colour = read_german_page(1089, &[300, 789]);
        assert_eq!(parts(&by_colour), (Some(1089), None, None, None));

        let undecided = read_german_page(30, &[10, 0, 5, 5, 10, 0, 10, 0]);
        assert_eq!(parts(&undecided), (Some(30), None, None, None));

        assert!(read_german_page(1088, &[38, 27, 1, 2, 74, 351, 233, 776, 0, 12]).is_empty());
        assert!(read_german_page(0, &[0, 0, 0, 0, 0, 0]).is_empty());
    }

    #[test]
    fn epson_web_page_css_gradient_gives_the_ink_level() {
        let drawn = "background:linear-gradient(to top, #000000 0%, #000000 34%, #FFFFFF 34%, #FFFFFF 100%);";
        assert_eq!(parse_gradient(drawn), Some(34));
        assert_eq!(parse_gradient("background:linear-gradient(to top, #000 0%, #FFF 100%)"), None);
        assert_eq!(parse_gradient("to top,"), None);
    }
}
