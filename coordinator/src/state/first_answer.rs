//! The repetition of a network's silent ranges after its first answer, from cluster version 17 on.
//!
//! Until a host has answered, no path check is possible, and a firewall may have dropped every probe. Its rule often arrives
//! during the first sweep. A rule for SNMP may come later still, so the first printer counts again.

use ipnet::IpNet;
use quire_proto::store::UnitRow;
use quire_proto::store::search_log::Answer;

use super::divided_sweeps;
use crate::network::block::{Block, OctetSet};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::store::unit_view::UnitView;
use crate::store::{rows, search_log};

/// Records an answer in `row`, which the caller stores. If it is the first of its kind in the network, the other ranges that
/// are too far to notice a new firewall rule are swept again. The range itself is live now, so it gets the probes between sweeps.
pub(super) fn record(
    tables: &mut Overlay<'_>,
    row: &mut UnitRow,
    answer: Answer,
    at_ms: u64,
) -> Result<(), TableError> {
    let log = row.search.get_or_insert_default();
    if log.best_answer() >= answer {
        return Ok(());
    }
    log.set_best_answer(answer);

    // An earlier release has found this range's other printers.
    let is_known = row.devices > u32::from(answer == Answer::Printer);
    let Some(unit) = UnitView::of(row).filter(|_| !is_known) else { return Ok(()) };

    let mut is_first = true;
    let mut silent = Vec::new();
    tables.each(Table::Units, key_prefix(unit).as_bytes(), |_, other: UnitRow| {
        if other.segment == row.segment && other.unit != row.unit {
            is_first = best_answer(&other) < answer;
            silent.extend(Some(other).filter(has_final_silence));
        }
        is_first
    })?;

    for mut other in silent.into_iter().filter(|_| is_first) {
        repeat(&mut other, at_ms);
        tables.put(Table::Units, other.unit.as_bytes(), &other);
    }
    Ok(())
}

/// Has a range swept again. A block reopens only its finished ranges, so the rest keeps its progress and its nodes.
fn repeat(row: &mut UnitRow, at_ms: u64) {
    let Some(mut block) = Block::of(row) else { return rows::request_sweep(row, at_ms) };

    let silent = finished_in_silence(&block);
    silent.iter().for_each(|octet| block.states.set(octet, block.states.get(octet).restarted()));
    divided_sweeps::forget(row.search.get_or_insert_default(), silent);
    block.write_to(row);
}

fn finished_in_silence(block: &Block) -> OctetSet {
    let is_silent = |octet: &u8| {
        let state = block.states.get(*octet);
        state.search.is_finished && !state.is_live()
    };
    block.rowless().iter().filter(is_silent).collect()
}

/// The beginning that the keys of all units of the network share.
fn key_prefix(unit: UnitView<'_>) -> String {
    let mut prefix = format!("{}:", unit.row.zone);
    if let IpNet::V4(network) = unit.network {
        let whole_octets = usize::from(network.prefix_len() / 8).min(3);
        prefix.extend(network.network().octets()[..whole_octets].iter().map(|octet| format!("{octet}.")));
    }
    prefix
}

fn best_answer(row: &UnitRow) -> Answer {
    let has_host = |block: Block| block.rowless().iter().any(|octet| block.states.get(octet).is_live());
    let present = if row.devices > 0 {
        Answer::Printer
    } else if search_log::is_live(row) || Block::of(row).is_some_and(has_host) {
        Answer::Host
    } else {
        Answer::NoAnswer
    };
    present.max(search_log::of(row).best_answer())
}

/// Whether addresses have had their last probe of this sweep, and no agent has answered. The others have probes to come.
fn has_final_silence(row: &UnitRow) -> bool {
    let Some(sweep) = search_log::current_sweep(row) else { return false };
    if let Some(block) = Block::of(row) {
        return !finished_in_silence(&block).is_empty();
    }

    let has_second_pass = sweep.finished || sweep.passes.is_some_and(|passes| passes.second_begun);
    has_second_pass && sweep.responders == 0 && row.tried.is_empty()
}
