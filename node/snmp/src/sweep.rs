//! State of one sweep: the next address to probe, and the events for the caller.
//!
//! An address in flight costs one slot in `in_flight`; it has no future or task of its own. Between two passes it
//! costs one bit (`networks`). `stages` says what each pass sends.
//!
//! Invariant: no address gets its second pass before every address has had its first probe, unless a step asks for it
//! (`steps`) or the first probes wait for their links (`guard`). The passes still overlap:
//! a network waits only for the answers to its own probes.
//!
//! Loss shows only in the second pass, as responders that missed their first probe. Once loss has slowed the sweep
//! down, silence to a single packet proves nothing, so every open address gets all retries. Silent networks are
//! therefore given up last.

mod burst;
mod burst_ids;
mod community_map;
mod community_order;
mod learning;
mod networks;
mod rounds;
mod router_reports;
mod stages;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::Fuse;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use quire_proto::router_report::RouterReport;

use crate::credential::Credential;
use crate::guard::{StartQueue, range_of};
use crate::rate::aimd::{Aimd, ProbeLoss};
use crate::rate::pacing::RttEstimator;
use crate::rate::retransmit;
use crate::timer_wheel::SlotRef;
use crate::{SnmpOptions, Sweep, SweepCounts, SweepEvent, SweepPass, SweepPasses, SweepWork};
use burst::Burst;
pub use burst::BurstEstimate;
pub(crate) use burst::{BurstAddress, BurstMatch};
pub use community_map::CommunityMap;
pub use community_order::CommunityPolicy;
use learning::SweepLearning;
use networks::{HostBitmap, NetworkTable, SweptNetwork};
use rounds::{EARLY_ROUNDS, RoundQueue};
pub(crate) use stages::{ProbeKind, StageRole, SweepStage};
use stages::{Sequence, StageTable};
pub use steps::{RangeStep, StepAnswers, StepSource};
use steps::{StepQueue, StepWork};

/// Undelivered events at which no new address is probed. Probes in flight may add theirs, so at most this
/// plus `SnmpOptions::window` are pending.
const MAX_PENDING_EVENTS: usize = 1024;

/// Microseconds between progress events.
const PROGRESS_INTERVAL: u64 = 100_000;
/// The same for each network of a large sweep, because an event reads them all. A /8 has one event a second.
const PROGRESS_INTERVAL_PER_NETWORK: u64 = 15;

/// Round trips needed before the estimate is applied to addresses that have not responded yet.
const MIN_RTT_SAMPLES: u32 = 16;

/// A single pass over at most so many addresses asks particular hosts. Like a request, it waits for no safeguard.
const MAX_UNGUARDED_ADDRESSES: usize = 32;

/// The network whose open addresses are being started.
#[derive(Clone, Copy)]
struct CurrentNetwork {
    key: SocketAddr,
    /// The open addresses that are not started yet.
    hosts: HostBitmap,
    /// The stages that each of them gets.
    sequence: Sequence,
}

/// An address whose probe begins.
#[derive(Clone, Copy)]
pub(crate) struct NextProbe {
    pub(crate) peer: SocketAddr,
    /// Its first stage.
    pub(crate) stage: u16,
    /// It also gets an echo request.
    pub(crate) ping: bool,
    pub(crate) is_first_pass: bool,
    /// Its packets if it stays silent.
    pub(crate) packets: u32,
    /// How often its silence to this sequence was discarded.
    pub(crate) repeats: u8,
}

/// A running sweep.
pub(crate) struct ActiveSweep {
    peers: Fuse<Box<dyn Iterator<Item = SocketAddr> + Send>>,
    /// The addresses that follow `peers`.
    steps: Option<StepQueue>,
    /// `peers` and `steps` have ended, or a burst is taking the addresses.
    exhausted: bool,
    pub(crate) stages: StageTable,
    /// Only with several credentials.
    learning: Option<SweepLearning>,
    pub(crate) pass: SweepPass,
    pub(crate) kind: crate::PacketKind,
    /// As in [`SweepPasses`].
    thorough: bool,
    alternate: bool,
    /// How long the first address waits, in microseconds.
    start_delay: u64,
    /// Empty in a single or light pass.
    networks: NetworkTable,
    current: Option<CurrentNetwork>,
    rounds: RoundQueue,
    pub(crate) burst: Option<Burst>,
    /// Everything else is done, so silent networks are given up.
    is_ending: bool,
    work: SweepWork,
    /// Slots that are ready to send, with the id that they had. `fresh` holds first probes and the retries that must
    /// not wait behind them, `retries` all others. Together at most `SnmpOptions::window`.
    pub(crate) fresh: VecDeque<SlotRef>,
    pub(crate) retries: VecDeque<SlotRef>,
    pub(crate) pace: Aimd<ProbeLoss>,
    /// The safeguards of `guard` apply.
    pub(crate) is_guarded: bool,
    pub(crate) waiting: StartQueue,
    /// The link of the next queued slot is busy until then.
    pub(crate) held_until: u64,
    /// The next address, while its network is at its limit.
    pub(crate) held: Option<NextProbe>,
    /// The latest report of a router about each network.
    reports: BTreeMap<IpNet, RouterReport>,
    /// The first address of each network for which another host has reported a closed port.
    first_rejected: BTreeMap<IpNet, IpAddr>,
    /// The networks with addresses that were given up as unconfirmed since the last progress event.
    unconfirmed: BTreeSet<IpNet>,
    /// The networks that were silent beside a lost range since the last progress event, each with that range.
    lost_ranges: BTreeMap<IpNet, IpNet>,
    /// The round trips of all responders.
    rtt: RttEstimator,
    rtt_samples: u32,
    /// Answers to retransmissions, except to those that were delayed for sleeping devices.
    answered_retries: u32,
    /// Answers to delayed retransmissions that were counted as loss instead of sleep.
    delayed_as_loss: u32,
    pub(crate) counts: SweepCounts,
    /// Addresses that have a slot, or wait for their link or for a path check.
    outstanding: usize,
    /// Addresses that are finished.
    done: u64,
    events: VecDeque<SweepEvent>,
    /// Addresses finished since the last progress event: as many as end between two events, or are in flight.
    finished: Vec<SocketAddr>,
    /// The earliest time of the next progress event.
    progress_at: u64,
    /// The `Done` event is queued.
    over: bool,
}

impl ActiveSweep {
    pub(crate) fn new(
        sweep: Sweep,
        steps: Option<Box<dyn StepSource>>,
        passes: &SweepPasses,
        options: &SnmpOptions,
        is_unlimited: bool,
        can_ping: bool,
    ) -> ActiveSweep {
        let mut stages = StageTable::new(&sweep.credentials, sweep.oids, options, passes.alternate);
        stages.plan_known(&passes.known);
        if let SweepPass::Light { seed } | SweepPass::LightSecond { seed } = passes.pass {
            stages.plan_light(seed, !passes.pass.is_second());
        }

        let thorough = passes.thorough || !stages.trusts_silence(is_unlimited);
        let may_burst =
            passes.pass == SweepPass::Burst && is_unlimited && steps.is_none() && passes.known.is_empty();
        let burst = may_burst.then(|| Burst::new(&stages, options)).flatten();
        let pass = match passes.pass {
            // The ordinary probes of a burst send all their methods in a row.
            SweepPass::Burst if burst.is_some() => SweepPass::Single,
            // With no packets to save and no rate to share, a single pass is faster. It also prefers new addresses to
            // retries.
            SweepPass::Both | SweepPass::Burst if thorough && is_unlimited && steps.is_none() => {
                SweepPass::Single
            }
            SweepPass::Burst => SweepPass::Both,
            SweepPass::Rounds if stages.rounds.start.is_none() || steps.is_some() => SweepPass::Both,
            pass => pass,
        };
        let is_search =
            passes.pass != SweepPass::Single || sweep.peers.size_hint().0 > MAX_UNGUARDED_ADDRESSES;

        let mut active_sweep = ActiveSweep {
            peers: sweep.peers.fuse(),
            steps: steps.map(StepQueue::new),
            exhausted: burst.is_some(),
            thorough,
            learning: SweepLearning::new(passes, &stages, can_ping).filter(|_| burst.is_none()),
            stages,
            pass,
            kind: crate::PacketKind::Search,
            alternate: passes.alternate,
            start_delay: 0,
            networks: NetworkTable::new(&passes.live),
            current: None,
            rounds: RoundQueue::default(),
            burst,
            is_ending: false,
            work: SweepWork::default(),
            fresh: VecDeque::new(),
            retries: VecDeque::new(),
            pace: Aimd::default(),
            is_guarded: is_search && !is_unlimited,
            waiting: StartQueue::default(),
            held_until: 0,
            held: None,
            reports: BTreeMap::new(),
            first_rejected: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            lost_ranges: BTreeMap::new(),
            rtt: RttEstimator::default(),
            rtt_samples: 0,
            answered_retries: 0,
            delayed_as_loss: 0,
            counts: SweepCounts::default(),
            outstanding: 0,
            done: 0,
            events: VecDeque::new(),
            finished: Vec::new(),
            progress_at: 0,
            over: false,
        };

        if matches!(passes.pass, SweepPass::LightSecond { .. }) {
            // The first pass has ended a timeout after its last packet.
            active_sweep.start_delay =
                retransmit::WAKE_DELAY.saturating_sub(options.timeout).as_micros() as u64;
        }
        if let SweepPass::Second { responders } = passes.pass {
            for peer in Vec::from_iter(active_sweep.peers.by_ref()) {
                active_sweep.counts.addresses += 1;
                active_sweep.networks.begin(peer, false);
                active_sweep.mark_if_limited(peer);
                active_sweep.networks.end(peer, true);
            }
            active_sweep.credit_responders(responders, 0);
        }
        active_sweep
    }

    /// The next address to probe, unless too many events are undelivered.
    pub(crate) fn next_address(&mut self, now: u64) -> Option<NextProbe> {
        if self.start_delay > 0 {
            self.held_until = now + std::mem::take(&mut self.start_delay);
            return None;
        }

        while self.has_more() {
            let next = match (self.has_open(), self.exhausted) {
                _ if self.has_repeats() => self.next_repeat(),
                (true, _) => self.next_open(now),
                (false, false) => self.next_new(),
                (false, true) if now < self.rounds.next_at => {
                    self.held_until = self.held_until.max(self.rounds.next_at);
                    return None;
                }
                (false, true) => self.next_in_round(now),
            };
            if next.is_some() {
                return next;
            }
        }

        self.finish_if_done();
        None
    }

    /// The next address of `peers`, or else of `steps`.
    fn next_new(&mut self) -> Option<NextProbe> {
        if let Some(peer) = self.peers.next() {
            return self.begin_address(peer, false);
        }

        match self.steps.as_mut().map_or(StepWork::End, StepQueue::next_work) {
            StepWork::Probe { peer, ping } => {
                return self
                    .begin_address(peer, true)
                    .map(|probe| NextProbe { ping: ping || probe.ping, ..probe });
            }
            StepWork::SecondPass(range) => self.networks.queue_if_ready(range),
            StepWork::Pending => {}
            StepWork::End => {
                self.exhausted = true;
                self.networks.release();
            }
        }
        None
    }

    /// Begins the first sequence of an address; `is_sampled` if it is part of a step.
    fn begin_address(&mut self, peer: SocketAddr, is_sampled: bool) -> Option<NextProbe> {
        self.counts.addresses += 1;
        if self.pass == SweepPass::Single {
            return self.begin_sequence(peer, self.stages.full);
        }
        if self.stages.light.start.is_some() {
            return self.begin_sequence(peer, self.stages.light);
        }

        self.networks.begin(peer, is_sampled);
        self.mark_if_limited(peer);
        self.begin_sequence(peer, self.stages.first)
    }

    fn begin_sequence(&mut self, peer: SocketAddr, sequence: Sequence) -> Option<NextProbe> {
        let learned = self.learned_sequence(peer, sequence);
        let sequence = learned.unwrap_or_else(|| self.stages.sequence_for(peer, sequence));
        let stage = sequence.start?;
        self.outstanding += 1;
        self.work.packets_begun += u64::from(sequence.packets);
        Some(NextProbe {
            ping: self.begin_ping(peer, stage),
            ..self.probe_from(peer, stage, sequence.packets)
        })
    }

    fn probe_from(&self, peer: SocketAddr, stage: u16, packets: u32) -> NextProbe {
        let is_first_pass = self.stages.get(stage).role == StageRole::First;
        NextProbe { peer, stage, ping: false, is_first_pass, packets, repeats: 0 }
    }

    pub(crate) fn has_steps(&self) -> bool {
        self.steps.is_some()
    }

    /// Whether the safeguards apply to an address. Loopback has no link and no path.
    pub(crate) fn guards(&self, peer: SocketAddr) -> bool {
        self.is_guarded && !peer.ip().is_loopback()
    }

    /// Begins the sequence of `stage` again, because the path had failed. What routers said meanwhile is dropped.
    pub(crate) fn start_over(&mut self, peer: SocketAddr, stage: u16) -> NextProbe {
        self.reports.remove(&range_of(peer.ip()));
        if let Some(network) = self.networks.containing(peer) {
            network.unrouted = 0;
            network.prohibited = 0;
        }
        if let Some(steps) = &mut self.steps {
            steps.set_unrouted(peer, false);
        }

        let sequence = match self.stages.get(stage).role {
            StageRole::Host => self.first_sequence_again(peer),
            _ => self.stages.sequence_of(stage),
        };
        let start = sequence.start.unwrap_or(stage);
        self.begin_ping(peer, start);
        self.work.packets_begun += u64::from(sequence.packets);
        self.probe_from(peer, start, sequence.packets)
    }

    /// The next open address of the current network. Without one, decides what the next ready network gets.
    fn next_open(&mut self, now: u64) -> Option<NextProbe> {
        if let Some(current) = &mut self.current
            && let Some(peer) = current.hosts.pop(current.key)
        {
            let sequence = current.sequence;
            return self.begin_sequence(peer, sequence);
        }

        self.current = None;
        let (key, mut network) = self.networks.take_ready()?;
        let sequence = self.next_sequence(&network);

        if self.pass == SweepPass::First {
            self.counts.open += u64::from(network.open.len());
            self.counts.populated_networks += u64::from(self.is_populated(&network));
            self.counts.unrouted_networks += u64::from(self.is_unrouted(&network));
        } else if sequence.start.is_some() {
            self.credit_responders(network.responders.into(), now);
            self.current = Some(CurrentNetwork { key, hosts: network.open, sequence });
            return None;
        } else if !self.is_ending {
            self.networks.hold(key, network);
            return None;
        } else {
            self.done += u64::from(network.open.len());
            self.finished.extend(std::iter::from_fn(|| network.open.pop(key)));
            self.push_progress();
        }

        self.networks.remove(key);
        None
    }

    /// The stages that the open addresses of a network get next.
    fn next_sequence(&self, network: &SweptNetwork) -> Sequence {
        match (network.has_second, self.is_populated(network)) {
            _ if self.pace.has_lost() => self.stages.full,
            (false, true) => self.stages.after_first,
            (false, false) if !self.is_unrouted(network) => self.stages.sparse,
            (true, true) => self.stages.after_sparse,
            (_, false) => Sequence::default(),
        }
    }

    fn is_populated(&self, network: &SweptNetwork) -> bool {
        self.thorough || network.is_populated() || self.pace.has_lost()
    }

    /// Routers limit their ICMP errors, so one stands for the whole network. That may hide a subnet in it, which is
    /// why an alternate sweep needs one for each address. Where most addresses are prohibited, the others are allowed.
    fn is_unrouted(&self, network: &SweptNetwork) -> bool {
        let needed_errors = if self.alternate { network.probed } else { 1 };
        let prohibited = if network.prohibited < network.probed / 2 { network.prohibited } else { 0 };
        !self.is_populated(network) && network.unrouted.max(prohibited) >= needed_errors
    }

    /// Adds a network's answers to first probes to the loss estimate when its second pass begins. Counted earlier,
    /// all successes would come before any loss.
    fn credit_responders(&mut self, responders: u32, now: u64) {
        if !self.pace.has_lost() {
            (0..responders).for_each(|_| self.pace.on_response(now, 0, true, now));
        }
    }

    /// Transmissions of a stage's method that earlier sequences sent, and that still count.
    pub(crate) fn spent(&self, stage: SweepStage) -> u8 {
        if self.pace.has_lost() { 0 } else { stage.spent }
    }

    /// Whether, as far as is known now, the second pass will repeat the first probe of this address.
    pub(crate) fn will_repeat(&mut self, peer: SocketAddr) -> bool {
        let repeats = self.stages.after_first.start.is_some_and(|stage| self.stages.get(stage).method == 0);
        repeats
            && (self.thorough || self.networks.containing(peer).is_some_and(|network| network.is_populated()))
    }

    /// True if `next_address` may return an address.
    pub(crate) fn has_more(&self) -> bool {
        self.has_waiting() && self.has_room_for_events()
    }

    pub(crate) fn has_room_for_events(&self) -> bool {
        self.events.len() < MAX_PENDING_EVENTS
    }

    fn has_waiting(&self) -> bool {
        let is_stalled = self.steps.as_ref().is_some_and(|steps| steps.is_stalled);
        !self.exhausted && !is_stalled || self.has_open() || !self.rounds.due.is_empty() || self.has_repeats()
    }

    /// True if a network's open addresses are due.
    fn has_open(&self) -> bool {
        self.current.is_some() || self.networks.has_ready()
    }

    /// Records an answer. Returns a stage if the address must be probed again from there: a device that answers a less
    /// preferred method first may also answer a preferred one.
    pub(crate) fn on_answer(&mut self, peer: SocketAddr, stage: u16, transmission: u8) -> Option<u16> {
        if let Some(steps) = &mut self.steps {
            steps.on_snmp(peer);
        }
        if self.is_learning_at(peer) {
            return self.on_learned_answer(peer, stage, transmission);
        }

        let stage = self.stages.get(stage);
        if stage.role == StageRole::Light {
            return self.stages.full.start.filter(|_| stage.method > 0);
        }

        let network = self.networks.containing(peer)?;
        network.has_life = true;

        match (stage.role, stage.method) {
            (StageRole::First, 0) => network.responders = network.responders.saturating_add(1),
            (StageRole::First, _) => return self.stages.full.start,
            // An answer to the preferred method then counts the first probe as lost.
            (StageRole::Sparse, 1..) => return self.stages.after_first.start,
            (StageRole::Round(0..EARLY_ROUNDS), _) => return self.stages.after_early_round.start,
            (
                StageRole::Sparse
                | StageRole::Full
                | StageRole::Round(_)
                | StageRole::Light
                | StageRole::Host,
                _,
            ) => {}
        }
        None
    }

    /// Records a port unreachable. Only one from the address itself tells a step that a host is there.
    pub(crate) fn on_closed_port(&mut self, peer: SocketAddr, is_from_peer: bool) {
        if let Some(network) = self.networks.containing(peer) {
            network.has_life = true;
        }
        if let Some(steps) = self.steps.as_mut().filter(|_| is_from_peer) {
            steps.on_closed_port(peer);
        }
    }

    pub(crate) fn on_echo_reply(&mut self, from: Ipv4Addr) {
        if let Some(steps) = &mut self.steps {
            steps.on_echo_reply(from);
        }
        self.record_host(from);
    }

    /// Records silence to the last stage of a sequence.
    pub(crate) fn on_silence(&mut self, peer: SocketAddr, stage: u16, now: u64) {
        if self.repeat_follow_up(peer) {
            return;
        }

        match self.stages.get(stage).role {
            StageRole::Full if self.pass == SweepPass::Rounds => self.end_retries(peer, stage, now),
            StageRole::Full | StageRole::Light => self.finish_one(peer, now),
            StageRole::First | StageRole::Round(_) if self.pass == SweepPass::Rounds => {
                if !self.continue_rounds(peer, stage, now) {
                    self.release_slot(peer, true, now);
                }
            }
            StageRole::Host if self.stages.light.start.is_some() => self.finish_one(peer, now),
            StageRole::First if self.repeat_if_missed(peer) => {}
            StageRole::First | StageRole::Sparse | StageRole::Round(_) | StageRole::Host => {
                self.release_slot(peer, true, now)
            }
        }
    }

    /// Gives up an address whose silence does not count. It is not reported as finished.
    pub(crate) fn on_unconfirmed(&mut self, peer: SocketAddr, now: u64) {
        self.counts.unconfirmed += 1;
        self.unconfirmed.insert(range_of(peer.ip()));
        self.release_slot(peer, false, now);
    }

    /// The next queued slot to send; `None` asks the caller to start a new address.
    ///
    /// - After a rate decrease, slots that were begun at the current rate go first, so that their loss shows soon. Then
    ///   come those that were sent too fast, and new addresses last.
    /// - With a rate limit, a retry goes first, or it would come after all the addresses that fit in the window.
    /// - Without one, new addresses go before retries: the sooner the last one is probed, the sooner all waits end.
    pub(crate) fn next_queued(&mut self, is_unlimited: bool, window_open: bool) -> Option<SlotRef> {
        if self.pace.is_throttled() {
            return self.fresh.pop_front().or_else(|| self.retries.pop_front());
        }
        if !is_unlimited {
            return self.retries.pop_front().or_else(|| self.fresh.pop_front());
        }

        if let Some(fresh) = self.fresh.pop_front() {
            return Some(fresh);
        }
        let has_new_address = window_open && self.has_more();
        if has_new_address { None } else { self.retries.pop_front() }
    }

    /// True if a slot is ready to send, whether or not the rate allows it now.
    pub(crate) fn has_queued(&self) -> bool {
        !self.fresh.is_empty() || !self.retries.is_empty()
    }

    pub(crate) fn record_rtt(&mut self, micros: u64) {
        self.rtt.sample(micros);
        self.rtt_samples = self.rtt_samples.saturating_add(1);
    }

    /// Whether an answer to this stage shows how many packets were lost before it.
    pub(crate) fn shows_loss(&self, stage: u16) -> bool {
        matches!(self.stages.get(stage).role, StageRole::Full | StageRole::Round(EARLY_ROUNDS..))
    }

    /// How many of the `lost` transmissions before a response count as network loss. A peer that answered only the
    /// delayed last one may have been asleep (`slept`). The network loses all earlier transmissions no more often than
    /// just the first, so any such responses beyond that number are attributed to sleep.
    pub(crate) fn network_losses(&mut self, lost: u8, slept: bool) -> u8 {
        match slept {
            true if self.delayed_as_loss >= self.answered_retries => return 0,
            true => self.delayed_as_loss += 1,
            false => self.answered_retries += u32::from(lost > 0),
        }
        lost
    }

    /// The longest expected response time, in microseconds, once there are enough samples.
    pub(crate) fn rtt_timeout(&self) -> Option<u64> {
        if self.rtt_samples < MIN_RTT_SAMPLES {
            return None;
        }
        self.rtt.timeout()
    }

    pub(crate) fn push_event(&mut self, event: SweepEvent) {
        self.events.push_back(event);
    }

    /// Records that an address is finished and gets no further packet.
    pub(crate) fn finish_one(&mut self, peer: SocketAddr, now: u64) {
        self.done += 1;
        self.finished.push(peer);
        self.release_slot(peer, false, now);
    }

    fn release_slot(&mut self, peer: SocketAddr, stays_open: bool, now: u64) {
        self.outstanding -= 1;
        self.networks.end(peer, stays_open);
        self.learning.iter_mut().for_each(|learning| learning.forget(peer));
        if let Some(steps) = &mut self.steps {
            steps.on_probe_end(peer);
        }

        self.report_progress_if_due(now);
        self.end_rounds_if_due(now);
        self.finish_if_done();
    }

    fn report_progress_if_due(&mut self, now: u64) {
        if now >= self.progress_at {
            self.progress_at =
                now + PROGRESS_INTERVAL.max(PROGRESS_INTERVAL_PER_NETWORK * self.networks.len());
            self.work.packets_left = self.packets_left();
            self.push_progress();
        }
    }

    /// The packets of the sequences that have not begun, for the addresses that have had their first probe.
    fn packets_left(&self) -> u64 {
        if let Some(burst) = &self.burst {
            return burst.packets_left();
        }
        if self.pass == SweepPass::Rounds && !self.pace.has_lost() {
            return self.packets_left_in_rounds();
        }

        let of_network = |network: &SweptNetwork| {
            let hosts = network.open.len() + if network.has_second { 0 } else { network.active.into() };
            u64::from(hosts * self.expected_packets(self.next_sequence(network)))
        };
        let current =
            self.current.map_or(0, |current| current.hosts.len() * self.expected_packets(current.sequence));
        self.networks.iter().map(of_network).sum::<u64>() + u64::from(current)
    }

    fn push_progress(&mut self) {
        let finished = std::mem::take(&mut self.finished);
        let steps = self.steps.as_mut().map(|steps| std::mem::take(&mut steps.ended)).unwrap_or_default();
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        let lost_ranges = std::mem::take(&mut self.lost_ranges);
        let reports = if self.over { std::mem::take(&mut self.reports) } else { BTreeMap::new() };

        let work = SweepWork {
            probed: self.counts.addresses - self.waiting.unprobed,
            packets_begun: self.work.packets_begun - self.waiting.packets,
            packets_left: self.work.packets_left + self.waiting.packets,
            ..self.work
        };
        self.push_event(SweepEvent::Progress {
            done: self.done,
            finished,
            work,
            steps,
            unconfirmed,
            lost_ranges,
            reports,
        });
    }

    fn finish_if_done(&mut self) {
        if self.burst.is_some() {
            return;
        }

        if self.outstanding == 0 && !self.has_waiting() {
            self.is_ending = true;
            self.networks.release();
        }

        // Releasing may have made networks ready, so the condition is checked again.
        if self.outstanding == 0 && !self.has_waiting() && !self.over {
            self.over = true;
            self.counts.router_report = self.reports.values().next().copied();
            self.work.packets_left = 0;
            self.push_progress();
            self.push_event(SweepEvent::Done(self.counts));
        }
    }

    /// True once the last event is queued.
    #[cfg(any(test, feature = "test-support"))]
    pub(crate) fn has_ended(&self) -> bool {
        self.over
    }

    pub(crate) fn next_event(&mut self) -> Option<SweepEvent> {
        self.events.pop_front()
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// True when the sweep is over and all of its events are taken.
    pub(crate) fn is_over(&self) -> bool {
        self.over && self.events.is_empty()
    }
}

impl SweepPass {
    /// Whether an earlier sweep of the engine has sent the first probes.
    pub(crate) fn is_second(self) -> bool {
        matches!(self, SweepPass::Second { .. } | SweepPass::LightSecond { .. })
    }
}

impl Sweep {
    /// How many packets a silent address of a populated network gets.
    pub fn packets_when_silent(credentials: &[Arc<Credential>], options: &SnmpOptions) -> u32 {
        StageTable::new(credentials, Vec::new(), options, false).full.packets
    }

    /// The same in a /24 without any sign of life. `alternate` is as in [`SweepPasses`].
    pub fn packets_in_silent_network(
        credentials: &[Arc<Credential>],
        options: &SnmpOptions,
        alternate: bool,
    ) -> u32 {
        let stages = StageTable::new(credentials, Vec::new(), options, alternate);
        if stages.trusts_silence(options.rate == 0) {
            stages.first.packets + stages.sparse.packets
        } else {
            stages.full.packets
        }
    }

    /// The longest time that two passes wait for an address that never responds.
    pub fn duration_when_silent(credentials: &[Arc<Credential>], options: &SnmpOptions) -> Duration {
        let all = options.timeout * Self::packets_when_silent(credentials, options);
        let waits_for_sleepers = options.rate > 0 && options.retries >= 2;
        if waits_for_sleepers { all + retransmit::WAKE_DELAY.saturating_sub(options.timeout) } else { all }
    }
}

#[cfg(test)]
mod tests;
