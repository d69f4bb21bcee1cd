//! Tests of counters that wrap below 2^32.

use super::*;

/// The usage of total and colour after hourly readings of both.
fn usage_after(readings: &[[u64; 2]], cluster_version: u32) -> Vec<u64> {
    let mut meters = Vec::new();
    for (hour, [total, color]) in (1..).zip(readings) {
        let reading = reading_of(&[("total", *total, "a"), ("color", *color, "b")], None);
        advance_at_version(&mut meters, &reading, hour * HOUR, cluster_version);
    }
    meters.iter().map(usage).collect()
}

#[test]
fn counter_wraparound_at_a_power_of_ten_or_two_loses_no_page() {
    for modulus in [1 << 16, 100_000, 1_000_000, 10_000_000, 1 << 24, 1 << 31] {
        let readings = [[modulus - 300, 7], [modulus - 100, 7], [150, 9], [220, 9], [300, 9]];
        assert_eq!(usage_after(&readings, 12), [600, 2], "{modulus}");
    }
}

#[test]
fn colour_counter_wraparound_is_billed_in_full_while_the_total_keeps_rising() {
    assert_eq!(usage_after(&[[1_200_000, 999_950], [1_200_100, 30], [1_200_110, 40]], 12), [110, 90]);
}

#[test]
fn board_swap_is_a_counter_reset_even_near_a_wraparound_limit() {
    assert_eq!(usage_after(&[[997_000, 7], [150, 7], [160, 7]], 12), [10, 0], "too far below the limit");
    assert_eq!(usage_after(&[[999_900, 400_000], [150, 20], [160, 20]], 12), [10, 0], "colour fell too");
    assert_eq!(usage_after(&[[999_900, 0], [0, 0], [30, 0], [40, 0]], 12), [40, 0], "it began at 0");
}

#[test]
fn counter_wraparound_below_2_to_the_32_is_a_reset_before_cluster_version_12() {
    assert_eq!(usage_after(&[[999_900, 7], [150, 7], [160, 7]], 11), [10, 0]);
}

#[test]
fn decrease_from_a_single_wrong_reading_is_no_wrap() {
    let mut meters = Vec::new();
    for (hour, total) in (1..).zip([5, 999_998, 7, 8]) {
        advance(&mut meters, &reading_of(&[("total", total, "9")], None), hour * HOUR);
    }
    assert_eq!((meters[0].epoch, meters[0].wraps, usage(&meters[0])), (1, 0, 3));
}
