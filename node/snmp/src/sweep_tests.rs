//! Tests of what a cluster's sweeps need from the engine: progress for each address, SNMPv3 discovery without
//! trying a user, and no packet to an excluded address.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::credential::{AuthProtocol, UsmConfig};
use crate::sim::{AgentVersion, SimAgent, SimConditions, SimUsmEngine, SnmpSim};
use crate::{Credential, RetryPolicy, SnmpError, SnmpOptions, SnmpRequest, Sweep, SweepEvent};

const LOSSLESS: SimConditions =
    SimConditions { lost: 0, duplicated: 0, delay: (20_000, 20_000), bottleneck: 0, routed: false };

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(0x7f02_0000 + n), 1161))
}

fn public() -> Arc<Credential> {
    Arc::new(Credential::v2c("public").unwrap())
}

fn user() -> Arc<Credential> {
    let auth = Some((AuthProtocol::Sha256, "password"));
    Arc::new(Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap())
}

fn sweep_of(hosts: u32, credentials: Vec<Arc<Credential>>) -> Sweep {
    let oids = vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()];
    Sweep { peers: Box::new((0..hosts).map(peer)), credentials, oids }
}

/// A world where some answer to v2c and some are SNMPv3 engines; it loses much.
fn world(seed: u64) -> SnmpSim {
    let weather = SimConditions { lost: 100, ..LOSSLESS };
    let mut world = SnmpSim::new(SnmpOptions { rate: 0, seed, ..SnmpOptions::default() }, weather);
    for n in (0..100).step_by(5) {
        world.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
        world.devices.insert(peer(n + 1), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user()))));
    }
    world
}

#[test]
fn every_address_is_told_once_and_behind_what_was_found_of_it() {
    for seed in 1..20 {
        let mut world = world(seed);
        let sweep = world.core.sweep(sweep_of(100, vec![public(), user()]));
        let (mut found, mut finished) = (BTreeSet::new(), BTreeSet::new());
        'sweep: loop {
            while let Some(event) = world.core.poll_sweep_event(sweep) {
                match event {
                    SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } => {
                        assert!(!finished.contains(&peer), "seed {seed}: {peer} was finished before");
                        found.insert(peer);
                    }
                    SweepEvent::Progress { finished: some, .. } => {
                        some.into_iter()
                            .for_each(|peer| assert!(finished.insert(peer), "seed {seed}: {peer} twice"));
                    }
                    SweepEvent::Done(_) => break 'sweep,
                }
            }
            world.step(Duration::from_secs(3_600));
        }
        assert_eq!(finished, (0..100).map(peer).collect::<BTreeSet<_>>(), "seed {seed}");
        assert!(found.len() >= 30, "seed {seed}: {}", found.len());
    }
}

#[test]
fn a_sweep_finds_engines_and_tries_nobody() {
    let mut world = world(7);
    world.conditions = LOSSLESS;
    let sweep = world.core.sweep(sweep_of(100, vec![public(), user()]));
    let events = world.sweep_events(sweep);
    let engines = events.iter().filter(|event| matches!(event, SweepEvent::NeedsCredentials { .. })).count();
    assert_eq!(engines, 20);
    for device in world.devices.values() {
        if let AgentVersion::V3(authority) = &device.version {
            assert_eq!(authority.attempts, 0);
        }
    }
    // One who was agreed upon tries, once, and is let in.
    let question = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    world.core.request(1, peer(1), user(), &question, RetryPolicy::Normal);
    assert!(world.result().1.is_ok());
}

/// As where a router passes on what is sent to a subnet's broadcast address.
#[test]
fn who_answers_in_another_name_is_told_with_the_answer() {
    let mut world = world(7);
    world.conditions = LOSSLESS;
    for n in 0..2 {
        world.devices.get_mut(&peer(n)).unwrap().answers_from = Some(peer(77));
    }
    let sweep = world.core.sweep(sweep_of(2, vec![public(), user()]));
    let from = world.sweep_events(sweep).into_iter().filter_map(|event| match event {
        SweepEvent::Answered { answer, .. } => Some(answer.from),
        SweepEvent::NeedsCredentials { from, .. } => Some(from),
        SweepEvent::Progress { .. } | SweepEvent::Done(_) => None,
    });
    assert_eq!(from.collect::<Vec<_>>(), [peer(77); 2]);
}

#[test]
fn nothing_is_sent_to_the_excluded_whatever_was_begun() {
    let mut world = world(3);
    let sweep = world.core.sweep(sweep_of(100, vec![public(), user()]));
    let question = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    // Nobody lives there: it would be asked again and again.
    world.core.request(1, peer(150), public(), &question, RetryPolicy::WakeSleeping);
    world.step(Duration::from_millis(10));
    let before = world.sent.len();
    assert!(before > 50);
    world.core.exclude(vec!["127.2.0.0/26".parse().unwrap(), "127.2.0.150/32".parse().unwrap()]);
    let (ticket, result) = world.result();
    assert_eq!((ticket, result.unwrap_err()), (1, SnmpError::Unreachable));
    let events = world.sweep_events(sweep);
    assert!(matches!(events.last(), Some(SweepEvent::Done(counts)) if counts.addresses == 100));
    let excluded = |at: &SocketAddr| (0..64).chain([150]).any(|n| peer(n) == *at);
    let late: Vec<_> = world.sent[before..].iter().filter(|(_, at)| excluded(at)).collect();
    assert!(late.is_empty(), "{late:?}");
    assert!(world.sent[before..].iter().any(|(_, at)| !excluded(at)), "the others are asked");
    assert_eq!(world.core.table.len(), 0);
}
