//! Sans-IO core of the engine: requests, probes, deadlines and results. It has no socket and no clock.
//!
//! [`EngineCore`] has further methods in `bursts`, `icmp`, `short_ids`, `fair_queue`, `retransmit`, `exchange` and `guard`.
//!
//! Bounds: `SnmpOptions::window` slots for requests and as many for probes; `MAX_QUEUED_PER_PEER` requests
//! waiting for one peer; one in flight to each peer. At a bound, a request fails with `Busy` and a sweep
//! takes no further address.
//!
//! Invariant: an excluded address is never contacted. `poll_transmit` and `poll_ping` check every packet, so an
//! exclusion also stops requests and probes that are already under way.

mod bursts;
mod icmp;
mod short_ids;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_platform::ECHO_REQUEST;
pub(crate) use quire_platform::IcmpError;

use self::bursts::CommunityResponse;
pub(crate) use self::icmp::MIN_ARP_TIME;
use self::short_ids::ShortIdPeers;
pub(crate) use self::short_ids::is_truncated_id;
use crate::codec::message::{self, ParsedMessage, ResponsePdu};
use crate::exchange::Exchange;
use crate::exchange::contexts::ContextCache;
use crate::guard::{CanaryKind, SearchGuard};
use crate::in_flight::{InFlightTable, KeyedHashBuilder, MAX_RETRIES, SlotWork};
use crate::peers::{EngineCache, RefusedCommunities, RttCache};
use crate::rate::aimd::CongestionSignal;
use crate::rate::networks::LimitedNetworks;
use crate::rate::pacing::{PacketLimiter, SplitMix64};
use crate::rate::path_stats::{PathSample, PathStats, PathTable, hops_from_ttl};
use crate::stats::SharedStats;
use crate::sweep::{ActiveSweep, ProbeKind, StepSource};
use crate::timer_wheel::{SlotRef, TimerWheel};
use crate::{
    AnyRequest, Credential, PacketKind, RetryPolicy, SnmpAnswer, SnmpError, SnmpOptions, Sweep, SweepEvent,
    SweepPasses,
};

/// Requests that may wait for one peer. A device answers tens a second, so this is about a second's worth.
const MAX_QUEUED_PER_PEER: usize = 32;

/// A request's ticket and result. The result is large and most requests are still waiting, so it is boxed.
pub(crate) type Completion = (u64, Box<Result<SnmpAnswer, SnmpError>>);

pub(crate) struct EngineCore {
    /// The origin of the core's times, which are microseconds since then.
    began: Instant,
    pub(crate) options: SnmpOptions,
    pub(crate) counters: Arc<SharedStats>,
    pub(crate) rng: SplitMix64,
    pub(crate) limiter: PacketLimiter,
    pub(crate) networks: LimitedNetworks,
    pub(crate) wheel: TimerWheel,
    pub(crate) table: InFlightTable,
    pub(crate) engines: EngineCache,
    pub(crate) contexts: ContextCache,
    pub(crate) round_trips: RttCache,
    pub(crate) paths: PathTable,
    pub(crate) guard: SearchGuard,
    pub(crate) refused_communities: RefusedCommunities,
    short_id_peers: ShortIdPeers,
    /// The remaining TTL of the datagram that is being handled.
    ttl: Option<u8>,
    /// The active slot of each peer; the peer's other slots are in `waiting`.
    pub(crate) active: HashMap<SocketAddr, u32, KeyedHashBuilder>,
    pub(crate) waiting: HashMap<SocketAddr, VecDeque<u32>, KeyedHashBuilder>,
    /// Request slots that are ready to send, with the id that they had. Probes wait in their `ActiveSweep`,
    /// and requests to a congested network in `paths`.
    pub(crate) requests: VecDeque<SlotRef>,
    pub(crate) sweeps: BTreeMap<u32, ActiveSweep>,
    next_sweep: u32,
    /// The driver has a socket for echo requests.
    pub(crate) can_ping: bool,
    /// Echo requests that are due. No other packet is sent meanwhile, so there are at most as many as probes.
    pub(crate) pings: VecDeque<Ipv4Addr>,
    /// The single-pass sweep that was served last; such sweeps take turns.
    pub(crate) last_served: u32,
    /// No sweep sends before this time, but for a burst, which ends within seconds.
    pub(crate) sweeps_held_until: u64,
    /// The number of slots that belong to requests, not sweeps.
    pub(crate) request_slots: usize,
    events: VecDeque<Completion>,
    excluded: Vec<IpNet>,
    /// Salt counter for SNMPv3 encryption.
    pub(crate) salt: u64,
}

impl EngineCore {
    /// An engine that starts at `now`. `options.seed` determines every random choice except the request ids.
    pub(crate) fn new(mut options: SnmpOptions, counters: Arc<SharedStats>, now: Instant) -> EngineCore {
        let mut rng = SplitMix64::new(options.seed);
        options.retries = options.retries.min(MAX_RETRIES);

        EngineCore {
            began: now,
            limiter: PacketLimiter::new(options.rate),
            networks: LimitedNetworks::default(),
            counters,
            wheel: TimerWheel::new(),
            table: InFlightTable::default(),
            engines: EngineCache::default(),
            contexts: ContextCache::default(),
            round_trips: RttCache::default(),
            paths: PathTable::default(),
            guard: SearchGuard::default(),
            refused_communities: RefusedCommunities::default(),
            short_id_peers: ShortIdPeers::default(),
            ttl: None,
            active: HashMap::default(),
            waiting: HashMap::default(),
            requests: VecDeque::new(),
            sweeps: BTreeMap::new(),
            next_sweep: 0,
            can_ping: false,
            pings: VecDeque::new(),
            last_served: 0,
            sweeps_held_until: 0,
            request_slots: 0,
            events: VecDeque::new(),
            excluded: Vec::new(),
            salt: rng.next(),
            rng,
            options,
        }
    }

    pub(crate) fn micros(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_micros() as u64
    }

    /// Path statistics for each network that has responded.
    pub(crate) fn path_stats(&self, now: Instant) -> Vec<(IpNet, PathStats)> {
        self.paths.snapshot(self.micros(now))
    }

    /// Starts a request; `poll_event` returns its result with `ticket`.
    pub(crate) fn request(
        &mut self,
        ticket: u64,
        peer: SocketAddr,
        credential: Arc<Credential>,
        request: &AnyRequest,
        retry_policy: RetryPolicy,
    ) {
        let exchange = Exchange::new(credential, request, retry_policy).map(Box::new);
        self.request_encoded(ticket, peer, exchange);
    }

    /// Starts an encoded request. `None` means that the credential's SNMP version cannot express it.
    pub(crate) fn request_encoded(&mut self, ticket: u64, peer: SocketAddr, exchange: Option<Box<Exchange>>) {
        let queued = self.waiting.get(&peer).map_or(0, VecDeque::len);
        if self.request_slots >= self.options.window || queued >= MAX_QUEUED_PER_PEER {
            return self.push_result(ticket, Err(SnmpError::Busy));
        }
        let Some(mut exchange) = exchange else { return self.push_result(ticket, Err(SnmpError::Malformed)) };
        let Ok(ticket) = u32::try_from(ticket) else { return self.push_result(ticket, Err(SnmpError::Busy)) };

        exchange.ticket = ticket;
        self.request_slots += 1;
        self.open_slot(peer, SlotWork::Exchange(exchange));
    }

    /// Starts a single-pass sweep.
    #[cfg(test)]
    pub(crate) fn sweep(&mut self, sweep: Sweep) -> u32 {
        self.sweep_in_passes(sweep, &SweepPasses::default())
    }

    /// Starts a sweep without steps.
    pub(crate) fn sweep_in_passes(&mut self, sweep: Sweep, passes: &SweepPasses) -> u32 {
        self.start_sweep(sweep, None, passes)
    }

    /// Starts a sweep and returns its id; `poll_sweep_event` returns its events.
    pub(crate) fn start_sweep(
        &mut self,
        sweep: Sweep,
        steps: Option<Box<dyn StepSource>>,
        passes: &SweepPasses,
    ) -> u32 {
        self.next_sweep += 1;
        let active_sweep =
            ActiveSweep::new(sweep, steps, passes, &self.options, self.limiter.is_unlimited(), self.can_ping);
        self.sweeps.insert(self.next_sweep, active_sweep);
        self.next_sweep
    }

    /// Stops sending to these prefixes. Requests and probes already under way end as if nothing answered there.
    pub(crate) fn exclude(&mut self, prefixes: Vec<IpNet>) {
        self.excluded = prefixes;
        self.remove_forbidden_canaries();
    }

    pub(crate) fn is_excluded(&self, ip: IpAddr) -> bool {
        self.excluded.iter().any(|prefix| prefix.contains(&ip))
    }

    /// Ends the slot and returns true if its peer is excluded.
    fn drop_if_excluded(&mut self, index: u32, now: u64) -> bool {
        let peer = self.table.slot(index).peer.ip();
        if !self.is_excluded(peer) {
            return false;
        }

        match &self.table.slot(index).work {
            SlotWork::Vacant => {}
            SlotWork::Exchange(_) => self.abandon(index, SnmpError::Unreachable, now),
            SlotWork::Probe { .. } => self.abandon_probe(index, now),
        }
        true
    }

    /// Removes a sweep. Its probes in flight are dropped at their deadlines.
    pub(crate) fn end_sweep(&mut self, sweep: u32) {
        let Some(active_sweep) = self.sweeps.remove(&sweep) else { return };
        for queued in active_sweep.fresh.into_iter().chain(active_sweep.retries) {
            if self.table.is_current(queued.slot, queued.id) {
                self.close_slot(queued.slot);
            }
        }
    }

    /// True if a deadline has passed that `handle_timeout` has not processed yet.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.wheel
            .next_deadline()
            .into_iter()
            .chain(self.next_burst_deadline())
            .any(|at| at <= self.micros(now))
    }

    /// True while a sweep runs without a rate limit.
    pub(crate) fn has_unlimited_sweep(&self) -> bool {
        self.limiter.is_unlimited() && !self.sweeps.is_empty()
    }

    pub(crate) fn set_interval(&mut self, interval: Duration, now: Instant) {
        let now = self.micros(now);
        self.limiter.set_interval(interval, now);
    }

    /// Charges packets that were sent outside the engine to its rate limit.
    pub(crate) fn count_external_packets(&mut self, packets: u32, now: Instant) {
        let now = self.micros(now);
        self.limiter.charge(packets, now);
    }

    /// Handles a received datagram with its remaining TTL. Never fails: a datagram that answers nothing in flight is
    /// counted and ignored.
    pub(crate) fn handle_datagram(
        &mut self,
        from: SocketAddr,
        ttl: Option<u8>,
        datagram: &[u8],
        now: Instant,
    ) {
        let now = self.micros(now);
        self.ttl = ttl;
        self.counters.packets_received.add(1);
        self.counters.bytes_received.add(datagram.len() as u64);

        match message::parse(datagram) {
            Err(message::Malformed) => self.counters.malformed.add(1),
            Ok(ParsedMessage::V3(parsed)) => {
                if !self.handle_burst_response(from, parsed.id, None, now) {
                    self.handle_v3(from, &parsed, now);
                }
            }
            Ok(ParsedMessage::Community { v1, community, pdu }) => {
                let response = CommunityResponse { v1, community, pdu: &pdu };
                if !self.handle_burst_response(from, pdu.id, Some(response), now) {
                    self.handle_community_response(from, v1, community, &pdu, now);
                }
            }
        }
    }

    pub(crate) fn handle_echo_reply(&mut self, from: Ipv4Addr) {
        self.counters.packets_received.add(1);
        self.counters.bytes_received.add(ECHO_REQUEST.len() as u64);
        self.guard.on_echo_reply(from.into());
        self.sweeps.values_mut().for_each(|active_sweep| active_sweep.on_echo_reply(from));
    }

    /// Handles a packet that a full local queue dropped. It counts as not sent, its sweep slows down, and it
    /// is retransmitted at its deadline.
    pub(crate) fn handle_queue_full(&mut self, peer: SocketAddr, now: Instant) {
        let now = self.micros(now);
        let Some(index) = self.active.get(&peer).copied() else {
            return self.handle_burst_queue_full(peer, now);
        };

        self.on_congestion(index, CongestionSignal::QueueFull, now);
        let slot = self.table.slot(index);
        slot.voided = slot.sends;
    }

    /// Processes the deadlines that are due at `now`.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let now = self.micros(now);
        let mut timers = Vec::new();
        while self.wheel.pop_due(now, &mut timers) {
            for timer in timers.drain(..) {
                if !self.table.is_current(timer.slot, timer.id) {
                    continue;
                }
                let slot = self.table.slot(timer.slot);
                if slot.last_id() != timer.id {
                    continue;
                }

                if slot.deadline > now {
                    self.wheel.set(slot.deadline, timer);
                } else {
                    self.expire(timer.slot, now);
                }
            }
        }

        self.sweeps.values_mut().for_each(|active_sweep| active_sweep.advance_burst(now));
        self.advance_guard(now);
    }

    /// The next address to send an echo request to. Call it before each `poll_transmit`.
    pub(crate) fn poll_ping(&mut self, now: Instant) -> Option<Ipv4Addr> {
        let sent_at = now;
        let now = self.micros(now);
        while self.pings.front().is_some_and(|ip| self.is_excluded((*ip).into())) {
            self.pings.pop_front();
        }
        if self.pings.is_empty() || !self.limiter.try_acquire(now) {
            return None;
        }

        self.counters.pings.add(1);
        self.counters.packets_sent.add(1);
        self.counters.bytes_sent.add(ECHO_REQUEST.len() as u64);
        let ip = self.pings.pop_front()?;
        self.networks.table.charge(ip.into(), 1, sent_at);
        Some(ip)
    }

    /// Writes the next packet into `out` and returns its peer; `None` if there is nothing to send, or not yet. A
    /// request whose ticket is no longer awaited is neither sent nor retransmitted, so that a device that is moving to
    /// another node is not asked by both.
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        is_awaited: impl Fn(u64) -> bool,
        out: &mut Vec<u8>,
    ) -> Option<SocketAddr> {
        let sent_at = now;
        let now = self.micros(now);
        if self.limiter.ready_at() > now || !self.pings.is_empty() {
            return None;
        }

        loop {
            let Some(next) = self.next_to_send(now) else { return self.poll_burst_transmit(now, out) };
            if !self.table.is_current(next.slot, next.id) || self.drop_if_excluded(next.slot, now) {
                continue;
            }
            if self.ticket(next.slot).is_some_and(|ticket| !is_awaited(ticket)) {
                self.fail(next.slot, SnmpError::Closed, now);
                continue;
            }
            if self.defer_if_peer_busy(next, now)
                || self.defer_if_limited(next, now)
                || self.defer_if_congested(next, now)
            {
                continue;
            }
            if self.expire_if_exhausted(next.slot, now) || self.defer_if_guarded(next, now) {
                continue;
            }
            if !self.write_packet(next.slot, now, out) {
                continue;
            }

            self.limiter.try_acquire(now);
            self.networks.table.charge(self.table.slot(next.slot).peer.ip(), 1, sent_at);
            self.on_sent(next.slot, now);
            let kind = self.packet_kind(next.slot);
            self.counters.by_kind.add(kind);
            self.counters.packets_sent.add(1);
            self.counters.bytes_sent.add(out.len() as u64);
            return Some(self.table.slot(next.slot).peer);
        }
    }

    /// What the packets of a slot count as.
    fn packet_kind(&mut self, index: u32) -> PacketKind {
        match &self.table.slot(index).work {
            SlotWork::Exchange(exchange) => exchange.kind,
            SlotWork::Probe { sweep, .. } => {
                self.sweeps.get(sweep).map_or(PacketKind::Search, |sweep| sweep.kind)
            }
            SlotWork::Vacant => PacketKind::Search,
        }
    }

    /// Sets what the probes of a sweep count as.
    pub(crate) fn set_sweep_kind(&mut self, sweep: u32, kind: PacketKind) {
        self.sweeps.entry(sweep).and_modify(|active_sweep| active_sweep.kind = kind);
    }

    /// Takes the last packet to `peer` out of the counts by kind, because the kernel has refused it.
    pub(crate) fn discount_unsent(&mut self, peer: SocketAddr) {
        let kind =
            self.active.get(&peer).copied().map_or(PacketKind::Search, |index| self.packet_kind(index));
        self.counters.by_kind.remove(kind);
    }

    /// The ticket of the slot's request; `None` for a probe or a vacant slot.
    fn ticket(&mut self, index: u32) -> Option<u64> {
        match &self.table.slot(index).work {
            SlotWork::Exchange(exchange) => Some(exchange.ticket.into()),
            SlotWork::Probe { .. } | SlotWork::Vacant => None,
        }
    }

    /// When to call `handle_timeout` and `poll_transmit` again.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self
            .wheel
            .next_deadline()
            .into_iter()
            .chain(self.guard.tick_at)
            .chain(self.next_burst_deadline());

        let sweeps_ready_at =
            self.sweeps.values().filter_map(|active_sweep| self.sweep_ready_at(active_sweep));
        let sweeps_ready_at =
            sweeps_ready_at.chain(self.sweeps.values().filter_map(ActiveSweep::burst_ready_at));
        let has_packet = !self.requests.is_empty() || !self.pings.is_empty() || self.guard.has_check();
        let requests_ready_at = has_packet.then_some(0);
        let deferred_at = self.paths.next_at().into_iter().chain(self.limited_request_at());
        let ready_at = sweeps_ready_at.chain(requests_ready_at).chain(deferred_at).min();
        let send_at = ready_at.map(|at| at.max(self.limiter.ready_at()));

        let at = deadline.chain(send_at).min()?;
        Some(self.began + Duration::from_micros(at))
    }

    /// The next result of a request.
    pub(crate) fn poll_event(&mut self) -> Option<Completion> {
        self.events.pop_front()
    }

    /// The next event of a sweep.
    pub(crate) fn poll_sweep_event(&mut self, sweep: u32) -> Option<SweepEvent> {
        let active_sweep = self.sweeps.get_mut(&sweep)?;
        let event = active_sweep.next_event();
        if active_sweep.is_over() {
            self.sweeps.remove(&sweep);
        }
        event
    }

    /// True if `poll_sweep_event` would return an event.
    pub(crate) fn has_sweep_event(&self, sweep: u32) -> bool {
        self.sweeps.get(&sweep).is_some_and(ActiveSweep::has_events)
    }

    pub(crate) fn push_result(&mut self, ticket: u64, result: Result<SnmpAnswer, SnmpError>) {
        self.events.push_back((ticket, Box::new(result)));
    }

    /// Writes the slot's next transmission. Returns `false` if the slot is vacant, or if its sweep has ended, which
    /// closes the slot.
    fn write_packet(&mut self, index: u32, now: u64, out: &mut Vec<u8>) -> bool {
        let slot = self.table.slot(index);
        let id = slot.next_id();

        match &slot.work {
            SlotWork::Vacant => false,
            SlotWork::Exchange(_) => {
                self.write_exchange(index, id, now, out);
                true
            }
            SlotWork::Probe { sweep, stage } => {
                let Some(probe) =
                    self.sweeps.get(sweep).map(|active_sweep| active_sweep.stages.probe(*stage, slot.sends))
                else {
                    self.close_slot(index);
                    return false;
                };

                probe.write(id, out);
                true
            }
        }
    }

    /// Records a transmission and sets its deadline.
    fn on_sent(&mut self, index: u32, now: u64) {
        let timeout = self.next_timeout(index, now);
        let slot = self.table.slot(index);
        if slot.sends == 0 {
            slot.first_sent = now;
        } else {
            self.counters.retransmissions.add(1);
        }
        slot.sends += 1;
        slot.last_sent = now;
        slot.deadline = now + timeout;
        self.wheel.set(now + timeout, SlotRef { slot: index, id: slot.last_id() });

        let peer = slot.peer;
        if let SlotWork::Probe { sweep, .. } = &slot.work
            && let Some(active_sweep) = self.sweeps.get_mut(sweep)
        {
            active_sweep.pace.on_sent(now);
            if active_sweep.guards(peer) {
                self.on_guarded_probe(peer.ip(), now);
            }
        }
    }

    fn handle_community_response(
        &mut self,
        from: SocketAddr,
        v1: bool,
        community: &[u8],
        pdu: &ResponsePdu<'_>,
        now: u64,
    ) {
        let id = self.restore_id(from, pdu.id);
        let Some((index, transmission)) = self.match_response(id) else { return };

        let slot = self.table.slot(index);
        let credential = match &slot.work {
            SlotWork::Exchange(exchange) => Some(exchange.credential.clone()),
            SlotWork::Probe { sweep, stage } => self.sweeps.get(sweep).and_then(|active_sweep| {
                match active_sweep.stages.probe(*stage, transmission) {
                    ProbeKind::Community { credential, .. } => Some(credential.clone()),
                    ProbeKind::Discover => None,
                }
            }),
            SlotWork::Vacant => None,
        };

        let Some(credential) =
            credential.filter(|credential| message::matches_credential(credential, v1, community))
        else {
            return self.counters.mismatched.add(1);
        };
        if pdu.report {
            return self.counters.malformed.add(1);
        }

        if from.ip() == self.table.slot(index).peer.ip() {
            self.add_canary(index, || CanaryKind::Community(credential.clone()), now);
        }
        self.record_id_length(index, pdu.id);
        self.complete(index, transmission, from, &credential, pdu, now);
    }

    /// Decodes a validated response and closes its slot.
    pub(crate) fn complete(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        credential: &Arc<Credential>,
        pdu: &ResponsePdu<'_>,
        now: u64,
    ) {
        let rtt = self.record_rtt(index, transmission, now);

        let expected = match &self.table.slot(index).work {
            SlotWork::Exchange(exchange) => exchange.match_prepared(pdu),
            SlotWork::Probe { .. } | SlotWork::Vacant => None,
        };
        // A response that matches its prepared request stays undecoded.
        let decoded = if expected.is_some() { Ok(Default::default()) } else { pdu.decode() };
        let Ok((response, undecodable)) = decoded else {
            self.counters.malformed.add(1);
            if let SlotWork::Exchange(_) = self.table.slot(index).work {
                self.fail(index, SnmpError::Malformed, now);
            }
            return;
        };
        self.counters.undecodable.add(u64::from(undecodable));

        if self.restart_if_out_of_order(index, transmission) {
            return;
        }

        let peer = self.table.slot(index).peer;
        let engine_id = match **credential {
            Credential::V3(_) => {
                self.engines.get(peer).and_then(|engine| engine.as_ref()).map(|engine| engine.id.clone())
            }
            Credential::V1(_) | Credential::V2c(_) => None,
        };
        let hops = self.ttl.and_then(hops_from_ttl);
        let answer =
            SnmpAnswer { response, expected, rtt: Duration::from_micros(rtt), hops, from, engine_id };

        let sweep = match self.finish_slot(index, now) {
            SlotWork::Vacant => return,
            SlotWork::Probe { sweep, .. } => sweep,
            SlotWork::Exchange(exchange) => return self.push_result(exchange.ticket.into(), Ok(answer)),
        };
        if let Some(active_sweep) = self.sweeps.get_mut(&sweep) {
            active_sweep.counts.answered += 1;
            active_sweep.push_event(SweepEvent::Answered { peer, credential: credential.clone(), answer });
            active_sweep.finish_one(peer, now);
        }
    }

    /// Updates the round-trip and loss estimates, and returns the round trip. If a retransmission is still under way,
    /// the peer gets as long to answer it as this response took.
    pub(crate) fn record_rtt(&mut self, index: u32, transmission: u8, now: u64) -> u64 {
        let lost = self.record_loss(index, transmission, now);
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let measured = slot.round_trip(transmission, now);
        let elapsed = measured.unwrap_or(now.saturating_sub(slot.first_sent));
        slot.deadline = if transmission + 1 < slot.sends { slot.last_sent + elapsed } else { now };

        // A loss becomes known later than a success, so a request is attributed to the time at which it started.
        let begun_at = if slot.voided > 0 { slot.last_sent } else { slot.first_sent };
        let asked_at = matches!(slot.work, SlotWork::Exchange(_)).then_some(begun_at);
        self.paths.on_response(peer.ip(), PathSample { rtt: measured, lost, asked_at, ttl: self.ttl }, now);
        if let Some(lost) = lost.filter(|_| asked_at.is_some()) {
            self.guard.on_request_answered(lost > 0);
            if lost > 0 {
                self.sweeps.values_mut().for_each(ActiveSweep::on_late_answer);
            }
        }

        let Some(rtt) = measured else { return elapsed };
        if let SlotWork::Probe { sweep, .. } = &slot.work
            && let Some(active_sweep) = self.sweeps.get_mut(sweep)
        {
            active_sweep.record_rtt(rtt);
        }
        self.round_trips.get_or_default(peer).sample(rtt);
        rtt
    }

    /// Records the answer to a probe. Returns true if its address is probed again, starting with the preferred method.
    pub(crate) fn restart_if_out_of_order(&mut self, index: u32, transmission: u8) -> bool {
        let slot = self.table.slot(index);
        let SlotWork::Probe { sweep, stage } = &mut slot.work else { return false };
        let Some(start) = self
            .sweeps
            .get_mut(sweep)
            .and_then(|active_sweep| active_sweep.on_answer(slot.peer, *stage, transmission))
        else {
            return false;
        };

        *stage = start;
        self.restart_slot(index);
        true
    }

    /// Closes a probe that found nothing, without waiting for an outstanding response.
    pub(crate) fn abandon_probe(&mut self, index: u32, now: u64) {
        self.table.slot(index).deadline = now;
        self.end_probe(index, now);
    }

    /// Closes a probe whose peer may still answer a retransmission.
    pub(crate) fn end_probe(&mut self, index: u32, now: u64) {
        let peer = self.table.slot(index).peer;
        if let SlotWork::Probe { sweep, .. } = self.finish_slot(index, now)
            && let Some(active_sweep) = self.sweeps.get_mut(&sweep)
        {
            active_sweep.finish_one(peer, now);
        }
    }
}

#[cfg(test)]
mod tests;
