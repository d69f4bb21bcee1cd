//! Tables of a loss's cause against a printer's: who joins, who leaves, and when the loss takes another cause.

use quire_proto::store::LossExtent;

use super::super::cause::Cause::{self, *};
use super::super::cause::bit;
use super::super::habit::HOUR_MS;
use super::fixture::*;
use crate::store::rows::DAY_MS;

/// The columns of each table.
const PRINTERS: [Cause; 12] = [
    LoginRejected,
    Credentials,
    IgnoresSnmp,
    SnmpOff,
    Refused,
    NoRoute,
    ReaderOffline,
    Dropped,
    Unexplained,
    Unprobed,
    SwitchedOff,
    Answers,
];

/// Each row has a loss's cause, and an `x` for each of [`PRINTERS`] for which `holds` is true.
#[track_caller]
fn assert_table(rows: &[(Cause, &str)], holds: impl Fn(Cause, Cause) -> bool) {
    let row_of = |lost| String::from_iter(PRINTERS.map(|shown| if holds(lost, shown) { 'x' } else { '.' }));
    let found = Vec::from_iter(rows.iter().map(|(lost, _)| (*lost, row_of(*lost))));
    assert_eq!(found, Vec::from_iter(rows.iter().map(|(lost, row)| (*lost, (*row).to_owned()))));
}

#[test]
fn printer_that_fell_silent_with_a_loss_joins_it_only_if_it_shows_its_cause() {
    let rows = [
        (LoginRejected, "x..........."),
        (IgnoresSnmp, ".xx........."),
        (SnmpOff, "...x........"),
        (Refused, "....x......."),
        (NoRoute, ".....x......"),
        (ReaderOffline, "......x....."),
        (Dropped, ".......x...."),
        (SwitchedOff, "..........x."),
    ];
    assert_table(&rows, |lost, shown| loss(lost).fits(&site(), &showing(shown), true));
}

#[test]
fn printer_with_the_cause_joins_by_its_time_and_its_range() {
    let cases: [(Cause, &[Edit], [bool; 2]); 10] = [
        (Credentials, &[|it| it.silence.cause_since_ms = NOW], [false, false]),
        (Refused, &[EARLIER, |it| it.silence.cause_since_ms = NOW], [true, true]),
        (IgnoresSnmp, &[OFF_BY_HABIT], [true, true]),
        (IgnoresSnmp, &[NO_FAULT], [true, true]),
        (IgnoresSnmp, &[OFF_BY_HABIT, NO_FAULT], [false, false]),
        (IgnoresSnmp, &[EARLIER], [false, true]),
        (IgnoresSnmp, &[EARLIER, UNCONFIRMED], [false, false]),
        (NoRoute, &[EARLIER, UNCONFIRMED], [false, true]),
        (NoRoute, &[OFF_BY_HABIT, NO_FAULT, |it| it.last_seen_ms = ONSET + 2 * HOUR_MS + 1], [false, false]),
        (NoRoute, &[OFF_BY_HABIT, |it| it.last_seen_ms = ONSET + 2 * HOUR_MS], [true, true]),
    ];
    for (case, (cause, edits, expected)) in cases.into_iter().enumerate() {
        let printer = edited(cause, edits);
        assert_eq!(
            [false, true].map(|is_in_range| loss(cause).fits(&site(), &printer, is_in_range)),
            expected,
            "{case}"
        );
    }

    assert!(!loss(LoginRejected).fits(&site(), &edited(Credentials, &[EARLIER]), true));
    let mut hidden = site();
    hidden.ranges[0].is_hidden = true;
    assert!(!loss(Refused).fits(&hidden, &showing(Refused), false));
    assert!(loss(Refused).is_ruled_out(&hidden, &showing(Refused)));
}

#[test]
fn late_fault_on_the_path_joins_another_ranges_loss_only_once_it_is_confirmed() {
    const LATE: Edit = |it| it.silence.cause_since_ms = NOW;
    let cases: [(Cause, &[Edit], bool, bool); 6] = [
        (NoRoute, &[LATE, UNCONFIRMED], false, false),
        (Dropped, &[LATE, UNCONFIRMED], false, false),
        (NoRoute, &[LATE, UNCONFIRMED], true, true),
        (NoRoute, &[LATE], false, true),
        (NoRoute, &[UNCONFIRMED], false, true),
        (Refused, &[LATE, UNCONFIRMED], false, true),
    ];
    for (case, (cause, edits, is_in_range, joins)) in cases.into_iter().enumerate() {
        assert_eq!(loss(cause).fits(&site(), &edited(cause, edits), is_in_range), joins, "{case}");
    }
}

#[test]
fn printer_that_was_off_for_a_day_joins_no_other_ranges_loss_when_its_router_stops_reporting_it() {
    const WAS_OFF: Edit = |it| it.silence.causes |= bit(SwitchedOff);
    const A_DAY_LATER: Edit = |it| it.overdue.since_ms = Some(it.silence.cause_since_ms - DAY_MS - 1);
    let cases: [(&[Edit], bool); 4] = [
        (&[WAS_OFF, A_DAY_LATER], true),
        (&[WAS_OFF, |it| it.overdue.since_ms = Some(it.silence.cause_since_ms - DAY_MS)], false),
        (&[WAS_OFF, OFF_BY_HABIT], false),
        (&[A_DAY_LATER], false),
    ];
    for (case, (edits, expected)) in cases.into_iter().enumerate() {
        assert_eq!(site().may_be_transient(&edited(Unexplained, edits)), expected, "{case}");
    }
}

#[test]
fn fault_may_have_begun_until_the_latest_cause_was_found_if_the_printer_looks_lost_or_was_seen_on() {
    let cases: [(Cause, &[Edit], u64); 4] = [
        (Refused, &[], ONSET + HOUR_MS),
        (SwitchedOff, &[], ONSET),
        (SwitchedOff, &[|it| it.silence.causes |= bit(IgnoresSnmp)], ONSET + HOUR_MS),
        (SwitchedOff, &[|it| it.silence.causes |= bit(Refused)], ONSET),
    ];
    for (case, (cause, edits, latest_ms)) in cases.into_iter().enumerate() {
        assert_eq!(edited(cause, edits).onset(), ONSET - HOUR_MS..=latest_ms, "{case}");
    }
}

#[test]
fn printer_that_falls_asleep_later_on_its_first_evening_joins_the_same_loss() {
    // The silent printers of its range of ten.
    let cases: [(Cause, &[Edit], usize, bool); 6] = [
        (IgnoresSnmp, &[], 4, true),
        (IgnoresSnmp, &[], 5, false),
        (IgnoresSnmp, &[KNOWN_NIGHTS], 1, false),
        (IgnoresSnmp, &[UNCONFIRMED], 1, false),
        (IgnoresSnmp, &[|it| it.last_seen_ms = ONSET + 2 * HOUR_MS + 1], 1, false),
        (Refused, &[], 1, false),
    ];
    for (case, (cause, edits, silent, joins)) in cases.into_iter().enumerate() {
        let mut printer = showing(cause);
        printer.last_seen_ms = ONSET + 2 * HOUR_MS;
        edits.iter().for_each(|edit| edit(&mut printer));

        let site = site_of([(10, vec![printer; silent])]);
        let mut loss = loss(cause);
        loss.onset_to_ms = loss.onset_from_ms;
        assert_eq!(loss.fits(&site, &site.printers[0], false), joins, "{case}");
    }
}

#[test]
fn member_leaves_a_fault_on_the_path_after_a_day_with_another_look() {
    for (hours, leaves) in [(23, false), (24, true)] {
        let mut printer = showing(Unexplained);
        printer.silence.causes |= bit(NoRoute);
        printer.silence.cause_since_ms = NOW - hours * HOUR_MS;
        assert_eq!(loss(NoRoute).is_ruled_out(&site(), &printer), leaves, "{hours}");
    }
}

#[test]
fn printer_from_which_nothing_comes_back_joins_only_if_it_is_unlikely_to_be_off() {
    // The silent printers of its range of ten, whether that has members, and the loss's size among 1,000.
    type Case<'a> = (Cause, &'a [Edit], usize, bool, u32, bool);
    let cases: [Case<'_>; 17] = [
        (Unexplained, &[], 10, true, 3, true),
        (Unprobed, &[], 10, true, 3, false),
        (Unexplained, &[OFF_BY_HABIT], 10, true, 3, false),
        (Unexplained, &[EARLIER], 10, true, 3, false),
        (Unexplained, &[], 9, true, 3, false),
        (Unexplained, &[], 10, false, 3, false),
        (Unexplained, &[KNOWN_NIGHTS], 10, false, 3, true),
        (Unexplained, &[KNOWN_NIGHTS, |it| it.overdue.expected_ms = 2 * HOUR_MS - 1], 10, false, 3, false),
        (Unexplained, &[KNOWN_NIGHTS], 4, false, 49, false),
        (Unexplained, &[KNOWN_NIGHTS], 4, false, 50, true),
        (Unexplained, &[MISSED_A_DAY], 5, false, 3, true),
        (Unexplained, &[MISSED_A_DAY, UNCONFIRMED], 5, false, 3, false),
        (Unexplained, &[MISSED_A_DAY, NOT_EXPECTED], 5, false, 3, false),
        (Unexplained, &[MISSED_A_DAY], 4, false, 49, false),
        (Unexplained, &[MISSED_A_DAY], 4, false, 50, true),
        (Unexplained, &[MISSED_A_DAY, |it| it.overdue.expected_ms = 2 * DAY_MS], 4, false, 3, true),
        (Unexplained, &[MISSED_A_DAY, |it| it.overdue.expected_ms = 2 * DAY_MS - 1], 4, false, 3, false),
    ];
    for (case, (cause, edits, silent, is_in_range, printers, joins)) in cases.into_iter().enumerate() {
        let site = site_of([(10, vec![edited(cause, edits); silent]), (990, Vec::new())]);
        let mut loss = loss(Dropped);
        loss.extent = Some(LossExtent { printers, ..LossExtent::default() });
        assert_eq!(loss.fits(&site, &site.printers[0], is_in_range), joins, "{case}");
    }

    let mut paused = site_of([(1, vec![showing(Unprobed)])]);
    paused.ranges[0].is_paused = true;
    assert!(loss(Unprobed).fits(&paused, &paused.printers[0], true));
}

#[test]
fn member_that_never_showed_the_cause_leaves_at_its_first_other_one() {
    let rows = [
        (IgnoresSnmp, "x..xxxxxx.x."),
        (NoRoute, "xxxxx.xxx.x."),
        (Dropped, "xxxxxxx...x."),
        (Unprobed, "............"),
    ];
    assert_table(&rows, |lost, shown| loss(lost).is_ruled_out(&site(), &showing(shown)));
}

#[test]
fn member_that_showed_the_cause_stays_while_it_may_only_be_off() {
    let rows = [
        (LoginRejected, "....x......."),
        (IgnoresSnmp, "x...x......."),
        (SnmpOff, "xx..x......."),
        (Refused, "xxxx.x.x..x."),
        (NoRoute, "xxxxx..x..x."),
        (ReaderOffline, "xxxxxx.x..x."),
        (Dropped, "xxxxxx....x."),
        (SwitchedOff, "xxxxxx.x...."),
    ];
    assert_table(&rows, |lost, shown| {
        let mut printer = showing(shown);
        printer.silence.causes |= bit(lost);
        loss(lost).is_ruled_out(&site(), &printer)
    });
}

#[test]
fn member_with_another_look_leaves_once_others_have_come_back_or_after_a_weekend() {
    const HAD_FAULT: Edit = |it| it.silence.causes |= bit(IgnoresSnmp);
    let cases: [(Cause, &[Edit], u32, bool); 10] = [
        (Unexplained, &[], 0, false),
        (Unexplained, &[], 1, true),
        (Unexplained, &[NOT_EXPECTED], 1, false),
        (Unexplained, &[UNCONFIRMED], 1, false),
        (Unexplained, &[|it| it.silence.cause_since_ms = NOW - HOUR_MS], 1, false),
        (SwitchedOff, &[UNCONFIRMED], 1, true),
        (SwitchedOff, &[|it| it.silence.cause_since_ms = NOW - 66 * HOUR_MS], 0, true),
        (SwitchedOff, &[|it| it.silence.cause_since_ms = NOW - 66 * HOUR_MS + 1], 0, false),
        (Refused, &[UNCONFIRMED], 0, false),
        (Refused, &[|it| it.silence.cause_since_ms = NOW], 0, false),
    ];
    for (case, (cause, edits, recovered, leaves)) in cases.into_iter().enumerate() {
        let mut loss = loss(IgnoresSnmp);
        loss.recovered = recovered;
        loss.changed_at_ms = NOW - HOUR_MS;
        assert_eq!(
            loss.is_ruled_out(&site(), &edited(cause, &[edits, &[HAD_FAULT]].concat())),
            leaves,
            "{case}"
        );
    }
}

#[test]
fn member_that_is_off_stays_with_a_rejected_login_and_leaves_a_firewall_that_is_mended() {
    assert!(!loss(LoginRejected).is_ruled_out(&site(), &showing(SwitchedOff)));

    let mut mended = loss(Refused);
    mended.recovered = 1;
    mended.changed_at_ms = NOW;
    assert!(mended.is_ruled_out(&site(), &edited(Unexplained, &[|it| it.silence.causes |= bit(Refused)])));
}

#[test]
fn loss_takes_the_cause_of_its_members_if_it_is_the_same_incident() {
    let rows = [
        (LoginRejected, "x..........."),
        (IgnoresSnmp, ".xx........."),
        (SnmpOff, "...x........"),
        (Refused, "....xx.x...."),
        (NoRoute, "....xx.x...."),
        (Dropped, "....xx.x...."),
        (Unprobed, ".xxxxxxxxxxx"),
        (SwitchedOff, "..........x."),
    ];
    assert_table(&rows, |lost, shown| {
        let mut loss = loss(lost);
        loss.follow_cause(&site(), &[&showing(shown)]);
        loss.cause() == shown
    });
}

#[test]
fn loss_keeps_its_cause_until_half_of_its_members_show_another_and_none_its_own() {
    let cases = [
        (Dropped, vec![showing(Refused), showing(Unexplained)], Refused),
        (Dropped, vec![showing(Refused), showing(Unexplained), showing(Unexplained)], Dropped),
        (Dropped, vec![showing(Refused), showing(Refused), showing(Dropped)], Dropped),
        (Unprobed, vec![showing(Refused), showing(Unprobed)], Unprobed),
        (Unprobed, vec![showing(Refused), edited(Unprobed, &[NOT_EXPECTED])], Refused),
        (Unprobed, vec![edited(SwitchedOff, &[NOT_EXPECTED])], Unprobed),
    ];
    for (case, (before, members, after)) in cases.into_iter().enumerate() {
        let mut loss = loss(before);
        loss.follow_cause(&site(), &Vec::from_iter(&members));
        assert_eq!(loss.cause(), after, "{case}");
    }
}

#[test]
fn loss_by_a_rejected_login_takes_the_latest_reason() {
    let mut loss = loss(LoginRejected);
    loss.reason = "unknown user".into();
    loss.follow_cause(&site(), &[&showing(LoginRejected)]);
    assert_eq!(loss.reason, "wrong password");
}

#[test]
fn loss_says_no_more_than_all_its_members_show() {
    for (before, shown, after, answers_ping) in [
        (Credentials, Credentials, Credentials, false),
        (Credentials, IgnoresSnmp, IgnoresSnmp, false),
        (Credentials, SwitchedOff, Credentials, true),
        (CutOff, Unexplained, Dropped, false),
        (OffOrUnreachable, Unexplained, Unexplained, false),
        (Unprobed, Unprobed, Unprobed, true),
        (Dropped, Unprobed, Unprobed, true),
    ] {
        let mut loss = loss(before);
        loss.answers_ping = true;
        loss.limit_claims(&[&showing(shown)]);
        assert_eq!((loss.cause(), loss.answers_ping), (after, answers_ping), "{before:?} {shown:?}");
    }
}
