//! Alerts: evaluation of the rules in the settings, raising and clearing, and tracking of notifications.
//!
//! The leader evaluates rules against the tables ([`RuleEvaluator`], [`AlertDebouncer`]) and proposes
//! changes; only `apply` writes them. `apply` never evaluates rules, because another version of the program
//! may evaluate them differently. `subject` supplies the values of a condition's fields, `pending` stores the
//! `for` timers, and `builtin` has the rules that need no settings. `maintenance` delays those that a drained node causes,
//! and `snooze` holds back the messages that an operator does not want.
//!
//! Invariant: open alerts follow from the last readings, not from which node led when. A change names the row
//! that it was evaluated against, and counts only while that row, the claim and the settings are unchanged.
//! So neither a stale leader nor a lost proposal leaves a trace. An unknown value neither raises nor clears
//! an alert: a silent device clears nothing.
//!
//! Invariant: a notification that a target accepted is not sent to it again. The alert's row records each delivery,
//! committed as soon as the target accepts it, so the next leader knows. A notification that a crash repeats has the
//! same id. A row holds 16 targets in delivery order, and evicts the oldest. The Web Admin is notified through the
//! outbox, with one pending entry per alert that holds its whole state.
//!
//! A flapping alert is one episode with one id, and its notifications back off ([`notification_due_at`]).

mod apply;
mod builtin;
mod evaluate;
mod lost_meters;
mod lost_printers;
mod maintenance;
pub mod monthly_mail;
mod pending;
pub mod snooze;
mod subject;

use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::AlertRow;

use crate::backoff::doubled_ms;

pub use crate::settings::builtin_rules::{
    BUILTIN_ALERTS, BuiltinAlert, METERS_LOST, NO_LEADER, severity_or_default,
};
pub use apply::CLEARED_RETENTION_MS;
#[cfg(test)]
pub(crate) use apply::MAX_ALERTS;
pub(crate) use apply::{apply, record_deliveries};
pub use builtin::rules_in_force;
pub use evaluate::{AlertDebouncer, RuleEvaluator, RuleResult, preview_device};
pub(crate) use pending::{retain_pending, stop_device_timers, timer_hashes};

use crate::store::alert_keys::{OPEN, key};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// An alert that is raised again within this time of being cleared keeps its id.
const EPISODE_GAP_MS: u64 = 3_600_000;

/// The number of state changes that are notified without delay: raised, cleared, and raised again. Changes count as a
/// series while each comes within [`EPISODE_GAP_MS`] of the previous one.
const CHANGES_BEFORE_BACKOFF: u32 = 3;
/// The pause between notifications after that. It doubles with every change.
const INITIAL_BACKOFF_MS: u64 = 60_000;
const MAX_BACKOFF_MS: u64 = 3_600_000;

/// The alert of a rule for a subject, whether it is open or cleared.
pub fn row(
    tables: &(impl TableRead + ?Sized),
    subject: &str,
    rule: &str,
) -> Result<Option<AlertRow>, TableError> {
    match tables.row(Table::Alerts, &key(true, subject, rule))? {
        Some(row) => Ok(Some(row)),
        None => tables.row(Table::Alerts, &key(false, subject, rule)),
    }
}

/// All open alerts.
pub fn open_rows(tables: &impl TableRead) -> Result<Vec<AlertRow>, TableError> {
    tables.all(Table::Alerts, OPEN)
}

/// An alert's severity: the one that its rule sets, or else the default for the rule's name.
pub fn severity(row: &AlertRow) -> AlertSeverity {
    severity_or_default(row.severity, &row.rule)
}

/// Ids of the alerts that the Web Admin shows as open once it has received the whole outbox.
pub fn open_upstream_ids(tables: &(impl TableRead + ?Sized)) -> Result<Vec<String>, TableError> {
    let mut ids = Vec::new();
    tables.each(Table::Alerts, OPEN, |_, row: AlertRow| {
        if row.upstream && !row.hidden {
            ids.push(row.id);
        }
        true
    })?;
    Ok(ids)
}

/// When a target may be notified of the alert's current state; `None` if no notification is due.
///
/// A target is up to date only if it was notified of the last change, whatever the earlier state was: it is
/// unknown whether an earlier notification arrived. A target that the rule did not name when the alert was
/// raised is notified only of an open alert, until a delivery to it has been attempted.
pub fn notification_due_at(row: &AlertRow, target: &str) -> Option<Millis> {
    if row.snooze.is_some() {
        return None;
    }

    let Some(last) = row.deliveries.iter().find(|delivery| delivery.target == target) else {
        return row.open.then_some(Millis(row.changed_at_ms));
    };

    let is_never_notified = last.serial == 0;
    if is_never_notified {
        return Some(Millis(row.changed_at_ms));
    }

    let is_outdated = last.serial < row.serial;
    let is_repeated = row.open && row.repeats > 0;
    let pause_ms = if is_repeated { 0 } else { backoff_ms(row.changes) };
    is_outdated.then(|| Millis(last.at_ms.saturating_add(pause_ms)))
}

fn backoff_ms(changes: u32) -> u64 {
    match changes.checked_sub(CHANGES_BEFORE_BACKOFF + 1) {
        None => 0,
        Some(doublings) => doubled_ms(INITIAL_BACKOFF_MS, doublings, MAX_BACKOFF_MS),
    }
}

/// The idempotency key of a notification: the same for one state of one alert, from any leader and on any retry.
pub fn notification_id(row: &AlertRow) -> String {
    format!("{}-{}", row.id, row.serial)
}
