//! The check for harmless text: labels such as `Total (Black/Large)` that consist only of printing terms.
//!
//! The author of a profile needs the labels beside a vendor's counters. Names, job titles and passwords contain other
//! words.

use std::collections::BTreeSet;

/// English terms of counters, supplies, paper and status, in lower case.
pub(super) const TERMS: &str = "\
    a3 a4 a5 a6 adf agent all and auto automatic b b4 b5 b6 banner belt bin bk black blank blue body bond \
    both bottle bound box brown bw bypass c cardstock cartridge cartridges cassette check cleaner cleaning \
    closed coated color colors colour colours controller copied copier copies copy count counter counters \
    cover custom cyan deep default developer development device disabled document door double down drawer \
    drum duplex e economy email embedded empty enabled energy engine envelope error eth0 ethernet executive \
    face fax faxed faxes feed feeder finisher firmware flatbed folio for front full fuser glass glossy gray \
    green grey heavy high idle image images imaging impression impressions in ink inner input installed \
    interface internal is jam jams job jobs k kit label labels large ledger left legal length letter \
    letterhead level life lifetime light list lists lo load local long loopback low lower m machine magenta \
    mail main maintenance manual matte media middle missing mode mono monochrome mp mpt multi multipurpose \
    near nearly network no none normal not of off offline oil ok on one online opc open orange original \
    other others out output oversize page pages paper pc photo photoconductor plain please power preprinted \
    print printed printer printing prints processing punch purpose ready rear receive received reception \
    recycled red remaining replace replacement report reports right roll roller save saver saving scan \
    scanned scanner scanning scans send sent server service sheet sheets side sided sides simplex single \
    size sleep sleeping small soon sra3 stacker standard standby staple staples statement stored supplies \
    supply system tabloid thick thin to toner top total totals transfer transmission transparency tray twin \
    two unit unknown up upper usage usb used violet w wait warming warning waste white wireless y yellow";

/// The characters that may occur between the words of a label.
const SEPARATORS: &[u8] = b" ,.:;/()&+-%";

/// Limits on the numbers in a label, and on the digits of each. More could be a telephone number or a PIN.
pub(super) const MAX_NUMBERS: usize = 2;
pub(super) const MAX_DIGITS: usize = 3;

/// A set of harmless words.
pub struct Vocabulary(BTreeSet<Vec<u8>>);

impl Default for Vocabulary {
    /// The printing terms.
    fn default() -> Vocabulary {
        Vocabulary(TERMS.split_whitespace().map(|term| term.as_bytes().to_vec()).collect())
    }
}

impl Vocabulary {
    /// Adds the words of a text that the recording shows anyway, such as the model.
    pub fn add(&mut self, text: &str) {
        self.0.extend(words(text.as_bytes()).filter(|word| !is_number(word)).map(<[u8]>::to_ascii_lowercase));
    }

    /// Whether a text has known words, a few short numbers and nothing else.
    pub fn covers(&self, text: &[u8]) -> bool {
        let (numbers, others): (Vec<&[u8]>, Vec<&[u8]>) = words(text).partition(|word| is_number(word));
        let max_numbers = if others.is_empty() { 0 } else { MAX_NUMBERS };

        text.iter().all(|byte| byte.is_ascii_alphanumeric() || SEPARATORS.contains(byte))
            && others.iter().all(|word| self.0.contains(&word.to_ascii_lowercase()))
            && numbers.len() <= max_numbers
            && numbers.iter().all(|number| number.len() <= MAX_DIGITS)
    }

    /// Whether a text is a label. A single lower-case word is not, because `printer` and `scan` are common logins.
    pub fn is_label(&self, text: &[u8]) -> bool {
        self.covers(text) && (text.is_empty() || !text.iter().all(u8::is_ascii_lowercase))
    }
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

fn is_number(word: &[u8]) -> bool {
    word.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymizer_treats_only_printing_terms_with_a_few_short_numbers_as_harmless() {
        let vocabulary = Vocabulary::default();

        for label in
            ["", "Total 1", "Copy (Full Color + Single Color/Large)", "Counter:Print:Black & White", "A3"]
        {
            assert!(vocabulary.is_label(label.as_bytes()), "{label}");
        }

        for other in [
            "Printing salaries.xlsx",
            "scan",
            "Print123",
            "123",
            "Fax 555 123 456",
            "Fax 5551234",
            "J\u{fc}rgen",
        ] {
            assert!(!vocabulary.is_label(other.as_bytes()), "{other}");
        }
    }
}
