//! The month end page: one row for each customer.

use askama::Template;

use crate::billing::month_end::{BillState, MonthEndLine, month_end};
use crate::clock;
use crate::console::billing::{UsageParams, month_choices, month_href};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::list::columns::MONTH_END_COLUMNS;
use crate::model::ActionError;
use crate::model::href::percent_encode;
use crate::model::period::{Month, shorten_months};

const COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("total", "Pages", "number"),
    ("color", "Colour", "number extra"),
    ("previous_total", "Last period", "number extra"),
    ("open_checks", "Open checks", "number extra"),
    ("overdue_sites", "Overdue sites", "number extra"),
    ("missing_equipment_ids", "No equipment ID", "number extra"),
    ("bill", "Bill", ""),
    ("", "", ""),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage/month-end", RouteAccess::Viewer, show)
}

#[derive(Template)]
#[template(path = "billing/month_end.html")]
struct MonthEndPage {
    frame: PageFrame,
    month: Month,
    table: TableView<MonthEndLine>,
}

/// The CSS class and the words of a state.
fn state_words(state: &BillState) -> (&'static str, &'static str) {
    match state {
        BillState::Open => ("", "Not final"),
        BillState::Final => ("warn", "Final, not sent"),
        BillState::Sending => ("warn", "Sending"),
        BillState::Sent => ("good", "Sent"),
        BillState::Failed => ("bad", "Not delivered"),
    }
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    let month = list.address.parse::<UsageParams>()?.month(&caller.store)?;
    let lines = match month_end(&caller.store, month, &list.filter, clock::now()).await {
        // The month has not begun.
        Err(ActionError::Invalid(_)) if !list.address.is_csv() => Vec::new(),
        lines => lines?,
    };
    // It has chosen the machines that are summed.
    list.scope.managed = None;
    let page =
        MonthEndPage { frame: caller.frame(), month, table: TableView::new(lines, &list, COLUMNS).await? };
    page.table.export("month-end", MONTH_END_COLUMNS)?.map_or_else(|| render(&page), Ok)
}
