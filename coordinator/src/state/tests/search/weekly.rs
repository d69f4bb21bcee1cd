//! Tests that hold the expected packets of a week to those of three simulated nodes.

use super::*;

/// Checks the mean of the two weeks after the first, in which every node has made its first search.
fn check_weeks(network: &str, live_ranges: u8, discovery: &str) {
    let mut site = SearchSite::new(&format!("segments = ['{network}']\n{discovery}"), VERSION_17);
    (0..live_ranges).for_each(|third| site.add_range(0, third, None));
    site.tick_ms = 5 * MINUTE;

    let start = site.now;
    let mut run_until = |end: u64| {
        while site.now < end {
            site.now += HOUR / 2;
            site.settle();
        }
        site.packets
    };
    let before = run_until(start + WEEK);
    let weekly = (run_until(start + 3 * WEEK) - before) / 2;

    site.assert_expected_weekly(weekly, network, live_ranges.into());
}

#[test]
fn slash_24_gets_the_expected_packets_in_a_week() {
    for discovery in ["", "between_sweeps = false"] {
        check_weeks("10.0.0.0/24", 0, discovery);
        check_weeks("10.0.0.0/24", 1, discovery);
    }
}

#[test]
#[ignore = "full tier"]
fn slash_16_gets_the_expected_packets_in_a_week() {
    check_weeks("10.0.0.0/16", 40, "");
}
