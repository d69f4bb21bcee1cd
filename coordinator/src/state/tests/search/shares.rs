//! Tests of how the nodes share the sweep of a large network.

use quire_proto::store::BlockMark;

use super::*;

/// Four whole /16s.
const LARGE: &str = "segments = ['10.0.0.0/14']";
/// The packets of one sweep of so many silent ranges.
const fn sweep_of(ranges: u64) -> u64 {
    ranges * 3 * 256
}

fn large_site(cluster_version: u32) -> SearchSite {
    let mut site =
        SearchSite::new(&format!("{LARGE}\nexclude = ['10.0.128.0-10.3.255.255']"), cluster_version);
    site.tick_ms = 4_000;
    site
}

fn repeated_ranges(site: &SearchSite) -> usize {
    site.traffic.values().filter(|range| range.completed.len() > 1).count()
}

#[test]
fn each_node_sweeps_whole_links_and_none_is_swept_twice() {
    let mut site = large_site(VERSION_17);
    site.settle();

    let sweepers = Vec::from_iter(site.traffic.values().map(|range| range.completed[0].1));
    assert!(sweepers.chunks(4).all(|link| link.iter().all(|node| *node == link[0])), "{sweepers:?}");
    assert_eq!((BTreeSet::from_iter(sweepers).len(), repeated_ranges(&site)), (3, 0));
}

#[test]
fn share_of_a_failed_node_is_continued_by_the_others() {
    let mut site = large_site(VERSION_17);
    while site.packets < sweep_of(64) {
        assert!(site.tick());
    }

    site.kill(2);
    site.settle();
    assert!(site.is_swept() && site.traffic.values().all(|range| range.completed.len() == 1));
    assert!(site.packets < sweep_of(128) * 103 / 100, "{}", site.packets);
}

#[test]
fn only_the_ranges_of_a_node_that_turns_out_to_be_blind_are_swept_again() {
    let mut site = large_site(VERSION_17);
    site.add_range(0, 0, None);
    site.settle();
    let blind = site.traffic[&Ipv4Addr::new(10, 0, 64, 0)].completed[0].1;
    let its_ranges = site.traffic.values().skip(1).filter(|range| range.completed[0].1 == blind).count();

    site.add_printer(64, 77, None);
    site.ignored_node = Some(blind);
    site.settle();

    let repeated = site.traffic.values().skip(1).filter(|range| range.completed.len() > 1);
    assert_eq!((site.missing(), repeated.count()), (0, its_ranges));
}

#[test]
fn sweep_that_one_node_has_begun_is_divided_after_the_upgrade_and_nothing_is_repeated() {
    let mut site = large_site(VERSION_16);
    while site.packets < sweep_of(64) {
        assert!(site.tick());
    }

    site.apply(Kind::Upgrade(Upgrade { version: VERSION_17 }));
    assert!(site.rows().iter().all(|row| search_log::of(row).division.is_some()));
    site.settle();
    assert_eq!(site.traffic.len(), 128);
    assert!(site.is_swept() && site.traffic.values().all(|range| range.completed.len() == 1));
}

#[test]
fn node_that_gives_away_ranges_at_the_upgrade_still_samples_them() {
    let mut site = SearchSite::new(IN_BLOCKS, VERSION_16);
    for row in site.rows() {
        let restart = BlockMark { restart: true, ..BlockMark::default() };
        site.mark(row.node, &row, What::Block(restart));
    }

    site.apply(Kind::Upgrade(Upgrade { version: VERSION_17 }));
    site.settle();
    assert_eq!(site.traffic.len(), 16);
    assert!(site.traffic.values().all(|range| range.packets == 3 * 256 + 7 + 2 * 4));
}

#[test]
fn blind_node_of_the_earlier_release_has_its_ranges_repeated_after_the_upgrade() {
    let mut site = large_site(VERSION_16);
    site.add_range(0, 0, None);
    site.settle();

    site.add_printer(64, 77, None);
    site.ignored_node = Some(site.traffic[&Ipv4Addr::new(10, 0, 64, 0)].completed[0].1);
    site.apply(Kind::Upgrade(Upgrade { version: VERSION_17 }));
    site.settle();
    assert_eq!(site.missing(), 0);
}

#[test]
fn range_behind_a_firewall_gets_only_samples_from_the_other_nodes_in_the_first_hours() {
    let mut site = SearchSite::new("segments = ['10.0.0.0/22']", VERSION_17);
    let owner = site.rows()[0].node;
    site.add_range(0, 0, Some(owner));
    site.settle();

    assert_eq!((site.missing(), site.closed_packets), (0, 2 * 4));
}

#[test]
fn printers_that_each_admit_one_node_are_all_found_at_once_if_their_gateway_answers_all() {
    let mut site = SearchSite::new("segments = ['10.0.0.0/24']", VERSION_17);
    site.hosts.insert(Ipv4Addr::new(10, 0, 0, 1), TestHost { is_printer: false, admits: None });
    (1..=3).for_each(|node| site.add_printer(0, 80 + node, Some(node.into())));

    site.settle();
    assert_eq!(site.missing(), 0);
}
