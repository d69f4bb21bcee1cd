//! TCP connections and listeners.

use std::io;
use std::net::{IpAddr, SocketAddr};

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

/// Whether root or this process's user has opened the connection from `client` to `server`, both on this machine.
pub fn is_opened_by_own_user(client: SocketAddr, server: SocketAddr) -> bool {
    /// A socket that its process has closed is in another state, and is listed as root's.
    const ESTABLISHED: &str = "01";

    let owner_in = |table: &str, client: SocketAddr, server: SocketAddr| {
        let wanted = [&table_address(client), &table_address(server), ESTABLISHED];
        let rows = std::fs::read_to_string(format!("/proc/self/net/{table}")).ok()?;
        let row = rows.lines().find(|row| row.split_whitespace().skip(1).take(3).eq(wanted))?;
        row.split_whitespace().nth(7)?.parse::<u32>().ok()
    };
    // A client's IPv6 socket may connect to an IPv4 address.
    let as_ipv6 = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => SocketAddr::from((ip.to_ipv6_mapped(), address.port())),
        IpAddr::V6(_) => address,
    };

    let owner =
        owner_in("tcp", client, server).or_else(|| owner_in("tcp6", as_ipv6(client), as_ipv6(server)));
    owner.is_some_and(|uid| uid == 0 || uid == nix::unistd::geteuid().as_raw())
}

/// An address as the kernel's socket tables write it: 32-bit words in the machine's byte order, and the port.
fn table_address(address: SocketAddr) -> String {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };

    let words = octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{:04X}", words.collect::<String>(), address.port())
}
