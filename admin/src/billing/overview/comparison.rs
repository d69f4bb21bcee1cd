//! A customer's period beside the one before: in all, by cause, and for each machine.
//!
//! Days that are whole billing periods are compared as they are billed, with amounts. Other days have only pages.
//!
//! Invariant: the machines' changes add up to the change of the whole, and so do the causes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::ToSpan as _;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::billing::calendar::SitePeriod;
use crate::billing::machine::links::MachineLinks;
use crate::billing::money::Money;
use crate::billing::overview::reasons::{
    DifferenceKind, DifferenceReason, MachineSum, billed_pages, explain,
};
use crate::billing::prices::bill::DeviceMachines;
use crate::billing::prices::book::PriceBook;
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::UsageLine;
use crate::database::AdminStoreError;
use crate::list::ManagedFilter;
use crate::model::period::{self, DAY_MS, Month, Period};
use crate::model::{ActionError, CustomerKey};
use crate::store::AdminStore;

/// How far back the period before a month's is looked for. No period is longer.
const MAX_PERIOD_MONTHS: i32 = 7;
/// The longest range of days.
const MAX_DAYS: i32 = 3_660;

/// Which period to compare with the one before.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ComparisonParams {
    /// The billing period whose last day lies in this month, such as `2026-12`; by default the last one that has ended.
    pub month: String,
    /// In place of `month`, with `last_day`: any days. They have amounts if they are whole billing periods.
    pub first_day: String,
    /// The last day, inclusive.
    pub last_day: String,
}

/// One of the two compared periods.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct ComparedPeriod {
    /// Such as `2026-12-01`.
    pub first_day: String,
    pub last_day: String,
    /// The month that names its bill; absent unless it is one month's billing period.
    pub month: Option<String>,
    pub total: i64,
    pub mono: i64,
    pub color: i64,
    /// Absent without prices, with several currencies, and for days that are not whole billing periods.
    pub amount: Option<Money>,
    pub currency: Option<String>,
    /// The pages that have no price, and so are not in the amount.
    pub unpriced_pages: i64,
    #[serde(rename = "final")]
    pub is_final: bool,
    /// It has not ended.
    #[serde(rename = "running")]
    pub is_running: bool,
}

/// The part of the amount's change that has one kind of reason.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DifferenceCause {
    pub kind: DifferenceKind,
    pub machines: u64,
    pub amount: Money,
}

/// A machine in both periods.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MachineDifference {
    /// The site and the id of its latest device.
    pub site: String,
    pub device: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    pub location: Option<String>,
    pub equipment_id: Option<String>,
    pub pages_before: i64,
    pub pages: i64,
    pub pages_change: i64,
    /// The amounts are absent unless both periods have prices in one currency.
    pub amount_before: Option<Money>,
    pub amount: Option<Money>,
    pub amount_change: Option<Money>,
    pub currency: Option<String>,
    /// The largest amount first.
    pub reasons: Vec<DifferenceReason>,
    /// Their texts, separated by semicolons.
    pub why: String,
}

/// A customer's period beside the one before.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct BillComparison {
    /// Absent if the customer has no such period.
    pub period: Option<ComparedPeriod>,
    /// Absent if there is none before.
    pub previous: Option<ComparedPeriod>,
    /// The periods are whole billing periods.
    #[serde(rename = "billed")]
    pub is_billed: bool,
    /// Absent unless both periods have prices in one currency.
    pub amount_change: Option<Money>,
    /// The largest amount first.
    pub causes: Vec<DifferenceCause>,
    /// The largest change first, up or down: of the amount, and then of the pages.
    #[serde(skip)]
    pub machines: Vec<MachineDifference>,
}

/// The sites' periods on both sides of a comparison.
struct Selection {
    report: UsageReport,
    now: Vec<SitePeriod>,
    before: Vec<SitePeriod>,
    is_billed: bool,
}

async fn report_of(
    store: &AdminStore,
    customer: &str,
    period: UsagePeriod,
    now: Millis,
) -> Result<UsageReport, ActionError> {
    let query = UsageQuery {
        customer: Some(customer.to_owned()),
        managed: ManagedFilter::Yes,
        ..UsageQuery::new(period)
    };

    Box::pin(usage_report(store, &query, now)).await
}

fn periods_where(report: &UsageReport, is_wanted: impl Fn(&SitePeriod) -> bool) -> Vec<SitePeriod> {
    report.sites.iter().filter(|site_period| is_wanted(site_period)).cloned().collect()
}

/// Selects the billing periods of a month, or else the last that have ended, and those before them.
async fn select_month(
    store: &AdminStore,
    customer: &str,
    asked: Option<Month>,
    now: Millis,
) -> Result<Selection, ActionError> {
    let zone = store.zone();
    let earliest = asked.unwrap_or_else(|| Month::last_complete(&zone, now).add_months(-MAX_PERIOD_MONTHS));
    let since = earliest.add_months(-MAX_PERIOD_MONTHS).period(&zone).from;
    let report = report_of(store, customer, UsagePeriod::Since(since), now).await?;

    let mut ends = BTreeMap::<Month, Millis>::new();
    for site_period in &report.sites {
        let end = ends.entry(site_period.month()).or_default();
        *end = site_period.period.to.max(*end);
    }
    let last_ended = ends.iter().rev().find(|(_, end)| **end <= now).map(|(month, _)| *month);
    let month = asked.or(last_ended).or(ends.keys().next().copied());
    let previous = ends.keys().copied().rfind(|earlier| Some(*earlier) < month);

    Ok(Selection {
        now: periods_where(&report, |site_period| Some(site_period.month()) == month),
        before: periods_where(&report, |site_period| Some(site_period.month()) == previous),
        is_billed: true,
        report,
    })
}

/// The first of as many days before `first` as there are from `first` to `last`. Whole months are preceded by whole months.
fn first_day_before(first: Date, last: Date) -> Date {
    let end = last.saturating_add(1.days());
    let months =
        (i32::from(end.year()) - i32::from(first.year())) * 12 + i32::from(end.month() - first.month());

    if first.saturating_add(months.months()) == end {
        first.saturating_sub(months.months())
    } else {
        first.saturating_sub(end - first)
    }
}

/// Selects any days, and as many before them.
async fn select_days(
    store: &AdminStore,
    customer: &str,
    [first, last]: [Date; 2],
    zone: &TimeZone,
    now: Millis,
) -> Result<Selection, ActionError> {
    let range = Period { from: period::midnight(first, zone), to: period::whole_day(last, zone).to };
    let earlier = Period { from: period::midnight(first_day_before(first, last), zone), to: range.from };
    if !range.has_begun(now) {
        return Err(ActionError::invalid_field(
            "first_day",
            "the first day is in the future: choose an earlier one",
        ));
    }

    let since = Millis(earlier.from.0.saturating_sub(DAY_MS));
    let report = report_of(store, customer, UsagePeriod::Since(since), now).await?;
    let within = |days: Period| {
        periods_where(&report, |billed| days.from <= billed.period.from && billed.period.to <= days.to)
    };
    let cuts_a_period = [earlier.from, range.from, range.to]
        .iter()
        .any(|at| report.sites.iter().any(|billed| billed.period.from < *at && *at < billed.period.to));

    let billed = within(range);
    let billed_before = within(earlier);
    if !cuts_a_period && !billed.is_empty() {
        return Ok(Selection { now: billed, before: billed_before, is_billed: true, report });
    }

    // These reports share the snapshot of the first.
    let days = report_of(&report.store, customer, UsagePeriod::Exact(range), now).await?.sites;
    let days_before = report_of(&report.store, customer, UsagePeriod::Exact(earlier), now).await?.sites;
    Ok(Selection { now: days, before: days_before, is_billed: false, report })
}

impl ComparisonParams {
    /// The first and the last day, if they are given.
    fn days(&self, zone: &TimeZone, now: Millis) -> Result<Option<[Date; 2]>, ActionError> {
        if self.first_day.is_empty() && self.last_day.is_empty() {
            return Ok(None);
        }
        if !self.month.is_empty() {
            return Err(ActionError::invalid("give either `month`, or `first_day` and `last_day`"));
        }

        let day = |field: &str, text: &str| match text {
            "" => Err(ActionError::invalid_field(field, "give both the first day and the last day")),
            text => period::parse_day(text, zone, now).map_err(|why| ActionError::invalid_field(field, why)),
        };
        let first = day("first_day", &self.first_day)?;
        let last = day("last_day", &self.last_day)?;

        if last < first {
            return Err(ActionError::invalid_field(
                "last_day",
                "the last day is before the first day: swap them",
            ));
        }
        if last > first.saturating_add(MAX_DAYS.days()) {
            return Err(ActionError::invalid_field(
                "first_day",
                "the days span over ten years: choose fewer",
            ));
        }
        Ok(Some([first, last]))
    }
}

/// A machine's sums before and now, and its latest line.
struct ComparedMachine {
    sums: [MachineSum; 2],
    latest: UsageLine,
}

/// One side of a comparison, with the prices of its lines.
struct PricedSide {
    report: UsageReport,
    book: PriceBook,
}

impl PricedSide {
    async fn load(report: UsageReport, is_billed: bool) -> Result<Self, AdminStoreError> {
        let book = if is_billed { PriceBook::load(&report).await? } else { PriceBook::default() };
        Ok(PricedSide { report, book })
    }

    /// Its days and its state, without figures. `None` without periods.
    fn describe(&self, is_billed: bool, now: Millis) -> Option<ComparedPeriod> {
        let periods = &self.report.sites;
        let first = periods.iter().min_by_key(|site_period| site_period.period.from)?;
        let last = periods.iter().max_by_key(|site_period| site_period.period.to)?;
        let is_one_bill = is_billed && periods.iter().all(|site_period| site_period.month() == last.month());

        Some(ComparedPeriod {
            first_day: period::local(first.period.from, &first.zone).date().to_string(),
            last_day: last.period.last_day(&last.zone).to_string(),
            month: is_one_bill.then(|| last.month().short()),
            is_final: periods.iter().all(|site_period| site_period.is_final),
            is_running: now < last.period.to,
            ..ComparedPeriod::default()
        })
    }

    /// Adds its lines to `period`, and to the sums of `machines` at the index `side`.
    async fn add_lines(
        &self,
        period: &mut ComparedPeriod,
        side: usize,
        ids: &DeviceMachines,
        machines: &mut BTreeMap<String, ComparedMachine>,
    ) -> Result<(), AdminStoreError> {
        let mut amounts = BTreeMap::<String, Money>::new();
        let add = |line: UsageLine| {
            let [total, mono, color] = billed_pages(&line);
            period.total = period.total.saturating_add(total);
            period.mono = period.mono.saturating_add(mono);
            period.color = period.color.saturating_add(color);

            let price = self.book.find(&line);
            if let Some(price) = price {
                let amount = amounts.entry(price.currency.clone()).or_default();
                *amount = amount.plus(price.amount);
                period.unpriced_pages = period.unpriced_pages.saturating_add(price.unpriced_pages());
            }

            let new = || ComparedMachine { sums: Default::default(), latest: line.clone() };
            let machine = machines.entry(ids.machine_of(line.key, &line.id)).or_insert_with(new);
            machine.sums[side].add(&line, price);
            if (&line.to, &line.end.at) > (&machine.latest.to, &machine.latest.end.at) {
                machine.latest = line;
            }
            Ok::<(), AdminStoreError>(())
        };
        self.report.each(add).await?;

        if amounts.len() == 1 {
            (period.currency, period.amount) = amounts.pop_first().unzip();
        }
        Ok(())
    }
}

/// For each machine that took part in a replacement after `first_day` and up to `last_day`, the text that says so.
fn replacement_texts(
    links: &MachineLinks,
    machines: &BTreeMap<String, ComparedMachine>,
    first_day: &str,
    last_day: &str,
) -> BTreeMap<String, String> {
    let name = |id: &str| {
        let Some(machine) = machines.get(id) else { return "another machine".to_owned() };
        let title = machine.latest.title();
        match &machine.latest.serial {
            Some(serial) if *serial != title => format!("{title} ({serial})"),
            _ => title,
        }
    };

    let mut texts = BTreeMap::new();
    for (day, new, old) in links.replacements() {
        let date = day.to_string();
        if first_day < date.as_str() && date.as_str() <= last_day {
            let day = quire_web::date::civil(day);
            texts.insert(new.to_owned(), format!("Replaced {} on {day}", name(old)));
            texts.insert(old.to_owned(), format!("Was replaced by {} on {day}", name(new)));
        }
    }
    texts
}

impl MachineDifference {
    /// `currency` is that of both periods.
    fn new(machine: ComparedMachine, replacement: Option<String>, currency: Option<&str>) -> Self {
        let ComparedMachine { sums: [mut before, mut now], latest } = machine;
        if currency.is_none() {
            before.forget_prices();
            now.forget_prices();
        }

        let reasons = explain(&before, &now, replacement, currency.unwrap_or_default());
        let why = Vec::from_iter(reasons.iter().map(|reason| reason.text.as_str())).join("; ");
        MachineDifference {
            title: latest.title(),
            site: latest.site,
            device: latest.id,
            serial: latest.serial,
            location: latest.location,
            equipment_id: latest.equipment_id,
            pages_before: before.pages[0],
            pages: now.pages[0],
            pages_change: now.pages[0].saturating_sub(before.pages[0]),
            amount_before: currency.map(|_| before.amount),
            amount: currency.map(|_| now.amount),
            amount_change: currency.map(|_| now.amount.plus(before.amount.negated())),
            currency: currency.map(str::to_owned),
            reasons,
            why,
        }
    }
}

fn causes(machines: &[MachineDifference]) -> Vec<DifferenceCause> {
    let mut sums = BTreeMap::<DifferenceKind, DifferenceCause>::new();
    for machine in machines {
        let mut counted = BTreeSet::new();
        for reason in &machine.reasons {
            let Some(amount) = reason.amount else { continue };
            let empty = DifferenceCause { kind: reason.kind, machines: 0, amount: Money::default() };
            let cause = sums.entry(reason.kind).or_insert(empty);
            cause.machines += u64::from(counted.insert(reason.kind));
            cause.amount = cause.amount.plus(amount);
        }
    }

    let mut causes = Vec::from_iter(sums.into_values());
    causes.sort_by_key(|cause| Reverse(cause.amount.0.unsigned_abs()));
    causes
}

async fn compare(
    Selection { report, now: periods, before, is_billed }: Selection,
    customer: CustomerKey,
    now: Millis,
) -> Result<BillComparison, AdminStoreError> {
    let sites: BTreeSet<_> = periods.iter().chain(&before).map(|site_period| site_period.site.key).collect();
    let ids = DeviceMachines::load(&mut *report.store.reader().await?, sites).await?;
    let links = MachineLinks::load(&mut *report.store.reader().await?, customer).await?;

    let later = PricedSide::load(report.with_periods(periods), is_billed).await?;
    let Some(mut period) = later.describe(is_billed, now) else {
        return Ok(BillComparison { is_billed, ..BillComparison::default() });
    };
    let earlier = PricedSide::load(report.with_periods(before), is_billed).await?;
    let mut previous = earlier.describe(is_billed, now);

    let mut machines = BTreeMap::new();
    later.add_lines(&mut period, 1, &ids, &mut machines).await?;
    if let Some(previous) = &mut previous {
        earlier.add_lines(previous, 0, &ids, &mut machines).await?;
    }

    // A period without machines has no prices, and yet can be compared.
    let has_earlier_lines = machines.values().any(|machine| machine.sums[0].lines > 0);
    let has_later_lines = machines.values().any(|machine| machine.sums[1].lines > 0);
    let earlier_currency = previous.as_ref().and_then(|previous| previous.currency.clone());
    let currency = match (has_earlier_lines, has_later_lines) {
        (true, true) => earlier_currency.filter(|earlier| period.currency.as_ref() == Some(earlier)),
        (true, false) => earlier_currency,
        (false, _) => period.currency.clone(),
    };

    let first_day = &previous.as_ref().unwrap_or(&period).first_day;
    let mut replacements = replacement_texts(&links, &machines, first_day, &period.last_day);
    let mut differences = Vec::new();
    for (id, machine) in machines {
        differences.push(MachineDifference::new(machine, replacements.remove(&id), currency.as_deref()));
    }
    differences.sort_by_key(|machine| {
        Reverse((
            machine.amount_change.unwrap_or_default().0.unsigned_abs(),
            machine.pages_change.unsigned_abs(),
        ))
    });

    let amount_before = previous.as_ref().and_then(|previous| previous.amount).unwrap_or_default();
    let amount_change = currency.map(|_| period.amount.unwrap_or_default().plus(amount_before.negated()));
    let causes = causes(&differences);
    Ok(BillComparison {
        period: Some(period),
        previous,
        is_billed,
        amount_change,
        causes,
        machines: differences,
    })
}

/// Compares a customer's period with the one before.
///
/// # Errors
/// [`ActionError::NotFound`] for a customer outside the caller's scope, and [`ActionError::Invalid`] for wrong dates.
pub async fn compare_periods(
    store: &AdminStore,
    customer: &str,
    params: &ComparisonParams,
    now: Millis,
) -> Result<BillComparison, ActionError> {
    let customer = store.customer(customer).await?;

    let selection = match params.days(&customer.zone, now)? {
        Some(days) => select_days(store, &customer.name, days, &customer.zone, now).await?,
        None => {
            let month = (!params.month.is_empty()).then(|| params.month.parse::<Month>()).transpose();
            select_month(store, &customer.name, month.map_err(ActionError::invalid)?, now).await?
        }
    };
    Ok(Box::pin(compare(selection, customer.key, now)).await?)
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn compared_days_are_preceded_by_as_many_months_or_else_days() {
        assert_eq!(first_day_before(date(2026, 10, 1), date(2026, 12, 31)), date(2026, 7, 1));
        assert_eq!(first_day_before(date(2026, 3, 15), date(2026, 4, 14)), date(2026, 2, 15));
        assert_eq!(first_day_before(date(2026, 3, 1), date(2026, 3, 10)), date(2026, 2, 19));
        assert_eq!(first_day_before(date(2026, 3, 1), date(2026, 3, 1)), date(2026, 2, 28));
    }
}
