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
    AlternativeValue, Condition, CounterField, Counters, ExtraCounter, Facts, Reading, Status, Via,
};
use quire_snmp::ValueRef;

use super::alert_table::PrtAlerts;
use super::classify::{DeviceClass, classify_answers};
use super::colorants::{self, ColorAbility};
use super::family::{FamilyCounters, FamilyObjects, distinct};
use super::supply::{self, unit_word};
use super::vendor::{self, Sourced, VendorOid, label};
use super::{brand, color_split, localization, oids, text};
use crate::read::answers::{SnmpAnswers, number, object_id, octets, total};

/// prtMarkerCounterUnit impressions, the default unit of a total.
const IMPRESSIONS: i64 = 7;

/// The reading, or `None` if nothing shows that this is a printer. If the device has several MAC addresses,
/// `known_mac` is preferred.
pub(crate) fn reading(answers: &SnmpAnswers, via: Via, known_mac: Option<Mac>) -> Option<Reading> {
    if classify_answers(answers) != DeviceClass::Printer {
        return None;
    }

    let families = brand::families(answers);
    let mut reading = Reading { via: vec![via], ..Reading::default() };
    read_facts(answers, &families, known_mac, &mut reading);
    read_supplies(answers, &mut reading);
    read_counters(answers, &families, &mut reading);
    read_condition(answers, &mut reading);
    supply::discard_zero_levels(&mut reading, &supply::without_capacity(answers));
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
    known_mac: Option<Mac>,
    reading: &mut Reading,
) {
    let sources = &mut reading.sources;
    let serial = read_serial(answers, families);
    let model = brand::model(answers, families, serial.as_ref().map(|(serial, _)| serial.as_str()));
    let vendor = brand::vendor_name(answers);
    let name = label(answers, &oids::scalar(oids::SYS_NAME))
        .or_else(|| family_label(answers, families, |family| &family.name));
    let firmware = family_label(answers, families, |family| &family.firmware)
        .or_else(|| brand::sys_descr(answers).and_then(firmware_from_descr))
        .filter(|(version, _)| text::is_decoded(version));

    *reading.facts = Facts {
        vendor: record_source(sources, "vendor", vendor),
        model: record_source(sources, "model", model),
        serial: record_source(sources, "serial", serial),
        mac: record_source(sources, "mac", read_mac(answers, known_mac)),
        name: record_source(sources, "name", name),
        location: record_source(sources, "location", label(answers, &oids::scalar(oids::SYS_LOCATION))),
        firmware: record_source(sources, "firmware", firmware),
        asset: record_source(sources, "asset", family_label(answers, families, |family| &family.asset)),
        sys_object_id: brand::sys_object_id(answers),
        sys_descr: brand::sys_descr(answers).map(|(descr, _)| descr).filter(|descr| text::is_decoded(descr)),
        engine_id: None,
        uuid: None,
    };
}

/// The first text among the vendor objects that `objects` selects from each family.
fn family_label(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    objects: impl Fn(&FamilyObjects) -> &[VendorOid],
) -> Option<Sourced<String>> {
    families.iter().flat_map(|family| objects(family)).find_map(|VendorOid(oid)| label(answers, oid))
}

/// True if prtGeneralSerialNumber is a valid serial number, so that no other source is needed.
pub(crate) fn has_standard_serial(answers: &SnmpAnswers) -> bool {
    let text = answers.first(oids::PRT_SERIAL).and_then(|(_, value)| text::clean(octets(value)?, None));
    text.is_some_and(|text| text::serial(&text).is_some())
}

pub(crate) fn has_serial(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> bool {
    read_serial(answers, families).is_some()
}

/// The indices of the rows of hrDeviceTable whose type is printer.
pub(crate) fn printer_rows(answers: &SnmpAnswers) -> impl Iterator<Item = u32> {
    let printer = oids::oid(oids::HR_DEVICE_PRINTER);
    let rows = answers.rows(oids::HR_DEVICE_TYPE);
    rows.filter(move |(_, value)| object_id(*value).as_ref() == Some(&printer)).filter_map(first_arc)
}

pub(crate) fn printer_row(answers: &SnmpAnswers) -> Option<u32> {
    printer_rows(answers).next()
}

/// The first arc of the index of a row that [`SnmpAnswers::rows`] yields.
pub(crate) fn first_arc((row, _): (Oid, ValueRef<'_>)) -> Option<u32> {
    row.arcs().first().copied()
}

pub(crate) fn has_console_text(answers: &SnmpAnswers) -> bool {
    let mut lines = answers.rows(oids::CONSOLE_TEXT);
    lines.any(|(_, value)| octets(value).is_some_and(|bytes| text::clean(bytes, None).is_some()))
}

/// The first valid serial number among prtGeneralSerialNumber, the vendor's objects and the IEEE 1284 ids.
fn read_serial(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<Sourced<String>> {
    let validate = |(text, source): Sourced<String>| Some((text::serial(&text)?, source));
    let standard = answers.first(oids::PRT_SERIAL).and_then(|(oid, value)| {
        let text = text::clean(octets(value)?, None)?;
        validate((text, oid.to_string()))
    });
    let by_vendor = || {
        let entries = families.iter().flat_map(|family| &family.serial);
        entries
            .filter_map(|entry| vendor::field_text(answers, std::slice::from_ref(entry), None))
            .find_map(validate)
    };
    let is_hex = families.iter().any(|family| family.hex_serial);
    let by_id = || {
        brand::device_ids(answers).find_map(|(id, source)| {
            let serial = text::device_id(&id, &["SN", "SERN", "SERIALNUMBER"])?;
            let decoded = if is_hex { text::unhex(serial) } else { None };
            validate((decoded.unwrap_or_else(|| serial.to_owned()), source))
        })
    };

    let (serial, source) = standard.or_else(by_vendor).or_else(by_id)?;
    Some((confirmed_base(answers, &serial).unwrap_or(&serial).to_owned(), source))
}

/// The serial number without the firmware's suffix, if hrDeviceDescr contains it in that form.
fn confirmed_base<'s>(answers: &SnmpAnswers, serial: &'s str) -> Option<&'s str> {
    let base = quire_proto::reading::serial_without_suffix(serial)?;
    let (descr, _) = brand::device_descr(answers)?;
    descr.split_whitespace().any(|word| word == base).then_some(base)
}

/// A row of ifTable that has a MAC address.
struct Interface {
    mac: Mac,
    row: Oid,
    is_up: bool,
}

/// The interface whose MAC address is reported. It is the one with `known_mac`, up or not, because a printer that
/// switches from cable to Wi-Fi is the same printer. Otherwise it is the first interface that is up, else the
/// first. Loopbacks and tunnels do not count.
fn select_interface(answers: &SnmpAnswers, known_mac: Option<Mac>) -> Option<Interface> {
    /// IANAifType: softwareLoopback and tunnel.
    const VIRTUAL_TYPES: [i64; 2] = [24, 131];

    let rows = answers.table([oids::IF_PHYS_ADDRESS, oids::IF_TYPE, oids::IF_OPER_STATUS]);
    let interfaces = rows.into_iter().filter_map(|(row, [address, kind, state])| {
        if kind.and_then(number).is_some_and(|kind| VIRTUAL_TYPES.contains(&kind)) {
            return None;
        }
        Some(Interface { mac: mac(octets(address?)?)?, row, is_up: state.and_then(number) == Some(1) })
    });
    interfaces.min_by_key(|interface| (known_mac != Some(interface.mac), !interface.is_up))
}

pub(super) fn read_mac(answers: &SnmpAnswers, known_mac: Option<Mac>) -> Option<Sourced<Mac>> {
    let Interface { mac, row, .. } = select_interface(answers, known_mac)?;
    Some((mac, oids::oid(oids::IF_PHYS_ADDRESS).child(row.arcs()).to_string()))
}

/// Parses a MAC address given as six bytes or as text.
pub(crate) fn mac(bytes: &[u8]) -> Option<Mac> {
    Mac::new(bytes).or_else(|| std::str::from_utf8(bytes).ok()?.trim_matches('\0').trim().parse().ok())
}

/// True once an interface that is up has reported an address. If there is a `known_mac`, it must be that one.
pub(crate) fn mac_is_known(answers: &SnmpAnswers, known_mac: Option<Mac>) -> bool {
    select_interface(answers, known_mac)
        .is_some_and(|interface| interface.is_up && known_mac.is_none_or(|known| known == interface.mac))
}

/// The firmware version in sysDescr, found between delimiters that only ever enclose a version.
fn firmware_from_descr((descr, source): Sourced<String>) -> Option<Sourced<String>> {
    let between = |start: &str, end: &[char]| {
        let rest = descr.split_once(start)?.1;
        let word = rest.split(end).next()?.trim();
        (word.contains('.') && word.len() <= 40 && word.chars().any(|c| c.is_ascii_digit()))
            .then(|| word.to_owned())
    };
    let of_attached_printer = || {
        between("Attached to ", &[':'])
            .and_then(|printer| Some(printer.split_once(" Rev.")?.1.trim().to_owned()))
    };
    let before_kernel = || if descr.contains(" kernel ") { between(" version ", &[' ']) } else { None };

    let version = of_attached_printer()
        .filter(|version| !version.is_empty())
        .or_else(before_kernel)
        .or_else(|| between("Firmware Ver.", &[' ', ',']))?;
    Some((version, source))
}

fn read_counters(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>], reading: &mut Reading) {
    let life_count = read_life_count(answers, families);
    let extras = read_vendor_counters(answers, families, reading);
    split_by_color(answers, families, life_count.as_ref(), reading);

    if let Some(life_count) = life_count {
        choose_total(life_count, families.iter().any(|family| family.total_is_billed), reading);
    }

    reading.sources.extend(large_page_weight(answers, families, &reading.counters));
    color_split::copy_life_count(reading);
    reading.others.extend(extras.into_iter().map(AlternativeValue::from));
}

/// Sets the counters that the families' objects give, and returns the extra counters. The first family to give a
/// counter wins.
fn read_vendor_counters(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    reading: &mut Reading,
) -> Vec<ExtraCounter> {
    let mut all_counters = Counters::default();
    let mut all_extras: Vec<ExtraCounter> = Vec::new();
    for family in families {
        let FamilyCounters { counters, sources, mut extras, unchecked } = family.read(answers);
        reading.others.extend(unchecked);
        extras.retain(|extra| all_extras.iter().all(|known| known.name != extra.name));
        all_extras.append(&mut extras);
        fill_missing(&mut all_counters, counters);
        for (field, source) in sources {
            reading.sources.entry(field).or_insert(source);
        }
    }

    reading.counters = all_counters;
    all_extras
}

/// Records the evidence that the device is black-only, or else derives a missing mono or colour count from a total
/// in impressions.
fn split_by_color(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    life_count: Option<&MarkerTotal>,
    reading: &mut Reading,
) {
    let ability = colorants::color_ability(answers, reading);
    let impressions = life_count.filter(|total| total.unit.is_none()).map(|total| total.value);
    if let ColorAbility::BlackOnly(evidence) = &ability
        && (!color_split::counts_color(&reading.counters, impressions)
            || colorants::is_confirmed_black(answers, reading))
    {
        color_split::omit_color(reading);
        reading.sources.insert(color_split::BLACK_ONLY.to_owned(), evidence.to_string());
        return;
    }

    let is_sum = families.iter().any(|family| family.life_count_is_sum);
    let life_count = life_count.filter(|total| is_sum && total.unit.is_none());
    let sum = vendor_total(reading).filter(|total| total.unit.is_none()).or_else(|| life_count.cloned());
    if let Some(MarkerTotal { value, source, .. }) = sum {
        color_split::subtract_from(value, source, reading, ability == ColorAbility::Color);
    }
}

/// The counters' instances to request again in one packet. This is needed if the vendor's total outranks
/// prtMarkerLifeCount, but pages printed during the read could explain the difference. Such pages must not change the
/// total's source.
pub(crate) fn counters_to_reread(answers: &SnmpAnswers) -> Vec<Oid> {
    /// prtMarkerLifeCount can be from the probe, a minute or two before the vendor's objects.
    const MAX_PAGES_DURING_READ: u64 = 200;

    let families = brand::families(answers);
    let Some(life_count) = read_life_count(answers, &families).filter(|total| total.unit.is_none()) else {
        return Vec::new();
    };
    let from_vendor = families
        .iter()
        .filter(|family| family.has_total())
        .find_map(|family| family.read(answers).counters.total);
    if !from_vendor
        .is_some_and(|total| (1..=MAX_PAGES_DURING_READ).contains(&total.abs_diff(life_count.value)))
    {
        return Vec::new();
    }

    let mut reading = Reading::default();
    read_counters(answers, &families, &mut reading);
    let source_of = |name: &str| reading.sources.get(&format!("counters.{name}"));
    if source_of("total") == Some(&life_count.source) {
        return Vec::new();
    }

    let sources = ["total", "mono", "color", "prints", "copies", "faxes"].into_iter().filter_map(source_of);
    let mut instances = oids::of_source(&life_count.source);
    instances.extend(sources.flat_map(|source| oids::of_source(source)));
    distinct(instances.iter())
}

/// A count of everything that the marker has printed.
#[derive(Clone)]
struct MarkerTotal {
    value: u64,
    /// `None` for impressions.
    unit: Option<String>,
    source: String,
}

/// The total that the vendor's objects gave, before [`choose_total`].
fn vendor_total(reading: &Reading) -> Option<MarkerTotal> {
    let value = reading.counters.total?;
    let source = reading.sources.get("counters.total")?.clone();
    Some(MarkerTotal { value, unit: reading.counters.unit.clone(), source })
}

/// The entry for `Reading::sources` that says whether the total counts a large page once or twice. The total exceeds
/// the family's single count either by nothing or by the large pages, and the nearer case wins. A single count that is
/// far from both counts something else, and is skipped.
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

/// Whether the vendor's counts by colour or by function add up to its total rather than to `life_count`. Counts that
/// are computed from each other prove nothing.
fn is_confirmed(from_vendor: &MarkerTotal, life_count: u64, reading: &Reading) -> bool {
    /// Pages that a device can print between the requests of one read.
    const TOLERANCE: u64 = 5;

    if from_vendor.source.contains('+') {
        return false;
    }

    let Counters { mono, color, prints, copies, faxes, .. } = reading.counters;
    let is_derived = |key| {
        reading.sources.get(key).is_some_and(|source| source.contains('-') || *source == from_vendor.source)
    };
    let by_color = if is_derived("counters.mono") || is_derived("counters.color") {
        [None; 3]
    } else {
        [mono, color, None]
    };

    [by_color, [prints, copies, faxes]]
        .into_iter()
        .filter_map(|parts| parts.into_iter().flatten().reduce(u64::saturating_add))
        .any(|sum| sum.abs_diff(from_vendor.value) <= TOLERANCE && sum.abs_diff(life_count) > TOLERANCE)
}

/// Sets the total to the vendor's if the profile says that it `is_billed`, if the vendor's sums confirm it, or if
/// prtMarkerLifeCount counts sheets; otherwise to prtMarkerLifeCount. The other one is kept as an alternative if it differs.
fn choose_total(life_count: MarkerTotal, is_billed: bool, reading: &mut Reading) {
    let counts_sheets = life_count.unit.as_deref() == Some("sheets");
    let (chosen, other, why) = match vendor_total(reading) {
        Some(from_vendor) if counts_sheets && from_vendor.unit.is_none() && from_vendor.value > 0 => {
            let why = "prtMarkerLifeCount counts sheets here, and the vendor's total counts impressions";
            (from_vendor, Some(life_count), why)
        }
        Some(from_vendor)
            if ![0, life_count.value].contains(&from_vendor.value)
                && (is_billed || is_confirmed(&from_vendor, life_count.value, reading)) =>
        {
            (from_vendor, Some(life_count), "the vendor's total is the one that the device shows for billing")
        }
        from_vendor => (life_count, from_vendor, quire_proto::reading::LIFE_COUNT_STANDS),
    };

    if let Some(MarkerTotal { value, source, .. }) = other.filter(|other| other.value != chosen.value) {
        let field = "counters.total".to_owned();
        reading.others.push(AlternativeValue { field, value, source, why: why.to_owned() });
    }

    reading.counters.total = Some(chosen.value);
    reading.counters.unit = chosen.unit;
    reading.sources.insert("counters.total".to_owned(), chosen.source);
}

/// Copies from `more` the counters that `into` lacks.
fn fill_missing(into: &mut Counters, mut more: Counters) {
    if into.total.is_none() {
        into.unit = more.unit.take();
    }

    for field in CounterField::ALL {
        *field.get_mut(into) = field.get(into).or(field.get(&more));
    }
}

/// prtMarkerLifeCount of the first marker, with its unit. `None` for -2 (unknown), and for 0 if the family's devices
/// never count in it.
fn read_life_count(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<MarkerTotal> {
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
    supply::color_drums_by_order(&mut reading.supplies);
}

/// Sets the status from hrPrinterStatus and hrDeviceStatus, and the conditions from hrPrinterDetectedErrorState.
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
        // The source is recorded even if no bit is set, which differs from a device that reports nothing.
        reading.sources.insert("conditions".to_owned(), oid.to_string());
    }
}

/// Combines hrPrinterStatus and hrDeviceStatus (RFC 3805 appendix E).
pub(crate) fn status(printer: Option<i64>, device: Option<i64>) -> Option<Status> {
    // hrPrinterStatus.
    const OTHER: i64 = 1;
    const IDLE: i64 = 3;
    const PRINTING: i64 = 4;
    const WARMUP: i64 = 5;
    // hrDeviceStatus.
    const RUNNING: i64 = 2;
    const WARNING: i64 = 3;
    const DOWN: i64 = 5;

    match (printer, device) {
        (Some(WARMUP), _) => Some(Status::Warmup),
        (_, Some(DOWN)) => Some(Status::Stopped),
        (Some(IDLE), _) => Some(Status::Idle),
        (Some(PRINTING), _) => Some(Status::Printing),
        // Appendix E: `other` with `running` is standby, which accepts jobs as idle does. A warning, such as
        // low toner, does not change that.
        (Some(OTHER), Some(RUNNING | WARNING)) => Some(Status::Idle),
        (Some(_), _) => Some(Status::Unknown),
        (None, _) => None,
    }
}

/// The conditions of hrPrinterDetectedErrorState. Bit 0 is the highest bit of the first byte (RFC 2790).
pub(crate) fn conditions(bytes: &[u8]) -> Vec<Condition> {
    /// The number of defined bits. The later entries of `Condition::ALL` come only from prtAlertTable.
    const BITS: usize = 15;

    let is_set = |bit: usize| bytes.get(bit / 8).is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0);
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

/// True once the printer's row of hrDeviceTable has been read, so that no further rows need to be requested.
pub(crate) fn device_row_is_known(answers: &SnmpAnswers) -> bool {
    let described = |index: u32| answers.cell(oids::HR_DEVICE_DESCR, &[index]).is_some();
    match printer_row(answers) {
        // The probe may have returned the row's type alone. Its other cells are then still to come.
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
    fn device_name_and_location_are_decoded_in_the_devices_charset() {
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
    fn device_and_supply_names_are_decoded_in_the_declared_charset() {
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
    fn latin_1_location_ignores_the_declared_charset_and_needs_no_extra_request() {
        let read = |location: &str, console: &str| {
            let text = format!(
                "1.3.6.1.2.1.1.6.0|4x|{location}\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n\
                 1.3.6.1.2.1.43.7.1.1.4.1.1|2|5\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n{console}"
            );
            let (finished, cost) = MemoryResponder::parse(&text).read(Via::SnmpV2c, None);
            (finished.reading.unwrap(), cost.bytes)
        };
        let latin = "4269626c696f7468e8717565";
        let ascii = "4269626c696f746865717565";

        let (reading, _) = read(latin, "1.3.6.1.2.1.43.16.5.1.2.1.1|4x|55a65049454e4941\n");
        assert_eq!(reading.facts.location.as_deref(), Some("Bibliothèque"));
        assert_eq!(reading.display.as_deref(), Some("UŚPIENIA"), "the panel is in the declared charset");
        assert_eq!(read(latin, "").1, read(ascii, "").1);
    }

    #[test]
    fn printer_after_many_hr_device_rows_is_found_without_extra_packets() {
        let read = |index: u32| {
            let processors = (1..index).map(|row| {
                let column =
                    |column: u32, cell: &str| format!("1.3.6.1.2.1.25.3.2.1.{column}.{row}|{cell}\n");
                [column(2, "6|1.3.6.1.2.1.25.3.1.3"), column(3, "4|CPU"), column(5, "2|2")].concat()
            });
            let text = format!(
                "1.3.6.1.2.1.1.1.0|4|Fiery IC-417\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2136.2\n{}\
                 1.3.6.1.2.1.25.3.2.1.2.{index}|6|1.3.6.1.2.1.25.3.1.5\n\
                 1.3.6.1.2.1.25.3.2.1.3.{index}|4|KONICA MINOLTA AccurioPress C4080\n\
                 1.3.6.1.2.1.25.3.2.1.5.{index}|2|5\n1.3.6.1.2.1.25.3.5.1.1.{index}|2|3\n\
                 1.3.6.1.2.1.43.5.1.1.17.{index}|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.{index}.1|65|1000\n",
                processors.collect::<String>()
            );
            let (finished, cost) = MemoryResponder::parse(&text).read(Via::SnmpV2c, None);
            (finished.reading.unwrap(), cost.packets)
        };

        let (_, early_packets) = read(2);
        let (late, late_packets) = read(12);
        assert_eq!(late.facts.vendor.as_deref(), Some("Konica Minolta"));
        assert_eq!(late.facts.model.as_deref(), Some("KONICA MINOLTA AccurioPress C4080"));
        assert_eq!((late.status, late_packets), (Some(Status::Stopped), early_packets));
    }

    #[test]
    fn printer_error_state_bits_map_to_conditions_from_the_most_significant_bit() {
        assert_eq!(conditions(&[0x80]), [Condition::LowPaper]);
        assert_eq!(conditions(&[0x01, 0x80]), [Condition::ServiceRequested, Condition::InputTrayMissing]);
        assert!(conditions(&[]).is_empty());
        assert!(conditions(&[0, 1, 0xff, 0xff]).is_empty(), "bits without a meaning");
    }

    #[test]
    fn reading_status_is_derived_from_hr_printer_status_and_hr_device_status() {
        assert_eq!(status(Some(3), Some(2)), Some(Status::Idle));
        assert_eq!(status(Some(4), Some(3)), Some(Status::Printing));
        assert_eq!(status(Some(1), Some(5)), Some(Status::Stopped));
        assert_eq!(status(Some(1), Some(2)), Some(Status::Idle));
        assert_eq!(status(Some(1), Some(3)), Some(Status::Idle), "standby with a warning");
        assert_eq!(status(Some(2), None), Some(Status::Unknown));
        assert_eq!(status(None, Some(2)), None);
    }

    #[test]
    fn mac_is_parsed_from_bytes_or_text() {
        let expected = "00:1b:a9:0b:a7:52";
        assert_eq!(mac(&[0, 0x1b, 0xa9, 0x0b, 0xa7, 0x52]).unwrap().to_string(), expected);
        assert_eq!(mac(b"00-1B-A9-0B-A7-52\0").unwrap().to_string(), expected);
        assert_eq!(mac(b"001BA90BA752").unwrap().to_string(), expected);
        assert_eq!(mac(&[0; 6]), None);
        assert_eq!(mac(b""), None);
    }

    #[test]
    fn firmware_version_is_extracted_from_sys_descr() {
        let firmware =
            |descr: &str| firmware_from_descr((descr.to_owned(), String::new())).map(|(version, _)| version);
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
