//! The alert "site overdue", which the Web Admin raises because the site cannot.
//!
//! Invariant: one absence raises one alert, however many servers run. The alert's id contains the time of the site's
//! last message, and the alert stays open until the site sends a later one.

use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;

use crate::alerts::announce::{OPENING_DUE, announce};
use crate::alerts::log_line::log_alert_change;
use crate::database::{AdminStoreError, int};
use crate::model::{SiteKey, format_time, period};
use crate::store::AdminStore;
use crate::store::sites::lock_site_keeping_sums;

pub(crate) const SITE_OVERDUE: &str = "site overdue";
pub(crate) const OVERDUE_SEVERITY: AlertSeverity = AlertSeverity::Critical;

/// SQL for the id of the alert about the current absence of site `s`.
macro_rules! current_id {
    () => {
        "'overdue-' || s.id || '-' || CAST(coalesce(s.last_message_ms, s.enrolled_at_ms) AS TEXT)"
    };
}

/// Raises the alert for each overdue site that has none.
pub async fn raise_overdue_alerts(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let overdue = sqlx::query_as(
        "SELECT s.key, coalesce(s.last_message_ms, s.enrolled_at_ms) FROM sites s
         WHERE s.revoked_at_ms IS NULL AND s.enrolled_at_ms IS NOT NULL
             AND coalesce(s.last_message_ms, s.enrolled_at_ms) + s.overdue_after_ms < $2 - coalesce(s.check_in_ms, 0)
             AND s.key NOT IN (SELECT site FROM live_links)
             AND s.key NOT IN (SELECT site FROM alerts WHERE own = 1 AND open = 1 AND name = $1)
         ORDER BY s.folded",
    );
    let overdue: Vec<(SiteKey, i64)> =
        overdue.bind(SITE_OVERDUE).bind(int(now.0)?).fetch_all(&store.read).await?;

    for (site, last_contact_ms) in overdue {
        let since = period::local_time(&format_time(last_contact_ms), &store.zone());

        let mut tx = store.begin().await?;
        lock_site_keeping_sums(&mut tx, site).await?;
        // The SELECT yields no row if the site's delay has not passed, or if the site has sent a message or was
        // revoked since it was listed.
        let insert = sqlx::query_scalar(concat!(
            "INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms,
                                 cleared_at_ms, own, seen_raises, announced, severity)
             SELECT s.key, ",
            current_id!(),
            ", $3, '', 'site', $4, '', 1, 1, $5, 0, 1, 1, $6, $7 FROM sites s
             WHERE s.key = $1 AND s.revoked_at_ms IS NULL AND coalesce(s.last_message_ms, s.enrolled_at_ms) = $2
               AND $2 + s.overdue_after_ms < $5 - coalesce(s.check_in_ms, 0)
             ON CONFLICT (site, id) DO NOTHING RETURNING id"
        ));
        let insert = insert.bind(site).bind(last_contact_ms).bind(SITE_OVERDUE);
        let insert = insert.bind(format!("No contact with the site since {since}")).bind(int(now.0)?);
        let insert = insert.bind(OPENING_DUE).bind(i64::from(OVERDUE_SEVERITY.number()));
        let id: Option<String> = insert.fetch_optional(&mut *tx).await?;
        let Some(id) = id else { continue };

        announce(&mut tx, site, &id, int(now.0)?).await?;
        tx.commit().await?;
        store.notify_changed();
        log_alert_change(store, site, &id).await?;
    }
    Ok(())
}

/// Clears the alerts of the sites that have connected again.
pub async fn clear_overdue_alerts(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let reconnected = sqlx::query_as(concat!(
        "SELECT a.site, a.id FROM alerts a JOIN sites s ON s.key = a.site
         WHERE a.own = 1 AND a.open = 1 AND a.name = $1 AND a.id <> (",
        current_id!(),
        ")"
    ));
    let reconnected: Vec<(SiteKey, String)> = reconnected.bind(SITE_OVERDUE).fetch_all(&store.read).await?;

    for (site, id) in reconnected {
        let mut tx = store.begin().await?;
        lock_site_keeping_sums(&mut tx, site).await?;
        let clear = sqlx::query(
            "UPDATE alerts SET open = 0, cleared_at_ms = $3, why = 'the site has connected again'
             WHERE site = $1 AND id = $2 AND open = 1",
        );
        clear.bind(site).bind(&id).bind(int(now.0)?).execute(&mut *tx).await?;

        announce(&mut tx, site, &id, int(now.0)?).await?;
        tx.commit().await?;
        store.notify_changed();
        log_alert_change(store, site, &id).await?;
    }
    Ok(())
}
