//! The leader's duty for the unit plan: it runs the planner when an input has changed, and commits the changes.

use quire_coordinator::network;
use quire_coordinator::planner::{self, NodeView, PlanChange, PlanView};
use quire_coordinator::schedule::pacing;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_coordinator::update::row as update_row;
use quire_proto::id::{Epoch, Millis, NodeId, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::{ForgetReaches, Member};

use super::stale_reach;
use super::task::{Leader, LeaderHost};

/// Rows in one plan entry: about 30 KB, which the slowest link carries in a second.
const MAX_PLAN_ROWS: usize = 500;

/// The shortest pause before a plan that can only improve the balance.
const MIN_REPLAN_INTERVAL_MS: u64 = 5_000;

/// The inputs of the planner whose change causes a new plan at once.
#[derive(Clone, Default, PartialEq)]
struct PlanInputs {
    settings_index: u64,
    plan_epoch: u64,
    /// Without `behind`, which changes often and matters only for lazy moves.
    members: Vec<NodeView>,
    /// Changes with the routes.
    routes_version: u64,
    /// Changes with the explored routers and the found segments.
    explored_index: u64,
    /// The node that tries a new release, and the unit that it needs for the trial.
    trial: Option<(NodeId, UnitId)>,
}

/// What the plan in force was computed from.
#[derive(Default)]
pub(super) struct LastPlan {
    inputs: PlanInputs,
    /// Changes with the units' costs and probe results, and so all the time during a sweep.
    units_version: u64,
    is_provisional: bool,
    /// Until this monotonic time, only other `inputs` cause a new plan.
    paused_until: Millis,
}

impl LastPlan {
    fn is_outdated(&self, inputs: &PlanInputs, units_version: u64, now: Millis) -> bool {
        let may_improve = self.is_provisional || self.units_version != units_version;
        self.inputs != *inputs || (may_improve && now >= self.paused_until)
    }
}

struct NewPlan {
    units: u64,
    is_provisional: bool,
    changes: Vec<PlanChange>,
    /// The segments whose reachability no longer matters.
    unused_segments: Vec<String>,
}

impl<H: LeaderHost> Leader<'_, H> {
    pub(super) async fn plan(&mut self, claim: Epoch, members: &[Member]) -> anyhow::Result<()> {
        let now = self.host.wall_time();
        let nodes = self.node_views(members);
        let inputs = self.plan_inputs(&nodes)?;
        let units_version = self.host.feed().units_version();
        if self
            .planned
            .as_ref()
            .is_some_and(|last| !last.is_outdated(&inputs, units_version, self.host.now()))
        {
            return Ok(());
        }

        let settings = match self.host.settings_in_force() {
            Ok(Some(settings)) => settings,
            Ok(None) => return Ok(()),
            Err(error) if error.is_transient() => return Ok(()),
            Err(error) => {
                // A later release wrote the settings. The plan stays as it is, and this node keeps running.
                if self
                    .planned
                    .as_ref()
                    .is_none_or(|last| last.inputs.settings_index != inputs.settings_index)
                {
                    tracing::error!(
                        %error,
                        "the settings cannot be read, so address ranges are not reassigned: upgrade this \
                         node, or apply the settings again"
                    );
                }
                self.planned = Some(LastPlan { inputs, units_version, ..LastPlan::default() });
                return Ok(());
            }
        };

        let trial = inputs.trial.clone();
        let plan = self.scan(move |tables| compute_plan(tables, &settings, nodes, trial, now)).await?;
        self.forget_reaches(claim, plan.unused_segments).await;

        // After a failed commit, the leader plans again at the next tick, without waiting for an input to change.
        let is_committed = self.commit_changes(claim, &plan.changes).await?;
        let plan_epoch = self.host.read(rows::meta)?.plan_epoch;
        let pause_ms = MIN_REPLAN_INTERVAL_MS.max(pacing::scan_interval(plan.units).as_millis() as u64);
        self.planned = is_committed.then_some(LastPlan {
            inputs: PlanInputs { plan_epoch, ..inputs },
            units_version,
            is_provisional: plan.is_provisional,
            paused_until: Millis(self.host.now().0 + pause_ms),
        });
        Ok(())
    }

    fn plan_inputs(&self, nodes: &[NodeView]) -> Result<PlanInputs, TableError> {
        let meta = self.host.read(rows::meta)?;
        let update_turn = self.host.read(update_row)?.turn;

        Ok(PlanInputs {
            settings_index: meta.settings_index,
            plan_epoch: meta.plan_epoch,
            members: nodes.iter().map(|node| NodeView { behind: false, ..node.clone() }).collect(),
            routes_version: meta.routes_index,
            explored_index: meta.explored_index,
            trial: update_turn.and_then(|turn| Some((NodeId(turn.node), turn.unit.parse().ok()?))),
        })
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
            tracing::debug!(%error, "outdated reachability rows are not removed yet");
        }
    }

    /// Returns whether all changes were committed.
    async fn commit_changes(&mut self, claim: Epoch, changes: &[PlanChange]) -> anyhow::Result<bool> {
        for chunk in changes.chunks(MAX_PLAN_ROWS) {
            // A large plan takes many entries, and the claim must outlive them.
            self.renew_claim().await?;

            let plan = planner::to_command(claim, chunk);
            tracing::info!(
                grants = plan.grants.len(),
                drops = plan.drop_units.len(),
                "planned which nodes get which address ranges"
            );
            if let Err(error) = self.commit(Kind::Plan(plan)).await {
                tracing::info!(%error, "the assignment of address ranges was not committed; retrying");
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
    let ranges: usize = view.wanted.keys().map(|unit| view.range_count(unit)).sum();
    if ranges >= network::MAX_UNITS && !changes.is_empty() {
        tracing::warn!(
            units = ranges,
            "the site has the most address ranges that Quire supports; any beyond them are not searched"
        );
    }

    let unused_segments = stale_reach::stale_segments(
        &rows::reaches(tables)?,
        settings,
        &rows::segments(tables)?,
        &view.wanted,
    );
    let is_provisional = view.is_provisional() || !unused_segments.is_empty();
    Ok(NewPlan { units: view.wanted.len() as u64, is_provisional, changes, unused_segments })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_replans_at_once_for_new_inputs_after_a_pause_for_new_costs_and_otherwise_never() {
        let last = LastPlan { paused_until: Millis(60_000), ..LastPlan::default() };
        let same = PlanInputs::default();

        assert!(last.is_outdated(&PlanInputs { routes_version: 1, ..same.clone() }, 0, Millis(0)));
        assert_eq!([59_999, 60_000].map(|now| last.is_outdated(&same, 1, Millis(now))), [false, true]);
        assert!(!last.is_outdated(&same, 0, Millis(u64::MAX)));
        assert!(LastPlan { is_provisional: true, ..last }.is_outdated(&same, 0, Millis(60_000)));
    }
}
