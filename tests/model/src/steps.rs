//! What running members do. Each function returns the step that one machine can take, if there is one.

use quire_coordinator::raft::cloning::DataOrigin;
use quire_coordinator::raft::healing::{MemberAnswer, MemberStanding, judge_standing};
use quire_coordinator::raft::membership::{MembershipChange, MembershipView, next_change};
use quire_proto::id::Millis;

use crate::log::{CommitStamp, HistoryTree, ModelCommand, ModelHost, NO_ENTRY};
use crate::site::{
    CLONE, LISTED, MACHINES, ModelDisk, ModelProcess, ModelRefusal, ModelRules, ModelSite, ModelVerdict,
    SiteView, has_bit, machines_in,
};
use crate::{newcomer, restore};

/// A step of the protocol. The first number is the machine that it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelStep {
    ExitAsDuplicate(usize),
    Refused(usize, ModelRefusal),
    /// It is elected by the machines of the mask.
    Elected(usize, u8),
    CatchUp(usize, usize),
    SetVoters(usize, u16),
    /// It reports its new address to this leader.
    SetAddress(usize, usize),
    ContinueAlone(usize),
    /// A waiting node now knows of these callers.
    Callers(usize, u16),
    Found(usize),
    Join {
        machine: usize,
        leader: usize,
        replaced: u16,
        name: u8,
    },
    ExitAsRemoved(usize),
}

type StepRule = fn(&SiteView<'_>, usize) -> Option<ModelStep>;

/// The fastest reactions first.
const RULES: [StepRule; 11] = [
    exit_as_duplicate,
    be_refused,
    catch_up,
    be_contradicted,
    be_elected,
    report_address,
    newcomer::hear_callers,
    learn_of_newer_history,
    newcomer::join_or_found,
    change_voters,
    restore::continue_or_withdraw,
];

pub(crate) fn possible_steps<'v>(view: &'v SiteView<'_>) -> impl Iterator<Item = ModelStep> + 'v {
    RULES.iter().flat_map(move |rule| (0..MACHINES).filter_map(move |machine| rule(view, machine)))
}

/// Of two processes of one node, the others keep the one that they are in touch with.
fn exit_as_duplicate(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let own = view.site.machines[machine].running()?;
    let rank = |machine: usize| (view.tables(machine).index(), machine != CLONE);
    let is_preferred_duplicate = |other: usize| {
        view.site.machines[other].running().is_some_and(|disk| disk.join == own.join)
            && view.site.reaches(machine, other)
            && rank(other) > rank(machine)
    };

    let has_other_members = view.tables(machine).members.len() > 1;
    let is_duplicate = has_other_members && (0..MACHINES).any(is_preferred_duplicate);
    if view.rules != ModelRules::Current {
        return is_duplicate.then_some(ModelStep::ExitAsDuplicate(machine));
    }

    let refuses_suspect = |leader: usize| {
        view.is_majority(leader, view.groups[leader] & !(1 << machine))
            && view.verdict(leader, machine) != ModelVerdict::NoAnswer
    };
    let is_needless_suspect =
        view.origin(machine) == DataOrigin::SuspectedClone && (0..MACHINES).any(refuses_suspect);
    (is_duplicate || is_needless_suspect).then_some(ModelStep::Refused(machine, ModelRefusal::Duplicate))
}

fn report_address(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let leader = view.leader_of(machine)?;
    let row = view.tables(leader).member(view.join_of(machine))?;
    let is_only_runner =
        machines_in(view.groups[leader]).all(|other| other == machine || view.join_of(other) != row.join);

    let has_moved = row.host.address != view.site.machines[machine].host.address;
    (has_moved && is_only_runner && exit_as_duplicate(view, machine).is_none())
        .then_some(ModelStep::SetAddress(machine, leader))
}

fn be_refused(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    view.site.machines[machine].running()?;
    // A starting process introduces itself to the members that it knows, and to all that call it.
    let knows = |one: usize, other: usize| view.tables(one).member(view.join_of(other)).is_some();
    let replies = |judge: usize, caller: usize, verdict: ModelVerdict| {
        (knows(caller, judge) || knows(judge, caller)) && view.verdict(judge, caller) == verdict
    };

    let is_refused = (0..MACHINES).any(|other| {
        replies(other, machine, ModelVerdict::RefusesCaller)
            || replies(machine, other, ModelVerdict::RefusesItself)
    });
    is_refused.then_some(ModelStep::Refused(machine, ModelRefusal::Outdated))
}

fn catch_up(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let leader = view.leader_of(machine)?;
    (view.tables(machine).index() < view.tables(leader).index())
        .then_some(ModelStep::CatchUp(machine, leader))
}

/// A leader, or a voter that this node would elect, sends entries of another branch.
fn be_contradicted(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let own = view.site.machines[machine].running()?;
    let has_quorum = view.leader_of(machine).is_some();
    if has_quorum && view.tables(machine).voters.len() > 1 {
        return None;
    }

    let contradicts = |sender: usize| {
        let Some(disk) = view.site.machines[sender].running() else { return false };
        let is_candidate = !has_quorum
            && view.tables(sender).index() >= view.tables(machine).index()
            && view.is_majority(sender, 1 << sender | 1 << machine);
        let has_diverged = !view.tree.contains(disk.log, own.log) && !view.tree.contains(own.log, disk.log);
        has_diverged && (view.groups[sender] != 0 || is_candidate) && view.listens_to(machine, sender)
    };
    (0..MACHINES).any(contradicts).then_some(ModelStep::Refused(machine, ModelRefusal::Diverged))
}

fn be_elected(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let own = view.site.machines[machine].running()?;
    if view.leader_of(machine).is_some() || !view.tables(machine).voters.contains(&own.join) {
        return None;
    }

    // A starting process waits for the replies of the members that it reaches.
    if be_refused(view, machine).is_some() {
        return None;
    }

    let taken = view.groups.iter().fold(0, |taken, group| taken | group);
    let group = view.possible_followers(machine) & !taken;
    view.is_majority(machine, group).then_some(ModelStep::Elected(machine, group))
}

/// The addresses that a running member greets.
pub(crate) fn greeted_addresses(view: &SiteView<'_>, machine: usize) -> Vec<u8> {
    let members = view.tables(machine).members.iter();
    let mut addresses = LISTED.to_vec();
    match (view.leader_of(machine), view.rules) {
        (None, ModelRules::Release0_6) => {}
        (None, _) => addresses.extend(members.map(|member| member.host.address)),
        (Some(leader), ModelRules::Current | ModelRules::Release0_7) if leader == machine => {
            for online in members.filter(|member| view.runner_of(view.groups[leader], member.join).is_some())
            {
                addresses.retain(|address| *address != online.host.address);
            }
        }
        (Some(_), _) => addresses.clear(),
    }

    addresses.sort_unstable();
    addresses.dedup();
    addresses.retain(|address| *address != view.site.machines[machine].host.address);
    addresses
}

/// The answers of its cluster's members to a running member's greetings.
pub(crate) fn member_answers(view: &SiteView<'_>, machine: usize) -> Vec<MemberAnswer> {
    let cluster = view.tree.entry(view.join_of(machine)).cluster;
    let peers =
        greeted_addresses(view, machine).into_iter().filter_map(|to| view.site.machine_at(machine, to));
    peers
        .filter(|peer| view.tables(*peer).cluster == cluster)
        .filter_map(|peer| view.greeting(peer, machine).or_else(|| restore::withdrawn_answer(view, peer)))
        .collect()
}

fn learn_of_newer_history(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    view.site.machines[machine].running()?;
    let answers = member_answers(view, machine);
    if answers.is_empty() {
        return None;
    }

    let is_outdated = match view.rules {
        ModelRules::Current | ModelRules::Release0_7 => {
            let standing =
                judge_standing(&view.tables(machine).summary, view.leader_of(machine).is_some(), &answers);
            matches!(standing, MemberStanding::Outdated(_))
        }
        ModelRules::Release0_6 => answers.iter().any(|answer| answer.has_quorum && !answer.knows_caller),
    };
    is_outdated.then_some(ModelStep::Refused(machine, ModelRefusal::Outdated))
}

fn change_voters(view: &SiteView<'_>, leader: usize) -> Option<ModelStep> {
    let group = Some(view.groups[leader]).filter(|group| *group != 0)?;
    let tables = view.tables(leader);
    let has_idle_learner = machines_in(group).any(|machine| !tables.voters.contains(&view.join_of(machine)));
    let has_lost_voter = tables.voters.iter().any(|voter| view.runner_of(group, *voter).is_none());
    let is_full = tables.voters.len() == 3 && tables.members.len() < 5 && !has_lost_voter;
    if is_full || !(has_idle_learner || has_lost_voter) {
        return None;
    }

    let members = view.member_views(leader);
    let me = view.id_of(view.join_of(leader));
    let change = next_change(&MembershipView {
        leader: me,
        next_leader: Some(me),
        voters: tables.voters.iter().map(|voter| view.id_of(*voter)).collect(),
        learners: members.iter().map(|member| member.id).collect(),
        members,
        now: Millis(u64::MAX / 2),
        ..MembershipView::default()
    });

    let MembershipChange::SetVoters(voters) = change? else { return None };
    Some(ModelStep::SetVoters(leader, tables.mask(|member| voters.contains(&view.id_of(member.join)))))
}

/// Commits a command on a leader and its `group`. A learner that lags catches up in a step of its own.
pub(crate) fn commit(
    site: &mut ModelSite,
    tree: &mut HistoryTree,
    leader: usize,
    group: u8,
    command: ModelCommand,
) {
    let before = site.machines[leader].disk.map_or(NO_ENTRY, |disk| disk.log);
    let entry = tree.append(before, command, CommitStamp { machine: leader, clock: site.clock });

    for (number, machine) in site.machines.iter_mut().enumerate() {
        if let Some(disk) = machine.disk.as_mut().filter(|_| has_bit(group, number))
            && (disk.log == before || tree.entry(before).voters.contains(&disk.join))
        {
            disk.log = entry;
        }
    }
}

impl ModelStep {
    /// `groups` are those of the state before the step.
    pub(crate) fn apply(self, site: &mut ModelSite, tree: &mut HistoryTree, groups: [u8; MACHINES]) {
        let log_of =
            |site: &ModelSite, machine: usize| site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.log);
        let join_of =
            |site: &ModelSite, machine: usize| site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.join);
        let new_disk = |join, log| Some(ModelDisk { join, log, refusal: None, is_copy: false });

        match self {
            ModelStep::ExitAsDuplicate(machine) | ModelStep::ExitAsRemoved(machine) => {
                site.machines[machine].process = ModelProcess::Ended;
            }
            ModelStep::Refused(machine, refusal) => {
                site.machines[machine].refuse(refusal);

                // A clone that a quorum has admitted counts as its original, moved.
                let row = tree.entry(log_of(site, machine)).member(join_of(site, machine));
                let was_admitted = row.is_some_and(|row| usize::from(row.host.address) == CLONE);
                site.is_clone_evident |=
                    machine == CLONE && refusal == ModelRefusal::Duplicate && !was_admitted;
            }
            ModelStep::SetAddress(machine, leader) => {
                let command =
                    ModelCommand::SetAddress(join_of(site, machine), site.machines[machine].host.address);
                commit(site, tree, leader, groups[leader], command);
            }
            ModelStep::ContinueAlone(machine) => {
                commit(site, tree, machine, 1 << machine, ModelCommand::Recover(join_of(site, machine)));
                site.machines[machine].disk =
                    site.machines[machine].disk.map(|disk| ModelDisk { refusal: None, ..disk });
                site.machines[machine].boot();
            }
            ModelStep::Elected(leader, group) => {
                site.machines[leader].process = ModelProcess::Leading;
                commit(site, tree, leader, group, ModelCommand::Claim);
            }
            ModelStep::CatchUp(machine, leader) => {
                let log = log_of(site, leader);
                site.machines[machine].disk =
                    site.machines[machine].disk.map(|disk| ModelDisk { log, ..disk });
            }
            ModelStep::SetVoters(leader, voters) => {
                commit(site, tree, leader, groups[leader], ModelCommand::SetVoters(voters));
            }
            ModelStep::Callers(machine, callers) => {
                site.machines[machine].process = ModelProcess::Waiting { callers }
            }
            ModelStep::Found(machine) => {
                let command = ModelCommand::Found(site.machines[machine].host);
                let first = tree.append(NO_ENTRY, command, CommitStamp { machine, clock: site.clock });
                site.machines[machine].disk = new_disk(first, first);
                site.machines[machine].boot();
            }
            ModelStep::Join { machine, leader, replaced, name } => {
                let command = ModelCommand::Join(ModelHost { name, ..site.machines[machine].host }, replaced);
                commit(site, tree, leader, groups[leader], command);
                site.machines[machine].disk = new_disk(log_of(site, leader), NO_ENTRY);
                site.machines[machine].boot();
            }
        }
    }
}
