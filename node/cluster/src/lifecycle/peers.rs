//! The value of `--peers`: its syntax, and the addresses that it stands for.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use quire_coordinator::raft::founding::PeerSource;
use quire_proto::input::HostPort;

use crate::net::{dns, host_of};

/// The default port for connections between nodes.
pub const DEFAULT_PORT: u16 = 7440;

/// A slower lookup goes on in the background, and a later round uses its result.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// `HOST:PORT` of each peer, sorted and each once. It is empty without `--peers`.
#[derive(Clone, Debug, Default)]
pub struct PeerList(Vec<String>);

/// One address to greet.
#[derive(Clone, Debug)]
pub(super) struct PeerTarget {
    pub(super) address: String,
    pub(super) source: PeerSource,
    /// Set if `address` is a name without a known address.
    pub(super) lookup_error: Option<String>,
}

/// Whether a name's cached addresses are good enough.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerLookup {
    Cached,
    Fresh,
}

impl PeerList {
    /// Parses lists that are separated by commas or spaces. A peer without a port has the default one.
    pub(super) fn parse(lists: &[String]) -> Result<Self, String> {
        let words = lists.iter().flat_map(|list| list.split(|c: char| c == ',' || c.is_whitespace()));
        let peers = words.filter(|word| !word.is_empty()).map(|word| parse_peer(&word.to_lowercase()));
        let mut peers = peers.collect::<Result<Vec<_>, _>>().map_err(|why| format!("--peers: {why}"))?;
        peers.sort();
        peers.dedup();

        if peers.is_empty() {
            return Err("--peers is empty: list the cluster's first machines".into());
        }
        Ok(PeerList(peers))
    }

    pub(super) fn names(&self) -> &[String] {
        &self.0
    }

    /// Every address of every peer, in the same order on all nodes.
    pub(super) async fn resolve(&self, lookup: PeerLookup) -> Vec<PeerTarget> {
        let resolved = join_all(self.0.iter().map(|peer| addresses_of(peer, lookup))).await;

        let mut targets = Vec::new();
        for (position, (peer, addresses)) in self.0.iter().zip(resolved).enumerate() {
            let source = PeerSource::Listed(position);
            match addresses {
                Ok(addresses) => targets.extend(targets_of(&addresses, source)),
                Err(why) => {
                    targets.push(PeerTarget { address: peer.clone(), source, lookup_error: Some(why) })
                }
            }
        }
        targets
    }
}

impl PeerTarget {
    pub(super) fn is_listed(&self) -> bool {
        self.source != PeerSource::Known
    }

    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.address.parse::<SocketAddr>().ok().map(|address| address.ip())
    }
}

/// Adds the addresses of known members that are no targets yet.
pub(super) fn add_known(targets: &mut Vec<PeerTarget>, known: impl IntoIterator<Item = String>) {
    for address in known {
        if !targets.iter().any(|target| target.address == address) {
            targets.push(PeerTarget { address, source: PeerSource::Known, lookup_error: None });
        }
    }
}

/// A name's IPv6 addresses need not answer if it has IPv4 too, because nodes listen only on IPv4 by default.
fn targets_of(addresses: &[SocketAddr], source: PeerSource) -> impl Iterator<Item = PeerTarget> {
    let has_ipv4 = addresses.iter().any(SocketAddr::is_ipv4);
    addresses.iter().map(move |address| PeerTarget {
        address: address.to_string(),
        source: if has_ipv4 && address.is_ipv6() { PeerSource::Known } else { source },
        lookup_error: None,
    })
}

/// The sorted addresses of `HOST:PORT`.
pub(super) async fn addresses_of(peer: &str, lookup: PeerLookup) -> Result<Vec<SocketAddr>, String> {
    if let Ok(literal) = peer.parse() {
        return Ok(vec![literal]);
    }
    if lookup == PeerLookup::Fresh {
        dns::look_up(host_of(peer), LOOKUP_TIMEOUT).await;
    }

    let found = tokio::time::timeout(LOOKUP_TIMEOUT, crate::net::socket_addresses(peer)).await;
    let found = found.map_err(|_| "the DNS lookup got no answer".to_owned())?;
    let mut addresses = found.map_err(|error| error.to_string())?;
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

/// Checks one word of the list, and returns it with its port.
fn parse_peer(word: &str) -> Result<String, String> {
    if word.parse::<Ipv6Addr>().is_ok() {
        return Ok(format!("[{word}]:{DEFAULT_PORT}"));
    }

    let has_port = HostPort::split(word).port.is_some();
    let peer = if has_port { word.to_owned() } else { format!("{word}:{DEFAULT_PORT}") };
    let parts = HostPort::split(&peer);

    let fix = if word.contains(';') {
        "separate the peers with commas"
    } else if word.contains('#') {
        "put the comment on a line of its own"
    } else if word.contains("://") {
        "leave out the URL's scheme"
    } else if word.contains('/') {
        "leave out the `/` and what follows it"
    } else if parts.port_number().is_none_or(|port| port == 0) {
        "the port must be a number from 1 to 65535"
    } else if peer.parse::<SocketAddr>().is_ok() || is_host_name(parts.host) {
        return Ok(peer);
    } else {
        "write it as vm1.example.com, 10.0.0.11:7440 or [fd00::11]:7440"
    };
    Err(format!("`{}` is not a host name or an address: {fix}", word.escape_default()))
}

fn is_host_name(host: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        (1..=63).contains(&label.len()) && !label.starts_with('-') && label.chars().all(is_allowed)
    };

    let name = host.strip_suffix('.').unwrap_or(host);
    let is_mistyped_address = name.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | '-'));
    name.split('.').all(is_label) && !is_mistyped_address
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Vec<String>, String> {
        PeerList::parse(&[list.to_owned()]).map(|list| list.0)
    }

    #[test]
    fn peers_are_names_or_addresses_with_an_optional_port() {
        assert_eq!(
            parse("VM2.example.com., 10.0.0.11:7441 fd00::11,[fd00::12],[fd00::13]:1,vm_1,vm_1:7440")
                .unwrap(),
            [
                "10.0.0.11:7441",
                "[fd00::11]:7440",
                "[fd00::12]:7440",
                "[fd00::13]:1",
                "vm2.example.com.:7440",
                "vm_1:7440"
            ]
        );
    }

    #[test]
    fn mistyped_peers_are_refused_with_the_fix() {
        for (list, fix) in [
            ("a;b", "commas"),
            ("a,b # comment", "a line of its own"),
            ("10.0.0.11/24", "leave out the `/`"),
            ("https://vm1", "scheme"),
            ("vm1:0", "the port"),
            ("vm1:", "the port"),
            ("10.0.0.256", "write it as"),
            ("10.0.0.11-13", "write it as"),
            ("[vm1,vm2]", "write it as"),
            ("\"vm1\"", "write it as"),
            ("${PEERS}", "write it as"),
            (" , ", "is empty"),
        ] {
            let why = parse(list).unwrap_err();
            assert!(why.starts_with("--peers") && why.contains(fix), "{list}: {why}");
        }
    }

    #[test]
    fn ipv6_addresses_of_a_name_must_answer_only_if_it_has_no_others() {
        let listed = |addresses: &[&str]| {
            let addresses = Vec::from_iter(addresses.iter().map(|address| address.parse().unwrap()));
            Vec::from_iter(targets_of(&addresses, PeerSource::Listed(0)).map(|target| target.is_listed()))
        };

        assert_eq!(listed(&["10.0.0.1:1", "10.0.0.2:1", "[fd00::1]:1"]), [true, true, false]);
        assert_eq!(listed(&["[fd00::1]:1"]), [true]);
    }
}
