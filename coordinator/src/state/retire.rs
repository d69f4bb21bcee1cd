//! Retirement of a device: an expiry that an operator requests. Like any expiry, it ends with the next reading.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{DeviceRow, RetireDevice};
use quire_proto::text::counted;

use crate::alert;
use crate::metering::expiry;
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Limit on the work of one log entry. Each device is about 3 KB of writes.
const MAX_RETIRED_AT_ONCE: usize = 5_000;

pub(super) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    retire: &RetireDevice,
) -> Result<Answer, TableError> {
    if retire.all_replaced {
        return retire_replaced(tables, index, at_ms, &retire.by);
    }

    let id = &retire.device;
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else {
        return Ok(refuse(format!("no device `{id}`")));
    };
    if device.expired_at_ms > 0 {
        return Ok(Answer::Changes(format!("device {id} is already retired or expired")));
    }

    retire_all(tables, index, at_ms, vec![device])?;
    audit(tables, index, at_ms, &retire.by, format!("retired device {id}"));
    Ok(Answer::Changes(format!(
        "retired device {id}: its history stays, and it returns when it answers again"
    )))
}

fn retire_replaced(tables: &mut Overlay<'_>, index: u64, at_ms: u64, by: &str) -> Result<Answer, TableError> {
    let mut replaced = Vec::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if device.replaced_at_ms > 0 && device.expired_at_ms == 0 {
            replaced.push(device);
        }
        replaced.len() < MAX_RETIRED_AT_ONCE
    })?;
    if replaced.is_empty() {
        return Ok(Answer::Changes("no replaced printer is left to retire".to_owned()));
    }

    let done = format!("retired {}", counted(&(replaced.len() as u64), "replaced printer"));
    let rest = if replaced.len() == MAX_RETIRED_AT_ONCE { "; repeat this for the others" } else { "" };
    retire_all(tables, index, at_ms, replaced)?;

    audit(tables, index, at_ms, by, done.clone());
    Ok(Answer::Changes(format!(
        "{done}: the history stays, and a printer returns when it answers again{rest}"
    )))
}

fn retire_all(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    devices: Vec<DeviceRow>,
) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    let mut ids = IdAllocator::new(index, at_ms);
    for device in devices {
        let event = expiry::device_event(at_ms, &device, "retired", "was retired: it leaves the reports");
        alert::stop_device_timers(tables, &mut meta, &device.id)?;
        expiry::expire(tables, &mut meta, &mut ids, device, &event)?;
    }

    events::count_and_prune(tables, &mut meta, &ids)?;
    rows::put_meta(tables, &meta);
    Ok(())
}
