//! Tests of what the Web Admin is sent when `hide` starts or stops covering a known device.

use quire_proto::store::{Alert, AlertChange};

use super::*;

/// Applies these prefixes of `hide`, and lets the leader notice.
fn hide(world: &mut StateFixture, prefixes: &[&str]) {
    let hide = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    world.apply_ok(Kind::PutSettings(PutSettings { hide, ..PutSettings::default() }));
    world.apply_ok(Kind::Claim(Claim { node: 1, renews: world.claim, ..Claim::default() }));
}

#[test]
fn a_device_that_is_hidden_later_leaves_the_web_admin_with_its_alerts_and_comes_back() {
    let mut world = StateFixture::new();
    world.apply_ok(Kind::Enroll(Enroll::default()));
    world.record(1, &[seen(1, "10.0.0.5", "CNB1", MAC_A, 7), seen(2, "10.0.0.6", "CNB2", MAC_B, 7)]);
    let device = world.devices().into_iter().find(|row| row.address == "10.0.0.5:161").unwrap();
    let raised = AlertChange {
        rule: "jam".into(),
        subject: format!("device/{}", device.id),
        device: device.id.clone(),
        raised: true,
        upstream: true,
        metered_at_ms: device.metered_at_ms,
        ..AlertChange::default()
    };
    world.apply_ok(Kind::Alert(Alert { claim: world.claim, settings_index: 0, changes: vec![raised] }));
    // Whether the last word of the device is that it is gone, how many words there were, and how many alerts are open there.
    let told = |world: &mut StateFixture, prefixes: &[&str]| {
        hide(world, prefixes);
        let news: Vec<bool> = world.outbox().into_iter().filter_map(|entry| Some(entry.news?.gone)).collect();
        (news.last().copied(), news.len(), alert::open_upstream_ids(&world.tables).unwrap().len())
    };
    let waits = |world: &StateFixture| world.outbox().iter().any(|entry| entry.alert.is_some());
    assert_eq!((told(&mut world, &[]), waits(&world)), ((None, 0, 1), true));
    for _ in 0..2 {
        assert_eq!(told(&mut world, &["10.0.0.5/32"]), (Some(true), 1, 0));
        assert!(!waits(&world), "its words name the device");
    }
    assert_eq!((told(&mut world, &[]), waits(&world)), ((Some(false), 2, 1), true));
}

#[test]
fn a_device_that_was_always_hidden_comes_with_its_last_reading() {
    let mut world = StateFixture::new();
    world.apply_ok(Kind::Enroll(Enroll::default()));
    hide(&mut world, &["10.0.0.0/24"]);
    world.record(1, &[seen(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    assert!(world.outbox().is_empty());
    hide(&mut world, &[]);
    let [reading, news] = &world.outbox()[..] else { panic!("{:?}", world.outbox()) };
    assert!(reading.row.is_some() && news.news.is_some());
}

#[test]
fn a_device_that_is_hidden_after_it_left_the_reports_leaves_the_web_admin_too() {
    let mut world = StateFixture::new();
    world.apply_ok(Kind::Enroll(Enroll::default()));
    world.record(1, &[seen(1, "10.0.0.5", "CNB1", MAC_A, 7)]);
    let device = DeviceRow { expired_at_ms: 5, ..world.devices().remove(0) };
    world.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));
    for (prefixes, gone) in [(&["10.0.0.5/32"][..], true), (&[], false)] {
        hide(&mut world, prefixes);
        let news = world.outbox().into_iter().filter_map(|entry| entry.news).next_back().unwrap();
        assert_eq!((news.gone, news.expired_at_ms > 0), (gone, !gone));
    }
}

#[test]
fn what_waits_of_a_device_that_is_hidden_since_is_not_sent() {
    let mut world = StateFixture::new();
    world.record(1, &[seen(1, "10.0.0.5", "CNB1", MAC_A, 7), seen(2, "10.0.0.6", "CNB2", MAC_B, 7)]);
    assert_eq!(world.outbox().len(), 2);
    hide(&mut world, &["10.0.0.5/32"]);
    world.apply_ok(Kind::Enroll(Enroll::default()));
    let read: Vec<String> = world.outbox().into_iter().filter_map(|entry| Some(entry.row?.address)).collect();
    assert_eq!(read, ["10.0.0.6:161"; 2], "as it waited, and for a Web Admin that is new");
}
