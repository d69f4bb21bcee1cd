//! End-to-end test of the cluster in `docker-compose.yml`.
//!
//! The packages are built and checked, and the images are built from them. Three nodes on two routed networks form a
//! cluster and enrol. Devices reach the Web Admin, and then the leader's container is killed.
//!
//! The containers are skipped where no Docker engine answers. The test must leave nothing behind but the base image,
//! must never pull from an image registry, and must never use a network with a route out.

use anyhow::{Context, Result, bail, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::Programs;
use quire_tests::process::{http_get, print_stderr, wait};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

/// Only one stack runs on a machine at a time (see [`Stack::up`]). With a fixed name, a run finds the leftovers of an
/// aborted one.
const PROJECT: &str = "quire-containers-test";
/// The runtime image, from which the compose image is built.
const IMAGE: &str = "quire-containers-test";
/// Differs from the default in `docker-compose.yml`, whose stack may be running beside the tests.
const NET: &str = "10.214";
/// The nodes' service names, which are also their node names.
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The variables that `deploy/image.sh` and `docker-compose.yml` read.
const ENVIRONMENT: [(&str, &str); 7] = [
    ("QUIRE_NAME", IMAGE),
    ("QUIRE_IMAGE", "quire-containers-test-compose"),
    ("QUIRE_NET", NET),
    // An empty host port: the engine picks free ones.
    ("QUIRE_PORT_N1", "127.0.0.1:"),
    ("QUIRE_PORT_N2", "127.0.0.1:"),
    ("QUIRE_PORT_N3", "127.0.0.1:"),
    ("QUIRE_PORT_ADMIN", "127.0.0.1:"),
];
/// `start.sh` gives each of the two printer containers half of these.
const PRINTERS: usize = 60;

const FORM_TIMEOUT: Duration = Duration::from_secs(90);
const COLLECT_TIMEOUT: Duration = Duration::from_secs(90);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "packaging takes minutes: run `make dist-test`"]
fn packaged_cluster_runs_in_containers_and_survives_the_loss_of_its_leader() -> Result<()> {
    // One test does both, because packaging unoptimised programs is slow.
    let Some(packages) = crate::packages::build_and_check()? else { return Ok(()) };
    let Some(compose) = find_compose() else {
        skip(Need::Docker, "no Docker engine with compose answers");
        return Ok(());
    };

    let stack = Stack::up(compose, packages.path())?;
    let outcome = scenario(&stack);
    if outcome.is_err() {
        print_stderr(&stack.logs());
    }
    outcome
}

fn scenario(stack: &Stack) -> Result<()> {
    let leader = wait("three nodes to form a cluster", FORM_TIMEOUT, || {
        let status = stack.status("n1")?;
        let members = status["members"].as_array().context("read the members")?;
        ensure!(members.len() == NODES.len(), "{} members", members.len());
        ensure!(members.iter().all(|m| m["alive"] == true), "a member is not alive: {status}");
        ensure!(members.iter().all(|m| m["role"] == "voter"), "a member does not vote: {status}");
        leader_of(&status)
    })?;

    let before = wait("every printer to reach the Web Admin", COLLECT_TIMEOUT, || {
        let devices = stack.upstream_devices()?;
        ensure!(devices.len() == PRINTERS, "{} of {PRINTERS} devices", devices.len());
        Ok(devices)
    })?;

    for service in NODES.into_iter().chain(["admin"]) {
        let published = stack.engine(&["port", stack.container(service)?, "7480"])?;
        let (status, _) = http_get(published.trim().parse()?, "/livez")?;
        ensure!(status == 200, "the published port of {service} answers {status}");
    }
    check_router(stack)?;

    stack.engine(&["kill", stack.container(&leader)?])?;
    let survivors: Vec<_> = NODES.into_iter().filter(|&node| node != leader).collect();
    let successor = wait("another node to lead and to hold the upstream link", FAILOVER_TIMEOUT, || {
        let status = stack.status(survivors[0])?;
        let successor = leader_of(&status)?;
        ensure!(successor != leader, "{leader} still leads");
        ensure!(status["upstream"]["state"] == "connected", "upstream: {}", status["upstream"]);
        ensure!(status["upstream"]["holder"] == successor.as_str(), "upstream: {}", status["upstream"]);
        Ok(successor)
    })?;
    ensure!(survivors.contains(&successor.as_str()), "an unknown node leads: {successor}");

    let after = stack.upstream_devices()?;
    ensure!(after == before, "the Web Admin's devices changed with the leader: {before:?} then {after:?}");
    Ok(())
}

/// Checks that the other network is one hop away, and that the engine does not know the routed addresses. Docker 28 would
/// drop their packets.
fn check_router(stack: &Stack) -> Result<()> {
    for node in NODES {
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let address = stack.engine(&["inspect", "--format", format, stack.container(node)?])?;
        ensure!(address.starts_with(&format!("{NET}.10")), "the engine gave {node} the address {address}");
    }

    wait("each node to be one hop from one network", COLLECT_TIMEOUT, || {
        let text = stack.exec("n1", "quire", &["reachability", "--format", "json"])?;
        let rows = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        ensure!(rows.iter().filter(|row| row["hops"] == 1).count() == NODES.len(), "{text}");
        Ok(())
    })
}

/// Returns the leader that a status names. Fails without a quorum.
fn leader_of(status: &Value) -> Result<String> {
    ensure!(status["quorum"] == true, "no quorum: {status}");
    Ok(status["leader"].as_str().context("read the leader")?.to_owned())
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the command that runs compose, if a Docker engine answers.
fn find_compose() -> Option<&'static [&'static str]> {
    const COMMANDS: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];
    run(20, &["docker", "info"]).ok()?;
    COMMANDS.into_iter().find(|command| run(20, &[*command, &["version"]].concat()).is_ok())
}

fn build_images(packages: &Path) -> Result<()> {
    let fleet = Programs::find()?.path("quire-fleet");
    run(600, &["deploy/image.sh", &packages.to_string_lossy(), "compose", &fleet.to_string_lossy()]).map(drop)
}

/// The containers of the compose file. Dropping it removes them with their networks, volumes and image.
struct Stack {
    compose: &'static [&'static str],
    /// Container ids by service: asking compose takes half a second each time.
    containers: BTreeMap<&'static str, String>,
    /// Stays locked, because an engine has room for only one such stack.
    _lock: File,
}

impl Stack {
    fn up(compose: &'static [&'static str], packages: &Path) -> Result<Self> {
        let lock =
            File::create(std::env::temp_dir().join("quire-containers-test.lock")).context("open the lock")?;
        lock.lock().context("wait for another run of this test")?;
        let mut stack = Self { compose, containers: BTreeMap::new(), _lock: lock };

        stack.down();
        build_images(packages)?;
        stack.compose(60, &["up", "-d"])?;

        for service in NODES.into_iter().chain(["admin"]) {
            let id = stack.compose(20, &["ps", "-q", service])?.trim().to_owned();
            stack.containers.insert(service, id);
        }
        Ok(stack)
    }

    fn down(&self) {
        let line = ["down", "--volumes", "--remove-orphans", "--timeout", "2", "--rmi", "all"];
        if let Err(error) = self.compose(60, &line) {
            print_stderr(&format!("{error:#}"));
        }
        // It does not exist before the first build.
        let _ = self.engine(&["rmi", IMAGE]);
    }

    fn compose(&self, seconds: u32, line: &[&str]) -> Result<String> {
        run(seconds, &[self.compose, &["-p", PROJECT], line].concat())
    }

    fn engine(&self, line: &[&str]) -> Result<String> {
        run(20, &[&["docker"], line].concat())
    }

    fn container(&self, service: &str) -> Result<&str> {
        let id = self.containers.get(service).with_context(|| format!("no service {service}"))?;
        Ok(id)
    }

    /// Runs `program` in a service's container as the service's user, and returns its stdout.
    fn exec(&self, service: &str, program: &str, line: &[&str]) -> Result<String> {
        let container = self.container(service)?;
        let head = ["exec", "-u", "quire", container, program, "--data-dir", "/var/lib/quire"];
        self.engine(&[&head, line].concat())
    }

    fn status(&self, node: &str) -> Result<Value> {
        let text = self.exec(node, "quire", &["status", "--format", "json"])?;
        serde_json::from_str(&text).with_context(|| format!("parse the status {text:?}"))
    }

    /// The ids of the devices that the Web Admin knows.
    fn upstream_devices(&self) -> Result<BTreeSet<String>> {
        let text = self.exec("admin", "quire-admin", &["devices", "--format", "json"])?;
        text.lines()
            .map(|line| {
                let device: Value =
                    serde_json::from_str(line).with_context(|| format!("parse the device {line:?}"))?;
                Ok(device["id"].as_str().context("read a device's id")?.to_owned())
            })
            .collect()
    }

    fn logs(&self) -> String {
        self.compose(30, &["logs", "--no-color", "--tail", "40"]).unwrap_or_else(|error| format!("{error:#}"))
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        self.down();
    }
}

/// Runs a command and returns its stdout. After `seconds` the command is terminated, and five seconds later killed.
fn run(seconds: u32, line: &[&str]) -> Result<String> {
    let Output { status, stdout, stderr } = Command::new("timeout")
        .args(["-k", "5", &seconds.to_string()])
        .args(line)
        .envs(ENVIRONMENT)
        .current_dir(workspace())
        .stdin(std::process::Stdio::null())
        .output()
        .with_context(|| format!("run {}", line.join(" ")))?;
    if !status.success() {
        let stderr = String::from_utf8_lossy(&stderr);
        bail!("{}: {status}: {}", line.join(" "), stderr.trim_end());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}
