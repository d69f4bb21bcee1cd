//! What a site says, in the words of a dealer's pages.
//!
//! A site writes for its own admin, with commands, ids and cluster terms. The API serves those texts unchanged, and
//! sites of several releases send them, so pages reword them by pattern. `findings` has the patterns of the health
//! checks, and `messages` all others. A text without a pattern is shown without its advice for the command line.

mod findings;
mod messages;

use quire_proto::id::Millis;

use crate::console::sentence;

pub(super) use self::findings::FindingOnPage;

/// A job's result, or a reason from a site's report, as one or more sentences.
pub(crate) fn reword(text: &str) -> String {
    let known =
        messages::MESSAGES.iter().find_map(|(pattern, words)| Some(fill(words, &capture(pattern, text)?)));
    known.unwrap_or_else(|| without_commands(text))
}

/// The parts of `text` that stand where `pattern` has `*`, if the rest is equal. Each part is as short as it can be.
fn capture<'t>(pattern: &str, text: &'t str) -> Option<Vec<&'t str>> {
    let mut literals = pattern.split('*');
    let mut rest = text.strip_prefix(literals.next()?)?;
    let Some(last) = literals.next_back() else { return rest.is_empty().then(Vec::new) };
    let mut parts = Vec::new();
    for literal in literals {
        let (part, after) = rest.split_once(literal)?;
        parts.push(part);
        rest = after;
    }
    parts.push(rest.strip_suffix(last)?);
    Some(parts)
}

/// Replaces `{N}` with part N, `{N:time}` with that part as a date, and `{N:why}` with it as a sentence.
fn fill(words: &str, parts: &[&str]) -> String {
    let piece = |(at, piece): (usize, &str)| {
        if at % 2 == 0 {
            return piece.to_owned();
        }
        let (number, form) = piece.split_once(':').unwrap_or((piece, ""));
        let part = number.parse().ok().and_then(|n: usize| parts.get(n).copied()).unwrap_or_default();
        match form {
            "time" if part.parse::<Millis>().is_ok() => quire_web::exact(part),
            "why" => without_commands(part),
            _ => part.to_owned(),
        }
    };
    words.split(['{', '}']).enumerate().map(piece).collect()
}

/// Ends each line before the first clause that names a command or a flag.
fn without_commands(text: &str) -> String {
    let lines = text.lines().filter_map(|line| {
        let command = ["`quire", "`--", " --"].iter().filter_map(|sign| line.find(sign)).min();
        let Some(command) = command else { return Some(line) };
        let end = [": ", "; ", ". ", " ("].iter().filter_map(|mark| line[..command].rfind(mark)).max()?;
        Some(&line[..end])
    });
    match lines.collect::<Vec<_>>().join("\n").as_str() {
        "" if text.is_empty() => String::new(),
        "" => "The customer's IT can see the details in the collector's console.".to_owned(),
        kept => sentence(kept),
    }
}
