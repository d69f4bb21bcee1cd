//! The socket for the echo requests of sweeps in steps.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::UdpSocket;

use crate::socket::{BATCH, SEND_BUFFER, TTL};

/// An echo request (RFC 792). A ping socket replaces the checksum and the identifier; a raw socket sends these. The
/// data tells the reader of a packet capture who sent it.
pub(crate) const ECHO_REQUEST: &[u8] = b"\x08\0\x86\xa1Qu\0\x01Quire";

/// The type of an echo reply.
const ECHO_REPLY: u8 = 0;
/// The length of an ICMP header, which the data follows.
const ICMP_HEADER_BYTES: usize = 8;
const MAX_IP_HEADER_BYTES: usize = 60;

pub(crate) struct PingSocket(UdpSocket);

impl PingSocket {
    /// Fails where ping needs a privilege that this process lacks.
    pub(crate) fn open(receive_buffer: usize) -> io::Result<PingSocket> {
        let socket = quire_platform::ping::open()?;
        let _ = socket.set_recv_buffer_size(receive_buffer);
        let _ = socket.set_send_buffer_size(SEND_BUFFER);
        let _ = socket.set_ttl_v4(TTL);

        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket.into()).map(PingSocket)
    }

    pub(crate) fn set_dscp(&self, dscp: u8) {
        quire_platform::udp::set_dscp(&SockRef::from(&self.0), false, dscp);
    }

    /// Sends an echo request. One that the kernel has no room for is lost.
    pub(crate) fn send(&self, to: Ipv4Addr) -> io::Result<()> {
        SockRef::from(&self.0).send_to(ECHO_REQUEST, &SocketAddr::from((to, 0)).into()).map(drop)
    }

    /// Passes the sender of each received reply to `on_reply`. True if none is left.
    pub(crate) fn receive(&self, mut on_reply: impl FnMut(Ipv4Addr)) -> bool {
        let mut packet = [0; MAX_IP_HEADER_BYTES + ECHO_REQUEST.len()];
        for _ in 0..BATCH {
            let Ok((length, from)) = self.0.try_recv_from(&mut packet) else { return true };
            if let IpAddr::V4(from) = from.ip()
                && is_echo_reply(&packet[..length])
            {
                on_reply(from);
            }
        }
        false
    }

    /// Waits until there is a reply to read.
    pub(crate) async fn ready(&self) {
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
