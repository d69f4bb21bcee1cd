//! What happens to the machines, the operators' commands, and the repairs.

use quire_coordinator::raft::readiness::{OwnState, QuorumView};

use crate::log::{HistoryTree, ModelCommand, ModelHost, NO_ENTRY};
use crate::site::{
    CLONE, LISTED, MACHINES, ModelDisk, ModelMachine, ModelProcess, ModelRules, ModelSite, SiteView,
    machines_in,
};
use crate::steps::commit;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccidentKind {
    Crash,
    Wipe,
    Revert,
    Clone,
    Partition,
    RotateCa,
    Recover,
    /// All machines return to backups that were taken one after the other.
    Restore,
    /// The listed machines exchange their addresses, and the other gets a new one.
    Move,
    /// A clone that boots under a host name of its own.
    RenamedClone,
    /// Automation replaces a machine once `ok-to-stop` allows it.
    ReplaceWhenAllowed,
    /// Automation replaces a machine once the one that it replaced before is ready.
    ReplaceWhenReady,
}

/// The first number is the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelEvent {
    Crash(usize),
    Wipe(usize),
    Revert(usize, ModelDisk),
    Clone {
        machine: usize,
        is_renamed: bool,
    },
    /// The backups were taken in this order.
    Restore([usize; CLONE]),
    Move,
    /// The machines of the mask are cut from the others.
    Partition(u8),
    RotateCa(usize),
    Recover(usize),
    Replace {
        machine: usize,
        is_renamed: bool,
    },
    Restart(usize),
    Reconnect,
}

/// Each machine alone, and the first with each other one.
const PARTITIONS: [u8; 7] = [0b0001, 0b0010, 0b0100, 0b1000, 0b0011, 0b0101, 0b1001];

/// Each machine is the last once.
const BACKUP_ORDERS: [[usize; CLONE]; 4] = [[0, 1, 2, 3], [3, 2, 1, 0], [3, 0, 1, 2], [2, 3, 0, 1]];
/// Where the unlisted machine moves to.
const NEW_ADDRESS: u8 = 15;

/// The accidents of a kind that can happen now. `earlier` has each machine's earlier disks.
pub(crate) fn possible_accidents(
    view: &SiteView<'_>,
    kind: AccidentKind,
    earlier: &[Vec<ModelDisk>; MACHINES],
    is_settled: bool,
) -> Vec<ModelEvent> {
    let machines = &view.site.machines;
    let running = || (0..CLONE).filter(|machine| machines[*machine].running().is_some());
    let with_disk = || (0..CLONE).filter(|machine| machines[*machine].disk.is_some());
    let replacements = |machine| [false, true].map(|is_renamed| ModelEvent::Replace { machine, is_renamed });

    match kind {
        AccidentKind::Crash => running().map(ModelEvent::Crash).collect(),
        AccidentKind::Wipe => with_disk().map(ModelEvent::Wipe).collect(),
        AccidentKind::Revert => {
            let reverts =
                |machine: usize| earlier[machine].iter().map(move |disk| ModelEvent::Revert(machine, *disk));
            (0..CLONE).flat_map(reverts).collect()
        }
        AccidentKind::Clone | AccidentKind::RenamedClone if machines[CLONE].disk.is_none() => {
            let is_renamed = kind == AccidentKind::RenamedClone;
            with_disk().map(|machine| ModelEvent::Clone { machine, is_renamed }).collect()
        }
        AccidentKind::Restore if is_settled => BACKUP_ORDERS.map(ModelEvent::Restore).to_vec(),
        AccidentKind::Move if is_settled => vec![ModelEvent::Move],
        AccidentKind::Partition if view.site.cut_off == 0 => PARTITIONS.map(ModelEvent::Partition).to_vec(),
        AccidentKind::Clone
        | AccidentKind::RenamedClone
        | AccidentKind::Restore
        | AccidentKind::Move
        | AccidentKind::Partition => Vec::new(),
        AccidentKind::RotateCa => {
            running().filter(|leader| can_rotate(view, *leader)).map(ModelEvent::RotateCa).collect()
        }
        AccidentKind::Recover => {
            running().filter(|machine| can_recover(view, *machine)).map(ModelEvent::Recover).collect()
        }
        AccidentKind::ReplaceWhenAllowed => {
            running().filter(|machine| may_stop(view, *machine)).flat_map(replacements).collect()
        }
        AccidentKind::ReplaceWhenReady => {
            let may_go_on = view.site.replaced.map_or(is_settled, |machine| is_ready(view, machine.into()));
            running().filter(|_| may_go_on).flat_map(replacements).collect()
        }
    }
}

pub(crate) fn possible_repairs(site: &ModelSite) -> Vec<ModelEvent> {
    let crashed = (0..MACHINES).filter(|machine| site.machines[*machine].process == ModelProcess::Crashed);
    crashed.map(ModelEvent::Restart).chain((site.cut_off != 0).then_some(ModelEvent::Reconnect)).collect()
}

/// A rotation ends only once every member has a new certificate.
fn can_rotate(view: &SiteView<'_>, leader: usize) -> bool {
    view.groups[leader] != 0 && view.member_views(leader).iter().all(|member| member.caught_up)
}

/// `recover` refuses while this node, or a member that answers it, has a quorum.
fn can_recover(view: &SiteView<'_>, machine: usize) -> bool {
    let objects = |other: usize| {
        view.leader_of(other).is_some() && (other == machine || view.listens_to(other, machine))
    };
    view.tables(machine).member(view.join_of(machine)).is_some() && !(0..MACHINES).any(objects)
}

/// What a machine knows once it has the leader's latest claim; `None` without a quorum or tables.
fn quorum_view(view: &SiteView<'_>, machine: usize) -> Option<QuorumView> {
    let leader = view
        .leader_of(machine)
        .filter(|leader| view.tables(*leader).index() == view.tables(machine).index())?;
    Some(QuorumView {
        leader: Some(view.id_of(view.join_of(leader))),
        members: view.member_views(leader),
        voter_sets: vec![view.tables(leader).voters.iter().map(|voter| view.id_of(*voter)).collect()],
        ..QuorumView::default()
    })
}

fn may_stop(view: &SiteView<'_>, machine: usize) -> bool {
    quorum_view(view, machine)
        .is_some_and(|quorum| quorum.ok_to_stop(view.id_of(view.join_of(machine))).is_ok())
}

fn is_ready(view: &SiteView<'_>, machine: usize) -> bool {
    let own = OwnState { id: view.id_of(view.join_of(machine)), is_caught_up: true, ..OwnState::default() };
    quorum_view(view, machine)
        .is_some_and(|quorum| view.rules == ModelRules::Release0_6 || quorum.readiness(own).is_ok())
}

/// Lets time pass, in which each leader commits much.
pub(crate) fn work(site: &mut ModelSite, tree: &mut HistoryTree, groups: [u8; MACHINES]) {
    for leader in (0..MACHINES).filter(|leader| groups[*leader] != 0) {
        let disks = || machines_in(groups[leader]).filter_map(|machine| site.machines[machine].disk);
        let tables = tree.entry(site.machines[leader].disk.map_or(NO_ENTRY, |disk| disk.log));
        let acked = tables.mask(|member| disks().any(|disk| disk.join == member.join));
        commit(site, tree, leader, groups[leader], ModelCommand::Work(acked));
    }
}

impl ModelEvent {
    pub(crate) fn is_repair(self) -> bool {
        matches!(self, ModelEvent::Restart(_) | ModelEvent::Reconnect)
    }

    /// `groups` are those of the state before the event.
    pub(crate) fn apply(self, site: &mut ModelSite, tree: &mut HistoryTree, groups: [u8; MACHINES]) {
        site.clock += 1;
        site.accidents += u8::from(!self.is_repair());

        let boot_from = |machine: &mut ModelMachine, disk: Option<ModelDisk>| {
            machine.disk = disk.map(|disk| ModelDisk { is_copy: true, ..disk });
            machine.boot();
        };
        match self {
            ModelEvent::Crash(machine) => site.machines[machine].process = ModelProcess::Crashed,
            ModelEvent::Wipe(machine) => boot_from(&mut site.machines[machine], None),
            ModelEvent::Revert(machine, disk) => boot_from(&mut site.machines[machine], Some(disk)),
            ModelEvent::Restore(order) => {
                let backups = order.map(|machine| {
                    work(site, tree, groups);
                    (machine, site.machines[machine].disk)
                });
                backups.into_iter().for_each(|(machine, disk)| boot_from(&mut site.machines[machine], disk));
            }
            ModelEvent::Move => {
                for machine in &mut site.machines[..CLONE] {
                    let position = LISTED.iter().position(|listed| *listed == machine.host.address);
                    machine.host.address =
                        position.map_or(NEW_ADDRESS, |position| LISTED[(position + 1) % LISTED.len()]);
                    machine.boot();
                }
                site.has_moved = true;
            }
            ModelEvent::Clone { machine, is_renamed } => {
                let original = site.machines[machine];
                let name = if is_renamed { CLONE as u8 } else { original.host.name };
                site.machines[CLONE].host = ModelHost { name, address: CLONE as u8 };
                site.is_clone_evident = is_renamed;
                boot_from(&mut site.machines[CLONE], original.disk);
                site.machines[machine].disk = site.machines[CLONE].disk;
            }
            ModelEvent::Partition(cut_off) => site.cut_off = cut_off,
            ModelEvent::RotateCa(leader) => {
                commit(site, tree, leader, groups[leader], ModelCommand::RotateCa)
            }
            ModelEvent::Recover(machine) => {
                let keep = site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.join);
                commit(site, tree, machine, 1 << machine, ModelCommand::Recover(keep));
                site.has_recovered = true;
            }
            ModelEvent::Replace { machine, is_renamed } => {
                if is_renamed {
                    let unused = CLONE as u8 + site.accidents;
                    site.machines[machine].host = ModelHost { name: unused, address: unused };
                }
                boot_from(&mut site.machines[machine], None);
                site.replaced = Some(machine as u8);
            }
            ModelEvent::Restart(machine) => site.machines[machine].boot(),
            ModelEvent::Reconnect => site.cut_off = 0,
        }
    }
}
