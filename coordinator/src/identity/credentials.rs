//! The credential that a device's row remembers from its last read.

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::store::DeviceRow;

use super::addresses;
use super::observation::ParsedObservation;
use crate::store::tables::{Overlay, Table, TableError};
use crate::store::{address_index, rows};

/// Clears a credential that the responder at an address accepted before and now refuses. No read of any of
/// its printers offers that credential again until a sweep has.
pub(crate) fn clear_refused(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    parsed: &ParsedObservation,
) -> Result<(), TableError> {
    let observation = &parsed.observation;
    let Some(unit) = &parsed.unit else { return Ok(()) };
    let Some(responder) = address::socket(&observation.address) else { return Ok(()) };
    if observation.credential == 0 {
        return Ok(());
    }

    // This log entry may have added some of the responder's printers, which the index lacks so far.
    address_index::update(tables)?;
    let mut cleared = Vec::new();
    rows::devices_in(tables, unit.zone(), IpNet::from(responder.ip()), |device| {
        let is_at_responder = address::socket(&device.address) == Some(responder);
        let was_read_before =
            addresses::clamp_to_leader_time(device.metered_at_ms, led_at_ms) <= observation.at_ms;
        if is_at_responder && was_read_before && device.credential == observation.credential {
            cleared.push(DeviceRow { credential: 0, ..device });
        }
        true
    })?;

    for device in &cleared {
        tables.put(Table::Devices, device.id.as_bytes(), device);
    }
    Ok(())
}
