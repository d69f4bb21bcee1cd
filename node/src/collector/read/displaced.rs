//! The search's step for a displaced device, which has no address because another device was found at its own: reads at
//! the addresses that known devices have left. A hint could not do that, because the sweep has used up the attempts with
//! SNMPv3 users there.
//!
//! `quire_coordinator::identity::displaced` gives the candidate addresses, and this node queries those in its
//! own units. A new candidate is queried at once, but only one per device in each pass, because a device
//! found there may free the address of the next. After that the device is retried like any silent one, with a
//! backoff of up to one metering period, and at another candidate each time: it may have been off, or have
//! moved again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::{Duration, Instant};

use quire_cluster::clock;
use quire_coordinator::identity::displaced;
use quire_coordinator::schedule::scheduler::OwnedDevice;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{ANY_ZONE, DeviceId, Millis, UnitId};
use quire_proto::store::DeviceRow;

use crate::collector::host::HostTables;
use crate::collector::shared::devices::may_contact;
use crate::collector::shared::workload::Workload;

/// Time between two passes over all displaced devices.
const PASS_INTERVAL: Duration = Duration::from_secs(60);

/// Devices handled in one call, which blocks the collector's loop. Most need a few rows; a device takes some
/// milliseconds if addresses have changed hands hundreds of times.
const BATCH_SIZE: usize = 64;

/// The devices without an address, and the state of the search for them.
#[derive(Default)]
pub(super) struct DisplacedDevices {
    devices: BTreeMap<DeviceId, SearchState>,
    next_pass_at: Option<Instant>,
    /// The last device that the current pass has reached. `None` at its start.
    cursor: Option<DeviceId>,
}

/// Where and how often this node has queried a displaced device.
#[derive(Default)]
struct SearchState {
    /// The most recently queried address is last.
    queried: Vec<String>,
    query_count: u32,
}

impl DisplacedDevices {
    /// The next devices of the current pass. Empty at its end, after which a new pass begins.
    fn next_batch(&mut self) -> Vec<DeviceId> {
        let start = self.cursor.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let remaining = self.devices.range::<DeviceId, _>((start, Bound::Unbounded));
        let batch: Vec<DeviceId> = remaining.take(BATCH_SIZE).map(|(id, _)| id.clone()).collect();

        self.cursor = batch.last().cloned();
        batch
    }

    pub(super) fn insert(&mut self, id: DeviceId) {
        self.devices.entry(id).or_default();
    }

    pub(super) fn remove(&mut self, id: &DeviceId) {
        self.devices.remove(id);
    }

    pub(super) fn contains(&self, id: &DeviceId) -> bool {
        self.devices.contains_key(id)
    }

    /// Records that a device is now queried at this address. Does nothing for a device that is not displaced.
    pub(super) fn record_query(&mut self, id: &DeviceId, address: &str) {
        if let Some(search) = self.devices.get_mut(id) {
            search.queried.retain(|other| other != address);
            search.queried.push(address.to_owned());
            search.query_count = search.query_count.saturating_add(1);
        }
    }

    /// The sort key of a candidate address. One that was never queried has `None` and sorts first; the others follow
    /// from the least recently queried.
    fn query_order(&self, id: &DeviceId, address: &str) -> Option<usize> {
        self.devices.get(id)?.queried.iter().position(|other| other == address)
    }

    fn was_queried(&self, id: &DeviceId, address: &str) -> bool {
        self.query_order(id, address).is_some()
    }

    /// Loads all displaced devices that may be in this node's zone.
    pub(super) fn load_displaced(&mut self, work: &Workload, tables: &HostTables) -> Result<(), TableError> {
        for zone in BTreeSet::from([ANY_ZONE, work.host.me().zone.as_str()]) {
            rows::displaced_devices(tables, zone, |row| {
                self.insert(DeviceId::from(row.id));
                true
            })?;
        }
        Ok(())
    }

    /// Schedules reads of one batch of displaced devices at their candidate addresses. Does nothing if the
    /// last pass ended recently. Returns those devices.
    pub(super) fn search_displaced(
        &mut self,
        work: &mut Workload,
        now: Instant,
    ) -> Result<Vec<DeviceRow>, TableError> {
        if self.next_pass_at.is_some_and(|at| now < at) {
            return Ok(Vec::new());
        }

        let batch = self.next_batch();
        if batch.is_empty() {
            self.next_pass_at = Some(now + PASS_INTERVAL);
            return Ok(Vec::new());
        }

        let tables = work.host.view();
        let mut sought = Vec::new();
        for id in batch {
            let row = rows::device(&tables, &id)?;
            if let Some(row) = row.filter(|row| row.address.is_empty() && row.expired_at_ms == 0) {
                sought.push(row.clone());
                self.schedule_search(work, &tables, row)?;
            } else {
                self.remove(&id);
                work.scheduler.remove_device(&id);
            }
        }
        Ok(sought)
    }

    /// Schedules a read at the next candidate address, if this node can query it.
    fn schedule_search(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        row: DeviceRow,
    ) -> Result<(), TableError> {
        let id = DeviceId::from(row.id.clone());
        let Some((device, unit)) = self.read_target(work, tables, row)? else {
            work.scheduler.remove_device(&id);
            return Ok(());
        };
        let misses = if self.was_queried(&id, &device.address) {
            self.devices.get(&id).map_or(0, |search| search.query_count)
        } else {
            // Query a new candidate at once: the scheduler does that for a device that it does not know.
            work.scheduler.remove_device(&id);
            0
        };

        let owned =
            OwnedDevice { id, unit, metered_at: Millis(0), misses, asked_at: Millis(0), is_in_dip: false };
        work.scheduler.set_device(&owned, clock::now());
        Ok(())
    }

    /// The device's row, with the address at which this node should read it, and that address's unit. `None` if this
    /// node does not read the device. Of several candidates, it is one never queried, or else the least recently queried.
    pub(super) fn read_target(
        &self,
        work: &Workload,
        tables: &HostTables,
        device: DeviceRow,
    ) -> Result<Option<(DeviceRow, UnitId)>, TableError> {
        let id = DeviceId::from(device.id.clone());
        let mut targets = Vec::new();
        for candidate in displaced::candidates(tables, device)? {
            if let Some(unit) = work.unit_of(tables, &candidate)?
                && may_contact(&candidate.address, &work.context.settings.discovery.exclude)
            {
                targets.push((candidate, unit));
            }
        }

        targets.sort_by_key(|(candidate, _)| self.query_order(&id, &candidate.address));
        Ok(targets.into_iter().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_for_a_displaced_device_queries_new_addresses_first_then_all_in_turn() {
        let mut devices = DisplacedDevices::default();
        let id = DeviceId::from("one".to_owned());
        devices.insert(id.clone());

        let mut queried = Vec::new();
        for _ in 0..5 {
            let candidates = ["a", "b", "c"].into_iter();
            let next = candidates.min_by_key(|address| devices.query_order(&id, address)).unwrap();
            devices.record_query(&id, next);
            queried.push(next);
        }

        assert_eq!(queried, ["a", "b", "c", "a", "b"]);
    }

    #[test]
    fn displaced_device_search_returns_every_device_in_bounded_batches_on_each_pass() {
        let mut devices = DisplacedDevices::default();
        let count = 2 * BATCH_SIZE + 1;
        let ids: Vec<DeviceId> = (0..count).map(|n| DeviceId::from(format!("{n:09}"))).collect();
        ids.iter().for_each(|id| devices.insert(id.clone()));

        for _ in 0..2 {
            let batches: Vec<Vec<DeviceId>> = (0..4).map(|_| devices.next_batch()).collect();
            assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [BATCH_SIZE, BATCH_SIZE, 1, 0]);
            assert_eq!(batches.concat(), ids);
        }
    }
}
