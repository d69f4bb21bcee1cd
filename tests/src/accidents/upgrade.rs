//! Rolling upgrade under load, by the procedure of docs/cluster.md.
//!
//! A node is stopped, the new release is started on its data directory, and the next node follows once
//! `members` shows it alive. The "new release" is the same program; compatibility between releases is tested
//! in `coordinator/src/raft/upgrade.rs`.
//!
//! The invariants are asserted here. Durations are measured only for the benchmark.

use super::checks;
use super::history::{History, HistoryEvent, HistoryEventKind, Recorder};
use super::site::{AccidentSite, RATE};
use crate::cluster::TRANSITION_TIMEOUT;
use crate::process::wait;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often a device is read (`cluster::settings`).
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// The measurements of a rolling upgrade.
#[derive(Debug, Clone, Default)]
pub struct UpgradeReport {
    /// Readings that reached the Web Admin.
    pub readings: u64,
    /// Longest time in which a unit was nobody's who ran, by any node's word; and that of each stop.
    pub unowned: Vec<Duration>,
    /// By how much each reading came later than its device's last one and the period.
    pub late: Vec<Duration>,
    /// From the signal to the end of each process.
    pub stopping: Vec<Duration>,
    /// What the checks counted.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Upgrades all nodes of a working cluster in turn, `rounds` times, and checks what was seen. `None`, with one line,
/// where network namespaces cannot be had.
///
/// # Errors
/// What did not hold.
pub fn run(nodes: usize, rounds: usize) -> Result<Option<UpgradeReport>> {
    let Some(mut site) = AccidentSite::start(nodes, 1)? else { return Ok(None) };
    let began = site.wires.switch()?.started_at();
    let excluded = site.exclude()?;
    let mut history =
        History { rate: u64::from(RATE), excluded: Some((began.elapsed(), excluded)), ..History::default() };
    site.converge()?;
    let recorder = Recorder::start(began, &site.directories()?);
    let mut upgrade = UpgradeReport::default();
    let mut stops = Vec::new();
    for _ in 0..rounds {
        for name in site.nodes.clone() {
            recorder.note("", HistoryEventKind::Happened { what: format!("upgrade of {name}"), lasts: true });
            let stop = Instant::now();
            site.cluster.stop(&name)?;
            upgrade.stopping.push(stop.elapsed());
            let stopped = began.elapsed();
            stops.push((name.clone(), stopped));
            // Started again at once, it would have its units back before anybody missed it.
            wait(&format!("the units of {name} to be with others"), TRANSITION_TIMEOUT, || {
                unowned(&recorder.events(), &name, stopped).map(drop)
            })?;
            site.cluster.restart(&name)?;
            recorder.note(&name, HistoryEventKind::Started);
            site.cluster.await_all_alive().with_context(|| format!("after the upgrade of {name}"))?;
            recorder
                .note("", HistoryEventKind::Happened { what: format!("upgrade of {name}"), lasts: false });
        }
    }
    site.converge()?;
    history.events = recorder.end();
    super::collect_final_state(&mut site, &mut history)?;
    upgrade.counts = checks::all(&history)?;
    upgrade.readings = history.upstream.len() as u64;
    let moved = |(name, at): &(String, Duration)| unowned(&history.events, name, *at);
    upgrade.unowned = stops.iter().map(moved).collect::<Result<_>>()?;
    upgrade.late = late(&history);
    site.cluster.finish()?;
    Ok(Some(upgrade))
}

/// From the end of a node's process until any node's tables gave its last unit to another; nothing where all had been given
/// away before.
///
/// # Errors
/// While one is still with it, or with nobody.
fn unowned(events: &[HistoryEvent], stopped: &str, at: Duration) -> Result<Duration> {
    let started = |event: &HistoryEvent| {
        event.node == stopped && event.what == HistoryEventKind::Started && event.at > at
    };
    let is_idle = |owner: &str| owner == stopped || owner.is_empty();
    let mut owners: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    let mut last = at;
    for event in events.iter().take_while(|event| !started(event)) {
        let HistoryEventKind::Unit { unit, owner, epoch } = &event.what else { continue };
        let known = owners.entry(unit).or_insert((owner, *epoch));
        if *epoch > known.1 {
            if is_idle(known.0) {
                last = last.max(event.at);
            }
            *known = (owner, *epoch);
        }
    }
    ensure!(!owners.is_empty(), "no unit was seen");
    let left: Vec<_> = owners.iter().filter(|(_, (owner, _))| is_idle(owner)).collect();
    ensure!(left.is_empty(), "nobody works on {left:?}");
    Ok(last - at)
}

/// Of each device's readings in the order of their time: how much more than the period lies between two of them.
fn late(history: &History) -> Vec<Duration> {
    let mut times: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for stored in &history.upstream {
        times.entry(&stored.device).or_default().push(stored.at);
    }
    let mut late = Vec::new();
    for times in times.values_mut() {
        times.sort();
        late.extend(times.windows(2).map(|pair| (pair[1] - pair[0]).saturating_sub(READ_INTERVAL)));
    }
    late.sort();
    late
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accidents::history::UpstreamReading;

    #[test]
    fn a_unit_is_unowned_until_another_node_has_it() {
        let unit = |at: u64, owner: &str, epoch| HistoryEvent {
            at: Duration::from_millis(at),
            node: "n3".to_owned(),
            what: HistoryEventKind::Unit { unit: "u".to_owned(), owner: owner.to_owned(), epoch },
        };
        let gap = |events: &[HistoryEvent]| {
            unowned(events, "n1", Duration::from_secs(1)).ok().map(|gap| gap.as_millis())
        };
        let started = HistoryEvent {
            at: Duration::from_secs(3),
            node: "n1".to_owned(),
            what: HistoryEventKind::Started,
        };
        assert_eq!(
            gap(&[unit(10, "n1", 1), unit(1_400, "n2", 2), started.clone(), unit(4_000, "n1", 3)]),
            Some(400)
        );
        assert_eq!(gap(&[unit(10, "n1", 1), unit(900, "n2", 2)]), Some(0), "it had been given away before");
        assert_eq!(gap(&[unit(10, "n1", 1), unit(1_100, "", 2), unit(2_000, "n2", 3)]), Some(1_000));
        assert_eq!(gap(&[unit(10, "n1", 1), started, unit(60_000, "n2", 2)]), None, "nobody took it over");
        assert!(unowned(&[], "n1", Duration::ZERO).is_err());
    }

    #[test]
    fn late_is_what_exceeds_the_period() {
        let stored = |seq: u64, at| UpstreamReading {
            id: seq.to_string(),
            seq,
            device: "d".to_owned(),
            at: Duration::from_secs(at),
        };
        let upstream = vec![stored(1, 100), stored(3, 123), stored(2, 110)];
        let history = History { upstream, ..History::default() };
        assert_eq!(late(&history), [Duration::ZERO, Duration::from_secs(3)]);
    }
}
