//! The `devices` row: a device's latest reading, and the columns by which lists are searched and sorted.
//!
//! Triggers copy these columns to `device_list`, which the list queries read.

use prost::Message as _;
use quire_proto::reading;
use quire_proto::store::{ReadingRow, Tally};
use sqlx::{Any, Transaction};

use crate::database::{int, strip_nul, value_rows};
use crate::model::device::{device_search_text, host_and_sort_key};
use crate::model::{LinkError, SiteKey};

/// A reading, with the device data that the site sends along.
pub(crate) struct SiteReading {
    pub(crate) row: ReadingRow,
    pub(crate) zone: String,
    /// 0 if this is the device's first reading.
    pub(crate) first_seen_ms: u64,
    pub(crate) reading: reading::Reading,
}

/// Makes `incoming` the latest reading of its device, with the encoded `meters` and, if known, the `tally` after it.
pub(crate) async fn put_device(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    incoming: &SiteReading,
    meters: &[u8],
    tally: Option<&Tally>,
) -> Result<(), LinkError> {
    put_devices(tx, site, &[DeviceUpdate { incoming, meters, tally }]).await
}

/// The arguments of [`put_device`] for one device.
pub(crate) struct DeviceUpdate<'a> {
    pub(crate) incoming: &'a SiteReading,
    pub(crate) meters: &'a [u8],
    pub(crate) tally: Option<&'a Tally>,
}

/// [`put_device`] for several different devices, in one statement.
pub(crate) async fn put_devices(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    updates: &[DeviceUpdate<'_>],
) -> Result<(), LinkError> {
    let sql = format!(
        "INSERT INTO devices (site, id, zone, unit, address, octets, node, vendor, model, serial, name, location,
                              asset, status, total, lowest, search, first_seen_ms, metered_at_ms, tally, reading, meters)
         VALUES {}
         ON CONFLICT (site, id) DO UPDATE SET
             zone = excluded.zone, unit = excluded.unit, address = excluded.address, octets = excluded.octets,
             node = excluded.node, vendor = excluded.vendor, model = excluded.model,
             serial = coalesce(excluded.serial, devices.serial),
             name = excluded.name, location = excluded.location, asset = excluded.asset, status = excluded.status,
             total = excluded.total, lowest = excluded.lowest, search = excluded.search,
             metered_at_ms = excluded.metered_at_ms, tally = excluded.tally, reading = excluded.reading,
             meters = excluded.meters, expired_at_ms = 0, replaced_at_ms = 0, successor = NULL, succeeded_at_ms = NULL",
        value_rows(updates.len(), 1, 21)
    );

    let mut upsert = sqlx::query(sqlx::AssertSqlSafe(sql)).bind(site);
    for &DeviceUpdate { incoming, meters, tally } in updates {
        let row = &incoming.row;
        let reading = &incoming.reading;
        let facts = &reading.facts;
        let (address, sort_key) = host_and_sort_key(&row.address);
        let total = reading.counters.total.and_then(|total| i64::try_from(total).ok());
        let lowest_supply = reading.supplies.iter().filter_map(|supply| supply.percent).min();
        let first_seen_ms = if incoming.first_seen_ms == 0 { row.at_ms } else { incoming.first_seen_ms };

        upsert = upsert
            .bind(&row.device)
            .bind(&incoming.zone)
            .bind(&row.unit)
            .bind(address)
            .bind(sort_key)
            .bind(int(row.node)?)
            .bind(facts.vendor.as_deref().map(strip_nul))
            .bind(facts.model.as_deref().map(strip_nul))
            .bind(facts.serial.as_deref().map(strip_nul))
            .bind(facts.name.as_deref().map(strip_nul))
            .bind(facts.location.as_deref().map(strip_nul))
            .bind(facts.asset.as_deref().map(strip_nul))
            .bind(reading.status.map(reading::Status::word))
            .bind(total)
            .bind(lowest_supply.map(i64::from))
            .bind(device_search_text(&row.device, &incoming.zone, reading))
            .bind(int(first_seen_ms)?)
            .bind(int(row.at_ms)?)
            .bind(tally.map(|tally| tally.encode_to_vec()))
            .bind(row.reading.as_ref())
            .bind(meters);
    }

    upsert.execute(&mut **tx).await?;
    Ok(())
}
