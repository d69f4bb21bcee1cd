//! Replay of the history for a Web Admin that has lost readings which it had confirmed.
//!
//! Readings are sent in order of time, and before any outbox entry, so the Web Admin counts them as it did the first
//! time. The site writes nothing: the Web Admin remembers how far a replay has come.
//!
//! Invariant: a replay has only readings that were queued for this Web Admin, and that `hide` does not cover now.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::store::{DeviceRow, OutboxEntry};
use quire_proto::upstream::{HistoryPage, Replay};

use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _, key_after};
use crate::store::{packed_readings, rows};
use crate::upstream::window::MAX_BATCH_BYTES;
use crate::upstream::{outbox, resume};

/// Rows that one page examines.
const PAGE_ROWS: usize = 1_000;

/// The position of one replay in the history.
#[derive(Clone, Debug)]
pub struct HistoryReplay {
    /// Only readings whose outbox number is above this one are sent.
    after: u64,
    next_key: Vec<u8>,
}

impl HistoryReplay {
    /// Starts at the position that the Web Admin requests.
    pub fn new(request: &Replay) -> Self {
        HistoryReplay { after: request.after, next_key: rows::reading_key(request.from_ms, "") }
    }

    /// The next page, not masked yet. It may be empty without being the last.
    pub fn next_page(&mut self, tables: &impl TableRead) -> Result<HistoryPage, TableError> {
        let meta = rows::meta(tables)?;
        let after = self.after.max(resume::row(tables)?.enrolled_after.unwrap_or(0));
        let stored = tables.range(Table::Readings, &self.next_key, PAGE_ROWS)?;

        let is_last_page = stored.len() < PAGE_ROWS;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (key, row) in stored {
            if bytes >= MAX_BATCH_BYTES {
                return Ok(HistoryPage { entries, last: false });
            }
            self.next_key = key_after(&key);
            let row = packed_readings::unpack(tables, &key, row)?;

            let seq = row.outbox_seq;
            let was_delivered = seq > after && seq <= meta.outbox_acked;
            if !was_delivered || rows::is_hidden_address(&meta, &row.address) {
                continue;
            }
            let device: Option<DeviceRow> = tables.row(Table::Devices, row.device.as_bytes())?;
            if device.as_ref().is_some_and(|device| rows::is_hidden(&meta, device)) {
                continue;
            }

            let DeviceRow { zone, first_seen_ms, .. } = device.unwrap_or_default();
            let row = Some(outbox::strip_history_fields(row));
            let entry =
                OutboxEntry { seq, row, zone, first_seen_ms, ..OutboxEntry::default() }.encode_to_vec();
            bytes += entry.len();
            entries.push(Bytes::from(entry));
        }
        Ok(HistoryPage { entries, last: is_last_page })
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::ReadingRow;
    use quire_proto::store::{Enroll, Meta};

    use super::*;
    use crate::store::tables::MemoryTables;
    use crate::version::VERSION_10;

    #[test]
    fn replay_sends_only_visible_readings_that_this_web_admin_had_confirmed() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            let hide = vec!["10.0.0.9/32".to_owned()];
            let meta = Meta { cluster_version: VERSION_10, outbox_acked: 10, hide, ..Meta::default() };
            resume::handle_enroll(tables, &meta, &Enroll::default()).unwrap();
            rows::put_meta(tables, &Meta { outbox_acked: 2_400, ..meta });
            for at_ms in 1..=2_500 {
                // 20 was hidden when it was read, and 21 is hidden now.
                let outbox_seq = if at_ms == 20 { 0 } else { at_ms };
                let address = if at_ms == 21 { "10.0.0.9:161" } else { "10.0.0.1:161" }.to_owned();
                let reading = vec![0; 700].into();
                let row = ReadingRow { at_ms, outbox_seq, address, reading, ..ReadingRow::default() };
                tables.put(Table::Readings, &rows::reading_key(at_ms, "r"), &row);
            }
        });

        for (after, from_ms, first) in [(0, 0, 11), (1_500, 0, 1_501), (0, 700, 700)] {
            let mut replay = HistoryReplay::new(&Replay { after, from_ms });
            let pages: Vec<_> = (0..5).map(|_| replay.next_page(&tables).unwrap()).collect();
            let last = pages.iter().position(|page| page.last).unwrap();

            for page in &pages {
                assert!(page.entries.iter().rev().skip(1).map(Bytes::len).sum::<usize>() < MAX_BATCH_BYTES);
            }

            let entries = pages[..=last].iter().flat_map(|page| page.entries.clone());
            let sent: Vec<u64> = entries.map(|entry| OutboxEntry::decode(entry).unwrap().seq).collect();
            assert_eq!(sent, (first..=2_400).filter(|seq| ![20, 21].contains(seq)).collect::<Vec<_>>());
        }
    }
}
