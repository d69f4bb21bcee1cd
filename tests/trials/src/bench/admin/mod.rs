//! Web Admin benchmark: "Read now", connected sites, readings stored, and bytes on the link, on both databases.
//!
//! Each measurement has a new `quire-admin serve` process with an empty database.

pub mod dealer;
pub mod large_network;
mod read_now;
mod server;
mod site;
mod statements;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use quire_coordinator::upstream::window::MAX_BATCH_ENTRIES;
use quire_test_support::Postgres;

use super::measure::{cpu_of, memory_of};
use super::{BenchRow, goal_at_most, median, with_commas};
use quire_tests::process::{print_stderr, raise_file_limit};
use server::AdminProcess;
use site::{BatchForm, CountingRelay, HourlyFleet, SimulatedSite};

const BATCH_SIZE: usize = MAX_BATCH_ENTRIES as usize;
/// Sites that enrol at once.
const CONCURRENT_ENROLMENTS: usize = 16;
/// Devices of each of the many connected sites.
const SMALL_SITE_DEVICES: u32 = 20;
/// Sites that send readings at once.
const SENDING_SITES: u32 = 8;
/// The hours of readings that each of them sends in each form of batch.
const BACKLOG_HOURS: u32 = 4;
/// Devices of the site whose bytes are counted.
const COUNTED_DEVICES: u32 = 100;

/// The sizes of the measurements.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct AdminBenchSizes {
    /// Sites connected to the Web Admin.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=4_000))]
    pub sites: u32,
    /// Seconds for which these sites stay idle.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub idle_seconds: u64,
    /// Devices of each of the 8 sites that send readings at once.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    pub site_devices: u32,
    /// Clicks on "Read now".
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clicks: u32,
}

/// All rows, for SQLite and, where it is installed, PostgreSQL. Fails if the Web Admin does not store what it was
/// sent.
pub fn rows(sizes: AdminBenchSizes) -> Result<Vec<BenchRow>> {
    let mut rows = rows_on(None, sizes)?;
    match Postgres::start_durable().context("start PostgreSQL")? {
        Some(postgres) => rows.extend(rows_on(Some(&postgres), sizes)?),
        None => rows.push(BenchRow::absent("Web Admin", "PostgreSQL", "not installed")),
    }
    Ok(rows)
}

/// The rows for one database: the given PostgreSQL server, or else SQLite.
pub fn rows_on(postgres: Option<&Postgres>, sizes: AdminBenchSizes) -> Result<Vec<BenchRow>> {
    raise_file_limit(u64::from(sizes.sites) + 1_024);
    let who = if postgres.is_some() { "quire-admin, PostgreSQL" } else { "quire-admin, SQLite" };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start tokio")?;

    runtime.block_on(async {
        let mut rows = Vec::new();
        for measurement in [Measurement::ReadNow, Measurement::Sites, Measurement::Rate, Measurement::Bytes] {
            let began = Instant::now();
            let admin = AdminProcess::start(postgres).await?;
            let measured = match measurement {
                Measurement::ReadNow => measure_read_now(&admin, sizes.clicks).await,
                Measurement::Sites => measure_connected_sites(&admin, sizes).await,
                Measurement::Rate => measure_storage(&admin, sizes.site_devices).await,
                Measurement::Bytes => measure_link_bytes(&admin).await,
            };

            let step = format!("{who}: {measurement:?}");
            let measured = admin.finish().and(measured).context(step.clone())?;
            print_stderr(&format!("{step} took {:.0} s", began.elapsed().as_secs_f64()));
            rows.extend(measured.into_iter().map(|row| BenchRow { who: who.to_owned(), ..row }));
        }

        if let Some(postgres) = postgres {
            rows.push(BenchRow { who: who.to_owned(), ..statements::row(postgres).await? });
        }
        Ok(rows)
    })
}

#[derive(Clone, Copy, Debug)]
enum Measurement {
    ReadNow,
    Sites,
    Rate,
    Bytes,
}

async fn measure_read_now(admin: &AdminProcess, clicks: u32) -> Result<Vec<BenchRow>> {
    let seconds = read_now::measure(admin, clicks).await?;
    let longest = seconds.iter().copied().fold(0.0, f64::max);
    let typical = median(seconds);

    let value = format!("{typical:.3} s, at most {longest:.3} s");
    let conditions = format!("median of {clicks} clicks, one node in ServiceMode");
    let row = BenchRow::new("\"Read now\" until the meters are shown", "", value, &conditions);
    Ok(vec![row.against(goal_at_most(typical, 0.3, " s"))])
}

async fn measure_connected_sites(admin: &AdminProcess, sizes: AdminBenchSizes) -> Result<Vec<BenchRow>> {
    let memory_mb =
        |name| memory_of(admin.id(), name).map(|kib| kib as f64 * 1024.0 / 1e6).context("no memory");

    let empty_mb = memory_mb("VmRSS")?;

    let connect = async |number: u32| {
        let mut fleet = HourlyFleet::new(number, SMALL_SITE_DEVICES, 1);
        let mut site = SimulatedSite::start(admin, &fleet, admin.listen).await?;
        site.deliver(fleet.next_hour(BATCH_SIZE, BatchForm::Whole)?).await?;
        anyhow::Ok(site)
    };
    let connecting =
        futures::stream::iter(0..sizes.sites).map(connect).buffer_unordered(CONCURRENT_ENROLMENTS);
    let sites: Vec<SimulatedSite> = connecting.try_collect().await?;

    let cpu_before = cpu_of(admin.id())?;
    tokio::time::sleep(Duration::from_secs(sizes.idle_seconds)).await;
    let load = (cpu_of(admin.id())? - cpu_before) / sizes.idle_seconds as f64;

    let links = admin.metric("quire_admin_links").await?;
    ensure!(links == sites.len() as f64, "{links} of {} sites are connected", sites.len());
    let resident_mb = memory_mb("VmRSS")?;

    let conditions = format!("{} sites, each has sent {SMALL_SITE_DEVICES} readings", with_commas(links));
    let value = format!("{resident_mb:.0} MB, {:.0} KB a site", (resident_mb - empty_mb) * 1e3 / links);
    let verdict = if sizes.sites >= 2_000 { goal_at_most(resident_mb, 300.0, " MB") } else { String::new() };
    Ok(vec![
        BenchRow::new("memory with connected sites", "", value, &conditions).against(verdict),
        BenchRow::new("CPU while they are idle", "", format!("{:.1} % of a core", load * 100.0), &conditions),
    ])
}

async fn measure_storage(admin: &AdminProcess, devices: u32) -> Result<Vec<BenchRow>> {
    let mut sites = Vec::new();
    for number in 0..SENDING_SITES {
        let mut fleet = HourlyFleet::new(number, devices, 1 + 2 * BACKLOG_HOURS);
        fleet.uses_supplies = true;
        sites.push((SimulatedSite::start(admin, &fleet, admin.listen).await?, fleet));
    }

    let conditions = format!("{SENDING_SITES} sites of {} devices at once", with_commas(devices.into()));
    let mut rows = Vec::new();
    let mut sent = 0.0;
    // The size of the readings after each phase.
    let mut bytes_per_device = Vec::new();
    for (what, hours, form) in [
        ("readings stored, new devices", 1, BatchForm::Whole),
        ("readings stored", BACKLOG_HOURS, BatchForm::Delta),
        ("readings stored, sent whole", BACKLOG_HOURS, BatchForm::Whole),
    ] {
        let mut deliveries = Vec::new();
        for (site, fleet) in &mut sites {
            let batches =
                (0..hours).map(|_| fleet.next_hour(BATCH_SIZE, form)).collect::<Result<Vec<_>>>()?;
            deliveries.push(site.deliver(batches.concat()));
        }

        let began = Instant::now();
        futures::future::try_join_all(deliveries).await?;
        let readings = f64::from(SENDING_SITES * devices * hours);
        let rate = readings / began.elapsed().as_secs_f64();
        rows.push(BenchRow::new(what, "", format!("{} a second", with_commas(rate)), &conditions));
        sent += readings;
        bytes_per_device.push(admin.reading_bytes().await? as f64 / f64::from(SENDING_SITES * devices));
    }

    let bytes = (bytes_per_device[2] - bytes_per_device[0]) / f64::from(2 * BACKLOG_HOURS);
    let value = format!("{bytes:.0} bytes; a device's first {:.0}", bytes_per_device[0]);
    let row = BenchRow::new("disk for a reading", "", value, "only meters and levels changed; with indexes");
    rows.push(row.against(goal_at_most(bytes, 210.0, " bytes")));

    let stored = admin.metric("quire_admin_readings_stored_total").await?;
    ensure!(stored == sent, "{stored} of {sent} readings are stored");
    Ok(rows)
}

async fn measure_link_bytes(admin: &AdminProcess) -> Result<Vec<BenchRow>> {
    let relay = CountingRelay::start(admin.listen).await?;
    let mut fleet = HourlyFleet::new(0, COUNTED_DEVICES, 5);
    let mut site = SimulatedSite::start(admin, &fleet, relay.address).await?;
    site.deliver(fleet.next_hour(BATCH_SIZE, BatchForm::Whole)?).await?;

    let mut rows = Vec::new();
    let batch_sizes =
        [("bytes of a reading, hourly batch", BATCH_SIZE), ("bytes of a reading, sent alone", 1)];
    for (what, size) in batch_sizes {
        let mut measure = async |form| {
            let before = relay.sent();
            site.deliver(fleet.next_hour(size, form)?).await?;
            anyhow::Ok((relay.sent() - before) as f64 / f64::from(COUNTED_DEVICES))
        };
        let delta = measure(BatchForm::Delta).await?;
        let whole = measure(BatchForm::Whole).await?;

        let conditions =
            format!("{COUNTED_DEVICES} devices, only counters changed; TCP payload from the site");
        let row = BenchRow::new(what, "", format!("{delta:.0} bytes; {whole:.0} sent whole"), &conditions);
        rows.push(row.against(goal_at_most(delta, 40.0, " bytes")));
    }
    Ok(rows)
}
