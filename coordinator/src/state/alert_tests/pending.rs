//! Tests of `for` timers across leader changes.

use quire_proto::reading::Status;
use quire_proto::store::{Enroll, Link, PutSettings, RetireDevice};

use super::*;

const HOUR: u64 = 3_600_000;

fn low_for(hours: u64, percent: u8) -> Vec<AlertRule> {
    let when = format!("when = 'supply.percent < {percent}'\nfor = \"{hours}h\"");
    rules(&format!("[[alert]]\nname = \"low\"\n{when}\nnotify = []"))
}

impl StateFixture {
    /// Advances the time during which the cluster had a quorum and a leader.
    fn add_served_time(&mut self, ms: u64) {
        self.tables.change(|tables| {
            let mut meta = rows::meta(tables).unwrap();
            meta.served_ms += ms;
            rows::put_meta(tables, &meta);
        });
    }

    /// Lets a new leader evaluate the rules, and returns whether any alert is open afterwards.
    fn is_open_under_new_leader(&mut self, at_ms: u64, rules: &[AlertRule]) -> bool {
        self.evaluate_and_apply(at_ms, rules);
        self.alerts().iter().any(|row| row.open)
    }

    fn stored_timers(&self) -> u64 {
        rows::meta(&self.tables).unwrap().alerts_waiting
    }
}

#[test]
fn pending_alert_timer_continues_across_leader_changes() {
    let mut state = StateFixture::new();
    let rules = low_for(3, 15);
    state.record(1, &[read(1, 5, &[Some(3)])]);

    for hour in 0..3 {
        assert!(!state.is_open_under_new_leader(hour * HOUR, &rules), "{hour}");
        assert_eq!((state.alerts().len(), state.stored_timers()), (1, 1));
        let open = RuleEvaluator::new(&rules, &state.tables).unwrap().open_subjects(&[], 1).unwrap();
        assert_eq!(open, (Vec::new(), None), "it is no alert yet");
        state.add_served_time(HOUR);
    }

    let mut debouncer = AlertDebouncer::default();
    assert!(proposed_changes(&state.tables, &low_for(4, 15), &mut debouncer, 3 * HOUR).is_empty());
    assert_eq!(
        debouncer.due_subjects(Millis(4 * HOUR)).len(),
        1,
        "other settings let it wait for another hour"
    );

    assert!(state.is_open_under_new_leader(3 * HOUR, &rules));
    assert_eq!((state.alerts().len(), state.stored_timers()), (1, 0));
}

#[test]
fn pending_alert_timer_restarts_if_the_condition_lapses_or_changes() {
    let mut state = StateFixture::new();
    let rules = low_for(3, 15);

    state.record(1, &[read(1, 5, &[Some(3)])]);
    state.evaluate_and_apply(0, &rules);
    assert!(!state.is_open_under_new_leader(900 * HOUR, &rules), "time without a leader does not count");

    for (seq, percent) in [(2, Some(90)), (4, None)] {
        state.add_served_time(2 * HOUR);
        state.record(1, &[read(seq, 5, &[percent])]);
        state.evaluate_and_apply(901 * HOUR, &rules);
        assert_eq!(state.stored_timers(), 0, "{percent:?}");

        state.record(1, &[read(seq + 1, 5, &[Some(3)])]);
        state.evaluate_and_apply(902 * HOUR, &rules);
        assert_eq!(state.stored_timers(), 1);
    }

    state.add_served_time(2 * HOUR);
    let other = low_for(3, 20);
    assert!(!state.is_open_under_new_leader(904 * HOUR, &other));
    state.add_served_time(2 * HOUR);
    assert!(!state.is_open_under_new_leader(906 * HOUR, &other), "another condition under the same name");

    // The timer is no longer evaluated. Once it is too old, the next alert command prunes it.
    state.add_served_time(9 * 24 * HOUR);
    state.propose(2_000 * HOUR, Vec::new());
    assert!(state.alerts().is_empty() && state.stored_timers() == 0);
}

#[test]
fn pending_alert_timer_restarts_when_its_rule_is_removed_and_added_again() {
    let mut state = StateFixture::new();
    let rules = low_for(3, 15);
    let put = |state: &mut StateFixture, rules: &[AlertRule]| {
        let settings = Settings { alerts: rules.to_vec(), ..Settings::default() };
        let waits = alert::timer_hashes(&settings);
        state.apply_ok(Kind::PutSettings(PutSettings { waits, ..PutSettings::default() }));
    };
    state.record(1, &[read(1, 5, &[Some(3)])]);
    state.evaluate_and_apply(0, &rules);

    put(&mut state, &low_for(4, 15));
    assert_eq!(state.stored_timers(), 1, "only the duration has changed");

    put(&mut state, &[]);
    state.add_served_time(4 * HOUR);
    put(&mut state, &rules);
    assert!(!state.is_open_under_new_leader(4 * HOUR, &rules));
}

#[test]
fn new_leader_clears_no_node_or_cluster_alert_during_its_grace_period() {
    let mut state = StateFixture::new();
    let rules = rules(
        "[[alert]]\nname = \"down\"\nwhen = '!node.alive'\nnotify = []\n\
         [[alert]]\nname = \"away\"\nwhen = 'cluster.upstream == \"refused\"'\nfor = \"1d\"\nnotify = []",
    );
    state.apply_ok(Kind::Enroll(Enroll { site: "acme".into(), ..Enroll::default() }));
    let renew = |state: &mut StateFixture, heard: u64, link_state: &str| {
        let heard = vec![Heard { node: heard, ..Heard::default() }];
        let link = Some(Link { state: link_state.into(), ..Link::default() });
        state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, heard, link, ..Claim::default() }));
    };

    renew(&mut state, 2, "refused");
    assert!(state.is_open_under_new_leader(0, &rules) && state.stored_timers() == 1);

    let mut debouncer = AlertDebouncer::new(Millis(HOUR));
    renew(&mut state, 1, "");
    assert!(proposed_changes(&state.tables, &rules, &mut debouncer, HOUR + 9_999).is_empty());

    let ended = proposed_changes(&state.tables, &rules, &mut debouncer, HOUR + 10_000);
    state.propose(HOUR + 10_000, ended);
    assert!(
        state.stored_timers() == 0 && state.alerts().iter().all(|row| !row.open),
        "the grace period is over"
    );
}

#[test]
fn cannot_print_opens_after_15_minutes_despite_new_leaders_and_new_settings() {
    const MINUTE: u64 = 60_000;
    let settings = Settings::parse("[metering]\nstatus_every = '2m'").unwrap();
    let rules = alert::rules_in_force(&settings);

    let mut observation = read(1, 5, &[]);
    let Some(What::Reading(stored)) = &mut observation.what else { panic!("no reading") };
    let mut reading = convert::decode(stored).unwrap();
    reading.status = Some(Status::Stopped);
    *stored = convert::encode(&reading);

    let mut state = StateFixture::new();
    state.record(1, &[observation]);
    assert!(!state.is_open_under_new_leader(0, &rules));

    state.add_served_time(14 * MINUTE);
    let waits = alert::timer_hashes(&settings);
    state.apply_ok(Kind::PutSettings(PutSettings { waits, ..PutSettings::default() }));
    assert!(!state.is_open_under_new_leader(14 * MINUTE, &rules));

    state.add_served_time(MINUTE);
    assert!(state.is_open_under_new_leader(15 * MINUTE, &rules));
    assert_eq!(state.alerts()[0].rule, "cannot print");
}

#[test]
fn sixth_leader_change_within_an_hour_opens_an_alert_that_clears_an_hour_later() {
    let mut state = StateFixture::new();
    let rules = alert::rules_in_force(&Settings::default());

    for change in 1..=6 {
        let at_ms = change * 60_000;
        let answer = state.apply_at(at_ms, Kind::Claim(Claim { node: 1, ..Claim::default() }));
        let Answer::Epoch(claim) = answer else { panic!("{answer:?}") };
        state.claim = claim;
        assert_eq!(state.is_open_under_new_leader(at_ms, &rules), change == 6, "{change}");
    }
    assert_eq!(state.alerts()[0].rule, "frequent takeovers");

    let renewal = Claim { node: 1, renews: state.claim, ..Claim::default() };
    state.apply_at(HOUR + 60_000, Kind::Claim(renewal));
    assert!(!state.is_open_under_new_leader(HOUR + 60_000, &rules));
}

#[test]
fn retired_device_has_no_alerts_or_timers_until_it_answers_again() {
    let mut state = StateFixture::new();
    let rules = [low_toner(), low_for(3, 15)].concat();
    state.record(1, &[read(1, 5, &[Some(3)])]);
    assert!(state.is_open_under_new_leader(0, &rules) && state.stored_timers() == 1);

    let device = state.devices().remove(0).id;
    state.apply(Kind::RetireDevice(RetireDevice { device, by: "operator".into(), all_replaced: false }));
    assert!(!state.is_open_under_new_leader(HOUR, &rules) && state.stored_timers() == 0);

    state.record(1, &[read(2, 5, &[Some(3)])]);
    assert!(state.is_open_under_new_leader(2 * HOUR, &rules));
}
