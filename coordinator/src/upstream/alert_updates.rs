//! Alert updates for the Web Admin. Alerts about hidden addresses stay at the site.

use ipnet::IpNet;
use quire_proto::store::{AlertNews, AlertRow, DeviceRow, Meta, UnitRow};

use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS, OPEN, device_subject_name, key};
use crate::store::rows::is_hidden;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::upstream::outbox;

/// Whether the alert is about a device, unit or addresses that `hide` covers. If its device or unit is gone, the alert
/// stays as hidden as it was.
pub(crate) fn is_in_hidden_segment(
    tables: &impl TableRead,
    meta: &Meta,
    alert: &AlertRow,
) -> Result<bool, TableError> {
    if !alert.device.is_empty() {
        let device: Option<DeviceRow> = tables.row(Table::Devices, alert.device.as_bytes())?;
        return Ok(device.map_or(alert.hidden, |row| is_hidden(meta, &row)));
    }

    if alert.subject.starts_with(NETWORKS) {
        return Ok(alert.subject.ends_with(HIDDEN_SUFFIX));
    }

    let Some(unit) = alert.subject.strip_prefix("unit/") else { return Ok(false) };
    let row: Option<UnitRow> = tables.row(Table::Units, unit.as_bytes())?;
    let Some(prefix) = row.and_then(|row| row.prefix.parse::<IpNet>().ok()) else { return Ok(alert.hidden) };

    let mut hidden = meta.hide.iter().filter_map(|hide| hide.parse::<IpNet>().ok());
    Ok(hidden.any(|hide| hide.contains(&prefix) || prefix.contains(&hide)))
}

pub(crate) fn to_news(row: &AlertRow) -> AlertNews {
    AlertNews {
        id: row.id.clone(),
        rule: row.rule.clone(),
        subject: row.subject.clone(),
        device: row.device.clone(),
        open: row.open,
        raised_at_ms: row.raised_at_ms,
        cleared_at_ms: row.cleared_at_ms,
        what: row.what.clone(),
        raises: row.raises,
        why: row.why.clone(),
        headline: row.title.clone(),
        repeats: row.repeats,
        severity: row.severity,
    }
}

/// The open alerts of a device that go to the Web Admin.
pub(crate) fn open_news_of_device(
    tables: &impl TableRead,
    device: &str,
) -> Result<Vec<AlertNews>, TableError> {
    let open: Vec<AlertRow> =
        tables.all(Table::Alerts, &[OPEN, device_subject_name(device).as_bytes()].concat())?;
    Ok(open.iter().filter(|row| row.upstream && !row.hidden).map(to_news).collect())
}

/// Queues the alert's current state for the Web Admin, if its rule notifies it and the alert is not hidden.
pub(crate) fn queue_upstream(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    row: &mut AlertRow,
) -> Result<(), TableError> {
    if !row.upstream || row.hidden {
        return Ok(());
    }

    // An update holds the alert's whole state and replaces the pending one, so a flapping alert has a single entry.
    let news = to_news(row);
    row.outbox_seq = outbox::append_alert_update(tables, meta, news, row.outbox_seq)?;
    Ok(())
}

/// Queues all open alerts for a newly enrolled Web Admin.
pub(crate) fn announce_all_open(tables: &mut Overlay<'_>, meta: &mut Meta) -> Result<(), TableError> {
    announce_by_prefix(tables, meta, OPEN)
}

/// Updates a device's open alerts for the Web Admin after the device was hidden or became visible.
pub(crate) fn announce_for_device(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    device: &str,
) -> Result<(), TableError> {
    announce_by_prefix(tables, meta, &[OPEN, device_subject_name(device).as_bytes()].concat())
}

/// Queues the open alerts whose keys start with `prefix`, unless they are hidden.
fn announce_by_prefix(tables: &mut Overlay<'_>, meta: &mut Meta, prefix: &[u8]) -> Result<(), TableError> {
    let open: Vec<AlertRow> = tables.all(Table::Alerts, prefix)?;
    for mut row in open {
        row.hidden = is_in_hidden_segment(tables, meta, &row)?;
        queue_upstream(tables, meta, &mut row)?;
        tables.put(Table::Alerts, &key(true, &row.subject, &row.rule), &row);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn alert_about_a_range_stays_at_the_site_if_any_of_it_is_hidden() {
        let mut tables = MemoryTables::default();
        let unit = UnitRow { prefix: "10.0.0.0/24".into(), ..UnitRow::default() };
        tables.change(|tables| tables.put(Table::Units, b"range", &unit));
        let alert = AlertRow { subject: "unit/range".into(), ..AlertRow::default() };

        for (hide, is_hidden) in [("10.0.0.0/8", true), ("10.0.0.7/32", true), ("10.0.1.0/24", false)] {
            let meta = Meta { hide: vec![hide.into()], ..Meta::default() };
            assert_eq!(is_in_hidden_segment(&tables, &meta, &alert).unwrap(), is_hidden, "{hide}");
        }
    }

    #[test]
    fn open_alert_of_a_device_is_sent_only_if_it_is_for_the_web_admin_and_not_hidden() {
        for (upstream, hidden, sent) in [(true, false, 1), (true, true, 0), (false, false, 0)] {
            let mut tables = MemoryTables::default();
            let alert = AlertRow { upstream, hidden, ..AlertRow::default() };
            tables.change(|tables| {
                tables.put(Table::Alerts, &key(true, &device_subject_name("d"), "rule"), &alert)
            });

            assert_eq!(open_news_of_device(&tables, "d").unwrap().len(), sent);
        }
    }
}
