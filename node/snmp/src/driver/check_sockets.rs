//! The sockets of path checks: a new one for each, so that a firewall sees a new session.
//!
//! Only a few wait for a reply at a time, so they are polled and not registered with the runtime.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use quire_platform::{IcmpError, udp};
use socket2::SockRef;

use crate::engine::EngineCore;
use crate::guard::{CheckPacket, MAX_CHECK_PORTS};
use crate::{PacketKind, socket};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a reply is awaited.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
const BUFFER_BYTES: usize = 4_096;

struct CheckSocket {
    socket: UdpSocket,
    peer: SocketAddr,
    awaited_until: Option<Instant>,
}

#[derive(Default)]
pub(super) struct CheckSockets {
    /// By the core's port number.
    sockets: BTreeMap<u64, CheckSocket>,
    /// `None` while no reply is awaited.
    pub(super) poll_at: Option<Instant>,
}

impl CheckSockets {
    /// Sends the checks that are due. One that cannot be sent counts as missed.
    pub(super) fn transmit(&mut self, core: &mut EngineCore, now: Instant) {
        if !core.is_searching() {
            return self.sockets.clear();
        }

        let mut message = Vec::new();
        while let Some(packet) = core.poll_check(now, &mut message) {
            if self.send(packet, &message, core.guard.dscp(), now).is_err() {
                core.counters.send_errors.add(1);
                core.counters.bytes_unsent.add(message.len() as u64);
            } else {
                core.counters.by_kind.add(PacketKind::Check);
            }
        }
    }

    fn send(&mut self, packet: CheckPacket, message: &[u8], dscp: u8, now: Instant) -> io::Result<()> {
        let CheckPacket { port, peer } = packet;
        self.sockets.retain(|other, _| other + MAX_CHECK_PORTS > port);

        let check = match self.sockets.entry(port) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let socket = socket::bind(peer.is_ipv6(), BUFFER_BYTES)?;
                udp::set_dscp(&socket, peer.is_ipv6(), dscp);
                entry.insert(CheckSocket { socket: socket.into(), peer, awaited_until: None })
            }
        };

        check.awaited_until = Some(now + REPLY_TIMEOUT);
        self.poll_at.get_or_insert(now + POLL_INTERVAL);
        check.socket.send_to(message, peer).map(drop)
    }

    /// Passes the replies to the core.
    pub(super) fn receive(&mut self, core: &mut EngineCore, now: Instant) {
        if self.poll_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        for (port, check) in &mut self.sockets {
            let Some(until) = check.awaited_until.take() else { continue };
            if let Some(is_from_host) = check.take_reply(core) {
                core.handle_check_reply(*port, is_from_host, now);
            } else if now < until {
                check.awaited_until = Some(until);
                self.poll_at = Some(now + POLL_INTERVAL);
            }
        }
    }
}

impl CheckSocket {
    /// Whether the reply is the host's own; `None` if there is none.
    fn take_reply(&self, core: &EngineCore) -> Option<bool> {
        if let Ok(Some(icmp)) = udp::take_error(&SockRef::from(&self.socket), self.peer.is_ipv6()) {
            return Some(icmp.error == IcmpError::ClosedPort);
        }

        let (bytes, from) = self.socket.recv_from(&mut [0; BUFFER_BYTES]).ok()?;
        core.counters.packets_received.add(1);
        core.counters.bytes_received.add(bytes as u64);
        (from.ip() == self.peer.ip()).then_some(true)
    }
}
