//! Checks of the nodes' routes to the segments, and for segments that wait for the operator's decision.

use std::collections::{BTreeMap, BTreeSet};

use quire_coordinator::discovery::routers::SegmentVerdict;
use quire_coordinator::discovery::segments::{self, NodeZones};
use quire_coordinator::network::block;
use quire_coordinator::network::topology::ReachMap;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::ANY_ZONE;
use quire_proto::message;
use quire_proto::store::{Member, Reach, ReachRow, SegmentRow, UnitRow};

use super::{DoctorFinding, pluralize};

const CHECK: &str = "segments";

/// Checks the plan and the nodes' reachability reports.
pub(super) fn check(
    tables: &impl TableRead,
    members: &[Member],
    discovery: &DiscoverySettings,
) -> Result<Vec<DoctorFinding>, TableError> {
    let mut found = check_assignment(&rows::units(tables)?, &rows::reaches(tables)?, members);
    found.extend(check_undecided(&rows::segments(tables)?, discovery));
    Ok(found)
}

/// Reports segments to which the nodes have only some routes. One that no node reaches is a doubt.
fn check_assignment(units: &[UnitRow], reaches: &[ReachRow], members: &[Member]) -> Vec<DoctorFinding> {
    let segments: BTreeSet<(&str, &str)> =
        units.iter().map(|unit| (unit.segment.as_str(), unit.zone.as_str())).collect();
    let wholly_reached = reached(reaches, members, |reach| reach.reachable);
    let reached_at_all =
        reached(reaches, members, |reach| reach.reachable || reach.partly_routed || !reach.links.is_empty());

    let is_partly_reached =
        |segment: &&(&str, &str)| wholly_reached.get(*segment) != reached_at_all.get(*segment);
    let mut found = Vec::from_iter(segments.iter().filter(is_partly_reached).map(|(segment, _)| {
        let what = message::network_partly_reachable();
        let fix =
            "give a node a route there, or name only what it reaches; `quire reachability` lists the links";
        DoctorFinding::note(CHECK, what, fix).about(*segment)
    }));

    if found.is_empty() && units.iter().all(|unit| unit.node > 0 || block::range_count(unit) == 0) {
        let what = match units.iter().map(block::range_count).sum::<u64>() {
            0 => "none is searched yet".to_owned(),
            count => format!(
                "{}, {}, each with a node",
                pluralize(segments.len() as u64, "network", "networks"),
                pluralize(count, "address range", "address ranges")
            ),
        };
        found.push(DoctorFinding::ok(CHECK, what));
    }
    found
}

/// Whether any node reaches a segment, by segment and zone: the same prefix in another zone is another network. A segment
/// that no node has measured has no entry.
fn reached<'r>(
    reaches: &'r [ReachRow],
    members: &'r [Member],
    is_reached: impl Fn(&Reach) -> bool,
) -> BTreeMap<(&'r str, &'r str), bool> {
    let zones: BTreeMap<u64, &str> = members.iter().map(|member| (member.id, member.zone.as_str())).collect();

    let mut reached = BTreeMap::new();
    for row in reaches {
        let Some(reach) = &row.reach else { continue };
        let Some(zone) = zones.get(&row.node) else { continue };
        for zone in [*zone, ANY_ZONE] {
            *reached.entry((reach.segment.as_str(), zone)).or_insert(false) |= is_reached(reach);
        }
    }
    reached
}

/// Reports discovered segments that are not searched yet because of `accept = "ask"`.
fn check_undecided(segments: &[SegmentRow], discovery: &DiscoverySettings) -> Option<DoctorFinding> {
    let evaluated = segments::evaluate(segments, discovery, &ReachMap::new(), &NodeZones::new());
    let is_undecided = |(row, evaluated): &&(&SegmentRow, segments::EvaluatedSegment)| {
        row.decision.is_empty() && evaluated.verdict == SegmentVerdict::Asks
    };
    let count = evaluated.iter().filter(is_undecided).count() as u64;

    let what = if count == 1 { message::network_undecided() } else { message::networks_undecided(count) };
    let fix = "`quire segments` lists what was found: accept or refuse it, or change `accept` in [discovery]";
    (count > 0).then(|| DoctorFinding::note(CHECK, what, fix))
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;
    use quire_proto::store::{FoundSegment, SegmentWay};

    use super::*;
    use crate::doctor::FindingState;

    fn member(id: u64, zone: &str) -> Member {
        Member { id, zone: zone.into(), ..Member::default() }
    }

    fn discovery(text: &str) -> DiscoverySettings {
        Settings::parse(&format!("[discovery]\n{text}")).unwrap().discovery
    }

    #[test]
    fn doctor_notes_a_network_that_the_nodes_reach_only_in_part() {
        let unit = |segment: &str, zone: &str, node| UnitRow {
            segment: segment.into(),
            zone: zone.into(),
            node,
            ..UnitRow::default()
        };
        let reach = |node, segment: &str, reachable| ReachRow {
            node,
            reach: Some(Reach { segment: segment.into(), reachable, ..Reach::default() }),
        };
        let members = [member(1, "a"), member(2, "b")];
        let findings = |units: &[UnitRow], reaches: &[ReachRow]| check_assignment(units, reaches, &members);

        let good = findings(&[unit("10.1.0.0/24", "a", 1)], &[reach(1, "10.1.0.0/24", true)]);
        assert_eq!(
            (good[0].state, good[0].what.as_str()),
            (FindingState::Ok, "1 network, 1 address range, each with a node")
        );

        assert!(findings(&[unit("10.3.0.0/24", "c", 0)], &[]).is_empty(), "its doubt is the finding");

        let inside =
            Reach { segment: "10.1.0.0/24".into(), links: vec!["10.1.0.0/25".into()], ..Reach::default() };
        let part = findings(&[unit("10.1.0.0/24", "a", 1)], &[ReachRow { node: 1, reach: Some(inside) }]);
        assert_eq!((part.len(), part[0].state), (1, FindingState::Note), "{part:?}");
    }

    #[test]
    fn doctor_notes_an_undecided_network_only_if_the_accept_setting_is_ask() {
        let row = |prefix: &str, decision: &str| SegmentRow {
            prefix: prefix.into(),
            decision: decision.into(),
            ways: vec![SegmentWay { node: 1, found: Some(FoundSegment::default()) }],
            ..SegmentRow::default()
        };
        let rows = [row("10.1.0.0/24", ""), row("10.2.0.0/24", segments::REFUSED)];

        let finding = check_undecided(&rows, &discovery("hops = 1\naccept = \"ask\"")).unwrap();
        assert!(
            finding.state == FindingState::Note && finding.what.starts_with("1 network that was found is"),
            "{finding:?}"
        );
        assert_eq!(check_undecided(&rows, &discovery("hops = 1")), None);
    }
}
