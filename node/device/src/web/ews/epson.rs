//! Parser for Epson's PRESENTATION pages. `usage` reads their counters.

mod usage;

use quire_proto::address::Mac;
use quire_proto::reading::SupplyKind;
use scraper::{ElementRef, Html};

use super::labels::{self, contains_any};
use super::{EwsPage, EwsPageSpec, EwsParser, PageSupply, ReadingBuilder, color_of_code, html};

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

        if page.spec_index == 0 {
            read_status(&document, builder);
        } else {
            for (label, value) in html::pairs(&document) {
                read_pair(&label, &value, builder);
            }
        }

        // Both the basic and the advanced status page may show the inks.
        if builder.reading.supplies.is_empty() {
            for tank in html::select_all(&document, "li.tank") {
                read_tank(tank, builder);
            }
            if builder.has_only_black(SupplyKind::Ink) {
                builder.black_only();
            }
        }
        if page.spec_index == MAINTENANCE_PAGE {
            usage::read(&document, builder);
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

/// `linear-gradient(to top, #000000 0%, #000000 34%, #FFFFFF 34%, #FFFFFF 100%)` is 34 %. Some models draw a dark edge
/// above the ink, with two more stops.
fn parse_gradient(style: &str) -> Option<u8> {
    let inside = style.split_once("to top,")?.1.split_once(')')?.0;
    let stops: Vec<(&str, u8)> = inside
        .split(',')
        .filter_map(|stop| stop.trim().rsplit_once(' '))
        .filter_map(|(color, at)| Some((color, at.strip_suffix('%')?.parse().ok()?)))
        .collect();

    let [(ink, 0), (ink_end, level), (_, above_ink), .., (paper, 100)] = stops.as_slice() else {
        return None;
    };
    (ink == ink_end && ink != paper && level == above_ink && *level <= 100).then_some(*level)
}

fn read_pair(label: &str, value: &str, builder: &mut ReadingBuilder) {
    if matches!(label, "Device Name" | "Printer Name" | "Product Name") {
        builder.name(value);
    } else if contains_any(label, labels::SERIAL) {
        builder.serial(value);
    } else if contains_any(label, labels::FIRMWARE) {
        builder.firmware(value);
    }

    // The label is in the panel's language, so a MAC address is recognised by its format.
    let looks_like_mac = value.len() == 17 && value.bytes().filter(|b| matches!(b, b':' | b'-')).count() == 5;
    if looks_like_mac && value.parse::<Mac>().is_ok() {
        builder.mac(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epson_web_page_css_gradient_gives_the_ink_level() {
        let drawn = "background:linear-gradient(to top, #000000 0%, #000000 34%, #FFFFFF 34%, #FFFFFF 100%);";
        assert_eq!(parse_gradient(drawn), Some(34));
        let with_edge = "(to top, #FF0 0%, #FF0 39%, #000 39%, #CCC 41%, #CCC 41%, #CCC 100%)";
        assert_eq!(parse_gradient(with_edge), Some(39));
        assert_eq!(parse_gradient("background:linear-gradient(to top, #000 0%, #FFF 100%)"), None);
        assert_eq!(parse_gradient("to top,"), None);
    }
}
