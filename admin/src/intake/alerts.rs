//! Alerts reported by sites: one row per alert, holding its last reported state. `crate::alerts` lists them.
//!
//! Invariant: an outbox entry holds the whole alert, so receiving it twice is harmless. The last report
//! wins whatever its sequence number, because a site that was rolled back reuses numbers. Sites report nothing about
//! what they hide.
//!
//! Invariant: the alerts open here are those open at the site. The `Welcome` carries a digest of the ids
//! open here. If the site's differ, it sends its list once, and `reconcile_alerts` opens and clears rows to
//! match. Alerts that the Web Admin raised itself (`own`) are left out of that.

use std::collections::BTreeSet;

use quire_coordinator::alert::severity_or_default;
use quire_proto::id::Millis;
use quire_proto::store::AlertNews;
use sqlx::{Any, Transaction};

use crate::alerts::announce;
use crate::database::{int, strip_nul};
use crate::model::error::malformed;
use crate::model::{LinkError, SiteKey};
use crate::secret;
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;

/// Limit for names and ids.
const MAX_NAME_BYTES: usize = 512;
/// Limit for descriptions: a label and the values of a condition of 1,000 characters.
const MAX_TEXT_BYTES: usize = 16 * 1024;
/// Limit for the ids in a list of open alerts. A site keeps 20,000 alerts.
const MAX_OPEN_ALERTS: usize = 100_000;
/// The reason stored with an alert that is cleared although its site never reported the end.
const REASON_UNKNOWN_TO_SITE: &str = "no longer known to the site";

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

fn truncate(text: &str, max_bytes: usize) -> String {
    strip_nul(&text[..text.floor_char_boundary(max_bytes)])
}

/// Inserts or updates an alert's row, and passes the report on to `announce`.
pub(crate) async fn put(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    alert: &AlertNews,
    now: Millis,
) -> Result<(), LinkError> {
    let seen_raises = sqlx::query_scalar(
        "INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms,
                             cleared_at_ms, title, severity)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)
         ON CONFLICT (site, id) DO UPDATE SET
             what = excluded.what, why = excluded.why, open = excluded.open, raises = excluded.raises,
             name = excluded.name, raised_at_ms = excluded.raised_at_ms, cleared_at_ms = excluded.cleared_at_ms,
             title = excluded.title, severity = excluded.severity
         RETURNING seen_raises",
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
    .bind(truncate(&alert.headline, MAX_NAME_BYTES))
    .bind(i64::from(severity_or_default(alert.severity, &alert.rule).number()))
    .fetch_one(&mut **tx)
    .await?;

    Ok(announce::handle_report(tx, site, alert, seen_raises, now).await?)
}

async fn open_ids(tx: &mut Transaction<'_, Any>, site: SiteKey) -> Result<BTreeSet<String>, sqlx::Error> {
    let ids: Vec<String> =
        sqlx::query_scalar("SELECT id FROM alerts WHERE site = $1 AND open = 1 AND own = 0")
            .bind(site)
            .fetch_all(&mut **tx)
            .await?;
    Ok(ids.into_iter().collect())
}

/// The digest for `Welcome.open_alerts`, by which a site checks that the same alerts are open on both sides.
pub(crate) async fn digest_of_open(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
) -> Result<Vec<u8>, sqlx::Error> {
    let ids = open_ids(tx, site).await?;
    let lines: String = ids.iter().flat_map(|id| [id.as_str(), "\n"]).collect();
    Ok(secret::sha256(lines.as_bytes()))
}

/// Makes the open alerts exactly those that are open at the site. After a rollback, the site knows
/// neither which alerts were raised in the lost days nor which were cleared.
pub(crate) async fn reconcile_alerts(
    store: &AdminStore,
    link: AdmittedLink,
    open: Vec<String>,
    now: Millis,
) -> Result<(), LinkError> {
    let is_invalid = |id: &String| id.is_empty() || id.len() > MAX_NAME_BYTES || id.contains('\0');
    if open.len() > MAX_OPEN_ALERTS || open.iter().any(is_invalid) {
        return Err(malformed("a list of open alerts that is too long or has a wrong id"));
    }

    let open: BTreeSet<String> = open.into_iter().collect();
    let (mut tx, _) = store.begin_fenced(link, now).await?;
    let open_here = open_ids(&mut tx, link.site).await?;

    for id in open_here.symmetric_difference(&open) {
        let is_open = open.contains(id);
        let (cleared_at_ms, why) = if is_open { (0, "") } else { (int(now.0)?, REASON_UNKNOWN_TO_SITE) };
        sqlx::query("UPDATE alerts SET open = $1, cleared_at_ms = $2, why = $3 WHERE site = $4 AND id = $5")
            .bind(i64::from(is_open))
            .bind(cleared_at_ms)
            .bind(why)
            .bind(link.site)
            .bind(id)
            .execute(&mut *tx)
            .await?;

        if is_open {
            // The alert needs handling again, and the site counts its raises from an earlier number.
            let reset = sqlx::query(
                "UPDATE alerts SET seen_raises = 1, seen_repeats = 0, acknowledged_at_ms = 0, snoozed_until_ms = 0, handled_by = ''
                 WHERE site = $1 AND id = $2",
            );
            reset.bind(link.site).bind(id).execute(&mut *tx).await?;
        }
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
