//! The collector's work between sweeps: it acts on hints, searches for lost printers, and polls printers' status.
//!
//! A known printer is read through the scheduler. Any other address gets the probe of a sweep (`sweep::hinted`), with all its
//! limits. Nothing here starts outside the working hours.

mod lost;
mod routers;
mod status;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::hints::status::{LatestRead, StatusDigest, StatusPoller};
use quire_coordinator::hints::{Hint, HintOutcome};
use quire_coordinator::planner::unit_index;
use quire_coordinator::store::ranges;
use quire_coordinator::store::tables::TableError;
use quire_proto::cluster::HintRequest;
use quire_proto::id::{DeviceId, UnitId};
use quire_proto::store::{DeviceRow, FoundBy, UnitRow};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::sweep::{HintedProbe, UnitSweep};
use super::{Collector, catch_panic, follow, is_excluded, read};
use crate::hints::{count_hint, hint_board, send_hints, zone_peers};
pub(super) use lost::LostSearch;
pub(crate) use routers::NeighbourWatcher;

/// How long a node that stops tries to pass on its hints.
const PASS_ON_TIMEOUT: Duration = Duration::from_secs(1);

/// The tasks and the state of the work between sweeps.
#[derive(Default)]
pub(super) struct HintedWork {
    pub(super) tasks: JoinSet<HintedResult>,
    /// Stops the probes under way, when the settings or the units change.
    stop: CancellationToken,
    running_range_passes: usize,
    running_name_lookups: usize,
    status: StatusPoller,
    running_status_requests: usize,
}

/// The result of one of [`HintedWork`]'s tasks.
pub(super) enum HintedResult {
    Probed(Vec<(Hint, HintOutcome)>),
    RangePass,
    NameLookup,
    Status { device: DeviceId, answer: Option<StatusDigest>, latest: LatestRead },
}

impl HintedWork {
    /// Stops the probes under way. Their hints return to the queue.
    pub(super) fn interrupt(&mut self) {
        std::mem::take(&mut self.stop).cancel();
    }
}

impl Collector {
    /// Starts the probes, range passes and status requests that are due.
    pub(super) fn start_hinted(&mut self) -> Result<(), TableError> {
        if !self.may_start() || !self.context.settings.metering.hours.contains(clock::now()) {
            return Ok(());
        }

        self.act_on_hints()?;
        self.start_range_pass()?;
        self.start_status_requests()
    }

    pub(super) fn finish_hinted(&mut self, result: HintedResult) {
        match result {
            HintedResult::Probed(outcomes) => {
                outcomes.into_iter().for_each(|(hint, outcome)| self.finish_hint(hint, outcome));
            }
            HintedResult::RangePass => self.hinted.running_range_passes -= 1,
            HintedResult::NameLookup => self.hinted.running_name_lookups -= 1,
            HintedResult::Status { device, answer, latest } => {
                self.hinted.running_status_requests -= 1;
                if self.hinted.status.handle_answer(&device, answer, latest) {
                    self.scheduler.read_soon(&device, clock::now());
                }
            }
        }
    }

    fn act_on_hints(&mut self) -> Result<(), TableError> {
        let due: Vec<Hint> = {
            let mut queue = hint_board(&self.cluster).queue();
            std::iter::from_fn(|| queue.poll(self.context.snmp.interval(), clock::monotonic_millis()))
                .collect()
        };
        if due.is_empty() {
            return Ok(());
        }

        let tables = self.cluster.view();
        let mut probes: BTreeMap<UnitId, Vec<Hint>> = BTreeMap::new();
        for hint in due {
            let Some(unit) = self.unit_index.unit_at(hint.ip) else {
                self.redirect_hint(&tables, hint)?;
                continue;
            };

            if is_excluded(hint.ip, &self.context.settings.discovery.exclude) {
                self.finish_hint(hint, HintOutcome::NoPrinter);
            } else if self.read_known_printers(&tables, &unit, hint)? {
                self.finish_hint(hint, HintOutcome::Printer);
            } else if self.may_probe(&unit) {
                probes.entry(unit).or_default().push(hint);
            } else {
                self.finish_hint(hint, HintOutcome::Deferred);
            }
        }

        probes.into_iter().try_for_each(|(unit, hints)| self.start_probe(&tables, &unit, hints))
    }

    /// Handles a hint outside this node's units. It waits if its unit is moving here, and otherwise goes to the owner.
    fn redirect_hint(&self, tables: &DbView, hint: Hint) -> Result<(), TableError> {
        let me = self.cluster.me();
        if unit_index::units_around(tables, &me.zone, hint.ip)?.iter().any(|unit| unit.node == me.id.0) {
            self.finish_hint(hint, HintOutcome::Deferred);
        } else {
            hint_board(&self.cluster).queue().give_up(hint);
            hint_board(&self.cluster).learn(hint, false);
        }
        Ok(())
    }

    /// A probe may try SNMPv3 users. That needs a quorum, and must not coincide with the attempts of a sweep.
    fn may_probe(&self, unit: &UnitId) -> bool {
        self.cluster.watch_status().borrow().quorum
            && !self.sweeps.contains_key(unit)
            && !self.stand_in.units.contains(unit)
    }

    /// Schedules the reads that a hint calls for. Returns true if a printer is known to answer at its address.
    fn read_known_printers(
        &mut self,
        tables: &DbView,
        unit: &UnitId,
        hint: Hint,
    ) -> Result<bool, TableError> {
        let devices =
            follow::candidate_devices(tables, &self.cluster.me().zone, unit.zone(), hint.ip.into())?;

        let mut is_answering = false;
        for device in devices {
            let id = DeviceId::from(device.id.clone());
            if !self.scheduler.has_device(&id) || hint.source == FoundBy::OtherCredential {
                continue;
            }

            is_answering |= device.misses == 0;
            if !confirms_known_address(&device, hint) {
                self.scheduler.read_soon(&id, clock::now());
            }
        }
        Ok(is_answering)
    }

    fn start_probe(&mut self, tables: &DbView, unit: &UnitId, hints: Vec<Hint>) -> Result<(), TableError> {
        let sources: BTreeMap<IpAddr, FoundBy> = hints.iter().map(|hint| (hint.ip, hint.source)).collect();
        let probe = self.hinted_probe(tables, unit, HintedProbe::Addresses(sources))?;

        self.hinted.tasks.spawn(async move {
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
        tables: &DbView,
        unit: &UnitId,
        probe: HintedProbe,
    ) -> Result<impl Future<Output = Option<BTreeMap<IpAddr, HintOutcome>>> + use<>, TableError> {
        // The tables may have attempts with SNMPv3 users that the last sync has not seen.
        let row: UnitRow = ranges::unit(tables, unit)?.unwrap_or_default();
        let sweep = UnitSweep::for_hints(&self.context, row, probe)?;
        let context = self.context.clone();
        let stop = self.hinted.stop.clone();
        let unit = unit.clone();

        Ok(async move {
            let result = stop.run_until_cancelled(catch_panic(unit, sweep.run_hinted(&context))).await;
            result.map(Option::unwrap_or_default)
        })
    }

    fn finish_hint(&self, hint: Hint, outcome: HintOutcome) {
        match outcome {
            HintOutcome::Printer => count_hint(&hint, "printer"),
            HintOutcome::NoPrinter | HintOutcome::Silent => count_hint(&hint, "no_printer"),
            HintOutcome::Deferred => {}
        }
        hint_board(&self.cluster).queue().finish(hint.ip, outcome, clock::monotonic_millis());
    }
}

/// Sends the unfinished hints of a node that stops to the others, which deliver them to its successor.
pub(super) async fn pass_on_hints(cluster: &Cluster) -> Result<(), TableError> {
    let hints = Vec::from_iter(hint_board(cluster).queue().announced().iter().map(Hint::encode));
    if hints.is_empty() {
        return Ok(());
    }

    let request = HintRequest { hints, ..HintRequest::default() };
    let peers = zone_peers(cluster, &cluster.view())?;
    let sends =
        futures::future::join_all(peers.into_iter().map(|peer| send_hints(cluster, peer, request.clone())));
    let _ = tokio::time::timeout(PASS_ON_TIMEOUT, sends).await;
    Ok(())
}

/// Whether a router only confirms that an answering printer is where it was.
fn confirms_known_address(device: &DeviceRow, hint: Hint) -> bool {
    hint.source == FoundBy::Router
        && device.misses == 0
        && read::last_facts(device).mac.is_none_or(|mac| Some(mac) == hint.mac)
}
