//! ICMP echo, through a ping socket (`icmp(7)`) or else a raw socket (`raw(7)`).

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use crate::{ECHO_REQUEST, ICMP_HEADER_BYTES, PingReply};

/// The type of an echo reply.
const ECHO_REPLY: u8 = 0;
const MAX_IP_HEADER_BYTES: usize = 60;
/// The replies that one call of [`Pinger::receive`] delivers at most.
const MAX_REPLIES: usize = 64;
/// A request takes about 1 KB of it until its interface has sent it.
const SEND_BUFFER: usize = 4 << 20;

/// Checks that this process may ping. It sends nothing.
///
/// # Errors
/// If `net.ipv4.ping_group_range` has none of this process's groups, and the process lacks `CAP_NET_RAW`.
pub fn check_allowed() -> io::Result<()> {
    open_socket().map(drop)
}

/// By default, `net.ipv4.ping_group_range` forbids ping sockets even to root, who then gets a raw socket. That one
/// sends a request as it is, and receives every ICMP message with its IP header.
fn open_socket() -> io::Result<Socket> {
    let open_as = |kind| Socket::new(Domain::IPV4, kind, Some(Protocol::ICMPV4));
    open_as(Type::DGRAM).or_else(|_| open_as(Type::RAW))
}

/// Sends IPv4 echo requests to many addresses at once.
pub struct Pinger(UdpSocket);

impl Pinger {
    /// Fails where [`check_allowed`] does.
    pub fn open(ttl: u32, receive_buffer: usize) -> io::Result<Pinger> {
        let socket = open_socket()?;
        let _ = socket.set_recv_buffer_size(receive_buffer);
        let _ = socket.set_send_buffer_size(SEND_BUFFER);
        let _ = socket.set_ttl_v4(ttl);

        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket.into()).map(Pinger)
    }

    pub fn set_dscp(&self, dscp: u8) {
        super::udp::set_dscp(&SockRef::from(&self.0), false, dscp);
    }

    /// Sends an echo request. One that the kernel has no room for is lost.
    pub fn send(&self, to: Ipv4Addr) -> io::Result<()> {
        SockRef::from(&self.0).send_to(ECHO_REQUEST, &SocketAddr::from((to, 0)).into()).map(drop)
    }

    /// Passes received replies to `on_reply`. True if none is left.
    pub fn receive(&self, mut on_reply: impl FnMut(PingReply)) -> bool {
        let mut packet = [0; MAX_IP_HEADER_BYTES + ECHO_REQUEST.len()];
        for _ in 0..MAX_REPLIES {
            let Ok((length, from)) = self.0.try_recv_from(&mut packet) else { return true };
            if let IpAddr::V4(from) = from.ip()
                && is_echo_reply(&packet[..length])
            {
                on_reply(PingReply::Echo(from));
            }
        }
        false
    }

    /// Waits until there is a reply to read.
    pub async fn ready(&self) {
        let _ = self.0.readable().await;
    }
}

/// Whether a packet answers [`ECHO_REQUEST`]. That of a raw socket begins with the IP version and the header's length,
/// and may be any ICMP message, also one for another program.
fn is_echo_reply(packet: &[u8]) -> bool {
    let ip_header_bytes = match packet.first() {
        Some(first) if first >> 4 == 4 => usize::from(first & 0x0f) * 4,
        _ => 0,
    };

    let message = packet.get(ip_header_bytes..).unwrap_or_default();
    message.first() == Some(&ECHO_REPLY)
        && message.get(ICMP_HEADER_BYTES..) == ECHO_REQUEST.get(ICMP_HEADER_BYTES..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_request_has_a_valid_checksum() {
        let word = |pair: &[u8]| u32::from(u16::from_be_bytes([pair[0], *pair.get(1).unwrap_or(&0)]));
        assert_eq!(ECHO_REQUEST.chunks(2).map(word).sum::<u32>() % 0xffff, 0);
    }

    #[test]
    fn only_replies_to_own_requests_count_with_and_without_an_ip_header() {
        for header in [&[][..], &[0x45; 20], &[0x4f; 60]] {
            let counts = |message: &[u8]| is_echo_reply(&[header, message].concat());

            assert!(counts(b"\0\0..id\0\x01Quire"));
            assert!(!counts(b"\0\0..id\0\x01other"));
            assert!(!counts(b"\x03\x01..id\0\x01Quire"));
            assert!(!counts(ECHO_REQUEST) && !counts(b"\0") && !counts(b""));
        }
        assert!(!is_echo_reply(&[0x4f; 20]));
    }
}
