//! Routed test network of namespaces, with real kernel routing and no route out.
//!
//! The routers run net-snmp or snmpsim, and simulated printers sit behind them.
//!
//! ```text
//! n ---- h0 (printers, 10.77.0.0/24)
//! |
//! r1 --- h1 (printers, 10.77.1.0/24)
//! |
//! r2 --- h2 (printers, 10.77.2.0/24)
//! |
//! r3 --- h3 (printers, 10.77.3.0/24)
//! ```
//!
//! The default routes of neighbouring routers point at each other, so packets to unknown destinations loop.
//!
//! API: [`RoutedLab::start`], [`RoutedLab::serve`], [`RoutedLab::simulate`], [`RoutedLab::discover`],
//! [`RoutedLab::cluster`]. A test extends the lab with [`RoutedLab::ip`], [`RoutedLab::exec`] and
//! [`RoutedLab::link`].

use crate::cluster::{Ports, ProgramPlacement, Programs, TestCluster, unique_loopback};
use crate::netns::{NamespaceSet, VethEnd, ip_program};
use crate::process::{ChildProcess, CommandOutput, run, wait};
use crate::world::{Recordings, Snmpd};
use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Printers in each segment.
pub const PRINTERS: usize = 3;
/// Timeout for any step of a lab on a busy machine.
pub const LAB_TIMEOUT: Duration = Duration::from_secs(120);

/// The community that reads a guarded router's USM statistics, and nothing else.
const STATS_COMMUNITY: &str = "counts";

/// The SNMP agent that a router runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouterAgent<'r> {
    /// net-snmp, which serves the kernel's tables.
    Snmpd,
    /// net-snmp for the SNMPv3 user [`Snmpd::USER`] alone. `STATS_COMMUNITY` reads its USM statistics.
    Guarded,
    /// snmpsim, which serves these lines of a recording.
    Recorded(&'r str),
    /// No agent. The router still forwards packets.
    Silent,
}

/// The result of [`RoutedLab::discover`].
#[derive(Debug)]
pub struct DiscoverOutcome {
    /// The hop count of each address found.
    pub found: BTreeMap<String, u64>,
    /// The command's stderr.
    pub printed: String,
    pub summary: Value,
}

/// The namespaces and the programs that run in them. All are removed on drop.
#[derive(Debug)]
pub struct RoutedLab {
    /// Declared first, so that they are killed before their namespaces are removed.
    processes: Vec<ChildProcess>,
    namespaces: NamespaceSet,
    dir: tempfile::TempDir,
}

impl RoutedLab {
    /// Builds the network. Without network namespaces or snmpd, skips the test and returns `None`.
    pub fn start(label: &str) -> Result<Option<RoutedLab>> {
        let mut namespaces = match NamespaceSet::create(label, "n") {
            Ok(namespaces) => namespaces,
            Err(error) => {
                skip(Need::Root, &format!("{error:#}"));
                return Ok(None);
            }
        };
        if Snmpd::program().is_none() {
            skip(Need::Tool, "snmpd is not installed");
            return Ok(None);
        }

        for name in ["r1", "r2", "r3", "h0", "h1", "h2", "h3"] {
            namespaces.add(name)?;
        }
        let dir = tempfile::Builder::new().prefix("quire-hops-").tempdir()?;
        let lab = RoutedLab { processes: Vec::new(), namespaces, dir };
        lab.wire()?;
        Ok(Some(lab))
    }

    /// The full name of one of the lab's namespaces.
    #[must_use]
    pub fn name_of(&self, namespace: &str) -> String {
        self.namespaces.full_name(namespace)
    }

    /// Runs `ip` in a namespace.
    pub fn ip(&self, namespace: &str, args: &str) -> Result<()> {
        self.namespaces.ip(namespace, args).map(drop)
    }

    /// Links two namespaces.
    pub fn link(&self, left: VethEnd<'_>, right: VethEnd<'_>) -> Result<()> {
        self.namespaces.link(left, right)
    }

    fn wire(&self) -> Result<()> {
        self.link(
            VethEnd::with_address("n", "lan0", "10.77.0.1/24"),
            VethEnd::with_address("h0", "lan0", "10.77.0.2/24"),
        )?;
        self.link(
            VethEnd::with_address("n", "up0", "10.77.100.2/30"),
            VethEnd::with_address("r1", "down0", "10.77.100.1/30"),
        )?;
        self.link(
            VethEnd::with_address("r1", "up0", "10.77.101.1/30"),
            VethEnd::with_address("r2", "down0", "10.77.101.2/30"),
        )?;
        self.link(
            VethEnd::with_address("r2", "up0", "10.77.102.1/30"),
            VethEnd::with_address("r3", "down0", "10.77.102.2/30"),
        )?;

        for n in 1..=3 {
            let router = format!("r{n}");
            let host = format!("h{n}");
            let router_address = format!("10.77.{n}.1/24");
            let host_address = format!("10.77.{n}.2/24");
            self.link(
                VethEnd::with_address(&router, "lan0", &router_address),
                VethEnd::with_address(&host, "lan0", &host_address),
            )?;
            self.ip(&host, &format!("route add default via 10.77.{n}.1"))?;
            self.sysctl(&router, "net.ipv4.ip_forward=1")?;
        }

        self.ip("h0", "route add default via 10.77.0.1")?;
        self.ip("n", "route add default via 10.77.100.1")?;
        self.ip("r1", "route add 10.77.0.0/24 via 10.77.100.2")?;
        self.ip("r1", "route add default via 10.77.101.2")?;
        self.ip("r2", "route add 10.77.3.0/24 via 10.77.102.2")?;
        self.ip("r2", "route add default via 10.77.101.1")?;
        self.ip("r3", "route add default via 10.77.102.1")
    }

    /// Sets a kernel parameter of a namespace.
    pub fn sysctl(&self, namespace: &str, setting: &str) -> Result<()> {
        self.exec(namespace, &["sysctl", "-q", "-w", setting])?.ok().map(drop)
    }

    /// Runs a command in a namespace and waits for it to exit.
    pub fn exec(&self, namespace: &str, command: &[&str]) -> Result<CommandOutput> {
        let name = self.name_of(namespace);
        let args = [&["netns", "exec", &name][..], command].concat();
        run(&ip_program(), &args, LAB_TIMEOUT)
    }

    /// Starts a program that runs as long as the lab; `tag` names its log.
    fn spawn(&mut self, namespace: &str, tag: &str, command: &[&str]) -> Result<()> {
        let name = self.name_of(namespace);
        let args = [&["netns", "exec", &name][..], command].concat();
        let log = self.dir.path().join(format!("{tag}.log"));
        let state = self.dir.path().join(format!("{tag}.state"));
        std::fs::create_dir(&state).context("make a directory")?;

        let environment = [("SNMP_PERSISTENT_DIR", state.as_path())];
        let process = ChildProcess::start_with(tag, &ip_program(), &args, &log, &environment)?;
        self.processes.push(process);
        Ok(())
    }

    /// A path in the lab's temporary directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts [`PRINTERS`] printers in the namespace `host`, at `NET.10` and the following addresses.
    pub fn printers(&mut self, host: &str, net: &str, seed: u64) -> Result<()> {
        let fleet = Programs::find()?.path("quire-fleet").display().to_string();
        for printer in 0..PRINTERS {
            self.ip(host, &format!("addr add {net}.{}/24 dev lan0", 10 + printer))?;
        }

        let base = format!("{net}.10");
        let count = PRINTERS.to_string();
        let seed = seed.to_string();
        let args = [fleet.as_str(), "--any-address", "--base", &base, "--port", "161", "--printers", &count];
        self.spawn(host, host, &[&args[..], &["--others", "0", "--seed", &seed]].concat())
    }

    /// Starts the printers of every segment and the agents of r1, r2 and r3, and waits until all answer.
    pub fn serve(&mut self, routers: [RouterAgent<'_>; 3]) -> Result<()> {
        for n in 0..=3 {
            self.printers(&format!("h{n}"), &format!("10.77.{n}"), 100 + n)?;
        }

        let places = [("r1", "10.77.100.1"), ("r2", "10.77.101.2"), ("r3", "10.77.102.2")];
        for (agent, (name, address)) in routers.into_iter().zip(places) {
            match agent {
                RouterAgent::Snmpd => self.start_snmpd(name, "rocommunity public\n")?,
                RouterAgent::Guarded => self.start_snmpd(name, &guarded_access())?,
                RouterAgent::Recorded(lines) => self.simulate(name, address, lines)?,
                RouterAgent::Silent => continue,
            }
            wait(&format!("{name} to answer"), LAB_TIMEOUT, || match agent {
                RouterAgent::Guarded => self.wrong_digests(address).map(drop),
                RouterAgent::Snmpd | RouterAgent::Recorded(_) | RouterAgent::Silent => self.answers(address),
            })?;
        }

        for n in 0..=3 {
            wait("the printers to answer", LAB_TIMEOUT, || self.answers(&format!("10.77.{n}.10")))?;
        }
        Ok(())
    }

    /// Starts net-snmp on a router. `access` holds the lines of snmpd.conf that say who may read.
    fn start_snmpd(&mut self, router: &str, access: &str) -> Result<()> {
        let snmpd = Snmpd::program().context("snmpd is not installed")?.display().to_string();
        let config = self.path(&format!("{router}.conf")).display().to_string();
        std::fs::write(&config, format!("agentAddress udp:161\n{access}")).context("write snmpd.conf")?;

        let pid = self.path(&format!("{router}.pid")).display().to_string();
        self.spawn(router, router, &[snmpd.as_str(), "-f", "-C", "-c", &config, "-p", &pid, "-Lo", "-r"])
    }

    /// Starts snmpsim in a namespace. It serves the recording `lines` at `address` to the community `public`.
    pub fn simulate(&mut self, namespace: &str, address: &str, lines: &str) -> Result<()> {
        let responder =
            Recordings::snmpsim_program().context("snmpsim is not installed")?.display().to_string();
        let tag = format!("{namespace}-sim-{}", address.replace(':', "-"));
        let data = self.path(&format!("{tag}.data"));
        std::fs::create_dir(&data).context("make a directory")?;
        std::fs::write(data.join("public.snmprec"), lines).context("write a recording")?;

        let data_arg = format!("--data-dir={}", data.display());
        let cache_arg = format!("--cache-dir={}", self.path(&format!("{tag}.cache")).display());
        let endpoint_arg = if address.contains(':') {
            format!("--agent-udpv6-endpoint=[{address}]:161")
        } else {
            format!("--agent-udpv4-endpoint={address}:161")
        };
        let fixed =
            ["--process-user=root", "--process-group=root", "--logging-method=stderr", "--log-level=error"];
        let command = [responder.as_str(), &cache_arg, &data_arg, &endpoint_arg];
        self.spawn(namespace, &tag, &[&command[..], &fixed].concat())
    }

    /// The number of wrong passwords that a guarded router has received: usmStatsWrongDigests (RFC 3414).
    pub fn wrong_digests(&self, address: &str) -> Result<u64> {
        const WRONG_DIGESTS: &str = "1.3.6.1.6.3.15.1.1.5.0";
        let command =
            ["snmpget", "-v2c", "-c", STATS_COMMUNITY, "-t1", "-r0", "-Oqv", address, WRONG_DIGESTS];
        self.exec("n", &command)?.ok()?.trim().parse().context("no number")
    }

    /// Fails unless `address` answers an SNMP request from the namespace `n`.
    pub fn answers(&self, address: &str) -> Result<()> {
        let quire = Programs::find()?.path("quire").display().to_string();
        let summary = self.path("answers.json");
        let file = summary.display().to_string();
        let options = ["--timeout", "300ms", "--retries", "0", "--no-read", "--summary", &file];
        self.exec("n", &[&[quire.as_str(), "discover", address][..], &options].concat())?.ok()?;

        let summary: Value = serde_json::from_slice(&std::fs::read(summary)?)?;
        ensure!(summary["responders"] == 1, "{address} is silent");
        Ok(())
    }

    /// Runs `quire discover` in the namespace `n`.
    pub fn discover(&self, args: &[&str]) -> Result<DiscoverOutcome> {
        let quire = Programs::find()?.path("quire").display().to_string();
        let file = self.path("summary.json").display().to_string();
        let fixed = ["--format", "json", "--timeout", "500ms", "--retries", "1", "--rate", "2000"];
        let command = [&[quire.as_str(), "discover"][..], args, &fixed, &["--summary", &file]].concat();
        let output = self.exec("n", &command)?;

        let printed = output.stderr.clone();
        let found = output.json()?.into_iter().map(|device| {
            let hops = device["hops"].as_u64().with_context(|| format!("no hops in {device}"))?;
            Ok((device["address"].as_str().unwrap_or_default().to_owned(), hops))
        });
        let summary = serde_json::from_slice(&std::fs::read(&file).context("read the summary")?)?;
        Ok(DiscoverOutcome { found: found.collect::<Result<_>>()?, printed, summary })
    }

    /// Runs `quire discover` in the namespace `n` and returns its rows, for targets without a hop count.
    pub fn discover_rows(&self, args: &[&str]) -> Result<Vec<Value>> {
        let quire = Programs::find()?.path("quire").display().to_string();
        self.exec("n", &[&[quire.as_str(), "discover"][..], args, &["--format", "json"]].concat())?.json()
    }

    /// Forms a cluster of the nodes n1, n2 and so on. `places` gives each one's namespace and address.
    pub fn cluster(&self, places: &[(&str, &str)]) -> Result<TestCluster> {
        self.cluster_in(&[], places)
    }

    /// Like [`RoutedLab::cluster`], with the first nodes in `zones`.
    pub fn cluster_in(&self, zones: &[&str], places: &[(&str, &str)]) -> Result<TestCluster> {
        let mut zones = zones.iter().map(|zone| ("QUIRE_ZONE".to_owned(), PathBuf::from(zone)));
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(7_480))?;
        let names: Vec<String> = (1..=places.len()).map(|n| format!("n{n}")).collect();

        for (name, (namespace, host)) in names.iter().zip(places) {
            let host: IpAddr = host.parse().context("read an address")?;
            let namespace = Some(self.name_of(namespace));
            let environment = zones.next().into_iter().collect();
            cluster.set_placement(name, ProgramPlacement { host, namespace, environment });
        }

        cluster.form(&names.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(cluster)
    }
}

/// The lines of snmpd.conf that give access to a [`RouterAgent::Guarded`].
fn guarded_access() -> String {
    format!(
        "rocommunity {STATS_COMMUNITY} default .1.3.6.1.6.3.15\n\
         createUser {user} SHA-256 {auth} AES {privacy}\nrouser {user} priv\n",
        user = Snmpd::USER,
        auth = Snmpd::AUTH,
        privacy = Snmpd::PRIV,
    )
}

/// The address and hop count of each printer that is at most `max_hops` from the node.
#[must_use]
pub fn printers(max_hops: u64) -> BTreeMap<String, u64> {
    (0..=max_hops).flat_map(|n| (0..PRINTERS).map(move |p| (format!("10.77.{n}.{}", 10 + p), n))).collect()
}
