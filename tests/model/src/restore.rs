//! What nodes without a quorum do when they hear of withdrawn ones.

use quire_coordinator::raft::cloning::DataOrigin;
use quire_coordinator::raft::healing::MemberAnswer;
use quire_coordinator::raft::restore::{DataHolder, RestoreStep, RestoreView};
use quire_proto::cluster::GreetingNode;

use crate::log::NO_ENTRY;
use crate::newcomer::callers_of;
use crate::site::{LISTED, MACHINES, ModelProcess, ModelRefusal, ModelRules, SiteView};
use crate::steps::ModelStep;

fn is_withdrawn(view: &SiteView<'_>, machine: usize) -> bool {
    let own = view.site.machines[machine];
    matches!(own.process, ModelProcess::Waiting { .. })
        && own.disk.is_some_and(|disk| disk.refusal != Some(ModelRefusal::Diverged))
        && view.origin(machine) != DataOrigin::Clone
}

/// What a withdrawn node shows a running one. That can prove a revert to when the latter was alone.
pub(crate) fn withdrawn_answer(view: &SiteView<'_>, machine: usize) -> Option<MemberAnswer> {
    (view.rules == ModelRules::Current && is_withdrawn(view, machine)).then(|| MemberAnswer {
        history: Some(view.tables(machine).summary.clone()),
        ..MemberAnswer::default()
    })
}

fn holder(view: &SiteView<'_>, machine: usize, caller: usize) -> Option<DataHolder> {
    let answer = view.greeting(machine, caller);
    if answer.is_none() && !is_withdrawn(view, machine) {
        return None;
    }

    let row = view.site.machines[machine].host.row(view.id_of(view.join_of(machine)).0);
    Some(DataHolder {
        node: GreetingNode {
            id: row.id,
            name: row.name,
            address: row.address,
            is_withdrawn: answer.is_none(),
        },
        history: view.tables(machine).summary.clone(),
        has_quorum: view.leader_of(machine).is_some(),
        knows_caller: answer.is_some_and(|answer| answer.knows_caller),
    })
}

pub(crate) fn decide(view: &SiteView<'_>, machine: usize) -> Option<RestoreStep> {
    let tables = view.tables(machine);
    let lacks_quorum = tables.cluster != NO_ENTRY && view.leader_of(machine).is_none();
    if view.rules != ModelRules::Current
        || !lacks_quorum
        || !(0..MACHINES).any(|other| is_withdrawn(view, other))
    {
        return None;
    }

    // A node greets the listed peers, its members, and those that have greeted it.
    let greets = |from: usize, to: usize| {
        let address = view.site.machines[to].host.address;
        LISTED.contains(&address)
            || view.tables(from).members.iter().any(|member| member.host.address == address)
    };
    let is_asked = |other: &usize| {
        view.site.reaches(machine, *other)
            && view.tree.entry(view.join_of(*other)).cluster == tables.cluster
            && (greets(machine, *other) || greets(*other, machine))
    };
    let own = holder(view, machine, machine)?;
    let answers =
        Vec::from_iter((0..MACHINES).filter(is_asked).filter_map(|other| holder(view, other, machine)));

    let callers = callers_of(view, machine).unwrap_or(0);
    let expected = (0..16).filter(|address| LISTED.contains(address) || callers >> address & 1 == 1);
    let mut silent_peers = Vec::from_iter(expected.map(|address| address.to_string()));
    silent_peers.retain(|address| answers.iter().all(|answer| answer.node.address != *address));
    let voter_sets = [tables.voters.iter().map(|voter| view.id_of(*voter).0).collect()];
    RestoreView {
        own: &own,
        members: &tables.rows(),
        voter_sets: &voter_sets,
        answers: &answers,
        silent_peers: &silent_peers,
    }
    .decide()
}

pub(crate) fn continue_or_withdraw(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    match decide(view, machine)? {
        RestoreStep::Continue { .. } => Some(ModelStep::ContinueAlone(machine)),
        RestoreStep::Withdraw => Some(ModelStep::Refused(machine, ModelRefusal::Outdated)),
        RestoreStep::Wait(_) => None,
    }
}
