//! A node's listen address, advertised address, name and zone, with their defaults.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::net::TcpListener;

use super::join::{check_address, check_name};
use crate::{OpenError, StartOptions};

/// The default port for connections between nodes.
pub const DEFAULT_PORT: u16 = 7440;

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
    /// No option named an address, so `advertise` comes from the routing table.
    pub(crate) detected: bool,
}

impl NodeAddresses {
    /// Binds the listener and determines the address to advertise.
    pub(crate) async fn bind(
        listen: Option<SocketAddr>,
        advertise: Option<String>,
    ) -> Result<Self, OpenError> {
        let requested = listen.unwrap_or(SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)));
        let listen_error = |reason| OpenError::Listen(requested, reason);
        let listener = quire_platform::tcp::listen(requested).await.map_err(listen_error)?;
        let bound = listener.local_addr().map_err(listen_error)?;

        let detected = advertise.is_none() && listen.is_none();
        let advertise = match advertise {
            Some(advertise) => advertise,
            None if !bound.ip().is_unspecified() => bound.to_string(),
            None if listen.is_some() => {
                return Err(OpenError::Address(format!(
                    "--listen {requested} is every address of this host: say with --advertise HOST:PORT which one other nodes reach"
                )));
            }
            None => detect_address(bound.port())?,
        };
        check_address(&advertise).map_err(|why| OpenError::Address(format!("--advertise {why}")))?;

        Ok(NodeAddresses { listener, listen: bound, advertise, detected })
    }
}

/// This host's outward address according to the routing table. Sends no packet.
pub fn detect_address(port: u16) -> Result<String, OpenError> {
    let route = UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
        // TEST-NET-1 (RFC 5737): connecting a UDP socket only picks a route.
        socket.connect("192.0.2.1:9")?;
        socket.local_addr()
    });

    match route.map(|address| address.ip()) {
        Ok(ip @ IpAddr::V4(_)) if !ip.is_unspecified() => Ok(SocketAddr::new(ip, port).to_string()),
        _ => Err(OpenError::NoRoute),
    }
}

/// The new address to advertise, if this host no longer has the `detected` one.
pub(super) fn replacement_address(detected: &str) -> Option<String> {
    let previous: SocketAddr = detected.parse().ok()?;
    let is_still_assigned = UdpSocket::bind((previous.ip(), 0)).is_ok();
    if is_still_assigned {
        return None;
    }

    detect_address(previous.port()).ok().filter(|current| current != detected)
}

/// Waits until another address has taken the place of a detected one, and returns it.
pub(crate) async fn wait_for_replacement(detected: &str) -> String {
    let own_addresses: Vec<IpAddr> =
        quire_platform::routes::addresses().into_iter().map(|address| address.network.addr()).collect();
    let polls_needed = |address: &str| match address.parse::<SocketAddr>() {
        Ok(address) if own_addresses.contains(&address.ip()) => POLLS_FOR_OTHER_LINK,
        _ => POLLS_FOR_NEW_ADDRESS,
    };

    wait_until_stable(ADDRESS_POLL_INTERVAL, polls_needed, || replacement_address(detected)).await
}

/// Polls until `replacement` has named the same address as often in a row as that address needs.
async fn wait_until_stable(
    interval: Duration,
    polls_needed: impl Fn(&str) -> u32,
    mut replacement: impl FnMut() -> Option<String>,
) -> String {
    let mut previous = None;
    let mut polls: u32 = 0;
    loop {
        tokio::time::sleep(interval).await;

        let current = replacement();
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

    #[tokio::test]
    async fn advertised_address_is_replaced_only_by_one_seen_in_enough_consecutive_polls() {
        assert_eq!(replacement_address("127.0.0.1:7440"), None, "this host has it");

        let mut seen = ["wlan", "wlan", "", "wlan", "wlan", "a", "", "a", "b", "b"].into_iter();
        let next = || seen.next().filter(|address| !address.is_empty()).map(str::to_owned);
        let polls_needed = |address: &str| if address == "wlan" { 3 } else { 2 };

        assert_eq!(wait_until_stable(Duration::ZERO, polls_needed, next).await, "b");
    }
}
