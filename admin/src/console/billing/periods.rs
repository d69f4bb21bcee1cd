//! The pages of billing schedules: their list, and the form of one customer.

use askama::Template;
use axum::extract::{Form, Path};
use jiff::tz::TimeZone;
use quire_web::Notice;

use crate::billing::schedule::{
    PeriodLength, ScheduleChange, ScheduleLine, billing_schedule, billing_schedules, set_billing_schedule,
};
use crate::clock;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::list::columns::SCHEDULE_COLUMNS;
use crate::model::href::percent_encode;

const COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("day", "Billing day", "number"),
    ("period", "Period", "extra"),
    ("to", "Open period", ""),
    ("final_at", "Final on", "extra"),
];
const LENGTHS: [(&str, &str); 2] = [("monthly", "Monthly"), ("quarterly", "Quarterly")];
const QUARTERS: [(&str, &str); 3] = [
    ("1", "January, April, July and October"),
    ("2", "February, May, August and November"),
    ("3", "March, June, September and December"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/usage/periods", RouteAccess::Viewer, list)
        .get("/usage/periods/{customer}", RouteAccess::Operator, show)
        .post("/usage/periods/{customer}", RouteAccess::Operator, save)
}

fn form_href(customer: &str) -> String {
    format!("/usage/periods/{}", percent_encode(customer))
}

/// Value and label of a length.
fn length_choice(length: &PeriodLength) -> (&'static str, &'static str) {
    LENGTHS[*length as usize]
}

#[derive(Template)]
#[template(path = "billing/periods.html")]
struct PeriodsPage {
    frame: PageFrame,
    zone: TimeZone,
    table: TableView<ScheduleLine>,
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let table = TableView::new(billing_schedules(list.store(), clock::now()).await?, &list, COLUMNS).await?;
    let page = PeriodsPage { frame: caller.frame(), zone: caller.store.zone.clone(), table };
    page.table.export("periods", SCHEDULE_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

#[derive(Template)]
#[template(path = "billing/period_form.html")]
struct PeriodFormPage {
    frame: PageFrame,
    zone: TimeZone,
    line: ScheduleLine,
    days: Vec<(i64, i64)>,
}

async fn show(caller: AdminCaller, Path(customer): Path<String>) -> FormResult {
    let line = billing_schedule(&caller.store, &customer, clock::now()).await?;
    let days = (1..=31).map(|day| (day, day)).collect();
    render(&PeriodFormPage { frame: caller.frame(), zone: caller.store.zone.clone(), line, days })
}

async fn save(
    caller: AdminCaller,
    Path(customer): Path<String>,
    Form(change): Form<ScheduleChange>,
) -> FormResult {
    match set_billing_schedule(&caller.store, &customer, &change, clock::now()).await {
        Ok(line) => {
            let (days, final_on) =
                (line.open.days(&caller.store.zone), line.open.final_on(&caller.store.zone));
            let done =
                format!("The open period of {} is {days}. It becomes final on {final_on}.", line.customer);
            Ok(Notice::success(done).redirect("/usage/periods"))
        }
        Err(error) => refuse_at(&form_href(&customer), error),
    }
}
