//! ICMP echo without privileges, through a ping socket (`icmp(7)`).

use std::io;

use socket2::{Domain, Protocol, Socket, Type};

/// Opens a datagram socket for IPv4 echo requests and their replies. The kernel sets the identifier and the checksum.
///
/// # Errors
/// If `net.ipv4.ping_group_range` has none of this process's groups.
pub fn open() -> io::Result<Socket> {
    Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::ICMPV4))
}
