//! Rolling upgrade under load, by the procedure of docs/cluster.md.
//!
//! A node is stopped, the new release is started on its data directory, and the next node follows once
//! `members` shows it alive. The "new release" is the same program; compatibility between releases is tested
//! in `coordinator/src/raft/upgrade.rs`.
//!
//! The invariants are asserted here. Durations are measured only for the benchmark.

use super::checks;
use super::history::{ExcludedAddresses, History, HistoryEvent, HistoryEventKind, Recorder};
use super::site::{AccidentSite, RATE};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::wait;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often a device is read (`cluster::settings`).
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// The measurements of a rolling upgrade.
#[derive(Debug, Clone, Default)]
pub struct UpgradeReport {
    /// Readings that reached the Web Admin.
    pub readings: u64,
    /// For each stop of a node, the time until all its units had a running owner again.
    pub unowned: Vec<Duration>,
    /// For each reading, how much more than the read interval had passed since its device's previous one.
    pub late: Vec<Duration>,
    /// For each stop of a node, the time from the signal to the exit of its process.
    pub stopping: Vec<Duration>,
    /// What the checks counted.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Upgrades all nodes of a working cluster in turn, `rounds` times, and checks the recorded history. Without
/// network namespaces, skips the test and returns `None`.
pub fn run(nodes: usize, rounds: usize) -> Result<Option<UpgradeReport>> {
    let Some(mut site) = AccidentSite::start(nodes, 1)? else { return Ok(None) };
    let started_at = site.wires.switch().started_at();
    let addresses = site.exclude_some_addresses()?;
    let excluded = Some(ExcludedAddresses { since: started_at.elapsed(), addresses });
    let mut history = History { rate: u64::from(RATE), excluded, ..History::default() };
    site.converge()?;

    let recorder = Recorder::start(started_at, &site.directories()?);
    let mut stops = Vec::new();
    for _ in 0..rounds {
        for name in site.nodes.clone() {
            stops.push(upgrade_node(&mut site, &recorder, name)?);
        }
    }
    site.converge()?;

    history.events = recorder.end();
    super::collect_final_state(&mut site, &mut history)?;
    let counts = checks::all(&history)?;

    let unowned = stops.iter().map(|stop| time_unowned(&history.events, &stop.node, stop.exited_at));
    let report = UpgradeReport {
        readings: history.upstream.len() as u64,
        unowned: unowned.collect::<Result<_>>()?,
        late: reading_delays(&history),
        stopping: stops.iter().map(|stop| stop.took).collect(),
        counts,
    };
    site.cluster.finish()?;
    Ok(Some(report))
}

/// One stop of a node for its upgrade.
struct NodeStop {
    node: String,
    /// From the signal to the exit of the process.
    took: Duration,
    /// Since the start of the run.
    exited_at: Duration,
}

/// Stops a node, waits until other nodes own its units, and starts it again.
fn upgrade_node(site: &mut AccidentSite, recorder: &Recorder, name: String) -> Result<NodeStop> {
    let fault = |is_active| HistoryEventKind::Fault { description: format!("upgrade of {name}"), is_active };
    recorder.note("", fault(true));

    let signalled = Instant::now();
    site.cluster.stop(&name)?;
    let took = signalled.elapsed();
    let exited_at = site.wires.switch().started_at().elapsed();

    // A node that restarted at once would have its units back before the cluster noticed its absence.
    wait(&format!("the units of {name} to be with others"), TRANSITION_TIMEOUT, || {
        time_unowned(&recorder.events(), &name, exited_at).map(drop)
    })?;

    site.cluster.restart(&name)?;
    recorder.note(&name, HistoryEventKind::Started);
    site.cluster.await_all_alive().with_context(|| format!("after the upgrade of {name}"))?;
    recorder.note("", fault(false));
    Ok(NodeStop { node: name, took, exited_at })
}

/// The time from the exit of the node `stopped` until some node reported a new owner for the last of its units.
/// Zero if all units had moved before the exit.
///
/// # Errors
/// While a unit still belongs to the stopped node, or has no owner.
fn time_unowned(events: &[HistoryEvent], stopped: &str, exited_at: Duration) -> Result<Duration> {
    let is_restart = |event: &HistoryEvent| {
        event.node == stopped && event.kind == HistoryEventKind::Started && event.at > exited_at
    };
    let is_absent = |owner: &str| owner == stopped || owner.is_empty();

    // The owner and epoch of each unit's latest grant.
    let mut grants: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    let mut last_takeover = exited_at;
    for event in events.iter().take_while(|event| !is_restart(event)) {
        let HistoryEventKind::Unit { unit, owner, epoch } = &event.kind else { continue };
        let grant = grants.entry(unit).or_insert((owner, *epoch));
        let (known_owner, known_epoch) = *grant;
        if *epoch > known_epoch {
            if is_absent(known_owner) {
                last_takeover = last_takeover.max(event.at);
            }
            *grant = (owner, *epoch);
        }
    }

    ensure!(!grants.is_empty(), "no unit was seen");
    let unowned: Vec<_> = grants.iter().filter(|(_, (owner, _))| is_absent(owner)).collect();
    ensure!(unowned.is_empty(), "nobody works on {unowned:?}");
    Ok(last_takeover - exited_at)
}

/// By how much the gap between two consecutive readings of a device exceeds [`READ_INTERVAL`], for all gaps, sorted.
fn reading_delays(history: &History) -> Vec<Duration> {
    let mut times_by_device: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for reading in &history.upstream {
        times_by_device.entry(&reading.device).or_default().push(reading.at);
    }

    let mut delays = Vec::new();
    for times in times_by_device.values_mut() {
        times.sort();
        delays.extend(times.windows(2).map(|pair| (pair[1] - pair[0]).saturating_sub(READ_INTERVAL)));
    }
    delays.sort();
    delays
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accidents::history::UpstreamReading;

    #[test]
    #[ignore = "full tier"]
    fn address_range_counts_as_unowned_from_its_owners_exit_until_it_is_reassigned() {
        let unit = |at: u64, owner: &str, epoch| HistoryEvent {
            at: Duration::from_millis(at),
            node: "n3".to_owned(),
            kind: HistoryEventKind::Unit { unit: "u".to_owned(), owner: owner.to_owned(), epoch },
        };
        let gap = |events: &[HistoryEvent]| {
            time_unowned(events, "n1", Duration::from_secs(1)).ok().map(|gap| gap.as_millis())
        };
        let started = HistoryEvent {
            at: Duration::from_secs(3),
            node: "n1".to_owned(),
            kind: HistoryEventKind::Started,
        };

        assert_eq!(
            gap(&[unit(10, "n1", 1), unit(1_400, "n2", 2), started.clone(), unit(4_000, "n1", 3)]),
            Some(400)
        );
        assert_eq!(gap(&[unit(10, "n1", 1), unit(900, "n2", 2)]), Some(0), "it had been given away before");
        assert_eq!(gap(&[unit(10, "n1", 1), unit(1_100, "", 2), unit(2_000, "n2", 3)]), Some(1_000));
        assert_eq!(gap(&[unit(10, "n1", 1), started, unit(60_000, "n2", 2)]), None, "nobody took it over");
        assert!(time_unowned(&[], "n1", Duration::ZERO).is_err());
    }

    #[test]
    #[ignore = "full tier"]
    fn upgrade_test_measures_reading_delay_as_the_gap_beyond_the_read_interval() {
        let stored = |seq: u64, at| UpstreamReading {
            id: seq.to_string(),
            seq,
            device: "d".to_owned(),
            at: Duration::from_secs(at),
        };
        let upstream = vec![stored(1, 100), stored(3, 123), stored(2, 110)];
        let history = History { upstream, ..History::default() };

        assert_eq!(reading_delays(&history), [Duration::ZERO, Duration::from_secs(3)]);
    }
}
