//! End-to-end test of a press that answers as engine and as print controller: one device, billed by the engine.
//!
//! snmpsim serves each agent, so the test is skipped without it.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Result, ensure};
use quire_tests::cluster::{TestCluster, settings};
use quire_tests::process::{ChildProcess, free_udp_port, wait};
use quire_tests::world::Recordings;
use serde_json::{Value, json};

use super::SWEEP_TIMEOUT;

/// The controller has the lower address, which a listing would otherwise prefer.
const CONTROLLER: Ipv4Addr = Ipv4Addr::new(127, 27, 9, 1);
const ENGINE: Ipv4Addr = Ipv4Addr::new(127, 27, 9, 2);
const SEGMENT: &str = "127.27.9.0/30";

/// Starts snmpsim as the agent at `host`, and waits until it answers.
fn serve(
    cluster: &TestCluster,
    program: &Path,
    host: Ipv4Addr,
    port: u16,
    total: u64,
) -> Result<ChildProcess> {
    let model = format!("KONICA MINOLTA AccurioPress C7100{}", if host == ENGINE { "" } else { " IC-609" });
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|{model}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.18334.1.1.1.2.1.1\n\
         1.3.6.1.2.1.2.2.1.3.1|2|6\n1.3.6.1.2.1.2.2.1.6.1|4x|0050aa00000{card}\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{model}\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|A9VP021000417\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n",
        card = host.octets()[3]
    );
    let dir = cluster.scratch(&format!("agent-{total}"));
    std::fs::create_dir_all(dir.join("data"))?;
    std::fs::write(dir.join("data/public.snmprec"), recording)?;

    let mut args = vec![format!("--cache-dir={}", dir.join("cache").display())];
    if nix::unistd::geteuid().is_root() {
        args.extend(["--process-user=root".to_owned(), "--process-group=root".to_owned()]);
    }
    args.push(format!("--data-dir={}", dir.join("data").display()));
    args.push(format!("--agent-udpv4-endpoint={host}:{port}"));
    let mut process = ChildProcess::start("snmpsim", program, &args, &dir.join("log"))?;

    wait("snmpsim to answer", SWEEP_TIMEOUT, || {
        process.ensure_running()?;
        ensure!(discover(cluster, &host.to_string(), port)?.len() == 1, "{host} is silent");
        Ok(())
    })?;
    Ok(process)
}

fn discover(cluster: &TestCluster, target: &str, port: u16) -> Result<Vec<Value>> {
    cluster.programs().quire(&["discover", target, "--port", &port.to_string(), "--format", "json"])?.json()
}

/// Waits until site and Web Admin list one device with this address and total, checks its usage on both, and
/// returns its details.
fn await_billed(cluster: &TestCluster, host: Ipv4Addr, total: u64, used: u64) -> Result<Value> {
    wait("one device on site and upstream", SWEEP_TIMEOUT, || {
        for devices in [cluster.list(&["devices"])?, cluster.admin_list("devices")?] {
            let matches = |device: &Value| {
                device["address"] == host.to_string() && device["counters"]["total"] == total
            };
            ensure!(devices.len() == 1 && matches(&devices[0]), "{devices:?}");
        }
        Ok(())
    })?;

    let details = cluster.list(&["device", "show", &host.to_string()])?.remove(0);
    ensure!(details["meters"]["total"]["used"] == used, "{details}");
    let period = ["--from", "2020-01-01", "--to", "2100-01-01"];
    let usage = cluster.quire_admin(&[&["usage", "--format", "json"], &period[..]].concat())?.json()?;
    ensure!(usage.len() == 1 && usage[0]["used"]["total"] == used, "{usage:?}");
    Ok(details)
}

#[test]
#[ignore = "full tier"]
fn press_and_controller_are_one_device_billed_by_the_engines_meter() -> Result<()> {
    let Some(program) = Recordings::snmpsim_program() else { return Ok(()) };
    let port = free_udp_port(ENGINE.into())?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("print shop")?;

    let controller = serve(&cluster, &program, CONTROLLER, port, 50_000)?;
    cluster.apply(&settings(&[SEGMENT], port, 500))?;
    let id = await_billed(&cluster, CONTROLLER, 50_000, 0)?["id"].clone();

    let engine = serve(&cluster, &program, ENGINE, port, 50_700)?;
    let found = discover(&cluster, SEGMENT, port)?;
    ensure!(found.len() == 1 && found[0]["counters"]["total"] == 50_700, "{found:?}");
    ensure!(found[0]["addresses"] == json!([CONTROLLER, ENGINE]), "{found:?}");
    cluster.quire_any(&["sweep"])?.ok()?;
    await_billed(&cluster, ENGINE, 50_700, 0)?;

    // While the engine is silent, the press makes 100 prints and 10 copies.
    drop((controller, engine));
    let _controller = serve(&cluster, &program, CONTROLLER, port, 50_100)?;
    let controller_seen = || -> Result<Value> {
        let details = cluster.list(&["device", "show", &ENGINE.to_string()])?.remove(0);
        let mut faces = details["evidence"].as_array().into_iter().flatten();
        let face = faces.find(|face| face.to_string().contains("00:50:aa:00:00:01"));
        Ok(face.map(|face| face["last_seen"].clone()).unwrap_or_default())
    };

    let before = controller_seen()?;
    cluster.quire_any(&["sweep"])?.ok()?;
    wait("the sweep to read the controller", SWEEP_TIMEOUT, || {
        ensure!(controller_seen()? != before, "last seen at {before}");
        Ok(())
    })?;
    await_billed(&cluster, ENGINE, 50_700, 0)?;

    let _engine = serve(&cluster, &program, ENGINE, port, 50_810)?;
    cluster.quire_any(&["sweep"])?.ok()?;
    ensure!(await_billed(&cluster, ENGINE, 50_810, 110)?["id"] == id, "the press has another id");
    cluster.finish()
}
