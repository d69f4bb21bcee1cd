//! Tests of which readings the history keeps as days pass, in whatever order they arrive.

use std::collections::BTreeMap;

use super::*;
use crate::store::tables::MemoryTables;
use proptest::prelude::*;

const HOUR: u64 = 3_600_000;

fn counted() -> Bytes {
    telling(7)
}

fn telling(total: u64) -> Bytes {
    let mut reading = quire_proto::reading::Reading::default();
    reading.counters.total = Some(total);
    quire_proto::convert::encode(&reading)
}

fn row(n: u64, device: u8, at_ms: u64) -> ReadingRow {
    let (id, device) = (format!("r-{n}"), format!("device{device}"));
    ReadingRow { id, device, at_ms, reading: counted(), ..ReadingRow::default() }
}

fn apply(tables: &mut MemoryTables, meta: &mut Meta, row: &ReadingRow, now: u64, bounds: &HistoryLimits) {
    tables.change(|overlay| {
        put(overlay, meta, row).unwrap();
        compact(overlay, meta, now, 1, bounds).unwrap();
    });
}

fn kept(tables: &MemoryTables) -> Vec<ReadingRow> {
    tables.all(Table::Readings, &[]).unwrap()
}

/// In order, late, and late into a day that is behind.
#[test]
fn a_day_keeps_its_total_when_its_last_reading_has_none() {
    let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
    let mut come = |hour: u64, has: bool, now: u64| {
        let reading = if has { counted() } else { Bytes::new() };
        let row = ReadingRow { reading, ..row(hour, 1, hour * HOUR) };
        apply(&mut tables, &mut meta, &row, now * HOUR, &LIMITS);
        kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>()
    };
    for (hour, has) in [(0, false), (1, true), (2, true), (3, false), (4, false)] {
        come(hour, has, hour);
    }
    come(100, true, 100);
    assert_eq!(come(5, false, 100), ["r-2", "r-100"]);
}

#[test]
fn a_total_of_0_is_a_days_last_word_only_where_there_is_no_other() {
    let days = |totals: [u64; 4]| {
        let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
        for (n, total) in (0..).zip(totals) {
            let row = ReadingRow { reading: telling(total), ..row(n, 1, n * HOUR) };
            apply(&mut tables, &mut meta, &row, n * HOUR, &LIMITS);
        }
        tables.change(|overlay| compact(overlay, &mut meta, 100 * HOUR, 10, &LIMITS)).unwrap();
        kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>()
    };
    assert_eq!(days([500, 510, 0, 0]), ["r-1"], "it was starting in the evening");
    assert_eq!(days([0, 0, 0, 0]), ["r-3"]);
}

/// However often it was read afterwards.
#[test]
fn a_days_total_outlives_any_number_of_readings_without_one() {
    let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
    for n in 0..2_000 {
        let reading = if n == 0 { counted() } else { Bytes::new() };
        let row = ReadingRow { reading, ..row(n, 1, n * 10_000) };
        apply(&mut tables, &mut meta, &row, n * 10_000, &LIMITS);
    }
    tables.change(|overlay| compact(overlay, &mut meta, 100 * HOUR, 1_000, &LIMITS)).unwrap();
    assert_eq!(kept(&tables).into_iter().map(|row| row.id).collect::<Vec<_>>(), ["r-0"]);
    assert_eq!((meta.detailed_readings, meta.daily_readings), (0, 1));
}

#[test]
fn a_month_of_hours_becomes_a_month_of_days_and_two_days_of_hours() {
    let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
    for hour in 0..30 * 24 {
        apply(&mut tables, &mut meta, &row(hour, 1, hour * HOUR), hour * HOUR, &LIMITS);
    }
    let readings = kept(&tables);
    let (now, detail) = ((30 * 24 - 1) * HOUR, 2 * rows::DAY_MS);
    let recent = readings.iter().filter(|row| row.at_ms >= now - detail).count();
    assert_eq!(recent, 49);
    let old: Vec<u64> = readings.iter().filter(|r| r.at_ms < now - detail).map(|r| r.at_ms).collect();
    assert!(old.iter().all(|at| at % rows::DAY_MS == 23 * HOUR), "{old:?}");
    assert_eq!(old.len(), 27, "every day that is behind");
    assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
    let last = device_readings(&tables, "device1", 3).unwrap();
    assert_eq!(last.iter().map(|row| row.at_ms).collect::<Vec<_>>(), [now, now - HOUR, now - 2 * HOUR]);
}

#[test]
fn days_go_along_however_often_a_device_was_read_since() {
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
fn what_is_too_old_or_too_much_goes_oldest_first() {
    let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
    let bounds = HistoryLimits { daily_rows: 5, daily_ms: 100 * rows::DAY_MS, ..LIMITS };
    for day in 0..40 {
        apply(&mut tables, &mut meta, &row(day, 1, day * rows::DAY_MS), day * rows::DAY_MS, &bounds);
    }
    let days: Vec<u64> = kept(&tables).iter().map(|row| rows::day(row.at_ms)).collect();
    assert_eq!(days, (32..40).collect::<Vec<_>>(), "five days, and all of the last two");
    for n in 0..3 {
        // Nothing comes in for long, then something does.
        apply(&mut tables, &mut meta, &row(90 + n, 2, 200 * rows::DAY_MS), 200 * rows::DAY_MS, &bounds);
    }
    assert!(kept(&tables).iter().all(|row| row.device == "device2"), "{:?}", kept(&tables));
    assert_eq!(tables.range(Table::DeviceReadings, &[], 100).unwrap().len(), kept(&tables).len());
}

/// The days of the readings that are left when nothing more can go.
fn given_up(tables: &mut MemoryTables, meta: &mut Meta, spared: u64) -> Vec<u64> {
    let (before, promised) = (kept(tables).len() as u64 + meta.given_up, count_beyond(meta, spared));
    let through = meta.given_up + promised;
    while tables.change(|overlay| drop_batch(overlay, meta, 720 * HOUR, (10, spared))).unwrap() {}
    let readings = kept(tables);
    assert_eq!(readings.len() as u64 + meta.given_up, before);
    assert!(meta.given_up >= through, "{promised} were to go");
    assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
    assert_eq!(tables.range(Table::DeviceReadings, &[], 1_000).unwrap().len(), readings.len());
    readings.iter().map(|row| rows::day(row.at_ms)).collect()
}

#[test]
fn a_full_disk_takes_hours_then_days_and_never_what_is_needed() {
    let mut tables = MemoryTables::default();
    // One of them waits for the Web Admin.
    let mut meta = Meta { devices: 2, outbox_next: 2, ..Meta::default() };
    // Silent ever since.
    apply(&mut tables, &mut meta, &row(1_000, 2, 0), 0, &LIMITS);
    for hour in 0..720 {
        // The last one of the fourth day.
        let row = ReadingRow { outbox_seq: u64::from(hour == 95), ..row(hour, 1, hour * HOUR) };
        apply(&mut tables, &mut meta, &row, hour * HOUR, &LIMITS);
    }
    let waits = rows::number_key(1);
    tables.change(|overlay| overlay.put_bytes(Table::Outbox, &waits, Bytes::new()));
    let all_days = given_up(&mut tables, &mut meta, 30);
    assert_eq!(all_days.iter().filter(|day| **day < 28).count(), 29, "hours go first: {all_days:?}");
    assert_eq!(given_up(&mut tables, &mut meta, 5), [0, 3, 26, 27, 28, 29, 29, 29, 29, 29]);
    assert_eq!(given_up(&mut tables, &mut meta, 0), [0, 3, 29]);
    tables.change(|overlay| overlay.delete(Table::Outbox, &waits));
    assert_eq!(given_up(&mut tables, &mut meta, 0), [0, 29], "acknowledged");
}

proptest! {
    /// In whichever order readings come in, however late: the last one of every device's day is there, the index
    /// agrees with the table, and a day that is behind has one reading a device.
    #[test]
    fn the_last_of_a_day_is_never_lost(
        steps in proptest::collection::vec((0u8..3, 0u64..240, 0u64..120), 1..150),
        detail_rows in 1u64..40,
    ) {
        let bounds = HistoryLimits { detail_rows, ..LIMITS };
        let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
        let (mut now, mut last) = (0, BTreeMap::new());
        for (n, (device, age, pass)) in steps.into_iter().enumerate() {
            now += pass * HOUR / 10;
            let row = row(n as u64, device, now.saturating_sub(age * HOUR));
            let this = (row.at_ms, row.id.clone());
            let best = last.entry((row.device.clone(), rows::day(row.at_ms))).or_insert_with(|| this.clone());
            // Of two in one millisecond the device's own order decides: the lower id stands first.
            let first = |(at, id): &(u64, String)| (u64::MAX - at, id.clone());
            if first(&this) < first(best) {
                *best = this;
            }
            apply(&mut tables, &mut meta, &row, now, &bounds);
            let readings = kept(&tables);
            for best in last.values() {
                prop_assert!(readings.iter().any(|row| (row.at_ms, &row.id) == (best.0, &best.1)), "{best:?}");
            }
            prop_assert_eq!(meta.detailed_readings + meta.daily_readings, readings.len() as u64);
            prop_assert_eq!(tables.range(Table::DeviceReadings, &[], 1_000).unwrap().len(), readings.len());
            let mut behind = BTreeMap::new();
            for row in readings.iter().filter(|r| reading_key(r.at_ms, &r.id)[..] <= meta.compacted_through[..]) {
                *behind.entry((row.device.clone(), rows::day(row.at_ms))).or_insert(0) += 1;
            }
            prop_assert!(behind.values().all(|count| *count == 1), "{behind:?}");
        }
    }

    /// The same of a known device, whose readings name those that they stand for. Some have no total, and some come late.
    #[test]
    fn a_day_keeps_one_reading_whichever_stands_for_others(
        steps in proptest::collection::vec((0u64..60, 0u64..120, 0u8..4), 1..150),
        detail_rows in 1u64..40,
    ) {
        let bounds = HistoryLimits { detail_rows, ..LIMITS };
        let (mut tables, mut meta) = (MemoryTables::default(), Meta::default());
        let mut device = DeviceRow { faces: vec!["f".into()], ..DeviceRow::default() };
        let (mut now, mut days) = (0, BTreeMap::new());
        for (n, (age, pass, what)) in (0u64..).zip(steps) {
            now += pass * HOUR / 10;
            // No two are of one time.
            let (at_ms, counts) = (now.saturating_sub(age.saturating_sub(40) * HOUR) + n, what > 0);
            let reading = if counts { counted() } else { Bytes::new() };
            let mut row = ReadingRow { reading, ..row(n, 1, at_ms) };
            device.last_seen_ms = device.last_seen_ms.max(at_ms);
            if what == 3 {
                // It had another face for a while.
                device.standing = None;
            }
            link_superseded(&mut device, &mut row, !counts);
            apply(&mut tables, &mut meta, &row, now, &bounds);
            let last = days.entry(rows::day(at_ms)).or_insert((counts, at_ms));
            *last = (*last).max((counts, at_ms));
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
