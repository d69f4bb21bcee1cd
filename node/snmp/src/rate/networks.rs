//! Rate limits of single networks, which the engine's owner sets.
//!
//! Unlike the limit of a link, such a limit counts every packet: also requests, path checks, and packets that are sent outside the
//! engine. It holds on loopback too, and without any other limit. Requests go before probes, and other networks do not wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;

use crate::engine::EngineCore;
use crate::in_flight::SlotWork;
use crate::rate::pacing::BURST;
use crate::sweep::NextProbe;
use crate::timer_wheel::SlotRef;

/// The limit of one network. At an address, that of the longest prefix applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkLimit {
    pub prefixes: Vec<IpNet>,
    /// The time between two packets. Zero lifts the limit of a wider network.
    pub interval: Duration,
}

#[derive(Debug)]
struct NetworkLimiter {
    interval: Duration,
    /// When the next packet is due at an even pace; `None` before the first.
    due: Mutex<Option<Instant>>,
    /// Lets one sender outside the engine book packets at a time, so that hundreds cannot keep the engine waiting.
    external_turn: tokio::sync::Mutex<()>,
}

impl NetworkLimiter {
    fn ready_at(&self) -> Option<Instant> {
        self.due.lock().and_then(|due| due.checked_sub(BURST))
    }

    /// Books packets, and returns the time of the first.
    fn charge(&self, packets: u32, now: Instant) -> Instant {
        let mut due = self.due.lock();
        let start = due.map_or(now, |due| due.max(now));
        *due = Some(start + self.interval * packets);
        start
    }
}

/// The limits that the engine and its handles share.
#[derive(Debug, Default)]
pub(crate) struct LimitTable {
    limiters: Vec<NetworkLimiter>,
    /// Positions in `limiters`.
    by_prefix: BTreeMap<IpNet, usize>,
    lengths: BTreeSet<u8>,
}

impl LimitTable {
    /// A table in which each network goes on from its last packet under this one.
    pub(crate) fn replaced_by(&self, limits: Vec<NetworkLimit>) -> LimitTable {
        let mut table = LimitTable::default();
        for NetworkLimit { prefixes, interval } in limits {
            let former = prefixes.first().and_then(|prefix| self.by_prefix.get(prefix));
            let last_sent = former.and_then(|position| {
                let limiter = &self.limiters[*position];
                limiter.due.lock().and_then(|due| due.checked_sub(limiter.interval))
            });

            table.lengths.extend(prefixes.iter().map(IpNet::prefix_len));
            table.by_prefix.extend(prefixes.into_iter().map(|prefix| (prefix, table.limiters.len())));
            let due = Mutex::new(last_sent.map(|at| at + interval));
            table.limiters.push(NetworkLimiter { interval, due, external_turn: tokio::sync::Mutex::new(()) });
        }
        table
    }

    fn position(&self, ip: IpAddr) -> Option<usize> {
        let mut enclosing = self.lengths.iter().rev().filter_map(|length| IpNet::new(ip, *length).ok());
        let position = *enclosing.find_map(|prefix| self.by_prefix.get(&prefix.trunc()))?;
        (!self.limiters[position].interval.is_zero()).then_some(position)
    }

    /// The time between two packets to an address; zero if its network has no limit.
    pub(crate) fn interval(&self, ip: IpAddr) -> Duration {
        self.position(ip).map_or(Duration::ZERO, |position| self.limiters[position].interval)
    }

    /// Waits until packets may be sent to an address outside the engine, and charges them.
    pub(crate) async fn wait(&self, ip: IpAddr, packets: u32) {
        let Some(limiter) = self.position(ip).map(|position| &self.limiters[position]) else { return };
        let _turn = limiter.external_turn.lock().await;

        let start = limiter.charge(packets, tokio::time::Instant::now().into_std());
        tokio::time::sleep_until(start.into()).await;
    }

    /// Charges packets, and returns when the first is due. If they are sent earlier, later ones wait longer.
    pub(crate) fn charge(&self, ip: IpAddr, packets: u32, now: Instant) -> Instant {
        self.position(ip).map_or(now, |position| self.limiters[position].charge(packets, now))
    }
}

/// The engine's side of the limits.
#[derive(Default)]
pub(crate) struct LimitedNetworks {
    pub(crate) table: Arc<LimitTable>,
    /// The requests that wait, by the position of their limiter. No queue is empty, and `SnmpOptions::window` bounds them.
    waiting: BTreeMap<usize, VecDeque<SlotRef>>,
}

impl EngineCore {
    pub(crate) fn set_network_limits(&mut self, table: Arc<LimitTable>) {
        self.networks.table = table;
        self.requests.extend(std::mem::take(&mut self.networks.waiting).into_values().flatten());
    }

    fn limiter_ready_at(&self, position: usize) -> u64 {
        let ready_at = self.networks.table.limiters[position].ready_at();
        ready_at.map_or(0, |at| self.micros(at))
    }

    /// The limiter of an address and the time at which it is ready, if that is after `now`.
    fn busy_limiter(&self, ip: IpAddr, now: u64) -> Option<(usize, u64)> {
        let position = self.networks.table.position(ip)?;
        Some((position, self.limiter_ready_at(position))).filter(|(_, ready_at)| *ready_at > now)
    }

    /// When `next_limited_request` may return one.
    pub(crate) fn limited_request_at(&self) -> Option<u64> {
        self.networks.waiting.keys().map(|position| self.limiter_ready_at(*position)).min()
    }

    /// The next request that has waited for its network.
    pub(crate) fn next_limited_request(&mut self, now: u64) -> Option<SlotRef> {
        let position =
            *self.networks.waiting.keys().find(|position| self.limiter_ready_at(**position) <= now)?;
        let queue = self.networks.waiting.get_mut(&position)?;

        let next = queue.pop_front();
        if queue.is_empty() {
            self.networks.waiting.remove(&position);
        }
        next
    }

    /// The next address of a sweep, if its network is ready. A waiting address has no slot, so it delays no read.
    pub(crate) fn next_within_limit(&mut self, id: u32, now: u64) -> Option<NextProbe> {
        let held = self.sweeps.get_mut(&id)?.held.take();
        let probe = held.or_else(|| self.next_admitted(id, now))?;
        let Some((_, ready_at)) = self.busy_limiter(probe.peer.ip(), now) else { return Some(probe) };

        let sweep = self.sweeps.get_mut(&id)?;
        sweep.held = Some(probe);
        sweep.held_until = ready_at;
        None
    }

    /// Holds back a packet whose network is at its limit; true if it did.
    pub(crate) fn defer_if_limited(&mut self, next: SlotRef, now: u64) -> bool {
        let ip = self.table.slot(next.slot).peer.ip();
        let Some((position, ready_at)) = self.busy_limiter(ip, now) else { return false };

        match &self.table.slot(next.slot).work {
            SlotWork::Vacant => return false,
            SlotWork::Exchange(_) => self.networks.waiting.entry(position).or_default().push_back(next),
            SlotWork::Probe { sweep, .. } => {
                let Some(sweep) = self.sweeps.get_mut(sweep) else { return false };
                sweep.held_until = ready_at;
                sweep.fresh.push_front(next);
            }
        }
        true
    }
}
