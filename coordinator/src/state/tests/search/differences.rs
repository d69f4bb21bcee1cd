//! Tests that nodes repeat each other where they differ, and only there.

use quire_proto::store::{AnsweredRange, BlockMark};

use super::*;
use crate::doubts::SiteCoverage;

impl SearchSite {
    pub(super) fn with_nodes(discovery: &str, nodes: u64) -> SearchSite {
        let mut site = SearchSite::new(discovery, VERSION_17);
        (4..=nodes).for_each(|node| site.start(node));
        (nodes + 1..=3).for_each(|node| site.kill(node));
        site
    }

    fn unconfirmed_networks(&self) -> usize {
        let coverage = SiteCoverage::assess(&self.state.tables, &self.settings, &self.rows(), &[]).unwrap();
        let doubts = coverage.doubts.iter().map(|doubt| doubt.reported(&self.settings.discovery));
        doubts.filter(|doubt| doubt.what.starts_with("Only nodes that get no answer")).count()
    }
}

#[test]
fn answer_in_a_range_that_another_node_has_found_is_read_by_the_node_that_heard_it() {
    let mut site = SearchSite::new(IN_BLOCKS, VERSION_17);
    site.add_range(0, 0, None);
    site.settle();

    let rows = site.rows();
    let block = rows.iter().find(|row| row.block.is_some() && row.prefix.starts_with("10.0.0.")).unwrap();
    let other = block.node % 3 + 1;
    site.add_printer(0, 254, Some(other));

    let hosts = OctetSet::from_iter([254]).encode();
    let answered = vec![AnsweredRange { hosts, ..AnsweredRange::default() }];
    site.mark(other, block, What::Block(BlockMark { answered, ..BlockMark::default() }));
    site.plan();
    site.tick();
    assert_eq!(site.missing(), 0);

    site.settle();
    assert!(
        site.rows().iter().flat_map(|row| &search_log::of(row).nodes).all(|entry| entry.answered.is_empty())
    );
}

#[test]
fn one_sweep_finds_all_printers_behind_a_firewall_that_passes_only_snmp_from_one_node() {
    for (discovery, nodes) in [(IN_BLOCKS, 3), (IN_ROWS, 3), (IN_ROWS, 6)] {
        let mut site = SearchSite::with_nodes(discovery, nodes);
        let admitted = site.rows()[0].node;
        (0..16).for_each(|third| site.add_printer(third, 77, Some(admitted)));

        site.settle();
        assert_eq!((site.missing(), site.is_swept()), (0, true), "{discovery}, {nodes}");
    }
}

#[test]
fn ranges_beside_one_that_admits_one_node_are_searched_by_it_although_all_hear_another() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(discovery, VERSION_17);
        site.add_range(0, 0, None);
        site.add_range(0, 1, Some(2));
        (2..16).for_each(|third| site.add_printer(third, 77, Some(2)));

        site.settle();
        assert_eq!(site.missing(), 0, "{discovery}");
    }
}

#[test]
fn late_firewall_rule_reopens_the_silent_ranges_and_they_are_a_doubt_while_the_admitted_node_is_away() {
    let mut site = SearchSite::new(IN_ROWS, VERSION_17);
    site.add_range(0, 0, None);
    site.settle();

    // The rule came before these printers were probed, but after the nodes had heard the first one.
    site.hosts.values_mut().for_each(|host| host.admits = Some(3));
    (1..16).for_each(|third| site.add_printer(third, 77, Some(3)));
    site.kill(3);
    site.settle();
    assert!(site.unconfirmed_networks() > 0);

    let is_own = |row: &UnitRow| search_log::entry(row, 3).searched_at_ms > 0 && row.devices == 0;
    let swept_before_rule = site.rows().iter().filter(|row| is_own(row)).count();
    site.start(3);
    site.settle();
    assert_eq!((site.missing(), site.unconfirmed_networks()), (swept_before_rule, 0));
}

#[test]
fn requested_sweeps_give_further_turns_to_nodes_that_hear_no_printer_nearby() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(discovery, VERSION_17);
        site.add_range(0, 0, Some(1));
        for sweep in 0..6 {
            if sweep == 3 {
                site.add_printer(9, 77, Some(2));
            }
            site.request("");
            site.settle();
        }
        assert_eq!(site.missing(), 0, "{discovery}");
    }
}

#[test]
fn node_that_a_known_printer_ignores_does_not_use_up_the_turns_of_the_others() {
    let mut site = SearchSite::with_nodes("segments = ['10.0.0.0/24']", 5);
    site.add_range(0, 0, None);
    site.ignored_node = Some(site.rows()[0].node % 5 + 1);
    site.settle();
    site.now += 21 * HOUR;
    site.settle();

    site.traffic.clear();
    for _ in 0..4 {
        site.request("");
        site.settle();
    }
    let completed = &site.traffic[&Ipv4Addr::new(10, 0, 0, 0)].completed;
    assert_eq!(BTreeSet::from_iter(completed.iter().map(|(_, node)| *node)).len(), 5);
}

#[test]
fn every_one_of_25_nodes_searches_a_range_with_access_lists_in_each_sweep() {
    let mut site = SearchSite::with_nodes("segments = ['10.0.0.0/24']", 25);
    site.add_range(0, 0, None);
    (1..=25).for_each(|node| site.add_printer(0, 100 + node, Some(node.into())));
    site.settle();
    assert_eq!(site.missing(), 0);

    (1..=25).for_each(|node| site.add_printer(0, 200 + node, Some(node.into())));
    site.now += 4 * DAY_MS;
    site.settle();
    assert_eq!(site.missing(), 0);
}

#[test]
fn printer_beside_a_known_one_is_found_within_a_day_without_any_evidence_and_the_search_is_not_repeated() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::with_nodes(discovery, 9);
        site.add_range(0, 4, None);
        site.settle();

        let searcher = site.traffic[&Ipv4Addr::new(10, 0, 4, 0)].completed[0].1;
        assert_eq!(
            site.traffic[&Ipv4Addr::new(10, 0, 4, 0)].completed.len(),
            1,
            "equal nodes repeat nothing at first"
        );
        site.add_printer(4, 77, Some(searcher % 9 + 1));

        site.now += 21 * HOUR;
        site.settle();
        assert_eq!(site.missing(), 0, "{discovery}");
        assert!(site.searched_after(|site| site.now += MINUTE).is_empty());
    }
}

#[test]
fn node_in_a_branch_leaves_the_empty_space_to_the_others() {
    let mut site = SearchSite::new("segments = ['10.0.0.0/15']", VERSION_17);
    site.branch_node = Some(3);
    (0..4).for_each(|third| site.add_range(0, third, None));
    site.settle();

    let all: u64 = site.block_packets.values().sum();
    assert!(site.block_packets[&3] < all / 20, "{:?}", site.block_packets);
    assert_eq!((site.missing(), site.is_swept()), (0, true));
}
