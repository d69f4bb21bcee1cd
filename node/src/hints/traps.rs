//! The listener for SNMP traps and informs.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quire_cluster::Cluster;
use quire_coordinator::hints::{Hint, is_unicast};
use quire_proto::store::FoundBy;
use quire_snmp::{PacketKind, Snmp, parse_notification};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::is_searched;
use super::nearby::DatagramReader;
use crate::hints::hint_board;

/// Limit on informs answered per second. The senders of the others retransmit them.
const MAX_RESPONSES_PER_SECOND: u32 = 20;

/// Listens on the address on which this node listens for its peers.
pub(super) async fn listen(cluster: &Cluster, snmp: &Snmp, port: u16) -> io::Result<Infallible> {
    let socket = bind(cluster.me().listen.ip(), port).map_err(|error| {
        io::Error::new(error.kind(), format!("UDP port {port} cannot be opened: {error}"))
    })?;
    tracing::info!(port, "receiving traps");

    let mut reader = DatagramReader::new(&socket);
    let mut current_second = 0;
    let mut responses_this_second = 0;
    loop {
        let (datagram, sender) = reader.next().await?;
        let Some(notification) = parse_notification(datagram) else { continue };

        let sender_ip = sender.ip().to_canonical();
        let agent =
            notification.agent.map(IpAddr::V4).filter(|agent| *agent != sender_ip && is_unicast(*agent));
        hint_board(cluster).learn(Hint::new(sender_ip, FoundBy::Trap), agent.is_none());
        if let Some(agent) = agent {
            hint_board(cluster).learn(Hint::new(agent, FoundBy::Trap), !agent.is_loopback());
        }

        let second = quire_cluster::clock::monotonic_millis().0 / 1_000;
        let Some(response) = notification.response else { continue };
        if second != current_second {
            current_second = second;
            responses_this_second = 0;
        }
        if responses_this_second < MAX_RESPONSES_PER_SECOND {
            responses_this_second += 1;
            if is_searched(cluster, &[sender_ip]) {
                snmp.count_external_packet_as(PacketKind::Search);
                let _ = socket.try_send_to(&response, sender);
            }
        }
    }
}

/// Binds `ip`. The unspecified address binds all IPv4 and IPv6 addresses, or only IPv4 if IPv6 fails.
fn bind(ip: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let open = |ip: IpAddr| {
        let address = SocketAddr::new(ip, port);
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        if ip.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        UdpSocket::from_std(socket.into())
    };

    if !ip.is_unspecified() {
        return open(ip);
    }
    open(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| open(Ipv4Addr::UNSPECIFIED.into()))
}
