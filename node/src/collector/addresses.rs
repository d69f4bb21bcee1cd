//! A compact map keyed by socket address.
//!
//! A `SocketAddr` takes 32 bytes, but the addresses of one network differ only in their last octet. The map
//! stores the common part once.

use std::collections::HashMap;
use std::net::SocketAddr;

/// Values by address. The overhead is about 8 bytes for an address with many neighbours, and 150 for one
/// alone.
pub(super) struct AddressMap<V> {
    /// By the address with 0 as its last octet: those that there are, in their order.
    networks: HashMap<SocketAddr, Vec<(u8, V)>>,
    len: usize,
}

impl<V> Default for AddressMap<V> {
    fn default() -> Self {
        AddressMap { networks: HashMap::new(), len: 0 }
    }
}

impl<V> AddressMap<V> {
    pub(super) fn get(&self, peer: SocketAddr) -> Option<&V> {
        let (network, host) = split_host(peer);
        let hosts = self.networks.get(&network)?;
        find_host(hosts, host).ok().map(|at| &hosts[at].1)
    }

    pub(super) fn insert(&mut self, peer: SocketAddr, value: V) {
        let (network, host) = split_host(peer);
        let hosts = self.networks.entry(network).or_default();
        match find_host(hosts, host) {
            Ok(at) => hosts[at].1 = value,
            Err(at) => {
                hosts.insert(at, (host, value));
                self.len += 1;
            }
        }
    }

    pub(super) fn remove(&mut self, peer: SocketAddr) {
        let (network, host) = split_host(peer);
        let Some(hosts) = self.networks.get_mut(&network) else { return };
        if let Ok(at) = find_host(hosts, host) {
            hosts.remove(at);
            self.len -= 1;
        }
        if hosts.is_empty() {
            self.networks.remove(&network);
        }
    }

    /// Keeps those of these addresses alone.
    pub(super) fn retain(&mut self, keep: impl Fn(SocketAddr) -> bool) {
        self.networks.retain(|network, hosts| {
            hosts.retain(|(host, _)| keep(with_host(*network, *host)));
            !hosts.is_empty()
        });
        self.len = self.networks.values().map(Vec::len).sum();
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }
}

fn find_host<V>(hosts: &[(u8, V)], host: u8) -> Result<usize, usize> {
    hosts.binary_search_by_key(&host, |(host, _)| *host)
}

fn split_host(peer: SocketAddr) -> (SocketAddr, u8) {
    let host = match peer {
        SocketAddr::V4(at) => at.ip().octets()[3],
        SocketAddr::V6(at) => at.ip().octets()[15],
    };
    (with_host(peer, 0), host)
}

/// The same address with another last octet.
fn with_host(peer: SocketAddr, host: u8) -> SocketAddr {
    match peer {
        SocketAddr::V4(mut at) => {
            let [a, b, c, _] = at.ip().octets();
            at.set_ip([a, b, c, host].into());
            at.into()
        }
        SocketAddr::V6(mut at) => {
            let mut octets = at.ip().octets();
            octets[15] = host;
            at.set_ip(octets.into());
            at.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn peers() -> Vec<SocketAddr> {
        let texts = ["10.0.0.0:161", "10.0.0.1:161", "10.0.0.255:161", "10.0.0.1:1161", "10.0.1.1:161"];
        let v6 = ["[fe80::1%2]:161", "[fe80::1%3]:161", "[fe80::2%2]:161"];
        texts.into_iter().chain(v6).map(|text| text.parse().unwrap()).collect()
    }

    proptest! {
        /// It knows what a map of whole addresses knows.
        #[test]
        fn addresses_are_told_apart(
            steps in prop::collection::vec((0usize..8, prop::option::of(any::<u8>())), 0..60),
        ) {
            let (peers, mut map, mut known) = (peers(), BTreeMap::new(), AddressMap::default());
            for (at, value) in steps {
                match value {
                    Some(value) => {
                        map.insert(peers[at], value);
                        known.insert(peers[at], value);
                    }
                    None => {
                        map.remove(&peers[at]);
                        known.remove(peers[at]);
                    }
                }
            }
            for half in [false, true] {
                if half {
                    let keep = |peer: SocketAddr| peer.port() == 161 && peer.is_ipv4();
                    map.retain(|peer, _| keep(*peer));
                    known.retain(keep);
                }
                prop_assert_eq!(known.len(), map.len());
                prop_assert!(peers.iter().all(|peer| known.get(*peer) == map.get(peer)));
            }
        }
    }
}
