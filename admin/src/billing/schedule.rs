//! How each customer is billed: the day on which its periods begin, their length, its time zone and its billing meters.

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::bills;
use crate::billing::calendar::{
    BillingSchedule, PayerRow, SitePayer, load_payer, lock_billing, site_billing,
};
use crate::billing::contracts::record_rescheduled;
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::pages::BillingMeters;
use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::model::choice::parse_managed;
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
    /// The customer's own time zone, such as America/Denver; empty for that of the Web Admin
    #[arg(long, value_name = "ZONE")]
    pub own_time_zone: Option<String>,
    /// Whether a large page (A3, ledger) is billed as two
    #[arg(long, value_name = "yes|no", value_parser = parse_managed)]
    pub large_twice: Option<bool>,
    /// Whether unclassified pages are billed as mono
    #[arg(long, value_name = "yes|no", value_parser = parse_managed)]
    pub unclassified_as_mono: Option<bool>,
}

/// A customer's schedule and its first period that is not final.
#[serde_with::skip_serializing_none]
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
    /// Absent if the customer has the Web Admin's time zone.
    pub own_time_zone: Option<String>,
    /// For machines without their own.
    pub billing_meters: BillingMeters,
    #[serde(skip)]
    pub zone: TimeZone,
    /// The open period.
    #[serde(skip)]
    pub open: Period,
}

impl BillingSchedule {
    fn changed(self, change: &ScheduleChange) -> Result<Self, ActionError> {
        let within = |field: &str, value: Option<u32>, max: u32, what: &str| match value {
            Some(value) if !(1..=max).contains(&value) => Err(ActionError::invalid_field(
                field,
                format!("{what} is a number from 1 to {max}, not {value}"),
            )),
            value => Ok(value.map(i64::from)),
        };

        let billing_day = within("day", change.day, 31, "the billing day")?.unwrap_or(self.billing_day);
        let first_month = within("first_month", change.first_month, 12, "the first month")?
            .unwrap_or(self.billing_first_month);
        let billing_months = match change.period {
            Some(PeriodLength::Monthly) => 1,
            Some(PeriodLength::Quarterly) => 3,
            None => self.billing_months,
        };

        Ok(BillingSchedule {
            billing_day,
            billing_months,
            billing_first_month: (first_month - 1) % billing_months + 1,
        })
    }

    fn describe(self) -> String {
        match self.billing_months {
            1 => format!("monthly on day {}", self.billing_day),
            _ => format!("quarterly on day {} from month {}", self.billing_day, self.billing_first_month),
        }
    }
}

/// The schedules of the customers in scope, by name.
pub async fn billing_schedules(
    store: &AdminStore,
    now: Millis,
) -> Result<Vec<ScheduleLine>, AdminStoreError> {
    let rows = store.scoped("SELECT * FROM customers WHERE archived_ms IS NULL ORDER BY folded");
    let rows: Vec<PayerRow> = sqlx::query_as(rows).fetch_all(&store.read).await?;
    let sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;

    let line = |row: PayerRow| {
        let SitePayer { key, name, schedule, zone, own_zone, meters, .. } = row.into_payer(store);
        let own =
            sites.iter().filter(|site| site.is_paid_by(key)).filter_map(|site| site.open_period_of(key));
        let earliest = own.min_by_key(|open| (open.period.to, open.period.from));
        let open = earliest
            .as_ref()
            .map_or_else(|| schedule.first_not_final(None, now, &zone), |earliest| earliest.period);

        ScheduleLine {
            customer: name.unwrap_or_default(),
            day: schedule.billing_day,
            period: if schedule.billing_months == 1 {
                PeriodLength::Monthly
            } else {
                PeriodLength::Quarterly
            },
            first_month: schedule.billing_first_month,
            month: Month::of_period_end(open.to, &zone).short(),
            from: open.from.rfc3339(),
            to: open.to.rfc3339(),
            final_at: earliest
                .and_then(|earliest| earliest.final_at)
                .unwrap_or_else(|| open.final_at(&zone))
                .rfc3339(),
            own_time_zone: own_zone,
            billing_meters: meters,
            open,
            zone,
        }
    };
    Ok(rows.into_iter().map(line).collect())
}

/// The schedule of one customer in scope.
pub async fn billing_schedule(
    store: &AdminStore,
    name: &str,
    now: Millis,
) -> Result<ScheduleLine, ActionError> {
    let name = store.customer(name).await?.name;
    let found = billing_schedules(store, now).await?.into_iter().find(|line| line.customer == name);
    found.ok_or_else(|| ActionError::NotFound(format!("the customer `{name}` is archived")))
}

/// Changes how a customer is billed. Final periods stay; the open one may get a new end.
///
/// # Errors
/// [`ActionError`] for an unknown customer, and for a day, month or time zone that does not exist.
pub async fn set_billing_schedule(
    store: &AdminStore,
    customer: &str,
    change: &ScheduleChange,
    now: Millis,
) -> Result<ScheduleLine, ActionError> {
    change_schedule(store, customer, change, false, now).await?;
    billing_schedule(store, customer, now).await
}

/// Like [`set_billing_schedule`], or its preview. Returns the effect on the bills.
pub async fn change_schedule(
    store: &AdminStore,
    customer: &str,
    change: &ScheduleChange,
    is_preview: bool,
    now: Millis,
) -> Result<Vec<BillEffect>, ActionError> {
    let customer = store.customer(customer).await?;
    let mut bills = BillChange::begin(store, &|site| site.is_paid_by(customer.key), now).await?;
    let tx = &mut bills.tx;

    let before = load_payer(store, tx, customer.key).await?;
    let schedule = before.schedule.changed(change)?;
    let meters = before.meters.with(change.large_twice, change.unclassified_as_mono);
    let zone = match change.own_time_zone.as_deref().map(str::trim) {
        None => before.own_zone.clone(),
        Some("") => None,
        Some(name) => period::parse_time_zone(name)
            .map_err(|why| ActionError::invalid_field("own_time_zone", why))?
            .iana_name()
            .map(str::to_owned),
    };

    let update = sqlx::query(
        "UPDATE customers SET billing_day = $1, billing_months = $2, billing_first_month = $3, billing_meters = $4, time_zone = $5
         WHERE key = $6",
    );
    let update =
        update.bind(schedule.billing_day).bind(schedule.billing_months).bind(schedule.billing_first_month);
    update.bind(meters.stored()).bind(zone.clone()).bind(customer.key).execute(&mut **tx).await?;
    if schedule != before.schedule {
        record_rescheduled(tx, customer.key, now).await?;
    }

    let zone_text = |zone: Option<String>| zone.unwrap_or_else(|| "the Web Admin's time zone".to_owned());
    for (is, was) in [
        (schedule.describe(), before.schedule.describe()),
        (meters.describe(), before.meters.describe()),
        (zone_text(zone), zone_text(before.own_zone)),
    ] {
        if is != was {
            let detail = &format!("{is}, was {was}");
            let concerns = &CustomerScope::one(customer.key);
            let event = AuditEvent { action: "billing.schedule", target: &customer.name, detail, concerns };
            store.audit_in(tx, event).await?;
        }
    }
    Ok(bills.finish(is_preview).await?)
}

/// Stores the Web Admin's time zone. Final periods keep the one in which they were billed.
pub async fn set_time_zone(store: &AdminStore, zone: &TimeZone) -> Result<(), sqlx::Error> {
    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    bills::keep_time_zone(&mut tx, zone.iana_name().unwrap_or("UTC")).await?;
    for statement in [
        "UPDATE sites SET ended_zone = (SELECT time_zone FROM history)
         WHERE ended_zone IS NULL AND ended_ms IS NOT NULL AND (SELECT time_zone FROM history) <> $1",
        "UPDATE history SET time_zone = $1",
    ] {
        sqlx::query(statement).bind(zone.iana_name().unwrap_or("UTC")).execute(&mut *tx).await?;
    }

    tx.commit().await?;
    store.reload_zone().await
}
