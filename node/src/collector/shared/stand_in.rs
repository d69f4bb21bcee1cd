//! Reads of other nodes' printers while this node has no quorum.
//!
//! The units count as this node's own, but under no grant. So it only reads their known devices, its readings are
//! marked as late, and it reports no silence. `health::outage` decides when a node stands in, and `planner::stand_in`
//! for which units.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::clock;
use quire_coordinator::planner::{NodeView, PlanView, Survivors};
use quire_coordinator::schedule::scheduler::Scheduler;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId, UnitId};
use quire_proto::store::{Member, Reader};

use super::context::TaskContext;

/// The units in which this node stands in, and the surviving nodes with which it shares that work.
#[derive(Default)]
pub(crate) struct StandIn {
    survivors: Option<Survivors>,
    pub(crate) units: BTreeSet<UnitId>,
    /// The readers of single printers, where they differ from the grant.
    pub(crate) readers: BTreeMap<UnitId, Vec<Reader>>,
}

impl StandIn {
    /// Starts, updates or ends this node's work as a stand-in. True if its units or printers have changed.
    pub(crate) fn follow_outage(
        &mut self,
        context: &TaskContext,
        scheduler: &mut Scheduler,
    ) -> anyhow::Result<bool> {
        let me = context.host.me().id;
        let every_ms = context.settings.metering.every_ms;
        let survivors = context.host.health().stand_in(me, every_ms, clock::monotonic_millis());
        if survivors == self.survivors {
            return Ok(false);
        }

        let members = rows::members(&context.host.view())?;
        let mut units = BTreeSet::new();
        let mut readers = BTreeMap::new();
        if let Some(survivors) = &survivors
            && let Some(view) = plan_view(context, &members, survivors)?
        {
            units = view.stand_in_units(me, survivors);
            readers = view.stand_in_readers(survivors);
        }

        let shift_ms = if survivors.is_some() { phase_shift_ms(&members, me, every_ms) } else { 0 };
        scheduler.set_phase_shift(shift_ms);

        let has_changed = units != self.units;
        let has_new_readers = readers != self.readers;
        *self = StandIn { survivors, units, readers };
        if !has_changed {
            return Ok(has_new_readers);
        }

        match self.units.len() {
            0 => tracing::info!("this node reads only its own address ranges again"),
            ranges => tracing::warn!(
                ranges,
                "no quorum: this node also reads the printers of other nodes, until a majority of the \
                 voters is back"
            ),
        }
        Ok(true)
    }
}

/// An offset for the times of this node's reads. It differs from every other member's, and from the 0 of the nodes
/// that have a quorum.
fn phase_shift_ms(members: &[Member], me: NodeId, every_ms: u64) -> u64 {
    let rank = members.iter().filter(|member| member.id <= me.0).count() as u64;
    every_ms * rank / (members.len() as u64 + 1)
}

fn plan_view(
    context: &TaskContext,
    members: &[Member],
    survivors: &Survivors,
) -> anyhow::Result<Option<PlanView>> {
    let tables = context.host.view();
    if !context.has_settings {
        return Ok(None);
    }

    let node =
        |member: &Member| NodeView::of(member, survivors.alive.contains(&NodeId(member.id)), Millis(0));
    let view = PlanView::read(&tables, &context.settings, members.iter().map(node).collect(), clock::now())?;
    Ok(Some(view))
}
