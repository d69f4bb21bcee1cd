//! The renewal of the leader's claim.
//!
//! Each renewal lists the nodes that answer the leader, and the state of the upstream link. So `status` on any node
//! shows both a second later without a request, and the nodes know which of them share a zone's rate limit. A steady
//! cluster skips the renewals that would repeat the last one.

use quire_cluster::ProposeError;
use quire_coordinator::raft::claim::repeats_last_claim;
use quire_coordinator::store::rows;
use quire_proto::id::{Epoch, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Claim, Heard, Link, Meta};

use super::task::{Leader, LeaderHost};

impl<H: LeaderHost> Leader<'_, H> {
    /// Acquires or renews the claim, if that is due.
    pub(super) async fn renew_claim(&mut self) -> anyhow::Result<()> {
        if !self.claim.is_due(self.host.now()) {
            return Ok(());
        }

        let meta = self.host.read(rows::meta)?;
        let mut claim = self.draft_claim(&meta)?;
        // Peers learn from claims which entries each node has acknowledged, and so detect a rollback.
        let is_log_unchanged = self.host.status().last_log == self.renewal_index;
        if is_log_unchanged && self.host.health().is_steady() && repeats_last_claim(&claim, &meta) {
            self.claim.skip_renewal(self.host.now());
        }

        let Some(proposal) = self.claim.poll(self.host.now()) else { return Ok(()) };
        claim.renews = proposal.renews;
        if claim.renews == 0 {
            self.explain_new_claim(&mut claim, &meta);
        }

        match self.commit(Kind::Claim(claim)).await {
            Ok(outcome) => {
                if let Some(Answer::Epoch(epoch)) = outcome.result {
                    self.claim.handle_committed(proposal, Epoch(epoch));
                    self.renewal_index = outcome.index;
                }
            }
            Err(ProposeError::Rejected(why)) => {
                tracing::info!(
                    %why,
                    "the cluster refused this node's lease as leader; it asks again if it still leads"
                );
                self.claim.handle_refused(proposal, self.host.now());
            }
            Err(error) => {
                tracing::debug!(%error, "claim not committed");
                self.claim.handle_failed(proposal, self.host.now());
            }
        }
        Ok(())
    }

    /// Adds, for the timeline, why the former leader handed over and how long the cluster had no leader.
    fn explain_new_claim(&self, claim: &mut Claim, meta: &Meta) {
        let silence = self.host.leader_silence().filter(|(leader, _)| leader.0 == meta.claim_node);
        let health = self.host.health();

        claim.handover = health.transfer_reason(self.host.now());
        claim.leaderless_ms = silence.map_or(0, |(_, silent_ms)| silent_ms + health.announced_pause_ms());
    }

    /// Builds a claim with the live members, the link's state and the health data. The caller sets `renews`.
    fn draft_claim(&mut self, meta: &Meta) -> anyhow::Result<Claim> {
        let members = self.host.read(rows::members)?;
        let contacts = self.host.contacts(&members);
        let alive = self.alive(&contacts, meta);
        self.observe_progress(&contacts, meta);

        let heard = contacts.iter().filter(|(id, _)| alive.contains(id)).map(|(id, contact)| Heard {
            node: id.0,
            lag: contact.lag.unwrap_or(0),
            acked: contact.acked,
            fsync_us: contact.latency.fsync_us,
            rtt_us: contact.latency.rtt_us,
            clock_off_ms: contact.clock_off_ms,
            ..Heard::default()
        });
        let link = Link { clock_off_ms: self.host.web_admin_clock_off_ms(), ..self.link.borrow().clone() };
        let mut claim =
            Claim { node: self.host.me().0, heard: heard.collect(), link: Some(link), ..Claim::default() };

        self.work.amend_claim(&mut claim, &self.host.health(), &members, meta, self.host.now());
        claim.heard.iter_mut().for_each(|heard| self.add_progress(heard));
        Ok(claim)
    }

    fn add_progress(&self, heard: &mut Heard) {
        let id = NodeId(heard.node);
        let Some(catch_up) = self.catch_up.get(&id).filter(|it| !it.is_caught_up()) else { return };

        let now = self.host.now();
        heard.is_behind = true;
        heard.is_progressing = catch_up.is_progressing(now);
        heard.snapshot_percent = self.host.health().snapshot_percent_of(id, now);
    }
}
