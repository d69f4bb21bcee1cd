//! Search for displaced devices: another device answers at their address, and they have not been seen since.
//!
//! After a power cut, DHCP servers reassign addresses, and most devices get one that another device had. So
//! the device that now holds a displaced device's address shows where to look: at its own former address. If
//! a third device holds that one, the chain continues, until it ends at an address with no known device. The
//! device that answers there is either the displaced one, or leads to the next such address. If addresses
//! were reassigned several times, the chain has several ends, and all are candidates.

use std::collections::BTreeSet;

use quire_proto::id::Millis;
use quire_proto::store::{DeviceRow, UnitRow};

use crate::identity::addresses::device_at;
use crate::store::rows::{DAY_MS, address_key};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// The most addresses that one search follows from device to device: as many as a unit has.
const MAX_VISITED_ADDRESSES: usize = 256;

/// The most addresses at which one device is looked for.
const MAX_CANDIDATES: usize = 16;

/// Displaced devices that must have been searched for without success before their unit is swept early.
const MIN_MISSING_FOR_SWEEP: usize = 3;

/// For a displaced device, one copy of its row per candidate address, the likeliest first; none if there is
/// no clue. A device that has an address is returned unchanged.
pub fn candidates(
    tables: &(impl TableRead + ?Sized),
    device: DeviceRow,
) -> Result<Vec<DeviceRow>, TableError> {
    if !device.address.is_empty() {
        return Ok(vec![device]);
    }

    // Its old distance does not apply to another address.
    let at_address = |address| DeviceRow { address, hops: None, ..device.clone() };
    Ok(vacant_addresses(tables, &device)?.into_iter().map(at_address).collect())
}

/// The vacant addresses among the device's former ones, the former ones of their current holders, and so on.
fn vacant_addresses(tables: &(impl TableRead + ?Sized), lost: &DeviceRow) -> Result<Vec<String>, TableError> {
    let mut visited = BTreeSet::new();
    let mut found = Vec::new();

    // Depth first, and of each device the most recent address first.
    let mut stack: Vec<String> = lost.addresses.iter().rev().cloned().collect();
    while let Some(address) = stack.pop() {
        if visited.len() >= MAX_VISITED_ADDRESSES || found.len() >= MAX_CANDIDATES {
            break;
        }
        if !visited.insert(address.clone()) {
            continue;
        }

        let Some(id) = device_at(tables, &address_key(&lost.zone, &address))? else {
            found.push(address);
            continue;
        };
        let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
        stack.extend(row.into_iter().flat_map(|row| row.addresses.into_iter().rev()));
    }

    Ok(found)
}

/// Whether a unit is swept before its next slot, because several displaced devices were not found at their candidate
/// addresses, and so must have addresses that no known device had. `read_at` has the time of each one's last reading.
///
/// A device counts until the next sweep begins. There is at most one such sweep a day, because some devices lose their
/// addresses again and again, such as those behind a print server.
pub fn is_sweep_due(unit: &UnitRow, read_at: &[Millis], now: Millis) -> bool {
    let swept_ms = unit.sweep.as_ref().map_or(0, |sweep| sweep.started_at_ms);
    let lost_since_sweep = read_at.iter().filter(|at| at.0 > swept_ms).count();
    lost_since_sweep >= MIN_MISSING_FOR_SWEEP && now.0 >= swept_ms.saturating_add(DAY_MS)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;

    use super::*;

    #[test]
    fn three_devices_displaced_from_their_ips_cause_at_most_one_early_sweep_a_day() {
        let swept = |day: u64| {
            let sweep = SweepMark { started_at_ms: day * DAY_MS, finished: true, ..SweepMark::default() };
            UnitRow { sweep: Some(sweep), ..UnitRow::default() }
        };
        let read_at = [2, 3, 4].map(|hour| Millis(3 * DAY_MS + hour));
        let now = Millis(3 * DAY_MS + 9);

        assert!(is_sweep_due(&swept(1), &read_at, now));
        assert!(!is_sweep_due(&swept(1), &read_at[1..], now), "too few");
        assert!(!is_sweep_due(&swept(3), &read_at, now), "there was one today");
        assert!(!is_sweep_due(&swept(4), &read_at, Millis(9 * DAY_MS)), "it did not find them either");
    }
}
