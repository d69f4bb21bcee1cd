//! Cross-sweeps: this node sweeps other nodes' units in which the owner finds no device.
//!
//! A firewall may let only this node through. `quire_coordinator::planner::cross_sweep` says which unit is
//! due, and when. A node runs one cross-sweep at a time, and only while it has no sweep of its own. It works
//! as in `sweep`, under the settings in force, and stops when the unit's grant ends. It reports findings as
//! usual, but no progress.
//!
//! A cross-sweep leaves the plan as it is. What it finds becomes a known device, from which the nodes learn
//! which of them gets answers there. Handing empty units from node to node instead would move them forever.
//! Until the unit has moved, its owner does not report the device as silent.

use std::time::{Duration, Instant};

use quire_cluster::clock;
use quire_coordinator::network::block::Block;
use quire_coordinator::network::topology;
use quire_coordinator::planner::{self, CrossSweepTurn};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{ranges, rows};
use quire_proto::id::Millis;
use quire_proto::store::{ReachRow, UnitRow};
use tokio_util::sync::CancellationToken;

use super::sweep::UnitSweep;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::workload::{TaskOutcome, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

/// Time between two checks for a due cross-sweep. Each reads all units.
const POLL_INTERVAL: Duration = Duration::from_secs(3_600);

/// The state of this node's cross-sweeps.
pub(crate) struct CrossSweeps {
    /// The last turn that was taken. Turns that were due before this process started are skipped.
    last: CrossSweepTurn,
    next_poll_at: Instant,
    current: Option<RunningCrossSweep>,
    /// Holds at most one task: that of `current`.
    pub(crate) task: TaskSet<TaskOutcome>,
}

/// A cross-sweep in progress.
struct RunningCrossSweep {
    turn: CrossSweepTurn,
    /// The epoch of the owner's grant.
    epoch: u64,
    stop: CancellationToken,
}

impl CrossSweeps {
    pub(crate) fn new() -> CrossSweeps {
        let last = CrossSweepTurn { at: clock::now(), unit: String::new() };
        CrossSweeps { last, next_poll_at: clock::monotonic(), current: None, task: TaskSet::new() }
    }

    pub(crate) fn stop(&self) {
        if let Some(running) = &self.current {
            running.stop.cancel();
        }
    }

    /// Stops the cross-sweep if its unit was granted anew or dropped.
    pub(crate) fn stop_if_regranted(&self, tables: &impl TableRead) -> Result<(), TableError> {
        let Some(running) = &self.current else { return Ok(()) };

        let unit: Option<UnitRow> = tables.row(Table::Units, running.turn.unit.as_bytes())?;
        if unit.is_none_or(|unit| unit.epoch != running.epoch) {
            self.stop();
        }
        Ok(())
    }

    /// Records the end of a cross-sweep. One that was stopped starts again if it is still due.
    pub(crate) fn finish(&mut self, outcome: TaskOutcome) {
        let Some(running) = self.current.take() else { return };
        if outcome != TaskOutcome::Stopped {
            self.last = running.turn;
        }
    }

    /// Starts the next cross-sweep that is due at `now`.
    pub(crate) fn start_cross_sweep(&mut self, work: &Workload, now: Millis) {
        if self.current.is_some() || clock::monotonic() < self.next_poll_at || !work.may_start() {
            return;
        }
        let has_quorum = work.host.has_quorum();
        if !has_quorum {
            return;
        }

        match self.due_cross_sweep(work, now) {
            Ok(Some((running, row))) => {
                let context = work.context.clone();
                let stop = running.stop.clone();
                let unit = running.turn.unit.clone();

                self.current = Some(running);
                self.task.spawn(async move {
                    catch_panic(unit, sweep_ranges(&context, row, &stop)).await.unwrap_or(TaskOutcome::Failed)
                });
            }
            Ok(None) => {
                self.last = CrossSweepTurn { at: now, unit: String::new() };
                self.next_poll_at = clock::monotonic() + POLL_INTERVAL;
            }
            Err(fault) => {
                tracing::error!(%fault, "cannot load other nodes' address ranges from the database, so this node does not cross-check them");
                self.next_poll_at = clock::monotonic() + POLL_INTERVAL;
            }
        }
    }

    fn due_cross_sweep(
        &self,
        work: &Workload,
        now: Millis,
    ) -> Result<Option<(RunningCrossSweep, UnitRow)>, TableError> {
        let tables = work.host.view();
        let me = work.host.me().id;
        let next = planner::next_cross_sweep(&tables, &work.context.settings, me, &self.last, now)?;
        let Some(turn) = next else { return Ok(None) };
        let Some(row) = tables.row::<UnitRow>(Table::Units, turn.unit.as_bytes())? else { return Ok(None) };

        // The unit's row has the hop count from its owner, so look up the one from this node.
        let reach_row: Option<ReachRow> = tables.row(Table::Reach, &rows::reach_key(me, &row.segment))?;
        let reach = reach_row.and_then(|reach_row| reach_row.reach);
        let hops = reach.and_then(|reach| topology::reach_of_unit(&reach, &row.prefix).0);

        let running = RunningCrossSweep { turn, epoch: row.epoch, stop: CancellationToken::new() };
        Ok(Some((running, UnitRow { hops, ..row })))
    }
}

/// Sweeps a unit or, one after the other, the ranges that a block stands for.
async fn sweep_ranges(context: &TaskContext, row: UnitRow, stop: &CancellationToken) -> TaskOutcome {
    let range_rows = match Block::of(&row) {
        Some(block) => {
            block.rowless().iter().map(|octet| ranges::row_of_range(&row, &block, octet)).collect()
        }
        None => vec![row],
    };

    let mut outcome = TaskOutcome::Done;
    for row in range_rows {
        outcome = match UnitSweep::cross_sweep(context, row) {
            Ok(sweep) => sweep.run(context, stop).await,
            Err(fault) => {
                tracing::error!(%fault, "cannot load another node's address range from the database, so this node does not cross-check it");
                TaskOutcome::Failed
            }
        };
        if matches!(outcome, TaskOutcome::Stopped | TaskOutcome::Failed) {
            break;
        }
    }
    outcome
}
