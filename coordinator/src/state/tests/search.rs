//! Tests of what is searched, when and by whom, under virtual time.

mod by_day;
mod differences;
mod first_answer;
mod marks;
mod outage;
mod shares;
mod site;
mod slash_8;
mod weekly;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use quire_proto::store::{Trial, Tried, Upgrade};

use self::site::{HOUR, MINUTE, SearchSite, TestHost};
use super::*;
use crate::network::block::{self, OctetSet};
use crate::schedule::expected_packets::{SearchedSpace, SweepProbes, weekly_packets};
use crate::store::rows::DAY_MS;
use crate::store::{ranges, search_log};
use crate::version::{VERSION_14, VERSION_15, VERSION_16, VERSION_17};

const WEEK: u64 = 7 * DAY_MS;
const SLASH_8: &str = "segments = [{ prefix = '10.0.0.0/8', confirm_large = true }]";
/// The same 16 ranges, in blocks and with rows.
const IN_BLOCKS: &str = "segments = ['10.0.0.0/14']\nexclude = ['10.0.16.0-10.3.255.255']";
const IN_ROWS: &str = "segments = ['10.0.0.0/20']";
/// The packets of one sweep of them while they are silent.
const ONE_SWEEP: u64 = 16 * 3 * 256;

impl SearchSite {
    fn swept(discovery: &str) -> SearchSite {
        let mut site = SearchSite::new(discovery, VERSION_17);
        site.settle();
        site
    }

    fn add_printer(&mut self, third: u8, host: u8, admits: Option<u64>) {
        self.hosts.insert(Ipv4Addr::new(10, 0, third, host), TestHost { is_printer: true, admits });
    }

    /// Adds a gateway and a printer.
    fn add_range(&mut self, second: u8, third: u8, admits: Option<u64>) {
        self.hosts.insert(Ipv4Addr::new(10, second, third, 1), TestHost { is_printer: false, admits });
        self.hosts.insert(
            Ipv4Addr::new(10, second, third, 20 + third % 200),
            TestHost { is_printer: true, admits },
        );
    }

    /// Asserts that the packets of a week are within a tenth of the figure that the manual and `--explain` give.
    fn assert_expected_weekly(&self, packets: u64, network: &str, live_ranges: u64) {
        let space = SearchedSpace::of_network(network.parse().unwrap(), live_ranges);
        let expected =
            weekly_packets(space, &self.settings.discovery, SweepProbes::of(&self.settings), 3).total();
        assert!(
            packets.abs_diff(expected) <= expected / 10,
            "{network}: {packets} packets, expected {expected}"
        );
    }

    fn missing(&self) -> usize {
        self.hosts.values().filter(|host| host.is_printer).count() - self.found.len()
    }

    /// The third octets of the ranges that get more than samples after a change.
    fn searched_after(&mut self, change: impl FnOnce(&mut SearchSite)) -> Vec<u8> {
        self.traffic.clear();
        change(self);
        self.settle();

        assert!(self.is_swept());
        self.traffic
            .iter()
            .filter(|(_, traffic)| traffic.packets > 12)
            .map(|(subnet, _)| subnet.octets()[2])
            .collect()
    }
}

#[test]
fn first_sweep_finds_the_ranges_that_admit_one_node_even_if_each_node_is_killed() {
    for (discovery, kills) in [(IN_BLOCKS, 0), (IN_BLOCKS, 3), (IN_ROWS, 0), (IN_ROWS, 3)] {
        let mut site = SearchSite::new(discovery, VERSION_17);
        (0..12).for_each(|third| site.add_range(0, third, Some(1 + u64::from(third / 2 % 3))));

        for node in 1..=kills {
            site.tick();
            site.kill(node);
            site.tick();
            site.start(node);
        }
        site.settle();
        assert_eq!((site.missing(), site.is_swept()), (0, true), "{discovery}, {kills}");
    }
}

#[test]
fn three_sweeps_find_lone_printers_and_those_in_an_open_range_that_admit_one_node() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(discovery, VERSION_17);
        site.add_range(0, 0, None);
        for node in 1..=3 {
            site.add_printer(0, 80 + node, Some(node.into()));
            site.add_printer(node, 77, Some(node.into()));
        }

        site.settle();
        assert!(site.missing() >= 2);
        for _ in 0..2 {
            site.request("");
            site.settle();
        }
        assert_eq!(site.missing(), 0, "{discovery}");
    }
}

#[test]
fn turns_and_samples_add_less_than_3_percent_to_the_sweeps_of_silent_ranges() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site =
            SearchSite::swept(&format!("{discovery}\nsilent_every = 'sweep'\nschedule = 'every 1h'"));
        for _ in 0..2 {
            site.now += HOUR;
            site.settle();
        }

        assert!(site.packets < 3 * ONE_SWEEP * 103 / 100, "{discovery}: {}", site.packets);
        for traffic in site.traffic.values() {
            assert_eq!(
                BTreeSet::from_iter(traffic.completed.iter().map(|(_, node)| *node)),
                [1, 2, 3].into()
            );
        }
    }
}

#[test]
fn new_node_searches_at_once_what_is_pinned_to_it_and_the_rest_only_if_it_reaches_more() {
    for (discovery, reaches_more) in
        [(IN_BLOCKS, false), (IN_BLOCKS, true), (IN_ROWS, false), (IN_ROWS, true)]
    {
        let mut site = SearchSite::new(
            &format!("{discovery}\n[[placement]]\nsegment = '10.0.9.0/24'\npin = 'n4'"),
            VERSION_17,
        );
        site.add_range(0, 0, None);
        if reaches_more {
            site.add_range(0, 5, Some(4));
            site.add_printer(9, 77, Some(4));
        }
        site.settle();

        site.now += HOUR;
        let searched = site.searched_after(|site| site.start(4));
        if reaches_more {
            assert!((1..16).all(|third| searched.contains(&third)), "{discovery}: {searched:?}");
        } else {
            assert_eq!(searched, [9], "{discovery}");
        }
        assert_eq!(site.missing(), 0);
        assert!(site.searched_after(|site| site.start(4)).is_empty());
    }
}

#[test]
fn network_without_printers_is_searched_by_a_new_node_at_once_and_by_all_within_a_day() {
    let searches = |site: &SearchSite| site.traffic[&Ipv4Addr::new(10, 0, 3, 0)].completed.len();
    assert_eq!(searches(&SearchSite::swept("segments = ['10.0.0.0/22']")), 3, "a tiny one by all at once");

    let mut site = SearchSite::swept("segments = ['10.0.0.0/21']");
    assert_eq!(site.searched_after(|site| site.start(4)), Vec::from_iter(0..8));

    for _ in 0..24 {
        site.now += HOUR;
        site.settle();
    }
    assert_eq!(searches(&site), 3);
}

#[test]
fn forbidden_node_takes_no_turn_and_sends_no_sample() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::new(
            &format!("{discovery}\n[[placement]]\nsegment = '10.0.0.0/21'\nforbid = ['n2']"),
            VERSION_17,
        );
        site.add_range(0, 3, Some(2));
        site.add_range(0, 12, Some(2));
        for _ in 0..3 {
            site.request("");
            site.settle();
        }
        assert_eq!(site.found, [Ipv4Addr::new(10, 0, 12, 32)].into());
    }
}

#[test]
fn finder_sweeps_the_new_row_and_knows_who_answered() {
    let mut site = SearchSite::new(IN_BLOCKS, VERSION_17);
    let owner = site.rows()[0].node;
    let finder = owner % 3 + 1;
    site.add_printer(0, 254, Some(finder));

    let new_row = (0..5).find_map(|_| {
        site.tick();
        site.rows().into_iter().find(|row| row.block.is_none())
    });
    let row = new_row.unwrap();
    let log = search_log::of(&row);
    assert_eq!((row.node, log.guest), (owner, finder));
    assert_eq!(Vec::from_iter(OctetSet::decode(&log.answered).iter()), [254]);

    site.mark(finder % 3 + 1, &row, What::Sweep(SweepMark { finished: true, ..row.sweep.clone().unwrap() }));
    assert!(site.rows().contains(&row), "a third node cannot end the sweep");
}

#[test]
fn nodes_share_the_limit_on_logins_and_cannot_return_to_an_earlier_sweep() {
    let mut site = SearchSite::swept(IN_ROWS);
    let row = site.rows().remove(0);
    let settings_index = rows::meta(&site.state.tables).unwrap().settings_index;
    let trial = |node: u64, started_at_ms: u64| {
        let tried = vec![Tried { address: 4, users: 1, accepted: 0 }];
        Kind::Trial(Trial {
            unit: row.unit.clone(),
            epoch: row.epoch,
            node,
            started_at_ms,
            settings_index,
            tried,
            successes: Vec::new(),
        })
    };

    site.state.apply_ok(trial(row.node % 3 + 1, 7));
    site.state.apply_rejected(trial(row.node % 3 + 1, 6));
    assert!(site.state.apply_rejected(trial(row.node, 7)).contains("tried already"));
}

#[test]
fn schedule_covers_the_live_and_likely_ranges_and_finds_a_new_gateway() {
    let mut site = SearchSite::new(IN_BLOCKS, VERSION_17);
    site.add_range(0, 11, None);
    site.settle();
    site.add_range(0, 7, None);

    assert_eq!(site.searched_after(|site| site.now += 4 * DAY_MS), [7, 10, 11, 12]);
    assert_eq!(site.missing(), 0);

    let silent = ranges::unit(&site.state.tables, &"any:10.0.2.0/24".parse().unwrap()).unwrap().unwrap();
    assert_eq!((site.now - silent.swept_at_ms) / DAY_MS, 4, "a sample is not shown as a sweep");
}

#[test]
#[ignore = "full tier"]
fn live_range_follows_the_schedule_while_its_block_is_being_swept() {
    let mut site = SearchSite::new("segments = ['10.0.0.0/15']", VERSION_17);
    site.hosts.insert(Ipv4Addr::new(10, 0, 9, 1), TestHost { is_printer: false, admits: None });
    assert!((0..5).all(|_| site.tick()));

    site.add_printer(9, 77, None);
    site.now += 4 * DAY_MS;
    assert!((0..3).all(|_| site.tick()));
    assert_eq!((site.missing(), site.is_swept()), (0, false));
}

#[test]
fn frequent_requests_starve_no_range_and_the_last_one_covers_all() {
    let mut site = SearchSite::new(IN_BLOCKS, VERSION_17);
    site.tick_ms = 4_000;
    for _ in 0..12 {
        assert!((0..4).all(|_| site.tick()));
        site.request("");
    }

    assert_eq!(site.traffic.values().filter(|traffic| !traffic.completed.is_empty()).count(), 16);
    site.searched_after(|_| ());
    assert_eq!(site.traffic.values().filter(|traffic| !traffic.completed.is_empty()).count(), 16);
}

#[test]
fn request_for_a_part_of_a_network_sweeps_only_that_and_goes_first() {
    for discovery in [IN_BLOCKS, IN_ROWS] {
        let mut site = SearchSite::swept(discovery);
        let units = lookup::units_for(&site.state.tables, "10.0.4.0/22").unwrap();
        let (names, message) = lookup::sweep_targets(&units, &[], "10.0.4.0/22");
        assert_eq!(message.text, "asked for a sweep of 4 address ranges");

        site.request(&names.concat());
        assert_eq!(site.rows().iter().filter(|row| search_log::is_urgent(row)).count(), 4);
        assert_eq!(site.searched_after(|_| ()), [4, 5, 6, 7]);
        assert!(!site.rows().iter().any(search_log::is_urgent));
    }
}

#[test]
fn request_for_one_range_is_served_by_three_nodes() {
    let mut site = SearchSite::swept(IN_BLOCKS);
    assert_eq!(site.searched_after(|site| site.request("any:10.0.7.0/24")), [7]);
    assert_eq!(site.traffic[&Ipv4Addr::new(10, 0, 7, 0)].completed.len(), 3);

    (1..=3).for_each(|node| site.add_printer(7, 80 + node, Some(node.into())));
    site.searched_after(|site| site.request("any:10.0.7.0/24"));
    assert_eq!(site.missing(), 0);
}

#[test]
fn edits_reopen_only_the_ranges_that_they_touch() {
    let mut site =
        SearchSite::swept(&IN_BLOCKS.replace("exclude = [", "exclude = ['10.0.3.9', '10.0.6.0/24', "));
    assert_eq!(site.searched_after(|site| site.configure(IN_BLOCKS)), [3, 6]);

    for length in ["/15", "/14", "/16"] {
        let searched = site.searched_after(|site| site.configure(&IN_BLOCKS.replace("/14", length)));
        assert!(searched.is_empty(), "{length}: {searched:?}");
        assert_eq!(site.rows().iter().map(block::range_count).sum::<u64>(), 16);
    }
}

/// Runs eight periods of `week_ms` after the first sweep, each with an outage, a pause and a dead node. Returns the longest time
/// for which an address went without all its probes.
fn run_eight_weeks(site: &mut SearchSite, week_ms: u64) -> u64 {
    let start = site.now;
    for week in 0..8 {
        let at = |hours: u64| start + week * week_ms + hours * week_ms / 168;
        let node = 1 + week % 3;

        site.run_until(at(10));
        site.has_outage = true;
        site.run_until(at(13));
        site.has_outage = false;
        site.run_until(at(30));

        site.now = site.now.max(at(42));
        site.run_until(at(43));
        site.kill(node);
        site.run_until(at(60));
        site.start(node);
        (72..=168).step_by(12).for_each(|hours| site.run_until(at(hours)));
    }

    let gaps = site.traffic.values().map(|traffic| {
        let times = traffic.completed.iter().map(|(at_ms, _)| start.max(*at_ms));
        let times = Vec::from_iter([start].into_iter().chain(times).chain([site.now]));
        times.windows(2).map(|pair| pair[1] - pair[0]).max()
    });
    gaps.flatten().max().unwrap()
}

#[test]
fn paced_search_leaves_out_no_address_and_gives_each_node_a_turn() {
    let mut site = SearchSite::swept(&format!("{IN_BLOCKS}\nsilent_every = '28h'"));
    let longest_gap_ms = run_eight_weeks(&mut site, 7 * HOUR);
    assert!(longest_gap_ms < 35 * HOUR, "{longest_gap_ms}");
    assert!(site.paced_packets <= 2 * ONE_SWEEP + 3 * 256, "{}", site.paced_packets);

    (1..=3).for_each(|node| site.add_printer(node * 5, 77, Some(node.into())));
    (0..4 * 28).for_each(|_| site.run_until(site.now + HOUR));
    assert_eq!(site.missing(), 0);
}

#[test]
fn paced_search_makes_up_for_a_pause_without_a_burst() {
    let mut site = SearchSite::swept(&format!("{IN_BLOCKS}\nsilent_every = '16h'"));
    site.now += 12 * HOUR;
    site.run_until(site.now + 30 * MINUTE);
    assert!((1..=3).contains(&(site.paced_packets / (3 * 256))), "{}", site.paced_packets);
}

#[test]
#[ignore = "full tier"]
fn paced_search_is_behind_only_while_its_probes_do_not_end() {
    let mut site = SearchSite::swept("segments = ['10.0.0.0/15']\nsilent_every = '8h'");
    for has_outage in [false, true, false] {
        site.has_outage = has_outage;
        site.run_until(site.now + 4 * HOUR);
        assert_eq!(site.is_behind(), has_outage);
    }
}
