//! The loop's incremental synchronisation with the committed settings, plan and devices.
//!
//! The collector reads only the rows that changed. It reloads everything only at startup, after a snapshot,
//! or when too much changed at once. When the node gains units, their devices are looked up by address.
//!
//! Invariant: the owner of the unit that contains a device's address reads the device, unless the grant names another
//! reader. The device's row names the unit of its last reading, which the planner may have cut differently since.
//!
//! Invariant: an excluded address is not contacted, even for a known device or by a task under way. New
//! exclusions go to the SNMP engine first, which refuses at the moment of sending.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Instant;

use quire_cluster::{ChangeSet, SettingsError, clock};
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::network::{self, block};
use quire_coordinator::planner::unit_index::UnitIndex;
use quire_coordinator::schedule::scheduler::OwnedUnit;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_coordinator::version::VERSION_18;
use quire_proto::id::{DeviceId, UnitId};
use quire_proto::store::{DeviceRow, Meta, UnitRow};

use super::Collector;
use super::host::HostTables;
use super::shared::devices::{candidate_devices, units_with_devices};
use super::shared::readers::OtherReaders;

/// The units whose rows changed since the last sync.
#[derive(Default)]
struct UnitChanges {
    /// Units that this node has begun to work on.
    gained: Vec<OwnedUnit>,
    /// Units that it no longer works on.
    lost: Vec<UnitId>,
    /// Units that it keeps working on.
    updated: Vec<OwnedUnit>,
    /// Units of any node that are no longer in the plan.
    dropped: Vec<UnitId>,
    /// Units of any node in which single printers have changed their reader.
    with_new_readers: Vec<UnitId>,
}

impl Collector {
    /// Processes what was applied since the last call.
    pub(super) fn sync(&mut self) -> anyhow::Result<()> {
        let changes = self.changes.take();
        self.sync_changes(changes)
    }

    /// Reloads all units and devices.
    pub(super) fn sync_all(&mut self) -> anyhow::Result<()> {
        let changes = ChangeSet { everything: true, ..self.changes.take() };
        self.sync_changes(changes)
    }

    fn sync_changes(&mut self, changes: ChangeSet) -> anyhow::Result<()> {
        self.synced_at = clock::monotonic();
        let tables = self.work.host.view();
        let meta = rows::meta(&tables)?;
        let version_before = std::mem::replace(&mut self.work.cluster_version, meta.cluster_version);
        if version_before < VERSION_18 && meta.cluster_version >= VERSION_18 {
            // The same settings now give further credentials, so they are loaded again.
            self.settings_index = 0;
        }

        let has_new_settings =
            meta.settings_index != self.settings_index && self.sync_settings(&tables, &meta);
        self.sync_scope(&tables, &meta)?;

        let me = self.work.host.me();
        let members = rows::members(&tables)?;
        let peers: BTreeSet<u64> = members
            .iter()
            .filter(|member| member.zone == me.zone && member.id != me.id.0)
            .map(|member| member.id)
            .collect();
        self.rate.follow(&self.work.context, &members, &meta);
        self.update_rate();

        self.sync_units(&tables, &changes, &peers)?;
        self.searcher.follow_plan(&mut self.work, &tables, &meta)?;

        if has_new_settings || changes.everything {
            self.probes.restart();
            // Exclusions may have been added or removed.
            self.sync_all_devices(&tables)
        } else {
            self.sync_changed_devices(&tables, &changes)
        }
    }

    /// Reloads where the site's credentials may be offered. It must run before any new unit is taken.
    fn sync_scope(&mut self, tables: &HostTables, meta: &Meta) -> Result<(), TableError> {
        let indices = [self.settings_index, meta.explored_index, meta.plan_epoch];
        if std::mem::replace(&mut self.scope_read_at, indices) != indices {
            self.work.context.scope = Arc::new(CredentialScope::read(
                tables,
                &self.work.context.settings,
                &self.work.host.me().zone,
            )?);
        }
        Ok(())
    }

    /// Loads new settings. Those that this version cannot read, because a later one applied them, must not
    /// stop the node, or they would stop every node. The previous settings then stay in force; without any,
    /// no task starts. Returns false if the next sync should retry.
    fn sync_settings(&mut self, tables: &HostTables, meta: &Meta) -> bool {
        let settings = self.work.host.settings_of(tables, meta);
        if settings.as_ref().is_err_and(SettingsError::is_transient) {
            return false;
        }

        self.settings_index = meta.settings_index;
        self.work.context.settings_index = rows::query_settings_index(meta);
        match settings {
            Ok(Some(settings)) => self.apply_settings(settings, meta),
            Ok(None) => {}
            Err(error) => {
                let effect = if self.work.context.has_settings {
                    "the previous settings stay in effect"
                } else {
                    "nothing is swept or read"
                };
                tracing::error!(%error, "the settings cannot be read: {effect}");
            }
        }
        true
    }

    fn apply_settings(&mut self, settings: Arc<Settings>, meta: &Meta) {
        // Exclusions come first, so that no task under way sends another packet there.
        self.work.context.snmp.exclude(settings.discovery.exclude.clone());
        self.reader.apply_exclusions(&self.work, &settings.discovery.exclude);
        self.searcher.interrupt();

        self.work.apply_settings(settings, meta);
        self.searcher.handle_new_settings(&self.work);
    }

    /// Updates the node's own units. Devices come and go with their units. `peers` are the zone's other nodes.
    fn sync_units(
        &mut self,
        tables: &HostTables,
        changes: &ChangeSet,
        peers: &BTreeSet<u64>,
    ) -> anyhow::Result<()> {
        let now = clock::monotonic();
        if changes.everything {
            let before: BTreeSet<UnitId> = self.work.units.keys().cloned().collect();
            self.reload_units(tables, peers, now)?;
            self.update_changed_units(tables, changes, peers, now)?;
            self.reindex_units(&before);
            // The caller syncs all devices.
            return Ok(());
        }

        let UnitChanges { gained, lost, updated, dropped, with_new_readers } =
            self.update_changed_units(tables, changes, peers, now)?;
        for own in &gained {
            self.work.scheduler.add_unit(own);
            self.work.unit_index.insert(&own.unit);
            self.searcher.handle_gained_units();
        }
        updated.iter().for_each(|own| self.work.scheduler.set_unit(own));
        if !lost.is_empty() {
            self.work.scheduler.remove_units(&lost);
            lost.iter().for_each(|unit| self.work.unit_index.remove(unit));
            self.forget_foreign_addresses();
        }

        // An IPv6 unit that is too large to sweep can contain other units, and gets their devices back when they
        // are dropped. When its own row changes, the operator may have refused a part of it.
        let dropped_ipv6 =
            dropped.iter().filter(|id| id.prefix().is_some_and(|prefix| prefix.addr().is_ipv6()));
        let updated_large = updated
            .iter()
            .map(|own| &own.unit)
            .filter(|id| id.prefix().is_some_and(network::is_neighbours_only));

        let units = gained
            .iter()
            .map(|own| &own.unit)
            .chain(dropped_ipv6)
            .chain(updated_large)
            .chain(&with_new_readers);
        for unit in &units_with_devices(tables, units)? {
            self.sync_unit_devices(tables, unit)?;
        }
        Ok(())
    }

    /// Rebuilds `units` from all rows of the table.
    fn reload_units(
        &mut self,
        tables: &HostTables,
        peers: &BTreeSet<u64>,
        now: Instant,
    ) -> Result<(), TableError> {
        let me = self.work.host.me().id.0;
        self.work.units.clear();
        self.work.readers = OtherReaders::default();
        self.handover.clear_outgoing();
        self.safeguards.forget_units();
        let mut blocks: BTreeMap<UnitId, Option<UnitRow>> =
            self.searcher.own_blocks().map(|id| (id.clone(), None)).collect();

        tables.each::<UnitRow>(Table::Units, &[], |_, row| {
            let Ok(id) = row.unit.parse::<UnitId>() else { return true };
            if peers.contains(&row.node) {
                self.work.scheduler.set_foreign_unit(&id, Some(&row), clock::now());
            }

            self.searcher.learn_from(&self.work, &row);
            self.safeguards.follow_unit(&id, Some(&row));
            self.work.readers.follow_unit(&id, Some(&row), &self.work.stand_in);

            let is_ours = self.handover.is_ours(me, &id, &row, now);
            if row.block.is_some() {
                blocks.insert(id, is_ours.then_some(row));
            } else if is_ours {
                self.work.units.insert(id, row);
            } else if self.work.stand_in.units.contains(&id) {
                // A stand-in works under no grant.
                self.work.units.insert(id, UnitRow { epoch: 0, ..row });
            }
            true
        })?;

        for (id, row) in blocks {
            self.searcher.follow_block(&mut self.work, &id, row.as_ref());
        }
        Ok(())
    }

    /// Updates `units` from the rows that changed, and from those whose handover has timed out.
    fn update_changed_units(
        &mut self,
        tables: &HostTables,
        changes: &ChangeSet,
        peers: &BTreeSet<u64>,
        now: Instant,
    ) -> Result<UnitChanges, TableError> {
        let me = self.work.host.me().id.0;
        let overdue = self.handover.overdue(now);
        let changed_rows = changes.rows.iter().filter(|(table, _)| *table == Table::Units);
        let changed =
            changed_rows.filter_map(|(_, key)| std::str::from_utf8(key).ok()?.parse::<UnitId>().ok());

        let mut units = UnitChanges::default();
        for id in changed.chain(overdue) {
            let row = tables.row::<UnitRow>(Table::Units, id.as_str().as_bytes())?;
            let foreign = row.as_ref().filter(|row| peers.contains(&row.node));
            self.work.scheduler.set_foreign_unit(&id, foreign, clock::now());
            if row.is_none() {
                self.handover.forget(&id);
                units.dropped.push(id.clone());
            }

            self.searcher.handle_changed_unit(&id);
            self.safeguards.follow_unit(&id, row.as_ref());
            if let Some(row) = &row {
                self.searcher.learn_from(&self.work, row);
                self.probes.prober.handle_unit(row, self.work.host.me().id, clock::monotonic_millis());
            }
            if self.work.readers.follow_unit(&id, row.as_ref(), &self.work.stand_in) {
                units.with_new_readers.push(id.clone());
            }

            match row.filter(|row| self.handover.is_ours(me, &id, row, now)) {
                row if id.prefix().is_some_and(block::is_block) => {
                    self.searcher.follow_block(&mut self.work, &id, row.as_ref())
                }
                Some(row) => {
                    let own = OwnedUnit::of(&id, &row);
                    match self.work.units.insert(id, row) {
                        Some(_) => units.updated.push(own),
                        None => units.gained.push(own),
                    }
                }
                None => units.lost.extend(self.work.units.remove(&id).map(|_| id)),
            }
        }
        Ok(units)
    }

    /// Gives the scheduler and the index a new set of units. If one of the units from `before` is gone, its
    /// addresses also leave the caches.
    fn reindex_units(&mut self, before: &BTreeSet<UnitId>) {
        let own: Vec<OwnedUnit> = self.work.units.iter().map(|(id, row)| OwnedUnit::of(id, row)).collect();
        self.work.scheduler.set_units(&own);
        self.work.scheduler.forget_foreign();
        self.work.unit_index = UnitIndex::of(self.work.units.keys());
        self.searcher.handle_reloaded_units(&mut self.work);
        self.searcher.handle_gained_units();

        if before.iter().any(|id| !self.work.units.contains_key(id)) {
            self.forget_foreign_addresses();
        }
    }

    /// Removes the addresses outside this node's units from the caches, and stops following hints.
    fn forget_foreign_addresses(&mut self) {
        // The new owner would repeat the reads that it does not know of.
        self.work.host.spool().flush();

        self.searcher.handle_lost_units();

        let single = self.work.readers.addresses_of(self.work.host.me().id);
        let is_own = |ip| self.work.unit_index.unit_at(ip).is_some() || single.contains_key(&ip);
        self.work.context.access.retain(|peer| is_own(peer.ip()));
        self.work.context.web.retain(is_own);
    }

    /// Takes over the units whose former owner has not released them in time.
    pub(super) fn take_overdue_units(&mut self) -> anyhow::Result<()> {
        let overdue = self.handover.overdue(clock::monotonic());
        if overdue.iter().any(|id| !self.work.units.contains_key(id) && !self.searcher.owns_block(id)) {
            self.sync()
        } else {
            Ok(())
        }
    }

    /// Releases units that moved to another node, once none of their tasks runs here.
    pub(super) fn release_moved_units(&mut self) {
        let busy: BTreeSet<&UnitId> = self.searcher.busy_units().chain(self.reader.busy_units()).collect();
        let has_tasks = |id: &UnitId| busy.contains(id);
        self.handover.propose_releases(&self.work.host, has_tasks, clock::monotonic());
    }

    fn sync_changed_devices(&mut self, tables: &HostTables, changes: &ChangeSet) -> anyhow::Result<()> {
        for (_, id) in changes.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            if let Some(row) = tables.row::<DeviceRow>(Table::Devices, id)? {
                self.sync_device(tables, &row)?;
                self.probes.prober.handle_device(
                    &row,
                    &self.work.context.settings.discovery,
                    clock::monotonic_millis(),
                );
            } else {
                let id = DeviceId::from(String::from_utf8_lossy(id).into_owned());
                self.work.scheduler.remove_device(&id);
                self.searcher.forget_device(&id);
            }
        }
        Ok(())
    }

    fn sync_all_devices(&mut self, tables: &HostTables) -> anyhow::Result<()> {
        let foreign = self.work.readers.units_of(self.work.host.me().id);
        let units = units_with_devices(tables, self.work.units.keys().chain(foreign.iter().copied()))?;

        let mut owned = HashSet::new();
        for unit in &units {
            owned.extend(self.sync_unit_devices(tables, unit)?);
        }

        Ok(self.reader.retain_devices(&mut self.work, tables, &owned)?)
    }

    /// Syncs the devices of a unit, and returns the ids of those that this node reads.
    fn sync_unit_devices(&mut self, tables: &HostTables, unit: &UnitId) -> anyhow::Result<Vec<DeviceId>> {
        let mut owned = Vec::new();
        let Some(prefix) = unit.prefix() else { return Ok(owned) };

        for row in candidate_devices(tables, &self.work.host.me().zone, unit.zone(), prefix)? {
            if self.sync_device(tables, &row)? {
                owned.push(DeviceId::from(row.id));
            }
        }
        Ok(owned)
    }

    /// Gives a device's row to the parts. True if this node reads the device.
    fn sync_device(&mut self, tables: &HostTables, row: &DeviceRow) -> anyhow::Result<bool> {
        self.searcher.follow_device(&self.work, tables, row)?;
        self.reader.follow_device(&mut self.work, tables, row)
    }
}
