//! One state of the machines, and what follows from it: who reaches, admits and follows whom.

use quire_coordinator::raft::cloning::{DataOrigin, MachineFacts};
use quire_coordinator::raft::healing::MemberAnswer;
use quire_coordinator::raft::history;
use quire_coordinator::raft::introduction::{StrangerVerdict, check_introduction, judge_stranger};
use quire_coordinator::raft::membership::MemberView;
use quire_proto::cluster::{AttendRequest, Seen};
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Member;

use crate::log::{EntryId, HistoryTree, ModelEntry, ModelHost, ModelMember, NO_ENTRY};

/// The machines with these addresses are in `--peers`.
pub(crate) const LISTED: [u8; 3] = [0, 1, 2];
/// The machine that exists only once another has been cloned.
pub(crate) const CLONE: usize = 4;
pub(crate) const MACHINES: usize = 5;

/// Which release's rules the nodes follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelRules {
    Current,
    /// Only an operator recovers, a clone inherits its original's name, and greetings carry no address.
    Release0_7,
    /// Greetings carry no history, only nodes without a quorum send them, and every node with a quorum is ready.
    Release0_6,
}

/// The marker file of a refused data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ModelRefusal {
    Outdated,
    Diverged,
    Duplicate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ModelDisk {
    pub(crate) join: EntryId,
    /// The last entry of its log.
    pub(crate) log: EntryId,
    pub(crate) refusal: Option<ModelRefusal>,
    /// It was reverted or cloned. Only the checker knows that.
    pub(crate) is_copy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum ModelProcess {
    /// It has exited for good, or the machine does not exist.
    #[default]
    Ended,
    Crashed,
    /// It has no usable data. `callers` has a bit for each address from which a member has called.
    Waiting {
        callers: u16,
    },
    Following,
    Leading,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ModelMachine {
    pub(crate) host: ModelHost,
    pub(crate) disk: Option<ModelDisk>,
    pub(crate) process: ModelProcess,
}

impl ModelMachine {
    pub(crate) fn boot(&mut self) {
        let is_usable = self.disk.is_some_and(|disk| disk.refusal.is_none());
        self.process = if is_usable { ModelProcess::Following } else { ModelProcess::Waiting { callers: 0 } };
    }

    pub(crate) fn refuse(&mut self, refusal: ModelRefusal) {
        self.disk = self.disk.map(|disk| ModelDisk { refusal: Some(refusal), ..disk });
        self.boot();
    }

    /// The disk, if a member runs on it.
    pub(crate) fn running(&self) -> Option<ModelDisk> {
        self.disk.filter(|_| matches!(self.process, ModelProcess::Following | ModelProcess::Leading))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ModelSite {
    pub(crate) machines: [ModelMachine; MACHINES],
    /// A bit for each machine on the other side of a partition.
    pub(crate) cut_off: u8,
    pub(crate) accidents: u8,
    /// How many of them struck in the middle of the nodes' reaction to another.
    pub(crate) interruptions: u8,
    /// Counts the accidents and repairs.
    pub(crate) clock: u8,
    pub(crate) has_recovered: bool,
    pub(crate) has_moved: bool,
    /// The clone has its own host name, or has run beside its original.
    pub(crate) is_clone_evident: bool,
    /// An accident has left no majority of the voters, or has made a second one.
    pub(crate) may_need_operator: bool,
    /// The machine that automation has replaced last.
    pub(crate) replaced: Option<u8>,
}

impl ModelSite {
    pub(crate) fn from_template() -> Self {
        let mut site = ModelSite::default();
        for (number, machine) in (0..).zip(&mut site.machines[..CLONE]) {
            machine.host = ModelHost { name: number, address: number };
            machine.boot();
        }
        site
    }

    pub(crate) fn reaches(&self, one: usize, other: usize) -> bool {
        has_bit(self.cut_off, one) == has_bit(self.cut_off, other)
    }

    /// The machine that `from` reaches at an address.
    pub(crate) fn machine_at(&self, from: usize, address: u8) -> Option<usize> {
        let is_there = |other: &usize| {
            let machine = &self.machines[*other];
            machine.host.address == address
                && !matches!(machine.process, ModelProcess::Ended | ModelProcess::Crashed)
        };
        (0..MACHINES).find(is_there).filter(|other| self.reaches(from, *other))
    }
}

pub(crate) fn has_bit(mask: u8, machine: usize) -> bool {
    mask >> machine & 1 == 1
}

pub(crate) fn machines_in(mask: u8) -> impl Iterator<Item = usize> {
    (0..MACHINES).filter(move |machine| has_bit(mask, *machine))
}

/// A member's reply to another's introduction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelVerdict {
    Welcome,
    NoAnswer,
    RefusesCaller,
    RefusesItself,
}

/// A state with its histories.
#[derive(Clone, Copy)]
pub(crate) struct SiteView<'a> {
    pub(crate) site: &'a ModelSite,
    pub(crate) tree: &'a HistoryTree,
    pub(crate) rules: ModelRules,
    /// For each leader with a quorum, the mask of its followers and itself.
    pub(crate) groups: [u8; MACHINES],
}

impl<'a> SiteView<'a> {
    pub(crate) fn new(site: &'a ModelSite, tree: &'a HistoryTree, rules: ModelRules) -> Self {
        let mut view = SiteView { site, tree, rules, groups: [0; MACHINES] };
        for leader in (0..MACHINES).filter(|leader| site.machines[*leader].process == ModelProcess::Leading) {
            let group = view.possible_followers(leader);
            view.groups[leader] = if view.is_majority(leader, group) { group } else { 0 };
        }
        view
    }

    pub(crate) fn tables(&self, machine: usize) -> &'a ModelEntry {
        self.tree.entry(self.site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.log))
    }

    pub(crate) fn join_of(&self, machine: usize) -> EntryId {
        self.site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.join)
    }

    pub(crate) fn id_of(&self, join: EntryId) -> NodeId {
        NodeId(self.tree.entry(join).index())
    }

    /// The leader with a quorum that this machine follows, or is.
    pub(crate) fn leader_of(&self, machine: usize) -> Option<usize> {
        (0..MACHINES).find(|leader| has_bit(self.groups[*leader], machine))
    }

    fn ca_of(&self, disk: ModelDisk) -> EntryId {
        self.tree.entry(disk.log.max(disk.join)).ca
    }

    pub(crate) fn origin(&self, machine: usize) -> DataOrigin {
        let ModelMachine { host, disk, .. } = self.site.machines[machine];
        let row =
            self.former_self(machine).filter(|row| row.host != host && self.rules == ModelRules::Current);
        let Some(row) = row else { return DataOrigin::SameMachine };

        let facts = MachineFacts {
            address: &host.address.to_string(),
            is_renamed: host.name != row.host.name,
            was_duplicate: disk.is_some_and(|disk| disk.refusal == Some(ModelRefusal::Duplicate)),
            listed: &LISTED.map(|address| address.to_string()),
        };
        facts.origin(&row.host.row(row.id))
    }

    /// The member whose data a machine has, as that data describes it.
    pub(crate) fn former_self(&self, machine: usize) -> Option<&'a ModelMember> {
        let join = self.join_of(machine);
        self.tables(machine).member(join).or_else(|| self.tree.entry(join).member(join))
    }

    /// Whether `machine` has the address of `other` from its tables or a greeting.
    fn finds(&self, machine: usize, other: usize) -> bool {
        let address = self.site.machines[other].host.address;
        let row = self.tables(machine).member(self.join_of(other));
        row.is_some_and(|row| row.host.address == address)
            || (self.rules == ModelRules::Current && LISTED.contains(&address))
    }

    /// The reply of `judge` to the introduction of `caller`.
    pub(crate) fn verdict(&self, judge: usize, caller: usize) -> ModelVerdict {
        let disks = self.site.machines[judge].running().zip(self.site.machines[caller].running());
        let Some((own, calling)) = disks.filter(|_| self.site.reaches(judge, caller)) else {
            return ModelVerdict::NoAnswer;
        };
        if self.ca_of(own) != self.ca_of(calling) || own.join == calling.join {
            return ModelVerdict::NoAnswer;
        }
        if self.site.has_moved && !self.finds(judge, caller) && !self.finds(caller, judge) {
            return ModelVerdict::NoAnswer;
        }

        let tables = self.tables(judge);
        if let Some(member) = tables.member(calling.join) {
            let seen = Seen { acked: member.acked, ..Seen::default() };
            let request = AttendRequest { last: self.tables(caller).index(), ..AttendRequest::default() };
            let checked = check_introduction(None, &seen, &request);
            return if checked.is_ok() { ModelVerdict::Welcome } else { ModelVerdict::RefusesCaller };
        }

        let id = self.id_of(calling.join).0;
        if tables.members.iter().any(|member| member.id == id) {
            return ModelVerdict::NoAnswer;
        }
        if tables.voters != [own.join] {
            return if tables.index() >= id { ModelVerdict::RefusesCaller } else { ModelVerdict::Welcome };
        }
        match judge_stranger(id, self.tree.contains(own.log, calling.join), tables.index()) {
            StrangerVerdict::OwnRollback => ModelVerdict::RefusesItself,
            StrangerVerdict::Unknown => ModelVerdict::NoAnswer,
            StrangerVerdict::Removed => ModelVerdict::RefusesCaller,
        }
    }

    /// Whether `machine` takes Raft's messages from `leader`.
    pub(crate) fn listens_to(&self, machine: usize, leader: usize) -> bool {
        self.tables(leader).member(self.join_of(machine)).is_some()
            && self.verdict(leader, machine) == ModelVerdict::Welcome
            && self.verdict(machine, leader) == ModelVerdict::Welcome
    }

    /// The mask of `leader` and the machines whose log it can continue.
    pub(crate) fn possible_followers(&self, leader: usize) -> u8 {
        let log_of = |machine: usize| self.site.machines[machine].disk.map_or(NO_ENTRY, |disk| disk.log);
        let follows = |machine: &usize| {
            self.site.machines[*machine].process == ModelProcess::Following
                && self.tree.contains(log_of(leader), log_of(*machine))
                && self.listens_to(*machine, leader)
        };
        (0..MACHINES).filter(follows).fold(1 << leader, |mask, machine| mask | 1 << machine)
    }

    /// The machine in `group` that runs the node of this join.
    pub(crate) fn runner_of(&self, group: u8, join: EntryId) -> Option<usize> {
        machines_in(group).find(|machine| self.join_of(*machine) == join)
    }

    /// Whether `group` has a majority of the voters in the tables of `machine`.
    pub(crate) fn is_majority(&self, machine: usize, group: u8) -> bool {
        let voters = &self.tables(machine).voters;
        2 * voters.iter().filter(|voter| self.runner_of(group, **voter).is_some()).count() > voters.len()
    }

    /// The members as a leader sees them, long after the last one came or went.
    pub(crate) fn member_views(&self, leader: usize) -> Vec<MemberView> {
        let tables = self.tables(leader);
        let mut views = Vec::new();
        for member in &tables.members {
            let runner = self.runner_of(self.groups[leader], member.join);
            let is_caught_up = runner.is_some_and(|runner| self.tables(runner).index() == tables.index());
            let row = Member { id: member.id, ..Member::default() };
            views.push(MemberView::of(&row, runner.is_some(), Millis(0), is_caught_up));
        }
        views
    }

    /// The reply of a member to a greeting; `None` while it has no tables.
    pub(crate) fn greeting(&self, member: usize, caller: usize) -> Option<MemberAnswer> {
        self.site.machines[member].running().filter(|disk| disk.log != NO_ENTRY)?;
        let tables = self.tables(member);
        let is_known = |disk: ModelDisk| tables.member(disk.join).is_some() && self.ca_of(disk) == tables.ca;
        let history = (self.rules != ModelRules::Release0_6).then(|| tables.summary.clone());

        Some(MemberAnswer {
            cluster_id: tables.cluster.to_be_bytes().to_vec().into(),
            has_quorum: self.leader_of(member).is_some(),
            is_lone_founder: history.as_ref().is_some_and(history::is_of_lone_founder),
            history,
            knows_caller: self.site.machines[caller].running().is_some_and(is_known),
        })
    }
}
