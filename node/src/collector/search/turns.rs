//! This node's turns in the units of all nodes. `quire_coordinator::schedule::turns` decides them from each unit's row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use quire_cluster::clock;
use quire_coordinator::network::block;
use quire_coordinator::planner::{NodeView, Searchers};
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::scheduler::OwnedUnit;
use quire_coordinator::schedule::turns::UnitTurns;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::id::UnitId;
use quire_proto::store::{Meta, UnitRow};

use super::blocks::BlockWork;
use super::surveys::RangeSurveys;
use crate::collector::host::HostTables;
use crate::collector::shared::workload::Workload;

/// The ranges whose sweep is not their owner's turn, and what that follows from.
#[derive(Default)]
pub(super) struct SweepTurns {
    searchers: Searchers,
    /// The working nodes and the index of the routes when `searchers` was read.
    read_under: (Vec<NodeView>, u64),
    /// The earliest time to read it again, and with it all units. `None` forces both.
    next_read_at: Option<Instant>,
    unit_count: u64,
    /// The units whose rows have changed.
    changed: BTreeSet<UnitId>,
    /// Other nodes' ranges that this node sweeps, with its own hops.
    borrowed: BTreeMap<UnitId, UnitRow>,
    /// This node's ranges that another node sweeps.
    lent: BTreeSet<UnitId>,
}

impl SweepTurns {
    pub(super) fn mark_changed(&mut self, id: &UnitId) {
        self.changed.insert(id.clone());
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.next_read_at = None;
    }

    /// The row of a range whose sweep is this node's turn.
    pub(super) fn row<'a>(&'a self, work: &'a Workload, id: &UnitId) -> Option<&'a UnitRow> {
        work.units.get(id).filter(|_| !self.lent.contains(id)).or_else(|| self.borrowed.get(id))
    }

    /// Gives the scheduler, the blocks and the surveys their parts of the units that have changed.
    pub(super) fn follow(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        meta: &Meta,
        blocks: &mut BlockWork,
        surveys: &mut RangeSurveys,
    ) -> Result<(), TableError> {
        if self.read_searchers(work, tables, meta)? {
            let known = self.borrowed.keys().chain(&self.lent).chain(blocks.known()).chain(surveys.units());
            self.changed.extend(known.cloned());
            tables.each::<()>(Table::Units, &[], |key, ()| {
                self.changed.extend(String::from_utf8_lossy(key).parse::<UnitId>());
                true
            })?;
            self.unit_count = self.changed.len() as u64;
        }

        let mut returned = Vec::new();
        for id in std::mem::take(&mut self.changed) {
            let row = rows::unit(tables, &id)?;
            let nodes = row.as_ref().map(|row| self.searchers.of(row)).unwrap_or_default();
            let turns = row.as_ref().map(|row| UnitTurns { row, nodes: &nodes });
            if id.prefix().is_some_and(block::is_block) {
                blocks.follow_turns(work, &id, turns);
                continue;
            }

            surveys.follow(work, &id, turns);
            if self.follow_range(work, &id, turns) {
                returned.push(id);
            }
        }

        if !returned.is_empty() {
            work.scheduler.remove_units(&returned);
        }
        Ok(())
    }

    /// Reads who may search, if that may have changed. True if the turns of all units must be derived again.
    fn read_searchers(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        meta: &Meta,
    ) -> Result<bool, TableError> {
        let now = clock::monotonic();
        let is_forced = self.next_read_at.is_none();
        if self.next_read_at.is_some_and(|at| now < at) {
            return Ok(false);
        }

        let inputs = (Searchers::working_nodes(&rows::members(tables)?, meta), meta.routes_index);
        if !is_forced && inputs == self.read_under {
            return Ok(false);
        }

        self.searchers = Searchers::read(tables, &work.context.settings)?;
        self.read_under = inputs;
        self.next_read_at = Some(now + pacing::scan_interval(self.unit_count));
        Ok(true)
    }

    /// Lends or borrows the sweep of a range. True if the scheduler must forget the range.
    fn follow_range(&mut self, work: &mut Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) -> bool {
        let me = work.host.me().id.0;
        let is_own = work.units.contains_key(id);
        let own_turn = turns.filter(|turns| turns.sweeper() == me);

        let is_lent = is_own && own_turn.is_none();
        work.scheduler.set_swept_elsewhere(id, is_lent);
        if is_lent {
            self.lent.insert(id.clone());
        } else {
            self.lent.remove(id);
        }

        let was_borrowed = self.borrowed.remove(id).is_some();
        if let Some(turns) = own_turn.filter(|turns| !is_own && turns.row.node != me) {
            let hops = turns.node(me).and_then(|node| node.hops);
            work.scheduler.add_unit(&OwnedUnit::of(id, turns.row));
            self.borrowed.insert(id.clone(), UnitRow { hops, ..turns.row.clone() });
            return false;
        }
        was_borrowed && !is_own
    }
}
