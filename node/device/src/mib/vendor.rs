//! Vendor knowledge as data: the table in `vendors.toml`, and lookup of the objects that profile headers
//! list.
//!
//! The table says which brand a device is, and which devices are printers. This module knows the format of
//! these lists, but no vendor by name. A new family is a profile (`profiles/*.rhai`), and a new brand is an
//! entry in the table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use quire_proto::address::Mac;
use quire_proto::oid::Oid;
use serde::Deserialize;

use super::{localization, oids, text};
use crate::read::answers::{SnmpAnswers, octets};

/// The contents of `vendors.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VendorTable {
    pub(crate) common: CommonVendorData,
    /// The enterprise numbers of each family.
    pub(crate) enterprises: BTreeMap<String, Vec<u32>>,
    pub(crate) brand: Vec<Brand>,
    pub(crate) judge: ClassifyRules,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommonVendorData {
    pub(crate) device_id: Vec<VendorOid>,
    /// Substrings of a sysDescr that describes a network card or a product line, not a model.
    pub(crate) cards: Vec<String>,
    /// Words that a sysDescr may begin with and that name no maker of printers.
    pub(crate) not_makers: Vec<String>,
    /// Pairs of delimiters that enclose the model in a sysDescr.
    pub(crate) model_marks: Vec<(String, String)>,
}

/// A vendor's OID. `vendors.toml` writes it without the prefix `1.3.6.1.4.1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(crate) struct VendorOid(pub(crate) Oid);

impl From<String> for VendorOid {
    fn from(text: String) -> Self {
        let arcs: Vec<u32> = text.split('.').filter_map(|arc| arc.parse().ok()).collect();
        VendorOid(oids::oid(oids::ENTERPRISES).child(&arcs))
    }
}

/// The rules that tell printers from other equipment.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClassifyRules {
    /// sysObjectIDs below these are other equipment.
    pub(crate) others: Vec<VendorOid>,
    /// sysObjectIDs below these are general-purpose systems.
    pub(crate) systems: Vec<VendorOid>,
    /// Prefixes of the sysDescr of general-purpose systems.
    pub(crate) system_descr: Vec<String>,
    pub(crate) other_words: Vec<String>,
    pub(crate) printer_words: Vec<String>,
}

/// A brand name as printed on a device, and the family of MIBs that its devices serve.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Brand {
    pub(crate) name: String,
    pub(crate) words: Vec<String>,
    pub(crate) family: Option<String>,
    #[serde(default)]
    pub(crate) default: bool,
    /// sysObjectIDs below these belong to this brand alone.
    #[serde(default)]
    pub(crate) object_ids: Vec<VendorOid>,
    /// Prefixes of MAC addresses that only this brand's own network cards have.
    #[serde(default)]
    macs: Vec<[u8; 3]>,
    /// What stands before the MAC address, or its end, in the host names that the factory gives.
    #[serde(default)]
    hosts: Vec<String>,
    /// Prefixes of the sysDescr of this brand's printers.
    #[serde(default)]
    pub(crate) descr: Vec<String>,
}

/// The built-in table. A unit test checks that it parses.
pub(crate) static VENDORS: LazyLock<VendorTable> =
    LazyLock::new(|| toml::from_str(include_str!("vendors.toml")).unwrap_or_default());

/// True when `candidate` lies below one of the table's `roots`.
pub(crate) fn is_below(candidate: &Oid, roots: &[VendorOid]) -> bool {
    roots.iter().any(|root| candidate.starts_with(&root.0))
}

impl VendorTable {
    /// The family of this enterprise number.
    pub(crate) fn family_of(&self, enterprise: u32) -> Option<&str> {
        let mut families = self.enterprises.iter();
        families.find(|(_, numbers)| numbers.contains(&enterprise)).map(|(id, _)| id.as_str())
    }

    /// The brand that a text begins with; the longest word wins.
    pub(crate) fn brand_by_prefix(&self, text: &str) -> Option<&Brand> {
        let named = self.brand.iter().filter_map(|brand| {
            let words = brand.words.iter().filter(|word| text::begins_with_word(text, word));
            Some((words.map(String::len).max()?, brand))
        });
        named.max_by_key(|(longest, _)| *longest).map(|(_, brand)| brand)
    }

    /// The brand whose sysObjectIDs include this one.
    pub(crate) fn brand_by_object_id(&self, object_id: &Oid) -> Option<&Brand> {
        self.brand.iter().find(|brand| is_below(object_id, &brand.object_ids))
    }

    /// The brand that made the network card with this address.
    pub(crate) fn brand_by_mac(&self, mac: Mac) -> Option<&Brand> {
        self.brand.iter().find(|brand| brand.macs.iter().any(|prefix| mac.octets().starts_with(prefix)))
    }

    /// The brand whose factory begins host names with exactly this text.
    pub(crate) fn brand_by_host_prefix(&self, prefix: &str) -> Option<&Brand> {
        self.brand.iter().find(|brand| brand.hosts.iter().any(|host| host == prefix))
    }

    /// The brand that a family has when nothing else names one.
    pub(crate) fn default_brand(&self, family: &str) -> Option<&Brand> {
        self.brand.iter().find(|brand| brand.default && brand.family.as_deref() == Some(family))
    }
}

/// Normalizes a maker's name, such as the MFG of an IEEE 1284 id: the table's brand, else the text without the legal
/// form. Returns `None` for a placeholder.
pub(crate) fn maker_name(text: &str) -> Option<String> {
    const LEGAL_FORMS: [&str; 14] = [
        "inc",
        "co",
        "ltd",
        "corp",
        "corporation",
        "company",
        "limited",
        "llc",
        "gmbh",
        "ag",
        "sa",
        "spa",
        "bv",
        "jsc",
    ];
    const PLACEHOLDERS: [&str; 14] = [
        "generic",
        "unknown",
        "none",
        "null",
        "na",
        "other",
        "default",
        "oem",
        "printer",
        "vendor",
        "manufacturer",
        "not",
        "tray",
        "standard",
    ];
    const MAX_CHARS: usize = 40;
    /// Words in capitals up to this length are taken for abbreviations.
    const MAX_ABBREVIATION: usize = 3;

    if let Some(brand) = VENDORS.brand_by_prefix(text.trim()) {
        return Some(brand.name.clone());
    }

    let is_in = |list: &[&str], word: &str| {
        let letters: String = word.chars().filter(|c| c.is_alphanumeric()).collect();
        list.iter().any(|known| known.eq_ignore_ascii_case(&letters))
    };
    let normalize_case = |word: &str| {
        if word.len() > MAX_ABBREVIATION && word.bytes().all(|b| b.is_ascii_uppercase()) {
            format!("{}{}", &word[..1], word[1..].to_ascii_lowercase())
        } else {
            word.to_owned()
        }
    };
    let words = text.split([' ', '_', ',']).filter(|word| !word.is_empty());
    let words: Vec<String> =
        words.take_while(|word| !is_in(&LEGAL_FORMS, word)).map(normalize_case).collect();
    let name = words.join(" ");

    let is_name = name.chars().filter(|c| c.is_alphabetic()).count() > 1 && name.chars().count() <= MAX_CHARS;
    (is_name && text::is_decoded(&name) && !is_in(&PLACEHOLDERS, words.first()?)).then_some(name)
}

/// A value with the OIDs that it came from, joined by `+`.
pub(crate) type Sourced<T> = (T, String);

/// The first alternative of a field that the device answered, as text.
pub(crate) fn field_text(
    answers: &SnmpAnswers,
    field: &[VendorOid],
    charset: Option<i64>,
) -> Option<Sourced<String>> {
    field.iter().find_map(|VendorOid(oid)| {
        let text = text::clean(octets(answers.get(oid)?)?, charset)?;
        Some((text, oid.to_string()))
    })
}

/// The text of an instance that is a name, a location or a model.
pub(crate) fn label(answers: &SnmpAnswers, oid: &Oid) -> Option<Sourced<String>> {
    let bytes = octets(answers.get(oid)?)?;
    Some((text::label(bytes, localization::charset_for_label(answers, bytes))?, oid.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vendor_table_parses_and_is_consistent() {
        let table: VendorTable = toml::from_str(include_str!("vendors.toml")).unwrap();
        for brand in &table.brand {
            if let Some(family) = &brand.family {
                assert!(table.enterprises.contains_key(family), "{}: no family {family}", brand.name);
            }
        }

        for family in table.enterprises.keys() {
            let is_default = |brand: &&Brand| brand.default && brand.family.as_ref() == Some(family);
            assert!(table.brand.iter().filter(is_default).count() <= 1, "{family}");
        }
    }

    #[test]
    fn maker_name_is_normalized_and_placeholders_are_rejected() {
        for (text, name) in [
            ("Hewlett-Packard", "HP"),
            ("KATUSHA", "Katusha"),
            ("ABC Imaging Co.,Ltd.", "ABC Imaging"),
            ("F+ imaging", "F+ imaging"),
            ("iDPRT, Inc.", "iDPRT"),
        ] {
            assert_eq!(maker_name(text).as_deref(), Some(name));
        }

        for text in ["", "Generic", "UNKNOWN", "N/A", "Not Available", "0000", "-", "Tray 1"] {
            assert_eq!(maker_name(text), None, "{text}");
        }
    }

    #[test]
    fn an_alert_rule_may_name_a_brand_by_any_of_its_words() {
        use quire_coordinator::condition::AlertCondition;
        use quire_coordinator::condition::field::FieldValue;
        for brand in &VENDORS.brand {
            // "Thermal ..." is the start of a description, not a name.
            for word in brand.words.iter().filter(|word| !word.starts_with("Thermal ")) {
                let rule = AlertCondition::parse(&format!("device.vendor == \"{word}\"")).unwrap();
                assert_eq!(
                    rule.holds(&|_| FieldValue::Text(brand.name.as_str().into())),
                    Some(true),
                    "{word}"
                );
            }
        }
    }

    #[test]
    fn longest_matching_brand_word_wins() {
        let brand = |text: &str| VENDORS.brand_by_prefix(text).map(|brand| brand.name.as_str());
        assert_eq!(brand("FUJI XEROX DocuPrint"), Some("Fuji Xerox"));
        assert_eq!(brand("TA_UTAX Printing System"), Some("UTAX"));
        assert_eq!(brand("NASHUATEC MP C3003 1.05 / NASHUATEC Network Printer C model"), Some("Nashuatec"));
        assert_eq!(brand("HPE Switch"), None);
        assert_eq!(brand("Okidoki"), None);
    }
}
