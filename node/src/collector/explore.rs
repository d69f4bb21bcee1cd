//! The router exploration task (`[discovery] hops`): reports this node's links and what its routers know.
//!
//! `quire_coordinator::discovery::routers` decides from the replicated tables which node queries which
//! router. This task only carries that out, and commits every answer to the same tables. Each router is
//! queried once per round. A round begins with the sweep schedule or at an operator's request. Without a
//! quorum, no router is queried.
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
use ipnet::IpNet;
use quire_coordinator::calendar::Schedule;
use quire_coordinator::discovery::routers::{
    self, ExplorationLimits, KnownRouter, NetworkMap, RouterView, SegmentVerdict,
};
use quire_coordinator::discovery::segments;
use quire_coordinator::planner::NodeView;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::rows::CLOCK_TOLERANCE_MS;
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{FoundSegment, Meta, ReportExploration, RouterReport, RouterRow, SegmentRow};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{catch_panic, credentials};
use crate::clock;
use crate::cluster::{Cluster, DbView};
use crate::device::{LockoutGuard, RouterOutcome, UsmPermission, UsmRound};
use crate::routes;
use crate::snmp::Snmp;
pub(super) use login::RouterLogin;

/// How often the tables and the kernel are polled. Reading the kernel's tables takes about 100 microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Routers that this node asks at the same time, each with one request in flight.
const MAX_CONCURRENT_ROUTERS: usize = 8;

/// Live addresses on this node's links that are stored, at 18 bytes each. A router has the same limit.
const MAX_OWN_NEIGHBOURS: usize = 1_024;

/// Discovered segments in one log entry: at most about 200 KB, with chains of 32 routers.
const MAX_SEGMENTS_PER_ENTRY: usize = 256;

/// An answer that is not in the tables after this time was refused, because the zone has too many routers.
const APPLY_TIMEOUT_MS: u64 = 60_000;

/// Time limit for a commit. The next poll retries it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that queries routers and reports their answers.
pub(crate) struct RouterExplorer {
    cluster: Cluster,
    snmp: Snmp,
    engines: LockoutGuard,
    credentials: credentials::CredentialCache,
    /// `None`: not asked, for want of a quorum.
    queries: JoinSet<(IpAddr, Option<RouterReport>)>,
    /// Routers that are being queried, or whose answers await their commit: at most
    /// [`MAX_CONCURRENT_ROUTERS`].
    busy: BTreeSet<IpAddr>,
    /// When those were asked whose answers are committed, and which this node's tables may not show yet.
    committed: BTreeMap<IpAddr, u64>,
    answered: Vec<RouterReport>,
    /// What the last look that had nothing to do depended on.
    idle: Option<PollInputs>,
    /// Routers and segments beyond the bounds that were told of.
    left_out: u32,
}

/// What the result of a poll depends on.
#[derive(Clone, PartialEq)]
struct PollInputs {
    explored_index: u64,
    settings_index: u64,
    round: Millis,
    /// Nodes that may ask.
    able: Vec<u64>,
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
    /// Nodes of the zone that may ask, this one included.
    origins: BTreeMap<NodeId, RouterView>,
    /// By the leader's clock, as all times of the tables: else those whose clocks differ would ask routers in turn, again and
    /// again.
    now: Millis,
    round: Millis,
}

impl RouterExplorer {
    /// Of the node behind `cluster`.
    pub(super) fn new(cluster: Cluster, snmp: Snmp, engines: LockoutGuard) -> Self {
        RouterExplorer {
            cluster,
            snmp,
            engines,
            credentials: credentials::CredentialCache::default(),
            queries: JoinSet::new(),
            busy: BTreeSet::new(),
            committed: BTreeMap::new(),
            answered: Vec::new(),
            idle: None,
            left_out: 0,
        }
    }

    /// Works until told to stop.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut look = tokio::time::interval(POLL_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = look.tick() => {}
                Some(done) = self.queries.join_next(), if !self.queries.is_empty() => {
                    match done.context("ask a router")? {
                        (_, Some(report)) => self.answered.push(report),
                        (router, None) => drop(self.busy.remove(&router)),
                    }
                }
            }
            self.poll().await?;
        }
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        if !self.cluster.watch_status().borrow().quorum || !self.commit_answers().await {
            return Ok(());
        }
        let me = self.cluster.me().id;
        let own = own_view();
        let Some((scene, inputs)) = load_state(&self.cluster, &own, self.idle.as_ref())? else {
            return Ok(());
        };
        if scene.own_view_changed(me, &own) {
            self.report(ReportExploration {
                own: Some(segments::from_view(&own)),
                ..ReportExploration::default()
            })
            .await;
            // The next look sees it in the tables.
            return Ok(());
        }
        let survey = routers::survey(me, &scene.origins, &scene.known_routers(), &scene.bounds());
        if survey.done && survey.map.left_out > self.left_out {
            self.left_out = survey.map.left_out;
            tracing::warn!(left_out = self.left_out, "more routers or segments than are explored");
        }
        if !survey.ask.is_empty() {
            let credentials = self.credentials.get(&self.cluster, &scene.settings)?;
            self.query_routers(&scene, &survey.ask, &credentials);
        }
        let reported = self.report_segments(&scene, &survey.map, survey.done).await;
        self.idle = (reported && survey.ask.is_empty() && self.busy.is_empty()).then_some(inputs);
        Ok(())
    }

    fn query_routers(
        &mut self,
        scene: &ExploreState,
        routers: &[IpAddr],
        credentials: &credentials::ScopedCredentials,
    ) {
        let settings_index = scene.meta.settings_index;
        let shown = |router: &IpAddr, at: u64| {
            scene.routers.iter().any(|row| row.asked_at_ms >= at && row.address == router.to_string())
        };
        let now = scene.now.0;
        self.committed.retain(|router, at| now < *at + APPLY_TIMEOUT_MS && !shown(router, *at));
        for router in routers {
            let waits = self.committed.contains_key(router);
            if waits || self.busy.len() >= MAX_CONCURRENT_ROUTERS || !self.busy.insert(*router) {
                continue;
            }
            let peer = SocketAddr::new(*router, scene.settings.discovery.port);
            let router = *router;
            let before = scene.refusal(router);
            let login = RouterLogin {
                cluster: self.cluster.clone(),
                snmp: self.snmp.clone(),
                engines: self.engines.clone(),
                peer,
                credentials: credentials.for_router(peer),
                round: UsmRound { settings_index, began: scene.round },
            };
            // The reader of its neighbour table may have used this round's attempt.
            let row = scene.routers.iter().find(|row| row.address == router.to_string());
            let accepted = row
                .filter(|row| row.tried_round_ms >= scene.round.0)
                .and_then(|row| login.accepted_user(row));
            self.queries.spawn(async move {
                let asked = login.read_router(accepted);
                // Said to be silent, it is not asked again in this round.
                let answer = catch_panic(router, asked).await.unwrap_or(RouterOutcome::Silent);
                let mut report = RouterReport {
                    address: router.to_string(),
                    asked_at_ms: now,
                    settings_index,
                    ..RouterReport::default()
                };
                match answer {
                    RouterOutcome::View(view) => report.view = Some(segments::from_view(&view)),
                    RouterOutcome::Refused(user, reason) => report.refusal = format!("user {user}: {reason}"),
                    // What the node found that tried them, so that no sweep offers them there again.
                    RouterOutcome::NotTried(UsmPermission::AlreadyTried) => report.refusal = before,
                    RouterOutcome::NotTried(UsmPermission::Granted | UsmPermission::Undecided) => {
                        return (router, None);
                    }
                    RouterOutcome::Silent => {}
                }
                (router, Some(report))
            });
        }
    }

    /// Commits the routers' answers. False if that must wait; the routers are not queried again meanwhile.
    async fn commit_answers(&mut self) -> bool {
        while let Some(report) = self.answered.last() {
            let routers = vec![report.clone()];
            if !self.report(ReportExploration { routers, ..ReportExploration::default() }).await {
                return false;
            }
            let Some(report) = self.answered.pop() else { break };
            if !report.refusal.is_empty() {
                tracing::warn!(router = %report.address, reason = %report.refusal, "credentials refused");
            }
            if let Ok(router) = report.address.parse() {
                self.busy.remove(&router);
                self.committed.insert(router, report.asked_at_ms);
            }
        }
        true
    }

    /// Reports this node's ways that changed, and forgets old ones; true when the tables have them all.
    async fn report_segments(&self, scene: &ExploreState, map: &NetworkMap, done: bool) -> bool {
        let me = self.cluster.me().id;
        let mut news = scene.changed_segments(me, map, done);
        let all = news.len();
        // As many as fit into one entry; the next look goes on.
        news.truncate(MAX_SEGMENTS_PER_ENTRY);
        let forget_before_ms = if done { scene.forget_before(me) } else { 0 };
        if all == 0 && forget_before_ms == 0 {
            return done;
        }
        for segment in &news {
            tracing::info!(segment = %segment.prefix, hops = segment.hops, via = ?segment.chain, "segment found");
        }
        let report = ReportExploration { segments: news, forget_before_ms, ..ReportExploration::default() };
        self.report(report).await && all <= MAX_SEGMENTS_PER_ENTRY && done
    }

    async fn report(&self, report: ReportExploration) -> bool {
        let report = ReportExploration { node: self.cluster.me().id.0, ..report };
        let committed = self.cluster.propose(Kind::ReportExploration(report), COMMIT_TIMEOUT).await;
        if let Err(error) = &committed {
            tracing::debug!(%error, "exploration not reported yet");
        }
        committed.is_ok()
    }
}

/// This node's links, without what is of this machine alone, and the first of its neighbours.
fn own_view() -> RouterView {
    let mut own = routes::own_view();
    own.neighbours = own.neighbours.into_iter().take(MAX_OWN_NEIGHBOURS).collect();
    own
}

/// Reads the tables. `None` if this node has nothing to explore, or nothing has changed since it was `idle`.
fn load_state(
    cluster: &Cluster,
    own: &RouterView,
    idle: Option<&PollInputs>,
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
    let (tables, me) = (cluster.view(), cluster.me());
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;
    let able = |id: u64| {
        let heard = id == me.id.0 || rows::node_liveness(&meta, id).is_some();
        let member = members.iter().find(|member| member.id == id && member.zone == me.zone);
        member.is_some_and(|member| NodeView::of(member, heard, Millis(0)).is_eligible())
    };
    if !able(me.id.0) {
        return Ok(None);
    }
    // Neighbours are hints for sweeps (`sweep_hints`), and make up most of a router's answer.
    let own = RouterView { neighbours: BTreeSet::new(), ..own.clone() };
    let now = Some(Millis(meta.claim_renewed_at_ms)).filter(|now| now.0 > 0).unwrap_or_else(clock::now);
    let round = round_start(&settings.discovery.schedule, meta.explore_asked_at_ms, now);
    let inputs = PollInputs {
        explored_index: meta.explored_index,
        settings_index: meta.settings_index,
        round,
        able: members.iter().map(|member| member.id).filter(|id| able(*id)).collect(),
        own: own.clone(),
    };
    if idle == Some(&inputs) {
        return Ok(None);
    }
    let mut routers = rows::routers(&tables)?;
    routers.retain(|row| row.zone == me.zone);
    routers.iter_mut().filter_map(|row| row.view.as_mut()).for_each(|view| view.neighbours.clear());
    let mut origins: BTreeMap<NodeId, RouterView> = routers
        .iter()
        .filter(|row| row.address.is_empty() && able(row.node))
        .filter_map(|row| Some((NodeId(row.node), segments::to_view(row.view.as_ref()?))))
        .collect();
    origins.insert(me.id, own);
    let mut segments = rows::segments(&tables)?;
    segments.retain(|row| row.zone == me.zone);
    // Routers are asked, and tell, by these.
    let meta = Meta { settings_index: rows::query_settings_index(&meta), ..meta };
    let zone = me.zone.clone();
    Ok(Some((ExploreState { settings, hops, meta, zone, routers, segments, origins, now, round }, inputs)))
}

/// When the current round began: at a slot of the schedule, or at a request. A request from a clock that is
/// ahead waits for its time, because no earlier report would count for that round and so would be repeated
/// endlessly.
pub(super) fn round_start(schedule: &Schedule, asked_at_ms: u64, now: Millis) -> Millis {
    let asked = Some(Millis(asked_at_ms)).filter(|asked| *asked <= now);
    schedule.last_slot(now).max(asked).unwrap_or_default()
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
        let oldest = self.expiry_cutoff_ms();
        // What lies in the future was asked when the leader's clock was ahead: nothing waits for that time.
        let this_round = self.round.0..=self.now.0.saturating_add(CLOCK_TOLERANCE_MS);
        let known = |row: &RouterRow| {
            let silent = row.answered_at_ms < row.asked_at_ms;
            let other_credentials = silent && row.settings_index != self.meta.settings_index;
            let due = !this_round.contains(&row.asked_at_ms) || other_credentials;
            let view = row.view.as_ref().filter(|_| row.answered_at_ms >= oldest).map(segments::to_view);
            Some((row.address.parse().ok()?, KnownRouter { view, due, silent }))
        };
        self.routers.iter().filter_map(known).collect()
    }

    /// What a router said of the users that were tried at it last; something in any case, or a sweep would try them.
    fn refusal(&self, router: IpAddr) -> String {
        let address = router.to_string();
        let row = self.routers.iter().find(|row| row.address == address && !row.refusal.is_empty());
        row.map_or_else(|| "its users were tried by another node".to_owned(), |row| row.refusal.clone())
    }

    /// Answers from before this time have expired.
    fn expiry_cutoff_ms(&self) -> u64 {
        self.now.0.saturating_sub(self.settings.metering.expire_after_ms)
    }

    /// The operator's own segments are in the house, whatever their addresses look like.
    fn bounds(&self) -> ExplorationLimits {
        let discovery = &self.settings.discovery;
        let here = |zone: &str| zone == ANY_ZONE || zone == self.zone;
        let named =
            discovery.segments.iter().filter(|segment| here(&segment.zone)).map(|segment| segment.prefix);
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
    fn changed_segments(&self, me: NodeId, map: &NetworkMap, done: bool) -> Vec<FoundSegment> {
        let (mut news, heard) = (Vec::new(), self.last_answered(me));
        let rows: BTreeMap<&str, &SegmentRow> =
            self.segments.iter().map(|row| (row.prefix.as_str(), row)).collect();
        // What the tables have no room for would be told anew with every look, and change nothing.
        let full = rows.len() >= routers::MAX_SEGMENTS;
        for segment in &map.segments {
            let at_least = segment.verdict == SegmentVerdict::DistanceUnknown;
            if at_least && !done {
                continue;
            }
            let told_by = segment.chain.iter().rev().nth(usize::from(at_least));
            let told_by = told_by.map(IpAddr::to_string).unwrap_or_default();
            let found = FoundSegment {
                prefix: segment.prefix.to_string(),
                hops: segment.hops,
                at_least,
                chain: segment.chain.iter().map(IpAddr::to_string).collect(),
                seen_at_ms: heard.get(told_by.as_str()).copied().unwrap_or(0),
            };
            let row = rows.get(found.prefix.as_str());
            if full && row.is_none() {
                continue;
            }
            let way = row.and_then(|row| row.ways.iter().find(|way| way.node == me.0));
            if way.and_then(|way| way.found.as_ref()) != Some(&found) {
                news.push(found);
            }
        }
        news
    }

    /// When each router last answered, under each of its addresses. This node's own kernel has the empty
    /// address.
    fn last_answered(&self, me: NodeId) -> BTreeMap<&str, u64> {
        let mut heard = BTreeMap::new();
        for row in self.routers.iter().filter(|row| !row.address.is_empty() || row.node == me.0) {
            let view = row.view.as_ref().filter(|_| !row.address.is_empty());
            let others = view.into_iter().flat_map(|view| &view.addresses);
            for address in others.chain([&row.address]) {
                let last = heard.entry(address.as_str()).or_insert(0);
                *last = row.answered_at_ms.max(*last);
            }
        }
        heard
    }

    /// 0 while none of this node's ways is old.
    fn forget_before(&self, me: NodeId) -> u64 {
        let oldest = self.expiry_cutoff_ms();
        let mut mine = self.segments.iter().flat_map(|row| &row.ways).filter(|way| way.node == me.0);
        let old = mine.any(|way| way.found.as_ref().is_none_or(|found| found.seen_at_ms < oldest));
        if old { oldest } else { 0 }
    }
}

/// What is known about a unit before it is swept.
#[derive(Clone, Debug, Default)]
pub(super) struct SweepHints {
    /// Addresses that somebody has spoken with lately: asked first, and of a large IPv6 prefix alone.
    pub(super) live: BTreeSet<IpAddr>,
    /// Routers that were queried already. The sweep skips them.
    pub(super) routers: BTreeSet<IpAddr>,
}

/// The hints for a prefix, for a node in `zone`. A router counts for `expire_after_ms` after its last answer.
pub(super) fn sweep_hints(tables: &DbView, zone: &str, prefix: IpNet, expire_after_ms: u64) -> SweepHints {
    let known = segments::live_addresses(tables, zone, prefix).unwrap_or_default();
    let own = routes::neighbours().into_iter().filter(|ip| prefix.contains(ip));
    let rows = rows::routers(tables).unwrap_or_default();
    let leave =
        segments::router_addresses(&rows, zone, clock::now().0.saturating_sub(expire_after_ms)).collect();
    SweepHints { live: known.into_iter().chain(own).collect(), routers: leave }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scene(routers: Vec<RouterRow>, segments: Vec<SegmentRow>) -> ExploreState {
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
    fn a_router_that_was_asked_when_the_leaders_clock_was_ahead_is_asked_again() {
        for (asked_at_ms, due) in [(899_999_999, true), (900_000_000, false), (9_000_000_000, true)] {
            let address = "10.0.0.1".to_owned();
            let row = RouterRow { address, asked_at_ms, answered_at_ms: asked_at_ms, ..RouterRow::default() };
            let known = scene(vec![row], Vec::new()).known_routers();
            assert_eq!(known[&IpAddr::from([10, 0, 0, 1])].due, due, "{asked_at_ms}");
        }
    }

    #[test]
    fn what_the_tables_have_no_room_for_is_not_told_again_and_again() {
        let told = |kept: usize| {
            let prefix = |n: usize| format!("10.{}.{}.0/24", n / 256, n % 256);
            let row = |n| SegmentRow { prefix: prefix(n), ..SegmentRow::default() };
            let scene = scene(Vec::new(), (0..kept).map(row).collect());
            let own_link = |n| routers::ProposedSegment {
                prefix: prefix(n).parse().unwrap(),
                hops: 0,
                chain: Vec::new(),
                verdict: SegmentVerdict::Accepted,
            };
            let map = NetworkMap { segments: vec![own_link(0), own_link(kept)], ..NetworkMap::default() };
            let news = scene.changed_segments(NodeId(1), &map, true);
            news.into_iter().map(|found| found.prefix).collect::<Vec<_>>()
        };
        assert_eq!(told(1), ["10.0.0.0/24", "10.0.1.0/24"]);
        assert_eq!(told(routers::MAX_SEGMENTS), ["10.0.0.0/24"]);
    }

    #[test]
    fn a_request_by_a_clock_that_is_ahead_waits_for_its_time() {
        let schedule = Schedule::parse("every 1h").unwrap();
        let slot = 1_795_345_200_000;
        let round = |asked_at_ms, now| round_start(&schedule, asked_at_ms, Millis(now)).0;
        assert_eq!(round(0, slot + 5_000), slot);
        assert_eq!(round(slot + 2_000, slot + 5_000), slot + 2_000);
        assert_eq!(round(slot + 65_000, slot + 5_000), slot, "not told again every second until then");
        assert_eq!(round(slot + 65_000, slot + 65_000), slot + 65_000);
    }
}
