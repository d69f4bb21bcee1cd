//! Member lookups for RPC: whether a node was removed, and the current address of members that moved.
//!
//! The tables learn a new address only once there is a quorum, which may need the very member that moved.
//! Until then its address is kept in memory.

use std::collections::HashMap;

use parking_lot::Mutex;
use quire_coordinator::store::tables::{Table, TableRead};
use quire_proto::store::Member;
use tonic::Status;

use crate::raft::wire;
use crate::storage::db::{NodeDb, key};

/// Membership according to this node's tables.
#[derive(Clone)]
pub(crate) struct MemberTable(pub(crate) NodeDb);

impl MemberTable {
    /// Whether `node` was removed. A node's id is the index of its join entry. So a node missing from tables
    /// that are past that entry was removed, and one whose entry they have not reached is new.
    pub(crate) fn is_removed(&self, node: u64) -> Result<bool, Status> {
        let view = self.0.view().map_err(unavailable)?;
        if view.get(Table::Members, &node.to_be_bytes()).map_err(unavailable)?.is_some() {
            return Ok(false);
        }

        let applied = wire::decode_log_id(
            "the id of the last applied log entry",
            view.meta(key::APPLIED).map_err(unavailable)?,
        );
        let Some(applied) = applied.map_err(unavailable)? else { return Ok(false) };
        // The first node is in the tables from the bootstrap entry on, which is not entry 1.
        let bootstrapped = view.get(Table::Meta, b"meta").map_err(unavailable)?.is_some();
        Ok(bootstrapped && applied.index >= node)
    }
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Addresses of members that moved. The tables learn them only with a quorum, which may need these members.
#[derive(Default)]
pub(crate) struct AddressOverrides(Mutex<HashMap<u64, AddressOverride>>);

struct AddressOverride {
    address: String,
    /// The address in the tables when this one was reported. Once the tables have another one, that wins.
    stored_address: String,
    /// Whether the member itself reported the address.
    is_self_reported: bool,
}

impl AddressOverrides {
    /// Records a member's address, as reported by the member itself (`is_self_reported`) or by another. `row` is its row
    /// in the tables.
    pub(crate) fn record(&self, row: &Member, address: &str, is_self_reported: bool) {
        let mut overrides = self.0.lock();
        if !is_self_reported && overrides.get(&row.id).is_some_and(|existing| existing.is_self_reported) {
            return;
        }

        if address.is_empty() || address == row.address {
            overrides.remove(&row.id);
        } else {
            let entry = AddressOverride {
                address: address.to_owned(),
                stored_address: row.address.clone(),
                is_self_reported,
            };
            overrides.insert(row.id, entry);
        }
    }

    /// The member's row with its last reported address.
    pub(crate) fn resolve(&self, row: Member) -> Member {
        let overrides = self.0.lock();
        match overrides.get(&row.id) {
            Some(entry) if entry.stored_address == row.address => {
                Member { address: entry.address.clone(), ..row }
            }
            _ => row,
        }
    }

    /// The members that themselves reported another address, with that address.
    pub(crate) fn self_reported(&self) -> HashMap<u64, String> {
        let overrides = self.0.lock();
        overrides
            .iter()
            .filter(|(_, entry)| entry.is_self_reported)
            .map(|(node, entry)| (*node, entry.address.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_self_reported_address_overrides_the_stored_one_until_that_changes() {
        let row = |address: &str| Member { id: 2, address: address.into(), ..Member::default() };
        let overrides = AddressOverrides::default();
        let resolved = |address: &str| overrides.resolve(row(address)).address;

        overrides.record(&row("a:1"), "b:1", false);
        assert!(
            resolved("a:1") == "b:1" && overrides.self_reported().is_empty(),
            "only self-reported addresses are passed on"
        );

        overrides.record(&row("a:1"), "c:1", true);
        overrides.record(&row("a:1"), "b:1", false);
        assert_eq!(
            (resolved("a:1"), resolved("d:1"), overrides.self_reported().len()),
            ("c:1".into(), "d:1".into(), 1)
        );

        overrides.record(&row("c:1"), "c:1", true);
        assert!(overrides.self_reported().is_empty());
    }
}
