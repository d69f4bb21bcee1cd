//! Tests of a site that loses printers or replaces them: its counts, its doubts and its alerts. `state/tests/life.rs` compares
//! the mails of whole sites with a ledger.

mod causes;

use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::store::{Grant, RangeDiagnosis, RecordDiagnoses, Refusal, RetireDevice, UnitRow};

use super::*;
use crate::doubts::SiteCoverage;
use crate::silence::address::{NeighbourEvidence, NodeEvidence};
use crate::silence::batch::TargetEvidence;
use crate::silence::cause::Cause;
use crate::silence::losses;
use crate::silence::probes::DiagnosisRound;
use crate::silence::site::SiteSilence;
use crate::store::alert_keys::NETWORKS;
use crate::store::silent_count::AnsweringPrinters;
use crate::version::{VERSION_15, VERSION_16, VERSION_17};

const HOUR: u64 = 3_600_000;
/// A Monday, 09:00 UTC.
const START: u64 = 20_822 * rows::DAY_MS + 9 * HOUR;
const ALL: std::ops::Range<u8> = 10..16;

/// A range with six printers.
struct Site {
    state: StateFixture,
    settings: Settings,
    seq: u64,
    now: u64,
}

impl Site {
    fn new() -> Site {
        // The site's own `printer silent` opens at once.
        let text = "[[alert]]\nname = 'printer silent'\nwhen = 'device.silent_for > 1s'\nnotify = []";
        let mut site =
            Site { state: StateFixture::new(), settings: Settings::parse(text).unwrap(), seq: 0, now: START };
        site.read(ALL);
        site
    }

    fn apply(&mut self, command: Kind) {
        self.now += 1;
        self.state.apply_ok_at(self.now, command);
    }

    fn record(&mut self, observation: Observation) {
        self.seq += 1;
        let observation = Observation { seq: self.seq, at_ms: self.now, ..observation };
        self.apply(record_command(1, &[observation]));
    }

    fn read(&mut self, hosts: std::ops::Range<u8>) {
        hosts.for_each(|host| self.record(read(0, host, &[])));
    }

    /// Runs one round of probes that all get `got`, and returns the addresses.
    fn probe(&mut self, got: &AddressEvidence) -> Vec<std::net::IpAddr> {
        self.probe_each(|_| got.clone())
    }

    /// `got` gives the evidence for an address's last octet.
    fn probe_each(&mut self, got: impl Fn(u8) -> AddressEvidence) -> Vec<std::net::IpAddr> {
        let site = SiteSilence::read(&self.state.tables, &self.settings, Millis(self.now)).unwrap();
        let round =
            DiagnosisRound::plan(&self.state.tables, &site, &[].into()).unwrap().pop().unwrap_or_default();

        let evidence = round.targets.iter().map(|target| {
            let std::net::IpAddr::V4(ip) = target.ip else { unreachable!() };
            let nodes =
                vec![NodeEvidence { node: "n1".into(), evidence: Ok(got(ip.octets()[3])), hears_icmp: true }];
            TargetEvidence {
                nodes,
                neighbours: NeighbourEvidence { has_live_host: true, ..NeighbourEvidence::default() },
            }
        });
        let probes = round.judge(&Vec::from_iter(evidence), Millis(self.now));

        self.apply(Kind::RecordDiagnoses(RecordDiagnoses {
            claim: self.state.claim,
            probes,
            ..RecordDiagnoses::default()
        }));
        round.targets.iter().map(|target| target.ip).collect()
    }

    /// An hour later, the printers miss a read and its retry, and their probes get `got`.
    fn miss_next_read(&mut self, hosts: std::ops::Range<u8>, got: &AddressEvidence) {
        self.now += HOUR + 60_000;
        self.miss(hosts.clone());
        self.miss(hosts);
        (0..6).for_each(|_| drop(self.probe(got)));
    }

    fn review(&mut self) {
        let site = SiteSilence::read(&self.state.tables, &self.settings, Millis(self.now)).unwrap();
        if let Some(changes) = losses::review(&site) {
            self.apply(Kind::RecordDiagnoses(RecordDiagnoses { claim: self.state.claim, ..changes }));
        }
    }

    fn open_alerts(&mut self) -> Vec<AlertRow> {
        self.review();

        let settings = self.settings.clone().into();
        let subjects = self.state.device_subjects().chain([NETWORKS.to_owned()]);
        let changes = self.state.alert_changes(&settings, subjects, &mut AlertDebouncer::default(), self.now);

        self.state.propose(self.now, changes);
        self.state.alerts().into_iter().filter(|row| row.open).collect()
    }

    fn only_alert(&mut self) -> AlertRow {
        let open = self.open_alerts();
        let [alert] = &open[..] else { panic!("{open:?}") };
        alert.clone()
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
        let printers = AnsweringPrinters::read(&self.state.tables).unwrap();
        [printers.answering, printers.expected, printers.replaced]
    }

    /// Reads the printer with the serial number of `own_host` at another address.
    fn read_at(&mut self, own_host: u8, host: u8) {
        self.record(Observation { address: format!("10.0.0.{host}:161"), ..read(0, own_host, &[]) });
    }
}

fn ignores_snmp() -> AddressEvidence {
    AddressEvidence { answers_ping: true, answers_other_port: true, ..AddressEvidence::default() }
}

fn reply(reply: Reply) -> AddressEvidence {
    AddressEvidence { reply: reply.into(), ..AddressEvidence::default() }
}

#[test]
fn rotated_community_is_one_alert_from_the_second_missed_read_until_the_printers_are_read() {
    let mut site = Site::new();
    site.miss_next_read(ALL, &ignores_snmp());
    site.age();
    assert!(
        site.open_rules().is_empty(),
        "a retry confirms nothing, and `printer silent` waits for the probes"
    );

    site.miss_next_read(ALL, &ignores_snmp());
    let alert = site.only_alert();
    assert!(alert.rule == "printers lost" && alert.upstream, "{alert:?}");
    let text = "6 printers in 10.0.0.0/24 (network 10.0.0.0/24 in zone hq) answer ping, but no longer SNMP. Was their community";
    assert!(alert.what.starts_with(text), "{}", alert.what);
    assert_eq!(alert.title, "6 printers in 10.0.0.0/24 in zone hq");
    assert_eq!((site.doubts(), site.answering()), (vec!["Printers lost".to_owned()], [0, 6, 0]));

    (0..4).for_each(|_| site.miss_next_read(ALL, &reply(Reply::NoHost)));
    assert_eq!(site.only_alert(), alert, "a night changes nothing");

    site.read(10..12);
    let shrunk = site.only_alert();
    assert!(shrunk.what.starts_with("4 printers in") && shrunk.serial == alert.serial, "{shrunk:?}");

    site.read(ALL);
    assert!(site.open_rules().is_empty() && site.doubts().is_empty());
    let cleared = site.state.alerts().remove(0);
    assert_eq!((cleared.what, cleared.why.as_str()), (alert.what, "all 6 answer again"));
    assert_eq!(
        (site.answering(), site.state.unit().diagnosis, site.state.unit().silent),
        ([6, 6, 0], None, None)
    );
}

#[test]
fn printer_whose_probe_got_no_error_is_counted_with_its_neighbours_that_are_switched_off() {
    let mut site = Site::new();
    site.now += HOUR;
    (0..2).for_each(|_| site.miss(ALL));
    assert_eq!(
        site.probe_each(|host| reply(if host == 15 { Reply::Nothing } else { Reply::NoHost })).len(),
        6
    );
    site.review();

    let diagnosis = site.state.unit().diagnosis.unwrap();
    assert_eq!((diagnosis.cause(), diagnosis.missed), (Cause::SwitchedOff, 6));
}

#[test]
fn loss_that_doubles_is_notified_once_more_when_it_has_stopped_growing() {
    let mut site = Site::new();
    site.read(16..36);
    (0..2).for_each(|_| site.miss_next_read(10..14, &ignores_snmp()));
    let first = site.only_alert();

    site.miss_next_read(10..36, &ignores_snmp());
    let grown = site.only_alert();
    assert!(grown.what.starts_with("26 printers in") && grown.serial == first.serial, "{grown:?}");

    for _ in 0..3 {
        site.miss_next_read(10..36, &ignores_snmp());
        let again = site.only_alert();
        assert_eq!((&again.id, again.repeats), (&first.id, 1));
    }
}

#[test]
fn printers_that_are_switched_off_keep_their_own_alerts_and_are_a_doubt_only_if_all_are() {
    let mut site = Site::new();
    site.miss_next_read(10..14, &reply(Reply::NoHost));
    assert!(site.open_rules().is_empty() && site.doubts().is_empty());

    site.miss_next_read(ALL, &reply(Reply::NoHost));
    site.age();
    assert_eq!(
        (site.open_rules(), site.doubts()),
        (vec!["printer silent".to_owned(); 6], vec!["Printers silent".to_owned()])
    );
}

#[test]
fn printer_that_is_unplugged_beside_a_loss_gets_its_own_alert() {
    let mut site = Site::new();
    (0..2).for_each(|_| site.miss_next_read(10..13, &ignores_snmp()));
    site.only_alert();

    site.miss_next_read(13..14, &reply(Reply::NoHost));
    site.age();
    site.read(14..16);
    let open = site.open_alerts();
    assert_eq!(site.open_rules(), ["printer silent", "printers lost"]);
    assert!(open[0].device == site.device(13).id && open[1].what.starts_with("3 printers in"), "{open:?}");
}

#[test]
fn loss_in_a_pause_is_a_doubt_at_once_and_an_alert_without_a_cause_within_a_day() {
    let mut site = Site::new();
    site.settings.discovery.paused = true;
    site.miss_next_read(10..14, &ignores_snmp());
    assert_eq!((site.open_rules().len(), site.doubts()), (0, vec!["Printers silent".to_owned()]));
    assert!(site.probe(&ignores_snmp()).is_empty());

    (0..18).for_each(|_| site.miss_next_read(10..14, &ignores_snmp()));
    let alert = site.only_alert();
    assert!(alert.what.contains("No probe has found the cause yet"), "{}", alert.what);

    site.settings.discovery.paused = false;
    site.miss_next_read(10..14, &ignores_snmp());
    let explained = site.only_alert();
    assert!(
        explained.what.contains("Was their community changed?") && explained.serial == alert.serial,
        "{explained:?}"
    );
}

#[test]
fn silent_printers_are_probed_only_in_the_search_hours_of_their_network() {
    let mut site = Site::new();
    let network = site.device(10).unit.parse::<quire_proto::id::UnitId>().unwrap().prefix().unwrap();
    let text = format!("discovery.segments = [{{ prefix = '{network}', search_hours = '12:00-13:00' }}]");
    site.settings.discovery = Settings::parse(&text).unwrap().discovery;
    let is_probed = |site: &Site| site.device(10).silence.is_some_and(|silence| silence.probe.is_some());

    // The reads are at about 10:00, 11:00 and 12:00.
    (0..2).for_each(|_| site.miss_next_read(10..14, &ignores_snmp()));
    assert!(!is_probed(&site) && site.open_rules().iter().all(|rule| rule != "printers lost"));

    site.miss_next_read(10..14, &ignores_snmp());
    assert!(is_probed(&site));
}

#[test]
fn phones_at_the_addresses_of_printers_that_were_off_and_a_short_loss_of_the_route_are_no_loss() {
    for later in [Reply::ClosedPort, Reply::NoRoute] {
        let mut site = Site::new();
        site.miss_next_read(ALL, &reply(Reply::NoHost));
        for _ in 0..8 {
            site.miss_next_read(ALL, &reply(later));
            assert!(site.open_rules().is_empty(), "{later:?}");
        }
    }
}

#[test]
fn deep_sleep_costs_one_alert_and_a_mended_community_is_no_habit() {
    let ping = AddressEvidence { answers_ping: true, ..AddressEvidence::default() };
    for (credential, second_time) in [(0, 0), (2, 1)] {
        let mut site = Site::new();
        (0..2).for_each(|_| site.miss_next_read(ALL, &ping));
        site.only_alert();
        ALL.for_each(|host| site.record(Observation { credential, ..read(0, host, &[]) }));
        assert!(site.open_alerts().is_empty());

        site.now += 6 * HOUR;
        (0..3).for_each(|_| site.miss_next_read(ALL, &ping));
        assert_eq!(site.open_alerts().len(), second_time);
    }
}

#[test]
fn rotated_password_is_one_login_alert_and_no_other_cause() {
    let mut site = Site::new();
    let refusal = Refusal {
        reason: "user meter: wrong authentication password".into(),
        in_read: true,
        ..Refusal::default()
    };
    ALL.for_each(|host| {
        site.record(Observation { what: Some(What::Refusal(refusal.clone())), ..read(0, host, &[]) })
    });
    (0..2).for_each(|_| site.miss_next_read(ALL, &AddressEvidence::default()));

    let alert = site.only_alert();
    assert!(
        alert.rule == "login rejected" && alert.what.contains("wrong authentication password"),
        "{alert:?}"
    );
    assert_eq!(
        (alert.title.as_str(), site.doubts()),
        ("6 printers in 10.0.0.0/24 in zone hq", vec!["Login rejected".to_owned()])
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

/// Adds networks with one printer each, and returns a reading of each.
fn add_branches(site: &mut Site, count: u8) -> Vec<Observation> {
    let prefix = |branch: u8| format!("10.1.{branch}.0/24");
    let grant = |branch: u8| Grant {
        unit: format!("hq:{}", prefix(branch)),
        node: 1,
        zone: "hq".into(),
        prefix: prefix(branch),
        segment: prefix(branch),
        ..Grant::default()
    };
    site.apply(Kind::Plan(Plan {
        claim: site.state.claim,
        grants: (0..count).map(grant).collect(),
        drop_units: vec![],
    }));

    let epoch = site.state.index;
    let at_branch = |branch: u8| Observation {
        unit: grant(branch).unit,
        epoch,
        address: format!("10.1.{branch}.10:161"),
        ..read(0, 20 + branch, &[])
    };
    let readings = Vec::from_iter((0..count).map(at_branch));
    readings.iter().for_each(|reading| site.record(reading.clone()));
    readings
}

/// Adds branches with one printer each, which all miss two reads.
fn lose_branches(site: &mut Site, count: u8, got: &AddressEvidence) {
    let readings = add_branches(site, count);
    let ids = Vec::from_iter((0..count).map(|branch| site.device(20 + branch).id));

    for _ in 0..2 {
        site.now += HOUR;
        for (reading, id) in readings.iter().zip(&ids).flat_map(|missing| [missing; 2]) {
            site.record(Observation {
                what: Some(What::Silence(Silence { device: id.clone() })),
                ..reading.clone()
            });
        }
        assert_eq!(site.probe(got).len(), usize::from(count));
    }
}

#[test]
fn branches_with_one_printer_each_are_probed_in_one_round_and_are_one_alert() {
    let mut site = Site::new();
    lose_branches(&mut site, 200, &ignores_snmp());

    let alert = site.only_alert();
    let text = "200 printers in 10.1.0.0/24, 10.1.1.0/24, 10.1.2.0/24, 10.1.3.0/24, 10.1.4.0/24 and 195 more ranges answer ping";
    assert!(alert.what.starts_with(text), "{}", alert.what);
    assert_eq!(alert.title, "200 printers in 200 networks");
}

#[test]
fn hidden_branches_are_neither_named_nor_counted_for_the_web_admin() {
    let mut site = Site::new();
    site.settings.discovery.hide = vec!["10.1.0.0/22".parse().unwrap()];
    site.state.edit_meta(|meta| meta.hide = vec!["10.1.0.0/22".into()]);
    lose_branches(&mut site, 10, &ignores_snmp());

    let open = site.open_alerts();
    let titles = Vec::from_iter(open.iter().map(|alert| (alert.title.as_str(), alert.hidden)));
    assert_eq!(titles, [("6 printers in 6 networks", false), ("4 printers in 4 networks", true)]);
    assert!(
        open[0].what.starts_with("6 printers in 10.1.4.0/24")
            && site.state.pending_alert_updates().len() == 1
    );
}

#[test]
fn range_that_stays_off_gets_one_probe_in_each_read_interval_and_none_outside_the_hours() {
    let mut site = Site::new();
    site.miss_next_read(ALL, &reply(Reply::NoHost));

    for (hours, probes) in [("always", 1), ("Sun 07:00-08:00", 0)] {
        site.settings = Settings::parse(&format!("[metering]\nhours = '{hours}'")).unwrap();
        site.now += HOUR + 60_000;
        site.miss(ALL);
        assert_eq!([(); 2].map(|()| site.probe(&reply(Reply::NoHost)).len()), [probes, 0]);
    }
}

#[test]
fn open_loss_of_the_previous_release_keeps_its_alert_through_the_upgrade() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.cluster_version = VERSION_16);
    site.miss(ALL);
    site.miss(ALL);

    let diagnosis = RangeDiagnosis {
        cause: Cause::IgnoresSnmp.into(),
        at_ms: site.now,
        missed: 6,
        ..RangeDiagnosis::default()
    };
    let row = UnitRow { diagnosis: Some(diagnosis), ..site.state.unit() };
    site.state.tables.change(|tables| tables.put(Table::Units, UNIT.as_bytes(), &row));
    let subject = "network/hq:10.0.0.0/24/ignores-snmp".to_owned();
    let raise = AlertChange {
        rule: "printers lost".into(),
        subject,
        raised: true,
        upstream: true,
        ..AlertChange::default()
    };
    site.state.propose(site.now, vec![raise]);
    site.age();
    let before = site.state.alerts().remove(0);

    site.state.edit_meta(|meta| meta.cluster_version = VERSION_17);
    site.state.tables.change(|tables| crate::migrate::losses::create(tables, site.now)).unwrap();
    for _ in 0..3 {
        let after = site.only_alert();
        assert!(
            after.id == before.id && after.serial == before.serial && after.what.starts_with("6 printers"),
            "{after:?}"
        );
        site.miss_next_read(ALL, &ignores_snmp());
    }

    site.read(ALL);
    assert!(site.open_alerts().is_empty());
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

    site.apply(Kind::RetireDevice(RetireDevice { all_replaced: true, ..RetireDevice::default() }));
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
    site.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));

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
    site.state.tables.change(crate::store::silent_count::recount).unwrap();
    site.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));

    assert_eq!((site.device(10).replaced_by, site.answering()), (site.device(50).id, [3, 6, 1]));
    assert_eq!(site.state.unit().silent.unwrap().offline, 3);
}

#[test]
fn excluded_printer_raises_no_alert_and_is_not_expected() {
    let mut site = Site::new();
    site.state.edit_meta(|meta| meta.exclude = vec!["10.0.0.10/32".to_owned()]);
    site.apply(Kind::Claim(Claim { node: 1, renews: site.state.claim, ..Claim::default() }));
    site.age();
    site.read(11..16);

    assert_eq!((site.open_rules().len(), site.answering()), (0, [5, 5, 0]));
}
