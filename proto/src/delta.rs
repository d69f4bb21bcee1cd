//! Delta encoding of outbox batches: a reading is sent as its difference from the device's previous one.
//!
//! Neither end keeps state for it. The site takes the previous reading (the base) from its history, and the Web
//! Admin from its database. If the device has an earlier reading in the same batch, that one is the base.
//!
//! Invariant: [`decode`] returns the site's batch byte for byte, or nothing. The two bases can differ, for example
//! after a merge. The checksum detects that, and the site then sends the batch without delta encoding.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::reading_wire::Reading;
use crate::store::{OutboxEntry, ReadingRow};
use crate::upstream::{Batch, DeltaBatch, DeltaEntry};

/// Limit on the entries of a [`DeltaBatch`]. With [`MAX_BASE_BYTES`] it bounds what a small message expands to.
pub const MAX_DELTA_ENTRIES: usize = 1_000;
/// A row that is larger than this when encoded is not used as a base.
pub const MAX_BASE_BYTES: usize = 16 << 10;
const CHECKSUM_BYTES: usize = 8;

/// The values of the previous delta entry in a batch, to which the next entry's values are relative.
#[derive(Clone, Copy)]
struct Cursor {
    next_seq: u64,
    at_ms: u64,
    first_seen_ms: u64,
}

impl Cursor {
    fn start(first_seq: u64) -> Self {
        Cursor { next_seq: first_seq, at_ms: 0, first_seen_ms: 0 }
    }

    fn after(self, delta: &DeltaEntry) -> Self {
        Cursor {
            next_seq: self.next_seq.wrapping_add(delta.skipped).wrapping_add(1),
            at_ms: self.at_ms.wrapping_add_signed(delta.at_ms),
            first_seen_ms: self.first_seen_ms.wrapping_add_signed(delta.first_seen_ms),
        }
    }
}

/// Encodes a batch, or returns `None` if no reading in it has a base. `stored_base` returns the reading that the
/// Web Admin should have as the last one before the given one.
pub fn encode(
    batch: &Batch,
    mut stored_base: impl FnMut(&ReadingRow) -> Option<ReadingRow>,
) -> Option<DeltaBatch> {
    if batch.entries.len() > MAX_DELTA_ENTRIES {
        return None;
    }

    let mut bases = HashMap::new();
    let mut cursor = Cursor::start(batch.first_seq);
    let mut entries = Vec::with_capacity(batch.entries.len());
    for encoded in &batch.entries {
        let entry = OutboxEntry::decode(encoded.clone()).ok()?;
        let delta = entry.row.as_ref().and_then(|row| {
            let base = bases.insert(row.device.clone(), row.clone()).or_else(|| stored_base(row))?;
            let delta = subtract(&entry, &base, cursor)?;
            // An entry that the delta does not restore exactly is sent whole.
            (apply(&delta, &base, cursor)?.encode_to_vec() == *encoded).then_some(delta)
        });

        if let Some(delta) = &delta {
            cursor = cursor.after(delta);
        }
        entries.push(delta.unwrap_or_else(|| DeltaEntry { whole: encoded.clone(), ..DeltaEntry::default() }));
    }

    let has_delta = entries.iter().any(|entry| entry.whole.is_empty());
    has_delta.then(|| DeltaBatch { first_seq: batch.first_seq, entries, checksum: checksum(&batch.entries) })
}

/// The bases that [`decode`] needs, as pairs of device and time. The base is the device's last reading before that
/// time.
pub fn wanted_bases(batch: &DeltaBatch) -> Vec<(&str, u64)> {
    let mut seen = HashSet::new();
    let mut cursor = Cursor::start(batch.first_seq);

    let deltas = batch.entries.iter().filter(|entry| entry.whole.is_empty());
    deltas
        .filter_map(|delta| {
            cursor = cursor.after(delta);
            seen.insert(delta.device.as_str()).then_some((delta.device.as_str(), cursor.at_ms))
        })
        .collect()
}

/// Restores a batch from the stored bases, keyed by device. Returns `None` if a base is missing or differs from the
/// site's.
pub fn decode(batch: &DeltaBatch, mut bases: HashMap<String, ReadingRow>) -> Option<Batch> {
    if batch.entries.len() > MAX_DELTA_ENTRIES {
        return None;
    }

    let mut cursor = Cursor::start(batch.first_seq);
    let mut entries = Vec::with_capacity(batch.entries.len());
    for delta in &batch.entries {
        let (encoded, entry) = if delta.whole.is_empty() {
            let entry = apply(delta, bases.get(&delta.device)?, cursor)?;
            cursor = cursor.after(delta);
            (entry.encode_to_vec().into(), entry)
        } else {
            (delta.whole.clone(), OutboxEntry::decode(delta.whole.clone()).ok()?)
        };

        entries.push(encoded);
        if let Some(row) = entry.row {
            bases.insert(row.device.clone(), row);
        }
    }

    (checksum(&entries) == batch.checksum).then_some(Batch { first_seq: batch.first_seq, entries })
}

fn checksum(entries: &[Bytes]) -> Bytes {
    let mut hash = Sha256::new();
    for entry in entries {
        hash.update((entry.len() as u64).to_be_bytes());
        hash.update(entry);
    }
    Bytes::copy_from_slice(&hash.finalize()[..CHECKSUM_BYTES])
}

/// The counters and supply levels that a reading has. Their order is part of the protocol.
fn numbers(reading: &mut Reading) -> Vec<&mut u64> {
    let counters = reading.counters.iter_mut().flat_map(|counters| {
        [
            &mut counters.total,
            &mut counters.mono,
            &mut counters.color,
            &mut counters.prints,
            &mut counters.copies,
            &mut counters.faxes,
            &mut counters.scans,
            &mut counters.duplex,
            &mut counters.large,
            &mut counters.large_mono,
            &mut counters.large_color,
        ]
    });
    let levels = reading.supplies.iter_mut().map(|supply| &mut supply.level);
    counters.chain(levels).flatten().collect()
}

/// Adds the steps to the base's [`numbers`], and returns the encoded reading.
fn advance(base: &ReadingRow, steps: &[i64]) -> Option<Vec<u8>> {
    let mut reading = Reading::decode(base.reading.clone()).ok()?;
    for (number, step) in numbers(&mut reading).into_iter().zip(steps) {
        *number = number.wrapping_add_signed(*step);
    }
    Some(reading.encode_to_vec())
}

fn step(from: u64, to: u64) -> i64 {
    to.wrapping_sub(from).cast_signed()
}

fn common_length<T: PartialEq>(a: impl Iterator<Item = T>, b: impl Iterator<Item = T>) -> usize {
    a.zip(b).take_while(|(a, b)| a == b).count()
}

/// The delta that turns `base` into the entry's reading: steps for the numbers, and one patch for all other bytes.
fn subtract(entry: &OutboxEntry, base: &ReadingRow, cursor: Cursor) -> Option<DeltaEntry> {
    let row = entry.row.as_ref()?;
    let mut before = Reading::decode(base.reading.clone()).ok()?;
    let mut now = Reading::decode(row.reading.clone()).ok()?;
    let pairs = numbers(&mut before).into_iter().zip(numbers(&mut now));
    let mut steps: Vec<i64> = pairs.map(|(from, to)| step(*from, *to)).collect();
    steps.truncate(steps.iter().rposition(|step| *step != 0).map_or(0, |last| last + 1));

    let advanced = advance(base, &steps)?;
    let tail = common_length(advanced.iter().rev(), row.reading.iter().rev());
    let old = &advanced[..advanced.len() - tail];
    let new = &row.reading[..row.reading.len() - tail];
    let head = common_length(old.iter(), new.iter());

    let id = row.id.strip_suffix(&format!("-{:x}", row.at_ms))?;
    let id_shared = common_length(id.bytes(), base.id.bytes());
    Some(DeltaEntry {
        whole: Bytes::new(),
        device: row.device.clone(),
        zone: entry.zone.clone(),
        skipped: entry.seq.wrapping_sub(cursor.next_seq),
        at_ms: step(cursor.at_ms, row.at_ms),
        first_seen_ms: step(cursor.first_seen_ms, entry.first_seen_ms),
        node: step(base.node, row.node),
        epoch: step(base.epoch, row.epoch),
        id_shared: id_shared as u64,
        id_rest: id.get(id_shared..)?.to_owned(),
        steps,
        patch_at: head as u64,
        patch_removes: (old.len() - head) as u64,
        patch: Bytes::copy_from_slice(&new[head..]),
    })
}

/// The inverse of [`subtract`].
fn apply(delta: &DeltaEntry, base: &ReadingRow, cursor: Cursor) -> Option<OutboxEntry> {
    if base.encoded_len() > MAX_BASE_BYTES {
        return None;
    }

    let index = |number: u64| usize::try_from(number).ok();
    let advanced = advance(base, &delta.steps)?;
    let (head, rest) = advanced.split_at_checked(index(delta.patch_at)?)?;
    let tail = rest.get(index(delta.patch_removes)?..)?;

    let Cursor { next_seq, at_ms, first_seen_ms } = cursor.after(delta);
    let row = ReadingRow {
        id: format!("{}{}-{at_ms:x}", base.id.get(..index(delta.id_shared)?)?, delta.id_rest),
        device: delta.device.clone(),
        unit: base.unit.clone(),
        address: base.address.clone(),
        face: base.face.clone(),
        at_ms,
        node: base.node.wrapping_add_signed(delta.node),
        epoch: base.epoch.wrapping_add_signed(delta.epoch),
        reading: [head, &delta.patch[..], tail].concat().into(),
        ..ReadingRow::default()
    };
    Some(OutboxEntry {
        seq: next_seq.wrapping_sub(1),
        row: Some(row),
        zone: delta.zone.clone(),
        first_seen_ms,
        ..OutboxEntry::default()
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reading_wire::{Counters, Facts, Supply};

    fn row(device: u8, hour: u64, total: Option<u64>, display: &str) -> ReadingRow {
        let at_ms = 1_800_000_000_000 + hour * 3_600_000;
        let reading = Reading {
            facts: Some(Facts { serial: Some(format!("SERIAL-{device}")), ..Facts::default() }),
            counters: Some(Counters { total, mono: Some(hour), ..Counters::default() }),
            supplies: vec![Supply { level: Some(900 - hour), ..Supply::default() }],
            display: Some(display.to_owned()),
            ..Reading::default()
        };
        ReadingRow {
            id: format!("0a1b2c3d-1-{hour}-{at_ms:x}"),
            device: format!("d{device}"),
            address: format!("10.0.0.{device}:161"),
            at_ms,
            node: 1 + hour % 2,
            reading: reading.encode_to_vec().into(),
            ..ReadingRow::default()
        }
    }

    fn batch(rows: impl IntoIterator<Item = ReadingRow>) -> Batch {
        let entry = |(seq, row)| OutboxEntry { seq, row: Some(row), first_seen_ms: 9, ..Default::default() };
        let entries = (7..).zip(rows).map(|pair| entry(pair).encode_to_vec().into()).collect();
        Batch { first_seq: 7, entries }
    }

    fn bases_of(base: &ReadingRow) -> HashMap<String, ReadingRow> {
        HashMap::from([(base.device.clone(), base.clone())])
    }

    #[test]
    fn delta_encoding_sends_changed_counters_as_differences_from_the_base_reading() {
        let base = row(1, 0, Some(120), "Ready");
        let next = row(1, 2, Some(150), "Ready");
        let sent = batch([next.clone()]);

        let delta = encode(&sent, |_| Some(base.clone())).unwrap();
        assert_eq!((&delta.entries[0].steps[..], delta.entries[0].patch.len()), (&[30, 2, -2][..], 0));
        assert_eq!(wanted_bases(&delta), [("d1", next.at_ms)]);
        assert_eq!(decode(&delta, bases_of(&base)), Some(sent.clone()));

        assert_eq!(decode(&delta, bases_of(&row(1, 0, Some(121), "Ready"))), None, "another base");
        assert_eq!(decode(&delta, HashMap::new()), None, "no base");
        assert_eq!(encode(&sent, |_| None), None);
    }

    #[test]
    fn oversized_reading_is_not_used_as_a_base_for_delta_encoding() {
        let text = "x".repeat(MAX_BASE_BYTES);
        assert_eq!(encode(&batch([row(1, 1, None, &text), row(1, 2, None, &text)]), |_| None), None);
    }

    proptest! {
        #[test]
        fn delta_encoded_reading_batch_decodes_to_the_original(
            changes in prop::collection::vec((0..3u8, 0..900u64, any::<Option<u64>>(), ".{0,9}", any::<bool>()), 0..20),
        ) {
            let base = row(1, 0, Some(5), "Ready");
            let others = changes.into_iter().map(|(device, hour, total, display, late)| {
                ReadingRow { late, ..row(device, hour, total, &display) }
            });
            let sent = batch(others.chain([row(1, 1, Some(6), "Ready")]));

            let delta = encode(&sent, |row| (row.device == base.device).then(|| base.clone())).unwrap();
            prop_assert_eq!(decode(&delta, bases_of(&base)), Some(sent));
        }

        #[test]
        fn forged_delta_encoded_reading_batch_fails_to_decode(numbers in prop::array::uniform4(prop_oneof![0..80u64, any::<u64>()])) {
            let [skipped, id_shared, patch_at, patch_removes] = numbers;
            let device = "d1".to_owned();
            let entry = DeltaEntry { device, skipped, id_shared, patch_at, patch_removes, ..Default::default() };
            let delta = DeltaBatch { first_seq: u64::MAX, entries: vec![entry], checksum: Bytes::new() };
            prop_assert_eq!(decode(&delta, bases_of(&row(1, 0, None, "Ready"))), None);
        }
    }
}
