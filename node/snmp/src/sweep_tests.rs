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

/// A network with heavy loss, in which a fifth of 100 addresses answer v2c and another fifth are SNMPv3 engines.
fn lossy_sim(seed: u64) -> SnmpSim {
    let conditions = SimConditions { lost: 100, ..LOSSLESS };
    let mut sim = SnmpSim::new(SnmpOptions { rate: 0, seed, ..SnmpOptions::default() }, conditions);
    for n in (0..100).step_by(5) {
        sim.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
        sim.devices.insert(peer(n + 1), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user()))));
    }
    sim
}

#[test]
fn sweep_reports_every_address_finished_once_and_after_its_result() {
    for seed in 1..20 {
        let mut sim = lossy_sim(seed);
        let sweep = sim.core.sweep(sweep_of(100, vec![public(), user()]));

        let mut found = BTreeSet::new();
        let mut finished = BTreeSet::new();
        'sweep: loop {
            while let Some(event) = sim.core.poll_sweep_event(sweep) {
                match event {
                    SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } => {
                        assert!(!finished.contains(&peer), "seed {seed}: {peer} was finished before");
                        found.insert(peer);
                    }
                    SweepEvent::Progress { finished: newly_finished, .. } => {
                        newly_finished
                            .into_iter()
                            .for_each(|peer| assert!(finished.insert(peer), "seed {seed}: {peer} twice"));
                    }
                    SweepEvent::Done(_) => break 'sweep,
                }
            }
            sim.step(Duration::from_secs(3_600));
        }

        assert_eq!(finished, (0..100).map(peer).collect::<BTreeSet<_>>(), "seed {seed}");
        assert!(found.len() >= 30, "seed {seed}: {}", found.len());
    }
}

#[test]
fn sweep_discovers_v3_engines_without_trying_a_user() {
    let mut sim = lossy_sim(7);
    sim.conditions = LOSSLESS;

    let sweep = sim.core.sweep(sweep_of(100, vec![public(), user()]));
    let events = sim.sweep_events(sweep);

    let engines = events.iter().filter(|event| matches!(event, SweepEvent::NeedsCredentials { .. })).count();
    assert_eq!(engines, 20);
    for device in sim.devices.values() {
        if let AgentVersion::V3(usm_engine) = &device.version {
            assert_eq!(usm_engine.attempts, 0);
        }
    }

    // The caller that was chosen to try the user sends one request, and is accepted.
    let request = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    sim.core.request(1, peer(1), user(), &request, RetryPolicy::Normal);
    assert!(sim.result().1.is_ok());
}

/// This happens where a router forwards packets that are sent to a subnet's broadcast address.
#[test]
fn sweep_reports_the_source_of_an_answer_from_another_address() {
    let mut sim = lossy_sim(7);
    sim.conditions = LOSSLESS;
    for n in 0..2 {
        sim.devices.get_mut(&peer(n)).unwrap().answers_from = Some(peer(77));
    }

    let sweep = sim.core.sweep(sweep_of(2, vec![public(), user()]));
    let from = sim.sweep_events(sweep).into_iter().filter_map(|event| match event {
        SweepEvent::Answered { answer, .. } => Some(answer.from),
        SweepEvent::NeedsCredentials { from, .. } => Some(from),
        SweepEvent::Progress { .. } | SweepEvent::Done(_) => None,
    });
    assert_eq!(from.collect::<Vec<_>>(), [peer(77); 2]);
}

#[test]
fn excluding_addresses_stops_their_snmp_probes_and_requests_in_flight() {
    let mut sim = lossy_sim(3);
    let sweep = sim.core.sweep(sweep_of(100, vec![public(), user()]));
    let request = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    // No device has this address, so the request would be retried several times.
    sim.core.request(1, peer(150), public(), &request, RetryPolicy::WakeSleeping);
    sim.step(Duration::from_millis(10));
    let before = sim.sent.len();
    assert!(before > 50);

    sim.core.exclude(vec!["127.2.0.0/26".parse().unwrap(), "127.2.0.150/32".parse().unwrap()]);
    let (ticket, result) = sim.result();
    assert_eq!((ticket, result.unwrap_err()), (1, SnmpError::Unreachable));
    let events = sim.sweep_events(sweep);
    assert!(matches!(events.last(), Some(SweepEvent::Done(counts)) if counts.addresses == 100));

    let excluded = |address: SocketAddr| (0..64).chain([150]).any(|n| peer(n) == address);
    let late: Vec<_> = sim.sent[before..].iter().filter(|packet| excluded(packet.peer)).collect();
    assert!(late.is_empty(), "{late:?}");
    assert!(sim.sent[before..].iter().any(|packet| !excluded(packet.peer)), "the others are probed");
    assert_eq!(sim.core.table.len(), 0);
}
