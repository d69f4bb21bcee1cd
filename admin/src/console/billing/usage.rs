//! The usage page: a period's sums, its unclassified pages by reason, its sites, and one page of its devices.
//!
//! The first page takes the stored sums. Any other makes one pass over the report, and keeps only the devices next to its position.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use jiff::tz::TimeZone;
use quire_web::JsonRow;
use serde::{Deserialize, Serialize};

use crate::billing::report::{UsagePeriod, WantedLines, usage_report};
use crate::billing::schedule::{self, billing_schedules};
use crate::billing::usage::{SiteUsage, UnclassifiedReason, UsageLine, UsageTotals};
use crate::clock;
use crate::console::billing::{
    MANAGED, UsageParams, count_text, customer_choices, local_time, machine_href, month_choices, month_href,
    signed_text,
};
use crate::console::list::{ListAddress, ListPager, ListRequest, TableColumn, TableHead, natural_key};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::database::fold_case;
use crate::list::PAGE_ROWS;
use crate::model::ActionError;
use crate::model::period::Month;

/// A sort key travels in the links to other pages.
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

/// A number or a text, then the line's position and the id, which make it unique.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct UsageSortKey(i64, String, i64, String);

/// A key in the form that is compared.
type UsageOrder = (i64, Vec<u8>, i64, String);

impl UsageSortKey {
    fn of(line: &UsageLine, column: &str) -> Self {
        let number = |count: Option<u64>| count.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        let (number, text) = match column {
            "title" => (0, line.title()),
            "customer" => (0, format!("{} {}", line.customer.as_deref().unwrap_or_default(), line.site)),
            "equipment_id" => (0, line.equipment_id.clone().unwrap_or_default()),
            "mono" => (line.used.mono.unwrap_or(-1), String::new()),
            "color" => (line.used.color.unwrap_or(-1), String::new()),
            "unclassified" => (line.used.unclassified.unwrap_or(0), String::new()),
            "start" => (number(line.start.counters.total), String::new()),
            "end" => (number(line.end.counters.total), String::new()),
            _ => (line.used.total.unwrap_or(-1), String::new()),
        };
        UsageSortKey(number, text.chars().take(MAX_KEY_CHARS).collect(), line.position, line.id.clone())
    }

    fn order(self) -> UsageOrder {
        (self.0, natural_key(&fold_case(&self.1)), self.2, self.3)
    }
}

/// The lines that are nearest to a position, on one side of it.
struct UsageWindow {
    column: String,
    position: Option<UsageOrder>,
    /// The lines are above the position.
    is_rising: bool,
    nearest: BTreeMap<UsageOrder, UsageLine>,
    /// Lines on the other side, including that at the position.
    skipped: u64,
}

impl UsageWindow {
    fn offer(&mut self, line: UsageLine) {
        let order = UsageSortKey::of(&line, &self.column).order();
        if self.position.as_ref().is_some_and(|at| order == *at || (order < *at) == self.is_rising) {
            self.skipped += 1;
            return;
        }
        let farthest =
            if self.is_rising { self.nearest.last_key_value() } else { self.nearest.first_key_value() };
        if self.nearest.len() == PAGE_ROWS as usize
            && farthest.is_some_and(|(key, _)| (order > *key) == self.is_rising)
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
    standing: String,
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
    standing: String,
    /// Quarterly customers, and others without a period that ends in the month.
    absent: Vec<String>,
    all: SiteUsage,
    /// The time since which the sums lack readings.
    as_of: Option<String>,
    /// Devices and their unclassified pages.
    reasons: BTreeMap<UnclassifiedReason, (u64, i64)>,
    sites: Vec<SiteUsageOnPage>,
    devices: Vec<UsageLine>,
    /// Devices on earlier pages.
    offset: u64,
}

impl UsagePage {
    fn only_href(&self, only: &str) -> String {
        self.address.href(&[("only", only)])
    }

    fn heads(&self) -> Vec<TableHead> {
        let head = |column: &TableColumn| {
            let mut head = self.address.head(column);
            // Numbers begin with the highest.
            if head.sorted == "none" && head.class.starts_with("number") {
                head.href = self.address.href(&[("sort", column.0), ("desc", "true")]);
            }
            head.href += "#devices";
            head
        };
        COLUMNS.iter().map(head).collect()
    }

    /// `after` is the [`UsageSortKey`] of the last row of the page before, as JSON, and `before` that of the first of the next.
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

    fn shown_through(&self) -> u64 {
        self.offset + self.devices.len() as u64
    }
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    list.prefer_managed();
    let (store, now) = (&caller.store, clock::now());
    let (params, mut address) = (list.address.parse::<UsageParams>()?, list.address);
    let (query, zone) = (params.query(store, &list.filter)?, &store.zone());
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
    let is_backwards = address.has_any(["before"]);
    let position = serde_json::from_str(address.value(if is_backwards { "before" } else { "after" }));
    let mut window = UsageWindow {
        column: address.value("sort").to_owned(),
        position: position.ok().map(UsageSortKey::order),
        is_rising: address.is_descending() == is_backwards,
        nearest: BTreeMap::new(),
        skipped: 0,
    };
    let report = match usage_report(store, &query, now).await {
        Err(ActionError::Invalid(_)) => None,
        report => Some(report?),
    };
    let is_first = window.column == "total" && window.position.is_none() && !window.is_rising;
    let wanted = if is_first { WantedLines::Highest } else { WantedLines::All };
    let sums = match &report {
        Some(report) => report.summarize(wanted, |line| window.offer(line)).await?,
        None => UsageTotals::default(),
    };
    let mut devices: Vec<UsageLine> = window.nearest.into_values().collect();
    if address.is_descending() {
        devices.reverse();
    }
    let listed = report.iter().flat_map(|report| &report.sites);
    let standings: BTreeMap<&str, String> =
        listed.clone().map(|of| (of.site.folded.as_str(), of.standing(now))).collect();
    let on_page = |(folded, sum): (&String, &SiteUsage)| SiteUsageOnPage {
        row: JsonRow::of(sum),
        unclassified: signed_text(&sum.used.unclassified),
        href: address.href(&[("site", &sum.site)]),
        standing: standings.get(folded.as_str()).cloned().unwrap_or_default(),
    };
    let present: BTreeSet<&str> = listed.filter_map(|of| of.customer.as_deref()).collect();
    let mut schedules = billing_schedules(store, now).await?;
    schedules.retain(|line| {
        query.site.is_none()
            && query.customer.as_ref().is_none_or(|it| fold_case(it) == fold_case(&line.customer))
    });
    schedules.retain(|line| {
        line.period == schedule::PeriodLength::Quarterly && !present.contains(&*line.customer)
    });
    let unlisted = format!("{}, not final", period.shown_days(zone));
    render(&UsagePage {
        frame: caller.frame(),
        month,
        zone: report
            .iter()
            .flat_map(|it| &it.sites)
            .find(|_| query.customer.is_some())
            .map_or(zone, |of| &of.zone)
            .clone(),
        customers: customer_choices(store).await?,
        begun: report.is_some(),
        standing: report.as_ref().and_then(|report| report.standing(now)).unwrap_or(unlisted),
        absent: schedules.into_iter().map(|line| line.customer).collect(),
        sites: sums.sites.iter().map(on_page).collect(),
        offset: if is_backwards {
            sums.all.devices - window.skipped - devices.len() as u64
        } else {
            window.skipped
        },
        as_of: sums.as_of.map(|at| at.rfc3339()),
        all: sums.all,
        reasons: sums.reasons,
        devices,
        address,
    })
}
