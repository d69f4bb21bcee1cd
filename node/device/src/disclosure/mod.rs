//! What may leave the site of the texts that a profile or a recording has from a printer.
//!
//! A profile can read a job log, and put it into an error, a log line or a source. [`TextFilter`] passes such texts word
//! by word. `vocabulary` has the printing terms, `counter_label` recognises the labels of counters, and `outline` reduces
//! a web page to its known labels.
//!
//! Invariant: a word passes only if it is known to be harmless. Numbers mostly pass, so a profile that is written for
//! that purpose can still encode data in them.

mod counter_label;
mod outline;
mod vocabulary;
mod words;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use percent_encoding::percent_decode_str;
use quire_coordinator::privacy::MASK_PLACEHOLDER;
use quire_proto::reading::{CounterField, Reading};

use self::vocabulary::{MAX_DIGITS, MAX_NUMBERS, TERMS};
use self::words::{MESSAGE_WORDS, PAGE_WORDS};
use crate::script::Profile;
use crate::web::ews;

pub use self::counter_label::{CounterLabel, MAX_COUNTER_DIGITS};
pub(crate) use self::outline::DeviceDocument;
pub use self::vocabulary::Vocabulary;

/// A longer word in a path or an id is taken for a session's token if it has a digit.
const MAX_NAME_WORD_CHARS: usize = 15;

/// The error of a run on `reading`, without the printer's words that may be private.
pub(crate) fn shareable_error(profile: &Profile, reading: &Reading, why: &dyn fmt::Display) -> String {
    let mut filter = TextFilter::new(&profile.source, reading);
    filter.add_counters_of(reading);

    filter.text(&without_phrases(&why.to_string(), reading))
}

/// Replaces a reading's private texts that may have known words: that of the panel, and a name or location of several words.
/// The site's masks would not recognise what [`TextFilter::text`] leaves of those.
pub(crate) fn without_phrases(text: &str, reading: &Reading) -> String {
    let facts = &reading.facts;
    let model = facts.model.as_deref().unwrap_or_default();
    let labels = [&facts.name, &facts.location].into_iter().flatten();
    let phrases = labels.filter(|label| label.contains(' ') && !model.contains(label.as_str()));

    let private = reading.display.iter().chain(phrases);
    private.fold(text.to_owned(), |text, phrase| text.replace(phrase.as_str(), MASK_PLACEHOLDER))
}

/// Replaces the words that may be private with a placeholder.
pub(crate) struct TextFilter {
    /// Harmless words, in lower case.
    known: BTreeSet<String>,
    /// Numbers that are known to be counters.
    counts: BTreeSet<u64>,
    /// The words of the texts that the printer has sent. While they are unknown, any long number may be one of them.
    received: Option<BTreeSet<String>>,
}

impl TextFilter {
    /// A filter that also passes the words of a profile's source, which its author knows, and those that describe the
    /// product in a reading that this profile has not changed.
    pub(crate) fn new(source: &str, reading: &Reading) -> TextFilter {
        let facts = &reading.facts;
        let product = [&facts.vendor, &facts.model, &facts.serial, &facts.firmware].into_iter().flatten();
        let supplies = reading.supplies.iter().map(|supply| &*supply.name);
        let texts = [TERMS, PAGE_WORDS, MESSAGE_WORDS, source].into_iter();

        let known = texts.chain(product.map(String::as_str)).chain(supplies).flat_map(words).collect();
        TextFilter { known, counts: BTreeSet::new(), received: None }
    }

    /// Adds a text of the printer. After the first call, a long number passes unless such a text has it.
    pub(crate) fn add_received(&mut self, text: &str) {
        self.received.get_or_insert_default().extend(words(text));
    }

    /// Lets the words of a text pass that is sent anyway.
    pub(crate) fn add_known(&mut self, text: &str) {
        self.known.extend(words(text));
    }

    pub(crate) fn add_count(&mut self, count: u64) {
        self.counts.insert(count);
    }

    pub(crate) fn add_counters_of(&mut self, reading: &Reading) {
        self.counts.extend(CounterField::ALL.into_iter().filter_map(|field| field.get(&reading.counters)));
    }

    /// Filters free text. A part between blanks passes as a whole or not at all, so that no part of a name remains.
    pub(crate) fn text(&self, text: &str) -> String {
        let mut parts: Vec<String> = Vec::new();
        for part in text.split_whitespace() {
            let core = part.trim_matches(|c: char| "`'\"()[]{},:;".contains(c));
            let shown = if self.is_harmless(core) {
                part.to_owned()
            } else {
                part.replacen(core, MASK_PLACEHOLDER, 1)
            };

            if shown != MASK_PLACEHOLDER || parts.last() != Some(&shown) {
                parts.push(shown);
            }
        }
        parts.join(" ")
    }

    fn is_harmless(&self, part: &str) -> bool {
        if part.starts_with("1.3.6.1.") {
            return part.split(['+', '-']).all(is_plain_oid);
        }
        if ews::number(part).is_some_and(|count| self.counts.contains(&count)) {
            return true;
        }

        // Several numbers are an address, a date or a telephone number.
        let numbers = words(part).filter(|word| is_digits(word)).count();
        numbers <= MAX_NUMBERS
            && part.chars().all(|c| c.is_alphanumeric() || c.is_ascii() && c != '@' || c == '…')
            && words(part).all(|word| self.known.contains(&word) || self.is_harmless_number(&word))
    }

    fn is_harmless_number(&self, word: &str) -> bool {
        let is_computed = self.received.as_ref().is_some_and(|received| !received.contains(word));
        let is_count = word.parse().is_ok_and(|count: u64| self.counts.contains(&count));
        is_digits(word)
            && (word.len() <= MAX_DIGITS || is_count || is_computed && word.len() <= MAX_COUNTER_DIGITS)
    }

    /// Filters a path or an id that the printer's own markup has. Its words are the maker's, unless the printer also
    /// shows them as text. `placeholder` replaces each other word.
    pub(crate) fn name(&self, name: &str, placeholder: &str) -> String {
        let is_harmless = |word: &str| {
            let word = word.to_lowercase();
            let is_token = word.len() > MAX_NAME_WORD_CHARS && word.contains(|c: char| c.is_ascii_digit());
            let is_shown = self.received.as_ref().is_none_or(|received| received.contains(&word));
            self.known.contains(&word) || self.is_harmless_number(&word) || !is_token && !is_shown
        };

        let decoded = percent_decode_str(name).decode_utf8_lossy();
        if words(&decoded).all(|word| is_harmless(&word)) {
            return name.to_owned();
        }

        let mut shown = String::new();
        for piece in decoded.split_inclusive(|c: char| !c.is_alphanumeric()) {
            let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
            shown.push_str(if word.is_empty() || is_harmless(word) { word } else { placeholder });
            shown.extend(piece[word.len()..].chars().filter(|c| *c == ' ' || c.is_ascii_graphic()));
        }
        shown
    }
}

/// The words of a text, in lower case.
fn words(text: &str) -> impl Iterator<Item = String> {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase)
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a text is an OID whose index spells no text.
fn is_plain_oid(text: &str) -> bool {
    let Ok(arcs) = text.trim_end_matches('.').split('.').map(str::parse).collect::<Result<Vec<u32>, _>>()
    else {
        return false;
    };

    let is_letter =
        |arc: &u32| u8::try_from(*arc).is_ok_and(|byte| byte.is_ascii_alphanumeric() || byte > 127);
    !arcs.windows(4).any(|arcs| arcs.iter().all(is_letter))
}
