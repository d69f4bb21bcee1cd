//! The task that reads printers attached directly to this node, while `[discovery] local` is on.
//!
//! It scans once per metering period, and when an operator asks to read one of these printers. No other node
//! can read them, so they need no grant and have no failover. Their address is the node's own, with a port
//! hashed from the printer's key; nothing is ever sent there. `reports` decides what a scan reports.
//!
//! The printers' keys and identities are kept in a file, because a restart does not bring a printer's driver back.

mod reports;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quire_cluster::{Cluster, LocalNode, clock, write_file_atomically};
use quire_coordinator::hints::Hint;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_device::local::{self, LocalPrinterMemory, LocalSources};
use quire_proto::store::FoundBy;
use tokio_util::sync::CancellationToken;

use self::reports::{CablePrinter, LocalScan};
use crate::collector::shared::report::Reporter;
use crate::collector::tasks::catch_panic;
use crate::hints::hint_board;

const MEMORY_FILE: &str = "local-printers.json";

/// How often the task checks whether a scan is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that finds and reads local printers.
pub(crate) struct LocalPrinters {
    cluster: Cluster,
    reporter: Reporter,
    sources: LocalSources,
    data_dir: PathBuf,
    memory: LocalPrinterMemory,
    /// The memory as its file has it.
    stored: LocalPrinterMemory,
    /// [`CablePrinter::since_ms`] of each printer of the last scan, by its key.
    attached_since: BTreeMap<String, u64>,
}

impl LocalPrinters {
    pub(crate) fn new(cluster: Cluster, reporter: Reporter, data_dir: PathBuf) -> Self {
        let stored = load_memory(&data_dir).unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                "cannot read the file `{MEMORY_FILE}` in the data directory, so an attached printer may be \
                 listed twice: check `quire devices`"
            );
            LocalPrinterMemory::default()
        });

        LocalPrinters {
            cluster,
            reporter,
            sources: LocalSources::default(),
            data_dir,
            memory: stored.clone(),
            stored,
            attached_since: BTreeMap::new(),
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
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
                // Scan only once for each request: a printer that is gone leaves it unanswered.
                served_request_ms = served_request_ms.max(request_ms);
                tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    result = self.scan(&settings) => result?,
                }
            }
        }
    }

    async fn scan(&mut self, settings: &Settings) -> anyhow::Result<()> {
        let finding = local::find(&self.sources, &mut self.memory);
        let Some(printers) = catch_panic("USB and parallel printers", finding).await else { return Ok(()) };
        self.store_memory().await?;

        let at_ms = clock::now().0;
        let before = std::mem::take(&mut self.attached_since);
        let mut found = Vec::new();
        for printer in printers {
            let since_ms = before.get(&printer.key).map_or(at_ms, |since_ms| at_ms.min(*since_ms));
            self.attached_since.insert(printer.key.clone(), since_ms);
            found.push(CablePrinter { printer, since_ms });
        }

        let tables = self.cluster.view();
        let report = LocalScan { tables: &tables, me: self.cluster.me(), settings, at_ms }.report(found)?;
        self.reporter.report_all(report.observations);
        for ip in report.former_ips {
            hint_board(&self.cluster).learn(Hint::new(ip, FoundBy::Sweep), false);
        }
        Ok(())
    }

    /// Writes the memory if it has changed. After a failure, the next scan tries again.
    async fn store_memory(&mut self) -> anyhow::Result<()> {
        if self.memory == self.stored {
            return Ok(());
        }

        let data_dir = self.data_dir.clone();
        let json = serde_json::to_vec(&self.memory)?;
        match tokio::task::spawn_blocking(move || write_file_atomically(&data_dir, MEMORY_FILE, &json))
            .await?
        {
            Ok(()) => self.stored.clone_from(&self.memory),
            Err(error) => tracing::warn!(
                %error,
                "cannot update the file `{MEMORY_FILE}` in the data directory, so an attached printer may be \
                 listed twice after a restart: check this node's disk"
            ),
        }
        Ok(())
    }
}

fn load_memory(data_dir: &Path) -> io::Result<LocalPrinterMemory> {
    match fs::read(data_dir.join(MEMORY_FILE)) {
        Ok(json) => Ok(serde_json::from_slice(&json)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LocalPrinterMemory::default()),
        Err(error) => Err(error),
    }
}

/// The time of the latest unanswered request to read a local printer, or 0 if there is none.
fn last_read_request(tables: &impl TableRead, me: &LocalNode) -> Result<u64, TableError> {
    let devices = reports::devices_at_node(tables, me)?;
    let unanswered = devices.iter().filter(|device| device.asked_at_ms > device.metered_at_ms);
    Ok(unanswered.map(|device| device.asked_at_ms).max().unwrap_or(0))
}

fn is_due(scanned_at: Option<std::time::Instant>, settings: &Settings, zone: &str) -> bool {
    let every = Duration::from_millis(settings.metering.every_ms);
    scanned_at.is_none_or(|at| clock::monotonic().duration_since(at) >= every)
        && settings.discovery.rules.of_zone(zone).read_hours(&settings.metering.hours).contains(clock::now())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::Bytes;
    use prost::Message as _;
    use quire_cluster::StartOptions;
    use quire_proto::convert;
    use quire_proto::reading::{Facts, Reading, Via};
    use quire_proto::store::command::Kind;
    use quire_proto::store::observation::What;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Claim, Grant, Observation, Plan, Record};

    use super::*;

    const NET: &str = "10.0.0.0/24";
    const UNIT: &str = "any:10.0.0.0/24";

    fn reading(vendor: &str, serial: &str, via: Via) -> Reading {
        let facts = Facts { vendor: Some(vendor.into()), serial: Some(serial.into()), ..Facts::default() };
        Reading { facts: facts.into(), via: vec![via], ..Reading::default() }
    }

    /// Creates the sysfs files of a USB printer.
    fn plug(root: &Path, port: &str, serial: &str) {
        let usb = root.join("sys/bus/usb/devices");
        let interface = usb.join(format!("{port}:1.0"));
        for folder in [&interface, &usb.join(port)] {
            std::fs::create_dir_all(folder).unwrap();
        }

        std::fs::write(interface.join("bInterfaceClass"), "07\n").unwrap();
        std::fs::write(usb.join(port).join("idVendor"), "03f0\n").unwrap();
        std::fs::write(usb.join(port).join("product"), "HP LaserJet\n").unwrap();
        std::fs::write(usb.join(port).join("serial"), serial).unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn usb_scan_skips_a_printer_that_is_read_over_the_network_and_stores_its_memory() {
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
        let usb_service = dir.path().join("no-usb.sock");
        let sources = LocalSources { cups, cups_port: None, ipp_usb, usb_service, root };
        let (reporter, _) = Reporter::new(std::sync::Arc::new(cluster.clone()));
        let new_task = || LocalPrinters::new(cluster.clone(), reporter.clone(), dir.path().to_owned());
        let mut task = LocalPrinters { sources, ..new_task() };

        task.scan(&Settings::default()).await.unwrap();

        let spooled = cluster.spool().peek(9).unwrap();
        let serial = |stored: Bytes| match Observation::decode(stored).unwrap().what {
            Some(What::Reading(reading)) => convert::decode(&reading).unwrap().facts.serial.clone(),
            _ => None,
        };
        let serials: Vec<Option<String>> = spooled.into_iter().map(serial).collect();
        assert_eq!(serials, [Some("CNB7654321".to_owned())]);
        assert_ne!(task.memory, LocalPrinterMemory::default());
        assert_eq!(new_task().memory, task.memory);
        cluster.shutdown().await;
    }
}
