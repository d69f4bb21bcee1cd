//! Keeps secrets out of pages. A typed secret is replaced by a placeholder on arrival, and put back only into the
//! text that is applied.
//!
//! Three placeholders stand for a secret. In a webhook's address, the placeholder follows the host.
//!
//! | value | meaning |
//! |---|---|
//! | `…` | the stored secret |
//! | `…@snmp[2].community` | the secret stored at that place, which stays right when rows are removed |
//! | `…new-1a2b3c4d` | a typed secret that [`TypedSecrets`] holds |
//!
//! Texts are scanned, not parsed, because a text with a syntax error is also shown to its author again.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_proto::input::{UrlRanges, toml_size};
use toml_edit::Value;
use zeroize::Zeroizing;

use super::default_community::DEFAULT_COMMUNITY;

pub(super) const MASK: &str = "…";
/// The mask as users type it.
const TYPED_MASK: &str = "...";
pub(super) const WEBHOOK: &str = "webhook:";
/// Only this much of a key is examined, because that is repeated for each of its values.
const MAX_KEY_BYTES: usize = 64;
pub(super) const STORED: &str = "…@";
const TYPED: &str = "…new-";

/// The secrets that were typed into one form, as TOML values by placeholder.
#[derive(Clone, Default)]
pub(super) struct TypedSecrets(BTreeMap<String, Zeroizing<String>>);

impl TypedSecrets {
    /// Holds the secret of a password field, and returns its placeholder.
    pub(super) fn hold(&mut self, secret: &str) -> String {
        self.hold_value("", Value::from(secret).to_string())
    }

    /// Holds a webhook target if it has a secret part, and returns what a page may show of it.
    pub(super) fn hold_webhook(&mut self, target: &str) -> String {
        match public_part(target) {
            Some(public) => self.hold_value(public, Value::from(target).to_string()),
            None => target.to_owned(),
        }
    }

    /// Holds every secret of a text, and returns the text with placeholders.
    pub(super) fn hold_all(&mut self, text: &str) -> String {
        rewrite(text, |token| {
            let public = token.public_part()?;
            match token.content[public.len()..].strip_prefix(TYPED_MASK) {
                Some("") => Some(quoted(&format!("{public}{MASK}"))),
                _ => Some(quoted(&self.hold_value(public, token.raw.to_owned()))),
            }
        })
    }

    fn hold_value(&mut self, public: &str, toml: String) -> String {
        // The id is random, so that a placeholder from an expired form cannot refer to another secret.
        let id = getrandom::u32().unwrap_or_default();
        let placeholder = format!("{public}{TYPED}{id:08x}{}", self.0.len());
        self.0.insert(placeholder.clone(), Zeroizing::new(toml));
        placeholder
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// False once the secrets typed over a series of forms are larger than any settings can be.
    pub(super) fn has_room(&self) -> bool {
        self.0.iter().map(|(name, secret)| name.len() + secret.len()).sum::<usize>() <= toml_size::MAX_BYTES
    }

    pub(super) fn holds(&self, placeholder: &str) -> bool {
        self.0.contains_key(placeholder)
    }

    /// Puts the secrets back into a text. The error lists the lines whose secret is not held.
    pub(super) fn restore(&self, text: &str) -> Result<Zeroizing<String>, Vec<usize>> {
        let mut lost = Vec::new();
        let restored = rewrite(text, |token| {
            let secret = self.0.get(&token.content);
            if secret.is_none() && token.content.contains(TYPED) && lost.len() < super::MAX_SHOWN_PROBLEMS {
                lost.push(text[..token.span.start].matches('\n').count() + 1);
            }
            secret.map(|secret| secret.to_string())
        });

        if lost.is_empty() { Ok(Zeroizing::new(restored)) } else { Err(lost) }
    }
}

/// Whether a value is the placeholder of a typed secret.
pub(super) fn is_typed(value: &str) -> bool {
    value.contains(TYPED)
}

/// Adds its place in the stored settings to a masked value. `None` for any other value.
pub(super) fn with_place(value: &str, place: &str) -> Option<String> {
    Some(format!("{}{STORED}{place}", value.strip_suffix(MASK)?))
}

/// A masked value without its place.
pub(super) fn without_place(value: &str) -> String {
    value.split_once(STORED).map_or_else(|| value.to_owned(), |(public, _)| format!("{public}{MASK}"))
}

/// Replaces every clear secret of a text by a mask.
pub(super) fn mask_all(text: &str) -> String {
    rewrite(text, |token| Some(quoted(&format!("{}{TYPED}", token.public_part()?))))
}

/// A line of masked text as a page shows it: `…` for a stored secret, and `… (new)` for a typed one.
pub(super) fn readable(line: &str) -> String {
    rewrite(line, |token| {
        let shown = readable_value(&token.content);
        (shown != token.content).then(|| quoted(&shown))
    })
}

/// Like [`readable`], for one value.
pub(super) fn readable_value(value: &str) -> String {
    match value.split_once(TYPED) {
        Some((public, _)) => format!("{public}{MASK} (new)"),
        None => without_place(value),
    }
}

/// Whether a value is a mask or a placeholder, and nothing else.
fn is_masked(value: &str) -> bool {
    let is_plain = |rest: &str| rest.chars().all(|c| c.is_ascii_alphanumeric() || "[]._".contains(c));
    let is_number = |rest: &str| rest.len() <= 2 && rest.chars().all(|c| c.is_ascii_digit());
    value.strip_prefix(MASK).is_some_and(is_number)
        || [STORED, TYPED].iter().any(|marker| value.strip_prefix(marker).is_some_and(is_plain))
}

/// The part of a URL before its secret, which is a login or all that follows the host. `None` without a secret.
fn public_part(address: &str) -> Option<&str> {
    if let Some(url) = UrlRanges::find(address).filter(UrlRanges::has_login) {
        return Some(&address[..url.authority.start]);
    }

    let host_end = UrlRanges::with_optional_scheme(address).authority.end;
    let has_slash = address[host_end..].starts_with('/');
    let (public, secret) = address.split_at(host_end + usize::from(has_slash));
    (!secret.is_empty() && !is_masked(secret)).then_some(public)
}

/// One value of a text.
struct ValueToken<'a> {
    /// The key that it belongs to, in lower case.
    key: &'a str,
    span: Range<usize>,
    raw: &'a str,
    /// Without quotes and escapes.
    content: String,
}

impl ValueToken<'_> {
    /// What a page may show of the value. `None` if it may show everything.
    fn public_part(&self) -> Option<&str> {
        let content = self.content.as_str();
        if self.key == "community" && content == DEFAULT_COMMUNITY {
            None
        } else if is_secret_key(self.key) {
            (!content.is_empty() && !is_masked(content)).then_some("")
        } else if matches!(self.key, "notify" | "relay") || content.starts_with(WEBHOOK) {
            public_part(content).filter(|_| !content.starts_with("mailto:"))
        } else {
            None
        }
    }
}

/// Also matches likely misspellings, because a text with one is refused and then shown in a page again.
fn is_secret_key(key: &str) -> bool {
    ["pass", "pwd", "munity", "commun", "secret"].iter().any(|part| key.contains(part))
}

/// Copies a text, and replaces the values for which `replace` returns a new text.
///
/// `replace` is called for each string value, and for each unquoted value of a secret key.
fn rewrite(text: &str, mut replace: impl FnMut(&ValueToken<'_>) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    // `out` has the text up to here.
    let mut copied: usize = 0;
    let mut offset: usize = 0;
    // The last word. It becomes the key when `=` or `:` follows.
    let mut word = "";
    let mut key = String::new();
    // True from the equals sign of a secret key to the first token after it.
    let mut expects_secret = false;

    while let Some(c) = text[offset..].chars().next() {
        let rest = &text[offset..];
        let is_string = matches!(c, '"' | '\'');
        let mut length = c.len_utf8();

        if is_string || (expects_secret && !c.is_whitespace()) {
            length = if is_string { string_length(rest) } else { line_length(rest) };
            let after = rest[length..].trim_start_matches([' ', '\t']);
            // A quote inside a secret ends the string early: the rest of the line belongs to the secret, too.
            if expects_secret && !after.is_empty() && !after.starts_with(['\n', '\r', '#', ',', '}']) {
                length += line_length(&rest[length..]);
            }

            let raw = &rest[..length];
            let is_quoted_key = !expects_secret && after.starts_with('=');
            if is_quoted_key {
                word = raw.trim_matches(c);
            } else {
                let token =
                    ValueToken { key: &key, span: offset..offset + length, raw, content: unquoted(raw) };
                if let Some(new) = replace(&token) {
                    out.extend([&text[copied..offset], new.as_str()]);
                    copied = offset + length;
                }
            }
            expects_secret = false;
        } else if c == '#' {
            length = line_length(rest);
        } else if c == '=' || c == ':' {
            key = word[..word.floor_char_boundary(MAX_KEY_BYTES)].to_lowercase();
            expects_secret = is_secret_key(&key);
        } else if c == '\n' {
            expects_secret = false;
        } else if c.is_alphanumeric() {
            length = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '-').unwrap_or(rest.len());
            word = &rest[..length];
        }

        offset += length;
    }
    out + &text[copied..]
}

/// The length of a text's first line.
fn line_length(text: &str) -> usize {
    text.find('\n').unwrap_or(text.len())
}

/// The content of a TOML string. If `raw` is not one, only its quotes are trimmed.
fn unquoted(raw: &str) -> String {
    let parsed = raw.parse::<Value>().ok().and_then(|value| value.as_str().map(str::to_owned));
    parsed.unwrap_or_else(|| raw.trim_matches(['"', '\'']).to_owned())
}

/// The length of the string at the start of a text. An unterminated one ends with its line, or with the text.
fn string_length(text: &str) -> usize {
    let is_multiline = text.starts_with("\"\"\"") || text.starts_with("'''");
    let delimiter = &text[..if is_multiline { 3 } else { 1 }];

    let mut chars = text.char_indices().skip(delimiter.len());
    while let Some((offset, c)) = chars.next() {
        if text[offset..].starts_with(delimiter) {
            let quotes = text[offset..].chars().take(5).take_while(|next| *next == c).count();
            return offset + if is_multiline { quotes } else { 1 };
        } else if c == '\n' && !is_multiline {
            return offset;
        } else if c == '\\' && delimiter.starts_with('"') && !text[offset..].starts_with("\\\n") {
            chars.next();
        }
    }
    text.len()
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
