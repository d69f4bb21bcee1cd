//! Daily readings as differences. Every reader of [`Table::Readings`] decodes its rows here.
//!
//! A device's readings differ in a few counters. A packed one is a patch of a *base*, an earlier reading's copy in
//! [`Table::ReadingBases`]. No reading depends on another, so each can be dropped or moved alone.
//!
//! Invariant: a base never changes. It serves one device in one period, and is deleted after all readings of that period.

use bytes::Bytes;
use prost::Message;
use quire_proto::store::{PackedHistory, PackedReading, ReadingRow};

use super::retention_cursor::OldestRows;
use super::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _, key_after, prefix_end};
use super::{patch, rows};

/// The key of the [`PackedHistory`] in [`Table::Meta`].
const TOTALS_KEY: &[u8] = b"packed-history";
const PERIOD_MS: u64 = 64 * rows::DAY_MS;
/// Bases of one device in a period. It may alternate between some messages, but dropping a reading frees no base.
const MAX_BASES: usize = 4;

/// The reading under a key of [`Table::Readings`].
pub fn get(tables: &(impl TableRead + ?Sized), key: &[u8]) -> Result<Option<ReadingRow>, TableError> {
    tables.get(Table::Readings, key)?.map(|stored| unpack(tables, key, stored)).transpose()
}

/// Decodes a row of [`Table::Readings`], packed or not.
pub fn unpack(
    tables: &(impl TableRead + ?Sized),
    key: &[u8],
    stored: Bytes,
) -> Result<ReadingRow, TableError> {
    let PackedReading { device, at_ms, outbox_seq, patch, base } = decode(stored.clone())?;
    if patch.is_empty() {
        return decode(stored);
    }

    let base = tables.get(Table::ReadingBases, &base_key(&device, at_ms, base))?;
    let Some(content) = base.and_then(|base| patch::apply(&base, &patch)) else {
        let reason = format!("the base of a reading of device {device} is missing or damaged");
        return Err(TableError::Store { table: Table::ReadingBases, reason });
    };

    let id = String::from_utf8_lossy(key.get(size_of::<u64>()..).unwrap_or_default()).into_owned();
    Ok(ReadingRow { id, device, at_ms, outbox_seq, ..decode(content.into())? })
}

pub(crate) fn totals(tables: &impl TableRead) -> Result<PackedHistory, TableError> {
    Ok(tables.row(Table::Meta, TOTALS_KEY)?.unwrap_or_default())
}

/// Packs up to `limit` more of the readings before `until_ms`, oldest first.
pub(crate) fn pack_until(tables: &mut Overlay<'_>, until_ms: u64, limit: usize) -> Result<(), TableError> {
    let mut totals = totals(tables)?;
    let to = rows::reading_key(until_ms, "");
    if totals.through >= to {
        return Ok(());
    }

    let page = tables.between(Table::Readings, &key_after(&totals.through), &to, limit)?;
    // After the last page, later calls need not scan the deleted rows at the end of the range again.
    totals.through = page.last().filter(|_| page.len() == limit).map_or(to.into(), |(key, _)| key.clone());

    for (key, stored) in page {
        let packed = pack(tables, &mut totals, decode(stored)?)?;
        totals.readings += 1;
        totals.bytes += (key.len() + packed.encoded_len()) as u64;
        tables.put(Table::Readings, &key, &packed);
    }

    tables.put(Table::Meta, TOTALS_KEY, &totals);
    Ok(())
}

/// Packs a reading. It becomes a new base if it resembles none, and there is room.
fn pack(
    tables: &mut Overlay<'_>,
    totals: &mut PackedHistory,
    mut row: ReadingRow,
) -> Result<PackedReading, TableError> {
    let device = std::mem::take(&mut row.device);
    let at_ms = std::mem::take(&mut row.at_ms);
    let outbox_seq = std::mem::take(&mut row.outbox_seq);
    // The key has the id, and compaction is done with `replaces`.
    let content = ReadingRow { id: String::new(), replaces: Bytes::new(), ..row }.encode_to_vec();

    let prefix = base_prefix(&device, at_ms);
    let bases = tables.between(Table::ReadingBases, &prefix, &prefix_end(&prefix), MAX_BASES)?;
    let patches =
        bases.iter().filter_map(|(key, base)| Some((base_number(key), patch::diff(base, &content)?)));
    let whole =
        || bases.get(MAX_BASES - 1).map(|(key, base)| (base_number(key), patch::replacement(base, &content)));
    if let Some((base, patch)) = patches.min_by_key(|(_, patch)| patch.len()).or_else(whole) {
        return Ok(PackedReading { device, at_ms, outbox_seq, patch: patch.into(), base });
    }

    let base = bases.first().map_or(0, |(latest, _)| base_number(latest) + 1);
    let key = base_key(&device, at_ms, base);
    let patch = patch::unchanged(&content);
    totals.bytes += (key.len() + content.len()) as u64;
    tables.put_bytes(Table::ReadingBases, &key, content.into());
    Ok(PackedReading { device, at_ms, outbox_seq, patch: patch.into(), base })
}

/// Deletes a reading, packed or not.
pub(crate) fn delete(tables: &mut Overlay<'_>, key: &[u8]) -> Result<(), TableError> {
    let Some(stored) = tables.get(Table::Readings, key)? else { return Ok(()) };
    tables.delete(Table::Readings, key);

    let bytes = key.len() + stored.len();
    if decode::<PackedReading>(stored)?.patch.is_empty() { Ok(()) } else { subtract(tables, 1, bytes) }
}

/// Deletes up to `limit` bases that are unused once no reading is older than `oldest_ms`.
pub(crate) fn delete_bases_before(
    tables: &mut Overlay<'_>,
    oldest_ms: u64,
    limit: usize,
    cluster_version: u32,
) -> Result<(), TableError> {
    let oldest =
        OldestRows { table: Table::ReadingBases, to: &period_key(oldest_ms), limit, cluster_version };

    oldest.delete_while(tables, |tables, key, base| {
        tables.delete(Table::ReadingBases, key);
        subtract(tables, 0, key.len() + base.len())?;
        Ok(true)
    })
}

fn subtract(tables: &mut Overlay<'_>, readings: u64, bytes: usize) -> Result<(), TableError> {
    let mut totals = totals(tables)?;
    totals.readings = totals.readings.saturating_sub(readings);
    totals.bytes = totals.bytes.saturating_sub(bytes as u64);
    tables.put(Table::Meta, TOTALS_KEY, &totals);
    Ok(())
}

fn period_key(at_ms: u64) -> [u8; 8] {
    rows::number_key(at_ms / PERIOD_MS)
}

fn base_prefix(device: &str, at_ms: u64) -> Vec<u8> {
    [&period_key(at_ms), device.as_bytes(), &[0]].concat()
}

/// A device's bases in a period sort latest first.
fn base_key(device: &str, at_ms: u64, number: u32) -> Vec<u8> {
    [&base_prefix(device, at_ms)[..], &(u32::MAX - number).to_be_bytes()].concat()
}

fn base_number(key: &[u8]) -> u32 {
    key.last_chunk().map_or(0, |inverted| u32::MAX - u32::from_be_bytes(*inverted))
}

/// Decodes fields of a row of [`Table::Readings`].
pub(crate) fn decode<M: Message + Default>(stored: Bytes) -> Result<M, TableError> {
    M::decode(stored).map_err(|reason| TableError::Damaged { table: Table::Readings, reason })
}
