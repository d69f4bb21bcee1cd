//! The usage report: which period of each site a selection means, and its lines.
//!
//! Lines are read one site at a time, by key, so memory does not grow with the fleet.
//!
//! Invariant: a report's periods, lines, prices and statements come from one snapshot, even if a bill becomes final meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;

use crate::billing::calendar::{SiteBilling, SitePeriod, every_site, stored_zone};
use crate::billing::ledger::rows::{DeviceRange, LedgerRow, all_rows, late_candidates, site_rows};
use crate::billing::ledger::sums::{self, PeriodSums, RankedLine};
use crate::billing::machine::refresh::try_refresh_machines;
use crate::billing::usage::{SiteUsage, UsageLine, UsageTotals};
use crate::database::{self, AdminStoreError, DatabaseKind, fold_case, int, uint};
use crate::list::{ListFilter, ManagedFilter, PAGE_ROWS};
use crate::model::period::{DAY_MS, Month, Period};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;

/// The time that a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsagePeriod {
    /// Each site's billing period whose last day lies in this month.
    Month(Month),
    /// The same range for all sites. It is final for those that were billed for exactly this period.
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
    /// Selects the devices of a list's filter. Unlike in other lists, the filter's customer means the one that is
    /// billed.
    pub fn of(period: UsagePeriod, filter: &ListFilter) -> Self {
        let ListFilter { site, customer, managed } = filter.clone();
        UsageQuery { site, customer, managed: managed.unwrap_or_default(), ..UsageQuery::new(period) }
    }

    /// Selects all devices.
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

/// Which lines [`UsageReport::summarize`] passes to its caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WantedLines {
    None,
    /// At least one page of those with the highest totals. The sums of a large fleet may then lack the latest readings.
    Highest,
    All,
}

/// No period is longer, also after a change of the schedule.
const LONGEST_PERIOD_MS: u64 = 190 * DAY_MS;

/// Devices fetched by one query of a page.
const DEVICES_PER_QUERY: i64 = 1_000;

/// A line's position packs three numbers. From the lowest bits up: the site's key, the index of the period among the
/// site's, and the line's part.
const PERIOD_SHIFT: u32 = 32;
const PART_SHIFT: u32 = 44;

/// The id and [`UsageLine::position`] of the line after which a listing continues.
pub type UsageCursor = (String, i64);

/// The order of lines in a listing: by site, period, device and part.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LineOrder {
    site: SiteKey,
    /// The position without the line's part.
    period_position: i64,
    id: String,
    position: i64,
}

impl LineOrder {
    fn new(id: &str, position: i64) -> Self {
        LineOrder {
            site: SiteKey(position % (1 << PERIOD_SHIFT)),
            period_position: position % (1 << PART_SHIFT),
            id: id.to_owned(),
            position,
        }
    }
}

/// A line that stored sums list among their highest. It sorts by its total.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct HighLine {
    total: i64,
    position: i64,
    id: String,
    /// The index of its period in [`UsageReport::sites`].
    period_index: usize,
}

/// Keeps one page of the lines with the highest totals, in any order.
fn keep_highest(lines: &mut Vec<HighLine>) {
    let count = PAGE_ROWS as usize;
    if lines.len() > count {
        lines.select_nth_unstable_by(count, |one, other| other.cmp(one));
        lines.truncate(count);
    }
}

/// A row of `bill_periods`, or the late lines of a former customer in it.
#[derive(sqlx::FromRow)]
struct FinalPeriodRow {
    site: SiteKey,
    from_ms: i64,
    until_ms: i64,
    customer_key: Option<CustomerKey>,
    time_zone: Option<String>,
    /// `None` outside the caller's scope.
    customer: Option<String>,
    is_late: i64,
}

/// A selection whose periods are resolved.
#[derive(Debug)]
pub struct UsageReport {
    /// Reads from the report's snapshot.
    pub(super) store: AdminStore,
    query: UsageQuery,
    /// The words of the query's text.
    terms: Vec<String>,
    /// The selected periods, ordered by site key. A site may have several.
    pub sites: Vec<SitePeriod>,
}

/// Resolves a selection to the periods that it means.
///
/// # Errors
/// [`ActionError::NotFound`] for an unknown site or customer, and [`ActionError::Invalid`] for a period that has
/// not begun: in its report, every device would pass for one that could not be read.
pub async fn usage_report(
    store: &AdminStore,
    query: &UsageQuery,
    now: Millis,
) -> Result<UsageReport, ActionError> {
    let chosen = match &query.customer {
        Some(name) => Some(store.customer(name).await?),
        None => None,
    };
    let customer_key = chosen.as_ref().map(|chosen| chosen.key);
    let customer = chosen.map(|chosen| chosen.name);

    let permit = store.report_permit().await?;
    if !store.has_snapshot() && !matches!(query.period, UsagePeriod::Billed(_)) {
        try_refresh_machines(store).await;
    }

    let store = &store.with_snapshot(permit).await?;
    let mut sites = every_site(store, &mut *store.reader().await?).await?;
    let only = customer_key.filter(|_| query.site.is_none());
    let mut billed = final_periods(store, query.period, only.map(|key| customer_sql(key, &sites))).await?;
    retain_selected_sites(store, query, &billed, &mut sites)?;
    sites.retain(|site| only.is_none_or(|key| site.is_paid_by(key) || billed.contains_key(&site.key)));

    let resolve = |site: SiteBilling| {
        resolve_periods(store, billed.remove(&site.key).unwrap_or_default(), &site, query.period, now)
    };
    let mut periods: Vec<SitePeriod> = sites.into_iter().flat_map(resolve).collect();
    if periods.iter().any(|site_period| !site_period.is_final) && query.period != UsagePeriod::Open {
        Box::pin(add_late_periods(store, &mut periods)).await?;
    }

    periods.retain(|site_period| {
        site_period.period.has_begun(now)
            && site_period.customer.is_some()
            && (customer.is_none() || site_period.customer == customer)
    });
    if query.site.is_none() && periods.iter().any(|site_period| site_period.is_final) {
        // A final report stays as it was sent: without the sites whose billing began later.
        periods.retain(|site_period| {
            site_period.is_final
                || site_period.site.billed_from_ms.is_none_or(|began| uint(began) < site_period.period.to.0)
        });
    }

    if let UsagePeriod::Month(month) = query.period
        && periods.is_empty()
        && !month.period(&store.zone()).has_begun(now)
    {
        return Err(ActionError::invalid(format!("the period of {} has not begun", month.long())));
    }

    let terms = quire_web::search::terms(&query.text);
    Ok(UsageReport { store: store.clone(), query: query.clone(), terms, sites: periods })
}

/// Keeps the sites that the caller may see and the query selects. `billed` are the final periods by site.
fn retain_selected_sites(
    store: &AdminStore,
    query: &UsageQuery,
    billed: &BTreeMap<SiteKey, Vec<FinalPeriodRow>>,
    sites: &mut Vec<SiteBilling>,
) -> Result<(), ActionError> {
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
        if sites.is_empty() {
            return Err(ActionError::no_site(name));
        }
    }
    if let Some(devices) = &query.devices {
        sites.retain(|site| devices.iter().any(|(site_name, _)| *site_name == site.name));
    }
    Ok(())
}

/// The condition for the final periods `p` that decide a customer's report: its own, and all of the sites that it has or had.
fn customer_sql(customer: CustomerKey, sites: &[SiteBilling]) -> String {
    let own = sites.iter().filter(|site| site.is_paid_by(customer));
    let keys = own.fold("0".to_owned(), |list, site| format!("{list}, {}", site.key));

    format!("(p.customer = {customer} OR p.site IN ({keys}))")
}

/// The final periods that a selection may mean, by site. `only` is a further condition.
async fn final_periods(
    store: &AdminStore,
    period: UsagePeriod,
    only: Option<String>,
) -> Result<BTreeMap<SiteKey, Vec<FinalPeriodRow>>, AdminStoreError> {
    let mut conditions = database::SqlConditions::new(store.kind);
    if let Some(only) = only {
        conditions.and(only);
    }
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

    let mut periods = BTreeMap::<SiteKey, Vec<_>>::new();
    for row in rows {
        periods.entry(row.site).or_default().push(row);
    }
    Ok(periods)
}

/// A site's periods in a selection, in time order.
fn resolve_periods(
    store: &AdminStore,
    billed: Vec<FinalPeriodRow>,
    site: &SiteBilling,
    asked: UsagePeriod,
    now: Millis,
) -> Vec<SitePeriod> {
    let stored = |row: FinalPeriodRow| {
        let period = Period { from: Millis(uint(row.from_ms)), to: Millis(uint(row.until_ms)) };
        let mut final_period = SitePeriod {
            zone: stored_zone(store, row.time_zone.as_deref()),
            is_final: true,
            is_late: row.is_late == 1,
            ..site.unbilled_period(site.payer_after(period.from), period)
        };
        // The lines of the first release have neither a customer nor a managed flag, and follow their site.
        if let Some(key) = row.customer_key {
            final_period.customer_key = key;
            final_period.customer = row.customer;
            final_period.site.revision = 0;
            final_period.site.intake_revision = 0;
        }
        final_period
    };
    let mut periods: Vec<SitePeriod> = billed.into_iter().map(stored).collect();

    let mut open = match asked {
        UsagePeriod::Billed(_) => Vec::new(),
        UsagePeriod::Exact(period) => site.parts_of(period),
        UsagePeriod::Month(month) => site.periods_in(month),
        UsagePeriod::Open => site.open_period().into_iter().collect(),
        UsagePeriod::Since(since) => {
            let last_before = periods.iter().map(|billed| billed.period.to).filter(|to| *to <= since).max();
            periods.retain(|billed| Some(billed.period.to) >= last_before);
            site.upcoming().take_while(|open| open.period.has_begun(now)).collect()
        }
    };

    // A site with final periods in the selection gets no range that is not a billing period.
    open.retain(|open| periods.is_empty() || open.final_at.is_some());
    periods.append(&mut open);
    periods
}

/// Adds, after each site's first open period, one for each former customer that has late pages in it.
async fn add_late_periods(store: &AdminStore, periods: &mut Vec<SitePeriod>) -> Result<(), AdminStoreError> {
    if periods.iter().all(|site_period| site_period.site.closed_sales().is_empty()) {
        return Ok(());
    }

    let mut db = store.reader().await?;
    for (site, seller) in late_candidates(&mut db).await? {
        let is_next = |site_period: &SitePeriod| {
            site_period.site.key == site
                && site_period.final_at.is_some()
                && site_period.site.ended_ms.map(uint) == Some(site_period.period.from.0)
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

/// Up to `limit` lines after the cursor `after`, ordered by site and id, with what each device used in exactly this
/// period.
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

/// The usage of each site in exactly this period. If there are several sites, their sum comes last.
pub async fn usage_sums(
    store: &AdminStore,
    site: Option<&str>,
    period: Period,
) -> Result<Vec<SiteUsage>, ActionError> {
    let query = UsageQuery { site: site.map(str::to_owned), ..UsageQuery::new(UsagePeriod::Exact(period)) };
    Ok(usage_report(store, &query, period.to).await?.sums().await?)
}

impl UsageReport {
    /// The same selection and snapshot with other periods.
    pub(super) fn with_periods(&self, sites: Vec<SitePeriod>) -> UsageReport {
        UsageReport { store: self.store.clone(), query: self.query.clone(), terms: self.terms.clone(), sites }
    }

    /// The periods of the sites whose billing has begun, or all periods if there is no such site.
    pub fn billed_sites(&self) -> impl Iterator<Item = &SitePeriod> {
        let any_began = self.sites.iter().any(|site_period| site_period.site.ended_ms.is_some());
        self.sites.iter().filter(move |site_period| !any_began || site_period.site.ended_ms.is_some())
    }

    /// Whether no line can change any more.
    pub fn is_final(&self) -> bool {
        !self.sites.is_empty() && self.billed_sites().all(|site_period| site_period.is_final)
    }

    /// Describes the days of its periods, and whether they are final. `None` without sites.
    pub fn status_text(&self, now: Millis) -> Option<String> {
        let texts: BTreeSet<String> =
            self.billed_sites().map(|site_period| site_period.status_text(now)).collect();
        let sites = self.billed_sites().count();
        let done = self.billed_sites().filter(|site_period| site_period.is_final).count();

        match (texts.len(), done) {
            (0 | 1, _) => texts.into_iter().next(),
            (_, 0) => Some("Several periods, none of them final".to_owned()),
            _ if done == sites => Some("Several periods, all final".to_owned()),
            _ => Some(format!("Several periods, final for {done} of {sites} sites")),
        }
    }

    /// Passes every line to `each`, ordered by site and id, without keeping them in memory.
    pub async fn each<E: From<AdminStoreError>>(
        &self,
        mut each: impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<(), E> {
        for n in 0..self.sites.len() {
            self.site_lines(n, DeviceRange::ALL, &mut each).await?;
        }
        Ok(())
    }

    /// Up to `limit` lines after the cursor `after`.
    pub async fn page(
        &self,
        after: Option<UsageCursor>,
        limit: u32,
    ) -> Result<Vec<UsageLine>, AdminStoreError> {
        let limit = limit as usize;
        let (id, position) = after.unwrap_or_default();
        let mut last = LineOrder::new(&id, position);

        let mut lines = Vec::new();
        for n in 0..self.sites.len() {
            let mut next_id =
                match (self.sites[n].site.key, self.position(n)).cmp(&(last.site, last.period_position)) {
                    std::cmp::Ordering::Less => None,
                    std::cmp::Ordering::Equal => Some(id.clone()),
                    std::cmp::Ordering::Greater => Some(String::new()),
                };

            while let Some(first_id) = next_id.filter(|_| lines.len() < limit) {
                // A query begins with the last device of the previous one, which may have further parts.
                let mut keep = |line: UsageLine| {
                    let order = LineOrder::new(&line.id, line.position);
                    if order > last {
                        last = order;
                        lines.push(line);
                    }
                    Ok::<(), AdminStoreError>(())
                };
                let range = DeviceRange { first_id: &first_id, limit: DEVICES_PER_QUERY };
                next_id = self.site_lines(n, range, &mut keep).await?;
            }
        }

        lines.truncate(limit);
        Ok(lines)
    }

    /// The usage of each site. If there are several sites, their sum comes last.
    pub async fn sums(&self) -> Result<Vec<SiteUsage>, AdminStoreError> {
        Ok(self.summarize(WantedLines::None, drop).await?.lines())
    }

    /// The sums of all lines, from stored sums where possible. It passes the `wanted` lines to `each`, and perhaps
    /// more.
    pub async fn summarize(
        &self,
        wanted: WantedLines,
        mut each: impl FnMut(UsageLine),
    ) -> Result<UsageTotals, AdminStoreError> {
        let UsageQuery { managed, only, devices, .. } = &self.query;
        let is_stored =
            *managed == ManagedFilter::Yes && only.is_none() && devices.is_none() && self.terms.is_empty();
        let stored = if is_stored && wanted != WantedLines::All {
            sums::load(&self.store, &self.sites, wanted == WantedLines::Highest).await?
        } else {
            Vec::new()
        };

        let mut stored = stored.into_iter();
        let mut totals = UsageTotals::default();
        let mut highest = Vec::new();
        for (n, site_period) in self.sites.iter().enumerate() {
            let known = stored.next().flatten();
            let mut computed = PeriodSums::default();
            if known.is_none() {
                let mut add = |line| {
                    computed.add(&line);
                    each(line);
                    Ok::<(), AdminStoreError>(())
                };
                self.site_lines(n, DeviceRange::ALL, &mut add).await?;
            }

            let sums = known.unwrap_or(computed);
            sums.add_to(&mut totals, site_period);
            highest.extend(sums.highest.into_iter().map(|line| self.high_line(n, line)));
        }

        if wanted == WantedLines::Highest {
            self.load_highest(highest, &mut each).await?;
        }
        Ok(totals)
    }

    fn high_line(&self, period_index: usize, (total, part, id): RankedLine) -> HighLine {
        HighLine { total, position: self.position(period_index) + (part << PART_SHIFT), id, period_index }
    }

    /// Passes one page of the lines with the highest totals to `each`. `candidates` has the highest line of each period.
    async fn load_highest(
        &self,
        mut candidates: Vec<HighLine>,
        each: &mut impl FnMut(UsageLine),
    ) -> Result<(), AdminStoreError> {
        // A period has no line on the page unless its highest is on it.
        keep_highest(&mut candidates);
        let indexes: BTreeSet<usize> = candidates.iter().map(|line| line.period_index).collect();
        let periods: Vec<&SitePeriod> = indexes.iter().map(|n| &self.sites[*n]).collect();
        let next_highest = sums::load_next_highest(&self.store, &periods).await?;
        for (n, lines) in indexes.into_iter().zip(next_highest) {
            candidates.extend(lines.into_iter().map(|line| self.high_line(n, line)));
        }
        keep_highest(&mut candidates);

        // Planning the query of a single line takes several times as long as running it.
        self.set_on_postgres("SET LOCAL plan_cache_mode = force_generic_plan").await?;
        for HighLine { position, id, period_index, .. } in candidates {
            let mut pick = |line: UsageLine| {
                if line.position == position && line.id == id {
                    each(line);
                }
                Ok::<(), AdminStoreError>(())
            };
            // In a final period, the limit counts lines.
            let range = DeviceRange { first_id: &id, limit: (position >> PART_SHIFT) + 1 };
            self.site_lines(period_index, range, &mut pick).await?;
        }
        self.set_on_postgres("SET LOCAL plan_cache_mode TO DEFAULT").await
    }

    /// Changes a setting of the snapshot's transaction.
    async fn set_on_postgres(&self, sql: &'static str) -> Result<(), AdminStoreError> {
        if self.store.kind == DatabaseKind::Postgres {
            sqlx::query(sql).execute(&mut *self.store.reader().await?).await?;
        }
        Ok(())
    }

    /// The position of the first line of period `n`.
    fn position(&self, n: usize) -> i64 {
        let key = self.sites[n].site.key;
        let earlier_periods =
            self.sites[..n].iter().rev().take_while(|site_period| site_period.site.key == key).count();

        key.0 + ((earlier_periods as i64) << PERIOD_SHIFT)
    }

    /// Like [`site_rows`], for the selected lines of period `n`.
    pub(super) async fn site_lines<E: From<AdminStoreError>>(
        &self,
        n: usize,
        range: DeviceRange<'_>,
        each: &mut impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let site_period = &self.sites[n];
        let first = self.position(n);
        let mut emit = |row: LedgerRow| {
            let line = UsageLine {
                position: first + (row.part << PART_SHIFT),
                ..UsageLine::from_row(row, site_period)
            };
            if self.selects(&line) { each(line) } else { Ok(()) }
        };

        let mut db = self.store.reader().await.map_err(AdminStoreError::from)?;
        site_rows(&mut db, site_period, range, &mut emit).await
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
            .is_none_or(|devices| devices.iter().any(|(site, id)| *site == line.site && *id == line.id));

        is_kind && is_chosen && self.query.managed.admits(line.managed) && self.matches_text(line)
    }

    fn matches_text(&self, line: &UsageLine) -> bool {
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
    async fn usage_report_query_looks_up_page_counts_by_index_and_scans_no_readings() {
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

    /// So a device's usage is billed once, even if the device is merged with another one meanwhile.
    #[tokio::test(flavor = "multi_thread")]
    async fn usage_report_keeps_its_lines_when_devices_are_deleted_while_it_is_read() {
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
        crate::sim::insert_empty_readings(&store, "SELECT site, id AS device FROM devices").await.unwrap();

        let mut lines = 0;
        let each = |_| {
            if lines == 0 {
                let delete = store.execute(sqlx::query("DELETE FROM devices"));
                tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(delete)).unwrap();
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
