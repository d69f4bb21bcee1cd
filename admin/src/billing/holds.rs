//! Bills on hold: a priced period stays open beyond its day while a finding says that its amount is wrong.
//!
//! The findings alone decide that (`CheckKind::holds_bill`). The stored holds only repeat the result of the last pass that finalises
//! bills, for the alert and for the status of a period.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use quire_web::counted;

use crate::billing::calendar::{SitePeriod, lock_billing};
use crate::billing::checks::report_checks;
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::database::{AdminStoreError, int};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;

/// The hold of a customer's earliest due bill.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FindingHold {
    until_ms: i64,
    /// `January 2027, 3 findings`.
    text: String,
}

/// A stored hold.
#[derive(Debug, sqlx::FromRow)]
pub(crate) struct HeldBill {
    pub(crate) customer: String,
    /// One of its sites; 0 if it has sold all.
    pub(crate) site: SiteKey,
    pub(crate) held_since_ms: i64,
    pub(crate) held_text: String,
}

/// The number of findings that hold each of these open periods, by site.
async fn count_findings(
    store: &AdminStore,
    periods: &[&SitePeriod],
    now: Millis,
) -> Result<BTreeMap<SiteKey, u64>, ActionError> {
    let periods = BTreeMap::from_iter(periods.iter().map(|open| (open.site.key, open.period)));
    let mut report = usage_report(store, &UsageQuery::new(UsagePeriod::Open), now).await?;
    report.sites.retain(|open| periods.get(&open.site.key) == Some(&open.period));

    let mut counts = BTreeMap::new();
    for line in report_checks(store, report, now).await?.iter().filter(|line| line.holds_bill) {
        *counts.entry(line.site_key).or_default() += 1;
    }
    Ok(counts)
}

/// The customers whose earliest bill among the `due` periods is held by findings.
pub(super) async fn find_holds(
    store: &AdminStore,
    due: &[SitePeriod],
    now: Millis,
) -> Result<BTreeMap<CustomerKey, FindingHold>, AdminStoreError> {
    let mut bills = BTreeMap::<CustomerKey, Vec<&SitePeriod>>::new();
    for open in due.iter().filter(|open| open.has_plans) {
        bills.entry(open.customer_key).or_default().push(open);
    }
    for periods in bills.values_mut() {
        let earliest = periods.iter().map(|open| open.period.to).min();
        periods.retain(|open| Some(open.period.to) == earliest);
    }
    if bills.is_empty() {
        return Ok(BTreeMap::new());
    }

    let periods: Vec<&SitePeriod> = bills.values().flatten().copied().collect();
    let counts = Box::pin(count_findings(store, &periods, now)).await.map_err(|error| match error {
        ActionError::Store(error) => error,
        // No name is looked up, so nothing else is expected. If it happens, no bill must become final unchecked.
        other => sqlx::Error::Protocol(other.to_string()).into(),
    })?;

    let mut holds = BTreeMap::new();
    for (customer, periods) in bills {
        let count: u64 = periods.iter().filter_map(|open| counts.get(&open.site.key)).sum();
        if count > 0 {
            let text = format!("{}, {}", periods[0].month().long(), counted(&count, "finding"));
            holds.insert(customer, FindingHold { until_ms: int(periods[0].period.to.0)?, text });
        }
    }
    Ok(holds)
}

/// Makes these the only stored holds. It writes nothing if they are stored already.
pub(super) async fn store_holds(
    store: &AdminStore,
    holds: &BTreeMap<CustomerKey, FindingHold>,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let stored =
        sqlx::query_as("SELECT key, held_until_ms, held_text FROM customers WHERE held_until_ms IS NOT NULL");
    let stored: Vec<(CustomerKey, i64, String)> = stored.fetch_all(&store.read).await?;
    let stored =
        stored.into_iter().map(|(customer, until_ms, text)| (customer, FindingHold { until_ms, text }));
    let stored = BTreeMap::from_iter(stored);
    if stored == *holds {
        return Ok(());
    }

    // One transaction, so that the alert names all bills of a day at once.
    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    for customer in stored.keys().filter(|customer| !holds.contains_key(customer)) {
        let release = sqlx::query(
            "UPDATE customers SET held_until_ms = NULL, held_since_ms = NULL, held_text = NULL WHERE key = $1",
        );
        release.bind(*customer).execute(&mut *tx).await?;
    }
    for (customer, hold) in holds {
        let put = sqlx::query(
            "UPDATE customers SET held_since_ms = CASE WHEN held_until_ms = $2 THEN held_since_ms ELSE $3 END,
                 held_until_ms = $2, held_text = $4 WHERE key = $1",
        );
        put.bind(*customer).bind(hold.until_ms).bind(int(now.0)?).bind(&hold.text).execute(&mut *tx).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// The bills that findings hold, by customer. One that another server has finalised meanwhile is left out.
pub(crate) async fn held_bills(store: &AdminStore) -> Result<Vec<HeldBill>, sqlx::Error> {
    let held = sqlx::query_as(
        "SELECT c.name AS customer, coalesce((SELECT min(s.key) FROM sites s WHERE s.customer = c.key), 0) AS site,
                c.held_since_ms, c.held_text
         FROM customers c WHERE c.held_until_ms IS NOT NULL
             AND NOT EXISTS (SELECT 1 FROM bill_periods p WHERE p.until_ms = c.held_until_ms AND p.customer = c.key)
         ORDER BY c.folded",
    );
    held.fetch_all(&store.read).await
}
