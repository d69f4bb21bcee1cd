//! Two Web Admin servers on one PostgreSQL database, under one host name. The test's thread has its own network and mounts.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_test_support::Postgres;
use quire_tests::cluster::{COMMAND_TIMEOUT, Ports, TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, child_command, http_get, run, wait};
use serde_json::Value;

use super::{enter_namespaces, mount};

/// The resolver lists the first address first, because it shares a longer prefix with the source address 127.0.0.1.
const SERVERS: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 20)];
const PRINTER: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);
/// PostgreSQL ends the transaction of a frozen server after a minute.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(240);

#[test]
#[ignore = "full tier"]
fn web_admin_server_that_freezes_in_a_transaction_loses_no_reading() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };

    std::thread::scope(|scope| scope.spawn(|| freeze_one_server(&postgres)).join().unwrap())
}

fn freeze_one_server(postgres: &Postgres) -> Result<()> {
    if !enter_namespaces()? {
        return Ok(());
    }

    let mut cluster = TestCluster::empty(Ipv4Addr::new(127, 0, 0, 10).into(), Ports::From(7000))?;
    let hosts = cluster.scratch("hosts");
    fs::write(&hosts, SERVERS.map(|server| format!("{server} admin.corp.test\n")).concat())?;
    mount(&["--bind", &hosts.display().to_string(), "/etc/hosts"])?;

    let url = postgres.url("admin");
    let first = start_server(&cluster, &url, 0)?;
    fs::create_dir(cluster.scratch("server-1"))?;
    fs::copy(cluster.scratch("server-0").join("ca.pem"), cluster.scratch("server-1").join("ca.pem"))?;
    let second = start_server(&cluster, &url, 1)?;

    let spec = FleetSpec { base: PRINTER, port: 1161, printers: 1, others: 0, ..FleetSpec::default() };
    let _fleet = Fleet::start(&spec)?;
    cluster.init("n1")?;
    cluster.apply(
        &(settings(&[&format!("{PRINTER}/32")], spec.port, 1000) + "[upstream]\nmode = \"service\"\n"),
    )?;
    let admin = |args: &[&str]| {
        run(&cluster.programs().path("quire-admin"), &arguments(&cluster, &url, 1, args), COMMAND_TIMEOUT)
    };
    let printed = admin(&["site", "add", "site"])?.ok()?;
    cluster
        .quire_any(&["enroll", "--connect", &printed, "--upstream", "https://admin.corp.test:8443"])?
        .ok()?;

    let read = || {
        wait("a reading", TRANSITION_TIMEOUT, || {
            cluster.quire_any(&["read", &PRINTER.to_string(), "--wait"])?.ok()
        })
    };
    let await_all_stored = || {
        wait("each reading to be stored once", TAKEOVER_TIMEOUT, || {
            let on_site = cluster.list(&["readings"])?;
            let stored = admin(&["readings", "--format", "json"])?.json()?;
            ensure!(
                ids(&stored) == ids(&on_site) && stored.len() == on_site.len(),
                "{} of {}",
                stored.len(),
                on_site.len()
            );
            ensure!(cluster.list(&["status"])?[0]["upstream"]["pending"] == 0, "not all are confirmed");
            Ok(on_site.len())
        })
    };
    read()?;
    let before = await_all_stored()?;
    ensure!(has_stored(0)?, "the site reports to the first server");

    // The first server freezes in the middle of a batch, while it holds the site's row.
    let await_session = |condition: &str| {
        let count = format!(
            "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND {condition}"
        );
        wait(condition, TRANSITION_TIMEOUT, || {
            ensure!(run(&postgres.psql(), &["-XAtc", &count, &url], COMMAND_TIMEOUT)?.ok()?.trim() == "t");
            Ok(())
        })
    };
    let mut locker = child_command(&postgres.psql()).args(["-Xq", &url]).stdin(Stdio::piped()).spawn()?;
    writeln!(locker.stdin.as_mut().context("no input")?, "BEGIN; LOCK TABLE readings IN EXCLUSIVE MODE;")?;
    await_session("state = 'idle in transaction' AND query LIKE 'LOCK TABLE readings%'")?;
    read()?;
    await_session("wait_event_type = 'Lock' AND query LIKE '%INTO readings%'")?;
    first.signal(Signal::SIGSTOP);
    locker.wait()?;

    read()?;
    ensure!(await_all_stored()? >= before + 2);
    ensure!(has_stored(1)?, "the site reports to the second server");

    // The rest of the first server's batch, which it processes when it resumes, changes nothing.
    first.signal(Signal::SIGCONT);
    await_ready(0)?;
    read()?;
    ensure!(await_all_stored()? >= before + 3);
    drop((first, second));
    cluster.stop_all().map(drop)
}

fn ids(readings: &[Value]) -> BTreeSet<String> {
    readings.iter().map(|reading| reading["id"].to_string()).collect()
}

fn arguments(cluster: &TestCluster, url: &str, server: usize, args: &[&str]) -> Vec<String> {
    let data = cluster.scratch(&format!("server-{server}")).display().to_string();

    ["--data-dir", &data, "--database", url].iter().chain(args).map(|arg| (*arg).to_owned()).collect()
}

fn console(server: usize) -> SocketAddr {
    (SERVERS[server], 8080).into()
}

fn start_server(cluster: &TestCluster, url: &str, server: usize) -> Result<ChildProcess> {
    let listen = format!("{}:8443", SERVERS[server]);
    let args = arguments(
        cluster,
        url,
        server,
        &["serve", "--listen", &listen, "--console", &console(server).to_string()],
    );
    let name = format!("server-{server}");

    let process =
        ChildProcess::start(&name, &cluster.programs().path("quire-admin"), &args, &cluster.log_of(&name))?;
    await_ready(server).with_context(|| process.tail())?;
    Ok(process)
}

fn await_ready(server: usize) -> Result<()> {
    wait("the server to be ready", TRANSITION_TIMEOUT, || {
        ensure!(http_get(console(server), "/readyz")?.0 == 200);
        Ok(())
    })
}

/// Whether this server has stored readings.
fn has_stored(server: usize) -> Result<bool> {
    let (_, metrics) = http_get(console(server), "/metrics")?;

    Ok(metrics.lines().any(|line| {
        line.strip_prefix("quire_admin_readings_stored_total ").is_some_and(|count| count != "0")
    }))
}
