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
use crate::lab::{ip, ip_program};
use crate::process::{ChildProcess, CommandOutput, print_stderr, run, wait};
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

/// The community that reads what a guarded router counted, and nothing else.
const COUNTS: &str = "counts";

/// The SNMP agent that a router runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouterAgent<'r> {
    /// Its kernel's tables, by net-snmp.
    Snmpd,
    /// The same, for [`Snmpd::USER`] alone; community [`COUNTS`] reads what it counted.
    Guarded,
    /// These lines of a recording, by snmpsim.
    Recorded(&'r str),
    /// Nothing; it forwards all the same.
    Silent,
}

/// Namespaces named after this process. They are removed on drop, and the kernel removes their links.
#[derive(Debug)]
pub struct RoutedLab {
    prefix: String,
    made: Vec<&'static str>,
    processes: Vec<ChildProcess>,
    dir: tempfile::TempDir,
}

impl Drop for RoutedLab {
    fn drop(&mut self) {
        self.processes.clear();
        for name in &self.made {
            if let Err(error) = ip(&format!("netns del {}{name}", self.prefix)) {
                print_stderr(&format!("{error:#}"));
            }
        }
    }
}

impl RoutedLab {
    /// Skips the test where namespaces cannot be had.
    pub fn start(label: &str) -> Result<Option<RoutedLab>> {
        if !nix::unistd::geteuid().is_root() {
            skip(Need::Root, "not root");
            return Ok(None);
        }
        if Snmpd::program().is_none() {
            skip(Need::Tool, "snmpd is not installed");
            return Ok(None);
        }
        let prefix = format!("quire-{}-{label}-", std::process::id());
        let dir = tempfile::Builder::new().prefix("quire-hops-").tempdir()?;
        let mut lab = RoutedLab { prefix, made: Vec::new(), processes: Vec::new(), dir };
        for name in ["n", "r1", "r2", "r3", "h0", "h1", "h2", "h3"] {
            match ip(&format!("netns add {}{name}", lab.prefix)) {
                Ok(_) => lab.made.push(name),
                Err(error) if lab.made.is_empty() => {
                    skip(Need::Root, &format!("{error:#}"));
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
            lab.ip(name, "link set lo up")?;
        }
        lab.wire()?;
        Ok(Some(lab))
    }

    /// The machine-wide name of one of the lab's namespaces.
    #[must_use]
    pub fn name_of(&self, namespace: &str) -> String {
        format!("{}{namespace}", self.prefix)
    }

    /// `ip` in a namespace.
    pub fn ip(&self, namespace: &str, args: &str) -> Result<()> {
        ip(&format!("-n {}{namespace} {args}", self.prefix)).map(drop)
    }

    /// A cable between two namespaces, with an address at each end.
    pub fn link(&self, left: (&str, &str, &str), right: (&str, &str, &str)) -> Result<()> {
        let p = &self.prefix;
        let peer = format!("peer name {} netns {p}{}", right.1, right.0);
        ip(&format!("link add {} netns {p}{} type veth {peer}", left.1, left.0))?;
        for (namespace, interface, address) in [left, right] {
            self.ip(namespace, &format!("addr add {address} dev {interface}"))?;
            self.ip(namespace, &format!("link set {interface} up"))?;
        }
        Ok(())
    }

    fn wire(&self) -> Result<()> {
        self.link(("n", "lan0", "10.77.0.1/24"), ("h0", "lan0", "10.77.0.2/24"))?;
        self.link(("n", "up0", "10.77.100.2/30"), ("r1", "down0", "10.77.100.1/30"))?;
        self.link(("r1", "up0", "10.77.101.1/30"), ("r2", "down0", "10.77.101.2/30"))?;
        self.link(("r2", "up0", "10.77.102.1/30"), ("r3", "down0", "10.77.102.2/30"))?;
        for n in 1..=3 {
            let (router, host) = (format!("r{n}"), format!("h{n}"));
            let (near, far) = (format!("10.77.{n}.1/24"), format!("10.77.{n}.2/24"));
            self.link((&router, "lan0", &near), (&host, "lan0", &far))?;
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

    /// Runs a command in a namespace to its end.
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
        let own_files = [("SNMP_PERSISTENT_DIR", state.as_path())];
        let process = ChildProcess::start_with(tag, &ip_program(), &args, &log, &own_files)?;
        self.processes.push(process);
        Ok(())
    }

    /// A file of the lab.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// [`PRINTERS`] of a `seed` on a host, from address 10 of the /24 that begins with `net`.
    pub fn printers(&mut self, host: &str, net: &str, seed: u64) -> Result<()> {
        let fleet = Programs::find()?.path("quire-fleet").display().to_string();
        for printer in 0..PRINTERS {
            self.ip(host, &format!("addr add {net}.{}/24 dev lan0", 10 + printer))?;
        }
        let (base, count, seed) = (format!("{net}.10"), PRINTERS.to_string(), seed.to_string());
        let args = [fleet.as_str(), "--any-address", "--base", &base, "--port", "161", "--printers", &count];
        self.spawn(host, host, &[&args[..], &["--others", "0", "--seed", &seed]].concat())
    }

    /// Printers in every segment and r1, r2 and r3 as told; waits until all answer.
    pub fn serve(&mut self, routers: [RouterAgent<'_>; 3]) -> Result<()> {
        for n in 0..=3 {
            self.printers(&format!("h{n}"), &format!("10.77.{n}"), 100 + n)?;
        }
        let snmpd = Snmpd::program().context("snmpd is not installed")?.display().to_string();
        let config = self.path("snmpd.conf");
        std::fs::write(&config, "agentAddress udp:161\nrocommunity public\n").context("write snmpd.conf")?;
        let config = config.display().to_string();
        let guarded = self.path("guarded.conf");
        let (user, auth, privacy) = (Snmpd::USER, Snmpd::AUTH, Snmpd::PRIV);
        let text = format!(
            "agentAddress udp:161\nrocommunity {COUNTS} default .1.3.6.1.6.3.15\n\
             createUser {user} SHA-256 {auth} AES {privacy}\nrouser {user} priv\n"
        );
        std::fs::write(&guarded, text).context("write guarded.conf")?;
        let guarded = guarded.display().to_string();
        let addresses = ["10.77.100.1", "10.77.101.2", "10.77.102.2"];
        for (n, (router, address)) in routers.into_iter().zip(addresses).enumerate() {
            let name = format!("r{}", n + 1);
            match router {
                RouterAgent::Snmpd | RouterAgent::Guarded => {
                    let config = if router == RouterAgent::Guarded { &guarded } else { &config };
                    let pid = self.path(&format!("{name}.pid")).display().to_string();
                    let args = [snmpd.as_str(), "-f", "-C", "-c", config, "-p", &pid, "-Lo", "-r"];
                    self.spawn(&name, &name, &args)?;
                }
                RouterAgent::Recorded(lines) => self.simulate(&name, address, lines)?,
                RouterAgent::Silent => continue,
            }
            wait(&format!("{name} to answer"), LAB_TIMEOUT, || match router {
                RouterAgent::Guarded => self.wrong_digests(address).map(drop),
                RouterAgent::Snmpd | RouterAgent::Recorded(_) | RouterAgent::Silent => self.answers(address),
            })?;
        }
        for n in 0..=3 {
            wait("the printers to answer", LAB_TIMEOUT, || self.answers(&format!("10.77.{n}.10")))?;
        }
        Ok(())
    }

    /// snmpsim in a namespace with one recording at one address, community `public`.
    pub fn simulate(&mut self, namespace: &str, address: &str, lines: &str) -> Result<()> {
        let responder =
            Recordings::snmpsim_program().context("snmpsim is not installed")?.display().to_string();
        let tag = format!("{namespace}-sim-{}", address.replace(':', "-"));
        let data = self.path(&format!("{tag}.data"));
        std::fs::create_dir(&data).context("make a directory")?;
        std::fs::write(data.join("public.snmprec"), lines).context("write a recording")?;
        let (data, cache) =
            (data.display().to_string(), self.path(&format!("{tag}.cache")).display().to_string());
        let endpoint = match address.contains(':') {
            true => format!("--agent-udpv6-endpoint=[{address}]:161"),
            false => format!("--agent-udpv4-endpoint={address}:161"),
        };
        let (data, cache) = (format!("--data-dir={data}"), format!("--cache-dir={cache}"));
        let fixed =
            ["--process-user=root", "--process-group=root", "--logging-method=stderr", "--log-level=error"];
        let own = [responder.as_str(), &cache, &data, &endpoint];
        self.spawn(namespace, &tag, &[&own[..], &fixed].concat())
    }

    /// How many wrong passwords a guarded router has met: usmStatsWrongDigests (RFC 3414).
    pub fn wrong_digests(&self, address: &str) -> Result<u64> {
        const WRONG_DIGESTS: &str = "1.3.6.1.6.3.15.1.1.5.0";
        let ask = ["snmpget", "-v2c", "-c", COUNTS, "-t1", "-r0", "-Oqv", address, WRONG_DIGESTS];
        self.exec("n", &ask)?.ok()?.trim().parse().context("no number")
    }

    /// Whether something answers SNMP there, asked from the node's place.
    pub fn answers(&self, address: &str) -> Result<()> {
        let quire = Programs::find()?.path("quire").display().to_string();
        let summary = self.path("answers.json");
        let file = summary.display().to_string();
        let once = ["--timeout", "300ms", "--retries", "0", "--no-read", "--summary", &file];
        self.exec("n", &[&[quire.as_str(), "discover", address][..], &once].concat())?.ok()?;
        let summary: Value = serde_json::from_slice(&std::fs::read(summary)?)?;
        ensure!(summary["responders"] == 1, "{address} is silent");
        Ok(())
    }

    /// `quire discover` on the node; gives hops by address, what was remarked, and the summary.
    pub fn discover(&self, args: &[&str]) -> Result<(BTreeMap<String, u64>, String, Value)> {
        let quire = Programs::find()?.path("quire").display().to_string();
        let file = self.path("summary.json").display().to_string();
        let fixed = ["--format", "json", "--timeout", "500ms", "--retries", "1", "--rate", "2000"];
        let command = [&[quire.as_str(), "discover"][..], args, &fixed, &["--summary", &file]].concat();
        let output = self.exec("n", &command)?;
        let said = output.stderr.clone();
        let found = output.json()?.into_iter().map(|device| {
            let hops = device["hops"].as_u64().with_context(|| format!("no hops in {device}"))?;
            Ok((device["address"].as_str().unwrap_or_default().to_owned(), hops))
        });
        let summary = serde_json::from_slice(&std::fs::read(&file).context("read the summary")?)?;
        Ok((found.collect::<Result<_>>()?, said, summary))
    }

    /// `quire discover` on the node: what it prints, for targets that have no hops.
    pub fn discover_rows(&self, args: &[&str]) -> Result<Vec<Value>> {
        let quire = Programs::find()?.path("quire").display().to_string();
        self.exec("n", &[&[quire.as_str(), "discover"][..], args, &["--format", "json"]].concat())?.json()
    }

    /// A cluster of the nodes n1, n2 and so on, each in a namespace with its address there.
    pub fn cluster(&self, seats: &[(&str, &str)]) -> Result<TestCluster> {
        self.cluster_in(&[], seats)
    }

    /// The same, of which the first nodes stand in these zones.
    pub fn cluster_in(&self, zones: &[&str], seats: &[(&str, &str)]) -> Result<TestCluster> {
        let mut zones = zones.iter().map(|zone| ("QUIRE_ZONE".to_owned(), PathBuf::from(zone)));
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(7_480))?;
        let names: Vec<String> = (1..=seats.len()).map(|n| format!("n{n}")).collect();
        for (name, (namespace, host)) in names.iter().zip(seats) {
            let host: IpAddr = host.parse().context("read an address")?;
            let namespace = Some(self.name_of(namespace));
            cluster.set_placement(
                name,
                ProgramPlacement { host, namespace, environment: zones.next().into_iter().collect() },
            );
        }
        cluster.form(&names.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(cluster)
    }
}

/// The printers of the segments up to a distance from the node, with their hops.
#[must_use]
pub fn printers(most: u64) -> BTreeMap<String, u64> {
    (0..=most).flat_map(|n| (0..PRINTERS).map(move |p| (format!("10.77.{n}.{}", 10 + p), n))).collect()
}
