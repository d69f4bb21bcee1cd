//! The task that mails the queued statements. Every server runs it.
//!
//! Invariant: a mail is repeated, under the same id, only if a server fails between sending it and recording that.

use std::time::Duration;

use futures::future::BoxFuture;
use quire_proto::id::Millis;
use quire_web::outgoing::mail::{MailAttachment, OutgoingMail};
use quire_web::outgoing::{SendFailure, catch_panic};
use tokio_util::sync::CancellationToken;

use super::month_report;
use crate::billing::report::UsageReport;
use crate::database::{AdminStoreError, strip_nul, uint};
use crate::delivery::outgoing::MAX_ATTACHMENT_BYTES;
use crate::delivery::relay::stored_relay;
use crate::delivery::statement::statement_text;
use crate::delivery::transport::{NO_RELAY, RelayMail, send_through_relay};
use crate::jobs::ServerJobKey;
use crate::model::CustomerKey;
use crate::model::period::Month;
use crate::store::AdminStore;
use crate::store::audit::AuditActor;
use crate::store::delivery_queue::now_ms;
use crate::store::scope::CustomerScope;

/// The pause after each mail. It keeps hundreds of statements within the rate limits of relays.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure of the database.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for composing and sending a mail. It expires well before [`RETRY_MS`] has passed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a mail that is being sent may still take after the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time from one attempt to the next.
const RETRY_MS: i64 = 600_000;
/// A mail is given up after failing for this long, which outlasts a weekend.
const GIVE_UP_MS: i64 = 72 * 3_600_000;
/// Attempts to record a result. A mail whose success is not recorded is sent again.
const RECORD_ATTEMPTS: u32 = 5;
const MAX_ERROR_BYTES: usize = 500;
const TOO_LARGE: &str =
    "the statement is too large for a mail: send its CSV file, or give the customer a login";

/// The longest due mail. It waits while the masked fields of one of its customer's sites are being erased.
const DUE_SQL: &str = "SELECT c.name AS customer, c.key AS customer_key, m.month, m.until_ms, m.email, m.message_id,
         m.queued_at_ms, m.due_ms
     FROM statement_mails m JOIN customers c ON c.key = m.customer
     WHERE m.state = 'pending' AND m.due_ms <= $1 AND NOT EXISTS
         (SELECT 1 FROM privacy p JOIN sites s ON s.key = p.site WHERE p.forget <> 0 AND s.customer = m.customer)
     ORDER BY m.due_ms LIMIT 1";

/// Renders one customer's report as a page that needs no other file; `None` if it has too many lines. The templates
/// belong to the console.
pub type StatementRenderer =
    for<'a> fn(&'a AdminStore, &'a UsageReport) -> BoxFuture<'a, anyhow::Result<Option<String>>>;

#[derive(sqlx::FromRow)]
struct DueMail {
    customer: String,
    customer_key: CustomerKey,
    month: String,
    until_ms: i64,
    email: String,
    message_id: String,
    queued_at_ms: i64,
    due_ms: i64,
}

struct StatementSender {
    store: AdminStore,
    key: ServerJobKey,
    render: StatementRenderer,
}

/// Sends what is due until `stop` is cancelled. Returns the task's name and its result.
pub async fn run(
    store: AdminStore,
    key: ServerJobKey,
    render: StatementRenderer,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    quire_proto::tls::install_provider();
    let sender = StatementSender { store, key, render };

    let sending = async {
        while !stop.is_cancelled() {
            let done = sender.send_next_due().await;
            if let Err(error) = &done {
                tracing::warn!(%error, "cannot read the queue of statements: trying again");
            }

            let pause = if done.is_ok() { POLL_INTERVAL } else { RETRY_PAUSE };
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    };
    let stop_deadline = async {
        stop.cancelled().await;
        tokio::time::sleep(STOP_TIMEOUT).await;
    };

    tokio::select! {
        () = sending => {}
        () = stop_deadline => {}
    }
    ("statements", Ok(()))
}

impl StatementSender {
    /// Claims the mail that has been due the longest, sends it, and records the result.
    async fn send_next_due(&self) -> Result<(), AdminStoreError> {
        let store = &self.store;
        let due: Option<DueMail> = sqlx::query_as(DUE_SQL).bind(now_ms()).fetch_optional(&store.read).await?;
        let Some(due) = due else { return Ok(()) };

        // Only the server that advances `due_ms` sends the mail. Without an error, no user can queue it again meanwhile.
        let claim = sqlx::query(
            "UPDATE statement_mails SET due_ms = $1, last_error = NULL WHERE state = 'pending' AND message_id = $2 AND due_ms = $3",
        );
        let claim = claim.bind(now_ms() + RETRY_MS).bind(due.message_id.clone()).bind(due.due_ms);
        if store.execute(claim).await?.rows_affected() == 0 {
            return Ok(());
        }

        let sent = tokio::time::timeout(ATTEMPT_TIMEOUT, catch_panic(self.send(&due))).await;
        let result = sent.unwrap_or_else(|_| Err(SendFailure::Refused("sending took too long".to_owned())));

        let outcome = if result.is_ok() { "sent" } else { "failed" };
        metrics::counter!("quire_admin_delivery_attempts_total", "result" => outcome).increment(1);
        if let Err(failure) = &result {
            let why = failure.reason();
            tracing::warn!(
                customer = due.customer,
                why,
                "a statement was not delivered: see Billing > Month end"
            );
        }

        for _ in 1..RECORD_ATTEMPTS {
            if self.record(&due, &result).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.record(&due, &result).await
    }

    async fn send(&self, due: &DueMail) -> Result<(), SendFailure> {
        // The cause may name files and tables, which a customer's user must not read.
        let hide_cause = |error: anyhow::Error| {
            tracing::error!(
                error = format!("{error:#}"),
                customer = due.customer,
                "cannot compose a statement's mail: it is tried again for three days"
            );
            SendFailure::Unreachable(
                "the mail could not be written: the server's log has the cause".to_owned(),
            )
        };

        let store = &self.store;
        let relay = stored_relay(store).await.map_err(|error| hide_cause(error.into()))?;
        let relay = relay.ok_or_else(|| SendFailure::Unreachable(NO_RELAY.to_owned()))?;
        let dealer = store.dealer().await.map_err(|error| hide_cause(error.into()))?;
        let composed = Box::pin(self.compose(due)).await.map_err(hide_cause)?;
        let (mail, file) = composed.ok_or_else(|| SendFailure::Refused(TOO_LARGE.to_owned()))?;

        let mail = RelayMail { mail, attachment: Some(file), served: &[], timeout: TRANSFER_TIMEOUT };
        send_through_relay(store, &self.key, &relay, &dealer, mail).await.map(drop)
    }

    /// The mail and its printable page; `None` if that is too large.
    async fn compose(&self, due: &DueMail) -> anyhow::Result<Option<(OutgoingMail, MailAttachment)>> {
        // In the customer's scope, a site that it has sold has its former name, and not the buyer's.
        let scope = CustomerScope::one(due.customer_key);
        let store = &self.store.restricted(scope, AuditActor::command_line()).with_server_capacity();

        let month: Month = due.month.parse().map_err(anyhow::Error::msg)?;
        let mut report =
            month_report(store, month, Some(due.customer.as_str()), Millis(uint(now_ms()))).await?;
        report.sites.retain(|billed| billed.is_final && billed.period.to.0 <= uint(due.until_ms));
        anyhow::ensure!(!report.sites.is_empty(), "{} has no final period", month.long());

        let page = (self.render)(store, &report).await?;
        let Some(page) = page.filter(|page| page.len() as u64 <= MAX_ATTACHMENT_BYTES) else {
            return Ok(None);
        };
        let name = quire_web::file_stem(&["statement", due.customer.as_str(), due.month.as_str()]);
        let file = MailAttachment {
            name: format!("{name}.html"),
            content_type: "text/html; charset=utf-8",
            bytes: page.into_bytes(),
        };

        let dealer = store.brand().await?.name;
        let sites = store.short_site_names().await?;
        let figures = statement_text(&report, &sites).await?;
        let title = format!("Statement for {}, {}", due.customer, month.long());
        let mail = OutgoingMail {
            to: due.email.clone(),
            id: due.message_id.clone(),
            subject: format!("[{dealer}] {title}"),
            text: format!(
                "{title}\n\n{figures}\nThe attached page has the charges and the meters. Open it in a browser to read or print it.\n\n-- \n{dealer}\n"
            ),
        };
        Ok(Some((mail, file)))
    }

    /// Stores the result of an attempt. A mail that the relay has refused for good is not tried again.
    async fn record(&self, due: &DueMail, result: &Result<(), SendFailure>) -> Result<(), AdminStoreError> {
        let now_ms = now_ms();
        let state = match result {
            Ok(()) => "sent",
            Err(SendFailure::Refused(_)) => "failed",
            Err(_) if due.queued_at_ms < now_ms - GIVE_UP_MS => "failed",
            Err(_) => "pending",
        };
        let reason = result.as_ref().err().map(SendFailure::reason);
        let error = reason.map(|reason| strip_nul(&reason[..reason.floor_char_boundary(MAX_ERROR_BYTES)]));

        let update = sqlx::query(
            "UPDATE statement_mails SET state = $1, last_error = $2, sent_at_ms = $3 WHERE state = 'pending' AND message_id = $4",
        );
        let update = update.bind(state).bind(error).bind(result.is_ok().then_some(now_ms));
        self.store.execute(update.bind(due.message_id.clone())).await?;
        self.store.notify_changed();
        Ok(())
    }
}
