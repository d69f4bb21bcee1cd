//! End-to-end test of the log lines for a SIEM, and of the manual's recipe for rsyslog.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{
    Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, free_udp_port, wait};
use serde_json::Value;

const RSYSLOGD: &str = "/usr/sbin/rsyslogd";
const MANUAL: &str = include_str!("../../../docs/siem.md");

/// Timeout for a sweep of 16 addresses with its retries, on a busy machine.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "full tier"]
fn alert_changes_and_audit_entries_are_logged_once_by_each_node_and_forwarded_by_rsyslog() -> Result<()> {
    let base = Ipv4Addr::new(127, 28, 9, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    fleet.set_level(base, 0, 9)?;
    let mut cluster = start_with_json_logs()?;
    let rule =
        "[alerts]\nbuiltin = false\n[[alert]]\nname = 'low'\nwhen = 'supply.percent < 15'\nnotify = []";
    let settings_with_rate = |rate| format!("{}\n{rule}", settings(&["127.28.9.0/28"], port, rate));

    cluster.apply(&settings_with_rate(500))?;
    let opened = wait("the opening", SWEEP_TIMEOUT, || only_event(&cluster, "n1", "alert.opened"))?;
    ensure!(opened["name"] == "low" && opened["address"] == "127.28.9.1", "{opened}");
    ensure!(opened["severity"] == "warning" && opened["cluster"] == "demo", "{opened}");

    cluster.stop("n1")?;
    cluster.leader()?;
    cluster.apply(&settings_with_rate(400))?;
    fleet.set_level(base, 0, 100)?;
    let cleared = wait("the clearing", SWEEP_TIMEOUT, || only_event(&cluster, "n2", "alert.cleared"))?;
    ensure!(cleared["alert"] == opened["alert"] && cleared["id"] != opened["id"], "{cleared}");

    cluster.restart("n1")?;
    wait("n1 to log what it has missed", TRANSITION_TIMEOUT, || {
        ensure!(only_event(&cluster, "n1", "alert.cleared")? == cleared, "the nodes' lines differ");
        let audit = cluster.list_of("n1", &["audit"])?;
        let expected = Vec::from_iter(audit.iter().map(|entry| format!("audit/{}", entry["index"])));
        let logged = events(&cluster, "n1", "audit")?;
        let ids = Vec::from_iter(logged.iter().filter_map(|fields| fields["id"].as_str().map(str::to_owned)));
        ensure!(BTreeSet::from_iter(&ids) == BTreeSet::from_iter(&expected), "{ids:?}, not {expected:?}");
        ensure!(ids.len() == expected.len(), "a line was repeated: {ids:?}");
        Ok(())
    })?;
    only_event(&cluster, "n1", "alert.opened")?;

    cluster.start_admin()?;
    cluster.enroll("demo site")?;
    wait("the Web Admin to log a command's entry", TRANSITION_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.log_of("admin"))?;
        ensure!(log.matches("action=\"site.add\" about=\"demo site\"").count() == 1, "{log}");
        Ok(())
    })?;

    check_rsyslog_forwards_the_events(&cluster)?;
    cluster.finish()
}

fn start_with_json_logs() -> Result<TestCluster> {
    let host = unique_loopback();
    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    let variables = [("QUIRE_LOG_FORMAT", "json"), ("RUST_LOG", "warn")];
    let environment = Vec::from(variables.map(|(name, value)| (name.to_owned(), value.into())));

    let names = ["n1", "n2", "n3"];
    for name in names {
        let placement = ProgramPlacement { host, namespace: None, environment: environment.clone() };
        cluster.set_placement(name, placement);
    }
    cluster.form(&names)?;
    Ok(cluster)
}

/// The fields of a node's lines of this event.
fn events(cluster: &TestCluster, node: &str, event: &str) -> Result<Vec<Value>> {
    let log = std::fs::read_to_string(cluster.log_of(node))?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(lines.map(|line| line["fields"].clone()).filter(|fields| fields["event"] == event).collect())
}

fn only_event(cluster: &TestCluster, node: &str, event: &str) -> Result<Value> {
    let mut found = events(cluster, node, event)?;
    ensure!(found.len() == 1, "{found:?}");
    Ok(found.remove(0))
}

/// Gives a node's log to rsyslog as the journal does, and compares what the manual's configuration forwards.
fn check_rsyslog_forwards_the_events(cluster: &TestCluster) -> Result<()> {
    if !Path::new(RSYSLOGD).exists() {
        skip(Need::Tool, "rsyslog is not installed");
        return Ok(());
    }

    let siem = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let recipe = MANUAL.split("```rsyslog").nth(1).and_then(|rest| rest.split("```").next());
    let destination = format!("target=\"127.0.0.1\" port=\"{}\"", siem.local_addr()?.port());
    let recipe =
        recipe.context("no recipe")?.replace("target=\"siem.example.com\" port=\"514\"", &destination);
    ensure!(recipe.contains(&destination), "the recipe names another destination: {recipe}");

    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let input = format!(
        "global(workDirectory=\"{}\")\nmodule(load=\"imuxsock\" SysSock.Use=\"off\")\ninput(type=\"imuxsock\" Socket=\"{}\")",
        dir.path().display(),
        path("socket")
    );
    std::fs::write(path("conf"), format!("{input}\n{recipe}"))?;
    let arguments = ["-n", "-f", &path("conf"), "-i", &path("pid")];
    let _rsyslog = ChildProcess::start("rsyslog", Path::new(RSYSLOGD), &arguments, Path::new(&path("log")))?;

    let journal = UnixDatagram::unbound()?;
    wait("rsyslog to listen", TRANSITION_TIMEOUT, || Ok(journal.connect(path("socket"))?))?;
    let log = std::fs::read_to_string(cluster.log_of("n1"))?;
    for line in ["another line"].into_iter().chain(log.lines()) {
        journal.send(format!("<30>Jan  5 08:00:00 quire[7]: {line}").as_bytes())?;
    }

    siem.set_nonblocking(true)?;
    let (stream, _) = wait("rsyslog to connect", TRANSITION_TIMEOUT, || Ok(siem.accept()?))?;
    stream.set_read_timeout(Some(TRANSITION_TIMEOUT))?;
    let mut forwarded = BufReader::new(stream).lines();
    for expected in log.lines().filter(|line| line.contains("\"event\":")) {
        let line = forwarded.next().context("rsyslog has closed the connection")??;
        ensure!(line.contains(" quire 7 ") && line.ends_with(expected), "{line}, not {expected}");
    }
    Ok(())
}
