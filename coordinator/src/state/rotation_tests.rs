//! Tests of cluster key and CA rotation, step by step and in random order.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quire_proto::id::Millis;
use quire_proto::store::rotate::What;
use quire_proto::store::{BeginCa, BeginKey, FinishCa, PutSettings, Reseal, Rotate};

use super::tests::StateFixture;
use super::*;
use crate::raft::rotation::*;
use crate::store::settings_text::{self, SealedSettings};

const NEW_CA_SHA256: &[u8] = b"new ca";

/// Three members, the first of which leads.
fn three_members() -> StateFixture {
    let mut state = StateFixture::new();
    let mut meta = rows::meta(&state.tables).unwrap();
    state.tables.change(|tables| {
        settings_text::put(tables, &mut meta, SealedSettings { toml: "sealed with 1".into(), origins: None });
        rows::put_meta(tables, &meta);
        for id in [1_u64, 2, 3] {
            let member = Member { id, name: format!("n{id}"), key_generation: 1, ..Member::default() };
            tables.put(Table::Members, &id.to_be_bytes(), &member);
        }
    });
    state
}

fn rotate(what: What) -> Kind {
    Kind::Rotate(Rotate { what: what.into(), by: "operator".into() })
}

fn begin_key(state: &StateFixture, generation: u64) -> Kind {
    let sha256 = vec![u8::try_from(generation).unwrap(); 32].into();
    Kind::BeginKey(BeginKey { claim: state.claim, generation, sha256 })
}

/// A `Reseal` command for the current contents of the tables.
fn resealed(state: &StateFixture, generation: u64) -> Reseal {
    let meta = rows::meta(&state.tables).unwrap();
    let row = row(&state.tables).unwrap();
    let next = next_ca(&row);

    Reseal {
        cluster_secret: None,
        claim: state.claim,
        generation,
        settings_index: meta.settings_index,
        ca_index: row.ca_index,
        next_ca_sha256: next.map_or(Bytes::new(), |ca| ca.certificate_sha256.clone()),
        settings_toml: format!("sealed with {generation}"),
        ca_private_key_sealed: format!("ca sealed with {generation}").into(),
        next_ca_private_key_sealed: next.map_or(Bytes::new(), |_| format!("next with {generation}").into()),
        job_keys_sealed: Bytes::new(),
        upstream_proxy: meta.upstream_proxy,
        settings_history: Vec::new(),
    }
}

fn begin_ca(state: &StateFixture, key_generation: u64) -> Kind {
    Kind::BeginCa(BeginCa {
        claim: state.claim,
        certificate_der: Bytes::from_static(b"certificate"),
        private_key_sealed: Bytes::from_static(b"sealed"),
        key_generation,
        cross_der: Bytes::from_static(b"cross"),
        certificate_sha256: Bytes::from_static(NEW_CA_SHA256),
    })
}

fn finish_ca(state: &StateFixture) -> Kind {
    Kind::FinishCa(FinishCa { claim: state.claim, certificate_sha256: Bytes::from_static(NEW_CA_SHA256) })
}

fn member_report(id: u64, key_generation: Option<u64>, ca: Option<&'static [u8]>) -> Kind {
    let ca_sha256 = ca.map(Bytes::from_static);
    Kind::UpdateMember(UpdateMember { id, key_generation, ca_sha256, ..UpdateMember::default() })
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The first node's next step, if it holds the key generations `held` and the nodes `alive` are up.
fn next_step(state: &StateFixture, held: &[u64], alive: &[u64], now: u64) -> Option<RotationStep> {
    let row = row(&state.tables).unwrap();
    let members = rows::members(&state.tables).unwrap();
    crate::raft::rotation::next_step(&RotationView {
        row: &row,
        members: &members,
        voters: &ids(&[1, 2, 3]),
        alive: &ids(alive),
        me: NodeId(1),
        held: &held.iter().copied().collect(),
        now: Millis(now),
    })
}

#[test]
fn new_cluster_key_takes_effect_when_every_live_member_has_it() {
    let mut state = three_members();
    assert_eq!(next_step(&state, &[1], &[1, 2, 3], 0), None);

    state.apply_ok(rotate(What::ClusterKey));
    assert!(state.apply_rejected(rotate(What::ClusterKey)).contains("quire certificates"));
    assert_eq!(next_step(&state, &[], &[1, 2, 3], 0), None, "a leader without the current key cannot reseal");
    assert_eq!(next_step(&state, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeKey(2)));

    state.apply_ok(begin_key(&state, 2));
    assert!(state.apply_rejected(begin_key(&state, 2)).contains("key is not pending"), "no reuse");
    let begun = row(&state.tables).unwrap().key.unwrap().begun_at_ms;
    assert_eq!(next_step(&state, &[1, 2], &[1, 2, 3], begun), None, "nobody else has it");

    state.apply_ok(member_report(2, Some(2), None));
    assert_eq!(next_step(&state, &[1, 2], &[1, 2, 3], begun), None, "n3 is alive and lacks the key");
    assert_eq!(next_step(&state, &[1, 2], &[1, 2], begun), Some(RotationStep::Reseal(2)), "n3 is away");
    assert_eq!(
        members_without_key(&row(&state.tables).unwrap(), &rows::members(&state.tables).unwrap()).len(),
        2
    );

    state.apply_ok(Kind::Reseal(resealed(&state, 2)));
    let meta = rows::meta(&state.tables).unwrap();
    let row = row(&state.tables).unwrap();
    assert_eq!((current_generation(&row), row.key.is_none()), (2, true));
    assert_eq!(settings_text::toml(&state.tables).unwrap(), "sealed with 2");
    assert_eq!(&meta.ca_private_key_sealed[..], b"ca sealed with 2");
    assert_eq!(required_keys(&row), [(2, &Bytes::from(vec![2; 32]))], "n3 fetches it when it returns");
    let audit: Vec<quire_proto::store::AuditRow> = state.tables.all(Table::Audit, &[]).unwrap();
    assert!(audit.iter().any(|line| line.what == "cluster key 2 is in force" && line.by == "operator"));
}

#[test]
fn new_cluster_key_does_not_take_effect_until_a_majority_of_voters_has_it() {
    let mut state = three_members();
    state.apply_ok(rotate(What::ClusterKey));
    state.apply_ok(begin_key(&state, 2));

    assert_eq!(next_step(&state, &[1, 2], &[1], 0), None, "the key would be lost with this node");
}

#[test]
fn new_cluster_key_that_no_live_member_has_is_replaced_by_the_next_generation() {
    let mut state = three_members();
    state.apply_ok(rotate(What::ClusterKey));
    state.apply_ok(begin_key(&state, 2));
    let begun = row(&state.tables).unwrap().key.unwrap().begun_at_ms;

    assert_eq!(next_step(&state, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS - 1), None);
    assert_eq!(
        next_step(&state, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS),
        Some(RotationStep::MakeKey(3))
    );

    state.apply_ok(member_report(2, Some(2), None));
    assert_eq!(next_step(&state, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS), None, "it is fetched from n2");

    state.apply_ok(begin_key(&state, 3));
    assert!(state.apply_rejected(Kind::Reseal(resealed(&state, 2))).contains("key is not pending"));
    assert_eq!(current_generation(&row(&state.tables).unwrap()), 1);
}

#[test]
fn removing_a_member_during_key_rotation_restarts_it_with_another_key() {
    let mut state = three_members();
    state.apply_ok(rotate(What::ClusterKey));
    state.apply_ok(begin_key(&state, 2));
    state.apply_ok(member_report(3, Some(2), None));

    state.apply_ok(Kind::RemoveMember(RemoveMember { id: 3, by: "operator".into() }));

    assert!(state.apply_rejected(Kind::Reseal(resealed(&state, 2))).contains("key is not pending"));
    assert_eq!(next_step(&state, &[1, 2], &[1, 2], 0), Some(RotationStep::MakeKey(3)));
}

#[test]
fn key_rotation_rejects_stale_reseals_and_settings_sealed_with_the_old_key() {
    let mut state = three_members();
    let put = |key_generation| {
        let toml = format!("sealed with {key_generation}, later");
        Kind::PutSettings(PutSettings { toml, key_generation, ..PutSettings::default() })
    };

    state.apply_ok(put(0));
    state.apply_ok(rotate(What::ClusterKey));
    state.apply_ok(begin_key(&state, 2));
    for id in [1, 2, 3] {
        state.apply_ok(member_report(id, Some(2), None));
    }

    let read_before = resealed(&state, 2);
    state.apply_ok(put(1));
    assert!(
        state.apply_rejected(Kind::Reseal(read_before)).contains("will try again"),
        "n1's settings would be lost"
    );

    state.apply_ok(Kind::Reseal(resealed(&state, 2)));
    assert_eq!(state.apply_rejected(put(1)), STALE_KEY_MESSAGE);
    state.apply_ok(put(2));
    assert_eq!(settings_text::toml(&state.tables).unwrap(), "sealed with 2, later");

    // A job that is rejected for a stale key may be retried under the same id. Once done, it is not applied again.
    let index = state.index + 1;
    for (generation, refused) in [(1, true), (2, false), (1, false)] {
        let command = quire_proto::store::Command {
            job: "job".into(),
            kind: Some(put(generation)),
            ..Default::default()
        };
        assert_eq!(
            matches!(state.apply_command(&command), Answer::Rejected(_)),
            refused,
            "{generation} at {index}"
        );
    }
}

#[test]
fn old_ca_is_dropped_once_every_member_has_the_new_one_or_is_removed() {
    let mut state = three_members();
    let token = |id: &str, ca: &'static [u8]| {
        Kind::CreateToken(CreateToken {
            id: id.into(),
            expires_at_ms: u64::MAX,
            ca_sha256: Bytes::from_static(ca),
            ..CreateToken::default()
        })
    };
    for (id, ca) in
        [("before", b"old ca".as_slice()), ("older", b""), ("used", b"old ca"), ("after", NEW_CA_SHA256)]
    {
        state.apply_ok(token(id, ca));
    }
    let join = Join {
        token_id: "used".into(),
        member: Some(Member {
            name: "n4".into(),
            cluster_version: quire_proto::CLUSTER_VERSION,
            address: "n4".into(),
            ..Member::default()
        }),
        ..Join::default()
    };
    let Answer::Node(fourth) = state.apply(Kind::Join(join)) else { panic!("no join") };

    state.apply_ok(rotate(What::Authority));
    assert_eq!(next_step(&state, &[], &[1, 2, 3], 0), None);
    assert_eq!(next_step(&state, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeCa));
    assert!(state.apply_rejected(begin_ca(&state, 2)).contains("changed meanwhile"));
    state.apply_ok(begin_ca(&state, 1));
    assert!(state.apply_rejected(begin_ca(&state, 1)).contains("no change of the CA"));

    for id in [1, 2, fourth] {
        state.apply_ok(member_report(id, None, Some(NEW_CA_SHA256)));
        assert_eq!(next_step(&state, &[1], &[1, 2], 0), None, "n3 is away, and would be locked out");
    }
    assert!(state.apply_rejected(finish_ca(&state)).contains("`n3`"));

    state.apply_ok(Kind::RemoveMember(RemoveMember { id: 3, by: "operator".into() }));
    assert_eq!(next_step(&state, &[1], &[1, 2], 0), Some(RotationStep::FinishCa));

    state.apply_ok(finish_ca(&state));
    let meta = rows::meta(&state.tables).unwrap();
    assert_eq!(
        (&meta.ca_certificate_der[..], &meta.ca_private_key_sealed[..]),
        (&b"certificate"[..], &b"sealed"[..])
    );
    assert!(row(&state.tables).unwrap().ca.is_none());
    let left: Vec<TokenRow> = state.tables.all(Table::Tokens, &[]).unwrap();
    assert_eq!(left.iter().map(|token| token.id.as_str()).collect::<Vec<_>>(), ["after", "used"]);
}

#[test]
fn key_rotation_finishes_before_ca_rotation_and_reseals_the_new_ca() {
    let mut state = three_members();
    state.apply_ok(rotate(What::Authority));
    state.apply_ok(begin_ca(&state, 1));

    state.apply_ok(rotate(What::ClusterKey));
    assert_eq!(next_step(&state, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeKey(2)));

    state.apply_ok(begin_key(&state, 2));
    for id in [1, 2, 3] {
        state.apply_ok(member_report(id, Some(2), Some(NEW_CA_SHA256)));
    }
    assert_eq!(next_step(&state, &[1, 2], &[1, 2, 3], 0), Some(RotationStep::Reseal(2)));

    state.apply_ok(Kind::Reseal(resealed(&state, 2)));
    assert_eq!(&next_ca(&row(&state.tables).unwrap()).unwrap().private_key_sealed[..], b"next with 2");
    assert_eq!(next_step(&state, &[1, 2], &[1, 2, 3], 0), Some(RotationStep::FinishCa));
}

#[test]
fn key_and_ca_rotation_commands_are_rejected_under_a_wrong_leader_epoch() {
    let mut state = three_members();
    state.claim += 1;
    let all =
        [begin_key(&state, 2), Kind::Reseal(resealed(&state, 2)), begin_ca(&state, 1), finish_ca(&state)];

    for kind in all {
        assert!(state.apply_rejected(kind).contains("is not in force"));
    }
}

#[test]
fn member_matches_its_current_or_previous_certificate() {
    let member = Member {
        certificate_der: Bytes::from_static(b"now"),
        certificate_before_der: Bytes::from_static(b"before"),
        ..Member::default()
    };

    assert!(
        matches_certificate(&member, |der| der == b"now")
            && matches_certificate(&member, |der| der == b"before")
    );
    assert!(!matches_certificate(&member, |_| false));

    let without_previous = Member { certificate_before_der: Bytes::new(), ..member };
    assert!(!matches_certificate(&without_previous, |der| der.is_empty()));

    assert!(matches_certificate(&Member::default(), |_| false), "its cluster was just restored");
}

proptest! {
    /// In any order of events: the tables are never sealed with a key that fewer than a majority reported having, no
    /// generation is used twice, and all members present a certificate of the CA in force.
    #[test]
    fn key_rotation_never_seals_with_a_key_that_members_lack_in_any_order_of_events(
        events in prop::collection::vec((0_u8..8, 1_u64..4, 1_u64..5), 1..60)
    ) {
        let mut state = three_members();
        let mut begun = BTreeSet::new();
        let mut last_generation = 1;

        for (event, id, generation) in events {
            let _ = match event {
                0 => state.apply(rotate(What::ClusterKey)),
                1 => state.apply(rotate(What::Authority)),
                2 => state.apply(member_report(id, Some(generation), None)),
                3 => state.apply(member_report(id, None, Some(NEW_CA_SHA256))),
                4 => {
                    let Some(key) = row(&state.tables).unwrap().key else { continue };
                    state.apply(member_report(id, Some(key.generation), None))
                }
                _ => {
                    let held: Vec<u64> = required_keys(&row(&state.tables).unwrap()).iter().map(|(n, _)| *n).collect();
                    let Some(step) = next_step(&state, &held, &[1, 2, 3], 0) else { continue };
                    let kind = match step {
                        RotationStep::MakeKey(n) => {
                            prop_assert!(begun.insert(n), "{n} was begun before");
                            begin_key(&state, n)
                        }
                        RotationStep::Reseal(n) => {
                            let members = rows::members(&state.tables).unwrap();
                            prop_assert!(members.iter().all(|m| m.id == 1 || m.key_generation >= n));
                            Kind::Reseal(resealed(&state, n))
                        }
                        RotationStep::MakeCa => begin_ca(&state, current_generation(&row(&state.tables).unwrap())),
                        RotationStep::FinishCa => {
                            let members = rows::members(&state.tables).unwrap();
                            prop_assert!(members.iter().all(|m| m.ca_sha256 == NEW_CA_SHA256));
                            finish_ca(&state)
                        }
                    };
                    let answer = state.apply(kind);
                    prop_assert!(!matches!(answer, Answer::Rejected(_)), "{step:?}: {answer:?}");
                    answer
                }
            };

            let in_force = current_generation(&row(&state.tables).unwrap());
            prop_assert!(in_force >= last_generation);
            let sealed = settings_text::toml(&state.tables).unwrap();
            prop_assert_eq!(sealed, ["sealed with ", &in_force.to_string()].concat());
            last_generation = in_force;
        }
    }
}

#[test]
fn key_rotation_leaves_no_secret_behind_that_changes_meanwhile() {
    let mut state = three_members();
    state.apply_ok(rotate(What::ClusterKey));
    state.apply_ok(begin_key(&state, 2));

    let current = resealed(&state, 2);
    let job_keys = quire_proto::store::PutJobKeys { key_generation: 1, sealed: "key".into() };
    for (command, reason) in [
        (
            Kind::Reseal(Reseal { upstream_proxy: Some(Default::default()), ..current.clone() }),
            "proxy changed",
        ),
        (Kind::Reseal(Reseal { cluster_secret: Some(Default::default()), ..current }), "secret changed"),
        (Kind::PutJobKeys(job_keys), "being changed"),
    ] {
        assert!(state.apply_rejected(command).contains(reason), "{reason}");
    }
}

#[test]
fn second_request_for_another_ca_is_refused() {
    let mut state = three_members();
    state.apply_ok(rotate(What::Authority));
    assert!(state.apply_rejected(rotate(What::Authority)).contains("quire certificates"));
}
