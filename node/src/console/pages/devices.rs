//! The page of one device, with "Read now", "Retire" and the form for its name and location.

mod bulk_edit;
mod history;

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use quire_cluster::clock;
use quire_coordinator::identity::{lookup, overrides};
use quire_coordinator::planner::{ExplainedReader, ReaderExplainer};
use quire_coordinator::store::reading_index;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::reading::CounterField;
use quire_proto::store::{DeviceRow, UnitRow};
use quire_proto::{address, convert};
use quire_web::routing::{get, post};
use quire_web::{Chart, FormError, JsonRow, ReadingPager};
use serde::Deserialize;

use self::history::HistoryCards;
use super::{MessagePage, Operator, PageHeader, PageResult, render_form, render_page, sentence, show_result};
use crate::console::control::{ApiError, bad_request};
use crate::console::objects::{self, DeviceObject, ReadingObject};
use crate::console::{ConsoleState, devices};
use crate::read_now::{self, READ_TIMEOUT};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/devices/{id}", get(show))
        .route("/devices/{id}/read", post(read_now))
        .route("/devices/{id}/retire", post(retire))
        .route("/devices/{id}/accept-lost-meters", post(accept_lost_meters))
        .route("/devices/{id}/edit", get(edit).merge(post(save)))
        .merge(history::routes())
        .merge(bulk_edit::routes())
}

/// Returns the row of the device that `text` names. The lookup is the API's, so an id that a merge retired still
/// works.
pub(super) fn find(state: &ConsoleState, text: &str) -> Result<Option<DeviceRow>, ApiError> {
    let tables = state.cluster.view();
    let Ok(id) = lookup::find_device(&tables, text, false)? else { return Ok(None) };
    Ok(tables.row(Table::Devices, id.as_bytes())?)
}

/// Returns the device as the API shows it, or JSON null if there is none with this id.
pub(super) fn as_json(state: &ConsoleState, id: &str) -> Result<JsonRow, ApiError> {
    let tables = state.cluster.view();
    let row = tables.row(Table::Devices, id.as_bytes())?;
    let names = objects::node_names(&tables)?;
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();

    Ok(JsonRow::of(&row.map(|row| DeviceObject::with_meters(&row, &names).labelled(&row, &settings))))
}

pub(super) fn not_found(head: PageHeader) -> Response {
    let text = "No single device has this id, address or serial number.";
    MessagePage { head, title: "Device not found", text, href: "/devices", button: "Show all devices" }
        .respond(StatusCode::NOT_FOUND)
}

#[derive(Template)]
#[template(path = "device.html")]
struct DevicePage {
    head: PageHeader,
    now: Millis,
    device: JsonRow,
    /// The name of the printer that has replaced it, if one has.
    successor: String,
    readings: Vec<JsonRow>,
    pager: ReadingPager,
    chart: Option<Chart>,
    history: HistoryCards,
}

impl DevicePage {
    /// The meters that its latest reading lacks: `monochrome, colour`.
    fn lost_meter_labels(&self) -> String {
        let label = |name: String| match CounterField::from_name(&name) {
            Some(field) => field.label().to_lowercase().replace(',', ""),
            None => name,
        };
        Vec::from_iter(self.device.texts("lost_meters").into_iter().map(label)).join(", ")
    }
}

#[derive(Deserialize)]
struct ReadingPageQuery {
    #[serde(default)]
    page: String,
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Path(id): Path<String>,
    Query(query): Query<ReadingPageQuery>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };
    if row.id != id {
        return Ok(Redirect::to(&format!("/devices/{}", row.id)).into_response());
    }

    let tables = state.cluster.view();
    let names = objects::node_names(&tables)?;
    let mut pager = ReadingPager::new(&query.page, "?".to_owned());
    let page_end = pager.offset().saturating_add(pager.limit()) as usize;
    let rows = reading_index::device_readings(&tables, &id, page_end)?;
    let rows = rows.into_iter().skip(pager.offset() as usize);
    let mut readings: Vec<JsonRow> = rows.map(|row| JsonRow::of(&ReadingObject::new(row, &names))).collect();
    pager.cut(&mut readings);

    let mut device = as_json(&state, &id)?;
    let reader = explain_reader(&state, &row)?.map(|reader| describe_reader(&reader, &device.text("node")));
    if let Some((fields, words)) = device.0.as_object_mut().zip(reader) {
        fields.insert("reader_in_words".to_owned(), words.into());
    }

    let successor = as_json(&state, &row.replaced_by)?.successor_name();
    let chart = Chart::from_readings(&readings);
    let now = clock::now();
    let history = HistoryCards::read(&tables, &row, now)?;
    Ok(render_page(&DevicePage { head, now, device, successor, chart, history, readings, pager }))
}

/// `None` for a device that no node reads over the network.
fn explain_reader(state: &ConsoleState, row: &DeviceRow) -> Result<Option<ExplainedReader>, ApiError> {
    let is_read = row.expired_at_ms == 0 && !row.unasked;
    let Some(peer) = address::socket(&row.address).filter(|_| is_read) else { return Ok(None) };
    let tables = state.cluster.view();
    let Some(unit) = tables.row::<UnitRow>(Table::Units, row.unit.as_bytes())? else { return Ok(None) };

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    Ok(ReaderExplainer::read(&tables, &settings)?.explain(&unit, peer.ip()))
}

/// The words after "Read by". Up to an interval after a change of the reader, the latest reading is another node's.
fn describe_reader(reader: &ExplainedReader, last_reader: &str) -> String {
    let ExplainedReader { node, reason, .. } = reader;
    if node == last_reader {
        return format!("{node}, because {reason}");
    }
    format!("{node}, because {reason}. The latest reading is from {last_reader}.")
}

async fn read_now(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };
    Ok(show_result(&format!("/devices/{}", row.id), read_device(&state, &row.id, &caller.by).await))
}

async fn read_device(state: &ConsoleState, id: &str, by: &str) -> Result<String, ApiError> {
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let id =
        lookup::find_readable_device(&state.cluster.view(), &settings, id, false)?.map_err(bad_request)?;
    let row = read_now::read_and_wait(&state.cluster, &id, by, READ_TIMEOUT)
        .await?
        .into_result()
        .map_err(bad_request)?;

    Ok(match convert::decode(&row.reading).unwrap_or_default().counters.total {
        Some(total) => format!("The device was read just now. Its total is {}.", quire_web::grouped(&total)),
        None => "The device was read just now.".to_owned(),
    })
}

async fn retire(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let retired = devices::retire_device(&state, &row.id, &caller.by).await;
    Ok(show_result(&format!("/devices/{}", row.id), retired.map(|_| "The device is retired.".to_owned())))
}

async fn accept_lost_meters(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let accepted = devices::accept_lost_meters(&state, Some(row.id.clone()), &caller.by).await;
    let text =
        if row.lost_meters.is_empty() { "No meter is lost any more." } else { "The loss is accepted." };
    Ok(show_result(&format!("/devices/{}", row.id), accepted.map(|_| text.to_owned())))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct EditForm {
    name: String,
    location: String,
    asset: String,
    /// Not empty to forget the pinned certificate.
    certificate: String,
}

#[derive(Template)]
#[template(path = "device_edit.html")]
struct EditPage {
    head: PageHeader,
    device: JsonRow,
    fields: EditForm,
    /// The hints below the fields for name, location and asset number. They show what the device reports.
    hints: [String; 3],
    has_certificate: bool,
    error: String,
}

/// Returns the value that an operator set for `field`, or an empty string.
fn override_of(row: &DeviceRow, field: &str) -> String {
    row.typed.iter().find(|typed| typed.field == field).map(|typed| typed.value.clone()).unwrap_or_default()
}

fn render_edit_page(
    state: &ConsoleState,
    head: PageHeader,
    row: &DeviceRow,
    fields: EditForm,
    error: FormError,
) -> PageResult {
    let facts = convert::decode(&row.reading).unwrap_or_default().facts;
    let hints = [&facts.name, &facts.location, &facts.asset].map(|reported| match reported {
        Some(value) => format!("Leave empty to use what the device reports: {value}"),
        None => "Not reported by the device".to_owned(),
    });

    let device = as_json(state, &row.id)?;
    let has_certificate = !row.certificate.is_empty();

    let status = if error.text.is_empty() { StatusCode::OK } else { StatusCode::BAD_REQUEST };
    let page = EditPage { head, device, fields, hints, has_certificate, error: error.text };
    Ok((status, render_form(&page, error.field.as_deref())).into_response())
}

async fn edit(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };
    let [name, location, asset] = ["name", "location", "asset"].map(|field| override_of(&row, field));
    render_edit_page(
        &state,
        head,
        &row,
        EditForm { name, location, asset, ..EditForm::default() },
        FormError::default(),
    )
}

async fn save(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(fields): Form<EditForm>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let entered = [("name", &fields.name), ("location", &fields.location), ("asset", &fields.asset)];
    let changed = entered.into_iter().filter(|(field, value)| value.trim() != override_of(&row, field));
    let mut values: BTreeMap<String, String> =
        changed.map(|(field, value)| (field.into(), value.clone())).collect();
    if !fields.certificate.is_empty() {
        values.insert("certificate".to_owned(), String::new());
    }

    let path = format!("/devices/{}", row.id);
    if values.is_empty() {
        return Ok(show_result(&path, Ok("Nothing was changed.".to_owned())));
    }

    // The cluster checks the values, but its refusal is only a text.
    let field =
        values.iter().find(|(_, value)| !overrides::is_valid_value(value)).map(|(field, _)| field.clone());
    match devices::set_values(&state, &row.id, values, &caller.by).await {
        Ok(_) => Ok(show_result(&path, Ok("The changes are saved.".to_owned()))),
        Err(error) => {
            render_edit_page(&state, head, &row, fields, FormError { text: sentence(error.message()), field })
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn device_page_shows_reading_age_total_supplies_and_sources() {
        let now = Millis(1_700_000_000_000);
        let read_at = Millis(now.0 - 8_000).rfc3339();
        let supply =
            json!({"index": 1, "name": "Yellow <b>", "color": "yellow", "percent": 14, "state": "ok"});
        let device = json!({"id": "d1", "model": "C650", "status": "idle", "metered_at": read_at,
            "counters": {"total": 417_562}, "sources": {"counters.total": "1.3.6.1"}, "supplies": [supply]});
        let readings = vec![JsonRow(json!({"id": "r1", "at": read_at, "counters": {"total": 417_562}}))];
        let page = DevicePage {
            successor: String::new(),
            head: PageHeader::default(),
            now,
            device: JsonRow(device),
            readings,
            pager: ReadingPager::default(),
            chart: None,
            history: HistoryCards::default(),
        };

        let html = page.render().unwrap();
        let shown = [
            r#"title="14 Nov 2023, 22:13 UTC">8 s ago</time>"#,
            "417\u{202f}562",
            r#"class="bar yellow good""#,
            "Yellow &#60;b&#62;",
            "from 1.3.6.1",
        ];

        for text in shown {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        assert!(!html.contains("bad"), "nothing is wrong with it: {html}");
    }

    #[test]
    fn command_suggested_for_a_device_without_counters_parses() {
        let device = JsonRow(json!({"id": "d1", "address": "10.1.0.5"}));
        let page = DevicePage {
            successor: String::new(),
            head: PageHeader::default(),
            now: Millis::default(),
            device,
            readings: Vec::new(),
            pager: ReadingPager::default(),
            chart: None,
            history: HistoryCards::default(),
        };

        let html = page.render().unwrap();
        let command = html.split("<code>").nth(1).and_then(|rest| rest.split("</code>").next()).unwrap();
        let parsed = <crate::cli::args::Arguments as clap::Parser>::try_parse_from(command.split(' '));
        assert!(parsed.is_ok(), "{command}: {parsed:?}");
    }
}
