//! A publisher's key file: an Ed25519 key in PEM, as OpenSSL reads and writes it, and after it one line of public notes.

use data_encoding::BASE64;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

use crate::{KeyReplacement, ManifestError, PublisherKey, PublisherKeyPair};

/// The DER form of a private key is this prefix and the seed (RFC 8410).
const PKCS8_PREFIX: &[u8; 16] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const NOTES_PREFIX: &str = "Quire: ";
/// The number of replacements that fit into a manifest. A node that has missed more needs `quire-updater enable`.
const MAX_REPLACEMENTS: usize = 8;

/// Public notes that a key file holds beside the key. A file from OpenSSL has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyNotes {
    /// The spare of this key.
    pub spare: Option<PublisherKey>,
    /// The key whose spare this one is.
    pub spare_of: Option<PublisherKey>,
    /// The statements that lead from earlier keys to this one, oldest first.
    pub replacements: Vec<KeyReplacement>,
}

/// The content of a key file.
pub struct PublisherKeyFile {
    pub pair: PublisherKeyPair,
    /// The key's relation to other keys.
    pub notes: KeyNotes,
}

impl PublisherKeyFile {
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        let der =
            PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).map_err(|_| ManifestError::PrivateKey)?;
        let notes: KeyNotes = match text.lines().find_map(|line| line.strip_prefix(NOTES_PREFIX)) {
            Some(line) => serde_json::from_str(line).map_err(|_| ManifestError::PrivateKey)?,
            None => KeyNotes::default(),
        };
        let pair = PublisherKeyPair::from_pkcs8(der.secret_pkcs8_der())?;
        Ok(PublisherKeyFile { pair, notes })
    }

    /// Generates a new key and its spare, and returns the public key and the file text of each. `replaced` signs a
    /// statement that the two new keys replace it and its partner (its spare, or the key whose spare it is).
    pub fn generate(replaced: Option<&Self>) -> Result<[(PublisherKey, String); 2], ManifestError> {
        let (key, seed) = random_key()?;
        let (spare, spare_seed) = random_key()?;

        let mut replacements = Vec::new();
        if let Some(PublisherKeyFile { pair, notes }) = replaced {
            let retired = [Some(pair.public()), notes.spare, notes.spare_of].into_iter().flatten().collect();
            let dropped = notes.replacements.len().saturating_sub(MAX_REPLACEMENTS - 1);
            replacements.extend_from_slice(&notes.replacements[dropped..]);
            replacements.push(KeyReplacement::new(pair, retired, vec![key, spare]));
        }

        let notes = KeyNotes { spare: Some(spare), spare_of: None, replacements: replacements.clone() };
        let spare_notes = KeyNotes { spare: None, spare_of: Some(key), replacements };
        Ok([(key, file_text(&seed, &notes)?), (spare, file_text(&spare_seed, &spare_notes)?)])
    }
}

fn random_key() -> Result<(PublisherKey, [u8; 32]), ManifestError> {
    let mut seed = [0; 32];
    SystemRandom::new()
        .fill(&mut seed)
        .map_err(|_| std::io::Error::other("the system's random number generator failed"))?;
    Ok((PublisherKeyPair::from_seed(&seed)?.public(), seed))
}

fn file_text(seed: &[u8; 32], notes: &KeyNotes) -> Result<String, ManifestError> {
    let key = BASE64.encode(&[PKCS8_PREFIX.as_slice(), seed.as_slice()].concat());
    let notes = serde_json::to_string(notes).map_err(std::io::Error::from)?;
    Ok(format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n{NOTES_PREFIX}{notes}\n"))
}
