//! Removal of secrets from what a profile and its author see of a device's pages and requests.

use data_encoding::{BASE64_NOPAD, HEXLOWER, HEXUPPER};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Url;
use zeroize::Zeroizing;

/// A shorter password occurs in any page by chance, and its removal would show what it is.
const MIN_SECRET_BYTES: usize = 4;
/// A shorter password is removed only as a whole word, so that it changes no longer number.
const MIN_EMBEDDED_BYTES: usize = 10;
const MAX_LINE_CHARS: usize = 1000;

/// Parts of the names of parameters whose values are never shown.
const PRIVATE_NAMES: [&str; 11] =
    ["pass", "pw", "secret", "token", "user", "mail", "pin", "community", "session", "sid", "csrf"];

/// A password in the encodings that pages commonly use.
#[derive(Default)]
pub(super) struct PasswordForms(Zeroizing<Vec<String>>);

impl PasswordForms {
    pub(super) fn of(password: &str) -> PasswordForms {
        if password.len() < MIN_SECRET_BYTES {
            return PasswordForms::default();
        }

        let json = serde_json::Value::from(password).to_string();
        let markup = password.replace('&', "&amp;");
        let mut forms = vec![
            password.to_owned(),
            json[1..json.len() - 1].to_owned(),
            markup.replace('"', "&quot;"),
            markup.replace('<', "&lt;").replace('>', "&gt;"),
            markup.replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;"),
            utf8_percent_encode(password, NON_ALPHANUMERIC).to_string(),
            BASE64_NOPAD.encode(password.as_bytes()),
            HEXLOWER.encode(password.as_bytes()),
            HEXUPPER.encode(password.as_bytes()),
        ];
        if let Ok(url) = Url::parse_with_params("http://device/", [("", password)]) {
            let encoded = url.query().unwrap_or_default().trim_start_matches('=');
            forms.extend([encoded.to_owned(), encoded.replace('+', "%20")]);
        }
        PasswordForms(Zeroizing::new(forms))
    }

    /// `text` with `*` in place of the password.
    pub(super) fn remove_from(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, form| remove_form(&text, form))
    }

    pub(super) fn occur_in(&self, text: &str) -> bool {
        self.remove_from(text) != text
    }
}

fn remove_form(text: &str, form: &str) -> String {
    let mut rest_from = 0;
    let mut result = String::new();
    for (at, _) in text.match_indices(form) {
        let end = at + form.len();
        let is_word =
            !text[..at].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric);
        if is_word || form.len() >= MIN_EMBEDDED_BYTES {
            result.push_str(&text[rest_from..at]);
            result.push('*');
            rest_from = end;
        }
    }

    result.push_str(&text[rest_from..]);
    result
}

/// A request as a header line would declare it. Names and words that look like a program's constants stay, unless
/// `is_private` says otherwise. All else becomes `*`.
pub(super) fn request_line(
    method: &str,
    target: &str,
    body: &str,
    is_private: &dyn Fn(&str) -> bool,
) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segment = |segment: &str| match segment.split_once(';') {
        Some((name, parameters)) => format!("{};{}", shown_name(name), mask_values(parameters, is_private)),
        None => shown_name(segment).to_owned(),
    };
    let segments: Vec<String> = path.split('/').map(segment).collect();

    let mut line = format!("{method} {}", segments.join("/"));
    if !query.is_empty() {
        line = format!("{line}?{}", mask_values(query, is_private));
    }
    if !body.is_empty() {
        line = format!("{line} {}", mask_values(body, is_private));
    }
    line.chars().filter(|c| !c.is_control()).take(MAX_LINE_CHARS).collect()
}

fn shown_name(name: &str) -> &str {
    if name.split(['-', '.', '_', '/', ' ', '?']).all(is_word) { name } else { "*" }
}

/// Masks the values of a query, or of a body in the syntax of forms, JSON or XML.
fn mask_values(text: &str, is_private: &dyn Fn(&str) -> bool) -> String {
    let is_delimiter = |c: char| "&;=\",:<>{}[]".contains(c);

    let mut masked = String::new();
    let mut name = String::new();
    let mut end = 0;
    for part in text.split_inclusive(is_delimiter) {
        let is_in_tag = text[..end].ends_with('<');
        end += part.len();
        let (token, delimiter) = part.split_at(part.trim_end_matches(is_delimiter).len());
        let token = token.trim();

        // The padding of Base64 is part of its value.
        let is_form_value = masked.ends_with('=') || masked.ends_with('"');
        let is_before_value = delimiter == "=" && !is_form_value || text[end..].starts_with(':');
        let is_name = (is_in_tag || is_before_value) && !token.is_empty();
        if is_name {
            name = token.to_lowercase();
            masked.push_str(shown_name(token));
        } else if token.is_empty() || delimiter != "=" && is_constant(token, &name) && !is_private(token) {
            masked.push_str(token);
        } else {
            masked.push('*');
        }

        let is_padding = delimiter == "=" && !is_name && masked.ends_with('*');
        if !is_padding {
            masked.push_str(delimiter);
        }
    }
    masked
}

fn is_constant(value: &str, name: &str) -> bool {
    let has_private_name = PRIVATE_NAMES.iter().any(|private| name.contains(private));
    !has_private_name && value.split(['_', '/']).all(is_word)
}

/// Whether a text looks like a word of a program, and not like a random token.
fn is_word(text: &str) -> bool {
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    let capitals = text.bytes().filter(u8::is_ascii_uppercase).count();
    let has_inner_digit =
        text.trim_end_matches(|c: char| c.is_ascii_digit()).contains(|c: char| c.is_ascii_digit());
    let has_plain_case = text.len() <= 4 || capitals * 3 <= text.len() || capitals + digits == text.len();

    let is_plain = text.len() <= 40 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_plain && digits <= 3 && has_plain_case && !(has_inner_digit && text.len() > 4)
}

#[cfg(test)]
mod tests {
    use quire_proto::request_list::RequestList;

    use super::*;

    #[test]
    fn listed_request_keeps_constants_hides_values_and_matches_the_original() {
        let cases = [
            ("/s/9f3a77c1/meters.cgi?view=8d21aa90&tab=2", "", "/s/*/meters.cgi?view=*&tab=2"),
            ("/cgi", "op=getCounter&pw=hunter&to=ann%40x.org&k=QUJDRA==", "/cgi op=getCounter&pw=*&to=*&k=*"),
            ("/rpc", r#"{"op": "read", "doc": "Pay 2027.xlsx"}"#, r#"/rpc {"op":"read","doc":"*"}"#),
            (
                "/x",
                "<Get>\n<Path>Meters/Total</Path><Id>70413</Id></Get>",
                "/x <Get><Path>Meters/Total</Path><Id>*</Id></Get>",
            ),
            ("/save", "folder=typed", "/save folder=*"),
        ];

        for (target, body, expected) in cases {
            let line = request_line("POST", target, body, &|value| value == "typed");
            assert_eq!(line, format!("POST {expected}"));

            let list = RequestList::of_source(&format!("//! allow: {line}")).unwrap();
            assert!(list.allowed[0].matches("POST", target, body), "{line}");
        }
    }

    #[test]
    fn password_is_removed_in_each_encoding_but_not_from_a_longer_number() {
        let forms = PasswordForms::of("a&b \"c");
        for text in ["a&b \"c", "a%26b+%22c", "a%26b%20%22c", "a&amp;b &quot;c", "a&b \\\"c", "YSZiICJj"] {
            assert_eq!(forms.remove_from(&format!("p={text};")), "p=*;");
        }

        assert_eq!(PasswordForms::of("1234").remove_from("61234 <i>1234</i>"), "61234 <i>*</i>");
    }
}
