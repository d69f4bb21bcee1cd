//! The router exploration task (`[discovery] hops`): reports this node's links and what its routers know.
//!
//! `quire_coordinator::discovery::routers` decides from the replicated tables which node queries which
//! router. This task only carries that out, and commits every answer to the same tables. Each router is
//! queried once per round. A round begins with the sweep schedule or at an operator's request. Without a
//! quorum, or while the search is paused, no router is queried.
//!
//! A discovered segment is only recorded as a fact. Whether it is searched follows from the settings and the
//! operator's decision (`quire_coordinator::discovery::segments`).
//!
//! Invariant: SNMPv3 users are tried at a router once per round in the whole cluster. `RouterTrial` is
//! committed before the first packet with a user is sent.

mod login;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::discovery::routers::{
    self, ExplorationLimits, KnownRouter, NetworkMap, RouterView, SegmentVerdict,
};
use quire_coordinator::discovery::segments;
use quire_coordinator::planner::NodeView;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, CLOCK_TOLERANCE_MS};
use quire_device::{LockoutGuard, RouterOutcome, UsmPermission, UsmRound};
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{FoundSegment, Meta, ReportExploration, RouterReport, RouterRow, SegmentRow};
use quire_snmp::Snmp;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::collector::shared::credentials;
use crate::collector::shared::usm_attempts::round_start;
use crate::collector::tasks::catch_panic;
use crate::routes;

pub(in crate::collector) use login::RouterLogin;

/// How often the tables and the kernel are polled. Reading the kernel's tables takes about 100 microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Routers that this node queries at the same time, each with one request in flight.
const MAX_CONCURRENT_ROUTERS: usize = 8;

/// Live addresses on this node's links that are stored, at 18 bytes each. A router has the same limit.
const MAX_OWN_NEIGHBOURS: usize = 1_024;

/// Discovered segments in one log entry: at most about 200 KB, with chains of 32 routers.
const MAX_SEGMENTS_PER_ENTRY: usize = 256;

/// An answer that is not in the tables after this time was refused, because the zone has too many routers.
const APPLY_TIMEOUT_MS: u64 = 60_000;

/// The task that queries routers and reports their answers.
pub(crate) struct RouterExplorer {
    cluster: Cluster,
    snmp: Snmp,
    lockout_guard: LockoutGuard,
    credentials: credentials::CredentialCache,
    /// A query has no report if the router's users could not be tried for lack of a quorum.
    queries: JoinSet<(IpAddr, Option<RouterReport>)>,
    /// Routers that are being queried, or whose answers await their commit: at most
    /// [`MAX_CONCURRENT_ROUTERS`].
    busy: BTreeSet<IpAddr>,
    /// The query times of routers whose answers are committed, but may not be in this node's tables yet.
    committed: BTreeMap<IpAddr, u64>,
    /// Answers that await their commit.
    answers: Vec<RouterReport>,
    /// The inputs of the last poll, if it had nothing to do. Polls with equal inputs are skipped.
    idle_inputs: Option<PollInputs>,
    /// The number of routers and segments over the limits, as last logged.
    left_out: u32,
}

/// What the result of a poll depends on.
#[derive(Clone, PartialEq)]
struct PollInputs {
    explored_index: u64,
    settings_index: u64,
    round: Millis,
    /// Nodes that may query routers.
    eligible_nodes: Vec<u64>,
    own: RouterView,
}

/// The tables as one poll sees them.
struct ExploreState {
    settings: Arc<Settings>,
    hops: u32,
    meta: Meta,
    zone: String,
    routers: Vec<RouterRow>,
    segments: Vec<SegmentRow>,
    /// The own views of the zone's nodes that may query routers, this one included.
    origins: BTreeMap<NodeId, RouterView>,
    /// By the leader's clock, like all times in the tables. Otherwise nodes whose clocks differ would query routers in
    /// turn, endlessly.
    now: Millis,
    /// When the current round began.
    round: Millis,
}

impl RouterExplorer {
    pub(crate) fn new(cluster: Cluster, snmp: Snmp, lockout_guard: LockoutGuard) -> Self {
        RouterExplorer {
            cluster,
            snmp,
            lockout_guard,
            credentials: credentials::CredentialCache::default(),
            queries: JoinSet::new(),
            busy: BTreeSet::new(),
            committed: BTreeMap::new(),
            answers: Vec::new(),
            idle_inputs: None,
            left_out: 0,
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = tick.tick() => {}
                Some(joined) = self.queries.join_next(), if !self.queries.is_empty() => {
                    match joined.context("ask a router")? {
                        (_, Some(report)) => self.answers.push(report),
                        (router, None) => drop(self.busy.remove(&router)),
                    }
                }
            }
            self.poll().await?;
        }
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        if self.cluster.is_search_paused() || !self.busy.iter().all(|router| self.cluster.may_search(*router))
        {
            // Dropping the queries aborts them. Their routers are queried again after the pause, or in their search hours.
            self.queries = JoinSet::new();
            self.answers.clear();
            self.busy.clear();
            return Ok(());
        }
        if !self.cluster.watch_status().borrow().quorum || !self.commit_answers().await {
            return Ok(());
        }

        let me = self.cluster.me().id;
        let own = own_view();
        let Some((state, inputs)) = load_state(&self.cluster, &own, self.idle_inputs.as_ref())? else {
            return Ok(());
        };
        if state.own_view_changed(me, &own) {
            let report =
                ReportExploration { own: Some(segments::from_view(&own)), ..ReportExploration::default() };
            self.report(report).await;
            // The next poll finds the view in the tables.
            return Ok(());
        }

        let survey = routers::survey(me, &state.origins, &state.known_routers(), &state.limits());
        if survey.done && survey.map.left_out > self.left_out {
            self.left_out = survey.map.left_out;
            tracing::warn!(
                left_out = self.left_out,
                "exploration reached its limit, so some routers or networks are left out: add missing \
                networks to the settings"
            );
        }
        if !survey.ask.is_empty() {
            let credentials = self.credentials.get(&self.cluster, &state.settings)?;
            self.query_routers(&state, &survey.ask, &credentials);
        }

        let is_reported = self.report_segments(&state, &survey.map, survey.done).await;
        let is_idle = is_reported && survey.ask.is_empty() && self.busy.is_empty();
        self.idle_inputs = is_idle.then_some(inputs);
        Ok(())
    }

    /// Starts queries of those `routers` that are not being queried already, up to the limit.
    fn query_routers(
        &mut self,
        state: &ExploreState,
        routers: &[IpAddr],
        credentials: &credentials::ScopedCredentials,
    ) {
        let is_applied = |router: &IpAddr, asked_at_ms: u64| {
            state
                .routers
                .iter()
                .any(|row| row.asked_at_ms >= asked_at_ms && row.address == router.to_string())
        };
        self.committed.retain(|router, asked_at_ms| {
            state.now.0 < *asked_at_ms + APPLY_TIMEOUT_MS && !is_applied(router, *asked_at_ms)
        });

        for router in routers {
            if self.committed.contains_key(router) || self.busy.len() >= MAX_CONCURRENT_ROUTERS {
                continue;
            }
            if self.cluster.may_search(*router) && self.busy.insert(*router) {
                self.start_query(state, *router, credentials);
            }
        }
    }

    fn start_query(
        &mut self,
        state: &ExploreState,
        router: IpAddr,
        credentials: &credentials::ScopedCredentials,
    ) {
        let settings_index = state.meta.settings_index;
        let peer = SocketAddr::new(router, state.settings.discovery.port);
        let login = RouterLogin {
            cluster: self.cluster.clone(),
            snmp: self.snmp.clone(),
            lockout_guard: self.lockout_guard.clone(),
            peer,
            offered: credentials.for_router(peer),
            round: UsmRound { settings_index, began: state.round },
        };

        // The `NeighbourWatcher` may have used this round's attempt.
        let row = state.routers.iter().find(|row| row.address == router.to_string());
        let accepted_user =
            row.filter(|row| row.tried_round_ms >= state.round.0).and_then(|row| login.accepted_user(row));
        let last_refusal = state.last_refusal(router);
        let asked_at_ms = state.now.0;

        self.queries.spawn(async move {
            // After a panic the router is reported as silent, so it is not queried again in this round.
            let query = login.read_router(accepted_user);
            let outcome = catch_panic(router, query).await.unwrap_or(RouterOutcome::Silent);

            let mut report = RouterReport {
                address: router.to_string(),
                asked_at_ms,
                settings_index,
                ..RouterReport::default()
            };
            match outcome {
                RouterOutcome::View(view) => report.view = Some(segments::from_view(&view)),
                RouterOutcome::Refused(user, reason) => report.refusal = format!("user {user}: {reason}"),
                // Keep the result of the node that tried the users, so that no sweep offers them there again.
                RouterOutcome::NotTried(UsmPermission::AlreadyTried) => report.refusal = last_refusal,
                RouterOutcome::NotTried(UsmPermission::Granted | UsmPermission::Undecided) => {
                    return (router, None);
                }
                RouterOutcome::Silent => {}
            }
            (router, Some(report))
        });
    }

    /// Commits the routers' answers. False if that must wait; the routers are not queried again meanwhile.
    async fn commit_answers(&mut self) -> bool {
        while let Some(report) = self.answers.last() {
            let routers = vec![report.clone()];
            if !self.report(ReportExploration { routers, ..ReportExploration::default() }).await {
                return false;
            }

            let Some(report) = self.answers.pop() else { break };
            if !report.refusal.is_empty() {
                tracing::warn!(router = %report.address, reason = %report.refusal, "a router refused the SNMP credentials, so its networks are not found: check [[snmp]] in the settings");
            }
            if let Ok(router) = report.address.parse() {
                self.busy.remove(&router);
                self.committed.insert(router, report.asked_at_ms);
            }
        }
        true
    }

    /// Reports this node's changed paths to segments, and has expired ones removed. Returns true if the survey is
    /// done and all its paths are committed.
    async fn report_segments(&self, state: &ExploreState, map: &NetworkMap, is_survey_done: bool) -> bool {
        let me = self.cluster.me().id;
        let mut changed = state.changed_segments(me, map, is_survey_done);
        let forget_before_ms = if is_survey_done { state.forget_before(me) } else { 0 };
        if changed.is_empty() && forget_before_ms == 0 {
            return is_survey_done;
        }

        // The next poll reports those that do not fit into this log entry.
        let fits = changed.len() <= MAX_SEGMENTS_PER_ENTRY;
        changed.truncate(MAX_SEGMENTS_PER_ENTRY);
        for segment in &changed {
            tracing::info!(segment = %segment.prefix, hops = segment.hops, via = ?segment.chain, "found a network");
        }

        let report =
            ReportExploration { segments: changed, forget_before_ms, ..ReportExploration::default() };
        self.report(report).await && fits && is_survey_done
    }

    /// Proposes a report as this node's, and returns whether it was committed.
    async fn report(&self, report: ReportExploration) -> bool {
        let report = ReportExploration { node: self.cluster.me().id.0, ..report };
        let committed = self.cluster.propose(Kind::ReportExploration(report), COMMIT_TIMEOUT).await;
        if let Err(error) = &committed {
            tracing::debug!(%error, "exploration not reported yet");
        }
        committed.is_ok()
    }
}

/// This node's links, without those internal to the host, and its first [`MAX_OWN_NEIGHBOURS`] neighbours.
fn own_view() -> RouterView {
    let mut own = routes::own_view();
    own.neighbours = own.neighbours.into_iter().take(MAX_OWN_NEIGHBOURS).collect();
    own
}

/// Reads the tables. `None` if this node has nothing to explore, or if the inputs still equal `idle_inputs`.
fn load_state(
    cluster: &Cluster,
    own: &RouterView,
    idle_inputs: Option<&PollInputs>,
) -> anyhow::Result<Option<(ExploreState, PollInputs)>> {
    let settings = match cluster.settings() {
        Ok(Some(settings)) => settings,
        Ok(None) => return Ok(None),
        Err(error) => {
            tracing::debug!(%error, "the settings cannot be read: nothing is explored");
            return Ok(None);
        }
    };
    let Some(hops) = settings.discovery.hops else { return Ok(None) };

    let tables = cluster.view();
    let me = cluster.me();
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;
    let is_eligible = |id: u64| {
        let is_alive = id == me.id.0 || rows::node_liveness(&meta, id).is_some();
        let member = members.iter().find(|member| member.id == id && member.zone == me.zone);
        member.is_some_and(|member| NodeView::of(member, is_alive, Millis(0)).is_eligible())
    };
    if !is_eligible(me.id.0) {
        return Ok(None);
    }

    // Leave out the neighbours: only sweeps use them (`sweep_hints`), and they are most of a router's answer.
    let own = RouterView { neighbours: BTreeSet::new(), ..own.clone() };
    let now = if meta.claim_renewed_at_ms > 0 { Millis(meta.claim_renewed_at_ms) } else { clock::now() };
    let round = round_start(&settings.discovery.schedule, meta.explore_asked_at_ms, now);
    let inputs = PollInputs {
        explored_index: meta.explored_index,
        settings_index: meta.settings_index,
        round,
        eligible_nodes: members.iter().map(|member| member.id).filter(|id| is_eligible(*id)).collect(),
        own: own.clone(),
    };
    if idle_inputs == Some(&inputs) {
        return Ok(None);
    }

    let routers = routers_without_neighbours(&tables, &me.zone)?;
    // A row without an address holds a node's own view.
    let mut origins: BTreeMap<NodeId, RouterView> = routers
        .iter()
        .filter(|row| row.address.is_empty() && is_eligible(row.node))
        .filter_map(|row| Some((NodeId(row.node), segments::to_view(row.view.as_ref()?))))
        .collect();
    origins.insert(me.id, own);

    let mut segments = rows::segments(&tables)?;
    segments.retain(|row| row.zone == me.zone);

    // Routers are queried, and their answers reported, under this index.
    let meta = Meta { settings_index: rows::query_settings_index(&meta), ..meta };
    let zone = me.zone.clone();
    let state = ExploreState { settings, hops, meta, zone, routers, segments, origins, now, round };
    Ok(Some((state, inputs)))
}

fn routers_without_neighbours(tables: &DbView, zone: &str) -> anyhow::Result<Vec<RouterRow>> {
    let mut routers = rows::routers(tables)?;
    routers.retain(|row| row.zone == zone);

    for view in routers.iter_mut().filter_map(|row| row.view.as_mut()) {
        view.neighbours.clear();
    }
    Ok(routers)
}

impl ExploreState {
    /// Whether this node's own view must be reported. Neighbours change all day, so they count only once a
    /// round.
    fn own_view_changed(&self, me: NodeId, own: &RouterView) -> bool {
        let row = self.routers.iter().find(|row| row.address.is_empty() && row.node == me.0);
        let Some(row) = row else { return true };

        let mut stored = row.view.as_ref().map(segments::to_view).unwrap_or_default();
        stored.neighbours.clone_from(&own.neighbours);
        stored != *own || row.answered_at_ms < self.round.0
    }

    fn known_routers(&self) -> BTreeMap<IpAddr, KnownRouter> {
        let cutoff_ms = self.expiry_cutoff_ms();
        // A query time in the future comes from a leader whose clock was ahead. Such a router is due now.
        let this_round = self.round.0..=self.now.0.saturating_add(CLOCK_TOLERANCE_MS);

        let to_known = |row: &RouterRow| {
            let silent = row.answered_at_ms < row.asked_at_ms;
            let has_new_credentials = silent && row.settings_index != self.meta.settings_index;
            let due = !this_round.contains(&row.asked_at_ms) || has_new_credentials;
            let view = row.view.as_ref().filter(|_| row.answered_at_ms >= cutoff_ms).map(segments::to_view);
            Some((row.address.parse().ok()?, KnownRouter { view, due, silent }))
        };
        self.routers.iter().filter_map(to_known).collect()
    }

    /// A router's last refusal of SNMPv3 users. Never empty, because a sweep would then try the users again.
    fn last_refusal(&self, router: IpAddr) -> String {
        let address = router.to_string();
        let row = self.routers.iter().find(|row| row.address == address && !row.refusal.is_empty());
        row.map_or_else(|| "its users were tried by another node".to_owned(), |row| row.refusal.clone())
    }

    /// Answers from before this time have expired.
    fn expiry_cutoff_ms(&self) -> u64 {
        self.now.0.saturating_sub(self.settings.metering.expire_after_ms)
    }

    /// The limits of the exploration. Segments that the operator named or accepted belong to the site, whatever their
    /// addresses are.
    fn limits(&self) -> ExplorationLimits {
        let discovery = &self.settings.discovery;
        let is_own_zone = |zone: &str| zone == ANY_ZONE || zone == self.zone;
        let named = discovery
            .segments
            .iter()
            .filter(|segment| is_own_zone(&segment.zone))
            .map(|segment| segment.prefix);
        let accepted = self.segments.iter().filter(|row| row.decision == segments::ACCEPTED);

        ExplorationLimits {
            hops: self.hops,
            exclude: discovery.exclude.clone(),
            given: named.chain(accepted.filter_map(|row| row.prefix.parse().ok())).collect(),
            accept: discovery.accept,
            ..ExplorationLimits::default()
        }
    }

    /// This node's paths to segments, where they differ from the tables. A segment of unknown distance is
    /// withheld while routers remain to be queried, because it may be nearer than it seems.
    fn changed_segments(&self, me: NodeId, map: &NetworkMap, is_survey_done: bool) -> Vec<FoundSegment> {
        let last_answered = self.last_answered(me);
        let rows: BTreeMap<&str, &SegmentRow> =
            self.segments.iter().map(|row| (row.prefix.as_str(), row)).collect();
        let is_table_full = rows.len() >= routers::MAX_SEGMENTS;

        let mut changed = Vec::new();
        for segment in &map.segments {
            let at_least = segment.verdict == SegmentVerdict::DistanceUnknown;
            if at_least && !is_survey_done {
                continue;
            }

            // The router that named the segment. With an unknown distance, that is the last but one of the chain.
            let source = segment.chain.iter().rev().nth(usize::from(at_least));
            let source = source.map(IpAddr::to_string).unwrap_or_default();
            let found = FoundSegment {
                prefix: segment.prefix.to_string(),
                hops: segment.hops,
                at_least,
                chain: segment.chain.iter().map(IpAddr::to_string).collect(),
                seen_at_ms: last_answered.get(source.as_str()).copied().unwrap_or(0),
            };

            let row = rows.get(found.prefix.as_str());
            if is_table_full && row.is_none() {
                // The table would not take it, so every poll would report it again.
                continue;
            }

            let stored = row.and_then(|row| row.ways.iter().find(|path| path.node == me.0));
            if stored.and_then(|path| path.found.as_ref()) != Some(&found) {
                changed.push(found);
            }
        }
        changed
    }

    /// When each router last answered, under each of its addresses. This node's own kernel has the empty
    /// address.
    fn last_answered(&self, me: NodeId) -> BTreeMap<&str, u64> {
        let mut times = BTreeMap::new();
        for row in self.routers.iter().filter(|row| !row.address.is_empty() || row.node == me.0) {
            let view = row.view.as_ref().filter(|_| !row.address.is_empty());
            let aliases = view.into_iter().flat_map(|view| &view.addresses);
            for address in aliases.chain([&row.address]) {
                let last = times.entry(address.as_str()).or_insert(0);
                *last = row.answered_at_ms.max(*last);
            }
        }
        times
    }

    /// The time before which this node's paths are to be removed, or 0 if none has expired.
    fn forget_before(&self, me: NodeId) -> u64 {
        let cutoff_ms = self.expiry_cutoff_ms();
        let mut own_paths = self.segments.iter().flat_map(|row| &row.ways).filter(|path| path.node == me.0);
        let has_expired =
            own_paths.any(|path| path.found.as_ref().is_none_or(|found| found.seen_at_ms < cutoff_ms));
        if has_expired { cutoff_ms } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::calendar::Schedule;

    use super::*;

    fn state_with(routers: Vec<RouterRow>, segments: Vec<SegmentRow>) -> ExploreState {
        ExploreState {
            settings: Arc::default(),
            hops: 1,
            meta: Meta::default(),
            zone: "hq".to_owned(),
            routers,
            segments,
            origins: BTreeMap::new(),
            now: Millis(1_000_000_000),
            round: Millis(900_000_000),
        }
    }

    #[test]
    fn router_query_is_due_if_the_last_was_before_this_exploration_or_in_the_future() {
        for (asked_at_ms, due) in [(899_999_999, true), (900_000_000, false), (9_000_000_000, true)] {
            let address = "10.0.0.1".to_owned();
            let row = RouterRow { address, asked_at_ms, answered_at_ms: asked_at_ms, ..RouterRow::default() };

            let known = state_with(vec![row], Vec::new()).known_routers();
            assert_eq!(known[&IpAddr::from([10, 0, 0, 1])].due, due, "{asked_at_ms}");
        }
    }

    #[test]
    fn newly_explored_segment_is_not_reported_when_the_segment_table_is_full() {
        let reported = |stored: usize| {
            let prefix = |n: usize| format!("10.{}.{}.0/24", n / 256, n % 256);
            let row = |n| SegmentRow { prefix: prefix(n), ..SegmentRow::default() };
            let state = state_with(Vec::new(), (0..stored).map(row).collect());
            let own_link = |n| routers::ProposedSegment {
                prefix: prefix(n).parse().unwrap(),
                hops: 0,
                chain: Vec::new(),
                verdict: SegmentVerdict::Accepted,
            };
            let map = NetworkMap { segments: vec![own_link(0), own_link(stored)], ..NetworkMap::default() };

            let changed = state.changed_segments(NodeId(1), &map, true);
            changed.into_iter().map(|found| found.prefix).collect::<Vec<_>>()
        };

        assert_eq!(reported(1), ["10.0.0.0/24", "10.0.1.0/24"]);
        assert_eq!(reported(routers::MAX_SEGMENTS), ["10.0.0.0/24"]);
    }

    #[test]
    fn future_dated_request_starts_no_router_exploration_before_its_time() {
        let schedule = Schedule::parse("every 1h").unwrap();
        let slot = 1_795_345_200_000;
        let round = |asked_at_ms, now| round_start(&schedule, asked_at_ms, Millis(now)).0;

        assert_eq!(round(0, slot + 5_000), slot);
        assert_eq!(round(slot + 2_000, slot + 5_000), slot + 2_000);
        assert_eq!(round(slot + 65_000, slot + 5_000), slot, "the request is still in the future");
        assert_eq!(round(slot + 65_000, slot + 65_000), slot + 65_000);
    }
}
