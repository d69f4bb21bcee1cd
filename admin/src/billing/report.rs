//! The usage report: which period of each site a selection means, and the queries for its lines.
//!
//! Lines are read one site at a time, by key, so memory does not grow with the fleet. Each site's lines come from
//! one snapshot: devices are merged only within a site, so none is listed twice.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use quire_proto::id::Millis;

use crate::billing::schedule::{SiteBilling, site_billing};
use crate::billing::typed_chain::TypedSite;
use crate::billing::usage::{SiteUsage, UsageLine, UsageTotals};
use crate::database::{self, AdminStoreError, fold_case, int, uint};
use crate::list::{ListFilter, ManagedFilter};
use crate::model::ActionError;
use crate::model::period::{self, Month, Period};
use crate::store::AdminStore;
use crate::store::tallies::{kept_sql, tally_sql};

/// The time that a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsagePeriod {
    /// Each site's billing period whose last day lies in this month.
    Month(Month),
    /// The same for all sites. It is final for those that were billed for exactly this period.
    Exact(Period),
    /// Each site's first period that is not final.
    Open,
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
#[allow(missing_docs, reason = "the names say it")]
pub struct UsageQuery {
    pub period: UsagePeriod,
    pub site: Option<String>,
    /// The customer that is billed. A final period stays with the customer that had the site then.
    pub customer: Option<String>,
    pub managed: ManagedFilter,
    /// Words that must all occur in a line's texts.
    pub text: String,
    pub only: Option<UsageSubset>,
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
        }
    }
}

/// The period for which a report lists one registration of a site.
#[derive(Clone, Debug)]
pub(crate) struct SitePeriod {
    pub(crate) site: SiteBilling,
    pub(crate) customer: Option<String>,
    pub(crate) period: Period,
    pub(crate) is_final: bool,
}

impl SitePeriod {
    /// Its days, and whether it is final or when it will be.
    pub(crate) fn standing(&self, now: Millis, zone: &jiff::tz::TimeZone) -> String {
        format!("{}, {}", self.period.days(zone), self.finality(now, zone))
    }

    fn finality(&self, now: Millis, zone: &jiff::tz::TimeZone) -> String {
        let month = Month::of_period_end(self.period.to, zone);
        let is_ahead = self.site.open_period(zone).is_some_and(|open| open.to <= self.period.to);
        let will_be_final = is_ahead && self.site.period_in(month, zone) == Some(self.period);
        match (self.is_final, will_be_final) {
            (true, _) => "final".to_owned(),
            (false, false) => "not final: it is not a period that is billed".to_owned(),
            (false, true) if self.period.final_at(zone) <= now => {
                "not final yet: waiting for readings".to_owned()
            }
            (false, true) if now < self.period.to => {
                format!("still running, final on {}", self.period.final_on(zone))
            }
            (false, true) => format!("not final until {}", self.period.final_on(zone)),
        }
    }
}

/// A device with the tallies at both ends of a period.
#[derive(Debug, sqlx::FromRow)]
pub(super) struct UsageDbRow {
    pub(super) id: String,
    pub(super) serial: Option<String>,
    pub(super) vendor: Option<String>,
    pub(super) model: Option<String>,
    pub(super) name: Option<String>,
    pub(super) location: Option<String>,
    pub(super) asset: Option<String>,
    pub(super) equipment_id: Option<String>,
    pub(super) managed: i64,
    pub(super) first_seen_ms: Option<i64>,
    pub(super) start_tally: Option<Vec<u8>>,
    pub(super) end_tally: Option<Vec<u8>>,
    /// NULL unless the start is the end of the last bill, or is known to be typed.
    pub(super) start_typed: Option<i64>,
    pub(super) end_typed: i64,
}

/// Devices fetched by one query of a page.
const DEVICES_PER_QUERY: i64 = 1_000;

/// Selects the typed meters that keep an expired device `$device` of site `$site` in a period that begins at `$from`:
/// those of a quarter before it and later.
macro_rules! recently_typed_sql {
    ($site:literal, $device:literal, $from:literal) => {
        concat!(
            "EXISTS (SELECT 1 FROM typed_meters y WHERE y.site = ",
            $site,
            " AND y.device = ",
            $device,
            " AND y.at_ms > ",
            $from,
            " - 8000000000)"
        )
    };
}
pub(super) use recently_typed_sql;

/// The next `$5` devices of registration `$3` after id `$4`, with the tallies of their readings at `$1` and `$2`. It
/// excludes devices that had expired before, unless they came back, and those of a site that had been revoked.
/// Readings are queried only for tallies that are not cached. The second tally is NULL for a device that was
/// first seen later. Registrations of different customers are billed apart, even if they share a cluster.
///
/// If `$1` is the end of the last final period, usage counts on from the device's last bill. A device without
/// a bill was reported too late: all its usage since billing of its site began is still due. A device with
/// unbilled readings is included, however long ago it expired.
pub(super) const USAGE_SQL: &str = concat!(
    "SELECT d.id, d.serial, d.vendor, d.model, coalesce(t.name, d.name) AS name,
            coalesce(t.location, d.location) AS location, coalesce(t.asset, d.asset) AS asset, e.equipment_id,
            coalesce(e.managed, 1) AS managed, d.first_seen_ms, b.typed AS start_typed,
            CAST(0 AS BIGINT) AS end_typed, coalesce(b.tally, ",
    kept_sql!("s.since_ms"),
    ", ",
    tally_sql!("<= s.since_ms", "DESC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ", ",
    tally_sql!("> s.since_ms", "ASC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ") AS start_tally, coalesce(",
    kept_sql!("$2"),
    ", ",
    tally_sql!("<= $2", "DESC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ") AS end_tally
     FROM (SELECT key, cluster_id, customer, ended_ms, revoked_at_ms,
                  CASE WHEN $1 = ended_ms AND billed_from_ms < $1 THEN billed_from_ms ELSE $1 END AS since_ms
           FROM sites WHERE key = $3) s
     JOIN devices d ON d.site = $3
     LEFT JOIN billed b ON b.site = $3 AND b.device = d.id AND s.ended_ms = $1
     LEFT JOIN typed t ON t.site = $3 AND t.device = d.id
     LEFT JOIN equipment e ON e.site = $3 AND e.device = d.id
     WHERE d.id > $4 AND (d.metered_at_ms > coalesce(b.through_ms, s.since_ms)
         OR ((s.revoked_at_ms IS NULL OR s.revoked_at_ms > $1) AND (d.expired_at_ms = 0 OR d.expired_at_ms > $1 OR ",
    recently_typed_sql!("$3", "d.id", "$1"),
    "))) ORDER BY d.id LIMIT $5"
);

/// The same for a final period, from the stored bills.
const BILLS_SQL: &str = "SELECT b.device AS id, b.serial, b.vendor, b.model, b.name, b.location, b.asset,
        coalesce(b.equipment_id, e.equipment_id) AS equipment_id, coalesce(b.managed, e.managed, 1) AS managed,
        CAST(NULL AS BIGINT) AS first_seen_ms, b.start_typed, b.end_typed, b.start_tally, b.end_tally
     FROM bills b LEFT JOIN equipment e ON e.site = $3 AND e.device = b.device
     WHERE b.from_ms = $1 AND b.until_ms = $2 AND b.site = $3 AND b.device > $4 ORDER BY b.device LIMIT $5";

/// The id and [`UsageLine::key`] of the device after which a listing continues.
pub type UsageCursor = (String, i64);

/// A row of `bill_periods`, with the name of its customer if that is in scope.
#[derive(sqlx::FromRow)]
struct FinalPeriodRow {
    site: i64,
    from_ms: i64,
    until_ms: i64,
    customer_key: Option<i64>,
    customer: Option<String>,
}

/// A selection whose periods are resolved.
#[derive(Debug)]
pub struct UsageReport {
    store: AdminStore,
    query: UsageQuery,
    terms: Vec<String>,
    /// By the key of the registration.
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
    let mut sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    if let Some(name) = &query.site {
        let folded = fold_case(name);
        sites.retain(|site| site.folded == folded);
        sites.first().ok_or_else(|| ActionError::no_site(name))?;
    }
    let mut billed = final_periods(store, query.period).await?;
    let resolve = |site: SiteBilling| resolve(store, billed.remove(&site.key), site, query.period);
    let mut sites: Vec<SitePeriod> = sites.into_iter().filter_map(resolve).collect();
    sites.retain(|of| of.period.has_begun(now) && (customer.is_none() || of.customer == customer));
    if query.site.is_none() && sites.iter().any(|of| of.is_final) {
        // A final report stays as it was sent: without the sites whose billing began later.
        sites.retain(|of| {
            of.is_final || of.site.billed_from_ms.is_none_or(|began| uint(began) < of.period.to.0)
        });
    }
    if let UsagePeriod::Month(month) = query.period
        && sites.is_empty()
        && !month.period(&store.zone).has_begun(now)
    {
        return Err(ActionError::Invalid(format!("the period of {} has not begun", month.long())));
    }
    let terms = quire_web::search::terms(&query.text);
    Ok(UsageReport { store: store.clone(), query: query.clone(), terms, sites })
}

/// The final periods that a selection may mean, by site.
async fn final_periods(
    store: &AdminStore,
    period: UsagePeriod,
) -> Result<BTreeMap<i64, FinalPeriodRow>, AdminStoreError> {
    let select = "SELECT p.site, p.from_ms, p.until_ms, p.customer AS customer_key, c.name AS customer
         FROM bill_periods p LEFT JOIN customers c ON c.key = p.customer";
    let rows = match period {
        UsagePeriod::Open => return Ok(BTreeMap::new()),
        UsagePeriod::Month(month) => {
            sqlx::query_as(store.scoped(format!("{select} WHERE p.month = $1"))).bind(month.short())
        }
        UsagePeriod::Exact(period) => {
            let rows =
                sqlx::query_as(store.scoped(format!("{select} WHERE p.from_ms = $1 AND p.until_ms = $2")));
            rows.bind(int(period.from.0)?).bind(int(period.to.0)?)
        }
    };
    let rows: Vec<FinalPeriodRow> = rows.fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|row| (row.site, row)).collect())
}

fn resolve(
    store: &AdminStore,
    billed: Option<FinalPeriodRow>,
    site: SiteBilling,
    asked: UsagePeriod,
) -> Option<SitePeriod> {
    let stored =
        billed.as_ref().map(|row| Period { from: Millis(uint(row.from_ms)), to: Millis(uint(row.until_ms)) });
    let here = |at| period::nearest_midnight(at, &store.zone);
    let period = match (asked, stored) {
        (UsagePeriod::Exact(period), _) => period,
        // In another time zone than that of the bills, it is worked out from the readings.
        (_, Some(stored)) => Period { from: here(stored.from), to: here(stored.to) },
        (UsagePeriod::Month(month), None) => site.period_in(month, &store.zone)?,
        (UsagePeriod::Open, None) => site.open_period(&store.zone)?,
    };
    let is_final = stored == Some(period);
    let customer = match billed {
        Some(row) if row.customer_key.is_some() => row.customer,
        _ => Some(site.customer.clone()),
    };
    (is_final || !site.is_superseded()).then_some(SitePeriod { site, customer, period, is_final })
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
        let each: BTreeSet<String> =
            self.billed_sites().map(|of| of.standing(now, &self.store.zone)).collect();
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
        for site in &self.sites {
            self.site_lines(site, ("", i64::MAX), &mut each).await?;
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
        let (first_id, first_site) = after.unwrap_or_default();
        let (mut lines, limit) = (Vec::new(), limit as usize);
        for site in self.sites.iter().filter(|of| of.site.key >= first_site) {
            let mut next = Some(if site.site.key == first_site { first_id.clone() } else { String::new() });
            while let Some(after) = next.filter(|_| lines.len() < limit) {
                let mut keep = |line| {
                    lines.push(line);
                    Ok::<(), AdminStoreError>(())
                };
                next = self.site_lines(site, (&after, DEVICES_PER_QUERY), &mut keep).await?;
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
        let mut sums = UsageTotals::default();
        let each = |line| {
            sums.add(&line);
            Ok::<(), AdminStoreError>(())
        };
        self.each(each).await?;
        Ok(sums.lines())
    }

    /// Hands the lines of a site's next `limit` devices to `each`. Returns the last id if there may be more.
    async fn site_lines<E: From<AdminStoreError>>(
        &self,
        of: &SitePeriod,
        (after, limit): (&str, i64),
        each: &mut impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let ends = (int(of.period.from.0)?, int(of.period.to.0)?);
        let mut connection = self.store.read.acquire().await.map_err(AdminStoreError::from)?;
        let mut typed = match of.site.has_typed_meters() && !of.is_final {
            true => TypedSite::load(&mut connection, &of.site, ends).await.map_err(AdminStoreError::from)?,
            false => TypedSite::default(),
        };
        let manual = std::mem::take(&mut typed.manual);
        let mut manual = manual.into_iter().filter(|row| row.id.as_str() > after).collect::<Vec<_>>();
        manual.sort_by(|one, other| other.id.cmp(&one.id));
        let mut emit = |mut row: UsageDbRow| {
            typed.apply(&mut row);
            UsageLine::of(row, of).filter(|line| self.selects(line)).map_or(Ok(()), &mut *each)
        };
        let rows = sqlx::query_as::<_, UsageDbRow>(if of.is_final { BILLS_SQL } else { USAGE_SQL });
        let rows = rows.bind(ends.0).bind(ends.1).bind(of.site.key).bind(after.to_owned()).bind(limit);
        let (mut rows, mut count, mut last) = (rows.fetch(&mut *connection), 0, None);
        while let Some(row) = rows.try_next().await.map_err(AdminStoreError::from)? {
            while let Some(earlier) = manual.pop_if(|manual| manual.id < row.id) {
                emit(earlier)?;
            }
            count += 1;
            last = (count == limit).then(|| row.id.clone());
            emit(row)?;
        }
        if last.is_none() {
            manual.into_iter().rev().try_for_each(emit)?;
        }
        Ok(last)
    }

    fn selects(&self, line: &UsageLine) -> bool {
        let is_kind = match self.query.only {
            None => true,
            Some(UsageSubset::Unclassified) => line.unclassified_reason.is_some(),
            Some(UsageSubset::Typed) => line.typed,
            Some(UsageSubset::Silent) => line.silent,
        };
        is_kind && self.query.managed.admits(line.managed) && self.finds(line)
    }

    fn finds(&self, line: &UsageLine) -> bool {
        if self.terms.is_empty() {
            return true;
        }
        let UsageLine { serial, vendor, model, name, location, asset, equipment_id, customer, .. } = line;
        let texts =
            [serial, vendor, model, name, location, asset, equipment_id, customer].map(Option::as_deref);
        let text = database::search_text(texts.into_iter().chain([Some(&*line.site), Some(&*line.id)]));
        self.terms.iter().all(|term| text.contains(term.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::add_site;

    #[tokio::test]
    async fn a_report_looks_up_tallies_and_walks_no_readings() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {USAGE_SQL}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        let steps: Vec<&str> = plan.iter().map(|step| step.3.as_str()).collect();
        let looked_up = steps.iter().filter(|step| step.contains("(site=? AND device=? AND at_ms"));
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
            "INSERT INTO readings (cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late, reading,
                                   received_at_ms, tally)
             SELECT x'01', id, site, 1, id, '', '', 1, 1, 1, 0, x'', 1, x'0801' FROM devices",
        ] {
            store.execute(sqlx::query(statement)).await.unwrap();
        }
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
