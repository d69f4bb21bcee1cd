//! The page and the API of the part numbers of models.

use askama::Template;
use axum::Json;
use axum::extract::Form;
use axum::http::StatusCode;
use quire_admin::list::ListFilter;
use quire_admin::supplies::model_parts::{ModelPartChange, ModelPartLine, model_parts, set_model_part};
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::columns::Column;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::list::{ListRequest, ListResult, PageParams, TableColumn, TableView};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const TABLE_COLUMNS: &[TableColumn] = &[
    ("model", "Model and supply", ""),
    ("devices", "Devices", "number extra"),
    ("reported", "Reported", "extra"),
    ("part_number", "Your part number", ""),
];
const EXPORT_COLUMNS: &[Column] = &[
    ("MODEL", "model"),
    ("INDEX", "index"),
    ("KIND", "kind"),
    ("COLOR", "color"),
    ("NAME", "name"),
    ("REPORTED", "reported"),
    ("PART NUMBER", "part_number"),
    ("DEVICES", "devices"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/supplies/parts", RouteAccess::Viewer, show)
        .post("/supplies/parts", RouteAccess::Operator, save)
        .api(RouteAccess::Viewer, routes!(list_part_numbers))
        .api(RouteAccess::Operator, routes!(set_part_number))
}

#[derive(Template)]
#[template(path = "supplies/parts.html")]
struct PartsPage {
    frame: PageFrame,
    table: TableView<ModelPartLine>,
    refused: Option<ModelPartChange>,
    problem: String,
}

impl PartsPage {
    /// What was typed for a line and could not be saved.
    fn refused_part(&self, line: &ModelPartLine) -> Option<&str> {
        self.refused.as_ref().filter(|change| change.is_for(line)).map(|change| change.part_number.as_str())
    }
}

async fn load(caller: &AdminCaller, mut list: ListRequest) -> Result<PartsPage, PageError> {
    let lines = model_parts(&list.scope).await?;
    // The query has already applied this filter. The table cannot, because its lines name no device.
    list.scope.managed = None;
    let table = TableView::new(lines, &list, TABLE_COLUMNS).await?;

    Ok(PartsPage { frame: caller.frame(), table, refused: None, problem: String::new() })
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = load(&caller, list).await?;

    match page.table.export("part-numbers", EXPORT_COLUMNS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

async fn save(caller: AdminCaller, list: ListRequest, Form(change): Form<ModelPartChange>) -> FormResult {
    let back = list.address.current_href();
    match set_model_part(&caller.store, &change).await {
        Ok(()) => {
            Ok(Notice::success(format!("Saved the part number for every {}.", change.model)).redirect(&back))
        }
        Err(error) => {
            let page = load(&caller, list).await?;
            render_again(error, |problem| PartsPage { refused: Some(change), problem, ..page })
        }
    }
}

/// List the supplies of each model with their part numbers.
#[utoipa::path(get, path = "/api/v1/supplies/parts", tag = "supplies", params(ListFilter, PageParams),
    responses((status = 200, description = "Supplies, by model and index", body = [ModelPartLine])))]
async fn list_part_numbers(list: ListRequest) -> ListResult {
    list.respond_from(&model_parts(&list.scope).await?)
}

/// Set the part number of a model's supply. This needs access to all customers.
#[utoipa::path(put, path = "/api/v1/supplies/parts", tag = "supplies", request_body = ModelPartChange,
    responses((status = 204, description = "It is set"),
              (status = 404, description = "No device has such a supply", body = ApiErrorBody)))]
async fn set_part_number(
    caller: AdminCaller,
    Json(change): Json<ModelPartChange>,
) -> ManageResult<StatusCode> {
    set_model_part(&caller.store, &change).await?;
    Ok(StatusCode::NO_CONTENT)
}
