//! The purposes of a run over a unit. Each says which addresses are probed, and what is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use quire_coordinator::discovery::sweep_result;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{AddressOutcome, FoundBy, UnitRow};
use quire_snmp::SweepEvent;
use tokio::sync::mpsc;

use super::UnitProbe;
use crate::collector::shared::context::TaskContext;

pub(in crate::collector) enum RunPurpose {
    /// A pass of the unit's sweep, whose mark says which addresses are open.
    Pass,
    /// A survey: the addresses that were silent for the sweep's node. Its depth decides the passes.
    Survey,
    /// Hints: these addresses, with all credentials and retries.
    Addresses(BTreeMap<IpAddr, FoundBy>),
    /// The search for lost printers: every address without an answering printer, with one packet for each of the
    /// credentials of these numbers.
    LostPrinters(BTreeSet<u32>),
    /// A read of the twins at these addresses. The unit's known devices are other printers, and say nothing about them.
    Twins(BTreeSet<IpAddr>),
}

impl RunPurpose {
    pub(super) fn is_pass(&self) -> bool {
        matches!(self, RunPurpose::Pass)
    }

    /// The addresses that it names.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        match self {
            RunPurpose::Addresses(sources) => sources.keys().copied().collect(),
            RunPurpose::Twins(hosts) => hosts.iter().copied().collect(),
            RunPurpose::Pass | RunPurpose::Survey | RunPurpose::LostPrinters(_) => Vec::new(),
        }
    }

    pub(super) fn found_by(&self, ip: IpAddr) -> FoundBy {
        match self {
            RunPurpose::Pass | RunPurpose::Survey | RunPurpose::Twins(_) => FoundBy::Sweep,
            RunPurpose::Addresses(sources) => sources.get(&ip).copied().unwrap_or_default(),
            RunPurpose::LostPrinters(_) => FoundBy::RangeSearch,
        }
    }

    /// The present grant of `row`, if a run of the sweep that began at `started_at_ms` may continue under it.
    ///
    /// A pass belongs to its grant. Other runs need none, and must not fail because the range has moved: a survey that
    /// finds the first printer moves the range itself, before it logs in at the second.
    fn continued_epoch(&self, row: &UnitRow, started_at_ms: u64) -> Option<Epoch> {
        // Attempts for an earlier sweep would clear those of the present one.
        let is_present_sweep = started_at_ms >= row.tried_at_ms;
        (is_present_sweep && !self.is_pass()).then_some(Epoch(row.epoch))
    }
}

impl UnitProbe {
    /// A run beside the sweeps of `row`. For the limit on SNMPv3 users, it counts as part of the latest one.
    pub(in crate::collector) fn beside_sweeps(
        context: &TaskContext,
        row: UnitRow,
        purpose: RunPurpose,
    ) -> Result<Self, TableError> {
        let started_at =
            Millis(row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms).max(row.tried_at_ms));
        let epoch = Epoch(row.epoch);

        let mut probe = UnitProbe::new(context, row, epoch, started_at, purpose)?;
        if matches!(probe.purpose, RunPurpose::Twins(_)) {
            probe.known.clear();
        }
        for occupant in probe.known.values_mut() {
            occupant.is_fresh &= occupant.is_answering;
        }
        Ok(probe)
    }

    /// Follows one sweep of the engine in a run beside the sweeps. `None` if it could not be completed.
    pub(super) async fn follow_beside_sweeps(
        &mut self,
        context: &TaskContext,
        events: mpsc::Receiver<SweepEvent>,
    ) -> Option<()> {
        let counts = self.follow(context, events, |_| {}).await.filter(|counts| counts.unconfirmed == 0)?;
        if counts.router_report.is_some() {
            self.report_router(context, counts.router_report);
        }
        Some(())
    }

    /// Takes the unit's present grant where this run may, because SNMPv3 attempts are committed only under that.
    pub(super) fn follow_grant(&mut self, context: &TaskContext) {
        // Without the row, the commit is refused and says why.
        let Ok(Some(row)) = rows::unit(&context.host.view(), &self.unit) else { return };
        self.epoch = self.purpose.continued_epoch(&row, self.started_at.0).unwrap_or(self.epoch);
    }

    /// Whether this run probes an address of its unit.
    pub(super) fn is_wanted(&self, peer: SocketAddr) -> bool {
        let is_answering = || self.known.get(&peer).is_some_and(|occupant| occupant.is_answering);
        match &self.purpose {
            RunPurpose::Pass => true,
            RunPurpose::Survey => {
                let outcome = sweep_result::outcome_at(&self.row, peer.ip());
                outcome.is_none_or(|(outcome, _)| outcome == AddressOutcome::Silent) && !is_answering()
            }
            RunPurpose::Addresses(sources) => sources.contains_key(&peer.ip()),
            RunPurpose::LostPrinters(_) => !is_answering(),
            RunPurpose::Twins(hosts) => hosts.contains(&peer.ip()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_beside_the_present_sweep_logs_in_under_a_new_grant() {
        let moved = UnitRow { epoch: 9, tried_at_ms: 500, ..UnitRow::default() };

        assert_eq!(RunPurpose::Survey.continued_epoch(&moved, 500), Some(Epoch(9)));
        assert_eq!(RunPurpose::Survey.continued_epoch(&moved, 499), None);
        assert_eq!(RunPurpose::Pass.continued_epoch(&moved, 500), None);
    }
}
