//! Application of commands to blocks (`network::block`): their grants and marks, and the moves of a range into a row of
//! its own and back.
//!
//! Invariant: a range that contains a device has a row. Rows are created here, with the block's owner and epoch, so the
//! observation that needs one counts as granted. Only the planner gives a row back, when it is empty.
//!
//! Invariant: a move in either direction keeps the sweep's progress. The upgrade to blocks is such a move of every range.
//!
//! A block's sweep begins at the leader's time, which also identifies it.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use quire_proto::address;
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::search_log::Request;
use quire_proto::store::{
    AnsweredRange, BlockMark, Grant, Meta, Observation, PassMark, SearchLog, SweepMark, UnitRow,
};

use super::searches::{self, MarkOrigin};
use super::{divided_sweeps, plan};
use crate::discovery::router_reports;
use crate::network::block::{self, Block, OctetSet, RangeState, RangeStates};
use crate::network::search_progress::{RangeLife, RangeProgress};
use crate::store::projection::UnitGrantView;
use crate::store::rows::{self, CLOCK_TOLERANCE_MS};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::store::{ranges, search_log};
use crate::version::{VERSION_14, VERSION_15, VERSION_16, VERSION_17, VERSION_18};

/// Sets the ranges of a block's `row` to those of its grant. Returns the ids of those that need a row for their devices.
pub(super) fn set_ranges(
    tables: &Overlay<'_>,
    meta: &Meta,
    row: &mut UnitRow,
    grant: &Grant,
    at_ms: u64,
) -> Result<Vec<UnitId>, TableError> {
    let Some(granted) = &grant.block else { return Ok(Vec::new()) };
    if row.block.is_none() {
        row.block = Some(quire_proto::store::Block::default());
        row.sweep.clone_from(&granted.sweep);
        row.swept_at_ms = granted.swept_at_ms;
        row.asked_at_ms = granted.asked_at_ms;
        row.marked_at_ms = at_ms;
    }

    let searched = OctetSet::decode(&granted.ranges);
    let Some(mut block) = Block::of(row).filter(|block| block.ranges != searched) else {
        return Ok(Vec::new());
    };

    let added = searched.without(block.ranges);
    added.iter().for_each(|octet| block.states.set(octet, RangeState::default()));
    if let Some(log) = &mut row.search {
        divided_sweeps::forget(log, added);
    }
    if meta.cluster_version >= VERSION_15 {
        inherit_ranges(tables, row, &mut block, added)?;
    }
    block.ranges = searched;
    block.with_row = searched.without(searched.without(stored_ranges(tables, &row.zone, block.prefix)?));
    block.write_to(row);
    searches::settle_block(row, at_ms);

    let rowless = added.without(block.with_row).iter().map(|octet| IpNet::from(block.range(octet)));
    let populated = rows::prefixes_with_devices(tables, rowless)?;
    Ok(populated.into_iter().map(|range| UnitId::new(&row.zone, range)).collect())
}

/// Gives the `added` ranges the progress that they have in the blocks that this one replaces. The nodes owe the others a survey.
fn inherit_ranges(
    tables: &Overlay<'_>,
    row: &mut UnitRow,
    block: &mut Block,
    added: OctetSet,
) -> Result<(), TableError> {
    let mut known = block.ranges;
    for (former_row, former) in ranges::blocks_overlapping(tables, &row.zone, block.prefix)? {
        let shared = added.without(added.without(former.ranges));
        if shared.is_empty() || search_log::current_sweep(&former_row).is_none() {
            continue;
        }

        if known.is_empty() {
            block.packets_per_address = former.packets_per_address;
            block.range_work_ms = former.range_work_ms;
            row.sweep.clone_from(&former_row.sweep);
            row.search.clone_from(&former_row.search);
            row.swept_at_ms = former_row.swept_at_ms;
            row.asked_at_ms = former_row.asked_at_ms;
        }

        let log = row.search.get_or_insert_default();
        log.silent_until_ms = log.silent_until_ms.min(search_log::of(&former_row).silent_until_ms);
        log.queued_at_ms = log.queued_at_ms.max(search_log::of(&former_row).queued_at_ms);
        divided_sweeps::inherit(log, search_log::of(&former_row), shared);
        for octet in shared.iter() {
            block.states.set(octet, former.states.get(octet));
            known.insert(octet);
        }
    }

    if !added.without(known).is_empty() {
        let others =
            row.search.iter_mut().flat_map(|log| &mut log.nodes).filter(|entry| entry.node != row.node);
        for entry in others.filter(|entry| entry.round_ms > 0 && entry.sampled.is_empty()) {
            entry.sampled = known.encode();
        }
    }
    Ok(())
}

/// The ranges in the /16 of `block` that have a row.
fn stored_ranges(tables: &Overlay<'_>, zone: &str, block: Ipv4Net) -> Result<OctetSet, TableError> {
    let [first, second, ..] = block.network().octets();

    let mut stored = OctetSet::default();
    tables.each::<()>(Table::Units, format!("{zone}:{first}.{second}.").as_bytes(), |key, ()| {
        let id = String::from_utf8_lossy(key).parse::<UnitId>().ok();
        if let Some(range) = id.and_then(|id| id.prefix()).and_then(block::as_range) {
            stored.insert(block::octet_of(range));
        }
        true
    })?;
    Ok(stored)
}

/// Gives a range a row, if a block stands for it. Returns the new row.
pub(super) fn create_row(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    id: &UnitId,
    at_ms: u64,
) -> Result<Option<UnitRow>, TableError> {
    let range = id.prefix().and_then(block::as_range);
    let Some(range) = range.filter(|_| meta.cluster_version >= VERSION_14) else { return Ok(None) };
    let octet = block::octet_of(range);

    let mut created = None;
    let blocks: Vec<_> = ranges::blocks_with(tables, id.zone(), range).collect::<Result<_, _>>()?;
    for (block_row, mut block) in blocks.into_iter().filter(|(_, block)| block.stands_for(range)) {
        let search = searches::log_of_range(&block_row, octet, block.states.get(octet).search.is_probed());
        created = Some(UnitRow { search, ..ranges::row_of_range(&block_row, &block, octet) });
        block.with_row.insert(octet);
        put_progress(tables, block_row, &block, at_ms);
    }

    if let Some(row) = &created {
        plan::put_granted(tables, meta, row)?;
    }
    Ok(created)
}

/// The grant of an observation's unit. A finding in a range that a block stands for gives that range a row, also if it
/// was made under a unit that is gone.
pub(super) fn grant_of(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    id: &UnitId,
    observation: &Observation,
    at_ms: u64,
) -> Result<Option<UnitGrantView>, TableError> {
    let grant = tables.row(Table::Units, id.as_str().as_bytes())?;
    let is_finding = matches!(observation.what, Some(What::Reading(_) | What::Refusal(_)));
    if grant.is_some() || !is_finding || observation.local {
        return Ok(grant);
    }
    let Some(IpAddr::V4(ip)) = address::socket(&observation.address).map(|peer| peer.ip()) else {
        return Ok(None);
    };

    for zone in [id.zone(), ANY_ZONE] {
        if create_row(tables, meta, &UnitId::new(zone, block::range_around(ip).into()), at_ms)?.is_some() {
            break;
        }
    }
    tables.row(Table::Units, id.as_str().as_bytes())
}

/// What becomes of a row that a plan drops.
pub(super) enum DroppedRow {
    /// No block has its range.
    Unsearched,
    /// Its block stands for it from now on.
    InBlock,
    /// Something was found in it after the plan was made, so it stays.
    Needed,
}

/// Moves the progress of a row that is about to be dropped into its block.
pub(super) fn absorb_row(tables: &mut Overlay<'_>, row: &UnitRow) -> Result<DroppedRow, TableError> {
    let Some(range) = row.prefix.parse().ok().and_then(block::as_range) else {
        return Ok(DroppedRow::Unsearched);
    };
    let octet = block::octet_of(range);

    let blocks: Vec<_> = ranges::blocks_with(tables, &row.zone, range).collect::<Result<_, _>>()?;
    if blocks.is_empty() {
        return Ok(DroppedRow::Unsearched);
    }
    if blocks.iter().any(|(block_row, _)| !ranges::is_empty(row, block_row.asked_at_ms)) {
        return Ok(DroppedRow::Needed);
    }

    let is_named = rows::meta(tables)?.cluster_version >= VERSION_18
        && search_log::of(row).request() != Request::General;
    for (mut block_row, mut block) in blocks {
        block.with_row.remove(octet);
        if let Some(log) = &mut block_row.search {
            divided_sweeps::forget(log, OctetSet::from_iter([octet]));
        }
        block.states.set(octet, state_of_row(row, block_row.sweep.as_ref(), is_named));
        if search_log::current_sweep(row).is_some_and(|sweep| sweep.finished) {
            router_reports::copy_range(row, &mut block_row, range.into());
        }
        block.write_to(&mut block_row);
        tables.put(Table::Units, block_row.unit.as_bytes(), &block_row);
    }
    Ok(DroppedRow::InBlock)
}

/// The state of a row's range in the block's sweep. The row's sweep counts if it did not begin earlier.
fn state_of_row(row: &UnitRow, block_sweep: Option<&SweepMark>, is_named: bool) -> RangeState {
    let sweep = row.sweep.clone().unwrap_or_default();
    let passes = sweep.passes.unwrap_or_default();

    let is_recent = |block: &&SweepMark| {
        sweep.started_at_ms + CLOCK_TOLERANCE_MS >= block.started_at_ms
            && sweep.started_at_ms >= row.asked_at_ms
    };
    let mut search = match block_sweep.filter(is_recent) {
        Some(_) if sweep.finished => RangeProgress::FINISHED,
        Some(block) if passes.first_done && sweep.settings_index == block.settings_index => {
            RangeProgress::PROBED
        }
        Some(_) | None => RangeProgress::default(),
    };
    if passes.populated && search.is_finished {
        search.life = RangeLife::Hosts;
    }

    RangeState {
        search,
        was_live: passes.populated,
        has_result: row.swept_at_ms > 0,
        was_named: is_named && search.is_finished,
    }
}

/// Begins a block's sweep, or adds progress to it, and gives rows to the ranges that have answered. Progress counts under any
/// grant, so that the next owner repeats none.
pub(super) fn apply_mark(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    id: &UnitId,
    mark: &BlockMark,
    origin: MarkOrigin,
) -> Result<(), TableError> {
    let Some(mut row) = rows::unit(tables, id)? else { return Ok(()) };
    let Some(mut block) = Block::of(&row) else { return Ok(()) };
    let has_log = meta.cluster_version >= VERSION_15;

    let is_only_answers = has_log && !mark.restart && mark.states.is_empty() && mark.reopened.is_empty();
    if !is_only_answers {
        if !advance_sweep(meta, &mut row, &mut block, mark, origin) {
            return Ok(());
        }
        put_progress(tables, row, &block, origin.at_ms);
    }

    for answered in &mark.answered {
        let Ok(octet) = u8::try_from(answered.octet) else { continue };
        let range = UnitId::new(id.zone(), block.range(octet).into());
        let row = match create_row(tables, meta, &range, origin.at_ms)? {
            Some(row) => {
                let mut row = awaiting_first_pass(row, answered);
                if has_log {
                    hand_to_finder(meta, &mut row, answered, origin);
                }
                row
            }
            // Another node was first. These devices may answer only this one.
            None if meta.cluster_version >= VERSION_16 => {
                let Some(mut row) = rows::unit(tables, &range)? else { continue };
                searches::record_answers(&mut row, origin.node, &answered.hosts);
                row
            }
            None => continue,
        };
        tables.put(Table::Units, range.as_str().as_bytes(), &row);
    }
    Ok(())
}

/// Applies a mark to the block's sweep. False if it is for another sweep, or its node may not begin one.
fn advance_sweep(
    meta: &Meta,
    row: &mut UnitRow,
    block: &mut Block,
    mark: &BlockMark,
    origin: MarkOrigin,
) -> bool {
    if mark.started_at_ms != row.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms) {
        return false;
    }

    // The mark names the sweep that it replaces, so of two nodes that want to, only the first does.
    let may_replace = meta.cluster_version >= VERSION_16 && origin.is_current;
    let may_restart = may_replace || origin.may_sweep(meta, row, None);
    match (mark.restart, &mut row.sweep) {
        (true, _) if may_restart => restart(meta, row, block, mark.settings_index, origin),
        (false, Some(sweep)) => {
            sweep.settings_index = sweep.settings_index.max(mark.settings_index);

            let reported = RangeStates::decode(&mark.states);
            if meta.cluster_version >= VERSION_17 {
                let log = row.search.get_or_insert_default();
                divided_sweeps::reopen(log, block, origin.node, OctetSet::decode(&mark.reopened));
                divided_sweeps::record_progress(log, block, origin.node, &reported);
            } else if meta.cluster_version >= VERSION_15 {
                searches::continue_sweep(meta, row, origin.node, is_sampled(block));
            }
            block.states.merge(&reported);
        }
        _ => return false,
    }

    // A node that only reopens ranges may be idle, and has little of the rate then.
    if mark.reopened.is_empty() {
        block.packets_per_address = mark.packets_per_address;
        block.range_work_ms = mark.range_work_ms;
    }
    row.marked_at_ms = origin.at_ms;
    true
}

/// Whether the sweep has done all that a survey would: each range is silent at its gateways, or has had its first pass.
fn is_sampled(block: &Block) -> bool {
    let mut ranges = block.rowless().iter().map(|octet| block.states.get(octet).search);
    ranges.all(|range| {
        range.is_probed() || (range.life == RangeLife::Silent && !range.probed_hosts().is_empty())
    })
}

/// Lets the node that got the answer sweep the new row from now, because the owner may get none.
fn hand_to_finder(meta: &Meta, row: &mut UnitRow, answered: &AnsweredRange, origin: MarkOrigin) {
    let started_at_ms = origin.at_ms.max(row.asked_at_ms);
    if let Some(sweep) = &mut row.sweep {
        sweep.started_at_ms = started_at_ms;
    }

    searches::begin_sweep(meta, row, origin, started_at_ms);
    row.search.get_or_insert_default().answered = answered.hosts.clone();
}

/// The new row of a range in which a device has answered. Its first pass reads that device at once.
fn awaiting_first_pass(mut row: UnitRow, answered: &AnsweredRange) -> UnitRow {
    if let Some(sweep) = &mut row.sweep {
        let alternate = sweep.passes.is_some_and(|passes| passes.alternate);
        sweep.passes = Some(PassMark { populated: true, alternate, ..PassMark::default() });
        sweep.finished = false;
        sweep.done = 0;
        sweep.sampled = answered.sampled.clone();
    }
    row
}

fn restart(meta: &Meta, row: &mut UnitRow, block: &mut Block, settings_index: u64, origin: MarkOrigin) {
    let at_ms = origin.at_ms;
    let division = (meta.cluster_version >= VERSION_17).then(|| divided_sweeps::next_division(row));
    let sampled_round_ms = search_log::entry(row, origin.node).round_ms;

    // As in `sweep_marks::pass_to_run`, finished sweeps alternate the order of their probes.
    let previous = row.sweep.take().unwrap_or_default();
    let was_alternate = previous.passes.is_some_and(|passes| passes.alternate);
    let alternate = previous.settings_index == settings_index && was_alternate != previous.finished;

    let started_at_ms = at_ms + u64::from(at_ms == previous.started_at_ms);
    let passes = Some(PassMark { alternate, ..PassMark::default() });
    row.sweep = Some(SweepMark { started_at_ms, settings_index, passes, ..SweepMark::default() });

    // Times from a clock that has since been set back would hide this sweep's end, or ask for another.
    row.asked_at_ms = row.asked_at_ms.min(at_ms);
    row.swept_at_ms = row.swept_at_ms.min(at_ms.saturating_sub(1));
    block.states.restart();

    if meta.cluster_version >= VERSION_15 {
        let mut nodes = row.search.take().unwrap_or_default().nodes;
        if meta.cluster_version >= VERSION_16 && !previous.finished {
            // The node of the replaced sweep has not had its turn.
            let starters = nodes.iter_mut().filter(|entry| entry.searched_at_ms >= previous.started_at_ms);
            starters.for_each(|entry| entry.searched_at_ms = 0);
        }
        row.search = Some(SearchLog { nodes, ..SearchLog::default() });
        searches::begin_sweep(meta, row, origin, started_at_ms);
    }

    if let Some(log) = row.search.as_mut().filter(|_| division.is_some()) {
        // The node that begins a divided sweep has only a share of it, and owes the rest a sample like the others.
        search_log::entry_mut(log, origin.node).round_ms = sampled_round_ms;
        log.guest = 0;
        log.division = division;
        divided_sweeps::forget(log, (0..=u8::MAX).collect());
    }
}

/// Stores a block, and the time if its sweep has just ended.
fn put_progress(tables: &mut Overlay<'_>, mut row: UnitRow, block: &Block, at_ms: u64) {
    block.write_to(&mut row);
    if let Some(sweep) = row.sweep.as_ref().filter(|sweep| sweep.finished)
        && row.swept_at_ms < sweep.started_at_ms
    {
        row.swept_at_ms = at_ms.max(sweep.started_at_ms);
    }
    searches::settle_block(&mut row, at_ms);
    tables.put(Table::Units, row.unit.as_bytes(), &row);
}
