//! Trials of machines that all start from one template: accidents that must not make healing do harm.
//!
//! No node has its address configured, and none has a default route unless the trial adds one.

pub(super) mod hypervisor;

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::Timestamp;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;

use super::site::{TrialSite, poll, text};
use quire_tests::cluster::COMMAND_TIMEOUT;
use quire_tests::netns::{in_netns, ip};
use quire_tests::process::{copy, http_get, run, wait};

const LISTED: [&str; 3] = ["n1", "n2", "n3"];
const CLUSTER_PORT: u16 = 7440;
const CONSOLE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7480);
/// Longer than a node needs to find itself outdated, and than a member must be offline before another address replaces it.
const LASTING: Duration = Duration::from_secs(30);

struct TemplateTrial {
    site: TrialSite,
    peers: String,
}

impl TemplateTrial {
    /// Wires `count` machines, of which the first three are listed. None runs yet.
    fn wire(count: usize) -> Result<TemplateTrial> {
        let mut site = TrialSite::wire(count)?;
        site.nodes.iter().try_for_each(|name| site.cluster.add(name))?;
        fs::write(
            site.cluster.scratch("secret"),
            site.cluster.programs().quire(&["secret", "create"])?.ok()?,
        )?;

        let hosts: Result<Vec<String>> =
            LISTED.iter().map(|name| Ok(site.wires.host(name)?.to_string())).collect();
        Ok(TemplateTrial { peers: hosts?.join(","), site })
    }

    /// A cluster of the first `count` machines.
    fn start(machines: usize, count: usize) -> Result<TemplateTrial> {
        let mut trial = TemplateTrial::wire(machines)?;
        for name in &trial.site.nodes.clone()[..count] {
            trial.boot(name)?;
        }
        trial.await_whole("n1", count)?;
        Ok(trial)
    }

    fn boot(&mut self, machine: &str) -> Result<()> {
        self.boot_with(machine, &["--name", machine])
    }

    fn boot_with(&mut self, machine: &str, options: &[&str]) -> Result<()> {
        let secret = format!("@{}", self.site.cluster.scratch("secret").display());
        let template = ["--cluster", "Acme", "--peers", &self.peers, "--secret", &secret];
        self.site.cluster.spawn_with(machine, &[&template, options].concat())
    }

    /// Replaces the listed addresses by one name for them. The calling thread gets its own mounts, which its programs inherit.
    fn list_by_name(&mut self) -> Result<()> {
        let hosts = self.site.cluster.scratch("hosts").display().to_string();
        fs::write(&hosts, self.peers.replace(',', " quire.corp.test\n") + " quire.corp.test\n")?;
        "quire.corp.test".clone_into(&mut self.peers);

        unshare(CloneFlags::CLONE_NEWNS).context("get mounts of its own")?;
        for arguments in [&["--make-rprivate", "/"][..], &["--bind", &hosts, "/etc/hosts"]] {
            run(Path::new("mount"), arguments, COMMAND_TIMEOUT)?.ok()?;
        }
        Ok(())
    }

    fn data(&self, machine: &str) -> Result<PathBuf> {
        Ok(self.site.cluster.node(machine)?.data.clone())
    }

    fn destroy(&mut self, machine: &str) -> Result<()> {
        self.site.cluster.kill(machine)?;
        Ok(fs::remove_dir_all(self.data(machine)?)?)
    }

    /// Copies the disks of running machines as they are at one moment.
    fn take_snapshots(&self, machines: &[&str]) -> Result<()> {
        let cluster = &self.site.cluster;
        machines.iter().try_for_each(|machine| cluster.signal(machine, Signal::SIGSTOP))?;
        for machine in machines {
            copy(&self.data(machine)?, &cluster.scratch(&format!("{machine}.snapshot")))?;
        }
        machines.iter().try_for_each(|machine| cluster.signal(machine, Signal::SIGCONT))
    }

    /// Leaves the machine off.
    fn revert(&mut self, machine: &str) -> Result<()> {
        self.destroy(machine)?;
        copy(&self.site.cluster.scratch(&format!("{machine}.snapshot")), &self.data(machine)?)
    }

    fn has_set_aside(&self, machine: &str) -> Result<bool> {
        Ok(self.data(machine)?.join("set-aside").exists())
    }

    fn http_status(&self, machine: &str, path: &str) -> Result<u16> {
        Ok(in_netns(Some(&self.site.wires.namespace(machine)), || http_get(CONSOLE, path))??.0)
    }

    /// Waits until `machine` has a quorum, and sees `count` live members and no other, with all their voters.
    fn await_whole(&self, machine: &str, count: usize) -> Result<()> {
        let wanted_voters = if count >= 5 { 5 } else { 3 };
        poll(&format!("{machine} to see {count} live members"), || {
            let status = self.site.cluster.status_of(machine)?;
            let members = &status.members;
            let voters = members.iter().filter(|member| member.role == "voter").count();
            let is_whole = members.len() == count
                && voters == wanted_voters
                && members.iter().all(|member| member.alive);
            ensure!(status.quorum && is_whole, "{status:?}");
            Ok(())
        })
    }

    /// Waits until `machine` has an open alert with these words.
    fn await_alert(&self, machine: &str, words: &str) -> Result<()> {
        poll(&format!("an alert with `{words}`"), || {
            let alerts = self.site.cluster.list_of(machine, &["alerts"])?;
            let is_wanted =
                |alert: &serde_json::Value| alert["state"] == "open" && text(alert, "what").contains(words);
            ensure!(alerts.iter().any(is_wanted), "{alerts:?}");
            Ok(())
        })
    }

    /// The number of joins that the cluster of `machine` has had.
    fn joins(&self, machine: &str) -> Result<usize> {
        let audit = self.site.cluster.list_of(machine, &["audit"])?;
        Ok(audit.iter().filter(|row| text(row, "what").contains("with cluster secret")).count())
    }
}

/// Automation replaces the machines in turn, and waits only for each one's `/readyz`. The names are first reused, then new.
/// Returns the longest wait.
pub(super) fn replaced_when_ready() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.start_work(false)?;

    let mut longest = Duration::ZERO;
    for suffix in ["", "-new"] {
        for machine in LISTED {
            trial.destroy(machine)?;
            let began = Instant::now();
            trial.boot_with(machine, &["--name", &format!("{machine}{suffix}")])?;
            // Without the usual pause, which would let the node get its vote unobserved.
            wait("its readiness", 5 * LASTING, || {
                ensure!(trial.http_status(machine, "/readyz")? == 200, "it is not ready");
                Ok(())
            })?;
            longest = longest.max(began.elapsed());
        }
    }

    trial.await_whole("n1", 3)?;
    trial.site.await_readings()?;
    trial.site.finish("n1").map(|()| longest)
}

/// `--peers` is one name with three addresses.
pub(super) fn one_name_for_all_peers() -> Result<Duration> {
    on_own_thread(found_by_one_name)
}

/// Runs a trial that changes its thread's namespaces.
fn on_own_thread(trial: super::Trial) -> Result<Duration> {
    std::thread::spawn(trial).join().map_err(|_| anyhow!("the trial panicked"))?
}

fn found_by_one_name() -> Result<Duration> {
    let mut trial = TemplateTrial::wire(3)?;
    trial.list_by_name()?;

    let began = Instant::now();
    LISTED.iter().try_for_each(|machine| trial.boot(machine))?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;
    let took = began.elapsed();
    trial.site.cluster.finish().map(|()| took)
}

/// The founder is reverted to when it was alone, and its network comes up late. Meanwhile another machine reboots.
pub(super) fn founder_reverted() -> Result<Duration> {
    // Clones with the founder's host name are refused, which keeps it alone for its snapshot.
    let mut trial = TemplateTrial::wire(3)?;
    LISTED.iter().try_for_each(|machine| trial.boot_with(machine, &["--name", "n1"]))?;
    trial.await_alert("n1", "host names of their own")?;
    ensure!(trial.http_status("n1", "/readyz")? == 503, "a founder that is alone is ready");
    ensure!(trial.http_status("n2", "/livez")? == 200 && trial.http_status("n2", "/readyz")? == 503);
    trial.take_snapshots(&["n1"])?;

    for machine in ["n2", "n3"] {
        trial.site.cluster.stop(machine)?;
        trial.boot(machine)?;
    }
    trial.await_whole("n1", 3)?;

    trial.revert("n1")?;
    trial.site.wires.plug("n1", false)?;
    trial.boot("n1")?;
    std::thread::sleep(LASTING);
    trial.site.cluster.kill("n2")?;
    trial.site.wires.plug("n1", true)?;
    std::thread::sleep(LASTING);

    let began = Instant::now();
    trial.boot("n2")?;
    LISTED.iter().try_for_each(|machine| trial.await_whole(machine, 3))?;
    let took = began.elapsed();
    ensure!(
        trial.has_set_aside("n1")? && trial.joins("n1")? == 3,
        "another node than the founder has joined again"
    );
    trial.site.cluster.finish().map(|()| took)
}

/// Two machines are reverted to before a rotation of the CA. The third keeps the newest state until the operator chooses.
pub(super) fn majority_reverted() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.take_snapshots(&["n1", "n2"])?;
    trial.await_whole("n1", 3)?;
    trial.site.cluster.quire("n3", &["rotate", "ca"])?.ok()?;
    poll("the end of the rotation", || {
        let audit = trial.site.cluster.list_of("n3", &["audit"])?;
        ensure!(
            audit.iter().any(|row| text(row, "what").contains("the new CA is the only one")),
            "{audit:?}"
        );
        Ok(())
    })?;

    ["n1", "n2"].iter().try_for_each(|machine| trial.revert(machine))?;
    let began = Instant::now();
    ["n1", "n2"].iter().try_for_each(|machine| trial.boot(machine))?;
    trial.await_alert("n1", "To keep the others' state")?;
    let took = began.elapsed();
    std::thread::sleep(LASTING);
    ensure!(!trial.has_set_aside("n3")?, "the newest state was set aside");

    // The operator keeps the newest state.
    ["n1", "n2"].iter().try_for_each(|machine| trial.site.cluster.stop(machine))?;
    trial.site.cluster.quire("n3", &["recover", "--i-have-lost-quorum"])?.ok()?;
    for machine in ["n1", "n2"] {
        trial.site.cluster.quire(machine, &["rejoin"])?.ok()?;
        trial.boot(machine)?;
    }
    trial.await_whole("n1", 3)?;
    ensure!(!trial.has_set_aside("n3")? && trial.joins("n1")? == 4);
    trial.site.cluster.finish().map(|()| took)
}

/// The listed machines are rebuilt, and `recover` runs on an unlisted survivor: first after they have booted, then before.
pub(super) fn unlisted_survivor() -> Result<Duration> {
    let mut trial = TemplateTrial::start(4, 4)?;

    let mut took = Duration::ZERO;
    for boots_first in [true, false] {
        let joins = trial.joins("n4")?;
        LISTED.iter().try_for_each(|machine| trial.destroy(machine))?;
        if boots_first {
            LISTED.iter().try_for_each(|machine| trial.boot(machine))?;
            std::thread::sleep(LASTING);
        }

        poll("the recovery", || trial.site.cluster.quire("n4", &["recover", "--i-have-lost-quorum"])?.ok())?;
        let began = Instant::now();
        if !boots_first {
            trial.await_alert("n4", "--peers lists machines that are no members")?;
            LISTED.iter().try_for_each(|machine| trial.boot(machine))?;
        }

        trial.await_whole("n1", 4)?;
        took = took.max(began.elapsed());
        ensure!(trial.joins("n1")? == joins + 3, "they have founded another cluster");
    }
    trial.site.cluster.finish().map(|()| took)
}

/// The port of a node that heals is closed. It joins once, keeps its former data, and an alert names the port.
pub(super) fn newcomer_port_closed() -> Result<Duration> {
    let mut trial = TemplateTrial::start(3, 3)?;
    trial.site.cluster.kill("n3")?;
    fs::write(trial.data("n3")?.join("node.json"), "damaged")?;

    trial.site.wires.close_port("n3", CLUSTER_PORT, true)?;
    trial.boot("n3")?;
    trial.await_alert("n1", "open that TCP port")?;
    std::thread::sleep(LASTING);
    ensure!(trial.joins("n1")? == 3, "it has joined again and again");
    ensure!(fs::read_to_string(trial.data("n3")?.join("set-aside/node.json"))? == "damaged");

    let began = Instant::now();
    trial.site.wires.close_port("n3", CLUSTER_PORT, false)?;
    trial.await_whole("n3", 3)?;
    let took = began.elapsed();
    trial.site.cluster.finish().map(|()| took)
}

/// `remove_after` removes a branch that is cut off. When it returns, its readings of that time arrive, each once.
pub(super) fn branch_removed() -> Result<Duration> {
    let mut trial = TemplateTrial::start(4, 3)?;
    trial.boot_with("n4", &["--name", "n4", "--zone", "branch", "--vote", "never"])?;
    trial.await_whole("n4", 4)?;
    trial.site.start_work(true)?;
    let settings = fs::read_to_string(trial.site.cluster.scratch("settings.toml"))?;
    trial.site.cluster.apply(&format!("{settings}\n[cluster]\nremove_after = \"1m\"\n"))?;

    LISTED.iter().try_for_each(|other| trial.site.cut("n4", other, true))?;
    let cut_at = Timestamp::now();
    trial.await_whole("n1", 3)?;
    trial.await_alert("n1", "address range has no node")?;
    let while_cut = cut_at..Timestamp::now();

    LISTED.iter().try_for_each(|other| trial.site.cut("n4", other, false))?;
    let took = trial.site.await_readings()?;
    // The branch has eight printers, and reads each every 10 s.
    let count = trial.count_readings("n4", &while_cut)?;
    ensure!(count >= 16, "{count} readings of that time");
    ensure!(trial.has_set_aside("n4")?);
    trial.site.finish("n1").map(|()| took)
}

/// Every machine's default route leads to a NAT card with the same address, as in Vagrant.
pub(super) fn nat_cards() -> Result<Duration> {
    let mut trial = TemplateTrial::wire(4)?;
    let machines = trial.site.nodes.clone();
    for machine in &machines {
        let commands = [
            "link add nat0 type veth peer name nat1",
            "link set nat0 up",
            "link set nat1 up",
            "addr add 10.0.2.15/24 dev nat0",
            "route add default via 10.0.2.2",
        ];
        for command in commands {
            ip(&format!("-n {} {command}", trial.site.wires.namespace(machine)))?;
        }
    }

    let began = Instant::now();
    machines.iter().try_for_each(|machine| trial.boot(machine))?;
    trial.await_whole("n4", 4)?;
    let took = began.elapsed();
    trial.site.cluster.finish().map(|()| took)
}

/// The cluster moves to unlisted machines, one of which is then reverted.
pub(super) fn listed_peers_gone() -> Result<Duration> {
    let mut trial = TemplateTrial::start(6, 6)?;
    trial.take_snapshots(&["n6"])?;
    for machine in LISTED {
        trial.site.cluster.quire("n4", &["drain", machine])?.ok()?;
        poll("its removal", || trial.site.cluster.quire("n4", &["remove", machine])?.ok())?;
        trial.site.cluster.kill(machine)?;
    }
    trial.site.cluster.expect_error("an operator removed this node");
    trial.await_whole("n4", 3)?;
    trial.site.await_finding("n5", "problem", "--peers lists machines that are no members")?;

    trial.revert("n6")?;
    let began = Instant::now();
    trial.boot("n6")?;
    poll("its join", || {
        ensure!(trial.has_set_aside("n6")?, "it has its old data");
        Ok(())
    })?;
    trial.await_whole("n6", 3)?;
    let took = began.elapsed();
    trial.site.cluster.finish().map(|()| took)
}

/// A clone with a member's host name waits, also while that member reboots slowly.
pub(super) fn namesake() -> Result<Duration> {
    let mut trial = TemplateTrial::start(4, 3)?;
    trial.boot_with("n4", &["--name", "n2"])?;
    trial.await_alert("n1", "host names of their own")?;

    trial.site.cluster.kill("n2")?;
    trial.site.cluster.kill("n4")?;
    trial.boot_with("n4", &["--name", "n2"])?;
    std::thread::sleep(LASTING + LASTING / 2);

    let began = Instant::now();
    trial.boot("n2")?;
    trial.await_whole("n2", 3)?;
    let took = began.elapsed();
    ensure!(trial.joins("n1")? == 2, "the clone has replaced the member");
    trial.site.cluster.finish().map(|()| took)
}
