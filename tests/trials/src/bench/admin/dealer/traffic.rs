//! The load of a working day: every site checks in and reads its devices hourly, one at a time, and staff have pages open.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::task::JoinSet;

use super::fill::rename_for_site;
use crate::bench::admin::CONCURRENT_ENROLMENTS;
use crate::bench::admin::server::AdminProcess;
use crate::bench::admin::site::{HourlyFleet, SimulatedSite};
use crate::bench::measure::cpu_of;
use crate::bench::{BenchRow, median};
use quire_tests::history::HistoryPrinter;

const OPEN_PAGES: [&str; 3] = ["/", "/alerts", "/devices"];
/// A site of 200 devices sends a reading within this time, so afterwards the sums of all sites are outdated.
const WARM_UP: Duration = Duration::from_secs(30);

/// The seconds from sending each reading until it was confirmed.
type Delays = Arc<Mutex<Vec<f64>>>;

/// Runs `measure` under this load, and adds rows about the load itself. The first site, of which the others are
/// copies, sends nothing.
pub(super) async fn measure_under_load(
    admin: &AdminProcess,
    sites: u32,
    printers: &[HistoryPrinter],
    measure: impl Future<Output = Result<Vec<BenchRow>>>,
) -> Result<Vec<BenchRow>> {
    let connect = async |number: u32| {
        let fleet = HourlyFleet::continuing(number, printers, |facts| rename_for_site(facts, number));
        let code = admin.renew_code(&format!("site-{number}")).await?;
        anyhow::Ok((SimulatedSite::enrol(admin, &fleet, admin.listen, &code).await?, fleet))
    };
    let connecting = futures::stream::iter(2..=sites).map(connect).buffer_unordered(CONCURRENT_ENROLMENTS);
    let connected: Vec<_> = connecting.try_collect().await?;

    let delays = Delays::default();
    let mut reporting = JoinSet::new();
    for (site, fleet) in connected {
        reporting.spawn(send_readings(site, fleet, Arc::clone(&delays)));
    }

    let measured = async {
        tokio::time::sleep(WARM_UP).await;
        let mut rows = load_rows(admin, &delays).await?;
        rows.extend(measure.await?);
        Ok(rows)
    };
    tokio::select! {
        rows = measured => rows,
        ended = reporting.join_next() => bail!("a site stopped reporting: {ended:?}"),
        Err(error) = futures::future::try_join_all(OPEN_PAGES.map(|path| keep_open(admin, path))) => Err(error),
    }
}

async fn send_readings(
    mut site: SimulatedSite,
    mut fleet: HourlyFleet,
    delays: Delays,
) -> Result<Infallible> {
    let first = tokio::time::Instant::now() + fleet.slot().mul_f64(rand::random());
    let mut slots = tokio::time::interval_at(first, fleet.slot());

    loop {
        slots.tick().await;
        let batch = fleet.next_alone()?;
        let began = Instant::now();
        site.deliver(vec![batch]).await?;
        delays.lock().unwrap_or_else(PoisonError::into_inner).push(began.elapsed().as_secs_f64());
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
    let take_delays = || std::mem::take(&mut *delays.lock().unwrap_or_else(PoisonError::into_inner));
    take_delays();
    let cpu_before = cpu_of(admin.id())?;
    tokio::time::sleep(WARM_UP).await;
    let load = (cpu_of(admin.id())? - cpu_before) / WARM_UP.as_secs_f64();

    let delays = take_delays();
    let rate = delays.len() as f64 / WARM_UP.as_secs_f64();
    let longest = delays.iter().copied().fold(0.0, f64::max);

    let confirmed =
        format!("{:.0} ms, at most {:.0} ms; {rate:.0} a second", median(delays) * 1e3, longest * 1e3);
    Ok(vec![
        BenchRow::new("a single reading is confirmed", "", confirmed, ""),
        BenchRow::new(
            "the server's CPU while sites report",
            "",
            format!("{:.0} % of a core", load * 100.0),
            "",
        ),
    ])
}
