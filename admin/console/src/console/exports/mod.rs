//! The export page with its download form and saved layouts, and the downloads themselves.
//!
//! `layout` is the form of a layout, and `api` has the same in JSON. `feed` has the meter feed.

mod api;
mod feed;
mod layout;

use askama::Template;
use axum::body::Body;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use quire_admin::billing::report::usage_report;
use quire_admin::clock;
use quire_admin::export::layouts::{self, LAYOUT_COLUMNS, LayoutLine, export_style};
use quire_admin::export::spool::{ExportFile, export_usage, file_name, stream_file};
use quire_admin::export::{CsvDelimiter, ExportFormat, ExportStyle};
use quire_admin::model::ActionError;
use quire_admin::model::choice::parse_choice;
use quire_admin::store::AdminStore;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::billing::UsageParams;
use crate::console::error::is_browser;
use crate::console::list::{ListAddress, ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const LAYOUT_HEADS: &[TableColumn] =
    &[("name", "Layout", ""), ("customer", "For", ""), ("", "Columns", "extra")];
const MANAGED: [(&str, &str); 3] =
    [("all", "All devices"), ("yes", "Managed devices"), ("no", "Devices that are not managed")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/exports", RouteAccess::Viewer, show)
        .get("/exports/layouts", RouteAccess::Viewer, list_layouts)
        .get("/exports/usage", RouteAccess::Viewer, download)
        .get("/usage.csv", RouteAccess::Viewer, download_csv)
        .merge(layout::routes())
        .merge(feed::routes())
        .merge(api::routes())
}

/// The query keys that say how a file is written.
#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct FileParams {
    /// `csv` (the default) or `xlsx`.
    format: String,
    /// The id or name of a layout; by default the standard columns.
    layout: String,
    /// `comma`, `semicolon`, `tab` or `pipe`; by default that of the layout.
    delimiter: String,
}

impl FileParams {
    async fn style(&self, store: &AdminStore, byte_order_mark: bool) -> Result<ExportStyle, ActionError> {
        let format = parse_choice("format", &self.format)?.unwrap_or_default();
        let delimiter = parse_choice("delimiter", &self.delimiter)?;
        Ok(ExportStyle {
            byte_order_mark,
            ..export_style(store, format, Some(&self.layout), delimiter).await?
        })
    }
}

/// Value and label of the standard columns and of each layout.
pub(super) fn layout_choices(layouts: &[LayoutLine]) -> Vec<(String, String)> {
    let saved = layouts.iter().map(|line| (line.id.clone(), line.label()));
    [(String::new(), "Standard columns".to_owned())].into_iter().chain(saved).collect()
}

/// A filter of the usage page that the export form has no field for.
struct KeptFilter<'a> {
    key: &'static str,
    label: &'static str,
    value: &'a str,
}

#[derive(Template)]
#[template(path = "exports/download.html")]
struct ExportPage {
    frame: PageFrame,
    address: ListAddress,
    file: FileParams,
    month: String,
    customers: Vec<(String, String)>,
    layouts: Vec<(String, String)>,
}

impl ExportPage {
    /// The link to the form of a new destination for the chosen customer.
    fn destination_href(&self, sends: &str) -> String {
        let mut address = self.address.at("/notifications/new");
        address.set("sends", sends);
        address.only(&["customer", "sends"])
    }

    /// The filters that are set.
    fn kept_filters(&self) -> Vec<KeptFilter<'_>> {
        [("from", "From"), ("to", "To"), ("site", "Site"), ("q", "Search"), ("only", "Only")]
            .into_iter()
            .map(|(key, label)| KeptFilter { key, label, value: self.address.value(key) })
            .filter(|kept| !kept.value.is_empty())
            .collect()
    }
}

async fn show(caller: AdminCaller, mut list: ListRequest, Query(file): Query<FileParams>) -> FormResult {
    list.prefer_managed();
    let store = &caller.store;
    let usage: UsageParams = list.address.parse()?;
    let mut address = list.address;
    if let Some(customer) = &list.filter.customer {
        address.set("customer", &store.customer(customer).await?.name);
    }

    let mut customers = vec![(String::new(), "All customers".to_owned())];
    customers.extend(store.customers().await?.into_iter().map(|line| (line.name.clone(), line.name)));
    let month = usage.month(store)?.short();
    let layouts = layout_choices(&layouts::layouts(store).await?);
    render(&ExportPage { frame: caller.frame(), address, file, month, customers, layouts })
}

#[derive(Template)]
#[template(path = "exports/layouts.html")]
struct LayoutsPage {
    frame: PageFrame,
    table: TableView<LayoutLine>,
}

async fn list_layouts(caller: AdminCaller, list: ListRequest) -> FormResult {
    let table = TableView::new(layouts::layouts(list.store()).await?, &list, LAYOUT_HEADS).await?;
    let page = LayoutsPage { frame: caller.frame(), table };
    page.table.export("layouts", LAYOUT_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

async fn download(
    caller: AdminCaller,
    headers: HeaderMap,
    list: ListRequest,
    Query(file): Query<FileParams>,
) -> FormResult {
    file_response(&caller, &list, &file, is_browser(&headers)).await
}

/// The same file that `quire-admin usage --format csv` prints.
async fn download_csv(caller: AdminCaller, headers: HeaderMap, list: ListRequest) -> FormResult {
    file_response(&caller, &list, &FileParams::default(), is_browser(&headers)).await
}

async fn file_response(
    caller: &AdminCaller,
    list: &ListRequest,
    file: &FileParams,
    byte_order_mark: bool,
) -> Result<Response, PageError> {
    let store = &caller.store;
    let style = file.style(store, byte_order_mark).await?;
    let format = style.format;

    let usage: UsageParams = list.address.parse()?;
    let query = usage.query(store, &list.filter)?;
    let report = usage_report(store, &query, clock::now()).await?;
    let export = export_usage(store, &report, style).await?;

    let is_month = usage.from.is_empty() && usage.to.is_empty();
    let period =
        if is_month { usage.month(store)?.short() } else { format!("{} to {}", usage.from, usage.to) };
    Ok(attachment(&file_name(query.customer.as_deref(), &period, format), format, export))
}

fn attachment(name: &str, format: ExportFormat, export: ExportFile) -> Response {
    let headers = [
        (header::CONTENT_TYPE, format.content_type().to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
        (header::CONTENT_LENGTH, export.bytes.to_string()),
        (header::HeaderName::from_static("quire-left-out"), export.left_out.to_string()),
    ];
    (headers, Body::from_stream(stream_file(export.file))).into_response()
}
