//! The wording of a cluster's fail-overs. `templates/timeline.html` shows it.

pub use quire_proto::message::takeover::{took, what};
use quire_proto::upstream::ReportedTakeover;

use crate::grouped;

/// Entries that a page shows until the user asks for more.
pub const RECENT_ENTRIES: usize = 4;

/// The listed ranges, and how many more there are. Empty if none is listed.
pub fn ranges(takeover: &ReportedTakeover) -> String {
    let listed = takeover.ranges.join(", ");

    match takeover.range_count.saturating_sub(takeover.ranges.len() as u64) {
        more if more > 0 && !listed.is_empty() => format!("{listed} and {} more", grouped(&more)),
        _ => listed,
    }
}
