//! Schedule of cross-sweeps: occasional sweeps of a unit that another node owns.
//!
//! A firewall may let only one node reach the printers of a segment. If another node owns the units, it finds
//! nothing, and while no device is known there, the nodes cannot tell which of them would get answers. So the
//! other nodes that could own such a unit sweep it too, but rarely. A move of the unit changes no turn, and its new
//! owner waits for the schedule, so neither a restart nor a fail-over repeats a sweep.
//!
//! A cross-sweep leaves the plan as it is. A device that it finds is known from then on, which shows which
//! nodes get answers, and the planner moves the units to such a node (`unit_probes`). Until the unit has
//! moved, its owner does not report the device as silent. Handing empty units from node to node instead would
//! move them for ever.
//!
//! Each node's turn follows from the unit's row and a hash, so nothing is negotiated or stored.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::UnitRow;

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, known_devices, rank};
use crate::discovery::routers;
use crate::settings::{DiscoverySettings, Settings};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// A unit gets at most two cross-sweeps in this many milliseconds. If more than three nodes could own it,
/// they take turns. Otherwise the traffic into an empty network would grow with the number of nodes.
pub const CROSS_SWEEP_PERIOD_MS: u64 = 7 * rows::DAY_MS;

/// The minimum delay of the first cross-sweep after a unit was first granted or a sweep of it was requested, so that the
/// owner sweeps it first. The first cross-sweeps then come at two a day.
const FIRST_AFTER_MS: u64 = 3_600_000;

/// The time at which a node cross-sweeps a unit. Turns are taken in this type's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CrossSweepTurn {
    pub at: Millis,
    pub unit: String,
}

/// The first turn of node `me` after `last` and not after `now`. Only units whose owner found nothing, in segments
/// without known devices, have turns.
pub fn next_cross_sweep(
    tables: &impl TableRead,
    settings: &Settings,
    me: NodeId,
    last: &CrossSweepTurn,
    now: Millis,
) -> Result<Option<CrossSweepTurn>, TableError> {
    let members = rows::members(tables)?;
    let Some(member) = members.iter().find(|member| member.id == me.0) else { return Ok(None) };
    let me = NodeView::of(member, true, Millis(0));
    if !me.is_eligible() {
        return Ok(None);
    }

    // The view needs no nodes: other nodes affect a rank only where known devices answer them.
    let (reach, links) = rows::reach_map(tables)?;
    let placements = placements(settings, &members);
    let view = PlanView { reach, links, placements, now, ..PlanView::default() };

    let collectors = members.iter().filter(|member| !member.witness);
    let cluster_size = collectors.clone().count();
    let zone_size = collectors.filter(|member| member.zone == me.zone).count();

    let mut due_turns = BTreeMap::new();
    tables.each(Table::Units, &[], |_, unit: UnitRow| {
        let node_count = if unit.zone == ANY_ZONE { cluster_size } else { zone_size };
        if let Some(turn) = latest_turn(&unit, me.id, node_count, now)
            && turn > *last
            && may_cross_sweep(&view, &me, &unit)
        {
            due_turns.insert(turn, unit.segment);
        }
        true
    })?;

    let mut segments_with_devices = BTreeSet::new();
    for (turn, segment) in due_turns {
        if segments_with_devices.contains(&segment) {
            continue;
        }
        if !has_known_devices(tables, &me.zone, &segment, &settings.discovery)? {
            return Ok(Some(turn));
        }
        segments_with_devices.insert(segment);
    }
    Ok(None)
}

/// A node's latest turn at a unit that `node_count` nodes could own; `None` before its first turn.
fn latest_turn(unit: &UnitRow, node: NodeId, node_count: usize, now: Millis) -> Option<CrossSweepTurn> {
    let pairs = (node_count as u64 / 2).max(1);
    let every_ms = pairs * CROSS_SWEEP_PERIOD_MS;

    let mut first_ms = first_turn(unit, node, pairs);
    // The unit was granted by a clock that was ahead. Do not wait for that time.
    if first_ms > now.0.saturating_add(every_ms) {
        first_ms %= every_ms;
    }

    let elapsed_ms = now.0.checked_sub(first_ms)?;
    Some(CrossSweepTurn { at: Millis(now.0 - elapsed_ms % every_ms), unit: unit.unit.clone() })
}

/// The time of a node's first turn: within `days` after the unit was first granted or a sweep of it was requested.
fn first_turn(unit: &UnitRow, node: NodeId, days: u64) -> u64 {
    let offset_ms =
        routers::rendezvous_hash(unit.unit.as_bytes(), node) % (days * rows::DAY_MS - FIRST_AFTER_MS);
    rows::planned_at_ms(unit).max(unit.asked_at_ms).saturating_add(FIRST_AFTER_MS + offset_ms)
}

/// Whether another node owns the unit and found nothing there, and this node could own it.
fn may_cross_sweep(view: &PlanView, me: &NodeView, unit: &UnitRow) -> bool {
    let Ok(prefix) = unit.prefix.parse() else { return false };
    let Ok(segment) = unit.segment.parse() else { return false };

    let spec = UnitSpec { zone: unit.zone.clone(), prefix, segment };
    unit.node != me.id.0 && found_nothing(unit) && rank(view, me, &spec).is_some()
}

fn found_nothing(unit: &UnitRow) -> bool {
    unit.swept_at_ms > 0 && unit.sweep.as_ref().is_some_and(|sweep| sweep.responders == 0)
}

fn has_known_devices(
    tables: &impl TableRead,
    zone: &str,
    segment: &str,
    discovery: &DiscoverySettings,
) -> Result<bool, TableError> {
    let Ok(segment) = segment.parse() else { return Ok(false) };

    let mut has_devices = false;
    known_devices(tables, zone, segment, discovery, |_, _| {
        has_devices = true;
        false
    })?;
    Ok(has_devices)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{DeviceRow, Member, Reach, ReachRow, SweepMark};

    use super::*;
    use crate::calendar::Schedule;
    use crate::schedule::progress;
    use crate::schedule::scheduler::{OwnedUnit, Scheduler, TaskLimits};
    use crate::store::tables::MemoryTables;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = rows::DAY_MS;
    const GRANTED: u64 = 1_000 * DAY;

    /// A unit of node 1 whose sweep found nothing.
    fn unit(second: u8) -> UnitRow {
        let prefix = format!("10.{second}.0.0/24");
        UnitRow {
            unit: format!("any:{prefix}"),
            zone: ANY_ZONE.to_owned(),
            segment: prefix.clone(),
            prefix,
            node: 1,
            granted_at_ms: GRANTED,
            swept_at_ms: GRANTED + 1,
            sweep: Some(SweepMark { finished: true, ..SweepMark::default() }),
            ..UnitRow::default()
        }
    }

    fn put_device(tables: &mut MemoryTables, address: &str, expired_at_ms: u64) {
        let index_key = rows::address_index_key(ANY_ZONE, address, address);
        let row = DeviceRow {
            id: address.to_owned(),
            address: address.to_owned(),
            node: 1,
            expired_at_ms,
            ..DeviceRow::default()
        };

        tables.change(|tables| {
            tables.put_bytes(Table::Places, &index_key, row.id.clone().into());
            tables.put(Table::Devices, row.id.as_bytes(), &row);
        });
    }

    /// The units that node `me` cross-sweeps between the times `from` and `to`.
    fn cross_swept_units(
        tables: &MemoryTables,
        settings: &Settings,
        me: u64,
        from: u64,
        to: u64,
    ) -> Vec<String> {
        let mut last = CrossSweepTurn { at: Millis(from), unit: String::new() };
        let mut units = Vec::new();
        while let Some(turn) = next_cross_sweep(tables, settings, NodeId(me), &last, Millis(to)).unwrap() {
            assert!(turn > last);
            units.push(turn.unit.clone());
            last = turn;
        }

        units.sort();
        units
    }

    #[test]
    fn non_owner_sweeps_a_range_only_if_it_could_own_it_and_no_device_is_known_there() {
        let settings =
            Settings::parse("[[placement]]\nsegment = \"10.4.0.0/16\"\nforbid = [\"n2\"]").unwrap();
        let answered = SweepMark { finished: true, responders: 1, ..SweepMark::default() };
        let units = [
            unit(1),
            UnitRow { node: 2, ..unit(2) },
            UnitRow { sweep: Some(answered), ..unit(3) },
            unit(4),
            unit(5),
            unit(6),
            UnitRow { unit: "branch:10.7.0.0/24".into(), zone: "branch".into(), ..unit(7) },
            UnitRow { swept_at_ms: 0, sweep: None, ..unit(8) },
            unit(9),
        ];

        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for id in 1..=3 {
                let name = format!("n{id}");
                let zone = "hq".to_owned();
                let member = Member { id, name, zone, witness: id == 3, ..Member::default() };
                tables.put(Table::Members, &rows::number_key(id), &member);
            }
            for unit in &units {
                tables.put(Table::Units, unit.unit.as_bytes(), unit);
            }
            let reach = Some(Reach { segment: "10.5.0.0/24".into(), ..Reach::default() });
            let route = ReachRow { node: 2, reach };
            tables.put(Table::Reach, &rows::reach_key(NodeId(2), "10.5.0.0/24"), &route);
        });
        put_device(&mut tables, "10.6.0.5:161", 0);
        put_device(&mut tables, "10.9.0.5:161", 1);

        let eligible = ["any:10.1.0.0/24", "any:10.9.0.0/24"];
        let swept_by = |me, from, to| cross_swept_units(&tables, &settings, me, GRANTED + from, GRANTED + to);
        assert!(swept_by(2, 0, HOUR - 1).is_empty(), "its owner comes first");
        assert_eq!(swept_by(2, 0, DAY), eligible);
        assert!(swept_by(2, DAY, 7 * DAY).is_empty());
        assert_eq!(swept_by(2, 7 * DAY, 8 * DAY), eligible);
        assert_eq!(swept_by(2, 0, 100 * DAY), eligible, "missed turns are not made up for");
        assert_eq!(swept_by(1, 0, DAY), ["any:10.2.0.0/24"]);
        assert!(swept_by(3, 0, DAY).is_empty(), "a witness does not sweep");

        let asked = UnitRow { asked_at_ms: GRANTED + 2 * DAY, ..unit(1) };
        tables.change(|tables| tables.put(Table::Units, asked.unit.as_bytes(), &asked));
        assert_eq!(
            cross_swept_units(&tables, &settings, 2, GRANTED + 2 * DAY, GRANTED + 3 * DAY),
            [asked.unit]
        );
    }

    #[test]
    fn move_of_a_range_without_responders_repeats_neither_its_sweep_nor_a_cross_sweep() {
        // The next slot is more than a week away.
        let schedule = Schedule::parse("every 28d").unwrap();
        let is_due = |unit: &UnitRow, after_ms: u64| {
            let now = Millis(GRANTED + after_ms);
            let mut scheduler = Scheduler::new(schedule.clone(), HOUR, TaskLimits { sweeps: 1, reads: 1 });
            scheduler.set_units(&[OwnedUnit::of(&unit.unit.parse().unwrap(), unit)]);
            let due = progress::is_due(unit, &schedule, now);
            assert_eq!(scheduler.poll(now).is_some(), due, "the reported progress matches the scheduler");
            due
        };
        let sweep = Some(SweepMark { started_at_ms: GRANTED + 1, finished: true, ..SweepMark::default() });
        let swept = UnitRow { sweep, planned_at_ms: GRANTED, ..unit(1) };
        let moved = UnitRow { node: 3, granted_at_ms: GRANTED + 2 * DAY, ..swept.clone() };

        assert!(!is_due(&moved, 4 * DAY));
        assert!(is_due(&moved, 29 * DAY));

        let turn = |unit: &UnitRow| latest_turn(unit, NodeId(2), 3, Millis(GRANTED + 4 * DAY)).unwrap();
        assert_eq!(turn(&moved), turn(&swept));
    }

    #[test]
    fn range_gets_at_most_two_sweeps_a_week_by_non_owners_for_any_number_of_nodes() {
        let count_cross_sweeps = |nodes: usize| {
            let now = |day: u64| Millis(GRANTED + day * DAY);
            let turns = |node: u64| -> BTreeSet<CrossSweepTurn> {
                (0..700).filter_map(|day| latest_turn(&unit(1), NodeId(node), nodes, now(day))).collect()
            };
            // The unit is node 1's.
            (2..=nodes as u64).map(|node| turns(node).len()).sum::<usize>()
        };

        assert_eq!([2, 3, 20].map(count_cross_sweeps), [100, 200, 190]);

        let ahead = UnitRow { granted_at_ms: GRANTED + 365 * DAY, ..unit(1) };
        assert!(
            latest_turn(&ahead, NodeId(2), 2, Millis(GRANTED)).is_some(),
            "granted by a clock that was ahead"
        );
    }
}
