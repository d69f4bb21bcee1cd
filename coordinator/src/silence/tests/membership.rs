//! Tables of a loss's cause against a printer's: who joins, who leaves, and when the loss takes another cause.

use super::super::cause::Cause::{self, *};
use super::fixture::{loss, showing, site};

/// The columns of each table.
const PRINTERS: [Cause; 11] = [
    LoginRejected,
    Credentials,
    IgnoresSnmp,
    SnmpOff,
    Refused,
    NoRoute,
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
fn printer_that_fell_silent_with_a_loss_joins_it_by_its_cause() {
    let rows = [
        (LoginRejected, "xx......x.."),
        (IgnoresSnmp, ".xx.....x.."),
        (SnmpOff, "...x....x.."),
        (Refused, "....x.xxx.."),
        (NoRoute, ".....xxxx.."),
        (Dropped, "......xxx.."),
        (Unprobed, "......xxx.."),
        (SwitchedOff, ".........x."),
    ];
    assert_table(&rows, |lost, shown| loss(lost).fits(&site(), &showing(shown), true, true));
}

#[test]
fn member_leaves_when_a_probe_rules_the_cause_out() {
    let rows = [
        (LoginRejected, "..........."),
        (IgnoresSnmp, "...x.....x."),
        (SnmpOff, ".........x."),
        (Refused, ".xxx.....x."),
        (NoRoute, ".xxx.....x."),
        (Dropped, ".xxx.....x."),
        (Unprobed, "..........."),
        (SwitchedOff, ".xxxxxx...."),
    ];
    assert_table(&rows, |lost, shown| loss(lost).is_ruled_out(&site(), &showing(shown)));
}

#[test]
fn loss_takes_the_cause_of_its_members_if_it_is_the_same_incident() {
    let rows = [
        (LoginRejected, "x.........."),
        (IgnoresSnmp, ".xx........"),
        (SnmpOff, "...x......."),
        (Refused, "....xxx...."),
        (NoRoute, "....xxx...."),
        (Dropped, "....xxx...."),
        (Unprobed, ".xxxxxxxxxx"),
        (SwitchedOff, ".........x."),
    ];
    assert_table(&rows, |lost, shown| {
        let mut loss = loss(lost);
        loss.follow_cause(&site(), &[&showing(shown)]);
        loss.cause() == shown
    });
}
