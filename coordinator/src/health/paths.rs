//! A node's path to each peer: direct, or relayed through one other member.
//!
//! The direct path is always probed. After a failure, relays are probed too, and one that works takes over. The direct path
//! returns after a hold-down, or as soon as the relay fails. In a steady cluster (`steady`), probes are rare.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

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

/// In a steady cluster: between two voters, and between the leader and a learner.
const STEADY_VOTER_INTERVAL_MS: u64 = 30_000;
const STEADY_LEARNER_INTERVAL_MS: u64 = 120_000;
/// Of its other paths, a node then probes one in this time.
const STEADY_PEER_INTERVAL_MS: u64 = 300_000;
/// A direct path that has failed costs little to probe: to or from the leader, and otherwise.
const STEADY_LEADER_RETRY_MS: u64 = 15_000;
const STEADY_PEER_RETRY_MS: u64 = 30_000;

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

/// What a probe's result means for the connections to its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathChange {
    /// They stay.
    None,
    /// The probe's own connection has failed.
    Failed,
    /// The peer answers again. Idle connections may have died unnoticed meanwhile.
    Recovered,
    /// They must take another path.
    Rerouted,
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

/// The time between two probes of a path in a steady cluster.
fn steady_interval_ms(view: &HealthView, peer: NodeId, targets: u64) -> u64 {
    let ends = [view.me, peer];
    if ends.iter().all(|node| view.voters.contains(node)) {
        STEADY_VOTER_INTERVAL_MS
    } else if view.leader.is_some_and(|leader| ends.contains(&leader)) {
        STEADY_LEARNER_INTERVAL_MS
    } else {
        STEADY_PEER_INTERVAL_MS * targets
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct ProbeTimer {
    is_running: bool,
    started: Millis,
    ended: Option<Millis>,
}

impl ProbeTimer {
    fn start_if_due(&mut self, interval_ms: u64, now: Millis) -> bool {
        let is_due = !self.is_running && self.ended.is_none_or(|at| now.0 >= at.0 + interval_ms);
        if is_due {
            self.is_running = true;
            self.started = now;
        }
        is_due
    }

    fn end(&mut self, now: Millis) {
        self.is_running = false;
        self.ended = Some(now);
    }
}

#[derive(Clone, Debug, Default)]
struct Path {
    /// The result of the last direct probe.
    works_directly: Option<bool>,
    /// When the last direct probe that failed was sent.
    failed_at: Millis,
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

    /// Records the result of a probe. `peer_uptime` is the time in which the peer's process is known to have run.
    pub(super) fn handle_probe(
        &mut self,
        route: ProbeRoute,
        is_answered: bool,
        peer_uptime: Option<RangeInclusive<Millis>>,
        now: Millis,
    ) -> PathChange {
        let Some(path) = self.0.get_mut(&route.peer) else { return PathChange::None };
        let relay_before = path.relay;
        let was_lost = path.works_directly == Some(false) && path.relay.is_none();

        // Only a fault of the link starts a hold-down, and not a peer that was down itself.
        let is_link_fault = if route.via.is_some() {
            path.relay_timer.end(now);
            path.relay = route.via.filter(|_| is_answered);
            path.relay_failures += usize::from(!is_answered);
            was_lost && is_answered && peer_uptime.is_some_and(|uptime| uptime.contains(&path.failed_at))
        } else {
            path.direct_timer.end(now);
            path.works_directly = Some(is_answered);
            if !is_answered {
                path.failed_at = path.direct_timer.started;
            }
            !is_answered && path.relay.is_some()
        };
        if is_link_fault {
            path.hold.trip(RELAY_HOLD_MS, now);
        }
        if path.works_directly == Some(true) && !path.hold.is_active(now) {
            path.relay = None;
        }

        match (path.relay != relay_before, is_answered, was_lost) {
            (true, ..) => PathChange::Rerouted,
            (false, false, _) => PathChange::Failed,
            (false, true, true) => PathChange::Recovered,
            (false, true, false) => PathChange::None,
        }
    }

    /// Whether a peer answers, directly or through a relay.
    pub(super) fn works(&self, peer: NodeId) -> bool {
        self.works_directly(peer) || self.relay_to(peer).is_some()
    }

    /// Whether a path has no result yet, or is about to leave its relay.
    pub(super) fn is_changing(&self) -> bool {
        self.0.values().any(|path| path.works_directly.is_none_or(|works| works && path.relay.is_some()))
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
        is_steady: bool,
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
            let is_leaders = view.leader.is_none_or(|leader| leader == peer || leader == view.me);
            let interval_ms = match is_leaders {
                _ if is_steady => steady_interval_ms(view, peer, targets.len() as u64),
                true if has_failed && path.relay.is_none() => RETRY_INTERVAL_MS,
                true => LEADER_INTERVAL_MS,
                false => MIN_PEER_INTERVAL_MS.max(targets.len() as u64 * 1_000),
            };
            let retry_ms = if is_leaders { STEADY_LEADER_RETRY_MS } else { STEADY_PEER_RETRY_MS };
            let direct_ms = if has_failed { interval_ms.min(retry_ms) } else { interval_ms };
            if path.direct_timer.start_if_due(direct_ms, now) {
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
