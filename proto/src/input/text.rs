//! Decoding of text files, normalisation of names and words, and escaping of CSV cells.

use std::borrow::Cow;

use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};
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
    /// UTF-16 with an odd length or an unpaired surrogate, or UTF-32.
    #[error("this is damaged UTF-16, or another encoding: save the file as text in UTF-8")]
    Encoding,
    /// Several lines where one secret was expected.
    #[error("the file has {} lines, and a secret has one: keep only the line with the secret", count_word(*.0))]
    SeveralLines(usize),
}

fn count_word(count: usize) -> String {
    if count == 2 { "two".to_owned() } else { count.to_string() }
}

/// Converts UTF-16 to UTF-8, and leaves other bytes unchanged. Without a byte order mark, UTF-16 is recognised by the
/// zero bytes of its ASCII characters.
fn without_utf16(bytes: &[u8]) -> Result<Cow<'_, [u8]>, BadText> {
    let zeros = |first: usize| bytes.iter().skip(first).step_by(2).filter(|byte| **byte == 0).count();
    let dominates = |these: usize, others: usize| these * 4 > bytes.len() && others * 8 < these;
    let (encoding, body) = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(BadText::Encoding),
        [0xff, 0xfe, body @ ..] => (UTF_16LE, body),
        [0xfe, 0xff, body @ ..] => (UTF_16BE, body),
        _ if dominates(zeros(1), zeros(0)) => (UTF_16LE, bytes),
        _ if dominates(zeros(0), zeros(1)) => (UTF_16BE, bytes),
        _ => return Ok(Cow::Borrowed(bytes)),
    };

    let text = encoding.decode_without_bom_handling_and_without_replacement(body);
    Ok(Cow::Owned(text.ok_or(BadText::Encoding)?.into_owned().into_bytes()))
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

/// The text of a file, with LF line ends. A line that is not UTF-8 is read as Windows-1252.
pub fn decode_text(bytes: &[u8]) -> Result<String, BadText> {
    let decode = |(index, line): (usize, Vec<u8>)| match String::from_utf8(line) {
        Ok(line) if line.contains('\0') => Err(BadText::Binary(index + 1)),
        Ok(line) => Ok(line),
        Err(error) if error.as_bytes().contains(&0) => Err(BadText::Binary(index + 1)),
        Err(error) => Ok(WINDOWS_1252.decode_without_bom_handling(error.as_bytes()).0.into_owned()),
    };

    let lines = text_lines(bytes)?.into_iter().enumerate().map(decode);
    Ok(lines.collect::<Result<Vec<_>, _>>()?.join("\n"))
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
            let mut files =
                vec![WINDOWS_1252.encode(&text).0.into_owned(), format!("{text}\x1a").into_bytes()];
            for text in [&text, &marked] {
                files.push(text.clone().into_bytes());
                files.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
                files.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
            }

            for file in files {
                assert_eq!(decode_text(&file).as_deref(), Ok(expected), "{file:?}");
            }
        }

        assert_eq!(decode_text(b"\xc3\xbc\n\xfc").as_deref(), Ok("ü\nü"), "edited in two encodings");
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
