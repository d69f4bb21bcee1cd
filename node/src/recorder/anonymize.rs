//! Decides what a recording shows of each object.
//!
//! Identifiers are replaced in all objects. Numbers are kept. A text is kept if a standard MIB says that it describes
//! the product, if it is a label (`Vocabulary`), or a counter beside one (`text_counters`).
//! Every other text is removed, and so is an object whose index looks
//! like a text or an address. Dry runs then find the removed values that the reading depends on, and only those are
//! restored.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use quire_device::disclosure::Vocabulary;
use quire_device::script::{ProfileRegistry, Recording, ScriptLimits, dry_run};
use quire_proto::oid::{MAX_ARCS, Oid};
use quire_proto::reading::{Reading, Supply};
use quire_snmp::SnmpValue;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::capture::ENTERPRISES;
use super::identifiers::Identifiers;
use super::{Objects, RecordOutcome, snmprec, source_oids, text_counters};

const IF_PHYS_ADDRESS: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1, 6];
const IP_ADDR_TABLE: &[u32] = &[1, 3, 6, 1, 2, 1, 4, 20];
const PRT_SERIAL_NUMBER: &[u32] = &[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 17];
const PRT_SUPPLIES: &[u32] = &[1, 3, 6, 1, 2, 1, 43, 11];

/// Objects that the owner fills in, with their pseudonyms.
const OWNER_TEXTS: &[(&[u32], &str)] = &[
    (&[1, 3, 6, 1, 2, 1, 1, 4], "contact"),                   // sysContact
    (&[1, 3, 6, 1, 2, 1, 1, 5], "name"),                      // sysName
    (&[1, 3, 6, 1, 2, 1, 1, 6], "location"),                  // sysLocation
    (&[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 4], "contact"),         // prtGeneralCurrentOperator
    (&[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 5], "contact"),         // prtGeneralServicePerson
    (&[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 16], "name"),           // prtGeneralPrinterName
    (&[1, 3, 6, 1, 4, 1, 2699, 1, 2, 1, 2, 1, 1, 2], "name"), // ppmPrinterName
];

/// Objects that describe the product.
const PRODUCT_TEXTS: &[&[u32]] = &[
    &[1, 3, 6, 1, 2, 1, 1, 1],           // sysDescr
    &[1, 3, 6, 1, 2, 1, 1, 2],           // sysObjectID
    &[1, 3, 6, 1, 2, 1, 25, 3, 2, 1, 3], // hrDeviceDescr
    &[1, 3, 6, 1, 2, 1, 25, 3, 5, 1, 2], // hrPrinterDetectedErrorState
    &[1, 3, 6, 1, 2, 1, 43, 7],          // prtLocalization
    PRT_SUPPLIES,
    &[1, 3, 6, 1, 2, 1, 43, 12],                    // prtMarkerColorant
    &[1, 3, 6, 1, 4, 1, 11, 2, 3, 9, 1, 1, 7],      // HP's IEEE 1284 id, which other makes have, too
    &[1, 3, 6, 1, 4, 1, 2699, 1, 2, 1, 2, 1, 1, 3], // ppmPrinterIEEE1284DeviceId
];

/// The keys that precede a serial number in sysDescr and in IEEE 1284 ids. HP also gives its formatter's serial number
/// and a service id.
const SERIAL_KEYS: &[&str] = &[
    "SN:",
    "SN=",
    "S/N",
    "SERN:",
    "SER:",
    "SERIALNUMBER:",
    "SERIAL NUMBER",
    "SERIAL NO",
    "SERIAL:",
    "FN:",
    "SVCID:",
    "UUID:",
];

/// The first arc that may belong to an index. The enterprise number is followed by at least table, entry and column.
const FIRST_INDEX_ARC: usize = 10;

/// The replacement for a text that may be private.
const REMOVED: &[u8] = b"removed";

/// Limit on the dry runs that find the texts that the reading depends on. At the limit, the undecided texts stay
/// removed.
const MAX_DRY_RUNS: usize = 500;

/// Anonymises the objects of the device at `address`.
pub(super) fn run(
    objects: &Objects,
    address: IpAddr,
    secrets: &[Zeroizing<String>],
    keep: &[Oid],
) -> RecordOutcome {
    let original = dry_read(objects);
    let mut warnings = Vec::new();
    if original.is_none() {
        warnings.push("Quire does not take this device for a printer".to_owned());
    }
    let original = original.unwrap_or_default();

    let mut anonymizer = Anonymizer::new(&original, keep);
    anonymizer.learn(objects, address, secrets);
    anonymizer.counters = text_counters::find(objects, &anonymizer.vocabulary);
    let entries: Vec<Entry> = objects.iter().map(|(oid, value)| anonymizer.build_entry(oid, value)).collect();
    let restored = find_needed(&entries);
    let written = select(&entries, &restored);

    let result = dry_read(&written).unwrap_or_default();
    if result.counters != original.counters || supply_values(&result) != supply_values(&original) {
        warnings.push(
            "counters or supplies differ from the device's, because they contain a replaced name".to_owned(),
        );
    }

    let removed = entries.iter().filter(|entry| entry.may_be_private()).count() - restored.len();
    RecordOutcome { text: snmprec::format(&written), objects: written.len(), removed, warnings }
}

/// Returns the supplies without their names, because serial numbers in those are replaced.
fn supply_values(reading: &Reading) -> Vec<Supply> {
    reading.supplies.iter().map(|supply| Supply { name: "".into(), ..supply.clone() }).collect()
}

/// Returns what `script test` reads from these objects with the built-in profiles.
fn dry_read(objects: &Objects) -> Option<Reading> {
    let recording = Recording::parse(&snmprec::format(objects));
    dry_run(&recording, ProfileRegistry::shipped(), ScriptLimits::default(), &CancellationToken::new())
        .reading
}

/// An object in the two forms in which it may be written.
struct Entry {
    /// With the known identifiers replaced.
    scrubbed: (Oid, SnmpValue),
    /// Without anything that may be private; `None` if it is left out.
    safe: Option<(Oid, SnmpValue)>,
}

impl Entry {
    fn may_be_private(&self) -> bool {
        self.safe.as_ref() != Some(&self.scrubbed)
    }
}

/// Returns the objects to write: the scrubbed form of the `restored` entries, and the safe form of all others.
fn select(entries: &[Entry], restored: &BTreeSet<usize>) -> Objects {
    let form = |(index, entry): (usize, &Entry)| {
        if restored.contains(&index) { Some(entry.scrubbed.clone()) } else { entry.safe.clone() }
    };
    entries.iter().enumerate().filter_map(form).collect()
}

/// Finds, by bisection, the possibly private entries whose safe form would change the reading. Panel text and status
/// are not compared, because a panel may show the name of a job.
fn find_needed(entries: &[Entry]) -> BTreeSet<usize> {
    let essentials = |restored: &BTreeSet<usize>| {
        let Reading { facts, counters, supplies, .. } = dry_read(&select(entries, restored))?;
        let facts = [&facts.vendor, &facts.model, &facts.serial, &facts.firmware].map(Clone::clone);
        Some((facts, counters, supplies))
    };

    let candidates: Vec<usize> = (0..entries.len()).filter(|n| entries[*n].may_be_private()).collect();
    let mut restored: BTreeSet<usize> = candidates.iter().copied().collect();
    let expected = essentials(&restored);
    let mut undecided = vec![candidates.as_slice()];

    for _ in 0..MAX_DRY_RUNS {
        let Some(group) = undecided.pop() else { break };
        let without = &restored - &group.iter().copied().collect();
        if essentials(&without) == expected {
            restored = without;
        } else if group.len() > 1 {
            let (first_half, second_half) = group.split_at(group.len() / 2);
            undecided.extend([first_half, second_half]);
        }
    }

    &restored - &undecided.into_iter().flatten().copied().collect()
}

struct Anonymizer<'a> {
    reading: &'a Reading,
    identifiers: Identifiers,
    vocabulary: Vocabulary,
    /// Subtrees whose texts are kept.
    trusted: Vec<Oid>,
    /// The texts that are counters.
    counters: BTreeSet<Oid>,
}

impl<'a> Anonymizer<'a> {
    fn new(reading: &'a Reading, keep: &[Oid]) -> Anonymizer<'a> {
        let describes_product = |field: &str| {
            matches!(field, "vendor" | "model" | "firmware")
                || field.starts_with("counters.")
                || field.starts_with("supplies.")
        };

        let mut trusted = source_oids(reading, describes_product);
        trusted.extend(PRODUCT_TEXTS.iter().copied().map(Oid::new).chain(keep.iter().cloned()));
        Anonymizer {
            reading,
            identifiers: Identifiers::default(),
            vocabulary: Vocabulary::default(),
            trusted,
            counters: BTreeSet::new(),
        }
    }

    fn firmware(&self) -> &'a str {
        self.reading.facts.firmware.as_deref().unwrap_or_default()
    }

    /// Collects the identifiers, before any is replaced.
    fn learn(&mut self, objects: &Objects, address: IpAddr, secrets: &[Zeroizing<String>]) {
        let facts = &self.reading.facts;
        match address {
            IpAddr::V4(ip) => drop(self.identifiers.ipv4(ip)),
            IpAddr::V6(ip) => drop(self.identifiers.ipv6(ip)),
        }

        secrets.iter().for_each(|secret| self.identifiers.add_text(secret.as_bytes(), b"secret"));
        facts.serial.iter().for_each(|serial| self.learn_serial(serial.as_bytes()));
        if let Some(mac) = facts.mac {
            self.identifiers.mac(mac.octets());
        }
        for (oid, value) in objects {
            self.learn_object(oid, value);
        }

        for (text, pseudonym) in
            [(&facts.name, "name"), (&facts.location, "location"), (&facts.asset, "asset")]
        {
            text.iter().for_each(|text| self.learn_name(text.as_bytes(), pseudonym));
        }

        // This comes after the names, so that a name does not count as harmless just because a supply has the same
        // one.
        let supplies = self.reading.supplies.iter().map(|supply| &*supply.name);
        for text in facts.vendor.iter().chain(&facts.model).map(String::as_str).chain(supplies) {
            let rest = self.identifiers.scrub(text.as_bytes(), self.firmware()).rest;
            self.vocabulary.add(&String::from_utf8_lossy(&rest));
        }
    }

    fn learn_object(&mut self, oid: &Oid, value: &SnmpValue) {
        let arcs = oid.arcs();
        if let Some(ip) = address_in_index(arcs) {
            self.identifiers.ipv4(ip);
        }

        let bytes: &[u8] = match value {
            SnmpValue::OctetString(bytes) => bytes,
            SnmpValue::IpAddress(ip) => {
                self.identifiers.ipv4(*ip);
                return;
            }
            _ => return,
        };

        if arcs.starts_with(IF_PHYS_ADDRESS)
            && let Ok(mac) = <[u8; 6]>::try_from(bytes)
        {
            self.identifiers.mac(mac);
        } else if arcs.starts_with(PRT_SERIAL_NUMBER) {
            self.learn_serial(trim(bytes));
        } else if let Some(pseudonym) = owner_pseudonym(arcs) {
            self.learn_name(trim(bytes), pseudonym);
        } else if arcs.starts_with(PRT_SUPPLIES) {
            cartridge_serials(bytes).into_iter().for_each(|serial| self.learn_serial(serial));
        } else {
            labelled_serials(bytes).into_iter().for_each(|serial| self.learn_serial(serial));
            // The result is not needed. Scrubbing learns addresses by their form, so that their other spellings are
            // known everywhere.
            self.identifiers.scrub(bytes, self.firmware());
        }
    }

    fn learn_serial(&mut self, serial: &[u8]) {
        let is_placeholder =
            serial.windows(2).all(|pair| pair[0] == pair[1]) || self.vocabulary.covers(serial);
        if !is_placeholder {
            self.identifiers.add_serial(serial);
        }
    }

    fn learn_name(&mut self, name: &[u8], pseudonym: &str) {
        // A host name also occurs without its domain.
        let host = name.split(|byte| *byte == b'.').next().filter(|_| pseudonym == "name");
        for text in [name].into_iter().chain(host) {
            if !self.vocabulary.covers(text) && !self.is_model(text) {
                self.identifiers.add_text(text, pseudonym.as_bytes());
            }
        }
    }

    /// Whether a name only repeats the make or the model, as factory settings do. A model that was itself taken from
    /// a name proves nothing.
    fn is_model(&self, name: &[u8]) -> bool {
        let normalize = |text: &[u8]| -> Vec<u8> {
            text.iter().filter(|byte| byte.is_ascii_alphanumeric()).map(u8::to_ascii_lowercase).collect()
        };
        let normalize_fact =
            |fact: &Option<String>| normalize(fact.as_deref().unwrap_or_default().as_bytes());
        let vendor = normalize_fact(&self.reading.facts.vendor);
        let model = normalize_fact(&self.reading.facts.model);
        let name = if name.is_ascii() { normalize(name) } else { Vec::new() };

        let sources = source_oids(self.reading, |field| field == "model");
        let model_is_from_name = sources.iter().any(|oid| owner_pseudonym(oid.arcs()).is_some());

        let without_vendor = |text: &[u8]| text.strip_prefix(vendor.as_slice()).unwrap_or(text).to_vec();
        let repeats_model = !model_is_from_name && without_vendor(&name) == without_vendor(&model);
        !name.is_empty() && (name == vendor || repeats_model)
    }

    fn build_entry(&mut self, oid: &Oid, value: &SnmpValue) -> Entry {
        let is_trusted = self.trusted.iter().any(|root| oid.starts_with(root));
        let (scrubbed, safe_value) = self.value_forms(oid, value, is_trusted);
        if oid.arcs().starts_with(IP_ADDR_TABLE) {
            let oid = self.scrub_oid(oid);
            return Entry { safe: safe_value.map(|value| (oid.clone(), value)), scrubbed: (oid, scrubbed) };
        }

        let safe_oid = if is_trusted { Some(oid.clone()) } else { self.safe_oid(oid) };
        Entry { scrubbed: (oid.clone(), scrubbed), safe: safe_oid.zip(safe_value) }
    }

    /// Returns a value with its identifiers replaced, and its safe form, which is `None` if the object is left out.
    fn value_forms(
        &mut self,
        oid: &Oid,
        value: &SnmpValue,
        is_trusted: bool,
    ) -> (SnmpValue, Option<SnmpValue>) {
        let text = |bytes: &[u8]| SnmpValue::OctetString(bytes.to_vec().into());
        let harmless = |value: SnmpValue| (value.clone(), Some(value));
        let number = |number: u64| {
            let is_safe = is_trusted || !self.is_identifier(number);
            (value.clone(), is_safe.then(|| value.clone()))
        };

        match value {
            SnmpValue::OctetString(bytes)
                if trim(bytes).is_empty() && bytes.iter().all(|byte| matches!(byte, 0 | b' ')) =>
            {
                harmless(value.clone())
            }
            SnmpValue::OctetString(bytes) => {
                if let Some(pseudonym) = owner_pseudonym(oid.arcs())
                    && !self.is_model(trim(bytes))
                {
                    return harmless(text(pseudonym.as_bytes()));
                }

                let scrubbed = self.identifiers.scrub(bytes, self.firmware());
                if is_trusted
                    || self.counters.contains(oid)
                    || self.vocabulary.is_label(strip_framing(&scrubbed.rest))
                {
                    harmless(text(&scrubbed.bytes))
                } else {
                    (text(&scrubbed.bytes), Some(text(REMOVED)))
                }
            }
            SnmpValue::Opaque(bytes) => {
                (SnmpValue::Opaque(self.identifiers.scrub(bytes, "").bytes.into()), None)
            }
            SnmpValue::IpAddress(ip) => harmless(SnmpValue::IpAddress(self.identifiers.ipv4(*ip))),
            SnmpValue::ObjectId(named) if !is_trusted => {
                (value.clone(), self.safe_oid(named).map(SnmpValue::ObjectId))
            }
            // An IPv4 address in a signed number has the same 32 bits.
            SnmpValue::Integer(signed) => number(u64::try_from(*signed).unwrap_or(u64::from(*signed as u32))),
            SnmpValue::Counter32(unsigned) | SnmpValue::Gauge32(unsigned) => number(u64::from(*unsigned)),
            SnmpValue::Counter64(unsigned) => number(*unsigned),
            _ => harmless(value.clone()),
        }
    }

    /// Whether a number spells a serial number, or has the bytes of an IPv4 or MAC address.
    fn is_identifier(&self, number: u64) -> bool {
        const MIN_IDENTIFYING: u64 = 100_000;
        let bytes = number.to_be_bytes();
        let address = if number >> 32 == 0 { &bytes[4..] } else { &bytes[2..] };
        number >= MIN_IDENTIFYING
            && (self.identifiers.knows(number.to_string().as_bytes()) || self.identifiers.knows(address))
    }

    fn scrub_oid(&mut self, oid: &Oid) -> Oid {
        let Some((column, index)) = oid.arcs().split_at_checked(FIRST_INDEX_ARC) else { return oid.clone() };
        let mut arcs = [column, &self.identifiers.scrub_index(index)].concat();
        arcs.truncate(MAX_ARCS);
        Oid::new(&arcs)
    }

    /// Returns a vendor's OID with the known identifiers in its index replaced; `None` if the index may hold unknown
    /// ones.
    fn safe_oid(&mut self, oid: &Oid) -> Option<Oid> {
        if !oid.arcs().starts_with(ENTERPRISES) {
            return Some(oid.clone());
        }

        let scrubbed = self.scrub_oid(oid);
        let index = oid.arcs().get(FIRST_INDEX_ARC..).unwrap_or_default();
        let is_alphanumeric = |arc: &u32| u8::try_from(*arc).is_ok_and(|byte| byte.is_ascii_alphanumeric());
        let has_text = index.windows(4).any(|arcs| arcs.iter().all(is_alphanumeric));

        // Row and group numbers are small, but most bytes of a MAC or IPv6 address are not.
        let large_arcs = index.iter().filter(|arc| (64..256).contains(*arc)).count();
        let large_arcs_limit = if scrubbed == *oid { 4 } else { 5 };

        (!has_text && large_arcs < large_arcs_limit).then_some(scrubbed)
    }
}

fn owner_pseudonym(arcs: &[u32]) -> Option<&'static str> {
    OWNER_TEXTS.iter().find(|(root, _)| arcs.starts_with(root)).map(|(_, pseudonym)| *pseudonym)
}

/// Returns the IPv4 address that ends an OID: any address in ipAddrTable, or a private one after a vendor's entry and
/// column.
fn address_in_index(arcs: &[u32]) -> Option<Ipv4Addr> {
    let (head, [a, b, c, d]) = arcs.split_last_chunk().filter(|(head, _)| head.len() >= FIRST_INDEX_ARC)?;
    let to_byte = |arc: &u32| u8::try_from(*arc).ok();
    let ip = Ipv4Addr::new(to_byte(a)?, to_byte(b)?, to_byte(c)?, to_byte(d)?);

    // `10.0` ends a scalar, and `10.1.COLUMN.ROW` a cell of table 10.
    let is_object = *d == 0 || *b == 1 && *c < 32 && *d < 32;
    let follows_column = matches!(head, [.., 1, _]) && !is_object;
    let is_private = ip.is_link_local() || ip.is_private() && (*a != 10 || follows_column);
    (arcs.starts_with(IP_ADDR_TABLE) || arcs.starts_with(ENTERPRISES) && is_private).then_some(ip)
}

/// Strips blanks and control characters from both ends of a text.
fn trim(bytes: &[u8]) -> &[u8] {
    let start = bytes.iter().position(|byte| *byte > b' ').unwrap_or(bytes.len());
    let end = bytes.iter().rposition(|byte| *byte > b' ').map_or(start, |last| last + 1);
    &bytes[start..end]
}

/// Strips the two leading bytes by which HP names the character set, and trailing zeros.
pub(super) fn strip_framing(bytes: &[u8]) -> &[u8] {
    let bytes = bytes.strip_prefix(&[0x01, 0x15]).or(bytes.strip_prefix(&[0xfd, 0xe8])).unwrap_or(bytes);
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// Returns the values that follow one of the [`SERIAL_KEYS`] in a text.
fn labelled_serials(text: &[u8]) -> Vec<&[u8]> {
    const MIN_CHARS: usize = 4;

    let mut found = Vec::new();
    let word_starts = (0..text.len()).filter(|at| *at == 0 || !text[at - 1].is_ascii_alphanumeric());
    for at in word_starts {
        for key in SERIAL_KEYS {
            let Some((head, rest)) = text[at..].split_at_checked(key.len()) else { continue };
            if !head.eq_ignore_ascii_case(key.as_bytes()) {
                continue;
            }

            let separators = rest.iter().take_while(|byte| b" :.=".contains(byte)).count();
            let rest = &rest[separators..];
            let length =
                rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'-').count();
            if length >= MIN_CHARS {
                found.push(&rest[..length]);
            }
        }
    }
    found
}

/// Returns the serial numbers in the name of a supply, as in `S/N:CRUM-210418C7D21`, or in `;SN48178080E0000481` with
/// no separator. A prefix such as `CRUM-` is not part of the result. A value without a digit is a placeholder.
fn cartridge_serials(name: &[u8]) -> Vec<&[u8]> {
    const MIN_CHARS: usize = 6;
    let has_digit = |text: &[u8]| text.iter().any(u8::is_ascii_digit);

    let labelled = labelled_serials(name).into_iter().map(|value| {
        let letters = value.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
        value[letters..].strip_prefix(b"-").unwrap_or(value)
    });
    let joined = name.split(|byte| !byte.is_ascii_alphanumeric()).filter_map(|word| word.strip_prefix(b"SN"));

    labelled.chain(joined).filter(|serial| serial.len() >= MIN_CHARS && has_digit(serial)).collect()
}

#[cfg(test)]
mod tests;
