//! The leader's probes of silent printers: which are due, and the cause that their replies give.
//!
//! Invariant: one round runs at a time, and has at most [`PRINTERS_PER_ROUND`] printers in [`RANGES_PER_ROUND`] ranges. No
//! printer is probed more often than it misses a read. While nothing changes, a range gets one probe in each read interval.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{ProbedPrinter, SilenceProbe};

use super::address::{NeighbourEvidence, NodeEvidence, SilenceCause};
use super::batch::{ControlAddresses, DiagnosisTarget, TargetEvidence};
use super::cause::{self, Cause, CauseKind};
use super::habit::SILENT_DAYS;
use super::site::{SilentPrinter, SilentRange, SiteSilence};
use crate::network::ip_set::IpSet;
use crate::network::printer_reach;
use crate::planner::Searchers;
use crate::store::rows::{self, OFFLINE_AFTER_MISSES};
use crate::store::silent_count;
use crate::store::tables::{TableError, TableRead};

const PRINTERS_PER_ROUND: usize = 15;
const RANGES_PER_ROUND: usize = 5;
/// Each printer adds two seconds to a round, and a few are enough to prove a fault.
const PRINTERS_PER_RANGE: usize = 5;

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

/// The probes of one round.
#[derive(Debug, Default)]
pub struct DiagnosisRound {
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
    is_reader_offline: bool,
    /// The addresses of the range's silent printers.
    silent_addresses: Vec<String>,
}

impl DiagnosisRound {
    /// The next round. It has no targets if none is due.
    pub fn plan(tables: &impl TableRead, site: &SiteSilence<'_>) -> Result<DiagnosisRound, TableError> {
        let mut round =
            DiagnosisRound { confirmation_ms: site.confirmation_ms(), ..DiagnosisRound::default() };
        let excluded = IpSet::of(&site.settings.discovery.exclude);
        let chosen = choose(site, &excluded);

        // That reads the routes of all nodes, so it is done only if a printer has got another reader.
        let mut searchers = None;
        for range_printers in chosen.chunk_by(|one, other| one.range == other.range) {
            let range = &site.ranges[range_printers[0].range];
            let row = &range.row;
            let silent = &site.printers[range.printers.clone()];
            let controls = ControlAddresses::of(row, |ip| {
                !excluded.contains(*ip) && silent.iter().all(|it| it.ip != *ip)
            });

            for &printer in range_printers {
                // Another node than the last reader may never have been admitted there, and would report that as the cause.
                let reader = printer_reach::reader_at(row, printer.ip);
                if reader != printer.node && searchers.is_none() {
                    searchers = Some(Searchers::read(tables, site.settings)?);
                }
                let is_admitted =
                    |searchers: &Searchers| searchers.of(row).iter().any(|node| node.id == printer.node);
                let is_reader_working = reader == printer.node || searchers.as_ref().is_some_and(is_admitted);

                let node = if is_reader_working { printer.node } else { reader };
                let name = rows::member(tables, NodeId(node))?.map(|member| member.name).unwrap_or_default();

                round.targets.push(DiagnosisTarget {
                    ip: printer.ip,
                    unit: row.unit.clone(),
                    nodes: vec![(node, name)],
                    controls: controls.clone(),
                });
                round.printers.push(PlannedProbe {
                    printer: printer.clone(),
                    has_agents: silent_count::of_unit(row).missed < silent_count::expected_in(row),
                    is_reader_offline: !is_reader_working && only_reader_answered(range, printer),
                    silent_addresses: silent.iter().map(|it| it.ip.to_string()).collect(),
                });
            }
        }
        Ok(round)
    }

    /// The results to store. `evidence` is in the order of the targets. A printer that its node did not probe stays due.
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

/// The printers of the next round, ordered by range.
fn choose<'s>(site: &'s SiteSilence<'_>, excluded: &IpSet) -> Vec<&'s SilentPrinter> {
    let ranges =
        site.ranges.iter().filter(|range| range.row.node > 0 && !range.is_paused && range.is_read_time);
    let mut due = Vec::from_iter(ranges.flat_map(|range| due_in(site, range, excluded)));
    due.sort_by_key(|(reason, printer)| (*reason, probed_at_ms(printer)));

    let mut chosen = Vec::new();
    let mut by_range: BTreeMap<usize, usize> = BTreeMap::new();
    for (_, printer) in due {
        let has_room = by_range
            .get(&printer.range)
            .map_or(by_range.len() < RANGES_PER_ROUND, |count| *count < PRINTERS_PER_RANGE);
        if has_room && chosen.len() < PRINTERS_PER_ROUND {
            *by_range.entry(printer.range).or_default() += 1;
            chosen.push(printer);
        }
    }

    chosen.sort_by_key(|printer| printer.range);
    chosen
}

fn probed_at_ms(printer: &SilentPrinter) -> u64 {
    printer.silence.probe.as_ref().map_or(0, |probe| probe.at_ms)
}

fn due_in<'s>(
    site: &'s SiteSilence<'_>,
    range: &SilentRange,
    excluded: &IpSet,
) -> Vec<(ProbeReason, &'s SilentPrinter)> {
    let printers = &site.printers[range.printers.clone()];
    // A router that holds an error back changes nothing.
    let has_changed = |printer: &&SilentPrinter| {
        let current = printer.silence.probe.as_ref().map_or(Cause::Unexplained, SilenceProbe::cause);
        current != Cause::Unexplained
            && printer.silence.causes & !(cause::bit(current) | cause::bit(Cause::Unexplained)) != 0
    };
    let changed_at_ms =
        printers.iter().filter(has_changed).map(|printer| printer.silence.cause_since_ms).max();

    let candidates =
        printers.iter().filter(|printer| may_probe(site, printer) && !excluded.contains(printer.ip));
    let reason_of =
        |printer: &'s SilentPrinter| Some((reason_to_probe(site, printer, changed_at_ms)?, printer));
    let mut due = Vec::from_iter(candidates.clone().filter_map(reason_of));

    let latest_probe = Millis(printers.iter().map(probed_at_ms).max().unwrap_or(0));
    if due.is_empty() && latest_probe.has_lasted(site.settings.metering.every_ms, site.now) {
        let longest_waiting = candidates.min_by_key(|printer| probed_at_ms(printer));
        due.extend(longest_waiting.map(|printer| (ProbeReason::Routine, printer)));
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
    let Some(probe) = &silence.probe else {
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
        let neighbours = NeighbourEvidence { has_agents: self.has_agents, ..probed };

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
            let refusal = evidence.earlier_refusal.as_ref().filter(|refusal| {
                self.silent_addresses.contains(&refusal.address) && self.is_recent(refusal.age_ms, now)
            });

            if let Some(refusal) = refusal {
                cause = if refusal.reply() == Reply::Prohibited { Cause::Refused } else { Cause::NoRoute };
                router.clone_from(&refusal.sender);
            } else if evidence.had_absent_neighbour && !self.has_agents {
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

    /// Whether a refusal came after the printer's last answer and its last probe. One refusal thus cannot confirm itself.
    fn is_recent(&self, age_ms: u64, now: Millis) -> bool {
        now.0.saturating_sub(age_ms) > self.printer.last_seen_ms.max(probed_at_ms(&self.printer))
    }
}
