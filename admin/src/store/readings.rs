//! Queries for readings: the paged listing, one device's history, and the streaming export.

use anyhow::Context as _;
use futures::TryStreamExt as _;

use crate::database::{AdminStoreError, fold_case, uint};
use crate::model::device::decode_reading;
use crate::model::{ReadingLine, format_time};
use crate::store::AdminStore;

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
     FROM readings r JOIN sites s ON s.key = r.site
     LEFT JOIN nodes n ON n.site = r.site AND n.node = r.node";

/// `$1` the key behind which to start, `$2` the last, `$3` how many; `$4` the registration where it is `one`. Neither database
/// would use an index for `$4 IS NULL OR r.site = $4`.
fn page_sql(one: bool) -> String {
    let of = if one { "r.site = $4 AND " } else { "" };
    format!("{READINGS_SQL} WHERE {of}r.key > $1 AND r.key <= $2 ORDER BY r.key LIMIT $3")
}

/// The latest `$3` readings of device `$2` of site `$1`, including those of its cluster's earlier
/// registrations. Only the keys are sorted, not whole readings.
const HISTORY_FILTER_SQL: &str = "WHERE r.key IN
        (SELECT key FROM readings WHERE device = $2
             AND site IN (SELECT o.key FROM sites s JOIN sites o ON o.cluster_id = s.cluster_id WHERE s.folded = $1)
         ORDER BY at_ms DESC, key DESC LIMIT $3)
     ORDER BY r.at_ms DESC, r.key DESC";

fn reading_line(row: ReadingDbRow) -> ReadingLine {
    let reading = decode_reading(&row.reading);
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
    /// How many entries are kept aside because their reading's id was taken. More than 0 wants a human.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_conflicts(&self) -> Result<u64, AdminStoreError> {
        let sql = self.scoped("SELECT count(*) FROM conflicts c JOIN sites s ON s.key = c.site");
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&self.read).await?;
        Ok(uint(count))
    }

    /// Readings in the order in which they were stored, those behind `after`.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn readings(
        &self,
        site: Option<&str>,
        after: i64,
        limit: u32,
    ) -> Result<Vec<ReadingLine>, AdminStoreError> {
        let mut last = self.last_stable_key().await?;
        let Some(name) = site else {
            return Ok(self
                .readings_page(None, after, last, limit)
                .await?
                .into_iter()
                .map(reading_line)
                .collect());
        };
        let mut rows = Vec::new();
        for registration in self.registrations(name).await? {
            rows.extend(self.readings_page(Some(registration), after, last, limit).await?);
            rows.sort_unstable_by_key(|row| row.key);
            rows.truncate(limit as usize);
            // What is behind a full page is not on it.
            last = rows.last().filter(|_| rows.len() == limit as usize).map_or(last, |row| row.key);
        }
        Ok(rows.into_iter().map(reading_line).collect())
    }

    /// Readings after key `after` and up to key `last`, of one registration or of all.
    async fn readings_page(
        &self,
        registration: Option<i64>,
        after: i64,
        last: i64,
        limit: u32,
    ) -> Result<Vec<ReadingDbRow>, sqlx::Error> {
        let sql = self.scoped(page_sql(registration.is_some()));
        let mut page = sqlx::query_as(sql).bind(after).bind(last).bind(i64::from(limit));
        if let Some(registration) = registration {
            page = page.bind(registration);
        }
        page.fetch_all(&self.read).await
    }

    /// The latest readings of one device, newest first.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn history(
        &self,
        site: &str,
        device: &str,
        limit: u32,
    ) -> Result<Vec<ReadingLine>, AdminStoreError> {
        let sql = self.scoped(format!("{READINGS_SQL} {HISTORY_FILTER_SQL}"));
        let rows: Vec<ReadingDbRow> = sqlx::query_as(sql)
            .bind(fold_case(site))
            .bind(device)
            .bind(i64::from(limit))
            .fetch_all(&self.read)
            .await?;
        Ok(rows.into_iter().map(reading_line).collect())
    }

    /// How many readings are stored.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_readings(&self, site: Option<&str>) -> Result<u64, AdminStoreError> {
        let count: i64 = sqlx::query_scalar(
            self.scoped("SELECT count(*) FROM readings r JOIN sites s ON s.key = r.site WHERE $1 IS NULL OR s.folded = $1"),
        )
        .bind(site.map(fold_case))
        .fetch_one(&self.read)
        .await?;
        Ok(uint(count))
    }

    /// Hands every reading to `each`, in the order of arrival and without holding them all.
    pub(crate) async fn each_reading(
        &self,
        site: Option<&str>,
        mut each: impl FnMut(&ReadingLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let registrations = match site {
            Some(name) => self.registrations(name).await?.into_iter().map(Some).collect(),
            None => vec![None],
        };
        for registration in registrations {
            let sql = self.scoped(page_sql(registration.is_some()));
            let mut all = sqlx::query_as(sql).bind(0_i64).bind(i64::MAX).bind(i64::MAX);
            if let Some(registration) = registration {
                all = all.bind(registration);
            }
            let mut rows = all.fetch(&self.read);
            while let Some(row) = rows.try_next().await.context("read readings")? {
                each(&reading_line(row))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How SQLite carries out a statement.
    async fn steps(statement: &str) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        store.close().await;
        plan.into_iter().map(|step| step.3).collect()
    }

    #[tokio::test]
    async fn a_page_of_one_site_is_looked_up_by_it() {
        let steps = steps(&page_sql(true)).await;
        assert!(steps.iter().any(|step| step.contains("(site=? AND rowid>? AND rowid<?)")), "{steps:?}");
        assert!(!steps.iter().any(|step| step.contains("ORDER BY")), "{steps:?}");
    }

    #[tokio::test]
    async fn a_devices_history_is_looked_up_by_it() {
        let steps = steps(&format!("{READINGS_SQL} {HISTORY_FILTER_SQL}")).await;
        assert!(steps.iter().any(|step| step.contains("(site=? AND device=?)")), "{steps:?}");
        assert!(!steps.iter().any(|step| step.starts_with("SCAN r")), "{steps:?}");
    }
}
