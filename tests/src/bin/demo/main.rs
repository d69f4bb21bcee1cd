//! `quire-demo`, the program behind `make demo`: a whole cluster on this machine's loopback addresses.
//!
//! It starts simulated printers and three nodes. Once these have found the printers, it fills a Web Admin with
//! their simulated history, and enrols the cluster as the site of that history. Keys kill, freeze
//! and revive nodes. Ctrl-C removes everything.
//!
//! It must not need root, must touch nothing outside 127.0.0.0/8 and its own temporary directory, and must
//! leave no process behind however it ends.

mod keys;

use anyhow::{Context, Result, bail};
use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use keys::{Keyboard, NodeFaults};
use quire_admin::store::AdminStore;
use quire_tests::cluster::{Ports, Programs, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::history::demo::{DEMO_SITE, load_demo};
use quire_tests::history::{DEALER_MODELS, HistoryPrinter, read_fleet};
use quire_tests::process::{interrupt, interrupted, wait};
use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::os::unix::fs::DirBuilderExt as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Interval between two polls of the cluster.
const LOOK: Duration = Duration::from_millis(500);
/// Interval between two progress lines where no bar can be drawn.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);
const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const DEPARTMENTS: [&str; 6] = ["Sales", "Accounts", "Engineering", "Dispatch", "Reception", "Training"];
const BUILDINGS: [&str; 3] = ["Main building", "Annex", "Depot"];
const USER: &str = "demo@example.com";
/// Further printers are new to the Web Admin, which bounds the time until the demo is ready.
const MAX_PRINTERS_WITH_HISTORY: usize = 200;
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// A whole cluster on this machine: simulated printers, three nodes, a Web Admin. Ctrl-C ends it.
#[derive(Debug, Parser)]
#[command(name = "quire-demo", version)]
struct Options {
    /// Address of the first simulated device, in 127.0.0.0/8.
    #[arg(long, default_value = "127.2.0.1")]
    base: Ipv4Addr,
    /// Simulated printers.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=4000))]
    printers: u16,
    /// Simulated devices that are no printers.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(0..=4000))]
    others: u16,
    /// UDP port of the simulated devices.
    #[arg(long, default_value_t = 1161)]
    port: u16,
    /// First of 14 TCP ports on 127.0.0.1: the Web Admin's console, the nodes' consoles, and 10 higher what they listen on.
    #[arg(long, default_value_t = 8400, value_parser = clap::value_parser!(u16).range(1..=65000))]
    first_port: u16,
    /// Days of simulated history.
    #[arg(long, default_value_t = 122, value_parser = clap::value_parser!(u32).range(0..=730))]
    days: u32,
    /// Start only the Web Admin with its history, and no cluster.
    #[arg(long)]
    history_only: bool,
    /// End by itself after this many seconds.
    #[arg(long = "for", value_name = "SECONDS")]
    seconds: Option<u64>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    // A thread of its own for the work: the children die with the thread that started them, and this one
    // only listens for signals.
    let work = std::thread::Builder::new().name("demo".to_owned()).spawn(move || demo(&options));
    let result = work.context("start").and_then(|work| {
        listen_for_signals(|| work.is_finished())?;
        work.join().unwrap_or_else(|_| bail!("the demo broke"))
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) if interrupted() => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns once `done`. The first signal asks everything to end; a second ends this process, and the kernel
/// the children with it.
fn listen_for_signals(done: impl Fn() -> bool) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start a runtime")?;
    runtime.block_on(async {
        let mut interrupts = signal(SignalKind::interrupt()).context("wait for Ctrl-C")?;
        let mut terminates = signal(SignalKind::terminate()).context("wait for SIGTERM")?;
        let mut hangups = signal(SignalKind::hangup()).context("wait for SIGHUP")?;
        while !done() {
            let signalled = tokio::select! {
                _ = interrupts.recv() => true,
                _ = terminates.recv() => true,
                _ = hangups.recv() => true,
                () = tokio::time::sleep(Duration::from_millis(50)) => false,
            };
            if signalled && interrupted() {
                bail!("ended in a hurry");
            }
            if signalled {
                let _ = writeln!(std::io::stderr(), "\nstopping (once more to hurry)");
                interrupt();
            }
        }
        Ok(())
    })
}

fn demo(options: &Options) -> Result<()> {
    let started = Instant::now();
    Programs::find()?;
    refuse_taken_ports(options.first_port)?;
    let spec = FleetSpec {
        base: options.base,
        port: options.port,
        printers: options.printers.into(),
        others: options.others.into(),
        per_net: 16,
        models: DEALER_MODELS,
        ..FleetSpec::default()
    };
    let fleet = Fleet::start(&spec).context("start the simulated devices (is another demo running?)")?;
    let first = Ports::From(options.first_port);
    let mut cluster = TestCluster::empty(HOST, first)?;
    print_line(&format!(
        "devices    {} printers, {} others from {} on, UDP port {}",
        spec.printers, spec.others, spec.base, spec.port
    ))?;
    let result = run(&mut cluster, &fleet, &spec, options, started);
    // Whatever happened, everything ends politely first.
    match (result, interrupted()) {
        (Ok(()), _) | (Err(_), true) => cluster.stop_all().map(drop),
        (Err(error), false) => Err(error),
    }
}

fn run(
    cluster: &mut TestCluster,
    fleet: &Fleet,
    spec: &FleetSpec,
    options: &Options,
    started: Instant,
) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    // Before any node reads them, so that no counter of the history is above a node's first.
    let mut printers = runtime.block_on(read_fleet(fleet, spec, options.days))?;
    printers.truncate(MAX_PRINTERS_WITH_HISTORY);
    if !options.history_only {
        cluster.form(&NAMES)?;
        let networks = format!("segments = [{}]", named_networks(fleet).join(", "));
        cluster.apply(&settings(&[], spec.port, 2000).replace("segments = []", &networks))?;
        take_device_ids(cluster, &mut printers)?;
    }
    print_line(&format!("history    simulating {} days of two customers", options.days))?;
    let (loading, data) = (Instant::now(), cluster.scratch("admin"));
    DirBuilder::new().mode(0o700).create(&data).context("make the Web Admin's directory")?;
    let [_, second, third, fourth] = spec.base.octets();
    let spare = Ipv4Addr::new(127, second ^ 64, third, fourth);
    runtime.block_on(async {
        let store = AdminStore::open(&data, None).await?;
        let load = load_demo(&store, printers, !options.history_only, spare, options.days);
        let site = tokio::select! {
            site = load => site.context("simulate the history")?,
            () = until_interrupted() => bail!("interrupted"),
        };
        print_line(&format!("history    stored in {:.1} s", loading.elapsed().as_secs_f64()))?;
        cluster.start_admin()?;
        if !options.history_only {
            site.hand_over(|| cluster.enroll_by(&["site", "code", DEMO_SITE])).await?;
        }
        store.close().await;
        Ok(())
    })?;
    let password = add_user(cluster)?;
    for node in cluster.nodes() {
        print_line(&format!(
            "node {}    console http://{}  pid {}  data {}",
            node.name,
            node.console,
            node.process_id().context("a node does not run")?,
            node.data.display()
        ))?;
    }
    if let Some(admin) = cluster.admin() {
        print_line(&format!("Web Admin  console http://{}  data {}", admin.console, admin.data.display()))?;
        print_line(&format!(
            "           to change something, log in as {USER} with the password in {password}"
        ))?;
    }
    print_line(&format!("ready after {:.1} s; Ctrl-C ends it", started.elapsed().as_secs_f64()))?;
    watch(cluster, fleet.printers().count() as u64, options.seconds)
}

async fn until_interrupted() {
    while !interrupted() {
        tokio::time::sleep(LOOK).await;
    }
}

/// Waits until the cluster has found these printers, and gives them the cluster's ids.
fn take_device_ids(cluster: &TestCluster, printers: &mut [HistoryPrinter]) -> Result<()> {
    wait("the cluster to find the printers", DISCOVERY_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        for printer in printers.iter_mut() {
            let address = printer.address.ip().to_string();
            let device = devices.iter().find(|device| device["address"] == address.as_str());
            let text = |key: &str| Some(device?[key].as_str()?.to_owned());
            (printer.id, printer.zone) =
                text("id").zip(text("zone")).with_context(|| format!("not {address}"))?;
        }
        Ok(())
    })
}

/// Adds an admin with a random password, and returns the file that holds it.
fn add_user(cluster: &TestCluster) -> Result<String> {
    let file = cluster.scratch("admin").join("demo-password");
    std::fs::write(&file, format!("{:016x}\n", rand::random::<u64>())).context("write the password")?;
    let file = file.display().to_string();
    cluster
        .quire_admin(&["user", "add", USER, "--role", "admin", "--password", &format!("@{file}")])?
        .ok()?;
    Ok(file)
}

/// An item of `segments` for each /24 that has simulated devices.
fn named_networks(fleet: &Fleet) -> Vec<String> {
    let networks = BTreeSet::from_iter(fleet.truth().iter().map(|truth| u32::from(truth.address) & !0xff));

    let item = |(number, network): (usize, u32)| {
        let department = DEPARTMENTS[number % DEPARTMENTS.len()];
        let floor = number / DEPARTMENTS.len() + 1;
        let building = BUILDINGS[number / 2 % BUILDINGS.len()];
        let prefix = Ipv4Addr::from(network);
        format!(
            "{{ prefix = \"{prefix}/24\", name = \"{department}, floor {floor}\", location = \"{building}\" }}"
        )
    };
    networks.into_iter().enumerate().map(item).collect()
}

fn refuse_taken_ports(first: u16) -> Result<()> {
    for port in (first..first + 4).chain(first + 10..first + 14) {
        if let Err(error) = TcpListener::bind((HOST, port)) {
            bail!(
                "port {port} of {HOST} cannot be used ({error}): end what uses it, or choose others with --first-port"
            );
        }
    }
    Ok(())
}

/// Shows devices as they are found and acts on keys, until told to end.
fn watch(cluster: &mut TestCluster, expected: u64, seconds: Option<u64>) -> Result<()> {
    let began = Instant::now();
    let terminal = std::io::stderr().is_terminal();
    let bar = if terminal { ProgressBar::new(expected) } else { ProgressBar::hidden() };
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} devices  {elapsed}  {msg}");
    bar.set_style(style.context("draw a bar")?);
    let mut said = (u64::MAX, Instant::now());
    let mut last_leader: Option<String> = None;
    let keyboard = Keyboard::open();
    let mut faults = NodeFaults::default();
    if !cluster.nodes().is_empty() {
        bar.suspend(|| print_line(keys::HELP))?;
    }

    while !interrupted() && seconds.is_none_or(|limit| began.elapsed() < Duration::from_secs(limit)) {
        // A node that is killed by hand, to see what happens, is no reason to end.
        let mut running = cluster
            .nodes()
            .iter()
            .filter(|node| node.process_id().is_some() && !faults.is_frozen(&node.name));
        if let Some(status) = running.find_map(|node| cluster.status_of(&node.name).ok()) {
            let leader = status.leader.as_deref().unwrap_or("no node");
            if status.leader.is_some() && status.leader != last_leader {
                let line = leader_line(cluster, leader, last_leader.as_deref())?;
                bar.suspend(|| print_line(&line))?;
                last_leader.clone_from(&status.leader);
            }
            let upstream = &status.upstream;
            let message = format!(
                "{leader} leads, {} address ranges, upstream {} ({} sent)",
                status.units, upstream.state, upstream.acked
            );
            bar.set_position(status.devices.min(expected));
            bar.set_message(message.clone());
            if !terminal
                && said.0 != status.devices
                && (said.0 == u64::MAX
                    || said.1.elapsed() > PROGRESS_LINE_INTERVAL
                    || status.devices == expected)
            {
                print_line(&format!("{} of {expected} devices; {message}", status.devices))?;
                said = (status.devices, Instant::now());
            }
        }

        let Some(key) = keyboard.next(LOOK) else { continue };
        if key == b'q' {
            break;
        }
        let done = faults
            .press(cluster, key, last_leader.as_deref())
            .unwrap_or_else(|error| Some(format!("{error:#}")));
        if let Some(done) = done {
            bar.suspend(|| print_line(&format!("key {}      {done}", char::from(key))))?;
        }
    }

    bar.abandon();
    faults.thaw(cluster).map(drop)
}

/// How to cause a fail-over, or that one has happened.
fn leader_line(cluster: &TestCluster, leader: &str, former: Option<&str>) -> Result<String> {
    if let Some(former) = former {
        return Ok(format!("fail-over  {leader} has taken over from {former}"));
    }
    let follower = cluster.nodes().iter().find(|node| node.name != leader).context("no other node")?;
    Ok(format!("fail-over  open http://{}, then kill the leader {leader}: press k", follower.console))
}

fn print_line(line: &str) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("print")
}
