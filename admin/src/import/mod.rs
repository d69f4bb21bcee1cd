//! The import of customers, sites, machines and their opening meters from another tool's spreadsheet.
//!
//! - `known` loads what is stored, and `rows`, `contacts` and `dates` parse the file.
//! - `matching` finds a row's device, and `id_claims` detects an equipment ID that is given twice.
//! - `places` and `plan` decide what changes, without I/O, and `write` stores those changes.
//! - `equipment` is the mode that only edits stored devices.
//! - `report` compares the imported machines with what sites find, and `networks` proposes where to search.
//!
//! A machine that its site does not report yet becomes a manual device. Its meter is stored as a typed meter that is
//! marked as the opening one. So both follow the machine, like any other manual device and typed meter.
//!
//! Invariant: every row is counted once, as changed, unchanged or not used. The rows of one machine are used together
//! or not at all, except that `equipment` drops only the invalid row. An empty cell changes nothing, nor does
//! importing a file again.

mod contacts;
mod dates;
pub mod equipment;
mod id_claims;
mod known;
mod matching;
pub mod networks;
mod places;
mod plan;
pub mod report;
mod rows;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use quire_web::columns::Column;
use quire_web::counted;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::calendar::lock_billing;
use crate::billing::machine::refresh::refresh_machines;
use crate::equipment::EquipmentLine;
use crate::import::known::KnownMachines;
use crate::import::places::ImportPlaces;
use crate::import::plan::ImportPlan;
use crate::model::{ActionError, SiteKey};
use crate::sheet::{self, SheetColumn, SheetHeading, SheetRefusal, SheetRules, Spreadsheet};
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// The columns of [`FleetImportRow`] in tables and CSV.
pub const ROW_COLUMNS: &[Column] = &[
    ("SHEET", "sheet"),
    ("ROW", "row"),
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("SERIAL", "serial"),
    ("CHANGE", "change"),
    ("NOT USED BECAUSE", "problem"),
];

/// How to read a date such as 01/06/2026. Without it, the other dates of the column decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum ImportDateOrder {
    /// 1 June
    DayFirst,
    /// January 6
    MonthFirst,
}

/// What an import may change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ImportMode {
    /// Customers, sites, machines and opening meters.
    Fleet(Option<ImportDateOrder>),
    /// Only the managed flag and the equipment ID of stored devices.
    Equipment,
}

/// What an import did, or would do.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct FleetImport {
    /// False for a preview.
    pub applied: bool,
    /// New customers.
    pub customers: u64,
    /// New sites.
    pub sites: u64,
    /// New machines.
    pub machines: u64,
    /// Opening meters that are set or replaced.
    pub meters: u64,
    /// How many rows change something.
    pub changed: u64,
    /// How many rows say what is stored already, or what another row says.
    pub unchanged: u64,
    /// How many rows are not used.
    pub not_used: u64,
    /// The file's headings, and what is read from each. Empty in the equipment import.
    pub columns: Vec<SheetHeading>,
    /// What needs a look: first what changes a bill, last the columns and sheets that are not used.
    pub notes: Vec<String>,
    /// The rows that change something or are not used, in the order of the file.
    pub rows: Vec<FleetImportRow>,
}

/// A row that changes something or is not used.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct FleetImportRow {
    /// The sheet of a workbook.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[serde(serialize_with = "shared_text")]
    #[schema(value_type = String)]
    pub sheet: Arc<str>,
    /// Its number, as a spreadsheet shows it.
    pub row: u32,
    /// As the file has it.
    #[serde(serialize_with = "shared_text")]
    #[schema(value_type = String)]
    pub customer: Arc<str>,
    /// As the file has it.
    #[serde(serialize_with = "shared_text")]
    #[schema(value_type = String)]
    pub site: Arc<str>,
    /// As the file has it.
    pub serial: String,
    /// What it changes, in words.
    pub change: Option<String>,
    /// Why it is not used.
    pub problem: Option<String>,
    /// In the equipment import, the device with its values before.
    pub before: Option<Box<EquipmentLine>>,
    /// In the equipment import, the new value if it changes.
    pub managed: Option<bool>,
    /// In the equipment import, the new value if it changes.
    pub equipment_id: Option<String>,
}

fn shared_text<S: serde::Serializer>(text: &str, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(text)
}

impl FleetImport {
    /// Summarises the counts in two sentences.
    pub fn summary(&self) -> String {
        let changed = counted(&self.changed, "row");
        let unchanged = counted(&self.unchanged, "row");
        let not_used = counted(&self.not_used, "row");
        format!(
            "{} {}, {}, {} and {}. {changed} with a change, {unchanged} without, {not_used} not used.",
            if self.applied { "Added" } else { "Would add" },
            counted(&self.customers, "customer"),
            counted(&self.sites, "site"),
            counted(&self.machines, "machine"),
            counted(&self.meters, "opening meter"),
        )
    }
}

/// Reads a fleet file. `assigned` has the columns that the user has assigned to headings.
pub fn read_fleet(
    file: &[u8],
    assigned: &BTreeMap<String, SheetColumn>,
) -> Result<Spreadsheet, SheetRefusal> {
    use SheetColumn::{Customer, Device, Serial, Site};

    let key = |heading: &str| normalize_name(heading).to_lowercase();
    let rules = SheetRules {
        recognize: |heading| sheet::column_of(heading).filter(|column| *column != Device),
        is_header: |columns| {
            columns.len() > 1 && columns.iter().any(|column| matches!(column, Customer | Site | Serial))
        },
        needs: "a row with the heading `Customer`, `Site` or `Serial Number`, and one more known heading",
        assigned: &assigned.iter().map(|(heading, column)| (key(heading), *column)).collect(),
    };

    let sheet = match sheet::read(file, &rules) {
        // The file is a plain list of customers. In other files, `Customer` alone is a label in a title.
        Err(refusal) if matches!(&refusal.headings[..], [only] if only.column == Customer) => {
            sheet::read(file, &SheetRules { is_header: |columns| columns == [Customer], ..rules })?
        }
        outcome => outcome?,
    };

    let is_missing =
        |heading: &str| !sheet.headings.iter().any(|own| own.heading.to_lowercase() == key(heading));
    match assigned.keys().find(|heading| is_missing(heading)) {
        Some(heading) => Err(SheetRefusal {
            why: format!("the file has no heading `{heading}`: check its spelling"),
            headings: sheet.headings,
        }),
        None => Ok(sheet),
    }
}

/// Loads what is stored in scope, and plans a file's changes.
async fn plan_import(
    store: &AdminStore,
    sheet: Spreadsheet,
    mode: ImportMode,
    now: Millis,
) -> Result<ImportPlan, ActionError> {
    let places = ImportPlaces::load(store).await?;
    let known = KnownMachines::load(store).await?;

    let planning = tokio::task::spawn_blocking(move || plan::plan(sheet, places, &known, mode, now));
    planning.await.map_err(|_| ActionError::conflict("the import was interrupted, and nothing is saved"))
}

/// Compares a file with the customers in scope. With `apply`, it makes all changes in one transaction.
pub async fn import_fleet(
    store: &AdminStore,
    sheet: Spreadsheet,
    date_order: Option<ImportDateOrder>,
    apply: bool,
    now: Millis,
) -> Result<FleetImport, ActionError> {
    Box::pin(refresh_machines(store)).await?;

    let mut tx = None;
    if apply {
        // Between the plan and its commit, no period becomes final, no device is adopted and no other import runs.
        let tx = tx.insert(store.begin_account_change().await?);
        lock_billing(tx).await?;
        let sites: Vec<SiteKey> = sqlx::query_scalar(store.scoped("SELECT key FROM sites ORDER BY key"))
            .fetch_all(&mut **tx)
            .await?;
        for site in sites {
            lock_site(tx, site).await?;
        }
    }

    let mut plan = Box::pin(plan_import(store, sheet, ImportMode::Fleet(date_order), now)).await?;
    if let Some(mut tx) = tx {
        Box::pin(write::write(store, &mut tx, &mut plan, now)).await?;
        tx.commit().await?;
        store.notify_changed();
    }
    Ok(FleetImport { applied: apply, ..plan.result })
}
