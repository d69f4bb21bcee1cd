//! Test harness for a cluster of real processes.
//!
//! It controls the nodes through the command line, and reads listings from the control socket and the HTTP API. Every
//! wait polls; there are no fixed sleeps. Each cluster has its own loopback address, so parallel tests share no port.
//! Dropping a cluster leaves no process behind.
//!
//! API: [`TestCluster::start`] (nodes that have formed a cluster), [`TestCluster::start_admin`],
//! [`TestCluster::enroll`], [`TestCluster::apply`], [`TestCluster::status`], [`TestCluster::list`],
//! [`TestCluster::admin_list`], [`TestCluster::kill`], [`TestCluster::restart`], [`TestCluster::finish`].

use crate::netns::{in_netns, netns_command};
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
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// Timeout for one command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a node to start, join or take over on a busy machine.
pub const TRANSITION_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a node to exit after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Commands that only print one path of the control socket. [`TestCluster::list`] requests that path directly.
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
/// Commands of `quire-admin` that print the API's listing of the same name. [`TestCluster::admin_list`] requests it
/// directly.
pub const ADMIN_LISTINGS: &[&str] = &["alerts", "bundles", "devices", "jobs", "links", "readings"];

/// Where the programs under test are.
#[derive(Debug, Clone)]
pub struct Programs {
    dir: PathBuf,
}

impl Programs {
    /// Uses `QUIRE_BIN_DIR` if it is set. Otherwise looks for `quire` beside the running program and in the
    /// directories above it, because tests run from `target/debug/build/`, and refuses outdated programs.
    pub fn find() -> Result<Programs> {
        if let Some(dir) = std::env::var_os("QUIRE_BIN_DIR") {
            return Ok(Programs { dir: dir.into() });
        }

        let this = std::env::current_exe().context("find this program")?;
        let dir = this.ancestors().skip(1).find(|dir| dir.join("quire").is_file());
        let dir = dir.context("find `quire` beside this program: run `cargo build --bins` first")?;
        crate::outdated::ensure_current(dir)?;
        Ok(Programs { dir: dir.to_owned() })
    }

    /// The programs in a directory, such as those of another release.
    #[must_use]
    pub fn in_dir(dir: PathBuf) -> Programs {
        Programs { dir }
    }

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
    pub name: String,
    /// The data directory.
    pub data: PathBuf,
    /// The address for other nodes.
    pub listen: SocketAddr,
    /// The address of the web console.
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
    /// The data directory.
    pub data: PathBuf,
    /// The address for sites.
    pub listen: SocketAddr,
    /// The address of the web console.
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
    /// Parts of the ERROR lines that the test expects.
    expected_errors: Vec<String>,
    /// The ERROR lines of the processes that have ended.
    errors: Vec<String>,
    finished: bool,
    ports: Ports,
    /// Nodes that start with an empty directory as their `PATH`.
    without_path: Vec<String>,
    placements: BTreeMap<String, ProgramPlacement>,
    other_programs: BTreeMap<String, Programs>,
}

/// How a process ended when the cluster was stopped.
#[derive(Debug)]
pub struct StoppedProcess {
    pub status: ExitStatus,
    pub log_tail: String,
}

/// Address, namespace and environment of a program that does not run on the cluster's own address.
#[derive(Debug, Clone)]
pub struct ProgramPlacement {
    pub host: IpAddr,
    /// `None` for the test's own network namespace.
    pub namespace: Option<String>,
    pub environment: Vec<(String, PathBuf)>,
}

/// How the ports of the nodes and the Web Admin are chosen.
#[derive(Debug, Clone, Copy)]
pub enum Ports {
    /// Any free ports.
    Free,
    /// Consecutive console ports from this one on, first the Web Admin's and then the nodes'. Each program's listen
    /// port is 10 above its console port.
    From(u16),
}

impl Ports {
    /// The listen and console addresses of the n-th program. The Web Admin is number 0.
    fn addresses(self, host: IpAddr, n: u16) -> Result<(SocketAddr, SocketAddr)> {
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

    /// Like [`TestCluster::start`], for a cluster from [`TestCluster::empty`].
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

    /// A cluster on `host` with a temporary directory and no process yet.
    pub fn empty(host: IpAddr, ports: Ports) -> Result<TestCluster> {
        let dir = tempfile::Builder::new().prefix("quire-").tempdir().context("make a directory")?;
        let programs = Programs::find()?;
        Ok(TestCluster {
            dir,
            host,
            programs,
            nodes: Vec::new(),
            admin: None,
            expected_errors: Vec::new(),
            errors: Vec::new(),
            finished: false,
            ports,
            without_path: Vec::new(),
            placements: BTreeMap::new(),
            other_programs: BTreeMap::new(),
        })
    }

    /// Gives this node an empty `PATH` directory from its next start on, so that it finds no `setpriv` and
    /// cannot run Chromium.
    pub fn clear_path(&mut self, name: &str) {
        self.without_path.push(name.to_owned());
    }

    /// Sets where this node, or `admin`, runs from its next start on.
    pub fn set_placement(&mut self, name: &str, placement: ProgramPlacement) {
        self.placements.insert(name.to_owned(), placement);
    }

    /// Sets the programs that run and query this node, or `admin`, from its next start on.
    pub fn set_programs(&mut self, name: &str, programs: Programs) {
        self.other_programs.insert(name.to_owned(), programs);
    }

    fn programs_of(&self, name: &str) -> &Programs {
        self.other_programs.get(name).unwrap_or(&self.programs)
    }

    fn host_of(&self, name: &str) -> IpAddr {
        self.placements.get(name).map_or(self.host, |placement| placement.host)
    }

    fn namespace_of(&self, name: &str) -> Option<&str> {
        self.placements.get(name)?.namespace.as_deref()
    }

    /// Starts the first node of a new cluster and waits until it leads.
    pub fn init(&mut self, name: &str) -> Result<()> {
        self.add(name)?;
        self.spawn_new(name, &["--init", "demo"])?;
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

    /// Like [`TestCluster::join`], with further options.
    pub fn join_with(&mut self, name: &str, options: &[&str]) -> Result<()> {
        self.start_join(name, &self.token()?, options)?;
        self.await_quorum(name)
    }

    /// Starts a node that joins through the first one, and does not wait for it.
    pub fn start_join(&mut self, name: &str, token: &str, options: &[&str]) -> Result<()> {
        let first_node = self.nodes.first().context("join: no first node")?.listen.to_string();
        let file = self.dir.path().join(format!("{name}.token"));
        std::fs::write(&file, token).context("write a token")?;

        self.add(name)?;
        let token = format!("@{}", file.display());
        self.spawn_new(name, &[&["--join", &first_node, "--token", &token], options].concat())
    }

    /// Starts a new node in set-up mode, and returns the link that it prints.
    pub fn start_setup(&mut self, name: &str) -> Result<String> {
        self.add(name)?;
        self.spawn_new(name, &["--setup"])?;
        wait("the set-up link", TRANSITION_TIMEOUT, || {
            self.ensure_running(name)?;
            let log = self.running(name)?.log();
            let link = log.lines().find(|line| line.contains("/setup?code=")).context("none is printed")?;
            Ok(link.to_owned())
        })
    }

    /// Restores a new node from a backup, with further options, and starts it.
    pub fn restore(&mut self, name: &str, backup: &str, options: &[&str]) -> Result<()> {
        self.add(name)?;
        let node = self.node(name)?;
        let data = node.data.display().to_string();
        let listen = node.listen.to_string();
        let args = ["--data-dir", &data, "restore", backup, "--name", name, "--listen", &listen];
        self.programs.quire(&[&args, options].concat())?.ok()?;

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
        let output = self.quire_any(&["token", "create"])?.ok()?;
        Ok(output.lines().last().context("`token create` printed nothing")?.trim().to_owned())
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

    /// Waits until `count` nodes vote, not counting a witness. Until then, the cluster does not survive the loss of
    /// its first node.
    pub fn await_voters(&self, count: usize) -> Result<()> {
        wait(&format!("{count} voters"), TRANSITION_TIMEOUT, || {
            let members = self.status()?.members;
            ensure!(members.iter().filter(|member| member.role == "voter").count() == count, "{members:?}");
            Ok(())
        })
    }

    /// Assigns a new node its directory and ports, without starting it.
    pub fn add(&mut self, name: &str) -> Result<()> {
        let data = self.dir.path().join(name);
        let (listen, console) = self.ports.addresses(self.host_of(name), self.nodes.len() as u16 + 1)?;
        self.nodes.push(TestNode { name: name.to_owned(), data, listen, console, process: None });
        Ok(())
    }

    /// Starts a node for the first time, with its name, its addresses and these options.
    pub fn spawn_new(&mut self, name: &str, options: &[&str]) -> Result<()> {
        let node = self.node(name)?;
        let listen = node.listen.to_string();
        let console = node.console.to_string();
        let identity = ["--name", name, "--listen", &listen, "--console", &console];
        self.spawn_with(name, &[&identity, options].concat())
    }

    /// Starts a node with its data directory and only these options.
    pub fn spawn_with(&mut self, name: &str, options: &[&str]) -> Result<()> {
        let empty_path = self.dir.path().join("no-programs");
        let mut environment = Vec::new();
        if self.without_path.iter().any(|node| node == name) {
            environment.push(("PATH", empty_path.as_path()));
        }
        if let Some(placement) = self.placements.get(name) {
            environment
                .extend(placement.environment.iter().map(|(key, value)| (key.as_str(), value.as_path())));
        }

        let data = self.node(name)?.data.display().to_string();
        let args = [&["node", "--data-dir", &data], options].concat();
        let command = netns_command(self.namespace_of(name), &self.programs_of(name).path("quire"), &args);
        let log = self.log_of(name);
        let process = ChildProcess::start_with(name, &command.program, &command.args, &log, &environment)?;

        self.node_mut(name)?.process = Some(process);
        Ok(())
    }

    /// The file to which a node logs, across all its starts.
    #[must_use]
    pub fn log_of(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// Keeps the temporary directory, with its logs, when the cluster is dropped.
    pub fn keep_directory(&mut self) {
        self.dir.disable_cleanup(true);
    }

    /// A file in the cluster's temporary directory.
    #[must_use]
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    #[must_use]
    pub fn programs(&self) -> &Programs {
        &self.programs
    }

    /// All nodes, running or not.
    #[must_use]
    pub fn nodes(&self) -> &[TestNode] {
        &self.nodes
    }

    pub fn node(&self, name: &str) -> Result<&TestNode> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("no node {name}"))
    }

    fn node_mut(&mut self, name: &str) -> Result<&mut TestNode> {
        self.nodes.iter_mut().find(|node| node.name == name).context("no such node")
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

    /// The JSON rows that a command, such as `["devices"]`, prints on the first running node.
    pub fn list(&self, command: &[&str]) -> Result<Vec<Value>> {
        self.list_of(self.first_running()?, command)
    }

    /// The JSON rows that a command prints on one node. For one of [`NODE_LISTINGS`], no process is started.
    pub fn list_of(&self, name: &str, command: &[&str]) -> Result<Vec<Value>> {
        match NODE_LISTINGS.iter().find(|(listing, _)| *listing == command) {
            Some((_, path)) => query_control_socket(&self.node(name)?.data, path, COMMAND_TIMEOUT),
            None => self.quire(name, &[command, &["--format", "json"]].concat())?.json(),
        }
    }

    pub fn status_of(&self, name: &str) -> Result<ParsedStatus> {
        let row = self.list_of(name, &["status"])?.pop().context("the status is empty")?;
        serde_json::from_value(row).context("read the status")
    }

    /// The first running node's status.
    pub fn status(&self) -> Result<ParsedStatus> {
        self.status_of(self.first_running()?)
    }

    /// The status of the first node that answers, for when a process may have been killed from outside.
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

    /// Starts the Web Admin, on the same addresses if it ran before, and waits for its console.
    pub fn start_admin(&mut self) -> Result<()> {
        let data = self.dir.path().join("admin");
        let (listen, console) = match &self.admin {
            Some(before) => (before.listen, before.console),
            None => self.ports.addresses(self.host_of("admin"), 0)?,
        };

        let data_arg = data.display().to_string();
        let listen_arg = listen.to_string();
        let console_arg = console.to_string();
        let args = ["serve", "--data-dir", &data_arg, "--listen", &listen_arg, "--console", &console_arg];
        let program = self.programs_of("admin").path("quire-admin");
        let command = netns_command(self.namespace_of("admin"), &program, &args);
        // The tests and the demo's visitors read without a login, also once they have added a user.
        let open = [("QUIRE_LOGIN", Path::new("0"))];
        let mut process =
            ChildProcess::start_with("admin", &command.program, &command.args, &self.log_of("admin"), &open)?;

        wait("the Web Admin to answer", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            let (status, _) = in_netns(self.namespace_of("admin"), || http_get(console, "/readyz"))??;
            ensure!(status == 200, "/readyz says {status}");
            Ok(())
        })?;
        self.admin = Some(TestAdmin { data, listen, console, process, is_killed: false });
        Ok(())
    }

    /// Kills the Web Admin with SIGKILL.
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

    /// The JSON rows of a listing of the Web Admin, such as `devices`. For one of [`ADMIN_LISTINGS`], no process is
    /// started, unless the Web Admin was killed, is placed elsewhere or is of another release.
    pub fn admin_list(&self, listing: &str) -> Result<Vec<Value>> {
        let is_default = !self.placements.contains_key("admin") && !self.other_programs.contains_key("admin");
        match &self.admin {
            Some(admin) if is_default && !admin.is_killed && ADMIN_LISTINGS.contains(&listing) => {
                query_admin(admin.console, listing, COMMAND_TIMEOUT)
            }
            _ => self.quire_admin(&[listing, "--format", "json"])?.json(),
        }
    }

    /// Sends a site a job from the Web Admin, and returns the job's row once the site has reported its outcome.
    pub fn job(&self, site: &str, args: &[&str]) -> Result<Value> {
        let id = self.quire_admin(&[&["job", site], args].concat())?.ok()?.trim().to_owned();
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

    /// Like [`TestCluster::enroll`], with the code that this command of `quire-admin` prints.
    pub fn enroll_by(&self, command: &[&str]) -> Result<()> {
        let admin = self.admin.as_ref().context("no Web Admin runs")?;
        let output = self.quire_admin(command)?.ok()?;
        let field = |name: &str| {
            let line = output.lines().find_map(|line| line.trim().strip_prefix(name)).map(str::trim);
            line.with_context(|| format!("{command:?} printed no `{name}`: {output}"))
        };

        let code_file = self.scratch("enrolment.code");
        std::fs::write(&code_file, field("code:")?).context("write the code")?;
        let url = format!("https://{}", admin.listen);
        let code = format!("@{}", code_file.display());
        self.quire_any(&["enroll", "--upstream", &url, "--code", &code, "--pin", field("pin:")?])?.ok()?;

        self.await_upstream().map(drop)
    }

    /// Waits until some node holds the upstream link, and returns the status that says so.
    pub fn await_upstream(&self) -> Result<ParsedStatus> {
        wait("the link to the Web Admin", TRANSITION_TIMEOUT, || {
            let status = self.status()?;
            ensure!(status.upstream.state == "connected", "it is {:?}", status.upstream);
            Ok(status)
        })
    }

    /// Waits until the first running node has a quorum and names a leader that runs, and returns that name.
    pub fn leader(&self) -> Result<String> {
        wait("a leader", TRANSITION_TIMEOUT, || {
            let status = self.status()?;
            ensure!(status.quorum, "nobody leads");
            let leader = status.leader.context("nobody leads")?;

            let runs = self.nodes.iter().any(|node| node.name == leader && node.process.is_some());
            ensure!(runs, "{leader} does not run");
            Ok(leader)
        })
    }

    fn running(&mut self, name: &str) -> Result<&mut ChildProcess> {
        self.node_mut(name)?.process.as_mut().with_context(|| format!("{name} does not run"))
    }

    /// Takes a node's process, ends it with `end`, and keeps the ERROR lines of its log.
    fn end_process<T>(&mut self, name: &str, end: impl FnOnce(&mut ChildProcess) -> T) -> Result<T> {
        let mut process =
            self.node_mut(name)?.process.take().with_context(|| format!("{name} does not run"))?;
        let result = end(&mut process);
        self.errors.extend(process.errors());
        Ok(result)
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        self.end_process(name, ChildProcess::kill)
    }

    /// Sends a signal to a running node.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let process = self.node(name)?.process.as_ref();
        process.with_context(|| format!("{name} does not run"))?.signal(signal);
        Ok(())
    }

    /// Stops a node with SIGTERM.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        self.end_process(name, |process| process.terminate(SHUTDOWN_TIMEOUT))?.map(drop)
    }

    /// Waits until a node exits by itself, and returns its exit code and its log.
    pub fn await_exit(&mut self, name: &str) -> Result<(Option<i32>, String)> {
        let process = self.running(name)?;
        let status = wait(&format!("{name} to end"), TRANSITION_TIMEOUT, || {
            process.exit_status().context("it still runs")
        })?;
        Ok((status.code(), self.end_process(name, |process| process.log())?))
    }

    /// Starts a node again, with nothing but its data directory.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        self.spawn_with(name, &[])
    }

    /// Fails if a started node has exited.
    pub fn ensure_running(&mut self, name: &str) -> Result<()> {
        self.running(name)?.ensure_running()
    }

    /// The ids of all started processes.
    #[must_use]
    pub fn process_ids(&self) -> Vec<u32> {
        self.processes().map(ChildProcess::id).collect()
    }

    fn processes(&self) -> impl Iterator<Item = &ChildProcess> {
        let nodes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        nodes.chain(self.admin.as_ref().map(|admin| &admin.process))
    }

    /// Allows log lines of level ERROR that contain `text`.
    pub fn expect_error(&mut self, text: &str) {
        self.expected_errors.push(text.to_owned());
    }

    /// Stops everything. Fails if a process exits with an error, or has logged an ERROR line that was not expected.
    pub fn finish(mut self) -> Result<()> {
        let stopped = self.stop_all();
        self.finished = false;
        for StoppedProcess { status, log_tail } in stopped? {
            ensure!(status.success(), "it ended with {status}\n{log_tail}");
        }

        let mut errors = std::mem::take(&mut self.errors);
        errors.retain(|line| !self.expected_errors.iter().any(|expected| line.contains(expected)));
        ensure!(errors.is_empty(), "ERROR lines that nobody announced:\n{}", errors.join("\n"));

        self.finished = true;
        Ok(())
    }

    /// Stops all processes with SIGTERM, whatever state they are in.
    pub fn stop_all(&mut self) -> Result<Vec<StoppedProcess>> {
        self.finished = true;
        let nodes: Vec<ChildProcess> = self.nodes.iter_mut().filter_map(|node| node.process.take()).collect();
        let admin = self.admin.take().map(|admin| admin.process);

        // All nodes are signalled at once, or the last one would wait for a quorum that is gone. The Web Admin
        // follows them, so that no node loses its link before it is signalled.
        nodes.iter().for_each(|process| process.signal(Signal::SIGTERM));
        let mut stopped = Vec::new();
        for mut process in nodes.into_iter().chain(admin) {
            let status = process.terminate(SHUTDOWN_TIMEOUT);
            self.errors.extend(process.errors());
            stopped.push(StoppedProcess { status: status?, log_tail: process.tail() });
        }

        Ok(stopped)
    }
}

/// Unless [`TestCluster::finish`] succeeded, the test has failed: prints the status and the end of each log.
impl Drop for TestCluster {
    fn drop(&mut self) {
        if self.finished || interrupted() {
            return;
        }

        print_stderr(&format!("status at the end: {:?}", self.status()));
        for process in self.processes() {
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
