//! The wording of a fail-over, for a node's log and for the timeline of both consoles.

use crate::text::{counted, format_duration};
use crate::upstream::ReportedTakeover;

/// The reason of a move that no failure caused.
pub const REBALANCING: &str = "to even out the work, or for a better route";

/// What happened: `n2 took the lead from n1`.
pub fn what(takeover: &ReportedTakeover) -> String {
    let ReportedTakeover { node, former, .. } = takeover;
    let ranges = counted(&takeover.range_count, "address range");

    match (takeover.kind.as_str(), former.as_str(), node.as_str()) {
        ("leader", "", _) => format!("{node} took the lead"),
        ("leader", ..) if node == former => format!("{node} took the lead again"),
        ("leader", ..) => format!("{node} took the lead from {former}"),
        ("replacement", ..) if node == former => {
            format!("{node} rejoined, and gets the cluster's data again")
        }
        ("replacement", ..) => format!("{node} joined in place of {former}"),
        (_, "", "") => format!("{ranges} changed their owner"),
        (_, "", _) => format!("{node} took {ranges}"),
        (_, _, "") => format!("{ranges} of {former} lost their owner"),
        _ => format!("{ranges} moved from {former} to {node}"),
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
