//! The month end page: one row for each customer, and their total.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Form;
use quire_admin::billing::money::Money;
use quire_admin::billing::month_end::{BillState, CheckStage, DoneMark, MonthEndLine, mark_done, month_end};
use quire_admin::clock;
use quire_admin::list::columns::MONTH_END_COLUMNS;
use quire_admin::model::ActionError;
use quire_admin::model::href::percent_encode;
use quire_admin::model::period::{Month, shorten_months};
use quire_web::Notice;

use crate::console::billing::{UsageParams, month_choices, month_href};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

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

/// [`COLUMNS`] with the amount.
const PRICED_COLUMNS: &[TableColumn] = &[
    COLUMNS[0],
    ("amount", "Amount", "number"),
    COLUMNS[1],
    COLUMNS[2],
    COLUMNS[3],
    COLUMNS[4],
    COLUMNS[5],
    COLUMNS[6],
    COLUMNS[7],
    COLUMNS[8],
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage/month-end", RouteAccess::Viewer, show).post(
        "/usage/month-end",
        RouteAccess::Operator,
        mark,
    )
}

#[derive(Template)]
#[template(path = "billing/month_end.html")]
struct MonthEndPage {
    frame: PageFrame,
    month: Month,
    has_amounts: bool,
    month_total: MonthTotal,
    table: TableView<MonthEndLine>,
}

/// The sum of the matching customers, on all pages of the list.
#[derive(Default)]
struct MonthTotal {
    /// By currency.
    amounts: BTreeMap<String, Money>,
    pages: i64,
    color: i64,
    previous: Option<i64>,
}

impl MonthTotal {
    fn of(lines: &[MonthEndLine]) -> Self {
        let mut total = MonthTotal::default();
        for line in lines {
            total.pages = total.pages.saturating_add(line.pages.total);
            total.color = total.color.saturating_add(line.pages.color);
            if let Some(previous) = line.previous_total {
                total.previous = Some(total.previous.unwrap_or(0).saturating_add(previous));
            }

            for sum in &line.amounts {
                let amount = total.amounts.entry(sum.currency.clone()).or_default();
                *amount = amount.plus(sum.amount);
            }
        }
        total
    }
}

impl MonthEndPage {
    /// Whether all customers are listed, and each bill was sent or marked as done.
    fn is_done(&self) -> bool {
        let lines = self.table.all_rows();
        let is_finished = lines.iter().all(|line| matches!(line.bill, BillState::Sent | BillState::Done));
        is_finished && !lines.is_empty() && !self.table.is_filtered()
    }

    fn can_mark_all(&self) -> bool {
        let has_final = self.table.all_rows().iter().any(|line| line.bill == BillState::Final);
        has_final && self.frame.can_operate && !self.table.is_filtered()
    }
}

/// The CSS class and the label of a bill's state.
fn state_words(state: &BillState) -> (&'static str, &'static str) {
    match state {
        BillState::Open => ("", "Not final"),
        BillState::Final => ("warn", "Final, not sent"),
        BillState::Sending => ("warn", "Sending"),
        BillState::Sent => ("good", "Sent"),
        BillState::Done => ("good", "Done"),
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

    // The filter has already chosen the machines that are summed.
    list.scope.managed = None;
    let has_amounts = lines.iter().any(|line| !line.amounts.is_empty());
    let has_csv_amounts = lines.iter().any(|line| line.amount.is_some());
    let table = TableView::new(lines, &list, if has_amounts { PRICED_COLUMNS } else { COLUMNS }).await?;

    let mut csv_columns = MONTH_END_COLUMNS.to_vec();
    if has_csv_amounts {
        csv_columns.extend([
            ("AMOUNT", "amount"),
            ("CURRENCY", "currency"),
            ("UNPRICED PAGES", "unpriced_pages"),
        ]);
    }

    let month_total = MonthTotal::of(table.all_rows());
    let page = MonthEndPage { frame: caller.frame(), month, has_amounts, month_total, table };
    page.table.export("month-end", &csv_columns)?.map_or_else(|| render(&page), Ok)
}

async fn mark(caller: AdminCaller, Form(form): Form<DoneMark>) -> FormResult {
    let back = format!("/usage/month-end?month={}", percent_encode(&form.month));
    let message = match mark_done(&caller.store, &form, clock::now()).await {
        Ok(()) if form.undo => "Marked as not done.",
        Ok(()) => "Marked as done.",
        Err(error) => return refuse_at(&back, error),
    };
    Ok(Notice::success(message.to_owned()).redirect(&back))
}
