//! The state of each /24 between the passes of a sweep: its open addresses, and its signs of life.
//!
//! A network is the 256 addresses that differ in the last octet, on one port. It takes about 100 bytes, however many
//! of its addresses wait, so a /8 stays below 20 MB.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use crate::in_flight::KeyedHashBuilder;

/// A network counts as silent only if more addresses than this were probed in it. A few addresses that the operator
/// names are cheap to probe, and probably have a device.
const MAX_SMALL_NETWORK: u16 = 128;

/// A set of last octets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HostBitmap([u64; 4]);

impl HostBitmap {
    pub(super) fn insert(&mut self, host: u8) {
        self.0[usize::from(host / 64)] |= 1 << (host % 64);
    }

    pub(super) fn remove(&mut self, host: u8) {
        self.0[usize::from(host / 64)] &= !(1 << (host % 64));
    }

    pub(super) fn contains(&self, host: u8) -> bool {
        self.0[usize::from(host / 64)] & (1 << (host % 64)) != 0
    }

    pub(super) fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Removes the lowest host, and returns its address in `network`.
    pub(super) fn pop(&mut self, network: SocketAddr) -> Option<SocketAddr> {
        let first_hosts = (0u8..4).map(|n| n * 64);
        let (word, first_host) = self.0.iter_mut().zip(first_hosts).find(|(word, _)| **word != 0)?;
        let host = first_host + word.trailing_zeros() as u8;
        *word &= *word - 1;

        let mut peer = network;
        peer.set_ip(with_host(network.ip(), host).0);
        Some(peer)
    }
}

/// One network of a sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweptNetwork {
    /// Silent addresses that wait for their next sequence.
    pub(super) open: HostBitmap,
    /// Addresses whose current sequence has not ended.
    pub(super) active: u16,
    /// The addresses that the sweep has in this network.
    pub(super) probed: u16,
    /// The addresses that answered their first probe.
    pub(super) responders: u16,
    /// The addresses for which a router reported an unreachable network.
    pub(super) unrouted: u16,
    /// The addresses that a router has prohibited.
    pub(super) prohibited: u16,
    /// A host answered, if only by ICMP, or is known to be there.
    pub(super) has_life: bool,
    /// The second pass has begun here.
    pub(super) has_second: bool,
    /// Further steps may add addresses, so `probed` is not its size.
    pub(super) is_sampled: bool,
    /// It gets only some of the communities while it is silent, so being small earns it no retries.
    pub(super) is_limited: bool,
    /// The first method that a host has answered in place of its first probe.
    pub(super) answered_method: Option<u8>,
}

impl SweptNetwork {
    /// Makes an open address active again.
    pub(super) fn reopen(&mut self, peer: SocketAddr) {
        self.open.remove(split(peer).1);
        self.active += 1;
    }

    /// Whether its silent addresses get all retries.
    pub(super) fn is_populated(&self) -> bool {
        self.has_life || self.probed <= MAX_SMALL_NETWORK && !self.is_sampled && !self.is_limited
    }

    /// Whether it has open addresses, and no active ones.
    fn is_ready(&self) -> bool {
        self.active == 0 && self.open.len() > 0
    }
}

/// The networks of a sweep, and the order in which they get their next sequence.
#[derive(Default)]
pub(super) struct NetworkTable {
    networks: HashMap<SocketAddr, SweptNetwork, KeyedHashBuilder>,
    /// Networks that are known to have hosts.
    live: HashSet<IpAddr>,
    /// Networks that wait for [`Self::release`]: at first all, in the order of their first probes.
    held: Vec<SocketAddr>,
    is_released: bool,
    /// Networks with open addresses and no active ones. The first queue has the populated networks, the second the
    /// others.
    ready: [VecDeque<SocketAddr>; 2],
}

impl NetworkTable {
    pub(super) fn new(live: &[IpAddr]) -> NetworkTable {
        NetworkTable { live: live.iter().map(|ip| with_host(*ip, 0).0).collect(), ..NetworkTable::default() }
    }

    /// Adds an address as active; `is_sampled` if it is part of a step.
    pub(super) fn begin(&mut self, peer: SocketAddr, is_sampled: bool) {
        let (key, _) = split(peer);
        let network = self.networks.entry(key).or_insert_with(|| {
            self.held.push(key);
            SweptNetwork { has_life: self.live.contains(&key.ip()), ..SweptNetwork::default() }
        });

        network.is_sampled |= is_sampled;
        network.probed = network.probed.saturating_add(1);
        network.active = network.active.saturating_add(1);
    }

    /// Ends the sequence of an active address; `stays_open` if it may get another.
    pub(super) fn end(&mut self, peer: SocketAddr, stays_open: bool) {
        let (key, host) = split(peer);
        let Some(network) = self.networks.get_mut(&key) else { return };

        if stays_open {
            network.open.insert(host);
        }
        network.active = network.active.saturating_sub(1);
        if (self.is_released || network.has_second) && network.active == 0 {
            self.queue_if_ready(key);
        }
    }

    /// Lets the held networks get their next sequence. The first call comes when every address has had its first probe.
    pub(super) fn release(&mut self) {
        self.is_released = true;
        std::mem::take(&mut self.held).into_iter().for_each(|key| self.queue_if_ready(key));
    }

    /// Lets a network that has had all its first probes get its next sequence, unless addresses are active in it.
    pub(super) fn queue_if_ready(&mut self, key: SocketAddr) {
        let Some(network) = self.networks.get_mut(&key) else { return };

        network.is_sampled = false;
        if network.is_ready() {
            self.ready[usize::from(!network.is_populated())].push_back(key);
        }
    }

    pub(super) fn has_ready(&self) -> bool {
        self.ready.iter().any(|queue| !queue.is_empty())
    }

    /// Takes the next ready network, whose open addresses become active. Returns its key and its state before that
    /// change.
    pub(super) fn take_ready(&mut self) -> Option<(SocketAddr, SweptNetwork)> {
        let key = self.ready.iter_mut().find_map(VecDeque::pop_front)?;
        // A network whose second pass came early is still held, so it may be queued twice.
        let network = self.networks.get_mut(&key).filter(|network| network.is_ready())?;
        let before = *network;

        network.active = std::mem::take(&mut network.open).len() as u16;
        network.has_second = true;
        Some((key, before))
    }

    /// Puts a network back as [`Self::take_ready`] returned it, until the next release.
    pub(super) fn hold(&mut self, key: SocketAddr, network: SweptNetwork) {
        self.networks.insert(key, network);
        self.held.push(key);
    }

    /// Drops a network that gets nothing more.
    pub(super) fn remove(&mut self, key: SocketAddr) {
        self.networks.remove(&key);
    }

    /// The network of this address, unless the sweep does not track it.
    pub(super) fn containing(&mut self, peer: SocketAddr) -> Option<&mut SweptNetwork> {
        self.networks.get_mut(&split(peer).0)
    }

    pub(super) fn len(&self) -> u64 {
        self.networks.len() as u64
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SweptNetwork> {
        self.networks.values()
    }
}

/// An address's network and last octet.
fn split(mut peer: SocketAddr) -> (SocketAddr, u8) {
    let (network, host) = with_host(peer.ip(), 0);
    peer.set_ip(network);
    (peer, host)
}

/// Replaces the last octet of an address. Returns the new address and the old octet.
fn with_host(ip: IpAddr, host: u8) -> (IpAddr, u8) {
    match ip {
        IpAddr::V4(ip) => {
            let mut octets = ip.octets();
            let before = std::mem::replace(&mut octets[3], host);
            (octets.into(), before)
        }
        IpAddr::V6(ip) => {
            let mut octets = ip.octets();
            let before = std::mem::replace(&mut octets[15], host);
            (octets.into(), before)
        }
    }
}
