//! The handler of `quire plan --explain`: the reasons for the assignment of an address's unit, for who searches it, and for
//! who reads the printer there.

mod searches;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use quire_cluster::clock;
use quire_coordinator::network::topology;
use quire_coordinator::planner::{self, NodeView, OwnerCandidate, PlanChange, PlanView, UnitExplanation};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{ranges, rows};
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Reach, ReachRow};
use quire_web::api::ApiTime;

use super::control::messages::{ExplainedNode, ExplainedUnit};
use super::control::{ApiError, JsonResult, bad_request};
use super::why::AddressExplainer;
use super::{ConsoleState, objects};

/// Responds with the unit that holds an address, its owner, and the planner's verdict on every node. If several zones
/// have the address, the units of the other zones are in `others`.
pub(super) async fn explain(
    State(state): State<Arc<ConsoleState>>,
    Path(address): Path<IpAddr>,
) -> JsonResult<ExplainedUnit> {
    let address = address.to_canonical();
    let settings = state.cluster.settings().map_err(ApiError::internal)?.unwrap_or_default();
    let excluded = settings.discovery.exclude.iter().find(|prefix| prefix.contains(&address));

    let mut units = explain_units(&state.cluster.view(), &settings, address)?.into_iter();
    let Some(first) = units.next() else {
        return Err(bad_request(match excluded {
            Some(prefix) => format!("{address} is never asked: [discovery] exclude has {prefix}"),
            None => format!("{address} is not in a network that is searched"),
        }));
    };
    Ok(Json(ExplainedUnit { others: units.collect(), excluded: excluded.copied(), ..first }))
}

/// Explains each unit that holds the address, sorted by zone.
fn explain_units(
    tables: &impl TableRead,
    settings: &Settings,
    address: IpAddr,
) -> Result<Vec<ExplainedUnit>, TableError> {
    let meta = rows::meta(tables)?;
    let names = objects::node_names(tables)?;
    let node_view =
        |member: &Member| NodeView::of(member, rows::node_liveness(&meta, member.id).is_some(), Millis(0));
    let nodes = rows::members(tables)?.iter().map(node_view).collect();
    let view = PlanView::read(tables, settings, nodes, clock::now())?;
    let addresses = AddressExplainer::new(tables, settings)?;

    let explain_unit = |unit: &UnitExplanation| {
        let reader = addresses.reader_at(&unit.spec.zone, address)?;
        let mut searches = searches::of_range(tables, settings, &unit.unit)?;
        let mut candidates = Vec::with_capacity(unit.candidates.len());
        for candidate in &unit.candidates {
            let key = rows::reach_key(candidate.node, &unit.spec.segment.to_string());
            let row: Option<ReachRow> = tables.row(Table::Reach, &key)?;
            let reported = row.and_then(|row| row.reach).unwrap_or_default();
            let searches = searches.remove(&candidate.node.0).unwrap_or_default();
            let mut explained = explain_candidate(&view, unit, candidate, &reported, &names);
            if reader.as_ref().is_some_and(|reader| reader.unanswered.contains(&candidate.node)) {
                explained.reachable = Some(false);
            }
            candidates.push(ExplainedNode { searches, ..explained });
        }

        let owner = view.nodes.iter().find(|node| node.id == unit.owner);
        let rules = settings.discovery.rules.at(owner.map_or(&unit.spec.zone, |node| &node.zone), address);

        Ok(ExplainedUnit {
            search_window: objects::SearchWindowObject::of(rules),
            rate: rules.rate.map(|rate| rate.packets_per_second),
            address,
            unit: unit.unit.to_string(),
            node: names.get(&unit.owner.0).cloned(),
            epoch: ranges::unit(tables, &unit.unit)?.map(|row| row.epoch),
            granted_at: unit.granted_at.map(|at| ApiTime(at.0)),
            reader: reader.as_ref().map(|reader| reader.node.clone()),
            reader_reason: reader.map(|reader| reader.reason),
            candidates,
            others: Vec::new(),
            excluded: None,
        })
    };
    planner::explain(&view, address).units.iter().map(explain_unit).collect()
}

/// Runs the planner for `nodes`. Returns how many units would have no node, and how many there are in all.
pub(super) fn count_unassigned(
    tables: &impl TableRead,
    settings: &Settings,
    nodes: Vec<NodeView>,
) -> Result<(usize, usize), TableError> {
    let view = PlanView::read(tables, settings, nodes, clock::now())?;

    let mut owners: BTreeMap<_, _> =
        view.current.iter().map(|(unit, row)| (unit.clone(), row.owner)).collect();
    for change in planner::plan(&view) {
        match change {
            PlanChange::Grant { unit, node, .. } => owners.insert(unit, node),
            PlanChange::Drop { unit } => owners.remove(&unit),
        };
    }

    let unassigned = owners.iter().filter(|(_, owner)| **owner == NodeId::UNASSIGNED);
    let unassigned = unassigned.map(|(unit, _)| view.range_count(unit)).sum();
    Ok((unassigned, owners.keys().map(|unit| view.range_count(unit)).sum()))
}

/// Describes the planner's verdict on a node, and what the node `reported` about its path to the unit's network.
fn explain_candidate(
    view: &PlanView,
    unit: &UnitExplanation,
    candidate: &OwnerCandidate,
    reported: &Reach,
    names: &objects::NodeNames,
) -> ExplainedNode {
    let node = view.nodes.iter().find(|node| node.id == candidate.node);
    let reach = view.reach.get(&unit.spec.segment).and_then(|by_node| by_node.get(&candidate.node));
    let (_, reaches_any) = topology::reach_of_unit(reported, &unit.spec.prefix.to_string());

    ExplainedNode {
        node: names.get(&candidate.node.0).cloned(),
        verdict: candidate.verdict.to_string(),
        alive: node.is_some_and(|node| node.alive),
        draining: node.is_some_and(|node| node.draining),
        reachable: reach.map(|reach| reach.reachable || reaches_any),
        hops: view.distance(candidate.node, &unit.spec).hops(),
        rtt_ms: objects::rtt_ms(reported),
        lost_percent: objects::lost_percent(reported),
        units: view.current.values().filter(|row| row.owner == candidate.node).count(),
        searches: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::store::UnitRow;
    use serde_json::{Value, json};

    use super::*;

    const NET: &str = "10.1.0.0/24";

    #[test]
    fn range_ownership_explanation_covers_every_zone_that_contains_the_address() {
        let member = |id: u64, zone: &str| {
            let row = Member { id, name: format!("n{id}"), zone: zone.into(), ..Member::default() };
            (Table::Members, rows::number_key(id).to_vec(), row.encode_to_vec())
        };
        let unit = |zone: &str, node: u64| {
            let unit = format!("{zone}:{NET}");
            let row = UnitRow {
                unit: unit.clone(),
                segment: NET.to_owned(),
                node,
                epoch: 30 + node,
                ..UnitRow::default()
            };
            (Table::Units, unit.into_bytes(), row.encode_to_vec())
        };
        let reach = Reach { segment: NET.into(), reachable: true, rtt_us: Some(12_000), ..Reach::default() };
        let reach = ReachRow { node: 1, reach: Some(reach) };
        let reach = (Table::Reach, rows::reach_key(NodeId(1), NET), reach.encode_to_vec());
        let stored = [member(1, "a"), member(2, "b"), unit("a", 1), unit("b", 2), reach];
        let mut tables = MemoryTables::default();
        tables.commit(stored.into_iter().map(|(table, key, row)| (table, key.into(), Some(row.into()))));

        let segment = |zone: &str| format!("{{ prefix = \"{NET}\", zone = \"{zone}\" }}");
        let text = format!("[discovery]\nsegments = [{}, {}]", segment("a"), segment("b"));
        let settings = Settings::parse(&text).unwrap();

        let explained = explain_units(&tables, &settings, "10.1.0.7".parse().unwrap()).unwrap();
        let explained: Vec<Value> = explained.iter().map(|unit| json!(unit)).collect();
        let owners: Vec<Value> =
            explained.iter().map(|unit| json!([unit["unit"], unit["node"], unit["epoch"]])).collect();
        assert_eq!(owners, [json!(["a:10.1.0.0/24", "n1", 31]), json!(["b:10.1.0.0/24", "n2", 32])]);
        assert_eq!(explained[1]["candidates"][0]["verdict"], "is in another zone");
        let rtts = [0_usize, 1].map(|node| explained[0]["candidates"][node]["rtt_ms"].clone());
        assert_eq!(rtts, [json!(12.0), Value::Null]);
        assert!(explain_units(&tables, &settings, "10.2.0.7".parse().unwrap()).unwrap().is_empty());

        let unassigned = |drained: &[u64]| {
            let node = |member: &Member| {
                let draining = drained.contains(&member.id);
                NodeView { draining, ..NodeView::of(member, true, Millis(0)) }
            };
            let nodes = rows::members(&tables).unwrap().iter().map(node).collect();
            count_unassigned(&tables, &settings, nodes).unwrap()
        };
        assert_eq!([unassigned(&[]), unassigned(&[1]), unassigned(&[1, 2])], [(0, 2), (1, 2), (2, 2)]);
    }
}
