//! The demo's warehouse: a branch that only one node reaches, and a sample list with a printer that is missing there.
//!
//! On loopback all nodes send from one address, and a real firewall needs root. The devices therefore answer only the
//! source ports that belong to that node's process.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use quire_tests::cluster::TestCluster;
use quire_tests::fleet::{Fleet, FleetSpec};

/// The node that the warehouse admits.
pub(crate) const ADMITTED_NODE: &str = "n3";

pub(crate) const PRINTERS: usize = 4;
/// The last octet of the listed printer that has no SNMP agent.
const MISSING_HOST: u32 = 50;

pub(crate) struct Warehouse {
    pub(crate) fleet: Fleet,
    pub(crate) spec: FleetSpec,
    network: Ipv4Addr,
    admitted_process: Arc<Mutex<Option<u32>>>,
}

impl Warehouse {
    /// Starts devices that answer like those of the head office, in another /16.
    pub(crate) fn start(head_office: &FleetSpec) -> Result<Warehouse> {
        let second_octet = if head_office.base.octets()[1] == 30 { 31 } else { 30 };
        let network = Ipv4Addr::new(127, second_octet, 10, 0);
        let spec = FleetSpec {
            base: network,
            printers: PRINTERS,
            others: 0,
            seed: head_office.seed + 2,
            ..head_office.clone()
        };

        // The demo itself reads the printers first, for their history.
        let admitted_process = Arc::new(Mutex::new(Some(std::process::id())));
        let process = Arc::clone(&admitted_process);
        let fleet = Fleet::start_filtered(&spec, move |peer| {
            process.lock().is_some_and(|process| has_udp_port(process, peer.port()))
        })?;
        Ok(Warehouse { fleet, spec, network, admitted_process })
    }

    /// Admits the node's current process, which changes with each restart.
    pub(crate) fn admit_node(&self, cluster: &TestCluster) -> Result<()> {
        *self.admitted_process.lock() = cluster.node(ADMITTED_NODE)?.process_id();
        Ok(())
    }

    /// The warehouse's item of `segments`.
    pub(crate) fn segment(&self) -> String {
        format!(r#"{{ prefix = "{}/24", name = "Warehouse" }}"#, self.network)
    }

    /// Writes the printers of the head office and the warehouse as CSV, with one more that Quire cannot find.
    pub(crate) fn write_sample_list(&self, head_office: &Fleet, file: &Path) -> Result<()> {
        let mut lines = vec!["Location,Model,Serial number,IP address".to_owned()];
        for (location, fleet) in [("Head office", head_office), ("Warehouse", &self.fleet)] {
            for printer in fleet.printers() {
                let serial = printer.serial.as_deref().unwrap_or_default();
                lines.push(format!("{location},{},{serial},{}", printer.model, printer.address));
            }
        }

        let missing = Ipv4Addr::from(self.network.to_bits() + MISSING_HOST);
        lines.push(format!("Warehouse,Label printer,LBL204711,{missing}\n"));
        std::fs::write(file, lines.join("\n")).context("write the sample list")
    }
}

/// Whether a process has an IPv4 UDP socket with this local port.
fn has_udp_port(process: u32, port: u16) -> bool {
    let table = std::fs::read_to_string("/proc/net/udp").unwrap_or_default();
    let port_suffix = format!(":{port:04X}");
    let socket_name = |line: &str| {
        let local_address = line.split_whitespace().nth(1)?;
        let inode = line.split_whitespace().nth(9)?;
        local_address.ends_with(&port_suffix).then(|| PathBuf::from(format!("socket:[{inode}]")))
    };
    let sockets = Vec::from_iter(table.lines().filter_map(socket_name));

    let mut descriptors = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    descriptors.any(|entry| entry.path().read_link().is_ok_and(|target| sockets.contains(&target)))
}
