//! What follows readings that move between the devices of one site: billed usage, typed meters, adjustments, notes and the machine.
//! A manual device is merged in the same way into the device that reports its serial number.

use prost::Message as _;
use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::billing::machine::sources::join_sources;
use crate::database::AdminStoreError;
use crate::equipment;
use crate::model::{LinkError, tally};
use crate::store::sites::lock_site;
use crate::store::{AdminStore, tallies};

/// What a device had counted when billing of its site began. It is part of every tally, and of no bill.
async fn tally_before_billing(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
) -> Result<Tally, LinkError> {
    let began: i64 = sqlx::query_scalar("SELECT coalesce(billed_from_ms, 0) FROM sites WHERE key = $1")
        .bind(site)
        .fetch_one(&mut **tx)
        .await?;
    Ok(tallies::neighbours(tx, site, device, began).await?.0.unwrap_or_default())
}

/// Removes the billed usage of some devices before readings move between them, and returns its sum for
/// [`redistribute_billed`]. `None` if none of them had a bill.
pub(crate) async fn take_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
) -> Result<Option<Tally>, LinkError> {
    let mut sum = None;
    for device in devices {
        let billed: Option<Vec<u8>> =
            sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally")
                .bind(site)
                .bind(*device)
                .fetch_optional(&mut **tx)
                .await?;
        if let Some(mut billed) = billed.as_deref().map(tally::decode) {
            tally::deduct_from(&mut tally_before_billing(tx, site, device).await?, &mut billed);
            tally::add_used(sum.get_or_insert_default(), &billed);
        }
    }
    Ok(sum)
}

/// Distributes billed usage among the same devices after readings moved between them. Each gets what it
/// had counted by the end of the last final period, and the last one gets the rest. So nothing is billed
/// twice, and nothing else is left out. The last one also gets the typed meters of devices that are gone.
pub(crate) async fn redistribute_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
    billed: Option<Tally>,
) -> Result<(), LinkError> {
    if let [others @ .., last] = devices {
        for other in others {
            hand_over(tx, site, (other, last)).await?;
        }
    }
    let Some(mut left) = billed else { return Ok(()) };
    let ended = sqlx::query_scalar("SELECT coalesce(ended_ms, 0) FROM sites WHERE key = $1").bind(site);
    let ended: i64 = ended.fetch_one(&mut **tx).await?;
    for (n, device) in devices.iter().enumerate() {
        let (before, after) = tallies::neighbours(tx, site, device, ended).await?;
        // A device without readings is gone.
        let Some(mut counted) = before.or(after) else { continue };
        tally::add_used(&mut left, &tally_before_billing(tx, site, device).await?);
        tally::deduct_from(&mut counted, &mut left);
        if n + 1 == devices.len() {
            for merged in if n > 0 { devices } else { &[] } {
                deduct_unmanaged(tx, site, merged, &mut left).await?;
            }
            tally::add_used(&mut counted, &left);
        }
        sqlx::query("INSERT INTO billed (site, device, tally, shared) VALUES ($1, $2, $3, 1)")
            .bind(site)
            .bind(*device)
            .bind(counted.encode_to_vec())
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

/// Adds what was billed for a manual device to the billed usage of the reported device that adopts it.
async fn add_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (manual, reported): (&str, &str),
) -> Result<(), sqlx::Error> {
    let take = sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally");
    let taken: Option<Vec<u8>> = take.bind(site).bind(manual.to_owned()).fetch_optional(&mut **tx).await?;
    let Some(mut sum) = taken.as_deref().map(tally::decode) else { return Ok(()) };
    let own = sqlx::query_scalar("SELECT tally FROM billed WHERE site = $1 AND device = $2");
    let own: Option<Vec<u8>> = own.bind(site).bind(reported.to_owned()).fetch_optional(&mut **tx).await?;
    tally::add_used(&mut sum, &tally::decode(&own.unwrap_or_default()));
    let put = sqlx::query(
        "INSERT INTO billed (site, device, tally, shared, typed) VALUES ($1, $2, $3, 1, 1)
         ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, shared = 1",
    );
    put.bind(site).bind(reported.to_owned()).bind(sum.encode_to_vec()).execute(&mut **tx).await.map(drop)
}

/// Joins each manual device that is not removed with the one device of its site that reports its serial number. Once both
/// are registered as sources, spaces and punctuation in it do not matter.
pub(super) async fn adopt_manual_devices(store: &AdminStore) -> Result<(), AdminStoreError> {
    let found: Vec<(i64, String, String)> = sqlx::query_as(
        "SELECT m.site, m.id, min(l.id) FROM manual_devices m JOIN sites s ON s.key = m.site
         JOIN device_list l ON l.site = m.site AND l.serial = m.folded
         WHERE m.retired_at_ms = 0 AND s.revoked_at_ms IS NULL GROUP BY m.site, m.id HAVING count(*) = 1
         UNION SELECT m.site, m.id, min(l.id) FROM manual_devices m JOIN sites s ON s.key = m.site
         JOIN machine_sources a ON a.site = m.site AND a.device = m.id
         JOIN machine_sources b ON b.family = a.family AND +b.site = +a.site
         JOIN device_list l ON l.site = b.site AND l.id = b.device
         WHERE m.retired_at_ms = 0 AND s.revoked_at_ms IS NULL GROUP BY m.site, m.id HAVING count(*) = 1",
    )
    .fetch_all(&store.read)
    .await?;
    for (site, manual, reported) in found {
        let mut tx = store.begin().await?;
        if adopt(&mut tx, site, (&manual, &reported)).await? {
            let detail = format!("device {manual} is reported as device {reported}");
            store.acting_as("Web Admin").audit_site_in(&mut tx, site, "device.adopt", &detail).await?;
            tx.commit().await?;
        }
    }
    Ok(())
}

/// False if either device is gone meanwhile.
async fn adopt(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (manual, reported): (&str, &str),
) -> Result<bool, sqlx::Error> {
    lock_site(tx, site).await?;
    let delete = sqlx::query(
        "DELETE FROM manual_devices WHERE site = $1 AND id = $2
             AND EXISTS (SELECT 1 FROM devices WHERE site = $1 AND id = $3)",
    );
    let delete = delete.bind(site).bind(manual.to_owned()).bind(reported.to_owned());
    if delete.execute(&mut **tx).await?.rows_affected() == 0 {
        return Ok(false);
    }
    hand_over(tx, site, (manual, reported)).await?;
    add_billed(tx, site, (manual, reported)).await?;
    equipment::follow_readings(tx, site, manual, reported).await?;
    Ok(true)
}

/// Gives what users entered for a device that no longer exists to the one that took its place. That one's own meter of the
/// same day stays.
async fn hand_over(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (from, to): (&str, &str),
) -> Result<(), sqlx::Error> {
    let remains = sqlx::query("SELECT 1 FROM devices WHERE site = $1 AND id = $2").bind(site).bind(from);
    if remains.fetch_optional(&mut **tx).await?.is_some() {
        return Ok(());
    }
    for statement in [
        "DELETE FROM typed_meters WHERE site = $1 AND device = $2
             AND day IN (SELECT k.day FROM typed_meters k WHERE k.site = $1 AND k.device = $3)",
        "UPDATE typed_meters SET device = $3 WHERE site = $1 AND device = $2",
        "UPDATE service_notes SET device = $3 WHERE site = $1 AND device = $2",
        "UPDATE adjustments SET device = $3 WHERE site = $1 AND device = $2",
    ] {
        sqlx::query(statement).bind(site).bind(from).bind(to).execute(&mut **tx).await?;
    }
    join_sources(tx, site, (from, to)).await
}

/// Reduces a credit by the pages of a device's final lines that were not managed: they were never charged.
async fn deduct_unmanaged(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
    credit: &mut Tally,
) -> Result<(), sqlx::Error> {
    let lines = sqlx::query_as::<_, (Vec<u8>, Vec<u8>)>(
        "SELECT b.start_tally, b.end_tally FROM sites s JOIN sites o ON o.cluster_id = s.cluster_id AND o.customer = s.customer
         JOIN bill_periods p ON p.site = o.key JOIN bills b ON b.until_ms = p.until_ms AND b.site = p.site AND b.device = $2
         WHERE s.key = $1 AND b.managed = 0",
    );
    for (start, end) in lines.bind(site).bind(device).fetch_all(&mut **tx).await? {
        let mut pages = tally::decode(&end);
        tally::deduct_from(&mut tally::decode(&start), &mut pages);
        tally::deduct_from(&mut pages, credit);
    }
    Ok(())
}
