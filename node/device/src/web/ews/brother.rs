//! Parser for Brother's maintenance information (CSV) and the toner bars of its status page.
//!
//! Fuji Xerox DocuPrint M115/P115 and some Dell models serve the same pages.

use quire_proto::reading::SupplyKind;

use super::labels::{self, contains_any};
use super::{COLOR, COPIES, DUPLEX, FAXES, MONO, PRINTS, SCANS, TOTAL};
use super::{EwsPage, EwsPageSpec, EwsParser, PageSupply, ReadingBuilder, html, number};
use crate::mib::supply::color_word;

pub(super) static MAINTENANCE: EwsParser = EwsParser {
    id: "brother",
    brands: &["Brother", "Fuji Xerox", "Dell"],
    pages: &[EwsPageSpec::plain(&["/etc/mnt_info.csv"]), EwsPageSpec::plain(&["/general/status.html"])],
    parse: read,
};

fn read(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        builder.set_source(&page.path);
        match page.spec_index {
            0 => read_csv(&page.text, builder),
            _ => read_bars(&page.text, builder),
        }
    }
}

/// The CSV is a line of headers and a line of values, both with a trailing comma. The headers may be translated.
fn read_csv(text: &str, builder: &mut ReadingBuilder) {
    let mut reader = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
    let Ok(headers) = reader.headers().cloned() else { return };
    let Some(Ok(values)) = reader.records().next() else { return };
    let columns: Vec<(&str, &str)> =
        headers.iter().zip(values.iter()).map(|(header, value)| (header.trim(), value.trim())).collect();
    let value =
        |name: &str| columns.iter().find(|(header, _)| *header == name).map_or("", |(_, value)| value);

    let value_by = |words: &str| {
        columns.iter().find(|(header, _)| contains_any(header, words)).map_or("", |(_, value)| value)
    };

    // Any web page may have one of these words in its first line.
    let model = value_by(labels::MODEL);
    let serial = value_by(labels::SERIAL);
    let total = number(value("Page Counter")).or_else(|| number(value_by(labels::PAGE_COUNT)));
    let is_markup = columns.iter().any(|(header, _)| header.contains('<'));
    if model.is_empty() || is_markup || serial.is_empty() && total.is_none() {
        return;
    }

    builder.model(model);
    builder.serial(serial);
    builder.name(value("Node Name"));
    builder.location(value("Location"));
    builder.firmware(value_by(labels::FIRMWARE));

    builder.count(TOTAL, total);
    // These headers repeat for each function; the pair that adds up to the page counter splits it.
    let counts: Vec<(&str, u64)> =
        columns.iter().filter_map(|(header, value)| Some((*header, number(value)?))).collect();
    if let Some((mono, color)) = total.and_then(|total| labels::find_split(&counts, total)) {
        builder.count(MONO, Some(mono));
        builder.count(COLOR, Some(color));
    }

    for (counter, header) in [(PRINTS, "Print"), (COPIES, "Copy"), (FAXES, "Fax")] {
        builder.count(counter, number(value(header)).filter(|part| total.is_none_or(|total| *part <= total)));
    }
    builder.count(SCANS, scans(&counts));
    builder.count(DUPLEX, total.and_then(|total| duplex(&counts, total)));

    for (header, value) in &columns {
        read_supply_column(header, value, builder);
    }
}

/// The pages from the document feeder plus those from the glass; `None` if there may be further ones.
fn scans(counts: &[(&str, u64)]) -> Option<u64> {
    let is_flatbed = |header: &str| contains_any(header, labels::FLATBED);
    let counts = counts.iter().copied().filter(|(header, _)| !contains_any(header, labels::JAM));
    let (parts, others): (Vec<_>, Vec<_>) =
        counts.partition(|(header, _)| header.starts_with("ADF") || is_flatbed(header));
    let sum = parts.iter().map(|(_, count)| *count).reduce(u64::saturating_add)?;

    let has_flatbed = parts.iter().any(|(header, _)| is_flatbed(header));
    let has_feeder = parts.iter().any(|(header, _)| !is_flatbed(header));
    // The scan function has a count of its own, which leaves out the pages that were copied or faxed.
    let is_scan_function = |header: &str| {
        matches!(header, "Scan Page Count" | "Scan Count")
            || has_feeder && has_flatbed && !contains_any(header, labels::TWO_SIDED)
    };
    // Any other column of scans is a part that is missing here, unless it is the total.
    let is_unknown_part = |&(header, count): &(&str, u64)| {
        let is_included = count == 0 || count == sum || count < sum && is_scan_function(header);
        contains_any(header, labels::SCAN) && !is_included
    };
    // In another language, the glass may have a name that is not listed.
    let is_english = others.iter().any(|(header, _)| *header == "Page Counter");

    (!others.iter().any(is_unknown_part) && (is_english || has_flatbed)).then_some(sum)
}

/// The two-sided pages of all functions. Their column is named as a total, or follows one that repeats the total.
fn duplex(counts: &[(&str, u64)], total: u64) -> Option<u64> {
    let is_duplex = |&(header, count): &(&str, u64)| {
        let parts = [labels::JAM, labels::SCAN, labels::BLACK, labels::COLOURED, "adf"];
        let is_part = parts.into_iter().any(|words| contains_any(header, words));
        contains_any(header, labels::TWO_SIDED) && !is_part && count <= total
    };

    let named = counts.iter().find(|column| is_duplex(column) && contains_any(column.0, labels::TOTAL_WORDS));
    let after_total = || counts.windows(2).find(|pair| pair[0].1 == total && is_duplex(&pair[1]));
    named.map(|column| column.1).or_else(|| after_total().map(|pair| pair[1].1))
}

/// Adds a supply for a column such as `% of Life Remaining(Drum Unit)`. Some models write `61.00`, others `40`.
fn read_supply_column(header: &str, value: &str, builder: &mut ReadingBuilder) {
    let Some((meaning, name)) = header.strip_suffix(')').and_then(|rest| rest.split_once('(')) else {
        return;
    };
    let Some(percent) = value.split(['.', ',']).next().and_then(|whole| whole.parse::<u8>().ok()) else {
        return;
    };

    // In another language, the percentage of a known part is taken for its remaining life.
    let kind = labels::supply_kind(name);
    if meaning != "% of Life Remaining" && !(meaning.contains('%') && kind != SupplyKind::Other) {
        return;
    }

    // A device's only toner is black.
    let is_only_toner = kind == SupplyKind::Toner && name.chars().count() <= "Toner".len();
    if is_only_toner {
        builder.black_only();
    }

    let color = color_word(name).or(is_only_toner.then_some("black"));
    builder.supply(PageSupply { name, kind, color, percent: Some(percent), state: None });
}

/// Reads the toner bars. A full bar is 11 pixels high on colour models, 56 on some of them, and 100 on black-only
/// models.
fn read_bars(text: &str, builder: &mut ReadingBuilder) {
    let document = html::document(text);
    // The pages of other makers have a model name in the same element.
    if html::select_all(&document, "img.tonerremain").is_empty() {
        return;
    }

    if let Some(model) = html::first_text(&document, "#modelName h1, div#modelName") {
        builder.model(&model);
    }
    // The levels in the CSV are more precise.
    if !builder.reading.supplies.is_empty() {
        return;
    }

    let bars_in = |table: &str| {
        let images = html::select_all(&document, &format!("{table} img.tonerremain"));
        let bars = images.iter().filter_map(|image| {
            // The file's name is English in every language.
            let color = ["src", "alt"].into_iter().find_map(|name| color_word(image.value().attr(name)?));
            Some((color, image.value().attr("height")?.trim_end_matches("px").parse::<u32>().ok()?))
        });
        bars.collect::<Vec<(Option<&str>, u32)>>()
    };
    let mono_bars = bars_in("#inkLevelMono");
    let (bars, full_height) = if mono_bars.is_empty() {
        let color_bars = bars_in("#inkLevel");
        let tallest = color_bars.iter().map(|(_, height)| *height).max().unwrap_or(0);
        (color_bars, if tallest <= 11 { 11 } else { 56 })
    } else {
        builder.black_only();
        (mono_bars, 100)
    };

    for (color, height) in bars.into_iter().filter(|(_, height)| *height <= full_height) {
        let percent = u8::try_from(height * 100 / full_height).ok();
        let color = color.or((full_height == 100).then_some("black"));
        let name = format!("{} toner", color.unwrap_or("unnamed"));
        builder.supply(PageSupply { name: &name, kind: SupplyKind::Toner, color, percent, state: None });
    }
}
