//! The comparison of imported machines with the devices that sites have found.

use std::collections::{HashMap, HashSet};

use futures::TryStreamExt as _;
use quire_web::columns::Column;
use quire_web::grouped;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::machine::refresh::try_refresh_machines;
use crate::billing::typed_meters::opening::OpeningMeter;
use crate::database::{AdminStoreError, uint};
use crate::import::known::KnownMachines;
use crate::model::period::DAY_MS;
use crate::model::{SiteKey, format_time, tally};
use crate::sheet::values::serial_key;
use crate::store::AdminStore;
use crate::store::sites::CURRENT_SITES_SQL;

/// A meter differs from the imported one if it is off by more than `BASE_TOLERANCE`, plus `TOLERANCE_PER_DAY` for each
/// day between the two.
const BASE_TOLERANCE: u64 = 5_000;
const TOLERANCE_PER_DAY: u64 = 1_000;

/// The columns of [`ImportComparison`] in tables and CSV.
pub const REPORT_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("ADDRESS", "address"),
    ("STATE", "state"),
    ("IMPORTED TOTAL", "imported_total"),
    ("IMPORTED DATE", "imported_date"),
    ("READ TOTAL", "read_total"),
    ("READ AT", "read_at"),
    ("DETAIL", "detail"),
];

/// What became of a machine, the most urgent first.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum ImportFinding {
    /// Its meters are lower than the imported ones, or implausibly higher
    MeterDiffers,
    /// Another site reports it
    OtherSite,
    /// Its site is connected, and does not report it
    NotFound,
    /// Its site reports it, and no import had it
    NotImported,
    /// Its site is not connected yet
    Waiting,
    /// Its site reports it
    Found,
}

impl ImportFinding {
    /// Its label on pages, and the label's CSS class.
    pub fn look(self) -> (&'static str, &'static str) {
        match self {
            Self::MeterDiffers => ("Meter differs", "bad"),
            Self::OtherSite => ("At another site", "warn"),
            Self::NotFound => ("Not found", "warn"),
            Self::NotImported => ("Not in the import", "warn"),
            Self::Waiting => ("Site not connected", "off"),
            Self::Found => ("Found", "good"),
        }
    }
}

/// An imported machine beside what its site reports.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ImportComparison {
    pub customer: String,
    pub site: String,
    pub device: Option<String>,
    pub serial: Option<String>,
    pub equipment_id: Option<String>,
    /// The imported IP address.
    pub address: Option<String>,
    pub state: ImportFinding,
    pub imported_total: Option<u64>,
    pub imported_date: Option<String>,
    /// Of the latest reading.
    pub read_total: Option<u64>,
    #[schema(format = DateTime)]
    pub read_at: Option<String>,
    /// How the meters differ, or where the machine is.
    pub detail: Option<String>,
}

/// A reported device with the meters of its latest reading.
struct FoundDevice {
    site: SiteKey,
    id: String,
    serial: Option<String>,
    at_ms: i64,
    total: Option<u64>,
    mono: Option<u64>,
    color: Option<u64>,
}

/// A machine of an earlier import.
#[derive(sqlx::FromRow)]
struct ImportedMachineRow {
    site: SiteKey,
    serial_key: String,
    serial: String,
    address: Option<String>,
    /// `None` while its site is not connected.
    enrolled_at_ms: Option<i64>,
}

/// The names of a site and its customer. All registrations of one site have the same.
#[derive(Clone, Default, PartialEq, Eq)]
struct SiteLabel {
    customer: String,
    site: String,
}

/// Describes how a reading contradicts an opening meter. `None` if it does not.
fn difference(opening: &OpeningMeter, found: &FoundDevice) -> Option<String> {
    let days = found.at_ms.abs_diff(opening.at_ms).div_ceil(DAY_MS);
    let tolerance = BASE_TOLERANCE + days * TOLERANCE_PER_DAY;
    let meters = [
        ("total", Some(opening.total), found.total),
        ("monochrome", opening.mono, found.mono),
        ("colour", opening.color, found.color),
    ];

    meters.into_iter().find_map(|(name, imported, read)| {
        let imported = uint(imported?);
        let read = read?;
        let gap = read.abs_diff(imported);
        let has_gone_back = read < imported && found.at_ms >= opening.at_ms;
        if gap <= tolerance && !has_gone_back {
            return None;
        }

        let way = if read < imported { "lower" } else { "higher" };
        Some(format!("the {name} meter is {} {way} than the imported one", grouped(&gap)))
    })
}

/// The current devices in scope, by the key of their serial number.
async fn found_devices(store: &AdminStore) -> Result<HashMap<String, Vec<FoundDevice>>, sqlx::Error> {
    let sql = store.scoped(format!(
        "SELECT d.site, d.id, d.serial, d.metered_at_ms, d.tally FROM devices d JOIN sites s ON s.key = d.site
         WHERE d.expired_at_ms = 0 AND {CURRENT_SITES_SQL}"
    ));
    let mut rows =
        sqlx::query_as::<_, (SiteKey, String, Option<String>, i64, Option<Vec<u8>>)>(sql).fetch(&store.read);

    let mut found = HashMap::<String, Vec<FoundDevice>>::new();
    while let Some((site, id, serial, at_ms, latest)) = rows.try_next().await? {
        let latest = tally::decode(&latest.unwrap_or_default());
        let meters = tally::lifetime_totals(&latest);
        let key = serial.as_deref().map(serial_key).unwrap_or_default();
        let device = FoundDevice {
            site,
            id,
            serial,
            at_ms,
            total: meters.total,
            mono: meters.mono,
            color: meters.color,
        };
        found.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(device);
    }
    Ok(found)
}

/// The names of the sites in scope, by the key of each registration.
async fn site_labels(store: &AdminStore) -> Result<HashMap<SiteKey, SiteLabel>, sqlx::Error> {
    let sql =
        store.scoped("SELECT s.key, c.name, s.name FROM sites s JOIN customers c ON c.key = s.customer");
    let rows: Vec<(SiteKey, String, String)> = sqlx::query_as(sql).fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|(key, customer, site)| (key, SiteLabel { customer, site })).collect())
}

/// A line with only the site, the state and what was read.
fn reading_line(
    label: Option<&SiteLabel>,
    state: ImportFinding,
    read: Option<&FoundDevice>,
) -> ImportComparison {
    let SiteLabel { customer, site } = label.cloned().unwrap_or_default();
    ImportComparison {
        customer,
        site,
        state,
        device: read.map(|device| device.id.clone()),
        serial: read.and_then(|device| device.serial.clone()),
        read_total: read.and_then(|device| device.total),
        read_at: read.map(|device| format_time(device.at_ms)),
        equipment_id: None,
        address: None,
        imported_total: None,
        imported_date: None,
        detail: None,
    }
}

/// Compares an imported machine with `read`, the reported device that has its serial number.
fn compare_machine(
    machine: ImportedMachineRow,
    read: Option<&FoundDevice>,
    known: &KnownMachines,
    sites: &HashMap<SiteKey, SiteLabel>,
) -> ImportComparison {
    let label = sites.get(&machine.site);
    let same_serial = known.with_key(&machine.serial_key);
    let stored_at_site = || same_serial.iter().filter(|device| sites.get(&device.line.site_key) == label);
    let stored = stored_at_site().next();
    let opening = stored_at_site().find_map(|device| device.opening);

    let mismatch = opening.zip(read).and_then(|(opening, read)| difference(&opening, read));
    let (state, detail) = match read {
        None if machine.enrolled_at_ms.is_none() => (ImportFinding::Waiting, None),
        None => (ImportFinding::NotFound, None),
        Some(_) if mismatch.is_some() => (ImportFinding::MeterDiffers, mismatch),
        Some(read) if read.site == machine.site => (ImportFinding::Found, None),
        Some(read) => {
            let other = sites.get(&read.site);
            let detail =
                other.map(|SiteLabel { customer, site }| format!("`{site}` of `{customer}` reports it"));
            (ImportFinding::OtherSite, detail)
        }
    };

    ImportComparison {
        device: stored.map(|device| device.line.device.clone()),
        serial: Some(machine.serial),
        equipment_id: stored.and_then(|device| device.line.equipment_id.clone()),
        imported_total: opening.map(|meter| uint(meter.total)),
        imported_date: opening.map(|meter| meter.day.to_string()),
        address: machine.address,
        detail,
        ..reading_line(label, state, read)
    }
}

/// Lists the imported machines in scope and the other devices of their sites, sorted by state, customer and site.
pub async fn compare_import(store: &AdminStore) -> Result<Vec<ImportComparison>, AdminStoreError> {
    try_refresh_machines(store).await;
    let known = KnownMachines::load(store).await?;
    let found = found_devices(store).await?;
    let sites = site_labels(store).await?;

    let sql = store.scoped(
        "SELECT i.site, i.serial_key, i.serial, i.address, s.enrolled_at_ms FROM imported_machines i
         JOIN sites s ON s.key = i.site WHERE s.revoked_at_ms IS NULL",
    );
    let mut imported = sqlx::query_as::<_, ImportedMachineRow>(sql).fetch(&store.read);
    let mut lines = Vec::new();
    let mut matched_keys = HashSet::new();
    let mut sites_with_imports = HashSet::new();
    while let Some(machine) = imported.try_next().await? {
        // Prefers a device at the machine's own site, and then the latest reading.
        let read = found.get(&machine.serial_key).and_then(|devices| {
            devices.iter().max_by_key(|device| (device.site == machine.site, device.at_ms))
        });
        if read.is_some() {
            matched_keys.insert(machine.serial_key.clone());
        }
        sites_with_imports.insert(machine.site);
        lines.push(compare_machine(machine, read, &known, &sites));
    }

    let not_imported = found
        .iter()
        .filter(|(key, _)| !matched_keys.contains(*key))
        .flat_map(|(_, devices)| devices)
        .filter(|device| sites_with_imports.contains(&device.site));
    for device in not_imported {
        lines.push(reading_line(sites.get(&device.site), ImportFinding::NotImported, Some(device)));
    }

    lines.sort_unstable_by(|one, other| {
        let one_key = (one.state, &one.customer, &one.site, &one.serial, &one.device);
        let other_key = (other.state, &other.customer, &other.site, &other.serial, &other.device);
        one_key.cmp(&other_key)
    });
    Ok(lines)
}
