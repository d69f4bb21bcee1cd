//! Tests of the default limits on traffic to devices.
//!
//! A zone gets at most 500 packets a second, from three nodes together, and a node sends a device one
//! request at a time. The evidence is the devices' own counts and the kernel's arrival times.

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::lab::DirectLab;
use quire_tests::process::{free_udp_port, print_stderr, run, wait};
use quire_tests::responder::ResponderStats;
use quire_trials::bench::gentle::{self, BURST, CEILING};
use quire_trials::bench::{discover, number};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

fn check_limits(seen: &ResponderStats, nodes: u64) -> Result<()> {
    print_stderr(&format!("{} packets in the busiest second, {} overlaps", seen.second_max, seen.crowded));
    ensure!(seen.sets == 0, "a device was sent a SET: {seen:?}");
    ensure!(gentle::keeps_request_limit(seen, nodes), "too many requests met at a device: {seen:?}");

    // The total over the whole run cannot be distorted by a busy machine.
    let budget = CEILING * seen.millis / 1000 + nodes * BURST;
    ensure!(seen.packets_in <= budget, "{} packets, {budget} are allowed: {seen:?}", seen.packets_in);

    // In the worst second, the kernel may also deliver packets that it queued before. Allow 2 % for that.
    let per_second = CEILING + CEILING / 50 + nodes * BURST;
    ensure!(seen.second_max <= per_second, "{} packets in one second: {seen:?}", seen.second_max);

    // If a lower limit, such as that of a link, held the senders back, the checks above prove nothing.
    ensure!(seen.second_max > CEILING * 4 / 5, "the limit was not tried: {seen:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn discover_keeps_to_its_rate_and_asks_a_device_one_thing_at_a_time() -> Result<()> {
    check_limits(&gentle::run_discover(&DirectLab::start()?)?, 1)
}

/// The real search at the end shows that the responder counts packets, and no more than `discover` reports as sent.
#[test]
#[ignore = "full tier"]
fn discover_explain_sends_no_packet() -> Result<()> {
    let lab = DirectLab::start()?;
    let responder = lab.start_responder(gentle::counting_spec(64, 4))?;
    let target = format!("{}/26", lab.first_address());
    let port = responder.spec.port.to_string();

    let args = ["discover", &target, "--port", &port, "--v2c", "--retries", "0", "--explain"];
    let line = lab.near_command(&Programs::find()?.path("quire"), &args);
    let printed = run(&line.program, &line.args, COMMAND_TIMEOUT)?.ok()?;
    ensure!(printed.contains("62 addresses") && printed.contains("nothing was sent"), "{printed}");
    ensure!(printed.contains("on TCP 80, 443, 8080\n"), "{printed}");
    let seen = responder.stats()?;
    ensure!(seen.packets_in == 0, "packets were sent: {seen:?}");

    let quick = ["--v2c", "--retries", "0", "--timeout", "500ms", "--no-read"];
    let (_, summary) = discover(&lab, &responder, &target, &quick)?;
    let seen = responder.stats()?;
    let sent = number(&summary, "packets_sent")?;
    ensure!(seen.devices == 4 && seen.packets_in as f64 <= sent, "{seen:?}, {sent} were sent");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn three_nodes_of_a_zone_share_one_rate() -> Result<()> {
    check_limits(&gentle::run_cluster(2)?, 3)
}

/// The node must learn of the exclusion before it reads its former devices.
#[test]
#[ignore = "full tier"]
fn restarted_node_does_not_probe_devices_that_were_excluded_meanwhile() -> Result<()> {
    const PRINTERS: usize = 12;

    let base = Ipv4Addr::new(127, 36, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet =
        Fleet::start(&FleetSpec { base, port, printers: PRINTERS, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    let allowed = settings(&["127.36.0.0/28"], port, 500);
    cluster.apply(&allowed)?;
    let owner = wait("a node that has read all devices", TRANSITION_TIMEOUT, || {
        let status = cluster.status()?;
        let owner = status.members.iter().find(|member| usize::try_from(member.devices) == Ok(PRINTERS));
        owner.map(|member| member.name.clone()).with_context(|| format!("{status:?}"))
    })?;

    cluster.kill(&owner)?;
    cluster.apply(&allowed.replace("[discovery]", "[discovery]\nexclude = [\"127.36.0.0/28\"]"))?;
    let excluded_at = Instant::now();
    let received_packets = || fleet.counts().iter().map(|count| count.received).sum::<u64>();
    let mut before = received_packets();
    wait("the others to leave them alone", TRANSITION_TIMEOUT, || {
        let now = received_packets();
        ensure!(std::mem::replace(&mut before, now) == now, "they are still asked");
        ensure!(excluded_at.elapsed() > Duration::from_secs(11), "no read would be due yet");
        Ok(())
    })?;

    cluster.restart(&owner)?;
    cluster.await_all_alive()?;
    ensure!(received_packets() == before, "{} packets to excluded devices", received_packets() - before);
    cluster.finish()
}
