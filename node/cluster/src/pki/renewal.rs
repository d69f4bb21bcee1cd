//! Background task that keeps a node's certificate, trusted CAs and cluster keys in line with the tables.
//!
//! Every node does this for itself. Its private key never leaves it, and any node with the cluster key and
//! the tables can sign with the CA.
//!
//! The order of the steps matters:
//!
//! 1. A node trusts a CA before it presents a certificate of that CA.
//! 2. It commits a new public key before it presents it, because members identify each other by that key.
//! 3. It reports a certificate of the new CA last, once that is on its disk. The old CA is dropped when all
//!    members have done so.
//!
//! A certificate that has expired, or is about to, is renewed for the same key, which needs no other node.
//!
//! Invariant: the task ignores tables that are behind what this node already knows, and keeps a certificate
//! until the next one is on disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quire_coordinator::raft::rotation;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta, RotationRow, UpdateMember, command};

use super::cluster_key::{ClusterKeys, KeyBytes, matches_hash};
use super::node_keys::NodeKeys;
use super::trust_roots::TrustRoots;
use crate::clock;
use crate::lifecycle::join::{ca_key_purpose, certificate_names};
use crate::raft::propose::{ProposerHost as _, propose};
use crate::raft::proposer::Proposer;
use crate::raft::run_blocking;
use crate::raft::wire;
use crate::storage::db::{DbView, key};
use crate::tls::{self, ClusterCa, TlsKeyPair};

/// Lifetime of a node certificate. Access is decided by membership, so this only limits how long a leaked
/// `node.key` alone is useful. Renewal at two thirds leaves a month to repair a node that cannot renew.
pub(crate) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// A certificate with more time left than this was issued before certificates were renewed.
const LEGACY_LIFETIME_MS: u64 = 10 * 365 * 86_400_000;

/// Interval between polls, and so the delay with which a node follows a change. Each reads three rows.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for one commit, and for one member's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The expiry of a certificate issued now. The leader's last claim renewal is a lower bound for the current
/// time: with a clock that is behind, the certificate would expire before its first use.
pub(crate) fn certificate_expiry(meta: &Meta, life: Duration) -> Millis {
    /// 1 January 9000, safely before the year 9999, in which the dates of certificates end.
    const MAX_EXPIRY_MS: u64 = 221_845_392_000_000;

    let life_ms = u64::try_from(life.as_millis()).unwrap_or(u64::MAX);
    Millis(now_or_last_renewal(meta).0.saturating_add(life_ms).min(MAX_EXPIRY_MS))
}

fn now_or_last_renewal(meta: &Meta) -> Millis {
    Millis(clock::now().0.max(meta.claim_renewed_at_ms))
}

/// How urgently a certificate must be renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewalNeed {
    Good,
    /// Less than a third of the lifetime is left. The node renews with a new key.
    Due,
    /// Less than a sixth is left. If a new key cannot be committed, the node renews for the same key, which needs no
    /// other node.
    Urgent,
}

fn renewal_need(until: Millis, now: Millis, life: Duration) -> RenewalNeed {
    let life = u64::try_from(life.as_millis()).unwrap_or(u64::MAX);
    match until.0.saturating_sub(now.0) {
        left if left < life / 6 => RenewalNeed::Urgent,
        left if left < life / 3 || left > LEGACY_LIFETIME_MS.max(life.saturating_mul(2)) => RenewalNeed::Due,
        _ => RenewalNeed::Good,
    }
}

/// The CA that currently signs, from the tables.
pub(crate) fn signing_ca(keys: &ClusterKeys, meta: &Meta, row: &RotationRow) -> anyhow::Result<ClusterCa> {
    let (certificate, sealed) = match rotation::next_ca(row) {
        Some(next) => (&next.certificate_der, &next.private_key_sealed),
        None => (&meta.ca_certificate_der, &meta.ca_private_key_sealed),
    };

    let key = keys
        .verified_against(row)
        .open(sealed, &ca_key_purpose(&meta.cluster_id))
        .context("open the CA key")?;
    Ok(ClusterCa::restore(certificate, &key)?)
}

/// A certificate for a node's key, by the CA that signs now.
fn certify(
    keys: &ClusterKeys,
    meta: &Meta,
    row: &RotationRow,
    node: u64,
    key: &TlsKeyPair,
    life: Duration,
) -> anyhow::Result<Vec<u8>> {
    let names = certificate_names(&meta.cluster_id, node);
    let request = key.signing_request(&names.common_name)?;
    Ok(signing_ca(keys, meta, row)?.sign(&request, &names, certificate_expiry(meta, life))?)
}

/// Renews, for the same key, a certificate that expired or nearly did while the node was off. This needs no
/// other node. `None` if the certificate is not overdue.
pub(crate) fn renew_if_overdue(
    keys: &ClusterKeys,
    view: &DbView,
    node: u64,
    key: &TlsKeyPair,
    certificate: &[u8],
    life: Duration,
) -> anyhow::Result<Option<Vec<u8>>> {
    let meta = rows::meta(view)?;
    let row = rotation::row(view)?;
    let Some((info, _)) = tls::parse_cert(certificate) else { return Ok(None) };
    if meta.cluster_id.is_empty()
        || renewal_need(info.until, now_or_last_renewal(&meta), life) != RenewalNeed::Urgent
    {
        return Ok(None);
    }

    certify(keys, &meta, &row, node, key, life).map(Some)
}

/// Renews this node's certificate, follows CA changes and fetches cluster keys.
pub(crate) struct CertRenewer {
    pub(crate) proposer: Proposer,
    pub(crate) node_keys: Arc<NodeKeys>,
    pub(crate) certificate_life: Duration,
}

/// The rows that concern this node's certificate and keys.
struct PkiRows {
    meta: Meta,
    row: RotationRow,
    member: Member,
    /// The index through which the log is purged.
    purged: u64,
}

impl CertRenewer {
    /// Polls until aborted. A failure is logged once and retried.
    pub(crate) async fn run(self) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_failure = None;

        loop {
            ticks.tick().await;
            let failure = self.reconcile().await.err().map(|error| format!("{error:#}"));
            if failure != last_failure
                && let Some(why) = &failure
            {
                tracing::info!(%why, "cannot update this node's certificate or cluster keys yet; retrying");
            }
            last_failure = failure;
        }
    }

    fn read_rows(&self) -> anyhow::Result<Option<PkiRows>> {
        let view = self.proposer.store.view()?;
        let index_under = |meta_key: &[u8]| -> anyhow::Result<u64> {
            Ok(wire::decode_log_id("a stored log position", view.meta(meta_key)?)?.map_or(0, |id| id.index))
        };

        // A node that has just joined replays the log from before its own join entry, whose index is its id.
        if index_under(key::APPLIED)? < self.proposer.me {
            return Ok(None);
        }

        let meta = rows::meta(&view)?;
        let Some(member) = rows::member(&view, NodeId(self.proposer.me))? else { return Ok(None) };
        if meta.cluster_id.is_empty() {
            return Ok(None);
        }

        let row = rotation::row(&view)?;
        Ok(Some(PkiRows { meta, row, member, purged: index_under(key::PURGED)? }))
    }

    async fn reconcile(&self) -> anyhow::Result<()> {
        let Some(tables) = self.read_rows()? else { return Ok(()) };
        self.update_trust_roots(&tables).await?;

        // Keys are fetched first, because the CA's key may be sealed with one that is still missing.
        let fetched = self.fetch_missing_keys(&tables).await;
        let renewed = self.renew(&tables).await;

        // The row is updated even if those steps failed, because members give no key to a node whose certificate they
        // do not know yet.
        self.update_member_row(&tables).await?;
        self.drop_old_keys(&tables).await?;
        fetched.and(renewed)
    }

    async fn update_node_keys(
        &self,
        change: impl FnOnce(&NodeKeys) -> std::io::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let node_keys = Arc::clone(&self.node_keys);
        Ok(run_blocking(move || change(&node_keys)).await?)
    }

    async fn update_trust_roots(&self, tables: &PkiRows) -> anyhow::Result<()> {
        let committed =
            TrustRoots::from_tables(&tables.meta, &tables.row).context("the tables hold no CA")?;
        let Some(next) = self.node_keys.trust_roots().updated_by(committed) else { return Ok(()) };
        let presented = self.node_keys.certificate();
        if next.signer_of(&presented).is_none() {
            bail!("this node's certificate is from a CA that the cluster no longer trusts");
        }

        let trusted = next.roots().len();
        self.update_node_keys(|node_keys| node_keys.set_trust_roots(next)).await?;

        // Connections that were verified by the old CA must not be used any more.
        self.proposer.net.reconnect();
        tracing::info!(trusted, "the cluster's CAs have changed");
        Ok(())
    }

    async fn fetch_missing_keys(&self, tables: &PkiRows) -> anyhow::Result<()> {
        for (generation, hash) in rotation::required_keys(&tables.row) {
            if self.node_keys.keys().has(generation, hash) {
                continue;
            }

            let hash = hash.clone();
            let key = self.fetch_key_from_members(generation, &hash).await?;
            self.update_node_keys(move |node_keys| node_keys.add_cluster_key(generation, key)).await?;
            tracing::info!(generation, "fetched a cluster key from another member");
        }
        Ok(())
    }

    async fn fetch_key_from_members(&self, generation: u64, hash: &Bytes) -> anyhow::Result<KeyBytes> {
        let mut others = rows::members(&self.proposer.store.view()?)?;
        others.retain(|member| member.id != self.proposer.me);
        let leader = self.proposer.leader();
        // The leader is asked first, then the members that report having this generation.
        others.sort_by_key(|member| (Some(member.id) != leader, member.key_generation < generation));

        let mut why = "there is no other member to ask".to_owned();
        for other in others {
            let request = self.proposer.net.fetch_cluster_key(other.id, generation);
            match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
                Ok(Ok(key)) if matches_hash(generation, &key, hash) => return Ok(key),
                Ok(Ok(_)) => why = format!("{} has a different key", other.name),
                Ok(Err(status)) => why = format!("{}: {}", other.name, status.message()),
                Err(_) => why = format!("{} does not answer", other.name),
            }
        }
        bail!("cannot fetch cluster key {generation}: {why}")
    }

    async fn renew(&self, tables: &PkiRows) -> anyhow::Result<()> {
        let presented = self.node_keys.certificate();
        let (info, _) = tls::parse_cert(&presented).context("this node's certificate is not readable")?;
        let trust_roots = self.node_keys.trust_roots();
        let signer = trust_roots.signer_of(&presented);
        let newest_ca = trust_roots.newest();

        // Tables that are behind name a CA that no longer signs.
        let committed = TrustRoots::from_tables(&tables.meta, &tables.row);
        if committed.is_none_or(|committed| committed.newest() != newest_ca) {
            return Ok(());
        }

        let need = renewal_need(info.until, now_or_last_renewal(&tables.meta), self.certificate_life);
        if need == RenewalNeed::Good && signer == Some(newest_ca) {
            return Ok(());
        }

        let new_key = TlsKeyPair::generate()?;
        let certificate = self.certify(tables, &new_key)?;
        match self.commit_next_certificate(&certificate, &presented).await {
            Ok(()) => self.install_certificate(certificate, new_key).await,
            Err(why) if need == RenewalNeed::Urgent => {
                tracing::warn!(%why, "renewing this node's certificate with its old key, because a new key cannot be committed");
                let key = self.node_keys.private_key()?;
                let certificate = self.certify(tables, &key)?;
                self.install_certificate(certificate, key).await
            }
            Err(why) => Err(why).context("renew this node's certificate"),
        }
    }

    fn certify(&self, tables: &PkiRows, key: &TlsKeyPair) -> anyhow::Result<Vec<u8>> {
        certify(
            self.node_keys.keys(),
            &tables.meta,
            &tables.row,
            self.proposer.me,
            key,
            self.certificate_life,
        )
    }

    async fn install_certificate(&self, certificate: Vec<u8>, key: TlsKeyPair) -> anyhow::Result<()> {
        let until = tls::parse_cert(&certificate).map_or(Millis(0), |(info, _)| info.until);
        self.update_node_keys(move |node_keys| node_keys.set_certificate(certificate, &key)).await?;
        self.proposer.net.reconnect();
        tracing::info!(until = %until.rfc3339(), "this node has a new certificate");
        Ok(())
    }

    /// Commits a new public key before this node presents it.
    async fn commit_next_certificate(&self, next: &[u8], presented: &[u8]) -> anyhow::Result<()> {
        self.commit(UpdateMember {
            id: self.proposer.me,
            certificate_der: Some(Bytes::copy_from_slice(next)),
            certificate_before_der: Some(Bytes::copy_from_slice(presented)),
            ..UpdateMember::default()
        })
        .await
    }

    async fn commit(&self, update: UpdateMember) -> anyhow::Result<()> {
        Ok(propose(&self.proposer, command::Kind::UpdateMember(update), REQUEST_TIMEOUT).await.map(drop)?)
    }

    /// Commits this node's certificate, CA and key generation if its member row differs.
    async fn update_member_row(&self, tables: &PkiRows) -> anyhow::Result<()> {
        let certificate = self.node_keys.certificate();
        let ca = self.node_keys.ca_pin();
        // Only a key that matches its committed hash counts, not one that a leader stored but could not commit.
        let required = rotation::required_keys(&tables.row).into_iter();
        let held = required.filter(|(generation, hash)| self.node_keys.keys().has(*generation, hash));
        let key_generation = held.map(|(generation, _)| generation).max().unwrap_or_default();

        let member = &tables.member;
        let has_certificate =
            member.certificate_der == certificate && member.certificate_before_der.is_empty();
        if has_certificate && member.ca_sha256 == ca[..] && member.key_generation == key_generation {
            return Ok(());
        }

        self.commit(UpdateMember {
            id: self.proposer.me,
            certificate_der: Some(certificate.into()),
            certificate_before_der: Some(Bytes::new()),
            ca_sha256: Some(Bytes::copy_from_slice(&ca)),
            key_generation: Some(key_generation),
            ..UpdateMember::default()
        })
        .await
    }

    /// Drops old cluster keys once this node's log is purged through the entry that resealed all secrets.
    async fn drop_old_keys(&self, tables: &PkiRows) -> anyhow::Result<()> {
        let row = &tables.row;
        let in_force = rotation::current_generation(row);
        let held = self.node_keys.keys().generations();
        if row.key_index == 0 || tables.purged < row.key_index || held.first() >= Some(&in_force) {
            return Ok(());
        }

        self.update_node_keys(move |node_keys| node_keys.forget_before(in_force)).await?;
        tracing::info!(in_force, "deleted the cluster keys that are no longer used");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_renewed_at_two_thirds_of_its_life() {
        let day = 86_400_000;
        let need_with_days_left = |left: u64| {
            renewal_need(Millis(1_000 * day + left * day), Millis(1_000 * day), CERTIFICATE_LIFETIME)
        };

        assert_eq!([90, 31, 30].map(need_with_days_left), [RenewalNeed::Good; 3]);
        assert_eq!([29, 16, 15].map(need_with_days_left), [RenewalNeed::Due; 3]);
        assert_eq!([14, 1, 0].map(need_with_days_left), [RenewalNeed::Urgent; 3]);
        assert_eq!(
            renewal_need(Millis(999 * day), Millis(1_000 * day), CERTIFICATE_LIFETIME),
            RenewalNeed::Urgent,
            "expired"
        );
        assert_eq!(need_with_days_left(34_000), RenewalNeed::Due, "issued before certificates were renewed");
    }

    #[test]
    fn certificate_lifetime_starts_at_the_last_replicated_time_if_the_clock_is_behind() {
        let ahead = clock::now().0 + 1_000 * 86_400_000;
        let meta = Meta { claim_renewed_at_ms: ahead, ..Meta::default() };
        assert_eq!(certificate_expiry(&meta, CERTIFICATE_LIFETIME).0, ahead + 90 * 86_400_000);
        assert!(
            certificate_expiry(&Meta::default(), CERTIFICATE_LIFETIME).0 >= clock::now().0 + 89 * 86_400_000
        );
    }
}
