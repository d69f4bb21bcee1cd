//! The evidence about each address range, from its own row or that of its block.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::router_report::{RouterReason, RouterReport};
use quire_proto::store::{AddressOutcome, UnitRow};

use super::cause::DoubtCause;
use crate::discovery::{router_reports, sweep_result};
use crate::network::block::Block;
use crate::network::printer_reach;
use crate::schedule::search_tally::SearchTally;
use crate::silence::cause::Cause;
use crate::silence::range::RangeSilence;
use crate::store::silent_count;

/// What the search knows about one range.
pub(super) struct RangeEvidence {
    pub(super) prefix: IpNet,
    pub(super) is_live: bool,
    pub(super) printers: u64,
    is_unassigned: bool,
    is_unconfirmed: bool,
    /// All its printers are offline, or a sweep has ended and nothing has answered by SNMP since it began.
    is_silent: bool,
    loss: Option<RangeSilence>,
    report: Option<RouterReport>,
}

impl RangeEvidence {
    /// The ranges of a row. Those of a block that are merely silent are left out.
    pub(super) fn of_row(row: &UnitRow) -> Vec<RangeEvidence> {
        let Some(block) = Block::of(row) else { return Vec::from_iter(RangeEvidence::of_range(row)) };
        let is_plain = row.node > 0 && row.router_reports.is_empty() && row.unconfirmed.is_empty();

        let evidence = |octet: u8| {
            let state = block.states.get(octet);
            (state.is_live() || !is_plain).then(|| RangeEvidence {
                is_live: state.is_live(),
                is_silent: state.has_result,
                ..RangeEvidence::of_path(row, block.range(octet).into())
            })
        };
        block.rowless().iter().filter_map(evidence).collect()
    }

    fn of_path(row: &UnitRow, prefix: IpNet) -> RangeEvidence {
        RangeEvidence {
            prefix,
            is_live: false,
            printers: 0,
            is_unassigned: row.node == 0,
            is_unconfirmed: router_reports::is_unconfirmed_at(row, prefix.addr()),
            is_silent: false,
            loss: None,
            report: router_reports::report_at(row, prefix.addr()),
        }
    }

    fn of_range(row: &UnitRow) -> Option<RangeEvidence> {
        let path = RangeEvidence::of_path(row, row.prefix.parse().ok()?);
        let tally = SearchTally::of_row(row);

        let mut outcomes = row.last_sweep.iter().flat_map(|result| &result.groups);
        let has_answers = outcomes.any(|group| group.outcome() != AddressOutcome::Silent)
            || row.sweep.as_ref().is_some_and(|sweep| sweep.responders > 0);

        // Printers may have been found since the sweep, or by another node.
        let is_reached = row.printers.iter().flat_map(|group| &group.nodes).any(|node| node.answers);
        let has_silence = printer_reach::has_silence(&row.printers);
        let has_working_printers = tally.printers > 0 && (is_reached || !has_silence);

        Some(RangeEvidence {
            is_live: tally.live > 0,
            printers: tally.printers,
            is_silent: silent_count::is_all_offline(row)
                || (row.last_sweep.is_some() && !has_answers && !has_working_printers),
            loss: RangeSilence::of(row),
            // A router that stops only some nodes hides no printer.
            report: path.report.filter(|_| !(is_reached && has_silence)),
            ..path
        })
    }

    /// The router's report, if it is a reason for doubt. Unused parts of a live network are expected to have no route, and
    /// so is the rest of a range that has only a small subnet.
    fn refusal(&self, is_network_live: bool) -> Option<RouterReport> {
        let should_be_routed =
            if self.is_live { self.is_silent && self.printers > 0 } else { !is_network_live };

        // While a read waits for a printer's ARP reply, a sweep gets a prompt error there and takes it for a missing route.
        let is_reached = self.loss.as_ref().is_some_and(|loss| loss.finding.cause == Cause::SwitchedOff);
        self.report
            .filter(|report| report.reason == RouterReason::Prohibited || (should_be_routed && !is_reached))
    }

    /// The likeliest cause for which the range as a whole may hide printers.
    pub(super) fn cause(&self, is_network_live: bool) -> Option<DoubtCause> {
        // A refusal that the printers' own probes have met says more than the sweep's: it counts them.
        let comes_first = |loss: &RangeSilence| {
            loss.is_lost || matches!(loss.finding.cause, Cause::Refused | Cause::NoRoute)
        };

        if self.is_unassigned {
            Some(DoubtCause::Unassigned)
        } else if let Some(loss) = self.loss.clone().filter(comes_first) {
            Some(DoubtCause::Lost(loss))
        } else if let Some(report) = self.refusal(is_network_live) {
            Some(DoubtCause::Router(report))
        } else if let Some(loss) = self.loss.clone() {
            // A rejected login is a doubt about the printers' addresses.
            (loss.finding.cause != Cause::LoginRejected).then_some(DoubtCause::Lost(loss))
        } else if self.is_unconfirmed {
            Some(DoubtCause::FailedPathCheck)
        } else if self.is_silent && self.printers > 0 {
            Some(DoubtCause::SilentPrinters)
        } else {
            (self.is_silent && self.is_live).then_some(DoubtCause::NoSnmp)
        }
    }
}

/// The ranges of a row that a router refuses, without those that merely look unused.
pub fn refused_ranges(row: &UnitRow) -> Vec<(IpNet, RouterReport)> {
    if row.router_reports.is_empty() {
        return Vec::new();
    }

    RangeEvidence::of_row(row).iter().filter_map(|range| Some((range.prefix, range.refusal(true)?))).collect()
}

/// The addresses of a range at which a login or a read has failed, by cause.
pub(super) fn failed_addresses(row: &UnitRow, prefix: IpNet) -> BTreeMap<DoubtCause, Vec<IpAddr>> {
    let result = row.last_sweep.as_ref().or_else(|| row.sweep.as_ref()?.result.as_ref());

    let mut failed: BTreeMap<DoubtCause, Vec<IpAddr>> = BTreeMap::new();
    for run in result.into_iter().flat_map(|result| sweep_result::runs(result, prefix)) {
        if let Some(cause) = DoubtCause::of_outcome(run.outcome, run.reason) {
            failed.entry(cause).or_default().extend(run.addresses());
        }
    }
    failed
}
