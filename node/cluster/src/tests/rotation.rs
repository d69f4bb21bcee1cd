//! Tests of certificate renewal, cluster key rotation and CA rotation.
//!
//! The nodes are real and run in this process. The tests perform the leader's duties themselves.

use std::collections::BTreeSet;

use quire_coordinator::raft::rotation;
use quire_coordinator::store::settings_text;
use quire_proto::id::Epoch;
use quire_proto::store::rotate::What;
use quire_proto::store::{Claim, PutSettings, RemoveMember, Rotate, RotationRow, outcome};

use super::members::{join, member, raft_client_for, reply_to, start_three, wait_applied};
use super::*;
use crate::lifecycle::join::request_join;
use crate::lifecycle::join_retry::JoinRetry;
use crate::pki::join_token::JoinToken;
use crate::tls::{ClusterCa, TlsIdentity, TlsKeyPair, parse_cert, pin};

const POLL: Duration = Duration::from_millis(50);

fn rotation_row(cluster: &Cluster) -> RotationRow {
    rotation::row(&cluster.view()).unwrap()
}

async fn request_rotation(cluster: &Cluster, what: What) {
    let rotate = Rotate { what: what.into(), by: "test".into() };
    cluster.propose(command::Kind::Rotate(rotate), TIMEOUT).await.unwrap();
}

/// Performs the leader's rotation duties until `done` holds for the leader's tables.
async fn drive(nodes: &[&Cluster], what: &str, done: impl Fn(&Cluster) -> bool) {
    let alive: BTreeSet<NodeId> = nodes.iter().map(|node| node.me().id).collect();

    let driven = async {
        let mut claimed_by = None;
        loop {
            let is_leader = |node: &&&Cluster| node.watch_status().borrow().role == RaftRole::Leader;
            let Some(leader) = nodes.iter().find(is_leader) else {
                tokio::time::sleep(POLL).await;
                continue;
            };
            if done(leader) {
                return;
            }

            if claimed_by.map(|(node, _)| node) != Some(leader.me().id) {
                let claim = Claim { node: leader.me().id.0, ..Claim::default() };
                let claimed = leader.propose_as_leader(command::Kind::Claim(claim), TIMEOUT).await;
                if let Ok(Outcome { result: Some(outcome::Result::Epoch(epoch)), .. }) = claimed {
                    claimed_by = Some((leader.me().id, Epoch(epoch)));
                }
            }

            if let Some((_, epoch)) = claimed_by {
                leader.advance_rotation(epoch, &alive).await.unwrap();
            }
            tokio::time::sleep(POLL).await;
        }
    };

    tokio::time::timeout(Duration::from_secs(60), driven)
        .await
        .unwrap_or_else(|_| panic!("waited for: {what}"));
}

fn community(cluster: &Cluster) -> Option<String> {
    let settings = cluster.settings().ok()??;
    Some(settings.snmp[0].credential.community()?.expose().to_owned())
}

fn settings_with_community(word: &str) -> String {
    format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{word}\"\n")
}

fn key_generation_in_force(cluster: &Cluster) -> u64 {
    rotation::current_generation(&rotation_row(cluster))
}

#[tokio::test(flavor = "multi_thread")]
async fn rotated_cluster_key_reaches_all_nodes_and_is_never_in_the_tables() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let nodes = [&one, &two, &three];
    one.put_settings(&settings_with_community("first"), "test", "", TIMEOUT).await.unwrap();

    request_rotation(&two, What::ClusterKey).await;
    drive(&nodes, "the second key", |leader| key_generation_in_force(leader) == 2).await;

    let key = one.keys().key(2).unwrap();
    for node in nodes {
        wait_until("the second key's entry", || key_generation_in_force(node) == 2).await;
        assert_eq!(node.keys().key(2).unwrap(), key, "each node has the key before it is in force");
        assert_eq!(community(node).as_deref(), Some("first"));
        let sealed = settings_text::toml(&node.view()).unwrap();
        assert!(super::super::settings_secrets(&one.keys(), &sealed).len() == 1 && !sealed.contains("first"));
        let contains_key = |bytes: &[u8]| bytes.windows(32).any(|window| window == key.as_slice());
        assert!(rows(node).iter().all(|(_, _, value)| !contains_key(value)), "the key is in the tables");
    }

    // The first key no longer decrypts anything.
    let first = ClusterKeys::from_bytes(one.keys().key(1).unwrap().as_slice()).unwrap();
    assert_eq!(super::super::settings_secrets(&first, &settings_text::toml(&one.view()).unwrap()).len(), 0);
    let purpose = crate::lifecycle::join::ca_key_purpose(&meta(&one).cluster_id);
    assert_eq!(first.open(&meta(&one).ca_private_key_sealed, &purpose), Err(KeyError::Missing(2)));

    // Settings that were sealed with the old key are refused. Sealed again, they are accepted.
    let (stale, _) = one.seal_settings(&settings_with_community("second"), "test").unwrap();
    let stale = PutSettings { key_generation: 1, ..stale };
    let refused = one.propose(command::Kind::PutSettings(stale), TIMEOUT).await.unwrap_err();
    assert_eq!(refused.to_string(), rotation::STALE_KEY_MESSAGE);
    three.put_settings(&settings_with_community("second"), "test", "", TIMEOUT).await.unwrap();

    let fourth = join(&dir, "n4", &two).await;
    one.add_learner(&member(&one, &fourth)).await.unwrap();
    for node in [&one, &two, &three, &fourth] {
        wait_until("the later settings", || community(node).as_deref() == Some("second")).await;
    }

    for node in [one, two, three, fourth] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_cluster_key_is_never_used_and_the_committed_one_is_fetched() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    one.put_settings(&settings_with_community("first"), "test", "", TIMEOUT).await.unwrap();
    request_rotation(&one, What::ClusterKey).await;
    drive(&[&one, &two, &three], "the second key", |leader| key_generation_in_force(leader) == 2).await;
    wait_until("the second key's entry", || key_generation_in_force(&one) == 2).await;

    two.shutdown().await;
    three.shutdown().await;
    // The state of a leader that died before it committed its key 2, and has now caught up. It has no member to ask.
    let uncommitted = crate::pki::cluster_key::random().unwrap();
    one.inner.node_keys.add_cluster_key(2, uncommitted).unwrap();
    let one = Cluster { settings: Arc::default(), ..one };

    let error = one.settings().unwrap_err();
    assert!(error.is_transient(), "{error}");
    let error = one.seal_settings(&settings_with_community("second"), "test").unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert!(one.alias_key().unwrap_err().is_transient());
    let error = one.backup(None, io::sink()).unwrap_err();
    assert!(error.to_string().contains("has not got the cluster key"), "{error}");

    let two = Cluster::open(restart_options(dir.path(), "n2")).await.unwrap();
    wait_until("the committed key", || community(&one).as_deref() == Some("first")).await;

    for node in [one, two] {
        node.shutdown().await;
    }
}

/// The current CA with its key, as an attacker with the cluster key and the tables would have it.
pub(super) fn stolen_ca(from: &Cluster) -> ClusterCa {
    let meta = meta(from);
    let key = from
        .keys()
        .open(&meta.ca_private_key_sealed, &crate::lifecycle::join::ca_key_purpose(&meta.cluster_id))
        .unwrap();
    ClusterCa::restore(&meta.ca_certificate_der, &key).unwrap()
}

/// A certificate that names `node`, for a newly generated key.
pub(super) fn forged_identity(authority: &ClusterCa, from: &Cluster, node: u64) -> Option<Arc<TlsIdentity>> {
    let key = TlsKeyPair::generate().unwrap();
    let names = crate::lifecycle::join::certificate_names(&meta(from).cluster_id, node);
    let leaf = authority
        .sign(
            &key.signing_request("x").unwrap(),
            &names,
            crate::pki::renewal::certificate_expiry(&meta(from), crate::pki::renewal::CERTIFICATE_LIFETIME),
        )
        .unwrap();
    Some(TlsIdentity::new(&[&leaf, authority.certificate()], &key).unwrap())
}

pub(super) fn envelope(from: u64, to: &Cluster) -> quire_proto::cluster::Envelope {
    quire_proto::cluster::Envelope {
        cluster_id: to.me().cluster_id.clone(),
        from,
        to: to.me().id.0,
        incarnation: to.me().incarnation.clone(),
        wire_version: quire_proto::WIRE_VERSION,
    }
}

/// The reply of the node `to` to a request for a cluster key.
async fn request_cluster_key(
    to: &Cluster,
    identity: Option<Arc<TlsIdentity>>,
    from: u64,
    generation: u64,
) -> Result<Bytes, tonic::Status> {
    let request = quire_proto::cluster::ClusterKeyRequest { envelope: Some(envelope(from, to)), generation };
    Ok(raft_client_for(to, identity).cluster_key(request).await?.into_inner().key)
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_key_alone_does_not_give_access_to_the_cluster_key() {
    use tonic::Code;

    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let third = three.me().id.0;
    wait_members_synced(&[&one, &two, &three]).await;

    let authority = stolen_ca(&three);
    let certificate = three.inner.node_keys.certificate();
    let private_key = three.inner.node_keys.private_key().unwrap();
    let own = TlsIdentity::new(&[&certificate, authority.certificate()], &private_key).unwrap();
    assert!(request_cluster_key(&one, Some(own.clone()), third, 1).await.is_ok(), "a member gets the key");

    for node in [1, two.me().id.0, third] {
        let refused =
            request_cluster_key(&two, forged_identity(&authority, &two, node), node, 1).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    assert_eq!(request_cluster_key(&one, None, third, 1).await.unwrap_err().code(), Code::Unimplemented);

    for to in [&one, &two] {
        let refused = introduce_as(to, forged_identity(&authority, &two, third), third).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable, "it would shut the member out: {refused}");
    }

    let later = request_cluster_key(&one, Some(own.clone()), third, 2).await.unwrap_err();
    assert_eq!(later.code(), Code::Unavailable, "that generation was not requested: {later}");

    let removal = RemoveMember { id: third, by: "test".into() };
    one.remove(three.me().id).await.unwrap();
    let removed = one.propose(command::Kind::RemoveMember(removal), TIMEOUT).await.unwrap();
    wait_applied(&two, removed.index).await;
    request_rotation(&one, What::ClusterKey).await;
    drive(&[&one, &two], "the second key", |leader| key_generation_in_force(leader) == 2).await;

    for node in [&one, &two] {
        let refused = request_cluster_key(node, Some(own.clone()), third, 2).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    assert!(three.keys().key(2).is_none());

    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// The reply of the node `to` to an introduction of `from` with a higher start count than it has on record.
async fn introduce_as(
    to: &Cluster,
    identity: Option<Arc<TlsIdentity>>,
    from: u64,
) -> Result<(), tonic::Status> {
    use quire_proto::cluster::AttendRequest;
    let envelope = Some(envelope(from, to));
    let request = AttendRequest {
        envelope,
        session: vec![9; 16].into(),
        boot: 1_000,
        last: 1_000,
        ..AttendRequest::default()
    };
    raft_client_for(to, identity).attend(request).await.map(|_| ())
}

/// The entry that makes a node a member records its key, so the key is checked before the node has sent anything.
#[tokio::test(flavor = "multi_thread")]
async fn new_member_is_identified_by_the_key_of_its_join() {
    use tonic::Code;

    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let first = members(&one).remove(0).certificate_der;
    assert_eq!(
        parse_cert(&first).unwrap().0.public_key,
        parse_cert(&one.certificate()).unwrap().0.public_key
    );

    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let other = TlsKeyPair::generate().unwrap();
    let request = |key: &TlsKeyPair| quire_proto::cluster::JoinRequest {
        token_id: JoinToken::parse(&token).unwrap().id,
        token_secret: Bytes::copy_from_slice(&JoinToken::parse(&token).unwrap().secret),
        csr_der: key.signing_request("x").unwrap().into(),
        name: "n2".into(),
        zone: "hq".into(),
        address: "127.0.0.1:1".into(),
        incarnation: vec![2; 16].into(),
        wire_version: quire_proto::WIRE_VERSION,
        cluster_version: quire_proto::CLUSTER_VERSION,
        ..quire_proto::cluster::JoinRequest::default()
    };
    let address = one.me().address.clone();
    let parsed = JoinToken::parse(&token).unwrap();

    let reply = request_join(&address, &parsed, request(&key), JoinRetry::new(false)).await.unwrap();
    let again = request_join(&address, &parsed, request(&key), JoinRetry::new(false)).await.unwrap();
    assert_eq!(again.node, reply.node, "the same join, whose answer was lost");
    let stolen_token = request_join(&address, &parsed, request(&other), JoinRetry::new(false)).await;
    assert!(matches!(stolen_token, Err(OpenError::Refused(_))), "{stolen_token:?}");

    let authority = stolen_ca(&one);
    let refused = request_cluster_key(&one, forged_identity(&authority, &one, reply.node), reply.node, 1)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let own = TlsIdentity::new(&[&reply.certificate_der, authority.certificate()], &key).unwrap();
    assert!(request_cluster_key(&one, Some(own), reply.node, 1).await.is_ok());

    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotation_invalidates_old_certificates_and_join_tokens() {
    use tonic::Code;

    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let nodes = [&one, &two, &three];
    let old = stolen_ca(&one);
    let unused = one.create_token(Duration::from_secs(600), "test").await.unwrap();
    let second = two.me().id.0;

    request_rotation(&three, What::Authority).await;
    drive(&nodes, "the new CA alone", |leader| rotation_row(leader).ca_index > 0).await;

    let ca = meta(&one).ca_certificate_der;
    assert_ne!(pin(&ca), pin(old.certificate()));
    for node in nodes {
        wait_until("the new CA to be trusted alone", || {
            node.inner.node_keys.trust_roots().roots() == [&ca[..]]
        })
        .await;
        assert_eq!(node.inner.node_keys.ca_pin(), pin(&ca));
    }

    // A certificate of the old CA is refused like a stranger's. The new CA's key is sealed, and the thief lacks it.
    for node in nodes {
        let refused = reply_to(node, forged_identity(&old, node, second), envelope(second, node)).await;
        assert!(!matches!(refused.code(), Code::InvalidArgument), "{refused}");
    }

    let late = Cluster::join(start_options(dir.path(), "n4"), &one.me().address, &unused).await;
    let late = late.expect_err("an old token").to_string();
    assert!(late.contains("its CA was changed since") && late.contains("quire token create"), "{late}");

    let index = three.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    for node in nodes {
        wait_applied(node, index).await;
    }
    let fourth = join(&dir, "n4", &three).await;
    assert_eq!(fourth.inner.node_keys.ca_pin(), pin(&ca));

    one.shutdown().await;
    let index = two.propose(set_mode("normal"), TIMEOUT).await.unwrap().index;
    wait_applied(&three, index).await;
    let one = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    wait_applied(&one, index).await;

    for node in [one, two, three, fourth] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_offline_catches_up_with_a_key_and_a_ca_rotation() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    let old_token = one.create_token(Duration::from_secs(600), "test").await.unwrap();
    three.shutdown().await;

    let survivors = [&one, &two];
    request_rotation(&one, What::Authority).await;
    request_rotation(&one, What::ClusterKey).await;
    one.put_settings(&settings_with_community("meanwhile"), "test", "", TIMEOUT).await.unwrap();
    drive(&survivors, "both that live to move", |leader| {
        let lacking = rotation::members_without_ca(&rotation_row(leader), &members(leader)).len();
        key_generation_in_force(leader) == 2
            && rotation::next_ca(&rotation_row(leader)).is_some()
            && lacking == 1
    })
    .await;

    one.put_settings(&settings_with_community("later"), "test", "", TIMEOUT).await.unwrap();
    assert_eq!(rotation_row(&one).ca_index, 0, "the old CA is trusted while a member knows no other");

    // A token from before the rotation still works, because the CA that it names is still trusted.
    let fourth = Cluster::join(start_options(dir.path(), "n4"), &two.me().address, &old_token).await.unwrap();
    assert_eq!(fourth.inner.node_keys.trust_roots().roots().len(), 2);
    one.add_learner(&member(&one, &fourth)).await.unwrap();

    let three = Cluster::open(restart_options(dir.path(), "n3")).await.unwrap();
    wait_until("the settings of meanwhile", || community(&three).as_deref() == Some("later")).await;
    let nodes = [&one, &two, &three, &fourth];
    drive(&nodes, "the new CA alone", |leader| rotation_row(leader).ca_index > 0).await;
    let index = three.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    for node in [&one, &two] {
        wait_applied(node, index).await;
    }

    for node in [one, two, three, fourth] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_missed_a_ca_rotation_forms_a_quorum_with_one_that_did_not() {
    let dir = TempDir::new().unwrap();
    let [one, two, three] = start_three(&dir).await;
    wait_members_synced(&[&one, &two, &three]).await;

    three.shutdown().await;
    request_rotation(&one, What::Authority).await;
    drive(&[&one, &two], "both that live to move", |leader| {
        let lacking = rotation::members_without_ca(&rotation_row(leader), &members(leader)).len();
        rotation::next_ca(&rotation_row(leader)).is_some() && lacking == 1
    })
    .await;

    one.shutdown().await;
    two.shutdown().await;
    let (two, three) = tokio::join!(
        Cluster::open(restart_options(dir.path(), "n2")),
        Cluster::open(restart_options(dir.path(), "n3"))
    );
    let two = two.unwrap();
    let three = three.unwrap();
    wait_for_status(&two, "have a quorum", |now| now.leader.is_some() && now.quorum).await;
    wait_applied(&three, two.propose(set_mode("service"), TIMEOUT).await.unwrap().index).await;

    for node in [two, three] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_renewed_before_expiry_and_at_a_start_after_it() {
    let dir = TempDir::new().unwrap();
    let short_lived = || RaftTuning { certificate_life: Duration::from_secs(6), ..RaftTuning::default() };
    let one = init_tuned(&dir, "n1", short_lived()).await;
    let two = join_tuned(&dir, "n2", &one, short_lived()).await;
    one.add_learner(&member(&one, &two)).await.unwrap();

    let certificate_of = |node: &Cluster| parse_cert(&node.certificate()).unwrap().0;
    let first = [certificate_of(&one), certificate_of(&two)];
    for (node, first) in [&one, &two].into_iter().zip(&first) {
        wait_until("a new certificate", || certificate_of(node).until > first.until).await;
        // A node whose commit is late renews for its old key first.
        wait_until("a new key, too", || certificate_of(node).public_key != first.public_key).await;
        wait_until("the member row to have it", || member(&one, node).certificate_der == node.certificate())
            .await;
    }

    let index = two.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    two.shutdown().await;
    let path = dir.path().join("n2").join("node.crt");
    let on_disk = || parse_cert(&std::fs::read(&path).unwrap()).unwrap().0;
    let expired = on_disk();
    wait_until("the certificate to expire", || crate::clock::now() > expired.until).await;

    let two = Cluster::from_running(
        crate::lifecycle::start::open(restart_options(dir.path(), "n2"), short_lived()).await.unwrap(),
    );
    assert!(on_disk().until > expired.until);
    let index = two.propose(set_mode("normal"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    for node in [one, two] {
        node.shutdown().await;
    }
}
