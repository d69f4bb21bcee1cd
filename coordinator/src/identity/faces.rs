//! The faces table: records each sighting, resolves the affected devices again and updates their rows.
//!
//! Invariant: only [`identity::resolve`] decides which faces are one device. This module applies its result,
//! for the faces that a change can affect.
//!
//! A face that founds a device gets an id, and a device has the id of its oldest such face. Every reading
//! names its face, and follows it when the face moves to another device. Readings without strong evidence are
//! the exception: they belong to the device that is at their address when they are recorded, unless the
//! models or IPP's UUIDs disagree (`uuids`). For one serial number and MAC address, faces with four engine IDs are kept; later engine
//! IDs are ignored.

pub(crate) mod agents;
pub(crate) mod fast_path;
mod linked;
pub(crate) mod relink;
mod shared_evidence;
mod sightings;
pub(crate) mod uuids;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quire_proto::id::DeviceId;
use quire_proto::reading::Reading;
use quire_proto::store::{DeviceRow, FaceRow, KeyRow, Meta, ReviewRow};

use crate::identity::addresses::{ReadingLocation, adjust_unit_device_count, device_at, vacate, vacated_at};
use crate::identity::evidence::{DeviceEvidence, models_agree, normalize_model, parts_without_engine};
use crate::identity::observation::{ObservedIdentity, ParsedObservation};
use crate::identity::{self, IdentityDecision, ReviewCase, controller, merged_meters};
use crate::metering::{expiry, history, meters};
use crate::store::events::IdAllocator;
use crate::store::outcome::storable_code;
use crate::store::projection::{DecisionView, FaceDeviceView};
use crate::store::rows::address_key;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt};
use crate::upstream::device_updates;
use crate::version::{VERSION_9, VERSION_10, VERSION_11, VERSION_12};
use agents::AgentMeters;
use linked::LinkedFaces;
use sightings::record_sighting;

/// A serial, MAC or engine ID shared by more faces than this is ignored as evidence. One device shows a
/// handful: an answer may omit its MAC or its engine ID, and boards are swapped. Faces that differ only in
/// their engine ID count once.
const MAX_FACES_PER_KEY: usize = 16;

/// Engine IDs that get faces of their own for one serial and MAC. A new board or new firmware may change the
/// ID. A device that shows more generates one at each boot, so further IDs are ignored.
const MAX_ENGINE_IDS: usize = 4;

/// The device and face that a reading belongs to.
pub(crate) struct DeviceMatch {
    pub(crate) device: DeviceRow,
    pub(crate) face: String,
    /// This sighting is the latest in the face's row, and no other face shares its evidence.
    pub(crate) enables_fast_path: bool,
}

/// Finds a reading's face and device, and creates them if needed. `None` if the reading does not decode.
pub(crate) fn match_device(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    (node, place): (u64, &ReadingLocation<'_>),
    sighting: &ParsedObservation,
) -> Result<Option<DeviceMatch>, TableError> {
    if let Some(device) = fast_path::match_unchanged(tables, place, sighting)? {
        let face = device.faces.first().cloned().unwrap_or_default();
        return Ok(Some(DeviceMatch { device, face, enables_fast_path: true }));
    }
    let Some(ObservedIdentity { reading, evidence, face }) = sighting.identity() else { return Ok(None) };
    let uuid = reading.facts.uuid.as_deref().filter(|_| meta.cluster_version >= VERSION_11);
    let (face, settles) = match face {
        Some(key) => record_strong_face(tables, meta, clerk, (node, place), (evidence, key), reading)?,
        None => {
            let moved_from = sighting.observation.moved_from.as_str();
            let moved_from = (meta.cluster_version >= VERSION_12).then_some(moved_from);
            let known = known_weak_face(tables, place, evidence, reading, uuid, moved_from)?;
            let face = match known {
                Some(face) => face,
                None => create_anonymous_face(tables, meta, clerk, (node, place), (evidence, reading))?,
            };
            fast_path::flush_by_face(tables, &face)?;
            (face, false)
        }
    };
    if let Some(uuid) = uuid {
        uuids::record(tables, uuid, &face)?;
    }
    let row: FaceDeviceView = tables.row(Table::Faces, face.as_bytes())?.unwrap_or_default();
    let device = tables.row(Table::Devices, row.device.as_bytes())?.unwrap_or_default();
    Ok(Some(DeviceMatch { device, face, enables_fast_path: settles }))
}

/// The face of a reading without strong evidence, if it has one. `moved_from` is `None` before cluster version 12.
fn known_weak_face(
    tables: &mut Overlay<'_>,
    place: &ReadingLocation<'_>,
    evidence: &DeviceEvidence,
    reading: &Reading,
    uuid: Option<&str>,
    moved_from: Option<&str>,
) -> Result<Option<String>, TableError> {
    let here = uuids::unless_other(tables, face_at_address(tables, &evidence.address, reading)?, uuid)?;
    if here.is_some() {
        return Ok(here);
    }

    if let Some(uuid) = uuid
        && let Some(face) = uuids::face_of(tables, uuid, &evidence.model)?
    {
        let Some(moved_from) = moved_from else { return Ok(Some(face)) };
        return uuids::unless_shared(tables, face, uuid, place, reading, moved_from);
    }

    uuids::unless_other(tables, last_anonymous_face(tables, evidence)?, uuid)
}

/// Records a sighting of a face with strong evidence and resolves what depends on it. Returns the face, and
/// whether later readings can take the fast path.
fn record_strong_face(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    (node, place): (u64, &ReadingLocation<'_>),
    (evidence, key): (&DeviceEvidence, &str),
    reading: &Reading,
) -> Result<(String, bool), TableError> {
    let (mut evidence, mut key) = (Cow::Borrowed(evidence), Cow::Borrowed(key));
    if tables.get(Table::Faces, key.as_bytes())?.is_none() && has_many_engines(tables, &evidence, &key)? {
        evidence.to_mut().engine = None;
        key = evidence.face().map_or(key, Cow::Owned);
    }
    let has_version_10 = meta.cluster_version >= VERSION_10;
    if has_version_10
        && let Some(own) = shared_evidence::face_of_model(tables, (&evidence, &key), place, reading)?
    {
        key = Cow::Owned(own);
    }
    // What it saw before comes first: of two sightings at one time the later one counts.
    fast_path::flush_by_face(tables, &key)?;
    let known: Option<FaceRow> = tables.row(Table::Faces, key.as_bytes())?;
    let is_new = known.is_none();
    let mut face = known.unwrap_or_else(|| FaceRow {
        key: key.to_string(),
        serial: evidence.serial.clone(),
        vendor: evidence.vendor.clone(),
        mac: evidence.mac.clone(),
        engine: evidence.engine.clone(),
        first_ms: place.at_ms,
        ..FaceRow::default()
    });
    let stay = shared_evidence::stay(&face, place);
    record_sighting(&mut face, (node, place), reading);
    if meta.cluster_version >= VERSION_9 {
        // A later reading that lacks the name does not make it a press.
        face.controller_of = controller::press_model(&reading.facts).or(face.controller_of);
    }
    tables.put(Table::Faces, key.as_bytes(), &face);
    let mut around = vec![key.to_string()];
    let mut alone = true;
    for evidence in evidence.strong_keys() {
        let mut row: KeyRow = tables.row(Table::Keys, evidence.as_bytes())?.unwrap_or_default();
        if !row.common && !row.faces.iter().any(|face| *face == key) {
            for other in &row.faces {
                fast_path::flush_by_face(tables, other)?;
            }
            row.faces.push(key.to_string());
            row.common = is_common(&row);
            if row.common {
                around.extend(row.faces.iter().cloned());
            }
            tables.put(Table::Keys, evidence.as_bytes(), &row);
        }
        if has_version_10
            && !row.common
            && shared_evidence::is_shown_by_another_machine(tables, &row, &face, &stay)?
        {
            row.common = true;
            around.extend(row.faces.iter().cloned());
            tables.put(Table::Keys, evidence.as_bytes(), &row);
        }
        alone &= row.common || row.faces.len() == 1;
    }
    let settles = alone && face.last_ms == place.at_ms;
    if !is_new && alone && around.len() == 1 {
        return Ok((key.into_owned(), settles));
    }
    resolve_around(tables, meta, clerk, &around)?;
    if is_new && attach_anonymous_face(tables, (&key, &evidence.address), reading)? {
        resolve_around(tables, meta, clerk, &around)?;
    }
    Ok((key.into_owned(), settles))
}

fn is_common(key: &KeyRow) -> bool {
    // Nearly always there are few.
    key.faces.len() > MAX_FACES_PER_KEY
        && key.faces.iter().map(|face| parts_without_engine(face)).collect::<BTreeSet<_>>().len()
            > MAX_FACES_PER_KEY
}

/// Whether what this face shows beside its engine was seen with so many engines that one more tells nothing.
fn has_many_engines(tables: &Overlay<'_>, evidence: &DeviceEvidence, key: &str) -> Result<bool, TableError> {
    if evidence.engine.is_none() {
        return Ok(false);
    }
    let own = parts_without_engine(key);
    for shown in evidence.serial.iter().chain(&evidence.mac) {
        let row: KeyRow = tables.row(Table::Keys, shown.as_bytes())?.unwrap_or_default();
        if row.faces.iter().filter(|face| parts_without_engine(face) == own).count() >= MAX_ENGINE_IDS {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Attaches the anonymous device at this address to a new face: the device has begun to identify itself.
/// Applies only if the face belongs to no known device, and counters and model do not suggest a replacement.
/// Returns true if it was attached.
fn attach_anonymous_face(
    tables: &mut Overlay<'_>,
    (key, address): (&str, &str),
    reading: &Reading,
) -> Result<bool, TableError> {
    let face: FaceRow = tables.row(Table::Faces, key.as_bytes())?.unwrap_or_default();
    let own: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;
    let Some(id) = device_at(tables, address)?.filter(|_| own.is_some_and(|own| own.faces.len() == 1)) else {
        return Ok(false);
    };
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(false) };
    let [only] = &device.faces[..] else { return Ok(false) };
    let Some(mut weak) = tables.row::<FaceRow>(Table::Faces, only.as_bytes())? else { return Ok(false) };
    let told = weak.serial.is_some() || weak.mac.is_some() || weak.engine.is_some();
    if told || meters::total_decreased(&device.meters, reading) || !models_agree(&weak.model, &face.model) {
        return Ok(false);
    }
    weak.attached = Some(key.to_owned());
    tables.put(Table::Faces, only.as_bytes(), &weak);
    let became = attached_faces_key(key);
    let mut row: KeyRow = tables.row(Table::Keys, became.as_bytes())?.unwrap_or_default();
    row.faces.push(only.clone());
    tables.put(Table::Keys, became.as_bytes(), &row);
    Ok(true)
}

/// The key in [`Table::Keys`] that lists the anonymous faces attached to `face`.
pub(crate) fn attached_faces_key(face: &str) -> String {
    format!("became:{face}")
}

/// The latest face of the device at this address, unless the reading's model contradicts it.
fn face_at_address(
    tables: &Overlay<'_>,
    address: &str,
    reading: &Reading,
) -> Result<Option<String>, TableError> {
    let Some(id) = device_at(tables, address)? else { return Ok(None) };
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(None) };
    let Some(home) = device.faces.first().cloned() else { return Ok(None) };
    let face: FaceRow = tables.row(Table::Faces, home.as_bytes())?.unwrap_or_default();
    let model = reading.facts.model.as_deref().map(normalize_model).unwrap_or_default();
    Ok(models_agree(&face.model, &model).then_some(home))
}

/// The anonymous face of this model that was last seen at this address and is not there now. Its readings are
/// late, or it answers there alternately with other devices.
fn last_anonymous_face(
    tables: &Overlay<'_>,
    evidence: &DeviceEvidence,
) -> Result<Option<String>, TableError> {
    let known: KeyRow = tables.row(Table::Keys, anonymous_key(evidence).as_bytes())?.unwrap_or_default();
    let Some(key) = known.faces.into_iter().next() else { return Ok(None) };
    let face: FaceRow = tables.row(Table::Faces, key.as_bytes())?.unwrap_or_default();
    let device: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;
    // One that has told it since may be anywhere.
    let is_nameless = |row: DeviceRow| row.faces.iter().all(|face| face.starts_with("address:"));
    Ok(device.is_some_and(is_nameless).then_some(key))
}

fn anonymous_key(evidence: &DeviceEvidence) -> String {
    format!("nameless:{}|{}", evidence.address, evidence.model)
}

/// Creates a face and a device of which only the address and the model are known.
fn create_anonymous_face(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    (node, place): (u64, &ReadingLocation<'_>),
    (evidence, reading): (&DeviceEvidence, &Reading),
) -> Result<String, TableError> {
    let (index, ordinal) = clerk.next_id();
    let mut face = FaceRow {
        key: format!("{}#{index}.{ordinal}", address_key(place.zone, place.address)),
        first_ms: place.at_ms,
        ..FaceRow::default()
    };
    record_sighting(&mut face, (node, place), reading);
    let key = face.key.clone();
    tables.put(Table::Faces, key.as_bytes(), &face);
    let last = KeyRow { faces: vec![key.clone()], ..KeyRow::default() };
    tables.put(Table::Keys, anonymous_key(evidence).as_bytes(), &last);
    resolve_around(tables, meta, clerk, std::slice::from_ref(&key))?;
    Ok(key)
}

/// Resolves the devices around some faces, and updates rows, counts and the review list to the result.
pub(crate) fn resolve_around(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    around: &[String],
) -> Result<(), TableError> {
    let decisions: Vec<DecisionView> = tables.all(Table::Decisions, &[])?;
    let closure = LinkedFaces::around(tables, meta.cluster_version, around, &decisions)?;
    let faces = closure.to_resolve();
    let decisions: Vec<IdentityDecision> = decisions.iter().map(decision).collect();
    let resolution = identity::resolve(&faces, &decisions);
    let rows: Vec<FaceRow> = closure.faces.into_values().collect();
    let groups: Vec<Vec<FaceRow>> =
        resolution.devices.iter().map(|members| members.iter().map(|n| rows[*n].clone()).collect()).collect();
    let moved = apply_resolution(tables, meta, clerk, groups)?;
    update_review_list(tables, clerk, &closure.keys, &resolution.doubts, &rows, &moved)
}

fn decision(row: &DecisionView) -> IdentityDecision {
    match row {
        DecisionView { settled, .. } if !settled.is_empty() => IdentityDecision::Settled(settled.clone()),
        DecisionView { apart, one, .. } if !apart.is_empty() => {
            IdentityDecision::Apart(one.clone(), apart.clone())
        }
        DecisionView { one, other, .. } => IdentityDecision::Same(one.clone(), other.clone()),
    }
}

/// Gives each group of faces its device id and row. Returns the device of every face in the groups.
fn apply_resolution(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    clerk: &mut IdAllocator,
    mut groups: Vec<Vec<FaceRow>>,
) -> Result<BTreeMap<String, String>, TableError> {
    let mut ids: Vec<String> = Vec::new();
    for group in &mut groups {
        ids.push(device_id_for(meta, clerk, group));
    }
    let mut devices = BTreeMap::new();
    for (group, id) in groups.iter().zip(&ids) {
        devices.extend(group.iter().map(|face| (face.key.clone(), id.clone())));
    }
    let changes = |(group, id): &(&Vec<FaceRow>, &String)| group.iter().any(|face| face.device != **id);
    let changed: Vec<(&Vec<FaceRow>, &String)> = groups.iter().zip(&ids).filter(changes).collect();
    if changed.is_empty() {
        return Ok(devices);
    }
    // Whose rows change: the devices that gain faces, and those that lose some.
    let mut touched: BTreeSet<String> = changed.iter().map(|(_, id)| (*id).clone()).collect();
    for (group, _) in &changed {
        touched.extend(group.iter().map(|face| face.device.clone()).filter(|id| !id.is_empty()));
    }
    let mut before: BTreeMap<String, DeviceRow> = BTreeMap::new();
    for id in &touched {
        if let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? {
            before.insert(id.clone(), row);
        }
    }
    let mut after = Vec::new();
    let (mut gained, mut lost) = (Vec::new(), Vec::new());
    for (group, id) in groups.iter_mut().zip(&ids).filter(|(_, id)| touched.contains(id.as_str())) {
        let (row, has_gained) = assign_faces(tables, (group, id), &before, &devices)?;
        let parted = |row: &DeviceRow| row.faces.iter().any(|face| devices.get(face) != Some(id));
        if has_gained {
            gained.push(id);
        } else if row.told.as_ref().is_some_and(|told| !told.status.is_empty() || told.nowhere)
            && before.get(id).is_some_and(parted)
        {
            lost.push(id);
        }
        after.push(row);
    }
    replace_device_rows(tables, meta, &before, after)?;
    // Where the Web Admin moves readings, it forgets what it was told that the device does which loses them: once more.
    for id in gained.into_iter().chain(lost) {
        device_updates::announce_device(tables, meta, id)?;
    }
    for (_, gone) in before.iter().filter(|(id, _)| !ids.contains(id)) {
        device_updates::announce_gone(tables, meta, gone)?;
    }
    Ok(devices)
}

/// Assigns a group's faces and their readings to the device `id`. Returns its row, and whether it gained a
/// face from another device. `before` has the previous device rows; `now` maps each face to its new device.
fn assign_faces(
    tables: &mut Overlay<'_>,
    (group, id): (&mut [FaceRow], &str),
    before: &BTreeMap<String, DeviceRow>,
    now: &BTreeMap<String, String>,
) -> Result<(DeviceRow, bool), TableError> {
    let meters = merged_meters::for_group(group, id, before, now);
    let agents = AgentMeters::of(group, id, before, now);
    let mut has_gained = false;
    for face in group.iter_mut() {
        // The row of a device is that of its latest reading: that face takes it along.
        let home = before.get(&face.device).filter(|row| row.faces.first() == Some(&face.key));
        if let Some(row) = home {
            face.latest = Some(merged_meters::face_snapshot(row, face));
        }
        if !face.device.is_empty() && face.device != id {
            has_gained = true;
            history::reassign_readings(tables, &face.device, id, &face.key)?;
        }
        id.clone_into(&mut face.device);
        tables.put(Table::Faces, face.key.as_bytes(), face);
    }
    let (billed, meters) = match agents {
        Some(agents) => agents.combine(tables, id, group)?,
        None => (None, meters),
    };
    let mut row = DeviceRow { meters, ..build_device_row(tables, id, group, billed.as_ref())? };
    if let Some(before) = before.get(id) {
        (row.told, row.hidden) = (before.told.clone(), before.hidden);
        row.open_findings.clone_from(&before.open_findings);
    }
    Ok((row, has_gained))
}

/// The oldest id that was minted for a face of it, else a new one.
fn device_id_for(meta: &Meta, clerk: &mut IdAllocator, group: &mut [FaceRow]) -> String {
    let oldest = group.iter().filter(|face| !face.born.is_empty());
    if let Some(face) = oldest.min_by_key(|face| (face.born_index, face.born_ordinal)) {
        return face.born.clone();
    }
    let salt = meta.cluster_id.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let (index, ordinal) = clerk.next_id();
    let id = DeviceId::mint(salt, index, ordinal, clerk.at_ms).to_string();
    if let Some(founder) = group.iter_mut().min_by_key(|face| face.first_ms) {
        (founder.born, founder.born_index, founder.born_ordinal) = (id.clone(), index, u32::from(ordinal));
    }
    id
}

/// A device's row without the fields that come from its faces or apply to that device alone.
pub(crate) fn strip_identity(row: &DeviceRow) -> DeviceRow {
    let (id, faces, evidence, typed) = (String::new(), Vec::new(), Vec::new(), Vec::new());
    let open_findings = Vec::new();
    DeviceRow {
        id,
        faces,
        evidence,
        typed,
        open_findings,
        told: None,
        face_ms: 0,
        standing: None,
        ..row.clone()
    }
}

/// Stores a device row in a face, as of the face's latest reading. A reading that is not the device's latest
/// counts only if it is the face's latest.
pub(crate) fn update_latest(
    tables: &mut Overlay<'_>,
    (face, reading): (&str, &Reading),
    (mut latest, newest): (DeviceRow, bool),
    cluster_version: u32,
) -> Result<(), TableError> {
    let Some(mut row) = tables.row::<FaceRow>(Table::Faces, face.as_bytes())? else { return Ok(()) };
    if newest || row.latest.as_ref().is_none_or(|before| before.metered_at_ms <= latest.metered_at_ms) {
        merged_meters::advance_face_meters(&mut latest, row.latest.take(), reading, cluster_version);
        row.latest = Some(latest);
        tables.put(Table::Faces, face.as_bytes(), &row);
    }
    Ok(())
}

/// The row as of the latest reading of the `billed` face, if one is given, or else of any face.
fn build_device_row(
    tables: &Overlay<'_>,
    id: &str,
    group: &[FaceRow],
    billed: Option<&String>,
) -> Result<DeviceRow, TableError> {
    let metered = |face: &FaceRow| face.latest.as_ref().map_or(0, |row| row.metered_at_ms);
    let mut order: Vec<&FaceRow> = group.iter().collect();
    order.sort_by_key(|face| (billed != Some(&face.key), Reverse(metered(face)), &face.key));
    let mut row = order.first().and_then(|face| face.latest.clone()).unwrap_or_default();
    id.clone_into(&mut row.id);
    row.faces = order.iter().map(|face| face.key.clone()).collect();
    row.first_seen_ms = group.iter().map(|face| face.first_ms).min().unwrap_or(0);
    row.last_seen_ms = group.iter().map(|face| face.last_ms).max().unwrap_or(0).max(row.last_seen_ms);
    row.typed = crate::identity::overrides::for_group(tables, id, group)?;
    for key in group.iter().flat_map(|face| [&face.serial, &face.mac, &face.engine]).flatten() {
        if !row.evidence.contains(key) {
            row.evidence.push(key.clone());
        }
    }
    row.evidence.sort();
    Ok(row)
}

/// Replaces the old device rows with the new ones, and updates address assignments and counts.
fn replace_device_rows(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    before: &BTreeMap<String, DeviceRow>,
    mut after: Vec<DeviceRow>,
) -> Result<(), TableError> {
    for (id, row) in before {
        for key in row.evidence.iter().filter(|key| key.starts_with("address:")) {
            if device_at(tables, key)?.as_deref() == Some(id.as_str()) {
                vacate(tables, key, row.metered_at_ms)?;
            }
        }
        adjust_unit_device_count(tables, &row.unit, -1)?;
        tables.delete(Table::Devices, id.as_bytes());
        meta.expired -= u64::from(row.expired_at_ms > 0 && meta.expired > 0);
    }
    meta.devices = (meta.devices + after.len() as u64).saturating_sub(before.len() as u64);
    // Whoever was seen last at an address lives there.
    after.sort_by(|a, b| (b.metered_at_ms, &a.id).cmp(&(a.metered_at_ms, &b.id)));
    for mut row in after {
        let key = address_key(&row.zone, &row.address);
        if !row.address.is_empty() {
            if device_at(tables, &key)?.is_none() && vacated_at(tables, &key)? <= row.metered_at_ms {
                let id = Bytes::copy_from_slice(row.id.as_bytes());
                tables.put_bytes(Table::Evidence, key.as_bytes(), id);
                tables.delete(Table::Keys, key.as_bytes());
                row.evidence.push(key);
                row.evidence.sort();
            } else {
                row.address.clear();
                expiry::leave_unit(tables, meta, &mut row)?;
                row.unit.clear();
            }
        }
        adjust_unit_device_count(tables, &row.unit, 1)?;
        meta.expired += u64::from(row.expired_at_ms > 0);
        tables.put(Table::Devices, row.id.as_bytes(), &row);
    }
    Ok(())
}

/// Updates the review list to the cases that are now open for these keys.
fn update_review_list(
    tables: &mut Overlay<'_>,
    clerk: &IdAllocator,
    keys: &BTreeSet<String>,
    doubts: &[ReviewCase],
    faces: &[FaceRow],
    devices: &BTreeMap<String, String>,
) -> Result<(), TableError> {
    for id in keys.iter().flat_map(|key| identity::review_case_ids(key)) {
        let before: Option<ReviewRow> = tables.row(Table::Review, id.as_bytes())?;
        let Some(doubt) = doubts.iter().find(|doubt| doubt.id == id) else {
            if before.is_some() {
                tables.delete(Table::Review, id.as_bytes());
            }
            continue;
        };
        let about: Vec<&FaceRow> = doubt.faces.iter().map(|n| &faces[*n]).collect();
        let candidates: BTreeSet<&String> = about.iter().filter_map(|face| devices.get(&face.key)).collect();
        let shown = about.iter().flat_map(|face| [&face.serial, &face.mac, &face.engine]).flatten();
        let row = ReviewRow {
            id: id.clone(),
            what: doubt.what.text.clone(),
            what_coded: storable_code(tables, doubt.what.coded.clone())?,
            why: doubt.why.text.clone(),
            why_coded: storable_code(tables, doubt.why.coded.clone())?,
            devices: candidates.into_iter().cloned().collect(),
            evidence: shown.cloned().collect::<BTreeSet<_>>().into_iter().collect(),
            since_ms: before.as_ref().map_or(clerk.at_ms, |row| row.since_ms),
        };
        if before.as_ref() != Some(&row) {
            tables.put(Table::Review, id.as_bytes(), &row);
        }
    }
    Ok(())
}
