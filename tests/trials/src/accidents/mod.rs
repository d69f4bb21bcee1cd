//! Fault injection ("accidents") for clusters of real processes in network namespaces.
//!
//! This covers what the simulation (`tests/sim`) cannot run: kernels, RocksDB, TLS, gRPC and the real Web
//! Admin. Nodes, Web Admin and devices run in namespaces ([`site`], [`wires`]) that a user-space Ethernet
//! switch joins ([`switch`]). Each round has every kind of accident, some of them overlapping, as the seed
//! decides ([`schedule`]). The run is recorded ([`history`]), and the invariants are functions over that
//! history ([`checks`]).
//!
//! A seed repeats the schedule and the switch's losses, but not the host's scheduling, so no two runs are
//! identical.
//!
//! API: [`run`] takes [`AccidentOptions`] and returns an [`AccidentReport`]; [`upgrade::run`] runs a rolling
//! upgrade under load; [`trials`] has the long-lasting faults.

pub mod checks;
pub mod history;
pub mod schedule;
pub mod site;
pub mod switch;
pub mod trials;
pub mod upgrade;
pub mod wires;

use anyhow::{Context, Result, ensure};
use history::{ExcludedAddresses, History, HistoryEventKind, Recorder};
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::{print_stderr, wait};
use schedule::{Accident, PlannedAccident, Victim};
use site::{AccidentSite, ActiveAccident};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A run must see at least this many claims under which the Web Admin accepted a link.
const MIN_CLAIMS: usize = 4;

/// Seed, duration and cluster size of a run.
#[derive(Debug, Clone, Copy)]
pub struct AccidentOptions {
    /// Seeds the schedule and the switch's packet loss.
    pub seed: u64,
    /// No new round starts after this time. At least one round runs.
    pub lasts: Duration,
    pub nodes: usize,
}

/// The event counts of a successful run.
#[derive(Debug, Clone, Default)]
pub struct AccidentReport {
    /// How often each kind of accident or observation occurred.
    pub counts: BTreeMap<String, u64>,
    /// The kinds of accidents that this host cannot provide.
    pub left_out: Vec<&'static str>,
}

impl AccidentReport {
    /// Which events were too rare for the run to prove anything, if any.
    #[must_use]
    pub fn too_little_activity(&self) -> Option<String> {
        let minimums = [
            ("claims", MIN_CLAIMS as u64),
            ("grants", 12),
            ("looks at nodes", 300),
            ("links accepted", 3),
            ("readings upstream", 400),
            ("readings that nodes showed", 800),
            ("tables compared", 4),
            ("packets to devices", 2_000),
            ("frames refused by a cut", 50),
            ("frames lost", 10),
            ("frames delayed", 100),
        ];
        let kinds = schedule::kinds().into_iter().filter(|kind| !self.left_out.contains(kind));

        let mut too_rare = Vec::new();
        for (name, minimum) in minimums.into_iter().chain(kinds.map(|kind| (kind, 1))) {
            let count = self.counts.get(name).copied().unwrap_or(0);
            if count < minimum {
                too_rare.push(format!("{name}: {count}, not {minimum}"));
            }
        }

        (!too_rare.is_empty()).then(|| format!("not run: {}", too_rare.join("; ")))
    }
}

/// Injects faults into a cluster until the time is up, then checks the recorded history. Without network namespaces,
/// skips the test and returns `None`.
///
/// # Errors
/// A violated invariant. The error names the file to which the history was written.
pub fn run(options: &AccidentOptions) -> Result<Option<AccidentReport>> {
    ensure!(options.nodes >= 3, "fewer than three nodes have no majority to lose");
    let Some(mut site) = AccidentSite::start(options.nodes, options.seed)? else { return Ok(None) };

    let started_at = site.wires.switch().started_at();
    let recorder = Recorder::start(started_at, &site.directories()?);
    let mut report = AccidentReport { left_out: site.skipped_kinds(), ..AccidentReport::default() };
    let mut history = History { rate: u64::from(site::RATE), ..History::default() };
    let rounds = run_rounds(&mut site, &recorder, options, &mut report, &mut history);

    // Recording ends before the Web Admin's readings are listed, because every recorded one must be among them.
    history.events = recorder.end();
    let collected = rounds.and_then(|()| collect_final_state(&mut site, &mut history));
    match collected.and_then(|()| checks::all(&history)) {
        Ok(counts) => report.counts.extend(counts.into_iter().map(|(name, count)| (name.to_owned(), count))),
        Err(error) => {
            let file = std::env::temp_dir().join(format!("quire-accidents-{}.history", options.seed));
            history::write(&history.events, &file)?;
            return Err(error.context(format!("seed {}; the history is {}", options.seed, file.display())));
        }
    }

    count_frames(&site, &history, &mut report);
    site.cluster.finish()?;
    Ok(Some(report))
}

/// Runs rounds of accidents. The cluster must converge after each.
fn run_rounds(
    site: &mut AccidentSite,
    recorder: &Recorder,
    options: &AccidentOptions,
    report: &mut AccidentReport,
    history: &mut History,
) -> Result<()> {
    let started_at = site.wires.switch().started_at();
    let addresses = site.exclude_some_addresses()?;
    history.excluded = Some(ExcludedAddresses { since: started_at.elapsed(), addresses });

    let start = Instant::now();
    let mut round = 0;
    loop {
        // The accidents must hit while a sweep is running.
        site.cluster.quire_any(&["sweep"])?.ok()?;
        run_round(site, recorder, options, round, report).with_context(|| format!("round {round}"))?;

        let healed = Instant::now();
        site.converge().with_context(|| format!("after round {round}"))?;
        print_stderr(&format!(
            "round {round}: in order {:.1} s after the last accident, {:.0} s in all",
            healed.elapsed().as_secs_f64(),
            start.elapsed().as_secs_f64()
        ));

        round += 1;
        if start.elapsed() >= options.lasts {
            return force_failovers(site, recorder);
        }
    }
}

/// Kills the leader at least once, and again until the run has [`MIN_CLAIMS`]. A scheduled accident lasts a fixed
/// time, which on a busy machine can end before the election. Here the leader stays down until a successor has the
/// link.
fn force_failovers(site: &mut AccidentSite, recorder: &Recorder) -> Result<()> {
    let missing = MIN_CLAIMS.saturating_sub(count_linked_claims(site, recorder)?).max(1);
    for _ in 0..missing {
        let before = count_linked_claims(site, recorder)?;
        let kill = PlannedAccident {
            at: Duration::ZERO,
            duration: Duration::ZERO,
            victim: Victim::Leader,
            accident: Accident::Killed,
        };

        let accident = site.begin(&kill, recorder)?.context("no node runs")?;
        wait("a successor with the link", TRANSITION_TIMEOUT, || {
            ensure!(count_linked_claims(site, recorder)? > before, "still {before} claims");
            Ok(())
        })?;

        site.end(&accident, recorder)?;
        site.converge()?;
    }
    Ok(())
}

/// The number of claims that a node reported and under which the Web Admin accepted a link.
fn count_linked_claims(site: &AccidentSite, recorder: &Recorder) -> Result<usize> {
    let (links, _) = history::parse_admin_log(&std::fs::read_to_string(site.cluster.log_of("admin"))?);
    let claims = recorder.events().into_iter().filter_map(|event| match event.kind {
        HistoryEventKind::Status { claim, .. } if links.iter().any(|link| link.epoch == claim) => Some(claim),
        _ => None,
    });
    Ok(claims.collect::<BTreeSet<_>>().len())
}

fn run_round(
    site: &mut AccidentSite,
    recorder: &Recorder,
    options: &AccidentOptions,
    round: u64,
    report: &mut AccidentReport,
) -> Result<()> {
    let start = Instant::now();
    let mut planned = schedule::plan_round(options.seed, round, options.nodes).into_iter().peekable();
    let mut active: Vec<ActiveAccident> = Vec::new();

    while planned.peek().is_some() || !active.is_empty() {
        let now = start.elapsed();
        // If this loop is late, what was to end first still does. Otherwise the next victim may be down.
        while let Some(next) =
            planned.next_if(|next| next.at <= now && active.iter().all(|other| other.until > next.at))
        {
            if let Some(accident) = site.begin(&next, recorder).with_context(|| format!("{next:?}"))? {
                *report.counts.entry(next.accident.kind().to_owned()).or_default() += 1;
                active.push(accident);
            }
        }

        let (expired, remaining) =
            active.into_iter().partition::<Vec<_>, _>(|accident| accident.until <= now);
        active = remaining;
        for accident in expired {
            site.end(&accident, recorder).with_context(|| format!("the end of {accident:?}"))?;
        }

        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Kills all nodes, then collects their databases and what the Web Admin, the switch and the devices saw.
fn collect_final_state(site: &mut AccidentSite, history: &mut History) -> Result<()> {
    history.devices = site.devices.stats()?;
    site.await_all_upstream()?;

    for name in site.nodes.clone() {
        site.cluster.kill(&name)?;
    }
    for name in site.nodes.clone() {
        site.capture_database(&name)?;
    }
    history.databases = std::mem::take(&mut site.databases).into();

    history.upstream = history::parse_readings(&site.cluster.admin_list("readings")?);
    let log = std::fs::read_to_string(site.cluster.log_of("admin")).context("read the Web Admin's log")?;
    (history.links, history.duplicate_log_lines) = history::parse_admin_log(&log);

    let switch = site.wires.switch();
    history.requests = switch.requests();
    history.responses = switch.responses();
    Ok(())
}

fn count_frames(site: &AccidentSite, history: &History, report: &mut AccidentReport) {
    let counts = site.wires.switch().counts();
    for (name, count) in [
        ("frames carried", counts.carried),
        ("frames delayed", counts.delayed),
        ("frames lost", counts.lost),
        ("frames refused by a cut", counts.cut),
        ("frames dropped", counts.dropped),
        ("questions that met another node's", history.devices.crowded),
    ] {
        report.counts.insert(name.to_owned(), count);
    }
}
