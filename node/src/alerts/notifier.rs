//! Delivery of pending alert notifications to webhooks and mailboxes.
//!
//! Delivery is at least once. The leader commits a delivery to the alert's row as soon as the target has
//! accepted it, and does not send it again. If the leader dies between the two, the next leader repeats the
//! notification under the same id.
//!
//! Limits: one request at a time per target, and [`WEBHOOK_BATCH`] webhook requests before the next commit.
//! Up to [`MAX_CONCURRENT_TARGETS`] webhooks and [`MAX_RELAY_CONNECTIONS`] mailboxes are served concurrently,
//! so a webhook or a relay that hangs does not delay the others.
//!
//! A failing target is retried with exponential backoff. Notifications that it refused move to the end of its queue.
//! Those that it has not accepted within [`GIVE_UP_MS`] are dropped and listed as failed. `Retry-After` lengthens the
//! pause. After a 410 Gone, this leader sends that webhook nothing until the settings change.
//!
//! Invariant: a target that the Web Admin added gets masked text, and no alerts about hidden subjects.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quire_cluster::{ChangeSet, Cluster, clock};
use quire_coordinator::alert::{notification_id, severity};
use quire_coordinator::backoff::Backoff;
use quire_coordinator::privacy::entry::EntryMasker;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::settings::{MailSettings, NotifyTarget, Secret, Settings};
use quire_coordinator::store::alert_keys::NETWORKS;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::id::{Epoch, Millis};
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::command::Kind;
use quire_proto::store::{AlertDelivery, AlertRow, AlertTold, AlertsTold, DeviceRow};
use quire_web::outgoing::catch_panic;
use quire_web::outgoing::chat::WebhookPayload;
use quire_web::outgoing::mail::MAX_RELAY_CONNECTIONS;
use quire_web::outgoing::many_alerts::{MAX_IN_FULL, are_still_arriving};
use tokio::sync::Semaphore;

use super::MAX_CHANGES_PER_COMMAND;
use super::details::AlertDetails;
use super::mail::{self, OutgoingMail, RelayRoute};
use super::webhook::{WebhookClient, WebhookError, grouped_body, request_body, slack_message, teams_card};
use crate::alert_targets::AlertTargets;

/// Notifications sent to one webhook before they are committed. A crash may repeat this many.
const WEBHOOK_BATCH: usize = 10;
/// Alerts in one request to a webhook; more go into the next. It then has about 600 KB.
const MAX_ALERTS_PER_REQUEST: usize = 1_000;
/// Alerts in one mail, which names only some. Each takes the leader a read of its device.
const MAX_ALERTS_PER_MAIL: usize = 5_000;
/// A burst has ended when no alert has changed for this long.
const BURST_GAP_MS: u64 = 5_000;
/// The longest time that an alert waits for the end of a burst.
const MAX_BURST_WAIT_MS: u64 = 30_000;
/// Webhooks served concurrently.
const MAX_CONCURRENT_TARGETS: usize = 8;
/// Interval between polls. Thousands of alerts may wait for an unreachable target, and each poll reads them
/// all.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first delay after a failure.
pub(super) const MIN_RETRY_BACKOFF_MS: u64 = 1_000;
pub(super) const MAX_RETRY_BACKOFF_MS: u64 = 600_000;
/// A mailbox, a chat or a grouped webhook gets at most one message a minute. Teams accepts and drops cards beyond 25 in 300 seconds.
const BATCH_PAUSE_MS: u64 = 60_000;
/// A notification is dropped if its target has not accepted it for this long.
pub(super) const GIVE_UP_MS: u64 = 24 * 3_600_000;

/// Delay after a failed commit, without which the batch would be resent at once. By then another node usually
/// leads.
const UNCOMMITTED_RETRY_MS: u64 = 2_000;

/// Refusals remembered, about 100 bytes each. At the limit all are forgotten and retried in their original
/// order.
const MAX_REMEMBERED_REFUSALS: usize = 1_000;

/// Backoff state of one target.
struct TargetRetryState {
    backoff: Backoff,
    /// Nothing is sent to the target before this time.
    next_send_at: Millis,
    /// The error of a webhook that answered 410 Gone. No more requests are sent to it.
    gone_reason: Option<String>,
}

/// Delivers notifications under one claim.
pub(super) struct Notifier {
    cluster: Cluster,
    /// The URL of this node's console.
    own_console: String,
    claim: Epoch,
    settings: Option<Arc<Settings>>,
    targets: AlertTargets,
    client: Result<WebhookClient, String>,
    webhook_permits: Arc<Semaphore>,
    mail_permits: Arc<Semaphore>,
    /// Targets with a delivery in progress.
    busy: BTreeSet<String>,
    retry_state: BTreeMap<String, TargetRetryState>,
    /// Target and id of notifications that were refused.
    refused: BTreeSet<(String, String)>,
    /// Keys of alerts that may have a pending notification.
    pending_alerts: BTreeSet<Vec<u8>>,
}

/// The alerts to send, by target: the most urgent first, and then the oldest.
type PendingNotifications = BTreeMap<String, Vec<AlertRow>>;

impl Notifier {
    pub(super) fn new(cluster: Cluster, own_console: String, claim: Epoch) -> Self {
        Notifier {
            cluster,
            own_console,
            claim,
            settings: None,
            targets: AlertTargets::default(),
            client: WebhookClient::new(),
            webhook_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_TARGETS)),
            mail_permits: Arc::new(Semaphore::new(MAX_RELAY_CONNECTIONS)),
            busy: BTreeSet::new(),
            retry_state: BTreeMap::new(),
            refused: BTreeSet::new(),
            pending_alerts: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        let mut changes = self.cluster.changes();
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut deliveries = FuturesUnordered::new();

        loop {
            for (name, rows) in self.collect_due(&changes.take())? {
                deliveries.extend(self.deliver(name, rows));
            }

            tokio::select! {
                Some((name, result)) = deliveries.next() => self.finish_delivery(name, &result).await,
                _ = tick.tick() => {}
            }
        }
    }

    /// Returns the notifications to send now.
    fn collect_due(&mut self, changed: &ChangeSet) -> anyhow::Result<PendingNotifications> {
        let needs_full_scan = self.reload_settings() || changed.everything;
        let tables = self.cluster.view();
        if needs_full_scan {
            self.pending_alerts.clear();
            tables.each::<AlertRow>(Table::Alerts, &[], |key, row| {
                if self.pending_targets(&row).next().is_some() {
                    self.pending_alerts.insert(key.to_vec());
                }
                true
            })?;
        }
        let changed_alerts = changed.rows.iter().filter(|(table, _)| *table == Table::Alerts);
        self.pending_alerts.extend(changed_alerts.map(|(_, key)| key.to_vec()));

        let now = clock::now();
        let mut due = PendingNotifications::new();
        let mut delivered = BTreeSet::new();
        for key in &self.pending_alerts {
            let row: Option<AlertRow> = tables.row(Table::Alerts, key)?;
            let pending: Vec<(&str, Millis)> = row.iter().flat_map(|row| self.pending_targets(row)).collect();
            if pending.is_empty() {
                delivered.insert(key.clone());
            }

            for (target, due_at) in pending {
                let is_paused = self.retry_state.get(target).is_some_and(|state| state.next_send_at > now);
                if due_at > now || is_paused || self.busy.contains(target) {
                    continue;
                }
                due.entry(target.to_owned()).or_default().extend(row.clone());
            }
        }
        self.pending_alerts.retain(|key| !delivered.contains(key));

        due.retain(|target, rows| !self.is_batched(target) || keep_ready(rows, now));
        for (target, rows) in &mut due {
            let was_refused = |row: &AlertRow| self.refused.contains(&(target.clone(), notification_id(row)));
            rows.sort_by_cached_key(|row| (was_refused(row), Reverse(severity(row)), row.serial));
            // One delivery sends no more than this. The rest stay pending for the next.
            rows.truncate(self.batch_size(target));
        }
        Ok(due)
    }

    fn batch_size(&self, name: &str) -> usize {
        match self.targets.get(name) {
            Some(NotifyTarget::Mail(_)) => MAX_ALERTS_PER_MAIL,
            _ if self.is_batched(name) => MAX_ALERTS_PER_REQUEST,
            _ => WEBHOOK_BATCH,
        }
    }

    /// Whether the target gets several alerts in one message.
    fn is_batched(&self, name: &str) -> bool {
        match self.targets.get(name) {
            Some(target @ NotifyTarget::Webhook { url, .. }) => {
                WebhookPayload::of_url(url.expose()) != WebhookPayload::Json
                    || self.settings.as_ref().is_some_and(|settings| settings.is_grouped(target))
            }
            _ => name.starts_with("mailto:"),
        }
    }

    /// The usable targets that have not received the alert's current state, each with its due time.
    fn pending_targets<'a>(&'a self, row: &'a AlertRow) -> impl Iterator<Item = (&'a str, Millis)> {
        self.targets.pending(row).filter(move |(name, _)| self.targets.undeliverable_reason(name).is_none())
    }

    /// Loads the settings in force. Returns true if they changed.
    fn reload_settings(&mut self) -> bool {
        // The evaluator already logs settings that cannot be read.
        let Ok(settings) = self.cluster.settings() else { return false };
        let is_unchanged = match (&self.settings, &settings) {
            (Some(old), Some(new)) => Arc::ptr_eq(old, new),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        if is_unchanged {
            return false;
        }

        self.targets = settings.as_deref().map(AlertTargets::from_settings).unwrap_or_default();
        // Failing targets are retried at once, because the new settings may have fixed them.
        self.retry_state
            .retain(|name, state| self.targets.get(name).is_some() && state.backoff.failures() == 0);
        self.settings = settings;
        true
    }

    /// Sends `rows` to a target in order, once a permit is free. `None` if the settings no longer name the
    /// target.
    fn deliver(
        &mut self,
        name: String,
        rows: Vec<AlertRow>,
    ) -> Option<impl Future<Output = (String, DeliveryResult)> + use<>> {
        let target = self.targets.get(&name)?.clone();
        let settings = self.settings.clone()?;
        let is_mail = matches!(target, NotifyTarget::Mail(_));
        let permits = Arc::clone(if is_mail { &self.mail_permits } else { &self.webhook_permits });
        let client = self.client.clone();
        let gone_reason = self.retry_state.get(&name).and_then(|state| state.gone_reason.clone());
        let cluster = self.cluster.clone();
        let own_console = self.own_console.clone();

        self.busy.insert(name.clone());
        Some(async move {
            // The semaphore is never closed.
            let _permit = permits.acquire().await;

            let (alerts, hidden) = match outgoing_alerts(&cluster, &settings, &own_console, &target, &rows) {
                Ok(prepared) => prepared,
                Err(error) => return (name, DeliveryResult::failure(rows, &error.to_string())),
            };
            if let Some(why) = gone_reason {
                return (name, DeliveryResult { is_gone: true, ..DeliveryResult::failure(rows, &why) });
            }

            let result = send_to_target(&cluster, &settings, client, &target, alerts).await;
            (name, DeliveryResult { hidden, ..result })
        })
    }

    /// Commits what a target accepted, as soon as it has done so.
    async fn finish_delivery(&mut self, name: String, result: &DeliveryResult) {
        let committed = commit(&self.cluster, self.claim, &name, result).await;
        self.busy.remove(&name);
        self.update_retry_state(name, result, committed);
    }

    fn update_retry_state(&mut self, name: String, result: &DeliveryResult, committed: bool) {
        let now = clock::now().0;
        let is_batched = self.is_batched(&name);

        let state = self.retry_state.entry(name.clone()).or_insert_with(|| TargetRetryState {
            backoff: Backoff::new(MIN_RETRY_BACKOFF_MS, MAX_RETRY_BACKOFF_MS),
            next_send_at: Millis::default(),
            gone_reason: None,
        });
        if !result.accepted.is_empty() {
            state.backoff.reset();
        }

        if self.refused.len() + result.failed.len() > MAX_REMEMBERED_REFUSALS {
            self.refused.clear();
        }
        self.refused.extend(result.failed.iter().map(|(row, _)| (name.clone(), notification_id(row))));

        match result.failed.last() {
            Some((_, why)) => {
                let delay_ms = state.backoff.next_ms(rand::random()).max(result.retry_after_ms);
                state.next_send_at = Millis(now + delay_ms);
                state.gone_reason = result.is_gone.then(|| why.clone());
                if state.backoff.failures() == 1 {
                    tracing::warn!(to = %name, %why, "an alert notification was not delivered: `quire alerts test` checks the target");
                }
            }
            None => state.next_send_at = Millis(if is_batched { now + BATCH_PAUSE_MS } else { 0 }),
        }
        if !committed {
            state.next_send_at = state.next_send_at.max(Millis(now + UNCOMMITTED_RETRY_MS));
        }
    }
}

/// Removes the kinds of alerts of which many are still arriving, unless they are critical. Returns whether the rest
/// should be sent now.
fn keep_ready(rows: &mut Vec<AlertRow>, now: Millis) -> bool {
    let kind = |row: &AlertRow| (row.rule.clone(), row.open);
    let mut times: BTreeMap<(String, bool), Vec<u64>> = BTreeMap::new();
    for row in rows.iter().filter(|row| severity(row) < AlertSeverity::Critical) {
        times.entry(kind(row)).or_default().push(row.changed_at_ms);
    }

    times.retain(|_, times| are_still_arriving(times, now));
    rows.retain(|row| !times.contains_key(&kind(row)));
    !rows.is_empty() && !is_burst_running(rows, now)
}

/// Whether more alerts are likely to follow these, and the oldest can still wait for them.
fn is_burst_running(rows: &[AlertRow], now: Millis) -> bool {
    let is_within = |row: &AlertRow, period_ms: u64| !Millis(row.changed_at_ms).has_lasted(period_ms, now);
    rows.iter().any(|row| is_within(row, BURST_GAP_MS))
        && rows.iter().all(|row| is_within(row, MAX_BURST_WAIT_MS))
}

/// Result of sending one batch to one target.
#[derive(Default)]
pub(super) struct DeliveryResult {
    accepted: Vec<AlertRow>,
    /// The alerts that were not accepted, each with the error.
    pub(super) failed: Vec<(AlertRow, String)>,
    /// The alerts that were withheld, because the site has hidden their subject since they were raised.
    hidden: Vec<AlertRow>,
    /// The pause that the target asked for with `Retry-After`.
    retry_after_ms: u64,
    /// The target no longer exists, so the failed alerts are not retried.
    is_gone: bool,
}

impl DeliveryResult {
    fn failure(rows: Vec<AlertRow>, why: &str) -> Self {
        DeliveryResult {
            failed: rows.into_iter().map(|row| (row, why.to_owned())).collect(),
            ..Self::default()
        }
    }
}

/// An alert as it is stored, and as its target may read it.
pub(super) struct OutgoingAlert {
    pub(super) stored: AlertRow,
    pub(super) shown: AlertRow,
    pub(super) details: AlertDetails,
}

impl OutgoingAlert {
    /// An alert that needs no masking, without details.
    pub(super) fn plain(row: AlertRow) -> Self {
        OutgoingAlert { stored: row.clone(), shown: row, details: AlertDetails::default() }
    }
}

/// Splits `due` into the alerts that a target may get under the current privacy mask, and those hidden from it.
fn outgoing_alerts(
    cluster: &Cluster,
    settings: &Settings,
    own_console: &str,
    target: &NotifyTarget,
    due: &[AlertRow],
) -> Result<(Vec<OutgoingAlert>, Vec<AlertRow>), TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let is_masked = settings.masks_for(target);
    let mut masker = EntryMasker::new(&tables, &meta);

    let mut alerts = Vec::new();
    let mut hidden = Vec::new();
    for stored in due.iter().cloned() {
        let shown = if is_masked { masker.alert_row(&stored)? } else { Some(stored.clone()) };
        let Some(shown) = shown else {
            hidden.push(stored);
            continue;
        };

        // Any mask withholds all details, because a printer's name often contains its room, address or MAC address.
        let details = if is_masked && meta.mask != 0 {
            AlertDetails::default()
        } else if stored.subject.starts_with(NETWORKS) {
            AlertDetails::of_network(settings, own_console)
        } else {
            let device: Option<DeviceRow> = tables.row(Table::Devices, stored.device.as_bytes())?;
            AlertDetails::new(settings, own_console, device.as_ref())
        };
        alerts.push(OutgoingAlert { stored, shown, details });
    }
    Ok((alerts, hidden))
}

/// Sends alerts to a webhook or a mailbox, on the route that the settings allow for it.
pub(super) async fn send_to_target(
    cluster: &Cluster,
    settings: &Settings,
    client: Result<WebhookClient, String>,
    target: &NotifyTarget,
    alerts: Vec<OutgoingAlert>,
) -> DeliveryResult {
    let public_only = settings.needs_public_address(target);
    let proxy = cluster.upstream_proxy().ok().flatten();
    let http = client.map(|client| client.restricted(public_only).with_proxy(proxy));

    let cluster_name = &cluster.me().cluster_name;
    let rows = Vec::from_iter(alerts.iter().map(|alert| alert.stored.clone()));
    let sending = async {
        Ok(match target {
            NotifyTarget::Webhook { url, .. } => {
                post_to_webhook(&http, cluster_name, url, settings.is_grouped(target), alerts).await
            }
            NotifyTarget::Mail(to) => {
                let route = RelayRoute { http, public_only };
                send_mail(&route, settings.mail.as_ref(), cluster_name, to, alerts).await
            }
            NotifyTarget::Upstream => DeliveryResult::default(),
        })
    };

    // Each request catches its own panic. This one would come from writing a text.
    catch_panic(sending).await.unwrap_or_else(|failure| DeliveryResult::failure(rows, failure.reason()))
}

/// Posts one message with several alerts to a chat or a grouped webhook. Others get one request per alert, up to [`WEBHOOK_BATCH`].
async fn post_to_webhook(
    client: &Result<WebhookClient, String>,
    cluster: &str,
    url: &Secret,
    is_grouped: bool,
    alerts: Vec<OutgoingAlert>,
) -> DeliveryResult {
    let payload = WebhookPayload::of_url(url.expose());
    let stored: Vec<AlertRow> = alerts.iter().map(|alert| alert.stored.clone()).collect();
    let max_requests = if payload == WebhookPayload::Json && !is_grouped { WEBHOOK_BATCH } else { 1 };
    let is_digest =
        is_grouped && alerts.len() > if payload == WebhookPayload::Json { 1 } else { MAX_IN_FULL };

    let mut result = DeliveryResult::default();
    for first in 0..max_requests.min(alerts.len()) {
        let (body, count) = match payload {
            _ if is_digest => {
                (grouped_body(payload, cluster, &mail_message_id("", &stored), &alerts), alerts.len())
            }
            WebhookPayload::Teams => teams_card(cluster, &alerts),
            WebhookPayload::Slack => slack_message(cluster, &alerts),
            WebhookPayload::Json => (request_body(payload, cluster, &alerts[first]), 1),
        };
        let id = match &stored[first..first + count] {
            [row] => notification_id(row),
            rows => mail_message_id("", rows),
        };

        let posted = match client {
            Ok(client) => client.post(url, &id, &body).await,
            Err(why) => Err(WebhookError::Unreachable(why.clone())),
        };

        let sent = &stored[first..first + count];
        let Err(failure) = posted else {
            result.accepted.extend_from_slice(sent);
            continue;
        };

        result.failed.extend(sent.iter().map(|row| (row.clone(), failure.reason().to_owned())));
        match failure {
            WebhookError::Refused(_) => continue,
            WebhookError::Throttled(_, pause) => result.retry_after_ms = pause.as_secs() * 1000,
            WebhookError::Gone(_) => result.is_gone = true,
            WebhookError::Unreachable(_) => {}
        }
        break;
    }
    result
}

async fn send_mail(
    route: &RelayRoute,
    settings: Option<&MailSettings>,
    cluster: &str,
    to: &str,
    alerts: Vec<OutgoingAlert>,
) -> DeliveryResult {
    let Some(settings) = settings else { return DeliveryResult::default() };
    if alerts.is_empty() {
        return DeliveryResult::default();
    }

    let subject = mail::subject(cluster, &alerts);
    let text = mail::text(&alerts);
    let stored: Vec<AlertRow> = alerts.into_iter().map(|alert| alert.stored).collect();
    let id = mail_message_id(to, &stored);
    let message = OutgoingMail { to: to.to_owned(), id, subject, text };

    match mail::send(route, settings, message).await {
        Ok(()) => DeliveryResult { accepted: stored, ..DeliveryResult::default() },
        Err(why) => DeliveryResult::failure(stored, &why),
    }
}

/// A message id that depends only on the mailbox and the notifications, so that receivers can drop
/// duplicates.
fn mail_message_id(to: &str, rows: &[AlertRow]) -> String {
    let ids: Vec<String> = rows.iter().map(notification_id).collect();
    let digest = quire_cluster::tls::pin(format!("{to}\n{}", ids.join("\n")).as_bytes());
    data_encoding::HEXLOWER.encode(&digest[..16])
}

/// Returns the update that records why a target has received nothing yet, so that every node can show it. `None` if
/// that error is recorded already, or the target has had a delivery. The notification stays pending.
fn failure_update(row: &AlertRow, target: &str, why: &str) -> Option<AlertTold> {
    let recorded = row.deliveries.iter().find(|delivery| delivery.target == target).cloned();
    // The rule may not have named the target when the alert was raised.
    let recorded =
        recorded.unwrap_or_else(|| AlertDelivery { target: target.to_owned(), ..AlertDelivery::default() });
    if recorded.serial != 0 || recorded.failed == why {
        return None;
    }

    Some(AlertTold {
        rule: row.rule.clone(),
        subject: row.subject.clone(),
        delivery: Some(AlertDelivery { failed: why.to_owned(), ..recorded }),
    })
}

/// The time since which a target has failed to accept the alert's current state. That is not always the alert's last
/// change: the target may have been added later, or first tried later.
fn failing_since(row: &AlertRow, target: &str, now: u64) -> u64 {
    match row.deliveries.iter().find(|delivery| delivery.target == target) {
        Some(delivered) if delivered.serial > 0 => row.changed_at_ms,
        Some(tried) if tried.at_ms > 0 => tried.at_ms.max(row.changed_at_ms),
        Some(_) | None => now,
    }
}

/// Commits the result of a delivery to the alerts' rows. Returns false if the commit fails.
async fn commit(cluster: &Cluster, claim: Epoch, target: &str, result: &DeliveryResult) -> bool {
    let now = clock::now().0;
    let kind = if target.starts_with("mailto:") { "mail" } else { "webhook" };
    let final_update = |row: &AlertRow, failed: &str| {
        let delivery = AlertDelivery {
            target: target.to_owned(),
            serial: row.serial,
            raised: row.open,
            at_ms: now,
            failed: failed.to_owned(),
        };
        AlertTold { rule: row.rule.clone(), subject: row.subject.clone(), delivery: Some(delivery) }
    };
    let count = |outcome: &'static str, n: usize| {
        metrics::counter!("quire_alert_notifications_total", "target" => kind, "outcome" => outcome)
            .increment(n as u64);
    };

    count("told", result.accepted.len());
    let mut updates: Vec<AlertTold> = result.accepted.iter().map(|row| final_update(row, "")).collect();
    updates.extend(
        result.hidden.iter().map(|row| final_update(row, "hidden from targets that the Web Admin added")),
    );
    for (row, why) in &result.failed {
        count("failed", 1);
        if result.is_gone || now.saturating_sub(failing_since(row, target, now)) > GIVE_UP_MS {
            tracing::warn!(to = %target, alert = %row.id, %why, "an alert notification cannot be delivered, and is dropped: check its target in `notify`");
            count("given_up", 1);
            updates.push(final_update(row, why));
        } else {
            updates.extend(failure_update(row, target, why));
        }
    }

    for chunk in updates.chunks(MAX_CHANGES_PER_COMMAND) {
        let command = Kind::AlertsTold(AlertsTold { claim: claim.0, told: chunk.to_vec() });
        if let Err(error) = cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
            // The notifications are sent again, under the same ids.
            tracing::debug!(%error, "the delivery state of alerts is not committed");
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use quire_coordinator::alert::notification_due_at;

    use super::*;

    #[test]
    fn first_alert_delivery_failure_is_recorded_once_and_the_notification_stays_pending() {
        let new = AlertDelivery { target: "mailto:it@x".into(), ..AlertDelivery::default() };
        let deliveries = vec![new];
        let mut row = AlertRow { serial: 7, changed_at_ms: 5, open: true, deliveries, ..AlertRow::default() };

        let recorded = failure_update(&row, "mailto:it@x", "refused").and_then(|told| told.delivery).unwrap();
        assert_eq!((recorded.serial, recorded.failed.as_str()), (0, "refused"));

        row.deliveries = vec![recorded];
        assert_eq!(notification_due_at(&row, "mailto:it@x"), Some(Millis(5)));
        assert_eq!(failure_update(&row, "mailto:it@x", "refused"), None);
        assert!(failure_update(&row, "mailto:it@x", "no answer").is_some());

        row.deliveries[0].serial = 3;
        assert_eq!(failure_update(&row, "mailto:it@x", "no answer"), None, "the last delivery is kept");

        let later = failure_update(&row, "mailto:new@x", "refused").and_then(|told| told.delivery).unwrap();
        assert_eq!((later.target.as_str(), later.serial), ("mailto:new@x", 0));
    }

    #[test]
    fn alert_delivery_give_up_time_counts_from_the_first_try_or_the_last_alert_change() {
        const NOW: u64 = 9 * GIVE_UP_MS;
        let mut row = AlertRow { serial: 7, changed_at_ms: 5, open: true, ..AlertRow::default() };
        assert_eq!(failing_since(&row, "mailto:it@x", NOW), NOW, "it was not tried before");

        let tried = AlertDelivery { target: "mailto:it@x".into(), at_ms: 50, ..AlertDelivery::default() };
        row.deliveries = vec![tried];
        assert_eq!(failing_since(&row, "mailto:it@x", NOW), 50);

        row.changed_at_ms = 60;
        assert_eq!(failing_since(&row, "mailto:it@x", NOW), 60, "the failed try was for an earlier state");

        row.deliveries[0].serial = 3;
        row.deliveries[0].at_ms = 70;
        assert_eq!(failing_since(&row, "mailto:it@x", NOW), 60, "it accepted only an earlier state");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn settings_change_clears_the_retry_backoff_of_a_failing_alert_recipient() {
        quire_proto::tls::install_provider();
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = quire_cluster::test_support::init(&dir, "n1").await;
        let mut notifier = Notifier::new(cluster.clone(), String::new(), Epoch(1));

        for port in [25, 2525] {
            let text = format!(
                "[[alert]]\nname = \"a\"\nwhen = '!node.alive'\nnotify = [\"mailto:it@example.org\"]\n\
                 [mail]\nrelay = \"smtp://127.0.0.1:{port}\"\nfrom = \"quire@example.org\"\n"
            );
            cluster.put_settings(&text, "test", "", Duration::from_secs(20)).await.unwrap();
            assert!(notifier.reload_settings() && notifier.retry_state.is_empty(), "{port}");

            let failed = vec![(AlertRow::default(), "refused".to_owned())];
            notifier.update_retry_state(
                "mailto:it@example.org".to_owned(),
                &DeliveryResult { failed, ..DeliveryResult::default() },
                true,
            );
            assert_eq!(notifier.retry_state.len(), 1);
        }

        cluster.shutdown().await;
    }

    #[test]
    fn mail_message_id_depends_on_recipient_and_alerts() {
        let row = |id: &str| AlertRow { id: id.to_owned(), serial: 5, ..AlertRow::default() };
        let id =
            |to: &str, ids: &[&str]| mail_message_id(to, &ids.iter().map(|id| row(id)).collect::<Vec<_>>());

        assert_eq!(id("it@x", &["a"]), id("it@x", &["a"]));
        assert_ne!(id("it@x", &["a"]), id("it@x", &["a", "b"]));
        assert_ne!(id("it@x", &["a"]), id("oncall@x", &["a"]));
    }

    #[test]
    fn burst_of_alerts_is_held_until_it_pauses_but_at_most_30_seconds() {
        let is_held = |changed_s: [u64; 2], now_s: u64| {
            let rows = changed_s.map(|at_s| AlertRow { changed_at_ms: at_s * 1_000, ..AlertRow::default() });
            is_burst_running(&rows, Millis(now_s * 1_000))
        };

        assert_eq!([is_held([0, 3], 7), is_held([0, 3], 8)], [true, false]);
        assert_eq!([is_held([0, 28], 29), is_held([0, 28], 30)], [true, false]);
    }

    #[test]
    fn critical_alerts_do_not_wait_for_low_cartridges_that_are_still_arriving() {
        let row = |rule: &str, at_s: u64| AlertRow {
            rule: rule.into(),
            changed_at_ms: at_s * 1_000,
            ..AlertRow::default()
        };
        let ready = |now_s: u64| {
            let mut rows = Vec::from_iter((0..60).map(|at_s| row("low toner", at_s)));
            rows.extend((40..50).map(|at_s| row("meters lost", at_s)));
            keep_ready(&mut rows, Millis(now_s * 1_000)).then_some(rows.len())
        };

        assert_eq!([ready(60), ready(70)], [Some(10), Some(70)]);
    }
}
