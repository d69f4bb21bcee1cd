//! The site under test, and the injection and repair of each accident.
//!
//! Real nodes and a real Web Admin each run in their own network namespace. The site also has simulated
//! devices, one small disk, and wall clocks that can jump (libfaketime). The disk and clock accidents are
//! skipped where the host cannot provide them.

use super::history::{HistoryEventKind, READINGS_TIMEOUT, Recorder};
use super::schedule::{Accident, PlannedAccident, Victim};
use super::switch::Impairment;
use super::wires::{ADMIN, CutDirection, DEVICES, PORTS, SwitchedNetwork};
use crate::cluster::{
    ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, query_node, query_node_with_timeout, settings,
    unique_loopback,
};
use crate::disk::SmallDisk;
use crate::lab::ResponderProcess;
use crate::process::{faketime, wait};
use crate::responder::ResponderSpec;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_node::sim::{StoppedNodeDump, dump_stopped_node};
use quire_test_support::{Need, skip};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What the devices' namespace answers for, and what is searched.
const SEGMENT: &str = "10.76.0.0/21";
/// Devices in it.
const SPEC: ResponderSpec = ResponderSpec {
    port: 161,
    first: Ipv4Addr::new(10, 76, 0, 0),
    addresses: 2_048,
    every: 16,
    devices: 128,
    delay: 5,
    loss: 0,
    answers: 0,
    supplies: 0,
    record: true,
    seed: 1,
};
/// Packets a second of the whole cluster.
pub const RATE: u32 = 1_000;
/// The small disk: a twentieth of it is less than the least room that counts as enough.
const DISK_MB: u64 = 600;
/// Timeout for the cluster to converge once all faults are repaired, on a busy machine and in a debug build.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Databases kept for comparison. Each takes some MB, and the log reaches no further back anyway.
const MAX_KEPT_DATABASES: usize = 16;

/// All processes of a run, and their network.
pub struct AccidentSite {
    /// Nodes and Web Admin.
    pub cluster: TestCluster,
    /// The devices.
    pub devices: ResponderProcess,
    disk: Option<SmallDisk>,
    /// The cables.
    pub wires: SwitchedNetwork,
    /// Names of the nodes.
    pub nodes: Vec<String>,
    /// What each node left at its deaths, the last of them.
    pub left: VecDeque<(String, StoppedNodeDump)>,
    clocks: bool,
    down: BTreeSet<String>,
}

/// An accident in progress.
#[derive(Debug, Clone)]
pub struct ActiveAccident {
    /// When it ends, since the beginning of its round.
    pub until: Duration,
    what: Accident,
    victims: Vec<String>,
}

impl AccidentSite {
    /// Starts everything and waits until all devices are known and some addresses are excluded. Skips the
    /// test where namespaces cannot be had.
    ///
    /// # Errors
    /// When something does not start.
    pub fn start(nodes: usize, seed: u64) -> Result<Option<AccidentSite>> {
        let names: Vec<String> = (1..=nodes).map(|n| format!("n{n}")).collect();
        let plain: Vec<&str> = names.iter().map(String::as_str).collect();
        let Some(wires) = SwitchedNetwork::start(&plain, seed)? else { return Ok(None) };
        let mut cluster = TestCluster::empty(unique_loopback(), PORTS)?;
        let library = faketime();
        for name in &names {
            let environment = library
                .as_ref()
                .map(|library| fake_clock(&cluster, name, library))
                .transpose()?
                .unwrap_or_default();
            cluster.set_placement(name, ProgramPlacement { environment, ..wires.placement(name)? });
        }
        cluster.set_placement(ADMIN, wires.placement(ADMIN)?);
        let devices =
            ResponderProcess::start(Some(&wires.namespace(DEVICES)), SPEC, &cluster.scratch(""), DEVICES)?;
        let last = names.last().context("a cluster needs a node")?;
        let disk = SmallDisk::mount(&cluster.scratch(last), DISK_MB)?;
        if disk.is_none() {
            skip(Need::Root, "no file system can be mounted here");
        }
        let clocks = library.is_some();
        let (left, down) = (VecDeque::new(), BTreeSet::new());
        let mut site = AccidentSite { cluster, devices, disk, wires, nodes: names, left, clocks, down };
        site.form()?;
        Ok(Some(site))
    }

    fn form(&mut self) -> Result<()> {
        let names: Vec<&str> = self.nodes.iter().map(String::as_str).collect();
        self.cluster.form(&names)?;
        self.cluster.start_admin()?;
        self.cluster.enroll("accidents")?;
        self.cluster.expect_error("MB are left on the disk");
        self.cluster.apply(&settings(&[SEGMENT], SPEC.port, RATE))?;
        wait("every device to be known", CONVERGE_TIMEOUT, || {
            let known = self.cluster.status()?.devices;
            ensure!(known == u64::from(SPEC.devices), "{known} are known");
            Ok(())
        })
    }

    /// Excludes some addresses from now on, with and without a device; gives them.
    ///
    /// # Errors
    /// When the settings are refused.
    pub fn exclude(&self) -> Result<Vec<Ipv4Addr>> {
        let devices = [3, 40, 127].map(|n| SPEC.address(n));
        let empty = [7, 900].map(|n| Ipv4Addr::from(u32::from(SPEC.first) + n));
        let all: Vec<Ipv4Addr> = devices.into_iter().chain(empty).collect();
        let listed: Vec<String> = all.iter().map(Ipv4Addr::to_string).collect();
        let text = settings(&[SEGMENT], SPEC.port, RATE);
        self.cluster
            .apply(&text.replace("local = false", &format!("local = false\nexclude = {listed:?}")))?;
        Ok(all)
    }

    /// The kinds of accidents that this host cannot provide.
    #[must_use]
    pub fn skipped_kinds(&self) -> Vec<&'static str> {
        let clock = (!self.clocks).then(|| Accident::Clock(0).kind());
        let disk = self.disk.is_none().then(|| Accident::DiskFull(0).kind());
        clock.into_iter().chain(disk).collect()
    }

    /// Where the nodes' data directories are.
    ///
    /// # Errors
    /// When a node was never started.
    pub fn directories(&self) -> Result<Vec<(String, PathBuf)>> {
        self.nodes.iter().map(|name| Ok((name.clone(), self.cluster.node(name)?.data.clone()))).collect()
    }

    /// Nodes that run.
    fn up(&self) -> Vec<String> {
        self.nodes.iter().filter(|name| !self.down.contains(*name)).cloned().collect()
    }

    /// Who leads by the word of a node that runs.
    fn leader(&self) -> Option<String> {
        let says = |name: &String| {
            let rows = query_node(&self.cluster.node(name).ok()?.data, "status").ok()?;
            rows.first()?["leader"].as_str().map(str::to_owned)
        };
        let up = self.up();
        up.iter().find_map(says).filter(|leader| up.contains(leader))
    }

    fn pick(&self, victim: Victim) -> Option<String> {
        let (up, leader) = (self.up(), self.leader());
        match victim {
            Victim::Leader => leader.or_else(|| up.first().cloned()),
            Victim::Other(n) => {
                let others: Vec<_> = up.iter().filter(|name| Some(*name) != leader.as_ref()).collect();
                others.get(n % others.len().max(1)).map(|name| (*name).clone())
            }
            Victim::Node(n) => self.nodes.get(n).filter(|name| !self.down.contains(*name)).cloned(),
        }
    }

    /// Lets an accident happen; `None` where it cannot happen now.
    ///
    /// # Errors
    /// When it could not be done.
    pub fn begin(
        &mut self,
        planned: &PlannedAccident,
        recorder: &Recorder,
    ) -> Result<Option<ActiveAccident>> {
        if self.skipped_kinds().contains(&planned.what.kind()) {
            return Ok(None);
        }
        let victims = match planned.what {
            Accident::AllKilled => self.up(),
            Accident::Weather(_) => Vec::new(),
            Accident::AdminKilled | Accident::AdminCut => vec![ADMIN.to_owned()],
            Accident::Killed
            | Accident::Frozen
            | Accident::CutFromNodes(_)
            | Accident::CutFromAll(_)
            | Accident::Unplugged
            | Accident::Clock(_)
            | Accident::DiskFull(_) => match self.pick(planned.victim) {
                Some(victim) => vec![victim],
                None => return Ok(None),
            },
        };
        let what = format!("{:?} of {}", planned.what, victims.join(" "));
        recorder.note("", HistoryEventKind::Happened { what, lasts: true });
        for victim in &victims {
            self.inject(planned.what, victim)?;
        }
        if let Accident::Weather(weather) = planned.what {
            self.wires.impair_all(weather)?;
        }
        Ok(Some(ActiveAccident { until: planned.at + planned.lasts, what: planned.what, victims }))
    }

    fn inject(&mut self, what: Accident, victim: &str) -> Result<()> {
        match what {
            Accident::Killed | Accident::AllKilled => {
                self.still_runs(victim)?;
                self.cluster.kill(victim)?;
                self.down.insert(victim.to_owned());
                self.capture_database(victim)
            }
            Accident::Frozen => self.cluster.signal(victim, Signal::SIGSTOP),
            Accident::CutFromNodes(way) => self.wires.cut(victim, &self.nodes, way, true),
            Accident::CutFromAll(way) => self.wires.cut(victim, self.wires.ends(), way, true),
            Accident::AdminCut => self.wires.cut(victim, self.wires.ends(), CutDirection::Both, true),
            Accident::Unplugged => self.wires.plug(victim, false),
            Accident::Clock(seconds) => set_clock(&self.cluster.scratch(&format!("{victim}.clock")), seconds),
            Accident::DiskFull(left) => self.disk.as_ref().context("there is no small disk")?.fill(left),
            Accident::AdminKilled => self.cluster.kill_admin(),
            Accident::Weather(_) => Ok(()),
        }
    }

    /// Puts it right.
    ///
    /// # Errors
    /// When that could not be done, or a node has ended by itself.
    pub fn end(&mut self, lasting: &ActiveAccident, recorder: &Recorder) -> Result<()> {
        for victim in &lasting.victims {
            self.repair(lasting.what, victim, recorder)?;
        }
        if matches!(lasting.what, Accident::Weather(_)) {
            self.wires.impair_all(Impairment::default())?;
        }
        recorder.note("", HistoryEventKind::Happened { what: format!("{:?}", lasting.what), lasts: false });
        Ok(())
    }

    fn repair(&mut self, what: Accident, victim: &str, recorder: &Recorder) -> Result<()> {
        match what {
            Accident::Killed | Accident::AllKilled => {
                self.down.remove(victim);
                recorder.note(victim, HistoryEventKind::Started);
                self.cluster.restart(victim)
            }
            // Who was killed meanwhile needs no signal.
            Accident::Frozen if self.down.contains(victim) => Ok(()),
            Accident::Frozen => self.cluster.signal(victim, Signal::SIGCONT),
            Accident::CutFromNodes(way) => self.wires.cut(victim, &self.nodes, way, false),
            Accident::CutFromAll(way) => self.wires.cut(victim, self.wires.ends(), way, false),
            Accident::AdminCut => self.wires.cut(victim, self.wires.ends(), CutDirection::Both, false),
            Accident::Unplugged => self.wires.plug(victim, true),
            Accident::Clock(_) => set_clock(&self.cluster.scratch(&format!("{victim}.clock")), 0),
            Accident::DiskFull(_) => self.disk.as_ref().context("there is no small disk")?.clear(),
            Accident::AdminKilled => self.cluster.start_admin(),
            Accident::Weather(_) => Ok(()),
        }
    }

    /// Reads a dead node's database and keeps it for comparison.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn capture_database(&mut self, dead: &str) -> Result<()> {
        let data = self.cluster.node(dead)?.data.clone();
        let found = dump_stopped_node(&data).with_context(|| format!("read what {dead} left"))?;
        if self.left.len() >= MAX_KEPT_DATABASES {
            self.left.pop_front();
        }
        self.left.push_back((dead.to_owned(), found));
        Ok(())
    }

    /// Nobody ends unasked.
    fn still_runs(&mut self, name: &str) -> Result<()> {
        self.cluster.ensure_running(name).with_context(|| format!("{name} has ended unasked"))
    }

    /// Once nothing is broken any more: every node runs and sees all others, every unit has a living owner, the link
    /// stands, every device is read again, and what was recorded before is upstream.
    ///
    /// # Errors
    /// What of this did not come in time.
    pub fn converge(&mut self) -> Result<()> {
        self.wires.ensure_running()?;
        for name in self.nodes.clone() {
            self.still_runs(&name)?;
        }
        let nodes = self.nodes.len();
        wait("every node to see all others, and every unit to have an owner", CONVERGE_TIMEOUT, || {
            for name in &self.nodes {
                let status = self.cluster.status_of(name)?;
                let alive = status.members.iter().filter(|member| member.alive).count();
                let fine = status.quorum && status.leader.is_some() && alive == nodes;
                ensure!(fine && status.units > 0 && status.unassigned == 0, "{name} says {status:?}");
            }
            Ok(())
        })?;
        self.cluster.await_upstream()?;
        let before = wait("the readings of a node", TRANSITION_TIMEOUT, || self.readings())?;
        wait("every device to be read again", CONVERGE_TIMEOUT, || {
            let now = self.readings()?;
            let again = now.iter().filter(|(id, device)| !before.contains_key(*id) && !device.is_empty());
            let again: BTreeSet<&String> = again.map(|(_, device)| device).collect();
            // Three of them are excluded.
            ensure!(again.len() + 3 >= SPEC.devices as usize, "{} of {} were", again.len(), SPEC.devices);
            Ok(())
        })?;
        self.await_all_upstream()
    }

    /// Readings of the first node's tables with their devices.
    fn readings(&self) -> Result<BTreeMap<String, String>> {
        let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
        let rows =
            query_node_with_timeout(&self.cluster.node(&self.nodes[0])?.data, "readings", READINGS_TIMEOUT)?;
        Ok(rows.iter().map(|row| (text(row, "id"), text(row, "device"))).collect())
    }

    /// Waits until what is recorded now is upstream.
    ///
    /// # Errors
    /// What is missing.
    pub fn await_all_upstream(&self) -> Result<()> {
        let here = wait("the readings of a node", TRANSITION_TIMEOUT, || self.readings())?;
        wait("every recorded reading to be upstream", CONVERGE_TIMEOUT, || {
            let rows = self.cluster.admin_list("readings")?;
            let there: BTreeSet<&str> = rows.iter().filter_map(|row| row["id"].as_str()).collect();
            let missing: Vec<_> = here.keys().filter(|id| !there.contains(id.as_str())).take(3).collect();
            ensure!(
                missing.is_empty(),
                "{missing:?} are missing, of {} here and {} there",
                here.len(),
                there.len()
            );
            Ok(())
        })
    }
}

/// The environment in which a node takes its clock's offset from the scratch file `NAME.clock`.
pub(super) fn fake_clock(
    cluster: &TestCluster,
    name: &str,
    library: &Path,
) -> Result<Vec<(String, PathBuf)>> {
    let clock = cluster.scratch(&format!("{name}.clock"));
    set_clock(&clock, 0)?;
    Ok(vec![
        ("LD_PRELOAD".to_owned(), library.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE".to_owned(), clock),
        // The calendar alone: a clock that is set moves no timer (clock_settime(2)).
        ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".into()),
        ("FAKETIME_CACHE_DURATION".to_owned(), "1".into()),
        ("FAKETIME_DISABLE_SHM".to_owned(), "1".into()),
    ])
}

/// The offset that libfaketime reads, written beside and renamed.
pub(super) fn set_clock(file: &Path, seconds: i64) -> Result<()> {
    let beside = file.with_extension("new");
    std::fs::write(&beside, format!("{seconds:+}\n")).context("write a clock")?;
    std::fs::rename(&beside, file).context("set a clock")
}
