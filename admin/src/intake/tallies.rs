//! Tallies of stored readings: of a late one, after a wrong clock, and the recount of a device.

use prost::Message as _;
use quire_coordinator::identity::billed_agent::AgentHistory;
use quire_coordinator::metering::meters;
use quire_proto::convert;
use quire_proto::store::{Meter, Tally};
use sqlx::{Any, Transaction};

use crate::database::{int, strip_nul, uint};
use crate::intake::device::SiteReading;
use crate::intake::month_ends;
use crate::model::LinkError;
use crate::model::packed_reading::unpack;
use crate::model::tally::{advance, interpolate};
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

/// Like [`advance`], for a device whose row has no tally: that of its last stored reading is looked up.
pub(crate) async fn advance_from_stored(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    meters: &mut Vec<Meter>,
    (fact, at_ms): (&SiteReading, u64),
) -> Result<Tally, LinkError> {
    let last = match meters.is_empty() {
        true => None,
        false => neighbours(tx, site, &fact.row.device, i64::MAX).await?.0,
    };
    Ok(advance(meters, &last.unwrap_or_default(), &fact.reading, at_ms))
}

/// The tally of a late reading that is not stored yet.
pub(crate) async fn for_late_reading(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (fact, at_ms): (&SiteReading, u64),
) -> Result<Tally, LinkError> {
    let (before, after) = neighbours(tx, site, &fact.row.device, int(at_ms)?).await?;
    Ok(interpolate(&before.unwrap_or_default(), &fact.reading, at_ms, &after.unwrap_or_default()))
}

/// Moves a device's later readings back to `at_ms`: their times were wrong, and the reading at `at_ms`
/// counts on from all of them.
pub(crate) async fn backdate(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
    at_ms: u64,
) -> Result<(), LinkError> {
    let moved =
        sqlx::query(BACKDATE_SQL).bind(device).bind(site).bind(int(at_ms)?).execute(&mut **tx).await?;
    if moved.rows_affected() > 0 {
        month_ends::invalidate(tx, (site, device), (int(at_ms)?, i64::MAX)).await?;
    }
    Ok(())
}

/// A row of [`RECOUNT_BATCH_SQL`].
type RecountRow = (i64, i64, i64, String, Vec<u8>, Vec<u8>);

/// A device after a recount.
pub(crate) struct Recounted {
    pub(crate) meters: Vec<Meter>,
    /// That of its last reading.
    pub(crate) tally: Tally,
    /// The key of its last billed reading: of a press with a print controller, only one agent is billed.
    pub(crate) latest: Option<i64>,
    /// The last serial number that it showed. A second network card may show none.
    pub(crate) serial: Option<String>,
}

/// Recounts a device from its readings in time order, after readings moved to or from another device.
pub(crate) async fn recount(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
) -> Result<Recounted, LinkError> {
    month_ends::invalidate(tx, (site, device), (0, i64::MAX)).await?;
    let (mut meters, mut tally, mut last) = (Vec::new(), Tally::default(), (-1_i64, 0_i64));
    let (mut agents, mut last_billed, mut serial) = (AgentHistory::default(), None, None);
    loop {
        let readings: Vec<RecountRow> = sqlx::query_as(RECOUNT_BATCH_SQL)
            .bind(device)
            .bind(site)
            .bind(last.0)
            .bind(last.1)
            .bind(RECOUNT_BATCH)
            .fetch_all(&mut **tx)
            .await?;
        let Some((key, at_ms, ..)) = readings.last() else {
            return Ok(Recounted { meters, tally, latest: last_billed, serial });
        };
        last = (*at_ms, *key);
        for (key, at_ms, late, address, reading, before) in readings {
            let reading = convert::decode(&unpack(reading)).unwrap_or_default();
            let is_billed = agents.admit(&mut meters, &reading, &address, uint(at_ms));
            last_billed = if is_billed { Some(key) } else { last_billed };
            serial = reading.facts.serial.as_deref().map(strip_nul).or(serial);
            // The time of one that came late may be a guess. Were it a reset, the next one that is not late would show that, too.
            tally = match !is_billed || (late != 0 && meters::total_decreased(&meters, &reading)) {
                true => Tally { at_ms: uint(at_ms), ..tally },
                false => advance(&mut meters, &tally, &reading, uint(at_ms)),
            };
            let encoded = tally.encode_to_vec();
            if encoded != before {
                let changed = sqlx::query("UPDATE readings SET tally = $1 WHERE key = $2");
                changed.bind(encoded).bind(key).execute(&mut **tx).await?;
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
    async fn tallies_are_looked_up_by_device_and_time() {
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
