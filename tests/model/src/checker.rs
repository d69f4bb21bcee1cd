//! Depth-first search of all states within a scenario's bounds, and the promises that it checks in each.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::mem::{Discriminant, discriminant};

use quire_coordinator::raft::history::base_of;

use crate::accidents::{AccidentKind, ModelEvent, possible_accidents, possible_repairs, work};
use crate::log::{HistoryTree, NO_ENTRY};
use crate::reasons::is_explained;
use crate::site::{CLONE, LISTED, MACHINES, ModelDisk, ModelProcess, ModelRules, ModelSite, SiteView};
use crate::steps::{ModelStep, possible_steps};

/// No run that ends has more actions.
const MAX_DEPTH: usize = 150;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepOrder {
    /// The nodes' steps happen in every order.
    Every,
    /// The fastest reaction comes first.
    FastestFirst,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ModelScenario {
    pub(crate) rules: ModelRules,
    pub(crate) kinds: &'static [AccidentKind],
    pub(crate) max_accidents: u8,
    /// How many accidents may strike between two steps. The others strike a settled site, or together with another.
    pub(crate) max_interruptions: u8,
    pub(crate) order: StepOrder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokenPromise {
    /// A node gave up a committed entry that the cluster which it joined lacks. Excepted are the entries that a reverted or
    /// cloned node has committed as the only member.
    EntryDiscarded,
    /// A node with data exited as removed, although no operator had removed it.
    NodeEvicted,
    /// A cluster was founded while a listed machine had data, or a member was in reach.
    SecondCluster,
    /// A replacement that was allowed left no majority of the voters.
    QuorumLost,
    /// One accident that spared a majority of the voters left a machine outside the cluster.
    NotHealed,
    /// After two accidents, a machine has no quorum and states no true reason.
    Unexplained,
    /// A node continued alone although a voter had more, or the cluster had gone on elsewhere.
    ContinuedWithoutProof,
    /// A clone that could be recognised replaced its original.
    OriginalReplaced,
    NeverSettles,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Step(ModelStep),
    Event(ModelEvent),
}

/// A run that breaks a promise.
pub(crate) struct Counterexample {
    pub(crate) promise: BrokenPromise,
    actions: Vec<Action>,
}

impl fmt::Debug for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?} after:", self.promise)?;
        self.actions.iter().try_for_each(|action| match action {
            Action::Step(step) => writeln!(f, "    {step:?}"),
            Action::Event(event) => writeln!(f, "  {event:?}"),
        })
    }
}

/// How much a search has covered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ModelCoverage {
    pub(crate) states: usize,
    /// Joins for which a node gave up its data.
    pub(crate) healings: usize,
    /// Recoveries without an operator.
    pub(crate) continuations: usize,
    /// Machines that automation has replaced.
    pub(crate) replacements: usize,
}

struct Search {
    scenario: ModelScenario,
    /// The promises whose breach ends the search; all if it is empty.
    sought: &'static [BrokenPromise],
    tree: HistoryTree,
    /// Fingerprints of the states.
    visited: HashSet<u64>,
    /// The current run, and the disks that each machine has had in it.
    actions: Vec<Action>,
    earlier: [Vec<ModelDisk>; MACHINES],
    coverage: ModelCoverage,
    /// The shortest failed run for each sequence of kinds of accidents.
    failures: HashMap<Vec<Discriminant<ModelEvent>>, Counterexample>,
}

/// Explores a scenario until a run breaks one of the `sought` promises. If none is named, it explores all runs, and
/// returns the different ways in which they break any.
pub(crate) fn check(
    scenario: ModelScenario,
    sought: &'static [BrokenPromise],
) -> Result<ModelCoverage, Vec<Counterexample>> {
    let mut search = Search {
        scenario,
        sought,
        tree: HistoryTree::new(),
        visited: HashSet::new(),
        actions: Vec::new(),
        earlier: Default::default(),
        coverage: ModelCoverage::default(),
        failures: HashMap::new(),
    };

    match search.explore(ModelSite::from_template()) {
        Ok(()) if !search.failures.is_empty() => {
            let mut runs = Vec::from_iter(search.failures.into_values());
            runs.sort_by_key(|run| run.actions.len());
            Err(runs)
        }
        Ok(()) => Ok(ModelCoverage { states: search.visited.len(), ..search.coverage }),
        Err(promise) => Err(vec![Counterexample { promise, actions: search.actions }]),
    }
}

impl Search {
    fn view<'a>(&'a self, site: &'a ModelSite) -> SiteView<'a> {
        SiteView::new(site, &self.tree, self.scenario.rules)
    }

    fn require(&self, promise: BrokenPromise, is_kept: bool) -> Result<(), BrokenPromise> {
        let is_sought = self.sought.is_empty() || self.sought.contains(&promise);
        if is_kept || !is_sought { Ok(()) } else { Err(promise) }
    }

    fn follows_step(&self) -> bool {
        matches!(self.actions.last(), Some(Action::Step(_)))
    }

    /// The way to a state matters only while further accidents can happen.
    fn is_new(&mut self, site: &ModelSite) -> bool {
        let mut hasher = DefaultHasher::new();
        if site.accidents == self.scenario.max_accidents {
            ModelSite { interruptions: 0, ..*site }.hash(&mut hasher);
        } else {
            let earlier = self.scenario.kinds.contains(&AccidentKind::Revert).then_some(&self.earlier);
            (site, earlier, self.follows_step()).hash(&mut hasher);
        }
        self.visited.insert(hasher.finish())
    }

    fn explore(&mut self, mut site: ModelSite) -> Result<(), BrokenPromise> {
        let groups = self.view(&site).groups;
        for (machine, group) in site.machines.iter_mut().zip(groups) {
            if machine.process == ModelProcess::Leading && group == 0 {
                machine.process = ModelProcess::Following;
            }
        }
        if !self.is_new(&site) {
            return Ok(());
        }
        if self.actions.len() >= MAX_DEPTH {
            return self.require(BrokenPromise::NeverSettles, false);
        }

        let view = SiteView { site: &site, tree: &self.tree, rules: self.scenario.rules, groups };
        let steps: Vec<ModelStep> = match self.scenario.order {
            StepOrder::Every => possible_steps(&view).collect(),
            StepOrder::FastestFirst => possible_steps(&view).take(1).collect(),
        };
        let is_settled = steps.is_empty();
        let mut events = if is_settled { possible_repairs(&site) } else { Vec::new() };
        if is_settled && events.is_empty() && site.accidents <= 1 && !site.may_need_operator {
            self.require(BrokenPromise::NotHealed, is_whole(&view))?;
        }
        if is_settled && events.is_empty() && site.accidents <= 2 {
            self.require(BrokenPromise::Unexplained, is_explained(&view))?;
        }

        let would_interrupt = !is_settled && self.follows_step();
        let may_strike = !would_interrupt || site.interruptions < self.scenario.max_interruptions;
        if site.accidents < self.scenario.max_accidents && may_strike {
            for kind in self.scenario.kinds {
                events.extend(possible_accidents(&view, *kind, &self.earlier, is_settled));
            }
        }

        for step in steps {
            self.take(&site, groups, Action::Step(step), false)?;
        }

        site.interruptions += u8::from(would_interrupt);
        events.into_iter().try_for_each(|event| self.take(&site, groups, Action::Event(event), is_settled))
    }

    /// Explores what follows an action, and returns to the state before it.
    fn take(
        &mut self,
        before: &ModelSite,
        groups: [u8; MACHINES],
        action: Action,
        is_settled: bool,
    ) -> Result<(), BrokenPromise> {
        self.actions.push(action);
        let lengths = self.earlier.each_ref().map(Vec::len);

        match self.advance(before, groups, action, is_settled) {
            Err(promise) if self.sought.is_empty() => self.record_failure(promise),
            result => result?,
        }

        self.earlier.iter_mut().zip(lengths).for_each(|(disks, length)| disks.truncate(length));
        self.actions.pop();
        Ok(())
    }

    /// In a settled state, time passes first.
    fn advance(
        &mut self,
        before: &ModelSite,
        groups: [u8; MACHINES],
        action: Action,
        is_settled: bool,
    ) -> Result<(), BrokenPromise> {
        let mut site = *before;
        site.may_need_operator |= self.check_action(
            &SiteView { site: before, tree: &self.tree, rules: self.scenario.rules, groups },
            action,
        )?;

        if is_settled {
            work(&mut site, &mut self.tree, groups);
            self.remember_disks(before, &site);
        }

        let worked = site;
        match action {
            Action::Step(step) => step.apply(&mut site, &mut self.tree, groups),
            Action::Event(event) => event.apply(&mut site, &mut self.tree, groups),
        }
        self.remember_disks(&worked, &site);
        match action {
            Action::Step(ModelStep::Join { machine, .. }) if before.machines[machine].disk.is_some() => {
                self.coverage.healings += 1
            }
            Action::Step(ModelStep::ContinueAlone(_)) => self.coverage.continuations += 1,
            Action::Event(ModelEvent::Replace { .. }) => self.coverage.replacements += 1,
            _ => {}
        }

        self.explore(site)
    }

    fn record_failure(&mut self, promise: BrokenPromise) {
        let kinds = self.actions.iter().filter_map(|action| match action {
            Action::Event(event) if !event.is_repair() => Some(discriminant(event)),
            _ => None,
        });
        let kinds = Vec::from_iter(kinds);

        if self.failures.get(&kinds).is_none_or(|known| known.actions.len() > self.actions.len()) {
            self.failures.insert(kinds, Counterexample { promise, actions: self.actions.clone() });
        }
    }

    fn remember_disks(&mut self, before: &ModelSite, after: &ModelSite) {
        for (machine, earlier) in self.earlier.iter_mut().enumerate() {
            let position = |site: &ModelSite| site.machines[machine].disk.map(|disk| (disk.join, disk.log));
            if let Some(disk) = before.machines[machine].disk.filter(|_| position(before) != position(after))
                && !earlier.contains(&disk)
            {
                earlier.push(disk);
            }
        }
    }

    /// Checks the promises that an action could break. Returns whether an operator may be needed afterwards.
    fn check_action(&self, view: &SiteView<'_>, action: Action) -> Result<bool, BrokenPromise> {
        let machines = &view.site.machines;
        let keeps_quorum_without = |machine: usize| {
            view.leader_of(machine)
                .is_some_and(|leader| view.is_majority(leader, view.groups[leader] & !(1 << machine)))
        };

        match action {
            Action::Step(ModelStep::Join { machine, leader, replaced, .. }) => {
                self.require(BrokenPromise::EntryDiscarded, !discards_entries(view, machine, leader))?;

                let is_clone = machine == CLONE && view.site.is_clone_evident;
                let originals = view.tables(leader).mask(|member| usize::from(member.host.address) != CLONE);
                self.require(BrokenPromise::OriginalReplaced, !is_clone || replaced & originals == 0)?;
            }
            Action::Step(ModelStep::ContinueAlone(machine)) => {
                self.require(BrokenPromise::ContinuedWithoutProof, may_continue(view, machine))?;
            }
            Action::Step(ModelStep::ExitAsRemoved(machine)) => {
                let has_data = view.tables(machine).index() > 0;
                self.require(BrokenPromise::NodeEvicted, !has_data)?;
            }
            Action::Step(ModelStep::Found(founder)) => {
                let could_tell = |other: usize| {
                    (LISTED.contains(&machines[other].host.address) && machines[other].disk.is_some())
                        || (machines[other].running().is_some() && view.site.reaches(founder, other))
                };
                self.require(BrokenPromise::SecondCluster, !(0..MACHINES).any(could_tell))?;
            }
            Action::Event(ModelEvent::Replace { machine, .. }) => {
                self.require(BrokenPromise::QuorumLost, keeps_quorum_without(machine))?;
            }
            Action::Event(ModelEvent::Wipe(machine)) => return Ok(!keeps_quorum_without(machine)),
            Action::Event(ModelEvent::Revert(machine, disk)) => {
                let tables = view.tree.entry(disk.log);
                let has_own_majority = tables.voters == [disk.join] && tables.members.len() > 1;
                return Ok(!keeps_quorum_without(machine) || has_own_majority);
            }
            Action::Event(ModelEvent::Clone { .. } | ModelEvent::Recover(_)) => return Ok(true),
            Action::Step(_) | Action::Event(_) => {}
        }
        Ok(false)
    }
}

fn discards_entries(view: &SiteView<'_>, machine: usize, leader: usize) -> bool {
    let Some(disk) = view.site.machines[machine].disk else { return false };
    let kept = view.site.machines[leader].disk.map_or(NO_ENTRY, |disk| disk.log);

    let mut last = disk.log;
    while disk.is_copy && !view.tree.contains(kept, last) && view.tree.entry(last).members.len() == 1 {
        last = view.tree.entry(last).parent;
    }
    !view.tree.contains(kept, last)
}

/// Whether `machine` has all that its voters have, and no other has gone on from its state or recovered without an operator.
///
/// Excepted are the limits in `docs/raft.md`: a node that was reverted to when only it voted, and the original of a clone with a majority of its own.
fn may_continue(view: &SiteView<'_>, machine: usize) -> bool {
    let tables = view.tables(machine);
    let objects = |other: usize| {
        let has_more = tables.voters.contains(&view.join_of(other)) && discards_entries(view, other, machine);
        let is_copy = view.site.machines[other].disk.is_some_and(|disk| disk.is_copy);
        let is_own_majority = is_copy && view.tables(other).voters == [view.join_of(other)];
        let has_gone_on = (view.groups[other] != 0 && !is_own_majority)
            || base_of(view.tables(other).index()) > base_of(tables.index());
        has_more || (has_gone_on && !view.site.has_recovered)
    };
    let is_own_original = |other: usize| machine == CLONE && view.join_of(other) == view.join_of(machine);
    !(0..CLONE).filter(|other| !is_own_original(*other)).any(objects)
}

/// Whether all machines of the template follow one leader, and three of them vote.
fn is_whole(view: &SiteView<'_>) -> bool {
    let is_full = |leader: usize| {
        let voters = &view.tables(leader).voters;
        voters.len() == 3 && voters.iter().all(|voter| view.runner_of(view.groups[leader], *voter).is_some())
    };
    (0..CLONE).any(|leader| view.groups[leader] == (1 << CLONE) - 1 && is_full(leader))
}
