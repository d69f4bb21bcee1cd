//! JSON rendering of alerts, for listings, the API and pages.
//!
//! Open alerts come first, because their keys sort first.

use bytes::Bytes;
use quire_coordinator::alert::CLEARED_RETENTION_MS;
use quire_coordinator::store::tables::{Table, TableError};
use quire_proto::id::Millis;
use quire_proto::store::{AlertDelivery, AlertRow};
use serde_json::{Value, json};

use super::json::{NodeNames, decode, non_empty, without_nulls};
use crate::clock;
use crate::cluster::AlertTargets;

/// Returns a renderer for rows of `alerts` that also lists which of `targets` are still to be notified. It
/// skips alerts that were cleared too long ago; their rows are deleted when the next alert is raised or
/// cleared.
pub(super) fn renderer(
    targets: AlertTargets,
) -> impl Fn(&[u8], &Bytes, &NodeNames) -> Result<Option<Value>, TableError> + Send + 'static {
    move |_, stored, _| {
        let row: AlertRow = decode(Table::Alerts, stored)?;
        Ok(is_shown(&row, clock::now()).then(|| alert_json(&row, &targets)))
    }
}

fn is_shown(row: &AlertRow, now: Millis) -> bool {
    row.open || now.0.saturating_sub(row.cleared_at_ms) <= CLEARED_RETENTION_MS
}

fn alert_json(row: &AlertRow, targets: &AlertTargets) -> Value {
    let told: Vec<Value> =
        row.deliveries.iter().filter(|delivery| delivery.serial > 0).map(delivery_json).collect();
    let owed: Vec<Value> =
        targets.pending(row).map(|(target, _)| pending_json(row, target, targets)).collect();
    without_nulls(json!({
        "id": row.id,
        "name": row.rule,
        "state": state(row.open),
        "subject": row.subject,
        "what": row.what,
        "raised_at": Millis(row.raised_at_ms).rfc3339(),
        "raises": row.raises,
        "device": non_empty(&row.device),
        "cleared_at": (!row.open).then(|| Millis(row.cleared_at_ms).rfc3339()),
        "why": (!row.open).then_some(&row.why),
        "hidden": row.hidden.then_some(true),
        "notified": Some(told).filter(|told| !told.is_empty()),
        "owed": Some(owed).filter(|owed| !owed.is_empty()),
    }))
}

/// A target that is still to be notified, with the reason for the failure if that is known.
fn pending_json(row: &AlertRow, target: &str, targets: &AlertTargets) -> Value {
    let last = row.deliveries.iter().find(|delivery| delivery.target == target && delivery.serial == 0);
    let why = targets.undeliverable_reason(target).or_else(|| last.and_then(|last| non_empty(&last.failed)));
    without_nulls(json!({ "target": target, "failed": why }))
}

fn state(open: bool) -> &'static str {
    if open { "open" } else { "cleared" }
}

fn delivery_json(delivery: &AlertDelivery) -> Value {
    without_nulls(json!({
        "target": delivery.target,
        "state": state(delivery.raised),
        "at": Millis(delivery.at_ms).rfc3339(),
        "failed": non_empty(&delivery.failed),
    }))
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;

    use super::*;

    #[test]
    fn what_was_cleared_is_shown_for_a_week() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let now = Millis(100 * DAY_MS);
        let cleared = |days| AlertRow { cleared_at_ms: now.0 - days * DAY_MS, ..AlertRow::default() };
        assert!(is_shown(&cleared(6), now) && !is_shown(&cleared(8), now));
        assert!(is_shown(&AlertRow { open: true, ..AlertRow::default() }, now), "however long it is open");
    }

    #[test]
    fn an_alert_says_what_it_is_and_who_was_told() {
        let told = AlertDelivery {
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
            deliveries: vec![told, owed],
            ..AlertRow::default()
        };
        let rule = "[[alert]]\nname = \"low toner\"\nwhen = 'supply.percent < 15'\nnotify = [\"mailto:it@example.org\"]";
        let relay = "\n[mail]\nrelay = \"smtps://mail.example.org\"\nfrom = \"quire@example.org\"";
        let targets = |text: &str| AlertTargets::from_settings(&Settings::parse(text).unwrap());
        let nowhere = super::alert_json(&row, &targets(rule));
        assert_eq!(nowhere["owed"][0]["failed"], "the settings have no [mail]");
        let targets = targets(&[rule, relay].concat());
        let one = |row: &AlertRow| alert_json(row, &targets);
        let shown = one(&row);
        assert_eq!(shown["owed"], json!([{"target": "mailto:it@example.org", "failed": "refused"}]));
        assert_eq!((&shown["state"], &shown["name"]), (&json!("open"), &json!("low toner")));
        assert_eq!(shown["notified"].as_array().unwrap().len(), 1);
        assert!(
            ["device", "cleared_at", "why", "hidden"].iter().all(|key| shown.get(key).is_none()),
            "{shown}"
        );
        let cleared =
            one(&AlertRow { open: false, cleared_at_ms: 1, why: "full again".into(), hidden: true, ..row });
        assert_eq!((&cleared["why"], &cleared["hidden"]), (&json!("full again"), &json!(true)));
        let nobody =
            super::alert_json(&AlertRow { open: true, ..AlertRow::default() }, &AlertTargets::default());
        assert!(nobody.get("owed").is_none() && nobody.get("notified").is_none(), "{nobody}");
    }
}
