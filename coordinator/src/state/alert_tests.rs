//! Tests of alerts in the state machine: the same alerts are open whichever node led and whichever proposals
//! were lost, and no target is notified twice.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Facts, Reading, Supply, SupplyKind, SupplyState};
use quire_proto::store::observation::What;
use quire_proto::store::{
    Alert, AlertChange, AlertDelivery, AlertRow, AlertTold, AlertsTold, EventRow, Heard, Observation,
    OutboxEntry, PutSettings, Silence,
};

use super::tests::{StateFixture, UNIT, record_command};
use super::*;
use crate::alert::{self, AlertDebouncer, RuleEvaluator};
use crate::settings::{AlertRule, NotifyTarget, Settings};
use crate::store::tables::MemoryTables;

mod builtin;
mod lost_meters;
mod lost_printers;
mod maintenance;
mod monthly_mail;
mod pending;
mod rejected_logins;
mod replaced_printers;
mod slow_search;
mod snooze;
mod updates;

const HOOK: &str = "webhook:hooks.example#1";

fn rules(text: &str) -> Vec<AlertRule> {
    Settings::parse(text).unwrap().alerts
}

fn low_toner() -> Vec<AlertRule> {
    rules(
        "[[alert]]\nname = \"low toner\"\nwhen = 'supply.kind == \"toner\" && supply.percent < 15'\n\
         notify = [\"upstream\", \"webhook:https://hooks.example/x\"]",
    )
}

/// A reading of the device at 10.0.0.`host`, with these percentages of black and cyan toner. `None` is an unreported
/// level.
fn read(seq: u64, host: u8, levels: &[Option<u8>]) -> Observation {
    let supply = |(n, percent): (usize, &Option<u8>)| Supply {
        index: n as u32 + 1,
        name: ["Black", "Cyan"][n].into(),
        kind: SupplyKind::Toner,
        color: None,
        level: None,
        max: None,
        unit: None,
        percent: *percent,
        state: SupplyState::Some,
    };

    let reading = Reading {
        facts: Facts {
            model: Some("M605".into()),
            serial: Some(format!("CNB100{host}")),
            ..Facts::default()
        }
        .into(),
        supplies: levels.iter().enumerate().map(supply).collect(),
        ..Reading::default()
    };

    Observation {
        seq,
        unit: UNIT.into(),
        epoch: 3,
        address: format!("10.0.0.{host}:161"),
        at_ms: 10_000 + seq,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    }
}

/// The changes that a leader would propose for these tables.
fn proposed_changes(
    tables: &MemoryTables,
    rules: &[AlertRule],
    debouncer: &mut AlertDebouncer,
    now: u64,
) -> Vec<AlertChange> {
    let evaluator = RuleEvaluator::new(rules, tables).unwrap();
    let devices: Vec<DeviceRow> = tables.all(Table::Devices, &[]).unwrap();
    let mut subjects: BTreeSet<String> = devices.iter().map(|row| format!("device/{}", row.id)).collect();
    subjects.insert(format!("unit/{UNIT}"));
    subjects.insert("cluster".to_owned());
    subjects.extend(evaluator.open_subjects(&[], 1_000).unwrap().0);

    let mut changes: Vec<AlertChange> = Vec::new();
    for subject in subjects {
        for result in evaluator.evaluate(&subject).unwrap() {
            changes.extend(debouncer.handle_result(result, Millis(now)));
        }
    }

    changes.dedup();
    changes.into_iter().map(|change| AlertChange { targets: vec![HOOK.to_owned()], ..change }).collect()
}

impl StateFixture {
    /// Evaluates the rules as a new leader would, and applies the resulting changes.
    fn evaluate_and_apply(&mut self, at_ms: u64, rules: &[AlertRule]) {
        let changes = proposed_changes(&self.tables, rules, &mut AlertDebouncer::default(), at_ms);
        self.propose(at_ms, changes);
    }

    /// The sequence number and the `open` flag of each alert entry in the outbox.
    fn pending_alert_updates(&self) -> Vec<(u64, bool)> {
        let alerts =
            self.outbox().into_iter().filter_map(|entry: OutboxEntry| Some((entry.seq, entry.alert?.open)));
        alerts.collect()
    }

    /// Records that [`HOOK`] was notified of this state of the alert. `failed` is the error, or empty.
    fn record_delivery(&mut self, at_ms: u64, row: &AlertRow, failed: &str) {
        self.record_delivery_to(HOOK, at_ms, row, failed);
    }

    fn record_delivery_to(&mut self, target: &str, at_ms: u64, row: &AlertRow, failed: &str) {
        let delivery = AlertDelivery {
            target: target.to_owned(),
            serial: row.serial,
            raised: row.open,
            failed: failed.to_owned(),
            ..AlertDelivery::default()
        };
        let entry =
            AlertTold { rule: row.rule.clone(), subject: row.subject.clone(), delivery: Some(delivery) };
        let command = Kind::AlertsTold(AlertsTold { claim: self.claim, told: vec![entry] });

        assert!(!matches!(self.apply_at(at_ms, command), Answer::Rejected(_)));
    }
}

#[test]
fn alert_is_raised_once_and_cleared_by_a_later_reading() {
    let mut state = StateFixture::new();
    let rules = low_toner();

    state.record(1, &[read(1, 5, &[Some(14), Some(80)])]);
    state.evaluate_and_apply(20_000, &rules);
    state.evaluate_and_apply(20_001, &rules);

    let [row] = &state.alerts()[..] else { panic!("{:?}", state.alerts()) };
    assert!(row.open && row.subject.ends_with("/supply/1") && row.raises == 1, "{row:?}");
    assert_eq!(row.what, "Black of M605 at 10.0.0.5: toner, 14 % left");
    assert_eq!(alert::notification_due_at(row, HOOK), Some(Millis(20_000)));
    assert_eq!(rows::meta(&state.tables).unwrap().alerts_open, 1);
    assert_eq!(state.pending_alert_updates(), [(2, true)]);

    state.record(1, &[read(2, 5, &[Some(100), Some(80)])]);
    state.evaluate_and_apply(30_000, &rules);

    let [cleared] = &state.alerts()[..] else { panic!() };
    assert_eq!((cleared.open, cleared.id == row.id, cleared.cleared_at_ms), (false, true, 30_000));
    assert_eq!(cleared.why, "Black of M605 at 10.0.0.5: toner, 100 % left");

    // The pending outbox entry is replaced by the current state, so the Web Admin gets one entry and not two.
    assert_eq!(state.pending_alert_updates(), [(4, false)]);

    let events: Vec<EventRow> = state.tables.all(Table::Events, &[]).unwrap();
    let kinds: Vec<&str> = events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["alert-raised", "alert-cleared"]);
    let meta = rows::meta(&state.tables).unwrap();
    assert_eq!((meta.alerts_open, meta.events), (0, 2));
}

#[test]
fn missed_reads_and_unknown_levels_neither_raise_nor_clear_an_alert() {
    let mut state = StateFixture::new();
    let rules = low_toner();

    state.record(1, &[read(1, 5, &[None])]);
    state.evaluate_and_apply(20_000, &rules);
    assert!(state.alerts().is_empty());

    state.record(1, &[read(2, 5, &[Some(3)])]);
    state.evaluate_and_apply(20_001, &rules);

    let device = state.devices()[0].id.clone();
    let silent = |seq| Observation {
        what: Some(What::Silence(Silence { device: device.clone() })),
        ..read(seq, 5, &[])
    };
    state.record(1, &[silent(3), silent(4), silent(5)]);
    state.evaluate_and_apply(20_002, &rules);
    state.record(1, &[read(6, 5, &[None])]);
    state.evaluate_and_apply(20_003, &rules);

    // A reading without any supplies does not clear it either.
    state.record(1, &[read(7, 5, &[])]);
    state.evaluate_and_apply(20_004, &rules);
    assert!(state.alerts()[0].open);

    state.record(1, &[read(8, 5, &[None, Some(50)])]);
    state.evaluate_and_apply(20_005, &rules);
    assert!(state.alerts()[0].open, "the supply is listed, without a level");
}

#[test]
fn offline_device_matches_only_the_rule_for_offline_status() {
    let mut state = StateFixture::new();
    let rules = rules(
        "[[alert]]\nname = \"away\"\nwhen = 'status == \"offline\"'\nnotify = []\n\
         [[alert]]\nname = \"busy\"\nwhen = 'status != \"idle\"'\nnotify = []",
    );
    state.record(1, &[read(1, 5, &[])]);
    let device = state.devices()[0].id.clone();
    let silent = |seq| Observation {
        what: Some(What::Silence(Silence { device: device.clone() })),
        ..read(seq, 5, &[])
    };

    state.record(1, &[silent(2)]);
    state.evaluate_and_apply(20_000, &rules);
    assert!(state.alerts().is_empty(), "one miss is never offline");

    state.record(1, &[silent(3)]);
    state.evaluate_and_apply(20_001, &rules);
    let open: Vec<String> = state.alerts().into_iter().map(|row| row.rule).collect();
    assert_eq!(open, ["away"]);
}

#[test]
fn alert_of_a_hidden_device_notifies_local_targets_but_not_the_web_admin() {
    let mut state = StateFixture::new();
    let rules = low_toner();
    state.apply_ok(Kind::PutSettings(PutSettings {
        hide: vec!["10.0.0.0/25".into()],
        ..PutSettings::default()
    }));

    state.record(1, &[read(1, 5, &[Some(3)]), read(2, 200, &[Some(3)])]);
    state.evaluate_and_apply(20_000, &rules);

    let hidden: Vec<bool> = state.alerts().iter().map(|row| row.hidden).collect();
    assert_eq!(hidden.iter().filter(|hidden| **hidden).count(), 1);
    assert_eq!(state.pending_alert_updates().len(), 1);
    assert_eq!(alert::open_upstream_ids(&state.tables).unwrap().len(), 1);
    assert!(
        state.alerts().iter().all(|row| alert::notification_due_at(row, HOOK).is_some()),
        "local targets are notified of both"
    );

    state.apply_ok(Kind::Enroll(Enroll::default()));
    assert_eq!(state.pending_alert_updates().len(), 1, "enrolment announces the visible open alert once");
}

#[test]
fn level_that_dips_for_one_or_two_readings_raises_no_alert() {
    let mut state = StateFixture::new();
    let rules = low_toner();
    let levels = [100, 8, 100, 8, 8, 100, 100, 8, 8, 8];

    for (seq, percent) in (1..).zip(levels) {
        assert!(state.alerts().is_empty(), "before reading {seq}");
        state.record(1, &[read(seq, 5, &[Some(percent)])]);
        state.evaluate_and_apply(20_000 + seq, &rules);
    }

    assert!(state.alerts()[0].open, "the third reading confirms the fall");
    assert_eq!(state.devices()[0].parts[0].replaced_at_ms, 0);
}

#[test]
fn alert_change_is_ignored_if_the_reading_claim_or_settings_have_changed() {
    let mut state = StateFixture::new();
    let rules = low_toner();

    state.record(1, &[read(1, 5, &[Some(3)])]);
    let stale = proposed_changes(&state.tables, &rules, &mut AlertDebouncer::default(), 0);
    state.record(1, &[read(2, 5, &[Some(90)])]);
    state.propose(20_000, stale.clone());
    assert!(state.alerts().is_empty(), "the toner was replaced meanwhile");

    state.record(1, &[read(3, 5, &[Some(3)])]);
    let fresh = proposed_changes(&state.tables, &rules, &mut AlertDebouncer::default(), 0);
    let claim_in_force = state.claim;
    state.claim += 1;
    assert!(matches!(state.propose(20_001, fresh.clone()), Answer::Rejected(_)), "another leads");
    state.claim = claim_in_force;

    state.apply_ok(Kind::PutSettings(PutSettings::default()));
    let old = Kind::Alert(Alert { claim: state.claim, settings_index: 0, changes: fresh.clone() });
    assert!(state.apply_rejected(old).contains("other settings"));

    state.propose(20_002, fresh);
    assert_eq!(state.alerts().len(), 1);
}

#[test]
fn alert_clears_when_its_supply_device_or_rule_is_gone() {
    let mut state = StateFixture::new();
    let rules = low_toner();
    let low = |seq| [read(seq, 5, &[Some(3), Some(4)]), read(seq + 1, 6, &[Some(3), Some(90)])];
    state.record(1, &low(1));
    state.evaluate_and_apply(20_000, &rules);
    assert_eq!(state.alerts().iter().filter(|row| row.open).count(), 3);

    state.record(1, &[read(3, 5, &[Some(3)])]);
    state.evaluate_and_apply(20_001, &rules);
    assert_eq!(state.alerts().iter().filter(|row| row.open).count(), 2, "the cyan cartridge is gone");

    let mut gone = state.devices().remove(0);
    gone.expired_at_ms = 1;
    let key = gone.id.clone().into_bytes();
    state.tables.commit(
        [(Table::Devices, key.into(), Some(prost::Message::encode_to_vec(&gone).into()))].into_iter(),
    );
    state.evaluate_and_apply(20_002, &rules);
    assert_eq!(state.alerts().iter().filter(|row| row.open).count(), 1);

    state.evaluate_and_apply(20_003, &[]);
    assert!(state.alerts().iter().all(|row| !row.open && !row.why.is_empty()));
}

#[test]
fn rules_raise_and_clear_alerts_for_nodes_address_ranges_and_the_cluster() {
    let mut state = StateFixture::new();
    let rules = rules(
        "[[alert]]\nname = \"node down\"\nwhen = '!node.alive'\nnotify = []\n\
         [[alert]]\nname = \"unowned\"\nwhen = '!unit.owned'\nfor = \"5m\"\nnotify = []\n\
         [[alert]]\nname = \"backlog\"\nwhen = 'cluster.upstream == \"disabled\"'\nnotify = []",
    );
    let heard = |node| Heard { node, ..Heard::default() };
    let claim =
        |state: &StateFixture, heard| Claim { node: 1, renews: state.claim, heard, ..Claim::default() };

    let renewal = claim(&state, vec![heard(2)]);
    state.apply_ok(Kind::Claim(renewal));
    state.grant(0);
    let mut debouncer = AlertDebouncer::default();
    let summary = |changes: &[AlertChange]| {
        let without_timers = changes.iter().filter(|change| change.waits == 0);
        without_timers.map(|change| (change.rule.clone(), change.raised)).collect::<Vec<_>>()
    };

    let changes = proposed_changes(&state.tables, &rules, &mut debouncer, 20_000);
    assert_eq!(summary(&changes), [("node down".to_owned(), true), ("backlog".to_owned(), true)]);
    state.propose(20_000, changes);

    assert!(debouncer.due_subjects(Millis(319_999)).is_empty());
    assert_eq!(debouncer.due_subjects(Millis(320_000)), [format!("unit/{UNIT}")]);
    let changes = proposed_changes(&state.tables, &rules, &mut debouncer, 320_000);
    assert_eq!(summary(&changes), [("unowned".to_owned(), true)]);
    assert!(debouncer.due_subjects(Millis(u64::MAX)).is_empty(), "a raised alert has no timer");
    state.propose(320_000, changes);

    let renewal = claim(&state, vec![heard(1)]);
    state.apply_ok(Kind::Claim(renewal));
    state.grant(1);
    let changes = proposed_changes(&state.tables, &rules, &mut debouncer, 330_000);
    assert_eq!(summary(&changes), [("node down".to_owned(), false), ("unowned".to_owned(), false)]);
}

/// Joins a second node at `at_ms`, and returns its id.
fn join_node(state: &mut StateFixture, at_ms: u64) -> u64 {
    state.apply_ok(Kind::CreateToken(CreateToken {
        id: "t".into(),
        expires_at_ms: 2 * at_ms,
        ..CreateToken::default()
    }));

    let cluster_version = quire_proto::CLUSTER_VERSION;
    let member = Member { name: "n2".into(), address: "n2".into(), cluster_version, ..Member::default() };
    let join = Join { token_id: "t".into(), member: Some(member), ..Join::default() };
    let Answer::Node(node) = state.apply_at(at_ms, Kind::Join(join)) else { panic!() };
    node
}

#[test]
fn node_that_dies_soon_after_joining_is_reported_down() {
    let mut state = StateFixture::new();
    let rules = rules("[[alert]]\nname = \"node down\"\nwhen = '!node.alive'\nnotify = []");
    let joined_ms = 1_000_000;
    let n2 = join_node(&mut state, joined_ms);
    let ca_sha256 = Some(vec![7; 32].into());
    state.apply_ok(Kind::UpdateMember(UpdateMember { id: n2, ca_sha256, ..UpdateMember::default() }));

    let mut debouncer = AlertDebouncer::default();
    let mut raised_after = |ms: u64, heard: &[u64]| {
        let heard = heard.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
        let claim = Claim { node: 1, renews: state.claim, heard, ..Claim::default() };
        state.apply_at(joined_ms + ms, Kind::Claim(claim));
        let changes = proposed_changes(&state.tables, &rules, &mut debouncer, joined_ms + ms);
        changes.into_iter().map(|change| change.subject).collect::<Vec<_>>()
    };

    assert!(raised_after(1_000, &[1]).is_empty(), "the claim was made before the node reported");
    assert!(raised_after(2_000, &[1, n2]).is_empty());
    assert!(raised_after(9_000, &[1]).is_empty());
    assert_eq!(raised_after(14_000, &[1]), [format!("node/{n2}")]);
}

#[test]
fn joining_node_is_not_reported_down_during_its_grace_period() {
    let mut state = StateFixture::new();
    let rules = rules("[[alert]]\nname = \"node down\"\nwhen = '!node.alive'\nnotify = []");
    let joined_ms = 1_000_000;
    let n2 = join_node(&mut state, joined_ms);

    let mut open_after = |ms: u64, heard: &[u64]| {
        let heard = heard.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
        let claim = Claim { node: 1, renews: state.claim, heard, ..Claim::default() };
        state.apply_at(joined_ms + ms, Kind::Claim(claim));
        state.evaluate_and_apply(joined_ms + ms, &rules);
        state.alerts().iter().filter(|row| row.open).map(|row| row.subject.clone()).collect::<Vec<_>>()
    };

    assert!(open_after(0, &[1]).is_empty());
    assert!(open_after(59_000, &[1]).is_empty());
    assert_eq!(open_after(60_000, &[1]), [format!("node/{n2}")], "it never came");
    assert!(open_after(61_000, &[1, n2]).is_empty());
    assert_eq!(open_after(62_000, &[n2]), ["node/1"]);
}

#[test]
fn flapping_alert_is_one_episode_whose_notifications_back_off() {
    let mut state = StateFixture::new();
    let rules = low_toner();

    // For an hour, a reading every ten seconds alternates between a low and a sufficient level.
    let mut notifications = Vec::new();
    for n in 0..360 {
        let now = 1_000_000 + n * 10_000;
        state.record(1, &[read(n + 1, 5, &[Some(if n % 2 == 0 { 3 } else { 20 })])]);
        state.evaluate_and_apply(now, &rules);

        let row = state.alerts().remove(0);
        if alert::notification_due_at(&row, HOOK).is_some_and(|from| from.0 <= now) {
            notifications.push((now - 1_000_000, row.open));
            state.record_delivery(now, &row, "");
        }
        assert_eq!(state.pending_alert_updates().len(), 1, "one entry waits, however often it changed");
    }

    assert_eq!(
        notifications[..3],
        [(0, true), (10_000, false), (20_000, true)],
        "the first three have no delay"
    );
    assert!((3..=10).contains(&notifications.len()), "{notifications:?}");
    let row = state.alerts().remove(0);
    assert_eq!((row.raises, state.alerts().len()), (180, 1));

    // After more than an hour without a change, the alert starts a new episode.
    let later = 1_000_000 + 3 * 3_600_000;
    state.record(1, &[read(1_000, 5, &[Some(20)])]);
    state.evaluate_and_apply(later, &rules);
    state.record(1, &[read(1_001, 5, &[Some(3)])]);
    state.evaluate_and_apply(later + 3_600_001, &rules);

    let again = state.alerts().remove(0);
    assert_ne!(again.id, row.id);
    assert_eq!(
        (again.raises, again.changes, alert::notification_due_at(&again, HOOK)),
        (1, 1, Some(Millis(again.changed_at_ms)))
    );
}

#[test]
fn alert_notification_is_due_until_the_target_has_the_latest_state() {
    let mut state = StateFixture::new();
    let rules = low_toner();

    state.record(1, &[read(1, 5, &[Some(3)])]);
    state.evaluate_and_apply(20_000, &rules);
    let raised = state.alerts().remove(0);
    assert_eq!(
        alert::notification_due_at(&raised, "mailto:new@example.org"),
        Some(Millis(20_000)),
        "a target that is added later is notified of open alerts"
    );

    state.record_delivery(20_010, &raised, "");
    assert_eq!(alert::notification_due_at(&state.alerts()[0], HOOK), None);

    state.record(1, &[read(2, 5, &[Some(90)])]);
    state.evaluate_and_apply(30_000, &rules);
    let cleared = state.alerts().remove(0);
    assert!(alert::notification_due_at(&cleared, HOOK).is_some());
    assert_eq!(alert::notification_due_at(&cleared, "mailto:new@example.org"), None);
    assert_ne!(alert::notification_id(&cleared), alert::notification_id(&raised));

    // A former leader's late report of an older delivery changes nothing.
    state.record_delivery(30_010, &cleared, "");
    state.record_delivery(30_020, &raised, "");
    assert_eq!(alert::notification_due_at(&state.alerts()[0], HOOK), None);

    state.record_delivery(30_030, &cleared, "404 Not Found");
    assert_eq!(state.alerts()[0].deliveries[0].failed, "404 Not Found");
}

#[test]
fn failing_alert_delivery_keeps_the_time_of_the_first_attempt() {
    let mut state = StateFixture::new();
    let rules = low_toner();
    state.record(1, &[read(1, 5, &[Some(3)])]);
    state.evaluate_and_apply(20_000, &rules);
    let undelivered = AlertRow { serial: 0, ..state.alerts().remove(0) };

    for (at_ms, why) in [(30_000, "no answer"), (40_000, "404 Not Found")] {
        state.record_delivery(at_ms, &undelivered, why);
        let row = state.alerts().remove(0);
        assert_eq!((row.deliveries[0].at_ms, row.deliveries[0].failed.as_str()), (30_000, why));
        assert_eq!(alert::notification_due_at(&row, HOOK), Some(Millis(20_000)));
    }
}

#[test]
fn alert_delivery_records_stay_bounded_as_targets_change_and_keep_the_latest() {
    let mut state = StateFixture::new();
    let raise = |raised, targets: &[String]| AlertChange {
        rule: "r".into(),
        subject: "node/1".into(),
        raised,
        targets: targets.to_vec(),
        ..AlertChange::default()
    };
    let eight_targets =
        |from: usize| (from..from + 8).map(|n| format!("mailto:{n}@example.org")).collect::<Vec<_>>();

    state.propose(20_000, vec![raise(true, &eight_targets(0))]);

    // The settings change while the alert is open, and the new targets are notified too.
    let row = |state: &StateFixture| state.alerts().remove(0);
    for (n, target) in (0..16).map(|n| format!("mailto:{n}@example.org")).enumerate() {
        let open = row(&state);
        state.record_delivery_to(&target, 20_000 + n as u64, &open, "");
    }
    assert_eq!(row(&state).deliveries.len(), 16);

    let open = row(&state);
    // These have earlier times, because the leader's clock was corrected meanwhile.
    for (target, at_ms) in [("mailto:x@example.org", 10_000), ("mailto:y@example.org", 10_001)] {
        assert!(alert::notification_due_at(&open, target).is_some());
        state.record_delivery_to(target, at_ms, &open, "");
    }
    for target in ["mailto:x@example.org", "mailto:y@example.org", "mailto:15@example.org"] {
        assert_eq!(alert::notification_due_at(&row(&state), target), None, "{target}");
    }
    assert_eq!(row(&state).deliveries.len(), 16);

    // The alert is raised repeatedly, each time for other targets.
    for n in 1..10 {
        let at_ms = 30_000 + n as u64 * 10;
        state.propose(at_ms, vec![raise(false, &[])]);
        state.propose(at_ms + 5, vec![raise(true, &eight_targets(n * 100))]);
        let row = row(&state);
        assert!(row.deliveries.len() <= 16, "{row:?}");
        assert!(
            eight_targets(n * 100)
                .iter()
                .all(|target| alert::notification_due_at(&row, target) == Some(Millis(at_ms + 5)))
        );
    }
}

#[test]
fn full_alerts_table_takes_the_clusters_own_alerts_and_counts_the_dropped_from_version_13() {
    for (cluster_version, open, dropped) in [(12, 0, 0), (13, 3, 1)] {
        let mut state = StateFixture::new();
        let full = Meta { cluster_version, alerts: alert::MAX_ALERTS, ..rows::meta(&state.tables).unwrap() };
        state.tables.change(|tables| rows::put_meta(tables, &full));

        let raise = |subject: &str| AlertChange {
            rule: "r".into(),
            subject: subject.into(),
            raised: true,
            ..AlertChange::default()
        };
        state.propose(20_000, ["unit/1", "node/2", "cluster", "network/hq:10.0.0.0/8"].map(raise).to_vec());

        let meta = rows::meta(&state.tables).unwrap();
        assert_eq!((meta.alerts_open, meta.alerts_dropped), (open, dropped));
    }
}

#[test]
fn full_alerts_table_drops_new_alerts_until_cleared_ones_are_pruned() {
    let mut state = StateFixture::new();
    let raise = |n: u64| AlertChange {
        rule: "r".into(),
        subject: format!("unit/{n}"),
        raised: true,
        ..AlertChange::default()
    };

    for chunk in (0..alert::MAX_ALERTS).collect::<Vec<_>>().chunks(1_000) {
        assert_eq!(state.propose(20_000, chunk.iter().map(|n| raise(*n)).collect()), Answer::Done(true));
    }

    let full = state.propose(20_001, vec![raise(alert::MAX_ALERTS)]);
    assert!(matches!(&full, Answer::Changes(why) if why.contains("no room for 1")), "{full:?}");

    let clear = |n: u64| AlertChange { raised: false, ..raise(n) };
    state.propose(20_002, (0..10).map(clear).collect());
    assert_eq!(rows::meta(&state.tables).unwrap().alerts_open, alert::MAX_ALERTS - 10);

    let later = 20_002 + 2 * 3_600_000;
    assert_eq!(
        state.propose(later, vec![raise(alert::MAX_ALERTS)]),
        Answer::Done(true),
        "cleared ones make room"
    );
    let meta = rows::meta(&state.tables).unwrap();
    assert_eq!((meta.alerts, meta.alerts_open), (alert::MAX_ALERTS - 9, alert::MAX_ALERTS - 9));
    assert_eq!(state.alerts().len() as u64, meta.alerts);
}

#[derive(Clone, Debug)]
enum Step {
    /// A device reports a toner percentage.
    Read(u8, u8),
    /// The leader evaluates the rules. Its command is applied at once (0), delayed by some steps (1) or lost (2).
    Evaluate(u8),
    Claim,
    /// The leader sends all due notifications. With `false`, the deliveries are not recorded in the log.
    Notify(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u8..3, 0u8..30).prop_map(|(device, percent)| Step::Read(device, percent)),
        4 => (0u8..3).prop_map(Step::Evaluate),
        1 => Just(Step::Claim),
        2 => any::<bool>().prop_map(Step::Notify),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn open_alerts_match_the_last_readings_and_no_target_is_notified_twice(
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let mut state = StateFixture::new();
        let rules = low_toner();
        let mut now = 1_000_000u64;
        let mut seq = 0;
        let mut last_levels = BTreeMap::new();
        let mut delayed: Vec<Kind> = Vec::new();

        // What the target received, by notification id. It ignores a repeated id.
        let mut received: BTreeMap<String, (String, u64, bool)> = BTreeMap::new();
        let mut send = |state: &mut StateFixture, now: u64, is_recorded: bool| {
            for row in state.alerts() {
                if alert::notification_due_at(&row, HOOK).is_some_and(|from| from.0 <= now) {
                    let known = received.insert(alert::notification_id(&row), (row.id.clone(), row.serial, row.open));
                    assert!(known.is_none_or(|known| known == (row.id.clone(), row.serial, row.open)));
                    if is_recorded {
                        state.record_delivery(now, &row, "");
                    }
                }
            }
            received.clone()
        };

        for step in steps {
            now += 5_000;
            match step {
                Step::Read(device, percent) => {
                    last_levels.insert(device, percent);
                    // The third reading confirms any fall.
                    for _ in 0..3 {
                        seq += 1;
                        state.record(1, &[read(seq, device + 5, &[Some(percent)])]);
                    }
                }
                Step::Evaluate(fate) => {
                    let changes = proposed_changes(&state.tables, &rules, &mut AlertDebouncer::default(), now);
                    let command = Kind::Alert(Alert { claim: state.claim, settings_index: 0, changes });
                    match fate {
                        0 => drop(state.apply_at(now, command)),
                        1 => delayed.push(command),
                        _ => {}
                    }
                }
                Step::Claim => {
                    let claim = Claim { node: 1, renews: 0, ..Claim::default() };
                    if let Answer::Epoch(epoch) = state.apply_at(now, Kind::Claim(claim)) {
                        state.claim = epoch;
                    }
                    // The former leader's delayed commands arrive after the new claim.
                    for command in delayed.drain(..) {
                        state.apply_at(now, command);
                    }
                }
                Step::Notify(is_recorded) => drop(send(&mut state, now, is_recorded)),
            }
            if delayed.len() > 2 {
                let command = delayed.remove(0);
                state.apply_at(now, command);
            }
        }

        now += 10 * 3_600_000;
        state.evaluate_and_apply(now, &rules);
        let expected = last_levels.values().filter(|percent| **percent < 15).count();
        let open: Vec<AlertRow> = state.alerts().into_iter().filter(|row| row.open).collect();
        prop_assert_eq!(open.len(), expected);
        prop_assert_eq!(rows::meta(&state.tables).unwrap().alerts_open, expected as u64);

        let received = send(&mut state, now, true);
        for row in state.alerts() {
            prop_assert_eq!(alert::notification_due_at(&row, HOOK), None);
            let latest = received.values().filter(|(id, ..)| *id == row.id).max_by_key(|(_, serial, _)| *serial);
            prop_assert_eq!(latest.map(|(_, _, open)| *open), Some(row.open), "the target has the latest state");
        }

        // The Web Admin keeps the last update of each alert, so it has the same alerts open.
        let updates = state.outbox().into_iter().filter_map(|entry| entry.alert);
        let latest: BTreeMap<String, bool> = updates.map(|alert| (alert.id, alert.open)).collect();
        let upstream: BTreeSet<String> = latest.into_iter().filter_map(|(id, open)| open.then_some(id)).collect();
        let local: BTreeSet<String> = alert::open_upstream_ids(&state.tables).unwrap().into_iter().collect();
        prop_assert_eq!(local, upstream);

        // Everything is settled: another leader has nothing to propose and no target to notify.
        let before = state.tables.clone();
        prop_assert!(proposed_changes(&state.tables, &rules, &mut AlertDebouncer::default(), now).is_empty());
        prop_assert_eq!(send(&mut state, now, true), received);
        prop_assert_eq!(state.tables, before);
        prop_assert!(rules[0].notify.contains(&NotifyTarget::Upstream));
    }
}
