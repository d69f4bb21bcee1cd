//! The task that mails meter requests and their reminders, and creates the scheduled requests. Every server runs it.

use std::time::Duration;

use quire_proto::id::Millis;
use tokio::time::Instant;

use super::create::request_scheduled;
use super::{OpenMeterRequest, code_context, open_request};
use crate::database::{strip_nul, uint};
use crate::delivery::mail_now;
use crate::jobs::ServerJobKey;
use crate::model::{ActionError, period};
use crate::store::AdminStore;
use crate::store::delivery_queue::now_ms;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure of the database.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How often the schedule runs. It is also the delay after a start, during which sites upload the readings that they
/// took while the server was down.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(3600);
/// A failed mail is tried again after this time, until its link expires.
const RETRY_MS: i64 = 1_800_000;
const REMINDER_MS: i64 = 3 * 86_400_000;
/// How long an expired request stays in the list.
const RETENTION_MS: i64 = 90 * 86_400_000;
/// A mail lists at most this many machines; the form has all.
const MAX_LISTED_MACHINES: usize = 30;

/// Runs until it is dropped.
pub(crate) async fn run(store: &AdminStore, key: &ServerJobKey) {
    let store = store.acting_as("Web Admin");
    let mut next_schedule = Instant::now() + SCHEDULE_INTERVAL;

    loop {
        let done = step(&store, key, &mut next_schedule).await;
        if let Err(error) = &done {
            tracing::warn!(%error, "cannot send meter requests: trying again");
        }
        tokio::time::sleep(if done.is_ok() { POLL_INTERVAL } else { RETRY_PAUSE }).await;
    }
}

/// Runs the schedule if it is due, and sends at most one mail. That keeps 300 requests within the rate limits of
/// relays.
async fn step(
    store: &AdminStore,
    key: &ServerJobKey,
    next_schedule: &mut Instant,
) -> Result<(), ActionError> {
    if *next_schedule <= Instant::now() {
        *next_schedule = Instant::now() + SCHEDULE_INTERVAL;
        let delete_expired = sqlx::query("DELETE FROM meter_requests WHERE expires_at_ms < $1");
        store.execute(delete_expired.bind(now_ms() - RETENTION_MS)).await?;
        request_scheduled(store).await?;
    }

    send_next_due(store, key).await
}

/// Claims the request whose mail has been due the longest, sends that mail, and records the result.
async fn send_next_due(store: &AdminStore, key: &ServerJobKey) -> Result<(), ActionError> {
    let due = sqlx::query_as::<_, (String, Vec<u8>, i64, i64)>(
        "SELECT id, code, mails, due_ms FROM meter_requests r WHERE due_ms <= $1 AND code IS NOT NULL
         AND NOT EXISTS (SELECT 1 FROM privacy p WHERE p.site = r.site AND p.forget <> 0) ORDER BY due_ms LIMIT 1",
    );
    let Some((id, code, mails, due_ms)) = due.bind(now_ms()).fetch_optional(&store.read).await? else {
        return Ok(());
    };

    // Only the server that advances `due_ms` sends the mail.
    let claim = sqlx::query("UPDATE meter_requests SET due_ms = $1 WHERE id = $2 AND due_ms = $3");
    if store.execute(claim.bind(now_ms() + RETRY_MS).bind(&id).bind(due_ms)).await?.rows_affected() == 0 {
        return Ok(());
    }

    let code = key.decrypt(&code_context(&id), &code).unwrap_or_default();
    let is_reminder = mails > 0;
    let finish = |sent: i64| {
        let sql = "UPDATE meter_requests SET mails = mails + $1, due_ms = NULL, code = NULL, last_error = NULL WHERE id = $2";
        sqlx::query(sql).bind(sent)
    };
    let record = match open_request(store, &code).await?.filter(|request| !request.machines.is_empty()) {
        None => finish(0),
        Some(request) => match send(store, &request, &code, is_reminder).await {
            Ok(()) if is_reminder => finish(1),
            Ok(()) => sqlx::query(
                "UPDATE meter_requests SET mails = 1, due_ms = $1, last_error = NULL WHERE id = $2",
            )
            .bind(now_ms() + REMINDER_MS),
            Err(error @ ActionError::Store(_)) => return Err(error),
            // Hides the code, because a relay's spam filter may quote the link in its error.
            Err(error) => sqlx::query("UPDATE meter_requests SET last_error = $1 WHERE id = $2")
                .bind(strip_nul(&error.to_string().replace(&code, "…"))),
        },
    };

    store.execute(record.bind(&id)).await?;
    Ok(())
}

async fn send(
    store: &AdminStore,
    request: &OpenMeterRequest,
    code: &str,
    is_reminder: bool,
) -> Result<(), ActionError> {
    let dealer = store.brand().await?.name;
    let console = store.console_url().await?;

    let mut text = format!(
        "Hello,\n\nWe have no current page counts for these machines at {}, {}:\n\n",
        request.customer, request.short_site
    );
    for machine in request.machines.iter().take(MAX_LISTED_MACHINES) {
        text += &format!("- {}, {}", machine.title(), machine.marks()).replace(char::is_control, " ");
        text.push('\n');
    }
    let more = request.machines.len().saturating_sub(MAX_LISTED_MACHINES);
    if more > 0 {
        text += &format!("- and {more} more\n");
    }
    let expires = period::long_day(Millis(uint(request.expires_at_ms)), &store.zone());
    text += &format!(
        "\nPlease enter their meters here. You need no login, and the link expires on {expires}.\n{console}/meters/{code}\n\n-- \n{dealer}\n"
    );

    let subject = format!(
        "[{dealer}] {}Meter readings for {}",
        if is_reminder { "Reminder: " } else { "" },
        request.short_site
    );
    mail_now(store, &request.email, &subject, &text).await
}
