//! The migration of the tables to a later cluster version, which the `Upgrade` entry runs on every node.
//!
//! Invariant: a released step and its place in the order never change. Nodes of two releases may apply the same entry.

pub(crate) mod losses;
mod relink;
mod units;

use crate::identity::merged_months;
use crate::store::events::IdAllocator;
use crate::store::tables::{Overlay, TableError};
use crate::store::{address_index, rows, silent_count};
use crate::version::{VERSION_9, VERSION_12, VERSION_14, VERSION_15, VERSION_16, VERSION_17};

/// Runs the steps of each version that the entry at `index` has reached since `old_version`.
pub(crate) fn run(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    old_version: u32,
) -> Result<(), TableError> {
    let reached = old_version + 1..=rows::meta(tables)?.cluster_version;
    let ids = &mut IdAllocator::new(index, at_ms);

    if reached.contains(&VERSION_15) {
        units::drop_probes(tables)?;
    }

    // The months come first, because relinking already follows the rules of the new version.
    if reached.contains(&VERSION_14) {
        merged_months::upgrade(tables)?;
    }
    if reached.contains(&VERSION_9) {
        relink::epson_serials(tables, ids)?;
    }
    if reached.contains(&VERSION_12) {
        relink::serial_suffixes(tables, ids)?;
    }
    if reached.contains(&VERSION_16) {
        relink::vendors(tables, ids)?;
    }

    // The counts must come after the changes of the relinked devices, or they would include those twice.
    address_index::update(tables)?;
    if reached.contains(&VERSION_14) {
        units::count_expired(tables)?;
    }
    if reached.contains(&VERSION_16) {
        silent_count::recount(tables)?;
    }
    if reached.contains(&VERSION_17) {
        losses::create(tables, at_ms)?;
    }

    if reached.contains(&VERSION_15) {
        units::credit_sweeps(tables, at_ms)?;
    }
    if reached.contains(&VERSION_17) {
        units::divide_sweeps(tables)?;
    }
    Ok(())
}
