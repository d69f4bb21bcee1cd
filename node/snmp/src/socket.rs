//! The engine's UDP sockets: one for IPv4 and one for IPv6, shared by all peers.
//!
//! All network system calls of the crate are here. This module parses no datagram and retransmits nothing.
//!
//! Packets are sent with `sendmmsg`, [`BATCH`] a call: 4.8 us of CPU a packet, against 5.5 us one by one
//! (over loopback, where nearly all of it is kernel time). `sendmmsg` comes
//! from rustix, because nix's reads uninitialised addresses when the sent packets are counted. ICMP errors
//! come from the sockets' error queues (IP_RECVERR), where the kernel names the peer that they concern.
//!
//! Packets are received with `recvmmsg`, up to as many a call. The runtime watches the sockets only while the
//! driver wants a wake-up for each packet: under heavy load, wake-ups cost more than all else (`poll_mode`).

use std::cell::RefCell;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, RawFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, MultiHeaders, RecvMsg, SockaddrIn, SockaddrIn6, SockaddrLike, recvmmsg,
    recvmsg, setsockopt, sockopt,
};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use crate::engine::IcmpError;

/// Packets a system call, and datagrams that one socket may deliver before the others have their turn.
pub(crate) const BATCH: usize = 64;
/// Datagrams a system call while each packet wakes the driver.
const WAKEUP_BATCH: usize = 16;
/// Times that one packet is tried while the kernel answers with ICMP errors that earlier ones caused.
const SEND_TRIES: usize = 8;
/// What to ask of the kernel for sending, octets: a small packet counts for about 1 KB until its interface has it.
const SEND_BUFFER: usize = 4 << 20;
/// The largest UDP payload.
const MAX_DATAGRAM_BYTES: usize = 65_535;

thread_local! {
    /// Where `recvmmsg` puts addresses and lengths, made once and not for every look. It is full of pointers, so it cannot
    /// go with the engine from thread to thread. Each family has its own: the length that the kernel leaves with an
    /// address is the room for the next one. So it is with control messages, and each datagram brings just one.
    static FROM_V4: RefCell<MultiHeaders<SockaddrIn>> = RefCell::new(headers());
    static FROM_V6: RefCell<MultiHeaders<SockaddrIn6>> = RefCell::new(headers());
}

/// Room for addresses, and for the time to live.
fn headers<S: SockaddrLike + Copy>() -> MultiHeaders<S> {
    MultiHeaders::preallocate(BATCH, Some(nix::cmsg_space!(libc::c_int)))
}

pub(crate) struct Sockets {
    v4: WatchedSocket,
    v6: Option<WatchedSocket>,
    /// Space for [`BATCH`] datagrams of [`MAX_DATAGRAM_BYTES`]; pages never written to take no memory.
    buffer: Vec<u8>,
}

/// A socket and its optional registration with the runtime.
struct WatchedSocket {
    socket: Socket,
    /// The same socket under another descriptor, so that it can be closed alone.
    watch: Option<UdpSocket>,
}

/// The outcome of one read from the sockets.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceiveCount {
    /// Datagrams and errors.
    pub(crate) count: usize,
    /// Nothing was left in the buffer at that moment.
    pub(crate) drained: bool,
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
        of: impl Fn(SocketAddr) -> Option<&'a Socket>,
        mut refused: impl FnMut(UnsentPacket),
    ) -> bool {
        let mut tries = 0;
        while !self.is_done() {
            let rest = &self.packets[self.sent..self.filled];
            let (peer, octets) = (rest[0].0, rest[0].1.len());
            let run = rest.iter().take_while(|(other, _)| other.is_ipv4() == peer.is_ipv4()).count();
            let sent = match of(peer) {
                Some(socket) => send_some(socket, &rest[..run]),
                None => Err(io::ErrorKind::AddrNotAvailable.into()),
            };
            match sent {
                Ok(sent) => {
                    self.sent += sent;
                    tries = 0;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) if is_unreachable(error.raw_os_error()) && tries < SEND_TRIES => tries += 1,
                Err(error) => {
                    self.sent += 1;
                    tries = 0;
                    refused(UnsentPacket {
                        peer,
                        bytes: octets,
                        full: error.raw_os_error() == Some(libc::ENOBUFS),
                    });
                }
            }
        }
        (self.filled, self.sent) = (0, 0);
        true
    }
}

impl WatchedSocket {
    fn open(address: SocketAddr, receive_buffer: usize) -> io::Result<WatchedSocket> {
        let mut port = WatchedSocket { socket: open(address, receive_buffer)?, watch: None };
        port.watch()?;
        Ok(port)
    }

    fn watch(&mut self) -> io::Result<()> {
        if self.watch.is_none() {
            self.watch = Some(UdpSocket::from_std(self.socket.try_clone()?.into())?);
        }
        Ok(())
    }

    /// Runs non-blocking I/O. While the runtime watches the socket, it runs only after a readiness event.
    fn try_io<T>(&self, reason: Interest, work: impl FnOnce(&Socket) -> io::Result<T>) -> io::Result<T> {
        match &self.watch {
            Some(watch) => watch.try_io(reason, || work(&self.socket)),
            None => work(&self.socket),
        }
    }

    /// Hands over at most [`BATCH`] datagrams.
    fn receive<S: SockaddrLike + Copy>(
        &self,
        unasked: bool,
        room: &mut [u8],
        headers: &mut MultiHeaders<S>,
        mut take: impl FnMut(S, Option<u8>, &[u8]),
    ) -> ReceiveCount {
        let mut heard = ReceiveCount { count: 0, drained: true };
        let mut work = |socket: &Socket| {
            // Whoever is woken by each packet finds few at a time.
            let most = if self.watch.is_some() { WAKEUP_BATCH } else { BATCH };
            let parts = room.chunks_mut(MAX_DATAGRAM_BYTES).take(most).map(|part| [IoSliceMut::new(part)]);
            let mut parts = parts.collect::<Vec<_>>();
            let came = recvmmsg(socket.as_raw_fd(), headers, parts.iter_mut(), MsgFlags::MSG_DONTWAIT, None);
            match came {
                Ok(came) => {
                    for message in came {
                        heard.count += 1;
                        if let (Some(from), Some(datagram)) = (message.address, message.iovs().next()) {
                            take(from, ttl(&message), datagram);
                        }
                    }
                    heard.drained = heard.count < most;
                }
                Err(Errno::EAGAIN) => {}
                // An ICMP error, that the error queue tells in full.
                Err(_) => (heard.count, heard.drained) = (1, false),
            }
            // Fewer than there was room for: the next call would find nothing, and the runtime should know.
            if heard.drained { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        };
        let _: io::Result<()> =
            if unasked { work(&self.socket) } else { self.try_io(Interest::READABLE, work) };
        heard
    }

    /// Hands over whom ICMP errors were about.
    fn receive_errors<S: SockaddrLike + Copy>(&self, mut take: impl FnMut(S, IcmpError)) -> ReceiveCount {
        let mut heard = ReceiveCount::default();
        while heard.count < BATCH {
            match self.try_io(Interest::ERROR, |socket| take_error::<S>(socket.as_raw_fd())) {
                Ok(about) => {
                    heard.count += 1;
                    if let Some((peer, icmp)) = about {
                        take(peer, icmp);
                    }
                }
                Err(_) => {
                    heard.drained = true;
                    break;
                }
            }
        }
        heard
    }

    async fn ready(&self) {
        match &self.watch {
            Some(watch) => drop(watch.ready(Interest::READABLE | Interest::ERROR).await),
            None => std::future::pending().await,
        }
    }
}

impl ReceiveCount {
    fn merge(self, other: ReceiveCount) -> ReceiveCount {
        ReceiveCount { count: self.count + other.count, drained: self.drained && other.drained }
    }
}

impl Sockets {
    /// Opens both on ports of the kernel's choice; a host without IPv6 has only the one.
    pub(crate) fn open(receive_buffer: usize) -> io::Result<Sockets> {
        Ok(Sockets {
            v4: WatchedSocket::open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), receive_buffer)?,
            v6: WatchedSocket::open(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), receive_buffer).ok(),
            buffer: vec![0; BATCH * MAX_DATAGRAM_BYTES],
        })
    }

    /// Sets whether the runtime wakes the driver for packets; otherwise the driver polls. Returns the new
    /// state.
    pub(crate) fn set_watched(&mut self, wanted: bool) -> bool {
        let mut ports = std::iter::once(&mut self.v4).chain(&mut self.v6);
        if !wanted {
            ports.for_each(|port| port.watch = None);
            return false;
        }
        // Where the kernel has no room to watch them, looking goes on.
        ports.all(|port| port.watch().is_ok())
    }

    /// The socket that sends to a peer.
    pub(crate) fn for_peer(&self, peer: SocketAddr) -> Option<&Socket> {
        let port = if peer.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() };
        port.map(|port| &port.socket)
    }

    /// Hands over what has come, with what was left of its time to live; `unasked`: even if the runtime has not seen anything
    /// come yet.
    pub(crate) fn receive(
        &mut self,
        unasked: bool,
        mut take: impl FnMut(SocketAddr, Option<u8>, &[u8]),
    ) -> ReceiveCount {
        let room = &mut self.buffer;
        let v4 = FROM_V4.with_borrow_mut(|headers| {
            let take =
                |from: SockaddrIn, ttl, datagram: &[u8]| take(SocketAddr::V4(from.into()), ttl, datagram);
            self.v4.receive(unasked, room, headers, take)
        });
        let Some(v6) = &self.v6 else { return v4 };
        v4.merge(FROM_V6.with_borrow_mut(|headers| {
            let take =
                |from: SockaddrIn6, ttl, datagram: &[u8]| take(SocketAddr::V6(from.into()), ttl, datagram);
            v6.receive(unasked, room, headers, take)
        }))
    }

    /// Hands over whom ICMP errors were about.
    pub(crate) fn receive_errors(&self, mut take: impl FnMut(SocketAddr, IcmpError)) -> ReceiveCount {
        let v4 = self.v4.receive_errors(|at: SockaddrIn, icmp| take(SocketAddr::V4(at.into()), icmp));
        let Some(v6) = &self.v6 else { return v4 };
        v4.merge(v6.receive_errors(|at: SockaddrIn6, icmp| take(SocketAddr::V6(at.into()), icmp)))
    }

    /// The same sockets once more, for a thread of its own.
    pub(crate) fn duplicate(&self) -> io::Result<(Socket, Option<Socket>)> {
        let v6 = self.v6.as_ref().map(|port| port.socket.try_clone()).transpose()?;
        Ok((self.v4.socket.try_clone()?, v6))
    }

    /// Waits until something can be read, or an error; for ever while nobody watches.
    pub(crate) async fn ready(&self) {
        let v6 = async {
            match &self.v6 {
                Some(port) => port.ready().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.v4.ready() => {}
            () = v6 => {}
        }
    }
}

fn open(address: SocketAddr, receive_buffer: usize) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
        setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?;
    } else {
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
        setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?;
    }
    // All of our questions are shorter than any link's packet. Saying so spares the kernel an identifier a packet,
    // which is a twentieth of what a packet costs.
    if address.is_ipv4() {
        let _ = set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE);
    }
    let _ = socket.set_send_buffer_size(SEND_BUFFER);
    // The kernel gives what it may, all of it to whoever may set up networks; a smaller buffer loses answers to a fast sweep
    // or to very many reads, nothing else.
    if setsockopt(&socket, sockopt::RcvBufForce, &receive_buffer).is_err() {
        let _ = socket.set_recv_buffer_size(receive_buffer);
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Sends packets of one address family; gives how many the kernel took. An error is about the first of them, or an
/// ICMP error about an earlier packet, that the kernel reports on whichever call comes next.
fn send_some(socket: impl AsFd, packets: &[(SocketAddr, Vec<u8>)]) -> io::Result<usize> {
    if let [(peer, packet)] = packets {
        return Ok(rustix::net::sendto(socket, packet, SendFlags::empty(), peer).map(|_| 1)?);
    }
    let peers: Vec<_> = packets.iter().map(|(peer, _)| SocketAddrAny::from(*peer)).collect();
    let slices: Vec<_> = packets.iter().map(|(_, packet)| [IoSlice::new(packet)]).collect();
    let mut controls: Vec<_> = packets.iter().map(|_| SendAncillaryBuffer::default()).collect();
    let mut headers: Vec<_> = (peers.iter().zip(&slices).zip(&mut controls))
        .map(|((peer, slice), control)| MMsgHdr::new_with_addr(peer, slice, control))
        .collect();
    Ok(sendmmsg(socket, &mut headers, SendFlags::empty())?)
}

/// EACCES is what the kernel makes of some prohibitions.
fn is_unreachable(errno: Option<i32>) -> bool {
    matches!(errno, Some(libc::ECONNREFUSED | libc::EHOSTUNREACH | libc::ENETUNREACH | libc::EACCES))
}

/// What was left of a datagram's time to live, or hop limit.
fn ttl<S>(message: &RecvMsg<'_, '_, S>) -> Option<u8> {
    message.cmsgs().ok()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => u8::try_from(ttl).ok(),
        _ => None,
    })
}

/// Takes one ICMP error from the socket's error queue: whom it is about, where it says that nothing gets there.
fn take_error<S: SockaddrLike + Copy>(fd: RawFd) -> io::Result<Option<(S, IcmpError)>> {
    let mut quoted = [0; 64];
    let mut buffers = [IoSliceMut::new(&mut quoted)];
    // The error, whom it is from, and the time to live.
    let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6, libc::c_int);
    let message = recvmsg::<S>(fd, &mut buffers, Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
    let icmp = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            icmp(&error)
        }
        _ => None,
    });
    Ok(message.address.zip(icmp))
}

/// What an ICMP error says; `None` where the packet may have arrived.
fn icmp(error: &libc::sock_extended_err) -> Option<IcmpError> {
    const DESTINATION_UNREACHABLE: u8 = 3;
    const V6_DESTINATION_UNREACHABLE: u8 = 1;
    let errno = i32::try_from(error.ee_errno).ok();
    match (error.ee_origin, error.ee_type, error.ee_code) {
        // RFC 1812 section 5.2.7.1; RFC 4443 section 3.1: prohibited, and failed by a policy.
        (libc::SO_EE_ORIGIN_ICMP, DESTINATION_UNREACHABLE, 9 | 10 | 13) => Some(IcmpError::Prohibited),
        (libc::SO_EE_ORIGIN_ICMP6, V6_DESTINATION_UNREACHABLE, 1 | 5) => Some(IcmpError::Prohibited),
        (libc::SO_EE_ORIGIN_ICMP, DESTINATION_UNREACHABLE, 0 | 6)
        | (libc::SO_EE_ORIGIN_ICMP6, V6_DESTINATION_UNREACHABLE, 0) => Some(IcmpError::NoNetwork),
        _ if errno == Some(libc::ECONNREFUSED) => Some(IcmpError::ClosedPort),
        _ => is_unreachable(errno).then_some(IcmpError::NoHost),
    }
}
