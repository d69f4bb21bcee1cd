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
//! [`DirectLab::first_address`].

use crate::cluster::Programs;
use crate::netns::{CommandLine, NamespaceSet, VethEnd, in_netns, netns_command};
use crate::process::{ChildProcess, free_udp_port, print_stderr, wait};
use crate::responder::{ResponderSpec, ResponderStats};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const RESPONDER_TIMEOUT: Duration = Duration::from_secs(60);
const NEAR: &str = "near";
const FAR: &str = "far";

/// Two directly linked namespaces, or loopback.
#[derive(Debug)]
pub struct DirectLab {
    /// `None` on loopback.
    namespaces: Option<NamespaceSet>,
    dir: tempfile::TempDir,
    /// Numbers the responders' files.
    next_responder: AtomicU32,
}

impl DirectLab {
    /// Creates the namespaces. If this host cannot provide them, prints why and falls back to loopback.
    pub fn start() -> Result<DirectLab> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let mut lab = DirectLab::loopback()?;

        let label = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
        match NamespaceSet::create(&label, NEAR) {
            Ok(mut namespaces) => {
                add_far_end(&mut namespaces)?;
                lab.namespaces = Some(namespaces);
            }
            Err(error) => print_stderr(&format!("on loopback instead of network namespaces: {error:#}")),
        }
        Ok(lab)
    }

    /// A lab on loopback, even if namespaces are available.
    pub fn loopback() -> Result<DirectLab> {
        let dir = tempfile::Builder::new().prefix("quire-lab-").tempdir().context("make a directory")?;
        Ok(DirectLab { namespaces: None, dir, next_responder: AtomicU32::new(0) })
    }

    /// Whether the lab uses namespaces, not loopback.
    #[must_use]
    pub fn uses_namespaces(&self) -> bool {
        self.namespaces.is_some()
    }

    /// The full name of the namespace [`NEAR`] or [`FAR`]; `None` on loopback.
    fn namespace(&self, end: &str) -> Option<String> {
        self.namespaces.as_ref().map(|namespaces| namespaces.full_name(end))
    }

    /// The first of the 131,072 addresses that a responder may answer for.
    #[must_use]
    pub fn first_address(&self) -> Ipv4Addr {
        if self.uses_namespaces() { Ipv4Addr::new(10, 76, 0, 0) } else { Ipv4Addr::new(127, 64, 0, 0) }
    }

    /// A path in the lab's temporary directory.
    #[must_use]
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The command line that runs a program at the near end.
    #[must_use]
    pub fn near_command<S: AsRef<str>>(&self, program: &Path, args: &[S]) -> CommandLine {
        netns_command(self.namespace(NEAR).as_deref(), program, args)
    }

    /// Status and body of an HTTP GET from the near end.
    pub fn http_get(&self, server: std::net::SocketAddr, path: &str) -> Result<(u16, String)> {
        in_netns(self.namespace(NEAR).as_deref(), || crate::process::http_get(server, path))?
    }

    /// The far end's MAC address, for programs that write their own frames. Fails on loopback.
    pub fn gateway(&self) -> Result<String> {
        let namespaces = self.namespaces.as_ref().context("there is no gateway on loopback")?;
        let output = namespaces.ip(FAR, "-o link show lan0")?;

        let mut words = output.split_whitespace().skip_while(|word| *word != "link/ether").skip(1);
        words.next().map(str::to_owned).context("`ip link` shows no hardware address")
    }

    /// Packets that have left the near end so far; `None` on loopback.
    pub fn packets_sent(&self) -> Result<Option<u64>> {
        let Some(namespaces) = &self.namespaces else { return Ok(None) };
        let output = namespaces.ip(NEAR, "-j -s link show lan0")?;

        let links: serde_json::Value = serde_json::from_str(&output).context("read what `ip` counts")?;
        let sent = links[0]["stats64"]["tx"]["packets"].as_u64().context("`ip` counts no packets")?;
        Ok(Some(sent))
    }

    /// Starts a responder at the far end. The lab overrides the first address and the port of `spec`.
    pub fn start_responder(&self, spec: ResponderSpec) -> Result<ResponderProcess> {
        let port = if self.uses_namespaces() { 161 } else { free_udp_port(Ipv4Addr::UNSPECIFIED.into())? };
        let spec = ResponderSpec { port, first: self.first_address(), ..spec };

        let name = format!("responder-{}", self.next_responder.fetch_add(1, Ordering::Relaxed));
        ResponderProcess::start(self.namespace(FAR).as_deref(), spec, self.dir.path(), &name)
    }
}

/// Creates the far namespace, links it to the near one, and routes the responder's addresses to it.
fn add_far_end(namespaces: &mut NamespaceSet) -> Result<()> {
    namespaces.add(FAR)?;
    namespaces.link(
        VethEnd::with_address(NEAR, "lan0", "10.78.0.1/30"),
        VethEnd::with_address(FAR, "lan0", "10.78.0.2/30"),
    )?;

    // All addresses are behind one gateway. With a /16 on the link itself, a sweep would measure the kernel's
    // neighbour table.
    namespaces.ip(NEAR, "route add 10.76.0.0/15 via 10.78.0.2")?;
    namespaces.ip(FAR, "route add local 10.76.0.0/15 dev lo").map(drop)
}

/// A running `quire-responder`, killed on drop.
#[derive(Debug)]
pub struct ResponderProcess {
    pub spec: ResponderSpec,
    process: ChildProcess,
    stats_file: PathBuf,
}

impl ResponderProcess {
    /// Starts a responder in a network namespace, or in the current one for `None`. Its log and statistics go to
    /// `NAME.log` and `NAME.json` in `dir`.
    pub fn start(
        namespace: Option<&str>,
        spec: ResponderSpec,
        dir: &Path,
        name: &str,
    ) -> Result<ResponderProcess> {
        let stats_file = dir.join(format!("{name}.json"));
        let spec_json = serde_json::to_string(&spec).context("describe the devices")?;
        let program = Programs::find()?.path("quire-responder");
        let command = netns_command(namespace, &program, &[spec_json, stats_file.display().to_string()]);

        let log = dir.join(format!("{name}.log"));
        let mut process = ChildProcess::start(name, &command.program, &command.args, &log)?;

        wait("the devices to be ready", RESPONDER_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(process.log().contains("ready"), "they said {:?}", process.log());
            Ok(())
        })?;
        Ok(ResponderProcess { spec, process, stats_file })
    }

    /// Asks the responder for its statistics so far.
    pub fn stats(&self) -> Result<ResponderStats> {
        let _ = std::fs::remove_file(&self.stats_file);
        self.process.signal(Signal::SIGUSR1);

        wait("the responder's counts", RESPONDER_TIMEOUT, || {
            let text = std::fs::read(&self.stats_file).context("it has written nothing")?;
            serde_json::from_slice(&text).context("read the responder's counts")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_test_network_removes_its_network_namespace() {
        let lab = DirectLab::start().unwrap();
        let Some(near) = lab.namespace(NEAR) else {
            return quire_test_support::skip(quire_test_support::Need::Root, "no network namespaces");
        };

        assert!(Path::new("/run/netns").join(&near).exists());
        assert!(lab.gateway().unwrap().contains(':'));

        drop(lab);
        assert!(!Path::new("/run/netns").join(&near).exists());
    }
}
