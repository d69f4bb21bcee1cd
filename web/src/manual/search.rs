//! The manual's search. It finds the sections in which every term begins a word, and puts matching headings first.

use std::cmp::Reverse;

use super::markdown::{ManualPage, ManualSection};
use crate::search::{fold, terms};

/// Its notes on old releases would crowd out the pages that describe this one.
const UNSEARCHED_PAGE: &str = "docs/changelog.html";
/// The words of a question that do not name its subject.
const STOP_WORDS: [&str; 13] =
    ["a", "an", "can", "do", "does", "how", "i", "is", "my", "the", "to", "what", "why"];
/// Further results are only counted.
const MAX_RESULTS: usize = 30;

/// What a term adds to a section's score. Each occurrence in the text adds one.
const HEADING_SCORE: usize = 10;
const TITLE_SCORE: usize = 4;
const MAX_TEXT_SCORE: usize = 4;

const EXCERPT_WORDS: usize = 36;
const WORDS_BEFORE_MATCH: usize = 8;

pub(super) struct ManualResults<'a> {
    pub(super) best: Vec<ManualResult<'a>>,
    pub(super) count: usize,
}

pub(super) struct ManualResult<'a> {
    pub(super) page: &'a ManualPage,
    pub(super) section: &'a ManualSection,
    /// Words, each with whether it matches.
    pub(super) excerpt: Vec<(&'a str, bool)>,
}

pub(super) fn find<'a>(pages: &'a [ManualPage], query: &str) -> ManualResults<'a> {
    let words = terms(query);
    let mut terms: Vec<&str> = words.iter().map(|word| stem(word)).filter(|term| !term.is_empty()).collect();
    if !terms.iter().all(|term| STOP_WORDS.contains(term)) {
        terms.retain(|term| !STOP_WORDS.contains(term));
    }

    let mut found = Vec::new();
    for page in pages.iter().filter(|page| page.path != UNSEARCHED_PAGE) {
        let scored = |section| Some((score(page, section, &terms)?, page, section));
        found.extend(page.sections.iter().filter_map(scored));
    }
    found.sort_by_key(|(score, ..)| Reverse(*score));

    let best = found.iter().take(MAX_RESULTS).map(|&(_, page, section)| ManualResult {
        page,
        section,
        excerpt: excerpt(&section.text, &terms),
    });
    ManualResults { best: best.collect(), count: found.len() }
}

/// A word without the punctuation around it and without a plural's "s", so that "backups?" finds "backup".
fn stem(word: &str) -> &str {
    let word = word.trim_matches(|c: char| !c.is_alphanumeric());
    word.strip_suffix('s').filter(|singular| singular.len() > 3 && !singular.ends_with('s')).unwrap_or(word)
}

/// `None` if a term is missing, or if there is none.
fn score(page: &ManualPage, section: &ManualSection, terms: &[&str]) -> Option<usize> {
    let title = fold(page.title());
    let heading = fold(&section.heading);
    // A section does not repeat its page's subject, so "toner orders" finds "Orders" by the page's introduction.
    let is_heading_match = terms.iter().any(|term| count_matches(&heading, term, 1) > 0);
    let introduction = page.sections.first().filter(|_| is_heading_match);

    let score_term = |term: &&str| {
        let score = HEADING_SCORE * count_matches(&heading, term, 1)
            + TITLE_SCORE * count_matches(&title, term, 1)
            + introduction.map_or(0, |introduction| count_matches(&introduction.folded_text, term, 1))
            + count_matches(&section.folded_text, term, MAX_TEXT_SCORE);
        (score > 0).then_some(score)
    };
    terms.iter().map(score_term).sum::<Option<usize>>().filter(|score| *score > 0)
}

/// Counts the words of a folded text that begin with `term`, up to `limit`.
fn count_matches(text: &str, term: &str, limit: usize) -> usize {
    let begins_word = |at: usize| !text[..at].ends_with(char::is_alphanumeric);
    text.match_indices(term).filter(|(at, _)| begins_word(*at)).take(limit).count()
}

/// The words around the first match of the longest term that the text has.
fn excerpt<'a>(text: &'a str, terms: &[&str]) -> Vec<(&'a str, bool)> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let matches = |word: &str, term: &str| count_matches(&fold(word), term, 1) > 0;

    let mut longest_first = terms.to_vec();
    longest_first.sort_by_key(|term| Reverse(term.len()));
    let first_match = longest_first.iter().find_map(|term| words.iter().position(|word| matches(word, term)));
    let start = first_match.unwrap_or(0).saturating_sub(WORDS_BEFORE_MATCH);
    let end = words.len().min(start + EXCERPT_WORDS);

    let is_marked = |word: &str| terms.iter().any(|term| matches(word, term));
    let shown = words[start..end].iter().map(|word| (*word, is_marked(word)));
    let ellipsis = |is_cut: bool| is_cut.then_some(("…", false));
    ellipsis(start > 0).into_iter().chain(shown).chain(ellipsis(end < words.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::markdown::render;
    use super::*;

    #[test]
    fn search_needs_every_term_at_the_start_of_a_word_and_prefers_headings() {
        let pages = [
            render("a.md", "# Server\nA daily backup, and a mapping.\n## Backups\nRestore one."),
            render("docs/changelog.md", "# Backups"),
        ];
        let headings = |query: &str| -> Vec<String> {
            find(&pages, query).best.iter().map(|result| result.section.heading.clone()).collect()
        };

        assert_eq!(headings("BACKUPS?"), ["Backups", "Server"]);
        assert_eq!(headings("How do I restore the server?"), ["Backups"]);
        assert_eq!(headings("daily backups"), ["Backups", "Server"]);
        for query in ["ping", "backup toner", "", " ? "] {
            assert_eq!(headings(query), [""; 0], "{query}");
        }
    }
}
