//! The probes that show which known printers answer this node. `quire_coordinator::planner::prober` decides what is probed
//! and reported.
//!
//! A probe takes the way of the printer's reads: one request with its community, SNMPv3 engine discovery, or a TCP connection.
//! It also compares who answers, and connects to the web server of a printer whose meters come from there.
//!
//! Invariant: a probe never logs in, so it cannot lock a user out.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use quire_cluster::clock;
use quire_coordinator::network::printer_reach;
use quire_coordinator::planner::prober::{ProbeContext, ProbeResult, ProbeRound, ProbeTarget, ReachProber};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Reading, Via};
use quire_proto::store::command::Kind;
use quire_proto::store::{DeviceRow, Meter, ReportPrinterReach};
use quire_snmp::{Credential, RetryPolicy, SnmpError, SnmpRequest};
use tokio_util::sync::CancellationToken;

use super::identity::KnownIdentity;
use super::path_stats::NetworkPathStats;
use crate::collector::host::Host;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::usm_attempts;
use crate::collector::shared::web::CertPin;
use crate::collector::shared::without_snmp::was_read_without_snmp;
use crate::collector::shared::workload::Workload;
use crate::collector::tasks::{self, TaskSet};

/// Probes begin at a quarter of this node's packet rate, which leaves the rest to reads.
const RATE_DIVISOR: u32 = 4;

/// How long a round sends. Urgent probes wait for its end.
const ROUND_TIME: Duration = Duration::from_secs(15);
const MAX_PROBES_PER_ROUND: u128 = 512;

/// Limits on the datagrams that count the hops to printers without SNMP. What is left stays unknown until its next probe.
const MAX_CONCURRENT_TRACES: usize = 4;
const TRACE_TIME: Duration = Duration::from_secs(30);

type ProbeResults = BTreeMap<SocketAddr, ProbeResult>;

enum Step {
    Probed(ProbeRound, ProbeResults),
    Committed,
    NotCommitted,
}

/// Rounds of probes, each followed by the commit of what has changed.
#[derive(Default)]
pub(crate) struct PrinterProbes {
    pub(crate) prober: ReachProber,
    /// At most one.
    task: TaskSet<Step>,
    /// On the monotonic clock.
    next_round_at: Millis,
    has_backlog: bool,
}

impl PrinterProbes {
    /// Whether more probes are due than a round can take.
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Abandons the round, and plans anew from the tables.
    pub(crate) fn restart(&mut self) {
        self.task = TaskSet::new();
        self.has_backlog = false;
        self.prober.reload();
    }

    /// Waits until [`Self::advance`] has a result to take. Cancel safe.
    pub(crate) async fn wait(&mut self) {
        self.task.wait().await;
    }

    pub(crate) fn advance(&mut self, work: &Workload) -> anyhow::Result<()> {
        if !work.may_start() || !work.host.has_quorum() {
            // A node that hears no peer may be disconnected, so its silence proves nothing.
            if !self.task.is_empty() || self.has_backlog {
                self.restart();
            }
            return Ok(());
        }

        let now = clock::monotonic_millis();
        if let Some(step) = self.task.try_join_next() {
            self.next_round_at = Millis(now.0 + self.prober.round_interval_ms());
            self.finish_step(&work.host, step.context("probe known printers")?, now);
        }

        if self.task.is_empty() && now >= self.next_round_at {
            self.start_round(&work.context, now)?;
        }
        Ok(())
    }

    fn finish_step(&mut self, host: &Host, step: Step, now: Millis) {
        match step {
            Step::Probed(round, results) => {
                if let Some(report) = self.prober.finish(round, &results, host.me().id, now) {
                    self.task.spawn(commit(host.clone(), report));
                }
            }
            Step::Committed => {}
            Step::NotCommitted => self.prober.reload(),
        }
    }

    fn start_round(&mut self, context: &TaskContext, now: Millis) -> anyhow::Result<()> {
        let spacing = context.snmp.interval() * RATE_DIVISOR;
        let max_probes =
            (ROUND_TIME.as_micros() / spacing.as_micros().max(1)).clamp(1, MAX_PROBES_PER_ROUND) as usize;
        let round = self.prober.next_round(&ProbeContext {
            tables: &context.host.view(),
            settings: &context.settings,
            me: context.host.me().id,
            wall_now: clock::now(),
            now,
            max_probes,
        })?;

        self.next_round_at = Millis(now.0 + self.prober.round_interval_ms());
        self.has_backlog = round.targets.len() >= max_probes;
        if round.is_empty() {
            return Ok(());
        }

        let context = context.clone();
        self.task.spawn(async move {
            let results = tasks::catch_panic("known printers", probe_all(&context, &round.targets)).await;
            Step::Probed(round, results.unwrap_or_default())
        });
        Ok(())
    }
}

async fn commit(host: Host, report: ReportPrinterReach) -> Step {
    if report.suspects_firewall {
        tracing::warn!(
            "printers that this node has read now answer only other nodes: check the firewalls (UDP 161)"
        );
    }

    match host.propose(Kind::ReportPrinterReach(report), COMMIT_TIMEOUT).await {
        Ok(_) => Step::Committed,
        Err(error) => {
            tracing::debug!(%error, "probe results not committed; the next round probes again");
            Step::NotCommitted
        }
    }
}

async fn probe_all(context: &TaskContext, targets: &[ProbeTarget]) -> ProbeResults {
    let mut probes = TaskSet::new();
    for target in targets {
        let context = context.for_read(&target.device, false);
        let spacing = context.snmp.interval() * RATE_DIVISOR;
        let target = target.clone();

        probes.spawn(async move { Some((target.peer, probe(&context, &target.device, target.peer).await?)) });
        clock::sleep(spacing.min(ROUND_TIME)).await;
    }

    let mut results = ProbeResults::new();
    while let Some(probed) = probes.join_next().await {
        results.extend(probed.ok().flatten());
    }

    complete_hops(context, &mut results).await;
    tasks::timeout(TRACE_TIME, trace_hops(context, targets, &mut results)).await;
    results
}

/// `None` if no probe could be sent. The probe also checks the device's identity and the sources of its meters.
pub(crate) async fn probe(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
) -> Option<ProbeResult> {
    let reading = convert::decode(&device.reading).unwrap_or_default();
    let result = probe_agent(context, device, peer, &KnownIdentity::of(&reading)).await?;

    match result {
        ProbeResult::Answered { hops } if !reaches_web_meters(context, device, &reading, peer.ip()).await => {
            Some(ProbeResult::LacksMeters { hops })
        }
        result => Some(result),
    }
}

/// False if meters come from the printer's pages or IPP, and none of those ports accepts a connection.
async fn reaches_web_meters(
    context: &TaskContext,
    device: &DeviceRow,
    reading: &Reading,
    ip: IpAddr,
) -> bool {
    let has_pages = reading.via.iter().any(|via| matches!(via, Via::Http | Via::Https));
    let has_used_web = has_pages || reading.via.contains(&Via::Ipp) || !device.lost_meters.is_empty();

    let is_wanted =
        |meter: &&Meter| meter.at_ms >= device.metered_at_ms || device.lost_meters.contains(&meter.field);
    let needs_web = has_used_web && device.meters.iter().filter(is_wanted).any(printer_reach::is_from_web);
    if !needs_web || was_read_without_snmp(device) {
        return true;
    }

    // A firewall may pass IPP for printing, and nothing else.
    let mut options = context.web.read_options(&context.settings, ip, &CertPin::default());
    options.ipp &= !has_pages;
    context.web_probe.has_open_port(ip, &options).await
}

/// Asks the printer the way that its reads do.
async fn probe_agent(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
    known: &KnownIdentity,
) -> Option<ProbeResult> {
    let without_hops =
        |answers| Some(if answers { ProbeResult::Answered { hops: None } } else { ProbeResult::Silent });

    if context.settings.discovery.without_snmp && was_read_without_snmp(device) {
        let options = context.web.read_options(&context.settings, peer.ip(), &CertPin::default());
        return without_hops(context.web_probe.has_open_port(peer.ip(), &options).await);
    }

    let credential = context.credential(device.credential)?;
    if matches!(**credential, Credential::V3(_)) {
        return without_hops(usm_attempts::engine_matches(context, device, peer).await);
    }

    // Under SNMPv1, one object that the printer lacks would fail the request, and hide the others.
    let mut oids = Vec::from_iter(known.oids().cloned());
    if oids.is_empty() {
        oids = quire_device::probe_oids();
    }
    match context
        .snmp
        .for_checks()
        .request(peer, credential, SnmpRequest::Get(oids), RetryPolicy::WakeSleeping)
        .await
    {
        Ok(answer) if known.is_contradicted_by(&answer.response.varbinds) => {
            Some(ProbeResult::OtherDevice { hops: answer.hops.map(u32::from) })
        }
        Ok(answer) => Some(ProbeResult::Answered { hops: answer.hops.map(u32::from) }),
        Err(SnmpError::Malformed) => without_hops(true),
        Err(SnmpError::Timeout | SnmpError::Unreachable) => Some(ProbeResult::Silent),
        Err(_) => None,
    }
}

/// Sets the hops on this node's own links, and takes the missing ones from the other answers of the same /24.
async fn complete_hops(context: &TaskContext, results: &mut ProbeResults) {
    let lans = context.host.lans();
    let paths = NetworkPathStats::new(context.snmp.path_stats().await);

    for (peer, result) in results {
        let Some(hops) = result.hops_mut() else { continue };
        let is_on_link = peer.ip().is_loopback() || lans.iter().any(|lan| lan.contains(&peer.ip()));
        *hops = if is_on_link { Some(0) } else { hops.or_else(|| paths.hops_to(&[*peer])) };
    }
}

/// Counts the hops that are still missing, at one printer without SNMP in each range.
async fn trace_hops(context: &TaskContext, targets: &[ProbeTarget], results: &mut ProbeResults) {
    let mut by_range: BTreeMap<_, Vec<SocketAddr>> = BTreeMap::new();
    for target in targets {
        let lacks_hops = results.get(&target.peer) == Some(&ProbeResult::Answered { hops: None });
        if lacks_hops && was_read_without_snmp(&target.device) {
            by_range.entry(target.range).or_default().push(target.peer);
        }
    }

    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let mut traces = Vec::new();
    for peers in by_range.into_values() {
        let IpAddr::V4(ip) = peers[0].ip() else { continue };
        let measuring = context.host.measure_hops(vec![ip], context.snmp.clone(), stop.clone());
        traces.push(async move { (peers, measuring.await) });
    }

    let mut traces = futures::stream::iter(traces).buffer_unordered(MAX_CONCURRENT_TRACES);
    while let Some((peers, measured)) = traces.next().await {
        let hops = measured.ok().flatten().map(|hops| hops.corrected_by(None));
        results.extend(peers.into_iter().map(|peer| (peer, ProbeResult::Answered { hops })));
    }
}
