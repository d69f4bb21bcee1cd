//! Detection of stale reachability rows: those for segments that are no longer in use.

use std::collections::{BTreeMap, BTreeSet};

use quire_coordinator::planner::UnitSpec;
use quire_coordinator::settings::Settings;
use quire_proto::id::UnitId;
use quire_proto::store::{ReachRow, SegmentRow};

/// Returns the reported segments that are not in the settings, were not found by hop discovery, and belong to no unit.
pub(super) fn stale_segments(
    rows: &[ReachRow],
    settings: &Settings,
    found: &[SegmentRow],
    wanted: &BTreeMap<UnitId, UnitSpec>,
) -> Vec<String> {
    let mut known: BTreeSet<String> = found.iter().map(|row| row.prefix.clone()).collect();
    known.extend(settings.discovery.segments.iter().map(|segment| segment.prefix.to_string()));

    let reported: BTreeSet<&str> =
        rows.iter().filter_map(|row| row.reach.as_ref()).map(|reach| reach.segment.as_str()).collect();
    let mut unknown: Vec<String> =
        reported.into_iter().filter(|segment| !known.contains(*segment)).map(ToOwned::to_owned).collect();

    if !unknown.is_empty() {
        let segments: BTreeSet<_> = wanted.values().map(|spec| spec.segment).collect();
        let planned: BTreeSet<String> = segments.iter().map(ToString::to_string).collect();
        unknown.retain(|segment| !planned.contains(segment));
    }
    unknown
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::store::Reach as Reported;

    fn row(node: u64, segment: &str, hops: Option<u32>) -> ReachRow {
        let reach = Reported {
            segment: segment.to_owned(),
            hops,
            reachable: true,
            measured_at_ms: 1,
            ..Reported::default()
        };
        ReachRow { node, reach: Some(reach) }
    }

    #[test]
    fn reachability_row_is_stale_if_its_segment_is_neither_configured_nor_discovered() {
        let settings = Settings::parse("[discovery]\nsegments = [\"10.1.0.0/24\"]").unwrap();
        let rows = [row(1, "10.1.0.0/24", None), row(1, "10.2.0.0/24", None), row(2, "10.9.0.0/24", None)];
        let found = [SegmentRow { prefix: "10.2.0.0/24".to_owned(), ..SegmentRow::default() }];
        let wanted = quire_coordinator::planner::units(&settings);

        assert_eq!(stale_segments(&rows, &settings, &found, &wanted), ["10.9.0.0/24"]);
    }
}
