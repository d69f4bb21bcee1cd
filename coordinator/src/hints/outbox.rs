//! The hints that one node has learned, until the owner of each address has had time to act on it.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use quire_proto::id::{Millis, NodeId};

use super::neighbours::MAX_PAIRS;
use super::{Hint, HintLane};

/// Hints that wait in a lane, except that of the routers, which holds whole tables.
const MAX_WAITING: usize = 4_096;
/// How long a hint waits for an owner that takes it. That allows for a fail-over.
const MAX_WAIT_MS: u64 = 120_000;
/// A first table of a large network takes hours to probe.
const MAX_ROUTER_WAIT_MS: u64 = 24 * 3_600_000;
/// How long, and how many, delivered hints are kept in case their owner dies. That covers its retries.
const KEEP_DELIVERED_MS: u64 = 180_000;
const MAX_DELIVERED: usize = 16_384;

/// A hint on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutgoingHint {
    /// The hint.
    pub hint: Hint,
    /// Whether its sender may be a printer, so that its network is worth proposing.
    pub may_propose: bool,
    learned_at: Millis,
}

#[derive(Clone, Debug, Default)]
struct Lane {
    /// The newest first, so that a backlog does not delay news.
    waiting: VecDeque<OutgoingHint>,
    addresses: BTreeSet<IpAddr>,
}

/// The outgoing hints of one node.
#[derive(Clone, Debug, Default)]
pub struct HintOutbox {
    lanes: [Lane; 3],
    delivered: VecDeque<(Millis, NodeId, OutgoingHint)>,
}

impl HintOutbox {
    /// Adds a hint, unless its address waits already. Returns false if there is no room.
    pub fn push(&mut self, hint: Hint, may_propose: bool, now: Millis) -> bool {
        let kind = HintLane::of(hint.source);
        let lane = &mut self.lanes[kind as usize];
        if lane.addresses.contains(&hint.ip) {
            return true;
        }
        if lane.waiting.len() >= if kind == HintLane::Routers { MAX_PAIRS } else { MAX_WAITING } {
            return false;
        }

        lane.addresses.insert(hint.ip);
        lane.waiting.push_front(OutgoingHint { hint, may_propose, learned_at: now });
        true
    }

    /// Takes up to `limit` hints of a lane.
    pub fn take(&mut self, lane: HintLane, limit: usize) -> Vec<OutgoingHint> {
        let lane = &mut self.lanes[lane as usize];
        let taken: Vec<_> = lane.waiting.drain(..limit.min(lane.waiting.len())).collect();
        for outgoing in &taken {
            lane.addresses.remove(&outgoing.hint.ip);
        }
        taken
    }

    /// Puts a hint that no owner took behind all others. Returns false if it has waited too long, and is dropped.
    pub fn put_back(&mut self, outgoing: OutgoingHint, now: Millis) -> bool {
        let kind = HintLane::of(outgoing.hint.source);
        let max_wait_ms = if kind == HintLane::Routers { MAX_ROUTER_WAIT_MS } else { MAX_WAIT_MS };
        if now.0.saturating_sub(outgoing.learned_at.0) > max_wait_ms {
            return false;
        }

        let lane = &mut self.lanes[kind as usize];
        if lane.addresses.insert(outgoing.hint.ip) {
            lane.waiting.push_back(outgoing);
        }
        true
    }

    /// Records that another node has taken a hint.
    pub fn handle_delivered(&mut self, outgoing: OutgoingHint, owner: NodeId, now: Millis) {
        if self.delivered.len() >= MAX_DELIVERED {
            self.delivered.pop_front();
        }
        self.delivered.push_back((now, owner, outgoing));
    }

    /// Queues the hints again that were lately delivered to a node that has died.
    pub fn resend_to_successors(&mut self, is_alive: impl Fn(NodeId) -> bool, now: Millis) {
        for (at, owner, outgoing) in std::mem::take(&mut self.delivered) {
            if now.0.saturating_sub(at.0) > KEEP_DELIVERED_MS {
                continue;
            }
            if is_alive(owner) {
                self.delivered.push_back((at, owner, outgoing));
            } else {
                self.push(outgoing.hint, false, now);
            }
        }
    }
}
