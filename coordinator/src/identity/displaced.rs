//! Search for displaced devices: another device answers at their address, and they have not been seen since.
//!
//! After a power cut, DHCP servers reassign addresses, and most devices get one that another device had. So
//! the device that now holds a displaced device's address shows where to look: at its own former address. If
//! a third device holds that one, the chain continues, until it ends at an address with no known device. The
//! device that answers there is either the displaced one, or leads to the next such address. If addresses
//! were reassigned several times, the chain has several ends, and all are candidates.

use std::collections::BTreeSet;

use quire_proto::store::DeviceRow;

use crate::identity::addresses::device_at;
use crate::store::rows::address_key;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// The most addresses that one search follows from device to device: as many as a unit has.
const MAX_VISITED_ADDRESSES: usize = 256;

/// The most addresses at which one device is looked for.
const MAX_CANDIDATES: usize = 16;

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
