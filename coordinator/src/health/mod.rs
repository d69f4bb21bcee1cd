//! Fail-over for partial faults: a node is judged by its results, not by its heartbeats.
//!
//! Invariant: if a majority can talk, some node can read a printer, and some voter can reach the Web Admin, that printer's
//! readings arrive. Otherwise an alert says what is stuck.
//!
//! Nodes probe each other with full packets, and each probe carries both nodes' reports. [`NodeHealth`] holds what one node
//! learns from them. The remedies, mildest first:
//!
//! - `paths` relays a connection through a third member.
//! - `members` makes the leader fetch a node's results, move its units, and choose other voters.
//! - `leadership` hands over to a better node, or resigns.
//! - `overdue` words the alert.
//!
//! `damping` has the timers that keep these moves from repeating. `rate` gives the packet rate to nodes with work, and
//! `weak_points` finds the single failures that would stop the site. `links` lists the probe results for the consoles.
//! `steady` makes probes and heartbeats rare while nothing is wrong, and `outage` covers the time without a leader.
//! All times are monotonic unless they say otherwise.

mod damping;
mod leadership;
mod links;
mod members;
mod outage;
pub mod overdue;
mod paths;
pub mod rate;
mod steady;
pub mod weak_points;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta};

use damping::Stopwatch;
pub use leadership::{HandoverPlan, HandoverReason, MAX_HANDOVER_PAUSE_MS, RouteVerdict};
pub use members::{describe_stall, trouble_of};
pub use outage::NO_LEADER_ALERT_AFTER_MS;
pub use paths::{PathChange, PeerPaths, ProbeRoute, probe_timeout_ms};
pub use steady::HeartbeatContent;

/// A report counts for two of the leader's probes and a timeout, and for as long as the cluster stays steady.
const REPORT_TTL_MS: u64 = 7_000;

/// A missing cluster key makes the settings unusable for a moment, until it is fetched.
const SETTINGS_GRACE_MS: u64 = 5_000;

/// The cluster as one node sees it now.
#[derive(Clone, Debug, Default)]
pub struct HealthView {
    /// This node.
    pub me: NodeId,
    /// The leader, if there is a quorum.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Whether this node holds the claim.
    pub has_claim: bool,
    /// Raft's voters.
    pub voters: BTreeSet<NodeId>,
    /// The members table.
    pub members: Vec<Member>,
    /// The meta row.
    pub meta: Meta,
    /// On the leader: the peers that answered a heartbeat just now, and how many entries each lacks.
    pub lags: BTreeMap<NodeId, u64>,
    /// The heartbeat interval.
    pub beat_ms: u64,
    /// The time that slow disks add to a commit.
    pub commit_delay_ms: u64,
    /// The number of the oldest observation in this node's spool.
    pub spool_head: Option<u64>,
    /// Whether this node fails to read the settings in force.
    pub has_unusable_settings: bool,
}

impl HealthView {
    fn live_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.meta.heard.iter().map(|heard| NodeId(heard.node))
    }
}

/// The latest report of each member, this node included, and when it came.
#[derive(Clone, Debug, Default)]
struct Reports(BTreeMap<NodeId, KnownReport>);

#[derive(Clone, Debug)]
struct KnownReport {
    report: HealthReport,
    at: Millis,
    /// When it was last known to hold.
    confirmed_at: Millis,
}

impl Reports {
    fn latest(&self, node: NodeId) -> Option<&HealthReport> {
        self.0.get(&node).map(|known| &known.report)
    }

    fn fresh(&self, node: NodeId, now: Millis) -> Option<&HealthReport> {
        let known = self.0.get(&node)?;
        (now.0.saturating_sub(known.confirmed_at.0) < REPORT_TTL_MS).then_some(&known.report)
    }

    /// Whether `from` says that it reaches `to` neither directly nor through a relay.
    fn lacks_path(&self, from: NodeId, to: NodeId, now: Millis) -> bool {
        self.fresh(from, now).is_some_and(|it| it.unreachable.contains(&to.0) && !it.relayed.contains(&to.0))
    }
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
    /// The time of the first tick, and the claim's renewal then.
    start: Option<(Millis, u64)>,
    commit_delay_ms: u64,
    /// The members that have announced their stop, and are not back.
    stopped: BTreeSet<NodeId>,
    /// Why sources of hints do not work on this node, by the task that runs them.
    hint_problems: BTreeMap<&'static str, String>,
    settings_unusable: Stopwatch,
    rate_demand: u32,
    /// The demand has changed so much that the leader should learn of it at once.
    is_report_urgent: bool,
}

impl NodeHealth {
    /// Advances all timers, and returns the probes to send. Call it several times a second.
    pub fn tick(&mut self, view: &HealthView, now: Millis) -> Vec<ProbeRoute> {
        self.results_waiting.track(view.spool_head, now);
        self.settings_unusable.run_while(view.has_unusable_settings, now);
        self.commit_delay_ms = view.commit_delay_ms;
        self.follow_claim(view, now);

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

    fn follow_claim(&mut self, view: &HealthView, now: Millis) {
        let renewed_ms = view.meta.claim_renewed_at_ms;
        let (_, first_renewed_ms) = *self.start.get_or_insert((now, renewed_ms));
        self.has_seen_renewal |= renewed_ms != first_renewed_ms;
        self.has_leader = view.leader.is_some();

        let renewal = Some(renewed_ms).filter(|_| !self.is_steady());
        self.without_leader.track(renewal, now);
        self.claim_unchanged.track(renewal.filter(|_| self.has_leader), now);
    }

    /// A node whose report would change ends the steady state first, so the reports of the nodes that work still hold.
    fn confirm_reports(&mut self, view: &HealthView, now: Millis) {
        for node in view.live_nodes().filter(|node| self.paths.works(*node)) {
            if let Some(known) = self.reports.0.get_mut(&node) {
                known.confirmed_at = now;
            }
        }
    }

    /// Records the result of a probe, after its report.
    pub fn handle_probe(&mut self, route: ProbeRoute, is_answered: bool, now: Millis) -> PathChange {
        let known = self.reports.0.get(&route.peer);
        let uptime = known.filter(|known| known.report.uptime_ms > 0).map(|known| {
            let started = Millis(known.at.0.saturating_sub(known.report.uptime_ms));
            started..=known.at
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
        self.reports.0.insert(from, KnownReport { report, at: now, confirmed_at: now });
    }

    /// Sets this node's demand, from [`rate::DemandMeter`].
    pub fn set_rate_demand(&mut self, demand: u32) {
        self.is_report_urgent |= (demand == rate::WHOLE_RATE) != (self.rate_demand == rate::WHOLE_RATE);
        self.rate_demand = demand;
    }

    /// Sets or clears the reason why a source of hints does not work on this node. Returns whether that is a change.
    pub fn set_hint_problem(&mut self, source: &'static str, problem: Option<String>) -> bool {
        let before = match &problem {
            Some(problem) => self.hint_problems.insert(source, problem.clone()),
            None => self.hint_problems.remove(source),
        };
        before != problem
    }

    /// The problems with hints that the members have reported last.
    pub fn hint_problems(&self) -> Vec<(NodeId, String)> {
        let problems = self
            .reports
            .0
            .iter()
            .flat_map(|(node, known)| known.report.hint_problems.iter().map(|it| (*node, it.clone())));
        problems.collect()
    }

    /// What this node tells its peers.
    pub fn own_report(&self, now: Millis) -> HealthReport {
        HealthReport {
            results_waiting_ms: self.results_waiting.elapsed_ms(),
            has_unusable_settings: self.settings_unusable.elapsed_ms() >= SETTINGS_GRACE_MS,
            rate_demand: self.rate_demand,
            uptime_ms: self.start.map_or(0, |(at, _)| now.0.saturating_sub(at.0)),
            is_standing_in: self.is_standing_in,
            hint_problems: self.hint_problems.values().cloned().collect(),
            handover_ages_ms: self.leadership.handover_ages_ms(now),
            ..self.paths.report()
        }
    }
}

#[cfg(test)]
mod tests;
