//! The usual spellings of a spreadsheet's headings, and of yes and no.
//!
//! Words are compared by their letters and digits alone, so case, spaces, accents and punctuation do not matter.

use quire_proto::input::fold_word;

/// What a column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SheetColumn {
    Serial,
    Managed,
    EquipmentId,
    /// Chooses among devices with the same serial number.
    Site,
    /// Quire's id of the device, as its own export has it.
    Device,
}

/// Each column's words, without an ending of [`NUMBER_WORDS`].
const SERIAL_WORDS: [&str; 7] =
    ["serial", "serien", "ser", "deviceserial", "printerserial", "machineserial", "sn"];
const EQUIPMENT_WORDS: [&str; 6] = ["equipment", "equip", "eq", "eqp", "machine", "gerate"];
const NUMBER_WORDS: [&str; 7] = ["number", "nummer", "num", "nbr", "no", "nr", "id"];
const MANAGED_WORDS: [&str; 7] =
    ["managed", "ismanaged", "manageddevice", "managedstatus", "undercontract", "oncontract", "verwaltet"];

/// The column that a heading names. A remark in brackets, as in `Managed (yes/no)`, is ignored.
pub(super) fn column_of(heading: &str) -> Option<SheetColumn> {
    let heading = heading.split(['(', '[']).next().unwrap_or_default();
    let word = fold_word(&heading.replace('#', "no"));
    let stem = NUMBER_WORDS.iter().find_map(|ending| word.strip_suffix(ending));
    let managed = ["yesno", "yn"].iter().find_map(|ending| word.strip_suffix(ending)).unwrap_or(&word);
    match word.as_str() {
        "site" | "sitename" => Some(SheetColumn::Site),
        "id" | "device" | "deviceid" => Some(SheetColumn::Device),
        _ if SERIAL_WORDS.contains(&stem.unwrap_or(&word)) => Some(SheetColumn::Serial),
        // "Equipment" alone usually heads the model's name.
        _ if stem.is_some_and(|stem| EQUIPMENT_WORDS.contains(&stem)) => Some(SheetColumn::EquipmentId),
        _ if MANAGED_WORDS.contains(&managed) => Some(SheetColumn::Managed),
        _ => None,
    }
}

/// Whether a cell says that it has no value.
pub(super) fn is_blank(cell: &str) -> bool {
    ["", "-", "–", "—", "n/a", "null"].iter().any(|blank| cell.eq_ignore_ascii_case(blank))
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
