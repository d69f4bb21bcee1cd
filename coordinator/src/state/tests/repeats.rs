//! Tests of commands that come twice, or after the state that they were made for has changed.

use quire_proto::store::update_upstream::What as Update;
use quire_proto::store::{PutJobKeys, SetClusterSecret, SetUpstreamProxy, UpdateUpstream};

use super::*;
use crate::raft::rotation;
use crate::upstream::resume;
use crate::version::VERSION_15;

#[test]
fn command_for_another_cluster_claim_or_key_is_refused() {
    let mut state = StateFixture::of_three(VERSION_15);
    for (command, reason) in [
        (Kind::Bootstrap(Bootstrap::default()), "exists already"),
        (Kind::Claim(Claim { node: 2, renews: state.claim, ..Claim::default() }), "no longer in force"),
        (Kind::SetClusterSecret(SetClusterSecret { key_generation: 9, ..Default::default() }), "cluster key"),
        (Kind::SetUpstreamProxy(SetUpstreamProxy { key_generation: 9, ..Default::default() }), "cluster key"),
        (Kind::PutJobKeys(PutJobKeys { key_generation: 9, ..Default::default() }), "cluster key"),
    ] {
        assert!(state.apply_rejected(command).contains(reason), "{reason}");
    }
}

#[test]
fn first_job_key_stays() {
    let mut state = StateFixture::new();
    let key_generation = rotation::current_generation(&rotation::row(&state.tables).unwrap());
    for sealed in ["first", "second"] {
        state.apply_ok(Kind::PutJobKeys(PutJobKeys { key_generation, sealed: sealed.into() }));
    }

    assert_eq!(rotation::row(&state.tables).unwrap().job_keys_sealed, "first");
}

#[test]
fn same_settings_again_change_nothing() {
    let mut state = StateFixture::new();
    let indexes = [(); 2].map(|()| {
        let base_index = Some(rows::meta(&state.tables).unwrap().settings_index);
        state.apply_ok(Kind::PutSettings(PutSettings {
            toml: "# a".into(),
            base_index,
            ..PutSettings::default()
        }));
        rows::meta(&state.tables).unwrap().settings_index
    });

    assert_eq!(indexes, [state.index - 1; 2]);
}

#[test]
fn new_settings_request_a_sweep_of_a_network_that_is_searched_by_its_neighbours() {
    let mut state = StateFixture::new();
    state.put_unit(&UnitRow { unit: "hq:fd00::/64".into(), prefix: "fd00::/64".into(), ..state.unit() });
    state.apply_at(5_000, Kind::PutSettings(PutSettings::default()));

    assert!(rows::units(&state.tables).unwrap().iter().map(|unit| unit.asked_at_ms).eq([0, 5_000]));
}

#[test]
fn present_address_cancels_a_move_and_only_the_same_web_admin_keeps_its_ticket() {
    let enroll = |pin: &'static str| {
        Kind::Enroll(Enroll { url: "here".into(), pin_sha256: pin.into(), ..Enroll::default() })
    };
    let mut state = StateFixture::new();
    state.apply_ok(enroll("one"));

    for what in
        [Update::Ticket("ticket".into()), Update::NextUrl("there".into()), Update::NextUrl("here".into())]
    {
        state
            .apply_ok(Kind::UpdateUpstream(UpdateUpstream { what: Some(what), ..UpdateUpstream::default() }));
    }
    assert_eq!(resume::row(&state.tables).unwrap().next_url, "");

    for (pin, ticket) in [("one", "ticket"), ("other", "")] {
        state.apply_ok(enroll(pin));
        assert_eq!(resume::row(&state.tables).unwrap().ticket, ticket);
    }
}

#[test]
fn device_keeps_how_it_was_found_until_it_is_found_at_another_address() {
    let mut state = StateFixture::new();
    for (seq, address, found_by, kept) in
        [(1, "10.0.0.5", 1, 1), (2, "10.0.0.5", 2, 1), (3, "10.0.0.6", 2, 2)]
    {
        state.record(1, &[Observation { found_by, ..observed(seq, address, "CNB1", MAC_A, seq) }]);
        assert_eq!(state.devices()[0].found_by, kept);
    }
}

#[test]
fn past_claims_get_one_renewal_a_day() {
    let mut state = StateFixture::new();
    for (at_ms, recorded) in [(2_000, 1), (rows::DAY_MS, 2), (rows::DAY_MS + 1, 2)] {
        state.apply_at(at_ms, Kind::Claim(Claim { node: 1, renews: state.claim, ..Claim::default() }));
        assert_eq!(state.tables.range(Table::Past, &[], 9).unwrap().len(), recorded);
    }
}

#[test]
fn member_keeps_its_condition_through_an_update_without_one() {
    let mut state = StateFixture::new();
    for condition in [Some(Default::default()), None] {
        state.apply_ok(Kind::UpdateMember(UpdateMember { id: 1, condition, ..UpdateMember::default() }));
        assert!(rows::members(&state.tables).unwrap()[0].condition.is_some());
    }
}

#[test]
fn oldest_of_a_nodes_thousand_runs_is_forgotten() {
    let mut state = StateFixture::new();
    let prefix = [b"run/", &number_key(1)[..]].concat();
    state.tables.change(|tables| {
        for run in 1..=1_000_u32 {
            tables.put(Table::Meta, &[&prefix[..], &run.to_be_bytes()].concat(), &u64::from(run));
        }
    });

    state.record(1, &[Observation { seq: 1_001, run: 1_001, ..Observation::default() }]);
    assert!(state.tables.all::<u64>(Table::Meta, &prefix).unwrap().into_iter().eq(2..=1_001));
}
