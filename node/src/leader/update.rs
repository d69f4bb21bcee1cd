//! The leader's duty during an update: it commits the step that `UpdateView::decide` returns.

use quire_coordinator::planner::PlanView;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::update::{self, UpdateDecision, UpdateView, health};
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::self_update::What;
use quire_proto::store::update_row::Phase;
use quire_proto::store::{EndUpdate, Member, SelfUpdate, UpdateTurn};

use super::task::{Leader, LeaderHost};

impl<H: LeaderHost> Leader<'_, H> {
    pub(super) async fn advance_update(&self, members: &[Member]) -> Result<(), TableError> {
        if self.host.read(update::row)?.phase() != Phase::Running {
            return Ok(());
        }
        // Without the settings, the leader does not know the update window or whether updates are denied.
        let Ok(settings) = self.host.settings_in_force() else { return Ok(()) };
        let settings = settings.unwrap_or_default();

        let voters = self.host.status().voters;
        let now = self.host.wall_time();
        let view = self.host.read(|tables| UpdateView::read(tables, &settings, voters, now))?;
        let attempt = view.row.attempt;
        let what = match view.decide() {
            UpdateDecision::GiveTurn(node) => {
                let unit = self.trial_unit(members, &settings, node)?.unwrap_or_default();
                What::Turn(UpdateTurn { attempt, node: node.0, unit, ..UpdateTurn::default() })
            }
            UpdateDecision::RevokeTurn => What::RevokeTurn(true),
            UpdateDecision::Finish => What::End(EndUpdate { attempt, ..EndUpdate::default() }),
            UpdateDecision::Fail(why) => self.host.read(|tables| update::failure(tables, attempt, why))?,
            UpdateDecision::Idle
            | UpdateDecision::AwaitDownload(_)
            | UpdateDecision::AwaitInstall(_)
            | UpdateDecision::Wait(_) => return Ok(()),
        };

        let step = Kind::SelfUpdate(SelfUpdate { by: "cluster".to_owned(), what: Some(what) });
        if let Err(error) = self.commit(step).await {
            tracing::debug!(%error, "update step not committed");
        }
        Ok(())
    }

    /// The best unit in which `node` can try the release. It must have devices that answer.
    fn trial_unit(
        &self,
        members: &[Member],
        settings: &Settings,
        node: NodeId,
    ) -> Result<Option<String>, TableError> {
        let nodes = self.node_views(members);
        let now = self.host.wall_time();
        self.host.read(|tables| {
            let plan = PlanView::read(tables, settings, nodes, now)?;
            for unit in plan.trial_units(node) {
                if !health::trial_devices(tables, unit)?.is_empty() {
                    return Ok(Some(unit.to_string()));
                }
            }
            Ok(None)
        })
    }
}
