//! The usage page for billing clerks: a month's usage by site and device, and its CSV download.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use axum::response::{Html, IntoResponse as _, Response};
use bytes::{Bytes, BytesMut};
use futures::Stream;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_web::JsonRow;
use serde::Deserialize;
use tokio::io::AsyncReadExt as _;

use super::{DeviceOnPage, PageResult, device_href, percent_encode, site_href};
use crate::billing::period::Month;
use crate::billing::usage::{SiteUsage, UsageLine, UsageTotals};
use crate::cli::columns::USAGE;
use crate::cli::print::{ListingFormat, ListingWriter};
use crate::clock;
use crate::console::table::UTF8_BOM;
use crate::console::{AdminCaller, PageError, PageFrame, is_browser};
use crate::store::AdminStoreError;

/// Devices of a site that the page shows, highest usage first. The CSV file has all.
const MAX_DEVICES_SHOWN: usize = 100;

#[derive(Debug, Default, Deserialize)]
pub(super) struct UsagePageQuery {
    /// As `2026-12`; without it the last whole month.
    #[serde(default)]
    month: String,
    site: Option<String>,
}

impl UsagePageQuery {
    async fn month(&self, caller: &AdminCaller) -> Result<Month, PageError> {
        if let Some(site) = &self.site
            && !caller.store.knows_site(site).await?
        {
            return Err(PageError::NotFound);
        }
        if self.month.is_empty() {
            return Ok(Month::last_complete(&caller.store.zone, clock::now()));
        }
        self.month.parse().map_err(|_| PageError::BadRequest("a month is written 2026-12"))
    }

    /// The address of another month or site.
    fn href(page: &str, month: Month, site: Option<&str>) -> String {
        let site = site.map(|site| format!("&site={}", percent_encode(site))).unwrap_or_default();
        format!("{page}?month={}{site}", month.short())
    }
}

#[derive(Template)]
#[template(path = "usage.html")]
struct UsagePage {
    frame: PageFrame,
    month: Month,
    /// The month begins and ends at its midnight.
    zone: TimeZone,
    begun: bool,
    /// Behind that, whether it is time to bill it.
    standing: String,
    site: Option<String>,
    all: JsonRow,
    sites: Vec<SiteOnPage>,
    /// Of the site, where one is chosen.
    devices: Vec<DeviceOnPage>,
    earlier: String,
    later: Option<String>,
    file: String,
}

impl UsagePage {
    /// A time as a bill has it: `30 Nov 2026, 23:58`.
    fn local_time(&self, at: &str) -> String {
        let zoned = at.parse::<jiff::Timestamp>().map(|at| at.to_zoned(self.zone.clone()));
        zoned.map(|at| at.strftime("%-d %b %Y, %H:%M").to_string()).unwrap_or_default()
    }
}

struct SiteOnPage {
    row: JsonRow,
    href: String,
}

pub(super) async fn show(caller: AdminCaller, Query(asked): Query<UsagePageQuery>) -> PageResult {
    let (month, now) = (asked.month(&caller).await?, clock::now());
    let site = asked.site.as_deref();
    let (mut sums, mut lines) = (UsageTotals::default(), Vec::new());
    let each = |line: UsageLine| {
        sums.add(&line);
        if site.is_some() {
            lines.push(line);
        }
        if lines.len() >= 10 * MAX_DEVICES_SHOWN {
            keep_top_devices(&mut lines);
        }
        Ok::<(), AdminStoreError>(())
    };
    let period = month.period(&caller.store.zone);
    let begun = period.has_begun(now);
    let standing =
        billing_status(month, caller.store.is_final(site, period).await?, (now, &caller.store.zone));
    // Else every device would pass for one that could not be read.
    if begun {
        caller.store.each_usage(site, period, each).await?;
    }
    keep_top_devices(&mut lines);
    let on_page = |sum: &SiteUsage| SiteOnPage {
        row: JsonRow::of(sum),
        href: UsagePageQuery::href("/usage", month, Some(&sum.site)),
    };
    let device =
        |line: &UsageLine| DeviceOnPage { row: JsonRow::of(line), href: device_href(&line.site, &line.id) };
    let next = month.add_months(1);
    let page = UsagePage {
        frame: caller.frame(),
        all: JsonRow::of(&sums.all),
        sites: sums.sites.values().map(on_page).collect(),
        devices: lines.iter().map(device).collect(),
        earlier: UsagePageQuery::href("/usage", month.add_months(-1), site),
        later: next
            .period(&caller.store.zone)
            .has_begun(now)
            .then(|| UsagePageQuery::href("/usage", next, site)),
        file: UsagePageQuery::href("/usage.csv", month, site),
        month,
        zone: caller.store.zone.clone(),
        begun,
        standing,
        site: asked.site,
    };
    Ok(Html(page.render()?))
}

/// Says whether a month is final, or when it will be. Empty for a past month that never became final: there
/// was no site to bill.
fn billing_status(month: Month, is_final: bool, (now, zone): (Millis, &TimeZone)) -> String {
    let period = month.period(zone);
    if is_final {
        ", final".to_owned()
    } else if !period.has_begun(now) || month.final_at(zone) <= now {
        String::new()
    } else if now < period.to {
        ", still running".to_owned()
    } else {
        format!(", final on {}", month.final_on())
    }
}

/// Keeps the devices with the highest usage, as many as the page shows.
fn keep_top_devices(lines: &mut Vec<UsageLine>) {
    lines.sort_by_key(|line| Reverse(line.used.total));
    lines.truncate(MAX_DEVICES_SHOWN);
}

/// Bytes read from the file at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// Serves what `quire-admin usage --format csv` prints. For browsers it starts with a byte order
/// mark. A million devices make 0.4 GB, so the output goes to an unnamed temporary
/// file first, and a slow client holds no database connection.
pub(super) async fn download_csv(
    caller: AdminCaller,
    visitor: HeaderMap,
    Query(asked): Query<UsagePageQuery>,
) -> Result<Response, PageError> {
    let month = asked.month(&caller).await?;
    let period = month.period(&caller.store.zone);
    if !period.has_begun(clock::now()) {
        return Err(PageError::BadRequest("this month has not begun yet"));
    }
    let is_for_people = is_browser(&visitor);
    let mut file = tempfile::tempfile_in(&caller.store.dir).context("make a file in the data directory")?;
    if is_for_people {
        file.write_all(UTF8_BOM).context("begin the file")?;
    }
    let mut printer = ListingWriter::new(ListingFormat::Csv, USAGE.csv, &mut file)?;
    let each = |line: UsageLine| printer.line(&line).map_err(PageError::from);
    caller.store.each_usage(asked.site.as_deref(), period, each).await?;
    printer.finish()?;
    let bytes = file.stream_position().context("measure the file")?;
    file.rewind().context("go back to the file's beginning")?;
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"usage-{}.csv\"", month.short())),
        (header::CONTENT_LENGTH, bytes.to_string()),
    ];
    Ok((headers, Body::from_stream(stream_file(file))).into_response())
}

/// Streams the rest of a file, reading only as fast as the client takes it.
pub(crate) fn stream_file(file: File) -> impl Stream<Item = io::Result<Bytes>> {
    futures::stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async move {
        let mut piece = BytesMut::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut piece).await?;
        Ok::<_, io::Error>((length > 0).then(|| (piece.freeze(), file)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_is_shown_with_its_sums_and_its_silent_devices() {
        let month: Month = "2026-12".parse().unwrap();
        let used = serde_json::json!({"total": 12_345, "mono": 12_000, "large_color": 4_321});
        let by_unit = serde_json::json!({"impressions": 12_345, "sheets": 7_654, "other": {"feet": 900}});
        let sum =
            serde_json::json!({"site": "<b>", "devices": 2, "silent": 1, "used": used, "by_unit": by_unit});
        let device = serde_json::json!({"model": "C650", "serial": "S1", "used": used, "resets": 1, "silent": true,
            "by_unit": by_unit,
            "start": {"at": "2026-11-30T22:00:00.000Z", "counters": {"total": 500}},
            "end": {"at": "2026-11-30T22:00:00.000Z", "counters": {"total": 12_845}}});
        let page = UsagePage {
            frame: PageFrame::default(),
            month,
            zone: TimeZone::get("Europe/Berlin").unwrap(),
            begun: true,
            standing: billing_status(month, false, ("2027-01-02T00:00:00Z".parse().unwrap(), &TimeZone::UTC)),
            site: Some("<b>".to_owned()),
            all: JsonRow(sum.clone()),
            sites: vec![SiteOnPage {
                row: JsonRow(sum),
                href: UsagePageQuery::href("/usage", month, Some("<b>")),
            }],
            devices: vec![DeviceOnPage { row: JsonRow(device), href: "/sites/x/devices/d1".to_owned() }],
            earlier: UsagePageQuery::href("/usage", month.add_months(-1), None),
            later: None,
            file: UsagePageQuery::href("/usage.csv", month, Some("<b>")),
        };
        let html = page.render().unwrap();
        for text in [
            "December 2026",
            "1 to 31 December 2026, Europe/Berlin, final on 5 January 2027<",
            "12\u{202f}345",
            "12\u{202f}845",
            "/usage?month=2026-11",
            "/usage.csv?month=2026-12&#38;site=%3Cb%3E",
            "not read",
            "counter was reset",
            "since 30 Nov 2026, 23:00<",
            "<dt>Sheets</dt><dd>7\u{202f}654<",
            "<dt>Feet</dt><dd>900<",
            "<div>900&nbsp;feet<",
            "<small>4\u{202f}321&nbsp;large<",
        ] {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        assert!(!html.contains("id=\"live\""), "it would be made again with each reading");
    }
}
