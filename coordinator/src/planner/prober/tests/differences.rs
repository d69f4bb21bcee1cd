//! Tests of nodes that lack meters or hear other printers, and of the samples of a large cluster.

use super::site::{ProbedSite, RANGES, address};
use super::*;

/// Node 3 is the nearest.
fn near_third(node: u64, _range: u8, _host: u8) -> Option<u32> {
    Some(if node == 3 { 0 } else { 2 })
}

fn all_readers(site: &ProbedSite) -> Vec<u64> {
    (0..RANGES).flat_map(|range| site.readers(range)).collect()
}

#[test]
fn nearer_node_without_the_web_ports_reads_only_while_no_other_works() {
    let mut site =
        ProbedSite::new(3, |node, range, host| near_third(node, range, host).filter(|_| node != 2), "");
    site.findings = |node, _, hops| (node == 3).then_some(ProbeResult::LacksMeters { hops });
    site.run(3);
    assert!(all_readers(&site).iter().all(|node| *node == 1));

    site.set_dead(Some(1));
    assert!(all_readers(&site).iter().all(|node| *node == 3));
    site.set_dead(None);
    assert!(all_readers(&site).iter().all(|node| *node == 1));

    site.findings = |_, _, _| None;
    site.next_day();
    assert!(all_readers(&site).iter().all(|node| *node == 3), "the firewall was opened");
}

#[test]
fn reader_whose_reads_lack_meters_gives_the_printers_back_and_does_not_take_them_again() {
    let mut site = ProbedSite::new(3, near_third, "");
    site.lesser = Some(3);
    site.probe_and_plan();
    assert!(all_readers(&site).iter().all(|node| *node == 3));

    site.run(2);
    assert!(all_readers(&site).iter().all(|node| *node != 3));
    let grants = site.grants;
    site.next_day();
    assert_eq!(site.grants, grants);
}

#[test]
fn other_printer_at_an_address_is_a_twin_only_if_the_known_one_still_answers() {
    let mut site = ProbedSite::new(3, near_third, "");
    site.findings = |node, range, hops| {
        (range == 1 || (range, node) == (0, 3)).then_some(ProbeResult::OtherDevice { hops })
    };
    site.probe_and_plan();

    let twins = |site: &ProbedSite, range| {
        Vec::from_iter(site.unit(range).twins.iter().map(|twins| (twins.node, twins.hosts.len())))
    };
    assert_eq!(twins(&site, 0), [(3, 4)]);
    assert!(site.readers(0).iter().all(|node| *node != 3));
    assert_eq!(twins(&site, 1), [], "all nodes hear the printers that have replaced the known ones");

    site.set_dead(Some(1));
    site.next_day();
    assert_eq!(twins(&site, 0), [(3, 4)]);
}

#[test]
fn printer_gets_six_packets_from_9_nodes_and_eight_from_25_at_most_and_one_with_an_access_list_is_probed_by_all()
 {
    const PRINTERS: u8 = 40;
    // A third of the nodes are blocked. One printer admits only the first.
    let paths = |node, range, host| (node % 3 != 0 && ((range, host) != (0, 9) || node == 1)).then_some(1);

    for (nodes, limit) in [(9, 6), (25, 8)] {
        let mut site = ProbedSite::new(nodes, paths, "");
        (0..RANGES).for_each(|range| site.add_printers(range, 5..=PRINTERS));
        site.run(2);

        let packets = |(node, _): &(u64, _)| if node % 3 == 0 { 4 } else { 1 };
        let first_probes = std::collections::BTreeSet::from_iter(site.probed.iter().copied());
        let packets: usize = first_probes.iter().map(packets).sum();
        assert!(packets <= limit * usize::from(RANGES) * usize::from(PRINTERS), "{nodes}: {packets}");

        assert!((2..=nodes).all(|node| first_probes.contains(&(node, address(0, 9)))));
        site.set_dead(Some(site.owners()[3]));
        assert!(site.readers(3).iter().all(|node| node % 3 != 0), "a fail-over has a node that gets answers");
    }
}
