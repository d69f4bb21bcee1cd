//! The record of which nodes have probed each range of a block, from cluster version 17 on. `schedule::turns::shares` derives
//! from it whose silence proves nothing.

use bytes::Bytes;
use quire_proto::store::{NodeSearch, SearchLog, SweepDivision, UnitRow};

use crate::network::block::{Block, OctetSet, RangeStates};
use crate::store::search_log;

/// An empty set takes no bytes in the row.
fn encode(ranges: OctetSet) -> Bytes {
    if ranges.is_empty() { Bytes::new() } else { ranges.encode() }
}

fn add(stored: &mut Bytes, ranges: OctetSet) {
    *stored = encode(OctetSet::decode(stored).union(ranges));
}

fn subtract(stored: &mut Bytes, ranges: OctetSet) {
    *stored = encode(OctetSet::decode(stored).without(ranges));
}

/// The division of the sweep that is about to replace that of `row`.
pub(super) fn next_division(row: &UnitRow) -> SweepDivision {
    let number = search_log::of(row).division.unwrap_or_default().number;
    let has_ended = row.swept_at_ms >= search_log::began_at_ms(row).max(1);
    let is_requested = row.swept_at_ms > 0 && search_log::current_sweep(row).is_none();
    SweepDivision { number: number.wrapping_add(has_ended.into()), is_requested }
}

/// Forgets who has probed these ranges.
pub(super) fn forget(log: &mut SearchLog, ranges: OctetSet) {
    for entry in &mut log.nodes {
        subtract(&mut entry.probed, ranges);
        subtract(&mut entry.finished, ranges);
    }
}

/// Gives these ranges the nodes that they have in the log of a block that is replaced.
pub(super) fn inherit(log: &mut SearchLog, former: &SearchLog, ranges: OctetSet) {
    let within = |stored: &Bytes| ranges.without(ranges.without(OctetSet::decode(stored)));
    for entry in former.nodes.iter().filter(|_| former.division.is_some()) {
        let own = search_log::entry_mut(log, entry.node);
        add(&mut own.probed, within(&entry.probed));
        add(&mut own.finished, within(&entry.finished));
    }
}

/// Credits a node with the ranges that its report advances.
pub(super) fn record_progress(log: &mut SearchLog, block: &Block, node: u64, reported: &RangeStates) {
    let is_advanced = |octet: &u8| reported.get(*octet).search.is_ahead_of(block.states.get(*octet).search);
    let advanced = block.rowless().iter().filter(is_advanced).collect();

    log.division.get_or_insert_default();
    add(&mut search_log::entry_mut(log, node).probed, advanced);
}

/// Discards the progress of ranges on behalf of `node`. Its own progress stays, so a repeated mark changes nothing.
pub(super) fn reopen(log: &mut SearchLog, block: &mut Block, node: u64, ranges: OctetSet) {
    for octet in ranges.iter() {
        let probers = Vec::from_iter(search_log::probers(log, octet));
        if probers.is_empty() || probers == [node] {
            continue;
        }

        let range = OctetSet::from_iter([octet]);
        let state = block.states.get(octet);
        if let [prober] = probers[..]
            && state.search.is_finished
        {
            add(&mut search_log::entry_mut(log, prober).finished, range);
        }

        log.nodes.iter_mut().for_each(|entry| subtract(&mut entry.probed, range));
        block.states.set(octet, state.restarted());
    }
}

/// The entries with which a range leaves its block: the nodes that have probed all its addresses there.
pub(super) fn entries_of_range(block_row: &UnitRow, octet: u8, is_probed: bool) -> Vec<NodeSearch> {
    let log = search_log::of(block_row);
    let began_at_ms = search_log::began_at_ms(block_row);
    let entry = |node: u64, continued_by: &[u64]| NodeSearch {
        node,
        searched_at_ms: began_at_ms,
        round_ms: began_at_ms,
        continued_by: continued_by.to_vec(),
        ..NodeSearch::default()
    };

    let mut entries = Vec::from_iter(search_log::finishers(log, octet).map(|node| entry(node, &[])));
    let probers = Vec::from_iter(search_log::probers(log, octet));
    if let Some((first, others)) = probers.split_first()
        && is_probed
        && entries.iter().all(|entry| entry.node != *first)
    {
        entries.push(entry(*first, others));
    }
    entries
}

/// Divides the sweep that one node has made so far. That node, and those that have continued it, are credited with all progress.
pub(crate) fn divide(row: &mut UnitRow) {
    let Some(block) = Block::of(row) else { return };
    let began_at_ms = search_log::began_at_ms(row);
    let has_progress = |octet: &u8| !block.states.get(*octet).search.probed_hosts().is_empty();
    let probed: OctetSet = block.rowless().iter().filter(has_progress).collect();
    let Some(log) = &mut row.search else { return };

    let mut probers = Vec::new();
    for entry in &mut log.nodes {
        let helpers = std::mem::take(&mut entry.continued_by);
        if entry.searched_at_ms >= began_at_ms.max(1) {
            probers.extend(helpers.into_iter().chain([entry.node]));
        } else if entry.searched_at_ms >= row.asked_at_ms.max(1) && helpers.is_empty() {
            // This node's sweep was repeated by another node, and still counts.
            entry.finished = encode(block.rowless());
        }
    }

    for node in probers {
        let entry = search_log::entry_mut(log, node);
        add(&mut entry.probed, probed);

        // Its sweep counted as its sample. Now it owes one of the ranges that it has not begun.
        if probed != block.rowless() && entry.round_ms > 0 && entry.sampled.is_empty() {
            entry.sampled = probed.encode();
        }
    }
    log.guest = 0;
    log.division = Some(SweepDivision::default());
}
