//! The log line of an alert's change, for a SIEM.

use quire_coordinator::alert::severity;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::{AlertRow, DeviceRow};
use quire_proto::{address, convert};
use quire_web::api::{ApiTime, non_empty};
use quire_web::siem::SIEM_TARGET;

/// Logs the latest change of an alert.
pub(crate) fn log_alert_change(tables: &impl TableRead, row: &AlertRow) -> Result<(), TableError> {
    let cluster_name = rows::meta(tables)?.cluster_name;
    let device: DeviceRow = tables.row(Table::Devices, row.device.as_bytes())?.unwrap_or_default();
    let facts = convert::facts_of(&device.reading).unwrap_or_default();
    let address = address::socket(&device.address).map(|socket| socket.ip().to_string());

    let event = match (row.open, row.repeats) {
        (true, _) if row.is_reminder => "alert.reminder",
        (true, 0) => "alert.opened",
        (true, _) => "alert.grown",
        (false, _) => "alert.cleared",
    };
    tracing::info!(
        target: SIEM_TARGET,
        event,
        id = format!("{}/{}", row.id, row.serial).as_str(),
        at = ApiTime(row.changed_at_ms).to_string().as_str(),
        cluster = cluster_name.as_str(),
        alert = row.id.as_str(),
        name = row.rule.as_str(),
        severity = severity(row).word(),
        subject = row.subject.as_str(),
        what = row.what.as_str(),
        why = non_empty(&row.why).filter(|_| !row.open).as_deref(),
        address = address.as_deref(),
        model = facts.model.as_deref(),
        serial = facts.serial.as_deref(),
    );
    Ok(())
}
