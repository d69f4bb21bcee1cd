//! A site with two Linux routers, whose firewalls admit only some nodes to some printers.
//!
//! ```text
//! nodes --- office ------- branch --- nodes
//!             |              |
//!        10.76.0.0/16   10.77.0.0/16
//! ```

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use quire_test_support::{Need, skip};
use quire_tests::cluster::{ProgramPlacement, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetFaults, FleetSpec};
use quire_tests::netns::{NamespaceSet, VethEnd, in_netns, ip};

use crate::accidents::trials::site::{Skipped, poll, text};
use crate::accidents::wires::PORTS;

pub(super) const OFFICE: &str = "office";
pub(super) const BRANCH: &str = "branch";
/// Each router, and the second octet of the /16 behind it.
const ROUTERS: [(&str, u8); 2] = [(OFFICE, 76), (BRANCH, 77)];

/// What a firewall does with the packets of a node that it does not admit.
#[derive(Clone, Copy)]
pub(super) enum Refusal {
    Drop,
    Prohibit,
    PassOnlyPing,
}

pub(super) struct RoutedSite {
    pub(super) cluster: TestCluster,
    fleets: Vec<Fleet>,
    namespaces: NamespaceSet,
    addresses: BTreeMap<String, Ipv4Addr>,
}

/// The namespace with the host at `address`.
fn hosts_of(address: Ipv4Addr) -> String {
    format!("hosts{}", address.octets()[1])
}

impl RoutedSite {
    /// Connects `n1`, `n2`, ... to these routers. No node runs yet.
    pub(super) fn wire(routers: &[&str]) -> Result<RoutedSite> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let label = format!("{}r", NEXT.fetch_add(1, Ordering::Relaxed));
        let namespaces = NamespaceSet::create(&label, OFFICE)
            .inspect_err(|error| skip(Need::Root, &format!("{error:#}")))
            .context(Skipped)?;

        let cluster = TestCluster::empty(unique_loopback(), PORTS)?;
        let mut site = RoutedSite { cluster, fleets: Vec::new(), namespaces, addresses: BTreeMap::new() };
        site.attach(BRANCH, OFFICE, 100)?;
        site.namespaces.ip(OFFICE, "route add default via 10.79.100.2")?;

        for (router, octet) in ROUTERS {
            let hosts = hosts_of(Ipv4Addr::new(10, octet, 0, 0));
            let next_hop = site.attach(&hosts, router, octet)?;
            site.namespaces.ip(router, &format!("route add 10.{octet}.0.0/16 via {next_hop}"))?;
            site.exec(&hosts, "sysctl -qw net.ipv4.ip_forward=0")?;
            site.exec(router, "sysctl -qw net.ipv4.ip_forward=1")?;
            site.exec(
                router,
                "nft add table ip site { chain acl { type filter hook forward priority 0 ; } ; }",
            )?;
        }

        for (number, router) in (1..).zip(routers) {
            let name = format!("n{number}");
            let address = site.attach(&name, router, number)?;
            let namespace = Some(site.namespaces.full_name(&name));
            let placement = ProgramPlacement { host: address.into(), namespace, environment: Vec::new() };
            site.cluster.set_placement(&name, placement);
            site.addresses.insert(name, address);
        }
        Ok(site)
    }

    /// Creates a namespace whose default route leads to `router`, and returns its address.
    fn attach(&mut self, name: &str, router: &str, link: u8) -> Result<Ipv4Addr> {
        self.namespaces.add(name)?;
        self.namespaces.link(
            VethEnd::with_address(router, name, &format!("10.79.{link}.1/30")),
            VethEnd::with_address(name, "lan0", &format!("10.79.{link}.2/30")),
        )?;
        self.namespaces.ip(name, &format!("route add default via 10.79.{link}.1"))?;
        Ok(Ipv4Addr::new(10, 79, link, 2))
    }

    fn exec(&self, namespace: &str, command: &str) -> Result<()> {
        ip(&format!("netns exec {} {command}", self.namespaces.full_name(namespace))).map(drop)
    }

    /// Adds a host that answers only by ICMP.
    pub(super) fn add_host(&self, address: Ipv4Addr) -> Result<()> {
        self.namespaces.ip(&hosts_of(address), &format!("route add local {address} dev lo")).map(drop)
    }

    pub(super) fn add_printer(&mut self, address: Ipv4Addr, faults: FleetFaults) -> Result<()> {
        self.add_printer_in(&hosts_of(address), address, faults)
    }

    /// Adds a printer in the branch, at an address that the office has too. The branch's nodes reach only this one.
    pub(super) fn add_twin(&mut self, address: Ipv4Addr) -> Result<()> {
        self.namespaces.ip(
            BRANCH,
            &format!("route replace {}/24 via 10.79.77.2", Ipv4Addr::from(address.to_bits() & !0xff)),
        )?;
        self.add_printer_in("hosts77", address, FleetFaults::default())
    }

    /// Adds a host, and starts its servers in its namespace.
    pub(super) fn start_at<T: Send>(
        &self,
        address: Ipv4Addr,
        start: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        self.add_host(address)?;
        in_netns(Some(&self.namespaces.full_name(&hosts_of(address))), start)?
    }

    /// Adds a rule for a node's packets to both routers.
    pub(super) fn add_rule(&self, node: &str, rule: &str) -> Result<()> {
        let source = self.addresses.get(node).context("no such node")?;
        let rule = format!("nft add rule ip site acl ip saddr {source} {rule}");
        ROUTERS.iter().try_for_each(|(router, _)| self.exec(router, &rule))
    }

    /// The packets that the branch's router has counted, by a rule with `counter`.
    pub(super) fn counted_in_branch(&self) -> Result<u64> {
        let rules =
            ip(&format!("netns exec {} nft list chain ip site acl", self.namespaces.full_name(BRANCH)))?;
        let mut words = rules.split_whitespace().skip_while(|word| *word != "packets");
        Ok(words.nth(1).context("no counter")?.parse()?)
    }

    /// Lets the office drop all packets to a prefix.
    pub(super) fn add_empty_space(&self, prefix: &str) -> Result<()> {
        self.namespaces.ip(OFFICE, &format!("route add {prefix} via 10.79.76.2")).map(drop)
    }

    fn add_printer_in(&mut self, hosts: &str, address: Ipv4Addr, faults: FleetFaults) -> Result<()> {
        self.namespaces.ip(hosts, &format!("route add local {address} dev lo"))?;

        let is_twin = hosts != hosts_of(address);
        let spec = FleetSpec {
            base: address,
            port: 161,
            printers: 1,
            others: 0,
            seed: u64::from(address.to_bits()) + (u64::from(is_twin) << 32),
            any_address: true,
            faults,
            ..FleetSpec::default()
        };
        let namespace = self.namespaces.full_name(hosts);
        self.fleets.push(in_netns(Some(&namespace), || Fleet::start(&spec))??);
        Ok(())
    }

    /// Adds a gateway and two printers to a /24, and returns its prefix.
    pub(super) fn add_range(&mut self, second: u8, third: u8) -> Result<String> {
        self.add_host(Ipv4Addr::new(10, second, third, 1))?;
        for host in [37, 171] {
            self.add_printer(Ipv4Addr::new(10, second, third, host), FleetFaults::default())?;
        }
        Ok(format!("10.{second}.{third}.0/24"))
    }

    /// Closes an address or prefix to all nodes but one.
    pub(super) fn admit_only(&self, node: &str, target: &str, refusal: Refusal) -> Result<()> {
        let source = self.addresses.get(node).context("no such node")?;
        let verdict = match refusal {
            Refusal::Drop => "drop",
            Refusal::Prohibit => "reject with icmp type admin-prohibited",
            Refusal::PassOnlyPing => "ip protocol != icmp drop",
        };

        let rule = format!("nft add rule ip site acl ip daddr {target} ip saddr != {source} {verdict}");
        ROUTERS.iter().try_for_each(|(router, _)| self.exec(router, &rule))
    }

    /// Replaces a node's default route with routes to the other nodes and to one prefix.
    pub(super) fn route_only(&self, node: &str, prefix: &str) -> Result<()> {
        let link = self.addresses.get(node).context("no such node")?.octets()[2];
        for target in ["10.79.0.0/16", prefix] {
            self.namespaces.ip(node, &format!("route add {target} via 10.79.{link}.1"))?;
        }
        self.namespaces.ip(node, "route delete default").map(drop)
    }

    /// Connects a node of the office, or disconnects it. It keeps its carrier, so its kernel reports no error.
    pub(super) fn connect(&self, node: &str, is_connected: bool) -> Result<()> {
        if is_connected {
            return self.exec(OFFICE, "nft delete table ip cut");
        }

        let chain = format!("type filter hook prerouting priority 0 ; iifname {node} drop ;");
        self.exec(OFFICE, &format!("nft add table ip cut {{ chain cut {{ {chain} }} ; }}"))
    }

    /// Searches `networks`, but only the first `ranges` /24s of each /16.
    pub(super) fn search(&self, networks: &[&str], ranges: u16, rate: u32) -> Result<()> {
        let rest = ROUTERS.map(|(_, octet)| format!("10.{octet}.{ranges}.0-10.{octet}.255.255"));
        let exclude = if ranges < 256 { &rest[..] } else { &[] };

        let text = settings(networks, 161, rate);
        let text = text.replace("local = false", &format!("local = false\nexclude = {exclude:?}"));
        let version_1 = "[[snmp]]\nversion = \"1\"\ncommunity = \"public\"";
        self.cluster.apply(&format!("{text}ports = []\n\n{version_1}\n")).map(drop)
    }

    /// The node that last read each listed printer, by the printer's address.
    pub(super) fn readers(&self) -> Result<BTreeMap<String, String>> {
        let devices = self.cluster.list(&["devices"])?;
        Ok(devices
            .iter()
            .map(|row| (text(row, "address").to_owned(), text(row, "node").to_owned()))
            .collect())
    }

    /// Waits for a new reading of every printer.
    pub(super) fn await_all_read(&self) -> Result<()> {
        let since = Timestamp::now();
        poll("a new reading of every printer", || {
            let mut devices = self.cluster.list(&["devices"])?;
            devices.retain(|row| text(row, "metered_at").parse().is_ok_and(|at: Timestamp| at >= since));

            let printers = self.fleets.iter().flat_map(Fleet::printers);
            let mut missing: Vec<String> = printers.map(|printer| printer.address.to_string()).collect();
            missing.retain(|address| !devices.iter().any(|row| text(row, "address") == address));
            ensure!(missing.is_empty(), "none of {missing:?}");
            Ok(())
        })
    }

    /// Waits until every range has finished a sweep after `since`.
    pub(super) fn await_sweep(&self, since: Timestamp) -> Result<()> {
        poll("the end of the sweep", || {
            let units = self.cluster.list(&["units"])?;
            ensure!(!units.is_empty(), "no range is planned");

            for unit in units {
                let is_recent = text(&unit, "swept_at").parse().is_ok_and(|at: Timestamp| at >= since);
                ensure!(is_recent && unit["state"] == "swept", "{unit}");
            }
            Ok(())
        })
    }
}
