//! Application of `ReportPrinterReach`: stores which printers answer a node. `planner::prober` has the protocol.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::printer_change::Finding;
use quire_proto::store::unit_probe::State;
use quire_proto::store::{
    NodeAbsence, NodeReach, PrinterChange, Reach, Reader, ReportPrinterReach, ReportProbes, UnitProbe,
    UnitRow,
};

use super::twins;
use crate::network::printer_reach::{self, RangeReach, ReachByPrinter, result_of};
use crate::network::topology::reach_of_unit;
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_15, VERSION_16};

pub(super) fn apply_report(
    tables: &mut Overlay<'_>,
    report: &ReportPrinterReach,
) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if meta.cluster_version < VERSION_15 {
        return Ok(refuse("this version does not know the command"));
    }
    let members: BTreeSet<u64> = rows::members(tables)?.iter().map(|member| member.id).collect();
    if !members.contains(&report.node) {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    if report.suspects_firewall {
        doubt_answers(tables, report.node)?;
    }
    for changes in report.changes.chunk_by(|one, other| one.unit == other.unit) {
        let Some(unit) = tables.row::<UnitRow>(Table::Units, changes[0].unit.as_bytes())? else { continue };
        let twins = unit.twins.clone();
        let before = RangeReach::of(&unit.printers);
        edit_printers(tables, unit, |range, printers| {
            for change in changes {
                apply_change(printers, range, &twins, report.node, change);
            }
            for results in printers.values_mut() {
                results.retain(|result| members.contains(&result.node));
            }
        });

        if meta.cluster_version >= VERSION_16 {
            update_cut_off(tables, &changes[0].unit, &before, meta.claim_renewed_at_ms)?;
        }
    }
    Ok(Answer::Done(true))
}

/// Remembers the nodes that have lost a range which others still reach. If all lose it, as at night, none is cut off.
fn update_cut_off(
    tables: &mut Overlay<'_>,
    unit: &str,
    before: &RangeReach,
    now_ms: u64,
) -> Result<(), TableError> {
    let Some(row) = tables.row::<UnitRow>(Table::Units, unit.as_bytes())? else { return Ok(()) };
    let after = RangeReach::of(&row.printers);

    let mut cut_off = row.cut_off.clone();
    cut_off.extend(before.hearing.iter().map(|node| NodeAbsence { node: *node, since_ms: now_ms }));
    cut_off.retain(|absence| after.silent.contains(&absence.node) && !after.hearing.is_empty());

    if cut_off != row.cut_off {
        tables.put(Table::Units, unit.as_bytes(), &UnitRow { cut_off, ..row });
    }
    Ok(())
}

/// Puts a node's answers in doubt in the units where it reads nothing.
fn doubt_answers(tables: &mut Overlay<'_>, node: u64) -> Result<(), TableError> {
    let is_foreign =
        |unit: &UnitRow| unit.node != node && unit.readers.iter().all(|reader| reader.node != node);
    for unit in rows::units(tables)?.into_iter().filter(is_foreign) {
        edit_printers(tables, unit, |_, printers| {
            let own = printers.values_mut().flatten().filter(|result| result.node == node);
            own.for_each(|result| result.in_doubt = result.answers);
        });
    }
    Ok(())
}

/// Changes the results of a unit, and stores its row if they differ.
fn edit_printers(tables: &mut Overlay<'_>, mut unit: UnitRow, edit: impl FnOnce(IpNet, &mut ReachByPrinter)) {
    let Ok(range) = unit.prefix.parse() else { return };
    let mut printers = printer_reach::ungroup(range, &unit.printers);
    edit(range, &mut printers);

    unit.twins = twins::derive(range, &printers, &unit.twins);
    let groups = printer_reach::group(range, printers);
    if groups != unit.printers {
        unit.printers = groups;
        unit.hops = printer_reach::hops_in_wide_segment(&unit, unit.node).or(unit.hops);
        tables.put(Table::Units, unit.unit.as_bytes(), &unit);
    }
}

fn apply_change(
    printers: &mut ReachByPrinter,
    range: IpNet,
    twins: &[Reader],
    node: u64,
    change: &PrinterChange,
) {
    let silence = NodeReach { node, ..NodeReach::default() };
    let answer = NodeReach {
        answers: true,
        hops: change.hops,
        lacks_meters: change.lacks_meters,
        had_meters: change.had_meters,
        ..silence
    };
    let last_reader = NodeReach { node: change.last_reader, answers: true, ..silence };

    for ip in printer_reach::hosts(range, &change.hosts) {
        let results = printers.entry(ip).or_insert_with(|| vec![last_reader]);
        if matches!(change.finding(), Finding::Answers | Finding::AnswersDespiteMiss) {
            twins::drop_outdated(results, range, twins, ip, change.compared);
        }

        match change.finding() {
            Finding::Known => {}
            Finding::Answers => {
                // The printer's web server may be down for all nodes. Each finds that out before it is given the printer.
                let has_lost_meters =
                    result_of(results, node).is_some_and(|own| !own.lacks_meters) && answer.lacks_meters;
                if has_lost_meters && node == change.last_reader {
                    doubt_all(results);
                }
                set_result(results, answer);
            }
            Finding::Silent => set_result(results, silence),
            Finding::AnswersDespiteMiss => {
                // If this node is in doubt, another one has reported the same a moment ago.
                if !result_of(results, node).is_some_and(|own| own.in_doubt) {
                    doubt_all(results);
                }
                set_result(results, answer);
            }
            // Its last reader finds another device too, so the printer was replaced. The next read records that.
            Finding::OtherDevice if node == change.last_reader => {
                for result in results.iter_mut().filter(|result| result.other_device) {
                    result.other_device = twins::has_twin(range, twins, result.node, ip);
                    result.answers = !result.other_device;
                    result.compared = result.compared.filter(|_| result.other_device);
                }
                set_result(results, answer);
            }
            Finding::OtherDevice => {
                let compared = change.compared;
                doubt_all(results);
                set_result(results, NodeReach { other_device: true, hops: change.hops, compared, ..silence });
            }
            Finding::Gone => {
                printers.remove(&ip);
            }
        }
    }
}

/// Makes every node that has had an answer probe again.
fn doubt_all(results: &mut [NodeReach]) {
    results.iter_mut().for_each(|result| result.in_doubt = result.answers);
}

fn set_result(results: &mut Vec<NodeReach>, result: NodeReach) {
    match results.binary_search_by_key(&result.node, |known| known.node) {
        Ok(index) => results[index] = result,
        Err(index) => results.insert(index, result),
    }
}

/// Updates a node's results where it has lost or gained its route. `routes` has each segment's former and new path.
/// No printer answers without a route, and all are probed again when it is back.
pub(super) fn follow_routes(
    tables: &mut Overlay<'_>,
    node: u64,
    routes: &BTreeMap<&str, (Reach, &Reach)>,
) -> Result<(), TableError> {
    if routes.is_empty() {
        return Ok(());
    }

    for unit in rows::units(tables)?.into_iter().filter(|unit| !unit.printers.is_empty()) {
        let Some((before, after)) = routes.get(unit.segment.as_str()) else { continue };
        let (_, had_route) = reach_of_unit(before, &unit.prefix);
        let (_, has_route) = reach_of_unit(after, &unit.prefix);
        if had_route == has_route {
            continue;
        }

        edit_printers(tables, unit, |_, printers| {
            for results in printers.values_mut() {
                if has_route {
                    results.retain(|result| result.node != node || result.answers);
                } else {
                    set_result(results, NodeReach { node, ..NodeReach::default() });
                }
            }
        });
    }
    Ok(())
}

/// Stores the probe results of a node of release 0.7.0 or earlier. Only a unit's owner can report `Silent` or `Blocked`.
pub(super) fn apply_unit_probes(
    tables: &mut Overlay<'_>,
    report: &ReportProbes,
) -> Result<Answer, TableError> {
    let members: BTreeSet<u64> = rows::members(tables)?.iter().map(|member| member.id).collect();
    if !members.contains(&report.node) {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    for change in &report.changes {
        let Some(mut unit) = tables.row::<UnitRow>(Table::Units, change.unit.as_bytes())? else { continue };
        let state = change.state();
        let previous_state =
            unit.probes.iter().find(|probe| probe.node == report.node).map_or(State::None, UnitProbe::state);
        if matches!(state, State::Silent | State::Blocked) && unit.node != report.node {
            continue;
        }

        if state == State::Silent && previous_state != State::Silent {
            // Earlier answers say nothing about this silence.
            unit.probes.iter_mut().for_each(|probe| probe.address.clear());
        }

        unit.probes.retain(|probe| probe.node != report.node && members.contains(&probe.node));
        if state != State::None {
            unit.probes.push(UnitProbe {
                node: report.node,
                state: state.into(),
                address: change.address.clone(),
            });
        }
        tables.put(Table::Units, change.unit.as_bytes(), &unit);
    }

    Ok(Answer::Done(true))
}
