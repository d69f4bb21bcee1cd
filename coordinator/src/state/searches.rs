//! Application of the marks of ranges and surveys. From cluster version 15 on, they keep each unit's `SearchLog`, from which
//! `schedule::turns` derives who searches next.

use quire_proto::id::UnitId;
use quire_proto::store::search_log::{Answer, Request};
use quire_proto::store::{Meta, NodeSearch, SearchLog, SurveyMark, SweepMark, UnitRow};

use super::{divided_sweeps, first_answer};
use crate::discovery::sweep_result;
use crate::network::block::{Block, OctetSet};
use crate::network::search_progress::RangeLife;
use crate::store::rows::{self, CLOCK_TOLERANCE_MS};
use crate::store::search_log;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_11, VERSION_15, VERSION_16, VERSION_17};

/// The most nodes that owe a range a search at one time.
const MAX_TURNS_DUE: usize = 2;
/// A log with more entries of absent nodes than this loses them.
const MAX_ABSENT_NODES: usize = 8;

/// The node that reports, and when.
#[derive(Clone, Copy)]
pub(crate) struct MarkOrigin {
    pub(crate) node: u64,
    /// The mark was made under the unit's present grant.
    pub(crate) is_current: bool,
    pub(crate) at_ms: u64,
}

impl MarkOrigin {
    /// Whether the node may begin a sweep, or continue that of a range. A guest cannot replace an open sweep.
    pub(super) fn may_sweep(self, meta: &Meta, row: &UnitRow, started_at_ms: Option<u64>) -> bool {
        let is_same_sweep =
            started_at_ms.is_some() && row.sweep.as_ref().map(|sweep| sweep.started_at_ms) == started_at_ms;
        // The first sweep goes to a guest if the owner is known to hear nothing there.
        let takes_turns = row.search.is_some() || meta.cluster_version >= VERSION_16;
        let is_free = !is_same_sweep && takes_turns && search_log::open_sweep(row).is_none();
        let is_guest =
            meta.cluster_version >= VERSION_15 && (is_free || search_log::of(row).guest == self.node);
        self.is_current && (row.node == self.node || is_guest)
    }
}

/// Records that a node has begun a sweep, which is its turn and includes its survey.
pub(crate) fn begin_sweep(meta: &Meta, row: &mut UnitRow, origin: MarkOrigin, started_at_ms: u64) {
    let log = row.search.get_or_insert_default();
    if log.nodes.len() > meta.heard.len() + MAX_ABSENT_NODES {
        log.nodes.retain(|entry| rows::node_liveness(meta, entry.node).is_some());
    }

    // A time from a clock that was ahead would cost its node all turns.
    for entry in &mut log.nodes {
        entry.searched_at_ms = entry.searched_at_ms.min(started_at_ms.saturating_sub(1));
    }

    let node = origin.node;
    let own = search_log::entry_mut(log, node);
    let answered = std::mem::take(&mut own.answered);
    *own = NodeSearch {
        node,
        searched_at_ms: started_at_ms,
        round_ms: started_at_ms,
        answered,
        ..NodeSearch::default()
    };

    log.grown_at_ms = log.grown_at_ms.min(started_at_ms);
    log.probed_at_ms = log.probed_at_ms.min(started_at_ms);
    log.starter = node;
    log.guest = if node == row.node { 0 } else { node };
    log.newest_node = meta.heard.iter().map(|heard| heard.node).max().unwrap_or(0);
}

/// Records progress by any node. If the sweep changes hands before it `is_sampled`, its starter owes a survey again.
pub(super) fn continue_sweep(meta: &Meta, row: &mut UnitRow, node: u64, is_sampled: bool) {
    let log = row.search.get_or_insert_default();
    if meta.cluster_version >= VERSION_16 {
        record_helper(log, node);
    }
    if node == row.node {
        log.guest = 0;
    }

    if log.starter != node {
        let starter = std::mem::take(&mut log.starter);
        if starter > 0 && !is_sampled {
            search_log::entry_mut(log, starter).round_ms = 0;
        }
    }
}

/// Notes that the silence of a sweep is not all its starter's. `begin_sweep` has given that node the latest time.
fn record_helper(log: &mut SearchLog, node: u64) {
    let Some(starter) = log.nodes.iter_mut().min_by_key(|entry| std::cmp::Reverse(entry.searched_at_ms))
    else {
        return;
    };
    let is_known = starter.node == node || starter.continued_by.contains(&node);
    if !is_known && log.starter != node && starter.searched_at_ms > 0 {
        starter.continued_by.push(node);
    }
}

/// Keeps answers that a node has had in a range with a row, until it has read their senders.
pub(super) fn record_answers(row: &mut UnitRow, node: u64, hosts: &[u8]) {
    let own = search_log::entry_mut(row.search.get_or_insert_default(), node);
    let all = OctetSet::decode(&own.answered).iter().chain(OctetSet::decode(hosts).iter());
    own.answered = all.collect::<OctetSet>().encode();
}

/// Notes that a range has a new printer. The nodes that have not searched it in this sweep then do so within a day.
pub(super) fn record_new_printer(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    unit: &str,
    at_ms: u64,
) -> Result<(), TableError> {
    let Some(mut row) = tables.row::<UnitRow>(Table::Units, unit.as_bytes())? else { return Ok(()) };
    let started_at_ms = row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms);
    let before = row.search.clone();

    if let Some(log) = &mut row.search {
        log.grown_at_ms = started_at_ms;
    }
    if meta.cluster_version >= VERSION_17 {
        first_answer::record(tables, &mut row, Answer::Printer, at_ms)?;
    }

    if row.search != before {
        tables.put(Table::Units, unit.as_bytes(), &row);
    }
    Ok(())
}

/// Stores the progress of a range's sweep.
pub(super) fn apply_range_mark(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    mut unit: UnitRow,
    origin: MarkOrigin,
    mark: &SweepMark,
) -> Result<(), TableError> {
    let mut mark = mark.clone();
    if meta.cluster_version < VERSION_11 {
        mark.result = None;
    }
    if meta.cluster_version >= VERSION_15 {
        record_range_mark(meta, &mut unit, origin, &mark);
    }
    sweep_result::merge_mark(&mut unit, &mut mark);

    if mark.finished {
        unit.swept_at_ms = origin.at_ms;
        // A start time from a clock that is ahead would block every scheduled sweep until that time.
        mark.started_at_ms = mark.started_at_ms.min(origin.at_ms);
    }

    unit.sweep = Some(mark);
    unit.marked_at_ms = origin.at_ms;
    if meta.cluster_version >= VERSION_17 && search_log::is_live(&unit) {
        first_answer::record(tables, &mut unit, Answer::Host, origin.at_ms)?;
    }

    tables.put(Table::Units, unit.unit.as_bytes(), &unit);
    Ok(())
}

/// Updates the log of a range for a mark that is about to be stored.
fn record_range_mark(meta: &Meta, row: &mut UnitRow, origin: MarkOrigin, mark: &SweepMark) {
    let is_requested = search_log::current_sweep(row).is_none();
    let before = row.sweep.as_ref().filter(|before| before.started_at_ms == mark.started_at_ms);
    let is_new = before.is_none();
    let was_finished = before.is_some_and(|before| before.finished);
    let had_first_pass = before.and_then(|before| before.passes).is_some_and(|passes| passes.first_done);

    // A row that comes from a block has a sweep, but may have no node that began it.
    let has_starter =
        search_log::of(row).nodes.iter().any(|entry| entry.searched_at_ms >= mark.started_at_ms);
    if is_new || !has_starter {
        begin_sweep(meta, row, origin, mark.started_at_ms);
    }
    continue_sweep(meta, row, origin.node, had_first_pass);

    let log = row.search.get_or_insert_default();
    if is_new && !is_requested {
        log.set_request(Request::General);
    }
    if mark.finished && !was_finished {
        let turns =
            if log.request() == Request::Single { MAX_TURNS_DUE } else { usize::from(row.swept_at_ms > 0) };
        let most = MAX_TURNS_DUE.min(meta.heard.len().saturating_sub(1));
        log.turns_due = most.min(log.turns_due as usize + turns) as u32;
        log.guest = 0;
        log.answered.clear();
    }
}

/// The log with which a range leaves its block: the nodes that have searched it there.
pub(super) fn log_of_range(block_row: &UnitRow, octet: u8, is_probed: bool) -> Option<SearchLog> {
    if search_log::of(block_row).division.is_some() {
        let nodes = divided_sweeps::entries_of_range(block_row, octet, is_probed);
        return Some(SearchLog { nodes, ..SearchLog::default() });
    }

    let began_at_ms = search_log::began_at_ms(block_row);
    let entries = block_row.search.as_ref()?.nodes.iter();
    let searched =
        entries.filter(|entry| entry.searched_at_ms > 0 && (is_probed || entry.searched_at_ms < began_at_ms));

    let nodes = searched.map(|entry| NodeSearch { sampled: bytes::Bytes::new(), ..entry.clone() }).collect();
    Some(SearchLog { nodes, ..SearchLog::default() })
}

/// Brings the times of a block without an open sweep up to date. A request that has waited becomes due. Otherwise the
/// owner's latest survey counts as the sweep of its slot.
pub(crate) fn settle_block(row: &mut UnitRow, at_ms: u64) {
    let began_at_ms = search_log::began_at_ms(row);
    let Some(sweep) = row.sweep.as_mut().filter(|sweep| sweep.finished) else { return };
    let Some(log) = &mut row.search else { return };

    log.guest = 0;
    log.began_at_ms = began_at_ms;
    if log.silent_until_ms == 0 {
        log.silent_until_ms = at_ms;
    }

    if log.queued_at_ms > 0 {
        row.asked_at_ms = std::mem::take(&mut log.queued_at_ms).max(sweep.started_at_ms + 1);
    } else if row.asked_at_ms <= sweep.started_at_ms && log.round_ms > sweep.started_at_ms {
        sweep.started_at_ms = log.round_ms;
        row.swept_at_ms = at_ms.max(log.round_ms);
    }
}

/// Stores the progress of a survey, or of the paced search. It counts under any grant.
pub(super) fn apply_survey(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    id: &UnitId,
    origin: MarkOrigin,
    mark: &SurveyMark,
) -> Result<(), TableError> {
    let Some(mut row) = rows::unit(tables, id)? else { return Ok(()) };
    let log = row.search.get_or_insert_default();

    if mark.is_between_sweeps && meta.cluster_version >= VERSION_16 {
        log.probed_at_ms = origin.at_ms.max(mark.round_ms);
    } else if !mark.answered.is_empty() && meta.cluster_version >= VERSION_16 {
        let own = search_log::entry_mut(log, origin.node);
        let unread = OctetSet::decode(&own.answered).without(OctetSet::decode(&mark.answered));
        own.answered = if unread.is_empty() { bytes::Bytes::new() } else { unread.encode() };
    } else if mark.silent_until_ms == 0 {
        let own = search_log::entry_mut(log, origin.node);
        own.round_ms = mark.round_ms;
        own.sampled = mark.sampled.clone();
    } else if (1..mark.silent_until_ms).contains(&log.silent_until_ms)
        || log.silent_until_ms > origin.at_ms + CLOCK_TOLERANCE_MS
    {
        log.silent_until_ms = mark.silent_until_ms;
        log.silent_every_ms = mark.silent_every_ms;
    }

    if mark.is_search && row.block.is_none() {
        let own = search_log::entry_mut(log, origin.node);
        own.searched_at_ms = mark.round_ms;
        own.continued_by.clear();
        log.turns_due = log.turns_due.saturating_sub(1);
    } else if mark.is_search && origin.node == row.node {
        log.round_ms = mark.round_ms;
    }

    if row.block.is_some() {
        record_life(&mut row, &mark.live);
        settle_block(&mut row, origin.at_ms);
    }
    tables.put(Table::Units, id.as_str().as_bytes(), &row);
    Ok(())
}

/// Marks swept ranges of a block as live, so that the schedule covers them.
fn record_life(row: &mut UnitRow, octets: &[u32]) {
    if octets.is_empty() {
        return;
    }
    let Some(mut block) = Block::of(row) else { return };

    for octet in octets.iter().filter_map(|octet| u8::try_from(*octet).ok()) {
        let mut state = block.states.get(octet);
        if state.search.is_finished && state.search.life == RangeLife::Silent {
            state.search.life = RangeLife::Hosts;
            block.states.set(octet, state);
        }
    }
    block.write_to(row);
}
