//! Secrets that name their source: `{ file = "PATH" }` or `{ env = "NAME" }`.
//!
//! Invariant: only the command line resolves them, with its caller's rights. The parser refuses any that remains, so no
//! text from a console or the Web Admin makes a node read a file.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zeroize::Zeroizing;

use super::form::ProblemCollector;
use super::secrets::{SECRET_KEYS, apply_edits, quoted, secrets, section_entries};
use super::{BadSettings, syntax_error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretSource<'a> {
    File(&'a str),
    Env(&'a str),
}

/// Replaces each source with the secret that `read` returns for it and its key, such as `auth_pass`. Lines keep their numbers.
pub fn resolve_secret_sources(
    text: &str,
    read: impl Fn(SecretSource<'_>, &str) -> Result<Zeroizing<String>, String>,
) -> Result<Zeroizing<String>, BadSettings> {
    super::check_size(text)?;
    let text = &*super::normalize(text);
    let root = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;

    let mut edits = Vec::new();
    let problems = ProblemCollector::of(text, false);
    for (path, value) in sources(root.get_ref()) {
        let source = parse(value.get_ref()).filter(|_| text[value.span()].starts_with('{'));
        let source = source.ok_or_else(|| r#"write { file = "PATH" } or { env = "NAME" }"#.to_owned());
        let key = path.rsplit('.').next().unwrap_or_default();
        match source.and_then(|source| read(source, key)) {
            Ok(secret) => edits.push((value.span(), quoted(&secret))),
            Err(why) => problems.add(value.span().start, &path, why),
        }
    }

    let problems = problems.into_sorted();
    if problems.is_empty() { Ok(apply_edits(text, edits).into()) } else { Err(BadSettings { problems }) }
}

pub(super) fn refuse_unresolved(text: &str, root: &DeTable<'_>) -> Result<(), BadSettings> {
    let problems = ProblemCollector::of(text, false);
    for (path, value) in sources(root) {
        let why = "only `quire settings apply` on a node reads a secret from a file or a variable: write the secret itself";
        problems.add(value.span().start, &path, why);
    }

    let problems = problems.into_sorted();
    if problems.is_empty() { Ok(()) } else { Err(BadSettings { problems }) }
}

/// Warnings about secrets that look as if they named a source. They quote no secret.
pub fn literal_secret_warnings(text: &str) -> Vec<String> {
    let Ok(root) = DeTable::parse(text) else { return Vec::new() };

    let mut warnings = Vec::new();
    for secret in secrets(root.get_ref()) {
        let advice = match secret.value {
            value if value.starts_with('@') && value.contains(['/', '\\']) => {
                r#"a file, write { file = "PATH" }"#
            }
            value if value.starts_with("${") && value.ends_with('}') => {
                r#"a variable, write { env = "NAME" }"#
            }
            _ => continue,
        };
        warnings.push(format!("{} is used as it is written; to read it from {advice}", secret.path));
    }
    warnings
}

/// The tables that stand in the place of a secret, with their paths.
fn sources<'a>(root: &'a DeTable<'a>) -> Vec<(String, &'a Spanned<DeValue<'a>>)> {
    let mut found = Vec::new();
    for (section, keys) in SECRET_KEYS {
        for (entry, number) in section_entries(root, section).into_iter().zip(1..) {
            for key in keys {
                let Some(value) = entry.as_table().and_then(|entry| entry.get(*key)) else { continue };
                let items = value.get_ref().as_array().into_iter().flatten().chain([value]);
                let tables = items.filter(|item| item.get_ref().as_table().is_some());
                found.extend(tables.map(|table| (format!("{section}[{number}].{key}"), table)));
            }
        }
    }
    found
}

fn parse<'a>(value: &'a DeValue<'a>) -> Option<SecretSource<'a>> {
    let table = value.as_table().filter(|table| table.len() == 1)?;
    let text_of = |key: &str| table.get(key)?.get_ref().as_str();
    text_of("file").map(SecretSource::File).or_else(|| text_of("env").map(SecretSource::Env))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    fn settings(community: &str) -> String {
        format!("[[snmp]]\nversion = \"2c\"\ncommunity = {community} # north\n")
    }

    #[test]
    fn secret_source_is_resolved_in_place_and_refused_by_the_parser() {
        let read = |source: SecretSource<'_>, _: &str| match source {
            SecretSource::File(name) => Ok(format!("\"{name}").into()),
            SecretSource::Env(name) => Err(format!("no {name}")),
        };
        let resolve =
            |community| resolve_secret_sources(&settings(community), read).map_err(|bad| bad.to_string());

        assert_eq!(*resolve("{ file = 'a' }").unwrap(), settings(r#""\"a""#));
        assert!(resolve("{ env = 'A' }").unwrap_err().contains("snmp[1].community: no A"));
        assert!(resolve("{ file = 'a', env = 'A' }").unwrap_err().contains("write { file"));

        let refused = Settings::parse_new(&settings("{ file = 'a' }")).unwrap_err();
        assert!(refused.to_string().contains("only `quire settings apply`"));
    }

    #[test]
    fn secret_that_looks_like_a_source_gets_a_warning() {
        let warnings = |community| literal_secret_warnings(&settings(community)).len();
        assert_eq!(["'@/etc/c'", "'${C}'", "'@home'", "'pa$$'"].map(warnings), [1, 1, 0, 0]);
    }
}
