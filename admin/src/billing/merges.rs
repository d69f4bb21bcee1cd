//! Moves a device's records when it is merged into another device of its site: typed meters, adjustments, notes and
//! the machine. A manual device is merged in the same way into the device that reports its serial number.

use sqlx::{Any, Transaction};

use crate::billing::adjustments::rows as adjustment_rows;
use crate::billing::checks::unnamed::record_added;
use crate::billing::ledger::marks;
use crate::billing::machine::notes;
use crate::billing::machine::sources::{join_sources, separate_sources};
use crate::billing::{manual_devices, typed_meters};
use crate::database::AdminStoreError;
use crate::equipment;
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// Merges each manual device that is not removed into the one device of its site that reports its serial number. Once
/// both are registered as sources, spaces and punctuation in the serial number do not matter.
pub(super) async fn adopt_manual_devices(store: &AdminStore) -> Result<(), AdminStoreError> {
    let found: Vec<(SiteKey, String, String)> = sqlx::query_as(
        "SELECT m.site, m.id, min(l.id) FROM manual_devices m JOIN sites s ON s.key = m.site
         JOIN device_list l ON l.site = m.site AND l.serial = m.folded
         WHERE m.retired_at_ms = 0 AND l.expired_at_ms = 0 AND s.revoked_at_ms IS NULL GROUP BY m.site, m.id HAVING count(*) = 1
         UNION SELECT m.site, m.id, min(l.id) FROM manual_devices m JOIN sites s ON s.key = m.site
         JOIN machine_sources a ON a.site = m.site AND a.device = m.id
         JOIN machine_sources b ON b.family = a.family AND +b.site = +a.site
         JOIN device_list l ON l.site = b.site AND l.id = b.device
         WHERE m.retired_at_ms = 0 AND l.expired_at_ms = 0 AND s.revoked_at_ms IS NULL GROUP BY m.site, m.id HAVING count(*) = 1",
    )
    .fetch_all(&store.read)
    .await?;

    for (site, manual, reported) in found {
        let mut tx = store.begin().await?;
        if adopt(&mut tx, site, &manual, &reported).await? {
            let detail = format!("device {manual} is reported as device {reported}");
            store.acting_as("Web Admin").audit_site_in(&mut tx, site, "device.adopt", &detail).await?;
            tx.commit().await?;
        }
    }
    Ok(())
}

/// Merges a manual device into a reported one. Returns false if either is gone by now.
async fn adopt(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    manual: &str,
    reported: &str,
) -> Result<bool, sqlx::Error> {
    lock_site(tx, site).await?;
    if !manual_devices::delete_adopted(tx, site, manual, reported).await? {
        return Ok(false);
    }

    hand_over(tx, site, manual, reported).await?;
    marks::adopt(tx, site, manual, reported).await?;
    equipment::follow_readings(tx, site, manual, None, reported, None).await?;
    record_added(tx, site, reported).await?;
    Ok(true)
}

/// Moves what users entered for the device `from` to `to`, which took its place. If `from` still exists, it was split
/// instead, and only the two machines are separated.
pub(crate) async fn hand_over(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    let remains = sqlx::query("SELECT 1 FROM devices WHERE site = $1 AND id = $2").bind(site).bind(from);
    if remains.fetch_optional(&mut **tx).await?.is_some() {
        return separate_sources(tx, site, from, to).await;
    }

    typed_meters::hand_over(tx, site, from, to).await?;
    notes::hand_over(tx, site, from, to).await?;
    adjustment_rows::hand_over(tx, site, from, to).await?;
    join_sources(tx, site, from, to).await
}
