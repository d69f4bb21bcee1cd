//! The usage page: a period's sums, its unclassified pages by reason, its sites, and one page of its devices.
//!
//! The first page comes from the stored sums. Any other page makes one pass over the report, and keeps only the
//! devices next to its position.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use jiff::tz::TimeZone;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, UsageReport, WantedLines, usage_report};
use quire_admin::billing::usage::{SiteUsage, UnclassifiedReason, UsageLine, UsageTotals};
use quire_admin::clock;
use quire_admin::database::fold_case;
use quire_admin::list::PAGE_ROWS;
use quire_admin::model::ActionError;
use quire_admin::model::period::Month;
use quire_admin::store::AdminStore;
use quire_proto::id::Millis;
use quire_web::JsonRow;
use serde::{Deserialize, Serialize};

use crate::console::billing::{
    MANAGED, UsageParams, count_text, customer_choices, local_time, machine_href, month_choices, month_href,
    signed_text,
};
use crate::console::list::{ListAddress, ListPager, ListRequest, TableColumn, TableHead, natural_key};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

/// Length limit of the text in a sort key, because the links to other pages carry the key.
const MAX_KEY_CHARS: usize = 100;

const COLUMNS: &[TableColumn] = &[
    ("title", "Device", ""),
    ("customer", "Customer", "extra"),
    ("equipment_id", "Equipment ID", "extra"),
    ("total", "Pages", "number"),
    ("mono", "Mono", "number extra"),
    ("color", "Colour", "number extra"),
    ("unclassified", "Unclassified", "number extra"),
    ("start", "Start meter", "number extra"),
    ("end", "End meter", "number extra"),
];
const SUBSETS: [(&str, &str); 4] = [
    ("", "All devices"),
    ("unclassified", "Unclassified"),
    ("typed", "Typed meters"),
    ("silent", "Not read"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage", RouteAccess::Viewer, show)
}

/// A line's sort key: the column's number or text, then the line's position and id, which make the key unique. Links
/// carry it as a JSON array.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct UsageSortKey(i64, String, i64, String);

/// A [`UsageSortKey`] prepared for comparison. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UsageOrder {
    number: i64,
    text: Vec<u8>,
    position: i64,
    id: String,
}

impl UsageSortKey {
    fn of(line: &UsageLine, column: &str) -> Self {
        let meter = |count: Option<u64>| count.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let (number, text) = match column {
            "title" => (0, line.title()),
            "customer" => (0, format!("{} {}", line.customer.as_deref().unwrap_or_default(), line.site)),
            "equipment_id" => (0, line.equipment_id.clone().unwrap_or_default()),
            "mono" => (line.used.mono.unwrap_or(-1), String::new()),
            "color" => (line.used.color.unwrap_or(-1), String::new()),
            "unclassified" => (line.used.unclassified.unwrap_or(0), String::new()),
            "start" => (meter(line.start.counters.total), String::new()),
            "end" => (meter(line.end.counters.total), String::new()),
            _ => (line.used.total.unwrap_or(-1), String::new()),
        };
        UsageSortKey(number, text.chars().take(MAX_KEY_CHARS).collect(), line.position, line.id.clone())
    }

    fn order(self) -> UsageOrder {
        let UsageSortKey(number, text, position, id) = self;
        UsageOrder { number, text: natural_key(&fold_case(&text)), position, id }
    }
}

/// Collects one page of lines: those that are nearest to a position in the sort order, on one side of it.
struct UsageWindow {
    column: String,
    position: Option<UsageOrder>,
    /// Whether the window holds the lines above the position, or those below it.
    is_rising: bool,
    nearest: BTreeMap<UsageOrder, UsageLine>,
    /// The number of lines on the other side, including the one at the position.
    skipped: u64,
}

impl UsageWindow {
    /// An empty window for the sort order and the position that `address` asks for.
    fn new(address: &ListAddress, is_backwards: bool) -> Self {
        let position = serde_json::from_str(address.value(if is_backwards { "before" } else { "after" }));
        UsageWindow {
            column: address.value("sort").to_owned(),
            position: position.ok().map(UsageSortKey::order),
            is_rising: address.is_descending() == is_backwards,
            nearest: BTreeMap::new(),
            skipped: 0,
        }
    }

    /// The first page of the default order needs only the lines with the highest totals.
    fn wanted_lines(&self) -> WantedLines {
        let is_first_by_total = self.column == "total" && self.position.is_none() && !self.is_rising;
        if is_first_by_total { WantedLines::Highest } else { WantedLines::All }
    }

    /// Keeps the line if it is among the nearest so far.
    fn offer(&mut self, line: UsageLine) {
        let order = UsageSortKey::of(&line, &self.column).order();
        let is_on_other_side = self
            .position
            .as_ref()
            .is_some_and(|position| if self.is_rising { order <= *position } else { order >= *position });
        if is_on_other_side {
            self.skipped += 1;
            return;
        }

        let farthest =
            if self.is_rising { self.nearest.last_key_value() } else { self.nearest.first_key_value() };
        if self.nearest.len() == PAGE_ROWS as usize
            && farthest.is_some_and(|(key, _)| if self.is_rising { order > *key } else { order <= *key })
        {
            return;
        }

        self.nearest.insert(order, line);
        if self.nearest.len() > PAGE_ROWS as usize {
            let _ = if self.is_rising { self.nearest.pop_last() } else { self.nearest.pop_first() };
        }
    }
}

struct SiteUsageOnPage {
    row: JsonRow,
    unclassified: String,
    href: String,
    /// The days of the site's period, and whether it is final.
    status: String,
}

#[derive(Template)]
#[template(path = "billing/usage.html")]
struct UsagePage {
    frame: PageFrame,
    address: ListAddress,
    month: Month,
    zone: TimeZone,
    customers: Vec<(String, String)>,
    begun: bool,
    /// The days of the periods, and whether they are final.
    status: String,
    /// Customers that are billed quarterly, and have no period that ends in the month.
    absent: Vec<String>,
    all: SiteUsage,
    /// If set, the sums lack the readings that arrived after this time.
    as_of: Option<String>,
    /// For each reason, the number of devices and their unclassified pages.
    reasons: BTreeMap<UnclassifiedReason, (u64, i64)>,
    sites: Vec<SiteUsageOnPage>,
    devices: Vec<UsageLine>,
    /// The number of devices on earlier pages.
    offset: u64,
}

impl UsagePage {
    fn only_href(&self, only: &str) -> String {
        self.address.href(&[("only", only)])
    }

    fn heads(&self) -> Vec<TableHead> {
        let head = |column: &TableColumn| {
            let mut head = self.address.head(column);
            // A column of numbers first sorts from the highest down.
            if head.sorted == "none" && head.class.starts_with("number") {
                head.href = self.address.href(&[("sort", column.0), ("desc", "true")]);
            }
            head.href += "#devices";
            head
        };
        COLUMNS.iter().map(head).collect()
    }

    /// The links to the adjacent pages. `after` holds the [`UsageSortKey`] of this page's last row as JSON, and
    /// `before` that of its first row.
    fn pager(&self) -> ListPager {
        let href = |side: &str, line: &UsageLine| {
            let key = serde_json::to_string(&UsageSortKey::of(line, self.address.value("sort")))
                .unwrap_or_default();
            self.address.href(&[(side, &key)]) + "#devices"
        };

        let has_next = self.shown_through() < self.all.devices;
        ListPager {
            previous: self.devices.first().filter(|_| self.offset > 0).map(|line| href("before", line)),
            next: self.devices.last().filter(|_| has_next).map(|line| href("after", line)),
        }
    }

    /// The row number of the last device on this page.
    fn shown_through(&self) -> u64 {
        self.offset + self.devices.len() as u64
    }
}

/// The rows of the table of sites.
fn site_rows(
    sums: &UsageTotals,
    report: Option<&UsageReport>,
    address: &ListAddress,
    now: Millis,
) -> Vec<SiteUsageOnPage> {
    let periods = report.into_iter().flat_map(|report| &report.sites);
    let statuses: BTreeMap<&str, String> =
        periods.map(|period| (period.site.folded.as_str(), period.status_text(now))).collect();

    let row = |(folded, sum): (&String, &SiteUsage)| SiteUsageOnPage {
        row: JsonRow::of(sum),
        unclassified: signed_text(&sum.used.unclassified),
        href: address.href(&[("site", &sum.site)]),
        status: statuses.get(folded.as_str()).cloned().unwrap_or_default(),
    };
    sums.sites.iter().map(row).collect()
}

/// The quarterly customers that the query selects, but that have no period in the report.
async fn absent_customers(
    store: &AdminStore,
    query: &UsageQuery,
    report: Option<&UsageReport>,
) -> Result<Vec<String>, PageError> {
    if query.site.is_some() {
        return Ok(Vec::new());
    }

    let mut quarterly = store.quarterly_customers().await?;
    let periods = report.into_iter().flat_map(|report| &report.sites);
    let present: BTreeSet<&str> = periods.filter_map(|period| period.customer.as_deref()).collect();
    quarterly.retain(|name| {
        !present.contains(name.as_str())
            && query.customer.as_ref().is_none_or(|customer| fold_case(customer) == fold_case(name))
    });
    Ok(quarterly)
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    list.prefer_managed();
    let store = &caller.store;
    let now = clock::now();
    let params = list.address.parse::<UsageParams>()?;
    let query = params.query(store, &list.filter)?;
    let zone = &store.zone();

    // The links of the page name the month and the order, also if the request did not.
    let mut address = list.address;
    let (month, period) = match query.period {
        UsagePeriod::Exact(period) => (Month::of_period_end(period.to, zone), period),
        _ => {
            let month = params.month(store)?;
            address.set("month", &month.short());
            (month, month.period(zone))
        }
    };
    if !COLUMNS.iter().any(|column| column.0 == address.value("sort")) {
        address.set("sort", "total");
        address.set("desc", "true");
    }

    let report = match usage_report(store, &query, now).await {
        Err(ActionError::Invalid(_)) => None,
        report => Some(report?),
    };
    let is_backwards = address.has_any(["before"]);
    let mut window = UsageWindow::new(&address, is_backwards);
    let wanted = window.wanted_lines();
    let sums = match &report {
        Some(report) => report.summarize(wanted, |line| window.offer(line)).await?,
        None => UsageTotals::default(),
    };

    let mut devices: Vec<UsageLine> = window.nearest.into_values().collect();
    if address.is_descending() {
        devices.reverse();
    }
    let offset =
        if is_backwards { sums.all.devices - window.skipped - devices.len() as u64 } else { window.skipped };

    let absent = absent_customers(store, &query, report.as_ref()).await?;
    let shown_zone = match report.as_ref().and_then(|report| report.sites.first()) {
        Some(first) if query.customer.is_some() => &first.zone,
        _ => zone,
    };
    let default_status = format!("{}, not final", period.shown_days(zone));
    render(&UsagePage {
        frame: caller.frame(),
        month,
        zone: shown_zone.clone(),
        customers: customer_choices(store).await?,
        begun: report.is_some(),
        status: report.as_ref().and_then(|report| report.status_text(now)).unwrap_or(default_status),
        absent,
        sites: site_rows(&sums, report.as_ref(), &address, now),
        offset,
        as_of: sums.as_of.map(|at| at.rfc3339()),
        all: sums.all,
        reasons: sums.reasons,
        devices,
        address,
    })
}
