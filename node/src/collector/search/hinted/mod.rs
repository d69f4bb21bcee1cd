//! The collector's work between sweeps: it acts on hints, and searches for lost printers.
//!
//! A known printer is read through the scheduler. Any other address gets the probe of a sweep (`sweep::hinted`), with all its
//! limits. Nothing here starts outside the working hours, and probes wait during a pause and outside the search hours.

mod lost;
mod routers;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::clock;
use quire_coordinator::hints::lost::LostPrinters;
use quire_coordinator::hints::{Hint, HintOutcome};
use quire_coordinator::planner::unit_index;
use quire_coordinator::store::ranges;
use quire_coordinator::store::tables::TableError;
use quire_proto::cluster::HintRequest;
use quire_proto::id::{DeviceId, UnitId};
use quire_proto::store::{DeviceRow, FoundBy, UnitRow};
use tokio_util::sync::CancellationToken;

use super::RunningSweeps;
use super::sweep::{RunPurpose, UnitProbe};
use crate::collector::host::{Host, HostTables};
use crate::collector::shared::devices::{candidate_devices, is_excluded, last_facts};
use crate::collector::shared::workload::Workload;
use crate::collector::tasks::{self, TaskSet, catch_panic};
use crate::hints::{count_hint, zone_peers};

pub(crate) use routers::NeighbourWatcher;

/// How long a node that stops tries to pass on its hints.
const PASS_ON_TIMEOUT: Duration = Duration::from_secs(1);

/// The tasks and the state of the work between sweeps.
#[derive(Default)]
pub(super) struct HintedWork {
    pub(super) tasks: TaskSet<HintedResult>,
    /// Stops the probes under way, when the settings or the units change.
    stop: CancellationToken,
    running_range_passes: usize,
    running_name_lookups: usize,
    pub(super) lost: LostPrinters,
}

/// The result of one of [`HintedWork`]'s tasks.
pub(super) enum HintedResult {
    Probed(Vec<(Hint, HintOutcome)>),
    RangePass,
    NameLookup,
}

impl HintedWork {
    /// Stops the probes under way. Their hints return to the queue.
    pub(super) fn interrupt(&mut self) {
        std::mem::take(&mut self.stop).cancel();
    }

    /// Starts the probes and range passes that are due.
    pub(super) fn start_hinted(
        &mut self,
        work: &mut Workload,
        sweeps: &RunningSweeps,
    ) -> Result<(), TableError> {
        if !work.may_start()
            || !work.context.settings.is_read_time_anywhere(&work.host.me().zone, clock::now())
        {
            return Ok(());
        }

        self.act_on_hints(work, sweeps)?;
        self.start_range_pass(work, sweeps)
    }

    pub(super) fn finish_hinted(&mut self, work: &Workload, result: HintedResult) {
        match result {
            HintedResult::Probed(outcomes) => {
                outcomes.into_iter().for_each(|(hint, outcome)| finish_hint(work, hint, outcome));
            }
            HintedResult::RangePass => self.running_range_passes -= 1,
            HintedResult::NameLookup => self.running_name_lookups -= 1,
        }
    }

    fn act_on_hints(&mut self, work: &mut Workload, sweeps: &RunningSweeps) -> Result<(), TableError> {
        let due: Vec<Hint> = {
            let mut queue = work.host.hints().queue();
            std::iter::from_fn(|| queue.poll(work.context.snmp.interval(), clock::monotonic_millis()))
                .collect()
        };
        if due.is_empty() {
            return Ok(());
        }

        let tables = work.host.view();
        let mut probes: BTreeMap<UnitId, Vec<Hint>> = BTreeMap::new();
        for hint in due {
            let as_reader = || work.readers.unit_at(work.host.me().id, hint.ip);
            let Some(unit) = work.unit_index.unit_at(hint.ip).or_else(as_reader) else {
                redirect_hint(work, &tables, hint)?;
                continue;
            };

            if is_excluded(hint.ip, &work.context.settings.discovery.exclude) {
                finish_hint(work, hint, HintOutcome::NoPrinter);
            } else if !work.hours.is_read_time(unit.prefix()) {
                postpone_hint(work, hint);
            } else if read_known_printers(work, &tables, &unit, hint)? {
                finish_hint(work, hint, HintOutcome::Printer);
            } else if !work.hours.is_open(Some(hint.ip.into())) {
                postpone_hint(work, hint);
            } else if !work.is_paused() && may_probe(work, sweeps, &unit) {
                probes.entry(unit).or_default().push(hint);
            } else {
                finish_hint(work, hint, HintOutcome::Deferred);
            }
        }

        probes.into_iter().try_for_each(|(unit, hints)| self.start_probe(work, &tables, &unit, hints))
    }

    fn start_probe(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        unit: &UnitId,
        hints: Vec<Hint>,
    ) -> Result<(), TableError> {
        let sources: BTreeMap<IpAddr, FoundBy> = hints.iter().map(|hint| (hint.ip, hint.source)).collect();
        let probe = self.hinted_probe(work, tables, unit, RunPurpose::Addresses(sources))?;

        self.tasks.spawn(async move {
            let outcomes = probe.await;
            let outcome = |hint: &Hint| match &outcomes {
                Some(outcomes) => outcomes.get(&hint.ip).copied().unwrap_or(HintOutcome::NoPrinter),
                None => HintOutcome::Deferred,
            };
            HintedResult::Probed(hints.iter().map(|hint| (*hint, outcome(hint))).collect())
        });
        Ok(())
    }

    /// Prepares a probe in one of this node's units. The future returns `None` if the probe was stopped.
    fn hinted_probe(
        &self,
        work: &Workload,
        tables: &HostTables,
        unit: &UnitId,
        purpose: RunPurpose,
    ) -> Result<impl Future<Output = Option<BTreeMap<IpAddr, HintOutcome>>> + use<>, TableError> {
        // The tables may have attempts with SNMPv3 users that the last sync has not seen.
        let row: UnitRow = ranges::unit(tables, unit)?.unwrap_or_default();
        let sweep = UnitProbe::beside_sweeps(&work.context, row, purpose)?;
        let context = work.context.clone();
        let stop = self.stop.clone();
        let unit = unit.clone();

        Ok(async move {
            let result = stop.run_until_cancelled(catch_panic(unit, sweep.run_hinted(&context))).await;
            result.map(Option::unwrap_or_default)
        })
    }
}

/// Sends the unfinished hints of a node that stops to the others, which deliver them to its successor.
pub(super) async fn pass_on_hints(host: &Host) -> Result<(), TableError> {
    let hints = Vec::from_iter(host.hints().queue().announced().iter().map(Hint::encode));
    if hints.is_empty() {
        return Ok(());
    }

    let request = HintRequest { hints, ..HintRequest::default() };
    let peers = zone_peers(host.me(), &host.view())?;
    let sends =
        futures::future::join_all(peers.into_iter().map(|peer| host.send_hints(peer, request.clone())));
    tasks::timeout(PASS_ON_TIMEOUT, sends).await;
    Ok(())
}

/// Whether a router only confirms that an answering printer is where it was.
fn confirms_known_address(device: &DeviceRow, hint: Hint) -> bool {
    hint.source == FoundBy::Router
        && device.misses == 0
        && last_facts(device).mac.is_none_or(|mac| Some(mac) == hint.mac)
}

/// Handles a hint outside this node's units. It waits if its unit is moving here, and otherwise goes to the owner.
fn redirect_hint(work: &Workload, tables: &HostTables, hint: Hint) -> Result<(), TableError> {
    let me = work.host.me();
    if unit_index::units_around(tables, &me.zone, hint.ip)?.iter().any(|unit| unit.node == me.id.0) {
        finish_hint(work, hint, HintOutcome::Deferred);
    } else {
        work.host.hints().queue().give_up(hint);
        work.host.hints().learn(hint, false);
    }
    Ok(())
}

/// A probe may try SNMPv3 users. That needs a quorum, and must not coincide with the attempts of a sweep.
fn may_probe(work: &Workload, sweeps: &RunningSweeps, unit: &UnitId) -> bool {
    work.host.has_quorum() && !sweeps.contains_key(unit) && !work.stand_in.units.contains(unit)
}

/// Schedules the reads that a hint calls for. Returns true if a printer is known to answer at its address.
fn read_known_printers(
    work: &mut Workload,
    tables: &HostTables,
    unit: &UnitId,
    hint: Hint,
) -> Result<bool, TableError> {
    let devices = candidate_devices(tables, &work.host.me().zone, unit.zone(), hint.ip.into())?;

    let mut is_answering = false;
    for device in devices {
        let id = DeviceId::from(device.id.clone());
        if !work.scheduler.has_device(&id) || hint.source == FoundBy::OtherCredential {
            continue;
        }

        is_answering |= device.misses == 0;
        if !confirms_known_address(&device, hint) {
            work.scheduler.read_soon(&id, clock::now());
        }
    }
    Ok(is_answering)
}

/// Handles a hint outside the hours of its network. Hints that waited for days would fill the queue, so only a few do. The search
/// finds the printers of the others.
fn postpone_hint(work: &Workload, hint: Hint) {
    let mut queue = work.host.hints().queue();
    if queue.is_crowded() {
        queue.give_up(hint);
    } else {
        queue.finish(hint.ip, HintOutcome::Deferred, clock::monotonic_millis());
    }
}

fn finish_hint(work: &Workload, hint: Hint, outcome: HintOutcome) {
    match outcome {
        HintOutcome::Printer => count_hint(&hint, "printer"),
        HintOutcome::NoPrinter | HintOutcome::Silent => count_hint(&hint, "no_printer"),
        HintOutcome::Deferred => {}
    }
    work.host.hints().queue().finish(hint.ip, outcome, clock::monotonic_millis());
}
