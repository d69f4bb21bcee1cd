//! Storage of what is known about silent printers: their missed reads and absences, and the leader's findings.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    DeviceRow, LossList, Meta, Observation, PrinterSilence, RecordDiagnoses, SilenceProbe, UnitRow,
};

use super::cause::{self, Cause};
use super::habit;
use crate::store::outcome::refuse;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::store::{loss_list, rows, silent_count};
use crate::version::{VERSION_16, VERSION_17, VERSION_18};

/// Follows a missed read.
pub(crate) fn record_miss(meta: &Meta, device: &mut DeviceRow, at_ms: u64) {
    if meta.cluster_version < VERSION_17 {
        return;
    }

    device.due_at_ms = 0;
    let first =
        PrinterSilence { since_ms: at_ms, credential: device.credential, ..PrinterSilence::default() };
    let silence = device.silence.get_or_insert(first);
    silence.missed_at_ms = at_ms;

    // The clock was ahead at the first miss.
    silence.since_ms = silence.since_ms.min(at_ms);
}

/// Ends a printer's silence. Call it before the row takes the reading's address.
pub(crate) fn record_answer(
    tables: &mut Overlay<'_>,
    device: &mut DeviceRow,
    observation: &Observation,
) -> Result<(), TableError> {
    device.due_at_ms = 0;
    let Some(silence) = device.silence.take() else { return Ok(()) };

    if silence.loss > 0 {
        let mut list = loss_list::read(tables)?;
        if let Some(loss) = list.losses.iter_mut().find(|loss| loss.id == silence.loss) {
            loss.recovered += 1;
            loss_list::put(tables, &list);
        }
    }

    // A person has ended a silence after which the printer has another credential or range.
    let was_mended = silence.credential != observation.credential || device.unit != observation.unit;
    let causes = if was_mended { silence.causes | cause::bit(Cause::Credentials) } else { silence.causes };
    let cluster_version = rows::meta(tables)?.cluster_version;
    habit::remember(&mut device.absences, silence.since_ms..observation.at_ms, causes, cluster_version);
    Ok(())
}

/// Applies the leader's findings. Those about printers that have answered meanwhile are dropped.
pub(crate) fn record(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    command: &RecordDiagnoses,
) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if meta.cluster_version < VERSION_16 {
        return Ok(refuse("this version does not know the command"));
    }
    if command.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", command.claim)));
    }

    for range in &command.ranges {
        let Some(row) = tables.row::<UnitRow>(Table::Units, range.unit.as_bytes())? else { continue };
        if meta.cluster_version >= VERSION_17
            || silent_count::is_several(&row, silent_count::of_unit(&row).missed)
        {
            let diagnosis = range.diagnosis.clone();
            tables.put(Table::Units, range.unit.as_bytes(), &UnitRow { diagnosis, ..row });
        }
    }
    if meta.cluster_version < VERSION_17 {
        return Ok(Answer::Done(true));
    }

    for probed in &command.probes {
        let Some(probe) = &probed.probe else { continue };
        edit_silence(tables, &probed.device, probed.since_ms, |silence| add_probe(silence, probe))?;
    }
    for member in &command.members {
        edit_silence(tables, &member.device, member.since_ms, |silence| {
            silence.loss = member.loss;
            if member.is_path_open {
                silence.path_open_since_ms = silence.cause_since_ms;
            }
        })?;
    }
    if let Some(list) = &command.losses {
        put_losses(tables, index, list.clone())?;
    }

    for id in command.reads.iter().filter(|_| meta.cluster_version >= VERSION_18) {
        if let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? {
            tables.put(Table::Devices, id.as_bytes(), &DeviceRow { due_at_ms: at_ms, ..device });
        }
    }
    Ok(Answer::Done(true))
}

fn edit_silence(
    tables: &mut Overlay<'_>,
    id: &str,
    since_ms: u64,
    edit: impl FnOnce(&mut PrinterSilence),
) -> Result<(), TableError> {
    let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(()) };
    let Some(silence) = device.silence.as_mut().filter(|silence| silence.since_ms == since_ms) else {
        return Ok(());
    };

    edit(silence);
    tables.put(Table::Devices, id.as_bytes(), &device);
    Ok(())
}

fn add_probe(silence: &mut PrinterSilence, probe: &SilenceProbe) {
    let earlier = silence.probe.replace(probe.clone());
    if earlier.is_none_or(|earlier| earlier.cause != probe.cause) {
        silence.cause_since_ms = probe.at_ms;
    }

    // A router that restarts, or a printer that boots, looks like a fault for a moment.
    if probe.is_confirmed || !cause::looks_like_fault(probe.cause()) {
        silence.causes |= cause::bit(probe.cause());
    }
}

/// Keeps the fields that only `apply` sets, because printers may have answered since the leader read the list.
fn put_losses(tables: &mut Overlay<'_>, index: u64, mut list: LossList) -> Result<(), TableError> {
    let stored = loss_list::read(tables)?;
    for loss in &mut list.losses {
        let before = stored.losses.iter().find(|before| before.id == loss.id);
        let already_notified = before.filter(|before| before.notified >= loss.notified);

        loss.notified_index = already_notified.map_or(index, |before| before.notified_index);
        loss.recovered = before.map_or(0, |before| before.recovered);
    }

    loss_list::put(tables, &list);
    Ok(())
}
