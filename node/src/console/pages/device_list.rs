//! The device list with its filters, last month's pages and CSV download. A search for an address also explains what was found there.

mod last_month;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use quire_cluster::{Cluster, clock};
use quire_coordinator::store::tables::Table;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::columns::{DEVICES, NETWORK_LABELS};
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response, filter_options};
use quire_web::routing::{get, post};
use quire_web::sweep::why::{AddressAnswer, searched_address};
use quire_web::{JsonRow, search};
use serde::Deserialize;

use self::last_month::{LAST_MONTH_COLUMNS, LastMonth};
use super::{ListQuery, Operator, PageHeader, PageResult, render_page, sentence, show_result};
use crate::console::control::ApiError;
use crate::console::device_index::DeviceSummary;
use crate::console::listing::order;
use crate::console::why::ask::SweepAfter;
use crate::console::{ConsoleState, control, devices, members, objects, why};

const COLUMNS: &[TableColumn] = &[
    ("model", "Device", ""),
    ("address", "Address", "extra"),
    ("serial", "Serial number", "extra"),
    ("location", "Location", "extra"),
    ("status", "Status", ""),
    ("supplies", "Supplies", "supplies-column"),
    ("last_month", "Last month", "number use-column"),
    ("total", "Total pages", "number extra"),
    ("read", "Last read", "extra"),
];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/devices", get(list))
        .route("/segments/ask", post(ask))
        .route("/devices/retire-replaced", post(retire_replaced))
}

/// A filter on one value of a device: the query parameter, the label, and the function that gets the value.
type DeviceFilter = (&'static str, &'static str, fn(&DeviceSummary) -> &str);

const FILTERS: [DeviceFilter; 5] = [
    ("location", "Location", |device| &device.network.location),
    ("network", "Network", |device| device.network.title()),
    ("vendor", "Make", |device| device.vendor()),
    ("color", "Prints", |device| device.color_word()),
    ("status", "Status", |device| device.status_word()),
];

/// A filter as a toolbar shows it.
pub(super) struct FilterChoice {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) options: Vec<(String, String)>,
}

/// Keeps the devices that match the filters in `address`. Each filter offers the values that the earlier ones have
/// left.
pub(super) fn apply_filters(
    devices: &mut Vec<Arc<DeviceSummary>>,
    address: &ListAddress,
) -> Vec<FilterChoice> {
    let mut choices = Vec::new();

    for (name, label, value_of) in FILTERS {
        let chosen = address.value(name);
        let options = filter_options(devices.iter().map(|device| value_of(device)), chosen);
        if options.len() > 1 {
            choices.push(FilterChoice { name, label, options });
        }

        if !chosen.is_empty() {
            devices.retain(|device| {
                value_of(device) == chosen || name == "network" && device.network.network == chosen
            });
        }
    }
    choices
}

/// Only a search finds retired and expired devices.
pub(super) fn drop_expired(devices: &mut Vec<Arc<DeviceSummary>>, address: &ListAddress) {
    if address.value("q").trim().is_empty() {
        devices.retain(|device| !device.is_expired);
    }
}

/// Keeps the devices that match all filters and the search of the list at `address`.
pub(super) fn keep_matching(
    cluster: &Cluster,
    devices: &mut Vec<Arc<DeviceSummary>>,
    address: &ListAddress,
) -> Result<Vec<FilterChoice>, ApiError> {
    if address.has_any(["only_node"]) {
        let ids = members::printers_only_of(cluster, address.value("only_node"))?;
        devices.retain(|device| ids.contains(&device.id));
    }
    let choices = apply_filters(devices, address);

    let ip = searched_address(address.value("q"));
    let terms = search::device_terms(address.value("q"));
    let matches = search::matcher(&terms);
    match ip {
        // 10.1.0.5 must not find 10.1.0.50.
        Some(_) => devices.retain(|device| device.ip == ip),
        None => devices.retain(|device| terms.is_empty() || matches(device.search_text())),
    }
    Ok(choices)
}

/// Returns a device's sort key for a column.
pub(super) fn sort_key(device: &DeviceSummary, column: &str) -> SortKey {
    let reading = &device.reading;

    match column {
        "model" => SortKey::text(&device.title()),
        "address" => SortKey::address(device.ip),
        "serial" => SortKey::text(reading.facts.serial.as_deref().unwrap_or_default()),
        "location" => SortKey::text(device.location()),
        "status" if device.is_expired || device.is_replaced => SortKey::text(device.status_word()),
        "status" => SortKey::text(device.status.map_or("", Status::word)),
        // Devices without levels come last, so that the first click shows the emptiest.
        "supplies" => SortKey::Number(
            reading.supplies.iter().filter_map(|supply| supply.percent).min().unwrap_or(u8::MAX).into(),
        ),
        "total" => SortKey::number(reading.counters.total),
        _ => SortKey::Number(device.metered_at_ms.into()),
    }
}

#[derive(Template)]
#[template(path = "devices.html")]
struct DevicesPage {
    head: PageHeader,
    now: Millis,
    /// Last month: `Dec 2026`.
    month_name: String,
    table: ListTable<Arc<DeviceSummary>>,
    /// The rows of this page.
    devices: Vec<JsonRow>,
    choices: Vec<FilterChoice>,
    all: usize,
    /// The number of replaced printers that are not retired yet.
    replaced: u64,
    has_networks: bool,
    /// The number of cases of possible duplicates.
    to_review: usize,
    /// One for each zone, if the search is for an address.
    answers: Vec<AddressAnswer>,
}

impl DevicesPage {
    fn is_by_use(&self) -> bool {
        self.table.address.value("sort") == "last_month"
    }

    /// The link of the navigation that leads here.
    fn subpage(&self) -> &'static str {
        if self.is_by_use() && !self.table.address.is_descending() {
            "/devices?sort=last_month"
        } else {
            "/devices"
        }
    }

    /// The list's search and filters, by which all its pages are selected.
    fn selection_href(&self) -> String {
        self.table.address.href(&[])
    }

    fn matching_count(&self) -> String {
        quire_web::grouped(&(self.table.all_rows().len() as u64))
    }
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let has_networks = super::networks::has_networks(&state);

    state
        .devices
        .with_all(&state.cluster, move |cluster, devices| {
            respond(cluster, devices, head, address, has_networks)
        })
        .await
}

fn respond(
    cluster: &Cluster,
    mut devices: Vec<Arc<DeviceSummary>>,
    head: PageHeader,
    address: ListAddress,
    has_networks: bool,
) -> PageResult {
    drop_expired(&mut devices, &address);
    let all = devices.len();
    let replaced = devices.iter().filter(|device| device.is_replaced && !device.is_expired).count() as u64;

    let choices = keep_matching(cluster, &mut devices, &address)?;
    let ip = searched_address(address.value("q"));

    let now = clock::now();
    let last_month = LastMonth::at(now);
    let is_descending = address.is_descending();
    let table = ListTable::sorted(devices, address, COLUMNS, |device, column| match column {
        "last_month" => last_month.sort_key(device, is_descending),
        _ => sort_key(device, column),
    });

    let tables = cluster.view();
    let names = objects::node_names(&tables)?;
    if table.address.is_csv() {
        let rows = table
            .into_rows()
            .into_iter()
            .filter_map(move |device| last_month.device_json(&device, &tables, &names).transpose());
        let columns = [DEVICES.csv, &NETWORK_LABELS, &LAST_MONTH_COLUMNS].concat();
        return Ok(csv_response("devices", &columns, rows.map(|row| row.map_err(io::Error::other))));
    }

    let mut shown = Vec::new();
    for device in table.rows() {
        shown.extend(last_month.device_json(device, &tables, &names)?.map(JsonRow));
    }

    let mut answers = Vec::new();
    if let Some(ip) = ip {
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let mut first = why::answer(&tables, &settings, ip)?;
        answers = std::mem::take(&mut first.others);
        answers.insert(0, first);
    }

    let mut to_review = 0;
    order::scan(&tables, Table::Review, &[], |_, _| to_review += 1)?;

    Ok(render_page(&DevicesPage {
        head,
        now,
        month_name: last_month.name(),
        table,
        devices: shown,
        choices,
        all,
        replaced,
        has_networks,
        to_review,
        answers,
    }))
}

async fn retire_replaced(State(state): State<Arc<ConsoleState>>, Operator(caller): Operator) -> Response {
    let retired = devices::retire_replaced(&state, &caller.by).await;
    show_result("/devices", retired.map(|change| sentence(&change)))
}

#[derive(Deserialize)]
struct AskForm {
    address: IpAddr,
}

/// Has the nodes probe an address and then sweep its range, and redirects to the search for it, which shows the results.
async fn ask(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(AskForm { address }): Form<AskForm>,
) -> Response {
    let path = format!("/devices?q={address}");
    if matches!(why::ask::start(&state, vec![address], &caller.by, SweepAfter::Always).await, Ok(1..)) {
        return Redirect::to(&path).into_response();
    }

    // No node can probe it. During a pause, this is refused too.
    let asked = control::request_sweep(&state, &address.to_string(), &caller.by).await;
    show_result(&path, asked.map(|_| format!("The sweep around {address} has started.")))
}
