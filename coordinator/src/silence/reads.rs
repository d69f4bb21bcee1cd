//! Extra reads after the first sign of a fault. With rare reads, its printers would otherwise be missed one by one.

use std::collections::BTreeSet;

use quire_proto::id::Millis;

use super::habit::HOUR_MS;
use super::site::{SilentPrinter, SiteSilence};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};
use crate::version::VERSION_18;

/// The reads of one review. The next one continues.
const MAX_READS: usize = 2_000;

/// The answering printers that have not been read since a new fault was found: those of its range, or of the whole site if
/// several printers show one. None gets more than about a read an hour.
pub(super) fn due(
    tables: &(impl TableRead + ?Sized),
    site: &SiteSilence<'_>,
) -> Result<Vec<String>, TableError> {
    if site.settings.metering.every_ms <= HOUR_MS || site.meta.cluster_version < VERSION_18 {
        return Ok(Vec::new());
    }

    let is_suspect =
        |printer: &&SilentPrinter| printer.shows_fault && printer.silence.loss == 0 && !printer.is_old;
    let suspects = Vec::from_iter(site.printers.iter().filter(is_suspect));
    let found_at = |printer: &SilentPrinter| printer.silence.since_ms.max(printer.silence.cause_since_ms);
    let new = suspects.iter().filter(|printer| !Millis(found_at(printer)).has_lasted(HOUR_MS, site.now));
    let Some(found_at_ms) = new.clone().map(|printer| found_at(printer)).min() else { return Ok(Vec::new()) };

    let units = if site.is_several(&suspects) {
        rows::units(tables)?
    } else {
        let ranges = BTreeSet::from_iter(new.map(|printer| printer.range));
        ranges.into_iter().map(|range| site.ranges[range].row.clone()).collect()
    };

    let mut due = Vec::new();
    for row in units.iter().filter(|row| rows::active_devices_in(row) > 0) {
        let rules = site.settings.discovery.rules.of_unit(tables, row)?;
        let is_read_time = rules.read_hours(&site.settings.metering.hours).contains(site.now);
        let Some(prefix) = row.prefix.parse().ok().filter(|_| is_read_time && due.len() < MAX_READS) else {
            continue;
        };

        rows::devices_in(tables, &row.zone, prefix, |device| {
            let is_answering = device.misses == 0 && device.expired_at_ms == 0 && !device.unasked;
            if is_answering && device.due_at_ms == 0 && device.last_seen_ms < found_at_ms {
                due.push(device.id);
            }
            true
        })?;
    }
    Ok(due)
}
