//! Join tokens.
//!
//! A token is `quire1.` followed by the base64url encoding of the CA's SHA-256, the token's id, a secret and
//! a checksum. The cluster commits only the hash of the secret. The text is shown once, to the operator, and
//! stored nowhere.

use std::fmt;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use zeroize::Zeroizing;

use super::cluster_key::{self, KeyError};

const PREFIX: &str = "quire1.";
const PIN_BYTES: usize = 32;
const ID_BYTES: usize = 8;
/// 192 bits, which cannot be guessed within any token's lifetime.
const SECRET_BYTES: usize = 24;
/// Enough to tell a mistyped or cut-off token from a wrong one.
const CHECKSUM_BYTES: usize = 4;
const BODY_BYTES: usize = PIN_BYTES + ID_BYTES + SECRET_BYTES;

/// What is wrong with the text of a token.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadJoinToken {
    #[error("the token does not start with `{PREFIX}`: copy it whole from `quire token create`")]
    Prefix,
    /// Cut off, or with a character that does not belong.
    #[error("the token is cut off or mistyped: copy it whole from `quire token create`")]
    Damaged,
}

/// A parsed token. Its `Debug` shows the id alone.
pub(crate) struct JoinToken {
    /// SHA-256 of the CA certificate.
    pub(crate) ca_pin: [u8; PIN_BYTES],
    /// The token's public name, in hex.
    pub(crate) id: String,
    /// Proves that the token's holder may join.
    pub(crate) secret: Zeroizing<Vec<u8>>,
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.id)
    }
}

impl JoinToken {
    /// A new token for the cluster with this CA.
    pub(crate) fn generate(ca_pin: [u8; PIN_BYTES]) -> Result<Self, KeyError> {
        let id = HEXLOWER.encode(cluster_key::random::<ID_BYTES>()?.as_slice());
        let secret = Zeroizing::new(cluster_key::random::<SECRET_BYTES>()?.to_vec());
        Ok(JoinToken { ca_pin, id, secret })
    }

    /// The hash that is committed instead of the secret.
    pub(crate) fn secret_sha256(&self) -> [u8; 32] {
        crate::tls::pin(&self.secret)
    }

    /// The text that the operator copies.
    pub(crate) fn text(&self) -> Zeroizing<String> {
        let mut body = Zeroizing::new(Vec::with_capacity(BODY_BYTES + CHECKSUM_BYTES));
        body.extend_from_slice(&self.ca_pin);
        body.extend_from_slice(&HEXLOWER.decode(self.id.as_bytes()).unwrap_or_default());
        body.extend_from_slice(&self.secret);

        let checksum = crate::tls::pin(&body);
        body.extend_from_slice(&checksum[..CHECKSUM_BYTES]);
        Zeroizing::new(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&body)))
    }

    /// Parses the text that the operator pasted. Surrounding whitespace is ignored.
    pub(crate) fn parse(text: &str) -> Result<Self, BadJoinToken> {
        let body = text.trim().strip_prefix(PREFIX).ok_or(BadJoinToken::Prefix)?;
        let body = BASE64URL_NOPAD.decode(body.as_bytes()).map_err(|_| BadJoinToken::Damaged)?;
        let body = Zeroizing::new(body);

        if body.len() != BODY_BYTES + CHECKSUM_BYTES {
            return Err(BadJoinToken::Damaged);
        }
        let (body, checksum) = body.split_at(BODY_BYTES);
        if crate::tls::pin(body)[..CHECKSUM_BYTES] != *checksum {
            return Err(BadJoinToken::Damaged);
        }

        let mut ca_pin = [0; PIN_BYTES];
        ca_pin.copy_from_slice(&body[..PIN_BYTES]);
        Ok(JoinToken {
            ca_pin,
            id: HEXLOWER.encode(&body[PIN_BYTES..PIN_BYTES + ID_BYTES]),
            secret: Zeroizing::new(body[PIN_BYTES + ID_BYTES..].to_vec()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn join_token_text_parses_back_and_debug_output_hides_it() {
        let token = JoinToken::generate([7; 32]).unwrap();
        let copied = JoinToken::parse(&format!("  {}\n", *token.text())).unwrap();
        assert_eq!((copied.ca_pin, &copied.id, &copied.secret), (token.ca_pin, &token.id, &token.secret));
        assert!(!format!("{copied:?}").contains(&*token.text()));
    }

    proptest! {
        #[test]
        fn truncated_mistyped_or_arbitrary_join_token_is_rejected(at in any::<prop::sample::Index>(), text in ".{0,120}") {
            let whole = JoinToken::generate([7; 32]).unwrap().text();
            let cut = at.index(whole.len());
            prop_assert!(JoinToken::parse(&whole[..cut]).is_err());

            let mut typo = whole.as_bytes().to_vec();
            typo[cut] = if typo[cut] == b'A' { b'B' } else { b'A' };
            prop_assert!(JoinToken::parse(&String::from_utf8(typo).unwrap()).is_err());

            prop_assert!(JoinToken::parse(&text).is_err());
        }
    }
}
