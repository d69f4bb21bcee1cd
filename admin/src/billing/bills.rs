//! Bills of final periods: each device's usage as it was known four days after the period's end.
//!
//! Invariant: a bill's lines never change, and all lines of a customer's period are stored in one transaction.
//! The database, not the clock, records that a period is final, so it stays final if the clock goes back.

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message as _;
use quire_proto::id::Millis;
use sqlx::{Any, AnyConnection, Transaction};
use tokio_util::sync::CancellationToken;

use crate::billing::calendar::{SiteBilling, SitePeriod, lock_billing, site_billing};
use crate::billing::contracts::archive_ended;
use crate::billing::ledger::rows::{LedgerRow, all_rows};
use crate::billing::ledger::{accounts, marks, sums};
use crate::billing::machine::refresh::{begin_due_terms, refresh_and_record};
use crate::billing::prices::bill::{LineToPrice, store_final};
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::statement::store_statements;
use crate::billing::usage::UsageLine;
use crate::billing::{checks, typed_meters};
use crate::clock;
use crate::database::{AdminStoreError, insert_all, int, uint};
use crate::equipment::terms::ContractState;
use crate::model::ActionError;
use crate::model::period::{DAY_MS, Month};
use crate::store::delivery_queue::{QueuedBill, queue_bill};
use crate::store::sites::lock_site;
use crate::store::{AdminStore, recovery};

/// Time after startup in which sites can deliver their backlog, before a period is finalised without it.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(60 * 60);
const FINALIZE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a period that was due before a restore waits for an admin. Then it becomes final without being sent.
const REVIEW_MS: u64 = 14 * DAY_MS;
/// The periods of earlier releases whose statements are stored in one interval.
const OLD_STATEMENTS: usize = 20;

/// Stores the bills of periods that become final. It can be cancelled at any point: each step is a transaction.
pub(crate) async fn run_finalizing(
    store: AdminStore,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let mut started = recovery::ServerUptime::start();
    let finalizing = async {
        // The first pass leaves the database to the sites that connect.
        let mut is_first = true;
        loop {
            let may_finalize = started.elapsed() >= CATCH_UP_PERIOD;
            let step = async {
                let more = match may_finalize {
                    true => finalize_month(&store, clock::now()).await?,
                    false => update_machines(&store, clock::now()).await.map(|()| false)?,
                };
                if !more && !is_first {
                    Box::pin(store_recent_sums(&store, clock::now())).await?;
                    store_missing_statements(&store, OLD_STATEMENTS).await?;
                }
                Ok::<bool, AdminStoreError>(more)
            };
            let step = step.await;
            is_first = false;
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

/// Stores the sums that have changed, of the periods that end from last month to the next. It deletes older ones.
pub(crate) async fn store_recent_sums(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let zone = store.zone();
    let last = Month::last_complete(&zone, now);

    for month in (0..3).map(|later| last.add_months(later)) {
        let query = UsageQuery::new(UsagePeriod::Month(month));
        // The snapshot ends here, because a long one holds up the database's own cleaning.
        let periods = match usage_report(store, &query, now).await.map(|report| report.sites) {
            Ok(periods) => periods,
            Err(ActionError::Store(error)) => return Err(error),
            // It has not begun.
            Err(_) => continue,
        };
        sums::store_outdated(store, &periods, now).await?;
    }

    sums::delete_before(store, last.period(&zone).from).await
}

async fn update_machines(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    refresh_and_record(store).await?;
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
    let holds = BillingHolds::load(&mut *store.read.acquire().await?).await?;
    sites.retain(|site| holds.due_period(site, (now, u64::MAX)).is_some());
    if sites.is_empty() {
        return Ok(false);
    }
    let read: Option<i64> = sqlx::query_scalar(
        "SELECT max(at_ms) FROM (SELECT max(metered_at_ms) AS at_ms FROM devices
                                 UNION ALL SELECT max(at_ms) FROM typed_meters) latest",
    )
    .fetch_one(&store.read)
    .await?;
    let times = (now, uint(read.unwrap_or(0)));
    let due = sites.iter().filter_map(|site| holds.due_period(site, times));
    let customers: BTreeSet<i64> = due.map(|of| of.customer_key).collect();
    let mut any = false;
    for customer in customers {
        if Box::pin(store_bills(store, customer, times)).await? {
            store.bill_queued.notify_one();
            any = true;
        }
    }
    store_missing_statements(store, 0).await?;
    Ok(any)
}

/// What a restore keeps from becoming final.
struct BillingHolds {
    /// Sites that wait for readings.
    sites: BTreeSet<i64>,
    restored_at: Option<Millis>,
}

impl BillingHolds {
    async fn load(db: &mut AnyConnection) -> Result<Self, sqlx::Error> {
        Ok(BillingHolds {
            sites: recovery::held_sites(db).await?,
            restored_at: recovery::undecided_since(db).await?,
        })
    }

    /// Whether a period may have been final and sent before the restore.
    fn needs_review(&self, of: &SitePeriod) -> bool {
        of.final_at.is_some_and(|at| Some(at) <= self.restored_at)
    }

    /// A site's open period, if its time has come and any device was read since it began. So if this clock is
    /// months ahead, no more than one period is final too early.
    fn due_period(&self, site: &SiteBilling, (now, last_read_ms): (Millis, u64)) -> Option<SitePeriod> {
        let open = site.open_period().filter(|_| !self.sites.contains(&site.key))?;
        let waits = self.needs_review(&open) && self.restored_at.is_some_and(|at| now.0 < at.0 + REVIEW_MS);
        (open.final_at.is_some_and(|at| at <= now) && open.period.from.0 < last_read_ms && !waits)
            .then_some(open)
    }
}

/// The customers with a period that waits for an admin after a restore.
pub(crate) async fn customers_to_review(store: &AdminStore) -> Result<Vec<String>, sqlx::Error> {
    let mut db = store.read.acquire().await?;
    let holds =
        BillingHolds { sites: BTreeSet::new(), restored_at: recovery::undecided_since(&mut db).await? };
    if holds.restored_at.is_none() {
        return Ok(Vec::new());
    }
    let open = site_billing(store, &mut db, None).await?.into_iter().filter_map(|site| site.open_period());
    let customers: BTreeSet<String> =
        open.filter(|of| holds.needs_review(of)).filter_map(|of| of.customer).collect();
    Ok(customers.into_iter().collect())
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
    let holds = BillingHolds::load(&mut tx).await?;
    let mut due: Vec<SitePeriod> = sites.iter().filter_map(|site| holds.due_period(site, times)).collect();
    due.retain(|of| of.customer_key == customer);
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
    let is_held = due.iter().any(|of| holds.needs_review(of));
    let (bill, mut has_lines) = (QueuedBill { customer, period: first, sold_site: None, is_held }, false);
    let mut to_price = Vec::new();
    for of in &due {
        let own_zone = of.zone.iana_name().filter(|_| of.zone != store.zone());
        let rows = store_site_bills(&mut tx, of, own_zone, &mut to_price, times.0).await?;
        has_lines |= rows.iter().any(|row| row.0.is_none());
        let sellers: BTreeSet<i64> =
            rows.iter().filter(|row| row.1 == ContractState::Managed).filter_map(|row| row.0).collect();
        for customer in sellers {
            queue_bill(&mut tx, QueuedBill { customer, sold_site: Some(of.site.key), ..bill }).await?;
        }
    }
    Box::pin(store_final(&mut tx, to_price)).await?;
    if has_lines {
        queue_bill(&mut tx, bill).await?;
    }
    tx.commit().await?;
    Ok(true)
}

/// Stores a site's entries since its last final period as its bills, and adds the managed ones to `to_price`.
/// Returns the late customer and the state of each.
async fn store_site_bills(
    tx: &mut Transaction<'_, Any>,
    of: &SitePeriod,
    own_zone: Option<&str>,
    to_price: &mut Vec<LineToPrice>,
    now: Millis,
) -> Result<Vec<(Option<i64>, ContractState)>, AdminStoreError> {
    let (site, from_ms, until_ms) = (of.site.key, int(of.period.from.0)?, int(of.period.to.0)?);
    let sellers: BTreeSet<i64> = of.site.closed_sales().into_iter().map(|sale| sale.1).collect();
    let (late, mut rows): (Vec<SitePeriod>, _) =
        (sellers.into_iter().filter_map(|seller| of.late_for(seller)).collect(), Vec::new());
    for of in late.iter().chain([of]) {
        rows.append(&mut all_rows(tx, of).await?);
    }
    rows.sort_by(|one, other| {
        (&one.labels.id, one.entry.end.0.at_ms).cmp(&(&other.labels.id, other.entry.end.0.at_ms))
    });
    for device in rows.chunk_by_mut(|one, next| one.labels.id == next.labels.id) {
        (0..).zip(device).for_each(|(part, row)| row.part = part);
    }
    insert_lines(tx, [until_ms, from_ms, site], &rows).await?;
    marks::advance(tx, site, until_ms, &rows).await?;
    let stored = rows.iter().map(|row| (row.entry.late_customer, row.entry.state)).collect();
    let lines = rows.into_iter().map(|row| {
        let of = late.iter().find(|late| late.late_customer() == row.entry.late_customer).unwrap_or(of);
        let line = UsageLine::of(row, of);
        to_price.extend(LineToPrice::of(&line, of));
        line
    });
    accounts::add(tx, site, lines).await?;
    let record = sqlx::query(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer, time_zone, final_ms, reading_key)
         VALUES ($1, $2, $3, $4, $5, $6, $7, (SELECT coalesce(max(key), 0) FROM readings)) ON CONFLICT DO NOTHING",
    );
    let record = record.bind(site).bind(of.month().short()).bind(from_ms).bind(until_ms);
    record.bind(of.customer_key).bind(own_zone).bind(int(now.0)?).execute(&mut **tx).await?;
    let end = sqlx::query("UPDATE sites SET ended_ms = $1, ended_zone = $2 WHERE key = $3");
    end.bind(until_ms).bind(own_zone).bind(site).execute(&mut **tx).await?;
    typed_meters::lock_through(tx, site, until_ms).await?;
    checks::clear_accepted(tx, site).await?;
    Ok(stored)
}

/// Inserts lines of a period, which is given by its end, its beginning and its site.
async fn insert_lines(
    db: &mut AnyConnection,
    period: [i64; 3],
    rows: &[LedgerRow],
) -> Result<(), sqlx::Error> {
    let into = "bills (until_ms, from_ms, site, device, serial, vendor, model, name, location, asset, equipment_id, start_tally, end_tally,
        adjusted, managed, start_typed, end_typed, billing_meters, part, late_customer, unclassified_before)";
    insert_all(db, (into, ""), rows, |insert, LedgerRow { labels: it, part, entry, .. }| {
        let mut insert = period.into_iter().fold(insert, |insert, number| insert.bind(number)).bind(&it.id);
        for text in [&it.serial, &it.vendor, &it.model, &it.name, &it.location, &it.asset, &it.equipment_id] {
            insert = insert.bind(text.as_deref());
        }
        insert = insert.bind(entry.start.0.encode_to_vec()).bind(entry.end.0.encode_to_vec());
        insert = insert.bind(entry.adjusted.as_ref().and_then(|sum| serde_json::to_string(sum).ok()));
        let flags = [entry.state == ContractState::Managed, entry.start.1, entry.end.1].map(i64::from);
        let numbers =
            [entry.meters.stored(), *part, entry.late_customer.unwrap_or(0), entry.unclassified_before];
        flags.into_iter().chain(numbers).fold(insert, |insert, number| insert.bind(number))
    })
    .await
}

/// Stores the statements that final periods lack: of all that this release has billed, and of the latest `older` ones of earlier releases.
/// It is apart from their bills, because all sites wait while those are stored.
async fn store_missing_statements(store: &AdminStore, older: usize) -> Result<(), AdminStoreError> {
    let missing = sqlx::query_as(
        "SELECT site, until_ms, reading_key FROM bill_periods WHERE has_statements = 0 ORDER BY until_ms DESC",
    );
    let missing: Vec<(i64, i64, Option<i64>)> = missing.fetch_all(&store.read).await?;
    let (own, old): (Vec<_>, Vec<_>) = missing.into_iter().partition(|period| period.2.is_some());
    for (site, until_ms, _) in own.into_iter().chain(old.into_iter().take(older)) {
        Box::pin(store_statements(store, site, Millis(uint(until_ms)))).await?;
        let done =
            sqlx::query("UPDATE bill_periods SET has_statements = 1 WHERE until_ms = $1 AND site = $2");
        store.execute(done.bind(until_ms).bind(site)).await?;
    }
    Ok(())
}

/// Lets final periods keep the Web Admin's time zone, unless that is `next_zone`.
pub(super) async fn keep_time_zone(db: &mut AnyConnection, next_zone: &str) -> Result<(), sqlx::Error> {
    let keep = sqlx::query(
        "UPDATE bill_periods SET time_zone = (SELECT time_zone FROM history) WHERE time_zone IS NULL AND (SELECT time_zone FROM history) <> $1",
    );
    keep.bind(next_zone).execute(db).await.map(drop)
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
