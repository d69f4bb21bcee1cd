//! The socket for the echo requests of sweeps in steps.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::UdpSocket;

use crate::socket::{BATCH, SEND_BUFFER};

/// An echo request (RFC 792). The kernel fills in the checksum and the identifier. The data tells the reader of a
/// packet capture who sent it.
pub(crate) const ECHO_REQUEST: &[u8] = b"\x08\0\0\0\0\0\0\x01Quire";

/// The type of an echo reply.
const ECHO_REPLY: u8 = 0;

pub(crate) struct PingSocket(UdpSocket);

impl PingSocket {
    /// Fails where ping needs a privilege that this process lacks.
    pub(crate) fn open(receive_buffer: usize) -> io::Result<PingSocket> {
        let socket = quire_platform::ping::open()?;
        let _ = socket.set_recv_buffer_size(receive_buffer);
        let _ = socket.set_send_buffer_size(SEND_BUFFER);

        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket.into()).map(PingSocket)
    }

    /// Sends an echo request. One that the kernel has no room for is lost.
    pub(crate) fn send(&self, to: Ipv4Addr) -> io::Result<()> {
        SockRef::from(&self.0).send_to(ECHO_REQUEST, &SocketAddr::from((to, 0)).into()).map(drop)
    }

    /// Passes the sender of each received reply to `on_reply`. True if none is left.
    pub(crate) fn receive(&self, mut on_reply: impl FnMut(Ipv4Addr)) -> bool {
        let mut message = [0; ECHO_REQUEST.len()];
        for _ in 0..BATCH {
            let Ok((_, from)) = self.0.try_recv_from(&mut message) else { return true };
            if let (ECHO_REPLY, IpAddr::V4(from)) = (message[0], from.ip()) {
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
