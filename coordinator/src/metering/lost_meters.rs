//! The meters that a device had, and that its readings now lack because a node does not get their source.
//!
//! The planner looks for a node that gets them (`planner::prober`). If there is none, the alert `meters lost` opens.

use quire_proto::reading::Counters;
use quire_proto::store::{DeviceRow, Meter};

use super::meters;
use crate::network::printer_reach::is_from_web;
use crate::store::rows::DAY_MS;

/// The meters that bills depend on. They stay lost until they return.
const BILLED: [&str; 3] = ["total", "mono", "color"];
/// Another meter counts as gone for good after this time, because new firmware may have dropped it.
const GIVE_UP_AFTER_MS: u64 = 35 * DAY_MS;

/// Updates a device whose meters have just advanced to a reading of `node`. Its other fields must still be those of the
/// previous reading.
pub(crate) fn advance(device: &mut DeviceRow, node: u64, counters: impl FnOnce() -> Counters, at_ms: u64) {
    if device.meters.iter().all(|meter| meter.at_ms == at_ms) && device.lost_meters.is_empty() {
        return;
    }

    let is_new_reader = device.node != node;
    let values = meters::fields(&counters());
    let is_lost = |meter: &&Meter| {
        let is_read = values.iter().any(|(field, value)| *field == meter.field && value.is_some());
        let is_billed = BILLED.contains(&meter.field.as_str());
        if is_read || (!is_billed && at_ms >= meter.at_ms + GIVE_UP_AFTER_MS) {
            return false;
        }

        // An OID that vanishes under the same reader is the device's doing, and no other node would get it.
        let was_in_last_reading = meter.at_ms == device.metered_at_ms;
        let has_vanished = was_in_last_reading && (is_new_reader || is_from_web(meter));
        // That includes the meters that were lost before cluster version 16.
        let is_billed_from_web = is_billed && is_from_web(meter);
        has_vanished || is_billed_from_web || device.lost_meters.contains(&meter.field)
    };
    let lost: Vec<String> = device.meters.iter().filter(is_lost).map(|meter| meter.field.clone()).collect();

    let reads_before = if is_new_reader { 0 } else { device.lost_reads };
    device.lost_reads = if lost.is_empty() { 0 } else { reads_before.saturating_add(1) };
    device.lost_meters = lost;
}
