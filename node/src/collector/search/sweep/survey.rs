//! A survey of a range that another node has swept: this node probes the addresses that were silent for that one.
//!
//! Like a hinted probe, it counts as part of the range's latest sweep for the limit on SNMPv3 users.

use std::net::{SocketAddr, SocketAddrV4};

use quire_coordinator::discovery::sweep_result;
use quire_coordinator::network::block;
use quire_coordinator::schedule::turns::{DueSurvey, SurveyDepth};
use quire_coordinator::store::search_log;
use quire_coordinator::store::tables::TableError;
use quire_proto::store::observation::What;
use quire_proto::store::{AddressOutcome, SurveyMark, UnitRow};
use quire_snmp::{SubnetStep, Sweep, SweepEvent, SweepPass, SweepPasses};

use super::{HintedProbe, UnitSweep};
use crate::collector::shared::context::TaskContext;

impl UnitSweep {
    pub(in crate::collector) fn for_survey(context: &TaskContext, row: UnitRow) -> Result<Self, TableError> {
        Self::for_hints(context, row, HintedProbe::Silent)
    }

    /// Whether neither the latest sweep nor a read has had an answer from an address.
    pub(super) fn was_silent(&self, peer: SocketAddr) -> bool {
        let outcome = sweep_result::outcome_at(&self.row, peer.ip());
        outcome.is_none_or(|(outcome, _)| outcome == AddressOutcome::Silent)
            && !self.known.get(&peer).is_some_and(|occupant| occupant.is_answering)
    }

    /// Probes, reads, and reports the survey's end. `None` if it could not be completed.
    pub(in crate::collector) async fn run_survey(
        mut self,
        context: &TaskContext,
        due: DueSurvey,
    ) -> Option<()> {
        let (mut peers, has_neighbours) = self.hosts(context);
        peers.retain(|peer| self.was_silent(*peer));

        self.pass = match due.depth {
            SurveyDepth::Search => Some(SweepPass::Both),
            // The sweep reaches this range, and later ones give this node its turn.
            SurveyDepth::Sample if search_log::is_live(&self.row) => Some(SweepPass::First),
            SurveyDepth::Sample if has_neighbours => Some(SweepPass::Both),
            SurveyDepth::Sample => sample_gateways(context, &peers).await?.next_pass(),
        };
        if self.pass.is_some() {
            self.probe_by_scope(context, peers, &[]).await?;
        }

        let is_search = self.pass == Some(SweepPass::Both);
        let what = What::Survey(SurveyMark { round_ms: due.round_ms, is_search, ..SurveyMark::default() });
        let reporter = context.reporter.deferred(context.settings.metering.every_ms);
        reporter.report(reporter.unit_observation(self.unit.as_str(), self.epoch, what));
        Some(())
    }
}

/// How the gateways of a range answer this node.
enum GatewayAnswer {
    Silent,
    /// A sweep sends no ping, so its node may get the same.
    Ping,
    /// An answer or a closed port, which the sweep did not get.
    Udp,
    /// The range has no usual gateway.
    Unknown,
}

impl GatewayAnswer {
    fn next_pass(self) -> Option<SweepPass> {
        match self {
            GatewayAnswer::Silent => None,
            GatewayAnswer::Ping | GatewayAnswer::Unknown => Some(SweepPass::First),
            GatewayAnswer::Udp => Some(SweepPass::Both),
        }
    }
}

/// Probes and pings the first and the last of these hosts. `None` if that could not be completed.
async fn sample_gateways(context: &TaskContext, peers: &[SocketAddr]) -> Option<GatewayAnswer> {
    let Some(SocketAddr::V4(first)) = peers.first() else { return Some(GatewayAnswer::Unknown) };
    let last_octet = |peer: &SocketAddr| match peer {
        SocketAddr::V4(peer) => Some(peer.ip().octets()[3]),
        SocketAddr::V6(_) => None,
    };
    let octets = || peers.iter().filter_map(last_octet).filter(|octet| (1..u8::MAX).contains(octet));
    let mut hosts = Vec::from_iter(octets().min().into_iter().chain(octets().max()));
    hosts.dedup();
    if hosts.is_empty() {
        return Some(GatewayAnswer::Unknown);
    }

    let subnet = SocketAddrV4::new(block::range_around(*first.ip()).network(), first.port());
    let step = SubnetStep::FirstPass { subnet, hosts, ping: context.settings.discovery.ping };
    let scoped = context.restricted_unless(peers.iter().all(|peer| context.scope.allows(*peer)));
    let sweep = Sweep {
        peers: Box::new(std::iter::empty()),
        credentials: scoped.credentials.to_vec(),
        oids: quire_device::probe_oids(),
    };
    let passes = SweepPasses { pass: SweepPass::First, ..SweepPasses::default() };

    let mut events = context.snmp.sweep_in_steps(sweep, vec![step].into_iter(), passes);
    let mut has_host = false;
    let mut has_udp_error = false;
    loop {
        match events.recv().await? {
            SweepEvent::Answered { .. } | SweepEvent::NeedsCredentials { .. } => {
                return Some(GatewayAnswer::Udp);
            }
            SweepEvent::Progress { finished, steps, .. } => {
                has_host |= steps.iter().any(|answers| answers.icmp_hosts > 0);
                has_udp_error |= !finished.is_empty();
            }
            SweepEvent::Done(_) if has_host && has_udp_error => return Some(GatewayAnswer::Udp),
            SweepEvent::Done(_) if has_host => return Some(GatewayAnswer::Ping),
            SweepEvent::Done(counts) => return (counts.unconfirmed == 0).then_some(GatewayAnswer::Silent),
        }
    }
}
