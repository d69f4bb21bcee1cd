//! Forged and repeated traps, and the packets that the site sends in response.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_snmp::sample_notifications;

use super::{ChangingSite, EXCLUDED, NODES};
use crate::netns::in_netns;
use crate::process::wait;
use crate::routed::LAB_TIMEOUT;

/// Each round has one trap for each of four kinds of address.
const ROUNDS: u32 = 2_000;
/// The destinations for which the first router counts packets: the printer that the traps keep naming, the excluded
/// address, and the networks that are not searched.
const COUNTED: [&str; 3] = ["10.77.1.20", EXCLUDED, "{ 10.77.3.0/24, 10.78.0.0/16 }"];

/// The effects of a flood of traps.
#[derive(Debug, Clone, Copy)]
pub struct FloodEffects {
    /// The number of traps for each kind of address.
    pub traps: u32,
    /// Packets to the printer that the traps kept naming.
    pub to_printer: u64,
    /// Packets to an excluded address.
    pub to_excluded: u64,
    /// Packets to networks that are not searched.
    pub to_outside: u64,
    /// Networks that the site proposes to search because of a trap.
    pub proposals: usize,
}

impl ChangingSite {
    /// Floods one node with traps, while a real new printer announces itself, which must be found.
    pub fn flood(&mut self) -> Result<FloodEffects> {
        self.nft("add table ip lab")?;
        self.nft("add chain ip lab counts { type filter hook forward priority 0 ; }")?;
        for destination in COUNTED {
            self.nft(&format!("add rule ip lab counts ip daddr {destination} counter"))?;
        }

        self.send_trap("h3", "10.77.3.2", NODES[0], &[])?;
        wait("the proposal", LAB_TIMEOUT, || {
            let segments = self.cluster.list(&["segments"])?;
            ensure!(
                segments.iter().any(|segment| segment.to_string().contains("10.77.3.0/24")),
                "{segments:?}"
            );
            Ok(())
        })?;

        self.add_printer("FLOOD0001", "h1", "10.77.1.22")?;
        in_netns(Some(&self.lab.name_of("h1")), send_forged_traps)??;
        self.send_trap("h1", "10.77.1.22", NODES[0], &["-Ci", "-r", "20"])?;
        self.await_device("FLOOD0001", "trap")?;

        let listing = self.nft("list chain ip lab counts")?;
        let counts = listing.split("packets ").skip(1).map(|rest| rest.split(' ').next()?.parse().ok());
        let counts: Vec<u64> = counts.collect::<Option<_>>().context("a counter is no number")?;
        let [to_printer, to_excluded, to_outside] = counts[..] else { anyhow::bail!("{listing}") };

        let segments = self.cluster.list(&["segments"])?;
        let proposals = segments.iter().filter(|segment| segment.to_string().contains("trap")).count();
        Ok(FloodEffects { traps: ROUNDS, to_printer, to_excluded, to_outside, proposals })
    }

    fn nft(&self, command: &str) -> Result<String> {
        self.lab.exec("r1", &["/usr/sbin/nft", command])?.ok()
    }
}

/// Sends SNMPv1 traps that name other hosts as their agents.
fn send_forged_traps() -> Result<()> {
    let sample = sample_notifications().remove(0);
    let agent_offset =
        sample.windows(4).position(|bytes| bytes == [10, 1, 2, 3]).context("the sample has no agent")?;
    let socket = UdpSocket::bind("10.77.1.2:0")?;

    for round in 0..ROUNDS {
        let outside = Ipv4Addr::new(10, 78, round as u8, 1 + (round >> 8) as u8);
        for agent in [COUNTED[0].parse()?, EXCLUDED.parse()?, outside, Ipv4Addr::BROADCAST] {
            let mut trap = sample.clone();
            trap[agent_offset..agent_offset + 4].copy_from_slice(&agent.octets());
            socket.send_to(&trap, (NODES[0], 162))?;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
