//! The steps of a block's search, and the ranges from which a sweep or a survey takes them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use quire_proto::id::UnitId;
use quire_proto::store::AnsweredRange;

use super::KnownBlock;
use crate::discovery::order::{OrderStep, SearchOrder, StepAction};
use crate::network::V4_UNIT_PREFIX_LEN;
use crate::network::block::{self, MIN_BLOCK_PREFIX_LEN, OctetSet};
use crate::network::search_progress::{RangeLife, RangeProgress, RangeSigns};
use crate::store::search_log;

/// The work that a step belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    Sweep,
    Survey,
    Silent,
}

/// Work on one range.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockStep {
    pub kind: StepKind,
    pub order: OrderStep,
    /// The network, whose first and last address are no hosts.
    pub segment: IpNet,
    /// As in `PassMark`.
    pub alternate: bool,
    /// Chooses the communities that take turns. 0 in a first or requested sweep, and one more in each later search.
    pub turn: u64,
    /// It is one of the probes between sweeps, so a second pass sends only one packet to an address.
    pub is_light: bool,
    /// The hosts that are known to need no further probe.
    pub closed: OctetSet,
    pub block: UnitId,
}

/// What a step found.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StepResult {
    pub signs: RangeSigns,
    /// The hosts that answered by SNMP, or as a printer without it.
    pub answered: OctetSet,
    /// The hosts at which ICMP says that nothing listens.
    pub closed: OctetSet,
}

impl BlockStep {
    /// The last octets to probe, before exclusions. Empty for the second pass of a range that has no route. A router
    /// limits its errors, so one may hide a subnet, and only every other sweep trusts it.
    pub fn hosts(&self) -> Vec<u8> {
        let before = self.order.before;
        match self.order.action() {
            StepAction::FirstPass { hosts, .. } => hosts.to_vec(),
            StepAction::SecondPass
                if before.is_unrouted && before.life == RangeLife::Silent && !self.alternate =>
            {
                Vec::new()
            }
            StepAction::SecondPass => (0..=u8::MAX).collect(),
        }
    }

    pub(super) fn octet(&self) -> u8 {
        self.order.range.octets()[2]
    }

    /// The request for a row, if a device has answered.
    pub(super) fn answered_range(&self, result: &StepResult) -> Option<AnsweredRange> {
        if result.answered.is_empty() {
            return None;
        }

        let probed: OctetSet = self.order.after(result.signs).probed_hosts().iter().copied().collect();
        Some(AnsweredRange {
            octet: self.octet().into(),
            sampled: probed.without(result.answered).encode(),
            hosts: result.answered.encode(),
        })
    }
}

/// The ranges of one block that are in the order.
#[derive(Clone, Debug)]
struct OpenBlock {
    id: UnitId,
    segment: Ipv4Net,
    alternate: bool,
    turn: u64,
    ranges: OctetSet,
}

/// Ranges of many blocks in one search order.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenRanges {
    pub(super) order: SearchOrder,
    blocks: BTreeMap<Ipv4Net, OpenBlock>,
    /// The closed hosts of each unfinished range. The next node does not know them, and probes them once more.
    closed: BTreeMap<Ipv4Addr, OctetSet>,
}

impl OpenRanges {
    /// Puts these `ranges` of a block into the order, and returns those that it has taken out. `stored` gives the committed
    /// progress of each.
    pub(super) fn follow(
        &mut self,
        known: &KnownBlock,
        ranges: OctetSet,
        alternate: bool,
        stored: impl Fn(u8) -> RangeProgress,
    ) -> OctetSet {
        let block = &known.block;
        let division = search_log::of(&known.row).division.filter(|division| !division.is_requested);
        let turn = division.map_or(0, |division| division.number.into());
        let open = OpenBlock { id: known.id.clone(), segment: block.segment, alternate, turn, ranges };
        let before = self.blocks.insert(block.prefix, open).map(|open| open.ranges).unwrap_or_default();
        self.end(block.prefix, before.without(ranges));

        for octet in ranges.iter() {
            let range = block.range(octet).network();
            // The former node's last report may come after the grant.
            if !before.contains(octet) || stored(octet).is_ahead_of(self.order.range(range)) {
                self.order.set_range(range, stored(octet));
            }
        }
        before.without(ranges)
    }

    pub(super) fn close(&mut self, prefix: Ipv4Net) {
        if let Some(open) = self.blocks.remove(&prefix) {
            self.end(prefix, open.ranges);
        }
    }

    /// Takes ranges out of the order, unless a block that replaces theirs has them.
    fn end(&mut self, prefix: Ipv4Net, ranges: OctetSet) {
        for range in ranges.iter().map(|octet| block::range_in(prefix, octet).network()) {
            if self.block_with(range).is_none() {
                self.skip(range);
            }
        }
    }

    /// Takes no further step in a range.
    pub(super) fn skip(&mut self, range: Ipv4Addr) {
        self.order.set_range(range, RangeProgress::FINISHED);
        self.closed.remove(&range);
    }

    fn block_with(&self, range: Ipv4Addr) -> Option<&OpenBlock> {
        (MIN_BLOCK_PREFIX_LEN..V4_UNIT_PREFIX_LEN)
            .filter_map(|length| self.blocks.get(&Ipv4Net::new_assert(range, length).trunc()))
            .find(|open| open.ranges.contains(range.octets()[2]))
    }

    pub(super) fn describe(&self, kind: StepKind, steps: Vec<OrderStep>) -> Vec<BlockStep> {
        let describe = |order: OrderStep| {
            let open = self.block_with(order.range)?;
            Some(BlockStep {
                kind,
                order,
                segment: open.segment.into(),
                alternate: open.alternate,
                // A survey goes to the likely ranges, which probably have the nearest printers' community.
                turn: if kind == StepKind::Sweep { open.turn } else { 0 },
                is_light: false,
                closed: self.closed.get(&order.range).copied().unwrap_or_default(),
                block: open.id.clone(),
            })
        };
        steps.into_iter().filter_map(describe).collect()
    }

    /// Records a step, and returns the progress to report. There is none if the step is stale. There is also none if a device
    /// has answered: the range stays open in the block's row, so it is not lost if its request for a row is.
    pub(super) fn finish(&mut self, step: &BlockStep, result: &StepResult) -> Option<RangeProgress> {
        let range = step.order.range;
        if !result.answered.is_empty() {
            self.skip(range);
            return None;
        }

        let before = self.order.range(range);
        self.order.finish(&step.order, result.signs);
        let progress = Some(self.order.range(range)).filter(|progress| *progress != before)?;

        if progress.is_finished {
            self.closed.remove(&range);
        } else if !result.closed.is_empty() {
            let closed = self.closed.entry(range).or_default();
            result.closed.iter().for_each(|host| closed.insert(host));
        }
        Some(progress)
    }
}
