//! The columns that imports read, and the usual spellings of their headings.
//!
//! Words are compared by their letters and digits alone, so case, spaces, accents and punctuation do not matter.

use quire_proto::input::fold_word;
use serde::{Deserialize, Serialize};

/// What a column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "`noun` names them")]
pub enum SheetColumn {
    Unused,
    Customer,
    AccountNumber,
    Site,
    SiteAccountNumber,
    Address,
    PostalCode,
    City,
    Region,
    Country,
    Contact,
    Email,
    Phone,
    Notes,
    Serial,
    Make,
    Model,
    EquipmentId,
    IpAddress,
    Managed,
    MeterDate,
    Total,
    Mono,
    Color,
    /// Quire's id of a device, as its own export has it. Only the equipment import reads it.
    #[value(skip)]
    #[serde(skip)]
    Device,
}

impl SheetColumn {
    /// Its name within a sentence.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Unused => "not used",
            Self::Customer => "customer",
            Self::AccountNumber => "account number",
            Self::Site => "site",
            Self::SiteAccountNumber => "site's account number",
            Self::Address => "address",
            Self::PostalCode => "postal code",
            Self::City => "city",
            Self::Region => "state or province",
            Self::Country => "country",
            Self::Contact => "contact",
            Self::Email => "email",
            Self::Phone => "phone",
            Self::Notes => "notes",
            Self::Serial => "serial number",
            Self::Make => "make",
            Self::Model => "model",
            Self::EquipmentId => "equipment ID",
            Self::IpAddress => "IP address",
            Self::Managed => "managed",
            Self::MeterDate => "meter date",
            Self::Total => "total meter",
            Self::Mono => "monochrome meter",
            Self::Color => "colour meter",
            Self::Device => "device",
        }
    }
}

/// Each column's words, without an ending of [`NUMBER_WORDS`].
const SERIAL_WORDS: [&str; 7] =
    ["serial", "serien", "ser", "deviceserial", "printerserial", "machineserial", "sn"];
const EQUIPMENT_WORDS: [&str; 6] = ["equipment", "equip", "eq", "eqp", "machine", "gerate"];
const NUMBER_WORDS: [&str; 7] = ["number", "nummer", "num", "nbr", "no", "nr", "id"];
const MANAGED_WORDS: [&str; 7] =
    ["managed", "ismanaged", "manageddevice", "managedstatus", "undercontract", "oncontract", "verwaltet"];

const ACCOUNT_WORDS: [&str; 4] = ["account", "acct", "customer", "kunden"];

/// The column that a heading names. A remark in brackets, as in `Managed (yes/no)`, is ignored.
pub(crate) fn column_of(heading: &str) -> Option<SheetColumn> {
    let heading =
        heading.split(['(', '[']).next().filter(|text| !text.bytes().any(|byte| byte.is_ascii_digit()))?;
    let word = fold_word(&heading.replace('#', "no"));
    let stem = NUMBER_WORDS.iter().find_map(|ending| word.strip_suffix(ending));
    let managed = ["yesno", "yn"].iter().find_map(|ending| word.strip_suffix(ending)).unwrap_or(&word);
    Some(match word.as_str() {
        "customer" | "customername" | "entity" | "entityname" | "client" | "clientname" | "company"
        | "companyname" | "kunde" | "kundenname" => SheetColumn::Customer,
        "site" | "sitename" | "standort" => SheetColumn::Site,
        "address" | "street" | "streetaddress" | "postaladdress" | "deliveryaddress" | "adresse"
        | "anschrift" | "straße" | "strasse" => SheetColumn::Address,
        "postalcode" | "postcode" | "zip" | "zipcode" | "plz" => SheetColumn::PostalCode,
        "city" | "town" | "ort" => SheetColumn::City,
        "province" | "stateprovince" => SheetColumn::Region,
        "country" | "land" => SheetColumn::Country,
        "contact" | "contactname" | "contactperson" | "ansprechpartner" => SheetColumn::Contact,
        "email" | "emailaddress" | "contactemail" => SheetColumn::Email,
        "phone" | "phonenumber" | "telephone" | "contactphone" | "telefon" => SheetColumn::Phone,
        "notes" | "customernotes" | "sitenotes" => SheetColumn::Notes,
        "make" | "manufacturer" | "vendor" | "hersteller" => SheetColumn::Make,
        "model" | "modelname" | "modell" => SheetColumn::Model,
        "assetid" => SheetColumn::EquipmentId,
        "ip" | "ipaddress" | "ipadresse" => SheetColumn::IpAddress,
        "latestmetertimestamp"
        | "metertimestamp"
        | "meterdate"
        | "lastmeterdate"
        | "readingdate"
        | "ablesedatum" => SheetColumn::MeterDate,
        "total" | "totalmeter" | "totalpages" | "gesamt" => SheetColumn::Total,
        "totalblack" | "totalmono" | "mono" | "monochrome" | "monometer" | "monochromemeter"
        | "blackmeter" => SheetColumn::Mono,
        "totalcolor" | "totalcolour" | "colormeter" | "colourmeter" => SheetColumn::Color,
        "id" | "device" | "deviceid" => SheetColumn::Device,
        _ if SERIAL_WORDS.contains(&stem.unwrap_or(&word)) => SheetColumn::Serial,
        // "Equipment" alone usually heads the model's name.
        _ if stem.is_some_and(|stem| EQUIPMENT_WORDS.contains(&stem)) => SheetColumn::EquipmentId,
        _ if stem.is_some_and(|stem| ACCOUNT_WORDS.contains(&stem)) => SheetColumn::AccountNumber,
        _ if stem == Some("siteaccount") => SheetColumn::SiteAccountNumber,
        _ if MANAGED_WORDS.contains(&managed) => SheetColumn::Managed,
        _ => return None,
    })
}

/// Whether a heading gives way to another one for the same column.
pub(super) fn is_second_choice(heading: &str) -> bool {
    matches!(
        fold_word(heading).as_str(),
        "entity" | "entityname" | "assetid" | "customerid" | "device" | "id"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::choice::parse_managed;

    #[test]
    fn headings_are_known_in_their_usual_spellings() {
        for (column, headings) in [
            (
                Some(SheetColumn::Serial),
                &["SERIAL", "Serial\u{a0}No.", "serial_number", "S/N", "Serial #"][..],
            ),
            (Some(SheetColumn::Serial), &["Seriennummer", "Serial\nnumber"]),
            (Some(SheetColumn::EquipmentId), &["equipment_id", "Equip. #", "EQ No", "Gerätenummer"]),
            (Some(SheetColumn::Managed), &["Managed?", "managed (Y/N)", "Managed Y/N", "Is managed"]),
            (None, &["asset", "Equipment", "Unmanaged", "Serial numbers of our fleet", ""]),
        ] {
            for heading in headings {
                assert_eq!(column_of(heading), column, "{heading}");
            }
        }
    }

    #[test]
    fn only_a_clear_word_is_yes_or_no() {
        for (text, managed) in
            [("YES", true), ("1,00", true), ("Sí", true), ("Not managed", false), ("0", false)]
        {
            assert_eq!(parse_managed(text), Ok(managed), "{text}");
        }
        for text in ["maybe", "-1", ".1", "10", "?", "y/n"] {
            assert!(parse_managed(text).is_err(), "{text}");
        }
    }
}
