//! Several printers behind one SNMP responder, as behind a print server.
//!
//! RFC 3805 and RFC 2790 tell them apart by hrDeviceIndex. The first is read like any printer. Each
//! additional printer is a device of its own, read by its index. It is read in full every time, because there
//! are few, and from standard objects alone, because vendor objects and web pages cannot be attributed to one
//! of the printers.
//!
//! Invariant: a row in these tables does not make a device. An additional printer needs a counter and a serial number
//! of its own. Otherwise a fax would be billed, and its MFP would lose the vendor's counters. An additional printer's
//! address is the responder's with its hrDeviceIndex appended (`10.0.0.5:161#2`), so that one address still holds one
//! device, and its reads are scheduled separately.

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
        let primary = primary_index(answers)?;
        let devices = MultiDevice { primary, additional: find_additional(answers, primary) };

        if devices.is_server() {
            answers.retain(|oid| !oid.arcs().starts_with(oids::ENTERPRISES));
        }
        retain_printer(answers, primary);
        Some(devices)
    }

    /// True for a print server, whose vendor objects and web pages cannot be attributed to one printer. An MFP is
    /// billed by those, so only a real second printer makes the first lose them. While the other printers are off,
    /// they count as the first one's, as they did before the others were plugged in.
    pub(crate) fn is_server(&self) -> bool {
        !self.additional.is_empty()
    }
}

impl ReadPlan {
    /// The hrDeviceIndex of each additional printer behind the same responder.
    pub fn additional_indices(&self) -> &[u32] {
        self.multi_device.as_ref().map_or(&[][..], |devices| &devices.additional[..])
    }
}

/// The hrDeviceIndex of the first row of hrPrinterTable.
pub(crate) fn first_printer_index(answers: &SnmpAnswers) -> Option<u32> {
    answers.rows(oids::HR_PRINTER_STATUS).next().and_then(first_arc)
}

/// Makes a walk request the row of hrPrinterTable after this one, which may be another printer's.
pub(crate) fn request_next_printer(walk: &mut Walk, index: u32) {
    let column = oids::oid(oids::HR_PRINTER_STATUS);
    walk.add_successor(&column, &column.child(&[index]));
}

/// Handles a response of the identification walk, which starts by requesting the row after row 1. If the
/// first row turns out to have another index, requests the row after that one.
pub(crate) fn handle_identify(walk: &mut Walk, response: &SnmpResponse, answers: &mut SnmpAnswers) {
    let was_known = first_printer_index(answers).is_some();
    walk.handle(response, answers);

    if !was_known
        && let Some(index) = first_printer_index(answers)
        && index > 1
    {
        request_next_printer(walk, index);
    }
}

/// The hrDeviceIndex of the printer to read, if there may be several: the first that has a marker, because a
/// fax may precede it.
fn primary_index(answers: &SnmpAnswers) -> Option<u32> {
    let first_and_last_index = |column: &[u32]| {
        let rows = answers.rows(column).filter(|(row, _)| row.arcs().len() > 1);
        // Some devices with one printer give it index 0 in one table and 1 in the others.
        let mut indices = rows.filter_map(first_arc).filter(|index| *index > 0);
        // The rows are sorted, so the first and the last show whether there are several indices.
        [indices.next(), indices.next_back()].into_iter().flatten()
    };
    let with_supplies: BTreeSet<u32> =
        supply::KEY_COLUMNS.into_iter().flat_map(first_and_last_index).collect();
    let with_type: BTreeSet<u32> = printer_rows(answers).collect();
    let with_status: BTreeSet<u32> = answers.rows(oids::HR_PRINTER_STATUS).filter_map(first_arc).collect();
    if [&with_type, &with_status, &with_supplies].into_iter().all(|indices| indices.len() < 2) {
        return None;
    }

    let with_marker = first_and_last_index(oids::PRT_LIFE_COUNT).chain(with_supplies).min();
    with_marker.or_else(|| with_status.first().or(with_type.first()).copied())
}

/// Drops the rows of other printers in the tables of RFC 3805 and RFC 2790.
fn retain_printer(answers: &mut SnmpAnswers, device_index: u32) {
    const HR_DEVICE: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 3];
    /// The length of a column's OID in both MIBs. The next arc is the hrDeviceIndex.
    const COLUMN_ARCS: usize = 11;

    answers.retain(|oid| {
        let arcs = oid.arcs();
        let is_per_device = arcs.starts_with(oids::PRINT_MIB) || arcs.starts_with(HR_DEVICE);
        // Index 0 is not another printer: see `primary_index`.
        !is_per_device || arcs.get(COLUMN_ARCS).is_none_or(|index| [0, device_index].contains(index))
    });
}

/// The columns to walk if there may be several printers: those that distinguish real printers from look-alikes, and
/// those of which the read has only the first row, which may be a fax's.
pub(crate) fn columns(answers: &SnmpAnswers) -> Option<Vec<Oid>> {
    primary_index(answers)?;
    let distinguishing = [oids::PRT_LIFE_COUNT, oids::PRT_SERIAL, oids::HR_DEVICE_TYPE];
    let incomplete = [oids::HR_DEVICE_DESCR, oids::HR_DEVICE_STATUS, oids::HR_PRINTER_ERRORS];
    Some(distinguishing.into_iter().chain(incomplete).map(oids::oid).collect())
}

/// The additional printers. An MFP may list its fax, or a printer language, in rows of their own. Those are
/// not devices, or their pages would be billed twice. So each of them needs a counter and a serial number
/// of its own, and the first printer needs a serial number to compare it with.
fn find_additional(answers: &SnmpAnswers, primary: u32) -> Vec<u32> {
    let serial_of = |index: u32| {
        let value = answers.cell(oids::PRT_SERIAL, &[index])?;
        text::serial(&text::clean(octets(value)?, None)?)
    };
    let has_count = |index: u32| {
        let count = oids::oid(oids::PRT_LIFE_COUNT).child(&[index]);
        answers.first(count.arcs()).and_then(|(_, value)| total(value)).is_some_and(|total| total > 0)
    };
    // Another part of the same machine may extend the machine's serial number.
    let is_same_machine = |one: &str, other: &str| one.contains(other) || other.contains(one);

    let Some(primary_serial) = serial_of(primary) else { return Vec::new() };
    let mut known = vec![(primary, primary_serial)];
    for index in printer_rows(answers).filter(|index| *index > 0 && has_count(*index)) {
        if let Some(serial) = serial_of(index)
            && !known.iter().any(|(_, other)| is_same_machine(&serial, other))
        {
            known.push((index, serial));
        }
    }

    known.into_iter().skip(1).take(MAX_ADDITIONAL_PRINTERS).map(|(index, _)| index).collect()
}

/// A walk of everything under one index, and of what the server's printers have in common.
pub(crate) fn additional_walk(index: u32, bulk: bool) -> Walk {
    const ONE_ROW: [&[u32]; 9] = [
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
    const MANY_ROWS: [&[u32]; 7] = [
        oids::PRT_CHARSET,
        oids::PRT_COUNTER_UNIT,
        oids::PRT_LIFE_COUNT,
        oids::SUPPLY_COLORANT,
        oids::SUPPLY_CLASS,
        oids::COLORANT_VALUE,
        oids::CONSOLE_TEXT,
    ];
    const INTERFACES: [&[u32]; 3] = [oids::IF_TYPE, oids::IF_PHYS_ADDRESS, oids::IF_OPER_STATUS];
    /// Limit on the rows of each column.
    const MAX_ROWS: u16 = 64;
    /// Rows per request. This gives about 50 values in a response, which fill an Ethernet frame of 1,500 bytes.
    const REPETITIONS: u8 = 2;

    let columns = MANY_ROWS.into_iter().chain(supply::COLUMNS).chain(alert_table::COLUMNS);
    let columns =
        columns.map(|root| oids::oid(root).child(&[index])).chain(INTERFACES.into_iter().map(oids::oid));
    let common = [oids::SYS_NAME, oids::SYS_LOCATION].map(oids::oid);
    let marker = [oids::PROCESS_COLORANTS, oids::SPOT_COLORANTS].map(|root| oids::oid(root).child(&[index]));

    let mut walk =
        Walk::new(&[common, marker].concat(), &columns.collect::<Vec<Oid>>(), MAX_ROWS, REPETITIONS, bulk);
    for root in ONE_ROW.map(oids::oid) {
        walk.add_successor(&root, &root.child(&[index.saturating_sub(1)]));
    }
    walk
}

/// The reading of the printer with this hrDeviceIndex, or `None` if it has no counter or no serial number. `engine_id`
/// is that of the responder.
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
