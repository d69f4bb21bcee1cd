//! Tests of a site that loses printers or replaces them: its counts, its doubts and its alerts.

use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::store::range_diagnosis::Cause;
use quire_proto::store::{
    DiagnosedRange, RangeDiagnosis, RecordDiagnoses, RetireDevice, SilentCounts, UnitRow,
};

use super::*;
use crate::doubts::SiteCoverage;
use crate::silence::address::{NeighbourEvidence, NodeEvidence};
use crate::silence::range::{self, RangeProbes};
use crate::store::alert_keys::NETWORKS;
use crate::store::silent_count::AnsweringPrinters;
use crate::version::{VERSION_15, VERSION_16};

const HOUR: u64 = 3_600_000;
const ALL: std::ops::Range<u8> = 10..16;

/// A range with six printers.
struct Site {
    state: StateFixture,
    rules: Vec<AlertRule>,
    seq: u64,
}

impl Site {
    fn new() -> Site {
        // The site's own `printer silent` opens at once.
        let text = "[[alert]]\nname = 'printer silent'\nwhen = 'device.silent_for > 1s'\nnotify = []";
        let rules = alert::rules_in_force(&Settings::parse(text).unwrap(), VERSION_16);

        let mut site = Site { state: StateFixture::new(), rules, seq: 0 };
        site.read(ALL);
        site
    }

    fn record(&mut self, observation: Observation) {
        self.seq += 1;
        self.state.record(1, &[Observation { seq: self.seq, at_ms: 10_000 + self.seq, ..observation }]);
    }

    fn read(&mut self, hosts: std::ops::Range<u8>) {
        hosts.for_each(|host| self.record(read(0, host, &[])));
    }

    fn device(&self, host: u8) -> DeviceRow {
        let serial = format!("CNB100{host}");
        let has_serial =
            |row: &DeviceRow| convert::facts_of(&row.reading).unwrap().serial.as_ref() == Some(&serial);
        self.state.devices().into_iter().find(has_serial).unwrap()
    }

    fn miss(&mut self, hosts: std::ops::Range<u8>) {
        for host in hosts {
            let what = Some(What::Silence(Silence { device: self.device(host).id }));
            self.record(Observation { what, ..read(0, host, &[]) });
        }
    }

    /// Makes every printer's latest reading an hour old.
    fn age(&mut self) {
        for device in self.state.devices() {
            let aged = DeviceRow { served_before_ms: HOUR, ..device };
            self.state.tables.change(|tables| tables.put(Table::Devices, aged.id.as_bytes(), &aged));
        }
    }

    fn diagnose(&mut self, got: &AddressEvidence) {
        let row = self.state.unit();
        let meta = rows::meta(&self.state.tables).unwrap();
        let mut silent =
            range::silent_printers(&self.state.tables, &meta, &Settings::default(), &row).unwrap();
        silent.iter_mut().for_each(|printer| printer.is_read_by_community = true);

        let evidence = NodeEvidence { node: "n1".into(), evidence: Ok(got.clone()), hears_icmp: true };
        let probes = RangeProbes {
            row: &row,
            silent: &silent,
            sample: range::sample(&silent).into_iter().map(|printer| (printer, evidence.clone())).collect(),
            neighbours: NeighbourEvidence { has_live_host: true, ..NeighbourEvidence::default() },
            read_every_ms: HOUR,
            now: Millis(20_000),
        };

        let ranges = vec![DiagnosedRange { unit: UNIT.into(), diagnosis: Some(probes.judge()) }];
        self.state.apply_ok(Kind::RecordDiagnoses(RecordDiagnoses { claim: self.state.claim, ranges }));
    }

    fn open_alerts(&mut self) -> Vec<AlertRow> {
        let evaluator = RuleEvaluator::new(&self.rules, &self.state.tables).unwrap();
        let devices = self.state.devices().into_iter().map(|row| format!("device/{}", row.id));
        let results =
            devices.chain([NETWORKS.to_owned()]).flat_map(|subject| evaluator.evaluate(&subject).unwrap());
        let mut debouncer = AlertDebouncer::default();
        let changes = results.filter_map(|result| debouncer.handle_result(result, Millis(20_000))).collect();

        self.state.propose(20_000, changes);
        self.state.alerts().into_iter().filter(|row| row.open).collect()
    }

    fn open_rules(&mut self) -> Vec<String> {
        self.open_alerts().into_iter().map(|row| row.rule).collect()
    }

    fn doubts(&self) -> Vec<String> {
        let settings = Settings::default();
        let coverage =
            SiteCoverage::assess(&self.state.tables, &settings, &[self.state.unit()], &[]).unwrap();
        coverage.doubts.iter().map(|doubt| doubt.reported(&settings.discovery).heading).collect()
    }

    fn answering(&self) -> [u64; 3] {
        let printers = AnsweringPrinters::read(&self.state.tables).unwrap().unwrap();
        [printers.answering, printers.expected, printers.replaced]
    }

    /// Reads the printer with the serial number of `own_host` at another address.
    fn read_at(&mut self, own_host: u8, host: u8) {
        self.record(Observation { address: format!("10.0.0.{host}:161"), ..read(0, own_host, &[]) });
    }
}

fn ping() -> AddressEvidence {
    AddressEvidence { answers_ping: true, ..AddressEvidence::default() }
}

fn absent() -> AddressEvidence {
    AddressEvidence { reply: Reply::NoHost.into(), ..AddressEvidence::default() }
}

#[test]
fn rotated_community_is_one_alert_from_the_second_missed_read_until_the_printers_are_read() {
    let mut site = Site::new();
    site.miss(ALL);
    site.age();
    assert!(site.open_rules().is_empty(), "`printer silent` waits for the diagnosis");

    site.diagnose(&ping());
    assert!(site.open_rules().is_empty() && site.doubts().is_empty(), "one miss is no loss");

    site.miss(ALL);
    let [alert] = &site.open_alerts()[..] else { panic!("{:?}", site.state.alerts()) };
    assert!(alert.rule == "printers lost" && alert.upstream, "{alert:?}");
    let text = "6 printers in 10.0.0.0/24 (network 10.0.0.0/24 in zone hq) answer ping, but no longer SNMP. Was their community";
    assert!(alert.what.starts_with(text), "{}", alert.what);
    assert_eq!((site.doubts(), site.answering()), (vec!["Printers lost".to_owned()], [0, 6, 0]));

    site.diagnose(&absent());
    assert_eq!(site.open_alerts(), std::slice::from_ref(alert), "a night changes nothing");

    site.read(ALL);
    assert!(site.open_rules().is_empty() && site.doubts().is_empty());
    assert_eq!(
        (site.answering(), site.state.unit().diagnosis, site.state.unit().silent),
        ([6, 6, 0], None, None)
    );
}

#[test]
fn printers_that_are_switched_off_keep_their_own_alerts_and_are_a_doubt_only_if_all_are() {
    let mut site = Site::new();
    site.miss(10..14);
    site.miss(10..14);
    site.diagnose(&absent());
    assert!(site.open_rules().is_empty() && site.doubts().is_empty());

    site.miss(ALL);
    site.miss(ALL);
    site.age();
    assert_eq!(
        (site.open_rules(), site.doubts()),
        (vec!["printer silent".to_owned(); 6], vec!["Printers silent".to_owned()])
    );
}

#[test]
fn lifted_firewall_rule_ends_its_doubt_with_the_first_read_and_gets_a_sweep() {
    let mut site = Site::new();
    site.miss(ALL);
    site.miss(ALL);
    let mut row = site.state.unit();
    let report = quire_proto::router_report::RouterReport {
        router: [10, 9, 0, 1].into(),
        reason: quire_proto::router_report::RouterReason::Prohibited,
    };
    let searched = [("10.0.0.0/24".parse().unwrap(), Some(report))].into();
    row.router_reports = crate::discovery::router_reports::changes(&row, &searched).unwrap().entries;
    site.state.tables.change(|tables| tables.put(Table::Units, UNIT.as_bytes(), &row));
    site.state.edit_meta(|meta| meta.claim_renewed_at_ms = 30_000);
    assert_eq!(site.doubts().len(), 1);

    site.read(10..11);
    assert_eq!((site.doubts().len(), site.state.unit().asked_at_ms), (0, 30_000));
}

#[test]
fn storm_of_a_thousand_networks_is_one_alert_and_a_later_outage_raises_it_again() {
    let mut site = Site::new();
    let put = |site: &mut Site, number: u32, answered_after_ms: Option<u64>| {
        let prefix = format!("10.{}.{}.0/24", 1 + number / 256, number % 256);
        let found = |answered_after_ms| RangeDiagnosis {
            cause: Cause::NoRoute.into(),
            router: "10.9.0.1".into(),
            answered_after_ms,
            ..RangeDiagnosis::default()
        };
        let row = UnitRow {
            unit: format!("any:{prefix}"),
            zone: "any".into(),
            segment: prefix.clone(),
            prefix,
            node: 1,
            devices: 4,
            silent: Some(SilentCounts { missed: 4, offline: 4, ..SilentCounts::default() }),
            diagnosis: answered_after_ms.map(found),
            ..UnitRow::default()
        };
        site.state.tables.change(|tables| tables.put(Table::Units, row.unit.as_bytes(), &row));
    };

    (0..1_000).for_each(|number| put(&mut site, number, (number < 5).then_some(1)));
    let first = site.open_alerts();
    assert!(first.len() == 1 && first[0].what.starts_with("20 printers in 10.1.0.0/24, "), "{first:?}");

    (5..1_000).for_each(|number| put(&mut site, number, Some(1)));
    assert_eq!(site.open_alerts(), first);

    put(&mut site, 1_000, Some(HOUR));
    assert!(site.open_alerts().is_empty());
    let again = site.open_alerts();
    assert!(again[0].what.contains("998 more ranges") && again[0].raises == 2, "{again:?}");
}

#[test]
fn replaced_printer_names_its_successor_raises_nothing_and_continues_elsewhere() {
    let mut site = Site::new();
    site.read_at(50, 10);
    site.read_at(51, 11);
    site.age();
    site.read(12..16);
    site.read_at(50, 10);
    site.read_at(51, 11);

    let old = site.device(10);
    assert_eq!((&old.replaced_by, old.replaced_at_ms), (&site.device(50).id, site.device(50).first_seen_ms));
    assert_eq!((site.open_rules().len(), site.answering()), (0, [6, 6, 2]));

    site.state.apply_ok(Kind::RetireDevice(RetireDevice { all_replaced: true, ..RetireDevice::default() }));
    assert_eq!((site.answering(), rows::meta(&site.state.tables).unwrap().expired), ([6, 6, 0], 2));

    site.read_at(10, 30);
    let moved = site.device(10);
    assert_eq!((moved.id, moved.replaced_by, moved.expired_at_ms), (old.id, String::new(), 0));
    assert_eq!(site.answering(), [7, 7, 0]);
}

#[test]
fn printer_that_loses_its_address_to_a_known_one_is_not_replaced() {
    let mut site = Site::new();
    site.read_at(11, 10);
    site.state.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));

    assert_eq!((site.device(10).replaced_at_ms, site.answering()), (0, [5, 6, 0]));
}

#[test]
fn upgrade_counts_the_silent_printers_and_finds_earlier_successors() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.cluster_version = VERSION_15);
    site.miss(12..15);
    site.miss(12..15);
    site.read_at(50, 10);
    assert_eq!((site.state.unit().silent, site.device(10).replaced_at_ms), (None, 0));

    site.state.edit_meta(|meta| meta.cluster_version = VERSION_16);
    site.state.tables.change(|tables| crate::store::silent_count::after_upgrade(tables, VERSION_15)).unwrap();
    site.state.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));

    assert_eq!((site.device(10).replaced_by, site.answering()), (site.device(50).id, [3, 6, 1]));
    assert_eq!(site.state.unit().silent.unwrap().offline, 3);
}

#[test]
fn excluded_printer_raises_no_alert_and_is_not_expected() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.exclude = vec!["10.0.0.10/32".to_owned()]);
    site.state.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));
    site.age();
    site.read(11..16);

    assert_eq!((site.open_rules().len(), site.answering()), (0, [5, 5, 0]));
}
