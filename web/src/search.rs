//! The search of both consoles: several words in any order, all of which must occur in a row's text.
//!
//! The words of a condition form one term. Otherwise "low toner" would find every printer with a "Yellow Toner".

use std::cell::OnceCell;

use quire_proto::address::Mac;
use quire_proto::input::normalize_name;
use quire_proto::reading::Condition;

/// Words of a search beyond this number are ignored. Each word costs a pass over the searched texts.
const MAX_TERMS: usize = 12;
/// The rest of a longer word is ignored.
pub const MAX_TERM_CHARS: usize = 256;

/// The term for devices that are marked as not managed.
pub const NOT_MANAGED: &str = " not-managed";
/// The term for devices without a status.
pub const NOT_REPORTED: &str = " not-reported";

/// Normalises a text for comparison: lower case, without NUL.
pub(crate) fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.trim().to_ascii_lowercase().replace('\0', "");
    }
    normalize_name(&text.to_lowercase()).replace('\0', "")
}

/// The words of a search, in lower case.
pub fn terms(query: &str) -> Vec<String> {
    fold(query)
        .split_whitespace()
        .take(MAX_TERMS)
        .map(|word| word.chars().take(MAX_TERM_CHARS).collect())
        .collect()
}

/// The terms of a search for devices. A term that begins with a space matches only the beginning of a word.
pub fn device_terms(query: &str) -> Vec<String> {
    let mut words = terms(query);

    // Join the words of each condition into one term. Longer phrases go first: "waste near full" before "waste full".
    let conditions = Condition::ALL.iter().map(|condition| condition.word());
    let mut phrases: Vec<&str> = conditions.chain([NOT_MANAGED.trim(), NOT_REPORTED.trim()]).collect();
    phrases.sort_by_key(|phrase| std::cmp::Reverse(phrase.split('-').count()));
    for phrase in phrases.into_iter().filter(|phrase| phrase.contains('-')) {
        let is_part = |word: &String| word == phrase || phrase.split('-').any(|part| part == word);
        let has_word = |wanted: &str| words.iter().any(|word| word == wanted);
        if has_word(phrase) || phrase.split('-').all(has_word) {
            words.retain(|word| !is_part(word));
            words.push(format!(" {phrase}"));
        }
    }

    // A lone "low" must not match "yellow".
    words.into_iter().map(|word| if word == "low" { " low".to_owned() } else { word }).collect()
}

/// If a term is a MAC address in any notation, returns it in the notation that pages use.
pub fn as_mac(term: &str) -> Option<String> {
    term.parse().ok().map(|mac: Mac| fold(&mac.to_string()))
}

/// Each letter, followed by the accented letters that it matches.
const LETTER_FORMS: [&str; 17] = [
    "aàáâãäåāăą",
    "cçćčċ",
    "dďđð",
    "eèéêëēėęě",
    "gğģġ",
    "hħ",
    "iìíîïīįı",
    "kķ",
    "lĺļľł",
    "nñńņň",
    "oòóôõöøōő",
    "rŕř",
    "sśşšș",
    "tţťț",
    "uùúûüūůűų",
    "yýÿ",
    "zźżž",
];

/// Letters that can also be written as two letters, by language.
const DIGRAPHS: [&[(&str, &str)]; 4] = [
    &[("ä", "ae"), ("ö", "oe"), ("ü", "ue")],
    &[("ß", "ss")],
    &[("æ", "ae"), ("ø", "oe"), ("å", "aa")],
    &[("œ", "oe")],
];

/// The letters that a term's letter matches; `None` if it matches only itself.
pub fn letter_forms(letter: char) -> Option<&'static str> {
    LETTER_FORMS.into_iter().find(|forms| forms.starts_with(letter))
}

fn strip_accent(letter: char) -> char {
    if letter.is_ascii() {
        return letter;
    }
    LETTER_FORMS
        .iter()
        .find(|forms| forms.contains(letter))
        .and_then(|forms| forms.chars().next())
        .unwrap_or(letter)
}

/// The spellings of a term: `söhne` gives `sohne` and `soehne`. Each is compared by [`letter_forms`].
pub fn spellings(term: &str) -> Vec<String> {
    let expanded = DIGRAPHS
        .into_iter()
        .flatten()
        .fold(term.to_owned(), |term, (letter, digraph)| term.replace(letter, digraph));
    let mut all: Vec<String> = [term, &expanded].map(|text| text.chars().map(strip_accent).collect()).into();

    let contract = |pairs: &[(&str, &str)]| {
        pairs.iter().fold(term.to_owned(), |term, (letter, digraph)| term.replace(digraph, letter))
    };
    let contracted = DIGRAPHS.into_iter().map(contract).chain([contract(&DIGRAPHS.concat())]);
    all.extend(contracted.filter(|spelling| spelling != term));

    all.sort();
    all.dedup();
    all
}

/// Whether a text in lower case has a term in one of its [`spellings`].
pub fn contains(text: &str, term: &str) -> bool {
    contains_cached(text, term, &OnceCell::new())
}

/// Like [`contains`], but keeps the term's spellings in `cache` for the next text.
fn contains_cached(text: &str, term: &str, cache: &OnceCell<Vec<String>>) -> bool {
    if text.contains(term) {
        return true;
    }
    if text.is_ascii() && term.is_ascii() {
        return false;
    }

    let begins_with = |rest: &str, spelling: &str| {
        let mut rest = rest.chars();
        spelling
            .chars()
            .all(|wanted| rest.next().is_some_and(|found| found == wanted || strip_accent(found) == wanted))
    };
    cache
        .get_or_init(|| spellings(term))
        .iter()
        .any(|spelling| text.char_indices().any(|(offset, _)| begins_with(&text[offset..], spelling)))
}

/// Whether all of [`device_terms`] occur in a [`DeviceSearchText`].
pub fn matches(text: &str, terms: &[String]) -> bool {
    matcher(terms)(text)
}

/// [`matches`] for many texts.
pub fn matcher(terms: &[String]) -> impl Fn(&str) -> bool {
    let prepared = Vec::from_iter(terms.iter().map(|term| (term, as_mac(term), OnceCell::new())));

    move |text| {
        prepared.iter().all(|(term, mac, spellings)| {
            let begins_text = term.strip_prefix(' ').is_some_and(|word| text.starts_with(word));
            begins_text
                || contains_cached(text, term, spellings)
                || mac.as_ref().is_some_and(|mac| text.contains(mac))
        })
    }
}

/// The text in which a device is searched: each of its words once.
#[derive(Debug, Default)]
pub struct DeviceSearchText(String);

impl DeviceSearchText {
    /// Adds a value, or the keyword of a condition.
    pub fn add(&mut self, value: &str) {
        self.0.push(' ');
        self.0.push_str(value);
    }

    /// Adds a supply by its name and the keywords of its kind and state. A toner that is low or empty is also found
    /// by that condition, which not every device reports.
    pub fn add_supply(&mut self, name: &str, kind: &str, state: &str) {
        self.add(name);
        self.add(match (kind, state) {
            ("toner", "low") => Condition::LowToner.word(),
            ("toner", "empty") => "no-toner empty",
            (_, "low" | "empty") => state,
            _ => "",
        });
    }

    /// The words in lower case, with one space between them.
    pub fn finish(self) -> String {
        let text = fold(&self.0);
        let mut seen = std::collections::HashSet::new();
        text.split_whitespace().filter(|word| seen.insert(*word)).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_matches_accented_letters_typed_plain_or_as_two_letters() {
        for (text, term) in [
            ("söhne", "sohne"),
            ("söhne", "soehne"),
            ("soehne", "söhne"),
            ("ærø", "aero"),
            ("größe", "groesse"),
        ] {
            assert!(contains(text, term), "{term}");
        }

        assert!(!contains("sohne ä", "soehne") && !contains("söhne", "sahne") && !contains("sö", "sohne"));
    }

    #[test]
    fn device_search_matches_words_in_any_order_and_conditions_only_as_a_whole() {
        let printer = |state: &str| {
            let mut text = DeviceSearchText::default();
            for value in ["HP", "HP LaserJet M605", "3c:52:82:4c:00:01", "low-paper"] {
                text.add(value);
            }
            text.add_supply("Yellow Toner HP Q5942X", "toner", state);
            text.finish()
        };

        assert_eq!(printer("ok"), "hp laserjet m605 3c:52:82:4c:00:01 low-paper yellow toner q5942x");

        for (query, when_ok, when_low) in [
            ("HP M605", true, true),
            (" 605  hp ", true, true),
            ("q5942x", true, true),
            ("3C52824C0001 hp", true, true),
            ("yellow toner", true, true),
            ("paper low", true, true),
            ("low toner", false, true),
            ("toner HP low", false, true),
            ("Low-Toner", false, true),
            ("HP M607", false, false),
        ] {
            let found = ["ok", "low"].map(|state| matches(&printer(state), &device_terms(query)));
            assert_eq!(found, [when_ok, when_low], "{query}");
        }

        assert!(!matches("yellow", &device_terms("low")));
        assert_eq!(device_terms("waste near full"), [" waste-near-full"]);
    }
}
