//! `quire-failover`: fail-over times of a cluster of real processes.
//!
//! It measures how long the cluster has no leader, no upstream link and no unit owners after a node is
//! killed, frozen, partitioned or stopped, and what a rolling upgrade costs. It prints minimum, median, 99th
//! percentile and maximum for each step, or the number of spurious elections. The output flags a debug build
//! and gives the machine's load.

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use nix::sys::signal::Signal;
use quire_tests::accidents::upgrade;
use quire_tests::accidents::wires::{ADMIN, CutDirection, PORTS, SwitchedNetwork};
use quire_tests::bench;
use quire_tests::cluster::{
    ParsedStatus, TRANSITION_TIMEOUT, TestCluster, TestNode, query_node, settings, unique_loopback,
};
use quire_tests::process::{ChildProcess, free_udp_port, wait};
use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

/// The cluster.
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Interval between two polls of the survivors.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What happens to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FaultKind {
    /// The leader gets SIGKILL.
    Kill,
    /// The leader gets SIGSTOP: its connections stay open and it says nothing.
    Silence,
    /// No frame reaches the leader's network namespace, and none leaves it. As root.
    Partition,
    /// The leader gets SIGTERM.
    Term,
    /// A node that does not lead gets SIGKILL.
    Other,
    /// All nodes are stopped and started anew, one after the other, while they read 128 devices; `--runs` times. As root.
    Upgrade,
    /// Nothing: elections are counted while burners burn.
    Nothing,
}

/// Measures fail-over with the real programs.
#[derive(Debug, Parser)]
#[command(name = "quire-failover", version)]
struct Options {
    /// What happens to the node.
    #[arg(long, value_enum, default_value = "kill")]
    how: FaultKind,
    /// How often.
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Processes that burn a core each meanwhile, at this node's own priority.
    #[arg(long, default_value_t = 0)]
    burners: usize,
    /// Processes that write 16 MB and wait for the disk, over and over, on the file system of the nodes.
    #[arg(long, default_value_t = 0)]
    writers: usize,
    /// What `nice` gives the burners; below 0 they come before the nodes.
    #[arg(long, default_value_t = 0, allow_hyphen_values = true)]
    nice: i32,
    /// With `nothing`: how long to look, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

/// Seconds from the fault to each step.
#[derive(Debug, Clone, Copy, Default)]
struct StepTimes {
    leader: f64,
    claim: f64,
    link: f64,
    owned: f64,
    /// Units of others that had another owner by then.
    moved: usize,
}

impl StepTimes {
    fn all(self) -> f64 {
        self.leader.max(self.claim).max(self.link).max(self.owned)
    }
}

/// Starts the burners and the writers, whose files are in `dir`; they end when they are dropped.
fn load(options: &Options, dir: &Path) -> Result<Vec<ChildProcess>> {
    let (log, nice) = (dir.join("load.log"), options.nice.to_string());
    let burn = ["-n", &nice, "/bin/sh", "-c", "while :; do :; done"];
    let burners = (0..options.burners)
        .map(|_| ChildProcess::start("a burner", Path::new("/usr/bin/nice"), &burn, &log));
    let writers = (0..options.writers).map(|n| {
        let write = "while :; do dd if=/dev/zero of=\"$0\" bs=256k count=64 conv=fsync status=none; done";
        let file = dir.join(format!("writer-{n}")).display().to_string();
        ChildProcess::start("a writer", Path::new("/bin/sh"), &["-c", write, &file], &log)
    });
    burners.chain(writers).collect()
}

fn main() -> Result<()> {
    let options = Options::parse();
    if options.how == FaultKind::Upgrade {
        return upgraded(&options);
    }
    let base = Ipv4Addr::new(127, 70, 0, 0);
    // The cables outlive the cluster.
    let wires = match options.how {
        FaultKind::Partition => Some(
            SwitchedNetwork::start(&NODES, 1)?.context("partitions need network namespaces: run as root")?,
        ),
        FaultKind::Kill
        | FaultKind::Silence
        | FaultKind::Term
        | FaultKind::Other
        | FaultKind::Upgrade
        | FaultKind::Nothing => None,
    };
    let mut cluster = match &wires {
        None => TestCluster::start(&NODES)?,
        Some(wires) => {
            let mut cluster = TestCluster::empty(unique_loopback(), PORTS)?;
            for name in NODES.into_iter().chain([ADMIN]) {
                cluster.set_placement(name, wires.placement(name)?);
            }
            cluster.form(&NODES)?;
            cluster
        }
    };
    cluster.start_admin()?;
    cluster.enroll("failover")?;
    // Nobody answers there: the units matter, not the devices.
    cluster.apply(&settings(&["127.70.0.0/20"], free_udp_port(base.into())?, 200))?;
    await_settled(&cluster)?;
    let _load = load(&options, &cluster.scratch(""))?;
    let mut out = std::io::stdout();
    if options.how == FaultKind::Nothing {
        let before = cluster.status()?.term;
        std::thread::sleep(Duration::from_secs(options.seconds));
        let elections = cluster.status()?.term - before;
        writeln!(out, "{elections} elections in {} s\n{}", options.seconds, machine(&options))?;
        cluster.stop_all()?;
        return Ok(());
    }
    let mut times = Vec::new();
    for run in 0..options.runs {
        let took = once(&mut cluster, wires.as_ref(), options.how).with_context(|| format!("run {run}"))?;
        let StepTimes { leader, claim, link, owned, moved: _ } = took;
        writeln!(out, "{run}: leader {leader:.3} claim {claim:.3} link {link:.3} owned {owned:.3}")?;
        times.push(took);
        await_settled(&cluster)?;
    }
    cluster.stop_all()?;
    writeln!(out, "{:28} {:>7} {:>7} {:>7} {:>7}", "seconds from the fault", "min", "p50", "p99", "max")?;
    let rows: [Row; 5] = [
        ("a survivor leads", |times| times.leader),
        ("its claim is committed", |times| times.claim),
        ("its link is accepted", |times| times.link),
        ("no unit is the lost node's", |times| times.owned),
        ("everything", |times| times.all()),
    ];
    for (what, of) in rows {
        show(&mut out, what, times.iter().map(of).collect())?;
    }
    let moved: usize = times.iter().map(|times| times.moved).sum();
    writeln!(out, "{moved} units of others moved")?;
    writeln!(out, "{} runs, {:?}, {}", options.runs, options.how, machine(&options))?;
    Ok(())
}

/// Prints the gaps of an upgrade.
fn upgraded(options: &Options) -> Result<()> {
    let Some(upgrade) = upgrade::run(NODES.len(), options.runs)? else {
        bail!("network namespaces are needed")
    };
    let mut out = std::io::stdout();
    writeln!(out, "{:28} {:>7} {:>7} {:>7} {:>7}", "seconds", "min", "p50", "p99", "max")?;
    for (what, times) in [
        ("from SIGTERM to the end", upgrade.stopping),
        ("units without an owner", upgrade.unowned),
        ("a reading is late", upgrade.late),
    ] {
        show(&mut out, what, times.iter().map(Duration::as_secs_f64).collect())?;
    }
    let (readings, stops) = (upgrade.readings, options.runs * NODES.len());
    writeln!(out, "{readings} readings, none lost, none twice; {stops} restarts, {}", machine(options))?;
    Ok(())
}

fn show(out: &mut impl Write, what: &str, mut some: Vec<f64>) -> Result<()> {
    some.sort_by(f64::total_cmp);
    let at = |part: f64| some.get(((some.len() as f64 * part) as usize).min(some.len().saturating_sub(1)));
    let [min, half, most, max] = [0.0, 0.5, 0.99, 1.0].map(|part| at(part).copied().unwrap_or(f64::NAN));
    writeln!(out, "{what:28} {min:7.3} {half:7.3} {most:7.3} {max:7.3}").context("print")
}

/// A heading, and what stands under it.
type Row = (&'static str, fn(&StepTimes) -> f64);

/// Waits until all three nodes live, own units and name the same leader, and the link stands.
fn await_settled(cluster: &TestCluster) -> Result<()> {
    cluster.await_all_alive()?;
    cluster.await_upstream()?;
    wait("every node to own units", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let busy = status.members.iter().filter(|member| member.units > 0).count();
        ensure!(status.units >= 16 && status.unassigned == 0 && busy == 3, "{status:?}");
        // Who was silent for a moment may not have heard yet that another one leads.
        for node in cluster.nodes() {
            let other = cluster.status_of(&node.name)?;
            let same = |status: &ParsedStatus| (status.term, status.leader.clone(), status.upstream.epoch);
            ensure!(same(&other) == same(&status), "{} says {other:?}", node.name);
        }
        Ok(())
    })
}

/// One fault, measured; afterwards the node is back.
fn once(cluster: &mut TestCluster, wires: Option<&SwitchedNetwork>, how: FaultKind) -> Result<StepTimes> {
    let before = cluster.await_upstream()?;
    let leader = cluster.leader()?;
    let lost = match how {
        FaultKind::Other => cluster.nodes().iter().map(|node| node.name.clone()).find(|name| *name != leader),
        _ => Some(leader),
    };
    let lost = lost.context("no other node")?;
    let cut = |cut: bool| match wires {
        Some(wires) => wires.cut(&lost, wires.ends(), CutDirection::Both, cut),
        None => bail!("there is no cable to cut"),
    };
    let owners = owners(cluster.node(&lost)?)?;
    let log = cluster.log_of("admin");
    let read = std::fs::metadata(&log).context("look at the Web Admin's log")?.len();
    let fault = Instant::now();
    match how {
        FaultKind::Silence => cluster.signal(&lost, Signal::SIGSTOP)?,
        FaultKind::Partition => cut(true)?,
        FaultKind::Term => cluster.signal(&lost, Signal::SIGTERM)?,
        _ => cluster.kill(&lost)?,
    }
    let (epoch, moves) = (before.upstream.epoch, how != FaultKind::Other);
    let watch = RecoveryWatch { lost: &lost, epoch, log: &log, read, moves, fault, owners };
    let took = watch.await_recovery(cluster);
    match how {
        FaultKind::Silence => cluster.signal(&lost, Signal::SIGCONT)?,
        FaultKind::Partition => cut(false)?,
        FaultKind::Term => {
            cluster.stop(&lost)?;
            cluster.restart(&lost)?;
        }
        _ => cluster.restart(&lost)?,
    }
    took
}

struct RecoveryWatch<'a> {
    lost: &'a str,
    epoch: u64,
    log: &'a Path,
    read: u64,
    /// Whether the leadership has to move.
    moves: bool,
    fault: Instant,
    /// Of the units, before.
    owners: BTreeMap<String, String>,
}

impl RecoveryWatch<'_> {
    fn await_recovery(&self, cluster: &TestCluster) -> Result<StepTimes> {
        let survivors: Vec<&TestNode> =
            cluster.nodes().iter().filter(|node| node.name != self.lost).collect();
        let (mut leader, mut claim, mut link, mut owned) = (None, None, None, None);
        let mut moved = 0;
        if !self.moves {
            (leader, claim, link) = (Some(0.0), Some(0.0), Some(0.0));
        }
        while self.fault.elapsed() < TRANSITION_TIMEOUT {
            for node in &survivors {
                let Ok(status) = status_of(node) else { continue };
                let now = self.fault.elapsed().as_secs_f64();
                if leader.is_none() && status.role == "leader" && status.quorum {
                    leader = Some(now);
                }
                if claim.is_none() && status.upstream.epoch > self.epoch {
                    claim = Some(now);
                }
                let left = status.members.iter().any(|member| member.name == self.lost && member.units > 0);
                if owned.is_none() && !left && status.unassigned == 0 && status.units > 0 {
                    owned = Some(now);
                    moved = self.moved(node)?;
                }
            }
            if link.is_none() && self.opened()? {
                link = Some(self.fault.elapsed().as_secs_f64());
            }
            if let (Some(leader), Some(claim), Some(link), Some(owned)) = (leader, claim, link, owned) {
                return Ok(StepTimes { leader, claim, link, owned, moved });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("after {TRANSITION_TIMEOUT:?}: leader {leader:?} claim {claim:?} link {link:?} owned {owned:?}")
    }

    /// How many units have another owner than before, though theirs was not lost.
    fn moved(&self, node: &TestNode) -> Result<usize> {
        let now = owners(node)?;
        let others = self.owners.iter().filter(|(_, owner)| *owner != self.lost);
        Ok(others.filter(|(unit, owner)| now.get(*unit) != Some(owner)).count())
    }

    /// Whether the Web Admin says that it opened a link of a later epoch.
    fn opened(&self) -> Result<bool> {
        let mut file = std::fs::File::open(self.log).context("open the Web Admin's log")?;
        file.seek(SeekFrom::Start(self.read))?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        let epochs = text.lines().filter(|line| line.contains("link opened")).filter_map(|line| {
            let rest = line.split_once("epoch=")?.1;
            rest.split(' ').next()?.parse::<u64>().ok()
        });
        Ok(epochs.max() > Some(self.epoch))
    }
}

fn status_of(node: &TestNode) -> Result<ParsedStatus> {
    let row = query_node(&node.data, "status")?.into_iter().next().context("no status")?;
    serde_json::from_value(row).context("read the status")
}

/// Who has which unit by a node's word.
fn owners(node: &TestNode) -> Result<BTreeMap<String, String>> {
    let text = |row: &serde_json::Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    Ok(query_node(&node.data, "units")?.iter().map(|row| (text(row, "unit"), text(row, "node"))).collect())
}

fn machine(options: &Options) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let build = if quire_tests::process::is_debug_build() { ", DEBUG BUILD" } else { "" };
    format!(
        "{cores} cores, {} burners at nice {}, {} writers, load {} at the end{build}",
        options.burners,
        options.nice,
        options.writers,
        bench::load_average()
    )
}
