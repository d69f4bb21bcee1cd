//! End-to-end test of a profile script's life cycle.
//!
//! The script is tested on a recording without a node, sent by the Web Admin, tried on one node and put in
//! force on both. Then `quire script` replaces it, rolls it back and removes it.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use serde_json::Value;

/// Adds 1,000,000,000 to the total of any device that has one, and keeps its source.
const ONE_MORE: &str = r#"//! name: one-more
//! version: VERSION
//! match: object-id 1.3.6.1
let from = reading.sources["counters.total"];
if from != () { meter("total", reading.counters.total + 1000000000, from); }
"#;

const RECORDING: &str = "\
1.3.6.1.2.1.1.1.0|4|Brother NC-8700w, Firmware Ver.1.02
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|Brother HL-L2350DW series
1.3.6.1.2.1.43.10.2.1.4.1.1|65|900
";

const SITE: &str = "demo site";

/// Timeout for a sweep of a /29, and for the ten reads and half minute of a trial, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

fn scripts(cluster: &TestCluster, node: &str) -> Result<Vec<Value>> {
    cluster.list_of(node, &["script", "list"])
}

/// The versions of the script as a node has them, each with its state.
fn versions(cluster: &TestCluster, node: &str) -> Result<Vec<(String, String)>> {
    let rows = scripts(cluster, node)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let own_rows = rows.iter().filter(|row| row["name"] == "one-more");
    Ok(own_rows.map(|row| (text(&row["version"]), text(&row["state"]))).collect())
}

fn await_versions(cluster: &TestCluster, wanted: &[(&str, &str)]) -> Result<()> {
    wait("the versions of the script on both nodes", TIMEOUT, || {
        for node in ["n1", "n2"] {
            let seen = versions(cluster, node)?;
            let same = seen
                .iter()
                .map(|(version, state)| (version.as_str(), state.as_str()))
                .eq(wanted.iter().copied());
            ensure!(same, "{node} has {seen:?}, not {wanted:?}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn profile_script_can_be_tested_trialled_activated_replaced_and_removed() -> Result<()> {
    let base = Ipv4Addr::new(127, 46, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet =
        Fleet::start(&FleetSpec { base, port, printers: 3, others: 1, per_net: 4, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;

    let file = cluster.scratch("one-more.rhai");
    let recording = cluster.scratch("brother.snmprec");
    std::fs::write(&recording, RECORDING).context("write the recording")?;
    std::fs::write(&file, ONE_MORE.replace("VERSION", "1")).context("write the script")?;
    let path = file.to_str().context("a path")?;

    // `script test` needs no node.
    let args =
        ["script", "test", path, "--recording", recording.to_str().context("a path")?, "--format", "json"];
    let tried = cluster.programs().quire(&args)?.json()?;
    ensure!(tried[0]["reading"]["counters"]["total"] == 1_000_000_900, "it is {}", tried[0]);
    ensure!(tried[0]["changes"][0]["before"] == 900, "it is {}", tried[0]);

    // A script from the Web Admin goes on trial on the devices' node, and then becomes active on both nodes. Its
    // values arrive upstream.
    let built_in = scripts(&cluster, "n2")?.len();
    ensure!(built_in > 0, "no built-in scripts");
    let job = cluster.job(SITE, &["script", path])?;
    ensure!(job["kind"] == "script" && job["state"] == "done", "{job}");
    await_versions(&cluster, &[("1", "trial")])?;

    cluster.apply(&settings(&["127.46.0.0/29"], port, 500))?;
    wait("readings with the script at the Web Admin", TIMEOUT, || {
        let devices = cluster.admin_list("devices")?;
        ensure!(devices.len() == fleet.printers().count(), "{} devices", devices.len());
        let total = |device: &Value| device["counters"]["total"].as_u64();
        ensure!(devices.iter().filter_map(total).all(|total| total >= 1_000_000_000), "{devices:?}");
        ensure!(devices.iter().any(|device| total(device).is_some()), "no total: {devices:?}");
        Ok(())
    })?;
    await_versions(&cluster, &[("1", "active")])?;

    check_replacements(&cluster, &file, &recording)?;

    cluster.quire("n1", &["script", "remove", "one-more"])?.ok()?;
    wait("the script to go", TIMEOUT, || {
        ensure!(versions(&cluster, "n2")?.is_empty() && scripts(&cluster, "n2")?.len() == built_in);
        Ok(())
    })?;

    ensure!(cluster.quire("n1", &["script", "remove", "one-more"])?.ok().is_err(), "removed twice");
    ensure!(
        cluster.quire("n1", &["script", "remove", "brother"])?.ok().is_err(),
        "a built-in one was removed"
    );

    let mut audit = cluster.list(&["audit"])?;
    audit.retain(|row| row["what"].as_str().is_some_and(|what| what.contains("profile")));
    // The six entries: put, activated, put, put, taken back, removed.
    ensure!(audit.len() >= 6 && audit.iter().any(|row| row["by"] == "web admin"), "{audit:?}");
    cluster.finish()
}

/// Replaces version 1 of the script in `file` with a broken version, a good one, and two that fail when they run.
fn check_replacements(cluster: &TestCluster, file: &Path, recording: &Path) -> Result<()> {
    let path = file.to_str().context("a path")?;

    // A script that does not parse is refused with a reason, and the old one stays.
    let broken = cluster.scratch("broken.rhai");
    std::fs::write(&broken, "//! name: one-more\n//! version: 2\n//! match: family x\nlet = 1;")
        .context("write it")?;
    let broken = broken.to_str().context("a path")?;
    ensure!(cluster.quire("n1", &["script", "put", broken])?.ok().is_err());
    let job = cluster.job(SITE, &["script", broken])?;
    ensure!(job["state"] == "failed" && job["detail"].as_str().is_some_and(|why| !why.is_empty()), "{job}");
    await_versions(cluster, &[("1", "active")])?;

    // `--now` skips the trial.
    std::fs::write(file, ONE_MORE.replace("VERSION", "3")).context("write the script")?;
    cluster.quire("n2", &["script", "put", path, "--now"])?.ok()?;
    await_versions(cluster, &[("3", "active")])?;

    // A script that fails on every device is taken back automatically during its trial.
    std::fs::write(file, ONE_MORE.replace("VERSION", "4") + "throw \"no\";").context("write the script")?;
    cluster.quire("n1", &["script", "put", path])?.ok()?;
    await_versions(cluster, &[("3", "active"), ("4", "taken-back")])?;
    let listed = scripts(cluster, "n2")?;
    let has_error =
        |row: &Value| row["error"].as_str().is_some_and(|error| error.contains("Runtime error: no"));
    ensure!(listed.iter().any(|row| row["state"] == "taken-back" && has_error(row)), "{listed:?}");

    // A script that fails on one of the node's recordings is refused before any trial.
    let recordings = cluster.node("n1")?.data.join("recordings");
    std::fs::create_dir_all(&recordings).context("make a folder of recordings")?;
    std::fs::copy(recording, recordings.join("brother.snmprec")).context("keep a recording")?;
    std::fs::write(file, ONE_MORE.replace("VERSION", "5") + "throw \"no\";").context("write the script")?;
    let refused = cluster.quire("n1", &["script", "put", path])?;
    ensure!(refused.ok().is_err(), "a script that fails on a recording was put");
    await_versions(cluster, &[("3", "active"), ("4", "taken-back")])
}
