//! All committed histories, as a tree of entries that the states share. An entry has the tables that result from it.

use std::collections::HashMap;

use quire_coordinator::raft::history::{base_of, next_base};
use quire_proto::cluster::{HistoryMark, HistorySummary};
use quire_proto::store::Member;

/// A position in the tree. That of a join also stands for the node's key and data directory.
pub(crate) type EntryId = u32;
/// The end of an empty log.
pub(crate) const NO_ENTRY: EntryId = 0;

/// A machine's host name and address, as numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ModelHost {
    pub(crate) name: u8,
    pub(crate) address: u8,
}

/// The masks have a bit for each position in the members table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ModelCommand {
    Found(ModelHost),
    Claim,
    /// A long stretch of renewals and readings, which these members have acknowledged.
    Work(u16),
    /// The new node replaces these members.
    Join(ModelHost, u16),
    SetVoters(u16),
    RotateCa,
    SetAddress(EntryId, u8),
    Recover(EntryId),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ModelMember {
    pub(crate) join: EntryId,
    pub(crate) id: u64,
    pub(crate) host: ModelHost,
    pub(crate) acked: u64,
}

impl ModelHost {
    pub(crate) fn row(self, id: u64) -> Member {
        Member { id, name: self.name.to_string(), address: self.address.to_string(), ..Member::default() }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelEntry {
    pub(crate) parent: EntryId,
    /// The entries that made the cluster and its CA.
    pub(crate) cluster: EntryId,
    pub(crate) ca: EntryId,
    pub(crate) members: Vec<ModelMember>,
    pub(crate) voters: Vec<EntryId>,
    pub(crate) may_return: Vec<ModelMember>,
    pub(crate) summary: HistorySummary,
}

impl ModelEntry {
    pub(crate) fn index(&self) -> u64 {
        self.summary.applied
    }

    pub(crate) fn member(&self, join: EntryId) -> Option<&ModelMember> {
        self.members.iter().find(|member| member.join == join)
    }

    pub(crate) fn rows(&self) -> Vec<Member> {
        self.members.iter().map(|member| member.host.row(member.id)).collect()
    }

    /// The mask of the members for which `is_selected` holds.
    pub(crate) fn mask(&self, is_selected: impl Fn(&ModelMember) -> bool) -> u16 {
        self.members
            .iter()
            .enumerate()
            .map(|(position, member)| u16::from(is_selected(member)) << position)
            .sum()
    }

    fn selected(&self, mask: u16) -> Vec<ModelMember> {
        let members = self.members.iter().enumerate();
        members.filter(|(position, _)| mask >> position & 1 == 1).map(|(_, member)| *member).collect()
    }

    fn apply(&mut self, id: EntryId, command: ModelCommand, clock: u8) {
        // Each stretch is longer than all earlier ones, so that a branch can overtake the history that it left.
        self.summary.applied += if matches!(command, ModelCommand::Work(_)) { 64 << (2 * clock) } else { 1 };
        let index = self.index();
        let mark = HistoryMark { index, at_ms: id.into() };

        match command {
            ModelCommand::Found(host) => {
                self.cluster = id;
                self.ca = id;
                self.members = vec![ModelMember { join: id, id: index, host, acked: 0 }];
                self.voters = vec![id];
                self.summary.alone_since = Some(0);
            }
            ModelCommand::Claim => self.summary.claims.push(mark),
            ModelCommand::Work(mask) => {
                let members = self.members.iter_mut().enumerate();
                members
                    .filter(|(position, _)| mask >> position & 1 == 1)
                    .for_each(|(_, member)| member.acked = index);
            }
            ModelCommand::Join(host, replaced) => {
                self.may_return.extend(self.selected(replaced));
                self.members = self.selected(!replaced);
                self.members.push(ModelMember { join: id, id: index, host, acked: 0 });
                self.summary.changes.push(mark);
                self.summary.alone_since = None;
            }
            ModelCommand::SetVoters(mask) => {
                self.voters = self.selected(mask).iter().map(|member| member.join).collect()
            }
            ModelCommand::RotateCa => {
                self.ca = id;
                self.summary.changes.push(mark);
            }
            ModelCommand::SetAddress(join, address) => {
                let moved = self.members.iter_mut().filter(|member| member.join == join);
                moved.for_each(|member| member.host.address = address);
            }
            ModelCommand::Recover(keep) => {
                self.may_return.extend(self.members.iter().filter(|member| member.join != keep));
                self.members.retain(|member| member.join == keep);
                self.voters = vec![keep];
                self.summary.changes.push(mark);
                self.summary.applied = next_base(index);
                // The nodes that join know its start count, so they refuse any disk from before this start.
                self.members.iter_mut().for_each(|member| member.acked = next_base(index));
                self.summary.alone_since = Some(base_of(self.index()));
            }
        }
    }
}

/// Who commits an entry and when. Entries that differ in this have different times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommitStamp {
    pub(crate) machine: usize,
    pub(crate) clock: u8,
}

pub(crate) struct HistoryTree {
    entries: Vec<ModelEntry>,
    children: HashMap<(EntryId, ModelCommand, CommitStamp), EntryId>,
}

impl HistoryTree {
    pub(crate) fn new() -> Self {
        HistoryTree { entries: vec![ModelEntry::default()], children: HashMap::new() }
    }

    pub(crate) fn entry(&self, id: EntryId) -> &ModelEntry {
        &self.entries[id as usize]
    }

    pub(crate) fn append(&mut self, parent: EntryId, command: ModelCommand, stamp: CommitStamp) -> EntryId {
        *self.children.entry((parent, command, stamp)).or_insert_with(|| {
            let id = self.entries.len() as EntryId;
            let mut entry = ModelEntry { parent, ..self.entries[parent as usize].clone() };
            entry.apply(id, command, stamp.clock);
            self.entries.push(entry);
            id
        })
    }

    /// Whether the log that ends with `last` has `entry`.
    pub(crate) fn contains(&self, mut last: EntryId, entry: EntryId) -> bool {
        while last > entry {
            last = self.entry(last).parent;
        }
        last == entry
    }
}
