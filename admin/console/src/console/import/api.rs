//! The API for the import of a fleet, and for its report.

use std::collections::BTreeMap;
use std::fmt;

use axum::Json;
use quire_admin::clock;
use quire_admin::import::report::{ImportComparison, ImportFinding, compare_import};
use quire_admin::import::{self, FleetImport, ImportDateOrder, read_fleet};
use quire_admin::list::ListFilter;
use quire_admin::model::choice::parse_choice;
use quire_admin::sheet::SheetColumn;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Deserializer, de};
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::list::{ListRequest, ListResult, PageParams};
use crate::console::upload::{ImportPermit, MAX_IMPORT_BYTES};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

/// Limit on the entries of `columns`. The body has room for millions, which would take many times its size in memory.
const MAX_ASSIGNED: usize = 1_000;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Admin, routes!(import_fleet))
        .body_limit(MAX_IMPORT_BYTES)
        .api(RouteAccess::Operator, routes!(list_import_report))
}

/// Deserializes `columns`, and fails at the first entry beyond the limit.
struct BoundedColumns;

impl<'de> de::Visitor<'de> for BoundedColumns {
    type Value = BTreeMap<String, SheetColumn>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "an object with at most {MAX_ASSIGNED} headings")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut columns = BTreeMap::new();
        for _ in 0..=MAX_ASSIGNED {
            let Some((heading, column)) = entries.next_entry()? else { return Ok(columns) };
            columns.insert(heading, column);
        }
        Err(de::Error::invalid_length(columns.len(), &self))
    }
}

fn bounded_columns<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, SheetColumn>, D::Error> {
    input.deserialize_map(BoundedColumns)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FleetFile {
    /// A CSV or xlsx file of at most 32 MB, in base64.
    file: String,
    /// Only report what would change.
    #[serde(default)]
    preview: bool,
    /// What to read from a column, by its heading. Others are recognised by their usual names.
    #[serde(default, deserialize_with = "bounded_columns")]
    columns: BTreeMap<String, SheetColumn>,
    /// Without it, a row with an ambiguous date is not used.
    date_order: Option<ImportDateOrder>,
}

/// Import customers, sites, machines and their opening meters from a spreadsheet.
#[utoipa::path(post, path = "/api/v1/import", tag = "equipment", request_body = FleetFile,
    responses((status = 200, description = "The changes, and what was not used", body = FleetImport),
              (status = 409, description = "Another import is running", body = ApiErrorBody)))]
async fn import_fleet(
    caller: AdminCaller,
    permit: ImportPermit,
    Json(body): Json<FleetFile>,
) -> ManageResult<Json<FleetImport>> {
    let FleetFile { file, preview, columns, date_order } = body;
    let sheet = permit
        .read_base64(file, move |file| read_fleet(file, &columns).map_err(|refusal| refusal.why))
        .await?;

    let store = caller.store.with_past();
    Ok(Json(import::import_fleet(&store, sheet, date_order, !preview, clock::now()).await?))
}

/// Compare the imported machines with the devices that sites have found.
#[utoipa::path(get, path = "/api/v1/import/report", tag = "equipment",
    params(ListFilter, PageParams, ("state" = Option<ImportFinding>, Query, description = "Only machines with this result")),
    responses((status = 200, description = "One page of machines, the most urgent first", body = [ImportComparison]),
              (status = 404, description = "No such site", body = ApiErrorBody)))]
async fn list_import_report(list: ListRequest) -> ListResult {
    let chosen: Option<ImportFinding> = parse_choice("state", list.address.value("state"))?;
    let mut lines = compare_import(list.store()).await?;
    lines.retain(|line| chosen.is_none_or(|state| state == line.state));
    list.respond_from(&list.scope.keep(lines).await?)
}
