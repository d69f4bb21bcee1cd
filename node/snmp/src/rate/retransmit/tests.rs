//! Tests of sweeps under loss and through bottlenecks, in simulated time.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::engine::IcmpError;
use crate::sim::{AgentVersion, SimAgent, SimConditions, SnmpSim};
use crate::{Credential, SnmpOptions, Sweep, SweepCounts, SweepEvent, SweepPass, SweepPasses};

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(0x7f02_0000 + n), 1161))
}

/// Sweeps `addresses` addresses, of which each `every`th is a responder, and returns the counts.
fn sweep(sim: &mut SnmpSim, addresses: u32, every: u32) -> SweepCounts {
    sweep_in(SweepPass::Both, sim, addresses, every)
}

fn sweep_in(pass: SweepPass, sim: &mut SnmpSim, addresses: u32, every: u32) -> SweepCounts {
    for n in (0..addresses).step_by(every as usize) {
        sim.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
    }

    let sweep = Sweep {
        peers: Box::new((0..addresses).map(peer)),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()],
    };

    let sweep = sim.core.sweep_in_passes(sweep, &SweepPasses { pass, ..SweepPasses::default() });
    match sim.sweep_events(sweep).pop() {
        Some(SweepEvent::Done(counts)) => counts,
        other => panic!("{other:?}"),
    }
}

fn options(seed: u64, rate: u32) -> SnmpOptions {
    SnmpOptions { rate, seed, find_engines: false, ..SnmpOptions::default() }
}

#[test]
fn sweep_without_a_rate_limit_skips_the_third_transmission_only_at_low_loss() {
    for (lost, min, max) in [(0, 2.0, 2.01), (10, 2.0, 2.05), (45, 2.9, 3.01)] {
        let conditions = SimConditions { lost, delay: (10_000, 10_000), ..SimConditions::default() };
        let mut sim = SnmpSim::new(options(7, 0), conditions);
        let counts = sweep(&mut sim, 16_384, 16);

        let silent = f64::from(16_384 - 1024);
        let per_silent_address = (sim.sent.len() as f64 - 1024.0) / silent;
        assert!(per_silent_address >= min && per_silent_address <= max + 0.1, "{lost}: {per_silent_address}");
        assert!(counts.answered >= 1020, "{lost}: {counts:?}");
    }
}

#[test]
fn rate_limited_sweep_probes_each_silent_address_three_times() {
    let mut sim =
        SnmpSim::new(options(7, 5000), SimConditions { delay: (10_000, 10_000), ..SimConditions::default() });
    let counts = sweep(&mut sim, 4096, 8);
    assert_eq!(sim.sent.len(), 512 + 3 * (4096 - 512));
    assert_eq!(counts.answered, 512);
}

/// A packet that the router answers with ICMP has reached it. The sweep must slow down, but not probe the address
/// again.
#[test]
fn host_unreachable_storm_causes_no_extra_transmissions() {
    let conditions = SimConditions { delay: (10_000, 10_000), routed: true, ..SimConditions::default() };
    let mut sim = SnmpSim::new(options(7, 2_000), conditions);
    let counts = sweep(&mut sim, 16_384, 64);
    assert_eq!(counts.answered, 256);
    assert!(sim.sent.len() <= 256 + 3 * (16_384 - 256), "{} packets", sim.sent.len());
}

/// Most printers also answer SNMPv1 and have an SNMPv3 engine, and would be reported with the method that they answer
/// first.
#[test]
fn sweep_finds_a_sleeping_printer_with_the_preferred_snmp_version() {
    let conditions = SimConditions { delay: (10_000, 10_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(SnmpOptions { find_engines: true, ..options(1, 500) }, conditions);
    let awake_at = Duration::from_millis(5_900);
    sim.devices.insert(peer(1), SimAgent { awake_at, ..SimAgent::new(AgentVersion::V2c) });

    let sweep = sim.core.sweep(Sweep {
        peers: Box::new((0..2).map(peer)),
        credentials: vec![
            Arc::new(Credential::v1("public").unwrap()),
            Arc::new(Credential::v2c("public").unwrap()),
        ],
        oids: vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()],
    });
    let events = sim.sweep_events(sweep);

    let [SweepEvent::Answered { credential, .. }, SweepEvent::Done(_)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(credential.version(), "2c");
    let packets = |n| sim.sent.iter().filter(|packet| packet.peer == peer(n)).count();
    assert_eq!((packets(1), packets(0)), (3, 3 + 2 + 1), "v2c alone; v2c, v1 and engine discovery");
}

#[test]
fn sweep_does_not_count_sleeping_printers_as_packet_loss() {
    for pass in [SweepPass::Single, SweepPass::Both] {
        let mut sim = SnmpSim::new(
            options(1, 500),
            SimConditions { delay: (10_000, 10_000), ..SimConditions::default() },
        );
        for n in (0..250u32).filter(|n| n % 5 > 0) {
            let awake_at = Duration::from_secs(5);
            sim.devices.insert(peer(n), SimAgent { awake_at, ..SimAgent::new(AgentVersion::V2c) });
        }

        let counts = sweep_in(pass, &mut sim, 250, 250);
        assert_eq!(counts.answered, 200 + 1);
        // If it had slowed down, the sweep would probe the silent addresses again.
        assert_eq!(sim.sent.len(), 1 + 3 * 249, "{pass:?}");
    }
}

#[test]
fn sweep_slows_down_to_a_bottleneck_and_finds_most_responders() {
    for bottleneck in [1_000u64, 5_000] {
        for rate in [0, 20_000] {
            let conditions =
                SimConditions { delay: (10_000, 10_000), bottleneck, ..SimConditions::default() };
            let mut sim = SnmpSim::new(options(3, rate), conditions);
            let counts = sweep(&mut sim, 8192, 4);

            let seconds = sim.sent.last().unwrap().at.as_secs_f64();
            // The rate in the last second of sending, or in the second half of a shorter sweep.
            let from = (seconds - 1.0).max(seconds / 2.0);
            let late = sim.sent.iter().filter(|packet| packet.at.as_secs_f64() >= from).count();
            let pace = late as f64 / (seconds - from);

            // The worst case, an unlimited burst into a thousandth of what this machine sends, still misses some
            // responders.
            assert!(counts.answered >= 1740, "{bottleneck} under {rate}: {counts:?} in {seconds} s");
            assert!(
                pace < 3.0 * bottleneck as f64,
                "{bottleneck} under {rate}: {pace} packets a second at last"
            );
            assert!(seconds < 20.0 * 8192.0 / bottleneck as f64, "{bottleneck} under {rate}: {seconds} s");
        }
    }
}

/// So little of each burst gets through that there are never sixteen responders. Their loss must still lower the rate.
#[test]
fn sweep_detects_a_bottleneck_from_very_few_responders() {
    let conditions = SimConditions { bottleneck: 304, delay: (2_000, 12_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(options(333827866822049647, 50_000), conditions);
    let counts = sweep(&mut sim, 4096, 4);
    assert!(counts.answered >= 995, "{counts:?}");
}

#[test]
fn icmp_prohibited_throttles_a_sweep() {
    let mut sim = SnmpSim::new(options(1, 0), SimConditions::default());
    let id = sim.core.sweep(Sweep {
        peers: Box::new((0..20_000).map(peer)),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: Vec::new(),
    });
    sim.core.options.window = 500;
    sim.step(Duration::from_millis(1));

    for n in 0..200 {
        sim.core.handle_icmp(peer(n), IcmpError::Prohibited, None, sim.instant());
    }
    let before = sim.sent.len();
    sim.step(Duration::from_millis(2));
    sim.step(Duration::from_millis(100));

    assert!(sim.sent.len() - before < 200, "{} more", sim.sent.len() - before);
    let rate = sim.core.sweeps[&id].pace.rate();
    assert!(rate > 0, "no limit");
}

#[test]
fn probe_dropped_by_a_full_local_queue_gets_an_extra_transmission() {
    let mut sim = SnmpSim::new(options(1, 0), SimConditions::default());
    sim.core.sweep(Sweep {
        peers: Box::new(std::iter::once(peer(1))),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: Vec::new(),
    });
    sim.step(Duration::from_millis(1));

    sim.core.handle_queue_full(peer(1), sim.instant());
    while sim.step(Duration::from_secs(20)) {}
    assert_eq!(sim.sent.len(), 1 + 3);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// For any bottleneck, the sweep ends in a time that the bottleneck explains, and finds nearly all responders.
    /// Without a rate limit, the first burst is as large as this machine can send, and its losses are only partly made
    /// up for.
    #[test]
    fn sweep_through_any_bottleneck_ends_in_time_and_finds_nearly_all_devices(seed in 1u64..u64::MAX, bottleneck in 300u64..20_000, lost in 0u64..30, rate in prop::sample::select(vec![0u32, 2_000, 50_000])) {
        let conditions = SimConditions { lost, bottleneck, delay: (2_000, 12_000), ..SimConditions::default() };
        let mut sim = SnmpSim::new(options(seed, rate), conditions);
        let counts = sweep(&mut sim, 4096, 4);

        prop_assert_eq!(counts.addresses, 4096);
        let min_answered = if rate == 0 { 970 } else { 995 };
        prop_assert!(counts.answered >= min_answered, "{:?}", counts);
        let seconds = sim.now.as_secs_f64();
        prop_assert!(seconds < 10.0 + 20.0 * 4096.0 / bottleneck as f64, "{} s", seconds);
    }
}
