//! The exposure report: its page, printout, CSV file and listing in the API.

use std::collections::HashSet;

use askama::Template;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::fleet::exposure::{FleetExposure, exposure, exposure_columns};
use quire_admin::list::ListFilter;
use quire_admin::list::writer::ListingFormat;
use quire_admin::model::href::device_href;
use quire_web::exposure::{ExposureLine, ExposureSummary};
use quire_web::routes;

use crate::console::list::{ListRequest, ListResult, PageParams, TableColumn, TableView};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const EXPOSURE_COLUMNS: &[TableColumn] = &[
    ("model", "Device", ""),
    ("site", "Site", "extra"),
    ("address", "Address", "extra"),
    ("what", "Finding", ""),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/exposure", RouteAccess::Viewer, show)
        .api(RouteAccess::Viewer, routes!(list_exposure))
}

/// List the security findings about devices.
#[utoipa::path(get, path = "/api/v1/exposure", tag = "devices", params(ListFilter, PageParams),
    responses((status = 200, description = "The findings of the sites that send them, by kind, site and address",
               body = [ExposureLine])))]
async fn list_exposure(list: ListRequest) -> ListResult {
    let fleet = exposure(&list.scope).await.map_err(PageError::File)?;
    list.respond_from(&fleet.lines)
}

#[derive(Template)]
#[template(path = "fleet/exposure.html")]
struct ExposurePage {
    frame: PageFrame,
    /// The chosen site or customer.
    subject: Option<String>,
    made_at: String,
    /// Without its lines, which are in `table`.
    fleet: FleetExposure,
    summary: ExposureSummary,
    table: TableView<ExposureLine>,
    customers: Vec<String>,
}

impl ExposurePage {
    /// `page=all` shows all rows, for the printout.
    fn rows(&self) -> &[ExposureLine] {
        if self.table.address.value("page") == "all" { self.table.all_rows() } else { self.table.rows() }
    }

    fn is_paged(&self) -> bool {
        self.rows().len() < self.table.all_rows().len()
    }

    fn all_href(&self) -> String {
        self.table.address.href(&[("page", "all")])
    }

    fn customer_choices(&self) -> Vec<(&str, &str)> {
        [("", "All")]
            .into_iter()
            .chain(self.customers.iter().map(|name| (name.as_str(), name.as_str())))
            .collect()
    }
}

async fn show(caller: AdminCaller, list: ListRequest) -> Result<Response, PageError> {
    let mut fleet = exposure(&list.scope).await?;
    let table = TableView::new(std::mem::take(&mut fleet.lines), &list, EXPOSURE_COLUMNS).await?;
    if let Some(file) = table.export("exposure", &exposure_columns(ListingFormat::Csv))? {
        return Ok(file);
    }

    let kinds = table.all_rows().iter().map(|line| line.finding);
    let unchecked = table.all_rows().iter().filter(|line| !line.not_checked.is_empty());
    let unchecked: HashSet<(&str, &str)> = unchecked.map(|line| (&*line.site, &*line.device)).collect();
    let page = ExposurePage {
        frame: caller.frame(),
        subject: list.filter.site.clone().or_else(|| list.filter.customer.clone()),
        made_at: quire_web::exact(&clock::now().rfc3339()),
        summary: ExposureSummary::new(kinds, unchecked.len(), fleet.devices, fleet.web_checked),
        customers: caller.store.customers().await?.into_iter().map(|customer| customer.name).collect(),
        fleet,
        table,
    };
    Ok(Html(page.render()?).into_response())
}
