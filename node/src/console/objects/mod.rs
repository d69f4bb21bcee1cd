//! The JSON objects, made from the replicated tables for the API, the pages and the command line.
//!
//! Invariant: the struct that a handler returns is its OpenAPI schema. Its fields are the JSON keys in their order,
//! and its comments the descriptions.

mod alerts;
mod audit;
mod devices;
mod networks;
mod search_state;
mod searched;
mod status;
mod update;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead};
use quire_proto::id::NodeId;

pub(super) use alerts::{AlertObject, SnoozeObject};
pub(crate) use audit::log_audit_entry;
pub(super) use audit::{AuditEntryObject, AuditPhrase, audit_phrases};
pub(super) use devices::{
    DecisionObject, DeviceObject, EventObject, ReadingObject, ReviewCaseObject, apply_overrides, events_of,
};
pub(super) use networks::{ReachabilityObject, UnitObject, lost_percent, rtt_ms};
pub(crate) use searched::{NetworkObject, SearchWindowObject};
pub(super) use status::{MemberObject, why_not_ready};
pub(crate) use status::{StatusObject, SweepsObject, UpstreamObject};

/// Names by node id.
pub(super) type NodeNames = BTreeMap<u64, String>;

/// Returns the names of all members, and of removed nodes that once read devices.
pub(super) fn node_names(tables: &impl TableRead) -> Result<NodeNames, TableError> {
    let mut names: NodeNames =
        rows::members(tables)?.into_iter().map(|member| (member.id, member.name)).collect();

    for (key, _) in tables.range(Table::Recorded, &[], usize::MAX)? {
        let id = key.as_ref().try_into().map_or(0, u64::from_be_bytes);
        if !names.contains_key(&id)
            && let Some(name) = rows::former_name(tables, NodeId(id))?
        {
            names.insert(id, name);
        }
    }
    Ok(names)
}

/// Returns a node's name, or its id in parentheses if the name is no longer known. `None` for id 0, which means no
/// node.
pub(super) fn node_name(names: &NodeNames, id: u64) -> Option<String> {
    names.get(&id).cloned().or_else(|| (id > 0).then(|| format!("({id})")))
}

/// Decodes a stored row.
pub(crate) fn decode<M: Message + Default>(table: Table, stored: &Bytes) -> Result<M, TableError> {
    M::decode(stored.clone()).map_err(|reason| TableError::Damaged { table, reason })
}

/// Converts microseconds to milliseconds, rounded up to a tenth. `None` for 0, which means unknown.
fn milliseconds(us: u64) -> Option<f64> {
    (us > 0).then(|| us.div_ceil(100) as f64 / 10.0)
}
