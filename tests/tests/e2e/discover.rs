//! Tests of `quire discover` without a cluster, against simulated devices with known ground truth.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::Programs;
use quire_tests::fleet::{Fleet, FleetFaults, FleetSpec};
use quire_tests::netns::{NamespaceSet, in_netns};
use quire_tests::printer::GroundTruth;
use quire_tests::process::{ChildProcess, child_command, free_udp_port, wait};
use quire_tests::status::normalize_model;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn discover_suggests_what_to_check_when_nothing_answers() {
    let port = free_udp_port(Ipv4Addr::new(127, 63, 0, 1).into()).unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("summary.json").display().to_string();
    let once = ["--timeout", "100ms", "--retries", "0", "--summary", &file];
    let args = [&["discover", "127.63.0.1/30", "--port", &port][..], &once].concat();

    let output = Programs::find().unwrap().quire(&args).unwrap();

    assert_eq!(output.code, 0, "{output:?}");
    for text in ["127.63.0.1/30 is searched as 127.63.0.0/30", "2 addresses were asked", "--community"] {
        assert!(output.stderr.contains(text), "no `{text}` in {output:?}");
    }
    let summary: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert!(summary["responders"] == 0 && summary["addresses"] == 2, "{summary}");
}

fn one_printer(base: Ipv4Addr, port: u16) -> Result<Fleet> {
    Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })
}

/// When the second printer is probed, the first has answered and most of the network is still to be probed.
#[test]
fn interrupted_discover_prints_what_it_has_found() -> Result<()> {
    let first = Ipv4Addr::new(127, 64, 0, 1);
    let second = Ipv4Addr::new(127, 64, 0, 60);
    let port = free_udp_port(first.into())?;
    let _first_printer = one_printer(first, port)?;
    let second_printer = one_printer(second, port)?;
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let summary = dir.path().join("summary.json");

    let port = port.to_string();
    let file = summary.display().to_string();
    let network = ["discover", "127.64.0.0/20", "--port", &port, "--rate", "50", "--no-read"];
    let args = [&network[..], &["--format", "json", "--summary", &file]].concat();
    let mut search = ChildProcess::start("discover", &Programs::find()?.path("quire"), &args, &log)?;
    wait("the second printer to be asked", TIMEOUT, || {
        search.ensure_running()?;
        ensure!(second_printer.counts().iter().any(|count| count.received > 0), "it was not");
        Ok(())
    })?;

    search.signal(Signal::SIGINT);
    let ended = wait("the search to end", TIMEOUT, || search.exit_status().context("it goes on"))?;

    let printed = search.log();
    ensure!(ended.code() == Some(130) && printed.contains("interrupted"), "{ended}: {printed}");
    ensure!(printed.contains(&format!("\"address\":\"{first}\"")), "{printed}");
    let summary: Value = serde_json::from_slice(&std::fs::read(summary).context("read the summary")?)?;
    let devices = summary["devices"].as_u64();
    let addresses = summary["addresses"].as_u64();
    ensure!(devices >= Some(1) && addresses < Some(4_094), "{summary}");
    Ok(())
}

/// In the order of the addresses, the printers would come after half an hour. On loopback every address reports a closed
/// port, as behind a firewall that answers for all.
#[test]
#[ignore = "full tier"]
fn discover_finds_the_printers_at_the_end_of_a_large_network_before_its_max_time() -> Result<()> {
    let base = Ipv4Addr::new(127, 223, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet =
        Fleet::start(&FleetSpec { base, port, printers: 6, others: 0, per_net: 3, ..FleetSpec::default() })?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("summary.json").display().to_string();

    let target = format!("127.208.0.0/12:{port}");
    let args =
        ["discover", &target, "--no-read", "--max-time", "15s", "--format", "json", "--summary", &file];
    let output = Programs::find()?.quire(&args)?;

    ensure!(output.code == 0 && output.stderr.contains("--max-time ended the search"), "{output:?}");
    let devices = output.json()?;
    ensure!(devices.len() == 6, "{devices:?}");
    let summary: Value = serde_json::from_slice(&std::fs::read(file).context("read the summary")?)?;
    ensure!(summary["complete"] == false, "{summary}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn discover_above_a_slash_16_probes_each_address_once_and_sends_the_pings_that_it_explains() -> Result<()> {
    let Ok(namespaces) = NamespaceSet::create("ping", "host") else {
        quire_test_support::skip(quire_test_support::Need::Root, "no network namespaces");
        return Ok(());
    };
    namespaces.ip("host", "link set lo up")?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("summary.json").display().to_string();
    let search = "discover 127.8.0.0/16 127.9.0.0/20 --v2c --retries 0 --rate 20000 --format json";
    let run = |extra: &[&str]| {
        let args = [&search.split(' ').collect::<Vec<_>>(), extra].concat();
        quire_tests::process::run(&Programs::find()?.path("quire"), &args, 2 * TIMEOUT)
    };
    let explained_pings = |extra: &[&str]| -> Result<Option<u64>> {
        Ok(run(&[&["--explain"], extra].concat())?.json()?[0]["pings_at_most"].as_u64())
    };

    in_netns(Some(&namespaces.full_name("host")), || {
        ensure!(explained_pings(&["--no-ping"])? == Some(0));

        // With the kernel's default, root uses a raw socket.
        for groups in ["1 0", "0 65535"] {
            std::fs::write("/proc/sys/net/ipv4/ping_group_range", groups)?;
            ensure!(explained_pings(&[])? == Some(272 * 7));

            let output = run(&["--summary", &file])?;
            let summary: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
            ensure!(output.code == 0 && summary["complete"] == true, "{output:?}");
            ensure!(
                summary["addresses"] == 69_628 && summary["packets_sent"] == 69_628 + 272 * 7,
                "{summary}"
            );
            ensure!(summary["packets_received"].as_u64() > Some(0), "no echo reply: {summary}");
        }
        Ok(())
    })?
}

#[test]
fn discover_checks_its_summary_path_first_and_writes_it_even_if_stdout_fails() -> Result<()> {
    let base = Ipv4Addr::new(127, 65, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = one_printer(base, port)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("summary.json");
    let search = |summary: &Path, stdout: Stdio| -> Result<Output> {
        let mut command = child_command(&Programs::find()?.path("quire"));
        command.args(["discover", &format!("{base}:{port}"), "--format", "json", "--summary"]).arg(summary);
        command.stdout(stdout).output().context("run quire")
    };

    let bad_path = search(Path::new("/nonexistent/summary"), Stdio::null())?;
    let stderr = String::from_utf8_lossy(&bad_path.stderr);
    ensure!(bad_path.status.code() == Some(1) && stderr.contains("/nonexistent/summary"), "{bad_path:?}");
    ensure!(fleet.counts().iter().all(|count| count.received == 0), "it searched before it looked");

    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let full = File::options().write(true).open("/dev/full").context("open /dev/full")?;
    for (stdout, code) in [(Stdio::from(writer), 0), (full.into(), 1)] {
        let output = search(&file, stdout)?;
        ensure!(output.status.code() == Some(code), "{output:?}");
        let summary: Value = serde_json::from_slice(&std::fs::read(&file).context("read the summary")?)?;
        ensure!(summary["devices"] == 1, "{summary}");
        std::fs::remove_file(&file).context("remove the summary")?;
    }
    Ok(())
}

#[test]
fn discover_finds_every_printer_and_nothing_else() -> Result<()> {
    let base = Ipv4Addr::new(127, 21, 0, 1);
    let port = free_udp_port(base.into())?;
    let faults = FleetFaults { silent: 2, v1_only: 3, bulk_broken: 3, slow: 3, ..FleetFaults::default() };
    let fleet =
        Fleet::start(&FleetSpec { base, port, printers: 45, others: 15, faults, ..FleetSpec::default() })?;

    let dir = tempfile::tempdir()?;
    let summary = dir.path().join("summary.json");
    let port = port.to_string();
    let file = summary.display().to_string();
    let args = [
        "discover",
        "127.21.0.0/24",
        "--port",
        &port,
        "--rate",
        "1000",
        "--format",
        "json",
        "--summary",
        &file,
    ];
    let found = Programs::find()?.quire(&args)?.json()?;

    let mut by_address: BTreeMap<&str, &Value> = BTreeMap::new();
    for device in &found {
        let address = device["address"].as_str().with_context(|| format!("no address in {device}"))?;
        ensure!(by_address.insert(address, device).is_none(), "{address} is there twice");
    }
    for printer in fleet.printers() {
        let device = by_address.remove(printer.address.to_string().as_str());
        ensure_matches_truth(printer, device.with_context(|| format!("{printer:?} was not found"))?)?;
    }
    ensure!(by_address.is_empty(), "these are no printers: {by_address:?}");

    let summary: Value = serde_json::from_slice(&std::fs::read(summary).context("read the summary")?)?;
    ensure!(summary["devices"] == 43, "{summary}");
    ensure!(summary["responders"] == 58, "{summary}");
    let received: u64 = fleet.counts().iter().map(|count| count.received).sum();
    ensure!(summary["packets_sent"].as_u64() >= Some(received), "{received} packets were heard, {summary}");
    ensure!(fleet.counts().iter().all(|count| count.sets == 0), "a device was sent a SET");
    Ok(())
}

fn ensure_matches_truth(printer: &GroundTruth, device: &Value) -> Result<()> {
    let ensure_field = |key: &str, expected: &str| {
        let got = device[key].as_str();
        ensure!(got == Some(expected), "{}: {key} is {got:?}, not {expected:?}", printer.address);
        Ok(())
    };

    ensure_field("vendor", &printer.vendor)?;
    ensure_field("mac", &printer.mac)?;
    ensure_field("serial", printer.serial.as_deref().unwrap_or_default())?;

    let model = device["model"].as_str().unwrap_or_default();
    ensure!(
        normalize_model(model, &printer.vendor) == normalize_model(&printer.model, &printer.vendor),
        "{printer:?} is a {model:?}"
    );

    let total = device["counters"]["total"].as_u64();
    ensure!(total >= printer.total && total.is_some(), "{printer:?} has a total of {total:?}");
    let supplies = device["supplies"].as_array().map_or(0, Vec::len);
    ensure!(supplies == printer.supplies, "{printer:?} has {supplies} supplies: {device}");
    let has_low_supply =
        device["supplies"].as_array().into_iter().flatten().any(|supply| supply["state"] == "low");
    let reports_low_toner =
        device["conditions"].as_array().is_some_and(|list| list.contains(&"low-toner".into()));
    ensure!(reports_low_toner == printer.low, "{printer:?} says {} {has_low_supply}", device["conditions"]);
    Ok(())
}
