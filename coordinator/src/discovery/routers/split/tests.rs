//! Tests in which several nodes explore random networks together: they find what each would find alone, and
//! query each router once.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use proptest::prelude::*;

use super::*;

const NODES: usize = 3;

/// Hosts by index: first [`NODES`] nodes, then the routers.
#[derive(Debug, Clone)]
struct Network {
    /// The segments that each host is attached to.
    links: Vec<BTreeSet<u8>>,
    /// Candidate routes, as host, next hop and the segment between them. Impossible ones are ignored.
    routes: Vec<(usize, usize, u8)>,
}

fn network() -> impl Strategy<Value = Network> {
    let links = prop::collection::vec(prop::collection::btree_set(0u8..10, 1..4), NODES + 2..NODES + 9);
    let routes = prop::collection::vec((0usize..12, 0usize..12, 0u8..10), 0..70);
    (links, routes).prop_map(|(links, routes)| Network { links, routes })
}

fn address(host: usize, segment: u8) -> IpAddr {
    Ipv4Addr::new(10, segment, 0, u8::try_from(host).unwrap() + 1).into()
}

impl Network {
    fn view(&self, host: usize) -> RouterView {
        let net = |segment: &u8| IpNet::new(Ipv4Addr::new(10, *segment, 0, 0).into(), 24).unwrap();
        let is_on = |host: usize, segment: u8| self.links.get(host).is_some_and(|on| on.contains(&segment));
        let routes = self.routes.iter().filter(|(from, to, segment)| {
            *from == host && from != to && *to >= NODES && is_on(*from, *segment) && is_on(*to, *segment)
        });
        let default: IpNet = "0.0.0.0/0".parse().unwrap();

        RouterView {
            forwarding: Some(true),
            addresses: self.links[host].iter().map(|segment| address(host, *segment)).collect(),
            attached: self.links[host].iter().map(net).collect(),
            routes: routes.map(|(_, to, segment)| (default, address(*to, *segment))).collect(),
            ..RouterView::default()
        }
    }

    fn host_at(&self, ip: IpAddr) -> usize {
        (0..self.links.len())
            .find(|host| self.links[*host].iter().any(|segment| address(*host, *segment) == ip))
            .unwrap()
    }

    fn origins(&self, alive: &[usize]) -> BTreeMap<NodeId, RouterView> {
        alive.iter().map(|host| (NodeId(*host as u64), self.view(*host))).collect()
    }

    /// Lets the live nodes query routers until none is due. Returns which node queried which address, in order.
    fn explore(
        &self,
        alive: &[usize],
        known: &mut BTreeMap<IpAddr, KnownRouter>,
        limits: &ExplorationLimits,
    ) -> Vec<(usize, IpAddr)> {
        let origins = self.origins(alive);
        let mut asked = Vec::new();
        for _ in 0..100 {
            // All nodes read the same tables, then all answers arrive.
            let surveys: Vec<(usize, RouterSurvey)> = alive
                .iter()
                .map(|host| (*host, survey(NodeId(*host as u64), &origins, known, limits)))
                .collect();
            if surveys.iter().all(|(_, result)| result.done) {
                return asked;
            }

            let before = asked.len();
            for (host, result) in surveys {
                for router in result.ask {
                    asked.push((host, router));
                    let view = Some(self.view(self.host_at(router)));
                    known.insert(router, KnownRouter { view, ..KnownRouter::default() });
                }
            }
            assert!(asked.len() > before, "a router is due, but no node queries it");
        }
        panic!("the exploration does not end: {asked:?}");
    }

    fn explore_alone(&self, host: usize, limits: &ExplorationLimits) -> NetworkMap {
        let mut exploration = Exploration::new(limits.clone(), &self.view(host));
        while let Some(next) = exploration.poll_router() {
            exploration.handle_view(next, Some(&self.view(self.host_at(next))));
        }
        exploration.finish()
    }
}

fn distances(map: &NetworkMap) -> BTreeMap<IpNet, u32> {
    map.segments.iter().map(|segment| (segment.prefix, segment.hops)).collect()
}

proptest! {
    #[test]
    fn router_discovery_shared_among_nodes_finds_what_each_would_find_alone(network in network(), hops in 0u32..5) {
        let limits = ExplorationLimits { hops, ..ExplorationLimits::default() };
        let mut known = BTreeMap::new();
        let alive: Vec<usize> = (0..NODES).collect();

        let asked = network.explore(&alive, &mut known, &limits);
        let once: BTreeSet<IpAddr> = asked.iter().map(|(_, router)| *router).collect();
        prop_assert_eq!(once.len(), asked.len(), "an address was asked twice");

        let origins = network.origins(&alive);
        for host in &alive {
            let survey = survey(NodeId(*host as u64), &origins, &known, &limits);
            prop_assert!(survey.done && survey.ask.is_empty());
            prop_assert_eq!(distances(&survey.map), distances(&network.explore_alone(*host, &limits)));
        }

        // In a new round the aliases are known, so each router is queried once, at one address and by one node, even
        // after a node has died.
        known.values_mut().for_each(|known| known.due = true);
        let aliases = aliases(&known);
        let reduced: BTreeMap<IpAddr, KnownRouter> =
            known.iter().map(|(at, known)| (*at, known.next_hops_only())).collect();
        for own in origins.values() {
            let due = |known| replay(own, known, &aliases, &limits).1;
            prop_assert_eq!(due(&known), due(&reduced), "only the next hops decide which routers are due");
        }

        let again = network.explore(&alive[1..], &mut known, &limits);
        let routers: BTreeSet<usize> = again.iter().map(|(_, router)| network.host_at(*router)).collect();
        prop_assert_eq!(routers.len(), again.len(), "a router was asked twice: {:?}", again);
        prop_assert!(again.iter().all(|(host, _)| *host != 0));
    }
}

#[test]
fn nearest_node_queries_a_router_and_equally_near_nodes_share_them() {
    let view = |attached: &str, routes: Vec<IpAddr>| RouterView {
        attached: [attached.parse().unwrap()].into(),
        routes: routes.into_iter().map(|next| ("0.0.0.0/0".parse().unwrap(), next)).collect(),
        ..RouterView::default()
    };
    let gateways: Vec<IpAddr> = (1..=60).map(|n| IpAddr::from([10, 0, 0, n])).collect();
    let mut origins: BTreeMap<NodeId, RouterView> =
        (1..=3).map(|id| (NodeId(id), view("10.0.0.0/24", gateways.clone()))).collect();
    let limits = ExplorationLimits { hops: 2, ..ExplorationLimits::default() };
    let queried_by = |id: u64, origins: &BTreeMap<NodeId, RouterView>| {
        survey(NodeId(id), origins, &BTreeMap::new(), &limits).ask
    };

    let all: Vec<Vec<IpAddr>> = (1..=3).map(|id| queried_by(id, &origins)).collect();
    assert_eq!(all.iter().map(Vec::len).sum::<usize>(), 60);
    assert!(all.iter().all(|mine| mine.len() >= 10), "{all:?}");

    // A node that has the router as a gateway wins over one that reaches it through another router.
    origins.insert(NodeId(9), view("10.0.0.0/24", vec![gateways[0]]));
    origins.retain(|id, _| id.0 == 9 || id.0 == 1);
    let near = gateways[1];
    let mut known = BTreeMap::new();
    let first = RouterView { forwarding: Some(true), ..view("10.0.0.0/24", vec![near]) };
    known.insert(gateways[0], KnownRouter { view: Some(first), ..KnownRouter::default() });
    let queried_by_node = |id| survey(NodeId(id), &origins, &known, &limits).ask;
    assert!(queried_by_node(1).contains(&near) && !queried_by_node(9).contains(&near));
}

#[test]
fn a_router_is_asked_at_another_address_where_its_usual_one_is_silent_or_excluded() {
    let usual: IpAddr = [10, 0, 1, 1].into();
    let gateway: IpAddr = [10, 0, 2, 1].into();
    let nets = |nets: &[&str]| nets.iter().map(|net| net.parse().unwrap()).collect::<BTreeSet<IpNet>>();
    let own = RouterView {
        attached: nets(&["10.0.2.0/24"]),
        routes: [("0.0.0.0/0".parse().unwrap(), gateway)].into(),
        ..RouterView::default()
    };
    let origins = BTreeMap::from([(NodeId(1), own)]);
    let router = RouterView {
        forwarding: Some(true),
        addresses: [usual, gateway].into(),
        attached: nets(&["10.0.1.0/24", "10.0.2.0/24"]),
        ..RouterView::default()
    };

    // Returns the addresses to query, and the number of known segments.
    let run = |due: bool, silent: bool, exclude: &str, at_gateway: Option<KnownRouter>| {
        let mut known = BTreeMap::from([(usual, KnownRouter { view: Some(router.clone()), due, silent })]);
        known.extend(at_gateway.map(|known| (gateway, known)));
        let exclude = vec![exclude.parse().unwrap()];
        let survey = survey(
            NodeId(1),
            &origins,
            &known,
            &ExplorationLimits { hops: 2, exclude, ..ExplorationLimits::default() },
        );
        (survey.ask, survey.map.segments.len())
    };
    let nothing = "192.0.2.0/24";
    let excluded = "10.0.1.1/32";

    assert_eq!(run(true, false, nothing, None), (vec![usual], 2));
    assert_eq!(run(false, false, nothing, None), (vec![], 2));
    assert_eq!(run(true, true, nothing, None), (vec![usual], 2), "it may be back");
    assert_eq!(run(false, true, nothing, None), (vec![gateway], 2));

    let silent = KnownRouter { silent: true, ..KnownRouter::default() };
    assert_eq!(run(false, true, nothing, Some(silent)), (vec![], 2), "its last answer stays valid");
    assert_eq!(run(true, false, excluded, None), (vec![gateway], 2));

    let attached = nets(&["10.0.1.0/24", "10.0.2.0/24", "10.0.3.0/24"]);
    let more = RouterView { attached, ..router.clone() };
    let answered = KnownRouter { view: Some(more), ..KnownRouter::default() };
    assert_eq!(run(true, false, excluded, Some(answered)), (vec![], 3), "its answer at the gateway counts");
}
