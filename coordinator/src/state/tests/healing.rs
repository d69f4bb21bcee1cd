//! Tests of joins with the cluster secret, and of the replacement and removal of offline members.

use quire_proto::store::{Heard, JoinWithSecret, RemoveOffline, SealedClusterSecret, SetClusterSecret};

use super::*;

fn set_secret(state: &mut StateFixture, id: Option<&str>) {
    let secret = id.map(|id| SealedClusterSecret { id: id.into(), sealed: Bytes::new() });
    let key_generation = rotation::current_generation(&rotation::row(&state.tables).unwrap());
    state.apply_ok(Kind::SetClusterSecret(SetClusterSecret { secret, key_generation, by: "test".into() }));
}

fn join(state: &mut StateFixture, address: &str, former_id: Option<u64>) -> Result<u64, String> {
    let member = Member {
        name: "vm2".into(),
        address: address.into(),
        cluster_version: quire_proto::CLUSTER_VERSION,
        certificate_der: state.index.to_string().into(),
        ..Member::default()
    };
    match state.apply(Kind::JoinWithSecret(JoinWithSecret {
        secret_id: "s".into(),
        member: Some(member),
        former_id,
    })) {
        Answer::Node(id) => Ok(id),
        other => Err(format!("{other:?}")),
    }
}

/// Renews the claim once a second.
fn hear(state: &mut StateFixture, nodes: &[u64], seconds: u64) {
    for _ in 0..seconds {
        let heard = nodes.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
        let at_ms = rows::meta(&state.tables).unwrap().claim_renewed_at_ms + 1_000;
        state.apply_at(at_ms, Kind::Claim(Claim { node: 1, renews: state.claim, heard, ..Claim::default() }));
    }
}

fn with_second_node() -> (StateFixture, u64) {
    let mut state = StateFixture::new();
    set_secret(&mut state, Some("s"));
    let id = join(&mut state, "a:1", None).unwrap();
    hear(&mut state, &[1, id], 60);
    (state, id)
}

#[test]
fn empty_node_replaces_the_offline_member_of_its_name_and_never_a_live_one() {
    let (mut state, old) = with_second_node();
    assert!(join(&mut state, "b:1", None).unwrap_err().contains("a member already"));
    assert!(join(&mut state, "a:1", None).unwrap_err().contains(admission::RETRY_ADVICE));

    hear(&mut state, &[1], 5);
    assert!(join(&mut state, "b:1", None).unwrap_err().contains(admission::RETRY_ADVICE));
    let new = join(&mut state, "a:1", None).unwrap();

    assert_eq!(
        Vec::from_iter(rows::members(&state.tables).unwrap().iter().map(|member| member.id)),
        [1, new]
    );
    assert_eq!(rows::former_name(&state.tables, NodeId(old)).unwrap().unwrap(), "vm2");
    assert!(join(&mut state, "a:1", None).is_err(), "the new node has had no time to answer");
}

#[test]
fn former_member_returns_after_an_automatic_removal_but_not_after_an_operators() {
    let (mut state, first) = with_second_node();
    let removal = Kind::RemoveOffline(RemoveOffline { id: first, after_ms: 60_000 });
    hear(&mut state, &[1], 59);
    state.apply_rejected(removal.clone());
    hear(&mut state, &[1], 2);
    state.apply_ok(removal);

    let second = join(&mut state, "a:1", Some(first)).unwrap();
    state.apply_ok(Kind::RemoveMember(RemoveMember { id: second, by: "operator".into() }));
    for former_id in [first, second, 0] {
        assert!(join(&mut state, "a:1", Some(former_id)).unwrap_err().contains("an operator removed"));
    }
    assert!(join(&mut state, "a:1", None).is_ok());
}

#[test]
fn replaced_or_revoked_secret_admits_no_node() {
    for next in [Some("other"), None] {
        let mut state = StateFixture::new();
        set_secret(&mut state, Some("s"));
        set_secret(&mut state, next);
        assert!(join(&mut state, "a:1", None).unwrap_err().contains("revoked"));
    }
}
