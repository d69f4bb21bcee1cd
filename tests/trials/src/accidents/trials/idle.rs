//! Measurement of what the nodes of an idle site send, receive and write.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::site::{RANGES, Skipped, TrialSite, poll};
use quire_tests::cluster::settings;

/// Longer than a cluster takes to become steady after its last change.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(40);

/// One node's bytes per day.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleCost {
    /// Ethernet frames in both directions.
    pub traffic: u64,
    /// What the kernel counts as the process's writes to storage.
    pub disk: u64,
}

/// Measures the leader, a voting follower and a learner in a cluster of `nodes` with three voters. Returns `None`
/// without network namespaces.
pub fn idle_costs(nodes: usize, time: Duration) -> Result<Option<[IdleCost; 3]>> {
    let mut site = match TrialSite::wire(nodes) {
        Err(error) if error.is::<Skipped>() => return Ok(None),
        wired => wired?,
    };

    let flags: Vec<&[&str]> =
        (2..=nodes).map(|number| if number <= 3 { &[][..] } else { &["--vote", "never"] }).collect();
    site.form(&flags, 3)?;
    site.start_work(false)?;

    site.cluster.apply(&settings(&RANGES, 161, 2_000).replace("\"10s\"", "\"24h\""))?;
    poll("the end of the sweep", || {
        ensure!(site.cluster.list(&["status"])?[0]["sweeps"]["units"] == 0, "it runs");
        Ok(())
    })?;
    std::thread::sleep(SETTLE_TIME);

    let counters = |name| byte_counters(site.cluster.node(name)?.process_id().context("it does not run")?);
    let measure = || ["n1", "n2", "n4"].into_iter().map(counters).collect::<Result<Vec<_>>>();
    let start = Instant::now();
    let before = measure()?;
    std::thread::sleep(time);
    let after = measure()?;

    let per_day = |bytes: u64| (bytes as f64 * 86_400.0 / start.elapsed().as_secs_f64()) as u64;
    let costs = [0, 1, 2].map(|node| IdleCost {
        traffic: per_day(after[node].traffic - before[node].traffic),
        disk: per_day(after[node].disk - before[node].disk),
    });
    site.cluster.finish().map(|()| Some(costs))
}

/// A process's byte counters since its start. The traffic is that of `lan0` in its namespace.
pub fn byte_counters(process: u32) -> Result<IdleCost> {
    let numbers = |file: &str, label: &str| -> Result<Vec<u64>> {
        let text = std::fs::read_to_string(format!("/proc/{process}/{file}"))?;
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(label))
            .with_context(|| format!("no {label}"))?;
        line.split_whitespace().map(|number| Ok(number.parse()?)).collect()
    };

    let interface = numbers("net/dev", "lan0:")?;
    Ok(IdleCost { traffic: interface[0] + interface[8], disk: numbers("io", "write_bytes:")?[0] })
}
