//! A compact map keyed by socket address.
//!
//! A `SocketAddr` takes 32 bytes, but the addresses of one network differ only in their last byte. The map stores the
//! common part once.

use std::collections::HashMap;
use std::net::SocketAddr;

/// Values by address. The overhead is about 8 bytes for an address with many neighbours, and 150 for one
/// alone.
pub(crate) struct AddressMap<V> {
    /// The key is the address with its last byte set to 0. The entries are sorted by their last byte.
    networks: HashMap<SocketAddr, Vec<(u8, V)>>,
    len: usize,
}

impl<V> Default for AddressMap<V> {
    fn default() -> Self {
        AddressMap { networks: HashMap::new(), len: 0 }
    }
}

impl<V> AddressMap<V> {
    pub(crate) fn get(&self, peer: SocketAddr) -> Option<&V> {
        let (network, host) = split_host(peer);
        let hosts = self.networks.get(&network)?;
        find_host(hosts, host).ok().map(|index| &hosts[index].1)
    }

    pub(crate) fn insert(&mut self, peer: SocketAddr, value: V) {
        let (network, host) = split_host(peer);
        let hosts = self.networks.entry(network).or_default();

        match find_host(hosts, host) {
            Ok(index) => hosts[index].1 = value,
            Err(index) => {
                hosts.insert(index, (host, value));
                self.len += 1;
            }
        }
    }

    pub(crate) fn remove(&mut self, peer: SocketAddr) {
        let (network, host) = split_host(peer);
        let Some(hosts) = self.networks.get_mut(&network) else { return };

        if let Ok(index) = find_host(hosts, host) {
            hosts.remove(index);
            self.len -= 1;
        }
        if hosts.is_empty() {
            self.networks.remove(&network);
        }
    }

    /// Keeps only the addresses for which `keep` returns true.
    pub(crate) fn retain(&mut self, keep: impl Fn(SocketAddr) -> bool) {
        self.networks.retain(|network, hosts| {
            hosts.retain(|(host, _)| keep(with_host(*network, *host)));
            !hosts.is_empty()
        });
        self.len = self.networks.values().map(Vec::len).sum();
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

fn find_host<V>(hosts: &[(u8, V)], host: u8) -> Result<usize, usize> {
    hosts.binary_search_by_key(&host, |(host, _)| *host)
}

/// Splits an address into its network's key and its last byte.
fn split_host(peer: SocketAddr) -> (SocketAddr, u8) {
    let host = match peer {
        SocketAddr::V4(address) => address.ip().octets()[3],
        SocketAddr::V6(address) => address.ip().octets()[15],
    };
    (with_host(peer, 0), host)
}

/// The same address with another last byte.
fn with_host(peer: SocketAddr, host: u8) -> SocketAddr {
    match peer {
        SocketAddr::V4(mut address) => {
            let [a, b, c, _] = address.ip().octets();
            address.set_ip([a, b, c, host].into());
            address.into()
        }
        SocketAddr::V6(mut address) => {
            let mut bytes = address.ip().octets();
            bytes[15] = host;
            address.set_ip(bytes.into());
            address.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn peers() -> Vec<SocketAddr> {
        let v4 = ["10.0.0.0:161", "10.0.0.1:161", "10.0.0.255:161", "10.0.0.1:1161", "10.0.1.1:161"];
        let v6 = ["[fe80::1%2]:161", "[fe80::1%3]:161", "[fe80::2%2]:161"];
        v4.into_iter().chain(v6).map(|text| text.parse().unwrap()).collect()
    }

    proptest! {
        #[test]
        fn compact_address_map_behaves_like_a_map_of_whole_socket_addresses(
            steps in prop::collection::vec((0usize..8, prop::option::of(any::<u8>())), 0..60),
        ) {
            let peers = peers();
            let mut model = BTreeMap::new();
            let mut map = AddressMap::default();

            for (index, value) in steps {
                match value {
                    Some(value) => {
                        model.insert(peers[index], value);
                        map.insert(peers[index], value);
                    }
                    None => {
                        model.remove(&peers[index]);
                        map.remove(peers[index]);
                    }
                }
            }

            for after_retain in [false, true] {
                if after_retain {
                    let keep = |peer: SocketAddr| peer.port() == 161 && peer.is_ipv4();
                    model.retain(|peer, _| keep(*peer));
                    map.retain(keep);
                }
                prop_assert_eq!(map.len(), model.len());
                prop_assert!(peers.iter().all(|peer| map.get(*peer) == model.get(peer)));
            }
        }
    }
}
