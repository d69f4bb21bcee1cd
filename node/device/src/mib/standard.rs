//! Construction of a [`Reading`] from a device's answers: RFC 3805, RFC 2790 and RFC 1213 first, then vendor
//! objects.
//!
//! Pure and total: any answers give a reading or `None`. An unknown value stays absent, and every value names
//! the OID that it came from.
//!
//! Invariant: a printer without a serial number keeps its MAC address. As long as the address by which it is
//! known is in ifPhysAddress, every read reports that one, whichever interface is up (`read_mac`).

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_proto::address::Mac;
use quire_proto::oid::Oid;
use quire_proto::reading::{
    AlternativeValue, Condition, Counters, ExtraCounter, Facts, Reading, Status, Via,
};
use quire_snmp::ValueRef;

use super::alert_table::PrtAlerts;
use super::classify::{DeviceClass, classify_answers};
use super::colorants::{self, ColorAbility};
use super::family::{COUNTERS, FamilyObjects, counter_mut, distinct};
use super::supply::{self, unit_word};
use super::vendor::{self, Sourced, VendorOid, label};
use super::{brand, color_split, localization, oids, text};
use crate::read::answers::{SnmpAnswers, number, object_id, octets, total};

/// prtMarkerCounterUnit impressions: what a total counts unless something else is said.
const IMPRESSIONS: i64 = 7;

/// The reading, or `None` where nothing shows that this is a printer. Of several network cards the `known` one is told.
pub(crate) fn reading(answers: &SnmpAnswers, via: Via, known: Option<Mac>) -> Option<Reading> {
    if classify_answers(answers) != DeviceClass::Printer {
        return None;
    }
    let families = brand::families(answers);
    let mut reading = Reading { via: vec![via], ..Reading::default() };
    read_facts(answers, &families, known, &mut reading);
    read_supplies(answers, &mut reading);
    read_counters(answers, &families, &mut reading);
    read_condition(answers, &mut reading);
    PrtAlerts::from_answers(answers, &reading.supplies, None).add_to(&mut reading);
    let display = read_display(answers, &families);
    reading.display = record_source(&mut reading.sources, "display", display);
    Some(reading)
}

fn record_source<T>(
    sources: &mut BTreeMap<String, String>,
    field: &str,
    found: Option<Sourced<T>>,
) -> Option<T> {
    let (value, source) = found?;
    sources.insert(field.to_owned(), source);
    Some(value)
}

fn read_facts(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    known: Option<Mac>,
    reading: &mut Reading,
) {
    let sources = &mut reading.sources;
    let serial = read_serial(answers, families);
    let model = brand::model(answers, families, serial.as_ref().map(|(serial, _)| serial.as_str()));
    let vendor = brand::vendor_name(answers);
    let name = label(answers, &oids::scalar(oids::SYS_NAME))
        .or_else(|| field(answers, families, |family| &family.name));
    let firmware = field(answers, families, |family| &family.firmware)
        .or_else(|| brand::sys_descr(answers).and_then(firmware_in))
        .filter(|(version, _)| text::is_decoded(version));
    *reading.facts = Facts {
        vendor: record_source(sources, "vendor", vendor),
        model: record_source(sources, "model", model),
        serial: record_source(sources, "serial", serial),
        mac: record_source(sources, "mac", read_mac(answers, known)),
        name: record_source(sources, "name", name),
        location: record_source(sources, "location", label(answers, &oids::scalar(oids::SYS_LOCATION))),
        firmware: record_source(sources, "firmware", firmware),
        asset: record_source(sources, "asset", field(answers, families, |family| &family.asset)),
        sys_object_id: brand::sys_object_id(answers),
        sys_descr: brand::sys_descr(answers).map(|(descr, _)| descr).filter(|descr| text::is_decoded(descr)),
        engine_id: None,
        uuid: None,
    };
}

fn field(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    of: impl Fn(&FamilyObjects) -> &[VendorOid],
) -> Option<Sourced<String>> {
    families.iter().flat_map(|family| of(family)).find_map(|VendorOid(oid)| label(answers, oid))
}

/// True when prtGeneralSerialNumber is one, so that no other need be looked for.
pub(crate) fn has_standard_serial(answers: &SnmpAnswers) -> bool {
    let text = answers.first(oids::PRT_SERIAL).and_then(|(_, value)| text::clean(octets(value)?, None));
    text.is_some_and(|text| text::serial(&text).is_some())
}

/// True when any serial number is known.
pub(crate) fn has_serial(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> bool {
    read_serial(answers, families).is_some()
}

/// The rows of hrDeviceTable that say that they are printers.
pub(crate) fn printer_rows(answers: &SnmpAnswers) -> impl Iterator<Item = u32> {
    let printer = oids::oid(oids::HR_DEVICE_PRINTER);
    let rows = answers.rows(oids::HR_DEVICE_TYPE);
    rows.filter(move |(_, value)| object_id(*value).as_ref() == Some(&printer)).filter_map(first_arc)
}

/// The first of them.
pub(crate) fn printer_row(answers: &SnmpAnswers) -> Option<u32> {
    printer_rows(answers).next()
}

pub(crate) fn first_arc((row, _): (Oid, ValueRef<'_>)) -> Option<u32> {
    row.arcs().first().copied()
}

/// True when the console has text.
pub(crate) fn has_console_text(answers: &SnmpAnswers) -> bool {
    let mut lines = answers.rows(oids::CONSOLE_TEXT);
    lines.any(|(_, value)| octets(value).is_some_and(|bytes| text::clean(bytes, None).is_some()))
}

/// prtGeneralSerialNumber, else the vendor's, else the one in an IEEE 1284 id; junk in one is no reason to skip the next.
fn read_serial(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<Sourced<String>> {
    let clean = |(text, source): Sourced<String>| Some((text::serial(&text)?, source));
    let standard = answers.first(oids::PRT_SERIAL).and_then(|(oid, value)| {
        let text = text::clean(octets(value)?, None)?;
        clean((text, oid.to_string()))
    });
    let private = || {
        let entries = families.iter().flat_map(|family| &family.serial);
        entries.filter_map(|e| vendor::field_text(answers, std::slice::from_ref(e), None)).find_map(clean)
    };
    let hex = families.iter().any(|family| family.hex_serial);
    let by_id = || {
        brand::device_ids(answers).find_map(|(id, source)| {
            let serial = text::device_id(&id, &["SN", "SERN", "SERIALNUMBER"])?;
            let plain = hex.then(|| text::unhex(serial)).flatten();
            clean((plain.unwrap_or_else(|| serial.to_owned()), source))
        })
    };
    let (serial, source) = standard.or_else(private).or_else(by_id)?;
    Some((confirmed_base(answers, &serial).unwrap_or(&serial).to_owned(), source))
}

/// The serial number without the firmware's suffix, if hrDeviceDescr names it so.
fn confirmed_base<'s>(answers: &SnmpAnswers, serial: &'s str) -> Option<&'s str> {
    let base = quire_proto::reading::serial_without_suffix(serial)?;
    let (descr, _) = brand::device_descr(answers)?;
    descr.split_whitespace().any(|word| word == base).then_some(base)
}

/// The interface whose MAC address is reported, with its row and whether it is up. It is the one with the
/// `known` address, up or not, because a printer that switches from cable to Wi-Fi is the same printer.
/// Otherwise it is the first interface that is up, else the first. Loopbacks and tunnels do not count.
fn select_interface(answers: &SnmpAnswers, known: Option<Mac>) -> Option<(Mac, Oid, bool)> {
    /// IANAifType: softwareLoopback and tunnel.
    const NO_HARDWARE: [i64; 2] = [24, 131];
    let cards = answers.table([oids::IF_PHYS_ADDRESS, oids::IF_TYPE, oids::IF_OPER_STATUS]);
    let cards = cards.into_iter().filter_map(|(row, [address, kind, state])| {
        let is_real = kind.and_then(number).is_none_or(|kind| !NO_HARDWARE.contains(&kind));
        let mac = mac(octets(address.filter(|_| is_real)?)?)?;
        Some((mac, row, state.and_then(number) == Some(1)))
    });
    cards.min_by_key(|(mac, _, up)| (known != Some(*mac), !*up))
}

fn read_mac(answers: &SnmpAnswers, known: Option<Mac>) -> Option<Sourced<Mac>> {
    let (mac, row, _) = select_interface(answers, known)?;
    Some((mac, oids::oid(oids::IF_PHYS_ADDRESS).child(row.arcs()).to_string()))
}

/// Six octets, or their text.
pub(crate) fn mac(bytes: &[u8]) -> Option<Mac> {
    Mac::new(bytes).or_else(|| std::str::from_utf8(bytes).ok()?.trim_matches('\0').trim().parse().ok())
}

/// True once an interface that is up has given an address, and the `known` one where there is one.
pub(crate) fn mac_is_known(answers: &SnmpAnswers, known: Option<Mac>) -> bool {
    select_interface(answers, known).is_some_and(|(mac, _, up)| up && known.is_none_or(|known| known == mac))
}

/// A firmware version that sysDescr spells out: between two marks that only stand around one.
fn firmware_in((descr, source): Sourced<String>) -> Option<Sourced<String>> {
    let between = |start: &str, end: &[char]| {
        let rest = descr.split_once(start)?.1;
        let word = rest.split(end).next()?.trim();
        (word.contains('.') && word.len() <= 40 && word.chars().any(|c| c.is_ascii_digit()))
            .then(|| word.to_owned())
    };
    let attached = || {
        between("Attached to ", &[':']).and_then(|card| Some(card.split_once(" Rev.")?.1.trim().to_owned()))
    };
    let kernel = || descr.contains(" kernel ").then(|| between(" version ", &[' ']))?;
    let version = attached()
        .filter(|v| !v.is_empty())
        .or_else(kernel)
        .or_else(|| between("Firmware Ver.", &[' ', ',']))?;
    Some((version, source))
}

fn read_counters(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>], reading: &mut Reading) {
    let standard = read_total(answers, families);
    let (mut counters, mut extras) = (Counters::default(), Vec::<ExtraCounter>::new());
    for family in families {
        let (found, from, mut more) = family.read(answers);
        more.retain(|extra| extras.iter().all(|known| known.name != extra.name));
        extras.append(&mut more);
        merge(&mut counters, found);
        for (field, source) in from {
            reading.sources.entry(field).or_insert(source);
        }
    }
    reading.counters = counters;
    match colorants::color_ability(answers, reading) {
        ColorAbility::BlackOnly(evidence) if reading.counters.color.is_none_or(|pages| pages == 0) => {
            reading.sources.insert(color_split::BLACK_ONLY.to_owned(), evidence.to_string());
        }
        ability @ (ColorAbility::BlackOnly(_) | ColorAbility::Color | ColorAbility::Unknown) => {
            let is_sum = families.iter().any(|family| family.life_count_is_sum);
            let life_count = standard.clone().filter(|total| is_sum && total.unit.is_none());
            let sum = vendor_total(reading).filter(|total| total.unit.is_none()).or(life_count);
            if let Some(MarkerTotal { value, source, .. }) = sum {
                color_split::subtract_from(&(value, source), reading, ability == ColorAbility::Color);
            }
        }
    }
    if let Some(standard) = standard {
        choose_total(standard, families.iter().any(|family| family.total_is_billed), reading);
    }
    reading.sources.extend(large_page_weight(answers, families, &reading.counters));
    color_split::copy_life_count(reading);
    reading.others.extend(extras.into_iter().map(AlternativeValue::from));
}

/// The counters' instances, to be requested together, if the vendor's total outranks prtMarkerLifeCount by a difference that
/// pages printed during the read could explain. Such a page must not change the total's source.
pub(crate) fn counters_to_reread(answers: &SnmpAnswers) -> Vec<Oid> {
    /// prtMarkerLifeCount can be from the probe, a minute or two before the vendor's objects.
    const MAX_PAGES_DURING_READ: u64 = 200;
    let families = brand::families(answers);
    let Some(standard) = read_total(answers, &families).filter(|it| it.unit.is_none()) else {
        return Vec::new();
    };
    let own = families.iter().filter(|it| it.has_total()).find_map(|family| family.read(answers).0.total);
    if !own.is_some_and(|own| (1..=MAX_PAGES_DURING_READ).contains(&own.abs_diff(standard.value))) {
        return Vec::new();
    }
    let mut reading = Reading::default();
    read_counters(answers, &families, &mut reading);
    let source_of = |name: &str| reading.sources.get(&format!("counters.{name}"));
    if source_of("total") == Some(&standard.source) {
        return Vec::new();
    }
    let sources = ["total", "mono", "color", "prints", "copies", "faxes"].into_iter().filter_map(source_of);
    let mut instances = oids::of_source(&standard.source);
    instances.extend(sources.flat_map(|source| oids::of_source(source)));
    distinct(instances.iter())
}

/// A count of everything that the marker made.
#[derive(Clone)]
struct MarkerTotal {
    value: u64,
    /// `None` for impressions.
    unit: Option<String>,
    source: String,
}

/// The total that the vendor's objects gave, before [`choose_total`].
fn vendor_total(reading: &Reading) -> Option<MarkerTotal> {
    let (value, source) = (reading.counters.total?, reading.sources.get("counters.total")?.clone());
    Some(MarkerTotal { value, unit: reading.counters.unit.clone(), source })
}

/// The source that says whether the total counts a large page once or twice. The total then exceeds the family's single count
/// by nothing, or by the large pages; the nearer of the two holds. An object that is far from both counts something else.
fn large_page_weight(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    counters: &Counters,
) -> Option<(String, String)> {
    let total = counters.total?;
    let large = counters.large.filter(|large| *large > 0)?;

    let mut single_counts = families.iter().flat_map(|family| family.single_counts(answers));
    let (once, source) = single_counts
        .find(|(once, _)| *once > 0 && total.saturating_sub(*once) <= large.saturating_mul(2))?;

    let is_twice = total.saturating_sub(once) > large / 2;
    let key = if is_twice { quire_proto::reading::LARGE_TWICE } else { quire_proto::reading::LARGE_ONCE };
    Some((key.to_owned(), source))
}

/// Whether the vendor's counts by colour or by function add up to its total. That proves nothing if one is computed from the other.
fn is_confirmed(own: &MarkerTotal, life_count: u64, reading: &Reading) -> bool {
    /// Pages that a device can print between the requests of one read.
    const TOLERANCE: u64 = 5;
    if own.source.contains('+') {
        return false;
    }
    let Counters { mono, color, prints, copies, faxes, .. } = reading.counters;
    let is_derived =
        |key| reading.sources.get(key).is_some_and(|source| source.contains('-') || *source == own.source);
    let by_color = if is_derived("counters.mono") || is_derived("counters.color") {
        [None; 3]
    } else {
        [mono, color, None]
    };
    [by_color, [prints, copies, faxes]]
        .into_iter()
        .filter_map(|parts| parts.into_iter().flatten().reduce(u64::saturating_add))
        .any(|sum| sum.abs_diff(own.value) <= TOLERANCE && sum.abs_diff(life_count) > TOLERANCE)
}

/// Sets the total to the vendor's if the profile says that it `is_billed`, if the vendor's sums confirm it, or if
/// prtMarkerLifeCount counts sheets; otherwise to prtMarkerLifeCount. The other one is kept as an alternative if it differs.
fn choose_total(standard: MarkerTotal, is_billed: bool, reading: &mut Reading) {
    let counts_sheets = standard.unit.as_deref() == Some("sheets");
    let (chosen, other, why) = match vendor_total(reading) {
        Some(own) if counts_sheets && own.unit.is_none() && own.value > 0 => {
            let why = "prtMarkerLifeCount counts sheets here, and the vendor's total counts impressions";
            (own, Some(standard), why)
        }
        Some(own)
            if ![0, standard.value].contains(&own.value)
                && (is_billed || is_confirmed(&own, standard.value, reading)) =>
        {
            (own, Some(standard), "the vendor's total is the one that the device shows for billing")
        }
        own => (standard, own, quire_proto::reading::LIFE_COUNT_STANDS),
    };
    if let Some(MarkerTotal { value, source, .. }) = other.filter(|other| other.value != chosen.value) {
        let (field, why) = ("counters.total".to_owned(), why.to_owned());
        reading.others.push(AlternativeValue { field, value, source, why });
    }
    (reading.counters.total, reading.counters.unit) = (Some(chosen.value), chosen.unit);
    reading.sources.insert("counters.total".to_owned(), chosen.source);
}

/// Keeps what the first family said.
fn merge(into: &mut Counters, mut more: Counters) {
    if into.total.is_none() {
        into.unit = more.unit.take();
    }
    for name in COUNTERS {
        if let (Some(known), Some(other)) = (counter_mut(into, name), counter_mut(&mut more, name)) {
            *known = known.or(*other);
        }
    }
}

/// prtMarkerLifeCount of the first marker with its unit; -2 is unknown, and 0 where the vendor's devices never count.
fn read_total(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<MarkerTotal> {
    let (oid, value) = answers.first(oids::PRT_LIFE_COUNT)?;
    let total = total(value)?;
    if total == 0 && families.iter().any(|family| family.zero_is_no_total) {
        return None;
    }
    let row = oid.arcs().get(oids::PRT_LIFE_COUNT.len()..)?;
    let unit = answers.cell(oids::PRT_COUNTER_UNIT, row).and_then(number);
    let unit = unit.filter(|unit| *unit != IMPRESSIONS).and_then(unit_word).map(str::to_owned);
    Some(MarkerTotal { value: total, unit, source: oid.to_string() })
}

fn read_supplies(answers: &SnmpAnswers, reading: &mut Reading) {
    for (supply, source) in supply::read(answers, localization::charset(answers)) {
        reading.sources.insert(format!("supplies.{}.level", supply.index), source);
        reading.supplies.push(supply);
    }
}

/// hrPrinterStatus with hrDeviceStatus as RFC 3805 appendix E joins them, and hrPrinterDetectedErrorState.
fn read_condition(answers: &SnmpAnswers, reading: &mut Reading) {
    let device = brand::device_index(answers)
        .map(|index| oids::oid(oids::HR_DEVICE_STATUS).child(&[index]))
        .and_then(|oid| Some((answers.get(&oid).and_then(number)?, oid)));
    let printer = answers.first(oids::HR_PRINTER_STATUS).and_then(|(oid, value)| Some((number(value)?, oid)));
    let joined = status(printer.as_ref().map(|(n, _)| *n), device.as_ref().map(|(n, _)| *n));
    if let Some(status) = joined {
        let sources: Vec<String> =
            [printer, device].into_iter().flatten().map(|(_, oid)| oid.to_string()).collect();
        reading.status = Some(status);
        reading.sources.insert("status".to_owned(), sources.join("+"));
    }
    let errors = answers.first(oids::HR_PRINTER_ERRORS).and_then(|(oid, value)| Some((oid, octets(value)?)));
    if let Some((oid, bits)) = errors {
        reading.conditions = conditions(bits);
        // Also where nothing ails it: that is not the same as a device that never says.
        reading.sources.insert("conditions".to_owned(), oid.to_string());
    }
}

/// hrPrinterStatus and hrDeviceStatus joined (RFC 3805 appendix E).
pub(crate) fn status(printer: Option<i64>, device: Option<i64>) -> Option<Status> {
    const RUNNING: i64 = 2;
    const WARNING: i64 = 3;
    const DOWN: i64 = 5;
    match (printer, device) {
        (Some(5), _) => Some(Status::Warmup),
        (_, Some(DOWN)) => Some(Status::Stopped),
        (Some(3), _) => Some(Status::Idle),
        (Some(4), _) => Some(Status::Printing),
        // Appendix E: other beside running is standby, which takes jobs as idle does. A warning, such as
        // low toner, does not change that.
        (Some(1), Some(RUNNING | WARNING)) => Some(Status::Idle),
        (Some(_), _) => Some(Status::Unknown),
        (None, _) => None,
    }
}

/// The set bits, the highest bit of the first octet being bit 0 (RFC 2790).
pub(crate) fn conditions(bytes: &[u8]) -> Vec<Condition> {
    /// Bits that have a meaning; the conditions behind them are prtAlertTable's alone.
    const BITS: usize = 15;
    let is_set = |bit: usize| bytes.get(bit / 8).is_some_and(|octet| octet & (0x80 >> (bit % 8)) != 0);
    Condition::ALL[..BITS]
        .iter()
        .enumerate()
        .filter(|(bit, _)| is_set(*bit))
        .map(|(_, condition)| *condition)
        .collect()
}

/// prtConsoleDisplayBufferText, its lines joined; else the vendor's panel text.
fn read_display(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<Sourced<String>> {
    let charset = localization::console_charset(answers);
    let lines = answers.rows(oids::CONSOLE_TEXT).filter_map(|(row, value)| {
        let text = text::clean(octets(value)?, charset)?;
        Some((text, oids::oid(oids::CONSOLE_TEXT).child(row.arcs()).to_string()))
    });
    let (texts, sources): (Vec<String>, Vec<String>) = lines.unzip();
    if texts.is_empty() {
        return families.iter().find_map(|family| vendor::field_text(answers, &family.display, charset));
    }
    Some((texts.join(" "), sources.join("+")))
}

/// True when the row of the printer in hrDeviceTable is found, so that no further rows need be asked.
pub(crate) fn device_row_is_known(answers: &SnmpAnswers) -> bool {
    let described = |index: u32| answers.cell(oids::HR_DEVICE_DESCR, &[index]).is_some();
    match printer_row(answers) {
        // A row whose type a probe has told has its other cells to come.
        Some(index) => {
            described(index) || answers.rows(oids::HR_DEVICE_DESCR).any(|(row, _)| row.arcs() > &[index][..])
        }
        None => brand::device_index(answers).is_some_and(described),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::responder::MemoryResponder;

    #[test]
    fn name_and_location_are_in_the_devices_charset() {
        let read = |charset: &str| {
            let text = format!(
                "1.3.6.1.2.1.1.5.0|4x|8ef39574\n1.3.6.1.2.1.1.6.0|4x|938c8b9e\n\
                 1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n{charset}1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n"
            );
            MemoryResponder::parse(&text).read(Via::SnmpV2c, None).0.reading.unwrap().facts
        };
        let facts = read("1.3.6.1.2.1.43.7.1.1.4.1.1|2|17\n");
        assert_eq!((facts.name.as_deref(), facts.location.as_deref()), (Some("受付"), Some("東京")));
        assert_eq!(read("").location.as_deref(), Some("東京"), "detected");
    }

    #[test]
    fn names_are_read_in_whichever_charset_is_declared() {
        // EUC-JP, ISO-2022-JP, UTF-16BE, UTF-16LE.
        for (charset, name) in
            [(18, "bcf5c9d5"), (39, "1b24423c7549551b2842"), (1013, "53d74ed8"), (1014, "d753d84e")]
        {
            let text = format!(
                "1.3.6.1.2.1.1.5.0|4x|{name}\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n\
                 1.3.6.1.2.1.43.7.1.1.4.1.1|2|{charset}\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
                 1.3.6.1.2.1.43.11.1.1.6.1.1|4x|{name}\n"
            );
            let reading = MemoryResponder::parse(&text).read(Via::SnmpV2c, None).0.reading.unwrap();
            assert_eq!(reading.facts.name.as_deref(), Some("受付"), "{charset}");
            assert_eq!(reading.supplies[0].name, "受付", "{charset}");
        }
    }

    #[test]
    fn a_name_in_latin_1_stays_so_and_costs_no_question() {
        let read = |location: &str, console: &str| {
            let text = format!(
                "1.3.6.1.2.1.1.6.0|4x|{location}\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n\
                 1.3.6.1.2.1.43.7.1.1.4.1.1|2|5\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n{console}"
            );
            let (finished, cost) = MemoryResponder::parse(&text).read(Via::SnmpV2c, None);
            (finished.reading.unwrap(), cost.bytes)
        };
        let (latin, ascii) = ("4269626c696f7468e8717565", "4269626c696f746865717565");
        let (reading, _) = read(latin, "1.3.6.1.2.1.43.16.5.1.2.1.1|4x|55a65049454e4941\n");
        assert_eq!(reading.facts.location.as_deref(), Some("Bibliothèque"));
        assert_eq!(reading.display.as_deref(), Some("UŚPIENIA"), "the panel is in the declared charset");
        assert_eq!(read(latin, "").1, read(ascii, "").1);
    }

    #[test]
    fn a_printer_behind_many_devices_of_its_controller_is_known() {
        let read = |own: u32| {
            let processors = (1..own).map(|row| {
                let column =
                    |column: u32, cell: &str| format!("1.3.6.1.2.1.25.3.2.1.{column}.{row}|{cell}\n");
                [column(2, "6|1.3.6.1.2.1.25.3.1.3"), column(3, "4|CPU"), column(5, "2|2")].concat()
            });
            let text = format!(
                "1.3.6.1.2.1.1.1.0|4|Fiery IC-417\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2136.2\n{}\
                 1.3.6.1.2.1.25.3.2.1.2.{own}|6|1.3.6.1.2.1.25.3.1.5\n\
                 1.3.6.1.2.1.25.3.2.1.3.{own}|4|KONICA MINOLTA AccurioPress C4080\n\
                 1.3.6.1.2.1.25.3.2.1.5.{own}|2|5\n1.3.6.1.2.1.25.3.5.1.1.{own}|2|3\n\
                 1.3.6.1.2.1.43.5.1.1.17.{own}|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.{own}.1|65|1000\n",
                processors.collect::<String>()
            );
            let (finished, cost) = MemoryResponder::parse(&text).read(Via::SnmpV2c, None);
            (finished.reading.unwrap(), cost.packets)
        };
        let (near, far) = (read(2), read(12));
        assert_eq!(far.0.facts.vendor.as_deref(), Some("Konica Minolta"));
        assert_eq!(far.0.facts.model.as_deref(), Some("KONICA MINOLTA AccurioPress C4080"));
        assert_eq!((far.0.status, far.1), (Some(Status::Stopped), near.1));
    }

    #[test]
    fn error_bits_are_counted_from_the_highest() {
        assert_eq!(conditions(&[0x80]), [Condition::LowPaper]);
        assert_eq!(conditions(&[0x01, 0x80]), [Condition::ServiceRequested, Condition::InputTrayMissing]);
        assert!(conditions(&[]).is_empty());
        assert!(conditions(&[0, 1, 0xff, 0xff]).is_empty(), "bits without a meaning");
    }

    #[test]
    fn status_joins_the_two_tables() {
        assert_eq!(status(Some(3), Some(2)), Some(Status::Idle));
        assert_eq!(status(Some(4), Some(3)), Some(Status::Printing));
        assert_eq!(status(Some(1), Some(5)), Some(Status::Stopped));
        assert_eq!(status(Some(1), Some(2)), Some(Status::Idle));
        assert_eq!(status(Some(1), Some(3)), Some(Status::Idle), "standby with a warning");
        assert_eq!(status(Some(2), None), Some(Status::Unknown));
        assert_eq!(status(None, Some(2)), None);
    }

    #[test]
    fn macs_come_as_octets_or_text() {
        let wanted = "00:1b:a9:0b:a7:52";
        assert_eq!(mac(&[0, 0x1b, 0xa9, 0x0b, 0xa7, 0x52]).unwrap().to_string(), wanted);
        assert_eq!(mac(b"00-1B-A9-0B-A7-52\0").unwrap().to_string(), wanted);
        assert_eq!(mac(b"001BA90BA752").unwrap().to_string(), wanted);
        assert_eq!(mac(&[0; 6]), None);
        assert_eq!(mac(b""), None);
    }

    #[test]
    fn firmware_stands_between_marks() {
        let firmware =
            |descr: &str| firmware_in((descr.to_owned(), String::new())).map(|(version, _)| version);
        assert_eq!(firmware("Lexmark T640 version NS.NP.N219 kernel 2.6.6 All-N-1").unwrap(), "NS.NP.N219");
        assert_eq!(firmware("Brother NC-6800h, Firmware Ver.1.01  (08.12.12),MID").unwrap(), "1.01");
        assert_eq!(
            firmware("OKI OkiLAN Rev.00.69 PrintServer: Attached to MC873 Rev.07.87 : C").unwrap(),
            "07.87"
        );
        assert_eq!(firmware("Brother NC-8700w, Firmware Ver.Y  ,MID 84E-822"), None);
        assert_eq!(firmware("Canon LBP"), None);
    }
}
