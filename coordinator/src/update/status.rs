//! The description of an update for the site's admin and for the Web Admin.

use quire_proto::message::{self, SiteMessage};
use quire_proto::store::Member;
use quire_proto::store::node_update::Step;
use quire_proto::store::update_row::Phase;
use quire_proto::upstream::{ReportedNodeUpdate, ReportedUpdate};

use super::{UPDATE_JOB, UpdateDecision, UpdateView, is_supported, name_of, report_of};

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
            Phase::None => ended("none"),
            Phase::Updated => ended("updated"),
            Phase::Cancelled => ended("cancelled"),
            Phase::Failed => ended("failed"),
            Phase::RolledBack => ended("rolled-back"),
        };

        let nodes: Vec<_> = self.members.iter().map(|member| self.node_status(member)).collect();
        Some(ReportedUpdate {
            enabled: nodes.iter().all(|node| node.enabled) && !self.settings.remote.denies(UPDATE_JOB),
            job: self.row.job.clone(),
            version: self.row.version.clone(),
            state: state.to_owned(),
            detail: detail.text,
            coded: detail.coded,
            window: self.settings.update.window.to_string(),
            nodes,
        })
    }

    /// The state and the detail of a running update.
    fn progress(&self) -> (&'static str, SiteMessage) {
        match self.decide() {
            UpdateDecision::AwaitDownload(node) => {
                ("downloading", report_of(&self.row, node.0).detail.into())
            }
            UpdateDecision::AwaitInstall(node) | UpdateDecision::GiveTurn(node) => {
                ("installing", message::update_installing(name_of(&self.members, node.0)))
            }
            UpdateDecision::Wait(why) | UpdateDecision::Fail(why) => ("waiting", why),
            UpdateDecision::Idle | UpdateDecision::RevokeTurn | UpdateDecision::Finish => {
                ("installing", SiteMessage::default())
            }
        }
    }

    fn node_status(&self, member: &Member) -> ReportedNodeUpdate {
        let report = report_of(&self.row, member.id);
        let is_running = self.row.phase() == Phase::Running;
        let state = match report.step() {
            Step::Downloading if is_running => "downloading",
            Step::Ready if is_running => "ready",
            Step::None | Step::Downloading | Step::Ready => "none",
            Step::Installing => "installing",
            Step::Trial => "trial",
            Step::Updated => "updated",
            Step::Failed => "failed",
            Step::RolledBack => "rolled-back",
        };

        ReportedNodeUpdate {
            name: member.name.clone(),
            enabled: !report.platform.is_empty(),
            platform: report.platform,
            version: member.release().to_owned(),
            state: state.to_owned(),
            detail: if state == "none" { String::new() } else { report.detail },
        }
    }
}
