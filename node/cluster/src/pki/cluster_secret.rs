//! The cluster secret, with which nodes find and join their cluster without a token.
//!
//! Its text is `quire-secret1.` and the base64url encoding of 32 random bytes and a checksum. Only generated secrets are
//! accepted, because anyone who gets a proof could test guesses against it.
//!
//! Invariant: a proof is valid for one side of one TLS session, so it can be neither replayed, reflected nor relayed. The
//! secret itself leaves a node only in the log, sealed with the cluster key.

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use quire_coordinator::raft::{admission, rotation};
use quire_proto::store::{SealedClusterSecret, SetClusterSecret};
use ring::hmac;
use zeroize::Zeroizing;

use super::cluster_key::{self, ClusterKeys, KeyError};
use crate::tls::{self, SessionBinding};
use crate::{Cluster, DbView, SettingsError};

const PREFIX: &str = "quire-secret1.";
const SECRET_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 4;
const SEAL_PURPOSE: &[u8] = b"quire cluster secret";

#[derive(Clone)]
pub struct ClusterSecret(Zeroizing<Vec<u8>>);

/// The side of a connection that gives a proof.
#[derive(Clone, Copy)]
pub(crate) enum Prover {
    Client,
    Server,
}

impl Prover {
    fn message(self, binding: &SessionBinding) -> Vec<u8> {
        let label = match self {
            Prover::Client => "quire client proof",
            Prover::Server => "quire server proof",
        };
        [label.as_bytes(), &binding.0].concat()
    }
}

impl ClusterSecret {
    pub fn generate() -> Result<Self, KeyError> {
        Ok(ClusterSecret(cluster_key::random::<SECRET_BYTES>()?.to_vec().into()))
    }

    pub fn text(&self) -> Zeroizing<String> {
        let body = Zeroizing::new([&self.0, &tls::pin(&self.0)[..CHECKSUM_BYTES]].concat());
        format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&body)).into()
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let encoded = text.trim().strip_prefix(PREFIX).unwrap_or_default();
        let mut body = Zeroizing::new(BASE64URL_NOPAD.decode(encoded.as_bytes()).unwrap_or_default());
        body.resize(SECRET_BYTES, 0);

        let secret = ClusterSecret(body);
        anyhow::ensure!(
            *secret.text() == text.trim(),
            "this is not a cluster secret: copy one whole from `quire secret create`"
        );
        Ok(secret)
    }

    /// Its public name in the audit log.
    pub fn id(&self) -> String {
        HEXLOWER.encode(&hmac::sign(&self.key(), b"quire secret id").as_ref()[..8])
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }

    pub(crate) fn prove(&self, prover: Prover, binding: &SessionBinding) -> bytes::Bytes {
        hmac::sign(&self.key(), &prover.message(binding)).as_ref().to_vec().into()
    }

    pub(crate) fn verify(&self, prover: Prover, binding: &SessionBinding, proof: &[u8]) -> bool {
        hmac::verify(&self.key(), &prover.message(binding), proof).is_ok()
    }

    pub(crate) fn seal(&self, keys: &ClusterKeys, generation: u64) -> Result<SealedClusterSecret, KeyError> {
        Ok(SealedClusterSecret {
            id: self.id(),
            sealed: keys.seal(generation, &self.0, SEAL_PURPOSE)?.into(),
        })
    }

    /// The secret in force, if there is one.
    pub fn load(tables: &DbView, keys: &ClusterKeys) -> anyhow::Result<Option<Self>> {
        let Some(stored) = admission::row(tables)?.secret else { return Ok(None) };
        Ok(Some(ClusterSecret(keys.open(&stored.sealed, SEAL_PURPOSE)?)))
    }
}

impl Cluster {
    /// The command that sets the secret, or with `None` revokes it.
    pub fn secret_command(
        &self,
        secret: Option<&ClusterSecret>,
        by: &str,
    ) -> Result<SetClusterSecret, SettingsError> {
        let tables = self.view();

        let key_generation = rotation::current_generation(&rotation::row(&tables)?);
        let secret = secret.map(|secret| secret.seal(&self.keys(), key_generation)).transpose()?;
        Ok(SetClusterSecret { secret, key_generation, by: by.to_owned() })
    }

    pub(super) fn resealed_secret(&self, generation: u64) -> anyhow::Result<Option<SealedClusterSecret>> {
        let secret = ClusterSecret::load(&self.view(), &self.keys())?;
        Ok(secret.map(|secret| secret.seal(&self.keys(), generation)).transpose()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_holds_only_for_its_secret_its_side_and_its_session() {
        let secret = ClusterSecret::generate().unwrap();
        let session = SessionBinding([1; 32]);
        let proof = secret.prove(Prover::Client, &session);

        assert!(ClusterSecret::parse(&secret.text()).unwrap().verify(Prover::Client, &session, &proof));
        assert!(!secret.verify(Prover::Server, &session, &proof));
        assert!(!secret.verify(Prover::Client, &SessionBinding([2; 32]), &proof));
        assert!(!ClusterSecret::generate().unwrap().verify(Prover::Client, &session, &proof));
    }

    #[test]
    fn typed_or_shortened_secret_is_refused() {
        let text = ClusterSecret::generate().unwrap().text();
        for wrong in ["", "correct horse battery staple", &text[..text.len() - 4]] {
            assert!(ClusterSecret::parse(wrong).is_err());
        }
    }
}
