//! Alerts reported by sites: one row per alert, holding its last reported state, and their listing.
//!
//! Invariant: an outbox entry holds the whole alert, so receiving it twice is harmless. The last report
//! wins whatever its sequence number, because a site that was rolled back reuses numbers. Sites report
//! nothing about what they hide.
//!
//! Invariant: the alerts open here are those open at the site. The `Welcome` carries a digest of the ids
//! open here. If the site's differ, it sends its list once, and `reconcile_alerts` opens and clears rows to
//! match.

use std::collections::BTreeSet;

use quire_proto::id::Millis;
use quire_proto::store::AlertNews;
use serde::Serialize;
use sqlx::{Any, Transaction};

use crate::console::listing::format_time;
use crate::link::intake::{AdmittedLink, malformed};
use crate::store::database::{fold_case, strip_nul};
use crate::store::secret;
use crate::store::selection::like_pattern;
use crate::store::{AdminStore, AdminStoreError, LinkError, int, uint};

/// Limit for names and ids.
const MAX_NAME_BYTES: usize = 512;
/// Limit for descriptions: a label and the values of a condition of 1,000 characters.
const MAX_TEXT_BYTES: usize = 16 * 1024;
/// Limit for the ids in a list of open alerts. A site keeps 20,000 alerts.
const MAX_OPEN_ALERTS: usize = 100_000;
/// The reason stored with an alert that is cleared although its site never reported the end.
const REASON_UNKNOWN_TO_SITE: &str = "no longer known to the site";

/// One alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct AlertLine {
    /// The site's name.
    pub site: String,
    /// Unique for ever.
    pub id: String,
    /// The device's id, where it is about one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// Of its rule.
    pub name: String,
    /// `open` or `cleared`.
    pub state: &'static str,
    /// What exactly it is about, as the site names it.
    pub subject: String,
    /// For people.
    pub what: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub raised_at: String,
    /// How often it came back within the same episode.
    pub raises: u64,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub cleared_at: Option<String>,
    /// What cleared it, for people.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
}

#[derive(sqlx::FromRow)]
struct AlertDbRow {
    site: String,
    id: String,
    name: String,
    device: String,
    subject: String,
    what: String,
    why: String,
    open: i64,
    raises: i64,
    raised_at_ms: i64,
    cleared_at_ms: i64,
}

/// Rejects an alert that no honest site sends. Overlong texts are truncated later and not rejected: they
/// may come from a device, and the site would resend a rejected entry for ever.
pub(crate) fn validate(seq: u64, alert: &AlertNews) -> Result<(), LinkError> {
    if alert.id.is_empty() || alert.id.len() > MAX_NAME_BYTES || alert.rule.is_empty() {
        return Err(malformed(format!("entry {seq} holds an alert with a name that is empty or too long")));
    }
    if [alert.raised_at_ms, alert.cleared_at_ms].iter().any(|n| i64::try_from(*n).is_err()) {
        return Err(malformed(format!("entry {seq} has a number out of range")));
    }
    Ok(())
}

fn truncate(text: &str, most: usize) -> String {
    strip_nul(&text[..text.floor_char_boundary(most)])
}

/// Keeps an alert as it is now.
pub(crate) async fn put(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    alert: &AlertNews,
) -> Result<(), LinkError> {
    sqlx::query(
        "INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms,
                             cleared_at_ms)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)
         ON CONFLICT (site, id) DO UPDATE SET
             what = excluded.what, why = excluded.why, open = excluded.open, raises = excluded.raises,
             raised_at_ms = excluded.raised_at_ms, cleared_at_ms = excluded.cleared_at_ms",
    )
    .bind(site)
    .bind(&alert.id)
    .bind(truncate(&alert.rule, MAX_NAME_BYTES))
    .bind(truncate(&alert.device, MAX_NAME_BYTES))
    .bind(truncate(&alert.subject, MAX_NAME_BYTES))
    .bind(truncate(&alert.what, MAX_TEXT_BYTES))
    .bind(truncate(&alert.why, MAX_TEXT_BYTES))
    .bind(i64::from(alert.open))
    .bind(i64::from(alert.raises))
    .bind(int(alert.raised_at_ms)?)
    .bind(int(alert.cleared_at_ms)?)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

async fn open_ids(tx: &mut Transaction<'_, Any>, site: i64) -> Result<BTreeSet<String>, sqlx::Error> {
    let ids: Vec<String> = sqlx::query_scalar("SELECT id FROM alerts WHERE site = $1 AND open = 1")
        .bind(site)
        .fetch_all(&mut **tx)
        .await?;
    Ok(ids.into_iter().collect())
}

/// By what a site sees whether the alerts that are open here are those that are open there (`Welcome.open_alerts`).
pub(crate) async fn digest_of_open(tx: &mut Transaction<'_, Any>, site: i64) -> Result<Vec<u8>, sqlx::Error> {
    let ids = open_ids(tx, site).await?;
    let lines: String = ids.iter().flat_map(|id| [id.as_str(), "\n"]).collect();
    Ok(secret::sha256(lines.as_bytes()))
}

impl AdminStore {
    /// Makes the open alerts exactly those that are open at the site. After a rollback, the site knows
    /// neither which alerts were raised in the lost days nor which were cleared.
    pub(crate) async fn reconcile_alerts(
        &self,
        holder: AdmittedLink,
        open: Vec<String>,
        now: Millis,
    ) -> Result<(), LinkError> {
        let is_wrong = |id: &String| id.is_empty() || id.len() > MAX_NAME_BYTES || id.contains('\0');
        if open.len() > MAX_OPEN_ALERTS || open.iter().any(is_wrong) {
            return Err(malformed("a list of open alerts that is too long or has a wrong id"));
        }
        let open: BTreeSet<String> = open.into_iter().collect();
        let (mut tx, _) = self.begin_fenced(holder, now).await?;
        let held = open_ids(&mut tx, holder.site).await?;
        for id in held.symmetric_difference(&open) {
            let is_open = open.contains(id);
            let (cleared_at_ms, why) = if is_open { (0, "") } else { (int(now.0)?, REASON_UNKNOWN_TO_SITE) };
            sqlx::query(
                "UPDATE alerts SET open = $1, cleared_at_ms = $2, why = $3 WHERE site = $4 AND id = $5",
            )
            .bind(i64::from(is_open))
            .bind(cleared_at_ms)
            .bind(why)
            .bind(holder.site)
            .bind(id)
            .execute(&mut *tx)
            .await?;
        }
        tx.commit().await?;
        self.notify_changed();
        Ok(())
    }

    /// Alerts, open ones first, of each the latest first; `limit` at most.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn alerts(
        &self,
        site: Option<&str>,
        limit: i64,
        offset: u32,
    ) -> Result<Vec<AlertLine>, AdminStoreError> {
        self.search_alerts(site, "", limit, offset).await
    }

    /// The same of those that have a text in their site's name, their rule's name or their description.
    pub(crate) async fn search_alerts(
        &self,
        site: Option<&str>,
        text: &str,
        limit: i64,
        offset: u32,
    ) -> Result<Vec<AlertLine>, AdminStoreError> {
        let rows: Vec<AlertDbRow> = sqlx::query_as(self.scoped(list_sql(site.is_some())))
            .bind(site.map(fold_case))
            .bind(limit)
            .bind(i64::from(offset))
            .bind(like_pattern(text.trim()))
            .fetch_all(&self.read)
            .await?;
        Ok(rows.into_iter().map(alert_line).collect())
    }

    /// How many alerts are open.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_open_alerts(&self) -> Result<u64, AdminStoreError> {
        let sql =
            self.scoped("SELECT count(*) FROM alerts a JOIN sites s ON s.key = a.site WHERE a.open = 1");
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&self.read).await?;
        Ok(uint(count))
    }
}

/// `$1` the site, `$2` how many, `$3` how many to leave out first, `$4` a search pattern. The condition for `one` site
/// is repeated so that an index is used: alerts stay for ever.
fn list_sql(one: bool) -> String {
    let of = if one { " AND a.site IN (SELECT key FROM sites WHERE folded = $1)" } else { "" };
    format!(
        "SELECT s.name AS site, a.id, a.name, a.device, a.subject, a.what, a.why, a.open, a.raises,
                a.raised_at_ms, a.cleared_at_ms
         FROM alerts a JOIN sites s ON s.key = a.site WHERE ($1 IS NULL OR s.folded = $1){of}
             AND ($4 = '%%' OR s.folded || ' ' || lower(a.name || ' ' || a.what) LIKE $4 ESCAPE '\\')
         ORDER BY a.open DESC, a.raised_at_ms DESC, a.site, a.id LIMIT $2 OFFSET $3"
    )
}

fn alert_line(row: AlertDbRow) -> AlertLine {
    let open = row.open == 1;
    AlertLine {
        site: row.site,
        id: row.id,
        device: row.device,
        name: row.name,
        state: if open { "open" } else { "cleared" },
        subject: row.subject,
        what: row.what,
        raised_at: format_time(row.raised_at_ms),
        raises: uint(row.raises),
        cleared_at: (!open).then(|| format_time(row.cleared_at_ms)),
        why: row.why,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_alerts_of_a_site_are_looked_up() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {}", list_sql(true)));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();
        assert!(plan.iter().any(|step| step.3.starts_with("SEARCH a ")), "{plan:?}");
        store.close().await;
    }
}
