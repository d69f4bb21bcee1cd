//! Tests of the exploration: random networks checked against an independent computation of the distances, and
//! pitfalls of real networks.

use super::*;
use proptest::prelude::*;
use std::net::Ipv4Addr;

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A router with these addresses (each with its prefix) and routes.
fn router(addresses: &[&str], routes: &[(&str, &str)]) -> RouterView {
    let nets: Vec<IpNet> = addresses.iter().map(|text| net(text)).collect();
    RouterView {
        forwarding: Some(true),
        addresses: nets.iter().map(IpNet::addr).collect(),
        attached: nets.iter().map(IpNet::trunc).collect(),
        routes: routes.iter().map(|(to, via)| (net(to), ip(via))).collect(),
        ..RouterView::default()
    }
}

/// Explores a network of routers. Returns the map and the queried addresses, in order. With `at_once`, all available
/// routers are queried before the first one answers.
fn explore(
    limits: ExplorationLimits,
    own: &RouterView,
    routers: &[RouterView],
    at_once: bool,
) -> (NetworkMap, Vec<IpAddr>) {
    let mut exploration = Exploration::new(limits, own);
    let mut asked = Vec::new();
    while !exploration.is_done() {
        let mut round = Vec::new();
        while let Some(next) = exploration.poll_router() {
            round.push(next);
            if !at_once {
                break;
            }
        }
        if round.is_empty() {
            break;
        }

        asked.extend(&round);
        for address in round {
            exploration
                .handle_view(address, routers.iter().find(|router| router.addresses.contains(&address)));
        }
    }

    assert!(exploration.is_done());
    (exploration.finish(), asked)
}

fn hops(n: u32) -> ExplorationLimits {
    ExplorationLimits { hops: n, ..ExplorationLimits::default() }
}

/// n -- r1 -- r2 -- r3, a LAN behind each, and a default route of r1 back into r2: a loop.
fn chain() -> (RouterView, Vec<RouterView>) {
    let own = router(&["10.0.0.2/24"], &[("0.0.0.0/0", "10.0.0.1")]);
    let r1 = router(
        &["10.0.0.1/24", "10.0.12.1/30", "10.1.0.1/24"],
        &[("0.0.0.0/0", "10.0.12.2"), ("10.3.0.0/24", "10.0.12.2")],
    );
    let r2 = router(
        &["10.0.12.2/30", "10.0.23.1/30", "10.2.0.1/24"],
        &[("0.0.0.0/0", "10.0.12.1"), ("10.3.0.0/24", "10.0.23.2")],
    );
    let r3 = router(&["10.0.23.2/30", "10.3.0.1/24"], &[("0.0.0.0/0", "10.0.23.1")]);
    (own, vec![r1, r2, r3])
}

fn distances(map: &NetworkMap) -> BTreeMap<String, (u32, SegmentVerdict)> {
    map.segments.iter().map(|s| (s.prefix.to_string(), (s.hops, s.verdict))).collect()
}

#[test]
fn router_discovery_counts_hops_along_a_router_chain_up_to_the_hop_limit() {
    let (own, routers) = chain();

    let (map, asked) = explore(hops(2), &own, &routers, true);

    let found = distances(&map);
    assert_eq!(found["10.0.0.0/24"], (0, SegmentVerdict::Accepted));
    assert_eq!(found["10.1.0.0/24"], (1, SegmentVerdict::Accepted));
    assert_eq!(found["10.2.0.0/24"], (2, SegmentVerdict::Accepted));
    assert!(!found.contains_key("10.3.0.0/24"), "{found:?}");
    assert_eq!(asked, [ip("10.0.0.1"), ip("10.0.12.2")]);
    let r2 = map.segments.iter().find(|s| s.prefix == net("10.2.0.0/24")).unwrap();
    assert_eq!(r2.chain, [ip("10.0.0.1"), ip("10.0.12.2")]);

    let (map, asked) = explore(hops(0), &own, &routers, true);
    assert_eq!((map.segments.len(), asked.len()), (1, 0));
}

#[test]
fn segment_behind_a_silent_router_has_an_unknown_distance() {
    let (own, mut routers) = chain();
    routers[1].addresses.clear();

    let (map, asked) = explore(hops(5), &own, &routers, true);

    assert_eq!(distances(&map)["10.3.0.0/24"], (2, SegmentVerdict::DistanceUnknown));
    assert_eq!(map.silent, [ip("10.0.12.2")]);
    assert_eq!(asked.len(), 2);
}

#[test]
fn segment_behind_a_silent_router_is_accepted_once_its_distance_is_measured() {
    let (own, mut routers) = chain();
    routers[1].addresses.clear();
    let limits = ExplorationLimits { measured: [net("10.3.0.0/24")].into(), ..hops(5) };

    let (map, _) = explore(limits, &own, &routers, true);
    assert_eq!(distances(&map)["10.3.0.0/24"], (2, SegmentVerdict::Accepted));
}

#[test]
fn router_discovery_queries_routers_learned_from_lldp_and_cdp() {
    let own = router(&["10.0.0.2/24"], &[("0.0.0.0/0", "10.0.0.1")]);
    let mut r1 = router(&["10.0.0.1/24", "10.0.12.1/30"], &[]);
    r1.adjacent = ["10.0.12.2", "203.0.113.9", "10.0.0.1"].map(ip).into();
    let r2 = router(&["10.0.12.2/30", "10.2.0.1/24"], &[]);

    let (map, asked) = explore(hops(2), &own, &[r1.clone(), r2.clone()], true);
    assert_eq!(asked, [ip("10.0.0.1"), ip("10.0.12.2")]);
    assert_eq!(distances(&map)["10.2.0.0/24"], (2, SegmentVerdict::Accepted));

    let (map, asked) = explore(hops(1), &own, &[r1, r2], true);
    assert_eq!((asked.len(), map.segments.len()), (1, 2));
}

#[test]
fn router_discovery_ignores_the_subnets_of_a_host_that_does_not_forward() {
    let (own, mut routers) = chain();
    routers[0].forwarding = Some(false);

    let (map, _) = explore(hops(5), &own, &routers, true);
    assert_eq!(map.segments.len(), 1, "{map:?}");
}

#[test]
fn routers_outside_private_ranges_are_queried_only_in_configured_networks() {
    let own = router(
        &["10.0.0.2/24"],
        &[
            ("0.0.0.0/0", "10.0.0.1"),
            ("10.9.0.0/16", "10.0.0.9"),
            ("10.8.0.0/16", "203.0.113.1"),
            ("10.7.0.0/16", "169.254.0.1"),
            ("10.6.0.0/16", "100.64.0.1"),
            ("10.5.0.0/16", "127.0.0.1"),
        ],
    );
    let r1 = router(
        &["10.0.0.1/24", "198.51.100.2/30", "127.0.0.1/8", "172.16.0.1/15", "10.32.0.1/11", "10.66.0.1/24"],
        &[("0.0.0.0/0", "198.51.100.1")],
    );
    let limits = ExplorationLimits { exclude: vec![net("10.0.0.9/32"), net("10.66.0.0/16")], ..hops(4) };

    let (map, asked) = explore(limits.clone(), &own, std::slice::from_ref(&r1), true);
    assert_eq!(asked, [ip("10.0.0.1")]);
    let found = distances(&map);
    assert_eq!(found["198.51.100.0/30"].1, SegmentVerdict::NotPrivate);
    assert_eq!(found["10.32.0.0/11"].1, SegmentVerdict::TooLarge);
    assert_eq!(found["10.66.0.0/24"].1, SegmentVerdict::Excluded);
    assert!(!found.contains_key("127.0.0.0/8"), "{found:?}");

    // A network that the operator names counts as part of the site.
    let given = ExplorationLimits { given: vec![net("198.51.100.0/24"), net("10.32.0.0/11")], ..limits };
    let (map, asked) = explore(given, &own, &[r1], true);
    assert_eq!(asked, [ip("10.0.0.1"), ip("198.51.100.1")]);
    let found = distances(&map);
    assert_eq!(
        (found["198.51.100.0/30"].1, found["10.32.0.0/11"].1),
        (SegmentVerdict::Accepted, SegmentVerdict::Accepted)
    );
}

#[test]
fn gateway_of_a_nodes_public_subnet_is_queried_only_if_configured_or_accept_is_all() {
    let own = router(&["8.8.8.2/24"], &[("0.0.0.0/0", "8.8.8.1")]);
    assert!(explore(hops(1), &own, &[], true).1.is_empty());

    let named = ExplorationLimits { given: vec![net("8.8.8.0/24")], ..hops(1) };
    for limits in [named, ExplorationLimits { accept: AcceptPolicy::All, ..hops(1) }] {
        assert_eq!(explore(limits, &own, &[], true).1, [ip("8.8.8.1")]);
    }
}

#[test]
fn router_discovery_accepts_no_ipv6_prefix_for_sweeps_but_records_neighbours() {
    let own = router(&["10.0.0.2/24"], &[("0.0.0.0/0", "10.0.0.1")]);
    let mut r1 = router(&["10.0.0.1/24", "10.1.0.1/24", "fd00:1::1/64"], &[]);
    r1.neighbours = ["fd00:1::7", "fe80::7", "10.1.0.9", "10.66.0.9", "fd00:1::66"].map(ip).into();
    let limits = ExplorationLimits { exclude: vec![net("fd00:1::66/128")], ..hops(1) };

    let (map, _) = explore(limits, &own, &[r1], true);
    assert_eq!(distances(&map)["fd00:1::/64"], (1, SegmentVerdict::Ipv6));
    assert_eq!(map.neighbours, [(ip("10.1.0.9"), 1), (ip("fd00:1::7"), 1)].into());
}

#[test]
fn router_discovery_stays_within_its_limits_when_a_router_reports_6000_networks() {
    assert_limits_hold(2);
}

#[test]
#[ignore = "full tier"]
fn router_discovery_stays_within_its_limits_when_every_router_reports_6000_networks() {
    assert_limits_hold(MAX_ROUTERS);
}

fn assert_limits_hold(answering_routers: usize) {
    let own = router(&["10.0.0.2/24"], &[("0.0.0.0/0", "10.0.0.1")]);
    let nth_network = |n: u32| Ipv4Addr::from(0x0a40_0000 + (n << 8));
    let liar = RouterView {
        attached: (0..6_000).map(|n| IpNet::new(nth_network(n).into(), 24).unwrap()).collect(),
        routes: (0..6_000)
            .map(|n| (net("0.0.0.0/0"), IpAddr::V4(Ipv4Addr::from(u32::from(nth_network(n)) + 1))))
            .collect(),
        ..router(&["10.0.0.1/24"], &[])
    };

    let mut exploration = Exploration::new(hops(32), &own);
    let mut asked = 0;
    while let Some(next) = exploration.poll_router() {
        asked += 1;
        exploration.handle_view(next, (asked <= answering_routers).then_some(&liar));
    }
    let map = exploration.finish();

    assert_eq!(asked, MAX_ROUTERS);
    assert_eq!(map.segments.len(), MAX_SEGMENTS);
    assert!(map.left_out > 0);
}

/// A random network. `routers` has each router's segments, and router 0 is the node.
#[derive(Debug, Clone)]
struct Network {
    routers: Vec<BTreeSet<u8>>,
    /// Candidate routes, as router, next hop and the segment between them. Impossible ones are ignored.
    routes: Vec<(usize, usize, u8)>,
}

fn network() -> impl Strategy<Value = Network> {
    let routers = prop::collection::vec(prop::collection::btree_set(0u8..12, 1..5), 2..10);
    let routes = prop::collection::vec((0usize..10, 0usize..10, 0u8..12), 0..60);
    (routers, routes).prop_map(|(routers, routes)| Network { routers, routes })
}

impl Network {
    fn address(router: usize, segment: u8) -> IpAddr {
        Ipv4Addr::new(10, segment, 0, u8::try_from(router).unwrap() + 1).into()
    }

    /// The routes that a kernel would accept: both ends are on the segment.
    fn possible_routes(&self) -> impl Iterator<Item = (usize, usize, u8)> {
        let on = |router: usize, segment: &u8| self.routers.get(router).is_some_and(|s| s.contains(segment));
        self.routes.iter().copied().filter(move |(a, b, s)| a != b && *b != 0 && on(*a, s) && on(*b, s))
    }

    fn views(&self) -> Vec<RouterView> {
        let view = |(n, segments): (usize, &BTreeSet<u8>)| {
            let addresses: Vec<String> =
                segments.iter().map(|s| format!("{}/24", Network::address(n, *s))).collect();
            let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
            let mut view = router(&addresses, &[]);
            let routes = self.possible_routes().filter(|(a, _, _)| *a == n);
            view.routes = routes.map(|(_, b, s)| (net("0.0.0.0/0"), Network::address(b, s))).collect();
            view
        };
        self.routers.iter().enumerate().map(view).collect()
    }

    /// The distance of each router, computed by Bellman-Ford relaxation.
    fn true_distances(&self) -> Vec<u32> {
        let mut distances = vec![u32::MAX; self.routers.len()];
        distances[0] = 0;
        for _ in 0..self.routers.len() {
            for (a, b, _) in self.possible_routes() {
                distances[b] = distances[b].min(distances[a].saturating_add(1));
            }
        }
        distances
    }
}

proptest! {
    #[test]
    fn router_discovery_finds_the_shortest_hop_counts_and_always_terminates(
        network in network(), max_hops in 0u32..6, at_once: bool, excluded in 0u8..12,
    ) {
        let views = network.views();
        let true_distances = network.true_distances();
        let (map, asked) = explore(hops(max_hops), &views[0], &views[1..], at_once);

        let mut expected: BTreeMap<IpNet, u32> = BTreeMap::new();
        for (view, distance) in views.iter().zip(&true_distances).filter(|(_, distance)| **distance <= max_hops) {
            for prefix in &view.attached {
                let nearest = expected.entry(*prefix).or_insert(u32::MAX);
                *nearest = (*nearest).min(*distance);
            }
        }
        let found: BTreeMap<IpNet, u32> = map.segments.iter().map(|s| (s.prefix, s.hops)).collect();
        prop_assert_eq!(&found, &expected);
        for segment in &map.segments {
            prop_assert_eq!(segment.chain.len(), segment.hops as usize);
        }

        let router_at = |address: &IpAddr| views.iter().position(|view| view.addresses.contains(address)).unwrap();
        let order: Vec<u32> = asked.iter().map(|address| true_distances[router_at(address)]).collect();
        prop_assert!(order.is_sorted(), "{:?}", order);
        let once: BTreeSet<usize> = asked.iter().map(router_at).collect();
        if !at_once {
            prop_assert_eq!(once.len(), asked.len(), "a router was asked twice");
        }

        let exclude = vec![IpNet::new(Ipv4Addr::new(10, excluded, 0, 0).into(), 24).unwrap()];
        let limits = ExplorationLimits { exclude: exclude.clone(), ..hops(max_hops) };
        let (map, asked) = explore(limits, &views[0], &views[1..], at_once);
        prop_assert!(asked.iter().all(|address| !exclude[0].contains(address)));
        prop_assert!(map.segments.iter().all(|s| (s.verdict == SegmentVerdict::Excluded) == (s.prefix == exclude[0])));
    }
}
