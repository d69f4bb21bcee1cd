//! The site under test, and the injection and repair of each accident.
//!
//! Real nodes and a real Web Admin each run in their own network namespace. The site also has simulated
//! devices, one small disk, and wall clocks that can jump (libfaketime). The disk and clock accidents are
//! skipped where the host cannot provide them.

use super::history::{HistoryEventKind, READINGS_TIMEOUT, Recorder};
use super::schedule::{Accident, PlannedAccident, Victim};
use super::switch::Impairment;
use super::wires::{ADMIN, CutDirection, DEVICES, PORTS, SwitchedNetwork};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_node::sim::{StoppedNodeDump, dump_stopped_node};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{
    ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, query_node, query_node_with_timeout, settings,
    unique_loopback,
};
use quire_tests::disk::SmallDisk;
use quire_tests::lab::ResponderProcess;
use quire_tests::process::{faketime, wait};
use quire_tests::responder::{ResponderAccess, ResponderSpec};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The network that the cluster sweeps. The devices' namespace answers for it.
const SEGMENT: &str = "10.76.0.0/21";
/// The simulated devices in [`SEGMENT`].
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
    access: ResponderAccess::Public,
};
/// Packets per second of the whole cluster.
pub const RATE: u32 = 1_000;
/// Size of the small disk. A twentieth of it is less than the minimum free space that a node requires.
const DISK_MB: u64 = 600;
/// Timeout for the cluster to converge once all faults are repaired, on a busy machine and in a debug build.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the first search, in which each link gets a fifth of [`RATE`].
const SEARCH_TIMEOUT: Duration = Duration::from_secs(240);
/// Databases kept for comparison. Each takes some MB, and the log reaches no further back anyway.
const MAX_KEPT_DATABASES: usize = 16;

/// All processes of a run, and their network.
pub struct AccidentSite {
    /// The nodes and the Web Admin.
    pub cluster: TestCluster,
    pub devices: ResponderProcess,
    disk: Option<SmallDisk>,
    pub wires: SwitchedNetwork,
    /// The nodes' names.
    pub nodes: Vec<String>,
    /// The most recent databases captured from killed nodes, each with its node's name.
    pub databases: VecDeque<(String, StoppedNodeDump)>,
    has_fake_clocks: bool,
    /// The nodes that were killed and not restarted yet.
    down: BTreeSet<String>,
}

/// An accident in progress.
#[derive(Debug, Clone)]
pub struct ActiveAccident {
    /// When it ends, since the beginning of its round.
    pub until: Duration,
    accident: Accident,
    victims: Vec<String>,
}

impl AccidentSite {
    /// Starts everything and waits until all devices are known. Without network namespaces, skips the test and returns
    /// `None`.
    pub fn start(nodes: usize, seed: u64) -> Result<Option<AccidentSite>> {
        let names: Vec<String> = (1..=nodes).map(|n| format!("n{n}")).collect();
        let name_refs: Vec<&str> = names.iter().map(String::as_str).collect();
        let Some(wires) = SwitchedNetwork::start(&name_refs, seed)? else { return Ok(None) };

        let mut cluster = TestCluster::empty(unique_loopback(), PORTS)?;
        let faketime_library = faketime();
        for name in &names {
            let environment = match &faketime_library {
                Some(library) => fake_clock(&cluster, name, library)?,
                None => Vec::new(),
            };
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

        let mut site = AccidentSite {
            cluster,
            devices,
            disk,
            wires,
            nodes: names,
            databases: VecDeque::new(),
            has_fake_clocks: faketime_library.is_some(),
            down: BTreeSet::new(),
        };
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
        wait("every device to be known", SEARCH_TIMEOUT, || {
            let known = self.cluster.status()?.devices;
            ensure!(known == u64::from(SPEC.devices), "{known} are known");
            Ok(())
        })
    }

    /// Applies settings that exclude three addresses with a device and two without, and returns those addresses.
    pub fn exclude_some_addresses(&self) -> Result<Vec<Ipv4Addr>> {
        let with_device = [3, 40, 127].map(|n| SPEC.address(n));
        let without_device = [7, 900].map(|n| Ipv4Addr::from(u32::from(SPEC.first) + n));
        let excluded: Vec<Ipv4Addr> = with_device.into_iter().chain(without_device).collect();

        let listed: Vec<String> = excluded.iter().map(Ipv4Addr::to_string).collect();
        let text = settings(&[SEGMENT], SPEC.port, RATE);
        self.cluster
            .apply(&text.replace("local = false", &format!("local = false\nexclude = {listed:?}")))?;
        Ok(excluded)
    }

    /// The kinds of accidents that this host cannot provide.
    #[must_use]
    pub fn skipped_kinds(&self) -> Vec<&'static str> {
        let clock = (!self.has_fake_clocks).then(|| Accident::Clock(0).kind());
        let disk = self.disk.is_none().then(|| Accident::DiskFull(0).kind());
        clock.into_iter().chain(disk).collect()
    }

    /// Each node's name and data directory.
    pub fn directories(&self) -> Result<Vec<(String, PathBuf)>> {
        self.nodes.iter().map(|name| Ok((name.clone(), self.cluster.node(name)?.data.clone()))).collect()
    }

    fn running_nodes(&self) -> Vec<String> {
        self.nodes.iter().filter(|name| !self.down.contains(*name)).cloned().collect()
    }

    /// The leader according to the first running node that names one, provided that this leader runs too.
    fn leader(&self) -> Option<String> {
        let leader_named_by = |name: &String| {
            let rows = query_node(&self.cluster.node(name).ok()?.data, "status").ok()?;
            rows.first()?["leader"].as_str().map(str::to_owned)
        };

        let running = self.running_nodes();
        running.iter().find_map(leader_named_by).filter(|leader| running.contains(leader))
    }

    fn pick(&self, victim: Victim) -> Option<String> {
        let running = self.running_nodes();
        let leader = self.leader();
        match victim {
            Victim::Leader => leader.or_else(|| running.first().cloned()),
            Victim::Other(n) => {
                let others: Vec<_> = running.iter().filter(|name| Some(*name) != leader.as_ref()).collect();
                others.get(n % others.len().max(1)).map(|name| (*name).clone())
            }
            Victim::Node(n) => self.nodes.get(n).filter(|name| !self.down.contains(*name)).cloned(),
        }
    }

    /// Injects an accident. Returns `None` if this host cannot provide it, or its victim is not running.
    pub fn begin(
        &mut self,
        planned: &PlannedAccident,
        recorder: &Recorder,
    ) -> Result<Option<ActiveAccident>> {
        if self.skipped_kinds().contains(&planned.accident.kind()) {
            return Ok(None);
        }

        let victims = match planned.accident {
            Accident::AllKilled => self.running_nodes(),
            Accident::LossAndDelay(_) => Vec::new(),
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

        let description = format!("{:?} of {}", planned.accident, victims.join(" "));
        recorder.note("", HistoryEventKind::Fault { description, is_active: true });
        for victim in &victims {
            self.inject(planned.accident, victim)?;
        }
        if let Accident::LossAndDelay(impairment) = planned.accident {
            self.wires.impair_all(impairment)?;
        }

        Ok(Some(ActiveAccident { until: planned.at + planned.duration, accident: planned.accident, victims }))
    }

    fn inject(&mut self, accident: Accident, victim: &str) -> Result<()> {
        match accident {
            Accident::Killed | Accident::AllKilled => {
                self.ensure_running(victim)?;
                self.cluster.kill(victim)?;
                self.down.insert(victim.to_owned());
                self.capture_database(victim)
            }
            Accident::Frozen => self.cluster.signal(victim, Signal::SIGSTOP),
            Accident::CutFromNodes(direction) => self.wires.cut(victim, &self.nodes, direction, true),
            Accident::CutFromAll(direction) => self.wires.cut(victim, self.wires.ends(), direction, true),
            Accident::AdminCut => self.wires.cut(victim, self.wires.ends(), CutDirection::Both, true),
            Accident::Unplugged => self.wires.plug(victim, false),
            Accident::Clock(seconds) => set_clock(&self.cluster.scratch(&format!("{victim}.clock")), seconds),
            Accident::DiskFull(free_mb) => {
                self.disk.as_ref().context("there is no small disk")?.fill(free_mb)
            }
            Accident::AdminKilled => self.cluster.kill_admin(),
            Accident::LossAndDelay(_) => Ok(()),
        }
    }

    /// Repairs an accident.
    pub fn end(&mut self, active: &ActiveAccident, recorder: &Recorder) -> Result<()> {
        for victim in &active.victims {
            self.repair(active.accident, victim, recorder)?;
        }
        if matches!(active.accident, Accident::LossAndDelay(_)) {
            self.wires.impair_all(Impairment::default())?;
        }

        let description = format!("{:?}", active.accident);
        recorder.note("", HistoryEventKind::Fault { description, is_active: false });
        Ok(())
    }

    fn repair(&mut self, accident: Accident, victim: &str, recorder: &Recorder) -> Result<()> {
        match accident {
            Accident::Killed | Accident::AllKilled => {
                self.down.remove(victim);
                recorder.note(victim, HistoryEventKind::Started);
                self.cluster.restart(victim)
            }
            // A victim that was killed in the meantime needs no signal.
            Accident::Frozen if self.down.contains(victim) => Ok(()),
            Accident::Frozen => self.cluster.signal(victim, Signal::SIGCONT),
            Accident::CutFromNodes(direction) => self.wires.cut(victim, &self.nodes, direction, false),
            Accident::CutFromAll(direction) => self.wires.cut(victim, self.wires.ends(), direction, false),
            Accident::AdminCut => self.wires.cut(victim, self.wires.ends(), CutDirection::Both, false),
            Accident::Unplugged => self.wires.plug(victim, true),
            Accident::Clock(_) => set_clock(&self.cluster.scratch(&format!("{victim}.clock")), 0),
            Accident::DiskFull(_) => self.disk.as_ref().context("there is no small disk")?.clear(),
            Accident::AdminKilled => self.cluster.start_admin(),
            Accident::LossAndDelay(_) => Ok(()),
        }
    }

    /// Reads a dead node's database and keeps it for comparison.
    pub fn capture_database(&mut self, dead: &str) -> Result<()> {
        let data = self.cluster.node(dead)?.data.clone();
        let database = dump_stopped_node(&data).with_context(|| format!("read what {dead} left"))?;

        if self.databases.len() >= MAX_KEPT_DATABASES {
            self.databases.pop_front();
        }
        self.databases.push_back((dead.to_owned(), database));
        Ok(())
    }

    fn ensure_running(&mut self, name: &str) -> Result<()> {
        self.cluster.ensure_running(name).with_context(|| format!("{name} has exited unexpectedly"))
    }

    /// Waits until the site has recovered from all repaired faults: every node runs and sees all others, every unit
    /// has a live owner, the link is up, every device has been read again, and all earlier readings are upstream.
    pub fn converge(&mut self) -> Result<()> {
        self.wires.ensure_running()?;
        for name in self.nodes.clone() {
            self.ensure_running(&name)?;
        }

        self.await_healthy_cluster()?;
        self.cluster.await_upstream()?;
        self.await_new_readings()?;
        self.await_all_upstream()
    }

    fn await_healthy_cluster(&self) -> Result<()> {
        wait("every node to see all others, and every unit to have an owner", CONVERGE_TIMEOUT, || {
            for name in &self.nodes {
                let status = self.cluster.status_of(name)?;
                let alive = status.members.iter().filter(|member| member.alive).count();
                let is_healthy = status.quorum && status.leader.is_some() && alive == self.nodes.len();
                ensure!(is_healthy && status.units > 0 && status.unassigned == 0, "{name} says {status:?}");
            }
            Ok(())
        })
    }

    /// Waits until every device that is not excluded has been read again.
    fn await_new_readings(&self) -> Result<()> {
        let before = wait("the readings of a node", TRANSITION_TIMEOUT, || self.readings())?;

        wait("every device to be read again", CONVERGE_TIMEOUT, || {
            let now = self.readings()?;
            let new = now.iter().filter(|(id, device)| !before.contains_key(*id) && !device.is_empty());
            let read: BTreeSet<&String> = new.map(|(_, device)| device).collect();
            // Three devices are excluded.
            ensure!(read.len() + 3 >= SPEC.devices as usize, "{} of {} were", read.len(), SPEC.devices);
            Ok(())
        })
    }

    /// The device of each reading in the first node's tables, by reading id.
    fn readings(&self) -> Result<BTreeMap<String, String>> {
        let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
        let rows =
            query_node_with_timeout(&self.cluster.node(&self.nodes[0])?.data, "readings", READINGS_TIMEOUT)?;
        Ok(rows.iter().map(|row| (text(row, "id"), text(row, "device"))).collect())
    }

    /// Waits until the Web Admin has all readings that the first node has now.
    pub fn await_all_upstream(&self) -> Result<()> {
        let local = wait("the readings of a node", TRANSITION_TIMEOUT, || self.readings())?;

        wait("every recorded reading to be upstream", CONVERGE_TIMEOUT, || {
            let rows = self.cluster.admin_list("readings")?;
            let upstream: BTreeSet<&str> = rows.iter().filter_map(|row| row["id"].as_str()).collect();
            let missing: Vec<_> = local.keys().filter(|id| !upstream.contains(id.as_str())).take(3).collect();
            ensure!(
                missing.is_empty(),
                "{missing:?} are missing, of {} here and {} there",
                local.len(),
                upstream.len()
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
        // Fake only the wall clock: setting a real clock moves no timer either (clock_settime(2)).
        ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".into()),
        ("FAKETIME_CACHE_DURATION".to_owned(), "1".into()),
        ("FAKETIME_DISABLE_SHM".to_owned(), "1".into()),
    ])
}

/// Atomically replaces the clock offset that libfaketime reads from `file`.
pub(super) fn set_clock(file: &Path, seconds: i64) -> Result<()> {
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, format!("{seconds:+}\n")).context("write a clock")?;
    std::fs::rename(&temporary, file).context("set a clock")
}
