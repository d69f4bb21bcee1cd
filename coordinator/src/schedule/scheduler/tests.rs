//! Tests of the scheduler: order and limits of sweeps, spreading of reads, take-overs, and wrong clocks.

mod networks;
mod precedence;

use super::device_entry::next_turn;
use super::*;
use crate::metering::levels::CONFIRM_AFTER_MS;
use proptest::prelude::*;

const HOUR: u64 = 3_600_000;
/// 22 November 2026, 11:00 UTC, a Sunday.
const NOW: Millis = Millis(1_795_345_200_000);

fn new_scheduler(reads: usize) -> Scheduler {
    Scheduler::new(Schedule::parse("daily 02:00").unwrap(), HOUR, TaskLimits { sweeps: 1, reads })
}

fn unit(n: u8) -> UnitId {
    format!("any:10.0.{n}.0/24").parse().unwrap()
}

fn owned_unit(n: u8, swept_at: u64) -> OwnedUnit {
    OwnedUnit {
        unit: unit(n),
        epoch: Epoch(7),
        swept_at: Millis(swept_at),
        sweep: None,
        asked_at: Millis(0),
        is_populated: false,
        has_first_pass: false,
        is_answering: false,
        is_in_small_network: false,
    }
}

fn swept(n: u8) -> OwnedUnit {
    owned_unit(n, NOW.0)
}

fn device(n: u64, metered_at: u64) -> OwnedDevice {
    let id = DeviceId::mint(1, n, 0, 0);
    OwnedDevice {
        id,
        unit: unit(0),
        metered_at: Millis(metered_at),
        misses: 0,
        asked_at: Millis(0),
        is_in_dip: false,
    }
}

/// The unit and the start time of a task that must be a sweep.
fn sweep_of(task: Option<Task>) -> (UnitId, Millis) {
    match task {
        Some(Task::Sweep { unit, started_at, .. }) => (unit, started_at),
        other => panic!("expected a sweep, got {other:?}"),
    }
}

#[test]
fn new_ranges_are_swept_at_once_one_at_a_time_and_then_by_the_schedule() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0), owned_unit(2, 0)]);

    let first = scheduler.poll(NOW).unwrap();
    assert_eq!(sweep_of(Some(first.clone())), (unit(1), NOW));
    assert_eq!(scheduler.poll(NOW), None);
    scheduler.handle_done(&first, Millis(NOW.0 + 5_000));

    // The tables lag: the row still says "never".
    scheduler.set_units(&[owned_unit(1, 0), owned_unit(2, 0)]);
    let second = scheduler.poll(NOW).unwrap();
    assert_eq!(sweep_of(Some(second.clone())).0, unit(2));
    scheduler.handle_done(&second, NOW);

    let tonight: Millis = "2026-11-23T02:00:00Z".parse().unwrap();
    assert_eq!((scheduler.poll(NOW), scheduler.poll_timeout()), (None, Some(tonight)));
    assert_eq!(sweep_of(scheduler.poll(tonight)).0, unit(1));
}

#[test]
fn devices_unreachable_for_a_firewalled_owner_are_read_at_once_by_the_new_owner() {
    for is_answering in [false, true] {
        let mut scheduler = new_scheduler(1);
        scheduler.set_units(&[OwnedUnit { is_answering, ..swept(0) }]);
        scheduler.set_device(&OwnedDevice { misses: 6, ..device(1, NOW.0 - 2 * HOUR) }, NOW);
        assert_eq!(scheduler.poll(NOW).is_some(), is_answering);
    }
}

/// The row of a unit whose first pass, begun at [`NOW`], is committed.
fn after_first_pass(n: u8) -> OwnedUnit {
    let sweep = Some(LatestSweep { started_at: NOW, finished: false });
    OwnedUnit { sweep, has_first_pass: true, ..owned_unit(n, 0) }
}

#[test]
fn first_sweep_passes_go_before_second_ones_and_populated_ranges_before_others() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[
        owned_unit(1, 0),
        owned_unit(2, 0),
        OwnedUnit { is_populated: true, ..owned_unit(3, 0) },
        owned_unit(4, 0),
    ]);
    scheduler.set_live_units([unit(4)].into());

    // The first pass finds a sign of life in unit 2.
    for n in [3, 4, 1, 2] {
        let task = scheduler.poll(NOW).unwrap();
        assert_eq!(sweep_of(Some(task.clone())), (unit(n), NOW));
        scheduler.handle_first_pass(&task, NOW);
        scheduler.set_unit(&OwnedUnit { is_populated: n > 1, ..after_first_pass(n) });
    }

    let later = Millis(NOW.0 + 9_000);
    for n in [2, 3, 4, 1] {
        let task = scheduler.poll(later).unwrap();
        assert_eq!(sweep_of(Some(task.clone())), (unit(n), NOW), "the same sweep");
        scheduler.handle_done(&task, later);
    }
    assert_eq!(scheduler.poll(later), None);
}

#[test]
fn second_sweep_pass_waits_for_the_checkpoint_of_the_first_even_if_a_clock_is_ahead() {
    let retry_at = Millis(NOW.0 + SWEEP_RETRY_AFTER_MS);
    for asked_at in [Millis(0), NOW, Millis(NOW.0 + 9 * HOUR)] {
        let mut scheduler = new_scheduler(1);
        scheduler.set_units(&[OwnedUnit { asked_at, ..owned_unit(1, 0) }]);

        let first = scheduler.poll(NOW).unwrap();
        scheduler.handle_first_pass(&first, NOW);
        assert_eq!((scheduler.poll(NOW), scheduler.poll_timeout()), (None, Some(retry_at)));

        let mut asked_again = scheduler.clone();
        scheduler.set_unit(&OwnedUnit { asked_at, ..after_first_pass(1) });
        let later = Millis(NOW.0 + 5);
        assert_eq!(scheduler.poll(later), Some(first));

        asked_again.set_unit(&OwnedUnit { asked_at: later, ..after_first_pass(1) });
        assert_eq!(sweep_of(asked_again.poll(later)), (unit(1), later), "a request starts another sweep");
    }
}

#[test]
fn new_owner_runs_the_second_sweep_pass_once_other_nodes_have_finished_their_first() {
    use quire_proto::store::{PassMark, SweepMark};
    let foreign = |first_done| {
        let passes = Some(PassMark { first_done, ..PassMark::default() });
        let sweep = Some(SweepMark { passes, ..SweepMark::default() });
        UnitRow { sweep, marked_at_ms: NOW.0, ..UnitRow::default() }
    };

    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[after_first_pass(1)]);
    scheduler.set_foreign_unit(&unit(9), Some(&foreign(false)), NOW);

    assert_eq!(scheduler.poll(NOW), None);
    let timeout = scheduler.poll_timeout().unwrap();
    assert_eq!(sweep_of(scheduler.clone().poll(timeout)), (unit(1), NOW), "the other node has stopped");

    scheduler.set_foreign_unit(&unit(9), Some(&foreign(true)), NOW);
    assert_eq!(sweep_of(scheduler.poll(Millis(NOW.0 + 1))), (unit(1), NOW));
}

#[test]
fn requested_sweeps_go_first_then_unfinished_ones_then_new_ranges() {
    let mut begun = owned_unit(2, 0);
    begun.sweep = Some(LatestSweep { started_at: Millis(NOW.0 - 9_000), finished: false });
    let mut asked = swept(3);
    asked.asked_at = Millis(NOW.0 + 1);
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0), begun, asked]);

    let mut order = Vec::new();
    while let Some(task) = scheduler.poll(Millis(NOW.0 + 2)) {
        order.push(sweep_of(Some(task.clone())));
        scheduler.handle_done(&task, Millis(NOW.0 + 2));
    }

    let later = Millis(NOW.0 + 2);
    assert_eq!(order, [(unit(3), later), (unit(2), Millis(NOW.0 - 9_000)), (unit(1), later)]);
}

#[test]
fn sweep_or_read_request_with_a_future_timestamp_is_served_once() {
    let mut scheduler = new_scheduler(1);
    let ahead = Millis(NOW.0 + HOUR);
    scheduler.set_units(&[OwnedUnit { asked_at: ahead, ..swept(0) }]);
    scheduler.set_device(&OwnedDevice { asked_at: ahead, ..device(1, NOW.0 - 1) }, NOW);

    let sweep = scheduler.poll(NOW).unwrap();
    let read = scheduler.poll(NOW).unwrap();
    assert!(matches!((&sweep, &read), (Task::Sweep { .. }, Task::Read { .. })));

    // A stopped task is retried at once, a failed one after a delay.
    scheduler.handle_stopped(&sweep);
    scheduler.handle_stopped(&read);
    assert_eq!([scheduler.poll(NOW), scheduler.poll(NOW)], [Some(sweep.clone()), Some(read.clone())]);

    scheduler.handle_failed(&sweep, NOW);
    let retry = Millis(NOW.0 + SWEEP_RETRY_AFTER_MS - 1);
    assert_eq!(scheduler.poll(retry), None);

    let ahead = Millis(retry.0 + HOUR);
    scheduler.set_unit(&OwnedUnit { asked_at: ahead, ..swept(0) });
    let sweep = scheduler.poll(Millis(retry.0 + 1)).unwrap();
    [&sweep, &read].into_iter().for_each(|task| scheduler.handle_done(task, Millis(retry.0 + 2)));
    assert_eq!(
        scheduler.poll(Millis(retry.0 + 3)),
        None,
        "served, although the request's time is still ahead"
    );

    // The rows arrive, and still show a request that is later than the work.
    scheduler.set_units(&[OwnedUnit { asked_at: ahead, ..owned_unit(0, retry.0 + 1) }]);
    scheduler.set_device(&OwnedDevice { asked_at: Millis(NOW.0 + HOUR), ..device(1, retry.0 + 1) }, NOW);
    assert_eq!(scheduler.poll(Millis(retry.0 + 3)), None);

    // A new request is served, even with an earlier timestamp.
    scheduler.set_unit(&OwnedUnit { asked_at: Millis(retry.0 + 4), ..owned_unit(0, retry.0 + 1) });
    assert_eq!(sweep_of(scheduler.poll(Millis(retry.0 + 4))).0, unit(0));
}

#[test]
fn sweep_requested_by_a_clock_slightly_ahead_takes_the_requests_time_as_its_start() {
    let mut scheduler = new_scheduler(1);
    let asked_at = Millis(NOW.0 + 700);
    scheduler.set_units(&[OwnedUnit { asked_at, ..owned_unit(0, NOW.0 - HOUR) }]);

    let task = scheduler.poll(NOW).unwrap();
    assert_eq!(sweep_of(Some(task.clone())), (unit(0), asked_at), "it answers the request in the rows, too");

    // The sweep ends before the request's time has come, so the row still shows the request as open.
    scheduler.handle_done(&task, Millis(NOW.0 + 500));
    assert_eq!((scheduler.poll(Millis(NOW.0 + 500)), scheduler.poll_timeout()), (None, Some(asked_at)));

    let task = scheduler.poll(asked_at).unwrap();
    assert_eq!(sweep_of(Some(task.clone())), (unit(0), asked_at));
    scheduler.handle_done(&task, Millis(asked_at.0 + 500));
    assert_eq!(scheduler.poll(Millis(asked_at.0 + 500)), None);
}

#[test]
fn device_reads_that_keep_failing_after_a_missed_poll_back_off_up_to_an_hour() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_sweeping(false);
    scheduler.set_units(&[swept(0)]);
    scheduler.set_device(&OwnedDevice { misses: 1, ..device(1, NOW.0 - HOUR) }, NOW);

    let mut minutes = Vec::new();
    for _ in 0..7 {
        let due = scheduler.poll_timeout().unwrap();
        let task = scheduler.poll(due).unwrap();
        scheduler.handle_failed(&task, due);
        minutes.push((scheduler.poll_timeout().unwrap().0 - due.0) / 60_000);
    }

    assert_eq!(minutes, [2, 4, 8, 16, 32, 60, 60]);
}

#[test]
fn scheduler_starts_no_sweep_while_sweeping_is_disabled_or_right_after_a_failure() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0)]);

    scheduler.set_sweeping(false);
    assert_eq!((scheduler.poll(NOW), scheduler.poll_timeout()), (None, None));

    scheduler.set_sweeping(true);
    let task = scheduler.poll(NOW).unwrap();
    scheduler.handle_failed(&task, NOW);
    assert_eq!(scheduler.poll(NOW), None);
    assert_eq!(scheduler.poll_timeout(), Some(Millis(NOW.0 + SWEEP_RETRY_AFTER_MS)));
    assert!(scheduler.poll(Millis(NOW.0 + SWEEP_RETRY_AFTER_MS)).is_some());
}

#[test]
fn sweep_that_gets_no_answers_is_repeated_a_limited_number_of_times() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0)]);

    let mut at = NOW;
    for _ in 0..=MAX_SWEEP_REPEATS {
        let task = scheduler.poll(at).unwrap();
        scheduler.handle_silent(&task, at);
        assert_eq!(scheduler.poll(at), None);
        at = Millis(at.0 + SWEEP_REPEAT_AFTER_MS);
    }

    let tonight: Millis = "2026-11-23T02:00:00Z".parse().unwrap();
    assert_eq!((scheduler.poll(at), scheduler.poll_timeout()), (None, Some(tonight)));

    // A sweep that gets answers ends the repeats.
    let task = scheduler.poll(tonight).unwrap();
    scheduler.handle_silent(&task, tonight);
    let again = Millis(tonight.0 + SWEEP_REPEAT_AFTER_MS);
    let task = scheduler.poll(again).unwrap();
    scheduler.handle_done(&task, again);
    assert_eq!(scheduler.poll_timeout(), Some(Millis(tonight.0 + 24 * HOUR)));
}

#[test]
fn sweeps_run_concurrently_up_to_their_limit() {
    let mut scheduler = Scheduler::new(Schedule::default(), HOUR, TaskLimits { sweeps: 3, reads: 1 });
    scheduler.set_units(&[owned_unit(1, 0), owned_unit(2, 0), owned_unit(3, 0), owned_unit(4, 0)]);
    scheduler.set_device(&OwnedDevice { unit: unit(1), ..device(1, 0) }, NOW);

    let tasks: Vec<Task> = std::iter::from_fn(|| scheduler.poll(NOW)).collect();
    assert_eq!(tasks.len(), 4, "three sweeps, and a read under its own limit: {tasks:?}");

    scheduler.handle_done(&tasks[1], NOW);
    assert_eq!(sweep_of(scheduler.poll(NOW)).0, unit(4));
    assert_eq!(scheduler.poll(NOW), None);
}

#[test]
fn stopped_sweep_is_due_again_at_once_if_the_node_still_owns_the_range() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0)]);
    let task = scheduler.poll(NOW).unwrap();

    let begun = LatestSweep { started_at: NOW, finished: false };
    let mine = OwnedUnit { sweep: Some(begun), ..owned_unit(1, 0) };
    scheduler.set_unit(&mine);

    scheduler.handle_stopped(&task);
    let again = scheduler.poll(Millis(NOW.0 + 9_000)).unwrap();
    assert_eq!(sweep_of(Some(again.clone())), (unit(1), NOW), "the same sweep goes on");

    scheduler.set_units(&[]);
    scheduler.handle_stopped(&again);
    assert_eq!(scheduler.poll(Millis(NOW.0 + 9_000)), None);
}

#[test]
fn scheduler_forgets_the_devices_of_ranges_that_the_node_no_longer_owns() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[swept(0), swept(1)]);
    scheduler.set_device(&device(1, 0), NOW);
    scheduler.set_device(&OwnedDevice { unit: unit(1), ..device(2, 0) }, NOW);

    scheduler.set_units(&[swept(1)]);
    scheduler.forget_foreign();
    assert_eq!(scheduler.devices(), 1);
    assert_eq!(scheduler.poll(NOW), Some(Task::Read { device: device(2, 0).id }));
}

#[test]
fn sweep_finished_under_an_old_ownership_epoch_leaves_the_range_due() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[owned_unit(1, 0)]);
    let task = scheduler.poll(NOW).unwrap();

    let mut regranted = owned_unit(1, 0);
    regranted.epoch = Epoch(8);
    scheduler.set_units(&[regranted]);

    scheduler.handle_done(&task, NOW);
    assert!(matches!(scheduler.poll(NOW), Some(Task::Sweep { epoch: Epoch(8), .. })));

    scheduler.set_units(&[]);
    assert_eq!(scheduler.poll(NOW), None);
}

#[test]
fn device_reads_are_spread_evenly_over_the_read_interval() {
    let mut scheduler = new_scheduler(1_000);
    scheduler.set_units(&[swept(0)]);
    // Everything was read in one minute, as a first sweep does.
    (0..6_000).for_each(|n| scheduler.set_device(&device(n, NOW.0), NOW));

    let mut by_tenth = [0; 11];
    let end = NOW.0 + HOUR + HOUR / 10;
    while let Some(at) = scheduler.poll_timeout().filter(|at| at.0 < end) {
        let task = scheduler.poll(at).unwrap();
        by_tenth[usize::try_from((at.0 - NOW.0) * 10 / HOUR).unwrap()] += 1;
        scheduler.handle_done(&task, at);
        // No set_device: each device would be read again only in its next turn.
    }

    assert!(by_tenth[1..=10].iter().all(|reads| (500..700).contains(reads)), "{by_tenth:?}");
    assert_eq!((by_tenth[0], by_tenth.iter().sum::<i32>()), (0, 6_000));
}

#[test]
fn reads_and_sweeps_last_done_at_a_future_time_still_run_at_their_next_regular_time() {
    let mut scheduler = new_scheduler(1_000);
    let ahead = NOW.0 + 60 * 24 * HOUR;
    scheduler.set_units(&[owned_unit(0, ahead), owned_unit(1, NOW.0)]);
    (0..50).for_each(|n| scheduler.set_device(&device(n, ahead + n), NOW));
    scheduler.set_device(&OwnedDevice { misses: 1, ..device(50, ahead) }, Millis(ahead));
    assert_eq!(scheduler.poll(NOW), None, "all wait for their turns");

    let mut reads = 0;
    let mut now = NOW;
    while let Some(due) = scheduler.poll_timeout().filter(|due| due.0 <= NOW.0 + 2 * HOUR) {
        now = now.max(due);
        let task = scheduler.poll(now).unwrap();
        let Task::Read { device: id } = &task else { panic!("{task:?}") };
        reads += 1;
        scheduler.handle_done(&task, now);
        scheduler.set_device(&OwnedDevice { id: id.clone(), ..device(0, now.0) }, now);
    }
    assert!((51..=2 * 51).contains(&reads), "{reads} reads in two periods");

    let tonight: Millis = "2026-11-23T02:00:00Z".parse().unwrap();
    let slots: Vec<Millis> = scheduler.units.values().map(|unit| unit.due).collect();
    assert_eq!(slots, [tonight, tonight]);
}

#[test]
fn sweep_and_read_requests_are_served_after_the_clock_was_set_back() {
    let mut scheduler = new_scheduler(1);
    let ahead = Millis(NOW.0 + HOUR);
    scheduler.set_units(&[owned_unit(0, NOW.0 - HOUR), owned_unit(1, 0)]);
    scheduler.set_device(&device(1, NOW.0 - 2 * HOUR), ahead);
    scheduler.set_units(&[
        OwnedUnit { asked_at: Millis(NOW.0 - 1), ..owned_unit(0, NOW.0 - HOUR) },
        owned_unit(1, 0),
    ]);

    let tasks: Vec<Task> = std::iter::from_fn(|| scheduler.poll(ahead)).collect();
    tasks.iter().for_each(|task| scheduler.handle_done(task, ahead));
    let failed = scheduler.poll(ahead).unwrap();
    scheduler.handle_failed(&failed, ahead);

    // The clock is corrected. The recorded rows have the leader's time.
    let asked_at = Millis(NOW.0 + 5);
    assert_eq!(scheduler.poll(NOW), None);

    scheduler.set_unit(&OwnedUnit { asked_at, ..owned_unit(0, NOW.0) });
    scheduler.set_device(&OwnedDevice { asked_at, ..device(1, NOW.0) }, NOW);
    let now = Millis(NOW.0 + 9);
    let tasks = [scheduler.poll(now).unwrap(), scheduler.poll(now).unwrap()];
    assert_eq!(sweep_of(Some(tasks[0].clone())), (unit(0), now));
    assert_eq!(tasks[1], Task::Read { device: device(1, 0).id });

    scheduler.handle_stopped(&tasks[0]);
    // The unfinished sweep continues, and the failed one is retried.
    let begun = Some(LatestSweep { started_at: now, finished: false });
    scheduler.set_unit(&OwnedUnit { asked_at, sweep: begun, ..owned_unit(0, NOW.0) });

    let later = Millis(NOW.0 + SWEEP_RETRY_AFTER_MS);
    let task = scheduler.poll(later).unwrap();
    assert_eq!(sweep_of(Some(task.clone())), (unit(0), now));
    scheduler.handle_done(&task, later);
    assert_eq!(sweep_of(scheduler.poll(later)).0, unit(1));
}

#[test]
fn finished_sweep_with_a_future_start_time_does_not_delay_the_next() {
    let mut scheduler = new_scheduler(1);
    let started_at = Millis(NOW.0 + 60 * 24 * HOUR);
    let begun = OwnedUnit { sweep: Some(LatestSweep { started_at, finished: false }), ..owned_unit(0, 0) };
    scheduler.set_units(std::slice::from_ref(&begun));

    let task = scheduler.poll(NOW).unwrap();
    assert_eq!(sweep_of(Some(task.clone())).1, started_at, "it goes on");
    scheduler.handle_done(&task, NOW);
    assert_eq!(scheduler.poll(NOW), None, "although the row does not show it yet");

    let sweep = Some(LatestSweep { started_at: NOW, finished: true });
    let later = Millis(NOW.0 + 9);
    scheduler.set_unit(&OwnedUnit { sweep, asked_at: later, ..owned_unit(0, NOW.0) });
    assert_eq!(sweep_of(scheduler.poll(later)).1, later);
}

#[test]
fn finished_sweep_with_a_future_start_is_not_resumed_while_stored_state_lags() {
    let mut scheduler = new_scheduler(1);
    let sweep = Some(LatestSweep { started_at: Millis(NOW.0 + 24 * HOUR), finished: false });
    scheduler.set_units(&[OwnedUnit { sweep, ..owned_unit(0, 0) }]);
    let task = scheduler.poll(NOW).unwrap();
    scheduler.handle_done(&task, NOW);

    for asked_at in [Millis(NOW.0 + 9), Millis(NOW.0 + 19)] {
        scheduler.set_unit(&OwnedUnit { sweep, asked_at, ..owned_unit(0, 0) });
        let task = scheduler.poll(asked_at).unwrap();
        assert_eq!(sweep_of(Some(task.clone())).1, asked_at);
        scheduler.handle_done(&task, asked_at);
        assert_eq!(scheduler.poll(asked_at), None);
    }
}

#[test]
fn new_range_owner_reads_the_most_overdue_devices_first_and_defers_silent_ones() {
    let mut scheduler = new_scheduler(1);
    let rows = [device(1, NOW.0 - 3 * HOUR), device(2, NOW.0 - 9 * HOUR), device(3, NOW.0 - 6 * HOUR)];
    rows.iter().for_each(|row| scheduler.set_device(row, NOW));
    scheduler.set_device(&OwnedDevice { misses: 4, ..device(4, NOW.0 - 99 * HOUR) }, NOW);
    scheduler.set_device(&OwnedDevice { asked_at: NOW, ..device(5, NOW.0 - 1) }, NOW);
    assert_eq!(scheduler.poll(NOW), None, "not this node's unit yet");

    scheduler.set_units(&[swept(0)]);
    let mut order = Vec::new();
    while let Some(task) = scheduler.poll(NOW) {
        let Task::Read { device } = &task else { panic!() };
        order.push(device.clone());
        assert_eq!(scheduler.poll(NOW), None, "one at a time here");
        scheduler.handle_done(&task, Millis(NOW.0 + 1));
    }

    assert_eq!(order, [5, 2, 3, 1].map(|n| device(n, 0).id));
}

#[test]
fn reads_of_silent_devices_back_off_but_happen_once_per_read_interval() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[swept(0)]);
    let mut row = device(1, NOW.0 - 2 * HOUR);
    scheduler.set_device(&row, NOW);

    let mut waits = Vec::new();
    let mut now = NOW;
    for _ in 0..9 {
        let task = scheduler.poll(now).unwrap();
        scheduler.handle_done(&task, now);
        row.misses += 1;
        scheduler.set_device(&row, now);
        let next = scheduler.poll_timeout().unwrap();
        waits.push((next.0 - now.0) / 60_000);
        now = next;
    }

    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
}

#[test]
fn scheduler_forgets_a_removed_device_even_during_its_read() {
    let mut scheduler = new_scheduler(2);
    scheduler.set_units(&[swept(0)]);
    (1..=2).for_each(|n| scheduler.set_device(&device(n, 0), NOW));
    let task = scheduler.poll(NOW).unwrap();

    (1..=2).for_each(|n| scheduler.remove_device(&device(n, 0).id));
    assert_eq!((scheduler.poll(NOW), scheduler.devices()), (None, 0));

    scheduler.handle_done(&task, NOW);
    scheduler.set_device(&device(3, 0), NOW);
    assert_eq!(scheduler.poll(NOW), Some(Task::Read { device: device(3, 0).id }));
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Pass(u64),
    Units(u8),
    Device(u64, u8, u64, u32),
    Remove(u64),
    Poll,
    Done(usize),
    Fail(usize),
    Sweeping(bool),
    Every(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (0..2 * HOUR).prop_map(Step::Pass),
        any::<u8>().prop_map(Step::Units),
        (0u64..12, 0u8..4, 0..5 * HOUR, 0u32..3)
            .prop_map(|(n, u, ago, misses)| Step::Device(n, u, ago, misses)),
        (0u64..12).prop_map(Step::Remove),
        Just(Step::Poll),
        Just(Step::Poll),
        (0usize..5).prop_map(Step::Done),
        (0usize..5).prop_map(Step::Fail),
        any::<bool>().prop_map(Step::Sweeping),
        (10_000u64..HOUR).prop_map(Step::Every),
    ];
    prop::collection::vec(step, 0..120)
}

proptest! {
    /// For any order of events: the limits hold, no task runs twice at once, all tasks are this node's, and
    /// `poll_timeout` agrees with `poll`.
    #[test]
    fn scheduler_runs_no_task_twice_at_once_beyond_its_limits_or_for_unowned_ranges(steps in steps()) {
        let mut scheduler = new_scheduler(3);
        let mut now = NOW;
        let mut running: Vec<Task> = Vec::new();
        let mut owned = 0u8;
        let mut homes = BTreeMap::new();
        let mut every = HOUR;

        for step in steps {
            match step {
                Step::Pass(ms) => now.0 += ms,
                Step::Units(mask) => {
                    owned = mask;
                    let rows: Vec<OwnedUnit> = (0..8).filter(|n| mask >> n & 1 == 1).map(|n| owned_unit(n, 0)).collect();
                    scheduler.set_units(&rows);
                }
                Step::Device(n, home, ago, misses) => {
                    let row = OwnedDevice { unit: unit(home), misses, ..device(n, now.0 - ago) };
                    homes.insert(row.id.clone(), home);
                    scheduler.set_device(&row, now);
                }
                Step::Remove(n) => {
                    homes.remove(&device(n, 0).id);
                    scheduler.remove_device(&device(n, 0).id);
                }
                Step::Poll => {
                    let expected = scheduler.poll_timeout().is_some_and(|at| at <= now);
                    let task = scheduler.poll(now);
                    prop_assert_eq!(task.is_some(), expected);
                    if let Some(task) = task {
                        let home = match &task {
                            Task::Sweep { unit: swept, .. } => (0..8).find(|n| unit(*n) == *swept),
                            Task::Read { device } => homes.get(device).copied(),
                        };
                        prop_assert!(home.is_some_and(|n| owned >> n & 1 == 1), "{:?}", task);
                        prop_assert!(!running.contains(&task));
                        running.push(task);
                    }
                }
                Step::Done(n) if n < running.len() => scheduler.handle_done(&running.remove(n), now),
                Step::Fail(n) if n < running.len() => scheduler.handle_failed(&running.remove(n), now),
                Step::Done(_) | Step::Fail(_) => {}
                Step::Sweeping(allowed) => scheduler.set_sweeping(allowed),
                Step::Every(ms) => {
                    every = ms;
                    scheduler.set_settings(Schedule::parse("every 1h").unwrap(), ms);
                }
            }

            let sweeps = running.iter().filter(|task| matches!(task, Task::Sweep { .. })).count();
            prop_assert!(sweeps <= 1 && running.len() - sweeps <= 3);
        }

        // Once nothing runs, every device of an owned unit has a turn within the period and a tenth.
        running.drain(..).for_each(|task| scheduler.handle_done(&task, now));
        scheduler.set_sweeping(false);
        let last = now.0 + every + every / 10 + 1;
        let own_devices = scheduler.devices.iter().flatten().filter(|device| scheduler.owned_units.contains(&device.unit));
        prop_assert_eq!(own_devices.count(), scheduler.reads.len());
        prop_assert!(scheduler.reads.last().is_none_or(|(due, _)| due.0 <= last));
    }

    #[test]
    fn next_read_time_is_within_one_interval_and_at_the_devices_phase_offset(at in 0u64..1 << 45, every in 1u64..1 << 32, hash in any::<u64>()) {
        let phase = hash % every;
        let next = next_turn(at, phase, every);
        prop_assert!(next.0 > at);
        prop_assert!(next.0 <= at + every && next.0 % every == phase);
    }
}

#[test]
fn outside_working_hours_only_requested_reads_begin() {
    let mut scheduler = new_scheduler(8);
    scheduler.set_sweeping(false);
    let settings = crate::settings::Settings::parse("[metering]\nhours = 'Mon-Fri 07:00-19:00'").unwrap();
    scheduler.set_hours(LocalHours::new(&settings, "default"));
    scheduler.set_units(&[swept(0)]);
    let overdue = device(1, 5);
    let asked = OwnedDevice { asked_at: NOW, ..device(2, 5) };
    scheduler.set_device(&overdue, NOW);
    scheduler.set_device(&asked, NOW);

    assert_eq!(scheduler.poll(NOW), Some(Task::Read { device: asked.id }));

    let monday: Millis = "2026-11-23T07:00:00Z".parse().unwrap();
    assert_eq!((scheduler.poll(NOW), scheduler.poll_timeout()), (None, Some(monday)));
    assert_eq!(scheduler.poll(monday), Some(Task::Read { device: overdue.id }));
}

#[test]
fn sudden_drop_of_a_supply_level_gets_up_to_two_extra_reads() {
    for (levels, expected) in [([80, 4, 4, 4], 2), ([80, 4, 80, 80], 1), ([80, 79, 78, 77], 0)] {
        let mut scheduler = new_scheduler(1);
        scheduler.set_units(&[swept(0)]);
        let mut row = DeviceRow { id: device(1, 0).id.to_string(), ..DeviceRow::default() };
        let mut now = NOW;
        let mut extra_reads = 0;

        for percent in levels {
            let supply = levels::SupplyView { percent: Some(percent), ..Default::default() };
            crate::metering::replacements::advance(
                &mut row.parts,
                &[supply],
                now.0,
                quire_proto::CLUSTER_VERSION,
            );
            row.metered_at_ms = now.0;
            scheduler.set_device(&OwnedDevice::of(&row, unit(0)), now);

            let due = scheduler.poll_timeout().unwrap();
            extra_reads += u32::from(due.0 - now.0 == CONFIRM_AFTER_MS);
            now = due;
            let read = scheduler.poll(now).unwrap();
            scheduler.handle_done(&read, now);
        }

        assert_eq!(extra_reads, expected, "{levels:?}");
    }
}

#[test]
fn single_units_are_added_and_removed_with_their_sweeps_and_reads() {
    let mut scheduler = new_scheduler(8);
    scheduler.set_units(&[owned_unit(0, 0), swept(1)]);
    scheduler.set_device(&device(1, 0), NOW);

    let gained = OwnedDevice { unit: unit(2), ..device(2, 0) };
    scheduler.add_unit(&owned_unit(2, 0));
    scheduler.set_device(&gained, NOW);
    scheduler.remove_units(&[unit(0)]);

    let tasks: Vec<Task> = std::iter::from_fn(|| scheduler.poll(NOW)).collect();
    let sweep = Task::Sweep { unit: unit(2), epoch: Epoch(7), started_at: NOW };
    assert_eq!(tasks, [sweep, Task::Read { device: gained.id }]);
    assert_eq!(scheduler.devices(), 1);
}

#[test]
fn only_scheduled_reads_wait_for_a_batch() {
    let may_defer = |row: OwnedDevice, is_hinted: bool| {
        let mut scheduler = new_scheduler(1);
        scheduler.set_units(&[swept(0)]);
        scheduler.set_device(&row, NOW);
        assert!(!is_hinted || scheduler.read_soon(&row.id, NOW));

        let task = scheduler.poll(Millis(NOW.0 + 2 * HOUR)).unwrap();
        scheduler.may_defer_results(&task, NOW)
    };

    assert!(may_defer(device(1, NOW.0), false));
    assert!(!may_defer(device(1, NOW.0), true));
    assert!(!may_defer(device(1, 0), false));
    assert!(!may_defer(OwnedDevice { asked_at: Millis(NOW.0 + 1), ..device(1, NOW.0) }, false));
}

#[test]
fn sweep_waits_for_its_turn_and_is_resumed_if_a_new_grant_voids_its_last_mark() {
    let mut scheduler = Scheduler::new(Schedule::default(), HOUR, TaskLimits { sweeps: 1, reads: 1 });
    scheduler.add_unit(&after_first_pass(1));
    scheduler.set_swept_elsewhere(&unit(1), true);
    assert_eq!(scheduler.poll(NOW), None);

    scheduler.set_swept_elsewhere(&unit(1), false);
    let task = scheduler.poll(NOW).unwrap();
    scheduler.handle_done(&task, NOW);
    assert_eq!(scheduler.poll(NOW), None);

    scheduler.set_unit(&OwnedUnit { epoch: Epoch(8), ..after_first_pass(1) });
    assert!(matches!(scheduler.poll(NOW), Some(Task::Sweep { epoch: Epoch(8), .. })));
}
