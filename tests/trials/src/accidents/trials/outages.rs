//! Trials with a fault of the whole site: slow shared storage, or the loss of the quorum.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;

use super::site::{TrialSite, poll, text};
use quire_tests::cluster::{COMMAND_TIMEOUT, ProgramPlacement};
use quire_tests::process::run;

const SLOW_DISK_SOURCE: &str = include_str!("slow_disk.c");

/// Returns a working site, and the file that holds the delay of all its disks in milliseconds.
fn with_slow_disks(nodes: usize) -> Result<(TrialSite, PathBuf)> {
    let mut site = TrialSite::wire(nodes)?;
    let [source, library, delay_file] =
        ["slow.c", "slow.so", "slow.ms"].map(|name| site.cluster.scratch(name));
    std::fs::write(&source, SLOW_DISK_SOURCE)?;
    let [input, output] = [&source, &library].map(|path| path.display().to_string());
    run(Path::new("cc"), &["-shared", "-fPIC", "-o", &output, &input], COMMAND_TIMEOUT)?.ok()?;

    // The tests' own clock may be a preloaded library too.
    let preload = format!("{output} {}", std::env::var("LD_PRELOAD").unwrap_or_default());
    let environment =
        vec![("LD_PRELOAD".to_owned(), preload.into()), ("SLOW_DISK_FILE".to_owned(), delay_file.clone())];
    for name in &site.nodes {
        let placement = ProgramPlacement { environment: environment.clone(), ..site.wires.placement(name)? };
        site.cluster.set_placement(name, placement);
    }

    site.form(&vec![&[][..]; nodes - 1], nodes)?;
    site.start_work(false)?;
    Ok((site, delay_file))
}

/// Every fsync takes `sync_ms`. Readings must arrive without an election. With `kills_leader`, they must also arrive
/// after the leader is killed.
pub(super) fn slow_storage(nodes: usize, sync_ms: u64, kills_leader: bool) -> Result<Duration> {
    let (mut site, delay_file) = with_slow_disks(nodes)?;
    let term = site.cluster.status()?.term;

    std::fs::write(&delay_file, sync_ms.to_string())?;
    let took = site.await_readings()?;
    ensure!(site.cluster.status()?.term == term, "there was an election");

    if kills_leader {
        site.cluster.kill("n1")?;
        site.await_readings()?;
    }

    std::fs::remove_file(&delay_file)?;
    site.finish(if kills_leader { "n2" } else { "n1" }).map(|()| took)
}

/// Two of three nodes are off. The survivor must read all printers, and deliver those readings later.
pub(super) fn quorum_lost() -> Result<Duration> {
    let mut site = TrialSite::of_three(false)?;
    site.cluster.kill("n1")?;
    site.cluster.kill("n2")?;
    let lost_at = Timestamp::now();

    poll("n3 to stand in", || {
        let log = std::fs::read_to_string(site.cluster.log_of("n3"))?;
        ensure!(log.contains("also reads the printers"), "it does not");
        Ok(())
    })?;
    // A node without a quorum shows no new readings, so there is nothing to poll for one read interval.
    std::thread::sleep(Duration::from_secs(12));
    let outage = lost_at..Timestamp::now();

    site.cluster.restart("n1")?;
    site.cluster.restart("n2")?;
    poll("the outage's readings of all printers at the Web Admin", || {
        let readings = site.cluster.admin_list("readings")?;
        let during =
            readings.iter().filter(|row| text(row, "at").parse().is_ok_and(|at| outage.contains(&at)));
        let printers: BTreeSet<&str> = during.map(|row| text(row, "device")).collect();
        ensure!(printers.len() == 24, "{} of 24 came", printers.len());
        Ok(())
    })?;

    let took = site.await_readings()?;
    let events = site.cluster.list(&["events"])?;
    ensure!(events.iter().all(|event| !text(event, "kind").contains("reset")), "{events:?}");
    site.finish("n3").map(|()| took)
}
