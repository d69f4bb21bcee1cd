//! Secrets in the settings: the [`Secret`] type, and the functions that seal, open and redact them in the
//! TOML.
//!
//! The functions edit the text itself, so comments and layout survive. They never log, print or quote a
//! secret.
//!
//! Invariant: communities and passwords are sealed with the cluster key before they enter a command, so the
//! log, snapshots and RocksDB hold none in clear.

use std::fmt;

use quire_proto::input::UrlRanges;
use toml::de::{DeTable, DeValue};
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::form::ProblemCollector;
use super::{BadSettings, syntax_error};

/// What `settings show` prints instead of a secret. No secret may have this value.
pub(super) const REDACTED: &str = "…";
/// The prefix of a sealed secret.
pub(super) const SEALED_PREFIX: &str = "sealed:";

/// A text that must not be shown. It is wiped on drop and redacted in Debug output.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Secret(text.into())
    }

    /// The text in clear, for the code that sends it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// The keys whose values are secrets, by section.
pub(super) const SECRET_KEYS: [(&str, &[&str]); 6] = [
    ("snmp", &["community", "auth_pass", "priv_pass"]),
    ("http_login", &["password"]),
    ("mail", &["password", "client_secret"]),
    ("alert", &["notify"]),
    ("alerts", &["notify"]),
    ("recipient", &["notify"]),
];

/// The prefix of a webhook target. The part after its host is the secret.
const WEBHOOK_PREFIX: &str = "webhook:";

/// Replaces every secret that is not sealed yet with the result of `seal`, which must start with `sealed:`.
/// Fails if the text is not TOML.
///
/// `seal` gets the secret's path (`snmp[1].community`), which it may bind to, and the clear text.
pub fn seal_secrets(text: &str, seal: &mut dyn FnMut(&str, &str) -> String) -> Result<String, BadSettings> {
    rewrite_secrets(text, &mut |path, value| match value.starts_with(SEALED_PREFIX) {
        true => Ok(None),
        false => Ok(Some(seal(path, value))),
    })
}

/// Replaces every sealed secret with the result of `open`, which returns `None` if the key does not fit. Fails in that
/// case, or if the text is not TOML.
pub fn open_secrets(
    text: &str,
    open: &mut dyn FnMut(&str, &str) -> Option<String>,
) -> Result<String, BadSettings> {
    rewrite_secrets(text, &mut |path, value| match value.starts_with(SEALED_PREFIX) {
        false => Ok(None),
        true => match open(path, value) {
            Some(clear) => Ok(Some(clear)),
            None => Err(format!(
                "begins with `{SEALED_PREFIX}`, like an encrypted secret, but this cluster did not encrypt it: write the secret itself"
            )),
        },
    })
}

/// The text for display: every secret, sealed or not, becomes `…`. A text that is not TOML becomes one comment.
pub fn redact(text: &str) -> String {
    rewrite_secrets(text, &mut |_, _| Ok(Some(REDACTED.to_owned())))
        .unwrap_or_else(|_| "# these settings are not readable as TOML\n".to_owned())
}

/// Takes a secret's path and value, and returns the new value, or `None` to keep it.
type SecretRewrite<'c> = dyn FnMut(&str, &str) -> Result<Option<String>, String> + 'c;

fn rewrite_secrets(text: &str, change: &mut SecretRewrite<'_>) -> Result<String, BadSettings> {
    let root = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;

    let mut edits = Vec::new();
    let problems = ProblemCollector::of(text, false);
    for SecretSpan { path, span, open, value, .. } in secrets(root.get_ref()) {
        match change(&path, value) {
            Ok(Some(new)) => edits.push((span, quoted(&format!("{open}{new}")))),
            Ok(None) => {}
            Err(reason) => problems.add(span.start, &path, reason),
        }
    }

    let problems = problems.into_sorted();
    if !problems.is_empty() {
        return Err(BadSettings { problems });
    }
    Ok(apply_edits(text, edits))
}

/// Replaces ranges of a text that do not overlap.
pub(super) fn apply_edits(text: &str, mut edits: Vec<(std::ops::Range<usize>, String)>) -> String {
    edits.sort_by_key(|(span, _)| span.start);

    let mut out = String::with_capacity(text.len() + 64 * edits.len());
    let mut copied_to = 0;
    for (span, new) in edits {
        out.push_str(&text[copied_to..span.start]);
        out.push_str(&new);
        copied_to = span.end;
    }
    out.push_str(&text[copied_to..]);
    out
}

/// The location and value of one secret in a text.
pub(super) struct SecretSpan<'a> {
    pub(super) path: String,
    pub(super) section: &'static str,
    /// The entry's position in its section, counted from 1.
    pub(super) number: usize,
    pub(super) entry: &'a DeTable<'a>,
    pub(super) key: &'static str,
    /// The byte range of the whole TOML value.
    pub(super) span: std::ops::Range<usize>,
    /// The public part before the secret. It is empty except for a webhook.
    pub(super) open: &'a str,
    pub(super) value: &'a str,
}

impl SecretSpan<'_> {
    pub(super) fn is_webhook(&self) -> bool {
        !self.open.is_empty()
    }
}

/// Finds all secrets in parsed settings.
pub(super) fn secrets<'a>(root: &'a DeTable<'a>) -> Vec<SecretSpan<'a>> {
    let mut found = Vec::new();
    for (section, keys) in SECRET_KEYS {
        for (entry, number) in section_entries(root, section).into_iter().zip(1..) {
            let Some(entry) = entry.as_table() else { continue };
            for &key in keys {
                let Some(value) = entry.get(key) else { continue };
                let path = format!("{section}[{number}].{key}");
                let secret = |path, span, open, value| SecretSpan {
                    path,
                    section,
                    number,
                    entry,
                    key,
                    span,
                    open,
                    value,
                };

                match value.get_ref() {
                    DeValue::String(clear) => found.push(secret(path, value.span(), "", clear.as_ref())),
                    DeValue::Array(targets) => {
                        found.extend(targets.iter().zip(1..).filter_map(|(target, n)| {
                            let (open, value) = split_webhook(target.get_ref().as_str()?)?;
                            Some(secret(format!("{path}[{n}]"), target.span(), open, value))
                        }))
                    }
                    _ => {}
                }
            }
        }
    }
    found
}

/// The entries of a list of tables, or a single table as one entry.
pub(super) fn section_entries<'a>(root: &'a DeTable<'a>, section: &str) -> Vec<&'a DeValue<'a>> {
    match root.get(section).map(|value| value.get_ref()) {
        Some(DeValue::Array(entries)) => entries.iter().map(|entry| entry.get_ref()).collect(),
        // This includes `[snmp]` written for `[[snmp]]`, which is invalid but must not reveal its secrets.
        Some(table @ DeValue::Table(_)) => vec![table],
        _ => Vec::new(),
    }
}

/// Splits a webhook target into its public part, up to the separator after the host, and its secret.
fn split_webhook(target: &str) -> Option<(&str, &str)> {
    let address = target.strip_prefix(WEBHOOK_PREFIX)?;
    let separator = UrlRanges::with_optional_scheme(address).authority.end;

    let (open, secret) = target.split_at_checked(WEBHOOK_PREFIX.len() + separator + 1)?;
    if secret.is_empty() { None } else { Some((open, secret)) }
}

/// A TOML basic string.
pub(super) fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;
    use proptest::prelude::*;

    const TEXT: &str = "# ours\n[[snmp]]\nversion = \"2c\" # old\ncommunity = 'pub\\lic'\n[[snmp]]\nversion = \"3\"\n\
        user = \"meter\"\nauth = \"sha256\"\nauth_pass = \"correct horse\"\npermission = \"CISO\"\n\
        [[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"\"\"top \"secret\"\\n\"\"\"\n";

    /// Not a cipher: the tests only need something reversible.
    fn seal(path: &str, clear: &str) -> String {
        format!("sealed:{path}:{}", clear.chars().rev().collect::<String>())
    }

    fn open(path: &str, sealed: &str) -> Option<String> {
        let clear = sealed.strip_prefix(&format!("sealed:{path}:"))?;
        Some(clear.chars().rev().collect())
    }

    #[test]
    fn sealing_settings_hides_every_secret_and_keeps_the_other_text() {
        let sealed = seal_secrets(TEXT, &mut seal).unwrap();

        assert!(sealed.contains("# ours") && sealed.contains("# old") && sealed.contains("sha256"));
        for secret in ["pub\\lic", "correct horse", "top "] {
            assert!(!sealed.contains(secret), "{sealed}");
        }
        assert_eq!(seal_secrets(&sealed, &mut seal).unwrap(), sealed, "sealing twice changes nothing");

        let opened = open_secrets(&sealed, &mut open).unwrap();
        assert_eq!(Settings::parse(&opened).unwrap(), Settings::parse(TEXT).unwrap());

        let settings = Settings::parse(&sealed).unwrap();
        assert!(settings.snmp[0].credential.community().unwrap().expose().starts_with(SEALED_PREFIX));
    }

    #[test]
    fn redacted_settings_show_no_secret_and_are_refused_by_the_parser() {
        for text in [TEXT.to_owned(), seal_secrets(TEXT, &mut seal).unwrap()] {
            let shown = redact(&text);
            assert_eq!(shown.matches("\"…\"").count(), 3, "{shown}");
            assert!(!shown.contains("sealed:") && !shown.contains("horse"));
            let refused = Settings::parse(&shown).unwrap_err().to_string();
            assert!(refused.starts_with("line 4: snmp[1].community: "), "{refused}");
        }

        assert!(!format!("{:?}", Settings::parse(TEXT).unwrap()).contains("horse"));
        assert!(!redact("[[snmp]\ncommunity='x'").contains("community"));
    }

    #[test]
    fn secret_sealed_by_another_cluster_is_refused_with_its_line() {
        let text = "\n[[snmp]]\nversion = \"2c\"\ncommunity = \"sealed:elsewhere\"\n";

        let refused = open_secrets(text, &mut open).unwrap_err().to_string();

        assert!(refused.starts_with("line 4: snmp[1].community: "), "{refused}");
        assert!(!refused.contains("elsewhere"));
    }

    proptest! {
        #[test]
        fn any_secret_survives_sealing_and_opening(clear in "\\PC{1,30}|[\\x00-\\x7f]{1,30}") {
            let text = format!("[[snmp]]\nversion = \"2c\"\ncommunity = {}\n", quoted(&clear));
            let sealed = seal_secrets(&text, &mut seal).unwrap();
            let opened = open_secrets(&sealed, &mut open).unwrap();
            prop_assert_eq!(opened, text);
        }
    }
}
