//! Decoding of device texts: character sets, padding, IEEE 1284 ids and placeholder serial numbers.
//!
//! Bytes that are in no declared or detectable character set give no text: a value is left out, never garbled.

use encoding_rs::{EUC_KR, Encoding, GBK, SHIFT_JIS, UTF_16BE, UTF_16LE};
use quire_coordinator::identity::evidence;

use super::detect_charset;

// Values of prtLocalizationCharacterSet (IANACharset, RFC 3808) that `encoding_rs` lacks.
const ROMAN_8: i64 = 2004;
const IBM_850: i64 = 2009;
const IBM_437: i64 = 2011;

/// The other values of prtLocalizationCharacterSet that change how bytes are decoded.
///
/// GB2312 is a subset of GBK, EUC-KR encodes csKSC56011987, and csWindows31J is the Windows variant of Shift_JIS.
/// csUnicode and csUTF16 are big-endian unless a byte order mark says otherwise (RFC 2781 section 4.3).
const ENCODINGS: [(i64, &Encoding); 39] = [
    (5, encoding_rs::ISO_8859_2),
    (6, encoding_rs::ISO_8859_3),
    (7, encoding_rs::ISO_8859_4),
    (8, encoding_rs::ISO_8859_5),
    (9, encoding_rs::ISO_8859_6),
    (10, encoding_rs::ISO_8859_7),
    (11, encoding_rs::ISO_8859_8),
    (12, encoding_rs::WINDOWS_1254),
    (13, encoding_rs::ISO_8859_10),
    (17, SHIFT_JIS),
    (18, encoding_rs::EUC_JP),
    (36, EUC_KR),
    (38, EUC_KR),
    (39, encoding_rs::ISO_2022_JP),
    (109, encoding_rs::ISO_8859_13),
    (111, encoding_rs::ISO_8859_15),
    (112, encoding_rs::ISO_8859_16),
    (113, GBK),
    (114, encoding_rs::GB18030),
    (1000, UTF_16BE),
    (1013, UTF_16BE),
    (1014, UTF_16LE),
    (1015, UTF_16BE),
    (2024, SHIFT_JIS),
    (2025, GBK),
    (2026, encoding_rs::BIG5),
    (2084, encoding_rs::KOI8_R),
    (2086, encoding_rs::IBM866),
    (2088, encoding_rs::KOI8_U),
    (2109, encoding_rs::WINDOWS_874),
    (2250, encoding_rs::WINDOWS_1250),
    (2251, encoding_rs::WINDOWS_1251),
    (2252, encoding_rs::WINDOWS_1252),
    (2253, encoding_rs::WINDOWS_1253),
    (2254, encoding_rs::WINDOWS_1254),
    (2255, encoding_rs::WINDOWS_1255),
    (2256, encoding_rs::WINDOWS_1256),
    (2257, encoding_rs::WINDOWS_1257),
    (2258, encoding_rs::WINDOWS_1258),
];

/// The value of prtLocalizationCharacterSet for UTF-8.
const UTF_8: i64 = 106;

/// Limit on the bytes decoded of one text: four times the longest DisplayString (RFC 2579). The limit matters because
/// a device's texts end up in rows, names and alerts.
const MAX_TEXT_BYTES: usize = 1020;

/// Decodes at most [`MAX_TEXT_BYTES`], and trims whitespace, NULs and control characters. Returns `None` if nothing is
/// left, or if the character set is unknown.
///
/// Valid UTF-8 wins, because devices declare other sets and send UTF-8 (Brother declares ISO 8859-2). The exceptions
/// are ISO-2022-JP and UTF-16, which can be valid UTF-8 too and are recognized only by ESC or NUL between the letters.
pub(crate) fn clean(bytes: &[u8], charset: Option<i64>) -> Option<String> {
    let whole = unpadded(bytes);
    let bytes = &whole[..whole.len().min(MAX_TEXT_BYTES)];

    let only_looks_like_utf_8 =
        |encoding: &'static Encoding| !encoding.is_ascii_compatible() && has_esc_or_nul(bytes);
    // True if the last character was truncated: by our limit, or by the device in a text that is UTF-8 up to there.
    let is_truncated = |error: &std::str::Utf8Error| {
        let is_utf_8_so_far =
            || charset.is_none_or(|it| it == UTF_8) && !bytes[..error.valid_up_to()].is_ascii();
        error.error_len().is_none() && (bytes.len() < whole.len() || is_utf_8_so_far())
    };
    let text = match std::str::from_utf8(bytes) {
        // Fast path: nearly all texts are printable ASCII, with nothing to decode or replace.
        Ok(text) if bytes.iter().all(|b| matches!(b, b' '..=b'~')) => {
            let text = text.trim();
            return (!text.is_empty()).then(|| text.to_owned());
        }
        Ok(_) if declared(charset).is_some_and(only_looks_like_utf_8) => decode(bytes, charset)?,
        Ok(text) => text.to_owned(),
        Err(error) if is_truncated(&error) => {
            String::from_utf8_lossy(&bytes[..error.valid_up_to()]).into_owned()
        }
        Err(_) => decode(bytes, charset)?,
    };

    strip_controls(&text)
}

/// Trims control characters at the ends, and replaces the others with spaces. Returns `None` if nothing is left.
fn strip_controls(text: &str) -> Option<String> {
    let text: String = quire_proto::text::strip_bidi(text)
        .chars()
        .map(|c| if c.is_control() { '\u{1}' } else { c })
        .collect();
    // U+FFFD at either end is a truncated character.
    let text = text
        .trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{1}' | '\u{feff}' | '\u{fffd}'))
        .replace('\u{1}', " ");
    (!text.is_empty()).then_some(text)
}

/// Strips trailing NULs, and the two leading bytes with which HP's objects mark a text as UTF-8.
fn unpadded(bytes: &[u8]) -> &[u8] {
    let bytes = bytes.strip_prefix(b"\xfd\xe8").unwrap_or(bytes);
    &bytes[..bytes.iter().rposition(|b| *b != 0).map_or(0, |last| last + 1)]
}

/// True if the bytes contain ESC or NUL, as ISO-2022-JP and UTF-16 do.
fn has_esc_or_nul(bytes: &[u8]) -> bool {
    bytes.iter().any(|b| matches!(b, 0 | 0x1b))
}

/// The encoding for this value of prtLocalizationCharacterSet, if it is in [`ENCODINGS`].
fn declared(charset: Option<i64>) -> Option<&'static Encoding> {
    ENCODINGS.iter().find(|(number, _)| charset == Some(*number)).map(|(_, encoding)| *encoding)
}

/// Decodes a name, a location or the like. Many people write these in Latin-1, whatever charset the device declares for
/// its panel. So the declared charset is preferred only if the bytes look more like words in it.
pub(crate) fn label(bytes: &[u8], charset: Option<i64>) -> Option<String> {
    let preferred = charset.filter(|_| fits_charset(unpadded(bytes), charset));
    clean(bytes, preferred).or_else(|| clean(bytes, charset))
}

/// Like [`label`], for a text that values are extracted from, such as an IEEE 1284 id. If its character set is
/// unknown, the ASCII is kept and other bytes become U+FFFD. Check each value with [`is_decoded`].
pub(crate) fn lossy(bytes: &[u8], charset: Option<i64>) -> Option<String> {
    label(bytes, charset).or_else(|| {
        let letter = |byte: &u8| match byte {
            _ if byte.is_ascii_control() => ' ',
            _ if byte.is_ascii() => char::from(*byte),
            _ => char::REPLACEMENT_CHARACTER,
        };
        let text: String = unpadded(bytes).iter().take(MAX_TEXT_BYTES).map(letter).collect();
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    })
}

/// False for a part of a [`lossy`] text in which bytes were replaced.
pub(crate) fn is_decoded(text: &str) -> bool {
    !text.contains(char::REPLACEMENT_CHARACTER)
}

/// True for a label whose decoding may depend on prtLocalizationCharacterSet.
pub(crate) fn label_needs_charset(bytes: &[u8]) -> bool {
    let bytes = unpadded(bytes);
    if std::str::from_utf8(bytes).is_ok() {
        has_esc_or_nul(bytes)
    } else {
        implausibility(&latin_1(bytes)) > 0 || clean(bytes, None).is_none()
    }
}

/// True for any other text whose decoding may depend on prtLocalizationCharacterSet.
pub(crate) fn needs_charset(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_err() || has_esc_or_nul(unpadded(bytes))
}

/// True if the bytes are valid in the declared charset and, unless they are UTF-8, look more like words in it than in
/// Latin-1.
fn fits_charset(bytes: &[u8], charset: Option<i64>) -> bool {
    let encoding = declared(charset);
    if encoding.is_some_and(|encoding| !decode_as(encoding, bytes).1) {
        return false;
    }
    if std::str::from_utf8(bytes).is_ok() {
        return true;
    }

    // In a multi-byte encoding, being valid is proof enough.
    let is_multi_byte = encoding.is_some_and(|encoding| !encoding.is_single_byte());
    let as_declared =
        if is_multi_byte { Some(0) } else { decode(bytes, charset).map(|text| implausibility(&text)) };
    as_declared.is_some_and(|as_declared| implausibility(&latin_1(bytes)) > as_declared)
}

/// Decodes the bytes in this encoding. The flag is true if all of them are valid in it.
fn decode_as(encoding: &'static Encoding, bytes: &[u8]) -> (String, bool) {
    // In UTF-16, the last byte may have been a NUL that was stripped as padding.
    let is_utf_16 = encoding == UTF_16BE || encoding == UTF_16LE;
    let stripped_nul: &[u8] = if is_utf_16 && !bytes.len().is_multiple_of(2) { b"\0" } else { b"" };
    let whole = [bytes, stripped_nul].concat();

    let (text, _, has_errors) = encoding.decode(&whole);
    (text.into_owned(), !has_errors)
}

/// The text in the declared character set if the bytes fit it, else in a detected one.
fn decode(bytes: &[u8], charset: Option<i64>) -> Option<String> {
    let text = match (charset, declared(charset)) {
        (_, Some(encoding)) => Some(decode_as(encoding, bytes).0),
        (Some(ROMAN_8), None) => {
            // Some devices declare roman8 and send Latin-1, so choose the one that looks more like words.
            let roman = decode_by_table(bytes, 0xa0, ROMAN_8_LETTERS);
            let is_better = implausibility(&roman) < implausibility(&latin_1(bytes));
            let roman = Some(roman).filter(|text| detect_charset::is_western(text));
            if is_better { roman } else { detect_charset::decode(bytes).or(roman) }
        }
        (Some(IBM_850 | IBM_437), None) => Some(decode_by_table(bytes, 0x80, IBM_LETTERS)),
        (_, None) => None,
    };

    let is_undefined = |c: char| matches!(c, '\u{80}'..='\u{9f}' | '\u{fffd}');
    // The device may have cut the last character.
    let fits = |text: &String| !text.strip_suffix('\u{fffd}').unwrap_or(text).contains(is_undefined);
    text.filter(fits).or_else(|| detect_charset::decode(bytes))
}

fn latin_1(bytes: &[u8]) -> String {
    bytes.iter().map(|b| char::from(*b)).collect()
}

/// A score for how little a text looks like words. It counts control characters, symbols, capitals inside lowercase
/// words, runs of three accented letters, and Icelandic letters, which is how Turkish ones look in Latin-1.
fn implausibility(text: &str) -> usize {
    let controls = text.chars().filter(|c| ('\u{80}'..'\u{a0}').contains(c)).count();
    let symbols = text.chars().filter(|c| !c.is_ascii() && !c.is_alphabetic()).count();
    let capitals: usize = text
        .split(|c: char| !c.is_alphabetic())
        .filter(|word| word.chars().any(char::is_lowercase))
        .map(|word| word.chars().skip(1).filter(|c| !c.is_ascii() && c.is_uppercase()).count())
        .sum();
    let is_accented = |c: char| ('\u{a0}'..'\u{250}').contains(&c) && c.is_alphabetic();
    let accent_runs = text.split(|c: char| !is_accented(c)).filter(|run| run.chars().count() > 2).count();
    let icelandic = text.chars().filter(|c| "ÐÝÞðýþ".contains(*c)).count();

    controls + symbols + capitals + accent_runs + icelandic
}

/// The upper half of HP roman-8.
const ROMAN_8_LETTERS: &str = "\
    \u{a0}ÀÂÈÊËÎÏ´ˋˆ¨˜ÙÛ₤¯Ýý°ÇçÑñ¡¿¤£¥§ƒ¢âêôûáéóúàèòùäëöüÅîØÆåíøæÄìÖÜÉïßÔÁÃãÐðÍÌÓÒÕõŠšÚŸÿÞþ·µ¶¾\u{2014}¼½ªº«■»±";

/// The upper half of IBM850. IBM437 has most letters at the same codes, and differs only in codes that words do not
/// use.
const IBM_LETTERS: &str = "\
    ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜø£Ø×ƒáíóúñÑªº¿®¬½¼¡«»░▒▓│┤ÁÂÀ©╣║╗╝¢¥┐└┴┬├─┼ãÃ╚╔╩╦╠═╬¤ðÐÊËÈıÍÎÏ┘┌█▄¦Ì▀ÓßÔÒõÕµþÞÚÛÙýÝ¯´\u{ad}±‗¾¶§÷¸°¨·¹³²■\u{a0}";

/// Decodes a single-byte charset in which `letters` are the characters from the code `first` on.
fn decode_by_table(bytes: &[u8], first: u8, letters: &str) -> String {
    let letter = |byte: &u8| match byte.checked_sub(first) {
        Some(at) => letters.chars().nth(usize::from(at)).unwrap_or('\u{fffd}'),
        None => char::from(*byte),
    };
    bytes.iter().map(letter).collect()
}

/// A value of an IEEE 1284 device id (`MFG:HP;MDL:LaserJet 4;...`), by its short or long key.
pub(crate) fn device_id<'a>(id: &'a str, keys: &[&str]) -> Option<&'a str> {
    id.split(';').find_map(|pair| {
        let (key, value) = pair.split_once(':')?;
        let value = value.trim();
        let has_key = keys.iter().any(|wanted| key.trim().eq_ignore_ascii_case(wanted));
        (has_key && !value.is_empty() && is_decoded(value)).then_some(value)
    })
}

/// Decodes a hexadecimal serial number. Returns `None` if the result is not alphanumeric. Epson's 18 digits are eight
/// characters in hexadecimal, followed by two literal decimal digits.
pub(crate) fn unhex(text: &str) -> Option<String> {
    let is_literal_end = |(_, end): &(&str, &str)| end.len() == 2 && end.bytes().all(|b| b.is_ascii_digit());
    let (hex, end) = text.split_at_checked(16).filter(is_literal_end).unwrap_or((text, ""));

    let bytes = data_encoding::HEXUPPER_PERMISSIVE.decode(hex.as_bytes()).ok()?;
    let to_text = || bytes.iter().map(|b| char::from(*b)).chain(end.chars()).collect();
    bytes.iter().all(u8::is_ascii_alphanumeric).then(to_text)
}

/// Validates a serial number. Returns `None` for one that cannot tell two devices apart, such as a placeholder.
pub(crate) fn serial(text: &str) -> Option<String> {
    let text = text.trim();
    let is_short = text.chars().filter(|c| c.is_alphanumeric()).count() < 3;
    let is_plain = text.len() <= 64 && text.chars().all(|c| c.is_ascii_graphic() || c == ' ');
    (is_plain && !is_short && !evidence::is_placeholder(text)).then(|| text.to_owned())
}

/// True if `text` starts with the whole word `word`, ignoring ASCII case.
pub(crate) fn begins_with_word(text: &str, word: &str) -> bool {
    let begins = text.get(..word.len()).is_some_and(|head| head.eq_ignore_ascii_case(word));
    let ends = || text[word.len()..].chars().next().is_none_or(|c| !c.is_alphanumeric());
    begins && (ends() || !word.ends_with(char::is_alphanumeric))
}

/// The position of `part` in `text`, ignoring ASCII case.
pub(crate) fn find_ascii(text: &str, part: &str) -> Option<usize> {
    text.to_ascii_lowercase().find(&part.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_text_is_trimmed_of_padding_and_control_characters() {
        assert_eq!(clean(b"Black Cartridge HP CF360A\0\0", None).unwrap(), "Black Cartridge HP CF360A");
        assert_eq!(clean(b"\x01\x15VNCRC48198", None).unwrap(), "VNCRC48198");
        assert_eq!(clean(b"\xfd\xe820140704", None).unwrap(), "20140704");
        assert_eq!(clean(b"   \0", None), None);
        assert_eq!(clean(b"", None), None);
    }

    #[test]
    fn overlong_device_text_is_truncated() {
        assert_eq!(clean("x".repeat(60_000).as_bytes(), None).unwrap().len(), MAX_TEXT_BYTES);
        let cut = clean(format!("x{}", "ü".repeat(30_000)).as_bytes(), None).unwrap();
        assert!(cut.len() < MAX_TEXT_BYTES && cut.chars().skip(1).all(|c| c == 'ü'), "{cut}");
        assert_eq!(clean(&[0xe9; 60_000], Some(2252)).unwrap().chars().count(), MAX_TEXT_BYTES);
    }

    #[test]
    fn device_text_is_decoded_in_the_declared_charset_if_plausible() {
        assert_eq!(clean("UŚPIENIA".as_bytes(), Some(5)).unwrap(), "UŚPIENIA");
        assert_eq!(clean(b"U\xa6PIENIA", Some(5)).unwrap(), "UŚPIENIA");
        assert_eq!(clean(b"kopie\xebn", Some(2004)).unwrap(), "kopieën");
        assert_eq!(clean(b"T\xcfr \xcfffnen", Some(2004)).unwrap(), "Tür üffnen");
        assert_eq!(clean(b"Unit\xe0", None).unwrap(), "Unità");

        assert_eq!(clean(b"\xc4\xc5\xb0", Some(17)).unwrap(), "ﾄﾅｰ");
        let black = b"\x83\x75\x83\x89\x83\x62\x83\x4e";
        assert_eq!(clean(black, Some(17)).unwrap(), "ブラック");
        assert_eq!(clean(&black[..7], Some(2024)).unwrap(), "ブラッ", "cut by the device");
        let euc = b"\xa5\xd6\xa5\xe9\xa5\xc3\xa5\xaf";
        assert_eq!(clean(euc, Some(18)).unwrap(), "ブラック");
        assert_eq!(clean(b"\x1b$B%V%i%C%/\x1b(B", Some(39)).unwrap(), "ブラック");

        assert_eq!(clean(b"\xb3\xde\xe2\xde\xd2", Some(8)).unwrap(), "Готов");
        assert_eq!(clean(b"Yaz\xfdc\xfd", Some(12)).unwrap(), "Yazıcı");

        for charset in [113, 2025] {
            assert_eq!(clean(b"\xd7\xbc\xb1\xb8\xbe\xcd\xd0\xf7", Some(charset)).unwrap(), "准备就绪");
        }
        assert_eq!(clean(b"\xb7\xc7\xb3\xc6\xb4N\xba\xfc", Some(2026)).unwrap(), "準備就緒");
        assert_eq!(clean(b"\xc1\xd8\xba\xf1", Some(38)).unwrap(), "준비");

        assert_eq!(clean(b"\xc3\xee\xf2\xee\xe2", Some(2251)).unwrap(), "Готов");
        assert_eq!(clean(b"\xe7\xcf\xd4\xcf\xd7", Some(2084)).unwrap(), "Готов");
        assert_eq!(clean(b"P\xf8ipraveno", Some(2250)).unwrap(), "Připraveno");

        for charset in [IBM_850, IBM_437] {
            assert_eq!(clean(b"Ger\x84t \x99ffnen, gro\xe1", Some(charset)).unwrap(), "Gerät Öffnen, groß");
        }
        assert_eq!([ROMAN_8_LETTERS, IBM_LETTERS].map(|letters| letters.chars().count()), [95, 128]);
    }

    #[test]
    fn bytes_that_do_not_fit_the_declared_charset_are_detected_or_left_out() {
        // None, ASCII, Latin-1, ISO 8859-2, UTF-8 and roman-8.
        for charset in [None, Some(3), Some(4), Some(5), Some(UTF_8), Some(ROMAN_8)] {
            for decode in [clean, label] {
                assert_eq!(decode(b"Hall \x96 Joe\x92s", charset).unwrap(), "Hall – Joe’s", "{charset:?}");
                assert_eq!(decode(b"\x91\x8d\x96\xb1\x95\x94", charset).unwrap(), "総務部", "{charset:?}");
                assert_eq!(decode(b"\x91\xaa\xab\xa0\xa4", charset), None, "{charset:?}");
            }
        }
        assert_eq!(clean(&"Büro Süd".as_bytes()[..8], None).unwrap(), "Büro S", "cut by the device");
    }

    #[test]
    fn utf_16_is_decoded_and_utf_8_declared_as_utf_16_is_kept() {
        for charset in [1000, 1013, 1015] {
            assert_eq!(clean(b"\0R\0e\0a\0d\0y\0 gq\0\0", Some(charset)).unwrap(), "Ready 東");
        }
        assert_eq!(clean(b"R\0e\0a\0d\0y\0\0\0", Some(1014)).unwrap(), "Ready");
        assert_eq!(clean(b"\xff\xfeR\0e\0a\0d\0y\0", Some(1015)).unwrap(), "Ready");
        assert_eq!(clean(b"Ready\0\0\0", Some(1013)).unwrap(), "Ready");
        assert_eq!(clean("Prêt".as_bytes(), Some(1013)).unwrap(), "Prêt");
    }

    #[test]
    fn device_labels_are_decoded_as_latin_1_unless_the_declared_charset_fits_better() {
        let labels: [(&[u8], i64, &str); 18] = [
            (b"Biblioth\xe8que", 18, "Bibliothèque"),
            (b"Biblioth\xe8que", 1013, "Bibliothèque"),
            (b"\xc5\xec\xb5\xfe", 18, "東京"),
            (b"\x1b$BEl5~\x1b(B", 39, "東京"),
            (b"gqN\xac", 1013, "東京"),
            (b"qg\xacN\0\0", 1014, "東京"),
            (b"Biblioth\xe8que", 5, "Bibliothèque"),
            (b"Biblioth\xe8que", 17, "Bibliothèque"),
            (b"B\xfcro 3", 2004, "Büro 3"),
            (b"\x93\x8c\x8b\x9e", 2024, "東京"),
            ("東京".as_bytes(), 17, "東京"),
            (b"Ksi\xeagowo\xb6\xe6", 5, "Księgowość"),
            (b"\xb1\xe3\xe5\xd3\xd0\xdb\xe2\xd5\xe0\xd8\xef", 8, "Бухгалтерия"),
            (b"\xc1\xf3\xf5\xe3\xe0\xeb\xf2\xe5\xf0\xe8\xff", 2251, "Бухгалтерия"),
            (b"\xb8\xf4\xef\xe9\xec\xef", 10, "Έτοιμο"),
            (b"Yaz\xfdc\xfd odas\xfd", 12, "Yazıcı odası"),
            (b"\xd7\xbc\xb1\xb8", 113, "准备"),
            (b"Nov\xfd", 5, "Nový"),
        ];

        for (bytes, charset, expected) in labels {
            assert_eq!(label(bytes, Some(charset)).as_deref(), Some(expected), "{charset}");
            let depends_on_charset =
                std::str::from_utf8(bytes).is_err() && label(bytes, None).as_deref() != Some(expected);
            assert!(
                !depends_on_charset || label_needs_charset(bytes),
                "the charset of {expected} would not be requested"
            );
        }

        assert!(!fits_charset(b"\x93\x8c\x8b", Some(17)), "half a character");
        assert!(!label_needs_charset(b"Biblioth\xe8que") && !label_needs_charset(b"Office 3\0\0"));
    }

    #[test]
    fn placeholder_serial_numbers_are_rejected() {
        for junk in
            ["N/A", "", "0000000000", "XXXXXXXXXX", "   ", "unknown", "--", "1234567890", "12", "(null)"]
        {
            assert_eq!(serial(junk), None, "{junk}");
        }
        assert_eq!(serial(" VNB3J12345 ").unwrap(), "VNB3J12345");
        assert_eq!(serial("7XQ1R92-132-13").unwrap(), "7XQ1R92-132-13");
    }

    #[test]
    fn ieee_1284_device_id_value_is_found_by_any_of_its_keys() {
        let id = "MANUFACTURER:Zebra;COMMAND SET:ZPL;MODEL:ZTC TLP 2824 Plus;CLASS:PRINTER;";
        assert_eq!(device_id(id, &["MDL", "MODEL"]), Some("ZTC TLP 2824 Plus"));
        assert_eq!(device_id(id, &["SN"]), None);
    }

    #[test]
    fn hexadecimal_serial_numbers_are_decoded() {
        assert_eq!(unhex("565A52503332363264").unwrap(), "VZRP326264");
        assert_eq!(unhex("565A56503031333488").unwrap(), "VZVP013488");
        assert_eq!(unhex("58334238303232373933").unwrap(), "X3B8022793");
        assert_eq!(unhex("X3B8022793"), None);
        assert_eq!(unhex("12345678"), None);
    }

    #[test]
    fn begins_with_word_matches_only_whole_words() {
        assert!(begins_with_word("HP LaserJet", "hp"));
        assert!(!begins_with_word("HPE Switch", "hp"));
        assert!(!begins_with_word("ä", "hp"));
    }
}
