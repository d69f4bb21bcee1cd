//! The description of an update for the site's admin and for the Web Admin.

use quire_proto::job_type::JobType;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::Member;
use quire_proto::store::node_update::Step;
use quire_proto::store::update_row::Phase;
use quire_proto::upstream::{ReportedNodeUpdate, ReportedUpdate};

use super::{UpdateDecision, UpdateView, is_supported, name_of, report_of};

/// How far an update, or one node's part in it, has got. Reports and JSON hold it as a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateState {
    None,
    Downloading,
    /// Only of a node.
    Ready,
    /// Only of the whole update.
    Waiting,
    Installing,
    /// Only of a node.
    Trial,
    Updated,
    /// Only of the whole update.
    Cancelled,
    Failed,
    RolledBack,
}

impl UpdateState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Downloading => "downloading",
            Self::Ready => "ready",
            Self::Waiting => "waiting",
            Self::Installing => "installing",
            Self::Trial => "trial",
            Self::Updated => "updated",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
            Self::RolledBack => "rolled-back",
        }
    }

    /// `None` for a word of a later release.
    pub fn parse(word: &str) -> Option<Self> {
        let all = [
            Self::None,
            Self::Downloading,
            Self::Ready,
            Self::Waiting,
            Self::Installing,
            Self::Trial,
            Self::Updated,
            Self::Cancelled,
            Self::Failed,
            Self::RolledBack,
        ];
        all.into_iter().find(|known| known.as_str() == word)
    }
}

impl UpdateView<'_> {
    /// The update's status. `None` while the cluster version does not support updates.
    pub fn status(&self) -> Option<ReportedUpdate> {
        if !is_supported(&self.meta) {
            return None;
        }

        let ended =
            |state| (state, SiteMessage { text: self.row.detail.clone(), coded: self.row.coded.clone() });
        let (state, detail) = match self.row.phase() {
            Phase::Running => self.progress(),
            Phase::None => ended(UpdateState::None),
            Phase::Updated => ended(UpdateState::Updated),
            Phase::Cancelled => ended(UpdateState::Cancelled),
            Phase::Failed => ended(UpdateState::Failed),
            Phase::RolledBack => ended(UpdateState::RolledBack),
        };

        let nodes: Vec<_> = self.members.iter().map(|member| self.node_status(member)).collect();
        Some(ReportedUpdate {
            enabled: nodes.iter().all(|node| node.enabled) && !self.settings.remote.denies(JobType::Update),
            job: self.row.job.clone(),
            version: self.row.version.clone(),
            state: state.as_str().to_owned(),
            detail: detail.text,
            coded: detail.coded,
            window: self.settings.update.window.to_string(),
            nodes,
        })
    }

    /// The state and the detail of a running update.
    fn progress(&self) -> (UpdateState, SiteMessage) {
        match self.decide() {
            UpdateDecision::AwaitDownload(node) => {
                (UpdateState::Downloading, report_of(&self.row, node.0).detail.into())
            }
            UpdateDecision::AwaitInstall(node) | UpdateDecision::GiveTurn(node) => {
                (UpdateState::Installing, message::update_installing(name_of(&self.members, node.0)))
            }
            UpdateDecision::Wait(why) | UpdateDecision::Fail(why) => (UpdateState::Waiting, why),
            UpdateDecision::Idle | UpdateDecision::RevokeTurn | UpdateDecision::Finish => {
                (UpdateState::Installing, SiteMessage::default())
            }
        }
    }

    fn node_status(&self, member: &Member) -> ReportedNodeUpdate {
        let report = report_of(&self.row, member.id);
        let is_running = self.row.phase() == Phase::Running;
        let state = match report.step() {
            Step::Downloading if is_running => UpdateState::Downloading,
            Step::Ready if is_running => UpdateState::Ready,
            Step::None | Step::Downloading | Step::Ready => UpdateState::None,
            Step::Installing => UpdateState::Installing,
            Step::Trial => UpdateState::Trial,
            Step::Updated => UpdateState::Updated,
            Step::Failed => UpdateState::Failed,
            Step::RolledBack => UpdateState::RolledBack,
        };

        ReportedNodeUpdate {
            name: member.name.clone(),
            enabled: !report.platform.is_empty(),
            platform: report.platform,
            version: member.version.clone(),
            state: state.as_str().to_owned(),
            detail: if state == UpdateState::None { String::new() } else { report.detail },
        }
    }
}
