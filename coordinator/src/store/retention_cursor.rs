//! Stored cursors at the first rows of the tables that lose their oldest rows.
//!
//! A store keeps a tombstone for each deleted row, often for weeks, and a scan skips them one by one. Scans of these tables
//! therefore begin at the cursor, and a log entry that finds no row due scans nothing. Cursors exist from cluster version 14 on.
//!
//! Invariant: between two log entries, no row sorts before its table's cursor.

use bytes::Bytes;

use super::tables::{Overlay, Table, TableError, TableRead, is_before, key_after};
use crate::version::VERSION_14;

/// The tables that have a cursor. Their keys begin with a time.
const TABLES: [Table; 3] = [Table::Readings, Table::Events, Table::ReadingBases];

/// The cursor of a table without rows. It sorts after every time.
const END: Bytes = Bytes::from_static(&[u8::MAX]);

/// The key of a table's cursor in [`Table::Meta`].
fn cursor_key(table: Table) -> Vec<u8> {
    [b"first-row/", &[table as u8][..]].concat()
}

/// A table's cursor; empty if it has none.
fn cursor(tables: &(impl TableRead + ?Sized), table: Table) -> Result<Bytes, TableError> {
    if !TABLES.contains(&table) {
        return Ok(Bytes::new());
    }
    Ok(tables.get(Table::Meta, &cursor_key(table))?.unwrap_or_default())
}

/// The key at which to begin a scan of any table's rows from `from` on.
pub fn scan_start(
    tables: &(impl TableRead + ?Sized),
    table: Table,
    from: &[u8],
) -> Result<Bytes, TableError> {
    let cursor = cursor(tables, table)?;
    Ok(if cursor[..] >= *from { cursor } else { Bytes::copy_from_slice(from) })
}

/// Lowers the cursors to the rows that were inserted before them, such as late readings. Call at the end of each entry.
pub(crate) fn update(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    TABLES.into_iter().try_for_each(|table| lower(tables, table))
}

fn lower(tables: &mut Overlay<'_>, table: Table) -> Result<(), TableError> {
    if let Some(first) = tables.first_put_key(table)
        && first < cursor(tables, table)?
    {
        tables.put_bytes(Table::Meta, &cursor_key(table), first);
    }
    Ok(())
}

/// The oldest rows of a table that one log entry may drop.
pub(crate) struct OldestRows<'a> {
    pub(crate) table: Table,
    /// The end of the range, as in [`TableRead::between`].
    pub(crate) to: &'a [u8],
    pub(crate) limit: usize,
    pub(crate) cluster_version: u32,
}

impl OldestRows<'_> {
    /// Passes each row to `try_delete`, oldest first, until it keeps one and returns false. Then moves the cursor to the
    /// first row that is left.
    pub(crate) fn delete_while(
        &self,
        tables: &mut Overlay<'_>,
        mut try_delete: impl FnMut(&mut Overlay<'_>, &Bytes, Bytes) -> Result<bool, TableError>,
    ) -> Result<(), TableError> {
        lower(tables, self.table)?;
        let before = cursor(tables, self.table)?;
        if !is_before(&before, self.to) {
            return Ok(());
        }

        let mut rest_from = before.to_vec();
        for (key, stored) in tables.between(self.table, &before, self.to, self.limit)? {
            if !try_delete(tables, &key, stored)? {
                break;
            }
            rest_from = key_after(&key);
        }

        if self.cluster_version >= VERSION_14 {
            let first = tables.range(self.table, &rest_from, 1)?.pop().map_or(END, |(key, _)| key);
            if first != before {
                tables.put_bytes(Table::Meta, &cursor_key(self.table), first);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::tables::MemoryTables;
    use crate::version::VERSION_13;

    proptest! {
           /// Each step inserts a row, which may be older than deleted ones, or deletes some rows before a key.
           #[test]
           fn retention_cursor_hides_no_row_and_changes_no_deletion(
               steps in proptest::collection::vec((any::<bool>(), 0u8..30, 1usize..4, 0u8..30), 1..60),
           ) {
               let table = Table::Events;
               let mut with_cursor = MemoryTables::default();
               let mut without = MemoryTables::default();

               for (is_insert, key, limit, kept) in steps {
                   for (tables, cluster_version) in [(&mut with_cursor, VERSION_14), (&mut without, VERSION_13)] {
                       let changed = tables.change(|tables| {
                           if is_insert {
                               tables.put_bytes(table, &[key], Bytes::new());
    return update(tables);
                           }
                           OldestRows { table, to: &[key], limit, cluster_version }.delete_while(tables, |tables, key, _| {
                               let must_go = key[0] != kept;
                               if must_go {
                                   tables.delete(table, key);
                               }
                               Ok(must_go)
                           })
                       });
                       changed.unwrap();
                   }

                   let from = scan_start(&with_cursor, table, &[]).unwrap();
                   prop_assert_eq!(with_cursor.range(table, &from, 99).unwrap(), without.range(table, &[], 99).unwrap());
               }

               prop_assert!(without.range(Table::Meta, &[], 9).unwrap().is_empty(), "as release 0.6.0 applies it");
           }
       }
}
