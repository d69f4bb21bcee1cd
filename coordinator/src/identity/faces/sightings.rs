//! Summary of a face's sightings, independent of their order.
//!
//! A face keeps its models, and its counter range for each of its last twelve months (of 30 days). A renamed
//! device thus stays one device, and two devices with one serial number stay two when their counts meet.

use quire_proto::reading::Reading;
use quire_proto::store::{Counted, FaceRow, Provenance};

use crate::identity::addresses::ReadingLocation;
use crate::identity::evidence::normalize_model;
use crate::store::rows;

/// Former model names that a face keeps. Few devices are renamed more than once.
const MAX_FORMER_MODELS: usize = 8;

/// Months of counter ranges that a face keeps, at 25 bytes each. Two devices with one serial have similar counts while
/// one overtakes the other. If one prints a fifth more, it has passed the other before the last month in which they
/// differed is dropped.
const MAX_MONTHS: usize = 12;
pub(super) const MONTH_MS: u64 = 30 * rows::DAY_MS;

/// Adds a sighting to a face's row.
pub(super) fn record_sighting(
    face: &mut FaceRow,
    node: u64,
    location: &ReadingLocation<'_>,
    reading: &Reading,
) {
    let is_latest = location.at_ms >= face.last_ms;
    let model = reading.facts.model.as_deref().map(normalize_model).unwrap_or_default();
    record_model(face, model, is_latest);
    record_total(face, location.at_ms, reading.counters.total);

    if is_latest {
        face.name = reading.facts.name.clone().unwrap_or_default();
        location.zone.clone_into(&mut face.zone);
        location.address.clone_into(&mut face.address);
        face.node = node;

        let provenance_of = |field: &str| {
            let from = reading.sources.get(field)?.clone();
            Some(Provenance { field: field.to_owned(), from })
        };
        face.provenance = ["serial", "mac"].into_iter().filter_map(provenance_of).collect();
    }

    face.first_ms = face.first_ms.min(location.at_ms);
    face.last_ms = face.last_ms.max(location.at_ms);
    if let Some(total) = reading.counters.total {
        face.low = Some(face.low.map_or(total, |low| low.min(total)));
        face.high = Some(face.high.map_or(total, |high| high.max(total)));
    }
}

/// Records the model that a face reports, if any, and keeps those that it reported at other times.
fn record_model(face: &mut FaceRow, model: String, is_latest: bool) {
    if model.is_empty() || model == face.model {
        return;
    }

    let former = if is_latest { std::mem::replace(&mut face.model, model) } else { model };
    if !former.is_empty() && !face.models.contains(&former) {
        face.models.push(former);
        // Sorted, so that the order of the readings does not matter.
        face.models.sort();
        face.models.truncate(MAX_FORMER_MODELS);
    }
}

/// Adds a total to its month's range. A total of 0 is ignored, because the device may be booting.
fn record_total(face: &mut FaceRow, at_ms: u64, total: Option<u64>) {
    let Some(total) = total.filter(|total| *total > 0) else { return };

    match face.months.iter_mut().find(|month| month.first_ms / MONTH_MS == at_ms / MONTH_MS) {
        Some(month) => {
            month.first_ms = month.first_ms.min(at_ms);
            month.last_ms = month.last_ms.max(at_ms);
            month.low = month.low.min(total);
            month.high = month.high.max(total);
        }
        None => {
            face.months.push(Counted { first_ms: at_ms, last_ms: at_ms, low: total, high: total });
            face.months.sort_by_key(|month| std::cmp::Reverse(month.first_ms));
            face.months.truncate(MAX_MONTHS);
        }
    }
}
