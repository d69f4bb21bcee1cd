//! The leader's checks on members that answer heartbeats: which are stalled, and which pairs must not both be voters.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Heard, Member, Meta};

use super::damping::{HoldDown, Stopwatch};
use super::steady::SUSPECT_AFTER_MS;
use super::{HealthView, NodeHealth, Reports};
use crate::raft::deadlines::{LATE_AFTER_MS, NO_PATH_AFTER_MS, PULL_AFTER_MS, REPLACE_AFTER_MS};
use crate::raft::membership::{MembershipView, VoterLinks};
use crate::store::rows;

/// A node gets no units for this long after a stall.
const STALL_HOLD_MS: u64 = 20_000;
/// How long a link between voters must fail before one of them is replaced.
const CUT_AFTER_MS: u64 = 30_000;
/// How long such a link must work again before it no longer counts as cut.
const CUT_HOLD_MS: u64 = 30_000;

/// Describes a stall for users; empty for `Stall::None`.
pub fn describe_stall(stall: Stall) -> &'static str {
    match stall {
        Stall::None => "",
        Stall::NoPath => "heartbeats reach it, but larger messages do not",
        Stall::Log => "it does not keep up with the cluster's data",
        Stall::Results => "its readings do not reach the leader",
        Stall::Settings => "it cannot apply the settings",
    }
}

/// The stall that users see. A member that is catching up gets no work either, but that is no fault.
pub fn shown_stall(heard: &Heard) -> Stall {
    if heard.is_progressing { Stall::None } else { heard.stall() }
}

/// Why a member does no work: the problem that it reports itself, or else the stall that the leader sees. Empty if it
/// works.
pub fn member_problem<'m>(member: &'m Member, meta: &Meta) -> &'m str {
    match rows::node_liveness(meta, member.id) {
        Some(heard) if member.trouble.is_empty() => describe_stall(shown_stall(heard)),
        _ => &member.trouble,
    }
}

#[derive(Clone, Debug, Default)]
struct MemberProgress {
    no_path: Stopwatch,
    /// A committed index that the member has yet to acknowledge.
    awaited_index: u64,
    /// How long the member has lacked `awaited_index`.
    log_late: Stopwatch,
    /// How long the member has been alive under this claim. It is not to blame for results that waited before that.
    observed: Stopwatch,
    stall: Stall,
    stalled: Stopwatch,
    hold: HoldDown,
}

impl MemberProgress {
    /// Advances the member's timers, and decides whether it is stalled. `committed` is the highest acknowledged index.
    fn update(&mut self, heard: &Heard, committed: u64, view: &HealthView, reports: &Reports, now: Millis) {
        let node = NodeId(heard.node);
        let report = reports.fresh(node, now);
        // Without a claim the fault may be the leader's own.
        let is_judged = view.has_claim && node != view.me;

        if heard.acked >= self.awaited_index {
            self.awaited_index = committed;
        }
        let lacks_entries = is_judged && heard.acked < self.awaited_index;
        let log_late_ms = self.log_late.track(lacks_entries.then_some(self.awaited_index), now);

        let observed_ms = self.observed.run_while(is_judged, now);
        let results_waiting_ms = report.map_or(0, |report| report.results_waiting_ms).min(observed_ms);
        let no_path_ms = self.no_path.run_while(is_judged && reports.lacks_path(view.me, node, now), now);

        let late_after_ms = LATE_AFTER_MS + 3 * view.commit_delay_ms;
        self.stall = if report.is_some_and(|report| report.has_unusable_settings) {
            Stall::Settings
        } else if no_path_ms >= NO_PATH_AFTER_MS {
            Stall::NoPath
        } else if results_waiting_ms >= late_after_ms || report.is_some_and(|report| report.is_work_stuck) {
            Stall::Results
        } else if log_late_ms >= late_after_ms {
            Stall::Log
        } else {
            Stall::None
        };

        if self.stall != Stall::None {
            self.hold.trip(STALL_HOLD_MS, now);
        }
        self.stalled.run_while(self.hold.is_active(now), now);
    }
}

#[derive(Clone, Debug, Default)]
struct LinkFault {
    failing: Stopwatch,
    /// Active while the link counts as cut.
    hold: HoldDown,
}

#[derive(Clone, Debug, Default)]
pub(super) struct MemberWatch {
    members: BTreeMap<NodeId, MemberProgress>,
    /// The links that fail now or failed recently, keyed by their two ends.
    link_faults: BTreeMap<(NodeId, NodeId), LinkFault>,
}

impl MemberWatch {
    /// Whether a member is stalled or late, or was stalled a moment ago.
    pub(super) fn has_suspect(&self, disk_allowance_ms: u64, now: Millis) -> bool {
        // The members' log progress arrives with claim renewals, which are a second apart.
        let is_late = |member: &MemberProgress| {
            member.log_late.elapsed_ms() >= 2 * SUSPECT_AFTER_MS + disk_allowance_ms
        };
        self.members.values().any(|member| member.hold.is_active(now) || is_late(member))
    }

    pub(super) fn tick(&mut self, view: &HealthView, reports: &Reports, now: Millis) {
        if view.leader != Some(view.me) {
            self.members.clear();
            for fault in self.link_faults.values_mut() {
                fault.failing = Stopwatch::default();
            }
            return;
        }

        let live: BTreeSet<NodeId> = view.live_nodes().collect();
        self.members.retain(|node, _| live.contains(node));

        let committed = view.meta.heard.iter().map(|heard| heard.acked).max().unwrap_or(0);
        for heard in &view.meta.heard {
            let member = self.members.entry(NodeId(heard.node)).or_default();
            member.update(heard, committed, view, reports, now);
        }

        self.update_link_faults(&failing_links(&live, reports, now), now);
    }

    fn update_link_faults(&mut self, failing: &BTreeSet<(NodeId, NodeId)>, now: Millis) {
        for link in failing {
            self.link_faults.entry(*link).or_default();
        }

        self.link_faults.retain(|link, fault| {
            let is_failing = failing.contains(link);
            if fault.failing.run_while(is_failing, now) >= CUT_AFTER_MS {
                fault.hold.trip(CUT_HOLD_MS, now);
            }
            is_failing || !fault.hold.is_forgotten(now)
        });
    }
}

/// The links between live members on which either end reports that its direct probe failed.
fn failing_links(live: &BTreeSet<NodeId>, reports: &Reports, now: Millis) -> BTreeSet<(NodeId, NodeId)> {
    let mut failing = BTreeSet::new();
    for &node in live {
        let Some(report) = reports.fresh(node, now) else { continue };
        let peers = report.unreachable.iter().copied().map(NodeId).filter(|peer| live.contains(peer));
        failing.extend(peers.map(|peer| VoterLinks::key(node, peer)));
    }
    failing
}

impl NodeHealth {
    /// Why a member does no work now.
    pub fn stall_of(&self, node: NodeId) -> Stall {
        self.members.members.get(&node).map_or(Stall::None, |member| member.stall)
    }

    /// Whether a member is stalled, or was stalled so recently that it should get no work yet.
    pub fn is_held_down(&self, node: NodeId, now: Millis) -> bool {
        self.members.members.get(&node).is_some_and(|member| member.hold.is_active(now))
    }

    /// Whether heartbeats arrive but claim renewals do not, so that this node's tables are out of date.
    pub fn is_claim_stale(&self) -> bool {
        self.claim_unchanged.elapsed_ms() >= PULL_AFTER_MS + 3 * self.commit_delay_ms
    }

    /// What is stuck on this node, by its own observation. The leader may be unable to tell it.
    pub fn own_stall(&self) -> Option<&'static str> {
        if self.is_claim_stale() {
            Some("heartbeats arrive, but this node gets no new data of the cluster")
        } else if self.results_waiting.elapsed_ms() >= LATE_AFTER_MS + 3 * self.commit_delay_ms {
            Some("this node's readings do not reach the leader")
        } else {
            None
        }
    }

    /// The members whose results the leader should fetch.
    pub fn nodes_to_pull(&self, view: &HealthView, now: Millis) -> Vec<NodeId> {
        if !view.has_claim {
            return Vec::new();
        }

        let pull_after_ms = PULL_AFTER_MS + view.commit_delay_ms;
        let needs_pull = |node: &NodeId| {
            let waiting_ms = self.reports.fresh(*node, now).map_or(0, |report| report.results_waiting_ms);
            let cannot_send = self.reports.lacks_path(*node, view.me, now);
            if cannot_send { waiting_ms > 0 } else { waiting_ms >= pull_after_ms }
        };
        view.live_nodes().filter(|node| *node != view.me).filter(needs_pull).collect()
    }

    /// Adds what the probes show to the inputs of the voter selection.
    pub fn amend_membership(&self, view: &mut MembershipView, now: Millis) {
        view.next_leader = Some(self.leadership.successor(now).unwrap_or(view.leader));

        for member in &mut view.members {
            let progress = self.members.members.get(&member.id);
            member.impaired |=
                progress.is_some_and(|progress| progress.stalled.elapsed_ms() >= REPLACE_AFTER_MS);

            match self.reports.fresh(member.id, now) {
                Some(report) => {
                    let links = report.reachable.iter().map(|peer| VoterLinks::key(member.id, NodeId(*peer)));
                    view.links.working.extend(links);
                }
                // An earlier release answers without a report.
                None if self.paths.works_directly(member.id) => continue,
                None => {}
            }
            view.links.probing.insert(member.id);
        }

        let live = view.members.iter().filter(|member| member.alive).map(|member| member.id).collect();
        view.links.working = &view.links.working - &failing_links(&live, &self.reports, now);

        let faults = &self.members.link_faults;
        view.links.cut =
            faults.iter().filter(|(_, fault)| fault.hold.is_active(now)).map(|(link, _)| *link).collect();
    }
}
