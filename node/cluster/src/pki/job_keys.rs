//! The keys to which the Web Admin encrypts the settings in a waiting job.
//!
//! Their seeds are in the tables, sealed with the cluster key, so every leader can open a job. `rotate key`
//! adds a new job key, because a removed node knows the old ones. The previous keys stay for jobs that were
//! already waiting.

use bytes::Bytes;
use quire_coordinator::raft::deadlines::LEADER_COMMIT_TIMEOUT;
use quire_coordinator::raft::rotation;
use quire_proto::job_cipher;
use quire_proto::store::PutJobKeys;
use quire_proto::store::command::Kind;
use ring::hmac;
use zeroize::Zeroizing;

use super::cluster_key::{self, ClusterKeys, KeyError};
use crate::{Cluster, SettingsError};

const PURPOSE: &[u8] = b"job keys";
const SEED_BYTES: usize = 32;
/// A waiting job survives one key rotation fewer than this. Then it fails, and says so.
const MAX_JOB_KEYS: usize = 8;

/// Puts a new seed before those in `sealed`, and seals them with `generation`. Empty stays empty: the leader
/// commits the first key.
pub(super) fn rotate(keys: &ClusterKeys, generation: u64, sealed: &[u8]) -> Result<Bytes, KeyError> {
    if sealed.is_empty() {
        return Ok(Bytes::new());
    }

    let new = cluster_key::random::<SEED_BYTES>()?;
    let old = keys.open(sealed, PURPOSE)?;
    let mut seeds = Zeroizing::new([new.as_slice(), old.as_slice()].concat());
    seeds.truncate(MAX_JOB_KEYS * SEED_BYTES);
    Ok(keys.seal(generation, &seeds, PURPOSE)?.into())
}

impl Cluster {
    fn job_key_seeds(&self) -> Result<Zeroizing<Vec<u8>>, SettingsError> {
        let sealed = rotation::row(&self.view())?.job_keys_sealed;
        if sealed.is_empty() {
            return Ok(Zeroizing::default());
        }
        Ok(self.keys().open(&sealed, PURPOSE)?)
    }

    /// Commits the first job key, unless there is one or the cluster cannot store one now.
    pub async fn ensure_job_key(&self) -> anyhow::Result<()> {
        let row = rotation::row(&self.view())?;
        if !row.job_keys_sealed.is_empty() || row.key.is_some() {
            return Ok(());
        }

        let key_generation = rotation::current_generation(&row);
        let seed = cluster_key::random::<SEED_BYTES>()?;
        let sealed = self.keys().seal(key_generation, seed.as_slice(), PURPOSE)?.into();
        self.propose_as_leader(
            Kind::PutJobKeys(PutJobKeys { sealed, key_generation }),
            LEADER_COMMIT_TIMEOUT,
        )
        .await?;
        Ok(())
    }

    /// The public half of the newest job key, if there is one and this node can open it.
    pub fn job_public_key(&self) -> Option<Vec<u8>> {
        self.job_key_seeds().ok()?.chunks(SEED_BYTES).next().map(job_cipher::public_key)
    }

    /// Decrypts the settings of a job. `None` if they were not encrypted to one of this cluster's keys.
    pub fn decrypt_job(&self, job: &str, encrypted: &[u8]) -> Result<Option<String>, SettingsError> {
        let seeds = self.job_key_seeds()?;
        Ok(seeds.chunks(SEED_BYTES).find_map(|seed| job_cipher::decrypt(seed, job, encrypted)))
    }

    /// A key for codes that stand for withheld values at the Web Admin. It is the same on all members until
    /// the cluster key is rotated.
    pub fn alias_key(&self) -> Result<hmac::Key, SettingsError> {
        let generation = rotation::current_generation(&rotation::row(&self.view())?);
        let key = self.keys().key(generation).ok_or(KeyError::Missing(generation))?;

        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_slice()), b"quire alias key");
        Ok(hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()))
    }
}
