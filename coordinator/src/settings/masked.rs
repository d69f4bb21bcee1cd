//! Masked secrets: the text that `settings show` prints, and the restoration of its secrets when it is applied.
//!
//! A masked secret is matched to a stored one by the first of these that applies:
//! 1. A reference to its path, `…@snmp[2].community`. The forms write these.
//! 2. The comment that [`show`] adds where entries differ only in their secrets, `# secret 2 of version 7`. It
//!    is valid only for that version, and is never stored.
//! 3. The other keys of its entry: the scope and version of a community, the user, the segment, the rule's name.
//!
//! The mask is `…`. Commands print it as TOML's escape `\u2026`, which no code page garbles, and users may type `...`.
//!
//! Invariant: a secret is never guessed, and never moves to another key or to another webhook host.

mod garbled;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quire_proto::store::Meta;
use toml::de::{DeTable, DeValue};
use zeroize::Zeroizing;

use super::form::ProblemCollector;
use super::secrets::{REDACTED, SecretSpan, apply_edits, quoted, redact, secrets};
use super::{BadSettings, Settings, history, syntax_error};

pub(super) use garbled::garbled_text_warnings;

const MARKER_START: &str = " # secret ";
const MARKER_MIDDLE: &str = " of version ";

/// The mask as users type it.
const TYPED_MASK: &str = "...";
/// The mask as commands print it.
const ESCAPED_MASK: &str = r"\u2026";

/// The garbled forms of `…` that earlier releases accept as the mask: those of the code pages 1252, 850 and 437.
const ACCEPTED_GARBLED_MASKS: [&str; 3] = ["â€¦", "ÔÇª", "ΓÇª"];

/// The number of sets of keys that [`identity`] compares.
const MATCH_PASSES: usize = 4;
/// The first pass, which matches only SNMP credentials with a scope, so that no secret moves to another's networks.
const SCOPE_PASS: usize = 0;
/// The pass that compares all keys but the scope. An edit may change that.
const FULL_PASS: usize = 1;

const NOTHING_TO_KEEP: &str =
    "is masked, and the settings in force have no such secret to keep: write the secret itself";
const AMBIGUOUS: &str = "is masked, and could mean more than one secret of the settings in force: edit a fresh \
    output of `settings show` and leave its comments in, or write the secret itself";
const AMBIGUOUS_WEBHOOK: &str =
    "is masked, and could mean more than one webhook at this host: write the whole address";

/// The settings in force with their secrets masked. Empty only if none were applied yet.
pub fn show(meta: &Meta, toml: &str) -> String {
    if meta.settings_index > 0 && toml.trim().is_empty() {
        return "# empty settings are in force: every value is the default, and nothing is searched\n"
            .to_owned();
    }

    let text = redact(toml);
    let Ok(root) = DeTable::parse(&text) else { return text };
    let all = secrets(root.get_ref());

    // Secrets whose entries have the same identity get a marker that tells them apart.
    let mut counts: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
    for key in all.iter().filter_map(|secret| identity(secret, FULL_PASS)) {
        *counts.entry(key).or_default() += 1;
    }
    let needs_marker = |secret: &&SecretSpan<'_>| {
        !secret.is_webhook() && identity(secret, FULL_PASS).is_some_and(|key| counts[&key] > 1)
    };

    let version = history::current_version(meta);
    let marker = |secret: &SecretSpan<'_>| {
        let end = rest_of_line(&text, secret)?.end;
        Some((end..end, format!("{MARKER_START}{}{MARKER_MIDDLE}{version}", secret.number)))
    };
    apply_edits(&text, all.iter().filter(needs_marker).filter_map(marker).collect())
}

impl Settings {
    /// Masked settings as a command prints them.
    pub fn with_ascii_masks(text: &str) -> String {
        respell_masks(text, ESCAPED_MASK)
    }

    /// A text with the one mask that sites of every release know, however its author wrote that.
    pub fn with_canonical_masks(text: &str) -> Zeroizing<String> {
        Zeroizing::new(respell_masks(text, REDACTED))
    }
}

/// Writes each mask as `mask`. A text that is not TOML stays as it is.
fn respell_masks(text: &str, mask: &str) -> String {
    let Ok(root) = DeTable::parse(text) else { return text.to_owned() };

    let masked = secrets(root.get_ref()).into_iter().filter(|secret| is_masked(secret.value));
    let respell = |secret: SecretSpan<'_>| {
        let place = after_mask(secret.value).unwrap_or_default();
        (secret.span, quoted(&format!("{}{REDACTED}{place}", secret.open)).replace(REDACTED, mask))
    };
    apply_edits(text, masked.map(respell).collect())
}

/// Like [`Settings::parse_new`], but accepts masked secrets and only checks.
pub fn check_masked(text: &str) -> Result<(), BadSettings> {
    parse_masked(text).map(drop)
}

/// The warnings about the scopes in a valid text, as far as they can be found without a cluster.
pub fn scope_warnings_in(text: &str) -> Vec<String> {
    let Ok(settings) = parse_masked(text) else { return Vec::new() };
    let warnings = settings.scope_warnings(None).into_iter().map(|warning| warning.to_string());
    warnings.chain(settings.networks_without_credential_warning()).collect()
}

/// Each masked secret becomes a placeholder of its own.
fn parse_masked(text: &str) -> Result<Settings, BadSettings> {
    // Only the settings in force can tell whether any other garbled text is new.
    Settings::check_encoding(text, text)?;

    let text = super::normalize(text);
    let root = DeTable::parse(&text).map_err(|error| syntax_error(&text, &error))?;

    let masked = secrets(root.get_ref()).into_iter().filter(|secret| is_masked(secret.value));
    let edits =
        masked.map(|secret| (secret.span, quoted(&format!("{}placeholder{}", secret.open, secret.number))));
    Settings::parse_new(&apply_edits(&text, edits.collect()))
}

/// A text whose masked secrets were replaced by the stored ones. Its lines keep their numbers.
pub(super) struct UnmaskedText {
    pub(super) text: Zeroizing<String>,
    /// Whether any secret was masked.
    pub(super) has_kept: bool,
    /// The secrets that were written in clear, not masked.
    pub(super) typed: Zeroizing<Vec<String>>,
}

/// Restores the masked secrets of `text` from `stored`, the settings of `version` with their secrets in clear.
pub(super) fn unmask(text: &str, stored: &str, version: u64) -> Result<UnmaskedText, BadSettings> {
    let root = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;
    let stored_root = DeTable::parse(stored).map_err(|error| syntax_error(stored, &error))?;
    let all = secrets(root.get_ref());
    let stored = secrets(stored_root.get_ref());
    let mut matcher = SecretMatcher {
        text,
        stored: &stored,
        used: BTreeSet::new(),
        edits: Vec::new(),
        problems: ProblemCollector::of(text, false),
    };

    // First the secrets that name a stored one, by a reference or a marker.
    let mut typed = Zeroizing::new(Vec::new());
    let mut unmatched = Vec::new();
    for secret in &all {
        let marker = find_marker(text, secret);
        if let Some(marker) = &marker {
            matcher.edits.push((marker.span.clone(), String::new()));
        }
        if !is_masked(secret.value) {
            typed.push(secret.value.to_owned());
            continue;
        }

        let reference = after_mask(secret.value).and_then(|rest| rest.strip_prefix('@'));
        if let Some(path) = reference {
            matcher.keep_at(secret, path);
        } else if let Some(marker) = marker.filter(|marker| marker.version == version) {
            matcher.keep_at(secret, &marker.path(secret));
        } else {
            unmatched.push(secret);
        }
    }

    // Then the others, by the other keys of their entries.
    for pass in 0..MATCH_PASSES {
        unmatched = matcher.match_by_identity(unmatched, pass, &typed);
    }
    unmatched.iter().for_each(|secret| matcher.reject(secret, NOTHING_TO_KEEP));

    let problems = matcher.problems.into_sorted();
    if !problems.is_empty() {
        return Err(BadSettings { problems });
    }

    let text = Zeroizing::new(apply_edits(matcher.text, matcher.edits));
    Ok(UnmaskedText { text, has_kept: typed.len() < all.len(), typed })
}

fn is_masked(value: &str) -> bool {
    after_mask(value).is_some_and(|rest| rest.is_empty() || rest.starts_with('@'))
}

/// What follows the mask at the start of a value.
fn after_mask(value: &str) -> Option<&str> {
    if ACCEPTED_GARBLED_MASKS.contains(&value) {
        return Some("");
    }

    // A password may begin with dots, too.
    let is_place = |rest: &&str| rest.is_empty() || rest.starts_with('@') && rest.contains("].");
    value.strip_prefix(TYPED_MASK).filter(is_place).or(value.strip_prefix(REDACTED))
}

/// Matches the masked secrets of `text` to stored ones, and collects the edits that restore them.
struct SecretMatcher<'m, 'a> {
    text: &'m str,
    stored: &'m [SecretSpan<'a>],
    /// The indices of the `stored` secrets that are already matched.
    used: BTreeSet<usize>,
    edits: Vec<(Range<usize>, String)>,
    problems: ProblemCollector,
}

impl SecretMatcher<'_, '_> {
    fn reject(&self, secret: &SecretSpan<'_>, reason: &str) {
        self.problems.add(secret.span.start, &secret.path, reason);
    }

    /// Replaces `secret` with the stored secret at `index`.
    fn keep(&mut self, secret: &SecretSpan<'_>, index: usize) {
        self.used.insert(index);
        let value = Zeroizing::new(format!("{}{}", secret.open, self.stored[index].value));
        self.edits.push((secret.span.clone(), quoted(&value)));
    }

    /// Replaces `secret` with the stored secret at `path`, if that has the same key and webhook host.
    fn keep_at(&mut self, secret: &SecretSpan<'_>, path: &str) {
        let fits = |stored: &SecretSpan<'_>| {
            stored.path == path
                && stored.section == secret.section
                && stored.key == secret.key
                && stored.open == secret.open
        };
        match self.stored.iter().position(fits) {
            Some(index) => self.keep(secret, index),
            None => self.reject(secret, NOTHING_TO_KEEP),
        }
    }

    /// Matches the secrets that have the identity of stored ones in this pass, and returns the others.
    fn match_by_identity<'s, 't>(
        &mut self,
        masked: Vec<&'s SecretSpan<'t>>,
        pass: usize,
        typed: &[String],
    ) -> Vec<&'s SecretSpan<'t>> {
        let mut candidates: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (index, stored) in self.stored.iter().enumerate() {
            candidates.entry(identity(stored, pass)).or_default().push(index);
        }

        let mut groups: BTreeMap<_, Vec<&SecretSpan<'_>>> = BTreeMap::new();
        for secret in masked {
            groups.entry(identity(secret, pass)).or_default().push(secret);
        }

        let mut unmatched = Vec::new();
        for (key, group) in groups {
            let same_identity = match candidates.get(&key) {
                Some(indices) if key.is_some() => indices.as_slice(),
                _ => &[],
            };
            let available = self.available_for(&group, same_identity, typed);
            if available.is_empty() {
                unmatched.extend(group);
            } else {
                self.match_group(&group, available, pass);
            }
        }
        unmatched
    }

    /// The stored secrets among `candidates` that a group of masked secrets may stand for.
    fn available_for(&self, group: &[&SecretSpan<'_>], candidates: &[usize], typed: &[String]) -> Vec<usize> {
        let mut free: Vec<usize> =
            candidates.iter().copied().filter(|index| !self.used.contains(index)).collect();
        if free.len() > group.len() {
            free.retain(|index| !typed.iter().any(|value| value == self.stored[*index].value));
        }

        // Several rules may notify one webhook.
        if group[0].is_webhook() && free.len() != group.len() {
            return candidates.to_vec();
        }
        free
    }

    /// Pairs masked secrets of one identity with the `available` stored ones, or reports why that is impossible.
    fn match_group(&mut self, group: &[&SecretSpan<'_>], available: Vec<usize>, pass: usize) {
        let is_webhook = group[0].is_webhook();
        let values: BTreeSet<&str> = available.iter().map(|index| self.stored[*index].value).collect();
        let has_one_value = values.len() == 1;

        if has_one_value && (is_webhook || group.len() <= available.len()) {
            for (secret, index) in group.iter().zip(available.into_iter().cycle()) {
                self.keep(secret, index);
            }
        } else if group.len() == available.len() && (pass <= FULL_PASS || is_webhook && pass == FULL_PASS + 1)
        {
            // The entries differ only in their secrets, so all are kept.
            for (secret, index) in group.iter().zip(available) {
                self.keep(secret, index);
            }
        } else if has_one_value {
            group[available.len()..].iter().for_each(|secret| self.reject(secret, NOTHING_TO_KEEP));
        } else {
            let reason = if is_webhook { AMBIGUOUS_WEBHOOK } else { AMBIGUOUS };
            group.iter().for_each(|secret| self.reject(secret, reason));
        }
    }
}

/// The values that identify a secret's entry. Later passes compare fewer keys; `None` if there are no more.
fn identity<'a>(secret: &SecretSpan<'a>, pass: usize) -> Option<Vec<&'a str>> {
    let passes: &[&[&str]] = match (secret.section, secret.key) {
        ("snmp", "community") => &[&["version"], &[]],
        ("snmp", _) => &[&["user", "context", "auth", "priv", "permission"], &["user", "context"], &["user"]],
        ("http_login", _) => &[&["segment", "zone", "user"], &["segment", "user"], &["user"]],
        ("alert", _) => &[&["name"], &["when"], &[]],
        ("recipient", _) => &[&["name"], &[]],
        _ => &[&[]],
    };

    let value = |key: &&str| match secret.entry.get(*key).map(|value| value.get_ref()) {
        Some(DeValue::String(text)) => text.as_ref(),
        _ => "",
    };

    let place = [secret.section, secret.key, secret.open];
    let keys = passes.get(pass.saturating_sub(FULL_PASS))?;
    let scope = if pass == SCOPE_PASS { written_scope(secret)? } else { Vec::new() };
    Some(place.into_iter().chain(keys.iter().map(value)).chain(scope).collect())
}

/// The texts in `zone` and `segments` of an SNMP credential; `None` if it has neither.
fn written_scope<'a>(secret: &SecretSpan<'a>) -> Option<Vec<&'a str>> {
    let zone = secret.entry.get("zone");
    let segments = secret.entry.get("segments").and_then(|list| list.get_ref().as_array());

    let values = zone.into_iter().chain(segments.into_iter().flat_map(|list| list.iter()));
    let texts = Vec::from_iter(values.filter_map(|value| value.get_ref().as_str()));
    (secret.section == "snmp" && !texts.is_empty()).then_some(texts)
}

/// The comment that [`show`] adds to a secret's line.
struct SecretMarker {
    span: Range<usize>,
    number: usize,
    version: u64,
}

impl SecretMarker {
    fn path(&self, secret: &SecretSpan<'_>) -> String {
        format!("{}[{}].{}", secret.section, self.number, secret.key)
    }
}

fn find_marker(text: &str, secret: &SecretSpan<'_>) -> Option<SecretMarker> {
    let rest = rest_of_line(text, secret)?;
    let (before, marker) = text[rest.clone()].rsplit_once(MARKER_START)?;
    let (number, version) = marker.trim_end().split_once(MARKER_MIDDLE)?;
    let span = rest.start + before.len()..rest.end;
    Some(SecretMarker { span, number: number.parse().ok()?, version: version.parse().ok()? })
}

/// The rest of a secret's line, if it holds nothing but a comment or white space.
fn rest_of_line(text: &str, secret: &SecretSpan<'_>) -> Option<Range<usize>> {
    let rest = &text[secret.span.end..];
    let is_last =
        matches!(rest.trim_start_matches([' ', '\t']).chars().next(), None | Some('#' | '\r' | '\n'));
    is_last.then(|| secret.span.end..secret.span.end + rest.lines().next().map_or(0, str::len))
}

#[cfg(test)]
mod tests;
