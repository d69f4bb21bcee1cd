//! The queue and the tasks of this node's surveys of ranges that have a row. `sweep::survey` carries one out.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::clock;
use quire_coordinator::schedule::scheduler::SWEEP_RETRY_AFTER_MS;
use quire_coordinator::schedule::turns::{DueSurvey, SurveyedNetwork, UnitTurns};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::UnitRow;
use tokio_util::sync::CancellationToken;

use super::sweep::UnitSweep;
use crate::collector::shared::workload::{MAX_CONCURRENT_SWEEPS, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

/// A survey that the row of its range does not show as done.
struct OwedSurvey {
    due: DueSurvey,
    /// The hops from this node.
    hops: Option<u32>,
    /// Its key in the queue.
    start_at: Millis,
}

#[derive(Default)]
pub(super) struct RangeSurveys {
    /// Each returns its range, and whether it was stopped.
    pub(super) tasks: TaskSet<(UnitId, bool)>,
    running: BTreeMap<UnitId, (DueSurvey, CancellationToken)>,
    owed: BTreeMap<UnitId, OwedSurvey>,
    queue: BTreeSet<(Millis, UnitId)>,
    /// The networks in which a printer is known.
    with_printers: BTreeSet<String>,
}

impl RangeSurveys {
    pub(super) fn units(&self) -> impl Iterator<Item = &UnitId> {
        self.owed.keys().chain(self.running.keys())
    }

    /// Notes a row's printers. True if they are the first of a network with other ranges, whose surveys then change.
    pub(super) fn learn_from(&mut self, row: &UnitRow) -> bool {
        row.devices > 0 && self.with_printers.insert(row.segment.clone()) && row.segment != row.prefix
    }

    /// Queues the survey that a range is owed. One under way goes on while this node may search there.
    pub(super) fn follow(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        let me = work.host.me().id.0;
        let node = turns.and_then(|turns| turns.node(me).copied());
        if node.is_none()
            && let Some((_, stop)) = self.running.get(id)
        {
            stop.cancel();
        }

        let network = SurveyedNetwork {
            has_printers: turns.is_some_and(|turns| self.with_printers.contains(&turns.row.segment)),
            silent_every_ms: work.context.settings.discovery.silent_every_ms,
        };
        let due = turns.and_then(|turns| turns.range_survey(me, network));
        if self.owed.get(id).map(|owed| owed.due) == due {
            return;
        }

        if let Some(former) = self.owed.remove(id) {
            self.queue.remove(&(former.start_at, id.clone()));
        }
        if let Some(due) = due {
            let hops = node.and_then(|node| node.hops);
            self.owed.insert(id.clone(), OwedSurvey { due, hops, start_at: due.not_before });
            if !self.running.contains_key(id) {
                self.queue.insert((due.not_before, id.clone()));
            }
        }
    }

    pub(super) fn start_due(&mut self, work: &Workload) -> Result<(), TableError> {
        while self.running.len() < MAX_CONCURRENT_SWEEPS
            && self.queue.first().is_some_and(|(at, _)| *at <= clock::now())
            && work.may_start()
            && work.may_sweep()
            && let Some((_, id)) = self.queue.pop_first()
        {
            let Some(&OwedSurvey { due, hops, .. }) = self.owed.get(&id) else { continue };
            let Some(row) = rows::unit(&work.host.view(), &id)? else { continue };
            let survey = UnitSweep::for_survey(&work.context, UnitRow { hops, ..row })?;

            let context = work.context.clone();
            let stop = CancellationToken::new();
            self.running.insert(id.clone(), (due, stop.clone()));
            self.tasks.spawn(async move {
                let ended =
                    stop.run_until_cancelled(catch_panic(id.clone(), survey.run_survey(&context, due))).await;
                (id, ended.is_none())
            });
        }
        Ok(())
    }

    /// Queues a survey again, for the case that its row will not show it.
    pub(super) fn finish(&mut self, id: UnitId, was_stopped: bool) {
        let ended = self.running.remove(&id).map(|(due, _)| due);
        let Some(owed) = self.owed.get_mut(&id) else { return };

        if ended == Some(owed.due) && !was_stopped {
            owed.start_at = Millis(clock::now().0 + SWEEP_RETRY_AFTER_MS);
        }
        self.queue.insert((owed.start_at, id));
    }

    pub(super) fn interrupt(&self) {
        self.running.values().for_each(|(_, stop)| stop.cancel());
    }
}
