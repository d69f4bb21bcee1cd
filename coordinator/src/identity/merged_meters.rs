//! Meter arithmetic for merging and splitting devices.
//!
//! A device's meters cover all of its readings. While it has several faces, each face also keeps meters for
//! its own readings alone (`FaceRow.latest`). A face that leaves takes its own usage along, and none of the
//! others'. `merged_months` does the same for the pages by month.

use std::collections::BTreeMap;

use quire_proto::reading::Reading;
use quire_proto::store::{DeviceRow, FaceRow, Meter};

use crate::identity::faces;
use crate::metering::meters::{self, same_source_and_unit, unwrapped_value, usage};
use crate::metering::monthly;
use crate::version::VERSION_14;

/// The copy of a device's row that the face of its latest reading keeps.
pub(crate) fn face_snapshot(row: &DeviceRow, face: &FaceRow, cluster_version: u32) -> DeviceRow {
    let mut latest = faces::strip_identity(row);
    // With several faces, the device's meters also cover the readings of the others.
    if row.faces.len() > 1
        && let Some(own) = &face.latest
    {
        latest.meters.clone_from(&own.meters);
        if cluster_version >= VERSION_14 {
            latest.months.clone_from(&own.months);
        }
    }
    latest
}

/// Advances a face's own meters and months to its next reading, which `latest` describes.
pub(crate) fn advance_face_meters(
    latest: &mut DeviceRow,
    before: Option<DeviceRow>,
    reading: &Reading,
    cluster_version: u32,
) {
    let before = before.unwrap_or_default();
    let pages_before = monthly::pages_used(&before);
    latest.meters = before.meters;

    // The events are dropped, because the device's own meters report them.
    meters::advance_at_version(&mut latest.meters, reading, latest.metered_at_ms, cluster_version);
    // A face may first appear while the device boots, when it briefly reports 0.
    latest.meters.retain(|meter| (meter.epoch, meter.value) != (1, 0));

    if cluster_version >= VERSION_14 {
        latest.months = before.months;
        monthly::record(latest, latest.metered_at_ms, pages_before);
    }
}

/// The meters of one face or device that becomes part of a device.
struct MeterSet {
    first_seen_ms: u64,
    meters: Vec<Meter>,
}

/// A whole device or a single face that becomes part of a device.
pub(super) struct Contribution<'a> {
    first_seen_ms: u64,
    /// The row that has its meters and months.
    pub(super) row: &'a DeviceRow,
    pub(super) faces: Vec<&'a FaceRow>,
}

/// What the faces that now form the device `id` bring along. A device that joins whole contributes its row;
/// otherwise each face contributes its own. `before` has the previous device rows; `device_of_face` has each face's
/// new device.
pub(super) fn contributions<'a>(
    group: &'a [FaceRow],
    id: &str,
    before: &'a BTreeMap<String, DeviceRow>,
    device_of_face: &BTreeMap<String, String>,
) -> Vec<Contribution<'a>> {
    let joins = |face: &String| device_of_face.get(face).is_some_and(|device| device == id);

    let mut contributions = Vec::new();
    for face in group {
        let whole_device = before.get(&face.device).filter(|row| row.faces.iter().all(joins));
        if let Some(row) = whole_device {
            // The device counts once, at its first face.
            if row.faces.first() == Some(&face.key) {
                let faces = group.iter().filter(|other| other.device == face.device).collect();
                contributions.push(Contribution { first_seen_ms: row.first_seen_ms, row, faces });
            }
        } else if let Some(row) = &face.latest {
            contributions.push(Contribution { first_seen_ms: face.first_ms, row, faces: vec![face] });
        }
    }
    contributions
}

/// The meters of the device that these contributions form.
pub(super) fn combine(contributions: &[Contribution<'_>]) -> Vec<Meter> {
    let sets = contributions
        .iter()
        .map(|part| MeterSet { first_seen_ms: part.first_seen_ms, meters: part.row.meters.clone() });
    combine_all(sets.collect())
}

/// A device's meters from before a merge or split, advanced by what its faces have reported since.
pub(crate) fn restore_after_undo(before: &[Meter], now: Vec<Meter>) -> Vec<Meter> {
    let is_later =
        |meter: &Meter| !before.iter().any(|old| old.field == meter.field && old.at_ms >= meter.at_ms);
    let since = now.into_iter().filter(is_later).collect();

    // With a first sighting of 0, the sets count as concurrent and not as consecutive.
    combine_all(vec![
        MeterSet { first_seen_ms: 0, meters: before.to_vec() },
        MeterSet { first_seen_ms: 0, meters: since },
    ])
}

/// Combines sets of meters into those of one device, oldest first.
fn combine_all(mut sets: Vec<MeterSet>) -> Vec<Meter> {
    sets.sort_by_key(|set| set.first_seen_ms);

    let mut combined: Vec<Meter> = Vec::new();
    for set in sets {
        for meter in set.meters {
            match combined.iter_mut().find(|known| known.field == meter.field) {
                Some(known) => *known = combine_pair(std::mem::take(known), meter, set.first_seen_ms),
                None => combined.push(meter),
            }
        }
    }
    combined
}

/// Combines two meters. Consecutive counts, as after a board swap, add up. Concurrent counts are one counter
/// seen by two paths, so only what the later one shows beyond the other is added.
fn combine_pair(known: Meter, other: Meter, other_first_seen_ms: u64) -> Meter {
    let is_consecutive = other_first_seen_ms > known.at_ms;
    let (mut older, mut newer) = if other.at_ms < known.at_ms { (other, known) } else { (known, other) };

    // Drop an epoch of the older meter that no second reading has confirmed, but keep the usage already counted.
    let counted = usage(&older);
    meters::revert_tentative_epoch(&mut older);
    older.used_before = older.used_before.saturating_add(counted.saturating_sub(usage(&older)));

    // A counter that never reached the value at which the older one began is a different counter.
    let is_same_source = same_source_and_unit(&older, &newer);
    let is_other_counter = is_same_source && newer.epoch == 1 && unwrapped_value(&newer) < older.start;
    if is_consecutive || is_other_counter {
        add_offset(&mut newer, older.epoch, usage(&older));
        return newer;
    }

    let beyond_older = if is_same_source {
        unwrapped_value(&newer).saturating_sub(newer.start.max(unwrapped_value(&older)))
    } else {
        0
    };
    let missing_epochs = older.epoch.saturating_sub(newer.epoch);
    let missing_usage = usage(&older).saturating_add(beyond_older).saturating_sub(usage(&newer));
    add_offset(&mut newer, missing_epochs, missing_usage);
    newer
}

/// Adds earlier epochs and usage to a meter, and to every state that it may revert to.
pub(super) fn add_offset(meter: &mut Meter, epochs: u32, used: u64) {
    meter.epoch = meter.epoch.saturating_add(epochs);
    meter.used_before = meter.used_before.saturating_add(used);

    // Forget a jump that awaits proof: the other meter may already have counted those pages.
    meter.unsure = 0;
    meter.unsure_ms = 0;

    for past in [&mut meter.before, &mut meter.elsewhere].into_iter().flatten() {
        add_offset(past, epochs, used);
    }
}
