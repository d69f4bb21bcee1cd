//! Alerts with their notifications, and snoozes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quire_cluster::{Cluster, clock};
use quire_coordinator::alert::{self, CLEARED_RETENTION_MS, severity, snooze};
use quire_coordinator::store::alert_keys::subject_rank;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::{AlertDelivery, AlertRow, AlertSnooze};
use quire_proto::text::leading_count;
use quire_web::api::{ApiTime, non_empty, non_empty_list};
use serde::Serialize;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::alert_targets::AlertTargets;
use crate::console::device_index::DeviceSummary;

/// An alert that is open, or was cleared in the last week.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Alert)]
pub(crate) struct AlertObject {
    id: String,
    /// The name of its rule.
    pub(crate) name: String,
    pub(crate) severity: AlertSeverity,
    /// `open` or `cleared`.
    pub(crate) state: &'static str,
    subject: String,
    /// Of an alert about several printers: how many, and in which network.
    title: Option<String>,
    what: String,
    raised_at: ApiTime,
    /// How often it was raised in this episode.
    raises: u64,
    device: Option<String>,
    /// That of its device.
    location: Option<String>,
    /// What holds back its messages.
    pub(crate) snooze: Option<SnoozeObject>,
    cleared_at: Option<ApiTime>,
    /// What cleared it.
    why: Option<String>,
    /// True if it is not sent to the Web Admin.
    hidden: Option<bool>,
    notified: Option<Vec<NotificationObject>>,
    /// Pending notifications.
    owed: Option<Vec<NotificationObject>>,
}

/// A webhook call or a mail.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Notification)]
struct NotificationObject {
    target: String,
    /// The alert's state that was sent. Absent while pending, as is `at`.
    state: Option<&'static str>,
    at: Option<ApiTime>,
    /// Why the last attempt failed.
    failed: Option<String>,
}

/// A snooze or an acknowledgement.
#[derive(Serialize, ToSchema)]
#[schema(as = Snooze)]
pub(crate) struct SnoozeObject {
    id: u64,
    /// `acknowledged` or `snoozed`.
    kind: &'static str,
    /// What it covers, in words.
    about: String,
    reason: String,
    /// As in the audit log.
    by: String,
    at: ApiTime,
    until: ApiTime,
}

impl SnoozeObject {
    fn new(snooze: &AlertSnooze) -> Self {
        SnoozeObject {
            id: snooze.id,
            kind: snooze::verb(snooze),
            about: snooze.about.clone(),
            reason: snooze.reason.clone(),
            by: snooze.by.clone(),
            at: ApiTime(snooze.at_ms),
            until: ApiTime(snooze.until_ms),
        }
    }

    /// All that have not ended, oldest first.
    pub(crate) fn all(cluster: &Cluster) -> Result<Vec<Self>, TableError> {
        Ok(snooze::list(&cluster.view())?.iter().map(Self::new).collect())
    }
}

impl AlertObject {
    /// All alerts: open ones, then snoozed and then cleared ones. Each part is ordered by severity, then from the cluster
    /// to devices, then by rule, newest first. A row that was cleared too long ago may not be deleted yet.
    pub(in crate::console) fn all(
        cluster: &Cluster,
        devices: &[Arc<DeviceSummary>],
    ) -> Result<Vec<Self>, TableError> {
        let mut rows: Vec<AlertRow> = cluster.view().all(Table::Alerts, &[])?;
        let now = clock::now();
        rows.retain(|row| row.waits == 0 && is_shown(row, now));
        rows.sort_by_cached_key(|row| {
            let part = (!row.open, row.snooze.is_some());
            (part, urgency(row), row.rule.clone(), Reverse(row.raised_at_ms))
        });

        let targets = AlertTargets::in_force(cluster);
        let locations = BTreeMap::from_iter(devices.iter().map(|device| (&device.id, device.location())));
        let located = |row: &AlertRow| AlertObject {
            location: locations.get(&row.device).and_then(|location| non_empty(location)),
            ..alert_object(row, &targets)
        };
        Ok(rows.iter().map(located).collect())
    }

    /// The first `limit` open alerts that are not snoozed: the most urgent, then the largest losses, then the newest.
    pub(crate) fn most_urgent(cluster: &Cluster, limit: usize) -> Result<Vec<Self>, TableError> {
        let mut rows = alert::open_rows(&cluster.view())?;
        rows.retain(|row| row.snooze.is_none());
        rows.sort_by_cached_key(|row| (urgency(row), Reverse((leading_count(&row.title), row.raised_at_ms))));

        let targets = AlertTargets::in_force(cluster);
        Ok(rows.iter().take(limit).map(|row| alert_object(row, &targets)).collect())
    }
}

fn urgency(row: &AlertRow) -> (Reverse<AlertSeverity>, usize) {
    (Reverse(severity(row)), subject_rank(&row.subject))
}

fn is_shown(row: &AlertRow, now: Millis) -> bool {
    row.open || now.0.saturating_sub(row.cleared_at_ms) <= CLEARED_RETENTION_MS
}

fn alert_object(row: &AlertRow, targets: &AlertTargets) -> AlertObject {
    let sent = row.deliveries.iter().filter(|delivery| delivery.serial > 0).map(sent_notification);
    let owed = targets.pending(row).map(|(target, _)| pending_notification(row, target, targets));

    AlertObject {
        id: row.id.clone(),
        name: row.rule.clone(),
        severity: severity(row),
        state: state_word(row.open),
        subject: row.subject.clone(),
        title: non_empty(&row.title),
        what: row.what.clone(),
        raised_at: ApiTime(row.raised_at_ms),
        raises: row.raises.into(),
        device: non_empty(&row.device),
        location: None,
        snooze: row.snooze.as_ref().map(SnoozeObject::new),
        cleared_at: (!row.open).then_some(ApiTime(row.cleared_at_ms)),
        why: (!row.open).then(|| row.why.clone()),
        hidden: row.hidden.then_some(true),
        notified: non_empty_list(sent.collect()),
        owed: non_empty_list(owed.collect()),
    }
}

/// A target that is still to be notified, with the reason for the failure if that is known.
fn pending_notification(row: &AlertRow, target: &str, targets: &AlertTargets) -> NotificationObject {
    let last = row.deliveries.iter().find(|delivery| delivery.target == target && delivery.serial == 0);
    let failed = targets.undeliverable_reason(target).map(str::to_owned).or_else(|| non_empty(&last?.failed));
    NotificationObject { target: target.to_owned(), state: None, at: None, failed }
}

fn state_word(open: bool) -> &'static str {
    if open { "open" } else { "cleared" }
}

fn sent_notification(delivery: &AlertDelivery) -> NotificationObject {
    NotificationObject {
        target: delivery.target.clone(),
        state: Some(state_word(delivery.raised)),
        at: Some(ApiTime(delivery.at_ms)),
        failed: non_empty(&delivery.failed),
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;
    use serde_json::{Value, json};

    use super::*;

    fn alert_json(row: &AlertRow, targets: &AlertTargets) -> Value {
        json!(alert_object(row, targets))
    }

    #[test]
    fn cleared_alert_is_listed_for_a_week() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let now = Millis(100 * DAY_MS);
        let cleared = |days| AlertRow { cleared_at_ms: now.0 - days * DAY_MS, ..AlertRow::default() };

        assert!(is_shown(&cleared(6), now) && !is_shown(&cleared(8), now));
        assert!(is_shown(&AlertRow { open: true, ..AlertRow::default() }, now), "however long it is open");
    }

    #[test]
    fn alert_json_has_its_state_and_its_sent_and_pending_notifications() {
        let sent = AlertDelivery {
            target: "webhook:h#1".into(),
            serial: 7,
            raised: true,
            ..AlertDelivery::default()
        };
        let owed = AlertDelivery {
            target: "mailto:it@example.org".into(),
            failed: "refused".into(),
            ..AlertDelivery::default()
        };
        let row = AlertRow {
            id: "07070707-7-1".into(),
            rule: "low toner".into(),
            open: true,
            deliveries: vec![sent, owed],
            ..AlertRow::default()
        };
        let rule = "[[alert]]\nname = \"low toner\"\nwhen = 'supply.percent < 15'\nnotify = [\"mailto:it@example.org\"]";
        let relay = "\n[mail]\nrelay = \"smtps://mail.example.org\"\nfrom = \"quire@example.org\"";
        let targets = |text: &str| AlertTargets::from_settings(&Settings::parse(text).unwrap());

        let without_relay = alert_json(&row, &targets(rule));
        assert_eq!(without_relay["owed"][0]["failed"], "the settings have no [mail]");

        let targets = targets(&[rule, relay].concat());
        let to_json = |row: &AlertRow| alert_json(row, &targets);
        let shown = to_json(&row);
        assert_eq!(shown["owed"], json!([{"target": "mailto:it@example.org", "failed": "refused"}]));
        assert_eq!((&shown["state"], &shown["name"]), (&json!("open"), &json!("low toner")));
        assert_eq!(shown["notified"].as_array().unwrap().len(), 1);
        assert!(
            ["device", "cleared_at", "why", "hidden"].iter().all(|key| shown.get(key).is_none()),
            "{shown}"
        );

        let cleared = to_json(&AlertRow {
            open: false,
            cleared_at_ms: 1,
            why: "full again".into(),
            hidden: true,
            ..row
        });
        assert_eq!((&cleared["why"], &cleared["hidden"]), (&json!("full again"), &json!(true)));

        let without_targets =
            alert_json(&AlertRow { open: true, ..AlertRow::default() }, &AlertTargets::default());
        assert!(
            without_targets.get("owed").is_none() && without_targets.get("notified").is_none(),
            "{without_targets}"
        );
    }
}
