//! The simulated environment: machines with their disks, and the starting and stopping of processes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quire_cluster::sim::propose;
use rand::RngExt as _;
use tokio_util::sync::CancellationToken;

use super::checks::Checks;
use super::checks::answers::AnswerLedger;
use super::disk::{DiskImage, SimDisk};
use super::net::SimNetwork;
use super::node::liveness;
use super::node::upstream::SimAdmin;
use super::node::{NodeSetup, SimNode};
use super::plan::RunParams;
use super::runtime::{SimProcess, elapsed, fork_rng, pick, sleep_ms, spawn_in};
use super::site::SimSite;

/// The whole environment; clones share it.
#[derive(Clone)]
pub struct SimWorld {
    pub checks: Checks,
    pub net: SimNetwork,
    pub params: Arc<RunParams>,
    pub admin: SimAdmin,
    pub site: Arc<SimSite>,
    pub answers: Arc<AnswerLedger>,
    /// Cancelled when the run is about to end, which stops the collectors.
    pub quiet: CancellationToken,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    machines: BTreeMap<usize, Host>,
    /// The serial number of the last process.
    serial: u64,
    /// When a fault last began or was healed.
    disturbed_at: Duration,
}

struct Host {
    setup: NodeSetup,
    process: Option<Arc<SimProcess>>,
    node: Option<Arc<SimNode>>,
    clock_offset_ms: i64,
    /// Out of use: removed, or refused by the others for good.
    retired: bool,
    has_disk_fault: bool,
    /// There is or was a copy of this machine.
    was_cloned: bool,
}

impl SimWorld {
    #[must_use]
    pub fn new(checks: Checks, params: RunParams) -> SimWorld {
        let net = SimNetwork::new(checks.clone());
        SimWorld {
            admin: SimAdmin::new(checks.clone()),
            checks,
            net,
            site: Arc::new(SimSite::new(params.seed)),
            answers: Arc::default(),
            quiet: CancellationToken::new(),
            params: Arc::new(params),
            inner: Arc::default(),
        }
    }

    /// Records that a fault began or was healed just now.
    pub fn mark_disturbed(&self) {
        self.inner.lock().disturbed_at = elapsed();
    }

    /// Time since a fault last began or was healed.
    #[must_use]
    pub fn time_undisturbed(&self) -> Duration {
        elapsed().saturating_sub(self.inner.lock().disturbed_at)
    }

    /// Adds a machine with a data directory, but does not start it.
    pub fn install(&self, setup: NodeSetup) {
        let host = Host {
            setup: setup.clone(),
            process: None,
            node: None,
            clock_offset_ms: 0,
            retired: false,
            has_disk_fault: false,
            was_cloned: false,
        };
        self.inner.lock().machines.insert(setup.machine, host);
    }

    /// An unused machine number.
    #[must_use]
    pub fn next_machine(&self) -> usize {
        self.inner.lock().machines.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Starts the process of a machine, unless one runs or it is out of use.
    pub fn start(&self, machine: usize) {
        self.mark_disturbed();
        let Some((setup, process)) = self.create_process(machine) else { return };

        self.checks.count("processes started");
        self.checks.log(|| format!("machine {machine} starts node {}", setup.me));
        spawn_in(Some(Arc::clone(&process)), self.clone().start_node(setup, process));
    }

    fn create_process(&self, machine: usize) -> Option<(NodeSetup, Arc<SimProcess>)> {
        let mut inner = self.inner.lock();
        inner.serial += 1;
        let serial = inner.serial;

        let host = inner.machines.get_mut(&machine)?;
        if host.process.is_some() || host.retired {
            return None;
        }

        let process = SimProcess::new(serial, host.clock_offset_ms);
        host.process = Some(Arc::clone(&process));
        Some((host.setup.clone(), process))
    }

    /// The first task of a process: starts the node, and spawns its other tasks unless the peers refuse it.
    async fn start_node(self, setup: NodeSetup, process: Arc<SimProcess>) {
        let machine = setup.machine;
        let node = match SimNode::start(self.clone(), setup.clone(), process).await {
            Ok(node) => node,
            Err(error) => {
                self.checks.log(|| format!("machine {machine} cannot start: {error}"));
                self.stop(machine, false);
                self.start_later(machine);
                return;
            }
        };

        if let Some(host) = self.inner.lock().machines.get_mut(&machine) {
            host.node = Some(Arc::clone(&node));
            host.setup.bootstraps = false;
            host.setup.just_joined = false;
        }

        let may_work = setup.bootstraps || setup.just_joined || liveness::await_admission(&node).await;
        if setup.bootstraps {
            let _ = propose(&*node, node.bootstrap_command(), Duration::from_secs(30)).await;
        }
        if may_work {
            node.spawn_tasks();
        }
    }

    /// Starts a machine's process after a random delay, as a supervisor would.
    fn start_later(&self, machine: usize) {
        let world = self.clone();
        spawn_in(None, async move {
            sleep_ms(pick(1_000..5_000)).await;
            world.start(machine);
        });
    }

    /// Ends a process that has failed, and schedules its restart.
    pub fn restart_after_failure(&self, machine: usize) {
        self.start_later(machine);
        self.stop(machine, false);
    }

    /// Retires a machine whose peers have refused it. That is a violation if its data directory is genuine and was
    /// neither removed from the cluster nor cloned.
    pub fn shut_out(&self, node: &SimNode, reason: &str) {
        let machine = node.setup.machine;
        self.checks.log(|| format!("machine {machine} is shut out: {reason}"));
        self.checks.count("processes shut out");

        let was_removed = reason.contains("was removed");
        let was_cloned = self.inner.lock().machines.get(&machine).is_some_and(|host| host.was_cloned);
        if node.setup.genuine && !was_removed && !was_cloned {
            self.checks.report_violation(format!(
                "machine {machine} has the newest directory and is shut out: {reason}"
            ));
        }

        self.retire(machine);
    }

    /// Kills the process of a machine. With `loses_power`, unsynced writes may be lost.
    pub fn stop(&self, machine: usize, loses_power: bool) {
        self.mark_disturbed();
        let (process, node, disk) = {
            let mut inner = self.inner.lock();
            let Some(host) = inner.machines.get_mut(&machine) else { return };
            (host.process.take(), host.node.take(), host.setup.disk.clone())
        };
        let Some(process) = process else { return };

        process.kill();
        self.net.remove_host(machine, loses_power);
        drop(node);

        if loses_power {
            let lost = disk.lose_power(|pending| fork_rng().random_range(0..=pending));
            self.checks.count_many("batches lost with power", lost as u64);
        } else {
            disk.sync_after_process_exit();
        }
    }

    /// Takes a machine out of use for good.
    pub fn retire(&self, machine: usize) {
        if let Some(host) = self.inner.lock().machines.get_mut(&machine) {
            host.retired = true;
        }
        self.stop(machine, false);
    }

    /// Pauses the process of a machine.
    pub fn freeze(&self, machine: usize, stops_clocks: bool) {
        self.mark_disturbed();
        if let Some(process) = self.process_on(machine) {
            process.pause(stops_clocks);
        }
        self.net.notify_changed();
    }

    /// Resumes the process of a machine, if it is paused.
    pub fn unfreeze(&self, machine: usize) {
        self.mark_disturbed();
        if let Some(process) = self.process_on(machine) {
            process.resume();
        }
        self.net.notify_changed();
    }

    /// Makes a machine's wall clock jump.
    pub fn set_clock_offset(&self, machine: usize, ahead_ms: i64) {
        self.mark_disturbed();
        if let Some(host) = self.inner.lock().machines.get_mut(&machine) {
            host.clock_offset_ms = ahead_ms;
            host.process.iter().for_each(|process| process.set_clock_offset(ahead_ms));
        }
    }

    /// Makes a machine's disk full, slow, or healthy again. `sync_ms` is the latency of a slow disk.
    pub fn set_disk(&self, machine: usize, full: bool, sync_ms: Option<Range<u64>>) {
        self.mark_disturbed();
        if let Some(host) = self.inner.lock().machines.get_mut(&machine) {
            host.has_disk_fault = full || sync_ms.is_some();
            host.setup.disk.set_full(full);
            host.setup.disk.set_slow(sync_ms);
        }
    }

    /// Makes the disks of all machines in use slow, or healthy again with `None`.
    pub fn set_all_disks(&self, sync_ms: Option<Range<u64>>) {
        for machine in self.in_use() {
            self.set_disk(machine, false, sync_ms.clone());
        }
    }

    /// A copy of what a machine's disk holds.
    #[must_use]
    pub fn image(&self, machine: usize) -> Option<DiskImage> {
        self.inner.lock().machines.get(&machine).map(|host| host.setup.disk.inspect(DiskImage::clone))
    }

    /// Replaces a machine's disk with an older copy. The machine's process must be stopped.
    pub fn roll_back(&self, machine: usize, image: DiskImage) {
        if let Some(host) = self.inner.lock().machines.get_mut(&machine) {
            host.setup.disk = SimDisk::new(image);
            host.setup.genuine = false;
        }
    }

    /// Records that a machine has a clone, so that its own process may be refused in the clone's place.
    pub fn mark_cloned(&self, machine: usize) {
        let mut inner = self.inner.lock();
        if let Some(host) = inner.machines.get_mut(&machine) {
            host.was_cloned = true;
        }
    }

    /// The setup with which a machine's next process would start.
    #[must_use]
    pub fn setup_of(&self, machine: usize) -> Option<NodeSetup> {
        self.inner.lock().machines.get(&machine).map(|host| host.setup.clone())
    }

    /// Machines in use, running or not.
    #[must_use]
    pub fn in_use(&self) -> Vec<usize> {
        let inner = self.inner.lock();
        inner.machines.iter().filter(|(_, host)| !host.retired).map(|(machine, _)| *machine).collect()
    }

    /// The nodes of all running processes, including paused ones.
    #[must_use]
    pub fn nodes(&self) -> Vec<Arc<SimNode>> {
        self.inner.lock().machines.values().filter_map(|host| host.node.clone()).collect()
    }

    /// Like [`SimWorld::nodes`], but only the processes without any fault.
    #[must_use]
    pub fn healthy(&self) -> Vec<Arc<SimNode>> {
        let inner = self.inner.lock();
        let hosts = inner.machines.values().filter(|host| !host.has_disk_fault && host.clock_offset_ms == 0);
        let nodes = hosts.filter_map(|host| host.node.clone());
        nodes.filter(|node| !node.process.is_paused() && !node.process.is_dead()).collect()
    }

    /// Whether any machine in use has a faulty disk or a wrong wall clock.
    #[must_use]
    pub fn has_degraded_machine(&self) -> bool {
        self.inner
            .lock()
            .machines
            .values()
            .any(|host| !host.retired && (host.has_disk_fault || host.clock_offset_ms != 0))
    }

    /// The machine that a process runs on.
    #[must_use]
    pub fn machine_of(&self, process: &Arc<SimProcess>) -> usize {
        let inner = self.inner.lock();
        let runs = |host: &Host| host.process.as_ref().is_some_and(|other| Arc::ptr_eq(other, process));
        inner.machines.iter().find(|(_, host)| runs(host)).map_or(0, |(machine, _)| *machine)
    }

    #[must_use]
    pub fn process_on(&self, machine: usize) -> Option<Arc<SimProcess>> {
        self.inner.lock().machines.get(&machine).and_then(|host| host.process.clone())
    }

    /// Stops all processes and drops the machines, which breaks the reference cycles.
    pub fn close(&self) {
        let machines: BTreeSet<usize> = self.inner.lock().machines.keys().copied().collect();
        machines.iter().for_each(|machine| self.stop(*machine, false));
        self.inner.lock().machines.clear();
    }
}
