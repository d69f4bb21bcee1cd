//! The faces table: records each sighting, resolves the affected devices again and updates their rows.
//!
//! Invariant: only [`identity::resolve`] decides which faces are one device. This module applies its result,
//! for the faces that a change can affect.
//!
//! A face that founds a device gets an id, and a device has the id of its oldest such face. Every reading names its
//! face, and follows it when the face moves to another device.
//!
//! A reading without strong evidence is the exception. It belongs to the device that is at its address when it is
//! recorded, unless the models or IPP's UUIDs disagree (`uuids`). If there is no such device, it gets an *anonymous*
//! face, which has only an address and a model.
//!
//! One serial number and MAC address get faces for up to four engine IDs; later engine IDs are ignored.

pub(crate) mod agents;
pub(crate) mod attached;
pub(crate) mod fast_path;
mod linked;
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
use crate::identity::merged_months::GroupMonths;
use crate::identity::observation::{ObservedIdentity, ParsedObservation};
use crate::identity::{self, IdentityDecision, ReviewCase, controller, merged_meters};
use crate::metering::{expiry, history, meters};
use crate::store::events::IdAllocator;
use crate::store::outcome::storable_code;
use crate::store::projection::{DecisionView, FaceDeviceView};
use crate::store::rows::address_key;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt};
use crate::upstream::device_updates;
use crate::version::{VERSION_9, VERSION_10, VERSION_11, VERSION_12, VERSION_14, VERSION_18};
use agents::AgentMeters;
use linked::LinkedFaces;
use shared_evidence::Stay;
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

/// A reading with its evidence, and the node that made it and where.
#[derive(Clone, Copy)]
struct Sighting<'s> {
    node: u64,
    location: &'s ReadingLocation<'s>,
    evidence: &'s DeviceEvidence,
    reading: &'s Reading,
}

/// Finds a reading's face and device, and creates them if needed. `None` if the reading does not decode.
pub(crate) fn match_device(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    node: u64,
    location: &ReadingLocation<'_>,
    parsed: &ParsedObservation,
) -> Result<Option<DeviceMatch>, TableError> {
    if let Some(device) = fast_path::match_unchanged(tables, location, parsed)? {
        let face = device.faces.first().cloned().unwrap_or_default();
        return Ok(Some(DeviceMatch { device, face, enables_fast_path: true }));
    }

    let Some(ObservedIdentity { reading, evidence, face }) = parsed.identity() else { return Ok(None) };
    let sighting = Sighting { node, location, evidence, reading };
    let uuid = if meta.cluster_version >= VERSION_11 { reading.facts.uuid.as_deref() } else { None };
    let other_serials: &[String] =
        if meta.cluster_version >= VERSION_18 { &parsed.observation.other_serials } else { &[] };

    let (face, enables_fast_path) = match face {
        Some(key) => record_strong_face(tables, meta, ids, sighting, key, other_serials)?,
        None => {
            let moved_from = parsed.observation.moved_from.as_str();
            let moved_from = (meta.cluster_version >= VERSION_12).then_some(moved_from);
            let face = match find_weak_face(tables, sighting, uuid, moved_from)? {
                Some(face) => face,
                None => create_anonymous_face(tables, meta, ids, sighting)?,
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
    Ok(Some(DeviceMatch { device, face, enables_fast_path }))
}

/// The known face of a reading without strong evidence: by its address, else by its UUID, else the anonymous face that
/// was last at its address. `moved_from` is `None` before cluster version 12.
fn find_weak_face(
    tables: &mut Overlay<'_>,
    sighting: Sighting<'_>,
    uuid: Option<&str>,
    moved_from: Option<&str>,
) -> Result<Option<String>, TableError> {
    let Sighting { location, evidence, reading, .. } = sighting;

    let at_address = face_at_address(tables, &evidence.address, reading)?;
    if let Some(face) = uuids::filter_by_uuid(tables, at_address, uuid)? {
        return Ok(Some(face));
    }

    if let Some(uuid) = uuid
        && let Some(face) = uuids::find_face(tables, uuid, &evidence.model)?
    {
        let Some(moved_from) = moved_from else { return Ok(Some(face)) };
        return uuids::confirm_move(tables, face, uuid, location, reading, moved_from);
    }

    let anonymous = last_anonymous_face(tables, evidence)?;
    uuids::filter_by_uuid(tables, anonymous, uuid)
}

/// Records a sighting of a face with strong evidence and resolves what depends on it. Returns the face, and
/// whether later readings can take the fast path.
fn record_strong_face(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    sighting: Sighting<'_>,
    key: &str,
    other_serials: &[String],
) -> Result<(String, bool), TableError> {
    let Sighting { node, location, reading, .. } = sighting;
    let (evidence, key) = choose_face_key(tables, meta.cluster_version, sighting, key)?;

    // Deferred sightings go first, because of two sightings with the same time the one recorded last wins.
    fast_path::flush_by_face(tables, &key)?;
    let known: Option<FaceRow> = tables.row(Table::Faces, key.as_bytes())?;
    let is_new = known.is_none();
    let mut face = known.unwrap_or_else(|| FaceRow {
        key: key.to_string(),
        serial: evidence.serial.clone(),
        vendor: evidence.vendor.clone(),
        mac: evidence.mac.clone(),
        engine: evidence.engine.clone(),
        first_ms: location.at_ms,
        ..FaceRow::default()
    });

    let stay = shared_evidence::stay_until(&face, location);
    record_sighting(&mut face, node, location, reading);
    if meta.cluster_version >= VERSION_9 {
        // A controller stays one, even if a later reading lacks its name.
        face.controller_of = controller::press_model(&reading.facts).or(face.controller_of);
    }
    tables.put(Table::Faces, key.as_bytes(), &face);

    let IndexedFace { affected, is_alone } =
        index_evidence(tables, meta.cluster_version, &key, &face, &evidence, &stay)?;
    let has_attached = attached::attach_other_serials(tables, node, &key, &evidence, other_serials)?;
    if is_new || has_attached || !is_alone || affected.len() > 1 {
        resolve_around(tables, meta, ids, &affected)?;
    }
    if is_new && attach_anonymous_face(tables, &key, &evidence.address, reading)? {
        resolve_around(tables, meta, ids, &affected)?;
    }

    let enables_fast_path = is_alone && face.last_ms == location.at_ms;
    Ok((key.into_owned(), enables_fast_path))
}

/// The evidence and the face key under which a sighting is recorded. They are the sighting's own, unless its device
/// keeps changing its engine ID, or a machine of another model already has the face `key`.
fn choose_face_key<'s>(
    tables: &mut Overlay<'_>,
    cluster_version: u32,
    sighting: Sighting<'s>,
    key: &'s str,
) -> Result<(Cow<'s, DeviceEvidence>, Cow<'s, str>), TableError> {
    let mut evidence = Cow::Borrowed(sighting.evidence);
    let mut key = Cow::Borrowed(key);

    let is_new = tables.get(Table::Faces, key.as_bytes())?.is_none();
    if is_new && has_max_engine_ids(tables, &evidence, &key)? {
        evidence.to_mut().engine = None;
        key = evidence.face().map_or(key, Cow::Owned);
    }

    if cluster_version >= VERSION_10
        && let Some(model_key) =
            shared_evidence::face_of_model(tables, &evidence, &key, sighting.location, sighting.reading)?
    {
        key = Cow::Owned(model_key);
    }

    Ok((evidence, key))
}

/// The result of [`index_evidence`].
struct IndexedFace {
    /// The face itself, and the faces under each key that has just become common.
    affected: Vec<String>,
    /// No other face shares any of its evidence, apart from common keys.
    is_alone: bool,
}

/// Lists a face under each of its evidence keys, and marks the keys that have become common.
fn index_evidence(
    tables: &mut Overlay<'_>,
    cluster_version: u32,
    face_key: &str,
    face: &FaceRow,
    evidence: &DeviceEvidence,
    stay: &Stay<'_>,
) -> Result<IndexedFace, TableError> {
    let mut affected = vec![face_key.to_owned()];
    let mut is_alone = true;

    for evidence_key in evidence.strong_keys() {
        let mut row: KeyRow = tables.row(Table::Keys, evidence_key.as_bytes())?.unwrap_or_default();

        if !row.common && !row.faces.iter().any(|listed| listed == face_key) {
            // The other faces now share evidence, which ends their fast path.
            for other in &row.faces {
                fast_path::flush_by_face(tables, other)?;
            }

            row.faces.push(face_key.to_owned());
            row.common = has_too_many_faces(&row);
            if row.common {
                affected.extend(row.faces.iter().cloned());
            }
            tables.put(Table::Keys, evidence_key.as_bytes(), &row);
        }

        if cluster_version >= VERSION_10
            && !row.common
            && shared_evidence::is_shown_by_another_machine(tables, &row, face, stay)?
        {
            row.common = true;
            affected.extend(row.faces.iter().cloned());
            tables.put(Table::Keys, evidence_key.as_bytes(), &row);
        }

        is_alone &= row.common || row.faces.len() == 1;
    }

    Ok(IndexedFace { affected, is_alone })
}

/// Whether more than [`MAX_FACES_PER_KEY`] faces show a key.
fn has_too_many_faces(key: &KeyRow) -> bool {
    // Nearly every key has only a few, and needs no set.
    if key.faces.len() <= MAX_FACES_PER_KEY {
        return false;
    }

    let distinct: BTreeSet<_> = key.faces.iter().map(|face| parts_without_engine(face)).collect();
    distinct.len() > MAX_FACES_PER_KEY
}

/// Whether [`MAX_ENGINE_IDS`] known faces differ from the face `key` only in their engine ID.
fn has_max_engine_ids(
    tables: &Overlay<'_>,
    evidence: &DeviceEvidence,
    key: &str,
) -> Result<bool, TableError> {
    if evidence.engine.is_none() {
        return Ok(false);
    }

    let parts = parts_without_engine(key);
    for evidence_key in evidence.serial.iter().chain(&evidence.mac) {
        let row: KeyRow = tables.row(Table::Keys, evidence_key.as_bytes())?.unwrap_or_default();
        if row.faces.iter().filter(|face| parts_without_engine(face) == parts).count() >= MAX_ENGINE_IDS {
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
    key: &str,
    address: &str,
    reading: &Reading,
) -> Result<bool, TableError> {
    let face: FaceRow = tables.row(Table::Faces, key.as_bytes())?.unwrap_or_default();
    let own_device: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;
    let Some(holder_id) = device_at(tables, address)? else { return Ok(false) };
    if own_device.is_none_or(|device| device.faces.len() != 1) {
        return Ok(false);
    }

    // The device at the address must consist of one anonymous face, and look like the same machine.
    let Some(holder) = tables.row::<DeviceRow>(Table::Devices, holder_id.as_bytes())? else {
        return Ok(false);
    };
    let [weak_key] = &holder.faces[..] else { return Ok(false) };
    let Some(weak) = tables.row::<FaceRow>(Table::Faces, weak_key.as_bytes())? else { return Ok(false) };
    let has_evidence = weak.serial.is_some() || weak.mac.is_some() || weak.engine.is_some();
    if has_evidence
        || meters::total_decreased(&holder.meters, reading)
        || !models_agree(&weak.model, &face.model)
    {
        return Ok(false);
    }

    attached::attach(tables, weak, key)?;
    Ok(true)
}

/// The latest face of the device at this address, unless the reading's model contradicts it.
fn face_at_address(
    tables: &Overlay<'_>,
    address: &str,
    reading: &Reading,
) -> Result<Option<String>, TableError> {
    let Some(id) = device_at(tables, address)? else { return Ok(None) };
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(None) };
    let Some(latest) = device.faces.first().cloned() else { return Ok(None) };

    let face: FaceRow = tables.row(Table::Faces, latest.as_bytes())?.unwrap_or_default();
    let model = reading.facts.model.as_deref().map(normalize_model).unwrap_or_default();
    Ok(models_agree(&face.model, &model).then_some(latest))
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

    // A device that has since identified itself may be anywhere.
    let is_anonymous = |row: DeviceRow| row.faces.iter().all(|face| face.starts_with("address:"));
    Ok(device.is_some_and(is_anonymous).then_some(key))
}

/// The key in [`Table::Keys`] that names the last anonymous face of this model at this address.
fn anonymous_key(evidence: &DeviceEvidence) -> String {
    format!("nameless:{}|{}", evidence.address, evidence.model)
}

/// Creates a face and a device of which only the address and the model are known.
fn create_anonymous_face(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    sighting: Sighting<'_>,
) -> Result<String, TableError> {
    let Sighting { node, location, evidence, reading } = sighting;
    let (index, ordinal) = ids.next_id();
    let mut face = FaceRow {
        key: format!("{}#{index}.{ordinal}", address_key(location.zone, location.address)),
        first_ms: location.at_ms,
        ..FaceRow::default()
    };
    record_sighting(&mut face, node, location, reading);

    let key = face.key.clone();
    tables.put(Table::Faces, key.as_bytes(), &face);
    let last = KeyRow { faces: vec![key.clone()], ..KeyRow::default() };
    tables.put(Table::Keys, anonymous_key(evidence).as_bytes(), &last);

    resolve_around(tables, meta, ids, std::slice::from_ref(&key))?;
    Ok(key)
}

/// Resolves the devices of the faces `around`, and of all faces linked to them. Updates the rows, the counts and the
/// review list to match the result.
pub(crate) fn resolve_around(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    around: &[String],
) -> Result<(), TableError> {
    let decision_rows: Vec<DecisionView> = tables.all(Table::Decisions, &[])?;
    let linked = LinkedFaces::load(tables, meta.cluster_version, around, &decision_rows)?;

    let faces = linked.to_faces();
    let decisions: Vec<IdentityDecision> = decision_rows.iter().map(to_decision).collect();
    let resolution = identity::resolve(&faces, &decisions);

    let rows: Vec<FaceRow> = linked.faces.into_values().collect();
    let groups: Vec<Vec<FaceRow>> =
        resolution.devices.iter().map(|members| members.iter().map(|n| rows[*n].clone()).collect()).collect();
    let device_of_face = apply_resolution(tables, meta, ids, groups)?;
    update_review_list(tables, ids.at_ms, &linked.keys, &resolution.doubts, &rows, &device_of_face)
}

fn to_decision(row: &DecisionView) -> IdentityDecision {
    if !row.settled.is_empty() {
        IdentityDecision::Settled(row.settled.clone())
    } else if !row.apart.is_empty() {
        IdentityDecision::Apart(row.one.clone(), row.apart.clone())
    } else {
        IdentityDecision::Same(row.one.clone(), row.other.clone())
    }
}

/// Gives each group of faces its device id and row. Returns the device of every face in the groups.
fn apply_resolution(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    ids: &mut IdAllocator,
    mut groups: Vec<Vec<FaceRow>>,
) -> Result<BTreeMap<String, String>, TableError> {
    let mut device_ids: Vec<String> = Vec::new();
    let mut device_of_face = BTreeMap::new();
    for group in &mut groups {
        let id = device_id_for(meta, ids, group);
        device_of_face.extend(group.iter().map(|face| (face.key.clone(), id.clone())));
        device_ids.push(id);
    }

    let changed = changed_devices(&groups, &device_ids);
    if changed.is_empty() {
        return Ok(device_of_face);
    }

    let mut before: BTreeMap<String, DeviceRow> = BTreeMap::new();
    for id in &changed {
        if let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? {
            before.insert(id.clone(), row);
        }
    }

    let mut after = Vec::new();
    let mut gained_faces = Vec::new();
    let mut lost_faces = Vec::new();
    for (group, id) in groups.iter_mut().zip(&device_ids).filter(|(_, id)| changed.contains(id.as_str())) {
        let (row, has_gained) =
            assign_faces(tables, meta.cluster_version, group, id, &before, &device_of_face)?;

        let had_status = row.told.as_ref().is_some_and(|sent| !sent.status.is_empty() || sent.nowhere);
        let has_lost = |old: &DeviceRow| old.faces.iter().any(|face| device_of_face.get(face) != Some(id));
        if has_gained {
            gained_faces.push(id);
        } else if had_status && before.get(id).is_some_and(has_lost) {
            lost_faces.push(id);
        }
        after.push(row);
    }
    replace_device_rows(tables, meta, &before, after)?;

    // When the Web Admin moves readings to a device that gained faces, it forgets the status of the device that lost
    // them. So that one is announced again afterwards, if it had a status.
    for id in gained_faces.into_iter().chain(lost_faces) {
        device_updates::announce_device(tables, meta, id)?;
    }
    for (_, gone) in before.iter().filter(|(id, _)| !device_ids.contains(id)) {
        device_updates::announce_gone(tables, meta, gone)?;
    }

    Ok(device_of_face)
}

/// The devices that gain or lose a face, if each group gets the id at the same position.
fn changed_devices(groups: &[Vec<FaceRow>], device_ids: &[String]) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for (group, id) in groups.iter().zip(device_ids) {
        if group.iter().any(|face| face.device != *id) {
            changed.insert(id.clone());
            changed.extend(group.iter().map(|face| face.device.clone()).filter(|old| !old.is_empty()));
        }
    }
    changed
}

/// Assigns a group's faces and their readings to the device `id`. Returns its row, and whether it gained a
/// face from another device. `before` has the previous device rows; `device_of_face` has each face's new device.
fn assign_faces(
    tables: &mut Overlay<'_>,
    cluster_version: u32,
    group: &mut [FaceRow],
    id: &str,
    before: &BTreeMap<String, DeviceRow>,
    device_of_face: &BTreeMap<String, String>,
) -> Result<(DeviceRow, bool), TableError> {
    // The meters and months depend on each face's old device, so they come before the faces move.
    let contributions = merged_meters::contributions(group, id, before, device_of_face);
    let meters = merged_meters::combine(&contributions);
    let agents = AgentMeters::of(group, id, before, device_of_face);
    let months = GroupMonths::of(&contributions, agents.is_some());

    let mut has_gained = false;
    for face in group.iter_mut() {
        // A device's row describes its latest reading, so the face of that reading takes a copy along.
        if let Some(old_device) = before.get(&face.device)
            && old_device.faces.first() == Some(&face.key)
        {
            face.latest = Some(merged_meters::face_snapshot(old_device, face, cluster_version));
        }

        if !face.device.is_empty() && face.device != id {
            has_gained = true;
            history::reassign_readings(tables, &face.device, id, &face.key)?;
        }
        id.clone_into(&mut face.device);
        tables.put(Table::Faces, face.key.as_bytes(), face);
    }

    let (billed_face, meters) = match agents {
        Some(agents) => agents.combine(tables, id, group)?,
        None => (None, meters),
    };
    let mut row = DeviceRow { meters, ..build_device_row(tables, id, group, billed_face.as_ref())? };
    if cluster_version >= VERSION_14 {
        row.months = months.combine(&row);
    }
    if let Some(old_row) = before.get(id) {
        row.told.clone_from(&old_row.told);
        row.hidden = old_row.hidden;
        row.open_findings.clone_from(&old_row.open_findings);
    }

    Ok((row, has_gained))
}

/// The oldest id that was minted for any face of the group. Without one, mints an id for the face that was seen first.
fn device_id_for(meta: &Meta, ids: &mut IdAllocator, group: &mut [FaceRow]) -> String {
    let founders = group.iter().filter(|face| !face.born.is_empty());
    if let Some(face) = founders.min_by_key(|face| (face.born_index, face.born_ordinal)) {
        return face.born.clone();
    }

    let salt = meta.cluster_id.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let (index, ordinal) = ids.next_id();
    let id = DeviceId::mint(salt, index, ordinal, ids.at_ms).to_string();

    if let Some(founder) = group.iter_mut().min_by_key(|face| face.first_ms) {
        founder.born.clone_from(&id);
        founder.born_index = index;
        founder.born_ordinal = u32::from(ordinal);
    }
    id
}

/// A device's row without the fields that come from its faces or apply to that device alone.
pub(crate) fn strip_identity(row: &DeviceRow) -> DeviceRow {
    DeviceRow {
        id: String::new(),
        faces: Vec::new(),
        evidence: Vec::new(),
        typed: Vec::new(),
        open_findings: Vec::new(),
        told: None,
        face_ms: 0,
        standing: None,
        ..row.clone()
    }
}

/// Stores `latest`, the device row as of this reading, in the reading's face. Unless the reading is the device's
/// newest, it is ignored if the face already has a later one.
pub(crate) fn update_latest(
    tables: &mut Overlay<'_>,
    face: &str,
    reading: &Reading,
    mut latest: DeviceRow,
    is_newest: bool,
    cluster_version: u32,
) -> Result<(), TableError> {
    let Some(mut row) = tables.row::<FaceRow>(Table::Faces, face.as_bytes())? else { return Ok(()) };

    if is_newest || row.latest.as_ref().is_none_or(|before| before.metered_at_ms <= latest.metered_at_ms) {
        merged_meters::advance_face_meters(&mut latest, row.latest.take(), reading, cluster_version);
        row.latest = Some(latest);
        tables.put(Table::Faces, face.as_bytes(), &row);
    }
    Ok(())
}

/// Builds a device's row from the latest reading of the `billed` face, if one is given, or else of any face.
fn build_device_row(
    tables: &Overlay<'_>,
    id: &str,
    group: &[FaceRow],
    billed: Option<&String>,
) -> Result<DeviceRow, TableError> {
    let metered_at_ms = |face: &FaceRow| face.latest.as_ref().map_or(0, |row| row.metered_at_ms);
    let mut order: Vec<&FaceRow> = group.iter().collect();
    order.sort_by_key(|face| (billed != Some(&face.key), Reverse(metered_at_ms(face)), &face.key));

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
        if row.expired_at_ms > 0 {
            meta.expired = meta.expired.saturating_sub(1);
        }
    }

    meta.devices = (meta.devices + after.len() as u64).saturating_sub(before.len() as u64);

    // An address belongs to the device that was read there last, so the latest readings go first.
    after.sort_by(|a, b| (b.metered_at_ms, &a.id).cmp(&(a.metered_at_ms, &b.id)));
    for mut row in after {
        if !row.address.is_empty() {
            take_or_lose_address(tables, meta, &mut row)?;
        }

        adjust_unit_device_count(tables, &row.unit, 1)?;
        meta.expired += u64::from(row.expired_at_ms > 0);
        tables.put(Table::Devices, row.id.as_bytes(), &row);
    }
    Ok(())
}

/// Gives a rebuilt device its address, unless another device holds it or was seen there later.
fn take_or_lose_address(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    row: &mut DeviceRow,
) -> Result<(), TableError> {
    let key = address_key(&row.zone, &row.address);
    let is_free = device_at(tables, &key)?.is_none() && vacated_at(tables, &key)? <= row.metered_at_ms;

    if is_free {
        tables.put_bytes(Table::Evidence, key.as_bytes(), Bytes::copy_from_slice(row.id.as_bytes()));
        tables.delete(Table::Keys, key.as_bytes());
        row.evidence.push(key);
        row.evidence.sort();
    } else {
        row.address.clear();
        expiry::leave_unit(tables, meta, row)?;
        row.unit.clear();
    }
    Ok(())
}

/// Updates the review list to the cases that are now open for these keys.
fn update_review_list(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    keys: &BTreeSet<String>,
    cases: &[ReviewCase],
    faces: &[FaceRow],
    device_of_face: &BTreeMap<String, String>,
) -> Result<(), TableError> {
    for id in keys.iter().flat_map(|key| identity::review_case_ids(key)) {
        let before: Option<ReviewRow> = tables.row(Table::Review, id.as_bytes())?;
        let Some(case) = cases.iter().find(|case| case.id == id) else {
            if before.is_some() {
                tables.delete(Table::Review, id.as_bytes());
            }
            continue;
        };

        let case_faces: Vec<&FaceRow> = case.faces.iter().map(|n| &faces[*n]).collect();
        let candidates: BTreeSet<&String> =
            case_faces.iter().filter_map(|face| device_of_face.get(&face.key)).collect();
        let evidence: BTreeSet<&String> =
            case_faces.iter().flat_map(|face| [&face.serial, &face.mac, &face.engine]).flatten().collect();

        let row = ReviewRow {
            id: id.clone(),
            what: case.what.text.clone(),
            what_coded: storable_code(tables, case.what.coded.clone())?,
            why: case.why.text.clone(),
            why_coded: storable_code(tables, case.why.coded.clone())?,
            devices: candidates.into_iter().cloned().collect(),
            evidence: evidence.into_iter().cloned().collect(),
            since_ms: before.as_ref().map_or(at_ms, |row| row.since_ms),
        };
        if before.as_ref() != Some(&row) {
            tables.put(Table::Review, id.as_bytes(), &row);
        }
    }
    Ok(())
}
