//! Decoding of text files, normalisation of names and words, and escaping of CSV cells.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};
use unicode_normalization::UnicodeNormalization as _;

use crate::text::{is_bidi_control, strip_bidi};

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
/// The end-of-file mark that `copy` on Windows appends.
const CTRL_Z: &[u8] = b"\x1a";

/// Why the bytes of a file are not the text that was expected. Never quotes the file.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadText {
    /// A NUL byte in the line with this number.
    #[error("line {0}: this is not plain text: save the file as text in UTF-8")]
    Binary(usize),
    /// Bytes that are not UTF-8 in the line with this number. Nothing tells which code page they are in.
    #[error("line {0}: this is not UTF-8: save the file as text in UTF-8")]
    CodePage(usize),
    /// UTF-16 with an odd length or an unpaired surrogate.
    #[error("this is damaged UTF-16, or another encoding: save the file as text in UTF-8")]
    Encoding,
    /// Several lines where one secret was expected.
    #[error("the file has {} lines, and a secret has one: keep only the line with the secret", count_word(*.0))]
    SeveralLines(usize),
}

fn count_word(count: usize) -> String {
    if count == 2 { "two".to_owned() } else { count.to_string() }
}

/// Converts a file with the byte order mark of UTF-16 to UTF-8, and leaves any other unchanged.
fn without_utf16(bytes: &[u8]) -> Result<Cow<'_, [u8]>, BadText> {
    if Encoding::for_bom(bytes).is_none_or(|(encoding, _)| encoding == UTF_8) {
        return Ok(Cow::Borrowed(bytes));
    }

    let (text, _, is_damaged) = UTF_8.decode(bytes);
    if is_damaged { Err(BadText::Encoding) } else { Ok(Cow::Owned(text.into_owned().into_bytes())) }
}

/// The lines of a file, without byte order marks and line ends (LF, CRLF or CR). UTF-16 becomes UTF-8; other bytes
/// are unchanged. A final line end gives an empty last line.
///
/// # Errors
/// When the file is damaged UTF-16.
pub fn text_lines(bytes: &[u8]) -> Result<Vec<Vec<u8>>, BadText> {
    let bytes = without_utf16(bytes)?;
    let bytes = bytes.strip_suffix(CTRL_Z).unwrap_or(&bytes);

    let mut lines = Vec::new();
    let mut pieces = bytes.split(|byte| *byte == b'\n').peekable();
    while let Some(mut piece) = pieces.next() {
        // CRLF that was converted a second time has two CRs.
        while pieces.peek().is_some()
            && let Some(shorter) = piece.strip_suffix(b"\r")
        {
            piece = shorter;
        }
        for mut line in piece.split(|byte| *byte == b'\r') {
            // Concatenated files have a byte order mark at the start of each part.
            while let Some(shorter) = line.strip_prefix(UTF8_BOM) {
                line = shorter;
            }
            lines.push(line.to_vec());
        }
    }
    Ok(lines)
}

/// The text of a file, with LF line ends. It is UTF-8, unless a byte order mark says UTF-16.
pub fn decode_text(bytes: &[u8]) -> Result<String, BadText> {
    join_lines(text_lines(bytes)?)
}

/// [`decode_text`] for a CSV file, whose cells a fixed-width export may have padded with NULs.
pub fn decode_table(bytes: &[u8]) -> Result<String, BadText> {
    let mut lines = text_lines(bytes)?;
    for line in &mut lines {
        // Padding ends a cell. A NUL before a letter is binary data, or UTF-16 without a byte order mark.
        if !line.windows(2).any(|pair| pair[0] == 0 && pair[1].is_ascii_alphanumeric()) {
            line.retain(|byte| *byte != 0);
        }
    }
    join_lines(lines)
}

fn join_lines(lines: Vec<Vec<u8>>) -> Result<String, BadText> {
    let decode = |(number, line): (usize, Vec<u8>)| {
        if line.contains(&0) {
            return Err(BadText::Binary(number));
        }
        String::from_utf8(line).map_err(|_| BadText::CodePage(number))
    };

    Ok((1..).zip(lines).map(decode).collect::<Result<Vec<_>, _>>()?.join("\n"))
}

/// The secret in a file: its only line that is not blank, without the spaces around it.
///
/// # Errors
/// When the file is not text, or has several such lines.
pub fn decode_secret(bytes: &[u8]) -> Result<String, BadText> {
    let text = decode_text(bytes)?;
    let lines: Vec<&str> = text.lines().map(trim).filter(|line| !line.is_empty()).collect();
    match lines[..] {
        [] => Ok(String::new()),
        [secret] => Ok(secret.to_owned()),
        _ => Err(BadText::SeveralLines(lines.len())),
    }
}

/// Whether a character has no width and no meaning in typed input. Web pages and word processors insert these.
pub fn is_invisible(c: char) -> bool {
    is_bidi_control(c)
        || matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c))
}

/// Normalises typed input: trims it, and replaces typographic and full-width spaces, digits and dashes with ASCII
/// ones.
pub(super) fn plain(text: &str) -> String {
    let simplify = |c: char| match c {
        '\u{2010}'..='\u{2015}' | '\u{2212}' => '-',
        c if c.is_whitespace() => ' ',
        c => c,
    };
    trim(text).nfkc().filter(|c| !is_invisible(*c)).map(simplify).collect()
}

/// A name as it is stored: in NFC, without invisible characters, with plain spaces and none at its ends.
pub fn normalize_name(name: &str) -> String {
    let space = |c: char| if matches!(c, '\u{a0}' | '\u{2007}' | '\u{202f}') { ' ' } else { c };
    trim(name).chars().filter(|c| !is_invisible(*c)).map(space).nfc().collect()
}

/// Whether two names are equal, ignoring letter case and the differences that [`normalize_name`] removes.
pub fn same_name(one: &str, other: &str) -> bool {
    if one.is_ascii() && other.is_ascii() {
        return one.trim().eq_ignore_ascii_case(other.trim());
    }
    normalize_name(one).to_lowercase() == normalize_name(other).to_lowercase()
}

/// The letters and digits of a keyword in lower case, without accents, so that `SHA-256` and `sha256` are equal.
pub fn fold_word(word: &str) -> String {
    word.nfkd().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Where a spreadsheet may begin a new cell. Excel splits at the separator of its locale, whichever the file has, and
/// then does not recognise the file's quotes.
const CELL_BREAKS: [char; 5] = [',', ';', '\t', '\r', '\n'];

/// Whether a spreadsheet may evaluate this part of a cell. Some spreadsheets trim and unquote it first.
fn is_formula(part: &str) -> bool {
    let part = part.trim_end_matches(CELL_BREAKS).trim_start_matches(|c: char| c.is_whitespace() || c == '"');
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_number = part.strip_prefix('-').is_some_and(|digits| digits.splitn(2, '.').all(is_digits));
    part.starts_with(['=', '+', '-', '@']) && !is_number
}

/// Escapes a CSV cell so that spreadsheets do not evaluate it. Text that could start a formula gets a leading `'`, at
/// the start of the cell and after each separator in it. Negative numbers are unchanged, and bidirectional controls
/// are removed.
pub fn csv_text(cell: &str) -> Cow<'_, str> {
    let cell = strip_bidi(cell);
    let guards_start = cell.starts_with(['\t', '\r']) || is_formula(&cell);
    if !guards_start && !cell.split(CELL_BREAKS).any(is_formula) {
        return cell;
    }

    let mut guarded = String::new();
    for part in cell.split_inclusive(CELL_BREAKS) {
        if is_formula(part) || guarded.is_empty() && guards_start {
            guarded.push('\'');
        }
        guarded.push_str(part);
    }
    Cow::Owned(guarded)
}

/// A cell without the apostrophes that [`csv_text`] puts before formulas.
pub fn csv_unguarded(cell: &str) -> String {
    let parts = cell.split_inclusive(CELL_BREAKS);
    parts.map(|part| part.strip_prefix('\'').filter(|rest| is_formula(rest)).unwrap_or(part)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_file_decodes_to_the_same_text_in_every_encoding_and_line_ending() {
        let expected = "a = \"Büro – 2\"\n\nb = 1\n";
        for end in ["\n", "\r\n", "\r", "\r\r\n"] {
            let text = expected.replace('\n', end);
            let marked = format!("\u{feff}{text}");
            let files: [Vec<u8>; 5] = [
                format!("{text}\x1a").into_bytes(),
                text.into_bytes(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.into_bytes(),
            ];

            for file in files {
                assert_eq!(decode_text(&file).as_deref(), Ok(expected), "{file:?}");
            }
        }
    }

    #[test]
    fn text_file_in_an_undeclared_encoding_is_refused_with_its_line() {
        let polish = encoding_rs::WINDOWS_1250.encode("Klient\r\nKsięgowość Łódź\r\n").0;
        let unmarked: Vec<u8> = "Dział".encode_utf16().flat_map(u16::to_le_bytes).collect();

        for decode in [decode_text, decode_table] {
            assert_eq!(decode(&polish), Err(BadText::CodePage(2)));
            assert_eq!(decode(&unmarked), Err(BadText::Binary(1)));
            assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0b\0\0\0"), Err(BadText::Binary(1)), "UTF-32");
        }
    }

    #[test]
    fn text_file_decoder_refuses_binary_files() {
        assert_eq!(decode_text(b"PK\nabcdef\0\0ghijkl"), Err(BadText::Binary(2)));
        assert_eq!(decode_text(b"\xff\xfea\0b"), Err(BadText::Encoding));
        assert_eq!(decode_text(&[0; 64]), Err(BadText::Binary(1)));
    }

    #[test]
    fn secret_file_is_trimmed_and_refused_if_it_has_several_lines() {
        for file in ["\u{feff}two words\r\n", "\n two words\u{a0}\t\n\n", "two words"] {
            assert_eq!(decode_secret(file.as_bytes()).as_deref(), Ok("two words"), "{file:?}");
        }
        assert_eq!(decode_secret(b"public\rprivate\r"), Err(BadText::SeveralLines(2)));
    }

    #[test]
    fn names_compare_equal_in_composed_and_decomposed_unicode() {
        assert_eq!(normalize_name(" A\u{30a}rhus\u{a0}A/S\u{200b}"), "Århus A/S");
        assert!(same_name("MU\u{308}LLER", "müller") && !same_name("Muller", "Müller"));
    }

    #[test]
    fn formula_after_a_separator_in_a_csv_cell_is_escaped() {
        for (cell, guarded) in [
            ("a;=1+1;b", "a;'=1+1;b"),
            ("a, @x\t+y\n-z", "a,' @x\t'+y\n'-z"),
            ("=a;\"=1", "'=a;'\"=1"),
            ("Hall 2; -1; left", "Hall 2; -1; left"),
        ] {
            assert_eq!(csv_text(cell), guarded);
            assert_eq!(csv_unguarded(guarded), cell);
        }

        assert_eq!(csv_text("-1,5+A1"), "'-1,5+A1");
        assert_eq!(csv_text("\u{202e}=1;\u{2067}=2"), "'=1;'=2");
    }

    #[test]
    fn csv_cell_escapes_spreadsheet_formulas_but_not_numbers() {
        for cell in ["=1+1", "+49 30 1", "-1+1", "@SUM(A1)", "\tx", "\rx", " =1", "-", "+5"] {
            assert_eq!(csv_text(cell), format!("'{cell}"));
        }
        for cell in ["", "900", "-3", "-0.5", "a=b", "2026-12-01"] {
            assert_eq!(csv_text(cell), cell);
        }
    }
}
