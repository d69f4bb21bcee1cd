//! One connected UDP socket for each packet, on a system that does not say which peer an ICMP error concerns.
//!
//! Such a socket fails when a port unreachable arrives. It hears no response from another address than its peer's.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::task::JoinSet;

use crate::socket::TTL;

/// The wait for a reply, which outlasts a round.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The requests of a diagnosis ask for a few short values.
const MAX_RESPONSE_BYTES: usize = 8_192;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConnectedReply {
    Datagram(Vec<u8>),
    PortUnreachable(SocketAddr),
}

/// The sockets that await a reply. The rate limit and the timeout bound their number.
#[derive(Default)]
pub(super) struct ConnectedSockets(JoinSet<Option<ConnectedReply>>);

impl ConnectedSockets {
    pub(super) fn send(&mut self, peer: SocketAddr, packet: &[u8]) -> io::Result<()> {
        let any: IpAddr =
            if peer.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        let _ = if peer.is_ipv6() {
            SockRef::from(&socket).set_unicast_hops_v6(TTL)
        } else {
            socket.set_ttl(TTL)
        };
        socket.set_nonblocking(true)?;
        socket.connect(peer)?;

        socket.send(packet)?;
        self.0.spawn(await_reply(socket, peer));
        Ok(())
    }

    /// The next reply; `None` once no socket awaits one.
    pub(super) async fn next(&mut self) -> Option<ConnectedReply> {
        while let Some(ended) = self.0.join_next().await {
            if let Ok(Some(reply)) = ended {
                return Some(reply);
            }
        }
        None
    }
}

async fn await_reply(socket: UdpSocket, peer: SocketAddr) -> Option<ConnectedReply> {
    let mut response = vec![0; MAX_RESPONSE_BYTES];
    let deadline = Instant::now() + REPLY_TIMEOUT;

    while Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        let error = match socket.recv(&mut response) {
            Ok(length) => return Some(ConnectedReply::Datagram(response[..length].to_vec())),
            // Windows fails the receive. Wine only keeps the error in the socket, and wakes no reader for it.
            Err(error) => socket.take_error().ok().flatten().unwrap_or(error),
        };

        if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused) {
            return Some(ConnectedReply::PortUnreachable(peer));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connected_sockets_report_a_response_and_a_closed_port() {
        let device = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut sockets = ConnectedSockets::default();

        sockets.send(device.local_addr().unwrap(), b"request").unwrap();
        let (_, from) = device.recv_from(&mut [0; 16]).await.unwrap();
        device.send_to(b"response", from).await.unwrap();
        assert_eq!(sockets.next().await, Some(ConnectedReply::Datagram(b"response".into())));

        // The device has this port on 127.0.0.1 alone.
        let closed = SocketAddr::from(([127, 0, 0, 2], device.local_addr().unwrap().port()));
        sockets.send(closed, b"request").unwrap();
        assert_eq!(sockets.next().await, Some(ConnectedReply::PortUnreachable(closed)));
        assert_eq!(sockets.next().await, None);
    }
}
