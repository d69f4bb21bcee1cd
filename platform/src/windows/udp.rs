//! UDP sockets that are shared by very many peers.
//!
//! Windows reports an ICMP error for one peer as the failure of a later receive, and does not reliably say which peer
//! it concerns. These reports are switched off, and any that still arrives is skipped. A closed port therefore looks
//! like a timeout, except on a socket that has only one peer.

use std::net::SocketAddr;
use std::os::windows::io::AsRawSocket as _;
use std::sync::OnceLock;
use std::{io, ptr};

use socket2::{SockAddr, Socket};
use windows_sys::Win32::Networking::WinSock::{
    CMSGHDR, IP_HOPLIMIT, IP_RECVTTL, IP_TTL, IPPROTO_IP, IPPROTO_IPV6, IPV6_HOPLIMIT, LPFN_WSARECVMSG,
    SIO_GET_EXTENSION_FUNCTION_POINTER, SIO_UDP_CONNRESET, SIO_UDP_NETRESET, SOCKET, WSABUF, WSAECONNRESET,
    WSAENETRESET, WSAENOBUFS, WSAID_WSARECVMSG, WSAIoctl, WSAMSG, setsockopt,
};

use super::ffi::size_u32;
use crate::{IcmpMessage, MAX_DATAGRAM_BYTES, RECEIVE_BATCH};

/// `WSARecvMsg`, the only call that returns a datagram's time to live. Its address has to be looked up at run time.
static RECEIVE_MESSAGE: OnceLock<LPFN_WSARECVMSG> = OnceLock::new();

/// The first control message of a datagram, which is the only one that was requested.
#[derive(Default)]
#[repr(C)]
struct TtlMessage {
    header: CMSGHDR,
    value: i32,
    spare: [u64; 8],
}

fn raw(socket: &Socket) -> SOCKET {
    socket.as_raw_socket() as SOCKET
}

fn check(result: i32) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// # Safety
/// `I` and `O` are the input and output types of the operation `code`.
pub(super) unsafe fn ioctl<I, O>(socket: &Socket, code: u32, input: &I, output: &mut O) -> io::Result<()> {
    let input = ptr::from_ref(input).cast();
    let output = ptr::from_mut(output).cast();
    let mut written = 0;

    // SAFETY: the sizes passed are those of the two buffers.
    check(unsafe {
        WSAIoctl(
            raw(socket),
            code,
            input,
            size_u32::<I>(),
            output,
            size_u32::<O>(),
            &raw mut written,
            ptr::null_mut(),
            None,
        )
    })
}

/// Sets an option that the socket works without.
pub(super) fn try_set_option(socket: &Socket, level: i32, option: i32, value: u32) {
    // SAFETY: the size passed is the value's.
    unsafe { setsockopt(raw(socket), level, option, value.to_ne_bytes().as_ptr(), 4) };
}

/// Whether [`take_error`] ever returns an ICMP error.
pub const REPORTS_ICMP_ERRORS: bool = false;

/// Sets the options of a new socket.
pub fn configure(socket: &Socket, is_ipv6: bool, receive_buffer: usize) -> io::Result<()> {
    let mut receive_message: LPFN_WSARECVMSG = None;
    let (level, option) = if is_ipv6 { (IPPROTO_IPV6, IPV6_HOPLIMIT) } else { (IPPROTO_IP, IP_RECVTTL) };

    // SAFETY: the operations take a GUID and return a function pointer, or take a BOOL.
    unsafe {
        ioctl(socket, SIO_GET_EXTENSION_FUNCTION_POINTER, &WSAID_WSARECVMSG, &mut receive_message)?;
        // The socket works without any of these.
        for report in [SIO_UDP_CONNRESET, SIO_UDP_NETRESET] {
            drop(ioctl(socket, report, &0_i32, &mut 0_i32));
        }
    }
    try_set_option(socket, level, option, 1);
    RECEIVE_MESSAGE.get_or_init(|| receive_message);

    // Linux doubles the size that it is given, and the callers rely on that.
    drop(socket.set_recv_buffer_size(2 * receive_buffer));
    Ok(())
}

/// Does nothing: Windows takes the DSCP only from a QoS policy.
pub fn set_dscp(_socket: &Socket, _is_ipv6: bool, _dscp: u8) {}

/// The receive buffer that an unprivileged socket gets when it asks for `wanted` bytes: twice that, at most.
pub fn granted_receive_buffer(socket: &Socket, wanted: usize) -> io::Result<usize> {
    drop(socket.set_recv_buffer_size(2 * wanted));
    socket.recv_buffer_size()
}

/// Sends the first of the packets, and returns how many the system accepted. An error concerns that packet.
pub fn send(socket: &Socket, packets: &[(SocketAddr, Vec<u8>)]) -> io::Result<usize> {
    let Some((peer, packet)) = packets.first() else { return Ok(0) };
    socket.send_to(packet, &(*peer).into()).map(|_| 1)
}

/// Whether an error of [`send`] may be an ICMP error for an earlier packet.
#[must_use]
pub fn may_concern_earlier_packet(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(WSAECONNRESET | WSAENETRESET))
}

/// Whether an error of [`send`] means that a queue is full.
#[must_use]
pub fn is_queue_full(error: &io::Error) -> bool {
    error.raw_os_error() == Some(WSAENOBUFS)
}

/// Passes waiting datagrams to `take`, each with its sender and its remaining time to live. Returns true if none is
/// left.
pub fn receive(
    socket: &Socket,
    _is_ipv6: bool,
    buffer: &mut [u8],
    mut take: impl FnMut(SocketAddr, Option<u8>, &[u8]),
) -> bool {
    let buffer = &mut buffer[..MAX_DATAGRAM_BYTES];
    for _ in 0..RECEIVE_BATCH {
        match receive_one(socket, buffer) {
            Ok(Received { from: Some(from), ttl, length }) => take(from, ttl, &buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
            Ok(_) | Err(_) => {}
        }
    }
    false
}

/// A datagram that was received into a buffer.
struct Received {
    from: Option<SocketAddr>,
    ttl: Option<u8>,
    length: usize,
}

fn receive_one(socket: &Socket, buffer: &mut [u8]) -> io::Result<Received> {
    let receive_message = RECEIVE_MESSAGE.get().copied().flatten().ok_or(io::ErrorKind::WouldBlock)?;
    let mut control = TtlMessage::default();
    let mut bytes = 0;
    let mut data = WSABUF { len: buffer.len() as u32, buf: buffer.as_mut_ptr() };

    // SAFETY: the message has the true length of each of its buffers, and the call sets the length of the address.
    let (control_bytes, from) = unsafe {
        SockAddr::try_init(|address, length| {
            let mut message = WSAMSG {
                name: address.cast(),
                namelen: *length,
                lpBuffers: &raw mut data,
                dwBufferCount: 1,
                Control: WSABUF { len: size_u32::<TtlMessage>(), buf: (&raw mut control).cast() },
                dwFlags: 0,
            };
            check(receive_message(raw(socket), &raw mut message, &raw mut bytes, ptr::null_mut(), None))?;
            *length = message.namelen;
            Ok(message.Control.len)
        })
    }?;

    let kind = (control.header.cmsg_level, control.header.cmsg_type);
    let has_ttl = control_bytes > size_u32::<CMSGHDR>()
        && matches!(kind, (IPPROTO_IP, IP_TTL | IP_HOPLIMIT) | (IPPROTO_IPV6, IPV6_HOPLIMIT));
    let ttl = if has_ttl { u8::try_from(control.value).ok() } else { None };
    Ok(Received { from: from.as_socket(), ttl, length: bytes as usize })
}

/// Would take one ICMP error with the peer that it concerns, but Windows never queues one.
pub fn take_error(_socket: &Socket, _is_ipv6: bool) -> io::Result<Option<IcmpMessage>> {
    Err(io::ErrorKind::WouldBlock.into())
}
