//! The meters that a device had, and that its readings now lack.
//!
//! If another node may get them, the planner looks for one (`planner::prober`). `alert::lost_meters` decides when the loss
//! opens an alert, and which cause its text names.
//!
//! Invariant: a meter stays lost until a reading has it, or it is given up: by an operator (`accepted_loss`), or by the
//! change of a profile or setting that has removed it. A meter that was given up is awaited again once a reading has it.

use quire_proto::reading::Counters;
use quire_proto::store::{DeviceRow, EventRow, Meta, Meter, MeterLoss, NodeReach, Observation, UnitRow};
use quire_proto::{address, convert};

use super::meters;
use crate::network::printer_reach::{self, is_from_web, lost_meters_of, may_depend_on_node};
use crate::store::projection::ReadingView;
use crate::store::rows::DAY_MS;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::version::{VERSION_16, VERSION_17};

/// The meters that bills depend on.
pub const BILLED: [&str; 3] = ["total", "mono", "color"];
/// Longer than a web server sleeps over a weekend.
pub const OVERDUE_AFTER_MS: u64 = 3 * DAY_MS;
/// Limit on `MeterLoss.nodes`. Further nodes are not listed.
const MAX_LACKING_NODES: usize = 64;
/// At cluster version 16, a meter that is not billed counts as gone for good after this time.
const VERSION_16_GIVE_UP_MS: u64 = 35 * DAY_MS;

/// The reading to which a device's meters have just advanced.
pub(crate) struct MeteredReading<'a> {
    pub(crate) node: u64,
    pub(crate) observation: &'a Observation,
    pub(crate) view: &'a ReadingView,
    pub(crate) encoded: &'a [u8],
}

/// Updates a device's lost meters. Its other fields must still be those of the previous reading. Returns an event if meters
/// were removed on purpose.
pub(crate) fn advance(
    tables: &impl TableRead,
    meta: &Meta,
    device: &mut DeviceRow,
    reading: &MeteredReading<'_>,
) -> Result<Option<EventRow>, TableError> {
    let at_ms = reading.observation.at_ms;
    let is_complete = device.meters.iter().all(|meter| meter.at_ms == at_ms);
    let is_unchanged = is_complete && device.lost_meters.is_empty() && device.given_up_meters.is_empty();

    if meta.cluster_version < VERSION_17 {
        if meta.cluster_version >= VERSION_16 && !is_unchanged {
            advance_at_version_16(device, reading.node, &reading.view.counters(), at_ms);
        }
        return Ok(None);
    }

    let event = if is_unchanged { None } else { compare_meters(tables, device, reading)? };
    if reading.observation.read_method != 0 {
        device.read_method = reading.observation.read_method;
    }
    Ok(event)
}

fn compare_meters(
    tables: &impl TableRead,
    device: &mut DeviceRow,
    reading: &MeteredReading<'_>,
) -> Result<Option<EventRow>, TableError> {
    let counters = reading.view.counters();
    device.given_up_meters.retain(|field| !is_read(&counters, field));

    let missing = device.meters.iter().filter(|meter| !is_read(&counters, &meter.field));
    let mut lost =
        Vec::from_iter(missing.filter(|meter| is_awaited(device, meter)).map(|it| it.field.clone()));

    let mut event = None;
    let vanished = Vec::from_iter(lost.iter().filter(|field| !device.lost_meters.contains(field)).cloned());
    if !vanished.is_empty() && is_read_otherwise(device, reading) {
        let what = format!("a changed profile or setting no longer reads {}", name_meters(&vanished));
        event = Some(dropped_event(device, reading.observation.at_ms, what));
        lost.retain(|field| !vanished.contains(field));
        device.given_up_meters.extend(vanished);
    }

    if lost.is_empty() {
        end_loss(device, reading.observation.at_ms);
    } else {
        continue_loss(tables, device, reading, lost)?;
    }
    Ok(event)
}

fn is_read(counters: &Counters, field: &str) -> bool {
    meters::fields(counters).iter().any(|(name, value)| *name == field && value.is_some())
}

/// Whether a meter is lost if a reading lacks it.
fn is_awaited(device: &DeviceRow, meter: &Meter) -> bool {
    let was_in_last_reading = meter.at_ms == device.metered_at_ms;
    // That includes the meters that earlier releases did not miss, but not those of a press's former agent.
    let is_billed = BILLED.contains(&meter.field.as_str()) && meter.value > 0 && !meter.ended;

    !device.given_up_meters.contains(&meter.field)
        && (was_in_last_reading || is_billed || device.lost_meters.contains(&meter.field))
}

/// Whether this is a node's first reading of the device after a change of its profiles or of `[http]`.
fn is_read_otherwise(device: &DeviceRow, reading: &MeteredReading<'_>) -> bool {
    let method = reading.observation.read_method;
    let has_changed = method != 0 && device.read_method != 0 && method != device.read_method;
    if !has_changed || device.node != reading.node {
        return false;
    }

    // Other profiles also match if new firmware describes the device differently.
    let description = |encoded: &[u8]| {
        let facts = convert::facts_of(encoded).unwrap_or_default();
        (facts.vendor, facts.model, facts.sys_object_id, facts.sys_descr)
    };
    description(&device.reading) == description(reading.encoded)
}

fn end_loss(device: &mut DeviceRow, at_ms: u64) {
    if !device.lost_meters.is_empty() {
        let was_requested = device.asked_at_ms > device.metered_at_ms;
        device.meters_back_at_ms = if was_requested { 0 } else { at_ms };
    }
    forget_loss(device);
}

fn forget_loss(device: &mut DeviceRow) {
    device.lost_meters.clear();
    device.lost_reads = 0;
    device.meter_loss = None;
}

/// Records a reading that lacks the meters `lost`.
fn continue_loss(
    tables: &impl TableRead,
    device: &mut DeviceRow,
    reading: &MeteredReading<'_>,
    lost: Vec<String>,
) -> Result<(), TableError> {
    let at_ms = reading.observation.at_ms;
    let lost_before = lost.iter().filter(|field| device.lost_meters.contains(field)).count();

    let mut loss = match loss_of(device).filter(|_| lost_before > 0) {
        Some(loss) => loss,
        None => MeterLoss {
            since_ms: at_ms,
            last_reader: device.node,
            was_foreseen: is_known_to_lack(tables, device, reading.node)?,
            ..MeterLoss::default()
        },
    };
    if !loss.nodes.contains(&reading.node) && loss.nodes.len() < MAX_LACKING_NODES {
        loss.nodes.push(reading.node);
    }

    // One read may miss a meter because the printer or the node was busy.
    if lost_before < lost.len() {
        loss.confirmed_at_ms = 0;
    } else if loss.confirmed_at_ms == 0 {
        loss.confirmed_at_ms = at_ms;
    }

    // The web server of a printer that was off may still be starting.
    let was_off = device.misses >= 2;
    let is_overdue = at_ms >= loss.since_ms.saturating_add(OVERDUE_AFTER_MS);
    if is_overdue && !was_off && loss.overdue_at_ms == 0 {
        loss.overdue_at_ms = at_ms;
    }

    device.lost_meters = lost;
    device.meter_loss = Some(loss);

    let reads_before = if device.node == reading.node && lost_before > 0 { device.lost_reads } else { 0 };
    device.lost_reads = if may_depend_on_node(device) { reads_before.saturating_add(1) } else { 0 };
    Ok(())
}

/// Whether a node has reported that it does not get all of the device's meters.
fn is_known_to_lack(tables: &impl TableRead, device: &DeviceRow, node: u64) -> Result<bool, TableError> {
    let results = reach_results(tables, device)?;
    Ok(printer_reach::result_of(&results, node).is_some_and(|own| own.lacks_meters))
}

/// What the nodes have reported about their access to a device.
pub(crate) fn reach_results(
    tables: &(impl TableRead + ?Sized),
    device: &DeviceRow,
) -> Result<Vec<NodeReach>, TableError> {
    let unit: UnitRow = tables.row(Table::Units, device.unit.as_bytes())?.unwrap_or_default();
    let Ok(range) = unit.prefix.parse() else { return Ok(Vec::new()) };
    let Some(peer) = address::socket(&device.address) else { return Ok(Vec::new()) };

    Ok(printer_reach::results_at(range, &unit.printers, peer.ip()).to_vec())
}

/// The device's loss, if it has one. One from cluster version 16 is derived from the meters.
pub(crate) fn loss_of(device: &DeviceRow) -> Option<MeterLoss> {
    if device.meter_loss.is_some() {
        return device.meter_loss.clone();
    }

    let since_ms = lost_meters_of(device).map(|meter| meter.at_ms).max()?;
    let latest_ms = device.metered_at_ms;
    Some(MeterLoss {
        since_ms,
        nodes: vec![device.node],
        confirmed_at_ms: if printer_reach::keeps_missing_meters(device) { latest_ms } else { 0 },
        overdue_at_ms: if latest_ms >= since_ms.saturating_add(OVERDUE_AFTER_MS) { latest_ms } else { 0 },
        ..MeterLoss::default()
    })
}

/// Stops awaiting the meters that are lost now.
pub(super) fn give_up(device: &mut DeviceRow) {
    device.given_up_meters.append(&mut device.lost_meters);
    device.meters_back_at_ms = 0;
    forget_loss(device);
}

/// Awaits only the meters that the agent which is billed from now on reports.
pub(crate) fn handle_agent_switch(meta: &Meta, device: &mut DeviceRow) {
    device.lost_meters.clear();
    if meta.cluster_version >= VERSION_17 {
        device.given_up_meters = device.meters.iter().map(|meter| meter.field.clone()).collect();
        forget_loss(device);
    }
}

/// `the meter total`, or `the meters mono, color`.
pub(crate) fn name_meters(fields: &[String]) -> String {
    format!("the {} {}", if fields.len() == 1 { "meter" } else { "meters" }, fields.join(", "))
}

/// The event for meters that are given up.
pub(super) fn dropped_event(device: &DeviceRow, at_ms: u64, what: String) -> EventRow {
    EventRow {
        at_ms,
        device: device.id.clone(),
        kind: "counter-dropped".to_owned(),
        what,
        ..EventRow::default()
    }
}

/// The rule of release 0.9.0, which ignores an OID that vanishes under the same reader.
fn advance_at_version_16(device: &mut DeviceRow, node: u64, counters: &Counters, at_ms: u64) {
    let is_new_reader = device.node != node;
    let is_lost = |meter: &&Meter| {
        let is_billed = BILLED.contains(&meter.field.as_str());
        if is_read(counters, &meter.field) || (!is_billed && at_ms >= meter.at_ms + VERSION_16_GIVE_UP_MS) {
            return false;
        }

        let was_in_last_reading = meter.at_ms == device.metered_at_ms;
        let has_vanished = was_in_last_reading && (is_new_reader || is_from_web(meter));
        let is_billed_from_web = is_billed && is_from_web(meter);
        has_vanished || is_billed_from_web || device.lost_meters.contains(&meter.field)
    };
    let lost: Vec<String> = device.meters.iter().filter(is_lost).map(|meter| meter.field.clone()).collect();

    let reads_before = if is_new_reader { 0 } else { device.lost_reads };
    device.lost_reads = if lost.is_empty() { 0 } else { reads_before.saturating_add(1) };
    device.lost_meters = lost;
}
