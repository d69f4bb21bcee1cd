//! Tests that each month keeps its pages through merges, splits and undos.

use quire_proto::store::Upgrade;

use super::controllers::{AgentSite, TestAgent};
use super::*;
use crate::version::{VERSION_13, VERSION_14};

/// It prints 240 pages a day.
const OLD: TestAgent = TestAgent {
    vendor: "HP",
    model: "LaserJet",
    descr: "HP LaserJet",
    serial: "CNB1001",
    card: Some(1),
    host: 1,
    start: 100_000,
    per_hour: 10,
};
/// It prints 24 pages a day.
const OTHER: TestAgent =
    TestAgent { serial: "CNB1002", card: Some(2), host: 2, start: 500, per_hour: 1, ..OLD };
/// Another network card of [`OLD`].
const SECOND_CARD: TestAgent = TestAgent { card: Some(3), host: 3, ..OLD };

/// Reads the agents on each of these days of 1970. February begins on day 31, and March on day 59.
fn read(site: &mut AgentSite, agents: &[TestAgent], days: std::ops::Range<u64>) {
    for day in days {
        agents.iter().for_each(|agent| site.read(*agent, 24 * day));
    }
}

/// The pages of all devices in January, February and March.
fn sums(site: &AgentSite) -> [u64; 3] {
    let mut sums = [0; 3];
    for pages in site.state.devices().iter().flat_map(|device| &device.months) {
        sums[pages.month as usize - 197_001] += pages.total;
    }
    sums
}

/// Merges the only two devices, and returns the decision's number.
fn merge(site: &mut AgentSite) -> u64 {
    let ids: Vec<String> = site.state.devices().into_iter().map(|row| row.id).collect();
    let [into, from] = &ids[..] else { panic!("{ids:?}") };
    site.state.apply_ok(decide(Decide::Merge(Merge { into: into.clone(), from: from.clone() })));
    site.state.index
}

/// Splits the only device at the agent's card, and returns the decision's number.
fn split(site: &mut AgentSite, agent: TestAgent) -> u64 {
    let evidence = vec![format!("00:50:aa:31:c7:{:02x}", agent.card.unwrap())];
    site.state.apply_ok(decide(Decide::Split(Split { device: site.only_device().id, evidence })));
    site.state.index
}

fn undo(site: &mut AgentSite, number: u64) {
    site.state.apply_ok(decide(Decide::Undo(number)));
}

#[test]
fn merge_with_a_successor_keeps_each_months_pages_and_so_does_its_undo() {
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[OLD], 0..41);
    read(&mut site, &[OTHER], 41..62);
    let before = [30 * 240, 10 * 240 + 17 * 24, 3 * 24];
    assert_eq!(sums(&site), before);

    let number = merge(&mut site);
    assert_eq!(sums(&site), before);

    read(&mut site, &[OTHER], 62..64);
    undo(&mut site, number);
    assert_eq!(sums(&site), [before[0], before[1], 5 * 24]);
}

/// The last one's totals lie within those of [`OLD`], but never at the same time.
#[test]
fn merge_of_two_printers_that_worked_side_by_side_keeps_each_months_pages() {
    for start in [500, 900_000, 105_000] {
        let other = TestAgent { start, ..OTHER };
        let mut site = AgentSite::at_version(VERSION_14);
        read(&mut site, &[OLD, other], 0..62);

        let number = merge(&mut site);
        assert_eq!(sums(&site), [30 * 264, 28 * 264, 3 * 264], "from {start}");

        read(&mut site, &[OLD, other], 62..66);
        undo(&mut site, number);
        assert_eq!(sums(&site), [30 * 264, 28 * 264, 7 * 264], "from {start}");
    }
}

#[test]
fn pages_that_two_ids_of_one_counter_showed_count_once_while_they_are_merged() {
    let same_counter = TestAgent { start: OLD.start, per_hour: OLD.per_hour, ..OTHER };
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[OLD], 0..40);
    read(&mut site, &[OLD, same_counter], 40..62);
    let apart = sums(&site);

    let number = merge(&mut site);
    assert_eq!(sums(&site), [30 * 240, 28 * 240, 3 * 240]);

    undo(&mut site, number);
    assert_eq!(sums(&site), apart);
}

#[test]
fn merge_of_a_press_with_its_controller_counts_the_months_of_one_of_them() {
    let engine = TestAgent { vendor: "Konica Minolta", model: "AccurioPrint C4065", descr: "", ..OLD };
    let fiery =
        TestAgent { vendor: "EFI", model: "Fiery PRO80 80C-KM", descr: "Fiery PRO80 80C-KM", ..OTHER };
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[fiery], 0..31);
    read(&mut site, &[fiery, engine], 31..62);

    merge(&mut site);
    assert_eq!(sums(&site), [30 * 24, 27 * 240, 3 * 240]);
}

#[test]
fn split_of_two_consecutive_cards_keeps_each_months_pages_and_so_does_its_undo() {
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[OLD], 0..41);
    read(&mut site, &[SECOND_CARD], 41..51);

    let number = split(&mut site, SECOND_CARD);
    assert_eq!(sums(&site), [30 * 240, 20 * 240, 0]);
    let split_off = site.state.devices().into_iter().find(|row| row.address == "10.0.0.3:161").unwrap();
    assert_eq!(Vec::from_iter(split_off.months.iter().map(|pages| pages.total)), [9 * 240]);

    read(&mut site, &[SECOND_CARD], 51..62);
    undo(&mut site, number);
    assert_eq!(sums(&site), [30 * 240, 28 * 240, 3 * 240]);
}

#[test]
fn undone_merge_gives_a_device_with_two_cards_its_months_back() {
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[OLD, OTHER], 0..20);
    read(&mut site, &[SECOND_CARD, OTHER], 20..41);

    let number = merge(&mut site);
    read(&mut site, &[SECOND_CARD, OTHER], 41..62);
    undo(&mut site, number);
    assert_eq!(sums(&site), [30 * 264, 28 * 264, 3 * 264]);
}

#[test]
fn printer_that_shows_anothers_serial_inherits_none_of_its_months() {
    let mut site = AgentSite::at_version(VERSION_14);
    read(&mut site, &[OLD], 0..41);
    read(&mut site, &[TestAgent { serial: OLD.serial, ..OTHER }, OLD], 41..62);

    assert_eq!(site.state.devices().len(), 2);
    assert_eq!(sums(&site), [30 * 240, 28 * 240 + 17 * 24, 3 * 264]);
}

#[test]
fn upgrade_restores_the_months_that_an_earlier_merge_erased() {
    let mut site = AgentSite::at_version(VERSION_13);
    read(&mut site, &[OLD], 0..31);
    read(&mut site, &[OTHER], 31..62);
    let before = sums(&site);

    let number = merge(&mut site);
    assert_eq!(sums(&site), [0, before[1], before[2]], "as release 0.6.0 applies it");

    site.state.apply_ok(Kind::Upgrade(Upgrade { version: VERSION_14 }));
    assert_eq!(sums(&site), before);

    undo(&mut site, number);
    assert_eq!(sums(&site), before);
}

#[test]
fn split_keeps_the_months_from_before_the_upgrade() {
    let mut site = AgentSite::at_version(VERSION_13);
    read(&mut site, &[OLD], 0..41);
    read(&mut site, &[SECOND_CARD], 41..51);
    site.state.apply_ok(Kind::Upgrade(Upgrade { version: VERSION_14 }));
    read(&mut site, &[SECOND_CARD], 51..62);

    split(&mut site, SECOND_CARD);
    assert_eq!(sums(&site), [30 * 240, 28 * 240, 3 * 240]);
}
