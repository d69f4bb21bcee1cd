//! The pages that edit many devices: the upload, the bar of the ticked rows, and the preview that both lead to.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::extract::multipart::MultipartError;
use axum::extract::{DefaultBodyLimit, Form, Multipart, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Redirect, Response};
use quire_coordinator::identity::overrides::FIELDS;
use quire_web::columns::Column;
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response};
use quire_web::routing::{get, post};
use quire_web::{ExpiringStore, JsonRow, counted, search};
use serde::Deserialize;

use crate::console::ConsoleState;
use crate::console::compare::{MAX_LIST_BYTES, list_too_large};
use crate::console::control::{ApiError, bad_request};
use crate::console::devices::bulk_edit::{self, DeviceEditPlan, DeviceKey, PlannedEdit, WantedEdit};
use crate::console::pages::device_list::{drop_expired, keep_matching};
use crate::console::pages::{
    ListQuery, MAX_FORM_BYTES, Operator, PageHeader, PageResult, field_values, render_form, render_page,
    sentence, show_result,
};

const PATH: &str = "/devices/edit";
const MAX_SHOWN_PROBLEMS: usize = 20;

const PREVIEW_LIFETIME: Duration = Duration::from_secs(3_600);
static PREVIEWS: ExpiringStore<Preview> = ExpiringStore::new(8, PREVIEW_LIFETIME);

const COLUMNS: &[TableColumn] =
    &[("model", "Printer", ""), ("field", "Value", "extra"), ("before", "Now", ""), ("after", "New", "")];
const CSV_COLUMNS: [Column; 6] = [
    ("ID", "device"),
    ("MODEL", "model"),
    ("ADDRESS", "address"),
    ("FIELD", "field"),
    ("BEFORE", "before"),
    ("AFTER", "after"),
];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route(PATH, get(show).merge(post(upload)))
        .layer(DefaultBodyLimit::max(MAX_LIST_BYTES + MAX_FORM_BYTES))
        .route("/devices/edit/selected", post(edit_selected))
        .route("/devices/edit/save", post(save))
}

#[derive(Clone)]
struct Preview {
    plan: Arc<DeviceEditPlan>,
    /// The list to return to.
    back: String,
}

#[derive(Template)]
#[template(path = "devices_upload.html")]
struct UploadPage {
    head: PageHeader,
    error: String,
}

#[derive(Template)]
#[template(path = "devices_preview.html")]
struct PreviewPage {
    head: PageHeader,
    summary: String,
    notes: Vec<String>,
    /// The first ones.
    problems: Vec<String>,
    /// Empty if there are no changes.
    save_label: String,
    back: String,
    table: ListTable<PlannedEdit>,
}

fn preview_gone() -> Response {
    show_result(
        "/devices",
        Err(bad_request("nothing was saved, because that preview has expired: begin again")),
    )
}

async fn show(_: Operator, head: PageHeader, ListQuery(address): ListQuery) -> Response {
    if !address.has_any(["preview"]) {
        return render_page(&UploadPage { head, error: String::new() });
    }
    let Some(Preview { plan, back }) = PREVIEWS.get(address.value("preview")) else { return preview_gone() };

    let table = changes_table(&plan, address);
    if table.address.is_csv() {
        let rows = table.into_rows().into_iter().map(|change| Ok(JsonRow::of(&change).0));
        return csv_response("changes", &CSV_COLUMNS, rows);
    }

    let changes = counted(&(plan.changes.len() as u64), "change");
    let left_out = counted(&(plan.problems.len() as u64), "row");
    let save_label = match (plan.changes.len(), plan.problems.len()) {
        (0, _) => String::new(),
        (_, 0) => format!("Save {changes}"),
        _ => format!("Save {changes}, without {left_out}"),
    };

    let mut problems =
        Vec::from_iter(plan.problems.iter().take(MAX_SHOWN_PROBLEMS).map(|text| sentence(text)));
    if plan.problems.len() > problems.len() {
        problems.push(format!("And {} more.", plan.problems.len() - problems.len()));
    }

    let notes = plan.notes.iter().map(|note| sentence(note)).collect();
    render_page(&PreviewPage { head, summary: summary(&plan), notes, problems, save_label, back, table })
}

fn summary(plan: &DeviceEditPlan) -> String {
    let changes = match plan.changes.len() as u64 {
        0 => "Nothing would change.".to_owned(),
        count => format!("{} would change. Nothing is saved yet.", counted(&count, "value")),
    };
    match plan.unchanged {
        0 => changes,
        count => format!("{changes} Unchanged: {}.", counted(&count, "printer")),
    }
}

fn changes_table(plan: &DeviceEditPlan, address: ListAddress) -> ListTable<PlannedEdit> {
    let terms = search::terms(address.value("q"));
    let matches = |change: &&PlannedEdit| {
        let PlannedEdit { model, address, before, after, .. } = change;
        let text = || format!("{model} {address} {} {before} {after}", change.noun()).to_lowercase();
        terms.is_empty() || search::matches(&text(), &terms)
    };

    let rows = plan.changes.iter().filter(matches).cloned().collect();
    ListTable::sorted(rows, address, COLUMNS, |change: &PlannedEdit, column| match column {
        "model" => SortKey::text(&change.model),
        "before" => SortKey::text(&change.before),
        "after" => SortKey::text(&change.after),
        _ => SortKey::text(change.field),
    })
}

fn open_preview(plan: DeviceEditPlan, back: String) -> PageResult {
    let preview = Preview { plan: Arc::new(plan), back };
    let key = PREVIEWS.insert(preview).ok_or_else(|| ApiError::internal("the system has no randomness"))?;
    let response = Redirect::to(&format!("{PATH}?preview={key}")).into_response();

    // The store drops expired values only when it is used.
    tokio::spawn(async move {
        tokio::time::sleep(PREVIEW_LIFETIME).await;
        drop(PREVIEWS.get(&key));
    });
    Ok(response)
}

async fn receive_file(mut form: Multipart) -> Result<Vec<u8>, MultipartError> {
    let mut file = Vec::new();
    while let Some(field) = form.next_field().await? {
        if field.name() == Some("file") {
            file = field.bytes().await?.into();
        }
    }
    Ok(file)
}

async fn upload(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    form: Multipart,
) -> PageResult {
    let planned = match receive_file(form).await {
        Ok(file) if file.is_empty() => Err(bad_request("choose a file that is not empty")),
        Ok(file) => bulk_edit::plan_file(&state, file).await,
        Err(error) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => Err(bad_request(list_too_large())),
        Err(_) => Err(bad_request("the file did not arrive completely: send it again")),
    };

    match planned {
        Ok(plan) => open_preview(plan, "/devices".to_owned()),
        Err(error) => {
            let page = UploadPage { head, error: sentence(error.message()) };
            Ok((error.status(), render_form(&page, Some("file"))).into_response())
        }
    }
}

/// Previews one value for the ticked devices, or for all that the list matches.
async fn edit_selected(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    Form(fields): Form<Vec<(String, String)>>,
) -> PageResult {
    let first = |name: &str| field_values(&fields, name).next().unwrap_or_default().to_owned();
    let list = first("list").parse::<Uri>().ok().and_then(|uri| ListAddress::of(&uri).ok());
    let list = list.ok_or_else(|| bad_request("the form is incomplete: open the list again"))?.at("/devices");
    let back = list.href(&[]);

    let field = first("field");
    let value = first("value");
    let values = FIELDS.map(|known| (known == field).then(|| value.clone()));
    let is_for_all = !first("all").is_empty();

    let ids: Vec<String> = if is_for_all {
        let matching = state.devices.with_all(&state.cluster, move |cluster, mut devices| {
            drop_expired(&mut devices, &list);
            keep_matching(cluster, &mut devices, &list)?;
            Ok(Vec::from_iter(devices.iter().map(|device| device.id.clone())))
        });
        matching.await?
    } else {
        field_values(&fields, "device").map(str::to_owned).collect()
    };
    if ids.is_empty() || values.iter().all(Option::is_none) {
        return Ok(show_result(&back, Err(bad_request("select at least one printer, and the value to set"))));
    }

    let wanted = |id: String| WantedEdit {
        place: format!("printer {id}"),
        keys: vec![(DeviceKey::Id, id)],
        values: values.clone(),
        ..WantedEdit::default()
    };
    let wanted = Vec::from_iter(ids.into_iter().map(wanted));
    open_preview(bulk_edit::plan_edits(&state, wanted).await?, back)
}

#[derive(Deserialize)]
struct SaveForm {
    preview: String,
}

async fn save(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<SaveForm>,
) -> Response {
    let Some(Preview { plan, back }) = PREVIEWS.get(&form.preview) else { return preview_gone() };

    let saved = bulk_edit::save(&state, plan, caller.by).await;
    show_result(&back, saved.map(|count| format!("Saved the changes of {}.", counted(&count, "printer"))))
}
