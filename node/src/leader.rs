//! The leader's periodic duties besides replication: its claim, the unit plan, membership, the cluster
//! version, updates and key rotation.
//!
//! Invariant: Raft's role alone never proves leadership. The leader plans, and holds the upstream link, only
//! under a claim that was committed in its current term and is renewed by further commits. The claim's
//! deadline counts from when the renewal was sent. The Web Admin also checks epochs, because the monotonic
//! clock of a suspended host stands still.
//!
//! Each renewal lists the nodes that the leader hears and the state of the upstream link. So `status` on any
//! node shows both a second later without a request, and the nodes know which of them share a zone's rate
//! limit.
//!
//! `cluster::health` decides when the leadership moves.

mod exposure;
mod stale_reach;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quire_coordinator::health::overdue::WorkWatch;
use quire_coordinator::network;
use quire_coordinator::planner::{self, NodeView, PlanChange, PlanView};
use quire_coordinator::raft::claim::ClaimLease as ClaimCore;
use quire_coordinator::raft::liveness::Liveness;
use quire_coordinator::raft::membership::{
    self, MAX_CAUGHT_UP_LAG, MemberView, MembershipChange, MembershipView,
};
use quire_coordinator::raft::timing::NodeLatency;
use quire_coordinator::raft::upgrade;
use quire_coordinator::store::rows;
use quire_coordinator::update::{may_roll_back, row as update_row};
use quire_proto::id::{Epoch, Millis, NodeId, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Claim, ForgetReaches, Heard, Link, Member, Upgrade};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::cluster::{Cluster, ProposeError, RaftRole};

/// How often the leader looks at its duties; a dead node is noticed at most this much later.
const TICK: Duration = Duration::from_millis(200);

/// Rows in one plan entry: about 100 KB, so that one entry holds up no heartbeat.
const MAX_PLAN_ROWS: usize = 500;

/// Interval at which lazy balancing replans although nothing has changed.
const REPLAN_INTERVAL_MS: u64 = 5_000;

/// How long one of the leader's own commits may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a change of membership: with a renewal every second, short enough for the lease
/// of three.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader's duties on one node; idle while another leads.
pub(crate) struct Leader {
    cluster: Cluster,
    claim: ClaimCore,
    held: watch::Sender<Option<Epoch>>,
    link: watch::Receiver<Link>,
    /// What the plan in force was made of; `None`: it is looked at again.
    planned: Option<PlanInputs>,
    /// Since when this node leads, and in which term.
    leading: Option<(u64, Instant)>,
    liveness: Liveness,
    work: WorkWatch,
    exposure: exposure::ExposureWatch,
}

/// What a plan depends on; while it stays the same there is nothing to plan.
#[derive(Clone, PartialEq)]
struct PlanInputs {
    settings_index: u64,
    plan_epoch: u64,
    /// Without `behind`, which changes often and matters only for lazy moves.
    members: Vec<NodeView>,
    /// See [`Cluster::reach_version`].
    ways: u64,
    /// Of routers and found segments.
    explored_index: u64,
    /// Lazy balancing depends on time too.
    turn: u64,
    /// The node that tries a release, and the unit that it needs for that.
    trial: Option<(NodeId, UnitId)>,
}

impl Leader {
    /// Duties of the node behind `cluster`; tells through `held` of its claim, by which the upstream
    /// link lives, and all nodes of `link`.
    pub(crate) fn new(
        cluster: Cluster,
        held: watch::Sender<Option<Epoch>>,
        link: watch::Receiver<Link>,
    ) -> Self {
        let (claim, seen) = (ClaimCore::new(), Liveness::default());
        Leader {
            cluster,
            claim,
            held,
            link,
            planned: None,
            leading: None,
            liveness: seen,
            work: WorkWatch::default(),
            exposure: exposure::ExposureWatch::default(),
        }
    }

    /// Works until told to stop.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut standing = self.cluster.watch_status();
        let mut seen = standing.borrow().clone();
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = tick.tick() => {}
                turned = seen.wait_for_change(&mut standing) => turned.context("follow the cluster's standing")?,
            }
            seen.clone_from(&standing.borrow_and_update());
            let leads = (seen.role == RaftRole::Leader && seen.quorum).then_some(seen.term);
            self.claim.handle_leadership(leads, clock::monotonic_millis());
            if self.leading.map(|(term, _)| term) != leads {
                self.leading = leads.map(|term| (term, clock::monotonic()));
                self.work = WorkWatch::default();
            }
            // A claim that has run out is given up before anything here waits for a commit.
            self.publish_claim();
            self.renew_claim().await?;
            match self.publish_claim() {
                Some(epoch) => self.run_duties(epoch).await?,
                None => self.planned = None,
            }
        }
        self.held.send_replace(None);
        Ok(())
    }

    /// Publishes the epoch of the claim in force, if any; the upstream link runs only under one.
    fn publish_claim(&self) -> Option<Epoch> {
        let held = self.claim.held(clock::monotonic_millis());
        self.held.send_if_modified(|before| std::mem::replace(before, held) != held);
        held
    }

    async fn renew_claim(&mut self) -> anyhow::Result<()> {
        let Some(proposal) = self.claim.poll(clock::monotonic_millis()) else { return Ok(()) };
        let members = rows::members(&self.cluster.view())?;
        let (wrong_clocks, clock_off_ms) = self.cluster.timing().wrong_clocks(self.cluster.me().id);
        let mut command = Claim {
            node: self.cluster.me().id.0,
            renews: proposal.renews,
            heard: self.heard_members(&members, &wrong_clocks),
            link: Some(Link { clock_off_ms, ..self.link.borrow().clone() }),
            overdue: None,
            ..Claim::default()
        };
        let meta = rows::meta(&self.cluster.view())?;
        self.work.amend_claim(
            &mut command,
            &self.cluster.health(),
            &members,
            &meta,
            clock::monotonic_millis(),
        );
        match self.cluster.propose_as_leader(Kind::Claim(command), COMMIT_TIMEOUT).await {
            Ok(outcome) => {
                if let Some(Answer::Epoch(epoch)) = outcome.result {
                    self.claim.handle_committed(proposal, Epoch(epoch));
                }
            }
            Err(ProposeError::Rejected(why)) => {
                tracing::info!(%why, "claim refused");
                self.claim.handle_refused(proposal, clock::monotonic_millis());
            }
            Err(error) => {
                tracing::debug!(%error, "claim not committed");
                self.claim.handle_failed(proposal, clock::monotonic_millis());
            }
        }
        Ok(())
    }

    async fn run_duties(&mut self, epoch: Epoch) -> anyhow::Result<()> {
        let members = rows::members(&self.cluster.view())?;
        self.update_liveness(&members);
        // The plan first: a lost node's units are looked after before its vote is.
        self.plan(epoch, &members).await?;
        self.reconcile_membership(&members).await;
        self.advance_update(&members).await?;
        self.upgrade(&members).await?;
        self.cluster.advance_rotation(epoch, &self.alive(&members)).await?;
        self.exposure.poll(&self.cluster, epoch);
        self.watch_work()
    }

    /// Every member knows a later cluster version: the cluster goes there.
    async fn upgrade(&self, members: &[Member]) -> anyhow::Result<()> {
        let Some(version) = upgrade::next_version(&rows::meta(&self.cluster.view())?, members) else {
            return Ok(());
        };
        if may_roll_back(&update_row(&self.cluster.view())?) {
            return Ok(());
        }
        match self.cluster.propose_as_leader(Kind::Upgrade(Upgrade { version }), COMMIT_TIMEOUT).await {
            Ok(_) => tracing::info!(version, "every node knows this cluster version: it is in force"),
            Err(error) => {
                tracing::info!(%error, version, "cluster version not raised; the next look tries again")
            }
        }
        Ok(())
    }

    fn watch_work(&mut self) -> anyhow::Result<()> {
        let settings = self.cluster.settings().ok().flatten().unwrap_or_default();
        self.work.scan(&self.cluster.view(), &settings, clock::monotonic_millis())?;
        if self.work.has_demand_changed(&self.cluster.health()) {
            self.claim.renew_early();
        }
        Ok(())
    }

    /// Records which members are alive, and since when.
    fn update_liveness(&mut self, members: &[Member]) {
        let (alive, term) = (self.alive(members), self.leading.map_or(0, |(term, _)| term));
        let lives = members.iter().map(|member| NodeId(member.id)).map(|id| (id, alive.contains(&id)));
        self.liveness.observe(lives, (term, clock::monotonic_millis()), clock::now());
    }

    /// Who is not known to be gone and acknowledged lately, this node included. A new leader gives those
    /// it has not heard yet the time in which they would have been, if the one before it heard them.
    fn alive(&self, members: &[Member]) -> BTreeSet<NodeId> {
        let (heard, gone) = (self.cluster.contact_ages(), self.cluster.down_nodes());
        let led = self.leading.map_or(Duration::ZERO, |(_, since)| clock::monotonic() - since);
        let meta = rows::meta(&self.cluster.view()).unwrap_or_default();
        let lives = |id: &NodeId| {
            let silent = heard.get(id).copied();
            let back = |gone: &Duration| silent.is_some_and(|silent| silent < *gone);
            silent.unwrap_or(membership::initial_silence(&meta, *id, led))
                < self.cluster.timing().dead_after(*id)
                && gone.get(id).is_none_or(back)
        };
        let me = self.cluster.me().id;
        members.iter().map(|member| NodeId(member.id)).filter(|id| *id == me || lives(id)).collect()
    }

    fn heard_members(&self, members: &[Member], wrong_clocks: &BTreeMap<NodeId, i64>) -> Vec<Heard> {
        let (lags, acked) = (self.cluster.lag(), self.cluster.acked());
        let of = |numbers: &BTreeMap<NodeId, u64>, id| numbers.get(&id).copied().unwrap_or(0);
        let alive = self.alive(members).into_iter();
        let heard = alive.map(|id| {
            let NodeLatency { fsync_us, rtt_us } =
                self.cluster.timing().measurements_of(id, self.cluster.me().id);
            let clock_off_ms = wrong_clocks.get(&id).copied().unwrap_or(0);
            Heard {
                node: id.0,
                lag: of(&lags, id),
                acked: of(&acked, id),
                fsync_us,
                rtt_us,
                clock_off_ms,
                ..Heard::default()
            }
        });
        heard.collect()
    }

    fn liveness_of(&self, member: &Member) -> (bool, Millis) {
        self.liveness.status(NodeId(member.id))
    }

    /// Who lacks little of the log, this node included.
    fn caught_up(&self) -> BTreeSet<NodeId> {
        let near = self.cluster.lag().into_iter().filter(|(_, lag)| *lag <= MAX_CAUGHT_UP_LAG);
        near.map(|(id, _)| id).chain([self.cluster.me().id]).collect()
    }

    async fn reconcile_membership(&self, members: &[Member]) {
        let standing = self.cluster.watch_status().borrow().clone();
        let caught_up = self.caught_up();
        let row = |member: &Member| {
            MemberView::of(member, self.liveness_of(member), caught_up.contains(&NodeId(member.id)))
        };
        let mut view = MembershipView {
            leader: self.cluster.me().id,
            members: members.iter().map(row).collect(),
            voters: standing.voters,
            learners: standing.learners,
            changing: standing.changing,
            joint_target: standing.joint_target,
            now: clock::now(),
            ..MembershipView::default()
        };
        self.cluster.health().amend_membership(&mut view, clock::monotonic_millis());
        let Some(change) = membership::next_change(&view) else { return };
        if !self.cluster.timing().prepare_for_voters(change.added_voters(&view)) {
            return;
        }
        tracing::info!(?change, "membership");
        let changing = async {
            match change {
                MembershipChange::AddLearner(id) => match members.iter().find(|member| member.id == id.0) {
                    Some(member) => self.cluster.add_learner(member).await,
                    None => Ok(()),
                },
                MembershipChange::SetVoters(voters) => self.cluster.change_voters(voters).await,
                MembershipChange::RemoveLearner(id) => self.cluster.remove(id).await,
            }
        };
        // Raft goes on with a change that nobody waits for; waiting longer would cost the claim.
        match tokio::time::timeout(MEMBERSHIP_TIMEOUT, changing).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%error, "membership not changed; the next look tries again"),
            Err(_) => tracing::info!("membership is still changing"),
        }
    }

    async fn plan(&mut self, claim: Epoch, members: &[Member]) -> anyhow::Result<()> {
        // Before the view, so that what comes between is looked at next time.
        let (now, ways) = (clock::now(), self.cluster.reach_version());
        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        let inputs = PlanInputs {
            settings_index: meta.settings_index,
            plan_epoch: meta.plan_epoch,
            members: self
                .node_views(members)
                .into_iter()
                .map(|node| NodeView { behind: false, ..node })
                .collect(),
            ways,
            explored_index: meta.explored_index,
            turn: now.0 / REPLAN_INTERVAL_MS,
            trial: update_row(&tables)?
                .turn
                .and_then(|turn| Some((NodeId(turn.node), turn.unit.parse().ok()?))),
        };
        if self.planned.as_ref() == Some(&inputs) {
            return Ok(());
        }
        let settings = match self.cluster.settings() {
            Ok(Some(settings)) => settings,
            Ok(None) => return Ok(()),
            Err(error) if error.is_transient() => return Ok(()),
            Err(error) => {
                // A later version applied them: the plan stays as it is, and this node goes on.
                let before = self.planned.replace(inputs).map(|before| before.settings_index);
                if before != Some(meta.settings_index) {
                    tracing::error!(%error, "the settings cannot be read: the plan stays");
                }
                return Ok(());
            }
        };
        let view = PlanView::read(&tables, &settings, self.node_views(members), now)?;
        let mut changes = planner::plan(&view);
        if let Some((node, unit)) = &inputs.trial {
            view.grant_for_trial(&mut changes, *node, unit);
        }
        if view.wanted.len() >= network::MAX_UNITS && !changes.is_empty() {
            tracing::warn!(
                units = view.wanted.len(),
                "the largest segments are searched in part: they are too large"
            );
        }
        let unwanted = stale_reach::stale_segments(
            &rows::reaches(&tables)?,
            &settings,
            &rows::segments(&tables)?,
            &view.wanted,
        );
        drop(tables);
        self.forget_reaches(claim, unwanted).await;
        // What was not committed is planned again at the next tick, not at the next change.
        self.planned = match self.commit(claim, changes).await? {
            true => {
                let plan_epoch = rows::meta(&self.cluster.view())?.plan_epoch;
                Some(PlanInputs { plan_epoch, ..inputs })
            }
            false => None,
        };
        Ok(())
    }

    fn node_views(&self, members: &[Member]) -> Vec<NodeView> {
        let caught_up = self.caught_up();
        let view = |member: &Member| {
            let (alive, since) = self.liveness_of(member);
            let stalled = self.cluster.health().is_held_down(NodeId(member.id), clock::monotonic_millis());
            NodeView {
                stalled,
                behind: !caught_up.contains(&NodeId(member.id)),
                ..NodeView::of(member, alive, since)
            }
        };
        members.iter().map(view).collect()
    }

    /// Deletes the reachability rows of unused segments. After a failure, the next planning run tries again.
    async fn forget_reaches(&self, claim: Epoch, mut segments: Vec<String>) {
        segments.truncate(MAX_PLAN_ROWS);
        if segments.is_empty() {
            return;
        }
        let forget = Kind::ForgetReaches(ForgetReaches { claim: claim.0, segments });
        if let Err(error) = self.cluster.propose_as_leader(forget, COMMIT_TIMEOUT).await {
            tracing::debug!(%error, "old ways not forgotten yet");
        }
    }

    /// True when all of it was committed.
    async fn commit(&mut self, claim: Epoch, changes: Vec<PlanChange>) -> anyhow::Result<bool> {
        for some in changes.chunks(MAX_PLAN_ROWS) {
            // A large plan takes many entries, and the claim must outlive them.
            self.renew_claim().await?;
            let plan = planner::to_command(claim, some);
            tracing::info!(grants = plan.grants.len(), drops = plan.drop_units.len(), "plan");
            if let Err(error) = self.cluster.propose_as_leader(Kind::Plan(plan), COMMIT_TIMEOUT).await {
                tracing::info!(%error, "plan not committed; the next look makes a new one");
                return Ok(false);
            }
        }
        Ok(true)
    }
}
