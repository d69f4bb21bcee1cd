//! Detection of log divergence from the tables, after a majority was restored from old disk images.
//!
//! Such a majority can elect a leader and write a second history. The tables record the log index and time of
//! each claim. Every leadership begins with a claim, so two histories differ in the first claim after they
//! split, even if the same node leads again in the same term. The difference stays visible after the entries
//! of that time are purged, so it also works for a node that is sent a snapshot. Only a loss of less than
//! what a leader writes before its claim goes undetected.

use bytes::Bytes;

use crate::store::rows::{day, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableRead};

/// How many of the newest claims are kept: nearly three years of them at one a day.
pub(super) const MAX_CLAIMS: usize = 1_000;

/// Records the claim at `index`. For a renewal, `renewed_ms` is the time of the previous renewal, and only the first
/// renewal of each day is recorded. Renewals matter because a leader that is rolled back together with its memory may
/// continue under its old claim.
pub(crate) fn record_claim(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    renewed_ms: Option<u64>,
) -> Result<(), TableError> {
    if renewed_ms.is_some_and(|renewed_ms| day(renewed_ms) == day(at_ms)) {
        return Ok(());
    }

    let recorded = tables.range(Table::Past, &[], MAX_CLAIMS)?;
    if recorded.len() == MAX_CLAIMS
        && let Some((oldest, _)) = recorded.first()
    {
        tables.delete(Table::Past, oldest);
    }

    tables.put_bytes(Table::Past, &number_key(index), Bytes::copy_from_slice(&at_ms.to_be_bytes()));
    Ok(())
}

/// Whether the `later` tables have a different history than the `earlier` ones, which result from the entries through
/// `applied`.
pub fn have_diverged(
    earlier: &impl TableRead,
    applied: u64,
    later: &impl TableRead,
) -> Result<bool, TableError> {
    let end = number_key(applied.saturating_add(1));
    let later_claims = later.between(Table::Past, &[], &end, MAX_CLAIMS)?;

    // The oldest claims are dropped first, so both tables have every claim from the oldest one in `later` on.
    let Some((oldest, _)) = later_claims.first() else { return Ok(false) };
    Ok(earlier.between(Table::Past, oldest, &end, MAX_CLAIMS)? != later_claims)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::command::Kind;
    use quire_proto::store::{Claim, Command};

    use super::*;
    use crate::state;
    use crate::store::rows::DAY_MS;
    use crate::store::tables::MemoryTables;

    /// The tables after a claim at `index`. `renews` is the index of the claim that it renews, or 0 for a new claim.
    fn claimed(tables: &MemoryTables, index: u64, at_ms: u64, renews: u64) -> MemoryTables {
        let kind = Some(Kind::Claim(Claim { node: 1, renews, ..Claim::default() }));
        let command = Command { at_ms, kind, ..Command::default() };
        let mut tables = tables.clone();
        tables.change(|tables| state::apply(tables, index, &command)).unwrap();
        tables
    }

    #[test]
    fn rolled_back_raft_history_counts_as_diverged_but_a_longer_one_does_not() {
        let old = claimed(&MemoryTables::default(), 2, 1_000, 0);
        let ours = claimed(&claimed(&old, 5, 2_000, 0), 7, 3_000, 5);
        let ahead = claimed(&ours, 20, 9_000, 0);

        assert!(!have_diverged(&ours, 7, &ahead).unwrap() && !have_diverged(&old, 4, &ahead).unwrap());
        assert!(!have_diverged(&MemoryTables::default(), 0, &ahead).unwrap(), "a new node");

        let diverges =
            |theirs: &MemoryTables| have_diverged(&ours, 7, &claimed(theirs, 30, 9_000, 0)).unwrap();
        assert!(diverges(&claimed(&old, 6, 8_000, 0)), "a claim at another index");
        assert!(diverges(&claimed(&old, 5, 8_000, 0)), "a claim at the same index, but at another time");
        assert!(diverges(&old), "our claim is missing there");

        let continued = claimed(&old, 3, 1_000 + DAY_MS, 2);
        let ours = claimed(&old, 7, 3_000, 2);
        assert!(have_diverged(&ours, 7, &continued).unwrap(), "a leader was rolled back with its memory");
    }

    #[test]
    fn pruning_old_leader_leases_does_not_make_a_lagging_node_look_diverged() {
        let mut tables = MemoryTables::default();
        let mut lagging = Vec::new();
        for index in 1..=MAX_CLAIMS as u64 + 50 {
            tables = claimed(&tables, index, 1_000 * index, 0);
            if [1, 49, 50, 51, 700, 1_000, 1_001].contains(&index) {
                lagging.push((index, tables.clone()));
            }
        }

        assert_eq!(tables.range(Table::Past, &[], usize::MAX).unwrap().len(), MAX_CLAIMS);
        assert!(lagging.iter().all(|(applied, earlier)| !have_diverged(earlier, *applied, &tables).unwrap()));
    }
}
