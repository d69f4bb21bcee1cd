//! The engine's core: who is asked what, when again, and what came of it. It owns no socket and no clock.
//!
//! Bounds: `Options::window` requests and as many probes (slots); `QUEUE` requests waiting for one peer; one in
//! flight to one peer. Beyond a bound a request is `Busy` and a sweep pulls no further address.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use crate::aimd::Complaint;
use crate::exchange::Exchange;
use crate::in_flight::{Keyed, MOST_RETRIES, Table, Work};
use crate::message::{self, Answered, Opened};
use crate::pacing::{Ceiling, Random};
use crate::path_stats::{Heard, Line, Lines};
use crate::peers::{Engines, RoundTrips};
use crate::stats::Counters;
use crate::sweep::{Ask, Run};
use crate::timer_wheel::{Alarm, Wheel};
use crate::{Answer, Credential, Failure, Options, Patience, Question, Sweep, SweepEvent};

/// Requests that may wait for one peer: a device answers tens a second, so that is about a second's worth.
const QUEUE: usize = 32;
/// What ICMP says of a peer that did not get our packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Icmp {
    /// The host is there and nobody listens.
    ClosedPort,
    /// There is no such host or network, as far as a router or this machine knows.
    NoHost,
    /// A router or firewall does not let it through (RFC 1812 section 5.2.7.1 codes 9, 10 and 13; RFC 4443 code 1).
    Prohibited,
}

/// The result of one request, for whoever has its ticket. It is large and most questions wait for theirs, so it has room only
/// once it is there.
pub(crate) type Told = (u64, Box<Result<Answer, Failure>>);

pub(crate) struct Core {
    began: Instant,
    pub(super) options: Options,
    pub(super) counters: Arc<Counters>,
    pub(super) random: Random,
    pub(super) ceiling: Ceiling,
    pub(super) wheel: Wheel,
    pub(super) table: Table,
    pub(super) engines: Engines,
    pub(super) round_trips: RoundTrips,
    pub(super) lines: Lines,
    /// What was left of the time to live of the datagram that is being taken in.
    ttl: Option<u8>,
    /// The slot whose turn it is at a peer; the others of that peer wait.
    pub(super) turns: HashMap<SocketAddr, u32, Keyed>,
    pub(super) waiting: HashMap<SocketAddr, VecDeque<u32>, Keyed>,
    /// Slots of requests to be sent now, with the id that they had; those of sweeps wait in their `Run`, and those for a thin
    /// line in `lines`.
    pub(super) requests: VecDeque<Alarm>,
    pub(super) sweeps: BTreeMap<u32, Run>,
    next_sweep: u32,
    /// The sweep that was last served; they take turns.
    pub(super) last_served: u32,
    /// Slots that belong to requests, not sweeps.
    pub(super) asked: usize,
    events: VecDeque<Told>,
    excluded: Vec<IpNet>,
    pub(super) salt: u64,
}

impl Core {
    /// An engine that begins at `now`; `options.seed` fixes all that is left to chance but the numbers of requests.
    pub(crate) fn new(mut options: Options, counters: Arc<Counters>, now: Instant) -> Core {
        let mut random = Random::new(options.seed);
        options.retries = options.retries.min(MOST_RETRIES);
        Core {
            began: now,
            ceiling: Ceiling::new(options.rate),
            counters,
            wheel: Wheel::new(),
            table: Table::default(),
            engines: Engines::default(),
            round_trips: RoundTrips::default(),
            lines: Lines::default(),
            ttl: None,
            turns: HashMap::default(),
            waiting: HashMap::default(),
            requests: VecDeque::new(),
            sweeps: BTreeMap::new(),
            next_sweep: 0,
            last_served: 0,
            asked: 0,
            events: VecDeque::new(),
            excluded: Vec::new(),
            salt: random.next(),
            random,
            options,
        }
    }

    pub(super) fn micros(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_micros() as u64
    }

    /// What answers tell of the ways to networks.
    pub(crate) fn lines(&self, now: Instant) -> Vec<(IpNet, Line)> {
        self.lines.read(self.micros(now))
    }

    /// Puts a question to a peer; its result comes as an event with `ticket`.
    pub(crate) fn ask(
        &mut self,
        ticket: u64,
        peer: SocketAddr,
        credential: Arc<Credential>,
        question: &Question,
        patience: Patience,
    ) {
        let exchange = Exchange::new(credential, question, patience).map(Box::new);
        self.ask_encoded(ticket, peer, exchange);
    }

    /// The same of a question that is encoded; without one it was not to be said.
    pub(super) fn ask_encoded(&mut self, ticket: u64, peer: SocketAddr, exchange: Option<Box<Exchange>>) {
        let queued = self.waiting.get(&peer).map_or(0, VecDeque::len);
        if self.asked >= self.options.window || queued >= QUEUE {
            return self.answered(ticket, Err(Failure::Busy));
        }
        let Some(mut exchange) = exchange else { return self.answered(ticket, Err(Failure::Malformed)) };
        exchange.ticket = ticket;
        self.asked += 1;
        self.enter(peer, Work::Exchange(exchange));
    }

    /// Begins a sweep; its events are taken with `poll_sweep_event`.
    pub(crate) fn sweep(&mut self, sweep: Sweep) -> u32 {
        self.next_sweep += 1;
        self.sweeps.insert(self.next_sweep, Run::new(sweep, &self.options));
        self.next_sweep
    }

    /// Sends these prefixes nothing from now on, whatever was begun: it ends as if nobody were there.
    pub(crate) fn exclude(&mut self, prefixes: Vec<IpNet>) {
        self.excluded = prefixes;
    }

    /// Ends a slot whose peer may not be sent anything.
    fn give_up(&mut self, index: u32, now: u64) -> bool {
        let peer = self.table.slot(index).peer.ip();
        if !self.excluded.iter().any(|prefix| prefix.contains(&peer)) {
            return false;
        }
        match &self.table.slot(index).work {
            Work::Vacant => {}
            Work::Exchange(_) => self.abandon(index, Failure::Unreachable, now),
            Work::Probe { .. } => self.finish_probe(index, now),
        }
        true
    }

    /// Forgets a sweep. Its probes in flight are dropped as their deadlines come.
    pub(crate) fn end_sweep(&mut self, sweep: u32) {
        let Some(run) = self.sweeps.remove(&sweep) else { return };
        for alarm in run.fresh.into_iter().chain(run.again) {
            if self.table.is_current(alarm.slot, alarm.id) {
                self.leave(alarm.slot);
            }
        }
    }

    /// Questions and probes that were begun and not ended.
    pub(crate) fn in_flight(&self) -> usize {
        self.table.len()
    }

    /// True when a deadline has passed that `handle_timeout` was not told of.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.wheel.next().is_some_and(|at| at <= self.micros(now))
    }

    /// True while a sweep goes as fast as this machine can.
    pub(crate) fn in_haste(&self) -> bool {
        self.ceiling.is_none() && !self.sweeps.is_empty()
    }

    pub(crate) fn set_interval(&mut self, interval: Duration, now: Instant) {
        let now = self.micros(now);
        self.ceiling.set(interval, now);
    }

    /// Takes in that packets went out which are not the engine's: they take their places under its ceiling.
    pub(crate) fn note_sent(&mut self, packets: u32, now: Instant) {
        let now = self.micros(now);
        self.ceiling.note(packets, now);
    }

    /// Takes in a datagram, with what was left of its time to live. Never fails: what is not an answer to something in flight
    /// is counted and ignored.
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
        match message::open(datagram) {
            Err(message::Malformed) => self.counters.malformed.add(1),
            Ok(Opened::V3(sealed)) => self.hear_v3(from, &sealed, now),
            Ok(Opened::Community { v1, community, pdu }) => {
                self.hear_community(from, v1, community, &pdu, now)
            }
        }
    }

    /// Takes in what ICMP says from or about a peer. What is unreachable is asked on, and what refuses is not.
    pub(crate) fn handle_icmp(&mut self, peer: SocketAddr, icmp: Icmp, now: Instant) {
        let now = self.micros(now);
        self.counters.unreachable.add(1);
        let Some(index) = self.turns.get(&peer).copied() else { return };
        if self.table.slot(index).sends == 0 {
            return;
        }
        match icmp {
            Icmp::ClosedPort => {}
            // That says no more than silence: a host that wakes up does not answer its router yet, and routes come back.
            Icmp::NoHost => return self.complain(index, Complaint::NoHost, now),
            Icmp::Prohibited => self.complain(index, Complaint::Prohibited, now),
        }
        match &self.table.slot(index).work {
            Work::Vacant => {}
            Work::Exchange(exchange) if exchange.patience == Patience::Patient => {}
            Work::Exchange(_) => self.abandon(index, Failure::Unreachable, now),
            Work::Probe { sweep, .. } => {
                if let Some(run) = self.sweeps.get_mut(sweep) {
                    run.counts.unreachable += 1;
                }
                self.finish_probe(index, now);
            }
        }
    }

    /// Takes in that this machine had no room for the packet to a peer: it counts as not sent, and its sweep slows
    /// down. The repetition comes in its time.
    pub(crate) fn handle_full(&mut self, peer: SocketAddr, now: Instant) {
        let now = self.micros(now);
        let Some(index) = self.turns.get(&peer).copied() else { return };
        self.complain(index, Complaint::Full, now);
        let slot = self.table.slot(index);
        slot.void = slot.sends;
    }

    /// Takes in the passing of time.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let now = self.micros(now);
        let mut alarms = Vec::new();
        while self.wheel.due(now, &mut alarms) {
            for alarm in alarms.drain(..) {
                if !self.table.is_current(alarm.slot, alarm.id) {
                    continue;
                }
                let slot = self.table.slot(alarm.slot);
                if slot.last_id() != alarm.id {
                    continue;
                }
                if slot.deadline > now {
                    self.wheel.set(slot.deadline, alarm);
                } else {
                    self.expire(alarm.slot, now);
                }
            }
        }
    }

    /// The next packet to send, written into `out`, or `None`: nothing to send, or not yet. A question whose ticket nobody
    /// `awaits` any more is neither sent nor repeated: a device that is about to be another node's has one asker.
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        awaits: impl Fn(u64) -> bool,
        out: &mut Vec<u8>,
    ) -> Option<SocketAddr> {
        let now = self.micros(now);
        if self.ceiling.open_at() > now {
            return None;
        }
        loop {
            let next = self.next_to_send(now)?;
            if !self.table.is_current(next.slot, next.id) || self.give_up(next.slot, now) {
                continue;
            }
            if self.ticket(next.slot).is_some_and(|ticket| !awaits(ticket)) {
                self.fail(next.slot, Failure::Closed, now);
                continue;
            }
            if self.is_early(next, now) || self.is_held_back(next, now) {
                continue;
            }
            if self.is_enough(next.slot, now) || !self.write(next.slot, now, out) {
                continue;
            }
            self.ceiling.take(now);
            self.sent(next.slot, now);
            self.counters.packets_sent.add(1);
            self.counters.bytes_sent.add(out.len() as u64);
            return Some(self.table.slot(next.slot).peer);
        }
    }

    /// Who waits for the slot's answer, unless it is a sweep.
    fn ticket(&mut self, index: u32) -> Option<u64> {
        match &self.table.slot(index).work {
            Work::Exchange(exchange) => Some(exchange.ticket),
            Work::Probe { .. } | Work::Vacant => None,
        }
    }

    /// When to call `handle_timeout` and `poll_transmit` again.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.wheel.next();
        let window = self.window_open();
        let sweeps = self.sweeps.values().filter(|run| run.wants_to_send(window));
        let paced = sweeps.map(|run| run.pace.open_at());
        let to_send = paced.chain((!self.requests.is_empty()).then_some(0)).chain(self.lines.next_at()).min();
        let send = to_send.map(|at| at.max(self.ceiling.open_at()));
        let at = deadline.into_iter().chain(send).min()?;
        Some(self.began + Duration::from_micros(at))
    }

    /// The next result of a request.
    pub(crate) fn poll_event(&mut self) -> Option<Told> {
        self.events.pop_front()
    }

    /// The next event of a sweep.
    pub(crate) fn poll_sweep_event(&mut self, sweep: u32) -> Option<SweepEvent> {
        let run = self.sweeps.get_mut(&sweep)?;
        let event = run.next_event();
        if run.is_over() {
            self.sweeps.remove(&sweep);
        }
        event
    }

    /// True when `poll_sweep_event` would give one.
    pub(crate) fn has_sweep_event(&self, sweep: u32) -> bool {
        self.sweeps.get(&sweep).is_some_and(Run::has_events)
    }

    pub(super) fn answered(&mut self, ticket: u64, result: Result<Answer, Failure>) {
        self.events.push_back((ticket, Box::new(result)));
    }

    /// Writes the slot's next transmission; `false` when its sweep is gone, and the slot with it.
    fn write(&mut self, index: u32, now: u64, out: &mut Vec<u8>) -> bool {
        let slot = self.table.slot(index);
        let id = slot.next_id();
        match &slot.work {
            Work::Vacant => false,
            Work::Exchange(_) => {
                self.write_exchange(index, id, now, out);
                true
            }
            Work::Probe { sweep, stage } => {
                let Some(stage) = self.sweeps.get(sweep).map(|run| &run.stages[usize::from(*stage)]) else {
                    self.leave(index);
                    return false;
                };
                match &stage.ask {
                    Ask::Community { message, id_at, .. } => {
                        out.clear();
                        out.extend_from_slice(message);
                        out[*id_at..*id_at + 4].copy_from_slice(&id.to_be_bytes());
                    }
                    Ask::Discover => message::write_discovery(out, id),
                }
                true
            }
        }
    }

    /// Notes a transmission and sets its deadline.
    fn sent(&mut self, index: u32, now: u64) {
        let wait = self.wait(index, now);
        let slot = self.table.slot(index);
        if slot.sends == 0 {
            slot.first_sent = now;
        } else {
            self.counters.retransmissions.add(1);
        }
        slot.sends += 1;
        slot.last_sent = now;
        slot.deadline = now + wait;
        if let Work::Probe { sweep, .. } = &slot.work
            && let Some(run) = self.sweeps.get_mut(sweep)
        {
            run.pace.sent(now);
        }
        let alarm = Alarm { slot: index, id: slot.last_id() };
        self.wheel.set(now + wait, alarm);
    }

    fn hear_community(&mut self, from: SocketAddr, v1: bool, community: &[u8], pdu: &Answered<'_>, now: u64) {
        let Some((index, transmission)) = self.awaited(pdu.id) else { return };
        let slot = self.table.slot(index);
        let credential = match &slot.work {
            Work::Exchange(exchange) => Some(exchange.credential.clone()),
            Work::Probe { sweep, stage } => {
                self.sweeps.get(sweep).and_then(|run| match &run.stages[usize::from(*stage)].ask {
                    Ask::Community { credential, .. } => Some(credential.clone()),
                    Ask::Discover => None,
                })
            }
            Work::Vacant => None,
        };
        let Some(credential) = credential.filter(|credential| message::answers(credential, v1, community))
        else {
            return self.counters.mismatched.add(1);
        };
        if pdu.report {
            return self.counters.malformed.add(1);
        }
        self.conclude(index, transmission, from, &credential, pdu, now);
    }

    /// An answer that is beyond doubt: decodes it and closes the slot.
    pub(super) fn conclude(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        credential: &Arc<Credential>,
        pdu: &Answered<'_>,
        now: u64,
    ) {
        let rtt = self.measure(index, transmission, now);
        let expected = match &self.table.slot(index).work {
            Work::Exchange(exchange) => exchange.expected(pdu),
            Work::Probe { .. } | Work::Vacant => None,
        };
        let decoded = if expected.is_some() { Ok(Default::default()) } else { pdu.response() };
        let Ok((response, undecodable)) = decoded else {
            self.counters.malformed.add(1);
            if let Work::Exchange(_) = self.table.slot(index).work {
                self.fail(index, Failure::Malformed, now);
            }
            return;
        };
        self.counters.undecodable.add(u64::from(undecodable));
        let peer = self.table.slot(index).peer;
        let engine_id = match **credential {
            Credential::V3(_) => {
                self.engines.get(peer).and_then(|engine| engine.as_ref()).map(|engine| engine.id.clone())
            }
            Credential::V1(_) | Credential::V2c(_) => None,
        };
        let answer = Answer { response, expected, rtt: Duration::from_micros(rtt), from, engine_id };
        let sweep = match self.rest(index, now) {
            Work::Vacant => return,
            Work::Probe { sweep, .. } => sweep,
            Work::Exchange(exchange) => return self.answered(exchange.ticket, Ok(answer)),
        };
        if let Some(run) = self.sweeps.get_mut(&sweep) {
            run.counts.answered += 1;
            run.tell(SweepEvent::Answered { peer, credential: credential.clone(), answer });
            run.finish_one(peer, now);
        }
    }

    /// Takes the round trip into the estimates. A repetition that is still under way will take about as long, and so long
    /// the device has enough to answer.
    pub(super) fn measure(&mut self, index: u32, transmission: u8, now: u64) -> u64 {
        let lost = self.note_loss(index, transmission, now);
        let slot = self.table.slot(index);
        let (peer, measured) = (slot.peer, slot.round_trip(transmission, now));
        let took = measured.unwrap_or(now.saturating_sub(slot.first_sent));
        slot.deadline = if transmission + 1 < slot.sends { slot.last_sent + took } else { now };
        // Losses become known later than luck, so a request belongs to the time in which it was begun.
        let begun_at = if slot.void > 0 { slot.last_sent } else { slot.first_sent };
        let asked_at = matches!(slot.work, Work::Exchange(_)).then_some(begun_at);
        self.lines.heard(peer.ip(), Heard { rtt: measured, lost, asked_at, ttl: self.ttl }, now);
        let Some(rtt) = measured else { return took };
        if let Work::Probe { sweep, .. } = &slot.work
            && let Some(run) = self.sweeps.get_mut(sweep)
        {
            run.measure(rtt);
        }
        self.round_trips.meet(peer).sample(rtt);
        rtt
    }

    /// Closes a probe that found nothing, and for which nothing is waited for any more.
    pub(super) fn finish_probe(&mut self, index: u32, now: u64) {
        self.table.slot(index).deadline = now;
        self.end_probe(index, now);
    }

    /// The same where the peer may have a repetition to answer.
    pub(super) fn end_probe(&mut self, index: u32, now: u64) {
        let peer = self.table.slot(index).peer;
        if let Work::Probe { sweep, .. } = self.rest(index, now)
            && let Some(run) = self.sweeps.get_mut(&sweep)
        {
            run.finish_one(peer, now);
        }
    }
}

#[cfg(test)]
mod tests;
