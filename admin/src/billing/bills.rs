//! Bills of final periods: each device's usage as it was known four days after the period's end.
//!
//! Each device keeps the tally at which its last bill ended, and is billed on from there. Anything learnt
//! later (late readings, merged or split devices, a confirmed counter jump) therefore counts in the first
//! period that is not final, and the bills that were sent add up to what was printed. When readings move to
//! another device, the billed usage of both is redistributed, and none of it is lost.
//!
//! Invariant: a bill's lines never change, and all lines of a customer's period are stored in one transaction.
//! The database, not the clock, records that a period is final, so it stays final if the clock goes back.

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message as _;
use quire_proto::id::Millis;
use sqlx::{Any, AssertSqlSafe, Transaction};
use tokio_util::sync::CancellationToken;

use crate::billing::calendar::{SiteBilling, SitePeriod, lock_billing, site_billing};
use crate::billing::contracts::archive_ended;
use crate::billing::machine::refresh::{begin_due_terms, refresh_machines};
use crate::billing::rows::{USAGE_SQL, UsageDbRow, has_histories, site_rows};
use crate::clock;
use crate::database::{self, AdminStoreError, int, uint};
use crate::model::tally;
use crate::store::sites::lock_site;
use crate::store::{AdminStore, delivery_queue, recovery};

/// Time after startup in which sites can deliver their backlog, before a period is finalised without it.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(60 * 60);
const FINALIZE_INTERVAL: Duration = Duration::from_secs(60);

const INSERT_BILL_SQL: &str =
    "INSERT INTO bills (until_ms, from_ms, site, device, serial, vendor, model, name, location,
    asset, equipment_id, managed, start_tally, end_tally, start_typed, end_typed, billing_meters, part, adjusted)";

/// What follows the lines of site `$2` for the period that ends at `$1`. Its devices' next bills start where these
/// ended. A device with a history may have been billed more than it used.
const CLOSE_PERIOD_SQL: [&str; 3] = [
    "INSERT INTO billed (site, device, tally, through_ms, typed, shared)
     SELECT b.site, b.device, b.end_tally, CASE WHEN d.metered_at_ms < $1 THEN d.metered_at_ms ELSE $1 END,
            b.end_typed, CASE WHEN b.device IN (SELECT device FROM devices_with_history WHERE site = $2) THEN 1 ELSE 0 END
     FROM bills b LEFT JOIN devices d ON d.site = b.site AND d.id = b.device WHERE b.until_ms = $1 AND b.site = $2
         AND NOT EXISTS (SELECT 1 FROM bills l WHERE l.until_ms = $1 AND l.site = $2 AND l.device = b.device AND l.part > b.part)
     ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, through_ms = excluded.through_ms,
         typed = excluded.typed, shared = billed.shared | excluded.shared",
    "UPDATE typed_meters SET locked = 1 WHERE at_ms <= $1 AND site = $2 AND locked = 0",
    "UPDATE sites SET ended_ms = $1, ended_zone = (SELECT max(time_zone) FROM bill_periods WHERE until_ms = $1 AND site = $2)
     WHERE key = $2",
];

/// Stores the bills of periods that become final. It can be cancelled at any point: each step is a transaction.
pub(crate) async fn run_finalizing(
    store: AdminStore,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let mut started = recovery::ServerUptime::start();
    let finalizing = async {
        loop {
            let step = match started.elapsed() >= CATCH_UP_PERIOD {
                true => finalize_month(&store, clock::now()).await,
                false => update_machines(&store, clock::now()).await.map(|()| false),
            };
            let more = step.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot store the bills of a final period: trying again in a minute");
                false
            });
            if !more {
                tokio::time::sleep(FINALIZE_INTERVAL).await;
            }
        }
    };
    stop.run_until_cancelled(finalizing).await;
    ("billing", Ok(()))
}

async fn update_machines(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    refresh_machines(store).await?;
    begin_due_terms(store, now).await
}

/// Stores the bills of each customer's next period, if that has become final; false if none has. Several
/// periods of a customer are due if no server ran for that long.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn finalize_month(store: &AdminStore, now: Millis) -> Result<bool, AdminStoreError> {
    update_machines(store, now).await?;
    archive_ended(store, now).await?;
    let mut sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let held = recovery::held_sites(&mut *store.read.acquire().await?).await?;
    sites.retain(|site| !held.contains(&site.key));
    if sites.iter().all(|site| due_period(site, (now, u64::MAX)).is_none()) {
        return Ok(false);
    }
    let read: Option<i64> = sqlx::query_scalar(
        "SELECT max(at_ms) FROM (SELECT max(metered_at_ms) AS at_ms FROM devices
                                 UNION ALL SELECT max(at_ms) FROM typed_meters) latest",
    )
    .fetch_one(&store.read)
    .await?;
    let times = (now, uint(read.unwrap_or(0)));
    let due = sites.iter().filter_map(|site| due_period(site, times));
    let customers: BTreeSet<i64> = due.map(|of| of.customer_key).collect();
    let mut any = false;
    for customer in customers {
        any |= store_bills(store, customer, times).await?;
    }
    Ok(any)
}

/// A site's open period, if its time has come and any device was read since it began. So if this clock is
/// months ahead, no more than one period is final too early.
fn due_period(site: &SiteBilling, (now, last_read_ms): (Millis, u64)) -> Option<SitePeriod> {
    site.open_period()
        .filter(|open| open.final_at.is_some_and(|at| at <= now) && open.period.from.0 < last_read_ms)
}

/// Stores the bills of a customer's earliest due period, and queues their delivery. False if it has none.
async fn store_bills(
    store: &AdminStore,
    customer: i64,
    times: (Millis, u64),
) -> Result<bool, AdminStoreError> {
    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    for site in site_billing(store, &mut tx, Some(customer)).await? {
        lock_site(&mut tx, site.key).await?;
    }
    // Another server may have been quicker, or the schedule may have changed.
    let sites = site_billing(store, &mut tx, Some(customer)).await?;
    let mut due: Vec<SitePeriod> = sites.iter().filter_map(|site| due_period(site, times)).collect();
    let held = recovery::held_sites(&mut tx).await?;
    due.retain(|of| of.customer_key == customer && !held.contains(&of.site.key));
    let Some(first) = due.iter().map(|of| of.period).min_by_key(|period| (period.to, period.from)) else {
        return Ok(false);
    };
    due.retain(|of| of.period.to == first.to);
    // A site that the customer bought belongs on this bill, but its former customer's closing bill comes first.
    let is_waiting =
        |site: &SiteBilling| site.open_period_of(customer).is_some_and(|of| of.period.to == first.to);
    if sites.iter().filter(|site| is_waiting(site)).count() > due.len() {
        return Ok(false);
    }
    let mut lines = 0;
    for of in &due {
        lines +=
            store_site_bills(&mut tx, of, of.zone.iana_name().filter(|_| of.zone != store.zone())).await?;
    }
    if lines > 0 {
        delivery_queue::queue_bill(&mut tx, customer, first).await?;
    }
    tx.commit().await?;
    Ok(true)
}

/// Stores a site's usage since its last final period as its bills. Returns the number of lines.
async fn store_site_bills(
    tx: &mut Transaction<'_, Any>,
    of: &SitePeriod,
    own_zone: Option<&str>,
) -> Result<u64, AdminStoreError> {
    let (site, from_ms, until_ms) = (&of.site, int(of.period.from.0)?, int(of.period.to.0)?);
    let read = format!(
        "{INSERT_BILL_SQL} SELECT $2, $1, $3, l.id, l.serial, l.vendor, l.model, l.name, l.location, l.asset,
             l.equipment_id, l.managed, l.start_tally, l.end_tally, 0, 0, $8, 0, NULL
         FROM ({USAGE_SQL}) l WHERE l.start_tally IS NOT NULL AND l.end_tally IS NOT NULL AND l.has_history = 0"
    );
    let read =
        sqlx::query(AssertSqlSafe(read)).bind(from_ms).bind(until_ms).bind(site.key).bind("").bind(i64::MAX);
    let read = read.bind(site.expected_until_ms()).bind(i64::from(site.is_active())).bind(of.meters.stored());
    let stored = read.execute(&mut **tx).await?.rows_affected();
    carry_credits_forward(tx, site.key, until_ms).await?;
    let mut divided = Vec::new();
    let mut keep = |row: UsageDbRow| {
        divided.extend((row.has_history == 1).then_some(row));
        Ok::<(), AdminStoreError>(())
    };
    if has_histories(tx, site.key).await? {
        site_rows(tx, of, ("", i64::MAX), &mut keep).await?;
    }
    for row in &divided {
        let sql = format!("{INSERT_BILL_SQL} VALUES {}", database::value_rows(1, 0, 19));
        let mut insert =
            sqlx::query(AssertSqlSafe(sql)).bind(until_ms).bind(from_ms).bind(site.key).bind(&row.id);
        for text in
            [&row.serial, &row.vendor, &row.model, &row.name, &row.location, &row.asset, &row.equipment_id]
        {
            insert = insert.bind(text.clone());
        }
        insert = insert
            .bind(i64::from(row.managed == 1))
            .bind(row.start_tally.clone())
            .bind(row.end_tally.clone());
        for number in [
            row.start_typed.unwrap_or(0),
            row.end_typed,
            row.billing_meters.unwrap_or(of.meters.stored()),
            row.part,
        ] {
            insert = insert.bind(number);
        }
        insert.bind(row.adjusted.clone()).execute(&mut **tx).await?;
    }
    let record = sqlx::query(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer, time_zone) VALUES ($1, $2, $3, $4, $5, $6)
         ON CONFLICT DO NOTHING",
    );
    let record = record.bind(site.key).bind(of.month().short()).bind(from_ms).bind(until_ms);
    record.bind(of.customer_key).bind(own_zone.map(str::to_owned)).execute(&mut **tx).await?;
    for statement in CLOSE_PERIOD_SQL {
        sqlx::query(statement).bind(until_ms).bind(site.key).execute(&mut **tx).await?;
    }
    sqlx::query("DELETE FROM accepted_checks WHERE site = $1").bind(site.key).execute(&mut **tx).await?;
    Ok(stored + divided.len() as u64)
}

/// Offsets what was billed too much against the usage since: one printer was taken for two devices, or a typed meter
/// was too high. A credit larger than this period's usage is carried to the next period.
async fn carry_credits_forward(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    until_ms: i64,
) -> Result<(), AdminStoreError> {
    let lines: Vec<(String, Vec<u8>, Vec<u8>)> = sqlx::query_as(
        "SELECT b.device, b.start_tally, b.end_tally FROM billed s
         JOIN bills b ON b.until_ms = $1 AND b.site = s.site AND b.device = s.device WHERE s.site = $2 AND s.shared = 1",
    )
    .bind(until_ms)
    .bind(site)
    .fetch_all(&mut **tx)
    .await?;
    for (device, start, end) in lines {
        let billed = tally::at_least(&tally::decode(&end), &tally::decode(&start));
        sqlx::query("UPDATE bills SET end_tally = $1 WHERE until_ms = $2 AND site = $3 AND device = $4")
            .bind(billed.encode_to_vec())
            .bind(until_ms)
            .bind(site)
            .bind(device)
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::add_site;

    /// They hold whole readings, and all sites wait meanwhile.
    #[tokio::test]
    async fn a_month_ends_without_writing_the_rows_of_devices() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        add_site(&store, "acme", Millis(1)).await.unwrap();
        for statement in [
            "UPDATE sites SET cluster_id = x'01', enrolled_at_ms = 1, ended_ms = 0",
            "INSERT INTO devices (site, id, zone, unit, address, node, search, first_seen_ms, metered_at_ms, tally,
                                  reading, meters)
             SELECT key, 'd', '', '', '', 1, '', 1, 5, x'0805', x'', x'' FROM sites",
            "INSERT INTO billed (site, device, tally) SELECT key, 'd', x'0801' FROM sites",
            "CREATE TRIGGER untouched BEFORE UPDATE ON devices BEGIN SELECT RAISE(ABORT, 'a device is written'); END",
        ] {
            store.execute(sqlx::query(statement)).await.unwrap();
        }
        assert!(finalize_month(&store, "1970-02-05T00:00:00Z".parse().unwrap()).await.unwrap());
        let billed: Vec<u8> =
            sqlx::query_scalar("SELECT tally FROM billed").fetch_one(&store.read).await.unwrap();
        assert_eq!(billed, [0x08, 0x05]);
        store.close().await;
    }
}
