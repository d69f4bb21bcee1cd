//! The safeguards as the engine applies them: when an address may begin, and what becomes of its silence.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use ipnet::IpNet;

use super::canaries::{Canary, CanaryKind, RangeKey};
use super::links::{LinkSharing, LinkTable, PacketTimes};
use super::path_check::{CheckPacket, PathMonitor, SilenceVerdict};
use super::throttle::SearchThrottle;
use super::{KnownAgent, LearnedLimit, MILLISECOND, SECOND, SearchPolicy, Slowdown, SlowdownCause, range_of};
use crate::codec::ber::{EncodedPdu, MIN_REQUEST_ID};
use crate::codec::message;
use crate::engine::EngineCore;
use crate::in_flight::SlotWork;
use crate::sweep::{ActiveSweep, NextProbe, ProbeKind, StageRole};
use crate::timer_wheel::SlotRef;
use crate::{Credential, SnmpRequest};

/// How often the path checks advance.
const TICK: u64 = 100 * MILLISECOND;
/// The time without a sweep after which the search has ended.
const IDLE_TIMEOUT: u64 = 5 * SECOND;
/// How far the addresses may be ahead of a lowered rate.
const BURST: u64 = 20 * MILLISECOND;

/// After this time of an outage, so many addresses begin each second: all canaries may be gone, and others may be found.
const TRICKLE_DELAY: u64 = 30 * SECOND;
const TRICKLE_RATE: u32 = 10;

/// An address whose silence was discarded this often is unconfirmed.
const MAX_REPEATS: u8 = 12;
/// Without any canary, an ICMP error this long before a probe shows that packets get somewhere.
const ICMP_PROOF_TIME: u64 = 5 * SECOND;

/// Requests are losing packets if so many of the last 128 needed a retry.
const MIN_RETRIED_REQUESTS: u32 = 2;

/// How long an agent gets to answer a check before its next request, unless it is known to be slower.
const MIN_CHECK_HOLD: u64 = 400 * MILLISECOND;

/// What a check asks an agent for.
const SYS_OBJECT_ID: &str = "1.3.6.1.2.1.1.2.0";

/// An address whose sequence has ended without an answer of its own.
#[derive(Clone, Copy)]
struct UnansweredProbe {
    sweep: u32,
    peer: SocketAddr,
    stage: u16,
    begun_at: u64,
    last_sent: u64,
    repeats: u8,
    ping: bool,
    /// A firewall rejected it. That may be as temporary as a drop.
    is_rejected: bool,
}

#[derive(Default)]
pub(crate) struct SearchGuard {
    policy: SearchPolicy,
    paths: PathMonitor,
    links: LinkTable,
    throttle: SearchThrottle,
    /// The probes whose verdict is pending. No address begins while there are `SnmpOptions::window` of them.
    pending: Vec<UnansweredProbe>,
    judge_at: u64,
    /// The port of each check that an agent is answering, and the vacant slot that holds its requests back.
    check_slots: Vec<(u64, SlotRef)>,
    /// The time up to which a lowered rate is used.
    used_until: u64,
    /// `None` while nothing is searched.
    pub(crate) tick_at: Option<u64>,
    searched_at: u64,
    /// One bit for each of the latest answered requests: whether it needed a retry.
    retried_requests: u128,
}

impl SearchGuard {
    fn key_of(&self, ip: IpAddr) -> RangeKey {
        RangeKey::new(ip, self.links.own_link(ip).is_some())
    }

    /// When the next address may begin; `None` if that is not known yet.
    fn begin_at(&self, window: usize) -> Option<u64> {
        let paced_at = self.used_until.saturating_sub(BURST);
        match self.paths.stall.map(|stall| stall.failure) {
            _ if self.pending.len() >= window => None,
            Some(failure) if failure.cause == SlowdownCause::SessionLimit => None,
            Some(failure) => Some(paced_at.max(failure.began_at + TRICKLE_DELAY)),
            None => Some(paced_at),
        }
    }

    /// Records a packet that opens a session.
    fn charge_session(&mut self, rate: u32, now: u64) {
        let limit = if self.paths.stall.is_some() {
            Some(TRICKLE_RATE)
        } else {
            self.throttle.on_begun(rate, now);
            self.throttle.slowdown(rate, now).and_then(|slowdown| slowdown.limit)
        };

        if let Some(limit) = limit {
            self.used_until = self.used_until.max(now) + SECOND / u64::from(limit.max(1));
        }
    }

    fn judge(&mut self, probe: &UnansweredProbe, role: StageRole, now: u64) -> SilenceVerdict {
        let ip = probe.peer.ip();
        let needs_proof = self.policy.needs_proof && !role.is_preliminary();
        let has_icmp = self.paths.icmp_at.is_some_and(|at| at + ICMP_PROOF_TIME >= probe.begun_at);
        let was_blind = needs_proof && self.paths.first_heard_at.is_some_and(|at| probe.begun_at < at);
        let was_too_fast = role == StageRole::Full && probe.begun_at < self.links.slowed_at(ip, now);

        let verdict = match self.paths.judge(self.key_of(ip), probe.begun_at, probe.last_sent, now) {
            _ if was_blind || was_too_fast => SilenceVerdict::Repeat,
            Some(verdict) => verdict,
            None if needs_proof && !has_icmp => SilenceVerdict::Unconfirmed,
            None => SilenceVerdict::Confirmed,
        };
        match verdict {
            SilenceVerdict::Repeat if probe.repeats >= MAX_REPEATS => SilenceVerdict::Unconfirmed,
            verdict => verdict,
        }
    }

    fn slowdown(&self, rate: u32, now: u64) -> Option<Slowdown> {
        if let Some(stall) =
            self.paths.stall.filter(|stall| stall.is_lasting && !self.paths.is_stall_explained())
        {
            return Some(Slowdown { cause: stall.failure.cause, near: stall.failure.near, limit: None });
        }

        let local = self.paths.local_failure(now);
        let waiting =
            local.map(|key| Slowdown { cause: SlowdownCause::LocalOutage, near: key.prefix(), limit: None });
        self.throttle.noticeable_slowdown(rate, now).or(waiting)
    }

    pub(crate) fn has_check(&self) -> bool {
        self.paths.has_queued()
    }

    pub(crate) fn dscp(&self) -> u8 {
        self.policy.dscp
    }

    pub(crate) fn on_request_answered(&mut self, was_retried: bool) {
        self.retried_requests = self.retried_requests << 1 | u128::from(was_retried);
    }

    pub(crate) fn loses_requests(&self) -> bool {
        self.retried_requests.count_ones() >= MIN_RETRIED_REQUESTS
    }

    pub(crate) fn on_echo_reply(&mut self, ip: IpAddr) {
        self.links.on_host(ip);
    }

    pub(crate) fn on_first_answer(&mut self, ip: IpAddr) {
        self.links.on_first_answer(ip);
    }

    pub(crate) fn on_late_answer(&mut self, ip: IpAddr, begun_at: u64, has_missed_retry: bool, now: u64) {
        self.links.on_late_answer(ip, begun_at, has_missed_retry, now);
    }

    pub(crate) fn on_icmp(&mut self, now: u64) {
        self.paths.icmp_at = Some(now);
    }

    pub(crate) fn on_absent_host(&mut self, ip: IpAddr, router: IpAddr, now: u64) {
        self.links.on_absent_host(ip, router, now);
    }

    pub(crate) fn on_router_report(&mut self, ip: IpAddr, now: u64) {
        self.paths.on_router_report(self.key_of(ip), now);
    }

    pub(crate) fn on_prohibited(&mut self, ip: IpAddr, router: IpAddr, is_first: bool, now: u64) {
        self.throttle.on_prohibited(router, range_of(ip), is_first, now);
    }
}

impl EngineCore {
    pub(crate) fn set_policy(&mut self, mut policy: SearchPolicy) {
        if self.guard.policy.rate.zip(policy.rate).is_some_and(|(before, rate)| rate > before) {
            self.guard.throttle.forget_limit();
            self.publish_limit();
        }

        self.guard.links.own = std::mem::take(&mut policy.own_links);
        self.guard.paths.canaries.spares_agents = policy.spares_agents;
        self.guard.paths.silent_ranges = policy.silent_ranges.take();
        self.guard.policy = policy;
        self.remove_forbidden_canaries();
    }

    pub(crate) fn set_link_sharing(&mut self, sharing: LinkSharing) {
        self.guard.links.sharing = sharing;
    }

    pub(crate) fn restore_limit(&mut self, limit: LearnedLimit, now: Instant) {
        let now = self.micros(now);
        self.guard.throttle.restore_limit(limit, now);
        self.publish_limit();
    }

    fn publish_limit(&self) {
        self.counters.set_learned_limit(self.guard.throttle.learned_limit());
    }

    pub(crate) fn add_known_agents(&mut self, agents: Vec<KnownAgent>, now: Instant) {
        let now = self.micros(now);
        for KnownAgent { peer, credential } in agents {
            let is_v3 = matches!(*credential, Credential::V3(_));
            let kind = if is_v3 { CanaryKind::Engine } else { CanaryKind::Community(credential) };
            // Only a new answer ends a loss.
            let is_lost = !self.guard.paths.canaries.lost.hosts(self.guard.key_of(peer.ip())).is_empty();
            if !peer.ip().is_loopback() && !is_lost {
                self.add_live_host(Canary { peer, kind, rtt: 0, heard_at: now, unanswered: 0 });
            }
        }
    }

    pub(crate) fn remove_forbidden_canaries(&mut self) {
        let mut paths = std::mem::take(&mut self.guard.paths);
        paths.retain_hosts(|host| self.may_ask(host.peer.ip(), &host.kind));
        self.guard.paths = paths;
        self.publish_lost_ranges();
    }

    fn publish_lost_ranges(&mut self) {
        if let Some(ranges) = self.guard.paths.canaries.lost.take_ranges() {
            *self.counters.lost_ranges.lock() = ranges;
        }
    }

    /// Asks a host in each of these lost ranges whose check is due, also while nothing is searched.
    pub(crate) fn check_lost_ranges(&mut self, ranges: &BTreeSet<IpNet>, now: Instant) {
        let now = self.micros(now);
        self.guard.paths.queue_lost_checks(ranges, now);
        self.publish_lost_ranges();

        // The source ports of checks stay open only during a search.
        if self.guard.has_check() {
            self.guard.searched_at = now;
            self.guard.tick_at.get_or_insert(now + MILLISECOND);
        }
    }

    fn may_ask(&self, ip: IpAddr, kind: &CanaryKind) -> bool {
        !self.is_excluded(ip)
            && self.guard.policy.may_ask.as_ref().is_none_or(|may_ask| may_ask(ip, kind.community()))
    }

    fn packet_times(&self) -> PacketTimes {
        let own = self.limiter.interval_nanos();
        let configured = self.guard.policy.rate.and_then(|rate| 1_000_000_000_u64.checked_div(rate.into()));
        PacketTimes { configured: configured.unwrap_or(own), own }
    }

    fn configured_rate(&self) -> u32 {
        (1_000_000_000 / self.packet_times().configured.max(1)).max(1) as u32
    }

    /// Records that a slot's peer has answered from its own address.
    pub(crate) fn add_canary(&mut self, index: u32, kind: impl FnOnce() -> CanaryKind, now: u64) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        if self.limiter.is_unlimited() || peer.ip().is_loopback() {
            return;
        }

        if matches!(slot.work, SlotWork::Probe { .. }) {
            self.guard.throttle.on_answer();
        }

        let rtt = now.saturating_sub(slot.last_sent);
        self.add_live_host(Canary { peer, kind: kind(), rtt, heard_at: now, unanswered: 0 });
    }

    fn add_live_host(&mut self, canary: Canary) {
        let ip = canary.peer.ip();
        self.guard.links.on_host(ip);
        if self.may_ask(ip, &canary.kind) {
            self.guard.paths.add_canary(self.guard.key_of(ip), canary);
            self.publish_lost_ranges();
        }
    }

    /// When a sweep may have its next packet; `None` if that depends on another event.
    pub(crate) fn sweep_ready_at(&self, sweep: &ActiveSweep) -> Option<u64> {
        let paced_at = sweep.pace.ready_at().max(sweep.held_until).max(self.sweeps_held_until);
        if sweep.has_queued() || (sweep.held.is_some() && self.window_open()) {
            return Some(paced_at);
        }
        if !self.window_open() || !sweep.has_room_for_events() {
            return None;
        }
        if !sweep.is_guarded {
            return sweep.has_more().then_some(paced_at);
        }

        let link_at = match sweep.waiting.addresses {
            waiting if waiting < self.options.window && sweep.has_more() => 0,
            0 => return None,
            _ => sweep.waiting.ready_at,
        };
        Some(self.guard.begin_at(self.options.window)?.max(link_at).max(paced_at))
    }

    /// The next address of a sweep that may begin now.
    pub(crate) fn next_admitted(&mut self, id: u32, now: u64) -> Option<NextProbe> {
        let window = self.options.window;
        let sweep = self.sweeps.get_mut(&id)?;
        if !sweep.is_guarded {
            return sweep.next_address(now);
        }
        if self.guard.begin_at(window)? > now || !sweep.has_room_for_events() {
            return None;
        }

        let links = &mut self.guard.links;
        let mut ready = sweep.waiting.pop(links, now);
        while ready.is_none() && sweep.waiting.addresses < window {
            let probe = sweep.next_address(now)?;
            let ip = probe.peer.ip();
            if !sweep.guards(probe.peer) {
                return Some(probe);
            }

            match links.begin_at(ip, now) {
                ready_at if ready_at > now => sweep.waiting.push(probe, links.link_of(ip, now), ready_at),
                _ => ready = Some(probe),
            }
        }

        ready.inspect(|probe| self.charge_address(probe, now))
    }

    fn charge_address(&mut self, probe: &NextProbe, now: u64) {
        let ip = probe.peer.ip();
        let pings = u32::from(probe.ping && self.can_ping);
        let times = self.packet_times();
        let rate = self.configured_rate();

        self.guard.links.reserve(ip, probe.packets + pings, times, now);
        if !probe.is_first_pass {
            self.guard.links.on_retries(ip, now);
        }
        (0..=pings).for_each(|_| self.guard.charge_session(rate, now));
    }

    /// The slot's probe as an unanswered one, if the safeguards apply to it.
    fn guarded_probe(&mut self, index: u32) -> Option<UnansweredProbe> {
        let slot = self.table.slot(index);
        let SlotWork::Probe { sweep, stage } = slot.work else { return None };

        self.sweeps.get(&sweep)?.guards(slot.peer).then_some(UnansweredProbe {
            sweep,
            peer: slot.peer,
            stage,
            begun_at: slot.begun_at,
            last_sent: slot.last_sent,
            repeats: slot.repeats,
            ping: slot.ping,
            is_rejected: false,
        })
    }

    /// Holds back a probe whose link is busy, or starts it over if its path has failed. True if it did either.
    pub(crate) fn defer_if_guarded(&mut self, next: SlotRef, now: u64) -> bool {
        if !self.is_searching() {
            return false;
        }
        let Some(probe) = self.guarded_probe(next.slot) else { return false };
        if probe.begun_at < self.guard.paths.discard_before {
            return self.submit_unanswered(next.slot, false, now);
        }

        let send_at = self.guard.links.send_at(probe.peer.ip(), now);
        let Some(sweep) = self.sweeps.get_mut(&probe.sweep).filter(|_| send_at > now) else { return false };
        sweep.held_until = send_at;
        sweep.retries.push_front(next);
        true
    }

    /// Records a packet to a guarded address.
    pub(crate) fn on_guarded_probe(&mut self, ip: IpAddr, now: u64) {
        self.guard.links.on_sent(ip, self.packet_times(), now);
        self.guard.paths.on_probe(self.guard.key_of(ip), now);
        self.guard.tick_at.get_or_insert(now + MILLISECOND);
    }

    /// Closes the slot of a probe that has ended without an answer, and leaves its address to the path checks. False
    /// if the safeguards do not apply to it.
    pub(crate) fn submit_unanswered(&mut self, index: u32, is_rejected: bool, now: u64) -> bool {
        if !self.is_searching() {
            return false;
        }
        let Some(probe) = self.guarded_probe(index) else { return false };

        self.close_slot(index);
        self.settle(UnansweredProbe { is_rejected, ..probe }, now);
        true
    }

    /// Whether an address gets its first probe twice. Where packets are lost, many printers would otherwise wait for a
    /// second pass that a large search delays. A node sweeps a range with printers by itself, beside that search's steps.
    fn doubles_first_probe(&mut self, probe: &UnansweredProbe) -> bool {
        let is_first = |sweep: &ActiveSweep| sweep.stages.get(probe.stage).role == StageRole::First;
        self.options.retries > 0
            && self.guard.loses_requests()
            && probe.repeats == 0
            && !probe.is_rejected
            && self.sweeps.get(&probe.sweep).is_some_and(is_first)
            && self.guard.links.is_live(probe.peer.ip())
            && self.sweeps.values().any(ActiveSweep::has_steps)
    }

    fn settle(&mut self, probe: UnansweredProbe, now: u64) {
        let is_doubled = self.doubles_first_probe(&probe);
        let Some(sweep) = self.sweeps.get_mut(&probe.sweep) else { return };
        let UnansweredProbe { peer, stage, .. } = probe;

        let verdict = match is_doubled {
            true => SilenceVerdict::Repeat,
            false => self.guard.judge(&probe, sweep.stages.get(stage).role, now),
        };
        if verdict == SilenceVerdict::Confirmed
            && let Some(lost) = self.guard.paths.lost_group_beside(self.guard.key_of(peer.ip()), now)
        {
            sweep.on_lost_range(peer, lost.prefix());
        }
        if verdict == SilenceVerdict::Repeat && probe.begun_at < self.guard.paths.recovered_at {
            sweep.on_route_restored(peer);
        }

        match verdict {
            SilenceVerdict::Pending => self.guard.pending.push(probe),
            SilenceVerdict::Confirmed if probe.is_rejected => {
                sweep.counts.unreachable += 1;
                sweep.finish_one(peer, now);
            }
            SilenceVerdict::Confirmed => sweep.on_silence(peer, stage, now),
            SilenceVerdict::Unconfirmed => sweep.on_unconfirmed(peer, now),
            SilenceVerdict::Repeat => {
                let again = NextProbe {
                    ping: probe.ping,
                    repeats: probe.repeats + 1,
                    ..sweep.start_over(peer, stage)
                };
                sweep.waiting.push(again, self.guard.links.link_of(peer.ip(), now), now);
            }
        }
    }

    /// Whether a guarded address was probed, and its sweep runs or has only just ended.
    pub(crate) fn is_searching(&self) -> bool {
        self.guard.tick_at.is_some()
    }

    /// Advances the path checks, and settles the silence that they have decided.
    pub(crate) fn advance_guard(&mut self, now: u64) {
        if self.guard.tick_at.is_none_or(|at| at > now) {
            return;
        }
        self.guard.tick_at = Some(now + TICK);
        if !self.sweeps.values().any(|sweep| sweep.is_guarded) {
            return self.stop_guard_if_idle(now);
        }

        let rate = self.configured_rate();
        let limit = self.guard.throttle.slowdown(rate, now).and_then(|slowdown| slowdown.limit);
        let packet_time = (SECOND / u64::from(limit.unwrap_or(rate))).max(self.packet_times().own / 1_000);
        self.guard.searched_at = now;
        self.guard.paths.advance(packet_time, now);
        self.publish_lost_ranges();
        self.throttle_after_failures(now);

        if now >= self.guard.judge_at {
            self.guard.judge_at = now + SECOND;
            std::mem::take(&mut self.guard.pending).into_iter().for_each(|probe| self.settle(probe, now));
        }
        self.counters.set_slowdown(self.guard.slowdown(rate, now));
        self.publish_limit();
    }

    fn stop_guard_if_idle(&mut self, now: u64) {
        if now >= self.guard.searched_at + IDLE_TIMEOUT {
            self.guard.tick_at = None;
            self.guard.pending = Vec::new();
            self.guard.paths.stop(now);
            self.publish_lost_ranges();
            self.counters.set_slowdown(None);
        }
    }

    fn throttle_after_failures(&mut self, now: u64) {
        for failure in std::mem::take(&mut self.guard.paths.ended) {
            self.guard.throttle.on_failure(failure, self.configured_rate(), now);
        }
    }

    /// Writes the next path check into `out`. Call it before `poll_ping` and `poll_transmit`.
    pub(crate) fn poll_check(&mut self, now: Instant, out: &mut Vec<u8>) -> Option<CheckPacket> {
        let sent_at = now;
        let now = self.micros(now);
        if self.limiter.ready_at() > now {
            return None;
        }
        let (packet, kind) = self.guard.paths.next_check(|peer| self.active.contains_key(&peer), now)?;
        self.networks.table.charge(packet.peer.ip(), 1, sent_at);
        if kind.is_agent() && !self.active.contains_key(&packet.peer) {
            self.occupy_agent(packet, now);
        }

        // The port identifies the answer. The id varies only for agents that drop duplicates.
        let id = MIN_REQUEST_ID + u32::from(packet.port as u16);
        match kind.community().or_else(|| self.community_instead_of_discovery(&kind)) {
            Some(credential @ (Credential::V1(community) | Credential::V2c(community))) => {
                let is_v1 = matches!(credential, Credential::V1(_));
                let request = SnmpRequest::Get(SYS_OBJECT_ID.parse().into_iter().collect());
                message::write_community(
                    out,
                    is_v1,
                    community.as_bytes(),
                    &EncodedPdu::new(&request, is_v1),
                    id,
                );
            }
            Some(Credential::V3(_)) | None => message::write_discovery(out, id),
        }

        self.limiter.charge(1, now);
        self.counters.packets_sent.add(1);
        self.counters.bytes_sent.add(out.len() as u64);
        Some(packet)
    }

    /// Keeps a device at one request in flight, until it has answered a check.
    fn occupy_agent(&mut self, packet: CheckPacket, now: u64) {
        let timeout = self.round_trips.get(packet.peer).and_then(|rtt| rtt.request_timeout());
        let index = self.open_slot(packet.peer, SlotWork::Vacant);
        let slot = self.table.slot(index);
        slot.deadline = now + timeout.unwrap_or(0).max(MIN_CHECK_HOLD);

        let held = SlotRef { slot: index, id: slot.last_id() };
        self.wheel.set(slot.deadline, held);
        self.guard.check_slots.retain(|(_, other)| self.table.is_current(other.slot, other.id));
        self.guard.check_slots.push((packet.port, held));
    }

    /// Without `find_engines`, a closed port is asked like any address, so that no other SNMP version is sent.
    fn community_instead_of_discovery(&self, kind: &CanaryKind) -> Option<&Credential> {
        match self.sweeps.values().find(|sweep| sweep.is_guarded)?.stages.probe(0, 0) {
            ProbeKind::Community { credential, .. } if !self.options.find_engines && !kind.is_agent() => {
                Some(credential)
            }
            ProbeKind::Community { .. } | ProbeKind::Discover => None,
        }
    }

    /// Handles what came back to a check's port: a datagram or port unreachable from its host, or else a router's error.
    pub(crate) fn handle_check_reply(&mut self, port: u64, is_from_host: bool, now: Instant) {
        let now = self.micros(now);
        if let Some((_, held)) = self.guard.check_slots.iter().copied().find(|(other, _)| *other == port)
            && self.table.is_current(held.slot, held.id)
        {
            self.close_slot(held.slot);
        }

        if !is_from_host {
            return self.guard.paths.on_refusal(port, now);
        }

        self.guard.paths.on_answer(port, now);
        self.publish_lost_ranges();
        self.throttle_after_failures(now);
        self.guard.judge_at = now;
    }
}
