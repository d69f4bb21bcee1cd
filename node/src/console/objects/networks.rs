//! The JSON objects for units and for the nodes' routes to networks.

use quire_cluster::clock;
use quire_coordinator::schedule::progress;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::{Reach, ReachRow, UnitRow};
use quire_web::api::{ApiTime, non_empty_list};
use serde::Serialize;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{NodeNames, milliseconds, node_name};

/// An address range: a part of a network, at most a /24, that one node owns at a time.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Unit)]
pub(crate) struct UnitObject {
    /// `ZONE:PREFIX`.
    unit: String,
    zone: String,
    segment: String,
    hops: Option<u32>,
    /// The owner.
    node: Option<String>,
    epoch: u64,
    /// The working time that the address range takes, in milliseconds a day.
    cost: u64,
    /// `unassigned`, `waiting`, `sweeping` or `swept`.
    state: &'static str,
    swept_at: Option<ApiTime>,
    /// The part of its addresses that the latest sweep has asked, from 0 to 1.
    coverage: f64,
    devices: u64,
    /// Addresses that answered.
    responders: u64,
    /// The estimated time left, during the second pass of a sweep.
    seconds_left: Option<u64>,
}

impl UnitObject {
    pub(crate) fn new(row: UnitRow, names: &NodeNames) -> Self {
        let sweep = row.sweep.clone().unwrap_or_default();
        let state = if row.node == 0 {
            "unassigned"
        } else if sweep.total > 0 && !sweep.finished {
            "sweeping"
        } else if row.swept_at_ms > 0 {
            "swept"
        } else {
            "waiting"
        };
        let coverage = match sweep.total {
            // The unit has no addresses to sweep except those of routers, which were asked earlier.
            0 if sweep.finished => 1.0,
            0 => 0.0,
            total => f64::from(sweep.done) / f64::from(total),
        };

        UnitObject {
            seconds_left: progress::seconds_left(&row, clock::now()),
            devices: rows::active_devices_in(&row).into(),
            unit: row.unit,
            zone: row.zone,
            segment: row.prefix,
            hops: row.hops,
            node: node_name(names, row.node),
            epoch: row.epoch,
            cost: row.cost,
            state,
            swept_at: ApiTime::known(row.swept_at_ms),
            coverage: (coverage * 1000.0).round() / 1000.0,
            responders: sweep.responders.into(),
        }
    }
}

/// One node's route to one network.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = Reachability)]
pub(crate) struct ReachabilityObject {
    node: String,
    alive: bool,
    segment: String,
    /// The node is online and has a route.
    reachable: bool,
    /// True if known devices there do not answer this node.
    silent: Option<bool>,
    hops: Option<u32>,
    links: Option<Vec<String>>,
    /// How long devices there take to answer.
    rtt_ms: Option<f64>,
    lost_percent: Option<f64>,
    measured_at: Option<ApiTime>,
}

impl ReachabilityObject {
    /// `None` for a row without a measurement. A node that is down reaches nothing.
    pub(crate) fn new(row: ReachRow, names: &NodeNames, is_alive: impl Fn(NodeId) -> bool) -> Option<Self> {
        let reach = row.reach?;
        let alive = is_alive(NodeId(row.node));

        Some(ReachabilityObject {
            node: node_name(names, row.node)?,
            alive,
            reachable: alive && reach.reachable,
            silent: reach.silent.then_some(true),
            hops: reach.hops,
            rtt_ms: rtt_ms(&reach),
            lost_percent: lost_percent(&reach),
            measured_at: ApiTime::known(reach.measured_at_ms),
            segment: reach.segment,
            links: non_empty_list(reach.links),
        })
    }
}

/// Returns the round-trip time of a route.
pub(crate) fn rtt_ms(reach: &Reach) -> Option<f64> {
    reach.rtt_us.and_then(|us| milliseconds(us.into()))
}

/// Returns the packet loss of a route.
pub(crate) fn lost_percent(reach: &Reach) -> Option<f64> {
    reach.loss_per_mille.map(|loss| f64::from(loss) / 10.0)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;

    use super::*;

    #[test]
    fn finished_sweep_of_an_address_range_without_hosts_has_full_coverage() {
        let coverage = |finished, total, done| {
            let sweep = Some(SweepMark { finished, total, done, ..SweepMark::default() });
            let row = UnitRow { sweep, ..UnitRow::default() };
            UnitObject::new(row, &NodeNames::new()).coverage
        };

        assert_eq!((coverage(false, 0, 0), coverage(true, 0, 0)), (0.0, 1.0));
        assert_eq!(coverage(false, 4, 1), 0.25);
    }

    #[test]
    fn reachability_json_shows_a_network_as_unreachable_from_a_node_that_is_down() {
        for (node, alive) in [(1, true), (2, false)] {
            let row = ReachRow { node, reach: Some(Reach { reachable: true, ..Reach::default() }) };
            let route = ReachabilityObject::new(row, &NodeNames::new(), |node| node == NodeId(1)).unwrap();
            assert_eq!((route.alive, route.reachable), (alive, alive));
        }
    }
}
