//! Charset detection and decoding for page bodies.

use encoding_rs::Encoding;

/// How much of a page is searched for a declared charset.
const HEAD_BYTES: usize = 1024;

/// Decodes a body with the charset of the header, or else the one that the page declares. Without either, it uses
/// UTF-8 if the body is valid UTF-8, and otherwise Windows-1252, which is how browsers treat Latin-1.
pub fn decode(bytes: &[u8], content_type: Option<&str>) -> String {
    let declared = content_type.and_then(charset).or_else(|| declared_in_page(bytes));
    match (declared, std::str::from_utf8(bytes)) {
        (Some(encoding), _) if encoding != encoding_rs::UTF_8 => encoding.decode(bytes).0.into_owned(),
        (_, Ok(text)) => text.trim_start_matches('\u{feff}').to_owned(),
        (_, Err(_)) => encoding_rs::WINDOWS_1252.decode(bytes).0.into_owned(),
    }
}

fn declared_in_page(bytes: &[u8]) -> Option<&'static Encoding> {
    let head: String = bytes.iter().take(HEAD_BYTES).map(|byte| char::from(*byte)).collect();
    charset(&head).or_else(|| Encoding::for_label(word_after(&head, "encoding=")?.as_bytes()))
}

fn charset(text: &str) -> Option<&'static Encoding> {
    Encoding::for_label(word_after(text, "charset=")?.as_bytes())
}

/// The word after `prefix`, without quotes.
fn word_after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let at = text.to_ascii_lowercase().find(prefix)? + prefix.len();
    let rest = text.get(at..)?.trim_start_matches(['"', '\'']);
    rest.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | ':')).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_page_charset_comes_from_the_http_header_the_markup_or_the_bytes() {
        assert_eq!(decode(b"Z\xfcrich", Some("text/html; charset=ISO-8859-1")), "Zürich");
        assert_eq!(decode(b"<meta charset='windows-1250'>\xb9", None), "<meta charset='windows-1250'>ą");
        assert_eq!(
            decode(b"<?xml version='1.0' encoding='ISO-8859-2'?>\xb1", None).chars().last(),
            Some('ą')
        );
        assert_eq!(decode("\u{feff}ü".as_bytes(), None), "ü");
        assert_eq!(decode(b"\xfc", None), "ü");
        assert_eq!(decode(b"\xfc", Some("text/html; charset=nonsense")), "ü");
    }
}
