//! Identification of a device's brand, MIB family and model.
//!
//! The brand comes from the device's own texts (sysDescr, IEEE 1284 id, hrDeviceDescr) in preference to its
//! sysObjectID, because rebranded devices share the network cards and MIBs of their manufacturers. The exception is
//! a sysDescr that may imitate HP's, against which the other evidence is weighed. Nothing is
//! guessed: a text that describes only the network card gives no model.

use std::sync::Arc;

use quire_proto::oid::Oid;

use super::family::FamilyObjects;
use super::vendor::{self, Brand, Sourced, VENDORS};
use super::{localization, oids, standard, text};
use crate::read::answers::{SnmpAnswers, object_id, octets};

/// The columns that name the maker of a device's trays, which is normally the maker of the device.
pub(crate) const PART_VENDORS: [&[u32]; 2] = [oids::INPUT_VENDOR, oids::OUTPUT_VENDOR];

/// The keys of the maker in an IEEE 1284 id.
const MAKER_KEYS: [&str; 3] = ["MFG", "MANUFACTURER", "MANUFACTURE"];

/// sysDescr as text; see [`text::lossy`].
pub(crate) fn sys_descr(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    instance_text(answers, &oids::scalar(oids::SYS_DESCR))
}

pub(crate) fn sys_object_id(answers: &SnmpAnswers) -> Option<Oid> {
    let oid = answers.get(&oids::scalar(oids::SYS_OBJECT_ID)).and_then(object_id)?;
    (oid.arcs().len() > 2).then_some(oid)
}

fn instance_text(answers: &SnmpAnswers, oid: &Oid) -> Option<Sourced<String>> {
    let bytes = octets(answers.get(oid)?)?;
    Some((text::lossy(bytes, localization::charset_for_label(answers, bytes))?, oid.to_string()))
}

/// The hrDeviceIndex of the printer: the row of type hrDevicePrinter, else the first row of hrPrinterTable, else 1
/// if no row has a type.
pub(crate) fn device_index(answers: &SnmpAnswers) -> Option<u32> {
    let first_row = |column| answers.rows(column).next().and_then(standard::first_arc);
    let index = standard::printer_row(answers)
        .or_else(|| first_row(oids::HR_PRINTER_STATUS))
        .or_else(|| first_row(oids::HR_PRINTER_ERRORS));
    if index.is_some() {
        return index;
    }

    let is_untyped = answers.rows(oids::HR_DEVICE_TYPE).next().is_none();
    (is_untyped && answers.rows(oids::HR_DEVICE_DESCR).next().is_some()).then_some(1)
}

/// hrDeviceDescr of the printer.
pub(crate) fn device_descr(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    instance_text(answers, &oids::oid(oids::HR_DEVICE_DESCR).child(&[device_index(answers)?]))
}

/// Every IEEE 1284 id that the device returned: the standard object's, then vendor objects', then sysDescr if it is
/// one.
pub(crate) fn device_ids(answers: &SnmpAnswers) -> impl Iterator<Item = Sourced<String>> {
    let standard = answers.first(oids::PPM_DEVICE_ID).and_then(|(oid, _)| instance_text(answers, &oid));
    let families = answers.profiles().families().flat_map(|family| &family.device_id);
    let private = families.chain(&VENDORS.common.device_id);
    let in_sys_descr = std::iter::once_with(move || sys_descr(answers)).flatten();

    standard
        .into_iter()
        .chain(private.filter_map(move |entry| instance_text(answers, &entry.0)))
        .chain(in_sys_descr.filter(|(text, _)| text::device_id(text, &["MDL", "MODEL"]).is_some()))
}

/// The brand printed on the device and its source, if any object gives it.
pub(crate) fn brand(answers: &SnmpAnswers) -> Option<(&'static Brand, String)> {
    let described = sys_descr(answers).and_then(brand_by_prefix);
    if let Some((described, _)) = described
        && has_imitated_descr(answers)
        && let Some(imitator) = brand_against(described, answers)
    {
        return Some(imitator);
    }

    described
        .or_else(|| brand_by_device_id(answers))
        .or_else(|| device_descr(answers).and_then(brand_by_prefix))
        .or_else(|| brand_by_object_id(answers))
}

fn brand_by_prefix((text, source): Sourced<String>) -> Option<Sourced<&'static Brand>> {
    Some((VENDORS.brand_by_prefix(&text)?, source))
}

fn brand_by_device_id(answers: &SnmpAnswers) -> Option<Sourced<&'static Brand>> {
    device_ids(answers)
        .find_map(|(id, source)| brand_by_prefix((text::device_id(&id, &MAKER_KEYS)?.to_owned(), source)))
}

/// The brand that has this sysObjectID, else that of the family with this enterprise number.
fn brand_by_object_id(answers: &SnmpAnswers) -> Option<Sourced<&'static Brand>> {
    if let Some(brand) = sys_object_id(answers).and_then(|oid| VENDORS.brand_by_object_id(&oid)) {
        return Some((brand, oids::scalar(oids::SYS_OBJECT_ID).to_string()));
    }

    let (family, source) = family_by_enterprise(answers)?;
    Some((VENDORS.default_brand(family)?, source))
}

/// Whether sysDescr is that of HP's network cards, which other makers copy so that HP's tools accept their printers.
fn has_imitated_descr(answers: &SnmpAnswers) -> bool {
    const IMITATED: [&str; 3] = ["HP ETHERNET MULTI-ENVIRONMENT", "HP JETDIRECT", "JETDIRECT"];
    sys_descr(answers)
        .is_some_and(|(descr, _)| IMITATED.iter().any(|start| text::begins_with_word(&descr, start)))
}

/// The brand for which the device's other evidence is at least as strong as for the `described` one.
fn brand_against(described: &Brand, answers: &SnmpAnswers) -> Option<Sourced<&'static Brand>> {
    let by_mac = || {
        let (mac, source) = standard::read_mac(answers, None)?;
        Some((VENDORS.brand_by_mac(mac)?, source))
    };
    let own_objects = sys_object_id(answers)
        .and_then(|oid| oids::enterprise(&oid))
        .and_then(|enterprise| answers.first(oids::oid(oids::ENTERPRISES).child(&[enterprise]).arcs()));
    // Without any object of a printer, nothing says whether the description or the sysObjectID is the copy.
    let has_objects = own_objects.is_some() || answers.first(oids::PRINT_MIB).is_some();
    let by_object_id = brand_by_object_id(answers).filter(|_| has_objects);
    // Imitators serve HP's objects too, so only those of another maker count.
    let is_confirmed =
        own_objects.is_some() && by_object_id.as_ref().is_some_and(|(brand, _)| brand.name != described.name);

    // Texts that name the printer weigh more than what identifies its network card.
    let evidence = [
        (brand_by_device_id(answers), 2),
        (device_descr(answers).and_then(brand_by_prefix), 2),
        (by_object_id, if is_confirmed { 2 } else { 1 }),
        (by_mac(), 1),
    ];
    let weight = |wanted: &Brand| -> u32 {
        let agreeing = evidence
            .iter()
            .filter(|(found, _)| found.as_ref().is_some_and(|(brand, _)| brand.name == wanted.name));
        agreeing.map(|(_, weight)| weight).sum()
    };

    let mut named = evidence.iter().filter_map(|(found, _)| found.clone());
    named.find(|(brand, _)| brand.name != described.name && weight(brand) >= weight(described))
}

/// The vendor's name: the brand or, for a maker that is not in the table, the name that the device gives.
pub(crate) fn vendor_name(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    stated_vendor(answers).or_else(|| described_vendor(answers))
}

/// The maker in the sysDescr of a device that has the Printer MIB, unless that text is only the host's name.
fn described_vendor(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    answers.first(oids::PRINT_MIB)?;
    let (descr, source) = sys_descr(answers)?;
    let name = instance_text(answers, &oids::scalar(oids::SYS_NAME));
    if name.is_some_and(|(name, _)| name.eq_ignore_ascii_case(&descr)) {
        return None;
    }

    Some((maker_before_model(&descr)?, source))
}

/// The first word of `Maker M100`, `MAKER_M100` or `Maker Laser 100; ...`, if it can be a maker of printers.
fn maker_before_model(descr: &str) -> Option<String> {
    const MIN_LETTERS: usize = 3;
    /// The model number is among this many words after the maker.
    const MODEL_WORDS: usize = 3;
    /// Substrings of a text that describes software or a print server.
    const NOT_A_PRINTER: [&str; 7] = ["server", "agent", "snmp", "linux", "kernel", "pocketpro", "jetdirect"];

    let common = &VENDORS.common;
    let rules = &VENDORS.judge;
    let lower = descr.to_ascii_lowercase();
    let mut excluded = common.cards.iter().map(String::as_str).chain(NOT_A_PRINTER);
    if excluded.any(|part| lower.contains(part)) {
        return None;
    }

    let head = descr.split([';', ',', '(']).next()?;
    let mut words = head.split([' ', '_']).filter(|word| !word.is_empty());
    let maker = words.next()?;
    let is_word = maker.len() >= MIN_LETTERS && maker.bytes().all(|b| b.is_ascii_alphabetic());
    let non_makers = [&common.not_makers, &rules.system_descr, &rules.other_words, &rules.printer_words];
    let is_non_maker = non_makers.into_iter().flatten().any(|entry| text::begins_with_word(entry, maker));
    let model_number = words.take(MODEL_WORDS).find(|word| word.contains(|c: char| c.is_ascii_digit()))?;
    if !is_word || is_non_maker || is_version(model_number) {
        return None;
    }

    vendor::maker_name(maker)
}

/// The brand, else the value of an object whose purpose is to name a maker.
pub(crate) fn stated_vendor(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    let by_id = |(id, source): Sourced<String>| {
        Some((vendor::maker_name(text::device_id(&id, &MAKER_KEYS)?)?, source))
    };
    let by_part = |column: &[u32]| {
        let (name, source) = vendor::label(answers, &answers.first(column)?.0)?;
        Some((vendor::maker_name(&name)?, source))
    };

    brand(answers)
        .map(|(brand, source)| (brand.name.clone(), source))
        .or_else(|| device_ids(answers).find_map(by_id))
        .or_else(|| PART_VENDORS.into_iter().find_map(by_part))
}

fn family_by_enterprise(answers: &SnmpAnswers) -> Option<(&'static str, String)> {
    if let Some(oid) = sys_object_id(answers) {
        let family = VENDORS.family_of(oids::enterprise(&oid)?)?;
        return Some((family, oids::scalar(oids::SYS_OBJECT_ID).to_string()));
    }

    // Without a system group, the enterprise whose objects the device serves identifies the maker.
    let (oid, _) = answers.first(oids::ENTERPRISES)?;
    let family = VENDORS.family_of(oids::enterprise(&oid)?)?;
    Some((family, oid.to_string()))
}

/// The families whose objects a device may serve: by enterprise number, then by brand.
pub(crate) fn family_ids(answers: &SnmpAnswers) -> Vec<&'static str> {
    let by_enterprise = family_by_enterprise(answers).map(|(family, _)| family);
    let by_brand = brand(answers).and_then(|(brand, _)| brand.family.as_deref());
    let mut families: Vec<&'static str> = by_enterprise.into_iter().chain(by_brand).collect();
    families.dedup();
    families
}

/// The vendor objects that the profiles matching this device list, in order of precedence.
pub(crate) fn families(answers: &SnmpAnswers) -> Vec<Arc<FamilyObjects>> {
    answers.profiles().families_of(answers.subject())
}

/// True when sysDescr names the brand, so that no other text is needed for it.
pub(crate) fn is_branded(answers: &SnmpAnswers) -> bool {
    let Some((described, _)) = sys_descr(answers).and_then(brand_by_prefix) else { return false };

    let is_contradicted =
        || brand_by_object_id(answers).is_some_and(|(brand, _)| brand.name != described.name);
    !(has_imitated_descr(answers) && is_contradicted())
}

/// True for HP's network cards, which may serve their printer's objects in a separate SNMP context.
pub(crate) fn is_jetdirect(answers: &SnmpAnswers) -> bool {
    const CARDS: &[u32] = &[1, 3, 6, 1, 4, 1, 11, 2, 3, 9];
    sys_object_id(answers).is_some_and(|oid| oid.arcs().starts_with(CARDS))
}

/// True if a vendor object gives the model, which is the best source.
pub(crate) fn has_vendor_model(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> bool {
    vendor_model(answers, families).is_some()
}

fn vendor_model(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<Sourced<String>> {
    families.iter().flat_map(|family| &family.model).find_map(|entry| vendor::label(answers, &entry.0))
}

/// The model as the device spells it, from the best source that has one.
pub(crate) fn model(
    answers: &SnmpAnswers,
    families: &[Arc<FamilyObjects>],
    serial: Option<&str>,
) -> Option<Sourced<String>> {
    let is_decoded = |(model, _): &Sourced<String>| text::is_decoded(model);
    vendor_model(answers, families)
        .or_else(|| from_device_id(answers))
        .or_else(|| from_kernel_descr(answers).filter(is_decoded))
        .or_else(|| from_device_descr(answers, serial).filter(is_decoded))
        .or_else(|| from_sys_descr(answers).filter(is_decoded))
        .or_else(|| from_object_id(answers, families))
        .or_else(|| answers.first(oids::PRT_NAME).and_then(|(oid, _)| vendor::label(answers, &oid)))
}

fn from_device_id(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    device_ids(answers).find_map(|(id, source)| {
        let model = text::device_id(&id, &["MDL", "MODEL"])?;
        Some((model.to_owned(), source))
    })
}

/// The model in a sysDescr such as `Lexmark T640 version NS.NP.N219 kernel 2.6.6`. It is cleaner than the same
/// device's hrDeviceDescr, which appends the serial number.
fn from_kernel_descr(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    let (descr, source) = sys_descr(answers)?;
    let (model, rest) = descr.split_once(" version ")?;
    (rest.contains(" kernel ") && VENDORS.brand_by_prefix(model).is_some())
        .then(|| (model.trim().to_owned(), source))
}

/// hrDeviceDescr, cut before a serial number that some devices append.
fn from_device_descr(answers: &SnmpAnswers, serial: Option<&str>) -> Option<Sourced<String>> {
    const SERIAL_PREFIX_LEN: usize = 6;
    let (descr, source) = device_descr(answers)?;

    let prefix = serial.and_then(|serial| serial.get(..SERIAL_PREFIX_LEN));
    let end =
        prefix.and_then(|prefix| descr.find(prefix)).or_else(|| descr.find(" ---")).unwrap_or(descr.len());
    let model = descr[..end].split(';').next().unwrap_or_default().trim();

    // `Generic 28C-1` is a driver class, not a model.
    let is_generic = text::begins_with_word(model, "generic");
    (!model.is_empty() && !is_generic).then(|| (model.to_owned(), source))
}

fn from_sys_descr(answers: &SnmpAnswers) -> Option<Sourced<String>> {
    let (descr, source) = sys_descr(answers)?;

    for (mark, end) in &VENDORS.common.model_marks {
        if let Some((_, rest)) = descr.split_once(mark.as_str()) {
            let model = rest.split(end.as_str()).next().unwrap_or_default().trim();
            return (!model.is_empty()).then(|| (model.to_owned(), source));
        }
    }

    if VENDORS.common.cards.iter().any(|card| text::find_ascii(&descr, card).is_some()) {
        return None;
    }

    let (brand, _) = brand(answers)?;
    let brand_word =
        brand.words.iter().filter(|word| text::begins_with_word(&descr, word)).max_by_key(|word| word.len());
    let rest = brand_word.map_or(descr.as_str(), |word| &descr[word.len()..]);

    let terminators = [";", " /P", " / ", " version ", " Version", ", Controller", " (Net", " - "];
    let end = terminators.iter().filter_map(|terminator| rest.find(terminator)).min().unwrap_or(rest.len());
    let mut model = rest[..end].trim_matches(|c: char| c.is_whitespace() || c == ',');
    if rest[end..].starts_with(" / ") {
        model = without_version(model);
    }
    (!model.is_empty()).then(|| (model.to_owned(), source))
}

/// Strips a trailing version, as in `MP C3002 2.20`.
fn without_version(model: &str) -> &str {
    match model.rsplit_once(' ') {
        Some((head, tail)) if is_version(tail) => head.strip_suffix(" Ver").unwrap_or(head).trim(),
        _ => model,
    }
}

fn is_version(word: &str) -> bool {
    let word = word.trim_start_matches(['V', 'v', '.']);
    word.contains('.') && word.starts_with(|c: char| c.is_ascii_digit())
}

/// The model that some families encode at the end of sysObjectID: its length, then one ASCII code per arc.
fn from_object_id(answers: &SnmpAnswers, families: &[Arc<FamilyObjects>]) -> Option<Sourced<String>> {
    let oid = sys_object_id(answers)?;
    families.iter().find_map(|family| {
        let rest = oid.suffix(&family.object_id_name.as_ref()?.0)?;
        let (length, letters) = rest.split_first()?;
        let name = letters.iter().map(|arc| char::from_u32(*arc)).collect::<Option<String>>()?;
        if name.len() != *length as usize || !name.bytes().all(|b| b.is_ascii_graphic()) {
            return None;
        }

        let is_card = family.object_id_cards.iter().any(|card| name.starts_with(card.as_str()));
        (!is_card && !name.is_empty()).then(|| (name, oids::scalar(oids::SYS_OBJECT_ID).to_string()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::reading::Via;
    use quire_snmp::{SnmpValue, VarBind};

    fn answers_with_descr(descr: &str) -> SnmpAnswers {
        let mut answers = SnmpAnswers::default();
        let value = SnmpValue::OctetString(bytes::Bytes::copy_from_slice(descr.as_bytes()));
        answers.insert(&VarBind { oid: oids::scalar(oids::SYS_DESCR), value });
        answers
    }

    fn brand_and_model(descr: &str) -> (Option<&'static str>, Option<String>) {
        let answers = answers_with_descr(descr);
        let model = model(&answers, &families(&answers), None).map(|(model, _)| model);
        (brand(&answers).map(|(brand, _)| brand.name.as_str()), model)
    }

    #[test]
    fn sys_descr_names_brand_and_model() {
        for (descr, brand, model) in [
            ("Canon iR-ADV C5235 /P", "Canon", "iR-ADV C5235"),
            ("RICOH IPSiO GX e3300 Ver 1.02 / RICOH Network Printer C model", "Ricoh", "IPSiO GX e3300"),
            ("NRG 6002/6005/6008 1.12.3 / NRG Network Printer C model", "NRG", "6002/6005/6008"),
            ("Xerox Phaser 8550DP;PS 3.11.0,Net 24", "Xerox", "Phaser 8550DP"),
            ("FUJI XEROX DocuPrint CM305 df; Net 16.41", "Fuji Xerox", "DocuPrint CM305 df"),
            ("Lexmark T640 version NS.NP.N219 kernel 2.6.6 All-N-1", "Lexmark", "Lexmark T640"),
            ("OKI OkiLAN 6400e Rev. Ethernet PrintServer: Attached to B6250 Rev.8.1: (C)", "OKI", "B6250"),
            ("TOSHIBA TEC B-EV4", "Toshiba", "B-EV4"),
        ] {
            assert_eq!(brand_and_model(descr), (Some(brand), Some(model.to_owned())), "{descr}");
        }
    }

    #[test]
    fn a_maker_outside_the_table_comes_from_the_device_id_or_the_trays() {
        let vendor = |more: &str| {
            let text = format!(
                "1.3.6.1.2.1.1.1.0|4|NEWCO_M100\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.8072.3.2.10\n\
                 1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n{more}"
            );
            let finished = crate::responder::MemoryResponder::parse(&text).read(Via::SnmpV2c, None).0;
            let reading = finished.reading.unwrap();
            reading.facts.vendor.clone().zip(reading.sources.get("vendor").cloned())
        };
        let id = "1.3.6.1.4.1.2699.1.2.1.2.1.1.3.1";
        let input = "1.3.6.1.2.1.43.8.2.1.14.1.1";
        let output = "1.3.6.1.2.1.43.9.2.1.8.1.1";
        let newco = |source: &str| Some(("Newco".to_owned(), source.to_owned()));

        assert_eq!(vendor(&format!("{id}|4|MFG:Newco Ltd.;MDL:M100;\n{input}|4|Trayco\n")), newco(id));
        assert_eq!(vendor(&format!("{id}|4|MFG:Generic;MDL:M100;\n{input}|4|NEWCO\n")), newco(input));
        assert_eq!(vendor(&format!("{input}|4|\n{output}|4|NEWCO\n")), newco(output));
        assert_eq!(vendor(&format!("{input}|4|Unknown\n")), newco("1.3.6.1.2.1.1.1.0"));
        assert_eq!(vendor(""), newco("1.3.6.1.2.1.1.1.0"));
        assert_eq!(vendor("1.3.6.1.2.1.1.5.0|4|newco_m100\n"), None);

        let listed = vendor(&format!("{id}|4|MFG:Canon;\n{input}|4|Trayco\n"));
        assert_eq!(listed.unwrap().0, "Canon");
    }

    #[test]
    fn sys_descr_names_a_maker_only_before_a_model() {
        for descr in
            ["NEWCO_M247e", "Newco M100", "Newco Laser MFP 100dn; firmware 1.2", "NEWCO P-20 Printer"]
        {
            assert_eq!(maker_before_model(descr).as_deref(), Some("Newco"), "{descr}");
        }

        for descr in [
            "Linux prn01 4.9.0",
            "FreeBSD host1",
            "Windows CE6",
            "SomeOS 5.5",
            "Newco SNMP Agent 2",
            "Newco PS100 Print Server",
            "AXIS 5400",
            "Network Printer 17",
            "Printer_01",
            "Laser 100",
            "Color MFP 300",
            "ECOSYS M2040dn",
            "Generic 28C-1",
            "M247e 12",
            "Newco2 M100",
            "MX 3050",
            "Newco",
            "Second floor",
        ] {
            assert_eq!(maker_before_model(descr), None, "{descr}");
        }

        assert_eq!(vendor_name(&answers_with_descr("Newco X100")), None, "without the Printer MIB");
    }

    #[test]
    fn no_known_description_of_a_printer_gives_a_wrong_maker() {
        let Some(folder) = quire_test_support::recordings_with(&["fingerprints.csv", "identify.json"]) else {
            return;
        };

        let mut rows = csv::Reader::from_path(folder.join("fingerprints.csv")).unwrap();
        let rows = rows.records().map(|row| row.unwrap());
        let rows = rows.filter(|row| &row[0] == "sysDescr" && &row[5] == "true");
        let mut known: Vec<String> = rows.map(|row| row[1].to_owned()).collect();

        let listed: Vec<serde_json::Value> =
            serde_json::from_slice(&std::fs::read(folder.join("identify.json")).unwrap()).unwrap();
        let printers = listed.iter().filter(|entry| entry["type"] == "PRINTER");
        known.extend(printers.filter_map(|entry| entry["sysdescr"].as_str().map(str::to_owned)));

        // Without those of known brands, only descriptions of print servers and product lines remain.
        known.retain(|descr| VENDORS.brand_by_prefix(descr).is_none());
        assert!(!known.is_empty());
        for descr in known {
            assert_eq!(maker_before_model(&descr), None, "{descr}");
        }
    }

    #[test]
    fn sys_descr_of_a_network_card_yields_a_brand_but_no_model() {
        for descr in [
            "HP ETHERNET MULTI-ENVIRONMENT,ROM none,JETDIRECT,JD128",
            "Brother NC-8700w, Firmware Ver.Y  ,MID 84E-822",
            "EPSON Built-in 11b/g/n & 10/100 Print Server",
            "ZebraNet Wired PS",
            "KYOCERA MITA Printing System",
        ] {
            let (brand, model) = brand_and_model(descr);
            assert!(brand.is_some() && model.is_none(), "{descr}: {brand:?} {model:?}");
        }
    }
}
