//! Forms for a device's managed flag and equipment ID: on its page, for several devices at once, and the import of
//! a spreadsheet. `api` offers the same.

mod api;

use askama::Template;
use axum::extract::multipart::MultipartRejection;
use axum::extract::{Form, Multipart, Path};
use axum::http::{HeaderMap, Uri, header};
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::billing::changes::change_equipment;
use quire_admin::clock;
use quire_admin::equipment::{EquipmentEdit, EquipmentLine, equipment_of, set_equipment};
use quire_admin::import::equipment::{import_equipment, read_equipment};
use quire_admin::import::{FleetImport, FleetImportRow};
use quire_admin::list::columns::IMPORTED_ROWS;
use quire_admin::model::href::device_href;
use quire_admin::model::{ActionError, period};
use quire_admin::store::AdminStore;
use quire_web::{Notice, counted};
use serde::Deserialize;

use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput};
use crate::console::job_view::return_href;
use crate::console::list::CsvDownload;
use crate::console::pages::render_again;
use crate::console::upload::{ImportPermit, LISTED_ROWS, MAX_IMPORT_BYTES, UploadForm};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const IMPORT_PATH: &str = "/equipment/import";
/// Size limit of a selection. It fits 10,000 devices.
const MAX_SELECTION_BYTES: usize = 1 << 20;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/sites/{site}/devices/{device}/equipment", RouteAccess::Operator, save)
        .post("/equipment/managed", RouteAccess::Operator, mark_selected)
        .body_limit(MAX_SELECTION_BYTES)
        .get(IMPORT_PATH, RouteAccess::Operator, choose_file)
        .post(IMPORT_PATH, RouteAccess::Operator, import)
        .body_limit(MAX_IMPORT_BYTES)
        .merge(api::routes())
}

/// The card on a device's page.
#[derive(Template)]
#[template(path = "equipment/card.html")]
pub(crate) struct EquipmentForm {
    /// The device's page.
    href: String,
    managed: bool,
    equipment_id: String,
    can_edit: bool,
}

/// The card for a device in scope. It is a form if `can_edit`.
pub(crate) async fn equipment_form(
    store: &AdminStore,
    site: &str,
    device: &str,
    can_edit: bool,
) -> Result<EquipmentForm, ActionError> {
    let line = equipment_of(store, site, device).await?;
    Ok(EquipmentForm {
        href: device_href(site, device),
        managed: line.managed,
        equipment_id: line.equipment_id.unwrap_or_default(),
        can_edit,
    })
}

/// The card on a page of its own, with what was typed and why it was refused.
#[derive(Template)]
#[template(path = "equipment/refused.html")]
struct RefusedPage {
    frame: PageFrame,
    card: EquipmentForm,
    problem: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TypedEquipment {
    /// The form only shows the managed flag, and does not change it.
    only_id: bool,
    managed: bool,
    equipment_id: String,
}

async fn save(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Form(TypedEquipment { only_id, managed, equipment_id }): Form<TypedEquipment>,
) -> Result<Response, PageError> {
    let href = device_href(&site, &device);
    let edit =
        EquipmentEdit { managed: (!only_id).then_some(managed), equipment_id: Some(equipment_id.clone()) };

    match set_equipment(&caller.store, &[(site, device)], &edit).await {
        Ok(lines) => {
            let state = if managed { "managed" } else { "not managed" };
            let id = lines.into_iter().find_map(|line| line.equipment_id);
            let id = id.map_or_else(|| "no equipment ID".to_owned(), |id| format!("the equipment ID {id}"));
            Ok(Notice::success(format!("Saved. The device is {state} and has {id}."))
                .redirect(&format!("{href}/machine")))
        }
        Err(error) => {
            let card = EquipmentForm { href, managed, equipment_id, can_edit: true };
            render_again(error, |problem| RefusedPage { frame: caller.frame(), card, problem })
        }
    }
}

/// The device list that a form was sent from, with its filters.
fn referring_list(headers: &HeaderMap) -> String {
    let referrer = headers.get(header::REFERER).and_then(|value| value.to_str().ok()?.parse::<Uri>().ok());
    let list = referrer.filter(|uri| uri.path() == "/devices" || uri.path().starts_with("/sites/"));
    list.and_then(|uri| Some(uri.path_and_query()?.to_string())).unwrap_or_else(|| "/devices".to_owned())
}

/// Name and details of the first devices that a form changes, then the number of the others.
fn named_devices(lines: &[EquipmentLine]) -> Vec<(String, String)> {
    const MAX_NAMED: usize = 20;

    let name = |line: &EquipmentLine| {
        let details = [line.serial.as_deref(), line.equipment_id.as_deref(), Some(line.site.as_str())];
        let model = line.model.as_deref().unwrap_or("Unknown model");
        (model.to_owned(), details.into_iter().flatten().collect::<Vec<_>>().join(", "))
    };

    let more = lines.len().saturating_sub(MAX_NAMED) as u64;
    let rest = (more > 0).then(|| (counted(&more, "further device"), String::new()));
    lines.iter().take(MAX_NAMED).map(name).chain(rest).collect()
}

/// Marks the selected devices as managed or not. Each `device` field is a site's name, a slash and a device's id.
async fn mark_selected(
    caller: AdminCaller,
    headers: HeaderMap,
    mut input: ChangeInput,
) -> Result<Response, PageError> {
    let Some(managed) = input.flag("managed") else {
        return Err(PageError::BadRequest("the form does not say whether the devices are managed"));
    };

    let devices = input.all("device").filter_map(|value| value.rsplit_once('/'));
    let devices: Vec<_> = devices.map(|(site, device)| (site.to_owned(), device.to_owned())).collect();
    let back =
        input.text("back").and_then(return_href).map_or_else(|| referring_list(&headers), str::to_owned);
    if devices.is_empty() {
        return Ok(
            Notice::warning("No device was selected. Tick the devices to change first.").redirect(&back)
        );
    }

    if input.is_preview {
        input.suggest("date", period::local(clock::now(), &caller.store.zone()).date());
        input.suggest("back", &back);
    }

    let edit = EquipmentEdit { managed: Some(managed), equipment_id: None };
    let changed = change_equipment(&caller.store, &devices, &edit, input.date()).await;
    let subjects = changed.as_ref().map(|(lines, _)| named_devices(lines)).unwrap_or_default();
    let outcome = changed.map(|(_, effects)| effects);

    let what = format!(
        "{} as {}managed",
        counted(&(devices.len() as u64), "device"),
        if managed { "" } else { "not " }
    );
    let form = ChangeForm {
        title: format!("Mark {what}"),
        about: "Pages before this day stay as they are.".to_owned(),
        subjects,
        fields: vec![ChangeField::text("date", "From", "")],
        back,
        done: format!("Marked {what}."),
        ..ChangeForm::default()
    };
    form.respond(caller.frame(), input, Some(outcome))
}

#[derive(Template)]
#[template(path = "equipment/import.html")]
struct ImportPage {
    frame: PageFrame,
    /// `None` until a file is chosen.
    result: Option<FleetImport>,
    /// The uploaded file, compressed and in base64, which the next form posts again.
    rows: String,
}

impl ImportPage {
    /// The first rows that have a problem and are not used, or else the first rows that change a device.
    fn listed(&self, with_problem: bool) -> Vec<&FleetImportRow> {
        let rows = self.result.iter().flat_map(|result| &result.rows);
        rows.filter(|row| row.problem.is_some() == with_problem).take(LISTED_ROWS).collect()
    }

    fn is_cut(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.changed.max(result.not_used) > LISTED_ROWS as u64)
    }
}

async fn choose_file(caller: AdminCaller) -> Result<Html<String>, PageError> {
    Ok(Html(ImportPage { frame: caller.frame(), result: None, rows: String::new() }.render()?))
}

async fn import(
    caller: AdminCaller,
    permit: ImportPermit,
    form: Result<Multipart, MultipartRejection>,
) -> Result<Response, PageError> {
    let reading = async {
        let mut form = UploadForm::receive(form.ok()).await?;
        let (sheet, rows) = form.read(&permit, read_equipment).await?;
        Ok::<_, String>((sheet?, rows, form.one("action").to_owned()))
    };
    let (sheet, rows, action) = match reading.await {
        Ok(read) => read,
        Err(reason) => return Ok(Notice::error(sentence(&reason)).redirect(IMPORT_PATH)),
    };

    let result = import_equipment(&caller.store, sheet, action == "import").await?;
    if action == "download" {
        return CsvDownload::of(&caller.store, "import", IMPORTED_ROWS, &result.rows);
    }

    Ok(Html(ImportPage { frame: caller.frame(), result: Some(result), rows }.render()?).into_response())
}
