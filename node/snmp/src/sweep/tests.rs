//! Tests of two-pass sweeps in simulated time, which check the packets that each address gets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use super::*;
use crate::credential::{AuthProtocol, UsmConfig};
use crate::engine::IcmpError;
use crate::sim::{AgentVersion, SimAgent, SimConditions, SimUsmEngine, SnmpSim};
use crate::{RetryPolicy, SnmpRequest};

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(0x7f02_0000 + n), 1161))
}

/// The defaults of `quire discover`.
fn communities() -> Vec<Arc<Credential>> {
    vec![Arc::new(Credential::v2c("public").unwrap()), Arc::new(Credential::v1("public").unwrap())]
}

/// A network with 20 ms round trips that loses `lost` of 1,000 packets each way.
fn sim_with_printers(rate: u32, lost: u64, printers: impl IntoIterator<Item = u32>) -> SnmpSim {
    let conditions = SimConditions { lost, delay: (10_000, 10_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(SnmpOptions { rate, seed: 1, ..SnmpOptions::default() }, conditions);
    sim.devices.extend(printers.into_iter().map(|n| (peer(n), SimAgent::new(AgentVersion::V1AndV2c))));
    sim
}

fn both_passes() -> SweepPasses {
    SweepPasses { pass: SweepPass::Both, ..SweepPasses::default() }
}

fn begin(sim: &mut SnmpSim, hosts: std::ops::Range<u32>, passes: &SweepPasses) -> u32 {
    let sweep = Sweep { peers: Box::new(hosts.map(peer)), credentials: communities(), oids: Vec::new() };
    sim.core.sweep_in_passes(sweep, passes)
}

/// The version that each responder is reported under.
fn found(sim: &mut SnmpSim, sweep: u32) -> BTreeMap<SocketAddr, &'static str> {
    let reported = sim.sweep_events(sweep).into_iter().filter_map(|event| match event {
        SweepEvent::Answered { peer, credential, .. } => Some((peer, credential.version())),
        SweepEvent::NeedsCredentials { peer, .. } => Some((peer, "3")),
        SweepEvent::Progress { .. } | SweepEvent::Done(_) => None,
    });
    reported.collect()
}

fn packets_to(sim: &SnmpSim, n: u32) -> usize {
    sim.sent.iter().filter(|packet| packet.peer == peer(n)).count()
}

#[test]
fn sweep_sends_its_first_pass_before_all_retries_and_runs_at_its_rate_limit() {
    let mut sim = sim_with_printers(500, 0, [5 * 256 + 9]);
    let live = vec![peer(3 * 256 + 1).ip()];
    let sweep = begin(&mut sim, 0..2_048, &SweepPasses { live, ..both_passes() });
    assert_eq!(found(&mut sim, sweep).len(), 1);

    let order: Vec<SocketAddr> = sim.sent.iter().map(|packet| packet.peer).collect();
    assert_eq!(order[..2_048], (0..2_048).map(peer).collect::<Vec<_>>());
    assert_eq!(order[2_048], peer(3 * 256), "a populated network is the first to be asked again");

    let packets = [0, 1, 3, 5].map(|network| packets_to(&sim, network * 256 + 7));
    assert_eq!(packets, [3, 3, 6, 6], "silent, silent, in a neighbour table, with a printer");
    assert_eq!(packets_to(&sim, 5 * 256 + 9), 1);

    let options = &sim.core.options;
    assert_eq!(Sweep::packets_in_silent_network(&communities(), options, false), 3);
    let wait = Sweep::duration_when_silent(&communities(), options);
    assert!(sim.now <= wait + Duration::from_millis(2) * sim.sent.len() as u32, "{:?}", sim.now);
    assert!(sim.sent.windows(504).all(|window| window[503].at - window[0].at >= Duration::from_secs(1)));
    assert!(sim.sent[2_048].at - sim.sent[2_047].at < Duration::from_millis(10), "the passes overlap");
}

#[test]
fn snmp_engine_sends_requests_then_first_sweep_passes_then_second_passes() {
    let mut sim = sim_with_printers(500, 0, [2_000]);
    let pass = |pass| SweepPasses { pass, ..SweepPasses::default() };
    let second = begin(&mut sim, 0..256, &pass(SweepPass::Second { responders: 0 }));
    let first = [256..512, 512..768].map(|hosts| begin(&mut sim, hosts, &pass(SweepPass::First)));
    let request = SnmpRequest::Get(Vec::new()).into();
    sim.core.request(1, peer(2_000), communities().remove(0), &request, RetryPolicy::Normal);

    let Some(SweepEvent::Done(counts)) = sim.sweep_events(first[1]).pop() else { panic!("no end") };
    assert_eq!((counts.open, counts.populated_networks), (256, 0));
    sim.sweep_events(second);

    let order: Vec<SocketAddr> = sim.sent.iter().map(|packet| packet.peer).collect();
    assert_eq!(order[..514], [2_000].into_iter().chain(256..768).chain([0]).map(peer).collect::<Vec<_>>());
    assert_eq!([packets_to(&sim, 0), packets_to(&sim, 256)], [2, 1]);
}

#[test]
fn sweep_at_2_percent_loss_finds_95_percent_of_devices_in_pass_one_and_99_9_in_all() {
    for rate in [500, 0] {
        let mut sim = sim_with_printers(rate, 20, []);
        // The agents lack SNMPv1, which would give each a further chance to be found.
        sim.devices.extend((0..4_096).map(|n| (peer(n), SimAgent::new(AgentVersion::V2c))));

        let sweep = begin(&mut sim, 0..4_096, &both_passes());
        let answered = found(&mut sim, sweep).len();
        assert!(answered >= 4_092, "{answered} of 4,096 at rate {rate}");
        let repeated: BTreeSet<_> = sim.sent[4_096..].iter().map(|packet| packet.peer).collect();
        assert!((100..=4_096 / 20).contains(&repeated.len()), "{} missed the first pass", repeated.len());
    }
}

#[test]
fn lone_device_of_any_kind_is_found_within_two_sweeps_under_its_best_snmp_version() {
    let auth = Some((AuthProtocol::Sha256, "password"));
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap());
    let kinds = || {
        let v3 = AgentVersion::V3(SimUsmEngine::new(&user));
        [AgentVersion::V1AndV2c, AgentVersion::V1, AgentVersion::V2c, v3]
    };

    let mut sim = sim_with_printers(500, 0, []);
    // Each kind awake and asleep. The other networks make the first pass long enough to fall asleep again.
    let asleep = kinds().map(|kind| SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(kind) });
    let lone = |n: usize| peer(n as u32 * 256 + 77);
    sim.devices.extend((0..8).map(lone).zip(kinds().map(SimAgent::new).into_iter().chain(asleep)));
    sim.core.set_interval(Duration::from_millis(8), sim.instant());

    let sweeps = [false, true].map(|alternate| {
        let credentials = communities().into_iter().chain([user.clone()]).collect();
        let sweep = Sweep { peers: Box::new((0..2_048).map(peer)), credentials, oids: Vec::new() };
        sim.now += Duration::from_secs(3_600);
        let sweep = sim.core.sweep_in_passes(sweep, &SweepPasses { alternate, ..both_passes() });
        let found = found(&mut sim, sweep);
        (0..8).map(|n| found.get(&lone(n)).copied().unwrap_or("-")).collect::<Vec<_>>()
    });

    assert_eq!(sweeps[0], ["2c", "1", "2c", "3", "2c", "1", "-", "-"]);
    assert_eq!(sweeps[1], ["2c", "1", "2c", "3", "2c", "-", "2c", "3"]);
    for device in sim.devices.values() {
        assert!(
            !matches!(&device.version, AgentVersion::V3(engine) if engine.attempts > 0),
            "a user was tried"
        );
    }
}

#[test]
fn printer_that_never_answers_for_its_description_is_found_without_further_packets() {
    let sweep_of = |oids: &[&str]| {
        let mut sim = sim_with_printers(500, 0, []);
        sim.devices
            .insert(peer(77), SimAgent { ignores_descr: true, ..SimAgent::new(AgentVersion::V1AndV2c) });

        let oids = oids.iter().map(|oid| oid.parse().unwrap()).collect();
        let sweep = Sweep { peers: Box::new((0..512).map(peer)), credentials: communities(), oids };
        let sweep = sim.core.sweep_in_passes(sweep, &both_passes());
        (found(&mut sim, sweep), packets_to(&sim, 300))
    };

    let (found, to_empty_address) = sweep_of(&["1.3.6.1.2.1.1.1.0", "1.3.6.1.2.1.1.2.0"]);
    assert_eq!(found, BTreeMap::from([(peer(77), "1")]));
    assert_eq!(to_empty_address, sweep_of(&["1.3.6.1.2.1.1.2.0"]).1);
}

#[test]
fn agent_that_needs_credentials_gets_each_community_once_in_later_sweeps() {
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
    let mut sim = sim_with_printers(500, 0, []);
    sim.devices.insert(peer(1), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user))));

    for with_community in [5, 2, 2] {
        sim.sent.clear();
        let sweep = begin(&mut sim, 0..4, &both_passes());
        assert_eq!(found(&mut sim, sweep), [(peer(1), "3")].into());
        assert_eq!(packets_to(&sim, 1), with_community + 1);
    }
}

#[test]
fn sweep_gives_a_silent_network_all_retries_once_a_device_in_it_answers() {
    let mut sim = sim_with_printers(500, 0, []);
    sim.devices.insert(peer(200), SimAgent::new(AgentVersion::V1));

    let sweep = begin(&mut sim, 0..512 + 100, &both_passes());
    assert_eq!(found(&mut sim, sweep), [(peer(200), "1")].into());
    assert_eq!([7, 256 + 7, 512 + 7].map(|n| packets_to(&sim, n)), [6, 3, 6], "the last is no whole /24");
}

#[test]
fn unreachable_network_gets_one_packet_per_address_and_an_alternate_sweep_finds_its_range() {
    let packets_and_found = |passes: &SweepPasses| {
        let mut sim = sim_with_printers(500, 0, []);
        sim.unrouted = ["127.2.0.0/24", "127.2.1.0/25"].map(|network| network.parse().unwrap()).into();
        let asleep_at = Some(Duration::ZERO);
        sim.devices.insert(peer(500), SimAgent { asleep_at, ..SimAgent::new(AgentVersion::V2c) });

        let sweep = begin(&mut sim, 0..512, passes);
        let found = found(&mut sim, sweep).len();
        (packets_to(&sim, 7), found)
    };

    assert_eq!(packets_and_found(&both_passes()), (1, 0));
    assert_eq!(packets_and_found(&SweepPasses { alternate: true, ..both_passes() }), (1, 1));
    assert_eq!(packets_and_found(&SweepPasses { thorough: true, ..both_passes() }), (6, 1));
}

#[test]
fn address_exclusion_between_sweep_passes_applies_and_every_address_finishes_once() {
    let mut sim = sim_with_printers(500, 0, [9]);
    let sweep = begin(&mut sim, 0..1_536, &both_passes());

    let mut finished = Vec::new();
    let mut predicted = 0;
    let mut done = false;
    while !done {
        if (1_400..1_500).contains(&sim.sent.len()) {
            sim.core.exclude(vec!["127.2.0.0/25".parse().unwrap()]);
        }
        assert!(sim.step(Duration::from_secs(600)));
        while let Some(event) = sim.core.poll_sweep_event(sweep) {
            done = matches!(event, SweepEvent::Done(_));
            let SweepEvent::Progress { finished: more, work, .. } = event else { continue };
            finished.extend(more);
            if predicted == 0 && work.probed == 1_536 {
                predicted = work.packets_begun + work.packets_left;
            }
        }
    }

    assert_eq!([packets_to(&sim, 7), packets_to(&sim, 200)], [1, 6]);
    finished.sort_unstable();
    assert_eq!(finished, (0..1_536).map(peer).collect::<Vec<_>>());
    assert_eq!(predicted as usize, sim.sent.len() + 127 * 5, "but for the excluded addresses");
}

/// A bottleneck makes populated networks look silent to the first pass.
#[test]
fn sweep_slowed_by_loss_retries_silent_addresses_and_finds_nearly_all_devices() {
    for (rate, bottleneck, min_answered) in [(500, 100, 505), (20_000, 1_000, 505), (0, 5_000, 490)] {
        let mut sim = sim_with_printers(rate, 0, (0..2_048).step_by(4));
        sim.conditions.bottleneck = bottleneck;

        let sweep = begin(&mut sim, 0..2_048, &both_passes());
        let answered = found(&mut sim, sweep).len();
        assert!(answered >= min_answered, "{answered} of 512 at rate {rate}");
    }
}

#[test]
fn rounds_report_each_device_under_its_best_snmp_version() {
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
    let kinds = || {
        let v3 = AgentVersion::V3(SimUsmEngine::new(&user));
        [AgentVersion::V1AndV2c, AgentVersion::V1, AgentVersion::V2c, v3]
    };

    // Without a user, the sleeping SNMPv3 engine is found by the first slow pass, so a second follows.
    for (users, packets, in_slow_passes) in [(0, 5, 6), (1, 6, 4)] {
        let mut sim = sim_with_printers(500, 0, []);
        let asleep = kinds().map(|kind| SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(kind) });
        sim.devices.extend((0..8).map(peer).zip(kinds().map(SimAgent::new).into_iter().chain(asleep)));

        let credentials: Vec<_> = communities().into_iter().chain(vec![user.clone(); users]).collect();
        assert_eq!(Sweep::packets_in_rounds(&credentials, &sim.core.options, 256), Some(packets));
        let sweep = Sweep { peers: Box::new((0..256).map(peer)), credentials, oids: Vec::new() };
        let sweep =
            sim.core.sweep_in_passes(sweep, &SweepPasses { pass: SweepPass::Rounds, ..both_passes() });

        let found = found(&mut sim, sweep);
        let versions = Vec::from_iter((0..8).map(|n| found.get(&peer(n)).copied().unwrap_or("-")));
        assert_eq!(versions, ["2c", "1", "2c", "3", "2c", "1", "2c", "3"]);
        assert_eq!(packets_to(&sim, 100), packets as usize + in_slow_passes);
    }
}

#[test]
fn rounds_suit_only_a_small_sweep_whose_link_is_fast_enough() {
    let suits = |(addresses, rate, retries)| {
        let options = SnmpOptions { rate, retries, ..SnmpOptions::default() };
        Sweep::packets_in_rounds(&communities(), &options, addresses).is_some()
    };

    assert_eq!([(256, 500, 2), (1, 500, 2), (30, 50, 2)].map(suits), [true; 3]);
    assert_eq!(
        [(257, 5_000, 2), (256, 100, 2), (256, 0, 2), (256, 500, 1), (256, 500, 3)].map(suits),
        [false; 5]
    );
}

/// The odds in the manual are 0.16 % for a printer with one SNMP version.
#[test]
fn rounds_at_2_percent_loss_miss_few_printers_with_one_snmp_version() {
    let mut sim = sim_with_printers(500, 20, []);
    let kind = |n: u32| if n.is_multiple_of(2) { AgentVersion::V1 } else { AgentVersion::V2c };
    sim.devices.extend((0..8_192).map(|n| (peer(n), SimAgent::new(kind(n)))));

    let mut answered = 0;
    for first in (0..8_192).step_by(256) {
        let sweep =
            begin(&mut sim, first..first + 256, &SweepPasses { pass: SweepPass::Rounds, ..both_passes() });
        answered += found(&mut sim, sweep).len();
    }
    assert!(answered >= 8_192 - 20, "{answered} of 8,192");
}

#[test]
fn rounds_slow_down_where_reads_lose_packets_too() {
    let mut sim = sim_with_printers(500, 0, (0..256).step_by(2));
    sim.conditions.bottleneck = 100;
    (0..2).for_each(|_| sim.core.guard.on_request_answered(true));

    let sweep = begin(&mut sim, 0..256, &SweepPasses { pass: SweepPass::Rounds, ..both_passes() });
    let answered = found(&mut sim, sweep).len();
    assert!(answered >= 126, "{answered} of 128");
}

fn light(seed: u64) -> SweepPasses {
    SweepPasses { pass: SweepPass::Light { seed }, ..SweepPasses::default() }
}

/// A range with a closed port at 1, a new and an old printer at 2 and 3, and the same asleep at 4 and 255.
fn sim_for_light_passes(rate: u32) -> SnmpSim {
    let mut sim = sim_with_printers(rate, 0, [2]);
    let asleep = |kind| SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(kind) };
    sim.errors.insert(peer(1), IcmpError::ClosedPort);
    sim.devices.insert(peer(3), SimAgent::new(AgentVersion::V1));
    sim.devices.extend([(peer(4), asleep(AgentVersion::V1AndV2c)), (peer(255), asleep(AgentVersion::V1))]);
    sim
}

#[test]
fn light_pass_sends_an_unused_address_two_packets_and_finds_old_and_sleeping_printers() {
    for (rate, seed) in [(500, 0), (500, 1), (500, 2), (500, 3), (0, 4)] {
        let mut sim = sim_for_light_passes(rate);
        let sweep = begin(&mut sim, 0..256, &light(seed));

        let expected = [(2, "2c"), (3, "1"), (4, "2c"), (255, "1")].map(|(n, version)| (peer(n), version));
        assert_eq!(found(&mut sim, sweep), expected.into());
        assert_eq!([1, 2].map(|n| packets_to(&sim, n)), [1, 1]);
        assert!((5..255).all(|n| packets_to(&sim, n) == 2), "at rate {rate}");
    }
}

#[test]
fn light_second_pass_adds_one_packet_after_the_printers_have_woken() {
    let mut sim = sim_for_light_passes(500);
    let first = begin(&mut sim, 250..256, &SweepPasses { pass: SweepPass::First, ..light(0) });
    assert_eq!(found(&mut sim, first).len(), 0);

    let second =
        begin(&mut sim, 250..256, &SweepPasses { pass: SweepPass::LightSecond { seed: 7 }, ..light(0) });
    assert_eq!(found(&mut sim, second), [(peer(255), "1")].into());
    assert!((250..255).all(|n| packets_to(&sim, n) == 2));
}

#[test]
fn light_passes_try_every_credential_in_time_and_no_snmpv3_user() {
    let auth = Some((AuthProtocol::Sha256, "password"));
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap());
    let own = [Credential::v2c("own"), Credential::v1("own")].map(|it| Arc::new(it.unwrap()));
    let credentials: Vec<_> = own.into_iter().chain(communities()).chain([user.clone()]).collect();

    let mut sim = sim_with_printers(500, 0, []);
    let kinds = [AgentVersion::V1, AgentVersion::V2c, AgentVersion::V3(SimUsmEngine::new(&user))];
    sim.devices.extend((0..3).map(peer).zip(kinds.map(SimAgent::new)));

    // The same hour of each week, for a year.
    let mut finds = [0; 3];
    for week in 0..52 {
        let sweep =
            Sweep { peers: Box::new((0..4).map(peer)), credentials: credentials.clone(), oids: Vec::new() };
        let sweep = sim.core.sweep_in_passes(sweep, &light(week * 604_800_000));
        let found = found(&mut sim, sweep);
        (0..3).for_each(|n| finds[n as usize] += usize::from(found.contains_key(&peer(n))));
    }

    assert!(finds.iter().all(|count| *count >= 5), "each should be about a quarter: {finds:?}");
    assert_eq!(packets_to(&sim, 3), 2 * 52);
    assert!(matches!(&sim.devices[&peer(2)].version, AgentVersion::V3(engine) if engine.attempts == 0));
}

#[test]
fn sweep_state_of_a_waiting_network_needs_at_most_80_bytes() {
    assert!(size_of::<(SocketAddr, SweptNetwork)>() <= 80);
}

fn host(n: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x7f02_0000 + n)
}

fn range(n: u32) -> SocketAddrV4 {
    SocketAddrV4::new(host(n * 256), 1161)
}

fn first_pass(n: u32, hosts: impl IntoIterator<Item = u8>, ping: bool) -> RangeStep {
    RangeStep::FirstPass { range: range(n), hosts: hosts.into_iter().collect(), ping }
}

/// Runs a sweep in steps to its end, and returns their results and the finished addresses.
fn run_steps(
    sim: &mut SnmpSim,
    steps: impl StepSource + 'static,
    pass: SweepPass,
) -> (Vec<StepAnswers>, Vec<SocketAddr>) {
    let sweep = Sweep { peers: Box::new(std::iter::empty()), credentials: communities(), oids: Vec::new() };
    let sweep = sim.core.start_sweep(sweep, Some(Box::new(steps)), &SweepPasses { pass, ..both_passes() });

    let mut answers = Vec::new();
    let mut all_finished = Vec::new();
    loop {
        assert!(sim.step(Duration::from_secs(600)), "the sweep did not end");
        while let Some(event) = sim.core.poll_sweep_event(sweep) {
            match event {
                SweepEvent::Progress { steps, finished, .. } => {
                    answers.extend(steps);
                    all_finished.extend(finished);
                }
                SweepEvent::Done(_) => return (answers, all_finished),
                SweepEvent::Answered { .. } | SweepEvent::NeedsCredentials { .. } => {}
            }
        }
    }
}

#[test]
fn sweep_steps_report_snmp_answers_echo_replies_and_closed_ports_of_the_address_itself() {
    let mut sim = sim_with_printers(500, 0, [1]);
    sim.core.can_ping = true;
    sim.echoing = vec![host(256 + 1), host(2 * 256 + 1)];
    let closed = [2 * 256 + 1, 2 * 256 + 254].map(|n| (peer(n), IcmpError::ClosedPort));
    sim.errors.extend(closed.into_iter().chain([(peer(3 * 256 + 1), IcmpError::Rejected)]));
    sim.unrouted = vec!["127.2.4.0/24".parse().unwrap()];

    let steps = (0..5).map(|n| first_pass(n, [1, 254], true)).chain([first_pass(5, [], true)]);
    let (mut answers, _) = run_steps(&mut sim, steps.collect::<Vec<_>>().into_iter(), SweepPass::First);

    answers.sort_by_key(|answers| answers.range);
    let signs = answers.iter().map(|step| (step.probed, step.has_snmp, step.icmp_hosts, step.is_unrouted));
    let expected = [
        (2, true, 0, false),
        (2, false, 1, false),
        (2, false, 2, false),
        (2, false, 0, false),
        (2, false, 0, true),
        (0, false, 0, false),
    ];
    assert_eq!(signs.collect::<Vec<_>>(), expected);
    assert_eq!((sim.sent.len(), sim.pinged.len()), (10, 10));
}

#[test]
fn pings_count_towards_the_rate_and_spare_excluded_addresses() {
    let mut sim = sim_with_printers(100, 0, []);
    sim.core.can_ping = true;
    sim.core.exclude(vec!["127.2.0.0/25".parse().unwrap()]);

    let steps = vec![first_pass(0, 0..=255, true), first_pass(1, 0..=9, false)];
    run_steps(&mut sim, steps.into_iter(), SweepPass::First);

    let pinged: Vec<Ipv4Addr> = sim.pinged.iter().map(|(_, ip)| *ip).collect();
    assert_eq!(pinged, (128..256).map(host).collect::<Vec<_>>());
    let mut times: Vec<_> = sim.sent.iter().map(|packet| packet.at).collect();
    times.extend(sim.pinged.iter().map(|(at, _)| *at));
    times.sort_unstable();
    assert!(times.windows(103).all(|window| window[102] - window[0] >= Duration::from_secs(1)));
}

/// Gives each step when the one before it has ended.
struct SerialSteps {
    steps: std::vec::IntoIter<RangeStep>,
    is_waiting: bool,
}

impl StepSource for SerialSteps {
    fn next_step(&mut self) -> Option<RangeStep> {
        let step = if self.is_waiting { None } else { self.steps.next() }?;
        self.is_waiting = matches!(step, RangeStep::FirstPass { .. });
        Some(step)
    }

    fn on_answers(&mut self, _answers: &StepAnswers) {
        self.is_waiting = false;
    }
}

#[test]
fn sweep_in_steps_sends_each_address_the_same_packets_as_a_sweep_in_address_order() {
    // A printer, a printer without SNMPv2c, a host that answers only ping, and nothing.
    let network = || {
        let mut sim = sim_with_printers(500, 0, [9]);
        sim.devices.insert(peer(256 + 9), SimAgent::new(AgentVersion::V1));
        sim.core.can_ping = true;
        sim.echoing = vec![host(2 * 256 + 1)];
        sim
    };
    let packets = |sim: &SnmpSim| (0..1_024).map(|n| packets_to(sim, n)).collect::<Vec<_>>();

    let mut in_order = network();
    let sweep = begin(&mut in_order, 0..1_024, &both_passes());
    in_order.sweep_events(sweep);

    let samples = (0..4).map(|n| first_pass(n, 0..=1, true));
    let early =
        (0..3).flat_map(|n| [first_pass(n, 2..=255, false), RangeStep::SecondPass { range: range(n) }]);
    let steps: Vec<_> = samples.chain(early).chain([first_pass(3, 2..=255, false)]).collect();
    let mut in_steps = network();
    let steps = SerialSteps { steps: steps.into_iter(), is_waiting: false };
    let (_, mut finished) = run_steps(&mut in_steps, steps, SweepPass::Both);

    assert_eq!(packets(&in_steps), packets(&in_order));
    finished.sort_unstable();
    assert_eq!(finished, (0..1_024).map(peer).collect::<Vec<_>>());

    let nth_packet =
        |n, nth| in_steps.sent.iter().filter(|packet| packet.peer == peer(n)).nth(nth).unwrap().at;
    assert!(nth_packet(7, 1) < nth_packet(3 * 256 + 7, 0), "a second pass comes when it is asked for");
}
