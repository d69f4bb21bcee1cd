//! The planner's part in blocks (`network::block`): which of their ranges need a row, and what a new block inherits.
//!
//! A range needs a row while it is not empty, and where a placement or a node's link sets it apart from its block.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::{IpNet, Ipv4Net};
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::store::{BlockGrant, PassMark, SweepMark, UnitRow};

use super::{PlanView, UnitSpec};
use crate::calendar::Schedule;
use crate::network::V4_UNIT_PREFIX_LEN;
use crate::network::block::{self, OctetSet};
use crate::store::tables::{TableError, TableRead};
use crate::store::{ranges, rows};

/// A block that the plan should have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WantedBlock {
    pub grant: BlockGrant,
    /// The block has no row yet, or its row has other ranges.
    pub is_changed: bool,
    /// The ranges that need no row.
    pub rowless: OctetSet,
}

impl PlanView {
    /// The number of address ranges that a wanted unit stands for.
    pub fn range_count(&self, unit: &UnitId) -> usize {
        self.blocks.get(unit).map_or(1, |block| block.rowless.len() as usize)
    }

    /// Adds these blocks, which must be among the wanted units, and those of their ranges that need a row. `units` are
    /// the rows of the applied plan.
    pub(super) fn add_blocks(
        &mut self,
        tables: &impl TableRead,
        blocks: BTreeMap<UnitId, OctetSet>,
        units: &[UnitRow],
        schedule: &Schedule,
    ) -> Result<(), TableError> {
        if blocks.is_empty() {
            return Ok(());
        }

        let settings_index = rows::query_settings_index(&rows::meta(tables)?);
        let stored: BTreeMap<(&str, Ipv4Net), &UnitRow> = units
            .iter()
            .filter_map(|row| Some(((row.zone.as_str(), row.prefix.parse().ok()?), row)))
            .collect();

        for (id, searched) in blocks {
            let Some(spec) = self.wanted.get(&id).cloned() else { continue };
            let IpNet::V4(prefix) = spec.prefix else { continue };
            let zone = spec.zone.as_str();

            let is_searched = |range: &Ipv4Net| {
                range.prefix_len() == V4_UNIT_PREFIX_LEN && searched.contains(block::octet_of(*range))
            };
            let inside = stored.range((zone, prefix)..=(zone, block::range_around(prefix.broadcast())));
            let range_rows: Vec<(Ipv4Net, &UnitRow)> = inside
                .map(|((_, range), row)| (*range, *row))
                .filter(|(range, _)| is_searched(range))
                .collect();

            let row = stored.get(&(zone, prefix));
            let mut grant = match row {
                Some(_) => BlockGrant::default(),
                None => self.inherited_sweep(&range_rows, schedule, settings_index),
            };
            grant.ranges = searched.encode();

            let asked_at_ms = row.map_or(grant.asked_at_ms, |row| row.asked_at_ms);
            let rowless =
                droppable(tables, searched.without(self.set_apart(&spec, prefix)), &range_rows, asked_at_ms)?;
            for octet in searched.without(rowless).iter() {
                let range = block::range_in(prefix, octet).into();
                self.wanted.insert(UnitId::new(zone, range), UnitSpec { prefix: range, ..spec.clone() });
            }

            let is_changed =
                row.and_then(|row| row.block.as_ref()).is_none_or(|block| block.ranges != grant.ranges);
            self.blocks.insert(id, WantedBlock { grant, is_changed, rowless });
        }
        Ok(())
    }

    /// The ranges that may need another owner than their block.
    fn set_apart(&self, spec: &UnitSpec, block: Ipv4Net) -> OctetSet {
        let placed = self
            .placements
            .iter()
            .filter(|placement| placement.zone == ANY_ZONE || placement.zone == spec.zone)
            .map(|placement| &placement.segment);
        let links = self.links.get(&spec.segment).into_iter().flat_map(BTreeMap::values).flatten();

        let mut apart = OctetSet::default();
        for prefix in placed.chain(links) {
            if let IpNet::V4(prefix) = *prefix
                && prefix != block
                && block.contains(&prefix)
            {
                apart.insert_touched(prefix);
            }
        }
        apart
    }

    /// The sweep with which a new block continues those of its ranges. It begins with the earliest one that is running or
    /// still valid, so the ranges that are due count as open.
    fn inherited_sweep(
        &self,
        ranges: &[(Ipv4Net, &UnitRow)],
        schedule: &Schedule,
        settings_index: u64,
    ) -> BlockGrant {
        if ranges.is_empty() {
            return BlockGrant::default();
        }

        let rows = || ranges.iter().map(|(_, row)| *row);
        let is_valid = |sweep: &&SweepMark| {
            !sweep.finished || schedule.next_slot(quire_proto::id::Millis(sweep.started_at_ms)) > self.now
        };
        let sweeps = rows()
            .filter_map(|row| row.sweep.as_ref().filter(|sweep| sweep.started_at_ms >= row.asked_at_ms))
            .filter(is_valid);

        let alternate = sweeps.clone().any(|sweep| sweep.passes.is_some_and(|passes| passes.alternate));
        let sweep = SweepMark {
            started_at_ms: sweeps.map(|sweep| sweep.started_at_ms).min().unwrap_or(self.now.0),
            settings_index,
            passes: Some(PassMark { alternate, ..PassMark::default() }),
            ..SweepMark::default()
        };

        BlockGrant {
            sweep: Some(sweep),
            swept_at_ms: rows().map(|row| row.swept_at_ms).min().unwrap_or(0),
            asked_at_ms: rows().map(|row| row.asked_at_ms).min().unwrap_or(0),
            ..BlockGrant::default()
        }
    }
}

/// Those of `candidates` that have no row, or an empty one.
fn droppable(
    tables: &impl TableRead,
    mut candidates: OctetSet,
    range_rows: &[(Ipv4Net, &UnitRow)],
    block_asked_at_ms: u64,
) -> Result<OctetSet, TableError> {
    let mut empty = BTreeSet::new();
    for (range, row) in range_rows {
        if ranges::is_empty(row, block_asked_at_ms) {
            empty.insert(IpNet::from(*range));
        } else {
            candidates.remove(block::octet_of(*range));
        }
    }

    // A row does not count the devices that were last read under another unit.
    for range in
        rows::prefixes_with_devices(tables, empty.into_iter())?.into_iter().filter_map(block::as_range)
    {
        candidates.remove(block::octet_of(range));
    }
    Ok(candidates)
}
