//! The leader's judgement of members that answer heartbeats: which are stalled, and which pairs cannot vote together.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Member, Meta};

use super::damping::{HoldDown, Stopwatch};
use super::steady::SUSPECT_AFTER_MS;
use super::{HealthView, NodeHealth, Reports};
use crate::raft::membership::{MembershipView, REPLACE_AFTER_MS, VoterLinks};
use crate::store::rows;

/// Time after a failed probe in which another probe, or a relay, can succeed.
pub(super) const NO_PATH_AFTER_MS: u64 = 5_000;
/// How late the log or the results may be on a path that works. That allows for three commit timeouts.
const LATE_AFTER_MS: u64 = 15_000;
/// The leader fetches results that a node has failed to send in one commit timeout.
const PULL_AFTER_MS: u64 = 7_000;
/// A node gets no units for this long after a stall.
const STALL_HOLD_MS: u64 = 20_000;
/// How long a link between voters must fail before one of them is replaced, and then work again.
const CUT_AFTER_MS: u64 = 30_000;
const CUT_HOLD_MS: u64 = 30_000;

/// A stall in words; empty for none.
pub fn describe_stall(stall: Stall) -> &'static str {
    match stall {
        Stall::None => "",
        Stall::NoPath => "heartbeats reach it, but larger messages do not",
        Stall::Log => "it does not keep up with the cluster's data",
        Stall::Results => "its readings do not reach the leader",
        Stall::Settings => "it cannot apply the settings",
    }
}

/// Why a member does no work, by its own word or the leader's; empty if it works.
pub fn trouble_of<'m>(member: &'m Member, meta: &Meta) -> &'m str {
    match rows::node_liveness(meta, member.id) {
        Some(heard) if member.trouble.is_empty() => describe_stall(heard.stall()),
        _ => &member.trouble,
    }
}

#[derive(Clone, Debug, Default)]
struct MemberProgress {
    no_path: Stopwatch,
    /// A committed index that the member lacks, and for how long.
    awaited_index: u64,
    log_late: Stopwatch,
    /// Time in which it was alive under this claim. Results that waited before then are not its fault.
    observed: Stopwatch,
    stall: Stall,
    stalled: Stopwatch,
    hold: HoldDown,
}

#[derive(Clone, Debug, Default)]
pub(super) struct MemberWatch {
    members: BTreeMap<NodeId, MemberProgress>,
    /// Links that fail or failed lately, by their two ends.
    cuts: BTreeMap<(NodeId, NodeId), (Stopwatch, HoldDown)>,
}

impl MemberWatch {
    /// Whether a member is stalled or late, or was stalled a moment ago.
    pub(super) fn has_suspect(&self, now: Millis) -> bool {
        // The log's progress comes with renewals, which are a second apart.
        let is_late = |member: &MemberProgress| member.log_late.elapsed_ms() >= 2 * SUSPECT_AFTER_MS;
        self.members.values().any(|member| member.hold.is_active(now) || is_late(member))
    }

    pub(super) fn tick(&mut self, view: &HealthView, reports: &Reports, now: Millis) {
        if view.leader != Some(view.me) {
            self.members.clear();
            self.cuts.values_mut().for_each(|(failing, _)| *failing = Stopwatch::default());
            return;
        }
        let live: BTreeSet<NodeId> = view.live_nodes().collect();
        self.members.retain(|node, _| live.contains(node));
        let committed = view.meta.heard.iter().map(|heard| heard.acked).max().unwrap_or(0);
        let late_after_ms = LATE_AFTER_MS + 3 * view.commit_delay_ms;
        for heard in &view.meta.heard {
            let node = NodeId(heard.node);
            let (member, report) = (self.members.entry(node).or_default(), reports.fresh(node, now));
            // Without a claim the fault may be the leader's own.
            let counts = view.has_claim && node != view.me;
            if heard.acked >= member.awaited_index {
                member.awaited_index = committed;
            }
            let awaited = Some(member.awaited_index).filter(|index| counts && heard.acked < *index);
            let waiting_ms =
                report.map_or(0, |it| it.results_waiting_ms).min(member.observed.run_while(counts, now));
            let no_path_ms = member.no_path.run_while(counts && reports.lacks_path(view.me, node, now), now);
            let stalls = [
                (Stall::Settings, report.is_some_and(|it| it.has_unusable_settings)),
                (Stall::NoPath, no_path_ms >= NO_PATH_AFTER_MS),
                (Stall::Results, waiting_ms >= late_after_ms),
                (Stall::Log, member.log_late.track(awaited, now) >= late_after_ms),
            ];
            member.stall = stalls.iter().find(|(_, holds)| *holds).map_or(Stall::None, |(stall, _)| *stall);
            if member.stall != Stall::None {
                member.hold.trip(STALL_HOLD_MS, now);
            }
            member.stalled.run_while(member.hold.is_active(now), now);
        }
        let failing = failing_links(&live, reports, now);
        for link in &failing {
            self.cuts.entry(*link).or_default();
        }
        self.cuts.retain(|link, (watch, hold)| {
            if watch.run_while(failing.contains(link), now) >= CUT_AFTER_MS {
                hold.trip(CUT_HOLD_MS, now);
            }
            failing.contains(link) || !hold.is_forgotten(now)
        });
    }
}

fn failing_links(live: &BTreeSet<NodeId>, reports: &Reports, now: Millis) -> BTreeSet<(NodeId, NodeId)> {
    let of_node = |&node: &NodeId| {
        let peers = reports.fresh(node, now).into_iter().flat_map(|it| &it.unreachable).copied().map(NodeId);
        peers.filter(|peer| live.contains(peer)).map(move |peer| VoterLinks::key(node, peer))
    };
    live.iter().flat_map(of_node).collect()
}

impl NodeHealth {
    /// Why a member does no work now.
    pub fn stall_of(&self, node: NodeId) -> Stall {
        self.members.members.get(&node).map_or(Stall::None, |member| member.stall)
    }

    /// Whether a member is stalled, or was so lately that it should get no work yet.
    pub fn is_held_down(&self, node: NodeId, now: Millis) -> bool {
        self.members.members.get(&node).is_some_and(|member| member.hold.is_active(now))
    }

    /// Whether heartbeats arrive but renewals of the claim do not, so that what the tables say of the present is out of date.
    pub fn is_claim_stale(&self) -> bool {
        self.claim_unchanged.elapsed_ms() >= PULL_AFTER_MS + 3 * self.commit_delay_ms
    }

    /// What is stuck on this node, which the leader may be unable to tell it.
    pub fn own_stall(&self) -> Option<&'static str> {
        if self.is_claim_stale() {
            Some("heartbeats arrive, but this node gets no new data of the cluster")
        } else {
            (self.results_waiting.elapsed_ms() >= LATE_AFTER_MS + 3 * self.commit_delay_ms)
                .then_some("this node's readings do not reach the leader")
        }
    }

    /// The members whose results the leader should fetch.
    pub fn nodes_to_pull(&self, view: &HealthView, now: Millis) -> Vec<NodeId> {
        let pull_after_ms = PULL_AFTER_MS + view.commit_delay_ms;
        let needs_help = |node: &NodeId| {
            let waiting_ms = self.reports.fresh(*node, now).map_or(0, |it| it.results_waiting_ms);
            waiting_ms >= if self.reports.lacks_path(*node, view.me, now) { 1 } else { pull_after_ms }
        };
        view.live_nodes().filter(|node| view.has_claim && *node != view.me).filter(needs_help).collect()
    }

    /// Adds what the probes show to the inputs of the voter selection.
    pub fn amend_membership(&self, view: &mut MembershipView, now: Millis) {
        view.next_leader = Some(self.leadership.successor(now).unwrap_or(view.leader));
        for member in &mut view.members {
            let progress = self.members.members.get(&member.id);
            member.impaired |= progress.is_some_and(|it| it.stalled.elapsed_ms() >= REPLACE_AFTER_MS);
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
        view.links.cut = self
            .members
            .cuts
            .iter()
            .filter(|(_, (_, hold))| hold.is_active(now))
            .map(|(link, _)| *link)
            .collect();
    }
}
