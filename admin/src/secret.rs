//! Generation, hashing and constant-time comparison of one-time codes and API tokens. This module never
//! stores or prints one.

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq as _;

/// SHA-256, the only form in which a secret is kept.
pub fn sha256(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref().to_vec()
}

/// A random word of `length` letters and digits, without `0`, `1`, `i` and `o`. Each carries five bits of the
/// operating system's randomness.
pub(crate) fn random_word(length: usize) -> Result<String, getrandom::Error> {
    const ALPHABET: &[u8; 32] = b"abcdefghjklmnpqrstuvwxyz23456789";
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect())
}

/// Formats a word as `abcde-fghjk-…`, for people who have to type it.
pub(crate) fn grouped(word: &str) -> String {
    let characters: Vec<char> = word.chars().collect();
    characters.chunks(5).map(|group| group.iter().collect::<String>()).collect::<Vec<_>>().join("-")
}

/// The inverse of [`grouped`] for what people type: removes spaces and hyphens, and converts to lower case.
pub(crate) fn ungrouped(code: &str) -> String {
    code.chars().filter(|c| c.is_ascii_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

/// Compares in a time that does not depend on where the inputs differ.
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_time_code_is_recovered_when_typed_in_upper_case_with_spaces() {
        let word = random_word(24).unwrap();
        assert_eq!(word.len(), 24);
        assert_eq!(ungrouped(&format!(" {} ", grouped(&word).to_uppercase())), word);
        assert_ne!(word, random_word(24).unwrap());
    }

    #[test]
    fn constant_time_eq_detects_different_bytes_and_lengths() {
        assert!(constant_time_eq(b"abc", b"abc"));
        assert!(!constant_time_eq(b"abc", b"abd"));
        assert!(!constant_time_eq(b"abc", b"ab"));
        assert!(!constant_time_eq(b"", b"a"));
    }
}
