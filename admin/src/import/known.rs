//! The stored machines in scope, by serial number.
//!
//! Devices of revoked registrations count too: a machine that a replaced collector has billed must not get a new opening meter.

use std::cmp::Reverse;
use std::collections::HashSet;

use futures::TryStreamExt as _;

use crate::billing::manual_devices::is_manual;
use crate::billing::typed_meters::opening::OpeningMeter;
use crate::database::AdminStoreError;
use crate::equipment::EquipmentLine;
use crate::model::{SiteKey, tally};
use crate::sheet::values::serial_key;
use crate::store::AdminStore;

const DEVICES_SQL: &str = "SELECT d.site, s.name AS site_name, s.revoked_at_ms, d.id, d.serial, d.model,
        coalesce(e.managed, 1) AS managed, e.equipment_id,
        d.expired_at_ms + coalesce(m.role, 0) AS away, b.tally AS billed,
        (SELECT count(*) FROM placements p WHERE p.source = m.key) AS placements,
        (SELECT count(*) FROM site_moves v WHERE v.site = d.site AND v.until_ms > coalesce(s.ended_ms, 0)) AS closing_bills,
        t.day, t.at_ms, t.total, t.mono, t.color
     FROM (SELECT site, id, serial, model, expired_at_ms FROM devices
           UNION ALL SELECT site, id, serial, model, retired_at_ms FROM manual_devices) d
     JOIN sites s ON s.key = d.site
     LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id
     LEFT JOIN machine_sources m ON m.site = d.site AND m.device = d.id
     LEFT JOIN billed b ON b.site = d.site AND b.device = d.id
     LEFT JOIN typed_meters t ON t.site = d.site AND t.device = d.id AND t.opening = 1";

#[derive(sqlx::FromRow)]
struct DeviceRow {
    site: SiteKey,
    site_name: String,
    revoked_at_ms: Option<i64>,
    id: String,
    serial: Option<String>,
    model: Option<String>,
    managed: i64,
    equipment_id: Option<String>,
    away: i64,
    billed: Option<Vec<u8>>,
    placements: i64,
    closing_bills: i64,

    // The opening meter, if there is one.
    day: Option<String>,
    at_ms: Option<i64>,
    total: Option<i64>,
    mono: Option<i64>,
    color: Option<i64>,
}

impl DeviceRow {
    fn opening(&self) -> Option<OpeningMeter> {
        Some(OpeningMeter {
            day: self.day.as_ref()?.parse().ok()?,
            at_ms: self.at_ms?,
            total: self.total?,
            mono: self.mono,
            color: self.color,
        })
    }

    fn into_device(self, is_limited_user: bool) -> KnownDevice {
        let has_billed_pages = self
            .billed
            .as_deref()
            .is_some_and(|billed| tally::decode(billed).stands.iter().any(|stand| stand.used > 0));
        let is_billed =
            has_billed_pages || self.placements > 0 || (self.closing_bills > 0 && is_limited_user);

        KnownDevice {
            opening: self.opening(),
            key: self.serial.as_deref().map(serial_key).unwrap_or_default(),
            line: EquipmentLine {
                site: self.site_name,
                device: self.id,
                serial: self.serial,
                model: self.model,
                managed: self.managed == 1,
                is_default: false,
                equipment_id: self.equipment_id,
                site_key: self.site,
                is_expired: self.away != 0,
            },
            away: self.away,
            is_revoked: self.revoked_at_ms.is_some(),
            is_billed,
        }
    }
}

/// A machine of an earlier import.
#[derive(PartialEq, Eq, PartialOrd, Ord, sqlx::FromRow)]
struct ImportedRow {
    serial_key: String,
    /// The site's registration.
    site: SiteKey,
    address: Option<String>,
}

/// A reported or manual device.
pub(super) struct KnownDevice {
    /// Its serial number, normalised by [`serial_key`]. Empty if it has none.
    pub(super) key: String,
    /// `is_expired` is also set while its machine is billed elsewhere.
    pub(super) line: EquipmentLine,
    /// Higher for a device that expired later; 0 for a current one.
    away: i64,
    /// Its site is revoked.
    pub(super) is_revoked: bool,
    /// Some of its pages are on a final bill, are divided between placements, or are due from a former customer.
    pub(super) is_billed: bool,
    pub(super) opening: Option<OpeningMeter>,
}

impl KnownDevice {
    pub(super) fn is_manual(&self) -> bool {
        is_manual(&self.line.device)
    }

    /// Identifies its machine: by its key, or by its id if it has no serial number.
    pub(super) fn machine(&self) -> &str {
        if self.key.is_empty() { &self.line.device } else { &self.key }
    }

    fn sort_key(&self) -> (&str, bool, Reverse<(SiteKey, i64)>) {
        (self.key.as_str(), self.line.is_expired, Reverse((self.line.site_key, self.away)))
    }
}

/// The stored state that an import is compared with.
pub(super) struct KnownMachines {
    /// Sorted by key. Among equal keys, current devices come first, and then the latest ones.
    pub(super) devices: Vec<KnownDevice>,
    /// Sorted by key and site.
    imported: Vec<ImportedRow>,
    /// Registration, device and day of the meters that users typed in open periods.
    pub(super) typed_days: HashSet<(SiteKey, String, String)>,
}

impl KnownMachines {
    pub(super) async fn load(store: &AdminStore) -> Result<Self, AdminStoreError> {
        let mut devices = Vec::new();
        let mut rows = sqlx::query_as::<_, DeviceRow>(store.scoped(DEVICES_SQL)).fetch(&store.read);
        while let Some(row) = rows.try_next().await? {
            devices.push(row.into_device(!store.is_unrestricted()));
        }
        drop(rows);
        devices.sort_unstable_by(|one, other| one.sort_key().cmp(&other.sort_key()));

        let imported = store.scoped(
            "SELECT i.serial_key, i.site, i.address FROM imported_machines i JOIN sites s ON s.key = i.site",
        );
        let mut imported: Vec<ImportedRow> =
            sqlx::query_as::<_, ImportedRow>(imported).fetch(&store.read).try_collect().await?;
        imported.sort_unstable();

        let typed = store.scoped("SELECT t.site, t.device, t.day FROM typed_meters t JOIN sites s ON s.key = t.site WHERE t.opening = 0 AND t.locked = 0");
        let typed_days =
            sqlx::query_as::<_, (SiteKey, String, String)>(typed).fetch(&store.read).try_collect().await?;
        Ok(KnownMachines { devices, imported, typed_days })
    }

    /// The devices whose serial number has this key.
    pub(super) fn with_key(&self, key: &str) -> &[KnownDevice] {
        let from = &self.devices[self.devices.partition_point(|device| device.key.as_str() < key)..];
        &from[..from.partition_point(|device| device.key == key)]
    }

    /// The address of a machine that was imported before, or an empty text if it had none. `None` if it was not imported.
    pub(super) fn imported_address(&self, key: &str, site: SiteKey) -> Option<&str> {
        let found =
            self.imported.binary_search_by(|row| (row.serial_key.as_str(), row.site).cmp(&(key, site)));
        Some(self.imported[found.ok()?].address.as_deref().unwrap_or_default())
    }
}
