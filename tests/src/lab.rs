//! Point-to-point test network. The program under test runs at the near end, a [`crate::responder`] at the
//! far end.
//!
//! The lab uses its own network namespaces, with no route out, where it can (as root, with `ip netns`).
//! Otherwise it falls back to loopback and prints one line that says so.
//!
//! ```text
//! near 10.78.0.1/30 ---- 10.78.0.2/30 far, which answers for 10.76.0.0/15
//! ```
//!
//! API: [`DirectLab::start`], [`DirectLab::near_command`], [`DirectLab::start_responder`],
//! [`DirectLab::first_address`]. [`ip`], [`netns_command`] and [`in_netns`] work with any namespace.

use crate::cluster::Programs;
use crate::process::{ChildProcess, free_udp_port, print_stderr, run, wait};
use crate::responder::{ResponderSpec, ResponderStats};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const LAB_TIMEOUT: Duration = Duration::from_secs(60);

/// Two directly linked namespaces, or loopback.
#[derive(Debug)]
pub struct DirectLab {
    /// Names of both namespaces.
    names: Option<(String, String)>,
    dir: tempfile::TempDir,
    responders: AtomicU32,
}

/// A program and its arguments.
#[derive(Debug, Clone)]
pub struct CommandLine {
    /// What to start.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
}

pub(crate) fn ip_program() -> PathBuf {
    let usual = Path::new("/usr/sbin/ip");
    if usual.exists() { usual.to_owned() } else { PathBuf::from("/sbin/ip") }
}

/// Runs `ip` to its end; gives what it prints.
///
/// # Errors
/// When it fails.
pub fn ip(args: &str) -> Result<String> {
    let args: Vec<&str> = args.split(' ').collect();
    run(&ip_program(), &args, LAB_TIMEOUT)?.ok()
}

/// The command line that runs a program in a network namespace, or in the current one for `None`.
#[must_use]
pub fn netns_command<S: AsRef<str>>(namespace: Option<&str>, program: &Path, args: &[S]) -> CommandLine {
    let args = args.iter().map(|arg| arg.as_ref().to_owned());
    match namespace {
        None => CommandLine { program: program.to_owned(), args: args.collect() },
        Some(name) => {
            let own = ["netns", "exec", name, &program.display().to_string()].map(str::to_owned);
            CommandLine { program: ip_program(), args: own.into_iter().chain(args).collect() }
        }
    }
}

/// Moves the calling thread, and no other, into a network namespace.
///
/// # Errors
/// When there is no such namespace, or the kernel refuses.
pub fn enter_netns(namespace: &str) -> Result<()> {
    let file = Path::new("/run/netns").join(namespace);
    let file = std::fs::File::open(&file).with_context(|| format!("open {}", file.display()))?;
    nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).context("enter a network namespace")
}

/// Runs `work` in a network namespace, on a separate thread.
///
/// # Errors
/// When there is no such namespace.
pub fn in_netns<T: Send>(namespace: Option<&str>, work: impl FnOnce() -> T + Send) -> Result<T> {
    let Some(namespace) = namespace else { return Ok(work()) };
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| enter_netns(namespace).map(|()| work()));
        worker.join().map_err(|_| anyhow::anyhow!("a thread in {namespace} panicked"))?
    })
}

impl DirectLab {
    /// Makes the namespaces; on loopback, with one line that says why, where that cannot be.
    ///
    /// # Errors
    /// When the second step fails where the first did not.
    pub fn start() -> Result<DirectLab> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let dir = tempfile::Builder::new().prefix("quire-lab-").tempdir().context("make a directory")?;
        let loopback = |why: &str, dir| {
            print_stderr(&format!("on loopback instead of network namespaces: {why}"));
            Ok(DirectLab { names: None, dir, responders: AtomicU32::new(0) })
        };
        if !nix::unistd::geteuid().is_root() {
            return loopback("not root", dir);
        }
        if !ip_program().exists() {
            return loopback("`ip` is not installed", dir);
        }
        let label = format!("quire-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let names = (format!("{label}-near"), format!("{label}-far"));
        if let Err(error) = ip(&format!("netns add {}", names.0)) {
            return loopback(&format!("{error:#}"), dir);
        }
        // From here on dropping it removes what was made.
        let lab = DirectLab { names: Some(names), dir, responders: AtomicU32::new(0) };
        lab.wire()?;
        Ok(lab)
    }

    /// On loopback, whatever could be had.
    ///
    /// # Errors
    /// When there is no room for a directory.
    pub fn loopback() -> Result<DirectLab> {
        let dir = tempfile::Builder::new().prefix("quire-lab-").tempdir().context("make a directory")?;
        Ok(DirectLab { names: None, dir, responders: AtomicU32::new(0) })
    }

    fn wire(&self) -> Result<()> {
        let Some((near, far)) = &self.names else { return Ok(()) };
        ip(&format!("netns add {far}"))?;
        ip(&format!("link add lan0 netns {near} type veth peer name lan0 netns {far}"))?;
        for (name, address) in [(near, "10.78.0.1/30"), (far, "10.78.0.2/30")] {
            ip(&format!("-n {name} link set lo up"))?;
            ip(&format!("-n {name} addr add {address} dev lan0"))?;
            ip(&format!("-n {name} link set lan0 up"))?;
        }
        // One neighbour for all: a /16 on the link itself would measure the neighbour table.
        ip(&format!("-n {near} route add 10.76.0.0/15 via 10.78.0.2"))?;
        ip(&format!("-n {far} route add local 10.76.0.0/15 dev lo")).map(drop)
    }

    /// Whether the lab uses namespaces, not loopback.
    #[must_use]
    pub fn uses_namespaces(&self) -> bool {
        self.names.is_some()
    }

    /// The first of the 131,072 addresses that a responder may answer for.
    #[must_use]
    pub fn first_address(&self) -> Ipv4Addr {
        if self.uses_namespaces() { Ipv4Addr::new(10, 76, 0, 0) } else { Ipv4Addr::new(127, 64, 0, 0) }
    }

    /// A file in the lab's own directory.
    #[must_use]
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The command line that runs a program at the near end.
    #[must_use]
    pub fn near_command<S: AsRef<str>>(&self, program: &Path, args: &[S]) -> CommandLine {
        netns_command(self.names.as_ref().map(|names| names.0.as_str()), program, args)
    }

    /// Status and body of an HTTP GET from the near end.
    ///
    /// # Errors
    /// When the server does not answer.
    pub fn http_get(&self, server: std::net::SocketAddr, path: &str) -> Result<(u16, String)> {
        in_netns(self.names.as_ref().map(|names| names.0.as_str()), || {
            crate::process::http_get(server, path)
        })?
    }

    /// The hardware address that leads to the far end, for programs that write their own frames.
    ///
    /// # Errors
    /// On loopback, where there is none.
    pub fn gateway(&self) -> Result<String> {
        let (_, far) = self.names.as_ref().context("there is no gateway on loopback")?;
        let said = ip(&format!("-n {far} -o link show lan0"))?;
        let mut words = said.split_whitespace().skip_while(|word| *word != "link/ether").skip(1);
        words.next().map(str::to_owned).context("`ip link` shows no hardware address")
    }

    /// Packets that have left the near end so far; not known on loopback.
    ///
    /// # Errors
    /// When `ip` does not say.
    pub fn packets_sent(&self) -> Result<Option<u64>> {
        let Some((near, _)) = &self.names else { return Ok(None) };
        let said = ip(&format!("-n {near} -j -s link show lan0"))?;
        let said: serde_json::Value = serde_json::from_str(&said).context("read what `ip` counts")?;
        let sent = said[0]["stats64"]["tx"]["packets"].as_u64().context("`ip` counts no packets")?;
        Ok(Some(sent))
    }

    /// Starts a responder at the far end; `spec`'s first address and port are chosen here.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start_responder(&self, spec: ResponderSpec) -> Result<ResponderProcess> {
        let port = if self.uses_namespaces() { 161 } else { free_udp_port(Ipv4Addr::UNSPECIFIED.into())? };
        let spec = ResponderSpec { port, first: self.first_address(), ..spec };
        let name = format!("responder-{}", self.responders.fetch_add(1, Ordering::Relaxed));
        ResponderProcess::start(
            self.names.as_ref().map(|names| names.1.as_str()),
            spec,
            self.dir.path(),
            &name,
        )
    }
}

impl Drop for DirectLab {
    fn drop(&mut self) {
        let Some((near, far)) = &self.names else { return };
        for name in [near, far] {
            if let Err(error) = ip(&format!("netns del {name}")) {
                print_stderr(&format!("{error:#}"));
            }
        }
    }
}

/// A running `quire-responder`, killed on drop.
#[derive(Debug)]
pub struct ResponderProcess {
    /// What it is made of.
    pub spec: ResponderSpec,
    process: ChildProcess,
    seen: PathBuf,
}

impl ResponderProcess {
    /// Starts one in a network namespace, or where we are; `name` is that of its files in `dir`.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start(
        namespace: Option<&str>,
        spec: ResponderSpec,
        dir: &Path,
        name: &str,
    ) -> Result<ResponderProcess> {
        let seen = dir.join(format!("{name}.json"));
        let told = serde_json::to_string(&spec).context("describe the devices")?;
        let program = Programs::find()?.path("quire-responder");
        let line = netns_command(namespace, &program, &[told, seen.display().to_string()]);
        let log = dir.join(format!("{name}.log"));
        let mut process = ChildProcess::start(name, &line.program, &line.args, &log)?;
        wait("the devices to be ready", LAB_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(process.log().contains("ready"), "they said {:?}", process.log());
            Ok(())
        })?;
        Ok(ResponderProcess { spec, process, seen })
    }

    /// Its statistics so far.
    ///
    /// # Errors
    /// When it does not write them in time.
    pub fn stats(&self) -> Result<ResponderStats> {
        let _ = std::fs::remove_file(&self.seen);
        self.process.signal(Signal::SIGUSR1);
        wait("the responder's counts", LAB_TIMEOUT, || {
            let text = std::fs::read(&self.seen).context("it has written nothing")?;
            serde_json::from_slice(&text).context("read the responder's counts")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lab_leaves_no_namespace_behind() {
        let lab = DirectLab::start().unwrap();
        let Some((near, _)) = lab.names.clone() else {
            return quire_test_support::skip(quire_test_support::Need::Root, "no network namespaces");
        };
        assert!(Path::new("/run/netns").join(&near).exists());
        assert!(lab.gateway().unwrap().contains(':'));
        drop(lab);
        assert!(!Path::new("/run/netns").join(&near).exists());
    }
}
