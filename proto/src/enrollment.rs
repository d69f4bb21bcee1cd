//! The enrolment string: a Web Admin's address, a one-time code and the CA's pin as one word to paste.
//!
//! ```text
//! "quireconnect1"  base32( length: u16 | pin: 32 bytes | code | " " | address | FNV-1a of all before: u32 )
//! ```
//!
//! It has only letters and digits and carries its own length, so it can be found in an email that wrapped, quoted or
//! capitalised it. The checksum detects only accidental damage. The string is as secret as the code.

use std::fmt;
use std::str::FromStr;

use data_encoding::{BASE32_NOPAD, HEXLOWER};

const PREFIX: &str = "quireconnect1";
const LENGTH_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 4;
/// Base32 encodes groups of five bytes as eight characters.
const GROUP_BYTES: usize = 5;
const GROUP_CHARS: usize = 8;

/// All that a site needs to enrol.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrollmentString {
    /// `https://HOST:PORT` of the Web Admin.
    pub upstream: String,
    /// The one-time code, without spaces.
    pub code: String,
    /// SHA-256 of the Web Admin's CA certificate.
    pub pin: [u8; 32],
}

/// Why a text holds no enrolment string. The messages never quote the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnrollmentStringError {
    #[error(
        "this is not a connection string: the Web Admin shows one when a site is added, and it begins with `{PREFIX}`"
    )]
    Missing,
    /// It is cut short, or a character was changed.
    #[error("the connection string is incomplete or was changed: copy all of it again")]
    Damaged,
}

impl EnrollmentString {
    /// The pin as `sha256:HEX`.
    pub fn pin_text(&self) -> String {
        format!("sha256:{}", HEXLOWER.encode(&self.pin))
    }

    /// Decodes the upper-case characters after the prefix, and ignores what follows the string.
    fn decode(text: &[u8]) -> Option<Self> {
        let head = BASE32_NOPAD.decode(text.get(..GROUP_CHARS)?).ok()?;
        let length = usize::from(u16::from_be_bytes(*head.first_chunk()?));
        let groups = (LENGTH_BYTES + length + CHECKSUM_BYTES).div_ceil(GROUP_BYTES);
        let bytes = BASE32_NOPAD.decode(text.get(..groups * GROUP_CHARS)?).ok()?;

        let (checked, rest) = bytes.split_at_checked(LENGTH_BYTES + length)?;
        if rest.first_chunk() != Some(&checksum(checked)) {
            return None;
        }

        let (pin, code_and_upstream) = checked.get(LENGTH_BYTES..)?.split_first_chunk()?;
        let (code, upstream) = str::from_utf8(code_and_upstream).ok()?.split_once(' ')?;
        Some(EnrollmentString { upstream: upstream.to_owned(), code: code.to_owned(), pin: *pin })
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.iter().fold(0x811c_9dc5, step).to_be_bytes()
}

impl fmt::Display for EnrollmentString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = [&self.pin[..], self.code.as_bytes(), b" ", self.upstream.as_bytes()].concat();
        let length = u16::try_from(body.len()).unwrap_or(u16::MAX);

        let mut bytes = [&length.to_be_bytes()[..], &body].concat();
        bytes.extend(checksum(&bytes));
        bytes.resize(bytes.len().next_multiple_of(GROUP_BYTES), 0);
        write!(f, "{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

impl fmt::Debug for EnrollmentString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrollmentString").field("upstream", &self.upstream).finish_non_exhaustive()
    }
}

impl FromStr for EnrollmentString {
    type Err = EnrollmentStringError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text: String =
            text.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_uppercase()).collect();
        let prefix = PREFIX.to_ascii_uppercase();

        let mut candidates = text.split(&prefix).skip(1).peekable();
        if candidates.peek().is_none() {
            return Err(EnrollmentStringError::Missing);
        }
        candidates.find_map(|rest| Self::decode(rest.as_bytes())).ok_or(EnrollmentStringError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example(host: &str) -> EnrollmentString {
        EnrollmentString { upstream: format!("https://{host}:443"), code: "abcd-efgh".into(), pin: [7; 32] }
    }

    #[test]
    fn enrollment_string_is_one_word_and_survives_a_quoted_mail() {
        for host in ["a", "ab", "abc", "abcd", "abcde", "[2001:db8::1]"] {
            let word = example(host).to_string();
            assert!(word.chars().all(|c| c.is_ascii_alphanumeric()), "{word}");

            let lines: Vec<_> = word.as_bytes().chunks(9).map(String::from_utf8_lossy).collect();
            let mail = format!("\u{feff}Paste this:\r\n> {}.\r\n> Regards", lines.join("=\r\n> "));
            for text in [&word, &mail, &mail.to_uppercase()] {
                assert_eq!(text.parse(), Ok(example(host)), "{text}");
            }
        }
    }

    #[test]
    fn truncated_or_altered_enrollment_string_is_refused() {
        let word = example("admin.example").to_string();
        for end in PREFIX.len()..word.len() {
            assert_eq!(word[..end].parse::<EnrollmentString>(), Err(EnrollmentStringError::Damaged));
        }

        let mut changed = word.clone();
        changed.replace_range(40..41, if &word[40..41] == "a" { "b" } else { "a" });
        assert_eq!(changed.parse::<EnrollmentString>(), Err(EnrollmentStringError::Damaged));

        assert_eq!("abcd-efgh".parse::<EnrollmentString>(), Err(EnrollmentStringError::Missing));
        assert!(!format!("{:?}", example("a")).contains("abcd"));
    }
}
