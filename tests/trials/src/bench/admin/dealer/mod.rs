//! Dealer benchmark: the daily pages and a month's usage, from a real `quire-admin serve` with a large fleet that reports.
//!
//! Each response is checked for its rows, so that a fast but empty page does not count. Each figure is printed as it is
//! measured, and a page that fails gets a row that says so.

mod copy;
mod fill;
mod traffic;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;

use super::server::AdminProcess;
use crate::bench::measure::memory_of;
use crate::bench::{BenchRow, goal_at_most, median, with_commas};
use quire_tests::history::{days_before, now};
use quire_tests::process::{print_stderr, raise_file_limit};

/// How often each page is requested after the first time.
const REPEATS: usize = 9;
/// A slow page is not requested again after this time.
const MAX_PAGE_TIME: Duration = Duration::from_secs(5);
/// The month that contains the day this many days ago is final.
const FINAL_AFTER_DAYS: u32 = 36;

/// A database of the Web Admin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BenchDatabase {
    /// A file in the data directory.
    Sqlite,
    /// A private server.
    Postgres,
}

/// The size of the dealer's fleet.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct DealerBenchSizes {
    /// Sites of the dealer.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(2..=5_000))]
    pub dealer_sites: u32,
    /// Devices at each of them.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=2_000))]
    pub dealer_site_devices: u32,
    /// Days with one reading of each device. A final month needs 40, and a comparison of two 70.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(10..=400))]
    pub dealer_days: u32,
    /// Only this database [default: both]
    #[arg(long, value_enum)]
    pub dealer_database: Option<BenchDatabase>,
    /// Copy only each device's first and last reading, and download no month.
    #[arg(long)]
    pub dealer_short: bool,
}

impl DealerBenchSizes {
    fn devices(self) -> usize {
        (self.dealer_sites * self.dealer_site_devices) as usize
    }

    /// The goal for a page: 100 ms up to 100,000 devices, and a second for a million.
    fn goal_ms(self) -> f64 {
        (self.devices() as f64 / 1_000.0).max(100.0)
    }
}

fn printed(row: BenchRow) -> BenchRow {
    print_stderr(&format!("{}: {}", row.what, row.value));
    row
}

fn failed_row(what: &str, error: &anyhow::Error) -> BenchRow {
    let cause = format!("{error:#}");
    printed(BenchRow::absent(what, "", &format!("FAILED: {cause:.300}")))
}

/// All rows, for SQLite and, where it is installed, PostgreSQL.
pub fn rows(sizes: DealerBenchSizes) -> Result<Vec<BenchRow>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start tokio")?;

    let mut rows = Vec::new();
    if sizes.dealer_database != Some(BenchDatabase::Postgres) {
        rows.extend(runtime.block_on(rows_on(None, sizes))?);
    }
    if sizes.dealer_database != Some(BenchDatabase::Sqlite) {
        match Postgres::start_durable().context("start PostgreSQL")? {
            Some(postgres) => rows.extend(runtime.block_on(rows_on(Some(&postgres), sizes))?),
            None => rows.push(BenchRow::absent("a dealer's pages", "PostgreSQL", "not installed")),
        }
    }
    Ok(rows)
}

async fn rows_on(postgres: Option<&Postgres>, sizes: DealerBenchSizes) -> Result<Vec<BenchRow>> {
    let who = if postgres.is_some() { "quire-admin, PostgreSQL" } else { "quire-admin, SQLite" };
    raise_file_limit(u64::from(sizes.dealer_sites) + 1_024);

    let began = Instant::now();
    let (admin, filled) =
        AdminProcess::start_on(postgres, async |data, url| fill::fill(data, url, sizes).await).await?;
    print_stderr(&format!("{who}: filling the database took {:.0} s", began.elapsed().as_secs_f64()));

    let pages = Box::pin(page_rows(&admin, &filled.serial, sizes));
    let mut rows = traffic::measure_under_load(&admin, sizes.dealer_sites, &filled.printers, pages)
        .await
        .context(who)?;
    if let Err(error) = admin.finish() {
        rows.push(failed_row("the server's log", &error));
    }

    let conditions = format!(
        "{} devices at {} sites, {} readings each in {} days, now reporting hourly",
        with_commas(sizes.devices() as f64),
        sizes.dealer_sites,
        if sizes.dealer_short { 2 } else { sizes.dealer_days },
        sizes.dealer_days
    );

    let mut rows: Vec<BenchRow> = rows
        .into_iter()
        .map(|row| BenchRow { who: who.to_owned(), conditions: conditions.clone(), ..row })
        .collect();

    rows.push(BenchRow::new(
        "first monthly totals",
        who,
        format!("{:.0} s", filled.totals_seconds),
        "all customers",
    ));
    let per_device = filled.forecast_seconds * 1e3 / f64::from(sizes.dealer_site_devices);
    rows.push(BenchRow::new(
        "first forecasts",
        who,
        format!("{per_device:.1} ms a device"),
        "the first site",
    ));
    Ok(rows)
}

async fn page_rows(admin: &AdminProcess, serial: &str, sizes: DealerBenchSizes) -> Vec<BenchRow> {
    let devices = sizes.devices();
    let any = 1..=usize::MAX;
    let full_page = devices.min(20)..=usize::MAX;

    // The slowest come last, because a query that has timed out may still be running.
    let mut rows = summary_pages(admin, sizes.goal_ms()).await;
    for (what, path, shown, text) in [
        ("supplies list", "/supplies", any.clone(), "site-"),
        ("supplies that are due", "/supplies?show=due", any.clone(), "site-"),
        ("device list", "/devices", full_page, "site-"),
        ("metrics", "/metrics", 0..=0, "quire_admin_alerts_open"),
        ("search for one serial number", &format!("/devices?q={serial}"), 1..=1, "site-"),
        ("replaced cartridges", "/supplies/cartridges", any.clone(), "site-"),
        ("search for make and model", "/devices?q=m605+hp", any.clone(), "LaserJet M605"),
        ("search for a part number", "/devices?q=Q5942X", any.clone(), "LaserJet 4250"),
        ("search for a condition", "/devices?q=low+toner", any.clone(), "site-"),
        ("search in supplies", "/supplies?q=CF281X", any, "LaserJet M605"),
    ] {
        rows.push(page_row(what, time_page(admin, path, shown, text).await, sizes.goal_ms()));
    }
    rows.extend(billing_pages(admin, sizes).await);
    if sizes.dealer_short {
        return rows;
    }

    let months = [("a final month's usage", FINAL_AFTER_DAYS), ("this month's usage", 0)];
    for (what, days_ago) in months.into_iter().filter(|(_, days_ago)| *days_ago < sizes.dealer_days) {
        let day = days_before(now(), days_ago);
        let month = &day.rfc3339()[..7];
        let found_later = if days_ago == 0 { 0 } else { devices / fill::NEW_EVERY };
        match measure_usage_download(admin, what, month, devices - found_later..=devices).await {
            Ok(measured) => rows.extend(measured.map(printed)),
            Err(error) => rows.push(failed_row(what, &error)),
        }
    }
    rows
}

/// Times the pages of one customer and those of billing, the slowest last. They have twice the time of the daily pages.
async fn billing_pages(admin: &AdminProcess, sizes: DealerBenchSizes) -> Vec<BenchRow> {
    let day = |days_ago: u32| days_before(now(), days_ago).rfc3339()[..10].to_owned();
    let customer = "/customers/Customer%201";
    let days = format!("{customer}/changes?first_day={}&last_day={}", day(8), day(4));
    let month_end = |days_ago: u32| format!("/usage/month-end?month={}", &day(days_ago)[..7]);
    let final_days_ago = FINAL_AFTER_DAYS.min(sizes.dealer_days);
    let to_send = format!("/usage/send-statements?month={}", &day(final_days_ago)[..7]);

    let mut rows = Vec::new();
    for (what, path, shown, text) in [
        ("customers", "/customers".to_owned(), 0..=0, "Customer 1"),
        ("a customer's months", customer.to_owned(), 0..=0, "EUR"),
        ("a customer's changes", format!("{customer}/changes"), 1..=usize::MAX, "EUR"),
        ("a customer's changes in any days", days, 1..=usize::MAX, "not whole billing periods"),
        ("an earlier month's end", month_end(final_days_ago), 0..=0, "EUR"),
        ("this month's end", month_end(0), 0..=0, "EUR"),
        ("the statements to send", to_send, 0..=0, "EUR"),
        ("a customer's checks", "/usage/checks?customer=Customer%201".to_owned(), 0..=usize::MAX, "Checks"),
        ("the checks by customer", "/usage/checks".to_owned(), 0..=usize::MAX, "Checks"),
    ] {
        rows.push(page_row(what, time_page(admin, &path, shown, text).await, 2.0 * sizes.goal_ms()));
    }
    rows
}

/// Times the pages that summarise the whole fleet.
pub(super) async fn summary_pages(admin: &AdminProcess, goal_ms: f64) -> Vec<BenchRow> {
    let usage = format!("/usage?month={}", &now().rfc3339()[..7]);
    let mut rows = Vec::new();
    for (what, path) in [("home", "/"), ("alerts", "/alerts"), ("this month's usage page", &usage)] {
        rows.push(page_row(what, time_page(admin, path, 1..=usize::MAX, "site-").await, goal_ms));
    }
    rows
}

/// The number of distinct devices that a page links to.
fn linked_devices(page: &str) -> usize {
    let links = page.split("href=\"/sites/").skip(1).filter_map(|rest| rest.split(['"', '#', '?']).next());
    let devices = links.filter_map(|path| path.split_once("/devices/"));
    devices.map(|(site, rest)| (site, rest.split('/').next())).collect::<BTreeSet<_>>().len()
}

/// The milliseconds of each request for a page, which must link to `shown` devices and contain `text`.
async fn time_page(
    admin: &AdminProcess,
    path: &str,
    shown: RangeInclusive<usize>,
    text: &str,
) -> Result<Vec<f64>> {
    let deadline = Instant::now() + MAX_PAGE_TIME;
    let mut times = Vec::new();
    for _ in 0..=REPEATS {
        let began = Instant::now();
        let page = admin.get(path).await?.text().await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);

        let linked = linked_devices(&page);
        ensure!(shown.contains(&linked), "the page shows {linked} devices");
        ensure!(page.contains(text), "the page lacks `{text}`");
        if Instant::now() > deadline {
            break;
        }
    }
    Ok(times)
}

fn page_row(what: &str, times: Result<Vec<f64>>, goal_ms: f64) -> BenchRow {
    let mut times = match times {
        Ok(times) => times,
        Err(error) => return failed_row(what, &error),
    };

    let first = if times.len() > 1 { times.remove(0) } else { times[0] };
    let count = times.len();
    let typical = median(times);
    let value = format!("{typical:.0} ms, median of {count}; the first {first:.0} ms");
    printed(BenchRow::new(what, "", value, "").against(goal_at_most(typical, goal_ms, " ms")))
}

/// Measures the time and the server's peak memory for the download of a month, which must have a line for each device.
async fn measure_usage_download(
    admin: &AdminProcess,
    what: &str,
    month: &str,
    devices: RangeInclusive<usize>,
) -> Result<[BenchRow; 2]> {
    std::fs::write(format!("/proc/{}/clear_refs", admin.id()), "5").context("reset the peak memory")?;

    let began = Instant::now();
    let mut download = admin.get(&format!("/usage.csv?month={month}")).await?;
    let mut lines = 0_usize;
    while let Some(chunk) = download.chunk().await? {
        lines += chunk.iter().filter(|byte| **byte == b'\n').count();
    }
    let seconds = began.elapsed().as_secs_f64();
    ensure!(devices.contains(&lines.saturating_sub(1)), "the file has {lines} lines for {devices:?} devices");

    let peak = memory_of(admin.id(), "VmHWM").context("no memory")? as f64 * 1024.0 / 1e6;
    Ok([
        BenchRow::new(what, "", format!("{seconds:.2} s"), "").against(goal_at_most(seconds, 5.0, " s")),
        BenchRow::new(&format!("{what}, peak memory"), "", format!("{peak:.0} MB"), "")
            .against(goal_at_most(peak, 200.0, " MB")),
    ])
}
