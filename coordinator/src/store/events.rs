//! The table of device events, and the numbering of what one log entry creates.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::store::{EventRow, Meta};

use crate::store::retention::trusted_time_ms;
use crate::store::retention_cursor::OldestRows;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError};

/// Events are kept for a quarter of a year, so that a billing period can be investigated.
pub(crate) const EVENT_RETENTION_MS: u64 = 92 * 24 * 3_600_000;

/// Row limit, beyond which the oldest events are dropped early. At about 200 bytes each with the per-device index key,
/// that is 200 MB.
pub(crate) const MAX_EVENTS: u64 = 1_000_000;

/// The number of old events that one log entry may drop, in addition to twice the number that it created.
const PRUNE_BATCH: usize = 8;

/// Numbers the ids and events that one log entry creates.
pub(crate) struct IdAllocator {
    pub(crate) index: u64,
    pub(crate) at_ms: u64,
    ids_issued: u16,
    events: u16,
}

impl IdAllocator {
    pub(crate) fn new(index: u64, at_ms: u64) -> Self {
        IdAllocator { index, at_ms, ids_issued: 0, events: 0 }
    }

    /// The log index and ordinal for the next new id.
    pub(crate) fn next_id(&mut self) -> (u64, u16) {
        self.ids_issued = self.ids_issued.saturating_add(1);
        (self.index, self.ids_issued - 1)
    }

    /// Stores an event, and indexes it by device.
    pub(crate) fn put_event(&mut self, tables: &mut Overlay<'_>, event: &EventRow) {
        let key =
            [&event.at_ms.to_be_bytes()[..], &self.index.to_be_bytes(), &self.events.to_be_bytes()].concat();
        self.events = self.events.saturating_add(1);

        tables.put(Table::Events, &key, event);
        tables.put_bytes(Table::DeviceEvents, &rows::device_event_key(&event.device, &key), Bytes::new());
    }
}

/// Counts the events that a log entry created, and drops a few that are too old or over the limit. Call at
/// the end of the entry.
pub(crate) fn count_and_prune(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &IdAllocator,
) -> Result<(), TableError> {
    meta.events += u64::from(ids.events);

    let horizon = trusted_time_ms(meta, ids.at_ms).saturating_sub(EVENT_RETENTION_MS).to_be_bytes();
    let to: &[u8] = if meta.events > MAX_EVENTS { &[] } else { &horizon };
    let limit = PRUNE_BATCH + 2 * usize::from(ids.events);
    let oldest = OldestRows { table: Table::Events, to, limit, cluster_version: meta.cluster_version };

    oldest.delete_while(tables, |tables, key, stored| {
        if key[..] >= horizon[..] && meta.events <= MAX_EVENTS {
            return Ok(false);
        }

        meta.events = meta.events.saturating_sub(1);
        let event = EventRow::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Events, reason })?;
        tables.delete(Table::Events, key);
        tables.delete(Table::DeviceEvents, &rows::device_event_key(&event.device, key));
        Ok(true)
    })
}
