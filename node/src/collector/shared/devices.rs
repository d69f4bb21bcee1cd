//! Lookups of known devices, and whether their addresses may be contacted.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::reading::Facts;
use quire_proto::shared::Shared;
use quire_proto::store::DeviceRow;
use quire_proto::{address, convert};

use crate::collector::host::HostTables;

/// False for an address that the operator excluded, even if its device is known, and for the empty address of a
/// displaced device.
pub(crate) fn may_contact(address: &str, exclude: &[IpNet]) -> bool {
    address::socket(address).is_some_and(|peer| !is_excluded(peer.ip(), exclude))
}

pub(crate) fn is_excluded(ip: IpAddr, exclude: &[IpNet]) -> bool {
    exclude.iter().any(|prefix| prefix.contains(&ip))
}

/// The facts of a device's last reading.
pub(crate) fn last_facts(device: &DeviceRow) -> Shared<Facts> {
    convert::facts_of(&device.reading).unwrap_or_default().into()
}

/// The units that may have devices. Nearly all units of a large network are empty.
pub(crate) fn units_with_devices<'u>(
    tables: &HostTables,
    units: impl Iterator<Item = &'u UnitId> + Clone,
) -> Result<Vec<UnitId>, TableError> {
    let populated = rows::prefixes_with_devices(tables, units.clone().filter_map(UnitId::prefix))?;
    Ok(units
        .filter(|unit| unit.prefix().is_some_and(|prefix| populated.contains(&prefix)))
        .cloned()
        .collect())
}

/// The devices that may be in a unit of `unit_zone`, for a node in `node_zone`. Those of the unit's zone come last. A
/// segment may have gained or lost its zone since its devices were read.
pub(crate) fn candidate_devices(
    tables: &impl TableRead,
    node_zone: &str,
    unit_zone: &str,
    prefix: IpNet,
) -> Result<Vec<DeviceRow>, TableError> {
    let other_zones = BTreeSet::from([ANY_ZONE, node_zone]).into_iter().filter(|zone| *zone != unit_zone);

    let mut found = Vec::new();
    for zone in other_zones.chain([unit_zone]) {
        rows::devices_in(tables, zone, prefix, |row| {
            found.push(row);
            true
        })?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_may_not_contact_excluded_or_empty_addresses() {
        let exclude = ["10.1.0.5/32".parse().unwrap(), "10.1.9.0/24".parse().unwrap()];

        assert!(may_contact("10.1.0.6:161", &exclude));
        for address in ["10.1.0.5:161", "10.1.9.77:1161", ""] {
            assert!(!may_contact(address, &exclude), "{address}");
        }
    }
}
