//! What a node does by itself while the cluster has no working leader: it stands in for the nodes that it cannot reach.

use quire_proto::id::{Millis, NodeId};

use super::NodeHealth;
use crate::planner::Survivors;
use crate::raft::deadlines::MIN_STAND_IN_AFTER_MS;

/// A peer with an older report counts as lost. That allows for one failed probe.
const SURVIVOR_TTL_MS: u64 = 10_000;

impl NodeHealth {
    /// The time since the last sign of a working leader, or since this process started.
    pub fn without_leader_ms(&self) -> u64 {
        self.without_leader.elapsed_ms()
    }

    /// Whether a leader has renewed its claim since this process started, and still does.
    pub fn has_working_leader(&self) -> bool {
        self.has_seen_renewal && self.has_leader && !self.is_claim_stale()
    }

    /// Decides whether node `me` stands in now, which it does after one read interval without a quorum. If so, returns
    /// the nodes that it still hears from.
    pub fn stand_in(&mut self, me: NodeId, read_every_ms: u64, now: Millis) -> Option<Survivors> {
        self.is_standing_in =
            !self.has_leader && self.without_leader_ms() >= read_every_ms.max(MIN_STAND_IN_AFTER_MS);
        if !self.is_standing_in {
            return None;
        }

        let mut survivors = Survivors { alive: [me].into(), standing_in: [me].into() };
        for (node, known) in &self.reports.0 {
            if now.0.saturating_sub(known.received_at.0) >= SURVIVOR_TTL_MS {
                continue;
            }
            survivors.alive.insert(*node);
            if known.report.is_standing_in {
                survivors.standing_in.insert(*node);
            }
        }
        Some(survivors)
    }
}
