//! Where a search may have missed printers: ranges with unconfirmed silence, and those that routers refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ipnet::IpNet;
use quire_proto::router_report::RouterReport;
use quire_snmp::{Slowdown, SlowdownCause};

/// Prefixes in one remark, and remarks about routers.
const MAX_LISTED: usize = 8;

#[derive(Default)]
pub(super) struct SearchDoubts {
    pub(super) unconfirmed: BTreeSet<IpNet>,
    pub(super) reports: BTreeMap<IpNet, RouterReport>,
    /// The engine's state, and since when it has been of this kind.
    slowdown: Option<(Slowdown, Instant)>,
}

impl SearchDoubts {
    /// Takes the engine's state. Returns a remark if the search has begun to wait, or slowed down for a new reason.
    pub(super) fn follow(&mut self, slowdown: Option<Slowdown>, now: Instant) -> Option<String> {
        let kind = |slowdown: Slowdown| (slowdown.cause, slowdown.limit.is_some());
        if self.slowdown.map(|(before, _)| kind(before)) == slowdown.map(kind) {
            return None;
        }

        self.slowdown = slowdown.map(|slowdown| (slowdown, now));
        slowdown.map(|slowdown| slowdown.to_string())
    }

    fn waiting(&self) -> Option<(Slowdown, Instant)> {
        self.slowdown.filter(|(slowdown, _)| slowdown.limit.is_none())
    }

    pub(super) fn has_waited_too_long(&self, now: Instant) -> bool {
        self.waiting().is_some_and(|(slowdown, since)| {
            slowdown.cause != SlowdownCause::LocalOutage && now >= since + Slowdown::MAX_WAIT
        })
    }

    /// The unconfirmed ranges as few prefixes. A search that was cut short adds the range that it was waiting for.
    pub(super) fn unconfirmed_prefixes(&self, has_ended: bool) -> Vec<IpNet> {
        let awaited = self.waiting().filter(|_| !has_ended).map(|(slowdown, _)| slowdown.near);
        IpNet::aggregate(&self.unconfirmed.iter().copied().chain(awaited).collect())
    }

    /// What to tell the operator at the end.
    pub(super) fn remarks(&self, has_ended: bool) -> Vec<String> {
        let mut by_report: BTreeMap<RouterReport, Vec<IpNet>> = BTreeMap::new();
        for (range, report) in &self.reports {
            by_report.entry(*report).or_default().push(*range);
        }

        let describe = |(report, ranges)| format!("{report}: probes to {}", list(&IpNet::aggregate(&ranges)));
        let mut remarks: Vec<String> = by_report.into_iter().take(MAX_LISTED).map(describe).collect();

        let unconfirmed = self.unconfirmed_prefixes(has_ended);
        if !unconfirmed.is_empty() {
            let prefixes = list(&unconfirmed);
            remarks.push(format!("the search is incomplete: nothing showed that probes reach {prefixes}"));
        }
        remarks
    }
}

fn list(prefixes: &[IpNet]) -> String {
    let listed = Vec::from_iter(prefixes.iter().take(MAX_LISTED).map(IpNet::to_string)).join(", ");
    match prefixes.len().saturating_sub(MAX_LISTED) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
