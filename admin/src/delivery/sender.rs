//! The task that drains the queue. Every server runs it.
//!
//! It serves several destinations concurrently and each one in order, so a receiver that hangs delays no other.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quire_web::outgoing::receipt::MailReceipt;
use quire_web::outgoing::{SendFailure, catch_panic};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::database::AdminStoreError;
use crate::delivery::attempts::{
    LEASE_MS, fail_undeliverable, lease_destinations, record_attempt, release_leases, schedule_digests,
    trim_deliveries,
};
use crate::delivery::destinations::{DestinationKind, DestinationLine, destinations};
use crate::delivery::feed::schedule_feeds;
use crate::delivery::folder::send_to_folder;
use crate::delivery::message::{QueuedRow, compose_message, next_message_rows};
use crate::delivery::meter_requests;
use crate::delivery::quota::send_within_quota;
use crate::delivery::recipients::MessageRows;
use crate::delivery::relay::stored_relay;
use crate::delivery::transport::{WebhookTarget, send_mail};
use crate::jobs::ServerJobKey;
use crate::secret;
use crate::store::AdminStore;
use crate::store::delivery_queue::now_ms;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failure of the database.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const MAX_CONCURRENT_DESTINATIONS: usize = 16;
/// A destination gets at most this many messages before others get their turn.
const MESSAGES_PER_TURN: usize = 200;
/// The timeout for composing and sending a message. It expires well before the lease does.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(LEASE_MS as u64 * 3 / 4);
/// How long a message that is being sent may still take after the stop signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Attempts to record a result. A message whose success is not recorded is sent again.
const RECORD_ATTEMPTS: u32 = 3;

struct DeliverySender {
    store: AdminStore,
    key: ServerJobKey,
    feed_dir: Option<PathBuf>,
    /// A random id that marks this server's leases.
    holder: String,
    stop: CancellationToken,
}

/// Sends what is due until `stop` is cancelled. Returns the task's name and its result.
pub async fn run(
    store: AdminStore,
    key: ServerJobKey,
    feed_dir: Option<PathBuf>,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    quire_proto::tls::install_provider();

    let holder = match secret::random_word(16) {
        Ok(holder) => holder,
        Err(error) => return ("delivery", Err(AdminStoreError::Random(error).into())),
    };
    let sender = Arc::new(DeliverySender { store, key, feed_dir, holder, stop: stop.clone() });

    let mut turns = JoinSet::new();
    let mut next_trim = Instant::now();
    let polling = async {
        loop {
            let polled = sender.start_turns(&mut turns, &mut next_trim).await;
            if let Err(error) = &polled {
                tracing::warn!(%error, "cannot read the queue of mail and webhooks: trying again");
            }

            let pause = if polled.is_ok() { POLL_INTERVAL } else { RETRY_PAUSE };
            drop(tokio::time::timeout(pause, sender.store.bill_queued.notified()).await);
        }
    };
    stop.run_until_cancelled(futures::future::join(polling, meter_requests::run(&sender.store, &sender.key)))
        .await;

    drop(tokio::time::timeout(STOP_TIMEOUT, async { while turns.join_next().await.is_some() {} }).await);
    turns.shutdown().await;
    let release = release_leases(&sender.store, &sender.holder, None, now_ms());
    // A lease that is not released in time expires by itself.
    drop(tokio::time::timeout(POLL_INTERVAL, release).await);
    ("delivery", Ok(()))
}

impl DeliverySender {
    /// Trims and schedules the queue, and spawns a task for each destination whose lease this server gets.
    async fn start_turns(
        self: &Arc<Self>,
        turns: &mut JoinSet<()>,
        next_trim: &mut Instant,
    ) -> Result<(), AdminStoreError> {
        while turns.try_join_next().is_some() {}

        if *next_trim <= Instant::now() {
            trim_deliveries(&self.store, now_ms()).await?;
            *next_trim = Instant::now() + TRIM_INTERVAL;
        }
        schedule_digests(&self.store, now_ms()).await?;
        schedule_feeds(&self.store, now_ms()).await?;

        let free = MAX_CONCURRENT_DESTINATIONS.saturating_sub(turns.len());
        for id in lease_destinations(&self.store, &self.holder, free, now_ms()).await? {
            let sender = Arc::clone(self);
            turns.spawn(async move {
                let served = sender.serve(&id).await;
                let released = release_leases(&sender.store, &sender.holder, Some(&id), now_ms()).await;
                if let Err(error) = served.and(released) {
                    tracing::warn!(
                        destination = id,
                        %error,
                        "cannot process a destination's queue of mail, webhooks or feed files: trying again"
                    );
                }
            });
        }
        Ok(())
    }

    /// Sends a destination's due messages until one fails.
    async fn serve(&self, id: &str) -> Result<(), AdminStoreError> {
        let Some(mut destination) = destinations(&self.store, Some(id)).await?.pop() else { return Ok(()) };

        let mut webhook = None;
        for _ in 0..MESSAGES_PER_TURN {
            let rows = next_message_rows(&self.store, &destination, now_ms()).await?;
            if rows.is_empty() || self.stop.is_cancelled() {
                break;
            }

            let (rows, undeliverable): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(QueuedRow::is_deliverable);
            if !undeliverable.is_empty() {
                fail_undeliverable(&self.store, &undeliverable, now_ms()).await?;
                continue;
            }

            let rows = MessageRows::of(&self.store, &destination, rows).await?;
            let sending = catch_panic(self.send(&destination, &rows, &mut webhook));
            let sent = tokio::time::timeout(MESSAGE_TIMEOUT, sending).await;
            let result =
                sent.unwrap_or_else(|_| Err(SendFailure::Refused("sending took too long".to_owned())));

            let outcome = if result.is_ok() { "sent" } else { "failed" };
            metrics::counter!("quire_admin_delivery_attempts_total", "result" => outcome).increment(1);
            if let Err(failure) = &result
                && destination.failures == 0
            {
                tracing::warn!(
                    destination = destination.name,
                    why = failure.reason(),
                    "a message was not delivered: see `quire-admin deliveries`"
                );
            }
            if let Some(why) = result.as_ref().ok().and_then(MailReceipt::refusals)
                && destination.last_error.replace(why.clone()).is_none()
            {
                tracing::warn!(
                    destination = destination.name,
                    why,
                    "the mail relay refuses some addresses of a destination: correct or remove them"
                );
            }

            if !self.record(&destination, &rows, &result).await? {
                break;
            }
            destination.failures = 0;
        }
        Ok(())
    }

    /// Composes and sends one message. `webhook` caches the opened target for the destination's next message.
    async fn send(
        &self,
        destination: &DestinationLine,
        MessageRows { rows, served }: &MessageRows,
        webhook: &mut Option<WebhookTarget>,
    ) -> Result<MailReceipt, SendFailure> {
        // The cause may name files and tables, which a customer's admin must not read in the delivery log.
        let hide_cause = |error: anyhow::Error| {
            tracing::error!(
                error = format!("{error:#}"),
                destination = destination.name,
                "cannot compose a mail, webhook or feed file: it is not sent now. `quire-admin deliveries` \
                 shows whether it is tried again"
            );
            SendFailure::Refused(
                "the message could not be written: the server's log has the cause".to_owned(),
            )
        };
        let message = compose_message(&self.store, destination, rows, now_ms()).await.map_err(hide_cause)?;

        if destination.kind == DestinationKind::Folder {
            send_to_folder(self.feed_dir.clone(), &destination.address, message).await?;
            return Ok(MailReceipt::default());
        }

        if destination.kind == DestinationKind::Mail {
            let relay = stored_relay(&self.store).await.map_err(|error| hide_cause(error.into()))?;
            let dealer = self.store.dealer().await.map_err(|error| hide_cause(error.into()))?;
            let to = &destination.address;
            let send = Box::pin(send_mail(&self.store, &self.key, relay, &dealer, to, served, message));
            return send_within_quota(&self.store, destination, send).await;
        }

        let target = match webhook.take() {
            Some(target) => target,
            None => WebhookTarget::open(&self.key, destination).await?,
        };
        webhook.insert(target).post(message).await?;
        Ok(MailReceipt::default())
    }

    /// Calls [`record_attempt`], and retries if the database fails.
    async fn record(
        &self,
        destination: &DestinationLine,
        rows: &MessageRows,
        result: &Result<MailReceipt, SendFailure>,
    ) -> Result<bool, AdminStoreError> {
        for _ in 1..RECORD_ATTEMPTS {
            if let Ok(may_continue) =
                record_attempt(&self.store, &self.holder, destination, rows, result, now_ms()).await
            {
                return Ok(may_continue);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        record_attempt(&self.store, &self.holder, destination, rows, result, now_ms()).await
    }
}
