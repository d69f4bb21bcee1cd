//! Control of the node's service and programs, behind a trait so that tests need no service manager.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quire_platform::update;
use quire_release::Version;

/// A virus scanner may read a new program before its first start.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);
const VERSION_POLL: Duration = Duration::from_millis(20);

pub(crate) trait NodeService {
    fn stop(&self) -> io::Result<()>;
    fn start(&self) -> io::Result<()>;
    /// The id of the service's process, if it has one.
    fn process(&self) -> io::Result<Option<u32>>;
    /// Whether the service has no process for a reason other than a failure.
    fn is_stopped(&self) -> bool;
    fn version_of(&self, program: &Path) -> Result<Version>;
}

/// The service of systemd or Windows.
pub(crate) struct SystemService;

impl NodeService for SystemService {
    fn stop(&self) -> io::Result<()> {
        update::stop_node()
    }

    fn start(&self) -> io::Result<()> {
        update::start_node()
    }

    fn process(&self) -> io::Result<Option<u32>> {
        update::node_process()
    }

    fn is_stopped(&self) -> bool {
        update::is_node_stopped().unwrap_or(false)
    }

    fn version_of(&self, program: &Path) -> Result<Version> {
        run_for_version(program).with_context(|| format!("{} --version", program.display()))
    }
}

fn run_for_version(program: &Path) -> Result<Version> {
    let mut command = Command::new(program);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;

    let began = Instant::now();
    while child.try_wait()?.is_none() {
        if began.elapsed() > VERSION_TIMEOUT {
            child.kill()?;
            child.wait()?;
            bail!("no answer in {} s", VERSION_TIMEOUT.as_secs());
        }
        std::thread::sleep(VERSION_POLL);
    }

    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{} {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_whitespace().nth(1).context("no version in its output")?.parse()?)
}
