//! The leader's part in rotating the cluster key and the CA.
//!
//! `quire_coordinator::raft::rotation` decides the next step. The leader generates the key, ciphertexts or
//! certificates for it, and commits the step under its claim. A failed step is retried at the next poll, by
//! whichever node leads then.

use std::collections::BTreeSet;

use bytes::Bytes;
use quire_coordinator::raft::deadlines::LEADER_COMMIT_TIMEOUT;
use quire_coordinator::raft::rotation::{self, RotationStep, RotationView};
use quire_coordinator::store::{rows, settings_text};
use quire_proto::id::{Epoch, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{BeginCa, BeginKey, FinishCa, Meta, Reseal, RotationRow};
use tracing::info;

use super::cluster_key::{self, KeyBytes};
use super::job_keys;
use super::renewal::signing_ca;
use crate::lifecycle::join::ca_key_purpose;
use crate::raft::run_blocking;
use crate::settings::reseal;
use crate::tls::{ClusterCa, pin};
use crate::{Cluster, clock};

impl Cluster {
    /// Performs the next step of a key or CA rotation, as the leader under `claim`. `alive` are the members
    /// that answer.
    pub async fn advance_rotation(&self, claim: Epoch, alive: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let view = self.view();
        let row = rotation::row(&view)?;
        if row.key.is_none() && row.ca.is_none() {
            return Ok(());
        }

        let meta = rows::meta(&view)?;
        let members = rows::members(&view)?;
        drop(view);

        let voters = self.watch_status().borrow().voters.clone();
        let held = rotation::required_keys(&row)
            .into_iter()
            .filter(|(generation, hash)| self.keys().has(*generation, hash))
            .map(|(generation, _)| generation)
            .collect();
        let me = self.me().id;
        let now = clock::now();
        let inputs =
            RotationView { row: &row, members: &members, voters: &voters, alive, me, held: &held, now };
        let Some(step) = rotation::next_step(&inputs) else { return Ok(()) };

        let result = match step {
            RotationStep::MakeKey(generation) => self.make_key(claim, generation).await,
            RotationStep::Reseal(generation) => self.reseal(claim, generation, &meta, &row).await,
            RotationStep::MakeCa => self.make_ca(claim, &meta, &row, now).await,
            RotationStep::FinishCa => self.finish_ca(claim, &row).await,
        };
        match result {
            Ok(()) => info!(?step, "finished a step of the key or CA rotation"),
            Err(error) => {
                info!(?step, error = %format!("{error:#}"), "a step of the key or CA rotation failed; retrying")
            }
        }
        Ok(())
    }

    async fn commit_rotation_step(&self, kind: Kind) -> anyhow::Result<()> {
        Ok(self.propose_as_leader(kind, LEADER_COMMIT_TIMEOUT).await.map(drop)?)
    }

    /// Stores a new key on this node's disk, and only then commits its hash.
    async fn make_key(&self, claim: Epoch, generation: u64) -> anyhow::Result<()> {
        // The key of an earlier attempt is reused, because that commit may have reached the log without a reply.
        let existing = self.inner.node_keys.keys().key(generation);
        let key: KeyBytes = match existing {
            Some(key) => key,
            None => {
                let key = cluster_key::random()?;
                let node_keys = self.inner.node_keys.clone();
                let to_store = KeyBytes::clone(&key);
                run_blocking(move || node_keys.add_cluster_key(generation, to_store)).await?;
                key
            }
        };

        let sha256 = Bytes::copy_from_slice(&cluster_key::key_hash(generation, &key));
        self.commit_rotation_step(Kind::BeginKey(BeginKey { claim: claim.0, generation, sha256 })).await
    }

    async fn reseal(
        &self,
        claim: Epoch,
        generation: u64,
        meta: &Meta,
        row: &RotationRow,
    ) -> anyhow::Result<()> {
        let purpose = ca_key_purpose(&meta.cluster_id);
        let reseal_ca_key = |sealed: &Bytes| -> anyhow::Result<Bytes> {
            let clear = self.keys().open(sealed, &purpose)?;
            Ok(self.keys().seal(generation, &clear, &purpose)?.into())
        };

        let next_ca_change = rotation::next_ca(row);
        self.commit_rotation_step(Kind::Reseal(Reseal {
            claim: claim.0,
            generation,
            settings_index: meta.settings_index,
            ca_index: row.ca_index,
            next_ca_sha256: next_ca_change.map_or(Bytes::new(), |ca| ca.certificate_sha256.clone()),
            settings_toml: reseal(&self.keys(), generation, &settings_text::toml(&self.view())?)?,
            ca_private_key_sealed: reseal_ca_key(&meta.ca_private_key_sealed)?,
            next_ca_private_key_sealed: match next_ca_change {
                Some(ca) => reseal_ca_key(&ca.private_key_sealed)?,
                None => Bytes::new(),
            },
            job_keys_sealed: job_keys::rotate(&self.keys(), generation, &row.job_keys_sealed)?,
            upstream_proxy: match &meta.upstream_proxy {
                Some(proxy) => Some(self.reseal_proxy(proxy, generation)?),
                None => None,
            },
            cluster_secret: self.resealed_secret(generation)?,
            settings_history: self.resealed_settings_history(generation)?,
        }))
        .await
    }

    async fn make_ca(&self, claim: Epoch, meta: &Meta, row: &RotationRow, now: Millis) -> anyhow::Result<()> {
        let old = signing_ca(&self.keys(), meta, row)?;
        // Each CA needs a unique name, because a certificate's signer is found by name.
        let name = format!("quire {} {}", meta.cluster_name, now.0);
        let new = ClusterCa::generate(&name)?;

        let key_generation = rotation::current_generation(row);
        let sealed =
            self.keys().seal(key_generation, &new.private_key(), &ca_key_purpose(&meta.cluster_id))?;

        self.commit_rotation_step(Kind::BeginCa(BeginCa {
            claim: claim.0,
            certificate_der: Bytes::copy_from_slice(new.certificate()),
            private_key_sealed: sealed.into(),
            key_generation,
            cross_der: old.cross_sign(&new, &name)?.into(),
            certificate_sha256: Bytes::copy_from_slice(&pin(new.certificate())),
        }))
        .await
    }

    async fn finish_ca(&self, claim: Epoch, row: &RotationRow) -> anyhow::Result<()> {
        let sha256 = rotation::next_ca(row).map_or(Bytes::new(), |ca| ca.certificate_sha256.clone());
        self.commit_rotation_step(Kind::FinishCa(FinishCa { claim: claim.0, certificate_sha256: sha256 }))
            .await
    }
}
