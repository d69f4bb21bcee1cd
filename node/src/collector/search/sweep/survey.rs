//! A survey of a range that another node has swept: this node probes the addresses that were silent for that one.
//!
//! Like a hinted probe, it counts as part of the range's latest sweep for the limit on SNMPv3 users.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use quire_coordinator::network::block::OctetSet;
use quire_coordinator::schedule::turns::{DueSurvey, SearchReason, SurveyDepth};
use quire_coordinator::store::search_log;
use quire_proto::store::SurveyMark;
use quire_proto::store::observation::What;
use quire_snmp::{CommunityPolicy, SweepEvent, SweepPass, SweepPasses};

use super::UnitProbe;
use crate::collector::search::communities::policy_of_range;
use crate::collector::search::probes::{ScopedPeers, has_host, passes_of, split_address};
use crate::collector::shared::context::TaskContext;

impl UnitProbe {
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
            SurveyDepth::Gateways | SurveyDepth::Sample | SurveyDepth::Search => {
                peers.retain(|peer| self.is_wanted(*peer))
            }
        }

        let signs = match due.depth {
            SurveyDepth::Answers | SurveyDepth::Search => RangeSigns::Unknown,
            SurveyDepth::Sample if search_log::is_live(&self.row) => RangeSigns::Live,
            SurveyDepth::Sample if has_neighbours => RangeSigns::Neighbours,
            SurveyDepth::Gateways | SurveyDepth::Sample => sample_gateways(context, &peers).await?,
        };
        let pass = survey_pass(due, signs);
        if let Some(pass) = pass {
            for group in ScopedPeers::split(context, peers) {
                let events = self.start(
                    &group,
                    SweepPasses { communities: Some(self.survey_policy(due)), ..passes_of(pass) },
                );
                self.follow_beside_sweeps(group.context(), events).await?;
            }
        }

        let what = What::Survey(survey_mark(due, pass, answered));
        let reporter = context.reporter.deferred(context.settings.metering.every_ms);
        reporter.report(reporter.unit_observation(self.unit.as_str(), self.epoch, what));
        Some(())
    }

    /// A survey that only repeats a sweep sends the same communities. Any other may be the first search that reaches the range.
    fn survey_policy(&self, due: DueSurvey) -> CommunityPolicy {
        let turn = self.row.sweep.as_ref().and_then(|sweep| sweep.passes).map_or(0, |passes| passes.turn);
        match due.reason {
            SearchReason::Requested => CommunityPolicy::default(),
            SearchReason::Turn | SearchReason::NodesDiffer => policy_of_range(&self.row, turn),
            _ => policy_of_range(&self.row, 0),
        }
    }
}

/// What a sample knows of its range before it probes all addresses.
#[derive(Clone, Copy, Debug)]
enum RangeSigns {
    /// The sweep reaches the range, and later ones give this node its turn.
    Live,
    /// A neighbour table has an address of the range.
    Neighbours,
    /// The gateways do not answer this node.
    Silent,
    /// A gateway answers a ping. A sweep sends none, so its node may get the same.
    Ping,
    /// A gateway answers or has a closed port, which the sweep did not get.
    Udp,
    /// No gateway was probed.
    Unknown,
}

/// What a survey sends to its addresses; `None` for nothing.
fn survey_pass(due: DueSurvey, signs: RangeSigns) -> Option<SweepPass> {
    let pass = match (due.depth, signs) {
        (SurveyDepth::Answers, _) => SweepPass::Single,
        (SurveyDepth::Search, _) | (_, RangeSigns::Neighbours | RangeSigns::Udp) => SweepPass::Both,
        (_, RangeSigns::Live | RangeSigns::Ping | RangeSigns::Unknown) => SweepPass::First,
        (_, RangeSigns::Silent) => return None,
    };

    let is_between_sweeps = due.reason == SearchReason::BetweenSweeps;
    Some(if is_between_sweeps { SweepPass::Light { seed: due.round_ms } } else { pass })
}

/// The report of a survey that has sent `pass`. `answered` has the hosts that had answered this node.
fn survey_mark(due: DueSurvey, pass: Option<SweepPass>, answered: Bytes) -> SurveyMark {
    if due.depth == SurveyDepth::Answers {
        return SurveyMark { answered, ..SurveyMark::default() };
    }

    let is_between_sweeps = due.reason == SearchReason::BetweenSweeps;
    let is_search = pass == Some(SweepPass::Both);
    SurveyMark { round_ms: due.round_ms, is_search, is_between_sweeps, ..SurveyMark::default() }
}

/// Probes and pings the first and the last of these hosts. `None` if that could not be completed.
async fn sample_gateways(context: &TaskContext, peers: &[SocketAddr]) -> Option<RangeSigns> {
    let is_host = |peer: &&SocketAddr| (1..u8::MAX).contains(&split_address(**peer).1);
    let hosts = || peers.iter().filter(is_host).copied();
    let gateways = BTreeSet::from_iter(hosts().min().into_iter().chain(hosts().max()));
    if gateways.is_empty() {
        return Some(RangeSigns::Unknown);
    }

    let mut has_icmp = false;
    let mut has_udp_error = false;
    let mut is_confirmed = true;
    for group in ScopedPeers::split(context, gateways) {
        let mut events = group.probe_in_steps(false, None, |_| true, Vec::into_iter);
        loop {
            match events.recv().await? {
                SweepEvent::Answered { .. } | SweepEvent::NeedsCredentials { .. } => {
                    return Some(RangeSigns::Udp);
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
        (true, true) => Some(RangeSigns::Udp),
        (true, false) => Some(RangeSigns::Ping),
        (false, _) => is_confirmed.then_some(RangeSigns::Silent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survey_between_sweeps_is_light_and_does_not_count_as_a_search() {
        let light = Some(SweepPass::Light { seed: 7 });
        let table = [
            (SearchReason::BetweenSweeps, SurveyDepth::Search, RangeSigns::Unknown, light, false),
            (SearchReason::BetweenSweeps, SurveyDepth::Sample, RangeSigns::Ping, light, false),
            (SearchReason::BetweenSweeps, SurveyDepth::Sample, RangeSigns::Silent, None, false),
            (SearchReason::Sample, SurveyDepth::Sample, RangeSigns::Ping, Some(SweepPass::First), false),
            (SearchReason::Sample, SurveyDepth::Sample, RangeSigns::Udp, Some(SweepPass::Both), true),
            (SearchReason::Requested, SurveyDepth::Search, RangeSigns::Unknown, Some(SweepPass::Both), true),
        ];

        for (reason, depth, signs, pass, is_search) in table {
            let due = DueSurvey { reason, depth, round_ms: 7, not_before: None };
            assert_eq!(survey_pass(due, signs), pass, "{due:?}, {signs:?}");
            assert_eq!(survey_mark(due, pass, Bytes::new()).is_search, is_search, "{due:?}, {signs:?}");
        }
    }
}
