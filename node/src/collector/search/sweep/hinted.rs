//! Probes between two sweeps of a unit: of hinted addresses, or of its whole range for lost printers.
//!
//! They use the sweep's own code, so they contact only what a sweep would, and count as part of the unit's latest sweep for the
//! limit on SNMPv3 users. They report readings, but no progress.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use quire_coordinator::hints::HintOutcome;
use quire_proto::store::AddressOutcome;
use quire_snmp::SweepPass;

use super::{RunPurpose, UnitProbe};
use crate::collector::search::probes::{ScopedPeers, passes_of};
use crate::collector::shared::context::TaskContext;

impl UnitProbe {
    /// Probes and reads, and returns the outcome of each address that was contacted.
    pub(in crate::collector) async fn run_hinted(
        mut self,
        context: &TaskContext,
    ) -> BTreeMap<IpAddr, HintOutcome> {
        let (mut peers, _) = self.hosts(context);
        peers.retain(|peer| self.is_wanted(*peer));

        for group in ScopedPeers::split(context, peers.iter().copied()) {
            self.probe_hinted(group).await;
        }

        let outcome = |ip: IpAddr| match self.outcomes.get(ip) {
            Some(AddressOutcome::Printer) => HintOutcome::Printer,
            None | Some(AddressOutcome::Silent | AddressOutcome::Incomplete) => HintOutcome::Silent,
            Some(_) => HintOutcome::NoPrinter,
        };
        peers.iter().map(|peer| (peer.ip(), outcome(peer.ip()))).collect()
    }

    /// A range gets one probe for each credential, and other addresses one with all of them.
    async fn probe_hinted(&mut self, group: ScopedPeers) {
        let RunPurpose::LostPrinters(numbers) = &self.purpose else {
            let events = self.start(&group, passes_of(SweepPass::Single));
            self.follow_beside_sweeps(group.context(), events).await;
            return;
        };

        // A printer without SNMP has no credential. Its pages are tried after any probe.
        let mut numbers = numbers.clone();
        if numbers.remove(&0) {
            numbers.extend(group.context().credential_numbers.first());
        }

        for number in numbers {
            // A printer that is silent for a while must not get the community of another one that is lost.
            let has_other = |peer: &SocketAddr| {
                let own =
                    self.known.get(peer).and_then(|occupant| group.context().credential(occupant.credential));
                let sought = group.context().credential(number).filter(|sought| sought.user().is_none());
                own.zip(sought).is_some_and(|(own, sought)| !own.shares_community(sought))
            };
            let group = group.filtered(|peer| !self.finished.contains(peer) && !has_other(peer));
            if let Some(events) = group.probe_with(number, passes_of(SweepPass::First)) {
                self.follow_beside_sweeps(group.context(), events).await;
            }
        }
    }

    /// Whether a hinted probe has found a known printer that is read with an SNMPv3 user. Its reads try the users, so
    /// one more attempt would only bring a lockout nearer.
    pub(super) fn is_left_to_reads(&self, context: &TaskContext, peer: SocketAddr, engine_id: &[u8]) -> bool {
        if self.purpose.is_pass() {
            return false;
        }
        let Some(occupant) = self.known.get(&peer) else { return false };

        let has_user =
            context.credential(occupant.credential).is_some_and(|credential| credential.user().is_some());
        has_user && occupant.facts.engine_id.as_deref().is_none_or(|known| known == engine_id)
    }
}
