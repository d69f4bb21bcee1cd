//! A survey of a range that another node has swept: this node probes the addresses that were silent for that one.
//!
//! Like a hinted probe, it counts as part of the range's latest sweep for the limit on SNMPv3 users.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quire_coordinator::network::block::OctetSet;
use quire_coordinator::schedule::turns::{DueSurvey, SearchReason, SurveyDepth};
use quire_coordinator::store::search_log;
use quire_proto::store::SurveyMark;
use quire_proto::store::observation::What;
use quire_snmp::{SweepEvent, SweepPass};

use super::UnitSweep;
use super::passes::has_host;
use crate::collector::search::probes::{ScopedPeers, split_address};
use crate::collector::shared::context::TaskContext;

impl UnitSweep {
    /// Probes, reads, and reports the survey's end. `None` if it could not be completed.
    pub(in crate::collector) async fn run_survey(
        mut self,
        context: &TaskContext,
        due: DueSurvey,
    ) -> Option<()> {
        let (mut peers, has_neighbours) = self.hosts(context);
        let answered = search_log::entry(&self.row, context.host.me().id.0).answered;
        match due.depth {
            SurveyDepth::Answers => peers.retain(|peer| has_host(OctetSet::decode(&answered), *peer)),
            SurveyDepth::Sample | SurveyDepth::Search => peers.retain(|peer| self.is_wanted(*peer)),
        }

        self.pass = match due.depth {
            SurveyDepth::Answers => Some(SweepPass::Single),
            SurveyDepth::Search => Some(SweepPass::Both),
            // The sweep reaches this range, and later ones give this node its turn.
            SurveyDepth::Sample if search_log::is_live(&self.row) => Some(SweepPass::First),
            SurveyDepth::Sample if has_neighbours => Some(SweepPass::Both),
            SurveyDepth::Sample => sample_gateways(context, &peers).await?.next_pass(),
        };
        let is_between_sweeps = due.reason == SearchReason::BetweenSweeps;
        if is_between_sweeps {
            // No sweep at this hour will give the range its retries and its other credentials.
            self.pass = self.pass.and(Some(SweepPass::Both));
        }
        if self.pass.is_some() {
            self.probe(context, peers, &[]).await?;
        }

        let is_search = self.pass == Some(SweepPass::Both) && !is_between_sweeps;
        let what = What::Survey(match due.depth {
            SurveyDepth::Answers => SurveyMark { answered, ..SurveyMark::default() },
            SurveyDepth::Sample | SurveyDepth::Search => {
                SurveyMark { round_ms: due.round_ms, is_search, is_between_sweeps, ..SurveyMark::default() }
            }
        });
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
    let is_host = |peer: &&SocketAddr| (1..u8::MAX).contains(&split_address(**peer).1);
    let hosts = || peers.iter().filter(is_host).copied();
    let gateways = BTreeSet::from_iter(hosts().min().into_iter().chain(hosts().max()));
    if gateways.is_empty() {
        return Some(GatewayAnswer::Unknown);
    }

    let mut has_icmp = false;
    let mut has_udp_error = false;
    let mut is_confirmed = true;
    for group in ScopedPeers::split(context, gateways) {
        let mut events = group.probe_in_steps(false, |_| true, Vec::into_iter);
        loop {
            match events.recv().await? {
                SweepEvent::Answered { .. } | SweepEvent::NeedsCredentials { .. } => {
                    return Some(GatewayAnswer::Udp);
                }
                SweepEvent::Progress { finished, steps, .. } => {
                    has_icmp |= steps.iter().any(|answers| answers.icmp_hosts > 0);
                    has_udp_error |= !finished.is_empty();
                }
                SweepEvent::Done(counts) => {
                    is_confirmed &= counts.unconfirmed == 0;
                    break;
                }
            }
        }
    }

    match (has_icmp, has_udp_error) {
        (true, true) => Some(GatewayAnswer::Udp),
        (true, false) => Some(GatewayAnswer::Ping),
        (false, _) => is_confirmed.then_some(GatewayAnswer::Silent),
    }
}
