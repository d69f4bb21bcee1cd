//! Refusal of settings that a shell or an editor has decoded in a Windows code page. No message quotes the text.

use std::collections::BTreeSet;

use quire_proto::input::{is_garbled, is_garbled_ellipsis};
use toml::de::DeTable;

use super::is_masked;
use crate::settings::form::ProblemCollector;
use crate::settings::secrets::{SecretSpan, secrets};
use crate::settings::{BadSettings, Settings, SettingsProblem};

const GARBLED_SECRET: &str = "is a mask or a secret that a Windows code page has garbled: write \"...\" to keep the \
    stored secret, or the secret itself. `quire settings show --output FILE` saves settings unharmed";
const GARBLED_TEXT: &str = "has text that a Windows code page has garbled: retype it, or save the settings with \
    `quire settings show --output FILE`. If it is right, write its letters as escapes such as \\u00FC";

const MAX_WARNINGS: usize = 5;

impl Settings {
    /// Refuses garbled secrets, and other garbled text unless the settings `in_force` have it already.
    pub fn check_encoding(text: &str, in_force: &str) -> Result<(), BadSettings> {
        let problems = garbled_places(text, in_force);
        if problems.is_empty() { Ok(()) } else { Err(BadSettings { problems }) }
    }
}

/// Warns of what an earlier release has accepted, and `text` keeps.
pub(in crate::settings) fn garbled_text_warnings(text: &str) -> Vec<String> {
    let warning = |problem: SettingsProblem| {
        format!("as before, line {} has text that a Windows code page has garbled: retype it", problem.line)
    };
    garbled_places(text, "").into_iter().take(MAX_WARNINGS).map(warning).collect()
}

/// One problem for each line that has any.
fn garbled_places(text: &str, in_force: &str) -> Vec<SettingsProblem> {
    let problems = ProblemCollector::of(text, false);
    let root = DeTable::parse(text).ok();
    let secrets = root.as_ref().map(|root| secrets(root.get_ref())).unwrap_or_default();

    let mut masks = BTreeSet::new();
    for secret in &secrets {
        if is_masked(secret.value) {
            masks.insert(secret.span.start + 1);
        } else if is_garbled_secret(text, secret) {
            problems.add(secret.span.start, &secret.path, GARBLED_SECRET);
        }
    }

    let known = BTreeSet::from_iter(pieces(in_force).map(|(_, piece)| piece));
    for (start, piece) in pieces(text) {
        if !masks.contains(&start) && !known.contains(piece) && is_garbled(piece) {
            problems.add(start, "", GARBLED_TEXT);
        }
    }

    let mut problems = problems.into_sorted();
    problems.sort_by_key(|problem| (problem.line, problem.key.is_empty()));
    problems.dedup_by_key(|problem| problem.line);
    problems
}

fn is_garbled_secret(text: &str, secret: &SecretSpan<'_>) -> bool {
    // A secret that is written with escapes is meant as it is.
    let is_verbatim = text[secret.span.clone()].contains(secret.value);
    let place = secret.value.rsplit_once('@').filter(|(_, place)| place.contains("]."));
    let before_place = place.map_or(secret.value, |(mask, _)| mask);

    is_verbatim && (is_garbled(secret.value) || is_garbled_ellipsis(before_place))
}

/// The strings and comments beyond ASCII, each with its offset. They are judged one by one, because the file may have
/// been edited since it was garbled.
fn pieces(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.split(['"', '\'', '#', '\r', '\n']).scan(0, |next, piece| {
        let start = *next;
        *next += piece.len() + 1;
        Some((start, piece))
    });
    all.filter(|(_, piece)| !piece.is_ascii())
}
