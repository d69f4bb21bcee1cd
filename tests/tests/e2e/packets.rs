//! The counts of sent packets, compared with what arrives.

use std::net::{Ipv4Addr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::process::{free_udp_port, http_get_with_token, wait};
use serde_json::Value;

const NETWORK: &str = "127.179.14.0/29";

/// Takes the waiting datagrams from the sockets, and counts them.
fn drain(hosts: &[UdpSocket]) -> u64 {
    let waiting =
        |host: &UdpSocket| (0..10_000).take_while(|_| host.recv(&mut [0; 1_500]).is_ok()).count() as u64;
    hosts.iter().map(waiting).sum()
}

#[test]
#[ignore = "full tier"]
fn viewer_sees_the_probes_that_arrived_also_after_a_restart() -> Result<()> {
    let port = free_udp_port(Ipv4Addr::new(127, 179, 14, 1).into())?;
    let mut silent_hosts = Vec::new();
    for host in 1..=6 {
        let socket = UdpSocket::bind((Ipv4Addr::new(127, 179, 14, host), port))?;
        socket.set_nonblocking(true)?;
        silent_hosts.push(socket);
    }

    let mut cluster = TestCluster::start(&["n1"])?;
    let token = cluster.quire_any(&["api-token", "create", "--role", "viewer"])?.ok()?;
    let token = token.lines().last().context("no token")?.trim();
    cluster.apply(&settings(&[NETWORK], port, 500))?;
    wait("the end of the sweep", TRANSITION_TIMEOUT, || {
        ensure!(cluster.list(&["units"])?.iter().any(|unit| unit["swept_at"].is_string()));
        Ok(())
    })?;

    cluster.stop("n1")?;
    let arrived = drain(&silent_hosts);
    ensure!(arrived >= 6, "{arrived}");
    cluster.restart("n1")?;

    let console = cluster.node("n1")?.console;
    let get = |path| http_get_with_token(console, path, Some(token)).map(|(_, body)| body);
    wait("the counts", TRANSITION_TIMEOUT, || {
        let report: Value = serde_json::from_str(&get("/api/v1/packets")?)?;
        ensure!(report["sent"]["search"] == arrived && report["sent"]["reads"] == 0, "{arrived}: {report}");
        ensure!(report["nodes"][0]["sent"] == report["sent"] && report["next_sweep"].is_string(), "{report}");
        Ok(())
    })?;

    let page = get("/packets")?;
    ensure!(page.contains(&format!(">{arrived}</td>")) && page.contains(&format!("UDP {port}")), "{page}");
    let networks = get("/segments")?;
    ensure!(networks.contains("Next sweep") && networks.contains("about once a day"), "{networks}");
    cluster.finish()
}
