//! Alerts about the Web Admin itself, such as a stopped roll-out. Only users and destinations of all customers get them.
//!
//! Every alert belongs to a site, so each is listed under one that it concerns.
//!
//! Invariant: a rule has at most one open alert. Its id begins with its cause, and it is open while that cause lasts.

use quire_proto::id::Millis;

use crate::alerts::announce::{OPENING_DUE, announce};
use crate::alerts::log_line::log_alert_change;
use crate::database::{AdminStoreError, int, strip_nul};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::sites::lock_site_keeping_sums;

pub(crate) const ROLLOUT_STOPPED: &str = "roll-out stopped";
pub(crate) const BILLING_ON_HOLD: &str = "billing on hold";
/// How the cause of that alert begins if findings hold the bills, and not a restore.
pub(crate) const FINDINGS_CAUSE: &str = "findings-";

/// A condition that waits for an admin.
pub struct DealerAlert {
    /// Distinguishes this alert from earlier ones of the same rule, such as `rollout-3-17`.
    pub cause: String,
    /// The key of the site under which it is listed. If that site is revoked or the key is 0, another site is used.
    pub site: SiteKey,
    pub what: String,
}

/// Makes `current` the only open alert of `rule`. Any other open alert of the rule is cleared with the reason `why`.
pub(crate) async fn set_dealer_alert(
    store: &AdminStore,
    rule: &str,
    current: Option<DealerAlert>,
    why: &str,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let now_ms = int(now.0)?;
    let open = sqlx::query_as("SELECT site, id FROM alerts WHERE own = 1 AND open = 1 AND name = $1");
    let open: Vec<(SiteKey, String)> = open.bind(rule).fetch_all(&store.read).await?;

    let prefix = current.as_ref().map(|alert| format!("{}-", alert.cause));
    let has_current_cause = |id: &str| prefix.as_ref().is_some_and(|prefix| id.starts_with(prefix));
    let kept = open.iter().filter(|(_, id)| has_current_cause(id)).min().cloned();

    for (site, id) in open.iter().filter(|alert| Some(*alert) != kept.as_ref()) {
        let mut tx = store.begin().await?;
        lock_site_keeping_sums(&mut tx, *site).await?;
        let clear = sqlx::query(
            "UPDATE alerts SET open = 0, cleared_at_ms = $3, why = $4 WHERE site = $1 AND id = $2 AND open = 1",
        );
        clear.bind(*site).bind(id).bind(now_ms).bind(why).execute(&mut *tx).await?;
        announce(&mut tx, *site, id, now_ms).await?;
        tx.commit().await?;
        store.notify_changed();
        log_alert_change(store, *site, id).await?;
    }

    match (current, kept) {
        (Some(alert), None) => raise(store, rule, &alert, now_ms).await,
        (Some(alert), Some((site, id))) => update_text(store, site, &id, &alert.what).await,
        (None, _) => Ok(()),
    }
}

/// The cause of the open alert of a rule, and when it was raised.
pub(crate) async fn open_cause(store: &AdminStore, rule: &str) -> Result<Option<(String, i64)>, sqlx::Error> {
    let open = sqlx::query_as(
        "SELECT id, raised_at_ms FROM alerts WHERE own = 1 AND open = 1 AND name = $1 ORDER BY site, id",
    );
    let open: Option<(String, i64)> = open.bind(rule).fetch_optional(&store.read).await?;

    Ok(open.and_then(|(id, raised_at_ms)| Some((id.rsplit_once('-')?.0.to_owned(), raised_at_ms))))
}

/// Keeps an open alert's text current, without a further message.
async fn update_text(store: &AdminStore, site: SiteKey, id: &str, what: &str) -> Result<(), AdminStoreError> {
    let outdated = sqlx::query("SELECT 1 FROM alerts WHERE site = $1 AND id = $2 AND what <> $3");
    if outdated.bind(site).bind(id).bind(strip_nul(what)).fetch_optional(&store.read).await?.is_none() {
        return Ok(());
    }

    let update = sqlx::query("UPDATE alerts SET what = $3 WHERE site = $1 AND id = $2");
    store.execute(update.bind(site).bind(id).bind(strip_nul(what))).await?;
    store.notify_changed();
    Ok(())
}

async fn raise(
    store: &AdminStore,
    rule: &str,
    alert: &DealerAlert,
    now_ms: i64,
) -> Result<(), AdminStoreError> {
    let site = sqlx::query_scalar(
        "SELECT key FROM sites WHERE revoked_at_ms IS NULL ORDER BY key <> $1, key LIMIT 1",
    );
    let site: Option<SiteKey> = site.bind(alert.site).fetch_optional(&store.read).await?;
    let Some(site) = site else { return Ok(()) };

    let id = format!("{}-{now_ms}", alert.cause);
    let mut tx = store.begin().await?;
    lock_site_keeping_sums(&mut tx, site).await?;

    // Another server may have raised the alert in the meantime.
    let insert = sqlx::query(
        "INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms, cleared_at_ms,
                             own, seen_raises, announced)
         SELECT $1, $2, $3, '', 'web-admin', $4, '', 1, 1, $5, 0, 1, 1, $6
         WHERE NOT EXISTS (SELECT 1 FROM alerts WHERE own = 1 AND open = 1 AND name = $3)
         ON CONFLICT (site, id) DO NOTHING",
    );
    let insert = insert.bind(site).bind(&id).bind(rule).bind(strip_nul(&alert.what));
    insert.bind(now_ms).bind(OPENING_DUE).execute(&mut *tx).await?;

    announce(&mut tx, site, &id, now_ms).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(log_alert_change(store, site, &id).await?)
}
