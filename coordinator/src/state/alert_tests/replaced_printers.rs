//! Tests of which printer succeeds another, and of the alerts of the replaced one.

use quire_proto::reading::Condition;
use quire_proto::store::Enroll;

use super::*;
use crate::store::silent_count::AnsweringPrinters;
use crate::version::{VERSION_16, VERSION_17, VERSION_18};

const HOUR: u64 = 3_600_000;

/// A site with a Web Admin. A printer is named by a number, which is also the host of its first address.
struct Site {
    state: StateFixture,
    seq: u64,
    now_ms: u64,
}

impl Site {
    /// One sweep has just found the printers 10 to 12.
    fn swept() -> Site {
        let mut site = Site { state: StateFixture::new(), seq: 0, now_ms: HOUR };
        site.state.edit_meta(|meta| meta.upstream = Some(Enroll::default()));
        site.read_all(&[10, 11, 12]);
        site
    }

    /// The same, after their next reads.
    fn new() -> Site {
        let mut site = Site::swept();
        site.now_ms += HOUR;
        site.read_all(&[10, 11, 12]);
        site
    }

    fn record(&mut self, host: u8, observation: Observation) {
        self.record_at(format!("10.0.0.{host}:161"), observation);
    }

    fn record_at(&mut self, address: String, observation: Observation) {
        self.seq += 1;
        self.now_ms += 1_000;

        let observation = Observation { seq: self.seq, at_ms: self.now_ms, address, ..observation };
        self.state.apply_at(self.now_ms, record_command(1, &[observation]));
    }

    fn read_at(&mut self, printer: u8, host: u8) {
        self.record(host, read(0, printer, &[]));
    }

    fn read_all(&mut self, printers: &[u8]) {
        printers.iter().for_each(|printer| self.read_at(*printer, *printer));
    }

    /// Reads a printer that requests service and is low on toner.
    fn read_faulty(&mut self, printer: u8, host: u8) {
        let mut observation = read(0, printer, &[Some(7)]);
        let Some(What::Reading(stored)) = &mut observation.what else { panic!("no reading") };
        let mut reading = convert::decode(stored).unwrap();
        reading.supplies[0].state = SupplyState::Low;
        reading.conditions = vec![Condition::ServiceRequested];
        *stored = convert::encode(&reading);

        self.record(host, observation);
    }

    fn device(&self, printer: u8) -> DeviceRow {
        self.state.devices().into_iter().find(|row| number_of(row) == printer).unwrap()
    }

    /// Each replaced printer with its successor.
    fn successors(&self) -> Vec<(u8, u8)> {
        let devices = self.state.devices();
        let pair = |old: &DeviceRow| {
            let new = devices.iter().find(|new| new.id == old.replaced_by)?;
            Some((number_of(old), number_of(new)))
        };
        BTreeSet::from_iter(devices.iter().filter_map(pair)).into_iter().collect()
    }

    /// The successor and the time in the latest news of a printer for the Web Admin.
    fn announced(&self, printer: u8) -> (String, u64) {
        let id = self.device(printer).id;
        let mut all = self.state.outbox().into_iter().filter_map(|entry| entry.news);
        let news = all.rfind(|news| news.device == id).unwrap();
        (news.replaced_by, news.replaced_at_ms)
    }

    fn answering(&self) -> [u64; 3] {
        let printers = AnsweringPrinters::read(&self.state.tables).unwrap();
        [printers.answering, printers.expected, printers.replaced]
    }

    /// Evaluates the built-in rules, and one of the site about devices without an address.
    fn open_alerts(&mut self) -> BTreeSet<String> {
        let text = "[[alert]]\nname = 'unknown'\nwhen = 'status == \"unknown\"'\nnotify = []";
        let rules = alert::rules_in_force(&Settings::parse(text).unwrap());
        self.state.evaluate_and_apply(self.now_ms, &rules);

        let alerts = self.state.alerts().into_iter();
        alerts.filter(|row| row.open && !row.device.is_empty()).map(|row| row.rule).collect()
    }
}

fn number_of(device: &DeviceRow) -> u8 {
    let facts = convert::facts_of(&device.reading).unwrap();
    facts.serial.as_ref().unwrap().strip_prefix("CNB100").unwrap().parse().unwrap()
}

#[test]
fn all_alerts_of_a_replaced_printer_end_and_return_if_it_is_read_elsewhere() {
    let mut site = Site::new();
    let faults = BTreeSet::from(["low toner", "service needed"].map(str::to_owned));
    site.read_faulty(10, 10);
    assert_eq!(site.open_alerts(), faults);

    site.read_at(50, 10);
    assert_eq!(site.open_alerts(), BTreeSet::new());
    let alerts = site.state.alerts();
    let reasons = Vec::from_iter(alerts.iter().filter(|row| !row.device.is_empty()).map(|row| &row.why));
    assert_eq!(reasons, ["the printer was replaced"; 2]);
    assert_eq!(site.state.pending_alert_updates().iter().filter(|(_, is_open)| !is_open).count(), 2);

    site.read_faulty(10, 30);
    assert_eq!(site.open_alerts(), faults);
}

#[test]
fn new_printer_that_first_has_a_dhcp_address_succeeds_the_one_whose_address_it_gets() {
    let mut site = Site::new();
    site.read_all(&[50, 11, 12, 50]);
    site.read_at(50, 10);

    assert_eq!((site.successors(), site.answering()), (vec![(10, 50)], [3, 3, 1]));
    assert_eq!(site.announced(10), (site.device(50).id, site.now_ms));
    let events = rows::events_of(&site.state.tables, &site.device(10).id).unwrap();
    assert_eq!(events.values().filter(|event| event.kind == "replaced").count(), 1);
}

#[test]
fn printer_that_works_beside_the_old_one_for_up_to_a_week_succeeds_it() {
    for (version, hours, expected) in
        [(VERSION_18, 5, vec![(10, 50)]), (VERSION_18, 8 * 24, vec![]), (VERSION_17, 5, vec![])]
    {
        let mut site = Site::new();
        site.state.edit_meta(|meta| meta.cluster_version = version);
        site.read_at(50, 50);
        site.now_ms += hours * HOUR;
        site.read_all(&[10, 11, 12, 50]);

        site.read_at(50, 10);
        assert_eq!(site.successors(), expected, "version {version}, after {hours} hours");
    }
}

#[test]
fn printer_that_works_beside_the_old_one_succeeds_it_only_if_a_later_search_found_it() {
    // The range in which it was found, and how long after the old one.
    for (third, later_ms, succeeds) in [(0, 0, false), (0, 60_000, true), (1, 60_000, false), (1, HOUR, true)]
    {
        let mut site = Site::swept();
        site.now_ms += later_ms;
        let unit = format!("hq:10.0.{third}.0/24");
        site.record_at(format!("10.0.{third}.50:161"), Observation { unit, ..read(0, 50, &[]) });

        site.now_ms += HOUR;
        site.read_all(&[10, 11, 12]);
        site.read_at(50, 10);
        assert_eq!(site.successors(), Vec::from_iter(succeeds.then_some((10, 50))), "{third} {later_ms}");
    }
}

#[test]
fn old_printer_that_gets_the_new_ones_address_is_neither_replaced_nor_a_successor() {
    for moves in [[(50, 10), (10, 50)], [(10, 50), (50, 10)]] {
        let mut site = Site::new();
        site.read_all(&[50, 10, 50]);

        moves.into_iter().for_each(|(printer, host)| site.read_at(printer, host));
        assert_eq!(site.successors(), [], "{moves:?}");
    }
}

#[test]
fn printer_with_one_reading_is_succeeded_by_one_of_a_later_sweep_or_after_a_missed_read() {
    let mut site = Site::swept();
    let what = Some(What::Silence(Silence { device: site.device(10).id }));
    site.record(10, Observation { what, ..read(0, 10, &[]) });
    site.read_at(50, 50);
    site.read_at(50, 10);

    site.now_ms += 60_000;
    site.read_at(51, 51);
    site.read_at(51, 11);
    assert_eq!(site.successors(), [(10, 50), (11, 51)]);
}

#[test]
fn printers_that_swap_addresses_never_succeed_each_other() {
    for moves in [[(11, 10), (10, 11)], [(10, 11), (11, 10)]] {
        for mut site in [Site::swept(), Site::new()] {
            for (printer, host) in moves {
                site.read_at(printer, host);
                assert_eq!(site.successors(), [], "{moves:?}");
            }
        }
    }
}

#[test]
fn printer_with_two_addresses_and_printers_behind_one_have_no_successor() {
    let mut site = Site::new();
    let reads = [(10, 20), (10, 10), (10, 20), (10, 11), (11, 11), (12, 11), (10, 11), (11, 11), (12, 11)];

    for (printer, host) in reads {
        site.read_at(printer, host);
        assert_eq!(site.successors(), [], "{printer} at {host}");
    }
}

#[test]
fn new_printers_that_pass_through_one_dhcp_address_each_succeed_their_own_old_one() {
    let mut site = Site::new();
    site.read_at(50, 200);
    site.read_at(51, 200);

    site.read_at(51, 11);
    assert_eq!((site.successors(), site.announced(50)), (vec![(11, 51)], (String::new(), 0)));

    site.read_at(50, 10);
    assert_eq!((site.successors(), site.answering()), (vec![(10, 50), (11, 51)], [3, 3, 2]));
}

#[test]
fn successor_that_gets_another_silent_printers_address_after_a_week_replaces_no_second_one() {
    let mut site = Site::new();
    site.read_at(50, 10);
    site.now_ms += 8 * rows::DAY_MS;
    site.read_at(50, 11);

    assert_eq!(site.successors(), [(10, 50)]);
}

#[test]
fn replaced_printers_keep_the_former_rules_before_cluster_version_17() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.cluster_version = VERSION_16);
    site.read_at(10, 10);
    site.read_at(50, 10);
    site.read_at(51, 51);
    site.read_at(51, 11);

    assert_eq!((site.successors(), site.device(50).replaces), (vec![(10, 50)], String::new()));
}
