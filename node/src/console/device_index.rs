//! A cache of the device values that lists and metrics read. It is kept while requests use it.
//!
//! A sorted list needs all devices, and decoding 30,000 rows takes too long for a page. The first request reads them all,
//! and later ones only those that the change feed names.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quire_cluster::{ChangeSet, ChangeSubscriber, Cluster};
use quire_coordinator::exposure::ExposureInputs;
use quire_coordinator::identity::overrides;
use quire_coordinator::metering::{meters, monthly};
use quire_coordinator::settings::{NetworkLabel, Settings};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::ANY_ZONE;
use quire_proto::reading::{Counters, Reading, Status};
use quire_proto::store::{DeviceRow, FormerAddress, Meter, MonthPages, UnitRow};
use quire_proto::{address, convert};
use quire_web::search::{DeviceSearchText, NOT_REPORTED};
use serde_json::Value;

use super::control::ApiError;
use super::objects::{DeviceObject, NodeNames, apply_overrides};

/// The cache is freed after this long without a request.
const IDLE_AFTER: Duration = Duration::from_secs(15 * 60);

/// What one meter has counted since the device was first seen.
pub(super) struct CountedUsage {
    pub(super) meter: &'static str,
    /// Empty for impressions.
    pub(super) unit: Box<str>,
    pub(super) used: u64,
}

fn counted_usage(stored: &[Meter]) -> Box<[CountedUsage]> {
    let names = meters::fields(&Counters::default()).map(|(name, _)| name);
    let usage = names.into_iter().filter_map(|name| {
        let meter = stored.iter().find(|meter| meter.field == name)?;
        Some(CountedUsage { meter: name, unit: meter.unit.as_str().into(), used: meters::usage(meter) })
    });

    usage.collect()
}

/// The months from a device's first reading to the latest one with its total. `None` if it has no total in pages.
pub(super) fn counted_months(row: &DeviceRow) -> Option<RangeInclusive<u32>> {
    let total =
        row.meters.iter().find(|meter| meter.field == "total").filter(|meter| monthly::is_in_pages(meter))?;
    Some(monthly::month_of(row.first_seen_ms)..=monthly::month_of(total.at_ms))
}

/// A device's pages in a month; `None` if they were not counted.
pub(super) fn month_pages(
    months: &[MonthPages],
    counted: Option<&RangeInclusive<u32>>,
    month: u32,
) -> Option<MonthPages> {
    let printed = months.iter().rev().find(|pages| pages.month == month).copied();
    printed.or_else(|| counted?.contains(&month).then(|| MonthPages { month, ..MonthPages::default() }))
}

/// A device without its history.
pub(super) struct DeviceSummary {
    pub(super) id: String,
    pub(super) zone: String,
    pub(super) ip: Option<IpAddr>,
    /// All its texts are empty if the device is in no searched network.
    pub(super) network: Arc<NetworkLabel>,
    /// The latest reading, with the operator's overrides applied and without sources.
    pub(super) reading: Reading,
    /// When an operator entered each of [`overrides::FIELDS`]; `None` if it has no override.
    pub(super) entered_at_ms: [Option<u64>; 3],
    pub(super) status: Option<Status>,
    pub(super) metered_at_ms: u64,
    pub(super) is_expired: bool,
    pub(super) is_replaced: bool,
    /// `None` if it reports nothing that tells.
    pub(super) prints_color: Option<bool>,
    pub(super) months: Vec<MonthPages>,
    /// See [`counted_months`].
    pub(super) counted_months: Option<RangeInclusive<u32>>,
    /// The networks of the settings that it has left, each with the month of the move, oldest first.
    pub(super) former_networks: Vec<(u32, Arc<NetworkLabel>)>,
    pub(super) usage: Box<[CountedUsage]>,
    pub(super) exposure: ExposureInputs,
    search_text: OnceLock<String>,
}

impl DeviceSummary {
    fn new(row: DeviceRow, network: Arc<NetworkLabel>) -> Self {
        let mut reading = convert::decode(&row.reading).unwrap_or_default();
        apply_overrides(&row, &mut reading);
        let may_print_color = quire_device::may_print_color(&reading);
        let entered_at_ms = overrides::FIELDS
            .map(|field| row.typed.iter().find(|typed| typed.field == field).map(|typed| typed.at_ms));

        DeviceSummary {
            ip: address::socket(&row.address).map(|at| at.ip()),
            network,
            entered_at_ms,
            status: rows::status(&row, reading.status),
            metered_at_ms: row.metered_at_ms,
            is_expired: row.expired_at_ms > 0,
            is_replaced: row.replaced_at_ms > 0,
            prints_color: (may_print_color || !reading.supplies.is_empty()).then_some(may_print_color),
            counted_months: counted_months(&row),
            usage: counted_usage(&row.meters),
            exposure: ExposureInputs::new(&row, &reading),
            reading: Reading { sources: Default::default(), others: Vec::new(), ..reading },
            search_text: OnceLock::new(),
            id: row.id,
            zone: row.zone,
            months: row.months,
            former_networks: Vec::new(),
        }
    }

    /// Its pages in a month; `None` if they were not counted.
    pub(super) fn pages_in(&self, month: u32) -> Option<MonthPages> {
        month_pages(&self.months, self.counted_months.as_ref(), month)
    }

    /// Returns the value by which lists filter colour printers.
    pub(super) fn color_word(&self) -> &'static str {
        match self.prints_color {
            Some(true) => "colour",
            Some(false) => "monochrome",
            None => "not reported",
        }
    }

    /// The network that it was in at the end of a month.
    pub(super) fn network_in(&self, month: u32) -> &Arc<NetworkLabel> {
        let former = self.former_networks.iter().find(|(left_in_month, _)| month < *left_in_month);
        former.map_or(&self.network, |(_, network)| network)
    }

    /// Returns the text that searches match against. It is built at the first search.
    pub(super) fn search_text(&self) -> &str {
        self.search_text.get_or_init(|| self.build_search_text())
    }

    fn build_search_text(&self) -> String {
        let facts = &self.reading.facts;
        let mut text = DeviceSearchText::default();

        let addresses = [self.ip.map(|ip| ip.to_string()), facts.mac.map(|mac| mac.to_string())];
        let names = [
            &facts.vendor,
            &facts.model,
            &facts.serial,
            &facts.name,
            &facts.location,
            &facts.asset,
            &facts.firmware,
        ];
        addresses.iter().chain(names).flatten().for_each(|value| text.add(value));
        [&self.id, &self.network.name, &self.network.location].into_iter().for_each(|value| text.add(value));
        if self.zone != ANY_ZONE {
            text.add(&self.zone);
        }

        if self.prints_color == Some(true) {
            text.add("colour color");
        }

        // Its last status and supplies are out of date.
        if self.is_expired || self.is_replaced {
            text.add(self.status_word());
            return text.finish();
        }

        text.add(self.status.map_or(NOT_REPORTED, Status::word));
        self.reading.conditions.iter().for_each(|condition| text.add(condition.word()));
        for supply in &self.reading.supplies {
            text.add_supply(&supply.name, supply.kind.word(), supply.state.word());
        }
        text.finish()
    }

    /// Returns the status by which lists filter.
    pub(super) fn status_word(&self) -> &'static str {
        match self.status {
            _ if self.is_expired => "retired or expired",
            _ if self.is_replaced => "replaced",
            status => status.unwrap_or(Status::Unknown).word(),
        }
    }

    /// Returns the vendor, or an empty string.
    pub(super) fn vendor(&self) -> &str {
        self.reading.facts.vendor.as_deref().unwrap_or_default()
    }

    /// Returns the vendor and model, for sorting.
    pub(super) fn title(&self) -> String {
        let model = self.reading.facts.model.as_deref().unwrap_or_default();
        if model.starts_with(self.vendor()) { model.to_owned() } else { format!("{} {model}", self.vendor()) }
    }

    /// Returns the device's own location, or else that of its network.
    pub(super) fn location(&self) -> &str {
        self.reading.facts.location.as_deref().unwrap_or(&self.network.location)
    }

    /// Returns the device as the API shows it, with its network. `None` if it has been merged since it was cached.
    pub(super) fn to_json(
        &self,
        tables: &impl TableRead,
        names: &NodeNames,
    ) -> Result<Option<Value>, TableError> {
        let Some(row) = tables.row(Table::Devices, self.id.as_bytes())? else { return Ok(None) };
        let device = DeviceObject::new(&row, names).in_network(&self.network);

        let mut json = serde_json::json!(device);
        json["network"] = self.network.network.as_str().into();
        Ok(Some(json))
    }
}

/// The summaries, by the key that sorts them by zone and address.
#[derive(Default)]
struct Summaries {
    by_address: BTreeMap<Vec<u8>, Arc<DeviceSummary>>,
    /// The keys of `by_address` by device id.
    address_keys: HashMap<Vec<u8>, Vec<u8>>,
    /// Labels for the networks that are not in the settings, by unit.
    found_networks: HashMap<String, Arc<NetworkLabel>>,
    settings: Arc<Settings>,
}

impl Summaries {
    /// Reloads the devices that `changed` names, or all devices if the network labels have changed.
    fn update(
        &mut self,
        tables: &impl TableRead,
        settings: Arc<Settings>,
        changed: &ChangeSet,
    ) -> Result<(), TableError> {
        let same_labels = Arc::ptr_eq(&settings, &self.settings)
            || settings.discovery.labels == self.settings.discovery.labels;
        self.settings = settings;

        if changed.everything || !same_labels {
            *self = Summaries { settings: Arc::clone(&self.settings), ..Summaries::default() };
            let mut added = Ok(());
            tables.each(Table::Devices, &[], |_, row| {
                added = self.add(tables, row);
                added.is_ok()
            })?;
            return added;
        }

        for (_, id) in changed.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            if let Some(address_key) = self.address_keys.remove(id.as_ref()) {
                self.by_address.remove(&address_key);
            }
            if let Some(row) = tables.row(Table::Devices, id)? {
                self.add(tables, row)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, tables: &impl TableRead, row: DeviceRow) -> Result<(), TableError> {
        let network = match self.settings.discovery.labels.of_device(&row) {
            Some(label) => Arc::clone(label),
            None => self.found_network(tables, &row.unit)?,
        };
        let address_key = rows::address_index_key(&row.zone, &row.address, &row.id);

        let label_of = |former: &FormerAddress| {
            let label =
                self.settings.discovery.labels.at(&row.zone, address::socket(&former.address)?.ip())?;
            Some((former.left_in_month, Arc::clone(label)))
        };
        let former_networks = row.former_addresses.iter().filter_map(label_of).collect();

        self.address_keys.insert(row.id.clone().into_bytes(), address_key.clone());
        let summary = DeviceSummary { former_networks, ..DeviceSummary::new(row, network) };
        self.by_address.insert(address_key, Arc::new(summary));
        Ok(())
    }

    fn found_network(
        &mut self,
        tables: &impl TableRead,
        unit: &str,
    ) -> Result<Arc<NetworkLabel>, TableError> {
        if let Some(label) = self.found_networks.get(unit) {
            return Ok(Arc::clone(label));
        }

        let row: UnitRow = tables.row(Table::Units, unit.as_bytes())?.unwrap_or_default();
        let label =
            Arc::new(NetworkLabel { network: row.segment, zone: row.zone, ..NetworkLabel::default() });
        self.found_networks.insert(unit.to_owned(), Arc::clone(&label));
        Ok(label)
    }
}

struct CachedSummaries {
    summaries: Summaries,
    changes: ChangeSubscriber,
    used_at: Instant,
}

/// The summaries of all devices. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct DeviceIndex(Arc<Mutex<Option<CachedSummaries>>>);

impl DeviceIndex {
    /// Runs `work` on a blocking thread with all current devices, expired ones included, sorted by zone and address.
    pub(super) async fn with_all<T: Send + 'static>(
        &self,
        cluster: &Cluster,
        work: impl FnOnce(&Cluster, Vec<Arc<DeviceSummary>>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let index = self.clone();
        let cluster = cluster.clone();

        let done = tokio::task::spawn_blocking(move || work(&cluster, index.current(&cluster)?)).await;
        done.map_err(ApiError::internal)?
    }

    /// Like [`Self::with_all`], but without expired devices.
    pub(super) async fn with_active<T: Send + 'static>(
        &self,
        cluster: &Cluster,
        work: impl FnOnce(&Cluster, Vec<Arc<DeviceSummary>>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let active = |cluster: &Cluster, mut devices: Vec<Arc<DeviceSummary>>| {
            devices.retain(|device| !device.is_expired);
            work(cluster, devices)
        };
        self.with_all(cluster, active).await
    }

    fn current(&self, cluster: &Cluster) -> Result<Vec<Arc<DeviceSummary>>, TableError> {
        let mut slot = self.0.lock();
        let was_empty = slot.is_none();
        // After an error the slot stays empty, so that no change is missed.
        let mut cached = slot.take().unwrap_or_else(|| CachedSummaries {
            summaries: Summaries::default(),
            changes: cluster.changes(),
            used_at: Instant::now(),
        });

        let changed = cached.changes.take();
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        cached.summaries.update(&cluster.view(), settings, &changed)?;
        cached.used_at = Instant::now();

        let devices = cached.summaries.by_address.values().cloned().collect();
        *slot = Some(cached);
        if was_empty {
            tokio::spawn(self.clone().free_when_idle());
        }
        Ok(devices)
    }

    async fn free_when_idle(self) {
        loop {
            tokio::time::sleep(IDLE_AFTER / 3).await;
            let Some(mut slot) = self.0.try_lock() else { continue };

            slot.take_if(|cached| cached.used_at.elapsed() >= IDLE_AFTER);
            if slot.is_none() {
                return;
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    /// The summary of a device at 10.1.0.5 with this reading, in a network of this name.
    pub(in crate::console) fn summary(
        row: DeviceRow,
        reading: &Reading,
        network: &str,
    ) -> Arc<DeviceSummary> {
        let row = DeviceRow { address: "10.1.0.5:161".into(), reading: convert::encode(reading), ..row };
        let label =
            NetworkLabel { network: "10.1.0.0/24".into(), name: network.into(), ..NetworkLabel::default() };
        Arc::new(DeviceSummary::new(row, Arc::new(label)))
    }

    #[test]
    fn cached_device_summaries_reflect_address_changes_merges_and_renamed_networks() {
        let settings = |name: &str| {
            let text =
                format!("[discovery]\nsegments = [{{ prefix = \"10.1.0.0/24\", name = \"{name}\" }}]\n");
            Arc::new(Settings::parse(&text).unwrap())
        };
        let put = |tables: &mut MemoryTables, id: &str, address: &str| {
            let row = DeviceRow {
                id: id.into(),
                zone: ANY_ZONE.into(),
                address: address.into(),
                ..DeviceRow::default()
            };
            tables.change(|tables| tables.put(Table::Devices, id.as_bytes(), &row));
        };
        let listed = |summaries: &Summaries| {
            Vec::from_iter(
                summaries.by_address.values().map(|device| format!("{} {}", device.id, device.network.name)),
            )
        };

        let mut tables = MemoryTables::default();
        let mut summaries = Summaries::default();
        put(&mut tables, "a", "10.1.0.10:161");
        put(&mut tables, "b", "10.1.0.9:161");
        put(&mut tables, "c", "10.1.0.11:161");
        summaries
            .update(&tables, settings("Shop"), &ChangeSet { everything: true, rows: Vec::new() })
            .unwrap();
        assert_eq!(listed(&summaries), ["b Shop", "a Shop", "c Shop"]);

        put(&mut tables, "b", "10.2.0.1:161");
        tables.change(|tables| tables.delete(Table::Devices, b"c"));
        let rows = vec![(Table::Devices, "b".into()), (Table::Devices, "c".into())];
        summaries.update(&tables, settings("Shop"), &ChangeSet { everything: false, rows }).unwrap();
        assert_eq!(listed(&summaries), ["a Shop", "b "]);

        summaries.update(&tables, settings("Depot"), &ChangeSet::default()).unwrap();
        assert_eq!(listed(&summaries), ["a Depot", "b "]);
    }
}
