//! The first page of a large fleet's checks: the customers that have open findings.
//!
//! A list of all findings computes every open bill, so this page shows the counts from the background.

use askama::Template;
use quire_admin::clock;
use quire_admin::fleet::open_checks::CustomerCheckCount;
use quire_admin::model::href::percent_encode;
use quire_web::{date, grouped};

use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame};

const COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("finding", "Finding", ""),
    ("count", "Open", "number"),
    ("holding", "Hold a bill", "number"),
];

#[derive(Template)]
#[template(path = "billing/check_counts.html")]
struct CheckCountsPage {
    frame: PageFrame,
    /// `None` until the findings are first counted.
    as_of: Option<String>,
    table: TableView<CustomerCheckCount>,
}

/// `devices` is the size of the caller's fleet.
pub(super) async fn show(
    console: &AdminConsoleState,
    caller: &AdminCaller,
    list: &ListRequest,
    devices: u64,
) -> FormResult {
    let checks = console.check_counts.get(&caller.store, devices, clock::now(), &console.stop).await?;
    let as_of = checks.as_ref().map(|checks| date::time(&checks.counted_at.rfc3339(), &caller.store.zone()));

    let mut counts = checks.map(|checks| checks.by_customer.to_vec()).unwrap_or_default();
    counts.retain(|count| super::checks::is_chosen(list, count.kind, count.holding > 0));

    let table = TableView::new(counts, list, COLUMNS).await?;
    render(&CheckCountsPage { frame: caller.frame(), as_of, table })
}
