//! Lookup of address ranges, whether they have a row or a block stands for them (`network::block`).
//!
//! For a range without a row, [`row_of_range`] derives the one that it would have. Users and sweeps therefore see no
//! difference, and storing that row is all it takes to give the range its own.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use quire_proto::id::UnitId;
use quire_proto::store::search_log::Request;
use quire_proto::store::{AddressOutcome, OutcomeGroup, PassMark, SweepMark, SweepResult, UnitRow};

use super::tables::{Table, TableError, TableRead, TableReadExt as _};
use super::{rows, search_log};
use crate::network::V4_UNIT_PREFIX_LEN;
use crate::network::block::{self, Block, MIN_BLOCK_PREFIX_LEN};

/// The row of a unit, stored or derived from its block.
pub fn unit(tables: &(impl TableRead + ?Sized), id: &UnitId) -> Result<Option<UnitRow>, TableError> {
    if let Some(row) = rows::unit(tables, id)? {
        return Ok(Some(row));
    }
    let Some(range) = id.prefix().and_then(block::as_range) else { return Ok(None) };

    for found in blocks_with(tables, id.zone(), range) {
        let (row, block) = found?;
        if block.stands_for(range) {
            return Ok(Some(row_of_range(&row, &block, block::octet_of(range))));
        }
    }
    Ok(None)
}

/// The blocks of a zone in which a range is searched. There are two only while a plan replaces one by the other.
pub(crate) fn blocks_with<'t>(
    tables: &'t (impl TableRead + ?Sized),
    zone: &'t str,
    range: Ipv4Net,
) -> impl Iterator<Item = Result<(UnitRow, Block), TableError>> + 't {
    (MIN_BLOCK_PREFIX_LEN..V4_UNIT_PREFIX_LEN).filter_map(move |length| {
        let id = UnitId::new(zone, Ipv4Net::new_assert(range.network(), length).trunc().into());
        let with_block = |row: UnitRow| {
            let block = Block::of(&row).filter(|block| block.ranges.contains(block::octet_of(range)))?;
            Some((row, block))
        };
        rows::unit(tables, &id).map(|row| row.and_then(with_block)).transpose()
    })
}

/// The other blocks of a zone that contain `prefix`, or lie in it.
pub(crate) fn blocks_overlapping(
    tables: &(impl TableRead + ?Sized),
    zone: &str,
    prefix: Ipv4Net,
) -> Result<Vec<(UnitRow, Block)>, TableError> {
    let [first, second, ..] = prefix.network().octets();
    let overlaps = |other: Ipv4Net| other != prefix && (other.contains(&prefix) || prefix.contains(&other));

    let mut blocks = Vec::new();
    tables.each(Table::Units, format!("{zone}:{first}.{second}.").as_bytes(), |_, row: UnitRow| {
        if row.prefix.parse().is_ok_and(overlaps) {
            blocks.extend(Block::of(&row).map(|block| (row, block)));
        }
        true
    })?;
    Ok(blocks)
}

/// The row of the range that contains an address: `row` itself, or one that it stands for. `None` if it has no such range.
pub fn narrowed_to(row: &UnitRow, ip: IpAddr) -> Option<UnitRow> {
    let Some(block) = Block::of(row) else {
        return row.prefix.parse().is_ok_and(|prefix: IpNet| prefix.contains(&ip)).then(|| row.clone());
    };

    let IpAddr::V4(ip) = ip else { return None };
    let range = block::range_around(ip);
    block.stands_for(range).then(|| row_of_range(row, &block, block::octet_of(range)))
}

/// The row that a range of a block would have.
pub fn row_of_range(block_row: &UnitRow, block: &Block, octet: u8) -> UnitRow {
    let range = block.range(octet);
    let state = block.states.get(octet);

    // A block records only when its whole sweep ended. Until then, its latest mark stands in for that time.
    let is_block_open = block_row.sweep.as_ref().is_some_and(|sweep| !sweep.finished);
    let swept_at_ms = if !state.has_result {
        0
    } else if (state.search.is_finished && is_block_open) || block_row.swept_at_ms == 0 {
        block_row.marked_at_ms
    } else {
        paced_at_ms(block_row, range).filter(|_| !state.is_live()).unwrap_or(block_row.swept_at_ms)
    };

    UnitRow {
        unit: UnitId::new(&block_row.zone, range.into()).to_string(),
        zone: block_row.zone.clone(),
        prefix: range.to_string(),
        segment: block_row.segment.clone(),
        node: block_row.node,
        epoch: block_row.epoch,
        from: block_row.from,
        cost: block_row.cost >> (V4_UNIT_PREFIX_LEN - block.prefix.prefix_len()),
        hops: block_row.hops,
        granted_at_ms: block_row.granted_at_ms,
        planned_at_ms: block_row.planned_at_ms,
        asked_at_ms: block_row.asked_at_ms,
        marked_at_ms: block_row.marked_at_ms,
        swept_at_ms,
        sweep: block_row.sweep.as_ref().map(|sweep| mark_of_range(sweep, block, octet)),
        last_sweep: state.has_result.then(|| silent_result(block, octet)),
        ..UnitRow::default()
    }
}

/// When all addresses of a silent range were last probed, if the block's `swept_at_ms` is only that of a survey.
fn paced_at_ms(block_row: &UnitRow, range: Ipv4Net) -> Option<u64> {
    let log = block_row.search.as_ref().filter(|log| (1..log.round_ms).contains(&log.began_at_ms))?;
    let slot_ms = match log.silent_every_ms {
        0 => 0,
        period_ms => block::next_slot_ms(range, period_ms, log.silent_until_ms).saturating_sub(period_ms),
    };
    Some(slot_ms.max(log.began_at_ms))
}

fn mark_of_range(sweep: &SweepMark, block: &Block, octet: u8) -> SweepMark {
    let search = block.states.get(octet).search;
    let has_begun = !search.probed_hosts().is_empty();
    let passes = PassMark {
        first_done: search.is_probed(),
        second_begun: search.is_finished,
        populated: search.life.is_live(),
        alternate: sweep.passes.is_some_and(|passes| passes.alternate),
        work_ms: block.range_work_ms,
        turn: 0,
    };

    SweepMark {
        started_at_ms: sweep.started_at_ms,
        settings_index: sweep.settings_index,
        total: if has_begun { block.hosts(octet).1 } else { 0 },
        done: block.done(octet),
        finished: search.is_finished,
        passes: Some(passes),
        ..SweepMark::default()
    }
}

fn silent_result(block: &Block, octet: u8) -> SweepResult {
    let (first, count) = block.hosts(octet);
    let offset = u64::from(first != IpAddr::from(block.range(octet).network()));
    let silent = OutcomeGroup {
        outcome: AddressOutcome::Silent.into(),
        reason: String::new(),
        runs: vec![offset, count.into()],
    };
    SweepResult { groups: vec![silent] }
}

/// Whether a range's row holds nothing that its block could not. `block_asked_at_ms` is the block's latest request for
/// a sweep.
pub(crate) fn is_empty(row: &UnitRow, block_asked_at_ms: u64) -> bool {
    let sweep = row.sweep.clone().unwrap_or_default();
    let is_silent =
        |result: &SweepResult| result.groups.iter().all(|group| group.outcome() == AddressOutcome::Silent);
    let has_answers = row.devices > 0 || sweep.responders > 0 || !row.last_sweep.iter().all(is_silent);

    // Without its row, a rejected SNMPv3 user would be tried and reported again.
    let has_logins = (!row.tried.is_empty() && row.tried_at_ms >= sweep.started_at_ms)
        || (!row.refused.is_empty() && row.refused_at_ms >= sweep.started_at_ms);

    let log = search_log::of(row);
    let awaits_other_nodes = (log.request() == Request::Single && log.turns_due > 0)
        || log.nodes.iter().any(|entry| !entry.answered.is_empty());
    let has_own_request = row.asked_at_ms > row.swept_at_ms.max(block_asked_at_ms) || awaits_other_nodes;
    let is_live_and_open = !sweep.finished && sweep.passes.is_some_and(|passes| passes.populated);
    !has_answers && !has_logins && !has_own_request && !is_live_and_open && row.probes.is_empty()
}
