//! Tests of networks with hours, a time zone or a rate of their own.

use quire_proto::store::{SweepMark, UnitRow};

use super::*;
use crate::schedule::network_share::NetworkShares;
use crate::schedule::unit_totals::UnitTotals;
use crate::settings::{NetworkRate, Settings};

/// Settings in which the ranges 10.0.0.0/24 to 10.0.7.0/24 are in a network with these keys.
fn network_settings(keys: &str, rest: &str) -> Settings {
    let text =
        format!("[discovery]\nsegments = ['10.0.0.0/16', {{ prefix = '10.0.0.0/21', {keys} }}]\n{rest}");
    Settings::parse(&text).unwrap()
}

fn with_network(keys: &str, rest: &str) -> Scheduler {
    let mut scheduler = new_scheduler(8);
    scheduler.set_hours(LocalHours::new(&network_settings(keys, rest), "default"));
    scheduler
}

fn due_tasks(scheduler: &mut Scheduler, now: Millis) -> Vec<Task> {
    std::iter::from_fn(|| scheduler.poll(now)).take(100).collect()
}

fn after_hours(hours: u64) -> Millis {
    Millis(NOW.0 + hours * HOUR)
}

#[test]
fn first_and_requested_sweeps_wait_for_the_search_hours_while_printers_are_read() {
    let mut scheduler = with_network("search_hours = '12:00-13:00'", "");
    scheduler.set_units(&[OwnedUnit { asked_at: NOW, ..owned_unit(0, 0) }, owned_unit(9, 0)]);
    scheduler.set_device(&device(1, 5), NOW);

    let open = scheduler.poll(NOW);
    assert_eq!(sweep_of(open.clone()).0, unit(9));
    scheduler.handle_done(&open.unwrap(), NOW);
    assert_eq!(due_tasks(&mut scheduler, NOW), [Task::Read { device: device(1, 5).id }]);
    assert_eq!(scheduler.poll_timeout(), Some(after_hours(1)));

    // The sweep is stopped at closing time, and goes on the next day.
    let waiting = scheduler.poll(after_hours(1));
    assert_eq!(sweep_of(waiting.clone()).0, unit(0));
    scheduler.handle_stopped(&waiting.unwrap());
    assert_eq!(scheduler.poll(after_hours(2)), None);
    assert_eq!(sweep_of(scheduler.poll(after_hours(25))).0, unit(0));
}

#[test]
fn schedule_and_working_hours_follow_the_networks_time_zone() {
    // It is 05:00 in Chicago, and its 02:00 is at 08:00 UTC.
    let mut scheduler = with_network("time_zone = 'America/Chicago'", "[metering]\nhours = '07:00-19:00'");
    scheduler.set_units(&[swept(0), swept(9)]);
    scheduler.set_device(&device(1, 5), NOW);
    scheduler.set_device(&OwnedDevice { unit: unit(9), ..device(2, 5) }, NOW);

    assert_eq!(due_tasks(&mut scheduler, NOW), [Task::Read { device: device(2, 5).id }]);
    assert_eq!(due_tasks(&mut scheduler, after_hours(2)), [Task::Read { device: device(1, 5).id }]);

    let in_utc = scheduler.poll(after_hours(15));
    assert_eq!(sweep_of(in_utc.clone()).0, unit(9));
    scheduler.handle_done(&in_utc.unwrap(), after_hours(15));
    assert_eq!(scheduler.poll(after_hours(20)), None);
    assert_eq!(sweep_of(scheduler.poll(after_hours(21))).0, unit(0));
}

#[test]
fn slow_network_runs_few_tasks_and_leaves_the_capacity_to_others() {
    let mut scheduler = with_network("rate = 10", "");
    scheduler.set_units(&[0, 1, 2, 3, 9].map(|n| owned_unit(n, 0)));
    (1..20).for_each(|n| scheduler.set_device(&device(n, 5), NOW));
    scheduler.set_device(&OwnedDevice { unit: unit(9), ..device(20, 6) }, NOW);

    let tasks = due_tasks(&mut scheduler, NOW);
    let (sweeps, reads) = tasks.split_at(3);
    assert_eq!(Vec::from_iter(sweeps.iter().map(|task| sweep_of(Some(task.clone())).0)), [0, 1, 9].map(unit));
    assert_eq!(reads.len(), 3);
    assert!(reads.contains(&Task::Read { device: device(20, 6).id }));

    [&sweeps[0], &sweeps[2]].into_iter().for_each(|task| scheduler.handle_done(task, NOW));
    assert_eq!(sweep_of(scheduler.poll(NOW)).0, unit(2));
    assert_eq!(scheduler.poll(NOW), None);
}

#[test]
fn hours_change_when_they_begin_or_end_and_differ_by_their_rules_and_the_nodes_zone() {
    let keys = "search_hours = '12:00-13:00'";
    let at_now = |keys: &str, rest: &str, zone: &str| {
        let mut hours = LocalHours::new(&network_settings(keys, rest), zone);
        assert!(hours.advance(NOW));
        hours
    };
    let mut hours = at_now(keys, "", "hq");

    // Whether the rules are the same, and whether the same hours are in force.
    let others = [
        (at_now(keys, "", "hq"), true, true),
        (at_now("search_hours = '12:00-14:00'", "", "hq"), false, false),
        (at_now(keys, "", "lyon"), false, false),
        (at_now(keys, "[metering]\nhours = '07:00-19:00'", "hq"), false, true),
    ];
    for (case, (other, has_same_rules, is_like)) in others.iter().enumerate() {
        assert_eq!(
            (hours.has_same_rules(other), hours.is_like(other)),
            (*has_same_rules, *is_like),
            "{case}"
        );
    }

    let changes = [0, 59, 60, 119, 120].map(|minutes| hours.advance(Millis(NOW.0 + minutes * 60_000)));
    assert_eq!(changes, [false, false, true, false, true]);
    assert!(hours.has_same_rules(&others[0].0) && !hours.is_like(&others[0].0));
}

/// The totals of ranges whose sweeps are half done. Each is given by its third octet and its owner.
fn totals_of_open_sweeps(keys: &str, ranges: &[(u8, u64)]) -> UnitTotals {
    let mark = SweepMark { started_at_ms: NOW.0 - 60_000, total: 256, done: 128, ..SweepMark::default() };
    let row = |&(third, node): &(u8, u64)| UnitRow {
        unit: unit(third).to_string(),
        zone: "any".into(),
        prefix: format!("10.0.{third}.0/24"),
        segment: if third < 8 { "10.0.0.0/21" } else { "10.0.0.0/16" }.into(),
        node,
        sweep: Some(mark.clone()),
        marked_at_ms: NOW.0,
        ..UnitRow::default()
    };
    UnitTotals::new(&network_settings(keys, "").discovery, &[])
        .with_units(&Vec::from_iter(ranges.iter().map(row)))
}

#[test]
fn search_waits_for_its_hours_only_if_no_owned_range_is_due_within_them() {
    let keys = "search_hours = '12:00-13:00'";
    let waits_until = |ranges: &[(u8, u64)]| totals_of_open_sweeps(keys, ranges).waits_until(NOW);
    assert_eq!(waits_until(&[(0, 1)]), Some(after_hours(1)));
    assert_eq!(waits_until(&[(0, 1), (9, 0)]), Some(after_hours(1)));
    assert_eq!(waits_until(&[(0, 1), (9, 1)]), None);
    assert_eq!(waits_until(&[(0, 0)]), None);

    let mut totals = totals_of_open_sweeps(keys, &[(0, 1)]);
    assert_eq!(totals.waits_until(after_hours(1)), None);

    let sweep = Some(SweepMark { started_at_ms: NOW.0, finished: true, ..SweepMark::default() });
    let swept =
        UnitRow { prefix: "10.0.9.0/24".into(), node: 1, swept_at_ms: NOW.0, sweep, ..UnitRow::default() };
    totals.set(b"any:10.0.9.0/24", Some(&swept));
    assert_eq!(totals.waits_until(NOW), Some(after_hours(1)));
}

#[test]
fn time_left_is_unknown_while_a_due_range_is_outside_its_hours_or_has_a_rate_of_its_own() {
    for (keys, third, is_known) in [
        ("search_hours = '10:00-13:00'", 0, true),
        ("search_hours = '12:00-13:00'", 0, false),
        ("search_hours = '12:00-13:00'", 9, true),
        ("rate = 10", 0, false),
        ("rate = 10", 9, true),
    ] {
        let progress = totals_of_open_sweeps(keys, &[(third, 1)]).progress(NOW);
        assert_eq!(progress.seconds_left.is_some(), is_known, "{keys} {third}");
    }
}

#[test]
fn no_part_of_a_networks_rate_is_reserved_if_all_nodes_work_there_or_there_is_only_one() {
    let rate = NetworkRate { network: 0, packets_per_second: 20 };
    let mut shares = NetworkShares::default();
    assert_eq!(shares.share(rate, 1, 1, true), 1.0, "it has no work there");

    shares.set_unit(&unit(0), Some((rate, [1, 2].into())));
    assert_eq!([2, 3].map(|members| shares.share(rate, 1, members, true)), [0.5, 0.45]);
}
