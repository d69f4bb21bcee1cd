//! Probes between two sweeps of a unit: of hinted addresses, or of its whole range for lost printers.
//!
//! They use the sweep's own code, so they contact only what a sweep would, and count as part of the unit's latest sweep for the
//! limit on SNMPv3 users. They report readings, but no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use quire_coordinator::hints::HintOutcome;
use quire_coordinator::schedule::coverage::Coverage;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{AddressOutcome, FoundBy, UnitRow};

use super::UnitSweep;
use crate::collector::TaskContext;

/// What is probed.
pub(in crate::collector) enum HintedProbe {
    /// These addresses, with all credentials and retries.
    Addresses(BTreeMap<IpAddr, FoundBy>),
    /// Every address without an answering printer, with one packet for each of the credentials of these numbers.
    Range(BTreeSet<u32>),
}

impl UnitSweep {
    pub(in crate::collector) fn of_hints(
        tools: &TaskContext,
        row: UnitRow,
        probe: HintedProbe,
    ) -> Result<Self, TableError> {
        let started_at =
            Millis(row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms).max(row.tried_at_ms));
        let epoch = Epoch(row.epoch);
        let coverage = Coverage::new(row.prefix.parse().unwrap_or_default());

        let mut sweep = Self::prepare(tools, row, epoch, started_at, coverage)?;
        sweep.mark.passes = None;
        sweep.hinted = Some(probe);
        for resident in sweep.known.values_mut() {
            resident.fresh &= resident.is_answering;
        }
        Ok(sweep)
    }

    /// Probes and reads, and returns the outcome of each address that was contacted.
    pub(in crate::collector) async fn run_hinted(
        mut self,
        tools: &TaskContext,
    ) -> BTreeMap<IpAddr, HintOutcome> {
        let (mut peers, _) = self.hosts(tools);
        peers.retain(|peer| self.is_hinted(*peer));

        for is_allowed in [true, false] {
            let scoped = tools.restricted_unless(is_allowed);
            let some: Vec<SocketAddr> =
                peers.iter().copied().filter(|peer| tools.scope.allows(*peer) == is_allowed).collect();
            let offers = match &self.hinted {
                Some(HintedProbe::Range(numbers)) => numbers
                    .iter()
                    .filter_map(|number| Some(vec![scoped.credential(*number)?.clone()]))
                    .collect(),
                _ => vec![scoped.credentials.to_vec()],
            };

            for credentials in offers.into_iter().filter(|_| !some.is_empty()) {
                let open = some.iter().copied().filter(|peer| !self.finished.contains(peer)).collect();
                self.probe(&scoped, (open, credentials), &[]).await;
            }
        }

        let outcome = |ip: IpAddr| match self.outcomes.get(ip) {
            Some(AddressOutcome::Printer) => HintOutcome::Printer,
            None | Some(AddressOutcome::Silent | AddressOutcome::Incomplete) => HintOutcome::Silent,
            Some(_) => HintOutcome::NoPrinter,
        };
        peers.iter().map(|peer| (peer.ip(), outcome(peer.ip()))).collect()
    }

    fn is_hinted(&self, peer: SocketAddr) -> bool {
        match &self.hinted {
            Some(HintedProbe::Addresses(sources)) => sources.contains_key(&peer.ip()),
            Some(HintedProbe::Range(_)) => {
                !self.known.get(&peer).is_some_and(|resident| resident.is_answering)
            }
            None => false,
        }
    }

    /// Whether a hinted probe has met a printer that is read with an SNMPv3 user. Its reads try the users, so one more attempt
    /// would only bring a lockout nearer.
    pub(super) fn is_left_to_reads(&self, tools: &TaskContext, peer: SocketAddr, engine_id: &[u8]) -> bool {
        let Some(resident) = self.known.get(&peer).filter(|_| self.hinted.is_some()) else { return false };
        let has_user = tools.credential(resident.credential).is_some_and(|it| it.user().is_some());
        has_user && resident.facts.engine_id.as_deref().is_none_or(|known| known == engine_id)
    }

    /// The hinted addresses inside the unit.
    pub(super) fn hinted_addresses(&self) -> Vec<IpAddr> {
        let Some((HintedProbe::Addresses(sources), prefix)) = self.hinted.as_ref().zip(self.unit.prefix())
        else {
            return Vec::new();
        };
        sources.keys().copied().filter(|ip| prefix.contains(ip)).collect()
    }

    pub(super) fn found_by(&self, ip: IpAddr) -> FoundBy {
        match &self.hinted {
            Some(HintedProbe::Addresses(sources)) => sources.get(&ip).copied().unwrap_or_default(),
            Some(HintedProbe::Range(_)) => FoundBy::RangeSearch,
            None => FoundBy::Sweep,
        }
    }
}
