//! The part that finds printers: it sweeps ranges, searches blocks, and follows hints. `explore` asks routers for networks.

mod blocks;
mod communities;
pub(super) mod diagnose;
pub(super) mod explore;
mod gateways;
pub(super) mod hinted;
mod large_networks;
mod outages;
mod probes;
mod surveys;
pub(super) mod sweep;
mod turns;
mod twins;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use quire_cluster::clock;
use quire_coordinator::discovery::segments;
use quire_coordinator::schedule::scheduler::Task;
use quire_coordinator::schedule::search_load::SearchLoad;
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_coordinator::store::search_log;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{DeviceId, Epoch, Millis, NodeId, UnitId};
use quire_proto::store::{DeviceRow, Meta, UnitRow};
use tokio_util::sync::CancellationToken;

use self::communities::PrinterCommunities;
use self::gateways::GatewaySamples;
use self::hinted::HintedWork;
use self::large_networks::LargeNetworks;
use self::surveys::RangeSurveys;
use self::sweep::UnitSweep;
use self::turns::SweepTurns;
use self::twins::TwinReads;
use super::host::{Host, HostTables};
use super::shared::workload::{MAX_CONCURRENT_SWEEPS, TaskOutcome, Workload};
use super::tasks::{TaskSet, catch_panic};

/// How often neighbour tables are matched with the units while first passes start.
const NEIGHBOURS_INTERVAL: Duration = Duration::from_secs(60);

/// A pass of a sweep in progress.
struct RunningSweep {
    stop: CancellationToken,
    /// The epoch of the grant that it works under.
    epoch: Epoch,
    started_at: Instant,
    /// Whether its duration is a cost sample: not if it is resumed, or waits behind the probes of blocks.
    measures_cost: bool,
    /// A person has named its range.
    is_urgent: bool,
    /// Its network has a rate of its own, so nothing else waits for it.
    is_slow: bool,
}

type RunningSweeps = BTreeMap<UnitId, RunningSweep>;

/// The searches of one node.
pub(super) struct Searcher {
    sweeps: RunningSweeps,
    /// The tasks of `sweeps`.
    tasks: TaskSet<(Task, TaskOutcome)>,
    blocks: LargeNetworks,
    hinted: HintedWork,
    turns: SweepTurns,
    surveys: RangeSurveys,
    twins: TwinReads,
    gateways: GatewaySamples,
    communities: PrinterCommunities,
    had_quorum: bool,
    /// When the neighbour tables were last matched with the node's units.
    neighbours_read_at: Option<Instant>,
}

impl Searcher {
    pub(super) fn new(me: NodeId) -> Self {
        Searcher {
            sweeps: RunningSweeps::new(),
            tasks: TaskSet::new(),
            blocks: LargeNetworks::new(me),
            hinted: HintedWork::default(),
            turns: SweepTurns::default(),
            surveys: RangeSurveys::default(),
            twins: TwinReads::default(),
            gateways: GatewaySamples::default(),
            communities: PrinterCommunities::default(),
            had_quorum: false,
            neighbours_read_at: None,
        }
    }

    /// The searches under way. Those in networks with a rate of their own do not count, and the backlogs of other work are
    /// left to the caller.
    pub(super) fn load(&self, work: &Workload) -> SearchLoad {
        let sweeps = self.sweeps.values().filter(|running| !running.is_slow);
        SearchLoad {
            sweeps: sweeps.clone().count(),
            routine_sweeps: sweeps.filter(|running| !running.is_urgent).count(),
            foreground_surveys: self.surveys.foreground_count(),
            has_block_search: self.blocks.fast().is_busy(),
            has_block_steps: self.blocks.fast().has_running_steps(),
            has_gateway_sample: self.gateways.holds_others(),
            waits_for_peers: work.scheduler.waits_for_peers(clock::now()),
            is_in_branch: self.turns.line_users().is_some(),
            ..SearchLoad::default()
        }
    }

    /// Whether the paced search of silent ranges cannot keep its pace.
    pub(super) fn is_behind(&self) -> bool {
        self.blocks.fast().is_behind()
    }

    /// The units in which a sweep runs.
    pub(super) fn busy_units(&self) -> impl Iterator<Item = &UnitId> {
        self.sweeps.keys()
    }

    pub(super) fn own_blocks(&self) -> impl Iterator<Item = &UnitId> {
        self.blocks.fast().owned()
    }

    pub(super) fn owns_block(&self, id: &UnitId) -> bool {
        self.blocks.fast().owns(id)
    }

    /// Starts the work that the scheduler does not time.
    pub(super) fn advance(&mut self, work: &mut Workload) -> Result<(), TableError> {
        self.follow_quorum(work);
        self.communities.reload_if_due(&work.context)?;
        self.turns.limit_networks(work);
        outages::repeat_gaps(work);
        self.hinted.start_hinted(work, &self.sweeps)?;
        self.blocks.search_blocks(work, &self.sweeps, self.turns.line_users());
        self.twins.start_due(work)?;
        self.surveys.start_due(work, self.load(work))
    }

    /// Discards recent silence when the quorum is lost, because this node may be cut off from the printers too. In its own
    /// ranges, the next grant does that.
    fn follow_quorum(&mut self, work: &Workload) {
        let has_quorum = work.host.has_quorum();
        if !std::mem::replace(&mut self.had_quorum, has_quorum) || has_quorum {
            return;
        }

        self.blocks.discard_unreported();
        self.surveys.interrupt();
        let borrowed = self.sweeps.iter().filter(|(unit, _)| !work.units.contains_key(unit));
        borrowed.for_each(|(_, running)| running.stop.cancel());
    }

    /// Waits until a task has ended or a hint has arrived. Cancel safe.
    pub(super) async fn wait(&mut self, host: &Host) {
        tokio::select! {
            biased;
            () = self.tasks.wait() => {}
            () = self.blocks.wait() => {}
            () = self.hinted.tasks.wait() => {}
            () = self.surveys.tasks.wait() => {}
            () = self.twins.tasks.wait() => {}
            () = self.gateways.tasks.wait() => {}
            () = host.hints().queued.notified() => {}
        }
    }

    /// Takes the results of the tasks that have ended.
    pub(super) fn finish_tasks(&mut self, work: &mut Workload) -> anyhow::Result<()> {
        while let Some(joined) = self.tasks.try_join_next() {
            let (task, outcome) = joined.context("sweep an address range")?;
            if let Task::Sweep { unit, .. } = &task {
                self.gateways.end_pass(unit);
                self.finish_sweep(work, unit, outcome);
            }
            work.finish_task(&task, outcome);
        }

        self.blocks.finish_tasks(work)?;
        while let Some(joined) = self.hinted.tasks.try_join_next() {
            self.hinted.finish_hinted(work, joined.context("follow a hint")?);
        }
        while let Some(joined) = self.surveys.tasks.try_join_next() {
            let (unit, was_stopped) = joined.context("survey an address range")?;
            self.surveys.finish(unit, was_stopped);
        }
        while let Some(joined) = self.gateways.tasks.try_join_next() {
            self.gateways.finish(&joined.context("sample gateways")?);
            self.neighbours_read_at = None;
        }
        while let Some(joined) = self.twins.tasks.try_join_next() {
            self.twins.finish(&joined.context("read the printers of a second place")?);
        }
        Ok(())
    }

    /// Ends the tasks, spools the progress, and passes the open hints to other nodes.
    pub(super) async fn shut_down(&mut self, work: &Workload) -> Result<(), TableError> {
        self.blocks.report_blocks(work);
        self.tasks.shutdown().await;
        self.surveys.tasks.shutdown().await;
        self.twins.tasks.shutdown().await;
        self.gateways.tasks.shutdown().await;
        self.hinted.tasks.shutdown().await;
        hinted::pass_on_hints(&work.host).await
    }

    /// Stops the probes under way. Sweeps then resume, or start over if new settings query devices differently.
    pub(super) fn interrupt(&mut self) {
        self.sweeps.values().for_each(|running| running.stop.cancel());
        self.surveys.interrupt();
        self.twins.interrupt();
        self.gateways.interrupt();
        self.neighbours_read_at = None;
        self.hinted.interrupt();
        self.blocks.interrupt();
    }

    /// Stops the probes in the networks whose search hours have ended, and begins the search of blocks whose hours have begun.
    pub(super) fn follow_hours(&mut self, work: &Workload) {
        let closed = self.sweeps.iter().filter(|(unit, _)| !work.may_search(unit));
        closed.for_each(|(_, running)| running.stop.cancel());
        self.surveys.follow_hours(work);
        self.gateways.interrupt();
        self.neighbours_read_at = None;
        self.hinted.interrupt();
        self.blocks.follow_hours(work);
    }

    pub(super) fn handle_new_settings(&mut self, work: &Workload) {
        self.turns.mark_all_changed();
        self.surveys.follow_hours(work);
        self.blocks.follow_rates(work);
    }

    pub(super) fn handle_changed_unit(&mut self, id: &UnitId) {
        self.turns.mark_changed(id);
    }

    /// Takes the signs of life in a unit of any node as evidence.
    pub(super) fn learn_from(&mut self, work: &Workload, row: &UnitRow) {
        self.blocks.learn_from(&work.host.me().zone, row);
        self.twins.learn_from(work.host.me().id, row);
    }

    /// Follows a block's row; `None` if the block is not this node's.
    pub(super) fn follow_block(&mut self, work: &mut Workload, id: &UnitId, row: Option<&UnitRow>) {
        if row.is_none() && self.owns_block(id) {
            self.hinted.interrupt();
        }
        self.blocks.follow_block(work, id, row);
    }

    /// Adds this node's blocks to a new index of its units, and derives all turns again.
    pub(super) fn handle_reloaded_units(&mut self, work: &mut Workload) {
        self.turns.mark_all_changed();
        self.blocks.fast().index_blocks(work);
    }

    pub(super) fn handle_gained_units(&mut self) {
        self.neighbours_read_at = None;
    }

    pub(super) fn handle_lost_units(&mut self) {
        self.hinted.interrupt();
    }

    /// Follows the leader's time and the grants, once the units of `work` are current.
    pub(super) fn follow_plan(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        meta: &Meta,
    ) -> Result<(), TableError> {
        self.blocks.follow_rules(work, meta);
        self.turns.follow(work, tables, meta, &mut self.blocks, &mut self.surveys)?;
        self.turns.limit_networks(work);
        self.cancel_stale_sweeps(work);
        Ok(())
    }

    /// Begins, repeats or ends the search for a known device.
    pub(super) fn follow_device(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        row: &DeviceRow,
    ) -> Result<(), TableError> {
        self.communities.follow_device(&work.context, row);
        self.hinted.follow_lost(work, tables, row)
    }

    pub(super) fn forget_device(&mut self, id: &DeviceId) {
        self.hinted.lost.forget(id);
    }

    pub(super) fn start_sweep(
        &mut self,
        work: &mut Workload,
        task: &Task,
        unit: &UnitId,
        epoch: Epoch,
        started_at: Millis,
    ) {
        let Some(row) = self.turns.row(work, unit).cloned() else {
            return work.scheduler.handle_failed(task, clock::now());
        };
        let Some(prefix) = unit.prefix() else { return work.scheduler.handle_failed(task, clock::now()) };

        let load = self.load(work);
        let is_urgent = search_log::is_urgent(&row);
        let is_slow = work.network_rate(unit).is_some();
        let is_rushed = load.rushes_sweep(is_urgent, search_log::is_in_small_network(&row));
        let defers_marks = work.units.len() > MAX_CONCURRENT_SWEEPS && !is_rushed;

        let mark = row.sweep.clone().unwrap_or_default();
        let bitmap = SweepBitmap::resume(prefix, &mark, started_at.0, work.context.settings_index);
        let is_from_start = bitmap.is_empty();
        let sweep = match UnitSweep::new(&work.context, row, epoch, started_at, bitmap) {
            Ok(sweep) => sweep.with_deferred_marks(defers_marks).with_both_passes(is_rushed),
            Err(fault) => {
                tracing::error!(%unit, %fault, "cannot load the devices of an address range from the database, so its sweep is postponed: check this node's disk");
                return work.scheduler.handle_failed(task, clock::now());
            }
        };

        let stop = CancellationToken::new();
        let running = RunningSweep {
            stop: stop.clone(),
            epoch,
            started_at: clock::monotonic(),
            is_urgent,
            is_slow,
            measures_cost: is_from_start && !is_slow && !sweep.is_second_pass() && load.measures_sweep_cost(),
        };
        self.sweeps.insert(unit.clone(), running);

        let context = work.context.clone();
        let task = task.clone();
        let unit = unit.clone();
        self.tasks.spawn(async move {
            let outcome = catch_panic(unit, sweep.run(&context, &stop)).await;
            (task, outcome.unwrap_or(TaskOutcome::Failed))
        });
    }

    /// Removes a sweep from the running tasks, and records its cost.
    fn finish_sweep(&mut self, work: &mut Workload, unit: &UnitId, outcome: TaskOutcome) {
        let Some(running) = self.sweeps.remove(unit).filter(|_| work.units.contains_key(unit)) else {
            return;
        };

        let elapsed_ms = clock::monotonic().duration_since(running.started_at).as_millis() as u64;
        match (running.measures_cost, outcome) {
            (true, TaskOutcome::Done) => work.costs.record_sweep(unit, elapsed_ms),
            (true, TaskOutcome::FirstPass) => work.costs.record_first_pass(unit, elapsed_ms),
            (false, TaskOutcome::Done) => work.costs.record_second_pass(unit, elapsed_ms),
            _ => {}
        }
    }

    /// Before first passes start, tells the scheduler which units have an address in the neighbour table of this
    /// machine or of a router, or a gateway that answers.
    pub(super) fn sync_live_units(&mut self, work: &mut Workload) {
        let is_waiting = |id: &UnitId| {
            let row = self.turns.row(work, id);
            let row = row.filter(|_| work.hours.is_open(id.prefix()));
            row.is_some_and(|row| row.sweep.is_none() || self.sweeps.contains_key(id) && row.swept_at_ms == 0)
        };
        if self.gateways.retain(is_waiting) {
            self.neighbours_read_at = None;
        }

        self.read_live_units(work);
        work.scheduler.hold_unknown_units(self.gateways.holds_others());
    }

    fn read_live_units(&mut self, work: &mut Workload) {
        let now = clock::monotonic();
        let is_fresh = self.neighbours_read_at.is_some_and(|at| now.duration_since(at) < NEIGHBOURS_INTERVAL);
        if is_fresh || !work.scheduler.is_first_pass_due(clock::now()) {
            return;
        }
        self.neighbours_read_at = Some(now);
        self.gateways.start(work, self.turns.node_count());

        let tables = work.host.view();
        let mut live = work.host.neighbours();
        for family in [IpNet::from(Ipv4Net::default()), Ipv6Net::default().into()] {
            // Neighbours only decide the order of the sweeps, so a table that cannot be read is ignored.
            live.extend(segments::live_addresses(&tables, &work.host.me().zone, family).unwrap_or_default());
        }

        let units = live.into_iter().filter_map(|ip| work.unit_index.unit_at(ip));
        work.scheduler.set_live_units(units.chain(self.gateways.likely().cloned()).collect());
    }

    /// Cancels the sweeps whose grant or turn has ended or was replaced.
    fn cancel_stale_sweeps(&mut self, work: &Workload) {
        for (unit, running) in &self.sweeps {
            if self.turns.row(work, unit).is_none_or(|row| row.epoch != running.epoch.0) {
                running.stop.cancel();
            }
        }
    }
}
