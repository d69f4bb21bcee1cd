//! Manual devices: those that no site reports, which a user adds by serial number and types meters for.
//!
//! When the site later reports a device with that serial number, that device adopts the manual one's typed meters,
//! billed usage and equipment record. Until then each is billed from its own first meter, so no page counts twice.

use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, begin_billing};
pub use crate::billing::typed_meters::is_manual;
use crate::billing::typed_meters::{MANUAL_ID_PREFIX, billed_site, lock_billed_site, metered_device};
use crate::database::{AdminStoreError, fold_case, insert_all, int};
use crate::equipment::{self, EquipmentLine};
use crate::model::{ActionError, SiteKey};
use crate::secret;
use crate::store::AdminStore;

const MAX_TEXT_CHARS: usize = 64;

/// A device to add.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct NewManualDevice {
    /// The site's name
    pub site: String,
    /// The serial number, as the device itself would report it
    pub serial: String,
    /// Make and model
    #[arg(long, value_name = "TEXT")]
    pub model: Option<String>,
    /// Its number in the accounting system
    #[arg(long, value_name = "TEXT")]
    pub equipment_id: Option<String>,
}

/// A device that no site reports.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema, sqlx::FromRow)]
pub struct ManualDeviceLine {
    pub customer: String,
    pub site: String,
    pub device: String,
    pub serial: String,
    pub model: Option<String>,
    pub equipment_id: Option<String>,
    /// The day of its latest typed meter.
    pub last_typed: Option<String>,
}

/// One trimmed line of text; `None` if it is empty.
fn checked_text(field: &str, what: &str, text: Option<&str>) -> Result<Option<String>, ActionError> {
    let text = normalize_name(text.unwrap_or_default());
    if text.chars().count() > MAX_TEXT_CHARS || text.contains(char::is_control) {
        let why = format!("{what} is one line of at most {MAX_TEXT_CHARS} characters");
        return Err(ActionError::invalid_field(field, why));
    }
    Ok(Some(text).filter(|text| !text.is_empty()))
}

/// The manual devices in scope that are not removed: all, or those of one site.
pub async fn manual_devices(
    store: &AdminStore,
    site: Option<&str>,
) -> Result<Vec<ManualDeviceLine>, AdminStoreError> {
    let rows = sqlx::query_as(store.scoped(
        "SELECT c.name AS customer, s.name AS site, m.id AS device, m.serial, m.model, e.equipment_id,
                (SELECT max(day) FROM typed_meters t WHERE t.site = m.site AND t.device = m.id) AS last_typed
         FROM manual_devices m JOIN sites s ON s.key = m.site JOIN customers c ON c.key = s.customer
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.id
         WHERE m.retired_at_ms = 0 AND s.revoked_at_ms IS NULL AND ($1 IS NULL OR s.folded = $1)
         ORDER BY s.folded, m.folded",
    ));
    Ok(rows.bind(site.map(fold_case)).fetch_all(&store.read).await?)
}

/// Adds a device by its serial number. For a serial number that was added before, it updates that device, and undoes
/// its removal. The site need not be enrolled.
///
/// # Errors
/// [`ActionError::Conflict`] if the site reports a device with that serial number.
pub async fn add_manual_device(
    store: &AdminStore,
    new: &NewManualDevice,
    now: Millis,
) -> Result<ManualDeviceLine, ActionError> {
    let site = billed_site(store, &new.site).await?;

    let mut tx = store.begin().await?;
    let id = put_manual_device(store, &mut tx, &site, new, now).await?;
    tx.commit().await?;
    store.notify_changed();

    let added = manual_devices(store, Some(&site.name)).await?.into_iter().find(|line| line.device == id);
    added.ok_or_else(|| ActionError::NotFound("the device was removed meanwhile".to_owned()))
}

/// The writes of [`add_manual_device`]. Returns the device's id.
pub(super) async fn put_manual_device(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    new: &NewManualDevice,
    now: Millis,
) -> Result<String, ActionError> {
    let serial = checked_text("serial", "a serial number", Some(&new.serial))?;
    let serial =
        serial.ok_or_else(|| ActionError::invalid_field("serial", "type in the device's serial number"))?;
    let model = checked_text("model", "a model", new.model.as_deref())?;
    let equipment_id = checked_text("equipment_id", "an equipment ID", new.equipment_id.as_deref())?;

    lock_billed_site(tx, site).await?;
    let known = sqlx::query_scalar(
        "SELECT id FROM device_list WHERE site = $1 AND serial = $2
         UNION ALL SELECT id FROM manual_devices WHERE site = $1 AND folded = $2",
    );
    let mut known: Vec<String> = known.bind(site.key).bind(fold_case(&serial)).fetch_all(&mut **tx).await?;
    if !known.iter().all(|id| is_manual(id)) {
        let why =
            format!("`{}` already reports a device `{serial}`: type in the meters of that one", site.name);
        return Err(ActionError::conflict(why).in_field("serial"));
    }

    let fresh = format!("{MANUAL_ID_PREFIX}{}", secret::random_word(10).map_err(AdminStoreError::Random)?);
    let id = known.pop().unwrap_or(fresh);
    let put = sqlx::query(
        "INSERT INTO manual_devices (site, id, serial, folded, model) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (site, id) DO UPDATE SET serial = excluded.serial, retired_at_ms = 0,
             model = coalesce(excluded.model, manual_devices.model)",
    );
    put.bind(site.key)
        .bind(&id)
        .bind(&serial)
        .bind(fold_case(&serial))
        .bind(model)
        .execute(&mut **tx)
        .await?;
    if let Some(equipment_id) = equipment_id {
        equipment::put_ids(tx, &[(site.key, &id, &equipment_id)]).await?;
    }

    begin_billing(store, tx, site.key, now).await?;
    store.audit_site_in(tx, site.key, "device.add", &format!("device {id}, serial {serial}")).await?;
    Ok(id)
}

/// Removes a manual device. Its typed meters are still billed; later periods do not list it.
///
/// # Errors
/// [`ActionError`] for a device that is unknown, or that its site reports.
pub async fn remove_manual_device(
    store: &AdminStore,
    site: &str,
    device: &str,
    now: Millis,
) -> Result<(), ActionError> {
    let device = metered_device(store, site, device).await?;
    if !is_manual(&device.id) {
        let why = "its site reports this device: mark it as not managed instead";
        return Err(ActionError::invalid(why));
    }

    let mut tx = store.begin().await?;
    lock_billed_site(&mut tx, &device.site).await?;
    let retire = sqlx::query("UPDATE manual_devices SET retired_at_ms = $1 WHERE site = $2 AND id = $3");
    retire.bind(int(now.0)?).bind(device.site.key).bind(&device.id).execute(&mut *tx).await?;

    store.audit_site_in(&mut tx, device.site.key, "device.remove", &format!("device {}", device.id)).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// Deletes a manual device whose serial number its site reports. False if either device is gone.
pub(super) async fn delete_adopted(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    manual: &str,
    reported: &str,
) -> Result<bool, sqlx::Error> {
    let delete = sqlx::query(
        "DELETE FROM manual_devices WHERE site = $1 AND id = $2 AND EXISTS (SELECT 1 FROM devices WHERE site = $1 AND id = $3)",
    );
    Ok(delete.bind(site).bind(manual).bind(reported).execute(&mut **tx).await?.rows_affected() > 0)
}

/// Adds the devices of an import, or updates their models. The caller holds the locks of their sites.
pub(crate) async fn put_imported_devices(
    tx: &mut Transaction<'_, Any>,
    devices: &[(&EquipmentLine, Option<&str>)],
) -> Result<(), sqlx::Error> {
    let into = "manual_devices (site, id, serial, folded, model)";
    let on_conflict = "ON CONFLICT (site, id) DO UPDATE SET model = excluded.model";
    insert_all(tx, into, on_conflict, devices, |insert, (line, model)| {
        let serial = line.serial.as_deref().unwrap_or_default();
        insert.bind(line.site_key).bind(&line.device).bind(serial).bind(fold_case(serial)).bind(*model)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::add_site;
    use crate::sites::enrolment::SiteRegistration;
    use crate::sites::register;
    use crate::sites::revoke_site;

    #[tokio::test]
    async fn manual_device_added_again_keeps_its_id_when_the_site_enrols_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let new = NewManualDevice {
            site: "acme".to_owned(),
            serial: "A1".to_owned(),
            ..NewManualDevice::default()
        };

        for now in [Millis(1_700_000_000_000), Millis(1_700_000_001_000)] {
            let code = add_site(&store, "acme", now).await.unwrap();
            let added = add_manual_device(&store, &new, now).await.unwrap();
            let registration = SiteRegistration {
                code: &code,
                cluster_id: &[7; 16],
                cluster_name: "acme",
                request_sha256: &secret::sha256(code.as_bytes()),
                nodes: &[],
            };
            register(&store, &registration, now).await.unwrap();

            let listed = manual_devices(&store, None).await.unwrap();
            assert!(matches!(&listed[..], [one] if one.device == added.device), "{listed:?}");
            assert!(revoke_site(&store, "acme", now).await.unwrap());
        }
        store.close().await;
    }
}
