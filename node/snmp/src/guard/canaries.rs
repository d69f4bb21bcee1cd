//! Canaries: a few hosts of each /24 that have answered, and that path checks may therefore ask.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;

use super::lost_groups::LostGroups;
use super::{HOUR, MINUTE, bits, range_of};
use crate::Credential;

/// At about 500 bytes each. Further ranges rely on their neighbours.
pub(super) const MAX_GROUPS: usize = 8_192;
/// A group has at most this many agents, and as many other hosts.
const MAX_OF_A_KIND: usize = 3;
/// Groups without a usable host that a lookup passes over in each direction.
const MAX_SKIPPED_GROUPS: usize = 64;
/// How long a host stays after its last answer. It spans the time between two sweeps.
const MAX_AGE: u64 = 5 * 24 * HOUR;

/// A local failure concerns the /20 around its group.
pub(super) const LOCAL_DISTANCE: u128 = 16;

/// How a canary is asked. No SNMPv3 user is ever sent, so a check is never a login.
#[derive(Clone)]
pub(crate) enum CanaryKind {
    /// It answers engine discovery with a port unreachable.
    ClosedPort,
    /// It answers engine discovery.
    Engine,
    /// It answers this community.
    Community(Arc<Credential>),
}

impl CanaryKind {
    pub(super) fn is_agent(&self) -> bool {
        !matches!(self, CanaryKind::ClosedPort)
    }

    pub(super) fn community(&self) -> Option<&Credential> {
        match self {
            CanaryKind::Community(credential) => Some(credential),
            CanaryKind::ClosedPort | CanaryKind::Engine => None,
        }
    }
}

#[derive(Clone)]
pub(super) struct Canary {
    pub(super) peer: SocketAddr,
    pub(super) kind: CanaryKind,
    pub(super) rtt: u64,
    pub(super) heard_at: u64,
    /// Checks since its last answer to one.
    pub(super) unanswered: u32,
}

/// Addresses whose paths have nothing in common. A host on this machine's link says nothing about its router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PathClass {
    is_on_link: bool,
    is_ipv6: bool,
}

impl PathClass {
    /// Whether an answer from `other` shows that a failure in this class is no reason to stop the whole search.
    pub(super) fn is_covered_by(self, other: PathClass) -> bool {
        self == other || self.is_on_link || self.is_ipv6 && !other.is_on_link
    }
}

/// A /24, ordered so that near ones are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RangeKey {
    pub(super) class: PathClass,
    number: u128,
}

impl RangeKey {
    pub(super) fn new(ip: IpAddr, is_on_link: bool) -> RangeKey {
        RangeKey { class: PathClass { is_on_link, is_ipv6: ip.is_ipv6() }, number: bits(ip) >> 8 }
    }

    /// The longer the common prefix, the smaller. It is below 16 within a /20.
    pub(super) fn distance(self, other: RangeKey) -> u128 {
        self.number ^ other.number
    }

    /// The ranges within [`LOCAL_DISTANCE`].
    pub(super) fn neighbourhood(self) -> RangeInclusive<RangeKey> {
        let first = self.number - self.number % LOCAL_DISTANCE;
        RangeKey { number: first, ..self }..=RangeKey { number: first + LOCAL_DISTANCE - 1, ..self }
    }

    pub(super) fn prefix(self) -> IpNet {
        range_of(Ipv6Addr::from_bits(self.number << 8).to_canonical())
    }
}

/// The canaries of one /24, and what their checks have shown.
#[derive(Default)]
pub(super) struct CanaryGroup {
    pub(super) hosts: Vec<Canary>,
    /// When the latest answered check was sent.
    pub(super) confirmed_at: u64,
    /// That check's host and source port. A firewall on the way has a session for them.
    pub(super) open_session: Option<(SocketAddr, u64)>,
    /// The end of the latest failure. Silence to probes that began earlier does not count.
    pub(super) discard_before: u64,
    /// When a router last refused a packet to the range, or had no route.
    pub(super) refused_at: Option<u64>,
    /// When the search last gave up silence that had waited for these hosts.
    pub(super) given_up_at: Option<u64>,
}

impl CanaryGroup {
    pub(super) fn heard_at(&self) -> u64 {
        self.hosts.iter().map(|host| host.heard_at).max().unwrap_or(0)
    }

    /// Whether a router has refused a packet since the last answer.
    pub(super) fn is_refused(&self) -> bool {
        self.refused_at.is_some_and(|at| at >= self.heard_at())
    }

    /// Whether silence was given up since the last answer.
    pub(super) fn is_given_up(&self) -> bool {
        self.given_up_at.is_some_and(|at| at >= self.heard_at())
    }
}

#[derive(Default)]
pub(super) struct CanaryTable {
    pub(super) groups: BTreeMap<RangeKey, CanaryGroup>,
    pub(super) lost: LostGroups,
    /// As in [`super::SearchPolicy`].
    pub(super) spares_agents: bool,
}

impl CanaryTable {
    /// Adds or renews a host. In a full group it replaces one that is silent, or was not heard for a while.
    pub(super) fn insert(&mut self, key: RangeKey, canary: Canary) {
        if self.groups.len() >= MAX_GROUPS && !self.groups.contains_key(&key) {
            return;
        }

        let hosts = &mut self.groups.entry(key).or_default().hosts;
        if let Some(known) = hosts.iter_mut().find(|host| host.peer.ip() == canary.peer.ip()) {
            *known = canary;
            return;
        }

        let is_same_kind = |host: &Canary| host.kind.is_agent() == canary.kind.is_agent();
        let is_stale = |host: &Canary| host.unanswered > 1 || host.heard_at + 10 * MINUTE < canary.heard_at;
        if hosts.iter().filter(|host| is_same_kind(host)).count() < MAX_OF_A_KIND {
            hosts.push(canary);
        } else if let Some(stale) = hosts.iter_mut().find(|host| is_same_kind(host) && is_stale(host)) {
            *stale = canary;
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Canary) -> bool) {
        self.lost.retain(&is_kept);
        self.groups.retain(|_, group| {
            group.hosts.retain(&is_kept);
            !group.hosts.is_empty()
        });
    }

    pub(super) fn remove_expired(&mut self, now: u64) {
        self.retain(|host| host.heard_at + MAX_AGE > now);
    }

    /// The hosts of a group that may be asked now.
    pub(super) fn usable(&self, key: RangeKey) -> impl Iterator<Item = &Canary> {
        let hosts = self.groups.get(&key).into_iter().flat_map(|group| &group.hosts);
        hosts.filter(|host| self.is_usable(host))
    }

    fn is_usable(&self, host: &Canary) -> bool {
        !self.spares_agents || !host.kind.is_agent()
    }

    pub(super) fn host_mut(&mut self, key: RangeKey, peer: SocketAddr) -> Option<&mut Canary> {
        self.groups.get_mut(&key)?.hosts.iter_mut().find(|host| host.peer == peer)
    }

    /// The wanted group with a usable host that shares the longest prefix with `range`.
    pub(super) fn nearest(&self, range: RangeKey, is_wanted: impl Fn(RangeKey) -> bool) -> Option<RangeKey> {
        let fits = |(key, group): &(&RangeKey, &CanaryGroup)| {
            key.class == range.class
                && group.hosts.iter().any(|host| self.is_usable(host))
                && is_wanted(**key)
        };
        let below = self.groups.range(..range).rev().take(MAX_SKIPPED_GROUPS).find(fits);
        let above = self.groups.range(range..).take(MAX_SKIPPED_GROUPS).find(fits);

        below.into_iter().chain(above).map(|(key, _)| *key).min_by_key(|key| key.distance(range))
    }

    /// The wanted group with a usable host that has answered most recently.
    pub(super) fn freshest(&self, is_wanted: impl Fn(RangeKey) -> bool) -> Option<RangeKey> {
        let usable =
            self.groups.iter().filter(|(_, group)| group.hosts.iter().any(|host| self.is_usable(host)));
        usable
            .filter(|(key, _)| is_wanted(**key))
            .max_by_key(|(_, group)| group.heard_at())
            .map(|(key, _)| *key)
    }
}
