//! Large-network benchmark: three nodes search a /14 and report its printers, beside `quire discover` alone.
//!
//! The Web Admin's pages are then measured with that one site, whose devices are all new.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use sqlx::Connection as _;

use super::dealer::summary_pages;
use super::server::AdminProcess;
use crate::bench::measure::cpu_of;
use crate::bench::sweep::{seconds_after_awake, sparse};
use crate::bench::{BenchRow, RUN_TIMEOUT, breadth, discover, number};
use quire_tests::cluster::TestCluster;
use quire_tests::lab::DirectLab;
use quire_tests::responder::ResponderSpec;

const PRINTERS: u32 = 32_768;
const WHAT: &str = "all printers found and reported";
const CONDITIONS: &str = "a /14 with 32,768 printers on loopback, no delay, no rate limit";
const OPEN_ALERTS_SQL: &str = "SELECT count(*) FROM alerts WHERE open = 1";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// All rows. Fails if a printer is missed.
pub fn rows() -> Result<Vec<BenchRow>> {
    let lab = DirectLab::loopback()?;
    let responder =
        lab.start_responder(ResponderSpec { every: 8, devices: PRINTERS, ..sparse(1 << 18, 0, 0) })?;
    let network = format!("{}/14", lab.first_address());

    let (baseline, summary) =
        discover(&lab, &responder, &network, &["--rate", "0", "--no-http", "--no-ipp"])?;
    ensure!(number(&summary, "devices")? == f64::from(PRINTERS), "a printer was missed: {summary}");
    // No printer sleeps here, so the wait for those would only flatter the cluster.
    let baseline_seconds = baseline.seconds - seconds_after_awake(&summary)?;
    let value = format!("{baseline_seconds:.1} s; CPU {:.1} s", baseline.cpu);
    let mut rows = vec![BenchRow::new(WHAT, "quire discover", value, CONDITIONS)];

    let settings =
        breadth::settings(&network, responder.spec.port, 0) + "[http]\nports = []\nchromium = false\n";
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start tokio")?;
    rows.extend(runtime.block_on(cluster_rows(&settings, baseline_seconds))?);
    Ok(rows)
}

async fn cluster_rows(settings: &str, baseline_seconds: f64) -> Result<Vec<BenchRow>> {
    let admin = AdminProcess::start(None).await?;
    let cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    admin.enroll(&cluster, "site-1").await?;
    cluster.await_upstream()?;

    let began = Instant::now();
    cluster.apply(settings)?;
    await_count(&admin, "SELECT max(device_count) FROM sites", PRINTERS).await?;
    let seconds = began.elapsed().as_secs_f64();

    let node_cpu = cluster.process_ids().into_iter().map(cpu_of).sum::<Result<f64>>()?;
    let value =
        format!("{seconds:.1} s; CPU of nodes {node_cpu:.1} s, Web Admin {:.1} s", cpu_of(admin.id())?);
    let slowdown = seconds / baseline_seconds;
    let ratio = format!("{slowdown:.2} times as long");
    let mut rows = vec![BenchRow::new(WHAT, "three nodes and a Web Admin", value, CONDITIONS).against(ratio)];

    await_count(&admin, OPEN_ALERTS_SQL, 1).await?;
    await_idle(&admin).await?;
    cluster.finish()?;
    let alerts = await_count(&admin, OPEN_ALERTS_SQL, 1).await?;

    for row in summary_pages(&admin, 100.0).await {
        let conditions = format!("that site, with {alerts} open alerts");
        rows.push(BenchRow { who: "quire-admin, SQLite".to_owned(), conditions, ..row });
    }
    admin.finish()?;
    Ok(rows)
}

/// Polls a count in the Web Admin's database until it reaches `minimum`. Polling a listing would load the server too
/// much.
async fn await_count(admin: &AdminProcess, sql: &'static str, minimum: u32) -> Result<i64> {
    let began = Instant::now();
    let mut database = sqlx::SqliteConnection::connect(&admin.database).await?;

    loop {
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&mut database).await?;
        if count >= i64::from(minimum) {
            return Ok(count);
        }

        ensure!(began.elapsed() < RUN_TIMEOUT, "`{sql}` gives {count} of {minimum}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the first alerts and forecasts: until the Web Admin uses under 5 % of a core, or for a minute.
async fn await_idle(admin: &AdminProcess) -> Result<()> {
    for _ in 0..20 {
        let before = cpu_of(admin.id())?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        if cpu_of(admin.id())? - before < 0.15 {
            break;
        }
    }
    Ok(())
}
