//! Reading history on every node: all readings of the last days, then the last one of each device and day.
//!
//! Counters are lifetime totals, so a day's last reading with a total gives the day's result. A total of 0
//! counts as none, because the device may have been booting (`store::projection::has_total`). A late reading
//! is inserted in time order. If its day is already compacted and has a later reading, it adds nothing and is
//! dropped.
//!
//! Compaction moves a *mark* (`Meta.compacted_through`) through the readings, oldest first. Those after the mark are
//! *detailed*, and those up to it are *daily*. Once it has passed a day, that day's readings are *packed*
//! (`store::packed_readings`). One that arrives or changes after that stays whole.
//!
//! A reading names the earlier one of its day that it supersedes (`link_superseded`), so compaction needs no search
//! while readings arrive in order. Pending outbox entries refer to readings here, and get a copy when the reading is
//! dropped.
//!
//! When no node has enough disk space to collect, the history frees some (`free_disk_space`).
//!
//! Invariant: the last reading of a device's day is dropped only when its retention ends, or as a last resort
//! when no node has disk space to collect and the reading is not pending for the Web Admin. Only this module
//! writes or drops readings. Days are UTC.

use bytes::Bytes;
use quire_proto::store::{DeviceRow, Meta, ReadingRow, Standing};

use crate::store::packed_readings::{self, decode};
use crate::store::projection::{self, ReadingRowView};
use crate::store::reading_index::{device_reading_key, device_readings, parse_key_suffix};
use crate::store::retention::trusted_time_ms;
use crate::store::retention_cursor::{self, OldestRows};
use crate::store::rows::{self, reading_key};
use crate::store::tables::{Overlay, RawRow, Table, TableError, TableRead, key_after, prefix_end};
use crate::upstream::outbox;
use crate::version::{VERSION_10, VERSION_13};

/// The value in [`Table::DeviceReadings`] for a reading whose total is missing or 0. Others have an empty
/// one.
const NO_TOTAL_MARKER: &[u8] = &[1];

/// Retention limits of the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryLimits {
    /// Milliseconds for which every reading is kept.
    pub(crate) detail_ms: u64,
    /// The most detailed readings. Beyond that, the oldest are compacted early.
    pub(crate) detail_rows: u64,
    /// Milliseconds for which the last one of a day is kept.
    pub(crate) daily_ms: u64,
    /// The most daily readings that are not packed. Beyond that, the oldest are dropped; the Web Admin has them.
    pub(crate) daily_rows: u64,
    /// The same limit for packed readings, before the store compresses them.
    pub(crate) packed_bytes: u64,
}

impl HistoryLimits {
    fn is_daily_limit_exceeded(&self, tables: &Overlay<'_>, meta: &Meta) -> Result<bool, TableError> {
        let packed = packed_readings::totals(tables)?;
        Ok(packed.bytes > self.packed_bytes || meta.daily_readings > packed.readings + self.daily_rows)
    }
}

/// At 1 KB a reading, two days of 10,000 devices that are read every hour take 480 MB, and no fleet takes more than 1
/// GB. At up to 200 bytes a packed reading, 400 days of 30,000 devices fit.
pub(crate) const LIMITS: HistoryLimits = HistoryLimits {
    detail_ms: 2 * rows::DAY_MS,
    detail_rows: 1_000_000,
    daily_ms: 400 * rows::DAY_MS,
    daily_rows: 1_000_000,
    packed_bytes: 2_400_000_000,
};

/// However full the disk is, this many of the latest detailed readings stay, and as many daily ones. At 1 KB a reading
/// that is 50 MB each, and freeing so little would not let a node collect again.
const MIN_KEPT_ROWS: u64 = 50_000;
/// Rows that one log entry examines to free disk space. That delays the next entry by a tenth of a second.
const FREE_SPACE_BATCH: usize = 2_000;

/// Records in a reading which earlier one of its day it supersedes. `DeviceRow.standing` tracks the reading that the
/// day would keep so far.
///
/// This is done only for a device with one face, because the readings of several faces may be split up later. Two
/// readings in the same millisecond may both stay.
pub(crate) fn link_superseded(device: &mut DeviceRow, row: &mut ReadingRow, lacks_total: bool) {
    if device.faces.len() != 1 {
        device.standing = None;
        return;
    }

    // A late reading supersedes nothing: the history may have later ones of its day.
    let is_late = row.at_ms < device.last_seen_ms
        || device.standing.as_ref().is_some_and(|best| row.at_ms <= best.at_ms);
    if is_late {
        return;
    }

    if let Some(best) = &device.standing
        && rows::day(row.at_ms) == rows::day(best.at_ms)
    {
        if !lacks_total {
            row.replaces = reading_key(best.at_ms, &best.id).into();
        } else if !best.uncounted {
            // The earlier reading has a total, so it remains the day's best.
            return;
        }
    }

    device.standing = Some(Standing { at_ms: row.at_ms, id: row.id.clone(), uncounted: lacks_total });
}

/// Stores a reading and its index entry.
pub(crate) fn put(tables: &mut Overlay<'_>, meta: &mut Meta, row: &ReadingRow) -> Result<(), TableError> {
    let key = reading_key(row.at_ms, &row.id);
    tables.put(Table::Readings, &key, row);

    let index_key = device_reading_key(&row.device, row.at_ms, &row.id);
    let marker = Bytes::from_static(if projection::has_total(&row.reading) { &[] } else { NO_TOTAL_MARKER });
    tables.put_bytes(Table::DeviceReadings, &index_key, marker);

    if key[..] > meta.compacted_through[..] {
        meta.detailed_readings += 1;
        return Ok(());
    }

    // The reading is so late that its day is already compacted.
    meta.daily_readings += 1;
    compact_day(tables, meta, &row.device, rows::day(row.at_ms))
}

/// How many of a device's latest readings all move to another device. Of older ones, only the last of each day moves.
/// Hourly reads leave about 450 in the table, reads every ten seconds 17,000.
const MAX_REASSIGNED_READINGS: usize = 5_000;

/// Moves the readings of a face from one device to another.
pub(crate) fn reassign_readings(
    tables: &mut Overlay<'_>,
    from: &str,
    to: &str,
    face: &str,
) -> Result<(), TableError> {
    let mut readings = device_readings(tables, from, MAX_REASSIGNED_READINGS)?;
    if readings.len() == MAX_REASSIGNED_READINGS
        && let Some(oldest) = readings.last()
    {
        let older = daily_readings_before(tables, from, rows::day(oldest.at_ms))?;
        readings.extend(older);
    }

    // A replay assumes that a reading without an outbox number was hidden.
    let keeps_outbox_seq = rows::meta(tables)?.cluster_version >= VERSION_10;
    for row in readings {
        if row.face != face {
            continue;
        }
        outbox::inline_reading(tables, &row)?;

        let old_index_key = device_reading_key(from, row.at_ms, &row.id);
        let marker = tables.get(Table::DeviceReadings, &old_index_key)?.unwrap_or_default();
        tables.delete(Table::DeviceReadings, &old_index_key);
        tables.put_bytes(Table::DeviceReadings, &device_reading_key(to, row.at_ms, &row.id), marker);

        let key = reading_key(row.at_ms, &row.id);
        let moved = ReadingRow {
            device: to.to_owned(),
            // The reading that it superseded may stay with the old device.
            replaces: Bytes::new(),
            outbox_seq: if keeps_outbox_seq { row.outbox_seq } else { 0 },
            ..row
        };
        packed_readings::delete(tables, &key)?;
        tables.put(Table::Readings, &key, &moved);
    }
    Ok(())
}

/// The last reading of each day before `day`, latest first.
fn daily_readings_before(
    tables: &Overlay<'_>,
    device: &str,
    mut day: u64,
) -> Result<Vec<ReadingRow>, TableError> {
    /// More days than are kept.
    const MAX_DAYS: usize = 500;

    let mut readings = Vec::new();
    while readings.len() < MAX_DAYS {
        let from = end_of_day(device, day);
        let to = end_of_day(device, 0);
        let Some((key, _)) = tables.between(Table::DeviceReadings, &from, &to, 1)?.pop() else { break };
        let Some((at_ms, id)) = parse_key_suffix(&key[device.len() + 1..]) else { break };

        readings.extend(packed_readings::get(tables, &reading_key(at_ms, id))?);
        day = rows::day(at_ms);
    }
    Ok(readings)
}

/// Drops all but the last reading of a day, among those at or before the compaction mark.
fn compact_day(tables: &mut Overlay<'_>, meta: &mut Meta, device: &str, day: u64) -> Result<(), TableError> {
    let Some(kept) = reading_to_keep(tables, device, day, &meta.compacted_through)? else { return Ok(()) };

    for (key, _) in compacted_in_day(tables, device, day, &meta.compacted_through)? {
        let Some((at_ms, id)) = parse_key_suffix(&key[device.len() + 1..]) else { continue };
        let reading = reading_key(at_ms, id);
        if key != kept && reading[..] <= meta.compacted_through[..] {
            remove(tables, meta, device, &reading)?;
        }
    }
    Ok(())
}

/// Drops a daily reading, if it exists. An outbox entry that still refers to it gets a copy.
fn remove(tables: &mut Overlay<'_>, meta: &mut Meta, device: &str, key: &[u8]) -> Result<(), TableError> {
    let Some(stored) = tables.get(Table::Readings, key)? else { return Ok(()) };
    if decode::<ReadingRowView>(stored.clone())?.outbox_seq > meta.outbox_acked {
        let row = packed_readings::unpack(tables, key, stored)?;
        outbox::inline_reading(tables, &row)?;
    }

    packed_readings::delete(tables, key)?;
    tables.delete(Table::DeviceReadings, &to_device_key(device, key));
    meta.daily_readings = meta.daily_readings.saturating_sub(1);
    Ok(())
}

/// Converts a key of [`Table::Readings`] to one of [`Table::DeviceReadings`].
fn to_device_key(device: &str, key: &[u8]) -> Vec<u8> {
    let (time, id) = key.split_at(key.len().min(8));
    let latest_first: Vec<u8> = time.iter().map(|byte| !byte).collect();
    [device.as_bytes(), &[0], &latest_first[..], id].concat()
}

/// The key at which a device's readings at or before `at_ms` begin in its index, which is latest first.
fn seek_key(device: &str, at_ms: u64) -> Vec<u8> {
    [device.as_bytes(), &[0], &(u64::MAX - at_ms).to_be_bytes()].concat()
}

/// The key at which the readings of a device's day end in its index. The index is latest first, so earlier days
/// follow.
fn end_of_day(device: &str, day: u64) -> Vec<u8> {
    match day.checked_sub(1) {
        Some(before) => seek_key(device, rows::day_end(before)),
        None => prefix_end(&[device.as_bytes(), &[0]].concat()),
    }
}

/// The readings of a device's day up to the key `mark` of [`Table::Readings`], latest first.
fn compacted_in_day(
    tables: &Overlay<'_>,
    device: &str,
    day: u64,
    mark: &[u8],
) -> Result<Vec<RawRow>, TableError> {
    /// A compacted day has at most two readings: the one that was kept and the new one.
    const SCAN_LIMIT: usize = 8;

    let from = seek_key(device, time_of(mark).min(rows::day_end(day)));
    tables.between(Table::DeviceReadings, &from, &end_of_day(device, day), SCAN_LIMIT)
}

/// The index key of the reading that a day keeps while it is compacted up to `mark`. That is its last reading. If that
/// has no total, it is the last one up to the mark that has one, until the mark passes another one with a total.
fn reading_to_keep(
    tables: &Overlay<'_>,
    device: &str,
    day: u64,
    mark: &[u8],
) -> Result<Option<Bytes>, TableError> {
    let from = seek_key(device, rows::day_end(day));
    let Some((last, marker)) =
        tables.between(Table::DeviceReadings, &from, &end_of_day(device, day), 1)?.pop()
    else {
        return Ok(None);
    };
    if marker != NO_TOTAL_MARKER {
        return Ok(Some(last));
    }

    let compacted = compacted_in_day(tables, device, day, mark)?;
    let with_total = compacted.into_iter().find(|(_, marker)| marker != NO_TOTAL_MARKER);
    Ok(Some(with_total.map_or(last, |(key, _)| key)))
}

/// Compacts old readings and drops those whose retention has ended. Each call handles a few more rows than were
/// `added`, so that the table shrinks steadily and no log entry takes long.
pub(crate) fn compact(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    now_ms: u64,
    added: usize,
    limits: &HistoryLimits,
) -> Result<(), TableError> {
    let now_ms = trusted_time_ms(meta, now_ms);
    let batch_size = 2 * added + 8;

    advance_mark(tables, meta, now_ms.saturating_sub(limits.detail_ms), batch_size, limits.detail_rows)?;
    let compacted_days = rows::day(time_of(&meta.compacted_through));
    if meta.cluster_version >= VERSION_13 && compacted_days > 0 {
        packed_readings::pack_until(tables, compacted_days * rows::DAY_MS, batch_size)?;
    }

    drop_oldest(tables, meta, now_ms.saturating_sub(limits.daily_ms), batch_size, limits)
}

/// The time in a key of [`Table::Readings`]; 0 for an empty key.
fn time_of(key: &[u8]) -> u64 {
    key.first_chunk().map_or(0, |at| u64::from_be_bytes(*at))
}

/// Moves the compaction mark over up to `batch_size` detailed readings: those before `horizon_ms`, and the oldest ones
/// while there are more than `max_rows`.
fn advance_mark(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    horizon_ms: u64,
    batch_size: usize,
    max_rows: u64,
) -> Result<(), TableError> {
    let from =
        if meta.compacted_through.is_empty() { Vec::new() } else { key_after(&meta.compacted_through) };
    let to = if meta.detailed_readings > max_rows { Vec::new() } else { first_key_at(horizon_ms) };
    let page = tables.between(Table::Readings, &from, &to, batch_size)?.into_iter();
    let page: Vec<(Bytes, ReadingRowView)> =
        page.map(|(key, stored)| Ok((key, decode(stored)?))).collect::<Result<_, TableError>>()?;

    let superseding = page.iter().filter(|(_, row)| !row.replaces.is_empty());
    tables.prefetch(superseding.map(|(_, row)| (Table::Readings, row.replaces.clone())).collect())?;

    for (key, row) in page {
        if row.at_ms >= horizon_ms && meta.detailed_readings <= max_rows {
            break;
        }

        meta.detailed_readings = meta.detailed_readings.saturating_sub(1);
        meta.daily_readings += 1;
        meta.compacted_through = key;

        if row.replaces.is_empty() {
            compact_day(tables, meta, &row.device, rows::day(row.at_ms))?;
        } else {
            // If a later reading supersedes this one, it drops it in turn.
            remove(tables, meta, &row.device, &row.replaces)?;
        }
    }
    Ok(())
}

/// The key at which the readings of `at_ms` begin, and earlier ones end.
fn first_key_at(at_ms: u64) -> Vec<u8> {
    reading_key(at_ms, "")
}

/// Drops up to `batch_size` daily readings: those before `horizon_ms`, and the oldest ones while a limit is exceeded.
fn drop_oldest(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    horizon_ms: u64,
    batch_size: usize,
    limits: &HistoryLimits,
) -> Result<(), TableError> {
    // Compaction leaves deleted rows before the ones that stay. The upper bound keeps the scan from walking over them
    // only to find nothing.
    let has_too_many = limits.is_daily_limit_exceeded(tables, meta)?;
    let to = if has_too_many { key_after(&meta.compacted_through) } else { first_key_at(horizon_ms) };
    let cluster_version = meta.cluster_version;
    let oldest = OldestRows { table: Table::Readings, to: &to, limit: batch_size, cluster_version };

    let mut dropped_through_ms = None;
    oldest.delete_while(tables, |tables, key, stored| {
        let row: ReadingRowView = decode(stored)?;
        let must_go = row.at_ms < horizon_ms || limits.is_daily_limit_exceeded(tables, meta)?;
        if !must_go || *key > meta.compacted_through {
            return Ok(false);
        }

        remove(tables, meta, &row.device, key)?;
        dropped_through_ms = Some(row.at_ms);
        Ok(true)
    })?;

    let Some(at_ms) = dropped_through_ms else { return Ok(()) };
    packed_readings::delete_bases_before(tables, at_ms, batch_size, cluster_version)
}

/// A low estimate of how many readings can be dropped to free disk space.
pub fn droppable_count(meta: &Meta) -> u64 {
    count_beyond(meta, MIN_KEPT_ROWS)
}

/// Counts all readings except the latest `min_kept` of either kind, each device's latest, and those that may be
/// pending for the Web Admin.
fn count_beyond(meta: &Meta, min_kept: u64) -> u64 {
    let must_stay =
        meta.detailed_readings.min(min_kept) + min_kept + meta.devices + rows::outbox_pending(meta);
    (meta.detailed_readings + meta.daily_readings).saturating_sub(must_stay)
}

/// Drops a batch of dispensable readings, for when no node has disk space to collect. Returns false when
/// nothing more can be dropped. Freeing the space needs up to 450 MB of disk itself.
pub(crate) fn free_disk_space(tables: &mut Overlay<'_>, now_ms: u64) -> Result<bool, TableError> {
    let mut meta = rows::meta(tables)?;
    let may_have_more = drop_batch(tables, &mut meta, now_ms, FREE_SPACE_BATCH, MIN_KEPT_ROWS)?;
    rows::put_meta(tables, &meta);
    Ok(may_have_more)
}

/// Compacts detailed readings first, then drops daily ones, oldest first. Examines about `batch_size` rows, and keeps
/// the latest `min_kept` of either kind. Returns whether more may be dropped.
fn drop_batch(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    now_ms: u64,
    batch_size: usize,
    min_kept: u64,
) -> Result<bool, TableError> {
    if meta.detailed_readings > min_kept {
        let before = meta.detailed_readings + meta.daily_readings;
        compact(tables, meta, now_ms, batch_size / 2, &HistoryLimits { detail_rows: min_kept, ..LIMITS })?;
        meta.given_up += before.saturating_sub(meta.detailed_readings + meta.daily_readings);
        return Ok(true);
    }

    // The cursor skips the rows that earlier batches examined, because many of them may have to stay.
    let from = retention_cursor::scan_start(tables, Table::Readings, &meta.history_cursor)?;
    let to = key_after(&meta.compacted_through);
    let page = tables.between(Table::Readings, &from, &to, batch_size)?;
    let is_full_page = page.len() == batch_size;

    for (key, stored) in page {
        if meta.daily_readings <= min_kept {
            return Ok(false);
        }

        let row: ReadingRowView = decode(stored)?;
        if !is_needed(tables, &key, &row)? {
            remove(tables, meta, &row.device, &key)?;
            meta.given_up += 1;
        }
        meta.history_cursor = key_after(&key).into();
    }

    if !is_full_page {
        meta.history_cursor = Bytes::new();
    }
    Ok(is_full_page)
}

/// Whether a reading is its device's latest, or is pending for the Web Admin.
fn is_needed(tables: &Overlay<'_>, key: &[u8], row: &ReadingRowView) -> Result<bool, TableError> {
    let index_key = to_device_key(&row.device, key);
    let later = tables.between(Table::DeviceReadings, &seek_key(&row.device, u64::MAX), &index_key, 1)?;
    Ok(later.is_empty() || outbox::is_pending(tables, row)?)
}

#[cfg(test)]
mod tests;
