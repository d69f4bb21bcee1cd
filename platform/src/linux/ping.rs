//! ICMP echo, through a ping socket (`icmp(7)`) or else a raw socket (`raw(7)`).

use std::io;

use socket2::{Domain, Protocol, Socket, Type};

/// Opens a socket for IPv4 echo requests and their replies.
///
/// By default, `net.ipv4.ping_group_range` forbids ping sockets even to root, who then gets a raw socket. That one
/// sends a request as it is, and receives every ICMP message with its IP header.
///
/// # Errors
/// If the range has none of this process's groups, and the process lacks `CAP_NET_RAW`.
pub fn open() -> io::Result<Socket> {
    let open_as = |kind| Socket::new(Domain::IPV4, kind, Some(Protocol::ICMPV4));
    open_as(Type::DGRAM).or_else(|_| open_as(Type::RAW))
}
