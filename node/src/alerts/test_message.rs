//! The test message, which any node sends to all webhooks and mailboxes on request. It is neither stored nor retried.

use quire_cluster::{Cluster, clock};
use quire_coordinator::settings::{NotifyTarget, Settings};
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::AlertRow;

use super::details::AlertDetails;
use super::notifier::{OutgoingAlert, send_to_target};
use super::webhook::WebhookClient;
use crate::alert_targets::AlertTargets;

/// Sends the message, and returns each target's result in words. That text is an error if any target failed.
pub(crate) async fn send_test_message(cluster: Cluster, own_console: String) -> Result<String, String> {
    let settings = cluster.settings().map_err(|error| error.to_string())?.unwrap_or_default();
    let targets = AlertTargets::from_settings(&settings);
    if targets.all().is_empty() {
        return Err("nobody to notify: add a [[recipient]] to the settings".to_owned());
    }

    let client = WebhookClient::new();
    let mut failures = Vec::new();
    let mut sends = Vec::new();
    for (name, target) in targets.all() {
        if let Some(why) = targets.undeliverable_reason(name) {
            failures.push(format!("not sent to {name}: {why}"));
            continue;
        }

        let alerts = vec![test_alert(&cluster, &settings, &own_console, target)];
        let sending = send_to_target(&cluster, &settings, client.clone(), target, alerts);
        sends.push(async move { (name, sending.await) });
    }

    let mut successes = Vec::new();
    for (name, result) in futures::future::join_all(sends).await {
        match result.failed.first() {
            Some((_, why)) => failures.push(format!("not sent to {name}: {why}")),
            None => successes.push(format!("sent to {name}")),
        }
    }

    if failures.is_empty() {
        Ok(successes.join("; "))
    } else {
        Err([failures, successes].concat().join("; "))
    }
}

fn test_alert(
    cluster: &Cluster,
    settings: &Settings,
    own_console: &str,
    target: &NotifyTarget,
) -> OutgoingAlert {
    let me = cluster.me();
    let now_ms = clock::now().0;
    let mut alert = OutgoingAlert::plain(AlertRow {
        id: format!("test-{}-{now_ms}", me.id),
        rule: "test message".to_owned(),
        subject: "cluster".to_owned(),
        open: true,
        raised_at_ms: now_ms,
        serial: 1,
        severity: AlertSeverity::Info.number(),
        what: format!("This is a test from node {}. Nothing needs to be done.", me.name),
        ..AlertRow::default()
    });

    if !settings.masks_for(target) {
        alert.details = AlertDetails::new(settings, own_console, None);
    }
    alert
}
