//! The task that reads neighbour tables: this host's for lost printers, and the routers' for those and for new hosts.
//!
//! With the source `routers`, each router is read every five minutes, and each new pair of address and MAC becomes a hint. Without
//! it, only the routers that `hops` found are read, and only while a MAC address is sought.
//!
//! Invariant: SNMPv3 users are tried at a router once per round in the whole cluster, as in `explore`. The user that
//! the router accepted is committed, so that any node can use it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use quire_cluster::{Cluster, clock};
use quire_coordinator::hints::Hint;
use quire_coordinator::hints::neighbours::{READ_IN_PART, ROUTER_INTERVAL_MS, RouterChoice};
use quire_coordinator::planner::NodeView;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_device::{LockoutGuard, NeighbourTable, RouterOutcome, UsmRound};
use quire_proto::address::Mac;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{FoundBy, RouterRow};
use quire_snmp::{Credential, Snmp};
use tokio_util::sync::CancellationToken;

use crate::collector::search::explore::RouterLogin;
use crate::collector::shared::credentials::CredentialCache;
use crate::collector::shared::usm_attempts::round_start;
use crate::hints::hint_board;
use crate::routes;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often this node's routers are selected again while the settings and the members do not change.
const CHOICE_INTERVAL: Duration = Duration::from_secs(30);
/// The time between two reads of a router that only serve the search for lost printers' MAC addresses.
const SEARCH_INTERVAL: Duration = Duration::from_secs(15 * 60);
const MAX_CONCURRENT_ROUTERS: usize = 8;

#[derive(Default)]
struct RouterState {
    read_at: Option<Instant>,
    /// The credential that the router last answered.
    credential: Option<Arc<Credential>>,
    /// The round in which the router refused an SNMPv3 user that it had accepted before.
    refused_in: Option<Millis>,
    problem: Option<String>,
}

/// The result of reading one router.
struct NeighbourRead {
    router: IpAddr,
    state: RouterState,
    /// Empty if the read failed.
    table: Vec<(IpAddr, Mac)>,
}

/// The inputs and the time of a choice of routers.
struct LastChoice {
    settings: Arc<Settings>,
    /// The nodes of the zone that could read routers.
    eligible_nodes: BTreeSet<NodeId>,
    at: Instant,
}

/// The reader of one node's neighbour tables.
pub(crate) struct NeighbourWatcher {
    cluster: Cluster,
    snmp: Snmp,
    lockout_guard: LockoutGuard,
    credentials: CredentialCache,
    routers: BTreeMap<IpAddr, RouterState>,
    last_choice: Option<LastChoice>,
}

impl NeighbourWatcher {
    pub(in crate::collector) fn new(cluster: Cluster, snmp: Snmp, lockout_guard: LockoutGuard) -> Self {
        let credentials = CredentialCache::default();
        NeighbourWatcher {
            cluster,
            snmp,
            lockout_guard,
            credentials,
            routers: BTreeMap::new(),
            last_choice: None,
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let cluster = self.cluster.clone();
        let own_table = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if hint_board(&cluster).sought().has_any(clock::monotonic_millis()) {
                    find_sought(&cluster, &routes::neighbour_table());
                }
            }
        };
        let routers = async {
            hint_board(&cluster).fetched_pairs.cancelled().await;
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.poll().await?;
            }
        };

        tokio::select! {
            () = stop.cancelled() => Ok(()),
            result = own_table => result,
            result = routers => result,
        }
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        let Ok(Some(settings)) = self.cluster.settings() else { return Ok(()) };
        let is_router_source_on = settings.discovery.hints.has(FoundBy::Router);
        self.choose_routers(&settings)?;
        self.report_problems(is_router_source_on);

        let is_wanted =
            is_router_source_on || hint_board(&self.cluster).sought().has_any(clock::monotonic_millis());
        let has_quorum = self.cluster.watch_status().borrow().quorum;
        if !is_wanted || !has_quorum {
            return Ok(());
        }

        let interval =
            if is_router_source_on { Duration::from_millis(ROUTER_INTERVAL_MS) } else { SEARCH_INTERVAL };
        let due =
            self.routers.iter().filter(|(_, state)| state.read_at.is_none_or(|at| at.elapsed() >= interval));
        let zone = &self.cluster.me().zone;
        let is_allowed = |router: &IpAddr| {
            self.cluster.may_search(*router) && settings.read_hours_at(zone, *router).contains(clock::now())
        };
        let due: Vec<IpAddr> = due.map(|(router, _)| *router).filter(is_allowed).collect();
        if due.is_empty() {
            return Ok(());
        }

        let mut reads = Vec::new();
        for router in due {
            reads.push(self.prepare_read(&settings, router)?);
        }
        let mut results = futures::stream::iter(reads).buffer_unordered(MAX_CONCURRENT_ROUTERS);
        while let Some(NeighbourRead { router, state, table }) = results.next().await {
            self.routers.insert(router, state);
            find_sought(&self.cluster, &table);
            if is_router_source_on {
                self.learn_new_pairs(&table);
            }
        }
        Ok(())
    }

    fn choose_routers(&mut self, settings: &Arc<Settings>) -> anyhow::Result<()> {
        let is_router_source_on = settings.discovery.hints.has(FoundBy::Router);
        if !is_router_source_on && settings.discovery.hops.is_none() {
            self.routers.clear();
            self.last_choice = None;
            return Ok(());
        }

        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        let me = self.cluster.me();
        let members = rows::members(&tables)?;
        let eligible_nodes: BTreeSet<NodeId> = members
            .iter()
            .map(|member| NodeView::of(member, rows::node_liveness(&meta, member.id).is_some(), Millis(0)))
            .filter(|node| node.zone == me.zone && node.is_eligible())
            .map(|node| node.id)
            .collect();

        let last = self.last_choice.as_ref().filter(|last| Arc::ptr_eq(&last.settings, settings));
        let is_current =
            |last: &LastChoice| last.eligible_nodes == eligible_nodes && last.at.elapsed() < CHOICE_INTERVAL;
        if last.is_some_and(is_current) {
            return Ok(());
        }
        if last.is_none() {
            // New settings may bring credentials that work, and other networks to search.
            self.routers.values_mut().for_each(|state| state.read_at = None);
        }

        let mut known = rows::routers(&tables)?;
        known.retain(|row| row.zone == me.zone);
        let is_eligible = eligible_nodes.contains(&me.id);
        let gateways = routes::own_view().next_hops().into_iter().filter(|_| is_eligible).collect();
        let choice = RouterChoice {
            me: me.id,
            able: &eligible_nodes,
            rows: &known,
            gateways: &gateways,
            discovery: &settings.discovery,
        };
        let chosen = if is_router_source_on { choice.all() } else { choice.explored() };

        let mut states = std::mem::take(&mut self.routers);
        self.routers =
            chosen.into_iter().map(|router| (router, states.remove(&router).unwrap_or_default())).collect();
        self.last_choice =
            Some(LastChoice { settings: Arc::clone(settings), eligible_nodes, at: clock::monotonic() });
        Ok(())
    }

    /// Takes a router's state out of `routers`, and returns the future that reads the router and gives the state back.
    fn prepare_read(
        &mut self,
        settings: &Arc<Settings>,
        router: IpAddr,
    ) -> anyhow::Result<impl Future<Output = NeighbourRead> + use<>> {
        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        let peer = SocketAddr::new(router, settings.discovery.port);
        let began = round_start(
            &settings.discovery.schedule,
            meta.explore_asked_at_ms,
            Millis(meta.claim_renewed_at_ms),
        );
        let login = RouterLogin {
            cluster: self.cluster.clone(),
            snmp: self.snmp.clone(),
            lockout_guard: self.lockout_guard.clone(),
            peer,
            offered: self.credentials.get(&self.cluster, settings)?.for_router(peer),
            round: UsmRound { settings_index: rows::query_settings_index(&meta), began },
        };

        let mut state = self.routers.remove(&router).unwrap_or_default();
        let is_offered = |cached: &Arc<Credential>| {
            login.offered.credentials.iter().any(|offered| Arc::ptr_eq(offered, cached))
        };
        state.credential = state.credential.take().filter(is_offered);
        if state.credential.is_none() && state.refused_in != Some(began) {
            let row: Option<RouterRow> = rows::router(&tables, &self.cluster.me().zone, router)?;
            state.credential = row.and_then(|row| login.accepted_user(&row));
        }

        Ok(async move {
            let table = tokio::select! {
                biased;
                () = wait_for_pause(&login.cluster, router) => Ok(NeighbourTable::default()),
                table = read_table(&login, &mut state) => table,
            };
            state.read_at = Some(clock::monotonic());
            state.problem = match &table {
                Ok(table) => table.gap.map(|why| format!("{READ_IN_PART}, because {why}")),
                Err(why) => Some(why.clone()),
            };
            NeighbourRead { router, state, table: Vec::from_iter(table.unwrap_or_default().pairs) }
        })
    }

    fn learn_new_pairs(&self, table: &[(IpAddr, Mac)]) {
        for &(ip, mac) in table {
            let hint = Hint { mac: Some(mac), ..Hint::new(ip, FoundBy::Router) };
            let is_new = hint_board(&self.cluster).queue().is_new_pair(hint, clock::monotonic_millis());
            if is_new {
                hint_board(&self.cluster).learn(hint, false);
            }
        }
    }

    fn report_problems(&self, is_router_source_on: bool) {
        let mut failed =
            self.routers.iter().filter_map(|(router, state)| Some((router, state.problem.as_ref()?)));
        let problem = match failed.next() {
            Some((router, why)) if is_router_source_on => Some(match failed.count() {
                0 => format!("routers: {router} {why}"),
                more => format!("routers: {router} {why}, and {more} more are not read in full"),
            }),
            _ => None,
        };

        if self.cluster.health().set_hint_problem("routers", problem.clone())
            && let Some(problem) = problem
        {
            tracing::warn!(%problem, "a source of hints does not work, so new printers may be found only by the next sweep");
        }
    }
}

/// Waits until the search is paused, or the search hours of the router's network end.
async fn wait_for_pause(cluster: &Cluster, router: IpAddr) {
    while cluster.may_search(router) {
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// Reads a router's table, after finding its credential if that is not known. The error text completes the sentence
/// "the router ...".
async fn read_table(login: &RouterLogin, state: &mut RouterState) -> Result<NeighbourTable, String> {
    let credential = match state.credential.take() {
        Some(credential) => credential,
        None => login.find_credential().await.map_err(|outcome| match *outcome {
            RouterOutcome::Refused(user, _) => format!("refuses the user {user}"),
            RouterOutcome::NotTried(_) => "has accepted no SNMPv3 user".to_owned(),
            RouterOutcome::Silent | RouterOutcome::View(_) => "does not answer SNMP".to_owned(),
        })?,
    };

    match quire_device::read_neighbour_table(&login.snmp, login.peer, &credential).await {
        Ok(table) => {
            state.credential = Some(credential);
            Ok(table)
        }
        Err(error) if quire_device::usm_rejection(&error).is_some() => {
            state.refused_in = Some(login.round.began);
            Err("no longer accepts its SNMPv3 user".to_owned())
        }
        Err(_) => Err("does not answer SNMP".to_owned()),
    }
}

/// Looks up the MAC addresses of lost printers in a table, and turns their addresses into hints.
fn find_sought(cluster: &Cluster, table: &[(IpAddr, Mac)]) {
    let found = hint_board(cluster).sought().find_in(table);
    for ip in found {
        hint_board(cluster).learn(Hint::new(ip, FoundBy::MacAddress), false);
    }
}
