//! The month end page: one row for each customer, and their total.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::{Form, State};
use quire_admin::billing::money::Money;
use quire_admin::billing::month_end::{
    BillState, CheckStage, DoneMark, FindingsByBill, MonthEndLine, mark_done, month_end, stored_month_end,
};
use quire_admin::clock;
use quire_admin::list::columns::MONTH_END_COLUMNS;
use quire_admin::model::ActionError;
use quire_admin::model::href::percent_encode;
use quire_admin::model::period::{Month, shorten_months};
use quire_admin::store::device_query::DeviceQuery;
use quire_web::{Notice, date};

use crate::console::billing::{UsageParams, month_choices, month_href};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame, RouteAccess, RouteTable};

/// The page of a larger fleet shows stored totals, and findings that were counted in the background.
const MAX_COMPUTED_DEVICES: u64 = 2_000;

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
    freshness: Freshness,
    month_total: MonthEndTotal,
    table: TableView<MonthEndLine>,
}

/// How old the figures of a large fleet are.
#[derive(Default)]
struct Freshness {
    /// Empty if all are current.
    as_of: String,
    /// The findings have not been counted yet.
    is_counting: bool,
}

/// The sum of the matching customers, on all pages of the list.
#[derive(Default)]
struct MonthEndTotal {
    /// By currency.
    amounts: BTreeMap<String, Money>,
    pages: i64,
    color: i64,
    previous: Option<i64>,
}

impl MonthEndTotal {
    fn of(lines: &[MonthEndLine]) -> Self {
        let mut total = MonthEndTotal::default();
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

async fn load_lines(
    console: &AdminConsoleState,
    caller: &AdminCaller,
    list: &ListRequest,
    month: Month,
) -> Result<(Vec<MonthEndLine>, Freshness), ActionError> {
    let store = &caller.store;
    let now = clock::now();
    let devices = store.count_devices(&DeviceQuery::default()).await?;
    if devices <= MAX_COMPUTED_DEVICES
        || list.address.is_csv()
        || list.address.has_any(["site", "customer", "managed"])
    {
        return Ok((Box::pin(month_end(store, month, &list.filter, now)).await?, Freshness::default()));
    }

    let checks = console.check_counts.get(store, devices, now, &console.stop).await?;
    let none = FindingsByBill::default();
    let findings = checks.as_ref().map_or(&none, |checks| &*checks.by_bill);
    let (lines, totals_at) = Box::pin(stored_month_end(store, month, findings, now)).await?;

    let is_checked = lines.iter().any(|line| line.check_stage != CheckStage::Closed);
    let counted_at = checks.as_ref().filter(|_| is_checked).map(|checks| checks.counted_at);
    let as_of = totals_at.into_iter().chain(counted_at).min();
    let freshness = Freshness {
        as_of: as_of.map(|at| date::time(&at.rfc3339(), &store.zone())).unwrap_or_default(),
        is_counting: is_checked && checks.is_none(),
    };
    Ok((lines, freshness))
}

async fn show(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    mut list: ListRequest,
) -> FormResult {
    let month = list.address.parse::<UsageParams>()?.month(&caller.store)?;
    let (lines, freshness) = match load_lines(&console, &caller, &list, month).await {
        // The month has not begun.
        Err(ActionError::Invalid(_)) if !list.address.is_csv() => (Vec::new(), Freshness::default()),
        loaded => loaded?,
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

    let month_total = MonthEndTotal::of(table.all_rows());
    let page = MonthEndPage { frame: caller.frame(), month, has_amounts, freshness, month_total, table };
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
