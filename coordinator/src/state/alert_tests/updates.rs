//! Tests of open alerts whose text changes, and of those that notify again.

use super::*;

fn loss(printers: u32) -> AlertChange {
    AlertChange {
        rule: "printers lost".into(),
        subject: "network/any:10.0.0.0/24/rejected".into(),
        raised: true,
        what: format!("{printers} printers do not answer"),
        title: format!("{printers} printers in 10.0.0.0/24"),
        upstream: true,
        targets: vec![HOOK.to_owned()],
        ..AlertChange::default()
    }
}

fn site_of_version(cluster_version: u32) -> StateFixture {
    let mut state = StateFixture::new();
    let meta = Meta { cluster_version, ..rows::meta(&state.tables).unwrap() };
    state.tables.change(|tables| rows::put_meta(tables, &meta));
    state
}

#[test]
fn open_alert_follows_its_text_without_a_notification() {
    let mut state = site_of_version(17);
    state.propose(20_000, vec![loss(10)]);
    let raised = state.alerts().remove(0);
    state.record_delivery(21_000, &raised, "");

    state.propose(30_000, vec![loss(12)]);

    let row = state.alerts().remove(0);
    assert_eq!((&row.what, &row.title), (&loss(12).what, &loss(12).title));
    assert_eq!(alert::notification_due_at(&row, HOOK), None);
    assert_eq!(rows::meta(&state.tables).unwrap().alerts_open, 1);
    let news = Vec::from_iter(state.outbox().into_iter().filter_map(|entry| entry.alert));
    assert_eq!(Vec::from_iter(news.iter().map(|news| (&news.headline, news.repeats))), [(&row.title, 0)]);

    state.propose(40_000, vec![loss(12)]);
    assert_eq!(state.alerts(), [row], "the same text queues nothing");
}

#[test]
fn alert_that_notifies_again_is_due_once_and_at_once_even_if_it_flaps() {
    let mut state = site_of_version(17);
    for n in 0..7 {
        state.propose(20_000 + n, vec![AlertChange { raised: n % 2 == 0, ..loss(10) }]);
    }
    let raised = state.alerts().remove(0);
    state.record_delivery(21_000, &raised, "");

    state.propose(30_000, vec![AlertChange { notifies_again: true, ..loss(26) }]);

    let row = state.alerts().remove(0);
    assert_eq!((&row.id, row.raises, row.repeats), (&raised.id, raised.raises, 1));
    assert_eq!(alert::notification_due_at(&row, HOOK), Some(Millis(21_000)));
    state.record_delivery(31_000, &row, "");
    assert_eq!(alert::notification_due_at(&state.alerts()[0], HOOK), None);
}

#[test]
fn clearing_replaces_only_the_texts_that_it_gives() {
    let clear = AlertChange { raised: false, what: "all answer".into(), title: String::new(), ..loss(1) };
    let with_texts = AlertChange { final_what: loss(26).what, title: loss(26).title, ..clear.clone() };

    for (change, expected) in [(clear, loss(10)), (with_texts, loss(26))] {
        let mut state = site_of_version(17);
        state.propose(20_000, vec![loss(10)]);
        state.propose(30_000, vec![change]);

        let row = state.alerts().remove(0);
        assert_eq!((row.what, row.title, row.why.as_str()), (expected.what, expected.title, "all answer"));
    }
}

#[test]
fn alert_has_no_title_and_keeps_its_text_before_version_17() {
    let mut state = site_of_version(16);
    state.propose(20_000, vec![loss(10)]);
    let raised = state.alerts();

    state.propose(30_000, vec![AlertChange { notifies_again: true, ..loss(26) }]);

    assert_eq!(state.alerts(), raised);
    assert_eq!(raised[0].title, "");
}
