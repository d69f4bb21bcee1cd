//! Tests of what the Web Admin is sent when `hide` starts or stops covering a known device.

use quire_proto::store::{Alert, AlertChange, DecideIdentity, Merge, decide_identity};

use super::*;

/// Sets `hide` to these prefixes, and renews the claim, which applies them to known devices.
fn hide(state: &mut StateFixture, prefixes: &[&str]) {
    let hide = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    state.apply_ok(Kind::PutSettings(PutSettings { hide, ..PutSettings::default() }));
    state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, ..Claim::default() }));
}

#[test]
fn hiding_a_device_withdraws_it_and_its_alerts_until_it_is_unhidden() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 7)]);
    let device = state.devices().into_iter().find(|row| row.address == "10.0.0.5:161").unwrap();

    let raised = AlertChange {
        rule: "jam".into(),
        subject: format!("device/{}", device.id),
        device: device.id.clone(),
        raised: true,
        upstream: true,
        metered_at_ms: device.metered_at_ms,
        ..AlertChange::default()
    };
    state.apply_ok(Kind::Alert(Alert { claim: state.claim, settings_index: 0, changes: vec![raised] }));

    // Returns the `gone` flag of the last device update, the number of device updates, and the number of alerts that
    // are open at the Web Admin.
    let set_hide = |state: &mut StateFixture, prefixes: &[&str]| {
        hide(state, prefixes);
        let news: Vec<bool> = state.outbox().into_iter().filter_map(|entry| Some(entry.news?.gone)).collect();
        (news.last().copied(), news.len(), alert::open_upstream_ids(&state.tables).unwrap().len())
    };
    let has_pending_alert = |state: &StateFixture| state.outbox().iter().any(|entry| entry.alert.is_some());

    assert_eq!((set_hide(&mut state, &[]), has_pending_alert(&state)), ((None, 0, 1), true));
    for _ in 0..2 {
        assert_eq!(set_hide(&mut state, &["10.0.0.5/32"]), (Some(true), 1, 0));
        assert!(!has_pending_alert(&state), "the alert's text names the device");
    }
    assert_eq!((set_hide(&mut state, &[]), has_pending_alert(&state)), ((Some(false), 2, 1), true));
}

#[test]
fn unhiding_a_never_reported_device_sends_its_last_reading() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    hide(&mut state, &["10.0.0.0/24"]);
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    assert!(state.outbox().is_empty());

    hide(&mut state, &[]);
    let [reading, news] = &state.outbox()[..] else { panic!("{:?}", state.outbox()) };
    assert!(reading.row.is_some() && news.news.is_some());
}

#[test]
fn hiding_an_expired_device_withdraws_it_from_the_web_admin() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    let device = DeviceRow { expired_at_ms: 5, ..state.devices().remove(0) };
    state.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));

    for (prefixes, gone) in [(&["10.0.0.5/32"][..], true), (&[], false)] {
        hide(&mut state, prefixes);
        let news = state.outbox().into_iter().filter_map(|entry| entry.news).next_back().unwrap();
        assert_eq!((news.gone, news.expired_at_ms > 0), (gone, !gone));
    }
}

#[test]
fn pending_readings_of_a_newly_hidden_device_are_not_sent() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 7)]);
    assert_eq!(state.outbox().len(), 2);

    hide(&mut state, &["10.0.0.5/32"]);
    state.apply_ok(Kind::Enroll(Enroll::default()));

    let addresses: Vec<String> =
        state.outbox().into_iter().filter_map(|entry| Some(entry.row?.address)).collect();
    assert_eq!(addresses, ["10.0.0.6:161"; 2], "the pending reading, and its copy for a new Web Admin");
}

#[test]
fn late_reading_is_not_sent_if_its_address_or_the_devices_present_one_is_hidden() {
    for (hidden, sent) in [("10.0.0.5/32", 1), ("10.0.0.6/32", 0), ("10.0.0.7/32", 2)] {
        let mut state = StateFixture::new();
        hide(&mut state, &[hidden]);
        state.record(1, &[Observation { at_ms: 900, ..observed(1, "10.0.0.6", "CNB1", MAC_A, 9) }]);
        state.record(2, &[Observation { at_ms: 100, ..observed(1, "10.0.0.5", "CNB1", MAC_A, 7) }]);

        assert_eq!(state.tables.range(Table::Outbox, &[], 9).unwrap().len(), sent, "{hidden}");
    }
}

#[test]
fn replay_leaves_out_a_device_that_has_moved_to_a_hidden_address() {
    let mut state = StateFixture::new();
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB1", MAC_A, 9)]);
    state.edit_meta(|meta| meta.outbox_acked = 2);

    for (hidden, sent) in [("10.0.0.5/32", 1), ("10.0.0.6/32", 0)] {
        hide(&mut state, &[hidden]);
        let mut replay = crate::upstream::replay::HistoryReplay::new(&Default::default());
        assert_eq!(replay.next_page(&state.tables).unwrap().entries.len(), sent, "{hidden}");
    }
}

#[test]
fn merge_of_hidden_devices_sends_nothing() {
    let mut state = StateFixture::new();
    state.apply_ok(Kind::Enroll(Enroll::default()));
    hide(&mut state, &["10.0.0.0/24"]);
    state.record(1, &[observed(1, "10.0.0.5", "CNB1", MAC_A, 7), observed(2, "10.0.0.6", "CNB2", MAC_B, 7)]);

    let [into, from] = [0, 1].map(|n| state.devices().remove(n).id);
    let what = Some(decide_identity::What::Merge(Merge { into, from }));
    state.apply_ok(Kind::DecideIdentity(DecideIdentity { by: "operator".into(), what }));
    assert_eq!(state.outbox(), []);
}
