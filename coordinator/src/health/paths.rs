//! A node's path to each peer: direct, or relayed through one other member.
//!
//! The direct path is always probed. After a failure, relays are probed too, and one that works takes over. The direct path
//! returns after a hold-down, or as soon as the relay fails.

use std::collections::BTreeMap;

use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::member::VotePreference;

use super::damping::HoldDown;
use super::{HealthView, Reports};

/// Between two probes to or from the leader.
const LEADER_INTERVAL_MS: u64 = 2_000;
/// Other pairs are probed less often, so that a node sends about one such probe a second.
const MIN_PEER_INTERVAL_MS: u64 = 4_000;
const RETRY_INTERVAL_MS: u64 = 1_000;
const RELAY_HOLD_MS: u64 = 30_000;

/// A follower probes at most this many members, so connections do not grow with the square of a large cluster.
const MAX_PROBED_PEERS: usize = 24;

/// A path to probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeRoute {
    /// The member at its end.
    pub peer: NodeId,
    /// The relay; `None` for the direct path.
    pub via: Option<NodeId>,
}

/// Timeout of a probe, which may have to connect first.
pub fn probe_timeout_ms(route: ProbeRoute, beat_ms: u64) -> u64 {
    (2_000 + 8 * beat_ms) * if route.via.is_some() { 2 } else { 1 }
}

/// The members that this node probes: all if it leads, else the voters and the likeliest next ones.
fn probe_targets(view: &HealthView) -> Vec<NodeId> {
    let mut others: Vec<_> = view.members.iter().filter(|member| member.id != view.me.0).collect();
    if view.leader != Some(view.me) {
        others.sort_by_key(|it| (!view.voters.contains(&NodeId(it.id)), it.vote() != VotePreference::Prefer));
        others.truncate(MAX_PROBED_PEERS);
    }
    others.iter().map(|member| NodeId(member.id)).collect()
}

#[derive(Clone, Copy, Debug, Default)]
struct ProbeTimer {
    is_running: bool,
    ended: Option<Millis>,
}

impl ProbeTimer {
    fn start_if_due(&mut self, interval_ms: u64, now: Millis) -> bool {
        let is_due = !self.is_running && self.ended.is_none_or(|at| now.0 >= at.0 + interval_ms);
        self.is_running |= is_due;
        is_due
    }
}

#[derive(Clone, Debug, Default)]
struct Path {
    /// The result of the last direct probe.
    works_directly: Option<bool>,
    /// The relay in use.
    relay: Option<NodeId>,
    relay_failures: usize,
    hold: HoldDown,
    direct_timer: ProbeTimer,
    relay_timer: ProbeTimer,
}

/// The paths of one node.
#[derive(Clone, Debug, Default)]
pub struct PeerPaths(BTreeMap<NodeId, Path>);

impl PeerPaths {
    /// The member through which connections to `peer` go.
    pub fn relay_to(&self, peer: NodeId) -> Option<NodeId> {
        self.0.get(&peer)?.relay
    }

    /// Records the result of a probe. Returns true if the peer's connections must take another path now.
    pub fn handle_probe(&mut self, route: ProbeRoute, is_answered: bool, now: Millis) -> bool {
        let Some(path) = self.0.get_mut(&route.peer) else { return false };
        let (before, ended) = (path.relay, ProbeTimer { is_running: false, ended: Some(now) });
        if route.via.is_some() {
            path.relay_timer = ended;
            path.relay = route.via.filter(|_| is_answered);
            path.relay_failures += usize::from(!is_answered);
        } else {
            (path.direct_timer, path.works_directly) = (ended, Some(is_answered));
            // Without a working relay, the peer itself may be down.
            if !is_answered && path.relay.is_some() {
                path.hold.trip(RELAY_HOLD_MS, now);
            }
        }
        if path.works_directly == Some(true) && !path.hold.is_active(now) {
            path.relay = None;
        }
        path.relay != before
    }

    pub(super) fn probe_soon(&mut self, peer: NodeId) {
        if let Some(path) = self.0.get_mut(&peer) {
            path.direct_timer.ended = None;
            path.relay_timer.ended = None;
        }
    }

    pub(super) fn works_directly(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|path| path.works_directly == Some(true))
    }

    pub(super) fn due_probes(
        &mut self,
        view: &HealthView,
        reports: &Reports,
        now: Millis,
    ) -> Vec<ProbeRoute> {
        let targets = probe_targets(view);
        let mut before = std::mem::take(&mut self.0);
        self.0 = targets.iter().map(|peer| (*peer, before.remove(peer).unwrap_or_default())).collect();
        let neighbours: Vec<NodeId> =
            targets.iter().copied().filter(|peer| self.works_directly(*peer)).collect();
        let mut due = Vec::new();
        for (&peer, path) in &mut self.0 {
            let has_failed = path.works_directly == Some(false);
            let interval_ms = match view.leader.is_none_or(|leader| leader == peer || leader == view.me) {
                true if has_failed && path.relay.is_none() => RETRY_INTERVAL_MS,
                true => LEADER_INTERVAL_MS,
                false => MIN_PEER_INTERVAL_MS.max(targets.len() as u64 * 1_000),
            };
            if path.direct_timer.start_if_due(interval_ms, now) {
                due.push(ProbeRoute { peer, via: None });
            }
            let next_relay = || {
                let may_reach = |relay: &&NodeId| {
                    reports.latest(**relay).is_some_and(|it| !it.unreachable.contains(&peer.0))
                };
                let relays: Vec<&NodeId> = neighbours.iter().filter(may_reach).collect();
                Some(*relays[path.relay_failures.checked_rem(relays.len())?])
            };
            let via = path.relay.or_else(|| has_failed.then(next_relay).flatten());
            if via.is_some() && path.relay_timer.start_if_due(interval_ms, now) {
                due.push(ProbeRoute { peer, via });
            }
        }
        due
    }

    pub(super) fn report(&self) -> HealthReport {
        let peers = |wanted: fn(&Path) -> bool| {
            self.0.iter().filter(|(_, path)| wanted(path)).map(|(id, _)| id.0).collect()
        };
        HealthReport {
            reachable: peers(|path| path.works_directly == Some(true)),
            unreachable: peers(|path| path.works_directly == Some(false)),
            relayed: peers(|path| path.works_directly == Some(false) && path.relay.is_some()),
            ..HealthReport::default()
        }
    }
}
