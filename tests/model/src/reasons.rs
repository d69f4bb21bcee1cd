//! Why a node of a settled site says that it waits, and whether that is true.

use quire_coordinator::raft::founding::FoundingStep;
use quire_coordinator::raft::healing::{MemberStanding, judge_standing};
use quire_coordinator::raft::restore::{RestoreObstacle, RestoreStep};

use crate::site::{CLONE, MACHINES, ModelProcess, ModelRefusal, SiteView};
use crate::steps::member_answers;
use crate::{newcomer, restore};

#[derive(Clone, Copy, Debug)]
enum WaitReason {
    /// Other nodes must start, or an operator must recover without them.
    NodesMissing,
    /// An operator must choose between histories.
    TwoHistories,
    NameInUse,
    /// The cluster has never known the node, which has exited.
    Unknown,
}

fn existing(view: &SiteView<'_>) -> std::ops::Range<usize> {
    0..if view.site.machines[CLONE].disk.is_some() { MACHINES } else { CLONE }
}

/// Whether every machine has a quorum, or states a true reason to wait.
pub(crate) fn is_explained(view: &SiteView<'_>) -> bool {
    let mut waiting = existing(view).filter(|machine| view.leader_of(*machine).is_none());
    waiting.all(|machine| stated_reason(view, machine).is_some_and(|reason| is_true(view, machine, reason)))
}

fn stated_reason(view: &SiteView<'_>, machine: usize) -> Option<WaitReason> {
    if let Some(RestoreStep::Wait(wait)) = restore::decide(view, machine) {
        let has_diverged = matches!(wait.obstacle, RestoreObstacle::Diverged(_));
        return Some(if has_diverged { WaitReason::TwoHistories } else { WaitReason::NodesMissing });
    }
    if view.site.machines[machine].process == ModelProcess::Ended {
        return Some(WaitReason::Unknown);
    }

    match newcomer::decide(view, machine) {
        Some((FoundingStep::Wait(_), _)) => Some(WaitReason::NodesMissing),
        Some((FoundingStep::AwaitChoice(_), _)) => Some(WaitReason::TwoHistories),
        Some((FoundingStep::Join(_), _)) => Some(WaitReason::NameInUse),
        Some((FoundingStep::Found, _)) => None,
        None => match judge_standing(&view.tables(machine).summary, false, &member_answers(view, machine)) {
            MemberStanding::Diverged(_) => Some(WaitReason::TwoHistories),
            MemberStanding::Sound => Some(WaitReason::NodesMissing),
            _ => None,
        },
    }
}

fn is_true(view: &SiteView<'_>, machine: usize, reason: WaitReason) -> bool {
    let machines = &view.site.machines;
    let disks = || machines.iter().filter_map(|machine| machine.disk);
    let is_contradicted =
        |other: usize| machines[other].disk.is_some_and(|disk| disk.refusal == Some(ModelRefusal::Diverged));

    match reason {
        WaitReason::NodesMissing => existing(view).any(|other| {
            let tables = view.tables(other);
            tables.index() == 0 || tables.cluster != view.tables(machine).cluster || is_contradicted(other)
        }),
        // The other history may have been reverted since.
        WaitReason::TwoHistories if is_contradicted(machine) => true,
        WaitReason::TwoHistories => disks().any(|one| {
            disks().any(|other| !view.tree.contains(one.log.max(other.log), one.log.min(other.log)))
        }),
        WaitReason::NameInUse => {
            view.former_self(CLONE).is_some_and(|clone| clone.host.name == machines[machine].host.name)
        }
        WaitReason::Unknown => view.tables(machine).index() == 0,
    }
}
