//! The queue and the tasks of this node's surveys of ranges that have a row. `sweep::survey` carries one out.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::clock;
use quire_coordinator::schedule::scheduler::SWEEP_RETRY_AFTER_MS;
use quire_coordinator::schedule::search_load::SearchLoad;
use quire_coordinator::schedule::turns::{DueSurvey, SearchReason, UnitTurns};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::UnitRow;
use tokio_util::sync::CancellationToken;

use super::sweep::{RunPurpose, UnitProbe};
use crate::collector::shared::workload::{MAX_CONCURRENT_SWEEPS, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

/// Each has a queue and a limit of its own, so that none waits for a less urgent one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Answers,
    Evidence,
    Background,
}

impl Urgency {
    fn of(reason: SearchReason) -> Urgency {
        match reason {
            SearchReason::Answered => Urgency::Answers,
            _ if reason.is_background() => Urgency::Background,
            _ => Urgency::Evidence,
        }
    }
}

/// A survey that the row of its range does not show as done.
struct OwedSurvey {
    due: DueSurvey,
    /// The hops from this node.
    hops: Option<u32>,
    /// Its key in the queue.
    start_at: Millis,
}

struct RunningSurvey {
    due: DueSurvey,
    stop: CancellationToken,
}

#[derive(Default)]
pub(super) struct RangeSurveys {
    /// Each returns its range, and whether it was stopped.
    pub(super) tasks: TaskSet<(UnitId, bool)>,
    running: BTreeMap<UnitId, RunningSurvey>,
    owed: BTreeMap<UnitId, OwedSurvey>,
    queues: [BTreeSet<(Millis, UnitId)>; 3],
}

impl RangeSurveys {
    pub(super) fn units(&self) -> impl Iterator<Item = &UnitId> {
        self.owed.keys().chain(self.running.keys())
    }

    fn queue(&mut self, reason: SearchReason) -> &mut BTreeSet<(Millis, UnitId)> {
        &mut self.queues[Urgency::of(reason) as usize]
    }

    fn running_count(&self, urgency: Urgency) -> usize {
        self.running.values().filter(|survey| Urgency::of(survey.due.reason) == urgency).count()
    }

    pub(super) fn foreground_count(&self) -> usize {
        self.running.len() - self.running_count(Urgency::Background)
    }

    /// Queues the survey that a range is owed. One under way goes on while this node may search there.
    pub(super) fn follow(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        let me = work.host.me().id.0;
        let node = turns.and_then(|turns| turns.node(me).copied());
        if node.is_none()
            && let Some(survey) = self.running.get(id)
        {
            survey.stop.cancel();
        }

        let due = turns.and_then(|turns| turns.range_survey(me, work.survey_settings()));
        if self.owed.get(id).map(|owed| owed.due) == due {
            return;
        }

        if let Some(former) = self.owed.remove(id) {
            self.queue(former.due.reason).remove(&(former.start_at, id.clone()));
        }
        if let Some(due) = due {
            let hops = node.and_then(|node| node.hops);
            let start_at = due.not_before.unwrap_or_default();
            self.owed.insert(id.clone(), OwedSurvey { due, hops, start_at });
            if !self.running.contains_key(id) {
                self.queue(due.reason).insert((start_at, id.clone()));
            }
        }
    }

    pub(super) fn start_due(&mut self, work: &Workload, load: SearchLoad) -> Result<(), TableError> {
        self.start_up_to(work, Urgency::Answers, MAX_CONCURRENT_SWEEPS)?;
        self.start_up_to(work, Urgency::Evidence, MAX_CONCURRENT_SWEEPS)?;

        let load = SearchLoad { foreground_surveys: self.foreground_count(), ..load };
        self.start_up_to(work, Urgency::Background, load.background_survey_limit())
    }

    fn start_up_to(&mut self, work: &Workload, urgency: Urgency, limit: usize) -> Result<(), TableError> {
        while self.queues[urgency as usize].first().is_some_and(|(at, _)| *at <= clock::now())
            && self.running_count(urgency) < limit
            && work.may_start()
            && work.may_sweep()
            && let Some((_, id)) = self.queues[urgency as usize].pop_first()
        {
            let Some(&OwedSurvey { due, hops, .. }) = self.owed.get(&id) else { continue };
            let Some(row) = rows::unit(&work.host.view(), &id)? else { continue };
            let survey =
                UnitProbe::beside_sweeps(&work.context, UnitRow { hops, ..row }, RunPurpose::Survey)?;

            let context = work.context.for_search(due.reason == SearchReason::BetweenSweeps);
            let stop = CancellationToken::new();
            self.running.insert(id.clone(), RunningSurvey { due, stop: stop.clone() });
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
        let ended = self.running.remove(&id).map(|survey| survey.due);
        let Some(owed) = self.owed.get_mut(&id) else { return };

        if ended == Some(owed.due) && !was_stopped {
            owed.start_at = Millis(clock::now().0 + SWEEP_RETRY_AFTER_MS);
        }
        let key = (owed.start_at, id);
        let reason = owed.due.reason;
        self.queue(reason).insert(key);
    }

    pub(super) fn interrupt(&self) {
        self.running.values().for_each(|survey| survey.stop.cancel());
    }
}
