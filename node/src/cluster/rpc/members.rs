//! Member lookups for RPC: whether a node was removed, and the current address of members that moved.
//!
//! The tables learn a new address only once there is a quorum, which may need the very member that moved.
//! Until then its address is kept in memory.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use quire_coordinator::store::tables::{Table, TableRead};
use quire_proto::store::Member;
use tonic::Status;

use crate::cluster::raft::wire;
use crate::cluster::storage::db::{NodeDb, key};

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
        let applied = wire::decode_log_id("the applied mark", view.meta(key::APPLIED).map_err(unavailable)?);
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
    now: String,
    /// What the tables named then: once they name something else, that counts.
    before: String,
    /// By the member's own word, not another's.
    own: bool,
}

impl AddressOverrides {
    /// Records a member's address, as reported by the member itself (`own`) or by another. `row` is its row
    /// in the tables.
    pub(crate) fn record(&self, row: &Member, now: &str, own: bool) {
        let mut moved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !own && moved.get(&row.id).is_some_and(|known| known.own) {
            return;
        }
        if now.is_empty() || now == row.address {
            moved.remove(&row.id);
        } else {
            let place = AddressOverride { now: now.to_owned(), before: row.address.clone(), own };
            moved.insert(row.id, place);
        }
    }

    /// The member's row with its last reported address.
    pub(crate) fn resolve(&self, row: Member) -> Member {
        let moved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match moved.get(&row.id) {
            Some(place) if place.before == row.address => Member { address: place.now.clone(), ..row },
            _ => row,
        }
    }

    /// The members that themselves reported another address, with that address.
    pub(crate) fn self_reported(&self) -> HashMap<u64, String> {
        let moved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        moved.iter().filter(|(_, place)| place.own).map(|(node, place)| (*node, place.now.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_own_word_counts_until_the_tables_name_another_place() {
        let row = |address: &str| Member { id: 2, address: address.into(), ..Member::default() };
        let moved = AddressOverrides::default();
        let at = |address: &str| moved.resolve(row(address)).address;
        moved.record(&row("a:1"), "b:1", false);
        assert!(
            at("a:1") == "b:1" && moved.self_reported().is_empty(),
            "others are told what it said itself"
        );
        moved.record(&row("a:1"), "c:1", true);
        moved.record(&row("a:1"), "b:1", false);
        assert_eq!((at("a:1"), at("d:1"), moved.self_reported().len()), ("c:1".into(), "d:1".into(), 1));
        moved.record(&row("c:1"), "c:1", true);
        assert!(moved.self_reported().is_empty());
    }
}
