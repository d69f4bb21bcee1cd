//! End-to-end tests of corporate networks: slow DNS, HTTP proxies, connection poolers and two Web Admin servers.

mod dns;
mod pgbouncer;
mod proxy;
mod two_servers;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{COMMAND_TIMEOUT, TestCluster};
use quire_tests::netns::ip;
use quire_tests::process::run;

/// Keeps `doctor` from starting Chromium and asking CUPS.
const BASE_SETTINGS: &str = "[discovery]\nlocal = false\n[http]\nchromium = false\n";

/// The path of a Debian program, or `None` after skipping the test.
fn tool(path: &str) -> Option<PathBuf> {
    let found = Path::new(path).is_file().then(|| PathBuf::from(path));
    if found.is_none() {
        skip(Need::Tool, &format!("{path} is not installed"));
    }
    found
}

/// Adds a site, and returns `@FILE` with its connection string as a mail would quote and wrap it.
fn connect_file(cluster: &TestCluster, site: &str) -> Result<String> {
    let printed = cluster.quire_admin(&["site", "add", site])?.ok()?;
    let connection =
        printed.lines().find_map(|line| line.strip_prefix("connect: ")).context("no `connect:` line")?;

    let (first, second) = connection.split_at(60);
    let file = cluster.scratch(&format!("{site}.txt"));
    std::fs::write(&file, format!("Paste this:\r\n> {first}\r\n> {second}\r\nRegards\r\n"))?;
    Ok(format!("@{}", file.display()))
}

/// Returns false if the test is skipped.
fn enter_namespaces() -> Result<bool> {
    if unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS).is_err() {
        skip(Need::Root, "no namespaces");
        return Ok(false);
    }

    ip("link set lo up")?;
    mount(&["--make-rprivate", "/"])?;
    Ok(true)
}

fn mount(args: &[&str]) -> Result<()> {
    run(Path::new("mount"), args, COMMAND_TIMEOUT)?.ok().map(drop)
}
