//! The diagnosis of a few addresses: what comes back from each, be it an SNMP answer, an ICMP error or an echo reply.
//!
//! A sweep cannot tell this, because routers send only one ICMP error in a second or two. The last rounds here are that
//! slow. [`Rounds`] is the sans-IO state machine. It has its own sockets, so a firewall sees new sessions.
//!
//! Windows passes no ICMP error on to a socket with many peers. There, pings show absent hosts and missing routes, and
//! [`ConnectedSockets`] show closed ports.
//!
//! Invariant: no SNMPv3 user is sent. Each packet is charged to the engine's rate, and needs the consent of
//! [`AddressDiagnosis::may_send`] at that moment.

mod connected;
mod rounds;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use quire_platform::ping::Pinger;
use quire_platform::udp::REPORTS_ICMP_ERRORS;
use quire_platform::{IcmpError, IcmpMessage};
use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::oid::Oid;

use self::connected::{ConnectedReply, ConnectedSockets};
use self::rounds::{Packet, PingErrors, Rounds, Step, Target};
use crate::codec::ber::MIN_REQUEST_ID;
use crate::socket::{SendBatch, Sockets, TTL};
use crate::{Credential, LINK_SHARE, PacketKind, Snmp, SnmpRequest, VarBind};

/// Traceroute's first port, which is closed on every host.
const CLOSED_PORT: u16 = 33_434;
const RECEIVE_BUFFER: usize = 256 << 10;
/// How long sweeps wait beyond the time of the next packet, which a busy machine sends late.
const HOLD_MARGIN: Duration = Duration::from_secs(1);

/// The addresses to diagnose, and how.
pub struct AddressDiagnosis {
    /// Each with the credentials that it may be offered. Only the communities are used.
    pub peers: Vec<(SocketAddr, Vec<Arc<Credential>>)>,
    /// The OIDs of the GetRequest.
    pub oids: Vec<Oid>,
    pub is_printer: fn(&[VarBind]) -> bool,
    pub ping: bool,
    /// Sends only the slow round, which asks the routers and not the hosts.
    pub only_slow: bool,
    /// The last so many peers get no slow round, and nothing more once an error has explained their silence.
    pub quick: usize,
    /// The engine's sweeps wait during the slow round, so that they do not use up the routers' errors.
    pub holds_sweeps: bool,
    pub dscp: u8,
    pub may_send: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

impl AddressDiagnosis {
    /// Whether a diagnosis on this machine learns of routers' ICMP errors.
    pub fn hears_icmp(ping: bool) -> bool {
        REPORTS_ICMP_ERRORS || ping && quire_platform::ping::check_allowed().is_ok()
    }

    /// Returns the evidence for each peer, in their order. It takes up to 15 seconds, and two more for each silent peer
    /// that is not quick.
    pub async fn run(self, snmp: &Snmp) -> io::Result<Vec<AddressEvidence>> {
        let mut sockets = DiagnosisSockets::open(self.ping, self.dscp)?;

        let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let first_id = MIN_REQUEST_ID + (random >> 2);
        let mut rounds = Rounds::new(self.targets(first_id, snmp, sockets.ping.is_some()));
        if self.only_slow {
            rounds.skip_to_slow_round();
        }
        let started = Instant::now();

        loop {
            let now = started.elapsed();
            sockets.shared.receive_errors(|icmp| rounds.handle_icmp(icmp, now));
            sockets
                .shared
                .receive(false, |_, _, datagram| rounds.handle_datagram(datagram, first_id, self.is_printer));
            if let Some(ping) = &sockets.ping {
                ping.receive(|reply| rounds.handle_ping_reply(reply, now));
            }

            // The rounds time their packets, so they keep the pace of each network themselves.
            let interval = |ip| snmp.network_interval(ip).max(snmp.interval() * LINK_SHARE);
            let step = rounds.poll(now, interval);
            if self.holds_sweeps
                && let Some(until) = rounds.needs_errors_until()
            {
                snmp.hold_sweeps(until.saturating_sub(now) + HOLD_MARGIN);
            }

            match step {
                Step::Done => break,
                Step::Send(index, packet) => {
                    self.charge(rounds.targets[index].peer.ip(), snmp)?;
                    if sockets.send(&mut rounds, index, packet) {
                        snmp.count_as(if packet == Packet::Ping {
                            PacketKind::Ping
                        } else {
                            PacketKind::Check
                        });
                    }
                }
                Step::WaitUntil(at) => match sockets.wait_until(started + at).await {
                    Some(ConnectedReply::Datagram(datagram)) => {
                        rounds.handle_datagram(&datagram, first_id, self.is_printer);
                    }
                    Some(ConnectedReply::PortUnreachable(peer)) => {
                        let icmp = IcmpMessage { peer, error: IcmpError::ClosedPort, sender: None };
                        rounds.handle_icmp(icmp, started.elapsed());
                    }
                    None => {}
                },
            }
            tokio::task::yield_now().await;
        }

        Ok(rounds.targets.into_iter().map(|target| conclude(target, snmp)).collect())
    }

    fn targets(&self, first_id: u32, snmp: &Snmp, can_ping: bool) -> Vec<Target> {
        let request = SnmpRequest::Get(self.oids.clone());
        let numbered = self.peers.iter().zip(first_id..);
        let mut targets = Vec::from_iter(
            numbered.map(|((peer, credentials), id)| Target::new(*peer, credentials, &request, id)),
        );
        targets.iter_mut().rev().take(self.quick).for_each(|target| target.is_quick = true);

        if can_ping && !REPORTS_ICMP_ERRORS {
            for target in targets.iter_mut().filter(|target| target.peer.is_ipv4()) {
                let has_passed = snmp.icmp_history().has_ping_passed(target.peer.ip());
                target.ping_errors = Some(PingErrors::new(has_passed));
            }
        }
        targets
    }

    /// Charges a packet to the rate limits. Fails if it may not be sent.
    fn charge(&self, ip: IpAddr, snmp: &Snmp) -> io::Result<()> {
        if !(self.may_send)(ip) {
            return Err(io::Error::other(
                "the search was paused, its hours have ended, or an address was excluded",
            ));
        }

        snmp.count_external_packet();
        snmp.charge_network(ip, 1);
        Ok(())
    }
}

/// A target's evidence, with what the engine knows about its range.
fn conclude(target: Target, snmp: &Snmp) -> AddressEvidence {
    let ip = target.peer.ip();
    let mut history = snmp.icmp_history();
    if target.ping_errors.is_some_and(|ping| ping.has_passed) {
        history.record_ping_passed(ip);
    }

    let mut evidence = target.into_evidence();
    history.complete(ip, &mut evidence, Instant::now());
    evidence
}

struct DiagnosisSockets {
    shared: Sockets,
    connected: ConnectedSockets,
    ping: Option<Pinger>,
}

impl DiagnosisSockets {
    fn open(may_ping: bool, dscp: u8) -> io::Result<DiagnosisSockets> {
        let shared = Sockets::open(RECEIVE_BUFFER)?;
        shared.set_dscp(dscp);

        let ping = if may_ping { Pinger::open(TTL, RECEIVE_BUFFER).ok() } else { None };
        if let Some(ping) = &ping {
            ping.set_dscp(dscp);
        }
        Ok(DiagnosisSockets { shared, connected: ConnectedSockets::default(), ping })
    }

    /// Waits until `deadline`, or until something has arrived. Only a connected socket's reply is returned.
    async fn wait_until(&mut self, deadline: Instant) -> Option<ConnectedReply> {
        tokio::select! {
            Some(reply) = self.connected.next() => Some(reply),
            () = self.shared.ready() => None,
            Some(()) = OptionFuture::from(self.ping.as_ref().map(Pinger::ready)) => None,
            () = tokio::time::sleep_until(deadline.into()) => None,
        }
    }

    /// Returns whether the kernel has accepted the packet.
    fn send(&mut self, rounds: &mut Rounds, index: usize, packet: Packet) -> bool {
        // The requests of the full round stay on the shared socket, which also hears a response from another address.
        let is_connected =
            !REPORTS_ICMP_ERRORS && (packet == Packet::ToClosedPort || !rounds.is_in_full_round());

        let target = &mut rounds.targets[index];
        let (to, bytes) = match packet {
            Packet::Snmp(position) => (target.peer, target.requests[position].as_slice()),
            Packet::ToClosedPort => (SocketAddr::new(target.peer.ip(), CLOSED_PORT), b"Quire".as_slice()),
            Packet::Ping => {
                let (Some(ping), IpAddr::V4(ip)) = (&self.ping, target.peer.ip()) else { return false };
                // The requests show whether this node can send there, so a failure is no evidence.
                return ping.send(ip).is_ok();
            }
        };
        if is_connected {
            // The full round shows whether this node can send there.
            return self.connected.send(to, bytes).is_ok();
        }

        let mut batch = SendBatch::default();
        batch.add(|buffer| {
            buffer.extend_from_slice(bytes);
            Some(to)
        });

        let mut unsent = None;
        let is_done = batch.send(|peer| self.shared.for_peer(peer), |packet| unsent = Some(packet));
        if unsent.as_ref().is_some_and(|packet| !packet.full) && to == target.peer {
            target.record(Reply::NotSent, None);
        }
        is_done && unsent.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn diagnosis_sends_nothing_to_a_forbidden_address() {
        let device = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        device.set_nonblocking(true).unwrap();
        let snmp = Snmp::bind(crate::SnmpOptions::default()).await.unwrap();
        let diagnosis = AddressDiagnosis {
            peers: vec![(device.local_addr().unwrap(), Vec::new())],
            oids: Vec::new(),
            is_printer: |_| true,
            ping: false,
            only_slow: false,
            quick: 0,
            holds_sweeps: false,
            dscp: 0,
            may_send: Box::new(|_| false),
        };

        assert!(diagnosis.run(&snmp).await.is_err());
        assert_eq!(device.recv(&mut [0; 512]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
