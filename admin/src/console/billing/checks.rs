//! The page of what to check before a period becomes final.

use askama::Template;
use axum::extract::{Form, Query};
use jiff::tz::TimeZone;
use quire_web::Notice;
use serde::Deserialize;

use crate::billing::checks::{CheckAcceptance, CheckKind, CheckLine, accept_check, billing_checks};
use crate::billing::schedule::billing_schedules;
use crate::clock;
use crate::console::billing::{UsageParams, customer_choices, given, local_time, meters_href, own_href};
use crate::console::jobs::return_href;
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::table::{TableColumn, TableQuery, TableView};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::list::columns::CHECK_COLUMNS;
use crate::model::href::{percent_encode, site_href};

/// The page searches and sorts in memory. It says so if there are more findings; the API and the command list all.
const MAX_FINDINGS: usize = 20_000;

const COLUMNS: &[TableColumn] = &[
    ("title", "Device", ""),
    ("customer", "Customer", "extra"),
    ("kind", "Finding", ""),
    ("final_at", "Final on", "extra"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage/checks", RouteAccess::Viewer, show).post(
        "/usage/checks",
        RouteAccess::Operator,
        accept,
    )
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CheckFilter {
    site: String,
    customer: String,
    kind: String,
}

#[derive(Template)]
#[template(path = "billing/checks.html")]
struct ChecksPage {
    frame: PageFrame,
    zone: TimeZone,
    filter: CheckFilter,
    customers: Vec<(String, String)>,
    /// Findings of each kind that are not accepted.
    open: Vec<(CheckKind, u64)>,
    is_cut: bool,
    /// The usage of the earliest open period.
    usage_href: String,
    table: TableView<CheckLine>,
}

impl ChecksPage {
    fn kinds(&self) -> Vec<(&'static str, &'static str)> {
        [("", "All")].into_iter().chain(CheckKind::ALL.map(|kind| (kind.word(), kind.label()))).collect()
    }

    fn is_settled(&self) -> bool {
        self.open.iter().all(|(_, count)| *count == 0)
    }

    fn back(&self) -> String {
        format!("/usage/checks{}", self.table.current_href())
    }
}

async fn show(
    caller: AdminCaller,
    Query(filter): Query<CheckFilter>,
    Query(query): Query<TableQuery>,
) -> FormResult {
    let (store, now) = (&caller.store, clock::now());
    let mut lines = billing_checks(store, (given(&filter.site), given(&filter.customer)), now).await?;
    let count =
        |kind| lines.iter().filter(|line| line.kind == kind && line.accepted_by.is_none()).count() as u64;
    let open = CheckKind::ALL.map(|kind| (kind, count(kind))).into();
    lines.retain(|line| filter.kind.is_empty() || filter.kind == line.kind.word());
    let is_cut = lines.len() > MAX_FINDINGS;
    lines.truncate(MAX_FINDINGS);
    let table = TableView::new(lines, query, COLUMNS).with_filter("kind", &filter.kind);
    let table = table.with_filter("site", &filter.site).with_filter("customer", &filter.customer);
    if let Some(file) = table.export("checks", CHECK_COLUMNS)? {
        return Ok(file);
    }
    let schedules = billing_schedules(store, now).await?.into_iter();
    let chosen = schedules.filter(|line| filter.customer.is_empty() || line.customer == filter.customer);
    let month = chosen.map(|line| line.month).min().unwrap_or_default();
    let usage = UsageParams {
        month,
        site: filter.site.clone(),
        customer: filter.customer.clone(),
        ..UsageParams::default()
    };
    let (usage_href, customers) = (format!("/usage?{}", usage.encoded()), customer_choices(store).await?);
    render(&ChecksPage {
        frame: caller.frame(),
        zone: store.zone.clone(),
        filter,
        customers,
        open,
        is_cut,
        usage_href,
        table,
    })
}

#[derive(Deserialize)]
struct AcceptForm {
    site: String,
    device: String,
    kind: CheckKind,
    #[serde(default)]
    undo: bool,
    #[serde(default)]
    back: String,
}

async fn accept(caller: AdminCaller, Form(form): Form<AcceptForm>) -> FormResult {
    let AcceptForm { site, device, kind, undo, back } = form;
    let back = return_href(&back).unwrap_or("/usage/checks");
    let done =
        if undo { "The finding is open again." } else { "Accepted. The device is billed as it stands." };
    match accept_check(&caller.store, &CheckAcceptance { site, device, kind, undo }).await {
        Ok(()) => Ok(Notice::success(done).redirect(back)),
        Err(error) => refuse_at(back, error),
    }
}
