//! Conversion between the planner and the store: reads a `PlanView` from the tables, and turns the planner's
//! changes into a `Plan` command.

use std::collections::BTreeMap;

use quire_proto::id::{Epoch, Millis, NodeId, UnitId};
use quire_proto::store::{Grant, Member, Plan, UnitRow};

use super::printers::PrinterMap;
use super::units::units_with_found;
use super::{CurrentUnit, NodeView, PlanChange, PlanView, ResolvedPlacement, UnitSpec};
use crate::discovery::segments;
use crate::network::topology::with_found_distances;
use crate::settings::{self, Settings};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

impl PlanView {
    /// Reads the view at `now` from the tables. The caller supplies the state of the nodes.
    pub fn read(
        tables: &impl TableRead,
        settings: &Settings,
        nodes: Vec<NodeView>,
        now: Millis,
    ) -> Result<PlanView, TableError> {
        let segments = rows::segments(tables)?;
        let (reach, links) = rows::reach_map(tables)?;
        let reach = with_found_distances(reach, &segments);
        let members = rows::members(tables)?;
        let found = segments::select(&segments, &settings.discovery, &reach, &segments::zones(&members));
        let units = rows::units(tables)?;

        let cut = units_with_found(settings, &found);

        // A single node has nothing to choose, but may have to take printers back from a former member.
        let has_choice = nodes.len() > 1 || units.iter().any(|unit| !unit.readers.is_empty());
        let printers =
            PrinterMap::read(tables, if has_choice { &units } else { &[] }, settings.metering.every_ms)?;

        let mut view = PlanView {
            printers,
            current: units.iter().filter_map(current_unit).collect(),
            wanted: cut.units,
            blocks: BTreeMap::new(),
            nodes,
            placements: placements(settings, &members),
            reach,
            links,
            now,
        };
        view.add_blocks(tables, cut.blocks, &units, &settings.discovery.schedule)?;
        Ok(view)
    }
}

impl UnitSpec {
    pub(super) fn of_row(row: &UnitRow) -> Option<UnitSpec> {
        Some(UnitSpec {
            zone: row.zone.clone(),
            prefix: row.prefix.parse().ok()?,
            segment: row.segment.parse().ok()?,
        })
    }
}

impl NodeView {
    /// A member as the planner sees it. `since` is when `alive` last changed.
    pub fn of(member: &Member, alive: bool, since: Millis) -> NodeView {
        NodeView {
            id: NodeId(member.id),
            zone: member.zone.clone(),
            alive,
            since,
            draining: member.draining,
            witness: member.witness,
            can_collect: member.trouble.is_empty(),
            behind: false,
            stalled: false,
        }
    }
}

/// The command that applies these changes under a claim.
pub fn to_command(claim: Epoch, changes: &[PlanChange]) -> Plan {
    let mut plan = Plan { claim: claim.0, ..Plan::default() };
    for change in changes {
        match change {
            PlanChange::Grant { unit, node, spec, cost, hops, hand_over, readers, block } => {
                plan.grants.push(Grant {
                    unit: unit.to_string(),
                    node: node.0,
                    zone: spec.zone.clone(),
                    prefix: spec.prefix.to_string(),
                    segment: spec.segment.to_string(),
                    cost: *cost,
                    hops: *hops,
                    hand_over: *hand_over,
                    readers: readers.clone(),
                    block: block.as_deref().cloned(),
                })
            }
            PlanChange::Drop { unit } => plan.drop_units.push(unit.to_string()),
        }
    }
    plan
}

fn current_unit(row: &UnitRow) -> Option<(UnitId, CurrentUnit)> {
    let id: UnitId = row.unit.parse().ok()?;
    let segment = row.segment.parse().ok()?;
    let current = CurrentUnit {
        owner: NodeId(row.node),
        cost: row.cost,
        granted_at: Millis(row.granted_at_ms),
        segment,
    };
    Some((id, current))
}

/// The operator's placements, with node names resolved to ids. Nodes that are not members are left out.
pub(super) fn placements(settings: &Settings, members: &[Member]) -> Vec<ResolvedPlacement> {
    let id_of =
        |name: &String| members.iter().find(|member| member.name == *name).map(|member| NodeId(member.id));
    let resolve = |placement: &settings::Placement| ResolvedPlacement {
        segment: placement.segment,
        zone: placement.zone.clone(),
        pin: placement.pin.as_ref().and_then(id_of),
        forbid: placement.forbid.iter().filter_map(id_of).collect(),
    };
    settings.placements.iter().map(resolve).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::topology::{ReachMap, SegmentReach};
    use quire_proto::store::SegmentRow;
    use quire_proto::store::{FoundSegment, SegmentWay};

    fn found(prefix: &str, node: u64, hops: u32) -> SegmentRow {
        let found = FoundSegment { prefix: prefix.to_owned(), hops, ..FoundSegment::default() };
        SegmentRow {
            prefix: prefix.to_owned(),
            ways: vec![SegmentWay { node, found: Some(found) }],
            ..SegmentRow::default()
        }
    }

    #[test]
    fn planner_prefers_measured_hop_counts_to_those_from_router_discovery() {
        let found = [found("10.2.0.0/24", 1, 2), found("10.3.0.0/24", 2, 3)];
        let route = SegmentReach { hops: Some(4), reachable: true, partly_routed: false };
        let measured = ReachMap::from([("10.2.0.0/24".parse().unwrap(), [(NodeId(1), route)].into())]);

        let map = with_found_distances(measured, &found);

        assert_eq!(map[&"10.2.0.0/24".parse().unwrap()][&NodeId(1)].hops, Some(4));
        assert_eq!(map[&"10.3.0.0/24".parse().unwrap()][&NodeId(2)].hops, Some(3));
    }

    #[test]
    fn range_pin_and_forbid_rules_ignore_nodes_that_are_not_cluster_members() {
        let text = "[[placement]]\nsegment = \"10.1.0.0/16\"\npin = \"n1\"\nforbid = [\"n2\", \"gone\"]";
        let settings = Settings::parse(text).unwrap();
        let member = |id: u64, name: &str| Member { id, name: name.into(), ..Member::default() };

        let resolved = placements(&settings, &[member(7, "n1"), member(8, "n2")]);
        assert_eq!((resolved[0].pin, resolved[0].forbid.as_slice()), (Some(NodeId(7)), &[NodeId(8)][..]));
        assert_eq!(placements(&settings, &[])[0].pin, None);
    }
}
