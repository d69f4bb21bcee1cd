//! Replicated start times of conditions with a `for` duration.
//!
//! They are stored in the alerts table, so the next leader continues the count. They use the cluster's served
//! time (`metering::expiry`), because no rule is evaluated while there is no leader. At most [`MAX_PENDING`]
//! rows are stored; further timers restart under each leader.

use quire_proto::id::fnv1a;
use quire_proto::store::{AlertChange, AlertRow, Meta};

use super::rules_in_force;
use crate::settings::{AlertRule, Settings};
use crate::store::alert_keys::{PENDING, device_subject_name};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// No rule waits for more than a week, so an older row belongs to a subject that is gone.
const MAX_PENDING_AGE_MS: u64 = 8 * rows::DAY_MS;

/// Row limit. A row has about 100 bytes with its key.
const MAX_PENDING: u64 = 10_000;

/// The hash of a rule's name and condition, which identifies it in rows; `None` if its timers are not stored.
pub(super) fn timer_hash(rule: &AlertRule) -> Option<u64> {
    let hash = || fnv1a([rule.name.as_bytes(), &rule.condition.hash().to_be_bytes()].concat());
    (rule.for_ms > 0).then(hash)
}

/// The hashes of the rules whose stored timers continue under these settings, including the built-in ones.
pub(crate) fn timer_hashes(settings: &Settings) -> Vec<u64> {
    let rules = rules_in_force(settings);
    rules.iter().filter_map(timer_hash).collect()
}

/// Drops the timers of all rules except those with these hashes. The other rules are no longer evaluated, and one that
/// comes back must not resume its timer.
pub(crate) fn retain_pending(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    rule_hashes: &[u64],
) -> Result<(), TableError> {
    drop_timers(tables, meta, PENDING, rule_hashes)
}

/// Drops the timers of a device and its supplies, so that it does not resume them when it returns.
pub(crate) fn stop_device_timers(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    id: &str,
) -> Result<(), TableError> {
    let subject = device_subject_name(id);
    for separator in ["\0", "/"] {
        drop_timers(tables, meta, &[PENDING, subject.as_bytes(), separator.as_bytes()].concat(), &[])?;
    }
    Ok(())
}

/// Drops the timers under a key prefix, except those of the rules with these hashes.
fn drop_timers(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    prefix: &[u8],
    rule_hashes: &[u64],
) -> Result<(), TableError> {
    let mut obsolete_keys = Vec::new();
    tables.each(Table::Alerts, prefix, |key, row: AlertRow| {
        if !rule_hashes.contains(&row.waits) {
            obsolete_keys.push(key.to_vec());
        }
        true
    })?;

    obsolete_keys.iter().for_each(|key| tables.delete(Table::Alerts, key));
    meta.alerts_waiting = meta.alerts_waiting.saturating_sub(obsolete_keys.len() as u64);
    Ok(())
}

/// The key of a timer's row. It sorts after those of open and cleared alerts.
fn key(change: &AlertChange) -> Vec<u8> {
    [PENDING, change.subject.as_bytes(), &[0], change.rule.as_bytes()].concat()
}

/// How long the condition of a change has held; `None` if no timer is stored for it.
pub(super) fn held_ms(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    change: &AlertChange,
) -> Result<Option<u64>, TableError> {
    if meta.alerts_waiting == 0 {
        return Ok(None);
    }

    let row: Option<AlertRow> = tables.row(Table::Alerts, &key(change))?;
    // A timer that was stored under another condition of the rule does not count.
    let row = row.filter(|row| row.waits == change.waits);
    Ok(row.map(|row| meta.served_ms.saturating_sub(row.since_ms)))
}

/// Records that a condition holds from now on, or no longer holds.
pub(super) fn record(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    change: &AlertChange,
) -> Result<(), TableError> {
    remove(tables, meta, change)?;
    if change.raised && meta.alerts_waiting < MAX_PENDING {
        let row = AlertRow { waits: change.waits, since_ms: meta.served_ms, ..AlertRow::default() };
        tables.put(Table::Alerts, &key(change), &row);
        meta.alerts_waiting += 1;
    }
    Ok(())
}

/// Removes the stored timer of a change's rule and subject, if there is one.
pub(super) fn remove(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    change: &AlertChange,
) -> Result<(), TableError> {
    let key = key(change);
    if meta.alerts_waiting > 0 && tables.get(Table::Alerts, &key)?.is_some() {
        tables.delete(Table::Alerts, &key);
        meta.alerts_waiting -= 1;
    }
    Ok(())
}

/// Drops the timer row if it is older than [`MAX_PENDING_AGE_MS`].
pub(super) fn prune(tables: &mut Overlay<'_>, meta: &mut Meta, key: &[u8], row: &AlertRow) {
    if meta.served_ms.saturating_sub(row.since_ms) > MAX_PENDING_AGE_MS {
        tables.delete(Table::Alerts, key);
        meta.alerts_waiting = meta.alerts_waiting.saturating_sub(1);
    }
}
