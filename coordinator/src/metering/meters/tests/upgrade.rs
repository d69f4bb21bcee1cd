//! Tests of counters that appear, or change their source, when a node is upgraded.

use super::*;
use crate::version::{MIN_CLUSTER_VERSION, VERSION_9};

type Samples<'a> = &'a [(&'a str, u64, &'a str)];

/// The usage of each meter after these readings, twelve hours apart.
fn usage_after(readings: &[Samples<'_>], cluster_version: u32) -> Vec<(String, u64)> {
    let mut meters = Vec::new();
    for (n, samples) in (1..).zip(readings) {
        advance_at_version(&mut meters, &reading_of(samples, None), n * 12 * HOUR, cluster_version);
    }
    meters.iter().map(|meter| (meter.field.clone(), usage(meter))).collect()
}

fn named<const N: usize>(used: [(&str, u64); N]) -> Vec<(String, u64)> {
    used.map(|(field, used)| (field.to_owned(), used)).to_vec()
}

#[test]
fn large_mono_and_colour_pages_are_metered_from_cluster_version_9_on() {
    let readings: [Samples<'_>; 2] = [
        &[("total", 900, "a"), ("large_mono", 70, "m"), ("large_color", 30, "c")],
        &[("total", 950, "a"), ("large_mono", 75, "m"), ("large_color", 32, "c")],
    ];

    assert_eq!(usage_after(&readings, MIN_CLUSTER_VERSION), named([("total", 50)]));
    let all = named([("total", 50), ("large_mono", 5), ("large_color", 2)]);
    assert_eq!(usage_after(&readings, VERSION_9), all);
}

#[test]
fn a_counter_that_appears_while_the_device_boots_starts_at_its_first_real_value() {
    let readings: [Samples<'_>; 4] = [
        &[("total", 500_000, "a")],
        &[("total", 0, "a"), ("mono", 0, "a")],
        &[("total", 500_020, "a"), ("mono", 500_020, "a")],
        &[("total", 500_030, "a"), ("mono", 500_030, "a")],
    ];

    assert_eq!(usage_after(&readings, VERSION_9), named([("total", 30), ("mono", 10)]));

    let as_released = named([("total", 30), ("mono", 500_030)]);
    assert_eq!(usage_after(&readings, MIN_CLUSTER_VERSION), as_released, "what an old member writes");
}

#[test]
fn counter_that_changes_its_source_while_the_device_boots_starts_at_its_first_real_value() {
    let readings: [Samples<'_>; 5] = [
        &[("total", 500_000, "a"), ("color", 90_000, "b")],
        &[("total", 500_010, "a"), ("color", 90_004, "b")],
        &[("total", 0, "a"), ("color", 0, "c")],
        &[("total", 500_020, "a"), ("color", 95_000, "c")],
        &[("total", 500_030, "a"), ("color", 95_003, "c")],
    ];
    assert_eq!(usage_after(&readings, VERSION_9), named([("total", 30), ("color", 7)]));
}

#[test]
fn a_new_counter_at_0_beside_a_real_total_counts_its_first_pages() {
    let readings: [Samples<'_>; 3] = [
        &[("total", 900, "a")],
        &[("total", 910, "a"), ("large_color", 0, "c")],
        &[("total", 920, "a"), ("large_color", 4, "c")],
    ];
    assert_eq!(usage_after(&readings, VERSION_9), named([("total", 20), ("large_color", 4)]));
}

#[test]
fn a_derived_counter_that_dips_by_a_few_pages_is_not_billed_for_them_again() {
    let color_used = |source: &str, counts: [(u64, u64); 5]| {
        let readings = counts.map(|(total, color)| [("total", total, "1.3"), ("color", color, source)]);
        usage_after(&readings.each_ref().map(|reading| &reading[..]), VERSION_9)[1].1
    };

    let dips = [(900, 100), (910, 102), (920, 100), (930, 100), (940, 105)];
    assert_eq!(color_used("1.3-1.4", dips), 5);
    assert_eq!(color_used("printer-impressions", dips), 7, "a counter that is read directly was reset");
    assert_eq!(color_used("1.3-1.4", [(900, 50), (910, 52), (5, 1), (9, 2), (20, 6)]), 7, "so was the total");
}
