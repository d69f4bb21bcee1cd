//! Reads of other nodes' printers while this node has no quorum.
//!
//! The units count as this node's own, but under no grant. So it only reads their known devices, its readings are
//! marked as late, and it reports no silence. `health::outage` decides when a node stands in, and `planner::stand_in`
//! for which units.

use std::collections::BTreeSet;

use quire_cluster::clock;
use quire_coordinator::planner::Survivors;
use quire_coordinator::planner::{NodeView, PlanView};
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_12;
use quire_proto::id::{Millis, NodeId, UnitId};
use quire_proto::store::Member;

use super::Collector;

/// The units in which this node stands in, and the surviving nodes with which it shares that work.
#[derive(Default)]
pub(super) struct StandIn {
    survivors: Option<Survivors>,
    pub(super) units: BTreeSet<UnitId>,
}

impl Collector {
    /// Starts, updates or ends this node's work as a stand-in.
    pub(super) fn follow_outage(&mut self) -> anyhow::Result<()> {
        let me = self.cluster.me().id;
        let every_ms = self.context.settings.metering.every_ms;
        let survivors = self.cluster.health().stand_in(me, every_ms, clock::monotonic_millis());
        if survivors == self.stand_in.survivors {
            return Ok(());
        }

        let members = rows::members(&self.cluster.view())?;
        let units = match &survivors {
            Some(survivors) => self.stand_in_units(&members, survivors)?,
            None => BTreeSet::new(),
        };
        let shift_ms = if survivors.is_some() { phase_shift_ms(&members, me, every_ms) } else { 0 };
        self.scheduler.set_phase_shift(shift_ms);

        let has_changed = units != self.stand_in.units;
        self.stand_in = StandIn { survivors, units };
        if !has_changed {
            return Ok(());
        }

        match self.stand_in.units.len() {
            0 => tracing::info!("this node reads only its own address ranges again"),
            ranges => tracing::warn!(
                ranges,
                "no quorum: this node also reads the printers of other nodes, until a majority of the \
                 voters is back"
            ),
        }
        self.sync_all()
    }

    fn stand_in_units(&self, members: &[Member], survivors: &Survivors) -> anyhow::Result<BTreeSet<UnitId>> {
        let tables = self.cluster.view();
        // An earlier version would mistake the readings of two nodes for a counter reset.
        if !self.has_settings || rows::meta(&tables)?.cluster_version < VERSION_12 {
            return Ok(BTreeSet::new());
        }

        let node =
            |member: &Member| NodeView::of(member, survivors.alive.contains(&NodeId(member.id)), Millis(0));
        let view = PlanView::read(
            &tables,
            &self.context.settings,
            members.iter().map(node).collect(),
            clock::now(),
        )?;
        Ok(view.stand_in_units(self.cluster.me().id, survivors))
    }
}

/// An offset for the times of this node's reads. It differs from every other member's, and from the 0 of the nodes
/// that have a quorum.
fn phase_shift_ms(members: &[Member], me: NodeId, every_ms: u64) -> u64 {
    let rank = members.iter().filter(|member| member.id <= me.0).count() as u64;
    every_ms * rank / (members.len() as u64 + 1)
}
