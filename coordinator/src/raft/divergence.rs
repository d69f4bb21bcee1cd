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
const MAX_CLAIMS: usize = 1_000;

/// Records the claim at `index`. A renewal, of a claim last renewed at `renewed_ms`, is recorded only on a
/// new day: a leader that is rolled back together with its memory may continue under the claim that it had.
pub(crate) fn record_claim(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    renewed_ms: Option<u64>,
) -> Result<(), TableError> {
    if renewed_ms.is_some_and(|renewed_ms| day(renewed_ms) == day(at_ms)) {
        return Ok(());
    }
    let noted = tables.range(Table::Past, &[], MAX_CLAIMS)?;
    if let Some((oldest, _)) = noted.first().filter(|_| noted.len() == MAX_CLAIMS) {
        tables.delete(Table::Past, oldest);
    }
    tables.put_bytes(Table::Past, &number_key(index), Bytes::copy_from_slice(&at_ms.to_be_bytes()));
    Ok(())
}

/// Whether the `later` tables have another history than the `earlier` ones, which result from the entries
/// through `applied`.
///
/// # Errors
/// When a store fails.
pub fn have_diverged(
    earlier: &impl TableRead,
    applied: u64,
    later: &impl TableRead,
) -> Result<bool, TableError> {
    let behind = number_key(applied.saturating_add(1));
    let theirs = later.between(Table::Past, &[], &behind, MAX_CLAIMS)?;
    // The oldest are forgotten first: from the first one on that the later tables still have, both have all.
    let Some((oldest, _)) = theirs.first() else { return Ok(false) };
    Ok(earlier.between(Table::Past, oldest, &behind, MAX_CLAIMS)? != theirs)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::command::Kind;
    use quire_proto::store::{Claim, Command};

    use super::*;
    use crate::state;
    use crate::store::rows::DAY_MS;
    use crate::store::tables::MemoryTables;

    /// The tables after a claim at `index`: a new one, or one that renews that of the entry `renews`.
    fn claimed(tables: &MemoryTables, index: u64, at_ms: u64, renews: u64) -> MemoryTables {
        let kind = Some(Kind::Claim(Claim { node: 1, renews, ..Claim::default() }));
        let command = Command { at_ms, kind, ..Command::default() };
        let mut tables = tables.clone();
        tables.change(|tables| state::apply(tables, index, &command)).unwrap();
        tables
    }

    #[test]
    fn tables_that_went_on_from_an_earlier_day_are_told_from_those_that_are_ahead() {
        let old = claimed(&MemoryTables::default(), 2, 1_000, 0);
        let ours = claimed(&claimed(&old, 5, 2_000, 0), 7, 3_000, 5);
        let ahead = claimed(&ours, 20, 9_000, 0);
        assert!(!have_diverged(&ours, 7, &ahead).unwrap() && !have_diverged(&old, 4, &ahead).unwrap());
        assert!(!have_diverged(&MemoryTables::default(), 0, &ahead).unwrap(), "a new node");
        let apart = |theirs: &MemoryTables| have_diverged(&ours, 7, &claimed(theirs, 30, 9_000, 0)).unwrap();
        assert!(apart(&claimed(&old, 6, 8_000, 0)), "another leader");
        assert!(apart(&claimed(&old, 5, 8_000, 0)), "the same one, in the same place");
        assert!(apart(&old), "none has led there since, but here");
        let went_on = claimed(&old, 3, 1_000 + DAY_MS, 2);
        let ours = claimed(&old, 7, 3_000, 2);
        assert!(have_diverged(&ours, 7, &went_on).unwrap(), "put back with its memory");
    }

    #[test]
    fn who_was_away_while_old_claims_were_forgotten_is_of_the_same_history() {
        let (mut tables, mut away) = (MemoryTables::default(), Vec::new());
        for index in 1..=MAX_CLAIMS as u64 + 50 {
            tables = claimed(&tables, index, 1_000 * index, 0);
            if [1, 49, 50, 51, 700, 1_000, 1_001].contains(&index) {
                away.push((index, tables.clone()));
            }
        }
        assert_eq!(tables.range(Table::Past, &[], usize::MAX).unwrap().len(), MAX_CLAIMS);
        assert!(away.iter().all(|(applied, earlier)| !have_diverged(earlier, *applied, &tables).unwrap()));
    }
}
