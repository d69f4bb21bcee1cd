//! The page and the API that send final statements to the contacts of customers.

use askama::Template;
use axum::Json;
use axum::extract::Form;
use jiff::tz::TimeZone;
use quire_admin::clock;
use quire_admin::delivery::has_relay;
use quire_admin::delivery::statement_mails::{
    NewStatementMails, QueuedStatements, StatementMailLine, StatementMailState, send_statements,
    statement_mails,
};
use quire_admin::model::ActionError;
use quire_admin::model::href::{customer_href, percent_encode};
use quire_admin::model::period::Month;
use quire_web::api::ApiErrorBody;
use quire_web::columns::Column;
use quire_web::{Notice, counted, routes};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::billing::{UsageParams, customer_choices, local_time, month_choices, month_href};
use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest, ListResult, PageParams, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable, sentence};

const HREF: &str = "/usage/send-statements";
const HEADS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("contact", "Mail to", ""),
    ("", "Amount", "number"),
    ("state", "State", ""),
    ("", "", ""),
];
const COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("STATE", "state"),
    ("CONTACT", "contact"),
    ("SENT TO", "sent_to"),
    ("SENT", "sent_at"),
    ("ERROR", "error"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Operator, show)
        .post(HREF, RouteAccess::Operator, send)
        .api(RouteAccess::Operator, routes!(list_statement_mails, add_statement_mails))
}

#[derive(Template)]
#[template(path = "billing/statement_mails.html")]
struct StatementMailsPage {
    frame: PageFrame,
    zone: TimeZone,
    month: Month,
    customers: Vec<(String, String)>,
    can_mail: bool,
    table: TableView<StatementMailLine>,
}

impl StatementMailsPage {
    /// The label of the button for all customers. `None` if it would send nothing, or more than the page lists.
    fn send_all_label(&self) -> Option<String> {
        let due = self.table.all_rows().iter().filter(|line| line.is_due()).count() as u64;
        let is_offered = self.can_mail && due > 0 && !self.table.is_filtered();
        is_offered.then(|| format!("Send {}", counted(&due, "statement")))
    }

    /// The address that a form posts to. It has the filters to which the browser returns.
    fn action(&self) -> String {
        self.table.address.current_href()
    }

    fn is_sending(&self) -> bool {
        self.table.all_rows().iter().any(|line| line.state == StatementMailState::Sending)
    }
}

/// The CSS class and the label of a state.
fn state_words(state: &StatementMailState) -> (&'static str, &'static str) {
    match state {
        StatementMailState::Open => ("", "Not final"),
        StatementMailState::NoContact => ("warn", "No contact"),
        StatementMailState::Ready => ("warn", "Not sent"),
        StatementMailState::Sending => ("warn", "Sending"),
        StatementMailState::Sent => ("good", "Sent"),
        StatementMailState::Failed => ("bad", "Not delivered"),
    }
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let store = &caller.store;
    let month = list.address.parse::<UsageParams>()?.month(store)?;
    let lines = match statement_mails(store, month, list.filter.customer.as_deref(), clock::now()).await {
        // The month has not begun.
        Err(ActionError::Invalid(_)) if !list.address.is_csv() => Vec::new(),
        lines => lines?,
    };

    let page = StatementMailsPage {
        frame: caller.frame(),
        zone: store.zone(),
        month,
        customers: customer_choices(store).await?,
        can_mail: has_relay(store).await?,
        table: TableView::new(lines, &list, HEADS).await?,
    };
    page.table.export("statements", COLUMNS)?.map_or_else(|| render(&page), Ok)
}

fn result_notice(done: &QueuedStatements) -> Notice {
    let sending = match &done.queued[..] {
        [] if done.already_sent.is_empty() => "Nothing was sent.".to_owned(),
        [] => "Nothing was sent twice.".to_owned(),
        [customer] => format!("Sending the statement of {customer}."),
        all => format!("Sending {}.", counted(&(all.len() as u64), "statement")),
    };

    match done.without_contact.len() as u64 {
        0 if done.queued.is_empty() => Notice::warning(sending),
        0 => Notice::success(sending),
        count => {
            Notice::warning(format!("{sending} Left out: {} without a contact.", counted(&count, "customer")))
        }
    }
}

async fn send(caller: AdminCaller, list: ListRequest, Form(new): Form<NewStatementMails>) -> FormResult {
    let back = list.address.href(&[("month", new.month.as_str())]);
    match send_statements(&caller.store, &new, clock::now()).await {
        Ok(done) => Ok(result_notice(&done).redirect(&back)),
        Err(error) => refuse_at(&back, error),
    }
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct StatementMailParams {
    /// Such as `2026-12`; by default the last whole month.
    month: String,
}

/// List each customer's statement of a month, its recipient, and whether it was sent.
#[utoipa::path(get, path = "/api/v1/billing/statement-mails", tag = "billing", params(StatementMailParams, CustomerParams, PageParams),
    responses((status = 200, description = "By customer", body = [StatementMailLine])))]
async fn list_statement_mails(caller: AdminCaller, list: ListRequest) -> ListResult {
    let StatementMailParams { month } = list.address.parse()?;
    let month = UsageParams { month, ..UsageParams::default() }.month(&caller.store)?;
    let lines = statement_mails(&caller.store, month, list.filter.customer.as_deref(), clock::now()).await?;
    list.respond_from(&list.scope.keep(lines).await?)
}

/// Mail final statements to the contacts of customers, once each.
#[utoipa::path(post, path = "/api/v1/billing/statement-mails", tag = "billing", request_body = NewStatementMails,
    responses((status = 200, description = "What is queued, and what was left out", body = QueuedStatements),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "No mail relay is set, or the customer has no contact or no final statement", body = ApiErrorBody)))]
async fn add_statement_mails(
    caller: AdminCaller,
    Json(new): Json<NewStatementMails>,
) -> ManageResult<Json<QueuedStatements>> {
    Ok(Json(send_statements(&caller.store, &new, clock::now()).await?))
}
