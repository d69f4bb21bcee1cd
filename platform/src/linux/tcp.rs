//! TCP connections and listeners.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connects to `address`. A closed port is reported within about a second. `max_segment` limits the TCP payload of
/// packets in both directions.
pub async fn connect(address: SocketAddr, max_segment: Option<u32>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(bytes) = max_segment {
        // Some sandboxes lack the option, and most paths work without it.
        drop(socket2::SockRef::from(&socket).set_tcp_mss(bytes));
    }
    socket.connect(address).await
}

/// Listens on `address`. `[::]` includes IPv4.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address).await
}

/// Limits how much data may wait in the socket before its first transmission.
pub fn limit_unsent_bytes(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}
