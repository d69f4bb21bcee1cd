//! Tests of habits, and of a batch's evidence. `state/alert_tests/lost_printers.rs` follows silent printers to their alerts.

mod fixture;
mod membership;
mod review;
mod rounds;

use std::net::IpAddr;

use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::Millis;
use quire_proto::store::{AddressOutcome, DeviceRow, UnitRow};

use super::address::{NodeEvidence, SilenceCause};
use super::batch::{ControlAddresses, DiagnosisTarget, ProbeBatch};
use super::habit::{self, HOUR_MS, Habit, WeekHours};
use crate::discovery::sweep_result::UnitOutcomes;
use crate::settings::Settings;
use crate::store::rows::DAY_MS;
use crate::version::VERSION_18;

/// An hour of a day, counted from a Monday.
fn at(day: u64, hour: u64) -> u64 {
    (20_822 + day) * DAY_MS + hour * HOUR_MS
}

/// A printer that was first seen on day 0, with absences from one hour of one day to another.
fn printer(absences: impl IntoIterator<Item = (u64, u64)>) -> DeviceRow {
    let mut device = DeviceRow { first_seen_ms: at(0, 9), ..DeviceRow::default() };
    for (from_ms, to_ms) in absences {
        habit::remember(&mut device.absences, from_ms..to_ms, 0, VERSION_18);
    }
    device
}

/// The nights and weekends of an office.
fn office_absences(weeks: u64) -> impl Iterator<Item = (u64, u64)> {
    let working_days = (0..7 * weeks).filter(|day| day % 7 < 5);
    working_days.map(|day| (at(day, 18), at(if day % 7 == 4 { day + 3 } else { day + 1 }, 8)))
}

fn missed_days(device: &DeviceRow, hours: &str, from_ms: u64, to_ms: u64) -> f64 {
    let settings = Settings::parse(&format!("[metering]\nhours = '{hours}'")).unwrap();
    let unread = WeekHours::outside(&settings.metering.hours, Millis(to_ms));
    Habit::of(device, from_ms, &unread).overdue(from_ms..to_ms).days()
}

#[test]
fn printer_is_overdue_only_in_the_hours_in_which_it_used_to_answer() {
    let office = printer(office_absences(2));
    for (from_ms, to_ms, days) in [
        (at(14, 18), at(15, 9), 0.0),
        (at(18, 17), at(21, 9), 0.0),
        (at(14, 18), at(15, 13), 0.5),
        (at(17, 18), at(22, 18), 3.0),
    ] {
        assert_eq!(missed_days(&office, "always", from_ms, to_ms), days);
    }

    assert_eq!(missed_days(&printer([]), "always", at(18, 12), at(21, 12)), 3.0);
    assert_eq!(missed_days(&printer([]), "Mon-Fri 08:00-16:00", at(18, 12), at(21, 12)), 1.0);
}

#[test]
fn nights_are_known_after_the_first_one_or_after_a_week_without_any() {
    let unread = WeekHours::outside(&Settings::default().metering.hours, Millis(at(8, 0)));
    let knows = |device: &DeviceRow, day| {
        Habit::of(device, at(day, 12), &unread).knows_nights(at(day, 12), device.first_seen_ms)
    };

    assert_eq!([6, 7].map(|day| knows(&printer([]), day)), [false, true]);
    assert!(knows(&printer(office_absences(1).take(1)), 1));
}

#[test]
fn first_weekend_is_not_suspect_and_one_old_night_is_no_habit() {
    let unread = WeekHours::outside(&Settings::default().metering.hours, Millis(at(14, 0)));
    let suspect_days = |saturday| {
        let habit = Habit::of(&printer([]), at(saturday, 0), &unread);
        habit.unexplained_days(at(saturday, 0)..at(saturday + 1, 0), at(0, 9))
    };
    assert_eq!([5, 12].map(suspect_days), [0.0, 1.0]);

    let once = printer([(at(0, 18), at(1, 8)), (at(1, 12), at(1, 13))]);
    assert_eq!(once.absences.len(), 1);
    assert_eq!([2, 9].map(|day| missed_days(&once, "always", at(day, 18), at(day + 1, 6))), [0.0, 0.5]);
}

#[test]
fn holiday_and_a_single_outage_are_no_habit() {
    let others = [(at(15, 18), at(17, 8)), (at(17, 9), at(17, 16))];
    let office = printer(office_absences(2).chain(others));
    assert_eq!(missed_days(&office, "always", at(22, 18), at(23, 18)), 1.0);
}

#[test]
fn printer_that_is_away_more_often_than_not_is_overdue_after_three_weeks() {
    let rarely_used = printer([(at(0, 15), at(6, 9))]);
    assert_eq!([26, 27].map(|day| missed_days(&rarely_used, "always", at(6, 15), at(day, 15))), [0.0, 3.0]);
}

#[test]
fn closure_neither_teaches_nor_erases_a_habit() {
    // The last Friday, the first Monday, and the days that are missed in the week after.
    for (weeks, friday, monday) in [(1, 11, 56), (1, 11, 28), (0, 4, 70)] {
        let before = office_absences(weeks + 1).filter(|(from_ms, _)| *from_ms < at(friday, 0));
        let school =
            printer(before.chain([(at(friday, 18), at(monday, 8)), (at(monday, 18), at(monday + 1, 8))]));
        assert_eq!(missed_days(&school, "always", at(monday + 1, 18), at(monday + 2, 18)), 1.0, "{monday}");
        assert_eq!(school.absences.len() as u64, 5 * weeks + 6);
    }

    let rarely_used = printer([(at(0, 15), at(6, 9)), (at(6, 15), at(56, 9))]);
    assert_eq!(missed_days(&rarely_used, "always", at(56, 15), at(66, 15)), 0.0);
}

#[test]
fn silence_of_months_counts_every_working_day() {
    let settings = Settings::default();
    let unread = WeekHours::outside(&settings.metering.hours, Millis(at(84, 18)));
    let overdue =
        Habit::of(&printer(office_absences(2)), at(14, 18), &unread).overdue(at(14, 18)..at(84, 12));
    assert_eq!(
        (overdue.days(), overdue.since_ms, overdue.latest_since_ms),
        (49.375, Some(at(15, 9)), at(84, 9))
    );
}

#[test]
fn weekend_between_daily_reads_is_a_habit() {
    let weekends = (0..3).map(|week| (at(7 * week + 4, 19), at(7 * week + 8, 5)));
    assert_eq!(missed_days(&printer(weekends), "always", at(25, 19), at(28, 5)), 0.0);
}

#[test]
fn row_keeps_ten_nights_and_the_weekends_of_six_weeks() {
    assert_eq!(printer(office_absences(52)).absences.len(), 10 + 7);
}

fn target() -> DiagnosisTarget {
    let prefix = "10.0.0.0/24".to_owned();
    let mut outcomes = UnitOutcomes::default();
    (1..255).for_each(|host| outcomes.set([10, 0, 0, host].into(), AddressOutcome::Silent, ""));
    outcomes.set([10, 0, 0, 20].into(), AddressOutcome::Printer, "");

    let last_sweep = Some(outcomes.encode(prefix.parse().unwrap()));
    let row = UnitRow { segment: prefix.clone(), prefix, last_sweep, ..UnitRow::default() };
    let controls = ControlAddresses::of(&row, |_| true);
    DiagnosisTarget {
        ip: [10, 0, 0, 10].into(),
        unit: String::new(),
        nodes: Vec::new(),
        controls,
        is_quick: false,
    }
}

/// The last octets of the controls, and the target's evidence after them.
fn explain(got: &AddressEvidence, from_controls: &AddressEvidence) -> (Vec<u8>, AddressEvidence) {
    let nodes = |got: &AddressEvidence| {
        vec![NodeEvidence { node: "n1".into(), evidence: Ok(got.clone()), hears_icmp: true }]
    };
    let targets = [target()];
    let batch = ProbeBatch::new(&targets, vec![nodes(got)]);

    let host = |control: &DiagnosisTarget| match control.ip {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(_) => unreachable!(),
    };
    let hosts = Vec::from_iter(batch.controls().iter().map(host));
    let mut evidence = batch.finish(&vec![nodes(from_controls); hosts.len()]);
    (hosts, evidence.remove(0).nodes.remove(0).evidence.unwrap())
}

#[test]
fn ping_proves_nothing_where_free_addresses_answer_it_too() {
    let ping = AddressEvidence { answers_ping: true, ..AddressEvidence::default() };
    let nothing = AddressEvidence::default();

    assert_eq!(explain(&ping, &nothing), (vec![253, 252], ping.clone()));
    assert_eq!(explain(&ping, &ping), (vec![253, 252], nothing));
}

#[test]
fn refusal_at_another_address_explains_a_silent_one() {
    let refusal = AddressEvidence { reply: Reply::Prohibited.into(), ..AddressEvidence::default() };
    assert_eq!(explain(&AddressEvidence::default(), &refusal), (vec![1, 254, 20, 253, 252], refusal.clone()));
    assert_eq!(explain(&refusal, &refusal).0, [0; 0]);
}

fn nodes_with(reply: Reply) -> Vec<NodeEvidence> {
    let is_host_unreachable = reply == Reply::NoRoute;
    let evidence =
        Ok(AddressEvidence { reply: reply.into(), is_host_unreachable, ..AddressEvidence::default() });
    vec![NodeEvidence { node: "n1".into(), evidence, hears_icmp: true }]
}

#[test]
fn description_tells_a_prompt_host_unreachable_from_a_late_one_and_from_a_missing_route() {
    for (reply, is_host_unreachable, expected) in [
        (Reply::NoHost, true, "host unreachable, from a router"),
        (Reply::NoRoute, true, "host unreachable at once, from a router"),
        (Reply::NoRoute, false, "no route at a router"),
    ] {
        let evidence =
            Ok(AddressEvidence { reply: reply.into(), is_host_unreachable, ..AddressEvidence::default() });
        assert_eq!(NodeEvidence { node: "n1".into(), evidence, hears_icmp: true }.describe(), expected);
    }
}

#[test]
fn range_gets_only_the_controls_that_can_explain_its_replies() {
    // The quick and the slow controls.
    let cases: [(&[Reply], bool, [usize; 2]); 9] = [
        (&[Reply::Nothing], false, [4, 1]),
        (&[Reply::Nothing], true, [0, 0]),
        (&[Reply::Nothing, Reply::Prohibited], true, [5, 0]),
        (&[Reply::NoHost], true, [3, 0]),
        (&[Reply::NoHost, Reply::Nothing], false, [3, 0]),
        (&[Reply::NoHost, Reply::ClosedPort], true, [0, 0]),
        (&[Reply::NoRoute], true, [2, 0]),
        (&[Reply::NoRoute, Reply::ClosedPort], true, [0, 0]),
        (&[Reply::Engine], false, [0, 0]),
    ];
    for (replies, is_quick, expected) in cases {
        let targets = vec![DiagnosisTarget { is_quick, ..target() }; replies.len()];
        let batch = ProbeBatch::new(&targets, replies.iter().copied().map(nodes_with).collect());
        let count = |is_quick| batch.controls().iter().filter(|control| control.is_quick == is_quick).count();
        assert_eq!([true, false].map(count), expected, "{replies:?}");
    }
}

#[test]
fn prompt_host_unreachable_is_no_missing_route_if_a_host_behind_the_gateway_answers_or_is_absent() {
    for (other, reply, expected) in [
        (1, Reply::ClosedPort, SilenceCause::NoRoute),
        (20, Reply::ClosedPort, SilenceCause::Absent),
        (253, Reply::NoHost, SilenceCause::Absent),
    ] {
        let targets = [target(), DiagnosisTarget { ip: [10, 0, 0, other].into(), ..target() }];
        let batch = ProbeBatch::new(&targets, vec![nodes_with(Reply::NoRoute), nodes_with(reply)]);
        let got = batch.finish(&[]).remove(0);
        assert_eq!(SilenceCause::of(&got.nodes, got.neighbours), Some(expected));
    }
}
