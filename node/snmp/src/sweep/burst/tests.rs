//! Tests of bursts in simulated time.

use std::net::{IpAddr, Ipv4Addr};

use quire_proto::router_report::RouterReason;

use super::*;
use crate::credential::UsmConfig;
use crate::engine::IcmpError;
use crate::sim::{AgentVersion, SimAgent, SimConditions, SimUsmEngine, SnmpSim};
use crate::{SweepCounts, SweepEvent, SweepPass, SweepPasses};

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(0x7f02_0000 + n), 1161))
}

/// The defaults of `quire discover`.
fn communities() -> Vec<Arc<Credential>> {
    vec![Arc::new(Credential::v2c("public").unwrap()), Arc::new(Credential::v1("public").unwrap())]
}

/// A network with 20 ms round trips that loses `lost` of 1,000 packets each way.
fn sim_with_printers(lost: u64, printers: impl IntoIterator<Item = u32>) -> SnmpSim {
    let conditions = SimConditions { lost, delay: (10_000, 10_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(SnmpOptions { rate: 0, seed: 1, ..SnmpOptions::default() }, conditions);
    sim.devices.extend(printers.into_iter().map(|n| (peer(n), SimAgent::new(AgentVersion::V1AndV2c))));
    sim
}

fn begin_with(sim: &mut SnmpSim, addresses: u32, credentials: Vec<Arc<Credential>>, pass: SweepPass) -> u32 {
    let sweep = Sweep { peers: Box::new((0..addresses).map(peer)), credentials, oids: Vec::new() };
    sim.core.sweep_in_passes(sweep, &SweepPasses { pass, ..SweepPasses::default() })
}

fn begin(sim: &mut SnmpSim, addresses: u32) -> u32 {
    begin_with(sim, addresses, communities(), SweepPass::Burst)
}

/// The state when the sweep began to wait for sleeping devices.
struct EarlyEnd {
    at: Duration,
    found: usize,
    packets: usize,
}

#[derive(Default)]
struct Outcome {
    /// The version that each responder is reported under.
    found: BTreeMap<SocketAddr, &'static str>,
    early: Option<EarlyEnd>,
    counts: SweepCounts,
}

/// Runs a sweep to its end, and checks that it reports and finishes no address twice.
fn run(sim: &mut SnmpSim, sweep: u32) -> Outcome {
    let mut outcome = Outcome::default();
    let mut all_finished = Vec::new();

    loop {
        let Some(event) = sim.core.poll_sweep_event(sweep) else {
            assert!(sim.step(Duration::from_secs(3_600)), "the sweep did not end");
            continue;
        };

        match event {
            SweepEvent::Answered { peer, credential, .. } => {
                assert_eq!(outcome.found.insert(peer, credential.version()), None);
            }
            SweepEvent::NeedsCredentials { peer, .. } => assert_eq!(outcome.found.insert(peer, "3"), None),
            SweepEvent::Progress { finished, work, .. } => {
                all_finished.extend(finished);
                if work.awaits_sleepers && outcome.early.is_none() {
                    outcome.early =
                        Some(EarlyEnd { at: sim.now, found: outcome.found.len(), packets: sim.sent.len() });
                }
            }
            SweepEvent::Done(counts) => {
                all_finished.sort_unstable();
                assert!(all_finished.into_iter().eq((0..counts.addresses as u32).map(peer)));
                return Outcome { counts, ..outcome };
            }
        }
    }
}

/// When an address got its packets, in milliseconds.
fn times_of(sim: &SnmpSim, n: u32) -> Vec<u128> {
    sim.sent.iter().filter(|packet| packet.peer == peer(n)).map(|packet| packet.at.as_millis()).collect()
}

#[test]
fn burst_reports_the_awake_printers_after_three_packets_and_retries_six_seconds_later() {
    let mut sim = sim_with_printers(0, 0..20);
    let sweep = begin(&mut sim, 512);
    let early = run(&mut sim, sweep).early.unwrap();

    assert_eq!((early.at.as_millis(), early.found, early.packets), (300, 20, 20 + 3 * 492));
    assert_eq!(times_of(&sim, 7), [0]);
    assert_eq!(times_of(&sim, 100), [0, 100, 200, 6_000, 6_100, 6_200]);
    assert_eq!(times_of(&sim, 300), [0, 100, 200, 6_000], "its /24 has no sign of life");

    let estimate = Sweep::estimate_burst(&communities(), &sim.core.options, 512).unwrap();
    assert_eq!(estimate.packets_in_silent_network, 4);
    assert!(sim.now <= estimate.duration);
}

#[test]
fn burst_reports_awake_and_sleeping_devices_under_their_best_snmp_version() {
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
    let kinds = || {
        let v3 = AgentVersion::V3(SimUsmEngine::new(&user));
        [AgentVersion::V1AndV2c, AgentVersion::V1, AgentVersion::V2c, v3]
    };
    let asleep = |kind| SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(kind) };

    for (users, sleeping_engine) in [(0, "-"), (1, "3")] {
        let mut sim = sim_with_printers(0, 100..120);
        sim.devices
            .extend((0..8).map(peer).zip(kinds().map(SimAgent::new).into_iter().chain(kinds().map(asleep))));
        sim.devices.insert(peer(300), asleep(AgentVersion::V1AndV2c));

        let credentials = Vec::from_iter(communities().into_iter().chain(vec![user.clone(); users]));
        let packets = Sweep::packets_when_silent(&credentials, &sim.core.options);
        let sweep = begin_with(&mut sim, 512, credentials, SweepPass::Burst);
        let Outcome { found, early, .. } = run(&mut sim, sweep);

        let versions = Vec::from_iter((0..8).map(|n| found.get(&peer(n)).copied().unwrap_or("-")));
        assert_eq!(versions, ["2c", "1", "2c", "3", "2c", "1", "2c", sleeping_engine]);
        assert_eq!(found[&peer(300)], "2c", "it is alone in its /24");
        assert_eq!(early.unwrap().found, 24);
        assert_eq!(times_of(&sim, 200).len(), packets as usize);
    }
}

#[test]
fn burst_takes_sleeping_printers_for_no_loss() {
    let mut sim = sim_with_printers(0, 0..100);
    sim.devices.values_mut().for_each(|printer| printer.asleep_at = Some(Duration::ZERO));
    let sweep = begin(&mut sim, 256);

    assert_eq!(run(&mut sim, sweep).found.len(), 100);
    assert_eq!(times_of(&sim, 200).len(), 6);
}

#[test]
fn burst_accepts_an_answer_that_comes_after_further_rounds() {
    let mut sim = sim_with_printers(0, [9]);
    sim.conditions.delay = (1_500_000, 1_500_000);
    let sweep = begin(&mut sim, 256);

    assert_eq!(run(&mut sim, sweep).found, [(peer(9), "2c")].into());
    assert_eq!(times_of(&sim, 9), [0, 100, 200]);
}

#[test]
fn burst_at_2_percent_loss_finds_nearly_all_printers_early_and_those_with_one_version_late() {
    let mut sim = sim_with_printers(20, (0..8_192).step_by(2));
    let sweep = begin(&mut sim, 8_192);
    let Outcome { found, early, .. } = run(&mut sim, sweep);

    // Two packets miss 0.16 %.
    let early = early.unwrap();
    assert!(early.found >= 4_096 - 15, "{} of 4,096", early.found);
    assert_eq!(found.len(), 4_096);
    assert_eq!(times_of(&sim, 1).len(), 6);

    let mut sim = sim_with_printers(20, []);
    sim.devices.extend((0..2_048).map(|n| (peer(2 * n), SimAgent::new(AgentVersion::V1))));
    let sweep = begin(&mut sim, 4_096);
    let Outcome { found, early, .. } = run(&mut sim, sweep);
    assert!(found.len() >= 2_048 - 8 && early.unwrap().found < 2_000, "{} of 2,048", found.len());
}

#[test]
fn burst_through_a_bottleneck_slows_down_and_finds_as_many_printers_as_two_passes() {
    for (addresses, every, bottleneck) in [(2_048, 4, 5_000), (256, 4, 1_000), (8_192, 32, 20_000)] {
        let [in_burst, in_passes] = [SweepPass::Burst, SweepPass::Both].map(|pass| {
            let mut sim = sim_with_printers(0, (0..addresses).step_by(every));
            sim.conditions.bottleneck = bottleneck;
            let sweep = begin_with(&mut sim, addresses, communities(), pass);
            run(&mut sim, sweep).found.len()
        });

        let printers = addresses as usize / every;
        assert!(
            in_burst * 100 >= printers * 96 && in_burst + printers / 100 >= in_passes,
            "{in_burst} and {in_passes} of {printers}"
        );
    }
}

#[test]
fn burst_reports_an_answer_from_another_address_under_the_probed_one() {
    let mut sim = sim_with_printers(0, [9]);
    sim.devices.get_mut(&peer(9)).unwrap().answers_from = Some(peer(77));
    let sweep = begin(&mut sim, 256);

    assert_eq!(run(&mut sim, sweep).found, [(peer(9), "2c")].into());
}

#[test]
fn burst_ends_as_soon_as_no_address_is_silent() {
    for addresses in [0, 4] {
        let mut sim = sim_with_printers(0, 0..addresses);
        let sweep = begin(&mut sim, addresses);

        assert_eq!(run(&mut sim, sweep).found.len(), addresses as usize);
        assert!(sim.now <= Duration::from_millis(20));
    }
}

#[test]
fn burst_stops_at_closed_ports_unreachable_networks_and_exclusions() {
    let mut sim = sim_with_printers(0, []);
    sim.errors.insert(peer(1), IcmpError::ClosedPort);
    sim.unrouted = vec!["127.2.1.0/26".parse().unwrap()];
    sim.core.exclude(vec!["127.2.0.2/32".parse().unwrap()]);
    let sweep = begin(&mut sim, 768);

    sim.step(Duration::from_secs(1));
    let router = IpAddr::from([127, 9, 0, 1]);
    sim.core.handle_icmp(peer(600), IcmpError::Prohibited, Some(router), sim.instant());
    sim.core.exclude(vec!["127.2.0.2/31".parse().unwrap()]);
    let counts = run(&mut sim, sweep).counts;

    assert_eq!([1, 2, 3, 4, 400, 600].map(|n| times_of(&sim, n).len()), [1, 0, 1, 6, 1, 1]);
    assert_eq!(counts.unreachable, 2);
    let report = counts.router_report.unwrap();
    assert_eq!((report.router, report.reason), (router, RouterReason::Prohibited));
}

#[test]
fn burst_repeats_a_packet_that_a_local_queue_has_dropped() {
    let mut sim = sim_with_printers(0, []);
    sim.devices.insert(peer(0), SimAgent::new(AgentVersion::V2c));
    let sweep = begin(&mut sim, 256);

    let dropped = sim.core.poll_transmit(sim.instant(), |_| true, &mut Vec::new()).unwrap();
    sim.core.handle_queue_full(dropped, sim.instant());
    assert_eq!(run(&mut sim, sweep).early.unwrap().found, 1);
}

#[test]
fn sweep_that_suits_no_burst_sends_the_packets_of_two_passes() {
    for (rate, retries, versions) in [(500, 2, 2), (0, 1, 2), (0, 2, 1)] {
        let options = SnmpOptions { rate, retries, seed: 1, ..SnmpOptions::default() };
        let credentials = communities()[..versions].to_vec();
        assert_eq!(Sweep::estimate_burst(&credentials, &options, 512), None);

        let [in_burst, in_passes] = [SweepPass::Burst, SweepPass::Both].map(|pass| {
            let mut sim = SnmpSim::new(options.clone(), SimConditions::default());
            sim.devices.insert(peer(9), SimAgent::new(AgentVersion::V1AndV2c));
            let sweep = begin_with(&mut sim, 512, credentials.clone(), pass);
            run(&mut sim, sweep);
            Vec::from_iter(sim.sent.iter().map(|packet| (packet.at, packet.peer)))
        });
        assert_eq!(in_burst, in_passes);
    }
}
