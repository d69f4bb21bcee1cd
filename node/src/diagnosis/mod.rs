//! Has nodes probe silent addresses, and collects what came back from them and from their ranges.
//!
//! *Ask it now* uses this for an operator, and `lost_printers` for the leader.

pub(crate) mod lost_printers;

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_cluster::Cluster;
use quire_coordinator::silence::address::NodeEvidence;
use quire_coordinator::silence::batch::{DiagnosisTarget, ProbeBatch, TargetEvidence};
use quire_proto::cluster::DiagnoseRequest;
use quire_proto::id::NodeId;

/// Lets one of the operators' batches run at a time, in the order of arrival.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Whether the nodes' sweeps wait for the probes, with which they share the routers' ICMP errors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sweeps {
    Wait,
    /// Silent printers are probed in every read interval, which would starve the search.
    Continue,
}

/// Like [`probe_with_controls`], after the operators' earlier batches.
pub(crate) async fn probe_batch(cluster: &Cluster, targets: &[DiagnosisTarget]) -> Vec<TargetEvidence> {
    let _turn = TURN.lock().await;
    probe_with_controls(cluster, targets, Sweeps::Wait).await
}

/// Probes the targets, and then the controls of the ranges in which silence is still unexplained.
async fn probe_with_controls(
    cluster: &Cluster,
    targets: &[DiagnosisTarget],
    sweeps: Sweeps,
) -> Vec<TargetEvidence> {
    let batch = ProbeBatch::new(targets, probe(cluster, targets, sweeps).await);
    let control_evidence = probe(cluster, batch.controls(), sweeps).await;
    batch.finish(&control_evidence)
}

/// What each target's nodes got, in the order of the targets.
async fn probe(cluster: &Cluster, targets: &[DiagnosisTarget], sweeps: Sweeps) -> Vec<Vec<NodeEvidence>> {
    let mut by_node: BTreeMap<(u64, String), BTreeMap<IpAddr, bool>> = BTreeMap::new();
    for target in targets {
        for node in &target.nodes {
            by_node.entry(node.clone()).or_default().insert(target.ip, target.is_quick);
        }
    }

    let calls = Vec::from_iter(
        by_node.into_iter().map(|((id, name), addresses)| probe_from(cluster, id, name, addresses, sweeps)),
    );
    let replies = futures::future::join_all(calls).await;

    let got = BTreeMap::from_iter(replies.into_iter().flatten());
    let of_target = |target: &DiagnosisTarget| {
        Vec::from_iter(target.nodes.iter().filter_map(|(id, _)| got.get(&(*id, target.ip)).cloned()))
    };
    targets.iter().map(of_target).collect()
}

/// `addresses` says of each whether its probe is quick.
async fn probe_from(
    cluster: &Cluster,
    id: u64,
    name: String,
    addresses: BTreeMap<IpAddr, bool>,
    sweeps: Sweeps,
) -> BTreeMap<(u64, IpAddr), NodeEvidence> {
    let mut addresses = Vec::from_iter(addresses);
    addresses.sort_by_key(|(_, is_quick)| *is_quick);

    let request = DiagnoseRequest {
        envelope: None,
        addresses: addresses.iter().map(|(ip, _)| ip.to_string()).collect(),
        quick: addresses.iter().filter(|(_, is_quick)| *is_quick).count() as u32,
        holds_sweeps: sweeps == Sweeps::Wait,
    };
    let reply = cluster.diagnose_on(NodeId(id), request).await;
    let reply = reply
        .inspect_err(|status| tracing::warn!(node = %name, %status, "a node did not probe addresses"))
        .unwrap_or_default();

    let error = reply.error.as_deref().unwrap_or("the node is busy or cannot be reached");
    let mut got = BTreeMap::new();
    for (position, (ip, _)) in addresses.into_iter().enumerate() {
        let evidence = reply.evidence.get(position).cloned().ok_or_else(|| error.to_owned());
        got.insert((id, ip), NodeEvidence { node: name.clone(), evidence, hears_icmp: reply.hears_icmp });
    }
    got
}
