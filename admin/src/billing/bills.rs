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
use quire_proto::store::Tally;
use sqlx::{Any, AssertSqlSafe, Transaction};
use tokio_util::sync::CancellationToken;

use crate::billing::manual_devices::adopt_manual_devices;
use crate::billing::report::{USAGE_SQL, UsageDbRow};
use crate::billing::schedule::{self, SiteBilling, site_billing};
use crate::billing::typed_chain::TypedSite;
use crate::billing::typed_meters;
use crate::clock;
use crate::database::{self, AdminStoreError, int, uint};
use crate::model::period::{Month, Period};
use crate::model::{LinkError, tally};
use crate::store::{AdminStore, delivery_queue, recovery, tallies};

/// Time after startup in which sites can deliver their backlog, before a period is finalised without it.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(60 * 60);
const FINALIZE_INTERVAL: Duration = Duration::from_secs(60);

const INSERT_BILL_SQL: &str =
    "INSERT INTO bills (until_ms, from_ms, site, device, serial, vendor, model, name, location,
    asset, equipment_id, managed, start_tally, end_tally, start_typed, end_typed)";

/// What follows the lines of site `$2` for the period that ends at `$1`. Its devices' next bills start where these
/// ended. A device with typed meters may have been billed more than it used.
const CLOSE_PERIOD_SQL: [&str; 3] = [
    "INSERT INTO billed (site, device, tally, through_ms, typed, shared)
     SELECT b.site, b.device, b.end_tally, CASE WHEN d.metered_at_ms < $1 THEN d.metered_at_ms ELSE $1 END,
            b.end_typed, b.end_typed
     FROM bills b LEFT JOIN devices d ON d.site = b.site AND d.id = b.device WHERE b.until_ms = $1 AND b.site = $2
     ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, through_ms = excluded.through_ms,
         typed = excluded.typed, shared = billed.shared | excluded.shared",
    "UPDATE typed_meters SET locked = 1 WHERE at_ms <= $1 AND site = $2 AND locked = 0",
    "UPDATE sites SET ended_ms = $1 WHERE key = $2",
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
                false => adopt_manual_devices(&store).await.map(|()| false),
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

/// Stores the bills of each customer's next period, if that has become final; false if none has. Several
/// periods of a customer are due if no server ran for that long.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn finalize_month(store: &AdminStore, now: Millis) -> Result<bool, AdminStoreError> {
    adopt_manual_devices(store).await?;
    let mut sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let held = recovery::held_sites(&mut *store.read.acquire().await?).await?;
    sites.retain(|site| !held.contains(&site.key));
    if sites.iter().all(|site| due_period(store, site, (now, u64::MAX)).is_none()) {
        return Ok(false);
    }
    let read: Option<i64> = sqlx::query_scalar(
        "SELECT max(at_ms) FROM (SELECT max(metered_at_ms) AS at_ms FROM devices
                                 UNION ALL SELECT max(at_ms) FROM typed_meters) latest",
    )
    .fetch_one(&store.read)
    .await?;
    let times = (now, uint(read.unwrap_or(0)));
    let due = sites.iter().filter(|site| due_period(store, site, times).is_some());
    let customers: BTreeSet<i64> = due.map(|site| site.customer_key).collect();
    for customer in &customers {
        store_bills(store, *customer, times).await?;
    }
    Ok(!customers.is_empty())
}

/// A site's open period, if its time has come and any device was read since it began. So if this clock is
/// months ahead, no more than one period is final too early.
fn due_period(store: &AdminStore, site: &SiteBilling, (now, last_read_ms): (Millis, u64)) -> Option<Period> {
    site.open_period(&store.zone)
        .filter(|open| open.final_at(&store.zone) <= now && open.from.0 < last_read_ms)
}

/// Stores the bills of a customer's earliest due period, and queues their delivery.
async fn store_bills(store: &AdminStore, customer: i64, times: (Millis, u64)) -> Result<(), AdminStoreError> {
    let mut tx = store.begin().await?;
    schedule::lock_customer_sites(&mut tx, customer).await?;
    // Another server may have been quicker, or the schedule may have changed.
    let sites = site_billing(store, &mut tx, Some(customer)).await?;
    let due: Vec<(&SiteBilling, Period)> =
        sites.iter().filter_map(|site| Some((site, due_period(store, site, times)?))).collect();
    let Some(first) = due.iter().map(|due| due.1).min_by_key(|period| (period.to, period.from)) else {
        return Ok(());
    };
    let (month, mut lines) = (Month::of_period_end(first.to, &store.zone), 0);
    for (site, period) in due.into_iter().filter(|due| due.1.to == first.to) {
        lines += store_site_bills(&mut tx, site, (month, period)).await?;
    }
    if lines > 0 {
        delivery_queue::queue_bill(&mut tx, customer, first).await?;
    }
    Ok(tx.commit().await?)
}

/// Stores a site's usage since its last final period as the bills of `period`. Returns the number of lines.
async fn store_site_bills(
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    (month, period): (Month, Period),
) -> Result<usize, AdminStoreError> {
    let (ended_ms, from_ms, until_ms) = (site.ended_ms.unwrap_or(0), int(period.from.0)?, int(period.to.0)?);
    let read = format!(
        "{INSERT_BILL_SQL} SELECT $2, $6, $3, l.id, l.serial, l.vendor, l.model, l.name, l.location, l.asset,
             l.equipment_id, l.managed, l.start_tally, l.end_tally, 0, 0
         FROM ({USAGE_SQL}) l WHERE l.start_tally IS NOT NULL AND l.end_tally IS NOT NULL
             AND NOT EXISTS (SELECT 1 FROM typed_meters m WHERE m.site = $3 AND m.device = l.id)"
    );
    let read = sqlx::query(AssertSqlSafe(read)).bind(ended_ms).bind(until_ms).bind(site.key).bind("");
    let stored = read.bind(i64::MAX).bind(from_ms).execute(&mut **tx).await?.rows_affected();
    let typed = typed_rows(tx, site, (ended_ms, until_ms)).await?;
    for row in &typed {
        let sql = format!("{INSERT_BILL_SQL} VALUES {}", database::value_rows(1, 0, 16));
        let mut insert =
            sqlx::query(AssertSqlSafe(sql)).bind(until_ms).bind(from_ms).bind(site.key).bind(&row.id);
        for text in
            [&row.serial, &row.vendor, &row.model, &row.name, &row.location, &row.asset, &row.equipment_id]
        {
            insert = insert.bind(text.clone());
        }
        let insert = insert.bind(row.managed).bind(row.start_tally.clone()).bind(row.end_tally.clone());
        insert.bind(row.start_typed.unwrap_or(0)).bind(row.end_typed).execute(&mut **tx).await?;
    }
    carry_credits_forward(tx, site.key, until_ms).await?;
    for statement in CLOSE_PERIOD_SQL {
        sqlx::query(statement).bind(until_ms).bind(site.key).execute(&mut **tx).await?;
    }
    sqlx::query("DELETE FROM accepted_checks WHERE site = $1").bind(site.key).execute(&mut **tx).await?;
    let record = sqlx::query(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (month, site) DO NOTHING",
    );
    let record = record.bind(site.key).bind(month.short()).bind(from_ms).bind(until_ms);
    record.bind(site.customer_key).execute(&mut **tx).await?;
    Ok(typed.len().saturating_add(usize::try_from(stored).unwrap_or(usize::MAX)))
}

/// The usage of a site's devices that have typed meters.
async fn typed_rows(
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    (from_ms, until_ms): (i64, i64),
) -> Result<Vec<UsageDbRow>, sqlx::Error> {
    if !site.has_typed_meters() {
        return Ok(Vec::new());
    }
    let mut typed = TypedSite::load(tx, site, (from_ms, until_ms)).await?;
    let sql = format!(
        "SELECT * FROM ({USAGE_SQL}) l WHERE l.id IN (SELECT device FROM typed_meters WHERE site = $3)"
    );
    let read = sqlx::query_as(AssertSqlSafe(sql)).bind(from_ms).bind(until_ms).bind(site.key).bind("");
    let mut rows: Vec<UsageDbRow> = read.bind(i64::MAX).fetch_all(&mut **tx).await?;
    rows.append(&mut typed.manual);
    rows.iter_mut().for_each(|row| typed.apply(row));
    rows.retain(|row| row.start_tally.is_some() && row.end_tally.is_some());
    Ok(rows)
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

/// What a device had counted when billing of its site began. It is part of every tally, and of no bill.
async fn tally_before_billing(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
) -> Result<Tally, LinkError> {
    let began: i64 = sqlx::query_scalar("SELECT coalesce(billed_from_ms, 0) FROM sites WHERE key = $1")
        .bind(site)
        .fetch_one(&mut **tx)
        .await?;
    Ok(tallies::neighbours(tx, site, device, began).await?.0.unwrap_or_default())
}

/// Removes the billed usage of some devices before readings move between them, and returns its sum for
/// [`redistribute_billed`]. `None` if none of them had a bill.
pub(crate) async fn take_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
) -> Result<Option<Tally>, LinkError> {
    let mut sum = None;
    for device in devices {
        let billed: Option<Vec<u8>> =
            sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally")
                .bind(site)
                .bind(*device)
                .fetch_optional(&mut **tx)
                .await?;
        if let Some(mut billed) = billed.as_deref().map(tally::decode) {
            tally::deduct_from(&mut tally_before_billing(tx, site, device).await?, &mut billed);
            tally::add_used(sum.get_or_insert_default(), &billed);
        }
    }
    Ok(sum)
}

/// Distributes billed usage among the same devices after readings moved between them. Each gets what it
/// had counted by the end of the last final period, and the last one gets the rest. So nothing is billed
/// twice, and nothing else is left out. The last one also gets the typed meters of devices that are gone.
pub(crate) async fn redistribute_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
    billed: Option<Tally>,
) -> Result<(), LinkError> {
    if let [others @ .., last] = devices {
        for other in others {
            typed_meters::hand_over(tx, site, (other, last)).await?;
        }
    }
    let Some(mut left) = billed else { return Ok(()) };
    let ended = sqlx::query_scalar("SELECT coalesce(ended_ms, 0) FROM sites WHERE key = $1").bind(site);
    let ended: i64 = ended.fetch_one(&mut **tx).await?;
    for (n, device) in devices.iter().enumerate() {
        let (before, after) = tallies::neighbours(tx, site, device, ended).await?;
        // A device without readings is gone.
        let Some(mut counted) = before.or(after) else { continue };
        tally::add_used(&mut left, &tally_before_billing(tx, site, device).await?);
        tally::deduct_from(&mut counted, &mut left);
        if n + 1 == devices.len() {
            tally::add_used(&mut counted, &left);
        }
        sqlx::query("INSERT INTO billed (site, device, tally, shared) VALUES ($1, $2, $3, 1)")
            .bind(site)
            .bind(*device)
            .bind(counted.encode_to_vec())
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

/// Adds what was billed for a manual device to the billed usage of the reported device that adopts it.
pub(super) async fn add_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (manual, reported): (&str, &str),
) -> Result<(), sqlx::Error> {
    let take = sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally");
    let taken: Option<Vec<u8>> = take.bind(site).bind(manual.to_owned()).fetch_optional(&mut **tx).await?;
    let Some(mut sum) = taken.as_deref().map(tally::decode) else { return Ok(()) };
    let own = sqlx::query_scalar("SELECT tally FROM billed WHERE site = $1 AND device = $2");
    let own: Option<Vec<u8>> = own.bind(site).bind(reported.to_owned()).fetch_optional(&mut **tx).await?;
    tally::add_used(&mut sum, &tally::decode(&own.unwrap_or_default()));
    let put = sqlx::query(
        "INSERT INTO billed (site, device, tally, shared, typed) VALUES ($1, $2, $3, 1, 1)
         ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, shared = 1",
    );
    put.bind(site).bind(reported.to_owned()).bind(sum.encode_to_vec()).execute(&mut **tx).await.map(drop)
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
