//! The choice of the node that hosts a profile's trial.

use std::collections::BTreeMap;

use quire_proto::id::NodeId;
use quire_proto::store::{Meta, ProfileMatches};

use crate::store::rows;
use crate::store::tables::{Overlay, TableError};

/// The id and name of the node that a running trial must move to. `None` if it stays on `host`.
pub(super) fn choose_new_host(
    tables: &Overlay<'_>,
    host: u64,
    matches: &[ProfileMatches],
    has_run: bool,
) -> Result<Option<(u64, String)>, TableError> {
    let can_host = can_host_trial(tables, host)?;
    // A node that reads no matching device cannot test the version, but another node may.
    let can_test = if has_run {
        true
    } else if matches.is_empty() {
        devices_per_node(tables)?.get(&host).is_some_and(|devices| *devices > 0)
    } else {
        matching_devices(matches, host) > 0
    };
    if can_host && can_test {
        return Ok(None);
    }

    let excluded = if can_host { None } else { Some(host) };
    let best = choose_node(tables, matches, excluded)?;
    Ok(best.filter(|(node, _)| *node != host))
}

/// True if the node is alive, and neither a witness nor draining.
fn can_host_trial(tables: &Overlay<'_>, node: u64) -> Result<bool, TableError> {
    let meta = rows::meta(tables)?;
    let member = rows::member(tables, NodeId(node))?;
    Ok(member.is_some_and(|member| !member.witness && !member.draining && is_heard(&meta, node)))
}

/// Whether the leader hears from the node, according to its claim. Until a claim has listed any node, all count as
/// heard.
fn is_heard(meta: &Meta, node: u64) -> bool {
    meta.heard.is_empty() || rows::node_liveness(meta, node).is_some()
}

/// How many devices each node reads.
fn devices_per_node(tables: &Overlay<'_>) -> Result<BTreeMap<u64, u64>, TableError> {
    let mut devices = BTreeMap::new();
    for unit in rows::units(tables)? {
        *devices.entry(unit.node).or_default() += u64::from(unit.devices);
    }
    Ok(devices)
}

pub(super) fn matching_devices(matches: &[ProfileMatches], node: u64) -> u64 {
    matches.iter().find(|matches| matches.node == node).map_or(0, |matches| matches.devices)
}

/// The id and name of the best node for a trial: the one with the most matching devices, then the one with the most
/// devices, then the oldest.
pub(super) fn choose_node(
    tables: &Overlay<'_>,
    matches: &[ProfileMatches],
    excluded: Option<u64>,
) -> Result<Option<(u64, String)>, TableError> {
    let devices = devices_per_node(tables)?;
    let meta = rows::meta(tables)?;
    let members = rows::members(tables)?;

    let candidates = members.into_iter().filter(|member| {
        !member.witness && !member.draining && Some(member.id) != excluded && is_heard(&meta, member.id)
    });
    let best = candidates.max_by_key(|member| {
        let device_count = devices.get(&member.id).copied().unwrap_or(0);
        (matching_devices(matches, member.id), device_count, std::cmp::Reverse(member.id))
    });

    Ok(best.map(|member| (member.id, member.name)))
}
