//! The usage report: the pages that each device printed in a period, for which the customer is billed.
//!
//! Usage is the difference between two tallies. The end tally is that of the last reading up to the period's
//! end. The start tally is that of the last reading up to its start or, for a device first seen within the
//! period, of its first reading. So the months of a year add up to the year, whatever happened to the
//! counters. For a final month, the report returns the lines that were billed (`billing::bills`).

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use quire_proto::reading::Counters;
use quire_proto::store::Tally;
use serde::Serialize;
use sqlx::Any;
use sqlx::any::AnyArguments;
use sqlx::query::QueryAs;

use crate::billing::month_ends::kept_sql;
use crate::billing::period::Period;
use crate::billing::tally::{self, tally_sql};
use crate::billing::units::{self, UsageByUnit};
use crate::store::database::fold_case;
use crate::store::{AdminStore, AdminStoreError, int};

/// What a device used in a period.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
#[allow(missing_docs, reason = "the names say it")]
pub struct UsageLine {
    pub site: String,
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asset: Option<String>,
    /// The period.
    #[schema(format = DateTime)]
    pub from: String,
    #[schema(format = DateTime)]
    pub to: String,
    /// It is a month that is final: the line changes no more.
    #[serde(rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    pub used: Counters,
    /// The usage of the total, by what it counted at the time.
    pub by_unit: UsageByUnit,
    /// The part of `used.mono` that was counted in sheets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mono_sheets: Option<u64>,
    /// How often counters started over in between.
    pub resets: u32,
    /// It was not read in the period: what it printed then is counted with its next reading.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    pub start: CounterSnapshot,
    pub end: CounterSnapshot,
    /// Of the site's registration: with the id, where the next page starts.
    #[serde(skip)]
    pub key: i64,
}

/// The lifetime totals that a device displayed, and when. A customer can check them at the machine.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct CounterSnapshot {
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub at: String,
    /// As at the machine.
    pub counters: Counters,
}

/// The total usage of a site's devices.
#[derive(Clone, Debug, Default, Serialize, utoipa::ToSchema)]
pub struct SiteUsage {
    /// Its name; empty for all sites.
    pub site: String,
    /// How many there are.
    pub devices: u64,
    /// Of these not read in the period.
    pub silent: u64,
    /// Its total and mono have impressions only.
    pub used: Counters,
    /// The totals of all devices, each unit apart.
    pub by_unit: UsageByUnit,
    /// The sheets of black-only printers: a part of `by_unit.sheets`, and none of `used.mono`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mono_sheets: Option<u64>,
}

impl SiteUsage {
    fn add(&mut self, line: &UsageLine) {
        self.devices += 1;
        self.silent += u64::from(line.silent);
        let mono = line.used.mono.map(|mono| mono.saturating_sub(line.mono_sheets.unwrap_or(0)));
        let mono = mono.filter(|mono| 0 < *mono || line.mono_sheets.is_none());
        tally::add(&mut self.used, &Counters { mono, unit: None, ..line.used }, &line.by_unit);
        self.mono_sheets = units::sum(self.mono_sheets, line.mono_sheets);
        self.by_unit.add(&line.by_unit);
    }
}

/// Total usage by site, and of all sites.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageTotals {
    /// By name in lower case: one that several registrations had is one site.
    pub(crate) sites: BTreeMap<String, SiteUsage>,
    pub(crate) all: SiteUsage,
}

impl UsageTotals {
    pub(crate) fn add(&mut self, line: &UsageLine) {
        self.all.add(line);
        let new = || SiteUsage { site: line.site.clone(), ..SiteUsage::default() };
        self.sites.entry(fold_case(&line.site)).or_insert_with(new).add(line);
    }

    /// Each site, and below several what they come to.
    pub(crate) fn lines(self) -> Vec<SiteUsage> {
        let mut lines: Vec<SiteUsage> = self.sites.into_values().collect();
        if lines.len() > 1 {
            lines.push(SiteUsage { site: "all sites".to_owned(), ..self.all });
        }
        lines
    }
}

#[derive(sqlx::FromRow)]
struct UsageDbRow {
    key: i64,
    site: String,
    id: String,
    serial: Option<String>,
    vendor: Option<String>,
    model: Option<String>,
    name: Option<String>,
    location: Option<String>,
    asset: Option<String>,
    start_tally: Option<Vec<u8>>,
    end_tally: Option<Vec<u8>>,
}

/// Devices fetched by one query.
const DEVICES_PER_QUERY: u32 = 500;

/// The next `$6` devices after registration `$5` and id `$4`, with their tallies at `$1` and `$2`; only those
/// of site `$3`, if given. It excludes devices that had expired before, unless they came back, and those
/// of sites that had been revoked. A cluster that enrolled again continues under its new registration.
/// Readings are queried only for tallies that are not cached. The second tally is NULL for a device that was
/// first seen later. Registrations of different customers are billed apart, even if they share a cluster.
///
/// If `$1` is the end of the last final month, usage counts on from the device's last bill. A device without
/// a bill was reported too late: all its usage since billing of its site began is still due. A device with
/// unbilled readings is included, however long ago it expired.
pub(crate) const USAGE_SQL: &str = concat!(
    "SELECT s.key, s.name AS site, d.id, d.serial, d.vendor, d.model, coalesce(t.name, d.name) AS name,
            coalesce(t.location, d.location) AS location, coalesce(t.asset, d.asset) AS asset, coalesce(
            CASE WHEN $1 = (SELECT ended_ms FROM history) THEN b.tally END, ",
    kept_sql!("s.since_ms"),
    ", ",
    tally_sql!("<= s.since_ms", "DESC", "d.id", "s.cluster_id AND o.customer = s.customer"),
    ", ",
    tally_sql!("> s.since_ms", "ASC", "d.id", "s.cluster_id AND o.customer = s.customer"),
    ") AS start_tally, coalesce(",
    kept_sql!("$2"),
    ", ",
    tally_sql!("<= $2", "DESC", "d.id", "s.cluster_id AND o.customer = s.customer"),
    ") AS end_tally
     FROM devices d
     JOIN (SELECT sites.*, CASE WHEN $1 = (SELECT ended_ms FROM history) AND billed_from_ms < $1 THEN billed_from_ms
                                ELSE $1 END AS since_ms FROM sites) s ON s.key = d.site
     LEFT JOIN billed b ON b.site = d.site AND b.device = d.id
     LEFT JOIN typed t ON t.site = d.site AND t.device = d.id
     WHERE ($3 IS NULL OR s.folded = $3)
         AND (d.metered_at_ms > coalesce(CASE WHEN $1 = (SELECT ended_ms FROM history) THEN b.through_ms END, s.since_ms)
              OR ((d.expired_at_ms = 0 OR d.expired_at_ms > $1) AND (s.revoked_at_ms IS NULL OR s.revoked_at_ms > $1)))
         AND NOT EXISTS (SELECT 1 FROM sites l WHERE l.cluster_id = s.cluster_id AND l.customer = s.customer
                             AND l.enrolled_at_ms > s.enrolled_at_ms)
         AND ($4 IS NULL OR s.key > $5 OR (s.key = $5 AND d.id > $4))
     ORDER BY s.key, d.id LIMIT $6"
);

/// The same for a final month, from the stored bills.
const BILLS_SQL: &str =
    "SELECT b.site AS key, s.name AS site, b.device AS id, b.serial, b.vendor, b.model, b.name, b.location,
            b.asset, b.start_tally, b.end_tally
     FROM bills b JOIN sites s ON s.key = b.site
     WHERE b.until_ms = $2 AND b.from_ms = $1 AND ($3 IS NULL OR s.folded = $3)
         AND ($4 IS NULL OR b.site > $5 OR (b.site = $5 AND b.device > $4))
     ORDER BY b.site, b.device LIMIT $6";

/// The id and [`UsageLine::key`] of the device after which a listing continues.
pub type UsageCursor = (String, i64);

impl AdminStore {
    /// What devices used in a period, by site and id, those behind `after`.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn usage(
        &self,
        site: Option<&str>,
        period: Period,
        mut after: Option<UsageCursor>,
        limit: u32,
    ) -> Result<Vec<UsageLine>, AdminStoreError> {
        let (mut lines, limit) = (Vec::new(), limit as usize);
        let is_final = self.is_final(site, period).await?;
        while lines.len() < limit {
            let rows = usage_query(self, site, (period, is_final), after, DEVICES_PER_QUERY.into())?
                .fetch_all(&self.read)
                .await?;
            let is_last = rows.len() < DEVICES_PER_QUERY as usize;
            after = rows.last().map(|row| (row.id.clone(), row.key));
            lines.extend(rows.into_iter().filter_map(|row| usage_line(row, period, is_final)));
            if is_last {
                break;
            }
        }
        lines.truncate(limit);
        Ok(lines)
    }

    /// What the devices of each site used together in a period. Below several sites follows their sum.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn usage_sums(
        &self,
        site: Option<&str>,
        period: Period,
    ) -> Result<Vec<SiteUsage>, AdminStoreError> {
        let mut sums = UsageTotals::default();
        let each = |line| {
            sums.add(&line);
            Ok::<(), AdminStoreError>(())
        };
        self.each_usage(site, period, each).await?;
        Ok(sums.lines())
    }

    /// Hands every line to `each`, from one snapshot, in which no device is there twice, and without holding them all.
    pub(crate) async fn each_usage<E: From<AdminStoreError>>(
        &self,
        site: Option<&str>,
        period: Period,
        mut each: impl FnMut(UsageLine) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_final = self.is_final(site, period).await?;
        let mut rows = usage_query(self, site, (period, is_final), None, i64::MAX)?.fetch(&self.read);
        while let Some(row) = rows.try_next().await.map_err(AdminStoreError::from)? {
            if let Some(line) = usage_line(row, period, is_final) {
                each(line)?;
            }
        }
        Ok(())
    }
}

/// Builds the query for up to `limit` devices after `after`.
fn usage_query(
    store: &AdminStore,
    site: Option<&str>,
    (period, is_final): (Period, bool),
    after: Option<UsageCursor>,
    limit: i64,
) -> Result<QueryAs<'static, Any, UsageDbRow, AnyArguments>, AdminStoreError> {
    let (id, key) = after.unzip();
    Ok(sqlx::query_as(store.scoped(if is_final { BILLS_SQL } else { USAGE_SQL }))
        .bind(int(period.from.0)?)
        .bind(int(period.to.0)?)
        .bind(site.map(fold_case))
        .bind(id)
        .bind(key.unwrap_or_default())
        .bind(limit))
}

/// Converts a row. `None` for a device that was first seen after the period.
fn usage_line(row: UsageDbRow, period: Period, is_final: bool) -> Option<UsageLine> {
    let end = tally::decode(&row.end_tally?);
    let start = tally::decode(&row.start_tally?);
    let shown = |tally: &Tally, counters| CounterSnapshot { at: Millis(tally.at_ms).rfc3339(), counters };
    Some(UsageLine {
        site: row.site,
        id: row.id,
        serial: row.serial,
        vendor: row.vendor,
        model: row.model,
        name: row.name,
        location: row.location,
        asset: row.asset,
        from: period.from.rfc3339(),
        to: period.to.rfc3339(),
        is_final,
        used: tally::used(&start, &end),
        by_unit: UsageByUnit::between(&start, &end),
        mono_sheets: units::mono_sheets(&start, &end),
        resets: tally::resets(&start, &end),
        silent: end.at_ms <= period.from.0,
        start: shown(&start, tally::start_totals(&start, &end)),
        end: shown(&end, tally::lifetime_totals(&end)),
        key: row.key,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        store.add_site("acme", Millis(1)).await.unwrap();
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
        let period = Period { from: Millis(0), to: Millis(2) };
        store.each_usage(None, period, each).await.unwrap();
        assert_eq!(lines, 2000);
        store.close().await;
    }
}
