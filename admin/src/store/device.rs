//! The `devices` row: a device's latest reading, and the columns by which lists are searched and sorted.
//!
//! Triggers copy these columns to `device_list`, from which lists are chosen.

use std::net::IpAddr;

use prost::Message as _;
use quire_proto::id::ANY_ZONE;
use quire_proto::store::Tally;
use quire_proto::{address, reading};
use quire_web::search::DeviceSearchText;
use sqlx::{Any, Transaction};

use crate::link::intake::SiteReading;
use crate::store::database::{fold_case, strip_nul, value_rows};
use crate::store::{LinkError, int};

/// A device's address without the port, and the key by which addresses are sorted.
pub(crate) fn host_and_sort_key(address: &str) -> (String, Option<String>) {
    let host = address::socket(address).map_or_else(|| address.to_owned(), |at| at.ip().to_string());
    let bytes = host.parse().ok().map(|ip: IpAddr| match ip.to_canonical() {
        IpAddr::V4(ip) => format!("4{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("6{:032x}", ip.to_bits()),
    });
    (host, bytes)
}

/// Joins and lowercases texts for a `search` column.
pub(crate) fn search_text<'t>(texts: impl IntoIterator<Item = Option<&'t str>>) -> String {
    let known: Vec<&str> = texts.into_iter().flatten().collect();
    fold_case(&known.join(" "))
}

/// The `search` column of a device: what its pages show of a reading.
pub(crate) fn device_search_text(id: &str, zone: &str, reading: &reading::Reading) -> String {
    let (facts, mut text) = (&reading.facts, DeviceSearchText::default());
    let mac = facts.mac.map(|mac| mac.to_string());
    let values = [
        &facts.vendor,
        &facts.model,
        &facts.serial,
        &mac,
        &facts.name,
        &facts.location,
        &facts.asset,
        &facts.firmware,
    ];
    let zone = Some(zone).filter(|zone| *zone != ANY_ZONE);
    values
        .into_iter()
        .map(Option::as_deref)
        .chain([Some(id), zone])
        .flatten()
        .for_each(|value| text.add(value));
    reading.conditions.iter().for_each(|condition| text.add(condition.word()));
    for supply in &reading.supplies {
        text.add_supply(&supply.name, supply.kind.word(), supply.state.word());
    }
    text.finish()
}

/// Makes this reading the latest of its device, which has these encoded meters with it, and this tally where it is known.
pub(crate) async fn put_device(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    fact: &SiteReading,
    (meters, tally): (&[u8], Option<&Tally>),
) -> Result<(), LinkError> {
    put_devices(tx, site, &[DeviceUpdate { fact, meters, tally }]).await
}

/// The arguments of [`put_device`] for one device.
pub(crate) struct DeviceUpdate<'a> {
    pub(crate) fact: &'a SiteReading,
    pub(crate) meters: &'a [u8],
    pub(crate) tally: Option<&'a Tally>,
}

/// [`put_device`] for several different devices, in one statement.
pub(crate) async fn put_devices(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    updates: &[DeviceUpdate<'_>],
) -> Result<(), LinkError> {
    let sql = format!(
        "INSERT INTO devices (site, id, zone, unit, address, octets, node, vendor, model, serial, name, location,
                              asset, status, total, lowest, search, first_seen_ms, metered_at_ms, tally, reading, meters)
         VALUES {}
         ON CONFLICT (site, id) DO UPDATE SET
             zone = excluded.zone, unit = excluded.unit, address = excluded.address, octets = excluded.octets,
             node = excluded.node, vendor = excluded.vendor, model = excluded.model, serial = excluded.serial,
             name = excluded.name, location = excluded.location, asset = excluded.asset, status = excluded.status,
             total = excluded.total, lowest = excluded.lowest, search = excluded.search,
             metered_at_ms = excluded.metered_at_ms, tally = excluded.tally, reading = excluded.reading,
             meters = excluded.meters, expired_at_ms = 0",
        value_rows(updates.len(), 1, 21)
    );
    let mut upsert = sqlx::query(sqlx::AssertSqlSafe(sql)).bind(site);
    for &DeviceUpdate { fact, meters, tally } in updates {
        let (row, reading, facts) = (&fact.row, &fact.reading, &fact.reading.facts);
        let total = reading.counters.total.and_then(|total| i64::try_from(total).ok());
        let (address, bytes) = host_and_sort_key(&row.address);
        upsert = upsert
            .bind(&row.device)
            .bind(&fact.zone)
            .bind(&row.unit)
            .bind(address)
            .bind(bytes)
            .bind(int(row.node)?)
            .bind(facts.vendor.as_deref().map(strip_nul))
            .bind(facts.model.as_deref().map(strip_nul))
            .bind(facts.serial.as_deref().map(strip_nul))
            .bind(facts.name.as_deref().map(strip_nul))
            .bind(facts.location.as_deref().map(strip_nul))
            .bind(facts.asset.as_deref().map(strip_nul))
            .bind(reading.status.map(reading::Status::word))
            .bind(total)
            .bind(reading.supplies.iter().filter_map(|supply| supply.percent).min().map(i64::from))
            .bind(device_search_text(&row.device, &fact.zone, reading))
            .bind(int(if fact.first_seen_ms == 0 { row.at_ms } else { fact.first_seen_ms })?)
            .bind(int(row.at_ms)?)
            .bind(tally.map(|tally| tally.encode_to_vec()))
            .bind(row.reading.as_ref())
            .bind(meters);
    }
    upsert.execute(&mut **tx).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_sorted_by_their_octets() {
        let homes =
            ["10.1.10.2:161", "10.1.10.100:161", "10.1.9.3", "[fd00::1]:161", ""].map(host_and_sort_key);
        let hosts = homes.each_ref().map(|home| home.0.as_str());
        assert_eq!(hosts, ["10.1.10.2", "10.1.10.100", "10.1.9.3", "fd00::1", ""]);
        assert!(homes[2].1 < homes[0].1 && homes[0].1 < homes[1].1 && homes[1].1 < homes[3].1);
        assert_eq!(homes[4].1, None);
    }
}
