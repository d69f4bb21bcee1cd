//! Handlers of the commands that change the alerts table.
//!
//! The table is full at [`MAX_ALERTS`] rows. Cleared alerts are dropped after [`CLEARED_RETENTION_MS`], or
//! earlier when the table is nearly full, starting with those whose clearing was delivered. When the table is
//! full, a new alert of a device or unit is only counted, and the outcome tells the proposer so.

use quire_proto::id::fnv1a;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Alert, AlertChange, AlertDelivery, AlertRow, AlertsTold, DeviceRow, EventRow, Meta,
};

use super::snooze::{self, SnoozeMatcher};
use super::subject::is_about_cluster;
use super::{EPISODE_GAP_MS, pending, row};
use crate::store::alert_keys::{CLEARED, NETWORKS, key};
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::refuse;
use crate::store::retention::trusted_time_ms;
use crate::store::rows::{self};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _, key_after};
use crate::upstream::alert_updates::{is_in_hidden_segment, queue_upstream};
use crate::version::{VERSION_13, VERSION_17};

/// Row limit of the table. At about 500 bytes a row, that is 10 MB.
pub(crate) const MAX_ALERTS: u64 = 20_000;
/// Cleared alerts are shown for a week, and then dropped when another alert is raised or cleared.
pub const CLEARED_RETENTION_MS: u64 = 7 * rows::DAY_MS;
/// The number of cleared alerts that each command examines for pruning.
const PRUNE_BATCH: usize = 64;
/// Limit on the targets of one alert. No rule names that many.
const MAX_TARGETS: usize = 16;

/// Raises, updates and clears the alerts that the leader proposed, and starts and stops stored `for` timers.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    alert: &Alert,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    if alert.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", alert.claim)));
    }
    if alert.settings_index != meta.settings_index {
        return Ok(refuse("other settings are in force"));
    }

    let mut ids = IdAllocator::new(index, at_ms);
    prune(tables, &mut meta, at_ms)?;

    let mut snoozes = SnoozeMatcher::new(&snooze::list(tables)?, index, at_ms);
    let mut may_end_acknowledgement = false;
    let mut dropped = 0u64;
    for change in &alert.changes {
        if change.waits > 0 {
            pending::record(tables, &mut meta, change)?;
            continue;
        }

        if let Some(mut row) = updated_row(tables, &meta, &ids, change)? {
            may_end_acknowledgement |= snoozes.update(tables, &mut row)? || change.notifies_again;
            queue_upstream(tables, &mut meta, &mut row)?;
            tables.put(Table::Alerts, &key(true, &row.subject, &row.rule), &row);
            continue;
        }

        let Some(mut row) = next_row(tables, &meta, &ids, change)? else { continue };
        if row.open && row.raises == 1 && !has_room_for(&meta, &row.subject) {
            dropped += 1;
            continue;
        }

        may_end_acknowledgement |= snoozes.update(tables, &mut row)? && !row.open;
        remove(tables, &mut meta, change)?;
        queue_upstream(tables, &mut meta, &mut row)?;
        put_device_event(tables, &mut ids, &row);
        put(tables, &mut meta, &row);
    }

    if may_end_acknowledgement {
        snooze::remove_unused_acknowledgements(tables)?;
    }
    if dropped > 0 && meta.cluster_version >= VERSION_13 {
        meta.alerts_dropped += dropped;
        meta.alert_dropped_at_ms = at_ms;
    }
    events::count_and_prune(tables, &mut meta, &ids)?;
    rows::put_meta(tables, &meta);

    Ok(match dropped {
        0 => Answer::Done(true),
        n => Answer::Changes(format!("no room for {n} more alerts than {MAX_ALERTS}")),
    })
}

/// Printers' alerts must not hide the faults that stop their readings. The members and rules bound the cluster's own
/// alerts.
fn has_room_for(meta: &Meta, subject: &str) -> bool {
    if meta.alerts < MAX_ALERTS {
        return true;
    }

    let is_exempt =
        is_about_cluster(subject) || (subject.starts_with(NETWORKS) && meta.alerts < 2 * MAX_ALERTS);
    is_exempt && meta.cluster_version >= VERSION_13
}

/// The row after a change that raises an open alert; `None` for other changes, and if nothing is new.
fn updated_row(
    tables: &Overlay<'_>,
    meta: &Meta,
    ids: &IdAllocator,
    change: &AlertChange,
) -> Result<Option<AlertRow>, TableError> {
    if !change.raised || meta.cluster_version < VERSION_17 {
        return Ok(None);
    }
    let open: Option<AlertRow> = tables.row(Table::Alerts, &key(true, &change.subject, &change.rule))?;
    let Some(mut row) = open else { return Ok(None) };

    let has_new_text = !change.what.is_empty() && (change.what != row.what || change.title != row.title);
    let has_new_severity = change.severity != row.severity;
    if !(has_new_text || has_new_severity || change.notifies_again) || is_stale(tables, change)? {
        return Ok(None);
    }

    row.severity = change.severity;
    if has_new_text {
        row.what.clone_from(&change.what);
        row.title.clone_from(&change.title);
    }
    if change.notifies_again {
        // A repeat is no flapping, and must not continue a series of changes that has ended.
        if ids.at_ms.saturating_sub(row.changed_at_ms) >= EPISODE_GAP_MS {
            row.changes = 1;
        }
        row.serial = ids.index;
        row.changed_at_ms = ids.at_ms;
        row.repeats = row.repeats.saturating_add(1);
        row.is_reminder = false;
        row.snooze.take_if(|snooze| snooze.acknowledges);
        add_targets(&mut row, &change.targets);
    }
    row.hidden = is_in_hidden_segment(tables, meta, &row)?;
    Ok(Some(row))
}

/// The row after it is raised or cleared; `None` if the change has no effect, or its device's row is outdated.
fn next_row(
    tables: &Overlay<'_>,
    meta: &Meta,
    ids: &IdAllocator,
    change: &AlertChange,
) -> Result<Option<AlertRow>, TableError> {
    let before = row(tables, &change.subject, &change.rule)?;
    let was_open = before.as_ref().is_some_and(|row| row.open);
    if was_open == change.raised || is_stale(tables, change)? {
        return Ok(None);
    }

    let now_ms = ids.at_ms;
    let is_same_episode =
        |row: &AlertRow| row.open || now_ms.saturating_sub(row.cleared_at_ms) < EPISODE_GAP_MS;
    let mut row = match before.filter(is_same_episode) {
        Some(before) => {
            let is_flapping = now_ms.saturating_sub(before.changed_at_ms) < EPISODE_GAP_MS;
            let changes = if is_flapping { before.changes.saturating_add(1) } else { 1 };
            AlertRow { changes, upstream: before.upstream || change.upstream, ..before }
        }
        None => AlertRow {
            id: new_alert_id(meta, ids.index, change),
            rule: change.rule.clone(),
            subject: change.subject.clone(),
            device: change.device.clone(),
            raised_at_ms: now_ms,
            upstream: change.upstream,
            changes: 1,
            ..AlertRow::default()
        },
    };

    row.open = change.raised;
    row.serial = ids.index;
    row.changed_at_ms = now_ms;
    row.is_reminder = false;
    if change.raised {
        row.severity = change.severity;
        row.raises = row.raises.saturating_add(1);
        row.repeats = 0;
        row.cleared_at_ms = 0;
        row.why = String::new();
        row.what.clone_from(&change.what);
        add_targets(&mut row, &change.targets);
    } else {
        row.cleared_at_ms = now_ms;
        row.why = change.what.clone();
    }
    if meta.cluster_version >= VERSION_17 {
        set_title_and_final_text(&mut row, change);
    }

    // A unit's alert keeps its `hidden` flag when it clears, so a Web Admin that saw it raised also sees it cleared.
    // A device's alert need not: the Web Admin has no open alerts for a device that has been hidden since.
    if change.raised || !row.device.is_empty() {
        row.hidden = is_in_hidden_segment(tables, meta, &row)?;
    }
    Ok(Some(row))
}

/// A clearing change keeps the texts that it leaves empty.
fn set_title_and_final_text(row: &mut AlertRow, change: &AlertChange) {
    if change.raised || !change.title.is_empty() {
        row.title.clone_from(&change.title);
    }
    if !change.raised && !change.final_what.is_empty() {
        row.what.clone_from(&change.final_what);
    }
}

/// Whether the change is about a device whose row has changed, expired or gone since the leader evaluated it.
fn is_stale(tables: &Overlay<'_>, change: &AlertChange) -> Result<bool, TableError> {
    if change.device.is_empty() {
        return Ok(false);
    }

    let device: Option<DeviceRow> = tables.row(Table::Devices, change.device.as_bytes())?;
    let is_unchanged = device.is_some_and(|row| {
        row.expired_at_ms == 0 && row.metered_at_ms == change.metered_at_ms && row.misses == change.misses
    });
    Ok(!is_unchanged)
}

/// An id that is never reused. It consists of the cluster, the log index of the entry that raised the alert, and a
/// hash of subject and rule, which tells the alerts of one entry apart.
fn new_alert_id(meta: &Meta, index: u64, change: &AlertChange) -> String {
    let cluster: String = meta.cluster_id.iter().take(4).map(|byte| format!("{byte:02x}")).collect();

    // Without a salt, the network prefix in a subject could be recovered from the hash by brute force.
    let has_prefix = ["unit/", NETWORKS].iter().any(|start| change.subject.starts_with(start));
    let salt: &[u8] = if has_prefix { &meta.pseudonym_key } else { &[] };
    let hash = fnv1a([salt, change.subject.as_bytes(), &[0], change.rule.as_bytes()].concat());

    format!("{cluster}-{index}-{hash:016x}")
}

/// Adds new targets as not yet notified. The deliveries of other targets stay while there is space for them.
fn add_targets(row: &mut AlertRow, targets: &[String]) {
    let targets = &targets[..targets.len().min(MAX_TARGETS)];
    let has_target =
        |row: &AlertRow, target: &String| row.deliveries.iter().any(|known| known.target == *target);

    let new_count = targets.iter().filter(|target| !has_target(row, target)).count();
    if row.deliveries.len() + new_count > MAX_TARGETS {
        row.deliveries.retain(|delivery| targets.contains(&delivery.target));
    }

    for target in targets {
        if !has_target(row, target) {
            row.deliveries.push(AlertDelivery { target: target.clone(), ..AlertDelivery::default() });
        }
    }
}

fn put_device_event(tables: &mut Overlay<'_>, ids: &mut IdAllocator, row: &AlertRow) {
    if row.device.is_empty() {
        return;
    }

    let (kind, what) = match row.open {
        true => ("alert-raised", &row.what),
        false => ("alert-cleared", &row.why),
    };
    let event = EventRow {
        at_ms: ids.at_ms,
        device: row.device.clone(),
        kind: kind.to_owned(),
        field: row.rule.clone(),
        what: what.clone(),
        ..EventRow::default()
    };
    ids.put_event(tables, &event);
}

fn put(tables: &mut Overlay<'_>, meta: &mut Meta, row: &AlertRow) {
    tables.put(Table::Alerts, &key(row.open, &row.subject, &row.rule), row);
    meta.alerts += 1;
    meta.alerts_open += u64::from(row.open);
}

/// Removes the alert's row, whether it is pending, open or cleared.
fn remove(tables: &mut Overlay<'_>, meta: &mut Meta, change: &AlertChange) -> Result<(), TableError> {
    pending::remove(tables, meta, change)?;

    for open in [true, false] {
        let key = key(open, &change.subject, &change.rule);
        if tables.get(Table::Alerts, &key)?.is_some() {
            tables.delete(Table::Alerts, &key);
            meta.alerts = meta.alerts.saturating_sub(1);
            meta.alerts_open = meta.alerts_open.saturating_sub(u64::from(open));
        }
    }
    Ok(())
}

/// Examines the next page of cleared and pending alerts, and drops the old ones.
///
/// When the table is nearly full, a cleared alert is dropped as soon as its episode is over. One whose clearing has not
/// reached every target stays until the table is almost out of room, because that target may only be down for a while.
fn prune(tables: &mut Overlay<'_>, meta: &mut Meta, at_ms: u64) -> Result<(), TableError> {
    let is_nearly_full = meta.alerts > MAX_ALERTS / 10 * 9;
    let is_full = meta.alerts > MAX_ALERTS / 20 * 19;
    let at_ms = if is_nearly_full { at_ms } else { trusted_time_ms(meta, at_ms) };

    let from = if meta.alerts_cursor.is_empty() { CLEARED.to_vec() } else { meta.alerts_cursor.to_vec() };
    let page = tables.range(Table::Alerts, &from, PRUNE_BATCH)?;
    meta.alerts_cursor = match page.last() {
        Some((key, _)) if page.len() == PRUNE_BATCH => key_after(key).into(),
        _ => Default::default(),
    };

    for (key, stored) in page {
        let row = <AlertRow as prost::Message>::decode(stored)
            .map_err(|reason| TableError::Damaged { table: Table::Alerts, reason })?;
        let is_delivered = row.deliveries.iter().all(|last| last.serial >= row.serial);
        let drops_early = is_full || (is_nearly_full && is_delivered);
        let keep_ms = if drops_early { EPISODE_GAP_MS } else { CLEARED_RETENTION_MS };

        if row.waits > 0 {
            pending::prune(tables, meta, &key, &row);
        } else if !row.open && at_ms.saturating_sub(row.cleared_at_ms) > keep_ms {
            tables.delete(Table::Alerts, &key);
            meta.alerts = meta.alerts.saturating_sub(1);
        }
    }
    Ok(())
}

/// Records the notifications that the leader has delivered or given up on.
pub(crate) fn record_deliveries(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    report: &AlertsTold,
) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if report.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", report.claim)));
    }

    for entry in &report.told {
        let Some(mut alert) = row(tables, &entry.subject, &entry.rule)? else { continue };
        let Some(delivery) = &entry.delivery else { continue };
        let known = alert.deliveries.iter().find(|known| known.target == delivery.target);
        if known.is_some_and(|known| known.serial > delivery.serial) {
            continue;
        }

        // Until a target has accepted a notification, its delivery keeps the time of the first attempt.
        let delivery_at_ms = match known {
            Some(known) if delivery.serial == 0 && known.at_ms > 0 => known.at_ms,
            _ => at_ms,
        };
        push_delivery(&mut alert.deliveries, AlertDelivery { at_ms: delivery_at_ms, ..delivery.clone() });
        tables.put(Table::Alerts, &key(alert.open, &alert.subject, &alert.rule), &alert);
    }
    Ok(Answer::Done(true))
}

/// Keeps deliveries in log order, whatever the wall clocks say, and evicts the oldest. Changing settings must
/// not grow a row without bound, and the target just notified must not be evicted for the next one.
fn push_delivery(deliveries: &mut Vec<AlertDelivery>, latest: AlertDelivery) {
    deliveries.retain(|known| known.target != latest.target);
    if deliveries.len() >= MAX_TARGETS {
        deliveries.drain(..=deliveries.len() - MAX_TARGETS);
    }
    deliveries.push(latest);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn pruning_drops_delivered_alerts_before_undelivered_ones() {
        let cleared = |subject: &str, serial| AlertRow {
            subject: subject.to_owned(),
            serial: 7,
            cleared_at_ms: 1,
            deliveries: vec![AlertDelivery { serial, ..AlertDelivery::default() }],
            ..AlertRow::default()
        };
        let mut tables = MemoryTables::default();
        let mut meta = Meta::default();
        tables.change(|tables| {
            put(tables, &mut meta, &cleared("owed", 5));
            put(tables, &mut meta, &cleared("told", 7));
        });

        for (percent, left) in [(90, vec!["owed", "told"]), (91, vec!["owed"]), (96, vec![])] {
            meta.alerts = MAX_ALERTS * percent / 100;
            tables.change(|tables| prune(tables, &mut meta, 2 * EPISODE_GAP_MS)).unwrap();
            let rows: Vec<AlertRow> = tables.all(Table::Alerts, &[]).unwrap();
            assert_eq!(rows.iter().map(|row| row.subject.as_str()).collect::<Vec<_>>(), left, "{percent} %");
        }
    }
}
