//! The state of the delivery queue: leases, the times of digests and retries, results, and size limits.
//!
//! Any failure pauses its destination. A message that was refused also moves behind the others, so that it does
//! not block them. A webhook that answers 410 stays paused until an admin saves, tests or retries it. A refused address
//! is no failure of its destination while the others get the mail.

use jiff::ToSpan as _;
use jiff::tz::TimeZone;
use quire_web::outgoing::SendFailure;
use quire_web::outgoing::mail::MAX_RELAY_CONNECTIONS;
use quire_web::outgoing::receipt::MailReceipt;
use sqlx::AssertSqlSafe;

use crate::database::{AdminStoreError, strip_nul};
use crate::delivery::destinations::DestinationLine;
use crate::delivery::message::{QueuedRow, batches_alerts, due_sql};
use crate::delivery::recipients::{MessageRows, refusal_error};
use crate::model::DeliveryKind;
use crate::store::AdminStore;

/// How long a server may work on one message before another server takes the destination over.
pub(super) const LEASE_MS: i64 = 300_000;
/// Mail destinations that all servers together serve at once. One connection is left for mail that bypasses the queue.
const MAX_MAIL_LEASES: usize = MAX_RELAY_CONNECTIONS - 1;
/// The pause after a first failure. It doubles with each further failure, up to `MAX_RETRY_MS`.
const FIRST_RETRY_MS: i64 = 10_000;
const MAX_RETRY_MS: i64 = 1_800_000;
/// The pause after a batch of alerts, and the longest one after a refusal.
const SHORT_PAUSE_MS: i64 = 60_000;
/// A message is given up after failing for this long, which outlasts a weekend.
const GIVE_UP_MS: i64 = 72 * 3_600_000;
/// After this many failures in a row, old messages that were never tried are given up, too. Without this threshold, a
/// single failure after a long outage of all servers would drop them.
const GIVE_UP_FAILURES: i64 = 10;
/// The limit on a destination's pending messages. Beyond it, the oldest fail. The log keeps as many finished ones.
const MAX_ROWS_PER_DESTINATION: i64 = 10_000;
/// The end of the pause for a webhook that answered 410 Gone: the year 9000.
pub(super) const STOPPED_UNTIL_MS: i64 = 221_845_392_000_000;
const MAX_ERROR_BYTES: usize = 500;

fn backoff_ms(failures: i64) -> i64 {
    (FIRST_RETRY_MS << (failures - 1).clamp(0, 10)).min(MAX_RETRY_MS)
}

/// The first time after `now_ms` at which the local clock shows `hour`.
fn next_digest_ms(now_ms: i64, hour: i64, zone: &TimeZone) -> Option<i64> {
    let today = jiff::Timestamp::from_millisecond(now_ms).ok()?.to_zoned_datetime(zone.clone()).date();
    let time = jiff::civil::Time::new(i8::try_from(hour).ok()?, 0, 0, 0).ok()?;
    let after_days =
        |days: i32| today.saturating_add(days.days()).to_datetime(time).to_zoned_datetime(zone.clone()).ok();

    (0..=1).filter_map(after_days).map(|at| at.timestamp().as_millisecond()).find(|at_ms| *at_ms > now_ms)
}

/// The rows' keys as an SQL list.
fn key_list(rows: &[QueuedRow]) -> String {
    rows.iter().map(|row| row.key.to_string()).collect::<Vec<_>>().join(", ")
}

/// Sets the due time of alerts that wait for a digest and have none yet.
pub(super) async fn schedule_digests(store: &AdminStore, now_ms: i64) -> Result<(), AdminStoreError> {
    let waiting: Vec<(String, Option<i64>)> = sqlx::query_as(
        "SELECT id, digest_hour FROM destinations d WHERE EXISTS
             (SELECT 1 FROM deliveries q WHERE q.destination = d.id AND q.state = 'pending' AND q.due_ms IS NULL)",
    )
    .fetch_all(&store.read)
    .await?;

    for (id, hour) in waiting {
        let due_ms = hour.and_then(|hour| next_digest_ms(now_ms, hour, &store.zone())).unwrap_or(now_ms);
        let mut tx = store.begin().await?;

        // Locks the destination, unless a user has changed its hour meanwhile.
        let lock = "UPDATE destinations SET digest_hour = digest_hour WHERE id = $1 AND coalesce(digest_hour, -1) = $2";
        let locked = sqlx::query(lock).bind(&id).bind(hour.unwrap_or(-1)).execute(&mut *tx).await?;
        if locked.rows_affected() > 0 {
            let update = "UPDATE deliveries SET due_ms = $1 WHERE destination = $2 AND state = 'pending' AND due_ms IS NULL";
            sqlx::query(update).bind(due_ms).bind(&id).execute(&mut *tx).await?;
        }
        tx.commit().await?;
    }
    Ok(())
}

/// Takes the leases of up to `limit` destinations that have a message due, those served longest ago first.
pub(super) async fn lease_destinations(
    store: &AdminStore,
    holder: &str,
    limit: usize,
    now_ms: i64,
) -> Result<Vec<String>, AdminStoreError> {
    let mut leased = Vec::new();
    // Two queries, so that mail which waits for the relay does not fill the limit.
    for (is_mail, max_leases) in [(true, MAX_MAIL_LEASES), (false, limit)] {
        let due: Vec<String> = sqlx::query_scalar(concat!(
            "SELECT id FROM destinations d WHERE lease_until_ms <= $1 AND not_before_ms <= $1
                 AND CASE WHEN kind = 'mail' THEN 1 ELSE 0 END = $3
                 AND EXISTS (SELECT 1 FROM deliveries q WHERE q.destination = d.id AND ",
            due_sql!(),
            ") ORDER BY lease_until_ms LIMIT $2"
        ))
        .bind(now_ms)
        .bind(i64::try_from(max_leases.min(limit - leased.len())).unwrap_or_default())
        .bind(i64::from(is_mail))
        .fetch_all(&store.read)
        .await?;

        for id in due {
            if take_lease(store, holder, &id, is_mail, now_ms).await? {
                leased.push(id);
            }
        }
    }
    Ok(leased)
}

/// Tries to lease one destination. Returns false if it is leased or paused by now, or if all mail leases are taken.
async fn take_lease(
    store: &AdminStore,
    holder: &str,
    id: &str,
    is_mail: bool,
    now_ms: i64,
) -> Result<bool, AdminStoreError> {
    let mut tx = store.begin().await?;
    if is_mail {
        // Locks the relay's row, so that servers count the mail leases one after the other.
        sqlx::query("UPDATE mail_relay SET port = port").execute(&mut *tx).await?;
    }

    let taken = sqlx::query(
        "UPDATE destinations SET lease = $1, lease_until_ms = $2
                 WHERE id = $3 AND lease_until_ms <= $4 AND not_before_ms <= $4 AND (kind <> 'mail' OR $5 >
                     (SELECT count(*) FROM destinations m
                      WHERE m.kind = 'mail' AND m.lease IS NOT NULL AND m.lease_until_ms > $4))",
    )
    .bind(holder.to_owned())
    .bind(now_ms + LEASE_MS)
    .bind(id.to_owned())
    .bind(now_ms)
    .bind(MAX_MAIL_LEASES as i64)
    .execute(&mut *tx)
    .await?;
    tx.commit().await?;
    Ok(taken.rows_affected() == 1)
}

/// Releases the holder's lease of the destination `id`, or all its leases if `id` is `None`.
pub(super) async fn release_leases(
    store: &AdminStore,
    holder: &str,
    id: Option<&str>,
    now_ms: i64,
) -> Result<(), AdminStoreError> {
    let release = sqlx::query(
        "UPDATE destinations SET lease = NULL, lease_until_ms = $1 WHERE lease = $2 AND ($3 IS NULL OR id = $3)",
    );
    store.execute(release.bind(now_ms).bind(holder.to_owned()).bind(id.map(str::to_owned))).await?;
    Ok(())
}

/// Fails deliveries whose subject is gone or belongs to another customer.
pub(super) async fn fail_undeliverable(
    store: &AdminStore,
    rows: &[QueuedRow],
    now_ms: i64,
) -> Result<(), AdminStoreError> {
    let update = format!(
        "UPDATE deliveries SET state = 'failed', last_error = $1, closed_at_ms = $2 WHERE key IN ({})",
        key_list(rows)
    );
    let reason = "its site or customer does not belong to this destination";
    store.execute(sqlx::query(AssertSqlSafe(update)).bind(reason).bind(now_ms)).await?;
    Ok(())
}

/// The delays that follow an attempt.
struct RetryDelays {
    /// How long the whole destination pauses.
    pause_ms: i64,
    /// When the message is due again. `None` keeps its due time, and so its place in the queue.
    retry_at_ms: Option<i64>,
}

impl RetryDelays {
    /// `failures` counts the destination's failures in a row, including this attempt.
    fn after_attempt(
        destination: &DestinationLine,
        rows: &[QueuedRow],
        result: &Result<MailReceipt, SendFailure>,
        failures: i64,
        now_ms: i64,
    ) -> Self {
        let pause = |pause_ms: i64| RetryDelays { pause_ms, retry_at_ms: None };
        let attempts = rows.iter().map(|row| row.attempts + 1).max().unwrap_or(1);
        let retry_at_ms = now_ms + backoff_ms(attempts);

        match result {
            Ok(receipt) => {
                let is_batch = batches_alerts(destination) && rows.iter().any(QueuedRow::is_alert);
                RetryDelays {
                    pause_ms: if is_batch && !receipt.has_reached_nobody() { SHORT_PAUSE_MS } else { 0 },
                    retry_at_ms: receipt.needs_retry().then_some(retry_at_ms),
                }
            }
            Err(SendFailure::Refused(_)) => RetryDelays {
                pause_ms: backoff_ms(failures).min(SHORT_PAUSE_MS),
                retry_at_ms: Some(retry_at_ms),
            },
            Err(SendFailure::Unreachable(_)) => pause(backoff_ms(failures)),
            Err(SendFailure::Throttled(_, retry_after)) => {
                let asked_ms = i64::try_from(retry_after.as_millis()).unwrap_or(MAX_RETRY_MS);
                pause(if failures < GIVE_UP_FAILURES { asked_ms } else { asked_ms.max(SHORT_PAUSE_MS) })
            }
            Err(SendFailure::Gone(_)) => pause(STOPPED_UNTIL_MS - now_ms),
        }
    }
}

/// The value of `deliveries.state` after an attempt. A test message is never retried.
fn state_after_attempt(rows: &[QueuedRow], result: &Result<MailReceipt, SendFailure>) -> &'static str {
    let is_test = rows.iter().any(|row| row.is(DeliveryKind::Test));
    match result {
        Ok(receipt) if receipt.needs_retry() && !is_test => "pending",
        Ok(_) => "sent",
        Err(_) if is_test => "failed",
        Err(SendFailure::Gone(_)) => "failed",
        Err(_) => "pending",
    }
}

/// Records the result of sending a message, and extends the lease. Returns whether the holder may send the
/// next message at once.
pub(super) async fn record_attempt(
    store: &AdminStore,
    holder: &str,
    destination: &DestinationLine,
    message: &MessageRows,
    result: &Result<MailReceipt, SendFailure>,
    now_ms: i64,
) -> Result<bool, AdminStoreError> {
    let rows = &message.rows;
    let failures = if result.is_ok() { 0 } else { destination.failures + 1 };
    let RetryDelays { pause_ms, retry_at_ms } =
        RetryDelays::after_attempt(destination, rows, result, failures, now_ms);
    let state = state_after_attempt(rows, result);
    let error = result.as_ref().map_or_else(|failure| Some(failure.reason().to_owned()), refusal_error);
    let error = error.map(|reason| strip_nul(&reason[..reason.floor_char_boundary(MAX_ERROR_BYTES)]));

    let mut tx = store.begin().await?;
    let renewed = sqlx::query(
        "UPDATE destinations SET failures = $1, last_error = $2, last_sent_ms = coalesce($3, last_sent_ms),
             not_before_ms = $4, lease_until_ms = $5
         WHERE id = $6 AND lease = $7",
    )
    .bind(failures)
    .bind(error.clone())
    .bind(result.as_ref().is_ok_and(|receipt| !receipt.has_reached_nobody()).then_some(now_ms))
    .bind(now_ms + pause_ms)
    .bind(now_ms + LEASE_MS)
    .bind(&destination.id)
    .bind(holder.to_owned())
    .execute(&mut *tx)
    .await?;

    sqlx::query(AssertSqlSafe(format!(
        "UPDATE deliveries SET state = $1, attempts = attempts + 1, last_error = $2, closed_at_ms = $3,
             due_ms = coalesce($4, due_ms), failing_ms = coalesce(failing_ms, $5), sent_to = coalesce($6, sent_to)
         WHERE key IN ({}) AND state <> 'sent'",
        key_list(rows)
    )))
    .bind(state)
    .bind(error.clone())
    .bind((state != "pending").then_some(now_ms))
    .bind(retry_at_ms)
    .bind((state != "sent").then_some(now_ms))
    .bind(result.as_ref().ok().and_then(|receipt| message.sent_to(receipt)))
    .execute(&mut *tx)
    .await?;

    if let Some(error) = error {
        // Gives up the messages that have failed or waited for too long.
        sqlx::query(
            "UPDATE deliveries SET state = 'failed', last_error = coalesce(last_error, $1), closed_at_ms = $2
             WHERE destination = $3 AND state = 'pending' AND (failing_ms < $4 OR ($5 = 1 AND due_ms BETWEEN 1 AND $4))",
        )
        .bind(error)
        .bind(now_ms)
        .bind(&destination.id)
        .bind(now_ms - GIVE_UP_MS)
        .bind(i64::from(failures >= GIVE_UP_FAILURES))
        .execute(&mut *tx)
        .await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(pause_ms == 0 && renewed.rows_affected() == 1)
}

/// Gives up messages that have waited too long for a webhook that is gone, and trims each destination's queue and log
/// to `MAX_ROWS_PER_DESTINATION`.
pub(super) async fn trim_deliveries(store: &AdminStore, now_ms: i64) -> Result<(), AdminStoreError> {
    let stopped = sqlx::query_scalar::<_, String>("SELECT id FROM destinations WHERE not_before_ms = $1");
    for id in stopped.bind(STOPPED_UNTIL_MS).fetch_all(&store.read).await? {
        let give_up = sqlx::query(
            "UPDATE deliveries SET state = 'failed', last_error = 'the webhook is gone', closed_at_ms = $1
             WHERE destination = $2 AND state = 'pending' AND queued_at_ms < $3",
        );
        store.execute(give_up.bind(now_ms).bind(id).bind(now_ms - GIVE_UP_MS)).await?;
    }

    let over_limit = "SELECT destination FROM deliveries GROUP BY destination HAVING count(*) > $1";
    let full: Vec<String> =
        sqlx::query_scalar(over_limit).bind(MAX_ROWS_PER_DESTINATION).fetch_all(&store.read).await?;
    for id in full {
        let mut tx = store.begin().await?;
        let fail_oldest = sqlx::query(
            "UPDATE deliveries SET state = 'failed', last_error = 'the queue was full', closed_at_ms = $3
             WHERE destination = $1 AND state = 'pending' AND key <= (SELECT key FROM deliveries
                 WHERE destination = $1 AND state = 'pending' ORDER BY key DESC LIMIT 1 OFFSET $2)",
        );
        fail_oldest.bind(&id).bind(MAX_ROWS_PER_DESTINATION).bind(now_ms).execute(&mut *tx).await?;

        let delete_oldest = sqlx::query(
            "DELETE FROM deliveries WHERE destination = $1 AND state <> 'pending' AND key <= (SELECT key FROM deliveries
                 WHERE destination = $1 AND state <> 'pending' ORDER BY key DESC LIMIT 1 OFFSET $2)",
        );
        delete_oldest.bind(&id).bind(MAX_ROWS_PER_DESTINATION).execute(&mut *tx).await?;
        tx.commit().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_alert_digest_follows_local_time_across_a_clock_change() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let ms = |at: &str| at.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        for (now, hour, next) in [
            ("2026-03-27T05:59:59Z", 7, "2026-03-27T06:00:00Z"),
            ("2026-03-27T06:00:00Z", 7, "2026-03-28T06:00:00Z"),
            ("2026-03-28T06:00:00Z", 7, "2026-03-29T05:00:00Z"),
            // That night has no 02:00.
            ("2026-03-28T12:00:00Z", 2, "2026-03-29T01:00:00Z"),
        ] {
            assert_eq!(next_digest_ms(ms(now), hour, &berlin), Some(ms(next)), "{now}");
        }
    }

    #[test]
    fn delivery_retry_backoff_doubles_up_to_30_minutes() {
        assert_eq!([1, 2, 3, 9, i64::MAX].map(backoff_ms), [10_000, 20_000, 40_000, 1_800_000, 1_800_000]);
    }
}
