//! The two passes of a unit's sweep: which one a run makes, and how the progress mark records them.
//!
//! Each pass is a task of its own, and the mark is all that the second one knows of the first. It can therefore run on
//! another node. Before cluster version 9 a mark cannot record passes, so a sweep is a single pass.

use std::net::SocketAddr;
use std::time::Duration;

use quire_coordinator::network;
use quire_coordinator::network::block::OctetSet;
use quire_coordinator::schedule::sweep_marks;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{rows, search_log};
use quire_coordinator::version::VERSION_9;
use quire_proto::id::Millis;
use quire_proto::router_report::RouterReason;
use quire_proto::store::{PassMark, SweepMark, UnitRow};
use quire_snmp::{SnmpOptions, Sweep, SweepCounts, SweepPass, SweepPasses};

use super::UnitSweep;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::workload::MAX_CONCURRENT_SWEEPS;

/// The state from which a unit's next pass starts; `None` for a single pass.
pub(super) fn initial_mark(
    context: &TaskContext,
    row: &UnitRow,
    started_at: Millis,
) -> Result<Option<PassMark>, TableError> {
    // In an IPv6 unit that is too large to sweep, only addresses from neighbour tables are probed, and the mark has no
    // bits for them.
    let is_neighbours_only = row.prefix.parse().is_ok_and(network::is_neighbours_only);
    if is_neighbours_only || rows::meta(&context.host.view())?.cluster_version < VERSION_9 {
        return Ok(None);
    }

    let latest = row.sweep.clone().unwrap_or_default();
    Ok(Some(sweep_marks::pass_to_run(&latest, started_at.0, context.settings_index)))
}

pub(super) fn has_host(last_octets: OctetSet, peer: SocketAddr) -> bool {
    matches!(peer, SocketAddr::V4(peer) if last_octets.contains(peer.ip().octets()[3]))
}

impl UnitSweep {
    pub(in crate::collector) fn is_second_pass(&self) -> bool {
        self.mark.passes.is_some_and(|passes| passes.first_done)
    }

    /// Whether most of the range has yet to get its first probe. A range that a block has found may have had nearly all.
    pub(in crate::collector) fn has_unprobed_addresses(&self) -> bool {
        let sampled = self.row.sweep.as_ref().map_or(0, |sweep| OctetSet::decode(&sweep.sampled).len());
        !self.is_second_pass() && sampled < 128
    }

    /// If `is_rushed`, this run finishes the sweep, with the priority of a first pass.
    pub(in crate::collector) fn with_both_passes(self, is_rushed: bool) -> Self {
        UnitSweep { pass: is_rushed.then_some(SweepPass::Both), ..self }
    }

    /// Probes `peers`. Those that answered before the range got its row come first, with all credentials and retries.
    pub(super) async fn probe_answered_first(
        &mut self,
        context: &TaskContext,
        mut peers: Vec<SocketAddr>,
        hosts: &[SocketAddr],
    ) -> Option<Vec<SweepCounts>> {
        let octets = OctetSet::decode(&search_log::of(&self.row).answered);
        let answered = peers.extract_if(.., |peer| has_host(octets, *peer)).collect();

        let pass = self.pass.replace(SweepPass::Single);
        let counts = self.probe(context, answered, hosts).await;
        self.pass = pass;
        counts?;

        self.probe(context, peers, hosts).await
    }

    /// Records the start of a pass in the mark.
    pub(super) fn begin_pass(&mut self, has_live_hosts: bool) {
        let Some(passes) = &mut self.mark.passes else { return };

        passes.second_begun = passes.first_done;
        passes.populated |= has_live_hosts;
        passes.alternate &= passes.first_done || !has_live_hosts;
    }

    /// Leaves out of a first pass the addresses that had their first probe before the range got its row.
    pub(super) fn skip_sampled(&mut self, mut peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let sweep_of = |mark: &SweepMark| {
            (mark.started_at_ms, mark.settings_index, mark.passes.map(|passes| passes.alternate))
        };
        let is_same_pass =
            |latest: &&SweepMark| sweep_of(latest) == sweep_of(&self.mark) && !self.is_second_pass();
        let Some(latest) = self.row.sweep.as_ref().filter(is_same_pass) else { return peers };

        self.mark.sampled = latest.sampled.clone();
        let sampled = OctetSet::decode(&self.mark.sampled);
        peers.retain(|peer| !has_host(sampled, *peer));
        peers
    }

    /// What the engine is to send in this run.
    pub(super) fn engine_passes(&self) -> SweepPasses {
        let pass = self.pass.unwrap_or(match self.mark.passes {
            None => SweepPass::Single,
            Some(passes) if passes.first_done => SweepPass::Second { responders: self.mark.responders },
            Some(_) => SweepPass::First,
        });

        let passes = self.mark.passes.unwrap_or_default();
        SweepPasses { pass, live: Vec::new(), thorough: passes.populated, alternate: passes.alternate }
    }

    /// Records the end of a run in the mark. True if addresses are left for a second pass.
    pub(super) fn end_pass(&mut self, runs: &[SweepCounts], without_snmp: bool) -> bool {
        let Some(passes) = &mut self.mark.passes else { return false };
        let was_sampled = !std::mem::take(&mut self.mark.sampled).is_empty();
        let has_open = was_sampled || runs.iter().any(|counts| counts.open > 0);
        let is_populated = runs.iter().any(|counts| counts.populated_networks > 0);

        passes.populated |= is_populated || self.mark.responders > 0;
        passes.first_done = true;

        // A firewall that prohibits SNMP may pass IPP and HTTP.
        let mut reports = runs.iter().filter_map(|counts| counts.router_report);
        let may_pass_tcp = without_snmp && reports.any(|report| report.reason == RouterReason::Prohibited);
        has_open
            && (passes.populated || may_pass_tcp || runs.iter().all(|counts| counts.unrouted_networks == 0))
    }

    /// Sets the mark's `done` and expected sending time, from the number of finished addresses.
    pub(super) fn set_progress(&mut self, context: &TaskContext, finished: u32) {
        let total = self.mark.total;
        self.mark.done = if self.mark.finished { total } else { finished };
        let Some(passes) = &mut self.mark.passes else { return };

        let credentials = &context.credentials;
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
