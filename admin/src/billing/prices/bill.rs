//! The prices of one bill: of all of a customer's periods that end at one time, or of the late pages of one sold site.
//!
//! A bill is always priced whole, so a line's amount does not depend on what a report selects.

use std::collections::{BTreeMap, BTreeSet};

use jiff::ToSpan as _;
use jiff::civil::Date;
use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::billing::adjustments::rows::moved_after_bill;
use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::days::LineDays;
use crate::billing::money::Money;
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::prices::rating::{
    ChargeKind, LinePrice, PriceCharge, RatedLine, new_charge, rate, rate_late,
};
use crate::billing::usage::{LatePages, UsageLine};
use crate::database::{AdminStoreError, insert_all, int};
use crate::model::period::Period;
use crate::model::{CustomerKey, SiteKey};

/// A managed line of a period that is open or is becoming final.
pub(crate) struct LineToPrice {
    pub(super) site: SiteKey,
    pub(super) device: String,
    pub(super) part: i64,
    pub(super) customer: CustomerKey,
    pub(super) is_late: bool,
    pub(super) period: Period,
    period_first_day: Date,
    billing_day: i8,
    days: LineDays,
    /// Mono, colour and unclassified pages, including the late ones.
    pages: [i64; 3],
    late: Vec<LatePages>,
    adjusted: Option<Money>,
}

impl LineToPrice {
    /// `None` unless the line is managed, and its customer has plans.
    pub(crate) fn from_line(line: &UsageLine, site_period: &SitePeriod) -> Option<Self> {
        let days = line.basis.days.filter(|_| line.managed)?;
        let billing_day = site_period.site.payer_after(site_period.period.from).schedule.billing_day;

        Some(LineToPrice {
            site: site_period.site.key,
            device: line.id.clone(),
            part: line.basis.part,
            customer: site_period.customer_key,
            is_late: site_period.is_late,
            period: site_period.period,
            period_first_day: site_period.first_day,
            billing_day: i8::try_from(billing_day).unwrap_or(1),
            days,
            pages: [line.used.mono, line.used.color, line.used.unclassified].map(|pages| pages.unwrap_or(0)),
            late: line.basis.late.clone(),
            adjusted: line.adjusted.as_ref().and_then(|adjusted| adjusted.amount),
        })
    }
}

pub(super) fn decode_price(json: &str) -> Result<LinePrice, sqlx::Error> {
    serde_json::from_str(json).map_err(|error| sqlx::Error::Decode(error.into()))
}

/// A line of a final bill.
struct BilledLine {
    until: Millis,
    site: SiteKey,
    device: String,
    is_late: bool,
    price: LinePrice,
}

impl BilledLine {
    /// The lines of a customer's bills that end after a time.
    async fn load(
        db: &mut AnyConnection,
        customer: CustomerKey,
        after: Millis,
    ) -> Result<Vec<Self>, AdminStoreError> {
        let rows = sqlx::query_as::<_, (i64, SiteKey, String, CustomerKey, String)>(
            "SELECT until_ms, site, device, late_customer, price FROM bill_prices WHERE customer = $1 AND until_ms > $2",
        );
        let rows = rows.bind(customer).bind(int(after.0)?).fetch_all(db).await?;

        let mut lines = Vec::new();
        for (until_ms, site, device, late_customer, json) in rows {
            let until = Millis(until_ms.cast_unsigned());
            lines.push(BilledLine {
                until,
                site,
                device,
                is_late: late_customer != CustomerKey::NONE,
                price: decode_price(&json)?,
            });
        }
        Ok(lines)
    }
}

/// The machine of each device of some sites, also of those that were merged into another.
pub(crate) struct DeviceMachines(BTreeMap<SiteKey, BTreeMap<String, String>>);

impl DeviceMachines {
    pub(crate) async fn load(db: &mut AnyConnection, sites: BTreeSet<SiteKey>) -> Result<Self, sqlx::Error> {
        let mut machines = BTreeMap::new();
        for site in sites {
            // If a device has two rows, the later one wins, which is that of its own source.
            let rows = sqlx::query_as::<_, (String, String, i64)>(
                "SELECT b.id, m.machine, CAST(0 AS BIGINT) FROM became b JOIN machine_sources m ON m.site = b.site AND m.device = b.device
                 WHERE b.site = $1 UNION ALL SELECT device, machine, 1 FROM machine_sources WHERE site = $1 ORDER BY 3",
            );
            let rows = rows.bind(site).fetch_all(&mut *db).await?;
            machines.insert(site, rows.into_iter().map(|(device, machine, _)| (device, machine)).collect());
        }
        Ok(DeviceMachines(machines))
    }

    pub(crate) fn machine_of(&self, site: SiteKey, device: &str) -> String {
        let machine = self.0.get(&site).and_then(|machines| machines.get(device));

        machine.map_or(device, String::as_str).to_owned()
    }
}

/// The input for pricing one bill. No I/O.
struct BillPricing<'a> {
    plans: &'a CustomerPlans,
    billing_day: i8,
    lines: &'a [LineToPrice],
    machines: DeviceMachines,
    /// The final lines that share days with its period, or with those of its late pages.
    billed: Vec<BilledLine>,
    /// Whether the customer has any final line.
    was_billed: bool,
}

impl BillPricing<'_> {
    /// Prepares a line for rating. It drops the leading days before the period for which nothing is due: those without a plan, and
    /// those of a shared plan that other machines were billed for.
    fn to_rated(&self, line: &LineToPrice) -> RatedLine {
        let machine = self.machines.machine_of(line.site, &line.device);
        let is_due = |day: Date| {
            day >= line.period_first_day
                || self
                    .plans
                    .plan_on(&machine, day)
                    .is_some_and(|(_, terms)| !(terms.shared && self.was_billed))
        };

        let mut days = line.days;
        while days.count > 0 && !is_due(days.first) {
            days = LineDays { first: days.first.saturating_add(1.days()), count: days.count - 1 };
        }
        RatedLine { machine, days, pages: line.pages }
    }

    /// All that was already billed for the final period of some late pages: its own lines, and its late pages on later bills. It is
    /// empty if that period had no prices.
    fn billed_for(&self, late: &LatePages) -> Vec<RatedLine> {
        let period_name = late.last_day.to_string();
        let mut own = Vec::new();
        let mut later = Vec::new();

        for line in self.billed.iter().filter(|line| line.until > late.period.from) {
            let machine = self.machines.machine_of(line.site, &line.device);
            if let Some(days) = line.price.billed_days().filter(|days| days.first <= late.last_day) {
                own.push(RatedLine { machine: machine.clone(), days, pages: line.price.pages(None) });
            }
            later.push((machine, line.price.pages(Some(&period_name))));
        }
        if own.is_empty() {
            return own;
        }

        let days = longest_days(&own);
        let later: Vec<RatedLine> = later
            .into_iter()
            .filter(|(_, pages)| *pages != [0; 3])
            .map(|(machine, pages)| {
                let days = days.get(machine.as_str()).copied().unwrap_or(LineDays::none_on(late.last_day));
                RatedLine { machine, days, pages }
            })
            .collect();
        own.extend(later);
        own
    }

    /// Takes the late pages off the `rated` lines, and returns what they cost in their own periods.
    fn charge_late_pages(&self, rated: &mut [RatedLine]) -> Vec<Vec<PriceCharge>> {
        let mut by_period = BTreeMap::<Date, Vec<(usize, &LatePages)>>::new();
        for (n, line) in self.lines.iter().enumerate() {
            for late in &line.late {
                by_period.entry(late.last_day).or_default().push((n, late));
            }
        }

        let mut charges = vec![Vec::new(); rated.len()];
        for (last_day, members) in by_period {
            let billed = self.billed_for(members[0].1);
            if billed.is_empty() {
                continue;
            }

            let billed_days = longest_days(&billed);
            let mut lines = Vec::new();
            for (n, late) in &members {
                let line = &mut rated[*n];
                line.pages[0] -= late.pages[0];
                line.pages[1] -= late.pages[1];

                let days = billed_days.get(line.machine.as_str()).copied().filter(|_| late.days.count == 0);
                let pages = [late.pages[0], late.pages[1], 0];
                lines.push(RatedLine {
                    machine: line.machine.clone(),
                    days: days.unwrap_or(late.days),
                    pages,
                });
            }

            let late_charges = rate_late(self.plans, self.billing_day, &lines, &billed);
            for ((n, _), of_line) in members.iter().zip(late_charges) {
                let due = of_line.into_iter().filter(|charge| charge.pages != 0 || charge.amount.0 != 0);
                charges[*n].extend(
                    due.map(|charge| PriceCharge { late_period: Some(last_day.to_string()), ..charge }),
                );
            }
        }
        charges
    }

    fn prices(&self, closing: &[LinePrice]) -> Vec<LinePrice> {
        let mut rated: Vec<RatedLine> = self.lines.iter().map(|line| self.to_rated(line)).collect();
        let late = self.charge_late_pages(&mut rated);
        let mut charges = rate(self.plans, self.billing_day, &rated, closing);

        for ((charges, late), line) in charges.iter_mut().zip(late).zip(self.lines) {
            charges.extend(late);
            if let Some(amount) = line.adjusted {
                charges.push(new_charge(ChargeKind::Adjustment, 0, None, amount.0.into()));
            }
        }

        let has_plan = rated.iter().any(|line| self.plans.plan_on(&line.machine, line.days.last()).is_some());
        if !has_plan && charges.iter().flatten().all(|charge| charge.kind == ChargeKind::Unpriced) {
            return Vec::new();
        }
        rated.iter().zip(charges).map(|(line, charges)| LinePrice::new(self.plans, line, charges)).collect()
    }
}

/// The days of each machine's longest line.
fn longest_days(lines: &[RatedLine]) -> BTreeMap<&str, LineDays> {
    let mut longest = BTreeMap::new();
    for line in lines {
        let days = longest.entry(line.machine.as_str()).or_insert(line.days);
        if days.count < line.days.count {
            *days = line.days;
        }
    }
    longest
}

/// The price of each line of a bill; empty if no line has a plan. `open` has the line prices of the customer's earlier
/// bills that are not final, each with its bill's end.
pub(super) async fn price_bill(
    db: &mut AnyConnection,
    plans: &CustomerPlans,
    lines: &[LineToPrice],
    open: &[(Millis, LinePrice)],
) -> Result<Vec<LinePrice>, AdminStoreError> {
    let Some(first) = lines.iter().min_by_key(|line| line.period.from) else { return Ok(Vec::new()) };
    let late_since = lines.iter().flat_map(|line| &line.late).map(|late| late.period.from).min();
    let billed = BilledLine::load(db, first.customer, late_since.unwrap_or(first.period.from)).await?;
    let any = sqlx::query("SELECT 1 FROM bill_prices WHERE customer = $1 LIMIT 1").bind(first.customer);
    let was_billed = any.fetch_optional(&mut *db).await?.is_some();

    // The lines of the closing bills that end within this bill's period.
    let stored = billed.iter().filter(|line| !line.is_late).map(|line| (line.until, &line.price));
    let all = stored.chain(open.iter().map(|(until, price)| (*until, price)));
    let within =
        all.filter(|(until, _)| !first.is_late && first.period.from < *until && *until <= first.period.to);
    let closing: Vec<LinePrice> = within.map(|(_, price)| price.clone()).collect();

    let sites = lines.iter().map(|line| line.site).chain(billed.iter().map(|line| line.site));
    let machines = DeviceMachines::load(db, sites.collect()).await?;

    let pricing = BillPricing { plans, billing_day: first.billing_day, lines, machines, billed, was_billed };
    Ok(pricing.prices(&closing))
}

/// By how much a final bill would differ if a device's `to_color` pages had been colour instead of mono, and the currency.
/// `None` unless that device has a final price.
pub(crate) async fn price_of_correction(
    db: &mut AnyConnection,
    billed: &SitePeriod,
    device: &str,
    to_color: i64,
) -> Result<Option<(Money, String)>, AdminStoreError> {
    let plans = CustomerPlans::load(db, billed.customer_key).await?;
    let mut lines = BilledLine::load(db, billed.customer_key, billed.period.from).await?;
    lines.retain(|line| {
        line.until <= billed.period.to && !line.is_late && line.price.currency == plans.currency
    });

    let position = |site: SiteKey, device: &str| {
        let of_device = (0..lines.len()).filter(|n| lines[*n].site == site && lines[*n].device == device);
        of_device.max_by_key(|n| lines[*n].price.days)
    };
    let Some(own) = position(billed.site.key, device) else { return Ok(None) };

    let machines = DeviceMachines::load(db, lines.iter().map(|line| line.site).collect()).await?;
    let mut rated = Vec::from_iter(lines.iter().map(|line| RatedLine {
        machine: machines.machine_of(line.site, &line.device),
        days: line.price.billed_days().unwrap_or(LineDays::none_on(billed.first_day)),
        pages: line.price.pages(None),
    }));
    let move_pages = |line: &mut RatedLine, to_color: i64| {
        line.pages[0] -= to_color;
        line.pages[1] += to_color;
    };
    for (site, device, moved) in moved_after_bill(db, billed.period).await? {
        if let Some(n) = position(site, &device) {
            move_pages(&mut rated[n], moved);
        }
    }

    let billing_day = billed.site.payer_after(billed.period.from).schedule.billing_day;
    let amount = |rated: &[RatedLine]| {
        let charges = rate(&plans, i8::try_from(billing_day).unwrap_or(1), rated, &[]);
        charges.iter().flatten().fold(Money::default(), |sum, charge| sum.plus(charge.amount))
    };
    let before = amount(&rated);
    move_pages(&mut rated[own], to_color);
    Ok(Some((amount(&rated).plus(before.negated()), plans.currency)))
}

/// Stores the prices of the lines that become final together: a customer's bill, and the late bills of its sites.
pub(crate) async fn store_final(
    db: &mut AnyConnection,
    lines: Vec<LineToPrice>,
) -> Result<(), AdminStoreError> {
    let mut bills = BTreeMap::<(CustomerKey, Option<SiteKey>), Vec<LineToPrice>>::new();
    for line in lines {
        bills.entry((line.customer, line.is_late.then_some(line.site))).or_default().push(line);
    }

    for ((customer, _), lines) in bills {
        let plans = CustomerPlans::load(db, customer).await?;
        let prices = price_bill(db, &plans, &lines, &[]).await?;
        let rows: Vec<(LineToPrice, LinePrice)> = lines.into_iter().zip(prices).collect();

        let into = "bill_prices (until_ms, site, device, part, customer, late_customer, price)";
        insert_all(db, into, "", &rows, |insert, (line, price)| {
            let insert = insert.bind(line.period.to.0.cast_signed()).bind(line.site).bind(&line.device);
            let insert = insert.bind(line.part).bind(line.customer);
            insert
                .bind(if line.is_late { line.customer } else { CustomerKey::NONE })
                .bind(serde_json::json!(price).to_string())
        })
        .await?;
    }
    Ok(())
}
