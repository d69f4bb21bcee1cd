//! The effect of a change on the open bills. A preview makes the change in a transaction and rolls that back, so it shows
//! what the change itself will do.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use serde::Serialize;
use sqlx::{Any, AnyConnection, Transaction};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, SitePeriod, every_site, lock_billing, site_billing};
use crate::billing::ledger::rows::{DeviceRange, site_rows};
use crate::billing::machine::refresh::{refresh_in, refresh_machines};
use crate::billing::money::Money;
use crate::billing::prices::book::PriceBook;
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::usage::{SiteUsage, UsageLine};
use crate::database::AdminStoreError;
use crate::equipment::terms::apply_due_terms;
use crate::model::{CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// How many open periods of a site are compared. More exist only if no server ran for months.
const MAX_PERIODS: usize = 6;

/// The managed pages of one site and period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct BilledPages {
    pub total: i64,
    pub mono: i64,
    pub color: i64,
}

/// A bill that a change alters.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct BillEffect {
    pub customer: String,
    pub site: String,
    /// The days of the period.
    pub days: String,
    /// Its days until now, if the change alters them.
    pub days_before: Option<String>,
    /// Absent if the change creates this period.
    pub before: Option<BilledPages>,
    /// Absent if the change replaces this period.
    pub after: Option<BilledPages>,
    /// Absent without prices.
    pub amount_before: Option<BilledAmount>,
    pub amount_after: Option<BilledAmount>,
}

/// What the managed lines of one site and period cost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct BilledAmount {
    pub amount: Money,
    pub currency: String,
    pub unpriced_pages: i64,
}

impl BilledAmount {
    pub fn shown(&self) -> String {
        format!("{} {}", self.amount.shown(&self.currency), self.currency)
    }
}

#[derive(Default, PartialEq)]
struct OpenBill {
    days: String,
    pages: BilledPages,
    amount: Option<BilledAmount>,
    /// The change does not concern its site, but the site has a part of a shared plan.
    is_sharing: bool,
}

/// By customer, site and the period's beginning.
type OpenBills = BTreeMap<(String, String, Millis), OpenBill>;

/// A transaction that changes the bills of some sites, which it has locked.
pub(crate) struct BillChange {
    pub(crate) tx: Transaction<'static, Any>,
    /// The sites as they were when they were locked.
    pub(crate) sites: Vec<SiteBilling>,
    store: AdminStore,
    now: Millis,
    before: OpenBills,
}

impl BillChange {
    /// Begins a change of the sites in scope that `is_affected` selects.
    pub(crate) async fn begin(
        store: &AdminStore,
        is_affected: &(dyn Fn(&SiteBilling) -> bool + Sync),
        now: Millis,
    ) -> Result<Self, AdminStoreError> {
        Box::pin(refresh_machines(store)).await?;

        let mut tx = store.begin_account_change().await?;
        lock_billing(&mut tx).await?;
        let mut sites = site_billing(store, &mut tx, None).await?;
        sites.retain(|site| is_affected(site));
        for site in &sites {
            lock_site(&mut tx, site.key).await?;
        }

        let before = Box::pin(open_bills(store, &mut tx, &sites, now)).await?;
        Ok(BillChange { tx, sites, store: store.clone(), now, before })
    }

    /// Commits unless it is a preview, and returns the bills that differ.
    pub(crate) async fn finish(mut self, is_preview: bool) -> Result<Vec<BillEffect>, AdminStoreError> {
        refresh_in(&mut self.tx, self.now).await?;
        let mut sites = site_billing(&self.store, &mut self.tx, None).await?;
        sites.retain(|site| self.sites.iter().any(|locked| locked.key == site.key));
        for site in &sites {
            apply_due_terms(&mut self.tx, site.key, self.now).await?;
        }

        let after = Box::pin(open_bills(&self.store, &mut self.tx, &sites, self.now)).await?;
        if is_preview {
            self.tx.rollback().await?;
        } else {
            self.tx.commit().await?;
            self.store.notify_changed();
        }

        let keys: BTreeSet<_> = self.before.keys().chain(after.keys()).cloned().collect();
        let effects = keys.into_iter().filter_map(|key| {
            let before = self.before.get(&key);
            let after = after.get(&key);
            let bill = after.or(before).filter(|_| before != after)?;
            if bill.is_sharing && before.and(after).is_none() {
                return None;
            }

            let (customer, site, _) = key;
            Some(BillEffect {
                customer,
                site,
                days: bill.days.clone(),
                days_before: before.map(|old| old.days.clone()).filter(|old| *old != bill.days),
                before: before.map(|bill| bill.pages),
                after: after.map(|bill| bill.pages),
                amount_before: before.and_then(|bill| bill.amount.clone()),
                amount_after: after.and_then(|bill| bill.amount.clone()),
            })
        });
        Ok(effects.collect())
    }
}

impl BilledPages {
    /// Adds a sum of lines. A sheet counts as a page.
    pub fn add(&mut self, sum: &SiteUsage) {
        let pages = |impressions: Option<i64>, sheets: Option<u64>| {
            impressions.unwrap_or(0).saturating_add_unsigned(sheets.unwrap_or(0))
        };
        self.total = self.total.saturating_add(pages(sum.used.total, sum.by_unit.sheets));
        self.mono = self.mono.saturating_add(pages(sum.used.mono, sum.mono_sheets));
        self.color = self.color.saturating_add(pages(sum.used.color, None));
    }
}

/// The open periods of these sites that have begun and whose customer is in scope.
fn begun_periods<'a>(sites: impl Iterator<Item = &'a SiteBilling>, now: Millis) -> Vec<SitePeriod> {
    let upcoming = sites.flat_map(|site| site.upcoming().take(MAX_PERIODS));

    upcoming.filter(|open| open.customer.is_some() && open.period.has_begun(now)).collect()
}

/// Prices these periods. It appends to `periods` those of other sites that share a plan with them.
async fn price_periods(
    store: &AdminStore,
    db: &mut AnyConnection,
    periods: &mut Vec<SitePeriod>,
    now: Millis,
) -> Result<PriceBook, AdminStoreError> {
    let mut book = PriceBook::default();
    let changed: BTreeSet<SiteKey> = periods.iter().map(|open| open.site.key).collect();
    let customers: BTreeSet<CustomerKey> =
        periods.iter().filter(|open| open.is_priced()).map(|open| open.customer_key).collect();
    if customers.is_empty() {
        return Ok(book);
    }

    let all_sites = every_site(store, db).await?;
    for customer in customers {
        let plans = CustomerPlans::load(db, customer).await?;
        let mut sites: Vec<SiteBilling> =
            all_sites.iter().filter(|site| site.is_paid_by(customer)).cloned().collect();
        sites.retain(|site| plans.has_shared() || changed.contains(&site.key));

        let sharing = begun_periods(sites.iter().filter(|site| !changed.contains(&site.key)), now);
        periods.extend(sharing.into_iter().filter(|open| open.customer_key == customer));
        let wanted: Vec<&SitePeriod> = periods.iter().filter(|open| open.customer_key == customer).collect();
        book.add_open(db, &plans, &sites, &wanted).await?;
    }
    Ok(book)
}

async fn open_bills(
    store: &AdminStore,
    db: &mut AnyConnection,
    sites: &[SiteBilling],
    now: Millis,
) -> Result<OpenBills, AdminStoreError> {
    let mut periods = begun_periods(sites.iter(), now);
    let changed_count = periods.len();
    let prices = Box::pin(price_periods(store, db, &mut periods, now)).await?;

    let mut bills = OpenBills::new();
    for (n, site_period) in periods.iter().enumerate() {
        let key = (
            site_period.customer.clone().unwrap_or_default(),
            site_period.site.name.clone(),
            site_period.period.from,
        );
        let empty = OpenBill {
            days: site_period.period.days(&site_period.zone),
            is_sharing: n >= changed_count,
            ..OpenBill::default()
        };
        let bill = bills.entry(key).or_insert(empty);

        let mut sum = SiteUsage::default();
        let mut add_row = |row| {
            let line = UsageLine::from_row(row, site_period);
            if line.managed {
                sum.add(&line);
            }
            if let Some(price) = prices.find(&line) {
                let billed = bill.amount.get_or_insert_default();
                billed.amount = billed.amount.plus(price.amount);
                billed.currency.clone_from(&price.currency);
                billed.unpriced_pages = billed.unpriced_pages.saturating_add(price.unpriced_pages());
            }
            Ok::<(), AdminStoreError>(())
        };
        site_rows(db, site_period, DeviceRange::ALL, &mut add_row).await?;
        bill.pages.add(&sum);
    }
    Ok(bills)
}
