//! Surveys of blocks: the gateways of all ranges, and then only the live and likely ones.
//!
//! A find in one block makes ranges of others likely, so a node's surveys end together. Only the silent gateways are
//! stored: after a restart, the node searches the live ranges again.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use quire_proto::id::UnitId;
use quire_proto::store::SurveyMark;
use quire_proto::store::observation::What;

use super::steps::OpenRanges;
use super::{BlockReport, BlockStep, KnownBlock, StepKind, StepResult};
use crate::discovery::order::OrderStep;
use crate::network::block::{OctetSet, RangeState, RangeStates};
use crate::network::search_progress::{RangeLife, RangeProgress};
use crate::schedule::turns::{DueSurvey, RangeShare, SearchReason, SurveyDepth, ranges_where};
use crate::store::rows::DAY_MS;
use crate::store::search_log;

/// The progress of a survey is reported after this many ranges.
const RANGES_PER_MARK: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SurveyState {
    Running,
    Ended,
    /// The row does not show the end yet.
    Reported,
}

#[derive(Clone, Debug)]
struct OpenSurvey {
    prefix: Ipv4Net,
    due: DueSurvey,
    state: SurveyState,
    /// The ranges whose gateways were silent, and how many of them are not reported.
    sampled: OctetSet,
    unreported: u32,
    live: OctetSet,
    /// Of a sample: how far each range is.
    progress: RangeStates,
}

impl OpenSurvey {
    /// Whether a range that was silent for the sweep has shown this node a sign of life.
    fn has_news(&self, known: &KnownBlock, octet: u8) -> bool {
        let swept = known.block.states.get(octet).search;
        let was_silent = swept.life == RangeLife::Silent && !swept.probed_hosts().is_empty();
        was_silent && self.progress.get(octet).search.life != RangeLife::Silent
    }

    fn is_between_sweeps(&self) -> bool {
        self.due.reason == SearchReason::BetweenSweeps
    }
}

/// The surveys that this node makes.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockSurveys {
    pub(super) ranges: OpenRanges,
    open: BTreeMap<UnitId, OpenSurvey>,
}

impl BlockSurveys {
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn has_foreground(&self) -> bool {
        !self.open.values().all(OpenSurvey::is_between_sweeps)
    }

    fn running(&self) -> impl Iterator<Item = &OpenSurvey> {
        self.open.values().filter(|survey| survey.state == SurveyState::Running)
    }

    /// Whether a survey runs that the schedule or a request will repeat.
    pub(super) fn is_scheduled(&self) -> bool {
        self.running().any(|survey| survey.due.depth == SurveyDepth::Search)
    }

    /// Begins the survey that is due in a block. One that has begun goes on to its end first, unless it is days old: a
    /// range whose silence cannot be confirmed must not hold up the next round.
    pub(super) fn follow(
        &mut self,
        known: &KnownBlock,
        me: u64,
        due: Option<DueSurvey>,
        shares: &[RangeShare],
    ) {
        let is_over = |survey: &OpenSurvey| match survey.state {
            SurveyState::Running => due.is_some_and(|due| due.round_ms > survey.due.round_ms + DAY_MS),
            SurveyState::Ended => false,
            SurveyState::Reported => due != Some(survey.due),
        };
        if self.open.get(&known.id).is_some_and(is_over) || known.turns().node(me).is_none() {
            self.close(known);
        }

        if let Some(due) = due {
            self.open.entry(known.id.clone()).or_insert_with(|| OpenSurvey {
                prefix: known.block.prefix,
                due,
                state: SurveyState::Running,
                sampled: stored_samples(known, me, due),
                unreported: 0,
                live: OctetSet::default(),
                progress: RangeStates::default(),
            });
        }

        let running = self.open.get(&known.id).filter(|survey| survey.state == SurveyState::Running);
        let Some(survey) = running else { return };

        // A sample finds only what the sweep cannot reach, so it leaves out this node's own share.
        let is_sample = survey.due.reason == SearchReason::Sample;
        let is_own =
            |share: &RangeShare| share.turn.node == me && (share.is_reopened || share.former_node.is_none());
        let ranges = ranges_where(shares, |share| !(is_sample && is_own(share)));
        self.ranges.follow(known, ranges, false, |octet| match survey.due.depth {
            _ if !survey.sampled.contains(octet) => RangeProgress::default(),
            SurveyDepth::Search => RangeProgress::SAMPLED,
            SurveyDepth::Answers | SurveyDepth::Gateways | SurveyDepth::Sample => RangeProgress::FINISHED,
        });

        // The other surveys have no weight, because no sweep does their work.
        let mut weights = BTreeMap::new();
        for share in shares {
            let sweeper = share.former_node.filter(|_| !share.is_reopened).unwrap_or(share.turn.node);
            let weight = *weights.entry(sweeper).or_insert_with(|| known.turns().sample_weight(sweeper));
            let weight = match survey.has_news(known, share.octet) {
                true => 1.0,
                false if known.is_closed => 0.0,
                false => weight,
            };
            self.ranges
                .order
                .set_repeat(known.block.range(share.octet).network(), is_sample.then_some(weight));
        }
    }

    /// The first probes that this node's sample has sent to a block's ranges. Its sweep continues from there.
    pub(super) fn sampled(&self, id: &UnitId) -> Option<&RangeStates> {
        self.open.get(id).map(|survey| &survey.progress)
    }

    fn describe(&self, steps: Vec<OrderStep>) -> Vec<BlockStep> {
        let mut steps = self.ranges.describe(StepKind::Survey, steps);
        for step in &mut steps {
            step.is_light = self.open.get(&step.block).is_some_and(OpenSurvey::is_between_sweeps);
        }
        steps
    }

    pub(super) fn close(&mut self, known: &KnownBlock) {
        if let Some(survey) = self.open.remove(&known.id) {
            self.ranges.close(survey.prefix);
        }
    }

    pub(super) fn likely_steps(&mut self, packets: u32) -> Vec<BlockStep> {
        if self.running().next().is_none() {
            return Vec::new();
        }

        let steps = self.ranges.order.survey_steps(true, packets);
        self.describe(steps)
    }

    /// Begins the next steps, or ends the surveys if none is left.
    pub(super) fn next_steps(&mut self, packets: u32) -> Vec<BlockStep> {
        if self.running().next().is_none() {
            return Vec::new();
        }

        let steps = self.ranges.order.survey_steps(false, packets);
        if !self.running().any(|survey| self.ranges.order.is_busy_in(survey.prefix)) {
            for survey in self.open.values_mut().filter(|survey| survey.state == SurveyState::Running) {
                survey.state = SurveyState::Ended;
                self.ranges.close(survey.prefix);
            }
        }
        self.describe(steps)
    }

    pub(super) fn finish(&mut self, known: &KnownBlock, step: &BlockStep, result: &StepResult) {
        let Some(progress) = self.ranges.finish(step, result) else { return };
        let Some(survey) = self.open.get_mut(&step.block) else { return };
        let octet = step.octet();

        if survey.due.reason == SearchReason::Sample && !progress.is_finished {
            survey.progress.set(octet, RangeState { search: progress, ..RangeState::default() });
        }
        if survey.has_news(known, octet) {
            self.ranges.order.set_repeat(step.order.range, None);
        }

        let is_silent = progress.life == RangeLife::Silent;
        if is_silent && !survey.sampled.contains(octet) {
            survey.sampled.insert(octet);
            survey.unreported += 1;
        }
        if progress.life.is_live() {
            survey.live.insert(octet);
        }

        // The sweep gives a range that is live for it the second pass.
        let is_left_to_sweep = !survey.is_between_sweeps()
            && progress.is_probed()
            && known.block.states.get(octet).search.life != RangeLife::Silent;
        if survey.due.depth == SurveyDepth::Sample && (is_silent || is_left_to_sweep) {
            self.ranges.skip(step.order.range);
        }
    }

    pub(super) fn take_progress(&mut self, known: &KnownBlock) -> Option<BlockReport> {
        let survey = self.open.get_mut(&known.id)?;
        let mut mark = SurveyMark { round_ms: survey.due.round_ms, ..SurveyMark::default() };

        match survey.state {
            SurveyState::Running if survey.unreported >= RANGES_PER_MARK && !survey.is_between_sweeps() => {
                survey.unreported = 0;
                mark.sampled = survey.sampled.encode();
            }
            SurveyState::Ended => {
                survey.state = SurveyState::Reported;
                mark.is_search = survey.due.depth == SurveyDepth::Search;
                mark.is_between_sweeps = survey.is_between_sweeps();
                mark.live = survey.live.iter().map(u32::from).collect();
            }
            SurveyState::Running | SurveyState::Reported => return None,
        }
        Some(known.report(What::Survey(mark)))
    }
}

/// The ranges that an interrupted survey need not sample again.
fn stored_samples(known: &KnownBlock, me: u64, due: DueSurvey) -> OctetSet {
    let own = search_log::entry(&known.row, me);
    let is_same_survey = own.round_ms == due.round_ms || due.reason == SearchReason::Sample;
    if is_same_survey { OctetSet::decode(&own.sampled) } else { OctetSet::default() }
}
