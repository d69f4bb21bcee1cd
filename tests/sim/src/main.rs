//! Deterministic simulation of whole clusters under virtual time.
//!
//! A run follows from one seed. It uses one thread and a clock that jumps to the next event. The same seed
//! gives the same trace, which a test verifies. A run in which too little happened counts as not run.
//!
//! Real code:
//!
//! - openraft, with the node's own timing.
//! - Everything that the coordinator decides: `state::apply`, planner, scheduler, sweep coverage, claim,
//!   outbox and its window, membership, fast elections and log retention.
//! - From the node: the leader task (`leader::task`), the health task (`cluster::health`), admission
//!   (`cluster::admission`), proposals (`cluster::raft::propose`), the change feed, the spool, and the reading of
//!   outbox entries.
//! - The collector with its searches, reads, reach probes and stand-ins, down to the SNMP engine's packets.
//!
//! Simulated, because the real parts need sockets or RocksDB:
//!
//! - The node's other tasks, and the I/O of the real ones, in [`node`]. Each module there names the one that it
//!   mirrors.
//! - The network ([`net`]), which loses and delays messages and cuts links in one direction or both.
//! - The printers, and the routers and firewalls before them ([`site`]).
//! - The disks ([`disk`]), which lose what was not synced.
//! - The Web Admin, whose database is replaced by its rules (`node::upstream`).
//!
//! [`faults`] injects the faults, and [`checks`] sees every process and verifies the invariants. RocksDB, TLS, gRPC
//! and the real versions of the simulated tasks are covered by `tests/tests/e2e/cluster.rs` and `recovery.rs` instead.

pub mod checks;
mod cli;
pub mod disk;
pub mod faults;
pub mod net;
pub mod node;
pub mod partial;
pub mod plan;
pub mod runtime;
pub mod scenario;
pub mod site;
#[cfg(test)]
mod tests;
pub mod watch;
pub mod world;

use std::collections::BTreeMap;

use checks::Checks;
use parking_lot::Mutex;
use plan::RunParams;
use world::SimWorld;

fn main() -> std::process::ExitCode {
    cli::main()
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimReport {
    pub seed: u64,
    /// The hash of everything that happened.
    pub trace: u64,
    /// How often each event occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// The readable log; empty unless it was requested.
    pub lines: Vec<String>,
    /// Seconds of random faults.
    pub seconds: u64,
}

impl SimReport {
    /// Why the run failed, if it did: an invariant was violated, or too little happened.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.violation.clone().or_else(|| self.too_little_activity())
    }

    /// Why the run counts as not run, if it does: too little traffic or too few faults.
    fn too_little_activity(&self) -> Option<String> {
        let minutes = self.seconds / 60;
        let minimums = [
            ("faults", minutes),
            ("entries applied", 100 * minutes),
            ("readings upstream", 5 * minutes),
            ("states compared", 50 * minutes),
            ("ownership checked", minutes / 2),
            ("printers read by the nearest", 1),
            ("runs that ended whole", 1),
        ];

        let count_of = |event: &str| self.counts.get(event).copied().unwrap_or(0);
        let (event, minimum) = minimums.into_iter().find(|(event, minimum)| count_of(event) < *minimum)?;
        Some(format!("only {} {event}, {minimum} are the least", count_of(event)))
    }
}

/// Runs a fixed scenario in a new world.
pub fn run_scenario<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    seed: u64,
    scenario: impl FnOnce(SimWorld) -> F,
) -> T {
    let world = SimWorld::new(Checks::default(), RunParams::new(seed, 0));
    let running = scenario(world.clone());

    runtime::block_on(seed, async move {
        let result = running.await;
        world.close();
        result
    })
}

/// Runs pairs of a seed and its minutes of faults on `jobs` threads, and calls `on_report` as each run ends.
pub fn run_all(
    seeds: impl Iterator<Item = (u64, u64)> + Send,
    jobs: usize,
    keep_log: bool,
    on_report: impl Fn(&SimReport) + Sync,
) -> Vec<SimReport> {
    let seeds = Mutex::new(seeds);
    let reports = Mutex::new(Vec::new());

    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    // A `while let` would hold the lock during the whole run.
                    let next = seeds.lock().next();
                    let Some((seed, minutes)) = next else { return };

                    let report = run(seed, minutes * 60, keep_log);
                    on_report(&report);
                    reports.lock().push(report);
                }
            });
        }
    });

    reports.into_inner()
}

/// The event counts of all these runs, added up.
#[must_use]
pub fn total_counts(reports: &[SimReport]) -> BTreeMap<&'static str, u64> {
    let mut total = BTreeMap::new();
    for (event, count) in reports.iter().flat_map(|report| &report.counts) {
        *total.entry(*event).or_default() += count;
    }
    total
}

/// Runs a seed with `seconds` of faults. With `keep_log`, the report includes the readable log.
#[must_use]
pub fn run(seed: u64, seconds: u64, keep_log: bool) -> SimReport {
    let checks = if keep_log { Checks::with_log() } else { Checks::default() };
    let world = SimWorld::new(checks.clone(), RunParams::new(seed, seconds));

    let task_world = world.clone();
    runtime::block_on(seed, async move {
        scenario::run(task_world.clone()).await;
        task_world.close();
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
