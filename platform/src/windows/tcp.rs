//! TCP connections and listeners.

use std::io;
use std::net::SocketAddr;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use windows_sys::Win32::Networking::WinSock::{
    IP_USER_MTU, IPPROTO_IP, IPPROTO_IPV6, IPV6_USER_MTU, SIO_TCP_INITIAL_RTO, TCP_INITIAL_RTO_PARAMETERS,
};

/// Windows retransmits a SYN even after a reset, half a second apart. Its default of four retransmissions outlasts the
/// callers' timeouts.
const SYN_RETRANSMISSIONS: u8 = 2;
const BACKLOG: u32 = 1024;

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Windows limits the packet, and only since Windows 10 version 2004. Older ones send segments of the usual size.
fn limit_segment(socket: &TcpSocket, is_ipv6: bool, bytes: u32) {
    let (level, option, header_bytes) =
        if is_ipv6 { (IPPROTO_IPV6, IPV6_USER_MTU, 60) } else { (IPPROTO_IP, IP_USER_MTU, 40) };
    super::udp::try_set_option(&SockRef::from(socket), level, option, bytes + header_bytes);
}

/// Connects to `address`. A closed port is reported within about a second.
pub async fn connect(address: SocketAddr, max_segment: Option<u32>) -> io::Result<TcpStream> {
    let socket = socket_for(address)?;
    if let Some(bytes) = max_segment {
        limit_segment(&socket, address.is_ipv6(), bytes);
    }

    // The largest round-trip time selects the system's default.
    let parameters = TCP_INITIAL_RTO_PARAMETERS { Rtt: u16::MAX, MaxSynRetransmissions: SYN_RETRANSMISSIONS };
    // SAFETY: the operation takes these parameters, and has no output.
    drop(unsafe { super::udp::ioctl(&SockRef::from(&socket), SIO_TCP_INITIAL_RTO, &parameters, &mut 0_u32) });

    socket.connect(address).await
}

/// Listens on `address`. `[::]` includes IPv4.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?;
    }

    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Windows has no such limit. It sizes the send buffer by the path's speed instead.
pub fn limit_unsent_bytes(_stream: &TcpStream, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// The owner of a connection is not looked up here, so the answer is always yes. The installer makes the console
/// require a login.
pub fn is_opened_by_own_user(_client: SocketAddr, _server: SocketAddr) -> bool {
    true
}
