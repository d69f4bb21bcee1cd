//! The register of sources: each device gets a machine of its own, and a family in which it may join another.

use quire_proto::input::fold_word;
use sqlx::AnyConnection;

use crate::billing::ledger::accounts;
use crate::billing::machine::placement::derived_id;
use crate::billing::machine::{links, own_meters};
use crate::model::device::decode_reading;
use crate::model::serial::as_labelled;
use crate::model::{CustomerKey, SiteKey};
use crate::store::machine_sources::{self, SourceRegistration};

/// Devices that are not registered, or whose serial number became known, the oldest first. Only sites with a new revision have any.
const UNREGISTERED_SQL: &str = "WITH changed AS (SELECT s.key FROM sites s LEFT JOIN machine_progress p ON p.site = s.key
        WHERE p.site IS NULL OR p.revision <> s.revision)
     SELECT x.site, s.id AS site_id, x.id AS device, x.serial, CAST(coalesce(length(x.serial), 0) AS BIGINT) AS serial_chars,
        (SELECT d.reading FROM devices d WHERE x.serial IS NULL AND d.site = x.site AND d.id = x.id) AS reading
     FROM (SELECT site, id, serial, first_seen_ms FROM device_list WHERE site IN (SELECT key FROM changed)
           UNION ALL SELECT site, id, folded, 0 FROM manual_devices WHERE site IN (SELECT key FROM changed)) x
     JOIN sites s ON s.key = x.site LEFT JOIN machine_sources m ON m.site = x.site AND m.device = x.id
     WHERE m.key IS NULL OR m.serial_chars <> coalesce(length(x.serial), 0)
     ORDER BY x.first_seen_ms, x.site, x.id LIMIT 10000";

/// A device to register.
#[derive(sqlx::FromRow)]
pub(super) struct NewSource {
    site: SiteKey,
    site_id: String,
    device: String,
    serial: Option<String>,
    serial_chars: i64,
    reading: Option<Vec<u8>>,
}

impl NewSource {
    /// The family follows from the serial number. Without one, a site's next collector finds the machine by its model
    /// and the last two bytes of its MAC address. Those identify nothing, so they remain if the site masks MAC
    /// addresses.
    fn family(&self) -> Option<String> {
        if let Some(serial) =
            self.serial.as_deref().map(as_labelled).map(fold_word).filter(|serial| !serial.is_empty())
        {
            return Some(derived_id(&serial));
        }

        let reading = decode_reading(self.reading.as_deref()?);
        let model = reading.facts.model.as_ref()?;
        let mac = reading.facts.mac?.to_string();
        Some(derived_id(&format!("{model} {}", mac.get(12..)?)))
    }
}

/// The id of a device's machine before it joins another.
fn own_machine(site_id: &str, device: &str) -> String {
    derived_id(&format!("{site_id} {device}"))
}

/// The next devices to register.
pub(super) async fn unregistered(db: &mut AnyConnection) -> Result<Vec<NewSource>, sqlx::Error> {
    sqlx::query_as(UNREGISTERED_SQL).fetch_all(db).await
}

/// Registers the next devices. Returns the families that are stale and have placements to derive.
pub(super) async fn register(db: &mut AnyConnection) -> Result<Vec<String>, sqlx::Error> {
    let mut rows = Vec::new();
    for new in unregistered(db).await? {
        let machine = own_machine(&new.site_id, &new.device);
        let family = new.family().unwrap_or_else(|| machine.clone());
        let NewSource { site, device, serial_chars, .. } = new;
        rows.push(SourceRegistration { site, device, machine, family, serial_chars });
    }
    machine_sources::register(db, &rows).await?;

    sqlx::query_scalar("SELECT DISTINCT family FROM machine_sources WHERE stale_ms IS NOT NULL")
        .fetch_all(db)
        .await
}

/// Joins the source of the deleted device `gone` with that of `kept`, which took its place. The source with placements
/// survives, or else the one with a serial number, or else the older one.
pub(crate) async fn join_sources(
    db: &mut AnyConnection,
    site: SiteKey,
    gone: &str,
    kept: &str,
) -> Result<(), sqlx::Error> {
    let both = sqlx::query_as(
        "SELECT m.key, m.device, s.customer FROM machine_sources m JOIN sites s ON s.key = m.site
         WHERE m.site = $1 AND m.device IN ($2, $3) ORDER BY m.placed_ms = 0, m.serial_chars = 0, m.key",
    );
    let both: Vec<(i64, String, CustomerKey)> =
        both.bind(site).bind(gone).bind(kept).fetch_all(&mut *db).await?;

    if let [(survivor, survivor_device, customer), (dropped, dropped_device, _)] = &both[..] {
        links::link_merge(db, *customer, *dropped, *survivor, gone).await?;
        own_meters::copy(db, *customer, site, dropped_device, site, survivor_device).await?;
        accounts::hand_over(db, *dropped, *survivor).await?;
        sqlx::query("DELETE FROM placements WHERE source = $1").bind(*dropped).execute(&mut *db).await?;
        machine_sources::delete(db, *dropped).await?;
    }
    machine_sources::hand_over(db, site, gone, kept).await
}

/// Undoes [`join_sources`] when the device `returned` gets its readings back from the device `holder`. Each is its own
/// machine again.
pub(crate) async fn separate_sources(
    db: &mut AnyConnection,
    site: SiteKey,
    holder: &str,
    returned: &str,
) -> Result<(), sqlx::Error> {
    for (customer, machine) in links::unlink_merge(db, site, returned).await? {
        own_meters::remove_copy(db, customer, &machine).await?;
    }

    let held = sqlx::query_as(
        "SELECT s.id, m.own_machine FROM machine_sources m JOIN sites s ON s.key = m.site WHERE m.site = $1 AND m.device = $2
             AND NOT EXISTS (SELECT 1 FROM machine_sources o WHERE o.site = $1 AND o.device = $3)",
    );
    let held: Option<(String, String)> =
        held.bind(site).bind(holder).bind(returned).fetch_optional(&mut *db).await?;

    // If the source that survived the merge was that of the returned device, it goes back.
    if held.is_some_and(|(site_id, machine)| machine == own_machine(&site_id, returned)) {
        machine_sources::hand_over(db, site, holder, returned).await?;
    }
    Ok(())
}
