//! *Ask it now*: has every node that may search an address probe it, in the background. The results go to the `board`.
//!
//! Invariant: only searched addresses are asked, by the nodes that zones and placements admit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_cluster::{Cluster, clock};
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::planner::Searchers;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::version::VERSION_15;
use quire_proto::cluster::DiagnoseRequest;
use quire_proto::id::NodeId;
use quire_proto::message;
use quire_proto::store::{AddressOutcome, UnitRow};

use super::AddressExplainer;
use super::board::{AskResult, AskedAddress, BOARD};
use super::cause::{NeighbourEvidence, NodeEvidence, SilenceCause};
use crate::console::ConsoleState;
use crate::console::control::{self, ApiError, bad_request};

/// The most addresses of one request. They take up to an hour.
const MAX_ADDRESSES: usize = 1_000;
/// Addresses in one call of a node. A later request waits for one call at most.
const BATCH_SIZE: usize = 16;
/// The silent addresses of a range that are probed to learn whether its router reports absent hosts.
const CONTROLS_PER_RANGE: usize = 2;

/// Lets one batch run at a time, in the order of arrival.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// When an address's range is swept after the probes, which lists a printer there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::console) enum SweepAfter {
    Always,
    IfAnswered,
}

#[derive(Clone)]
struct Target {
    address: AskedAddress,
    unit: String,
    /// The id and name of each node that asks.
    nodes: Vec<(u64, String)>,
    controls: Vec<IpAddr>,
}

/// Begins to ask the searched ones among these addresses, and returns how many are being asked.
pub(in crate::console) async fn start(
    state: &Arc<ConsoleState>,
    addresses: Vec<IpAddr>,
    by: &str,
    sweep: SweepAfter,
) -> Result<usize, ApiError> {
    if state.cluster.is_search_paused() {
        return Err(bad_request(message::search_paused().text));
    }
    if rows::meta(&state.cluster.view())?.cluster_version < VERSION_15 {
        return Err(bad_request(message::nodes_outdated().text));
    }

    let cluster = state.cluster.clone();
    let planning = tokio::task::spawn_blocking(move || plan(&cluster, &addresses));
    let mut targets = planning.await.map_err(ApiError::internal)??;

    let waiting = targets.iter().filter(|target| BOARD.lock().is_pending(&target.address)).count();
    let wanted = targets.len();
    targets.retain(|target| BOARD.lock().begin(&target.address));
    let count = waiting + targets.len();
    if count == 0 && wanted > 0 {
        return Err(bad_request("too many addresses are being asked: try again in a few minutes"));
    }

    tracing::info!(by, addresses = targets.len(), "asking addresses from every node");
    let asking = ask_all(Arc::clone(state), targets, by.to_owned(), sweep);
    tokio::spawn(state.stop.clone().run_until_cancelled_owned(asking));
    Ok(count)
}

fn plan(cluster: &Cluster, addresses: &[IpAddr]) -> Result<Vec<Target>, TableError> {
    let tables = cluster.view();
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let explainer = AddressExplainer::new(&tables, &settings)?;
    let searchers = Searchers::read(&tables, &settings)?;
    let name_of = |id: u64| explainer.names.get(&id).cloned().unwrap_or_default();

    let mut targets = Vec::new();
    for &ip in addresses.iter().filter(|ip| explainer.exclusion_of(**ip).is_none()) {
        for (row, unit) in explainer.units_at(ip) {
            let nodes = Vec::from_iter(searchers.of(&unit).iter().map(|node| (node.id, name_of(node.id))));
            if nodes.is_empty() || !is_host(&unit, ip) || !explainer.answer_in(row, &unit, ip)?.searched {
                continue;
            }

            let is_control =
                |other: &IpAddr| !addresses.contains(other) && explainer.exclusion_of(*other).is_none();
            let controls = silent_hosts(&unit).filter(is_control).take(CONTROLS_PER_RANGE).collect();
            targets.push(Target {
                address: AskedAddress { zone: unit.zone, ip },
                unit: unit.unit,
                nodes,
                controls,
            });
        }
        if targets.len() >= MAX_ADDRESSES {
            break;
        }
    }

    targets.sort_by(|one, other| one.address.cmp(&other.address));
    targets.dedup_by(|one, other| one.address == other.address);
    Ok(targets)
}

/// False for the first and the broadcast address of the unit's network.
fn is_host(unit: &UnitRow, ip: IpAddr) -> bool {
    let Ok(network @ IpNet::V4(_)) = unit.segment.parse::<IpNet>() else { return true };
    network.prefix_len() > 30 || (ip != network.network() && ip != network.broadcast())
}

/// The last few IPv4 addresses of a range that were silent in its sweep. The very last one is often the router.
fn silent_hosts(unit: &UnitRow) -> impl Iterator<Item = IpAddr> {
    let range = unit.prefix.parse().ok().filter(|range: &IpNet| range.addr().is_ipv4());
    let hosts = range.into_iter().flat_map(|range| range.hosts().rev().skip(1).take(16));
    hosts.filter(move |ip| matches!(sweep_result::outcome_at(unit, *ip), Some((AddressOutcome::Silent, _))))
}

async fn ask_all(state: Arc<ConsoleState>, targets: Vec<Target>, by: String, sweep: SweepAfter) {
    // A sweep uses up the routers' ICMP errors, so the sweeps come last.
    let mut sweeps = BTreeMap::new();
    for batch in targets.chunks(BATCH_SIZE) {
        let results = ask_batch(&state.cluster, batch).await;

        for (target, result) in batch.iter().zip(results) {
            let has_answered =
                plain_cause(&result.nodes).is_some_and(|cause| cause <= SilenceCause::OnlyEngineAnswers);
            if has_answered || sweep == SweepAfter::Always {
                sweeps.insert(target.unit.clone(), target.address.ip);
            }
            BOARD.lock().finish(target.address.clone(), result);
        }
    }

    for ip in sweeps.into_values() {
        if let Err(error) = control::request_sweep(&state, &ip.to_string(), &by).await {
            let why = error.message();
            tracing::warn!(%ip, why, "the range of an address that was asked is not swept: run `quire sweep ADDRESS`");
        }
    }
}

fn plain_cause(nodes: &[NodeEvidence]) -> Option<SilenceCause> {
    SilenceCause::of(nodes, NeighbourEvidence::default())
}

/// The units of the targets that have this cause.
fn units_with(cause: SilenceCause, targets: &[Target], evidence: &[Vec<NodeEvidence>]) -> BTreeSet<String> {
    let matching = targets.iter().zip(evidence).filter(|(_, nodes)| plain_cause(nodes) == Some(cause));
    matching.map(|(target, _)| target.unit.clone()).collect()
}

/// Probes the targets, and then the controls of the ranges in which total silence is still unexplained.
async fn ask_batch(cluster: &Cluster, batch: &[Target]) -> Vec<AskResult> {
    let _turn = TURN.lock().await;
    let evidence = probe(cluster, batch).await;

    let mut reporting = units_with(SilenceCause::Absent, batch, &evidence);
    let mut unexplained = &units_with(SilenceCause::RangeDropped, batch, &evidence) - &reporting;
    let mut controls = Vec::new();
    for target in batch.iter().filter(|target| unexplained.remove(&target.unit)) {
        for &ip in &target.controls {
            let address = AskedAddress { ip, ..target.address.clone() };
            controls.push(Target { address, ..target.clone() });
        }
    }

    let control_evidence = probe(cluster, &controls).await;
    reporting.extend(units_with(SilenceCause::Absent, &controls, &control_evidence));

    let at = clock::now();
    let results = batch.iter().zip(evidence);
    results
        .map(|(target, nodes)| AskResult {
            at,
            nodes,
            has_absent_neighbour: reporting.contains(&target.unit),
        })
        .collect()
}

/// What each target's nodes got, in the order of the targets.
async fn probe(cluster: &Cluster, targets: &[Target]) -> Vec<Vec<NodeEvidence>> {
    let mut by_node: BTreeMap<(u64, String), BTreeSet<IpAddr>> = BTreeMap::new();
    for target in targets {
        for node in &target.nodes {
            by_node.entry(node.clone()).or_default().insert(target.address.ip);
        }
    }

    let calls = Vec::from_iter(
        by_node.into_iter().map(|((id, name), addresses)| probe_from(cluster, id, name, addresses)),
    );
    let replies = futures::future::join_all(calls).await;

    let got = BTreeMap::from_iter(replies.into_iter().flatten());
    let of_target = |target: &Target| {
        Vec::from_iter(target.nodes.iter().filter_map(|(id, _)| got.get(&(*id, target.address.ip)).cloned()))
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
