//! One node's search of blocks: which addresses are probed next, and what the node reports.
//!
//! It does three kinds of work, and `turns` says which node does them in each range:
//!
//! - `sweeps` probe every address: in a new network, on request, and by the schedule if `silent_every` is `"sweep"`.
//! - `surveys` probe the gateways, and the live and likely ranges.
//! - `silent` probes every range once in `silent_every`, at an even pace.
//!
//! The search only looks for answers. A range in which a device answers gets a row, and the `scheduler` of the same node
//! sweeps the rest of it. The caller passes in the rows of all units, sends the [`BlockStep`]s, and commits the reports.
//!
//! Memory: about 4 KB a block, and 64 bytes for each unfinished range in which a port is closed.

mod silent;
mod steps;
mod surveys;
mod sweeps;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::IpNet;
use quire_proto::id::{Epoch, Millis, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{BlockMark, UnitRow};

use self::silent::SilentRanges;
pub use self::steps::{BlockStep, StepKind, StepResult};
use self::surveys::BlockSurveys;
use self::sweeps::BlockSweeps;
use super::evidence::UnitEvidence;
use super::local_hours::LocalHours;
use super::scheduler::SWEEP_RETRY_AFTER_MS;
use super::turns::{RangeShare, SurveySettings, UnitTurns, ranges_where};
use crate::calendar::Schedule;
use crate::network::block::{self, Block, OctetSet};
use crate::network::search_progress::RangeLife;
use crate::planner::SearchNode;
use crate::store::rows::DAY_MS;
use crate::store::search_log;
use crate::store::unit_view::{BlockLog, UnitView};

/// A mark, and the grant under which it is made.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockReport {
    pub block: UnitId,
    pub epoch: Epoch,
    pub what: What,
}

/// What the search needs from the settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SearchRules {
    pub schedule: Schedule,
    pub surveys: SurveySettings,
    /// The settings under which sweeps run.
    pub settings_index: u64,
    pub hours: LocalHours,
}

impl SearchRules {
    fn is_like(&self, other: &SearchRules) -> bool {
        self.schedule == other.schedule
            && self.surveys == other.surveys
            && self.settings_index == other.settings_index
            && self.hours.is_like(&other.hours)
    }

    /// The time around `now` in which the schedule has no slot in any time zone.
    fn between_slots(&self, now: Millis) -> std::ops::Range<Millis> {
        let schedules = Vec::from_iter(self.hours.all_rules().map(|rules| rules.schedule(&self.schedule)));
        let latest = schedules.iter().filter_map(|schedule| schedule.last_slot(now)).max();
        let next = schedules.iter().map(|schedule| schedule.next_slot(now)).min();
        latest.unwrap_or_default()..next.unwrap_or_default()
    }

    /// The schedule's latest slot in a block's time zone.
    fn last_slot(&self, block: &Block, now: Millis) -> Millis {
        let schedule = self.hours.rules_at(Some(block.prefix.into())).schedule(&self.schedule);
        schedule.last_slot(now).unwrap_or_default()
    }

    fn is_within_hours(&self, block: &Block) -> bool {
        let has = |inner: IpNet| {
            let IpNet::V4(inner) = inner else { return false };
            let mut touched = OctetSet::default();
            touched.insert_touched(inner);
            block.ranges.without(touched) != block.ranges
        };
        self.hours.is_block_open(block.prefix.into(), has)
    }
}

/// A block that this node may search.
#[derive(Clone, Debug)]
struct KnownBlock {
    id: UnitId,
    row: UnitRow,
    block: Block,
    nodes: Vec<SearchNode>,
    evidence: UnitEvidence,
    /// This node probably gets no answer there, so its steps come after all likely ones.
    is_closed: bool,
}

impl KnownBlock {
    fn unit(&self) -> UnitView<'_> {
        UnitView { row: &self.row, prefix: self.block.prefix.into(), network: self.block.segment.into() }
    }

    fn turns(&self) -> UnitTurns<'_> {
        UnitTurns { unit: self.unit(), nodes: &self.nodes, evidence: &self.evidence }
    }

    fn is_divided(&self) -> bool {
        self.unit().as_block().and_then(BlockLog::division).is_some()
    }

    fn started_at_ms(&self) -> u64 {
        self.row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms)
    }

    fn mark(&self, settings_index: u64) -> BlockMark {
        BlockMark { started_at_ms: self.started_at_ms(), settings_index, ..BlockMark::default() }
    }

    fn report(&self, what: What) -> BlockReport {
        BlockReport { block: self.id.clone(), epoch: Epoch(self.row.epoch), what }
    }
}

/// A mark that this node proposes until the block's row shows its effect.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    /// The ranges to reopen. If there are none, a new sweep is to begin.
    reopened: OctetSet,
    /// When it was last sent, in monotonic time.
    sent_at: Option<Millis>,
}

/// The search of one node.
#[derive(Clone, Debug, Default)]
pub struct BlockSearch {
    me: u64,
    rules: SearchRules,
    leader_time: Millis,
    /// The latest slot of the schedule in any time zone, and the next one.
    slots: std::ops::Range<Millis>,
    blocks: BTreeMap<UnitId, KnownBlock>,
    restarts: BTreeMap<UnitId, Proposal>,
    /// The blocks whose next survey is due at a later time.
    later_surveys: BTreeMap<UnitId, Millis>,
    sweeps: BlockSweeps,
    surveys: BlockSurveys,
    silent: SilentRanges,
    /// The /16s in which a host has answered this node.
    answering_regions: BTreeSet<u32>,
    /// The latest choice had steps of a survey.
    was_survey_chosen: bool,
    /// Reports that should not wait: answers, and the progress of sweeps that another node continues.
    urgent: Vec<BlockReport>,
}

impl BlockSearch {
    pub fn new(me: u64) -> BlockSearch {
        BlockSearch { me, ..BlockSearch::default() }
    }

    /// Sets the rules and the leader's time. An open sweep goes on: settings with which it could find more request a new one.
    pub fn follow(&mut self, rules: &SearchRules, leader_time: Millis) {
        self.leader_time = leader_time;
        if self.rules.is_like(rules) && self.slots.contains(&leader_time) {
            let due = self.later_surveys.extract_if(.., |_, at| *at <= leader_time);
            for (id, _) in Vec::from_iter(due) {
                self.assign(&id);
            }
            return;
        }

        self.rules = rules.clone();
        self.slots = rules.between_slots(leader_time);
        self.assign_all();
    }

    /// Opens and closes the work in the blocks whose search hours have begun or ended. No step may be under way.
    pub fn follow_hours(&mut self, hours: &LocalHours) {
        self.follow(&SearchRules { hours: hours.clone(), ..self.rules.clone() }, self.leader_time);
    }

    /// Adds or updates a block. Returns true if steps under way may belong to a sweep that is replaced or another node's.
    pub fn set_block(&mut self, id: &UnitId, turns: UnitTurns<'_>) -> bool {
        let Some(block) = Block::of(turns.unit.row) else { return false };
        let has_own_answer = self.answering_regions.contains(&region_of(block.prefix.network()));
        let is_closed =
            turns.is_blind(self.me) || (!has_own_answer && turns.is_probably_closed(&block, self.me));
        let known = KnownBlock {
            id: id.clone(),
            row: turns.unit.row.clone(),
            block,
            nodes: turns.nodes.to_vec(),
            evidence: turns.evidence.clone(),
            is_closed,
        };

        let version = |known: &KnownBlock| (known.started_at_ms(), known.row.epoch);
        if self.blocks.get(id).map(version) != Some(version(&known)) {
            self.restarts.remove(id);
        }
        self.blocks.insert(id.clone(), known);
        self.assign(id)
    }

    /// Forgets a block. Returns true if it was known.
    pub fn remove_block(&mut self, id: &UnitId) -> bool {
        let Some(known) = self.blocks.remove(id) else { return false };
        self.restarts.remove(id);
        self.later_surveys.remove(id);
        self.urgent.extend(self.sweeps.close(&known, self.rules.settings_index));
        self.surveys.close(&known);
        self.silent.close(&known);
        true
    }

    pub fn block_ids(&self) -> impl Iterator<Item = &UnitId> {
        self.blocks.keys()
    }

    fn assign_all(&mut self) {
        for id in Vec::from_iter(self.blocks.keys().cloned()) {
            self.assign(&id);
        }
    }

    /// Opens and closes this node's work in a block. Returns true if it has left an unfinished sweep.
    fn assign(&mut self, id: &UnitId) -> bool {
        let Some(known) = self.blocks.get(id) else { return false };
        if !self.rules.is_within_hours(&known.block) {
            self.restarts.remove(id);
            self.surveys.close(known);
            self.urgent.extend(self.silent.take_progress(known));
            self.silent.close(known);
            return self.assign_sweep(id, &[]);
        }

        let turns = known.turns();
        let is_open = search_log::open_sweep(&known.row).is_some();
        let needs_sweep = !is_open && self.needs_sweep(known);
        let shares = if needs_sweep { Vec::new() } else { turns.block_shares(&known.block) };

        let reopened = ranges_where(&shares, |share| share.is_reopened && share.turn.node == self.me);
        if (needs_sweep && turns.sweeper() == self.me) || !reopened.is_empty() {
            let same = self.restarts.get(id).filter(|proposal| proposal.reopened == reopened);
            let sent_at = same.and_then(|proposal| proposal.sent_at);
            self.restarts.insert(id.clone(), Proposal { reopened, sent_at });
        } else {
            self.restarts.remove(id);
        }

        let last_slot = self.rules.last_slot(&known.block, self.leader_time);
        let survey = turns.block_survey(self.me, last_slot, self.rules.surveys);
        let later = survey.and_then(|due| due.not_before).filter(|at| *at > self.leader_time);
        match later {
            Some(at) => self.later_surveys.insert(id.clone(), at),
            None => self.later_surveys.remove(id),
        };
        if needs_sweep {
            self.surveys.close(known);
        } else {
            self.surveys.follow(known, self.me, survey.filter(|_| later.is_none()), &shares);
        }

        match self.rules.surveys.silent_every_ms.filter(|_| !is_open && !needs_sweep) {
            Some(period_ms) => {
                let hours = self.rules.hours.rules_at(Some(known.block.prefix.into())).search_hours();
                self.silent.follow(known, self.me, period_ms, &hours, self.leader_time);
            }
            None => self.silent.close(known),
        }

        self.assign_sweep(id, if is_open { &shares } else { &[] })
    }

    /// Takes this node's part of the `shares` of an open sweep. Returns true if it has left an unfinished sweep.
    fn assign_sweep(&mut self, id: &UnitId, shares: &[RangeShare]) -> bool {
        let Some(known) = self.blocks.get(id) else { return false };
        let settings_index = self.rules.settings_index;
        let is_finished = |share: &RangeShare| known.block.states.get(share.octet).search.is_finished;
        let own = ranges_where(shares, |share| {
            share.turn.node == self.me && !share.is_reopened && !is_finished(share)
        });

        // Such progress would only have to be reopened once it is committed.
        let is_blind = known.turns().is_blind(self.me);
        let void =
            ranges_where(shares, |share| share.is_reopened || (is_blind && share.turn.node != self.me));
        self.sweeps.discard(id, void);

        let begun_at_ms = self.sweeps.started_at_ms(id);
        let is_replaced =
            begun_at_ms.is_some_and(|at_ms| at_ms != known.started_at_ms() || shares.is_empty());
        if is_replaced || own.is_empty() {
            self.urgent.extend(self.sweeps.close(known, settings_index));
        }
        if !own.is_empty() && self.sweeps.follow(known, own, self.surveys.sampled(id)) {
            // The next node would repeat the steps that it does not know of.
            self.urgent.extend(self.sweeps.take_progress(known, settings_index));
        }

        let has_moved = begun_at_ms.is_some() && own.is_empty() && !known.is_divided();
        (is_replaced || has_moved) && !known.row.sweep.as_ref().is_some_and(|sweep| sweep.finished)
    }

    /// Whether a block without an open sweep needs one.
    fn needs_sweep(&self, known: &KnownBlock) -> bool {
        let began_at_ms = search_log::began_at_ms(&known.row);
        let is_scheduled = self.rules.surveys.silent_every_ms.is_none()
            && began_at_ms < self.rules.last_slot(&known.block, self.leader_time).0;
        // The leader's clock was ahead when the sweep began. The next slot would be too late.
        let is_from_future = known.started_at_ms() > self.leader_time.0 + DAY_MS;

        search_log::current_sweep(&known.row).is_none()
            || is_scheduled
            || is_from_future
            || (!known.is_divided() && known.turns().has_better_owner())
    }

    /// Forgets the progress that the rows do not show, so that it is made again. No step may be under way.
    pub fn resume_from_rows(&mut self) {
        for known in self.blocks.values() {
            self.sweeps.close(known, self.rules.settings_index);
            self.surveys.close(known);
            self.silent.close(known);
        }
        self.assign_all();
    }

    /// Whether a sweep or a survey is open.
    pub fn is_searching(&self) -> bool {
        self.sweeps.is_open() || self.surveys.is_open()
    }

    /// Whether one is open that should have the whole packet rate, which the probes between sweeps should not.
    pub fn wants_whole_rate(&self) -> bool {
        self.sweeps.is_open() || self.surveys.has_foreground()
    }

    /// Takes the signs of life in a unit of any node as evidence.
    pub fn learn_from(&mut self, row: &UnitRow) {
        let Some(block) = Block::of(row) else {
            if search_log::is_live(row)
                && let Some(unit) = UnitView::of(row)
            {
                self.add_evidence(unit.prefix);
            }
            return;
        };

        // Behind a firewall that answers for every address, loss makes a few ranges look live.
        let is_crowded = |octet: &u8| block.states.get(*octet).search.life == RangeLife::Crowded;
        let live: Vec<u8> =
            block.rowless().iter().filter(|octet| block.states.get(*octet).is_live()).collect();
        if live.len() < block.rowless().iter().filter(is_crowded).count() {
            return;
        }

        for range in live.into_iter().map(|octet| block.range(octet).network()) {
            self.sweeps.ranges.order.add_icmp_evidence(range);
            self.surveys.ranges.order.add_icmp_evidence(range);
        }
    }

    /// Records that an address or network is in use.
    pub fn add_evidence(&mut self, network: IpNet) {
        self.sweeps.ranges.order.add_evidence(network);
        self.surveys.ranges.order.add_evidence(network);
    }

    /// The reports that are due at once, including those that begin sweeps or reopen ranges. `now` is monotonic.
    pub fn take_restarts(&mut self, now: Millis) -> Vec<BlockReport> {
        let mut reports = self.take_urgent();
        for (id, proposal) in &mut self.restarts {
            if proposal.sent_at.is_none_or(|at| at.has_lasted(SWEEP_RETRY_AFTER_MS, now))
                && let Some(known) = self.blocks.get(id)
            {
                proposal.sent_at = Some(now);
                let mut mark = known.mark(self.rules.settings_index);
                if proposal.reopened.is_empty() {
                    mark.restart = true;
                } else {
                    mark.reopened = proposal.reopened.encode();
                }
                reports.push(known.report(What::Block(mark)));
            }
        }
        reports
    }

    /// Begins the best steps that find more for each packet than the second pass of a live range does.
    pub fn likely_steps(&mut self, packets: u32, second_passes: usize) -> Vec<BlockStep> {
        let mut steps = self.sweeps.likely_steps(packets);
        if self.is_sweeps_turn() {
            if steps.is_empty() {
                steps = self.sweeps.other_steps(packets, second_passes / 2);
            }
            if !steps.is_empty() {
                return self.choose(steps, packets, second_passes);
            }
        }

        steps.extend(self.surveys.likely_steps(packets));
        self.choose(steps, packets, second_passes)
    }

    /// Begins the best steps that are left, of which at most `second_passes` are second passes. Those of silent ranges come last.
    pub fn other_steps(&mut self, packets: u32, second_passes: usize) -> Vec<BlockStep> {
        let mut steps = self.sweeps.other_steps(packets, second_passes);
        steps.extend(self.surveys.next_steps(packets));
        self.choose(steps, packets, second_passes)
    }

    /// A tight schedule would leave a sweep no time, so it gets every other choice.
    fn is_sweeps_turn(&mut self) -> bool {
        std::mem::take(&mut self.was_survey_chosen) && self.sweeps.is_open() && self.surveys.is_scheduled()
    }

    /// Keeps the best of these steps, and gives the others back.
    fn choose(&mut self, mut steps: Vec<BlockStep>, packets: u32, second_passes: usize) -> Vec<BlockStep> {
        steps.sort_by_key(|step| Reverse(step.order.score));

        let mut chosen = Vec::new();
        let mut ranges = BTreeSet::new();
        let mut packets_left = packets;
        let mut passes_left = second_passes;
        for step in steps {
            let passes = usize::from(step.order.before.is_probed());
            if packets_left == 0 || passes > passes_left || !ranges.insert(step.order.range) {
                self.abandon(&step);
                continue;
            }

            packets_left = packets_left.saturating_sub(step.order.packets());
            passes_left -= passes;
            self.was_survey_chosen |= step.kind == StepKind::Survey;
            chosen.push(step);
        }
        chosen
    }

    /// Begins the steps in the silent ranges whose time has come.
    pub fn silent_steps(&mut self) -> Vec<BlockStep> {
        // Sweeps and surveys take the rate only for a while.
        if self.wants_whole_rate() {
            self.silent.congested_since = None;
        }
        self.silent.next_steps(self.leader_time)
    }

    /// Whether the silent ranges have long been due faster than their probes end.
    pub fn is_behind(&self) -> bool {
        self.silent.is_behind(self.leader_time)
    }

    /// Gives back a step that was not carried out in full, or whose silence is in doubt.
    pub fn abandon(&mut self, step: &BlockStep) {
        match step.kind {
            StepKind::Sweep => self.sweeps.ranges.order.abandon(&step.order),
            StepKind::Survey => self.surveys.ranges.order.abandon(&step.order),
            StepKind::Silent => self.silent.abandon(step),
        }
    }

    /// Records the result of a step.
    pub fn finish(&mut self, step: &BlockStep, result: &StepResult) {
        let Some(known) = self.blocks.get(&step.block) else { return self.abandon(step) };
        match step.kind {
            StepKind::Sweep => self.sweeps.finish(step, result),
            StepKind::Survey => self.surveys.finish(known, step, result),
            StepKind::Silent => self.silent.finish(known, step, result),
        }

        if let Some(answered) = step.answered_range(result) {
            let mark = BlockMark { answered: vec![answered], ..known.mark(self.rules.settings_index) };
            self.urgent.push(known.report(What::Block(mark)));
            self.add_evidence(block::range_around(step.order.range).into());
        }
        if result.signs.icmp_hosts > 0 || !result.answered.is_empty() {
            self.record_answer(step);
        }
    }

    fn record_answer(&mut self, step: &BlockStep) {
        self.answering_regions.insert(region_of(step.order.range));
        if let Some(known) = self
            .blocks
            .get_mut(&step.block)
            .filter(|known| known.is_closed && !known.turns().is_blind(self.me))
        {
            known.is_closed = false;
            self.assign(&step.block);
        }
    }

    pub fn take_urgent(&mut self) -> Vec<BlockReport> {
        std::mem::take(&mut self.urgent)
    }

    /// The reports with the progress since the last call. They must be committed after the urgent ones.
    pub fn take_progress(&mut self) -> Vec<BlockReport> {
        let mut reports = Vec::new();
        for known in self.blocks.values() {
            reports.extend(self.sweeps.take_progress(known, self.rules.settings_index));
            reports.extend(self.surveys.take_progress(known));
            reports.extend(self.silent.take_progress(known));
        }
        reports
    }
}

fn region_of(address: Ipv4Addr) -> u32 {
    address.to_bits() >> 16
}

#[cfg(test)]
mod tests;
