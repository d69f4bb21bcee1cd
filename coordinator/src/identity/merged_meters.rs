//! Meter arithmetic for merging and splitting devices.
//!
//! A device's meters cover all of its readings. While it has several faces, each face also keeps meters for
//! its own readings alone (`FaceRow.latest`). A face that leaves takes its own usage along, and none of the
//! others'.

use std::collections::BTreeMap;

use quire_proto::reading::Reading;
use quire_proto::store::{DeviceRow, FaceRow, Meter};

use crate::identity::faces;
use crate::metering::meters::{self, same_source_and_unit, unwrapped_value, usage};

/// The copy of a device's row that the face of its latest reading keeps.
pub(crate) fn face_snapshot(row: &DeviceRow, face: &FaceRow) -> DeviceRow {
    let mut latest = faces::strip_identity(row);
    if let Some(own) = face.latest.as_ref().filter(|_| row.faces.len() > 1) {
        latest.meters.clone_from(&own.meters);
    }
    latest
}

/// Advances a face's own meters to its next reading, which `latest` describes.
pub(crate) fn advance_face_meters(
    latest: &mut DeviceRow,
    before: Option<DeviceRow>,
    reading: &Reading,
    cluster_version: u32,
) {
    latest.meters = before.map(|before| before.meters).unwrap_or_default();
    // What happened is told of the device.
    meters::advance_at_version(&mut latest.meters, reading, latest.metered_at_ms, cluster_version);
    // A face may come up as the device starts, which then tells 0 for a moment.
    latest.meters.retain(|meter| (meter.epoch, meter.value) != (1, 0));
}

/// The meters of the faces that now form the device `id`. A device that joins whole contributes its meters;
/// otherwise each face contributes its own. `before` has the previous device rows; `now` maps each face to
/// its new device.
pub(crate) fn for_group(
    group: &[FaceRow],
    id: &str,
    before: &BTreeMap<String, DeviceRow>,
    now: &BTreeMap<String, String>,
) -> Vec<Meter> {
    let comes = |face: &String| now.get(face).is_some_and(|device| device == id);
    let mut parts = Vec::new();
    for face in group {
        match before.get(&face.device).filter(|row| row.faces.iter().all(comes)) {
            Some(row) if row.faces.first() == Some(&face.key) => {
                parts.push((row.first_seen_ms, row.meters.clone()));
            }
            Some(_) => {}
            None => parts.extend(face.latest.as_ref().map(|latest| (face.first_ms, latest.meters.clone()))),
        }
    }
    combine_all(parts)
}

/// A device's meters from before a merge or split, advanced by what its faces have reported since.
pub(crate) fn restore_after_undo(before: &[Meter], now: Vec<Meter>) -> Vec<Meter> {
    let is_later =
        |meter: &Meter| !before.iter().any(|old| old.field == meter.field && old.at_ms >= meter.at_ms);
    let since = now.into_iter().filter(is_later).collect();
    combine_all(vec![(0, before.to_vec()), (0, since)])
}

/// Combines several sets of meters, each with the time when it was first seen, into those of one device.
fn combine_all(mut parts: Vec<(u64, Vec<Meter>)>) -> Vec<Meter> {
    parts.sort_by_key(|(first_ms, _)| *first_ms);
    let mut all: Vec<Meter> = Vec::new();
    for (first_ms, meters) in parts {
        for meter in meters {
            match all.iter_mut().find(|known| known.field == meter.field) {
                Some(known) => *known = combine_pair(std::mem::take(known), meter, first_ms),
                None => all.push(meter),
            }
        }
    }
    all
}

/// Combines two meters. Consecutive counts, as after a board swap, add up. Concurrent counts are one counter
/// seen by two paths, so only what the later one shows beyond the other is added.
fn combine_pair(known: Meter, other: Meter, first_ms: u64) -> Meter {
    let follows = first_ms > known.at_ms;
    let (mut older, mut newer) = if other.at_ms < known.at_ms { (other, known) } else { (known, other) };
    // What no second reading has confirmed is nobody's use.
    let counted = usage(&older);
    meters::revert_tentative_epoch(&mut older);
    older.used_before = older.used_before.saturating_add(counted.saturating_sub(usage(&older)));
    let same = same_source_and_unit(&older, &newer);
    // What never came to where the other began counts something else.
    let apart = follows || (same && newer.epoch == 1 && unwrapped_value(&newer) < older.start);
    let beyond = match same {
        true => unwrapped_value(&newer).saturating_sub(newer.start.max(unwrapped_value(&older))),
        false => 0,
    };
    let (epochs, more) = match apart {
        true => (older.epoch, usage(&older)),
        false => (
            older.epoch.saturating_sub(newer.epoch),
            usage(&older).saturating_add(beyond).saturating_sub(usage(&newer)),
        ),
    };
    add_offset(&mut newer, epochs, more);
    newer
}

/// Adds earlier epochs and usage to a meter, and to every state that it may revert to.
pub(super) fn add_offset(meter: &mut Meter, epochs: u32, more: u64) {
    meter.epoch = meter.epoch.saturating_add(epochs);
    meter.used_before = meter.used_before.saturating_add(more);
    // The other one may have seen that being printed.
    (meter.unsure, meter.unsure_ms) = (0, 0);
    for past in [&mut meter.before, &mut meter.elsewhere].into_iter().flatten() {
        add_offset(past, epochs, more);
    }
}
