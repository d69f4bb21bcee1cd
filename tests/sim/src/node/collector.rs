//! Simulated collector; mirrors the node's `collector`.
//!
//! It follows the tables through the real change feed, runs the sweeps and reads that the real scheduler says
//! are due for the node's own units, and spools the observations. The printers come from `world`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use quire_coordinator::health::rate::{DemandMeter, WHOLE_RATE};
use quire_coordinator::network::ip_set::unit_hosts;
use quire_coordinator::planner::rate_share;
use quire_coordinator::schedule::coverage::{self, Coverage};
use quire_coordinator::schedule::scheduler::{OwnedDevice, OwnedUnit, Scheduler, Task, TaskLimits};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_node::cluster::ChangeSet;
use quire_node::sim::Handover;
use quire_proto::convert;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    DeviceRow, Observation, Reach, Record, Releases, ReportReach, Silence, SweepMark, Trial, Tried, UnitRow,
};
use tokio::sync::mpsc;

use super::raft::digest;
use super::{NodeSetup, SimNode, instant, members};
use crate::checks::SweepGuard;
use crate::runtime::{
    JoinHandle, chance, lock, monotonic, monotonic_ms, pick, sleep, sleep_ms, spawn, timeout, wall_clock_ms,
};
use crate::world::{printer, reading};

const FOLLOW_INTERVAL_MS: u64 = 200;
const IDLE_MS: u64 = 500;
const BATCH: usize = 500;
const GATHER_MS: u64 = 50;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MS: u64 = 500;
/// Users of the settings.
const USERS: u32 = 2;

/// Commits what the spool holds, oldest first.
pub async fn report(node: Arc<SimNode>) {
    loop {
        loop {
            let observations = node.spool.page(BATCH);
            if observations.is_empty() {
                break;
            }
            let record = Record { node: node.setup.me, observations };
            match node.propose(Kind::Record(record), PROPOSE_TIMEOUT).await.map(|outcome| outcome.result) {
                Ok(Some(Answer::RecordedThrough(through))) => {
                    node.spool.trim(through, node.setup.genuine.then_some(&node.checks));
                }
                Ok(other) => node.checks.violated(format!("a record has the answer {other:?}")),
                Err(_) => break,
            }
        }
        if timeout(Duration::from_millis(PAUSE_MS), node.news.notified()).await.is_ok() {
            sleep_ms(GATHER_MS).await;
        }
    }
}

/// Reports this node's distance to each segment.
pub async fn report_reach(node: Arc<SimNode>) {
    let mut reported = 0;
    loop {
        let (index, settings) = node.settings();
        if index != reported && index > 0 {
            let reaches = settings.discovery.segments.iter().map(|segment| {
                let far = digest(&(node.setup.machine, segment.prefix.to_string())) % 8;
                Reach {
                    segment: segment.prefix.to_string(),
                    hops: (far < 6).then_some((far % 3) as u32),
                    reachable: far != 7,
                    measured_at_ms: wall_clock_ms(),
                    silent: far == 5,
                    // Long ago: that devices are silent to some counts only after hours.
                    turned_ms: 0,
                    ..Reach::default()
                }
            });
            let report = ReportReach { node: node.setup.me, reaches: reaches.collect() };
            if node.propose(Kind::ReportReach(report), PROPOSE_TIMEOUT).await.is_ok() {
                reported = index;
            }
        }
        sleep_ms(5_000).await;
    }
}

struct RunningTask {
    handle: JoinHandle<()>,
    task: Task,
    unit: Option<UnitId>,
    epoch: u64,
    address: Option<IpAddr>,
}

struct Collector {
    node: Arc<SimNode>,
    roster: Scheduler,
    units: BTreeMap<UnitId, UnitRow>,
    handover: Handover,
    saying: Option<JoinHandle<()>>,
    settings: Arc<Settings>,
    settings_index: u64,
    running: BTreeMap<u64, RunningTask>,
    number: u64,
    done: mpsc::Sender<(u64, bool)>,
}

/// What a sweep or read task needs.
#[derive(Clone)]
struct TaskContext {
    node: Arc<SimNode>,
    settings: Arc<Settings>,
    settings_index: u64,
}

/// Collects while the process runs.
pub async fn run(node: Arc<SimNode>) {
    let settings = Arc::new(Settings::default());
    let limits = TaskLimits { sweeps: 4, reads: 16 };
    let roster = Scheduler::new(settings.discovery.schedule.clone(), settings.metering.every_ms, limits);
    // As many as tasks may run at a time.
    let (done, mut ended) = mpsc::channel(64);
    let mut changes = node.feed.subscribe();
    let mut collector = Collector {
        node,
        roster,
        units: BTreeMap::new(),
        handover: Handover::default(),
        saying: None,
        settings,
        settings_index: 0,
        running: BTreeMap::new(),
        number: 0,
        done,
    };
    let (mut looked, mut meter) = (monotonic(), DemandMeter::default());
    collector.follow(&changes.take());
    loop {
        let overdue = collector.handover.overdue(instant(monotonic()));
        if overdue.iter().any(|id| !collector.units.contains_key(id)) {
            collector.follow(&changes.take());
        }
        collector.release_units();
        let NodeSetup { me, zone, .. } = &collector.node.setup;
        let part = collector.node.rate_share();
        // Without settings it sends nothing, as while its first snapshot is on the way.
        if collector.settings_index > 0 {
            collector.node.checks.one_rate_a_zone(zone, *me, part);
        }
        collector.start_due();
        let packets = collector.node.packets_sent.load(Ordering::Relaxed);
        let demand = meter.measure(packets, part, collector.settings.discovery.rate, monotonic_ms());
        let sweeps = collector.running.values().any(|running| matches!(running.task, Task::Sweep { .. }));
        lock(&collector.node.health).set_rate_demand(if sweeps { WHOLE_RATE } else { demand });
        let now = wall_clock_ms();
        let due = collector.roster.poll_timeout().map(|at| at.0.saturating_sub(now));
        let pause = due.filter(|_| !collector.is_idle()).unwrap_or(IDLE_MS).clamp(5, IDLE_MS);
        tokio::select! {
            biased;
            Some((number, fine)) = ended.recv() => collector.end(number, fine),
            () = async {
                changes.changed().await;
                sleep((looked + Duration::from_millis(FOLLOW_INTERVAL_MS)).saturating_sub(monotonic())).await;
            } => {
                looked = monotonic();
                collector.follow(&changes.take());
            }
            () = sleep_ms(pause) => {}
        }
    }
}

impl Collector {
    fn follow(&mut self, seen: &ChangeSet) {
        self.node.update_rate_share();
        let (changed, moved) = (self.follow_settings(), self.follow_units(seen));
        if changed || moved {
            return self.follow_all_devices();
        }
        let disk = self.node.setup.disk.clone();
        for (_, key) in seen.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            match disk.inspect(|image| image.tables.row::<DeviceRow>(Table::Devices, key)).unwrap_or_default()
            {
                Some(row) => self.follow_device(&row),
                None => self.roster.remove_device(&DeviceId::from(String::from_utf8_lossy(key).into_owned())),
            }
        }
    }

    /// True when they have changed.
    fn follow_settings(&mut self) -> bool {
        let (index, settings) = self.node.settings();
        if index == self.settings_index {
            return false;
        }
        self.roster.set_settings(settings.discovery.schedule.clone(), settings.metering.every_ms);
        (self.settings, self.settings_index) = (settings, index);
        let exclude = self.settings.discovery.exclude.clone();
        lock(&self.node.exclude).clone_from(&exclude);
        self.stop(|running| {
            matches!(running.task, Task::Sweep { .. })
                || running.address.is_some_and(|ip| exclude.iter().any(|prefix| prefix.contains(&ip)))
        });
        true
    }

    /// True when this node has other units than before.
    fn follow_units(&mut self, seen: &ChangeSet) -> bool {
        let before: Vec<UnitId> = self.units.keys().cloned().collect();
        let (me, now) = (self.node.setup.me, instant(monotonic()));
        let disk = self.node.setup.disk.clone();
        if seen.everything {
            self.units.clear();
            self.handover.clear_outgoing();
            for row in disk.inspect(|image| rows::units(&image.tables)).unwrap_or_default() {
                let id = row.unit.parse().ok();
                if let Some(id) = id.filter(|id| self.handover.is_ours(me, id, &row, now)) {
                    self.units.insert(id, row);
                }
            }
        }
        let touched = seen.rows.iter().filter(|(table, _)| *table == Table::Units);
        let named = touched.filter_map(|(_, key)| String::from_utf8_lossy(key).parse::<UnitId>().ok());
        for id in named.chain(self.handover.overdue(now)) {
            let row = disk.inspect(|image| rows::unit(&image.tables, &id)).unwrap_or_default();
            if row.is_none() {
                self.handover.forget(&id);
            }
            match row.filter(|row| self.handover.is_ours(me, &id, row, now)) {
                Some(row) => drop(self.units.insert(id, row)),
                None => drop(self.units.remove(&id)),
            }
        }
        let own: Vec<OwnedUnit> = self.units.iter().map(|(id, row)| OwnedUnit::of(id, row)).collect();
        self.roster.set_units(&own);
        let moved = seen.everything || !self.units.keys().eq(&before);
        if moved {
            self.roster.forget_foreign();
        }
        let epochs: BTreeMap<UnitId, u64> =
            self.units.iter().map(|(id, row)| (id.clone(), row.epoch)).collect();
        self.stop(|running| match &running.task {
            Task::Sweep { unit, .. } => epochs.get(unit) != Some(&running.epoch),
            Task::Read { .. } => false,
        });
        moved
    }

    fn follow_all_devices(&mut self) {
        let units: Vec<UnitId> = self.units.keys().cloned().collect();
        let mut devices = Vec::new();
        self.node.setup.disk.inspect(|image| {
            for unit in &units {
                let Some(prefix) = unit.prefix() else { continue };
                let _ = rows::devices_in(&image.tables, unit.zone(), prefix, |row| {
                    devices.push(row);
                    true
                });
            }
        });
        let there: BTreeSet<String> = devices.iter().map(|row| row.id.clone()).collect();
        devices.iter().for_each(|row| self.follow_device(row));
        self.roster.retain_devices(|id| there.contains(id.as_str()));
    }

    fn follow_device(&mut self, row: &DeviceRow) {
        let unit = row.unit.parse::<UnitId>().ok().filter(|unit| self.units.contains_key(unit));
        match unit.filter(|_| !excluded(&self.settings, &row.address)) {
            Some(unit) => self.roster.set_device(&OwnedDevice::of(row, unit), Millis(wall_clock_ms())),
            None => self.roster.remove_device(&DeviceId::from(row.id.clone())),
        }
    }

    fn stop(&mut self, which: impl Fn(&RunningTask) -> bool) {
        let numbers: Vec<u64> =
            self.running.iter().filter(|(_, running)| which(running)).map(|(number, _)| *number).collect();
        for number in numbers {
            if let Some(running) = self.running.remove(&number) {
                running.handle.abort();
                self.roster.handle_stopped(&running.task);
            }
        }
    }

    /// Releases the units that moved to another node, and commits the release.
    fn release_units(&mut self) {
        let running = &self.running;
        let runs = |id: &UnitId| running.values().any(|running| running.unit.as_ref() == Some(id));
        let releases = self.handover.releases(runs, instant(monotonic()));
        if releases.is_empty() || self.saying.as_ref().is_some_and(|saying| !saying.is_finished()) {
            return;
        }
        let node = Arc::clone(&self.node);
        self.saying = Some(spawn(async move {
            if node.propose(Kind::Release(Releases { releases }), PROPOSE_TIMEOUT).await.is_ok() {
                node.checks.count("units let go of");
            }
        }));
    }

    fn end(&mut self, number: u64, fine: bool) {
        let Some(running) = self.running.remove(&number) else { return };
        match fine {
            true => self.roster.handle_done(&running.task, Millis(wall_clock_ms())),
            false => self.roster.handle_failed(&running.task, Millis(wall_clock_ms())),
        }
    }

    fn is_idle(&self) -> bool {
        self.node.world.is_quiet() || self.node.has_unusable_settings.load(Ordering::Relaxed)
    }

    fn start_due(&mut self) {
        self.roster.set_sweeping(self.node.raft_status().quorum);
        if self.is_idle() {
            return;
        }
        while let Some(task) = self.roster.poll(Millis(wall_clock_ms())) {
            let tools = TaskContext {
                node: Arc::clone(&self.node),
                settings: Arc::clone(&self.settings),
                settings_index: self.settings_index,
            };
            self.number += 1;
            let (number, done) = (self.number, self.done.clone());
            let (mut epoch, mut address) = (0, None);
            let of: Option<UnitId>;
            let handle = match &task {
                Task::Sweep { unit, epoch: under, started_at } => {
                    let Some(row) = self.units.get(unit).cloned() else {
                        self.roster.handle_failed(&task, Millis(wall_clock_ms()));
                        continue;
                    };
                    epoch = under.0;
                    of = Some(unit.clone());
                    self.node.checks.count("sweeps begun");
                    let sweep = Sweep::new(tools, row, *under, *started_at);
                    spawn(async move {
                        let fine = sweep.run().await;
                        let _ = done.send((number, fine)).await;
                    })
                }
                Task::Read { device } => {
                    let row = self.node.setup.disk.inspect(|image| rows::device(&image.tables, device));
                    let Some(row) =
                        row.unwrap_or_default().filter(|row| !excluded(&self.settings, &row.address))
                    else {
                        self.roster.handle_done(&task, Millis(wall_clock_ms()));
                        continue;
                    };
                    of = row.unit.parse().ok();
                    let under =
                        Epoch(of.as_ref().and_then(|unit| self.units.get(unit)).map_or(0, |unit| unit.epoch));
                    address = row.address.parse().ok().map(|at: SocketAddr| at.ip());
                    spawn(async move {
                        tools.read_known(&row, under).await;
                        let _ = done.send((number, true)).await;
                    })
                }
            };
            self.running.insert(number, RunningTask { handle, task, unit: of, epoch, address });
        }
    }
}

fn excluded(settings: &Settings, address: &str) -> bool {
    let Ok(at) = address.parse::<SocketAddr>() else { return true };
    settings.discovery.exclude.iter().any(|prefix| prefix.contains(&at.ip()))
}

impl TaskContext {
    /// Waits for its turn and sends; false where the address is excluded by now.
    async fn send(&self, at: SocketAddr, packets: u32) -> bool {
        self.node.await_send_slot(packets).await;
        // The engine refuses at the moment of sending, whatever was begun.
        if lock(&self.node.exclude).iter().any(|prefix| prefix.contains(&at.ip())) {
            return false;
        }
        let (_, known) = self.node.settings();
        let old = self.node.settings_age() > Duration::from_secs(1);
        let forbidden = old && excluded(&known, &at.to_string());
        self.node.checks.no_packet_to_the_excluded(self.node.setup.me, &at.to_string(), forbidden);
        let NodeSetup { me, zone, genuine: rightful, .. } = &self.node.setup;
        // A copy of a machine has a part that is the other's, until it is shut out.
        if *rightful {
            self.node.checks.budget_kept(zone, (*me, self.node.rate_share()), packets, known.discovery.rate);
        }
        sleep_ms(pick(2..30)).await;
        true
    }

    fn observation(&self, unit: &str, epoch: Epoch, at: Option<SocketAddr>, what: What) -> Observation {
        Observation {
            unit: unit.to_owned(),
            epoch: epoch.0,
            address: at.map(|at| at.to_string()).unwrap_or_default(),
            at_ms: wall_clock_ms(),
            what: Some(what),
            ..Observation::default()
        }
    }

    fn report(&self, observation: Observation) {
        match self.node.spool.append(observation) {
            true => self.node.news.notify_one(),
            false => self.node.checks.count("observations lost to a full disk"),
        }
    }

    /// Reads a printer; false when it stays silent.
    async fn read(&self, unit: &str, epoch: Epoch, at: SocketAddr, credential: u32) -> bool {
        let Some(found) = printer(at.ip()) else { return false };
        if !self.send(at, 3).await || chance(20) {
            return false;
        }
        let what = What::Reading(convert::encode(&reading(&found)));
        let observation = self.observation(unit, epoch, Some(at), what);
        self.report(Observation { credential, ..observation });
        self.node.checks.count("readings made");
        true
    }

    async fn read_known(&self, row: &DeviceRow, epoch: Epoch) {
        let Ok(at) = row.address.parse::<SocketAddr>() else { return };
        if !self.read(&row.unit, epoch, at, row.credential).await {
            let silence = What::Silence(Silence { device: row.id.clone() });
            self.report(self.observation(&row.unit, epoch, Some(at), silence));
        }
    }
}

struct Sweep {
    tools: TaskContext,
    row: UnitRow,
    prefix: IpNet,
    epoch: Epoch,
    coverage: Coverage,
    mark: SweepMark,
    /// Known to the checks while it lasts.
    _sweeping: SweepGuard,
}

impl Sweep {
    fn new(tools: TaskContext, row: UnitRow, epoch: Epoch, started_at: Millis) -> Sweep {
        let prefix = row.prefix.parse().unwrap_or_default();
        let before = row.sweep.clone().unwrap_or_default();
        let coverage = Coverage::resume(prefix, &before, started_at.0, tools.settings_index);
        let mark = SweepMark {
            started_at_ms: started_at.0,
            settings_index: tools.settings_index,
            ..SweepMark::default()
        };
        let _sweeping = tools.node.checks.begin_sweep(&row.unit, epoch.0, tools.node.setup.me);
        let (me, unit) = (tools.node.setup.me, &row.unit);
        tools.node.checks.log(|| {
            format!(
                "node {me} sweeps {unit} as of {}; asked at {}, {before:?}",
                started_at.0, row.asked_at_ms
            )
        });
        Sweep { tools, row, prefix, epoch, coverage, mark, _sweeping }
    }

    fn report_progress(&mut self) {
        self.mark.covered = self.coverage.take_mark().into();
        let what = What::Sweep(self.mark.clone());
        self.tools.report(self.tools.observation(&self.row.unit, self.epoch, None, what));
    }

    async fn run(mut self) -> bool {
        let port = self.tools.settings.discovery.port;
        let hosts: Vec<SocketAddr> =
            unit_hosts(self.prefix, &self.row.segment).map(|ip| SocketAddr::new(ip, port)).collect();
        self.mark.total = hosts.len() as u32;
        self.report_progress();
        for (n, host) in hosts.iter().enumerate() {
            if self.coverage.is_covered(host.ip()) || excluded(&self.tools.settings, &host.to_string()) {
                continue;
            }
            if !self.visit(*host).await {
                return false;
            }
            self.coverage.cover(host.ip());
            // More often than the node does, so that short runs see many marks.
            if n % 4 == 3 {
                self.report_progress();
            }
        }
        self.mark.finished = true;
        self.report_progress();
        self.tools.node.checks.count("sweeps finished");
        true
    }

    /// False when the sweep cannot go on.
    async fn visit(&mut self, host: SocketAddr) -> bool {
        if !self.tools.send(host, 1).await {
            return true;
        }
        let Some(found) = printer(host.ip()) else { return true };
        let Some(user) = found.user else {
            self.tools.read(&self.row.unit, self.epoch, host, 1).await;
            return true;
        };
        let Some(place) = self.coverage.offset_of(host.ip()) else { return true };
        let (started, under) = (self.mark.started_at_ms, self.tools.settings_index);
        let mut number = coverage::users_tried(&self.row, started, under, place);
        while number < USERS {
            let trial = Trial {
                node: self.tools.node.setup.me,
                unit: self.row.unit.clone(),
                epoch: self.epoch.0,
                started_at_ms: started,
                settings_index: under,
                tried: vec![Tried { address: place, users: number + 1 }],
            };
            if self.tools.node.propose(Kind::Trial(trial), PROPOSE_TIMEOUT).await.is_err() {
                return false;
            }
            let node = self.tools.node.setup.me;
            self.tools.node.checks.one_trial_a_sweep(&host.to_string(), (started, under), number, node);
            if !self.tools.send(host, 1).await {
                return true;
            }
            if number == user {
                self.tools.read(&self.row.unit, self.epoch, host, user + 2).await;
                return true;
            }
            number += 1;
        }
        true
    }
}

impl SimNode {
    fn update_rate_share(&self) {
        let (who, times) =
            ((self.setup.me, self.setup.zone.as_str()), (monotonic_ms(), Millis(wall_clock_ms())));
        let meta = self.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default();
        lock(&self.share).handle_tables(&members(&self.setup.disk), &meta, who, times);
    }

    /// This node's share of the zone's packet rate.
    fn rate_share(&self) -> f64 {
        let mut share = lock(&self.share);
        if let Some(at) = lock(&self.health).steady_at() {
            share.handle_steady(at);
        }
        share.fraction(monotonic_ms())
    }

    /// Waits until this node's share of the rate allows it to send `packets`.
    async fn await_send_slot(&self, packets: u32) {
        let mut last = self.last_turn.lock().await;
        loop {
            let interval = rate_share::packet_interval(self.settings().1.discovery.rate, self.rate_share());
            let wait = (last.0 + interval * last.1).saturating_sub(monotonic());
            if wait.is_zero() {
                *last = (monotonic(), packets);
                self.packets_sent.fetch_add(packets.into(), Ordering::Relaxed);
                return;
            }
            // The part may be another one meanwhile.
            sleep(wait.min(Duration::from_millis(IDLE_MS))).await;
        }
    }
}
