//! One pass of a unit's sweep: `probe` probes its open addresses and reads the printers, and `progress` keeps its mark.
//!
//! Invariant: a sweep outlives its owner. Its progress is one bit per address, set only when nothing is left
//! to do there (`quire_coordinator::schedule::sweep_marks`). Progress marks follow the readings through the same
//! spool, so if a bit is committed, its reading is too. The next owner, or this one after a stop, probes only
//! the other addresses. If a node dies, at most 64 finished addresses and those in progress are probed again.
//!
//! With `without_snmp`, an address that gives no SNMP data is asked by IPP and HTTP before its bit is set.
//!
//! Invariant: no SNMPv3 user is tried at a device before the attempt is committed (`usm_attempts`).
//!
//! Invariant: an incomplete read is not a reading. It only makes an unknown device known (`facts_only`), and
//! enters neither the history nor the outbox.

mod hinted;
mod logins;
mod occupants;
mod probe;
mod progress;
mod purpose;
mod survey;

use std::net::SocketAddr;

use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::router_reports;
use quire_coordinator::network::block::OctetSet;
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{rows, search_log, silent_count};
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{AddressOutcome, UnitRow};
use quire_snmp::{SweepCounts, SweepPass};
use tokio_util::sync::CancellationToken;

use self::occupants::KnownOccupant;
use self::probe::recent_since_ms;
use self::progress::PassProgress;
use super::probes::{ScopedPeers, has_host, report_unconfirmed};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::workload::TaskOutcome;

pub(super) use self::probe::UnitProbe;
pub(super) use self::purpose::RunPurpose;

/// One pass of a unit's sweep.
pub(crate) struct UnitSweep {
    probe: UnitProbe,
    progress: PassProgress,
    /// This run finishes the sweep, with the priority of a first pass.
    is_rushed: bool,
}

impl UnitSweep {
    /// The next pass of the sweep that began at `started_at`, under any owner. `bitmap` has the finished addresses.
    pub(crate) fn new(
        context: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        bitmap: SweepBitmap,
    ) -> Result<Self, TableError> {
        let progress = PassProgress::resume(context, &row, started_at, bitmap)?;
        let probe = UnitProbe::new(context, row, epoch, started_at, RunPurpose::Pass)?;

        if !progress.has_begun()
            && let Some(prefix) = probe.unit.prefix()
        {
            context.access.reset_refusals(prefix);
            context.outage_gaps.lock().remove(&probe.unit);
        }
        Ok(UnitSweep { probe, progress, is_rushed: false })
    }

    pub(super) fn with_deferred_marks(mut self, defers_marks: bool) -> Self {
        self.progress.defers_marks = defers_marks;
        self
    }

    pub(super) fn with_both_passes(self, is_rushed: bool) -> Self {
        UnitSweep { is_rushed, ..self }
    }

    pub(super) fn is_second_pass(&self) -> bool {
        self.progress.is_second_pass()
    }

    /// Runs the pass to its end. Returns at once if `stop` is cancelled.
    pub(crate) async fn run(mut self, context: &TaskContext, stop: &CancellationToken) -> TaskOutcome {
        tokio::select! {
            biased;
            () = stop.cancelled() => TaskOutcome::Stopped,
            outcome = self.run_pass(context) => outcome,
        }
    }

    async fn run_pass(&mut self, context: &TaskContext) -> TaskOutcome {
        let (hosts, has_live_hosts) = self.probe.hosts(context);
        let open = self.progress.begin_pass(&mut self.probe, hosts, has_live_hosts);
        self.progress.report(context, &self.probe);

        let open = self.skip_sleeping(context, open);
        let Some(counts) = self.probe_answered_first(context, open).await else {
            // The engine has ended or the quorum is lost. Report the covered addresses, so that they are not probed
            // again.
            self.progress.report(context, &self.probe);
            return TaskOutcome::Failed;
        };

        let without_snmp = context.settings.discovery.without_snmp;
        let needs_second_pass = self.progress.end_pass(&self.probe, &counts, without_snmp);
        if !needs_second_pass && counts.iter().any(|counts| counts.unrouted_networks > 0) {
            // A router has spared the open addresses their second pass, which would have given them an outcome.
            self.progress.open_hosts().for_each(|host| self.probe.mark_finished(host));
        }
        self.progress.report(context, &self.probe);

        if needs_second_pass {
            TaskOutcome::FirstPass
        } else if self.probe.responders > 0 || !self.has_recent_devices(context) {
            TaskOutcome::Done
        } else {
            TaskOutcome::Silent
        }
    }

    /// Probes `peers`. Those that answered before the range got its row come first, with all credentials and retries.
    async fn probe_answered_first(
        &mut self,
        context: &TaskContext,
        mut peers: Vec<SocketAddr>,
    ) -> Option<Vec<SweepCounts>> {
        let octets = OctetSet::decode(&search_log::of(&self.probe.row).answered);
        let answered = peers.extract_if(.., |peer| has_host(octets, *peer)).collect();
        self.probe_peers(context, answered, |_| SweepPass::Single).await?;

        self.probe_peers(context, peers, Self::next_pass).await
    }

    fn next_pass(&self) -> SweepPass {
        if self.is_rushed { SweepPass::Both } else { self.progress.next_pass(self.probe.responders) }
    }

    /// Probes `peers`, and reads the printers among them. Returns the counts of each scope, or `None` if a probe could not
    /// be completed.
    async fn probe_peers(
        &mut self,
        context: &TaskContext,
        peers: Vec<SocketAddr>,
        pass: fn(&Self) -> SweepPass,
    ) -> Option<Vec<SweepCounts>> {
        let mut all_counts = Vec::new();
        for group in ScopedPeers::split(context, peers) {
            let context = group.context();
            let passes = self.progress.engine_passes(pass(self), &self.probe.row);
            let events = self.probe.start(&group, passes);
            let on_progress = |probe: &UnitProbe| self.progress.report_if_due(context, probe);
            let counts = self.probe.follow(context, events, on_progress).await?;

            self.report_path(context, &counts);
            if counts.unconfirmed > 0 {
                return None;
            }
            all_counts.push(counts);
        }
        Some(all_counts)
    }

    /// Reports what one sweep of the engine says about the path to the range.
    fn report_path(&self, context: &TaskContext, counts: &SweepCounts) {
        let Some(prefix) = self.probe.unit.prefix() else { return };

        if let Some(lost) = counts.lost_range {
            context.outage_gaps.lock().insert(self.probe.unit.clone(), lost);
        }

        let is_unconfirmed = counts.unconfirmed > 0;
        let is_doubtful =
            is_unconfirmed || self.has_gap(context, prefix) || self.is_unreachable(context, prefix, counts);
        report_unconfirmed(context, &self.probe.unit, &[(prefix, is_doubtful)].into());

        // A later pass leaves out the addresses that a router has prohibited, so only the first can end a report.
        let is_whole_range = !self.is_second_pass() && 2 * counts.addresses > self.progress.total().into();
        if !is_unconfirmed && (is_whole_range || counts.router_report.is_some()) {
            self.probe.report_router(context, counts.router_report);
        }
    }

    /// Whether a part of this sweep fell into an outage. Only the next sweep ends that doubt, also if it is requested already.
    fn has_gap(&self, context: &TaskContext, prefix: IpNet) -> bool {
        let awaits_repeat = |row: UnitRow| {
            row.asked_at_ms > self.probe.row.asked_at_ms
                && router_reports::is_unconfirmed_at(&row, prefix.addr())
        };

        let is_kept = context.outage_gaps.lock().contains(&self.probe.unit);
        is_kept
            || rows::unit(&context.host.view(), &self.probe.unit).ok().flatten().is_some_and(awaits_repeat)
    }

    /// Whether the range's printers are offline, and nothing else there has answered this sweep. The sweep does not wait for
    /// such a range. It is marked as unconfirmed, which requests another sweep when a printer answers again.
    fn is_unreachable(&self, context: &TaskContext, prefix: IpNet, counts: &SweepCounts) -> bool {
        let Ok(Some(row)) = rows::unit(&context.host.view(), &self.probe.unit) else { return false };

        // A second pass leaves out the hosts that have answered the first.
        let was_silent_so_far =
            !self.progress.is_second_pass() || router_reports::is_unconfirmed_at(&row, prefix.addr());
        let is_silent =
            self.probe.responders == 0 && counts.unreachable == 0 && counts.router_report.is_none();
        was_silent_so_far && is_silent && silent_count::are_several_and_all_offline(&row)
    }

    /// Outside working hours, a sweep that no operator requested skips the devices that answered their last read, and
    /// counts them as responders. Returns the other addresses.
    fn skip_sleeping(&mut self, context: &TaskContext, peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let is_requested = self.probe.row.asked_at_ms > self.probe.row.swept_at_ms;
        let is_awake =
            |range| context.settings.read_hours_at(&context.host.me().zone, range).contains(clock::now());
        if is_requested || self.probe.unit.prefix().is_none_or(is_awake) {
            return peers;
        }

        let is_asleep =
            |peer: &SocketAddr| self.probe.known.get(peer).is_some_and(|occupant| occupant.is_answering);
        let (asleep, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_asleep);
        for peer in asleep {
            self.probe.responders += 1;
            self.probe.finish_address(peer, AddressOutcome::Printer);
        }
        others
    }

    /// True if devices in the unit were read since yesterday. If the whole unit is silent then, the network
    /// is at fault.
    fn has_recent_devices(&self, context: &TaskContext) -> bool {
        let since_ms = recent_since_ms(context);
        let is_probed = |occupant: &&KnownOccupant| occupant.has_snmp || !occupant.is_fresh;
        self.probe.known.values().filter(is_probed).any(|occupant| occupant.metered_at_ms > since_ms)
    }
}
