//! Bills of final periods: each device's usage as it was known four days after the period's end, or when its hold ended.
//!
//! Invariant: a bill's lines never change, and all lines of a customer's period are stored in one transaction.
//! The database, not the clock, records that a period is final, so it stays final if the clock goes back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message as _;
use quire_proto::id::Millis;
use sqlx::{Any, AnyConnection, Transaction};
use tokio_util::sync::CancellationToken;

use crate::billing::calendar::{SiteBilling, SitePeriod, lock_billing, site_billing};
use crate::billing::contracts::archive_ended;
use crate::billing::holds::{find_holds, store_holds};
use crate::billing::ledger::rows::{DeviceLabels, LedgerRow, all_rows};
use crate::billing::ledger::{accounts, marks, sums};
use crate::billing::machine::refresh::{begin_due_terms, refresh_and_record};
use crate::billing::overview::months::store_month_totals;
use crate::billing::prices::bill::{LineToPrice, store_final};
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::statement::store_statements;
use crate::billing::usage::UsageLine;
use crate::billing::{checks, typed_meters};
use crate::clock;
use crate::database::{AdminStoreError, insert_all, int, uint};
use crate::equipment::terms::ContractState;
use crate::model::period::{DAY_MS, Month};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::delivery_queue::{QueuedBill, queue_bill};
use crate::store::sites::lock_site;
use crate::store::{AdminStore, recovery};

/// Time after startup in which sites can deliver their backlog, before a period is finalised without it.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(60 * 60);
const FINALIZE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a period that was due before a restore waits for an admin. Then it becomes final without being sent.
const REVIEW_MS: u64 = 14 * DAY_MS;
/// How many periods billed by earlier releases get their statements stored in one interval.
const OLD_STATEMENTS: usize = 20;

/// Stores the bills of periods that become final. It can be cancelled at any point: each step is a transaction.
pub async fn run_finalizing(
    store: AdminStore,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let mut uptime = recovery::ServerUptime::start();
    let finalizing = async {
        let mut is_first_pass = true;
        loop {
            let may_finalize = uptime.elapsed() >= CATCH_UP_PERIOD;
            let outcome = run_pass(&store, may_finalize, is_first_pass).await;
            is_first_pass = false;

            let more_may_be_due = outcome.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot store the bills of a final period: trying again in a minute");
                false
            });
            if !more_may_be_due {
                tokio::time::sleep(FINALIZE_INTERVAL).await;
            }
        }
    };

    stop.run_until_cancelled(finalizing).await;
    ("billing", Ok(()))
}

/// One pass of [`run_finalizing`]. Returns whether it stored a bill, in which case further periods may be due.
async fn run_pass(
    store: &AdminStore,
    may_finalize: bool,
    is_first_pass: bool,
) -> Result<bool, AdminStoreError> {
    if !may_finalize {
        update_machines(store, clock::now()).await?;
    } else if finalize_month(store, clock::now()).await? {
        return Ok(true);
    }

    // The first pass leaves the database to the sites that are connecting.
    if !is_first_pass {
        Box::pin(store_recent_sums(store, clock::now())).await?;
        store_missing_statements(store, OLD_STATEMENTS).await?;
    }
    Ok(false)
}

/// Stores the changed sums of the periods that end last month, this month or next month. Deletes older sums.
/// Then it stores the totals of the last twelve months.
pub(crate) async fn store_recent_sums(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let zone = store.zone();
    let last_month = Month::last_complete(&zone, now);

    for month in (0..3).map(|later| last_month.add_months(later)) {
        let query = UsageQuery::new(UsagePeriod::Month(month));
        // Dropping the report ends its snapshot. A long-lived snapshot holds up the database's own cleanup.
        let periods = match usage_report(store, &query, now).await.map(|report| report.sites) {
            Ok(periods) => periods,
            Err(ActionError::Store(error)) => return Err(error),
            // The month has not begun.
            Err(_) => continue,
        };
        sums::store_outdated(store, &periods, now).await?;
    }

    sums::delete_before(store, last_month.period(&zone).from).await?;

    // Only the database can fail, because no customer or site is named.
    match Box::pin(store_month_totals(store, now)).await {
        Err(ActionError::Store(error)) => Err(error),
        _ => Ok(()),
    }
}

async fn update_machines(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    refresh_and_record(store).await?;
    begin_due_terms(store, now).await
}

/// Stores the bills of each customer's next period, if that has become final. Returns false if none has. Several
/// periods of a customer are due if no server ran for that long.
pub async fn finalize_month(store: &AdminStore, now: Millis) -> Result<bool, AdminStoreError> {
    update_machines(store, now).await?;
    archive_ended(store, now).await?;

    let mut sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let holds = RestoreHolds::load(&mut *store.read.acquire().await?).await?;
    sites.retain(|site| holds.due_period(site, now, u64::MAX).is_some());
    if sites.is_empty() {
        store_holds(store, &BTreeMap::new(), now).await?;
        return Ok(false);
    }

    let last_read_ms: Option<i64> = sqlx::query_scalar(
        "SELECT max(at_ms) FROM (SELECT max(metered_at_ms) AS at_ms FROM devices
                                 UNION ALL SELECT max(at_ms) FROM typed_meters) latest",
    )
    .fetch_one(&store.read)
    .await?;
    let last_read_ms = uint(last_read_ms.unwrap_or(0));
    let due = Vec::from_iter(sites.iter().filter_map(|site| holds.due_period(site, now, last_read_ms)));

    let held = Box::pin(find_holds(store, &due, now)).await?;
    store_holds(store, &held, now).await?;

    let mut customers = BTreeMap::<CustomerKey, Vec<SitePeriod>>::new();
    for open in due.into_iter().filter(|open| !held.contains_key(&open.customer_key)) {
        customers.entry(open.customer_key).or_default().push(open);
    }

    let mut has_stored = false;
    for (customer, checked) in customers {
        if Box::pin(store_bills(store, customer, &checked, now, last_read_ms)).await? {
            store.bill_queued.notify_one();
            has_stored = true;
        }
    }

    store_missing_statements(store, 0).await?;
    Ok(has_stored)
}

/// The holds that keep periods from becoming final after a restore from a backup.
struct RestoreHolds {
    /// Sites that wait for readings.
    sites: BTreeSet<SiteKey>,
    restored_at: Option<Millis>,
}

impl RestoreHolds {
    async fn load(db: &mut AnyConnection) -> Result<Self, sqlx::Error> {
        Ok(RestoreHolds {
            sites: recovery::held_sites(db).await?,
            restored_at: recovery::undecided_since(db).await?,
        })
    }

    /// Whether a period may have been final and sent before the restore.
    fn needs_review(&self, site_period: &SitePeriod) -> bool {
        site_period.final_at.is_some_and(|at| Some(at) <= self.restored_at)
    }

    /// A site's open period, if it is due to become final and is not held.
    ///
    /// Some device must have been read since the period began: `last_read_ms` is the latest meter of any site. So if this
    /// server's clock is months ahead, no more than one period becomes final too early.
    fn due_period(&self, site: &SiteBilling, now: Millis, last_read_ms: u64) -> Option<SitePeriod> {
        if self.sites.contains(&site.key) {
            return None;
        }

        let open = site.open_period()?;
        let is_due = open.final_at.is_some_and(|at| at <= now);
        let was_read = open.period.from.0 < last_read_ms;
        let awaits_review =
            self.needs_review(&open) && self.restored_at.is_some_and(|at| now.0 < at.0 + REVIEW_MS);

        (is_due && was_read && !awaits_review).then_some(open)
    }
}

/// The customers with a period that waits for an admin after a restore.
pub(crate) async fn customers_to_review(store: &AdminStore) -> Result<Vec<String>, sqlx::Error> {
    let mut db = store.read.acquire().await?;
    let holds =
        RestoreHolds { sites: BTreeSet::new(), restored_at: recovery::undecided_since(&mut db).await? };
    if holds.restored_at.is_none() {
        return Ok(Vec::new());
    }

    let open = site_billing(store, &mut db, None).await?.into_iter().filter_map(|site| site.open_period());
    let customers: BTreeSet<String> =
        open.filter(|open| holds.needs_review(open)).filter_map(|open| open.customer).collect();
    Ok(customers.into_iter().collect())
}

/// Stores the bills of a customer's earliest due period, and queues their delivery. Returns false if none is due.
/// `checked` are its periods as they were when no finding held them.
async fn store_bills(
    store: &AdminStore,
    customer: CustomerKey,
    checked: &[SitePeriod],
    now: Millis,
    last_read_ms: u64,
) -> Result<bool, AdminStoreError> {
    // Other reports may wait for the locks below, so the permit for this one is taken first.
    let permit = store.report_permit().await?;
    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    for site in site_billing(store, &mut tx, Some(customer)).await? {
        lock_site(&mut tx, site.key).await?;
    }

    // Another server may have been quicker, or the schedule may have changed.
    let sites = site_billing(store, &mut tx, Some(customer)).await?;
    let holds = RestoreHolds::load(&mut tx).await?;
    let mut due: Vec<SitePeriod> =
        sites.iter().filter_map(|site| holds.due_period(site, now, last_read_ms)).collect();
    due.retain(|open| open.customer_key == customer);
    let Some(earliest) = due.iter().map(|open| open.period).min_by_key(|period| (period.to, period.from))
    else {
        return Ok(false);
    };
    due.retain(|open| open.period.to == earliest.to);

    // A site that the customer bought belongs on this bill, but its former customer's closing bill comes first.
    let belongs_on_bill =
        |site: &SiteBilling| site.open_period_of(customer).is_some_and(|open| open.period.to == earliest.to);
    if sites.iter().filter(|site| belongs_on_bill(site)).count() > due.len() {
        return Ok(false);
    }

    // A site or a user may have caused a finding since the check. The lock above has raised each revision by one.
    let is_unchanged = |open: &SitePeriod| {
        checked
            .iter()
            .any(|before| before.site.key == open.site.key && before.site.revision + 1 == open.site.revision)
    };
    if !due.iter().all(is_unchanged) {
        let locked = store.with_snapshot(permit).await?;
        if !Box::pin(find_holds(&locked, &due, now)).await?.is_empty() {
            return Ok(false);
        }
    }

    let is_held = due.iter().any(|open| holds.needs_review(open));
    let bill = QueuedBill { customer, period: earliest, sold_site: None, is_held };
    let mut has_lines = false;
    let mut to_price = Vec::new();
    for site_period in &due {
        let own_zone = site_period.zone.iana_name().filter(|_| site_period.zone != store.zone());
        let recipients = store_site_bills(&mut tx, site_period, own_zone, &mut to_price, now).await?;

        has_lines |= recipients.has_own_lines;
        for seller in recipients.sellers {
            queue_bill(
                &mut tx,
                QueuedBill { customer: seller, sold_site: Some(site_period.site.key), ..bill },
            )
            .await?;
        }
    }

    Box::pin(store_final(&mut tx, to_price)).await?;
    if has_lines {
        queue_bill(&mut tx, bill).await?;
    }
    tx.commit().await?;
    Ok(true)
}

/// Who gets a bill for the final lines of one site.
struct BillRecipients {
    /// Whether the period's own customer has any line.
    has_own_lines: bool,
    /// The former customers that have managed lines of late pages.
    sellers: BTreeSet<CustomerKey>,
}

impl BillRecipients {
    fn from_rows(rows: &[LedgerRow]) -> Self {
        let managed = rows.iter().filter(|row| row.entry.state == ContractState::Managed);

        BillRecipients {
            has_own_lines: rows.iter().any(|row| row.entry.late_customer.is_none()),
            sellers: managed.filter_map(|row| row.entry.late_customer).collect(),
        }
    }
}

/// Sorts rows by device and time, and numbers each device's rows from 0.
fn number_parts(rows: &mut [LedgerRow]) {
    rows.sort_by(|one, other| {
        (&one.labels.id, one.entry.end.tally.at_ms).cmp(&(&other.labels.id, other.entry.end.tally.at_ms))
    });

    for device_rows in rows.chunk_by_mut(|one, next| one.labels.id == next.labels.id) {
        for (part, row) in (0..).zip(device_rows) {
            row.part = part;
        }
    }
}

/// Stores a site's entries since its last final period as final lines, and adds the managed ones to `to_price`.
async fn store_site_bills(
    tx: &mut Transaction<'_, Any>,
    site_period: &SitePeriod,
    own_zone: Option<&str>,
    to_price: &mut Vec<LineToPrice>,
    now: Millis,
) -> Result<BillRecipients, AdminStoreError> {
    let site = site_period.site.key;
    let from_ms = int(site_period.period.from.0)?;
    let until_ms = int(site_period.period.to.0)?;

    let sellers: BTreeSet<CustomerKey> =
        site_period.site.closed_sales().into_iter().map(|sale| sale.seller).collect();
    let late_periods: Vec<SitePeriod> =
        sellers.into_iter().filter_map(|seller| site_period.late_for(seller)).collect();
    let mut rows: Vec<LedgerRow> = Vec::new();
    for billed in late_periods.iter().chain([site_period]) {
        rows.append(&mut all_rows(tx, billed).await?);
    }
    number_parts(&mut rows);

    insert_lines(tx, site, from_ms, until_ms, &rows).await?;
    marks::advance(tx, site, until_ms, &rows).await?;

    let recipients = BillRecipients::from_rows(&rows);
    let lines = rows.into_iter().map(|row| {
        let billed = late_periods
            .iter()
            .find(|late| late.late_customer() == row.entry.late_customer)
            .unwrap_or(site_period);
        let line = UsageLine::from_row(row, billed);
        to_price.extend(LineToPrice::from_line(&line, billed));
        line
    });
    accounts::add(tx, site, lines).await?;

    let record = sqlx::query(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer, time_zone, final_ms, reading_key)
         VALUES ($1, $2, $3, $4, $5, $6, $7, (SELECT coalesce(max(key), 0) FROM readings)) ON CONFLICT DO NOTHING",
    );
    let record = record.bind(site).bind(site_period.month().short()).bind(from_ms).bind(until_ms);
    record.bind(site_period.customer_key).bind(own_zone).bind(int(now.0)?).execute(&mut **tx).await?;

    let end = sqlx::query("UPDATE sites SET ended_ms = $1, ended_zone = $2 WHERE key = $3");
    end.bind(until_ms).bind(own_zone).bind(site).execute(&mut **tx).await?;
    typed_meters::lock_through(tx, site, until_ms).await?;
    checks::clear_accepted(tx, site).await?;
    checks::unnamed::record_billed(tx, site_period).await?;
    Ok(recipients)
}

async fn insert_lines(
    db: &mut AnyConnection,
    site: SiteKey,
    from_ms: i64,
    until_ms: i64,
    rows: &[LedgerRow],
) -> Result<(), sqlx::Error> {
    let into = "bills (until_ms, from_ms, site, device, serial, vendor, model, name, location, asset, equipment_id, start_tally, end_tally,
        adjusted, managed, start_typed, end_typed, billing_meters, part, late_customer, unclassified_before)";

    insert_all(db, into, "", rows, |insert, LedgerRow { labels, part, entry, .. }| {
        let mut insert = insert.bind(until_ms).bind(from_ms).bind(site).bind(&labels.id);
        let DeviceLabels { serial, vendor, model, name, location, asset, equipment_id, .. } = labels;
        for text in [serial, vendor, model, name, location, asset, equipment_id] {
            insert = insert.bind(text.as_deref());
        }

        insert = insert.bind(entry.start.tally.encode_to_vec()).bind(entry.end.tally.encode_to_vec());
        insert = insert.bind(entry.adjusted.as_ref().and_then(|sum| serde_json::to_string(sum).ok()));

        let flags =
            [entry.state == ContractState::Managed, entry.start.is_typed, entry.end.is_typed].map(i64::from);
        let numbers = [
            entry.meters.stored(),
            *part,
            entry.late_customer.unwrap_or(CustomerKey::NONE).0,
            entry.unclassified_before,
        ];
        flags.into_iter().chain(numbers).fold(insert, |insert, number| insert.bind(number))
    })
    .await
}

/// Stores the missing statements of final periods: of all that this release billed, and of the latest `max_old` that earlier
/// releases billed.
///
/// This runs outside the transaction that stores the bills, because all sites wait for that one.
async fn store_missing_statements(store: &AdminStore, max_old: usize) -> Result<(), AdminStoreError> {
    let missing = sqlx::query_as(
        "SELECT site, until_ms, reading_key FROM bill_periods WHERE has_statements = 0 ORDER BY until_ms DESC",
    );
    let missing: Vec<(SiteKey, i64, Option<i64>)> = missing.fetch_all(&store.read).await?;
    let (recent, old): (Vec<_>, Vec<_>) =
        missing.into_iter().partition(|(_, _, reading_key)| reading_key.is_some());

    for (site, until_ms, _) in recent.into_iter().chain(old.into_iter().take(max_old)) {
        Box::pin(store_statements(store, site, Millis(uint(until_ms)))).await?;
        let done =
            sqlx::query("UPDATE bill_periods SET has_statements = 1 WHERE until_ms = $1 AND site = $2");
        store.execute(done.bind(until_ms).bind(site)).await?;
    }
    Ok(())
}

/// Copies the Web Admin's time zone to the final periods that used it, unless it equals `next_zone`.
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

    /// Device rows hold whole readings, and all sites wait while a bill is stored.
    #[tokio::test]
    async fn finalizing_a_month_does_not_update_device_rows() {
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
