//! The start of the engine's sweeps for every kind of search, and the reports about their paths.
//!
//! Invariant: a search gets to the engine only through [`ScopedPeers`], so it cannot offer a credential outside its scope.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use ipnet::IpNet;
use quire_coordinator::discovery::router_reports;
use quire_coordinator::network::block::{self, OctetSet};
use quire_coordinator::store::rows;
use quire_proto::id::{Epoch, UnitId};
use quire_proto::router_report::RouterReport;
use quire_proto::store::observation::What;
use quire_snmp::{
    CommunityPolicy, Credential, RangeStep, StepSource, Sweep, SweepEvent, SweepPass, SweepPasses,
};
use tokio::sync::mpsc;

use crate::collector::shared::context::TaskContext;
use crate::collector::shared::credentials::CredentialOffer;

/// Addresses that may be offered the same credentials.
pub(super) struct ScopedPeers {
    context: TaskContext,
    peers: Vec<SocketAddr>,
}

impl ScopedPeers {
    /// Groups peers by the credentials that apply to them.
    pub(super) fn split(
        context: &TaskContext,
        peers: impl IntoIterator<Item = SocketAddr>,
    ) -> Vec<ScopedPeers> {
        let mut groups: BTreeMap<CredentialOffer, Vec<SocketAddr>> = BTreeMap::new();
        for peer in peers {
            groups.entry(context.offer_at(peer)).or_default().push(peer);
        }

        let scoped = |(offer, peers)| ScopedPeers { context: context.with_offer(&offer), peers };
        groups.into_iter().map(scoped).collect()
    }

    /// The context for whatever follows an answer of these peers.
    pub(super) fn context(&self) -> &TaskContext {
        &self.context
    }

    pub(super) fn filtered(&self, keep: impl FnMut(&SocketAddr) -> bool) -> ScopedPeers {
        ScopedPeers {
            context: self.context.clone(),
            peers: self.peers.iter().copied().filter(keep).collect(),
        }
    }

    /// Probes the peers with their credentials: all of them, unless `passes.communities` limits those.
    pub(super) fn probe(&self, mut passes: SweepPasses) -> mpsc::Receiver<SweepEvent> {
        passes.communities = Some(self.complete(passes.communities.unwrap_or_default()));

        let sweep = sweep_of(self.peers.clone(), self.context.credentials.to_vec());
        self.context.snmp.sweep_in_passes(sweep, passes)
    }

    /// Adds to a policy what this node has learned, and what the settings say.
    fn complete(&self, policy: CommunityPolicy) -> CommunityPolicy {
        let context = &self.context;
        let is_named = |credential: &&Arc<Credential>| {
            let number = context.credential_number(credential);
            self.peers.iter().any(|peer| context.is_given_to(number, peer.ip()))
        };
        let has_limit = !policy.large_networks.is_empty() && Credential::are_several(&context.credentials);

        CommunityPolicy {
            map: context.communities.clone(),
            ping: context.settings.discovery.ping,
            named: context.credentials.iter().filter(|_| has_limit).filter(is_named).cloned().collect(),
            ..policy
        }
    }

    /// Probes them with the credential of this number; `None` if they may not be offered it.
    pub(super) fn probe_with(&self, number: u32, passes: SweepPasses) -> Option<mpsc::Receiver<SweepEvent>> {
        let credential = self.context.credential(number)?.clone();
        Some(self.context.snmp.sweep_in_passes(sweep_of(self.peers.clone(), vec![credential]), passes))
    }

    /// Sends the first probes of IPv4 peers, with one step for each /24. `pings` gets its first address. `queue` hands the
    /// steps to the engine. Without a `policy`, only signs of life count, so a host gets no further credential.
    pub(super) fn probe_in_steps<Steps: StepSource + 'static>(
        &self,
        alternate: bool,
        policy: Option<CommunityPolicy>,
        pings: impl Fn(Ipv4Addr) -> bool,
        queue: impl FnOnce(Vec<RangeStep>) -> Steps,
    ) -> mpsc::Receiver<SweepEvent> {
        let for_signs =
            CommunityPolicy { map: self.context.communities.clone(), ..CommunityPolicy::default() };
        let policy = policy.map_or(for_signs, |policy| self.complete(policy));
        let pings_all = policy.ping && Credential::are_several(&self.context.credentials);

        let step = |peers: &[SocketAddr]| {
            let (range, _) = split_address(peers[0]);
            RangeStep::FirstPass {
                range: SocketAddrV4::new(range, peers[0].port()),
                hosts: peers.iter().map(|peer| split_address(*peer).1).collect(),
                ping: pings_all || self.context.settings.discovery.ping && pings(range),
            }
        };
        let ranges = self.peers.chunk_by(|one, next| split_address(*one).0 == split_address(*next).0);

        let sweep = sweep_of(Vec::new(), self.context.credentials.to_vec());
        let passes = SweepPasses {
            pass: SweepPass::First,
            alternate,
            communities: Some(policy),
            ..SweepPasses::default()
        };
        self.context.snmp.sweep_in_steps(sweep, queue(ranges.map(step).collect()), passes)
    }
}

/// A pass for addresses of which nothing is known.
pub(super) fn passes_of(pass: SweepPass) -> SweepPasses {
    SweepPasses { pass, ..SweepPasses::default() }
}

fn sweep_of(peers: Vec<SocketAddr>, credentials: Vec<Arc<Credential>>) -> Sweep {
    Sweep { peers: Box::new(peers.into_iter()), credentials, oids: quire_device::probe_oids() }
}

/// The first address of a peer's /24, and its last octet.
pub(super) fn split_address(peer: SocketAddr) -> (Ipv4Addr, u8) {
    match peer.ip() {
        IpAddr::V4(ip) => (block::range_around(ip).network(), ip.octets()[3]),
        IpAddr::V6(_) => (Ipv4Addr::UNSPECIFIED, 0),
    }
}

pub(super) fn has_host(last_octets: OctetSet, peer: SocketAddr) -> bool {
    matches!(peer, SocketAddr::V4(peer) if last_octets.contains(peer.ip().octets()[3]))
}

/// Reports which of the searched ranges of a unit or block have failed the path check, where its row says something else.
pub(super) fn report_unconfirmed(context: &TaskContext, unit: &UnitId, searched: &BTreeMap<IpNet, bool>) {
    let Ok(Some(row)) = rows::unit(&context.host.view(), unit) else { return };
    let Some(reports) = router_reports::unconfirmed_changes(&row, searched) else { return };

    let reporter = &context.reporter;
    reporter.report(reporter.unit_observation(unit.as_str(), Epoch(row.epoch), What::Routers(reports)));
}

/// Reports what routers have said about searched ranges of a unit or block, where its row says something else.
pub(super) fn report_routers(
    context: &TaskContext,
    unit: &UnitId,
    searched: &BTreeMap<IpNet, Option<RouterReport>>,
) {
    let Ok(Some(row)) = rows::unit(&context.host.view(), unit) else { return };
    let Some(reports) = router_reports::changes(&row, searched) else {
        return;
    };

    // The progress that follows it through the spool commits it.
    let reporter = context.reporter.deferred(context.settings.metering.every_ms);
    reporter.report(reporter.unit_observation(unit.as_str(), Epoch(row.epoch), What::Routers(reports)));
}
