//! Since when conditions hold that must hold for long. That stands in the table of alerts, so that the next leader counts on.
//!
//! By the time for which the cluster served (`expiry`): while nobody leads, nobody looks. Bound: [`MOST`] rows. What is beyond
//! counts anew under each leader.

use quire_proto::id::fnv1a;
use quire_proto::store::{AlertChange, AlertRow, Meta};

use super::PENDING;
use crate::settings::AlertRule;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// What must hold for less counts anew: that costs an hour at most, and what comes and goes is in no entry of the log.
const MIN_STORED_FOR_MS: u64 = 3_600_000;

/// No rule waits for more than a week: what is here for longer has lost its subject.
const MAX_PENDING_AGE_MS: u64 = 8 * rows::DAY_MS;

/// Of some 100 octets each, with the key.
const MAX_PENDING: u64 = 10_000;

/// By what rows name a rule and its condition; `None` for one that need not hold for long.
pub fn long_rule_hash(rule: &AlertRule) -> Option<u64> {
    let named = || fnv1a([rule.name.as_bytes(), &rule.condition.hash().to_be_bytes()].concat());
    (rule.for_ms >= MIN_STORED_FOR_MS).then(named)
}

/// Drops the rows of all other rules than these: nobody sees whether their conditions go on holding, and they may come back.
pub(crate) fn retain_pending(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    rules: &[u64],
) -> Result<(), TableError> {
    let mut others = Vec::new();
    tables.each(Table::Alerts, PENDING, |key, row: AlertRow| {
        if !rules.contains(&row.waits) {
            others.push(key.to_vec());
        }
        true
    })?;
    others.iter().for_each(|key| tables.delete(Table::Alerts, key));
    meta.alerts_waiting = meta.alerts_waiting.saturating_sub(others.len() as u64);
    Ok(())
}

/// Behind open and cleared alerts.
fn key(change: &AlertChange) -> Vec<u8> {
    [PENDING, change.subject.as_bytes(), &[0], change.rule.as_bytes()].concat()
}

/// For how long the condition of a change has held, as far as that is written down.
pub(super) fn held_ms(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    change: &AlertChange,
) -> Result<Option<u64>, TableError> {
    if meta.alerts_waiting == 0 {
        return Ok(None);
    }
    let row: Option<AlertRow> = tables.row(Table::Alerts, &key(change))?;
    // The rule may have had another condition then.
    let row = row.filter(|row| row.waits == change.waits);
    Ok(row.map(|row| meta.served_ms.saturating_sub(row.since_ms)))
}

/// Writes down that a condition holds from now on, or no longer.
pub(super) fn record(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    change: &AlertChange,
) -> Result<(), TableError> {
    remove(tables, meta, change)?;
    if change.raised && meta.alerts_waiting < MAX_PENDING {
        let (waits, since_ms) = (change.waits, meta.served_ms);
        tables.put(Table::Alerts, &key(change), &AlertRow { waits, since_ms, ..AlertRow::default() });
        meta.alerts_waiting += 1;
    }
    Ok(())
}

/// The condition of a change waits no longer.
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

/// Drops a row that nobody asks for any more.
pub(super) fn prune(tables: &mut Overlay<'_>, meta: &mut Meta, key: &[u8], row: &AlertRow) {
    if meta.served_ms.saturating_sub(row.since_ms) > MAX_PENDING_AGE_MS {
        tables.delete(Table::Alerts, key);
        meta.alerts_waiting = meta.alerts_waiting.saturating_sub(1);
    }
}
