//! The progress mark of a unit's sweep: its finished addresses, and which of the two passes a run makes.
//!
//! Each pass is a task of its own, and the mark is all that the second one knows of the first. It can therefore run on
//! another node.

use std::net::SocketAddr;
use std::time::Duration;

use quire_coordinator::network;
use quire_coordinator::network::block::OctetSet;
use quire_coordinator::schedule::sweep_marks::{self, SweepBitmap};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::version::VERSION_18;
use quire_proto::id::Millis;
use quire_proto::router_report::RouterReason;
use quire_proto::store::observation::What;
use quire_proto::store::{PassMark, SweepMark, UnitRow};
use quire_snmp::{Credential, SnmpOptions, Sweep, SweepCounts, SweepPass, SweepPasses};

use super::UnitProbe;
use crate::collector::search::communities::policy_of_range;
use crate::collector::search::probes::has_host;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::workload::MAX_CONCURRENT_SWEEPS;

/// The state from which a unit's next pass starts; `None` for a single pass.
fn initial_mark(
    context: &TaskContext,
    row: &UnitRow,
    started_at: Millis,
) -> Result<Option<PassMark>, TableError> {
    // In an IPv6 unit that is too large to sweep, only addresses from neighbour tables are probed, and the mark has no
    // bits for them.
    let is_neighbours_only = row.prefix.parse().is_ok_and(network::is_neighbours_only);
    let version = rows::meta(&context.host.view())?.cluster_version;
    if is_neighbours_only {
        return Ok(None);
    }

    let latest = row.sweep.clone().unwrap_or_default();
    let mut passes = sweep_marks::pass_to_run(&latest, started_at.0, context.settings_index);
    if version >= VERSION_18 && Credential::are_several(&context.credentials) {
        passes.turn = sweep_marks::turn_to_run(&latest, context.settings_index);
    }
    Ok(Some(passes))
}

pub(super) struct PassProgress {
    mark: SweepMark,
    /// It has no bits for the addresses of a large IPv6 prefix.
    bitmap: SweepBitmap,
    /// All addresses of the sweep.
    hosts: Vec<SocketAddr>,
    /// How many of the run's finished addresses are in `bitmap`.
    covered_count: usize,
    /// The run's failed logins at the last mark.
    reported_logins: u32,
    /// Marks wait for a periodic batch, except after a failed login.
    pub(super) defers_marks: bool,
}

impl PassProgress {
    pub(super) fn resume(
        context: &TaskContext,
        row: &UnitRow,
        started_at: Millis,
        bitmap: SweepBitmap,
    ) -> Result<Self, TableError> {
        let mark = SweepMark {
            started_at_ms: started_at.0,
            settings_index: context.settings_index,
            passes: initial_mark(context, row, started_at)?,
            ..SweepMark::default()
        };
        Ok(PassProgress {
            mark,
            bitmap,
            hosts: Vec::new(),
            covered_count: 0,
            reported_logins: 0,
            defers_marks: false,
        })
    }

    pub(super) fn is_second_pass(&self) -> bool {
        self.mark.passes.is_some_and(|passes| passes.first_done)
    }

    pub(super) fn has_begun(&self) -> bool {
        !self.bitmap.is_empty() || self.is_second_pass()
    }

    pub(super) fn total(&self) -> u32 {
        self.mark.total
    }

    pub(super) fn open_hosts(&self) -> impl Iterator<Item = SocketAddr> {
        self.hosts.iter().copied().filter(|host| !self.bitmap.is_covered(host.ip()))
    }

    /// Records the start of a pass over `hosts`, and returns those that it probes. In a resumed sweep, `probe` counts on
    /// from the latest mark.
    pub(super) fn begin_pass(
        &mut self,
        probe: &mut UnitProbe,
        hosts: Vec<SocketAddr>,
        has_live_hosts: bool,
    ) -> Vec<SocketAddr> {
        self.mark.total = u32::try_from(hosts.len()).unwrap_or(u32::MAX);
        self.hosts = hosts;
        let open: Vec<SocketAddr> = self.open_hosts().collect();

        let is_resumed = open.len() < self.hosts.len();
        if is_resumed && let Some(latest) = &probe.row.sweep {
            probe.responders = latest.responders;
            probe.devices = latest.devices;
        }

        if let Some(passes) = &mut self.mark.passes {
            let is_live = has_live_hosts || probe.responders > 0;
            passes.second_begun = passes.first_done;
            passes.populated |= is_live;
            passes.alternate &= passes.first_done || !is_live;
        }
        self.skip_sampled(&probe.row, open)
    }

    /// Leaves out of a first pass the addresses that had their first probe before the range got its row.
    fn skip_sampled(&mut self, row: &UnitRow, mut peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let sweep_of = |mark: &SweepMark| {
            (mark.started_at_ms, mark.settings_index, mark.passes.map(|passes| passes.alternate))
        };
        let is_same_pass =
            |latest: &&SweepMark| sweep_of(latest) == sweep_of(&self.mark) && !self.is_second_pass();
        let Some(latest) = row.sweep.as_ref().filter(is_same_pass) else { return peers };

        self.mark.sampled = latest.sampled.clone();
        let sampled = OctetSet::decode(&self.mark.sampled);
        peers.retain(|peer| !has_host(sampled, *peer));
        peers
    }

    pub(super) fn next_pass(&self, responders: u32) -> SweepPass {
        match self.mark.passes {
            None => SweepPass::Single,
            Some(passes) if passes.first_done => SweepPass::Second { responders },
            Some(_) => SweepPass::First,
        }
    }

    /// Adds to `pass` what the mark knows of the range.
    pub(super) fn engine_passes(&self, pass: SweepPass, row: &UnitRow) -> SweepPasses {
        let passes = self.mark.passes.unwrap_or_default();
        SweepPasses {
            pass,
            thorough: passes.populated,
            alternate: passes.alternate,
            communities: Some(policy_of_range(row, passes.turn)),
            ..SweepPasses::default()
        }
    }

    /// Records the end of a run. True if addresses are left for a second pass.
    pub(super) fn end_pass(&mut self, probe: &UnitProbe, runs: &[SweepCounts], without_snmp: bool) -> bool {
        self.mark.finished = true;
        let Some(passes) = &mut self.mark.passes else { return false };
        let was_sampled = !std::mem::take(&mut self.mark.sampled).is_empty();
        let has_open = was_sampled || runs.iter().any(|counts| counts.open > 0);
        let is_populated = runs.iter().any(|counts| counts.populated_networks > 0);

        passes.populated |= is_populated || probe.responders > 0;
        passes.first_done = true;

        // A firewall that prohibits SNMP may pass IPP and HTTP.
        let mut reports = runs.iter().filter_map(|counts| counts.router_report);
        let may_pass_tcp = without_snmp && reports.any(|report| report.reason == RouterReason::Prohibited);
        let needs_second_pass = has_open
            && (passes.populated || may_pass_tcp || runs.iter().all(|counts| counts.unrouted_networks == 0));
        self.mark.finished = !needs_second_pass;
        needs_second_pass
    }

    /// A failed login makes a mark due at once, because the next owner would not repeat the login to learn the reason.
    pub(super) fn report_if_due(&mut self, context: &TaskContext, probe: &UnitProbe) {
        self.cover_finished(probe);
        if probe.failed_logins > self.reported_logins || self.bitmap.is_mark_due() {
            self.report(context, probe);
        }
    }

    /// Updates the mark from the run, and reports it.
    pub(super) fn report(&mut self, context: &TaskContext, probe: &UnitProbe) {
        self.cover_finished(probe);
        let done = self.hosts.len() - self.open_hosts().count();
        self.set_progress(context, u32::try_from(done).unwrap_or(u32::MAX));
        self.mark.covered = self.bitmap.take_mark().into();
        self.mark.responders = probe.responders;
        self.mark.devices = probe.devices;

        let is_urgent = probe.failed_logins > self.reported_logins || !self.defers_marks;
        self.reported_logins = probe.failed_logins;

        let result = probe.unit.prefix().map(|prefix| probe.outcomes.encode(prefix));
        let what = What::Sweep(SweepMark { result, ..self.mark.clone() });
        let observation = context.reporter.unit_observation(probe.unit.as_str(), probe.epoch, what);
        match is_urgent {
            true => context.reporter.report(observation),
            false => context.reporter.deferred(context.settings.metering.every_ms).report(observation),
        }
    }

    fn cover_finished(&mut self, probe: &UnitProbe) {
        if self.covered_count < probe.finished.len() {
            self.covered_count = probe.finished.len();
            probe.finished.iter().for_each(|peer| self.bitmap.cover(peer.ip()));
        }
    }

    /// Sets the mark's `done` and expected sending time, from the number of finished addresses.
    fn set_progress(&mut self, context: &TaskContext, finished: u32) {
        let total = self.mark.total;
        self.mark.done = if self.mark.finished { total } else { finished };
        let Some(passes) = &mut self.mark.passes else { return };

        // The credentials of one address stand for those of the range.
        let scoped = self.hosts.first().map(|host| context.at(*host));
        let credentials = &scoped.as_ref().unwrap_or(context).credentials;
        let options = SnmpOptions::default();
        let packets_per_address = if passes.populated {
            Sweep::packets_when_silent(credentials, &options)
        } else {
            Sweep::packets_in_silent_network(credentials, &options, passes.alternate)
        };
        if passes.first_done {
            // Each open address has had one of its packets.
            self.mark.done += (total - self.mark.done) / packets_per_address.max(1);
        }

        // At a high rate, the limit is the number of units that may wait for answers at a time.
        let waiting =
            Sweep::duration_when_silent(credentials, &options).div_f64(MAX_CONCURRENT_SWEEPS as f64);
        let sending = context.snmp.interval().saturating_mul(total.saturating_mul(packets_per_address));
        let work: Duration = waiting.max(sending);
        passes.work_ms = u32::try_from(work.as_millis()).unwrap_or(u32::MAX);
    }
}
