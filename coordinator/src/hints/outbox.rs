//! The hints that one node has learned. It keeps each until the owner of the address has had time to act on it.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use quire_proto::id::{Millis, NodeId};

use super::neighbours::MAX_PAIRS;
use super::{Hint, HintLane};

/// The most hints that wait in a lane. The routers' lane holds whole neighbour tables, so its limit is [`MAX_PAIRS`].
const MAX_WAITING: usize = 4_096;
/// How long a hint waits for an owner to take it. Long enough for a fail-over.
const MAX_WAIT_MS: u64 = 120_000;
/// The same for the routers' lane: the first neighbour table of a large network takes hours to probe.
const MAX_ROUTER_WAIT_MS: u64 = 24 * 3_600_000;
/// How long a delivered hint is kept in case its owner dies. Long enough for the owner's retries.
const KEEP_DELIVERED_MS: u64 = 180_000;
const MAX_DELIVERED: usize = 16_384;

/// A hint that waits for delivery to the owner of its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutgoingHint {
    pub hint: Hint,
    /// Whether its sender may be a printer, so that its network is worth proposing.
    pub may_propose: bool,
    learned_at: Millis,
}

#[derive(Clone, Debug, Default)]
struct Lane {
    /// Newest first, so that a backlog does not delay new hints.
    waiting: VecDeque<OutgoingHint>,
    /// The addresses in `waiting`.
    addresses: BTreeSet<IpAddr>,
}

#[derive(Clone, Debug)]
struct DeliveredHint {
    at: Millis,
    owner: NodeId,
    outgoing: OutgoingHint,
}

/// The outgoing hints of one node.
#[derive(Clone, Debug, Default)]
pub struct HintOutbox {
    lanes: [Lane; 3],
    delivered: VecDeque<DeliveredHint>,
}

impl HintOutbox {
    /// Adds a hint, unless its address is already waiting. Returns false if there is no room.
    pub fn push(&mut self, hint: Hint, may_propose: bool, now: Millis) -> bool {
        let kind = HintLane::of(hint.source);
        let lane = &mut self.lanes[kind as usize];
        if lane.addresses.contains(&hint.ip) {
            return true;
        }

        let capacity = if kind == HintLane::Routers { MAX_PAIRS } else { MAX_WAITING };
        if lane.waiting.len() >= capacity {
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

    /// Queues a hint that no owner took again, behind all others. Returns false if it has waited too long and is
    /// dropped.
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
        self.delivered.push_back(DeliveredHint { at: now, owner, outgoing });
    }

    /// Requeues the hints that were recently delivered to a node that has since died.
    pub fn resend_to_successors(&mut self, is_alive: impl Fn(NodeId) -> bool, now: Millis) {
        for delivered in std::mem::take(&mut self.delivered) {
            if now.0.saturating_sub(delivered.at.0) > KEEP_DELIVERED_MS {
                continue;
            }

            if is_alive(delivered.owner) {
                self.delivered.push_back(delivered);
            } else {
                self.push(delivered.outgoing.hint, false, now);
            }
        }
    }
}
