//! Application of requests for sweeps: by a person, by settings that add addresses, or by a node after an outage.
//!
//! Invariant: from cluster version 15 on, a person's request discards nothing but the samples of a block's open sweep.

use ipnet::IpNet;
use quire_proto::id::UnitId;
use quire_proto::store::search_log::Request;
use quire_proto::store::{Meta, UnitRow};

use super::blocks;
use super::plan::ensure_row;
use crate::identity::lookup;
use crate::network::block::{self, Block, MIN_BLOCK_PREFIX_LEN};
use crate::network::ip_set::IpSet;
use crate::network::search_progress::PINGED_HOSTS;
use crate::store::tables::{Overlay, Table, TableError};
use crate::store::{rows, search_log};
use crate::version::VERSION_15;

/// A request that names at most this many ranges goes before other searches.
const MAX_URGENT_RANGES: u64 = 256;

/// Requests a sweep of the network, prefix or range with this name, or of all if it is empty. Returns the number of ranges.
pub(super) fn request_sweeps(tables: &mut Overlay<'_>, at_ms: u64, name: &str) -> Result<usize, TableError> {
    let is_version_15 = rows::meta(tables)?.cluster_version >= VERSION_15;
    let prefix = name.parse::<IpNet>().ok().filter(|_| is_version_15);

    ensure_row(tables, name, at_ms)?;
    if let Some(prefix) = prefix.filter(|prefix| prefix.prefix_len() >= MIN_BLOCK_PREFIX_LEN) {
        ensure_rows(tables, at_ms, &IpSet::of(&[prefix]))?;
    }

    let mut units = rows::units(tables)?;
    units.retain(|unit| {
        let is_named = name.is_empty() || unit.segment == name || unit.unit == name;
        is_named || prefix.is_some_and(|prefix| lookup::is_in_part(unit, prefix))
    });

    let count: u64 = units.iter().map(block::range_count).sum();
    let request = match count {
        _ if name.is_empty() || count > MAX_URGENT_RANGES => Request::General,
        1 => Request::Single,
        _ => Request::Named,
    };
    for mut unit in units {
        if is_version_15 && has_progress(&unit) {
            unit.search.get_or_insert_default().queued_at_ms = at_ms;
        } else {
            rows::request_sweep(&mut unit, at_ms);
        }

        if is_version_15 && unit.block.is_none() && request != Request::General {
            unit.search.get_or_insert_default().set_request(request);
        }
        tables.put(Table::Units, unit.unit.as_bytes(), &unit);
    }
    Ok(count as usize)
}

/// Whether a block's open sweep is beyond its samples.
fn has_progress(row: &UnitRow) -> bool {
    let Some(block) = search_log::open_sweep(row).and_then(|_| Block::of(row)) else { return false };
    block
        .rowless()
        .iter()
        .any(|octet| block.states.get(octet).search.probed_hosts().len() > PINGED_HOSTS.len())
}

/// Requests a sweep of the planned ranges that have one of these addresses. Other ranges are swept when they are planned.
pub(super) fn request_addresses(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    prefixes: &[String],
) -> Result<(), TableError> {
    if prefixes.is_empty() {
        return Ok(());
    }

    let added = IpSet::of(&Vec::from_iter(prefixes.iter().filter_map(|text| text.parse().ok())));
    ensure_rows(tables, at_ms, &added)?;

    for mut unit in rows::units(tables)?.into_iter().filter(|unit| unit.block.is_none()) {
        if unit.prefix.parse().is_ok_and(|prefix| added.touches(prefix)) {
            rows::request_sweep(&mut unit, at_ms);
            tables.put(Table::Units, unit.unit.as_bytes(), &unit);
        }
    }
    Ok(())
}

/// Requests a sweep of one range. If a block stands for it, it gets a row, so that the block keeps its progress.
pub(super) fn request_range(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    at_ms: u64,
    id: &UnitId,
) -> Result<(), TableError> {
    let row = match rows::unit(tables, id)? {
        Some(row) => Some(row),
        None => blocks::create_row(tables, meta, id, at_ms)?,
    };

    if let Some(mut row) = row {
        rows::request_sweep(&mut row, at_ms);
        tables.put(Table::Units, id.as_str().as_bytes(), &row);
    }
    Ok(())
}

/// Gives a row to each range with one of these addresses, if a block stands for it.
fn ensure_rows(tables: &mut Overlay<'_>, at_ms: u64, addresses: &IpSet) -> Result<(), TableError> {
    for row in rows::units(tables)? {
        let Some(block) = Block::of(&row).filter(|block| addresses.touches(block.prefix.into())) else {
            continue;
        };
        let ranges = block.rowless().iter().map(|octet| IpNet::from(block.range(octet)));
        for range in ranges.filter(|range| addresses.touches(*range)) {
            ensure_row(tables, UnitId::new(&row.zone, range).as_str(), at_ms)?;
        }
    }
    Ok(())
}
