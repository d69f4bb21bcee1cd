//! The leader's loop, and its duties for membership and the cluster version. The simulation runs it too, with its own I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use quire_cluster::{ChangeFeed, HealthHost, ProposeError, RaftStatus, SettingsError, host_timeout};
use quire_coordinator::health::overdue::WorkWatch;
use quire_coordinator::raft::catch_up::{Backlog, CatchUp, ReplicaProgress};
use quire_coordinator::raft::claim::ClaimLease;
use quire_coordinator::raft::liveness::Liveness;
use quire_coordinator::raft::membership::{
    self, MAX_CAUGHT_UP_LAG, MemberView, MembershipChange, MembershipView,
};
use quire_coordinator::raft::timing::NodeLatency;
use quire_coordinator::raft::{admission, upgrade};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_coordinator::update::{may_roll_back, row as update_row};
use quire_proto::id::{Epoch, Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::{Link, Member, Meta, Outcome, RemoveOffline, Upgrade};
use tokio::sync::watch;

use super::plan::LastPlan;

/// How often the leader runs its duties. A dead node is noticed at most this much later.
const TICK_MS: u64 = 200;

/// Timeout for a membership change. It is short enough for the claim, which is renewed every second and expires after
/// three.
const MEMBERSHIP_TIMEOUT_MS: u64 = 1_000;

/// What Raft and the liveness streams know of one member.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberContact {
    /// The time since the member last answered. `None` if it has never answered this leader.
    pub silent_for: Option<Duration>,
    /// How long its process has been known to be down.
    pub down_for: Option<Duration>,
    /// The silence after which it counts as dead.
    pub dead_after: Duration,
    /// The number of log entries that it lacks. `None` for the leader, and before Raft sends it any.
    pub lag: Option<u64>,
    /// The last committed entry that it acknowledged.
    pub acked: u64,
    /// The latencies of its disk and its network link.
    pub latency: NodeLatency,
    /// How far its clock is ahead of the others. 0 if the difference is too small to matter.
    pub clock_off_ms: i64,
}

/// The tables and the Raft instance of one node.
pub trait LeaderHost: HealthHost {
    type Tables: TableRead;

    /// Calls `reader` with the current tables. `reader` must not call the host.
    fn read<T>(&self, reader: impl FnOnce(&Self::Tables) -> T) -> T;
    /// Like [`LeaderHost::read`], for a reader whose work grows with the site. A real node runs it on another thread.
    fn scan<T: Send + 'static>(
        &self,
        reader: impl FnOnce(&Self::Tables) -> T + Send + 'static,
    ) -> impl Future<Output = anyhow::Result<T>> + Send {
        std::future::ready(Ok(self.read(reader)))
    }
    fn me(&self) -> NodeId;
    fn wall_time(&self) -> Millis;
    fn status(&self) -> RaftStatus;
    /// Waits until the status differs from `seen` in more than the log indexes.
    fn status_changed(&self, seen: &RaftStatus) -> impl Future<Output = ()> + Send;
    /// `None` until the first settings are committed.
    fn settings_in_force(&self) -> Result<Option<Arc<Settings>>, SettingsError>;
    fn feed(&self) -> &ChangeFeed;
    /// The contact state of each of these members.
    fn contacts(&self, members: &[Member]) -> BTreeMap<NodeId, MemberContact>;
    /// How far the Web Admin's clock is ahead of this node's.
    fn web_admin_clock_off_ms(&self) -> i64;
    /// The time that slow disks add to a commit.
    fn commit_delay_ms(&self) -> u64;
    /// Commits a command if this node leads, within `LEADER_COMMIT_TIMEOUT` and the commit delay.
    fn commit(&self, command: Kind) -> impl Future<Output = Result<Outcome, ProposeError>> + Send;
    /// Adapts the heartbeat interval to these future voters, and returns whether it fits them.
    fn prepare_for_voters(&self, added: Vec<NodeId>) -> bool;
    /// Changes Raft's configuration.
    fn change_membership(
        &self,
        change: MembershipChange,
        members: &[Member],
    ) -> impl Future<Output = anyhow::Result<()>> + Send;
    /// Takes the next step of a rotation of the cluster key or the CA, if one is under way.
    fn advance_rotation(
        &self,
        claim: Epoch,
        alive: &BTreeSet<NodeId>,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// The state of the leader's duties on one node. It is idle while another node leads.
pub(crate) struct Leader<'h, H> {
    pub(super) host: &'h H,
    pub(super) claim: ClaimLease,
    held_claim: &'h watch::Sender<Option<Epoch>>,
    pub(super) link: watch::Receiver<Link>,
    /// With `None`, the next tick plans again.
    pub(super) planned: Option<LastPlan>,
    /// The term in which this node leads.
    term: Option<u64>,
    leading_since: Millis,
    pub(super) liveness: Liveness,
    /// The progress of the live members in this term.
    pub(super) catch_up: BTreeMap<NodeId, CatchUp>,
    pub(super) work: WorkWatch,
    /// The log index of the last renewal that was committed.
    pub(super) renewal_index: u64,
}

/// Runs the leader's duties until it is dropped or the tables cannot be read. `held_claim` publishes the epoch of the
/// claim in force.
pub async fn run_leader(
    host: &impl LeaderHost,
    held_claim: &watch::Sender<Option<Epoch>>,
    link: watch::Receiver<Link>,
) -> anyhow::Result<()> {
    let mut leader = Leader::new(host, held_claim, link);

    loop {
        let started = host.now();
        let status = host.status();
        leader.tick(status.leading_term()).await?;

        let pause_ms = (started.0 + TICK_MS).saturating_sub(host.now().0).max(1);
        host_timeout(host, pause_ms, host.status_changed(&status)).await;
    }
}

impl<'h, H: LeaderHost> Leader<'h, H> {
    pub(crate) fn new(
        host: &'h H,
        held_claim: &'h watch::Sender<Option<Epoch>>,
        link: watch::Receiver<Link>,
    ) -> Self {
        Leader {
            host,
            claim: ClaimLease::new(),
            held_claim,
            link,
            planned: None,
            term: None,
            leading_since: Millis(0),
            liveness: Liveness::default(),
            catch_up: BTreeMap::new(),
            work: WorkWatch::default(),
            renewal_index: 0,
        }
    }

    pub(crate) async fn tick(&mut self, term: Option<u64>) -> anyhow::Result<()> {
        self.claim.handle_leadership(term, self.host.now());
        if term != self.term {
            self.term = term;
            self.leading_since = self.host.now();
            self.catch_up.clear();
            self.work = WorkWatch::default();
        }

        // Withdraws an expired claim before anything here waits for a commit.
        self.publish_claim();
        if term.is_some() && upgrade::is_required(&self.host.read(rows::meta)?) {
            return self.upgrade(&self.host.read(rows::members)?).await;
        }
        self.renew_claim().await?;

        match self.publish_claim() {
            Some(epoch) => self.run_duties(epoch).await,
            None => {
                self.planned = None;
                Ok(())
            }
        }
    }

    /// Publishes the epoch of the claim in force, if any; the upstream link runs only under one.
    fn publish_claim(&mut self) -> Option<Epoch> {
        self.claim.set_commit_delay(self.host.commit_delay_ms());
        let epoch = self.claim.held(self.host.now());
        self.held_claim.send_if_modified(|published| std::mem::replace(published, epoch) != epoch);
        epoch
    }

    async fn run_duties(&mut self, epoch: Epoch) -> anyhow::Result<()> {
        let members = self.host.read(rows::members)?;
        self.update_liveness(&members)?;

        // The plan comes first, so that a lost node's units are reassigned before its vote is.
        self.plan(epoch, &members).await?;
        self.reconcile_membership(epoch, &members).await;
        self.remove_offline_member(&members).await?;
        self.advance_update(&members).await?;
        self.upgrade(&members).await?;

        let alive = self.alive(&self.host.contacts(&members), &self.host.read(rows::meta)?);
        self.host.advance_rotation(epoch, &alive).await?;
        self.watch_work().await
    }

    /// Runs [`LeaderHost::scan`], and renews the claim meanwhile.
    pub(super) async fn scan<T: Send + 'static>(
        &mut self,
        reader: impl FnOnce(&H::Tables) -> Result<T, TableError> + Send + 'static,
    ) -> anyhow::Result<T> {
        let host = self.host;
        let mut scanning = pin!(host.scan(reader));
        loop {
            if let Some(result) = host_timeout(host, TICK_MS, &mut scanning).await {
                return Ok(result??);
            }

            self.claim.handle_leadership(host.status().leading_term(), host.now());
            self.publish_claim();
            self.renew_claim().await?;
        }
    }

    /// Commits a command. With slow disks that takes long, so the wait also ends when this node stops leading.
    pub(super) async fn commit(&self, command: Kind) -> Result<Outcome, ProposeError> {
        let leadership_lost = async {
            loop {
                let status = self.host.status();
                if status.leading_term() != self.term {
                    break;
                }
                host_timeout(self.host, TICK_MS, self.host.status_changed(&status)).await;
            }
        };

        match select(pin!(self.host.commit(command)), pin!(leadership_lost)).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => Err(ProposeError::Timeout),
        }
    }

    /// Removes one member that has been offline for longer than the settings allow.
    async fn remove_offline_member(&self, members: &[Member]) -> anyhow::Result<()> {
        let settings = self.host.settings_in_force().ok().flatten();
        let Some(after_ms) = settings.and_then(|settings| settings.remove_after_ms) else { return Ok(()) };
        let Some(id) = self.host.read(|tables| admission::offline_for(tables, after_ms))?.pop() else {
            return Ok(());
        };

        match self.commit(Kind::RemoveOffline(RemoveOffline { id, after_ms })).await {
            Ok(_) => {
                let name = name_of(NodeId(id), members);
                tracing::warn!("removed {name}, which was offline for longer than `remove_after`");
            }
            Err(error) => tracing::debug!(%error, "an offline node is not removed yet"),
        }
        Ok(())
    }

    /// Raises the cluster version once every member knows a later one.
    async fn upgrade(&self, members: &[Member]) -> anyhow::Result<()> {
        let Some(version) = upgrade::next_version(&self.host.read(rows::meta)?, members) else {
            return Ok(());
        };
        if may_roll_back(&self.host.read(update_row)?) {
            return Ok(());
        }

        match self.commit(Kind::Upgrade(Upgrade { version })).await {
            Ok(_) => {
                tracing::info!(version, "all nodes support a new cluster version, which is now in effect")
            }
            Err(error) => {
                tracing::info!(%error, version, "cannot raise the cluster version yet; retrying")
            }
        }
        Ok(())
    }

    /// Scans for overdue work, and renews the claim early if the demand that it carries has changed.
    async fn watch_work(&mut self) -> anyhow::Result<()> {
        let settings = self.host.settings_in_force().ok().flatten().unwrap_or_default();
        let now = self.host.now();
        if self.work.knows_plan(&self.host.read(rows::meta)?) {
            self.host.read(|tables| self.work.scan(tables, &settings, now))?;
        } else {
            let mut work = self.work.clone();
            self.work = self.scan(move |tables| work.scan(tables, &settings, now).map(|()| work)).await?;
        }

        if self.work.has_demand_changed(&self.host.health()) {
            self.claim.renew_early();
        }
        Ok(())
    }

    /// Records how far each live member is in the log. A new leader starts from what the last claim says.
    pub(super) fn observe_progress(&mut self, contacts: &BTreeMap<NodeId, MemberContact>, meta: &Meta) {
        let alive = self.alive(contacts, meta);
        self.catch_up.retain(|id, _| alive.contains(id));

        let now = self.host.now();
        let committed = contacts.values().map(|contact| contact.acked).max().unwrap_or(0);
        let commit_delay_ms = self.host.commit_delay_ms();
        for (id, contact) in contacts.iter().filter(|(id, _)| alive.contains(id) && **id != self.host.me()) {
            let heard = rows::node_liveness(meta, id.0);
            let was_caught_up = heard.is_some_and(|heard| Backlog::of(heard).is_none());
            let catch_up = self.catch_up.entry(*id).or_insert(CatchUp::new(was_caught_up));

            // No node has acknowledged anything to a leader that was just elected.
            if committed > 0 {
                let snapshot_percent = self.host.health().snapshot_percent_of(*id, now);
                let index = contact.acked;
                catch_up
                    .observe(ReplicaProgress { index, committed, snapshot_percent, commit_delay_ms }, now);
            }
        }
    }

    /// Records which members are alive, and since when.
    fn update_liveness(&mut self, members: &[Member]) -> anyhow::Result<()> {
        let contacts = self.host.contacts(members);
        let meta = self.host.read(rows::meta)?;
        self.observe_progress(&contacts, &meta);

        let alive = self.alive(&contacts, &meta);
        let states = members.iter().map(|member| NodeId(member.id)).map(|id| (id, alive.contains(&id)));
        self.liveness.observe(states, self.term.unwrap_or(0), self.host.now(), self.host.wall_time());
        Ok(())
    }

    /// This node, and the members that answered recently and are not known to be down. Members that were alive under
    /// the previous leader get the usual timeout for their first answer to a new one.
    pub(super) fn alive(&self, contacts: &BTreeMap<NodeId, MemberContact>, meta: &Meta) -> BTreeSet<NodeId> {
        let leading_for = Duration::from_millis(self.host.now().0.saturating_sub(self.leading_since.0));
        let is_alive = |id: NodeId, contact: &MemberContact| {
            let silent = contact.silent_for.unwrap_or(membership::initial_silence(meta, id, leading_for));
            let has_answered_since = |down_for| contact.silent_for.is_some_and(|silent| silent < down_for);
            silent < contact.dead_after && contact.down_for.is_none_or(has_answered_since)
        };

        let alive = contacts.iter().filter(|(id, contact)| **id == self.host.me() || is_alive(**id, contact));
        alive.map(|(id, _)| *id).collect()
    }

    /// This node, and the members that keep up with the log and lag by at most [`MAX_CAUGHT_UP_LAG`] entries.
    pub(super) fn caught_up(&self, members: &[Member]) -> BTreeSet<NodeId> {
        let contacts = self.host.contacts(members).into_iter();
        let caught_up = contacts.filter(|(id, contact)| {
            contact.lag.is_some_and(|lag| lag <= MAX_CAUGHT_UP_LAG)
                && self.catch_up.get(id).is_some_and(CatchUp::is_caught_up)
        });
        caught_up.map(|(id, _)| id).chain([self.host.me()]).collect()
    }

    /// Makes the next change that brings Raft's voters and learners in line with the members table, if one is needed.
    async fn reconcile_membership(&self, epoch: Epoch, members: &[Member]) {
        let status = self.host.status();
        let caught_up = self.caught_up(members);
        let member_view = |member: &Member| {
            let id = NodeId(member.id);
            let (alive, since) = self.liveness.status(id);
            MemberView::of(member, alive, since, caught_up.contains(&id))
        };
        // A member that has never answered this leader was lost before its claim.
        let contacts = self.host.contacts(members).into_iter();
        let dead = contacts.filter(|(id, _)| !self.liveness.status(*id).0);
        let lost_at = dead.map(|(id, contact)| (id, if contact.acked > 0 { contact.acked } else { epoch.0 }));

        let mut view = MembershipView {
            lost_at: lost_at.collect(),
            leader: self.host.me(),
            members: members.iter().map(member_view).collect(),
            voters: status.voters,
            learners: status.learners,
            changing: status.changing,
            joint_target: status.joint_target,
            now: self.host.wall_time(),
            ..MembershipView::default()
        };
        self.host.health().amend_membership(&mut view, self.host.now());

        let Some(change) = membership::next_change(&view) else { return };
        if !self.host.prepare_for_voters(change.added_voters(&view)) {
            return;
        }

        tracing::info!("{}", describe_change(&change, members));
        let changing = self.host.change_membership(change, members);
        // Raft completes the change even after this timeout. A longer wait would let the claim expire.
        match host_timeout(self.host, MEMBERSHIP_TIMEOUT_MS, changing).await {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::info!(%error, "cannot change the cluster's membership yet; retrying")
            }
            None => tracing::info!(
                "the change of the cluster's membership is slow, and continues in the background"
            ),
        }
    }
}

fn name_of(id: NodeId, members: &[Member]) -> String {
    let member = members.iter().find(|member| member.id == id.0);
    member.map_or_else(|| format!("node {id}"), |member| member.name.clone())
}

fn describe_change(change: &MembershipChange, members: &[Member]) -> String {
    match change {
        MembershipChange::AddLearner(id) => {
            format!("sending the cluster's data to {}", name_of(*id, members))
        }
        MembershipChange::RemoveLearner(id) => format!("no longer sending to {}", name_of(*id, members)),
        MembershipChange::SetVoters(voters) => {
            let names: Vec<String> = voters.iter().map(|id| name_of(*id, members)).collect();
            format!("changing the voters to {}", names.join(", "))
        }
    }
}
