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
use crate::raft::deadlines::{LEADER_PROBE_INTERVAL_MS, probe_hop_timeout_ms};

/// Paths between followers are probed less often, so that a node sends about one such probe a second.
const MIN_PEER_INTERVAL_MS: u64 = 4_000;
const RETRY_INTERVAL_MS: u64 = 1_000;
const RELAY_HOLD_MS: u64 = 30_000;

/// The probe interval between two voters in a steady cluster.
const STEADY_VOTER_INTERVAL_MS: u64 = 30_000;
/// The probe interval between the leader and a learner in a steady cluster.
const STEADY_LEARNER_INTERVAL_MS: u64 = 120_000;
/// In a steady cluster, a node probes one of its other paths in this time.
const STEADY_PEER_INTERVAL_MS: u64 = 300_000;
/// A failed direct path costs little to probe, so even a steady cluster retries it this often. The first interval is
/// for paths to or from the leader, the second for all others.
const STEADY_LEADER_RETRY_MS: u64 = 15_000;
const STEADY_PEER_RETRY_MS: u64 = 30_000;

/// A follower probes at most this many members, so connections do not grow with the square of a large cluster.
const MAX_PROBED_PEERS: usize = 24;

/// A path to probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeRoute {
    /// The member to reach.
    pub peer: NodeId,
    /// The relay; `None` for the direct path.
    pub via: Option<NodeId>,
}

/// What a probe's result means for the connections to its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathChange {
    /// The connections stay as they are.
    None,
    /// The probe's own connection has failed.
    Failed,
    /// The peer answers again. Idle connections may have died unnoticed meanwhile.
    Recovered,
    /// The connections must take another path.
    Rerouted,
}

/// Timeout of a probe, which may have to connect first.
pub fn probe_timeout_ms(route: ProbeRoute, beat_ms: u64) -> u64 {
    let hops = if route.via.is_some() { 2 } else { 1 };
    probe_hop_timeout_ms(beat_ms) * hops
}

/// The members that this node probes: all if it leads, otherwise the voters and the members likeliest to become
/// voters.
fn probe_targets(view: &HealthView) -> Vec<NodeId> {
    let mut others: Vec<_> = view.members.iter().filter(|member| member.id != view.me.0).collect();
    if view.leader != Some(view.me) {
        others.sort_by_key(|member| {
            (!view.voters.contains(&NodeId(member.id)), member.vote() != VotePreference::Prefer)
        });
        others.truncate(MAX_PROBED_PEERS);
    }

    others.iter().map(|member| NodeId(member.id)).collect()
}

/// The time between two probes of a path in a steady cluster.
fn steady_interval_ms(view: &HealthView, peer: NodeId, target_count: u64) -> u64 {
    let ends = [view.me, peer];
    if ends.iter().all(|node| view.voters.contains(node)) {
        STEADY_VOTER_INTERVAL_MS
    } else if view.leader.is_some_and(|leader| ends.contains(&leader)) {
        STEADY_LEARNER_INTERVAL_MS
    } else {
        STEADY_PEER_INTERVAL_MS * target_count
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct ProbeTimer {
    is_running: bool,
    started_at: Millis,
    ended_at: Option<Millis>,
}

impl ProbeTimer {
    fn start_if_due(&mut self, interval_ms: u64, now: Millis) -> bool {
        let is_due = !self.is_running && self.ended_at.is_none_or(|at| now.0 >= at.0 + interval_ms);
        if is_due {
            self.is_running = true;
            self.started_at = now;
        }
        is_due
    }

    fn end(&mut self, now: Millis) {
        self.is_running = false;
        self.ended_at = Some(now);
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
    /// Counts failed relay probes, and so selects the next relay to try.
    relay_failures: usize,
    hold: HoldDown,
    direct_timer: ProbeTimer,
    relay_timer: ProbeTimer,
}

impl Path {
    /// The relay to probe: the one in use or, if the direct path has failed, the next of `neighbours` that does not
    /// report `peer` as unreachable.
    fn relay_to_probe(&self, peer: NodeId, neighbours: &[NodeId], reports: &Reports) -> Option<NodeId> {
        let has_failed = self.works_directly == Some(false);
        if self.relay.is_some() || !has_failed {
            return self.relay;
        }

        let may_reach_peer = |relay: &NodeId| {
            reports.latest(*relay).is_some_and(|report| !report.unreachable.contains(&peer.0))
        };
        let relays: Vec<NodeId> = neighbours.iter().copied().filter(may_reach_peer).collect();
        let turn = self.relay_failures.checked_rem(relays.len())?;
        Some(relays[turn])
    }
}

/// One node's paths to its peers.
#[derive(Clone, Debug, Default)]
pub struct PeerPaths(BTreeMap<NodeId, Path>);

impl PeerPaths {
    /// The member through which connections to `peer` go.
    pub fn relay_to(&self, peer: NodeId) -> Option<NodeId> {
        self.0.get(&peer)?.relay
    }

    /// Records the result of a probe. `peer_uptime` is the period in which the peer's process is known to have run.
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

        // Only a link fault starts a hold-down. A peer that was down itself does not.
        let is_link_fault = if route.via.is_some() {
            path.relay_timer.end(now);
            path.relay = if is_answered { route.via } else { None };
            path.relay_failures += usize::from(!is_answered);
            was_lost && is_answered && peer_uptime.is_some_and(|uptime| uptime.contains(&path.failed_at))
        } else {
            path.direct_timer.end(now);
            path.works_directly = Some(is_answered);
            if !is_answered {
                path.failed_at = path.direct_timer.started_at;
            }
            !is_answered && path.relay.is_some()
        };
        if is_link_fault {
            path.hold.trip(RELAY_HOLD_MS, now);
        }
        if path.works_directly == Some(true) && !path.hold.is_active(now) {
            path.relay = None;
        }

        if path.relay != relay_before {
            PathChange::Rerouted
        } else if !is_answered {
            PathChange::Failed
        } else if was_lost {
            PathChange::Recovered
        } else {
            PathChange::None
        }
    }

    /// Whether a peer answers, directly or through a relay.
    pub(super) fn works(&self, peer: NodeId) -> bool {
        self.works_directly(peer) || self.relay_to(peer).is_some()
    }

    /// Whether any path has no probe result yet, or is about to leave its relay.
    pub(super) fn is_changing(&self) -> bool {
        self.0.values().any(|path| path.works_directly.is_none_or(|works| works && path.relay.is_some()))
    }

    pub(super) fn probe_soon(&mut self, peer: NodeId) {
        if let Some(path) = self.0.get_mut(&peer) {
            path.direct_timer.ended_at = None;
            path.relay_timer.ended_at = None;
        }
    }

    pub(super) fn works_directly(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|path| path.works_directly == Some(true))
    }

    /// Starts the probes that are due, and returns them. Forgets the paths to members that are no longer probed.
    pub(super) fn due_probes(
        &mut self,
        view: &HealthView,
        reports: &Reports,
        is_steady: bool,
        now: Millis,
    ) -> Vec<ProbeRoute> {
        let targets = probe_targets(view);
        let mut old_paths = std::mem::take(&mut self.0);
        self.0 = targets.iter().map(|peer| (*peer, old_paths.remove(peer).unwrap_or_default())).collect();

        let target_count = targets.len() as u64;
        let neighbours: Vec<NodeId> =
            targets.iter().copied().filter(|peer| self.works_directly(*peer)).collect();

        let mut due = Vec::new();
        for (&peer, path) in &mut self.0 {
            let has_failed = path.works_directly == Some(false);
            // Without a leader, every path is probed as often as the leader's.
            let is_leader_path = view.leader.is_none_or(|leader| leader == peer || leader == view.me);
            let interval_ms = if is_steady {
                steady_interval_ms(view, peer, target_count)
            } else if !is_leader_path {
                MIN_PEER_INTERVAL_MS.max(target_count * 1_000)
            } else if has_failed && path.relay.is_none() {
                RETRY_INTERVAL_MS
            } else {
                LEADER_PROBE_INTERVAL_MS
            };

            let retry_ms = if is_leader_path { STEADY_LEADER_RETRY_MS } else { STEADY_PEER_RETRY_MS };
            let direct_interval_ms = if has_failed { interval_ms.min(retry_ms) } else { interval_ms };
            if path.direct_timer.start_if_due(direct_interval_ms, now) {
                due.push(ProbeRoute { peer, via: None });
            }

            let via = path.relay_to_probe(peer, &neighbours, reports);
            if via.is_some() && path.relay_timer.start_if_due(interval_ms, now) {
                due.push(ProbeRoute { peer, via });
            }
        }
        due
    }

    /// A report in which only the probe results are filled in.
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
