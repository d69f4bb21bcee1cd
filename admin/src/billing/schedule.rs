//! Billing schedules: the day on which a customer's periods begin, and their length.
//!
//! A period is named by the month of its last day. Each site stores where its last final period ended, and its next
//! period runs from there to a billing day of its present customer.
//!
//! Invariant: a site's periods have no gaps and no overlaps, and at most one of them ends in each month, whatever
//! changes of schedule or customer happen.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::{Any, AnyConnection, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, uint};
use crate::model::ActionError;
use crate::model::period::{self, Month, Period};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// The length of a billing period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum PeriodLength {
    /// One month.
    Monthly,
    /// Three months.
    Quarterly,
}

/// A change of a customer's schedule. What is absent stays as it is.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct ScheduleChange {
    /// The day of the month on which a period begins, 1 to 31; the last day in a shorter month
    #[arg(long)]
    pub day: Option<u32>,
    /// The length of a period
    #[arg(long, value_enum)]
    pub period: Option<PeriodLength>,
    /// A month in which a quarter begins, 1 to 12
    #[arg(long, value_name = "MONTH")]
    pub first_month: Option<u32>,
}

/// A customer's schedule and its first period that is not final.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ScheduleLine {
    /// The customer's name.
    pub customer: String,
    /// The day of the month on which a period begins.
    pub day: i64,
    /// The length of a period.
    pub period: PeriodLength,
    /// The first month of a year in which a period begins.
    pub first_month: i64,
    /// The name of the open period: the month of its last day.
    pub month: String,
    /// Its beginning.
    #[schema(format = DateTime)]
    pub from: String,
    /// Its end.
    #[schema(format = DateTime)]
    pub to: String,
    /// When it becomes final.
    #[schema(format = DateTime)]
    pub final_at: String,
    /// The open period.
    #[serde(skip)]
    pub open: Period,
}

/// A row of `customers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, sqlx::FromRow)]
pub(crate) struct BillingSchedule {
    billing_day: i64,
    billing_months: i64,
    billing_first_month: i64,
}

impl BillingSchedule {
    /// The billing day in a month.
    fn day_in(self, month: Month) -> Date {
        month.day_or_last(i8::try_from(self.billing_day).unwrap_or(1))
    }

    /// The regular period whose last day lies in `month`. Two of three months have no quarter.
    fn period_in(self, month: Month, zone: &TimeZone) -> Option<Period> {
        let next = month.add_months(i32::from(self.billing_day == 1));
        let months = i32::try_from(self.billing_months).unwrap_or(1).max(1);
        let is_due = (i64::from(next.number()) - self.billing_first_month) % i64::from(months) == 0;
        let [from, to] = [next.add_months(-months), next].map(|at| period::midnight(self.day_in(at), zone));
        is_due.then_some(Period { from, to })
    }

    /// The first regular period from `month` on that is not final by `now`.
    fn first_not_final(self, month: Option<Month>, now: Millis, zone: &TimeZone) -> Period {
        let earliest = Month::last_complete(zone, now);
        let first = month.map_or(earliest, |month| month.max(earliest));
        let mut periods = (0..6).filter_map(|later| self.period_in(first.add_months(later), zone));
        periods.find(|period| now < period.final_at(zone)).unwrap_or_else(|| first.period(zone))
    }

    fn changed(self, change: &ScheduleChange) -> Result<Self, ActionError> {
        let within = |value: Option<u32>, most: u32, what: &str| match value {
            Some(value) if !(1..=most).contains(&value) => {
                Err(ActionError::Invalid(format!("{what} is a number from 1 to {most}, not {value}")))
            }
            value => Ok(value.map(i64::from)),
        };
        let billing_day = within(change.day, 31, "the billing day")?.unwrap_or(self.billing_day);
        let first = within(change.first_month, 12, "the first month")?.unwrap_or(self.billing_first_month);
        let billing_months = match change.period {
            Some(PeriodLength::Monthly) => 1,
            Some(PeriodLength::Quarterly) => 3,
            None => self.billing_months,
        };
        Ok(BillingSchedule {
            billing_day,
            billing_months,
            billing_first_month: (first - 1) % billing_months + 1,
        })
    }

    fn describe(self) -> String {
        match self.billing_months {
            1 => format!("monthly on day {}", self.billing_day),
            _ => format!("quarterly on day {} from month {}", self.billing_day, self.billing_first_month),
        }
    }
}

/// The billing state of one registration of a site.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(crate) struct SiteBilling {
    pub(crate) key: i64,
    pub(crate) name: String,
    pub(crate) folded: String,
    pub(crate) customer_key: i64,
    pub(crate) customer: String,
    #[sqlx(flatten)]
    schedule: BillingSchedule,
    pub(crate) billed_from_ms: Option<i64>,
    pub(crate) ended_ms: Option<i64>,
    rescheduled_ms: i64,
    pub(crate) revoked_at_ms: Option<i64>,
    /// Later registrations of the same cluster and customer. The last one is billed.
    successors: i64,
    /// 0 if it has no typed meters.
    typed: i64,
}

impl SiteBilling {
    pub(crate) fn is_superseded(&self) -> bool {
        self.successors > 0
    }

    pub(crate) fn has_typed_meters(&self) -> bool {
        self.typed > 0
    }

    /// The first period that is not final. `None` before billing began, and for a superseded registration.
    pub(crate) fn open_period(&self, zone: &TimeZone) -> Option<Period> {
        let ended = Millis(uint(self.ended_ms.filter(|_| !self.is_superseded())?));
        let next = Month::of_period_end(ended, zone).add_months(1);
        let to = self.schedule.first_not_final(Some(next), Millis(uint(self.rescheduled_ms)), zone).to;
        Some(Period { from: period::nearest_midnight(ended, zone), to })
    }

    /// The period that ends in `month`, for a month that has no final one.
    pub(crate) fn period_in(&self, month: Month, zone: &TimeZone) -> Option<Period> {
        let regular = self.schedule.period_in(month, zone);
        let Some(open) = self.open_period(zone) else { return regular };
        let began = period::nearest_midnight(Millis(uint(self.billed_from_ms.unwrap_or(0))), zone);
        if month <= Month::of_period_end(began, zone) {
            return regular.map(|period| Period { to: period.to.min(began), ..period });
        }
        match month.cmp(&Month::of_period_end(open.to, zone)) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => Some(open),
            std::cmp::Ordering::Greater => regular,
        }
    }

    /// The time from which a device without a bill counts in a period that begins at `from_ms`.
    pub(crate) fn unbilled_since(&self, from_ms: i64) -> i64 {
        self.billed_from_ms
            .filter(|_| self.ended_ms == Some(from_ms))
            .map_or(from_ms, |began| began.min(from_ms))
    }
}

/// All registrations in scope by key, or those of one customer.
pub(crate) async fn site_billing(
    store: &AdminStore,
    connection: &mut AnyConnection,
    customer: Option<i64>,
) -> Result<Vec<SiteBilling>, sqlx::Error> {
    let sql = store.scoped(
        "SELECT s.key, s.name, s.folded, c.key AS customer_key, c.name AS customer, c.billing_day, c.billing_months,
                c.billing_first_month, s.billed_from_ms, s.ended_ms, s.rescheduled_ms, s.revoked_at_ms,
                (SELECT count(*) FROM sites l WHERE l.cluster_id = s.cluster_id AND +l.customer = s.customer
                     AND l.enrolled_at_ms > s.enrolled_at_ms) AS successors,
                coalesce((SELECT m.site FROM typed_meters m WHERE m.site = s.key LIMIT 1), 0) AS typed
         FROM sites s JOIN customers c ON c.key = s.customer WHERE $1 = 0 OR c.key = $1 ORDER BY s.key",
    );
    sqlx::query_as(sql).bind(customer.unwrap_or(0)).fetch_all(connection).await
}

/// The schedules of the customers in scope, by name.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn billing_schedules(
    store: &AdminStore,
    now: Millis,
) -> Result<Vec<ScheduleLine>, AdminStoreError> {
    let rows: Vec<(i64, String, i64, i64, i64)> = sqlx::query_as(store.scoped(
        "SELECT key, name, billing_day, billing_months, billing_first_month FROM customers ORDER BY folded",
    ))
    .fetch_all(&store.read)
    .await?;
    let sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let zone = &store.zone;
    let line = |(key, customer, billing_day, billing_months, billing_first_month)| {
        let schedule = BillingSchedule { billing_day, billing_months, billing_first_month };
        let own = sites.iter().filter(|site| site.customer_key == key);
        let open = own.filter_map(|site| site.open_period(zone)).min_by_key(|open| (open.to, open.from));
        let open = open.unwrap_or_else(|| schedule.first_not_final(None, now, zone));
        ScheduleLine {
            customer,
            day: billing_day,
            period: if billing_months == 1 { PeriodLength::Monthly } else { PeriodLength::Quarterly },
            first_month: billing_first_month,
            month: Month::of_period_end(open.to, zone).short(),
            from: open.from.rfc3339(),
            to: open.to.rfc3339(),
            final_at: open.final_at(zone).rfc3339(),
            open,
        }
    };
    Ok(rows.into_iter().map(line).collect())
}

/// The schedule of one customer in scope.
pub(crate) async fn billing_schedule(
    store: &AdminStore,
    name: &str,
    now: Millis,
) -> Result<ScheduleLine, ActionError> {
    let name = store.customer(name).await?.name;
    let found = billing_schedules(store, now).await?.into_iter().find(|line| line.customer == name);
    found.ok_or_else(|| ActionError::NotFound(format!("no customer named `{name}`")))
}

/// Changes a customer's schedule. Final periods stay; the open one gets a new end.
///
/// # Errors
/// [`ActionError`] for an unknown customer, and for a day or month that does not exist.
pub async fn set_billing_schedule(
    store: &AdminStore,
    customer: &str,
    change: &ScheduleChange,
    now: Millis,
) -> Result<ScheduleLine, ActionError> {
    let customer = store.customer(customer).await?;
    let mut tx = store.begin().await?;
    lock_customer_sites(&mut tx, customer.key).await?;
    let before = schedule_of(&mut tx, customer.key).await?;
    let after = before.changed(change)?;
    if after != before {
        let update = sqlx::query(
            "UPDATE customers SET billing_day = $1, billing_months = $2, billing_first_month = $3 WHERE key = $4",
        );
        let update = update.bind(after.billing_day).bind(after.billing_months);
        update.bind(after.billing_first_month).bind(customer.key).execute(&mut *tx).await?;
        let sites = sqlx::query("UPDATE sites SET rescheduled_ms = $1 WHERE customer = $2");
        sites.bind(int(now.0)?).bind(customer.key).execute(&mut *tx).await?;
        let detail = &format!("{}, was {}", after.describe(), before.describe());
        let (target, concerns) = (&customer.name, &CustomerScope::one(customer.key));
        store.audit_in(&mut tx, AuditEvent { action: "billing.schedule", target, detail, concerns }).await?;
    }
    tx.commit().await?;
    billing_schedule(store, &customer.name, now).await
}

/// Locks out finalisation, changes of schedule, and all writers for a customer's sites.
pub(super) async fn lock_customer_sites(
    tx: &mut Transaction<'_, Any>,
    customer: i64,
) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE history SET ended_ms = ended_ms").execute(&mut **tx).await?;
    let sites = sqlx::query("UPDATE sites SET reading_count = reading_count WHERE customer = $1");
    sites.bind(customer).execute(&mut **tx).await.map(drop)
}

async fn schedule_of(tx: &mut Transaction<'_, Any>, customer: i64) -> Result<BillingSchedule, sqlx::Error> {
    let sql = "SELECT billing_day, billing_months, billing_first_month FROM customers WHERE key = $1";
    sqlx::query_as(sql).bind(customer).fetch_one(&mut **tx).await
}

/// The new `rescheduled_ms` of a site that moves between two customers; `None` if they have the same schedule.
pub(crate) async fn rescheduled_by_move(
    tx: &mut Transaction<'_, Any>,
    (from, to): (i64, i64),
    now: Millis,
) -> Result<Option<i64>, AdminStoreError> {
    let differs = schedule_of(tx, from).await? != schedule_of(tx, to).await?;
    Ok(differs.then_some(int(now.0)?))
}

/// Begins the billing of a site with its customer's first period that is not final, unless it has begun.
pub(crate) async fn begin_billing(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    now: Millis,
    zone: &TimeZone,
) -> Result<(), sqlx::Error> {
    let (customer, billed_ms): (i64, Option<i64>) = sqlx::query_as(
        "SELECT s.customer, (SELECT max(p.until_ms) FROM bill_periods p WHERE p.customer = s.customer)
         FROM sites s WHERE s.key = $1",
    )
    .bind(site)
    .fetch_one(&mut **tx)
    .await?;
    let begins = schedule_of(tx, customer).await?.first_not_final(None, now, zone).from;
    let begins = i64::try_from(begins.0).unwrap_or(i64::MAX).max(billed_ms.unwrap_or(0));
    let begin = sqlx::query(
        "UPDATE sites SET billed_from_ms = $1, ended_ms = $1 WHERE key = $2 AND ended_ms IS NULL",
    );
    begin.bind(begins).bind(site).execute(&mut **tx).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(day: &str) -> Millis {
        format!("{day}T00:00:00Z").parse().unwrap()
    }

    fn days(period: Option<Period>) -> String {
        period.map(|period| period.days(&TimeZone::UTC)).unwrap_or_default()
    }

    fn schedule(billing_day: i64, billing_months: i64) -> BillingSchedule {
        BillingSchedule { billing_day, billing_months, billing_first_month: 1 }
    }

    #[test]
    fn a_period_is_named_by_the_month_of_its_last_day() {
        for (day, months, month, wanted) in [
            (1, 1, "2026-12", "1 to 31 December 2026"),
            (15, 1, "2027-01", "15 December 2026 to 14 January 2027"),
            (31, 1, "2027-02", "31 January to 27 February 2027"),
            (31, 1, "2027-03", "28 February to 30 March 2027"),
            (30, 1, "2028-03", "29 February to 29 March 2028"),
            (1, 3, "2026-12", "1 October to 31 December 2026"),
            (1, 3, "2026-11", ""),
            (10, 3, "2027-04", "10 January to 9 April 2027"),
        ] {
            assert_eq!(days(schedule(day, months).period_in(month.parse().unwrap(), &TimeZone::UTC)), wanted);
        }
    }

    #[test]
    fn the_open_period_ends_on_a_billing_day_that_was_not_final_at_the_change() {
        for (ended, changed, (day, months), wanted) in [
            ("2026-12-01", "2026-12-10", (15, 1), "1 to 14 December 2026"),
            ("2026-12-01", "2026-12-20", (10, 1), "1 December 2026 to 9 January 2027"),
            ("2026-11-01", "2026-12-03", (1, 1), "1 to 30 November 2026"),
            ("2026-12-15", "2026-12-20", (1, 1), "15 December 2026 to 31 January 2027"),
            ("2026-11-01", "2026-11-20", (1, 3), "1 November to 31 December 2026"),
            ("2026-10-01", "2026-12-20", (1, 1), "1 October to 31 December 2026"),
        ] {
            let site = SiteBilling {
                key: 1,
                name: String::new(),
                folded: String::new(),
                customer_key: 1,
                customer: String::new(),
                schedule: schedule(day, months),
                billed_from_ms: Some(0),
                ended_ms: Some(int(at(ended).0).unwrap()),
                rescheduled_ms: int(at(changed).0).unwrap(),
                revoked_at_ms: None,
                successors: 0,
                typed: 0,
            };
            assert_eq!(days(site.open_period(&TimeZone::UTC)), wanted);
        }
    }
}
