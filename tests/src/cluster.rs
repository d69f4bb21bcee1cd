//! Test harness for a cluster of real processes.
//!
//! It acts by the command line, and reads listings from the control socket and the HTTP API. Every wait
//! polls; there are no fixed sleeps. Each cluster has its own loopback address, so parallel tests share no port.
//! Dropping a cluster leaves no process behind.
//!
//! API: [`TestCluster::start`] (nodes that have formed a cluster), [`TestCluster::start_admin`],
//! [`TestCluster::enroll`], [`TestCluster::apply`], [`TestCluster::status`], [`TestCluster::list`],
//! [`TestCluster::admin_list`], [`TestCluster::kill`], [`TestCluster::restart`], [`TestCluster::finish`].

use crate::lab::{in_netns, netns_command};
use crate::process::{
    ChildProcess, CommandOutput, free_tcp_port, http_get, interrupted, print_stderr, run, wait,
};
pub use crate::status::{ParsedMember, ParsedStatus, ParsedUpstream, query_node, query_node_with_timeout};
use crate::status::{query_admin, query_control_socket};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// Timeout for one command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a node to start, join or take over on a busy machine.
pub const TRANSITION_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a node to exit after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Commands that print one path of the control socket as it is. [`TestCluster::list`] asks for that path instead.
pub const NODE_LISTINGS: &[(&[&str], &str)] = &[
    (&["alerts"], "/api/v1/alerts"),
    (&["audit"], "/api/v1/audit"),
    (&["certificates"], "/control/certificates"),
    (&["decisions"], "/api/v1/decisions"),
    (&["devices"], "/api/v1/devices"),
    (&["events"], "/api/v1/events"),
    (&["members"], "/api/v1/members"),
    (&["networks"], "/api/v1/networks"),
    (&["reachability"], "/api/v1/reachability"),
    (&["readings"], "/api/v1/readings"),
    (&["review"], "/api/v1/review"),
    (&["script", "list"], "/control/scripts"),
    (&["segments"], "/api/v1/segments"),
    (&["status"], "/api/v1/status"),
    (&["units"], "/api/v1/units"),
];
/// Commands of `quire-admin` that print the API's listing of the same name. [`TestCluster::admin_list`] asks the API instead.
pub const ADMIN_LISTINGS: &[&str] = &["alerts", "bundles", "devices", "jobs", "links", "readings"];

/// Where the programs under test are.
#[derive(Debug, Clone)]
pub struct Programs {
    dir: PathBuf,
}

impl Programs {
    /// `QUIRE_BIN_DIR`, else the directory of the running program, or that above it for a test
    /// (`target/debug/deps/…`).
    pub fn find() -> Result<Programs> {
        if let Some(dir) = std::env::var_os("QUIRE_BIN_DIR") {
            return Ok(Programs { dir: dir.into() });
        }
        let this = std::env::current_exe().context("find this program")?;
        let dir = this.ancestors().skip(1).find(|dir| dir.join("quire").is_file());
        let dir = dir.context("find `quire` beside this program: run `cargo build --bins` first")?;
        Ok(Programs { dir: dir.to_owned() })
    }

    /// The programs in a directory, such as those of another release.
    #[must_use]
    pub fn in_dir(dir: PathBuf) -> Programs {
        Programs { dir }
    }

    /// A program by name.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Runs `quire` with these arguments.
    pub fn quire(&self, args: &[&str]) -> Result<CommandOutput> {
        run(&self.path("quire"), args, COMMAND_TIMEOUT)
    }
}

/// One node: its directory, its addresses and, while it runs, its process.
#[derive(Debug)]
pub struct TestNode {
    /// Name.
    pub name: String,
    /// Data directory.
    pub data: PathBuf,
    /// Where the others reach it.
    pub listen: SocketAddr,
    /// Where people reach it.
    pub console: SocketAddr,
    process: Option<ChildProcess>,
}

impl TestNode {
    /// Its process id, while it runs.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(ChildProcess::id)
    }
}

/// The Web Admin.
#[derive(Debug)]
pub struct TestAdmin {
    /// Data directory.
    pub data: PathBuf,
    /// Where sites connect.
    pub listen: SocketAddr,
    /// Where people reach it.
    pub console: SocketAddr,
    process: ChildProcess,
    is_killed: bool,
}

/// Real processes that form one cluster.
#[derive(Debug)]
pub struct TestCluster {
    dir: tempfile::TempDir,
    host: IpAddr,
    programs: Programs,
    nodes: Vec<TestNode>,
    admin: Option<TestAdmin>,
    announced: Vec<String>,
    errors: Vec<String>,
    finished: bool,
    ports: Ports,
    /// Nodes that find no other program of this machine.
    deprived: Vec<String>,
    places: BTreeMap<String, ProgramPlacement>,
    other_programs: BTreeMap<String, Programs>,
}

/// Address, namespace and environment of a program that does not run on the cluster's own address.
#[derive(Debug, Clone)]
pub struct ProgramPlacement {
    /// Its address.
    pub host: IpAddr,
    /// Its network namespace; none: that of the test.
    pub namespace: Option<String>,
    /// Environment variables.
    pub environment: Vec<(String, PathBuf)>,
}

/// Which ports nodes and Web Admin get.
#[derive(Debug, Clone, Copy)]
pub enum Ports {
    /// Any that are free.
    Free,
    /// From this one on: the Web Admin's console, the nodes' consoles, then, 10 higher, the Web Admin and
    /// the nodes themselves in the same order.
    From(u16),
}

impl Ports {
    /// (listen, console) of the n-th program; the Web Admin is the 0th.
    fn of(self, host: IpAddr, n: u16) -> Result<(SocketAddr, SocketAddr)> {
        let (listen, console) = match self {
            Ports::Free => (free_tcp_port(host)?, free_tcp_port(host)?),
            Ports::From(first) => (first + 10 + n, first + n),
        };
        Ok((SocketAddr::new(host, listen), SocketAddr::new(host, console)))
    }
}

impl TestCluster {
    /// Starts the first of `names` with `--init demo`, joins the others and waits until every node sees all
    /// of them alive and a leader, and the cluster has all its voters.
    pub fn start(names: &[&str]) -> Result<TestCluster> {
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
        cluster.form(names)?;
        Ok(cluster)
    }

    /// The same in a place that was made before.
    pub fn form(&mut self, names: &[&str]) -> Result<()> {
        let (first, others) = names.split_first().context("name at least one node")?;
        self.init(first)?;
        for name in others {
            self.join(name)?;
        }
        self.await_voters(match names.len() {
            5.. => 5,
            3.. => 3,
            _ => 1,
        })?;
        self.await_all_alive()
    }

    /// A place for a cluster on `host`, with no process yet.
    pub fn empty(host: IpAddr, ports: Ports) -> Result<TestCluster> {
        let dir = tempfile::Builder::new().prefix("quire-").tempdir().context("make a directory")?;
        let programs = Programs::find()?;
        Ok(TestCluster {
            dir,
            host,
            programs,
            nodes: Vec::new(),
            admin: None,
            announced: Vec::new(),
            errors: Vec::new(),
            finished: false,
            ports,
            deprived: Vec::new(),
            places: BTreeMap::new(),
            other_programs: BTreeMap::new(),
        })
    }

    /// Gives this node an empty `PATH` directory from its next start on, so that it finds no `setpriv` and
    /// cannot run Chromium.
    pub fn clear_path(&mut self, name: &str) {
        self.deprived.push(name.to_owned());
    }

    /// Sets where this node, or `admin`, runs from its next start on.
    pub fn set_placement(&mut self, name: &str, place: ProgramPlacement) {
        self.places.insert(name.to_owned(), place);
    }

    /// Sets the programs that run and query this node, or `admin`, from its next start on.
    pub fn set_programs(&mut self, name: &str, programs: Programs) {
        self.other_programs.insert(name.to_owned(), programs);
    }

    fn programs_of(&self, name: &str) -> &Programs {
        self.other_programs.get(name).unwrap_or(&self.programs)
    }

    fn host_of(&self, name: &str) -> IpAddr {
        self.places.get(name).map_or(self.host, |place| place.host)
    }

    fn namespace_of(&self, name: &str) -> Option<&str> {
        self.places.get(name)?.namespace.as_deref()
    }

    /// Starts the first node of a new cluster and waits until it leads.
    pub fn init(&mut self, name: &str) -> Result<()> {
        self.add(name)?;
        self.spawn(name, &["--init", "demo"])?;
        wait("the first node to lead", TRANSITION_TIMEOUT, || {
            self.ensure_running(name)?;
            let status = self.status_of(name)?;
            ensure!(status.quorum && status.leader.as_deref() == Some(name), "it says {status:?}");
            Ok(())
        })
    }

    /// Joins one more node with a fresh token and waits until it answers.
    pub fn join(&mut self, name: &str) -> Result<()> {
        self.join_with(name, &[])
    }

    /// The same with `more` options.
    pub fn join_with(&mut self, name: &str, more: &[&str]) -> Result<()> {
        self.start_join(name, &self.token()?, more)?;
        self.await_quorum(name)
    }

    /// Starts a node that joins through the first one, and does not wait for it.
    pub fn start_join(&mut self, name: &str, token: &str, more: &[&str]) -> Result<()> {
        let door = self.nodes.first().context("join: no first node")?.listen.to_string();
        let file = self.dir.path().join(format!("{name}.token"));
        std::fs::write(&file, token).context("write a token")?;
        self.add(name)?;
        let token = format!("@{}", file.display());
        self.spawn(name, &[&["--join", &door, "--token", &token], more].concat())
    }

    /// Starts a new node into its set-up page, and returns the link that it prints.
    pub fn start_setup(&mut self, name: &str) -> Result<String> {
        self.add(name)?;
        self.spawn(name, &["--setup"])?;
        wait("the set-up link", TRANSITION_TIMEOUT, || {
            self.ensure_running(name)?;
            let log = self.running(name)?.log();
            Ok(log.lines().find(|line| line.contains("/setup?code=")).context("none is printed")?.to_owned())
        })
    }

    /// Makes a node from a backup, with `more` options, and starts it.
    pub fn restore(&mut self, name: &str, backup: &str, more: &[&str]) -> Result<()> {
        self.add(name)?;
        let node = self.node(name)?;
        let (data, listen) = (node.data.display().to_string(), node.listen.to_string());
        let plain = ["--data-dir", &data, "restore", backup, "--name", name, "--listen", &listen];
        self.programs.quire(&[&plain, more].concat())?.ok()?;
        let console = self.node(name)?.console.to_string();
        self.spawn_with(name, &["--console", &console])?;
        self.await_quorum(name)
    }

    /// Waits until a node has a quorum. Fails at once if it exits.
    pub fn await_quorum(&mut self, name: &str) -> Result<()> {
        wait(&format!("{name} to have quorum"), TRANSITION_TIMEOUT, || {
            self.ensure_running(name)?;
            ensure!(self.status_of(name)?.quorum, "{name} has none");
            Ok(())
        })
    }

    /// A fresh join token.
    pub fn token(&self) -> Result<String> {
        let said = self.quire_any(&["token", "create"])?.ok()?;
        Ok(said.lines().last().context("`token create` printed nothing")?.trim().to_owned())
    }

    /// Waits until every running node has a quorum, knows a leader and sees every node alive.
    pub fn await_all_alive(&self) -> Result<()> {
        wait("every node to see all others", TRANSITION_TIMEOUT, || {
            for node in self.nodes.iter().filter(|node| node.process.is_some()) {
                let status = self.status_of(&node.name)?;
                let alive = status.members.iter().filter(|member| member.alive).count();
                ensure!(
                    status.quorum && status.leader.is_some(),
                    "{} knows no leader: {status:?}",
                    node.name
                );
                ensure!(alive == self.nodes.len(), "{} sees {alive} nodes: {status:?}", node.name);
            }
            Ok(())
        })
    }

    /// Waits until so many nodes vote, not counting a witness. Until then, the cluster does not survive the loss of its first node.
    pub fn await_voters(&self, count: usize) -> Result<()> {
        wait(&format!("{count} voters"), TRANSITION_TIMEOUT, || {
            let members = self.status()?.members;
            ensure!(members.iter().filter(|member| member.role == "voter").count() == count, "{members:?}");
            Ok(())
        })
    }

    pub(crate) fn add(&mut self, name: &str) -> Result<()> {
        let data = self.dir.path().join(name);
        let (listen, console) = self.ports.of(self.host_of(name), self.nodes.len() as u16 + 1)?;
        self.nodes.push(TestNode { name: name.to_owned(), data, listen, console, process: None });
        Ok(())
    }

    fn spawn(&mut self, name: &str, first_start: &[&str]) -> Result<()> {
        let node = self.node(name)?;
        let (listen, console) = (node.listen.to_string(), node.console.to_string());
        let told = ["--name", name, "--listen", &listen, "--console", &console];
        match first_start.is_empty() {
            true => self.spawn_with(name, &[]),
            false => self.spawn_with(name, &[&told, first_start].concat()),
        }
    }

    pub(crate) fn spawn_with(&mut self, name: &str, options: &[&str]) -> Result<()> {
        let log = self.log_of(name);
        let program = self.programs_of(name).path("quire");
        let nowhere = self.dir.path().join("no-programs");
        let bare = self.deprived.iter().any(|deprived| deprived == name);
        let mut environment = if bare { vec![("PATH", nowhere.as_path())] } else { Vec::new() };
        let own = self.places.get(name).map(|place| place.environment.clone()).unwrap_or_default();
        environment.extend(own.iter().map(|(name, value)| (name.as_str(), value.as_path())));
        let data = self.node(name)?.data.display().to_string();
        let args = [&["node", "--data-dir", &data], options].concat();
        let line = netns_command(self.namespace_of(name), &program, &args);
        let process = ChildProcess::start_with(name, &line.program, &line.args, &log, &environment)?;
        let node = self.nodes.iter_mut().find(|node| node.name == name).context("no such node")?;
        node.process = Some(process);
        Ok(())
    }

    /// Where a node's log goes, over all its starts.
    #[must_use]
    pub fn log_of(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// A file in the cluster's temporary directory.
    #[must_use]
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Where the programs are.
    #[must_use]
    pub fn programs(&self) -> &Programs {
        &self.programs
    }

    /// All nodes, running or not.
    #[must_use]
    pub fn nodes(&self) -> &[TestNode] {
        &self.nodes
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Result<&TestNode> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("no node {name}"))
    }

    /// The Web Admin, once started.
    #[must_use]
    pub fn admin(&self) -> Option<&TestAdmin> {
        self.admin.as_ref()
    }

    /// Runs `quire --data-dir D ARGS` against one node.
    pub fn quire(&self, name: &str, args: &[&str]) -> Result<CommandOutput> {
        let data = self.node(name)?.data.display().to_string();
        self.programs_of(name).quire(&[&["--data-dir", &data], args].concat())
    }

    fn first_running(&self) -> Result<&str> {
        Ok(&self.nodes.iter().find(|node| node.process.is_some()).context("no node runs")?.name)
    }

    /// Runs `quire --data-dir D ARGS` against the first running node.
    pub fn quire_any(&self, args: &[&str]) -> Result<CommandOutput> {
        self.quire(self.first_running()?, args)
    }

    /// What a command prints as JSON on the first running node: `["devices"]`, `["units"]`, `["readings"]`.
    pub fn list(&self, what: &[&str]) -> Result<Vec<Value>> {
        self.list_of(self.first_running()?, what)
    }

    /// What a command prints as JSON on one node. One of [`NODE_LISTINGS`] starts no process.
    pub fn list_of(&self, name: &str, what: &[&str]) -> Result<Vec<Value>> {
        match NODE_LISTINGS.iter().find(|(command, _)| *command == what) {
            Some((_, path)) => query_control_socket(&self.node(name)?.data, path, COMMAND_TIMEOUT),
            None => self.quire(name, &[what, &["--format", "json"]].concat())?.json(),
        }
    }

    /// One node's status.
    pub fn status_of(&self, name: &str) -> Result<ParsedStatus> {
        let row = self.list_of(name, &["status"])?.pop().context("the status is empty")?;
        serde_json::from_value(row).context("read the status")
    }

    /// The status by the first running node.
    pub fn status(&self) -> Result<ParsedStatus> {
        self.status_of(self.first_running()?)
    }

    /// The status by the first node that answers, for when a process may have been killed from outside.
    pub fn first_status(&self) -> Result<ParsedStatus> {
        let running = self.nodes.iter().filter(|node| node.process.is_some());
        running.map(|node| self.status_of(&node.name)).find(Result::is_ok).context("no node answers")?
    }

    /// Applies settings, all or nothing.
    pub fn apply(&self, settings: &str) -> Result<String> {
        let file = self.scratch("settings.toml");
        std::fs::write(&file, settings).context("write the settings")?;
        self.quire_any(&["settings", "apply", &file.display().to_string()])?.ok()
    }

    /// Starts the Web Admin, anew where it ran before, and waits for its console.
    pub fn start_admin(&mut self) -> Result<()> {
        let data = self.dir.path().join("admin");
        let (listen, console) = match &self.admin {
            Some(before) => (before.listen, before.console),
            None => self.ports.of(self.host_of("admin"), 0)?,
        };
        let (path, on, people) = (data.display().to_string(), listen.to_string(), console.to_string());
        let args = ["serve", "--data-dir", &path, "--listen", &on, "--console", &people];
        let line =
            netns_command(self.namespace_of("admin"), &self.programs_of("admin").path("quire-admin"), &args);
        let mut process = ChildProcess::start("admin", &line.program, &line.args, &self.log_of("admin"))?;
        wait("the Web Admin to answer", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            let (status, _) = in_netns(self.namespace_of("admin"), || http_get(console, "/readyz"))??;
            ensure!(status == 200, "/readyz says {status}");
            Ok(())
        })?;
        self.admin = Some(TestAdmin { data, listen, console, process, is_killed: false });
        Ok(())
    }

    /// `kill -9` for the Web Admin.
    pub fn kill_admin(&mut self) -> Result<()> {
        let admin = self.admin.as_mut().context("no Web Admin runs")?;
        admin.process.kill();
        admin.is_killed = true;
        Ok(())
    }

    /// Runs `quire-admin --data-dir D ARGS`.
    pub fn quire_admin(&self, args: &[&str]) -> Result<CommandOutput> {
        let admin = self.admin.as_ref().context("no Web Admin runs")?;
        let data = admin.data.display().to_string();
        run(
            &self.programs_of("admin").path("quire-admin"),
            &[&["--data-dir", &data], args].concat(),
            COMMAND_TIMEOUT,
        )
    }

    /// A listing of the Web Admin as JSON: `devices`, `readings`, `links`. One of [`ADMIN_LISTINGS`] starts no process, unless the
    /// Web Admin was killed, is placed elsewhere or is of another release.
    pub fn admin_list(&self, what: &str) -> Result<Vec<Value>> {
        let is_plain = !self.places.contains_key("admin") && !self.other_programs.contains_key("admin");
        match &self.admin {
            Some(admin) if is_plain && !admin.is_killed && ADMIN_LISTINGS.contains(&what) => {
                query_admin(admin.console, what, COMMAND_TIMEOUT)
            }
            _ => self.quire_admin(&[what, "--format", "json"])?.json(),
        }
    }

    /// Has a site do something by a job of the Web Admin; gives the job once the site has said how it ended.
    pub fn job(&self, site: &str, what: &[&str]) -> Result<Value> {
        let id = self.quire_admin(&[&["job", site], what].concat())?.ok()?.trim().to_owned();
        wait("the job to be closed", TRANSITION_TIMEOUT, || {
            let mut jobs = self.admin_list("jobs")?.into_iter();
            let job = jobs.find(|job| job["id"] == id.as_str()).context("it is not listed")?;
            ensure!(job["closed_at"].is_string(), "{job}");
            Ok(job)
        })
    }

    /// Adds a site, enrols the cluster and waits until the link is up.
    pub fn enroll(&self, site: &str) -> Result<()> {
        self.enroll_by(&["site", "add", site])
    }

    /// The same with the code that this command of `quire-admin` prints.
    pub fn enroll_by(&self, command: &[&str]) -> Result<()> {
        let admin = self.admin.as_ref().context("no Web Admin runs")?;
        let said = self.quire_admin(command)?.ok()?;
        let field = |name: &str| {
            let line = said.lines().find_map(|line| line.trim().strip_prefix(name)).map(str::trim);
            line.with_context(|| format!("{command:?} printed no `{name}`: {said}"))
        };
        let code = self.scratch("enrolment.code");
        std::fs::write(&code, field("code:")?).context("write the code")?;
        let (url, code) = (format!("https://{}", admin.listen), format!("@{}", code.display()));
        self.quire_any(&["enroll", "--upstream", &url, "--code", &code, "--pin", field("pin:")?])?.ok()?;
        self.await_upstream().map(drop)
    }

    /// Waits until some node holds the upstream link; gives the status that says so.
    pub fn await_upstream(&self) -> Result<ParsedStatus> {
        wait("the upstream link", TRANSITION_TIMEOUT, || {
            let status = self.status()?;
            ensure!(status.upstream.state == "connected", "it is {:?}", status.upstream);
            Ok(status)
        })
    }

    /// Whoever leads by the first running node's word.
    pub fn leader(&self) -> Result<String> {
        wait("a leader", TRANSITION_TIMEOUT, || {
            let status = self.status()?;
            let leader = status.leader.filter(|_| status.quorum).context("nobody leads")?;
            let runs = self.nodes.iter().any(|node| node.name == leader && node.process.is_some());
            ensure!(runs, "{leader} does not run");
            Ok(leader)
        })
    }

    fn running(&mut self, name: &str) -> Result<&mut ChildProcess> {
        let node = self.nodes.iter_mut().find(|node| node.name == name).context("no such node")?;
        node.process.as_mut().with_context(|| format!("{name} does not run"))
    }

    /// Ends the process of a node; what its log says of errors is kept.
    fn end<T>(&mut self, name: &str, how: impl FnOnce(&mut ChildProcess) -> T) -> Result<T> {
        let node = self.nodes.iter_mut().find(|node| node.name == name).context("no such node")?;
        let mut process = node.process.take().with_context(|| format!("{name} does not run"))?;
        let ended = how(&mut process);
        self.errors.extend(process.errors());
        Ok(ended)
    }

    /// `kill -9`.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        self.end(name, ChildProcess::kill)
    }

    /// Sends a signal to a running node.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let process = self.node(name)?.process.as_ref();
        process.with_context(|| format!("{name} does not run"))?.signal(signal);
        Ok(())
    }

    /// Ends a node politely.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        self.end(name, |process| process.terminate(SHUTDOWN_TIMEOUT))?.map(drop)
    }

    /// Waits until a node exits by itself; returns its exit status and its log.
    pub fn await_exit(&mut self, name: &str) -> Result<(Option<i32>, String)> {
        let process = self.running(name)?;
        let ended = wait(&format!("{name} to end"), TRANSITION_TIMEOUT, || {
            process.exit_status().context("it still runs")
        })?;
        Ok((ended.code(), self.end(name, |process| process.log())?))
    }

    /// Starts a node again, with nothing but its data directory.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        self.spawn(name, &[])
    }

    /// Fails if a started node has exited.
    pub fn ensure_running(&mut self, name: &str) -> Result<()> {
        self.running(name)?.ensure_running()
    }

    /// Process ids of everything that runs.
    #[must_use]
    pub fn process_ids(&self) -> Vec<u32> {
        let nodes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        nodes.chain(self.admin.as_ref().map(|admin| &admin.process)).map(ChildProcess::id).collect()
    }

    /// Allows log lines of level ERROR that contain `text`.
    pub fn expect_error(&mut self, text: &str) {
        self.announced.push(text.to_owned());
    }

    /// Ends everything politely and fails on any ERROR line that was not announced.
    pub fn finish(mut self) -> Result<()> {
        let ended = self.stop_all();
        self.finished = false;
        for (tail, status) in ended? {
            ensure!(status.success(), "it ended with {status}\n{tail}");
        }
        let mut errors = std::mem::take(&mut self.errors);
        errors.retain(|line| !self.announced.iter().any(|known| line.contains(known)));
        ensure!(errors.is_empty(), "ERROR lines that nobody announced:\n{}", errors.join("\n"));
        self.finished = true;
        Ok(())
    }

    /// Ends everything politely, whatever state it is in; gives the last lines of each process and how it ended.
    pub fn stop_all(&mut self) -> Result<Vec<(String, ExitStatus)>> {
        let nodes: Vec<ChildProcess> = self.nodes.iter_mut().filter_map(|node| node.process.take()).collect();
        let admin = self.admin.take().map(|admin| admin.process);
        // All at once: the last one would otherwise wait for a quorum that is gone. The Web Admin after
        // them, so that no node loses its link before it is asked to end.
        nodes.iter().for_each(|process| process.signal(Signal::SIGTERM));
        let mut ends = Vec::new();
        for mut process in nodes.into_iter().chain(admin) {
            let ended = process.terminate(SHUTDOWN_TIMEOUT);
            self.errors.extend(process.errors());
            ends.push((process.tail(), ended?));
        }
        self.finished = true;
        Ok(ends)
    }
}

/// Unless [`TestCluster::finish`] succeeded, the test has failed: prints the status and the end of each log.
impl Drop for TestCluster {
    fn drop(&mut self) {
        if self.finished || interrupted() {
            return;
        }
        print_stderr(&format!("status at the end: {:?}", self.status()));
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        for process in processes.chain(self.admin.as_ref().map(|admin| &admin.process)) {
            print_stderr(&format!("{}{}", process.tail(), process.errors().join("\n")));
        }
    }
}

/// A loopback address for one cluster, derived from the process id and a counter. 127.128.0.0/9 is reserved
/// for clusters; simulated devices use lower addresses.
#[must_use]
pub fn unique_loopback() -> IpAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    IpAddr::V4(Ipv4Addr::new(127, 128 | (n & 0x7F), high, low.clamp(1, 254)))
}

/// Settings that search `segments` for SNMP devices on `port` and read them every 10 s.
#[must_use]
pub fn settings(segments: &[&str], port: u16, rate: u32) -> String {
    format!(
        "[discovery]\nsegments = {segments:?}\nlocal = false\nrate = {rate}\nport = {port}\n\n[metering]\nevery = \"10s\"\n\n\
         [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\n[http]\nchromium = false\n"
    )
}
