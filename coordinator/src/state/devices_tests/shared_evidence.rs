//! Tests of machines of different models that show the same serial number or MAC address.

use quire_proto::store::Upgrade;

use super::controllers::{AgentSite, TestAgent, used};
use super::*;
use crate::version::{VERSION_9, VERSION_10};

const SERIAL: &str = "E71833C4J372261";

/// A printer that prints 10 pages an hour. It has its own host address, and a total far from those of the others.
fn printer(model: &'static str, serial: &'static str, card: Option<u8>, host: u8) -> TestAgent {
    let start = 10_000 * u64::from(host);
    TestAgent { vendor: "Brother", model, descr: "", serial, card, host, start, per_hour: 10 }
}

/// Three models for each way of sharing evidence.
fn fleets() -> [[TestAgent; 3]; 4] {
    let fleet = |serials: [&'static str; 3], card| {
        let [one, two, three] = serials;
        [
            printer("DCP-9020CDW", one, card, 1),
            printer("HL-2270DW", two, card, 2),
            printer("DCP-J132W", three, card, 3),
        ]
    };
    [
        fleet([""; 3], Some(1)),
        fleet([SERIAL, "", ""], Some(1)),
        fleet([SERIAL; 3], None),
        fleet([SERIAL; 3], Some(1)),
    ]
}

/// The address and the usage of each device.
fn usage(site: &AgentSite) -> Vec<(String, u64)> {
    let mut all: Vec<_> =
        site.state.devices().into_iter().map(|row| (row.address, used(&row.meters))).collect();
    all.sort();
    all
}

fn each_used(pages: [u64; 3]) -> Vec<(String, u64)> {
    (1..).zip(pages).map(|(host, pages)| (format!("10.0.0.{host}:161"), pages)).collect()
}

#[test]
fn different_models_sharing_a_serial_or_mac_are_separate_devices_in_any_order() {
    for fleet in fleets() {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut site = AgentSite::at_version(VERSION_10);
            for hour in [0, 1, 5] {
                site.read_all(&order.map(|n| (fleet[n], hour)));
                assert_eq!(usage(&site), each_used([10 * hour; 3]), "{fleet:?} {order:?}");
            }
            assert_eq!(events(&site.state), []);
        }
    }
}

#[test]
fn different_models_sharing_a_serial_or_mac_are_split_when_the_first_answers_again() {
    for [one, two, three] in fleets() {
        let mut site = AgentSite::at_version(VERSION_10);
        site.read_all(&[(one, 0), (two, 2), (three, 4)]);
        let id = site.only_device().id;

        site.read_all(&[(one, 6), (two, 7), (three, 8)]);
        assert_eq!(usage(&site), each_used([60, 50, 40]), "{one:?}");
        assert!(site.state.devices().iter().any(|row| row.id == id && row.address == "10.0.0.1:161"));
    }
}

#[test]
fn reading_without_a_model_goes_to_the_device_at_its_address() {
    let [[one, two, three], ..] = fleets();
    let mut site = AgentSite::at_version(VERSION_10);
    site.read_all(&[(one, 0), (two, 0), (three, 0), (TestAgent { model: "", ..two }, 1), (two, 2)]);
    assert_eq!(usage(&site), each_used([0, 20, 0]));
}

#[test]
fn renamed_and_moved_device_stays_one_device() {
    for [before, ..] in fleets() {
        let renamed = TestAgent { model: "Colour 9020", ..before };
        let moved = TestAgent { host: 7, ..renamed };
        let moved_again = TestAgent { host: 8, ..renamed };

        for second in [(renamed, 0), (moved, 1)] {
            let mut site = AgentSite::at_version(VERSION_10);
            site.read_all(&[(before, 0), second, (moved, 2), (moved_again, 3), (moved_again, 4)]);
            assert_eq!(usage(&site), [("10.0.0.8:161".to_owned(), 40)], "{before:?}");
        }
    }
}

#[test]
fn two_model_names_with_one_serial_and_one_counter_are_one_device() {
    let wired = printer("DCP-9020CDW", SERIAL, None, 1);
    let other = TestAgent { model: "Colour 9020", host: 2, ..wired };
    let mut site = AgentSite::at_version(VERSION_10);
    site.read_all(&[(wired, 0), (other, 0), (wired, 20), (other, 40), (wired, 60)]);
    assert_eq!(used(&site.only_device().meters), 600);
}

#[test]
fn different_models_merged_as_one_device_by_version_9_are_split_after_the_upgrade() {
    let [fleet, ..] = fleets();
    let mut site = AgentSite::at_version(VERSION_9);
    site.read_all(&fleet.map(|printer| (printer, 0)));
    let id = site.only_device().id;

    site.state.apply_ok(Kind::Upgrade(Upgrade { version: VERSION_10 }));
    site.read_all(&fleet.map(|printer| (printer, 1)));

    let devices = site.state.devices();
    assert_eq!(devices.len(), 3);
    assert!(devices.iter().any(|row| row.id == id && row.address == "10.0.0.3:161"), "{devices:?}");
}
