//! The log line for a SIEM about an alert that the Web Admin raises itself. The nodes log those of their sites.

use quire_proto::message::severity::AlertSeverity;
use quire_web::siem::SIEM_TARGET;

use crate::model::{SiteKey, format_time};
use crate::store::AdminStore;

const ALERT_SQL: &str =
    "SELECT s.name AS site, a.name, a.subject, a.what, a.why, a.open, a.severity, a.raised_at_ms,
         a.cleared_at_ms
     FROM alerts a JOIN sites s ON s.key = a.site WHERE a.site = $1 AND a.id = $2";

#[derive(sqlx::FromRow)]
struct ChangedAlert {
    site: String,
    name: String,
    subject: String,
    what: String,
    why: String,
    open: i64,
    severity: i64,
    raised_at_ms: i64,
    cleared_at_ms: i64,
}

/// Logs that an alert has opened or cleared. Call it after the commit.
pub(super) async fn log_alert_change(store: &AdminStore, site: SiteKey, id: &str) -> Result<(), sqlx::Error> {
    let alert: Option<ChangedAlert> =
        sqlx::query_as(ALERT_SQL).bind(site).bind(id).fetch_optional(&store.read).await?;
    let Some(alert) = alert else { return Ok(()) };

    let is_open = alert.open == 1;
    let (event, at_ms) =
        if is_open { ("alert.opened", alert.raised_at_ms) } else { ("alert.cleared", alert.cleared_at_ms) };
    tracing::info!(
        target: SIEM_TARGET,
        event,
        id = format!("{id}/{event}").as_str(),
        at = format_time(at_ms).as_str(),
        site = (alert.subject == "site").then_some(alert.site.as_str()),
        alert = id,
        name = alert.name.as_str(),
        severity = AlertSeverity::from_number(alert.severity).map(AlertSeverity::word),
        subject = alert.subject.as_str(),
        what = alert.what.as_str(),
        why = (!is_open).then_some(alert.why.as_str()),
    );
    Ok(())
}
