//! `quire-failover`: fail-over times of a cluster of real processes.
//!
//! It measures how long the cluster has no leader, no upstream link and no unit owners after a node is
//! killed, frozen, partitioned or stopped, and what a rolling upgrade costs. It prints minimum, median, 99th
//! percentile and maximum for each step, or the number of spurious elections. The output flags a debug build
//! and gives the machine's load.

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use nix::sys::signal::Signal;
use quire_tests::cluster::{
    ParsedStatus, TRANSITION_TIMEOUT, TestCluster, TestNode, query_node, settings, unique_loopback,
};
use quire_tests::process::{ChildProcess, free_udp_port, wait};
use quire_trials::accidents::upgrade;
use quire_trials::accidents::wires::{ADMIN, CutDirection, PORTS, SwitchedNetwork};
use quire_trials::bench;
use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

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
    /// A survivor leads.
    leader: f64,
    /// Its claim is committed.
    claim: f64,
    /// The Web Admin has accepted its link.
    link: f64,
    /// All units have an owner, and none belongs to the lost node.
    owned: f64,
    /// Not a time: how many of the survivors' units had changed their owner by then.
    moved: usize,
}

impl StepTimes {
    fn last_step(self) -> f64 {
        self.leader.max(self.claim).max(self.link).max(self.owned)
    }
}

/// Starts the processes that burn CPU and write to files in `dir`. They are killed on drop.
fn start_load(options: &Options, dir: &Path) -> Result<Vec<ChildProcess>> {
    let log = dir.join("load.log");
    let nice = options.nice.to_string();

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
        return measure_upgrade(&options);
    }

    // Declared before the cluster, so that it is dropped after it.
    let wires = if options.how == FaultKind::Partition {
        Some(SwitchedNetwork::start(&NODES, 1)?.context("partitions need network namespaces: run as root")?)
    } else {
        None
    };
    let mut cluster = start_site(wires.as_ref())?;
    let _load = start_load(&options, &cluster.scratch(""))?;

    if options.how == FaultKind::Nothing {
        count_elections(&mut cluster, &options)
    } else {
        measure_faults(&mut cluster, wires.as_ref(), &options)
    }
}

/// Starts the nodes and the Web Admin, on the switched network if there is one, and waits until all nodes own units.
fn start_site(wires: Option<&SwitchedNetwork>) -> Result<TestCluster> {
    let mut cluster = match wires {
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

    // This network has no devices. Only its units matter.
    let port = free_udp_port(Ipv4Addr::new(127, 70, 0, 0).into())?;
    cluster.apply(&settings(&["127.70.0.0/20"], port, 200))?;
    await_settled(&cluster)?;
    Ok(cluster)
}

/// Prints how many elections happen without any fault.
fn count_elections(cluster: &mut TestCluster, options: &Options) -> Result<()> {
    let term_before = cluster.status()?.term;
    std::thread::sleep(Duration::from_secs(options.seconds));
    let elections = cluster.status()?.term - term_before;

    writeln!(
        std::io::stdout(),
        "{elections} elections in {} s\n{}",
        options.seconds,
        describe_host(options)
    )?;
    cluster.stop_all().map(drop)
}

/// Injects the fault `--runs` times, and prints the times of each run and their percentiles.
fn measure_faults(
    cluster: &mut TestCluster,
    wires: Option<&SwitchedNetwork>,
    options: &Options,
) -> Result<()> {
    let mut out = std::io::stdout();
    let mut runs = Vec::new();
    for run in 0..options.runs {
        let times = measure_fault(cluster, wires, options.how).with_context(|| format!("run {run}"))?;
        let StepTimes { leader, claim, link, owned, moved: _ } = times;
        writeln!(out, "{run}: leader {leader:.3} claim {claim:.3} link {link:.3} owned {owned:.3}")?;
        runs.push(times);
        await_settled(cluster)?;
    }
    cluster.stop_all()?;

    writeln!(out, "{:28} {:>7} {:>7} {:>7} {:>7}", "seconds from the fault", "min", "p50", "p99", "max")?;
    let rows: [Row; 5] = [
        ("a survivor leads", |times| times.leader),
        ("its claim is committed", |times| times.claim),
        ("its link is accepted", |times| times.link),
        ("no unit is the lost node's", |times| times.owned),
        ("everything", |times| times.last_step()),
    ];
    for (label, step) in rows {
        print_percentiles(&mut out, label, runs.iter().map(step).collect())?;
    }

    let moved: usize = runs.iter().map(|times| times.moved).sum();
    writeln!(out, "{moved} units of others moved")?;
    writeln!(out, "{} runs, {:?}, {}", options.runs, options.how, describe_host(options))?;
    Ok(())
}

/// Runs rolling upgrades, and prints the delays that they cause.
fn measure_upgrade(options: &Options) -> Result<()> {
    let Some(upgrade) = upgrade::run(NODES.len(), options.runs)? else {
        bail!("network namespaces are needed")
    };

    let mut out = std::io::stdout();
    writeln!(out, "{:28} {:>7} {:>7} {:>7} {:>7}", "seconds", "min", "p50", "p99", "max")?;
    for (label, times) in [
        ("from SIGTERM to the end", upgrade.stopping),
        ("units without an owner", upgrade.unowned),
        ("a reading is late", upgrade.late),
    ] {
        print_percentiles(&mut out, label, times.iter().map(Duration::as_secs_f64).collect())?;
    }

    let readings = upgrade.readings;
    let restarts = options.runs * NODES.len();
    writeln!(
        out,
        "{readings} readings, none lost, none twice; {restarts} restarts, {}",
        describe_host(options)
    )?;
    Ok(())
}

fn print_percentiles(out: &mut impl Write, label: &str, mut values: Vec<f64>) -> Result<()> {
    values.sort_by(f64::total_cmp);
    let quantile = |fraction: f64| {
        let index = ((values.len() as f64 * fraction) as usize).min(values.len().saturating_sub(1));
        values.get(index).copied().unwrap_or(f64::NAN)
    };

    let [min, p50, p99, max] = [0.0, 0.5, 0.99, 1.0].map(quantile);
    writeln!(out, "{label:28} {min:7.3} {p50:7.3} {p99:7.3} {max:7.3}").context("print")
}

/// The label of a table row, and the step that it shows.
type Row = (&'static str, fn(&StepTimes) -> f64);

/// Waits until all three nodes are alive, own units and name the same leader, and the link is up.
fn await_settled(cluster: &TestCluster) -> Result<()> {
    cluster.await_all_alive()?;
    cluster.await_upstream()?;

    wait("every node to own units", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let owners = status.members.iter().filter(|member| member.units > 0).count();
        ensure!(status.units >= 16 && status.unassigned == 0 && owners == 3, "{status:?}");

        // A node that was just frozen or cut off may not know the new leader yet.
        for node in cluster.nodes() {
            let other = cluster.status_of(&node.name)?;
            let leadership =
                |status: &ParsedStatus| (status.term, status.leader.clone(), status.upstream.epoch);
            ensure!(leadership(&other) == leadership(&status), "{} says {other:?}", node.name);
        }
        Ok(())
    })
}

/// Injects one fault, measures the recovery, and brings the node back.
fn measure_fault(
    cluster: &mut TestCluster,
    wires: Option<&SwitchedNetwork>,
    how: FaultKind,
) -> Result<StepTimes> {
    let before = cluster.await_upstream()?;
    let leader = cluster.leader()?;
    let lost = match how {
        FaultKind::Other => {
            let follower = cluster.nodes().iter().find(|node| node.name != leader);
            follower.context("no other node")?.name.clone()
        }
        _ => leader,
    };
    let cut = |is_cut: bool| match wires {
        Some(wires) => wires.cut(&lost, wires.ends(), CutDirection::Both, is_cut),
        None => bail!("there is no cable to cut"),
    };

    let owners_before = unit_owners(cluster.node(&lost)?)?;
    let admin_log = cluster.log_of("admin");
    let log_offset = std::fs::metadata(&admin_log).context("look at the Web Admin's log")?.len();
    let fault_at = Instant::now();
    match how {
        FaultKind::Silence => cluster.signal(&lost, Signal::SIGSTOP)?,
        FaultKind::Partition => cut(true)?,
        FaultKind::Term => cluster.signal(&lost, Signal::SIGTERM)?,
        _ => cluster.kill(&lost)?,
    }

    let watch = RecoveryWatch {
        lost: &lost,
        was_leader: how != FaultKind::Other,
        fault_at,
        epoch_before: before.upstream.epoch,
        owners_before,
        admin_log: &admin_log,
        log_offset,
    };
    let times = watch.await_recovery(cluster);

    match how {
        FaultKind::Silence => cluster.signal(&lost, Signal::SIGCONT)?,
        FaultKind::Partition => cut(false)?,
        FaultKind::Term => {
            cluster.stop(&lost)?;
            cluster.restart(&lost)?;
        }
        _ => cluster.restart(&lost)?,
    }
    times
}

/// The state at the time of a fault, against which the recovery is detected.
struct RecoveryWatch<'a> {
    lost: &'a str,
    was_leader: bool,
    fault_at: Instant,
    epoch_before: u64,
    /// The owner of each unit.
    owners_before: BTreeMap<String, String>,
    admin_log: &'a Path,
    /// The length of `admin_log` before the fault.
    log_offset: u64,
}

impl RecoveryWatch<'_> {
    fn await_recovery(&self, cluster: &TestCluster) -> Result<StepTimes> {
        let survivors: Vec<&TestNode> =
            cluster.nodes().iter().filter(|node| node.name != self.lost).collect();

        // If a follower is lost, the leader, its claim and its link stay, so those steps take no time.
        let initial = if self.was_leader { None } else { Some(0.0) };
        let mut leader = initial;
        let mut claim = initial;
        let mut link = initial;
        let mut owned = None;
        let mut moved = 0;

        while self.fault_at.elapsed() < TRANSITION_TIMEOUT {
            for node in &survivors {
                let Ok(status) = status_of(node) else { continue };
                let now = self.fault_at.elapsed().as_secs_f64();
                if leader.is_none() && status.role == "leader" && status.quorum {
                    leader = Some(now);
                }
                if claim.is_none() && status.upstream.epoch > self.epoch_before {
                    claim = Some(now);
                }
                let lost_has_units =
                    status.members.iter().any(|member| member.name == self.lost && member.units > 0);
                if owned.is_none() && !lost_has_units && status.unassigned == 0 && status.units > 0 {
                    owned = Some(now);
                    moved = self.count_moved_units(node)?;
                }
            }

            if link.is_none() && self.has_new_link()? {
                link = Some(self.fault_at.elapsed().as_secs_f64());
            }
            if let (Some(leader), Some(claim), Some(link), Some(owned)) = (leader, claim, link, owned) {
                return Ok(StepTimes { leader, claim, link, owned, moved });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("after {TRANSITION_TIMEOUT:?}: leader {leader:?} claim {claim:?} link {link:?} owned {owned:?}")
    }

    /// How many of the survivors' units have changed their owner, according to `node`.
    fn count_moved_units(&self, node: &TestNode) -> Result<usize> {
        let owners = unit_owners(node)?;
        let of_survivors = self.owners_before.iter().filter(|(_, owner)| *owner != self.lost);
        Ok(of_survivors.filter(|(unit, owner)| owners.get(*unit) != Some(owner)).count())
    }

    /// Whether the Web Admin has logged a link under a later epoch.
    fn has_new_link(&self) -> Result<bool> {
        let mut file = std::fs::File::open(self.admin_log).context("open the Web Admin's log")?;
        file.seek(SeekFrom::Start(self.log_offset))?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;

        let epochs = text.lines().filter(|line| line.contains("link opened")).filter_map(|line| {
            let rest = line.split_once("epoch=")?.1;
            rest.split(' ').next()?.parse::<u64>().ok()
        });
        Ok(epochs.max() > Some(self.epoch_before))
    }
}

fn status_of(node: &TestNode) -> Result<ParsedStatus> {
    let row = query_node(&node.data, "status")?.into_iter().next().context("no status")?;
    serde_json::from_value(row).context("read the status")
}

/// The owner of each unit, according to `node`.
fn unit_owners(node: &TestNode) -> Result<BTreeMap<String, String>> {
    let text = |row: &serde_json::Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    Ok(query_node(&node.data, "units")?.iter().map(|row| (text(row, "unit"), text(row, "node"))).collect())
}

fn describe_host(options: &Options) -> String {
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
