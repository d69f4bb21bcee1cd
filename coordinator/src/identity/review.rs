//! Operators' identity decisions: merges, splits and settled review cases.
//!
//! Each is stored as a decision that can be undone by its number. Devices are derived from faces and
//! decisions, so an undo restores exactly what the decision changed.

use quire_proto::message::{self, SiteMessage};
use quire_proto::store::decide_identity::What;
use quire_proto::store::{
    DecideIdentity, DecisionRow, DeviceRow, FaceRow, KeyRow, Merge, Outcome, ReviewRow, Split,
};

use crate::identity::{faces, merged_meters, merged_months};
use crate::store::events::IdAllocator;
use crate::store::outcome::{audit, changed, rejected, storable_code};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt};
use crate::version::VERSION_14;

/// The most decisions per cluster. All are scanned whenever a new face appears, and a site that needs a thousand has
/// some other problem.
const MAX_DECISIONS: usize = 1_000;

/// A decision that has been checked, but not yet stored.
struct PreparedDecision {
    row: DecisionRow,
    /// The faces whose devices must be resolved again.
    around: Vec<String>,
    /// The device that a split divides.
    divided: Option<DeviceRow>,
}

/// The outer error is the store's. The inner one is the reason for rejecting the command.
type Checked<T> = Result<Result<T, SiteMessage>, TableError>;

/// Applies a `DecideIdentity` command. The decision's number is the log index.
pub(crate) fn apply_decision(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    decide: &DecideIdentity,
) -> Result<Outcome, TableError> {
    let cluster_version = rows::meta(tables)?.cluster_version;
    let prepared = match &decide.what {
        Some(What::Undo(number)) => return undo(tables, index, at_ms, *number, &decide.by),
        Some(What::Merge(merge)) => prepare_merge(tables, merge, cluster_version)?,
        Some(What::Split(split)) => prepare_split(tables, split, cluster_version)?,
        Some(What::Settle(case)) => prepare_settlement(tables, case)?,
        None => Err(message::unknown_request("decision")),
    };
    let PreparedDecision { mut row, around, divided } = match prepared {
        Ok(prepared) => prepared,
        Err(reason) => return Ok(rejected(reason)),
    };
    if tables.all::<DecisionRow>(Table::Decisions, &[])?.len() >= MAX_DECISIONS {
        return Ok(rejected(format!("{MAX_DECISIONS} decisions are in force already: undo some first")));
    }

    let description = SiteMessage { text: row.what.clone(), coded: row.coded.clone() };
    row.index = index;
    row.at_ms = at_ms;
    row.by.clone_from(&decide.by);
    row.coded = storable_code(tables, row.coded)?;
    tables.put(Table::Decisions, &number_key(index), &row);

    resolve_around(tables, index, at_ms, &around)?;
    if let Some(device) = divided
        && cluster_version >= VERSION_14
    {
        merged_months::keep_sums_after_split(tables, &device)?;
    }

    audit(tables, index, at_ms, &decide.by, row.what);
    Ok(changed(description.followed_by(&format!(" (`quire undo {index}` takes it back)"))))
}

fn resolve_around(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    around: &[String],
) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    faces::resolve_around(tables, &mut meta, &mut IdAllocator::new(index, at_ms), around)?;
    rows::put_meta(tables, &meta);
    Ok(())
}

fn load_device(tables: &Overlay<'_>, id: &str) -> Checked<DeviceRow> {
    let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
    Ok(row.ok_or_else(|| message::device_unknown(id).followed_by(": `quire devices --all` lists them")))
}

fn prepare_merge(tables: &Overlay<'_>, merge: &Merge, cluster_version: u32) -> Checked<PreparedDecision> {
    let (into, from) = match (load_device(tables, &merge.into)?, load_device(tables, &merge.from)?) {
        (Ok(into), Ok(from)) => (into, from),
        (Err(reason), _) | (_, Err(reason)) => return Ok(Err(reason)),
    };
    if into.id == from.id {
        return Ok(Err("that is one device already".into()));
    }
    let Some((one, other)) = into.faces.first().zip(from.faces.first()) else {
        return Ok(Err("a device that was never read cannot be merged".into()));
    };

    let SiteMessage { text: what, coded } = message::devices_merged(&into.id, &from.id);
    let row = DecisionRow {
        what,
        coded,
        one: one.clone(),
        other: other.clone(),
        counted: [&into, &from].into_iter().filter_map(|row| meter_snapshot(row, cluster_version)).collect(),
        ..DecisionRow::default()
    };
    Ok(Ok(PreparedDecision { row, around: vec![one.clone(), other.clone()], divided: None }))
}

fn prepare_split(tables: &Overlay<'_>, split: &Split, cluster_version: u32) -> Checked<PreparedDecision> {
    let device = match load_device(tables, &split.device)? {
        Ok(device) => device,
        Err(reason) => return Ok(Err(reason)),
    };
    let mut group: Vec<FaceRow> = Vec::new();
    for face in &device.faces {
        group.extend(tables.row::<FaceRow>(Table::Faces, face.as_bytes())?);
    }

    // Find the key of each piece of evidence that the operator named.
    let keys = keys_of(&group);
    let mut apart: Vec<String> = Vec::new();
    for named in &split.evidence {
        let Some(key) = keys.iter().find(|key| evidence_matches(key, named)) else {
            return Ok(Err(message::evidence_unknown(&device.id, named, keys.join(", "))));
        };
        apart.push(key.clone());
    }

    // Both resulting devices need a face.
    let is_split_off =
        |face: &FaceRow| keys_of(std::slice::from_ref(face)).iter().any(|key| apart.contains(key));
    let split_off = group.iter().filter(|face| is_split_off(face)).count();
    if split_off == 0 || split_off == group.len() {
        return Ok(Err(message::evidence_in_every_reading(&device.id)));
    }

    // Support bundles omit the text between backticks, so the evidence must not contain one.
    let SiteMessage { text: what, coded } =
        message::device_split(apart.join(", ").replace('`', "'"), &device.id);
    let row = DecisionRow {
        what,
        coded,
        one: device.faces.first().cloned().unwrap_or_default(),
        apart,
        counted: meter_snapshot(&device, cluster_version).into_iter().collect(),
        ..DecisionRow::default()
    };
    Ok(Ok(PreparedDecision { row, around: device.faces.clone(), divided: Some(device) }))
}

/// The faces, meters and months of a device with several faces, kept for an undo. A single face keeps its own.
fn meter_snapshot(row: &DeviceRow, cluster_version: u32) -> Option<DeviceRow> {
    if row.faces.len() <= 1 {
        return None;
    }

    let mut snapshot =
        DeviceRow { faces: row.faces.clone(), meters: row.meters.clone(), ..DeviceRow::default() };
    if cluster_version >= VERSION_14 {
        snapshot.months.clone_from(&row.months);
        snapshot.metered_at_ms = row.metered_at_ms;
    }
    Some(snapshot)
}

/// Restores a device's meters and months from a [`meter_snapshot`], if it again has exactly the faces of the snapshot.
fn restore_meters(tables: &mut Overlay<'_>, snapshot: &DeviceRow) -> Result<(), TableError> {
    let Some(face) = snapshot.faces.first() else { return Ok(()) };
    let face: FaceRow = tables.row(Table::Faces, face.as_bytes())?.unwrap_or_default();
    let device: Option<DeviceRow> = tables.row(Table::Devices, face.device.as_bytes())?;

    let has_same_faces = |row: &DeviceRow| {
        row.faces.len() == snapshot.faces.len() && row.faces.iter().all(|face| snapshot.faces.contains(face))
    };
    if let Some(mut device) = device.filter(has_same_faces) {
        device.meters = merged_meters::restore_after_undo(&snapshot.meters, device.meters);
        let has_months = snapshot.metered_at_ms > 0;
        if has_months {
            device.months = merged_months::restore_after_undo(snapshot, &device);
        }
        tables.put(Table::Devices, device.id.as_bytes(), &device);
    }
    Ok(())
}

/// The keys by which a split can name some of these faces: their evidence and their own keys, without duplicates.
fn keys_of(group: &[FaceRow]) -> Vec<String> {
    let mut keys: Vec<String> = Vec::new();
    for face in group {
        let evidence = [&face.serial, &face.mac, &face.engine].into_iter().flatten();
        for key in evidence.chain([&face.key]) {
            if !keys.contains(key) {
                keys.push(key.clone());
            }
        }
    }
    keys
}

/// Whether `named` is this evidence key. The operator may omit the prefix that gives its kind.
fn evidence_matches(key: &str, named: &str) -> bool {
    let value = key.split_once(':').map_or(key, |(_, value)| value);
    key == named || value.eq_ignore_ascii_case(named)
}

fn prepare_settlement(tables: &Overlay<'_>, case: &str) -> Checked<PreparedDecision> {
    let Some(row) = tables.row::<ReviewRow>(Table::Review, case.as_bytes())? else {
        return Ok(Err(message::case_unknown(case).followed_by(" on the review list")));
    };

    let mut around = Vec::new();
    for id in &row.devices {
        around.extend(tables.row::<DeviceRow>(Table::Devices, id.as_bytes())?.unwrap_or_default().faces);
    }

    let SiteMessage { text: what, coded } = message::case_settled(case.replace('`', "'"));
    let row = DecisionRow { what, coded, settled: case.to_owned(), ..DecisionRow::default() };
    Ok(Ok(PreparedDecision { row, around, divided: None }))
}

fn undo(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    number: u64,
    by: &str,
) -> Result<Outcome, TableError> {
    let Some(row) = tables.row::<DecisionRow>(Table::Decisions, &number_key(number))? else {
        return Ok(rejected(message::decision_unknown(number).followed_by(": `quire decisions` lists them")));
    };

    tables.delete(Table::Decisions, &number_key(number));
    let around = faces_affected_by(tables, &row)?;
    resolve_around(tables, index, at_ms, &around)?;
    for snapshot in &row.counted {
        restore_meters(tables, snapshot)?;
    }

    let description = if !row.settled.is_empty() {
        message::settlement_undone(number, &row.what)
    } else if row.apart.is_empty() {
        message::merge_undone(number, &row.what)
    } else {
        message::split_undone(number, &row.what)
    };
    audit(tables, index, at_ms, by, description.text.clone());
    Ok(changed(description))
}

/// The faces that a stored decision names, directly or by their evidence.
fn faces_affected_by(tables: &Overlay<'_>, decision: &DecisionRow) -> Result<Vec<String>, TableError> {
    let mut affected = vec![decision.one.clone(), decision.other.clone()];

    // The id of a review case is its kind, a slash, and an evidence key.
    let settled_key = decision.settled.split_once('/').map(|(_, key)| key);
    for key in decision.apart.iter().map(String::as_str).chain(settled_key) {
        let row: KeyRow = tables.row(Table::Keys, key.as_bytes())?.unwrap_or_default();
        affected.extend(row.faces);
        // A split may name a face itself.
        affected.push(key.to_owned());
    }

    affected.retain(|face| !face.is_empty());
    Ok(affected)
}
