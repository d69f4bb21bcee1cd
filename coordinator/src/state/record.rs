//! Handler of the `Record` command: turns a node's observations into device rows, readings and outbox
//! entries.
//!
//! Invariant: a reading is kept whichever node reports it and however late, but a report on assigned work counts only
//! under the grant in force. A reading under an old epoch enters the history marked as late; sweep progress and missed
//! reads under an old epoch are dropped.
//!
//! Invariant: the leader's time bounds all others. If a node's clock is more than a minute off, its readings are
//! shifted by the difference, and one that is still more than a minute ahead gets the leader's time. Readings from a
//! unit's owner count in log order, whatever the owner's clock says. If another node has read the device too, as a
//! stand-in does while there is no quorum, the readings are ordered by time.
//!
//! Invariant: an incomplete reading (`facts_only`) is not a reading. It makes an unknown device known, and
//! enters neither the history nor the outbox.
//!
//! A press with a print controller has several SNMP agents. Only one agent's readings are kept
//! (`identity::faces::agents`).
//!
//! An unchanged device is cheap: 99 of 100 readings show the same identity at the same address. They read two rows
//! (the device at the address, and its row) and write three: the change to the device's row, the reading (with its key
//! in the per-device index) and its outbox entry. See `identity::faces::fast_path`. Anything unusual takes the general
//! path, and tests check that both paths give the same result.
//!
//! The device's row keeps the number of the credential that worked last, so the next owner starts with it. A
//! refusal clears that number for all printers behind the responder. The row also keeps the pinned TLS
//! certificate: the SHA-256 of the first one seen, carried by the observation. The pin thus survives restarts
//! and fail-over, follows the device to another address, needs no table or cleanup and costs 32 bytes.

use bytes::Bytes;
use prost::Message;
use quire_proto::address;
use quire_proto::id::{NodeId, UnitId, reading_id};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, EventRow, Meta, Observation, ReadingRow, Record};

use crate::discovery::{router_reports, sweep_result};
use crate::exposure;
use crate::identity::addresses::{self, ReadingLocation};
use crate::identity::billed_agent::AgentChoice;
use crate::identity::credentials;
use crate::identity::faces::{self, DeviceMatch, agents, fast_path};
use crate::identity::observation::ParsedObservation;
use crate::metering::{expiry, history, lost_meters, meters, monthly, replacements, successor, supplies};
use crate::network::printer_reach;
use crate::raft::clock_skew::correct_clock_skew;
use crate::silence;
use crate::state::record_dedup::RecordedNumbers;
use crate::state::searches::{self, MarkOrigin};
use crate::state::{blocks, prefetch, sweep_requests, twins};
use crate::store::events::{self, IdAllocator};
use crate::store::projection::{ReadingView, UnitGrantView};
use crate::store::rows::{self, CLOCK_TOLERANCE_MS, is_hidden_address};
use crate::store::sent_packets;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt};
use crate::upstream::{device_updates, outbox};
use crate::version::{VERSION_9, VERSION_10, VERSION_11, VERSION_12, VERSION_16, VERSION_17, VERSION_18};

/// An observation that holds a reading, with what is known of it before its device is looked up.
struct IncomingReading<'a> {
    /// The node that took the reading.
    node: NodeId,
    parsed: &'a ParsedObservation,
    view: &'a ReadingView,
    encoded: &'a Bytes,
    location: ReadingLocation<'a>,
    /// The distance from the unit's owner to the unit.
    unit_hops: Option<u32>,
    /// Whether the reading was taken under a grant that is not in force.
    is_late: bool,
}

impl IncomingReading<'_> {
    fn observation(&self) -> &Observation {
        &self.parsed.observation
    }
}

/// Where a reading belongs among the readings of its device.
struct ReadingOrder {
    /// The time under which the history stores it.
    at_ms: u64,
    /// Whether it becomes the device's latest reading, and advances the meters.
    is_newest: bool,
    /// Whether its time cannot be trusted, because it was corrected for a clock that may have been right then.
    has_doubtful_time: bool,
}

/// Applies a node's observations, and returns the number through which they are now stored.
///
/// The node sent the record at `sent_ms` by its own clock, and the leader received it at `led_at_ms`.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    sent_ms: u64,
    led_at_ms: u64,
    record: &Record,
) -> Result<u64, TableError> {
    let node = NodeId(record.node);
    let mut meta = rows::meta(tables)?;
    let mut recorded = RecordedNumbers::load(tables, &meta, node)?;
    let mut ids = IdAllocator::new(index, led_at_ms);

    for chunk in record.observations.chunks(prefetch::BATCH_SIZE) {
        let mut batch = Vec::new();
        for encoded in chunk {
            // The spool refuses damaged observations, so one that does not decode is from a newer version.
            let Ok(observation) = Observation::decode(encoded.clone()) else { continue };
            if !recorded.insert(tables, &observation)? {
                continue;
            }
            batch.push(ParsedObservation::new(correct_clock_skew(
                observation,
                sent_ms,
                led_at_ms,
                meta.cluster_version,
            )));
        }

        prefetch::load_rows(tables, &batch)?;
        for parsed in &batch {
            apply_observation(tables, &mut meta, &mut ids, node, parsed)?;
        }
    }
    let through = recorded.store(tables)?;

    history::compact(tables, &mut meta, led_at_ms, record.observations.len(), &history::LIMITS)?;
    outbox::compact(tables, &mut meta, record.observations.len(), outbox::UNCOMPACTED_ENTRIES)?;
    events::count_and_prune(tables, &mut meta, &ids)?;

    rows::put_meta(tables, &meta);
    Ok(through)
}

fn apply_observation(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    node: NodeId,
    parsed: &ParsedObservation,
) -> Result<(), TableError> {
    let observation = &parsed.observation;
    let unit_id = parsed.unit.as_ref();
    let grant = match unit_id {
        Some(id) => blocks::grant_of(tables, meta, id, observation, ids.at_ms)?,
        None => None,
    };
    let grant = grant.as_ref();
    if let Some(of_twin) = grant.and_then(|grant| twins::redirect(grant, node, parsed)) {
        return apply_observation(tables, meta, ids, node, &of_twin);
    }

    let is_granted = grant
        .is_some_and(|grant| responsible_node(grant, parsed) == node.0 && grant.epoch == observation.epoch);
    // A printer that is attached to the node itself needs no grant.
    let is_authorized = is_granted || observation.local;
    let is_current = grant.is_some_and(|grant| grant.epoch == observation.epoch);
    let origin = MarkOrigin { node: node.0, is_current, at_ms: ids.at_ms };

    match &observation.what {
        Some(What::Reading(encoded)) => {
            // The spool refuses a reading that does not decode.
            let Some(view) = &parsed.reading_view else { return Ok(()) };

            let may_correct_sweep = grant.is_some_and(|grant| grant.last_sweep_has_failures);
            if is_granted && !observation.facts_only && may_correct_sweep {
                sweep_result::record_reading(tables, observation)?;
            }

            let location = ReadingLocation {
                zone: unit_id.map_or("", UnitId::zone),
                unit: &observation.unit,
                address: &observation.address,
                at_ms: observation.at_ms,
                led_ms: ids.at_ms,
            };
            let unit_hops = grant.and_then(|grant| grant.hops);
            let reading =
                IncomingReading { node, parsed, view, encoded, location, unit_hops, is_late: !is_authorized };
            record_reading(tables, meta, ids, &reading)
        }
        Some(What::Silence(silence)) if is_authorized => {
            record_silence(tables, meta, observation, unit_id, &silence.device)
        }
        Some(What::Sweep(mark)) => {
            if let Some(id) = unit_id
                && let Some(unit) = rows::unit(tables, id)?
                && (is_authorized || origin.may_sweep(meta, &unit, Some(mark.started_at_ms)))
            {
                searches::apply_range_mark(
                    tables,
                    meta,
                    unit,
                    MarkOrigin { at_ms: observation.at_ms, ..origin },
                    mark,
                )?;
            }
            Ok(())
        }
        Some(What::Survey(mark)) => {
            unit_id.map_or(Ok(()), |id| searches::apply_survey(tables, meta, id, origin, mark))
        }
        Some(What::Block(mark)) => match unit_id {
            Some(id) => blocks::apply_mark(tables, meta, id, mark, origin),
            None => Ok(()),
        },
        Some(What::Routers(reports)) => {
            let Some(id) = unit_id else { return Ok(()) };
            if reports.needs_sweep && meta.cluster_version >= VERSION_18 {
                sweep_requests::request_range(tables, meta, ids.at_ms, id)?;
            }
            router_reports::apply(tables, id, reports)
        }
        Some(What::Refusal(refusal)) => {
            credentials::clear_refused(tables, ids.at_ms, parsed)?;
            if is_granted && refusal.in_read && meta.cluster_version >= VERSION_11 {
                sweep_result::record_rejection(tables, observation, &refusal.reason)?;
            }
            crate::schedule::sweep_marks::record_refusal(tables, node, ids, observation, refusal)
        }
        Some(What::Packets(sent)) => sent_packets::add(tables, node, observation.at_ms, *sent),
        Some(What::Silence(_)) | None => Ok(()),
    }
}

/// The node whose work an observation is: the unit's owner, unless the grant names another reader for the address.
fn responsible_node(grant: &UnitGrantView, parsed: &ParsedObservation) -> u64 {
    let is_of_device =
        matches!(parsed.observation.what, Some(What::Reading(_) | What::Silence(_) | What::Refusal(_)));
    if grant.readers.is_empty() || !is_of_device {
        return grant.node;
    }

    let place =
        parsed.unit.as_ref().and_then(UnitId::prefix).zip(address::socket(&parsed.observation.address));
    place
        .and_then(|(range, peer)| printer_reach::other_reader(range, &grant.readers, peer.ip()))
        .unwrap_or(grant.node)
}

/// Finds or creates the reading's device, updates the device's row, and stores the reading.
fn record_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
) -> Result<(), TableError> {
    let observation = reading.observation();
    let matched = faces::match_device(tables, meta, ids, reading.node.0, &reading.location, reading.parsed)?;
    let Some(DeviceMatch { mut device, face, enables_fast_path }) = matched else { return Ok(()) };
    let is_new = device.metered_at_ms == 0;
    if observation.facts_only {
        return record_facts_only(tables, meta, ids, reading, device);
    }

    let choice = agents::choose(meta, &device, reading.parsed);
    if choice == AgentChoice::Ignore {
        return record_unbilled_agent(tables, meta, reading, device, &face);
    }
    let is_agent_switch = choice != AgentChoice::Same;
    if is_agent_switch {
        switch_agent(tables, ids, reading, &mut device, &face, choice)?;
        lost_meters::handle_agent_switch(meta, &mut device);
    }
    if is_new && meta.cluster_version >= VERSION_16 {
        searches::record_new_printer(tables, meta, &observation.unit, ids.at_ms)?;
    }

    let order = order_reading(meta, reading, &device, is_new, is_agent_switch);
    let mut is_turning_point = is_agent_switch;
    if order.is_newest {
        is_turning_point |=
            advance_device(tables, meta, ids, reading, &mut device, &face, enables_fast_path)?;
    } else if !order.has_doubtful_time {
        addresses::record_past_address(tables, meta, &mut device, &reading.location)?;
    }

    device.first_seen_ms = device.first_seen_ms.min(order.at_ms);
    device.last_seen_ms = device.last_seen_ms.max(order.at_ms);
    let is_device_hidden = rows::is_hidden(meta, &device);
    // The flag of a known device changes when its status is next checked, so that the Web Admin is notified.
    if is_new {
        device.hidden = is_device_hidden;
    }
    update_face_row(tables, meta, reading, &device, &face, &order)?;

    let row = ReadingRow { face, at_ms: order.at_ms, ..reading_row(meta, reading) };
    // A late reading may come from a hidden address that the device has left.
    let is_hidden = is_device_hidden || is_hidden_address(meta, &observation.address);
    store_reading(tables, meta, &mut device, row, reading.view, is_hidden, is_turning_point)?;

    // After a rollback, the Web Admin may know this device from the lost days under another id.
    if is_new && meta.lost_through > 0 {
        device_updates::announce_device(tables, meta, &device.id)?;
    }
    Ok(())
}

/// Decides whether a reading comes after the device's latest one, and which time it gets in the history.
fn order_reading(
    meta: &Meta,
    reading: &IncomingReading<'_>,
    device: &DeviceRow,
    is_new_device: bool,
    is_agent_switch: bool,
) -> ReadingOrder {
    let observation = reading.observation();
    let latest_ms = addresses::clamp_to_leader_time(device.metered_at_ms, reading.location.led_ms);
    let is_other_reader = device.node != reading.node.0;

    // The node's clock is wrong now, but may have been right when the reading entered the spool. If the corrected time
    // put the reading after another node's, it would look like a counter reset, and its pages would be billed again.
    let was_corrected = observation.said_at_ms > 0;
    let has_doubtful_time =
        reading.is_late && was_corrected && is_other_reader && !is_new_device && !is_agent_switch;
    let at_ms = if has_doubtful_time {
        observation.at_ms.min(latest_ms.saturating_sub(1))
    } else {
        observation.at_ms
    };

    let has_two_readers =
        meta.cluster_version >= VERSION_12 && is_other_reader && (reading.is_late || device.is_reading_late);
    if has_two_readers
        && !is_agent_switch
        && let Some(reordered_ms) = reorder_by_total(device, latest_ms, reading.view, at_ms)
    {
        return ReadingOrder { at_ms: reordered_ms, is_newest: false, has_doubtful_time };
    }

    // The unit's owner submits its readings in order, whatever its clock says. Other readings are ordered by time.
    let is_in_log_order = !reading.is_late && !has_two_readers && device.unit == observation.unit;
    let is_newest = is_in_log_order || at_ms >= latest_ms || is_agent_switch;
    ReadingOrder { at_ms, is_newest, has_doubtful_time }
}

/// A corrected time for a reading whose time and total disagree on whether it precedes the device's latest reading.
///
/// The difference between two nodes' clocks can reverse the order of readings that are close in time, and the lower
/// total would then look like a counter reset. `None` if the times agree with the totals, or are too far apart.
fn reorder_by_total(device: &DeviceRow, latest_ms: u64, view: &ReadingView, at_ms: u64) -> Option<u64> {
    let latest_total = device.meters.iter().find(|meter| meter.field == "total")?.value;
    let total = view.total()?;
    if at_ms.abs_diff(latest_ms) > CLOCK_TOLERANCE_MS {
        return None;
    }

    if total < latest_total && at_ms >= latest_ms {
        Some(latest_ms.saturating_sub(1))
    } else if total > latest_total && at_ms < latest_ms {
        Some(latest_ms + 1)
    } else {
        None
    }
}

/// Makes this the device's latest reading, and advances everything that follows its readings. Returns whether the
/// reading is a turning point of a counter.
fn advance_device(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
    device: &mut DeviceRow,
    face: &str,
    enables_fast_path: bool,
) -> Result<bool, TableError> {
    let observation = reading.observation();
    silence::apply::record_answer(tables, device, observation)?;
    update_address(tables, meta, ids, reading, device)?;

    let exposure_pages_before = exposure::apply::pages_used(device);
    let monthly_pages_before = monthly::pages_used(device);
    let is_turning_point = update_meters_and_supplies(tables, meta, ids, reading, device);
    let metered = lost_meters::MeteredReading {
        node: reading.node.0,
        observation,
        view: reading.view,
        encoded: reading.encoded,
    };
    if let Some(event) = lost_meters::advance(tables, meta, device, &metered)? {
        ids.put_event(tables, &event);
    }
    expiry::mark_read(tables, meta, ids, device)?;

    // If the node had not measured the path yet, the device counts as being as far away as its unit.
    device.hops = observation.hops.or(reading.unit_hops);
    set_latest_reading(device, reading, face, enables_fast_path);
    device.is_reading_late = reading.is_late && meta.cluster_version >= VERSION_12;

    if meta.cluster_version >= VERSION_9 {
        device.web_problem.clone_from(&observation.web_problem);
    }
    if meta.cluster_version >= VERSION_11 {
        exposure::apply::record_reading(device, observation, exposure_pages_before, meta.cluster_version);
    }
    if meta.cluster_version >= VERSION_12 {
        monthly::record(device, observation.at_ms, monthly_pages_before);
    }
    if meta.cluster_version >= VERSION_18 {
        device.profile_error.clone_from(&observation.profile_error);
    }
    Ok(is_turning_point)
}

/// Keeps the reading in its face's row too, if the device has several faces.
fn update_face_row(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    reading: &IncomingReading<'_>,
    device: &DeviceRow,
    face: &str,
    order: &ReadingOrder,
) -> Result<(), TableError> {
    if device.faces.len() <= 1 {
        return Ok(());
    }
    let Some(identity) = reading.parsed.identity() else { return Ok(()) };

    let latest = match order.is_newest {
        true => faces::strip_identity(device),
        false => device_row_from_reading(reading, order.at_ms),
    };
    faces::update_latest(tables, face, &identity.reading, latest, order.is_newest, meta.cluster_version)
}

/// Records a reading from the agent of a press that is not billed. Only the agent's face keeps the reading.
fn record_unbilled_agent(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    reading: &IncomingReading<'_>,
    mut device: DeviceRow,
    face: &str,
) -> Result<(), TableError> {
    let at_ms = reading.location.at_ms;
    addresses::record_past_address(tables, meta, &mut device, &reading.location)?;
    device.first_seen_ms = device.first_seen_ms.min(at_ms);
    device.last_seen_ms = device.last_seen_ms.max(at_ms);
    tables.put(Table::Devices, device.id.as_bytes(), &device);

    let order = ReadingOrder { at_ms, is_newest: false, has_doubtful_time: false };
    update_face_row(tables, meta, reading, &device, face, &order)
}

/// Makes the agent of this reading the billed one. Stores an event about that, unless nothing was billed yet.
fn switch_agent(
    tables: &mut Overlay<'_>,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
    device: &mut DeviceRow,
    face: &str,
    choice: AgentChoice,
) -> Result<(), TableError> {
    let Some(identity) = reading.parsed.identity() else { return Ok(()) };
    let observation = reading.observation();

    let total_before = device.meters.iter().find(|meter| meter.field == "total").map(|meter| meter.value);
    agents::switch(tables, device, face, choice, &identity.reading, observation.at_ms)?;

    if device.meters.iter().any(|meter| meters::usage(meter) > 0) {
        let agent = if choice == AgentChoice::ToEngine { "print engine" } else { "print controller" };
        let event = EventRow {
            at_ms: observation.at_ms,
            device: device.id.clone(),
            kind: "counter-source".to_owned(),
            field: "total".to_owned(),
            before: total_before,
            after: identity.reading.counters.total,
            what: format!("the counters now come from the {agent} at {}", host(&observation.address)),
            node: reading.node.0,
        };
        ids.put_event(tables, &event);
    }
    Ok(())
}

/// Updates a device's row with its latest reading, which belongs to `face`.
fn set_latest_reading(
    device: &mut DeviceRow,
    reading: &IncomingReading<'_>,
    face: &str,
    enables_fast_path: bool,
) {
    let observation = reading.observation();
    device.node = reading.node.0;
    device.credential = observation.credential;
    pin_certificate(device, &observation.certificate);
    device.reading = reading.encoded.clone();
    device.metered_at_ms = observation.at_ms;
    device.misses = 0;
    device.unasked = false;
    device.replaced_by.clear();
    device.replaced_at_ms = 0;

    // The Web Admin takes the device's status and address from this reading from now on.
    if let Some(announced) = &mut device.told {
        announced.status.clear();
        announced.nowhere = false;
    }

    if device.faces.first().map(String::as_str) != Some(face) {
        device.faces.retain(|other| other != face);
        device.faces.insert(0, face.to_owned());
    }
    if enables_fast_path && device.face_ms == 0 && device.faces.len() == 1 {
        device.face_ms = observation.at_ms;
    }
}

/// Records an incomplete read, which identifies the device but has no meters. An unknown device becomes
/// known, to be read soon. A known one is left alone, because its last complete reading is worth more.
fn record_facts_only(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
    mut device: DeviceRow,
) -> Result<(), TableError> {
    if !device.reading.is_empty() {
        return Ok(());
    }

    update_address(tables, meta, ids, reading, &mut device)?;
    expiry::mark_read(tables, meta, ids, &mut device)?;

    let observation = reading.observation();
    device.node = reading.node.0;
    device.hops = observation.hops;
    device.credential = observation.credential;
    device.reading = reading.encoded.clone();
    device.last_seen_ms = reading.location.at_ms;
    device.hidden = rows::is_hidden(meta, &device);
    tables.put(Table::Devices, device.id.as_bytes(), &device);
    Ok(())
}

/// Moves a device to the address where it was just read. If it has replaced the previous device at that address
/// (`metering::successor`), that one gets an event.
fn update_address(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
    device: &mut DeviceRow,
) -> Result<(), TableError> {
    let location = &reading.location;
    let is_new = device.metered_at_ms == 0;
    let found_by = reading.observation().found_by;
    if found_by != 0 && (is_new || device.address != location.address) && meta.cluster_version >= VERSION_12 {
        device.found_by = found_by;
    }

    let has_moved = is_new || device.address != location.address || device.zone != location.zone;
    let former_id = if has_moved { addresses::device_at(tables, &reading.parsed.address_key)? } else { None };
    if has_moved && device.unit != location.unit && meta.cluster_version >= VERSION_17 {
        monthly::record_move(device, location.at_ms);
    }
    let left_unit = if has_moved { device.unit.clone() } else { String::new() };
    addresses::move_device(tables, meta, device, location)?;

    if let Some(former_id) = former_id
        && former_id != device.id
        && !device.address.is_empty()
        && successor::follow_takeover(tables, meta, &former_id, device, &left_unit, location.at_ms)?
    {
        let event = EventRow {
            at_ms: location.at_ms,
            device: former_id,
            kind: "replaced".to_owned(),
            what: format!(
                "{} answers as {} now",
                host(location.address),
                describe_device(device, reading.parsed)
            ),
            node: reading.node.0,
            ..EventRow::default()
        };
        ids.put_event(tables, &event);
    }
    Ok(())
}

/// An address without its port.
fn host(address: &str) -> String {
    address::socket(address).map_or_else(|| address.to_owned(), |socket| socket.ip().to_string())
}

/// The device's serial number and model, as far as they are known, and its id.
fn describe_device(device: &DeviceRow, parsed: &ParsedObservation) -> String {
    let mut known: Vec<&str> = Vec::new();
    if let Some(identity) = parsed.identity() {
        known.extend(identity.reading.facts.serial.as_deref());
        known.extend(identity.reading.facts.model.as_deref());
    }

    let id = format!("({})", device.id);
    if known.is_empty() { format!("another device {id}") } else { format!("{} {id}", known.join("/")) }
}

/// Pins the first certificate until the operator clears it (`identity::overrides`). Ignores a value that is
/// not a SHA-256.
fn pin_certificate(device: &mut DeviceRow, certificate: &Bytes) {
    const SHA256_LEN: usize = 32;
    if device.certificate.is_empty() && certificate.len() == SHA256_LEN {
        device.certificate.clone_from(certificate);
    }
}

/// Advances a device's meters and supplies to a later reading and stores the resulting events. Returns
/// whether the reading is a turning point of a counter, such as a reset.
fn update_meters_and_supplies(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    ids: &mut IdAllocator,
    reading: &IncomingReading<'_>,
    device: &mut DeviceRow,
) -> bool {
    let view = reading.view;
    let at_ms = reading.observation().at_ms;
    let counters = view.counters();
    let sources = view.sources();
    let source_of = |field: &str| sources.iter().find(|(known, _)| *known == *field).map(|(_, from)| &**from);
    let samples = meters::samples_from(&counters, source_of);
    let outranked = view.others.iter().map(|other| meters::OutrankedValue {
        path: &other.field,
        source: &other.from,
        value: other.value,
    });
    let (mut events, is_turning_point) =
        meters::apply_rules(&mut device.meters, samples, outranked, at_ms, meta.cluster_version);

    let supply_events = if meta.cluster_version >= VERSION_10 {
        replacements::advance(&mut device.parts, &view.supplies, at_ms, meta.cluster_version)
    } else {
        supplies::advance(&mut device.parts, &view.supplies, at_ms)
    };
    events.extend(supply_events);

    for event in events {
        ids.put_event(tables, &EventRow { device: device.id.clone(), node: reading.node.0, ..event });
    }
    is_turning_point
}

/// The row that a device would have if this reading, taken at `at_ms`, were its only one.
fn device_row_from_reading(reading: &IncomingReading<'_>, at_ms: u64) -> DeviceRow {
    let location = &reading.location;
    DeviceRow {
        unit: location.unit.to_owned(),
        zone: location.zone.to_owned(),
        address: location.address.to_owned(),
        addresses: vec![location.address.to_owned()],
        node: reading.node.0,
        hops: reading.observation().hops,
        reading: reading.encoded.clone(),
        metered_at_ms: at_ms,
        ..DeviceRow::default()
    }
}

/// A reading's row, without the fields that come from its device and its face.
fn reading_row(meta: &Meta, reading: &IncomingReading<'_>) -> ReadingRow {
    let observation = reading.observation();
    // The id is made from the time on the node's own clock, before any correction.
    let node_time_ms = if observation.said_at_ms == 0 { observation.at_ms } else { observation.said_at_ms };

    ReadingRow {
        id: reading_id(&meta.cluster_id, reading.node, observation.seq, node_time_ms),
        unit: observation.unit.clone(),
        at_ms: observation.at_ms,
        node: reading.node.0,
        epoch: observation.epoch,
        reading: reading.encoded.clone(),
        late: reading.is_late,
        address: observation.address.clone(),
        said_at_ms: observation.said_at_ms,
        ..ReadingRow::default()
    }
}

/// Writes the rows of a device and its reading, and an outbox entry unless the reading is hidden from the Web Admin.
fn store_reading(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &mut DeviceRow,
    mut row: ReadingRow,
    view: &ReadingView,
    is_hidden: bool,
    is_turning_point: bool,
) -> Result<(), TableError> {
    let lacks_total = !view.has_nonzero_total();
    row.device.clone_from(&device.id);
    history::link_superseded(device, &mut row, lacks_total);
    tables.put(Table::Devices, device.id.as_bytes(), device);

    // The outbox entry comes first, because the history may drop the reading at once.
    if !is_hidden {
        row.outbox_seq = outbox::next_seq(meta);
        outbox::append_reference(tables, meta, &row, device, lacks_total, is_turning_point);
    }
    history::put(tables, meta, &row)
}

/// Counts a missed read of a device, unless the device has been read elsewhere since.
fn record_silence(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    observation: &Observation,
    unit: Option<&UnitId>,
    device_id: &str,
) -> Result<(), TableError> {
    let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, device_id.as_bytes())? else {
        return Ok(());
    };
    let is_current = device.address == observation.address
        && (device.unit == observation.unit || observation.at_ms > device.metered_at_ms);
    if !is_current {
        return Ok(());
    }

    device.misses = device.misses.saturating_add(1);
    silence::apply::record_miss(meta, &mut device, observation.at_ms);

    // If the device's unit is gone, the device moves to the unit that missed it. The served time of a unit that is gone
    // stands still, so the device would never expire there.
    if let Some(unit) = unit
        && device.unit != unit.as_str()
        && tables.get(Table::Units, device.unit.as_bytes())?.is_none()
    {
        let location = ReadingLocation {
            zone: unit.zone(),
            unit: unit.as_str(),
            address: &observation.address,
            at_ms: device.metered_at_ms,
            led_ms: u64::MAX,
        };
        fast_path::flush(tables, &mut device)?;
        expiry::leave_unit(tables, meta, &mut device)?;
        addresses::move_device(tables, meta, &mut device, &location)?;
        expiry::enter_unit(tables, meta, &mut device)?;
    }

    tables.put(Table::Devices, device_id.as_bytes(), &device);
    device_updates::announce_status(tables, meta, &mut device)?;
    Ok(())
}
