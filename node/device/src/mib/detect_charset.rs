//! Detection of Windows-1252 and Shift-JIS in a text whose character set is not declared.
//!
//! A device's texts are a few words long, too short for `chardetng` alone. Its guess therefore counts only if
//! the decoded text also looks like natural language. A text in any other character set gives `None`.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{SHIFT_JIS, WINDOWS_1252};

/// The symbols of Windows-1252 that may appear between two letters.
const INNER_SYMBOLS: &str = "’´·–—…®™\u{a0}\u{ad}";
/// The symbols of Windows-1252 that may appear anywhere but between two letters.
const OUTER_SYMBOLS: &str = "•‘‚“”„€©°§«»¿¡£×¼½¾";

/// With fewer bytes outside ASCII, the detector cannot tell the Latin character sets apart.
const MIN_BYTES_TO_GUESS: usize = 3;

/// Decodes the bytes as Windows-1252 or Shift-JIS, if they look like one of the two.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    // Not the end of the stream: the device may have cut the last character.
    detector.feed(bytes, false);
    // Given a top-level domain, the detector prefers that country's character set unless the evidence is strong.
    let guess = |domain: Option<&str>| detector.guess(domain.map(str::as_bytes), Utf8Detection::Deny);

    let western = WINDOWS_1252.decode_without_bom_handling(bytes).0;
    let may_be_western = is_western(&western);
    if let Some(japanese) = decode_japanese(bytes) {
        // Common kanji and all kana begin with a byte from 0x81 to 0x9F, which is rare in Western text.
        let is_word = has_wide_pair(&japanese) && bytes.iter().any(|byte| (0x81..0xa0).contains(byte));
        // There are two signs of Japanese: the text has a Japanese word, and it does not look Western. One sign needs
        // the unbiased detector to agree. With both, the detector is biased towards Japanese.
        let hint = (is_word && !may_be_western).then_some("jp");
        if guess(hint) == SHIFT_JIS && (is_word || !may_be_western) {
            return Some(japanese);
        }
        // The text looks Japanese but the detector disagrees, so neither decoding is safe.
        if is_word {
            return None;
        }
    }

    // With too little evidence, the French domain biases the detector towards Windows-1252.
    let has_few_bytes = bytes.iter().filter(|byte| !byte.is_ascii()).count() < MIN_BYTES_TO_GUESS;
    let guessed = guess(has_few_bytes.then_some("fr")).decode_without_bom_handling(bytes).0;
    (may_be_western && guessed == western).then(|| western.into_owned())
}

/// Decodes the bytes as Shift-JIS if all characters are assigned, apart from a truncated one at the end.
fn decode_japanese(bytes: &[u8]) -> Option<String> {
    let text = SHIFT_JIS.decode_without_bom_handling(bytes).0;
    let text = text.strip_suffix('\u{fffd}').unwrap_or(&text);
    let is_unassigned = |c: char| matches!(c, '\u{80}' | '\u{e000}'..='\u{f8ff}' | '\u{fffd}');
    (!text.is_ascii() && !text.contains(is_unassigned)).then(|| text.to_owned())
}

/// True if two full-width characters follow each other.
fn has_wide_pair(text: &str) -> bool {
    let is_wide = |c: char| ('\u{3000}'..='\u{ff60}').contains(&c);
    text.chars().zip(text.chars().skip(1)).any(|(one, next)| is_wide(one) && is_wide(next))
}

/// True if a text looks like a Western European language: mostly ASCII, with accents and symbols in the places
/// where people write them.
pub(crate) fn is_western(text: &str) -> bool {
    let chars: Vec<char> = std::iter::once(' ').chain(text.chars()).chain([' ']).collect();
    let is_foreign_word = |word: &str| word.chars().count() > 1 && !word.chars().any(|c| c.is_ascii());
    text.contains(|c: char| c.is_ascii_alphanumeric())
        && chars.windows(3).all(|three| fits_between(three[0], three[1], three[2]))
        && !text.split(|c: char| !c.is_alphabetic()).any(is_foreign_word)
}

/// True if `c` is plausible between these two neighbours in a Western European text.
fn fits_between(before: char, c: char, after: char) -> bool {
    let is_plain = |c: char| c.is_ascii() || c == '\u{a0}';
    // The first arm that matches decides.
    match c {
        _ if is_plain(c) => true,
        // Three characters outside ASCII in a row suggest another script.
        _ if !is_plain(before) && !is_plain(after) => false,
        // In Shift-JIS these bytes begin common characters.
        'ƒ' | 'ˆ' | 'Ÿ' => false,
        // These capitals are plausible only at the start of a word.
        'Š' | 'Œ' | 'Ž' => after.is_ascii_lowercase() && !before.is_alphanumeric(),
        '²' | '³' => before == 'm',
        // Any other letter fits, except a capital after a small letter.
        _ if c.is_alphabetic() => !(c.is_uppercase() && before.is_lowercase()),
        // Only symbols are left. Two in a row from outside ASCII are implausible.
        _ if !is_plain(after) && !after.is_alphabetic() => false,
        _ if OUTER_SYMBOLS.contains(c) => !(before.is_alphabetic() && after.is_alphabetic()),
        _ => INNER_SYMBOLS.contains(c),
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::Encoding;

    use super::*;

    /// Encodes each of the `|`-separated texts, and returns those that do not decode to the original, with the result.
    fn failed_round_trips(encoding: &'static Encoding, texts: &str) -> Vec<(String, Option<String>)> {
        let decoded = texts.split('|').map(|text| (text.to_owned(), decode(&encoding.encode(text).0)));
        decoded.filter(|(text, decoded)| decoded.as_ref() != Some(text)).collect()
    }

    #[test]
    fn charset_detection_decodes_western_texts_as_windows_1252() {
        let texts = "Hall – 2nd, Joe’s|Joe’s|Büro|Unità|Bibliothèque|Salle des élèves|élève|1er étage|Größe|Køkken|\
                     Recepção|Dirección|2º andar|Planta 1ª|Océ|Straße 5|Pääkonttori|Våning 2|„Büro“ Süd|L’été|\
                     “Sales”|20 m²|Cœur|Acme® Laser|BÜRO|Prêt|Salle n° 3|Økonomi|Kopieën|5 € a page|Città|Año|\
                     Salle des élèves à côté du préau|Größeres Büro für Prüfer|Recepção e administração|\
                     Första våningen, höger dörr på gården|Trykkeri på første sal, værelse ved køkkenet";
        assert_eq!(failed_round_trips(WINDOWS_1252, texts), []);
    }

    #[test]
    fn charset_detection_decodes_japanese_texts_as_shift_jis() {
        let texts = "総務部|東京|受付|本社 3F|2階 会議室|ブラックトナー|Acme 複合機 C3520|営業部|経理|印刷できます|\
                     職員室|事務所|大阪支店|コピー機|1F 倉庫";
        assert_eq!(failed_round_trips(SHIFT_JIS, texts), []);
        assert_eq!(decode(&SHIFT_JIS.encode("ブラック").0[..7]).as_deref(), Some("ブラッ"));
    }

    #[test]
    fn charset_detection_omits_texts_in_unsupported_charsets_rather_than_garbling_them() {
        for (encoding, texts) in [
            (encoding_rs::WINDOWS_1251, "Бухгалтерия|Склад|Цех 2|каб. 12|Готов|2 этаж|ИТ"),
            (encoding_rs::KOI8_R, "Бухгалтерия|Склад"),
            (encoding_rs::IBM866, "Бухгалтерия|Склад"),
            (encoding_rs::ISO_8859_2, "Księgowość|Zespół obraz.|Dział kadr|Účetní oddělení"),
            (encoding_rs::WINDOWS_1250, "Dział kadr|Kancelář ředitele"),
            (encoding_rs::WINDOWS_1253, "Λογιστήριο"),
            (encoding_rs::GBK, "财务部|办公室|3楼|会议室 2"),
            (encoding_rs::BIG5, "會議室|辦公室"),
            (encoding_rs::EUC_KR, "사무실|2층"),
            (encoding_rs::EUC_JP, "総務部|ブラック"),
            (SHIFT_JIS, "南|A棟|ﾄﾅｰ|3階|A室|B館"),
        ] {
            let mut garbled = failed_round_trips(encoding, texts);
            garbled.retain(|(_, decoded)| decoded.is_some());
            assert_eq!(garbled, [], "{}", encoding.name());
        }
    }
}
