//! The load of a working day: every site checks in and reads its devices hourly, one at a time, and staff have pages open.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::copy::{ORIGINAL, cluster_id, rename_for_site, site_name};
use super::{failed_row, printed};
use crate::bench::admin::CONCURRENT_ENROLMENTS;
use crate::bench::admin::server::AdminProcess;
use crate::bench::admin::site::{HourlyFleet, SimulatedSite, SiteCertifier};
use crate::bench::measure::{cpu_of, memory_of};
use crate::bench::{BenchRow, median};
use quire_tests::history::HistoryPrinter;

const OPEN_PAGES: [&str; 3] = ["/", "/alerts", "/devices"];
/// A site of 200 devices sends a reading within these two times, so afterwards the sums of all sites are outdated.
const WARM_UP: Duration = Duration::from_secs(5);
const LOAD_WINDOW: Duration = Duration::from_secs(20);

/// The seconds from sending each reading until it was confirmed.
type Delays = Arc<Mutex<Vec<f64>>>;

/// A copy of the first site, with its stream.
struct ConnectedSite {
    number: u32,
    stream: SimulatedSite,
    fleet: HourlyFleet,
}

/// Runs `measure` under this load, and adds rows about the load itself. The first site, of which the others are
/// copies, sends nothing.
pub(super) async fn measure_under_load(
    admin: &AdminProcess,
    sites: u32,
    printers: &[HistoryPrinter],
    measure: impl Future<Output = Vec<BenchRow>>,
) -> Result<Vec<BenchRow>> {
    let began = Instant::now();
    let connected = connect_sites(admin, sites, printers.len()).await?;
    let seconds = format!("{:.0} s", began.elapsed().as_secs_f64());
    let mut rows = vec![printed(BenchRow::new("all sites connect", "", seconds, ""))];

    let printers = Arc::<[HistoryPrinter]>::from(printers);
    let delays = Delays::default();
    let mut reporting = JoinSet::new();
    for site in connected {
        reporting.spawn(send_readings(site, Arc::clone(&printers), Arc::clone(&delays)));
    }

    let mut open_pages: FuturesUnordered<_> =
        OPEN_PAGES.into_iter().map(|path| keep_open(admin, path)).collect();
    let mut measuring = Box::pin(async {
        tokio::time::sleep(WARM_UP).await;
        let load = load_rows(admin, &delays).await;
        let mut measured = load.unwrap_or_else(|error| vec![failed_row("the load", &error)]);
        measured.extend(measure.await);
        measured
    });
    let measured = loop {
        tokio::select! {
            measured = &mut measuring => break measured,
            Some(Err(error)) = open_pages.next() => rows.push(failed_row("an open page", &error)),
        }
    };
    rows.extend(measured);

    let stopped: Vec<_> = std::iter::from_fn(|| reporting.try_join_next()).collect();
    if let Some(first) = stopped.first() {
        rows.push(failed_row(
            "sites report",
            &anyhow::anyhow!("{} stopped; the first: {first:?}", stopped.len()),
        ));
    }
    Ok(rows)
}

async fn connect_sites(admin: &AdminProcess, sites: u32, devices: usize) -> Result<Vec<ConnectedSite>> {
    let certifier = SiteCertifier::new(admin)?;
    let connect = async |number: u32| {
        let fleet = HourlyFleet::continuing(number, cluster_id(number)?, devices);
        let stream =
            SimulatedSite::resume(&fleet, admin.listen, certifier.tls_for(&site_name(number))?).await?;
        anyhow::Ok(ConnectedSite { number, stream, fleet })
    };

    let connecting =
        futures::stream::iter(ORIGINAL + 1..=sites).map(connect).buffer_unordered(CONCURRENT_ENROLMENTS);
    connecting.try_collect().await
}

async fn send_readings(
    site: ConnectedSite,
    printers: Arc<[HistoryPrinter]>,
    delays: Delays,
) -> Result<Infallible> {
    let ConnectedSite { number, mut stream, mut fleet } = site;
    let first = tokio::time::Instant::now() + fleet.slot().mul_f64(rand::random());
    let mut slots = tokio::time::interval_at(first, fleet.slot());

    loop {
        slots.tick().await;
        // Each site begins with another printer.
        let batch = fleet.next_alone(|n| {
            let mut printer = printers[(n + number as usize) % printers.len()].clone();
            rename_for_site(&mut printer.latest.facts, number);
            printer
        })?;

        let began = Instant::now();
        stream.deliver(vec![batch]).await?;
        delays.lock().push(began.elapsed().as_secs_f64());
    }
}

/// Reloads a page at each live event, as a browser does.
async fn keep_open(admin: &AdminProcess, path: &str) -> Result<Infallible> {
    let mut events = admin.get(&format!("/events?of={path}")).await?;

    loop {
        admin.get(path).await?.bytes().await?;
        events.chunk().await?.context("the live events ended")?;
    }
}

/// Measures the load by itself, before the pages are timed.
async fn load_rows(admin: &AdminProcess, delays: &Delays) -> Result<Vec<BenchRow>> {
    let take_delays = || std::mem::take(&mut *delays.lock());
    let programs = [vec![admin.id()], admin.database_processes().await?, vec![std::process::id()]];

    take_delays();
    let began = Instant::now();
    let cpu_before =
        programs.map(|ids| Vec::from_iter(ids.into_iter().filter_map(|id| Some((id, cpu_of(id).ok()?)))));
    tokio::time::sleep(LOAD_WINDOW).await;
    let seconds = began.elapsed().as_secs_f64();

    // A process of PostgreSQL that has begun or ended meanwhile is not counted.
    let [server, database, sites] = cpu_before.map(|processes| {
        let used = processes.into_iter().filter_map(|(id, before)| Some(cpu_of(id).ok()? - before));
        used.sum::<f64>().abs() * 100.0 / seconds
    });
    let cpu =
        format!("{server:.0} % of a core; PostgreSQL {database:.0} %, the simulated sites {sites:.0} %");
    let memory = memory_of(admin.id(), "VmRSS").context("no memory")? as f64 * 1024.0 / 1e6;

    let delays = take_delays();
    let rate = delays.len() as f64 / seconds;
    let longest = delays.iter().copied().fold(0.0, f64::max);
    let confirmed =
        format!("{:.0} ms, at most {:.0} ms; {rate:.0} a second", median(delays) * 1e3, longest * 1e3);

    Ok(vec![
        printed(BenchRow::new("a single reading is confirmed", "", confirmed, "")),
        printed(BenchRow::new("the server's CPU while sites report", "", cpu, "")),
        printed(BenchRow::new("the server's memory", "", format!("{memory:.0} MB"), "")),
    ])
}
