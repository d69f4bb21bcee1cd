//! The probes of silent printers: which are due at each node, and the cause that their replies give.
//!
//! The leader plans, and the node that reads a printer probes it.
//!
//! Invariant: a node runs one round at a time. No printer is probed more often than it misses a read. While nothing changes, a
//! range gets one probe for each of its causes in each read interval.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::Millis;
use quire_proto::store::{Member, ProbedPrinter, SilenceProbe};

use super::address::{NeighbourEvidence, NodeEvidence, SilenceCause};
use super::batch::{ControlAddresses, DiagnosisTarget, TargetEvidence};
use super::cause::{self, Cause, CauseKind};
use super::habit::SILENT_DAYS;
use super::site::{SilentPrinter, SilentRange, SiteSilence};
use crate::network::ip_set::IpSet;
use crate::network::printer_reach;
use crate::planner::Searchers;
use crate::settings::RatePer;
use crate::store::rows::{self, OFFLINE_AFTER_MISSES};
use crate::store::silent_count::SEVERAL;
use crate::store::tables::{TableError, TableRead};
use crate::version::VERSION_18;

const MAX_PRINTERS: usize = 512;
/// The printers of a round that get the slow repeat. A round has room for these at any rate.
const SLOW_PRINTERS: usize = 12;
/// The time in which a round's packets are sent. Its waits add about as much.
const SENDING_MS: u64 = 60_000;
const PACKETS_PER_PROBE: u64 = 5;
/// A node probes with this part of its rate, which any one link may get.
const RATE_DIVISOR: u64 = 5;

/// Why a probe is due, the most urgent reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeReason {
    /// An alert waits for it.
    ConfirmFault,
    FirstWhileOverdue,
    /// The cause at another printer of the range has changed.
    RangeChanged,
    First,
    /// The cause may become part of the printer's habit, or of a later alert.
    Confirm,
    /// The range has had no probe for a read interval.
    Routine,
}

/// The probes of one node's round.
#[derive(Debug, Default)]
pub struct DiagnosisRound {
    pub node: u64,
    pub targets: Vec<DiagnosisTarget>,
    /// One for each target.
    printers: Vec<PlannedProbe>,
    confirmation_ms: u64,
}

#[derive(Debug)]
struct PlannedProbe {
    printer: SilentPrinter,
    /// Other printers of the range answer their reads.
    has_agents: bool,
    /// One of them has done so since this one fell silent.
    has_later_answer: bool,
    /// A router has refused the latest probe of a printer in the range.
    is_range_refused: bool,
    is_reader_offline: bool,
    is_slow: bool,
    /// It or another printer of its range gets the slow repeat.
    is_range_slow: bool,
    /// The addresses of the range's silent printers.
    silent_addresses: Arc<[IpAddr]>,
}

/// The printers for one node, the most urgent first.
#[derive(Default)]
struct NodeQueue<'s> {
    printers: Vec<&'s SilentPrinter>,
    sending_ms: u64,
}

impl DiagnosisRound {
    /// The next round of each node that has probes due, and is not `busy` with one.
    pub fn plan(
        tables: &impl TableRead,
        site: &SiteSilence<'_>,
        busy: &BTreeSet<u64>,
    ) -> Result<Vec<DiagnosisRound>, TableError> {
        let excluded = IpSet::of(&site.settings.discovery.exclude);
        let members = rows::members(tables)?;
        // A node of the previous release repeats every probe slowly.
        let max_printers = if site.meta.cluster_version >= VERSION_18 { MAX_PRINTERS } else { SLOW_PRINTERS };

        let mut queues: BTreeMap<u64, NodeQueue<'_>> = BTreeMap::new();
        let mut searchers = None;
        for printer in due(site, &excluded) {
            let range = &site.ranges[printer.range];
            let mut node = printer_reach::reader_at(&range.row, printer.ip);

            // Another node than the last reader may never have been admitted there, and would report that as the cause.
            if node != printer.node {
                // That reads the routes of all nodes, so it is done only here.
                let searchers = match &mut searchers {
                    Some(searchers) => searchers,
                    unread => unread.insert(Searchers::read(tables, site.settings)?),
                };
                if searchers.of(&range.row).iter().any(|admitted| admitted.id == printer.node) {
                    node = printer.node;
                }
            }

            let queue = queues.entry(node).or_default();
            let count = queue.printers.len();
            if count < SLOW_PRINTERS || (count < max_printers && queue.sending_ms < SENDING_MS) {
                queue.sending_ms += sending_ms(site, range, &members, node);
                queue.printers.push(printer);
            }
        }

        queues.retain(|node, _| !busy.contains(node));
        let rounds = queues.into_iter().map(|(node, queue)| {
            let name = members.iter().find(|member| member.id == node).map(|member| member.name.clone());
            DiagnosisRound::of(site, (node, name.unwrap_or_default()), queue.printers, &excluded)
        });
        Ok(rounds.collect())
    }

    fn of(
        site: &SiteSilence<'_>,
        node: (u64, String),
        mut printers: Vec<&SilentPrinter>,
        excluded: &IpSet,
    ) -> DiagnosisRound {
        let slow = slow_printers(&printers);
        let mut round = DiagnosisRound {
            node: node.0,
            confirmation_ms: site.confirmation_ms(),
            ..DiagnosisRound::default()
        };

        printers.sort_by_key(|printer| printer.position);
        for in_range in printers.chunk_by(|one, other| one.range == other.range) {
            let range = &site.ranges[in_range[0].range];
            let silent = &site.printers[range.printers.clone()];
            let silent_addresses = Arc::<[IpAddr]>::from_iter(silent.iter().map(|printer| printer.ip));
            let controls = ControlAddresses::of(&range.row, |ip| {
                !excluded.contains(*ip) && !silent_addresses.contains(ip)
            });
            let is_range_refused =
                silent.iter().any(|it| matches!(it.cause(), Cause::Refused | Cause::NoRoute));
            let is_range_slow = in_range.iter().any(|printer| slow.contains(&printer.position));

            for &printer in in_range {
                let is_slow = slow.contains(&printer.position);
                round.targets.push(DiagnosisTarget {
                    ip: printer.ip,
                    unit: range.row.unit.clone(),
                    nodes: vec![node.clone()],
                    controls: controls.clone(),
                    is_quick: !is_slow,
                });
                round.printers.push(PlannedProbe {
                    printer: printer.clone(),
                    has_agents: range.has_agents(),
                    has_later_answer: range.answered_at_ms > printer.silence.since_ms,
                    is_range_refused,
                    is_reader_offline: node.0 != printer.node && only_reader_answered(range, printer),
                    is_slow,
                    is_range_slow,
                    silent_addresses: Arc::clone(&silent_addresses),
                });
            }
        }
        round
    }

    /// The results to store. `evidence` is in the order of the targets. A printer without a result stays due.
    pub fn judge(&self, evidence: &[TargetEvidence], now: Millis) -> Vec<ProbedPrinter> {
        let judged = self.printers.iter().zip(evidence).filter_map(|(planned, got)| {
            let mut probe = planned.judge(got.nodes.first()?, got.neighbours, now)?;

            let silence = &planned.printer.silence;
            let earlier = silence.probe.as_ref().map(SilenceProbe::cause);
            probe.is_confirmed =
                earlier == Some(probe.cause()) && now.0 >= silence.cause_since_ms + self.confirmation_ms;

            Some(ProbedPrinter {
                device: planned.printer.id.clone(),
                since_ms: silence.since_ms,
                probe: Some(probe),
            })
        });
        judged.collect()
    }
}

/// Whether the printer's last reader is the only node that its range has answered.
fn only_reader_answered(range: &SilentRange, printer: &SilentPrinter) -> bool {
    printer_reach::RangeReach::of(&range.row.printers).hearing == BTreeSet::from([printer.node])
}

/// How long a node takes to send one printer's probes, if the nodes of its zone share the rates equally.
fn sending_ms(site: &SiteSilence<'_>, range: &SilentRange, members: &[Member], node: u64) -> u64 {
    let discovery = &site.settings.discovery;
    let zone = members.iter().find(|member| member.id == node).map_or("", |member| member.zone.as_str());
    let in_zone = members.iter().filter(|member| member.zone == zone).count() as u64;
    let at_rate =
        |rate: u32, parts: u64| (1_000 * PACKETS_PER_PROBE * parts).checked_div(rate.into()).unwrap_or(0);

    let sharing = if discovery.rate_per == RatePer::Zone { in_zone } else { 1 };
    at_rate(discovery.rate_in(zone), sharing * RATE_DIVISOR)
        .max(at_rate(range.rate.unwrap_or(0), members.len() as u64))
}

/// The positions of the printers that get the slow repeat: one of each range before a second of any. A host that has answered
/// for itself needs no router's error, and comes last.
fn slow_printers(printers: &[&SilentPrinter]) -> BTreeSet<usize> {
    let mut ranges = BTreeSet::new();
    let mut ranked = Vec::from_iter(printers.iter().map(|printer| {
        let is_on = matches!(printer.kind(), CauseKind::Community | CauseKind::ClosedPort);
        (is_on, is_on || !ranges.insert(printer.range), printer.position)
    }));

    ranked.sort_by_key(|(is_on, is_further, _)| (*is_on, *is_further));
    ranked.into_iter().take(SLOW_PRINTERS).map(|(.., position)| position).collect()
}

/// The printers to probe, the most urgent first. The ranges take turns with a few each, so that a fault is found early on an
/// evening on which thousands are switched off. A range that shows a fault is examined in full.
fn due<'s>(site: &'s SiteSilence<'_>, excluded: &IpSet) -> Vec<&'s SilentPrinter> {
    let mut due = Vec::new();
    for range in
        site.ranges.iter().filter(|range| range.row.node > 0 && !range.is_paused && range.is_read_time)
    {
        let printers = &site.printers[range.printers.clone()];
        let shows_fault = printers.iter().any(|printer| printer.shows_fault);
        let latest_probe_ms = printers.iter().map(probed_at_ms).max().unwrap_or(0);

        let mut in_range = due_in(site, printers, Millis(latest_probe_ms), excluded);
        in_range.sort_by_key(|(reason, _)| *reason);
        due.extend(in_range.into_iter().zip(0..).map(|((reason, printer), rank)| {
            ((rank >= SEVERAL && !shows_fault, reason, latest_probe_ms), printer)
        }));
    }

    due.sort_by_key(|(urgency, _)| *urgency);
    due.into_iter().map(|(_, printer)| printer).collect()
}

fn probed_at_ms(printer: &SilentPrinter) -> u64 {
    printer.silence.probe.as_ref().map_or(0, |probe| probe.at_ms)
}

fn due_in<'s>(
    site: &SiteSilence<'_>,
    printers: &'s [SilentPrinter],
    latest_probe: Millis,
    excluded: &IpSet,
) -> Vec<(ProbeReason, &'s SilentPrinter)> {
    let has_changed = |printer: &&SilentPrinter| {
        let current = printer.silence.probe.as_ref().map_or(Cause::Unexplained, SilenceProbe::cause);
        let earlier = printer.silence.causes & !cause::bit(current);

        // A router that holds its report of an absent host back changes nothing.
        match current {
            Cause::Unexplained => earlier != 0 && earlier & cause::bit(Cause::SwitchedOff) == 0,
            _ if cause::looks_like_fault(current) => earlier != 0,
            _ => earlier & !cause::bit(Cause::Unexplained) != 0,
        }
    };
    let changed_at_ms =
        printers.iter().filter(has_changed).map(|printer| printer.silence.cause_since_ms).max();

    let candidates =
        printers.iter().filter(|printer| may_probe(site, printer) && !excluded.contains(printer.ip));
    let reason_of =
        |printer: &'s SilentPrinter| Some((reason_to_probe(site, printer, changed_at_ms)?, printer));
    let mut due = Vec::from_iter(candidates.clone().filter_map(reason_of));

    if due.is_empty() && latest_probe.has_lasted(site.settings.metering.every_ms, site.now) {
        // One of each cause, or the few that are off would wait for days behind many that are lost.
        due.extend(candidates.map(|printer| (ProbeReason::Routine, printer)));
        due.sort_by_key(|(_, printer)| (printer.kind(), probed_at_ms(printer)));
        due.dedup_by_key(|(_, printer)| printer.kind());
    }
    due
}

fn may_probe(site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
    // A probe's time lies ahead if the clock has been set back.
    let probed_at_ms = probed_at_ms(printer);
    let has_missed_since = probed_at_ms < printer.silence.missed_at_ms || probed_at_ms > site.now.0;
    let is_given_up = printer.overdue.days() > SILENT_DAYS && printer.silence.loss == 0 && probed_at_ms > 0;

    printer.misses >= OFFLINE_AFTER_MISSES && printer.rejection.is_none() && has_missed_since && !is_given_up
}

fn reason_to_probe(
    site: &SiteSilence<'_>,
    printer: &SilentPrinter,
    changed_at_ms: Option<u64>,
) -> Option<ProbeReason> {
    let silence = &printer.silence;
    let Some(probe) = silence.probe.as_ref().filter(|_| printer.cause() != Cause::Unprobed) else {
        return Some(if printer.is_overdue() { ProbeReason::FirstWhileOverdue } else { ProbeReason::First });
    };

    let may_be_told = printer.is_overdue() && probe.cause() != Cause::SwitchedOff;
    if !probe.is_confirmed && (may_be_told || cause::looks_like_fault(probe.cause())) {
        let reason = if printer.shows_fault { ProbeReason::ConfirmFault } else { ProbeReason::Confirm };
        return (silence.missed_at_ms >= silence.cause_since_ms + site.confirmation_ms()).then_some(reason);
    }

    // A printer that was off at night may have come on with another community.
    if printer.overdue.is_expected && probe.at_ms < printer.overdue.latest_since_ms {
        return Some(ProbeReason::FirstWhileOverdue);
    }
    changed_at_ms
        .is_some_and(|changed_at_ms| probe.at_ms < changed_at_ms)
        .then_some(ProbeReason::RangeChanged)
}

impl PlannedProbe {
    fn judge(&self, got: &NodeEvidence, probed: NeighbourEvidence, now: Millis) -> Option<SilenceProbe> {
        let evidence = got.evidence.as_ref().ok()?;
        let neighbours = NeighbourEvidence {
            has_agents: self.has_agents,
            has_other_host: probed.has_other_host || self.has_later_answer,
            ..probed
        };

        let mut router = evidence.sender.clone().unwrap_or_default();
        let mut cause = match got.cause(neighbours)? {
            SilenceCause::PrinterAnswers | SilenceCause::DeviceAnswers => Cause::Answers,
            SilenceCause::OnlyEngineAnswers => Cause::Credentials,
            SilenceCause::SnmpOff => Cause::SnmpOff,
            SilenceCause::IgnoresSnmp | SilenceCause::RangeIgnoresSnmp | SilenceCause::OnlyPing => {
                Cause::IgnoresSnmp
            }
            SilenceCause::Absent => Cause::SwitchedOff,
            SilenceCause::AbsentOrUnreachable => Cause::OffOrUnreachable,
            SilenceCause::Rejected => Cause::Refused,
            SilenceCause::NoRoute | SilenceCause::NotSent => Cause::NoRoute,
            // A printer that is off may stay in its router's ARP table for hours, so `HostDropped` proves no firewall.
            SilenceCause::HostDropped
            | SilenceCause::AbsentOrDropped
            | SilenceCause::RangeDropped
            | SilenceCause::Unknown => Cause::Unexplained,
        };

        if cause == Cause::Unexplained && !neighbours.reports_absent_hosts {
            // The reads of the silent printers may have used up the router's errors.
            let refusal =
                evidence.earlier_refusal.as_ref().filter(|refusal| self.is_recent(refusal.age_ms, now));
            let is_dropped = evidence.had_absent_neighbour && !self.has_agents;
            let has_slow_probe = self.is_slow || (self.is_range_slow && !self.has_agents);

            if let Some(refusal) = refusal.filter(|refusal| self.is_explained_by(&refusal.address)) {
                cause = if refusal.reply() == Reply::Prohibited { Cause::Refused } else { Cause::NoRoute };
                router.clone_from(&refusal.sender);
            } else if !has_slow_probe && (is_dropped || refusal.is_some() || self.is_range_refused) {
                return None;
            } else if is_dropped {
                cause = if neighbours.has_live_host { Cause::Dropped } else { Cause::CutOff };
            }
        }

        if self.is_reader_offline && !CauseKind::of(cause).shows_open_path() {
            cause = Cause::ReaderOffline;
        }
        Some(SilenceProbe {
            cause: cause.into(),
            router,
            answers_ping: evidence.answers_ping,
            answers_other_port: evidence.answers_other_port,
            at_ms: now.0,
            is_confirmed: false,
        })
    }

    /// Whether the refusal of a read at this address explains the printer's silence. While some printers of the range answer, a
    /// firewall tells them apart.
    fn is_explained_by(&self, address: &str) -> bool {
        let Ok(ip) = address.parse::<IpAddr>() else { return false };
        ip == self.printer.ip || (!self.has_agents && self.silent_addresses.contains(&ip))
    }

    /// Whether a refusal came after the printer's last answer and its last probe. One refusal thus cannot confirm itself.
    fn is_recent(&self, age_ms: u64, now: Millis) -> bool {
        now.0.saturating_sub(age_ms) > self.printer.last_seen_ms.max(probed_at_ms(&self.printer))
    }
}
