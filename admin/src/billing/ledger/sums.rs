//! The stored sums of each site's managed lines in the recent periods, so that a page need not compute a whole fleet.
//!
//! Invariant: sums from before an edit are never used. Those that only lack some readings are shown on the usage page of a large fleet,
//! with their time. Bills, exports, commands and the API compute them again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::AssertSqlSafe;

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::rows::{DeviceRange, site_rows};
use crate::billing::usage::{SiteUsage, UnclassifiedReason, UsageLine, UsageTotals};
use crate::database::{AdminStoreError, int, uint};
use crate::list::PAGE_ROWS;
use crate::model::{CustomerKey, SiteKey};
use crate::store::AdminStore;

/// Periods whose sums one transaction stores.
const PERIODS_PER_TRANSACTION: usize = 20;

/// A page recomputes outdated sums instead of showing them, if they have at most this many lines in all.
const MAX_COMPUTED_LINES: u64 = 2_000;
/// Sums that lack readings are stored again after this time.
const REFRESH_MS: u64 = 5 * 60_000;
/// One pass refreshes the oldest of those, until it has computed this many lines. The others wait for a later pass.
const MAX_REFRESHED_LINES: u64 = 25_000;

/// A line's total, part and id. The tuple is part of the stored JSON.
pub(crate) type RankedLine = (i64, i64, String);

/// The sums of the lines of one site and period.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PeriodSums {
    usage: SiteUsage,
    /// The number of devices and their unclassified pages, by reason.
    reasons: BTreeMap<UnclassifiedReason, (u64, i64)>,
    /// The lines with the most pages, the highest first. Stored sums have one, and [`load_next_highest`] loads the others.
    pub(crate) highest: Vec<RankedLine>,
    /// When they were computed, if readings have arrived since.
    #[serde(skip)]
    outdated_since: Option<Millis>,
}

impl PeriodSums {
    pub(crate) fn add(&mut self, line: &UsageLine) {
        self.usage.add(line);
        if let Some(reason) = line.unclassified_reason {
            add_reason(&mut self.reasons, reason, 1, line.unclassified_impressions());
        }
    }

    pub(crate) fn add_to(&self, totals: &mut UsageTotals, site_period: &SitePeriod) {
        totals.as_of = totals.as_of.into_iter().chain(self.outdated_since).min();
        if self.usage.devices > 0 {
            let usage = SiteUsage { customer: site_period.customer.clone(), ..self.usage.clone() };
            totals.all.add_sum(&usage);
            totals.site(&site_period.site.name).add_sum(&usage);
            for (reason, (devices, pages)) in &self.reasons {
                add_reason(&mut totals.reasons, *reason, *devices, *pages);
            }
        }
    }
}

fn add_reason(
    sums: &mut BTreeMap<UnclassifiedReason, (u64, i64)>,
    reason: UnclassifiedReason,
    devices: u64,
    pages: i64,
) {
    let (device_sum, page_sum) = sums.entry(reason).or_default();
    *device_sum += devices;
    *page_sum = page_sum.saturating_add(pages);
}

/// The primary key of a period's row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SumsKey {
    until_ms: i64,
    site: SiteKey,
    customer: CustomerKey,
}

fn key_of(site_period: &SitePeriod) -> SumsKey {
    SumsKey {
        until_ms: site_period.period.to.0.cast_signed(),
        site: site_period.site.key,
        customer: site_period.customer_key,
    }
}

/// A text of all that a period's sums depend on, apart from their key. A row with another stamp is invalid.
fn stamp_of(site_period: &SitePeriod) -> String {
    let SitePeriod { site, period, meters, is_final, final_at, .. } = site_period;
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "{version} {} {} {} {is_final} {} {}",
        site.revision,
        period.from.0,
        meters.stored(),
        final_at.is_some(),
        site_period.is_priced()
    )
}

/// A row of `ledger_sums`.
#[derive(sqlx::FromRow)]
struct SumsRow {
    until_ms: i64,
    site: SiteKey,
    customer: CustomerKey,
    stamp: String,
    intake_revision: i64,
    computed_ms: i64,
    sums: String,
}

impl SumsRow {
    fn key(&self) -> SumsKey {
        SumsKey { until_ms: self.until_ms, site: self.site, customer: self.customer }
    }

    fn outdated_since(&self, site_period: &SitePeriod) -> Option<Millis> {
        (self.intake_revision != site_period.site.intake_revision).then_some(Millis(uint(self.computed_ms)))
    }
}

/// Each period's row, unless that is missing or from before an edit. `sums` is the SQL expression to select for that
/// column.
async fn load_rows(
    store: &AdminStore,
    periods: &[SitePeriod],
    sums: &str,
) -> Result<Vec<Option<SumsRow>>, sqlx::Error> {
    let range = |field: fn(SumsKey) -> i64| {
        let values = periods.iter().map(key_of).map(field);
        [values.clone().min().unwrap_or(0), values.max().unwrap_or(0)]
    };
    let sql = format!(
        "SELECT until_ms, site, customer, stamp, intake_revision, computed_ms, {sums} AS sums FROM ledger_sums
         WHERE until_ms BETWEEN $1 AND $2 AND site BETWEEN $3 AND $4"
    );
    let bounds = range(|key| key.until_ms).into_iter().chain(range(|key| key.site.0));
    let rows = bounds.fold(sqlx::query_as(AssertSqlSafe(sql)), |rows, bound| rows.bind(bound));
    let rows: Vec<SumsRow> = rows.fetch_all(&mut *store.reader().await?).await?;

    let mut rows: BTreeMap<SumsKey, SumsRow> = rows.into_iter().map(|row| (row.key(), row)).collect();
    Ok(periods
        .iter()
        .map(|site_period| rows.remove(&key_of(site_period)).filter(|row| row.stamp == stamp_of(site_period)))
        .collect())
}

/// The valid sums of these periods. If they `may_lack_readings`, they include those that are only outdated.
pub(crate) async fn load(
    store: &AdminStore,
    periods: &[SitePeriod],
    may_lack_readings: bool,
) -> Result<Vec<Option<PeriodSums>>, sqlx::Error> {
    let decode = |(site_period, row): (&SitePeriod, Option<SumsRow>)| {
        let row = row.filter(|row| may_lack_readings || row.outdated_since(site_period).is_none())?;
        Some(PeriodSums {
            outdated_since: row.outdated_since(site_period),
            ..serde_json::from_str(&row.sums).ok()?
        })
    };
    let mut all: Vec<Option<PeriodSums>> =
        periods.iter().zip(load_rows(store, periods, "sums").await?).map(decode).collect();

    // Few outdated lines are cheap to compute, so their sums are dropped.
    let outdated = all.iter().flatten().filter(|sums| sums.outdated_since.is_some());
    if outdated.map(|sums| sums.usage.devices).sum::<u64>() <= MAX_COMPUTED_LINES {
        for sums in &mut all {
            if sums.as_ref().is_some_and(|sums| sums.outdated_since.is_some()) {
                *sums = None;
            }
        }
    }
    Ok(all)
}

/// For each period, the lines that follow [`PeriodSums::highest`]. The caller has loaded its sums from the same snapshot.
pub(crate) async fn load_next_highest(
    store: &AdminStore,
    periods: &[&SitePeriod],
) -> Result<Vec<Vec<RankedLine>>, sqlx::Error> {
    if periods.is_empty() {
        return Ok(Vec::new());
    }

    let mut keys = Vec::new();
    for (n, site_period) in periods.iter().enumerate() {
        let SumsKey { until_ms, site, customer } = key_of(site_period);
        keys.push(format!("({n}, {until_ms}, {site}, {customer})"));
    }
    let sql = format!(
        "SELECT (SELECT next_highest FROM ledger_sums WHERE until_ms = k.column2 AND site = k.column3 AND customer = k.column4)
         FROM (VALUES {}) k ORDER BY k.column1",
        keys.join(", ")
    );

    let query = sqlx::query_scalar(AssertSqlSafe(sql)).persistent(false);
    let rows: Vec<String> = query.fetch_all(&mut *store.reader().await?).await?;
    rows.iter()
        .map(|json| serde_json::from_str(json).map_err(|error| sqlx::Error::Decode(error.into())))
        .collect()
}

async fn compute(store: &AdminStore, site_period: &SitePeriod) -> Result<PeriodSums, AdminStoreError> {
    let mut sums = PeriodSums::default();
    let mut add_row = |row| {
        let line = UsageLine::from_row(row, site_period);
        if line.managed {
            sums.add(&line);
            sums.highest.push((line.used.total.unwrap_or(-1), line.basis.part, line.id));
        }
        Ok::<(), AdminStoreError>(())
    };
    site_rows(&mut *store.read.acquire().await?, site_period, DeviceRange::ALL, &mut add_row).await?;

    sums.highest.sort_unstable_by(|one, other| other.cmp(one));
    sums.highest.truncate(PAGE_ROWS as usize);
    Ok(sums)
}

/// Computes and stores the sums of those periods that have none since their last edit, or have lacked readings for some minutes.
pub(crate) async fn store_outdated(
    store: &AdminStore,
    periods: &[SitePeriod],
    now: Millis,
) -> Result<(), AdminStoreError> {
    let mut missing = Vec::new();
    let mut outdated = Vec::new();
    for (site_period, row) in periods.iter().zip(load_rows(store, periods, "''").await?) {
        match row.map(|row| row.outdated_since(site_period)) {
            _ if site_period.site.ended_ms.is_none() => {}
            None => missing.push(site_period),
            Some(Some(since)) if now.0.abs_diff(since.0) >= REFRESH_MS => outdated.push((since, site_period)),
            Some(_) => {}
        }
    }

    for periods in missing.chunks(PERIODS_PER_TRANSACTION) {
        compute_and_store(store, periods, now).await?;
    }

    outdated.sort_by_key(|(since, _)| Reverse(now.0.abs_diff(since.0)));
    let oldest_first: Vec<&SitePeriod> = outdated.into_iter().map(|(_, site_period)| site_period).collect();
    let mut lines = 0;
    for periods in oldest_first.chunks(PERIODS_PER_TRANSACTION) {
        lines += compute_and_store(store, periods, now).await?;
        if lines >= MAX_REFRESHED_LINES {
            break;
        }
    }
    Ok(())
}

/// Stores the sums of some periods in one transaction, and returns the number of their lines.
async fn compute_and_store(
    store: &AdminStore,
    periods: &[&SitePeriod],
    now: Millis,
) -> Result<u64, AdminStoreError> {
    // Rows are locked in the order of their keys, so that two servers cannot deadlock.
    let mut computed = BTreeMap::new();
    for &site_period in periods {
        computed.insert(key_of(site_period), (site_period, compute(store, site_period).await?));
    }

    let mut lines = 0;
    let mut tx = store.begin().await?;
    for (SumsKey { until_ms, site, customer }, (site_period, mut sums)) in computed {
        lines += sums.usage.devices;
        let next_highest = sums.highest.split_off(sums.highest.len().min(1));

        let put = sqlx::query(
            "INSERT INTO ledger_sums (until_ms, site, customer, stamp, sums, next_highest, intake_revision, computed_ms)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
             ON CONFLICT (until_ms, site, customer) DO UPDATE SET stamp = excluded.stamp, sums = excluded.sums,
                 next_highest = excluded.next_highest, intake_revision = excluded.intake_revision, computed_ms = excluded.computed_ms",
        );
        let put = put.bind(until_ms).bind(site).bind(customer).bind(stamp_of(site_period));
        let put = put.bind(serde_json::to_string(&sums).unwrap_or_default());
        let put = put.bind(serde_json::to_string(&next_highest).unwrap_or_default());
        put.bind(site_period.site.intake_revision).bind(int(now.0)?).execute(&mut *tx).await?;
    }
    tx.commit().await?;
    Ok(lines)
}

/// Deletes the sums of the periods that ended before a time.
pub(crate) async fn delete_before(store: &AdminStore, until: Millis) -> Result<(), AdminStoreError> {
    let until_ms = int(until.0)?;
    let any = sqlx::query("SELECT 1 FROM ledger_sums WHERE until_ms < $1 LIMIT 1").bind(until_ms);
    if any.fetch_optional(&store.read).await?.is_some() {
        store.execute(sqlx::query("DELETE FROM ledger_sums WHERE until_ms < $1").bind(until_ms)).await?;
    }
    Ok(())
}
