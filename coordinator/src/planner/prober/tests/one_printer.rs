//! Tests of when one node probes one printer, and what it reports.

use quire_proto::store::NodeReach;

use super::*;

const MINUTE: u64 = 60_000;
const ANSWERS: NodeReach = NodeReach {
    node: 1,
    answers: true,
    hops: Some(1),
    in_doubt: false,
    lacks_meters: false,
    other_device: false,
    had_meters: false,
    compared: None,
};
const SILENT: NodeReach = NodeReach { answers: false, hops: None, ..ANSWERS };
const IN_DOUBT: NodeReach = NodeReach { in_doubt: true, ..ANSWERS };
const ANSWER: Option<ProbeResult> = Some(ProbeResult::Answered { hops: None });
const SILENCE: Option<ProbeResult> = Some(ProbeResult::Silent);

/// A printer that another node reads.
fn printer(own: NodeReach, misses: u32) -> ProbeTarget {
    ProbeTarget {
        peer: address(0, 1),
        device: DeviceRow { misses, ..DeviceRow::default() },
        range: "10.0.0.0/24".parse().unwrap(),
        turn: Turn { nodes: 3, position: 0, read_every_ms: 60 * MINUTE },
        is_stored: true,
        own: Some(own),
        is_reader: false,
        is_last_reader: false,
        had_meters: false,
        is_last_reader_alive: true,
        is_reader_trusted: true,
        is_contested: false,
    }
}

/// The minutes of the next ten hours in which the printer is probed, besides the daily probe.
fn probe_minutes(range: &mut RangeState, target: &ProbeTarget, result: Option<ProbeResult>) -> Vec<u64> {
    let mut minutes = Vec::new();
    for minute in 0..600 {
        let now = Millis(minute * MINUTE);
        range.retries.retain(|_, retry| target.keeps(retry));
        if range.is_due(target, now) {
            range.handle_result(target, result, now);
            minutes.push(minute);
        }
    }
    minutes
}

#[test]
fn probes_back_off_at_a_silent_or_missed_printer_and_end_with_an_answer() {
    let minutes = |target, result| probe_minutes(&mut RangeState::default(), &target, result);

    assert_eq!(minutes(printer(SILENT, 0), SILENCE), [0, 1, 5, 21, 85, 341]);
    assert_eq!(minutes(printer(ANSWERS, 1), SILENCE), [0, 1, 5, 21, 85, 325, 565], "four hours at most");
    assert_eq!(minutes(printer(IN_DOUBT, 0), None), [0, 1, 5, 21, 85, 341], "no probe can be sent");
    assert!(minutes(printer(ANSWERS, 0), ANSWER).is_empty());

    let own = ProbeTarget { is_reader: true, is_last_reader: true, ..printer(ANSWERS, 1) };
    assert!(minutes(own, SILENCE).is_empty(), "the reader repeats its reads instead");

    let mut fourth_node = printer(ANSWERS, 1);
    fourth_node.turn = Turn { nodes: 6, position: 3, ..fourth_node.turn };
    assert_eq!(minutes(fourth_node, SILENCE), [1, 3, 11, 43, 171]);
}

#[test]
fn answer_without_hops_is_not_probed_again_until_it_is_lost() {
    let mut range = RangeState::default();
    let unmeasured = printer(NodeReach { hops: None, ..ANSWERS }, 0);

    assert_eq!(probe_minutes(&mut range, &unmeasured, ANSWER), [0]);
    assert_eq!(probe_minutes(&mut range, &printer(SILENT, 0), SILENCE)[..2], [0, 1]);
}

#[test]
fn range_wakes_for_a_backoff_and_an_answer_in_doubt_does_not_wait_for_it() {
    let mut range = RangeState::default();
    range.handle_result(&printer(ANSWERS, 1), SILENCE, Millis(0));
    range.due_at = NEVER;

    assert!(!range.is_due(&printer(ANSWERS, 1), Millis(1)));
    assert_eq!(range.due_at, Millis(MINUTE));
    assert!(range.is_due(&printer(IN_DOUBT, 1), Millis(1)));
}

#[test]
fn printer_that_has_answered_is_silent_once_another_node_reads_it_between_two_probes() {
    let mut range = RangeState::default();
    let mut target = printer(ANSWERS, 0);
    assert_eq!(range.handle_result(&target, SILENCE, Millis(0)), None);
    assert_eq!(probe_minutes(&mut range, &target, SILENCE)[..2], [1, 5]);
    assert_eq!(range.handle_result(&target, SILENCE, Millis(600 * MINUTE)), None, "it may be switched off");

    target.device.metered_at_ms = 601 * MINUTE;
    assert_eq!(range.handle_result(&target, SILENCE, Millis(602 * MINUTE)), Some(Finding::Silent.into()));
}

#[test]
fn first_result_is_reported_and_so_is_one_that_ends_a_doubt() {
    let finding =
        |target, result| Some(RangeState::default().handle_result(&target, result, Millis(0))?.finding);
    let unprobed = |is_stored, is_last_reader| ProbeTarget {
        own: None,
        is_stored,
        is_last_reader,
        ..printer(SILENT, 0)
    };

    assert_eq!(finding(printer(ANSWERS, 0), ANSWER), None);
    assert_eq!(finding(printer(IN_DOUBT, 0), ANSWER), Some(Finding::Answers));
    assert_eq!(finding(unprobed(false, false), SILENCE), Some(Finding::Silent));
    assert_eq!(finding(unprobed(true, true), SILENCE), Some(Finding::Silent));
    assert_eq!(finding(unprobed(false, true), SILENCE), Some(Finding::Known), "it has just answered a read");
}

#[test]
fn answer_resets_the_backoff() {
    let mut range = RangeState::default();
    for result in [SILENCE, ANSWER, SILENCE] {
        range.due_at = NEVER;
        range.handle_result(&printer(ANSWERS, 0), result, Millis(0));
    }
    assert_eq!(range.due_at, Millis(MINUTE));
}
