//! When a leader resigns or hands over, and to which node.
//!
//! Invariant: a leader that reaches the Web Admin never hands over to a node that is known not to, whatever else is
//! wrong with the leader. So two different reasons cannot pass the leadership back and forth.
//!
//! Invariant: hand-overs for network faults and stuck work are spaced ever further apart, whichever nodes make them.

use std::collections::BTreeMap;

use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Member;
use quire_proto::store::member::VotePreference;

use super::damping::{FORGET_AFTER_MS, HoldDown, Stopwatch};
use super::{HealthView, NodeHealth};
use crate::backoff::doubled_ms;
use crate::raft::deadlines::NO_PATH_AFTER_MS;
use crate::raft::membership::{MAX_CAUGHT_UP_LAG, is_fit_to_lead};
use crate::raft::upgrade;
use crate::settings::UpstreamMode;
use crate::store::rows::{self, CLOCK_TOLERANCE_MS, MAX_BATCH_INTERVAL_MS};
use crate::store::upstream_state::UpstreamState;

/// A leader resigns after this many heartbeats without a claim.
const RESIGN_AFTER_BEATS: u64 = 40;
/// The same limit for a leader that does not hear from a majority, not counting itself.
const RESIGN_UNHEARD_AFTER_BEATS: u64 = 80;
/// After resigning, a node stays silent for several election timeouts, unless another node leads sooner.
const SILENT_BEATS: u64 = 60;

/// How long uploads must be stuck before the route to the Web Admin is tested.
const UPLOAD_STUCK_MS: u64 = 2_000;
/// The pause after a route test that led to no hand-over. It doubles up to the maximum, and is reset when no test was
/// needed for that long.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 30_000;

/// The pause after a hand-over for a network fault. Each recent hand-over doubles it.
const HANDOVER_PAUSE_MS: u64 = 30_000;
/// The longest pause between two hand-overs for network faults.
pub const MAX_HANDOVER_PAUSE_MS: u64 = 240_000;

/// The time that a successor has to become a voter and take over.
const SUCCESSION_TIMEOUT_MS: u64 = 10_000;

/// How long a sole voter leads before it hands over to a preferred node. That node may have just given up its vote in
/// order to stop.
const MIN_INTERIM_LEAD_MS: u64 = 8_000;

const TRANSFER_REASON_TTL_MS: u64 = 5_000;
const MAX_REASON_CHARS: usize = 200;

/// Why a leader wants to hand over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverReason {
    /// Uploads are stuck.
    NoWebAdmin,
    /// The leader is draining, is short of disk space, may not vote, or cannot apply the settings.
    Unfit,
    /// The leader's work is stuck. A shortage of CPU can cause that on every node in turn.
    Stuck,
    /// The leader has no certificate for the Web Admin.
    NoCertificate,
    /// The leader's clock is far from the majority's.
    WrongClock,
    /// Another node has working paths to more members.
    Unreachable,
    /// The leader is the only voter, and another node has `--vote prefer`.
    NotPreferred,
}

impl HandoverReason {
    /// The reason as shown to users. "It" is the former leader.
    pub fn in_words(self) -> &'static str {
        match self {
            HandoverReason::NoWebAdmin => "it could not reach the Web Admin",
            HandoverReason::Unfit => "it was stopped, drained or no longer able to lead",
            HandoverReason::Stuck => "its work was stuck",
            HandoverReason::NoCertificate => "it had no certificate for the Web Admin",
            HandoverReason::WrongClock => "its clock was wrong",
            HandoverReason::Unreachable => "it reached fewer nodes",
            HandoverReason::NotPreferred => "another node has `--vote prefer`",
        }
    }
}

/// The result of a node's test of its route to the Web Admin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteVerdict {
    /// The Web Admin answered.
    Works,
    /// The Web Admin or the node did not answer.
    Fails,
}

/// A hand-over that waits for the tests of the routes to the Web Admin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverPlan {
    pub reason: HandoverReason,
    /// The possible successors, best first.
    pub candidates: Vec<NodeId>,
}

impl HandoverPlan {
    /// Picks the successor from the leader's own verdict and those of the candidates. `None` keeps the current leader.
    pub fn choose(&self, own: RouteVerdict, others: &BTreeMap<NodeId, RouteVerdict>) -> Option<NodeId> {
        let working =
            self.candidates.iter().copied().find(|node| others.get(node) == Some(&RouteVerdict::Works));
        let own_route_fails = own == RouteVerdict::Fails;

        if self.reason == HandoverReason::NoWebAdmin {
            return if own_route_fails { working } else { None };
        }

        // Only a leader whose own route fails may hand over to a node whose route fails too.
        let last_resort = if own_route_fails { self.candidates.first().copied() } else { None };
        working.or(last_resort)
    }
}

/// The sort key of a possible successor; the lowest is best. The fields are in order of importance.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    has_defect: bool,
    is_held_down: bool,
    is_learner: bool,
    missing_paths: usize,
    is_not_preferred: bool,
    lag: u64,
    node: NodeId,
}

/// Exponential backoff between hand-over attempts.
#[derive(Clone, Copy, Debug, Default)]
struct RetryTimer {
    next: Millis,
    pause_ms: u64,
}

impl RetryTimer {
    fn start_if_due(&mut self, now: Millis) -> bool {
        let Some(late_ms) = now.0.checked_sub(self.next.0) else { return false };

        let pause_ms = if late_ms > MAX_RETRY_MS { 0 } else { 2 * self.pause_ms };
        self.pause_ms = pause_ms.clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        self.next = Millis(now.0 + self.pause_ms);
        true
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct LeadershipWatch {
    without_claim: Stopwatch,
    silent_until: Millis,
    resigned: HoldDown,
    upload_stuck: Stopwatch,
    unreachable: Stopwatch,
    with_claim: Stopwatch,
    upload_retry: RetryTimer,
    other_retry: RetryTimer,
    /// The chosen successor, and the deadline of the attempt.
    successor: Option<(NodeId, Millis)>,
    /// The times at which this node handed over for a network fault.
    handovers: Vec<Millis>,
    /// The reason and the time of the latest leadership transfer by or to this node.
    last_transfer: Option<(String, Millis)>,
}

impl LeadershipWatch {
    pub(super) fn successor(&self, now: Millis) -> Option<NodeId> {
        self.successor.filter(|(_, until)| now < *until).map(|(node, _)| node)
    }

    pub(super) fn handover_ages_ms(&self, now: Millis) -> Vec<u64> {
        self.handovers
            .iter()
            .map(|at| now.0.saturating_sub(at.0))
            .filter(|age| *age < FORGET_AFTER_MS)
            .collect()
    }
}

impl HealthView {
    /// Whether a node can open the upstream link. A leader without a certificate cannot request one either.
    pub fn has_certificate(&self, node: NodeId) -> bool {
        self.meta.upstream.is_none()
            || self
                .members
                .iter()
                .any(|member| member.id == node.0 && !member.upstream_certificate_der.is_empty())
    }

    /// Whether uploads wait for something that another leader might fix. In normal mode, entries wait for the next
    /// check-in by design, and a Web Admin that refuses the link would refuse any leader.
    fn is_upload_waiting(&self) -> bool {
        if self.meta.upstream.is_none() {
            return false;
        }
        let Some(link) = &self.meta.link else { return false };

        let stays_open = UpstreamMode::parse(&link.mode) != Some(UpstreamMode::Normal);
        match UpstreamState::parse(&link.state) {
            Some(UpstreamState::Connecting) => true,
            Some(UpstreamState::Connected) => stays_open && rows::outbox_pending(&self.meta) > 0,
            Some(UpstreamState::Disabled | UpstreamState::Refused) | None => false,
        }
    }
}

impl NodeHealth {
    /// Resigns if this node leads and cannot commit, and returns whether it just did. Call it with every tick.
    ///
    /// A leader that does not hear from a majority waits longer, because the silent voters may be down, or only cut
    /// off from it. Then it resigns too: if the others cannot elect a leader, it continues in its term.
    pub fn resign_if_stuck(&mut self, view: &HealthView, now: Millis) -> bool {
        let watch = &mut self.leadership;
        if view.leader.is_some_and(|leader| leader != view.me) {
            watch.silent_until = Millis(0);
            watch.successor = None;
            watch.upload_retry = RetryTimer::default();
            watch.other_retry = RetryTimer::default();
        }

        // No leader has a claim before a required upgrade.
        let is_stuck = view.leader == Some(view.me) && !view.has_claim && !upgrade::is_required(&view.meta);
        let stuck_ms = watch.without_claim.track(is_stuck.then_some(view.term), now);

        let heard_voters = view.voters.iter().filter(|voter| view.lags.contains_key(voter)).count();
        let hears_majority = heard_voters * 2 > view.voters.len();
        let limit_beats = if hears_majority { RESIGN_AFTER_BEATS } else { RESIGN_UNHEARD_AFTER_BEATS };
        let is_replaceable = view.voters.len() >= 3;

        let resigns =
            stuck_ms >= limit_beats * view.beat_ms && is_replaceable && !watch.resigned.is_active(now);
        if resigns {
            watch.silent_until = Millis(now.0 + SILENT_BEATS * view.beat_ms);
            watch.resigned.trip(2 * SILENT_BEATS * view.beat_ms, now);
        }
        resigns
    }

    /// Whether this node has resigned, and so must send neither heartbeats nor vote requests.
    pub fn has_resigned(&self, now: Millis) -> bool {
        now < self.leadership.silent_until
    }

    /// The hand-over to try now, if any. Call it with every tick while no hand-over is in progress.
    pub fn handover_due(&mut self, view: &HealthView, now: Millis) -> Option<HandoverPlan> {
        let missing_paths = if view.has_claim { self.missing_paths(view, view.me, now).len() } else { 0 };
        let watch = &mut self.leadership;
        let awaited_ack = (view.has_claim && view.is_upload_waiting()).then_some(view.meta.outbox_acked);
        let is_connected = UpstreamState::committed(&view.meta) == Some(UpstreamState::Connected);
        let ack_delay_ms = if is_connected { MAX_BATCH_INTERVAL_MS } else { 0 };
        let is_upload_stuck = watch.upload_stuck.track(awaited_ack, now) >= UPLOAD_STUCK_MS + ack_delay_ms;
        let is_unreachable = watch.unreachable.run_while(missing_paths > 0, now) >= NO_PATH_AFTER_MS;
        let led_ms = watch.with_claim.run_while(view.has_claim, now);

        if !view.has_claim || watch.successor(now).is_some() {
            return None;
        }
        let own = view.members.iter().find(|member| member.id == view.me.0)?;

        // Any other defect of the leader than stuck work counts even while hand-overs are paused.
        let is_paused = self.is_handover_paused(now);
        let is_interim_leader =
            view.voters.len() == 1 && own.vote() != VotePreference::Prefer && led_ms >= MIN_INTERIM_LEAD_MS;
        let reason = match self.defect(view, own, now) {
            Some(HandoverReason::Stuck) if is_paused => None,
            Some(defect) => Some(defect),
            None if is_paused => None,
            None if is_unreachable => Some(HandoverReason::Unreachable),
            None if is_interim_leader => Some(HandoverReason::NotPreferred),
            None => None,
        };
        if let Some(reason) = reason
            && let Some(plan) = self.plan_handover(view, reason, now)
            && self.leadership.other_retry.start_if_due(now)
        {
            return Some(plan);
        }

        if !is_upload_stuck || is_paused {
            return None;
        }
        let plan = self.plan_handover(view, HandoverReason::NoWebAdmin, now)?;
        self.leadership.upload_retry.start_if_due(now).then_some(plan)
    }

    /// The possible successors for this reason; `None` if there are none.
    pub fn plan_handover(
        &self,
        view: &HealthView,
        reason: HandoverReason,
        now: Millis,
    ) -> Option<HandoverPlan> {
        let lost = self.missing_paths(view, view.me, now);
        let mut ranked: Vec<SuccessorRank> = view
            .members
            .iter()
            .filter_map(|member| self.rank_successor(view, member, reason, &lost, now))
            .collect();
        ranked.sort_unstable();

        let candidates: Vec<NodeId> = ranked.into_iter().map(|rank| rank.node).collect();
        (!candidates.is_empty()).then_some(HandoverPlan { reason, candidates })
    }

    /// Ranks `member` as a successor; `None` if it would be no better than the leader. `lost` lists the members that
    /// lack a path to or from the leader.
    fn rank_successor(
        &self,
        view: &HealthView,
        member: &Member,
        reason: HandoverReason,
        lost: &[NodeId],
        now: Millis,
    ) -> Option<SuccessorRank> {
        let node = NodeId(member.id);
        let lag = *view.lags.get(&node)?;
        // A node that has not caught up would refuse, and each election would restart its snapshot.
        if lag > MAX_CAUGHT_UP_LAG {
            return None;
        }

        let defect = self.defect(view, member, now);
        let missing_paths = self.missing_paths(view, node, now).len();
        // It is not enough that the node reports no failure: a follower may not have probed those members at all.
        let reaches_all_lost = |report: &HealthReport| {
            lost.iter()
                .all(|to| *to == node || report.reachable.contains(&to.0) || report.relayed.contains(&to.0))
        };
        let can_work = !matches!(defect, Some(HandoverReason::Unfit | HandoverReason::Stuck));
        let is_better = match reason {
            HandoverReason::NoWebAdmin => member.vote() != VotePreference::Never,
            HandoverReason::Unfit => can_work,
            HandoverReason::Stuck => can_work && !self.is_held_down(node, now),
            HandoverReason::NoCertificate => matches!(defect, None | Some(HandoverReason::WrongClock)),
            HandoverReason::WrongClock => defect.is_none(),
            HandoverReason::Unreachable => {
                defect.is_none()
                    && self.reports.fresh(node, now).is_some_and(reaches_all_lost)
                    && missing_paths < lost.len()
            }
            HandoverReason::NotPreferred => {
                defect.is_none() && missing_paths == 0 && member.vote() == VotePreference::Prefer
            }
        };
        if !is_better {
            return None;
        }

        Some(SuccessorRank {
            has_defect: defect.is_some(),
            is_held_down: self.is_held_down(node, now),
            is_learner: !view.voters.contains(&node),
            missing_paths,
            is_not_preferred: member.vote() != VotePreference::Prefer,
            lag,
            node,
        })
    }

    /// Records the chosen successor. The voter selection gives it a vote if it has none.
    pub fn begin_handover(&mut self, reason: HandoverReason, successor: NodeId, now: Millis) {
        let timeout_ms = SUCCESSION_TIMEOUT_MS + 4 * self.commit_delay_ms;
        let watch = &mut self.leadership;
        watch.successor = Some((successor, Millis(now.0 + timeout_ms)));

        if matches!(reason, HandoverReason::NoWebAdmin | HandoverReason::Unreachable | HandoverReason::Stuck)
        {
            watch.handovers.retain(|at| now.0.saturating_sub(at.0) < FORGET_AFTER_MS);
            watch.handovers.push(now);
        }
    }

    /// Records why the leadership is being transferred, by or to this node.
    pub fn handle_transfer(&mut self, reason: &str, now: Millis) {
        let reason = if reason.is_empty() { "it was asked to" } else { reason };
        self.leadership.last_transfer = Some((reason.chars().take(MAX_REASON_CHARS).collect(), now));
    }

    /// The reason of a transfer that is recent enough to explain a leader change; otherwise empty.
    pub fn transfer_reason(&self, now: Millis) -> String {
        let valid_ms = TRANSFER_REASON_TTL_MS + 4 * self.commit_delay_ms;
        match &self.leadership.last_transfer {
            Some((reason, at)) if now.0.saturating_sub(at.0) < valid_ms => reason.clone(),
            _ => String::new(),
        }
    }

    /// The successor of the hand-over in progress.
    pub fn successor(&self, now: Millis) -> Option<NodeId> {
        self.leadership.successor(now)
    }

    /// Why a member would make a poor leader, apart from network faults.
    fn defect(&self, view: &HealthView, member: &Member, now: Millis) -> Option<HandoverReason> {
        let node = NodeId(member.id);
        let clock_off_ms = rows::node_liveness(&view.meta, member.id).map_or(0, |heard| heard.clock_off_ms);
        let report = self.reports.fresh(node, now);

        if !is_fit_to_lead(member) || report.is_some_and(|report| report.has_unusable_settings) {
            Some(HandoverReason::Unfit)
        } else if report.is_some_and(|report| report.is_work_stuck) {
            Some(HandoverReason::Stuck)
        } else if !view.has_certificate(node) {
            Some(HandoverReason::NoCertificate)
        } else if clock_off_ms.unsigned_abs() > CLOCK_TOLERANCE_MS {
            Some(HandoverReason::WrongClock)
        } else {
            None
        }
    }

    /// The live members that lack a path to or from `node`.
    fn missing_paths(&self, view: &HealthView, node: NodeId, now: Millis) -> Vec<NodeId> {
        let is_missing = |other: &NodeId| {
            self.reports.lacks_path(*other, node, now) || self.reports.lacks_path(node, *other, now)
        };
        view.live_nodes().filter(is_missing).collect()
    }

    /// Whether any member has handed over for a network fault too recently to allow another hand-over.
    fn is_handover_paused(&self, now: Millis) -> bool {
        let ages = self.reports.0.values().flat_map(|known| {
            let since_ms = now.0.saturating_sub(known.received_at.0);
            known.report.handover_ages_ms.iter().map(move |age| age.saturating_add(since_ms))
        });
        let recent: Vec<u64> = ages.filter(|age| *age < FORGET_AFTER_MS).collect();

        let doublings = recent.len().saturating_sub(1) as u32;
        let pause_ms = doubled_ms(HANDOVER_PAUSE_MS, doublings, MAX_HANDOVER_PAUSE_MS);
        recent.iter().any(|age| *age < pause_ms)
    }
}
