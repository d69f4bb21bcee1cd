//! Whole clusters under virtual time, from one seed: real openraft over a simulated network and disks that tear, the real
//! state machine, planner, roster, claim, outbox and fencing, and everything that can break.
//!
//! What is real: openraft with the node's own timing; everything that the coordinator decides; who may take part
//! (`admission`, `register`), the feed of changes, the handover of units and the outbox's entries of the node. What
//! stands in for the node's shell, because it needs sockets and RocksDB: the tasks that call these (`duties`, `collect`,
//! `site`, `presence`, `propose`, `volume`), the disk, the network and the Web Admin's database. Each names the file that it follows.
//!
//! A seed is a run: the same seed gives the same trace, which a test holds. A run in which too little happened counts
//! as not run.

pub mod checks;
pub mod disk;
pub mod faults;
pub mod net;
pub mod node;
pub mod plan;
pub mod runtime;
pub mod scenario;
#[cfg(test)]
mod tests;
pub mod watch;
pub mod world;

use std::collections::BTreeMap;
use std::sync::Mutex;

use checks::Checks;
use plan::RunParams;
use world::SimWorld;

/// What a run came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimReport {
    /// Which.
    pub seed: u64,
    /// Of everything that happened.
    pub trace: u64,
    /// How often what happened.
    pub counts: BTreeMap<&'static str, u64>,
    /// What did not hold, first.
    pub violation: Option<String>,
    /// The trace, where it was wanted.
    pub lines: Vec<String>,
    /// How long the world turned, seconds.
    pub seconds: u64,
}

impl SimReport {
    /// What was wrong with the run, if anything: something did not hold, or too little happened.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.violation.clone().or_else(|| self.too_little_activity())
    }

    /// Why the run counts as not run, if it does: too little traffic or too few faults.
    fn too_little_activity(&self) -> Option<String> {
        let minutes = self.seconds / 60;
        let least = [
            ("faults", minutes),
            ("entries applied", 100 * minutes),
            ("readings upstream", 5 * minutes),
            ("states compared", 50 * minutes),
            ("ownership checked", minutes / 2),
            ("runs that ended whole", 1),
        ];
        let counted = |what: &str| self.counts.get(what).copied().unwrap_or(0);
        let low = least.iter().find(|(what, least)| counted(what) < *least);
        low.map(|(what, least)| format!("only {} {what}, {least} are the least", counted(what)))
    }
}

/// Raft's pace on slow and on quick disks.
#[must_use]
pub fn measure_heartbeat(seed: u64) -> checks::heartbeat::HeartbeatReport {
    let world = SimWorld::new(Checks::default(), RunParams::new(seed, 0));
    runtime::block_on(seed, async move {
        let seen = checks::heartbeat::run(world.clone()).await;
        world.close();
        seen
    })
}

/// Runs seeds, each with so many minutes of faults, and so many at a time; `end` hears of each as it ends.
pub fn run_all(
    seeds: impl Iterator<Item = (u64, u64)> + Send,
    jobs: usize,
    told: bool,
    end: impl Fn(&SimReport) + Sync,
) -> Vec<SimReport> {
    let (seeds, reports) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    // In a `while let` the lock would last as long as the run.
                    let next = runtime::lock(&seeds).next();
                    let Some((seed, minutes)) = next else { return };
                    let report = run(seed, minutes * 60, told);
                    end(&report);
                    runtime::lock(&reports).push(report);
                }
            });
        }
    });
    reports.into_inner().unwrap_or_default()
}

/// How often what happened in all of these runs together.
#[must_use]
pub fn total_counts(reports: &[SimReport]) -> BTreeMap<&'static str, u64> {
    let mut total = BTreeMap::new();
    for (what, many) in reports.iter().flat_map(|report| &report.counts) {
        *total.entry(*what).or_default() += many;
    }
    total
}

/// Runs a seed for so many seconds of faults; with `told`, its trace can be read.
#[must_use]
pub fn run(seed: u64, seconds: u64, told: bool) -> SimReport {
    let checks = if told { Checks::with_log() } else { Checks::default() };
    let world = SimWorld::new(checks.clone(), RunParams::new(seed, seconds));
    let whole = world.clone();
    let seconds = runtime::block_on(seed, async move {
        scenario::run(whole.clone()).await;
        let seconds = runtime::elapsed().as_secs();
        whole.close();
        seconds
    });
    drop(world);
    SimReport {
        seed,
        trace: checks.trace_hash(),
        counts: checks.counts(),
        violation: checks.violation(),
        lines: checks.lines(),
        seconds,
    }
}
