//! The cluster's status and its members.
//!
//! Any node shows which members are alive, without asking a peer. The leader's claim renewals carry the members
//! that it hears and the state of the upstream link, so every node knows both a second later.

use quire_cluster::{Cluster, DbView, DiskSpace, RaftRole, RaftStatus, clock};
use quire_coordinator::doubts::search_totals;
use quire_coordinator::health;
use quire_coordinator::raft::readiness::NotReady;
use quire_coordinator::raft::timing::{ELECTION_BEATS, NodeLatency, max_silence_ms};
use quire_coordinator::schedule::progress;
use quire_coordinator::schedule::search_tally::SearchCounts;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::settings::Settings;
use quire_coordinator::settings::UpstreamMode;
use quire_coordinator::store::silent_count::AnsweringPrinters;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_coordinator::store::{loss_list, rows};
use quire_proto::id::NodeId;
use quire_proto::store::{Member, Meta, UnitRow};
use quire_proto::upstream::ReportedCoverage;
use quire_web::api::{ApiTime, non_empty, non_empty_list};
use quire_web::sweep::progress::{SearchPhase, describe_totals, is_large};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::search_state::{PauseObject, ping_problem};
use super::update::UpdateObject;
use super::{NodeNames, milliseconds, node_name};
use crate::doctor::NO_PING_CAPABILITY;
use crate::doctor::wrong_clocks;

/// The cluster as one node sees it.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = ClusterStatus)]
pub(crate) struct StatusObject {
    pub(crate) cluster: String,
    /// The node that answers.
    pub(crate) node: String,
    /// `leader`, `follower`, `learner` or `witness`.
    pub(crate) role: String,
    /// Absent without a quorum.
    pub(crate) leader: Option<String>,
    /// The Raft term.
    pub(crate) term: u64,
    /// The last log entry that this node applied.
    pub(crate) applied: u64,
    pub(crate) quorum: bool,
    /// The number of voters that may fail now without the loss of the quorum. 0 on a node that is not up to date.
    #[serde(default)]
    #[schema(required)]
    pub(crate) failure_tolerance: u32,
    /// Why `/readyz` of this node fails. Absent if it is ready.
    pub(crate) not_ready: Option<String>,
    /// When a node last wrote a daily backup.
    pub(crate) backup_at: Option<ApiTime>,
    /// The node that has that backup.
    pub(crate) backup_node: Option<String>,
    pub(crate) timing: TimingObject,
    /// Whose clock is off, and by how much, one sentence each.
    pub(crate) wrong_clocks: Option<Vec<String>>,
    pub(crate) members: Vec<MemberObject>,
    pub(crate) units: u64,
    /// Address ranges that no node owns.
    pub(crate) unassigned: u64,
    /// The number of devices, without expired ones.
    pub(crate) devices: u64,
    /// Devices that went unread for too long. Nodes still poll them, so the `devices` of members and address ranges
    /// include them.
    pub(crate) expired: u64,
    pub(crate) printers: PrintersObject,
    /// Open alerts.
    pub(crate) alerts: u64,
    pub(crate) plan_epoch: u64,
    pub(crate) cluster_version: u32,
    pub(crate) sweeps: SweepsObject,
    /// The nodes that may not ping although a large network needs it, and the remedy.
    pub(crate) ping_problem: Option<String>,
    pub(crate) upstream: UpstreamObject,
    /// Absent without a Web Admin.
    pub(crate) update: Option<UpdateObject>,
    /// What keeps readings from the leader, if anything does.
    pub(crate) overdue: Option<String>,
}

/// How many printers answer.
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = AnsweringPrinters)]
pub(crate) struct PrintersObject {
    /// Those of `expected` that are not offline.
    answering: u64,
    /// All but the replaced, excluded, retired and expired ones.
    expected: u64,
    /// Those that were replaced, and are not retired yet.
    pub(crate) replaced: u64,
    /// Such as `16 of 42 printers answer`.
    pub(crate) summary: String,
    /// `bad` while printers are lost or fewer than half answer, `good` from nine in ten on, and otherwise `warn`.
    pub(crate) tone: String,
}

impl PrintersObject {
    fn new(printers: AnsweringPrinters, has_loss: bool) -> Self {
        let AnsweringPrinters { answering, expected, replaced } = printers;
        let verb = if answering == 1 { "answers" } else { "answer" };
        let summary = format!(
            "{} of {} {verb}",
            quire_web::grouped(&answering),
            quire_web::counted(&expected, "printer")
        );
        let tone = match answering * 10 {
            _ if has_loss => "bad",
            tenths if tenths >= expected * 9 => "good",
            tenths if tenths >= expected * 5 => "warn",
            _ => "bad",
        };
        PrintersObject { answering, expected, replaced, summary, tone: tone.to_owned() }
    }
}

/// Raft's timeouts, and this node's disk latency.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = Timing)]
pub(crate) struct TimingObject {
    pub(crate) heartbeat_ms: u64,
    /// The shortest and the longest election timeout.
    #[schema(min_items = 2, max_items = 2)]
    pub(crate) election_ms: Vec<u64>,
    /// After this time without contact, a member counts as offline.
    pub(crate) silence_ms: u64,
    pub(crate) fsync_p99_ms: Option<f64>,
}

/// Progress of the sweeps that are due.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = Sweeps)]
pub(crate) struct SweepsObject {
    pub(crate) units: u64,
    pub(crate) addresses: u64,
    /// Addresses that were asked.
    pub(crate) done: u64,
    pub(crate) seconds_left: Option<u64>,
    /// Absent unless the search is paused.
    pub(crate) paused: Option<PauseObject>,
    /// Set if all these sweeps wait for their search hours: when the first of them begin.
    pub(crate) waits_until: Option<ApiTime>,
    /// The address ranges with a sign of life in which every address has had a probe. Only while more than a /16 is due.
    pub(crate) live_networks: Option<u64>,
    /// The progress in words. Only while more than a /16 is due.
    pub(crate) summary: Option<String>,
}

/// The link to the Web Admin.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = Upstream)]
pub(crate) struct UpstreamObject {
    /// `connected`, `connecting`, `disabled` (not enrolled) or `refused`.
    pub(crate) state: String,
    /// `service` or `normal`.
    pub(crate) mode: String,
    /// `web admin` if one of its jobs set the mode, which then overrides the settings.
    pub(crate) mode_by: Option<String>,
    /// The node that holds the link.
    pub(crate) holder: Option<String>,
    pub(crate) epoch: u64,
    /// The number of the last entry that the Web Admin confirmed. Not a count: it jumps by 2^40 after `recover` and
    /// `restore`.
    pub(crate) acked: u64,
    /// Entries that the Web Admin does not have yet.
    pub(crate) pending: u64,
    /// The reason for the state.
    pub(crate) detail: Option<String>,
    /// The stored proxy, without credentials.
    pub(crate) proxy: Option<String>,
}

/// A node of the cluster.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = Member)]
pub(crate) struct MemberObject {
    pub(crate) name: String,
    id: u64,
    address: String,
    zone: String,
    /// `voter`, `learner` or `witness`. A learner becomes a voter once the membership change is fully committed.
    role: String,
    alive: bool,
    units: u64,
    devices: u64,
    /// Log entries that it lacks. Absent while the leader has no contact with it.
    lag: Option<u64>,
    version: String,
    draining: bool,
    capabilities: Vec<String>,
    /// Why the node is degraded, such as a nearly full disk.
    trouble: Option<String>,
    fsync_p99_ms: Option<f64>,
    rtt_p99_ms: Option<f64>,
    /// `never` or `prefer`, if the node has that `--vote`.
    vote: Option<String>,
    /// Its progress in words, while it catches up with the log.
    pub(crate) catching_up: Option<String>,
    /// When it wrote its latest daily backup.
    backup_at: Option<ApiTime>,
    /// What it reports about itself or a peer, such as a failed backup. Each also raises an alert.
    pub(crate) problems: Option<Vec<String>>,
}

impl StatusObject {
    pub(crate) fn of(cluster: &Cluster) -> Result<Self, TableError> {
        // The view comes first, so that the totals include the plan that the status names.
        let tables = cluster.view();
        cluster.with_unit_totals(|totals| StatusObject::new(cluster, tables, totals))?
    }

    fn new(cluster: &Cluster, tables: DbView, totals: &UnitTotals) -> Result<Self, TableError> {
        let raft = shown_raft_status(cluster, &tables)?;
        let meta = rows::meta(&tables)?;
        let members = rows::members(&tables)?;
        let names: NodeNames = members.iter().map(|member| (member.id, member.name.clone())).collect();

        let settings = cluster.settings_of(&tables, &meta).ok().flatten().unwrap_or_default();
        let ping_problem = ping_problem(&members, &settings.discovery);

        let me = cluster.me();
        let witness = members.iter().any(|member| member.id == me.id.0 && member.witness);
        // Raft names the last leader that it heard, even long after that one died.
        let leader = raft.leader.filter(|_| raft.quorum);

        // Without a quorum, what the last leader reported is stale.
        let clocks = if raft.quorum { wrong_clocks(&meta, &members) } else { Vec::new() };
        let members: Vec<MemberObject> =
            members.iter().map(|member| member_object(cluster, member, &meta, &raft, totals)).collect();
        let backups = members.iter().filter_map(|member| Some((member.backup_at?, member.name.clone())));
        let (backup_at, backup_node) = backups.max_by_key(|(at, _)| at.0).unzip();
        let devices = rows::active_device_count(&meta);
        let searched_devices = members.iter().map(|member| member.devices).sum::<u64>()
            + totals.of_node(NodeId::UNASSIGNED).devices;
        let sweeps = SweepsObject {
            waits_until: totals.waits_until(clock::now()).map(|at| ApiTime(at.0)),
            ..SweepsObject::of(totals.progress(clock::now()), &settings, raft.quorum)
        };
        let has_loss = loss_list::read(&tables)?.losses.iter().any(|loss| loss.ended_at_ms == 0);
        let stale_reason = stale_link_reason(raft.quorum, cluster.health().is_claim_stale());

        Ok(StatusObject {
            cluster: meta.cluster_name.clone(),
            node: me.name.clone(),
            role: role_word(raft.role, witness).to_owned(),
            leader: leader.and_then(|leader| node_name(&names, leader.0)),
            term: raft.term,
            applied: raft.applied,
            quorum: raft.quorum,
            failure_tolerance: cluster.failure_tolerance(),
            not_ready: why_not_ready(cluster),
            backup_at,
            backup_node,
            timing: timing_object(cluster),
            wrong_clocks: non_empty_list(clocks),
            overdue: meta.overdue.as_ref().filter(|_| raft.quorum).map(|overdue| overdue.what.clone()),
            members,
            units: totals.count(),
            unassigned: totals.of_node(NodeId::UNASSIGNED).units,
            devices,
            expired: meta.expired,
            printers: PrintersObject::new(AnsweringPrinters::read(&tables)?, has_loss),
            alerts: meta.alerts_open,
            plan_epoch: meta.plan_epoch,
            cluster_version: meta.cluster_version,
            sweeps: sweeps.with_summary(totals.search_counts(), searched_devices, raft.quorum),
            ping_problem,
            upstream: upstream_object(&meta, &names, stale_reason),
            update: crate::update::status(cluster)?
                .filter(|_| meta.upstream.is_some())
                .map(UpdateObject::from),
        })
    }
}

/// The Raft status to show with `tables`. A new node has no quorum until it has replayed the log through its own join.
/// Before that, its tables list the member that it replaces as a live voter, and an operator would rebuild the next VM
/// too early.
fn shown_raft_status(cluster: &Cluster, tables: &DbView) -> Result<RaftStatus, TableError> {
    let mut raft = cluster.watch_status().borrow().clone();
    raft.quorum &= rows::member(tables, cluster.me().id)?.is_some();
    Ok(raft)
}

/// Why this node is not ready, if it is not.
pub(crate) fn why_not_ready(cluster: &Cluster) -> Option<String> {
    let backlog = cluster.health().own_backlog(clock::monotonic_millis());
    let is_disk_short = *cluster.disk_space().borrow() == DiskSpace::Short;

    match (cluster.readiness(), backlog) {
        (Err(why @ NotReady::NoQuorum), _) => Some(why.to_string()),
        (Err(why @ NotReady::AwaitsUpgrade), _) => cluster.upgrade_wait().or(Some(why.to_string())),
        _ if is_disk_short => Some("the disk is nearly full".to_owned()),
        (Err(why @ NotReady::CatchingUp), Some(backlog)) => Some(format!("{why}: {backlog}")),
        (Err(why), _) => Some(why.to_string()),
        (Ok(()), _) => None,
    }
}

impl SweepsObject {
    /// Sums up the sweep progress of these units. Without a quorum no sweep continues, so the time left is unknown.
    pub(crate) fn new<'a>(
        due: impl IntoIterator<Item = &'a UnitRow>,
        settings: &Settings,
        quorum: bool,
    ) -> Self {
        SweepsObject::of(progress::summarize(due, &settings.discovery), settings, quorum)
    }

    fn of(progress: progress::SweepProgress, settings: &Settings, quorum: bool) -> Self {
        SweepsObject {
            units: progress.units,
            addresses: progress.addresses,
            done: progress.done,
            seconds_left: progress.seconds_left.filter(|_| quorum && !settings.discovery.paused),
            paused: PauseObject::of(settings),
            ..SweepsObject::default()
        }
    }

    /// Adds what the search has found, if it is a large one. Its share of finished addresses says little, because it
    /// takes the likely ones first.
    pub(crate) fn with_summary(self, counts: SearchCounts, printers: u64, quorum: bool) -> Self {
        self.with_totals(&search_totals(counts, printers), quorum)
    }

    /// The same, for a page that shows these totals too.
    pub(crate) fn with_totals(self, totals: &ReportedCoverage, quorum: bool) -> Self {
        if !is_large(self.addresses) {
            return self;
        }

        let phase = match self.paused {
            Some(_) => SearchPhase::Paused,
            None if !quorum => SearchPhase::NoQuorum,
            None if self.waits_until.is_some() => SearchPhase::OutsideHours,
            None => SearchPhase::of(totals),
        };
        let summary = describe_totals(totals, phase);
        SweepsObject { live_networks: Some(totals.searched_live_networks), summary: Some(summary), ..self }
    }
}

fn timing_object(cluster: &Cluster) -> TimingObject {
    let beat_ms = cluster.timing().heartbeat.beat_ms();
    let latency = cluster.timing().own_measurements();

    TimingObject {
        heartbeat_ms: beat_ms,
        election_ms: vec![beat_ms * ELECTION_BEATS.0, beat_ms * ELECTION_BEATS.1],
        silence_ms: max_silence_ms(beat_ms),
        fsync_p99_ms: milliseconds(latency.fsync_us),
    }
}

fn role_word(role: RaftRole, witness: bool) -> &'static str {
    match role {
        RaftRole::Leader => "leader",
        RaftRole::Learner => "learner",
        RaftRole::Follower | RaftRole::Candidate if witness => "witness",
        RaftRole::Follower | RaftRole::Candidate => "follower",
    }
}

/// Returns why the link state in the tables is out of date, if it is.
fn stale_link_reason(has_quorum: bool, is_claim_stale: bool) -> Option<&'static str> {
    match (has_quorum, is_claim_stale) {
        (false, _) => Some("no quorum"),
        (true, true) => Some("this node gets no new data from the leader"),
        (true, false) => None,
    }
}

fn upstream_object(meta: &Meta, names: &NodeNames, stale_reason: Option<&str>) -> UpstreamObject {
    let mut link = meta.link.clone().unwrap_or_default();
    if let Some(reason) = stale_reason {
        link.detail = reason.to_owned();
        if UpstreamState::parse(&link.state) == Some(UpstreamState::Connected) {
            link.state = UpstreamState::Connecting.as_str().to_owned();
        }
    }

    let state = match (&meta.upstream, link.state.as_str()) {
        (None, _) => UpstreamState::Disabled.as_str(),
        (Some(_), "") => UpstreamState::Connecting.as_str(),
        (Some(_), state) => state,
    };

    UpstreamObject {
        state: state.to_owned(),
        mode: non_empty(&link.mode).unwrap_or_else(|| UpstreamMode::Service.as_str().to_owned()),
        mode_by: non_empty(&meta.upstream_mode).map(|_| "web admin".to_owned()),
        holder: node_name(names, meta.claim_node),
        epoch: meta.claim_epoch,
        acked: meta.outbox_acked,
        pending: rows::outbox_pending(meta),
        detail: non_empty(&link.detail),
        proxy: meta.upstream_proxy.as_ref().map(|proxy| proxy.url.clone()),
    }
}

fn member_object(
    cluster: &Cluster,
    member: &Member,
    meta: &Meta,
    raft: &RaftStatus,
    totals: &UnitTotals,
) -> MemberObject {
    let id = NodeId(member.id);
    let heard = rows::node_liveness(meta, member.id);
    let owned = totals.of_node(id);
    let condition = cluster.condition_of(member);

    // The leader's claim carries the members' latencies. If it has none, this node's own measurements are used.
    let reported = heard.map_or_else(NodeLatency::default, |heard| NodeLatency {
        fsync_us: heard.fsync_us,
        rtt_us: heard.rtt_us,
    });
    let measured = if reported == NodeLatency::default() {
        cluster.timing().measurements_of(id, cluster.me().id)
    } else {
        reported
    };

    MemberObject {
        name: member.name.clone(),
        id: member.id,
        address: member.address.clone(),
        zone: member.zone.clone(),
        role: cluster.role_of(member).to_owned(),
        alive: id == cluster.me().id || (raft.quorum && cluster.was_heard(meta, id)),
        units: owned.units,
        devices: owned.devices,
        // Without a quorum, what the last leader reported is stale.
        lag: heard.filter(|_| raft.quorum).map(|heard| heard.lag),
        version: member.version.clone(),
        draining: member.draining,
        capabilities: member
            .capabilities
            .iter()
            .filter(|name| *name != NO_PING_CAPABILITY)
            .cloned()
            .collect(),
        trouble: non_empty(health::member_problem(member, meta)),
        vote: (member.vote != 0).then(|| member.vote().as_str_name().to_lowercase()),
        catching_up: cluster.backlog_of(member, meta).map(|backlog| backlog.to_string()),
        backup_at: ApiTime::known(condition.backup_at_ms),
        problems: non_empty_list(condition.problems.into_iter().map(|problem| problem.what).collect()),
        fsync_p99_ms: milliseconds(measured.fsync_us),
        rtt_p99_ms: milliseconds(measured.rtt_us),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quire_cluster::test_support::{init, start_options};
    use quire_proto::reading::Reading;
    use quire_proto::store::command::Kind;
    use quire_proto::store::observation::What;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{
        Claim, CreateToken, Grant, Heard, Join, Observation, Plan, Record, RemoveMember,
    };

    use super::*;
    use crate::console::objects::node_names;

    async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
        cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
    }

    /// Adds the node `n2` to the members, and returns its id.
    async fn add_member(cluster: &Cluster) -> u64 {
        let secret = Bytes::from(vec![7; 32]);
        let token = CreateToken {
            id: "t".into(),
            secret_sha256: secret.clone(),
            expires_at_ms: u64::MAX,
            ..CreateToken::default()
        };
        propose(cluster, Kind::CreateToken(token)).await;

        let member = Member {
            name: "n2".into(),
            address: "127.0.0.2:1".into(),
            cluster_version: quire_proto::CLUSTER_VERSION,
            ..Member::default()
        };
        let join = Join { token_id: "t".into(), token_secret_sha256: secret, member: Some(member) };
        let Some(Answer::Node(node)) = propose(cluster, Kind::Join(join)).await else { panic!("not let in") };
        node
    }

    #[test]
    fn only_a_sweep_of_more_than_a_slash_16_is_summarized_by_what_it_has_found() {
        let summary = |addresses, unsampled, quorum| {
            let sweeps = SweepsObject { addresses, seconds_left: Some(33_000), ..SweepsObject::default() };
            sweeps
                .with_summary(SearchCounts { searched_live: 212, pending_live: 0, unsampled }, 640, quorum)
                .summary
        };
        let found = |next| Some(format!("212 live networks searched, 640 printers. {next}"));

        assert_eq!(summary(1 << 16, 0, true), None);
        assert_eq!(summary(1 << 24, 0, true), found("The rest continues in the background."));
        assert_eq!(summary(1 << 24, 70, true), found("Sampling 70 more networks."));
        assert_eq!(summary(1 << 24, 70, false), found("The search is paused: the cluster has no quorum."));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn search_summary_counts_no_printer_outside_the_searched_networks() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let claimed = propose(&cluster, Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
        let Some(Answer::Epoch(claim)) = claimed else { panic!("{claimed:?}") };

        let grant = |range: u32| {
            let prefix = format!("127.{}.{}.0/24", range / 256, range % 256);
            let unit = format!("any:{prefix}");
            Grant { unit, node: 1, zone: "any".into(), segment: prefix.clone(), prefix, ..Grant::default() }
        };
        propose(
            &cluster,
            Kind::Plan(Plan { claim, grants: (0..300).map(grant).collect(), ..Plan::default() }),
        )
        .await;

        let mut reading = Reading::default();
        reading.facts.serial = Some("CNB1234567".to_owned());
        let observation = Observation {
            seq: 1,
            unit: "any:127.9.0.0/24".to_owned(),
            address: "127.9.0.5:161".to_owned(),
            at_ms: clock::now().0,
            what: Some(What::Reading(quire_proto::convert::encode(&reading))),
            ..Observation::default()
        };
        let observations = vec![prost::Message::encode_to_vec(&observation).into()];
        propose(&cluster, Kind::Record(Record { node: 1, observations })).await;

        let status = StatusObject::of(&cluster).unwrap();
        assert_eq!(status.devices, 1);
        assert!(status.sweeps.summary.unwrap().contains(", 0 printers."));

        cluster.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn removed_node_that_recorded_readings_keeps_its_name() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = add_member(&cluster).await;

        propose(&cluster, Kind::Record(Record { node, ..Record::default() })).await;
        propose(&cluster, Kind::RemoveMember(RemoveMember { id: node, by: "operator".into() })).await;

        assert_eq!(rows::members(&cluster.view()).unwrap().len(), 1);
        let names = node_names(&cluster.view()).unwrap();
        assert_eq!([1, node, 99].map(|id| node_name(&names, id).unwrap()), ["n1", "n2", "(99)"]);

        cluster.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn new_node_shows_no_quorum_and_no_live_member_until_it_has_applied_its_join() {
        let dir = tempfile::TempDir::new().unwrap();
        let one = init(&dir, "n1").await;
        let heard = vec![Heard { node: 1, ..Heard::default() }];
        propose(&one, Kind::Claim(Claim { node: 1, heard, ..Claim::default() })).await;
        let before_join = one.view();

        let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
        let two = Cluster::join(start_options(dir.path(), "n2"), &one.me().address, &token).await.unwrap();
        let member = rows::member(&one.view(), two.me().id).unwrap().unwrap();
        one.add_learner(&member).await.unwrap();
        two.watch_status().wait_for(|now| now.quorum && now.applied >= member.id).await.map(drop).unwrap();

        let quorum_and_alive = |tables| {
            let status = two.with_unit_totals(|totals| StatusObject::new(&two, tables, totals));
            let status = status.unwrap().unwrap();
            (status.quorum, status.members[0].alive)
        };
        assert_eq!(quorum_and_alive(two.view()), (true, true));
        assert_eq!(quorum_and_alive(before_join), (false, false));

        two.shutdown().await;
        one.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn member_lag_is_unknown_until_the_leader_reports_it() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = add_member(&cluster).await;
        cluster.watch_status().wait_for(|status| status.quorum).await.map(drop).unwrap();

        let lag = || StatusObject::of(&cluster).unwrap().members[1].lag;
        assert_eq!(lag(), None, "nobody has heard of it");

        let heard = vec![Heard { node, lag: 7, ..Heard::default() }];
        propose(&cluster, Kind::Claim(Claim { node: 1, heard, ..Claim::default() })).await;
        assert_eq!(lag(), Some(7));

        cluster.shutdown().await;
    }
}
