//! The cluster's status and its members.
//!
//! Any node shows which members are alive, without asking a peer. The leader's claim renewals carry the members
//! that it hears and the state of the upstream link, so every node knows both a second later.

use quire_coordinator::health;
use quire_coordinator::raft::timing::{ELECTION_BEATS, NodeLatency, max_silence_ms};
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::NodeId;
use quire_proto::store::{Member, Meta, UnitRow};
use quire_web::api::{non_empty, non_empty_list};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::update::UpdateObject;
use super::{NodeNames, milliseconds, node_name};
use crate::clock;
use crate::cluster::{Cluster, RaftRole, RaftStatus};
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
    /// Open alerts.
    pub(crate) alerts: u64,
    pub(crate) plan_epoch: u64,
    pub(crate) cluster_version: u32,
    pub(crate) sweeps: SweepsObject,
    pub(crate) upstream: UpstreamObject,
    /// Absent without a Web Admin, and below cluster version 10.
    pub(crate) update: Option<UpdateObject>,
    /// What keeps readings from the leader, if anything does.
    pub(crate) overdue: Option<String>,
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
    name: String,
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
}

impl StatusObject {
    pub(crate) fn of(cluster: &Cluster) -> Result<Self, TableError> {
        let tables = cluster.view();
        let standing = cluster.watch_status().borrow().clone();
        let meta = rows::meta(&tables)?;
        let members = rows::members(&tables)?;
        let names: NodeNames = members.iter().map(|member| (member.id, member.name.clone())).collect();
        let units = rows::units(&tables)?;
        let me = cluster.me();
        let witness = members.iter().any(|member| member.id == me.id.0 && member.witness);
        // Raft names the last one that it heard, also long after that one died.
        let leader = standing.leader.filter(|_| standing.quorum);
        let unassigned = units.iter().filter(|unit| unit.node == 0).count() as u64;
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let (discovery, now) = (&settings.discovery, clock::now());
        let due =
            units.iter().filter(|unit| unit.node > 0 && progress::is_due(unit, &discovery.schedule, now));
        // What the last leader said is old news.
        let clocks = if standing.quorum { wrong_clocks(&meta, &members) } else { Vec::new() };
        let members = members.iter().map(|m| member(cluster, m, &meta, &standing, &units)).collect();
        let stale_reason = stale_link_reason(standing.quorum, cluster.health().is_claim_stale());
        Ok(StatusObject {
            cluster: meta.cluster_name.clone(),
            node: me.name.clone(),
            role: role_word(standing.role, witness).to_owned(),
            leader: leader.and_then(|leader| node_name(&names, leader.0)),
            term: standing.term,
            applied: standing.applied,
            quorum: standing.quorum,
            timing: timing(cluster),
            wrong_clocks: non_empty_list(clocks),
            overdue: meta.overdue.as_ref().filter(|_| standing.quorum).map(|overdue| overdue.what.clone()),
            members,
            units: units.len() as u64,
            unassigned,
            devices: rows::active_device_count(&meta),
            expired: meta.expired,
            alerts: meta.alerts_open,
            plan_epoch: meta.plan_epoch,
            cluster_version: meta.cluster_version,
            sweeps: SweepsObject::new(due, discovery, standing.quorum),
            upstream: upstream(&meta, &names, stale_reason),
            update: crate::update::status(cluster)?
                .filter(|_| meta.upstream.is_some())
                .map(UpdateObject::from),
        })
    }
}

impl SweepsObject {
    /// How far the sweeps of these units are. Without quorum none goes on, so nobody knows how long they take.
    pub(crate) fn new<'a>(
        due: impl IntoIterator<Item = &'a UnitRow>,
        discovery: &DiscoverySettings,
        quorum: bool,
    ) -> Self {
        let progress = progress::summarize(due, discovery);
        SweepsObject {
            units: progress.units,
            addresses: progress.addresses,
            done: progress.done,
            seconds_left: progress.seconds_left.filter(|_| quorum),
        }
    }
}

/// How long Raft waits, and what was measured here.
fn timing(cluster: &Cluster) -> TimingObject {
    let (beat, own) = (cluster.timing().heartbeat.beat_ms(), cluster.timing().own_measurements());
    TimingObject {
        heartbeat_ms: beat,
        election_ms: vec![beat * ELECTION_BEATS.0, beat * ELECTION_BEATS.1],
        silence_ms: max_silence_ms(beat),
        fsync_p99_ms: milliseconds(own.fsync_us),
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

/// Why the state of the link in the tables is out of date, if it is.
fn stale_link_reason(has_quorum: bool, is_claim_stale: bool) -> Option<&'static str> {
    match (has_quorum, is_claim_stale) {
        (false, _) => Some("no quorum"),
        (true, true) => Some("this node gets no new data from the leader"),
        (true, false) => None,
    }
}

fn upstream(meta: &Meta, names: &NodeNames, stale_reason: Option<&str>) -> UpstreamObject {
    let mut link = meta.link.clone().unwrap_or_default();
    if let Some(reason) = stale_reason {
        link.detail = reason.to_owned();
        if link.state == "connected" {
            link.state = "connecting".to_owned();
        }
    }
    let state = match (&meta.upstream, link.state.as_str()) {
        (None, _) => "disabled",
        (Some(_), "") => "connecting",
        (Some(_), state) => state,
    };
    UpstreamObject {
        state: state.to_owned(),
        mode: non_empty(&link.mode).unwrap_or_else(|| "service".to_owned()),
        mode_by: non_empty(&meta.upstream_mode).map(|_| "web admin".to_owned()),
        holder: node_name(names, meta.claim_node),
        epoch: meta.claim_epoch,
        acked: meta.outbox_acked,
        pending: rows::outbox_pending(meta),
        detail: non_empty(&link.detail),
        proxy: meta.upstream_proxy.as_ref().map(|proxy| proxy.url.clone()),
    }
}

fn member(
    cluster: &Cluster,
    member: &Member,
    meta: &Meta,
    standing: &RaftStatus,
    units: &[UnitRow],
) -> MemberObject {
    let id = NodeId(member.id);
    let heard = rows::node_liveness(meta, member.id);
    let own = units.iter().filter(|unit| unit.node == member.id);
    // The leader tells the others with its claim; what a node measured itself, it knows.
    let told = heard.map_or_else(NodeLatency::default, |heard| NodeLatency {
        fsync_us: heard.fsync_us,
        rtt_us: heard.rtt_us,
    });
    let measured = if told == NodeLatency::default() {
        cluster.timing().measurements_of(id, cluster.me().id)
    } else {
        told
    };
    MemberObject {
        name: member.name.clone(),
        id: member.id,
        address: member.address.clone(),
        zone: member.zone.clone(),
        role: cluster.role_of(member).to_owned(),
        alive: cluster.is_alive(meta, id),
        units: own.clone().count() as u64,
        devices: own.map(|unit| u64::from(unit.devices)).sum::<u64>(),
        // What the last leader said is old news.
        lag: heard.filter(|_| standing.quorum).map(|heard| heard.lag),
        version: member.release().to_owned(),
        draining: member.draining,
        capabilities: member.capabilities.clone(),
        trouble: non_empty(health::trouble_of(member, meta)),
        vote: (member.vote != 0).then(|| member.vote().as_str_name().to_lowercase()),
        fsync_p99_ms: milliseconds(measured.fsync_us),
        rtt_p99_ms: milliseconds(measured.rtt_us),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quire_proto::store::command::Kind;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Claim, CreateToken, Heard, Join, Record, RemoveMember};

    use super::*;
    use crate::cluster::tests::init;
    use crate::console::objects::node_names;

    async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
        cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
    }

    /// Lets `n2` in, and answers its id.
    async fn let_in(cluster: &Cluster) -> u64 {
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

    #[tokio::test(flavor = "multi_thread")]
    async fn what_a_removed_node_read_keeps_its_name() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = let_in(&cluster).await;
        propose(&cluster, Kind::Record(Record { node, ..Record::default() })).await;
        propose(&cluster, Kind::RemoveMember(RemoveMember { id: node, by: "operator".into() })).await;
        assert_eq!(rows::members(&cluster.view()).unwrap().len(), 1);
        let names = node_names(&cluster.view()).unwrap();
        assert_eq!([1, node, 99].map(|id| node_name(&names, id).unwrap()), ["n1", "n2", "(99)"]);
        cluster.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn how_far_a_member_lags_is_known_only_while_it_is_heard() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = let_in(&cluster).await;
        cluster.watch_status().wait_for(|now| now.quorum).await.map(drop).unwrap();
        let lag = || StatusObject::of(&cluster).unwrap().members[1].lag;
        assert_eq!(lag(), None, "nobody has heard of it");
        let heard = vec![Heard { node, lag: 7, ..Heard::default() }];
        propose(&cluster, Kind::Claim(Claim { node: 1, heard, ..Claim::default() })).await;
        assert_eq!(lag(), Some(7));
        cluster.shutdown().await;
    }
}
