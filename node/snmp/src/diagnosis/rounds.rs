//! The sans-IO state machine of a diagnosis: which packet is sent when, and what each reply shows.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quire_platform::{IcmpError, IcmpMessage, PingReply};
use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;

use crate::codec::ber::EncodedPdu;
use crate::codec::message::{self, ParsedMessage};
use crate::engine::is_truncated_id;
use crate::{Credential, SnmpRequest, VarBind};

/// The wait after a round. A router gives up on ARP after three seconds, and a printer wakes within five.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two addresses in the last round. Linux charges the error of a `prohibit` or `unreachable` route twice to
/// its limit of one a second, and sends none at all while packets come faster.
const ICMP_INTERVAL: Duration = Duration::from_millis(2_100);
/// A host unreachable that takes this long follows a failed ARP. A prompt one comes from a route.
const MIN_ARP_TIME: Duration = Duration::from_millis(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packet {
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

pub(super) struct Target {
    pub(super) peer: SocketAddr,
    /// One for each community, and then engine discovery.
    pub(super) requests: Vec<Vec<u8>>,
    pub(super) is_quick: bool,
    /// Set on a system that passes ICMP errors on only for pings.
    pub(super) ping_errors: Option<PingErrors>,
    sent_at: Duration,
    evidence: AddressEvidence,
}

/// What is needed to take the error for a ping as the error for SNMP.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PingErrors {
    /// A ping has reached the range before. Windows reports a firewall that prohibits only ping as a missing route, so a
    /// prompt error counts only then.
    pub(super) has_passed: bool,
    sent_at: Duration,
    /// The firewall that has rejected the ping with a port unreachable.
    rejected_by: Option<IpAddr>,
}

impl PingErrors {
    pub(super) fn new(has_passed: bool) -> PingErrors {
        PingErrors { has_passed, ..PingErrors::default() }
    }
}

impl Target {
    pub(super) fn new(
        peer: SocketAddr,
        credentials: &[Arc<Credential>],
        request: &SnmpRequest,
        id: u32,
    ) -> Self {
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
            ping_errors: None,
            sent_at: Duration::ZERO,
            evidence: AddressEvidence::default(),
        }
    }

    fn has_answered(&self) -> bool {
        self.evidence.reply() >= Reply::Device
    }

    fn packets(&self, round: Round) -> Vec<Packet> {
        let mut packets = self.packets_with_udp_errors(round);
        if self.ping_errors.is_none() || self.has_answered() {
            return packets;
        }

        // A router sends few errors, so the ping must be the first packet, or the only one, that asks for one.
        match round {
            Round::Full => {
                packets.retain(|packet| *packet != Packet::Ping);
                packets.insert(0, Packet::Ping);
            }
            Round::Slow if packets == [Packet::Snmp(0)] => packets[0] = Packet::Ping,
            Round::First | Round::Slow => {}
        }
        packets
    }

    fn packets_with_udp_errors(&self, round: Round) -> Vec<Packet> {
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
    pub(super) fn record(&mut self, reply: Reply, sender: Option<IpAddr>) {
        if reply > self.evidence.reply() {
            self.evidence.set_reply(reply);
            self.evidence.sender = sender.map(|sender| sender.to_string());
        }
    }

    /// Records an error for a packet that was sent `delay` ago.
    fn record_error(&mut self, icmp: IcmpMessage, delay: Duration) {
        let reply = match icmp.error {
            IcmpError::ClosedPort => Reply::ClosedPort,
            IcmpError::Prohibited | IcmpError::Rejected => Reply::Prohibited,
            IcmpError::NoHost if delay >= MIN_ARP_TIME => Reply::NoHost,
            IcmpError::NoHost | IcmpError::NoNetwork => Reply::NoRoute,
            IcmpError::TimeExceeded => Reply::Loop,
        };

        if reply > self.evidence.reply() {
            self.evidence.is_host_unreachable = reply == Reply::NoRoute && icmp.error == IcmpError::NoHost;
        }
        self.record(reply, icmp.sender);
    }

    fn record_ping_error(&mut self, icmp: IcmpMessage, now: Duration) {
        let Some(ping) = &mut self.ping_errors else { return };
        let delay = now.saturating_sub(ping.sent_at);
        ping.has_passed |= icmp.error == IcmpError::NoHost && delay >= MIN_ARP_TIME;

        match icmp.error {
            IcmpError::Rejected => ping.rejected_by = icmp.sender,
            IcmpError::TimeExceeded => self.record_error(icmp, delay),
            IcmpError::NoHost | IcmpError::NoNetwork if ping.has_passed => self.record_error(icmp, delay),
            _ => {}
        }
    }

    pub(super) fn into_evidence(self) -> AddressEvidence {
        let mut evidence = self.evidence;

        // Such a system does not name the sender of a port unreachable for UDP. It is the firewall that rejects the ping.
        if let Some(firewall) = self.ping_errors.and_then(|ping| ping.rejected_by) {
            evidence.answers_other_port = false;
            if evidence.reply() == Reply::ClosedPort {
                evidence.set_reply(Reply::Prohibited);
                evidence.sender = Some(firewall.to_string());
            }
        }
        evidence
    }
}

pub(super) enum Step {
    Send(usize, Packet),
    WaitUntil(Duration),
    Done,
}

/// The order and the times of the packets. Times count from the start.
pub(super) struct Rounds {
    pub(super) targets: Vec<Target>,
    round: Option<Round>,
    /// The rest of the round, with each packet's target.
    queue: VecDeque<(usize, Packet)>,
    next_at: Duration,
}

impl Rounds {
    pub(super) fn new(targets: Vec<Target>) -> Self {
        Rounds { targets, round: None, queue: VecDeque::new(), next_at: Duration::ZERO }
    }

    /// Leaves only the slow round.
    pub(super) fn skip_to_slow_round(&mut self) {
        self.round = Some(Round::Full);
        self.next_at = ICMP_INTERVAL;
    }

    pub(super) fn is_in_full_round(&self) -> bool {
        self.round == Some(Round::Full)
    }

    /// The end of the current pause, if the slow round runs or comes next. A router needs that pause to regain its errors.
    pub(super) fn needs_errors_until(&self) -> Option<Duration> {
        let has_slow_packets = |target: &Target| !target.packets(Round::Slow).is_empty();
        let is_needed = match self.round? {
            Round::First => false,
            Round::Full => self.queue.is_empty() && self.targets.iter().any(has_slow_packets),
            Round::Slow => true,
        };
        is_needed.then_some(self.next_at)
    }

    pub(super) fn poll(&mut self, now: Duration, packet_interval: impl Fn(IpAddr) -> Duration) -> Step {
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

        let target = &mut self.targets[index];
        target.sent_at = now;
        if let (Packet::Ping, Some(ping)) = (packet, &mut target.ping_errors) {
            ping.sent_at = now;
        }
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

    pub(super) fn handle_icmp(&mut self, icmp: IcmpMessage, now: Duration) {
        let Some(target) = self.target_at(icmp.peer.ip()) else { return };
        if icmp.peer.port() != target.peer.port() {
            target.evidence.answers_other_port |= icmp.error == IcmpError::ClosedPort;
            return;
        }

        target.record_error(icmp, now.saturating_sub(target.sent_at));
    }

    pub(super) fn handle_ping_reply(&mut self, reply: PingReply, now: Duration) {
        match reply {
            PingReply::Echo(from) => {
                let Some(target) = self.target_at(from.into()) else { return };
                target.evidence.answers_ping = true;
                if let Some(ping) = &mut target.ping_errors {
                    ping.has_passed = true;
                }
            }
            PingReply::Error(icmp) => {
                let Some(target) = self.target_at(icmp.peer.ip()) else { return };
                target.record_ping_error(icmp, now);
            }
        }
    }

    /// Matches by the request's id, because a device may answer from another address.
    pub(super) fn handle_datagram(
        &mut self,
        datagram: &[u8],
        first_id: u32,
        is_printer: fn(&[VarBind]) -> bool,
    ) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::ber::MIN_REQUEST_ID;

    /// Diagnoses 16 addresses behind a router that sends this error after `delay`. Like Linux for the error of a route, it
    /// takes a second's tokens for each packet, and sends the error only if as many are left.
    fn replies_behind_router(
        error: IcmpError,
        delay: Duration,
        ping_errors: Option<PingErrors>,
    ) -> Vec<Reply> {
        let credentials = [Arc::new(Credential::v2c("public").unwrap())];
        let request = SnmpRequest::Get(Vec::new());
        let target = |host: u8| Target {
            ping_errors,
            ..Target::new(([10, 1, 0, host], 161).into(), &credentials, &request, MIN_REQUEST_ID)
        };
        let mut rounds = Rounds::new((1..=16).map(target).collect());

        let tick = Duration::from_millis(10);
        let mut errors = VecDeque::new();
        let cost = Duration::from_secs(1);
        let mut tokens = Duration::ZERO;
        for now in (0..9_000_u32).map(|ticks| tick * ticks) {
            tokens = (tokens + tick).min(5 * cost);
            if let Some((_, peer)) = errors.pop_front_if(|(at, _): &mut (Duration, SocketAddr)| *at <= now) {
                let icmp = IcmpMessage { peer, error, sender: None };
                match ping_errors {
                    Some(_) => rounds.handle_ping_reply(PingReply::Error(icmp), now),
                    None => rounds.handle_icmp(icmp, now),
                }
            }

            match rounds.poll(now, |_| tick) {
                Step::Send(index, packet) if tokens >= cost => {
                    tokens -= cost;
                    let is_reported = match ping_errors {
                        Some(_) => packet == Packet::Ping,
                        None => matches!(packet, Packet::Snmp(_)),
                    };
                    if tokens >= cost && is_reported {
                        tokens -= cost;
                        errors.push_back((now + delay, rounds.targets[index].peer));
                    }
                }
                Step::Done => {
                    return rounds.targets.into_iter().map(|target| target.into_evidence().reply()).collect();
                }
                _ => {}
            }
        }
        panic!("the diagnosis does not end");
    }

    #[test]
    fn routers_errors_are_needed_from_the_end_of_the_full_round_and_only_for_an_unexplained_address() {
        for (reply, expected) in [(Reply::Nothing, vec![10, 15]), (Reply::NoHost, Vec::new())] {
            let peer = ([10, 1, 0, 1], 161).into();
            let mut target = Target::new(peer, &[], &SnmpRequest::Get(Vec::new()), MIN_REQUEST_ID);
            target.record(reply, None);
            let mut rounds = Rounds::new(vec![target]);

            let mut needed_until = Vec::new();
            for second in 0..15 {
                while let Step::Send(..) = rounds.poll(Duration::from_secs(second), |_| Duration::ZERO) {
                    needed_until.extend(rounds.needs_errors_until().map(|until| until.as_secs()));
                }
            }
            assert_eq!(needed_until, expected, "{reply:?}");
        }
    }

    #[test]
    fn diagnosis_explains_every_address_although_the_router_limits_its_icmp() {
        assert_eq!(
            replies_behind_router(IcmpError::NoHost, Duration::from_secs(3), None),
            [Reply::NoHost; 16]
        );
        assert_eq!(replies_behind_router(IcmpError::NoHost, Duration::ZERO, None), [Reply::NoRoute; 16]);
        assert_eq!(replies_behind_router(IcmpError::Rejected, Duration::ZERO, None), [Reply::Prohibited; 16]);
    }

    #[test]
    fn errors_for_pings_explain_every_address_although_the_router_limits_its_icmp() {
        let replies =
            |error, delay, has_passed| replies_behind_router(error, delay, Some(PingErrors::new(has_passed)));

        assert_eq!(replies(IcmpError::NoHost, Duration::from_secs(3), false), [Reply::NoHost; 16]);
        assert_eq!(replies(IcmpError::TimeExceeded, Duration::ZERO, false), [Reply::Loop; 16]);
        assert_eq!(replies(IcmpError::NoNetwork, Duration::ZERO, true), [Reply::NoRoute; 16]);
        assert_eq!(replies(IcmpError::NoHost, Duration::ZERO, true), [Reply::NoRoute; 16]);
    }

    #[test]
    fn firewall_that_refuses_only_ping_is_not_taken_for_a_missing_route() {
        for error in [IcmpError::NoNetwork, IcmpError::NoHost, IcmpError::Rejected] {
            let replies = replies_behind_router(error, Duration::ZERO, Some(PingErrors::new(false)));
            assert_eq!(replies, [Reply::Nothing; 16], "{error:?}");
        }
    }

    #[test]
    fn closed_port_is_the_firewalls_if_that_rejects_the_ping_too() {
        let peer = SocketAddr::from(([10, 1, 0, 1], 161));
        let firewall = IpAddr::from([10, 0, 0, 1]);
        let evidence = |ping_error: IcmpError| {
            let target = Target::new(peer, &[], &SnmpRequest::Get(Vec::new()), MIN_REQUEST_ID);
            let ping_errors = Some(PingErrors::new(true));
            let mut rounds = Rounds::new(vec![Target { is_quick: true, ping_errors, ..target }]);

            let closed = IcmpMessage { peer, error: IcmpError::ClosedPort, sender: None };
            rounds.handle_icmp(closed, Duration::ZERO);
            assert_eq!(rounds.targets[0].packets(Round::Full), [Packet::Ping]);

            let refusal = IcmpMessage { peer, error: ping_error, sender: Some(firewall) };
            rounds.handle_ping_reply(PingReply::Error(refusal), Duration::ZERO);
            let evidence = rounds.targets.remove(0).into_evidence();
            (evidence.reply(), evidence.sender)
        };

        assert_eq!(evidence(IcmpError::Rejected), (Reply::Prohibited, Some(firewall.to_string())));
        assert_eq!(evidence(IcmpError::NoNetwork), (Reply::ClosedPort, None));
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
}
