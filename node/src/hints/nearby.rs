//! Multicast discovery on this host's own links, for any protocol: the sockets, the queries and the reception.
//!
//! The node never replies to a message, and keeps only the addresses in it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use quire_coordinator::hints::is_unicast;
use quire_proto::store::FoundBy;
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::{mdns, wsd};
use crate::routes::{self, LanInterface};

/// mDNS allows 9,000 bytes, and no printer sends a larger trap or SOAP message.
const MAX_DATAGRAM_BYTES: usize = 16_384;
/// A socket reads this many datagrams and then pauses, which bounds the CPU time of a flood.
const DATAGRAMS_PER_PAUSE: u32 = 100;
const READ_PAUSE: Duration = Duration::from_millis(20);

/// Further addresses in one message are ignored.
const MAX_ADDRESSES_PER_MESSAGE: usize = 8;
/// How long `discover --nearby` waits after each of its two queries.
const ANSWER_WAIT: Duration = Duration::from_millis(1_500);
/// `discover --nearby` stops collecting at this many addresses.
const MAX_NEARBY: usize = 4_096;

/// A multicast discovery protocol.
pub(crate) struct NearbyProtocol {
    pub(super) name: &'static str,
    pub(super) source: FoundBy,
    pub(super) group_v4: Ipv4Addr,
    pub(super) group_v6: Ipv6Addr,
    pub(super) port: u16,
    pub(super) query: fn() -> Vec<u8>,
    pub(super) parse: fn(&[u8], IpAddr) -> Option<Announcement>,
}

/// The addresses that one multicast message announces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) addresses: Vec<IpAddr>,
    /// False if it names only other kinds of device.
    pub(crate) may_be_printer: bool,
    /// The message answers a query from this host.
    pub(super) is_answer: bool,
}

impl Announcement {
    /// Builds an announcement from the usable ones of `addresses`. `None` if there are none.
    pub(super) fn from_addresses(
        addresses: impl IntoIterator<Item = IpAddr>,
        may_be_printer: bool,
    ) -> Option<Announcement> {
        // A device's own loopback address would name this host.
        let usable: BTreeSet<IpAddr> = addresses
            .into_iter()
            .map(|ip| ip.to_canonical())
            .filter(|ip| is_unicast(*ip) && !ip.is_loopback())
            .collect();

        let addresses: Vec<IpAddr> = usable.into_iter().take(MAX_ADDRESSES_PER_MESSAGE).collect();
        if addresses.is_empty() {
            return None;
        }

        Some(Announcement { addresses, may_be_printer, is_answer: false })
    }
}

/// Reads one socket at a bounded rate.
pub(super) struct DatagramReader<'s> {
    socket: &'s UdpSocket,
    buffer: Vec<u8>,
    count: u32,
}

impl<'s> DatagramReader<'s> {
    pub(super) fn new(socket: &'s UdpSocket) -> Self {
        DatagramReader { socket, buffer: vec![0; MAX_DATAGRAM_BYTES], count: 0 }
    }

    /// The next datagram and its sender.
    pub(super) async fn next(&mut self) -> io::Result<(&[u8], SocketAddr)> {
        for _ in 0..DATAGRAMS_PER_PAUSE {
            self.count = (self.count + 1) % DATAGRAMS_PER_PAUSE;
            if self.count == 0 {
                tokio::time::sleep(READ_PAUSE).await;
            }

            // Windows reports an oversized datagram, and an ICMP error for an earlier one, as a failure of the read.
            if let Ok((length, sender)) = self.socket.recv_from(&mut self.buffer).await {
                return Ok((&self.buffer[..length], sender));
            }
        }
        Err(io::Error::other("the socket keeps failing"))
    }
}

struct Link {
    /// Receives the datagrams that are sent to the multicast group.
    member: UdpSocket,
    /// Sends queries from its own port, and receives the answers there.
    querier: UdpSocket,
    group: SocketAddr,
}

/// The sockets of one protocol on all links.
pub(super) struct Links {
    protocol: &'static NearbyProtocol,
    /// Each with this host's address there.
    links: Vec<(IpAddr, Link)>,
}

impl Links {
    /// Opens the sockets for these interfaces. Fails only if no link can be used.
    pub(super) fn open(protocol: &'static NearbyProtocol, interfaces: &[LanInterface]) -> io::Result<Links> {
        let mut failure = io::Error::other("this host is on no local network");
        let mut links = Vec::new();
        for &LanInterface { index, address } in interfaces {
            match open_link(protocol, index, address) {
                Ok(link) => links.push((address, link)),
                Err(error) => {
                    failure =
                        io::Error::other(format!("UDP port {} cannot be opened: {error}", protocol.port))
                }
            }
        }

        if links.is_empty() { Err(failure) } else { Ok(Links { protocol, links }) }
    }

    /// Sends one query on each link at whose address `may_send` allows it. `pace` gives the time to wait before each.
    pub(super) async fn query(&self, may_send: impl Fn(IpAddr) -> bool, pace: impl Fn() -> Duration) {
        for (_, link) in self.links.iter().filter(|(address, _)| may_send(*address)) {
            tokio::time::sleep(pace()).await;
            if let Err(error) = link.querier.send_to(&(self.protocol.query)(), link.group).await {
                tracing::debug!(group = %link.group, %error, "a query is not sent");
            }
        }
    }

    /// Calls `on_announcement` for every announcement and answer, until a socket fails.
    pub(super) async fn listen(
        &self,
        on_announcement: &(impl Fn(Announcement) + Sync),
    ) -> io::Result<Infallible> {
        let sockets = self.links.iter().flat_map(|(_, link)| [(&link.member, false), (&link.querier, true)]);
        let readers: Vec<_> = sockets
            .map(|(socket, is_answer)| self.read(socket, is_answer, on_announcement).boxed())
            .collect();
        futures::future::select_all(readers).await.0
    }

    async fn read(
        &self,
        socket: &UdpSocket,
        is_answer: bool,
        on_announcement: &impl Fn(Announcement),
    ) -> io::Result<Infallible> {
        let mut reader = DatagramReader::new(socket);
        loop {
            let (datagram, sender) = reader.next().await?;
            if let Some(announcement) = (self.protocol.parse)(datagram, sender.ip()) {
                on_announcement(Announcement { is_answer, ..announcement });
            }
        }
    }
}

fn open_link(protocol: &NearbyProtocol, index: u32, address: IpAddr) -> io::Result<Link> {
    let group: SocketAddr = match address {
        IpAddr::V4(_) => (protocol.group_v4, protocol.port).into(),
        IpAddr::V6(_) => SocketAddrV6::new(protocol.group_v6, protocol.port, 0, index).into(),
    };
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let member = Socket::new(Domain::for_address(group), Type::DGRAM, None)?;
    let querier = Socket::new(Domain::for_address(group), Type::DGRAM, None)?;

    // A socket bound to the group steals no unicast from a daemon such as Avahi. Windows allows only the wildcard
    // address.
    member.set_reuse_address(true)?;
    member.bind(&group.into()).or_else(|_| member.bind(&SocketAddr::new(any, protocol.port).into()))?;
    querier.bind(&SocketAddr::new(any, 0).into())?;

    if let IpAddr::V4(address) = address {
        member.join_multicast_v4(&protocol.group_v4, &address)?;
        querier.set_multicast_if_v4(&address)?;
    } else {
        member.join_multicast_v6(&protocol.group_v6, index)?;
        querier.set_multicast_if_v6(index)?;
    }

    Ok(Link { member: into_tokio_socket(member)?, querier: into_tokio_socket(querier)?, group })
}

fn into_tokio_socket(socket: Socket) -> io::Result<UdpSocket> {
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket.into())
}

/// Queries all links with all protocols, and returns the addresses that answer within three seconds. Fails only if no
/// link can be used.
pub(crate) async fn find_nearby() -> io::Result<BTreeSet<IpAddr>> {
    let found = Mutex::new(BTreeSet::new());
    let on_announcement = |announcement: Announcement| {
        let mut found = found.lock();
        if found.len() < MAX_NEARBY {
            found.extend(announcement.addresses);
        }
    };

    let interfaces = routes::lan_interfaces();
    let search = async |protocol| -> io::Result<()> {
        let links = Links::open(protocol, &interfaces)?;
        for _ in 0..2 {
            links.query(|_| true, || Duration::ZERO).await;
            let _ = tokio::time::timeout(ANSWER_WAIT, links.listen(&on_announcement)).await;
        }
        Ok(())
    };
    let (by_mdns, by_wsd) = tokio::join!(search(&mdns::PROTOCOL), search(&wsd::PROTOCOL));

    by_mdns.or(by_wsd)?;
    Ok(found.into_inner())
}
