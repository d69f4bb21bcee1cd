//! Tests of cluster key and CA rotation, step by step and in random order.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quire_proto::id::Millis;
use quire_proto::store::rotate::What;
use quire_proto::store::{BeginCa, BeginKey, FinishCa, PutSettings, Reseal, Rotate};

use super::tests::StateFixture;
use super::*;
use crate::raft::rotation::*;

const NEW: &[u8] = b"new ca";

/// Three members, the first of which leads.
fn world() -> StateFixture {
    let mut world = StateFixture::new();
    let mut meta = rows::meta(&world.tables).unwrap();
    meta.settings_toml = "sealed with 1".into();
    world.tables.change(|tables| {
        rows::put_meta(tables, &meta);
        for id in [1_u64, 2, 3] {
            let member = Member { id, name: format!("n{id}"), key_generation: 1, ..Member::default() };
            tables.put(Table::Members, &id.to_be_bytes(), &member);
        }
    });
    world
}

fn rotate(what: What) -> Kind {
    Kind::Rotate(Rotate { what: what.into(), by: "operator".into() })
}

fn begin_key(world: &StateFixture, generation: u64) -> Kind {
    let sha256 = vec![u8::try_from(generation).unwrap(); 32].into();
    Kind::BeginKey(BeginKey { claim: world.claim, generation, sha256 })
}

/// Everything sealed anew, as far as `world` has it now.
fn resealed(world: &StateFixture, generation: u64) -> Reseal {
    let (meta, row) = (rows::meta(&world.tables).unwrap(), row(&world.tables).unwrap());
    let next = next_ca(&row);
    Reseal {
        claim: world.claim,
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

fn begin_ca(world: &StateFixture, key_generation: u64) -> Kind {
    Kind::BeginCa(BeginCa {
        claim: world.claim,
        certificate_der: Bytes::from_static(b"certificate"),
        private_key_sealed: Bytes::from_static(b"sealed"),
        key_generation,
        cross_der: Bytes::from_static(b"cross"),
        certificate_sha256: Bytes::from_static(NEW),
    })
}

fn finish_ca(world: &StateFixture) -> Kind {
    Kind::FinishCa(FinishCa { claim: world.claim, certificate_sha256: Bytes::from_static(NEW) })
}

fn member_report(id: u64, key_generation: Option<u64>, ca: Option<&'static [u8]>) -> Kind {
    let ca_sha256 = ca.map(Bytes::from_static);
    Kind::UpdateMember(UpdateMember { id, key_generation, ca_sha256, ..UpdateMember::default() })
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// What the first node does next, with these generations, while these live.
fn next_step(world: &StateFixture, held: &[u64], alive: &[u64], now: u64) -> Option<RotationStep> {
    let (row, members) = (row(&world.tables).unwrap(), rows::members(&world.tables).unwrap());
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
fn a_key_is_in_force_when_every_living_member_has_it() {
    let mut world = world();
    assert_eq!(next_step(&world, &[1], &[1, 2, 3], 0), None);
    world.apply_ok(rotate(What::ClusterKey));
    assert!(world.apply_rejected(rotate(What::ClusterKey)).contains("quire certificates"));
    assert_eq!(next_step(&world, &[], &[1, 2, 3], 0), None, "who opens nothing seals nothing anew");
    assert_eq!(next_step(&world, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeKey(2)));
    world.apply_ok(begin_key(&world, 2));
    assert!(world.apply_rejected(begin_key(&world, 2)).contains("no such generation"), "none is used twice");
    let begun = row(&world.tables).unwrap().key.unwrap().begun_at_ms;
    assert_eq!(next_step(&world, &[1, 2], &[1, 2, 3], begun), None, "nobody else has it");
    world.apply_ok(member_report(2, Some(2), None));
    assert_eq!(next_step(&world, &[1, 2], &[1, 2, 3], begun), None, "n3 lives and has it not");
    assert_eq!(next_step(&world, &[1, 2], &[1, 2], begun), Some(RotationStep::Reseal(2)), "n3 is away");
    assert_eq!(
        members_without_key(&row(&world.tables).unwrap(), &rows::members(&world.tables).unwrap()).len(),
        2
    );
    world.apply_ok(Kind::Reseal(resealed(&world, 2)));
    let (meta, row) = (rows::meta(&world.tables).unwrap(), row(&world.tables).unwrap());
    assert_eq!((current_generation(&row), row.key.is_none()), (2, true));
    assert_eq!(meta.settings_toml, "sealed with 2");
    assert_eq!(&meta.ca_private_key_sealed[..], b"ca sealed with 2");
    assert_eq!(required_keys(&row), [(2, &Bytes::from(vec![2; 32]))], "who was away fetches it");
    let audit: Vec<quire_proto::store::AuditRow> = world.tables.all(Table::Audit, &[]).unwrap();
    assert!(audit.iter().any(|line| line.what == "cluster key 2 is in force" && line.by == "operator"));
}

#[test]
fn a_key_is_not_in_force_without_most_voters() {
    let mut world = world();
    world.apply_ok(rotate(What::ClusterKey));
    world.apply_ok(begin_key(&world, 2));
    assert_eq!(next_step(&world, &[1, 2], &[1], 0), None, "lost with this node");
}

#[test]
fn a_key_whose_makers_are_gone_is_made_anew_under_another_number() {
    let mut world = world();
    world.apply_ok(rotate(What::ClusterKey));
    world.apply_ok(begin_key(&world, 2));
    let begun = row(&world.tables).unwrap().key.unwrap().begun_at_ms;
    assert_eq!(next_step(&world, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS - 1), None);
    assert_eq!(
        next_step(&world, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS),
        Some(RotationStep::MakeKey(3))
    );
    world.apply_ok(member_report(2, Some(2), None));
    assert_eq!(next_step(&world, &[1], &[1, 2], begun + KEY_FETCH_TIMEOUT_MS), None, "it is fetched from n2");
    world.apply_ok(begin_key(&world, 3));
    assert!(world.apply_rejected(Kind::Reseal(resealed(&world, 2))).contains("no such generation"));
    assert_eq!(current_generation(&row(&world.tables).unwrap()), 1);
}

#[test]
fn who_is_removed_while_a_key_is_on_its_way_does_not_know_the_one_that_counts() {
    let mut world = world();
    world.apply_ok(rotate(What::ClusterKey));
    world.apply_ok(begin_key(&world, 2));
    world.apply_ok(member_report(3, Some(2), None));
    world.apply_ok(Kind::RemoveMember(RemoveMember { id: 3, by: "operator".into() }));
    assert!(world.apply_rejected(Kind::Reseal(resealed(&world, 2))).contains("no such generation"));
    assert_eq!(next_step(&world, &[1, 2], &[1, 2], 0), Some(RotationStep::MakeKey(3)));
}

#[test]
fn settings_of_another_key_are_not_put_and_none_are_lost() {
    let mut world = world();
    let put = |key_generation| {
        let toml = format!("sealed with {key_generation}, later");
        Kind::PutSettings(PutSettings { toml, key_generation, ..PutSettings::default() })
    };
    world.apply_ok(put(0));
    world.apply_ok(rotate(What::ClusterKey));
    world.apply_ok(begin_key(&world, 2));
    for id in [1, 2, 3] {
        world.apply_ok(member_report(id, Some(2), None));
    }
    let read_before = resealed(&world, 2);
    world.apply_ok(put(1));
    assert!(
        world.apply_rejected(Kind::Reseal(read_before)).contains("read again"),
        "n1's settings would be lost"
    );
    world.apply_ok(Kind::Reseal(resealed(&world, 2)));
    assert_eq!(world.apply_rejected(put(1)), STALE_KEY_MESSAGE);
    world.apply_ok(put(2));
    assert_eq!(rows::meta(&world.tables).unwrap().settings_toml, "sealed with 2, later");
    // A job is told so, and may try again under its number.
    let index = world.index + 1;
    for (generation, refused) in [(1, true), (2, false), (1, false)] {
        let command = quire_proto::store::Command {
            job: "job".into(),
            kind: Some(put(generation)),
            ..Default::default()
        };
        assert_eq!(
            matches!(world.apply_command(&command), Answer::Rejected(_)),
            refused,
            "{generation} at {index}"
        );
    }
}

#[test]
fn the_old_ca_goes_when_all_have_moved_or_were_removed() {
    let mut world = world();
    let token = |id: &str, ca: &'static [u8]| {
        Kind::CreateToken(CreateToken {
            id: id.into(),
            expires_at_ms: u64::MAX,
            ca_sha256: Bytes::from_static(ca),
            ..CreateToken::default()
        })
    };
    for (id, ca) in [("before", b"old ca".as_slice()), ("older", b""), ("used", b"old ca"), ("after", NEW)] {
        world.apply_ok(token(id, ca));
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
    let Answer::Node(fourth) = world.apply(Kind::Join(join)) else { panic!("no join") };
    world.apply_ok(rotate(What::Authority));
    assert_eq!(next_step(&world, &[], &[1, 2, 3], 0), None);
    assert_eq!(next_step(&world, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeCa));
    assert!(world.apply_rejected(begin_ca(&world, 2)).contains("changed meanwhile"));
    world.apply_ok(begin_ca(&world, 1));
    assert!(world.apply_rejected(begin_ca(&world, 1)).contains("no new CA"));
    for id in [1, 2, fourth] {
        world.apply_ok(member_report(id, None, Some(NEW)));
        assert_eq!(next_step(&world, &[1], &[1, 2], 0), None, "n3 is away, and would be locked out");
    }
    assert!(world.apply_rejected(finish_ca(&world)).contains("`n3`"));
    world.apply_ok(Kind::RemoveMember(RemoveMember { id: 3, by: "operator".into() }));
    assert_eq!(next_step(&world, &[1], &[1, 2], 0), Some(RotationStep::FinishCa));
    world.apply_ok(finish_ca(&world));
    let meta = rows::meta(&world.tables).unwrap();
    assert_eq!(
        (&meta.ca_certificate_der[..], &meta.ca_private_key_sealed[..]),
        (&b"certificate"[..], &b"sealed"[..])
    );
    assert!(row(&world.tables).unwrap().ca.is_none());
    let left: Vec<TokenRow> = world.tables.all(Table::Tokens, &[]).unwrap();
    assert_eq!(left.iter().map(|token| token.id.as_str()).collect::<Vec<_>>(), ["after", "used"]);
}

#[test]
fn a_key_that_is_asked_for_comes_before_the_ca_and_reseals_both() {
    let mut world = world();
    world.apply_ok(rotate(What::Authority));
    world.apply_ok(begin_ca(&world, 1));
    world.apply_ok(rotate(What::ClusterKey));
    assert_eq!(next_step(&world, &[1], &[1, 2, 3], 0), Some(RotationStep::MakeKey(2)));
    world.apply_ok(begin_key(&world, 2));
    for id in [1, 2, 3] {
        world.apply_ok(member_report(id, Some(2), Some(NEW)));
    }
    assert_eq!(next_step(&world, &[1, 2], &[1, 2, 3], 0), Some(RotationStep::Reseal(2)));
    world.apply_ok(Kind::Reseal(resealed(&world, 2)));
    assert_eq!(&next_ca(&row(&world.tables).unwrap()).unwrap().private_key_sealed[..], b"next with 2");
    assert_eq!(next_step(&world, &[1, 2], &[1, 2, 3], 0), Some(RotationStep::FinishCa));
}

#[test]
fn only_the_claim_in_force_goes_on() {
    let mut world = world();
    world.claim += 1;
    let all =
        [begin_key(&world, 2), Kind::Reseal(resealed(&world, 2)), begin_ca(&world, 1), finish_ca(&world)];
    for kind in all {
        assert!(world.apply_rejected(kind).contains("is not in force"));
    }
}

#[test]
fn a_member_is_known_by_its_key_or_the_one_before() {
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
    let told_once = Member { certificate_before_der: Bytes::new(), ..member };
    assert!(!matches_certificate(&told_once, |der| der.is_empty()));
    assert!(matches_certificate(&Member::default(), |_| false), "its cluster was just restored");
}

proptest! {
    /// Whatever happens in whatever order: what is in force is never sealed with a key that fewer than a majority was
    /// said to have, no number is used twice, and the CA in force is one that all members show.
    #[test]
    fn no_order_of_events_seals_with_a_key_that_others_lack(
        events in prop::collection::vec((0_u8..8, 1_u64..4, 1_u64..5), 1..60)
    ) {
        let mut world = world();
        let (mut begun, mut last) = (BTreeSet::new(), 1);
        for (event, id, generation) in events {
            let _ = match event {
                0 => world.apply(rotate(What::ClusterKey)),
                1 => world.apply(rotate(What::Authority)),
                2 => world.apply(member_report(id, Some(generation), None)),
                3 => world.apply(member_report(id, None, Some(NEW))),
                4 => {
                    let Some(key) = row(&world.tables).unwrap().key else { continue };
                    world.apply(member_report(id, Some(key.generation), None))
                }
                _ => {
                    let held: Vec<u64> = required_keys(&row(&world.tables).unwrap()).iter().map(|(n, _)| *n).collect();
                    let Some(step) = next_step(&world, &held, &[1, 2, 3], 0) else { continue };
                    let kind = match step {
                        RotationStep::MakeKey(n) => {
                            prop_assert!(begun.insert(n), "{n} was begun before");
                            begin_key(&world, n)
                        }
                        RotationStep::Reseal(n) => {
                            let members = rows::members(&world.tables).unwrap();
                            prop_assert!(members.iter().all(|m| m.id == 1 || m.key_generation >= n));
                            Kind::Reseal(resealed(&world, n))
                        }
                        RotationStep::MakeCa => begin_ca(&world, current_generation(&row(&world.tables).unwrap())),
                        RotationStep::FinishCa => {
                            let members = rows::members(&world.tables).unwrap();
                            prop_assert!(members.iter().all(|m| m.ca_sha256 == NEW));
                            finish_ca(&world)
                        }
                    };
                    let answer = world.apply(kind);
                    prop_assert!(!matches!(answer, Answer::Rejected(_)), "{step:?}: {answer:?}");
                    answer
                }
            };
            let now = current_generation(&row(&world.tables).unwrap());
            prop_assert!(now >= last);
            let sealed = rows::meta(&world.tables).unwrap().settings_toml;
            prop_assert_eq!(sealed, ["sealed with ", &now.to_string()].concat());
            last = now;
        }
    }
}
