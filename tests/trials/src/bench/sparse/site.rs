//! The network of the sparse /8, in namespaces without a route out.
//!
//! ```text
//! n1 192.168.1.2 ---+
//! n2 192.168.2.2 ---+--- router: has the plan's addresses, and drops all other packets to the /8
//! ```

use super::credentials::CredentialCase;
use super::plan::{FIRST_ADDRESS, NETWORK, SparsePlan};
use crate::bench::{number, sweep};
use anyhow::{Context, Result};
use quire_tests::cluster::ProgramPlacement;
use quire_tests::lab::ResponderProcess;
use quire_tests::netns::{NamespaceSet, VethEnd, in_netns, ip};
use quire_tests::responder::ResponderSpec;
use std::path::PathBuf;

const ROUTER: &str = "router";

pub(super) struct SparseSite {
    _responder: ResponderProcess,
    namespaces: NamespaceSet,
    dir: tempfile::TempDir,
    /// The names of the machines that search.
    pub(super) machines: Vec<String>,
}

impl SparseSite {
    /// Starts the router and the plan's hosts. Returns `None` without network namespaces.
    pub(super) fn start(plan: &SparsePlan, credentials: CredentialCase) -> Result<Option<SparseSite>> {
        let Ok(namespaces) = NamespaceSet::create("sparse", ROUTER) else { return Ok(None) };
        let dir = tempfile::tempdir().context("make a directory")?;

        let routes =
            plan.printers.iter().chain(&plan.others).map(|host| format!("route add local {host} dev lo\n"));
        let batch = dir.path().join("routes");
        std::fs::write(&batch, routes.collect::<String>()).context("write the routes")?;
        namespaces.ip(ROUTER, "link set lo up")?;
        namespaces.ip(ROUTER, &format!("-batch {}", batch.display()))?;
        namespaces.ip(ROUTER, &format!("route add blackhole {NETWORK}"))?;

        let spec = ResponderSpec {
            port: 161,
            first: FIRST_ADDRESS,
            every: 2,
            devices: 1 << 23,
            access: credentials.access(),
            ..sweep::sparse(1 << 24, 20, 0)
        };
        let responder =
            ResponderProcess::start(Some(&namespaces.full_name(ROUTER)), spec, dir.path(), "responder")?;

        let site = SparseSite { _responder: responder, namespaces, dir, machines: Vec::new() };
        site.enable("ip_forward")?;
        site.nft("add table ip site { chain acl { type filter hook prerouting priority 0 ; } ; }")?;
        site.nft("add counter ip site sent")?;
        site.nft(&format!("add rule ip site acl ip daddr {NETWORK} counter name sent"))?;
        if credentials == CredentialCase::TwelveSomeIgnorePing {
            let printers = Vec::from_iter(plan.printers.iter().step_by(5).map(ToString::to_string)).join(",");
            site.nft(&format!("add rule ip site acl ip protocol icmp ip daddr {{ {printers} }} drop"))?;
        }
        Ok(Some(site))
    }

    /// Connects a further machine to the router.
    pub(super) fn add_machine(&mut self, name: &str) -> Result<ProgramPlacement> {
        self.machines.push(name.to_owned());
        let link = u8::try_from(self.machines.len())?;

        self.namespaces.add(name)?;
        self.namespaces.link(
            VethEnd::with_address(ROUTER, name, &format!("192.168.{link}.1/30")),
            VethEnd::with_address(name, "lan0", &format!("192.168.{link}.2/30")),
        )?;
        self.namespaces.ip(name, &format!("route add default via 192.168.{link}.1"))?;

        let namespace = Some(self.namespaces.full_name(name));
        Ok(ProgramPlacement { host: [192, 168, link, 2].into(), namespace, environment: Vec::new() })
    }

    /// Opens each /16 to one machine, in turn, and drops the packets of the others.
    pub(super) fn add_firewalls(&self) -> Result<()> {
        for (first, name) in self.machines.iter().enumerate() {
            let open = (first..256).step_by(self.machines.len()).map(|second| format!("10.{second}.0.0/16"));
            let open = Vec::from_iter(open).join(",");
            self.nft(&format!("add rule ip site acl iifname {name} ip daddr {{ {open} }} accept"))?;
        }
        self.nft(&format!("add rule ip site acl ip daddr {NETWORK} drop")).map(drop)
    }

    pub(super) fn ignore_pings(&self) -> Result<()> {
        self.enable("icmp_echo_ignore_all")
    }

    /// The packets that all machines have sent to the /8, including those that a firewall dropped.
    pub(super) fn packets_sent(&self) -> Result<f64> {
        let output = self.nft("-j list counter ip site sent")?;
        let listing: serde_json::Value = serde_json::from_str(&output).context("read what `nft` counts")?;
        number(&listing["nftables"][1]["counter"], "packets")
    }

    pub(super) fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn nft(&self, args: &str) -> Result<String> {
        ip(&format!("netns exec {} nft {args}", self.namespaces.full_name(ROUTER)))
    }

    /// Turns on an IPv4 setting of the router's kernel.
    fn enable(&self, name: &str) -> Result<()> {
        let write = || std::fs::write(format!("/proc/sys/net/ipv4/{name}"), "1");
        in_netns(Some(&self.namespaces.full_name(ROUTER)), write)?.with_context(|| format!("set {name}"))
    }
}
