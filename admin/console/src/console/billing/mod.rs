//! The pages and the API of billing.
//!
//! `usage` shows a period's usage, `checks` what to settle before it is final, `meters` the typed meters and manual
//! devices, and `periods` each customer's schedule. `machines`, `divide`, `correct`, `replacements`, `contracts` and `identity` have the forms that change bills, and
//! `month_end` and `statement` summarise them. `api` and `machines_api` have the same in JSON. `prices` and `prices_api` have
//! price plans, cost centres and amounts. `overview` has the bills over time. `statement_mails` sends statements.

mod api;
mod check_counts;
mod checks;
mod contracts;
mod correct;
mod customer_home;
mod divide;
mod identity;
mod machines;
mod machines_api;
mod meters;
mod month_end;
pub(super) mod overview;
mod periods;
mod prices;
mod prices_api;
mod replacements;
mod requests;
pub(super) mod statement;
mod statement_mails;
pub(crate) mod tabs;
mod usage;

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use quire_admin::billing::machine::list::machine_sources;
use quire_admin::billing::manual_devices::is_manual;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, UsageReport, UsageSubset, usage_report};
use quire_admin::billing::typed_meters::metered_device;
use quire_admin::billing::usage::UsageLine;
use quire_admin::clock;
use quire_admin::database::AdminStoreError;
use quire_admin::list::ListFilter;
use quire_admin::model::ActionError;
use quire_admin::model::href::device_href;
use quire_admin::model::period::{Month, Period, PeriodBound};
use quire_admin::store::AdminStore;
use quire_web::date;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::console::RouteTable;
use crate::console::change_form::ChangeField;
use crate::console::list::{ListAddress, ListRequest};

const MANAGED: [(&str, &str); 3] = [("yes", "Managed"), ("no", "Not managed"), ("all", "All")];
/// How many months the month filter lists. Its arrows lead to all others.
const LISTED_MONTHS: i32 = 36;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .merge(usage::routes())
        .merge(checks::routes())
        .merge(meters::routes())
        .merge(periods::routes())
        .merge(contracts::routes())
        .merge(correct::routes())
        .merge(divide::routes())
        .merge(identity::routes())
        .merge(machines::routes())
        .merge(month_end::routes())
        .merge(overview::routes())
        .merge(prices::routes())
        .merge(prices_api::routes())
        .merge(statement::routes())
        .merge(statement_mails::routes())
        .merge(replacements::routes())
        .merge(requests::routes())
        .merge(machines_api::routes())
        .merge(api::routes())
}

/// The query keys that select usage, beside those of every list.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct UsageParams {
    /// Each customer's billing period whose last day lies in this month, such as `2026-12`; by default the last whole month.
    pub(crate) month: String,
    /// In place of `month`: the first day, or a time. Alone, it begins a month.
    pub(crate) from: String,
    /// The end, exclusive.
    pub(crate) to: String,
    /// Only devices that match these words.
    q: String,
    /// Only `unclassified`, `typed` or `silent` devices.
    only: String,
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl UsageParams {
    /// The month that was asked for, or else the last whole one.
    pub(crate) fn month(&self, store: &AdminStore) -> Result<Month, ActionError> {
        match self.month.as_str() {
            "" => Ok(Month::last_complete(&store.zone(), clock::now())),
            month => month.parse().map_err(ActionError::invalid),
        }
    }

    pub(crate) fn query(&self, store: &AdminStore, filter: &ListFilter) -> Result<UsageQuery, ActionError> {
        let invalid = |message: &str| Err(ActionError::invalid(message));
        let bound = |text: &str| non_empty(text).map(|text| text.parse::<PeriodBound>()).transpose();

        let from = bound(&self.from).map_err(ActionError::invalid)?;
        let to = bound(&self.to).map_err(ActionError::invalid)?;
        let period = match from.or(to) {
            None => UsagePeriod::Month(self.month(store)?),
            Some(_) if !self.month.is_empty() => return invalid("give either `month`, or `from` and `to`"),
            Some(_) => UsagePeriod::Exact(
                Period::between(from, to, &store.zone(), clock::now()).map_err(ActionError::invalid)?,
            ),
        };

        let only = non_empty(&self.only).map(|only| <UsageSubset as clap::ValueEnum>::from_str(&only, true));
        let Ok(only) = only.transpose() else {
            return invalid("`only` is `unclassified`, `typed` or `silent`");
        };
        Ok(UsageQuery { text: self.q.clone(), only, ..UsageQuery::of(period, filter) })
    }
}

/// Value and label of "all" and of each customer in scope.
pub(super) async fn customer_choices(store: &AdminStore) -> Result<Vec<(String, String)>, AdminStoreError> {
    let customers = store.customers().await?.into_iter().map(|line| (line.name.clone(), line.name));
    Ok([(String::new(), "All customers".to_owned())].into_iter().chain(customers).collect())
}

/// Value and label of the recent months and of the shown one, the latest first.
fn month_choices(shown: &Month) -> Vec<(String, String)> {
    let current = Month::last_complete(&date::page_zone(), clock::now()).add_months(1);
    let months: BTreeSet<Month> =
        (0..LISTED_MONTHS).map(|back| current.add_months(-back)).chain([*shown]).collect();
    months.into_iter().rev().map(|month| (month.short(), date::month(month.day_or_last(1)))).collect()
}

/// The same list for the month that is `step` months later.
fn month_href(address: &ListAddress, shown: &Month, step: i32) -> String {
    address.href(&[("month", shown.add_months(step).short().as_str()), ("from", ""), ("to", "")])
}

/// The page on which a device's meters are typed in.
fn meters_href(site: &str, device: &str) -> String {
    format!("{}/meters", device_href(site, device))
}

/// The page of a device. For a manual device, that is the page of its typed meters.
fn own_href(site: &str, device: &str) -> String {
    if is_manual(device) { meters_href(site, device) } else { device_href(site, device) }
}

/// An RFC 3339 time as a bill shows it: `30 Nov 2026, 23:58`, or only its day.
fn local_time(at: &str, zone: &TimeZone, only_day: &bool) -> String {
    if *only_day { date::day(at, zone) } else { date::time(at, zone) }
}

/// `2026-11-30` as `30 Nov 2026`.
fn day_text(day: &str) -> String {
    day.parse().map(date::civil).unwrap_or_default()
}

/// A count with thousands separators; empty if it is not known.
fn count_text(count: &Option<u64>) -> String {
    count.as_ref().map(quire_web::grouped).unwrap_or_default()
}

/// Builds the usage report, and pins its period in the list's address, so that the next page covers the same period.
async fn pinned_report(store: &AdminStore, list: &mut ListRequest) -> Result<UsageReport, ActionError> {
    let mut query = list.address.parse::<UsageParams>()?.query(store, &list.filter)?;
    match query.period {
        UsagePeriod::Exact(period) => {
            list.address.set("from", &period.from.rfc3339());
            list.address.set("to", &period.to.rfc3339());
        }
        UsagePeriod::Month(month) => list.address.set("month", &month.short()),
        UsagePeriod::Open | UsagePeriod::Billed(_) | UsagePeriod::Since(_) => {}
    }

    if let Some(device) = non_empty(list.address.value("device")) {
        let site = query.site.take().ok_or_else(|| ActionError::invalid("`device` needs `site`"))?;
        let device = metered_device(store, &site, &device).await?;
        let sources = machine_sources(store, device.site.key, &device.id).await?;
        query.devices = Some(sources.into_iter().map(|source| (source.site, source.device)).collect());
    }

    usage_report(store, &query, clock::now()).await
}

/// The value of `after` that continues a listing after this line.
fn cursor_of(line: &UsageLine) -> String {
    format!("{}.{}", line.id, line.position)
}

/// A count that may be negative.
fn signed_text(count: &Option<i64>) -> String {
    count.as_ref().map(quire_web::grouped_signed).unwrap_or_default()
}

/// The page of a device's machine.
fn machine_href(site: &str, device: &str) -> String {
    format!("{}/machine", device_href(site, device))
}

/// The select fields for how meters are billed. `first` holds the choices that come before yes and no.
fn meter_fields(first: &[(&str, &str)]) -> [ChangeField; 2] {
    let field = |name, label, no, yes| {
        ChangeField::select(name, label, [first, &[("false", no), ("true", yes)]].concat())
    };
    [
        field("large_twice", "A3 pages count", "As on the machine", "Twice"),
        field("unclassified_as_mono", "Unclassified pages", "Stay unclassified", "Count as monochrome"),
    ]
}
