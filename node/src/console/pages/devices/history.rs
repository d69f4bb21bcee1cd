//! A device's pages by month, and its activity: past alerts, replaced supplies and changes of its meters.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Path, State};
use quire_coordinator::metering::monthly;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::Millis;
use quire_proto::store::DeviceRow;
use quire_web::columns::Column;
use quire_web::list::{ListTable, TableColumn, csv_response};
use quire_web::routing::get;
use quire_web::{JsonRow, PagesBar, PagesChart};
use serde::Serialize;

use super::{as_json, find, not_found};
use crate::console::ConsoleState;
use crate::console::device_index::{counted_months, month_pages};
use crate::console::objects::events_of;
use crate::console::pages::{ListQuery, PageHeader, PageResult, render_page, sentence};

/// As many as a device's row keeps.
const MONTHS: usize = 13;
/// The events on the device's own page.
const LATEST_EVENTS: usize = 8;

const COLUMNS: &[TableColumn] = &[("at", "When", ""), ("title", "What", "")];
const CSV_COLUMNS: [Column; 3] = [("AT", "at"), ("WHAT", "title"), ("DETAIL", "detail")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/devices/{id}/activity", get(list))
}

/// One event in words.
#[derive(Serialize)]
pub(super) struct ActivityLine {
    pub(super) at: String,
    pub(super) title: String,
    /// May be empty.
    pub(super) detail: String,
}

impl ActivityLine {
    fn new(event: &JsonRow) -> Self {
        let what = quire_web::plain_alert_text(event.text("what"));
        let (title, detail) = match event.text("kind").as_str() {
            "alert-raised" => (format!("Alert opened: {}", event.text("field")), what),
            "alert-cleared" => (format!("Alert cleared: {}", event.text("field")), what),
            _ => (sentence(&what), String::new()),
        };
        ActivityLine { at: event.text("at"), title, detail }
    }

    pub(super) fn time(&self) -> String {
        quire_web::exact(&self.at)
    }
}

/// Newest first.
fn activity(tables: &impl TableRead, id: &str) -> Result<Vec<ActivityLine>, TableError> {
    let events = events_of(tables, id)?;
    Ok(events.iter().rev().map(|event| ActivityLine::new(&JsonRow::of(event))).collect())
}

/// The cards *History* and *Activity*.
#[derive(Default)]
pub(super) struct HistoryCards {
    pub(super) pages: Option<PagesChart>,
    /// The months that were counted, newest first: each one's name, and its total, monochrome and colour pages.
    pub(super) months: Vec<(String, [String; 3])>,
    pub(super) latest: Vec<ActivityLine>,
}

impl HistoryCards {
    pub(super) fn read(tables: &impl TableRead, row: &DeviceRow, now: Millis) -> Result<Self, TableError> {
        let mut latest = activity(tables, &row.id)?;
        latest.truncate(LATEST_EVENTS);

        let counted = counted_months(row);
        let earlier = |month: &u32| Some(monthly::month_before(*month));
        let mut bars = Vec::new();
        let mut months = Vec::new();
        for month in std::iter::successors(Some(monthly::month_of(now.0)), earlier).take(MONTHS) {
            let name = quire_web::date::month(monthly::first_day(month));
            let pages = month_pages(&row.months, counted.as_ref(), month);
            if let Some(pages) = pages {
                let shown = |(field, count): (&str, u64)| {
                    let has_meter = row.meters.iter().any(|meter| meter.field == field);
                    if has_meter { quire_web::grouped(&count) } else { String::new() }
                };
                let counts = [("total", pages.total), ("mono", pages.mono), ("color", pages.color)];
                months.push((name.clone(), counts.map(shown)));
            }

            let parts = pages.map_or([0; 3], |pages| {
                [pages.mono, pages.color, pages.total.saturating_sub(pages.mono.saturating_add(pages.color))]
            });
            bars.push(PagesBar {
                label: name.clone(),
                title: name,
                total: pages.map(|pages| pages.total),
                parts,
            });
        }

        bars.reverse();
        Ok(HistoryCards { pages: PagesChart::of("Pages by month".to_owned(), &bars), months, latest })
    }
}

#[derive(Template)]
#[template(path = "device_activity.html")]
struct ActivityPage {
    head: PageHeader,
    device: JsonRow,
    table: ListTable<ActivityLine>,
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Path(id): Path<String>,
    ListQuery(address): ListQuery,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let table = ListTable::new(activity(&state.cluster.view(), &row.id)?, address, COLUMNS);
    if table.address.is_csv() {
        let rows = table.into_rows().into_iter().map(|line| Ok(JsonRow::of(&line).0));
        return Ok(csv_response("activity", &CSV_COLUMNS, rows));
    }
    Ok(render_page(&ActivityPage { head, device: as_json(&state, &row.id)?, table }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn past_alert_is_worded_like_an_open_one() {
        let event =
            json!({"kind": "alert-raised", "field": "low toner", "what": "Black: toner, low, 4 % left"});
        assert_eq!(ActivityLine::new(&JsonRow(event)).detail, "Black: toner is low, 4 % left");
    }
}
