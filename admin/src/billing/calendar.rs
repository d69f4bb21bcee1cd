//! The billing periods of each site, and who pays them.
//!
//! A period is named by the month of its last day. Each site stores where its last final period ended. Its next period runs
//! from there to a billing day of its customer, or to the day on which it changes its customer or its contract ends.
//!
//! Invariant: a site's periods have no gaps and no overlaps, whatever changes of schedule, customer or time zone happen.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::billing::pages::BillingMeters;
use crate::database::{fold_case, uint};
use crate::model::period::{self, Month, Period};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;

/// How many periods after a site's last final one are considered: a century of months.
const MAX_UPCOMING: usize = 1_200;

/// A customer's billing day and period length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, sqlx::FromRow)]
pub(crate) struct BillingSchedule {
    pub(super) billing_day: i64,
    pub(super) billing_months: i64,
    pub(super) billing_first_month: i64,
}

impl BillingSchedule {
    /// The billing day in a month.
    fn day_in(self, month: Month) -> Date {
        month.day_or_last(i8::try_from(self.billing_day).unwrap_or(1))
    }

    /// The regular period whose last day lies in `month`. With quarterly billing, two of three months have none.
    fn period_in(self, month: Month, zone: &TimeZone) -> Option<Period> {
        // A period's end is exclusive, so with billing day 1 it lies in the next month.
        let end_month = month.add_months(i32::from(self.billing_day == 1));
        let months = i32::try_from(self.billing_months).unwrap_or(1).max(1);
        let is_due = (i64::from(end_month.number()) - self.billing_first_month) % i64::from(months) == 0;

        let from = period::midnight(self.day_in(end_month.add_months(-months)), zone);
        let to = period::midnight(self.day_in(end_month), zone);
        is_due.then_some(Period { from, to })
    }

    /// The first regular period from `month` on that is not final by `now`.
    pub(super) fn first_not_final(self, month: Option<Month>, now: Millis, zone: &TimeZone) -> Period {
        let earliest = Month::last_complete(zone, now);
        let first = month.map_or(earliest, |month| month.max(earliest));

        let mut periods = (0..6).filter_map(|later| self.period_in(first.add_months(later), zone));
        periods.find(|period| now < period.final_at(zone)).unwrap_or_else(|| first.period(zone))
    }
}

/// A row of `customers`.
#[derive(sqlx::FromRow)]
pub(super) struct PayerRow {
    key: CustomerKey,
    name: String,
    #[sqlx(flatten)]
    schedule: BillingSchedule,
    time_zone: Option<String>,
    billing_meters: i64,
    ends_ms: Option<i64>,
    end_entered_ms: Option<i64>,
    held_until_ms: Option<i64>,
}

/// A customer as the payer of one site, for the time in which it has that site.
#[derive(Clone, Debug)]
pub struct SitePayer {
    pub(super) key: CustomerKey,
    /// `None` outside the caller's scope.
    pub(super) name: Option<String>,
    pub(super) schedule: BillingSchedule,
    pub(super) zone: TimeZone,
    pub(super) own_zone: Option<String>,
    pub meters: BillingMeters,
    /// When the site's schedule last changed. No period ends on a day that would have been final by then.
    pub(super) rescheduled_ms: i64,
    /// When the customer stops paying for the site, because the site moves or the contract ends.
    pub(super) until: Option<Millis>,
    /// When a user entered `until`.
    entered_at: Millis,
    /// False if the site took its open period along when it left this customer.
    is_dated: bool,
    /// The times in which the customer had no contract.
    gaps: Vec<Period>,
    pub(super) has_plans: bool,
    /// The end of the period whose bill is on hold.
    held_until: Option<Millis>,
}

/// A stored time zone; `None` is the Web Admin's.
pub(super) fn stored_zone(store: &AdminStore, name: Option<&str>) -> TimeZone {
    name.and_then(|name| period::parse_time_zone(name).ok()).unwrap_or_else(|| store.zone())
}

impl PayerRow {
    pub(super) fn into_payer(self, store: &AdminStore) -> SitePayer {
        SitePayer {
            key: self.key,
            name: store.sees_customer(self.key).then_some(self.name),
            schedule: self.schedule,
            zone: stored_zone(store, self.time_zone.as_deref()),
            own_zone: self.time_zone,
            meters: self.billing_meters.into(),
            rescheduled_ms: 0,
            until: self.ends_ms.map(|ends| Millis(uint(ends))),
            entered_at: Millis(uint(self.end_entered_ms.unwrap_or(0))),
            is_dated: true,
            gaps: Vec::new(),
            has_plans: false,
            held_until: self.held_until_ms.map(|until| Millis(uint(until))),
        }
    }
}

pub(super) async fn load_payer(
    store: &AdminStore,
    db: &mut AnyConnection,
    customer: CustomerKey,
) -> Result<SitePayer, sqlx::Error> {
    let row: PayerRow =
        sqlx::query_as("SELECT * FROM customers WHERE key = $1").bind(customer).fetch_one(db).await?;
    Ok(row.into_payer(store))
}

/// The billing state of a site.
#[derive(Clone, Debug)]
pub struct SiteBilling {
    pub key: SiteKey,
    pub name: String,
    pub folded: String,
    pub customer_key: CustomerKey,
    pub customer: String,
    pub(crate) billed_from_ms: Option<i64>,
    pub(crate) ended_ms: Option<i64>,
    pub(crate) revoked_at_ms: Option<i64>,
    pub payer: SitePayer,
    /// The customers from which the site has moved, in time order.
    former_payers: Vec<SitePayer>,
    ended_zone: TimeZone,
    /// Where the open period began when the collector was last replaced. The new collector's devices are billed from
    /// then on.
    devices_from_ms: i64,
    /// Rises with every change of the site's entries, except for further readings of its devices.
    pub(crate) revision: i64,
    /// Rises with further readings of its devices.
    pub(crate) intake_revision: i64,
}

/// The move of a site away from a customer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClosedSale {
    pub(crate) at_ms: u64,
    /// The key of the customer that had the site until then.
    pub(crate) seller: CustomerKey,
}

/// One period of a site, with the customer that pays it.
#[derive(Clone, Debug)]
pub struct SitePeriod {
    pub site: SiteBilling,
    /// `None` outside the caller's scope.
    pub customer: Option<String>,
    pub customer_key: CustomerKey,
    pub period: Period,
    /// The day after the last day of the previous period, which may have had another time zone.
    pub first_day: Date,
    pub zone: TimeZone,
    /// Its customer has price plans.
    pub(crate) has_plans: bool,
    pub meters: BillingMeters,
    pub(crate) gaps: Vec<Period>,
    /// Its customer has sold the site. The period then holds only pages from before the sale that arrived after the
    /// closing bill.
    pub(crate) is_late: bool,
    pub is_final: bool,
    /// `None` unless it will become final.
    pub final_at: Option<Millis>,
}

impl SitePeriod {
    /// The value of `bills.late_customer` for its lines.
    pub(crate) fn late_customer(&self) -> Option<CustomerKey> {
        self.is_late.then_some(self.customer_key)
    }

    /// Whether its lines get their prices from the present plans.
    pub(crate) fn is_priced(&self) -> bool {
        self.has_plans && !self.is_final && self.final_at.is_some()
    }

    /// Whether the checks cover it. Of a revoked site, they cover only the priced periods in which it still reported.
    pub(super) fn is_checked(&self) -> bool {
        self.site
            .revoked_at_ms
            .is_none_or(|revoked_ms| self.has_plans && uint(revoked_ms) > self.period.from.0)
    }

    /// Whether its customer's contract ends with it, so that no later bill can make up for it.
    pub(super) fn ends_contract(&self) -> bool {
        self.site.payer.until == Some(self.period.to)
    }

    /// Whether findings keep it, or an earlier period of its customer, from becoming final.
    fn is_held(&self) -> bool {
        self.site.payer_after(self.period.from).held_until.is_some_and(|until| until <= self.period.to)
    }

    /// Whether its customer has sold the site since.
    pub(crate) fn is_sold(&self) -> bool {
        self.customer_key != self.site.customer_key && self.site.is_paid_by(self.customer_key)
    }

    /// The same period for the late pages of a former customer.
    pub(super) fn late_for(&self, seller: CustomerKey) -> Option<SitePeriod> {
        let payer = self.site.former_payers.iter().find(|payer| payer.key == seller)?;

        Some(SitePeriod {
            is_late: true,
            is_final: self.is_final,
            final_at: self.final_at,
            zone: self.zone.clone(),
            ..self.site.unbilled_period(payer, self.period)
        })
    }

    pub fn month(&self) -> Month {
        Month::of_period_end(self.period.to, &self.zone)
    }

    /// Describes the period's days, and whether it is final or when it will be.
    pub fn status_text(&self, now: Millis) -> String {
        let finality = match self.final_at {
            _ if self.is_final => "final".to_owned(),
            None => "not final: these days are not a billing period".to_owned(),
            Some(at) if at <= now && self.is_held() => {
                "not final yet: on hold until its findings are settled".to_owned()
            }
            Some(at) if at <= now => "not final yet: waiting for readings".to_owned(),
            Some(at) if now < self.period.to => {
                format!("still running, final on {}", period::long_day(at, &self.zone))
            }
            Some(at) => format!("not final until {}", period::long_day(at, &self.zone)),
        };
        format!("{}, {finality}", self.period.shown_days(&self.zone))
    }
}

impl SiteBilling {
    /// The time zone of the site's present customer.
    pub fn zone(&self) -> &TimeZone {
        &self.payer.zone
    }

    /// The sales whose closing bill is final, in time order. Those of a seller that has the site again are left out.
    pub(crate) fn closed_sales(&self) -> Vec<ClosedSale> {
        let ended_ms = self.ended_ms.map_or(0, uint);
        let buyer = self.payer_after(Millis(ended_ms)).key;

        let sales = self
            .former_payers
            .iter()
            .filter_map(|payer| Some(ClosedSale { at_ms: payer.until?.0, seller: payer.key }));
        sales.filter(|sale| sale.at_ms <= ended_ms && sale.seller != buyer).collect()
    }

    /// The customer that had the site right after a time.
    pub(super) fn payer_after(&self, at: Millis) -> &SitePayer {
        self.former_payers.iter().find(|payer| payer.until > Some(at)).unwrap_or(&self.payer)
    }

    /// Whether the caller sees any of its customers.
    pub(super) fn has_visible_payer(&self) -> bool {
        self.payers().any(|payer| payer.name.is_some())
    }

    fn payers(&self) -> impl Iterator<Item = &SitePayer> {
        self.former_payers.iter().chain([&self.payer])
    }

    /// Whether a customer has or had the site.
    pub(super) fn is_paid_by(&self, customer: CustomerKey) -> bool {
        self.payers().any(|payer| payer.key == customer)
    }

    /// A period that is not final and will not become final.
    pub(super) fn unbilled_period(&self, payer: &SitePayer, period: Period) -> SitePeriod {
        SitePeriod {
            site: self.clone(),
            customer: payer.name.clone(),
            customer_key: payer.key,
            period,
            first_day: period::local(period.from, &payer.zone).date(),
            zone: payer.zone.clone(),
            has_plans: payer.has_plans,
            meters: payer.meters,
            gaps: payer.gaps.clone(),
            is_late: false,
            is_final: false,
            final_at: None,
        }
    }

    /// The period that follows one that ended at `from`, which is a midnight in `zone`.
    fn period_after(&self, from: Millis, zone: &TimeZone) -> Option<SitePeriod> {
        let payer = self.payers().find(|payer| payer.until.is_none_or(|until| until > from))?;
        let first_day = period::local(from, zone).date();
        let regular_period = |months_later| {
            let month = Month::of_period_end(from, zone).add_months(months_later);
            payer.schedule.first_not_final(Some(month), Millis(uint(payer.rescheduled_ms)), &payer.zone)
        };

        // Only a site that has just moved can have a second period in a month.
        let has_moved = self.former_payers.iter().any(|former| former.is_dated && former.until == Some(from));
        let regular = match has_moved.then(|| regular_period(0)) {
            Some(same_month) if same_month.last_day(&payer.zone) >= first_day => same_month,
            _ => regular_period(1),
        };
        let period = Period { from, to: payer.until.map_or(regular.to, |until| until.min(regular.to)) };

        // A closing bill waits for the end of the day on which it was entered, so that it can be corrected.
        let is_closing = period.to < regular.to;
        let earliest = if is_closing { period::day_of(payer.entered_at, &payer.zone).to } else { Millis(0) };
        let final_at = period.final_at(&payer.zone).max(earliest);

        Some(SitePeriod { final_at: Some(final_at), first_day, ..self.unbilled_period(payer, period) })
    }

    /// The first period that is not final. `None` before billing began, and after it ended.
    pub fn open_period(&self) -> Option<SitePeriod> {
        self.period_after(Millis(uint(self.ended_ms?)), &self.ended_zone)
    }

    /// The open period, and those after it.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = SitePeriod> {
        std::iter::successors(self.open_period(), |last| self.period_after(last.period.to, &last.zone))
            .take(MAX_UPCOMING)
    }

    /// The first upcoming period that a customer pays.
    pub(super) fn open_period_of(&self, customer: CustomerKey) -> Option<SitePeriod> {
        self.upcoming()
            .take_while(|open| open.period.from <= self.own_since())
            .find(|open| open.customer_key == customer)
    }

    /// The periods that end in a month and are not final.
    pub(super) fn periods_in(&self, month: Month) -> Vec<SitePeriod> {
        let first_payer = self.former_payers.first().unwrap_or(&self.payer);
        let regular = first_payer.schedule.period_in(month, &first_payer.zone);
        let Some(began) = self.billed_from_ms.map(|began| Millis(uint(began))) else {
            return regular.map(|period| self.unbilled_period(first_payer, period)).into_iter().collect();
        };

        let mut periods: Vec<_> = self
            .upcoming()
            .take_while(|open| open.month() <= month)
            .filter(|open| open.month() == month)
            .collect();

        // A month before billing began gets its regular period, cut off where billing began.
        if periods.is_empty()
            && month <= Month::of_period_end(began, &first_payer.zone)
            && let Some(regular) = regular
        {
            periods.push(self.unbilled_period(first_payer, Period { to: regular.to.min(began), ..regular }));
        }
        periods
    }

    /// Divides any time range at the site's moves. A part that equals an upcoming period is returned as that period.
    pub(super) fn parts_of(&self, whole: Period) -> Vec<SitePeriod> {
        let mut parts = Vec::new();
        let mut from = whole.from;

        for payer in self.payers() {
            let period = Period { from, to: payer.until.map_or(whole.to, |until| until.min(whole.to)) };
            if from < period.to {
                let billed = self
                    .upcoming()
                    .take_while(|open| open.period.from <= from)
                    .find(|open| open.period == period);
                parts.push(billed.unwrap_or_else(|| self.unbilled_period(payer, period)));
                from = period.to;
            }
        }
        parts
    }

    /// The beginning of the present customer's first open period.
    pub(crate) fn own_since(&self) -> Millis {
        let moved = self.former_payers.last().and_then(|former| former.until);
        moved.unwrap_or(Millis(0)).max(Millis(uint(self.ended_ms.unwrap_or(0))))
    }

    /// The end of the last period that a customer outside the caller's scope pays.
    pub(super) fn foreign_until(&self) -> Millis {
        self.former_payers
            .iter()
            .rfind(|former| former.name.is_none())
            .and_then(|former| former.until)
            .unwrap_or(Millis(0))
    }

    /// The time from which a change dated `day` applies. Refuses a day in a final period, or in a period that a
    /// customer outside the caller's scope pays.
    pub(super) fn open_midnight(&self, day: Date) -> Result<Millis, ActionError> {
        self.midnight_from(day, self.foreign_until())
    }

    /// Like [`Self::open_midnight`], but refuses a day in a period of any former customer.
    pub(super) fn own_midnight(&self, day: Date) -> Result<Millis, ActionError> {
        let moved_at = self.former_payers.last().and_then(|former| former.until);
        self.midnight_from(day, moved_at.unwrap_or(Millis(0)))
    }

    /// The first day that [`Self::open_midnight`] accepts.
    pub(super) fn first_open_day(&self) -> Date {
        period::local(self.foreign_until().max(self.billed_until()), self.zone()).date()
    }

    /// The end of the last final period; 0 if there is none.
    fn billed_until(&self) -> Millis {
        Millis(self.ended_ms.filter(|ended| Some(*ended) > self.billed_from_ms).map_or(0, uint))
    }

    fn midnight_from(&self, day: Date, earliest: Millis) -> Result<Millis, ActionError> {
        let earliest = earliest.max(self.billed_until());

        let day = period::whole_day(day, self.zone());
        if day.to <= earliest {
            let why = format!(
                "the bills of `{}` are closed before {}: choose a later day, and correct a final bill with an adjustment",
                self.name,
                period::long_day(earliest, self.zone())
            );
            return Err(ActionError::invalid_field("date", why));
        }

        Ok(day.from.max(earliest))
    }

    /// The time from which a device without a bill counts.
    pub(crate) fn unbilled_since(&self) -> u64 {
        uint(self.billed_from_ms.or(self.ended_ms).unwrap_or(0).max(self.devices_from_ms))
    }
}

#[derive(sqlx::FromRow)]
struct SiteRow {
    site: SiteKey,
    site_name: String,
    site_folded: String,
    #[sqlx(flatten)]
    payer: PayerRow,
    billed_from_ms: Option<i64>,
    ended_ms: Option<i64>,
    ended_zone: Option<String>,
    rescheduled_ms: i64,
    revoked_at_ms: Option<i64>,
    devices_from_ms: i64,
    revision: i64,
    intake_revision: i64,
}

#[derive(sqlx::FromRow)]
struct MoveRow {
    site: SiteKey,
    #[sqlx(flatten)]
    payer: PayerRow,
    until_ms: i64,
    entered_ms: i64,
    rescheduled_ms: i64,
    is_dated: i64,
    site_name: Option<String>,
}

const SITES_SQL: &str =
    "SELECT c.*, s.key AS site, s.name AS site_name, s.folded AS site_folded, s.billed_from_ms, s.ended_ms,
        s.ended_zone, s.rescheduled_ms, s.revoked_at_ms, s.devices_from_ms, s.revision, s.intake_revision
     FROM sites s JOIN customers c ON c.key = s.customer
     WHERE $1 = 0 OR c.key = $1 OR s.key IN (SELECT site FROM site_moves WHERE customer = $1) ORDER BY s.key";

/// The sites in scope, ordered by key: all of them, or those that one customer has or had.
pub(crate) async fn site_billing(
    store: &AdminStore,
    db: &mut AnyConnection,
    customer: Option<CustomerKey>,
) -> Result<Vec<SiteBilling>, sqlx::Error> {
    let rows = sqlx::query_as(store.scoped(SITES_SQL))
        .bind(customer.unwrap_or(CustomerKey::NONE))
        .fetch_all(&mut *db)
        .await?;
    with_payers(store, db, rows).await
}

/// All sites, ordered by key. It includes those outside the caller's scope, for the bills of their former customers.
/// Such a site has the name under which the caller knew it.
pub(super) async fn every_site(
    store: &AdminStore,
    db: &mut AnyConnection,
) -> Result<Vec<SiteBilling>, sqlx::Error> {
    let rows = sqlx::query_as(SITES_SQL).bind(0_i64).fetch_all(&mut *db).await?;
    with_payers(store, db, rows).await
}

async fn with_payers(
    store: &AdminStore,
    db: &mut AnyConnection,
    rows: Vec<SiteRow>,
) -> Result<Vec<SiteBilling>, sqlx::Error> {
    let gaps = sqlx::query_as("SELECT customer, from_ms, until_ms FROM contract_gaps ORDER BY from_ms");
    let gaps: Vec<(CustomerKey, i64, i64)> = gaps.fetch_all(&mut *db).await?;
    let priced = sqlx::query_scalar("SELECT DISTINCT customer FROM price_plans");
    let priced: BTreeSet<CustomerKey> = priced.fetch_all(&mut *db).await?.into_iter().collect();
    let to_payer = |row: PayerRow| SitePayer {
        has_plans: priced.contains(&row.key),
        gaps: gaps
            .iter()
            .filter(|(customer, _, _)| *customer == row.key)
            .map(|&(_, from_ms, until_ms)| Period { from: Millis(uint(from_ms)), to: Millis(uint(until_ms)) })
            .collect(),
        ..row.into_payer(store)
    };

    // A former customer's schedule applies in every caller's scope. `PayerRow::into_payer` hides its name.
    let moves = sqlx::query_as::<_, MoveRow>(
        "SELECT * FROM site_moves m JOIN customers c ON c.key = m.customer ORDER BY m.until_ms",
    );
    let mut former_payers = BTreeMap::<SiteKey, Vec<SitePayer>>::new();
    let mut former_names = BTreeMap::<SiteKey, String>::new();
    for row in moves.fetch_all(db).await? {
        if let Some(name) = row.site_name
            && store.sees_customer(row.payer.key)
        {
            former_names.insert(row.site, name);
        }
        former_payers.entry(row.site).or_default().push(SitePayer {
            until: Some(Millis(uint(row.until_ms))),
            entered_at: Millis(uint(row.entered_ms)),
            rescheduled_ms: row.rescheduled_ms,
            is_dated: row.is_dated == 1,
            ..to_payer(row.payer)
        });
    }

    let site = |row: SiteRow| {
        let payer = SitePayer { rescheduled_ms: row.rescheduled_ms, ..to_payer(row.payer) };
        let former_name = former_names.remove(&row.site).filter(|_| payer.name.is_none());
        SiteBilling {
            key: row.site,
            folded: former_name.as_deref().map_or(row.site_folded, fold_case),
            name: former_name.unwrap_or(row.site_name),
            customer_key: payer.key,
            customer: payer.name.clone().unwrap_or_default(),
            billed_from_ms: row.billed_from_ms,
            ended_ms: row.ended_ms,
            revoked_at_ms: row.revoked_at_ms,
            payer,
            former_payers: former_payers.remove(&row.site).unwrap_or_default(),
            ended_zone: stored_zone(store, row.ended_zone.as_deref()),
            devices_from_ms: row.devices_from_ms,
            revision: row.revision,
            intake_revision: row.intake_revision,
        }
    };
    Ok(rows.into_iter().map(site).collect())
}

/// Locks out finalisation and all changes of schedules and placements. It is taken before the lock of any site.
pub(crate) async fn lock_billing(db: &mut AnyConnection) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE history SET ended_ms = ended_ms").execute(db).await.map(drop)
}

/// Starts billing a site, from its customer's first period that is not final. Does nothing if its billing has begun.
pub(crate) async fn begin_billing(
    store: &AdminStore,
    db: &mut AnyConnection,
    site: SiteKey,
    now: Millis,
) -> Result<(), sqlx::Error> {
    // A period that a move closed says nothing about the customer's other sites.
    let billed = sqlx::query_as(
        "SELECT s.customer, (SELECT max(p.until_ms) FROM bill_periods p WHERE p.customer = s.customer
             AND NOT EXISTS (SELECT 1 FROM site_moves m WHERE m.site = p.site AND m.until_ms = p.until_ms AND m.is_dated = 1))
         FROM sites s WHERE s.key = $1",
    );
    let (customer, billed_ms): (CustomerKey, Option<i64>) = billed.bind(site).fetch_one(&mut *db).await?;

    let payer = load_payer(store, db, customer).await?;
    let first_open = payer.schedule.first_not_final(None, now, &payer.zone);
    let begins_ms = i64::try_from(first_open.from.0).unwrap_or(i64::MAX).max(billed_ms.unwrap_or(0));

    let begin = sqlx::query(
        "UPDATE sites SET billed_from_ms = $1, ended_ms = $1, ended_zone = $3 WHERE key = $2 AND ended_ms IS NULL",
    );
    begin.bind(begins_ms).bind(site).bind(payer.own_zone).execute(db).await.map(drop)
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
    fn billing_period_is_named_by_the_month_of_its_last_day() {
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
    fn schedule_change_ends_the_open_period_on_the_first_billing_day_not_yet_final() {
        for (ended, changed, (day, months), wanted) in [
            ("2026-12-01", "2026-12-10", (15, 1), "1 to 14 December 2026"),
            ("2026-12-01", "2026-12-20", (10, 1), "1 December 2026 to 9 January 2027"),
            ("2026-11-01", "2026-12-03", (1, 1), "1 to 30 November 2026"),
            ("2026-12-15", "2026-12-20", (1, 1), "15 December 2026 to 31 January 2027"),
            ("2026-11-01", "2026-11-20", (1, 3), "1 November to 31 December 2026"),
            ("2026-10-01", "2026-12-20", (1, 1), "1 October to 31 December 2026"),
        ] {
            let site = SiteBilling {
                key: SiteKey(1),
                name: String::new(),
                folded: String::new(),
                customer_key: CustomerKey(1),
                customer: String::new(),
                billed_from_ms: Some(0),
                ended_ms: Some(at(ended).0.cast_signed()),
                revoked_at_ms: None,
                payer: SitePayer {
                    key: CustomerKey(1),
                    name: None,
                    schedule: schedule(day, months),
                    zone: TimeZone::UTC,
                    own_zone: None,
                    has_plans: false,
                    held_until: None,
                    meters: BillingMeters::default(),
                    rescheduled_ms: at(changed).0.cast_signed(),
                    until: None,
                    entered_at: Millis(0),
                    is_dated: true,
                    gaps: Vec::new(),
                },
                former_payers: Vec::new(),
                ended_zone: TimeZone::UTC,
                devices_from_ms: 0,
                revision: 0,
                intake_revision: 0,
            };

            assert_eq!(days(site.open_period().map(|open| open.period)), wanted);
        }
    }
}
