//! End-to-end test of remote page rendering.
//!
//! A profile needs a page with JavaScript from a device whose node has no Chromium. Another node renders the
//! page, and the reading still belongs to the owner. The test is skipped where Chromium cannot run in its sandbox.

use anyhow::{Context, Result, ensure};
use quire_test_support::has_sandboxed_chromium;
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::website::Website;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Timeout for a sweep, a few reads and Chromium's first start, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Only a browser shows the number.
const PAGE: &str = "<!doctype html><p id=scans></p>\
    <script>document.getElementById('scans').textContent = 'Scans ' + (1200 + 34);</script>";

/// Catches a failure to get the page, because a profile that fails three times would be withdrawn.
const PROFILE: &str = r##"//! name: shown-elsewhere
//! version: 1
//! match: object-id 1.3.6.1
let shown = ();
try { shown = page("/status"); } catch (why) { log("no page: " + why); }
if shown != () {
    let cell = html(shown.html).select("#scans")[0].text;
    cell.replace("Scans ", "");
    meter("scans", parse_int(cell), "/status#scans");
}
"##;

#[test]
#[ignore = "full tier"]
fn printer_web_page_is_rendered_by_another_node_if_the_owner_has_no_browser() {
    if !has_sandboxed_chromium() {
        return;
    }

    scenario().unwrap();
}

fn capabilities(cluster: &TestCluster) -> Result<Vec<(String, Value)>> {
    let rows = cluster.list(&["members"])?;
    let name = |row: &Value| row["name"].as_str().unwrap_or_default().to_owned();
    Ok(rows.iter().map(|row| (name(row), row["capabilities"].clone())).collect())
}

fn scenario() -> Result<()> {
    let base = Ipv4Addr::new(127, 50, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    let device = fleet.printers().next().context("no printer")?.address;
    let site = Website::start(device, &[("/status", PAGE)])?;

    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.clear_path("n1");
    cluster.init("n1")?;
    let file = cluster.scratch("profile.rhai");
    std::fs::write(&file, PROFILE).context("write the profile")?;
    cluster.quire_any(&["script", "put", file.to_str().context("a path")?, "--now"])?.ok()?;
    let web = format!("[http]\nports = [{}]\nchromium = true\n", site.port());
    cluster.apply(&settings(&["127.50.0.0/30"], port, 500).replace("[http]\nchromium = false\n", &web))?;

    // While n1 is alone, it reads the device without the page.
    wait("the device", TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == 1 && devices[0]["metered_at"].is_string(), "{devices:?}");
        Ok(())
    })?;
    ensure!(
        cluster.list(&["devices"])?[0]["counters"]["scans"] != 1234,
        "the page was rendered without a browser"
    );
    ensure!(site.page_requests() == 0, "the page was requested although no node can render it");

    cluster.join("n2")?;
    wait("n2 to say that it has Chromium", TRANSITION_TIMEOUT, || {
        let members = capabilities(&cluster)?;
        let has = |name: &str| {
            members
                .iter()
                .any(|(node, capabilities)| node == name && capabilities.to_string().contains("chromium"))
        };
        ensure!(has("n2") && !has("n1"), "{members:?}");
        Ok(())
    })?;

    wait("the page's counter", TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == 1 && devices[0]["counters"]["scans"] == 1234, "{devices:?}");
        Ok(())
    })?;
    let read = &cluster.list(&["devices"])?[0];
    ensure!(read["node"] == "n1", "the reading is its owner's: {read}");
    let source = read["sources"]["counters.scans"].as_str().unwrap_or_default();
    ensure!(source.ends_with("/status#scans") && source.contains(&device.to_string()), "{read}");
    ensure!(site.max_concurrent() == 1, "{} sessions at the same time", site.max_concurrent());
    cluster.finish()
}
