//! Tallies that depend on stored readings: for a late reading, after a wrong clock, and in the recount of a device.

use prost::Message as _;
use quire_coordinator::identity::billed_agent::AgentHistory;
use quire_coordinator::metering::meters;
use quire_proto::convert;
use quire_proto::store::{Meter, Tally};
use sqlx::{Any, Transaction};

use crate::database::{int, strip_nul, uint};
use crate::intake::device::SiteReading;
use crate::intake::month_ends;
use crate::model::packed_reading::unpack;
use crate::model::tally::{advance, interpolate};
use crate::model::{LinkError, SiteKey};
use crate::store::reading_origins::of_device_sql;
use crate::store::tallies::neighbours;

/// Readings loaded at a time for a recount: about 500 KiB.
const RECOUNT_BATCH: i64 = 500;

/// The next `$5` readings of device `$1` of site `$2`, in time order, after the one with time
/// `$3` and key `$4`. Only the keys are sorted, not whole readings.
pub(crate) const RECOUNT_BATCH_SQL: &str = concat!(
    "SELECT key, at_ms, late, address, reading, tally FROM packed_readings WHERE key IN (SELECT key FROM readings WHERE ",
    of_device_sql!("$2", "$1"),
    " AND at_ms >= $3 AND (at_ms > $3 OR key > $4) ORDER BY at_ms, key LIMIT $5) ORDER BY at_ms, key"
);

/// Moves the later readings of device `$1` of site `$2` back to time `$3`. Their ids no longer follow from their times.
pub(crate) const BACKDATE_SQL: &str = concat!(
    "UPDATE readings SET at_ms = $3, id = (SELECT p.id FROM packed_readings p WHERE p.key = readings.key) WHERE at_ms > $3 AND ",
    of_device_sql!("$2", "$1")
);

/// Like [`advance`], for a device whose row has no tally. It continues from the tally of the last stored reading.
pub(crate) async fn advance_from_stored(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    meters: &mut Vec<Meter>,
    incoming: &SiteReading,
    at_ms: u64,
) -> Result<Tally, LinkError> {
    let mut last = None;
    if !meters.is_empty() {
        last = neighbours(tx, site, &incoming.row.device, i64::MAX).await?.0;
    }

    Ok(advance(meters, &last.unwrap_or_default(), &incoming.reading, at_ms))
}

/// The tally of a late reading that is not stored yet.
pub(crate) async fn for_late_reading(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    incoming: &SiteReading,
    at_ms: u64,
) -> Result<Tally, LinkError> {
    let (before, after) = neighbours(tx, site, &incoming.row.device, int(at_ms)?).await?;
    Ok(interpolate(&before.unwrap_or_default(), &incoming.reading, at_ms, &after.unwrap_or_default()))
}

/// Moves a device's later readings back to `at_ms`: their times were wrong, and the reading at `at_ms`
/// counts on from all of them.
pub(crate) async fn backdate(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    at_ms: u64,
) -> Result<(), LinkError> {
    let moved =
        sqlx::query(BACKDATE_SQL).bind(device).bind(site).bind(int(at_ms)?).execute(&mut **tx).await?;
    if moved.rows_affected() > 0 {
        month_ends::invalidate(tx, site, device, int(at_ms)?, i64::MAX).await?;
    }
    Ok(())
}

/// A row of [`RECOUNT_BATCH_SQL`].
#[derive(sqlx::FromRow)]
struct RecountRow {
    key: i64,
    at_ms: i64,
    late: i64,
    address: String,
    reading: Vec<u8>,
    tally: Vec<u8>,
}

/// A device after a recount.
pub(crate) struct Recounted {
    pub(crate) meters: Vec<Meter>,
    /// The tally of its last reading.
    pub(crate) tally: Tally,
    /// The key of its last billed reading. In a press with a print controller, only one agent is billed.
    pub(crate) latest_key: Option<i64>,
    /// The last serial number that it showed. A second network card may show none.
    pub(crate) serial: Option<String>,
}

/// Recounts a device from its readings in time order, after readings moved to or from another device.
pub(crate) async fn recount(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<Recounted, LinkError> {
    month_ends::invalidate(tx, site, device, 0, i64::MAX).await?;

    let mut meters = Vec::new();
    let mut tally = Tally::default();
    let mut agents = AgentHistory::default();
    let mut latest_key = None;
    let mut serial = None;
    let mut after_ms = -1_i64;
    let mut after_key = 0_i64;

    loop {
        let rows: Vec<RecountRow> = sqlx::query_as(RECOUNT_BATCH_SQL)
            .bind(device)
            .bind(site)
            .bind(after_ms)
            .bind(after_key)
            .bind(RECOUNT_BATCH)
            .fetch_all(&mut **tx)
            .await?;
        let Some(last_row) = rows.last() else {
            return Ok(Recounted { meters, tally, latest_key, serial });
        };
        after_ms = last_row.at_ms;
        after_key = last_row.key;

        for row in rows {
            let at_ms = uint(row.at_ms);
            let reading = convert::decode(&unpack(row.reading)).unwrap_or_default();
            serial = reading.facts.serial.as_deref().map(strip_nul).or(serial);

            let is_billed = agents.admit(&mut meters, &reading, &row.address, at_ms);
            if is_billed {
                latest_key = Some(row.key);
            }

            // A late reading with a lower total is skipped, because its time may be a guess. After a real reset, the
            // next reading that is not late shows the lower total too.
            let is_skipped = !is_billed || (row.late != 0 && meters::total_decreased(&meters, &reading));
            tally = if is_skipped {
                Tally { at_ms, ..tally }
            } else {
                advance(&mut meters, &tally, &reading, at_ms)
            };

            let encoded = tally.encode_to_vec();
            if encoded != row.tally {
                let update = sqlx::query("UPDATE readings SET tally = $1 WHERE key = $2");
                update.bind(encoded).bind(row.key).execute(&mut **tx).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::AdminStore;
    use crate::store::tallies::NEIGHBOURS_SQL;

    #[tokio::test]
    async fn usage_recount_queries_look_up_readings_by_the_device_and_time_index() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        for statement in [NEIGHBOURS_SQL, RECOUNT_BATCH_SQL, BACKDATE_SQL] {
            let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
            let plan: Vec<(i64, i64, i64, String)> =
                sqlx::query_as(sql).fetch_all(&store.write).await.unwrap();
            assert!(plan.iter().any(|step| step.3.contains("(series=? AND at_ms")), "{plan:?}");
            assert!(!plan.iter().any(|step| step.3.contains("SCAN readings")), "{plan:?}");
        }

        store.close().await;
    }
}
