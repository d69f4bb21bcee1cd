//! Tests of the search order against made-up networks, without delay.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use proptest::prelude::*;

use super::*;

fn region(second: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, second, 0, 0)
}

fn address(step: &OrderStep, host: u8) -> Ipv4Addr {
    Ipv4Addr::from(step.range.to_bits() | u32::from(host))
}

fn order_of(regions: std::ops::Range<u8>) -> SearchOrder {
    let mut order = SearchOrder::default();
    regions.for_each(|second| order.add_region(region(second), RegionProgress::default()));
    order
}

/// A site whose ranges each have one printer and a gateway at .254.
#[derive(Default)]
struct TestSite {
    printers: BTreeSet<Ipv4Addr>,
    /// The gateways that answer by ICMP.
    gateways: BTreeSet<Ipv4Addr>,
    /// A firewall answers one probe in this many, whatever the address.
    firewall_every: Option<u32>,
}

impl TestSite {
    /// `ranges` are second and third octets.
    fn new(ranges: impl IntoIterator<Item = (u8, u8)>) -> TestSite {
        let mut site = TestSite::default();
        for (second, third) in ranges {
            let host = 2 + (u32::from(second) * 31 + u32::from(third) * 77) % 250;
            site.printers.insert(Ipv4Addr::new(10, second, third, host as u8));
            site.gateways.insert(Ipv4Addr::new(10, second, third, 254));
        }
        site
    }

    fn without_icmp(self) -> TestSite {
        TestSite { gateways: BTreeSet::new(), ..self }
    }

    /// The packets until every printer has had its first probe.
    fn packets_to_find_all(&self, mut order: SearchOrder) -> u32 {
        let mut missing = self.printers.len();
        let mut packets = 0;
        let mut probes = 0u32;

        while missing > 0 {
            let steps = order.next_steps(2_000);
            assert!(!steps.is_empty(), "{missing} printers were left out");
            for step in steps {
                let mut signs = RangeSigns::default();
                let StepAction::FirstPass { hosts, .. } = step.action() else {
                    packets += step.packets();
                    order.finish(&step, signs);
                    continue;
                };

                for ip in hosts.iter().map(|host| address(&step, *host)) {
                    probes += 1;
                    let is_printer = self.printers.contains(&ip);
                    let firewall_answers =
                        self.firewall_every.is_some_and(|every| probes.is_multiple_of(every));
                    signs.probed += 1;
                    signs.has_snmp |= is_printer;
                    signs.icmp_hosts += u16::from(firewall_answers || self.gateways.contains(&ip));
                    missing -= usize::from(is_printer);
                }
                packets += step.packets();
                order.finish(&step, signs);
            }
        }
        packets
    }
}

/// The addresses of 32 regions.
const ADDRESSES: u32 = 32 << 16;

/// Two runs of ranges, late in a network of 32 regions.
fn campus() -> TestSite {
    TestSite::new((141..171).map(|third| (29, third)).chain((33..53).map(|third| (31, third))))
}

#[test]
fn ranges_with_an_answering_gateway_are_searched_within_3_percent_of_the_first_pass() {
    let packets = campus().packets_to_find_all(order_of(0..32));
    assert!(packets < ADDRESSES / 100 * 3, "{packets}");
}

#[test]
fn runs_and_repeated_third_octets_are_found_early_where_only_printers_answer() {
    let branches = TestSite::new((1..32).step_by(2).flat_map(|second| [(second, 37), (second, 133)]));
    for site in [campus(), branches] {
        let packets = site.without_icmp().packets_to_find_all(order_of(0..32));
        assert!(packets < ADDRESSES / 3, "{packets}");
    }
}

#[test]
fn firewall_that_answers_for_every_address_does_not_hide_the_printers() {
    // The second firewall limits its rate.
    for every in [1, 50] {
        let site = TestSite { firewall_every: Some(every), ..campus().without_icmp() };
        let packets = site.packets_to_find_all(order_of(0..32));
        assert!(packets < ADDRESSES / 2, "{packets} if one probe in {every} is answered");
    }
}

#[test]
fn known_range_is_searched_first_and_without_ping() {
    let mut order = order_of(0..8);
    order.add_evidence("10.7.93.41/32".parse().unwrap());
    order.add_evidence("10.0.0.0/8".parse().unwrap());

    let steps = order.next_steps(264);
    let ranges: Vec<String> = steps.iter().map(|step| step.range.to_string()).collect();
    assert_eq!(ranges, ["10.7.93.0", "10.7.92.0", "10.7.94.0"]);
    assert!(matches!(steps[0].action(), StepAction::FirstPass { hosts, ping: false } if hosts.len() == 256));
    assert_eq!(steps[1].action(), StepAction::FirstPass { hosts: &[1, 254], ping: true });
}

#[test]
fn live_ranges_of_other_nodes_favour_the_same_third_octet() {
    let mut order = order_of(0..1);
    for second in [50, 90, 130] {
        order.add_evidence(format!("10.{second}.77.0/24").parse().unwrap());
    }

    assert_eq!(order.next_steps(1)[0].range, Ipv4Addr::new(10, 0, 77, 0));
}

#[test]
fn live_range_gets_its_second_pass_before_the_first_pass_ends_and_a_silent_one_does_not() {
    let mut order = order_of(0..2);
    order.add_evidence("10.0.5.0/24".parse().unwrap());

    let mut second_passes = Vec::new();
    for _ in 0..1_000 {
        for step in order.next_steps(1_000) {
            if step.action() == StepAction::SecondPass {
                second_passes.push((step.range, order.totals().unprobed_addresses > 50_000));
            }
            order.finish(&step, RangeSigns::default());
        }
    }

    assert_eq!(second_passes, [(Ipv4Addr::new(10, 0, 5, 0), true)]);
    assert_eq!(order.totals(), OrderTotals { unfinished_ranges: 511, ..OrderTotals::default() });
}

/// Nodes of different releases continue each other's blocks.
#[test]
fn stored_region_progress_keeps_its_meaning() {
    let progress = [0x03, 0x1a, 0xe7, 0].map(RangeProgress::decode);

    assert_eq!(
        progress[0].probed_hosts(),
        [1, 254, 129, 253, 10, 50, 100, 159, 62, 221, 124, 27, 186, 89, 248, 151]
    );
    assert_eq!((progress[1].probed_hosts(), progress[1].life), (&PINGED_HOSTS[..], RangeLife::Hosts));
    let finished = RangeProgress { level: 7, life: RangeLife::Agents, is_unrouted: true, is_finished: true };
    assert_eq!([progress[2], progress[3]], [finished, RangeProgress::default()]);

    let probed = (0..8).map(|level| RangeProgress::decode(level).probed_hosts().len());
    assert_eq!(probed.collect::<Vec<_>>(), [0, 2, 7, 16, 32, 64, 128, 256]);
}

/// Something that happens to a search of two regions.
#[derive(Clone, Debug)]
enum SearchEvent {
    Begin {
        packets: u32,
    },
    /// The oldest steps under way end with these answers.
    Finish(Vec<RangeSigns>),
    Abandon,
    Evidence(Ipv4Net),
    Commit,
    /// A new owner continues from the last commit. `keeps_order` if it is the same node.
    ChangeOwner {
        keeps_order: bool,
    },
}

fn search_event() -> impl Strategy<Value = SearchEvent> {
    let signs =
        (0..9u16, prop::sample::select(&[0u16, 0, 0, 1, 8][..]), prop::bool::weighted(0.1), any::<bool>())
            .prop_map(|(probed, icmp_hosts, has_snmp, is_unrouted)| RangeSigns {
                probed,
                icmp_hosts,
                has_snmp,
                is_unrouted,
            });
    let evidence = (0..3u8, any::<u8>(), 15..=32u8)
        .prop_map(|(second, third, length)| Ipv4Net::new_assert(Ipv4Addr::new(10, second, third, 9), length));

    prop_oneof![
        4 => (1..20_000u32).prop_map(|packets| SearchEvent::Begin { packets }),
        4 => prop::collection::vec(signs, 1..200).prop_map(SearchEvent::Finish),
        1 => Just(SearchEvent::Abandon),
        1 => evidence.prop_map(SearchEvent::Evidence),
        2 => Just(SearchEvent::Commit),
        1 => any::<bool>().prop_map(|keeps_order| SearchEvent::ChangeOwner { keeps_order }),
    ]
}

/// What one range has got in finished steps.
#[derive(Clone, Default)]
struct SubnetTraffic {
    probed: Vec<u8>,
    pings: usize,
    second_passes: u32,
}

/// A search, and its own record of the finished steps.
#[derive(Default)]
struct CheckedSearch {
    order: SearchOrder,
    under_way: Vec<OrderStep>,
    traffic: BTreeMap<Ipv4Addr, SubnetTraffic>,
    committed: BTreeMap<Ipv4Addr, u8>,
    committed_traffic: BTreeMap<Ipv4Addr, SubnetTraffic>,
}

impl CheckedSearch {
    fn handle(&mut self, event: SearchEvent) {
        match event {
            SearchEvent::Begin { packets } => {
                let steps = self.order.next_steps(packets);
                self.under_way.extend(if steps.is_empty() { self.order.last_steps(packets) } else { steps });
            }
            SearchEvent::Finish(signs) => {
                let steps: Vec<_> = self.under_way.drain(..signs.len().min(self.under_way.len())).collect();
                steps.iter().zip(signs).for_each(|(step, signs)| self.finish(step, signs));
            }
            SearchEvent::Abandon => self.under_way.pop().iter().for_each(|step| self.order.abandon(step)),
            SearchEvent::Evidence(network) => self.order.add_evidence(network.into()),
            SearchEvent::Commit => {
                self.committed =
                    self.traffic.keys().map(|range| (*range, self.order.range(*range).encode())).collect();
                self.committed_traffic = self.traffic.clone();
            }
            SearchEvent::ChangeOwner { keeps_order } => self.change_owner(keeps_order),
        }
    }

    fn finish(&mut self, step: &OrderStep, signs: RangeSigns) {
        let traffic = self.traffic.entry(step.range).or_default();
        match step.action() {
            StepAction::FirstPass { hosts, ping } => {
                traffic.probed.extend(hosts);
                traffic.pings += if ping { hosts.len() } else { 0 };
            }
            StepAction::SecondPass => {
                assert_eq!(traffic.probed.len(), 256, "second pass of {} before its first", step.range);
                traffic.second_passes += 1;
            }
        }
        self.order.finish(step, signs);
    }

    fn change_owner(&mut self, keeps_order: bool) {
        if !keeps_order {
            self.order = SearchOrder::default();
        }
        for range in (0..512).map(|number| Ipv4Addr::from_bits(region(0).to_bits() | number << 8)) {
            let stored = self.committed.get(&range).copied().unwrap_or_default();
            self.order.set_range(range, RangeProgress::decode(stored));
        }

        self.under_way.clear();
        self.traffic = self.committed_traffic.clone();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_address_is_probed_exactly_once_whatever_answers_and_whenever_the_owner_changes(
        events in prop::collection::vec(search_event(), 0..80),
    ) {
        let mut search = CheckedSearch { order: order_of(0..2), ..CheckedSearch::default() };
        events.into_iter().for_each(|event| search.handle(event));

        // A range has at most seven first-pass steps and one second pass.
        for _ in 0..10 {
            search.handle(SearchEvent::Begin { packets: 1_000_000 });
            search.handle(SearchEvent::Finish(vec![RangeSigns::default(); 512]));
        }

        prop_assert_eq!(search.order.totals().unfinished_ranges, 0);
        prop_assert_eq!(search.traffic.len(), 512);
        for (range, mut traffic) in search.traffic {
            traffic.probed.sort_unstable();
            prop_assert!(traffic.probed.into_iter().eq(0..=u8::MAX), "{}", range);
            prop_assert_eq!(traffic.second_passes, 1, "{}", range);
            prop_assert!(traffic.pings * 100 <= 256 * 3, "{}", range);
        }
    }
}
