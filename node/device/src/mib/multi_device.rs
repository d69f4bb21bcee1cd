//! Several printers behind one SNMP responder, as behind a print server.
//!
//! RFC 3805 and RFC 2790 tell them apart by hrDeviceIndex. The first is read like any printer. Each
//! additional printer is a device of its own, read by its index. It is read in full every time, because there
//! are few, and from standard objects alone, because vendor objects and web pages cannot be attributed to one
//! of the printers.
//!
//! Invariant: a row in these tables is not yet a device. An additional printer needs a counter and a serial
//! number of its own. Otherwise a fax would be billed, and its MFP would lose the vendor's counters. An
//! additional printer's address is the responder's with its hrDeviceIndex appended (`10.0.0.5:161#2`), so
//! that one address still holds one device, and its reads are scheduled separately.

use std::collections::BTreeSet;

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::SnmpResponse;

use super::standard::{first_arc, printer_rows};
use super::{alert_table, oids, standard, supply, text};
use crate::read::answers::{SnmpAnswers, octets, total};
use crate::read::walk::Walk;
use crate::read_plan::ReadPlan;

/// Maximum number of additional printers behind one responder.
const MAX_ADDITIONAL_PRINTERS: usize = 15;

/// What a full read found in a responder whose tables have rows of several printers. Often only one of them
/// is a real printer: an MFP may also list its fax.
#[derive(Debug)]
pub(crate) struct MultiDevice {
    /// The hrDeviceIndex of the first printer, which was read.
    pub(crate) primary: u32,
    additional: Vec<u32>,
}

impl MultiDevice {
    /// Removes from the answers everything that is not the first printer's. Returns `None` if no table has
    /// more than one printer, whatever its index.
    pub(crate) fn split_off(answers: &mut SnmpAnswers) -> Option<MultiDevice> {
        let own = primary_index(answers)?;
        let several = MultiDevice { primary: own, additional: find_additional(answers, own) };
        if several.is_server() {
            answers.retain(|oid| !oid.arcs().starts_with(oids::ENTERPRISES));
        }
        retain_printer(answers, own);
        Some(several)
    }

    /// True of a print server, where nobody can say whose a vendor's objects and the pages are. An MFP is billed by them, so nothing
    /// less than another printer takes them from the first one. While the others are off, they are the first one's, as before
    /// those were plugged in.
    pub(crate) fn is_server(&self) -> bool {
        !self.additional.is_empty()
    }
}

impl ReadPlan {
    /// The hrDeviceIndex of each additional printer behind the same responder.
    pub fn additional_indices(&self) -> &[u32] {
        self.multi_device.as_ref().map_or(&[][..], |several| &several.additional[..])
    }
}

/// The hrDeviceIndex of the first row of hrPrinterTable.
pub(crate) fn first_printer_index(answers: &SnmpAnswers) -> Option<u32> {
    answers.rows(oids::HR_PRINTER_STATUS).next().and_then(first_arc)
}

/// Makes a walk request the row of hrPrinterTable after this one, which may be another printer's.
pub(crate) fn ask_next_printer(walk: &mut Walk, index: u32) {
    let column = oids::oid(oids::HR_PRINTER_STATUS);
    walk.add_successor(&column, &column.child(&[index]));
}

/// Handles a response of the identification walk, which starts by requesting the row after row 1. If the
/// first row turns out to have another index, requests the row after that one.
pub(crate) fn handle_identify(walk: &mut Walk, response: &SnmpResponse, answers: &mut SnmpAnswers) {
    let before = first_printer_index(answers);
    walk.handle(response, answers);
    if let Some(index) = first_printer_index(answers).filter(|index| before.is_none() && *index > 1) {
        ask_next_printer(walk, index);
    }
}

/// The hrDeviceIndex of the printer to read, if there may be several: the first that has a marker, because a
/// fax may precede it.
fn primary_index(answers: &SnmpAnswers) -> Option<u32> {
    let marked = |column: &[u32]| {
        let rows = answers.rows(column).filter(|(row, _)| row.arcs().len() > 1);
        // Some devices with one printer call it 0 in one table and 1 in the others.
        let mut indices = rows.filter_map(first_arc).filter(|index| *index > 0);
        // They are in order, so the first and the last tell whether there are several.
        [indices.next(), indices.next_back()].into_iter().flatten()
    };
    let states = answers.rows(oids::HR_PRINTER_STATUS).filter_map(first_arc);
    let supplies: BTreeSet<u32> = supply::KEY_COLUMNS.into_iter().flat_map(marked).collect();
    let (typed, states): (BTreeSet<u32>, BTreeSet<u32>) = (printer_rows(answers).collect(), states.collect());
    if [&typed, &states, &supplies].into_iter().all(|indices| indices.len() < 2) {
        return None;
    }
    let marker = marked(oids::PRT_LIFE_COUNT).chain(supplies).min();
    marker.or_else(|| states.first().or(typed.first()).copied())
}

/// Drops the rows of other printers in the tables of RFC 3805 and RFC 2790.
fn retain_printer(answers: &mut SnmpAnswers, own: u32) {
    const HR_DEVICE: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 3];
    /// Arcs of a column's name in both MIBs; behind it stands the hrDeviceIndex.
    const COLUMN: usize = 11;
    answers.retain(|oid| {
        let arcs = oid.arcs();
        let is_somebodys = arcs.starts_with(oids::PRINT_MIB) || arcs.starts_with(HR_DEVICE);
        // Index 0 is not another printer: see `primary_index`.
        !is_somebodys || arcs.get(COLUMN).is_none_or(|index| [0, own].contains(index))
    });
}

/// The columns that tell printers from what only looks like one, where there may be several; and those of which a read has the
/// first row alone, which may be a fax's.
pub(crate) fn columns(answers: &SnmpAnswers) -> Option<Vec<Oid>> {
    primary_index(answers)?;
    let telling = [oids::PRT_LIFE_COUNT, oids::PRT_SERIAL, oids::HR_DEVICE_TYPE];
    let begun = [oids::HR_DEVICE_DESCR, oids::HR_DEVICE_STATUS, oids::HR_PRINTER_ERRORS];
    Some(telling.into_iter().chain(begun).map(oids::oid).collect())
}

/// The additional printers. An MFP may list its fax, or a printer language, in rows of their own. Those are
/// not devices, or their pages would be billed twice. So each of them needs a counter and a serial number
/// of its own, and the first printer needs a serial number to compare it with.
fn find_additional(answers: &SnmpAnswers, own: u32) -> Vec<u32> {
    let serial = |index: u32| {
        let value = answers.cell(oids::PRT_SERIAL, &[index])?;
        text::serial(&text::clean(octets(value)?, None)?)
    };
    let counts = |index: u32| {
        let count = oids::oid(oids::PRT_LIFE_COUNT).child(&[index]);
        answers.first(count.arcs()).and_then(|(_, value)| total(value)).is_some_and(|total| total > 0)
    };
    let Some(first) = serial(own) else { return Vec::new() };
    let mut known = vec![(own, first)];
    for index in printer_rows(answers).filter(|index| *index > 0 && counts(*index)) {
        // A part of the same machine may add something to its number.
        let is_same = |one: &str, other: &str| one.contains(other) || other.contains(one);
        let another = serial(index).filter(|serial| !known.iter().any(|(_, other)| is_same(serial, other)));
        known.extend(another.map(|serial| (index, serial)));
    }
    known.into_iter().skip(1).take(MAX_ADDITIONAL_PRINTERS).map(|(index, _)| index).collect()
}

/// A walk of everything under one index, and of what the server's printers have in common.
pub(crate) fn additional_walk(index: u32, bulk: bool) -> Walk {
    const ONCE: [&[u32]; 9] = [
        oids::PRT_CURRENT_LOCALIZATION,
        oids::PRT_CONSOLE_LOCALIZATION,
        oids::HR_DEVICE_TYPE,
        oids::HR_DEVICE_DESCR,
        oids::HR_DEVICE_STATUS,
        oids::HR_PRINTER_STATUS,
        oids::HR_PRINTER_ERRORS,
        oids::PRT_NAME,
        oids::PRT_SERIAL,
    ];
    const MANY: [&[u32]; 7] = [
        oids::PRT_CHARSET,
        oids::PRT_COUNTER_UNIT,
        oids::PRT_LIFE_COUNT,
        oids::SUPPLY_COLORANT,
        oids::SUPPLY_CLASS,
        oids::COLORANT_VALUE,
        oids::CONSOLE_TEXT,
    ];
    const CARDS: [&[u32]; 3] = [oids::IF_TYPE, oids::IF_PHYS_ADDRESS, oids::IF_OPER_STATUS];
    /// Rows of each, and rows at a time: some 50 values in an answer, which fill an Ethernet frame of 1,500.
    const ROWS: u16 = 64;
    const REPETITIONS: u8 = 2;
    let many = MANY.into_iter().chain(supply::COLUMNS).chain(alert_table::COLUMNS);
    let many = many.map(|root| oids::oid(root).child(&[index])).chain(CARDS.into_iter().map(oids::oid));
    let common = [oids::SYS_NAME, oids::SYS_LOCATION].map(oids::oid);
    let marker = [oids::PROCESS_COLORANTS, oids::SPOT_COLORANTS].map(|root| oids::oid(root).child(&[index]));
    let mut walk =
        Walk::new(&[common, marker].concat(), &many.collect::<Vec<Oid>>(), ROWS, REPETITIONS, bulk);
    for root in ONCE.map(oids::oid) {
        walk.add_successor(&root, &root.child(&[index.saturating_sub(1)]));
    }
    walk
}

/// What the printer of this index said, behind an SNMP engine; `None` where none that counts and has a serial number is there.
pub(crate) fn reading(
    mut answers: SnmpAnswers,
    index: u32,
    via: Via,
    engine_id: Option<Vec<u8>>,
) -> Option<Reading> {
    retain_printer(&mut answers, index);
    answers.first(oids::PRT_LIFE_COUNT)?;
    let mut reading =
        standard::reading(&answers, via, None).filter(|reading| reading.facts.serial.is_some())?;
    reading.facts.engine_id = engine_id;
    Some(reading)
}

#[cfg(test)]
mod tests;
