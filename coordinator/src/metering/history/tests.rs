//! Tests of which readings the history keeps as days pass, in whatever order they arrive.

use std::collections::BTreeMap;

use super::*;
use crate::store::tables::MemoryTables;
use proptest::prelude::*;

mod packed;

const HOUR: u64 = 3_600_000;

fn reading_with_a_total() -> Bytes {
    reading_with_total(7)
}

fn reading_with_total(total: u64) -> Bytes {
    let mut reading = quire_proto::reading::Reading::default();
    reading.counters.total = Some(total);
    quire_proto::convert::encode(&reading)
}

fn row(n: u64, device: u8, at_ms: u64) -> ReadingRow {
    ReadingRow {
        id: format!("r-{n}"),
        device: format!("device{device}"),
        at_ms,
        reading: reading_with_a_total(),
        ..ReadingRow::default()
    }
}

fn store(tables: &mut MemoryTables, meta: &mut Meta, row: &ReadingRow, now: u64, limits: &HistoryLimits) {
    tables.change(|overlay| {
        put(overlay, meta, row).unwrap();
        compact(overlay, meta, now, 1, limits).unwrap();
    });
}

fn kept(tables: &MemoryTables) -> Vec<ReadingRow> {
    let stored = tables.range(Table::Readings, &[], usize::MAX).unwrap();
    stored.into_iter().map(|(key, row)| packed_readings::unpack(tables, &key, row).unwrap()).collect()
}

/// The readings without a total arrive in order, and one arrives after its day was compacted.
#[test]
fn history_compaction_keeps_a_days_page_total_when_its_last_reading_has_none() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta::default();
    let mut add = |hour: u64, has_total: bool, now: u64| {
        let reading = if has_total { reading_with_a_total() } else { Bytes::new() };
        let row = ReadingRow { reading, ..row(hour, 1, hour * HOUR) };
        store(&mut tables, &mut meta, &row, now * HOUR, &LIMITS);
        kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>()
    };

    for (hour, has_total) in [(0, false), (1, true), (2, true), (3, false), (4, false)] {
        add(hour, has_total, hour);
    }
    add(100, true, 100);

    assert_eq!(add(5, false, 100), ["r-2", "r-100"]);
}

#[test]
fn history_compaction_keeps_a_page_total_of_0_only_if_the_day_has_no_other() {
    let days = |totals: [u64; 4]| {
        let mut tables = MemoryTables::default();
        let mut meta = Meta::default();
        for (n, total) in (0..).zip(totals) {
            let row = ReadingRow { reading: reading_with_total(total), ..row(n, 1, n * HOUR) };
            store(&mut tables, &mut meta, &row, n * HOUR, &LIMITS);
        }

        tables.change(|overlay| compact(overlay, &mut meta, 100 * HOUR, 10, &LIMITS)).unwrap();
        kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>()
    };

    assert_eq!(days([500, 510, 0, 0]), ["r-1"], "it was booting in the evening");
    assert_eq!(days([0, 0, 0, 0]), ["r-3"]);
}

#[test]
fn history_compaction_keeps_a_days_page_total_among_many_readings_without_one() {
    assert_total_is_kept_among(200);
}

#[test]
#[ignore = "full tier"]
fn history_compaction_keeps_a_days_page_total_among_thousands_of_readings_without_one() {
    assert_total_is_kept_among(2_000);
}

fn assert_total_is_kept_among(readings: u64) {
    let mut tables = MemoryTables::default();
    let mut meta = Meta::default();
    for n in 0..readings {
        let reading = if n == 0 { reading_with_a_total() } else { Bytes::new() };
        let row = ReadingRow { reading, ..row(n, 1, n * 10_000) };
        store(&mut tables, &mut meta, &row, n * 10_000, &LIMITS);
    }

    tables.change(|overlay| compact(overlay, &mut meta, 100 * HOUR, 1_000, &LIMITS)).unwrap();
    assert_eq!(kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>(), ["r-0"]);
    assert_eq!((meta.detailed_readings, meta.daily_readings), (0, 1));
}

#[test]
fn hourly_readings_older_than_two_days_are_compacted_to_one_a_day() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta::default();
    for hour in 0..30 * 24 {
        store(&mut tables, &mut meta, &row(hour, 1, hour * HOUR), hour * HOUR, &LIMITS);
    }

    let readings = kept(&tables);
    let now = (30 * 24 - 1) * HOUR;
    let detail = 2 * rows::DAY_MS;
    let recent = readings.iter().filter(|row| row.at_ms >= now - detail).count();
    assert_eq!(recent, 49);

    let old: Vec<u64> = readings.iter().filter(|r| r.at_ms < now - detail).map(|r| r.at_ms).collect();
    assert!(old.iter().all(|at| at % rows::DAY_MS == 23 * HOUR), "{old:?}");
    assert_eq!(old.len(), 27, "one for each compacted day");

    assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
    let last = device_readings(&tables, "device1", 3).unwrap();
    assert_eq!(last.iter().map(|row| row.at_ms).collect::<Vec<_>>(), [now, now - HOUR, now - 2 * HOUR]);
}

#[test]
fn reassigning_readings_to_another_device_moves_daily_ones_despite_many_newer_ones() {
    let tables = MemoryTables::default();
    let mut overlay = Overlay::new(&tables);
    let mut meta = Meta::default();
    let days = (0..10).map(|day| day * rows::DAY_MS);
    let since = (0..6_000).map(|n| 10 * rows::DAY_MS + n * 10_000);
    for (n, at_ms) in (0..).zip(days.chain(since)) {
        put(&mut overlay, &mut meta, &row(n, 1, at_ms)).unwrap();
    }

    reassign_readings(&mut overlay, "device1", "device2", "").unwrap();
    let moved = device_readings(&overlay, "device2", 10_000).unwrap();
    let days: Vec<u64> = moved.iter().map(|row| rows::day(row.at_ms)).filter(|day| *day < 10).collect();
    assert_eq!(days, (0..10).rev().collect::<Vec<_>>());
}

#[test]
fn daily_readings_beyond_the_age_or_row_limit_are_dropped_oldest_first() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta::default();
    let limits = HistoryLimits { daily_rows: 5, daily_ms: 100 * rows::DAY_MS, ..LIMITS };
    for day in 0..40 {
        store(&mut tables, &mut meta, &row(day, 1, day * rows::DAY_MS), day * rows::DAY_MS, &limits);
    }

    let days: Vec<u64> = kept(&tables).iter().map(|row| rows::day(row.at_ms)).collect();
    assert_eq!(days, (32..40).collect::<Vec<_>>(), "five days, and all of the last two");

    for n in 0..3 {
        // Readings arrive again after a long pause.
        store(&mut tables, &mut meta, &row(90 + n, 2, 200 * rows::DAY_MS), 200 * rows::DAY_MS, &limits);
    }

    assert!(kept(&tables).iter().all(|row| row.device == "device2"), "{:?}", kept(&tables));
    assert_eq!(tables.range(Table::DeviceReadings, &[], 100).unwrap().len(), kept(&tables).len());
}

/// Frees disk space until nothing more can be dropped. Returns the day of each reading that is left.
fn free_all(tables: &mut MemoryTables, meta: &mut Meta, min_kept: u64) -> Vec<u64> {
    let before = kept(tables).len() as u64 + meta.given_up;
    let promised = count_beyond(meta, min_kept);
    let through = meta.given_up + promised;

    while tables.change(|overlay| drop_batch(overlay, meta, 720 * HOUR, 10, min_kept)).unwrap() {}

    let readings = kept(tables);
    assert_eq!(readings.len() as u64 + meta.given_up, before);
    assert!(meta.given_up >= through, "at least {promised} should have been dropped");
    assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
    assert_eq!(tables.range(Table::DeviceReadings, &[], 1_000).unwrap().len(), readings.len());
    readings.iter().map(|row| rows::day(row.at_ms)).collect()
}

#[test]
fn full_disk_drops_detailed_then_daily_readings_but_no_latest_or_pending_one() {
    let mut tables = MemoryTables::default();
    // One reading is pending for the Web Admin.
    let mut meta = Meta { devices: 2, outbox_next: 2, ..Meta::default() };
    // This device is never read again.
    store(&mut tables, &mut meta, &row(1_000, 2, 0), 0, &LIMITS);
    for hour in 0..720 {
        // The pending reading is the last one of the fourth day.
        let row = ReadingRow { outbox_seq: u64::from(hour == 95), ..row(hour, 1, hour * HOUR) };
        store(&mut tables, &mut meta, &row, hour * HOUR, &LIMITS);
    }

    let pending_key = rows::number_key(1);
    tables.change(|overlay| overlay.put_bytes(Table::Outbox, &pending_key, Bytes::new()));

    let all_days = free_all(&mut tables, &mut meta, 30);
    assert_eq!(all_days.iter().filter(|day| **day < 28).count(), 29, "hours go first: {all_days:?}");
    assert_eq!(free_all(&mut tables, &mut meta, 5), [0, 3, 26, 27, 28, 29, 29, 29, 29, 29]);
    assert_eq!(free_all(&mut tables, &mut meta, 0), [0, 3, 29]);

    tables.change(|overlay| overlay.delete(Table::Outbox, &pending_key));
    assert_eq!(free_all(&mut tables, &mut meta, 0), [0, 29], "acknowledged");
}

crate::slow_tests::slow_proptest! {
    cases = 256;

    /// In whatever order and however late readings arrive: the last one of each device and day is kept, the index
    /// agrees with the table, and a compacted day has one reading per device.
    #[test]
    fn history_compaction_never_loses_a_devices_last_reading_of_a_day(
        steps in proptest::collection::vec((0u8..3, 0u64..240, 0u64..120), 1..150),
        detail_rows in 1u64..40,
    ) {
        let limits = HistoryLimits { detail_rows, ..LIMITS };
        let mut tables = MemoryTables::default();
        let mut meta = Meta::default();
        let mut now = 0;
        let mut last = BTreeMap::new();

        for (n, (device, age, pass)) in steps.into_iter().enumerate() {
            now += pass * HOUR / 10;
            let row = row(n as u64, device, now.saturating_sub(age * HOUR));

            let this = (row.at_ms, row.id.clone());
            let best = last.entry((row.device.clone(), rows::day(row.at_ms))).or_insert_with(|| this.clone());
            // Of two readings in one millisecond, the order of the index decides: the lower id comes first.
            let index_order = |(at, id): &(u64, String)| (u64::MAX - at, id.clone());
            if index_order(&this) < index_order(best) {
                *best = this;
            }

            store(&mut tables, &mut meta, &row, now, &limits);
            let readings = kept(&tables);
            for best in last.values() {
                prop_assert!(readings.iter().any(|row| (row.at_ms, &row.id) == (best.0, &best.1)), "{best:?}");
            }
            prop_assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
            prop_assert_eq!(tables.range(Table::DeviceReadings, &[], 1_000).unwrap().len(), readings.len());

            let mut compacted = BTreeMap::new();
            for row in readings.iter().filter(|r| reading_key(r.at_ms, &r.id)[..] <= meta.compacted_through[..]) {
                *compacted.entry((row.device.clone(), rows::day(row.at_ms))).or_insert(0) += 1;
            }
            prop_assert!(compacted.values().all(|count| *count == 1), "{compacted:?}");
        }
    }

    /// The same for a known device, whose readings name those that they supersede. Some have no total, and some are
    /// late.
    #[test]
    fn history_compaction_keeps_a_days_best_reading_when_readings_supersede_each_other(
        steps in proptest::collection::vec((0u64..60, 0u64..120, 0u8..4), 1..150),
        detail_rows in 1u64..40,
    ) {
        let limits = HistoryLimits { detail_rows, ..LIMITS };
        let mut tables = MemoryTables::default();
        let mut meta = Meta::default();
        let mut device = DeviceRow { faces: vec!["f".into()], ..DeviceRow::default() };
        let mut now = 0;
        let mut days = BTreeMap::new();

        for (n, (age, pass, kind)) in (0u64..).zip(steps) {
            now += pass * HOUR / 10;
            // Adding `n` makes the times distinct.
            let at_ms = now.saturating_sub(age.saturating_sub(40) * HOUR) + n;
            let has_total = kind > 0;
            let reading = if has_total { reading_with_a_total() } else { Bytes::new() };
            let mut row = ReadingRow { reading, ..row(n, 1, at_ms) };
            device.last_seen_ms = device.last_seen_ms.max(at_ms);
            if kind == 3 {
                // It had another face for a while.
                device.standing = None;
            }

            link_superseded(&mut device, &mut row, !has_total);
            store(&mut tables, &mut meta, &row, now, &limits);
            let last = days.entry(rows::day(at_ms)).or_insert((has_total, at_ms));
            *last = (*last).max((has_total, at_ms));

            let readings = kept(&tables);
            for (_, at_ms) in days.values() {
                prop_assert!(readings.iter().any(|row| row.at_ms == *at_ms), "{at_ms}");
            }
            prop_assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
            prop_assert_eq!(tables.range(Table::DeviceReadings, &[], 1_000).unwrap().len(), readings.len());

            let is_old = |row: &ReadingRow| {
                reading_key(row.at_ms, &row.id)[..] <= meta.compacted_through[..]
            };
            for day in days.keys() {
                let of_day = readings.iter().filter(|row| rows::day(row.at_ms) == *day);
                let old: Vec<bool> = of_day.map(is_old).collect();
                prop_assert!(old.len() == 1 || old.contains(&false), "{day}: {readings:?}");
            }
        }
    }
}

#[test]
fn reading_with_a_total_supersedes_the_days_best_only_on_a_device_with_one_face() {
    let superseded = |faces, at_ms| {
        let mut device = DeviceRow { faces: vec![String::new(); faces], ..DeviceRow::default() };
        link_superseded(&mut device, &mut row(1, 1, HOUR), false);
        link_superseded(&mut device, &mut row(2, 1, 2 * HOUR), true);

        let mut last = row(3, 1, at_ms);
        link_superseded(&mut device, &mut last, false);
        last.replaces
    };

    assert_eq!(superseded(1, 3 * HOUR), reading_key(HOUR, "r-1"));
    for (faces, at_ms) in [(2, 3 * HOUR), (1, HOUR), (1, 25 * HOUR)] {
        assert!(superseded(faces, at_ms).is_empty(), "{faces} faces at {at_ms}");
    }
}

#[test]
fn history_drops_no_reading_that_compaction_has_not_reached() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta::default();
    store(&mut tables, &mut meta, &row(1, 1, HOUR), HOUR, &LIMITS);

    tables.change(|overlay| drop_oldest(overlay, &mut meta, 2 * HOUR, 10, &LIMITS)).unwrap();
    assert_eq!(kept(&tables).len(), 1);
}
