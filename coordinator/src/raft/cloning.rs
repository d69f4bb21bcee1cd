//! Whether a data directory runs on the machine that wrote it, or on a clone of that machine.
//!
//! Invariant: a node that is known or suspected to be a clone joins only under another name than its original's, so it never
//! replaces that member.
//!
//! Limit: a clone with its original's host name that never runs beside it cannot be told from a machine that has moved.

use quire_proto::store::Member;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataOrigin {
    /// The machine has the address that its data names, or it has no data.
    #[default]
    SameMachine,
    Moved,
    /// It has another name too. Members admit it only if they have no quorum without it, because all machines may have
    /// been renamed.
    SuspectedClone,
    /// It has another address, and members have refused it as a duplicate.
    Clone,
}

/// What a starting node knows of its machine.
#[derive(Clone, Copy, Debug)]
pub struct MachineFacts<'a> {
    pub address: &'a str,
    /// Its `--name`, or else its host name, has changed since the members last admitted it.
    pub is_renamed: bool,
    pub was_duplicate: bool,
    /// The addresses of `--peers`.
    pub listed: &'a [String],
}

impl MachineFacts<'_> {
    /// `row` is the node's member row in its own tables.
    pub fn origin(&self, row: &Member) -> DataOrigin {
        let is_listed = |address: &str| self.listed.iter().any(|listed| listed == address);
        let has_list_followed = is_listed(self.address) && !is_listed(&row.address);

        if self.address == row.address {
            DataOrigin::SameMachine
        } else if self.was_duplicate {
            DataOrigin::Clone
        } else if self.is_renamed && !has_list_followed {
            DataOrigin::SuspectedClone
        } else {
            DataOrigin::Moved
        }
    }
}

impl DataOrigin {
    /// Whether the node may join under the name of the member whose data it has.
    pub fn may_keep_name(self) -> bool {
        matches!(self, DataOrigin::SameMachine | DataOrigin::Moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_at_another_address_is_a_clone_if_it_was_a_duplicate_or_is_renamed() {
        let row = Member { address: "a:1".into(), ..Member::default() };
        let moved = MachineFacts { address: "b:1", is_renamed: false, was_duplicate: false, listed: &[] };
        let renamed = MachineFacts { is_renamed: true, ..moved };
        let duplicate = MachineFacts { was_duplicate: true, ..moved };

        assert_eq!(moved.origin(&row), DataOrigin::Moved);
        assert_eq!(renamed.origin(&row), DataOrigin::SuspectedClone);
        assert_eq!(MachineFacts { listed: &["b:1".into()], ..renamed }.origin(&row), DataOrigin::Moved);
        assert_eq!(duplicate.origin(&row), DataOrigin::Clone);
        assert_eq!(MachineFacts { address: "a:1", ..duplicate }.origin(&row), DataOrigin::SameMachine);
    }
}
