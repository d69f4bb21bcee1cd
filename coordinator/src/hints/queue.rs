//! The hints that wait at the owner of their addresses.
//!
//! An address is queued once, however many hints name it. After each probe or read it pauses, twice as long for each
//! hint in a row. Each lane has a capacity, beyond which hints are refused, and a pace that follows the node's packet
//! rate.
//!
//! Invariant: a router's pair of address and MAC counts as *probed* only after its last retry. Until then every read of the
//! router offers it again, so no restart loses it. The nodes of a zone share the probed pairs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use quire_proto::id::Millis;
use quire_proto::store::FoundBy;

use super::neighbours::{MAX_PAIRS, SeenPairs};
use super::{Hint, HintLane};
use crate::backoff::doubled_ms;
use crate::store::rows::DAY_MS;

/// The most addresses that wait in one lane.
const MAX_WAITING: usize = 4_096;
/// The most addresses of one lane that are probed at once.
const MAX_RUNNING: usize = 256;
/// The most addresses whose pause is remembered.
const MAX_ENTRIES: usize = 65_536;

/// The first pause of a printer.
const PRINTER_PAUSE_MS: u64 = 2_000;
/// The first pause of any other address.
const OTHER_PAUSE_MS: u64 = 15_000;
/// The longest pause of a printer that sends traps.
const MAX_TRAP_PAUSE_MS: u64 = 300_000;
/// The longest pause otherwise.
const MAX_PAUSE_MS: u64 = 3_600_000;
/// The pauses start over after this time without a hint.
const FORGET_AFTER_MS: u64 = 600_000;

/// A booting printer has its address before its agent answers, so a silent address is probed again after these delays.
const ANNOUNCED_RETRIES_MS: &[u64] = &[20_000, 120_000];
const ROUTER_RETRIES_MS: &[u64] = &[120_000];

/// Hints that a lane may release at once after a quiet time.
const BURST: u64 = 32;

/// The result of acting on a hint that [`HintQueue::poll`] released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HintOutcome {
    /// A printer is there.
    Printer,
    /// Something else answered, or the address may not be contacted.
    NoPrinter,
    /// Nothing answered.
    Silent,
    /// Nothing was sent, and it should be tried again in a moment.
    Deferred,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    hint: Hint,
    hinted_at: Millis,
    /// `Some` while it waits. Part of its key in [`Lane::waiting`].
    due: Option<Millis>,
    is_running: bool,
    /// Another hint arrived while it was running.
    is_hinted_again: bool,
    retries: usize,
    /// Probes and reads in a row, for the backoff.
    streak: u32,
    not_before: Millis,
}

#[derive(Clone, Debug, Default)]
struct Lane {
    waiting: BTreeSet<(Millis, IpAddr)>,
    running: usize,
    /// The lane has used up its pace until this time.
    paced_until: Millis,
}

/// The hints of one node.
#[derive(Clone, Debug, Default)]
pub struct HintQueue {
    entries: BTreeMap<IpAddr, Entry>,
    lanes: [Lane; 3],
    pub probed: SeenPairs,
    /// The probed pairs that the other nodes have not been sent.
    unshared: Vec<Hint>,
    pruned_at: Millis,
}

impl HintQueue {
    /// Adds a hint, or merges it with an earlier one for its address. Returns false if there is no room.
    pub fn offer(&mut self, hint: Hint, now: Millis) -> bool {
        let lane = HintLane::of(hint.source);
        self.prune(now);

        let known = self.entries.get(&hint.ip).copied();
        let is_merged = known.is_some_and(|entry| entry.is_running || entry.due.is_some());
        let has_room = self.lanes[lane as usize].waiting.len() < MAX_WAITING
            && (known.is_some() || self.entries.len() < MAX_ENTRIES);
        if !has_room && !is_merged {
            return false;
        }
        if lane == HintLane::Routers && self.probed.age_ms(hint, now).is_some() {
            // Its sender has missed that.
            self.mark_probed(hint, now);
            return true;
        }
        if lane == HintLane::Routers && is_merged && known.is_some_and(|entry| entry.hint == hint) {
            return true;
        }

        let mut entry = known.unwrap_or(Entry {
            hint,
            hinted_at: now,
            due: None,
            is_running: false,
            is_hinted_again: false,
            retries: 0,
            streak: 0,
            not_before: now,
        });
        if now.0.saturating_sub(entry.hinted_at.max(entry.not_before).0) >= FORGET_AFTER_MS {
            entry.streak = 0;
        }
        entry.hinted_at = now;
        entry.retries = 0;

        if entry.is_running {
            entry.is_hinted_again = true;
        } else if has_room {
            self.dequeue(&mut entry);
            entry.hint = hint;
            // A waiting address keeps its place, a retry is moved forward, and neither shortens the pause.
            let earliest = known.and_then(|before| before.due).map_or(now, |due| due.min(now));
            let due = earliest.max(entry.not_before);
            self.enqueue(&mut entry, due);
        }
        self.entries.insert(hint.ip, entry);
        true
    }

    /// The next hint to act on. The caller reports its outcome with [`HintQueue::finish`].
    pub fn poll(&mut self, packet_interval: Duration, now: Millis) -> Option<Hint> {
        HintLane::ALL.into_iter().find_map(|kind| {
            let lane = &mut self.lanes[kind as usize];
            let (due, ip) = *lane.waiting.first()?;

            let pace_ms = pace_ms(kind, packet_interval);
            let paced_until = Millis(lane.paced_until.max(now).0.saturating_add(pace_ms));
            let exceeds_burst = paced_until.0 - now.0 > pace_ms.saturating_mul(BURST);
            if due > now || lane.running >= MAX_RUNNING || exceeds_burst {
                return None;
            }

            lane.waiting.pop_first();
            lane.running += 1;
            lane.paced_until = paced_until;

            let entry = self.entries.get_mut(&ip)?;
            entry.due = None;
            entry.is_running = true;
            Some(entry.hint)
        })
    }

    /// Records the outcome of a hint, and queues its address again if a retry or another hint is pending.
    pub fn finish(&mut self, ip: IpAddr, outcome: HintOutcome, now: Millis) {
        let Some(mut entry) = self.entries.get(&ip).copied().filter(|entry| entry.is_running) else { return };

        let lane = HintLane::of(entry.hint.source);
        self.lanes[lane as usize].running -= 1;
        entry.is_running = false;

        let is_hinted_again = std::mem::take(&mut entry.is_hinted_again);
        if outcome == HintOutcome::Deferred {
            self.enqueue(&mut entry, Millis(now.0 + 1_000));
            self.entries.insert(ip, entry);
            return;
        }

        entry.not_before = Millis(now.0 + pause_ms(&entry, outcome));
        entry.streak = entry.streak.saturating_add(1);

        if is_hinted_again {
            let due = entry.not_before.max(now);
            self.enqueue(&mut entry, due);
        } else if outcome == HintOutcome::Silent
            && let Some(delay_ms) = retries_ms(lane).get(entry.retries).copied()
        {
            let due = entry.not_before.max(Millis(now.0 + delay_ms));
            entry.retries += 1;
            self.enqueue(&mut entry, due);
        }

        // A router's hint for an address comes only once, so its pause need not be remembered.
        if entry.due.is_none() && lane == HintLane::Routers {
            self.entries.remove(&ip);
            self.mark_probed(entry.hint, now);
        } else {
            self.entries.insert(ip, entry);
        }
    }

    /// Whether so many hints wait that further ones would delay new ones.
    pub fn is_crowded(&self) -> bool {
        self.lanes.iter().any(|lane| lane.waiting.len() as u64 >= BURST / 2)
    }

    /// Forgets a released hint, such as one whose address belongs to another node.
    pub fn give_up(&mut self, hint: Hint) {
        if self.entries.remove(&hint.ip).is_some() {
            self.lanes[HintLane::of(hint.source) as usize].running -= 1;
        }
    }

    /// The unfinished traps and announcements, which no one repeats.
    pub fn announced(&self) -> Vec<Hint> {
        let unfinished = self.entries.values().filter(|entry| entry.is_running || entry.due.is_some());
        unfinished
            .map(|entry| entry.hint)
            .filter(|hint| HintLane::of(hint.source) == HintLane::Announced)
            .collect()
    }

    /// Whether a pair in a router's table needs a probe. One that does not is renewed daily at all nodes.
    pub fn is_new_pair(&mut self, hint: Hint, now: Millis) -> bool {
        let age_ms = self.probed.age_ms(hint, now);
        if age_ms.is_some_and(|age_ms| age_ms > DAY_MS) {
            self.mark_probed(hint, now);
        }
        age_ms.is_none()
    }

    /// Takes up to `limit` probed pairs to send to the other nodes.
    pub fn take_unshared(&mut self, limit: usize) -> Vec<Hint> {
        self.unshared.split_off(self.unshared.len().saturating_sub(limit))
    }

    fn mark_probed(&mut self, hint: Hint, now: Millis) {
        self.probed.insert(hint.ip, hint.mac, now);
        if self.unshared.len() < MAX_PAIRS {
            self.unshared.push(hint);
        }
    }

    /// The number of addresses that wait or are being probed.
    pub fn pending(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting.len() + lane.running).sum()
    }

    fn enqueue(&mut self, entry: &mut Entry, due: Millis) {
        entry.due = Some(due);
        self.lanes[HintLane::of(entry.hint.source) as usize].waiting.insert((due, entry.hint.ip));
    }

    fn dequeue(&mut self, entry: &mut Entry) {
        if let Some(due) = entry.due.take() {
            self.lanes[HintLane::of(entry.hint.source) as usize].waiting.remove(&(due, entry.hint.ip));
        }
    }

    /// Once a minute, forgets the idle addresses whose backoff has expired.
    fn prune(&mut self, now: Millis) {
        if now.0.saturating_sub(self.pruned_at.0) < 60_000 {
            return;
        }

        self.pruned_at = now;
        self.entries.retain(|_, entry| {
            entry.is_running || entry.due.is_some() || now.0 < entry.not_before.0 + FORGET_AFTER_MS
        });
    }
}

/// The time between two hints of a lane. A read takes about three packets, and the probe of a silent address seven. So
/// announcements cause at most a tenth of the rate in reads, and the other lanes use at most half of it, after all reads.
fn pace_ms(lane: HintLane, packet_interval: Duration) -> u64 {
    let (packets, min_ms) = if lane == HintLane::Announced { (30, 100) } else { (14, 5) };
    u64::try_from(packet_interval.saturating_mul(packets).as_millis())
        .unwrap_or(u64::MAX)
        .clamp(min_ms, MAX_PAUSE_MS)
}

fn pause_ms(entry: &Entry, outcome: HintOutcome) -> u64 {
    let is_printer = outcome == HintOutcome::Printer;
    let first_ms = if is_printer { PRINTER_PAUSE_MS } else { OTHER_PAUSE_MS };
    let max_ms =
        if is_printer && entry.hint.source == FoundBy::Trap { MAX_TRAP_PAUSE_MS } else { MAX_PAUSE_MS };
    doubled_ms(first_ms, entry.streak, max_ms)
}

fn retries_ms(lane: HintLane) -> &'static [u64] {
    match lane {
        HintLane::Announced => ANNOUNCED_RETRIES_MS,
        HintLane::Routers => ROUTER_RETRIES_MS,
        HintLane::Lost => &[],
    }
}
