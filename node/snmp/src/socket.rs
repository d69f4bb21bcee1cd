//! The engine's UDP sockets: one for IPv4 and one for IPv6, shared by all peers.
//!
//! This module parses no datagram and retransmits nothing. The system calls are in `quire_platform::udp`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quire_platform::{IcmpMessage, MAX_DATAGRAM_BYTES, RECEIVE_BATCH, udp};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Packets that are sent together, and ICMP errors that one socket may deliver before the other has its turn.
const BATCH: usize = 64;
/// How often one packet is retried while the kernel returns ICMP errors that earlier packets caused.
const SEND_TRIES: usize = 8;
/// The send buffer to request from the kernel, in bytes. A small packet takes about 1 KB until its interface has sent
/// it.
const SEND_BUFFER: usize = 4 << 20;
/// The TTL of all packets. No path within a site is longer, and a routing loop carries each packet this often.
pub(crate) const TTL: u32 = 32;

pub(crate) struct Sockets {
    v4: UdpSocket,
    v6: Option<UdpSocket>,
    /// Space for [`RECEIVE_BATCH`] datagrams of [`MAX_DATAGRAM_BYTES`]; pages never written to take no memory.
    buffer: Vec<u8>,
}

/// A packet that the kernel did not send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnsentPacket {
    pub(crate) peer: SocketAddr,
    pub(crate) bytes: usize,
    /// The only reason was a full queue.
    pub(crate) full: bool,
}

/// Up to [`BATCH`] packets waiting for the kernel. Their buffers are reused.
#[derive(Default)]
pub(crate) struct SendBatch {
    packets: Vec<(SocketAddr, Vec<u8>)>,
    /// How many of `packets` are in use.
    filled: usize,
    /// How many of those were sent or given up.
    sent: usize,
}

impl SendBatch {
    /// Lets `write` fill the next packet and return its peer. False if it had no packet, or the batch is full.
    pub(crate) fn add(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Option<SocketAddr>) -> bool {
        if self.filled >= BATCH {
            return false;
        }

        if self.filled == self.packets.len() {
            self.packets.push((SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), Vec::new()));
        }
        let (peer, packet) = &mut self.packets[self.filled];
        let Some(to) = write(packet) else { return false };
        *peer = to;
        self.filled += 1;
        true
    }

    /// True if every packet was accepted by the kernel or given up.
    pub(crate) fn is_done(&self) -> bool {
        self.sent == self.filled
    }

    /// True if the batch is full and none of it was sent yet.
    pub(crate) fn is_full(&self) -> bool {
        self.sent == 0 && self.filled == BATCH
    }

    /// Sends the remaining packets, each through the socket that `socket_for` returns for its peer. A packet that
    /// cannot be sent is passed to `on_unsent`. Returns false if the kernel has no room for all of them now.
    pub(crate) fn send<'a>(
        &mut self,
        socket_for: impl Fn(SocketAddr) -> Option<SockRef<'a>>,
        mut on_unsent: impl FnMut(UnsentPacket),
    ) -> bool {
        let mut tries = 0;
        while !self.is_done() {
            let rest = &self.packets[self.sent..self.filled];
            let peer = rest[0].0;
            let bytes = rest[0].1.len();
            let same_family = rest.iter().take_while(|(other, _)| other.is_ipv4() == peer.is_ipv4()).count();
            let sent = match socket_for(peer) {
                Some(socket) => udp::send(&socket, &rest[..same_family]),
                None => Err(io::ErrorKind::AddrNotAvailable.into()),
            };

            match sent {
                Ok(sent) => {
                    self.sent += sent;
                    tries = 0;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) if udp::may_concern_earlier_packet(&error) && tries < SEND_TRIES => tries += 1,
                Err(error) => {
                    self.sent += 1;
                    tries = 0;
                    on_unsent(UnsentPacket { peer, bytes, full: udp::is_queue_full(&error) });
                }
            }
        }

        self.filled = 0;
        self.sent = 0;
        true
    }
}

impl Sockets {
    /// Opens both sockets on ports that the kernel chooses. A host without IPv6 gets only the IPv4 socket.
    pub(crate) fn open(receive_buffer: usize) -> io::Result<Sockets> {
        Ok(Sockets {
            v4: open(false, receive_buffer)?,
            v6: open(true, receive_buffer).ok(),
            buffer: vec![0; RECEIVE_BATCH * MAX_DATAGRAM_BYTES],
        })
    }

    pub(crate) fn set_dscp(&self, dscp: u8) {
        udp::set_dscp(&SockRef::from(&self.v4), false, dscp);
        if let Some(v6) = &self.v6 {
            udp::set_dscp(&SockRef::from(v6), true, dscp);
        }
    }

    /// The socket that sends to a peer.
    pub(crate) fn for_peer(&self, peer: SocketAddr) -> Option<SockRef<'_>> {
        if peer.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() }.map(SockRef::from)
    }

    /// Passes the received datagrams to `on_datagram`, each with its source and remaining TTL. With `force`, it reads
    /// even if the runtime has not seen the socket become ready. True if no datagram is left.
    pub(crate) fn receive(
        &mut self,
        force: bool,
        mut on_datagram: impl FnMut(SocketAddr, Option<u8>, &[u8]),
    ) -> bool {
        read_both(&self.v4, self.v6.as_ref(), |socket, is_ipv6| {
            let mut drained = true;
            let mut read = || {
                // Read as many packets as are sent at a time, or a fast sweep of a full network would overflow the
                // buffer.
                let mut batches = 0..BATCH / RECEIVE_BATCH;
                drained = batches.any(|_| {
                    udp::receive(&SockRef::from(socket), is_ipv6, &mut self.buffer, &mut on_datagram)
                });
                // `WouldBlock` tells the runtime that the next read would find nothing.
                if drained { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            };
            let _: io::Result<()> = if force { read() } else { socket.try_io(Interest::READABLE, read) };
            drained
        })
    }

    /// Passes the received ICMP errors to `on_error`. True if none is left.
    pub(crate) fn receive_errors(&self, mut on_error: impl FnMut(IcmpMessage)) -> bool {
        read_both(&self.v4, self.v6.as_ref(), |socket, is_ipv6| {
            for _ in 0..BATCH {
                match socket.try_io(Interest::ERROR, || udp::take_error(&SockRef::from(socket), is_ipv6)) {
                    Ok(Some(icmp)) => on_error(icmp),
                    Ok(None) => {}
                    Err(_) => return true,
                }
            }
            false
        })
    }

    /// Duplicates of both sockets, for the send thread.
    pub(crate) fn duplicate(&self) -> io::Result<(Socket, Option<Socket>)> {
        let duplicate = |socket| SockRef::from(socket).try_clone();
        Ok((duplicate(&self.v4)?, self.v6.as_ref().map(duplicate).transpose()?))
    }

    /// Waits until a socket has a datagram or an error to read.
    pub(crate) async fn ready(&self) {
        const EVENTS: Interest = Interest::READABLE.add(Interest::ERROR);
        let v6 = async {
            match &self.v6 {
                Some(socket) => socket.ready(EVENTS).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.v4.ready(EVENTS) => {}
            _ = v6 => {}
        }
    }
}

/// Calls `read` with each socket, and with whether it is the IPv6 one. True if every call returns true.
fn read_both(v4: &UdpSocket, v6: Option<&UdpSocket>, mut read: impl FnMut(&UdpSocket, bool) -> bool) -> bool {
    read(v4, false) & v6.is_none_or(|socket| read(socket, true))
}

fn open(is_ipv6: bool, receive_buffer: usize) -> io::Result<UdpSocket> {
    UdpSocket::from_std(bind(is_ipv6, receive_buffer)?.into())
}

/// A non-blocking socket on a port that the kernel chooses.
pub(crate) fn bind(is_ipv6: bool, receive_buffer: usize) -> io::Result<Socket> {
    let any: IpAddr = if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let address = SocketAddr::new(any, 0);
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if is_ipv6 {
        socket.set_only_v6(true)?;
    }
    udp::configure(&socket, is_ipv6, receive_buffer)?;
    let _ = socket.set_send_buffer_size(SEND_BUFFER);
    let _ = if is_ipv6 { socket.set_unicast_hops_v6(TTL) } else { socket.set_ttl_v4(TTL) };

    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
