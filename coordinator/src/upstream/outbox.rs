//! The outbox: the replicated queue of entries that the Web Admin has not acknowledged, and its compaction
//! during long outages.
//!
//! The newest entries are all kept. Among older readings, the last one of each device and day is kept, preferring one
//! with a total (`store::projection::has_total`): counters are lifetime totals, so it gives the day's result. The
//! readings around a counter reset or jump are kept too, because the pages since the day before could not be billed
//! without them. [`Table::OutboxDays`] records which entry is the last of its day, but only for entries that
//! compaction has reached. A sequence number without an entry is superseded. The sender puts a marker in its place, so
//! the Web Admin sees no gaps.
//!
//! An entry refers to its reading in the history, and gets a copy when the reading leaves the history. An
//! entry that `hide` covers at the time of sending is left out like a superseded one.
//!
//! Invariant: once the cluster is enrolled, the last entry of a device's day leaves the table only when
//! acknowledged. Days are UTC, by the reading's own time.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::store::{AlertNews, DeviceNews, DeviceRow, Meta, OutboxDay, OutboxEntry, ReadingRow};

use crate::store::packed_readings;
use crate::store::projection::{OutboxEntryView, ReadingRowView, has_total};
use crate::store::rows::{self, is_hidden_address, number_key, reading_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _, key_after};

/// Entries kept while the cluster has never enrolled. The oldest are dropped first; a Web Admin accepts any
/// starting number from a cluster that it has never seen.
const MAX_ENTRIES_BEFORE_ENROLMENT: u64 = 50_000;

/// The newest entries, which are all kept: five hours of 10,000 devices read hourly. In a longer outage each
/// device adds one entry a day, so 10,000 devices and 30 days take 200 MB (0.7 KB a reading), not 5 GB.
pub(crate) const UNCOMPACTED_ENTRIES: u64 = 50_000;

/// Entries of a device's day that may stay in addition to its last one. A board swap needs three. A device
/// whose counter jumps back and forth all day gets this many (8 KB), and pages that it printed between its
/// other readings may go unbilled.
const MAX_EXTRA_PER_DAY: u32 = 12;

/// The key of a device's day in [`Table::OutboxDays`].
fn day_key(device: &[u8], at_ms: u64) -> Vec<u8> {
    // A 4-byte day number lasts until the year 11,000,000.
    let day = u32::try_from(rows::day(at_ms)).unwrap_or(u32::MAX);
    [device, &[0], &day.to_be_bytes()].concat()
}

/// The sequence number of the next entry.
pub(crate) fn next_seq(meta: &Meta) -> u64 {
    meta.outbox_next.max(1)
}

/// Appends a reference to a reading in the history, whose `outbox_seq` comes from [`next_seq`]. Compaction uses the two
/// flags to choose the readings that it keeps.
pub(crate) fn append_reference(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    reading: &ReadingRow,
    device: &DeviceRow,
    lacks_total: bool,
    is_turning_point: bool,
) {
    let reference = ReadingRow {
        id: reading.id.clone(),
        device: reading.device.clone(),
        at_ms: reading.at_ms,
        ..ReadingRow::default()
    };

    let entry = OutboxEntry {
        seq: reading.outbox_seq,
        row: Some(reference),
        zone: device.zone.clone(),
        first_seen_ms: device.first_seen_ms,
        in_history: true,
        uncounted: lacks_total,
        turn: is_turning_point,
        ..OutboxEntry::default()
    };
    append(tables, meta, &entry);
}

/// Appends a copy of a reading.
pub(crate) fn append_copy(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    row: ReadingRow,
    zone: &str,
    first_seen_ms: u64,
) {
    let lacks_total = !has_total(&row.reading);
    let entry = OutboxEntry {
        seq: next_seq(meta),
        row: Some(strip_history_fields(row)),
        zone: zone.to_owned(),
        first_seen_ms,
        uncounted: lacks_total,
        ..OutboxEntry::default()
    };
    append(tables, meta, &entry);
}

/// A reading without the fields that only the history uses.
pub(crate) fn strip_history_fields(row: ReadingRow) -> ReadingRow {
    ReadingRow { replaces: Bytes::new(), outbox_seq: 0, ..row }
}

/// Whether a reading of the history still has an entry in the outbox.
pub(crate) fn is_pending(tables: &Overlay<'_>, reading: &ReadingRowView) -> Result<bool, TableError> {
    Ok(reading.outbox_seq > 0 && tables.get(Table::Outbox, &number_key(reading.outbox_seq))?.is_some())
}

/// Copies a reading into the entry that refers to it. Call before the reading changes or leaves the history.
pub(crate) fn inline_reading(tables: &mut Overlay<'_>, reading: &ReadingRow) -> Result<(), TableError> {
    if reading.outbox_seq == 0 {
        return Ok(());
    }

    let key = number_key(reading.outbox_seq);
    let entry: Option<OutboxEntry> = tables.row(Table::Outbox, &key)?;
    let refers_to_reading =
        |entry: &OutboxEntry| entry.in_history && entry.row.as_ref().is_some_and(|row| row.id == reading.id);
    if let Some(entry) = entry.filter(refers_to_reading) {
        let row = Some(strip_history_fields(reading.clone()));
        tables.put(Table::Outbox, &key, &OutboxEntry { row, in_history: false, ..entry });
    }
    Ok(())
}

/// The entry with its reading filled in from the history; `None` if that reading is gone.
fn resolve_reference(
    tables: &(impl TableRead + ?Sized),
    entry: OutboxEntry,
) -> Result<Option<OutboxEntry>, TableError> {
    let reference = match &entry.row {
        Some(reference) if entry.in_history => reference,
        _ => return Ok(Some(entry)),
    };

    let row = packed_readings::get(tables, &reading_key(reference.at_ms, &reference.id))?;
    Ok(row.map(|row| OutboxEntry { row: Some(strip_history_fields(row)), in_history: false, ..entry }))
}

/// Up to `limit` entries from sequence number `from` on, each with its number and its wire encoding. Missing numbers
/// are superseded, or hidden by now.
pub fn pending_entries(
    tables: &(impl TableRead + ?Sized),
    from: u64,
    limit: usize,
) -> Result<Vec<(u64, Bytes)>, TableError> {
    let meta = rows::meta(tables)?;
    // The acknowledged entries are deleted, and the store would skip them one by one.
    let from = from.max(meta.outbox_acked + 1);

    let mut entries = Vec::new();
    for (_, stored) in tables.range(Table::Outbox, &number_key(from), limit)? {
        if let Some(entry) = resolve_reference(tables, decode(stored)?)?
            && !is_hidden(tables, &meta, &entry)?
        {
            // These flags serve compaction only, and are not sent.
            let entry = OutboxEntry { uncounted: false, turn: false, ..entry };
            entries.push((entry.seq, entry.encode_to_vec().into()));
        }
    }
    Ok(entries)
}

/// Whether `hide` now covers the entry's device or address. The update that a device is gone is always sent.
fn is_hidden(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    entry: &OutboxEntry,
) -> Result<bool, TableError> {
    if let Some(alert) = &entry.alert {
        let device: Option<DeviceRow> = tables.row(Table::Devices, alert.device.as_bytes())?;
        return Ok(device.is_some_and(|device| rows::is_hidden(meta, &device)));
    }

    let reading_address = entry.row.as_ref().map(|row| &row.address);
    let update_address = entry.news.as_ref().filter(|news| !news.gone).map(|news| &news.address);
    Ok(reading_address.or(update_address).is_some_and(|address| is_hidden_address(meta, address)))
}

/// Appends a device update and returns its number. It replaces the same device's entry `previous_seq` (0 for none) if
/// that is still pending. Compaction never supersedes it.
pub(crate) fn append_device_update(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    news: DeviceNews,
    previous_seq: u64,
) -> Result<u64, TableError> {
    remove_superseded(tables, previous_seq, |entry| {
        entry.news.is_some_and(|other| other.device == news.device)
    })?;
    let seq = next_seq(meta);
    append(tables, meta, &OutboxEntry { seq, news: Some(news), ..OutboxEntry::default() });
    Ok(seq)
}

/// Appends an alert update and returns its number. It replaces the same alert's entry `previous_seq` if that is
/// still pending.
pub(crate) fn append_alert_update(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    alert: AlertNews,
    previous_seq: u64,
) -> Result<u64, TableError> {
    remove_superseded(tables, previous_seq, |entry| entry.alert.is_some_and(|other| other.id == alert.id))?;
    let seq = next_seq(meta);
    append(tables, meta, &OutboxEntry { seq, alert: Some(alert), ..OutboxEntry::default() });
    Ok(seq)
}

/// Removes a pending entry if `is_expected` accepts it. After a recovery, another entry may have its number.
fn remove_superseded(
    tables: &mut Overlay<'_>,
    seq: u64,
    is_expected: impl FnOnce(OutboxEntry) -> bool,
) -> Result<(), TableError> {
    if let Some(stored) = tables.get(Table::Outbox, &number_key(seq))?
        && is_expected(decode(stored)?)
    {
        tables.delete(Table::Outbox, &number_key(seq));
    }
    Ok(())
}

fn append(tables: &mut Overlay<'_>, meta: &mut Meta, entry: &OutboxEntry) {
    tables.put(Table::Outbox, &number_key(entry.seq), entry);
    meta.outbox_next = entry.seq + 1;

    let never_enrolled = meta.upstream.is_none() && !meta.was_enrolled;
    if never_enrolled && entry.seq - meta.outbox_acked > MAX_ENTRIES_BEFORE_ENROLMENT {
        // So few entries are never compacted, so no row of `OutboxDays` names the dropped one.
        meta.outbox_acked += 1;
        tables.delete(Table::Outbox, &number_key(meta.outbox_acked));
    }
}

/// Removes all entries through a sequence number, and marks them as acknowledged.
pub(crate) fn trim(tables: &mut Overlay<'_>, meta: &mut Meta, through: u64) -> Result<(), TableError> {
    let compacted_through = through.min(meta.outbox_compacted);
    remove_compacted(tables, meta.outbox_acked + 1, compacted_through)?;

    // The newer entries have no gaps and no rows in `OutboxDays`, so they are deleted without being read.
    for seq in compacted_through.max(meta.outbox_acked) + 1..=through {
        tables.delete(Table::Outbox, &number_key(seq));
    }

    meta.outbox_acked = meta.outbox_acked.max(through);
    Ok(())
}

/// Removes the entries from `first` through `last`, which compaction has reached, with their rows in `OutboxDays`.
fn remove_compacted(tables: &mut Overlay<'_>, first: u64, last: u64) -> Result<(), TableError> {
    /// Entries fetched at a time.
    const PAGE: usize = 512;

    let mut from = number_key(first).to_vec();
    let to = number_key(last + 1);
    while from[..] < to[..] {
        let page = tables.between(Table::Outbox, &from, &to, PAGE)?;
        from = match page.last() {
            Some((key, _)) if page.len() == PAGE => key_after(key),
            _ => to.to_vec(),
        };

        let entries = page
            .into_iter()
            .map(|(_, stored)| decode_view(stored))
            .collect::<Result<Vec<_>, TableError>>()?;
        let days = entries.iter().filter_map(|entry| entry.row.as_ref().map(day_key_of));
        tables.prefetch(days.map(|day| (Table::OutboxDays, Bytes::from(day))).collect())?;

        for entry in &entries {
            remove(tables, entry)?;
        }
    }
    Ok(())
}

fn day_key_of(row: &ReadingRowView) -> Vec<u8> {
    day_key(row.device.as_bytes(), row.at_ms)
}

/// Entries that one log entry renumbers: about 7 MB with their readings. A month without the Web Admin leaves
/// three million entries for 100,000 devices.
pub(crate) const RENUMBER_BATCH: usize = 10_000;

/// Renumbers a batch of the pending entries from `base` on, in order and without gaps. Returns whether all are done.
///
/// If not, the caller must call it again before it applies anything else. Between the calls, `outbox_acked` holds the
/// last old number that was moved, and `outbox_compacted` the last new number.
pub(crate) fn renumber(tables: &mut Overlay<'_>, meta: &mut Meta, base: u64) -> Result<bool, TableError> {
    let from = meta.outbox_acked + 1;
    let mut next = base.max(meta.outbox_compacted + 1);
    let page = tables.between(Table::Outbox, &number_key(from), &number_key(base), RENUMBER_BATCH)?;
    let last_of_full_batch = page.get(RENUMBER_BATCH - 1).map(|(key, _)| seq_from_key(key));

    for (key, stored) in page {
        tables.delete(Table::Outbox, &key);
        // Compaction starts over with the new numbers.
        if let Some(row) = decode_view(stored.clone())?.row {
            tables.delete(Table::OutboxDays, &day_key_of(&row));
        }

        // The reading in the history still has the old number, so the entry gets a copy of it.
        let Some(entry) = resolve_reference(tables, decode(stored)?)? else { continue };
        tables.put(Table::Outbox, &number_key(next), &OutboxEntry { seq: next, ..entry });
        next += 1;
    }

    if let Some(last) = last_of_full_batch {
        meta.outbox_acked = last;
        meta.outbox_compacted = next - 1;
        return Ok(false);
    }

    for (day, _) in tables.range(Table::OutboxDays, &[], usize::MAX)? {
        tables.delete(Table::OutboxDays, &day);
    }
    meta.outbox_acked = base - 1;
    meta.outbox_next = next;
    meta.outbox_compacted = base - 1;
    Ok(true)
}

fn seq_from_key(key: &[u8]) -> u64 {
    key.try_into().map_or(0, u64::from_be_bytes)
}

fn decode(stored: Bytes) -> Result<OutboxEntry, TableError> {
    OutboxEntry::decode(stored).map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })
}

fn decode_view(stored: Bytes) -> Result<OutboxEntryView, TableError> {
    OutboxEntryView::decode(stored).map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })
}

/// Removes an entry, and the row of `OutboxDays` that names it as its day's last.
fn remove(tables: &mut Overlay<'_>, entry: &OutboxEntryView) -> Result<(), TableError> {
    tables.delete(Table::Outbox, &number_key(entry.seq));

    let Some(day) = entry.row.as_ref().map(day_key_of) else { return Ok(()) };
    let last: Option<OutboxDay> = tables.row(Table::OutboxDays, &day)?;
    if last.is_some_and(|last| last.seq == entry.seq) {
        tables.delete(Table::OutboxDays, &day);
    }
    Ok(())
}

/// Compacts some of the entries that are older than the newest `keep_newest`. One call examines twice the `appended`
/// entries and a few more, so that compaction keeps up and no log entry takes long.
pub(crate) fn compact(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    appended: usize,
    keep_newest: u64,
) -> Result<(), TableError> {
    let mut through = meta.outbox_compacted.max(meta.outbox_acked);
    let newest = meta.outbox_next.saturating_sub(1);
    if newest.saturating_sub(through) <= keep_newest {
        return Ok(());
    }

    for (key, stored) in tables.range(Table::Outbox, &number_key(through + 1), 2 * appended + 8)? {
        let seq = seq_from_key(&key);
        if newest - seq < keep_newest {
            break;
        }
        through = seq;
        compact_entry(tables, &decode_view(stored)?)?;
    }
    meta.outbox_compacted = through;
    Ok(())
}

/// Keeps one entry for a device's day: this one or the one kept so far. Keeps both at a counter's turning
/// point.
fn compact_entry(tables: &mut Overlay<'_>, entry: &OutboxEntryView) -> Result<(), TableError> {
    let Some(row) = &entry.row else { return Ok(()) };
    let key = day_key_of(row);
    let this = OutboxDay {
        seq: entry.seq,
        at_ms: row.at_ms,
        uncounted: entry.uncounted,
        turn: entry.turn,
        beside: 0,
    };
    let Some(kept) = tables.row::<OutboxDay>(Table::OutboxDays, &key)? else {
        tables.put(Table::OutboxDays, &key, &this);
        return Ok(());
    };

    // A reading with a total wins over one without; otherwise the later one wins.
    let rank = |day: &OutboxDay| (!day.uncounted, day.at_ms);
    let this_wins = rank(&kept) <= rank(&this);
    let is_at_turning_point = this.turn || (this_wins && kept.turn);
    let keeps_both = is_at_turning_point && kept.beside < MAX_EXTRA_PER_DAY;

    if !keeps_both {
        let loser_seq = if this_wins { kept.seq } else { this.seq };
        tables.delete(Table::Outbox, &number_key(loser_seq));
    }

    let beside = kept.beside + u32::from(keeps_both);
    let winner = if this_wins { this } else { kept };
    tables.put(Table::OutboxDays, &key, &OutboxDay { beside, ..winner });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::store::tables::MemoryTables;
    use proptest::prelude::*;
    use quire_proto::store::{Enroll, Member, Recover};

    fn reading(n: u64, device: u8, at_ms: u64) -> ReadingRow {
        ReadingRow { id: format!("r-{n}"), device: format!("device{device}"), at_ms, ..ReadingRow::default() }
    }

    fn entries(tables: &MemoryTables) -> Vec<OutboxEntry> {
        tables.all(Table::Outbox, &[]).unwrap()
    }

    #[test]
    fn outbox_keeps_one_entry_per_device_and_day_in_a_month_long_outage() {
        let mut tables = MemoryTables::default();
        let mut meta = Meta { upstream: Some(Enroll::default()), ..Meta::default() };

        for hour in 0..30 * 24 {
            tables.change(|tables| {
                for device in 0..10 {
                    let row = reading(hour * 10 + u64::from(device), device, hour * 3_600_000);
                    append_copy(tables, &mut meta, row, "hq", 1);
                }
                compact(tables, &mut meta, 10, 100).unwrap();
            });
        }

        let left = entries(&tables);
        assert!(left.len() <= 30 * 10 + 100 + 28, "{}", left.len());
        assert_eq!(left.last().unwrap().seq, 30 * 24 * 10);

        tables.change(|tables| trim(tables, &mut meta, 7_200).unwrap());
        assert_eq!((entries(&tables).len(), meta.outbox_acked), (0, 7_200));
        assert!(tables.range(Table::OutboxDays, &[], 10).unwrap().is_empty());
    }

    /// The remaining node may have no certificate for the Web Admin, which still needs the pending readings.
    #[test]
    fn cluster_recovery_that_ends_the_enrolment_drops_no_pending_outbox_entry() {
        let mut tables = MemoryTables::default();
        let mut meta = Meta { upstream: Some(Enroll::default()), ..Meta::default() };

        tables.change(|tables| {
            append_copy(tables, &mut meta, reading(1, 1, 1), "hq", 1);
            rows::put_meta(tables, &meta);
            let recover = Recover { base: 100, keep: Some(Member::default()), ..Recover::default() };
            crate::state::recover::apply(tables, 1, 1, &recover).unwrap();
            meta = rows::meta(tables).unwrap();
            assert!(meta.upstream.is_none());

            // That many entries were appended since, and were superseded by later ones.
            meta.outbox_next += MAX_ENTRIES_BEFORE_ENROLMENT;
            append_copy(tables, &mut meta, reading(2, 2, 2), "hq", 1);
        });

        let ids: Vec<_> = entries(&tables).into_iter().filter_map(|entry| Some(entry.row?.id)).collect();
        assert_eq!(ids, ["r-1", "r-2"]);
    }

    #[test]
    fn outbox_compaction_keeps_the_days_last_reading_that_has_a_total() {
        let with_total = |total| {
            let mut reading = quire_proto::reading::Reading::default();
            reading.counters.total = total;
            quire_proto::convert::encode(&reading)
        };
        let mut tables = MemoryTables::default();
        let mut meta = Meta { upstream: Some(Enroll::default()), ..Meta::default() };

        tables.change(|tables| {
            for (n, total) in (0..).zip([None, Some(7), Some(8), None, Some(0)]) {
                let row = ReadingRow { reading: with_total(total), ..reading(n, 1, n * 3_600_000) };
                append_copy(tables, &mut meta, row, "hq", 1);
            }
            renumber(tables, &mut meta, 100).unwrap();
            compact(tables, &mut meta, 5, 0).unwrap();
        });

        let ids: Vec<_> = entries(&tables).into_iter().filter_map(|entry| Some(entry.row?.id)).collect();
        assert_eq!(ids, ["r-2"]);
    }

    crate::slow_tests::slow_proptest! {
        cases = 256;

        /// For any acknowledgements and however late readings come, the last reading of each device and day is either
        /// delivered or still pending.
        #[test]
        fn last_reading_of_each_device_and_day_is_delivered_or_pending(
            steps in proptest::collection::vec((0u8..3, 0u64..120, 0u64..30, 0u8..20), 1..200),
            keep_newest in 1u64..20,
        ) {
            let mut tables = MemoryTables::default();
            let mut meta = Meta { upstream: Some(Enroll::default()), ..Meta::default() };
            let mut now = 0;
            let mut latest_by_day = BTreeMap::new();
            let mut delivered = Vec::new();

            for (n, (device, age_hours, elapsed_hours, ack)) in steps.into_iter().enumerate() {
                now += elapsed_hours * 3_600_000;
                let row = reading(n as u64, device, now.saturating_sub(age_hours * 3_600_000));
                let best = latest_by_day.entry((row.device.clone(), rows::day(row.at_ms))).or_insert((0, String::new()));
                if row.at_ms >= best.0 {
                    *best = (row.at_ms, row.id.clone());
                }

                tables.change(|tables| {
                    append_copy(tables, &mut meta, row, "hq", 1);
                    compact(tables, &mut meta, 1, keep_newest).unwrap();
                });

                if ack < 3 {
                    let through = meta.outbox_acked + u64::from(ack) * 7;
                    let through = through.min(meta.outbox_next - 1);
                    delivered.extend(entries(&tables).into_iter().filter(|entry| entry.seq <= through));
                    tables.change(|tables| trim(tables, &mut meta, through).unwrap());
                    prop_assert!(entries(&tables).iter().all(|entry| entry.seq > through));
                }

                let waiting = entries(&tables);
                let newest_seq = waiting.last().map_or(meta.outbox_acked, |entry| entry.seq.max(meta.outbox_acked));
                prop_assert_eq!(newest_seq, meta.outbox_next - 1);
                for (at_ms, id) in latest_by_day.values() {
                    let has = |entry: &OutboxEntry| entry.row.as_ref().is_some_and(|row| row.id == *id);
                    prop_assert!(waiting.iter().chain(&delivered).any(has), "{id} of {at_ms}");
                }
            }
        }
    }
}
