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
    assert_eq!(admission::row(&state.tables).unwrap().banned, [first, second]);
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

#[test]
fn member_that_a_recovery_dropped_returns_and_is_banned_only_with_the_secret() {
    let (mut state, former) = with_second_node();
    let keep = rows::member(&state.tables, NodeId(1)).unwrap();
    state.apply_ok(Kind::Recover(quire_proto::store::Recover {
        base: recover::next_base(0),
        keep,
        by: "operator".into(),
    }));

    join(&mut state, "a:1", Some(former)).unwrap();
    assert!(admission::row(&state.tables).unwrap().banned.is_empty());

    set_secret(&mut state, None);
    assert_eq!(admission::row(&state.tables).unwrap().banned, [former]);
}

#[test]
fn reverted_node_delivers_new_readings_under_used_numbers_and_old_ones_once() {
    let reading = |run: u32, seq: u64| {
        let at_ms = 10_000 + 100 * u64::from(run) + seq;
        Observation { run, at_ms, ..observed(seq, "10.0.0.5", "A1234567", MAC_A, at_ms) }
    };

    for (cluster_version, through, stored) in [(14, 20, 3), (15, 11, 5)] {
        let mut state = StateFixture::new();
        let meta = Meta { cluster_version, ..rows::meta(&state.tables).unwrap() };
        state.tables.change(|tables| rows::put_meta(tables, &meta));
        state.record(1, &[reading(1, 1), reading(2, 10), reading(3, 20)]);

        for _ in 0..2 {
            assert_eq!(state.record(1, &[reading(1, 1), reading(4, 10), reading(4, 11)]), through);
            assert_eq!(state.outbox().iter().filter(|entry| entry.row.is_some()).count(), stored);
        }
    }
}

#[test]
fn cluster_that_loses_the_link_to_a_recovered_copy_queues_its_devices_again_once() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    state.record(1, &[observed(1, "10.0.0.5", "A1234567", MAC_A, 100)]);
    let device = state.devices().remove(0).id;

    // The Web Admin has acknowledged everything, so whatever is queued later is a repeat.
    let through = rows::meta(&state.tables).unwrap().outbox_next - 1;
    state.apply_ok(Kind::Ack(Ack { claim: state.claim, through, sent_bytes: 0 }));
    assert!(state.outbox().is_empty());

    let link = Link { detail: "epoch: lower".into(), epoch: recover::next_base(0), ..Link::default() };
    let renewal = Claim { node: 1, renews: state.claim, link: Some(link), ..Claim::default() };
    state.apply_ok(Kind::Claim(renewal.clone()));

    let queued = state.outbox();
    let readings = queued.iter().filter(|entry| entry.row.is_some()).count();
    let updated = Vec::from_iter(queued.iter().filter_map(|entry| Some(&entry.news.as_ref()?.device)));
    assert_eq!((readings, updated), (1, vec![&device]));

    state.apply_ok(Kind::Claim(renewal));
    assert_eq!(state.outbox(), queued);
}
