//! Parser for Brother's maintenance information (CSV) and the toner bars of its status page.
//!
//! Fuji Xerox DocuPrint M115/P115 and some Dell models serve the same pages.

use quire_proto::reading::SupplyKind;

use super::{COLOR, COPIES, FAXES, MONO, PRINTS, SCANS, TOTAL};
use super::{EwsPage, EwsPageSpec, EwsParser, PageSupply, ReadingBuilder, html, number};
use crate::mib::supply::{color_word, kind_of_name};

pub(super) static MAINTENANCE: EwsParser = EwsParser {
    id: "brother",
    brands: &["Brother", "Fuji Xerox", "Dell"],
    pages: &[EwsPageSpec::plain(&["/etc/mnt_info.csv"]), EwsPageSpec::plain(&["/general/status.html"])],
    parse: read,
};

fn read(sheets: &[EwsPage], draft: &mut ReadingBuilder) {
    for sheet in sheets {
        draft.set_source(&sheet.path);
        match sheet.spec_index {
            0 => read_csv(&sheet.text, draft),
            _ => read_bars(&sheet.text, draft),
        }
    }
}

/// A line of headers and a line of values, both with a comma too many at the end.
fn read_csv(text: &str, draft: &mut ReadingBuilder) {
    let mut reader = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
    let Ok(headers) = reader.headers().cloned() else { return };
    let Some(Ok(values)) = reader.records().next() else { return };
    let columns: Vec<(&str, &str)> =
        headers.iter().zip(values.iter()).map(|(header, value)| (header.trim(), value.trim())).collect();
    let value = |name: &str| columns.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| value);
    let model = value("Model Name");
    if model.is_empty() {
        return;
    }
    draft.model(model);
    draft.serial(value("Serial No."));
    draft.name(value("Node Name"));
    draft.location(value("Location"));
    draft.firmware(value("Main Firmware Version"));
    let total = number(value("Page Counter"));
    draft.count(TOTAL, total);
    // These headers repeat for each function; the first pair splits the page counter.
    let split = number(value("B&W")).zip(number(value("Color")).or(number(value("Colour"))));
    if let Some((mono, color)) = split.filter(|(mono, color)| Some(mono + color) == total) {
        draft.count(MONO, Some(mono));
        draft.count(COLOR, Some(color));
    }
    for (counter, header) in [(PRINTS, "Print"), (COPIES, "Copy"), (FAXES, "Fax")] {
        draft.count(counter, number(value(header)).filter(|part| Some(*part) <= total));
    }
    let scanned =
        columns.iter().filter(|(header, _)| ["ADF", "ADF(SX)", "ADF(DX)", "Flatbed"].contains(header));
    draft.count(SCANS, scanned.filter_map(|(_, value)| number(value)).reduce(u64::saturating_add));
    for (header, value) in &columns {
        // `% of Life Remaining(Drum Unit)`: 61.00 here, 40 there.
        let part = header.strip_prefix("% of Life Remaining(").and_then(|rest| rest.strip_suffix(')'));
        let percent = value.split('.').next().and_then(|whole| whole.parse().ok());
        if let (Some(name), Some(percent)) = (part, percent) {
            let kind = kind_of_name(None, None, &name.to_lowercase());
            // A device with one toner is a black one.
            let color = color_word(name).or((name == "Toner").then_some("black"));
            draft.supply(PageSupply { name, kind, color, percent: Some(percent), state: None });
        }
    }
}

/// Bars of toner: colour models draw 11 pixels for a full one, some 56; one bar of black 100.
fn read_bars(text: &str, draft: &mut ReadingBuilder) {
    let document = html::document(text);
    // Others name a model there, too.
    if html::select_all(&document, "img.tonerremain").is_empty() {
        return;
    }
    if let Some(model) = html::first_text(&document, "#modelName h1, div#modelName") {
        draft.model(&model);
    }
    // What the CSV said is finer.
    if !draft.reading.supplies.is_empty() {
        return;
    }
    let bars = |table: &str| {
        let images = html::select_all(&document, &format!("{table} img.tonerremain"));
        let bars = images.iter().filter_map(|image| {
            let color = color_word(image.value().attr("alt")?);
            Some((color, image.value().attr("height")?.trim_end_matches("px").parse::<u32>().ok()?))
        });
        bars.collect::<Vec<(Option<&str>, u32)>>()
    };
    let mono = bars("#inkLevelMono");
    let (bars, full) = match mono.is_empty() {
        false => (mono, 100),
        true => {
            let bars = bars("#inkLevel");
            let tallest = bars.iter().map(|(_, height)| *height).max().unwrap_or(0);
            (bars, if tallest <= 11 { 11 } else { 56 })
        }
    };
    for (color, height) in bars.into_iter().filter(|(_, height)| *height <= full) {
        let percent = u8::try_from(height * 100 / full).ok();
        let color = color.or((full == 100).then_some("black"));
        let name = format!("{} toner", color.unwrap_or("unnamed"));
        draft.supply(PageSupply { name: &name, kind: SupplyKind::Toner, color, percent, state: None });
    }
}
