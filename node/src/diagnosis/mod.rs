//! Has nodes probe silent addresses, and collects what came back from them and from their ranges.
//!
//! *Ask it now* uses this for an operator, and `lost_printers` for the leader.

pub(crate) mod lost_printers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_cluster::Cluster;
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::network::ip_set::unit_hosts;
use quire_coordinator::silence::address::{NeighbourEvidence, NodeEvidence};
use quire_proto::cluster::DiagnoseRequest;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::NodeId;
use quire_proto::store::{AddressOutcome, UnitRow};

/// The silent addresses of a range that are probed to learn whether its router reports absent hosts.
const FREE_CONTROLS: usize = 2;

/// Lets one batch run at a time, in the order of arrival.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// An address to probe.
#[derive(Clone)]
pub(crate) struct DiagnosisTarget {
    pub(crate) ip: IpAddr,
    pub(crate) unit: String,
    /// The id and name of each node that asks.
    pub(crate) nodes: Vec<(u64, String)>,
    /// Other addresses of the range, which are probed if the targets leave its silence unexplained.
    pub(crate) controls: Vec<IpAddr>,
}

/// What came back for one target.
#[derive(Clone)]
pub(crate) struct TargetEvidence {
    pub(crate) nodes: Vec<NodeEvidence>,
    /// Without `has_agents`, which the tables know.
    pub(crate) neighbours: NeighbourEvidence,
}

/// The addresses of an IPv4 range that show whether the way there works: its likely gateways, a device that answered its
/// sweep, and free addresses. Only those that `is_allowed` accepts.
pub(crate) fn controls_in(unit: &UnitRow, is_allowed: impl Fn(&IpAddr) -> bool) -> Vec<IpAddr> {
    let Some(range) = unit.prefix.parse().ok().filter(|range: &IpNet| range.addr().is_ipv4()) else {
        return Vec::new();
    };
    let mut hosts = Vec::from_iter(unit_hosts(range, &unit.segment));
    hosts.retain(|ip| *ip != range.network() && *ip != range.broadcast());

    let outcome = |ip: &IpAddr| sweep_result::outcome_at(unit, *ip).map(|(outcome, _)| outcome);
    let gateways = hosts.first().into_iter().chain(hosts.last()).copied().filter(&is_allowed);
    let allowed = || hosts.iter().rev().skip(1).copied().filter(&is_allowed);
    let agent = allowed()
        .find(|ip| matches!(outcome(ip), Some(AddressOutcome::Printer | AddressOutcome::OtherDevice)));
    let free = allowed().filter(|ip| outcome(ip) == Some(AddressOutcome::Silent)).take(FREE_CONTROLS);

    BTreeSet::from_iter(gateways.chain(agent).chain(free)).into_iter().collect()
}

/// Probes the targets, and then the controls of the ranges in which silence is still unexplained.
pub(crate) async fn probe_batch(cluster: &Cluster, batch: &[DiagnosisTarget]) -> Vec<TargetEvidence> {
    let _turn = TURN.lock().await;
    let evidence = probe(cluster, batch).await;
    let mut ranges = BTreeMap::new();
    add_to_ranges(&mut ranges, batch, &evidence);

    let mut controls = Vec::new();
    let mut controlled = BTreeSet::new();
    for (target, nodes) in batch.iter().zip(&evidence) {
        if needs_controls(nodes, &ranges[&target.unit]) && controlled.insert(&target.unit) {
            controls.extend(target.controls.iter().map(|ip| DiagnosisTarget { ip: *ip, ..target.clone() }));
        }
    }
    let control_evidence = probe(cluster, &controls).await;
    add_to_ranges(&mut ranges, &controls, &control_evidence);

    let result = |(target, nodes): (&DiagnosisTarget, Vec<NodeEvidence>)| {
        let range = &ranges[&target.unit];
        let nodes = nodes.into_iter().map(|got| range.explain(got)).collect();
        TargetEvidence { nodes, neighbours: range.neighbours }
    };
    batch.iter().zip(evidence).map(result).collect()
}

/// What came back from all probed addresses of one range.
#[derive(Default)]
struct RangeReplies {
    neighbours: NeighbourEvidence,
    /// A router's refusal, by the name of the node that got it.
    refusals: BTreeMap<String, NodeEvidence>,
}

impl RangeReplies {
    /// Routers limit their errors, so one refusal explains all silence in a range in which nothing answers.
    fn explain(&self, got: NodeEvidence) -> NodeEvidence {
        let is_open = !self.neighbours.has_live_host && !self.neighbours.reports_absent_hosts;
        let refusal = self.refusals.get(&got.node).filter(|_| is_open && got.reply() == Some(Reply::Nothing));
        refusal.cloned().unwrap_or(got)
    }
}

fn add_to_ranges(
    ranges: &mut BTreeMap<String, RangeReplies>,
    targets: &[DiagnosisTarget],
    evidence: &[Vec<NodeEvidence>],
) {
    for (target, nodes) in targets.iter().zip(evidence) {
        let range = ranges.entry(target.unit.clone()).or_default();
        for got in nodes {
            range.neighbours.has_live_host |= got.is_live();
            range.neighbours.reports_absent_hosts |= got.reply() == Some(Reply::NoHost);
            if matches!(got.reply(), Some(Reply::Prohibited | Reply::NoRoute | Reply::Loop)) {
                range.refusals.insert(got.node.clone(), got.clone());
            }
        }
    }
}

fn needs_controls(nodes: &[NodeEvidence], range: &RangeReplies) -> bool {
    if nodes.iter().any(NodeEvidence::is_live) {
        return false;
    }

    match nodes.iter().filter_map(NodeEvidence::reply).max() {
        Some(Reply::Nothing) => !range.neighbours.reports_absent_hosts,
        Some(Reply::NoHost) => !range.neighbours.has_live_host,
        _ => false,
    }
}

/// What each target's nodes got, in the order of the targets.
async fn probe(cluster: &Cluster, targets: &[DiagnosisTarget]) -> Vec<Vec<NodeEvidence>> {
    let mut by_node: BTreeMap<(u64, String), BTreeSet<IpAddr>> = BTreeMap::new();
    for target in targets {
        for node in &target.nodes {
            by_node.entry(node.clone()).or_default().insert(target.ip);
        }
    }

    let calls = Vec::from_iter(
        by_node.into_iter().map(|((id, name), addresses)| probe_from(cluster, id, name, addresses)),
    );
    let replies = futures::future::join_all(calls).await;

    let got = BTreeMap::from_iter(replies.into_iter().flatten());
    let of_target = |target: &DiagnosisTarget| {
        Vec::from_iter(target.nodes.iter().filter_map(|(id, _)| got.get(&(*id, target.ip)).cloned()))
    };
    targets.iter().map(of_target).collect()
}

async fn probe_from(
    cluster: &Cluster,
    id: u64,
    name: String,
    addresses: BTreeSet<IpAddr>,
) -> BTreeMap<(u64, IpAddr), NodeEvidence> {
    let request =
        DiagnoseRequest { envelope: None, addresses: addresses.iter().map(IpAddr::to_string).collect() };
    let reply = cluster.diagnose_on(NodeId(id), request).await;
    let reply = reply
        .inspect_err(|status| tracing::warn!(node = %name, %status, "a node did not probe addresses"))
        .unwrap_or_default();

    let error = reply.error.as_deref().unwrap_or("the node is busy or cannot be reached");
    let mut got = BTreeMap::new();
    for (position, ip) in addresses.into_iter().enumerate() {
        let evidence = reply.evidence.get(position).cloned().ok_or_else(|| error.to_owned());
        got.insert((id, ip), NodeEvidence { node: name.clone(), evidence, hears_icmp: reply.hears_icmp });
    }
    got
}
