//! Dealer benchmark: the daily pages and a month's usage, from a real `quire-admin serve` with a large fleet that reports.
//!
//! Each response is checked for its rows, so that a fast but empty page does not count.

mod fill;
mod traffic;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;

use super::server::AdminProcess;
use crate::bench::measure::memory_of;
use crate::bench::{BenchRow, goal_at_most, median, with_commas};
use quire_tests::history::{days_before, now};
use quire_tests::process::{print_stderr, raise_file_limit};

/// How often each page is requested after the first time.
const REPEATS: usize = 9;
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
    /// Days with one reading of each device. A final month needs 40.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(10..=90))]
    pub dealer_days: u32,
    /// Only this database [default: both]
    #[arg(long, value_enum)]
    pub dealer_database: Option<BenchDatabase>,
}

/// All rows, for SQLite and, where it is installed, PostgreSQL. Fails if a response lacks its rows.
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
    let rows = traffic::measure_under_load(&admin, sizes.dealer_sites, &filled.printers, pages)
        .await
        .context(who)?;
    admin.finish()?;

    let devices = (sizes.dealer_sites * sizes.dealer_site_devices) as usize;
    let conditions = format!(
        "{} devices at {} sites, {} daily readings each, now reporting hourly",
        with_commas(devices as f64),
        sizes.dealer_sites,
        sizes.dealer_days
    );

    let mut rows: Vec<BenchRow> = rows
        .into_iter()
        .map(|row| BenchRow { who: who.to_owned(), conditions: conditions.clone(), ..row })
        .collect();

    let per_device = filled.forecast_seconds * 1e3 / f64::from(sizes.dealer_site_devices);
    rows.push(BenchRow::new(
        "first forecasts",
        who,
        format!("{per_device:.1} ms a device"),
        "the first site",
    ));
    Ok(rows)
}

async fn page_rows(admin: &AdminProcess, serial: &str, sizes: DealerBenchSizes) -> Result<Vec<BenchRow>> {
    let devices = (sizes.dealer_sites * sizes.dealer_site_devices) as usize;
    let any = 1..=usize::MAX;
    let full_page = devices.min(20)..=usize::MAX;

    let mut rows = summary_pages(admin).await?;
    for (what, path, shown, text) in [
        ("device list", "/devices", full_page, "site-"),
        ("search for make and model", "/devices?q=m605+hp", any.clone(), "LaserJet M605"),
        ("search for a part number", "/devices?q=Q5942X", any.clone(), "LaserJet 4250"),
        ("search for a condition", "/devices?q=low+toner", any.clone(), "site-"),
        ("search for one serial number", &format!("/devices?q={serial}"), 1..=1, "site-"),
        ("supplies list", "/supplies", any.clone(), "site-"),
        ("supplies that are due", "/supplies?show=due", any.clone(), "site-"),
        ("search in supplies", "/supplies?q=CF281X", any.clone(), "LaserJet M605"),
        ("replaced cartridges", "/supplies/cartridges", any, "site-"),
    ] {
        rows.push(time_page(admin, what, path, shown, text).await.with_context(|| path.to_owned())?);
    }

    let months = [("a final month's usage", FINAL_AFTER_DAYS), ("this month's usage", 0)];
    for (what, days_ago) in months.into_iter().filter(|(_, days_ago)| *days_ago < sizes.dealer_days) {
        let day = days_before(now(), days_ago);
        let month = &day.rfc3339()[..7];
        rows.extend(measure_usage_download(admin, what, month, devices).await.context(what)?);
    }
    Ok(rows)
}

/// Times the pages that summarise the whole fleet.
pub(super) async fn summary_pages(admin: &AdminProcess) -> Result<Vec<BenchRow>> {
    let usage = format!("/usage?month={}", &now().rfc3339()[..7]);
    let mut rows = Vec::new();
    for (what, path) in [("home", "/"), ("alerts", "/alerts"), ("this month's usage page", &usage)] {
        rows.push(time_page(admin, what, path, 1..=usize::MAX, "site-").await.context(what)?);
    }
    Ok(rows)
}

/// The number of distinct devices that a page links to.
fn linked_devices(page: &str) -> usize {
    let links = page.split("href=\"/sites/").skip(1).filter_map(|rest| rest.split(['"', '#', '?']).next());
    let devices = links.filter_map(|path| path.split_once("/devices/"));
    devices.map(|(site, rest)| (site, rest.split('/').next())).collect::<BTreeSet<_>>().len()
}

/// Times a page, which must link to `shown` devices and contain `text`.
async fn time_page(
    admin: &AdminProcess,
    what: &str,
    path: &str,
    shown: RangeInclusive<usize>,
    text: &str,
) -> Result<BenchRow> {
    let mut times = Vec::new();
    for _ in 0..=REPEATS {
        let began = Instant::now();
        let page = admin.get(path).await?.text().await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);

        let linked = linked_devices(&page);
        ensure!(shown.contains(&linked), "the page shows {linked} devices");
        ensure!(page.contains(text), "the page lacks `{text}`");
    }

    let first = times.remove(0);
    let typical = median(times);
    let value = format!("{typical:.0} ms; the first {first:.0} ms");
    Ok(BenchRow::new(what, "", value, "").against(goal_at_most(typical, 100.0, " ms")))
}

/// Measures the time and the server's peak memory for the download of a month, which must have a line for each device.
async fn measure_usage_download(
    admin: &AdminProcess,
    what: &str,
    month: &str,
    devices: usize,
) -> Result<[BenchRow; 2]> {
    std::fs::write(format!("/proc/{}/clear_refs", admin.id()), "5").context("reset the peak memory")?;

    let began = Instant::now();
    let mut download = admin.get(&format!("/usage.csv?month={month}")).await?;
    let mut lines = 0;
    while let Some(chunk) = download.chunk().await? {
        lines += chunk.iter().filter(|byte| **byte == b'\n').count();
    }
    let seconds = began.elapsed().as_secs_f64();
    ensure!(lines == devices + 1, "the file has {lines} lines for {devices} devices");

    let peak = memory_of(admin.id(), "VmHWM").context("no memory")? as f64 * 1024.0 / 1e6;
    Ok([
        BenchRow::new(what, "", format!("{seconds:.2} s"), "").against(goal_at_most(seconds, 5.0, " s")),
        BenchRow::new(&format!("{what}, peak memory"), "", format!("{peak:.0} MB"), "")
            .against(goal_at_most(peak, 200.0, " MB")),
    ])
}
