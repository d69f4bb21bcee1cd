//! Trials of the rule that a printer that any node can reach is found, and read by the nearest such node. They use no zone and
//! no placement.

mod differences;
mod site;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use jiff::Timestamp;
use quire_coordinator::planner::REBALANCE_AFTER_MS;
use quire_tests::fleet::FleetFaults;

use super::Trial;
use super::site::poll;
use site::{BRANCH, OFFICE, Refusal, RoutedSite};

pub(super) const TRIALS: [(&str, Trial); 15] = [
    ("firewalls-and-killed-owners", firewalls_and_killed_owners),
    ("lone-printers-in-blocks", || lone_printers(NETWORK)),
    ("lone-printers-in-ranges", || lone_printers("10.76.0.0/16")),
    ("routes-to-parts", routes_to_parts),
    ("node-for-closed-network", node_for_closed_network),
    ("node-in-branch", node_in_branch),
    ("restart-keeps-balance", restart_keeps_balance),
    ("disconnected-during-search", disconnected_during_search),
    ("node-without-web-ports", differences::node_without_web_ports),
    ("snmp-from-one-node", differences::snmp_from_one_node),
    ("access-lists-in-blocks", || differences::access_lists(NETWORK)),
    ("access-lists-in-ranges", || differences::access_lists("10.76.0.0/22")),
    ("two-places", differences::two_places),
    ("branch-line", differences::branch_line),
    ("small-network-beside-a-large-one", differences::small_network_beside_a_large_one),
];

const NETWORK: &str = "10.76.0.0/15";
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const REFUSALS: [Refusal; 3] = [Refusal::Drop, Refusal::Prohibit, Refusal::PassOnlyPing];
const RATE: u32 = 1_500;

/// In a whole /15, nine ranges admit one node each, behind each kind of firewall. Every node is killed once during the search.
fn firewalls_and_killed_owners() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    site.add_range(76, 0)?;
    site.add_range(77, 0)?;
    let firewalls = NODES.into_iter().flat_map(|node| REFUSALS.map(|refusal| (node, refusal)));
    for (number, (node, refusal)) in (1..).zip(firewalls) {
        let range = site.add_range(76 + number % 2, number * 23)?;
        site.admit_only(node, &range, refusal)?;
    }

    site.cluster.form(&NODES)?;
    site.search(&[NETWORK], 256, RATE)?;
    await_printers(&site, 1)?;

    let start = Instant::now();
    for node in NODES {
        let sweeps = site.cluster.list(&["status"])?[0]["sweeps"].clone();
        ensure!(sweeps["units"].as_u64() > Some(0), "the search ended before {node} was killed");
        kill_and_restart(&mut site, node)?;
    }
    site.await_all_read()?;
    let took = start.elapsed();

    // The first reading may be the finder's only one.
    site.await_all_read()?;
    site.cluster.finish().map(|()| took)
}

/// No sample finds these printers: three are alone in their ranges, and three in an open range admit one node each.
fn lone_printers(network: &str) -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    site.add_range(76, 0)?;
    for (number, node) in (1..).zip(NODES) {
        for address in [Ipv4Addr::new(10, 76, number, 77), Ipv4Addr::new(10, 76, 0, 80 + number)] {
            site.add_printer(address, FleetFaults::default())?;
            site.admit_only(node, &address.to_string(), Refusal::Drop)?;
        }
    }
    sweep_in_turns(site, network)
}

/// No node has a default route, or one to the network's first address. Each has a route to one range with a lone printer.
fn routes_to_parts() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    for (number, node) in (1..).zip(NODES) {
        site.add_printer(Ipv4Addr::new(10, 76, number, 77), FleetFaults::default())?;
        site.route_only(node, &format!("10.76.{number}.0/24"))?;
    }
    sweep_in_turns(site, NETWORK)
}

/// Starts the nodes. After one sweep for each of them, all printers must be read.
fn sweep_in_turns(mut site: RoutedSite, network: &str) -> Result<Duration> {
    site.cluster.form(&NODES)?;

    let start = Instant::now();
    site.search(&[network], 4, RATE)?;
    site.await_sweep(Timestamp::UNIX_EPOCH)?;
    for _ in 1..NODES.len() {
        let since = Timestamp::now();
        site.cluster.quire_any(&["sweep"])?.ok()?;
        site.await_sweep(since)?;
    }
    site.await_all_read()?;
    let took = start.elapsed();

    site.await_all_read()?;
    site.cluster.finish().map(|()| took)
}

/// `n4` joins after the sweep, and alone reaches one range. The commands then say what its failure would cost.
fn node_for_closed_network() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE, OFFICE, OFFICE, BRANCH])?;
    site.add_range(76, 1)?;
    let closed = site.add_range(77, 2)?;
    site.admit_only("n4", &closed, Refusal::Drop)?;

    site.cluster.form(&NODES)?;
    site.search(&[NETWORK], 4, RATE)?;
    site.await_sweep(Timestamp::UNIX_EPOCH)?;

    let start = Instant::now();
    site.cluster.join("n4")?;
    site.await_all_read()?;
    let took = start.elapsed();

    for command in [&["doctor"][..], &["ok-to-stop", "n4"], &["drain", "n4"]] {
        poll(&format!("{command:?} to count the printers of n4"), || {
            let output = site.cluster.quire("n1", command)?;
            let printed = format!("{}{}", output.stdout, output.stderr);
            ensure!(printed.to_lowercase().contains("only n4 reaches 2 printers"), "{printed}");
            Ok(())
        })?;
    }
    site.cluster.finish().map(|()| took)
}

/// The branch's printers share a /15 with the office's. No printer is read over the link between them.
fn node_in_branch() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE, OFFICE, BRANCH])?;
    for third in 0..4 {
        site.add_range(76, third)?;
        site.add_range(77, third)?;
    }
    site.cluster.form(&NODES)?;
    site.search(&[NETWORK], 8, RATE)?;
    site.await_all_read()?;

    let start = Instant::now();
    poll("the nearest nodes to read", || {
        let mut readers = site.readers()?;
        readers.retain(|address, node| address.starts_with("10.77.") != (node == "n3"));
        ensure!(readers.is_empty(), "over the WAN: {readers:?}");
        Ok(())
    })?;
    let took = start.elapsed();

    site.cluster.kill("n3")?;
    site.await_all_read()?;
    site.cluster.finish().map(|()| took)
}

/// Equally near nodes share the printers and the ranges, also after one has restarted.
fn restart_keeps_balance() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    for third in 0..12 {
        site.add_range(76, third)?;
    }
    site.cluster.form(&NODES)?;
    site.search(&[NETWORK], 256, RATE / 3)?;
    site.await_all_read()?;
    await_balance(&site)?;

    let start = Instant::now();
    kill_and_restart(&mut site, "n2")?;
    await_balance(&site)?;
    let took = start.elapsed();

    std::thread::sleep(Duration::from_millis(2 * REBALANCE_AFTER_MS));
    await_balance(&site)?;
    site.cluster.finish().map(|()| took)
}

/// Each range has one printer, which answers only the one SNMPv1 probe of the second pass. Every node is disconnected once, and
/// the same sweep must still find them all.
fn disconnected_during_search() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    for second in [76, 77] {
        for third in 0..16 {
            let faults = FleetFaults { v1_only: 1, ..FleetFaults::default() };
            site.add_printer(Ipv4Addr::new(10, second, third, 20 + third * 14), faults)?;
        }
    }
    site.cluster.form(&NODES)?;
    site.search(&[NETWORK], 16, RATE / 3)?;
    await_printers(&site, 1)?;

    let start = Instant::now();
    for node in NODES {
        site.connect(node, false)?;
        std::thread::sleep(Duration::from_secs(12));
        site.connect(node, true)?;
        site.cluster.await_all_alive()?;
    }

    // A node searches more slowly after an outage, so the rest may take several timeouts. The tests of
    // `node/snmp/src/guard` bound that delay under virtual time.
    for count in [16, 24, 32] {
        await_printers(&site, count)?;
    }
    site.await_all_read()?;
    let took = start.elapsed();
    site.cluster.finish().map(|()| took)
}

fn await_printers(site: &RoutedSite, count: usize) -> Result<()> {
    poll(&format!("printer number {count}"), || {
        let listed = site.readers()?.len();
        ensure!(listed >= count, "{listed} are listed");
        Ok(())
    })
}

/// Kills a node, and starts it again once the others have noticed.
fn kill_and_restart(site: &mut RoutedSite, node: &str) -> Result<()> {
    site.cluster.kill(node)?;
    poll(&format!("the fail-over from {node}"), || {
        let status = site.cluster.status()?;
        let is_replaced =
            status.members.iter().any(|member| member.name == node && !member.alive && member.units == 0);
        ensure!(status.quorum && is_replaced, "{status:?}");
        Ok(())
    })?;

    site.cluster.restart(node)?;
    site.cluster.await_all_alive()
}

/// Waits until each node has at least half of an equal share, of the printers and of the ranges.
fn await_balance(site: &RoutedSite) -> Result<()> {
    poll("the nodes to share the work", || {
        let members = site.cluster.list(&["members"])?;
        for key in ["devices", "units"] {
            let counts: Vec<u64> = members.iter().map(|row| row[key].as_u64().unwrap_or(0)).collect();
            let least = counts.iter().sum::<u64>() / (2 * counts.len() as u64);
            ensure!(counts.iter().all(|count| *count >= least), "{key}: {counts:?}");
        }
        Ok(())
    })
}
