//! IPP Get-Printer-Attributes: the request, and conversion of the response to a [`Reading`].
//!
//! Follows RFC 8011 section 4.2.5, PWG 5107.2 for printer-device-id, PWG 5100.13 for printer-supply, and
//! CUPS' marker attributes. CUPS-Get-Printers, which lists the node's own print queues, is here too.
//!
//! Sans-IO: [`attributes_request`] builds the only request that devices get, and [`read`] parses the
//! response. `identity` has the maker and model, `counters` the page counters, and `reasons` the conditions.
//! The codec is the `ipp` crate's. Devices send values that make it reject the whole message or panic, so it
//! gets only the wanted, well-formed attributes.

mod counters;
mod identity;
mod reasons;

use std::io::Cursor;

use ipp::attribute::IppAttributeGroup;
use ipp::model::{DelimiterTag, IppVersion, Operation};
use ipp::parser::IppParser;
use ipp::prelude::{IppAttribute, IppRequestResponse, IppValue};
use quire_proto::reading::{Condition, Reading, Status, Supply, SupplyKind, SupplyState, Via, percent};
use quire_proto::shared::SharedStr;

use self::reasons::condition;
use super::ews::is_message;
use crate::mib::{supply, text};

/// The attributes that are requested. The others are capabilities, which take 10 to 100 times as much space.
const WANTED: [&str; 28] = [
    "printer-make-and-model",
    "printer-device-id",
    "printer-serial-number",
    "printer-uuid",
    "printer-location",
    "printer-name",
    "printer-info",
    "printer-state",
    "printer-state-reasons",
    "printer-state-message",
    "printer-firmware-string-version",
    "printer-alert",
    "printer-uri-supported",
    "printer-type",
    "member-names",
    "marker-names",
    "marker-types",
    "marker-colors",
    "marker-levels",
    "marker-low-levels",
    "marker-high-levels",
    "printer-supply",
    "printer-supply-description",
    "device-uri",
    "color-supported",
    counters::IMPRESSIONS,
    counters::IMPRESSIONS_BY_COLOR,
    counters::SHEETS,
];

/// Markers of one device beyond this number are left out.
const MAX_MARKERS: usize = 64;

/// Encodes Get-Printer-Attributes. Returns `None` if `uri` is invalid.
pub(crate) fn attributes_request(uri: &str) -> Option<Vec<u8>> {
    encode_request(Operation::GetPrinterAttributes, uri, &WANTED)
}

/// The request in a version that the printer may accept, if `response` refuses its version (RFC 8011 section 4.1.8).
/// A printer should name its closest version there, but may repeat that of the request.
pub(crate) fn in_other_version(mut request: Vec<u8>, response: &[u8]) -> Option<Vec<u8>> {
    const BAD_REQUEST: u16 = 0x0400;
    const VERSION_NOT_SUPPORTED: u16 = 0x0503;

    let &[major, minor, high, low] = response.first_chunk::<4>()?;
    let version: [u8; 2] = match (major, minor, u16::from_be_bytes([high, low])) {
        (2, _, VERSION_NOT_SUPPORTED) => [2, 0],
        (_, _, VERSION_NOT_SUPPORTED) | (1, 0, BAD_REQUEST) => [1, 0],
        _ => return None,
    };

    *request.first_chunk_mut::<2>()? = version;
    Some(request)
}

/// Encodes CUPS-Get-Printers, which lists the queues of a print server and their device URIs.
pub(crate) fn queues_request() -> Option<Vec<u8>> {
    encode_request(Operation::CupsGetPrinters, "ipp://localhost/", &["printer-name", "device-uri"])
}

fn encode_request(operation: Operation, uri: &str, attributes: &[&'static str]) -> Option<Vec<u8>> {
    let uri = uri.parse().ok()?;
    // Nearly every device speaks IPP/1.1, and some answer 2.0 with server-error-version-not-supported.
    let mut request = IppRequestResponse::new(IppVersion::v1_1(), operation, Some(uri)).ok()?;

    let names: Result<Vec<_>, _> =
        attributes.iter().map(|name| (*name).try_into().map(IppValue::Keyword)).collect();
    let requested = IppAttribute::with_name("requested-attributes", IppValue::Array(names.ok()?)).ok()?;
    request.attributes_mut().add(DelimiterTag::OperationAttributes, requested);

    Some(request.to_bytes().to_vec())
}

/// The names and device URIs of the queues that a print server lists.
pub(crate) fn queues(bytes: &[u8]) -> Vec<(String, String)> {
    let Some(response) = parse_response(bytes) else { return Vec::new() };

    let printers = response.attributes().groups_of(DelimiterTag::PrinterAttributes);
    let queues = printers.filter_map(|printer| {
        let attributes = PrinterAttrs { printer, source: "" };
        let name = attributes.text("printer-name")?;
        let device_uri = attributes.text("device-uri")?;
        // The name becomes part of a path.
        let is_safe = name.chars().all(|c| c.is_alphanumeric() || matches!(c, '-' | '_' | '.'));
        is_safe.then_some((name, device_uri))
    });
    queues.collect()
}

/// Parses the attributes that a print server's queue reports for its printer.
pub(crate) fn read_queue(bytes: &[u8], source: &str) -> Option<Reading> {
    let response = parse_response(bytes)?;
    let mut printers = response.attributes().groups_of(DelimiterTag::PrinterAttributes);
    Some(PrinterAttrs { printer: printers.next()?, source }.reading())
}

/// The well-formed part of a successful response.
fn parse_response(bytes: &[u8]) -> Option<IppRequestResponse> {
    let filtered = only_wanted(bytes)?;
    let response = IppParser::new(ipp::reader::IppReader::new(Cursor::new(filtered))).parse().ok()?;
    // RFC 8011 section 4.1.6: 0x0000 to 0x00ff is success, ignored attributes included.
    (0..=0xff).contains(&response.header().operation_or_status).then_some(response)
}

/// Parses the response of a single printer. Returns `None` for anything else: an error, a spooler's queues, or garbage.
pub(crate) fn read(bytes: &[u8], source: &str) -> Option<Reading> {
    let response = parse_response(bytes)?;
    let mut printers = response.attributes().groups_of(DelimiterTag::PrinterAttributes);
    let attributes = PrinterAttrs { printer: printers.next()?, source };
    if printers.next().is_some() || attributes.is_queue() {
        return None;
    }

    let reading = attributes.reading();
    (reading.facts.model.is_some() || !reading.supplies.is_empty()).then_some(reading)
}

// Tags of RFC 8010 section 3.5.
const END: u8 = 0x03;
const PRINTER: u8 = 0x04;
/// Lower tags are delimiters, which begin a group of attributes.
const FIRST_VALUE: u8 = 0x10;
const INTEGER: u8 = 0x21;
const BOOLEAN: u8 = 0x22;
const ENUM: u8 = 0x23;
const OCTET_STRING: u8 = 0x30;
const BEGIN_COLLECTION: u8 = 0x34;
const TEXT_WITH_LANGUAGE: u8 = 0x35;
const NAME_WITH_LANGUAGE: u8 = 0x36;
const END_COLLECTION: u8 = 0x37;
const TEXT: u8 = 0x41;
const NAME: u8 = 0x42;
const KEYWORD: u8 = 0x44;
const URI: u8 = 0x45;
const MEMBER_NAME: u8 = 0x4a;

/// The value of marker-levels for an unknown level.
const UNKNOWN_LEVEL: i32 = -2;

const HEADER_BYTES: usize = 8;
/// Maximum length of a text or URI value (RFC 8011 section 5.1).
const MAX_TEXT_BYTES: usize = 1023;
/// Maximum length of a name or keyword value.
const MAX_NAME_BYTES: usize = 255;

/// Copies a message with only its header and the wanted, well-formed printer attributes. A truncated message is copied
/// as far as it goes.
fn only_wanted(bytes: &[u8]) -> Option<Vec<u8>> {
    let (header, mut rest) = bytes.split_at_checked(HEADER_BYTES)?;
    let mut kept = header.to_vec();
    let mut in_printer_group = false;
    let mut is_wanted = false;
    let mut is_level = false;

    while let Some((&tag, after)) = rest.split_first() {
        if tag == END {
            break;
        }
        if tag < FIRST_VALUE {
            in_printer_group = tag == PRINTER;
            is_wanted = false;
            if in_printer_group {
                kept.push(tag);
            }
            rest = after;
            continue;
        }

        let Some((name, after)) = split_length_prefixed(after) else { break };
        let Some((value, after)) = split_length_prefixed(after) else { break };
        if in_printer_group && tag == BEGIN_COLLECTION && name == counters::IMPRESSIONS_BY_COLOR.as_bytes() {
            rest = counters::flatten_collection(after, &mut kept)?;
            is_wanted = false;
            continue;
        }

        // An empty name adds a value to the previous attribute. If such a value is left out, the others are still kept.
        if !name.is_empty() {
            is_wanted = std::str::from_utf8(name).is_ok_and(|name| WANTED.contains(&name));
            is_level = name == b"marker-levels";
        }
        if in_printer_group
            && is_wanted
            && let Some((tag, value)) = without_language(tag, value)
            && is_well_formed(tag, value)
        {
            push_attribute(&mut kept, tag, name, value)?;
        } else if in_printer_group && is_wanted && is_level {
            // The other levels must keep their places in the list.
            push_attribute(&mut kept, INTEGER, name, &UNKNOWN_LEVEL.to_be_bytes())?;
        } else if !name.is_empty() {
            is_wanted = false;
        }
        rest = after;
    }

    kept.push(END);
    Some(kept)
}

/// Appends one encoded attribute; `None` if its name or value is too long for that.
fn push_attribute(message: &mut Vec<u8>, tag: u8, name: &[u8], value: &[u8]) -> Option<()> {
    message.push(tag);
    for part in [name, value] {
        message.extend(u16::try_from(part.len()).ok()?.to_be_bytes());
        message.extend_from_slice(part);
    }
    Some(())
}

/// Splits off a value that has a two-byte length prefix.
fn split_length_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

/// Converts a text or name with a language to one without (RFC 8010 section 3.9). Other values are returned unchanged.
fn without_language(tag: u8, value: &[u8]) -> Option<(u8, &[u8])> {
    let plain_tag = match tag {
        TEXT_WITH_LANGUAGE => TEXT,
        NAME_WITH_LANGUAGE => NAME,
        _ => return Some((tag, value)),
    };

    let (_language, rest) = split_length_prefixed(value)?;
    let (text, _) = split_length_prefixed(rest)?;
    Some((plain_tag, text))
}

/// True for values that the codec accepts: no collections, and lengths within the standard.
fn is_well_formed(tag: u8, value: &[u8]) -> bool {
    match tag {
        INTEGER | ENUM => value.len() == 4,
        BOOLEAN => value.len() == 1,
        OCTET_STRING | TEXT | URI => value.len() <= MAX_TEXT_BYTES,
        NAME | KEYWORD => value.len() <= MAX_NAME_BYTES,
        _ => false,
    }
}

/// One printer's attributes.
struct PrinterAttrs<'a> {
    printer: &'a IppAttributeGroup,
    source: &'a str,
}

impl PrinterAttrs<'_> {
    fn values(&self, name: &str) -> Vec<IppValue> {
        match self.printer.get(name).map(IppAttribute::value) {
            None => Vec::new(),
            Some(IppValue::Array(values)) => values.clone(),
            Some(value) => vec![value.clone()],
        }
    }

    fn texts(&self, name: &str) -> Vec<String> {
        let bytes = |value: &IppValue| match value {
            IppValue::OctetString(bytes) => Some(bytes.to_vec()),
            IppValue::NonUtf8 { data, .. } => Some(data.to_vec()),
            IppValue::TextWithoutLanguage(text) => Some(text.as_ref().as_bytes().to_vec()),
            IppValue::NameWithoutLanguage(name) => Some(name.as_str().as_bytes().to_vec()),
            IppValue::Keyword(word) => Some(word.as_str().as_bytes().to_vec()),
            IppValue::Uri(uri) => Some(uri.as_str().as_bytes().to_vec()),
            _ => None,
        };

        let text_of =
            |value: &IppValue| bytes(value).and_then(|raw| text::clean(&raw, None)).unwrap_or_default();
        self.values(name).iter().map(text_of).collect()
    }

    fn text(&self, name: &str) -> Option<String> {
        self.texts(name).into_iter().next().filter(|text| !text.is_empty())
    }

    fn integers(&self, name: &str) -> Vec<i32> {
        let values = self.values(name);
        let integer = |value: &IppValue| match value {
            IppValue::Integer(n) | IppValue::Enum(n) => Some(*n),
            _ => None,
        };
        values.iter().filter_map(integer).collect()
    }

    /// True for a print server's queue, which is not a device. CUPS reports a queue's type and where it prints to.
    fn is_queue(&self) -> bool {
        let has = |name: &str| self.printer.get(name).is_some();
        let uris = self.texts("printer-uri-supported");
        has("printer-type")
            || has("member-names")
            || has("device-uri")
            || uris.iter().any(|uri| uri.contains("/printers/") || uri.contains("/classes/"))
    }

    fn reading(&self) -> Reading {
        let mut reading = Reading { via: vec![Via::Ipp], ..Reading::default() };
        self.read_facts(&mut reading);
        self.read_state(&mut reading);

        self.read_markers(&mut reading);
        if reading.supplies.is_empty() {
            self.read_supplies(&mut reading);
        } else {
            self.fill_marker_levels(&mut reading);
        }
        supply::color_drums_by_order(&mut reading.supplies);
        apply_waste_reasons(&mut reading);

        self.read_counters(&mut reading);
        reading
    }

    fn set_source(&self, reading: &mut Reading, field: &str, attribute: &str) {
        reading.sources.insert(field.to_owned(), format!("{}#{attribute}", self.source));
    }

    /// RFC 8011 sections 5.4.11 and 5.4.12.
    fn read_state(&self, reading: &mut Reading) {
        reading.status = self.integers("printer-state").first().and_then(|state| match state {
            3 => Some(Status::Idle),
            4 => Some(Status::Printing),
            5 => Some(Status::Stopped),
            _ => None,
        });
        if reading.status.is_some() {
            self.set_source(reading, "status", "printer-state");
        }

        let reasons = self.texts("printer-state-reasons");
        reading.conditions = reasons.iter().filter_map(|reason| condition(reason)).collect();
        reading.conditions.sort_unstable();
        reading.conditions.dedup();
        if !reasons.is_empty() {
            self.set_source(reading, "conditions", "printer-state-reasons");
        }

        reading.display = self.text("printer-state-message").filter(|text| is_message(text));
        if reading.display.is_some() {
            self.set_source(reading, "display", "printer-state-message");
        }
    }

    /// Reads CUPS's marker attributes, which are parallel lists. A list of another length than the names is ignored,
    /// because its values cannot be matched to the markers.
    fn read_markers(&self, reading: &mut Reading) {
        let names = self.texts("marker-names");
        let levels = self.integers("marker-levels");
        if names.is_empty() || levels.len() != names.len() {
            return;
        }

        let types = with_length_or_empty(self.texts("marker-types"), names.len());
        let colors = with_length_or_empty(self.texts("marker-colors"), names.len());
        let lows = with_length_or_empty(self.integers("marker-low-levels"), names.len());
        let highs = with_length_or_empty(self.integers("marker-high-levels"), names.len());

        for (n, name) in names.iter().enumerate().take(MAX_MARKERS) {
            let kind = supply_kind(types.get(n).map_or("", String::as_str), name);
            let color = color_of(name, colors.get(n).map_or("", String::as_str));
            let low = lows.get(n).copied();
            let high = highs.get(n).copied();

            // A waste box that warns at a low level, and at no high one, reports the room that is left.
            let warns =
                |threshold: Option<i32>| threshold.is_some_and(|threshold| (1..100).contains(&threshold));
            let is_fill_level = kind == SupplyKind::WasteToner && (warns(high) || !warns(low));
            // `percent` means what is left, so a fill level gives none.
            let percent = u8::try_from(levels[n]).ok().filter(|level| *level <= 100 && !is_fill_level);

            let index = u32::try_from(n + 1).unwrap_or(u32::MAX);
            self.set_source(reading, &format!("supplies.{index}.percent"), "marker-levels");
            reading.supplies.push(Supply {
                index,
                name: name.as_str().into(),
                kind,
                color: color.map(SharedStr::from),
                level: None,
                max: None,
                unit: None,
                percent,
                state: marker_state(levels[n], low, high, is_fill_level),
            });
        }
    }

    /// Gives each marker without a level that of its row in printer-supply. The two lists may differ in their order.
    fn fill_marker_levels(&self, reading: &mut Reading) {
        let mut rows = Reading::default();
        self.read_supplies(&mut rows);
        let markers = reading.supplies.clone();

        for (n, marker) in markers.iter().enumerate() {
            let lacks_level = matches!(marker.state, SupplyState::Unknown | SupplyState::Some);
            let row = matching_row(marker, &markers, &rows.supplies);
            let Some(row) = row.filter(|row| lacks_level && row.percent.is_some()) else { continue };

            let supply = &mut reading.supplies[n];
            supply.percent = row.percent;
            supply.state = row.state;
            self.set_source(reading, &format!("supplies.{}.percent", marker.index), "printer-supply");
        }
    }

    /// Reads printer-supply (PWG 5100.13 section 5.6.39).
    fn read_supplies(&self, reading: &mut Reading) {
        let names = self.texts("printer-supply-description");
        let mut without_capacity = Vec::new();
        for (n, row) in self.texts("printer-supply").iter().enumerate().take(MAX_MARKERS) {
            let value = |key: &str| {
                let pairs = row.split(';').filter_map(|pair| pair.split_once('='));
                pairs.filter(|(known, _)| *known == key).map(|(_, value)| value.trim()).next()
            };
            let number = |key: &str| value(key).and_then(|text| text.parse::<i64>().ok());

            let Some(level) = number("level") else { continue };
            let max = number("maxcapacity").and_then(|max| u64::try_from(max).ok()).filter(|max| *max > 0);
            let plausible = |level: &u64| max.is_none_or(|max| supply::is_plausible(*level, max));
            let amount = u64::try_from(level).ok().filter(plausible);
            let percent = amount.and_then(|level| percent(level, max?));

            let color = value("colorantname").unwrap_or_default();
            let name = names.get(n).filter(|name| !name.is_empty()).map_or(color, String::as_str);
            let kind = supply_kind(value("type").unwrap_or_default(), name);

            let index = u32::try_from(n + 1).unwrap_or(u32::MAX);
            if number("maxcapacity") == Some(0) {
                without_capacity.push(index);
            }

            self.set_source(reading, &format!("supplies.{index}.level"), "printer-supply");
            reading.supplies.push(Supply {
                index,
                name: name.into(),
                kind,
                color: supply::color_word(name).or(supply::color_word(color)).map(SharedStr::from),
                level: amount,
                max,
                unit: value("unit").filter(|unit| *unit != "unknown").map(SharedStr::from),
                percent,
                state: supply_state(level, amount.is_some(), percent),
            });
        }

        supply::discard_zero_levels(reading, &without_capacity);
    }
}

/// The row with the marker's name, or else with its kind and colour, if each list has only one such supply.
fn matching_row<'a>(marker: &Supply, markers: &[Supply], rows: &'a [Supply]) -> Option<&'a Supply> {
    let only_match = |is_alike: &dyn Fn(&Supply) -> bool| {
        let count = |supplies: &[Supply]| supplies.iter().filter(|supply| is_alike(supply)).count();
        rows.iter().find(|row| is_alike(row)).filter(|_| count(markers) == 1 && count(rows) == 1)
    };

    only_match(&|other| other.name == marker.name && other.kind == marker.kind)
        .or_else(|| only_match(&|other| other.kind == marker.kind && other.color == marker.color))
}

fn with_length_or_empty<T>(list: Vec<T>, length: usize) -> Vec<T> {
    if list.len() == length { list } else { Vec::new() }
}

/// A printer-uuid (PWG 5100.13) without its scheme. Many makers end a fixed UUID with the MAC address, so a UUID that
/// ends in one repeated digit is a placeholder, and gives `None`.
fn unique_uuid(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let uuid = text.strip_prefix("urn:uuid:").unwrap_or(&text);

    let is_well_formed = uuid.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && uuid.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    let node = uuid.rsplit('-').next()?.as_bytes();
    (is_well_formed && node.windows(2).any(|pair| pair[0] != pair[1])).then(|| uuid.to_owned())
}

/// The serial in an IEEE 1284 id. Epson writes most of it in hexadecimal ([`text::unhex`]).
pub(crate) fn serial_in(id: &str) -> Option<String> {
    let serial = text::device_id(id, &["SN", "SER", "SERN", "SERIALNUMBER"])?;
    let is_epson = text::device_id(id, &["MFG", "MANUFACTURER"])
        .is_some_and(|maker| text::find_ascii(maker, "epson").is_some());
    let decoded = is_epson.then(|| text::unhex(serial)).flatten();
    text::serial(decoded.as_deref().unwrap_or(serial))
}

/// The state of a marker. Its level is the percentage that is left. With `is_fill_level`, it is how full a waste box
/// is, and `high` means nearly full. CUPS defines -1 as unavailable, -2 as unknown and -3 as some left.
fn marker_state(level: i32, low: Option<i32>, high: Option<i32>, is_fill_level: bool) -> SupplyState {
    let valid = |threshold: Option<i32>| threshold.filter(|threshold| (1..=100).contains(threshold));
    match u8::try_from(level) {
        Err(_) if level == -3 => SupplyState::Some,
        Err(_) | Ok(101..) => SupplyState::Unknown,
        Ok(100) if is_fill_level => SupplyState::Empty,
        Ok(_) if is_fill_level => match valid(high) {
            Some(high) if level >= high => SupplyState::Low,
            Some(_) => SupplyState::Ok,
            None => SupplyState::Unknown,
        },
        Ok(1..) if valid(low).is_some_and(|low| low < 100 && level <= low) => SupplyState::Low,
        Ok(percent) => supply::state_of_percent(percent),
    }
}

/// The state of a row of printer-supply. Its level is as in the Printer MIB: for a waste box, the room that is left.
fn supply_state(level: i64, is_amount: bool, percent: Option<u8>) -> SupplyState {
    match level {
        -1 => SupplyState::Unlimited,
        -3 => SupplyState::Some,
        _ if !is_amount => SupplyState::Unknown,
        0 => SupplyState::Empty,
        _ => percent.map_or(SupplyState::Ok, |percent| supply::state_of_percent(percent.max(1))),
    }
}

/// Makers disagree on whether a waste box's level is what it holds or the room left, so a state reason
/// about the only box takes precedence over its level.
fn apply_waste_reasons(reading: &mut Reading) {
    let reasons = [(Condition::WasteFull, SupplyState::Empty), (Condition::WasteNearFull, SupplyState::Low)];
    let reported = reasons.into_iter().find(|(condition, _)| reading.conditions.contains(condition));
    let Some((_, state)) = reported else { return };

    let mut boxes = reading.supplies.iter_mut().filter(|supply| supply.kind == SupplyKind::WasteToner);
    let Some(waste_box) = boxes.next() else { return };
    if boxes.next().is_none() && ![state, SupplyState::Empty].contains(&waste_box.state) {
        waste_box.state = state;
        waste_box.percent = None;
    }
}

/// The kind for a type in marker-types or printer-supply, whose spelling differs by maker. For an unknown type, the
/// name decides.
fn supply_kind(word: &str, name: &str) -> SupplyKind {
    let word: String = word.chars().filter(char::is_ascii_alphabetic).collect::<String>().to_lowercase();
    match word.as_str() {
        "toner" | "tonercartridge" | "mattetoner" => SupplyKind::Toner,
        "ink" | "inkcartridge" | "matteink" | "inkribbon" | "solidwax" | "ribbonwax" => SupplyKind::Ink,
        "wastetoner" | "wasteink" | "wastewax" => SupplyKind::WasteToner,
        "opc" => SupplyKind::Drum,
        "fuser" | "fuseroil" | "fuseroilwick" | "fusercleaningpad" | "fuseroiler" => SupplyKind::Fuser,
        "transferunit" => SupplyKind::Transfer,
        "maintenancekit" => SupplyKind::MaintenanceKit,
        "staples" | "stitchingwire" => SupplyKind::Staples,
        _ => supply::kind_of_name(None, None, &name.to_lowercase()),
    }
}

/// A marker's colour. Its name takes precedence over marker-colors, because a captured device reports its black toner
/// as white.
fn color_of(name: &str, hex: &str) -> Option<String> {
    let by_code = || {
        let code = name.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
        Some(match code {
            "BK" | "K" => "black",
            "C" => "cyan",
            "M" => "magenta",
            "Y" => "yellow",
            _ => return None,
        })
    };
    let by_hex = || match hex.to_ascii_uppercase().as_str() {
        "#000000" => Some("black"),
        "#00FFFF" => Some("cyan"),
        "#FF00FF" => Some("magenta"),
        "#FFFF00" => Some("yellow"),
        _ => None,
    };

    supply::color_word(name).or_else(by_code).or_else(by_hex).map(str::to_owned)
}

#[cfg(test)]
mod tests;
