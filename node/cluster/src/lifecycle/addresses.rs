//! A node's listen address, advertised address, name and zone, with their defaults.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use ipnet::IpNet;
use tokio::net::TcpListener;

use super::join::{check_address, check_name};
use super::peers::{DEFAULT_PORT, PeerList, PeerLookup, PeerTarget, addresses_of};
use crate::{OpenError, StartOptions};

/// Time between two checks that the host still has a detected address.
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A link that is being reconfigured may lack its address for a moment.
const POLLS_FOR_NEW_ADDRESS: u32 = 2;
/// An hour, for an address that the host had at the node's start. While a switch restarts, the default route may
/// fall to a second link, on which the other nodes may not reach this one.
const POLLS_FOR_OTHER_LINK: u32 = 1_800;

/// The bound listener, its address, and the address advertised to other nodes.
pub(crate) struct NodeAddresses {
    pub(crate) listener: TcpListener,
    pub(crate) listen: SocketAddr,
    pub(crate) advertise: String,
    /// No option named an address, so `advertise` comes from the host's interfaces and routes.
    pub(crate) detected: bool,
    pub(crate) peers: PeerHosts,
}

/// The machines of `--peers`, as resolved at the start.
#[derive(Clone, Default)]
pub(crate) struct PeerHosts {
    /// Without loopback addresses, to which a host's own name may resolve.
    ips: Vec<IpAddr>,
    pub(crate) count: usize,
    /// Each `HOST:PORT`, as written and as resolved.
    pub(super) listed: Vec<String>,
    list: PeerList,
}

impl PeerHosts {
    pub(super) async fn resolve(peers: &PeerList) -> Self {
        let mut targets = peers.resolve(PeerLookup::Fresh).await;
        targets.retain(PeerTarget::is_listed);

        let ips = targets.iter().filter_map(PeerTarget::ip).filter(|ip| !ip.is_loopback()).collect();
        let listed = targets.iter().map(|target| &target.address).chain(peers.names()).cloned().collect();
        PeerHosts { ips, count: targets.len(), listed, list: peers.clone() }
    }

    /// Whether an address that an earlier option has fixed is now another machine's, or the list has replaced it.
    pub(super) fn shows_outdated(&self, stored: &str) -> bool {
        let stored = stored.parse::<SocketAddr>().map(|address| address.ip());
        stored.is_ok_and(|stored| !is_assigned(stored) && self.rules_out_nat(stored, &own_networks()))
    }

    /// Whether `foreign`, which this host lacks, cannot be a router's address for it either.
    fn rules_out_nat(&self, foreign: IpAddr, own: &[IpNet]) -> bool {
        let is_neighbour = !self.ips.is_empty() && own.iter().any(|network| network.contains(&foreign));
        let is_listed_otherwise = own.iter().any(|network| self.ips.contains(&network.addr()));
        is_neighbour || (is_listed_otherwise && !self.ips.contains(&foreign))
    }

    /// The addresses of `own` that are listed. Failing that, those in a network with a peer.
    fn preferred(&self, own: &[IpNet]) -> Vec<IpAddr> {
        let listed: Vec<IpAddr> = own.iter().map(IpNet::addr).filter(|ip| self.ips.contains(ip)).collect();
        if !listed.is_empty() {
            return listed;
        }
        own.iter().filter(|network| self.ips.iter().any(|ip| network.contains(ip))).map(IpNet::addr).collect()
    }

    /// The address by which the peers reach this host. With a NAT card, the default route would give another.
    fn own_ip(&self) -> Option<IpAddr> {
        let preferred = self.preferred(&own_networks()).first().copied();
        preferred.or_else(|| self.ips.iter().find_map(|peer| source_towards(*peer))).or_else(outward_ip)
    }
}

impl NodeAddresses {
    /// [`NodeAddresses::bind`] for a new node.
    pub(crate) async fn bind_for(start: &StartOptions) -> Result<Self, OpenError> {
        let peers = PeerHosts::resolve(&start.peers).await;
        NodeAddresses::bind(start.listen, start.advertise.clone(), peers).await
    }

    /// Binds the listener and determines the address to advertise.
    pub(super) async fn bind(
        listen: Option<SocketAddr>,
        advertise: Option<String>,
        peers: PeerHosts,
    ) -> Result<Self, OpenError> {
        let detected = advertise.is_none() && listen.is_none();
        let own_ip = if detected { Some(peers.own_ip().ok_or(OpenError::NoRoute)?) } else { None };

        let any_ip = match &advertise {
            Some(advertise) if listen.is_none() => unspecified_for(advertise).await,
            _ => unspecified_like(own_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into())),
        };
        let requested = listen.unwrap_or(SocketAddr::new(any_ip, DEFAULT_PORT));
        let listen_error = |reason| OpenError::Listen(requested, reason);
        let listener = quire_platform::tcp::listen(requested).await.map_err(listen_error)?;
        let bound = listener.local_addr().map_err(listen_error)?;

        let advertise = match (advertise, own_ip) {
            (Some(advertise), _) => advertise,
            (None, Some(ip)) => SocketAddr::new(ip, bound.port()).to_string(),
            (None, None) if !bound.ip().is_unspecified() => bound.to_string(),
            (None, None) => {
                return Err(OpenError::Address(format!(
                    "--listen {requested} is every address of this host: say with --advertise HOST:PORT which one other nodes reach"
                )));
            }
        };
        check_address(&advertise).map_err(|why| OpenError::Address(format!("--advertise {why}")))?;

        Ok(NodeAddresses { listener, listen: bound, advertise, detected, peers })
    }
}

fn own_networks() -> Vec<IpNet> {
    quire_platform::routes::addresses().into_iter().map(|address| address.network).collect()
}

fn unspecified_like(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// All addresses of the family in which other nodes dial `advertise`.
pub(super) async fn unspecified_for(advertise: &str) -> IpAddr {
    // IPv4 addresses are sorted first.
    let addresses = addresses_of(advertise, PeerLookup::Cached).await.unwrap_or_default();
    unspecified_like(addresses.first().map_or(Ipv4Addr::UNSPECIFIED.into(), SocketAddr::ip))
}

fn is_assigned(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

pub(super) async fn is_on_this_host(address: &str) -> bool {
    let addresses = addresses_of(address, PeerLookup::Cached).await.unwrap_or_default();
    addresses.iter().any(|address| is_assigned(address.ip()))
}

/// The address from which this host would send to `destination`. Connecting a UDP socket only picks a route.
fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((unspecified_like(destination), 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

/// The source address of the default route, which leads to TEST-NET-1 (RFC 5737).
fn outward_ip() -> Option<IpAddr> {
    source_towards(Ipv4Addr::new(192, 0, 2, 1).into())
}

/// This host's outward address according to the routing table. Sends no packet.
pub fn detect_address(port: u16) -> Result<String, OpenError> {
    Ok(SocketAddr::new(outward_ip().ok_or(OpenError::NoRoute)?, port).to_string())
}

/// The new address to advertise, if this host no longer has the `detected` one, or has one that is nearer to its peers.
pub(super) fn replacement_address(detected: &str, peers: &PeerHosts) -> Option<String> {
    let previous: SocketAddr = detected.parse().ok()?;
    let is_still_assigned = is_assigned(previous.ip());
    let preferred = peers.preferred(&own_networks());
    if is_still_assigned && (preferred.is_empty() || preferred.contains(&previous.ip())) {
        return None;
    }

    // The node changes its family only together with all peers.
    let has_same_family = |ip: &IpAddr| ip.is_ipv4() == previous.is_ipv4();
    let may_change_family = !peers.ips.is_empty() && !peers.ips.iter().any(has_same_family);
    let current =
        peers.own_ip().filter(|ip| *ip != previous.ip() && (may_change_family || has_same_family(ip)))?;
    Some(SocketAddr::new(current, previous.port()).to_string())
}

/// Waits until another address has taken the place of a detected one, and returns it.
pub(crate) async fn wait_for_replacement(detected: &str, peers: &PeerHosts) -> String {
    let own_addresses: Vec<IpAddr> = own_networks().iter().map(IpNet::addr).collect();
    let was_assigned = is_on_this_host(detected).await;
    let polls_needed = |address: &str| match address.parse::<SocketAddr>() {
        Ok(address) if was_assigned && own_addresses.contains(&address.ip()) => POLLS_FOR_OTHER_LINK,
        _ => POLLS_FOR_NEW_ADDRESS,
    };

    let replacement = || async {
        if is_on_this_host(detected).await {
            return replacement_address(detected, peers);
        }
        // DNS may follow a move only after the start.
        replacement_address(detected, &PeerHosts::resolve(&peers.list).await)
    };
    wait_until_stable(ADDRESS_POLL_INTERVAL, polls_needed, replacement).await
}

/// Polls until `replacement` has named the same address as often in a row as that address needs.
async fn wait_until_stable<F: Future<Output = Option<String>>>(
    interval: Duration,
    polls_needed: impl Fn(&str) -> u32,
    mut replacement: impl FnMut() -> F,
) -> String {
    let mut previous = None;
    let mut polls: u32 = 0;
    loop {
        tokio::time::sleep(interval).await;

        let current = replacement().await;
        polls = if current == previous { polls.saturating_add(1) } else { 1 };
        match current {
            Some(address) if polls >= polls_needed(&address) => return address,
            current => previous = current,
        }
    }
}

/// The short host name if it is a valid node name, or else `node`.
pub fn default_name() -> String {
    let host = gethostname::gethostname().to_string_lossy().into_owned();
    let short = host.trim().split('.').next().unwrap_or_default();
    if check_name("the name", short).is_ok() { short.to_owned() } else { "node".to_owned() }
}

/// The node's name and zone, checked.
pub(crate) fn name_and_zone(start: &StartOptions) -> Result<(String, String), OpenError> {
    let name = start.name.clone().unwrap_or_else(default_name);
    let zone = start.zone.clone().unwrap_or_else(|| "default".to_owned());

    check_name("--name", &name).map_err(OpenError::Address)?;
    check_name("--zone", &zone).map_err(OpenError::Address)?;
    Ok((name, zone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_prefers_its_listed_address_and_then_one_beside_a_peer_to_that_of_a_nat_card() {
        let own = ["10.0.2.15/24", "10.9.0.5/24", "10.9.0.12/24"].map(|network| network.parse().unwrap());
        let preferred =
            |peer: [u8; 4]| PeerHosts { ips: vec![peer.into()], ..PeerHosts::default() }.preferred(&own);

        assert_eq!(preferred([10, 9, 0, 12]), [own[2].addr()]);
        assert_eq!(preferred([10, 9, 0, 11]), [own[1].addr(), own[2].addr()]);
        assert!(preferred([10, 8, 0, 11]).is_empty());
    }

    #[test]
    fn fixed_address_is_outdated_after_a_move_or_on_a_clone_but_not_behind_nat() {
        let is_outdated = |stored: [u8; 4], peer: [u8; 4]| {
            let peers = PeerHosts { ips: vec![peer.into()], ..PeerHosts::default() };
            peers.rules_out_nat(stored.into(), &["10.9.0.5/24".parse().unwrap()])
        };

        assert!(is_outdated([10, 8, 0, 5], [10, 9, 0, 5]), "moved");
        assert!(is_outdated([10, 9, 0, 4], [10, 9, 0, 4]), "a clone");
        assert!(!is_outdated([10, 8, 0, 5], [10, 8, 0, 5]));
        assert!(!is_outdated([10, 8, 0, 5], [10, 7, 0, 1]));
    }

    #[tokio::test]
    async fn node_listens_in_the_family_of_its_advertised_address() {
        assert_eq!(unspecified_for("[fd00::11]:7440").await, Ipv6Addr::UNSPECIFIED);
        assert_eq!(unspecified_for("10.0.0.11:7440").await, Ipv4Addr::UNSPECIFIED);
    }

    #[tokio::test]
    async fn advertised_address_is_replaced_only_by_one_seen_in_enough_consecutive_polls() {
        assert_eq!(replacement_address("127.0.0.1:7440", &PeerHosts::default()), None, "this host has it");

        let mut seen = ["wlan", "wlan", "", "wlan", "wlan", "a", "", "a", "b", "b"].into_iter();
        let next =
            || std::future::ready(seen.next().filter(|address| !address.is_empty()).map(str::to_owned));
        let polls_needed = |address: &str| if address == "wlan" { 3 } else { 2 };

        assert_eq!(wait_until_stable(Duration::ZERO, polls_needed, next).await, "b");
    }
}
