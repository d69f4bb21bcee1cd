//! Queries for readings: the paged listing, one device's history, and the streaming export.

use anyhow::Context as _;
use futures::TryStreamExt as _;
use quire_proto::input::parse_date;
use serde::Deserialize;

use crate::clock;
use crate::database::{AdminStoreError, SqlConditions, fold_case, int, uint};
use crate::list::{ListPage, limit_sql};
use crate::model::device::decode_reading;
use crate::model::packed_reading::unpack;
use crate::model::{ActionError, ReadingLine, SiteKey, format_time};
use crate::store::{AdminStore, ListScope};

#[derive(sqlx::FromRow)]
struct ReadingDbRow {
    key: i64,
    site: String,
    id: String,
    device: String,
    unit: String,
    at_ms: i64,
    node: String,
    epoch: i64,
    seq: i64,
    late: i64,
    reading: Vec<u8>,
}

/// Selects readings with the names of their site and node.
const READINGS_SQL: &str =
    "SELECT r.key, s.name AS site, r.id, r.device, r.unit, r.at_ms, coalesce(n.name, CAST(r.node AS TEXT)) AS node,
            r.epoch, r.seq, r.late, r.reading
     FROM packed_readings r JOIN sites s ON s.key = r.site
     LEFT JOIN nodes n ON n.site = r.site AND n.node = r.node";

/// Whether the device of reading `r` is managed.
const MANAGED_SQL: &str =
    "coalesce((SELECT e.managed FROM equipment e WHERE e.site = r.site AND e.device = r.device), 1)";

/// The lowest key of a reading at or after the time `?`. No index begins with the time, so each device is looked up.
const FIRST_KEY_SQL: &str =
    "(SELECT min(n.key + 0) FROM sites o CROSS JOIN reading_series l CROSS JOIN readings n
     WHERE l.site = o.key AND n.series = l.key AND n.at_ms >= ?)";

/// `$3` readings of device `$2` of the site named `$1`, skipping its latest `$4`. Only the keys are sorted, not whole
/// readings.
const HISTORY_FILTER_SQL: &str = "WHERE r.key IN
        (SELECT key FROM readings WHERE series IN
             (SELECT key FROM reading_series WHERE device = $2 AND site IN (SELECT key FROM sites WHERE folded = $1))
         ORDER BY at_ms DESC, key DESC LIMIT $3 OFFSET $4)
     ORDER BY r.at_ms DESC, r.key DESC";

fn reading_line(row: ReadingDbRow) -> ReadingLine {
    let reading = decode_reading(&unpack(row.reading));
    ReadingLine {
        id: row.id,
        device: row.device,
        unit: row.unit,
        at: format_time(row.at_ms),
        node: row.node,
        epoch: uint(row.epoch),
        seq: uint(row.seq),
        counters: reading.counters,
        supplies: reading.supplies,
        status: reading.status,
        late: row.late != 0,
        site: row.site,
        key: row.key,
    }
}

impl AdminStore {
    /// The number of entries that were stored apart because their reading's id was taken. Any such entry needs an
    /// operator's attention.
    pub async fn count_conflicts(&self) -> Result<u64, AdminStoreError> {
        let sql = self.scoped("SELECT count(*) FROM conflicts c JOIN sites s ON s.key = c.site");
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&self.read).await?;
        Ok(uint(count))
    }

    /// The latest readings of one device, newest first.
    pub async fn history(
        &self,
        site: &str,
        device: &str,
        limit: u32,
    ) -> Result<Vec<ReadingLine>, AdminStoreError> {
        self.history_page(site, device, ListPage::first(limit)).await
    }

    /// A page of the readings of one device, newest first.
    pub async fn history_page(
        &self,
        site: &str,
        device: &str,
        page: ListPage,
    ) -> Result<Vec<ReadingLine>, AdminStoreError> {
        let sql = self.scoped(format!("{READINGS_SQL} {HISTORY_FILTER_SQL}"));
        let rows: Vec<ReadingDbRow> = sqlx::query_as(sql)
            .bind(fold_case(site))
            .bind(device)
            .bind(i64::from(page.limit))
            .bind(i64::from(page.offset))
            .fetch_all(&self.read)
            .await?;
        Ok(rows.into_iter().map(reading_line).collect())
    }

    /// How many readings are stored.
    pub async fn count_readings(&self, site: Option<&str>) -> Result<u64, AdminStoreError> {
        let count: i64 = sqlx::query_scalar(
            self.scoped("SELECT count(*) FROM readings r JOIN sites s ON s.key = r.site WHERE $1 IS NULL OR s.folded = $1"),
        )
        .bind(site.map(fold_case))
        .fetch_one(&self.read)
        .await?;
        Ok(uint(count))
    }
}

/// The filters of readings beside those of every list.
#[derive(Clone, Debug, Default, Deserialize, clap::Args, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReadingFilter {
    /// Only readings that were taken at this time or later: 2026-12-01 or 2026-12-01T08:00:00Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only the device with this id
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
}

impl ReadingFilter {
    /// The statement for the readings of one site, or of all, with keys above `after` and up to `last`.
    fn select(
        &self,
        scope: &ListScope,
        site: Option<SiteKey>,
        after: i64,
        last: i64,
        page: ListPage,
    ) -> Result<(String, SqlConditions), ActionError> {
        let since = self.since.as_deref().map(parse_date).transpose();
        let since = since.map_err(|why| ActionError::invalid(format!("`since`: {why}")))?;
        let since = since.map(|since| int(since.start(&scope.store.zone(), clock::now()).0)).transpose()?;

        let mut conditions = SqlConditions::new(scope.store.kind);
        conditions.and_if("r.site = ?", site);
        // The index of a site's readings groups their keys into blocks. `+ 0` keeps the database from using the
        // primary key instead.
        let (key, order) = if site.is_some() { ("r.key + 0", "r.block, r.key") } else { ("r.key", "r.key") };
        conditions.and_if("r.block >= ? >> 13", site.is_some().then_some(after));
        conditions.and_if(&format!("{key} > ?"), Some(after));
        conditions.and_if(&format!("{key} <= ?"), Some(last));

        conditions.and_if("r.at_ms >= ?", since);
        // Subqueries, because the order by key would make the database scan all readings.
        let of_device = "r.key IN (SELECT key FROM readings WHERE series IN
            (SELECT key FROM reading_series WHERE site IN (SELECT key FROM sites) AND device = ?))";
        conditions.and_if(of_device, self.device.as_deref());
        if after == 0 && self.device.is_none() {
            conditions.and_if(&format!("r.key >= {FIRST_KEY_SQL}"), since);
        }
        scope.managed.unwrap_or_default().narrow(&mut conditions, MANAGED_SQL);

        let filters = conditions.sql();
        let limit = limit_sql(page, &mut conditions);
        let sql = format!("{READINGS_SQL} WHERE {filters} ORDER BY {order} {limit}");
        Ok((sql, conditions))
    }
}

impl ListScope {
    /// Up to `limit` readings after the key `after`, in the order in which they were stored. Also returns the key
    /// after which a later call continues without a gap, even if there are no more readings now. Fails for an invalid
    /// time in `filter`.
    pub async fn readings(
        &self,
        filter: &ReadingFilter,
        after: i64,
        limit: u32,
    ) -> Result<(Vec<ReadingLine>, i64), ActionError> {
        let mut last = self.store.last_stable_key().await?;
        let mut rows = Vec::<ReadingDbRow>::new();

        for site in self.site_keys().await? {
            let (sql, conditions) = filter.select(self, site, after, last, ListPage::first(limit))?;
            rows.extend(conditions.query(self.store.scoped(sql)).fetch_all(&self.store.read).await?);
            rows.sort_unstable_by_key(|row| row.key);
            rows.truncate(limit as usize);

            // Once the page is full, no higher key can be on it.
            if rows.len() == limit as usize
                && let Some(row) = rows.last()
            {
                last = row.key;
            }
        }

        // A restricted handle's cursor stays on its own readings, because other customers' keys would reveal how many
        // they have.
        let cursor = rows.last().map_or(after, |row| row.key);
        let cursor = if self.store.is_unrestricted() { cursor.max(last) } else { cursor };
        Ok((rows.into_iter().map(reading_line).collect(), cursor))
    }

    /// Passes every reading to `each`, in the order of arrival and without holding them all in memory.
    pub async fn each_reading(
        &self,
        filter: &ReadingFilter,
        mut each: impl FnMut(&ReadingLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for site in self.site_keys().await? {
            let (sql, conditions) = filter.select(self, site, 0, i64::MAX, ListPage::ALL)?;
            let mut rows = conditions.query(self.store.scoped(sql)).fetch(&self.store.read);
            while let Some(row) = rows.try_next().await.context("read readings")? {
                each(&reading_line(row))?;
            }
        }
        Ok(())
    }

    /// The keys of the sites with the chosen name, to be queried one by one, because an index has each site's readings
    /// in order. A single `None` stands for all sites.
    async fn site_keys(&self) -> Result<Vec<Option<SiteKey>>, AdminStoreError> {
        let Some(name) = &self.site else { return Ok(vec![None]) };
        Ok(self.store.keys_named(name).await?.into_iter().map(Some).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of SQLite's query plan for a statement.
    async fn query_plan(statement: impl FnOnce(&ListScope) -> String) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        let statement = statement(&ListScope::new(&store, None));
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();

        store.close().await;
        plan.into_iter().map(|step| step.3).collect()
    }

    #[tokio::test]
    async fn readings_query_for_one_site_uses_the_site_index_without_sorting() {
        let steps = query_plan(|scope| {
            ReadingFilter::default().select(scope, Some(SiteKey(1)), 0, 9, ListPage::ALL).unwrap().0
        })
        .await;

        assert!(
            steps.iter().any(|step| step.contains("readings_by_site (site=? AND <expr>>?)")),
            "{steps:?}"
        );
        assert!(!steps.iter().any(|step| step.contains("ORDER BY")), "{steps:?}");
    }

    #[tokio::test]
    async fn device_history_query_uses_the_device_index() {
        let steps = query_plan(|_| format!("{READINGS_SQL} {HISTORY_FILTER_SQL}")).await;

        assert!(steps.iter().any(|step| step.contains("readings_by_device (series=?)")), "{steps:?}");
        assert!(!steps.iter().any(|step| step.starts_with("SCAN r ")), "{steps:?}");
    }

    #[tokio::test]
    async fn readings_query_filtered_by_device_or_start_time_uses_an_index() {
        let device = Some("d".to_owned());
        let since = Some("2026-12-01".to_owned());

        for (filter, index) in [
            (ReadingFilter { device, since: None }, "readings_by_device (series=?)"),
            (ReadingFilter { device: None, since }, "(series=? AND at_ms>?)"),
        ] {
            let steps = query_plan(|scope| filter.select(scope, None, 0, 9, ListPage::ALL).unwrap().0).await;
            assert!(steps.iter().any(|step| step.contains(index)), "{steps:?}");
        }
    }
}
