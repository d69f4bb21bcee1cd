//! Tests of which work goes first, and of work that is shared with other nodes.

use quire_proto::store::search_log::Request;
use quire_proto::store::{PassMark, SearchLog, SweepMark};

use super::*;

#[test]
fn range_that_is_live_or_named_by_a_person_is_swept_before_others() {
    let named = Some(SearchLog { request: Request::Named.into(), ..SearchLog::default() });
    for row in [UnitRow { devices: 1, ..UnitRow::default() }, UnitRow { search: named, ..UnitRow::default() }]
    {
        let mut scheduler = new_scheduler(1);
        scheduler.set_units(&[owned_unit(1, 0), OwnedUnit::of(&unit(2), &row)]);

        assert!(scheduler.is_first_pass_due(NOW));
        assert_eq!(sweep_of(scheduler.poll(NOW)).0, unit(2));
        assert!(!scheduler.is_first_pass_due(NOW), "one sweep is the limit");
    }
}

#[test]
fn requested_second_pass_goes_first_but_waits_after_a_failure() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_units(&[after_first_pass(1), OwnedUnit { asked_at: NOW, ..after_first_pass(2) }]);

    let task = scheduler.poll(NOW).unwrap();
    scheduler.handle_failed(&task, NOW);
    assert_eq!([Some(task), scheduler.poll(NOW)].map(|task| sweep_of(task).0), [unit(2), unit(1)]);
}

#[test]
fn second_passes_wait_for_the_last_first_pass_of_other_nodes() {
    let sweep = Some(SweepMark { passes: Some(PassMark::default()), ..SweepMark::default() });
    let running = UnitRow { sweep, marked_at_ms: NOW.0, ..UnitRow::default() };
    let mut scheduler = new_scheduler(1);
    (1..=2).for_each(|n| scheduler.set_foreign_unit(&unit(n), Some(&running), NOW));

    for (n, waits) in [(1, true), (2, false)] {
        scheduler.set_foreign_unit(&unit(n), None, NOW);
        assert_eq!(scheduler.waits_for_peers(NOW), waits);
    }
}

#[test]
fn printer_that_its_ranges_owner_has_missed_is_read_at_once_by_its_new_reader() {
    let missed = OwnedDevice { misses: 6, ..device(1, NOW.0 - 2 * HOUR) };
    let mut scheduler = new_scheduler(1);
    scheduler.set_foreign_device(&missed, NOW);
    scheduler.forget_foreign();

    assert_eq!(scheduler.poll(NOW), Some(Task::Read { device: missed.id }));
}

#[test]
fn phase_shift_moves_the_reads_that_are_queued() {
    let mut scheduler = new_scheduler(1);
    scheduler.set_foreign_device(&device(1, NOW.0), NOW);
    let due = scheduler.poll_timeout().unwrap();

    scheduler.set_phase_shift(7);
    assert_eq!(scheduler.poll_timeout(), Some(Millis(due.0 + 7)));
}
