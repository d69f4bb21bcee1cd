//! Tests of the packets that the search of a sparse /8 takes, at the default settings.
#![allow(clippy::print_stdout)]

use quire_proto::id::fnv1a;

use super::site::RATE;
use super::*;

/// A number below `bound` that follows from its arguments.
fn pick(seed: u8, subject: [u8; 3], bound: u8) -> u8 {
    (fnv1a(fnv1a([seed].into_iter().chain(subject)).to_be_bytes()) % u64::from(bound)) as u8
}

/// The kind of site that the benchmark has: a campus with runs of ranges, 30 branches with the same third octets, and five lone
/// ranges. If it `is_segmented`, each /16 is open to one node, and every range has a gateway.
fn campus_slash_8(seed: u8, nodes: u64, is_segmented: bool) -> SearchSite {
    let mut ranges = BTreeSet::new();
    for (second, run) in [18, 19, 147].into_iter().flat_map(|second| (0..4).map(move |run| (second, run))) {
        let first = pick(seed, [second, run, 0], 230);
        ranges.extend((0..4 + pick(seed, [second, run, 1], 20)).map(|offset| (second, first + offset)));
    }
    ranges.extend((64..94).flat_map(|second| [12, 44, 201].map(|third| (second, third))));
    ranges.extend((0..5).map(|lone| (pick(seed, [lone, 0, 2], 255), pick(seed, [lone, 0, 3], 255))));

    let mut site = SearchSite::with_nodes(SLASH_8, nodes);
    for (second, third) in ranges {
        let pick = |subject, bound| pick(seed, [second, third, subject], bound);
        let printers = (0..pick(10, 6)).map(|number| (3 + 2 * pick(20 + number, 125), true));
        let others = (0..=pick(11, 10)).map(|number| (2 + 2 * pick(30 + number, 125), false));
        let gateway = (is_segmented || pick(12, 100) < 85).then_some((254, false));

        let admits = is_segmented.then_some(1 + u64::from(second) % nodes);
        for (host, is_printer) in printers.chain(others).chain(gateway) {
            site.hosts.insert(Ipv4Addr::new(10, second, third, host), TestHost { is_printer, admits });
        }
    }
    site
}

/// The packets until 95 % of the printers of three sites are listed, and those of them that went into closed ranges.
fn packets_to_95_percent(nodes: u64, is_segmented: bool) -> (u64, u64) {
    let sites = [1, 2, 3].map(|seed| {
        let mut site = campus_slash_8(seed, nodes, is_segmented);
        let minutes = minutes_to_95_percent(&mut site);
        println!("{nodes} nodes, seed {seed}: {minutes} min, {} packets", site.packets);
        site
    });
    (sites.iter().map(|site| site.packets).sum(), sites.iter().map(|site| site.closed_packets).sum())
}

#[test]
#[ignore = "full tier"]
fn equal_nodes_need_about_the_packets_of_one_for_95_percent_of_a_sparse_slash_8() {
    let packets = [1, 3, 6].map(|nodes| packets_to_95_percent(nodes, false).0);

    println!("{packets:?}");
    assert!(packets[1] <= packets[0] * 110 / 100 && packets[2] <= packets[0] * 115 / 100, "{packets:?}");
}

#[test]
#[ignore = "full tier"]
fn segmented_slash_8_takes_ten_minutes_and_few_packets_go_into_closed_ranges() {
    let (packets, closed) = packets_to_95_percent(3, true);

    println!("{packets} packets, {closed} into closed ranges");
    assert!(packets / 3 <= 10 * 60 * RATE && closed <= packets / 20, "{packets}, {closed}");
}

#[test]
#[ignore = "full tier"]
fn node_that_no_host_answers_delays_the_others_by_less_than_half() {
    let packets = [None, Some(3)].map(|ignored_node| {
        let mut site = campus_slash_8(1, 3, false);
        site.ignored_node = ignored_node;
        minutes_to_95_percent(&mut site);
        site.packets
    });

    println!("{packets:?}");
    assert!(packets[1] <= packets[0] * 3 / 2, "{packets:?}");
}

/// A /8 with about 250 live ranges: two runs, 60 branches with the same two third octets, and 50 anywhere.
fn scattered_slash_8(has_firewalls: bool) -> SearchSite {
    let runs = (10..60).map(|third| (1, third)).chain((141..171).map(|third| (29, third)));
    let branches = (100..160).flat_map(|second| [(second, 10), (second, 37)]);
    let scattered = (0..50).map(|number| fnv1a([number; 9]).to_be_bytes()).map(|bytes| (bytes[2], bytes[4]));

    let mut site = SearchSite::with_nodes(SLASH_8, 3);
    for (number, (second, third)) in (0..).zip(runs.chain(branches).chain(scattered)) {
        site.add_range(second, third, (has_firewalls && number % 3 == 0).then_some(1 + number / 3 % 3));
    }
    site
}

fn minutes_to_95_percent(site: &mut SearchSite) -> u64 {
    let start = site.now;
    site.tick_ms = 20_000;
    while site.missing() * 19 > site.found.len() && site.now < start + HOUR {
        assert!(site.tick());
    }

    site.tick_ms = 2 * HOUR;
    (site.now - start).div_ceil(MINUTE)
}

#[test]
#[ignore = "full tier"]
fn sparse_slash_8_behind_firewalls_is_mostly_found_in_30_minutes_and_wholly_in_one_sweep() {
    let mut site = scattered_slash_8(true);
    let minutes = minutes_to_95_percent(&mut site);
    site.settle();

    println!("95 % in {minutes} min, {} missing after {} packets", site.missing(), site.packets);
    assert!(minutes <= 30 && site.missing() == 0);
}

#[test]
#[ignore = "full tier"]
fn sparse_slash_8_gets_at_most_18_5_million_packets_a_week_and_no_address_is_left_out_in_eight_weeks() {
    let mut site = scattered_slash_8(false);
    let minutes = minutes_to_95_percent(&mut site);
    site.settle();
    let first_sweep = site.packets;
    println!("95 % in {minutes} min; {first_sweep} packets");

    site.tick_ms = 5 * MINUTE;
    site.light_packets = 0;
    let longest_gap_hours = run_eight_weeks(&mut site, WEEK) / HOUR;
    let weekly = (site.packets - first_sweep) / 8;
    let full_rate_minutes = (weekly - (site.paced_packets + site.light_packets) / 8) / RATE / 60;
    println!(
        "a week: {weekly} packets, {full_rate_minutes} min at the full rate; longest gap: {longest_gap_hours} h"
    );

    assert!(minutes <= 20 && first_sweep <= (3 << 24) * 106 / 100);
    assert!(weekly <= 18_500_000 && full_rate_minutes <= 120);
    site.assert_expected_weekly(weekly, "10.0.0.0/8", 250);
    assert!(site.traffic.len() == 1 << 16 && longest_gap_hours <= 30 * 24);
}
