//! This node's [`UnitTotals`], which catch up with the change feed whenever they are used.

use std::sync::Arc;

use parking_lot::Mutex;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::UnitRow;

use super::{ChangeSet, ChangeSubscriber, Cluster};

/// Empty until the first use, and after an error.
#[derive(Default)]
pub(super) struct UnitTotalsCache(Mutex<Option<(ChangeSubscriber, CurrentTotals)>>);

struct CurrentTotals {
    settings: Option<Arc<Settings>>,
    totals: UnitTotals,
    networks_version: u64,
}

impl CurrentTotals {
    fn empty() -> CurrentTotals {
        CurrentTotals {
            settings: None,
            totals: UnitTotals::new(&Settings::default().discovery, &[]),
            networks_version: 0,
        }
    }

    /// Reads the units that have changed, or all of them if new settings change the totals.
    fn update(
        &mut self,
        tables: &impl TableRead,
        changes: &ChangeSet,
        settings: Option<Arc<Settings>>,
    ) -> Result<(), TableError> {
        let has_new_settings = settings.as_ref().map(Arc::as_ptr) != self.settings.as_ref().map(Arc::as_ptr);
        self.networks_version += u64::from(changes.everything || has_new_settings);
        self.settings.clone_from(&settings);

        let settings = settings.unwrap_or_default();
        let has_zone_rules = settings.discovery.rules.zone_names().next().is_some();
        let members = if has_zone_rules { rows::members(tables)? } else { Vec::new() };
        let is_outdated = has_new_settings && !self.totals.is_valid_for(&settings.discovery);
        if changes.everything || is_outdated || !self.totals.is_valid_with(&members) {
            self.totals = UnitTotals::new(&settings.discovery, &[]).with_members(&members);
            return tables.each(Table::Units, &[], |key, row: UnitRow| {
                self.totals.set(key, Some(&row));
                true
            });
        }

        for (_, key) in changes.rows.iter().filter(|(table, _)| *table == Table::Units) {
            let row: Option<UnitRow> = tables.row(Table::Units, key)?;
            let affects_networks = self.totals.set(key, row.as_ref());
            self.networks_version += u64::from(affects_networks);
        }
        Ok(())
    }
}

impl Cluster {
    /// Calls `reader` with the totals of all units. This may read every unit, so it must not run beside Raft.
    pub fn with_unit_totals<T>(&self, reader: impl FnOnce(&UnitTotals) -> T) -> Result<T, TableError> {
        self.with_current_totals(|current| reader(&current.totals))
    }

    /// A number that changes whenever the searched networks or their failures may have. Take the view after this call.
    pub fn networks_version(&self) -> Result<u64, TableError> {
        self.with_current_totals(|current| current.networks_version)
    }

    fn with_current_totals<T>(&self, reader: impl FnOnce(&CurrentTotals) -> T) -> Result<T, TableError> {
        let settings = self.settings().ok().flatten();
        let mut cached = self.unit_totals.0.lock();
        let (mut subscriber, mut current) =
            cached.take().unwrap_or_else(|| (self.changes(), CurrentTotals::empty()));

        let changes = subscriber.take();
        current.update(&self.view(), &changes, settings)?;

        let result = reader(&current);
        *cached = Some((subscriber, current));
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use quire_coordinator::store::tables::{MemoryTables, RawRow};
    use quire_proto::id::NodeId;

    use super::*;

    struct CountingTables {
        tables: MemoryTables,
        rows_read: Cell<usize>,
    }

    impl TableRead for CountingTables {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
            self.rows_read.update(|count| count + 1);
            self.tables.get(table, key)
        }

        fn between(
            &self,
            table: Table,
            from: &[u8],
            to: &[u8],
            limit: usize,
        ) -> Result<Vec<RawRow>, TableError> {
            let rows = self.tables.between(table, from, to, limit)?;
            self.rows_read.update(|count| count + rows.len());
            Ok(rows)
        }
    }

    #[test]
    fn unit_totals_read_only_the_changed_row_with_50_and_5000_units() {
        for count in [50, 5_000] {
            let mut tables = MemoryTables::default();
            for number in 0..count {
                tables.change(|tables| {
                    tables.put(Table::Units, number.to_string().as_bytes(), &UnitRow::default())
                });
            }
            let mut current = CurrentTotals::empty();
            current.update(&tables, &ChangeSet { everything: true, rows: Vec::new() }, None).unwrap();

            tables
                .change(|tables| tables.put(Table::Units, b"7", &UnitRow { node: 2, ..UnitRow::default() }));
            let tables = CountingTables { tables, rows_read: Cell::new(0) };
            let changes = ChangeSet { everything: false, rows: vec![(Table::Units, "7".into())] };
            // Other settings with the same schedule need no scan either.
            current.update(&tables, &changes, Some(Arc::default())).unwrap();

            assert_eq!(tables.rows_read.get(), 1);
            assert_eq!((current.totals.count(), current.totals.of_node(NodeId(2)).units), (count, 1));
        }
    }
}
