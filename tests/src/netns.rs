//! Network namespaces for tests: creating, linking and removing them, and running code inside them.
//!
//! A [`NamespaceSet`] links its namespaces only to each other, never to the host's, so a test network has no
//! route out. [`crate::lab`], `routed` and `accidents::wires` build their topologies from it.

use crate::process::{print_stderr, run};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;

const IP_TIMEOUT: Duration = Duration::from_secs(60);

/// Namespaces called `quire-PID-LABEL-NAME`. They are removed on drop, and the kernel removes their links.
///
/// The methods take the short `NAME`.
#[derive(Debug)]
pub struct NamespaceSet {
    prefix: String,
    /// The full names of the namespaces to remove.
    created: Vec<String>,
}

/// One end of a veth pair.
#[derive(Debug, Clone, Copy)]
pub struct VethEnd<'a> {
    pub namespace: &'a str,
    pub interface: &'a str,
    /// The IP address with its prefix length. A switch port has none.
    pub address: Option<&'a str>,
    /// With `None`, the kernel picks a random MAC address.
    pub mac: Option<&'a str>,
}

impl<'a> VethEnd<'a> {
    /// An end with an IP address and a random MAC address.
    #[must_use]
    pub fn with_address(namespace: &'a str, interface: &'a str, address: &'a str) -> VethEnd<'a> {
        VethEnd { namespace, interface, address: Some(address), mac: None }
    }
}

impl NamespaceSet {
    /// Creates a set with its first namespace. `label` must be unique among this process's live sets.
    ///
    /// # Errors
    /// This host cannot provide namespaces. The caller then skips its test or falls back to loopback, whereas an
    /// error of any other method is a real failure.
    pub fn create(label: &str, first: &str) -> Result<NamespaceSet> {
        ensure!(nix::unistd::geteuid().is_root(), "not root");
        ensure!(ip_program().exists(), "`ip` is not installed");

        let prefix = format!("quire-{}-{label}-", std::process::id());
        let mut set = NamespaceSet { prefix, created: Vec::new() };
        set.add(first)?;
        Ok(set)
    }

    pub fn add(&mut self, name: &str) -> Result<()> {
        let full_name = self.full_name(name);
        ip(&format!("netns add {full_name}"))?;
        self.created.push(full_name);
        Ok(())
    }

    /// The name by which the host knows a namespace of this set.
    #[must_use]
    pub fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Runs `ip` in a namespace of this set, and returns its output.
    pub fn ip(&self, name: &str, args: &str) -> Result<String> {
        ip(&format!("-n {} {args}", self.full_name(name)))
    }

    /// Connects two namespaces of this set with a veth pair, and brings both ends up. A namespace whose end has an
    /// address is a host, so its loopback interface is brought up too.
    pub fn link(&self, left: VethEnd<'_>, right: VethEnd<'_>) -> Result<()> {
        ip(&format!("link add {} type veth peer name {}", self.veth_args(left), self.veth_args(right)))?;

        for end in [left, right] {
            if let Some(address) = end.address {
                self.ip(end.namespace, "link set lo up")?;
                self.ip(end.namespace, &format!("addr add {address} dev {}", end.interface))?;
            }
            self.ip(end.namespace, &format!("link set {} up", end.interface))?;
        }
        Ok(())
    }

    /// The arguments of `ip link add` that describe one end.
    fn veth_args(&self, end: VethEnd<'_>) -> String {
        let namespace = self.full_name(end.namespace);
        match end.mac {
            Some(mac) => format!("{} address {mac} netns {namespace}", end.interface),
            None => format!("{} netns {namespace}", end.interface),
        }
    }
}

impl Drop for NamespaceSet {
    fn drop(&mut self) {
        for name in &self.created {
            if let Err(error) = ip(&format!("netns del {name}")) {
                print_stderr(&format!("{error:#}"));
            }
        }
    }
}

/// A program and its arguments.
#[derive(Debug, Clone)]
pub struct CommandLine {
    pub program: PathBuf,
    pub args: Vec<String>,
}

pub fn ip_program() -> PathBuf {
    let usual = Path::new("/usr/sbin/ip");
    if usual.exists() { usual.to_owned() } else { PathBuf::from("/sbin/ip") }
}

/// Runs `ip` with space-separated arguments, and returns its output.
pub fn ip(args: &str) -> Result<String> {
    let args: Vec<&str> = args.split(' ').collect();
    run(&ip_program(), &args, IP_TIMEOUT)?.ok()
}

/// The command line that runs a program in a network namespace, or in the current one for `None`.
#[must_use]
pub fn netns_command<S: AsRef<str>>(namespace: Option<&str>, program: &Path, args: &[S]) -> CommandLine {
    let args = args.iter().map(|arg| arg.as_ref().to_owned());
    match namespace {
        None => CommandLine { program: program.to_owned(), args: args.collect() },
        Some(name) => {
            let exec = ["netns", "exec", name, &program.display().to_string()].map(str::to_owned);
            CommandLine { program: ip_program(), args: exec.into_iter().chain(args).collect() }
        }
    }
}

/// Moves the calling thread, and no other, into a network namespace.
pub fn enter_netns(namespace: &str) -> Result<()> {
    let path = Path::new("/run/netns").join(namespace);
    let file = std::fs::File::open(&path).with_context(|| format!("open {}", path.display()))?;
    nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).context("enter a network namespace")
}

/// Runs `work` on a separate thread in a network namespace, or on this thread for `None`.
pub fn in_netns<T: Send>(namespace: Option<&str>, work: impl FnOnce() -> T + Send) -> Result<T> {
    let Some(namespace) = namespace else { return Ok(work()) };
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| enter_netns(namespace).map(|()| work()));
        worker.join().map_err(|_| anyhow::anyhow!("a thread in {namespace} panicked"))?
    })
}
