//! Handler of the `Record` command: turns a node's observations into device rows, readings and outbox
//! entries.
//!
//! Invariant: a fact is kept whichever node reports it and however late, but a duty counts only under the
//! grant in force. A late reading enters the history marked as late; sweep progress under an old epoch is
//! dropped.
//!
//! Invariant: the leader's time bounds all others. If a node's clock is more than a minute off, its readings
//! are shifted by the difference, and one that is still more than a minute ahead gets the leader's time.
//! Readings from a unit's owner count in log order, whatever the owner's clock says. Where another node
//! has read the device too, as one without a quorum does, the time decides.
//!
//! Invariant: an incomplete reading (`facts_only`) is not a reading. It makes an unknown device known, and
//! enters neither the history nor the outbox.
//!
//! Of a press with a print controller, only the readings of one agent are kept (`identity::faces::agents`).
//!
//! An unchanged device is cheap: 99 of 100 readings show the same identity at the same address. They read two
//! rows (the device at the address, and its row) and write three: the change to the device's row, the
//! reading (with its key in the per-device index) and its outbox entry. See `identity::faces::fast_path`.
//! Anything unusual takes the general path, and tests hold both paths to the same result.
//!
//! The device's row keeps the number of the credential that worked last, so the next owner starts with it. A
//! refusal clears that number for all printers behind the responder. The row also keeps the pinned TLS
//! certificate: the SHA-256 of the first one seen, carried by the observation. The pin thus survives restarts
//! and fail-over, follows the device to another address, needs no table or cleanup and costs 32 bytes.

use bytes::Bytes;
use ipnet::IpNet;
use prost::Message;
use quire_proto::address;
use quire_proto::id::{NodeId, UnitId, reading_id};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, EventRow, Meta, Observation, ReadingRow, Record, SweepMark, UnitRow};

use crate::discovery::sweep_result;
use crate::exposure;
use crate::identity::addresses::{self, ReadingLocation};
use crate::identity::billed_agent::AgentChoice;
use crate::identity::faces::{self, DeviceMatch, agents, fast_path};
use crate::identity::observation::ParsedObservation;
use crate::metering::{expiry, history, meters, monthly, supplies};
use crate::state::prefetch;
use crate::store::address_index;
use crate::store::events::{self, IdAllocator};
use crate::store::projection::{ReadingView, UnitGrantView};
use crate::store::rows::{self, CLOCK_TOLERANCE_MS, is_hidden_address};
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt};
use crate::upstream::{device_updates, outbox};
use crate::version::{VERSION_9, VERSION_11, VERSION_12};

/// Applies a record that came at the leader's time `now_ms`, at `sent_ms` by the node's clock; returns the node's highest
/// kept observation number.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    (sent_ms, now_ms): (u64, u64),
    record: &Record,
) -> Result<u64, TableError> {
    let node = NodeId(record.node);
    let mut through = rows::recorded_through(tables, node)?;
    let mut meta = rows::meta(tables)?;
    let mut clerk = IdAllocator::new(index, now_ms);
    for some in record.observations.chunks(prefetch::BATCH_SIZE) {
        let mut sightings = Vec::new();
        for stored in some {
            // A damaged observation was refused when it was spooled; one of a newer version is skipped.
            let Ok(observation) = Observation::decode(stored.clone()) else { continue };
            if observation.seq <= through {
                continue;
            }
            through = observation.seq;
            sightings.push(ParsedObservation::new(correct_clock_skew(observation, (sent_ms, now_ms))));
        }
        prefetch::load_rows(tables, &sightings)?;
        for sighting in &sightings {
            apply_observation(tables, &mut meta, (node, &mut clerk), sighting)?;
        }
    }
    rows::put_recorded_through(tables, node, through);
    history::compact(tables, &mut meta, now_ms, record.observations.len(), &history::LIMITS)?;
    outbox::compact(tables, &mut meta, record.observations.len(), outbox::UNCOMPACTED_ENTRIES)?;
    events::count_and_prune(tables, &mut meta, &clerk)?;
    rows::put_meta(tables, &meta);
    Ok(through)
}

/// Shifts an observation's time by the offset between the node's and the leader's clock at submission, so
/// spooled observations keep their order and spacing. A time that is still in the future becomes the
/// leader's time. The original is kept in `said_at_ms`.
fn correct_clock_skew(observation: Observation, (sent_ms, now_ms): (u64, u64)) -> Observation {
    let said_at_ms = observation.at_ms;
    let at_ms = match sent_ms.abs_diff(now_ms) > CLOCK_TOLERANCE_MS {
        true => said_at_ms.saturating_add(now_ms).saturating_sub(sent_ms),
        false => said_at_ms,
    };
    let at_ms = if at_ms > now_ms.saturating_add(CLOCK_TOLERANCE_MS) { now_ms } else { at_ms };
    match at_ms == said_at_ms {
        true => observation,
        false => Observation { at_ms, said_at_ms, ..observation },
    }
}

fn apply_observation(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    (node, clerk): (NodeId, &mut IdAllocator),
    sighting: &ParsedObservation,
) -> Result<(), TableError> {
    let (observation, id) = (&sighting.observation, sighting.unit.as_ref());
    let unit: Option<UnitGrantView> = match id {
        Some(id) => tables.row(Table::Units, id.as_str().as_bytes())?,
        None => None,
    };
    let granted = unit.is_some_and(|unit| unit.node == node.0 && unit.epoch == observation.epoch);
    let in_force = granted || observation.local;
    match &observation.what {
        Some(What::Reading(reading)) => {
            // What cannot be read was refused when it was spooled.
            let Some(told) = &sighting.reading_view else { return Ok(()) };
            let hops = unit.and_then(|unit| unit.hops);
            if granted && !observation.facts_only && unit.is_some_and(|unit| unit.last_sweep_has_failures) {
                sweep_result::record_reading(tables, observation)?;
            }
            record_reading(tables, meta, (node, clerk), (sighting, hops), (told, reading), !in_force)
        }
        Some(What::Silence(silence)) if in_force => {
            record_silence(tables, meta, (observation, id), &silence.device)
        }
        Some(What::Sweep(mark)) => {
            if let Some(id) = id.filter(|_| in_force)
                && let Some(unit) = rows::unit(tables, id)?
            {
                record_sweep_progress(tables, meta, unit, mark, observation.at_ms);
            }
            Ok(())
        }
        Some(What::Refusal(refusal)) => {
            clear_refused_credential(tables, clerk.at_ms, sighting)?;
            if granted && refusal.in_read && meta.cluster_version >= VERSION_11 {
                sweep_result::record_rejection(tables, observation, &refusal.reason)?;
            }
            crate::schedule::coverage::record_refusal(tables, (node, clerk), observation, refusal)
        }
        Some(What::Silence(_)) | None => Ok(()),
    }
}

fn record_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    (node, clerk): (NodeId, &mut IdAllocator),
    (sighting, unit_hops): (&ParsedObservation, Option<u32>),
    (told, stored): (&ReadingView, &Bytes),
    late: bool,
) -> Result<(), TableError> {
    let observation = &sighting.observation;
    let place = ReadingLocation {
        zone: sighting.unit.as_ref().map_or("", UnitId::zone),
        unit: &observation.unit,
        address: &observation.address,
        at_ms: observation.at_ms,
        led_ms: clerk.at_ms,
    };
    let placed = faces::match_device(tables, meta, clerk, (node.0, &place), sighting)?;
    let Some(DeviceMatch { mut device, face, enables_fast_path: settles }) = placed else { return Ok(()) };
    let is_new = device.metered_at_ms == 0;
    if observation.facts_only {
        return record_facts_only(tables, meta, (node, clerk), (sighting, &place), stored, device);
    }
    let choice = agents::choose(meta, &device, sighting);
    if choice == AgentChoice::Ignore {
        return record_unbilled_agent(tables, meta, (node, &face), (sighting, &place), stored, device);
    }
    let is_switch = choice != AgentChoice::Same;
    if is_switch {
        switch_agent(tables, (node, clerk), &mut device, (&face, choice), sighting)?;
    }
    // Whoever owns the unit hands in its readings in their order, whatever its clock says; for others the time decides.
    let has_two_readers =
        meta.cluster_version >= VERSION_12 && device.node != node.0 && (late || device.is_reading_late);
    let in_order = !late && !has_two_readers && device.unit == observation.unit;
    let read_ms = addresses::clamp_to_leader_time(device.metered_at_ms, place.led_ms);
    // A clock that is wrong now may have been right while this waited in a spool. After what another node has read, it would
    // pass for a reset, and its pages would be billed again.
    let is_doubtful = late && observation.said_at_ms > 0 && !is_new && !is_switch && device.node != node.0;
    let at_ms =
        if is_doubtful { observation.at_ms.min(read_ms.saturating_sub(1)) } else { observation.at_ms };
    let reordered_ms =
        reorder_by_total(&device, read_ms, told, at_ms).filter(|_| has_two_readers && !is_switch);
    let newest = reordered_ms.is_none() && (in_order || at_ms >= read_ms || is_switch);
    let at_ms = reordered_ms.unwrap_or(at_ms);
    let mut turn = is_switch;
    if newest {
        update_address(tables, meta, clerk, (node, &place), &mut device, sighting)?;
        let used_before = exposure::apply::pages_used(&device);
        let pages_before = monthly::pages_used(&device);
        turn |=
            update_meters_and_supplies(tables, (meta, clerk), (node, observation.at_ms), &mut device, told);
        expiry::mark_read(tables, meta, clerk, &mut device)?;
        // Read before the way was measured, or by a node that did not know it yet: as far as the unit.
        device.hops = observation.hops.or(unit_hops);
        set_latest_reading(&mut device, (node, observation, stored), (&face, settles));
        device.is_reading_late = late && meta.cluster_version >= VERSION_12;
        if meta.cluster_version >= VERSION_9 {
            device.web_problem.clone_from(&observation.web_problem);
        }
        if meta.cluster_version >= VERSION_11 {
            exposure::apply::record_reading(&mut device, observation, used_before, meta.cluster_version);
        }
        if meta.cluster_version >= VERSION_12 {
            monthly::record(&mut device, observation.at_ms, pages_before);
        }
    } else if !is_doubtful {
        addresses::record_past_address(tables, meta, &mut device, &place)?;
    }
    device.first_seen_ms = device.first_seen_ms.min(at_ms);
    device.last_seen_ms = device.last_seen_ms.max(at_ms);
    let is_hidden = rows::is_hidden(meta, &device);
    // Where the Web Admin knows it, that is told with the next look at its status.
    device.hidden = if is_new { is_hidden } else { device.hidden };
    if device.faces.len() > 1
        && let Some(seen) = sighting.identity()
    {
        let place = ReadingLocation { at_ms, ..place };
        let latest = if newest {
            faces::strip_identity(&device)
        } else {
            device_row_from_reading(&place, node, observation, stored)
        };
        faces::update_latest(tables, (&face, &seen.reading), (latest, newest), meta.cluster_version)?;
    }
    let row = ReadingRow { late, face, at_ms, ..reading_row(meta, node, observation, stored) };
    // A late reading may come from where the device no longer is.
    let secret = is_hidden || is_hidden_address(meta, &observation.address);
    store_reading(tables, meta, &mut device, row, (secret, !told.has_nonzero_total(), turn))?;
    if is_new && meta.lost_through > 0 {
        // The Web Admin may have it from the days that were lost, by another id.
        device_updates::announce_device(tables, meta, &device.id)?;
    }
    Ok(())
}

/// The time for a reading that is so close to the device's latest that the difference between two nodes' clocks has reversed
/// their order. It would otherwise pass for a reset. `None` if the times agree with the totals.
fn reorder_by_total(device: &DeviceRow, read_ms: u64, told: &ReadingView, at_ms: u64) -> Option<u64> {
    let latest = device.meters.iter().find(|meter| meter.field == "total")?.value;
    let total = told.total().filter(|_| at_ms.abs_diff(read_ms) <= CLOCK_TOLERANCE_MS)?;

    if total < latest && at_ms >= read_ms {
        Some(read_ms.saturating_sub(1))
    } else {
        (total > latest && at_ms < read_ms).then_some(read_ms + 1)
    }
}

/// Records a reading of the agent of a press that is not billed. Only its face keeps the reading.
fn record_unbilled_agent(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    (node, face): (NodeId, &str),
    (sighting, place): (&ParsedObservation, &ReadingLocation<'_>),
    stored: &Bytes,
    mut device: DeviceRow,
) -> Result<(), TableError> {
    addresses::record_past_address(tables, meta, &mut device, place)?;
    device.first_seen_ms = device.first_seen_ms.min(place.at_ms);
    device.last_seen_ms = device.last_seen_ms.max(place.at_ms);
    tables.put(Table::Devices, device.id.as_bytes(), &device);
    let Some(seen) = sighting.identity().filter(|_| device.faces.len() > 1) else { return Ok(()) };
    let latest = device_row_from_reading(place, node, &sighting.observation, stored);
    faces::update_latest(tables, (face, &seen.reading), (latest, false), meta.cluster_version)
}

/// Makes the agent of this reading the billed one. An event says so, unless nothing was billed yet.
fn switch_agent(
    tables: &mut Overlay<'_>,
    (node, clerk): (NodeId, &mut IdAllocator),
    device: &mut DeviceRow,
    (face, choice): (&str, AgentChoice),
    sighting: &ParsedObservation,
) -> Result<(), TableError> {
    let (Some(seen), observation) = (sighting.identity(), &sighting.observation) else { return Ok(()) };
    let before = device.meters.iter().find(|meter| meter.field == "total").map(|meter| meter.value);
    agents::switch(tables, device, (face, choice), (&seen.reading, observation.at_ms))?;
    if device.meters.iter().any(|meter| 0 < meters::usage(meter)) {
        let agent = if choice == AgentChoice::ToEngine { "print engine" } else { "print controller" };
        let event = EventRow {
            at_ms: observation.at_ms,
            device: device.id.clone(),
            kind: "counter-source".to_owned(),
            field: "total".to_owned(),
            before,
            after: seen.reading.counters.total,
            what: format!("the counters now come from the {agent} at {}", host(&observation.address)),
            node: node.0,
        };
        clerk.put_event(tables, &event);
    }
    Ok(())
}

/// Updates a device's row with its latest reading, which belongs to `face`.
fn set_latest_reading(
    device: &mut DeviceRow,
    (node, observation, stored): (NodeId, &Observation, &Bytes),
    (face, settles): (&String, bool),
) {
    device.node = node.0;
    device.credential = observation.credential;
    pin_certificate(device, &observation.certificate);
    device.reading = stored.clone();
    device.metered_at_ms = observation.at_ms;
    device.misses = 0;
    device.unasked = false;
    if let Some(told) = &mut device.told {
        // The reading says it from now on.
        told.status.clear();
        told.nowhere = false;
    }
    if device.faces.first() != Some(face) {
        device.faces.retain(|other| other != face);
        device.faces.insert(0, face.clone());
    }
    if settles && device.face_ms == 0 && device.faces.len() == 1 {
        device.face_ms = observation.at_ms;
    }
}

/// Records an incomplete read, which identifies the device but has no meters. An unknown device becomes
/// known, to be read soon. A known one is left alone, because its last complete reading is worth more.
fn record_facts_only(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    (node, clerk): (NodeId, &mut IdAllocator),
    (sighting, place): (&ParsedObservation, &ReadingLocation<'_>),
    stored: &Bytes,
    mut device: DeviceRow,
) -> Result<(), TableError> {
    if !device.reading.is_empty() {
        return Ok(());
    }
    update_address(tables, meta, clerk, (node, place), &mut device, sighting)?;
    expiry::mark_read(tables, meta, clerk, &mut device)?;
    device.node = node.0;
    device.hops = sighting.observation.hops;
    device.credential = sighting.observation.credential;
    device.reading = stored.clone();
    device.last_seen_ms = place.at_ms;
    device.hidden = rows::is_hidden(meta, &device);
    tables.put(Table::Devices, device.id.as_bytes(), &device);
    Ok(())
}

/// Moves a device to the address where it was just read. A new device has replaced the previous one at that
/// address, which gets an event. A known device has merely been given another address.
fn update_address(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    (node, place): (NodeId, &ReadingLocation<'_>),
    device: &mut DeviceRow,
    sighting: &ParsedObservation,
) -> Result<(), TableError> {
    let is_new = device.metered_at_ms == 0;
    let found_by = sighting.observation.found_by;
    if found_by != 0 && (is_new || device.address != place.address) && meta.cluster_version >= VERSION_12 {
        device.found_by = found_by;
    }

    let former = if is_new { addresses::device_at(tables, &sighting.address_key)? } else { None };
    addresses::move_device(tables, meta, device, place)?;
    if let Some(former) = former.filter(|id| *id != device.id && !device.address.is_empty()) {
        let event = EventRow {
            at_ms: place.at_ms,
            device: former,
            kind: "replaced".to_owned(),
            what: format!("{} answers as {} now", host(place.address), name_of(device, sighting)),
            node: node.0,
            ..EventRow::default()
        };
        clerk.put_event(tables, &event);
    }
    Ok(())
}

/// An address without its port.
fn host(address: &str) -> String {
    address::socket(address).map_or_else(|| address.to_owned(), |at| at.ip().to_string())
}

/// Serial number, model and id, as far as they are known.
fn name_of(device: &DeviceRow, sighting: &ParsedObservation) -> String {
    let facts = sighting.identity().map(|seen| [&seen.reading.facts.serial, &seen.reading.facts.model]);
    let known: Vec<&str> = facts.into_iter().flatten().flatten().map(String::as_str).collect();
    let id = format!("({})", device.id);
    if known.is_empty() { format!("another device {id}") } else { format!("{} {id}", known.join("/")) }
}

/// Clears a credential that the responder at an address accepted before and now refuses. No read of any of
/// its printers offers that credential again until a sweep has.
fn clear_refused_credential(
    tables: &mut Overlay<'_>,
    led_ms: u64,
    sighting: &ParsedObservation,
) -> Result<(), TableError> {
    let observation = &sighting.observation;
    let (Some(unit), Some(at)) = (&sighting.unit, address::socket(&observation.address)) else {
        return Ok(());
    };
    if observation.credential == 0 {
        return Ok(());
    }
    // Some may have been read by this very entry.
    address_index::update(tables)?;
    let mut meant = Vec::new();
    rows::devices_in(tables, unit.zone(), IpNet::from(at.ip()), |device| {
        let is_there = address::socket(&device.address) == Some(at);
        let was_read = addresses::clamp_to_leader_time(device.metered_at_ms, led_ms) <= observation.at_ms;
        if is_there && was_read && device.credential == observation.credential {
            meant.push(DeviceRow { credential: 0, ..device });
        }
        true
    })?;
    meant.iter().for_each(|device| tables.put(Table::Devices, device.id.as_bytes(), device));
    Ok(())
}

/// Pins the first certificate until the operator clears it (`identity::overrides`). Ignores a value that is
/// not a SHA-256.
fn pin_certificate(device: &mut DeviceRow, certificate: &Bytes) {
    const SHA256: usize = 32;
    if device.certificate.is_empty() && certificate.len() == SHA256 {
        device.certificate.clone_from(certificate);
    }
}

/// Advances a device's meters and supplies to a later reading and stores the resulting events. Returns
/// whether the reading is a turning point of a counter.
fn update_meters_and_supplies(
    tables: &mut Overlay<'_>,
    (meta, clerk): (&Meta, &mut IdAllocator),
    (node, at_ms): (NodeId, u64),
    device: &mut DeviceRow,
    told: &ReadingView,
) -> bool {
    let (counters, sources) = (told.counters(), told.sources());
    let source = |field: &str| sources.iter().find(|(known, _)| *known == *field).map(|(_, from)| &**from);
    let counted = meters::metered_samples(
        &device.meters,
        meters::samples_from(&counters, source),
        meta.cluster_version,
    );
    let is_version_10 = meta.cluster_version >= crate::version::VERSION_10;
    if is_version_10 {
        let outranked = told.others.iter().map(|other| (&*other.field, &*other.from, other.value));
        meters::finish_replaced_sources(&mut device.meters, &counted, outranked, at_ms);
    }

    let mut wraps = Vec::new();
    if meta.cluster_version >= VERSION_12 {
        wraps = meters::apply_wraps(&mut device.meters, &counted, at_ms);
    }
    let (mut events, mut turn) = meters::advance_and_detect_turn(&mut device.meters, &counted, at_ms);
    turn |= !wraps.is_empty();
    events.extend(wraps);

    events.extend(if is_version_10 {
        crate::metering::replacements::advance(&mut device.parts, &told.supplies, at_ms, meta.cluster_version)
    } else {
        supplies::advance(&mut device.parts, &told.supplies, at_ms)
    });
    for event in events {
        clerk.put_event(tables, &EventRow { device: device.id.clone(), node: node.0, ..event });
    }
    turn
}

/// The row of a device of which only this reading is known.
fn device_row_from_reading(
    place: &ReadingLocation<'_>,
    node: NodeId,
    observation: &Observation,
    stored: &Bytes,
) -> DeviceRow {
    DeviceRow {
        unit: place.unit.to_owned(),
        zone: place.zone.to_owned(),
        address: place.address.to_owned(),
        addresses: vec![place.address.to_owned()],
        node: node.0,
        hops: observation.hops,
        reading: stored.clone(),
        metered_at_ms: place.at_ms,
        ..DeviceRow::default()
    }
}

/// A reading's row, without the fields that come from its device and its face.
fn reading_row(meta: &Meta, node: NodeId, observation: &Observation, stored: &Bytes) -> ReadingRow {
    let named_ms = match observation.said_at_ms {
        0 => observation.at_ms,
        said_at_ms => said_at_ms,
    };
    ReadingRow {
        id: reading_id(&meta.cluster_id, node, observation.seq, named_ms),
        unit: observation.unit.clone(),
        at_ms: observation.at_ms,
        node: node.0,
        epoch: observation.epoch,
        reading: stored.clone(),
        address: observation.address.clone(),
        said_at_ms: observation.said_at_ms,
        ..ReadingRow::default()
    }
}

/// Writes the rows of a device and its reading, and an outbox entry unless the operator hides it (`secret`).
fn store_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
    mut row: ReadingRow,
    (secret, uncounted, turn): (bool, bool, bool),
) -> Result<(), TableError> {
    row.device.clone_from(&device.id);
    history::link_superseded(device, &mut row, uncounted);
    tables.put(Table::Devices, device.id.as_bytes(), device);
    if !secret {
        // Before the history has it, which may let go of it at once.
        row.outbox_seq = outbox::next_seq(meta);
        outbox::append_reference(tables, meta, &row, (&device.zone, device.first_seen_ms), (uncounted, turn));
    }
    history::put(tables, meta, &row)
}

fn record_silence(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    (observation, unit): (&Observation, Option<&UnitId>),
    device: &str,
) -> Result<(), TableError> {
    if let Some(mut row) = tables.row::<DeviceRow>(Table::Devices, device.as_bytes())?
        && row.address == observation.address
        && (row.unit == observation.unit || observation.at_ms > row.metered_at_ms)
    {
        row.misses = row.misses.saturating_add(1);
        if let Some(unit) = unit.filter(|unit| row.unit != unit.as_str())
            && tables.get(Table::Units, row.unit.as_bytes())?.is_none()
        {
            // Time in the unit that is gone stands still, and it would never leave the reports.
            let (zone, at_ms, address) = (unit.zone(), row.metered_at_ms, observation.address.as_str());
            let place = ReadingLocation { zone, unit: unit.as_str(), address, at_ms, led_ms: u64::MAX };
            fast_path::flush(tables, &mut row)?;
            expiry::leave_unit(tables, meta, &mut row)?;
            addresses::move_device(tables, meta, &mut row, &place)?;
            expiry::enter_unit(tables, meta, &mut row)?;
        }
        tables.put(Table::Devices, device.as_bytes(), &row);
        device_updates::announce_status(tables, meta, &mut row)?;
    }
    Ok(())
}

fn record_sweep_progress(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    mut unit: UnitRow,
    mark: &SweepMark,
    at_ms: u64,
) {
    let mut mark = mark.clone();
    mark.result.take_if(|_| meta.cluster_version < VERSION_11);
    sweep_result::merge_mark(&mut unit, &mut mark);
    if mark.finished {
        unit.swept_at_ms = at_ms;
        // Begun by a clock that is ahead, it would stand in the way of every slot until then.
        mark.started_at_ms = mark.started_at_ms.min(at_ms);
    }
    unit.sweep = Some(mark);
    unit.marked_at_ms = at_ms;
    tables.put(Table::Units, unit.unit.as_bytes(), &unit);
}
