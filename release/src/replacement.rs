//! The signed statement by which a publisher's keys are replaced without a visit to each node.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::{PublisherKey, PublisherKeyPair};

/// A statement that nodes which trust `signer` shall trust `trusted` in place of `retired`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReplacement {
    /// One of the retired keys.
    pub signer: PublisherKey,
    /// The old key and its spare.
    pub retired: Vec<PublisherKey>,
    /// The new key and its spare.
    pub trusted: Vec<PublisherKey>,
    /// In lower-case hexadecimal digits.
    pub signature: String,
}

/// The text that is signed. It is not JSON, so its signature cannot pass for that of a manifest.
fn statement(retired: &[PublisherKey], trusted: &[PublisherKey]) -> String {
    let list = |keys: &[PublisherKey]| keys.iter().map(PublisherKey::to_string).collect::<Vec<_>>().join(" ");
    format!("quire key replacement\nretired: {}\ntrusted: {}\n", list(retired), list(trusted))
}

impl KeyReplacement {
    /// Signs a statement.
    #[must_use]
    pub fn new(signer: &PublisherKeyPair, retired: Vec<PublisherKey>, trusted: Vec<PublisherKey>) -> Self {
        let signature = HEXLOWER.encode(&signer.sign_bytes(statement(&retired, &trusted).as_bytes()));
        KeyReplacement { signer: signer.public(), retired, trusted, signature }
    }

    /// Replaces the retired keys in `keys`, if one of `keys` has signed this statement.
    pub(crate) fn apply(&self, keys: &mut Vec<PublisherKey>) {
        let signature = HEXLOWER.decode(self.signature.as_bytes()).unwrap_or_default();
        let text = statement(&self.retired, &self.trusted);

        if keys.contains(&self.signer) && self.signer.verify(text.as_bytes(), &signature).is_ok() {
            keys.retain(|key| !self.retired.contains(key) && !self.trusted.contains(key));
            keys.extend_from_slice(&self.trusted);
        }
    }
}
