//! *Ask it now*: has every node that may search an address probe it, in the background. The results go to the `board`.
//!
//! Invariant: only searched addresses are asked, by the nodes that zones and placements admit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_cluster::{Cluster, clock};
use quire_coordinator::planner::Searchers;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::schedule::search_window::SearchWindow;
use quire_coordinator::silence::address::SilenceCause;
use quire_coordinator::silence::batch::{ControlAddresses, DiagnosisTarget};
use quire_coordinator::store::tables::TableError;
use quire_proto::message;
use quire_proto::store::UnitRow;

use super::AddressExplainer;
use super::board::{AskResult, AskedAddress, BOARD};
use crate::console::ConsoleState;
use crate::console::control::{self, ApiError, bad_request};
use crate::diagnosis;

/// The most addresses of one request. They take up to two hours.
const MAX_ADDRESSES: usize = 1_000;
/// Addresses in one call of a node. A later request waits for one call at most.
const BATCH_SIZE: usize = 16;

/// When an address's range is swept after the probes, which lists a printer there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::console) enum SweepAfter {
    Always,
    IfAnswered,
    Never,
}

#[derive(Clone)]
struct Target {
    address: AskedAddress,
    probe: DiagnosisTarget,
}

/// Begins to ask the searched ones among these addresses, and returns how many are being asked.
pub(in crate::console) async fn start(
    state: &Arc<ConsoleState>,
    addresses: Vec<IpAddr>,
    by: &str,
    sweep: SweepAfter,
) -> Result<usize, ApiError> {
    start_outside(state, addresses, by, sweep, HiddenNetworks::default()).await
}

/// Like [`start`], but no address in `hidden` is probed as a neighbour.
pub(super) async fn start_outside(
    state: &Arc<ConsoleState>,
    addresses: Vec<IpAddr>,
    by: &str,
    sweep: SweepAfter,
    hidden: HiddenNetworks,
) -> Result<usize, ApiError> {
    if state.cluster.is_search_paused() {
        return Err(bad_request(message::search_paused().text));
    }

    let cluster = state.cluster.clone();
    let planning = tokio::task::spawn_blocking(move || plan(&cluster, &addresses, &hidden));
    let AskPlan { mut targets, closed } = planning.await.map_err(ApiError::internal)??;
    if let Some(reason) = closed.filter(|_| targets.is_empty()) {
        return Err(bad_request(reason));
    }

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

/// Whether an address is being asked, in any zone.
pub(super) fn is_pending(ip: IpAddr) -> bool {
    BOARD.lock().has_pending(ip)
}

/// How an address would be asked in each zone, and why not, if that is for its search hours.
pub(super) fn probes_of(
    cluster: &Cluster,
    ip: IpAddr,
) -> Result<(Vec<DiagnosisTarget>, Option<String>), TableError> {
    let AskPlan { targets, closed } = plan(cluster, &[ip], &HiddenNetworks::default())?;
    Ok((targets.into_iter().map(|target| target.probe).collect(), closed))
}

struct AskPlan {
    targets: Vec<Target>,
    /// Why an address is left out, if that is for its search hours.
    closed: Option<String>,
}

fn plan(cluster: &Cluster, addresses: &[IpAddr], hidden: &HiddenNetworks) -> Result<AskPlan, TableError> {
    let tables = cluster.view();
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let explainer = AddressExplainer::new(&tables, &settings)?;
    let searchers = Searchers::read(&tables, &settings)?;
    let name_of = |id: u64| explainer.names.get(&id).cloned().unwrap_or_default();

    let mut targets = Vec::new();
    let mut closed = None;
    for &ip in addresses.iter().filter(|ip| explainer.exclusion_of(**ip).is_none()) {
        for (row, unit) in explainer.units_at(ip) {
            let nodes = Vec::from_iter(searchers.of(&unit).iter().map(|node| (node.id, name_of(node.id))));
            if nodes.is_empty() || !is_host(&unit, ip) || !explainer.answer_in(row, &unit, ip)?.searched {
                continue;
            }

            let rules = settings.discovery.rules.of_unit(&tables, &unit)?;
            if let Some(window) = SearchWindow::of(rules, clock::now()).filter(|window| !window.is_open) {
                closed = Some(format!(
                    "{ip} gets no probe outside its search hours. The next are {}",
                    window.text
                ));
                continue;
            }

            let is_silent_printer = |other: IpAddr| {
                explainer
                    .device_at(&unit.zone, other)
                    .is_ok_and(|device| device.is_some_and(|device| device.misses > 0))
            };
            let is_control = |other: &IpAddr| {
                !addresses.contains(other)
                    && explainer.exclusion_of(*other).is_none()
                    && !hidden.covers_network(&other.to_string())
                    && !is_silent_printer(*other)
            };
            let controls = ControlAddresses::of(&unit, is_control);
            let probe = DiagnosisTarget { ip, unit: unit.unit, nodes, controls, is_quick: false };
            targets.push(Target { address: AskedAddress { zone: unit.zone, ip }, probe });
        }
        if targets.len() >= MAX_ADDRESSES {
            break;
        }
    }

    targets.sort_by(|one, other| one.address.cmp(&other.address));
    targets.dedup_by(|one, other| one.address == other.address);
    Ok(AskPlan { targets, closed })
}

/// False for the first and the broadcast address of the unit's network.
fn is_host(unit: &UnitRow, ip: IpAddr) -> bool {
    let Ok(network @ IpNet::V4(_)) = unit.segment.parse::<IpNet>() else { return true };
    network.prefix_len() > 30 || (ip != network.network() && ip != network.broadcast())
}

async fn ask_all(state: Arc<ConsoleState>, targets: Vec<Target>, by: String, sweep: SweepAfter) {
    // A sweep uses up the routers' ICMP errors, so the sweeps come last.
    let mut sweeps = BTreeMap::new();
    for batch in targets.chunks(BATCH_SIZE) {
        let probes = Vec::from_iter(batch.iter().map(|target| target.probe.clone()));
        let results = diagnosis::probe_batch(&state.cluster, &probes).await;

        for (target, evidence) in batch.iter().zip(results) {
            let cause = SilenceCause::of(&evidence.nodes, evidence.neighbours);
            let has_answered = cause.is_some_and(|cause| cause <= SilenceCause::OnlyEngineAnswers);
            if has_answered && sweep == SweepAfter::IfAnswered || sweep == SweepAfter::Always {
                sweeps.insert(target.probe.unit.clone(), target.address.ip);
            }
            BOARD.lock().finish(target.address.clone(), AskResult { at: clock::now(), evidence });
        }
    }

    for ip in sweeps.into_values() {
        if let Err(error) = control::request_sweep(&state, &ip.to_string(), &by).await {
            let why = error.message();
            tracing::warn!(%ip, why, "the range of an address that was asked is not swept: run `quire sweep ADDRESS`");
        }
    }
}
