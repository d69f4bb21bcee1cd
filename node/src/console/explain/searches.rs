//! Each node's part in the search of a range, with the reason.

use std::collections::BTreeMap;

use quire_cluster::clock;
use quire_coordinator::network::block::{self, Block};
use quire_coordinator::planner::Searchers;
use quire_coordinator::schedule::evidence::ReachEvidence;
use quire_coordinator::schedule::turns::{SearchReason, SurveyDepth, SurveySettings, SweepTurn, UnitTurns};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_coordinator::store::unit_view::UnitView;
use quire_coordinator::store::{ranges, rows, search_log};
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::UnitRow;
use quire_web::api::ApiTime;

use crate::console::control::messages::ExplainedSearch;

const SWEEPS_NOW: &str = "sweeps it now";

fn explained(work: &str, reason: SearchReason, not_before: Option<Millis>) -> ExplainedSearch {
    ExplainedSearch {
        work: work.to_owned(),
        reason: reason.as_str().to_owned(),
        because: reason.in_words().to_owned(),
        not_before: not_before.filter(|at| *at > clock::now()).map(|at| ApiTime(at.0)),
    }
}

/// The node of a range's sweep, and what it does. The shares of a block's next sweep depend on who asks for it, so a range that
/// is finished there has the node of the latest one.
fn sweep_of(turns: UnitTurns<'_>, id: &UnitId) -> (SweepTurn, &'static str) {
    let row = turns.unit.row;
    let work = if search_log::open_sweep(row).is_some() { SWEEPS_NOW } else { "makes its next sweep" };
    let Some(block) = Block::of(row) else { return (turns.sweep_turn(), work) };

    let octet = id.prefix().and_then(block::as_range).map(block::octet_of);
    let share = turns.block_shares(&block).into_iter().find(|share| Some(share.octet) == octet);
    let Some(share) = share else { return (turns.sweep_turn(), work) };

    let is_finished = block.states.get(share.octet).search.is_finished && !share.is_reopened;
    if is_finished && search_log::current_sweep(row).is_some() {
        let former = share.former_node.map(|node| SweepTurn { node, reason: SearchReason::Turn });
        return (former.unwrap_or(share.turn), "has swept it");
    }
    (share.turn, work)
}

/// By node: the sweep and the survey that it owes a range, or the block that stands for it.
pub(super) fn of_range(
    tables: &impl TableRead,
    settings: &Settings,
    id: &UnitId,
) -> Result<BTreeMap<u64, Vec<ExplainedSearch>>, TableError> {
    let units = rows::units(tables)?;
    let stands_for_range = |row: &&UnitRow| {
        let narrowed = id.prefix().and_then(|prefix| ranges::narrowed_to(row, prefix.addr()));
        narrowed.is_some_and(|range| range.unit == id.as_str())
    };
    let Some(unit) = units.iter().find(stands_for_range).and_then(UnitView::of) else {
        return Ok(BTreeMap::new());
    };
    let row = unit.row;

    let nodes = Searchers::read(tables, settings)?.of(row);
    let evidence = ReachEvidence::of_rows(&units).around(unit);
    let turns = UnitTurns { unit, nodes: &nodes, evidence: &evidence };

    let rules = settings.discovery.rules.of_unit(tables, row)?;
    let (sweep, work) = sweep_of(turns, id);
    let work = if work == SWEEPS_NOW && !rules.is_open(clock::now()) {
        "sweeps it in its search hours"
    } else {
        work
    };
    let mut searches = BTreeMap::from([(sweep.node, vec![explained(work, sweep.reason, None)])]);

    let surveys = SurveySettings::of(&settings.discovery);
    let slot = rules.schedule(&settings.discovery.schedule).last_slot(clock::now()).unwrap_or_default();
    for node in &nodes {
        let due = match row.block {
            Some(_) => turns.block_survey(node.id, slot, surveys),
            None => turns.range_survey(node.id, surveys),
        };
        let Some(due) = due else { continue };

        let work = match due.depth {
            SurveyDepth::Answers => "reads some addresses",
            SurveyDepth::Gateways | SurveyDepth::Sample => "samples it",
            SurveyDepth::Search if row.block.is_some() => "searches it if it looks live",
            SurveyDepth::Search => "searches its silent addresses",
        };
        let start = rules.opens_at(due.not_before.unwrap_or_default().max(clock::now()));
        searches.entry(node.id).or_default().push(explained(work, due.reason, Some(start)));
    }
    Ok(searches)
}
