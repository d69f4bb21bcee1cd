//! The collector's search of blocks. `quire_coordinator::schedule::block_search` decides, and `probe` sends.
//!
//! The engine sends every first probe before any second pass, and a large network's first probes take hours. So once the
//! likely addresses are probed, the search leaves most of the packet rate to the second passes of the ranges with devices.

mod backlog;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net};
use quire_cluster::clock;
use quire_coordinator::discovery::order::StepAction;
use quire_coordinator::network::block::Block;
use quire_coordinator::schedule::block_search::{
    BlockReport, BlockSearch, BlockStep, SearchRules, StepKind, StepResult,
};
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::turns::UnitTurns;
use quire_coordinator::settings::NetworkRate;
use quire_coordinator::store::rows;
use quire_proto::id::{ANY_ZONE, Millis, NodeId, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{Meta, UnitRow};
use quire_snmp::{Credential, LINK_SHARE, SnmpOptions, Sweep};

use self::backlog::ProbeBacklog;
use super::RunningSweeps;
use crate::collector::shared::sweep_hints::sweep_hints;
use crate::collector::shared::workload::{MAX_CONCURRENT_SWEEPS, Workload};
use crate::collector::tasks::{TaskSet, catch_panic};

/// A batch of first probes holds the packets of this time, or half of them if its pings are left out. It ends a timeout
/// after its last packet, so several are under way at once.
const BATCH_TIME: Duration = Duration::from_secs(1);
const MAX_BATCHES: usize = 12;
const MIN_BATCH_PACKETS: u32 = 4;
/// Without a rate limit, the batches together take at most the engine's window.
const MAX_BATCH_PACKETS: u32 = 5_250;

/// The shortest time between two choices of steps. Each choice reads the state of every range.
const MIN_CHOICE_INTERVAL: Duration = Duration::from_millis(250);

/// How often the tables of this machine and of routers are read for evidence.
const EVIDENCE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a search without steps waits for its rows to show the end.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Progress is taken this long before a periodic batch, which then commits it.
const REPORT_LEAD: Duration = Duration::from_secs(3);
/// It is reported only if the quorum lasts this much longer. A node that was cut off has noticed by then.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The results of one task, by the first address of their ranges. A step without a result was not carried out in full.
pub(super) struct FinishedSteps {
    steps: Vec<BlockStep>,
    results: BTreeMap<Ipv4Addr, StepResult>,
}

/// The state and the tasks of the search.
#[derive(Default)]
pub(super) struct BlockWork {
    search: BlockSearch,
    /// Set if it searches only the network with this rate.
    rate: Option<NetworkRate>,
    pub(super) tasks: TaskSet<FinishedSteps>,
    /// The blocks that this node owns, even if another node searches them.
    owned: BTreeMap<UnitId, Block>,
    /// The steps of `tasks`, by their kind and the first address of their ranges.
    running: BTreeMap<(StepKind, Ipv4Addr), BlockStep>,
    batches: usize,
    backlog: ProbeBacklog,
    second_passes: usize,
    /// The progress that was taken at `reported_at`, until [`REPORT_DELAY`] has passed.
    delayed: Vec<BlockReport>,
    /// Routers that were asked already, and get no probe.
    routers: Arc<BTreeSet<IpAddr>>,
    /// The latest choice found likely steps.
    has_likely_steps: bool,
    /// The latest choice found no step, and nothing has changed since.
    is_waiting: bool,
    /// Since when the search has had no step.
    idle_since: Option<Instant>,
    chosen_at: Option<Instant>,
    evidence_read_at: Option<Instant>,
    reported_at: Option<Instant>,
}

impl BlockWork {
    pub(super) fn new(me: NodeId) -> BlockWork {
        BlockWork { search: BlockSearch::new(me.0), ..BlockWork::default() }
    }

    /// A search of its own for a network with this rate.
    pub(super) fn for_slow_network(&self, me: NodeId, rate: NetworkRate) -> BlockWork {
        BlockWork { rate: Some(rate), owned: self.owned.clone(), ..BlockWork::new(me) }
    }

    /// Call when any hours have begun or ended. A batch may have probes for several networks, so all are taken again.
    pub(super) fn follow_hours(&mut self, work: &Workload) {
        self.interrupt();
        self.search.follow_hours(&work.hours);
        self.report_blocks(work);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.search.wants_whole_rate()
    }

    pub(super) fn has_running_steps(&self) -> bool {
        !self.running.is_empty()
    }

    pub(super) fn is_behind(&self) -> bool {
        self.search.is_behind()
    }

    pub(super) fn owned(&self) -> impl Iterator<Item = &UnitId> {
        self.owned.keys()
    }

    /// The blocks that this node may search.
    pub(super) fn known(&self) -> impl Iterator<Item = &UnitId> {
        self.search.block_ids()
    }

    pub(super) fn owns(&self, id: &UnitId) -> bool {
        self.owned.contains_key(id)
    }

    /// Takes a unit's signs of life as evidence, if a node in `zone` may search there.
    pub(super) fn learn_from(&mut self, zone: &str, row: &UnitRow) {
        if [zone, ANY_ZONE].contains(&row.zone.as_str()) {
            self.search.learn_from(row);
            self.is_waiting = false;
        }
    }

    /// Stops the steps under way. They are taken again.
    pub(super) fn interrupt(&mut self) {
        self.tasks = TaskSet::new();
        self.batches = 0;
        self.backlog = ProbeBacklog::default();
        self.second_passes = 0;
        self.is_waiting = false;
        std::mem::take(&mut self.running).values().for_each(|step| self.search.abandon(step));
    }

    /// Forgets the progress that is not in the spool, so that it is made again.
    pub(super) fn discard_unreported(&mut self) {
        self.interrupt();
        self.delayed.clear();
        self.search.resume_from_rows();
    }

    /// Gives the search the settings, and the time of the leader's latest claim.
    pub(super) fn follow_rules(&mut self, work: &Workload, meta: &Meta) {
        let discovery = &work.context.settings.discovery;
        let rules = SearchRules {
            schedule: discovery.schedule.clone(),
            surveys: work.survey_settings(),
            settings_index: work.context.settings_index,
            hours: work.hours.clone(),
        };
        self.search.follow(&rules, Millis(meta.claim_renewed_at_ms));
        self.is_waiting &= !self.tasks.is_empty();
    }

    /// Updates the index of this node's units from a block's row; `None` if the block is not this node's.
    pub(super) fn follow_block(&mut self, work: &mut Workload, id: &UnitId, row: Option<&UnitRow>) {
        if let Some(block) = row.and_then(Block::of) {
            work.unit_index.insert_block(id.zone(), &block);
            self.owned.insert(id.clone(), block);
        } else if self.owned.remove(id).is_some() {
            work.unit_index.remove_block(id);
        }
    }

    /// Updates the search from a block of any node. A new owner waits for the hand-over.
    pub(super) fn follow_turns(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        let me = work.host.me().id.0;
        let may_search =
            |turns: &UnitTurns<'_>| self.owns(id) || (turns.unit.row.node != me && turns.node(me).is_some());
        let has_left = match turns.filter(may_search) {
            Some(turns) => self.search.set_block(id, turns),
            None => self.search.remove_block(id),
        };
        self.is_waiting = false;

        // The next node would repeat the steps that it does not know of.
        if has_left {
            self.report_blocks(work);
            work.host.spool().flush();
            if self.running.values().any(|step| step.block == *id) {
                self.interrupt();
            }
        }
    }

    /// Adds this node's blocks to a new index of its units.
    pub(super) fn index_blocks(&self, work: &mut Workload) {
        for (id, block) in &self.owned {
            work.unit_index.insert_block(id.zone(), block);
        }
    }

    /// Begins the sweeps that are due, starts their next steps, and reports their progress. `line_users` is as in `LinkSharing`.
    pub(super) fn search_blocks(
        &mut self,
        work: &mut Workload,
        sweeps: &RunningSweeps,
        line_users: Option<u32>,
    ) {
        self.report_periodically(work);
        if !work.may_start() || !work.may_sweep() || !is_time_for(&mut self.chosen_at, MIN_CHOICE_INTERVAL) {
            return;
        }

        report_marks(work, self.search.take_restarts(clock::monotonic_millis()), true);

        let silent_steps = self.search.silent_steps();
        if (self.search.is_searching() || !silent_steps.is_empty())
            && is_time_for(&mut self.evidence_read_at, EVIDENCE_INTERVAL)
        {
            self.read_evidence(work);
        }
        silent_steps.into_iter().for_each(|step| self.start_task(work, vec![step]));

        if !self.search.is_searching() {
            self.idle_since = None;
            return self.limit_second_passes(work, MAX_CONCURRENT_SWEEPS);
        }

        let network_rate = self.rate.map_or(u32::MAX, |rate| rate.packets_per_second.max(MIN_BATCH_PACKETS));
        let packets = batch_packets(work, line_users).min(network_rate);
        if !self.is_waiting && self.batches < MAX_BATCHES && self.backlog.has_room(packets) {
            let steps = self.choose_steps(packets, sweeps);
            self.is_waiting = steps.is_empty();
            self.start_steps(work, steps);
        }
        self.repeat_lost_steps(work);

        let limit = if self.has_likely_steps { 0 } else { MAX_CONCURRENT_SWEEPS / 2 };
        self.limit_second_passes(work, limit);
    }

    /// The ranges of other networks do not wait for a slow one.
    fn limit_second_passes(&self, work: &mut Workload, limit: usize) {
        if self.rate.is_none() {
            work.scheduler.set_second_pass_limit(limit);
        }
    }

    fn report_periodically(&mut self, work: &Workload) {
        if self.reported_at.is_some_and(|at| clock::monotonic().duration_since(at) >= REPORT_DELAY) {
            report_marks(work, std::mem::take(&mut self.delayed), false);
        }

        let until_batch = pacing::until_next_batch(work.context.settings.metering.every_ms, clock::now());
        if until_batch <= REPORT_LEAD && is_time_for(&mut self.reported_at, REPORT_LEAD) {
            self.delayed.extend(self.search.take_progress());
        }
    }

    /// Takes the steps again that this node has made, but that its rows do not show although all is committed.
    fn repeat_lost_steps(&mut self, work: &Workload) {
        if self.batches + self.second_passes > 0 {
            self.idle_since = None;
            return;
        }

        let idle_since = *self.idle_since.get_or_insert_with(clock::monotonic);
        if clock::monotonic().duration_since(idle_since) >= REPORT_TIMEOUT && work.host.spool().is_empty() {
            tracing::info!("a part of a large network's sweep was not recorded, so this node repeats it");
            self.discard_unreported();
            self.idle_since = None;
        }
    }

    /// Adds what this machine and the routers know of the networks. It only decides the order, so a table that cannot be
    /// read is ignored.
    fn read_evidence(&mut self, work: &Workload) {
        let tables = work.host.view();
        let zone = &work.host.me().zone;

        let hints = sweep_hints(&work.context, Ipv4Net::default().into());

        let found = rows::segments(&tables).unwrap_or_default().into_iter().filter(|row| row.zone == *zone);
        let reaches = rows::reaches(&tables).unwrap_or_default().into_iter().filter_map(|row| row.reach);
        let networks = found.map(|row| row.prefix).chain(reaches.flat_map(|reach| reach.links));
        let addresses = hints.live.iter().chain(&hints.routers).map(|ip| IpNet::from(*ip));
        for network in networks.filter_map(|text| text.parse().ok()).chain(addresses) {
            self.search.add_evidence(network);
        }
        self.routers = Arc::new(hints.routers);
        self.is_waiting = false;
    }

    fn choose_steps(&mut self, packets: u32, sweeps: &RunningSweeps) -> Vec<BlockStep> {
        let free = MAX_CONCURRENT_SWEEPS.saturating_sub(self.second_passes);
        let likely = self.search.likely_steps(packets, free);
        self.has_likely_steps = !likely.is_empty();
        if self.has_likely_steps {
            return likely;
        }

        // Beside other sweeps, one small batch at a time keeps the search from starving.
        let has_other_sweeps =
            sweeps.values().any(|sweep| sweep.is_slow == self.rate.is_some()) || self.second_passes > 0;
        match has_other_sweeps {
            true if self.batches > 0 || free == 0 => Vec::new(),
            true => self.search.other_steps(packets / 2, free),
            false => self.search.other_steps(packets, free),
        }
    }

    /// Starts one task for all first probes, and one for each second pass.
    fn start_steps(&mut self, work: &Workload, steps: Vec<BlockStep>) {
        let (second, first): (Vec<_>, Vec<_>) =
            steps.into_iter().partition(|step| step.order.action() == StepAction::SecondPass);
        self.batches += usize::from(!first.is_empty());
        self.second_passes += second.len();

        let groups = second.into_iter().map(|step| vec![step]).chain([first]);
        groups.filter(|steps| !steps.is_empty()).for_each(|steps| self.start_task(work, steps));
    }

    fn start_task(&mut self, work: &Workload, steps: Vec<BlockStep>) {
        self.running.extend(steps.iter().map(|step| ((step.kind, step.order.range), step.clone())));

        let context = work.context.for_search(steps.iter().all(|step| step.is_light));
        let routers = self.routers.clone();
        let backlog = match steps[0].kind {
            StepKind::Sweep | StepKind::Survey => self.backlog.clone(),
            // These have their own bound. While they are behind, they would leave a survey no room.
            StepKind::Silent => ProbeBacklog::default(),
        };
        self.tasks.spawn(async move {
            let results =
                catch_panic(&steps[0].block, probe::run(&context, &steps, &routers, &backlog)).await;
            FinishedSteps { results: results.unwrap_or_default(), steps }
        });
    }

    pub(super) fn finish_block_steps(&mut self, work: &Workload, finished: FinishedSteps) {
        let FinishedSteps { steps, results } = finished;
        match steps.first().filter(|step| step.kind != StepKind::Silent).map(|step| step.order.action()) {
            Some(StepAction::FirstPass { .. }) => self.batches -= 1,
            Some(StepAction::SecondPass) => self.second_passes -= 1,
            None => {}
        }
        self.is_waiting = false;

        for step in &steps {
            self.running.remove(&(step.kind, step.order.range));
            match results.get(&step.order.range) {
                Some(result) => self.search.finish(step, result),
                None => self.search.abandon(step),
            }
        }
        report_marks(work, self.search.take_urgent(), true);
    }

    /// Puts all progress into the spool.
    pub(super) fn report_blocks(&mut self, work: &Workload) {
        let reports =
            [self.search.take_urgent(), std::mem::take(&mut self.delayed), self.search.take_progress()];
        report_marks(work, reports.concat(), false);
    }
}

fn batch_packets(work: &Workload, line_users: Option<u32>) -> u32 {
    let own_rate = BATCH_TIME.div_duration_f64(work.context.snmp.interval());
    let rate = work.zone_rate();
    let line_rate =
        line_users.filter(|_| rate > 0).map(|users| f64::from(rate) / f64::from(LINK_SHARE * users));

    line_rate
        .map_or(own_rate, |line_rate| line_rate.min(own_rate))
        .clamp(MIN_BATCH_PACKETS.into(), MAX_BATCH_PACKETS.into()) as u32
}

/// Whether `interval` has passed since `last`, which is then set to now.
fn is_time_for(last: &mut Option<Instant>, interval: Duration) -> bool {
    let now = clock::monotonic();
    let is_due = last.is_none_or(|at| now.duration_since(at) >= interval);
    if is_due {
        *last = Some(now);
    }
    is_due
}

/// Adds the expected work to marks, and reports them. Unless they are urgent, they wait for the periodic batch.
fn report_marks(work: &Workload, reports: Vec<BlockReport>, is_urgent: bool) {
    if reports.is_empty() {
        return;
    }

    let context = &work.context;
    let options = SnmpOptions::default();
    let has_several = Credential::are_several(&context.credentials);
    let pings = u32::from(has_several && context.settings.discovery.ping);
    let packets_per_address = Sweep::packets_in_large_network(&context.credentials, &options) + pings;

    // A silent range waits as long as with one community in both versions.
    let waited_for = if has_several { &context.credentials[..2] } else { &context.credentials[..] };
    let waiting = Sweep::duration_when_silent(waited_for, &options).div_f64(MAX_CONCURRENT_SWEEPS as f64);
    let sending = context.snmp.interval().saturating_mul(256 * packets_per_address);
    let range_work_ms = u32::try_from(waiting.max(sending).as_millis()).unwrap_or(u32::MAX);

    let reporter = match is_urgent {
        true => context.reporter.clone(),
        false => context.reporter.deferred(context.settings.metering.every_ms),
    };
    let observations = reports.into_iter().map(|BlockReport { block, epoch, mut what }| {
        if let What::Block(mark) = &mut what {
            mark.packets_per_address = packets_per_address;
            mark.range_work_ms = range_work_ms;
        }
        reporter.unit_observation(block.as_str(), epoch, what)
    });
    reporter.report_all(observations.collect());
}
