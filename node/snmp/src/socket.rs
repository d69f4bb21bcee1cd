//! The engine's UDP sockets: one for IPv4 and one for IPv6, shared by all peers.
//!
//! This module parses no datagram and retransmits nothing. The system calls are in `quire_platform::udp`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use quire_platform::{IcmpError, MAX_DATAGRAM_BYTES, RECEIVE_BATCH, udp};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Packets that are sent together, and ICMP errors that one socket may deliver before the other has its turn.
pub(crate) const BATCH: usize = 64;
/// Times that one packet is tried while the kernel answers with ICMP errors that earlier ones caused.
const SEND_TRIES: usize = 8;
/// What to ask of the kernel for sending, octets: a small packet counts for about 1 KB until its interface has it.
const SEND_BUFFER: usize = 4 << 20;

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
    /// Only because some queue is full.
    pub(crate) full: bool,
}

/// Up to [`BATCH`] packets waiting for the kernel. Their buffers are reused.
#[derive(Default)]
pub(crate) struct SendBatch {
    packets: Vec<(SocketAddr, Vec<u8>)>,
    filled: usize,
    sent: usize,
}

impl SendBatch {
    /// Lets `write` fill the next packet; false when it had none or the batch is full.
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

    /// True when all of it was taken by the kernel or given up.
    pub(crate) fn is_done(&self) -> bool {
        self.sent == self.filled
    }

    /// True when nothing of it was sent yet and nothing more fits.
    pub(crate) fn is_full(&self) -> bool {
        self.sent == 0 && self.filled == BATCH
    }

    /// Sends the rest, each packet by the socket `of` its peer. What cannot be sent is given to `refused`. False when the kernel
    /// had no room for all of it now.
    pub(crate) fn send<'a>(
        &mut self,
        of: impl Fn(SocketAddr) -> Option<SockRef<'a>>,
        mut refused: impl FnMut(UnsentPacket),
    ) -> bool {
        let mut tries = 0;
        while !self.is_done() {
            let rest = &self.packets[self.sent..self.filled];
            let (peer, octets) = (rest[0].0, rest[0].1.len());
            let run = rest.iter().take_while(|(other, _)| other.is_ipv4() == peer.is_ipv4()).count();
            let sent = match of(peer) {
                Some(socket) => udp::send(&socket, &rest[..run]),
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
                    refused(UnsentPacket { peer, bytes: octets, full: udp::is_queue_full(&error) });
                }
            }
        }
        (self.filled, self.sent) = (0, 0);
        true
    }
}

impl Sockets {
    /// Opens both on ports of the kernel's choice; a host without IPv6 has only the one.
    pub(crate) fn open(receive_buffer: usize) -> io::Result<Sockets> {
        Ok(Sockets {
            v4: open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), receive_buffer)?,
            v6: open(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), receive_buffer).ok(),
            buffer: vec![0; RECEIVE_BATCH * MAX_DATAGRAM_BYTES],
        })
    }

    /// The socket that sends to a peer.
    pub(crate) fn for_peer(&self, peer: SocketAddr) -> Option<SockRef<'_>> {
        if peer.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() }.map(SockRef::from)
    }

    /// Hands over what has come, with what was left of its time to live; `unasked`: even if the runtime has not seen anything
    /// come yet. True if nothing is left.
    pub(crate) fn receive(
        &mut self,
        unasked: bool,
        mut take: impl FnMut(SocketAddr, Option<u8>, &[u8]),
    ) -> bool {
        read_both(&self.v4, self.v6.as_ref(), |socket, is_ipv6| {
            let mut drained = true;
            let mut read = || {
                // As many as are sent at a time, or a fast sweep of a full network would overflow the buffer.
                let mut batches = 0..BATCH / RECEIVE_BATCH;
                drained = batches
                    .any(|_| udp::receive(&SockRef::from(socket), is_ipv6, &mut self.buffer, &mut take));
                // The next call would find nothing, and the runtime should know.
                if drained { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            };
            let _: io::Result<()> = if unasked { read() } else { socket.try_io(Interest::READABLE, read) };
            drained
        })
    }

    /// Hands over whom ICMP errors were about. True if none is left.
    pub(crate) fn receive_errors(&self, mut take: impl FnMut(SocketAddr, IcmpError)) -> bool {
        read_both(&self.v4, self.v6.as_ref(), |socket, is_ipv6| {
            for _ in 0..BATCH {
                match socket.try_io(Interest::ERROR, || udp::take_error(&SockRef::from(socket), is_ipv6)) {
                    Ok(Some((peer, icmp))) => take(peer, icmp),
                    Ok(None) => {}
                    Err(_) => return true,
                }
            }
            false
        })
    }

    /// The same sockets once more, for a thread of its own.
    pub(crate) fn duplicate(&self) -> io::Result<(Socket, Option<Socket>)> {
        let duplicate = |socket| SockRef::from(socket).try_clone();
        Ok((duplicate(&self.v4)?, self.v6.as_ref().map(duplicate).transpose()?))
    }

    /// Waits until something can be read, or an error.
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

/// Calls `read` with each socket, and with whether it is that of IPv6. True if both calls are.
fn read_both(v4: &UdpSocket, v6: Option<&UdpSocket>, mut read: impl FnMut(&UdpSocket, bool) -> bool) -> bool {
    read(v4, false) & v6.is_none_or(|socket| read(socket, true))
}

fn open(address: SocketAddr, receive_buffer: usize) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    udp::configure(&socket, address.is_ipv6(), receive_buffer)?;
    let _ = socket.set_send_buffer_size(SEND_BUFFER);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}
