//! Tests of a firewall rule that arrives during or after the first sweep.

use super::*;

/// 16 ranges, each with a printer and no other host, behind a firewall that drops everything.
fn closed_site(discovery: &str, nodes: u64) -> SearchSite {
    // With a schedule of its own, a site has no probes between sweeps.
    let mut site = SearchSite::with_nodes(&format!("{discovery}\nschedule = 'every 168h'"), nodes);
    (0..16).for_each(|third| site.add_printer(third, 77, None));
    site.is_closed = true;
    site.tick_ms = 2_000;
    site
}

#[test]
fn rule_that_arrives_after_four_fifths_of_the_first_sweep_leaves_no_gap() {
    for (discovery, nodes) in [(IN_ROWS, 1), (IN_ROWS, 3), (IN_BLOCKS, 1)] {
        let mut site = closed_site(discovery, nodes);
        while site.packets < ONE_SWEEP * 3 / 5
            || site.traffic.values().all(|range| range.completed.is_empty())
        {
            assert!(site.tick());
        }

        site.is_closed = false;
        site.settle();
        assert_eq!((site.missing(), site.is_swept()), (0, true), "{discovery}, {nodes}");
    }
}

#[test]
fn first_printer_after_the_sweep_repeats_the_silent_ranges_once() {
    for discovery in [IN_ROWS, IN_BLOCKS] {
        let mut site = closed_site(discovery, 1);
        site.settle();
        site.is_closed = false;

        assert_eq!(site.searched_after(|site| site.request("any:10.0.3.0/24")).len(), 16, "{discovery}");
        assert_eq!(site.missing(), 0);
    }
}

#[test]
fn first_answer_in_the_first_pass_repeats_nothing() {
    for discovery in [IN_ROWS, IN_BLOCKS] {
        let mut site = SearchSite::with_nodes(discovery, 1);
        site.add_printer(15, 77, None);
        site.settle();

        assert!(site.traffic.values().all(|range| range.completed.len() == 1), "{discovery}");
    }
}

#[test]
fn network_without_printers_is_repeated_for_its_first_host_but_not_when_that_returns() {
    let mut site = closed_site(IN_ROWS, 1);
    site.hosts = [(Ipv4Addr::new(10, 0, 3, 1), TestHost { is_printer: false, admits: None })].into();
    site.settle();

    for (is_closed, searched) in [(false, 16), (true, 1), (false, 1)] {
        site.is_closed = is_closed;
        assert_eq!(site.searched_after(|site| site.request("any:10.0.3.0/24")).len(), searched);
    }
}

#[test]
fn named_range_repeats_nothing_in_a_large_network_whose_blocks_have_found_hosts() {
    let mut site = SearchSite::with_nodes(IN_BLOCKS, 1);
    site.hosts.insert(Ipv4Addr::new(10, 0, 3, 1), TestHost { is_printer: false, admits: None });
    site.hosts.insert(Ipv4Addr::new(10, 0, 9, 1), TestHost { is_printer: false, admits: None });
    site.settle();

    assert_eq!(site.searched_after(|site| site.request("any:10.0.3.0/24")), [3]);
}
