//! The order of a node's sweeps: breadth first, in two passes.
//!
//! The first pass of a unit sends each address one probe. The second sends the retries and the other kinds of probe
//! (`quire_snmp::SweepPasses`). All first passes that are due start before any second pass: those of the node's own
//! units, and those that other nodes of its zone are running. A unit that waits for its second pass costs one entry
//! here; its unfinished addresses are in the bitmap in its row.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{Millis, UnitId};
use quire_proto::store::UnitRow;

use crate::schedule::sweep_state::SweepState;
use crate::store::search_log;

/// How long after its last mark another node's first pass holds second passes back. A node that has stopped
/// sweeping therefore delays the others by at most this.
const FOREIGN_PASS_TIMEOUT_MS: u64 = 60_000;

/// The queue in which a unit waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// First passes of units with known devices or with addresses in a neighbour table. Ordered by due time.
    Populated,
    /// All other first passes, and retries. Ordered by due time.
    Unknown,
    /// Second passes. All of them are due; the time only orders them.
    Second,
    /// Those of small networks. They go first, and do not wait for the likely ranges of a large one.
    SmallSecond,
}

/// The units that wait for a pass.
#[derive(Clone, Debug, Default)]
pub(super) struct SweepQueue {
    lanes: [BTreeSet<(Millis, UnitId)>; 4],
    /// Only the first passes of populated units start.
    pub(super) holds_unknown: bool,
    /// Other nodes' units whose first pass is running, each with the time until which this node waits for it.
    foreign: BTreeMap<UnitId, Millis>,
}

impl SweepQueue {
    pub(super) fn clear(&mut self) {
        self.lanes.iter_mut().for_each(BTreeSet::clear);
    }

    pub(super) fn insert(&mut self, lane: Lane, at: Millis, unit: &UnitId) {
        self.lanes[lane as usize].insert((at, unit.clone()));
    }

    pub(super) fn remove(&mut self, lane: Lane, at: Millis, unit: &UnitId) {
        self.lanes[lane as usize].remove(&(at, unit.clone()));
    }

    /// Records the row of a unit that another node of the zone owns; `None` for every other unit.
    pub(super) fn set_foreign(&mut self, unit: &UnitId, row: Option<&UnitRow>, now: Millis) {
        let is_in_first_pass = |row: &&UnitRow| {
            let mark = row.sweep.as_ref().filter(|mark| !mark.finished && row.block.is_none());
            mark.and_then(|mark| mark.passes).is_some_and(|passes| !passes.first_done)
                && !search_log::is_urgent(row)
        };

        self.foreign.retain(|other, until| other != unit && *until > now);
        if let Some(row) = row.filter(is_in_first_pass) {
            self.foreign.insert(unit.clone(), Millis(row.marked_at_ms.min(now.0) + FOREIGN_PASS_TIMEOUT_MS));
        }
    }

    /// Stops waiting for other nodes. Their times are wrong after the clock was set back.
    pub(super) fn forget_foreign(&mut self) {
        self.foreign.clear();
    }

    /// Takes the next unit that is due: requested first passes, other first passes, then second passes.
    pub(super) fn pop_due(&mut self, now: Millis, may_start_second: bool) -> Option<UnitId> {
        // Among equals `min_by_key` returns the first, so the populated lane goes before the other.
        let first_pass = self
            .first_lanes()
            .filter_map(|lane| Some((self.front(lane).filter(|due| *due <= now)?, lane)))
            .min_by_key(|(due, _)| *due != SweepState::DUE_REQUESTED);

        let lane = match first_pass {
            Some((_, lane)) => lane,
            None => self.second_lane(may_start_second).filter(|_| self.foreign_until() <= now)?,
        };
        self.lanes[lane as usize].pop_first().map(|(_, unit)| unit)
    }

    /// Takes a unit whose first pass is due after `limit`, with its lane.
    pub(super) fn pop_later_than(&mut self, limit: Millis) -> Option<(Lane, UnitId)> {
        [Lane::Populated, Lane::Unknown].into_iter().find_map(|lane| {
            let queue = &mut self.lanes[lane as usize];
            let (due, _) = queue.last()?;
            if *due <= limit {
                return None;
            }
            queue.pop_last().map(|(_, unit)| (lane, unit))
        })
    }

    /// When the next first pass is due.
    pub(super) fn first_due(&self) -> Option<Millis> {
        self.front(Lane::Populated).into_iter().chain(self.front(Lane::Unknown)).min()
    }

    /// When the next pass may start. A second one does once this node no longer waits for another node's first pass.
    pub(super) fn next_start(&self, may_start_second: bool) -> Option<Millis> {
        let second = self.second_lane(may_start_second).map(|_| self.foreign_until());
        self.first_lanes().filter_map(|lane| self.front(lane)).chain(second).min()
    }

    fn first_lanes(&self) -> impl Iterator<Item = Lane> {
        std::iter::once(Lane::Populated).chain((!self.holds_unknown).then_some(Lane::Unknown))
    }

    fn second_lane(&self, may_start_second: bool) -> Option<Lane> {
        let mut lanes = std::iter::once(Lane::SmallSecond).chain(may_start_second.then_some(Lane::Second));
        lanes.find(|lane| !self.holds_unknown && self.front(*lane).is_some())
    }

    pub(super) fn foreign_until(&self) -> Millis {
        self.foreign.values().copied().max().unwrap_or_default()
    }

    fn front(&self, lane: Lane) -> Option<Millis> {
        self.lanes[lane as usize].first().map(|(at, _)| *at)
    }
}
