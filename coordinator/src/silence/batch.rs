//! A batch of probes: first its targets, and then other addresses of their ranges, which explain what is left.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::store::{AddressOutcome, UnitRow};

use super::address::{NeighbourEvidence, NodeEvidence};
use crate::discovery::sweep_result;
use crate::network::ip_set::unit_hosts;

/// The silent addresses of a range that are probed to learn what comes back where no host is.
const FREE_CONTROLS: usize = 2;
/// The devices of a range that are probed to learn whether the way there works.
const AGENT_CONTROLS: usize = 2;

/// An address to probe.
#[derive(Clone, Debug)]
pub struct DiagnosisTarget {
    pub ip: IpAddr,
    pub unit: String,
    /// The id and name of each node that asks.
    pub nodes: Vec<(u64, String)>,
    pub controls: ControlAddresses,
    /// It gets no slow round, which takes two seconds and waits for an error that a router has held back.
    pub is_quick: bool,
}

/// Other addresses of a target's range, which are probed if the targets leave its silence unexplained.
#[derive(Clone, Debug, Default)]
pub struct ControlAddresses {
    /// The addresses that gateways usually have.
    gateways: Vec<IpAddr>,
    /// Devices that answered its sweep.
    agents: Vec<IpAddr>,
    free: Vec<IpAddr>,
}

impl ControlAddresses {
    /// Those of an IPv4 range that `is_allowed` accepts.
    pub fn of(unit: &UnitRow, is_allowed: impl Fn(&IpAddr) -> bool) -> ControlAddresses {
        let Some(range) = unit.prefix.parse().ok().filter(|range: &IpNet| range.addr().is_ipv4()) else {
            return ControlAddresses::default();
        };
        let mut hosts = Vec::from_iter(unit_hosts(range, &unit.segment));
        hosts.retain(|ip| *ip != range.network() && *ip != range.broadcast());

        let outcomes = sweep_result::latest_outcomes(unit);
        let inner = hosts.get(1..hosts.len().saturating_sub(1)).unwrap_or_default();
        let with_outcome = |wanted: &[AddressOutcome], count: usize| {
            let found = inner
                .iter()
                .rev()
                .filter(|ip| outcomes.get(ip).is_some_and(|outcome| wanted.contains(outcome)));
            Vec::from_iter(found.copied().filter(&is_allowed).take(count))
        };

        ControlAddresses {
            gateways: hosts.first().into_iter().chain(hosts.last()).copied().filter(&is_allowed).collect(),
            agents: with_outcome(&[AddressOutcome::Printer, AddressOutcome::OtherDevice], AGENT_CONTROLS),
            free: with_outcome(&[AddressOutcome::Silent], FREE_CONTROLS),
        }
    }
}

/// What came back for one target.
#[derive(Clone, Debug)]
pub struct TargetEvidence {
    pub nodes: Vec<NodeEvidence>,
    /// Without `has_agents`, which the tables know.
    pub neighbours: NeighbourEvidence,
}

/// A batch whose targets are probed.
pub struct ProbeBatch<'a> {
    targets: &'a [DiagnosisTarget],
    /// What each target's nodes got.
    evidence: Vec<Vec<NodeEvidence>>,
    ranges: BTreeMap<&'a str, RangeReplies>,
    controls: Vec<DiagnosisTarget>,
}

impl<'a> ProbeBatch<'a> {
    pub fn new(targets: &'a [DiagnosisTarget], evidence: Vec<Vec<NodeEvidence>>) -> ProbeBatch<'a> {
        let mut ranges: BTreeMap<&str, RangeReplies> = BTreeMap::new();
        for (target, nodes) in targets.iter().zip(&evidence) {
            let range = ranges.entry(&target.unit).or_default();
            range.has_slow_target |= !target.is_quick;
            nodes.iter().for_each(|got| range.add(target, got));
        }

        let mut controls = Vec::new();
        let mut chosen = BTreeSet::new();
        for (target, nodes) in targets.iter().zip(&evidence) {
            let needed = ranges[target.unit.as_str()].controls_for(target, nodes);
            let new = needed.into_iter().filter(|ip| chosen.insert((&target.unit, *ip)));

            // A printer that is off may stay in its router's ARP table, so only a free address shows that no errors come.
            let slow = target.controls.free.first().filter(|_| ranges[target.unit.as_str()].has_slow_target);
            controls.extend(new.map(|ip| DiagnosisTarget {
                ip,
                is_quick: slow != Some(&ip),
                ..target.clone()
            }));
        }
        ProbeBatch { targets, evidence, ranges, controls }
    }

    /// The further addresses to probe.
    pub fn controls(&self) -> &[DiagnosisTarget] {
        &self.controls
    }

    /// The evidence for each target. `control_evidence` is in the order of [`Self::controls`].
    pub fn finish(mut self, control_evidence: &[Vec<NodeEvidence>]) -> Vec<TargetEvidence> {
        for (control, nodes) in self.controls.iter().zip(control_evidence) {
            let Some(range) = self.ranges.get_mut(control.unit.as_str()) else { continue };
            nodes.iter().for_each(|got| range.add(control, got));
            if control.controls.free.contains(&control.ip) && nodes.iter().any(answers_only_ping) {
                range.pinged_free_addresses += 1;
            }
        }

        let result = |(target, nodes): (&DiagnosisTarget, Vec<NodeEvidence>)| {
            let range = &self.ranges[target.unit.as_str()];
            let nodes = nodes.into_iter().map(|got| range.explain(got)).collect();
            TargetEvidence { nodes, neighbours: range.neighbours }
        };
        self.targets.iter().zip(self.evidence).map(result).collect()
    }
}

/// What came back from all probed addresses of one range.
#[derive(Default)]
struct RangeReplies {
    neighbours: NeighbourEvidence,
    /// A router's refusal, by the name of the node that got it.
    refusals: BTreeMap<String, NodeEvidence>,
    pinged_free_addresses: usize,
    has_slow_target: bool,
}

impl RangeReplies {
    fn add(&mut self, target: &DiagnosisTarget, got: &NodeEvidence) {
        self.neighbours.has_live_host |= got.is_live();
        self.neighbours.has_other_host |= got.is_live() && !target.controls.gateways.contains(&target.ip);
        self.neighbours.reports_absent_hosts |= got.reply() == Some(Reply::NoHost);
        if matches!(got.reply(), Some(Reply::Prohibited | Reply::NoRoute | Reply::Loop)) {
            self.refusals.insert(got.node.clone(), got.clone());
        }
    }

    fn controls_for(&self, target: &DiagnosisTarget, nodes: &[NodeEvidence]) -> Vec<IpAddr> {
        let ControlAddresses { gateways, agents, free } = &target.controls;
        if nodes.iter().any(|got| got.is_live() && !answers_only_ping(got)) {
            return Vec::new();
        }
        if nodes.iter().any(answers_only_ping) {
            return free.clone();
        }

        let is_prompt = |got: &NodeEvidence| got.evidence.as_ref().is_ok_and(|got| got.is_host_unreachable);
        let may_show_more = self.has_slow_target || !self.refusals.is_empty();
        match nodes.iter().filter_map(NodeEvidence::reply).max() {
            Some(Reply::Nothing) if may_show_more && !self.neighbours.reports_absent_hosts => {
                [&gateways[..], agents, free].concat()
            }
            Some(Reply::NoHost) if !self.neighbours.has_live_host => [&gateways[..], agents].concat(),
            Some(Reply::NoRoute) if nodes.iter().any(is_prompt) && !self.neighbours.has_route() => {
                agents.iter().chain(free.first()).copied().collect()
            }
            _ => Vec::new(),
        }
    }

    fn explain(&self, mut got: NodeEvidence) -> NodeEvidence {
        // Some NATs answer every ping themselves.
        if self.pinged_free_addresses >= FREE_CONTROLS
            && let Ok(evidence) = &mut got.evidence
        {
            evidence.answers_ping = false;
        }

        // Routers limit their errors, so one refusal explains all silence in a range in which nothing answers.
        let is_open = !self.neighbours.has_live_host && !self.neighbours.reports_absent_hosts;
        let refusal = self.refusals.get(&got.node).filter(|_| is_open && got.reply() == Some(Reply::Nothing));
        refusal.cloned().unwrap_or(got)
    }
}

fn answers_only_ping(got: &NodeEvidence) -> bool {
    got.evidence
        .as_ref()
        .is_ok_and(|got| got.answers_ping && !got.answers_other_port && got.reply() == Reply::Nothing)
}
