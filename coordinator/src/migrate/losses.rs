//! The losses of a cluster that reaches version 17. Their open alerts continue, without a notification.

use quire_proto::store::{AlertRow, DeviceRow, LossList, LossRow, PrinterSilence, RangeDiagnosis, UnitRow};

use crate::network::ip_set::IpSet;
use crate::silence::cause;
use crate::silence::range::fault_at_version_16;
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS, OPEN};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::store::{loss_list, rows};

/// Gives each silent printer its silence, and each open `printers lost` a loss. The leader's next review fills in the extents.
pub(crate) fn create(tables: &mut Overlay<'_>, at_ms: u64) -> Result<(), TableError> {
    let meta = rows::meta(tables)?;
    let open: Vec<AlertRow> = tables.all(Table::Alerts, &[OPEN, NETWORKS.as_bytes()].concat())?;
    let mut silent = Vec::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if device.misses > 0 && device.expired_at_ms == 0 {
            silent.push(device.id);
        }
        true
    })?;

    let mut list = LossList { upgraded_at_ms: at_ms, ..LossList::default() };
    for id in silent {
        let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { continue };
        let unit: UnitRow = tables.row(Table::Units, device.unit.as_bytes())?.unwrap_or_default();

        let fault = fault_at_version_16(&unit).filter(|found| device.last_seen_ms >= found.answered_after_ms);
        let alert = fault.and_then(|found| Some((found, alert_of(&open, &unit, found, &meta.hide)?)));
        let loss = alert.map_or(0, |(found, alert)| add_to_loss(&mut list, alert, found, &device, at_ms));

        device.silence = Some(PrinterSilence {
            since_ms: device.last_seen_ms.min(at_ms),
            missed_at_ms: at_ms,
            credential: device.credential,
            loss,
            ..PrinterSilence::default()
        });
        tables.put(Table::Devices, id.as_bytes(), &device);
    }

    loss_list::put(tables, &list);
    Ok(())
}

/// The alert of a range's network, or else one with its cause: several networks may have shared it, and a network that was
/// typed as `FIRST-LAST` has another name than its segments.
fn alert_of<'a>(
    open: &'a [AlertRow],
    unit: &UnitRow,
    found: &RangeDiagnosis,
    hide: &[String],
) -> Option<&'a AlertRow> {
    let hide = Vec::from_iter(hide.iter().filter_map(|prefix| prefix.parse().ok()));
    let is_hidden = unit.prefix.parse().is_ok_and(|prefix| IpSet::of(&hide).touches(prefix));
    let ending = format!("/{}{}", cause::word(found.cause()), if is_hidden { HIDDEN_SUFFIX } else { "" });

    let own = format!("{NETWORKS}{}:{}{ending}", unit.zone, unit.segment);
    let shared = format!("{NETWORKS}*{ending}");
    let alike = open.iter().filter(|alert| alert.subject.ends_with(&ending));
    alike.max_by_key(|alert| (alert.subject == own, alert.subject == shared))
}

/// Returns the id of the alert's loss.
fn add_to_loss(
    list: &mut LossList,
    alert: &AlertRow,
    found: &RangeDiagnosis,
    device: &DeviceRow,
    at_ms: u64,
) -> u64 {
    let position = list.losses.iter().position(|loss| loss.subject == alert.subject).unwrap_or_else(|| {
        list.last_id += 1;
        list.losses.push(LossRow {
            id: list.last_id,
            subject: alert.subject.clone(),
            cause: found.cause,
            router: found.router.clone(),
            answers_ping: found.answers_ping,
            onset_from_ms: found.answered_after_ms,
            changed_at_ms: at_ms,
            ..LossRow::default()
        });
        list.losses.len() - 1
    });

    let loss = &mut list.losses[position];
    loss.notified += 1;
    loss.onset_to_ms = loss.onset_to_ms.max(device.last_seen_ms);
    loss.id
}
