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
//! API: [`SwitchedNetwork::start`], [`SwitchedNetwork::placement`], [`SwitchedNetwork::cut`],
//! [`SwitchedNetwork::impair_all`], [`SwitchedNetwork::plug`].

use super::switch::{Impairment, Switch};
use crate::cluster::{Ports, ProgramPlacement};
use crate::lab::ip;
use crate::process::print_stderr;
use anyhow::{Context, Result};
use quire_test_support::{Need, skip};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};

/// Name of the namespace that the devices are in.
pub const DEVICES: &str = "devices";
/// Name of the Web Admin's.
pub const ADMIN: &str = "admin";
/// Ports of all programs: each has an address of its own.
pub const PORTS: Ports = Ports::From(7_480);

/// The direction in which frames are blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutDirection {
    /// Neither to it nor from it.
    Both,
    /// Nothing arrives there.
    In,
    /// Nothing comes from there.
    Out,
}

/// The namespaces, named after this process, and the switch between them.
#[derive(Debug)]
pub struct SwitchedNetwork {
    prefix: String,
    made: Vec<String>,
    ends: Vec<String>,
    switch: Option<Switch>,
}

impl SwitchedNetwork {
    /// One end for each of `nodes`, one for the Web Admin and one for the devices. Skips the test where
    /// namespaces cannot be had.
    ///
    /// # Errors
    /// When a later step fails.
    pub fn start(nodes: &[&str], seed: u64) -> Result<Option<SwitchedNetwork>> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let skipped = |why: &str| {
            skip(Need::Root, why);
            Ok(None)
        };
        if !nix::unistd::geteuid().is_root() {
            return skipped("not root");
        }
        let prefix = format!("quire-{}-{}x-", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let ends = nodes.iter().copied().chain([ADMIN, DEVICES]).map(str::to_owned).collect();
        let mut wires = SwitchedNetwork { prefix, made: Vec::new(), ends, switch: None };
        if let Err(error) = wires.make("switch") {
            return skipped(&format!("{error:#}"));
        }
        wires.wire(seed)?;
        Ok(Some(wires))
    }

    fn make(&mut self, name: &str) -> Result<()> {
        let name = format!("{}{name}", self.prefix);
        ip(&format!("netns add {name}"))?;
        self.made.push(name);
        Ok(())
    }

    fn wire(&mut self, seed: u64) -> Result<()> {
        let middle = self.namespace("switch");
        for end in self.ends.clone() {
            self.make(&end)?;
            let (name, host) = (self.namespace(&end), self.host(&end)?);
            let card = self.mac_address(&end)?;
            ip(&format!(
                "link add lan0 address {card} netns {name} type veth peer name {end} netns {middle}"
            ))?;
            // A frame longer than the cable's would not fit through the switch.
            ip(&format!("-n {name} link set lan0 gso_max_segs 1"))?;
            ip(&format!("-n {name} link set lo up"))?;
            ip(&format!("-n {name} addr add {host}/24 dev lan0"))?;
            ip(&format!("-n {name} link set lan0 up"))?;
            ip(&format!("-n {middle} link set {end} up"))?;
            match end.as_str() {
                DEVICES => ip(&format!("-n {name} route add local 10.76.0.0/15 dev lo"))?,
                ADMIN => continue,
                _ => ip(&format!("-n {name} route add 10.76.0.0/15 via {}", self.host(DEVICES)?))?,
            };
            self.add_static_neighbours(&name, &end)?;
        }
        self.switch = Some(Switch::start(&middle, &self.ends, seed)?);
        Ok(())
    }

    /// Adds permanent ARP entries between nodes and devices. A kernel that has to resolve an address queues
    /// the packets, and after a cut it would send in one burst what the senders gave up long ago.
    fn add_static_neighbours(&self, name: &str, end: &str) -> Result<()> {
        let others = self.ends.iter().filter(|other| (*other == DEVICES) != (end == DEVICES));
        for other in others {
            let (host, card) = (self.host(other)?, self.mac_address(other)?);
            ip(&format!("-n {name} neigh add {host} lladdr {card} dev lan0 nud permanent"))?;
        }
        Ok(())
    }

    /// The hardware address of an end.
    fn mac_address(&self, end: &str) -> Result<String> {
        Ok(format!("02:51:00:00:00:{:02x}", self.port(end)? + 1))
    }

    /// The address and namespace for a program at an end.
    ///
    /// # Errors
    /// When there is no such end.
    pub fn placement(&self, end: &str) -> Result<ProgramPlacement> {
        Ok(ProgramPlacement {
            host: self.host(end)?,
            namespace: Some(self.namespace(end)),
            environment: Vec::new(),
        })
    }

    /// The namespace of an end.
    #[must_use]
    pub fn namespace(&self, end: &str) -> String {
        format!("{}{end}", self.prefix)
    }

    /// The number of an end's port.
    ///
    /// # Errors
    /// When there is no such end.
    pub fn port(&self, end: &str) -> Result<usize> {
        self.ends.iter().position(|other| other == end).with_context(|| format!("no end is called {end}"))
    }

    /// The address of an end.
    ///
    /// # Errors
    /// When there is no such end.
    pub fn host(&self, end: &str) -> Result<IpAddr> {
        let last = u8::try_from(self.port(end)? + 1).context("too many ends")?;
        Ok(Ipv4Addr::new(10, 79, 0, last).into())
    }

    /// What joins them.
    ///
    /// # Errors
    /// Never, once started.
    pub fn switch(&self) -> Result<&Switch> {
        self.switch.as_ref().context("there is no switch")
    }

    /// An error once the switch has ended.
    ///
    /// # Errors
    /// Why it has.
    pub fn ensure_running(&mut self) -> Result<()> {
        self.switch.as_mut().context("there is no switch")?.ensure_running()
    }

    fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Impairment)) -> Result<()> {
        let (from, to) = (self.port(from)?, self.port(to)?);
        self.switch.as_ref().context("there is no switch")?.set(from, to, change);
        Ok(())
    }

    /// Cuts `end` off from `others`, or takes the cut away.
    ///
    /// # Errors
    /// When there is no such end.
    pub fn cut(&self, end: &str, others: &[String], way: CutDirection, cut: bool) -> Result<()> {
        for other in others.iter().filter(|other| *other != end) {
            if way != CutDirection::Out {
                self.change(other, end, |fate| fate.cut = cut)?;
            }
            if way != CutDirection::In {
                self.change(end, other, |fate| fate.cut = cut)?;
            }
        }
        Ok(())
    }

    /// Changes both directions between `end` and each of `others`.
    ///
    /// # Errors
    /// When there is no such end.
    pub fn impair(&self, end: &str, others: &[String], change: impl Fn(&mut Impairment)) -> Result<()> {
        others
            .iter()
            .try_for_each(|other| self.change(end, other, &change).and(self.change(other, end, &change)))
    }

    /// Runs `nft` with these commands at an end.
    ///
    /// # Errors
    /// When it fails.
    pub fn nft(&self, end: &str, commands: &str) -> Result<()> {
        ip(&format!("netns exec {} nft {commands}", self.namespace(end))).map(drop)
    }

    /// Drops the packets to a TCP port of an end, or stops that. Its own connections keep working.
    ///
    /// # Errors
    /// When `nft` fails.
    pub fn close_port(&self, end: &str, port: u16, is_closed: bool) -> Result<()> {
        let chain =
            format!("{{ chain input {{ type filter hook input priority 0 ; tcp dport {port} drop ; }} ; }}");
        self.nft(
            end,
            &if is_closed {
                format!("add table ip closed {chain}")
            } else {
                "delete table ip closed".to_owned()
            },
        )
    }

    /// Sets the loss and delay between all ends; cuts are unchanged.
    ///
    /// # Errors
    /// When there is no switch.
    pub fn impair_all(&self, weather: Impairment) -> Result<()> {
        for from in &self.ends {
            for to in &self.ends {
                self.change(from, to, |fate| {
                    *fate = Impairment { cut: fate.cut, max_packet_bytes: fate.max_packet_bytes, ..weather }
                })?;
            }
        }
        Ok(())
    }

    /// Puts an end's cable in, or pulls it out: its interface has no carrier.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn plug(&self, end: &str, plugged: bool) -> Result<()> {
        let state = if plugged { "up" } else { "down" };
        ip(&format!("-n {} link set {end} {state}", self.namespace("switch"))).map(drop)
    }

    /// All ends.
    #[must_use]
    pub fn ends(&self) -> &[String] {
        &self.ends
    }
}

impl Drop for SwitchedNetwork {
    fn drop(&mut self) {
        self.switch = None;
        for name in &self.made {
            if let Err(error) = ip(&format!("netns del {name}")) {
                print_stderr(&format!("{error:#}"));
            }
        }
    }
}
