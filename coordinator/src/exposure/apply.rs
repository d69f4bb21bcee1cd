//! The replicated state of the exposure report: its inputs in a device's row, and the events of its findings.

use quire_proto::exposure::{EXPOSURE_CLOSED, EXPOSURE_OPENED, ExposureKind};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    DeviceRow, EventRow, ExposureCheck, Meter, NoteExposure, Observation, RecordExposureChecks, WebPort,
};

use crate::metering::meters;
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::refuse;
use crate::store::rows::{self, DAY_MS};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::VERSION_12;

/// How long cluster version 11 remembers a port that reads no longer show.
const PORT_RETENTION_MS: u64 = 7 * DAY_MS;

/// Ports in a device's row. Beyond this, those that were seen least recently are forgotten.
const MAX_PORTS: usize = 32;

pub(super) fn total_meter(device: &DeviceRow) -> Option<&Meter> {
    device.meters.iter().find(|meter| meter.field == "total")
}

/// The pages that the device's total has counted since it was first seen.
pub(crate) fn pages_used(device: &DeviceRow) -> Option<u64> {
    total_meter(device).map(meters::usage)
}

/// Updates the row of a device whose meters were just advanced to `observation`. `used_before` is [`pages_used`] from
/// before that.
pub(crate) fn record_reading(
    device: &mut DeviceRow,
    observation: &Observation,
    used_before: Option<u64>,
    cluster_version: u32,
) {
    let at_ms = observation.at_ms;
    if pages_used(device) != used_before || device.idle_since_ms > at_ms {
        device.idle_since_ms = at_ms;
    } else if device.idle_since_ms == 0 && used_before.is_some() {
        // The row is from an earlier cluster version. The start of the idle time is known only for a meter that never
        // counted.
        device.idle_since_ms = if used_before == Some(0) { device.first_seen_ms } else { at_ms };
    }

    let seen = &observation.web_ports;
    if cluster_version >= VERSION_12 {
        return merge_ports(device, seen, at_ms);
    }

    // Cluster version 11 keeps only the ports that serve something, and forgets them after a while.
    device.web_ports.retain(|known| {
        let is_recent = at_ms.saturating_sub(known.seen_ms) < PORT_RETENTION_MS;
        is_recent && seen.iter().all(|port| port.port != known.port)
    });
    let serving =
        seen.iter().filter(|port| port.plain || !port.old_tls.is_empty() || port.valid_until_ms.is_some());
    device.web_ports.extend(serving.map(|port| WebPort { seen_ms: at_ms, ..port.clone() }));
    device.web_ports.sort_by_key(|port| port.port);
}

/// Merges the `seen` ports into the device's row. Facts that the requests did not reveal keep their stored values.
fn merge_ports(device: &mut DeviceRow, seen: &[WebPort], at_ms: u64) {
    for new in seen {
        let position = device.web_ports.iter().position(|known| known.port == new.port);
        let known = position.map(|at| device.web_ports.remove(at)).unwrap_or_default();
        let mut port = WebPort { seen_ms: at_ms, ..new.clone() };

        let has_tls = port.current_tls || !port.old_tls.is_empty() || port.valid_until_ms.is_some();
        if has_tls {
            port.valid_until_ms = port.valid_until_ms.or(known.valid_until_ms);
        } else if !port.plain && !port.without_tls {
            port = WebPort { port: port.port, plain: false, seen_ms: at_ms, ..known };
        }
        device.web_ports.push(port);
    }

    device.web_ports.sort_by_key(|port| std::cmp::Reverse(port.seen_ms));
    device.web_ports.truncate(MAX_PORTS);
    device.web_ports.sort_by_key(|port| port.port);
}

/// Stores the results of `[exposure] check`, except for devices that have moved meanwhile.
pub(crate) fn record_checks(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    checks: &RecordExposureChecks,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_12 {
        return Ok(refuse("the exposure check needs cluster version 12"));
    }

    for checked in &checks.devices {
        let device = tables.row::<DeviceRow>(Table::Devices, checked.device.as_bytes())?;
        let Some(mut device) = device.filter(|device| device.address == checked.address) else { continue };

        let mut check = ExposureCheck { at_ms, ..checked.check.clone().unwrap_or_default() };
        let previous = device.exposure_check.take();
        if !check.conclusive
            && let Some(before) = previous
        {
            check.answers_public |= before.answers_public;
            check.answers_community |= before.answers_community;
        }

        device.exposure_check = Some(check);
        merge_ports(&mut device, &checked.web_ports, at_ms);
        tables.put(Table::Devices, device.id.as_bytes(), &device);
    }
    Ok(Answer::Done(true))
}

/// Corrects the last check when a finding opens after it: the device does answer, even if the check got no answer.
fn correct_last_check(device: &mut DeviceRow, opened: &str) {
    let Some(check) = &mut device.exposure_check else { return };

    check.answers_public |= opened == ExposureKind::SnmpPublic.word();
    check.answers_community |= opened == ExposureKind::SnmpCommunity.word();
}

/// Stores an event for each change that the device's row does not have yet.
pub(crate) fn note_changes(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    note: &NoteExposure,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    if note.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", note.claim)));
    }

    let mut ids = IdAllocator::new(index, at_ms);
    for change in &note.changes {
        let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, change.device.as_bytes())? else {
            continue;
        };
        if device.open_findings.contains(&change.finding) == change.open {
            continue;
        }

        device.open_findings.retain(|finding| *finding != change.finding);
        if change.open {
            device.open_findings.push(change.finding.clone());
            correct_last_check(&mut device, &change.finding);
        }
        tables.put(Table::Devices, device.id.as_bytes(), &device);

        let event = EventRow {
            at_ms,
            device: device.id,
            kind: if change.open { EXPOSURE_OPENED } else { EXPOSURE_CLOSED }.to_owned(),
            field: change.finding.clone(),
            what: change.what.clone(),
            node: device.node,
            ..EventRow::default()
        };
        ids.put_event(tables, &event);
    }

    events::count_and_prune(tables, &mut meta, &ids)?;
    rows::put_meta(tables, &meta);
    Ok(Answer::Done(true))
}
