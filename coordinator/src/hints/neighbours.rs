//! Neighbour tables as a source of hints: which node reads which router, and which entries are new.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use quire_proto::address::Mac;
use quire_proto::id::{Millis, NodeId, rendezvous_weight};
use quire_proto::store::{FoundBy, RouterRow};

use super::{Hint, is_unicast};
use crate::settings::DiscoverySettings;

/// The time between two reads of a router's table.
pub const ROUTER_INTERVAL_MS: u64 = 300_000;

/// Marks the problem of a router that answers, but not with its whole table. Nodes exchange such problems as text.
pub const READ_IN_PART: &str = "was read only in part";
/// Rows in one request. A response with this many fits into one packet.
pub const ROWS_PER_REQUEST: u8 = 40;

/// The most pairs of IP and MAC address that a node remembers, at about 50 bytes each.
pub const MAX_PAIRS: usize = 262_144;
pub const PAIRS_PER_MESSAGE: usize = 4_096;
/// A host that was away for longer counts as new. A laptop that returns after the weekend does not.
const FORGET_AFTER_MS: u64 = 7 * 24 * 3_600_000;

/// The IP addresses that were seen recently, each with its MAC address.
#[derive(Clone, Debug, Default)]
pub struct SeenPairs {
    pairs: BTreeMap<IpAddr, SeenMac>,
    pruned_at: Millis,
}

#[derive(Clone, Debug)]
struct SeenMac {
    mac: Option<Mac>,
    at: Millis,
}

impl SeenPairs {
    /// Records a pair, and returns whether it is new. At [`MAX_PAIRS`], the older half is forgotten.
    pub fn insert(&mut self, ip: IpAddr, mac: Option<Mac>, now: Millis) -> bool {
        if now.0.saturating_sub(self.pruned_at.0) > FORGET_AFTER_MS / 7 {
            self.pruned_at = now;
            self.pairs.retain(|_, seen| now.0.saturating_sub(seen.at.0) < FORGET_AFTER_MS);
        }

        if self.pairs.len() >= MAX_PAIRS && !self.pairs.contains_key(&ip) {
            let mut times: Vec<Millis> = self.pairs.values().map(|seen| seen.at).collect();
            let median = *times.select_nth_unstable(MAX_PAIRS / 2).1;
            self.pairs.retain(|_, seen| seen.at > median);
        }

        self.pairs.insert(ip, SeenMac { mac, at: now }).is_none_or(|before| before.mac != mac)
    }

    /// How long ago a pair was recorded.
    pub(super) fn age_ms(&self, hint: Hint, now: Millis) -> Option<u64> {
        let seen = self.pairs.get(&hint.ip).filter(|seen| seen.mac == hint.mac)?;
        Some(now.0.saturating_sub(seen.at.0)).filter(|age_ms| *age_ms < FORGET_AFTER_MS)
    }

    /// The pairs after an address, in order.
    pub fn after(&self, ip: IpAddr) -> impl Iterator<Item = Hint> {
        let later = self.pairs.range((Bound::Excluded(ip), Bound::Unbounded));
        later.map(|(ip, seen)| Hint { mac: seen.mac, ..Hint::new(*ip, FoundBy::Router) })
    }
}

/// The inputs that decide which routers one node reads.
#[derive(Clone, Debug)]
pub struct RouterChoice<'a> {
    pub me: NodeId,
    /// The nodes of its zone that can read routers now.
    pub able: &'a BTreeSet<NodeId>,
    /// The router rows of its zone.
    pub rows: &'a [RouterRow],
    /// Its own gateways.
    pub gateways: &'a BTreeSet<IpAddr>,
    pub discovery: &'a DiscoverySettings,
}

impl RouterChoice<'_> {
    /// The routers that `hops` found and that this node reads: those that it explored, and its share of the rest.
    pub fn explored(&self) -> BTreeSet<IpAddr> {
        let rows = self.rows.iter().filter(|row| row.view.is_some() && self.discovery.hops.is_some());
        let own = rows.filter_map(|row| {
            let ip = row.address.parse().ok()?;
            let explorer = NodeId(row.node);
            let reader = if self.able.contains(&explorer) { Some(explorer) } else { self.reader_of(ip) };
            (reader == Some(self.me)).then_some(ip)
        });
        own.filter(|ip| self.may_contact(*ip)).collect()
    }

    /// All routers that this node reads: [`Self::explored`] and, among the unexplored ones, its own gateways and its
    /// share of those named in the settings.
    pub fn all(&self) -> BTreeSet<IpAddr> {
        let named = &self.discovery.hints.routers;
        let own_named = named.iter().filter(|ip| self.reader_of(**ip) == Some(self.me));
        let others = own_named.chain(self.gateways.difference(named)).copied();

        let mut all = self.explored();
        all.extend(others.filter(|ip| !self.is_explored(*ip) && self.may_contact(*ip)));
        all
    }

    fn is_explored(&self, ip: IpAddr) -> bool {
        let text = ip.to_string();
        let routers = self.rows.iter().filter(|row| !row.address.is_empty() && self.discovery.hops.is_some());
        routers
            .filter_map(|row| Some((row, row.view.as_ref()?)))
            .any(|(row, view)| row.address == text || view.addresses.contains(&text))
    }

    fn reader_of(&self, ip: IpAddr) -> Option<NodeId> {
        self.able.iter().copied().max_by_key(|node| rendezvous_weight(&ip.to_string(), *node))
    }

    fn may_contact(&self, ip: IpAddr) -> bool {
        is_unicast(ip) && !self.discovery.exclude.iter().any(|prefix| prefix.contains(&ip))
    }
}
