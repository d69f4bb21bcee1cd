//! Sets of IP addresses stored as ranges, with counting, lookup and subtraction that never enumerate
//! addresses.
//!
//! [`unit_hosts`] defines which addresses of a unit are hosts: all but the network and broadcast address of the
//! segment. Such addresses of subnets inside a segment are not known in advance. They are recognised by which hosts
//! answer for them ([`may_be_broadcast_for`]).
//!
//! Memory: a range takes some 50 bytes, whatever its size. Adjacent ranges are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use quire_proto::address::ScanTarget;

/// A set of IP addresses. IPv4 and IPv6 are kept separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IpSet {
    /// For IPv4 and for IPv6, a map from each range's first address to its last. Ranges neither overlap nor touch.
    ranges: [BTreeMap<u128, u128>; 2],
}

/// The index into `IpSet::ranges`, and the address as a number.
fn family_and_bits(ip: IpAddr) -> (usize, u128) {
    match ip {
        IpAddr::V4(v4) => (0, u128::from(u32::from(v4))),
        IpAddr::V6(v6) => (1, u128::from(v6)),
    }
}

/// The first and last host of a target.
pub(crate) fn host_range(target: &ScanTarget) -> (IpAddr, IpAddr) {
    match *target {
        // As in `Ipv4Net::hosts`: the network and broadcast addresses are not hosts, except in a /31 or /32.
        ScanTarget::Prefix(IpNet::V4(net), _) if net.prefix_len() < 31 => {
            let inner = |n: u32| IpAddr::V4(Ipv4Addr::from(n));
            (inner(u32::from(net.network()) + 1), inner(u32::from(net.broadcast()) - 1))
        }
        ScanTarget::Prefix(net, _) => (net.network(), net.broadcast()),
        ScanTarget::Range(first, last, _) => (first.into(), last.into()),
        ScanTarget::Host(host, _) => (host, host),
    }
}

/// The first and last host of a unit; `None` if it has none. Only the network and broadcast address of its segment are
/// left out, so in a unit from the middle of a segment every address is a host.
fn unit_host_range(prefix: IpNet, segment: &str) -> Option<(IpAddr, IpAddr)> {
    let segment = segment.parse().ok().filter(|segment: &IpNet| segment.contains(&prefix)).unwrap_or(prefix);
    let (segment_first, segment_last) = host_range(&ScanTarget::Prefix(segment, None));

    let first = segment_first.max(prefix.network());
    let last = segment_last.min(prefix.broadcast());
    (first <= last).then_some((first, last))
}

/// The hosts of a unit that was cut from a segment, in order.
pub fn unit_hosts(prefix: IpNet, segment: &str) -> Box<dyn Iterator<Item = IpAddr> + Send> {
    match unit_host_range(prefix, segment) {
        None => Box::new(std::iter::empty()),
        Some((first, last)) => {
            let (family, first) = family_and_bits(first);
            let (_, last) = family_and_bits(last);
            Box::new((first..=last).map(move |at| match family {
                0 => IpAddr::V4(Ipv4Addr::from(u32::try_from(at).unwrap_or(u32::MAX))),
                _ => IpAddr::V6(Ipv6Addr::from(at)),
            }))
        }
    }
}

/// The number of [`unit_hosts`].
pub fn unit_host_count(prefix: IpNet, segment: &str) -> u64 {
    let Some((first, last)) = unit_host_range(prefix, segment) else { return 0 };
    range_size(family_and_bits(first).1, family_and_bits(last).1)
}

/// Whether `asked` may be the network or broadcast address of a subnet that contains `host`. Subnets inside a
/// segment are not known, and some routers forward packets for such an address to the whole subnet, whose
/// hosts answer from their own addresses.
pub fn may_be_broadcast_for(asked: IpAddr, host: IpAddr) -> bool {
    let IpAddr::V4(asked) = asked else { return false };
    let IpAddr::V4(host) = host else { return false };
    let asked = u32::from(asked);
    let host = u32::from(host);

    // The largest host part that is all ones or all zeros; with one bit both addresses are hosts (RFC 3021).
    let bits = asked.trailing_ones().max(asked.trailing_zeros());
    bits > 1 && asked != host && (asked ^ host).checked_shr(bits).unwrap_or(0) == 0
}

impl IpSet {
    /// All addresses of some prefixes.
    pub fn of(prefixes: &[IpNet]) -> IpSet {
        let mut set = IpSet::default();
        prefixes.iter().for_each(|prefix| set.insert_prefix(*prefix));
        set
    }

    /// Adds the hosts of a target.
    pub fn insert_hosts(&mut self, target: &ScanTarget) {
        let (first, last) = host_range(target);
        self.insert(first, last);
    }

    /// Adds all addresses of a prefix.
    pub(crate) fn insert_prefix(&mut self, prefix: IpNet) {
        self.insert(prefix.network(), prefix.broadcast());
    }

    /// Adds all addresses from `first` to `last`. Adds nothing if they are of different families or in the wrong
    /// order.
    pub fn insert(&mut self, first: IpAddr, last: IpAddr) {
        let (family, mut from) = family_and_bits(first);
        let (last_family, mut to) = family_and_bits(last);
        if family != last_family || to < from {
            return;
        }

        let ranges = &mut self.ranges[family];
        // Merge every range that overlaps or touches the new one into it.
        while let Some((start, end)) =
            ranges.range(..=to.saturating_add(1)).next_back().map(|(s, e)| (*s, *e))
            && end.saturating_add(1) >= from
        {
            ranges.remove(&start);
            from = from.min(start);
            to = to.max(end);
        }
        ranges.insert(from, to);
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        let (family, at) = family_and_bits(ip);
        self.ranges[family].range(..=at).next_back().is_some_and(|(_, end)| *end >= at)
    }

    /// Whether the set contains every address of the prefix.
    pub fn covers(&self, prefix: IpNet) -> bool {
        let (family, first) = family_and_bits(prefix.network());
        let (_, last) = family_and_bits(prefix.broadcast());
        self.ranges[family].range(..=first).next_back().is_some_and(|(_, end)| *end >= last)
    }

    /// Whether some address of `prefix` is in this set.
    pub fn touches(&self, prefix: IpNet) -> bool {
        let (family, first) = family_and_bits(prefix.network());
        let (_, last) = family_and_bits(prefix.broadcast());
        self.ranges[family].range(..=last).next_back().is_some_and(|(_, end)| *end >= first)
    }

    /// Appends to `left` the part of `prefix` that is not in this set, as the fewest possible prefixes.
    pub fn subtract_from(&self, prefix: IpNet, left: &mut Vec<IpNet>) {
        if !self.touches(prefix) {
            left.push(prefix);
        } else if !self.covers(prefix) {
            for half in prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten() {
                self.subtract_from(half, left);
            }
        }
    }

    /// Its IPv4 addresses, in order.
    pub fn v4_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let numbers = self.ranges[0].iter().flat_map(|(first, last)| *first..=*last);
        numbers.filter_map(|bits| Some(Ipv4Addr::from(u32::try_from(bits).ok()?).into()))
    }

    /// The number of addresses. It saturates at `u64::MAX`, which large IPv6 ranges exceed.
    pub fn count(&self) -> u64 {
        let sizes = self.ranges.iter().flatten().map(|(first, last)| range_size(*first, *last));
        sizes.fold(0, u64::saturating_add)
    }

    /// How many of its addresses are also in `other`.
    pub fn intersection_count(&self, other: &IpSet) -> u64 {
        let mut count: u64 = 0;
        for (mine, theirs) in self.ranges.iter().zip(&other.ranges) {
            for (first, last) in mine {
                let before = theirs.range(..*first).next_back().filter(|(_, end)| **end >= *first);
                for (from, to) in before.into_iter().chain(theirs.range(*first..=*last)) {
                    count = count.saturating_add(range_size(*from.max(first), *to.min(last)));
                }
            }
        }
        count
    }
}

/// The number of addresses in `first..=last`, saturating at `u64::MAX`.
fn range_size(first: u128, last: u128) -> u64 {
    u64::try_from(last - first).unwrap_or(u64::MAX).saturating_add(1)
}

/// How many socket addresses the targets name (an address at two ports counts twice), and how many of them
/// are excluded.
pub fn count_targets(targets: &[ScanTarget], port: u16, exclude: &[IpNet]) -> (u64, u64) {
    let mut by_port: BTreeMap<u16, IpSet> = BTreeMap::new();
    for target in targets {
        by_port.entry(target.port().unwrap_or(port)).or_default().insert_hosts(target);
    }

    let exclude = IpSet::of(exclude);
    let mut named: u64 = 0;
    let mut excluded: u64 = 0;
    for addresses in by_port.values() {
        named = named.saturating_add(addresses.count());
        excluded = excluded.saturating_add(addresses.intersection_count(&exclude));
    }
    (named, excluded)
}

/// Moves the addresses that are known to be live to the front of a sweep. Both groups keep their order.
///
/// The sweep probes the same addresses, but finds devices in its first seconds.
pub fn live_first(hosts: Vec<IpAddr>, live: &BTreeSet<IpAddr>) -> Vec<IpAddr> {
    let (mut first, rest): (Vec<_>, Vec<_>) = hosts.into_iter().partition(|ip| live.contains(ip));
    first.extend(rest);
    first
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ip_set_subtraction_leaves_the_fewest_prefixes() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let taken = IpSet::of(&[net("10.1.0.0/26"), net("10.1.0.64/26"), net("10.1.0.255/32")]);
        let left = |prefix: &str| {
            let mut left = Vec::new();
            taken.subtract_from(net(prefix), &mut left);
            left.iter().map(ToString::to_string).collect::<Vec<_>>()
        };

        assert!(taken.covers(net("10.1.0.0/25")) && left("10.1.0.32/27").is_empty());
        assert_eq!(left("10.1.0.128/26"), ["10.1.0.128/26"]);
        assert_eq!(left("10.1.0.0/24")[..2], ["10.1.0.128/26", "10.1.0.192/27"]);
        assert_eq!(left("10.1.0.0/24").len(), 7);
        assert_eq!(left("fd00::/64"), ["fd00::/64"]);
    }

    #[test]
    fn huge_scan_targets_are_counted_without_enumerating_their_addresses() {
        let targets = ["0.0.0.0/0".parse().unwrap(), "10.0.0.5".parse().unwrap()];
        let exclude = ["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()];
        assert_eq!(count_targets(&targets, 161, &exclude), ((1 << 32) - 2, 1 << 24));

        let ports = ["10.0.0.5".parse().unwrap(), "10.0.0.5:1161".parse().unwrap()];
        assert_eq!(count_targets(&ports, 161, &[]), (2, 0));

        let six = ["fd00::/116".parse().unwrap(), "[::1]:1161".parse().unwrap()];
        assert_eq!(count_targets(&six, 161, &["fd00::/120".parse().unwrap()]), (4_097, 256));
    }

    #[test]
    fn sweep_order_puts_known_live_addresses_first_and_drops_none() {
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        let live = [ip(3), ip(9), ip(77)].into();
        assert_eq!(live_first((1..5).map(ip).collect(), &live), [ip(3), ip(1), ip(2), ip(4)]);
    }

    #[test]
    fn hosts_of_a_sweep_range_omit_only_the_segments_network_and_broadcast_addresses() {
        let hosts = |unit: &str, segment: &str| {
            let unit: IpNet = unit.parse().unwrap();
            let all: Vec<IpAddr> = unit_hosts(unit, segment).collect();
            assert_eq!(all.len() as u64, unit_host_count(unit, segment), "{unit} of {segment}");
            all.first().zip(all.last()).map(|(first, last)| format!("{first}-{last}"))
        };
        let some = |text: &str| Some(text.to_owned());

        assert_eq!(hosts("10.1.0.0/24", "10.1.0.0/22"), some("10.1.0.1-10.1.0.255"));
        assert_eq!(hosts("10.1.1.0/24", "10.1.0.0/22"), some("10.1.1.0-10.1.1.255"));
        assert_eq!(hosts("10.1.3.0/24", "10.1.0.0/22"), some("10.1.3.0-10.1.3.254"));
        assert_eq!(hosts("10.1.0.0/24", "10.1.0.0/24"), some("10.1.0.1-10.1.0.254"));

        // A remainder next to a carved-out prefix, the network address alone, and a single named address.
        assert_eq!(hosts("10.1.0.6/32", "10.1.0.0/24"), some("10.1.0.6-10.1.0.6"));
        assert_eq!(hosts("10.1.0.0/32", "10.1.0.0/24"), None);
        assert_eq!(hosts("10.1.0.0/32", "10.1.0.0/32"), some("10.1.0.0-10.1.0.0"));
        assert_eq!(hosts("10.1.0.0/31", "10.1.0.0/31"), some("10.1.0.0-10.1.0.1"));
        assert_eq!(hosts("fd00::100/120", "fd00::/119"), some("fd00::100-fd00::1ff"));
        assert_eq!(hosts("fd00::/127", "fd00::/127"), some("fd00::-fd00::1"));

        // A row with no segment or with an unrelated one, which the planner never writes.
        assert_eq!(hosts("10.1.0.0/24", ""), some("10.1.0.1-10.1.0.254"));
        assert_eq!(hosts("10.1.0.0/24", "10.2.0.0/24"), some("10.1.0.1-10.1.0.254"));
        assert_eq!(unit_host_count("fd00::/64".parse().unwrap(), "fd00::/64"), u64::MAX);
    }

    #[test]
    fn broadcast_reply_is_distinguished_from_a_device_with_two_addresses() {
        let may =
            |asked: &str, host: &str| may_be_broadcast_for(asked.parse().unwrap(), host.parse().unwrap());

        for host in ["10.1.3.1", "10.1.3.17", "10.1.3.254"] {
            assert!(may("10.1.3.255", host) && may("10.1.3.0", host), "{host}");
        }

        assert!(may("10.1.3.255", "10.1.2.9"), "a /23");
        assert!(may("10.1.3.127", "10.1.3.100") && may("10.1.3.128", "10.1.3.200"), "halves of a /24");
        assert!(!may("10.1.3.127", "10.1.3.200") && !may("10.1.3.0", "10.1.2.9"), "the other half");

        for (asked, host) in
            [("10.1.3.17", "10.1.3.18"), ("10.1.3.6", "10.1.3.5"), ("10.1.3.255", "10.2.0.5")]
        {
            assert!(!may(asked, host), "{host} answers for {asked}");
        }

        assert!(!may("10.1.3.255", "10.1.3.255"), "a host of a larger segment");
        assert!(!may("fd00::ff", "fd00::5") && !may("10.0.0.0", "10.0.0.0") && may("0.0.0.0", "10.0.0.1"));
    }

    fn target() -> impl Strategy<Value = ScanTarget> {
        let net = |(low, len)| {
            let net = ipnet::Ipv4Net::new(Ipv4Addr::from(0x0a00_0000 | low), len).unwrap();
            ScanTarget::Prefix(IpNet::V4(net.trunc()), None)
        };
        let range = |(a, b): (u32, u32)| {
            let at = |n: u32| Ipv4Addr::from(0x0a00_0000 | n);
            ScanTarget::Range(at(a.min(b)), at(a.max(b)), None)
        };

        prop_oneof![(0u32..1024, 22u8..=32).prop_map(net), (0u32..1024, 0u32..1024).prop_map(range)]
    }

    proptest! {
        #[test]
        fn ip_set_agrees_with_a_set_of_single_addresses(
            targets in prop::collection::vec(target(), 0..8),
            exclude in prop::collection::vec((0u32..1024, 23u8..=32), 0..4),
        ) {
            let exclude: Vec<IpNet> = exclude
                .into_iter()
                .map(|(low, len)| IpNet::new(Ipv4Addr::from(0x0a00_0000 | low).into(), len).unwrap().trunc())
                .collect();

            let named: BTreeSet<IpAddr> = targets.iter().flat_map(ScanTarget::hosts).collect();
            let excluded = named.iter().filter(|ip| exclude.iter().any(|net| net.contains(*ip))).count();
            prop_assert_eq!(count_targets(&targets, 161, &exclude), (named.len() as u64, excluded as u64));

            let mut set = IpSet::default();
            targets.iter().for_each(|target| set.insert_hosts(target));
            for low in 0..1100u32 {
                let ip = IpAddr::from(Ipv4Addr::from(0x0a00_0000 | low));
                prop_assert_eq!(set.contains(ip), named.contains(&ip));
            }
        }
    }
}
