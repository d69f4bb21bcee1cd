//! Tests that packed readings stay whole, small and within their limit.

use quire_proto::reading::Reading;

use super::*;

/// A reading of 1.2 KB in which eight counters advance every day. Each week it has a long message.
fn daily_row(day: u64) -> ReadingRow {
    let mut reading = Reading::default();
    let counters = &mut reading.counters;
    let advancing = [
        &mut counters.total,
        &mut counters.mono,
        &mut counters.color,
        &mut counters.prints,
        &mut counters.copies,
        &mut counters.faxes,
        &mut counters.scans,
        &mut counters.duplex,
    ];
    for (number, counter) in (1..).zip(advancing) {
        *counter = Some((500_000 + day * 731) / number);
    }

    let at_ms = (20_000 + day) * rows::DAY_MS;
    let message =
        if day.is_multiple_of(7) { "Load A4 paper into tray 2, then press OK to continue" } else { "Ready" };
    reading.display = Some(message.to_owned());
    ReadingRow {
        id: format!("07070707-17-{}-{at_ms:x}", day * 240_000),
        device: "0123456789abcdef".to_owned(),
        at_ms,
        face: (0..400).map(|number| number.to_string()).collect(),
        outbox_seq: 1 + day * 720_000,
        reading: quire_proto::convert::encode(&reading),
        ..ReadingRow::default()
    }
}

fn store_days(
    tables: &mut MemoryTables,
    meta: &mut Meta,
    days: std::ops::Range<u64>,
    limits: &HistoryLimits,
) {
    for row in days.map(daily_row) {
        store(tables, meta, &row, row.at_ms, limits);
    }
}

#[test]
fn daily_readings_from_before_and_after_the_upgrade_are_packed_without_loss() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta { cluster_version: VERSION_13 - 1, ..Meta::default() };
    store_days(&mut tables, &mut meta, 0..100, &LIMITS);
    assert_eq!(tables.range(Table::Meta, &[], 9).unwrap(), [], "release 0.5.0 reads no packed rows");

    meta.cluster_version = VERSION_13;
    store_days(&mut tables, &mut meta, 100..400, &HistoryLimits { daily_rows: 100, ..LIMITS });
    assert_eq!(kept(&tables), Vec::from_iter((0..400).map(daily_row)));

    let packed = packed_readings::totals(&tables).unwrap();
    assert_eq!(packed.readings, 396);
    assert!(packed.bytes * 30_000 < LIMITS.packed_bytes, "{packed:?}");
}

#[test]
fn byte_limit_drops_the_oldest_packed_readings_and_their_bases() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta { cluster_version: VERSION_13, ..Meta::default() };
    store_days(&mut tables, &mut meta, 0..400, &HistoryLimits { packed_bytes: 15_000, ..LIMITS });

    let readings = kept(&tables);
    let days = readings.len() as u64;
    assert!((50..128).contains(&days), "{days}");
    assert_eq!(readings, Vec::from_iter((400 - days..400).map(daily_row)));

    let packed = packed_readings::totals(&tables).unwrap();
    let mut stored = tables.range(Table::Readings, &[], packed.readings as usize).unwrap();
    stored.extend(tables.range(Table::ReadingBases, &[], usize::MAX).unwrap());
    assert_eq!(stored.iter().map(|(key, row)| key.len() + row.len()).sum::<usize>() as u64, packed.bytes);
    assert!(packed.bytes <= 15_000);
}

#[test]
fn packed_readings_move_whole_to_another_device() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta { cluster_version: VERSION_13, ..Meta::default() };
    tables.change(|tables| rows::put_meta(tables, &meta));
    store_days(&mut tables, &mut meta, 0..20, &LIMITS);

    let first = daily_row(0);
    tables.change(|tables| reassign_readings(tables, &first.device, "other", &first.face)).unwrap();

    let moved = (0..20).rev().map(|day| ReadingRow { device: "other".to_owned(), ..daily_row(day) });
    assert_eq!(device_readings(&tables, "other", 99).unwrap(), Vec::from_iter(moved));
    assert_eq!(packed_readings::totals(&tables).unwrap().readings, 0);
}

#[test]
fn device_whose_readings_never_resemble_each_other_has_four_bases() {
    let mut tables = MemoryTables::default();
    let mut meta = Meta { cluster_version: VERSION_13, ..Meta::default() };
    let rows =
        Vec::from_iter((0..20).map(|day| ReadingRow { face: day.to_string().repeat(500), ..daily_row(day) }));
    for row in &rows {
        store(&mut tables, &mut meta, row, row.at_ms, &LIMITS);
    }

    assert_eq!(kept(&tables), rows);
    assert_eq!(tables.range(Table::ReadingBases, &[], 99).unwrap().len(), 4);
}
