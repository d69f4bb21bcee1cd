//! A driver without sockets or a clock, for the cluster simulation. A node never uses it.

mod agent;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Instant;

use super::{Callers, FULL_CHANNEL_RETRY, Snmp};
use crate::SnmpOptions;
use crate::engine::{EngineCore, IcmpError};

pub use agent::{AgentReply, MibAgent, MibValue};

/// A packet that the engine sends.
pub enum OutgoingPacket<'a> {
    Datagram(SocketAddr, &'a [u8]),
    EchoRequest(Ipv4Addr),
}

/// A packet for the engine.
pub enum IncomingPacket {
    Datagram { from: SocketAddr, ttl: u8, bytes: Vec<u8> },
    EchoReply(Ipv4Addr),
    PortClosed(SocketAddr),
    Prohibited(SocketAddr),
}

/// The engine behind an [`Snmp`] handle. Its owner carries the packets and tells the time.
pub struct SimulatedDriver {
    core: EngineCore,
    callers: Callers,
    /// The port of each peer's latest path check. The simulation has no ports, so the peer's next packet answers it.
    checks: BTreeMap<SocketAddr, u64>,
}

impl SimulatedDriver {
    pub fn new(options: SnmpOptions, now: Instant) -> (Snmp, SimulatedDriver) {
        let (snmp, callers) = Callers::new(&options);
        let mut core = EngineCore::new(options, snmp.inner.counters.clone(), now);
        core.can_ping = true;
        (snmp, SimulatedDriver { core, callers, checks: BTreeMap::new() })
    }

    /// Takes the commands of the handles. Ready if there were any.
    pub fn poll_commands(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<()> {
        let mut result = Poll::Pending;
        while let Poll::Ready(Some(command)) = self.callers.commands.poll_recv(context) {
            self.callers.handle_command(&mut self.core, command, now);
            result = Poll::Ready(());
        }
        result
    }

    pub fn receive(&mut self, packet: IncomingPacket, now: Instant) {
        if let IncomingPacket::Datagram { from, .. } | IncomingPacket::PortClosed(from) = &packet
            && let Some(port) = self.checks.remove(from)
        {
            self.core.handle_check_reply(port, true, now);
        }

        match packet {
            IncomingPacket::Datagram { from, ttl, bytes } => {
                self.core.handle_datagram(from, Some(ttl), &bytes, now)
            }
            IncomingPacket::EchoReply(from) => self.core.handle_echo_reply(from),
            IncomingPacket::PortClosed(peer) => self.core.handle_icmp(peer, IcmpError::ClosedPort, None, now),
            IncomingPacket::Prohibited(peer) => self.core.handle_icmp(peer, IcmpError::Prohibited, None, now),
        }
    }

    /// Sends what is due, delivers the results, and returns when to call it again.
    pub fn advance(&mut self, now: Instant, send: &mut dyn FnMut(OutgoingPacket<'_>)) -> Option<Instant> {
        self.core.handle_timeout(now);

        let mut datagram = Vec::new();
        while let Some(check) = self.core.poll_check(now, &mut datagram) {
            self.checks.insert(check.peer, check.port);
            send(OutgoingPacket::Datagram(check.peer, &datagram));
        }

        loop {
            while let Some(to) = self.core.poll_ping(now) {
                send(OutgoingPacket::EchoRequest(to));
            }

            let is_awaited = |ticket| self.callers.replies.is_awaited(ticket);
            let Some(to) = self.core.poll_transmit(now, is_awaited, &mut datagram) else { break };
            send(OutgoingPacket::Datagram(to, &datagram));
        }

        let retry_at = self.callers.deliver(&mut self.core).then(|| now + FULL_CHANNEL_RETRY);
        self.core.poll_timeout().into_iter().chain(retry_at).min()
    }
}
