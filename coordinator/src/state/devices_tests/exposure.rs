//! Tests of the exposure report's findings and events, from readings.

use quire_proto::id::Millis;
use quire_proto::reading::Via;
use quire_proto::store::{CheckedDevice, ExposureCheck, NoteExposure, RecordExposureChecks, WebPort};

use super::*;
use crate::settings::Settings;
use crate::store::rows::DAY_MS;

/// A site that reads its printers on given days.
struct ExposedSite {
    state: StateFixture,
    seq: u64,
    now_ms: u64,
}

impl ExposedSite {
    fn new() -> Self {
        ExposedSite { state: StateFixture::new(), seq: 0, now_ms: 0 }
    }

    fn read(&mut self, day: u64, host: u8, total: u64, change: impl FnOnce(&mut Reading, &mut Observation)) {
        let sighting = at(24 * day, Some(host), Some(host), host, total);
        self.seq += 1;
        self.now_ms = sighting.at_ms;
        let mut read = reading(&sighting);
        let mut seen = observation(self.seq, &sighting);
        change(&mut read, &mut seen);
        seen.what = Some(What::Reading(convert::encode(&read)));

        let observations = vec![prost::Message::encode_to_vec(&seen).into()];
        self.state.apply_at(self.now_ms, Kind::Record(quire_proto::store::Record { node: 2, observations }));
    }

    /// Each finding with its detail and its number of devices.
    fn findings(&self, is_included: impl Fn(&DeviceRow) -> bool) -> Vec<String> {
        let now = Millis(self.now_ms);
        let report =
            crate::exposure::evaluate(&self.state.tables, &Settings::default(), now, is_included).unwrap();
        report.groups.iter().map(|it| format!("{} {}: {}", it.devices.len(), it.finding, it.detail)).collect()
    }

    /// Commits the changes twice, as a leader may after a timeout. Returns all events of findings.
    fn commit_changes(&mut self) -> Vec<String> {
        let changes = crate::exposure::changes(&self.state.tables, &Settings::default(), Millis(self.now_ms));
        let note = NoteExposure { claim: self.state.claim, changes: changes.unwrap() };
        for _ in 0..2 {
            self.state.apply_at(self.now_ms, Kind::NoteExposure(note.clone()));
        }

        let all: Vec<EventRow> = self.state.tables.all(Table::Events, &[]).unwrap();
        let of_findings = all.iter().filter(|event| event.kind.starts_with("exposure-"));
        of_findings.map(|event| format!("{} {}", event.kind, event.field)).collect()
    }
}

#[test]
fn snmp_findings_flag_the_default_community_and_v1_v2c_but_not_v3() {
    let mut site = ExposedSite::new();
    for (host, via, credential) in [(1, Via::SnmpV2c, 1), (2, Via::SnmpV1, 7), (3, Via::SnmpV3, 8)] {
        site.read(0, host, 100, |read, seen| {
            read.via = vec![via];
            seen.credential = credential;
        });
    }

    assert_eq!(
        site.findings(|_| true),
        [
            "1 snmp-public: Read by SNMP v2c",
            "1 snmp-v1-v2c: Read by SNMP v1",
            "1 snmp-v1-v2c: Read by SNMP v2c"
        ]
    );
}

#[test]
fn printer_is_idle_after_90_days_of_readings_without_a_page() {
    let mut site = ExposedSite::new();
    for (day, total) in [(0, 100), (10, 150), (99, 150)] {
        site.read(day, 1, total, |_, _| ());
    }

    site.now_ms += 30 * DAY_MS;
    assert!(site.commit_changes().is_empty(), "time without readings does not count");

    site.read(100, 1, 150, |_, _| ());
    assert_eq!(site.findings(|_| true), ["1 idle: No pages since 1970-01-11"]);
    assert_eq!(site.commit_changes(), ["exposure-opened idle"]);

    site.read(101, 1, 151, |_, _| ());
    assert_eq!(site.commit_changes(), ["exposure-opened idle", "exposure-closed idle"]);
}

#[test]
fn firmware_exposure_finding_needs_a_majority_among_the_included_devices() {
    let mut site = ExposedSite::new();
    let mut add = |host: u8, firmware: &str| {
        site.read(0, host, 100, |read, _| read.facts.firmware = Some(firmware.to_owned()));
        site.findings(|_| true)
    };

    assert!(add(1, "A1").is_empty() && add(2, "B2").is_empty());
    assert_eq!(add(3, "B2"), ["1 firmware-differs: Has A1, and most have B2"]);
    assert!(add(4, "A1").is_empty(), "two against two");
    assert_eq!(add(5, "A1"), ["2 firmware-differs: Has B2, and most have A1"]);
    assert!(site.findings(|device| device.address != "10.0.0.5:161").is_empty());
}

#[test]
fn web_port_exposure_finding_stays_until_a_read_shows_otherwise() {
    let mut site = ExposedSite::new();
    let plain = WebPort { port: 80, plain: true, ..WebPort::default() };
    let secure = WebPort { port: 443, valid_until_ms: Some(2 * DAY_MS), ..WebPort::default() };

    site.read(0, 1, 100, |_, seen| seen.web_ports = vec![secure, plain]);
    site.read(1, 1, 100, |_, _| ());
    assert_eq!(site.findings(|_| true), ["1 no-tls: Port 80 answers plain HTTP"]);

    site.read(3, 1, 100, |_, seen| seen.web_ports = vec![WebPort { port: 80, ..WebPort::default() }]);
    assert_eq!(
        site.findings(|_| true),
        ["1 expired-certificate: Port 443 has a certificate that expired on 1970-01-03"]
    );

    let silent = WebPort { port: 443, ..WebPort::default() };
    site.read(70, 1, 101, |_, seen| seen.web_ports = vec![silent.clone()]);
    assert_eq!(site.findings(|_| true).len(), 1, "neither time nor a failed handshake is evidence");

    site.read(71, 1, 102, |_, seen| seen.web_ports = vec![WebPort { without_tls: true, ..silent }]);
    assert!(site.findings(|_| true).is_empty());
}

#[test]
fn snmp_community_exposure_finding_is_closed_only_by_a_conclusive_check() {
    let mut site = ExposedSite::new();
    site.read(0, 1, 100, |read, seen| {
        read.via = vec![Via::SnmpV2c];
        seen.credential = 1;
    });
    site.commit_changes();
    site.read(1, 1, 101, |read, seen| {
        read.via = vec![Via::SnmpV3];
        seen.credential = 8;
    });

    let device = site.state.tables.all::<DeviceRow>(Table::Devices, &[]).unwrap().remove(0);
    let mut check = |conclusive: bool, ports: &[u32]| {
        let closed = |port: &u32| WebPort { port: *port, without_tls: true, ..WebPort::default() };
        let checked = CheckedDevice {
            device: device.id.clone(),
            address: device.address.clone(),
            check: Some(ExposureCheck { conclusive, ..ExposureCheck::default() }),
            web_ports: ports.iter().map(closed).collect(),
        };
        site.state.apply_at(
            site.now_ms,
            Kind::RecordExposureChecks(RecordExposureChecks { devices: vec![checked] }),
        );

        let report =
            crate::exposure::evaluate(&site.state.tables, &Settings::default(), Millis(0), |_| true).unwrap();
        (report.groups.len(), report.unchecked.into_iter().map(|group| group.detail).collect::<String>())
    };

    assert_eq!(check(false, &[80]), (2, "Not checked: TLS and web pages on port 443, 8080".to_owned()));
    assert_eq!(check(true, &[443, 8080]), (0, String::new()));
}

#[test]
fn pages_count_in_the_month_of_their_reading() {
    let mut site = ExposedSite::new();
    for (day, total) in [(0, 1_000), (20, 1_100), (30, 1_150), (31, 1_170), (70, 1_170)] {
        site.read(day, 1, total, |_, _| ());
    }

    let device = site.state.tables.all::<DeviceRow>(Table::Devices, &[]).unwrap().remove(0);
    let months: Vec<(u32, u64)> = device.months.iter().map(|pages| (pages.month, pages.total)).collect();
    assert_eq!(months, [(197_001, 150), (197_002, 20)]);
}

#[test]
fn device_keeps_the_address_of_its_past_months_when_it_moves_to_another_range() {
    let mut site = ExposedSite::new();
    for (day, range) in [(0, 0), (20, 0), (25, 1), (35, 1), (40, 2), (45, 3), (70, 3)] {
        site.read(day, 1, 1_000 + day, |_, seen| {
            seen.unit = seen.unit.replace("10.0.0.", &format!("10.0.{range}."));
            seen.address = format!("10.0.{range}.1:161");
        });
    }

    let device = site.state.tables.all::<DeviceRow>(Table::Devices, &[]).unwrap().remove(0);
    let former = device.former_addresses.iter().map(|former| (former.left_in_month, former.address.as_str()));
    assert_eq!(Vec::from_iter(former), [(197_002, "10.0.1.1:161")]);
}
