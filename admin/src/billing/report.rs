//! The usage report: which period of each site a selection means, and its lines.
//!
//! Lines are read one site at a time, by key, so memory does not grow with the fleet.
//!
//! Invariant: a report's periods, lines, prices and statements come from one snapshot, even if a bill becomes final meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;

use crate::billing::calendar::{SiteBilling, SitePeriod, every_site, stored_zone};
use crate::billing::ledger::rows::{LedgerRow, all_rows, late_candidates, site_rows};
use crate::billing::ledger::sums::{self, PeriodSums};
use crate::billing::machine::refresh::try_refresh_machines;
use crate::billing::usage::{SiteUsage, UsageLine, UsageTotals};
use crate::database::{self, AdminStoreError, fold_case, int, uint};
use crate::list::{ListFilter, ManagedFilter, PAGE_ROWS};
use crate::model::ActionError;
use crate::model::period::{DAY_MS, Month, Period};
use crate::store::AdminStore;

/// The time that a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsagePeriod {
    /// Each site's billing period whose last day lies in this month.
    Month(Month),
    /// The same for all sites. It is final for those that were billed for exactly this period.
    Exact(Period),
    /// The final periods that end at this time.
    Billed(Millis),
    /// Each site's first period that is not final.
    Open,
    /// All billing periods that end after this time, and each site's last one before.
    Since(Millis),
}

/// A kind of line that a report can be restricted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum UsageSubset {
    /// Mono and colour do not add up to the total.
    Unclassified,
    /// The start or the end was typed in.
    Typed,
    /// Not read in the period.
    Silent,
}

/// The selection of a report.
#[derive(Clone, Debug)]
pub struct UsageQuery {
    pub period: UsagePeriod,
    pub site: Option<String>,
    /// The customer that is billed. A final period stays with the customer that had the site then.
    pub customer: Option<String>,
    pub managed: ManagedFilter,
    /// Words that must all occur in a line's texts.
    pub text: String,
    pub only: Option<UsageSubset>,
    /// Only these devices, each with the name of its site.
    pub devices: Option<Vec<(String, String)>>,
}

impl UsageQuery {
    /// The devices of a list's filter. Unlike in other lists, its customer is the one that is billed.
    pub(crate) fn of(period: UsagePeriod, filter: &ListFilter) -> Self {
        let ListFilter { site, customer, managed } = filter.clone();
        UsageQuery { site, customer, managed: managed.unwrap_or_default(), ..UsageQuery::new(period) }
    }

    /// All devices.
    pub fn new(period: UsagePeriod) -> Self {
        UsageQuery {
            period,
            site: None,
            customer: None,
            managed: ManagedFilter::All,
            text: String::new(),
            only: None,
            devices: None,
        }
    }
}

/// The lines that [`UsageReport::summarize`] hands over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WantedLines {
    None,
    /// At least one page of those with the highest totals. The sums of a large fleet may then lack the latest readings.
    Highest,
    All,
}

/// No period is longer, also after a change of the schedule.
const LONGEST_PERIOD_MS: u64 = 190 * DAY_MS;

/// Devices fetched by one query of a page.
const DEVICES_PER_QUERY: i64 = 1_000;

/// A line's position has the key of its site in the lowest bits. The number of the site's period and the line's part follow.
const PERIOD_SHIFT: u32 = 32;
const PART_SHIFT: u32 = 44;

/// The id and [`UsageLine::position`] of the line after which a listing continues.
pub type UsageCursor = (String, i64);

/// A row of `bill_periods`, or the late lines of a former customer in it.
#[derive(sqlx::FromRow)]
struct FinalPeriodRow {
    site: i64,
    from_ms: i64,
    until_ms: i64,
    customer_key: Option<i64>,
    time_zone: Option<String>,
    /// `None` outside the caller's scope.
    customer: Option<String>,
    is_late: i64,
}

/// A selection whose periods are resolved.
#[derive(Debug)]
pub struct UsageReport {
    /// It has the snapshot.
    pub(super) store: AdminStore,
    query: UsageQuery,
    terms: Vec<String>,
    now: Millis,
    /// By the key of the site.
    pub(crate) sites: Vec<SitePeriod>,
}

/// Resolves a selection.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown site or customer, and [`ActionError::Invalid`] for a period that has
/// not begun: in its report, every device would pass for one that could not be read.
pub async fn usage_report(
    store: &AdminStore,
    query: &UsageQuery,
    now: Millis,
) -> Result<UsageReport, ActionError> {
    let customer = match &query.customer {
        Some(name) => Some(store.customer(name).await?.name),
        None => None,
    };
    if !store.has_snapshot() && !matches!(query.period, UsagePeriod::Billed(_)) {
        try_refresh_machines(store).await;
    }

    let store = &store.with_snapshot().await?;
    let mut sites = every_site(store, &mut *store.reader().await?).await?;
    let mut billed = final_periods(store, query.period).await?;
    // A customer that has sold a site keeps its bills, but has nothing to check there.
    sites.retain(|site| match query.period {
        UsagePeriod::Open => store.sees_customer(site.customer_key),
        _ => {
            site.has_visible_payer()
                || billed.get(&site.key).is_some_and(|rows| rows.iter().any(|row| row.customer.is_some()))
        }
    });
    if let Some(name) = &query.site {
        let folded = fold_case(name);
        sites.retain(|site| site.folded == folded);
        sites.first().ok_or_else(|| ActionError::no_site(name))?;
    }
    sites.retain(|site| {
        query.devices.as_ref().is_none_or(|devices| devices.iter().any(|it| it.0 == site.name))
    });
    let resolve = |site: SiteBilling| {
        resolve(store, billed.remove(&site.key).unwrap_or_default(), &site, (query.period, now))
    };
    let mut sites: Vec<SitePeriod> = sites.into_iter().flat_map(resolve).collect();
    if sites.iter().any(|of| !of.is_final) && query.period != UsagePeriod::Open {
        Box::pin(add_late_periods(store, &mut sites)).await?;
    }
    sites.retain(|of| {
        of.period.has_begun(now) && of.customer.is_some() && (customer.is_none() || of.customer == customer)
    });
    if query.site.is_none() && sites.iter().any(|of| of.is_final) {
        // A final report stays as it was sent: without the sites whose billing began later.
        sites.retain(|of| {
            of.is_final || of.site.billed_from_ms.is_none_or(|began| uint(began) < of.period.to.0)
        });
    }
    if let UsagePeriod::Month(month) = query.period
        && sites.is_empty()
        && !month.period(&store.zone()).has_begun(now)
    {
        return Err(ActionError::Invalid(format!("the period of {} has not begun", month.long())));
    }
    let terms = quire_web::search::terms(&query.text);
    Ok(UsageReport { store: store.clone(), query: query.clone(), terms, now, sites })
}

/// The final periods that a selection may mean, by site.
async fn final_periods(
    store: &AdminStore,
    period: UsagePeriod,
) -> Result<BTreeMap<i64, Vec<FinalPeriodRow>>, AdminStoreError> {
    let mut conditions = database::SqlConditions::new(store.kind);
    match period {
        UsagePeriod::Open => return Ok(BTreeMap::new()),
        UsagePeriod::Month(month) => conditions.and_if("p.month = ?", Some(month.short().as_str())),
        UsagePeriod::Billed(until) => conditions.and_if("p.until_ms = ?", Some(int(until.0)?)),
        UsagePeriod::Since(since) => {
            conditions.and_if("p.until_ms > ?", Some(int(since.0.saturating_sub(LONGEST_PERIOD_MS))?))
        }
        UsagePeriod::Exact(period) => {
            conditions.and_if("p.from_ms = ?", Some(int(period.from.0)?));
            conditions.and_if("p.until_ms = ?", Some(int(period.to.0)?));
        }
    }
    let sql = store.scoped(format!(
        "SELECT p.site, p.from_ms, p.until_ms, p.time_zone, p.customer AS customer_key, c.name AS customer, p.is_late
         FROM (SELECT site, month, from_ms, until_ms, time_zone, customer, CAST(0 AS BIGINT) AS is_late FROM bill_periods
               UNION ALL SELECT p.site, p.month, p.from_ms, p.until_ms, p.time_zone, b.late_customer, 1
               FROM (SELECT DISTINCT until_ms, site, late_customer FROM bills WHERE late_customer > 0) b
               JOIN bill_periods p ON p.until_ms = b.until_ms AND p.site = b.site) p
         LEFT JOIN customers c ON c.key = p.customer WHERE {} ORDER BY p.until_ms, p.is_late, p.customer",
        conditions.sql()
    ));
    let rows: Vec<FinalPeriodRow> = conditions.query(sql).fetch_all(&mut *store.reader().await?).await?;
    let mut periods = BTreeMap::<i64, Vec<_>>::new();
    rows.into_iter().for_each(|row| periods.entry(row.site).or_default().push(row));
    Ok(periods)
}

/// A site's periods in a selection, in time order.
fn resolve(
    store: &AdminStore,
    billed: Vec<FinalPeriodRow>,
    site: &SiteBilling,
    (asked, now): (UsagePeriod, Millis),
) -> Vec<SitePeriod> {
    let stored = |row: FinalPeriodRow| {
        let period = Period { from: Millis(uint(row.from_ms)), to: Millis(uint(row.until_ms)) };
        let mut of = SitePeriod {
            zone: stored_zone(store, row.time_zone.as_deref()),
            is_final: true,
            is_late: row.is_late == 1,
            ..site.period(site.payer_after(period.from), period)
        };
        // The lines of the first release have neither a customer nor a managed flag, and follow their site.
        if let Some(key) = row.customer_key {
            of.customer_key = key;
            of.customer = row.customer;
            of.site.revision = 0;
            of.site.intake_revision = 0;
        }
        of
    };
    let mut periods: Vec<SitePeriod> = billed.into_iter().map(stored).collect();
    let mut open = match asked {
        UsagePeriod::Billed(_) => Vec::new(),
        UsagePeriod::Exact(period) => site.parts_of(period),
        UsagePeriod::Month(month) => site.periods_in(month),
        UsagePeriod::Open => site.open_period().into_iter().collect(),
        UsagePeriod::Since(since) => {
            let first = periods.iter().map(|of| of.period.to).filter(|to| *to <= since).max();
            periods.retain(|of| Some(of.period.to) >= first);
            site.upcoming().take_while(|of| of.period.has_begun(now)).collect()
        }
    };
    open.retain(|of| periods.is_empty() || of.final_at.is_some());
    periods.append(&mut open);
    periods
}

/// Adds, after each site's first open period, one for each former customer that has late pages in it.
async fn add_late_periods(store: &AdminStore, periods: &mut Vec<SitePeriod>) -> Result<(), AdminStoreError> {
    if periods.iter().all(|of| of.site.closed_sales().is_empty()) {
        return Ok(());
    }
    let mut db = store.reader().await?;
    for (site, seller) in late_candidates(&mut db).await? {
        let is_next = |of: &SitePeriod| {
            of.site.key == site
                && of.final_at.is_some()
                && of.site.ended_ms.map(uint) == Some(of.period.from.0)
        };
        let Some(n) = periods.iter().position(is_next) else { continue };
        if let Some(late) = periods[n].late_for(seller).filter(|late| late.customer.is_some())
            && !all_rows(&mut db, &late).await?.is_empty()
        {
            periods.insert(n + 1, late);
        }
    }
    Ok(())
}

/// What devices used in exactly this period, by site and id, those behind `after`.
///
/// # Errors
/// [`ActionError`] for an unknown site, and when the store fails.
pub async fn usage(
    store: &AdminStore,
    site: Option<&str>,
    period: Period,
    after: Option<UsageCursor>,
    limit: u32,
) -> Result<Vec<UsageLine>, ActionError> {
    let query = UsageQuery { site: site.map(str::to_owned), ..UsageQuery::new(UsagePeriod::Exact(period)) };
    Ok(usage_report(store, &query, period.to).await?.page(after, limit).await?)
}

/// What the devices of each site used together in exactly this period. Below several sites follows their sum.
///
/// # Errors
/// As [`usage`].
pub async fn usage_sums(
    store: &AdminStore,
    site: Option<&str>,
    period: Period,
) -> Result<Vec<SiteUsage>, ActionError> {
    let query = UsageQuery { site: site.map(str::to_owned), ..UsageQuery::new(UsagePeriod::Exact(period)) };
    Ok(usage_report(store, &query, period.to).await?.sums().await?)
}

impl UsageReport {
    /// The sites whose billing has begun, or else all.
    pub(crate) fn billed_sites(&self) -> impl Iterator<Item = &SitePeriod> {
        let any = self.sites.iter().any(|of| of.site.ended_ms.is_some());
        self.sites.iter().filter(move |of| !any || of.site.ended_ms.is_some())
    }

    /// Whether no line can change any more.
    pub fn is_final(&self) -> bool {
        !self.sites.is_empty() && self.billed_sites().all(|of| of.is_final)
    }

    /// The days of its periods, and whether they are final. `None` without sites.
    pub(crate) fn standing(&self, now: Millis) -> Option<String> {
        let each: BTreeSet<String> = self.billed_sites().map(|of| of.standing(now)).collect();
        let (sites, done) =
            (self.billed_sites().count(), self.billed_sites().filter(|of| of.is_final).count());
        match (each.len(), done) {
            (0 | 1, _) => each.into_iter().next(),
            (_, 0) => Some("Several periods, none of them final".to_owned()),
            _ if done == sites => Some("Several periods, all final".to_owned()),
            _ => Some(format!("Several periods, final for {done} of {sites} sites")),
        }
    }

    /// Hands every line to `each`, by site and id, without holding them all.
    ///
    /// # Errors
    /// That of `each`, or [`AdminStoreError`] when the store fails.
    pub async fn each<E: From<AdminStoreError>>(
        &self,
        mut each: impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<(), E> {
        for n in 0..self.sites.len() {
            self.site_lines(n, ("", i64::MAX), &mut each).await?;
        }
        Ok(())
    }

    /// Up to `limit` lines behind `after`.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn page(
        &self,
        after: Option<UsageCursor>,
        limit: u32,
    ) -> Result<Vec<UsageLine>, AdminStoreError> {
        let order = |id: &str, at: i64| (at % (1 << PERIOD_SHIFT), at % (1 << PART_SHIFT), id.to_owned(), at);
        let (id, position) = after.unwrap_or_default();
        let (mut lines, mut last, limit) = (Vec::new(), order(&id, position), limit as usize);
        for n in 0..self.sites.len() {
            let mut next = match (self.sites[n].site.key, self.position(n)).cmp(&(last.0, last.1)) {
                std::cmp::Ordering::Less => None,
                std::cmp::Ordering::Equal => Some(id.clone()),
                std::cmp::Ordering::Greater => Some(String::new()),
            };
            while let Some(first) = next.filter(|_| lines.len() < limit) {
                // A query begins with the last device of the one before, which may have further parts.
                let mut keep = |line: UsageLine| {
                    let place = order(&line.id, line.position);
                    if place > last {
                        last = place;
                        lines.push(line);
                    }
                    Ok::<(), AdminStoreError>(())
                };
                next = self.site_lines(n, (&first, DEVICES_PER_QUERY), &mut keep).await?;
            }
        }
        lines.truncate(limit);
        Ok(lines)
    }

    /// What the devices of each site used together. Below several sites follows their sum.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn sums(&self) -> Result<Vec<SiteUsage>, AdminStoreError> {
        Ok(self.summarize(WantedLines::None, drop).await?.lines())
    }

    /// The sums of all lines. It hands the `wanted` lines to `each`, and perhaps more.
    pub(crate) async fn summarize(
        &self,
        wanted: WantedLines,
        mut each: impl FnMut(UsageLine),
    ) -> Result<UsageTotals, AdminStoreError> {
        let UsageQuery { managed, only, devices, .. } = &self.query;
        let is_stored =
            *managed == ManagedFilter::Yes && only.is_none() && devices.is_none() && self.terms.is_empty();
        let stored = if is_stored && wanted != WantedLines::All {
            sums::load(&self.store, &self.sites, (wanted == WantedLines::Highest).then_some(self.now)).await?
        } else {
            Vec::new()
        };
        let (mut stored, mut totals, mut highest) = (stored.into_iter(), UsageTotals::default(), Vec::new());
        for (n, of) in self.sites.iter().enumerate() {
            let (known, mut computed) = (stored.next().flatten(), PeriodSums::default());
            if known.is_none() {
                let mut add = |line| {
                    computed.add(&line);
                    each(line);
                    Ok::<(), AdminStoreError>(())
                };
                self.site_lines(n, ("", i64::MAX), &mut add).await?;
            }
            let (sums, first) = (known.unwrap_or(computed), self.position(n));
            sums.add_to(&mut totals, of);
            highest.extend(
                sums.highest
                    .into_iter()
                    .map(|(total, part, id)| (total, first + (part << PART_SHIFT), id, n)),
            );
        }
        let count = if wanted == WantedLines::Highest { PAGE_ROWS as usize } else { 0 };
        if highest.len() > count {
            highest.select_nth_unstable_by(count, |one, other| other.cmp(one));
        }
        for (_, position, id, n) in highest.into_iter().take(count) {
            let mut pick = |line: UsageLine| {
                if line.position == position && line.id == id {
                    each(line);
                }
                Ok::<(), AdminStoreError>(())
            };
            // In a final period, the limit counts lines.
            self.site_lines(n, (&id, (position >> PART_SHIFT) + 1), &mut pick).await?;
        }
        Ok(totals)
    }

    /// The position of the first line of period `n`.
    fn position(&self, n: usize) -> i64 {
        let key = self.sites[n].site.key;
        key + ((self.sites[..n].iter().rev().take_while(|of| of.site.key == key).count() as i64)
            << PERIOD_SHIFT)
    }

    /// Like [`site_rows`], for the selected lines of period `n`.
    pub(super) async fn site_lines<E: From<AdminStoreError>>(
        &self,
        n: usize,
        range: (&str, i64),
        each: &mut impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let (of, first) = (&self.sites[n], self.position(n));
        let mut emit = |row: LedgerRow| {
            let line = UsageLine { position: first + (row.part << PART_SHIFT), ..UsageLine::of(row, of) };
            if self.selects(&line) { each(line) } else { Ok(()) }
        };
        let mut db = self.store.reader().await.map_err(AdminStoreError::from)?;
        site_rows(&mut db, of, range, &mut emit).await
    }

    fn selects(&self, line: &UsageLine) -> bool {
        let is_kind = match self.query.only {
            None => true,
            Some(UsageSubset::Unclassified) => line.unclassified_reason.is_some(),
            Some(UsageSubset::Typed) => line.typed,
            Some(UsageSubset::Silent) => line.silent,
        };
        let is_chosen = self
            .query
            .devices
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| it.0 == line.site && it.1 == line.id));
        is_kind && is_chosen && self.query.managed.admits(line.managed) && self.finds(line)
    }

    fn finds(&self, line: &UsageLine) -> bool {
        if self.terms.is_empty() {
            return true;
        }
        let UsageLine { serial, vendor, model, name, location, asset, equipment_id, customer, .. } = line;
        let texts =
            [serial, vendor, model, name, location, asset, equipment_id, customer].map(Option::as_deref);
        let text = database::search_text(texts.into_iter().chain([Some(&*line.site), Some(&*line.id)]));
        self.terms.iter().all(|term| quire_web::search::contains(&text, term))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::billing::ledger::rows::DEVICES_SQL;
    use crate::sites::add_site;

    #[tokio::test]
    async fn a_report_looks_up_tallies_and_walks_no_readings() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {DEVICES_SQL}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        let steps: Vec<&str> = plan.iter().map(|step| step.3.as_str()).collect();
        let looked_up = steps.iter().filter(|step| step.contains("(series=? AND at_ms"));
        assert_eq!(looked_up.count(), 3, "{steps:?}");
        let kept =
            steps.iter().filter(|step| step.contains("SEARCH m USING PRIMARY KEY (site=? AND device=? AND"));
        assert_eq!(kept.count(), 2, "{steps:?}");
        assert!(!steps.iter().any(|step| step.contains("SCAN readings")), "{steps:?}");
        store.close().await;
    }

    /// What a device used is billed once, also where it is joined with another one meanwhile.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_report_is_of_one_moment() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        add_site(&store, "acme", Millis(1)).await.unwrap();
        for statement in [
            "UPDATE sites SET cluster_id = x'01', enrolled_at_ms = 1",
            "INSERT INTO devices (site, id, zone, unit, address, node, search, first_seen_ms, metered_at_ms, reading, meters)
             WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 2000)
             SELECT sites.key, n, '', '', '', 1, '', 1, 1, x'', x'' FROM n, sites",
        ] {
            store.execute(sqlx::query(statement)).await.unwrap();
        }
        store.insert_test_readings("SELECT site, id AS device FROM devices").await;
        let mut lines = 0;
        let each = |_| {
            if lines == 0 {
                let leave = store.execute(sqlx::query("DELETE FROM devices"));
                tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(leave)).unwrap();
            }
            lines += 1;
            Ok::<(), AdminStoreError>(())
        };
        let query = UsageQuery::new(UsagePeriod::Exact(Period { from: Millis(0), to: Millis(2) }));
        usage_report(&store, &query, Millis(3)).await.unwrap().each(each).await.unwrap();
        assert_eq!(lines, 2000);
        store.close().await;
    }
}
