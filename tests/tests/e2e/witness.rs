//! End-to-end test of a witness beside two collecting nodes.
//!
//! Its vote keeps the quorum when one of them is lost, and it never sends a packet to a device.

use anyhow::{Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

const PRINTERS: usize = 8;

#[test]
#[ignore = "full tier"]
fn witness_votes_but_sends_nothing_to_devices() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    cluster.join_with("w", &["--witness"])?;
    cluster.await_all_alive()?;
    wait("three voters", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let role = cluster.status_of("w")?.role;
        let voters = status.members.iter().filter(|member| member.role == "voter").count();
        ensure!(voters == 2 && role != "learner", "w is a {role}: {status:?}");
        Ok(())
    })?;

    let (lost, kept) = if cluster.leader()? == "n2" { ("n2", "n1") } else { ("n1", "n2") };
    cluster.kill(lost)?;
    cluster.leader()?;

    // The devices start after the node was lost, so every packet to them comes from one of the two remaining nodes.
    let base = Ipv4Addr::new(127, 68, 0, 1);
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec { base, port, printers: PRINTERS, others: 0, per_net: 2, ..FleetSpec::default() };
    let fleet = Fleet::start(&spec)?;
    cluster.apply(&settings(&["127.68.0.0/22"], port, 1000))?;
    wait("every printer, by the one that is left", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        ensure!(status.devices == PRINTERS as u64 && status.unassigned == 0, "{status:?}");
        let owners = status.members.iter().filter(|member| member.units > 0);
        ensure!(owners.map(|member| member.name.as_str()).eq([kept]), "{status:?}");
        Ok(())
    })?;

    // A node sends all its requests from one socket, so each source port is one node.
    let counts = fleet.counts();
    let source_ports: BTreeSet<u16> =
        counts.iter().flat_map(|count| &count.peers).map(|peer| peer.port()).collect();
    ensure!(source_ports.len() == 1, "{kept} is not the only one that asks: {counts:?}");

    cluster.restart(lost)?;
    cluster.await_all_alive()?;
    cluster.finish()
}
