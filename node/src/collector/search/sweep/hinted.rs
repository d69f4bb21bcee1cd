//! Probes between two sweeps of a unit: of hinted addresses, or of its whole range for lost printers.
//!
//! They use the sweep's own code, so they contact only what a sweep would, and count as part of the unit's latest sweep for the
//! limit on SNMPv3 users. They report readings, but no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::hints::HintOutcome;
use quire_coordinator::schedule::coverage::Coverage;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{AddressOutcome, FoundBy, UnitRow};
use quire_snmp::{Credential, SweepPass};

use super::UnitSweep;
use crate::collector::shared::context::TaskContext;

/// The addresses that a probe between two sweeps covers.
pub(in crate::collector) enum HintedProbe {
    /// These addresses, with all credentials and retries.
    Addresses(BTreeMap<IpAddr, FoundBy>),
    /// Every address without an answering printer, with one packet for each of the credentials of these numbers.
    Range(BTreeSet<u32>),
    /// The addresses that were silent in another node's sweep (`survey`).
    Silent,
}

impl UnitSweep {
    /// A probe in the unit of `row`, as part of the unit's latest sweep.
    pub(in crate::collector) fn for_hints(
        context: &TaskContext,
        row: UnitRow,
        probe: HintedProbe,
    ) -> Result<Self, TableError> {
        let started_at =
            Millis(row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms).max(row.tried_at_ms));
        let epoch = Epoch(row.epoch);
        let coverage = Coverage::new(row.prefix.parse().unwrap_or_default());

        let mut sweep = Self::prepare(context, row, epoch, started_at, coverage)?;
        sweep.mark.passes = None;
        sweep.pass = matches!(probe, HintedProbe::Range(_)).then_some(SweepPass::First);
        sweep.hinted = Some(probe);
        for occupant in sweep.known.values_mut() {
            occupant.is_fresh &= occupant.is_answering;
        }
        Ok(sweep)
    }

    /// Probes and reads, and returns the outcome of each address that was contacted.
    pub(in crate::collector) async fn run_hinted(
        mut self,
        context: &TaskContext,
    ) -> BTreeMap<IpAddr, HintOutcome> {
        let (mut peers, _) = self.hosts(context);
        peers.retain(|peer| self.is_hinted(*peer));

        for is_allowed in [true, false] {
            let scoped = context.restricted_unless(is_allowed);
            let group: Vec<SocketAddr> =
                peers.iter().copied().filter(|peer| context.scope.allows(*peer) == is_allowed).collect();
            if group.is_empty() {
                continue;
            }

            for credentials in self.credential_sets(&scoped) {
                let open = group.iter().copied().filter(|peer| !self.finished.contains(peer)).collect();
                self.probe(&scoped, open, credentials, &[]).await;
            }
        }

        let outcome = |ip: IpAddr| match self.outcomes.get(ip) {
            Some(AddressOutcome::Printer) => HintOutcome::Printer,
            None | Some(AddressOutcome::Silent | AddressOutcome::Incomplete) => HintOutcome::Silent,
            Some(_) => HintOutcome::NoPrinter,
        };
        peers.iter().map(|peer| (peer.ip(), outcome(peer.ip()))).collect()
    }

    /// The credentials of each probe to make. A range gets one probe for each credential.
    fn credential_sets(&self, context: &TaskContext) -> Vec<Vec<Arc<Credential>>> {
        match &self.hinted {
            Some(HintedProbe::Range(numbers)) => numbers
                .iter()
                .filter_map(|number| context.credential(*number))
                .map(|credential| vec![credential.clone()])
                .collect(),
            _ => vec![context.credentials.to_vec()],
        }
    }

    fn is_hinted(&self, peer: SocketAddr) -> bool {
        match &self.hinted {
            Some(HintedProbe::Addresses(sources)) => sources.contains_key(&peer.ip()),
            Some(HintedProbe::Range(_)) => {
                !self.known.get(&peer).is_some_and(|occupant| occupant.is_answering)
            }
            Some(HintedProbe::Silent) => self.was_silent(peer),
            None => false,
        }
    }

    /// Whether a hinted probe has found a known printer that is read with an SNMPv3 user. Its reads try the users, so
    /// one more attempt would only bring a lockout nearer.
    pub(super) fn is_left_to_reads(&self, context: &TaskContext, peer: SocketAddr, engine_id: &[u8]) -> bool {
        if self.hinted.is_none() {
            return false;
        }
        let Some(occupant) = self.known.get(&peer) else { return false };

        let has_user =
            context.credential(occupant.credential).is_some_and(|credential| credential.user().is_some());
        has_user && occupant.facts.engine_id.as_deref().is_none_or(|known| known == engine_id)
    }

    /// The hinted addresses inside the unit.
    pub(super) fn hinted_addresses(&self) -> Vec<IpAddr> {
        let Some(HintedProbe::Addresses(sources)) = &self.hinted else { return Vec::new() };
        let Some(prefix) = self.unit.prefix() else { return Vec::new() };
        sources.keys().copied().filter(|ip| prefix.contains(ip)).collect()
    }

    pub(super) fn found_by(&self, ip: IpAddr) -> FoundBy {
        match &self.hinted {
            Some(HintedProbe::Addresses(sources)) => sources.get(&ip).copied().unwrap_or_default(),
            Some(HintedProbe::Range(_)) => FoundBy::RangeSearch,
            Some(HintedProbe::Silent) | None => FoundBy::Sweep,
        }
    }
}
