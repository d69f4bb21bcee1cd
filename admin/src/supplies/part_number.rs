//! The part number in a supply's description. The Printer MIB has no object for it.

/// The first word that looks like a part number, such as `CF400X`, `TK-8527C` or `006R01509`.
pub(super) fn part_number(name: &str) -> Option<String> {
    // Everything from the serial number on is ignored.
    let serial_start = ["S/N", "SN:", ";SN"].iter().filter_map(|mark| name.find(mark)).min();
    let description = &name[..serial_start.unwrap_or(name.len())];

    let mut before = "";
    for word in description.split([' ', ',', ';', ':', '(', ')']) {
        if let Some(part) = word_as_part_number(before, word) {
            return Some(part);
        }
        before = word;
    }
    None
}

/// Reads `word` as a part number. `before` is the word that precedes it.
fn word_as_part_number(before: &str, word: &str) -> Option<String> {
    let is_allowed =
        |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || "-/".contains(letter);
    let is_code = (1..=24).contains(&word.len()) && word.chars().all(is_allowed);
    let has_digit = word.contains(|letter: char| letter.is_ascii_digit());
    if !is_code || !has_digit {
        return None;
    }

    match before {
        // Canon's part numbers have a space after these prefixes.
        "C-EXV" | "GPR" | "NPG" | "CRG" => Some(format!("{before} {word}")),
        // The word after these is the printer's model.
        "Phaser" | "WorkCentre" | "VersaLink" | "AltaLink" => None,
        "Cartridge" | "PN" | "P/N" if word.len() >= 3 => Some(word.to_owned()),
        _ => {
            let min_length = if word.contains(|letter: char| letter.is_ascii_uppercase()) { 4 } else { 6 };
            (word.len() >= min_length).then(|| word.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supply_part_number_is_distinguished_from_serial_numbers_and_models() {
        for (name, part) in [
            ("Black Cartridge HP CF400X", Some("CF400X")),
            ("TK-8527C", Some("TK-8527C")),
            ("Black Toner, PN 006R01509;SN48178080E0000481", Some("006R01509")),
            ("Black Ink Supply Unit T9441/T9451/T9461", Some("T9441/T9451/T9461")),
            ("Canon C-EXV 58 Black Toner", Some("C-EXV 58")),
            ("Canon Cartridge 055 Cyan", Some("055")),
            ("Black Toner S/N:CRUM-210418C7D21", None),
            ("Cartuccia toner ciano, Phaser 6130N", None),
            ("Black Toner Cartridge OKI DATA CORP", None),
            ("Staple Cartridge 2", None),
        ] {
            assert_eq!(part_number(name).as_deref(), part, "{name}");
        }
    }
}
