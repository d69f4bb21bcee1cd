//! Tests of habits, and of a batch's evidence. `state/alert_tests/lost_printers.rs` follows silent printers to their alerts.

mod fixture;
mod membership;

use std::net::IpAddr;

use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::id::Millis;
use quire_proto::store::{AddressOutcome, DeviceRow, UnitRow};

use super::address::NodeEvidence;
use super::batch::{ControlAddresses, DiagnosisTarget, ProbeBatch};
use super::habit::{self, HOUR_MS, Habit, WeekHours};
use crate::discovery::sweep_result::UnitOutcomes;
use crate::settings::Settings;
use crate::store::rows::DAY_MS;

/// An hour of a day, counted from a Monday.
fn at(day: u64, hour: u64) -> u64 {
    (20_822 + day) * DAY_MS + hour * HOUR_MS
}

/// A printer that was first seen on day 0, with absences from one hour of one day to another.
fn printer(absences: impl IntoIterator<Item = (u64, u64)>) -> DeviceRow {
    let mut device = DeviceRow { first_seen_ms: at(0, 9), ..DeviceRow::default() };
    for (from_ms, to_ms) in absences {
        habit::remember(&mut device.absences, from_ms..to_ms, 0);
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
fn row_keeps_ten_nights_and_the_weekends_of_six_weeks() {
    assert_eq!(printer(office_absences(52)).absences.len(), 10 + 7);
}

fn target() -> DiagnosisTarget {
    let prefix = "10.0.0.0/24".to_owned();
    let mut outcomes = UnitOutcomes::default();
    (1..255).for_each(|host| outcomes.set([10, 0, 0, host].into(), AddressOutcome::Silent, ""));

    let last_sweep = Some(outcomes.encode(prefix.parse().unwrap()));
    let row = UnitRow { segment: prefix.clone(), prefix, last_sweep, ..UnitRow::default() };
    let controls = ControlAddresses::of(&row, |_| true);
    DiagnosisTarget { ip: [10, 0, 0, 10].into(), unit: String::new(), nodes: Vec::new(), controls }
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
    assert_eq!(explain(&AddressEvidence::default(), &refusal), (vec![1, 254, 253, 252], refusal.clone()));
    assert_eq!(explain(&refusal, &refusal).0, [0; 0]);
}
