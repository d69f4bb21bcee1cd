//! Simulated leader task; mirrors the node's `leader`.
//!
//! It renews the claim, commits the plan, changes the membership and watches the work. The
//! coordinator's own code makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{ChangeMembers, ServerState};
use quire_coordinator::health::overdue::WorkWatch;
use quire_coordinator::planner::{self, NodeView, PlanChange, PlanView};
use quire_coordinator::raft::claim::ClaimLease as ClaimCore;
use quire_coordinator::raft::liveness::Liveness;
use quire_coordinator::raft::membership::{
    self, MAX_CAUGHT_UP_LAG, MemberView, MembershipChange, MembershipView,
};
use quire_coordinator::store::rows;
use quire_proto::id::{Epoch, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Claim, Heard, Member, Meta, ReachRow};

use super::propose::SimProposeError;
use super::timing::silence_timeout;
use super::{SimNode, members, peer_of};
use crate::runtime::{lock, monotonic, monotonic_ms, sleep_ms, timeout, wall_clock_ms};

const TICK_MS: u64 = 200;
const PLAN_ROWS: usize = 500;
const REPLAN_INTERVAL_MS: u64 = 5_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// Raft's view of this process and its peers; mirrors the node's `cluster::raft::status`.
#[derive(Clone, Debug)]
pub struct SimRaftStatus {
    /// Leads, as far as it knows.
    pub leads: bool,
    /// Raft's term.
    pub term: u64,
    /// A majority acknowledged it lately, or the leader spoke lately.
    pub quorum: bool,
    /// Who votes.
    pub voters: BTreeSet<u64>,
    /// Who does not.
    pub learners: BTreeSet<u64>,
    /// A change is under way.
    pub changing: bool,
    /// The voters that a change leads to of which the first half alone is committed.
    pub halfway: Option<BTreeSet<u64>>,
}

impl SimNode {
    /// This process's role, term, quorum and membership.
    #[must_use]
    pub fn raft_status(&self) -> SimRaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let leads = metrics.state == ServerState::Leader;
        let alone = voters.len() == 1 && voters.contains(&self.setup.me);
        let acknowledged = metrics.last_quorum_acked.as_ref().is_some_and(|at| at.ago() < silence_timeout());
        let heard = self
            .last_leader_contact()
            .is_some_and(|(at, _)| monotonic().saturating_sub(at) < silence_timeout());
        let quorum = match metrics.state {
            ServerState::Leader => alone || acknowledged,
            ServerState::Follower | ServerState::Learner => metrics.current_leader.is_some() && heard,
            ServerState::Candidate | ServerState::Shutdown => false,
        };
        let joint = membership.get_joint_config();
        let agreed = metrics.membership_config == metrics.committed_membership_config;
        let changing = joint.len() > 1 || !agreed;
        let halfway = joint.last().filter(|_| joint.len() > 1 && agreed).cloned();
        let learners = membership.non_write_voter_ids().collect();
        SimRaftStatus { leads, term: metrics.current_term, quorum, voters, learners, changing, halfway }
    }

    pub(super) fn settled_voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .committed_membership_config
            .membership()
            .get_joint_config()
            .iter()
            .take(1)
            .flatten()
            .copied()
            .map(NodeId)
            .collect()
    }

    pub(super) fn heard_ago(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(beats) = &metrics.heartbeat else { return BTreeMap::new() };
        let spoke = self.last_leader_contact();
        let peers = beats.iter().filter(|(id, _)| **id != self.setup.me);
        peers
            .filter_map(|(id, at)| {
                let acknowledged = at.as_ref().map(|at| at.ago());
                let spoke = spoke.filter(|(_, by)| by == id).map(|(at, _)| monotonic().saturating_sub(at));
                Some((*id, acknowledged.into_iter().chain(spoke).min()?))
            })
            .collect()
    }

    /// The last committed entry that each node acknowledged, this one included.
    #[must_use]
    pub fn acked(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };
        let committed = metrics.last_applied.map_or(0, |id| id.index);
        replication.iter().map(|(id, at)| (*id, at.map_or(0, |id| id.index).min(committed))).collect()
    }

    pub(super) fn lag(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return BTreeMap::new() };
        let last = metrics.last_log_index.unwrap_or(0);
        let peers = replication.iter().filter(|(id, _)| **id != self.setup.me);
        peers.map(|(id, at)| (*id, last.saturating_sub(at.map_or(0, |id| id.index)))).collect()
    }

    /// Its meta row.
    pub fn meta(&self) -> Meta {
        self.setup.disk.inspect(|image| rows::meta(&image.tables)).unwrap_or_default()
    }
}

#[derive(Clone, PartialEq)]
struct PlanInputs {
    settings_index: u64,
    plan_epoch: u64,
    members: Vec<(u64, bool, bool, bool)>,
    reaches: Vec<ReachRow>,
    turn: u64,
}

struct Leader {
    node: Arc<SimNode>,
    claim: ClaimCore,
    planned: Option<PlanInputs>,
    leading: Option<(u64, Duration)>,
    seen: Liveness,
    work: WorkWatch,
}

fn now() -> Millis {
    Millis(wall_clock_ms())
}

/// Does the leader's duties while this process leads.
pub async fn lead(node: Arc<SimNode>) {
    let (claim, seen) = (ClaimCore::new(), Liveness::default());
    let mut leader = Leader { node, claim, planned: None, leading: None, seen, work: WorkWatch::default() };
    loop {
        sleep_ms(TICK_MS).await;
        let standing = leader.node.raft_status();
        let leads = (standing.leads && standing.quorum).then_some(standing.term);
        leader.claim.handle_leadership(leads, monotonic_ms());
        if leader.leading.map(|(term, _)| term) != leads {
            leader.leading = leads.map(|term| (term, monotonic()));
            leader.work = WorkWatch::default();
        }
        leader.publish_claim();
        leader.renew_claim().await;
        match leader.publish_claim() {
            Some(epoch) => leader.duties(epoch).await,
            None => leader.planned = None,
        }
    }
}

impl Leader {
    fn publish_claim(&self) -> Option<Epoch> {
        let held = self.claim.held(monotonic_ms());
        self.node.held.send_if_modified(|before| std::mem::replace(before, held) != held);
        held
    }

    async fn renew_claim(&mut self) {
        let Some(proposal) = self.claim.poll(monotonic_ms()) else { return };
        let members = members(&self.node.setup.disk);
        let (lags, acked) = (self.node.lag(), self.node.acked());
        let of = |numbers: &BTreeMap<u64, u64>, id: u64| numbers.get(&id).copied().unwrap_or(0);
        let wrong_clocks = self.node.timing.wrong_clocks(self.node.setup.me);
        let heard = self.alive(&members).into_iter().map(|id| {
            let clock_off_ms = wrong_clocks.get(&NodeId(id)).copied().unwrap_or(0);
            Heard { node: id, lag: of(&lags, id), acked: of(&acked, id), clock_off_ms, ..Heard::default() }
        });
        let heard = heard.collect();
        let link = Some(self.node.link.borrow().clone());
        let mut command =
            Claim { node: self.node.setup.me, renews: proposal.renews, heard, link, ..Claim::default() };
        self.work.amend_claim(
            &mut command,
            &lock(&self.node.health),
            &members,
            &self.node.meta(),
            monotonic_ms(),
        );
        match self.node.propose_local("", Kind::Claim(command), PROPOSE_TIMEOUT).await {
            Ok(outcome) => {
                if let Some(Answer::Epoch(epoch)) = outcome.result {
                    self.claim.handle_committed(proposal, Epoch(epoch));
                }
            }
            Err(SimProposeError::Rejected(_)) => self.claim.handle_refused(proposal, monotonic_ms()),
            Err(SimProposeError::NoQuorum | SimProposeError::Unknown) => {
                self.claim.handle_failed(proposal, monotonic_ms())
            }
        }
    }

    async fn duties(&mut self, epoch: Epoch) {
        let members = members(&self.node.setup.disk);
        self.update_liveness(&members);
        self.plan(epoch, &members).await;
        self.reconcile_membership(&members).await;
        self.watch_work();
    }

    fn alive(&self, members: &[Member]) -> BTreeSet<u64> {
        let (heard, gone) = (self.node.heard_ago(), self.node.gone.borrow().clone());
        let led = self.leading.map_or(Duration::ZERO, |(_, since)| monotonic().saturating_sub(since));
        let meta = self.node.meta();
        let lives = |id: &u64| {
            let silent = heard.get(id).copied();
            let back =
                |since: &Duration| silent.is_some_and(|silent| silent < monotonic().saturating_sub(*since));
            silent.unwrap_or(membership::initial_silence(&meta, NodeId(*id), led))
                < self.node.timing.absence_timeout(*id)
                && gone.get(id).is_none_or(back)
        };
        let me = self.node.setup.me;
        members.iter().map(|member| member.id).filter(|id| *id == me || lives(id)).collect()
    }

    fn update_liveness(&mut self, members: &[Member]) {
        let (alive, term) = (self.alive(members), self.leading.map_or(0, |(term, _)| term));
        let lives = members.iter().map(|member| (NodeId(member.id), alive.contains(&member.id)));
        self.seen.observe(lives, (term, monotonic_ms()), now());
    }

    fn seen(&self, member: &Member) -> (bool, Millis) {
        self.seen.status(NodeId(member.id))
    }

    async fn plan(&mut self, claim: Epoch, members: &[Member]) {
        let now = now();
        let meta = self.node.meta();
        let reaches = self.node.setup.disk.inspect(|image| rows::reaches(&image.tables)).unwrap_or_default();
        let inputs = PlanInputs {
            settings_index: meta.settings_index,
            plan_epoch: meta.plan_epoch,
            members: members.iter().map(|m| (m.id, m.draining, self.seen(m).0, self.is_stalled(m))).collect(),
            reaches: reaches.clone(),
            turn: now.0 / REPLAN_INTERVAL_MS,
        };
        if self.planned.as_ref() == Some(&inputs) || meta.settings_index == 0 {
            return;
        }
        let (_, settings) = self.node.settings();
        let nodes = members.iter().map(|member| self.node_view(member)).collect();
        let read = |nodes| {
            self.node.setup.disk.inspect(|image| PlanView::read(&image.tables, &settings, nodes, now))
        };
        let Ok(view) = read(nodes) else { return };
        let changes = planner::plan(&view);
        let whole = self.commit(claim, &changes).await;
        self.planned = whole.then(|| PlanInputs { plan_epoch: self.node.meta().plan_epoch, ..inputs });
    }

    fn node_view(&self, member: &Member) -> NodeView {
        let (alive, since) = self.seen(member);
        NodeView {
            stalled: self.is_stalled(member),
            behind: !self.is_caught_up(member),
            ..NodeView::of(member, alive, since)
        }
    }

    fn is_stalled(&self, member: &Member) -> bool {
        lock(&self.node.health).is_held_down(NodeId(member.id), monotonic_ms())
    }

    fn is_caught_up(&self, member: &Member) -> bool {
        member.id == self.node.setup.me
            || self.node.lag().get(&member.id).is_some_and(|lag| *lag <= MAX_CAUGHT_UP_LAG)
    }

    async fn commit(&mut self, claim: Epoch, changes: &[PlanChange]) -> bool {
        for some in changes.chunks(PLAN_ROWS) {
            self.renew_claim().await;
            let plan = planner::to_command(claim, some);
            if self.node.propose_local("", Kind::Plan(plan), PROPOSE_TIMEOUT).await.is_err() {
                return false;
            }
        }
        true
    }

    async fn reconcile_membership(&self, members: &[Member]) {
        let (standing, me) = (self.node.raft_status(), self.node.setup.me);
        let row = |member: &Member| MemberView::of(member, self.seen(member), self.is_caught_up(member));
        let mut view = MembershipView {
            leader: NodeId(me),
            members: members.iter().map(row).collect(),
            voters: standing.voters.iter().map(|id| NodeId(*id)).collect(),
            learners: standing.learners.iter().map(|id| NodeId(*id)).collect(),
            changing: standing.changing,
            joint_target: standing.halfway.map(|voters| voters.into_iter().map(NodeId).collect()),
            now: now(),
            ..MembershipView::default()
        };
        lock(&self.node.health).amend_membership(&mut view, monotonic_ms());
        let Some(change) = membership::next_change(&view) else { return };
        if !self.node.timing.prepare_for_voters(change.added_voters(&view)) {
            return;
        }
        self.node.checks.count("changes of membership");
        self.node.checks.log(|| format!("node {me} changes the membership: {change:?}"));
        let raft = &self.node.raft;
        let changing = async {
            match change {
                MembershipChange::AddLearner(id) => {
                    let member = members.iter().find(|member| member.id == id.0).and_then(peer_of);
                    match member {
                        Some(peer) => raft.add_learner(id.0, peer, false).await.is_ok(),
                        None => false,
                    }
                }
                MembershipChange::SetVoters(voters) => {
                    let voters: BTreeSet<u64> = voters.into_iter().map(|id| id.0).collect();
                    raft.change_membership(voters, true).await.is_ok()
                }
                MembershipChange::RemoveLearner(id) => {
                    let gone = ChangeMembers::RemoveNodes(BTreeSet::from([id.0]));
                    raft.change_membership(gone, false).await.is_ok()
                }
            }
        };
        let _ = timeout(MEMBERSHIP_TIMEOUT, changing).await;
    }

    fn watch_work(&mut self) {
        let (_, settings) = self.node.settings();
        let _ =
            self.node.setup.disk.inspect(|image| self.work.scan(&image.tables, &settings, monotonic_ms()));
        if self.work.has_demand_changed(&lock(&self.node.health)) {
            self.claim.renew_early();
        }
    }
}
