//! Device identity updates (`DeviceNews`) from a site: readings follow their face to its current device.
//!
//! Invariant: this module adds and removes no reading. Only a reading's device and its tally change. An
//! update names all faces of a device, so applying it twice is harmless.
//!
//! That also repairs a rollback of either side: the site then sends an update for every device, after which
//! both list the same devices.

use std::collections::BTreeSet;

use quire_coordinator::identity::controller::is_controller;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_proto::store::{DeviceNews, ReadingRow};
use sqlx::{Any, Transaction};

use crate::billing::ledger::marks;
use crate::billing::merges;
use crate::database::{int, search_text, uint};
use crate::intake::device::{SiteReading, put_device};
use crate::intake::tallies;
use crate::model::device::host_and_sort_key;
use crate::model::error::malformed;
use crate::model::packed_reading::unpack;
use crate::model::{LinkError, SiteKey, tally};
use crate::privacy::faces;
use crate::store::faces::{FACE_OWNER_SQL, OTHER_OWNERS_SQL, move_faces};
use crate::store::reading_origins::of_device_sql;
use crate::{equipment, supplies};

/// Limit on the faces of one device. A site links at most 512.
const MAX_FACES: usize = 512;
/// Limit on the anchors of one update. A site sends three for a face.
const MAX_ANCHORS: usize = 8 * MAX_FACES;
/// Length limit of a device's id or address.
const MAX_ID_BYTES: usize = 255;
/// The reading with key `$3`, and the time of the first reading of device `$1` of site `$2`.
const LATEST_READING_SQL: &str = concat!(
    "SELECT id, unit, address, at_ms, node, epoch, reading, (SELECT min(at_ms) FROM readings WHERE ",
    of_device_sql!("$2", "$1"),
    ") AS first_ms FROM packed_readings WHERE key = $3"
);

/// Rejects an update that no honest site sends. A face's length is not limited: it comes from the device.
pub(crate) fn validate(seq: u64, news: &DeviceNews) -> Result<(), LinkError> {
    let is_invalid = |text: &String| text.len() > MAX_ID_BYTES || text.contains('\0');
    if news.device.is_empty()
        || [&news.device, &news.address].into_iter().any(is_invalid)
        || news.faces.len() > MAX_FACES
        || news.anchors.len() > MAX_ANCHORS
    {
        return Err(malformed(format!(
            "entry {seq} holds a device update with an empty, oversized or invalid field"
        )));
    }
    if i64::try_from(news.expired_at_ms).is_err() {
        return Err(malformed(format!("entry {seq} has a number out of range")));
    }
    Ok(())
}

/// The device that now holds the readings of this reading's face. It may have changed since the read.
pub(crate) async fn face_owner(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    row: &ReadingRow,
) -> Result<String, LinkError> {
    let query = sqlx::query_scalar(FACE_OWNER_SQL).bind(&row.device).bind(site).bind(&row.face);
    Ok(query.fetch_one(&mut **tx).await?)
}

/// What an update of a device has changed.
pub(crate) struct AppliedNews {
    /// The change in the number of listed devices.
    pub(crate) listed: i64,
    /// False if only the status, address or labels of a listed device changed, on which no sum depends.
    pub(crate) is_edit: bool,
}

/// Moves readings to the device of their face and updates the affected devices.
pub(crate) async fn apply_news(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    news: &DeviceNews,
    now: Millis,
) -> Result<AppliedNews, LinkError> {
    let listed_before = listed_count(tx, site, &news.device).await?;
    if news.gone {
        retire_device(tx, site, &news.device, now).await?;
        let listed = listed_count(tx, site, &news.device).await? - listed_before;
        return Ok(AppliedNews { listed, is_edit: true });
    }

    faces::apply_anchors(tx, site, news).await?;
    let others = other_owners(tx, site, news).await?;
    let others_change = if others.is_empty() { 0 } else { reassign_faces(tx, site, news, &others).await? };

    put_typed_fields(tx, site, news).await?;
    put_state(tx, site, news).await?;

    let listed_after = listed_count(tx, site, &news.device).await?;
    let is_edit = !others.is_empty() || listed_before == 0 || listed_after == 0;
    Ok(AppliedNews { listed: others_change + listed_after - listed_before, is_edit })
}

/// The other devices that still hold readings of the faces in `news`.
async fn other_owners(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    news: &DeviceNews,
) -> Result<BTreeSet<String>, LinkError> {
    let mut others: BTreeSet<String> = BTreeSet::new();
    for face in &news.faces {
        let owners: Vec<String> = sqlx::query_scalar(OTHER_OWNERS_SQL)
            .bind(&news.device)
            .bind(site)
            .bind(face)
            .fetch_all(&mut **tx)
            .await?;
        others.extend(owners);
    }
    Ok(others)
}

/// Stores the name, location and asset number that an operator typed in at the site.
async fn put_typed_fields(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    news: &DeviceNews,
) -> Result<(), LinkError> {
    let typed = |field: &str| news.typed.iter().find(|typed| typed.field == field).map(|typed| &typed.value);

    sqlx::query(
        "INSERT INTO typed (site, device, name, location, asset, search) VALUES ($1, $2, $3, $4, $5, $6)
         ON CONFLICT (site, device) DO UPDATE SET name = excluded.name, location = excluded.location,
             asset = excluded.asset, search = excluded.search
         WHERE (typed.name, typed.location, typed.asset, typed.search)
             IS DISTINCT FROM (excluded.name, excluded.location, excluded.asset, excluded.search)",
    )
    .bind(site)
    .bind(&news.device)
    .bind(typed("name"))
    .bind(typed("location"))
    .bind(typed("asset"))
    .bind(search_text(news.typed.iter().map(|typed| Some(typed.value.as_str()))))
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Stores the device's expiry, status, address and successor.
async fn put_state(tx: &mut Transaction<'_, Any>, site: SiteKey, news: &DeviceNews) -> Result<(), LinkError> {
    // An update without a status withdraws the earlier one, so the latest reading's status applies again.
    let status = match Status::from_word(&news.status) {
        Some(status) => Some(status),
        None => last_read_status(tx, site, &news.device).await?,
    };
    let (address, sort_key) = host_and_sort_key(&news.address);
    let successor = Some(news.replaced_by.as_str()).filter(|id| !id.is_empty());

    sqlx::query(
        "UPDATE devices SET expired_at_ms = $1, replaced_at_ms = 0, status = $2, address = $3, octets = $4,
             successor = $7, succeeded_at_ms = $8
         WHERE site = $5 AND id = $6",
    )
    .bind(int(news.expired_at_ms)?)
    .bind(status.map(Status::word))
    .bind(address)
    .bind(sort_key)
    .bind(site)
    .bind(&news.device)
    .bind(successor.map(|id| crate::database::strip_nul(id).to_string()))
    .bind(successor.map(|_| int(news.replaced_at_ms)).transpose()?)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Moves the readings of a device's faces from `others` to it, and rebuilds the rows of all of them.
/// Returns the change in how many of `others` are listed.
pub(super) async fn reassign_faces(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    news: &DeviceNews,
    others: &BTreeSet<String>,
) -> Result<i64, LinkError> {
    let device = news.device.as_str();
    let all: Vec<&str> = others.iter().map(String::as_str).chain([device]).collect();
    let billed = marks::take(tx, site, &all).await?;
    let first_seen = first_seen(tx, site, &all).await?;
    let device_seen = first_seen[others.len()];

    // All faces move first, because each rebuild recounts the readings that its device has left.
    move_faces(tx, site, &news.faces, device).await?;

    let mut listed_change = 0;
    for (other, other_seen) in others.iter().zip(&first_seen) {
        let listed_before = listed_count(tx, site, other).await?;
        rebuild_device(tx, site, other).await?;
        equipment::follow_readings(tx, site, other, *other_seen, device, device_seen).await?;
        supplies::move_orders(tx, site, other, device).await?;
        listed_change += listed_count(tx, site, other).await? - listed_before;

        sqlx::query(
            "INSERT INTO became (site, id, device) VALUES ($1, $2, $3)
             ON CONFLICT (site, id) DO UPDATE SET device = excluded.device",
        )
        .bind(site)
        .bind(other)
        .bind(device)
        .execute(&mut **tx)
        .await?;
    }

    rebuild_device(tx, site, device).await?;
    for other in others {
        merges::hand_over(tx, site, other, device).await?;
    }
    marks::redistribute(tx, site, &all, billed).await?;

    // The device has readings again, so its redirect goes. Two devices that redirect to each other would loop a
    // browser.
    sqlx::query("DELETE FROM became WHERE site = $1 AND id = $2")
        .bind(site)
        .bind(device)
        .execute(&mut **tx)
        .await?;

    Ok(listed_change)
}

/// When each device was first read; `None` for one that is new.
async fn first_seen(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    devices: &[&str],
) -> Result<Vec<Option<i64>>, sqlx::Error> {
    let mut times = Vec::new();
    for device in devices {
        let query = sqlx::query_scalar("SELECT first_seen_ms FROM devices WHERE site = $1 AND id = $2");
        times.push(query.bind(site).bind(*device).fetch_optional(&mut **tx).await?);
    }
    Ok(times)
}

/// Whether exactly one of a device's `last` reading and its `incoming` one comes from a print controller.
pub(crate) fn is_other_agent(last: &[u8], incoming: &SiteReading) -> bool {
    let was_controller = is_controller(&convert::facts_of(last).unwrap_or_default());
    !last.is_empty() && was_controller != is_controller(&incoming.reading.facts)
}

/// Recounts a device if the reading just stored [`is_other_agent`], so that only one agent of the press is billed.
/// Pages that final months have billed stay billed.
pub(crate) async fn recount_if_other_agent(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    last: &[u8],
    incoming: &SiteReading,
) -> Result<(), LinkError> {
    if !is_other_agent(last, incoming) {
        return Ok(());
    }

    let device = incoming.row.device.as_str();
    let billed = marks::take(tx, site, &[device]).await?;
    rebuild_device(tx, site, device).await?;
    Ok(marks::redistribute(tx, site, &[device], billed).await?)
}

/// Handles a device that its site no longer reports. If it still has readings, because it was hidden, it is
/// marked as expired. Its open alerts are cleared, since the site would never report their end.
async fn retire_device(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    now: Millis,
) -> Result<(), LinkError> {
    for statement in [
        "UPDATE devices SET expired_at_ms = $1 WHERE site = $2 AND id = $3 AND expired_at_ms = 0",
        "UPDATE alerts SET open = 0, cleared_at_ms = $1, why = 'the site reports nothing more of its device'
         WHERE site = $2 AND device = $3 AND open = 1",
    ] {
        let statement = sqlx::query(statement).bind(int(now.0)?).bind(site).bind(device);
        statement.execute(&mut **tx).await?;
    }

    sqlx::query(
        "DELETE FROM typed WHERE site = $1 AND device = $2
             AND NOT EXISTS (SELECT 1 FROM devices WHERE site = $1 AND id = $2)",
    )
    .bind(site)
    .bind(device)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// 1 if the device is listed (it exists and has not expired), otherwise 0.
async fn listed_count(tx: &mut Transaction<'_, Any>, site: SiteKey, device: &str) -> Result<i64, LinkError> {
    let query =
        sqlx::query_scalar("SELECT count(*) FROM devices WHERE site = $1 AND id = $2 AND expired_at_ms = 0");
    Ok(query.bind(site).bind(device).fetch_one(&mut **tx).await?)
}

/// The status in a device's latest reading.
async fn last_read_status(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<Option<Status>, LinkError> {
    let reading: Option<Vec<u8>> =
        sqlx::query_scalar("SELECT reading FROM devices WHERE site = $1 AND id = $2")
            .bind(site)
            .bind(device)
            .fetch_optional(&mut **tx)
            .await?;
    Ok(reading.and_then(|stored| convert::decode(&stored).ok()?.status))
}

#[derive(sqlx::FromRow)]
struct LatestReadingRow {
    id: String,
    unit: String,
    address: String,
    at_ms: i64,
    node: i64,
    epoch: i64,
    reading: Vec<u8>,
    first_ms: i64,
}

/// Rebuilds a device's row after it gained or lost readings. A device without readings is deleted.
async fn rebuild_device(tx: &mut Transaction<'_, Any>, site: SiteKey, device: &str) -> Result<(), LinkError> {
    let expired_at_ms: Option<i64> =
        sqlx::query_scalar("SELECT expired_at_ms FROM devices WHERE site = $1 AND id = $2")
            .bind(site)
            .bind(device)
            .fetch_optional(&mut **tx)
            .await?;

    sqlx::query("DELETE FROM devices WHERE site = $1 AND id = $2")
        .bind(site)
        .bind(device)
        .execute(&mut **tx)
        .await?;
    supplies::request_rebuild(tx, site, device).await?;

    let tallies::Recounted { meters, tally, latest_key, serial } = tallies::recount(tx, site, device).await?;
    let Some(key) = latest_key else { return Ok(()) };
    let latest: LatestReadingRow =
        sqlx::query_as(LATEST_READING_SQL).bind(device).bind(site).bind(key).fetch_one(&mut **tx).await?;

    let zone = latest.unit.split_once(':').map_or("", |(zone, _)| zone).to_owned();
    let row = ReadingRow {
        id: latest.id,
        device: device.to_owned(),
        unit: latest.unit,
        at_ms: uint(latest.at_ms),
        node: uint(latest.node),
        epoch: uint(latest.epoch),
        reading: unpack(latest.reading).into(),
        address: latest.address,
        ..ReadingRow::default()
    };
    // Every stored reading was decoded once before it was stored.
    let reading = convert::decode(&row.reading).unwrap_or_default();
    let incoming = SiteReading { row, zone, first_seen_ms: uint(latest.first_ms), reading };

    put_device(tx, site, &incoming, &tally::encode_meters(meters), Some(&tally)).await?;
    sqlx::query(
        "UPDATE devices SET expired_at_ms = $1, serial = coalesce(serial, $4) WHERE site = $2 AND id = $3",
    )
    .bind(expired_at_ms.unwrap_or(0))
    .bind(site)
    .bind(device)
    .bind(serial)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::add_site;
    use crate::store::AdminStore;

    #[tokio::test]
    async fn device_update_from_a_site_sets_or_clears_the_devices_address() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        add_site(&store, "acme", quire_proto::id::Millis(1)).await.unwrap();
        let site = store.site_key("acme").await.unwrap().unwrap();

        let row = ReadingRow { id: "r".into(), device: "d".into(), at_ms: 1, ..ReadingRow::default() };
        let reading = convert::decode(&row.reading).unwrap_or_default();
        let mut tx = store.begin().await.unwrap();
        let incoming = SiteReading { row, zone: "hq".into(), first_seen_ms: 1, reading };
        put_device(&mut tx, site, &incoming, &[], None).await.unwrap();

        for (reported, address) in [("10.0.0.5:161", "10.0.0.5"), ("", "")] {
            let news = DeviceNews { device: "d".into(), address: reported.into(), ..DeviceNews::default() };
            apply_news(&mut tx, site, &news, Millis(2)).await.unwrap();

            let stored: String =
                sqlx::query_scalar("SELECT address FROM devices WHERE site = $1 AND id = 'd'")
                    .bind(site)
                    .fetch_one(&mut *tx)
                    .await
                    .unwrap();
            assert_eq!(stored, address);
        }

        tx.commit().await.unwrap();
        store.close().await;
    }

    #[tokio::test]
    async fn device_split_after_a_merge_removes_the_redirect_to_the_surviving_device() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        add_site(&store, "acme", Millis(1)).await.unwrap();
        store.execute(sqlx::query("UPDATE sites SET cluster_id = x'01', enrolled_at_ms = 1")).await.unwrap();
        crate::sim::insert_empty_readings(
            &store,
            "SELECT key AS site, column1 AS device FROM sites, (VALUES ('a'), ('b'))",
        )
        .await
        .unwrap();
        let site = store.site_key("acme").await.unwrap().unwrap();

        for (device, faces, redirect) in [("a", vec!["a", "b"], Some("a")), ("b", vec!["b"], None)] {
            let faces = faces.into_iter().map(str::to_owned).collect();
            let news = DeviceNews { device: device.into(), faces, ..DeviceNews::default() };
            let mut tx = store.begin().await.unwrap();
            apply_news(&mut tx, site, &news, Millis(2)).await.unwrap();
            tx.commit().await.unwrap();

            assert_eq!(store.merged_into("acme", "b").await.unwrap().as_deref(), redirect);
        }

        store.close().await;
    }

    #[tokio::test]
    async fn queries_that_reassign_readings_between_devices_use_indexes() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        for (statement, index) in [
            (OTHER_OWNERS_SQL, "(site=? AND face=?)"),
            (crate::store::faces::MOVE_READINGS_SQL, "readings_by_device (series=?)"),
            (FACE_OWNER_SQL, "(site=? AND face=?)"),
            (LATEST_READING_SQL, "readings_by_device (series=?)"),
        ] {
            let sql = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {statement}"));
            let plan: Vec<(i64, i64, i64, String)> =
                sqlx::query_as(sql).fetch_all(&store.write).await.unwrap();
            assert!(plan.iter().any(|step| step.3.contains(index)), "{plan:?}");
            assert!(!plan.iter().any(|step| step.3.contains("SCAN readings")), "{plan:?}");
        }

        store.close().await;
    }
}
