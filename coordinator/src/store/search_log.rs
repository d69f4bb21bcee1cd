//! Access to a unit's [`SearchLog`], which says what each node has searched there.

use std::sync::LazyLock;

use ipnet::IpNet;
use quire_proto::store::search_log::Request;
use quire_proto::store::{NodeSearch, SearchLog, SweepMark, UnitRow};

use crate::network::block::OctetSet;

/// A unit's log. It is empty before cluster version 15.
pub fn of(row: &UnitRow) -> &SearchLog {
    static EMPTY: LazyLock<SearchLog> = LazyLock::new(SearchLog::default);
    row.search.as_ref().unwrap_or(&EMPTY)
}

/// A node's entry; the default if it has done nothing in the unit.
pub fn entry(row: &UnitRow, node: u64) -> NodeSearch {
    of(row).nodes.iter().find(|entry| entry.node == node).cloned().unwrap_or_default()
}

pub(crate) fn entry_mut(log: &mut SearchLog, node: u64) -> &mut NodeSearch {
    let index = log.nodes.iter().position(|entry| entry.node == node).unwrap_or_else(|| {
        log.nodes.push(NodeSearch { node, ..NodeSearch::default() });
        log.nodes.len() - 1
    });
    &mut log.nodes[index]
}

/// The nodes that have made the present progress of a block's range.
pub(crate) fn probers(log: &SearchLog, octet: u8) -> impl Iterator<Item = u64> {
    log.nodes
        .iter()
        .filter(move |entry| OctetSet::decode(&entry.probed).contains(octet))
        .map(|entry| entry.node)
}

/// The nodes that had each finished a block's range before it was reopened.
pub(crate) fn finishers(log: &SearchLog, octet: u8) -> impl Iterator<Item = u64> {
    log.nodes
        .iter()
        .filter(move |entry| OctetSet::decode(&entry.finished).contains(octet))
        .map(|entry| entry.node)
}

/// The latest sweep, unless a new one was requested after it began.
pub fn current_sweep(row: &UnitRow) -> Option<&SweepMark> {
    row.sweep.as_ref().filter(|sweep| sweep.started_at_ms >= row.asked_at_ms)
}

/// The current sweep, while it is unfinished.
pub fn open_sweep(row: &UnitRow) -> Option<&SweepMark> {
    current_sweep(row).filter(|sweep| !sweep.finished)
}

/// When a block's latest sweep of all addresses began.
pub fn began_at_ms(row: &UnitRow) -> u64 {
    match of(row).began_at_ms {
        0 => row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms),
        at_ms => at_ms,
    }
}

/// Whether a person has named the range, and waits for its sweep.
pub fn is_urgent(row: &UnitRow) -> bool {
    of(row).request() != Request::General && current_sweep(row).is_none_or(|sweep| !sweep.finished)
}

/// Whether a range has a device, or has shown a sign of life in its latest sweep.
pub fn is_live(row: &UnitRow) -> bool {
    let has_life =
        |sweep: &SweepMark| sweep.responders > 0 || sweep.passes.is_some_and(|passes| passes.populated);
    row.devices > 0 || row.sweep.as_ref().is_some_and(has_life)
}

/// Whether a range is part of a network up to a /20. Somebody has typed it, so it goes before a large network's search.
pub fn is_in_small_network(row: &UnitRow) -> bool {
    row.segment.parse().is_ok_and(|segment: IpNet| segment.max_prefix_len() - segment.prefix_len() <= 12)
}
