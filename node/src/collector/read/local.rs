//! The task that reads printers attached directly to this node, while `[discovery] local` is on.
//!
//! It scans once per metering period, and when an operator asks to read one of these printers. No other node
//! can read them, so they need no grant and have no failover. Their address is the node's own, with a port
//! hashed from the printer's identifier; nothing is ever sent there. A printer that is also read over the
//! network is not reported from here.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use quire_cluster::{Cluster, LocalNode, clock};
use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_device::local::{self, LocalPrinter, LocalSources};
use quire_proto::convert;
use quire_proto::id::{Epoch, UnitId};
use quire_proto::input::HostPort;
use quire_proto::reading::Via;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, FaceRow, KeyRow, Observation};
use tokio_util::sync::CancellationToken;

use crate::collector::shared::devices::may_contact;
use crate::collector::shared::report::Reporter;
use crate::collector::tasks::catch_panic;

/// How often the task checks whether a scan is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that finds and reads local printers.
pub(crate) struct LocalPrinters {
    cluster: Cluster,
    reporter: Reporter,
    sources: LocalSources,
}

impl LocalPrinters {
    pub(crate) fn new(cluster: Cluster, reporter: Reporter) -> Self {
        LocalPrinters { cluster, reporter, sources: LocalSources::default() }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let status = self.cluster.watch_status();
        let mut last_applied = None;
        let mut scanned_at: Option<std::time::Instant> = None;
        let mut served_request_ms = 0;

        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                _ = tick.tick() => {}
            }
            // Do nothing without settings, or with those of a newer version, which cannot be read.
            let Ok(Some(settings)) = self.cluster.settings() else { continue };

            let applied = status.borrow().applied;
            let have_tables_changed = last_applied.replace(applied) != Some(applied);
            let request_ms = if have_tables_changed {
                last_read_request(&self.cluster.view(), self.cluster.me())?
            } else {
                0
            };

            if settings.discovery.local
                && (is_due(scanned_at, &settings, &self.cluster.me().zone) || request_ms > served_request_ms)
            {
                scanned_at = Some(clock::monotonic());
                // Scan only once for each request: if the printer is gone, its row never shows it as answered.
                served_request_ms = served_request_ms.max(request_ms);
                tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    result = self.scan(&settings.discovery.exclude) => result?,
                }
            }
        }
    }

    async fn scan(&self, exclude: &[IpNet]) -> Result<(), TableError> {
        for found in
            catch_panic("USB and parallel printers", local::find(&self.sources)).await.unwrap_or_default()
        {
            if !is_on_network(&self.cluster.view(), self.cluster.me(), exclude, &found)? {
                let observation = observation(&self.reporter, self.cluster.me(), &found);
                self.reporter.report(observation);
            }
        }
        Ok(())
    }
}

/// Whether the printer is also read over the network, which gives more data than a cable. A report from here would
/// stop those reads until a sweep finds it again. So the cable counts only once the device has left the reports.
fn is_on_network(
    tables: &(impl TableRead + ?Sized),
    me: &LocalNode,
    exclude: &[IpNet],
    found: &LocalPrinter,
) -> Result<bool, TableError> {
    let evidence = DeviceEvidence::new(&found.reading.facts, &me.zone, "");
    for key in evidence.strong_keys() {
        let key_row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();
        if key_row.common {
            // A key that so many machines share identifies none of them.
            continue;
        }

        for face in &key_row.faces {
            let face: FaceRow = tables.row(Table::Faces, face.as_bytes())?.unwrap_or_default();
            let device: DeviceRow = tables.row(Table::Devices, face.device.as_bytes())?.unwrap_or_default();

            let vendor_matches =
                face.vendor.is_none() || evidence.vendor.is_none() || face.vendor == evidence.vendor;
            let is_planned = tables.get(Table::Units, device.unit.as_bytes())?.is_some();
            let is_read = is_planned && device.expired_at_ms == 0 && may_contact(&device.address, exclude);
            let came_by_network =
                convert::decode(&device.reading).is_ok_and(|reading| !reading.via.contains(&Via::Usb));
            if vendor_matches && is_read && came_by_network {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The time of the latest unanswered request to read a local printer, or 0 if there is none.
fn last_read_request(tables: &(impl TableRead + ?Sized), me: &LocalNode) -> Result<u64, TableError> {
    let (unit, _) = synthetic_address(me, "");
    let mut last = 0;
    if let Some(prefix) = unit.prefix() {
        rows::devices_in(tables, unit.zone(), prefix, |device| {
            if device.asked_at_ms > device.metered_at_ms {
                last = last.max(device.asked_at_ms);
            }
            true
        })?;
    }
    Ok(last)
}

fn is_due(scanned_at: Option<std::time::Instant>, settings: &Settings, zone: &str) -> bool {
    let every = Duration::from_millis(settings.metering.every_ms);
    scanned_at.is_none_or(|at| clock::monotonic().duration_since(at) >= every)
        && settings.discovery.rules.of_zone(zone).read_hours(&settings.metering.hours).contains(clock::now())
}

fn observation(reporter: &Reporter, me: &LocalNode, found: &LocalPrinter) -> Observation {
    let (unit, address) = synthetic_address(me, &found.key);
    let what = What::Reading(convert::encode(&found.reading));
    let base = reporter.observation(unit.as_str(), Epoch(0), address, Some(0), what);
    Observation { local: true, ..base }
}

/// The unit of a node's local printers, which holds only the node's address, and the address given to the printer with
/// this key.
fn synthetic_address(me: &LocalNode, key: &str) -> (UnitId, SocketAddr) {
    let host = HostPort::split(&me.address).bare_host();

    // All nodes that are known by a host name use the loopback address. So unless the key is a serial number, the
    // node's id is added to tell their printers apart.
    let own_ip: Option<IpAddr> = host.parse().ok();
    let key = match own_ip {
        None if !key.starts_with("serial:") => format!("{key}@{}", me.id.0),
        _ => key.to_owned(),
    };
    let ip = own_ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));

    // FNV-1a, folded to the ports above the well-known ones.
    let hash =
        key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let port = 1024 + u16::try_from(hash % 64_000).unwrap_or(0);
    (UnitId::new(&me.zone, IpNet::from(ip)), SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use prost::Message as _;
    use quire_cluster::StartOptions;
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::id::NodeId;
    use quire_proto::reading::{Facts, Reading};
    use quire_proto::store::command::Kind;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Claim, Grant, Plan, Record, UnitRow};

    use super::*;

    const NET: &str = "10.0.0.0/24";
    const UNIT: &str = "any:10.0.0.0/24";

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

        assert_eq!(
            synthetic_address(&me("hq", "10.0.0.11:7440"), "serial:A").1,
            at,
            "the same on every scan"
        );
        assert_ne!(synthetic_address(&me("hq", "10.0.0.11:7440"), "serial:B").1, at);

        assert_eq!(synthetic_address(&me("hq", "[fd00::1]:7440"), "x").0.as_str(), "hq:fd00::1/128");
        assert!(synthetic_address(&me("hq", "vm1.example:7440"), "x").1.ip().is_loopback());
    }

    #[test]
    fn local_printers_without_serials_get_different_addresses_on_different_nodes() {
        let at =
            |id, key| synthetic_address(&LocalNode { id: NodeId(id), ..me("hq", "vm.example:7440") }, key).1;

        assert_ne!(at(1, "usb:1-2"), at(2, "usb:1-2"));
        assert_eq!(at(1, "serial:A"), at(2, "serial:A"), "it was plugged in elsewhere");
    }

    fn reading(vendor: &str, serial: &str, via: Via) -> Reading {
        let facts = Facts { vendor: Some(vendor.into()), serial: Some(serial.into()), ..Facts::default() };
        Reading { facts: facts.into(), via: vec![via], ..Reading::default() }
    }

    /// `is_on_network` for a USB printer of `vendor` that has the serial number of an HP read by SNMP. `change` edits
    /// the rows of that HP first.
    fn is_on_network_after(vendor: &str, change: fn(&mut DeviceRow, &mut KeyRow)) -> bool {
        let snmp_reading = reading("HP", "CNB1234567", Via::SnmpV2c);
        let mut device = DeviceRow {
            unit: UNIT.into(),
            address: "10.0.0.5:161".into(),
            reading: convert::encode(&snmp_reading),
            ..DeviceRow::default()
        };
        let mut key = KeyRow { faces: vec!["face".into()], ..KeyRow::default() };
        change(&mut device, &mut key);

        let face = FaceRow { device: "device".into(), vendor: Some("hp".into()), ..FaceRow::default() };
        let rows = [
            (Table::Units, UNIT, UnitRow::default().encode_to_vec()),
            (Table::Devices, "device", device.encode_to_vec()),
            (Table::Faces, "face", face.encode_to_vec()),
            (Table::Keys, "serial:CNB1234567", key.encode_to_vec()),
        ];
        let mut tables = MemoryTables::default();
        tables.commit(rows.into_iter().map(|(table, key, row)| (table, key.into(), Some(row.into()))));

        let found = LocalPrinter { key: String::new(), reading: reading(vendor, "CNB1234567", Via::Usb) };
        let exclude = ["10.0.0.6/32".parse().unwrap()];
        is_on_network(&tables, &me("hq", "10.0.0.11:7440"), &exclude, &found).unwrap()
    }

    #[test]
    fn usb_printer_counts_as_networked_only_while_the_same_device_is_read_by_network() {
        assert!(is_on_network_after("HP", |_, _| {}));
        assert!(!is_on_network_after("Kyocera", |_, _| {}), "another maker's number");
        assert!(!is_on_network_after("HP", |_, key| key.common = true));
        assert!(
            !is_on_network_after("HP", |device, _| device.unit = "any:10.9.0.0/24".into()),
            "no plan has it"
        );
        assert!(
            !is_on_network_after("HP", |device, _| device.address = "10.0.0.6:161".into()),
            "it is excluded"
        );
        assert!(!is_on_network_after("HP", |device, _| device.expired_at_ms = 1));

        let cable = |device: &mut DeviceRow, _: &mut KeyRow| {
            device.reading = convert::encode(&reading("HP", "CNB1234567", Via::Usb));
        };
        assert!(!is_on_network_after("HP", cable), "it was on a cable last");
    }

    /// Creates the sysfs files of a USB printer.
    fn plug(root: &Path, port: &str, serial: &str) {
        let usb = root.join("sys/bus/usb/devices");
        let interface = usb.join(format!("{port}:1.0"));
        for folder in [&interface, &usb.join(port)] {
            std::fs::create_dir_all(folder).unwrap();
        }

        std::fs::write(interface.join("bInterfaceClass"), "07\n").unwrap();
        std::fs::write(usb.join(port).join("product"), "HP LaserJet\n").unwrap();
        std::fs::write(usb.join(port).join("serial"), serial).unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn usb_scan_skips_a_printer_that_is_read_over_the_network() {
        let dir = tempfile::TempDir::new().unwrap();
        let listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let data_dir = dir.path().join("n1");
        let start = StartOptions { data_dir, name: Some("n1".into()), listen, ..StartOptions::default() };
        let cluster = Cluster::init(start, "site").await.unwrap();

        let propose = |kind| cluster.propose(kind, Duration::from_secs(20));
        let claim = propose(Kind::Claim(Claim { node: 1, ..Claim::default() })).await.unwrap().result;
        let Some(Answer::Epoch(claim)) = claim else { panic!("no claim") };
        let grant = Grant {
            unit: UNIT.into(),
            node: 1,
            zone: "any".into(),
            prefix: NET.into(),
            segment: NET.into(),
            ..Grant::default()
        };
        propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await.unwrap();

        let read = Observation {
            seq: 1,
            unit: UNIT.into(),
            address: "10.0.0.5:161".into(),
            at_ms: 1_000,
            what: Some(What::Reading(convert::encode(&reading("HP", "CNB1234567", Via::SnmpV2c)))),
            ..Observation::default()
        };
        let observations = vec![Bytes::from(read.encode_to_vec())];
        propose(Kind::Record(Record { node: 1, observations })).await.unwrap();

        let root = dir.path().join("root");
        plug(&root, "1-1", "CNB1234567");
        plug(&root, "1-2", "CNB7654321");
        let cups = dir.path().join("no.sock");
        let ipp_usb = dir.path().join("no-ipp-usb");
        let sources = LocalSources { cups, cups_port: None, ipp_usb, root };
        let (reporter, _) = Reporter::new(std::sync::Arc::new(cluster.clone()));

        LocalPrinters { cluster: cluster.clone(), reporter, sources }.scan(&[]).await.unwrap();

        let spooled = cluster.spool().peek(9).unwrap();
        let serial = |stored: Bytes| match Observation::decode(stored).unwrap().what {
            Some(What::Reading(reading)) => convert::decode(&reading).unwrap().facts.serial.clone(),
            _ => None,
        };
        let serials: Vec<Option<String>> = spooled.into_iter().map(serial).collect();
        assert_eq!(serials, [Some("CNB7654321".to_owned())]);
        cluster.shutdown().await;
    }
}
