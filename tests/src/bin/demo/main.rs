//! `quire-demo`, the program behind `make demo`: a whole cluster on this machine's loopback addresses.
//!
//! It starts simulated printers, three nodes and a Web Admin, and prints one address and the keys. Keys kill, freeze,
//! destroy and revive nodes, or print the steps of `guide`. Meanwhile it stores the printers' simulated history, and then
//! enrols the cluster as the site of that history. Then the cluster searches all of 127.0.0.0/8 for more printers. Ctrl-C
//! removes everything.
//!
//! It must not need root, must touch nothing outside 127.0.0.0/8 and its own temporary directory, and must
//! leave no process behind however it ends.

mod branches;
mod front;
mod guide;
mod history;
mod keys;
mod warehouse;

use anyhow::{Context, Result, anyhow, bail};
use clap::Parser;
use front::ConsoleFront;
use guide::Guide;
use history::HistoryLoader;
use indicatif::{ProgressBar, ProgressStyle};
use keys::{Keyboard, NodeFaults};
use quire_tests::cluster::{Ports, Programs, TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::history::demo::DEMO_SITE;
use quire_tests::history::{DEALER_MODELS, HistoryPrinter, read_fleet};
use quire_tests::process::{interrupt, interrupted, print_stderr, wait};
use quire_tests::supervision::{Supervision, ended_program};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use warehouse::Warehouse;

/// Interval between two polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two progress lines where no bar can be drawn.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);
const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The distance from the first port to the one that the user watches.
const FRONT_PORT_OFFSET: u16 = 4;
const NODE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
const DEPARTMENTS: [&str; 6] = ["Sales", "Accounts", "Engineering", "Dispatch", "Reception", "Training"];
const BUILDINGS: [&str; 3] = ["Main building", "Annex", "Depot"];
const USER: &str = "demo@example.com";
/// The file with that user's password, in the Web Admin's directory.
const PASSWORD_FILE: &str = "demo-password";
/// The company's list of printers, in the demo's directory.
const SAMPLE_LIST_FILE: &str = "printers.csv";
/// Limits the time until the demo is ready. The head office's further printers have no history and are new to the Web Admin.
const MAX_PRINTERS_WITH_HISTORY: usize = 200;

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
    /// First of 14 TCP ports on 127.0.0.1: the Web Admin's console, the nodes' consoles, one that leads to any working node,
    /// and from 10 higher what the programs listen on.
    #[arg(long, default_value_t = 8400, value_parser = clap::value_parser!(u16).range(1..=65000))]
    first_port: u16,
    /// Days of simulated history.
    #[arg(long, default_value_t = 122, value_parser = clap::value_parser!(u32).range(0..=730))]
    days: u32,
    /// Start only the Web Admin with its history, and no cluster.
    #[arg(long)]
    history_only: bool,
    /// Search only the head office's networks, and not all of 127.0.0.0/8 for its branches.
    #[arg(long)]
    no_branches: bool,
    /// End by itself this many seconds after it is ready.
    #[arg(long = "for", value_name = "SECONDS")]
    seconds: Option<u64>,
    /// Also print each program's address, process id and data directory.
    #[arg(long)]
    verbose: bool,
}

impl Options {
    fn has_branches(&self) -> bool {
        !self.no_branches && !self.history_only
    }
}

fn main() -> ExitCode {
    let options = Options::parse();

    // The demo runs on its own thread, and the child processes die with that thread. The main thread only listens for
    // signals.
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

/// Returns once `done` is true. The first signal starts an orderly shutdown. A second one ends this process, and the
/// kernel then kills its children.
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
    ensure_ports_free(options.first_port)?;

    let spec = FleetSpec {
        base: options.base,
        port: options.port,
        printers: options.printers.into(),
        others: options.others.into(),
        per_net: 16,
        models: DEALER_MODELS,
        in_rooms: true,
        ..FleetSpec::default()
    };
    let fleet = Fleet::start(&spec).context("start the simulated devices (is another demo running?)")?;
    let mut cluster = TestCluster::empty(HOST, Ports::From(options.first_port))?;
    print_line("Starting the demo.")?;

    let result = run(&mut cluster, &fleet, &spec, options, started);
    // A program that is slow to stop is killed. That is no failure, because its data is not used again.
    let _ = cluster.stop_all();
    result
}

fn run(
    cluster: &mut TestCluster,
    fleet: &Fleet,
    spec: &FleetSpec,
    options: &Options,
    started: Instant,
) -> Result<()> {
    let branch_spec = branches::fleet_spec(spec);
    let branches = options.has_branches().then(|| Fleet::start(&branch_spec)).transpose();
    let branches = branches.context("start the simulated devices of the branches")?;

    let warehouse = options.has_branches().then(|| Warehouse::start(spec)).transpose();
    let warehouse = warehouse.context("start the simulated devices of the warehouse")?;

    let mut elsewhere = Vec::from_iter(branches.iter().map(|branches| (branches, &branch_spec)));
    elsewhere.extend(warehouse.iter().map(|warehouse| (&warehouse.fleet, &warehouse.spec)));

    let supervision = Supervision::begin();
    let history = start(cluster, fleet, spec, &elsewhere, options)
        .map_err(|error| summarize_failure(cluster, error))?;
    // From here on, the user may kill nodes.
    drop(supervision);

    watch(cluster, fleet, history, count_printers(spec, options), warehouse.as_ref(), options, started)
}

/// The printers of the head office, the branches and the warehouse.
fn count_printers(head_office: &FleetSpec, options: &Options) -> u64 {
    let elsewhere = branches::fleet_spec(head_office).printers + warehouse::PRINTERS;
    (head_office.printers + if options.has_branches() { elsewhere } else { 0 }) as u64
}

/// Keeps the logs of a failed start, and returns one sentence that names the one to read.
fn summarize_failure(cluster: &mut TestCluster, error: anyhow::Error) -> anyhow::Error {
    // Ctrl-C makes every wait fail, but it is a normal end.
    if interrupted() {
        return error;
    }

    cluster.keep_directory();
    if let Some((name, log)) = ended_program() {
        let program = if name == "admin" { "the Web Admin".to_owned() } else { format!("node {name}") };
        return anyhow!("{program} ended before the demo was ready; see {}", log.display());
    }

    let log = cluster.log_of("demo");
    let cause = error.root_cause().to_string();
    let cause = cause.lines().next().unwrap_or_default();
    match std::fs::write(&log, format!("{error:?}\n")) {
        Ok(()) => anyhow!("the start failed ({cause}); see {}", log.display()),
        Err(_) => anyhow!("the start failed ({cause}), and {} cannot be written", log.display()),
    }
}

/// Repeats a command until it succeeds, because on a busy machine the cluster can lose its leader. Prints each new
/// reason, which shows a failure that will not pass.
fn repeat_command<T>(what: &str, mut command: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last_reason = String::new();
    wait(what, TRANSITION_TIMEOUT, || {
        command().inspect_err(|error| {
            let reason = error.to_string();
            if reason != last_reason && !interrupted() && ended_program().is_none() {
                print_stderr(&format!("Waiting for {what}: {}", reason.lines().last().unwrap_or_default()));
            }
            last_reason = reason;
        })
    })
}

/// Starts all programs, and begins to store the history. The cluster searches for the fleets in `elsewhere` only later.
fn start(
    cluster: &mut TestCluster,
    fleet: &Fleet,
    spec: &FleetSpec,
    elsewhere: &[(&Fleet, &FleetSpec)],
    options: &Options,
) -> Result<HistoryLoader> {
    if !options.history_only {
        form_cluster(cluster)?;
    }
    cluster.start_admin()?;
    add_user(cluster)?;
    if options.verbose {
        print_programs(cluster)?;
    }

    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    // Read before any node does, so that no counter in the history is above the nodes' first reading.
    let mut printers = runtime.block_on(read_fleet(fleet, spec, options.days))?;
    printers.truncate(MAX_PRINTERS_WITH_HISTORY);
    let mut unfound = Vec::new();
    for (fleet, spec) in elsewhere {
        unfound.extend(runtime.block_on(read_fleet(fleet, spec, options.days))?);
    }

    if !options.history_only {
        let networks = format!("segments = [{}]", named_networks(fleet).join(", "));
        let settings = settings(&[], spec.port, 2000).replace("segments = []", &networks);
        repeat_command("the cluster to store its settings", || cluster.apply(&settings))?;
        repeat_command("the cluster to store its secret", || keys::set_secret(cluster))?;
        adopt_device_ids(cluster, &mut printers)?;
    }

    HistoryLoader::start(runtime, &cluster.scratch("admin"), printers, unfound, options)
}

fn form_cluster(cluster: &mut TestCluster) -> Result<()> {
    let [first, others @ ..] = NODE_NAMES;
    cluster.init(first)?;

    for name in others {
        let token = repeat_command(&format!("a join token for {name}"), || cluster.token())?;
        cluster.start_join(name, &token, &[])?;
        cluster.await_quorum(name)?;
    }

    cluster.await_voters(NODE_NAMES.len())?;
    cluster.await_all_alive()
}

fn print_programs(cluster: &TestCluster) -> Result<()> {
    for node in cluster.nodes() {
        let pid = node.process_id().context("a node does not run")?;
        let data = node.data.display();
        print_line(&format!(
            "node {}    console http://{}  pid {pid}  data {data}",
            node.name, node.console
        ))?;
    }

    let admin = cluster.admin().context("no Web Admin runs")?;
    print_line(&format!("Web Admin  console http://{}  data {}", admin.console, admin.data.display()))
}

/// Enrols the cluster once the history is stored. Returns whether the demo is complete.
fn complete(
    cluster: &TestCluster,
    history: &mut HistoryLoader,
    faults: &NodeFaults,
    bar: &ProgressBar,
) -> Result<bool> {
    history.poll()?;
    if !history.is_stored() || cluster.nodes().is_empty() {
        return Ok(history.is_stored());
    }

    // Commands go to the first node that runs, and the user may have frozen it or ended the quorum.
    let first = cluster.nodes().iter().find(|node| node.process_id().is_some());
    let answers = first.is_some_and(|node| !faults.is_frozen(&node.name));
    if !answers || !cluster.status().is_ok_and(|status| status.quorum) {
        return Ok(false);
    }

    let _supervision = Supervision::begin();
    bar.suspend(|| history.hand_over(|| enroll(cluster)))?;
    Ok(true)
}

fn enroll(cluster: &TestCluster) -> Result<()> {
    repeat_command("the cluster to enrol at the Web Admin", || {
        // A command that timed out may still have taken effect.
        if cluster.status()?.upstream.state != "disabled" {
            return cluster.await_upstream().map(drop);
        }
        cluster.enroll_by(&["site", "code", DEMO_SITE])
    })
}

/// Adds the large network and the warehouse. It comes last, so that the search does not delay the start.
fn search_branches(cluster: &TestCluster, head_office: &Fleet, warehouse: &Warehouse) -> Result<()> {
    let list = cluster.scratch(SAMPLE_LIST_FILE);
    warehouse.write_sample_list(head_office, &list)?;

    let file = cluster.scratch("branches.toml");
    let text = format!("[discovery]\nsegments = [{}, {}]\n", branches::SEGMENT, warehouse.segment());
    std::fs::write(&file, text + branches::credentials().as_str()).context("write the settings")?;

    let _supervision = Supervision::begin();
    let command = ["settings", "apply", "--merge", &file.display().to_string()];
    repeat_command("the cluster to store the large network", || cluster.quire_any(&command)?.ok()).map(drop)
}

/// Waits until the cluster has found these printers, and gives them the cluster's ids.
fn adopt_device_ids(cluster: &TestCluster, printers: &mut [HistoryPrinter]) -> Result<()> {
    wait("the cluster to find the printers", TRANSITION_TIMEOUT, || {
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

/// Adds an admin with a random password.
fn add_user(cluster: &TestCluster) -> Result<()> {
    let file = cluster.scratch("admin").join(PASSWORD_FILE);
    std::fs::write(&file, format!("{:016x}\n", rand::random::<u64>())).context("write the password")?;

    let file = file.display().to_string();
    cluster
        .quire_admin(&["user", "add", USER, "--role", "admin", "--password", &format!("@{file}")])?
        .ok()
        .map(drop)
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

fn ensure_ports_free(first: u16) -> Result<()> {
    for port in (first..=first + FRONT_PORT_OFFSET).chain(first + 10..first + 14) {
        if let Err(error) = TcpListener::bind((HOST, port)) {
            bail!(
                "port {port} of {HOST} cannot be used ({error}): end what uses it, or choose others with --first-port"
            );
        }
    }
    Ok(())
}

/// Shows the progress of discovery and acts on keys, until `q`, a signal or the time limit ends the demo.
fn watch(
    cluster: &mut TestCluster,
    fleet: &Fleet,
    mut history: HistoryLoader,
    expected: u64,
    warehouse: Option<&Warehouse>,
    options: &Options,
    started: Instant,
) -> Result<()> {
    let is_terminal = std::io::stderr().is_terminal();
    let bar = if is_terminal { ProgressBar::new(expected) } else { ProgressBar::hidden() };
    let style = ProgressStyle::with_template("{bar:20} {pos} of {len} printers found. {wide_msg}");
    bar.set_style(style.context("draw a bar")?);

    let mut ready_at: Option<Instant> = None;
    let mut last_progress_line: Option<ProgressLine> = None;
    let mut last_leader: Option<String> = None;
    let keyboard = Keyboard::open();
    let mut faults = NodeFaults::default();
    let mut found: u64 = 0;
    let front = ConsoleFront::start(SocketAddr::new(HOST, options.first_port + FRONT_PORT_OFFSET), cluster)?;
    print_introduction(cluster, expected, front.address)?;

    let is_in_time = |at: Instant| options.seconds.is_none_or(|limit| at.elapsed().as_secs() < limit);
    while !interrupted() && ready_at.is_none_or(is_in_time) {
        if let Some(warehouse) = warehouse {
            warehouse.admit_node(cluster)?;
        }

        if ready_at.is_none()
            && complete(cluster, &mut history, &faults, &bar)
                .map_err(|error| summarize_failure(cluster, error))?
        {
            if let Some(warehouse) = warehouse {
                search_branches(cluster, fleet, warehouse)
                    .map_err(|error| summarize_failure(cluster, error))?;
            }

            let seconds = started.elapsed().as_secs();
            let line =
                format!("The demo is ready after {seconds} s: the Web Admin has its simulated history.");
            bar.suspend(|| print_line(&line))?;
            ready_at = Some(Instant::now());
        }

        // On a busy machine, the Web Admin can hold the database for too long.
        if let Err(error) = history.join_found_printers() {
            bar.suspend(|| print_stderr(&format!("A printer lacks its history; trying again: {error:#}")));
        }

        if let Some(status) = front.follow(cluster, &faults) {
            let leader = status.leader.as_deref().unwrap_or("no node");
            if status.leader.is_some() && status.leader != last_leader {
                if let Some(former) = &last_leader {
                    bar.suspend(|| {
                        print_line(&format!("{leader} has taken over from {former} as the leader."))
                    })?;
                }
                last_leader.clone_from(&status.leader);
            }

            if let Some(healed) = faults.take_healed(&status) {
                bar.suspend(|| print_line(&healed))?;
            }

            // One node can be behind another, and the demo loses no printer.
            found = found.max(status.devices);
            let message = format!("Leader: {leader}.");
            bar.set_position(found.min(expected));
            bar.set_message(message.clone());

            let is_due = last_progress_line.as_ref().is_none_or(|last| last.is_outdated(found, expected));
            if !is_terminal && is_due && ready_at.is_some() {
                print_line(&format!("{found} of {expected} printers found. {message}"))?;
                last_progress_line = Some(ProgressLine { devices: found, printed_at: Instant::now() });
            }
        }

        let Some(key) = keyboard.next(POLL_INTERVAL) else { continue };
        if key == b'q' {
            break;
        }

        let is_ready = ready_at.is_some();
        let guide = Guide {
            cluster,
            faults: &faults,
            console: front.address,
            head_office: fleet,
            has_branches: warehouse.is_some(),
            is_ready,
        };
        let answer = match guide.steps(key.to_ascii_lowercase()) {
            Ok(None) => faults.press(cluster, key, last_leader.as_deref()),
            steps => steps,
        };
        if let Some(text) = answer.unwrap_or_else(|error| Some(format!("That did not work: {error:#}."))) {
            bar.suspend(|| print_line(&text))?;
        }
    }

    bar.abandon();
    faults.thaw(cluster).map(drop)
}

/// A line of progress, printed where no bar can be drawn.
struct ProgressLine {
    devices: u64,
    printed_at: Instant,
}

impl ProgressLine {
    /// Whether the next line is due: the count has changed, and this line is old or all devices are found.
    fn is_outdated(&self, devices: u64, expected: u64) -> bool {
        devices != self.devices && (self.printed_at.elapsed() > PROGRESS_LINE_INTERVAL || devices == expected)
    }
}

fn print_introduction(cluster: &TestCluster, printers: u64, console: SocketAddr) -> Result<()> {
    if cluster.nodes().is_empty() {
        let console = cluster.admin().context("no Web Admin runs")?.console;
        return print_line(&format!(
            "The Web Admin is at http://{console}. Press w for a login, and q to end."
        ));
    }

    print_line(&guide::first_screen(printers, console))
}

fn print_line(line: &str) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("print")
}
