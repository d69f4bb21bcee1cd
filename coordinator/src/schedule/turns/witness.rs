//! Silence needs a witness: it proves nothing if its node gets no answer from the known printers nearby.
//!
//! The reach probes keep that evidence current. So a firewall rule that arrives after a search reopens it too.

use quire_proto::store::NodeSearch;

use super::{SEARCH_VALID_MS, SearchReason, SweepTurn, UnitTurns};
use crate::schedule::evidence::{ReachPattern, ReachPatterns};
use crate::store::search_log;

/// An open sweep of a block without printers goes by the rest of the network once that has so many ranges with printers.
/// The first few may be closed to a node by chance.
const MIN_DISTANT_RANGES: u32 = 8;

/// The node of a search, and those that have continued it.
fn nodes_of(search: &NodeSearch) -> impl Iterator<Item = u64> {
    std::iter::once(search.node).chain(search.continued_by.iter().copied())
}

impl UnitTurns<'_> {
    /// The ranges with printers that speak for this unit: those of its area, or else of its network.
    fn nearby(&self) -> &ReachPatterns {
        let evidence = self.evidence;
        let is_enough = self.is_finished() || evidence.network.count(|_| true) >= MIN_DISTANT_RANGES;
        if evidence.area.iter().next().is_none() && is_enough { &evidence.network } else { &evidence.area }
    }

    fn is_finished(&self) -> bool {
        self.unit.row.sweep.as_ref().is_some_and(|sweep| sweep.finished)
    }

    /// Whether a node has probed printers nearby, and hears none.
    pub(super) fn is_blind(&self, id: u64) -> bool {
        let hears = |pattern: &ReachPattern| match self.node(id) {
            Some(node) => pattern.vouches_for(node),
            None => pattern.reach.hearing.contains(&id),
        };
        self.nearby().iter().any(|pattern| pattern.reach.silent.contains(&id))
            && !self.nearby().iter().any(hears)
    }

    fn searches_since(&self, since_ms: u64) -> impl Iterator<Item = &NodeSearch> {
        search_log::of(self.unit.row)
            .nodes
            .iter()
            .filter(move |search| search.searched_at_ms >= since_ms.max(1))
    }

    /// The time from which a node's search of all addresses still counts. The paced search keeps that of a block current.
    fn valid_since_ms(&self) -> u64 {
        let began_at_ms = search_log::began_at_ms(self.unit.row);
        let expired_ms = if self.unit.is_block() { 0 } else { began_at_ms.saturating_sub(SEARCH_VALID_MS) };
        expired_ms.max(self.unit.row.asked_at_ms).min(began_at_ms).max(1)
    }

    /// Whether only blind nodes have searched the unit in its latest sweep, although some node hears printers nearby.
    pub fn lacks_witness(&self) -> bool {
        let mut searches = self.searches_since(search_log::began_at_ms(self.unit.row)).peekable();
        let is_heard = |pattern: &ReachPattern| {
            pattern.reach.hearing.iter().any(|id| self.node(*id).is_none_or(|node| pattern.vouches_for(node)))
        };

        searches.peek().is_some()
            && searches.all(|search| nodes_of(search).any(|node| self.is_blind(node)))
            && self.nearby().iter().any(is_heard)
    }

    /// One of the working nodes for which these ranges vouch, if possible not a branch's. They alternate, because a repeat
    /// counts as a turn.
    pub(super) fn witness<'p>(
        &self,
        patterns: impl Iterator<Item = &'p ReachPattern> + Clone,
    ) -> Option<u64> {
        let witnesses =
            self.nodes.iter().filter(|node| patterns.clone().any(|pattern| pattern.vouches_for(node)));
        witnesses.map(|node| node.id).min_by_key(|node| {
            (self.evidence.distant.contains(node), self.searched_at_ms(*node), self.weight(*node))
        })
    }

    /// The one node that is to repeat the unit's search now. When it has, another may be next.
    pub(super) fn repeat(&self) -> Option<SweepTurn> {
        search_log::current_sweep(self.unit.row)?;
        if !self.nearby().has_difference() {
            return None;
        }

        // A firewall passes only SNMP, and only from n1. n2 has swept this range, and n1 has found printers in the next.
        if self.lacks_witness() {
            let patterns = Vec::from_iter(self.nearby().iter());
            let node = self.witness(patterns.iter().copied())?;
            return Some(SweepTurn { node, reason: SearchReason::NoWitness });
        }

        // n2 hears the office's printers, but a range nearby admits only n1. This one may be behind the same firewall.
        let searches = Vec::from_iter(self.searches_since(self.valid_since_ms()));
        if !self.is_finished() || searches.is_empty() {
            return None;
        }
        let is_closed_to_all = |pattern: &&ReachPattern| {
            searches.iter().all(|search| nodes_of(search).any(|node| pattern.reach.silent.contains(&node)))
        };
        let closed = Vec::from_iter(self.evidence.area.iter().filter(is_closed_to_all));
        let node = self.witness(closed.iter().copied())?;
        Some(SweepTurn { node, reason: SearchReason::ReachesMore })
    }

    /// The node that is to replace a block's sweep with its own. A later sweep by a blind node may end first, because it is
    /// that node's turn to find what only it reaches.
    pub fn block_repeat(&self) -> Option<SweepTurn> {
        let may_replace = self.is_finished() || self.unit.row.swept_at_ms == 0;
        if !self.unit.is_block() || !may_replace || self.stays_with_owner() {
            return None;
        }
        self.repeat()
    }
}
