//! The cluster key, which encrypts ("seals") the secrets in the log, snapshots, backups and on disk.
//!
//! The cipher is XChaCha20-Poly1305. The key has numbered generations, and each ciphertext identifies its
//! own. A node keeps older generations for as long as its log reaches back to their time. Two leaders can generate
//! the same generation, so a key is identified by its generation together with the hash in the log.
//!
//! Invariant: key bytes never appear in `Debug` output, errors or logs, and no nonce is used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use parking_lot::{RwLock, RwLockReadGuard};
use quire_coordinator::raft::rotation;
use quire_proto::store::RotationRow;
use zeroize::Zeroizing;

/// First byte of a value sealed with the first generation. The nonce and the ciphertext follow.
const FORMAT_FIRST_GENERATION: u8 = 1;
/// First byte of a value sealed with a later generation, whose number precedes the nonce. Another cipher
/// would get another format byte.
const FORMAT_NUMBERED: u8 = 2;
/// XChaCha20's nonce is long enough that random ones never collide.
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
const GENERATION_BYTES: usize = 8;
const KEY_BYTES: usize = 32;

/// The generation that a cluster begins with.
pub(crate) const FIRST_GENERATION: u64 = 1;

/// The key of one generation.
pub(crate) type KeyBytes = Zeroizing<[u8; KEY_BYTES]>;

/// Why sealing or opening a secret failed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum KeyError {
    /// Not sealed by this key for this purpose, or damaged.
    #[error("cannot be opened with this cluster's key: damaged, or sealed by another cluster")]
    Closed,
    /// Sealed with a key generation that this node does not have, or not yet.
    #[error(
        "sealed with cluster key {0}, which this node does not have (yet): it is fetched from another member as soon as one is reached"
    )]
    Missing(u64),
    /// Sealed by a later version.
    #[error("sealed in format {0}, which this version does not know: upgrade this node")]
    Format(u8),
    /// The system's random number generator failed.
    #[error("cannot generate random bytes: {0}")]
    Random(String),
}

/// The generations of the cluster key that this node has. Clones share them. Zeroed on drop.
#[derive(Clone, Default)]
pub struct ClusterKeys(Arc<RwLock<BTreeMap<u64, KeyBytes>>>);

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys(..)")
    }
}

/// Random bytes from the operating system.
pub(crate) fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, KeyError> {
    let mut bytes = Zeroizing::new([0; N]);
    getrandom::fill(bytes.as_mut_slice()).map_err(|reason| KeyError::Random(reason.to_string()))?;
    Ok(bytes)
}

/// The hash that the log holds of a key, against which a fetched key is verified.
pub(crate) fn key_hash(generation: u64, key: &KeyBytes) -> [u8; 32] {
    let mut input = Zeroizing::new(b"quire cluster key ".to_vec());
    input.extend_from_slice(&generation.to_be_bytes());
    input.extend_from_slice(key.as_slice());
    crate::tls::pin(&input)
}

/// Whether `hash` is that of this key. The first generation has an empty hash, which every key matches.
pub(crate) fn matches_hash(generation: u64, key: &KeyBytes, hash: &[u8]) -> bool {
    hash.is_empty() || key_hash(generation, key)[..] == *hash
}

fn cipher(key: &KeyBytes) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new((&**key).into())
}

fn key_from_slice(bytes: &[u8]) -> Option<KeyBytes> {
    if bytes.len() != KEY_BYTES {
        return None;
    }

    let mut key = Zeroizing::new([0; KEY_BYTES]);
    key.copy_from_slice(bytes);
    Some(key)
}

impl ClusterKeys {
    /// A new cluster's key.
    pub fn generate() -> Result<Self, KeyError> {
        Ok(ClusterKeys::from_map(BTreeMap::from([(FIRST_GENERATION, random()?)])))
    }

    fn from_map(keys: BTreeMap<u64, KeyBytes>) -> Self {
        ClusterKeys(Arc::new(RwLock::new(keys)))
    }

    /// Parses the output of [`ClusterKeys::to_bytes`].
    pub(crate) fn from_bytes(stored: &[u8]) -> Option<Self> {
        if stored.len() == KEY_BYTES {
            let key = key_from_slice(stored)?;
            return Some(ClusterKeys::from_map(BTreeMap::from([(FIRST_GENERATION, key)])));
        }

        let mut keys = BTreeMap::new();
        for entry in stored.chunks(GENERATION_BYTES + KEY_BYTES) {
            let (number, key) = entry.split_at_checked(GENERATION_BYTES)?;
            keys.insert(u64::from_be_bytes(number.try_into().ok()?), key_from_slice(key)?);
        }
        (!keys.is_empty()).then(|| ClusterKeys::from_map(keys))
    }

    /// Serializes the keys, only for the key file, a join reply or a backup. The first generation alone is 32
    /// bytes; otherwise each generation is 8 bytes of number and 32 of key.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let keys = self.read_lock();
        let mut out = Zeroizing::new(Vec::with_capacity(keys.len() * (GENERATION_BYTES + KEY_BYTES)));

        let is_numbered = keys.keys().any(|generation| *generation != FIRST_GENERATION);
        for (generation, key) in keys.iter() {
            if is_numbered {
                out.extend_from_slice(&generation.to_be_bytes());
            }
            out.extend_from_slice(key.as_slice());
        }
        out
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, BTreeMap<u64, KeyBytes>> {
        self.0.read()
    }

    /// A copy that shares nothing with the original.
    pub(crate) fn deep_copy(&self) -> Self {
        ClusterKeys::from_map(self.read_lock().clone())
    }

    /// A copy without the keys that differ from the hashes in `row`. Such a key remains if a leader stored it and died
    /// before the commit, and its successor made another key of the same generation. The committed key is then missing
    /// until it is fetched.
    pub(crate) fn verified_against(&self, row: &RotationRow) -> Self {
        let mut keys = self.read_lock().clone();
        for (generation, hash) in rotation::required_keys(row) {
            keys.retain(|number, key| *number != generation || matches_hash(generation, key, hash));
        }
        ClusterKeys::from_map(keys)
    }

    /// Replaces these keys with those of `other`.
    pub(crate) fn replace_with(&self, other: &ClusterKeys) {
        let other = other.read_lock().clone();
        *self.0.write() = other;
    }

    /// The generations that this node has.
    pub(crate) fn generations(&self) -> BTreeSet<u64> {
        self.read_lock().keys().copied().collect()
    }

    /// The key of one generation.
    pub(crate) fn key(&self, generation: u64) -> Option<KeyBytes> {
        self.read_lock().get(&generation).cloned()
    }

    pub(crate) fn add(&self, generation: u64, key: KeyBytes) {
        self.0.write().insert(generation, key);
    }

    /// Drops all generations before `generation`, provided that this node has that one.
    pub fn forget_before(&self, generation: u64) {
        let mut keys = self.0.write();
        if keys.contains_key(&generation) {
            keys.retain(|number, _| *number >= generation);
        }
    }

    /// Whether this node has the key with this generation and hash.
    pub fn has(&self, generation: u64, hash: &[u8]) -> bool {
        self.key(generation).is_some_and(|key| matches_hash(generation, &key, hash))
    }

    /// Encrypts with a generation for `purpose`; the same purpose must be named to open it.
    ///
    /// # Errors
    /// When the generation is not here, or the system has no randomness.
    pub fn seal(&self, generation: u64, plain: &[u8], purpose: &[u8]) -> Result<Vec<u8>, KeyError> {
        let key = self.key(generation).ok_or(KeyError::Missing(generation))?;
        let nonce = random::<NONCE_BYTES>()?;
        let payload = Payload { msg: plain, aad: purpose };
        let sealed = cipher(&key).encrypt(&XNonce::from(*nonce), payload).map_err(|_| KeyError::Closed)?;

        let mut out = Vec::with_capacity(1 + GENERATION_BYTES + NONCE_BYTES + sealed.len());
        // The first generation keeps the format that every release can read.
        match generation {
            FIRST_GENERATION => out.push(FORMAT_FIRST_GENERATION),
            _ => {
                out.push(FORMAT_NUMBERED);
                out.extend_from_slice(&generation.to_be_bytes());
            }
        }
        out.extend_from_slice(nonce.as_slice());
        out.extend_from_slice(&sealed);
        Ok(out)
    }

    /// Decrypts the output of [`ClusterKeys::seal`] for the same `purpose`.
    ///
    /// # Errors
    /// When the value is damaged, was sealed with another key or purpose or with a generation that this node
    /// lacks, or has a later format.
    pub fn open(&self, sealed: &[u8], purpose: &[u8]) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let (format, rest) = sealed.split_first().ok_or(KeyError::Closed)?;
        let (generation, rest) = match *format {
            FORMAT_FIRST_GENERATION => (FIRST_GENERATION, rest),
            FORMAT_NUMBERED => {
                let (number, rest) = rest.split_at_checked(GENERATION_BYTES).ok_or(KeyError::Closed)?;
                (u64::from_be_bytes(number.try_into().map_err(|_| KeyError::Closed)?), rest)
            }
            later => return Err(KeyError::Format(later)),
        };

        if rest.len() < NONCE_BYTES + TAG_BYTES {
            return Err(KeyError::Closed);
        }
        let (nonce, body) = rest.split_at(NONCE_BYTES);
        let nonce: [u8; NONCE_BYTES] = nonce.try_into().map_err(|_| KeyError::Closed)?;

        let key = self.key(generation).ok_or(KeyError::Missing(generation))?;
        let payload = Payload { msg: body, aad: purpose };
        let plain = cipher(&key).decrypt(&XNonce::from(nonce), payload).map_err(|_| KeyError::Closed)?;
        Ok(Zeroizing::new(plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn value_sealed_with_the_cluster_key_opens_only_intact_with_its_key_and_purpose(
            plain in any::<Vec<u8>>(),
            flip in any::<prop::sample::Index>(),
            later in any::<bool>(),
        ) {
            let keys = ClusterKeys::generate().unwrap();
            keys.add(7, random().unwrap());
            let sealed = keys.seal(if later { 7 } else { FIRST_GENERATION }, &plain, b"community").unwrap();

            prop_assert_eq!(keys.open(&sealed, b"community").unwrap().to_vec(), plain);
            prop_assert!(keys.open(&sealed, b"password").is_err());
            prop_assert!(ClusterKeys::generate().unwrap().open(&sealed, b"community").is_err());

            let mut damaged = sealed.clone();
            damaged[flip.index(sealed.len())] ^= 1;
            prop_assert!(keys.open(&damaged, b"community").is_err());
            prop_assert!(keys.open(&sealed[..flip.index(sealed.len())], b"community").is_err());
        }
    }

    #[test]
    fn debug_output_hides_the_cluster_keys() {
        assert_eq!(format!("{:?}", ClusterKeys::generate().unwrap()), "Keys(..)");
    }

    #[test]
    fn cluster_key_generations_survive_serialization_and_old_ones_can_be_dropped() {
        let keys = ClusterKeys::generate().unwrap();
        assert_eq!(keys.to_bytes().len(), KEY_BYTES, "the format that every release reads");
        let old = keys.seal(FIRST_GENERATION, b"x", b"p").unwrap();
        assert_eq!(keys.seal(2, b"x", b"p"), Err(KeyError::Missing(2)));

        let key: KeyBytes = random().unwrap();
        keys.add(2, key.clone());
        let new = keys.seal(2, b"x", b"p").unwrap();

        let stored = ClusterKeys::from_bytes(&keys.to_bytes()).unwrap();
        assert_eq!(stored.generations(), BTreeSet::from([1, 2]));
        assert!(stored.open(&old, b"p").is_ok() && stored.open(&new, b"p").is_ok());
        assert!(
            stored.has(2, &key_hash(2, &key)) && !stored.has(2, &key_hash(3, &key)) && !stored.has(3, b"")
        );

        stored.forget_before(3);
        assert_eq!(stored.generations().len(), 2, "nothing is dropped while generation 3 is missing");
        stored.forget_before(2);
        assert_eq!(stored.open(&old, b"p"), Err(KeyError::Missing(1)));
        assert!(ClusterKeys::from_bytes(&stored.to_bytes()).unwrap().open(&new, b"p").is_ok());

        for length in [0, 31, 33, 39, 41, 72] {
            assert!(ClusterKeys::from_bytes(&vec![1; length]).is_none(), "{length}");
        }
    }
}
