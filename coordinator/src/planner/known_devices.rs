//! The known devices at which a node may measure its paths.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId};
use quire_proto::store::{DeviceRow, UnitRow};

use crate::network::printer_reach::result_of;
use crate::settings::DiscoverySettings;
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// A device's address, unless the device has expired or its address is no longer searched.
pub(super) fn probe_address(device: &DeviceRow, discovery: &DiscoverySettings) -> Option<SocketAddr> {
    // Of several printers behind one responder, only the first has a plain address. That one is enough.
    let peer: SocketAddr = device.address.parse().ok()?;
    // A printer that is attached to a node is listed at the node's address, on a port where nothing answers.
    let is_searched =
        peer.port() == discovery.port && !discovery.exclude.iter().any(|prefix| prefix.contains(&peer.ip()));

    (is_searched && device.expired_at_ms == 0 && !device.unasked).then_some(peer)
}

/// Visits the devices of a segment that a node in this zone may probe. `visit` returns false to stop.
pub fn known_devices(
    tables: &impl TableRead,
    zone: &str,
    segment: IpNet,
    discovery: &DiscoverySettings,
    mut visit: impl FnMut(SocketAddr, DeviceRow) -> bool,
) -> Result<(), TableError> {
    // The same prefix in another zone is another network.
    for zone in [zone, ANY_ZONE] {
        rows::devices_in(tables, zone, segment, |row| {
            probe_address(&row, discovery).is_none_or(|peer| visit(peer, row))
        })?;
    }
    Ok(())
}

/// The segments in which a node has probed printers, and none answers it. Reads all units.
pub fn silent_segments(tables: &impl TableRead, node: NodeId) -> Result<BTreeSet<String>, TableError> {
    let mut answered: BTreeMap<String, bool> = BTreeMap::new();
    tables.each(Table::Units, &[], |_, unit: UnitRow| {
        let results = unit.printers.iter().filter_map(|group| result_of(&group.nodes, node.0));
        if let Some(answers) = results.map(|result| result.answers).max() {
            *answered.entry(unit.segment).or_default() |= answers;
        }
        true
    })?;

    answered.retain(|_, answers| !*answers);
    Ok(answered.into_keys().collect())
}
