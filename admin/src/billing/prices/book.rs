//! The prices of a report's lines: stored for final periods, and computed for open ones.
//!
//! Ranges that are no billing period have no prices.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use serde::Serialize;
use sqlx::AnyConnection;
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, SitePeriod, every_site};
use crate::billing::ledger::rows::all_rows;
use crate::billing::money::Money;
use crate::billing::prices::bill::{LineToPrice, decode_price, price_bill};
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::prices::rating::{ChargeKind, LinePrice, PriceCharge};
use crate::billing::report::{UsageCursor, UsageReport};
use crate::billing::usage::UsageLine;
use crate::database::{AdminStoreError, fold_case, int};
use crate::model::{CustomerKey, SiteKey};

/// What amounts are summed by, within each customer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum AmountGroup {
    Customer,
    #[default]
    Site,
    CostCentre,
}

/// The amount of a customer, of one of its sites, or of one of its cost centres.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct AmountSum {
    pub customer: String,
    pub site: Option<String>,
    /// Also absent for the machines without one.
    pub cost_centre: Option<String>,
    pub currency: String,
    pub amount: Money,
    /// Unclassified pages, and those for which no plan has a price.
    pub unpriced_pages: i64,
    /// They add up to `amount`.
    pub(crate) charges: Vec<PriceCharge>,
    /// The base fees among them, with how often each was charged.
    #[serde(skip)]
    pub(crate) base_fees: BTreeMap<ChargedFee, u64>,
}

/// A base fee on one line: the line's days, and the fields of the [`PriceCharge`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChargedFee {
    pub(crate) first_day: String,
    pub(crate) days: u32,
    pub(crate) price: Money,
    pub(crate) amount: Money,
    pub(crate) shared_plan: Option<String>,
    pub(crate) late_period: Option<String>,
}

impl AmountSum {
    pub(super) fn add(&mut self, price: &LinePrice) {
        self.amount = self.amount.plus(price.amount);
        self.unpriced_pages = self.unpriced_pages.saturating_add(price.unpriced_pages());

        for charge in &price.charges {
            let order =
                |charge: &PriceCharge| (charge.late_period.clone(), charge.kind, Reverse(charge.price));
            match self.charges.binary_search_by_key(&order(charge), order) {
                Ok(n) => {
                    let sum = &mut self.charges[n];
                    sum.pages = sum.pages.saturating_add(charge.pages);
                    sum.amount = sum.amount.plus(charge.amount);
                }
                Err(n) => self.charges.insert(n, PriceCharge { shared_plan: None, ..charge.clone() }),
            }
        }

        for charge in price.charges.iter().filter(|charge| charge.kind == ChargeKind::BaseFee) {
            let fee = ChargedFee {
                first_day: price.first_day.clone(),
                days: price.days,
                price: charge.price.unwrap_or_default(),
                amount: charge.amount,
                shared_plan: charge.shared_plan.clone(),
                late_period: charge.late_period.clone(),
            };
            *self.base_fees.entry(fee).or_default() += 1;
        }
    }
}

/// Identifies a line of a bill.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LineKey {
    /// The end of its period.
    until: Millis,
    site: SiteKey,
    customer: CustomerKey,
    device: String,
    part: i64,
}

/// The prices of a report's lines.
#[derive(Default)]
pub struct PriceBook {
    prices: BTreeMap<LineKey, LinePrice>,
}

impl PriceBook {
    /// Loads the prices of all periods of a report.
    pub async fn load(report: &UsageReport) -> Result<Self, AdminStoreError> {
        Box::pin(Self::load_sites(report, None)).await
    }

    async fn load_sites(
        report: &UsageReport,
        only: Option<&BTreeSet<SiteKey>>,
    ) -> Result<Self, AdminStoreError> {
        let mut book = PriceBook::default();
        let mut db = report.store.reader().await?;
        let any_final =
            sqlx::query("SELECT 1 FROM bill_prices LIMIT 1").fetch_optional(&mut *db).await?.is_some();

        let mut open = BTreeMap::<CustomerKey, Vec<&SitePeriod>>::new();
        for site_period in &report.sites {
            if only.is_some_and(|sites| !sites.contains(&site_period.site.key)) {
                continue;
            }
            if site_period.is_final && any_final {
                book.add_final(&mut db, site_period).await?;
            } else if site_period.is_priced() {
                open.entry(site_period.customer_key).or_default().push(site_period);
            }
        }
        if open.is_empty() {
            return Ok(book);
        }

        // A seller's closing bill has a site that is no longer in its scope.
        let sites = every_site(&report.store, &mut db).await?;
        for (customer, wanted) in open {
            let plans = CustomerPlans::load(&mut db, customer).await?;
            book.add_open(&mut db, &plans, &sites, &wanted).await?;
        }
        Ok(book)
    }

    async fn add_final(
        &mut self,
        db: &mut AnyConnection,
        site_period: &SitePeriod,
    ) -> Result<(), AdminStoreError> {
        let rows = sqlx::query_as(
            "SELECT device, part, price FROM bill_prices WHERE until_ms = $1 AND site = $2 AND late_customer = $3",
        );
        let rows = rows
            .bind(int(site_period.period.to.0)?)
            .bind(site_period.site.key)
            .bind(site_period.late_customer().unwrap_or(CustomerKey::NONE));
        let rows: Vec<(String, i64, String)> = rows.fetch_all(db).await?;

        for (device, part, json) in rows {
            let key = LineKey {
                until: site_period.period.to,
                site: site_period.site.key,
                customer: site_period.customer_key,
                device,
                part,
            };
            self.prices.insert(key, decode_price(&json)?);
        }
        Ok(())
    }

    /// Prices some open periods of one customer, and the earlier open bills on which their prices depend. `sites` are
    /// all that the customer has or had.
    pub(crate) async fn add_open(
        &mut self,
        db: &mut AnyConnection,
        plans: &CustomerPlans,
        sites: &[SiteBilling],
        wanted: &[&SitePeriod],
    ) -> Result<(), AdminStoreError> {
        let Some(first) = wanted.first() else { return Ok(()) };

        let mut earlier = Vec::new();
        for periods in open_bills(sites, first.customer_key, wanted) {
            let mut lines = Vec::new();
            for site_period in &periods {
                for row in all_rows(db, site_period).await? {
                    lines.extend(LineToPrice::from_line(&UsageLine::from_row(row, site_period), site_period));
                }
            }

            let prices = price_bill(db, plans, &lines, &earlier).await?;
            for (line, price) in lines.into_iter().zip(prices) {
                if !line.is_late {
                    earlier.push((line.period.to, price.clone()));
                }
                let LineToPrice { site, customer, device, part, period, .. } = line;
                self.prices.insert(LineKey { until: period.to, site, customer, device, part }, price);
            }
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.prices.is_empty()
    }

    pub fn find(&self, line: &UsageLine) -> Option<&LinePrice> {
        self.prices.get(&LineKey {
            until: line.basis.until,
            site: line.key,
            customer: line.basis.customer_key,
            device: line.id.clone(),
            part: line.basis.part,
        })
    }

    /// A line of the report, with its price if it has one.
    pub fn priced(&self, line: UsageLine) -> UsageLine {
        UsageLine { price: self.find(&line).cloned(), ..line }
    }

    /// The amounts of the report's lines, by customer and name.
    pub async fn sums(
        &self,
        report: &UsageReport,
        by: AmountGroup,
    ) -> Result<Vec<AmountSum>, AdminStoreError> {
        if self.is_empty() {
            return Ok(Vec::new());
        }

        let mut sums = BTreeMap::<[String; 3], AmountSum>::new();
        let add = |line: UsageLine| {
            if let Some(price) = self.find(&line) {
                let customer = line.customer.unwrap_or_default();
                let currency = price.currency.clone();
                let site = (by == AmountGroup::Site).then_some(line.site);
                let cost_centre = price.cost_centre.clone().filter(|_| by == AmountGroup::CostCentre);

                let name = site.as_deref().or(cost_centre.as_deref()).unwrap_or_default();
                let key = [fold_case(&customer), fold_case(name), currency.clone()];
                let empty = AmountSum { customer, site, cost_centre, currency, ..AmountSum::default() };
                sums.entry(key).or_insert(empty).add(price);
            }
            Ok::<(), AdminStoreError>(())
        };

        report.each(add).await?;
        Ok(sums.into_values().collect())
    }
}

/// The open bills of a customer that decide the prices of the `wanted` periods, in the order of their ends. Each is a
/// list of periods.
fn open_bills(sites: &[SiteBilling], customer: CustomerKey, wanted: &[&SitePeriod]) -> Vec<Vec<SitePeriod>> {
    let mut bills = BTreeMap::<(Millis, Option<SiteKey>), Vec<SitePeriod>>::new();
    let mut ends = BTreeSet::new();
    for &site_period in wanted {
        if site_period.is_late {
            bills.insert((site_period.period.to, Some(site_period.site.key)), vec![site_period.clone()]);
        } else {
            ends.insert(site_period.period.to);
        }
    }

    let mut periods = Vec::new();
    for site in sites.iter().filter(|site| site.is_paid_by(customer)) {
        let begun = site
            .upcoming()
            .take_while(|site_period| ends.last().is_some_and(|last| site_period.period.to <= *last));
        periods.extend(begun.filter(|site_period| site_period.customer_key == customer));
    }

    let since = periods
        .iter()
        .filter(|site_period| ends.contains(&site_period.period.to))
        .map(|site_period| site_period.period.from)
        .min();
    for site_period in
        periods.into_iter().filter(|site_period| since.is_some_and(|since| site_period.period.to > since))
    {
        bills.entry((site_period.period.to, None)).or_default().push(site_period);
    }
    bills.into_values().collect()
}

/// Like [`UsageReport::page`], with prices.
pub async fn priced_page(
    report: &UsageReport,
    after: Option<UsageCursor>,
    limit: u32,
) -> Result<Vec<UsageLine>, AdminStoreError> {
    let lines = report.page(after, limit).await?;
    let sites: BTreeSet<SiteKey> = lines.iter().map(|line| line.key).collect();
    let book = Box::pin(PriceBook::load_sites(report, Some(&sites))).await?;
    Ok(lines.into_iter().map(|line| book.priced(line)).collect())
}
