//! The paced search of swept blocks: each range gets both passes once in `silent_every`.
//!
//! Each range has a fixed *slot* in the period (`block::next_slot_ms`). The nodes take turns by period.
//!
//! Invariant: a block stores the time through which all its slots were served, so an outage delays ranges but skips none.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use quire_proto::id::{Millis, UnitId, fnv1a};
use quire_proto::store::SurveyMark;
use quire_proto::store::observation::What;

use super::{BlockReport, BlockStep, KnownBlock, StepKind, StepResult};
use crate::calendar::hours::WorkingHours;
use crate::discovery::order::OrderStep;
use crate::network::block::{self, OctetSet};
use crate::network::search_progress::RangeProgress;
use crate::raft::deadlines::MAX_RENEWAL_GAP_MS;
use crate::store::rows::{CLOCK_TOLERANCE_MS, DAY_MS};
use crate::store::unit_view::BlockLog;

/// A slot that is older counts as missed. The leader's time advances with each renewal of its claim.
const LATE_AFTER_MS: u64 = MAX_RENEWAL_GAP_MS + 5_000;
/// Missed slots are served at this percentage of the pace that covers the period in its search hours.
const CATCH_UP_PERCENT: u64 = 125;
const WEEK_MS: u64 = 7 * DAY_MS;
/// The most ranges under way. Further ones wait, and count as missed.
const MAX_RUNNING: usize = 32;
/// The search is behind if ranges have waited for that reason for this long.
const BEHIND_AFTER_MS: u64 = 3_600_000;

#[derive(Clone, Debug)]
struct PacedBlock {
    id: UnitId,
    prefix: Ipv4Net,
    segment: Ipv4Net,
    ranges: OctetSet,
    period_ms: u64,
    /// The part of a period that lies within the search hours.
    open_ms: u64,
    /// This node's place among those that take turns, and their number.
    turn: u64,
    turns: u64,
    /// The latest slot that has begun.
    begun_ms: u64,
    /// A range has ended, and the row may not show that.
    has_news: bool,
    /// The ranges under way, by slot.
    running: BTreeMap<u64, u8>,
    /// The next slot and its range, if they are this node's.
    next: Option<(u64, u8)>,
    /// The ranges with a sign of life that are not reported.
    live: Vec<u32>,
}

impl PacedBlock {
    /// A range's first slot after `begun_ms`.
    fn slot_of(&self, octet: u8) -> u64 {
        block::next_slot_ms(block::range_in(self.prefix, octet), self.period_ms, self.begun_ms)
    }

    fn find_next(&mut self) {
        let shift = fnv1a(self.id.as_str().bytes()) % self.turns;
        let next = self.ranges.iter().map(|octet| (self.slot_of(octet), octet)).min();
        self.next = next.filter(|(slot, _)| (slot / self.period_ms + shift) % self.turns == self.turn);
    }

    /// Begins the next slot, unless its range is still busy with that of the previous period.
    fn begin(&mut self) -> Option<BlockStep> {
        let (slot, octet) =
            self.next.filter(|(_, octet)| !self.running.values().any(|busy| busy == octet))?;
        self.running.insert(slot, octet);
        self.begun_ms = slot;
        self.find_next();

        // Each node alternates the order of its probes, and neighbours in the rotation differ.
        let own_periods = slot / self.period_ms / self.turns;
        Some(BlockStep {
            kind: StepKind::Silent,
            order: OrderStep::whole_pass(
                block::range_in(self.prefix, octet).network(),
                RangeProgress::default(),
            ),
            segment: self.segment.into(),
            alternate: (own_periods + self.turn) % 2 == 1,
            turn: slot / self.period_ms,
            is_light: false,
            closed: OctetSet::default(),
            block: self.id.clone(),
        })
    }
}

/// The paced search of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct SilentRanges {
    blocks: BTreeMap<Ipv4Net, PacedBlock>,
    /// The next slot of each block in which it is this node's turn, and the block's number of ranges.
    queue: BTreeMap<(u64, Ipv4Net), u32>,
    /// Second passes, and abandoned steps. At most one for each range under way.
    ready: Vec<BlockStep>,
    /// The earliest time for a missed slot.
    catch_up_at_ms: u64,
    /// Since when ranges wait for [`MAX_RUNNING`].
    pub(super) congested_since: Option<Millis>,
}

impl SilentRanges {
    pub(super) fn follow(
        &mut self,
        known: &KnownBlock,
        me: u64,
        period_ms: u64,
        hours: &WorkingHours,
        now: Millis,
    ) {
        let rotation = known.turns().rotation();
        let stored_ms = known.unit().as_block().and_then(BlockLog::silent_until_ms);
        let turn = rotation.iter().position(|node| *node == me);
        let Some((turn, stored_ms)) = turn.zip(stored_ms) else { return self.close(known) };

        self.catch_up_at_ms = self.catch_up_at_ms.min(now.0 + period_ms);
        let served_ms = near_now(stored_ms, period_ms, now);
        let open_share = hours.working_ms(WEEK_MS, now) as f64 / WEEK_MS as f64;
        let mut paced = PacedBlock {
            id: known.id.clone(),
            prefix: known.block.prefix,
            segment: known.block.segment,
            ranges: known.block.rowless(),
            period_ms,
            open_ms: (period_ms as f64 * open_share) as u64,
            turn: turn as u64,
            turns: rotation.len() as u64,
            begun_ms: served_ms,
            has_news: false,
            running: BTreeMap::new(),
            next: None,
            live: Vec::new(),
        };

        let is_valid =
            |old: &PacedBlock| old.period_ms == period_ms && old.begun_ms <= now.0 + CLOCK_TOLERANCE_MS;
        if let Some(old) = self.remove(paced.prefix).filter(is_valid) {
            paced.begun_ms = served_ms.max(old.begun_ms);
            paced.has_news = old.has_news || (old.running.is_empty() && old.begun_ms > served_ms);
            paced.running = old.running;
            paced.live = old.live;
        }
        paced.find_next();
        self.insert(paced);
    }

    pub(super) fn close(&mut self, known: &KnownBlock) {
        self.remove(known.block.prefix);
        self.ready.retain(|step| step.block != known.id);
    }

    fn remove(&mut self, prefix: Ipv4Net) -> Option<PacedBlock> {
        let paced = self.blocks.remove(&prefix)?;
        if let Some((slot, _)) = paced.next {
            self.queue.remove(&(slot, prefix));
        }
        Some(paced)
    }

    fn insert(&mut self, paced: PacedBlock) {
        if let Some((slot, _)) = paced.next {
            self.queue.insert((slot, paced.prefix), paced.ranges.len());
        }
        self.blocks.insert(paced.prefix, paced);
    }

    fn running_ranges(&self) -> usize {
        self.blocks.values().map(|paced| paced.running.len()).sum()
    }

    pub(super) fn is_behind(&self, now: Millis) -> bool {
        self.congested_since.is_some_and(|since| now.0 >= since.0 + BEHIND_AFTER_MS)
    }

    pub(super) fn next_steps(&mut self, now: Millis) -> Vec<BlockStep> {
        let mut steps = std::mem::take(&mut self.ready);
        let late_ms = now.0.saturating_sub(LATE_AFTER_MS);

        let mut busy = BTreeSet::new();
        loop {
            let from_ms = if self.catch_up_at_ms <= now.0 { 0 } else { late_ms };
            let mut due = self.queue.range((from_ms, Ipv4Net::default())..(now.0 + 1, Ipv4Net::default()));
            let Some((&(_, prefix), _)) = due.find(|((_, prefix), _)| !busy.contains(prefix)) else { break };
            if self.running_ranges() >= MAX_RUNNING {
                // Short search hours are meant to be crowded.
                let is_always_open =
                    |paced: &PacedBlock| paced.running.is_empty() || paced.open_ms == paced.period_ms;
                if self.blocks.values().all(is_always_open) {
                    self.congested_since.get_or_insert(now);
                }
                break;
            }

            let own_ranges = u64::from(self.queue.values().sum::<u32>());
            let Some(mut paced) = self.remove(prefix) else { break };
            if let Some(step) = paced.begin() {
                let pause_ms = paced.open_ms * 100 / CATCH_UP_PERCENT / own_ranges;
                self.catch_up_at_ms = self.catch_up_at_ms.clamp(late_ms, now.0 + 4 * pause_ms) + pause_ms;
                steps.push(step);
            } else {
                busy.insert(prefix);
            }
            self.insert(paced);
        }

        if self.congested_since.is_some() && self.running_ranges() <= MAX_RUNNING / 8 {
            self.congested_since = None;
        }
        steps
    }

    pub(super) fn abandon(&mut self, step: &BlockStep) {
        if self.blocks.values().any(|paced| paced.id == step.block) {
            self.ready.push(step.clone());
        }
    }

    pub(super) fn finish(&mut self, known: &KnownBlock, step: &BlockStep, result: &StepResult) {
        let Some(paced) = self.blocks.get_mut(&known.block.prefix) else { return };
        let progress = step.order.after(result.signs);
        if !progress.is_finished && result.answered.is_empty() {
            let order = OrderStep::whole_pass(step.order.range, progress);
            return self.ready.push(BlockStep { order, closed: result.closed, ..step.clone() });
        }

        paced.has_news = true;
        paced.running.retain(|_, octet| *octet != step.octet());
        if progress.life.is_live() {
            paced.live.push(step.octet().into());
        }
    }

    pub(super) fn take_progress(&mut self, known: &KnownBlock) -> Option<BlockReport> {
        let paced = self.blocks.get_mut(&known.block.prefix)?;
        if !std::mem::take(&mut paced.has_news) {
            return None;
        }

        let silent_until_ms = paced.running.keys().next().map_or(paced.begun_ms, |slot| slot - 1);
        let live = std::mem::take(&mut paced.live);
        let mark =
            SurveyMark { silent_until_ms, silent_every_ms: paced.period_ms, live, ..SurveyMark::default() };
        Some(known.report(What::Survey(mark)))
    }
}

/// Moves a time by whole periods, which keeps its place among the slots, until it is in the last two. That bounds the
/// backlog after a long outage, and the wait after a wrong clock.
fn near_now(time_ms: u64, period_ms: u64, now: Millis) -> u64 {
    if time_ms > now.0 + CLOCK_TOLERANCE_MS {
        return time_ms.saturating_sub((time_ms - now.0).next_multiple_of(period_ms));
    }
    time_ms + now.0.saturating_sub(time_ms + period_ms) / period_ms * period_ms
}
