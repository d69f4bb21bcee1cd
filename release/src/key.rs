//! A publisher's Ed25519 keys.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use crate::{ManifestError, ReleaseManifest, SignedManifest};

/// A publisher's public key. Its text is 64 hexadecimal digits, which no shell needs quoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublisherKey([u8; 32]);

impl PublisherKey {
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), ManifestError> {
        let key = UnparsedPublicKey::new(&ED25519, self.0);
        key.verify(message, signature).map_err(|_| ManifestError::Signature)
    }
}

impl FromStr for PublisherKey {
    type Err = ManifestError;

    fn from_str(text: &str) -> Result<Self, ManifestError> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).map_err(|_| ManifestError::Key)?;
        bytes.try_into().map(PublisherKey).map_err(|_| ManifestError::Key)
    }
}

impl fmt::Display for PublisherKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

impl TryFrom<String> for PublisherKey {
    type Error = ManifestError;

    fn try_from(text: String) -> Result<Self, ManifestError> {
        text.parse()
    }
}

impl From<PublisherKey> for String {
    fn from(key: PublisherKey) -> String {
        key.to_string()
    }
}

/// A publisher's private key.
pub struct PublisherKeyPair {
    pair: Ed25519KeyPair,
    public: PublisherKey,
}

impl PublisherKeyPair {
    /// Derives the keys from an Ed25519 seed.
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, ManifestError> {
        Self::from_pair(Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| ManifestError::PrivateKey)?)
    }

    pub(crate) fn from_pkcs8(der: &[u8]) -> Result<Self, ManifestError> {
        Self::from_pair(
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(|_| ManifestError::PrivateKey)?,
        )
    }

    fn from_pair(pair: Ed25519KeyPair) -> Result<Self, ManifestError> {
        let public = pair.public_key().as_ref().try_into().map_err(|_| ManifestError::Key)?;
        Ok(PublisherKeyPair { pair, public: PublisherKey(public) })
    }

    /// The key that nodes must trust.
    #[must_use]
    pub fn public(&self) -> PublisherKey {
        self.public
    }

    pub fn sign(&self, manifest: &ReleaseManifest) -> Result<SignedManifest, ManifestError> {
        let manifest = serde_json::to_vec_pretty(manifest).map_err(std::io::Error::from)?;
        Ok(SignedManifest { signature: self.sign_bytes(&manifest), manifest })
    }

    pub(crate) fn sign_bytes(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(message).as_ref().to_vec()
    }
}
