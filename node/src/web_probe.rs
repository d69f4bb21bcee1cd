//! Rate-limited reading of addresses that do not answer SNMP, by IPP and HTTP.
//!
//! [`WebProbe::read`] connects to each port in turn, and sends requests only if one is open. `quire discover` and
//! the collector both use it, and both leave out excluded addresses before they call it.
//!
//! Invariant: every connection attempt and every request is charged to the SNMP engine's rate limit before it
//! is sent, so TCP and SNMP share one ceiling.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use quire_coordinator::settings::PRINTING_PORTS;
use quire_device::web::{self, RequestPacer, WebFindings, WebReadOptions};
use quire_proto::reading::{Reading, Via};
use quire_snmp::Snmp;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// The ports of IPP (RFC 8010 section 3) and of IPP over HTTPS.
pub(crate) const IPP_PORTS: [u16; 2] = [631, 443];

/// Time limit of a connection attempt. The kernel sends its SYN three times within it.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Packets charged for one attempt (three SYNs, or SYN, ACK and FIN) and for one request.
pub(crate) const PACKETS_PER_ATTEMPT: u32 = 3;

/// The packets of a request with a connection of its own, as a network's rate counts them.
const PACKETS_PER_REQUEST: u32 = 6;

/// The longest wait of a request for its network's rate, because a read has a time limit. SNMP then waits for the rest.
const MAX_NETWORK_WAIT: Duration = Duration::from_millis(1_500);

/// Addresses probed at a time, with one socket each. Further ones wait.
pub(crate) const MAX_CONCURRENT_PROBES: usize = 256;

/// Devices read at a time if the packet interval is at most a millisecond. At a lower rate there are proportionally
/// fewer, so that each read can send its requests within its time limit.
const MAX_CONCURRENT_READS: u32 = 64;

/// How far the pacer may catch up after a late timer. Timers have a resolution of one millisecond.
const MAX_CATCH_UP: Duration = Duration::from_millis(4);

/// The ports to which [`WebProbe::read`] connects, in order.
pub(crate) fn probed_ports(options: &WebReadOptions) -> Vec<u16> {
    let mut ports = Vec::new();
    for port in IPP_PORTS.iter().filter(|_| options.ipp).chain(&options.ports) {
        if !ports.contains(port) && !PRINTING_PORTS.contains(port) {
            ports.push(*port);
        }
    }
    ports
}

/// Whether a reading came from IPP and web pages alone.
pub(crate) fn is_without_snmp(via: &[Via]) -> bool {
    !via.is_empty() && via.iter().all(|via| matches!(via, Via::Http | Via::Https | Via::Ipp))
}

/// Spaces TCP traffic by the SNMP engine's packet interval, first come, first served.
#[derive(Debug)]
struct TcpPacer {
    snmp: Snmp,
    /// TCP uses at most this fraction (1/n) of the packet rate.
    rate_divisor: u32,
    /// The earliest time of the next attempt or request.
    next: Mutex<Instant>,
    /// The time between two TCP packets at the last charge.
    interval_ms: AtomicU32,
}

impl RequestPacer for TcpPacer {
    fn wait(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut next = self.next.lock().await;
            if *next > Instant::now() {
                tokio::time::sleep_until(*next).await;
            }

            let charged = (0..PACKETS_PER_ATTEMPT).map(|_| self.snmp.count_external_packet());
            let pause = charged.sum::<Duration>() * self.rate_divisor;
            let interval_ms = (pause / PACKETS_PER_ATTEMPT).as_millis();
            self.interval_ms.store(u32::try_from(interval_ms).unwrap_or(u32::MAX), Ordering::Relaxed);

            let now = Instant::now();
            *next = (*next).max(now.checked_sub(MAX_CATCH_UP).unwrap_or(now)) + pause;
        })
    }
}

/// Spaces the requests to one device by the rate of its network, if that has its own.
#[derive(Debug)]
pub(crate) struct NetworkPacer {
    snmp: Snmp,
    ip: IpAddr,
    /// The pacer of the node's own rate, where that applies too.
    node: Option<Arc<TcpPacer>>,
}

impl NetworkPacer {
    /// `None` unless the address is in such a network.
    pub(crate) fn for_address(snmp: &Snmp, ip: IpAddr) -> Option<Arc<dyn RequestPacer>> {
        let is_limited = !snmp.network_interval(ip).is_zero();
        is_limited.then(|| Arc::new(NetworkPacer { snmp: snmp.clone(), ip, node: None }) as _)
    }
}

impl RequestPacer for NetworkPacer {
    fn wait(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let wait = self.snmp.charge_network(self.ip, PACKETS_PER_REQUEST);
            if !wait.is_zero() {
                tokio::time::sleep(wait.min(MAX_NETWORK_WAIT)).await;
            }
            if let Some(node) = &self.node {
                node.wait().await;
            }
        })
    }
}

/// The limits that all probes of one process share.
#[derive(Debug)]
pub(crate) struct WebProbe {
    pacer: Arc<TcpPacer>,
    /// Lets one connection attempt at a time queue at the pacer, so that requests do not wait behind hundreds.
    attempt_queue: Mutex<()>,
    probes: Semaphore,
    reads: Semaphore,
}

impl WebProbe {
    /// A probe that may use the whole packet rate, because no SNMP runs beside it.
    pub(crate) fn at_full_rate(snmp: Snmp) -> WebProbe {
        WebProbe::new(snmp, 1)
    }

    /// A probe that leaves half of the packet rate to SNMP.
    pub(crate) fn at_half_rate(snmp: Snmp) -> WebProbe {
        WebProbe::new(snmp, 2)
    }

    fn new(snmp: Snmp, rate_divisor: u32) -> WebProbe {
        let pacer =
            TcpPacer { snmp, rate_divisor, next: Mutex::new(Instant::now()), interval_ms: AtomicU32::new(0) };
        WebProbe {
            pacer: Arc::new(pacer),
            attempt_queue: Mutex::new(()),
            probes: Semaphore::new(MAX_CONCURRENT_PROBES),
            reads: Semaphore::new(MAX_CONCURRENT_READS as usize),
        }
    }

    /// The pacer, for other requests that share this probe's part of the packet rate.
    pub(crate) fn pacer(&self, ip: IpAddr) -> Arc<dyn RequestPacer> {
        Arc::new(NetworkPacer { snmp: self.pacer.snmp.clone(), ip, node: Some(self.pacer.clone()) })
    }

    /// A place among the probes. One in a slow network would keep it from others, and that network's rate bounds them anyway.
    async fn probe_permit(&self, ip: IpAddr) -> Option<SemaphorePermit<'_>> {
        if self.pacer.snmp.network_interval(ip).is_zero() { self.probes.acquire().await.ok() } else { None }
    }

    /// Reads the printer at `ip`. The reading is `None` if no port is open, or if the device is not a printer.
    pub(crate) async fn read(&self, ip: IpAddr, options: &WebReadOptions) -> (Option<Reading>, WebFindings) {
        // The semaphores are never closed. The permit is held until the read starts, which bounds the waiting reads.
        let probe_permit = self.probe_permit(ip).await;
        let mut open_ports = Vec::new();
        for port in probed_ports(options) {
            if self.is_open(SocketAddr::new(ip, port)).await {
                open_ports.push(port);
            }
        }
        if open_ports.is_empty() {
            return (None, WebFindings::default());
        }

        let weight = self.pacer.interval_ms.load(Ordering::Relaxed).clamp(1, MAX_CONCURRENT_READS);
        let _read_permits = self.reads.acquire_many(weight).await;
        drop(probe_permit);

        let mut options = WebReadOptions { pacer: Some(self.pacer(ip)), ..options.clone() };
        options.ports.retain(|port| open_ports.contains(port));
        web::read_without_snmp(ip, &options).await
    }

    /// Whether one of the ports that [`Self::read`] tries is open.
    pub(crate) async fn has_open_port(&self, ip: IpAddr, options: &WebReadOptions) -> bool {
        let _permit = self.probe_permit(ip).await;
        for port in probed_ports(options) {
            if self.is_open(SocketAddr::new(ip, port)).await {
                return true;
            }
        }
        false
    }

    async fn is_open(&self, peer: SocketAddr) -> bool {
        self.pacer.snmp.wait_for_network(peer.ip(), PACKETS_PER_ATTEMPT).await;
        let turn = self.attempt_queue.lock().await;
        self.pacer.wait().await;
        drop(turn);

        web::connections::count_attempt();
        let connect = quire_platform::tcp::connect(peer, None);
        matches!(tokio::time::timeout(CONNECT_TIMEOUT, connect).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use quire_snmp::SnmpOptions;

    use super::*;

    #[test]
    fn web_probe_port_list_has_no_duplicates_and_no_raw_or_lpd_printing_ports() {
        let ports = |ipp| {
            probed_ports(&WebReadOptions { ports: vec![80, 443, 9100, 515], ipp, ..Default::default() })
        };
        assert_eq!((ports(true), ports(false)), (vec![631, 443, 80], vec![80, 443]));
    }

    #[tokio::test]
    async fn half_rate_web_probe_waits_twice_the_snmp_interval_per_packet() {
        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        let hour = Duration::from_secs(3_600);
        snmp.set_interval(hour);

        let before = Instant::now();
        let probe = WebProbe::at_half_rate(snmp);
        probe.pacer.wait().await;

        assert!(*probe.pacer.next.lock().await >= before + 2 * PACKETS_PER_ATTEMPT * hour);
        assert!(probe.pacer.wait().now_or_never().is_none(), "the second attempt waits");
    }
}
