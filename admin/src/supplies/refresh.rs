//! The background work that keeps the stored supplies up to date with the readings.
//!
//! Each site has a cursor into its readings, and a queue of devices whose history must be rebuilt. A step computes a
//! bounded number of devices without a lock, and commits only if the site's version is unchanged. Several servers and
//! commands can therefore work on one database.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Reading;
use sqlx::{Any, Transaction};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::database::{AdminStoreError, uint};
use crate::model::SiteKey;
use crate::model::packed_reading::unpack;
use crate::store::AdminStore;
use crate::store::reading_origins::{of_device_sql, site_after_key_sql};
use crate::store::sites::lock_site_keeping_sums;
use crate::supplies::forecast::DAY_MS;
use crate::supplies::history::SupplyHistory;
use crate::supplies::rows::{ComputedDevice, ComputedSupply, SETTLED_MS, signed, store_devices};

/// The most readings that one step applies, and the most devices that it rebuilds.
const STEP_READINGS: i64 = 1_000;
const STEP_DEVICES: i64 = 200;
/// Steps are committed together once they have this many devices.
const DEVICES_PER_TRANSACTION: usize = 64;
/// How many devices are loaded concurrently. This leaves half of the read connections to pages.
const CONCURRENT_DEVICES: usize = 2;
/// How much history is loaded for a device.
const LOADED_MS: u64 = 400 * DAY_MS;
/// The pause after a round is nine times the round's duration, within these bounds. So under load the task leaves most
/// of the time to intake.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How often the task polls for work that no batch of this process has caused.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The sites that have work to do. `$1` is the key of one site, or 0 for all.
const STALE_SITES_SQL: &str = "SELECT s.key AS site, s.intake_revision, p.through_key, p.version,
        (SELECT count(*) FROM (SELECT 1 FROM supply_rebuilds q WHERE q.site = s.key LIMIT 1) one) AS has_queue
    FROM sites s LEFT JOIN supply_progress p ON p.site = s.key
    WHERE s.revoked_at_ms IS NULL AND s.cluster_id IS NOT NULL AND $1 IN (0, s.key)
        AND (p.site IS NULL OR p.intake_revision <> s.intake_revision OR s.key IN (SELECT site FROM supply_rebuilds)) ORDER BY s.key";

/// The next `$3` readings of site `$1` after the key `$2`.
const NEW_READINGS_SQL: &str = concat!(
    "SELECT key, device, at_ms, reading, tally FROM packed_readings WHERE ",
    site_after_key_sql!(),
    " LIMIT $3"
);

/// The readings of device `$2` of site `$1` after time `$3`: all after time `$4`, and the last of each day before.
const HISTORY_SQL: &str = concat!(
    "SELECT at_ms, reading, tally FROM packed_readings WHERE key IN (SELECT max(key) FROM readings WHERE ",
    of_device_sql!("$1", "$2"),
    " AND at_ms > $3 GROUP BY CASE WHEN at_ms > $4 THEN at_ms ELSE at_ms / 86400000 END)"
);

/// A row of [`HISTORY_SQL`].
#[derive(sqlx::FromRow)]
struct EncodedReading {
    at_ms: i64,
    reading: Vec<u8>,
    tally: Vec<u8>,
}

/// A row of [`NEW_READINGS_SQL`].
#[derive(sqlx::FromRow)]
struct NewReading {
    key: i64,
    device: String,
    #[sqlx(flatten)]
    encoded: EncodedReading,
}

/// A device's latest reading, with its stored history if it has one.
#[derive(sqlx::FromRow)]
struct DeviceAndHistory {
    metered_at_ms: i64,
    reading: Vec<u8>,
    history: Option<Vec<u8>>,
    rows_hash: Option<i64>,
}

/// A row of [`STALE_SITES_SQL`].
#[derive(Clone, Copy, sqlx::FromRow)]
struct StaleSite {
    site: SiteKey,
    intake_revision: i64,
    /// `None` before the site's first step.
    through_key: Option<i64>,
    version: Option<i64>,
    has_queue: i64,
}

/// A step that is computed and not yet stored.
struct RefreshStep {
    stale: StaleSite,
    through_key: i64,
    /// The last device that it took from the queue.
    dequeued: Option<String>,
    /// Whether the step covers all readings that the site had when it was found stale.
    is_complete: bool,
    devices: Vec<ComputedDevice>,
}

/// Brings the stored supplies of all sites up to date with the readings that are stored when it is called.
pub async fn refresh_supplies(store: &AdminStore, _now: Millis) -> Result<(), AdminStoreError> {
    refresh_supplies_of(store, None).await
}

/// Like [`refresh_supplies`], for the site with the key `only`, or for all sites.
pub async fn refresh_supplies_of(store: &AdminStore, only: Option<SiteKey>) -> Result<(), AdminStoreError> {
    let stale_sites =
        |only: SiteKey| sqlx::query_as::<_, StaleSite>(STALE_SITES_SQL).bind(only).fetch_all(&store.read);

    for site in refresh_once(store, stale_sites(only.unwrap_or(SiteKey::NONE)).await?).await? {
        // Each step makes progress, or fails because another process has made some.
        while !refresh_once(store, stale_sites(site).await?).await?.is_empty() {}
    }
    Ok(())
}

/// Runs one step for each site. Returns the sites that need more steps.
async fn refresh_once(store: &AdminStore, sites: Vec<StaleSite>) -> Result<Vec<SiteKey>, AdminStoreError> {
    let mut unfinished = Vec::new();
    let mut steps = Vec::new();

    for stale in sites {
        let Some(through_key) = stale.through_key else {
            queue_all_devices(store, stale.site).await?;
            unfinished.push(stale.site);
            continue;
        };

        steps.push(compute_step(store, stale, through_key).await?);
        if steps.iter().map(|step| step.devices.len().max(1)).sum::<usize>() >= DEVICES_PER_TRANSACTION {
            unfinished.extend(store_steps(store, std::mem::take(&mut steps)).await?);
        }
    }

    unfinished.extend(store_steps(store, steps).await?);
    Ok(unfinished)
}

/// Computes the next devices of a site's queue, or else those of its next readings.
async fn compute_step(
    store: &AdminStore,
    stale: StaleSite,
    mut through_key: i64,
) -> Result<RefreshStep, AdminStoreError> {
    let mut work = BTreeMap::<String, Vec<EncodedReading>>::new();
    let mut dequeued = None;
    let mut is_complete = false;

    if stale.has_queue > 0 {
        let queued =
            sqlx::query_scalar("SELECT device FROM supply_rebuilds WHERE site = $1 ORDER BY device LIMIT $2");
        let queued: Vec<String> = queued.bind(stale.site).bind(STEP_DEVICES).fetch_all(&store.read).await?;
        dequeued = queued.last().cloned();
        work.extend(queued.into_iter().map(|device| (device, Vec::new())));
    } else {
        let readings =
            sqlx::query_as(NEW_READINGS_SQL).bind(stale.site).bind(through_key).bind(STEP_READINGS);
        let readings: Vec<NewReading> = readings.fetch_all(&store.read).await?;
        is_complete = signed(readings.len() as u64) < STEP_READINGS;
        for NewReading { key, device, encoded } in readings {
            through_key = key;
            work.entry(device).or_default().push(encoded);
        }
    }

    let computing: Vec<_> =
        work.into_iter().map(|(id, new)| compute_device(store, stale.site, id, new)).collect();
    let devices = futures::stream::iter(computing).buffered(CONCURRENT_DEVICES).try_collect().await?;
    Ok(RefreshStep { stale, through_key, dequeued, is_complete, devices })
}

/// Stores the steps whose sites have not changed meanwhile. Returns the sites that need more.
async fn store_steps(store: &AdminStore, steps: Vec<RefreshStep>) -> Result<Vec<SiteKey>, AdminStoreError> {
    let mut unfinished = Vec::new();
    if steps.is_empty() {
        return Ok(unfinished);
    }

    let mut tx = store.begin().await?;
    for RefreshStep { stale, through_key, dequeued, is_complete, devices } in steps {
        let advance = sqlx::query(
            "UPDATE supply_progress SET through_key = $1, version = version + 1, intake_revision = $4 WHERE site = $2 AND version = $3",
        );
        let advance = advance.bind(through_key).bind(stale.site).bind(stale.version);
        // -1 equals no revision of the site, so a site with work left stays stale.
        let advance = advance.bind(if is_complete { stale.intake_revision } else { -1 });
        let is_current = advance.execute(&mut *tx).await?.rows_affected() > 0;
        if !is_current || !is_complete {
            unfinished.push(stale.site);
        }
        if !is_current {
            continue;
        }

        if let Some(last) = dequeued {
            let done = sqlx::query("DELETE FROM supply_rebuilds WHERE site = $1 AND device <= $2");
            done.bind(stale.site).bind(last).execute(&mut *tx).await?;
        }
        store_devices(&mut tx, stale.site, &devices).await?;
    }
    tx.commit().await?;

    store.notify_changed();
    Ok(unfinished)
}

/// Initialises a site: queues all its devices, and puts its cursor after the latest reading of any site.
async fn queue_all_devices(store: &AdminStore, site: SiteKey) -> Result<(), AdminStoreError> {
    let mut tx = store.begin().await?;
    // Locking the site's row blocks intake, and with it any merge.
    lock_site_keeping_sums(&mut tx, site).await?;

    let begin = "INSERT INTO supply_progress (site, through_key, version)
         VALUES ($1, (SELECT coalesce(max(key), 0) FROM readings), 0) ON CONFLICT (site) DO NOTHING";
    if sqlx::query(begin).bind(site).execute(&mut *tx).await?.rows_affected() > 0 {
        let queue =
            "INSERT INTO supply_rebuilds (site, device) SELECT site, id FROM device_list WHERE site = $1
             ON CONFLICT (site, device) DO NOTHING";
        sqlx::query(queue).bind(site).execute(&mut *tx).await?;
    }
    Ok(tx.commit().await?)
}

/// Applies new readings to a device's history. If there are none, or the device has no history, the history is rebuilt
/// from its stored readings.
async fn compute_device(
    store: &AdminStore,
    site: SiteKey,
    id: String,
    mut new: Vec<EncodedReading>,
) -> Result<ComputedDevice, AdminStoreError> {
    let row: Option<DeviceAndHistory> = sqlx::query_as(
        "SELECT d.metered_at_ms, d.reading, h.history, h.rows_hash FROM devices d
         LEFT JOIN supply_histories h ON h.site = d.site AND h.device = d.id WHERE d.site = $1 AND d.id = $2",
    )
    .bind(site)
    .bind(&id)
    .fetch_optional(&store.read)
    .await?;
    let Some(row) = row else {
        return Ok(ComputedDevice { id, supplies: Some(Vec::new()), ..ComputedDevice::default() });
    };
    let latest_ms = uint(row.metered_at_ms);

    let stored = if new.is_empty() { None } else { row.history.as_deref().and_then(SupplyHistory::decode) };
    let is_rebuild = stored.is_none();
    if is_rebuild {
        new.extend(load_history_readings(store, site, &id, latest_ms).await?);
    }

    let earliest_ms = new.iter().map(|encoded| uint(encoded.at_ms)).min().unwrap_or(0);
    let mut history = stored.unwrap_or_default();
    for EncodedReading { at_ms, reading, tally } in new {
        history.add(uint(at_ms), unpack(reading), &tally);
    }
    history.thin_out(latest_ms);

    let Reading { mut supplies, counters, .. } = convert::decode(&row.reading).unwrap_or_default();
    supplies.sort_by_key(|supply| supply.index);
    supplies.dedup_by_key(|supply| supply.index);
    let counts_pages = matches!(counters.unit.as_deref(), None | Some("impressions" | "sheets"));
    let compute = |supply| ComputedSupply::new(supply, &history, counts_pages);
    let has_rows = is_rebuild || !supplies.is_empty();

    let changed_from_ms = if is_rebuild {
        latest_ms.saturating_sub(LOADED_MS)
    } else {
        earliest_ms.min(history.latest_ms().unwrap_or(0)).saturating_sub(SETTLED_MS)
    };
    Ok(ComputedDevice {
        id,
        history: Some(history.encode()),
        stored_hash: if is_rebuild { None } else { row.rows_hash },
        read_at_ms: history.latest_ms().unwrap_or(latest_ms),
        supplies: has_rows.then(|| supplies.into_iter().map(compute).collect()),
        changed_from_ms,
    })
}

/// Loads the readings from which a device's history is rebuilt. `latest_ms` is the time of its latest reading.
async fn load_history_readings(
    store: &AdminStore,
    site: SiteKey,
    device: &str,
    latest_ms: u64,
) -> Result<Vec<EncodedReading>, sqlx::Error> {
    let from_ms = signed(latest_ms.saturating_sub(LOADED_MS));
    let recent_ms = signed(latest_ms.saturating_sub(DAY_MS));
    sqlx::query_as(HISTORY_SQL)
        .bind(site)
        .bind(device)
        .bind(from_ms)
        .bind(recent_ms)
        .fetch_all(&store.read)
        .await
}

/// Queues a device's history to be rebuilt, because the device gained or lost readings. The caller has locked the
/// site's row.
pub(crate) async fn request_rebuild(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<(), sqlx::Error> {
    // The new version discards any step that is being computed.
    let discard = sqlx::query("UPDATE supply_progress SET version = version + 1 WHERE site = $1");
    discard.bind(site).execute(&mut **tx).await?;

    let queue =
        "INSERT INTO supply_rebuilds (site, device) VALUES ($1, $2) ON CONFLICT (site, device) DO NOTHING";
    sqlx::query(queue).bind(site).bind(device).execute(&mut **tx).await.map(drop)
}

/// Deletes a device's supplies, whose names a privacy mask may have changed, and queues them to be computed again.
pub(crate) async fn forget_names(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<(), sqlx::Error> {
    request_rebuild(tx, site, device).await?;
    let delete = sqlx::query("DELETE FROM supplies WHERE site = $1 AND device = $2");
    delete.bind(site).bind(device).execute(&mut **tx).await.map(drop)
}

/// Refreshes the supplies after every batch. It can be cancelled at any point: each step is a transaction.
pub async fn run_refresh(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let mut changes = store.subscribe_readings();
    let refreshing = async {
        loop {
            let started = Instant::now();
            match refresh_supplies_of(&store, None).await {
                Ok(()) => tokio::time::sleep((9 * started.elapsed()).clamp(MIN_PAUSE, MAX_PAUSE)).await,
                Err(error) => {
                    tracing::warn!(%error, "cannot update the forecasts of supplies: trying again");
                    tokio::time::sleep(MAX_PAUSE).await;
                    continue;
                }
            }
            drop(tokio::time::timeout(POLL_INTERVAL, changes.changed()).await);
        }
    };

    stop.run_until_cancelled(refreshing).await;
    ("supplies", Ok(()))
}

#[cfg(test)]
mod tests {
    use sqlx::AssertSqlSafe;

    use super::*;

    #[tokio::test]
    async fn supply_refresh_queries_use_an_index_instead_of_scanning_readings() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        for (statement, index) in
            [(NEW_READINGS_SQL, "readings_by_site"), (HISTORY_SQL, "readings_by_device")]
        {
            let sql = AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
            let plan: Vec<(i64, i64, i64, String)> =
                sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
            assert!(plan.iter().any(|step| step.3.contains(index)), "{plan:?}");
            assert!(
                !plan.iter().any(|step| step.3.starts_with("SCAN r") || step.3.contains("TERM OF")),
                "{plan:?}"
            );
        }
        store.close().await;
    }
}
