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

/// Sweeps `addresses`, every `every`th a responder, and gives the counts.
fn sweep(world: &mut SnmpSim, addresses: u32, every: u32) -> SweepCounts {
    sweep_in(SweepPass::Both, world, addresses, every)
}

fn sweep_in(pass: SweepPass, world: &mut SnmpSim, addresses: u32, every: u32) -> SweepCounts {
    for n in (0..addresses).step_by(every as usize) {
        world.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
    }
    let sweep = Sweep {
        peers: Box::new((0..addresses).map(peer)),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()],
    };
    let sweep = world.core.sweep_in_passes(sweep, &SweepPasses { pass, ..SweepPasses::default() });
    match world.sweep_events(sweep).pop() {
        Some(SweepEvent::Done(counts)) => counts,
        other => panic!("{other:?}"),
    }
}

fn options(seed: u64, rate: u32) -> SnmpOptions {
    SnmpOptions { rate, seed, find_engines: false, ..SnmpOptions::default() }
}

#[test]
fn in_haste_small_loss_spares_the_third_transmission_and_larger_does_not() {
    for (lost, least, most) in [(0, 2.0, 2.01), (10, 2.0, 2.05), (45, 2.9, 3.01)] {
        let weather = SimConditions { lost, delay: (10_000, 10_000), ..SimConditions::default() };
        let mut world = SnmpSim::new(options(7, 0), weather);
        let counts = sweep(&mut world, 16_384, 16);
        let silent = f64::from(16_384 - 1024);
        let each = (world.sent.len() as f64 - 1024.0) / silent;
        assert!(each >= least && each <= most + 0.1, "{lost}: {each}");
        assert!(counts.answered >= 1020, "{lost}: {counts:?}");
    }
}

#[test]
fn under_a_ceiling_nothing_is_spared() {
    let mut world =
        SnmpSim::new(options(7, 5000), SimConditions { delay: (10_000, 10_000), ..SimConditions::default() });
    let counts = sweep(&mut world, 4096, 8);
    assert_eq!(world.sent.len(), 512 + 3 * (4096 - 512));
    assert_eq!(counts.answered, 512);
}

/// What a router answers for has reached it: slower it is to be, and not asked anew.
#[test]
fn absent_hosts_of_a_router_that_says_so_are_asked_no_more_often() {
    let weather = SimConditions { delay: (10_000, 10_000), routed: true, ..SimConditions::default() };
    let mut world = SnmpSim::new(options(7, 2_000), weather);
    let counts = sweep(&mut world, 16_384, 64);
    assert_eq!(counts.answered, 256);
    assert!(world.sent.len() <= 256 + 3 * (16_384 - 256), "{} packets", world.sent.len());
}

/// Most printers answer to SNMPv1 and have an SNMPv3 engine, too, and would be taken for what they answer to first.
#[test]
fn a_sleeping_printer_is_awake_before_it_is_asked_anything_else() {
    let weather = SimConditions { delay: (10_000, 10_000), ..SimConditions::default() };
    let mut world = SnmpSim::new(SnmpOptions { find_engines: true, ..options(1, 500) }, weather);
    let awake_at = Duration::from_millis(5_900);
    world.devices.insert(peer(1), SimAgent { awake_at, ..SimAgent::new(AgentVersion::V2c) });
    let sweep = world.core.sweep(Sweep {
        peers: Box::new((0..2).map(peer)),
        credentials: vec![
            Arc::new(Credential::v1("public").unwrap()),
            Arc::new(Credential::v2c("public").unwrap()),
        ],
        oids: vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()],
    });
    let events = world.sweep_events(sweep);
    let [SweepEvent::Answered { credential, .. }, SweepEvent::Done(_)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(credential.version(), "2c");
    let packets = |n| world.sent.iter().filter(|(_, to)| *to == peer(n)).count();
    assert_eq!((packets(1), packets(0)), (3, 3 + 2 + 1), "v2c alone; v2c, v1 and engine discovery");
}

#[test]
fn printers_that_sleep_are_no_loss() {
    for pass in [SweepPass::Single, SweepPass::Both] {
        let mut world = SnmpSim::new(
            options(1, 500),
            SimConditions { delay: (10_000, 10_000), ..SimConditions::default() },
        );
        for n in (0..250u32).filter(|n| n % 5 > 0) {
            let awake_at = Duration::from_secs(5);
            world.devices.insert(peer(n), SimAgent { awake_at, ..SimAgent::new(AgentVersion::V2c) });
        }
        let counts = sweep_in(pass, &mut world, 250, 250);
        assert_eq!(counts.answered, 200 + 1);
        // Once slowed down, the sweep would ask the silent again.
        assert_eq!(world.sent.len(), 1 + 3 * 249, "{pass:?}");
    }
}

#[test]
fn a_bottleneck_is_found_and_most_responders_behind_it() {
    for bottleneck in [1_000u64, 5_000] {
        for rate in [0, 20_000] {
            let weather = SimConditions { delay: (10_000, 10_000), bottleneck, ..SimConditions::default() };
            let mut world = SnmpSim::new(options(3, rate), weather);
            let counts = sweep(&mut world, 8192, 4);
            let seconds = world.sent.last().unwrap().0.as_secs_f64();
            // The last second of sending, or what there is.
            let from = (seconds - 1.0).max(seconds / 2.0);
            let late = world.sent.iter().filter(|(at, _)| at.as_secs_f64() >= from).count();
            let pace = late as f64 / (seconds - from);
            // The worst there is, a burst of everything into a thousandth of what this machine sends, still loses some.
            assert!(counts.answered >= 1740, "{bottleneck} under {rate}: {counts:?} in {seconds} s");
            assert!(
                pace < 3.0 * bottleneck as f64,
                "{bottleneck} under {rate}: {pace} packets a second at last"
            );
            assert!(seconds < 20.0 * 8192.0 / bottleneck as f64, "{bottleneck} under {rate}: {seconds} s");
        }
    }
}

/// Of each burst so little comes through that no sixteen responders are ever heard of: their loss must tell all the same.
#[test]
fn a_bottleneck_that_lets_hardly_anybody_answer_is_found() {
    let weather = SimConditions { bottleneck: 304, delay: (2_000, 12_000), ..SimConditions::default() };
    let mut world = SnmpSim::new(options(333827866822049647, 50_000), weather);
    let counts = sweep(&mut world, 4096, 4);
    assert!(counts.answered >= 995, "{counts:?}");
}

#[test]
fn a_firewall_that_minds_is_heard() {
    let mut world = SnmpSim::new(options(1, 0), SimConditions::default());
    let id = world.core.sweep(Sweep {
        peers: Box::new((0..20_000).map(peer)),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: Vec::new(),
    });
    world.core.options.window = 500;
    world.step(Duration::from_millis(1));
    for n in 0..200 {
        world.core.handle_icmp(peer(n), IcmpError::Prohibited, world.instant());
    }
    let before = world.sent.len();
    world.step(Duration::from_millis(2));
    world.step(Duration::from_millis(100));
    assert!(world.sent.len() - before < 200, "{} more", world.sent.len() - before);
    let rate = world.core.sweeps[&id].pace.rate();
    assert!(rate > 0, "no limit");
}

#[test]
fn what_this_machine_had_no_room_for_is_sent_once_more() {
    let mut world = SnmpSim::new(options(1, 0), SimConditions::default());
    world.core.sweep(Sweep {
        peers: Box::new(std::iter::once(peer(1))),
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        oids: Vec::new(),
    });
    world.step(Duration::from_millis(1));
    world.core.handle_queue_full(peer(1), world.instant());
    while world.step(Duration::from_secs(20)) {}
    assert_eq!(world.sent.len(), 1 + 3);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Whatever a bottleneck takes: the sweep ends, in a time that the bottleneck explains, and finds nearly all. Without
    /// a ceiling the first burst is as large as this machine makes it, and what it costs is only partly made good.
    #[test]
    fn any_bottleneck_is_lived_with(seed in 1u64..u64::MAX, bottleneck in 300u64..20_000, lost in 0u64..30, rate in prop::sample::select(vec![0u32, 2_000, 50_000])) {
        let weather = SimConditions { lost, bottleneck, delay: (2_000, 12_000), ..SimConditions::default() };
        let mut world = SnmpSim::new(options(seed, rate), weather);
        let counts = sweep(&mut world, 4096, 4);
        prop_assert_eq!(counts.addresses, 4096);
        let most = if rate == 0 { 970 } else { 995 };
        prop_assert!(counts.answered >= most, "{:?}", counts);
        let seconds = world.now.as_secs_f64();
        prop_assert!(seconds < 10.0 + 20.0 * 4096.0 / bottleneck as f64, "{} s", seconds);
    }
}
