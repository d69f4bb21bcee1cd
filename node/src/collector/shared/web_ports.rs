//! What a read's HTTP requests revealed about a device's ports, cached until its reading is reported.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::{Mutex, MutexGuard};
use quire_cluster::tls;
use quire_device::web::http::{PortObserver, PortOutcome};
use quire_proto::store::WebPort;

use super::context::TaskContext;

/// The limit of addresses in the log. Only reads that end without a reading leave their entry behind. A full log is
/// emptied, and the reads under way then report their ports with their next visit.
const MAX_ADDRESSES: usize = 4_096;

/// The ports by address.
#[derive(Debug, Default)]
pub(crate) struct WebPortLog(Mutex<HashMap<IpAddr, Vec<WebPort>>>);

impl WebPortLog {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, Vec<WebPort>>> {
        self.0.lock()
    }

    /// Removes and returns the ports of an address.
    pub(crate) fn take(&self, ip: IpAddr) -> Vec<WebPort> {
        self.lock().remove(&ip).unwrap_or_default()
    }
}

impl PortObserver for WebPortLog {
    fn observe(&self, ip: IpAddr, port: u16, outcome: PortOutcome<'_>) {
        let mut all = self.lock();
        if all.len() >= MAX_ADDRESSES && !all.contains_key(&ip) {
            all.clear();
        }

        let ports = all.entry(ip).or_default();
        let port = u32::from(port);
        let mut known = match ports.iter().position(|known| known.port == port) {
            Some(index) => ports.remove(index),
            None => WebPort { port, ..WebPort::default() },
        };

        match outcome {
            PortOutcome::NoPlainPages => {}
            PortOutcome::WithoutTls => known.without_tls = true,
            PortOutcome::Plain => known.plain = true,
            PortOutcome::Tls { old, certificate } => {
                known.current_tls |= old.is_none();
                old.unwrap_or_default().clone_into(&mut known.old_tls);
                let valid_until = certificate.and_then(tls::parse_cert).map(|(cert, _)| cert.until.0);
                known.valid_until_ms = valid_until.or(known.valid_until_ms);
            }
        }

        if known.current_tls {
            known.old_tls.clear();
        }
        ports.push(known);
    }
}

impl TaskContext {
    /// The `web_ports` of a reading at `ip`.
    pub(crate) fn web_ports(&self, ip: IpAddr) -> Vec<WebPort> {
        self.web.ports.take(ip)
    }
}
