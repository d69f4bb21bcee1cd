//! Rate limits of links: each gets a fifth of the rate, which spares ARP tables and the lines of branches.
//!
//! The engine cannot see the topology. It takes for one link, in this order:
//!
//! 1. a LAN of this machine;
//! 2. every /18 in which one router reports that ARP found no host;
//! 3. a /18 in which many devices answer only a retry, as behind a router that polices ARP;
//! 4. a /22 with a host;
//! 5. any other /24; but on a machine in a branch, all of them together, because the way there is the branch's line.
//!
//! The limit of a link holds for all nodes of a cluster together ([`LinkSharing`]).
//!
//! An address is charged for all its packets when it begins. Its retries therefore rarely wait, and its slot, which a
//! read of that address would queue behind, is soon free. In a sweep in rounds, an address begins anew for each packet.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::{MILLISECOND, MINUTE, bits};
use crate::bounded_map::BoundedMap;

/// A link gets the rate divided by this.
pub const LINK_SHARE: u32 = 5;

/// The host bits of a /24, a /22 and a /18.
const RANGE_BITS: u32 = 8;
const BRANCH_BITS: u32 = 10;
const AREA_BITS: u32 = 14;

/// Entries of each table. The least recently used are dropped.
const CAPACITY: usize = 8_192;

/// How far a link may be ahead of its pace when an address begins, and when a retry is sent.
const BEGIN_BURST: u64 = 40 * MILLISECOND;
const RETRY_BURST: u64 = 100 * MILLISECOND;

/// How long a router's report or a late answer says something about its area.
const EVIDENCE_TIMEOUT: u64 = 10 * MINUTE;
/// An area is lossy from so many late answers, if they are a third of all. Retries make up for much loss, so a further
/// level needs twice as many, and two thirds.
const MIN_LATE_ANSWERS: u32 = 3;
/// The first level makes an area one link, and each further one halves its rate.
const MAX_LOSS_LEVEL: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LinkKey {
    Own(IpNet),
    Router(IpAddr),
    Area(u128),
    Branch(u128),
    Range(u128),
    Line,
}

/// The nodes that use a link beside this one. Each takes an equal part of its limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSharing {
    /// The number of nodes that search a /24 or a /22, where that is more than one.
    senders: BTreeMap<IpNet, u32>,
    /// Set if this machine is in a branch: the number of nodes behind its line.
    pub line_users: Option<u32>,
    /// Set if each node has the whole rate: their number. Otherwise their shares of it add up to the limit of a large link.
    pub whole_rates: Option<u32>,
}

impl LinkSharing {
    /// Counts the nodes on each link, from the nodes that search each /24 or part of one.
    pub fn of<'n, Nodes: IntoIterator<Item = &'n u64>>(
        ranges: impl IntoIterator<Item = (IpAddr, Nodes)>,
    ) -> LinkSharing {
        let mut nodes: BTreeMap<IpNet, std::collections::BTreeSet<u64>> = BTreeMap::new();
        for (ip, senders) in ranges {
            for node in senders {
                nodes.entry(prefix_around(ip, RANGE_BITS)).or_default().insert(*node);
                nodes.entry(prefix_around(ip, BRANCH_BITS)).or_default().insert(*node);
            }
        }

        let shared = nodes.into_iter().filter(|(_, nodes)| nodes.len() > 1);
        LinkSharing {
            senders: shared.map(|(link, nodes)| (link, nodes.len() as u32)).collect(),
            ..LinkSharing::default()
        }
    }

    fn senders(&self, ip: IpAddr, host_bits: u32) -> u32 {
        self.senders.get(&prefix_around(ip, host_bits)).copied().unwrap_or(1)
    }
}

fn prefix_around(ip: IpAddr, host_bits: u32) -> IpNet {
    let address_bits = if ip.is_ipv4() { 32 } else { 128 };
    IpNet::new_assert(ip, (address_bits - host_bits) as u8).trunc()
}

/// The times up to which a link's rate is used: by the addresses that have begun, and by the packets that are sent.
#[derive(Clone, Copy, Default)]
struct LinkUse {
    reserved_until: u64,
    sent_until: u64,
}

/// The answers in a /18 since its level last rose.
#[derive(Clone, Copy, Default)]
struct AreaLoss {
    prompt: u32,
    late: u32,
    level: u32,
    slowed_at: u64,
    expires_at: u64,
}

/// The time for one packet, in nanoseconds.
#[derive(Clone, Copy, Default)]
pub(super) struct PacketTimes {
    /// At the configured rate. It applies to the links whose nodes are counted.
    pub(super) configured: u64,
    /// At this engine's share of it. It applies to larger links, on which the shares of several nodes add up.
    pub(super) own: u64,
}

#[derive(Default)]
pub(super) struct LinkTable {
    pub(super) own: Vec<IpNet>,
    pub(super) sharing: LinkSharing,
    uses: BoundedMap<LinkKey, LinkUse, CAPACITY>,
    /// By /18: the router that reported an absent host, and when.
    routers: BoundedMap<u128, Option<(IpAddr, u64)>, CAPACITY>,
    losses: BoundedMap<u128, AreaLoss, CAPACITY>,
    live_branches: BoundedMap<u128, (), CAPACITY>,
    live_ranges: BoundedMap<u128, (), CAPACITY>,
    /// By /24: answers to first probes. They count when its retries begin, or all would come before any late one.
    first_answers: BoundedMap<u128, u32, CAPACITY>,
}

impl LinkTable {
    pub(super) fn own_link(&self, ip: IpAddr) -> Option<IpNet> {
        self.own.iter().copied().find(|link| link.contains(&ip))
    }

    pub(super) fn link_of(&mut self, ip: IpAddr, now: u64) -> LinkKey {
        let address = bits(ip);
        if let Some(link) = self.own_link(ip) {
            LinkKey::Own(link)
        } else if let Some(Some((router, at))) = self.routers.get(address >> AREA_BITS)
            && now < *at + EVIDENCE_TIMEOUT
        {
            LinkKey::Router(*router)
        } else if self.loss(ip, now).level > 0 {
            LinkKey::Area(address >> AREA_BITS)
        } else if self.live_branches.get(address >> BRANCH_BITS).is_some() {
            LinkKey::Branch(address >> BRANCH_BITS)
        } else if self.sharing.line_users.is_some() {
            LinkKey::Line
        } else {
            LinkKey::Range(address >> RANGE_BITS)
        }
    }

    fn use_of(&mut self, ip: IpAddr, now: u64) -> LinkUse {
        let link = self.link_of(ip, now);
        self.uses.get(link).map_or_else(LinkUse::default, |used| *used)
    }

    /// When an address may begin.
    pub(super) fn begin_at(&mut self, ip: IpAddr, now: u64) -> u64 {
        let used = self.use_of(ip, now);
        used.reserved_until.max(used.sent_until).saturating_sub(BEGIN_BURST)
    }

    /// When an address that has begun may get its next packet.
    pub(super) fn send_at(&mut self, ip: IpAddr, now: u64) -> u64 {
        self.use_of(ip, now).sent_until.saturating_sub(RETRY_BURST)
    }

    /// Charges the packets of an address that begins.
    pub(super) fn reserve(&mut self, ip: IpAddr, packets: u32, times: PacketTimes, now: u64) {
        let (used, cost) = self.use_and_cost(ip, times, now);
        used.reserved_until = used.reserved_until.max(now) + cost * u64::from(packets);
    }

    pub(super) fn on_sent(&mut self, ip: IpAddr, times: PacketTimes, now: u64) {
        let (used, cost) = self.use_and_cost(ip, times, now);
        used.sent_until = used.sent_until.max(now) + cost;
    }

    /// An address's link, and its time for one packet.
    fn use_and_cost(&mut self, ip: IpAddr, times: PacketTimes, now: u64) -> (&mut LinkUse, u64) {
        let link = self.link_of(ip, now);
        let sharing = &self.sharing;
        let (nanos, nodes) = match link {
            LinkKey::Own(lan) if lan.prefix_len() >= 24 => {
                (times.configured, sharing.senders(ip, RANGE_BITS))
            }
            LinkKey::Range(_) => (times.configured, sharing.senders(ip, RANGE_BITS)),
            LinkKey::Branch(_) => (times.configured, sharing.senders(ip, BRANCH_BITS)),
            LinkKey::Line => (times.configured, sharing.line_users.unwrap_or(1)),
            LinkKey::Own(_) | LinkKey::Router(_) | LinkKey::Area(_) => {
                (times.own, sharing.whole_rates.unwrap_or(1))
            }
        };

        let halvings = self.loss(ip, now).level.saturating_sub(1);
        let cost = nanos.saturating_mul(u64::from(LINK_SHARE * nodes) << halvings) / 1_000;
        (self.uses.get_or_default(link), cost)
    }

    pub(super) fn on_host(&mut self, ip: IpAddr) {
        self.live_branches.get_or_default(bits(ip) >> BRANCH_BITS);
        self.live_ranges.get_or_default(bits(ip) >> RANGE_BITS);
    }

    /// Whether a host has answered in an address's /24.
    pub(super) fn is_live(&mut self, ip: IpAddr) -> bool {
        self.live_ranges.get(bits(ip) >> RANGE_BITS).is_some()
    }

    /// Records a router's report that ARP found no host.
    pub(super) fn on_absent_host(&mut self, ip: IpAddr, router: IpAddr, now: u64) {
        if self.own_link(ip).is_none() {
            *self.routers.get_or_default(bits(ip) >> AREA_BITS) = Some((router, now));
        }
    }

    fn loss(&mut self, ip: IpAddr, now: u64) -> AreaLoss {
        let known = self.losses.get(bits(ip) >> AREA_BITS).map(|loss| *loss);
        known
            .filter(|loss| now < loss.expires_at)
            .unwrap_or(AreaLoss { expires_at: now + EVIDENCE_TIMEOUT, ..AreaLoss::default() })
    }

    /// When loss last slowed an address's link down. Earlier retries were sent too fast.
    pub(super) fn slowed_at(&mut self, ip: IpAddr, now: u64) -> u64 {
        self.loss(ip, now).slowed_at
    }

    pub(super) fn on_first_answer(&mut self, ip: IpAddr) {
        *self.first_answers.get_or_default(bits(ip) >> RANGE_BITS) += 1;
    }

    /// Records that the retries of an address begin.
    pub(super) fn on_retries(&mut self, ip: IpAddr, now: u64) {
        let answers = self.first_answers.get(bits(ip) >> RANGE_BITS).map_or(0, std::mem::take);
        let mut loss = self.loss(ip, now);
        if answers > 0 && loss.level == 0 {
            loss.prompt += answers;
            *self.losses.get_or_default(bits(ip) >> AREA_BITS) = loss;
        }
    }

    /// Records the answer of a device that missed its first probe. Its retries began at `begun_at`.
    pub(super) fn on_late_answer(&mut self, ip: IpAddr, begun_at: u64, has_missed_retry: bool, now: u64) {
        let mut loss = self.loss(ip, now);
        if begun_at < loss.slowed_at {
            return;
        }

        // Only the retries show the loss at a lowered rate.
        if loss.level == 0 || has_missed_retry {
            loss.late += 1;
        } else {
            loss.prompt += 1;
        }

        let is_lossy = match loss.level {
            0 => loss.late >= MIN_LATE_ANSWERS && 2 * loss.late >= loss.prompt,
            _ => loss.late >= 2 * MIN_LATE_ANSWERS.max(loss.prompt),
        };
        if is_lossy && loss.level < MAX_LOSS_LEVEL {
            loss = AreaLoss { level: loss.level + 1, slowed_at: now, ..AreaLoss::default() };
        }

        loss.expires_at = now + EVIDENCE_TIMEOUT;
        *self.losses.get_or_default(bits(ip) >> AREA_BITS) = loss;
    }
}
