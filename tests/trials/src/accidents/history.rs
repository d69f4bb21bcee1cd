//! Recorder of a run's history, as observed from outside and in the order of observation.
//!
//! Every node is polled for its state every 150 ms. The Web Admin's log and listing, the switch and the
//! devices supply the rest. The checks have no other input.
//!
//! API: [`Recorder::start`], [`Recorder::note`] and [`Recorder::end`] produce the events of the [`History`].

use super::switch::CapturedPacket;
use anyhow::Result;
use quire_node::sim::StoppedNodeDump;
use quire_tests::cluster::{query_node, query_node_with_timeout};
use quire_tests::responder::ResponderStats;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Interval between two polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Timeout for a node to list its readings.
pub(super) const READINGS_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between two polls of a node's readings. The list grows, so the interval is also at least
/// [`READINGS_BACKOFF_FACTOR`] times as long as the last poll took.
const READINGS_POLL_INTERVAL: Duration = Duration::from_secs(2);
const READINGS_BACKOFF_FACTOR: u32 = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryEventKind {
    /// A node reported its status.
    Status {
        /// The index of the last applied log entry.
        applied: u64,
        /// The epoch of the claim in the node's tables.
        claim: u64,
        /// The node that holds the claim.
        holder: String,
    },
    /// A node reported a unit for the first time, or with a new owner or epoch.
    Unit {
        unit: String,
        /// Empty if the unit has no owner.
        owner: String,
        /// The epoch of the grant.
        epoch: u64,
    },
    /// A node listed a reading for the first time.
    Reading { id: String },
    /// A process was started.
    Started,
    /// A fault was injected (`is_active`) or repaired.
    Fault { description: String, is_active: bool },
}

/// One observation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEvent {
    /// Time since the start of the run.
    pub at: Duration,
    /// Empty if the event is not about one node.
    pub node: String,
    pub kind: HistoryEventKind,
}

/// A reading as the Web Admin lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamReading {
    pub id: String,
    /// Its sequence number in the outbox.
    pub seq: u64,
    pub device: String,
    /// When it was taken, since the Unix epoch.
    pub at: Duration,
}

/// A link that the Web Admin accepted, according to its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedLink {
    pub node: u64,
    /// The epoch of the node's claim.
    pub epoch: u64,
}

/// Addresses that the settings exclude from probing.
#[derive(Debug, Clone)]
pub struct ExcludedAddresses {
    /// When the settings were applied, since the start of the run.
    pub since: Duration,
    pub addresses: Vec<Ipv4Addr>,
}

/// Everything that was recorded in a run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The nodes' reports and the injected faults.
    pub events: Vec<HistoryEvent>,
    /// The Web Admin's readings, in order of arrival.
    pub upstream: Vec<UpstreamReading>,
    /// The links that the Web Admin accepted, in order.
    pub links: Vec<AcceptedLink>,
    /// The Web Admin's log lines about readings that it already had under another sequence number.
    pub duplicate_log_lines: Vec<String>,
    /// Packets from nodes to devices.
    pub requests: Vec<CapturedPacket>,
    /// Packets from devices to nodes.
    pub responses: Vec<CapturedPacket>,
    /// The simulated devices' own counts.
    pub devices: ResponderStats,
    /// The nodes' names and databases, captured after each kill and at the end.
    pub databases: Vec<(String, StoppedNodeDump)>,
    pub excluded: Option<ExcludedAddresses>,
    /// Packets per second that the settings allow.
    pub rate: u64,
}

#[derive(Debug, Default)]
struct Shared {
    events: Mutex<Vec<HistoryEvent>>,
    stop: AtomicBool,
}

/// Polls every node from a thread of its own.
#[derive(Debug)]
pub struct Recorder {
    started_at: Instant,
    shared: Arc<Shared>,
    watchers: Vec<JoinHandle<()>>,
}

impl Recorder {
    /// Starts polling `nodes`, given by name and data directory. Event times count from `started_at`.
    #[must_use]
    pub fn start(started_at: Instant, nodes: &[(String, PathBuf)]) -> Recorder {
        let shared = Arc::new(Shared::default());
        let watch = |(name, data): &(String, PathBuf)| {
            let watcher = Watcher {
                started_at,
                shared: Arc::clone(&shared),
                node: name.clone(),
                data: data.clone(),
                units: BTreeMap::new(),
                readings: BTreeSet::new(),
            };
            std::thread::spawn(move || watcher.run())
        };

        let watchers = nodes.iter().map(watch).collect();
        Recorder { started_at, shared, watchers }
    }

    /// Records an action of the test itself.
    pub fn note(&self, node: &str, kind: HistoryEventKind) {
        let at = self.started_at.elapsed();
        self.shared.add(HistoryEvent { at, node: node.to_owned(), kind });
    }

    /// All events so far.
    #[must_use]
    pub fn events(&self) -> Vec<HistoryEvent> {
        self.shared.events.lock().clone()
    }

    fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for watcher in self.watchers.drain(..) {
            let _ = watcher.join();
        }
    }

    /// Stops polling and returns all events.
    #[must_use]
    pub fn end(mut self) -> Vec<HistoryEvent> {
        self.stop();
        self.events()
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn add(&self, event: HistoryEvent) {
        self.events.lock().push(event);
    }
}

struct Watcher {
    started_at: Instant,
    shared: Arc<Shared>,
    node: String,
    data: PathBuf,
    /// The owner and epoch that the node last reported for each unit.
    units: BTreeMap<String, (String, u64)>,
    readings: BTreeSet<String>,
}

impl Watcher {
    fn run(mut self) {
        let mut readings_due = Instant::now();
        // Errors are ignored: a node that is dead, frozen or starting does not answer.
        while !self.shared.stop.load(Ordering::Relaxed) {
            let _ = self.poll_status();

            let poll_start = Instant::now();
            if poll_start >= readings_due {
                let _ = self.poll_readings();
                let interval = READINGS_POLL_INTERVAL.max(poll_start.elapsed() * READINGS_BACKOFF_FACTOR);
                readings_due = Instant::now() + interval;
            }

            std::thread::sleep(POLL_INTERVAL);
        }

        let _ = self.poll_readings();
    }

    fn add(&self, kind: HistoryEventKind) {
        self.shared.add(HistoryEvent { at: self.started_at.elapsed(), node: self.node.clone(), kind });
    }

    fn poll_status(&mut self) -> Result<()> {
        for row in query_node(&self.data, "status")? {
            let upstream = &row["upstream"];
            self.add(HistoryEventKind::Status {
                applied: row["applied"].as_u64().unwrap_or(0),
                claim: upstream["epoch"].as_u64().unwrap_or(0),
                holder: text(upstream, "holder"),
            });
        }

        for row in query_node(&self.data, "units")? {
            let unit = text(&row, "unit");
            let owner = text(&row, "node");
            let epoch = row["epoch"].as_u64().unwrap_or(0);

            let grant = (owner.clone(), epoch);
            if self.units.get(&unit) != Some(&grant) {
                self.units.insert(unit.clone(), grant);
                self.add(HistoryEventKind::Unit { unit, owner, epoch });
            }
        }
        Ok(())
    }

    fn poll_readings(&mut self) -> Result<()> {
        for row in query_node_with_timeout(&self.data, "readings", READINGS_TIMEOUT)? {
            let id = text(&row, "id");
            if self.readings.insert(id.clone()) {
                self.add(HistoryEventKind::Reading { id });
            }
        }
        Ok(())
    }
}

fn text(row: &Value, key: &str) -> String {
    row[key].as_str().unwrap_or_default().to_owned()
}

/// Extracts the accepted links, and the lines about duplicate readings, from the Web Admin's log.
#[must_use]
pub fn parse_admin_log(log: &str) -> (Vec<AcceptedLink>, Vec<String>) {
    let number = |line: &str, name: &str| {
        let rest = line.split_once(name)?.1;
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    let opened = log.lines().filter(|line| line.contains("link opened"));
    let links = opened
        .filter_map(|line| {
            Some(AcceptedLink { node: number(line, "node=")?, epoch: number(line, "epoch=")? })
        })
        .collect();

    let duplicates = log.lines().filter(|line| line.contains("came again") || line.contains("kept aside"));
    (links, duplicates.map(str::to_owned).collect())
}

/// The Web Admin's readings, from its listing.
#[must_use]
pub fn parse_readings(rows: &[Value]) -> Vec<UpstreamReading> {
    let parse_row = |row: &Value| UpstreamReading {
        id: text(row, "id"),
        seq: row["seq"].as_u64().unwrap_or(0),
        device: text(row, "device"),
        at: text(row, "at").parse().map_or(Duration::ZERO, |at: jiff::Timestamp| {
            Duration::from_millis(u64::try_from(at.as_millisecond()).unwrap_or(0))
        }),
    };
    rows.iter().map(parse_row).collect()
}

/// Writes the events to a file, one per line, for debugging a violation.
pub fn write(events: &[HistoryEvent], file: &Path) -> Result<()> {
    let line =
        |event: &HistoryEvent| format!("{:9.3} {:4} {:?}\n", event.at.as_secs_f64(), event.node, event.kind);
    Ok(std::fs::write(file, events.iter().map(line).collect::<String>())?)
}

#[cfg(test)]
mod tests {
    use quire_admin::sim::{LOG_CONFLICTS, LOG_DUPLICATES};

    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn web_admin_log_parser_extracts_accepted_links_and_duplicate_readings() {
        let log = format!(
            "2026-11-22T21:00:00Z  INFO quire_admin::link: link opened site=\"a\" node=17 epoch=88 through=3 mode=\"service\"\n\
             2026-11-22T21:00:01Z  INFO quire_admin::link: something else node=1 epoch=1\n\
             2026-11-22T21:00:02Z  INFO quire_admin::link: {LOG_DUPLICATES} site=\"a\" duplicates=1\n\
             2026-11-22T21:00:03Z  WARN quire_admin::link: {LOG_CONFLICTS} site=\"a\" conflicts=1\n"
        );

        let (links, duplicates) = parse_admin_log(&log);
        assert_eq!(links, [AcceptedLink { node: 17, epoch: 88 }]);
        assert_eq!(duplicates.len(), 2);
    }
}
