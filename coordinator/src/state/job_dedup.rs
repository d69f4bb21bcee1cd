//! Deduplication of retried jobs.
//!
//! A Web Admin job that is sent again gets its stored outcome and does not run again. The same goes for an
//! operator's command whose answer was lost in a leader change.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{JobRow, Outcome};

use crate::store::outcome::storable_code;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Job outcomes that are kept. The Web Admin resends a job only until it learns the outcome, and has at most
/// 100 outstanding.
const MAX_JOBS: usize = 1_000;

/// The outcome of a finished job; `None` for an empty id or a job that has not run.
pub(crate) fn stored_outcome(tables: &Overlay<'_>, id: &str) -> Result<Option<Outcome>, TableError> {
    if id.is_empty() {
        return Ok(None);
    }

    let row: Option<JobRow> = tables.row(Table::Jobs, id.as_bytes())?;
    Ok(row.map(|row| {
        let answer =
            if row.rejected.is_empty() { Answer::Done(true) } else { Answer::Rejected(row.rejected) };
        Outcome { index: row.index, result: Some(answer), coded: row.coded }
    }))
}

/// Stores a job's outcome, and evicts the oldest one at the limit.
pub(crate) fn store_outcome(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    id: &str,
    outcome: &Outcome,
) -> Result<(), TableError> {
    if id.is_empty() {
        return Ok(());
    }

    let (rejected, coded) = match &outcome.result {
        Some(Answer::Rejected(why)) => (why.clone(), storable_code(tables, outcome.coded.clone())?),
        _ => (String::new(), None),
    };
    let row = JobRow { id: id.to_owned(), index, at_ms, rejected, coded };
    tables.put(Table::Jobs, id.as_bytes(), &row);

    let jobs: Vec<JobRow> = tables.all(Table::Jobs, &[])?;
    if jobs.len() > MAX_JOBS
        && let Some(oldest) = jobs.iter().min_by_key(|row| row.index)
    {
        tables.delete(Table::Jobs, oldest.id.as_bytes());
    }
    Ok(())
}
