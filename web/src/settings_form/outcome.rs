//! Translation of a node's summary of a settings change (`metering.every: 1h -> 5h; segment added: …`) into the
//! form's words.
//!
//! The history and the results of jobs store that summary, also from earlier releases. A part that is not
//! recognised is shown as it is.

use quire_proto::message::settings_note::{self as phrase, ADDED, CHANGED, REMOVED};

use super::EditorMode;
use super::changes::value_in_words;
use super::schema::SECTIONS;
use super::view::with_quotes;

/// Phrases of notes and warnings that are written for the command line, and what a page says instead.
const PHRASES: [(&str, &str); 8] = [
    (phrase::BY_SEGMENTS_COMMAND, "under Networks"),
    (phrase::SEGMENTS_ON, "the networks on"),
    (phrase::ALL_SEGMENTS, "all networks"),
    (phrase::FILE_REPLACES, ""),
    (phrase::MAIL_IS_SET, "a mail server and a sender address are set"),
    (phrase::ALLOWS_PRIVATE_TARGETS, "allows private ones under Remote control"),
    (phrase::JOB_OVERRIDES_MODE, "the choice at the Web Admin overrides this setting"),
    (phrase::SWEPT_AGAIN, "all networks are searched again, because more printers may answer"),
];

/// One sentence for each change, note and warning of a summary.
pub fn outcome_in_words(summary: &str, mode: EditorMode) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for piece in summary.lines().flat_map(|line| line.split("; ")) {
        match parts.last_mut() {
            // Working hours and notes have semicolons of their own.
            Some(last) if !piece.contains(": ") => last.extend(["; ", piece]),
            _ => parts.push(piece.to_owned()),
        }
    }

    parts.into_iter().map(|part| as_sentence(&translate(&part, mode).unwrap_or(part))).collect()
}

/// Begins a text with a capital and ends it with one full stop.
fn as_sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    let capital = letters.next().into_iter().flat_map(char::to_uppercase);
    capital.chain(letters).chain(['.']).collect()
}

fn translate(part: &str, mode: EditorMode) -> Option<String> {
    if part == phrase::ADOPT {
        return Some("Allowed the site's credentials in the Web Admin's networks".to_owned());
    }
    if let Some(version) = part.strip_prefix(phrase::ROLLBACK_TO) {
        return Some(format!("Restored {version}"));
    }

    let (subject, rest) = part.split_once(": ")?;
    let (noun, verb) = subject.rsplit_once(' ').unwrap_or((subject, ""));
    let preposition = if verb == ADDED { "to" } else { "from" };

    Some(match (noun, verb) {
        ("note" | "warning", "") => note_in_words(rest, mode),
        ("http_login", "") => format!("Web logins: {rest}"),
        (phrase::SEGMENT, ADDED | REMOVED) => format!("{verb} the network {rest}"),
        (phrase::EXCLUSION, ADDED | REMOVED) => format!("{verb} {rest} {preposition} “Never contact”"),
        (phrase::HIDDEN_PREFIX, ADDED | REMOVED) => format!("{verb} {rest} {preposition} “Keep on site”"),
        (phrase::LOGIN, ADDED | REMOVED) => format!("{verb} the web login of {rest}"),
        (phrase::PLACEMENT, ADDED | REMOVED) => format!("{verb} the placement for {rest}"),
        (phrase::ALERT, ADDED | REMOVED | CHANGED) => format!("{verb} the alert rule “{rest}”"),
        _ => match noun.strip_prefix("snmp[").and_then(|number| number.strip_suffix(']')) {
            Some(number) => {
                format!("{verb} SNMP credential {number}: {}", rest.replace(" -> ", " → ")).trim().to_owned()
            }
            None => changed_value(subject, rest, mode)?,
        },
    })
}

/// Translates `metering.every` and `1h -> 5h` into the field's label and both values in words.
fn changed_value(key: &str, values: &str, mode: EditorMode) -> Option<String> {
    let (path, key) = key.split_once('.')?;
    let (old, new) = values.split_once(" -> ")?;
    let sections = SECTIONS.into_iter().filter(|section| section.path == path);
    let field = sections.flat_map(|section| section.fields).find(|field| field.key == key)?;

    let old = value_in_words(field, &as_field_value(old), mode);
    let new = value_in_words(field, &as_field_value(new), mode);
    Some(format!("{}: {old} → {new}", mode.wording(field.label)))
}

/// Converts a value of a summary to the form that a field holds: a list has one item on each line.
fn as_field_value(value: &str) -> String {
    match value.strip_prefix('[').and_then(|list| list.strip_suffix(']')) {
        Some(list) => list.replace('"', "").replace(", ", "\n"),
        None if matches!(value, "unset" | "none") => String::new(),
        None => value.to_owned(),
    }
}

/// Rewords a note for a page, and cuts it before the clause that names a command or a flag.
fn note_in_words(note: &str, mode: EditorMode) -> String {
    let note = note.replace(phrase::OF_THE_NODES, &mode.wording(phrase::OF_THE_NODES));
    let note = PHRASES.iter().fold(note, |text, (phrase, words)| text.replace(phrase, words));

    let command = ["`quire", " --"].into_iter().filter_map(|mark| note.find(mark)).min();
    let end = command.and_then(|command_start| {
        [". ", "; ", ": "].into_iter().filter_map(|mark| note[..command_start].rfind(mark)).max()
    });
    with_quotes(&note[..end.unwrap_or(note.len())])
}
