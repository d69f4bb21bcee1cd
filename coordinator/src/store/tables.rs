//! The replicated tables and their read and write interfaces.
//!
//! The node implements [`TableRead`] with RocksDB. Tests and the simulation use [`MemoryTables`].
//!
//! Invariant: only `state::apply` writes tables. It writes into an [`Overlay`], which the node commits in one
//! batch together with `last_applied`.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use prost::Message;

use crate::store::write_layer::{TableWrites, WriteLayer, merge_range};

/// Identifies a table. The number is its name on disk and never changes. Each variant's comment gives `key: value`.
/// Numbers in keys and values are big-endian, and take 8 bytes unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Singletons: `meta` holds a `store::Meta`, and other keys hold rows such as the timeline.
    Meta = 1,
    /// Node id: `store::Member`.
    Members = 2,
    /// Join token id: `store::TokenRow`.
    Tokens = 3,
    /// API token id: `store::ApiTokenRow`.
    ApiTokens = 4,
    /// Unit id: `store::UnitRow`.
    Units = 5,
    /// Device id: `store::DeviceRow`.
    Devices = 6,
    /// Address key (`address:ZONE/ADDRESS`): the id of the device that is at this address.
    Evidence = 7,
    /// Time of the reading, then its id: `store::ReadingRow`, which may be packed (see `packed_readings`).
    Readings = 8,
    /// Sequence number: `store::OutboxEntry`.
    Outbox = 9,
    /// Node id, then the segment: `store::ReachRow`.
    Reach = 10,
    /// Log index: `store::AuditRow`.
    Audit = 12,
    /// Node id: that node's highest recorded observation number.
    Recorded = 13,
    /// Name of a profile: `store::ScriptRow`.
    Scripts = 14,
    /// `n` and a node id, or `r`, zone, a zero byte and an address: `store::RouterRow`.
    Routers = 20,
    /// Zone, a zero byte and a prefix: `store::SegmentRow`.
    Segments = 21,
    /// Face (see `identity`): `store::FaceRow`.
    Faces = 30,
    /// Evidence, or an address that a device left: `store::KeyRow`.
    Keys = 31,
    /// Log index: `store::DecisionRow`.
    Decisions = 32,
    /// Kind and key of a doubtful case: `store::ReviewRow`.
    Review = 33,
    /// Time, log index, and a 2-byte ordinal within the entry: `store::EventRow`.
    Events = 34,
    /// Unit id or node id: `store::ServiceRow`.
    Service = 35,
    /// The id of the device for which an operator entered overrides: `store::SetDevice`.
    Typed = 36,
    /// The key in [`Table::Reach`] of an owner's path to a unit's segment, a zero byte and the unit's id: empty.
    Granted = 37,
    /// A device's zone and address (see `store::rows::address_index_key`): its id.
    Places = 60,
    /// Device id, a zero byte, `u64::MAX` minus a reading's time, and its id: empty, or 1 if the reading has no total
    /// above 0.
    DeviceReadings = 61,
    /// Device id, a zero byte, and the day in 4 bytes: `store::OutboxDay`.
    OutboxDays = 62,
    /// Id of a job of the Web Admin: `store::JobRow`.
    Jobs = 63,
    /// Device id, a zero byte, and the key of one of its events: empty.
    DeviceEvents = 64,
    /// Period, device id, a zero byte, and `u32::MAX` minus a number in 4 bytes: a base of `packed_readings`.
    ReadingBases = 65,
    /// Singleton: key `rotation` holds a `store::RotationRow`.
    Rotation = 91,
    /// A state prefix (`0` open, `1` cleared, `2` pending), the subject, a zero byte and the rule: `store::AlertRow`.
    Alerts = 100,
    /// Zone, a zero byte, snmpEngineID, and a user's number in 4 bytes: `store::EngineRefusal`.
    Engines = 120,
    /// Log index of a claim (see [`crate::raft::divergence`]): its time in milliseconds.
    Past = 121,
}

impl Table {
    /// Every table, for the storage engine that opens them.
    pub const ALL: [Table; 33] = [
        Table::Meta,
        Table::Members,
        Table::Tokens,
        Table::ApiTokens,
        Table::Units,
        Table::Devices,
        Table::Evidence,
        Table::Readings,
        Table::Outbox,
        Table::Reach,
        Table::Audit,
        Table::Recorded,
        Table::Scripts,
        Table::Routers,
        Table::Segments,
        Table::Faces,
        Table::Keys,
        Table::Decisions,
        Table::Review,
        Table::Events,
        Table::Service,
        Table::Typed,
        Table::Granted,
        Table::Places,
        Table::DeviceReadings,
        Table::OutboxDays,
        Table::Jobs,
        Table::DeviceEvents,
        Table::ReadingBases,
        Table::Rotation,
        Table::Alerts,
        Table::Engines,
        Table::Past,
    ];
}

/// A storage failure or a corrupt row. The node must stop rather than guess.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The disk or the storage engine returned an error.
    #[error("cannot read table {table:?}: {reason}")]
    Store { table: Table, reason: String },
    /// A row that does not decode.
    #[error("table {table:?} holds a damaged row: {reason}")]
    Damaged { table: Table, reason: prost::DecodeError },
}

/// A key with its encoded value.
pub type RawRow = (Bytes, Bytes);

/// A table and a key in it.
pub type RowKey = (Table, Bytes);

/// Read access to the tables. An implementation shows one consistent snapshot.
pub trait TableRead {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError>;

    /// At most `limit` rows from `from` (inclusive) to `to` (exclusive; empty for the end of the table), in key order.
    /// To get more, continue after the last key. Pass a tight `to`: a store skips deleted rows one by one, and would
    /// otherwise skip those beyond the range too. For the same reason, see `retention_cursor` for `from`.
    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError>;

    /// Like [`TableRead::between`], to the end of the table.
    fn range(&self, table: Table, from: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        self.between(table, from, &[], limit)
    }

    /// Like [`TableRead::get`] for many keys, which are sorted and distinct. A store can look them up more
    /// cheaply in one batch.
    fn get_many(&self, keys: &[RowKey]) -> Result<Vec<Option<Bytes>>, TableError> {
        keys.iter().map(|(table, key)| self.get(*table, key)).collect()
    }
}

/// Typed reads on top of [`TableRead`].
pub trait TableReadExt: TableRead {
    /// Decodes the row under a key.
    fn row<M: Message + Default>(&self, table: Table, key: &[u8]) -> Result<Option<M>, TableError> {
        self.get(table, key)?
            .map(|stored| M::decode(stored).map_err(|reason| TableError::Damaged { table, reason }))
            .transpose()
    }

    /// Visits all rows whose keys start with `prefix`, in key order; `visit` returns false to stop.
    fn each<M: Message + Default>(
        &self,
        table: Table,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], M) -> bool,
    ) -> Result<(), TableError> {
        /// Rows fetched at a time: bounds memory at about a megabyte of device rows.
        const PAGE: usize = 512;

        let mut from = prefix.to_vec();
        let to = prefix_end(prefix);
        loop {
            let page = self.between(table, &from, &to, PAGE)?;
            let is_full_page = page.len() == PAGE;
            for (key, stored) in page {
                let row = M::decode(stored).map_err(|reason| TableError::Damaged { table, reason })?;
                if !visit(&key, row) {
                    return Ok(());
                }
                from = key_after(&key);
            }

            if !is_full_page {
                return Ok(());
            }
        }
    }

    /// All rows whose keys start with `prefix`; for tables that are small by nature.
    fn all<M: Message + Default>(&self, table: Table, prefix: &[u8]) -> Result<Vec<M>, TableError> {
        let mut rows = Vec::new();
        self.each(table, prefix, |_, row| {
            rows.push(row);
            true
        })?;
        Ok(rows)
    }
}

impl<T: TableRead + ?Sized> TableReadExt for T {}

/// The smallest key greater than `key`.
pub fn key_after(key: &[u8]) -> Vec<u8> {
    let mut next = key.to_vec();
    next.push(0);
    next
}

/// The smallest key greater than all keys that start with `prefix`. Empty (the end of the table) if there is
/// none.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    end
}

/// Whether a key lies before `to`, the end of a range. An empty `to` stands for the end of the table.
pub(crate) fn is_before(key: &[u8], to: &[u8]) -> bool {
    to.is_empty() || key < to
}

/// Size limit of an overlay's read cache, keys included. A log entry of 500 observations reads about 3 MB.
/// Rows beyond the limit are read from the base again.
const MAX_CACHE_BYTES: usize = 16 << 20;

/// Tables that are nearly always almost empty, and that each new device queries several times. They are
/// cached whole while they have fewer than [`SMALL_TABLE_ROWS`] rows.
const SMALL_TABLES: [Table; 3] = [Table::Decisions, Table::Review, Table::Typed];
const SMALL_TABLE_ROWS: usize = 64;

/// Uncommitted writes on top of a base. Reads see them, and the node commits them as one batch.
pub struct Overlay<'a> {
    base: &'a dyn TableRead,
    writes: BTreeMap<Table, TableWrites>,
    cache: RefCell<ReadCache>,
    /// Devices written since [`Overlay::take_changed_devices`], each with the overlay's previous write.
    /// `None`: the previous row is in the base.
    changed_devices: BTreeMap<Bytes, Option<Option<Bytes>>>,
}

/// Rows read from the base, which does not change under an overlay. Lookups are by key only, so the order of
/// the hash maps cannot affect a result.
#[derive(Default)]
struct ReadCache {
    rows: BTreeMap<Table, HashMap<Bytes, Option<Bytes>>>,
    /// All rows of the [`SMALL_TABLES`] that were read so far; `None` for one that has too many.
    small_tables: BTreeMap<Table, Option<Vec<RawRow>>>,
    bytes: usize,
}

impl ReadCache {
    fn row(&self, table: Table, key: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(&table)?.get(key)
    }

    fn insert(&mut self, table: Table, key: Bytes, row: Option<Bytes>) {
        let bytes = key.len() + row.as_ref().map_or(0, Bytes::len);
        if self.bytes + bytes <= MAX_CACHE_BYTES {
            self.bytes += bytes;
            self.rows.entry(table).or_default().insert(key, row);
        }
    }
}

/// A row's key with its previous value.
pub(crate) type PreviousRow = (Bytes, Option<Bytes>);

impl<'a> Overlay<'a> {
    pub fn new(base: &'a dyn TableRead) -> Self {
        Overlay { base, writes: BTreeMap::new(), cache: RefCell::default(), changed_devices: BTreeMap::new() }
    }

    pub fn put<M: Message>(&mut self, table: Table, key: &[u8], row: &M) {
        self.put_bytes(table, key, row.encode_to_vec().into());
    }

    /// Puts a value that is not a protobuf message.
    pub fn put_bytes(&mut self, table: Table, key: &[u8], value: Bytes) {
        self.write(table, key, Some(value));
    }

    /// Removes a row, if it exists.
    pub fn delete(&mut self, table: Table, key: &[u8]) {
        self.write(table, key, None);
    }

    fn write(&mut self, table: Table, key: &[u8], value: Option<Bytes>) {
        let key = Bytes::copy_from_slice(key);
        let before = self.writes.entry(table).or_default().insert(key.clone(), value);
        if table == Table::Devices {
            self.changed_devices.entry(key).or_insert(before);
        }
    }

    /// Loads rows from the base into the read cache in one batch. Affects speed only.
    pub(crate) fn prefetch(&self, mut keys: Vec<RowKey>) -> Result<(), TableError> {
        {
            let cache = self.cache.borrow();
            keys.retain(|(table, key)| {
                self.written(*table, key).is_none() && cache.row(*table, key).is_none()
            });
        }

        keys.sort_unstable();
        keys.dedup();
        let rows = self.base.get_many(&keys)?;

        let mut cache = self.cache.borrow_mut();
        for ((table, key), row) in keys.into_iter().zip(rows) {
            cache.insert(table, key, row);
        }
        Ok(())
    }

    /// The devices written since the last call, with their previous rows.
    pub(crate) fn take_changed_devices(&mut self) -> Result<Vec<PreviousRow>, TableError> {
        let changed = std::mem::take(&mut self.changed_devices).into_iter();
        changed
            .map(|(key, before)| match before {
                Some(before) => Ok((key, before)),
                None => self.base_row(Table::Devices, &key).map(|before| (key, before)),
            })
            .collect()
    }

    /// The writes, in table and key order. A value of `None` deletes the row.
    pub fn into_writes(self) -> impl Iterator<Item = (Table, Bytes, Option<Bytes>)> {
        let writes_of_table = |(table, rows): (Table, TableWrites)| {
            rows.into_iter().map(move |(key, value)| (table, key, value))
        };
        self.writes.into_iter().flat_map(writes_of_table)
    }

    /// The writes as a layer, which serves reads while the store commits them.
    pub fn into_layer(self) -> WriteLayer {
        let devices = self.cache.into_inner().rows.remove(&Table::Devices).unwrap_or_default();
        WriteLayer { writes: self.writes, devices }
    }

    /// The lowest key under which a row was put, and not deleted again.
    pub(crate) fn first_put_key(&self, table: Table) -> Option<Bytes> {
        let (key, _) = self.writes.get(&table)?.iter().find(|(_, value)| value.is_some())?;
        Some(key.clone())
    }

    fn written(&self, table: Table, key: &[u8]) -> Option<&Option<Bytes>> {
        self.writes.get(&table)?.get(key)
    }

    fn base_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        if let Some(cached) = self.cache.borrow().row(table, key) {
            return Ok(cached.clone());
        }
        if let Some(rows) = self.small_table_rows(table)? {
            let position = rows.binary_search_by(|(other, _)| (**other).cmp(key));
            return Ok(position.ok().map(|n| rows[n].1.clone()));
        }

        let row = self.base.get(table, key)?;
        self.cache.borrow_mut().insert(table, Bytes::copy_from_slice(key), row.clone());
        Ok(row)
    }

    fn base_rows(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<RawRow>, TableError> {
        if let Some(rows) = self.small_table_rows(table)? {
            let first = rows.partition_point(|(key, _)| **key < *from);
            let rows = rows.iter().skip(first).take_while(|(key, _)| is_before(key, to));
            return Ok(rows.take(limit).cloned().collect());
        }
        self.base.between(table, from, to, limit)
    }

    /// All rows of one of the [`SMALL_TABLES`], which are cached at the first call. `None` for another table, and for
    /// one that has too many rows.
    fn small_table_rows(&self, table: Table) -> Result<Option<Ref<'_, Vec<RawRow>>>, TableError> {
        if !SMALL_TABLES.contains(&table) {
            return Ok(None);
        }

        if !self.cache.borrow().small_tables.contains_key(&table) {
            let rows = self.base.range(table, &[], SMALL_TABLE_ROWS)?;
            let all_rows = (rows.len() < SMALL_TABLE_ROWS).then_some(rows);
            self.cache.borrow_mut().small_tables.insert(table, all_rows);
        }

        Ok(Ref::filter_map(self.cache.borrow(), |cache| cache.small_tables.get(&table)?.as_ref()).ok())
    }

    /// The number of rows that were written or deleted.
    pub fn len(&self) -> usize {
        self.writes.values().map(BTreeMap::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

impl TableRead for Overlay<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        match self.written(table, key) {
            Some(written) => Ok(written.clone()),
            None => self.base_row(table, key),
        }
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let Some(written) = self.writes.get(&table) else {
            return self.base_rows(table, from, to, limit);
        };
        merge_range(written, from, to, limit, |from| self.base_rows(table, from, to, limit))
    }
}

/// Tables in memory, for tests and simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryTables(BTreeMap<(Table, Bytes), Bytes>);

impl MemoryTables {
    /// Runs `write` on an overlay, commits its writes, and returns its result.
    pub fn change<T>(&mut self, write: impl FnOnce(&mut Overlay<'_>) -> T) -> T {
        let mut overlay = Overlay::new(self);
        let result = write(&mut overlay);
        let writes: Vec<_> = overlay.into_writes().collect();
        self.commit(writes.into_iter());
        result
    }

    pub fn commit(&mut self, writes: impl Iterator<Item = (Table, Bytes, Option<Bytes>)>) {
        for (table, key, value) in writes {
            match value {
                Some(value) => self.0.insert((table, key), value),
                None => self.0.remove(&(table, key)),
            };
        }
    }
}

impl TableRead for MemoryTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        Ok(self.0.get(&(table, Bytes::copy_from_slice(key))).cloned())
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let start = (table, Bytes::copy_from_slice(from));
        let rows =
            self.0.range(start..).take_while(|((other, key), _)| *other == table && is_before(key, to));
        Ok(rows.take(limit).map(|((_, key), value)| (key.clone(), value.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn prefix_end_is_the_first_key_after_all_keys_with_the_prefix() {
        for (prefix, end) in [(&b"ab"[..], &b"ac"[..]), (b"a\xff\xff", b"b"), (b"\xff", b""), (b"", b"")] {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }

    fn writes() -> impl Strategy<Value = Vec<(u8, Option<u8>)>> {
        proptest::collection::vec((any::<u8>(), any::<Option<u8>>()), 0..40)
    }

    proptest! {
        #[test]
        fn table_overlay_range_reads_are_the_same_before_and_after_its_commit(
            base in writes(), over in writes(), from in any::<u8>(), to in any::<Option<u8>>(), limit in 1usize..20,
        ) {
            let batch = |writes: &[(u8, Option<u8>)]| {
                writes
                    .iter()
                    .map(|(key, value)| (Table::Units, Bytes::from(vec![*key]), value.map(|v| Bytes::from(vec![v]))))
                    .collect::<Vec<_>>()
            };

            let mut tables = MemoryTables::default();
            tables.commit(batch(&base).into_iter());
            let mut overlay = Overlay::new(&tables);
            for (table, key, value) in batch(&over) {
                match value {
                    Some(value) => overlay.put_bytes(table, &key, value),
                    None => overlay.delete(table, &key),
                }
            }

            let to: Vec<u8> = to.into_iter().collect();
            let seen = overlay.between(Table::Units, &[from], &to, limit).unwrap();

            let mut committed = tables.clone();
            committed.commit(overlay.into_writes());
            prop_assert_eq!(&seen, &committed.between(Table::Units, &[from], &to, limit).unwrap());
            prop_assert!(seen.iter().all(|(key, _)| is_before(key, &to)));
        }
    }
}
