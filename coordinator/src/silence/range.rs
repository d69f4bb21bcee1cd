//! The diagnosis of a range in which several printers have fallen silent: when it is due, whom it asks, and its result.

use std::cmp::Reverse;
use std::net::IpAddr;

use quire_proto::address;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::Millis;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::range_diagnosis::Cause;
use quire_proto::store::{AddressOutcome, DeviceRow, Meta, RangeDiagnosis, RecordDiagnoses, UnitRow};

use super::address::{NeighbourEvidence, NodeEvidence, SilenceCause};
use super::loss::is_fault;
use crate::discovery::sweep_result;
use crate::settings::{Settings, credential_numbers};
use crate::store::outcome::refuse;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::store::{rows, silent_count};
use crate::version::VERSION_16;

/// The printers that are asked in one range.
pub const SAMPLE_SIZE: usize = 3;
/// The ranges of one round. However many fall silent, the probes of a round are bounded, and one round runs at a time.
pub const RANGES_PER_ROUND: usize = 5;
/// A fault needs this many printers, because a PC may have been given the address of one.
const MIN_WITNESSES: usize = 2;
/// Added to the read interval before a range is diagnosed again, so that each printer has had a read since.
const READ_MARGIN_MS: u64 = 10_000;

/// The ranges of the next round. Those that have waited longest come first, and then those with most silent printers.
pub fn due<'u>(units: &'u [UnitRow], settings: &Settings, now: Millis) -> Vec<&'u UnitRow> {
    if settings.discovery.paused || !settings.metering.hours.contains(now) {
        return Vec::new();
    }

    let diagnosed_at = |row: &UnitRow| row.diagnosis.as_ref().map(|found| Millis(found.at_ms));
    let interval_ms = settings.metering.every_ms + READ_MARGIN_MS;
    let is_due = |row: &&UnitRow| {
        row.node > 0
            && silent_count::is_several(row, silent_count::of_unit(row).missed)
            && diagnosed_at(row).is_none_or(|at| at.has_lasted(interval_ms, now))
    };

    let mut due = Vec::from_iter(units.iter().filter(is_due));
    due.sort_by_key(|row| (diagnosed_at(row), Reverse(silent_count::of_unit(row).missed)));
    due.truncate(RANGES_PER_ROUND);
    due
}

/// A known printer that has missed its latest read.
#[derive(Clone, Debug)]
pub struct SilentPrinter {
    pub id: String,
    pub ip: IpAddr,
    /// The node that read it last. Another may never have been admitted there, and would report that as the cause.
    pub node: u64,
    pub last_seen_ms: u64,
    /// The probes carry no SNMPv3 user and read no web page, so they prove less about other printers.
    pub is_read_by_community: bool,
    /// It has rejected the SNMPv3 login, which has an alert of its own.
    pub has_rejected: bool,
}

/// The silent printers of a range, in the order in which they are sampled: those that have shown a fault, and then those
/// that answered last. Printers that have long been off thus hide no new fault.
pub fn silent_printers(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    settings: &Settings,
    row: &UnitRow,
) -> Result<Vec<SilentPrinter>, TableError> {
    let Ok(prefix) = row.prefix.parse() else { return Ok(Vec::new()) };
    let numbered = settings.snmp.iter().zip(credential_numbers(meta, settings));
    let users = Vec::from_iter(numbered.filter(|(it, _)| it.community().is_none()).map(|(_, number)| number));

    let mut printers = Vec::new();
    rows::devices_in(tables, &row.zone, prefix, |device: DeviceRow| {
        let is_silent =
            device.misses > 0 && device.unit == row.unit && device.expired_at_ms == 0 && !device.unasked;
        if let Some(peer) = address::socket(&device.address).filter(|_| is_silent) {
            let outcome = sweep_result::outcome_at(row, peer.ip());
            printers.push(SilentPrinter {
                ip: peer.ip(),
                node: device.node,
                last_seen_ms: device.last_seen_ms,
                is_read_by_community: device.credential > 0 && !users.contains(&device.credential),
                has_rejected: matches!(outcome, Some((AddressOutcome::Rejected, _))),
                id: device.id,
            });
        }
        true
    })?;

    let witnesses = row.diagnosis.as_ref().map_or(&[][..], |found| &found.witnesses);
    printers.sort_by_key(|printer| (!witnesses.contains(&printer.id), Reverse(printer.last_seen_ms)));
    Ok(printers)
}

/// The printers to ask, each at an address of its own.
pub fn sample(silent: &[SilentPrinter]) -> Vec<&SilentPrinter> {
    let mut sample: Vec<&SilentPrinter> = Vec::new();
    for printer in silent.iter().filter(|printer| !printer.has_rejected) {
        if sample.len() < SAMPLE_SIZE && sample.iter().all(|other| other.ip != printer.ip) {
            sample.push(printer);
        }
    }
    sample
}

/// What came back from a range.
pub struct RangeProbes<'a> {
    pub row: &'a UnitRow,
    /// As from [`silent_printers`].
    pub silent: &'a [SilentPrinter],
    pub sample: Vec<(&'a SilentPrinter, NodeEvidence)>,
    pub neighbours: NeighbourEvidence,
    pub read_every_ms: u64,
    pub now: Millis,
}

/// The cause at one printer, and the router that has reported it.
struct PrinterCause<'a> {
    printer: &'a SilentPrinter,
    cause: Cause,
    router: String,
    answers_ping: bool,
}

impl RangeProbes<'_> {
    /// The diagnosis to store.
    pub fn judge(&self) -> RangeDiagnosis {
        let mut causes = Vec::from_iter(self.sample.iter().map(|(printer, got)| self.cause_at(printer, got)));
        let has_fault = causes.iter().filter(|found| is_fault(found.cause)).count() >= MIN_WITNESSES;
        causes.retain(|found| is_fault(found.cause) == has_fault);
        causes.sort_by_key(|found| (found.cause == Cause::Unexplained, found.cause));

        let first = causes.first();
        let cause = first.map_or(Cause::Unexplained, |found| found.cause);
        let missed = silent_count::of_unit(self.row).missed;
        if let Some(earlier) = self.lasting_fault(cause, missed) {
            return RangeDiagnosis { at_ms: self.now.0, missed, ..earlier.clone() };
        }

        // The printers of one outage miss their first read within one interval.
        let earliest_ms = causes.iter().map(|found| found.printer.last_seen_ms).min().unwrap_or(0);
        let answered_after_ms = earliest_ms.saturating_sub(self.read_every_ms + READ_MARGIN_MS);
        let older = self.silent.iter().filter(|printer| printer.last_seen_ms < answered_after_ms).count();
        let witnesses = causes.iter().filter(|_| has_fault).map(|found| found.printer.id.clone());

        RangeDiagnosis {
            cause: cause.into(),
            router: first.map(|found| found.router.clone()).unwrap_or_default(),
            answers_ping: first.is_some_and(|found| found.answers_ping),
            is_provisional: has_fault && self.needs_confirmation(cause, &causes),
            at_ms: self.now.0,
            witnesses: witnesses.collect(),
            answered_after_ms,
            missed,
            older: if has_fault { older as u32 } else { 0 },
        }
    }

    /// The earlier fault, if it has not ended although the probes show none. Only reads end it: its printers may be off
    /// for the night, or may answer again and await their read.
    fn lasting_fault(&self, cause: Cause, missed: u32) -> Option<&RangeDiagnosis> {
        let earlier =
            self.row.diagnosis.as_ref().filter(|found| is_fault(found.cause()) && !found.is_provisional)?;
        let has_silent_witness = self.silent.iter().any(|printer| earlier.witnesses.contains(&printer.id));
        let is_recovering = cause == Cause::Answers && missed < earlier.missed;

        (!is_fault(cause) && (has_silent_witness || is_recovering)).then_some(earlier)
    }

    /// Whether a fault that the probes show may be none, so that the next read has to fail too.
    fn needs_confirmation(&self, cause: Cause, witnesses: &[PrinterCause<'_>]) -> bool {
        let earlier = self.row.diagnosis.as_ref().map(RangeDiagnosis::cause);
        if earlier.is_some_and(is_fault) {
            return false;
        }

        match cause {
            Cause::Refused | Cause::NoRoute => false,
            // The router's limit on errors may have held back its reports of absent hosts.
            Cause::Dropped => true,
            // A printer that has just been switched on answers ping before SNMP.
            _ if earlier.is_some() => true,
            _ => witnesses.iter().any(|found| !found.printer.is_read_by_community),
        }
    }

    fn cause_at<'p>(&self, printer: &'p SilentPrinter, got: &NodeEvidence) -> PrinterCause<'p> {
        let evidence = got.evidence.clone().unwrap_or_default();
        let found = |cause, router: Option<&String>| PrinterCause {
            printer,
            cause,
            router: router.cloned().unwrap_or_default(),
            answers_ping: evidence.answers_ping,
        };

        let cause = match got.cause(self.neighbours) {
            Some(SilenceCause::PrinterAnswers | SilenceCause::DeviceAnswers) => Cause::Answers,
            Some(SilenceCause::OnlyEngineAnswers) => Cause::Credentials,
            Some(SilenceCause::SnmpOff) => Cause::SnmpOff,
            Some(SilenceCause::IgnoresSnmp | SilenceCause::RangeIgnoresSnmp | SilenceCause::OnlyPing) => {
                Cause::IgnoresSnmp
            }
            Some(SilenceCause::Absent) => Cause::SwitchedOff,
            Some(SilenceCause::AbsentOrUnreachable) => Cause::OffOrUnreachable,
            Some(SilenceCause::Rejected) => Cause::Refused,
            Some(SilenceCause::NoRoute | SilenceCause::NotSent) => Cause::NoRoute,
            // A printer that is off may stay in its router's ARP table for hours, so `HostDropped` proves no firewall.
            _ => Cause::Unexplained,
        };
        if cause != Cause::Unexplained || got.evidence.is_err() {
            return found(cause, evidence.sender.as_ref());
        }

        // The reads of the silent printers may have used up the router's errors.
        let is_about_this_outage = |address: &str, age_ms: u64| {
            let is_refused = |other: &SilentPrinter| other.ip.to_string() == address;
            self.silent.iter().any(is_refused) && self.now.0.saturating_sub(age_ms) > printer.last_seen_ms
        };
        let earlier =
            evidence.earlier_refusal.as_ref().filter(|it| is_about_this_outage(&it.address, it.age_ms));
        if let Some(refusal) = earlier.filter(|_| !self.neighbours.reports_absent_hosts) {
            let cause = if refusal.reply() == Reply::Prohibited { Cause::Refused } else { Cause::NoRoute };
            return found(cause, Some(&refusal.sender));
        }

        let has_lost_reports = evidence.had_absent_neighbour && !self.neighbours.reports_absent_hosts;
        let is_range_silent = silent_count::of_unit(self.row).missed >= silent_count::expected_in(self.row);
        let is_dropped = has_lost_reports && is_range_silent && self.neighbours.has_live_host;
        found(if is_dropped { Cause::Dropped } else { Cause::Unexplained }, None)
    }
}

/// Applies the leader's diagnoses. One whose printers have answered meanwhile is dropped.
pub(crate) fn record(tables: &mut Overlay<'_>, command: &RecordDiagnoses) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if meta.cluster_version < VERSION_16 {
        return Ok(refuse("this version does not know the command"));
    }
    if command.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", command.claim)));
    }

    for range in &command.ranges {
        let Some(row) = tables.row::<UnitRow>(Table::Units, range.unit.as_bytes())? else { continue };
        if silent_count::is_several(&row, silent_count::of_unit(&row).missed) {
            let diagnosis = range.diagnosis.clone();
            tables.put(Table::Units, range.unit.as_bytes(), &UnitRow { diagnosis, ..row });
        }
    }
    Ok(Answer::Done(true))
}
