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

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::discovery::segments;
use quire_coordinator::health::rate::WHOLE_RATE;
use quire_coordinator::network;
use quire_coordinator::planner::rate_share;
use quire_coordinator::planner::unit_index::{self, UnitIndex};
use quire_coordinator::schedule::scheduler::{OwnedDevice, OwnedUnit};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::address;
use quire_proto::id::{ANY_ZONE, DeviceId, UnitId};
use quire_proto::store::{DeviceRow, Meta, UnitRow};

use super::read::AccessCache;
use super::{Collector, credentials, is_excluded, may_contact};
use crate::clock;
use crate::cluster::{ChangeSet, DbView, SettingsError};
use crate::device::web::browser::Browser;
use crate::routes;

/// How often neighbour tables are matched with the units while first passes start.
const NEIGHBOURS_INTERVAL: Duration = Duration::from_secs(60);

impl Collector {
    /// Processes what was applied since the last call.
    pub(super) fn sync(&mut self) -> anyhow::Result<()> {
        let seen = self.changes.take();
        self.sync_changes(seen)
    }

    /// Reloads all units and devices.
    pub(super) fn sync_all(&mut self) -> anyhow::Result<()> {
        let seen = ChangeSet { everything: true, ..self.changes.take() };
        self.sync_changes(seen)
    }

    fn sync_changes(&mut self, seen: ChangeSet) -> anyhow::Result<()> {
        self.synced_at = clock::monotonic();
        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        let settings = meta.settings_index != self.settings_index && self.sync_settings(&meta);
        self.sync_scope(&tables, &meta)?;
        let me = self.cluster.me();
        let (who, times) = ((me.id.0, me.zone.as_str()), (clock::monotonic_millis(), clock::now()));
        let members = rows::members(&tables)?;
        self.share.set_rate_per(self.tools.settings.discovery.rate_per);
        self.share.handle_tables(&members, &meta, who, times);
        let peers = members.iter().filter(|member| member.zone == me.zone && member.id != me.id.0);
        let peers = peers.map(|member| member.id).collect();
        self.update_rate_limit();
        self.sync_units(&tables, &seen, &peers)?;
        self.cancel_stale_sweeps();
        self.cross_sweeps.stop_if_regranted(&tables)?;
        if settings || seen.everything {
            // Exclusions may have come or gone.
            return self.sync_all_devices(&tables);
        }
        for (_, id) in seen.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            match tables.row::<DeviceRow>(Table::Devices, id)? {
                Some(row) => drop(self.sync_device(&tables, &row)?),
                None => {
                    self.scheduler.remove_device(&DeviceId::from(String::from_utf8_lossy(id).into_owned()))
                }
            }
        }
        Ok(())
    }

    /// Reads where the site's credentials may be offered. That comes before any new unit is taken.
    fn sync_scope(&mut self, tables: &DbView, meta: &Meta) -> Result<(), TableError> {
        let indices = [self.settings_index, meta.explored_index, meta.plan_epoch];
        if std::mem::replace(&mut self.scope_read_at, indices) != indices {
            self.tools.scope =
                Arc::new(CredentialScope::read(tables, &self.tools.settings, &self.cluster.me().zone)?);
        }
        Ok(())
    }

    /// Limits the engine to this node's share of the zone's packet rate. The share also changes when nothing
    /// is applied any more.
    pub(super) fn update_rate_limit(&mut self) {
        if let Some(at) = self.cluster.health().steady_at() {
            self.share.handle_steady(at);
        }
        let part = self.share.fraction(clock::monotonic_millis());
        let (rate, stats) = (self.tools.settings.discovery.rate, self.tools.snmp.stats());
        // Web and IPP requests may use only half of the share.
        let packets = stats.packets_sent + 2 * stats.external_packets;
        let demand = self.demand.measure(packets, part, rate, clock::monotonic_millis());
        self.cluster.health().set_rate_demand(if self.sweeps.is_empty() { demand } else { WHOLE_RATE });
        let interval = rate_share::packet_interval(rate, part);
        if self.interval.replace(interval) != Some(interval) {
            self.tools.snmp.set_interval(interval);
        }
    }

    /// Loads new settings. Those that this version cannot read, because a later one applied them, must not
    /// stop the node, or they would stop every node. The previous settings then stay in force; without any,
    /// no task starts. Returns false if the next sync should retry.
    fn sync_settings(&mut self, meta: &Meta) -> bool {
        let settings = self.cluster.settings_of(meta);
        if settings.as_ref().is_err_and(SettingsError::is_transient) {
            return false;
        }
        (self.settings_index, self.tools.settings_index) =
            (meta.settings_index, rows::query_settings_index(meta));
        let settings = match settings {
            Ok(Some(settings)) => settings,
            Ok(None) => return true,
            Err(error) => {
                let so = if self.has_settings { "the old ones stay" } else { "nothing is swept or read" };
                tracing::error!(%error, "the settings cannot be read: {so}");
                return true;
            }
        };
        // First of all: whatever is under way, no packet goes there any more.
        let exclude = &settings.discovery.exclude;
        self.tools.snmp.exclude(exclude.clone());
        for running in self.reads.values() {
            if running.peer.is_some_and(|peer| is_excluded(peer.ip(), exclude)) {
                running.stop.cancel();
            }
        }
        if *exclude != self.tools.settings.discovery.exclude {
            // Pages that are shown for others are not the engine's.
            self.renders.abort_all();
        }
        // Sweeps go on under the new settings, and from the start where these ask otherwise.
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
        let (credentials, numbers) = credentials::numbered(&settings, meta);
        self.tools.numbers = Arc::new(numbers);
        if !self.has_settings || !self.tools.settings.queries_like(&settings) {
            self.tools.credentials = Arc::new(credentials);
            // Reads under way keep theirs: what they learn of old communities and users says nothing of the new ones.
            self.tools.access = AccessCache::default();
        }
        let restricted =
            credentials::RestrictedAccess::new(&settings, meta, &self.tools.credentials, &self.tools.numbers);
        self.tools.restricted = Arc::new(restricted);
        self.tools.web = Arc::new(self.tools.web.with_empty_cache());
        self.scheduler.set_working_hours(settings.metering.hours.clone());
        self.scheduler.set_settings(settings.discovery.schedule.clone(), settings.metering.every_ms);
        self.tools.settings = settings;
        self.has_settings = true;
        true
    }

    /// Updates the node's own units. Devices come and go with their units. `peers` are the zone's other nodes.
    fn sync_units(&mut self, tables: &DbView, seen: &ChangeSet, peers: &BTreeSet<u64>) -> anyhow::Result<()> {
        let before: BTreeSet<UnitId> = self.units.keys().cloned().collect();
        let me = self.cluster.me().id.0;
        let mut changed = Vec::new();
        let now = clock::monotonic();
        if seen.everything {
            self.units.clear();
            self.handover.clear_outgoing();
            tables.each::<UnitRow>(Table::Units, &[], |_, row| {
                let id = row.unit.parse().ok();
                if let Some(id) = id.as_ref().filter(|_| peers.contains(&row.node)) {
                    self.scheduler.set_foreign_unit(id, Some(&row), clock::now());
                }
                match id {
                    Some(id) if self.handover.is_ours(me, &id, &row, now) => drop(self.units.insert(id, row)),
                    Some(id) if self.stand_in.units.contains(&id) => {
                        self.units.insert(id, UnitRow { epoch: 0, ..row });
                    }
                    _ => {}
                }
                true
            })?;
        }
        let overdue = self.handover.overdue(now);
        let named = seen.rows.iter().filter(|(table, _)| *table == Table::Units);
        let named = named.filter_map(|(_, key)| std::str::from_utf8(key).ok()?.parse::<UnitId>().ok());
        let mut anew = Vec::new();
        for id in named.chain(overdue) {
            let row = tables.row::<UnitRow>(Table::Units, id.as_str().as_bytes())?;
            let foreign = row.as_ref().filter(|row| peers.contains(&row.node));
            self.scheduler.set_foreign_unit(&id, foreign, clock::now());
            if row.is_none() {
                self.handover.forget(&id);
                anew.push(id.clone());
            }
            match row.filter(|row| self.handover.is_ours(me, &id, row, now)) {
                Some(row) => {
                    changed.push(OwnedUnit::of(&id, &row));
                    self.units.insert(id, row);
                }
                None => drop(self.units.remove(&id)),
            }
        }
        // Others lie inside an IPv6 unit that is too large to sweep: what was in these is that one's again. And some of what is
        // inside it may have been refused since.
        anew.retain(|id| id.prefix().is_some_and(|prefix| prefix.addr().is_ipv6()));
        let uncut = changed.iter().filter(|own| own.unit.prefix().is_some_and(network::is_neighbours_only));
        anew.extend(uncut.map(|own| own.unit.clone()));
        if self.units.keys().eq(&before) && !seen.everything {
            changed.iter().for_each(|unit| self.scheduler.set_unit(unit));
            return anew.iter().try_for_each(|unit| self.sync_unit_devices(tables, unit).map(drop));
        }
        let own: Vec<OwnedUnit> = self.units.iter().map(|(id, row)| OwnedUnit::of(id, row)).collect();
        self.scheduler.set_units(&own);
        self.scheduler.forget_foreign();
        self.unit_index = UnitIndex::of(self.units.keys());
        self.neighbours_read_at = None;
        if before.iter().any(|id| !self.units.contains_key(id)) {
            self.hinted.interrupt();
            self.tools.access.retain(|peer| self.unit_index.unit_at(peer.ip()).is_some());
            self.tools.web.retain(|ip| self.unit_index.unit_at(ip).is_some());
        }
        if !seen.everything {
            let came: Vec<UnitId> = self.units.keys().filter(|id| !before.contains(*id)).cloned().collect();
            came.iter().chain(&anew).try_for_each(|unit| self.sync_unit_devices(tables, unit).map(drop))?;
        }
        Ok(())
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
        let (tables, mut live) = (self.cluster.view(), routes::neighbours());
        for all in [IpNet::from(Ipv4Net::default()), Ipv6Net::default().into()] {
            // They only decide the order, so a table that cannot be read is left out.
            live.extend(segments::live_addresses(&tables, &self.cluster.me().zone, all).unwrap_or_default());
        }
        let units = live.into_iter().filter_map(|ip| self.unit_index.unit_at(ip).cloned());
        self.scheduler.set_live_units(units.collect());
    }

    /// Takes over the units whose former owner has not released them in time.
    pub(super) fn take_overdue_units(&mut self) -> anyhow::Result<()> {
        let overdue = self.handover.overdue(clock::monotonic());
        if overdue.iter().any(|id| !self.units.contains_key(id)) { self.sync() } else { Ok(()) }
    }

    /// Releases units that moved to another node, once none of their tasks runs here.
    pub(super) fn release_moved_units(&mut self) {
        let (sweeps, reads) = (&self.sweeps, &self.reads);
        let runs = |id: &UnitId| {
            sweeps.contains_key(id) || reads.values().any(|read| read.unit.as_ref() == Some(id))
        };
        self.handover.propose_releases(&self.cluster, runs, clock::monotonic());
    }

    /// Cancels the sweeps whose grant has ended or was replaced.
    fn cancel_stale_sweeps(&mut self) {
        for (unit, running) in &self.sweeps {
            if self.units.get(unit).is_none_or(|row| row.epoch != running.epoch.0) {
                running.stop.cancel();
            }
        }
    }

    fn sync_all_devices(&mut self, tables: &DbView) -> anyhow::Result<()> {
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        let mut there = HashSet::new();
        for unit in &units {
            there.extend(self.sync_unit_devices(tables, unit)?);
        }
        self.load_displaced(tables)?;
        self.scheduler.retain_devices(|id| there.contains(id) || self.displaced.contains(id));
        Ok(())
    }

    /// Syncs the devices of a unit, and returns the ids of those that this node reads.
    fn sync_unit_devices(&mut self, tables: &DbView, unit: &UnitId) -> anyhow::Result<Vec<DeviceId>> {
        let mut there = Vec::new();
        let Some(prefix) = unit.prefix() else { return Ok(there) };
        for row in candidate_devices(tables, &self.cluster.me().zone, unit.zone(), prefix)? {
            if self.sync_device(tables, &row)? {
                there.push(DeviceId::from(row.id));
            }
        }
        Ok(there)
    }

    /// Updates the scheduler from a device's row. True if this node reads the device.
    fn sync_device(&mut self, tables: &DbView, row: &DeviceRow) -> anyhow::Result<bool> {
        self.follow_misses(tables, row)?;

        let id = DeviceId::from(row.id.clone());
        if row.address.is_empty() {
            // `search_displaced` decides whether this node looks for it.
            self.displaced.insert(id);
            return Ok(false);
        }
        self.displaced.remove(&id);
        let own = self.unit_of(tables, row)?;
        match own.filter(|_| may_contact(&row.address, &self.tools.settings.discovery.exclude)) {
            Some(unit) => self.scheduler.set_device(&OwnedDevice::of(row, unit), clock::now()),
            None => {
                self.scheduler.remove_device(&id);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The own unit that a device is in, unless the operator refused where it lives.
    pub(super) fn unit_of(&self, tables: &DbView, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
        let own = self.containing_unit(tables, row)?;
        let refused = match (&own, address::socket(&row.address)) {
            (Some(unit), Some(peer)) => segments::is_refused(tables, unit.as_str(), peer.ip())?,
            _ => false,
        };
        Ok(own.filter(|_| !refused))
    }

    /// The own unit that the row names. If the plan no longer has that unit, the own unit that contains the
    /// address.
    fn containing_unit(&self, tables: &DbView, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
        let named = row.unit.parse().ok().filter(|unit| self.units.contains_key(unit));
        if named.is_some() {
            return Ok(named);
        }
        // Printers on a node's own cables are said to be at its address, on ports where nobody answers.
        let peer = address::socket(&row.address);
        let peer = peer.filter(|peer| peer.port() == self.tools.settings.discovery.port);
        let Some(unit) = peer.and_then(|peer| self.unit_index.unit_at(peer.ip())) else { return Ok(None) };
        if tables.get(Table::Units, row.unit.as_bytes())?.is_some() {
            return Ok(None);
        }
        let ours = unit_index::is_read_in_zone(tables, row, &self.cluster.me().zone, unit.zone())?;
        Ok(ours.then(|| unit.clone()))
    }
}

/// The devices that may be in a unit of a node in zone `here`, with those of the unit's own zone last. A
/// segment may have gained or lost its zone since its devices were read.
pub(super) fn candidate_devices(
    tables: &impl TableRead,
    here: &str,
    zone: &str,
    prefix: IpNet,
) -> Result<Vec<DeviceRow>, TableError> {
    let mut found = Vec::new();
    let others = BTreeSet::from([ANY_ZONE, here]);
    for zone in others.into_iter().filter(|other| *other != zone).chain([zone]) {
        rows::devices_in(tables, zone, prefix, |row| {
            found.push(row);
            true
        })?;
    }
    Ok(found)
}
