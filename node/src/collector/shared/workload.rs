//! The units that this node works on, the schedule of their sweeps and reads, and their measured costs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_cluster::clock;
use quire_coordinator::discovery::segments;
use quire_coordinator::planner::cost::{CostTracker, WorkFrequency};
use quire_coordinator::planner::unit_index::{self, UnitIndex};
use quire_coordinator::schedule::local_hours::LocalHours;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::scheduler::{Scheduler, Task, TaskLimits};
use quire_coordinator::schedule::turns::SurveySettings;
use quire_coordinator::settings::{NetworkRate, Settings};
use quire_coordinator::store::tables::{Table, TableError, TableRead as _};
use quire_device::web::browser::Browser;
use quire_proto::address;
use quire_proto::id::UnitId;
use quire_proto::store::command::Kind;
use quire_proto::store::{DeviceRow, Meta, ReportCosts, UnitRow};

use super::access::AccessCache;
use super::context::TaskContext;
use super::credentials;
use super::readers::OtherReaders;
use super::stand_in::StandIn;
use crate::collector::host::{Host, HostTables};
use crate::collector::tasks;

const DAY_MS: f64 = 86_400_000.0;

/// How often the measured costs of units are compared with the plan's.
const COST_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit for committing a cost report. The next report repeats it.
const COST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Devices read at the same time. Each has one request in flight; a task takes some 10 KB.
pub(crate) const MAX_CONCURRENT_READS: usize = 256;

/// Units swept at a time, under the node's one packet rate limit: while one awaits its last answers, the
/// others go on. 32 x 256 addresses of about 250 bytes take two megabytes in the engine.
pub(crate) const MAX_CONCURRENT_SWEEPS: usize = 32;

/// How a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskOutcome {
    /// The task completed.
    Done,
    /// The task completed without an answer: from its device, or from any address of a unit that has devices.
    Silent,
    /// A sweep finished its first pass, and has addresses left for the second.
    FirstPass,
    /// The task could not complete.
    Failed,
    /// The task was cancelled.
    Stopped,
}

/// The state that the loop keeps current, and lends to its parts.
pub(crate) struct Workload {
    pub(crate) host: Host,
    pub(crate) context: TaskContext,
    pub(crate) scheduler: Scheduler,
    /// Which networks are within their hours.
    pub(crate) hours: LocalHours,
    /// Only the units that this node works on, without blocks.
    pub(crate) units: BTreeMap<UnitId, UnitRow>,
    pub(crate) unit_index: UnitIndex,
    pub(crate) readers: OtherReaders,
    pub(crate) stand_in: StandIn,
    pub(crate) costs: CostTracker,
    /// As of the last sync.
    pub(crate) cluster_version: u32,
    costs_reported_at: Instant,
}

impl Workload {
    pub(crate) fn new(context: TaskContext) -> Self {
        let settings = &context.settings;
        let limits = TaskLimits { sweeps: MAX_CONCURRENT_SWEEPS, reads: MAX_CONCURRENT_READS };
        Workload {
            host: context.host.clone(),
            scheduler: Scheduler::new(
                settings.discovery.schedule.clone(),
                settings.metering.every_ms,
                limits,
            ),
            context,
            hours: LocalHours::default(),
            units: BTreeMap::new(),
            unit_index: UnitIndex::default(),
            readers: OtherReaders::default(),
            stand_in: StandIn::default(),
            costs: CostTracker::default(),
            cluster_version: 0,
            costs_reported_at: clock::monotonic(),
        }
    }

    /// Whether new tasks may start; running ones finish in any case. On a full disk, a new task would use space for
    /// more than its readings.
    pub(crate) fn may_start(&self) -> bool {
        self.context.has_settings && !self.host.is_disk_short()
    }

    /// While the search is paused, only known printers get packets.
    pub(crate) fn is_paused(&self) -> bool {
        self.context.settings.discovery.paused
    }

    /// Whether neither a pause nor its search hours keep probes out of a range.
    pub(crate) fn may_search(&self, range: &UnitId) -> bool {
        !self.is_paused() && self.hours.is_open(range.prefix())
    }

    /// The limit of a unit's network, if that has its own.
    pub(crate) fn network_rate(&self, unit: &UnitId) -> Option<NetworkRate> {
        self.hours.rules_at(unit.prefix()).rate
    }

    /// The packets a second of this node's zone; 0 is unlimited.
    pub(crate) fn zone_rate(&self) -> u32 {
        self.context.settings.discovery.rate_in(&self.host.me().zone)
    }

    pub(crate) fn survey_settings(&self) -> SurveySettings {
        SurveySettings::of(&self.context.settings.discovery)
    }

    pub(crate) fn may_sweep(&self) -> bool {
        !self.is_paused() && self.host.has_quorum() && self.stand_in.units.is_empty()
    }

    /// Tells the scheduler how a task has ended.
    pub(crate) fn finish_task(&mut self, task: &Task, outcome: TaskOutcome) {
        if !self.scheduler.may_defer_results(task, clock::now()) {
            self.host.spool().flush();
        }

        match outcome {
            TaskOutcome::Done => self.scheduler.handle_done(task, clock::now()),
            TaskOutcome::Silent => self.scheduler.handle_silent(task, clock::now()),
            TaskOutcome::FirstPass => self.scheduler.handle_first_pass(task, clock::now()),
            TaskOutcome::Failed => self.scheduler.handle_failed(task, clock::now()),
            TaskOutcome::Stopped => self.scheduler.handle_stopped(task),
        }
    }

    /// Reports the measured costs of this node's units where they differ from the plan's.
    pub(crate) fn report_costs(&mut self) {
        let now = clock::monotonic();
        let rows = self.units.len() + self.scheduler.devices();
        if now.duration_since(self.costs_reported_at)
            < COST_REPORT_INTERVAL.max(pacing::scan_interval(rows as u64))
        {
            return;
        }
        self.costs_reported_at = now;

        let discovery = &self.context.settings.discovery;
        let every_ms = self.context.settings.metering.every_ms.max(1);
        let frequency = WorkFrequency {
            reads_a_day: DAY_MS / every_ms as f64,
            sweeps_a_day: discovery.schedule.slots_per_day(),
        };
        let units = &self.units;
        let device_counts = self.scheduler.devices_by_unit();
        let owned = |unit: &UnitId| Some((units.get(unit)?, device_counts.get(unit).copied().unwrap_or(0)));
        let costs = self.costs.changed_costs(owned, frequency);
        if costs.is_empty() {
            return;
        }

        let report = Kind::ReportCosts(ReportCosts { node: self.host.me().id.0, costs });
        let host = self.host.clone();
        // Not awaited: the next report repeats what this one fails to commit.
        tasks::spawn(async move {
            if let Err(error) = host.propose(report, COST_REPORT_TIMEOUT).await {
                tracing::debug!(%error, "costs not reported yet");
            }
        });
    }

    pub(crate) fn apply_settings(&mut self, settings: Arc<Settings>, meta: &Meta) {
        if settings.http.chromium && !Browser::is_installed() {
            tracing::info!(
                "[http] chromium is on, but {}. Pages that need JavaScript are handed to a node of this cluster that has a \
                 browser, if there is one",
                quire_platform::advice::NO_BROWSER
            );
        }

        self.apply_credentials(&settings, meta);
        self.context.web = Arc::new(self.context.web.with_empty_cache());

        self.hours = LocalHours::new(&settings, &self.host.me().zone);
        self.scheduler.set_hours(self.hours.clone());
        self.hours.advance(clock::now());
        self.scheduler.set_settings(settings.discovery.schedule.clone(), settings.metering.every_ms);
        self.context.settings = settings;
        self.context.has_settings = true;
    }

    /// Loads the credentials of new settings. The context must still have the old settings.
    fn apply_credentials(&mut self, settings: &Settings, meta: &Meta) {
        let (credentials, numbers) = credentials::numbered(settings, meta);
        let has_same_count = numbers.len() == self.context.credential_numbers.len();
        self.context.credential_numbers = Arc::new(numbers);
        let old = &self.context.settings;
        let has_same_scope = old.discovery.segments == settings.discovery.segments
            && old.discovery.exclude == settings.discovery.exclude;
        if !self.context.has_settings || !old.queries_like(settings) || !has_same_scope || !has_same_count {
            self.context.credentials = Arc::new(credentials);
            // Reads under way keep the old cache: their results say nothing about the new credentials.
            self.context.access = AccessCache::default();
        }

        let configured = credentials::ConfiguredCredentials::new(
            settings,
            meta,
            &self.host.me().zone,
            &self.context.credentials,
            &self.context.credential_numbers,
        );
        self.context.configured = Arc::new(configured);
    }

    /// The unit in which this node reads a device. `None` if there is none, or the operator refused the device's network.
    pub(crate) fn unit_of(&self, tables: &HostTables, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
        let unit = match self.readers.reader_of(row) {
            Some((reader, unit)) => (reader == self.host.me().id).then_some(unit),
            None => self.containing_unit(tables, row)?,
        };
        let Some(unit) = unit else { return Ok(None) };

        if let Some(peer) = address::socket(&row.address)
            && segments::is_refused(tables, unit.as_str(), peer.ip())?
        {
            return Ok(None);
        }
        Ok(Some(unit))
    }

    /// The unit that the device's row names, if this node has it. If the plan no longer has that unit, this node's
    /// unit that contains the address.
    fn containing_unit(&self, tables: &HostTables, row: &DeviceRow) -> Result<Option<UnitId>, TableError> {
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

        let is_ours = unit_index::is_read_in_zone(tables, row, &self.host.me().zone, unit.zone())?;
        Ok(is_ours.then_some(unit))
    }
}
