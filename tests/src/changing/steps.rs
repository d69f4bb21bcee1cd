//! Changes to the network, each with a check that the site notices it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{AgentSetup, ChangingSite, KNOWN, NODES};
use crate::cluster::Programs;
use crate::process::wait;
use crate::routed::LAB_TIMEOUT;

/// Routers are read every five minutes.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(900);
/// Within this time each node has read its gateway once.
const FIRST_ROUND: Duration = Duration::from_secs(10);

impl ChangingSite {
    /// A new printer behind a router sends a trap.
    pub fn announce_by_trap(&mut self) -> Result<Duration> {
        self.add_printer("TRAP00001", "h1", "10.77.1.20")?;
        self.send_trap("h1", "10.77.1.20", NODES[1], &[])?;
        self.await_device("TRAP00001", "trap")
    }

    /// A new printer on the nodes' link says Hello by WS-Discovery.
    pub fn announce_by_wsd(&mut self) -> Result<Duration> {
        self.add_printer("WSD000001", "h0", "10.77.0.20")?;
        self.spawn(
            "wsdd",
            "h0",
            "/usr/sbin/wsdd",
            &["--ipv4only", "--interface", "10.77.0.20", "--no-http"],
        )?;
        self.await_device("WSD000001", "wsd")
    }

    /// Avahi announces two printers: one with an IPv4 and an IPv6 address, and one with an IPv6 address only.
    pub fn announce_by_mdns(&mut self) -> Result<Duration> {
        for address in ["10.77.0.21/24", "fd77::21/64 nodad", "fd77::9:22/64 nodad"] {
            self.lab.ip("h0", &format!("addr add {address} dev lan0"))?;
        }
        let dual_stack = AgentSetup {
            namespace: "h0",
            listen: "udp:10.77.0.21:161,udp6:[fd77::21]:161",
            has_community: true,
        };
        self.start_printer("MDNS00001", dual_stack)?;
        self.start_printer("MDNS00006", AgentSetup { listen: "udp6:[fd77::9:22]:161", ..dual_stack })?;

        let services = self.lab.path("services");
        std::fs::create_dir(&services)?;
        let service = "<service-group><name>Office</name><service><type>_ipp._tcp</type><port>631</port></service></service-group>";
        std::fs::write(services.join("office.service"), service)?;
        let config = self.lab.path("avahi.conf");
        std::fs::write(&config, "[server]\nuse-ipv4=yes\nuse-ipv6=yes\nenable-dbus=no\n")?;

        // The mounts are private to the command.
        let script = format!(
            "mount -t tmpfs tmpfs /run && mount --bind {} /etc/avahi/services && \
             exec /usr/sbin/avahi-daemon -f {} --no-drop-root --no-chroot --no-rlimits",
            services.display(),
            config.display()
        );
        self.spawn("avahi", "h0", "/usr/bin/unshare", &["--mount", "sh", "-c", &script])?;

        let took = self.await_device("MDNS00001", "mdns")?;
        self.await_device("MDNS00006", "mdns")?;
        Ok(took)
    }

    /// The serial numbers that `discover --nearby` lists.
    pub fn nearby_serials(&self) -> Result<Vec<String>> {
        let quire = Programs::find()?.path("quire").display().to_string();
        let command = [quire.as_str(), "discover", "--nearby", "--timeout", "300ms", "--format", "json"];
        let devices = self.lab.exec("n", &command)?.json()?;

        let mut serials: Vec<String> =
            devices.iter().filter_map(|device| Some(device["serial"].as_str()?.to_owned())).collect();
        serials.sort();
        Ok(serials)
    }

    /// The serial numbers of all devices of the site.
    pub fn serials(&self) -> Result<Vec<String>> {
        let devices = self.cluster.list(&["devices"])?;
        let mut serials: Vec<String> =
            devices.iter().map(|device| device["serial"].as_str().unwrap_or_default().to_owned()).collect();
        serials.sort();
        Ok(serials)
    }

    /// The known printer has a paper jam, and sends no trap.
    pub fn jam(&self) -> Result<Duration> {
        let start = Instant::now();
        std::fs::write(self.lab.path(&format!("{KNOWN}.errors")), "04\n")?;
        self.await_known("the jam", |device| device["conditions"].to_string().contains("jam"))?;
        Ok(start.elapsed())
    }

    /// The known printer gets another address in its range. The time includes the status request and the read that fail.
    pub fn move_printer(&mut self) -> Result<Duration> {
        self.lab.ip("h2", "addr del 10.77.2.10/24 dev lan0")?;
        self.lab.ip("h2", "addr add 10.77.2.50/24 dev lan0")?;
        self.start_printer(
            KNOWN,
            AgentSetup { namespace: "h2", listen: "udp:10.77.2.50:161", has_community: true },
        )?;

        let start = Instant::now();
        self.await_known("the new address", |device| {
            device["address"] == "10.77.2.50"
                && device["status"] != "offline"
                && device["found_by"] == "range"
        })?;
        Ok(start.elapsed())
    }

    /// The known printer no longer answers SNMPv2c.
    pub fn switch_off_v2c(&mut self) -> Result<()> {
        self.start_printer(
            KNOWN,
            AgentSetup { namespace: "h2", listen: "udp:10.77.2.50:161", has_community: false },
        )?;

        let before = self.device(KNOWN)?["metered_at"].clone();
        self.await_known("a read by SNMPv3", |device| {
            device["metered_at"] != before && device["status"] != "offline"
        })
    }

    /// The owner of a range is killed, and at once a new printer there sends an inform to another node.
    pub fn kill_owner(&mut self) -> Result<Duration> {
        self.add_printer("TRAP00002", "h1", "10.77.1.21")?;
        let owner = self.device("TRAP00001")?["node"].as_str().context("the printer has no node")?.to_owned();
        self.cluster.kill(&owner)?;

        let survivor = NODES[usize::from(owner == "n1")];
        self.send_trap("h1", "10.77.1.21", survivor, &["-Ci"])?;
        self.await_device("TRAP00002", "trap")
    }

    /// A printer that announces nothing has talked to the nodes' gateway, and the source `routers` is turned on.
    pub fn turn_on_routers(&mut self) -> Result<Duration> {
        self.start_snmpd("r1", "r1", "agentAddress udp:161\nrocommunity public\n")?;
        self.add_quiet_printer("QUIET0001", "10.77.1.30")?;
        self.apply(r#"["routers", "traps", "mdns", "wsd"]"#)?;
        self.await_device("QUIET0001", "router")
    }

    /// Another such printer appears just after the router was read, which is the worst case.
    pub fn add_behind_router(&mut self) -> Result<Duration> {
        std::thread::sleep(FIRST_ROUND);
        self.add_quiet_printer("QUIET0002", "10.77.1.31")?;
        self.await_device_within("QUIET0002", "router", ROUTER_TIMEOUT)
    }

    /// Adds a printer that announces nothing, but sends the gateway one packet, so that it is in the gateway's tables.
    fn add_quiet_printer(&mut self, serial: &str, address: &str) -> Result<()> {
        self.add_printer(serial, "h1", address)?;
        let sender = format!("--clientaddr={address}");
        let command =
            ["snmpget", "-v2c", "-c", "public", "-m", "", &sender, "10.77.1.1", "1.3.6.1.2.1.1.3.0"];
        self.lab.exec("h1", &command)?.ok().map(drop)
    }

    fn await_known(&self, what: &str, shows_change: impl Fn(&Value) -> bool) -> Result<()> {
        wait(what, LAB_TIMEOUT, || {
            let device = self.device(KNOWN)?;
            ensure!(shows_change(&device), "{device}");
            Ok(())
        })
    }
}
