//! What a leader decides from the fixture's tables, for the sites that run in memory. Each site has its own network and clock.

use std::sync::Arc;

use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{Alert, AlertChange, AlertRow, Heard};

use super::*;
use crate::alert::{self, AlertDebouncer, RuleEvaluator};
use crate::planner::{self, NodeView, PlanChange, PlanView};
use crate::settings::Settings;

impl StateFixture {
    pub(crate) fn put_member(&mut self, member: &Member) {
        self.tables.change(|tables| tables.put(Table::Members, &number_key(member.id), member));
    }

    /// Stores the nodes that the leader hears, without the other effects of a claim.
    pub(crate) fn set_heard(&mut self, alive: impl IntoIterator<Item = u64>) {
        self.edit_meta(|meta| meta.heard = heard(alive));
    }

    /// Node 1 takes a new claim, as after a fail-over.
    pub(crate) fn take_claim(&mut self, at_ms: u64, alive: impl IntoIterator<Item = u64>) {
        self.claim = self.apply_claim(at_ms, 0, alive);
    }

    pub(crate) fn renew_claim(&mut self, at_ms: u64, alive: impl IntoIterator<Item = u64>) {
        self.apply_claim(at_ms, self.claim, alive);
    }

    fn apply_claim(&mut self, at_ms: u64, renews: u64, alive: impl IntoIterator<Item = u64>) -> u64 {
        let claim = Claim { node: 1, renews, heard: heard(alive), ..Claim::default() };
        match self.apply_at(at_ms, Kind::Claim(claim)) {
            Answer::Epoch(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    /// The planner's view, in which each member has long been alive or dead.
    pub(crate) fn plan_view(
        &self,
        settings: &Settings,
        now: u64,
        is_alive: impl Fn(u64) -> bool,
    ) -> PlanView {
        let members = rows::members(&self.tables).unwrap();
        let nodes = members.iter().map(|member| NodeView::of(member, is_alive(member.id), Millis(0)));
        PlanView::read(&self.tables, settings, nodes.collect(), Millis(now)).unwrap()
    }

    pub(crate) fn plan_command(&self, changes: &[PlanChange]) -> Kind {
        Kind::Plan(planner::to_command(Epoch(self.claim), changes))
    }

    /// Commits a plan, even an empty one.
    pub(crate) fn plan(&mut self, settings: &Settings, now: u64, is_alive: impl Fn(u64) -> bool) {
        let changes = planner::plan(&self.plan_view(settings, now, is_alive));
        self.apply_ok_at(now, self.plan_command(&changes));
    }

    /// The changes that the rules in force give for these subjects.
    pub(crate) fn alert_changes(
        &self,
        settings: &Arc<Settings>,
        subjects: impl IntoIterator<Item = String>,
        debouncer: &mut AlertDebouncer,
        now: u64,
    ) -> Vec<AlertChange> {
        let rules = alert::rules_in_force(settings);
        let evaluator = RuleEvaluator::new(&rules, &self.tables).unwrap().with_settings(Arc::clone(settings));

        let results = subjects.into_iter().flat_map(|subject| evaluator.evaluate(&subject).unwrap());
        results.filter_map(|result| debouncer.handle_result(result, Millis(now))).collect()
    }

    pub(crate) fn device_subjects(&self) -> impl Iterator<Item = String> {
        self.devices().into_iter().map(|row| format!("device/{}", row.id))
    }

    pub(crate) fn propose(&mut self, at_ms: u64, changes: Vec<AlertChange>) -> Answer {
        let settings_index = rows::meta(&self.tables).unwrap().settings_index;
        self.apply_at(at_ms, Kind::Alert(Alert { claim: self.claim, settings_index, changes }))
    }

    pub(crate) fn alerts(&self) -> Vec<AlertRow> {
        self.tables.all(Table::Alerts, &[]).unwrap()
    }
}

fn heard(alive: impl IntoIterator<Item = u64>) -> Vec<Heard> {
    alive.into_iter().map(|node| Heard { node, ..Heard::default() }).collect()
}
