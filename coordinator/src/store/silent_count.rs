//! The numbers of devices that do not answer, for each unit and for the site.
//!
//! They follow the rows of the devices, so doubts, alerts and the status need not read those.

use std::collections::BTreeMap;

use bytes::Bytes;
use quire_proto::store::{DeviceRow, SilentCounts, UnitRow};

use crate::store::projection::DeviceAddressView;
use crate::store::rows::{self, OFFLINE_AFTER_MISSES};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::{VERSION_16, VERSION_17};

/// The key of the site's counts in the meta table.
const SITE_KEY: &[u8] = b"silent";

/// This many silent printers of a range probably share a cause.
pub(crate) const SEVERAL: u32 = 3;

/// How many of the site's printers answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnsweringPrinters {
    pub answering: u64,
    /// Those that should: all but the replaced, excluded, retired and expired ones.
    pub expected: u64,
    pub replaced: u64,
}

impl AnsweringPrinters {
    pub fn read(tables: &(impl TableRead + ?Sized)) -> Result<AnsweringPrinters, TableError> {
        let meta = rows::meta(tables)?;

        let counts: SilentCounts = tables.row(Table::Meta, SITE_KEY)?.unwrap_or_default();
        let replaced = u64::from(counts.replaced);
        let expected = rows::active_device_count(&meta).saturating_sub(replaced + u64::from(counts.unread));
        Ok(AnsweringPrinters {
            answering: expected.saturating_sub(counts.offline.into()),
            expected,
            replaced,
        })
    }
}

pub fn of_unit(row: &UnitRow) -> SilentCounts {
    row.silent.unwrap_or_default()
}

/// The printers of a unit that should answer.
pub fn expected_in(row: &UnitRow) -> u32 {
    rows::active_devices_in(row).saturating_sub(of_unit(row).unread)
}

/// Whether so many printers of a unit are more than chance explains. Two are, if it has no others.
pub fn is_several(row: &UnitRow, printers: u32) -> bool {
    printers >= SEVERAL || (printers > 1 && printers >= expected_in(row))
}

/// Whether a unit has printers, and all are offline.
pub fn is_all_offline(row: &UnitRow) -> bool {
    let offline = of_unit(row).offline;
    offline > 0 && offline >= expected_in(row)
}

/// Whether a unit has several printers, and all are offline. One alone is too often just switched off.
pub fn are_several_and_all_offline(row: &UnitRow) -> bool {
    is_all_offline(row) && is_several(row, of_unit(row).offline)
}

/// What one device adds to the counts.
fn share_of(device: &DeviceAddressView) -> SilentCounts {
    let none = SilentCounts::default();
    if device.expired_at_ms > 0 {
        none
    } else if device.replaced_at_ms > 0 {
        SilentCounts { replaced: 1, ..none }
    } else if device.address.is_empty() {
        SilentCounts { offline: 1, ..none }
    } else if device.unasked {
        SilentCounts { unread: 1, ..none }
    } else {
        let offline = device.misses >= OFFLINE_AFTER_MISSES;
        SilentCounts { missed: (device.misses > 0).into(), offline: offline.into(), ..none }
    }
}

fn changed(counts: SilentCounts, removed: SilentCounts, added: SilentCounts) -> SilentCounts {
    SilentCounts {
        missed: (counts.missed + added.missed).saturating_sub(removed.missed),
        offline: (counts.offline + added.offline).saturating_sub(removed.offline),
        unread: (counts.unread + added.unread).saturating_sub(removed.unread),
        replaced: (counts.replaced + added.replaced).saturating_sub(removed.replaced),
    }
}

fn stored(counts: SilentCounts) -> Option<SilentCounts> {
    Some(counts).filter(|counts| *counts != SilentCounts::default())
}

/// The counts of a unit with one more device, for a unit that is counted anew.
pub(crate) fn with_device(counts: Option<SilentCounts>, device: &DeviceRow) -> Option<SilentCounts> {
    let view = DeviceAddressView {
        address: Bytes::copy_from_slice(device.address.as_bytes()),
        misses: device.misses,
        expired_at_ms: device.expired_at_ms,
        unasked: device.unasked,
        replaced_at_ms: device.replaced_at_ms,
        ..DeviceAddressView::default()
    };
    stored(changed(counts.unwrap_or_default(), SilentCounts::default(), share_of(&view)))
}

/// Follows a change of a device's row.
pub(super) fn adjust(
    tables: &mut Overlay<'_>,
    before: Option<&DeviceAddressView>,
    after: Option<&DeviceAddressView>,
) -> Result<(), TableError> {
    let none = SilentCounts::default();
    let removed = before.map_or(none, share_of);
    let added = after.map_or(none, share_of);
    let old_unit = before.map_or(&[][..], |device| &device.unit[..]);
    let new_unit = after.map_or(&[][..], |device| &device.unit[..]);

    let is_unchanged = removed == added && (old_unit == new_unit || added == none);
    if is_unchanged || rows::meta(tables)?.cluster_version < VERSION_16 {
        return Ok(());
    }

    let site = tables.row(Table::Meta, SITE_KEY)?.unwrap_or_default();
    tables.put(Table::Meta, SITE_KEY, &changed(site, removed, added));

    let last_seen_ms = before.map_or(0, |device| device.last_seen_ms);
    if old_unit == new_unit {
        return adjust_unit(tables, old_unit, removed, added, last_seen_ms);
    }
    adjust_unit(tables, old_unit, removed, none, last_seen_ms)?;
    adjust_unit(tables, new_unit, none, added, last_seen_ms)
}

/// `last_seen_ms` is that of the device before its change.
fn adjust_unit(
    tables: &mut Overlay<'_>,
    unit: &[u8],
    removed: SilentCounts,
    added: SilentCounts,
    last_seen_ms: u64,
) -> Result<(), TableError> {
    if removed == added {
        return Ok(());
    }
    let Some(mut row) = tables.row::<UnitRow>(Table::Units, unit)? else { return Ok(()) };

    let was_all_offline = is_all_offline(&row);
    row.silent = stored(changed(of_unit(&row), removed, added));

    if let Some(found) = row.diagnosis.as_mut().filter(|found| last_seen_ms < found.answered_after_ms) {
        found.older = found.older.saturating_sub(removed.missed.saturating_sub(added.missed));
    }

    // From version 17 on, a range with few silent printers has a diagnosis too, if they belong to a loss.
    let may_be_over = removed.missed > added.missed || rows::meta(tables)?.cluster_version < VERSION_17;
    let missed = of_unit(&row).missed;
    let is_over = may_be_over
        && row.diagnosis.as_ref().is_some_and(|found| !is_several(&row, missed.saturating_sub(found.older)));
    if is_over {
        row.diagnosis = None;
    }

    // A sweep during the outage saw a path that was closed, and has missed the printers that are new.
    let has_recovered = is_over || (was_all_offline && !is_all_offline(&row));
    if has_recovered && !(row.router_reports.is_empty() && row.unconfirmed.is_empty()) {
        row.router_reports.clear();
        rows::request_sweep(&mut row, rows::meta(tables)?.claim_renewed_at_ms);
    }

    tables.put(Table::Units, unit, &row);
    Ok(())
}

/// Counts the silent devices of the site and of each unit from the devices' rows.
pub(crate) fn recount(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let none = SilentCounts::default();
    let mut site = none;
    let mut by_unit: BTreeMap<Bytes, SilentCounts> = BTreeMap::new();
    tables.each(Table::Devices, &[], |_, device: DeviceAddressView| {
        let share = share_of(&device);
        site = changed(site, none, share);

        let counts = by_unit.entry(Bytes::copy_from_slice(&device.unit)).or_default();
        *counts = changed(*counts, none, share);
        true
    })?;

    tables.put(Table::Meta, SITE_KEY, &site);
    for (unit, counts) in by_unit {
        let silent = stored(counts);
        if let Some(row) = tables.row::<UnitRow>(Table::Units, &unit)?.filter(|row| row.silent != silent) {
            tables.put(Table::Units, &unit, &UnitRow { silent, ..row });
        }
    }
    Ok(())
}
