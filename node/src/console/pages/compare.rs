//! The page *Compare with my list*. A list stays in memory for a while, so that its result can be searched, paged and renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::extract::multipart::MultipartError;
use axum::extract::{DefaultBodyLimit, Form, Multipart, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response, filter_options};
use quire_web::routing::{get, post};
use quire_web::sweep::why::{WhyCause, WhyOutcome};
use quire_web::{ExpiringStore, JsonRow, search};
use serde::Deserialize;

use super::{
    ListQuery, MAX_FORM_BYTES, Operator, PageHeader, PageResult, render_form, render_page, sentence,
    show_result,
};
use crate::console::ConsoleState;
use crate::console::compare::{
    self, COMPARED_COLUMNS, ComparedResult, ComparedRow, MAX_LIST_BYTES, MissingCause, PrinterList,
    list_too_large,
};
use crate::console::control::{ApiError, bad_request};

pub(super) const PATH: &str = "/coverage/compare";

/// The remedies that are shown for one cause. The download has that of each row.
const MAX_REMEDIES: usize = 3;

const LIST_LIFETIME: Duration = Duration::from_secs(3_600);
static LISTS: ExpiringStore<Arc<PrinterList>> = ExpiringStore::new(4, LIST_LIFETIME);

const COLUMNS: &[TableColumn] = &[
    ("row", "Row", "extra"),
    ("listed", "Printer", ""),
    ("address", "Address", "extra"),
    ("result", "Result", ""),
];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route(PATH, get(show).merge(post(upload)))
        .layer(DefaultBodyLimit::max(MAX_LIST_BYTES + MAX_FORM_BYTES))
        .route("/coverage/compare/ask", post(ask))
}

#[derive(Template)]
#[template(path = "compare_form.html")]
struct FormPage {
    head: PageHeader,
    pasted: String,
    error: String,
}

#[derive(Template)]
#[template(path = "compare.html")]
struct ResultPage {
    head: PageHeader,
    summary: String,
    notes: Vec<String>,
    asking: usize,
    can_ask: bool,
    /// Whether any row has been asked.
    was_asked: bool,
    results: Vec<(String, String)>,
    causes: Vec<(String, String)>,
    groups: Vec<CauseGroup>,
    table: ListTable<ComparedRow>,
}

/// The missing rows with one cause.
struct CauseGroup {
    title: String,
    rows: u64,
    /// The remedies of its rows, each once.
    remedies: BTreeSet<String>,
    /// The link and the label of the page on which an operator mends it.
    button: Option<(&'static str, &'static str)>,
}

impl CauseGroup {
    fn heading(&self) -> String {
        sentence(&self.title).trim_end_matches('.').to_owned()
    }
}

/// The commonest cause comes first.
fn group_by_cause(rows: &[ComparedRow]) -> Vec<CauseGroup> {
    let mut groups: BTreeMap<&str, CauseGroup> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.cause.is_some()) {
        let title = row.cause_title();
        let new = || CauseGroup {
            title: title.to_owned(),
            rows: 0,
            remedies: BTreeSet::new(),
            button: row.button(),
        };

        let group = groups.entry(title).or_insert_with(new);
        group.rows += 1;
        if group.remedies.len() < MAX_REMEDIES {
            group.remedies.extend(row.remedy.iter().map(|remedy| remedy.replace('`', "")));
        }
    }

    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| std::cmp::Reverse(group.rows));
    groups
}

impl ComparedRow {
    fn button(&self) -> Option<(&'static str, &'static str)> {
        use MissingCause::{Diagnosed, Swept};

        Some(match self.cause? {
            Diagnosed(WhyCause::OtherCommunity | WhyCause::FirewallOrCommunity)
            | Swept(WhyOutcome::NeedsCredentials | WhyOutcome::Rejected) => {
                ("/settings#snmp", "Edit the credentials")
            }
            Swept(WhyOutcome::NotSearched) => ("/segments/add", "Add a network"),
            Swept(WhyOutcome::Proposed | WhyOutcome::Refused) => ("/segments#found", "Show the networks"),
            Swept(WhyOutcome::Excluded) => ("/settings#search", "Open the settings"),
            Diagnosed(WhyCause::FirewallRejects | WhyCause::FirewallDrops) => ("/coverage", "Open Coverage"),
            Diagnosed(WhyCause::NoRoute | WhyCause::OffOrNoRoute) | Swept(WhyOutcome::Unassigned) => {
                ("/reachability", "Show the routes")
            }
            _ => return None,
        })
    }

    fn result_title(&self) -> &'static str {
        match self.result {
            ComparedResult::Missing => "Missing",
            ComparedResult::Elsewhere => "Found elsewhere",
            ComparedResult::Found => "Found",
            ComparedResult::Unlisted => "Not on the list",
        }
    }

    /// Empty unless it is missing.
    fn cause_title(&self) -> &'static str {
        use MissingCause::{Diagnosed, Swept};

        let Some(cause) = self.cause else { return "" };
        match cause {
            Diagnosed(WhyCause::Answers) | Swept(WhyOutcome::Printer) => "answers now",
            Diagnosed(WhyCause::OtherCommunity) | Swept(WhyOutcome::NeedsCredentials) => "another community",
            Diagnosed(WhyCause::FirewallOrCommunity) => "a firewall or another community",
            Diagnosed(WhyCause::FirewallRejects) => "a firewall rejects it",
            Diagnosed(WhyCause::FirewallDrops) => "a firewall drops it",
            Diagnosed(WhyCause::SnmpOff) => "SNMP is off",
            Diagnosed(WhyCause::SwitchedOff) => "switched off",
            Diagnosed(WhyCause::OffOrFirewall) => "switched off, or a firewall",
            Diagnosed(WhyCause::OffOrNoRoute) => "switched off, or the way is down",
            Diagnosed(WhyCause::NoRoute) => "no route",
            Diagnosed(WhyCause::Unknown)
            | Swept(
                WhyOutcome::Silent
                | WhyOutcome::Expired
                | WhyOutcome::NoPrinter
                | WhyOutcome::NotReported
                | WhyOutcome::Masked,
            ) => "no answer",
            Swept(WhyOutcome::NotSearched | WhyOutcome::Proposed | WhyOutcome::Refused) => {
                "outside the networks"
            }
            Swept(WhyOutcome::NotSwept | WhyOutcome::NotAsked) => "not asked yet",
            Swept(WhyOutcome::Unassigned) => "no node searches it",
            Swept(WhyOutcome::OtherDevice) => "not a printer",
            Swept(WhyOutcome::Rejected) => "login rejected",
            Swept(WhyOutcome::Incomplete) => "incomplete read",
            MissingCause::NoAddress => "no address to ask",
            MissingCause::Unreadable => "unreadable row",
            Diagnosed(WhyCause::Retired) => "retired",
            Swept(WhyOutcome::Moved) => "moved",
            Swept(WhyOutcome::Excluded) => "excluded",
            MissingCause::Replaced => "replaced",
        }
    }

    fn tone(&self) -> &'static str {
        match self.result {
            ComparedResult::Missing => "bad",
            ComparedResult::Elsewhere => "warn",
            ComparedResult::Found => "good",
            ComparedResult::Unlisted => "",
        }
    }

    fn title(&self) -> String {
        let of_device =
            || Vec::from_iter(self.model.iter().chain(&self.serial).map(String::as_str)).join(" · ");
        self.listed.clone().unwrap_or_else(of_device)
    }

    fn search_text(&self) -> String {
        let address = self.address.map(|ip| ip.to_string()).unwrap_or_default();
        let serial = self.serial.as_deref().unwrap_or_default();
        format!("{} {address} {serial} {} {}", self.title(), self.cause_title(), self.reason).to_lowercase()
    }

    fn sort_key(&self, column: &str) -> SortKey {
        match column {
            "row" => SortKey::Number(self.row.unwrap_or(u32::MAX).into()),
            "address" => SortKey::address(self.address),
            "listed" => SortKey::text(&self.title()),
            _ => SortKey::text(&format!("{} {}", self.result as u8, self.cause_title())),
        }
    }
}

fn list_gone() -> Response {
    show_result(
        PATH,
        Err(bad_request("lists are not stored, and this one is gone: paste or upload it again")),
    )
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    if !address.has_any(["list"]) {
        return Ok(render_page(&FormPage { head, pasted: String::new(), error: String::new() }));
    }
    let Some(list) = LISTS.get(address.value("list")) else { return Ok(list_gone()) };

    let comparison = compare::compare(&state, &list).await?;
    let page = ResultPage {
        head,
        can_ask: comparison.can_ask(),
        was_asked: comparison.rows.iter().any(|row| row.asked_at.is_some()),
        asking: comparison.asking.len(),
        summary: comparison.summary,
        notes: comparison.notes.iter().map(|note| sentence(note)).collect(),
        results: filter_options(
            comparison.rows.iter().map(|row| -> &str { row.result_title() }),
            address.value("result"),
        ),
        causes: filter_options(
            comparison.rows.iter().map(|row| -> &str { row.cause_title() }),
            address.value("cause"),
        ),
        groups: group_by_cause(&comparison.rows),
        table: filtered(comparison.rows, address),
    };

    if page.table.address.is_csv() {
        let rows = page.table.into_rows().into_iter().map(|row| Ok(JsonRow::of(&row).0));
        return Ok(csv_response("comparison", COMPARED_COLUMNS, rows));
    }
    Ok(render_page(&page))
}

fn filtered(mut rows: Vec<ComparedRow>, address: ListAddress) -> ListTable<ComparedRow> {
    let terms = search::terms(address.value("q"));
    rows.retain(|row| {
        ["", row.result_title()].contains(&address.value("result"))
            && ["", row.cause_title()].contains(&address.value("cause"))
            && (terms.is_empty() || search::matches(&row.search_text(), &terms))
    });

    rows.sort_by_key(|row| row.result);
    ListTable::sorted(rows, address, COLUMNS, ComparedRow::sort_key)
}

#[derive(Default)]
struct Upload {
    file: Vec<u8>,
    pasted: String,
}

impl Upload {
    async fn receive(&mut self, mut form: Multipart) -> Result<(), MultipartError> {
        while let Some(field) = form.next_field().await? {
            if field.name() == Some("file") {
                self.file = field.bytes().await?.into();
            } else if field.name() == Some("pasted") {
                self.pasted = field.text().await?;
            }
        }
        Ok(())
    }

    async fn read(&mut self, form: Multipart) -> Result<Arc<PrinterList>, ApiError> {
        self.receive(form).await.map_err(|error| match error.status() {
            StatusCode::PAYLOAD_TOO_LARGE => bad_request(list_too_large()),
            _ => bad_request("the list did not arrive completely: send it again"),
        })?;

        match (self.file.is_empty(), self.pasted.trim().is_empty()) {
            (false, false) => Err(bad_request("choose a file or paste the list, but not both")),
            (false, true) => compare::read(std::mem::take(&mut self.file)).await,
            (true, _) => compare::read(self.pasted.clone().into_bytes()).await,
        }
    }
}

async fn upload(head: PageHeader, form: Multipart) -> PageResult {
    let mut upload = Upload::default();
    let list = match upload.read(form).await {
        Ok(list) => list,
        Err(error) => {
            let field = if upload.pasted.trim().is_empty() { "file" } else { "pasted" };
            let page = FormPage { head, pasted: upload.pasted, error: sentence(error.message()) };
            return Ok((error.status(), render_form(&page, Some(field))).into_response());
        }
    };

    let key = LISTS.insert(list).ok_or_else(|| ApiError::internal("the system has no randomness"))?;
    let response = Redirect::to(&format!("{PATH}?list={key}")).into_response();

    // The store drops expired values only when it is used.
    tokio::spawn(async move {
        tokio::time::sleep(LIST_LIFETIME).await;
        drop(LISTS.get(&key));
    });
    Ok(response)
}

#[derive(Deserialize)]
struct AskForm {
    list: String,
}

async fn ask(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<AskForm>,
) -> Response {
    let Some(list) = LISTS.get(&form.list) else { return list_gone() };
    let path = format!("{PATH}?list={}", form.list);

    match compare::ask_missing(&state, &list, &caller.by).await {
        Ok(0) => show_result(
            &path,
            Ok("Nothing was asked: no missing row has an address that a node searches.".to_owned()),
        ),
        Ok(_) => Redirect::to(&path).into_response(),
        Err(error) => show_result(&path, Err(error)),
    }
}
