//! Incremental synchronisation of the collector with the committed settings, plan and devices.
//!
//! The collector reads only the rows that changed. It reloads everything only at startup, after a snapshot,
//! or when too much changed at once. When the node gains units, their devices are looked up by address.
//!
//! Invariant: the owner of the unit that contains a device's address reads the device. The device's row names
//! the unit of its last reading, which the planner may have cut differently since.
//!
//! Invariant: an excluded address is not contacted, even for a known device or by a task under way. New
//! exclusions go to the SNMP engine first, which refuses at the moment of sending.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use quire_cluster::{ChangeSet, DbView, SettingsError, clock};
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::discovery::segments;
use quire_coordinator::health::rate::WHOLE_RATE;
use quire_coordinator::network::{self, block};
use quire_coordinator::planner::rate_share;
use quire_coordinator::planner::unit_index::{self, UnitIndex};
use quire_coordinator::schedule::scheduler::{OwnedDevice, OwnedUnit};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_device::web::browser::Browser;
use quire_proto::address;
use quire_proto::id::{ANY_ZONE, DeviceId, Millis, UnitId};
use quire_proto::store::{DeviceRow, Meta, UnitRow};

use super::read::AccessCache;
use super::{Collector, credentials, is_excluded, may_contact};
use crate::routes;

/// How often neighbour tables are matched with the units while first passes start.
const NEIGHBOURS_INTERVAL: Duration = Duration::from_secs(60);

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
        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;

        let has_new_settings =
            meta.settings_index != self.settings_index && self.sync_settings(&tables, &meta);
        self.sync_scope(&tables, &meta)?;

        let me = self.cluster.me();
        let now = clock::monotonic_millis();
        let wall_time = clock::now();
        let members = rows::members(&tables)?;
        self.rate_share.set_rate_per(self.context.settings.discovery.rate_per);
        self.rate_share.handle_tables(&members, &meta, me.id.0, me.zone.as_str(), now, wall_time);
        let peers: BTreeSet<u64> = members
            .iter()
            .filter(|member| member.zone == me.zone && member.id != me.id.0)
            .map(|member| member.id)
            .collect();
        self.update_rate_limit();

        self.blocks.leader_time = Millis(meta.claim_renewed_at_ms);
        self.sync_units(&tables, &changes, &peers)?;
        self.cancel_stale_sweeps();
        self.cross_sweeps.stop_if_regranted(&tables)?;

        if has_new_settings || changes.everything {
            // Exclusions may have been added or removed.
            self.sync_all_devices(&tables)
        } else {
            self.sync_changed_devices(&tables, &changes)
        }
    }

    /// Reloads where the site's credentials may be offered. It must run before any new unit is taken.
    fn sync_scope(&mut self, tables: &DbView, meta: &Meta) -> Result<(), TableError> {
        let indices = [self.settings_index, meta.explored_index, meta.plan_epoch];
        if std::mem::replace(&mut self.scope_read_at, indices) != indices {
            self.context.scope =
                Arc::new(CredentialScope::read(tables, &self.context.settings, &self.cluster.me().zone)?);
        }
        Ok(())
    }

    /// Limits the engine to this node's share of the zone's packet rate. The share can also change while no log entry
    /// is applied.
    pub(super) fn update_rate_limit(&mut self) {
        if let Some(at) = self.cluster.health().steady_at() {
            self.rate_share.handle_steady(at);
        }

        let fraction = self.rate_share.fraction(clock::monotonic_millis());
        let rate = self.context.settings.discovery.rate;
        let stats = self.context.snmp.stats();
        // Web and IPP requests may use only half of the share, so their packets count twice.
        let packets = stats.packets_sent + 2 * stats.external_packets;
        let demand = self.demand.measure(packets, fraction, rate, clock::monotonic_millis());
        let is_sweeping = !self.sweeps.is_empty() || self.blocks.is_busy();
        self.cluster.health().set_rate_demand(if is_sweeping { WHOLE_RATE } else { demand });

        let interval = rate_share::packet_interval(rate, fraction);
        if self.packet_interval.replace(interval) != Some(interval) {
            self.context.snmp.set_interval(interval);
        }
    }

    /// Loads new settings. Those that this version cannot read, because a later one applied them, must not
    /// stop the node, or they would stop every node. The previous settings then stay in force; without any,
    /// no task starts. Returns false if the next sync should retry.
    fn sync_settings(&mut self, tables: &DbView, meta: &Meta) -> bool {
        let settings = self.cluster.settings_of(tables, meta);
        if settings.as_ref().is_err_and(SettingsError::is_transient) {
            return false;
        }

        self.settings_index = meta.settings_index;
        self.context.settings_index = rows::query_settings_index(meta);
        match settings {
            Ok(Some(settings)) => self.apply_settings(settings, meta),
            Ok(None) => {}
            Err(error) => {
                let effect = if self.has_settings {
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
        self.apply_exclusions(&settings.discovery.exclude);

        // Sweeps resume under the new settings. They start over if these query devices differently.
        self.sweeps.values().for_each(|running| running.stop.cancel());
        self.cross_sweeps.stop();
        self.hinted.interrupt();

        if settings.http.chromium && !Browser::is_installed() {
            tracing::info!(
                "[http] chromium is on, but {}. Pages that need JavaScript are handed to a node of this cluster that has a \
                 browser, if there is one",
                quire_platform::advice::NO_BROWSER
            );
        }

        self.apply_credentials(&settings, meta);
        self.context.web = Arc::new(self.context.web.with_empty_cache());

        self.scheduler.set_working_hours(settings.metering.hours.clone());
        self.scheduler.set_settings(settings.discovery.schedule.clone(), settings.metering.every_ms);
        self.context.settings = settings;
        self.has_settings = true;
        self.apply_block_settings();
    }

    /// Gives new exclusions to the SNMP engine, and stops the tasks that may contact an excluded address.
    fn apply_exclusions(&mut self, exclude: &[IpNet]) {
        self.context.snmp.exclude(exclude.to_vec());

        for running in self.reads.values() {
            if running.peer.is_some_and(|peer| is_excluded(peer.ip(), exclude)) {
                running.stop.cancel();
            }
        }
        if exclude != self.context.settings.discovery.exclude.as_slice() {
            // Renders for peers do not go through the engine, so it cannot block them.
            self.renders.abort_all();
        }
    }

    /// Loads the credentials of new settings. The context must still have the old settings.
    fn apply_credentials(&mut self, settings: &Settings, meta: &Meta) {
        let (credentials, numbers) = credentials::numbered(settings, meta);
        self.context.credential_numbers = Arc::new(numbers);
        if !self.has_settings || !self.context.settings.queries_like(settings) {
            self.context.credentials = Arc::new(credentials);
            // Reads under way keep the old cache: their results say nothing about the new credentials.
            self.context.access = AccessCache::default();
        }

        let restricted = credentials::RestrictedAccess::new(
            settings,
            meta,
            &self.context.credentials,
            &self.context.credential_numbers,
        );
        self.context.restricted = Arc::new(restricted);
    }

    /// Updates the node's own units. Devices come and go with their units. `peers` are the zone's other nodes.
    fn sync_units(
        &mut self,
        tables: &DbView,
        changes: &ChangeSet,
        peers: &BTreeSet<u64>,
    ) -> anyhow::Result<()> {
        let now = clock::monotonic();
        if changes.everything {
            let before: BTreeSet<UnitId> = self.units.keys().cloned().collect();
            self.reload_units(tables, peers, now)?;
            self.update_changed_units(tables, changes, peers, now)?;
            self.reindex_units(&before);
            // The caller syncs all devices.
            return Ok(());
        }

        let UnitChanges { gained, lost, updated, dropped } =
            self.update_changed_units(tables, changes, peers, now)?;
        for own in &gained {
            self.scheduler.add_unit(own);
            self.unit_index.insert(&own.unit);
            self.neighbours_read_at = None;
        }
        updated.iter().for_each(|own| self.scheduler.set_unit(own));
        if !lost.is_empty() {
            self.scheduler.remove_units(&lost);
            lost.iter().for_each(|unit| self.unit_index.remove(unit));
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

        let units = gained.iter().map(|own| &own.unit).chain(dropped_ipv6).chain(updated_large);
        for unit in &units_with_devices(tables, units)? {
            self.sync_unit_devices(tables, unit)?;
        }
        Ok(())
    }

    /// Rebuilds `units` from all rows of the table.
    fn reload_units(
        &mut self,
        tables: &DbView,
        peers: &BTreeSet<u64>,
        now: Instant,
    ) -> Result<(), TableError> {
        let me = self.cluster.me().id.0;
        self.units.clear();
        self.handover.clear_outgoing();
        let mut blocks: BTreeMap<UnitId, Option<UnitRow>> =
            self.blocks.owned().map(|id| (id.clone(), None)).collect();

        tables.each::<UnitRow>(Table::Units, &[], |_, row| {
            let Ok(id) = row.unit.parse::<UnitId>() else { return true };
            if peers.contains(&row.node) {
                self.scheduler.set_foreign_unit(&id, Some(&row), clock::now());
            }

            self.blocks.learn_from(&self.cluster.me().zone, &row);

            let is_ours = self.handover.is_ours(me, &id, &row, now);
            if row.block.is_some() {
                blocks.insert(id, is_ours.then_some(row));
            } else if is_ours {
                self.units.insert(id, row);
            } else if self.stand_in.units.contains(&id) {
                // A stand-in works under no grant.
                self.units.insert(id, UnitRow { epoch: 0, ..row });
            }
            true
        })?;

        for (id, row) in blocks {
            self.follow_block(&id, row.as_ref());
        }
        Ok(())
    }

    /// Updates `units` from the rows that changed, and from those whose handover has timed out.
    fn update_changed_units(
        &mut self,
        tables: &DbView,
        changes: &ChangeSet,
        peers: &BTreeSet<u64>,
        now: Instant,
    ) -> Result<UnitChanges, TableError> {
        let me = self.cluster.me().id.0;
        let overdue = self.handover.overdue(now);
        let changed_rows = changes.rows.iter().filter(|(table, _)| *table == Table::Units);
        let changed =
            changed_rows.filter_map(|(_, key)| std::str::from_utf8(key).ok()?.parse::<UnitId>().ok());

        let mut units = UnitChanges::default();
        for id in changed.chain(overdue) {
            let row = tables.row::<UnitRow>(Table::Units, id.as_str().as_bytes())?;
            let foreign = row.as_ref().filter(|row| peers.contains(&row.node));
            self.scheduler.set_foreign_unit(&id, foreign, clock::now());
            if row.is_none() {
                self.handover.forget(&id);
                units.dropped.push(id.clone());
            }

            if let Some(row) = &row {
                self.blocks.learn_from(&self.cluster.me().zone, row);
            }

            match row.filter(|row| self.handover.is_ours(me, &id, row, now)) {
                row if id.prefix().is_some_and(block::is_block) => self.follow_block(&id, row.as_ref()),
                Some(row) => {
                    let own = OwnedUnit::of(&id, &row);
                    match self.units.insert(id, row) {
                        Some(_) => units.updated.push(own),
                        None => units.gained.push(own),
                    }
                }
                None => units.lost.extend(self.units.remove(&id).map(|_| id)),
            }
        }
        Ok(units)
    }

    /// Gives the scheduler and the index a new set of units. If one of the units from `before` is gone, its
    /// addresses also leave the caches.
    fn reindex_units(&mut self, before: &BTreeSet<UnitId>) {
        let own: Vec<OwnedUnit> = self.units.iter().map(|(id, row)| OwnedUnit::of(id, row)).collect();
        self.scheduler.set_units(&own);
        self.scheduler.forget_foreign();
        self.unit_index = UnitIndex::of(self.units.keys());
        self.index_blocks();
        self.neighbours_read_at = None;

        if before.iter().any(|id| !self.units.contains_key(id)) {
            self.forget_foreign_addresses();
        }
    }

    /// Removes the addresses outside this node's units from the caches, and stops following hints.
    fn forget_foreign_addresses(&mut self) {
        // The new owner would repeat the reads that it does not know of.
        self.cluster.spool().flush();

        self.hinted.interrupt();
        self.context.access.retain(|peer| self.unit_index.unit_at(peer.ip()).is_some());
        self.context.web.retain(|ip| self.unit_index.unit_at(ip).is_some());
    }

    /// Before first passes start, tells the scheduler which units have an address in the neighbour table of this
    /// machine or of a router.
    pub(super) fn sync_live_units(&mut self) {
        let now = clock::monotonic();
        let is_fresh = self.neighbours_read_at.is_some_and(|at| now.duration_since(at) < NEIGHBOURS_INTERVAL);
        if is_fresh || !self.scheduler.is_first_pass_due(clock::now()) {
            return;
        }
        self.neighbours_read_at = Some(now);

        let tables = self.cluster.view();
        let mut live = routes::neighbours();
        for family in [IpNet::from(Ipv4Net::default()), Ipv6Net::default().into()] {
            // Neighbours only decide the order of the sweeps, so a table that cannot be read is ignored.
            live.extend(
                segments::live_addresses(&tables, &self.cluster.me().zone, family).unwrap_or_default(),
            );
        }

        let units = live.into_iter().filter_map(|ip| self.unit_index.unit_at(ip));
        self.scheduler.set_live_units(units.collect());
    }

    /// Takes over the units whose former owner has not released them in time.
    pub(super) fn take_overdue_units(&mut self) -> anyhow::Result<()> {
        let overdue = self.handover.overdue(clock::monotonic());
        if overdue.iter().any(|id| !self.units.contains_key(id) && !self.blocks.owns(id)) {
            self.sync()
        } else {
            Ok(())
        }
    }

    /// Releases units that moved to another node, once none of their tasks runs here.
    pub(super) fn release_moved_units(&mut self) {
        let reading = self.reads.values().filter_map(|read| read.unit.as_ref());
        let busy: BTreeSet<&UnitId> = self.sweeps.keys().chain(reading).collect();
        let has_tasks = |id: &UnitId| busy.contains(id);
        self.handover.propose_releases(&self.cluster, has_tasks, clock::monotonic());
    }

    /// Cancels the sweeps whose grant has ended or was replaced.
    fn cancel_stale_sweeps(&mut self) {
        for (unit, running) in &self.sweeps {
            if self.units.get(unit).is_none_or(|row| row.epoch != running.epoch.0) {
                running.stop.cancel();
            }
        }
    }

    fn sync_changed_devices(&mut self, tables: &DbView, changes: &ChangeSet) -> anyhow::Result<()> {
        for (_, id) in changes.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            if let Some(row) = tables.row::<DeviceRow>(Table::Devices, id)? {
                self.sync_device(tables, &row)?;
            } else {
                let id = DeviceId::from(String::from_utf8_lossy(id).into_owned());
                self.scheduler.remove_device(&id);
                self.lost.printers.forget(&id);
            }
        }
        Ok(())
    }

    fn sync_all_devices(&mut self, tables: &DbView) -> anyhow::Result<()> {
        let units = units_with_devices(tables, self.units.keys())?;
        let mut owned = HashSet::new();
        for unit in &units {
            owned.extend(self.sync_unit_devices(tables, unit)?);
        }

        self.load_displaced(tables)?;
        self.scheduler.retain_devices(|id| owned.contains(id) || self.lost.displaced.contains(id));
        Ok(())
    }

    /// Syncs the devices of a unit, and returns the ids of those that this node reads.
    fn sync_unit_devices(&mut self, tables: &DbView, unit: &UnitId) -> anyhow::Result<Vec<DeviceId>> {
        let mut owned = Vec::new();
        let Some(prefix) = unit.prefix() else { return Ok(owned) };

        for row in candidate_devices(tables, &self.cluster.me().zone, unit.zone(), prefix)? {
            if self.sync_device(tables, &row)? {
                owned.push(DeviceId::from(row.id));
            }
        }
        Ok(owned)
    }

    /// Updates the scheduler from a device's row. True if this node reads the device.
    fn sync_device(&mut self, tables: &DbView, row: &DeviceRow) -> anyhow::Result<bool> {
        self.follow_lost(tables, row)?;

        let id = DeviceId::from(row.id.clone());
        if row.address.is_empty() {
            // `search_displaced` decides whether this node looks for it.
            return Ok(false);
        }

        let unit = self.unit_of(tables, row)?;
        let Some(unit) = unit.filter(|_| may_contact(&row.address, &self.context.settings.discovery.exclude))
        else {
            self.scheduler.remove_device(&id);
            return Ok(false);
        };

        self.scheduler.set_device(&OwnedDevice::of(row, unit), clock::now());
        Ok(true)
    }

    /// This node's unit that contains a device. `None` if there is none, or the operator refused the device's network.
    pub(super) fn unit_of(&self, tables: &DbView, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
        let Some(unit) = self.containing_unit(tables, row)? else { return Ok(None) };

        if let Some(peer) = address::socket(&row.address)
            && segments::is_refused(tables, unit.as_str(), peer.ip())?
        {
            return Ok(None);
        }
        Ok(Some(unit))
    }

    /// The unit that the device's row names, if this node has it. If the plan no longer has that unit, this node's
    /// unit that contains the address.
    fn containing_unit(&self, tables: &DbView, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
        let named = row.unit.parse().ok().filter(|unit| self.units.contains_key(unit));
        if named.is_some() {
            return Ok(named);
        }

        // Local printers have their node's address with a made-up port, so they must not match a unit.
        let peer = address::socket(&row.address);
        let peer = peer.filter(|peer| peer.port() == self.context.settings.discovery.port);
        let Some(unit) = peer.and_then(|peer| self.unit_index.unit_at(peer.ip())) else { return Ok(None) };
        if tables.get(Table::Units, row.unit.as_bytes())?.is_some() {
            return Ok(None);
        }

        let is_ours = unit_index::is_read_in_zone(tables, row, &self.cluster.me().zone, unit.zone())?;
        Ok(is_ours.then_some(unit))
    }
}

/// The units that may have devices. Nearly all units of a large network are empty.
fn units_with_devices<'u>(
    tables: &DbView,
    units: impl Iterator<Item = &'u UnitId> + Clone,
) -> Result<Vec<UnitId>, TableError> {
    let populated = rows::prefixes_with_devices(tables, units.clone().filter_map(UnitId::prefix))?;
    Ok(units
        .filter(|unit| unit.prefix().is_some_and(|prefix| populated.contains(&prefix)))
        .cloned()
        .collect())
}

/// The devices that may be in a unit of `unit_zone`, for a node in `node_zone`. Those of the unit's zone come last. A
/// segment may have gained or lost its zone since its devices were read.
pub(super) fn candidate_devices(
    tables: &impl TableRead,
    node_zone: &str,
    unit_zone: &str,
    prefix: IpNet,
) -> Result<Vec<DeviceRow>, TableError> {
    let other_zones = BTreeSet::from([ANY_ZONE, node_zone]).into_iter().filter(|zone| *zone != unit_zone);

    let mut found = Vec::new();
    for zone in other_zones.chain([unit_zone]) {
        rows::devices_in(tables, zone, prefix, |row| {
            found.push(row);
            true
        })?;
    }
    Ok(found)
}
