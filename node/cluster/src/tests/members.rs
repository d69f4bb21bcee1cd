//! Tests with several nodes: joins, failover, leadership transfer, removal, changed addresses, snapshots and
//! cluster versions.

use quire_coordinator::version::MIN_WORKING_VERSION;

use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;
use crate::admission::AdmissionState;

pub(super) async fn join(dir: &TempDir, name: &str, through: &Cluster) -> Cluster {
    join_tuned(dir, name, through, RaftTuning::default()).await
}

/// The row of `node` in the tables of `cluster`.
pub(super) fn member(cluster: &Cluster, node: &Cluster) -> Member {
    members(cluster).into_iter().find(|member| member.id == node.me().id.0).unwrap()
}

fn ids(nodes: &[&Cluster]) -> BTreeSet<NodeId> {
    nodes.iter().map(|node| node.me().id).collect()
}

/// Timing with which Raft's own timers take longer than `wait_for_status` waits.
fn slow_timers() -> RaftTuning {
    RaftTuning { election_min_ms: 120_000, election_max_ms: 240_000, ..RaftTuning::default() }
}

/// Starts three voters. The second and third join as learners, and vote once they have the log.
///
/// Their election timers never fire, so n1 leads until it stops or hands over, even if the machine pauses. A node that
/// restarts with `Cluster::open` has the default timers.
pub(super) async fn start_three(dir: &TempDir) -> [Cluster; 3] {
    let tuning = slow_timers();
    let one = init_tuned(dir, "n1", tuning.clone()).await;
    let two = join_tuned(dir, "n2", &one, tuning.clone()).await;
    let three = join_tuned(dir, "n3", &one, tuning).await;

    wait_for_status(&one, "lead", |now| now.role == RaftRole::Leader).await;
    for node in [&two, &three] {
        one.add_learner(&member(&one, node)).await.unwrap();
        wait_for_status(node, "hear of the leader", |now| now.leader == Some(NodeId(1)) && now.quorum).await;
    }

    one.change_voters(ids(&[&one, &two, &three])).await.unwrap();
    for node in [&one, &two, &three] {
        wait_for_status(node, "know three voters", |now| now.voters.len() == 3 && !now.changing).await;
    }
    [one, two, three]
}

pub(super) async fn wait_applied(node: &Cluster, index: u64) {
    wait_for_status(node, "catch up", |now| now.applied >= index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_survive_the_loss_of_the_leader_but_not_of_the_quorum() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    assert_eq!(members(&two).len(), 3);
    assert!(one.contact_ages().keys().all(|id| ids(&[&two, &three]).contains(id)));

    let outcome = three.propose(set_mode("service"), TIMEOUT).await.unwrap();
    wait_applied(&two, outcome.index).await;
    assert_eq!(meta(&two).upstream_mode, "service");
    one.shutdown().await;

    let outcome = two.propose(set_mode("normal"), TIMEOUT).await.unwrap();
    wait_applied(&three, outcome.index).await;
    let status =
        wait_for_status(&two, "know the new leader", |now| now.leader.is_some_and(|id| id != NodeId(1)))
            .await;
    assert!(ids(&[&two, &three]).contains(&status.leader.unwrap()));

    let one = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    wait_members_synced(&[&one, &two, &three]).await;
    let outcome = one.propose(set_mode("service"), TIMEOUT).await.unwrap();
    for node in [&one, &two, &three] {
        wait_applied(node, outcome.index).await;
    }
    assert_eq!(rows(&one), rows(&two));
    assert_eq!(rows(&one), rows(&three));

    three.shutdown().await;
    two.shutdown().await;
    wait_for_status(&one, "notice the lost quorum", |now| !now.quorum).await;
    let refused = one.propose(set_mode("normal"), Duration::from_secs(1)).await;
    assert!(matches!(refused, Err(ProposeError::NoQuorum | ProposeError::Timeout)), "{refused:?}");
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_on_request_and_a_removed_node_cannot_propose() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;

    // Requested on a node that is neither the leader nor the target.
    three.request_leader_transfer(two.me().id).await.unwrap();
    wait_for_status(&two, "lead", |now| now.role == RaftRole::Leader && now.quorum).await;

    assert!(matches!(two.transfer_leader(NodeId(999)).await, Err(MembershipChangeError::Refused(_))));
    wait_for_status(&one, "hear of the new leader", |now| now.leader == Some(two.me().id)).await;
    assert!(matches!(one.transfer_leader(two.me().id).await, Err(MembershipChangeError::NotLeader(_))));

    let refused = one.request_leader_transfer(NodeId(999)).await.unwrap_err().to_string();
    assert!(refused.contains("does not vote"), "{refused}");

    let removal = quire_proto::store::RemoveMember { id: three.me().id.0, by: "test".into() };
    two.remove(three.me().id).await.unwrap();
    let outcome = two.propose(command::Kind::RemoveMember(removal), TIMEOUT).await.unwrap();
    wait_applied(&one, outcome.index).await;
    wait_for_status(&one, "know two voters", |now| now.voters == ids(&[&one, &two])).await;

    let refused = three.propose(set_mode("service"), Duration::from_secs(1)).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_ne!(meta(&two).upstream_mode, "service");

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_is_asked_to_hand_over_to_itself_keeps_taking_writes() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;

    for asked in [&one, &two] {
        asked.request_leader_transfer(one.me().id).await.unwrap();
        one.propose_as_leader(set_mode("service"), TIMEOUT).await.unwrap();
    }

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_works_once_and_only_for_its_own_cluster() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let other = init(&dir, "other").await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let address = one.me().address.clone();
    let other_address = other.me().address.clone();

    let wrong = Cluster::join(start_options(dir.path(), "n2"), &other_address, &token).await;
    assert!(matches!(wrong, Err(OpenError::WrongAuthority(_))), "{wrong:?}");
    let truncated = Cluster::join(start_options(dir.path(), "n2"), &address, &token[..token.len() - 3]).await;
    assert!(matches!(truncated, Err(OpenError::Token(BadJoinToken::Damaged))), "{truncated:?}");

    let two = Cluster::join(start_options(dir.path(), "n2"), &address, &token).await.unwrap();
    assert!(two.me().id > one.me().id);
    assert_eq!(two.keys().open(&one.keys().seal(1, b"x", b"p").unwrap(), b"p").unwrap().as_slice(), b"x");

    let twice = Cluster::join(start_options(dir.path(), "n3"), &address, &token).await;
    assert!(matches!(&twice, Err(OpenError::Refused(why)) if why.contains("used")), "{twice:?}");
    let expired = one.create_token(Duration::ZERO, "test").await.unwrap();
    let expired = Cluster::join(start_options(dir.path(), "n3"), &address, &expired).await;
    assert!(matches!(&expired, Err(OpenError::Refused(why)) if why.contains("expired")), "{expired:?}");
    let no_member = Cluster::join(start_options(dir.path(), "n3"), "127.0.0.1:1", &token).await;
    assert!(matches!(no_member, Err(OpenError::NoMember(..))), "{no_member:?}");

    let version = "x".repeat(1 << 20);
    let long = quire_proto::cluster::JoinRequest { version, ..Default::default() };
    let long = quire_proto::cluster::door_client::DoorClient::new(channel(&one, None)).join(long).await;
    assert_eq!(long.unwrap_err().code(), tonic::Code::OutOfRange, "it would be an entry of the log");

    for node in [one, two, other] {
        node.shutdown().await;
    }
}

/// The reply of the node `to` to a request with this envelope, sent under this TLS identity.
pub(super) async fn reply_to(
    to: &Cluster,
    identity: Option<Arc<crate::tls::TlsIdentity>>,
    envelope: quire_proto::cluster::Envelope,
) -> tonic::Status {
    // The request has no vote, so it changes nothing even if the sender is admitted.
    let request = quire_proto::cluster::TransferRequest { envelope: Some(envelope), ..Default::default() };
    raft_client_for(to, identity).transfer_leader(request).await.unwrap_err()
}

/// A client of the node `to` that presents this TLS identity.
pub(super) fn raft_client_for(
    to: &Cluster,
    identity: Option<Arc<crate::tls::TlsIdentity>>,
) -> quire_proto::cluster::raft_client::RaftClient<tonic::transport::Channel> {
    quire_proto::cluster::raft_client::RaftClient::new(channel(to, identity))
}

fn channel(to: &Cluster, identity: Option<Arc<crate::tls::TlsIdentity>>) -> tonic::transport::Channel {
    let connector = crate::tls::Connector::new(identity, to.inner.node_keys.trust());
    let address = to.me().address.clone();
    let name = crate::rpc::client::server_name(to.me().id.0);

    crate::rpc::client::endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
        let address = address.clone();
        let name = name.clone();
        let connector = connector.clone();
        async move { crate::rpc::client::dial(&address, &connector, &name).await }
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_accepts_only_members_in_their_current_incarnation() {
    use crate::tls::ClusterCa;
    use tonic::Code;

    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    let own_ca = stolen_ca(&one);
    let second = two.me().id.0;
    let identity = |authority: &ClusterCa, node: u64| forged_identity(authority, &one, node);
    let good = envelope(second, &one);

    let admitted = reply_to(&one, identity(&own_ca, second), good.clone()).await;
    assert_eq!(admitted.code(), Code::InvalidArgument, "{admitted}");

    let clone = quire_proto::cluster::Envelope { incarnation: two.me().incarnation.clone(), ..good.clone() };
    let other_cluster = quire_proto::cluster::Envelope { cluster_id: vec![7; 16].into(), ..good.clone() };
    let misaddressed = quire_proto::cluster::Envelope { to: second, ..good.clone() };
    let later_wire = quire_proto::cluster::Envelope { wire_version: good.wire_version + 1, ..good.clone() };
    for envelope in [clone, other_cluster, misaddressed, later_wire] {
        let refused = reply_to(&one, identity(&own_ca, second), envelope).await;
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    }

    let impostor = reply_to(&one, identity(&own_ca, 1), good.clone()).await;
    assert_eq!(impostor.code(), Code::PermissionDenied, "{impostor}");
    let anonymous = reply_to(&one, None, good.clone()).await;
    assert_eq!(anonymous.code(), Code::Unimplemented, "{anonymous}");

    let foreign_ca = ClusterCa::generate("another").unwrap();
    let foreign = reply_to(&one, identity(&foreign_ca, second), good.clone()).await;
    assert!(!matches!(foreign.code(), Code::InvalidArgument | Code::Unauthenticated), "{foreign}");

    let removal = quire_proto::store::RemoveMember { id: second, by: "test".into() };
    one.propose(command::Kind::RemoveMember(removal), TIMEOUT).await.unwrap();
    let removed = reply_to(&one, identity(&own_ca, second), good).await;
    assert_eq!(removed.code(), Code::PermissionDenied, "{removed}");

    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restarted_at_another_address_catches_up() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let before = three.me().address.clone();

    three.shutdown().await;
    let three = Cluster::open(moved_options(&dir, "n3")).await.unwrap();
    assert_ne!(three.me().address, before);

    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&three, index).await;

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// Options that restart a node at another address.
pub(super) fn moved_options(dir: &TempDir, name: &str) -> StartOptions {
    StartOptions { listen: Some(SocketAddr::from(([127, 0, 0, 1], 0))), ..restart_options(dir.path(), name) }
}

/// The learner knows only the leader's old address.
#[tokio::test(flavor = "multi_thread")]
async fn learner_that_was_offline_finds_the_leader_at_its_new_address() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    two.shutdown().await;
    one.shutdown().await;
    let one = Cluster::open(moved_options(&dir, "n1")).await.unwrap();
    let two = Cluster::open(restart_options(dir.path(), "n2")).await.unwrap();

    let index = one.propose(set_mode("normal"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    for node in [one, two] {
        node.shutdown().await;
    }
}

/// The cluster has moved to another machine, of which the learner has never heard.
#[tokio::test(flavor = "multi_thread")]
async fn learner_catches_up_after_all_members_it_knew_were_replaced() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait_applied(&two, one.propose(set_mode("service"), TIMEOUT).await.unwrap().index).await;
    two.shutdown().await;

    let three = join(&dir, "n3", &one).await;
    one.add_learner(&member(&one, &three)).await.unwrap();
    one.change_voters(ids(&[&three])).await.unwrap();
    let removal = quire_proto::store::RemoveMember { id: one.me().id.0, by: "test".into() };
    one.hand_over(TIMEOUT).await;
    one.shutdown().await;
    let index = three.propose(command::Kind::RemoveMember(removal), TIMEOUT).await.unwrap().index;

    let two = Cluster::open(restart_options(dir.path(), "n2")).await.unwrap();
    wait_applied(&two, index).await;

    for node in [two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_restarts_with_two_of_three_nodes_at_new_addresses() {
    let dir = TempDir::new().unwrap();
    let nodes = start_three(&dir).await;
    for node in nodes {
        node.shutdown().await;
    }

    let (one, two, three) = tokio::join!(
        Cluster::open(restart_options(dir.path(), "n1")),
        Cluster::open(moved_options(&dir, "n2")),
        Cluster::open(moved_options(&dir, "n3")),
    );
    let one = one.unwrap();
    let two = two.unwrap();
    let three = three.unwrap();

    wait_for_status(&one, "know a leader", |now| now.leader.is_some() && now.quorum).await;
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    for node in [&two, &three] {
        wait_applied(node, index).await;
    }

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_learner_gets_a_snapshot_when_the_log_is_purged() {
    let dir = TempDir::new().unwrap();
    let tuning = RaftTuning { snapshot_entries: 20, keep_entries: 0, ..RaftTuning::default() };
    let one = init_tuned(&dir, "n1", tuning).await;
    let mut last = 0;
    for n in 0..120_u64 {
        let reaches =
            vec![quire_proto::store::Reach { segment: format!("10.0.{n}.0/24"), ..Default::default() }];
        let report = command::Kind::ReportReach(ReportReach { node: 1, reaches });
        last = one.propose(report, TIMEOUT).await.unwrap().index;
    }

    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait_applied(&two, last).await;
    wait_members_synced(&[&one, &two]).await;
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    assert_eq!(rows(&one), rows(&two));
    assert!(two.view().range(Table::Reach, &[], 1000).unwrap().len() >= 120);
    let active_family = two.inner.proposer.store.meta(crate::storage::db::key::ACTIVE).unwrap();
    assert_eq!(active_family.as_deref(), Some([1].as_slice()), "the tables came as a snapshot");

    two.shutdown().await;
    let two = Cluster::open(restart_options(dir.path(), "n2")).await.unwrap();
    let index = one.propose(set_mode("normal"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;
    assert_eq!(rows(&one), rows(&two));

    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_process_is_gone_is_replaced_before_the_election_timeout() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;

    one.shutdown().await;
    let status = wait_for_status(&two, "miss the leader", |now| now.down_nodes.contains(&NodeId(1))).await;
    assert!(!status.down_nodes.contains(&three.me().id), "{status:?}");

    let now =
        wait_for_status(&two, "know a new leader", |now| now.leader.is_some_and(|id| id != NodeId(1))).await;
    assert!(ids(&[&two, &three]).contains(&now.leader.unwrap()));
    let index = three.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    let one = Cluster::from_running(
        crate::lifecycle::start::open(restart_options(dir.path(), "n1"), slow_timers()).await.unwrap(),
    );
    wait_for_status(&two, "see it again", |now| now.down_nodes.is_empty()).await;
    wait_applied(&one, index).await;

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// It does not matter how late the other survivor returns, or which entries it lacks.
#[tokio::test(flavor = "multi_thread")]
async fn only_electable_node_keeps_asking_for_votes_until_a_survivor_returns() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    three.shutdown().await;
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    one.shutdown().await;
    wait_for_status(&two, "miss both", |now| now.down_nodes.len() == 2).await;

    let three = Cluster::from_running(
        crate::lifecycle::start::open(restart_options(dir.path(), "n3"), slow_timers()).await.unwrap(),
    );
    wait_for_status(&three, "know a new leader", |now| now.leader == Some(two.me().id)).await;
    wait_applied(&three, index).await;

    for node in [two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_handover_picks_an_undrained_voter_and_fails_if_none_is_left() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    wait_for_status(&one, "lead", |now| now.role == RaftRole::Leader && now.quorum).await;

    assert!(two.hand_over(TIMEOUT).await, "a follower has nothing to hand over");
    assert!(one.hand_over(TIMEOUT).await);
    let now = wait_for_status(&one, "follow", |now| now.leader.is_some_and(|id| id != NodeId(1))).await;
    let (leader, other) = if now.leader == Some(two.me().id) { (&two, &three) } else { (&three, &two) };
    wait_for_status(leader, "lead", |now| now.role == RaftRole::Leader && now.quorum).await;

    let drain =
        quire_proto::store::UpdateMember { id: other.me().id.0, draining: Some(true), ..Default::default() };
    let index = one.propose(command::Kind::UpdateMember(drain), TIMEOUT).await.unwrap().index;
    wait_applied(leader, index).await;
    // `other` is being drained, so only n1 can take the leadership.
    assert!(leader.hand_over(TIMEOUT).await);
    wait_for_status(&one, "lead again", |now| now.role == RaftRole::Leader && now.quorum).await;

    for node in [two, three] {
        node.shutdown().await;
    }
    wait_for_status(&one, "miss both", |now| now.down_nodes.len() == 2).await;
    assert!(!one.hand_over(TIMEOUT).await, "nobody is left to lead");
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_version_can_be_raised_once_all_members_support_it_and_then_bars_older_programs() {
    let knows = |cluster_version| RaftTuning { cluster_version, ..RaftTuning::default() };
    let raise = |version| command::Kind::Upgrade(quire_proto::store::Upgrade { version });
    let dir = TempDir::new().unwrap();
    let later = MIN_WORKING_VERSION + 1;
    let one = init_tuned(&dir, "n1", knows(MIN_WORKING_VERSION)).await;
    let two = join_tuned(&dir, "n2", &one, knows(later)).await;
    assert_eq!(meta(&one).cluster_version, MIN_WORKING_VERSION);

    let refused = one.propose(raise(later), TIMEOUT).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("node `n1` does not know cluster version {later}")), "{refused}");
    one.shutdown().await;

    let one = Cluster::from_running(
        crate::lifecycle::start::open(restart_options(dir.path(), "n1"), knows(later)).await.unwrap(),
    );
    // n1 updates its member row as soon as there is a quorum. Then the version may rise.
    let all_know = || members(&one).iter().all(|member| member.cluster_version == later);
    wait_until("n1 to say what it knows", all_know).await;
    one.propose(raise(later), TIMEOUT).await.unwrap();
    assert_eq!(meta(&one).cluster_version, later);

    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let late = crate::lifecycle::start::join(
        start_options(dir.path(), "n3"),
        &one.me().address,
        &token,
        knows(MIN_WORKING_VERSION),
    )
    .await;
    let late = late.err().expect("an older program joined").to_string();
    assert!(late.contains("install a later release"), "{late}");

    one.shutdown().await;
    two.shutdown().await;
    let older =
        crate::lifecycle::start::open(restart_options(dir.path(), "n1"), knows(MIN_WORKING_VERSION)).await;
    let older = older.err().expect("an older program started").to_string();
    let too_old = format!(
        "this program knows cluster versions up to {MIN_WORKING_VERSION}, and the cluster is at {later}"
    );
    assert!(older.starts_with(&too_old), "{older}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_from_before_the_previous_release_commits_only_what_leads_to_its_upgrade() {
    let dir = TempDir::new().unwrap();
    let tuning = RaftTuning { cluster_version: MIN_WORKING_VERSION - 1, ..RaftTuning::default() };
    init_tuned(&dir, "n1", tuning).await.shutdown().await;
    let reopened = crate::lifecycle::start::open(restart_options(dir.path(), "n1"), RaftTuning::default());
    let one = Cluster::from_running(reopened.await.unwrap());

    let version = quire_proto::CLUSTER_VERSION;
    wait_until("n1 to say what it knows", || members(&one)[0].cluster_version == version).await;
    let forwarded = one.propose(set_mode("service"), Duration::from_millis(50)).await;
    let own = one.propose_as_leader(set_mode("service"), TIMEOUT).await;
    for refused in [forwarded, own] {
        assert!(matches!(refused, Err(ProposeError::AwaitsUpgrade(_))), "{refused:?}");
    }

    // A proposal that is made just before the upgrade waits for it.
    let upgrade = command::Kind::Upgrade(quire_proto::store::Upgrade { version });
    let (early, upgraded) =
        tokio::join!(one.propose(set_mode("service"), TIMEOUT), one.propose(upgrade, TIMEOUT));
    assert!(early.unwrap().index > upgraded.unwrap().index);
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stops_before_applying_an_unknown_cluster_version() {
    let knows = |cluster_version| RaftTuning { cluster_version, ..RaftTuning::default() };
    let dir = TempDir::new().unwrap();
    let one = init_tuned(&dir, "n1", knows(MIN_WORKING_VERSION)).await;

    // As if a later release had run here, and its tables were behind its log.
    let later = MIN_WORKING_VERSION + 1;
    let update =
        quire_proto::store::UpdateMember { id: 1, cluster_version: Some(later), ..Default::default() };
    one.propose(command::Kind::UpdateMember(update), TIMEOUT).await.unwrap();
    wait_members_synced(&[&one]).await;
    let applied = one.view().meta(crate::storage::db::key::APPLIED).unwrap();
    let before = rows(&one);

    let raise = command::Kind::Upgrade(quire_proto::store::Upgrade { version: later });
    one.propose(raise, TIMEOUT).await.unwrap_err();
    let status = wait_for_status(&one, "stop", |now| now.failed.is_some()).await;
    let why = status.failed.unwrap_or_default();
    let too_old =
        format!("up to {MIN_WORKING_VERSION}, and the cluster is at {later}: install a later release");
    assert!(why.contains(&too_old), "{why}");
    assert_eq!((one.view().meta(crate::storage::db::key::APPLIED).unwrap(), rows(&one)), (applied, before));
    one.shutdown().await;

    // A later release continues from there.
    let one = Cluster::from_running(
        crate::lifecycle::start::open(restart_options(dir.path(), "n1"), knows(later)).await.unwrap(),
    );
    wait_until("the entry to be applied", || meta(&one).cluster_version == later).await;
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unadmitted_node_cannot_propose_and_the_leader_reports_its_own_acked_index() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let (gate, admission) = watch::channel(AdmissionState::Waiting);
    let proposer = Proposer { admission: Some(admission), ..two.proposer().clone() };

    let refused = propose::propose(&proposer, set_mode("service"), Duration::from_millis(300)).await;
    assert!(matches!(refused, Err(ProposeError::NoQuorum)), "{refused:?}");

    gate.send_replace(AdmissionState::Open);
    let index = propose::propose(&proposer, set_mode("service"), TIMEOUT).await.unwrap().index;
    let nodes = [&one, &two, &three];
    for node in nodes {
        wait_applied(node, index).await;
    }

    // The leader reports its own acknowledged index, which is what the others remember of it.
    let is_leader = |node: &&&Cluster| node.watch_status().borrow().role == RaftRole::Leader;
    let leader = nodes.iter().find(is_leader).unwrap();
    assert!(leader.acked().get(&leader.me().id).is_some_and(|acked| *acked >= index), "{:?}", leader.acked());

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_start_is_refused_until_an_interrupted_forced_recovery_is_finished() {
    let dir = TempDir::new().unwrap();
    init(&dir, "n1").await.shutdown().await;
    let data_dir = dir.path().join("n1");
    {
        let directory = crate::storage::data_dir::DataDir::lock(&data_dir, false).unwrap();
        let store = crate::storage::db::NodeDb::open(&directory.db()).unwrap();
        let mut batch = rocksdb::WriteBatch::default();
        batch.put_cf(
            store.family(crate::storage::db::META).unwrap(),
            crate::storage::db::key::RECOVERING,
            b"",
        );
        store.write_synced(batch).unwrap();
    }

    let error = Cluster::open(restart_options(dir.path(), "n1")).await.err().unwrap().to_string();
    assert!(error.contains("--i-have-lost-quorum"), "{error}");

    crate::lifecycle::recover::recover(&data_dir, &RaftTuning::default(), false).await.unwrap();
    Cluster::open(restart_options(dir.path(), "n1")).await.unwrap().shutdown().await;
}
