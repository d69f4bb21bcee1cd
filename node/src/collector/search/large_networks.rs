//! The searches of blocks: one for each large network with a `rate` of its own, and one for all others.
//!
//! A search sends the probes of many blocks in one batch, and bounds its batches. In a common one, a slow network would hold the
//! others up.

use std::collections::BTreeMap;

use anyhow::Context as _;
use futures::FutureExt as _;
use quire_coordinator::network::block;
use quire_coordinator::schedule::turns::UnitTurns;
use quire_coordinator::settings::NetworkRate;
use quire_proto::id::{NodeId, UnitId};
use quire_proto::store::{Meta, UnitRow};

use super::RunningSweeps;
use super::blocks::BlockWork;
use crate::collector::shared::workload::Workload;

pub(super) struct LargeNetworks {
    fast: BlockWork,
    slow: BTreeMap<NetworkRate, BlockWork>,
}

impl LargeNetworks {
    pub(super) fn new(me: NodeId) -> LargeNetworks {
        LargeNetworks { fast: BlockWork::new(me), slow: BTreeMap::new() }
    }

    /// The search of the networks without a rate of their own. Like the others, it knows all blocks that this node owns.
    pub(super) fn fast(&self) -> &BlockWork {
        &self.fast
    }

    fn each(&mut self) -> impl Iterator<Item = &mut BlockWork> {
        std::iter::once(&mut self.fast).chain(self.slow.values_mut())
    }

    /// Gives each slow network of new settings its search. The caller then follows the turns of all blocks again.
    pub(super) fn follow_rates(&mut self, work: &Workload) {
        let mut former = std::mem::take(&mut self.slow);
        let segments = work.context.settings.discovery.segments.iter();
        for segment in segments.filter(|segment| block::block_length(segment.prefix).is_some()) {
            let Some(rate) = work.hours.rules_at(Some(segment.prefix)).rate else { continue };
            let search = || {
                former.remove(&rate).unwrap_or_else(|| self.fast.for_slow_network(work.host.me().id, rate))
            };
            self.slow.entry(rate).or_insert_with(search);
        }

        former.values_mut().for_each(|search| search.report_blocks(work));
    }

    pub(super) fn follow_turns(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        let rate = work.network_rate(id).filter(|rate| self.slow.contains_key(rate));
        self.fast.follow_turns(work, id, turns.filter(|_| rate.is_none()));
        for (own_rate, search) in &mut self.slow {
            search.follow_turns(work, id, turns.filter(|_| rate == Some(*own_rate)));
        }
    }

    /// The blocks that this node may search.
    pub(super) fn known(&self) -> impl Iterator<Item = &UnitId> {
        self.fast.known().chain(self.slow.values().flat_map(BlockWork::known))
    }

    /// Waits until a task has ended. Cancel safe.
    pub(super) async fn wait(&mut self) {
        futures::future::select_all(self.each().map(|search| search.tasks.wait().boxed())).await;
    }

    pub(super) fn finish_tasks(&mut self, work: &Workload) -> anyhow::Result<()> {
        for search in self.each() {
            while let Some(joined) = search.tasks.try_join_next() {
                search.finish_block_steps(work, joined.context("search a large network")?);
            }
        }
        Ok(())
    }

    pub(super) fn search_blocks(
        &mut self,
        work: &mut Workload,
        sweeps: &RunningSweeps,
        line_users: Option<u32>,
    ) {
        self.each().for_each(|search| search.search_blocks(work, sweeps, line_users));
    }

    pub(super) fn follow_block(&mut self, work: &mut Workload, id: &UnitId, row: Option<&UnitRow>) {
        self.each().for_each(|search| search.follow_block(work, id, row));
    }

    pub(super) fn follow_rules(&mut self, work: &Workload, meta: &Meta) {
        self.each().for_each(|search| search.follow_rules(work, meta));
    }

    pub(super) fn follow_hours(&mut self, work: &Workload) {
        self.each().for_each(|search| search.follow_hours(work));
    }

    pub(super) fn learn_from(&mut self, zone: &str, row: &UnitRow) {
        self.each().for_each(|search| search.learn_from(zone, row));
    }

    pub(super) fn report_blocks(&mut self, work: &Workload) {
        self.each().for_each(|search| search.report_blocks(work));
    }

    pub(super) fn interrupt(&mut self) {
        self.each().for_each(BlockWork::interrupt);
    }

    pub(super) fn discard_unreported(&mut self) {
        self.each().for_each(BlockWork::discard_unreported);
    }
}
