//! The comparison of imported machines with the devices that sites have found.

use std::collections::{HashMap, HashSet};

use futures::TryStreamExt as _;
use quire_proto::store::Tally;
use quire_web::columns::Column;
use quire_web::grouped;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::machine::refresh::try_refresh_machines;
use crate::billing::typed_meters::opening::OpeningMeter;
use crate::database::{AdminStoreError, uint};
use crate::import::known::KnownMachines;
use crate::model::period::DAY_MS;
use crate::model::{format_time, tally};
use crate::sheet::values::serial_key;
use crate::store::AdminStore;
use crate::store::sites::CURRENT_SITES_SQL;

/// A meter differs if it rose by more than this, plus [`MAX_PAGES_PER_DAY`].
const MAX_PAGES: u64 = 5_000;
const MAX_PAGES_PER_DAY: u64 = 1_000;

/// The columns of [`ImportComparison`] in tables and CSV.
pub(crate) const REPORT_COLUMNS: &[Column] = &[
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
    /// Its words on pages, and their CSS class.
    pub(crate) fn look(self) -> (&'static str, &'static str) {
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

/// A reported device with its latest total, mono and colour.
struct FoundDevice {
    site: i64,
    id: String,
    serial: Option<String>,
    at_ms: i64,
    counts: [Option<u64>; 3],
}

fn counts_of(latest: &Tally) -> [Option<u64>; 3] {
    let shown = tally::lifetime_totals(latest);
    [shown.total, shown.mono, shown.color]
}

/// How a reading contradicts an opening meter.
fn difference(opening: &OpeningMeter, found: &FoundDevice) -> Option<String> {
    let most = MAX_PAGES + found.at_ms.abs_diff(opening.at_ms).div_ceil(DAY_MS) * MAX_PAGES_PER_DAY;
    let imported = [("total", Some(opening.total)), ("monochrome", opening.mono), ("colour", opening.color)];
    imported.into_iter().zip(found.counts).find_map(|((name, imported), read)| {
        let (imported, read) = (uint(imported?), read?);
        let way = if read < imported { "lower" } else { "higher" };
        let differs = read.abs_diff(imported) > most || read < imported && found.at_ms >= opening.at_ms;
        differs.then(|| {
            format!("the {name} meter is {} {way} than the imported one", grouped(&read.abs_diff(imported)))
        })
    })
}

/// The current devices in scope, by the key of their serial number.
async fn found_devices(store: &AdminStore) -> Result<HashMap<String, Vec<FoundDevice>>, sqlx::Error> {
    let sql = store.scoped(format!(
        "SELECT d.site, d.id, d.serial, d.metered_at_ms, d.tally FROM devices d JOIN sites s ON s.key = d.site
         WHERE d.expired_at_ms = 0 AND {CURRENT_SITES_SQL}"
    ));
    let mut rows =
        sqlx::query_as::<_, (i64, String, Option<String>, i64, Option<Vec<u8>>)>(sql).fetch(&store.read);
    let mut found = HashMap::<String, Vec<FoundDevice>>::new();
    while let Some((site, id, serial, at_ms, latest)) = rows.try_next().await? {
        let same = found
            .entry(serial.as_deref().map(serial_key).unwrap_or_default())
            .or_insert_with(|| Vec::with_capacity(1));
        same.push(FoundDevice {
            site,
            id,
            serial,
            at_ms,
            counts: counts_of(&tally::decode(&latest.unwrap_or_default())),
        });
    }
    Ok(found)
}

/// The imported machines in scope, and the other devices of their sites, by state, customer and site.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn compare_import(store: &AdminStore) -> Result<Vec<ImportComparison>, AdminStoreError> {
    try_refresh_machines(store).await;
    let (known, found) = (KnownMachines::load(store).await?, found_devices(store).await?);
    let sites =
        store.scoped("SELECT s.key, c.name, s.name FROM sites s JOIN customers c ON c.key = s.customer");
    let sites: Vec<(i64, String, String)> = sqlx::query_as(sites).fetch_all(&store.read).await?;
    let sites: HashMap<i64, (String, String)> =
        sites.into_iter().map(|(key, customer, site)| (key, (customer, site))).collect();
    let line = |site: i64, state, read: Option<&FoundDevice>| {
        let (customer, site) = sites.get(&site).cloned().unwrap_or_default();
        ImportComparison {
            customer,
            site,
            state,
            device: read.map(|it| it.id.clone()),
            serial: read.and_then(|it| it.serial.clone()),
            read_total: read.and_then(|it| it.counts[0]),
            read_at: read.map(|it| format_time(it.at_ms)),
            equipment_id: None,
            address: None,
            imported_total: None,
            imported_date: None,
            detail: None,
        }
    };
    let imported = store.scoped(
        "SELECT i.site, i.serial_key, i.serial, i.address, s.enrolled_at_ms FROM imported_machines i
         JOIN sites s ON s.key = i.site WHERE s.revoked_at_ms IS NULL",
    );
    let mut imported =
        sqlx::query_as::<_, (i64, String, String, Option<String>, Option<i64>)>(imported).fetch(&store.read);
    let (mut lines, mut keys, mut with_imports) = (Vec::new(), HashSet::new(), HashSet::new());
    while let Some((site, key, serial, address, enrolled)) = imported.try_next().await? {
        let read = found.get(&key).and_then(|same| same.iter().max_by_key(|it| (it.site == site, it.at_ms)));
        let own =
            || known.with_key(&key).iter().filter(|it| sites.get(&it.line.site_key) == sites.get(&site));
        let (device, opening) = (own().next(), own().find_map(|it| it.opening));
        let (state, detail) =
            match (read, opening.zip(read).and_then(|(opening, read)| difference(&opening, read))) {
                (None, _) if enrolled.is_none() => (ImportFinding::Waiting, None),
                (None, _) => (ImportFinding::NotFound, None),
                (_, Some(how)) => (ImportFinding::MeterDiffers, Some(how)),
                (Some(read), None) if read.site == site => (ImportFinding::Found, None),
                (Some(read), None) => (
                    ImportFinding::OtherSite,
                    sites
                        .get(&read.site)
                        .map(|(customer, site)| format!("`{site}` of `{customer}` reports it")),
                ),
            };
        lines.push(ImportComparison {
            device: device.map(|it| it.line.device.clone()),
            serial: Some(serial),
            equipment_id: device.and_then(|it| it.line.equipment_id.clone()),
            imported_total: opening.map(|it| uint(it.total)),
            imported_date: opening.map(|it| it.day.to_string()),
            address,
            detail,
            ..line(site, state, read)
        });
        with_imports.insert(site);
        keys.extend(read.map(|_| key));
    }
    let others = found.iter().filter(|(key, _)| !keys.contains(*key)).flat_map(|(_, same)| same);
    lines.extend(
        others
            .filter(|it| with_imports.contains(&it.site))
            .map(|it| line(it.site, ImportFinding::NotImported, Some(it))),
    );
    lines.sort_unstable_by(|a, b| {
        (a.state, &a.customer, &a.site, &a.serial, &a.device).cmp(&(
            b.state,
            &b.customer,
            &b.site,
            &b.serial,
            &b.device,
        ))
    });
    Ok(lines)
}
