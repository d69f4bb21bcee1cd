//! The rule that accepts found segments automatically, and the address classes that limit which routers are
//! queried.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use quire_proto::message::{self, SiteMessage};

use super::ExplorationLimits;
use crate::network::MIN_V4_PREFIX_LEN;
use crate::settings::AcceptPolicy;

/// Name prefixes of interfaces that lead to containers and virtual machines on the same host. A default route into
/// such a bridge has made sweeps of other products last for hours. The `veth` ends of containers normally have no IP
/// prefix; one that has a prefix is treated like any other link.
const VIRTUAL_INTERFACE_PREFIXES: [&str; 8] =
    ["docker", "virbr", "cni", "podman", "lxcbr", "lxdbr", "flannel", "vmnet"];

/// Whether the interface with this name leads to containers or virtual machines on the same host.
pub fn is_virtual_interface(interface: &str) -> bool {
    // Docker names a bridge after its network's id. A bare `br-` test would also match `br-lan`, the LAN of many small
    // routers.
    let id = interface.strip_prefix("br-").unwrap_or_default();
    let is_docker_bridge = id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_docker_bridge || VIRTUAL_INTERFACE_PREFIXES.iter().any(|name| interface.starts_with(name))
}

/// Whether a found segment is swept, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentVerdict {
    /// May be swept without an operator's decision.
    Accepted,
    /// IPv6 prefixes are not swept, but the known addresses in them are probed.
    Ipv6,
    /// Larger than a /12.
    TooLarge,
    /// Neither in the private ranges nor named by the operator.
    NotPrivate,
    /// All of it is excluded.
    Excluded,
    /// Behind a router that does not answer, so the distance is only known to be this or more.
    DistanceUnknown,
    /// `accept` is `ask`, so the operator decides on every segment.
    Asks,
    /// The settings name it.
    Named,
    /// The settings name it without a zone, and it was found in several zones. Only one of them sweeps it.
    NamedOnce,
    /// It is part of a segment that the operator refused.
    Refused,
    /// More routers away than `hops` allows.
    TooFar,
    /// Only a hint says that a printer is there.
    Heard,
}

impl SegmentVerdict {
    /// Whether the segment is searched, by a sweep or by probing its known addresses.
    pub fn is_searched(self) -> bool {
        matches!(
            self,
            SegmentVerdict::Accepted
                | SegmentVerdict::Ipv6
                | SegmentVerdict::Named
                | SegmentVerdict::NamedOnce
        )
    }

    /// Why the network is swept, or is not.
    pub fn reason(self) -> SiteMessage {
        match self {
            SegmentVerdict::Accepted => message::swept_as_found(),
            SegmentVerdict::Ipv6 => message::unswept_ipv6(),
            SegmentVerdict::TooLarge => message::unswept_too_large(),
            SegmentVerdict::NotPrivate => message::unswept_public(),
            SegmentVerdict::Excluded => message::unswept_excluded(),
            SegmentVerdict::DistanceUnknown => message::unswept_distance_unknown(),
            SegmentVerdict::Asks => message::unswept_undecided(),
            SegmentVerdict::Named => message::swept_as_configured(),
            SegmentVerdict::NamedOnce => message::swept_in_one_zone(),
            SegmentVerdict::Refused => message::unswept_refused(),
            SegmentVerdict::TooFar => message::unswept_too_far(),
            SegmentVerdict::Heard => message::unswept_heard(),
        }
    }
}

impl fmt::Display for SegmentVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason())
    }
}

/// What is known of a segment besides its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentEvidence {
    /// It is one of the node's own links.
    pub own_link: bool,
    /// Its distance is exact, not just a lower bound.
    pub distance_known: bool,
}

/// Decides whether a found segment is swept.
pub fn classify_segment(
    prefix: IpNet,
    evidence: SegmentEvidence,
    limits: &ExplorationLimits,
) -> SegmentVerdict {
    let within = |prefixes: &[IpNet]| prefixes.iter().any(|other| other.contains(&prefix));
    if within(&limits.exclude) {
        return SegmentVerdict::Excluded;
    }
    if !evidence.distance_known {
        return SegmentVerdict::DistanceUnknown;
    }

    let named = within(&limits.given);
    let is_on_site = is_private_net(prefix) || (evidence.own_link && !is_public(prefix));
    match (prefix, limits.accept) {
        (IpNet::V4(_), _) if named => SegmentVerdict::Accepted,
        (IpNet::V4(v4), _) if v4.prefix_len() < MIN_V4_PREFIX_LEN => SegmentVerdict::TooLarge,
        (_, AcceptPolicy::Ask) if !named => SegmentVerdict::Asks,
        (_, AcceptPolicy::Private) if !named && !is_on_site => SegmentVerdict::NotPrivate,
        (IpNet::V4(_), _) => SegmentVerdict::Accepted,
        (IpNet::V6(_), _) => SegmentVerdict::Ipv6,
    }
}

fn v4(a: u8, b: u8, c: u8, len: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, 0), len)
}

/// RFC 1918 and RFC 4193. Shared space (RFC 6598) belongs to a provider.
fn is_private_net(prefix: IpNet) -> bool {
    match prefix {
        IpNet::V4(net) => [v4(10, 0, 0, 8), v4(172, 16, 0, 12), v4(192, 168, 0, 16)]
            .iter()
            .any(|range| range.contains(&net)),
        IpNet::V6(net) => net.addr().is_unique_local() && net.prefix_len() >= 7,
    }
}

/// Whether the prefix is routed on the internet: it is not private, shared, or reserved for tests or documentation.
pub(super) fn is_public(prefix: IpNet) -> bool {
    match prefix {
        IpNet::V4(net) => {
            let special = [
                v4(100, 64, 0, 10),
                v4(192, 0, 2, 24),
                v4(198, 18, 0, 15),
                v4(198, 51, 100, 24),
                v4(203, 0, 113, 24),
            ];
            !is_private_net(prefix) && !special.iter().any(|range| range.contains(&net))
        }
        IpNet::V6(net) => {
            let documentation = Ipv6Net::new_assert(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32);
            !is_private_net(prefix) && !documentation.contains(&net)
        }
    }
}

/// RFC 1918 and unique local IPv6 addresses (RFC 4193).
pub(crate) fn is_private(ip: IpAddr) -> bool {
    is_private_net(IpNet::from(ip))
}

/// Whether a single device may have this address. Link-local ones do not count, because they mean something else on
/// the node's link.
pub(super) fn is_host(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => {
            !(v4.is_unspecified()
                || v4.is_loopback()
                || v4.is_multicast()
                || v4.is_broadcast()
                || v4.is_link_local())
        }
        IpAddr::V6(v6) => {
            !(v6.is_unspecified() || v6.is_loopback() || v6.is_multicast() || v6.is_unicast_link_local())
        }
    }
}

/// Whether several devices may share this prefix: it is not loopback, a single address or the default route.
pub(super) fn is_segment(prefix: &IpNet) -> bool {
    prefix.prefix_len() > 0 && prefix.prefix_len() < prefix.max_prefix_len() && is_host(prefix.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(prefix: &str, own_link: bool, accept: AcceptPolicy) -> SegmentVerdict {
        let evidence = SegmentEvidence { own_link, distance_known: true };
        classify_segment(
            prefix.parse().unwrap(),
            evidence,
            &ExplorationLimits { accept, ..ExplorationLimits::default() },
        )
    }

    #[test]
    fn discovered_subnet_is_auto_accepted_by_address_class_size_and_accept_policy() {
        use AcceptPolicy::{All, Ask, Private};
        for (prefix, own_link, accept, expected) in [
            ("10.1.0.0/16", false, Private, SegmentVerdict::Accepted),
            ("172.16.0.0/12", false, Private, SegmentVerdict::Accepted),
            ("10.0.0.0/11", true, All, SegmentVerdict::TooLarge),
            ("8.8.8.0/24", true, Private, SegmentVerdict::NotPrivate),
            ("8.8.8.0/24", false, All, SegmentVerdict::Accepted),
            ("100.64.3.0/24", true, Private, SegmentVerdict::Accepted),
            ("100.64.3.0/24", false, Private, SegmentVerdict::NotPrivate),
            ("10.1.0.0/16", true, Ask, SegmentVerdict::Asks),
            ("fd00:1::/64", false, Private, SegmentVerdict::Ipv6),
            ("2a00:1::/64", true, Private, SegmentVerdict::NotPrivate),
            ("2a00:1::/64", true, All, SegmentVerdict::Ipv6),
            ("2001:db8::/64", true, Private, SegmentVerdict::Ipv6),
        ] {
            assert_eq!(classify(prefix, own_link, accept), expected, "{prefix} {own_link} {accept:?}");
        }
    }

    #[test]
    fn only_container_and_vm_bridges_are_virtual_interfaces() {
        assert!(
            ["docker0", "br-0123456789ab", "virbr0", "cni0"].iter().all(|name| is_virtual_interface(name))
        );
        assert!(
            ["eth0", "bridge1", "br-lan", "vlan10", "veth0", ""]
                .iter()
                .all(|name| !is_virtual_interface(name))
        );
    }
}
