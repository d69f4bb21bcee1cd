//! The pages of billing schedules: their list, and the form of one customer.

use askama::Template;
use axum::extract::Path;
use quire_admin::billing::schedule::{
    PeriodLength, ScheduleChange, ScheduleLine, billing_schedule, billing_schedules, change_schedule,
};
use quire_admin::clock;
use quire_admin::list::columns::SCHEDULE_COLUMNS;
use quire_admin::model::ActionError;
use quire_admin::model::choice::parse_choice;
use quire_admin::model::href::percent_encode;

use crate::console::billing::meter_fields;
use crate::console::change_form::{ChangeField, ChangeForm, ChangeInput};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[TableColumn] = &[
    ("customer", "Customer", ""),
    ("day", "Billing day", "extra"),
    ("period", "Period", "extra"),
    ("to", "Open period", ""),
    ("final_at", "Final on", "extra"),
    ("", "", ""),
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
        .get("/usage/periods/{customer}", RouteAccess::Operator, change)
        .post("/usage/periods/{customer}", RouteAccess::Operator, change)
}

fn form_href(customer: &str) -> String {
    format!("/usage/periods/{}", percent_encode(customer))
}

/// The form's value and label for a period length.
fn length_choice(length: &PeriodLength) -> (&'static str, &'static str) {
    LENGTHS[*length as usize]
}

#[derive(Template)]
#[template(path = "billing/periods.html")]
struct PeriodsPage {
    frame: PageFrame,
    table: TableView<ScheduleLine>,
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let table = TableView::new(billing_schedules(list.store(), clock::now()).await?, &list, COLUMNS).await?;
    let page = PeriodsPage { frame: caller.frame(), table };
    page.table.export("periods", SCHEDULE_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

fn schedule_change(input: &ChangeInput) -> Result<ScheduleChange, ActionError> {
    let number = |name| {
        Ok::<_, ActionError>(input.count(name)?.map(|number| u32::try_from(number).unwrap_or(u32::MAX)))
    };
    Ok(ScheduleChange {
        day: number("day")?,
        period: parse_choice("period", input.text("period").unwrap_or_default())?,
        first_month: number("first_month")?,
        own_time_zone: input.all("own_time_zone").next().map(str::to_owned),
        large_twice: input.flag("large_twice"),
        unclassified_as_mono: input.flag("unclassified_as_mono"),
    })
}

async fn change(caller: AdminCaller, Path(customer): Path<String>, mut input: ChangeInput) -> FormResult {
    let store = &caller.store;
    let now = clock::now();
    let outcome = if input.is_new {
        None
    } else {
        Some(change_schedule(store, &customer, &schedule_change(&input)?, input.is_preview, now).await)
    };

    let line = billing_schedule(store, &customer, now).await?;
    input.suggest("day", line.day);
    input.suggest("period", length_choice(&line.period).0);
    input.suggest("first_month", line.first_month);
    input.suggest("own_time_zone", line.own_time_zone.unwrap_or_default());
    input.suggest("large_twice", line.billing_meters.large_twice);
    input.suggest("unclassified_as_mono", line.billing_meters.unclassified_as_mono);

    let zone_hint =
        format!("For example America/Denver. Empty for {}.", store.zone().iana_name().unwrap_or("UTC"));
    let mut fields = vec![
        ChangeField::select("day", "Billing day", (1..=31).map(|day| (day, day))),
        ChangeField::select("period", "Period", LENGTHS),
        ChangeField::select("first_month", "Quarters begin in", QUARTERS),
        ChangeField::text("own_time_zone", "Time zone", &zone_hint),
    ];
    fields.extend(meter_fields(&[]));

    let days = line.open.shown_days(&line.zone);
    let final_on = line.open.final_on(&line.zone);
    let done = format!("The open period of {} is {days}. It becomes final on {final_on}.", line.customer);
    let form = ChangeForm {
        title: format!("Billing of {}", line.customer),
        about: format!("{done} A period begins on the billing day, or on the last day of a shorter month."),
        fields,
        back: "/usage/periods".to_owned(),
        done,
        ..ChangeForm::default()
    };
    form.respond(caller.frame(), input, outcome)
}
