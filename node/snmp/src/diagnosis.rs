//! The diagnosis of a few addresses: what comes back from each, be it an SNMP answer, an ICMP error or an echo reply.
//!
//! A sweep cannot tell this, because routers send only one ICMP error in a second or two. The last rounds here are that
//! slow. [`Rounds`] is the sans-IO state machine. It has its own sockets, so a firewall sees new sessions.
//!
//! Invariant: no SNMPv3 user is sent. Each packet is charged to the engine's rate, and needs the consent of
//! [`AddressDiagnosis::may_send`] at that moment.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use quire_platform::{IcmpError, IcmpMessage};
use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::oid::Oid;

use crate::codec::ber::{EncodedPdu, MIN_REQUEST_ID};
use crate::codec::message::{self, ParsedMessage};
use crate::engine::is_truncated_id;
use crate::ping::PingSocket;
use crate::socket::{SendBatch, Sockets};
use crate::{Credential, LINK_SHARE, PacketKind, Snmp, SnmpRequest, VarBind};

/// Traceroute's first port, which is closed on every host.
const CLOSED_PORT: u16 = 33_434;
/// The wait after a round. A router gives up on ARP after three seconds, and a printer wakes within five.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two addresses in the last round. Linux charges the error of a `prohibit` or `unreachable` route twice to
/// its limit of one a second, and sends none at all while packets come faster.
const ICMP_INTERVAL: Duration = Duration::from_millis(2_100);
/// A host unreachable that takes this long follows a failed ARP. A prompt one comes from a route.
const MIN_ARP_TIME: Duration = Duration::from_millis(900);
const RECEIVE_BUFFER: usize = 256 << 10;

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
    pub dscp: u8,
    pub may_send: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Packet {
    /// By its position in [`Target::requests`].
    Snmp(usize),
    Ping,
    ToClosedPort,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    /// One request, which also wakes a printer.
    First,
    /// All requests, and the tests of whether a silent host is on.
    Full,
    /// Slow repeats where nothing has explained the silence.
    Slow,
}

struct Target {
    peer: SocketAddr,
    /// One for each community, and then engine discovery.
    requests: Vec<Vec<u8>>,
    is_quick: bool,
    sent_at: Duration,
    evidence: AddressEvidence,
}

impl Target {
    fn new(peer: SocketAddr, credentials: &[Arc<Credential>], request: &SnmpRequest, id: u32) -> Self {
        let mut requests = Vec::new();
        for credential in credentials {
            let (Credential::V1(community) | Credential::V2c(community)) = &**credential else { continue };
            let is_v1 = matches!(**credential, Credential::V1(_));

            let mut packet = Vec::new();
            message::write_community(
                &mut packet,
                is_v1,
                community.as_bytes(),
                &EncodedPdu::new(request, is_v1),
                id,
            );
            requests.push(packet);
        }

        let mut discovery = Vec::new();
        message::write_discovery(&mut discovery, id);
        requests.push(discovery);
        Target {
            peer,
            requests,
            is_quick: false,
            sent_at: Duration::ZERO,
            evidence: AddressEvidence::default(),
        }
    }

    fn has_answered(&self) -> bool {
        self.evidence.reply() >= Reply::Device
    }

    fn packets(&self, round: Round) -> Vec<Packet> {
        let requests = (0..self.requests.len()).map(Packet::Snmp);
        let is_unexplained = self.evidence.reply() == Reply::Nothing;
        let is_on = self.evidence.answers_ping || self.evidence.answers_other_port;

        match round {
            _ if self.has_answered() => Vec::new(),
            Round::First => vec![Packet::Snmp(0)],
            Round::Full if is_unexplained => requests.chain([Packet::ToClosedPort, Packet::Ping]).collect(),
            Round::Full if self.is_quick && self.evidence.reply() != Reply::Prohibited => Vec::new(),
            // A gateway may report its own closed port from another address.
            Round::Full if self.evidence.reply() == Reply::Prohibited => {
                requests.chain([Packet::Ping]).collect()
            }
            Round::Full => requests.collect(),
            Round::Slow if self.is_quick => Vec::new(),
            Round::Slow if is_on => requests.chain([Packet::ToClosedPort]).collect(),
            Round::Slow if is_unexplained => vec![Packet::Snmp(0)],
            Round::Slow => Vec::new(),
        }
    }

    /// Keeps the reply that says most.
    fn record(&mut self, reply: Reply, sender: Option<IpAddr>) {
        if reply > self.evidence.reply() {
            self.evidence.set_reply(reply);
            self.evidence.sender = sender.map(|sender| sender.to_string());
        }
    }
}

enum Step {
    Send(usize, Packet),
    WaitUntil(Duration),
    Done,
}

/// The order and the times of the packets. Times count from the start.
struct Rounds {
    targets: Vec<Target>,
    round: Option<Round>,
    /// The rest of the round, with each packet's target.
    queue: VecDeque<(usize, Packet)>,
    next_at: Duration,
}

impl Rounds {
    fn new(targets: Vec<Target>) -> Self {
        Rounds { targets, round: None, queue: VecDeque::new(), next_at: Duration::ZERO }
    }

    fn poll(&mut self, now: Duration, packet_interval: impl Fn(IpAddr) -> Duration) -> Step {
        if self.targets.iter().all(Target::has_answered) {
            return Step::Done;
        }
        if now < self.next_at {
            return Step::WaitUntil(self.next_at);
        }

        if self.queue.is_empty() {
            self.begin_round();
        }
        let Some((index, packet)) = self.queue.pop_front() else { return Step::Done };

        let pause = match self.queue.front() {
            None => REPLY_TIMEOUT,
            Some((next, _)) if *next != index && self.round == Some(Round::Slow) => ICMP_INTERVAL,
            Some(_) => Duration::ZERO,
        };
        self.next_at = now + pause.max(packet_interval(self.targets[index].peer.ip()));
        self.targets[index].sent_at = now;
        Step::Send(index, packet)
    }

    fn begin_round(&mut self) {
        let round = match self.round {
            None => Round::First,
            Some(Round::First) => Round::Full,
            Some(Round::Full) => Round::Slow,
            Some(Round::Slow) => return,
        };

        self.round = Some(round);
        for (index, target) in self.targets.iter().enumerate() {
            self.queue.extend(target.packets(round).into_iter().map(|packet| (index, packet)));
        }
    }

    fn target_at(&mut self, ip: IpAddr) -> Option<&mut Target> {
        self.targets.iter_mut().find(|target| target.peer.ip() == ip)
    }

    fn handle_icmp(&mut self, icmp: IcmpMessage, now: Duration) {
        let Some(target) = self.target_at(icmp.peer.ip()) else { return };
        if icmp.peer.port() != target.peer.port() {
            target.evidence.answers_other_port |= icmp.error == IcmpError::ClosedPort;
            return;
        }

        let reply = match icmp.error {
            IcmpError::ClosedPort => Reply::ClosedPort,
            IcmpError::Prohibited | IcmpError::Rejected => Reply::Prohibited,
            IcmpError::NoHost if now >= target.sent_at + MIN_ARP_TIME => Reply::NoHost,
            IcmpError::NoHost | IcmpError::NoNetwork => Reply::NoRoute,
            IcmpError::TimeExceeded => Reply::Loop,
        };
        if reply > target.evidence.reply() {
            target.evidence.is_host_unreachable = reply == Reply::NoRoute && icmp.error == IcmpError::NoHost;
        }
        target.record(reply, icmp.sender);
    }

    fn handle_echo_reply(&mut self, from: IpAddr) {
        if let Some(target) = self.target_at(from) {
            target.evidence.answers_ping = true;
        }
    }

    /// Matches by the request's id, because a device may answer from another address.
    fn handle_datagram(&mut self, datagram: &[u8], first_id: u32, is_printer: fn(&[VarBind]) -> bool) {
        let (id, reply) = match message::parse(datagram) {
            Ok(ParsedMessage::V3(report)) => (report.id, Reply::Engine),
            Ok(ParsedMessage::Community { pdu, .. }) => match pdu.decode() {
                Ok((response, _)) if is_printer(&response.varbinds) => (pdu.id, Reply::Printer),
                _ => (pdu.id, Reply::Device),
            },
            Err(_) => return,
        };

        let is_answered = |sent: u32| id == i64::from(sent) || is_truncated_id(id, sent);
        if let Some((target, _)) =
            self.targets.iter_mut().zip(first_id..).find(|(_, sent)| is_answered(*sent))
        {
            target.record(reply, None);
        }
    }
}

impl AddressDiagnosis {
    /// Returns the evidence for each peer, in their order. It takes up to 15 seconds, and two more for each silent peer
    /// that is not quick.
    pub async fn run(self, snmp: &Snmp) -> io::Result<Vec<AddressEvidence>> {
        let mut sockets = Sockets::open(RECEIVE_BUFFER)?;
        let ping = if self.ping { PingSocket::open(RECEIVE_BUFFER).ok() } else { None };
        sockets.set_dscp(self.dscp);
        if let Some(ping) = &ping {
            ping.set_dscp(self.dscp);
        }

        let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let first_id = MIN_REQUEST_ID + (random >> 2);
        let mut rounds = Rounds::new(self.targets(first_id));
        if self.only_slow {
            rounds.round = Some(Round::Full);
            rounds.next_at = ICMP_INTERVAL;
        }
        let started = Instant::now();

        loop {
            let now = started.elapsed();
            sockets.receive_errors(|icmp| rounds.handle_icmp(icmp, now));
            sockets
                .receive(false, |_, _, datagram| rounds.handle_datagram(datagram, first_id, self.is_printer));
            if let Some(ping) = &ping {
                ping.receive(|from| rounds.handle_echo_reply(from.into()));
            }

            // The rounds time their packets, so they keep the pace of each network themselves.
            let interval = |ip| snmp.network_interval(ip).max(snmp.interval() * LINK_SHARE);
            match rounds.poll(now, interval) {
                Step::Done => break,
                Step::Send(index, packet) => {
                    let target = &mut rounds.targets[index];
                    if !(self.may_send)(target.peer.ip()) {
                        return Err(io::Error::other(
                            "the search was paused, its hours have ended, or an address was excluded",
                        ));
                    }
                    snmp.count_external_packet();
                    snmp.charge_network(target.peer.ip(), 1);
                    if send(target, packet, &sockets, ping.as_ref()) {
                        snmp.count_as(if packet == Packet::Ping {
                            PacketKind::Ping
                        } else {
                            PacketKind::Check
                        });
                    }
                }
                Step::WaitUntil(at) => tokio::select! {
                    () = sockets.ready() => {}
                    Some(()) = OptionFuture::from(ping.as_ref().map(PingSocket::ready)) => {}
                    () = tokio::time::sleep_until((started + at).into()) => {}
                },
            }
            tokio::task::yield_now().await;
        }

        for target in &mut rounds.targets {
            snmp.add_icmp_history(target.peer.ip(), &mut target.evidence);
        }
        Ok(rounds.targets.into_iter().map(|target| target.evidence).collect())
    }

    fn targets(&self, first_id: u32) -> Vec<Target> {
        let request = SnmpRequest::Get(self.oids.clone());
        let numbered = self.peers.iter().zip(first_id..);
        let mut targets = Vec::from_iter(
            numbered.map(|((peer, credentials), id)| Target::new(*peer, credentials, &request, id)),
        );
        targets.iter_mut().rev().take(self.quick).for_each(|target| target.is_quick = true);
        targets
    }
}

/// Returns whether the kernel has accepted the packet.
fn send(target: &mut Target, packet: Packet, sockets: &Sockets, ping: Option<&PingSocket>) -> bool {
    let (to, bytes) = match packet {
        Packet::Snmp(position) => (target.peer, target.requests[position].as_slice()),
        Packet::ToClosedPort => (SocketAddr::new(target.peer.ip(), CLOSED_PORT), b"Quire".as_slice()),
        Packet::Ping => {
            let (Some(ping), IpAddr::V4(ip)) = (ping, target.peer.ip()) else { return false };
            // The requests show whether this node can send there, so a failure is no evidence.
            return ping.send(ip).is_ok();
        }
    };

    let mut batch = SendBatch::default();
    batch.add(|buffer| {
        buffer.extend_from_slice(bytes);
        Some(to)
    });

    let mut unsent = None;
    let is_done = batch.send(|peer| sockets.for_peer(peer), |packet| unsent = Some(packet));
    if unsent.as_ref().is_some_and(|packet| !packet.full) && to == target.peer {
        target.record(Reply::NotSent, None);
    }
    is_done && unsent.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Diagnoses 16 addresses behind a router that sends this error after `delay`. Like Linux for the error of a route, it
    /// takes a second's tokens for each packet, and sends the error only if as many are left.
    fn replies_behind_router(error: IcmpError, delay: Duration) -> Vec<Reply> {
        let credentials = [Arc::new(Credential::v2c("public").unwrap())];
        let request = SnmpRequest::Get(Vec::new());
        let target =
            |host: u8| Target::new(([10, 1, 0, host], 161).into(), &credentials, &request, MIN_REQUEST_ID);
        let mut rounds = Rounds::new((1..=16).map(target).collect());

        let tick = Duration::from_millis(10);
        let mut errors = VecDeque::new();
        let cost = Duration::from_secs(1);
        let mut tokens = Duration::ZERO;
        for now in (0..9_000_u32).map(|ticks| tick * ticks) {
            tokens = (tokens + tick).min(5 * cost);
            if let Some((_, peer)) = errors.pop_front_if(|(at, _): &mut (Duration, SocketAddr)| *at <= now) {
                rounds.handle_icmp(IcmpMessage { peer, error, sender: None }, now);
            }

            match rounds.poll(now, |_| tick) {
                Step::Send(index, packet) if tokens >= cost => {
                    tokens -= cost;
                    if tokens >= cost && matches!(packet, Packet::Snmp(_)) {
                        tokens -= cost;
                        errors.push_back((now + delay, rounds.targets[index].peer));
                    }
                }
                Step::Done => return rounds.targets.iter().map(|target| target.evidence.reply()).collect(),
                _ => {}
            }
        }
        panic!("the diagnosis does not end");
    }

    #[test]
    fn diagnosis_explains_every_address_although_the_router_limits_its_icmp() {
        assert_eq!(replies_behind_router(IcmpError::NoHost, Duration::from_secs(3)), [Reply::NoHost; 16]);
        assert_eq!(replies_behind_router(IcmpError::NoHost, Duration::ZERO), [Reply::NoRoute; 16]);
        assert_eq!(replies_behind_router(IcmpError::Rejected, Duration::ZERO), [Reply::Prohibited; 16]);
    }

    #[test]
    fn quick_target_gets_no_slow_round_and_nothing_after_an_error() {
        let peer = SocketAddr::from(([10, 1, 0, 1], 161));
        let target = Target::new(peer, &[], &SnmpRequest::Get(Vec::new()), MIN_REQUEST_ID);
        let mut rounds = Rounds::new(vec![Target { is_quick: true, ..target }]);
        let counts =
            |rounds: &Rounds| [Round::Full, Round::Slow].map(|round| rounds.targets[0].packets(round).len());
        assert_eq!(counts(&rounds), [3, 0]);

        rounds.handle_icmp(IcmpMessage { peer, error: IcmpError::NoHost, sender: None }, Duration::ZERO);
        assert_eq!(counts(&rounds), [0, 0]);
        assert!(rounds.targets[0].evidence.is_host_unreachable);
    }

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
            dscp: 0,
            may_send: Box::new(|_| false),
        };

        assert!(diagnosis.run(&snmp).await.is_err());
        assert_eq!(device.recv(&mut [0; 512]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
