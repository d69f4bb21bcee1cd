//! Statements: the lines of a bill with the meters of each day, for a customer who asks how a figure came about.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use quire_proto::reading::Counters;
use serde::Serialize;
use sqlx::AssertSqlSafe;
use utoipa::ToSchema;

use crate::billing::report::{UsageCursor, UsageReport};
use crate::billing::usage::UsageLine;
use crate::database::{AdminStoreError, int, uint};
use crate::model::{period, tally};
use crate::store::AdminStore;
use crate::store::tallies::tally_sql;

/// A longer line shows the meters of its last days.
const MAX_DAYS: usize = 370;

/// A line of a bill, and the meters from its start to its end.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[allow(missing_docs, reason = "the names say it")]
pub struct StatementLine {
    pub usage: UsageLine,
    /// Its start, the last reading of each day, all typed meters, and its end.
    pub meters: Vec<StatementMeter>,
}

/// What a machine showed at one time.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[allow(missing_docs, reason = "the names say it")]
pub struct StatementMeter {
    #[schema(format = DateTime)]
    pub at: String,
    pub counters: Counters,
    /// `read`, `typed`, or `restarted` for a typed meter from which the counters start over.
    pub source: &'static str,
}

/// Up to `limit` lines of a report behind `after`, with their meters.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn statement(
    store: &AdminStore,
    report: &UsageReport,
    after: Option<UsageCursor>,
    limit: u32,
) -> Result<Vec<StatementLine>, AdminStoreError> {
    let mut lines = Vec::new();
    for usage in report.page(after, limit).await? {
        lines.push(StatementLine { meters: daily_meters(store, &usage).await?, usage });
    }
    Ok(lines)
}

async fn daily_meters(store: &AdminStore, line: &UsageLine) -> Result<Vec<StatementMeter>, AdminStoreError> {
    let [start, end] = [&line.start, &line.end].map(|it| it.at.parse().unwrap_or(Millis(0)));
    let ends = std::iter::successors(Some(end), |end| {
        Some(period::day_of(*end, &line.zone).from).filter(|it| *it > start)
    });
    let ends: Vec<String> = ends.take(MAX_DAYS).map(|end| format!("({})", end.0)).collect();
    let read = format!(
        "WITH days (end_ms) AS (VALUES {}) SELECT {} FROM days, sites s WHERE s.key = $1",
        ends.join(", "),
        tally_sql!("<= days.end_ms", "DESC", "$2", "s.cluster_id AND +o.customer = s.customer")
    );
    let read = sqlx::query_scalar(AssertSqlSafe(read)).persistent(false).bind(line.key).bind(&line.id);
    let read: Vec<Option<Vec<u8>>> = read.fetch_all(&store.read).await?;
    let read = read.iter().flatten().map(|stored| tally::decode(stored)).filter(|it| it.at_ms > start.0);
    let mut meters: BTreeMap<_, _> =
        read.map(|it| (Millis(it.at_ms), (tally::lifetime_totals(&it), "read"))).collect();
    for (at, shown) in [(start, &line.start), (end, &line.end)] {
        meters.insert(at, (shown.counters.clone(), if shown.typed { "typed" } else { "read" }));
    }
    let typed = sqlx::query_as::<_, (i64, Option<i64>, Option<i64>, Option<i64>, i64)>(
        "SELECT at_ms, total, mono, color, restarted FROM typed_meters WHERE device = $2 AND at_ms BETWEEN $3 AND $4
             AND site IN (SELECT o.key FROM sites s JOIN sites o ON o.folded = s.folded AND o.customer = s.customer WHERE s.key = $1)",
    );
    let typed = typed.bind(line.key).bind(&line.id).bind(int(start.0)?).bind(int(end.0)?);
    for (at_ms, total, mono, color, restarted) in typed.fetch_all(&store.read).await? {
        let counters = Counters {
            total: total.map(uint),
            mono: mono.map(uint),
            color: color.map(uint),
            ..Counters::default()
        };
        meters.insert(Millis(uint(at_ms)), (counters, if restarted == 1 { "restarted" } else { "typed" }));
    }
    Ok(meters
        .into_iter()
        .map(|(at, (counters, source))| StatementMeter { at: at.rfc3339(), counters, source })
        .collect())
}
