//! The wording of a cluster's fail-overs. `templates/timeline.html` shows it.

use quire_proto::upstream::ReportedTakeover;

use crate::{counted, format_duration, grouped};

/// Entries that a page shows until the user asks for more.
pub const RECENT_ENTRIES: usize = 4;

/// What happened: `n2 took the lead from n1`.
pub fn what(takeover: &ReportedTakeover) -> String {
    let ReportedTakeover { node, former, .. } = takeover;
    let ranges = counted(&takeover.range_count, "address range");

    match (takeover.kind.as_str(), former.as_str(), node.as_str()) {
        ("leader", "", _) => format!("{node} took the lead"),
        ("leader", ..) if node == former => format!("{node} took the lead again"),
        ("leader", ..) => format!("{node} took the lead from {former}"),
        (_, "", _) => format!("{node} took {ranges}"),
        (_, _, "") => format!("{ranges} of {former} lost their owner"),
        _ => format!("{ranges} moved from {former} to {node}"),
    }
}

/// The listed ranges, and how many more there are. Empty if none is listed.
pub fn ranges(takeover: &ReportedTakeover) -> String {
    let listed = takeover.ranges.join(", ");

    match takeover.range_count.saturating_sub(takeover.ranges.len() as u64) {
        more if more > 0 && !listed.is_empty() => format!("{listed} and {} more", grouped(&more)),
        _ => listed,
    }
}

/// How long it took: `850 ms`, `2.4 s`, `3 min`. Empty if that is not known.
pub fn took(takeover: &ReportedTakeover) -> String {
    match takeover.took_ms {
        None => String::new(),
        Some(ms @ ..1_000) => format!("{ms} ms"),
        Some(ms @ ..60_000) => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        Some(ms) => format_duration(ms / 1_000),
    }
}
