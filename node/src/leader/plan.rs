//! The leader's duty for the unit plan: it runs the planner when an input has changed, and commits the changes.

use quire_coordinator::network;
use quire_coordinator::planner::{self, NodeView, PlanChange, PlanView};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_coordinator::update::row as update_row;
use quire_proto::id::{Epoch, Millis, NodeId, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::{ForgetReaches, Member};

use super::stale_reach;
use super::task::{Leader, LeaderHost};

/// Rows in one plan entry: about 100 KB, so that one entry does not delay a heartbeat.
const MAX_PLAN_ROWS: usize = 500;

/// Interval at which lazy balancing replans although nothing has changed.
const REPLAN_INTERVAL_MS: u64 = 5_000;
/// A large site replans more rarely, which keeps planning below a percent of a core: a /8 every minute.
const REPLAN_MS_PER_UNIT: u64 = 1;

/// The inputs of the planner. While they stay the same, the leader does not plan again.
#[derive(Clone, PartialEq)]
pub(super) struct PlanInputs {
    settings_index: u64,
    plan_epoch: u64,
    /// Without `behind`, which changes often and matters only for lazy moves.
    members: Vec<NodeView>,
    reach_version: u64,
    /// Changes with the explored routers and the found segments.
    explored_index: u64,
    /// Counts the intervals between two plans, because lazy balancing also depends on time.
    replan_period: u64,
    /// The node that tries a new release, and the unit that it needs for the trial.
    trial: Option<(NodeId, UnitId)>,
}

struct NewPlan {
    units: u64,
    changes: Vec<PlanChange>,
    /// The segments whose reachability no longer matters.
    unused_segments: Vec<String>,
}

impl<H: LeaderHost> Leader<'_, H> {
    pub(super) async fn plan(&mut self, claim: Epoch, members: &[Member]) -> anyhow::Result<()> {
        let now = self.host.wall_time();
        let nodes = self.node_views(members);
        let inputs = self.plan_inputs(&nodes, now)?;
        if self.planned.as_ref() == Some(&inputs) {
            return Ok(());
        }

        let settings = match self.host.settings_in_force() {
            Ok(Some(settings)) => settings,
            Ok(None) => return Ok(()),
            Err(error) if error.is_transient() => return Ok(()),
            Err(error) => {
                // A later release wrote the settings. The plan stays as it is, and this node keeps running.
                if self.planned.as_ref().is_none_or(|before| before.settings_index != inputs.settings_index) {
                    tracing::error!(%error, "the settings cannot be read: the plan stays");
                }
                self.planned = Some(inputs);
                return Ok(());
            }
        };

        let trial = inputs.trial.clone();
        let plan = self.scan(move |tables| compute_plan(tables, &settings, nodes, trial, now)).await?;
        self.forget_reaches(claim, plan.unused_segments).await;

        // After a failed commit, the leader plans again at the next tick, without waiting for an input to change.
        let is_committed = self.commit_changes(claim, &plan.changes).await?;
        let plan_epoch = self.host.read(rows::meta)?.plan_epoch;
        self.planned_units = plan.units;
        let replan_period = self.replan_period(now);
        self.planned = is_committed.then_some(PlanInputs { plan_epoch, replan_period, ..inputs });
        Ok(())
    }

    fn plan_inputs(&self, nodes: &[NodeView], now: Millis) -> Result<PlanInputs, TableError> {
        // Read before the tables, so that a change in between causes another plan.
        let reach_version = self.host.reach_version();
        let meta = self.host.read(rows::meta)?;
        let update_turn = self.host.read(update_row)?.turn;

        Ok(PlanInputs {
            settings_index: meta.settings_index,
            plan_epoch: meta.plan_epoch,
            members: nodes.iter().map(|node| NodeView { behind: false, ..node.clone() }).collect(),
            reach_version,
            explored_index: meta.explored_index,
            replan_period: self.replan_period(now),
            trial: update_turn.and_then(|turn| Some((NodeId(turn.node), turn.unit.parse().ok()?))),
        })
    }

    fn replan_period(&self, now: Millis) -> u64 {
        now.0 / REPLAN_INTERVAL_MS.max(self.planned_units * REPLAN_MS_PER_UNIT)
    }

    pub(super) fn node_views(&self, members: &[Member]) -> Vec<NodeView> {
        let caught_up = self.caught_up(members);
        let view = |member: &Member| {
            let id = NodeId(member.id);
            let (alive, since) = self.liveness.status(id);
            let stalled = self.host.health().is_held_down(id, self.host.now());
            NodeView { stalled, behind: !caught_up.contains(&id), ..NodeView::of(member, alive, since) }
        };
        members.iter().map(view).collect()
    }

    /// Deletes the reachability rows of unused segments. After a failure, the next planning run tries again.
    async fn forget_reaches(&self, claim: Epoch, mut segments: Vec<String>) {
        segments.truncate(MAX_PLAN_ROWS);
        if segments.is_empty() {
            return;
        }

        if let Err(error) = self.commit(Kind::ForgetReaches(ForgetReaches { claim: claim.0, segments })).await
        {
            tracing::debug!(%error, "old ways not forgotten yet");
        }
    }

    /// Returns whether all changes were committed.
    async fn commit_changes(&mut self, claim: Epoch, changes: &[PlanChange]) -> anyhow::Result<bool> {
        for chunk in changes.chunks(MAX_PLAN_ROWS) {
            // A large plan takes many entries, and the claim must outlive them.
            self.renew_claim().await?;

            let plan = planner::to_command(claim, chunk);
            tracing::info!(grants = plan.grants.len(), drops = plan.drop_units.len(), "plan");
            if let Err(error) = self.commit(Kind::Plan(plan)).await {
                tracing::info!(%error, "plan not committed; the next look makes a new one");
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn compute_plan(
    tables: &impl TableRead,
    settings: &Settings,
    nodes: Vec<NodeView>,
    trial: Option<(NodeId, UnitId)>,
    now: Millis,
) -> Result<NewPlan, TableError> {
    let view = PlanView::read(tables, settings, nodes, now)?;
    let mut changes = planner::plan(&view);
    if let Some((node, unit)) = &trial {
        view.grant_for_trial(&mut changes, *node, unit);
    }
    if view.wanted.len() >= network::MAX_UNITS && !changes.is_empty() {
        tracing::warn!(
            units = view.wanted.len(),
            "the largest segments are searched in part: they are too large"
        );
    }

    let unused_segments = stale_reach::stale_segments(
        &rows::reaches(tables)?,
        settings,
        &rows::segments(tables)?,
        &view.wanted,
    );
    Ok(NewPlan { units: view.wanted.len() as u64, changes, unused_segments })
}
