//! Distances from nodes to segments.
//!
//! This module only computes: the caller measures, and decides which routes and router tables to trust. Paths
//! are measured to segments, not to their up to 65,000 units. A node with links inside a segment reports
//! those links instead of a distance ([`Distance`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ipnet::IpNet;
use quire_proto::id::NodeId;
use quire_proto::store;

/// One node's path to one segment, as the node last measured it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentReach {
    /// Routers in between; `None` if unknown.
    pub hops: Option<u32>,
    /// False only if it is known that there is no route.
    pub reachable: bool,
    /// The segment is not reachable as a whole, but a route leads to a part of it.
    pub partly_routed: bool,
}

/// What each node reported for each configured segment. Nodes that reported nothing are left out.
pub type ReachMap = BTreeMap<IpNet, BTreeMap<NodeId, SegmentReach>>;

/// `Some(0)` if the whole segment lies on one of the node's own links. Otherwise the links give no distance.
pub fn hops_from_links(own: &[IpNet], segment: IpNet) -> Option<u32> {
    own.iter().any(|link| link.contains(&segment)).then_some(0)
}

/// For each segment, the nodes' own links that lie inside it.
pub type SegmentLinks = BTreeMap<IpNet, BTreeMap<NodeId, Vec<IpNet>>>;

/// The most links that are reported for one segment. A machine with more is a router.
const MAX_LINKS: usize = 64;

/// The node's own links that are proper parts of a segment. A single address does not count as a link.
pub fn links_inside(own: &[IpNet], segment: IpNet) -> Vec<IpNet> {
    if hops_from_links(own, segment).is_some() {
        return Vec::new();
    }

    let is_part = |link: &&IpNet| segment.contains(*link) && link.prefix_len() < link.max_prefix_len();
    let links: BTreeSet<IpNet> = own.iter().filter(is_part).copied().collect();
    links.into_iter().take(MAX_LINKS).collect()
}

/// Whether some addresses of a unit are on one of these links, and so need no route.
pub(crate) fn touches(own: &[IpNet], unit: IpNet) -> bool {
    own.iter().any(|link| link.contains(&unit) || unit.contains(link))
}

/// What a node's path to a segment means for one `unit` in it: the hops, and whether the node reaches any of
/// its addresses.
pub fn reach_of_unit(path: &store::Reach, unit: &str) -> (Option<u32>, bool) {
    let own: Vec<IpNet> = path.links.iter().filter_map(|link| link.parse().ok()).collect();
    match unit.parse() {
        Ok(unit) if touches(&own, unit) => (hops_from_links(&own, unit), true),
        Ok(_) | Err(_) => (path.hops, path.reachable),
    }
}

/// How far a unit is from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// The number of routers in between.
    Hops(u32),
    /// The node is in another part of the unit's segment.
    Inside,
    Unknown,
}

impl Distance {
    /// Derives the distance from the node's `own` links inside the unit's segment, or else from the `hops` that it
    /// measured to the segment.
    pub fn of(own: &[IpNet], hops: Option<u32>, unit: IpNet) -> Distance {
        match hops_from_links(own, unit).or(hops) {
            Some(hops) => Distance::Hops(hops),
            None if own.is_empty() => Distance::Unknown,
            None => Distance::Inside,
        }
    }

    /// The hop count, if it is known.
    pub fn hops(self) -> Option<u32> {
        match self {
            Distance::Hops(hops) => Some(hops),
            Distance::Inside | Distance::Unknown => None,
        }
    }
}

impl fmt::Display for Distance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Distance::Hops(1) => f.write_str("1 hop"),
            Distance::Hops(hops) => write!(f, "{hops} hops"),
            Distance::Inside => f.write_str("inside the network"),
            Distance::Unknown => f.write_str("unknown hops"),
        }
    }
}

/// Fills the gaps in the reported paths with the distances at which nodes discovered segments. A new segment is then
/// assigned to the nearest node at once, instead of moving there later.
pub(crate) fn with_found_distances(mut map: ReachMap, found: &[store::SegmentRow]) -> ReachMap {
    for row in found {
        let Ok(segment) = row.prefix.parse() else { continue };
        for path in &row.ways {
            let Some(found) = path.found.as_ref().filter(|found| !found.at_least) else { continue };
            let reach = SegmentReach { hops: Some(found.hops), reachable: true, partly_routed: false };
            map.entry(segment).or_default().entry(NodeId(path.node)).or_insert(reach);
        }
    }
    map
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_own_subnets_in_a_segment_make_only_the_ranges_they_overlap_reachable() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let own = ["10.1.4.0/23", "10.1.9.64/26", "10.1.4.0/23", "10.1.200.7/32", "10.2.0.0/24"].map(net);

        let inside = links_inside(&own, net("10.1.0.0/16"));
        assert_eq!(inside, own[..2]);
        assert_eq!(links_inside(&own, net("10.2.0.0/24")), [], "the whole segment is a link");

        let path =
            store::Reach { links: inside.iter().map(IpNet::to_string).collect(), ..Default::default() };
        let reaches = ["10.1.5.0/24", "10.1.9.0/24", "10.1.6.0/24"].map(|unit| reach_of_unit(&path, unit));
        assert_eq!(reaches, [(Some(0), true), (None, true), (None, false)]);
    }

    #[test]
    fn segment_within_a_nodes_directly_attached_subnet_is_zero_hops_away() {
        let own = ["10.1.0.0/16".parse().unwrap(), "fd00::/64".parse().unwrap()];
        assert_eq!(hops_from_links(&own, "10.1.4.0/24".parse().unwrap()), Some(0));
        assert_eq!(hops_from_links(&own, "10.1.0.0/16".parse().unwrap()), Some(0));
        assert_eq!(hops_from_links(&own, "fd00::7/128".parse().unwrap()), Some(0));
        assert_eq!(hops_from_links(&own, "10.0.0.0/12".parse().unwrap()), None, "most of it lies elsewhere");
        assert_eq!(hops_from_links(&own, "10.2.0.0/24".parse().unwrap()), None);
    }
}
