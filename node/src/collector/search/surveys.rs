//! The queue and the tasks of this node's surveys of ranges that have a row. `sweep::survey` carries one out.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::clock;
use quire_coordinator::schedule::scheduler::SWEEP_RETRY_AFTER_MS;
use quire_coordinator::schedule::search_load::SearchLoad;
use quire_coordinator::schedule::turns::{DueSurvey, SearchReason, UnitTurns};
use quire_coordinator::settings::NetworkRate;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::UnitRow;
use tokio_util::sync::CancellationToken;

use super::sweep::{RunPurpose, UnitProbe};
use crate::collector::shared::workload::{MAX_CONCURRENT_SWEEPS, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

/// The surveys that run at a time in a network with a rate of its own, and how long a further one waits.
const MAX_SLOW_SURVEYS: usize = 2;
const SLOW_RETRY_MS: u64 = 10_000;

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
    /// The rate of its network, if that has its own. It then counts towards no other limit.
    rate: Option<NetworkRate>,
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
        let counted = self.running.values().filter(|survey| survey.rate.is_none());
        counted.filter(|survey| Urgency::of(survey.due.reason) == urgency).count()
    }

    pub(super) fn foreground_count(&self) -> usize {
        self.running_count(Urgency::Answers) + self.running_count(Urgency::Evidence)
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
            if self.postpone(work, &id) {
                continue;
            }
            let Some(row) = rows::unit(&work.host.view(), &id)? else { continue };
            let survey =
                UnitProbe::beside_sweeps(&work.context, UnitRow { hops, ..row }, RunPurpose::Survey)?;

            let context = work.context.for_search(due.reason == SearchReason::BetweenSweeps);
            let stop = CancellationToken::new();
            self.running
                .insert(id.clone(), RunningSurvey { due, stop: stop.clone(), rate: work.network_rate(&id) });
            self.tasks.spawn(async move {
                let ended =
                    stop.run_until_cancelled(catch_panic(id.clone(), survey.run_survey(&context, due))).await;
                (id, ended.is_none())
            });
        }
        Ok(())
    }

    /// Takes a survey that is due out of the way of others, if its network is closed or busy. True if it did.
    fn postpone(&mut self, work: &Workload, id: &UnitId) -> bool {
        let rate = work.network_rate(id);
        let beside = self.running.values().filter(|survey| rate.is_some() && survey.rate == rate).count();
        let start_at = match work.may_search(id) {
            // `follow_hours` brings it back.
            false => Millis(u64::MAX),
            true if beside >= MAX_SLOW_SURVEYS => Millis(clock::now().0 + SLOW_RETRY_MS),
            true => return false,
        };

        self.queue_at(id, start_at);
        true
    }

    fn queue_at(&mut self, id: &UnitId, start_at: Millis) {
        let Some(owed) = self.owed.get_mut(id) else { return };
        let former = std::mem::replace(&mut owed.start_at, start_at);

        let reason = owed.due.reason;
        let queue = self.queue(reason);
        queue.remove(&(former, id.clone()));
        queue.insert((start_at, id.clone()));
    }

    /// Stops the surveys outside their search hours, and queues those again that have waited for theirs.
    pub(super) fn follow_hours(&mut self, work: &Workload) {
        let closed = self.running.iter().filter(|(id, _)| !work.may_search(id));
        closed.for_each(|(_, survey)| survey.stop.cancel());

        let waiting =
            self.owed.iter().filter(|(id, owed)| owed.start_at == Millis(u64::MAX) && work.may_search(id));
        for id in Vec::from_iter(waiting.map(|(id, _)| id.clone())) {
            self.queue_at(&id, clock::now());
        }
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
