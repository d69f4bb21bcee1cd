//! Tests of what a scan reports, given the stored devices.

use prost::Message as _;
use quire_coordinator::store::tables::MemoryTables;
use quire_coordinator::version::VERSION_17;
use quire_proto::id::NodeId;
use quire_proto::reading::{Facts, Via};
use quire_proto::store::command::Kind;
use quire_proto::store::{Bootstrap, Command, Member, PrinterSilence, Record, UnitRow};

use super::*;

const UNIT: &str = "any:10.0.0.0/24";
const ON_NETWORK: &str = "10.0.0.5:161";
const SERIAL: &str = "CNB1234567";
/// A USB string of the printer with [`SERIAL`].
const PADDED: &str = "000000CNB1234567a";
/// Since then the printers are attached.
const SINCE_MS: u64 = 1_000;

fn me(zone: &str, address: &str) -> LocalNode {
    LocalNode {
        id: NodeId(1),
        name: "n1".to_owned(),
        zone: zone.to_owned(),
        address: address.to_owned(),
        listen: "127.0.0.1:7440".parse().unwrap(),
        witness: false,
        vote: quire_cluster::VoteOption::Auto,
        cluster_id: bytes::Bytes::new(),
        cluster_name: String::new(),
        incarnation: bytes::Bytes::new(),
    }
}

#[test]
fn local_printer_gets_the_nodes_ip_and_a_stable_port_of_its_own_as_address() {
    let (unit, at) = synthetic_address(&me("hq", "10.0.0.11:7440"), "serial:A");
    assert_eq!((unit.as_str(), at.ip().to_string()), ("hq:10.0.0.11/32", "10.0.0.11".to_owned()));

    assert_eq!(synthetic_address(&me("hq", "10.0.0.11:7440"), "serial:A").1, at, "the same on every scan");
    assert_ne!(synthetic_address(&me("hq", "10.0.0.11:7440"), "serial:B").1, at);

    assert_eq!(synthetic_address(&me("hq", "[fd00::1]:7440"), "x").0.as_str(), "hq:fd00::1/128");
    assert!(synthetic_address(&me("hq", "vm1.example:7440"), "x").1.ip().is_loopback());
}

#[test]
fn local_printers_without_serials_get_different_addresses_on_different_nodes() {
    let at = |id, key| synthetic_address(&LocalNode { id: NodeId(id), ..me("hq", "vm.example:7440") }, key).1;

    assert_ne!(at(1, "usb:1-2"), at(2, "usb:1-2"));
    assert_eq!(at(1, "serial:A"), at(2, "serial:A"), "it was plugged in elsewhere");
}

/// An empty serial number means none.
fn reading(model: &str, serial: &str, via: Via) -> Reading {
    let serial = (!serial.is_empty()).then(|| serial.to_owned());
    let facts = Facts { vendor: Some("HP".into()), model: Some(model.into()), serial, ..Facts::default() };
    Reading { facts: facts.into(), via: vec![via], ..Reading::default() }
}

/// A printer whose sources give these models and serial numbers, the most reliable first.
fn printer(sources: &[(&str, &str)]) -> LocalPrinter {
    let identities = Vec::from_iter(sources.iter().map(|(model, serial)| reading(model, serial, Via::Usb)));
    LocalPrinter {
        key: "usb:1-2".to_owned(),
        reading: identities[0].clone(),
        identities,
        meter_problem: None,
    }
}

/// The tables of a one-node cluster that has [`UNIT`] in its plan.
struct Site {
    tables: MemoryTables,
    index: u64,
}

impl Site {
    fn at_version(cluster_version: u32) -> Site {
        let mut site = Site { tables: MemoryTables::default(), index: 0 };
        let first = Some(Member { id: 1, name: "n1".into(), cluster_version, ..Member::default() });
        site.apply(Kind::Bootstrap(Bootstrap {
            cluster_id: vec![7_u8; 16].into(),
            first,
            ..Bootstrap::default()
        }));
        assert_eq!(rows::meta(&site.tables).unwrap().cluster_version, cluster_version);

        let unit = UnitRow {
            unit: UNIT.into(),
            zone: "any".into(),
            prefix: "10.0.0.0/24".into(),
            ..UnitRow::default()
        };
        site.tables.change(|tables| tables.put(Table::Units, UNIT.as_bytes(), &unit));
        site
    }

    /// The time of the next log entry.
    fn now_ms(&self) -> u64 {
        1_000_000 + 1_000 * self.index
    }

    fn apply(&mut self, kind: Kind) {
        let command = Command { at_ms: self.now_ms(), kind: Some(kind), ..Command::default() };
        self.index += 1;
        let index = self.index;
        self.tables.change(|tables| quire_coordinator::state::apply(tables, index, &command)).unwrap();
    }

    fn record(&mut self, observations: Vec<Observation>) {
        for observation in observations {
            let encoded = Observation { seq: self.index, ..observation }.encode_to_vec();
            self.apply(Kind::Record(Record { node: 1, observations: vec![encoded.into()] }));
        }
    }

    fn read_on_network(&mut self, serial: &str) {
        let what = Some(What::Reading(convert::encode(&reading("M402", serial, Via::SnmpV2c))));
        let at_ms = self.now_ms();
        let read = Observation {
            unit: UNIT.into(),
            address: ON_NETWORK.into(),
            at_ms,
            what,
            ..Observation::default()
        };
        self.record(vec![read]);
    }

    /// Records a scan that finds these printers, and returns the addresses to probe.
    fn scan(&mut self, printers: &[LocalPrinter]) -> Vec<IpAddr> {
        let me = me("hq", "10.0.0.11:7440");
        let settings = Settings::parse("discovery.exclude = ['10.0.0.6']").unwrap();
        let scan = LocalScan { tables: &self.tables, me: &me, settings: &settings, at_ms: self.now_ms() };
        let found =
            printers.iter().map(|printer| CablePrinter { printer: printer.clone(), since_ms: SINCE_MS });
        let report = scan.report(found.collect()).unwrap();

        self.record(report.observations);
        report.former_ips
    }

    fn devices(&self) -> Vec<DeviceRow> {
        self.tables.all(Table::Devices, &[]).unwrap()
    }

    #[track_caller]
    fn only_device(&self) -> DeviceRow {
        let mut devices = self.devices();
        assert_eq!(devices.len(), 1, "{devices:#?}");
        devices.remove(0)
    }

    fn edit_device(&mut self, edit: fn(&mut DeviceRow)) {
        let mut device = self.only_device();
        edit(&mut device);
        self.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));
    }
}

fn facts(device: &DeviceRow) -> Facts {
    convert::facts_of(&device.reading).unwrap()
}

/// Gives a device this many misses, the last at this time.
fn miss(device: &mut DeviceRow, misses: u32, missed_at_ms: u64) {
    device.misses = misses;
    device.silence = Some(PrinterSilence { missed_at_ms, ..PrinterSilence::default() });
}

#[test]
fn unplugged_printer_is_offline_after_two_scans_and_back_with_the_next() {
    let attached = [printer(&[("M402", SERIAL)])];
    let mut site = Site::at_version(VERSION_18);
    site.scan(&attached);

    site.scan(&[]);
    site.scan(&[]);
    assert_eq!(rows::status(&site.only_device(), None), Some(Status::Offline));

    site.scan(&attached);
    assert_eq!(site.only_device().misses, 0);
}

#[test]
fn node_reports_no_miss_of_another_nodes_printer() {
    let mut site = Site::at_version(VERSION_18);
    site.scan(&[printer(&[("M402", SERIAL)])]);
    site.edit_device(|device| device.node = 2);

    site.scan(&[]);

    assert_eq!(site.only_device().misses, 0);
}

#[test]
fn usb_printer_is_left_to_the_network_only_while_it_is_read_there() {
    let stays_on_network = |edit: fn(&mut DeviceRow)| {
        let mut site = Site::at_version(VERSION_18);
        site.read_on_network(SERIAL);
        site.edit_device(edit);

        site.scan(&[printer(&[("M402", SERIAL)])]);
        !is_from_cable(&site.only_device())
    };

    assert!(stays_on_network(|_| {}));
    assert!(stays_on_network(|device| miss(device, 1, SINCE_MS + 1)));
    assert!(stays_on_network(|device| miss(device, 9, SINCE_MS - 1)), "it has just been switched on");
    assert!(!stays_on_network(|device| miss(device, 2, SINCE_MS + 1)));
    assert!(!stays_on_network(|device| device.unit = "any:10.9.0.0/24".into()), "no plan has it");
    assert!(!stays_on_network(|device| device.address = "10.0.0.6:161".into()), "it is excluded");
    assert!(!stays_on_network(|device| device.expired_at_ms = 1));
}

#[test]
fn hidden_printer_that_leaves_the_network_stays_hidden() {
    let mut site = Site::at_version(VERSION_18);
    site.read_on_network(SERIAL);
    site.edit_device(|device| miss(device, 2, SINCE_MS + 1));
    let mut meta = rows::meta(&site.tables).unwrap();
    meta.hide = vec!["10.0.0.4/30".to_owned()];
    site.tables.change(|tables| tables.put(Table::Meta, b"meta", &meta));

    site.scan(&[printer(&[("M402", SERIAL)])]);

    assert!(rows::is_hidden(&meta, &site.only_device()));
}

#[test]
fn printer_on_another_nodes_cable_is_not_joined_by_a_shared_usb_string() {
    let mut site = Site::at_version(VERSION_18);
    site.scan(&[printer(&[("M402", PADDED)])]);
    site.edit_device(|device| device.node = 2);

    site.scan(&[LocalPrinter {
        key: "usb:1-3".to_owned(),
        ..printer(&[("M402", SERIAL), ("M402", PADDED)])
    }]);

    assert_eq!(site.devices().len(), 2);
}

#[test]
fn usb_printer_is_not_taken_for_a_networked_one_by_a_common_or_another_makers_serial_number() {
    let mut of_other_maker = printer(&[("M402", SERIAL)]);
    of_other_maker.reading.facts.vendor = Some("Kyocera".to_owned());
    of_other_maker.reading.facts.model = Some("P2040".to_owned());
    let mut site = Site::at_version(VERSION_18);
    site.read_on_network(SERIAL);
    site.scan(&[of_other_maker]);
    assert!(site.devices().iter().any(is_from_cable));

    let mut site = Site::at_version(VERSION_18);
    site.read_on_network(SERIAL);
    let common = KeyRow { common: true, faces: site.only_device().faces, ..KeyRow::default() };
    site.tables.change(|tables| tables.put(Table::Keys, format!("serial:{SERIAL}").as_bytes(), &common));
    site.scan(&[printer(&[("M402", SERIAL)])]);
    assert!(site.devices().iter().any(is_from_cable));
}

#[test]
fn printer_on_its_cable_is_probed_at_its_network_address_until_another_has_that() {
    let attached = [printer(&[("M402", SERIAL)])];
    let mut site = Site::at_version(VERSION_18);
    site.read_on_network(SERIAL);
    site.edit_device(|device| miss(device, 2, SINCE_MS + 1));
    site.scan(&attached);

    assert_eq!(site.scan(&attached), [IpAddr::from([10, 0, 0, 5])]);

    site.read_on_network("CNB7654321");
    assert!(site.scan(&attached).is_empty());
}

#[test]
fn printer_that_is_stored_under_its_usb_string_keeps_its_device_before_and_after_the_upgrade() {
    for (cluster_version, reported) in [(VERSION_17, PADDED), (VERSION_18, SERIAL)] {
        let mut site = Site::at_version(cluster_version);
        site.scan(&[printer(&[("M402", PADDED)])]);
        let id = site.only_device().id;

        site.scan(&[printer(&[("M402", SERIAL), ("M402", PADDED)])]);

        let device = site.only_device();
        assert_eq!((&device.id, facts(&device).serial.as_deref()), (&id, Some(reported)));
    }
}

#[test]
fn printer_that_is_stored_once_by_cable_and_once_by_network_becomes_one_device() {
    let mut site = Site::at_version(VERSION_18);
    site.scan(&[printer(&[("M402", PADDED)])]);
    site.read_on_network(SERIAL);
    assert_eq!(site.devices().len(), 2);

    site.scan(&[printer(&[("M402", SERIAL), ("M402", PADDED)])]);

    let device = site.only_device();
    assert_eq!((device.address.as_str(), device.misses), (ON_NETWORK, 0));
}

#[test]
fn printer_without_a_serial_number_keeps_its_device_when_a_source_names_another_model() {
    let mut site = Site::at_version(VERSION_18);
    site.scan(&[printer(&[("Parallel Adapter", "")])]);
    let id = site.only_device().id;

    site.scan(&[printer(&[("LaserJet 5", ""), ("Parallel Adapter", "")])]);
    assert_eq!(site.only_device().id, id);

    let with_serial = [printer(&[("LaserJet 5", SERIAL), ("Parallel Adapter", "")])];
    site.scan(&with_serial);
    site.scan(&with_serial);
    let device = site.only_device();
    assert_eq!((&device.id, facts(&device).model.as_deref()), (&id, Some("LaserJet 5")));
}
