//! Names of SNMP versions and of SNMPv3 algorithms, as device pages, net-snmp and the MIBs spell them.

use super::text::fold_word;
use crate::usm::{AuthProtocol, KeyExtension, PrivProtocol};

/// An algorithm's name without case, punctuation and the words around it: `usmHMACSHAAuthProtocol` gives `sha`.
fn bare_name(text: &str) -> String {
    let fillers = ["usm", "hmac", "authprotocol", "privprotocol", "protocol", "cfb128", "cfb", "cbc", "bit"];
    fillers.iter().fold(fold_word(text), |name, filler| name.replace(filler, ""))
}

fn unknown_name_error<T: Copy>(text: &str, all: &[T], word: fn(T) -> &'static str) -> String {
    let words: Vec<&str> = all.iter().copied().map(word).collect();
    format!("`{text}` is unknown: write one of {}", words.join(", "))
}

/// Parses an authentication protocol: `sha256`, `SHA-256`, `SHA2-256`, `HMAC-192-SHA-256`.
///
/// # Errors
/// Lists the valid names. `SHA-2` is refused, because it stands for four algorithms.
pub fn parse_auth_protocol(text: &str) -> Result<AuthProtocol, String> {
    Ok(match bare_name(text).as_str() {
        "md5" | "md596" => AuthProtocol::Md5,
        "sha" | "sha1" | "sha96" | "sha196" => AuthProtocol::Sha1,
        "sha224" | "sha2224" | "128sha224" => AuthProtocol::Sha224,
        "sha256" | "sha2256" | "192sha256" => AuthProtocol::Sha256,
        "sha384" | "sha2384" | "256sha384" => AuthProtocol::Sha384,
        "sha512" | "sha2512" | "384sha512" => AuthProtocol::Sha512,
        _ => return Err(unknown_name_error(text, AuthProtocol::ALL, AuthProtocol::word)),
    })
}

/// Parses a privacy protocol: `aes`, `AES128`, `AES-256`, `CBC-DES`.
pub fn parse_priv_protocol(text: &str) -> Result<PrivProtocol, String> {
    Ok(match bare_name(text).as_str() {
        "des" | "des56" => PrivProtocol::Des,
        "aes" | "aes128" => PrivProtocol::Aes128,
        "aes192" => PrivProtocol::Aes192,
        "aes256" => PrivProtocol::Aes256,
        "aes192c" | "aes256c" => {
            return Err(format!(
                "`{text}` is two settings: write aes192 or aes256, and the key extension reeder"
            ));
        }
        _ => return Err(unknown_name_error(text, PrivProtocol::ALL, PrivProtocol::word)),
    })
}

/// Parses a key extension. Cisco's is `reeder`.
pub fn parse_key_extension(text: &str) -> Result<KeyExtension, String> {
    match fold_word(text).as_str() {
        "cisco" => Ok(KeyExtension::Reeder),
        word => KeyExtension::from_word(word)
            .ok_or_else(|| unknown_name_error(text, KeyExtension::ALL, KeyExtension::word)),
    }
}

/// Parses `2`, `v2c` or `SNMPv3` into `1`, `2c` or `3`.
pub fn parse_snmp_version(text: &str) -> Result<&'static str, String> {
    let word = fold_word(text.strip_suffix(".0").unwrap_or(text));
    let word = word.strip_prefix("snmp").unwrap_or(&word);

    match word.strip_prefix("version").or(word.strip_prefix('v')).unwrap_or(word) {
        "1" => Ok("1"),
        "2" | "2c" => Ok("2c"),
        "3" => Ok("3"),
        _ => Err(format!("`{text}` is not a version: write \"1\", \"2c\" or \"3\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snmp_versions_and_v3_algorithms_are_accepted_in_common_spellings() {
        for text in ["SHA-256", "sha 256", "SHA2-256", "HMAC-SHA-256", "usmHMAC192SHA256AuthProtocol"] {
            assert_eq!(parse_auth_protocol(text), Ok(AuthProtocol::Sha256), "{text}");
        }
        for text in ["AES128", "aes-128", "CFB128-AES-128", "usmAesCfb128Protocol", "AES 128 bit"] {
            assert_eq!(parse_priv_protocol(text), Ok(PrivProtocol::Aes128), "{text}");
        }

        assert_eq!(["2", "v2c", "SNMPv2", "2C"].map(|text| parse_snmp_version(text).unwrap()), ["2c"; 4]);
        assert!(
            AuthProtocol::ALL.iter().all(|protocol| parse_auth_protocol(protocol.word()) == Ok(*protocol))
        );
        assert!(
            PrivProtocol::ALL.iter().all(|protocol| parse_priv_protocol(protocol.word()) == Ok(*protocol))
        );
    }

    #[test]
    fn unsupported_snmp_versions_and_v3_algorithms_are_refused() {
        assert!(["SHA-2", "SHA3-256", "none"].iter().all(|text| parse_auth_protocol(text).is_err()));
        assert!(["3DES", "AES-256-C", "aes512"].iter().all(|text| parse_priv_protocol(text).is_err()));
        assert!(["4", "v1/v2c", "2u"].iter().all(|text| parse_snmp_version(text).is_err()));
    }
}
