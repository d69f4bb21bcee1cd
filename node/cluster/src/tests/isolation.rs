//! Tests of a node that is cut off from the others: recovery checks, changed addresses, rollbacks, diverged
//! histories and expired certificates.

use quire_proto::cluster::append_reply::Result as Kind;
use quire_proto::cluster::{AppendRequest, LogId, RaftVote};
use quire_proto::id::Millis;
use quire_proto::store::{Claim, Heard, UpdateMember};

use super::members::{join, member, moved_options, raft_client_for, start_three, wait_applied};
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;
use crate::admission::incarnations::IncarnationTable;
use crate::tls::{Connector, TlsIdentity, TlsKeyPair};

#[tokio::test(flavor = "multi_thread")]
async fn forced_recovery_is_refused_while_other_members_run_and_later_undrains_the_node() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let drain = UpdateMember { id: three.me().id.0, draining: Some(true), ..UpdateMember::default() };
    let index = one.propose(command::Kind::UpdateMember(drain), TIMEOUT).await.unwrap().index;
    wait_applied(&three, index).await;
    assert!(member(&three, &three).draining);

    three.shutdown().await;
    wait_for_status(&one, "keep its quorum", |now| now.quorum).await;

    let data_dir = dir.path().join("n3");
    let recover_error = async || {
        let recovered = crate::lifecycle::recover::recover(&data_dir, &RaftTuning::default(), false).await;
        recovered.unwrap_err().to_string()
    };

    let why = recover_error().await;
    assert!(why.contains("there is a quorum without this node"), "{why}");

    one.shutdown().await;
    wait_for_status(&two, "miss its quorum", |now| !now.quorum).await;
    let why = recover_error().await;
    assert!(why.contains("others wait for it (n2): start it"), "{why}");

    let three = Cluster::open(restart_options(dir.path(), "n3")).await.unwrap();
    three.propose(set_mode("normal"), TIMEOUT).await.unwrap();

    three.shutdown().await;
    two.shutdown().await;
    crate::lifecycle::recover::recover(&data_dir, &RaftTuning::default(), false).await.unwrap();
    let three = Cluster::open(restart_options(dir.path(), "n3")).await.unwrap();
    wait_for_status(&three, "lead alone", |now| now.quorum && now.voters.len() == 1).await;
    assert!(!member(&three, &three).draining, "the only node must work");
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_only_a_learner_follows_may_be_recovered() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let learner = join(&dir, "n4", &one).await;
    one.add_learner(&member(&one, &learner)).await.unwrap();
    wait_applied(&learner, learner.me().id.0).await;

    two.shutdown().await;
    three.shutdown().await;
    wait_for_status(&learner, "hear the leader", |now| now.quorum).await;
    one.check_quorum_lost().await.unwrap();

    learner.shutdown().await;
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_with_a_wrong_address_catches_up_after_restarting_at_another() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let wrong = StartOptions { advertise: Some("127.0.0.1:1".to_owned()), ..start_options(dir.path(), "n2") };
    let two = Cluster::join(wrong, &one.me().address, &token).await.unwrap();
    one.add_learner(&member(&one, &two)).await.unwrap();

    let why = two.check_quorum_lost().await.unwrap_err().to_string();
    assert!(why.contains("no cluster data yet"), "{why}");
    two.shutdown().await;
    let data_dir = dir.path().join("n2");
    let why = crate::lifecycle::recover::recover(&data_dir, &RaftTuning::default(), false)
        .await
        .unwrap_err()
        .to_string();
    assert!(why.contains("no cluster data yet"), "{why}");

    let two = Cluster::open(moved_options(&dir, "n2")).await.unwrap();
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;
    wait_until("the others to know where it is", || member(&one, &two).address == two.me().address).await;

    for node in [one, two] {
        node.shutdown().await;
    }
}

fn copy_data_dir(node: &Path, to: &Path) {
    for part in ["", "db"] {
        std::fs::create_dir_all(to.join(part)).unwrap();
        let files = std::fs::read_dir(node.join(part)).unwrap().map(|entry| entry.unwrap().path());
        for file in files.filter(|path| path.is_file()) {
            std::fs::copy(&file, to.join(part).join(file.file_name().unwrap())).unwrap();
        }
    }
}

/// A member that believed it was removed would throw away the newest state that exists.
#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_first_node_does_not_tell_a_later_member_it_was_removed() {
    let dir = TempDir::new().unwrap();
    let first = dir.path().join("n1");
    let old = dir.path().join("old");
    let second = dir.path().join("n2");
    init(&dir, "n1").await.shutdown().await;
    copy_data_dir(&first, &old);

    let one = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;
    let admitted = two.me().id.0;
    two.shutdown().await;
    one.shutdown().await;

    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&old, &first).unwrap();
    let one = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    while one.propose(set_mode("service"), TIMEOUT).await.unwrap().index <= admitted {}

    crate::lifecycle::recover::recover(&second, &RaftTuning::default(), false).await.unwrap();
    one.shutdown().await;
}

/// No replication to the leader shows how far its own log was, so the others learn that from its claim. The copy is of
/// the running node, so its start count does not reveal it.
#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_leader_is_refused_for_what_it_had_acknowledged_itself() {
    let dir = TempDir::new().unwrap();
    let first = dir.path().join("n1");
    let old = dir.path().join("old");
    let [one, two, three] = start_three(&dir).await;
    wait_members_synced(&[&one, &two, &three]).await;
    copy_data_dir(&first, &old);

    let mut index = 0;
    for _ in 0..20 {
        index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    }
    wait_until("the leader's own position", || one.acked().get(&one.me().id) >= Some(&index)).await;

    let heard =
        one.acked().into_iter().map(|(node, acked)| Heard { node: node.0, acked, ..Heard::default() });
    let claim = Claim { node: 1, heard: heard.collect(), ..Claim::default() };
    one.propose(command::Kind::Claim(claim), TIMEOUT).await.unwrap();
    for node in [&two, &three] {
        let incarnations = IncarnationTable::new(node.proposer().store.clone());
        wait_until("a record of that position", || incarnations.last_seen(1).unwrap().acked >= index).await;
    }

    one.shutdown().await;
    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&old, &first).unwrap();

    // On a busy machine, the refusal may arrive after the start has returned.
    let why = match Cluster::open(restart_options(dir.path(), "n1")).await {
        Err(error) => error.to_string(),
        Ok(one) => {
            let why = tokio::time::timeout(TIMEOUT, one.wait_fenced()).await.unwrap();
            one.shutdown().await;
            why
        }
    };
    assert!(why.contains("older than acknowledged"), "{why}");

    for node in [two, three] {
        node.shutdown().await;
    }
}

/// Raft by itself would assume that the leader's log equals this node's, up to the last applied entry.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_divergent_history_fences_the_node_unless_its_term_is_stale() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    let node = two.me().id.0;
    let incarnations = IncarnationTable::new(one.proposer().store.clone());
    wait_until("n2 to be in touch", || incarnations.was_ever_admitted(node).unwrap()).await;

    let identity = forged_identity(&stolen_ca(&one), &one, node);
    let append_in_term = async |term| {
        let request = AppendRequest {
            envelope: Some(envelope(node, &one)),
            vote: Some(RaftVote { term, node, committed: true }),
            // Beyond the end of this node's log, but from an earlier leader.
            previous: Some(LogId { index: 1_000_000, ..LogId::default() }),
            ..AppendRequest::default()
        };
        raft_client_for(&one, identity.clone()).append(request).await
    };

    assert_eq!(append_in_term(0).await.unwrap().into_inner().result(), Kind::HigherVote);

    let refused = append_in_term(99).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
    let why = tokio::time::timeout(TIMEOUT, one.wait_fenced()).await.unwrap();
    assert!(why.contains("put back to an earlier day"), "{why}");

    for node in [one, two] {
        node.shutdown().await;
    }
}

/// Commits a leader's claim and `entries` more entries. Returns the index of the last one.
async fn claim_and_commit(one: &Cluster, entries: usize) -> u64 {
    let claim = command::Kind::Claim(Claim { node: 1, ..Claim::default() });
    let mut last = one.propose(claim, TIMEOUT).await.unwrap().index;
    for _ in 0..entries {
        last = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    }
    last
}

/// By the time the node returns, the leader's log is purged, so entries cannot reveal the divergence.
#[tokio::test(flavor = "multi_thread")]
async fn returning_node_accepts_a_snapshot_of_its_history_and_stops_at_a_divergent_one() {
    let dir = TempDir::new().unwrap();
    let first = dir.path().join("n1");
    let old = dir.path().join("old");
    let tuning = RaftTuning { snapshot_entries: 20, keep_entries: 0, ..RaftTuning::default() };
    let open = async || {
        Cluster::from_running(
            crate::lifecycle::start::open(restart_options(dir.path(), "n1"), tuning.clone()).await.unwrap(),
        )
    };

    let one = init_tuned(&dir, "n1", tuning.clone()).await;
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait_applied(&two, claim_and_commit(&one, 1).await).await;
    two.shutdown().await;
    let last = claim_and_commit(&one, 150).await;
    let two = Cluster::open(restart_options(dir.path(), "n2")).await.unwrap();
    wait_applied(&two, last).await;

    one.shutdown().await;
    copy_data_dir(&first, &old);
    let one = open().await;
    wait_applied(&two, claim_and_commit(&one, 20).await).await;
    two.shutdown().await;
    one.shutdown().await;

    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&old, &first).unwrap();
    // An extra start, because n2 remembers how often this directory was started.
    open().await.shutdown().await;
    let one = open().await;
    claim_and_commit(&one, 200).await;

    let why = match Cluster::open(restart_options(dir.path(), "n2")).await {
        Ok(two) => {
            let why = tokio::time::timeout(TIMEOUT, two.wait_fenced()).await.unwrap();
            two.shutdown().await;
            why
        }
        Err(refused) => refused.to_string(),
    };
    assert!(why.contains("most other nodes were put back to an earlier day"), "{why}");
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_probe_uses_the_address_that_the_member_last_reported() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let before = UpdateMember { id: 1, address: Some("127.0.0.1:1".to_owned()), ..UpdateMember::default() };
    one.propose(command::Kind::UpdateMember(before), TIMEOUT).await.unwrap();

    let probe = async || one.probe_members(members(&one)).await.remove(0).1;
    probe().await.unwrap_err();

    one.proposer().net.note_address(1, &one.me().address, true);
    probe().await.unwrap();

    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_probe_tells_a_closed_port_from_another_cluster_and_a_replaced_directory() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let stranger = init(&dir, "n2").await;
    let member = members(&one).remove(0);

    for (address, expected) in [
        ("127.0.0.1:1", ProbeFailure::Refused),
        (&stranger.me().address, ProbeFailure::UntrustedCertificate),
        (&one.me().address, ProbeFailure::OtherIncarnation),
    ] {
        let mut replaced = member.clone();
        replaced.address = address.to_owned();
        replaced.incarnation = Default::default();

        let why = one.probe_members(vec![replaced]).await.remove(0).1.unwrap_err();
        assert_eq!(ProbeFailure::of(&why), expected, "{why}");
    }

    stranger.shutdown().await;
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_probe_with_an_expired_certificate_reports_the_expiry() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    wait_for_status(&one, "lead", |now| now.quorum).await;
    let reply = one.probe_members(members(&one)).await.remove(0).1.unwrap();
    assert_eq!(reply.quorum, Some(true));

    let authority = stolen_ca(&one);
    let key = TlsKeyPair::generate().unwrap();
    let names = crate::lifecycle::join::certificate_names(&one.me().cluster_id, 1);
    let leaf = authority.sign(&key.signing_request("x").unwrap(), &names, Millis(86_400_000)).unwrap();
    let identity = TlsIdentity::new(&[&leaf, authority.certificate()], &key).unwrap();
    let connector = Connector::new(Some(identity), one.inner.node_keys.trust());

    let net = crate::rpc::client::RpcClient::new(
        1,
        one.me().cluster_id.clone(),
        connector,
        one.proposer().store.clone(),
        crate::raft::snapshot::OutgoingSnapshot::default(),
        crate::rpc::client::Introduction::default(),
        one.timing().clone(),
    );

    let why = net.probe_members(members(&one)).await.remove(0).1.unwrap_err();
    assert_eq!(ProbeFailure::of(&why), ProbeFailure::ExpiredCertificate, "{why}");

    drop(net);
    one.shutdown().await;
}
