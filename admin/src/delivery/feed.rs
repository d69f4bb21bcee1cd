//! Meter feeds: their place in the queue, and their message.
//!
//! A feed contains the meters as they are when it is sent. So at most one feed is pending per destination, and all the
//! scheduled times that passed while no server ran result in one file. That file also has the opening and closing rows
//! that the destination's previous feed lacked.

use std::collections::BTreeSet;

use quire_proto::id::Millis;
use quire_web::counted;
use sqlx::{Any, Transaction};

use crate::billing::feed::FeedQuery;
use crate::database::{AdminStoreError, uint};
use crate::delivery::destinations::{DestinationKind, DestinationLine, audit_destination_in, destination};
use crate::delivery::feed_settings::FeedSettings;
use crate::delivery::outgoing::{MAX_ATTACHMENT_BYTES, MessageFile, OutgoingMessage};
use crate::delivery::quota::admit_sending;
use crate::export::feed::{FEED_COLUMNS, export_feed};
use crate::model::choice::word_of;
use crate::model::{ActionError, period};
use crate::store::audit::AuditActor;
use crate::store::delivery_queue::now_ms;
use crate::store::{AdminStore, recovery};

/// Queues a feed, or makes the pending one due now. The caller has locked the destination's row.
async fn queue_feed(tx: &mut Transaction<'_, Any>, id: &str, now_ms: i64) -> Result<(), sqlx::Error> {
    // A feed that waits only for a refused address is closed, or the other addresses would not get this one.
    let close = sqlx::query(
        "UPDATE deliveries SET state = 'sent', closed_at_ms = $2
         WHERE destination = $1 AND state = 'pending' AND kind = 'meters' AND sent_to IS NOT NULL",
    );
    close.bind(id).bind(now_ms).execute(&mut **tx).await?;

    let make_due = sqlx::query(
        "UPDATE deliveries SET due_ms = $2 WHERE destination = $1 AND state = 'pending' AND kind = 'meters'",
    );
    if make_due.bind(id).bind(now_ms).execute(&mut **tx).await?.rows_affected() > 0 {
        return Ok(());
    }

    let insert = sqlx::query(
        "INSERT INTO deliveries (destination, event, kind, at_ms, queued_at_ms, due_ms) VALUES ($1, $2, 'meters', $3, $3, $3)
         ON CONFLICT (destination, event) DO NOTHING",
    );
    insert.bind(id).bind(format!("meters {now_ms}")).bind(now_ms).execute(&mut **tx).await.map(drop)
}

/// Queues the feeds that are due. With several servers, only the one that advances `feed_after_ms` queues a feed.
///
/// A feed that was due before a restore waits for the admin's decision, because it may have been sent and invoiced.
pub(crate) async fn schedule_feeds(store: &AdminStore, now_ms: i64) -> Result<(), AdminStoreError> {
    let restored = recovery::undecided_since(&mut *store.read.acquire().await?).await?;
    let restored_ms = restored.map_or(0, |at| at.0.cast_signed());

    let feeds = sqlx::query_as::<_, (String, String, i64)>(
        "SELECT id, feed, feed_after_ms FROM destinations WHERE feed IS NOT NULL",
    );
    for (id, feed, after_ms) in feeds.fetch_all(&store.read).await? {
        let next_ms = serde_json::from_str::<FeedSettings>(&feed)
            .ok()
            .and_then(|feed| feed.next_ms(after_ms.max(restored_ms), &store.zone()));
        if next_ms.is_none_or(|next_ms| next_ms > now_ms) {
            continue;
        }

        let mut tx = store.begin().await?;
        let advance =
            sqlx::query("UPDATE destinations SET feed_after_ms = $1 WHERE id = $2 AND feed_after_ms = $3");
        if advance.bind(now_ms).bind(&id).bind(after_ms).execute(&mut *tx).await?.rows_affected() == 1 {
            queue_feed(&mut tx, &id, now_ms).await?;
        }
        tx.commit().await?;
    }
    Ok(())
}

/// Queues a destination's feed outside its schedule, and returns the destination's name.
pub async fn send_feed_now(store: &AdminStore, wanted: &str) -> Result<String, ActionError> {
    let line = destination(store, wanted).await?;
    if line.feed.is_none() {
        return Err(ActionError::conflict(format!(
            "`{}` does not receive meters: choose a meter feed",
            line.name
        )));
    }

    let mut tx = store.begin().await?;
    admit_sending(store, &mut tx, &line).await?;
    sqlx::query("UPDATE destinations SET not_before_ms = 0 WHERE id = $1")
        .bind(&line.id)
        .execute(&mut *tx)
        .await?;
    queue_feed(&mut tx, &line.id, now_ms()).await?;
    audit_destination_in(store, &mut tx, &line, "destination.send", "").await?;
    tx.commit().await?;
    Ok(line.name)
}

/// A feed that a destination has received.
struct SentFeed {
    /// The key of its row in `deliveries`.
    key: i64,
    at: Millis,
    /// The opening and closing rows that the feed covered.
    events: BTreeSet<u64>,
}

/// The last feed that any address has received, other than the delivery `key`.
async fn last_sent_feed(
    store: &AdminStore,
    destination_id: &str,
    key: i64,
) -> Result<Option<SentFeed>, sqlx::Error> {
    let row: Option<(i64, i64, Vec<u8>)> = sqlx::query_as(
        "SELECT key, at_ms, feed_events FROM deliveries WHERE destination = $1 AND key <> $2
             AND (state = 'sent' OR sent_to IS NOT NULL) AND feed_events IS NOT NULL
         ORDER BY key DESC LIMIT 1",
    )
    .bind(destination_id)
    .bind(key)
    .fetch_optional(&store.read)
    .await?;

    Ok(row.map(|(key, at_ms, events)| SentFeed {
        key,
        at: Millis(uint(at_ms)),
        events: events.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect(),
    }))
}

/// Composes the message `id` for the delivery `key`, which was queued at `queued_ms`. A retry has the same file name.
pub(super) async fn feed_message(
    store: &AdminStore,
    destination: &DestinationLine,
    id: String,
    key: i64,
    queued_ms: i64,
) -> anyhow::Result<OutgoingMessage> {
    let now = Millis(uint(now_ms()));
    let console = store.console_url().await?;
    let store =
        &store.restricted(destination.granted.scope(), AuditActor::command_line()).with_server_capacity();
    let max_age_days = destination.feed.clone().unwrap_or_default().max_age_days;
    let style = destination.style(store).await?.or_columns(FEED_COLUMNS);

    let previous = last_sent_feed(store, &destination.id, key).await?;
    let previous_key = previous.as_ref().map_or(0, |feed| feed.key);
    let sent = previous.map(|feed| (feed.at, feed.events));
    let (export, outcome) =
        Box::pin(export_feed(store, style, &FeedQuery { now, max_age_days, sent })).await?;

    let fits = destination.kind != DestinationKind::Mail || export.bytes <= MAX_ATTACHMENT_BYTES;
    if fits {
        // Stores this feed's events, and clears those of all other feeds except the previous one. A retry for a refused
        // address stores none, because the other addresses do not get the rows that are new in it.
        let record = sqlx::query(
            "UPDATE deliveries SET feed_events = CASE WHEN key = $2 THEN $3 END
         WHERE destination = $1 AND (key = $2 OR feed_events IS NOT NULL AND key <> $4)
             AND NOT EXISTS (SELECT 1 FROM deliveries retried WHERE retried.key = $2 AND retried.sent_to IS NOT NULL)",
        );
        let events: Vec<u8> = outcome.events.into_iter().flat_map(u64::to_be_bytes).collect();
        store.execute(record.bind(&destination.id).bind(key).bind(events).bind(previous_key)).await?;
    }

    let mut text = format!("The file has the lifetime meters of {}.\n", counted(&export.lines, "machine"));
    if export.left_out > 0 {
        let machines = counted(&export.left_out, "machine");
        let days = counted(&u64::from(max_age_days), "day");
        text += &format!(
            "Left out: {machines} not read within {days}, or without a meter of the layout.\n{console}/usage/checks?kind=missing\n"
        );
    }
    if !fits {
        text += &format!("The file is too large for a mail. Download it here:\n{console}/exports#meters\n");
    }

    let queued = period::local(Millis(uint(queued_ms)), &store.zone()).strftime("%Y%m%d-%H%M%S").to_string();
    let name = format!("meters-{queued}-{id:.8}.{}", word_of(&destination.format));
    let headers =
        vec![("quire-machines", export.lines.to_string()), ("quire-left-out", export.left_out.to_string())];
    Ok(OutgoingMessage {
        id,
        event: "meters",
        subject: format!("Meters of {}", period::long_day(now, &store.zone())),
        text,
        json: serde_json::Value::Null,
        file: fits.then(|| MessageFile {
            name,
            content_type: destination.format.content_type(),
            export,
            headers,
        }),
    })
}
