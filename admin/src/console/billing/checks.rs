//! The page of what to check before a period becomes final.

use askama::Template;
use axum::extract::Form;
use jiff::tz::TimeZone;
use quire_web::Notice;
use serde::Deserialize;

use crate::billing::checks::{CheckAcceptance, CheckKind, CheckLine, accept_check, billing_checks};
use crate::billing::machine::placement::GapPayer;
use crate::billing::schedule::billing_schedules;
use crate::clock;
use crate::console::billing::{customer_choices, local_time, machine_href, meters_href, own_href};
use crate::console::job_view::return_href;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::list::ListFilter;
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

#[derive(Template)]
#[template(path = "billing/checks.html")]
struct ChecksPage {
    frame: PageFrame,
    zone: TimeZone,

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
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let (store, now) = (&caller.store, clock::now());
    let (ListFilter { site, customer, .. }, kind) = (list.filter.clone(), list.address.value("kind"));
    let mut lines = billing_checks(store, (site, customer), now).await?;
    let count =
        |kind| lines.iter().filter(|line| line.kind == kind && line.accepted_by.is_none()).count() as u64;
    let open = CheckKind::ALL.map(|kind| (kind, count(kind))).into();
    lines.retain(|line| kind.is_empty() || kind == line.kind.word());
    let is_cut = lines.len() > MAX_FINDINGS;
    lines.truncate(MAX_FINDINGS);
    let table = TableView::new(lines, &list, COLUMNS).await?;
    if let Some(file) = table.export("checks", CHECK_COLUMNS)? {
        return Ok(file);
    }
    let month = billing_schedules(list.store(), now)
        .await?
        .into_iter()
        .map(|line| line.month)
        .min()
        .unwrap_or_default();
    let usage_href = list.address.at("/usage").href(&[
        ("month", month.as_str()),
        ("kind", ""),
        ("q", ""),
        ("sort", ""),
        ("desc", ""),
    ]);
    let customers = customer_choices(store).await?;
    render(&ChecksPage {
        frame: caller.frame(),
        zone: store.zone(),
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
    payer: Option<GapPayer>,
    #[serde(default)]
    back: String,
}

async fn accept(caller: AdminCaller, Form(form): Form<AcceptForm>) -> FormResult {
    let AcceptForm { site, device, kind, undo, payer, back } = form;
    let back = return_href(&back).unwrap_or("/usage/checks");
    let done = match payer {
        _ if undo => "The finding is open again.",
        Some(GapPayer::Earlier | GapPayer::Later) => "The pages go on that site's next bill.",
        _ => "Accepted. The device is billed as it stands.",
    };
    match accept_check(&caller.store, &CheckAcceptance { site, device, kind, undo, payer }).await {
        Ok(()) => Ok(Notice::success(done).redirect(back)),
        Err(error) => refuse_at(back, error),
    }
}
