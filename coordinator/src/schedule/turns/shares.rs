//! The division of a block's sweep among the nodes.
//!
//! A hash gives each range to one of the well-placed nodes. All nodes therefore have equally likely steps, and equal shares of
//! the rate follow about the order that one node would. Each also probes a part of every /16, which shows where they differ.
//!
//! Where `blind` finds that a range's silence proves nothing, that range alone is *reopened* for a better node.

use quire_proto::id::{NodeId, rendezvous_weight};
use quire_proto::store::SweepDivision;

use super::{SearchReason, SweepTurn, UnitTurns};
use crate::network::block::{self, Block, OctetSet};
use crate::store::search_log;
use crate::store::unit_view::BlockLog;

/// The ranges of a /22 go to one node, because they may be one link, and have one limit.
const RANGES_PER_LINK: u8 = 4;

/// Badly placed nodes take part in one of so many rotations of the scheduled sweeps.
const ROTATIONS_PER_FULL_TURN: usize = 4;

/// The nodes that have probed a range in this sweep.
#[derive(Clone, Debug, Default, PartialEq)]
struct RangeHistory {
    /// They have made its present progress together.
    probers: Vec<u64>,
    /// Each had finished it before it was reopened.
    finishers: Vec<u64>,
    is_finished: bool,
}

/// The nodes among which the hash chooses for a range.
#[derive(Clone, Debug)]
struct Candidates {
    nodes: Vec<u64>,
    reason: SearchReason,
    is_reopened: bool,
}

/// One range's part in the sweep of its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeShare {
    pub octet: u8,
    pub turn: SweepTurn,
    /// Its progress must be discarded before its node begins.
    pub is_reopened: bool,
    /// Another node, which has begun the range.
    pub former_node: Option<u64>,
}

/// The ranges of these shares that are wanted.
pub fn ranges_where(shares: &[RangeShare], is_wanted: impl Fn(&RangeShare) -> bool) -> OctetSet {
    shares.iter().filter(|share| is_wanted(share)).map(|share| share.octet).collect()
}

impl UnitTurns<'_> {
    /// The node of each range that `block`, the unit's, stands for.
    pub fn block_shares(&self, block: &Block) -> Vec<RangeShare> {
        let Some(division) = self.unit.as_block().and_then(BlockLog::division) else {
            let turn = self.sweep_turn();
            let share = |octet| RangeShare { octet, turn, is_reopened: false, former_node: None };
            return block.rowless().iter().map(share).collect();
        };

        let log = search_log::of(self.unit.row);
        let mut decided: Vec<(RangeHistory, Candidates)> = Vec::new();
        let mut shares: Vec<RangeShare> = Vec::new();
        let mut chosen = None;
        for octet in block.rowless().iter() {
            let history = RangeHistory {
                probers: search_log::probers(log, octet).collect(),
                finishers: search_log::finishers(log, octet).collect(),
                is_finished: block.states.get(octet).search.is_finished,
            };

            // A block has only a few different histories.
            let index = decided.iter().position(|(known, _)| *known == history).unwrap_or_else(|| {
                decided.push((history.clone(), self.candidates(division, &history)));
                decided.len() - 1
            });
            let candidates = &decided[index].1;

            let key = (index, octet - octet % RANGES_PER_LINK);
            let node = match chosen {
                Some((known, node)) if known == key => node,
                _ => choose(&candidates.nodes, block::range_in(block.prefix, key.1), division.number),
            };
            chosen = Some((key, node));

            shares.push(RangeShare {
                octet,
                turn: SweepTurn { node, reason: candidates.reason },
                is_reopened: candidates.is_reopened,
                former_node: history.probers.iter().copied().find(|prober| *prober != node),
            });
        }
        shares
    }

    fn candidates(&self, division: SweepDivision, history: &RangeHistory) -> Candidates {
        let repeat =
            |nodes, is_reopened| Candidates { nodes, reason: SearchReason::UnreliableSilence, is_reopened };

        let mut searches = Vec::from_iter(history.finishers.iter().map(|node| vec![*node]));
        let present = match self.repeaters(&searches, true) {
            nodes if nodes.is_empty() => self.sweepers(division),
            nodes => repeat(nodes, false),
        };
        if history.probers.is_empty() {
            return present;
        }

        // A blind node that has a turn may finish it, because it may find what only it reaches.
        let is_replaced = |node: &u64| self.is_blind(*node) && !present.nodes.contains(node);
        let has_ended = self.unit.row.swept_at_ms >= search_log::began_at_ms(self.unit.row).max(1);
        let is_final = has_ended && history.is_finished;
        if !is_final && !history.probers.iter().any(is_replaced) {
            return present;
        }

        searches.push(history.probers.clone());
        match self.repeaters(&searches, is_final) {
            nodes if nodes.is_empty() => present,
            nodes => repeat(nodes, true),
        }
    }

    /// The nodes that should search a range after these searches; none if those suffice.
    fn repeaters(&self, searches: &[Vec<u64>], is_final: bool) -> Vec<u64> {
        let owner = vec![self.unit.row.node];
        // An owner that is drained or stalled is about to lose the block, and must not claim it as a pinned one does.
        if searches.is_empty() || self.node(self.unit.row.node).is_none() {
            Vec::new()
        } else if !self.stays_with_owner() {
            self.repeat_candidates(searches, searches, is_final)
        } else if searches.contains(&owner) {
            Vec::new()
        } else {
            owner
        }
    }

    /// The nodes that share the sweep. A person who asks for one may miss just the printer that admits a badly placed node.
    fn sweepers(&self, division: SweepDivision) -> Candidates {
        let candidates = |nodes, reason| Candidates { nodes, reason, is_reopened: false };
        let all = self.rotation();
        if self.stays_with_owner() || all.is_empty() {
            return candidates(vec![self.unit.row.node], SearchReason::Owner);
        }

        let rotations = division.number as usize / all.len();
        let is_turn_of_all = division.is_requested || (rotations + 1).is_multiple_of(ROTATIONS_PER_FULL_TURN);
        let well_placed = Vec::from_iter(all.iter().copied().filter(|node| self.is_well_placed(*node)));
        if is_turn_of_all || well_placed.is_empty() || well_placed == all {
            return candidates(all, SearchReason::Turn);
        }
        candidates(well_placed, SearchReason::BetterPlaced)
    }
}

/// The node of a link in the sweep of this number. In the first sweep, a node that joins or fails moves only its own share.
fn choose(nodes: &[u64], link: ipnet::Ipv4Net, number: u32) -> u64 {
    if let [only] = nodes {
        return *only;
    }

    let name = link.to_string();
    let mut ranked = nodes.to_vec();
    ranked.sort_by_cached_key(|node| rendezvous_weight(&name, NodeId(*node)));
    ranked[number as usize % ranked.len()]
}
