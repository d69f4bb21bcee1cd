//! Pending writes, layered over a store that may not have them yet.
//!
//! Reads through the layer behave as if the writes were committed. The store may commit them during such
//! reads: a row that is in both places has the same value.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use bytes::Bytes;

use crate::store::tables::{RawRow, RowKey, Table, TableError, TableRead, is_before, key_after};

/// The writes to one table, by key. `None` is a deletion.
pub(crate) type TableWrites = BTreeMap<Bytes, Option<Bytes>>;

/// The writes of one overlay.
#[derive(Debug, Default)]
pub struct WriteLayer {
    pub(crate) writes: BTreeMap<Table, TableWrites>,
    /// The device rows that the overlay read from its base, as they were before these writes.
    pub(crate) devices: HashMap<Bytes, Option<Bytes>>,
}

impl WriteLayer {
    /// The writes, in table and key order. A value of `None` deletes the row.
    pub fn rows(&self) -> impl Iterator<Item = (Table, &Bytes, Option<&Bytes>)> {
        self.writes
            .iter()
            .flat_map(|(table, rows)| rows.iter().map(move |(key, value)| (*table, key, value.as_ref())))
    }

    /// The row as the base has it, if it is cached. Only for devices, whose rows are large and change little.
    pub fn previous_row(&self, table: Table, key: &[u8]) -> Option<&Bytes> {
        if table == Table::Devices { self.devices.get(key)?.as_ref() } else { None }
    }

    /// A view of these writes on top of a base, which may or may not have them already.
    pub fn over<'a>(&'a self, base: &'a dyn TableRead) -> LayeredTables<'a> {
        LayeredTables { layer: self, base }
    }

    fn row(&self, table: Table, key: &[u8]) -> Option<&Option<Bytes>> {
        self.writes.get(&table)?.get(key)
    }
}

/// A [`WriteLayer`] over a base.
pub struct LayeredTables<'a> {
    layer: &'a WriteLayer,
    base: &'a dyn TableRead,
}

impl TableRead for LayeredTables<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        match self.layer.row(table, key) {
            Some(written) => Ok(written.clone()),
            None => self.base.get(table, key),
        }
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        let base = |from: &[u8]| self.base.between(table, from, to, limit);
        match self.layer.writes.get(&table) {
            Some(written) => merge_range(written, from, to, limit, base),
            None => base(from),
        }
    }

    fn get_many(&self, keys: &[RowKey]) -> Result<Vec<Option<Bytes>>, TableError> {
        let written: Vec<_> = keys.iter().map(|(table, key)| self.layer.row(*table, key)).collect();

        let unwritten = keys.iter().zip(&written).filter(|(_, written)| written.is_none());
        let base_keys: Vec<RowKey> = unwritten.map(|(key, _)| key.clone()).collect();
        let mut base_rows = self.base.get_many(&base_keys)?.into_iter();

        let rows = written.into_iter().map(|written| match written {
            Some(value) => value.clone(),
            None => base_rows.next().flatten(),
        });
        Ok(rows.collect())
    }
}

/// At most `limit` rows from `from` to `to`, with `written` applied over the base. `base` returns at most
/// `limit` rows from a given key on.
pub(crate) fn merge_range(
    written: &TableWrites,
    from: &[u8],
    to: &[u8],
    limit: usize,
    base: impl Fn(&[u8]) -> Result<Vec<RawRow>, TableError>,
) -> Result<Vec<RawRow>, TableError> {
    let written = written.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
    let mut written = written.take_while(|(key, _)| is_before(key, to)).peekable();
    let mut rows = Vec::new();
    let mut from = from.to_vec();

    loop {
        let page = base(&from)?;
        let exhausted = page.len() < limit;
        for (key, value) in page {
            from = key_after(&key);

            // Written rows that sort before this row of the base.
            while let Some((earlier, value)) = written.next_if(|(written_key, _)| **written_key < key) {
                rows.extend(value.clone().map(|value| (earlier.clone(), value)));
            }
            // This row, unless a write replaces or deletes it.
            match written.next_if(|(written_key, _)| **written_key == key) {
                Some((_, replacement)) => rows.extend(replacement.clone().map(|value| (key, value))),
                None => rows.push((key, value)),
            }

            if rows.len() >= limit {
                rows.truncate(limit);
                return Ok(rows);
            }
        }

        if exhausted {
            break;
        }
    }

    // Written rows that sort after the last row of the base.
    rows.extend(written.filter_map(|(key, value)| value.clone().map(|value| (key.clone(), value))));
    rows.truncate(limit);
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::{MemoryTables, Overlay};
    use proptest::prelude::*;

    /// Whether it goes to the small table, its key, and its value. `None` deletes.
    type Write = (bool, u8, Option<u8>);

    fn writes() -> impl Strategy<Value = Vec<Write>> {
        proptest::collection::vec((any::<bool>(), 0u8..40, any::<Option<u8>>()), 0..40)
    }

    /// A table that overlays cache whole, or one that they read in pages.
    fn table(small: bool) -> Table {
        if small { Table::Review } else { Table::Units }
    }

    fn write(overlay: &mut Overlay<'_>, writes: &[Write]) {
        for (small, key, value) in writes {
            match value {
                Some(value) => overlay.put_bytes(table(*small), &[*key], Bytes::from(vec![*value])),
                None => overlay.delete(table(*small), &[*key]),
            }
        }
    }

    fn committed(base: &MemoryTables, writes: &[Write]) -> MemoryTables {
        let mut overlay = Overlay::new(base);
        write(&mut overlay, writes);
        let mut tables = base.clone();
        tables.commit(overlay.into_writes());
        tables
    }

    proptest! {
        /// Reads through a layer equal those of tables that have its writes, whether or not the base has them already.
        /// So do the reads of an overlay on top of that, with or without a prefetch.
        #[test]
        fn reads_through_a_write_layer_equal_those_after_its_commit(
            (base, layer_writes, overlay_writes) in (writes(), writes(), writes()),
            base_has_layer in any::<bool>(),
            (from, limit) in (0u8..40, 1usize..20),
        ) {
            let base = committed(&MemoryTables::default(), &base);
            let after = committed(&base, &layer_writes);
            let mut overlay = Overlay::new(&base);
            write(&mut overlay, &layer_writes);
            let layer = overlay.into_layer();
            let layered = layer.over(if base_has_layer { &after } else { &base });

            let keys: Vec<RowKey> = [Table::Units, Table::Review]
                .into_iter()
                .flat_map(|table| (0u8..40).map(move |key| (table, Bytes::from(vec![key]))))
                .collect();
            prop_assert_eq!(layered.get_many(&keys).unwrap(), after.get_many(&keys).unwrap());

            let expected = committed(&after, &overlay_writes);
            for prefetches in [false, true] {
                let mut overlay = Overlay::new(&layered);
                if prefetches {
                    overlay.prefetch(keys.clone()).unwrap();
                }
                write(&mut overlay, &overlay_writes);

                for small in [false, true] {
                    let rows = |tables: &dyn TableRead| tables.range(table(small), &[from], limit).unwrap();
                    prop_assert_eq!(rows(&overlay), rows(&expected));
                }
                prop_assert_eq!(overlay.get_many(&keys).unwrap(), expected.get_many(&keys).unwrap());

                let mut tables = after.clone();
                tables.commit(overlay.into_writes());
                prop_assert_eq!(&tables, &expected);
            }
        }
    }
}
