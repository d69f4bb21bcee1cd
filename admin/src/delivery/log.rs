//! The delivery log, and what admins do with the queue: test a destination, and send failed messages again.

use std::time::Duration;

use clap::ValueEnum;
use quire_web::columns::Column;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, uint};
use crate::delivery::attempts::STOPPED_UNTIL_MS;
use crate::delivery::destinations::{self, DestinationKind, DestinationLine, audit_destination_in};
use crate::delivery::message::period_words;
use crate::delivery::quota::admit_sending;
use crate::delivery::relay::stored_relay;
use crate::delivery::transport::NO_RELAY;
use crate::model::choice::{parse_choice, word_of};
use crate::model::{ActionError, DeliveryKind, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::delivery_queue::now_ms;

/// How long a test waits for its result, and how often it polls for it.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
const TEST_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub const DELIVERY_COLUMNS: &[Column] = &[
    ("ID", "id"),
    ("QUEUED", "queued_at"),
    ("DESTINATION", "destination"),
    ("ABOUT", "about"),
    ("STATE", "state"),
    ("ATTEMPTS", "attempts"),
    ("NEXT ATTEMPT", "next_attempt_at"),
    ("CLOSED", "closed_at"),
    ("ERROR", "error"),
];

/// The state of a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryState {
    /// It waits for its time or for another attempt
    #[default]
    Pending,
    /// The relay or the receiver accepted it
    Sent,
    /// It was given up
    Failed,
}

/// One alert, bill or test for one destination.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DeliveryLine {
    /// Later ones have higher numbers.
    pub id: i64,
    /// The destination's name.
    pub destination: String,
    pub destination_id: String,
    /// `open` or `cleared` for an alert, `bill`, `statement`, `meters` or `test`.
    pub kind: String,
    /// The subject in words.
    pub about: String,
    pub state: DeliveryState,
    pub attempts: u64,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub queued_at: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub next_attempt_at: Option<String>,
    /// When it was sent or given up, in RFC 3339.
    #[schema(format = DateTime)]
    pub closed_at: Option<String>,
    /// Why it is not sent, or not to all addresses.
    pub error: Option<String>,
}

/// Which lines of the log are listed.
#[derive(Debug, Default)]
pub struct DeliveryFilter {
    /// A destination's id.
    pub destination: Option<String>,
    pub state: Option<DeliveryState>,
    /// Lists only lines with a lower id.
    pub before: Option<i64>,
}

#[derive(sqlx::FromRow)]
struct LogRow {
    key: i64,
    destination: String,
    name: String,
    kind: String,
    state: String,
    attempts: i64,
    queued_at_ms: i64,
    due_ms: Option<i64>,
    not_before_ms: i64,
    closed_at_ms: Option<i64>,
    error: Option<String>,
    from_ms: Option<i64>,
    at_ms: i64,
    site: Option<String>,
    rule: Option<String>,
    serial: Option<String>,
    customer: Option<String>,
}

/// Lists up to `limit` deliveries to the destinations in scope, newest first.
pub async fn deliveries(
    store: &AdminStore,
    filter: &DeliveryFilter,
    limit: u32,
) -> Result<Vec<DeliveryLine>, AdminStoreError> {
    let rows: Vec<LogRow> = sqlx::query_as(store.scoped(
        "SELECT q.key, q.destination, d.name, q.kind, q.state, q.attempts, q.queued_at_ms, q.due_ms, d.not_before_ms,
                q.closed_at_ms, coalesce(q.last_error, CASE WHEN q.state = 'pending' THEN d.last_error END) AS error,
                q.from_ms, q.at_ms, s.name AS site, a.name AS rule, v.serial, c.name AS customer
         FROM deliveries q JOIN destinations d ON d.id = q.destination
         LEFT JOIN sites s ON s.key = q.site
         LEFT JOIN alerts a ON a.site = s.key AND a.id = q.alert
         LEFT JOIN devices v ON v.site = a.site AND v.id = a.device
         LEFT JOIN customers c ON c.key = q.customer
         WHERE q.key < $1 AND ($2 IS NULL OR q.destination = $2) AND ($3 IS NULL OR q.state = $3)
         ORDER BY q.key DESC LIMIT $4",
    ))
    .bind(filter.before.unwrap_or(i64::MAX))
    .bind(filter.destination.clone())
    .bind(filter.state.as_ref().map(word_of))
    .bind(i64::from(limit))
    .fetch_all(&store.read)
    .await?;
    Ok(rows.into_iter().map(|row| delivery_line(store, row)).collect())
}

fn delivery_line(store: &AdminStore, row: LogRow) -> DeliveryLine {
    let (title, parts) = match DeliveryKind::parse(&row.kind) {
        Some(DeliveryKind::Test) => ("Test message", [None, None, None]),
        Some(DeliveryKind::Meters) => ("Meters", [None, None, None]),
        Some(kind @ (DeliveryKind::Bill | DeliveryKind::Statement)) => (
            if kind == DeliveryKind::Bill { "Bill" } else { "Statement" },
            [row.customer, row.from_ms.map(|from| period_words(from, row.at_ms, &store.zone())), None],
        ),
        Some(DeliveryKind::Open) => ("Alert opened", [row.rule, row.site, row.serial]),
        Some(DeliveryKind::Cleared) | None => ("Alert cleared", [row.rule, row.site, row.serial]),
    };
    let parts = parts.into_iter().flatten().collect::<Vec<_>>().join(", ");

    let state = parse_choice("state", &row.state).ok().flatten().unwrap_or_default();
    let will_be_tried = state == DeliveryState::Pending && row.not_before_ms != STOPPED_UNTIL_MS;
    let next_attempt_ms = match row.due_ms {
        Some(due_ms) if will_be_tried => Some(due_ms.max(row.not_before_ms).max(row.queued_at_ms)),
        _ => None,
    };

    DeliveryLine {
        id: row.key,
        destination: row.name,
        destination_id: row.destination,
        about: if parts.is_empty() { title.to_owned() } else { format!("{title}: {parts}") },
        kind: row.kind,
        state,
        attempts: uint(row.attempts),
        queued_at: format_time(row.queued_at_ms),
        next_attempt_at: next_attempt_ms.map(format_time),
        closed_at: row.closed_at_ms.map(format_time),
        error: row.error,
    }
}

/// Queues a test message ahead of all others, and waits for a server to send it. The returned line is still pending if
/// no server did so in time. A failed test is not retried.
pub async fn test_destination(store: &AdminStore, wanted: &str) -> Result<DeliveryLine, ActionError> {
    let destination = destinations::destination(store, wanted).await?;
    if destination.kind == DestinationKind::Mail && stored_relay(store).await?.is_none() {
        return Err(ActionError::conflict(NO_RELAY));
    }

    let key = queue_test(store, &destination).await?;

    let filter = DeliveryFilter { destination: Some(destination.id), state: None, before: Some(key + 1) };
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let removed = || ActionError::NotFound(format!("no destination named `{wanted}`"));
        let line = deliveries(store, &filter, 1).await?.pop().ok_or_else(removed)?;
        if line.state != DeliveryState::Pending || deadline <= tokio::time::Instant::now() {
            return Ok(line);
        }
        tokio::time::sleep(TEST_POLL_INTERVAL).await;
    }
}

/// Queues a test message and returns its key. If one is already pending, returns that one's key instead.
async fn queue_test(store: &AdminStore, destination: &DestinationLine) -> Result<i64, ActionError> {
    let event = format!("test {}", secret::random_word(16).map_err(AdminStoreError::Random)?);
    let mut tx = store.begin().await?;
    admit_sending(store, &mut tx, destination).await?;
    sqlx::query(RESUME_SQL).bind(&destination.id).execute(&mut *tx).await?;

    let waiting = "SELECT key FROM deliveries WHERE destination = $1 AND state = 'pending' AND due_ms = 0 AND kind = 'test'";
    if let Some(key) = sqlx::query_scalar(waiting).bind(&destination.id).fetch_optional(&mut *tx).await? {
        tx.commit().await?;
        return Ok(key);
    }

    let insert = sqlx::query_scalar(
        "INSERT INTO deliveries (destination, event, kind, at_ms, queued_at_ms, due_ms)
         VALUES ($1, $2, 'test', $3, $3, 0) RETURNING key",
    );
    let key = insert.bind(&destination.id).bind(event).bind(now_ms()).fetch_one(&mut *tx).await?;
    audit_destination_in(store, &mut tx, destination, "destination.test", "").await?;
    tx.commit().await?;
    Ok(key)
}

/// Makes a destination's failed and failing messages due at once, or only the one with the id `delivery`. That may
/// also be a mail which some addresses lack. Returns their number.
pub async fn retry_deliveries(
    store: &AdminStore,
    wanted: &str,
    delivery: Option<i64>,
) -> Result<u64, ActionError> {
    let destination = destinations::destination(store, wanted).await?;
    let mut tx = store.begin().await?;
    admit_sending(store, &mut tx, &destination).await?;
    sqlx::query(RESUME_SQL).bind(&destination.id).execute(&mut *tx).await?;

    let update = sqlx::query(
        "UPDATE deliveries SET state = 'pending', due_ms = $1, failing_ms = NULL, closed_at_ms = NULL
         WHERE destination = $2 AND kind <> 'test' AND (state <> 'sent' OR key = $3 AND last_error IS NOT NULL)
             AND (key = $3 OR ($3 IS NULL AND (state = 'failed' OR attempts > 0 OR due_ms <= $1)))",
    );
    let count =
        update.bind(now_ms()).bind(&destination.id).bind(delivery).execute(&mut *tx).await?.rows_affected();

    let detail = quire_web::counted(&count, "message");
    audit_destination_in(store, &mut tx, &destination, "destination.retry", &detail).await?;
    tx.commit().await?;
    Ok(count)
}

/// Ends a destination's pause, and locks its row.
const RESUME_SQL: &str = "UPDATE destinations SET not_before_ms = 0 WHERE id = $1";
