//! Send order: one request in flight to each peer, requests before probes, and first passes before second ones.
//!
//! A slot is the entry of one request or probe in the `in_flight` table. A sweep's first pass probes all addresses, and
//! its second pass retries the silent ones. A single-pass sweep retries each address at once.
//!
//! Single-pass sweeps, which are mostly small, take turns. The others are served oldest first: sweeps that take turns
//! all finish sending together, and the rate would go unused while they wait for their last answers.
//!
//! If a response arrives after its request was retransmitted, the device still has the duplicate to answer.
//! The next request waits for that answer. The duplicate may be lost, so it waits at most as long as the
//! first response took.

use std::collections::hash_map::Entry;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::time::{Duration, Instant};

use crate::SweepPass;
use crate::engine::EngineCore;
use crate::in_flight::SlotWork;
use crate::sweep::NextProbe;
use crate::timer_wheel::SlotRef;

impl EngineCore {
    /// The next slot to be sent: requests before probes, one sweep after another.
    pub(crate) fn next_to_send(&mut self, now: u64) -> Option<SlotRef> {
        let request = self
            .next_limited_request(now)
            .or_else(|| self.paths.next_waiting(now))
            .or_else(|| self.requests.pop_front());
        if request.is_some() || now < self.sweeps_held_until {
            return request;
        }

        // Single-pass sweeps take turns: continue after the last one served, and wrap around.
        let last_served = self.last_served;
        let is_single = |pass| pass == SweepPass::Single;
        let single = self
            .next_of_sweeps(last_served, is_single, now)
            .or_else(|| self.next_of_sweeps(0, is_single, now));
        if let Some((id, next)) = single {
            self.last_served = id;
            return Some(next);
        }

        let is_first = |pass: SweepPass| pass != SweepPass::Single && !pass.is_second();
        let found = self
            .next_of_sweeps(0, is_first, now)
            .or_else(|| self.next_of_sweeps(0, SweepPass::is_second, now));
        found.map(|(_, next)| next)
    }

    /// Makes all sweeps wait, also those that begin meanwhile. Requests go on.
    pub(crate) fn hold_sweeps(&mut self, duration: Duration, now: Instant) {
        self.sweeps_held_until = self.sweeps_held_until.max(self.micros(now + duration));
    }

    /// The next slot of the oldest sweep after `id` whose pass is wanted and that has something to send, with that
    /// sweep's id.
    fn next_of_sweeps(
        &mut self,
        mut id: u32,
        is_wanted: fn(SweepPass) -> bool,
        now: u64,
    ) -> Option<(u32, SlotRef)> {
        loop {
            let after = (Bound::Excluded(id), Bound::Unbounded);
            id = *self.sweeps.range(after).find(|(_, active_sweep)| is_wanted(active_sweep.pass))?.0;
            if let Some(next) = self.next_of_sweep(id, now) {
                return Some((id, next));
            }
        }
    }

    /// The next slot of one sweep. If the sweep has no queued slot to send, this opens one for its next address.
    fn next_of_sweep(&mut self, id: u32, now: u64) -> Option<SlotRef> {
        loop {
            let is_unlimited = self.limiter.is_unlimited();
            let window_open = self.window_open();
            let active_sweep = self.sweeps.get_mut(&id)?;
            if !active_sweep.pace.is_ready(now) || active_sweep.held_until > now {
                return None;
            }

            if let Some(next) = active_sweep.next_queued(is_unlimited, window_open) {
                return Some(next);
            }

            if !window_open {
                return None;
            }

            // If the peer is busy, the slot waits and the next address is taken: at most `window` times.
            let probe = self.next_within_limit(id, now)?;
            self.begin_probe(id, probe, now);
        }
    }

    /// Opens the slot of an address, and queues its echo request.
    fn begin_probe(&mut self, sweep: u32, probe: NextProbe, now: u64) {
        let NextProbe { peer, mut stage, ping, repeats, .. } = probe;
        if let (true, IpAddr::V4(ip)) = (ping && self.can_ping, peer.ip()) {
            self.sweeps.entry(sweep).and_modify(|active_sweep| active_sweep.pace.on_sent(now));
            self.pings.push_back(ip);
        }

        if !probe.is_first_pass
            && self
                .sweeps
                .get(&sweep)
                .is_some_and(|it| it.stages.light.start.is_none() && !it.stages.has_own_order(peer))
            && let Some(refused) = self.refused_communities.get(peer).and_then(Option::take)
            && let Some(active_sweep) = self.sweeps.get(&sweep).filter(|it| it.pass != SweepPass::Single)
            && active_sweep.stages.fingerprint == refused
        {
            stage = active_sweep.stages.after_refusal.start.unwrap_or(stage);
        }

        let index = self.open_slot(peer, SlotWork::Probe { sweep, stage });
        let slot = self.table.slot(index);
        slot.begun_at = now;
        slot.repeats = repeats;
        slot.ping = ping;
        if ping && self.sweeps.get(&sweep).is_some_and(|active_sweep| active_sweep.follows_ping(stage)) {
            // `defer_if_peer_busy` holds the probe until then.
            slot.deadline = now + crate::rate::retransmit::WAKE_DELAY_MICROS;
        }
    }

    /// True while there is room for another probe.
    pub(crate) fn window_open(&self) -> bool {
        self.table.len() - self.request_slots < self.options.window
    }

    /// Opens a slot and starts it, or queues it behind the peer's active slot. Returns its index.
    pub(crate) fn open_slot(&mut self, peer: SocketAddr, work: SlotWork) -> u32 {
        let index = self.table.open(peer, work, &mut self.rng);
        match self.active.entry(peer) {
            Entry::Occupied(_) => self.waiting.entry(peer).or_default().push_back(index),
            Entry::Vacant(entry) => {
                entry.insert(index);
                self.start_slot(index);
            }
        }
        index
    }

    fn start_slot(&mut self, index: u32) {
        self.choose_phase(index);
        self.schedule(index);
    }

    /// Queues the slot's message, to be sent as soon as possible.
    pub(crate) fn schedule(&mut self, index: u32) {
        let slot = self.table.slot(index);
        let next = SlotRef { slot: index, id: slot.next_id() };
        let is_unsent = slot.sends == 0;
        // A transmission is voided if it went out at a rate that proved too high.
        let has_counted_send = slot.sends > slot.voided;
        let (sweep, stage) = match &slot.work {
            SlotWork::Vacant => return,
            SlotWork::Probe { sweep, stage } => (*sweep, *stage),
            SlotWork::Exchange(_) => return self.requests.push_back(next),
        };

        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else {
            self.close_slot(index);
            return;
        };

        // Two kinds of retry join the first probes, so that loss is measured early: those of a fixed sample of slots
        // and, after a rate decrease, those of probes that were sent at the new rate.
        let is_fresh = active_sweep.stages.get(stage).is_first
            && (is_unsent || retries_on_time(index) || has_counted_send && active_sweep.pace.is_throttled());
        if is_fresh {
            active_sweep.fresh.push_back(next);
        } else {
            active_sweep.retries.push_back(next);
        }
    }

    /// Sends a new message from the slot under a fresh id, so that responses to earlier ones no longer match.
    pub(crate) fn restart_slot(&mut self, index: u32) {
        self.table.renumber(index, &mut self.rng);
        self.schedule(index);
    }

    /// Defers a message while its peer may still answer a duplicate of the previous one; true if it did.
    pub(crate) fn defer_if_peer_busy(&mut self, next: SlotRef, now: u64) -> bool {
        let slot = self.table.slot(next.slot);
        // Before the first transmission, `deadline` is still that of the slot's previous message.
        let is_busy = slot.sends == 0 && slot.deadline > now;
        if is_busy {
            self.wheel.set(slot.deadline, next);
        }
        is_busy
    }

    /// Queues a request whose network is at its rate limit; true if it did.
    pub(crate) fn defer_if_congested(&mut self, next: SlotRef, now: u64) -> bool {
        let slot = self.table.slot(next.slot);
        matches!(slot.work, SlotWork::Exchange(_)) && !self.paths.admit_or_queue(slot.peer.ip(), next, now)
    }

    /// The slot that waits for the answer to `id`, and the transmission that had this id.
    pub(crate) fn match_response(&mut self, id: i64) -> Option<(u32, u8)> {
        let Some((index, transmission)) = self.table.find(id) else {
            self.counters.unmatched.add(1);
            return None;
        };

        let slot = self.table.slot(index);
        if !matches!(slot.work, SlotWork::Vacant) {
            return Some((index, transmission));
        }

        // The slot was kept only until its peer has answered the last retransmission.
        self.counters.unmatched.add(1);
        if transmission + 1 == slot.sends {
            self.close_slot(index);
        }
        None
    }

    /// Ends the slot's work. The slot stays occupied while its peer may still answer a retransmission.
    pub(crate) fn finish_slot(&mut self, index: u32, now: u64) -> SlotWork {
        let slot = self.table.slot(index);
        if slot.deadline <= now {
            return self.close_slot(index);
        }

        let work = std::mem::replace(&mut slot.work, SlotWork::Vacant);
        self.wheel.set(slot.deadline, SlotRef { slot: index, id: slot.last_id() });
        self.release_request_count(&work);
        work
    }

    fn release_request_count(&mut self, work: &SlotWork) {
        if let SlotWork::Exchange(_) = work {
            self.request_slots -= 1;
        }
    }

    /// Closes the slot and starts the next one that waits for the same peer.
    pub(crate) fn close_slot(&mut self, index: u32) -> SlotWork {
        let peer = self.table.slot(index).peer;
        let work = self.table.close(index);
        self.release_request_count(&work);
        self.active.remove(&peer);

        if let Some(queue) = self.waiting.get_mut(&peer) {
            let next = queue.pop_front();
            if queue.is_empty() {
                self.waiting.remove(&peer);
            }
            if let Some(next) = next {
                self.active.insert(peer, next);
                self.start_slot(next);
            }
        }
        work
    }
}

/// Slots whose probes are retransmitted on time even without a rate limit: an evenly spread eighth, so that
/// loss shows long before the last address is probed.
pub(crate) fn retries_on_time(slot: u32) -> bool {
    slot.is_multiple_of(8)
}
