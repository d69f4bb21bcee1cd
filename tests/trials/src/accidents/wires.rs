//! Isolated network of namespaces around a [`Switch`]. It has no route out, and is removed on drop.
//!
//! ```text
//! n1 10.79.0.1 ---+
//! n2 10.79.0.2 ---+
//! n3 10.79.0.3 ---+--- switch (a namespace of its own, without an address)
//! admin    ...4 --+
//! devices  ...5 --+    answers for 10.76.0.0/15, too
//! ```
//!
//! An "end" is a namespace at the end of a cable: a node, the Web Admin or the devices.
//!
//! API: [`SwitchedNetwork::start`], [`SwitchedNetwork::placement`], [`SwitchedNetwork::cut`],
//! [`SwitchedNetwork::impair_all`], [`SwitchedNetwork::plug`].

use super::switch::{Impairment, Switch};
use anyhow::{Context, Result};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{Ports, ProgramPlacement};
use quire_tests::netns::{NamespaceSet, VethEnd, ip};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};

/// The end with the simulated devices.
pub const DEVICES: &str = "devices";
/// The end with the Web Admin.
pub const ADMIN: &str = "admin";
/// The switch's namespace. Its interface towards an end has the name of that end.
const SWITCH: &str = "switch";
/// Fixed ports for all programs. They cannot collide, because each program has an address of its own.
pub const PORTS: Ports = Ports::From(7_480);

/// The direction in which frames are blocked, as seen from the end that is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutDirection {
    Both,
    In,
    Out,
}

/// The ends and the switch between them.
#[derive(Debug)]
pub struct SwitchedNetwork {
    /// Declared first, so that it stops before its namespace is removed.
    switch: Switch,
    namespaces: NamespaceSet,
    /// The ends' names, in the order of their switch ports.
    ends: Vec<String>,
}

impl SwitchedNetwork {
    /// Creates one end for each of `nodes`, one for the Web Admin and one for the devices. Without network
    /// namespaces, skips the test and returns `None`.
    pub fn start(nodes: &[&str], seed: u64) -> Result<Option<SwitchedNetwork>> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let label = format!("{}x", NEXT.fetch_add(1, Ordering::Relaxed));
        let mut namespaces = match NamespaceSet::create(&label, SWITCH) {
            Ok(namespaces) => namespaces,
            Err(error) => {
                skip(Need::Root, &format!("{error:#}"));
                return Ok(None);
            }
        };

        let ends: Vec<String> = nodes.iter().copied().chain([ADMIN, DEVICES]).map(str::to_owned).collect();
        for (port, end) in ends.iter().enumerate() {
            namespaces.add(end)?;
            connect_to_switch(&namespaces, end, port)?;
        }

        let switch = Switch::start(&namespaces.full_name(SWITCH), &ends, seed)?;
        let network = SwitchedNetwork { switch, namespaces, ends };
        network.route_nodes_to_devices(nodes)?;
        Ok(Some(network))
    }

    /// Makes the devices' end answer for 10.76.0.0/15, and gives each node a route there.
    fn route_nodes_to_devices(&self, nodes: &[&str]) -> Result<()> {
        self.namespaces.ip(DEVICES, "route add local 10.76.0.0/15 dev lo")?;
        self.add_static_neighbour(DEVICES, ADMIN)?;

        let gateway = self.host(DEVICES)?;
        for node in nodes {
            self.namespaces.ip(node, &format!("route add 10.76.0.0/15 via {gateway}"))?;
            self.add_static_neighbour(node, DEVICES)?;
            self.add_static_neighbour(DEVICES, node)?;
        }
        Ok(())
    }

    /// Gives `end` a permanent ARP entry for `neighbour`. A kernel that has to resolve an address queues the
    /// packets, and after a cut it would send in one burst what the senders gave up on long ago.
    fn add_static_neighbour(&self, end: &str, neighbour: &str) -> Result<()> {
        let host = self.host(neighbour)?;
        let mac = mac_address_at(self.port(neighbour)?);
        self.namespaces.ip(end, &format!("neigh add {host} lladdr {mac} dev lan0 nud permanent")).map(drop)
    }

    /// The address and namespace for a program at an end.
    pub fn placement(&self, end: &str) -> Result<ProgramPlacement> {
        Ok(ProgramPlacement {
            host: self.host(end)?,
            namespace: Some(self.namespace(end)),
            environment: Vec::new(),
        })
    }

    /// The full name of an end's namespace.
    #[must_use]
    pub fn namespace(&self, end: &str) -> String {
        self.namespaces.full_name(end)
    }

    /// The number of an end's switch port.
    pub fn port(&self, end: &str) -> Result<usize> {
        self.ends.iter().position(|other| other == end).with_context(|| format!("no end is called {end}"))
    }

    /// The IP address of an end.
    pub fn host(&self, end: &str) -> Result<IpAddr> {
        ip_address_at(self.port(end)?)
    }

    #[must_use]
    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    /// Fails with the cause if the switch has stopped.
    pub fn ensure_running(&mut self) -> Result<()> {
        self.switch.ensure_running()
    }

    fn impair_one_way(&self, from: &str, to: &str, change: impl FnOnce(&mut Impairment)) -> Result<()> {
        self.switch.set(self.port(from)?, self.port(to)?, change);
        Ok(())
    }

    /// Cuts `end` off from `others`, or removes that cut.
    pub fn cut(&self, end: &str, others: &[String], direction: CutDirection, is_cut: bool) -> Result<()> {
        for other in others.iter().filter(|other| *other != end) {
            if direction != CutDirection::Out {
                self.impair_one_way(other, end, |link| link.cut = is_cut)?;
            }
            if direction != CutDirection::In {
                self.impair_one_way(end, other, |link| link.cut = is_cut)?;
            }
        }
        Ok(())
    }

    /// Changes both directions between `end` and each of `others`.
    pub fn impair(&self, end: &str, others: &[String], change: impl Fn(&mut Impairment)) -> Result<()> {
        for other in others {
            self.impair_one_way(end, other, &change)?;
            self.impair_one_way(other, end, &change)?;
        }
        Ok(())
    }

    /// Runs `nft` with these commands at an end.
    pub fn nft(&self, end: &str, commands: &str) -> Result<()> {
        ip(&format!("netns exec {} nft {commands}", self.namespace(end))).map(drop)
    }

    /// Drops the packets to a TCP port of an end, or stops doing so. The end's outgoing connections keep working.
    pub fn close_port(&self, end: &str, port: u16, is_closed: bool) -> Result<()> {
        if !is_closed {
            return self.nft(end, "delete table ip closed");
        }

        let chain =
            format!("{{ chain input {{ type filter hook input priority 0 ; tcp dport {port} drop ; }} ; }}");
        self.nft(end, &format!("add table ip closed {chain}"))
    }

    /// Sets the loss and delay between all ends. Cuts and packet size limits stay as they are.
    pub fn impair_all(&self, impairment: Impairment) -> Result<()> {
        for from in &self.ends {
            for to in &self.ends {
                self.impair_one_way(from, to, |link| {
                    *link =
                        Impairment { cut: link.cut, max_packet_bytes: link.max_packet_bytes, ..impairment }
                })?;
            }
        }
        Ok(())
    }

    /// Plugs an end's cable in, or pulls it out so that its interface has no carrier.
    pub fn plug(&self, end: &str, plugged: bool) -> Result<()> {
        let state = if plugged { "up" } else { "down" };
        self.namespaces.ip(SWITCH, &format!("link set {end} {state}")).map(drop)
    }

    #[must_use]
    pub fn ends(&self) -> &[String] {
        &self.ends
    }
}

fn connect_to_switch(namespaces: &NamespaceSet, end: &str, port: usize) -> Result<()> {
    let address = format!("{}/24", ip_address_at(port)?);
    let mac = mac_address_at(port);
    namespaces.link(
        VethEnd { namespace: end, interface: "lan0", address: Some(&address), mac: Some(&mac) },
        VethEnd { namespace: SWITCH, interface: end, address: None, mac: None },
    )?;

    // Segmentation offload makes frames longer than the MTU, which the switch could not forward.
    namespaces.ip(end, "link set lan0 gso_max_segs 1").map(drop)
}

/// The IP address of the end at a switch port.
fn ip_address_at(port: usize) -> Result<IpAddr> {
    let last = u8::try_from(port + 1).context("too many ends")?;
    Ok(Ipv4Addr::new(10, 79, 0, last).into())
}

/// The MAC address of the end at a switch port.
fn mac_address_at(port: usize) -> String {
    format!("02:51:00:00:00:{:02x}", port + 1)
}
