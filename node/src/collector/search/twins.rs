//! Reads of twins: the printers that this node hears at addresses where the other nodes hear the known ones.
//!
//! The scheduler has no row for them under the unit, so they get the probe of a hint once in each read period. The state
//! machine keeps their readings apart (`quire_coordinator::state::twins`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_cluster::clock;
use quire_coordinator::network::printer_reach;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Millis, NodeId, UnitId};
use quire_proto::store::UnitRow;

use super::sweep::{RunPurpose, UnitProbe};
use crate::collector::shared::workload::{MAX_CONCURRENT_SWEEPS, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

#[derive(Default)]
pub(super) struct TwinReads {
    pub(super) tasks: TaskSet<UnitId>,
    running: BTreeSet<UnitId>,
    /// The ranges in which this node has twins, and when it last began to read them.
    read_at: BTreeMap<UnitId, Option<Millis>>,
}

fn twins_of(row: &UnitRow, node: NodeId) -> BTreeSet<IpAddr> {
    let own = row.twins.iter().find(|twins| twins.node == node.0);
    let hosts = own.and_then(|own| Some(printer_reach::hosts(row.prefix.parse().ok()?, &own.hosts)));
    hosts.into_iter().flatten().collect()
}

impl TwinReads {
    pub(super) fn learn_from(&mut self, me: NodeId, row: &UnitRow) {
        if !twins_of(row, me).is_empty()
            && let Ok(id) = row.unit.parse()
        {
            self.read_at.entry(id).or_default();
        }
    }

    pub(super) fn start_due(&mut self, work: &Workload) -> Result<(), TableError> {
        let metering = &work.context.settings.metering;
        if self.read_at.is_empty() || !work.may_start() {
            return Ok(());
        }

        let now = clock::monotonic_millis();
        let is_due = |(id, at): &(&UnitId, &Option<Millis>)| {
            at.is_none_or(|at| at.has_lasted(metering.every_ms, now))
                && !self.running.contains(*id)
                && work.hours.is_read_time(id.prefix())
        };
        let due = self.read_at.iter().filter(is_due).map(|(id, _)| id.clone());
        let due: Vec<UnitId> = due.take(MAX_CONCURRENT_SWEEPS.saturating_sub(self.running.len())).collect();

        for id in due {
            let row = rows::unit(&work.host.view(), &id)?.unwrap_or_default();
            let twins = twins_of(&row, work.host.me().id);
            if twins.is_empty() {
                self.read_at.remove(&id);
                continue;
            }

            let read = UnitProbe::beside_sweeps(&work.context, row, RunPurpose::Twins(twins))?;
            let context = work.context.clone();
            self.read_at.insert(id.clone(), Some(now));
            self.running.insert(id.clone());
            self.tasks.spawn(async move {
                catch_panic(id.clone(), read.run_hinted(&context)).await;
                id
            });
        }
        Ok(())
    }

    pub(super) fn finish(&mut self, id: &UnitId) {
        self.running.remove(id);
    }

    /// Stops the reads under way. They are made again.
    pub(super) fn interrupt(&mut self) {
        self.tasks = TaskSet::new();
        self.read_at.extend(std::mem::take(&mut self.running).into_iter().map(|id| (id, None)));
    }
}
