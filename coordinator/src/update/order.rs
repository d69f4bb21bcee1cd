//! The leader's choice of the node that installs next: followers one at a time, and the leader last.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, NodeId};
use quire_proto::job_type::JobType;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::node_update::Step;
use quire_proto::store::update_row::Phase;
use quire_proto::store::{Member, Meta, UpdateRow, UpdateTurn};

use super::{health, is_on_trial, name_of, report_of};
use crate::raft::membership::MAX_CAUGHT_UP_LAG;
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// Time limit of a turn. It is longer than an installation, a trial and a roll-back together.
pub(super) const TURN_TIMEOUT_MS: u64 = 2 * 3_600_000;
/// The same for a node that is offline: twice the default trial.
const OFFLINE_TURN_TIMEOUT_MS: u64 = 30 * 60_000;

/// Everything that the next step of an update depends on.
#[derive(Debug)]
pub struct UpdateView<'a> {
    pub row: UpdateRow,
    pub(super) meta: Meta,
    pub(super) members: Vec<Member>,
    pub(super) settings: &'a Settings,
    voters: BTreeSet<NodeId>,
    now: Millis,
}

/// What the leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateDecision {
    /// Nothing: no update is running.
    Idle,
    /// Wait until this node has downloaded the release.
    AwaitDownload(NodeId),
    /// Wait until this node has ended its turn.
    AwaitInstall(NodeId),
    /// Wait, for this reason.
    Wait(SiteMessage),
    /// Let this node install.
    GiveTurn(NodeId),
    /// Take the turn back.
    RevokeTurn,
    /// End the update: every node runs the release.
    Finish,
    /// End the update, for this reason.
    Fail(SiteMessage),
}

impl<'a> UpdateView<'a> {
    pub fn read(
        tables: &impl TableRead,
        settings: &'a Settings,
        voters: BTreeSet<NodeId>,
        now: Millis,
    ) -> Result<Self, TableError> {
        let row = super::row(tables)?;
        let meta = rows::meta(tables)?;
        let members = rows::members(tables)?;
        Ok(UpdateView { row, meta, members, settings, voters, now })
    }

    /// The leader's next step.
    pub fn decide(&self) -> UpdateDecision {
        if self.row.phase() != Phase::Running {
            return UpdateDecision::Idle;
        }
        if self.settings.remote.denies(JobType::Update) {
            return UpdateDecision::Fail(message::update_denied());
        }
        if let Some(turn) = &self.row.turn {
            return self.supervise(turn);
        }

        // No node installs before all online nodes have verified and stored the release, so those that have not come
        // first. The leader is the last online node. An offline node does not hold it up, and follows when it is back.
        let order = |id: &u64| {
            let is_offline = !self.is_online(*id);
            let is_ready = self.step_of(*id) == Step::Ready;
            let is_leader = *id == self.meta.claim_node;
            (is_offline, is_ready, is_leader)
        };
        let pending =
            self.members.iter().map(|member| member.id).filter(|id| self.step_of(*id) != Step::Updated);
        let Some(next) = pending.min_by_key(order) else { return UpdateDecision::Finish };

        if self.is_online(next) && self.step_of(next) != Step::Ready {
            return UpdateDecision::AwaitDownload(NodeId(next));
        }
        match self.reason_to_wait(next) {
            Some(why) => UpdateDecision::Wait(why),
            None => UpdateDecision::GiveTurn(NodeId(next)),
        }
    }

    /// Whether this node should ask to lead: it has rolled the release back, while the leader still runs that release
    /// and has no link to the Web Admin. The release may be the cause, and without a link the site cannot get a fix.
    pub fn should_take_over(&self, node: NodeId) -> bool {
        let has_release = |member: &Member| member.version == self.row.version;
        let leader_runs_release =
            self.members.iter().any(|member| member.id == self.meta.claim_node && has_release(member));
        let node_runs_other_release =
            self.members.iter().any(|member| member.id == node.0 && !has_release(member));

        self.step_of(node.0) == Step::RolledBack
            && leader_runs_release
            && node_runs_other_release
            && !health::is_linked(&self.meta)
    }

    /// The next step while a node has the turn.
    fn supervise(&self, turn: &UpdateTurn) -> UpdateDecision {
        if !is_on_trial(self.step_of(turn.node)) && self.reason_to_wait(turn.node).is_some() {
            return UpdateDecision::RevokeTurn;
        }

        let timeout_ms = if self.is_online(turn.node) { TURN_TIMEOUT_MS } else { OFFLINE_TURN_TIMEOUT_MS };
        if Millis(turn.since_ms).has_lasted(timeout_ms, self.now) {
            let name = name_of(&self.members, turn.node);
            return UpdateDecision::Fail(message::update_timed_out(name));
        }
        UpdateDecision::AwaitInstall(NodeId(turn.node))
    }

    /// Why this node may not restart now.
    fn reason_to_wait(&self, node: u64) -> Option<SiteMessage> {
        if !self.is_online(node) {
            return Some(message::update_node_offline(name_of(&self.members, node)));
        }

        let window = &self.settings.update.window;
        if !window.contains(self.now) {
            return Some(format!("the site installs updates only on {window}").into());
        }

        // While a voter is offline, the others must keep a quorum without this node. With all voters online there is no
        // such check: with one or two, every restart interrupts the quorum, and readings wait in the spools meanwhile.
        let remaining = self.voters.iter().filter(|id| id.0 != node && self.is_online(id.0)).count();
        if let Some(down) = self.voters.iter().find(|id| !self.is_online(id.0))
            && remaining <= self.voters.len() / 2
        {
            return Some(message::update_needs_node(name_of(&self.members, down.0)));
        }

        if !health::is_linked(&self.meta) {
            return Some("the site is not connected to the Web Admin".into());
        }
        None
    }

    fn step_of(&self, node: u64) -> Step {
        report_of(&self.row, node).step()
    }

    fn is_online(&self, node: u64) -> bool {
        rows::node_liveness(&self.meta, node).is_some_and(|heard| heard.lag <= MAX_CAUGHT_UP_LAG)
    }
}
