//! Visits: this node sweeps units of other nodes in which these find nobody, because a firewall may let it through alone.
//! Which and when says `planner::next_visit`.
//!
//! One at a time, while this node has no sweep of its own to do, and as `sweep` does it: under the settings in force, and no
//! longer than the unit's grant. What a visit finds is reported like anything else; nothing is said of its progress.

use std::time::{Duration, Instant};

use quire_coordinator::planner::topology;
use quire_coordinator::planner::{self, Turn};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Fault, Read, ReadExt as _, Table};
use quire_proto::id::Millis;
use quire_proto::store::{ReachRow, UnitRow};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::sweep::UnitSweep;
use super::{Collector, Ended, contained};
use crate::clock;

/// Between two looks at whose turn has come, which read all units.
const LOOK: Duration = Duration::from_secs(3_600);

/// What a node visits.
pub(super) struct Visits {
    /// The turn that was taken last. Those from before this process started are left out.
    last: Turn,
    look_at: Instant,
    /// At most one.
    now: Option<Visit>,
    pub(super) task: JoinSet<Ended>,
}

/// A visit that goes on.
struct Visit {
    turn: Turn,
    /// Of its owner's grant.
    epoch: u64,
    stop: CancellationToken,
}

impl Visits {
    pub(super) fn new() -> Visits {
        let last = Turn { at: clock::now(), unit: String::new() };
        Visits { last, look_at: clock::steady(), now: None, task: JoinSet::new() }
    }

    pub(super) fn stop(&self) {
        if let Some(visit) = &self.now {
            visit.stop.cancel();
        }
    }

    /// Stops where the unit was granted anew, or dropped.
    pub(super) fn follow(&self, tables: &impl Read) -> Result<(), Fault> {
        let Some(visit) = &self.now else { return Ok(()) };
        let unit: Option<UnitRow> = tables.row(Table::Units, visit.turn.unit.as_bytes())?;
        if unit.is_none_or(|unit| unit.epoch != visit.epoch) {
            self.stop();
        }
        Ok(())
    }

    /// A visit ended. One that was stopped is begun anew, if it is still due.
    pub(super) fn end(&mut self, ended: Ended) {
        if let Some(visit) = self.now.take().filter(|_| ended != Ended::Stopped) {
            self.last = visit.turn;
        }
    }
}

impl Collector {
    /// Begins the next visit that is due at `now`, unless this node has something of its own to sweep.
    pub(super) fn visit_next(&mut self, now: Millis) {
        let busy = self.visits.now.is_some() || !self.sweeps.is_empty();
        if busy || clock::steady() < self.visits.look_at || !self.may_start() {
            return;
        }
        let quorum = self.cluster.watch().borrow().quorum;
        if !quorum {
            return;
        }
        match self.due_visit(now) {
            Ok(Some((visit, sweep))) => {
                let (tools, stop, unit) = (self.tools.clone(), visit.stop.clone(), visit.turn.unit.clone());
                self.visits.now = Some(visit);
                self.visits.task.spawn(async move {
                    contained(unit, sweep.run(&tools, &stop)).await.unwrap_or(Ended::Failed)
                });
            }
            Ok(None) => {
                self.visits.last = Turn { at: now, unit: String::new() };
                self.visits.look_at = clock::steady() + LOOK;
            }
            Err(fault) => {
                tracing::error!(%fault, "the units of other nodes cannot be read");
                self.visits.look_at = clock::steady() + LOOK;
            }
        }
    }

    fn due_visit(&self, now: Millis) -> Result<Option<(Visit, UnitSweep)>, Fault> {
        let (tables, me, settings) = (self.cluster.view(), self.cluster.me().id, &self.tools.settings);
        let since = (&self.visits.last, now);
        let Some(turn) = planner::next_visit(&tables, settings, me, since)? else { return Ok(None) };
        let Some(row) = tables.row::<UnitRow>(Table::Units, turn.unit.as_bytes())? else { return Ok(None) };
        // The row says how far it is from its owner.
        let way: Option<ReachRow> = tables.row(Table::Reach, &rows::reach_key(me, &row.segment))?;
        let hops = way.and_then(|way| way.reach).and_then(|reach| topology::way_to(&reach, &row.prefix).0);
        let visit = Visit { turn, epoch: row.epoch, stop: CancellationToken::new() };
        Ok(Some((visit, UnitSweep::visit(&self.tools, UnitRow { hops, ..row })?)))
    }
}
