//! The first page of a customer's viewer: each machine with its place, status, toner and meter, and twelve months of pages.

use std::collections::HashMap;

use askama::Template;
use jiff::tz::TimeZone;
use quire_admin::billing::effect::BilledPages;
use quire_admin::billing::machine::list::{MachineLine, machines};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::typed_meters::typed_meters;
use quire_admin::clock;
use quire_admin::fleet::history::PagesUsed;
use quire_admin::list::columns::MACHINE_COLUMNS;
use quire_admin::model::DeviceLine;
use quire_admin::model::href::device_href;
use quire_admin::model::period::{self, Month};
use quire_admin::store::ListScope;
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::id::Millis;
use quire_web::{JsonRow, date};
use serde::Serialize;
use serde_json::json;

use crate::console::billing::{MANAGED, count_text, customer_choices, day_text, machine_href};
use crate::console::fleet::charts::{PagesChart, pages_chart};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageError, PageFrame};

const MONTHS: i32 = 12;
const HEADS: &[TableColumn] = &[
    ("title", "Machine", ""),
    ("place", "Where", "extra"),
    ("status", "Status", ""),
    ("", "Toner", ""),
    ("total", "Meter", "number extra"),
];

/// A machine with its latest reading or typed meter.
#[derive(Serialize)]
struct CustomerMachine {
    #[serde(flatten)]
    line: MachineLine,
    /// The site as the customer knows it, and the machine's location there.
    place: String,
    status: String,
    total: Option<u64>,
    /// The day of `total`, as `2026-11-30`.
    #[serde(skip)]
    day: String,
    #[serde(skip)]
    is_silent: bool,
    /// Status, conditions and supplies; `None` for a manual device.
    #[serde(skip)]
    reading: Option<JsonRow>,
}

#[derive(Template)]
#[template(path = "billing/customer_home.html")]
struct CustomerHomePage {
    frame: PageFrame,
    customers: Vec<(String, String)>,
    pages: Option<PagesChart>,
    table: TableView<CustomerMachine>,
}

impl CustomerMachine {
    /// Fills in the location, the status and the meter from the device's latest reading.
    fn add_reading(&mut self, device: &DeviceLine, zone: &TimeZone) {
        if let Some(location) = device.location.as_ref().filter(|location| !location.is_empty()) {
            self.place = format!("{}, {location}", self.place);
        }

        let reading = JsonRow::of(
            &json!({"status": device.status, "conditions": device.conditions, "supplies": device.supplies}),
        );
        self.status = if device.silent { "not answering".to_owned() } else { reading.text("status") };
        self.is_silent = device.silent;
        self.reading = Some(reading);

        self.total = device.counters.total;
        if self.total.is_some()
            && let Ok(at) = device.metered_at.parse::<Millis>()
        {
            self.day = period::local(at, zone).date().to_string();
        }
    }
}

async fn customer_machines(scope: &ListScope) -> Result<Vec<CustomerMachine>, PageError> {
    let zone = scope.store.zone();

    let mut rows = Vec::new();
    let mut row_by_device = HashMap::new();
    for line in machines(scope).await? {
        row_by_device.insert((line.site.clone(), line.device.clone()), rows.len());
        rows.push(CustomerMachine {
            place: scope.caller.shown_site(&line.site),
            line,
            status: String::new(),
            total: None,
            day: String::new(),
            is_silent: false,
            reading: None,
        });
    }

    let query = DeviceQuery {
        site: scope.site.clone(),
        customer: scope.customer,
        all: true,
        ..DeviceQuery::default()
    };
    scope
        .caller
        .each_device(&query, |device| {
            if let Some(&index) = row_by_device.get(&(device.site.clone(), device.id.clone())) {
                let row: &mut CustomerMachine = &mut rows[index];
                row.add_reading(device, &zone);
            }
            Ok(())
        })
        .await?;

    // A typed meter replaces an older reading.
    for typed in typed_meters(&scope.store, scope.site.as_deref(), None).await? {
        let Some(&index) = row_by_device.get(&(typed.site, typed.device)) else { continue };
        let row = &mut rows[index];
        if typed.date > row.day {
            row.total = Some(typed.total);
            row.day = typed.date;
        }
    }
    Ok(rows)
}

/// The chart of the billed pages, by the month in which their period ends, up to the current month. `None` if there
/// are none.
async fn monthly_pages(caller: &AdminCaller, list: &ListRequest) -> Result<Option<PagesChart>, PageError> {
    let now = clock::now();
    let current = Month::last_complete(&caller.store.zone(), now).add_months(1);

    let mut months = Vec::new();
    for back in (0..MONTHS).rev() {
        let month = current.add_months(-back);
        let query = UsageQuery::of(UsagePeriod::Month(month), &list.filter);
        let report = usage_report(&caller.store, &query, now).await?;
        let sum = report.sums().await?.pop().unwrap_or_default();
        let mut pages = BilledPages::default();
        pages.add(&sum);

        // A bar cannot show a credit.
        let known = |count: i64| (sum.devices > sum.silent).then(|| u64::try_from(count).unwrap_or(0));
        months.push(PagesUsed {
            period: month.short(),
            total: known(pages.total),
            mono: known(pages.mono),
            color: known(pages.color),
            unclassified: Some(pages.total.saturating_sub(pages.mono).saturating_sub(pages.color)),
            first_day: month.day_or_last(1),
        });
    }

    Ok(pages_chart("Pages in the last twelve months".to_owned(), &months, date::month, date::month))
}

pub(super) async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    let rows = customer_machines(&list.scope).await?;
    // The query has already applied this filter.
    list.scope.managed = None;
    let table = TableView::new(rows, &list, HEADS).await?;
    if let Some(file) = table.export("machines", MACHINE_COLUMNS)? {
        return Ok(file);
    }

    render(&CustomerHomePage {
        frame: caller.frame(),
        customers: customer_choices(&caller.store).await?,
        pages: Box::pin(monthly_pages(&caller, &list)).await?,
        table,
    })
}
