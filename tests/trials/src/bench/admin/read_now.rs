//! Time from a click on "Read now" until the Web Admin's page has the new meter, with a real node and a printer.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reqwest::header::LOCATION;
use serde_json::Value;

use super::server::AdminProcess;
use crate::bench::with_commas;
use quire_tests::cluster::{COMMAND_TIMEOUT, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::free_udp_port;
use quire_tests::snmprec_agent::SnmprecAgent;

const SITE: &str = "read-now";
const PRINTER: [u8; 4] = [127, 88, 1, 5];
const FIRST_TOTAL: u32 = 481_000;
/// The pause before each click, in which the work of the previous one ends.
const PAUSE: Duration = Duration::from_millis(500);

fn start_printer(address: SocketAddr, total: u32) -> Result<SnmprecAgent> {
    let objects = format!(
        "1.3.6.1.2.1.1.1.0|4|Acme Laser\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Laser 400\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|CNB7K2041X\n1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}"
    );
    SnmprecAgent::start(address, "public", &objects)
}

/// Returns the seconds that each click took.
pub(super) async fn measure(admin: &AdminProcess, clicks: u32) -> Result<Vec<f64>> {
    let host = IpAddr::from(PRINTER);
    let address = SocketAddr::new(host, free_udp_port(host)?);
    let mut printer = start_printer(address, FIRST_TOTAL)?;

    let cluster = TestCluster::start(&["n1"])?;
    admin.enroll(&cluster, SITE).await?;
    cluster.apply(&format!(
        "[discovery]\nsegments = [\"{host}/32\"]\nlocal = false\nport = {}\n[metering]\nevery = \"1h\"\n\
         [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n[http]\nports = []\nchromium = false\n\
         [upstream]\nmode = \"service\"\n",
        address.port()
    ))?;
    let device = tokio::time::timeout(TRANSITION_TIMEOUT, await_first_device(admin)).await;
    let device = device.context("wait for the printer at the Web Admin")??;

    let mut seconds = Vec::new();
    for total in (1..=clicks).map(|click| FIRST_TOTAL + 17 * click) {
        drop(printer);
        printer = start_printer(address, total)?;
        tokio::time::sleep(PAUSE).await;

        let clicked = tokio::time::timeout(COMMAND_TIMEOUT, click(admin, &device, total)).await;
        seconds.push(clicked.with_context(|| format!("wait for a page with the total {total}"))??);
    }

    let deltas = admin.metric("quire_admin_delta_batches_total").await?;
    ensure!(deltas >= f64::from(clicks), "the node sent only {deltas} of {clicks} readings as differences");
    cluster.finish()?;
    Ok(seconds)
}

async fn await_first_device(admin: &AdminProcess) -> Result<String> {
    loop {
        let listed: Value = admin.get("/api/v1/devices").await?.json().await?;
        if let Some(id) = listed[0]["id"].as_str() {
            return Ok(id.to_owned());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Acts like a browser: posts the button's form, follows the redirect, and reloads that page at each live event until
/// it shows the total. Returns the seconds that this took.
async fn click(admin: &AdminProcess, device: &str, total: u32) -> Result<f64> {
    let page = format!("/sites/{SITE}/devices/{device}");
    // The page groups digits with a narrow no-break space.
    let total = format!(">{}<", with_commas(total.into()).replace(',', "\u{202f}"));
    ensure!(!admin.get(&page).await?.text().await?.contains(&total), "the page has {total} before the click");
    let mut events = admin.get("/events").await?;

    let began = Instant::now();
    let form = format!("action=read&target={device}&back={page}");
    let response = admin.submit(&format!("/sites/{SITE}/jobs"), form).await?;
    let page = response.headers().get(LOCATION).context("no redirect")?.to_str()?;
    while !admin.get(page).await?.text().await?.contains(&total) {
        events.chunk().await?.context("the live events ended")?;
    }
    Ok(began.elapsed().as_secs_f64())
}
