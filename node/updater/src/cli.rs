//! The command line of `quire-updater`, and the service's loop.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Parser};
use jiff::{SignedDuration, Timestamp};
use quire_platform::{files, update};
use quire_release::PublisherKey;

use crate::UpdaterPolicy;
use crate::installer::ReleaseInstaller;
use crate::journal::UpdateJournal;
use crate::programs::ProgramFiles;
use crate::protocol::{POLICY_FILE, updater_dir, write_json};
use crate::service::SystemService;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
const LOCK_FILE: &str = "lock";
const DEFAULT_TRIAL_SECONDS: u32 = 15 * 60;
const DEFAULT_SETTLE_SECONDS: u32 = 60;
const MAX_SECONDS: u32 = 24 * 60 * 60;

/// Installs signed releases on this machine's Quire node, and rolls back those that fail.
#[derive(Parser)]
#[command(name = "quire-updater", version)]
enum UpdaterCommand {
    /// Trust a publisher, and let the Web Admin roll its releases out to this node.
    Enable(EnableArgs),
    /// Stop trusting all publishers, or one. An update in progress is finished.
    Disable {
        /// Only this publisher's key.
        #[arg(long)]
        key: Option<PublisherKey>,
    },
    /// Show the trusted keys and the latest update.
    Status,
    /// Run as the service.
    Run,
}

#[derive(Args)]
struct EnableArgs {
    /// The publisher's key, from its file publisher.pub. Adds to the keys that are already trusted. Repeat the option
    /// for a spare key, or separate the keys with a comma.
    #[arg(long, value_delimiter = ',')]
    key: Vec<PublisherKey>,
    /// The node's data directory, if its service does not use the default.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// The time that a new release has to become healthy; 15m until changed.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    trial: Option<u32>,
    /// The time for which it must then stay healthy; 1m until changed.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    settle: Option<u32>,
    /// Do not start the updater's service, for example while building a machine image.
    #[arg(long)]
    no_start: bool,
}

fn parse_seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = text.parse::<SignedDuration>().ok().and_then(|time| u32::try_from(time.as_secs()).ok());
    seconds
        .filter(|seconds| (1..=MAX_SECONDS).contains(seconds))
        .ok_or("write a duration from 1s to 24h, such as 15m")
}

/// Runs the command that the process's arguments name.
pub fn run_command() -> Result<()> {
    let directory = updater_dir();
    match UpdaterCommand::parse() {
        UpdaterCommand::Enable(args) => enable(&directory, args)?,
        UpdaterCommand::Disable { key } => disable(&directory, key)?,
        UpdaterCommand::Status => {}
        UpdaterCommand::Run => {
            return Ok(update::run_updater_service(|| {
                serve().map_err(|error| io::Error::other(format!("{error:#}")))
            })?);
        }
    }

    print_status(&directory)
}

fn enable(directory: &Path, args: EnableArgs) -> Result<()> {
    let mut policy = UpdaterPolicy::load(directory)?.unwrap_or_else(|| UpdaterPolicy {
        keys: Vec::new(),
        data_dir: update::node_data_dir(),
        trial_seconds: DEFAULT_TRIAL_SECONDS,
        settle_seconds: DEFAULT_SETTLE_SECONDS,
    });

    for key in args.key {
        if !policy.keys.contains(&key) {
            policy.keys.push(key);
        }
    }
    ensure!(
        !policy.keys.is_empty(),
        "no publisher is trusted yet; add --key with the text of its publisher.pub"
    );

    if let Some(data_dir) = args.data_dir {
        ensure!(data_dir.is_dir(), "--data-dir: {} is not a directory", data_dir.display());
        policy.data_dir = std::path::absolute(data_dir)?;
    }
    policy.trial_seconds = args.trial.unwrap_or(policy.trial_seconds);
    policy.settle_seconds = args.settle.unwrap_or(policy.settle_seconds);

    store_policy(directory, &policy)?;
    if !args.no_start {
        update::start_updater().context("the key is stored, but the updater's service does not start")?;
    }
    Ok(())
}

fn disable(directory: &Path, key: Option<PublisherKey>) -> Result<()> {
    let Some(mut policy) = UpdaterPolicy::load(directory)? else { return Ok(()) };
    if let Some(key) = key {
        ensure!(policy.keys.contains(&key), "this key is not trusted; `quire-updater status` lists the keys");
        policy.keys.retain(|trusted| *trusted != key);
    } else {
        policy.keys.clear();
    }

    store_policy(directory, &policy)
}

fn store_policy(directory: &Path, policy: &UpdaterPolicy) -> Result<()> {
    prepare_directory(directory)?;
    write_json(directory, POLICY_FILE, policy)
        .with_context(|| format!("cannot write to {}", directory.display()))
}

fn prepare_directory(directory: &Path) -> Result<()> {
    update::prepare_updater_dir(directory)
        .with_context(|| format!("cannot use {}, which needs root or an administrator", directory.display()))
}

fn print_status(directory: &Path) -> Result<()> {
    let mut out = io::stdout().lock();
    if let Some(policy) = UpdaterPolicy::load(directory)?.filter(|policy| !policy.keys.is_empty()) {
        writeln!(out, "Updates are on for the node in {}.", policy.data_dir.display())?;
        for key in &policy.keys {
            writeln!(out, "Trusted publisher: {key}")?;
        }
        let UpdaterPolicy { trial_seconds, settle_seconds, .. } = policy;
        writeln!(
            out,
            "A release must be healthy within {trial_seconds} s, and stay so for {settle_seconds} s."
        )?;
    } else {
        writeln!(out, "Updates are off. To turn them on: quire-updater enable --key KEY")?;
    }

    if let Some(entry) = UpdateJournal::in_directory(directory).read()? {
        writeln!(out, "Latest update: {}", entry.status)?;
    }
    Ok(())
}

fn serve() -> Result<()> {
    let directory = updater_dir();
    prepare_directory(&directory)?;
    let lock = files::open_private(&directory.join(LOCK_FILE))?;
    lock.try_lock().context("the updater is already running")?;

    let own_path = std::env::current_exe()?;
    let programs =
        ProgramFiles::in_directory(own_path.parent().context("the updater's path has no directory")?);
    let mut installer = ReleaseInstaller::open(SystemService, &directory, programs)?;

    let mut logged = None;
    loop {
        let problem = installer.step(Timestamp::now()).err().map(|error| format!("{error:#}"));
        if problem != logged
            && let Some(text) = &problem
        {
            update::log(text);
        }
        logged = problem;
        std::thread::sleep(STEP_INTERVAL);
    }
}
