//! Sweeps of all addresses of blocks, in the order of `discovery::order`.
//!
//! Invariant: a block is swept only while its row shows the sweep, so every mark names a committed one.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use quire_proto::id::UnitId;
use quire_proto::store::BlockMark;
use quire_proto::store::observation::What;

use super::steps::OpenRanges;
use super::{BlockReport, BlockStep, KnownBlock, StepKind, StepResult};
use crate::discovery::order::OrderStep;
use crate::network::block::{OctetSet, RangeState, RangeStates};

#[derive(Clone, Debug)]
struct OpenSweep {
    prefix: Ipv4Net,
    started_at_ms: u64,
    unreported: Option<RangeStates>,
}

/// The sweeps that this node makes.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockSweeps {
    pub(super) ranges: OpenRanges,
    open: BTreeMap<UnitId, OpenSweep>,
}

impl BlockSweeps {
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn started_at_ms(&self, id: &UnitId) -> Option<u64> {
        self.open.get(id).map(|sweep| sweep.started_at_ms)
    }

    /// Begins or continues this node's `ranges` of the sweep that a block's row shows. True if others have gone to another node.
    pub(super) fn follow(
        &mut self,
        known: &KnownBlock,
        ranges: OctetSet,
        sampled: Option<&RangeStates>,
    ) -> bool {
        let sweep =
            OpenSweep { prefix: known.block.prefix, started_at_ms: known.started_at_ms(), unreported: None };
        self.open.entry(known.id.clone()).or_insert(sweep);

        let passes = known.row.sweep.as_ref().and_then(|sweep| sweep.passes).unwrap_or_default();
        let stored = |octet| known.block.states.get(octet).search;
        let furthest = |octet| match sampled.filter(|_| !passes.alternate) {
            Some(sampled) => known.block.states.get(octet).advanced_to(sampled.get(octet).search).search,
            None => stored(octet),
        };
        let left = self.ranges.follow(known, ranges, passes.alternate, furthest);

        for octet in ranges.iter() {
            self.ranges.order.set_repeat(known.block.range(octet).network(), known.is_closed.then_some(0.0));
        }
        left.iter().any(|octet| known.block.rowless().contains(octet) && !stored(octet).is_finished)
    }

    /// Forgets the unreported progress of these ranges.
    pub(super) fn discard(&mut self, id: &UnitId, ranges: OctetSet) {
        let Some(sweep) = self.open.get_mut(id) else { return };
        if let Some(states) = &mut sweep.unreported {
            ranges.iter().for_each(|octet| states.set(octet, RangeState::default()));
        }
        sweep.unreported.take_if(|states| *states == RangeStates::default());
    }

    /// Leaves a block's sweep, and returns its last report.
    pub(super) fn close(&mut self, known: &KnownBlock, settings_index: u64) -> Option<BlockReport> {
        let report = self.take_progress(known, settings_index);
        self.ranges.close(self.open.remove(&known.id)?.prefix);
        report
    }

    pub(super) fn likely_steps(&mut self, packets: u32) -> Vec<BlockStep> {
        if !self.is_open() {
            return Vec::new();
        }

        let steps = self.ranges.order.likely_steps(packets);
        self.ranges.describe(StepKind::Sweep, steps)
    }

    pub(super) fn other_steps(&mut self, packets: u32, second_passes: usize) -> Vec<BlockStep> {
        if !self.is_open() {
            return Vec::new();
        }

        let mut steps = self.ranges.order.next_steps(packets);
        if steps.is_empty() {
            steps = self.last_steps(second_passes);
        }
        self.ranges.describe(StepKind::Sweep, steps)
    }

    /// The second passes of silent ranges. The oldest sweeps go first, so that those that begin again cannot starve them.
    /// Consecutive steps are in distant blocks.
    fn last_steps(&mut self, count: usize) -> Vec<OrderStep> {
        let mut sweeps = Vec::from_iter(self.open.values());
        sweeps.sort_by_cached_key(|sweep| {
            let is_busy = self.ranges.order.is_busy_in(sweep.prefix);
            (is_busy, sweep.started_at_ms, sweep.prefix.network().to_bits().reverse_bits())
        });

        let mut steps = Vec::new();
        while steps.len() < count && !sweeps.is_empty() {
            sweeps.retain(|sweep| {
                let step =
                    (steps.len() < count).then(|| self.ranges.order.last_step_in(sweep.prefix)).flatten();
                steps.extend(step);
                step.is_some()
            });
        }
        steps
    }

    pub(super) fn finish(&mut self, step: &BlockStep, result: &StepResult) {
        if let Some(search) = self.ranges.finish(step, result)
            && let Some(sweep) = self.open.get_mut(&step.block)
        {
            let state = RangeState { search, ..RangeState::default() };
            sweep.unreported.get_or_insert_default().set(step.octet(), state);
        }
    }

    pub(super) fn take_progress(&mut self, known: &KnownBlock, settings_index: u64) -> Option<BlockReport> {
        let sweep = self.open.get_mut(&known.id)?;
        let states = sweep.unreported.take()?.encode();

        let mark = BlockMark { states, started_at_ms: sweep.started_at_ms, ..known.mark(settings_index) };
        Some(known.report(What::Block(mark)))
    }
}
