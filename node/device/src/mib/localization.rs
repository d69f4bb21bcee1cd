//! Selection of the character set of a device's texts (RFC 3805 section 2.2.1.1).
//!
//! prtLocalizationTable has a character set for each language. prtGeneralCurrentLocalization selects the row for
//! descriptions, and prtConsoleLocalization the row for the panel. A read requests these objects only if a text
//! needs them.

use quire_proto::oid::Oid;

use super::{oids, text};
use crate::read::answers::{SnmpAnswers, number, octets};

/// The columns that select a row of prtLocalizationTable.
pub(crate) const SELECTORS: [&[u32]; 2] = [oids::PRT_CURRENT_LOCALIZATION, oids::PRT_CONSOLE_LOCALIZATION];

/// prtLocalizationCharacterSet of the current localization, or of the first if the device selects none.
pub(crate) fn charset(answers: &SnmpAnswers) -> Option<i64> {
    let (first_oid, first_value) = answers.first(oids::PRT_CHARSET)?;
    match selected(answers, oids::PRT_CURRENT_LOCALIZATION) {
        // The last arc alone is compared, because some devices have another hrDeviceIndex in each table.
        Some(oid) if oid.arcs().last() != first_oid.arcs().last() => answers.get(&oid).and_then(number),
        Some(_) | None => number(first_value),
    }
}

/// The character set of the panel's text.
pub(crate) fn console_charset(answers: &SnmpAnswers) -> Option<i64> {
    let own = selected(answers, oids::PRT_CONSOLE_LOCALIZATION).and_then(|oid| answers.get(&oid));
    own.and_then(number).or_else(|| charset(answers))
}

/// The instance of prtLocalizationCharacterSet that one of the [`SELECTORS`] names.
fn selected(answers: &SnmpAnswers, selector: &[u32]) -> Option<Oid> {
    let (device, value) = answers.rows(selector).next()?;
    let index = u32::try_from(number(value)?).ok().filter(|index| *index > 0)?;
    Some(oids::oid(oids::PRT_CHARSET).child(device.arcs()).child(&[index]))
}

/// The character set for a name, a location or a model, if it can affect how these bytes are decoded.
pub(crate) fn charset_for_label(answers: &SnmpAnswers, bytes: &[u8]) -> Option<i64> {
    if text::label_needs_charset(bytes) { charset(answers) } else { None }
}

/// The columns whose first rows a read must request now: none if no text depends on the character set.
pub(crate) fn wanted_columns(answers: &SnmpAnswers) -> Vec<Oid> {
    const LABELS: [&[u32]; 7] = [
        oids::SYS_DESCR,
        oids::SYS_NAME,
        oids::SYS_LOCATION,
        oids::HR_DEVICE_DESCR,
        oids::PRT_NAME,
        oids::INPUT_VENDOR,
        oids::OUTPUT_VENDOR,
    ];

    let any_value = |roots: &[&[u32]], needs_charset: fn(&[u8]) -> bool| {
        let values = roots.iter().flat_map(|root| answers.rows(root));
        values.filter_map(|(_, value)| octets(value)).any(needs_charset)
    };
    let is_needed = any_value(&LABELS, text::label_needs_charset)
        || any_value(&[oids::SUPPLY_DESCR, oids::CONSOLE_TEXT], text::needs_charset)
        || any_value(&[oids::ENTERPRISES], |bytes| std::str::from_utf8(bytes).is_err());
    if !is_needed {
        return Vec::new();
    }

    SELECTORS.into_iter().chain([oids::PRT_CHARSET]).map(oids::oid).collect()
}

/// The selected character sets that are not known yet, once [`wanted_columns`] has found the table.
pub(crate) fn missing_charsets(answers: &SnmpAnswers) -> Vec<Oid> {
    if answers.first(oids::PRT_CHARSET).is_none() {
        return Vec::new();
    }

    let selected = SELECTORS.into_iter().filter_map(|selector| selected(answers, selector));
    let mut missing: Vec<Oid> = selected.filter(|oid| answers.get(oid).is_none()).collect();
    missing.dedup();
    missing
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{Reading, Via};

    use crate::responder::{MemoryResponder, ResponderQuirk};

    /// English in roman-8, Russian in ISO 8859-5, Japanese in Shift-JIS and Polish in ISO 8859-2.
    fn printer(current: u32, console: u32, more: &str) -> MemoryResponder {
        MemoryResponder::parse(&format!(
            "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.5.1.1.1|2|3\n\
             1.3.6.1.2.1.43.5.1.1.2.1|2|{current}\n1.3.6.1.2.1.43.5.1.1.10.1|2|{console}\n\
             1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.7.1.1.4.1.1|2|2004\n\
             1.3.6.1.2.1.43.7.1.1.4.1.2|2|8\n1.3.6.1.2.1.43.7.1.1.4.1.3|2|2024\n\
             1.3.6.1.2.1.43.7.1.1.4.1.4|2|5\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Drum\n{more}"
        ))
    }

    fn read(responder: &MemoryResponder) -> Box<Reading> {
        responder.read(Via::SnmpV2c, None).0.reading.unwrap()
    }

    const POLISH_DRUM: &str = "1.3.6.1.2.1.43.11.1.1.6.1.1|4x|42ea62656e20bff3b37479\n";
    const RUSSIAN_PANEL: &str = "1.3.6.1.2.1.43.16.5.1.2.1.1|4x|b3dee2ded2\n";

    #[test]
    fn supply_names_and_panel_text_are_each_decoded_in_their_own_charset() {
        let mut responder = printer(4, 2, &format!("{POLISH_DRUM}{RUSSIAN_PANEL}"));
        for (quirk, via) in [(ResponderQuirk::Good, Via::SnmpV2c), (ResponderQuirk::V1, Via::SnmpV1)] {
            responder.quirk = quirk;
            let reading = responder.read(via, None).0.reading.unwrap();
            assert_eq!(reading.supplies[0].name, "Bęben żółty");
            assert_eq!(reading.display.as_deref(), Some("Готов"));
        }

        assert_eq!(read(&printer(2, 0, RUSSIAN_PANEL)).display.as_deref(), Some("Готов"));
        assert_eq!(read(&printer(9, 9, RUSSIAN_PANEL)).display, None, "no other row is used instead");
    }

    #[test]
    fn model_from_any_source_is_decoded_in_the_current_character_set() {
        // "Лазер 20" in ISO 8859-5.
        const NAME: &str = "bbd0d7d5e0203230";
        for line in [
            format!("1.3.6.1.2.1.25.3.2.1.3.1|4x|{NAME}\n"),
            format!("1.3.6.1.2.1.43.5.1.1.16.1|4x|{NAME}\n"),
            format!("1.3.6.1.4.1.2699.1.2.1.2.1.1.3.1|4x|4d444c3a{NAME}3b\n"),
            format!("1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.1602.4.7\n1.3.6.1.4.1.1602.1.1.1.1.0|4x|{NAME}\n"),
        ] {
            assert_eq!(read(&printer(2, 2, &line)).facts.model.as_deref(), Some("Лазер 20"), "{line}");
            assert_eq!(read(&printer(9, 9, &line)).facts.model, None, "{line}");
        }
    }

    #[test]
    fn undecodable_part_of_a_device_id_does_not_hide_vendor_and_serial() {
        // "MFG:Canon;DES:" and ";SN:ABC12345;" around Cyrillic letters.
        let id = "4d46473a43616e6f6e3b4445533abbd0d7d5e03b534e3a41424331323334353b";
        let text = format!("1.3.6.1.2.1.43.10.2.1.4.1.1|65|5\n1.3.6.1.4.1.2699.1.2.1.2.1.1.3.1|4x|{id}\n");

        let facts = read(&MemoryResponder::parse(&text)).facts;
        assert_eq!((facts.vendor.as_deref(), facts.serial.as_deref()), (Some("Canon"), Some("ABC12345")));
    }

    #[test]
    fn read_with_a_cached_plan_decodes_panel_text_after_a_change_of_language() {
        let status_line = |status: u8| format!("1.3.6.1.2.1.25.3.5.1.1.1|2|{status}\n");
        let mut plan = None;
        for (console, status, panel, expected) in
            [(2, 3, "4f4b", "OK"), (2, 4, "b3dee2ded2", "Готов"), (4, 3, "55a65049454e4941", "UŚPIENIA")]
        {
            let more = format!("{}1.3.6.1.2.1.43.16.5.1.2.1.1|4x|{panel}\n", status_line(status));
            let finished = printer(1, console, &more).read(Via::SnmpV2c, plan).0;
            assert_eq!(finished.reading.unwrap().display.as_deref(), Some(expected));
            plan = Some(finished.plan);
        }
    }

    #[test]
    fn shift_jis_and_windows_1252_texts_are_decoded() {
        const SJIS_MODEL: &str = "41636d652095a18d878b40204333353230";
        const ASCII_MODEL: &str = "41636d65204d465020333030";
        const SJIS_LOCATION: &str = "918d96b19594";
        const CP1252_LOCATION: &str = "48616c6c209620326e642c204a6f659273";
        const SJIS_DECLARATION: &str = "1.3.6.1.2.1.43.7.1.1.4.1.1|2|17\n";

        let facts = |model: &str, location: &str, declaration: &str| {
            let text = format!(
                "1.3.6.1.2.1.1.1.0|4|Acme printer\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n\
                 1.3.6.1.2.1.1.6.0|4x|{location}\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
                 1.3.6.1.2.1.25.3.2.1.3.1|4x|{model}\n{declaration}1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"
            );
            read(&MemoryResponder::parse(&text)).facts
        };

        let declared = facts(SJIS_MODEL, SJIS_LOCATION, SJIS_DECLARATION);
        assert_eq!(declared.model.as_deref(), Some("Acme 複合機 C3520"));
        assert_eq!(facts(ASCII_MODEL, SJIS_LOCATION, "").location.as_deref(), Some("総務部"));
        assert_eq!(facts(ASCII_MODEL, CP1252_LOCATION, "").location.as_deref(), Some("Hall – 2nd, Joe’s"));
    }
}
