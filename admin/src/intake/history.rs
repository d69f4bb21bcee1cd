//! Thinning of old readings. All readings of the last 90 days are kept; of older days, each device's last.
//!
//! Old readings also stay if a recount of the device would differ without them: the device's first two, and
//! those around each reset, jump or change of source. `quire_coordinator::metering::meters` decides this.
//! Days are those of `serve`'s time zone, as months are.
//!
//! Invariant: usage between day boundaries is the same before and after thinning, even if devices are merged
//! or split later. A thinned-out reading that a site sends again is recognised without its id: it still adds
//! nothing to its neighbours.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use quire_coordinator::metering::meters;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Reading;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{AdminStoreError, int, uint};
use crate::intake::device::SiteReading;
use crate::intake::identity;
use crate::model::packed_reading::unpack;
use crate::model::period::{self, DAY_MS, Period};
use crate::model::{LinkError, SiteKey};
use crate::store::AdminStore;
use crate::store::reading_origins::of_device_sql;

/// How long every reading is kept.
const FULL_HISTORY_MS: u64 = 90 * DAY_MS;
/// The number of readings after the compaction mark that one step examines, each with its device's whole day. A
/// million devices need 25 a second.
const THINNING_BATCH: i64 = 200;
/// The number of device-days that one transaction thins out. With hourly reads, it deletes about 240 readings.
const DAYS_PER_TRANSACTION: usize = 10;
/// How far back to look for the two readings before a day. It covers a weekend.
const LOOKBACK_MS: u64 = 4 * DAY_MS;
/// The number of readings of one device and day that are thinned together. The rest of a fuller day follows later: the
/// last of these is kept, and is examined again in its turn.
const MAX_READINGS_PER_DAY: i64 = 300;

/// The next `$1` readings after the compaction mark.
const NEXT_BATCH_SQL: &str = "SELECT key, site, (SELECT device FROM reading_series WHERE key = series) AS device, at_ms, received_at_ms FROM readings
     WHERE key > (SELECT compacted_through FROM history) ORDER BY key LIMIT $1";

/// The keys of the readings of device `$1` of site `$2`.
macro_rules! of_device {
    () => {
        concat!("SELECT key FROM readings WHERE ", of_device_sql!("$2", "$1"))
    };
}

/// The device's last two readings between the times `$3` and `$4`, and its first `$6` between `$4` and `$5`. Only the
/// keys are sorted, not whole readings.
const DAY_READINGS_SQL: &str = concat!(
    "SELECT key, at_ms, face, reading FROM packed_readings WHERE key IN (SELECT key FROM (",
    of_device!(),
    " AND at_ms > $3 AND at_ms <= $4 ORDER BY at_ms DESC, key DESC LIMIT 2) earlier UNION ALL SELECT key FROM (",
    of_device!(),
    " AND at_ms > $4 AND at_ms <= $5 ORDER BY at_ms, key LIMIT $6) later) ORDER BY at_ms, key"
);

#[derive(sqlx::FromRow)]
struct ThinningCandidate {
    key: i64,
    site: SiteKey,
    device: String,
    at_ms: i64,
    received_at_ms: i64,
}

impl ThinningCandidate {
    /// Whether the reading and the rest of its day are older than the full history.
    fn is_old(&self, now: Millis) -> bool {
        Millis(uint(self.received_at_ms)).has_lasted(FULL_HISTORY_MS + DAY_MS, now)
    }
}

/// A reading loaded from the database.
struct StoredReading {
    key: i64,
    at_ms: u64,
    face: String,
    reading: Reading,
}

/// A device's readings of one day, preceded by the two before that day.
async fn load_day(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    day: Period,
) -> Result<Vec<StoredReading>, AdminStoreError> {
    let rows: Vec<(i64, i64, String, Vec<u8>)> = sqlx::query_as(DAY_READINGS_SQL)
        .bind(device)
        .bind(site)
        .bind(int(day.from.0.saturating_sub(LOOKBACK_MS))?)
        .bind(int(day.from.0)?)
        .bind(int(day.to.0)?)
        .bind(MAX_READINGS_PER_DAY)
        .fetch_all(&mut **tx)
        .await?;

    let decode = |(key, at_ms, face, reading): (i64, i64, String, Vec<u8>)| StoredReading {
        key,
        at_ms: uint(at_ms),
        face,
        reading: convert::decode(&unpack(reading)).unwrap_or_default(),
    };
    Ok(rows.into_iter().map(decode).collect())
}

/// The keys of the day's readings that can be deleted. The last one stays.
fn redundant_keys(stored: &[StoredReading], day: Period) -> Vec<i64> {
    let mut kept: Vec<&StoredReading> = Vec::new();
    let mut redundant = Vec::new();

    for (index, row) in stored.iter().enumerate() {
        let is_redundant = match (&kept[..], stored.get(index + 1)) {
            (&[.., first, before], Some(after)) => {
                day.from.0 < row.at_ms && adds_nothing(&row.face, &row.reading, [first, before, after])
            }
            _ => false,
        };
        if is_redundant { redundant.push(row.key) } else { kept.push(row) }
    }
    redundant
}

/// Whether a reading of `face` is redundant, given the two readings before it and the one after it.
fn adds_nothing(face: &str, reading: &Reading, others: [&StoredReading; 3]) -> bool {
    let [first, before, after] = others.map(|other| &other.reading);
    others.iter().all(|other| other.face == face) && meters::is_redundant([first, before, reading, after])
}

/// Whether a reading is older than the history that is kept in full.
pub(crate) fn may_be_thinned_out(incoming: &SiteReading, now: Millis) -> bool {
    Millis(incoming.row.at_ms).has_lasted(FULL_HISTORY_MS, now)
}

/// Whether an arriving reading was thinned out earlier, or would be.
pub(crate) async fn is_thinned_out(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    incoming: &SiteReading,
    now: Millis,
    zone: &TimeZone,
) -> Result<bool, LinkError> {
    if !may_be_thinned_out(incoming, now) {
        return Ok(false);
    }
    let mark: i64 = sqlx::query_scalar("SELECT compacted_through FROM history").fetch_one(&mut **tx).await?;
    if mark == 0 {
        return Ok(false);
    }

    let row = &incoming.row;
    let device = identity::face_owner(tx, site, row).await?;
    let stored = load_day(tx, site, &device, period::day_of(Millis(row.at_ms), zone)).await?;

    let (earlier, later) = stored.split_at(stored.partition_point(|other| other.at_ms <= row.at_ms));
    let [.., first, before] = earlier else { return Ok(false) };
    let Some(after) = later.first() else { return Ok(false) };
    Ok(adds_nothing(&row.face, &incoming.reading, [first, before, after]))
}

/// Thins out the next batch of device-days, and returns false if none is old enough. Each reading is examined once, in
/// the order of arrival.
pub async fn compact(store: &AdminStore, now: Millis) -> Result<bool, AdminStoreError> {
    let next: Vec<ThinningCandidate> =
        sqlx::query_as(NEXT_BATCH_SQL).bind(THINNING_BATCH).fetch_all(&store.read).await?;
    let old: Vec<ThinningCandidate> = next.into_iter().take_while(|row| row.is_old(now)).collect();
    let Some(last) = old.last() else { return Ok(false) };

    let advance_mark = sqlx::query("UPDATE history SET compacted_through = $1 WHERE compacted_through < $1");
    if store.execute(advance_mark.bind(last.key)).await?.rows_affected() == 0 {
        // Another Web Admin has taken this batch.
        return Ok(true);
    }

    let mut by_site = BTreeMap::<SiteKey, Vec<(String, Period)>>::new();
    for row in old {
        let day = (row.device, period::day_of(Millis(uint(row.at_ms)), &store.zone()));
        let days = by_site.entry(row.site).or_default();
        if !days.contains(&day) {
            days.push(day);
        }
    }

    for (site, days) in by_site {
        for days in days.chunks(DAYS_PER_TRANSACTION) {
            thin_out(store, site, days).await?;
        }
    }
    Ok(true)
}

/// Deletes the redundant readings of some days of a site's devices.
async fn thin_out(
    store: &AdminStore,
    site: SiteKey,
    days: &[(String, Period)],
) -> Result<(), AdminStoreError> {
    let mut tx = store.begin().await?;
    // The revision changes, because a period of a customer in another time zone can begin between deleted readings.
    let lock = sqlx::query("UPDATE sites SET intake_revision = intake_revision + 1 WHERE key = $1");
    lock.bind(site).execute(&mut *tx).await?;

    for (device, day) in days {
        let stored = load_day(&mut tx, site, device, *day).await?;
        let keys: Vec<String> = redundant_keys(&stored, *day).iter().map(i64::to_string).collect();
        if keys.is_empty() {
            continue;
        }

        // The highest key is kept: SQLite would reuse it, and a paging client would miss the new reading.
        let delete = format!(
            "DELETE FROM readings WHERE key IN ({}) AND key + 0 < (SELECT max(key) FROM readings)",
            keys.join(", ")
        );
        sqlx::query(AssertSqlSafe(delete)).persistent(false).execute(&mut *tx).await?;
    }
    Ok(tx.commit().await?)
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Counters;
    use quire_proto::store::Tally;

    use super::*;
    use crate::model::tally;

    /// Readings of a device, one an hour.
    fn hourly(totals: &[u64]) -> Vec<StoredReading> {
        let stored = |(hour, total): (i64, &u64)| {
            let counters = Counters { total: Some(*total), ..Counters::default() };
            let reading = Reading { counters, ..Reading::default() };
            StoredReading { key: hour, at_ms: uint(hour) * 3_600_000, face: String::new(), reading }
        };
        (1..).zip(totals).map(stored).collect()
    }

    /// The device's tally at each of these readings.
    fn tallies<'s>(stored: impl IntoIterator<Item = &'s StoredReading>) -> Vec<Tally> {
        let mut meters = Vec::new();
        stored
            .into_iter()
            .map(|row| tally::advance(&mut meters, &Tally::default(), &row.reading, row.at_ms))
            .collect()
    }

    #[test]
    fn thinning_of_old_readings_keeps_those_needed_to_recompute_usage() {
        for (totals, expected_totals) in [
            (vec![5_000, 5_010, 5_020, 5_030, 5_040], vec![5_000, 5_010, 5_040]),
            // The controller board was replaced.
            (vec![5_000, 5_010, 5_020, 5_030, 40, 50, 60, 70], vec![5_000, 5_010, 5_030, 40, 50, 70]),
            // Without the second reading after the reset, the first would be taken for a wrong value.
            (vec![100, 110, 120, 40, 60, 130, 140], vec![100, 110, 120, 40, 60, 140]),
            // The device reported 0 while it was starting.
            (vec![700, 710, 720, 0, 730, 740, 750, 760], vec![700, 710, 720, 0, 730, 740, 760]),
            // A production press.
            (vec![1_000, 2_000, 8_000, 14_000, 20_000, 21_000], vec![1_000, 2_000, 8_000, 14_000, 21_000]),
        ] {
            let all = hourly(&totals);
            let redundant = redundant_keys(&all, Period { from: Millis(0), to: Millis(DAY_MS) });
            let kept: Vec<&StoredReading> = all.iter().filter(|row| !redundant.contains(&row.key)).collect();

            let kept_totals: Vec<u64> = kept.iter().filter_map(|row| row.reading.counters.total).collect();
            assert_eq!(kept_totals, expected_totals);

            let mut expected_tallies = tallies(&all);
            expected_tallies.retain(|tally| kept.iter().any(|row| row.at_ms == tally.at_ms));
            assert_eq!(tallies(kept), expected_tallies);
        }
    }

    #[tokio::test]
    async fn queries_that_thin_old_readings_do_not_scan_the_readings_table() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        for (statement, index) in [(NEXT_BATCH_SQL, "(rowid>?)"), (DAY_READINGS_SQL, "(series=? AND at_ms>?")]
        {
            let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
            let plan: Vec<(i64, i64, i64, String)> =
                sqlx::query_as(sql).fetch_all(&store.write).await.unwrap();
            assert!(plan.iter().any(|step| step.3.contains(index)), "{plan:?}");
            assert!(!plan.iter().any(|step| step.3.contains("SCAN readings")), "{plan:?}");
        }

        store.close().await;
    }
}
