//! One node's sweep of its blocks: when each begins, which addresses are probed next, and what the node reports.
//!
//! The search only looks for answers, in the order of `discovery::order`. A range in which a device answers gets a row, and the
//! `scheduler` sweeps the rest of it. The caller passes in the rows of all units, sends the [`BlockStep`]s, and reports the
//! marks.
//!
//! Invariant: a block is searched only while its row shows the sweep, so every mark names a committed one. The node's own
//! progress is at most one report ahead of the row.
//!
//! Memory: about 2 KB a block, and 64 bytes for each unfinished range in which a port is closed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use quire_proto::id::{Epoch, Millis, UnitId};
use quire_proto::store::{AnsweredRange, BlockMark, SweepMark, UnitRow};

use super::scheduler::SWEEP_RETRY_AFTER_MS;
use crate::calendar::Schedule;
use crate::discovery::order::{OrderStep, SearchOrder, StepAction};
use crate::network::block::{self, Block, OctetSet, RangeState, RangeStates};
use crate::network::search_progress::{SubnetLife, SubnetProgress, SubnetSigns};
use crate::store::rows::DAY_MS;

/// Work on one range.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockStep {
    pub order: OrderStep,
    /// The network, whose first and last address are no hosts.
    pub segment: IpNet,
    /// As in `PassMark`.
    pub alternate: bool,
    /// The hosts that are known to need no further probe.
    pub closed: OctetSet,
    pub block: UnitId,
}

/// What a step found.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StepResult {
    pub signs: SubnetSigns,
    /// The hosts that answered by SNMP, or as a printer without it.
    pub answered: OctetSet,
    /// The hosts at which ICMP says that nothing listens.
    pub closed: OctetSet,
}

/// A block of this node.
#[derive(Clone, Debug)]
struct OwnedBlock {
    block: Block,
    epoch: Epoch,
    sweep: Option<SweepMark>,
    asked_at_ms: u64,
    /// When the next sweep is due by the schedule.
    next_slot: Option<Millis>,
    /// The ranges that the search has taken from the row.
    searched: OctetSet,
    /// The monotonic time at which this node asked to replace `sweep`.
    restart_sent_at: Option<Millis>,
    /// What is not reported yet.
    progress: Option<RangeStates>,
    answered: Vec<AnsweredRange>,
}

impl OwnedBlock {
    /// Whether the row's sweep is the one to work on.
    fn is_open(&self) -> bool {
        self.sweep.as_ref().is_some_and(|sweep| !sweep.finished && self.asked_at_ms <= sweep.started_at_ms)
    }

    fn needs_restart(&self, leader_time: Millis) -> bool {
        let Some(sweep) = self.sweep.as_ref().filter(|sweep| sweep.finished) else {
            return !self.is_open();
        };

        // The leader's clock was ahead when the sweep began. The next slot would be too late.
        let is_from_future = sweep.started_at_ms > leader_time.0 + DAY_MS;
        is_from_future
            || self.asked_at_ms > sweep.started_at_ms
            || self.next_slot.is_some_and(|slot| slot <= leader_time)
    }

    fn mark(&self, settings_index: u64) -> BlockMark {
        let started_at_ms = self.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms);
        BlockMark { started_at_ms, settings_index, ..BlockMark::default() }
    }
}

/// A mark, and the grant under which it is made.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockReport {
    pub block: UnitId,
    pub epoch: Epoch,
    pub mark: BlockMark,
}

/// The search of one node.
#[derive(Clone, Debug, Default)]
pub struct BlockSearch {
    blocks: BTreeMap<UnitId, OwnedBlock>,
    /// The id of each block, by its first address.
    ids: BTreeMap<Ipv4Addr, UnitId>,
    order: SearchOrder,
    settings_index: u64,
    /// The closed hosts of each unfinished range. A new owner does not know them, and probes them once more.
    closed: BTreeMap<Ipv4Addr, OctetSet>,
}

impl BlockSearch {
    /// Sets the schedule, and the settings under which sweeps run. An open sweep goes on: settings with which it could find
    /// more request a new one.
    pub fn set_settings(&mut self, schedule: &Schedule, settings_index: u64) {
        self.settings_index = settings_index;
        for owned in self.blocks.values_mut() {
            owned.next_slot =
                owned.sweep.as_ref().map(|sweep| schedule.next_slot(Millis(sweep.started_at_ms)));
        }
    }

    /// Adds or updates a block of this node. Returns true if steps under way may belong to a sweep that is replaced.
    pub fn set_block(&mut self, id: &UnitId, row: &UnitRow, schedule: &Schedule) -> bool {
        let Some(block) = Block::of(row) else { return false };
        self.ids.insert(block.prefix.network(), id.clone());
        let owned = self.blocks.entry(id.clone()).or_insert_with(|| OwnedBlock {
            block: block.clone(),
            epoch: Epoch(row.epoch),
            sweep: None,
            asked_at_ms: 0,
            next_slot: None,
            searched: OctetSet::default(),
            restart_sent_at: None,
            progress: None,
            answered: Vec::new(),
        });

        let started_at = |sweep: &Option<SweepMark>| sweep.as_ref().map(|sweep| sweep.started_at_ms);
        let is_new_sweep = started_at(&owned.sweep) != started_at(&row.sweep);
        if is_new_sweep {
            owned.next_slot = started_at(&row.sweep).map(|at_ms| schedule.next_slot(Millis(at_ms)));
            owned.progress = None;
            owned.answered.clear();
        }
        if is_new_sweep || owned.epoch != Epoch(row.epoch) {
            owned.restart_sent_at = None;
        }

        owned.block = block;
        owned.epoch = Epoch(row.epoch);
        owned.sweep.clone_from(&row.sweep);
        owned.asked_at_ms = row.asked_at_ms;

        let is_open = owned.is_open();
        let is_finished = row.sweep.as_ref().is_some_and(|sweep| sweep.finished);
        let is_replaced = !owned.searched.is_empty() && (is_new_sweep || (!is_open && !is_finished));
        let wanted = if is_open { owned.block.rowless() } else { OctetSet::default() };
        let ended = if is_new_sweep { owned.searched } else { owned.searched.without(wanted) };
        stop_search(&mut self.order, &mut self.closed, owned, ended);

        for octet in wanted.iter() {
            let subnet = owned.block.range(octet).network();
            let stored = owned.block.states.get(octet).search;
            // The former owner's last report may come after the grant.
            if !owned.searched.contains(octet) || stored.is_ahead_of(self.order.subnet(subnet)) {
                self.order.set_subnet(subnet, stored);
            }
        }
        owned.searched = wanted;
        is_replaced
    }

    /// Forgets the progress that the rows do not show, so that it is made again. That ends a sweep whose report was lost.
    pub fn resume_from_rows(&mut self) {
        for owned in self.blocks.values() {
            for octet in owned.searched.iter() {
                self.order
                    .set_subnet(owned.block.range(octet).network(), owned.block.states.get(octet).search);
            }
        }
    }

    /// Forgets a block. Call [`Self::take_progress`] first.
    pub fn remove_block(&mut self, id: &UnitId) {
        let Some(mut owned) = self.blocks.remove(id) else { return };
        self.ids.retain(|_, other| other != id);

        let searched = owned.searched;
        stop_search(&mut self.order, &mut self.closed, &mut owned, searched);
    }

    pub fn blocks(&self) -> impl Iterator<Item = (&UnitId, &Block)> {
        self.blocks.iter().map(|(id, owned)| (id, &owned.block))
    }

    pub fn owns(&self, id: &UnitId) -> bool {
        self.blocks.contains_key(id)
    }

    /// Whether some block's sweep is open.
    pub fn is_searching(&self) -> bool {
        self.blocks.values().any(|owned| !owned.searched.is_empty())
    }

    /// Takes the signs of life in a unit of any node as evidence.
    pub fn learn_from(&mut self, row: &UnitRow) {
        let Some(block) = Block::of(row) else {
            let sweep = row.sweep.as_ref();
            let is_live = sweep.is_some_and(|sweep| {
                sweep.responders > 0 || sweep.passes.is_some_and(|passes| passes.populated)
            });
            if (is_live || row.devices > 0)
                && let Ok(prefix) = row.prefix.parse()
            {
                self.order.add_evidence(prefix);
            }
            return;
        };

        // Behind a firewall that answers for every address, loss makes a few ranges look live.
        let is_crowded = |octet: &u8| block.states.get(*octet).search.life == SubnetLife::Crowded;
        let live: Vec<u8> =
            block.rowless().iter().filter(|octet| block.states.get(*octet).is_live()).collect();
        if live.len() >= block.rowless().iter().filter(is_crowded).count() {
            live.into_iter().for_each(|octet| self.order.add_icmp_evidence(block.range(octet).network()));
        }
    }

    /// Records that an address or network is in use.
    pub fn add_evidence(&mut self, network: IpNet) {
        self.order.add_evidence(network);
    }

    /// The marks that begin the sweeps that are due. Sweeps follow the leader's clock, and `now` is monotonic.
    pub fn take_restarts(&mut self, leader_time: Millis, now: Millis) -> Vec<BlockReport> {
        let mut reports = Vec::new();
        for (id, owned) in &mut self.blocks {
            let is_waiting =
                owned.restart_sent_at.is_some_and(|at| !at.has_lasted(SWEEP_RETRY_AFTER_MS, now));
            if !is_waiting && owned.needs_restart(leader_time) {
                owned.restart_sent_at = Some(now);
                let mark = BlockMark { restart: true, ..owned.mark(self.settings_index) };
                reports.push(BlockReport { block: id.clone(), epoch: owned.epoch, mark });
            }
        }
        reports
    }

    /// Begins the steps that find more for each packet than the second pass of a live range does.
    pub fn likely_steps(&mut self, packets: u32) -> Vec<BlockStep> {
        let steps = self.order.likely_steps(packets);
        self.describe(steps)
    }

    /// Begins the best steps that are left. The second passes of silent ranges come last, at most `second_passes` of them.
    pub fn other_steps(&mut self, packets: u32, second_passes: usize) -> Vec<BlockStep> {
        let mut steps = self.order.next_steps(packets);
        if steps.is_empty() {
            // Each call gives one step.
            steps.extend((0..second_passes).map_while(|_| self.order.last_steps(1).pop()));
        }
        self.describe(steps)
    }

    fn describe(&self, steps: Vec<OrderStep>) -> Vec<BlockStep> {
        let describe = |order: OrderStep| {
            let (_, id) = self.ids.range(..=order.subnet).next_back()?;
            let owned = self.blocks.get(id)?;
            Some(BlockStep {
                order,
                segment: owned.block.segment.into(),
                alternate: owned.sweep.as_ref()?.passes?.alternate,
                closed: self.closed.get(&order.subnet).copied().unwrap_or_default(),
                block: id.clone(),
            })
        };
        steps.into_iter().filter_map(describe).collect()
    }

    /// Gives back a step that was not carried out in full.
    pub fn abandon(&mut self, step: &BlockStep) {
        self.order.abandon(&step.order);
    }

    /// Records the result of a step. Returns true if its range needs a row, which should be reported at once.
    pub fn finish(&mut self, step: &BlockStep, result: &StepResult) -> bool {
        let subnet = step.order.subnet;
        let octet = subnet.octets()[2];
        let Some(owned) = self.blocks.get_mut(&step.block).filter(|owned| owned.searched.contains(octet))
        else {
            return false;
        };

        self.order.finish(&step.order, result.signs);
        let search = self.order.subnet(subnet);
        if !result.answered.is_empty() {
            let mut sampled = OctetSet::default();
            search.probed_hosts().iter().for_each(|host| sampled.insert(*host));
            let sampled = sampled.without(result.answered).encode();
            owned.answered.push(AnsweredRange { octet: octet.into(), sampled });

            // The range stays open in the block's row, so it is not lost if the mark is.
            self.order.set_subnet(subnet, SubnetProgress::FINISHED);
            self.order.add_evidence(block::range_around(subnet).into());
            return true;
        }

        if search.is_finished {
            self.closed.remove(&subnet);
        } else if !result.closed.is_empty() {
            let closed = self.closed.entry(subnet).or_default();
            result.closed.iter().for_each(|host| closed.insert(host));
        }
        owned.progress.get_or_insert_default().set(octet, RangeState { search, ..RangeState::default() });
        false
    }

    /// The marks with the progress since the last call. With `only_answers`, only those that ask for a row.
    pub fn take_progress(&mut self, only_answers: bool) -> Vec<BlockReport> {
        let has_news =
            |owned: &OwnedBlock| !owned.answered.is_empty() || (!only_answers && owned.progress.is_some());

        let mut reports = Vec::new();
        for (id, owned) in self.blocks.iter_mut().filter(|(_, owned)| has_news(owned)) {
            let states = owned.progress.take().unwrap_or_default().encode();
            let mark = BlockMark {
                states,
                answered: std::mem::take(&mut owned.answered),
                ..owned.mark(self.settings_index)
            };
            reports.push(BlockReport { block: id.clone(), epoch: owned.epoch, mark });
        }
        reports
    }
}

impl BlockStep {
    /// The last octets to probe, before exclusions. Empty for the second pass of a range that has no route. A router
    /// limits its errors, so one may hide a subnet, and only every other sweep trusts it.
    pub fn hosts(&self) -> Vec<u8> {
        let before = self.order.before;
        match self.order.action() {
            StepAction::FirstPass { hosts, .. } => hosts.to_vec(),
            StepAction::SecondPass
                if before.is_unrouted && before.life == SubnetLife::Silent && !self.alternate =>
            {
                Vec::new()
            }
            StepAction::SecondPass => (0..=u8::MAX).collect(),
        }
    }
}

/// Takes ranges of a block out of the search.
fn stop_search(
    order: &mut SearchOrder,
    closed: &mut BTreeMap<Ipv4Addr, OctetSet>,
    owned: &mut OwnedBlock,
    ranges: OctetSet,
) {
    for octet in ranges.iter() {
        let subnet = owned.block.range(octet).network();
        order.set_subnet(subnet, SubnetProgress::FINISHED);
        closed.remove(&subnet);
    }
    owned.searched = owned.searched.without(ranges);
}
