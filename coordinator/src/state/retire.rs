//! Retirement of a device: an expiry that an operator requests. Like any expiry, it ends with the next reading.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{DeviceRow, RetireDevice};

use crate::alert;
use crate::metering::expiry;
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

pub(super) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    retire: &RetireDevice,
) -> Result<Answer, TableError> {
    let id = &retire.device;
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else {
        return Ok(refuse(format!("no device `{id}`")));
    };
    if device.expired_at_ms > 0 {
        return Ok(Answer::Changes(format!("device {id} is already retired or expired")));
    }

    let mut meta = rows::meta(tables)?;
    let mut ids = IdAllocator::new(index, at_ms);
    let event = expiry::device_event(at_ms, &device, "retired", "was retired: it leaves the reports");
    expiry::expire(tables, &mut meta, &mut ids, device, &event)?;
    alert::stop_device_timers(tables, &mut meta, id)?;
    events::count_and_prune(tables, &mut meta, &ids)?;
    rows::put_meta(tables, &meta);

    audit(tables, index, at_ms, &retire.by, format!("retired device {id}"));
    Ok(Answer::Changes(format!(
        "retired device {id}: its history stays, and it returns when it answers again"
    )))
}
