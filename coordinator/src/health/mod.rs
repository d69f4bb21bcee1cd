//! Fail-over for partial faults: a node is judged by its results, not by its heartbeats.
//!
//! Invariant: if a majority can talk, some node can read a printer, and some voter can reach the Web Admin, that printer's
//! readings arrive. Otherwise an alert says what is stuck.
//!
//! Nodes probe each other with full-size packets, and each probe carries both nodes' reports. [`NodeHealth`] holds
//! what one node learns from them. The reports stay out of the log, because the log may be what is stuck.
//! The remedies, mildest first:
//!
//! - `paths` relays a connection through a third member.
//! - `members` makes the leader fetch a node's results, move its units, and choose other voters.
//! - `leadership` hands over to a better node, or resigns.
//! - `overdue` writes the text of the alert.
//!
//! `damping` has the timers that keep these moves from repeating. `rate` gives the packet rate to nodes with work, and
//! `weak_points` finds the single failures that would stop the site. `links` lists the probe results for the consoles.
//! `steady` makes probes and heartbeats rare while nothing is wrong, and `outage` covers the time without a leader.
//! `problems` holds what a node reports for the alerts, and `own_state` how far it is from being ready.
//! `slow_search` joins the delays of the nodes' searches into one problem.
//! All times are monotonic unless they say otherwise.

mod damping;
mod leadership;
mod links;
mod members;
mod outage;
pub mod overdue;
mod own_state;
mod paths;
mod problems;
pub mod rate;
pub mod slow_search;
mod steady;
pub mod weak_points;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta};

use crate::raft::deadlines::REPORT_TTL_MS;
use damping::Stopwatch;
pub use leadership::{HandoverPlan, HandoverReason, MAX_HANDOVER_PAUSE_MS, RouteVerdict};
pub use members::{describe_stall, member_problem, shown_stall};
pub use paths::{PathChange, PeerPaths, ProbeRoute, probe_timeout_ms};
pub use problems::{ProblemKind, stored_problem};
pub use steady::HeartbeatContent;

/// A missing cluster key makes the settings unusable for a moment, until it is fetched.
const SETTINGS_GRACE_MS: u64 = 5_000;

/// The cluster as one node sees it now.
#[derive(Clone, Debug, Default)]
pub struct HealthView {
    pub me: NodeId,
    /// The leader, if there is a quorum.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// Whether this node holds the claim.
    pub has_claim: bool,
    /// The Raft voters.
    pub voters: BTreeSet<NodeId>,
    pub members: Vec<Member>,
    pub meta: Meta,
    /// On the leader: the peers that answered a heartbeat just now, and how many entries each lacks.
    pub lags: BTreeMap<NodeId, u64>,
    /// The heartbeat interval.
    pub beat_ms: u64,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
    /// Whether any member had a slow write in the last minutes.
    pub has_slow_disks: bool,
    /// The sequence number of the oldest observation in this node's spool.
    pub spool_head: Option<u64>,
    /// Whether this node cannot apply the current settings.
    pub has_unusable_settings: bool,
}

impl HealthView {
    fn live_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.meta.heard.iter().map(|heard| NodeId(heard.node))
    }
}

/// The latest report of each member, this node included.
#[derive(Clone, Debug, Default)]
struct Reports(BTreeMap<NodeId, KnownReport>);

#[derive(Clone, Debug)]
struct KnownReport {
    report: HealthReport,
    received_at: Millis,
    /// When the report was last known to be accurate.
    confirmed_at: Millis,
}

impl Reports {
    fn latest(&self, node: NodeId) -> Option<&HealthReport> {
        self.0.get(&node).map(|known| &known.report)
    }

    fn fresh(&self, node: NodeId, now: Millis) -> Option<&HealthReport> {
        let known = self.0.get(&node)?;
        let age_ms = now.0.saturating_sub(known.confirmed_at.0);
        (age_ms < REPORT_TTL_MS).then_some(&known.report)
    }

    /// Whether `from` reports that it reaches `to` neither directly nor through a relay.
    fn lacks_path(&self, from: NodeId, to: NodeId, now: Millis) -> bool {
        self.fresh(from, now)
            .is_some_and(|report| report.unreachable.contains(&to.0) && !report.relayed.contains(&to.0))
    }
}

/// What a node saw at its first tick.
#[derive(Clone, Copy, Debug)]
struct FirstTick {
    at: Millis,
    claim_renewed_at_ms: u64,
}

/// One node's knowledge of its own and its peers' results.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    /// This node's paths to its peers.
    pub paths: PeerPaths,
    reports: Reports,
    members: members::MemberWatch,
    leadership: leadership::LeadershipWatch,
    results_waiting: Stopwatch,
    steady: steady::SteadyWatch,
    claim_unchanged: Stopwatch,
    without_leader: Stopwatch,
    has_leader: bool,
    has_seen_renewal: bool,
    is_standing_in: bool,
    first_tick: Option<FirstTick>,
    commit_delay_ms: u64,
    /// The members that have announced their stop, and are not back.
    stopped: BTreeSet<NodeId>,
    /// Why hint sources fail on this node, keyed by the task that runs the source.
    hint_problems: BTreeMap<&'static str, String>,
    own: own_state::OwnProgress,
    problems: problems::OwnProblems,
    settings_unusable: Stopwatch,
    is_work_stuck: bool,
    is_stopping: bool,
    rate_demand: u32,
    /// The rate demand has changed so much that the leader should get a report at once.
    is_report_urgent: bool,
}

impl NodeHealth {
    /// Advances all timers, and returns the probes to send. Call it several times a second.
    pub fn tick(&mut self, view: &HealthView, now: Millis) -> Vec<ProbeRoute> {
        self.results_waiting.track(view.spool_head, now);
        self.settings_unusable.run_while(view.has_unusable_settings, now);
        self.commit_delay_ms = view.commit_delay_ms;
        self.follow_claim(view, now);
        self.own.tick(view);

        let members: BTreeSet<u64> = view.members.iter().map(|member| member.id).collect();
        self.reports.0.retain(|node, _| members.contains(&node.0));
        self.stopped.retain(|node| members.contains(&node.0));
        self.handle_report(view.me, self.own_report(now), now);
        self.members.tick(view, &self.reports, now);

        self.update_steady(view, now);
        if self.is_steady() {
            self.confirm_reports(view, now);
        }

        if let Some(leader) = view.leader
            && std::mem::take(&mut self.is_report_urgent)
        {
            self.paths.probe_soon(leader);
        }
        self.paths.due_probes(view, &self.reports, self.steady.is_steady, now)
    }

    /// Records whether the threads that collect and upload have stopped running on this node.
    pub fn set_work_stuck(&mut self, is_stuck: bool) {
        self.is_work_stuck = is_stuck;
        self.is_report_urgent = true;
    }

    /// Lets this node's reports say that it has got a stop signal.
    pub fn begin_stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether a member's latest report said so.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.reports.latest(node).is_some_and(|report| report.is_stopping)
    }

    fn follow_claim(&mut self, view: &HealthView, now: Millis) {
        let renewed_at_ms = view.meta.claim_renewed_at_ms;
        let first_tick =
            *self.first_tick.get_or_insert(FirstTick { at: now, claim_renewed_at_ms: renewed_at_ms });
        self.has_seen_renewal |= renewed_at_ms != first_tick.claim_renewed_at_ms;
        self.has_leader = view.leader.is_some();

        // Both timers restart with each renewal, and stay at zero while the cluster is steady.
        let renewal = if self.is_steady() { None } else { Some(renewed_at_ms) };
        let renewal_under_leader = if self.has_leader { renewal } else { None };
        self.without_leader.track(renewal, now);
        self.claim_unchanged.track(renewal_under_leader, now);
    }

    /// Keeps the reports of reachable nodes fresh in the steady state. They are still accurate, because a node ends
    /// the steady state before its report changes.
    fn confirm_reports(&mut self, view: &HealthView, now: Millis) {
        for node in view.live_nodes().filter(|node| self.paths.works(*node)) {
            if let Some(known) = self.reports.0.get_mut(&node) {
                known.confirmed_at = now;
            }
        }
    }

    /// Records the result of a probe. Call it after `handle_report` for the report in the reply.
    pub fn handle_probe(&mut self, route: ProbeRoute, is_answered: bool, now: Millis) -> PathChange {
        let known = self.reports.0.get(&route.peer);
        let uptime = known.filter(|known| known.report.uptime_ms > 0).map(|known| {
            let started_at = Millis(known.received_at.0.saturating_sub(known.report.uptime_ms));
            started_at..=known.received_at
        });

        self.paths.handle_probe(route, is_answered, uptime, now)
    }

    /// Records that a member has announced its stop, or that it is back.
    pub fn set_stopped(&mut self, node: NodeId, is_stopped: bool) {
        if is_stopped {
            self.stopped.insert(node);
        } else {
            self.stopped.remove(&node);
        }
    }

    /// Stores the report that came with a probe or its reply.
    pub fn handle_report(&mut self, from: NodeId, report: HealthReport, now: Millis) {
        self.reports.0.insert(from, KnownReport { report, received_at: now, confirmed_at: now });
    }

    /// Sets this node's demand, from [`rate::DemandMeter`].
    pub fn set_rate_demand(&mut self, demand: u32) {
        let wants_whole_rate = demand == rate::WHOLE_RATE;
        let wanted_whole_rate = self.rate_demand == rate::WHOLE_RATE;
        self.is_report_urgent |= wants_whole_rate != wanted_whole_rate;
        self.rate_demand = demand;
    }

    /// Sets or clears the reason why a hint source fails on this node. Returns whether that is a change.
    pub fn set_hint_problem(&mut self, source: &'static str, problem: Option<String>) -> bool {
        let before = match &problem {
            Some(problem) => self.hint_problems.insert(source, problem.clone()),
            None => self.hint_problems.remove(source),
        };
        before != problem
    }

    /// The failures of hint sources in each member's latest report.
    pub fn hint_problems(&self) -> Vec<(NodeId, String)> {
        let mut problems = Vec::new();
        for (node, known) in &self.reports.0 {
            problems.extend(known.report.hint_problems.iter().map(|problem| (*node, problem.clone())));
        }
        problems
    }

    /// The report that this node sends to its peers.
    pub fn own_report(&self, now: Millis) -> HealthReport {
        HealthReport {
            results_waiting_ms: self.results_waiting.elapsed_ms(),
            is_work_stuck: self.is_work_stuck,
            is_stopping: self.is_stopping,
            snapshot_percent: self.own.snapshot_percent(now),
            has_unusable_settings: self.settings_unusable.elapsed_ms() >= SETTINGS_GRACE_MS,
            rate_demand: self.rate_demand,
            uptime_ms: self.first_tick.map_or(0, |first| now.0.saturating_sub(first.at.0)),
            is_standing_in: self.is_standing_in,
            hint_problems: self.hint_problems.values().cloned().collect(),
            handover_ages_ms: self.leadership.handover_ages_ms(now),
            ..self.paths.report()
        }
    }
}

#[cfg(test)]
mod tests;
