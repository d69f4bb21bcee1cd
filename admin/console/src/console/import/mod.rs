//! The pages that import a fleet from another tool, and compare it with what sites find. `api` offers the same.

mod api;

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Multipart;
use axum::extract::multipart::MultipartRejection;
use axum::response::{Html, IntoResponse as _};
use clap::ValueEnum as _;
use quire_admin::clock;
use quire_admin::import::report::{ImportComparison, ImportFinding, REPORT_COLUMNS, compare_import};
use quire_admin::import::{FleetImport, FleetImportRow, ROW_COLUMNS, import_fleet, read_fleet};
use quire_admin::model::ActionError;
use quire_admin::model::choice::{parse_choice, word_of};
use quire_admin::model::href::{device_href, site_href};
use quire_admin::sheet::{SheetColumn, SheetHeading};
use quire_web::{Notice, render_marked};

use crate::console::list::{CsvDownload, ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::upload::{ImportPermit, LISTED_ROWS, MAX_IMPORT_BYTES, UploadForm};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable, TabLink, sentence};

const IMPORT_PATH: &str = "/import";
const DATE_ORDERS: [(&str, &str); 3] = [
    ("", "As the other dates show"),
    ("day-first", "01/06/2026 is 1 June"),
    ("month-first", "01/06/2026 is January 6"),
];
const REPORT_HEADS: &[TableColumn] = &[
    ("serial", "Machine", ""),
    ("customer", "Customer", ""),
    ("state", "Result", ""),
    ("imported_total", "Imported meter", "number extra"),
    ("read_total", "Latest reading", "number extra"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(IMPORT_PATH, RouteAccess::Admin, choose_file)
        .post(IMPORT_PATH, RouteAccess::Admin, submit)
        .body_limit(MAX_IMPORT_BYTES)
        .get("/import/report", RouteAccess::Operator, report)
        .merge(api::routes())
}

#[derive(Default, Template)]
#[template(path = "import/file.html")]
struct ImportPage {
    frame: PageFrame,
    /// The uploaded file, compressed and in base64; empty until one is chosen.
    rows: String,
    headings: Vec<SheetHeading>,
    /// The columns that the user has chosen, by heading.
    assigned: BTreeMap<String, SheetColumn>,
    date_order: String,
    result: Option<FleetImport>,
    problem: String,
}

/// An option in the choice of what a heading's column means.
struct ColumnOption {
    value: String,
    label: String,
    is_selected: bool,
}

fn column_label(column: SheetColumn) -> String {
    sentence(column.noun()).trim_end_matches('.').to_owned()
}

impl ImportPage {
    /// The first rows that have a problem and are not used, or else the first rows that change something.
    fn listed(&self, with_problem: bool) -> Vec<&FleetImportRow> {
        let rows = self.result.iter().flat_map(|result| &result.rows);
        rows.filter(|row| row.problem.is_some() == with_problem).take(LISTED_ROWS).collect()
    }

    /// The options of a heading. The one that was recognised automatically has no value, so that it stays automatic.
    fn options(&self, heading: &SheetHeading) -> Vec<ColumnOption> {
        let option = |column: &SheetColumn| {
            let is_selected = *column == heading.column;
            let is_automatic = is_selected && !self.assigned.contains_key(&heading.heading);
            let value = if is_automatic { String::new() } else { word_of(column) };
            ColumnOption { value, label: column_label(*column), is_selected }
        };
        SheetColumn::value_variants().iter().map(option).collect()
    }

    /// A hash of the choices that a preview was made with.
    fn choices(&self) -> String {
        let choices = format!("{:?} {}", self.assigned, self.date_order);
        data_encoding::HEXLOWER.encode(&quire_admin::secret::sha256(choices.as_bytes()))
    }

    fn is_applied(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.applied)
    }
}

async fn choose_file(caller: AdminCaller) -> FormResult {
    render(&ImportPage { frame: caller.frame(), ..ImportPage::default() })
}

async fn submit(
    caller: AdminCaller,
    permit: ImportPermit,
    form: Result<Multipart, MultipartRejection>,
) -> FormResult {
    let mut form = match UploadForm::receive(form.ok()).await {
        Ok(form) => form,
        Err(reason) => return refuse_at(IMPORT_PATH, ActionError::invalid(reason)),
    };

    let mut page = ImportPage {
        frame: caller.frame(),
        date_order: form.one("date_order").to_owned(),
        ..ImportPage::default()
    };
    for (heading, column) in form.all("heading").zip(form.all("column")) {
        if let Some(column) = parse_choice::<SheetColumn>("column", column)? {
            page.assigned.insert(heading.to_owned(), column);
        }
    }

    let assigned = page.assigned.clone();
    let (sheet, rows) = match form.read(&permit, move |file| read_fleet(file, &assigned)).await {
        Ok((Ok(sheet), rows)) => (sheet, rows),
        Ok((Err(refusal), _)) if refusal.headings.is_empty() => {
            return Ok(Notice::error(sentence(&refusal.why)).redirect(IMPORT_PATH));
        }
        Ok((Err(refusal), rows)) => {
            let page =
                ImportPage { rows, headings: refusal.headings, problem: sentence(&refusal.why), ..page };
            return Ok(Html(render_marked(&page, Some("column-1"))?).into_response());
        }
        Err(reason) => return refuse_at(IMPORT_PATH, ActionError::invalid(reason)),
    };

    let mut apply = form.one("action") == "import";
    if apply && form.one("previewed") != page.choices() {
        apply = false;
        page.problem = "You have changed the columns. Check this new preview, then import.".to_owned();
    }
    let store = caller.store.with_past();
    let date_order = parse_choice("date_order", &page.date_order)?;
    let mut result = import_fleet(&store, sheet, date_order, apply, clock::now()).await?;

    if form.one("action") == "download" {
        return CsvDownload::of(&caller.store, "import", ROW_COLUMNS, &result.rows);
    }
    render(&ImportPage { rows, headings: std::mem::take(&mut result.columns), result: Some(result), ..page })
}

#[derive(Template)]
#[template(path = "import/report.html")]
struct ReportPage {
    frame: PageFrame,
    tabs: Vec<TabLink>,
    table: TableView<ImportComparison>,
}

async fn report(caller: AdminCaller, list: ListRequest) -> FormResult {
    let chosen: Option<ImportFinding> = parse_choice("state", list.address.value("state"))?;
    let mut lines = list.scope.keep(compare_import(list.store()).await?).await?;

    let tab = |state: Option<ImportFinding>| {
        let count = lines.iter().filter(|line| state.is_none_or(|state| state == line.state)).count() as u64;
        let label =
            format!("{} ({})", state.map_or("All", |state| state.look().0), quire_web::grouped(&count));
        let href = list.address.href(&[("state", state.as_ref().map(word_of).unwrap_or_default().as_str())]);
        (count > 0).then_some(TabLink { href, label, is_current: state == chosen })
    };
    let tabs = [None]
        .into_iter()
        .chain(ImportFinding::value_variants().iter().copied().map(Some))
        .filter_map(tab)
        .collect();

    lines.retain(|line| chosen.is_none_or(|state| state == line.state));
    let page =
        ReportPage { frame: caller.frame(), tabs, table: TableView::new(lines, &list, REPORT_HEADS).await? };
    page.table.export("import-report", REPORT_COLUMNS)?.map_or_else(|| render(&page), Ok)
}
