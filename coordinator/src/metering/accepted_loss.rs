//! Application of `AcceptLostMeters`: an operator's decision that a device's lost meters are no longer awaited.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AcceptLostMeters, AlertRow, DeviceRow};
use quire_proto::text::counted;

use super::lost_meters;
use crate::settings::builtin_rules::METERS_LOST;
use crate::store::alert_keys::OPEN;
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::VERSION_17;

/// Limit on the work of one log entry. Each device is about 3 KB of writes.
const MAX_ACCEPTED_AT_ONCE: usize = 5_000;

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    accept: &AcceptLostMeters,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_17 {
        return Ok(refuse("this version does not know the command"));
    }
    if accept.all_alerted {
        return accept_alerted(tables, index, at_ms, &accept.by);
    }

    let id = &accept.device;
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else {
        return Ok(refuse(format!("no device `{id}`")));
    };
    if device.lost_meters.is_empty() {
        return Ok(Answer::Changes(format!("device {id} has no lost meter")));
    }

    let done = format!("accepted that device {id} lacks {}", lost_meters::name_meters(&device.lost_meters));
    give_up(tables, index, at_ms, vec![device])?;
    audit(tables, index, at_ms, &accept.by, done.clone());
    Ok(Answer::Changes(done))
}

/// Accepts only the losses that were told. Others may be those of a sleeping web server.
fn accept_alerted(tables: &mut Overlay<'_>, index: u64, at_ms: u64, by: &str) -> Result<Answer, TableError> {
    let open: Vec<AlertRow> = tables.all(Table::Alerts, OPEN)?;

    let mut devices = Vec::new();
    for alert in open.iter().filter(|alert| alert.rule == METERS_LOST) {
        let device: Option<DeviceRow> = tables.row(Table::Devices, alert.device.as_bytes())?;
        devices.extend(device.filter(|device| !device.lost_meters.is_empty()));
        if devices.len() == MAX_ACCEPTED_AT_ONCE {
            break;
        }
    }
    if devices.is_empty() {
        return Ok(Answer::Changes("no lost meter is left to accept".to_owned()));
    }

    let done = format!("accepted the lost meters of {}", counted(&(devices.len() as u64), "printer"));
    let rest = if devices.len() == MAX_ACCEPTED_AT_ONCE { "; repeat this for the others" } else { "" };
    give_up(tables, index, at_ms, devices)?;

    audit(tables, index, at_ms, by, done.clone());
    Ok(Answer::Changes(format!("{done}{rest}")))
}

fn give_up(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    devices: Vec<DeviceRow>,
) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    let mut ids = IdAllocator::new(index, at_ms);
    for mut device in devices {
        let what =
            format!("an operator accepted the loss of {}", lost_meters::name_meters(&device.lost_meters));
        ids.put_event(tables, &lost_meters::dropped_event(&device, at_ms, what));

        lost_meters::give_up(&mut device);
        tables.put(Table::Devices, device.id.as_bytes(), &device);
    }

    events::count_and_prune(tables, &mut meta, &ids)?;
    rows::put_meta(tables, &meta);
    Ok(())
}
