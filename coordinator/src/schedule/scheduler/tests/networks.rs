//! Tests of networks with hours, a time zone or a rate of their own.

use super::*;
use crate::settings::Settings;

/// A scheduler whose ranges 10.0.0.0/24 to 10.0.7.0/24 are in a network with these keys.
fn with_network(keys: &str, rest: &str) -> Scheduler {
    let text =
        format!("[discovery]\nsegments = ['10.0.0.0/16', {{ prefix = '10.0.0.0/21', {keys} }}]\n{rest}");
    let mut scheduler = new_scheduler(8);
    scheduler.set_hours(LocalHours::new(&Settings::parse(&text).unwrap(), "default"));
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
