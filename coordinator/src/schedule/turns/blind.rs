//! Repeats of the searches of blind nodes. Silence proves nothing if its node gets no answer from the known printers nearby.
//!
//! The reach probes keep that evidence current. So a firewall rule that arrives after a search reopens it too.

use quire_proto::store::NodeSearch;

use super::{SEARCH_VALID_MS, UnitTurns};
use crate::network::block::Block;
use crate::schedule::evidence::{ReachPattern, ReachPatterns};
use crate::store::search_log;
use crate::store::unit_view::BlockLog;

impl UnitTurns<'_> {
    /// The ranges with printers that speak for this unit: those of its area or, after the first sweep, of its network. Until
    /// then, a node that has found nothing may just not have got to its part.
    fn nearby(&self) -> &ReachPatterns {
        let evidence = self.evidence;
        let is_swept = self.unit.row.swept_at_ms > 0;
        if evidence.area.is_empty() && is_swept { &evidence.network } else { &evidence.area }
    }

    /// Whether a node has probed printers nearby, and hears none.
    pub fn is_blind(&self, id: u64) -> bool {
        let hears = |pattern: &ReachPattern| match self.node(id) {
            Some(node) => pattern.vouches_for(node),
            None => pattern.reach.hearing.contains(&id),
        };
        self.nearby().iter().any(|pattern| pattern.reach.silent.contains(&id))
            && !self.nearby().iter().any(hears)
    }

    /// The unit's searches, each as the node that began it and those that have continued it.
    fn searches_since(&self, since_ms: u64) -> Vec<Vec<u64>> {
        let entries = search_log::of(self.unit.row).nodes.iter();
        let nodes = |entry: &NodeSearch| [&[entry.node], &entry.continued_by[..]].concat();
        entries.filter(|entry| entry.searched_at_ms >= since_ms.max(1)).map(nodes).collect()
    }

    /// Whether each of these searches had a blind node, although some node hears printers nearby.
    fn are_blind_searches(&self, searches: &[Vec<u64>]) -> bool {
        let is_heard = |pattern: &ReachPattern| {
            pattern.reach.hearing.iter().any(|id| self.node(*id).is_none_or(|node| pattern.vouches_for(node)))
        };

        !searches.is_empty()
            && searches.iter().all(|nodes| nodes.iter().any(|node| self.is_blind(*node)))
            && self.nearby().iter().any(is_heard)
    }

    /// Whether only blind nodes have searched the unit, or a range of it, in its latest sweep.
    pub fn has_only_blind_searches(&self) -> bool {
        let row = self.unit.row;
        let divided = self.unit.as_block().and_then(BlockLog::division).and_then(|_| Block::of(row));
        let Some(block) = divided else {
            return self.are_blind_searches(&self.searches_since(search_log::began_at_ms(row)));
        };

        let log = search_log::of(row);
        let is_any_blind = log.nodes.iter().any(|entry| self.is_blind(entry.node));
        is_any_blind
            && block.rowless().iter().any(|octet| {
                let finished = search_log::finishers(log, octet).map(|node| vec![node]);
                let present = Vec::from_iter(search_log::probers(log, octet));
                self.are_blind_searches(&Vec::from_iter(finished.chain([present])))
            })
    }

    /// The working nodes of which one should repeat a range, if possible none in a branch. `latest` are its searches in this
    /// sweep, and `valid` all that still count.
    pub(super) fn repeat_candidates(
        &self,
        latest: &[Vec<u64>],
        valid: &[Vec<u64>],
        is_finished: bool,
    ) -> Vec<u64> {
        let is_closed_to_all = |pattern: &&ReachPattern| {
            valid.iter().all(|nodes| nodes.iter().any(|node| pattern.reach.silent.contains(node)))
        };

        let patterns = if self.are_blind_searches(latest) {
            // A firewall passes only SNMP, and only from n1. n2 has swept this range, and n1 has found printers in the next.
            Vec::from_iter(self.nearby().iter())
        } else if is_finished && !valid.is_empty() {
            // n2 hears the office's printers, but a range nearby admits only n1. This one may be behind the same firewall.
            Vec::from_iter(self.evidence.area.iter().filter(is_closed_to_all))
        } else {
            return Vec::new();
        };

        let vouched =
            self.nodes.iter().filter(|node| patterns.iter().any(|pattern| pattern.vouches_for(node)));
        let (distant, near): (Vec<u64>, Vec<u64>) =
            vouched.map(|node| node.id).partition(|node| self.evidence.distant.contains(node));
        if near.is_empty() { distant } else { near }
    }

    /// The one node that is to repeat the search of a range with a row now. They alternate, because a repeat counts as a turn.
    pub(super) fn repeating_node(&self) -> Option<u64> {
        let row = self.unit.row;
        let sweep = search_log::current_sweep(row).filter(|_| self.nearby().has_difference())?;

        let began_at_ms = sweep.started_at_ms;
        let valid_since_ms =
            began_at_ms.saturating_sub(SEARCH_VALID_MS).max(row.asked_at_ms).min(began_at_ms);
        let latest = self.searches_since(began_at_ms);
        let candidates =
            self.repeat_candidates(&latest, &self.searches_since(valid_since_ms), sweep.finished);
        candidates.into_iter().min_by_key(|node| (self.searched_at_ms(*node), self.weight(*node)))
    }
}
