//! What a read's HTTP requests showed of a device's ports, kept until its reading is reported.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quire_coordinator::store::rows;
use quire_coordinator::version::{VERSION_11, VERSION_12};
use quire_proto::store::WebPort;

use super::TaskContext;
use crate::device::web::http::{PortObserver, PortOutcome};
use crate::tls;

/// Addresses in the log. Only reads that end without a reading leave theirs behind. A full log is emptied, and the
/// reads under way report their ports with their next visit.
const MAX_ADDRESSES: usize = 4_096;

/// The ports by address.
#[derive(Debug, Default)]
pub(super) struct WebPortLog(Mutex<HashMap<IpAddr, Vec<WebPort>>>);

impl WebPortLog {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, Vec<WebPort>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns the ports of an address.
    pub(super) fn take(&self, ip: IpAddr) -> Vec<WebPort> {
        self.lock().remove(&ip).unwrap_or_default()
    }
}

impl PortObserver for WebPortLog {
    fn observe(&self, ip: IpAddr, port: u16, outcome: PortOutcome<'_>) {
        let mut all = self.lock();
        if all.len() >= MAX_ADDRESSES && !all.contains_key(&ip) {
            all.clear();
        }
        let (ports, port) = (all.entry(ip).or_default(), u32::from(port));
        let place = ports.iter().position(|known| known.port == port);
        let mut known = place.map_or_else(|| WebPort { port, ..WebPort::default() }, |at| ports.remove(at));
        match outcome {
            PortOutcome::NoPlainPages => {}
            PortOutcome::WithoutTls => known.without_tls = true,
            PortOutcome::Plain => known.plain = true,
            PortOutcome::Tls { old, certificate } => {
                known.current_tls |= old.is_none();
                old.unwrap_or_default().clone_into(&mut known.old_tls);
                let valid_until = certificate.and_then(tls::parse_cert).map(|(it, _)| it.until.0);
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
    /// The `web_ports` of a reading at `ip`. Empty while a member may not know the field.
    pub(super) fn web_ports(&self, ip: IpAddr) -> Vec<WebPort> {
        let ports = self.web.ports.take(ip);
        if ports.is_empty() {
            return ports;
        }

        match rows::meta(&self.cluster.view()).map_or(0, |meta| meta.cluster_version) {
            VERSION_12.. => ports,
            VERSION_11 => ports
                .into_iter()
                .map(|port| WebPort { without_tls: false, current_tls: false, ..port })
                .collect(),
            _ => Vec::new(),
        }
    }
}
