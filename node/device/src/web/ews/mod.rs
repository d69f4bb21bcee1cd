//! Parsers for printers' embedded web servers (EWS): each family's paths, and a function from pages to a
//! [`Reading`].
//!
//! Sans-IO: an [`EwsParser`] lists the pages that it wants and parses those that arrived; `web` fetches them.
//! Each family of web servers has one small file. A value that is not on a page stays unknown, and every
//! value names the path that it came from. The parsers follow captured pages; where a page is known only from
//! public software, its parser says so. New families are profiles (`node/profiles/pages/`), not parsers.
//!
//! `tests::source_table` searches the text of the family files for the counter constants and the setters of
//! [`ReadingBuilder`] to generate `docs/devices.md`.

mod brother;
mod epson;
mod hp;
mod html;
mod kyocera;
pub(crate) mod labels;
mod ricoh;
mod samsung;
mod xerox;

#[cfg(test)]
mod tests;

use quire_proto::reading::{Counters, LARGE_ONCE, LARGE_TWICE, Reading, Supply, SupplyKind, SupplyState};
use quire_proto::shared::SharedStr;

use crate::mib::vendor::VENDORS;
use crate::mib::{color_split, supply, text};

/// The parser for one family of web servers.
pub(crate) struct EwsParser {
    /// The parser's name in logs.
    pub(crate) id: &'static str,
    /// The brands that are known to have this web server.
    pub(crate) brands: &'static [&'static str],
    /// The pages to fetch, in order.
    pub(crate) pages: &'static [EwsPageSpec],
    /// Parses the pages that arrived.
    pub(crate) parse: fn(&[EwsPage], &mut ReadingBuilder),
}

impl EwsParser {
    /// Returns the parsed reading. If the pages name no model, the vendor is the family's first brand.
    pub(crate) fn finish(&self, builder: ReadingBuilder) -> Reading {
        let mut reading = builder.reading;
        color_split::omit_impossible_color(&mut reading);

        if has_data(&reading) {
            let assumes_brand = self.brands.len() == 1 || reading.facts.model.is_none();
            let default_brand = if assumes_brand { self.brands.first().copied() } else { None };
            name_vendor(&mut reading, default_brand);
        }
        reading
    }
}

/// True if the reading has a model, a serial number, a counter or a supply.
pub(crate) fn has_data(reading: &Reading) -> bool {
    let facts = &reading.facts;
    let has_identity = facts.model.is_some() || facts.serial.is_some();
    has_identity || !reading.counters.is_empty() || !reading.supplies.is_empty()
}

/// Prefixes of model names that belong to one brand.
const PRODUCT_LINES: [(&str, &[&str]); 7] = [
    ("Kyocera", &["ECOSYS", "TASKalfa"]),
    ("Fuji Xerox", &["FX ", "DocuCentre", "ApeosPort"]),
    ("Xerox", &["WorkCentre", "VersaLink", "AltaLink", "PrimeLink", "Phaser", "ColorQube"]),
    ("HP", &["LaserJet", "Color LaserJet", "OfficeJet", "DeskJet", "PageWide", "DesignJet"]),
    ("Brother", &["HL-", "MFC-", "DCP-"]),
    ("Ricoh", &["Aficio"]),
    ("Konica Minolta", &["bizhub"]),
];

/// The brand of a model name that begins with the brand, or with one of its product lines.
pub(crate) fn brand_of_model(model: &str) -> Option<&'static str> {
    let is_prefix = |line: &&str| model.get(..line.len()).is_some_and(|head| head.eq_ignore_ascii_case(line));
    let by_line =
        || PRODUCT_LINES.iter().find(|(_, lines)| lines.iter().any(is_prefix)).map(|(brand, _)| *brand);
    VENDORS.brand_by_prefix(model).map(|brand| brand.name.as_str()).or_else(by_line)
}

/// If the reading has no vendor, sets it to the brand of its model, or else to `default`.
pub(crate) fn name_vendor(reading: &mut Reading, default: Option<&str>) {
    let brand = reading.facts.model.as_deref().and_then(brand_of_model).or(default);
    let source = reading.sources.get("model").or_else(|| reading.sources.values().next()).cloned();
    if reading.facts.vendor.is_none()
        && let Some(brand) = brand
        && let Some(source) = source
    {
        reading.facts.vendor = Some(brand.to_owned());
        reading.sources.insert("vendor".to_owned(), source);
    }
}

/// One page to fetch.
pub(crate) struct EwsPageSpec {
    /// Alternative paths. The first one that exists is used.
    pub(crate) paths: &'static [&'static str],
    /// The page that a browser would have come from.
    pub(crate) referer: Option<&'static str>,
    /// Cookies that the server's own scripts would have set.
    pub(crate) cookies: &'static [(&'static str, &'static str)],
    /// Fetch the page again with the cookies that the first response set.
    pub(crate) retry_with_cookies: bool,
    /// The paths are languages, in the order of the page before. Only the first is tried, and that of the page before.
    pub(crate) follows_language: bool,
}

impl EwsPageSpec {
    const fn plain(paths: &'static [&'static str]) -> EwsPageSpec {
        EwsPageSpec { paths, referer: None, cookies: &[], retry_with_cookies: false, follows_language: false }
    }
}

/// A fetched page: the index of its [`EwsPageSpec`], its path and its text.
pub(crate) struct EwsPage {
    pub(crate) spec_index: usize,
    pub(crate) path: String,
    pub(crate) text: String,
}

/// Every family, most common first.
pub(crate) static PARSERS: [&EwsParser; 9] = [
    &hp::LEDM,
    &samsung::SYNCTHRU,
    &epson::PRESENTATION,
    &brother::MAINTENANCE,
    &kyocera::COMMAND_CENTER,
    &ricoh::WEB_IMAGE_MONITOR,
    &xerox::USAGE,
    &hp::PRODUCT_INFORMATION,
    &samsung::SYNCTHRU_OLD,
];

/// The one family that printers also serve on a USB interface of its own.
pub(crate) fn hp_ledm() -> &'static EwsParser {
    &hp::LEDM
}

/// The families that a brand is known to have.
pub(crate) fn parsers_for(brand: &str) -> impl Iterator<Item = &'static EwsParser> {
    PARSERS.iter().copied().filter(move |parser| parser.brands.contains(&brand))
}

/// Supplies of one device beyond this number are left out. Captured pages have up to 7.
const MAX_SUPPLIES: usize = 64;

/// The largest plausible count. No device prints more, and the sum of a page's numbers stays far below 2^64.
const MAX_COUNT: u64 = 1 << 40;

/// A reading under construction, and the path of the page being parsed. Its size is bounded for any page.
#[derive(Debug, Default)]
pub(crate) struct ReadingBuilder {
    pub(crate) reading: Reading,
    path: String,
    /// The rows of supplies so far, including those that were skipped.
    supply_rows: u32,
}

/// A counter's name in `Reading::sources`, and the accessor of its field.
type Counter = (&'static str, fn(&mut Counters) -> &mut Option<u64>);

const TOTAL: Counter = ("counters.total", |counters| &mut counters.total);
const MONO: Counter = ("counters.mono", |counters| &mut counters.mono);
const COLOR: Counter = ("counters.color", |counters| &mut counters.color);
const PRINTS: Counter = ("counters.prints", |counters| &mut counters.prints);
const COPIES: Counter = ("counters.copies", |counters| &mut counters.copies);
const FAXES: Counter = ("counters.faxes", |counters| &mut counters.faxes);
const SCANS: Counter = ("counters.scans", |counters| &mut counters.scans);
const DUPLEX: Counter = ("counters.duplex", |counters| &mut counters.duplex);
const LARGE: Counter = ("counters.large", |counters| &mut counters.large);
const LARGE_MONO: Counter = ("counters.large_mono", |counters| &mut counters.large_mono);
const LARGE_COLOR: Counter = ("counters.large_color", |counters| &mut counters.large_color);

impl ReadingBuilder {
    /// Sets the page that the following values come from.
    fn set_source(&mut self, path: &str) {
        path.clone_into(&mut self.path);
    }

    /// Sets a field and records its source, unless the field already has a value.
    fn set_once<T>(&mut self, field: &str, accessor: fn(&mut Reading) -> &mut Option<T>, value: Option<T>) {
        let slot = accessor(&mut self.reading);
        if slot.is_none() && value.is_some() {
            *slot = value;
            self.reading.sources.insert(field.to_owned(), self.path.clone());
        }
    }

    /// Sets the model, and also the vendor if the model name shows the brand.
    fn model(&mut self, model: &str) {
        let Some(model) = clean(model) else { return };
        let brand = brand_of_model(&model).map(str::to_owned);
        self.set_once("vendor", |reading| &mut reading.facts.vendor, brand);
        self.set_once("model", |reading| &mut reading.facts.model, Some(model));
    }

    fn vendor(&mut self, brand: &str) {
        self.set_once("vendor", |reading| &mut reading.facts.vendor, Some(brand.to_owned()));
    }

    fn serial(&mut self, serial: &str) {
        self.set_once("serial", |reading| &mut reading.facts.serial, text::serial(serial));
    }

    fn mac(&mut self, mac: &str) {
        self.set_once("mac", |reading| &mut reading.facts.mac, mac.trim().parse().ok());
    }

    fn name(&mut self, name: &str) {
        self.set_once("name", |reading| &mut reading.facts.name, clean(name));
    }

    fn location(&mut self, location: &str) {
        self.set_once("location", |reading| &mut reading.facts.location, clean(location));
    }

    fn firmware(&mut self, firmware: &str) {
        self.set_once("firmware", |reading| &mut reading.facts.firmware, clean(firmware));
    }

    fn asset(&mut self, asset: &str) {
        self.set_once("asset", |reading| &mut reading.facts.asset, clean(asset));
    }

    fn display(&mut self, display: &str) {
        let message = clean(display).filter(|text| is_message(text));
        self.set_once("display", |reading| &mut reading.display, message);
    }

    fn count(&mut self, counter: Counter, value: Option<u64>) {
        let (field, accessor) = counter;
        let slot = accessor(&mut self.reading.counters);
        if slot.is_none() && value.is_some() {
            *slot = value;
            self.reading.sources.insert(field.to_owned(), self.path.clone());
        }
    }

    /// Like [`Self::count`], with the source `PATH#mark`. Other rows of a page are another counter: under the same
    /// source, a meter would count the difference as usage.
    fn count_marked(&mut self, counter: Counter, value: Option<u64>, mark: Option<&str>) {
        let path = self.path.clone();
        if let Some(mark) = mark {
            self.path = format!("{path}#{mark}");
        }

        self.count(counter, value);
        self.path = path;
    }

    /// Records the page as evidence that the device cannot print colour.
    fn black_only(&mut self) {
        self.reading.sources.insert(color_split::BLACK_ONLY.to_owned(), self.path.clone());
    }

    /// Whether there is one toner or ink, which is of this kind and black.
    fn has_only_black(&self, kind: SupplyKind) -> bool {
        let is_colorant = |supply: &&Supply| matches!(supply.kind, SupplyKind::Toner | SupplyKind::Ink);
        let colorants: Vec<&Supply> = self.reading.supplies.iter().filter(is_colorant).collect();
        matches!(colorants[..], [only] if only.kind == kind && only.color.as_deref() == Some("black"))
    }

    /// Records whether the page's totals count a large page twice.
    fn large_page_weight(&mut self, is_twice: bool) {
        let key = if is_twice { LARGE_TWICE } else { LARGE_ONCE };
        self.reading.sources.insert(key.to_owned(), self.path.clone());
    }

    /// Leaves out a row that is no supply. The later rows keep their indices, which a supply's history follows.
    fn skip_supply(&mut self) {
        self.supply_rows += 1;
    }

    /// Adds a supply whose level is a percentage or unknown. A state that the device reports takes precedence over the
    /// percentage.
    fn supply(&mut self, part: PageSupply<'_>) {
        if self.reading.supplies.len() >= MAX_SUPPLIES {
            return;
        }

        self.supply_rows += 1;
        let index = self.supply_rows;
        let percent = part.percent.filter(|percent| *percent <= 100);
        let state = part.state.or(percent.map(supply::state_of_percent)).unwrap_or(SupplyState::Unknown);

        let field = if percent.is_some() { "percent" } else { "name" };
        self.reading.sources.insert(format!("supplies.{index}.{field}"), self.path.clone());
        self.reading.supplies.push(Supply {
            index,
            name: clean(part.name).unwrap_or_default().into(),
            kind: part.kind,
            color: part.color.map(SharedStr::from),
            level: None,
            max: None,
            unit: None,
            percent,
            state,
        });
    }
}

/// A supply as a page describes it.
struct PageSupply<'a> {
    name: &'a str,
    kind: SupplyKind,
    color: Option<&'a str>,
    percent: Option<u8>,
    state: Option<SupplyState>,
}

/// Trims the text, collapses whitespace, and truncates it like SNMP texts. Returns `None` if nothing is left.
fn clean(text: &str) -> Option<String> {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    text::clean(words.collect::<Vec<_>>().join(" ").as_bytes(), None)
}

/// False for `none`, which a device shows when it has no message.
pub(crate) fn is_message(text: &str) -> bool {
    !text.eq_ignore_ascii_case("none")
}

/// Parses a whole number, with or without thousands separators. Returns `None` for anything else, and above [`MAX_COUNT`].
pub(crate) fn number(text: &str) -> Option<u64> {
    let groups: Vec<&str> = text.trim().split([',', '.', ' ', '\u{a0}', '\u{202f}', '\'', '’']).collect();
    let has_separators = groups.len() > 1;
    let is_well_formed = groups.iter().enumerate().all(|(index, group)| {
        let is_digits = !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit());
        let has_group_length = if index == 0 { group.len() <= 3 } else { group.len() == 3 };
        is_digits && (!has_separators || has_group_length)
    });
    if !is_well_formed {
        return None;
    }

    groups.concat().parse::<u64>().ok().filter(|count| *count <= MAX_COUNT)
}

/// The whole percentage in a text such as `Toner ~60%`, `(63,00 %)` or the Turkish `%78`. `<10%` is no level.
pub(crate) fn percentage(text: &str) -> Option<u8> {
    let (before, after) = text.split_once('%')?;
    let before = before.trim_end();
    let label = before.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == ',');
    if label.trim_end().ends_with(['<', '>']) {
        return None;
    }

    let digits = if label.len() < before.len() { &before[label.len()..] } else { after };
    let whole = digits.split(|c: char| !c.is_ascii_digit()).next()?;
    whole.parse().ok().filter(|percent| *percent <= 100)
}

/// The colour for a letter code that makers print on ink and toner.
pub(crate) fn color_of_code(code: &str) -> Option<&'static str> {
    Some(match code.trim().to_ascii_uppercase().as_str() {
        "K" | "BK" => "black",
        "C" => "cyan",
        "M" => "magenta",
        "Y" => "yellow",
        "PB" | "PBK" | "PK" => "photo black",
        "MB" | "MBK" | "MK" => "matte black",
        "LC" => "light cyan",
        "LM" => "light magenta",
        "GY" => "gray",
        "LG" | "LGY" => "light gray",
        "R" => "red",
        _ => return None,
    })
}
