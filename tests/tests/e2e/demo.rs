//! Tests of `quire-demo` from the user's side. It finds its printers, continues their history, cleans up however it
//! is ended, and names a port that is in use.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::Programs;
use quire_tests::history::demo::DEMO_SITE;
use quire_tests::history::{days_before, now};
use quire_tests::process::{ChildProcess, free_udp_port, http_get, run, wait};
use serde_json::Value;
use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Enough for a final month on any day.
const HISTORY_DAYS: u32 = 40;
const TIMEOUT: Duration = Duration::from_secs(240);

/// Finds 14 consecutive ports that are free right now, in a range that depends on `net`, and returns the first. The
/// kernel assigns ports above 32767 to other sockets.
fn first_port(net: u8) -> Result<u16> {
    let from = 10_000 + u16::from(net) * 200 + (std::process::id() % 100) as u16 * 20;
    let free = |port: u16| TcpListener::bind((HOST, port)).is_ok();
    let found = (from..32_000).step_by(20).find(|first| (*first..first + 14).all(free));
    found.context("no free ports")
}

/// The arguments of a small demo. `net` is the third byte of its first device's address, which keeps the tests apart.
fn arguments(net: u8, days: u32) -> Result<Vec<String>> {
    let base = Ipv4Addr::new(127, 28, net, 1);
    let port = free_udp_port(base.into())?;
    let first = first_port(net)?;
    let line = format!(
        "--base {base} --port {port} --first-port {first} --printers 20 --others 5 --days {days} --no-branches --verbose"
    );
    Ok(line.split(' ').map(str::to_owned).collect())
}

/// Finds the demo's directory in its output.
fn directory(output: &str) -> Result<PathBuf> {
    let data =
        output.lines().find_map(|line| line.split_once(" data ")).context("no data directory was printed")?;
    Ok(Path::new(data.1).parent().context("a directory without a parent")?.to_owned())
}

/// The command lines of the running processes that mention `dir`.
fn processes_using(dir: &Path) -> Vec<String> {
    let name = dir.display().to_string();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok())
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(&name))
        .collect()
}

/// Starts a demo. What is written to the returned file counts as key presses.
fn spawn_demo(log: &Path, arguments: &[String]) -> Result<(ChildProcess, File)> {
    let keys = log.with_extension("keys");
    run(Path::new("mkfifo"), &[&keys], TIMEOUT)?.ok()?;
    let keyboard = File::options().read(true).write(true).open(&keys)?;

    let program = Programs::find()?.path("quire-demo");
    let mut line = vec!["-c".to_owned(), r#"exec "$@" <"$0""#.to_owned()];
    line.extend([&keys, &program].map(|path| path.display().to_string()));
    line.extend_from_slice(arguments);
    Ok((ChildProcess::start("demo", Path::new("sh"), &line, log)?, keyboard))
}

/// Waits until the demo has printed `text`, and returns the rest of that line.
fn await_text(demo: &mut ChildProcess, text: &str) -> Result<String> {
    wait(text, TIMEOUT, || {
        demo.ensure_running()?;
        let log = demo.log();
        let rest = log.lines().find_map(|line| Some(line.split_once(text)?.1.to_owned()));
        rest.with_context(|| format!("it said\n{}", demo.tail()))
    })
}

/// Starts a demo and waits until it has found every printer.
fn start_demo(log: &Path, arguments: &[String]) -> Result<(ChildProcess, File)> {
    let (mut demo, keyboard) = spawn_demo(log, arguments)?;
    await_text(&mut demo, "20 of 20 printers")?;
    Ok((demo, keyboard))
}

#[test]
#[ignore = "full tier"]
fn demo_leaves_nothing_behind_after_a_signal_and_can_start_again() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let arguments = arguments(0, 0)?;
    for (n, signal) in [Signal::SIGINT, Signal::SIGTERM].into_iter().enumerate() {
        let (mut demo, _keyboard) = start_demo(&dir.path().join(n.to_string()), &arguments)?;
        let demo_dir = directory(&demo.log())?;
        ensure!(
            processes_using(&demo_dir).len() >= 4,
            "three nodes and a Web Admin: {:?}",
            processes_using(&demo_dir)
        );

        let log = demo.log();
        let line = log.lines().find(|line| line.starts_with("node n2")).context("n2 was not printed")?;
        let pid =
            line.split_whitespace().skip_while(|word| *word != "pid").nth(1).context("no process id")?;
        ensure!(std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?.contains("--name\0n2"), "{line}");
        ensure!(log.contains("k  kills the leader"), "{log}");

        demo.signal(signal);
        let status = wait("the demo to end", TIMEOUT, || demo.exit_status().context("it runs"))?;
        ensure!(status.success(), "{signal} gave {status}\n{}", demo.tail());
        ensure!(!demo_dir.exists(), "{} is still there", demo_dir.display());
        ensure!(processes_using(&demo_dir).is_empty(), "left behind: {:?}", processes_using(&demo_dir));
    }
    Ok(())
}

/// Checks that the running printers continue their simulated history, and that the listings show it.
fn check_history(demo_dir: &Path) -> Result<()> {
    let data = demo_dir.join("admin").display().to_string();
    let admin = |args: &[&str]| {
        let line = [&["--data-dir", &data], args, &["--format", "json"]].concat();
        run(&Programs::find()?.path("quire-admin"), &line, TIMEOUT)
    };

    let ready_at = now().rfc3339();
    let devices = wait("a reading of each running printer", TIMEOUT, || {
        let devices = admin(&["devices", "--site", DEMO_SITE])?.json()?;
        let is_live = |device: &Value| device["metered_at"].as_str() > Some(ready_at.as_str());
        ensure!(devices.len() == 20 && devices.iter().all(is_live), "{devices:?}");
        Ok(devices)
    })?;

    let since = &days_before(now(), HISTORY_DAYS + 1).rfc3339()[..10];
    let until = (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(1)).to_string();
    let usage = admin(&["usage", "--site", DEMO_SITE, "--from", since, "--to", &until])?.json()?;
    ensure!(usage.len() == devices.len(), "{usage:?}");
    let is_unclassified =
        |line: &&Value| line["used"]["unclassified"].as_i64().is_some_and(|pages| pages != 0);
    ensure!(usage.iter().filter(is_unclassified).count() == 2, "all but two have mono and colour: {usage:?}");

    for line in &usage {
        let [start, end] = ["start", "end"].map(|key| line[key]["counters"]["total"].as_u64());
        let used = line["used"]["total"].as_u64();
        ensure!(
            used > Some(0) && used == end.zip(start).map(|(end, start)| end - start),
            "a reset or jump: {line}"
        );
    }

    let month = &days_before(now(), 36).rfc3339()[..7];
    let bill = admin(&["usage", "--site", DEMO_SITE, "--month", month])?;
    ensure!(bill.stderr.contains("final") && !bill.stderr.contains("not final"), "{bill:?}");
    ensure!(bill.clone().json()?.iter().any(|line| line["equipment_id"].is_string()), "{bill:?}");
    ensure!(bill.stdout.contains("EUR"), "no price: {bill:?}");

    let customers = admin(&["customer", "list"])?.json()?;
    let is_marked = |customer: &Value| customer["customer"].to_string().contains("(simulated)");
    ensure!(customers.len() == 2 && customers.iter().all(is_marked), "{customers:?}");
    ensure!(admin(&["supplies"])?.json()?.iter().any(|supply| supply["days_left"].as_f64() > Some(0.0)));
    ensure!(admin(&["alerts"])?.json()?.iter().any(|alert| alert["name"] == "printer silent"));
    Ok(())
}

#[test]
fn demo_continues_its_history_and_its_processes_end_when_it_is_killed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut demo, mut keyboard) = start_demo(&dir.path().join("log"), &arguments(16, HISTORY_DAYS)?)?;
    let demo_dir = directory(&demo.log())?;
    check_history(&demo_dir)?;

    let log = demo.log();
    let (first_screen, _) =
        log.split_once("The demo is ready").context("it has not said that it is ready")?;
    for text in ["a company with 20 printers", "Open http://", "k  kills"] {
        ensure!(first_screen.contains(text), "`{text}` came after the history: {log}");
    }

    keyboard.write_all(b"p")?;
    let url = await_text(&mut demo, "Then open http://")?;
    let log = demo.log();
    let panel = log.lines().find(|line| line.starts_with("  ") && line.contains(" shows mono "));
    let serial = panel.and_then(|line| line.split_whitespace().next()).context("no serial number")?;
    ensure!(log.contains("log in as demo@example.com with "), "{log}");

    let (console, path) = url.split_at(url.find('/').context("no path")?);
    let (_, checks) = http_get(console.parse()?, path)?;
    ensure!(checks.contains(serial) && checks.contains("Learn the meters"), "{checks}");

    keyboard.write_all(b"x")?;
    let url = await_text(&mut demo, "Open the page http://")?;
    let printer_path = url[console.len()..].strip_suffix("/fix").context("no page to fix a printer")?;
    let (_, printer) = http_get(console.parse()?, printer_path)?;
    ensure!(printer.contains(serial), "{printer}");

    demo.signal(Signal::SIGKILL);
    wait("its processes to end", TIMEOUT, || {
        ensure!(processes_using(&demo_dir).is_empty(), "{:?} run", processes_using(&demo_dir));
        Ok(())
    })?;
    // Nothing can clean up after a process that was killed.
    std::fs::remove_dir_all(&demo_dir).context("remove its directory")
}

#[test]
#[ignore = "full tier"]
fn demo_finds_branches_in_a_slash_8_and_heals_a_destroyed_disk() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut arguments = arguments(64, 0)?;
    arguments.retain(|argument| argument != "--no-branches");
    let (mut demo, mut keyboard) = spawn_demo(&dir.path().join("log"), &arguments)?;
    await_text(&mut demo, "The demo is ready")?;

    keyboard.write_all(b"s")?;
    let map = await_text(&mut demo, "The map fills as it goes: http://")?;
    let console = map.strip_suffix("/map").context("no address of the map")?.parse()?;
    let await_page = |path: &str, text: &str| {
        wait(text, TIMEOUT, || {
            let (_, page) = http_get(console, path)?;
            ensure!(page.contains(text), "it is not on {path}");
            Ok(())
        })
    };
    await_page("/map?network=127.10.0.0/16", r#"class="square printers" href"#)?;

    keyboard.write_all(b"c")?;
    await_text(&mut demo, "Log in with this link: http://")?;
    let list = await_text(&mut demo, "Upload this file: ")?;
    let node = await_text(&mut demo, "node n1 ")?;
    let data = node.split_once(" data ").context("no data directory")?.1;
    wait("all listed printers but one", TIMEOUT, || {
        let command = ["coverage", "--compare", &list, "--format", "json", "--data-dir", data];
        let rows = Programs::find()?.quire(&command)?.json()?;
        let count = |result: &str| rows.iter().filter(|row| row["result"] == result).count();
        ensure!(count("found") == 24 && count("missing") == 1, "{rows:?}");
        Ok(())
    })?;
    await_page("/coverage", "Only n3 reaches")?;

    let admin_data = directory(&demo.log())?.join("admin").display().to_string();
    wait("the warehouse's printers to continue their history", TIMEOUT, || {
        let on_site = Programs::find()?.quire(&[
            "devices",
            "--only-node",
            "n3",
            "--format",
            "json",
            "--data-dir",
            data,
        ])?;
        let command = ["--data-dir", &admin_data, "devices", "--site", DEMO_SITE, "--format", "json"];
        let at_dealer = run(&Programs::find()?.path("quire-admin"), &command, TIMEOUT)?.json()?;
        for printer in on_site.json()? {
            let same =
                Vec::from_iter(at_dealer.iter().filter(|device| device["address"] == printer["address"]));
            let is_joined = same.len() == 1 && same[0]["id"] == printer["id"];
            ensure!(is_joined && same[0]["first_seen"].as_str() < printer["first_seen"].as_str(), "{same:?}");
        }
        Ok(())
    })?;

    let warehouse =
        Programs::find()?.quire(&["devices", "--only-node", "n3", "--format", "json", "--data-dir", data])?;
    let printer = warehouse.json()?.pop().context("the warehouse has no printer")?;
    let [id, address] = ["id", "address"].map(|key| printer[key].as_str().unwrap_or_default());
    let reader = "n3, because it does not answer n1 and n2";
    await_page(&format!("/devices/{id}"), reader)?;
    for command in [&["why"][..], &["plan", "--explain"]] {
        wait("the same reason", TIMEOUT, || {
            let output =
                Programs::find()?.quire(&[command, &[address, "--data-dir", data]].concat())?.ok()?;
            ensure!(output.contains(reader), "{output}");
            Ok(())
        })?;
    }

    keyboard.write_all(b"d")?;
    await_text(&mut demo, "has the data and votes again")?;
    await_page("/", "it lost its disk")?;
    await_page("/segments", "live networks searched")?;

    keyboard.write_all(b"q")?;
    let status = wait("the demo to end", TIMEOUT, || demo.exit_status().context("it runs"))?;
    ensure!(status.success(), "{status}\n{}", demo.tail());
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn demo_page_shows_the_cluster_whichever_node_is_killed_frozen_or_destroyed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut demo, mut keyboard) = start_demo(&dir.path().join("log"), &arguments(80, 0)?)?;
    let address = await_text(&mut demo, "Open http://")?;
    let console = address.split(' ').next().context("no address")?.parse()?;
    let await_online = |nodes: usize| {
        wait(&format!("{nodes} nodes online"), TIMEOUT, || {
            let (_, page) = http_get(console, "/")?;
            ensure!(page.contains(&format!(">{nodes}</span> <small>of 3<")), "{page}");
            Ok(())
        })
    };

    for keys in ["1k", "2f", "3k"] {
        keyboard.write_all(keys.as_bytes())?;
        await_online(2)?;
        keyboard.write_all(b"r")?;
        await_online(3)?;
    }

    wait("a destroyed disk", TIMEOUT, || {
        keyboard.write_all(b"d")?;
        ensure!(demo.log().contains("has lost its disk"), "{}", demo.tail());
        Ok(())
    })?;
    await_text(&mut demo, "has the data and votes again")?;
    await_online(3)?;

    let log = demo.log();
    let counts =
        log.lines().filter_map(|line| line.split_once(" of 20 printers found")?.0.parse::<u64>().ok());
    ensure!(counts.is_sorted(), "{log}");

    keyboard.write_all(b"q")?;
    wait("the demo to end", TIMEOUT, || demo.exit_status().context("it runs")).map(drop)
}

#[test]
fn demo_error_names_a_port_that_is_in_use() -> Result<()> {
    let mut arguments = arguments(32, 0)?;
    let at = arguments.iter().position(|arg| arg == "--first-port").context("no first port")? + 1;
    let first: u16 = arguments[at].parse()?;
    let taken = TcpListener::bind((HOST, first + 12))?;
    let port = taken.local_addr()?.port();
    arguments.extend(["--for".to_owned(), "5".to_owned()]);

    let output = run(&Programs::find()?.path("quire-demo"), &arguments, TIMEOUT)?;
    ensure!(output.code == 1 && output.stderr.contains(&port.to_string()), "{output:?}");
    ensure!(output.stderr.trim().lines().count() == 1, "{output:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn demo_reports_a_program_that_ended_in_one_line_and_keeps_its_log() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // It fails on the node's options, and says so.
    std::os::unix::fs::symlink("/bin/cat", dir.path().join("quire"))?;
    let mut line =
        ["QUIRE_BIN_DIR", "TMPDIR"].map(|name| format!("{name}={}", dir.path().display())).to_vec();
    line.push(Programs::find()?.path("quire-demo").display().to_string());
    line.extend(arguments(48, 0)?);

    let output = run(Path::new("/usr/bin/env"), &line, TIMEOUT)?;
    let log = output.stderr.strip_prefix("demo: node n1 ended before the demo was ready; see ");
    let log = log.with_context(|| format!("{output:?}"))?.trim_end();
    ensure!(output.code == 1 && !std::fs::read_to_string(log)?.is_empty(), "{output:?}");
    Ok(())
}
