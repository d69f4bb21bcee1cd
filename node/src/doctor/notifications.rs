//! Check for overdue alert notifications. An alert that cannot be delivered is useless.

use std::collections::BTreeMap;

use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::message;
use quire_proto::store::AlertRow;
use quire_web::outgoing::many_alerts::{MAX_IN_FULL, MAX_WAIT_MS};

use super::cluster::unreadable_tables;
use super::{DoctorFinding, pluralize};
use crate::alert_targets::AlertTargets;

const CHECK: &str = "notifications";

/// A notification is overdue this long after it was due. A mailbox gets only one mail a minute.
const OVERDUE_MS: u64 = 180_000;

/// The alerts that one target has not been notified of.
struct TargetBacklog {
    alerts: u64,
    since: Millis,
    /// The error of the last failed delivery. Empty if none is recorded.
    why: String,
}

/// Checks all alerts against the targets of the current settings.
pub(super) fn check(tables: &impl TableRead, targets: &AlertTargets, now: Millis) -> Vec<DoctorFinding> {
    let overdue_by = Millis(now.0.saturating_sub(OVERDUE_MS));
    let waits_for_more = |target: &str, late: &TargetBacklog, all: &BTreeMap<String, TargetBacklog>| {
        let are_many = all.get(target).is_some_and(|backlog| backlog.alerts > MAX_IN_FULL as u64);
        let has_failed = !late.why.is_empty() || targets.undeliverable_reason(target).is_some();
        are_many && !has_failed && !late.since.has_lasted(MAX_WAIT_MS, overdue_by)
    };

    match (backlogs(tables, targets, overdue_by), backlogs(tables, targets, now)) {
        (Err(error), _) | (_, Err(error)) => vec![unreadable_tables(&error)],
        (Ok(overdue), Ok(all)) if overdue.iter().all(|(target, late)| waits_for_more(target, late, &all)) => {
            vec![DoctorFinding::ok(CHECK, describe_waiting(&all))]
        }
        (Ok(overdue), Ok(_)) => overdue
            .iter()
            .map(|(target, backlog)| overdue_finding(target, backlog, targets.undeliverable_reason(target)))
            .collect(),
    }
}

/// Describes the notifications that are due but not overdue.
fn describe_waiting(by_target: &BTreeMap<String, TargetBacklog>) -> String {
    let all: u64 = by_target.values().map(|backlog| backlog.alerts).sum();
    match by_target.values().map(|backlog| backlog.since).min() {
        None => "none is overdue".to_owned(),
        Some(since) => format!("none is overdue; waiting: {all}, the first since {}", since.rfc3339()),
    }
}

/// The notifications that were due at `by`, by target.
fn backlogs(
    tables: &impl TableRead,
    targets: &AlertTargets,
    by: Millis,
) -> Result<BTreeMap<String, TargetBacklog>, TableError> {
    let mut by_target = BTreeMap::<String, TargetBacklog>::new();
    tables.each(Table::Alerts, &[], |_, row: AlertRow| {
        // The next notification of a flapping alert is due later.
        let due = |(_, from): &(&str, Millis)| *from <= by;
        for (target, from) in targets.pending(&row).filter(due) {
            let fresh = || TargetBacklog { alerts: 0, since: from, why: String::new() };
            let backlog = by_target.entry(target.to_owned()).or_insert_with(fresh);
            backlog.alerts += 1;
            backlog.since = backlog.since.min(from);

            let failed = row.deliveries.iter().find(|last| last.target == target && last.serial == 0);
            if let Some(last) = failed.filter(|last| !last.failed.is_empty()) {
                backlog.why.clone_from(&last.failed);
            }
        }
        true
    })?;
    Ok(by_target)
}

fn overdue_finding(target: &str, backlog: &TargetBacklog, undeliverable: Option<&str>) -> DoctorFinding {
    let why = undeliverable.unwrap_or(&backlog.why);
    let since = backlog.since.rfc3339();
    let alerts = pluralize(backlog.alerts, "alert", "alerts");
    let what = match why {
        "" => message::notifications_overdue(alerts, since),
        why => message::notifications_failed(alerts, since, why),
    };

    let fix = match target.starts_with("mailto:") {
        true if undeliverable.is_some() => {
            "nobody gets mail until [mail] names a relay and a sender: add it to the settings, or take the mailbox out \
             of `notify`"
        }
        true => {
            "let every node reach the relay of [mail], as each may lead; or correct [mail] in the settings. Quire tries \
             again for a day"
        }
        false => {
            "let every node reach it, as each may lead; or correct `notify` in the settings. Quire tries again for a day"
        }
    };
    DoctorFinding::problem(CHECK, what, fix).about(target)
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::store::AlertDelivery;

    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_reports_overdue_alert_notifications_only_for_targets_in_the_settings() {
        let relay = "[mail]\nrelay = \"smtps://mail.example.org\"\nfrom = \"quire@example.org\"";
        let rule = |notify: &str, mail: &str| {
            let text = format!(
                "[[alert]]\nname = \"low\"\nwhen = 'supply.percent < 15'\nnotify = [\"{notify}\"]\n{mail}"
            );
            AlertTargets::from_settings(&Settings::parse(&text).unwrap())
        };

        let failed = AlertDelivery {
            target: "mailto:it@example.org".into(),
            failed: "refused".into(),
            ..AlertDelivery::default()
        };
        let mut tables = MemoryTables::default();
        for (key, deliveries) in [("0a", vec![failed]), ("0b", Vec::new())] {
            let row = AlertRow {
                rule: "low".into(),
                open: true,
                serial: 7,
                changed_at_ms: 1_000,
                deliveries,
                ..AlertRow::default()
            };
            tables.change(|tables| tables.put(Table::Alerts, key.as_bytes(), &row));
        }

        let at = |notify: &str, ms| check(&tables, &rule(notify, relay), Millis(ms));
        let late = at("mailto:it@example.org", 1_000 + OVERDUE_MS);
        assert_eq!(
            (late.len(), late[0].state, late[0].about.as_str()),
            (1, FindingState::Problem, "mailto:it@example.org")
        );
        assert!(late[0].what.starts_with("2 alerts") && late[0].what.ends_with(": refused"), "{late:?}");
        assert!(late[0].fix.ends_with("tries again for a day"), "{late:?}");

        let no_relay = check(&tables, &rule("mailto:it@example.org", ""), Millis(1_000 + OVERDUE_MS));
        assert!(no_relay[0].what.ends_with(": the settings have no [mail]"), "{no_relay:?}");
        assert!(no_relay[0].fix.contains("add it") && !no_relay[0].fix.contains("again"), "{no_relay:?}");

        let fresh = at("mailto:it@example.org", 2_000);
        assert_eq!(fresh[0].state, FindingState::Ok, "it was raised just now");
        assert!(fresh[0].what.contains("waiting: 2, the first since 1970-01-01T00:00:01"), "{fresh:?}");

        let other_target = at("upstream", 1_000 + OVERDUE_MS);
        assert_eq!(
            (other_target[0].state, other_target[0].what.as_str()),
            (FindingState::Ok, "none is overdue")
        );
    }
}
