//! The pages and amounts of the last twelve months, by the month in which a billing period ends.
//!
//! A year of a large fleet has over a million lines, so each customer's months are stored in `month_totals`.
//!
//! Invariant: [`month_totals`] never uses totals from before an edit. [`stored_month_totals`] may, until the next pass of
//! the billing task. Totals that may lack readings carry their time.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::calendar::SitePeriod;
use crate::billing::money::Money;
use crate::billing::overview::reasons::billed_pages;
use crate::billing::prices::book::PriceBook;
use crate::billing::prices::rating::LinePrice;
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::UsageLine;
use crate::database::{AdminStoreError, SqlConditions, insert_all, uint};
use crate::list::ManagedFilter;
use crate::model::period::{DAY_MS, Month};
use crate::model::{ActionError, CustomerKey};
use crate::store::AdminStore;

/// The number of months, up to the current one.
const SHOWN_MONTHS: i32 = 12;

/// A request recomputes totals that lack readings, if they have at most this many lines in all.
const MAX_COMPUTED_LINES: u64 = 2_000;
/// The totals of an open period are stored again after this time.
const REFRESH_MS: u64 = 15 * 60_000;
/// One pass refreshes the oldest of those, up to this many lines. The others wait for a later pass.
const MAX_REFRESHED_LINES: u64 = 10_000;
/// The customers' months whose prices are in memory together.
const MONTHS_PER_BOOK: usize = 50;

/// The managed pages of the billing periods that end in one month, and their amount in one currency.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MonthTotal {
    /// Such as `2026-12`.
    pub month: String,
    /// The beginning of the earliest period.
    #[schema(format = DateTime)]
    pub from: String,
    /// The end of the latest period.
    #[schema(format = DateTime)]
    pub to: String,
    /// The lines of the bills. A machine that moved has several.
    pub lines: u64,
    pub total: i64,
    pub mono: i64,
    pub color: i64,
    /// Absent for bills without prices.
    pub amount: Option<Money>,
    pub currency: Option<String>,
    /// The pages that have no price, and so are not in the amount.
    pub unpriced_pages: i64,
    /// All its lines are final.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// When the figures were computed, if they may lack later readings.
    #[schema(format = DateTime)]
    pub as_of: Option<String>,
}

impl MonthTotal {
    fn of_line(month: &str, line: UsageLine, price: Option<&LinePrice>) -> Self {
        let [total, mono, color] = billed_pages(&line);

        MonthTotal {
            month: month.to_owned(),
            from: line.from,
            to: line.to,
            lines: 1,
            total,
            mono,
            color,
            amount: price.map(|price| price.amount),
            currency: price.map(|price| price.currency.clone()),
            unpriced_pages: price.map_or(0, LinePrice::unpriced_pages),
            is_final: line.is_final,
            as_of: None,
        }
    }

    /// Adds this to the total of its month and currency. `totals` stay ordered by those two.
    fn add_to(self, totals: &mut Vec<MonthTotal>) {
        let found =
            totals.binary_search_by(|sum| (&sum.month, &sum.currency).cmp(&(&self.month, &self.currency)));
        let sum = match found {
            Ok(n) => &mut totals[n],
            Err(n) => return totals.insert(n, self),
        };

        if self.from < sum.from {
            sum.from = self.from;
        }
        if self.to > sum.to {
            sum.to = self.to;
        }
        sum.lines += self.lines;
        sum.total = sum.total.saturating_add(self.total);
        sum.mono = sum.mono.saturating_add(self.mono);
        sum.color = sum.color.saturating_add(self.color);
        sum.amount = sum.amount.map(|amount| amount.plus(self.amount.unwrap_or_default()));
        sum.unpriced_pages = sum.unpriced_pages.saturating_add(self.unpriced_pages);
        sum.is_final &= self.is_final;
        sum.as_of = sum.as_of.take().into_iter().chain(self.as_of).min();
    }
}

fn sum_up(parts: impl IntoIterator<Item = MonthTotal>) -> Vec<MonthTotal> {
    let mut totals = Vec::new();
    for part in parts {
        part.add_to(&mut totals);
    }
    totals
}

/// A customer and a month, as in `2026-12`.
type MonthKey = (CustomerKey, String);

/// The periods of one customer that end in one month.
#[derive(Default)]
struct MonthPeriods(Vec<SitePeriod>);

impl MonthPeriods {
    /// A digest of all that the totals depend on, except for further readings.
    fn stamp(&self) -> String {
        let mut hasher = DefaultHasher::new();
        for SitePeriod { site, period, meters, is_final, is_late, has_plans, .. } in &self.0 {
            (site.key, site.revision, period.from.0, period.to.0, is_final, is_late).hash(&mut hasher);
            if !is_final {
                (env!("CARGO_PKG_VERSION"), meters.stored(), has_plans).hash(&mut hasher);
            }
        }
        format!("{:x}", hasher.finish())
    }

    /// Rises with further readings in its open periods.
    fn intake_revision(&self) -> i64 {
        self.0.iter().filter(|open| !open.is_final).map(|open| open.site.intake_revision).sum()
    }

    fn is_final(&self) -> bool {
        self.0.iter().all(|site_period| site_period.is_final)
    }
}

/// What a row of `month_totals` holds.
#[derive(Default)]
pub(crate) struct CustomerMonth {
    stamp: String,
    intake_revision: i64,
    pub(crate) computed_at: Millis,
    /// The machines without an equipment ID at that time. The stamp does not cover them.
    pub(crate) missing_ids: u64,
    /// One for each currency.
    pub(crate) totals: Vec<MonthTotal>,
}

impl CustomerMonth {
    fn lines(&self) -> u64 {
        self.totals.iter().map(|total| total.lines).sum()
    }

    /// Records that the totals have all readings.
    fn current(mut self) -> Self {
        for total in &mut self.totals {
            total.as_of = None;
        }
        self
    }
}

#[derive(sqlx::FromRow)]
struct MonthRow {
    customer: CustomerKey,
    month: String,
    stamp: String,
    intake_revision: i64,
    computed_ms: i64,
    missing_ids: i64,
    totals: String,
}

/// The first of the [`SHOWN_MONTHS`].
fn first_shown_month(store: &AdminStore, now: Millis) -> Month {
    Month::last_complete(&store.zone(), now).add_months(2 - SHOWN_MONTHS)
}

/// A report of the managed lines, without periods, and the billing periods of the shown months that have begun.
async fn shown_periods(
    store: &AdminStore,
    customer: Option<&str>,
    now: Millis,
) -> Result<(UsageReport, BTreeMap<MonthKey, MonthPeriods>), ActionError> {
    let first = first_shown_month(store, now);
    // A day earlier, because a customer may have another time zone.
    let since = Millis(first.period(&store.zone()).from.0.saturating_sub(DAY_MS));
    let query = UsageQuery {
        customer: customer.map(str::to_owned),
        managed: ManagedFilter::Yes,
        ..UsageQuery::new(UsagePeriod::Since(since))
    };
    let mut report = Box::pin(usage_report(store, &query, now)).await?;

    let mut months = BTreeMap::<MonthKey, MonthPeriods>::new();
    for site_period in std::mem::take(&mut report.sites) {
        let month = site_period.month();
        if month >= first {
            months.entry((site_period.customer_key, month.short())).or_default().0.push(site_period);
        }
    }
    Ok((report, months))
}

/// The stored rows of one customer, or else of all that the caller sees, and perhaps of only one month. Rows that cannot
/// be decoded are left out.
async fn load(
    store: &AdminStore,
    customer: Option<CustomerKey>,
    month: Option<Month>,
) -> Result<BTreeMap<MonthKey, CustomerMonth>, sqlx::Error> {
    let mut conditions = SqlConditions::new(store.kind);
    conditions.and_if("customer = ?", customer);
    conditions.and_if("month = ?", month.map(Month::short).as_deref());
    if customer.is_none() {
        conditions.and("customer IN (SELECT key FROM customers)");
    }
    let sql = store.scoped(format!("SELECT * FROM month_totals WHERE {}", conditions.sql()));
    let rows: Vec<MonthRow> = conditions.query(sql).fetch_all(&mut *store.reader().await?).await?;

    let mut stored = BTreeMap::new();
    for row in rows {
        let Ok(totals) = serde_json::from_str(&row.totals) else { continue };
        let decoded = CustomerMonth {
            stamp: row.stamp,
            intake_revision: row.intake_revision,
            computed_at: Millis(uint(row.computed_ms)),
            missing_ids: uint(row.missing_ids),
            totals,
        };
        stored.insert((row.customer, row.month), decoded);
    }
    Ok(stored)
}

/// Computes some months from their lines, as they are stored.
async fn compute(
    report: &UsageReport,
    months: &[(MonthKey, MonthPeriods)],
    now: Millis,
) -> Result<BTreeMap<MonthKey, CustomerMonth>, AdminStoreError> {
    let mut computed = BTreeMap::new();

    for chunk in months.chunks(MONTHS_PER_BOOK) {
        let all_periods: Vec<SitePeriod> = chunk.iter().flat_map(|month| month.1.0.clone()).collect();
        let book = PriceBook::load(&report.with_periods(all_periods)).await?;

        for (key, periods) in chunk {
            let mut totals: Vec<MonthTotal> = Vec::new();
            let mut without_id = BTreeSet::new();
            let add = |line: UsageLine| {
                if line.equipment_id.is_none() {
                    without_id.insert(line.serial.as_ref().unwrap_or(&line.id).clone());
                }
                let price = book.find(&line);
                MonthTotal::of_line(&key.1, line, price).add_to(&mut totals);
                Ok::<(), AdminStoreError>(())
            };
            report.with_periods(periods.0.clone()).each(add).await?;

            for total in &mut totals {
                total.as_of = (!periods.is_final()).then(|| now.rfc3339());
            }
            let row = CustomerMonth {
                stamp: periods.stamp(),
                intake_revision: periods.intake_revision(),
                computed_at: now,
                missing_ids: without_id.len() as u64,
                totals,
            };
            computed.insert(key.clone(), row);
        }
    }
    Ok(computed)
}

/// Takes each month from `stored` if it is valid there, and computes the others.
async fn stored_or_computed(
    report: &UsageReport,
    months: BTreeMap<MonthKey, MonthPeriods>,
    mut stored: BTreeMap<MonthKey, CustomerMonth>,
    now: Millis,
) -> Result<BTreeMap<MonthKey, CustomerMonth>, AdminStoreError> {
    let mut found = BTreeMap::new();
    let mut missing = Vec::new();
    let mut outdated = Vec::new();
    for (key, periods) in months {
        match stored.remove(&key).filter(|row| row.stamp == periods.stamp()) {
            None => missing.push((key, periods)),
            Some(row) if row.intake_revision == periods.intake_revision() => {
                found.insert(key, row.current());
            }
            Some(row) => outdated.push((row, key, periods)),
        }
    }

    let outdated_lines: u64 = outdated.iter().map(|month| month.0.lines()).sum();
    for (row, key, periods) in outdated {
        if outdated_lines <= MAX_COMPUTED_LINES {
            missing.push((key, periods));
        } else {
            found.insert(key, row);
        }
    }

    for (key, row) in Box::pin(compute(report, &missing, now)).await? {
        found.insert(key, row.current());
    }
    Ok(found)
}

/// The totals of one customer, or of all in scope, ordered by month and currency. A period that is still running may end
/// in a later month than the current one.
pub async fn month_totals(
    store: &AdminStore,
    customer: Option<&str>,
    now: Millis,
) -> Result<Vec<MonthTotal>, ActionError> {
    let (report, months) = shown_periods(store, customer, now).await?;
    let Some(first) = months.keys().next().map(|key| key.0) else { return Ok(Vec::new()) };

    let stored = load(&report.store, customer.map(|_| first), None).await?;
    let rows = stored_or_computed(&report, months, stored, now).await?;
    Ok(sum_up(rows.into_values().flat_map(|row| row.totals)))
}

/// The totals of each customer that has lines in a report, by its name. The report selects the managed lines of `month`.
pub(crate) async fn totals_by_customer(
    report: &UsageReport,
    month: Month,
    now: Millis,
) -> Result<BTreeMap<String, CustomerMonth>, AdminStoreError> {
    let mut names = BTreeMap::new();
    let mut months = BTreeMap::<MonthKey, MonthPeriods>::new();
    for site_period in &report.sites {
        names.insert(site_period.customer_key, site_period.customer.clone().unwrap_or_default());
        months.entry((site_period.customer_key, month.short())).or_default().0.push(site_period.clone());
    }

    let stored = load(&report.store, None, Some(month)).await?;
    let mut by_name = BTreeMap::new();
    for (key, row) in stored_or_computed(report, months, stored, now).await? {
        if let Some(name) = names.remove(&key.0).filter(|_| !row.totals.is_empty()) {
            by_name.insert(name, row);
        }
    }
    Ok(by_name)
}

/// Like [`month_totals`] for all customers in scope, as the billing task last stored them. It reads no bill.
pub async fn stored_month_totals(store: &AdminStore) -> Result<Vec<MonthTotal>, AdminStoreError> {
    let stored = load(store, store.is_unrestricted().then_some(CustomerKey::NONE), None).await?;

    Ok(sum_up(stored.into_values().flat_map(|row| row.totals)))
}

/// The months that have no valid row, and the oldest of the rows that may change without an edit. Those are the open ones,
/// and those from `recent` on that lack equipment IDs.
fn months_to_store(
    months: BTreeMap<MonthKey, MonthPeriods>,
    stored: &BTreeMap<MonthKey, CustomerMonth>,
    recent: &str,
    now: Millis,
) -> Vec<(MonthKey, MonthPeriods)> {
    let mut due = Vec::new();
    let mut aged = Vec::new();
    for (key, periods) in months {
        let Some(row) = stored.get(&key).filter(|row| row.stamp == periods.stamp()) else {
            due.push((key, periods));
            continue;
        };

        let may_change = !periods.is_final() || (row.missing_ids > 0 && key.1.as_str() >= recent);
        if may_change && now.0.abs_diff(row.computed_at.0) >= REFRESH_MS {
            aged.push((row, (key, periods)));
        }
    }

    aged.sort_by_key(|month| month.0.computed_at);
    let mut lines = 0;
    for (row, month) in aged {
        if lines < MAX_REFRESHED_LINES {
            lines += row.lines();
            due.push(month);
        }
    }
    due
}

/// Brings `month_totals` up to date. `store` sees all customers.
pub(crate) async fn store_month_totals(store: &AdminStore, now: Millis) -> Result<(), ActionError> {
    let (report, months) = shown_periods(store, None, now).await?;
    let mut stored = load(&report.store, None, None).await?;

    let gone: Vec<MonthKey> = stored.keys().filter(|key| !months.contains_key(*key)).cloned().collect();
    let recent = Month::last_complete(&store.zone(), now).short();
    let due = months_to_store(months, &stored, &recent, now);
    if due.is_empty() && gone.is_empty() {
        return Ok(());
    }

    let mut rows = Box::pin(compute(&report, &due, now)).await?;
    drop(report);

    stored.retain(|key, _| !rows.contains_key(key) && gone.binary_search(key).is_err());
    let totals = sum_up(stored.values().chain(rows.values()).flat_map(|row| row.totals.clone()));
    let all = CustomerMonth { computed_at: now, totals, ..CustomerMonth::default() };
    rows.insert((CustomerKey::NONE, String::new()), all);

    Ok(write(store, Vec::from_iter(rows), &gone).await?)
}

/// Writes all rows in one transaction, so that no reader sums up a part of them. The row of all customers is the first,
/// and its lock orders two servers.
async fn write(
    store: &AdminStore,
    rows: Vec<(MonthKey, CustomerMonth)>,
    gone: &[MonthKey],
) -> Result<(), AdminStoreError> {
    let into = "month_totals (customer, month, stamp, intake_revision, computed_ms, missing_ids, totals)";
    let on_conflict = "ON CONFLICT (customer, month) DO UPDATE SET stamp = excluded.stamp,
        intake_revision = excluded.intake_revision, computed_ms = excluded.computed_ms,
        missing_ids = excluded.missing_ids, totals = excluded.totals";

    let mut tx = store.begin().await?;
    insert_all(&mut tx, into, on_conflict, &rows, |insert, (key, row)| {
        let insert = insert.bind(key.0).bind(key.1.clone()).bind(row.stamp.clone()).bind(row.intake_revision);
        let insert = insert.bind(row.computed_at.0.cast_signed()).bind(row.missing_ids.cast_signed());
        insert.bind(serde_json::json!(row.totals).to_string())
    })
    .await?;
    for (customer, month) in gone {
        let delete = sqlx::query("DELETE FROM month_totals WHERE customer = $1 AND month = $2");
        delete.bind(*customer).bind(month.clone()).execute(&mut *tx).await?;
    }
    tx.commit().await?;
    Ok(())
}
