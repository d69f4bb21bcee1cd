//! Recognition of the labels beside which digits are a counter, and not a PIN or a telephone number.

use crate::web::ews::labels;

/// The most digits of a counter.
pub const MAX_COUNTER_DIGITS: usize = 10;

/// The terms of `means` that only a counter's label has.
const COUNTER_TERMS: [&str; 5] = ["mono", "color", "total", "page-count", "sheets"];
const COUNTER_WORDS: [&str; 7] = ["bw", "count", "counter", "counters", "impressions", "pages", "lifetime"];
/// The terms that a job log or an address book has too.
const FUNCTION_TERMS: [&str; 6] = ["copy", "scan", "fax", "print", "duplex", "large"];

/// A function's counter may exceed the largest other counter by this factor, as scans do.
const MAX_FUNCTION_FACTOR: u64 = 10;

/// How clearly a label names a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterLabel {
    /// Such as `Total` or `Black and white`.
    Counter,
    /// Such as `Copy` or `Fax`.
    Function,
}

impl CounterLabel {
    /// `None` if the label names no counter. Its other words may be anything.
    pub fn of(label: &str) -> Option<CounterLabel> {
        let has_word = super::words(label).any(|word| COUNTER_WORDS.contains(&word.as_str()));
        if has_word || COUNTER_TERMS.iter().any(|term| means(label, term)) {
            return Some(CounterLabel::Counter);
        }
        FUNCTION_TERMS.iter().any(|term| means(label, term)).then_some(CounterLabel::Function)
    }

    /// Whether `count` is a counter beside this label. `largest` is the largest number beside a
    /// [`CounterLabel::Counter`] of the same table or page.
    pub fn admits(self, count: u64, largest: Option<u64>) -> bool {
        match self {
            CounterLabel::Counter => true,
            CounterLabel::Function => {
                largest.is_some_and(|largest| count <= largest.saturating_mul(MAX_FUNCTION_FACTOR))
            }
        }
    }
}

/// The terms that a label has a word for, in any known language.
pub(super) fn terms_of(label: &str) -> Vec<&'static str> {
    COUNTER_TERMS.into_iter().chain(FUNCTION_TERMS).filter(|term| means(label, term)).collect()
}

fn means(label: &str, term: &str) -> bool {
    labels::means(label, term) == Ok(true)
}
