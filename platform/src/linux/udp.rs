//! UDP sockets that are shared by very many peers.
//!
//! Packets are sent with `sendmmsg`: 4.8 us of CPU a packet, against 5.5 us one by one (over loopback, where nearly all
//! of it is kernel time). It comes from rustix, because the version in nix reads uninitialised addresses when the sent
//! packets are counted. ICMP errors come from the sockets' error queues (IP_RECVERR), where the kernel names the peer
//! that they concern.

use std::cell::RefCell;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, MultiHeaders, RecvMsg, SockaddrIn, SockaddrIn6, SockaddrLike, recvmmsg,
    recvmsg, setsockopt, sockopt,
};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg};
use socket2::Socket;

use crate::{IcmpError, IcmpMessage, MAX_DATAGRAM_BYTES, RECEIVE_BATCH};

thread_local! {
    /// The headers in which `recvmmsg` returns addresses and lengths, allocated once and reused. They contain pointers,
    /// so the SNMP task, which moves between threads, cannot own them.
    ///
    /// The kernel overwrites a header's capacities with the lengths that it used, so a header can be reused only for
    /// the same lengths. Each address family therefore has its own, and each datagram has exactly one control message.
    static FROM_V4: RefCell<MultiHeaders<SockaddrIn>> = RefCell::new(headers());
    static FROM_V6: RefCell<MultiHeaders<SockaddrIn6>> = RefCell::new(headers());
}

/// Allocates headers with room for an address and the time to live.
fn headers<S: SockaddrLike + Copy>() -> MultiHeaders<S> {
    MultiHeaders::preallocate(RECEIVE_BATCH, Some(nix::cmsg_space!(libc::c_int)))
}

/// Whether [`take_error`] ever returns an ICMP error.
pub const REPORTS_ICMP_ERRORS: bool = true;

/// Sets the options of a new socket.
pub fn configure(socket: &Socket, is_ipv6: bool, receive_buffer: usize) -> io::Result<()> {
    if is_ipv6 {
        setsockopt(socket, sockopt::Ipv6RecvErr, &true)?;
        setsockopt(socket, sockopt::Ipv6RecvHopLimit, &true)?;
    } else {
        setsockopt(socket, sockopt::Ipv4RecvErr, &true)?;
        setsockopt(socket, sockopt::Ipv4RecvTtl, &true)?;
        // Every request fits into one packet on any link. With this option the kernel generates no IP identifier,
        // which saves a twentieth of the cost of a packet.
        let _ = set_ip_mtu_discover(socket, Ipv4PathMtuDiscovery::PROBE);
    }

    // Only a process that may configure networks gets more than `rmem_max`. The only effect of a smaller buffer is
    // lost responses during a fast sweep or very many reads.
    if setsockopt(socket, sockopt::RcvBufForce, &receive_buffer).is_err() {
        let _ = socket.set_recv_buffer_size(receive_buffer);
    }
    Ok(())
}

/// Marks the socket's packets with a DSCP (RFC 2474). Any process may set any value.
pub fn set_dscp(socket: &Socket, is_ipv6: bool, dscp: u8) {
    let class = u32::from(dscp) << 2;
    let _ = if is_ipv6 { socket.set_tclass_v6(class) } else { socket.set_tos_v4(class) };
}

/// Asks for a receive buffer of `wanted` bytes without privileges, and returns the size granted. The kernel limits the
/// request to `rmem_max`, and then doubles it for its own bookkeeping.
pub fn granted_receive_buffer(socket: &Socket, wanted: usize) -> io::Result<usize> {
    let _ = socket.set_recv_buffer_size(wanted);
    socket.recv_buffer_size()
}

/// Sends packets of one address family, and returns how many the system accepted. An error concerns the first of them,
/// or is an ICMP error for an earlier packet, which the kernel reports on the next call.
pub fn send(socket: &Socket, packets: &[(SocketAddr, Vec<u8>)]) -> io::Result<usize> {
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

/// Whether an error of [`send`] may be an ICMP error for an earlier packet.
#[must_use]
pub fn may_concern_earlier_packet(error: &io::Error) -> bool {
    is_unreachable(error.raw_os_error())
}

/// Whether an error of [`send`] means that a queue is full.
#[must_use]
pub fn is_queue_full(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
}

/// The kernel reports some ICMP prohibitions as EACCES.
fn is_unreachable(errno: Option<i32>) -> bool {
    matches!(errno, Some(libc::ECONNREFUSED | libc::EHOSTUNREACH | libc::ENETUNREACH | libc::EACCES))
}

/// Passes waiting datagrams to `take`, each with its sender and its remaining time to live. Returns true if none is
/// left.
pub fn receive(
    socket: &Socket,
    is_ipv6: bool,
    buffer: &mut [u8],
    take: impl FnMut(SocketAddr, Option<u8>, &[u8]),
) -> bool {
    match is_ipv6 {
        false => FROM_V4.with_borrow_mut(|headers| receive_batch(socket, headers, buffer, take)),
        true => FROM_V6.with_borrow_mut(|headers| receive_batch(socket, headers, buffer, take)),
    }
}

fn receive_batch<S: SockaddrLike + Copy + Into<SocketAddr>>(
    socket: &Socket,
    headers: &mut MultiHeaders<S>,
    buffer: &mut [u8],
    mut take: impl FnMut(SocketAddr, Option<u8>, &[u8]),
) -> bool {
    let parts = buffer.chunks_mut(MAX_DATAGRAM_BYTES).take(RECEIVE_BATCH).map(|part| [IoSliceMut::new(part)]);
    let mut parts = parts.collect::<Vec<_>>();
    let messages = match recvmmsg(socket.as_raw_fd(), headers, parts.iter_mut(), MsgFlags::MSG_DONTWAIT, None)
    {
        Ok(messages) => messages,
        // Any other error is an ICMP error, whose details are in the error queue.
        Err(errno) => return errno == Errno::EAGAIN,
    };

    let mut count = 0;
    for message in messages {
        count += 1;
        if let Some(from) = message.address
            && let Some(datagram) = message.iovs().next()
        {
            take(from.into(), ttl(&message), datagram);
        }
    }
    count < RECEIVE_BATCH
}

/// A datagram's remaining time to live, or hop limit.
fn ttl<S>(message: &RecvMsg<'_, '_, S>) -> Option<u8> {
    message.cmsgs().ok()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => u8::try_from(ttl).ok(),
        _ => None,
    })
}

/// Takes one ICMP error from the queue, with the peer that it concerns. Returns `None` for an error that does not show
/// the peer to be unreachable, and fails with `WouldBlock` if the queue is empty.
pub fn take_error(socket: &Socket, is_ipv6: bool) -> io::Result<Option<IcmpMessage>> {
    if is_ipv6 { read_error_queue::<SockaddrIn6>(socket) } else { read_error_queue::<SockaddrIn>(socket) }
}

fn read_error_queue<S: SockaddrLike + Copy + Into<SocketAddr>>(
    socket: &Socket,
) -> io::Result<Option<IcmpMessage>> {
    let mut quoted = [0; 64];
    let mut buffers = [IoSliceMut::new(&mut quoted)];
    // Room for the error, its sender, and the time to live.
    let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6, libc::c_int);
    let message = recvmsg::<S>(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;

    let Some(peer): Option<SocketAddr> = message.address.map(Into::into) else { return Ok(None) };

    let icmp = message.cmsgs()?.find_map(|control| {
        let (error, sender) = match control {
            ControlMessageOwned::Ipv4RecvErr(error, sender) => {
                (error, sender.map(|sender| Ipv4Addr::from(u32::from_be(sender.sin_addr.s_addr)).into()))
            }
            ControlMessageOwned::Ipv6RecvErr(error, sender) => {
                (error, sender.map(|sender| IpAddr::from(sender.sin6_addr.s6_addr)))
            }
            _ => return None,
        };
        classify_icmp(&error, sender == Some(peer.ip())).map(|error| IcmpMessage { peer, error, sender })
    });
    Ok(icmp)
}

/// Why the peer is unreachable, or `None` for any other error.
fn classify_icmp(error: &libc::sock_extended_err, is_from_peer: bool) -> Option<IcmpError> {
    const DESTINATION_UNREACHABLE: u8 = 3;
    const V6_DESTINATION_UNREACHABLE: u8 = 1;
    const TIME_EXCEEDED: u8 = 11;
    const V6_TIME_EXCEEDED: u8 = 3;

    let errno = i32::try_from(error.ee_errno).ok();
    match (error.ee_origin, error.ee_type, error.ee_code) {
        // RFC 1812 section 5.2.7.1; RFC 4443 section 3.1: prohibited, and failed by a policy.
        (libc::SO_EE_ORIGIN_ICMP, DESTINATION_UNREACHABLE, 9 | 10 | 13) => Some(IcmpError::Prohibited),
        (libc::SO_EE_ORIGIN_ICMP6, V6_DESTINATION_UNREACHABLE, 1 | 5) => Some(IcmpError::Prohibited),
        (libc::SO_EE_ORIGIN_ICMP, DESTINATION_UNREACHABLE, 0 | 6)
        | (libc::SO_EE_ORIGIN_ICMP6, V6_DESTINATION_UNREACHABLE, 0) => Some(IcmpError::NoNetwork),
        (libc::SO_EE_ORIGIN_ICMP, TIME_EXCEEDED, 0) | (libc::SO_EE_ORIGIN_ICMP6, V6_TIME_EXCEEDED, 0) => {
            Some(IcmpError::TimeExceeded)
        }
        _ if errno == Some(libc::ECONNREFUSED) && is_from_peer => Some(IcmpError::ClosedPort),
        _ if errno == Some(libc::ECONNREFUSED) => Some(IcmpError::Rejected),
        _ => is_unreachable(errno).then_some(IcmpError::NoHost),
    }
}
