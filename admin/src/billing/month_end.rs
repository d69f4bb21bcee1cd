//! The month end: for each customer its pages and amount, what is left to settle, and whether its bill was sent or is done.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::calendar::SitePeriod;
use crate::billing::checks::{CheckLine, billing_checks};
use crate::billing::effect::BilledPages;
use crate::billing::money::Money;
use crate::billing::overview::months::{CustomerMonth, totals_by_customer};
use crate::billing::prices::book::{AmountGroup, AmountSum, PriceBook};
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::{SiteUsage, UsageLine};
use crate::database::{AdminStoreError, fold_case};
use crate::list::{ListFilter, ManagedFilter};
use crate::model::period::Month;
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// A bill's delivery state. With several destinations, it is the worst of their states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BillState {
    /// It is final, and no delivery of it is on record.
    #[default]
    Final,
    /// All destinations have it.
    Sent,
    /// It is queued.
    Sending,
    /// It is not final.
    Open,
    /// The last attempt to deliver it failed.
    Failed,
    /// It is final, no delivery of it is on record, and a user has marked it as done.
    Done,
}

/// Whether the checks cover a bill. With several sites, it is the last of their stages in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckStage {
    /// The bill is final, or its site is revoked.
    #[default]
    Closed,
    /// An earlier period must become final first.
    Waiting,
    Running,
}

impl CheckStage {
    fn of(site_period: &SitePeriod) -> Self {
        if site_period.is_final || site_period.site.revoked_at_ms.is_some() {
            CheckStage::Closed
        } else if site_period.site.open_period().is_some_and(|open| open.period.to < site_period.period.to) {
            CheckStage::Waiting
        } else {
            CheckStage::Running
        }
    }
}

/// One customer's month.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct MonthEndLine {
    pub customer: String,
    /// The days of its periods that end in the month.
    pub days: String,
    #[serde(flatten)]
    pub pages: BilledPages,
    /// The total of the period before.
    pub previous_total: Option<i64>,
    pub open_checks: u64,
    pub overdue_sites: u64,
    pub missing_equipment_ids: u64,
    pub bill: BillState,
    /// The bill is open beyond its day, until its findings are settled.
    pub on_hold: bool,
    /// Absent without prices, and if its bills have several currencies.
    pub amount: Option<Money>,
    pub currency: Option<String>,
    /// Pages that the amount lacks, because they have no price.
    pub unpriced_pages: Option<i64>,
    /// One for each currency.
    #[serde(skip)]
    pub amounts: Vec<AmountSum>,
    #[serde(skip)]
    pub check_stage: CheckStage,
    #[serde(skip)]
    pub accepted_checks: u64,
    /// The mail of its statement to the customer's contact has failed.
    #[serde(skip)]
    pub has_failed_statement: bool,
}

/// The final bills to mark as done.
#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DoneMark {
    /// Such as `2026-12`.
    pub month: String,
    /// Without one, all customers whose bills of the month are final.
    pub customer: Option<String>,
    /// Takes the mark back.
    #[serde(default)]
    pub undo: bool,
}

/// A bill whose last delivery attempt failed.
#[derive(Clone, Debug, Serialize, ToSchema, sqlx::FromRow)]
pub struct UndeliveredBill {
    pub customer: String,
    /// The name of its period.
    pub month: String,
}

const BILL_DELIVERIES_SQL: &str = "FROM deliveries d JOIN customers c ON c.key = d.customer
     JOIN bill_periods p ON p.until_ms = d.at_ms AND (p.customer = d.customer OR p.site = d.site) WHERE d.kind = 'bill'";
const STATEMENT_MAILS_SQL: &str = "FROM statement_mails m JOIN customers c ON c.key = m.customer";
const DELETE_FAILED_MAIL_SQL: &str =
    "DELETE FROM statement_mails WHERE month = $1 AND customer = $2 AND last_error IS NOT NULL";

/// The bills in scope that could not be delivered, the oldest first.
pub(crate) async fn undelivered_bills(store: &AdminStore) -> Result<Vec<UndeliveredBill>, sqlx::Error> {
    let sql = format!(
        "SELECT DISTINCT c.name AS customer, p.month {BILL_DELIVERIES_SQL} AND d.state <> 'sent' AND d.last_error IS NOT NULL
         UNION SELECT c.name, m.month {STATEMENT_MAILS_SQL} WHERE m.last_error IS NOT NULL ORDER BY 2, 1"
    );
    sqlx::query_as(store.scoped(sql)).fetch_all(&store.read).await
}

/// The sum of one customer's lines.
#[derive(Clone, Copy, Default)]
struct CustomerSum {
    pages: BilledPages,
    missing_equipment_ids: u64,
}

impl CustomerSum {
    fn of_stored(stored: &CustomerMonth) -> Self {
        let mut pages = BilledPages::default();
        for total in &stored.totals {
            pages.total = pages.total.saturating_add(total.total);
            pages.mono = pages.mono.saturating_add(total.mono);
            pages.color = pages.color.saturating_add(total.color);
        }
        CustomerSum { pages, missing_equipment_ids: stored.missing_ids }
    }
}

/// The findings of one customer's month.
#[derive(Clone, Copy, Debug, Default)]
struct FindingCounts {
    open: u64,
    accepted: u64,
    on_hold: bool,
}

/// The numbers of findings, by month and customer.
#[derive(Debug, Default)]
pub struct FindingsByBill(BTreeMap<(String, String), FindingCounts>);

impl FindingsByBill {
    pub(crate) fn of(checks: &[CheckLine]) -> Self {
        let mut bills = FindingsByBill::default();
        for check in checks {
            let counts = bills.0.entry((check.month.clone(), check.customer.clone())).or_default();
            counts.open += u64::from(check.accepted_by.is_none());
            counts.accepted += u64::from(check.accepted_by.is_some());
            counts.on_hold |= check.on_hold;
        }
        bills
    }
}

/// Where the pages of a customer come from.
#[derive(Clone, Copy)]
enum SumSource {
    Lines,
    StoredTotals,
}

type LinesByCustomer = BTreeMap<String, MonthEndLine>;

async fn sum_by_customer(report: &UsageReport) -> Result<BTreeMap<String, CustomerSum>, AdminStoreError> {
    let mut sums = BTreeMap::<String, (SiteUsage, BTreeSet<String>)>::new();
    let add_line = |line: UsageLine| {
        let (sum, without_id) = sums.entry(line.customer.clone().unwrap_or_default()).or_default();
        sum.add(&line);
        if line.equipment_id.is_none() {
            without_id.insert(line.serial.unwrap_or(line.id));
        }
        Ok::<(), AdminStoreError>(())
    };
    report.each(add_line).await?;

    let sums = sums.into_iter().map(|(customer, (sum, without_id))| {
        let mut pages = BilledPages::default();
        pages.add(&sum);
        (customer, CustomerSum { pages, missing_equipment_ids: without_id.len() as u64 })
    });
    Ok(sums.collect())
}

/// The customers with a period that ends in a month, by name.
///
/// # Errors
/// [`ActionError`] for an unknown customer, and for a month that has not begun.
pub async fn month_end(
    store: &AdminStore,
    month: Month,
    filter: &ListFilter,
    now: Millis,
) -> Result<Vec<MonthEndLine>, ActionError> {
    let report = usage_report(store, &month_query(month, filter), now).await?;
    let store = &report.store;

    let sums = sum_by_customer(&report).await?;
    let mut lines = customer_lines(&report, &sums);
    add_previous_totals(store, &mut lines, month, filter, SumSource::Lines, now).await?;

    let amounts = PriceBook::load(&report).await?.sums(&report, AmountGroup::Customer).await?;
    add_amounts(&mut lines, &amounts);

    let mut checks = Vec::new();
    if !report.is_final() {
        checks = billing_checks(store, filter.site.clone(), filter.customer.clone(), now).await?;
    }
    add_states(&report, lines, month, &FindingsByBill::of(&checks), now).await
}

/// Like [`month_end`] without a filter, for the page of a large fleet. It uses the stored totals, and `findings` that were
/// counted before. It also returns the time of the oldest figure that may have changed since.
pub async fn stored_month_end(
    store: &AdminStore,
    month: Month,
    findings: &FindingsByBill,
    now: Millis,
) -> Result<(Vec<MonthEndLine>, Option<Millis>), ActionError> {
    let filter = ListFilter::default();
    let report = usage_report(store, &month_query(month, &filter), now).await?;

    let mut sums = BTreeMap::new();
    let mut amounts = Vec::new();
    let mut as_of: Option<Millis> = None;
    for (customer, stored) in totals_by_customer(&report, month, now).await? {
        if stored.missing_ids > 0 || stored.totals.iter().any(|total| total.as_of.is_some()) {
            as_of = as_of.into_iter().chain([stored.computed_at]).min();
        }
        sums.insert(customer.clone(), CustomerSum::of_stored(&stored));

        for total in stored.totals {
            let Some((currency, amount)) = total.currency.zip(total.amount) else { continue };
            let customer = customer.clone();
            let unpriced_pages = total.unpriced_pages;
            amounts.push(AmountSum { customer, currency, amount, unpriced_pages, ..AmountSum::default() });
        }
    }

    let mut lines = customer_lines(&report, &sums);
    add_previous_totals(&report.store, &mut lines, month, &filter, SumSource::StoredTotals, now).await?;
    add_amounts(&mut lines, &amounts);
    Ok((add_states(&report, lines, month, findings, now).await?, as_of))
}

/// Completes the lines with their findings, overdue sites, deliveries and marks, and orders them by name.
async fn add_states(
    report: &UsageReport,
    mut lines: LinesByCustomer,
    month: Month,
    findings: &FindingsByBill,
    now: Millis,
) -> Result<Vec<MonthEndLine>, ActionError> {
    let store = &report.store;

    for (customer, line) in &mut lines {
        // A bill may have become final since its findings were counted.
        if let Some(counts) = findings.0.get(&(month.short(), customer.clone()))
            && line.bill == BillState::Open
        {
            line.open_checks = counts.open;
            line.accepted_checks = counts.accepted;
            line.on_hold = counts.on_hold;
        }
    }
    for site in store.current_sites(now).await? {
        lines.entry(site.customer).and_modify(|line| line.overdue_sites += u64::from(site.overdue));
    }

    add_delivery_states(store, &mut lines, month).await?;
    for customer in done_customers(store, report, month).await? {
        if let Some(line) = lines.get_mut(&customer).filter(|line| line.bill == BillState::Final) {
            line.bill = BillState::Done;
        }
    }

    let mut lines: Vec<_> =
        lines.into_iter().map(|(customer, line)| MonthEndLine { customer, ..line }).collect();
    lines.sort_by_cached_key(|line| fold_case(&line.customer));
    Ok(lines)
}

/// Selects a month's lines. Unless the filter says otherwise, those are the managed ones.
fn month_query(month: Month, filter: &ListFilter) -> UsageQuery {
    let managed = filter.managed.unwrap_or(ManagedFilter::Yes);

    UsageQuery { managed, ..UsageQuery::of(UsagePeriod::Month(month), filter) }
}

/// A line for each customer of a report, with its days, its pages, and whether its bill is final.
fn customer_lines(report: &UsageReport, sums: &BTreeMap<String, CustomerSum>) -> LinesByCustomer {
    let mut lines = LinesByCustomer::new();
    for site_period in report.billed_sites() {
        let Some(customer) = &site_period.customer else { continue };
        let sum = sums.get(customer).copied().unwrap_or_default();
        let days = site_period.period.days(&site_period.zone);

        let line = lines.entry(customer.clone()).or_default();
        line.pages = sum.pages;
        line.missing_equipment_ids = sum.missing_equipment_ids;
        line.days =
            if line.days.is_empty() || line.days == days { days } else { "Several periods".to_owned() };
        line.bill = line.bill.max(if site_period.is_final { BillState::Final } else { BillState::Open });
        line.check_stage = line.check_stage.max(CheckStage::of(site_period));
    }
    lines
}

/// Gives each line the total of its customer's latest period before `month`.
async fn add_previous_totals(
    store: &AdminStore,
    lines: &mut LinesByCustomer,
    month: Month,
    filter: &ListFilter,
    source: SumSource,
    now: Millis,
) -> Result<(), AdminStoreError> {
    // The period before a quarter ends three months earlier.
    for months_back in 1..=3_i32 {
        if lines.values().all(|line| line.previous_total.is_some()) {
            break;
        }

        let earlier_month = month.add_months(-months_back);
        let query = month_query(earlier_month, filter);
        let mut earlier = match usage_report(store, &query, now).await {
            Ok(report) => report,
            Err(ActionError::Store(error)) => return Err(error),
            Err(_) => continue,
        };
        earlier.sites.retain(|site_period| {
            let line = site_period.customer.as_ref().and_then(|customer| lines.get(customer));
            line.is_some_and(|line| line.previous_total.is_none())
        });

        let sums: BTreeMap<String, CustomerSum> = match source {
            SumSource::Lines => sum_by_customer(&earlier).await?,
            SumSource::StoredTotals => {
                let stored = totals_by_customer(&earlier, earlier_month, now).await?;
                stored.into_iter().map(|(customer, row)| (customer, CustomerSum::of_stored(&row))).collect()
            }
        };
        for (customer, sum) in sums {
            lines.entry(customer).and_modify(|line| line.previous_total = Some(sum.pages.total));
        }
    }
    Ok(())
}

/// Raises each line's state to the worst state among its bill's deliveries and the mail of its statement.
async fn add_delivery_states(
    store: &AdminStore,
    lines: &mut LinesByCustomer,
    month: Month,
) -> Result<(), sqlx::Error> {
    let deliveries = store.scoped(format!(
        "SELECT c.name, d.state, d.last_error, CAST(0 AS BIGINT) {BILL_DELIVERIES_SQL} AND p.month = $1
         UNION SELECT c.name, m.state, m.last_error, 1 {STATEMENT_MAILS_SQL} WHERE m.month = $1 AND NOT EXISTS
             (SELECT 1 FROM bill_periods p WHERE p.customer = m.customer AND p.month = m.month AND p.until_ms > m.until_ms)"
    ));
    let deliveries: Vec<(String, String, Option<String>, i64)> =
        sqlx::query_as(deliveries).bind(month.short()).fetch_all(&mut *store.reader().await?).await?;

    for (customer, state, error, is_statement) in deliveries {
        let state = match (state.as_str(), error) {
            ("sent", _) => BillState::Sent,
            ("pending", None) => BillState::Sending,
            _ => BillState::Failed,
        };
        if let Some(line) = lines.get_mut(&customer) {
            line.bill = line.bill.max(state);
            line.has_failed_statement |= is_statement == 1 && state == BillState::Failed;
        }
    }
    Ok(())
}

/// Gives each line its amounts. A customer with several currencies gets no single `amount`.
fn add_amounts(lines: &mut LinesByCustomer, amounts: &[AmountSum]) {
    for of_customer in amounts.chunk_by(|one, next| one.customer == next.customer) {
        let Some(line) = lines.get_mut(&of_customer[0].customer) else { continue };
        line.amounts = of_customer.to_vec();

        if let [sum] = of_customer {
            line.amount = Some(sum.amount);
            line.currency = Some(sum.currency.clone());
            line.unpriced_pages = Some(sum.unpriced_pages).filter(|pages| *pages != 0);
        }
    }
}

/// The billed periods of a report, by customer.
fn periods_by_customer(report: &UsageReport) -> BTreeMap<String, Vec<&SitePeriod>> {
    let mut periods = BTreeMap::<String, Vec<&SitePeriod>>::new();
    for site_period in report.billed_sites() {
        periods.entry(site_period.customer.clone().unwrap_or_default()).or_default().push(site_period);
    }
    periods
}

/// The customers whose periods are all marked as done. So a further bill in the month, such as a late one, must be
/// marked again.
async fn done_customers(
    store: &AdminStore,
    report: &UsageReport,
    month: Month,
) -> Result<Vec<String>, sqlx::Error> {
    let marks = sqlx::query_as("SELECT customer, site, until_ms FROM done_bills WHERE month = $1");
    let marks: Vec<(CustomerKey, SiteKey, i64)> =
        marks.bind(month.short()).fetch_all(&mut *store.reader().await?).await?;
    let marks = BTreeSet::from_iter(marks);

    let mut periods = periods_by_customer(report);
    periods.retain(|_, all| {
        all.iter().all(|site_period| {
            marks.contains(&(
                site_period.customer_key,
                site_period.site.key,
                site_period.period.to.0.cast_signed(),
            ))
        })
    });
    Ok(periods.into_keys().collect())
}

/// Marks the final bills of a month as done, or undoes that. The mark for one customer also gives up a failed mail of its
/// statement.
pub async fn mark_done(store: &AdminStore, mark: &DoneMark, now: Millis) -> Result<(), ActionError> {
    let month: Month = mark.month.parse().map_err(ActionError::invalid)?;
    let query = UsageQuery { customer: mark.customer.clone(), ..UsageQuery::new(UsagePeriod::Month(month)) };
    let report = usage_report(store, &query, now).await?;

    let mut periods = periods_by_customer(&report);
    periods.retain(|_, all| all.iter().all(|site_period| site_period.is_final));
    if periods.is_empty() && !mark.undo {
        let why = format!("only a final bill can be marked as done: wait until {} is final", month.long());
        return Err(ActionError::conflict(why));
    }

    let (action, sql) = if mark.undo {
        (
            "billing.reopen",
            "DELETE FROM done_bills WHERE month = $1 AND customer = $2 AND site = $3 AND until_ms = $4",
        )
    } else {
        (
            "billing.done",
            "INSERT INTO done_bills (month, customer, site, until_ms) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING",
        )
    };

    let mut tx = store.begin().await?;
    for (customer, all) in periods {
        let concerns = &CustomerScope::one(all[0].customer_key);
        let mut changed = 0;
        if mark.customer.is_some() && !mark.undo {
            let delete = sqlx::query(DELETE_FAILED_MAIL_SQL).bind(month.short()).bind(all[0].customer_key);
            changed += delete.execute(&mut *tx).await?.rows_affected();
        }

        for site_period in all {
            let write = sqlx::query(sql)
                .bind(month.short())
                .bind(site_period.customer_key)
                .bind(site_period.site.key);
            changed +=
                write.bind(site_period.period.to.0.cast_signed()).execute(&mut *tx).await?.rows_affected();
        }

        if changed > 0 {
            let detail = &month.long();
            store.audit_in(&mut tx, AuditEvent { action, target: &customer, detail, concerns }).await?;
        }
    }
    Ok(tx.commit().await?)
}
