//! Decides when the opening and the clearing of an alert are queued for mail and webhooks.
//!
//! The column `announced` records what is outstanding. Invariant: a destination gets the openings and clearings of one
//! alert alternately, and each opening that was queued is followed by its clearing. A snooze or a flapping alert only
//! postpones both. Between the two, it gets one more opening each time that the site reports that the loss has grown.

use quire_proto::id::Millis;
use quire_proto::store::AlertNews;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::delivery_queue::{AlertEvent, queue_alert};
use crate::store::device_query::whereabouts::holder_elsewhere_sql;
use crate::store::sites::lock_site_keeping_sums;

/// Values of `announced`.
const NOTHING_OUTSTANDING: i64 = 0;
pub(super) const OPENING_DUE: i64 = 1;
const OPENING_SENT: i64 = 2;
const GROWTH_DUE: i64 = 3;

/// An opening that arrives later than this, plus the site's check-in interval, is part of a backlog.
const MAX_DELAY_MS: i64 = 3_600_000;
/// How long such an opening is held back. If the rest of the backlog clears the alert meanwhile, nothing is sent.
const BACKLOG_PAUSE_MS: i64 = 120_000;
/// A smaller offset of a site's clock is taken for the latency of its check-in, and ignored.
const MIN_CLOCK_OFFSET_MS: i64 = 60_000;
/// An alert that has opened this many times is flapping. It stays quiet for [`FLAPPING_PAUSE_MS`] after each opening
/// that is sent.
const FLAPPING_RAISES: i64 = 3;
const FLAPPING_PAUSE_MS: i64 = 3_600_000;
/// The most alerts that one call of [`announce_due_alerts`] handles. The next call takes the rest.
const MAX_PER_PASS: i64 = 1_000;

/// Handles a site's report of an alert. The caller has written the alert's row, in which `seen_raises` counts the
/// openings that were handled before. A repeated report changes nothing.
pub(crate) async fn handle_report(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    alert: &AlertNews,
    seen_raises: i64,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let raises = i64::from(alert.raises.max(1));
    let now_ms = int(now.0)?;
    if raises < seen_raises {
        return Ok(());
    }

    if raises > seen_raises {
        // A site does not say when an alert opened again.
        let raised_at_ms = if seen_raises == 0 { Some(int(alert.raised_at_ms)?) } else { None };
        let due_ms = if alert.open && !is_silent_after_move(tx, site, alert).await? {
            opening_due_ms(tx, site, &alert.device, raised_at_ms, now_ms).await?
        } else {
            None
        };

        let update = sqlx::query(
            "UPDATE alerts SET seen_raises = $3, acknowledged_at_ms = 0, snoozed_until_ms = 0, handled_by = '',
                 seen_repeats = 0,
                 announced = CASE WHEN announced = 0 THEN $4 ELSE announced END,
                 quiet_until_ms = coalesce($5, quiet_until_ms)
             WHERE site = $1 AND id = $2",
        );
        let announced = if due_ms.is_some() { OPENING_DUE } else { NOTHING_OUTSTANDING };
        let update = update.bind(site).bind(&alert.id).bind(raises).bind(announced);
        update.bind(due_ms.filter(|due_ms| *due_ms > now_ms)).execute(&mut **tx).await?;
    }

    if alert.open && alert.repeats > 0 {
        // The first report of an alert has its present size, and is sent or withheld as an opening.
        let is_news =
            seen_raises > 0 && opening_due_ms(tx, site, &alert.device, None, now_ms).await?.is_some();
        handle_growth(tx, site, alert, is_news).await?;
    }

    Ok(announce(tx, site, &alert.id, now_ms).await?)
}

/// Makes one more message due if the site has repeated the alert, and returns it to the work list. Only a snooze
/// postpones that message.
async fn handle_growth(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    alert: &AlertNews,
    is_news: bool,
) -> Result<(), sqlx::Error> {
    let count =
        sqlx::query("UPDATE alerts SET seen_repeats = $3 WHERE site = $1 AND id = $2 AND seen_repeats < $3");
    let counted = count.bind(site).bind(&alert.id).bind(i64::from(alert.repeats)).execute(&mut **tx).await?;
    if counted.rows_affected() == 0 || !is_news {
        return Ok(());
    }

    let update = sqlx::query(
        "UPDATE alerts SET announced = CASE WHEN announced < $3 THEN $4 ELSE $5 END, quiet_until_ms = snoozed_until_ms,
             acknowledged_at_ms = 0, handled_by = CASE WHEN snoozed_until_ms > 0 THEN handled_by ELSE '' END
         WHERE site = $1 AND id = $2",
    );
    let update = update.bind(site).bind(&alert.id).bind(OPENING_SENT).bind(OPENING_DUE).bind(GROWTH_DUE);
    update.execute(&mut **tx).await.map(drop)
}

/// Whether an alert only says that a printer is silent whose machine another site reads now. Staff need not act on it.
async fn is_silent_after_move(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    alert: &AlertNews,
) -> Result<bool, sqlx::Error> {
    if !alert.rule.starts_with("printer silent") {
        return Ok(false);
    }

    let moved = sqlx::query(concat!("SELECT 1 ", holder_elsewhere_sql!("$1", "$2")));
    Ok(moved.bind(site).bind(alert.device.replace('\0', "")).fetch_optional(&mut **tx).await?.is_some())
}

/// When an opening is to be sent. `None` if its device is not managed, or if the alert opened before the site
/// enrolled.
async fn opening_due_ms(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    raised_at_ms: Option<i64>,
    now_ms: i64,
) -> Result<Option<i64>, sqlx::Error> {
    let row = sqlx::query_as(
        "SELECT coalesce(s.enrolled_at_ms, 0), coalesce(s.check_in_ms, 0), coalesce(s.clock_off_ms, 0),
                coalesce(e.managed, 1)
         FROM sites s LEFT JOIN equipment e ON e.site = s.key AND e.device = $2 WHERE s.key = $1",
    );
    let (enrolled_ms, check_in_ms, offset_ms, managed): (i64, i64, i64, i64) =
        row.bind(site).bind(device.replace('\0', "")).fetch_one(&mut **tx).await?;

    let offset_ms = if offset_ms.saturating_abs() < MIN_CLOCK_OFFSET_MS { 0 } else { offset_ms };
    let raised_before =
        |limit_ms: i64| raised_at_ms.is_some_and(|at_ms| at_ms.saturating_sub(offset_ms) < limit_ms);
    if managed != 1 || raised_before(enrolled_ms) {
        return Ok(None);
    }

    let is_backlog = raised_before(now_ms.saturating_sub(check_in_ms).saturating_sub(MAX_DELAY_MS));
    Ok(Some(if is_backlog { now_ms + BACKLOG_PAUSE_MS } else { now_ms }))
}

/// Queues the outstanding message of one alert, unless the alert is in its quiet time. The caller has locked the
/// site's row.
pub(super) async fn announce(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
    now_ms: i64,
) -> Result<(), sqlx::Error> {
    let row = sqlx::query_as(
        "SELECT open, announced, seen_raises, seen_repeats, raised_at_ms, cleared_at_ms FROM alerts
         WHERE site = $1 AND id = $2 AND announced > 0 AND quiet_until_ms <= $3",
    );
    let row: Option<(i64, i64, i64, i64, i64, i64)> =
        row.bind(site).bind(id).bind(now_ms).fetch_optional(&mut **tx).await?;
    let Some((open, announced, raises, repeats, raised_at_ms, cleared_at_ms)) = row else { return Ok(()) };

    let flapping_until_ms = if raises >= FLAPPING_RAISES { now_ms + FLAPPING_PAUSE_MS } else { 0 };
    let (announced, quiet_until_ms) = match (open == 1, announced) {
        (true, OPENING_SENT) => return Ok(()),
        (true, GROWTH_DUE) => {
            queue_alert(tx, site, id, raises, AlertEvent::Grown { repeats }, now_ms).await?;
            (OPENING_SENT, flapping_until_ms)
        }
        (true, _) => {
            let at_ms = if raises > 1 { now_ms } else { raised_at_ms };
            queue_alert(tx, site, id, raises, AlertEvent::Opened, at_ms).await?;
            (OPENING_SENT, flapping_until_ms)
        }
        (false, OPENING_SENT | GROWTH_DUE) => {
            queue_alert(tx, site, id, raises, AlertEvent::Cleared, cleared_at_ms).await?;
            (NOTHING_OUTSTANDING, 0)
        }
        (false, _) => (NOTHING_OUTSTANDING, 0),
    };

    let update =
        sqlx::query("UPDATE alerts SET announced = $3, quiet_until_ms = $4 WHERE site = $1 AND id = $2");
    update.bind(site).bind(id).bind(announced).bind(quiet_until_ms).execute(&mut **tx).await.map(drop)
}

/// Queues the messages whose quiet time is over, and the clearings that came without a report, such as by a
/// revocation.
pub async fn announce_due_alerts(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let now_ms = int(now.0)?;
    let due = sqlx::query_as(
        "SELECT site, id FROM alerts WHERE announced > 0 AND announced IN (1, 3) AND quiet_until_ms <= $1
         UNION ALL
         SELECT site, id FROM alerts WHERE announced > 0 AND announced = 2 AND open = 0 AND quiet_until_ms <= $1
         LIMIT $2",
    );
    let mut due: Vec<(SiteKey, String)> = due.bind(now_ms).bind(MAX_PER_PASS).fetch_all(&store.read).await?;
    due.sort();

    for site_alerts in due.chunk_by(|one, other| one.0 == other.0) {
        let mut tx = store.begin().await?;
        lock_site_keeping_sums(&mut tx, site_alerts[0].0).await?;
        for (site, id) in site_alerts {
            announce(&mut tx, *site, id, now_ms).await?;
        }
        tx.commit().await?;
    }
    Ok(())
}
