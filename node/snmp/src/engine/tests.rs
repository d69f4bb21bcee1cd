//! Tests of the engine core under simulated time, loss, duplication and reordering. Every failure names the
//! seed that replays it.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::*;
use crate::SnmpRequest;
use crate::credential::{AuthProtocol, KeyExtension, PrivProtocol, UsmConfig};
use crate::sim::{
    AgentVersion, SimAgent, SimConditions, SimUsmEngine, SnmpSim, community_message, pdu, varbind,
};
use crate::{Oid, SnmpValue};

const LOSSLESS: SimConditions =
    SimConditions { lost: 0, duplicated: 0, delay: (20_000, 20_000), bottleneck: 0, routed: false };

fn options() -> SnmpOptions {
    SnmpOptions { rate: 0, seed: 1, ..SnmpOptions::default() }
}

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(0x7f02_0000 + n), 1161))
}

fn oids() -> Vec<Oid> {
    vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]
}

fn get() -> AnyRequest {
    SnmpRequest::Get(oids()).into()
}

fn public() -> Arc<Credential> {
    Arc::new(Credential::v2c("public").unwrap())
}

fn user(auth: &str, privacy: Option<&str>) -> Arc<Credential> {
    let config = UsmConfig {
        user: "meter",
        auth: Some((AuthProtocol::Sha256, auth)),
        privacy: privacy.map(|password| (PrivProtocol::Aes128, password)),
        ..UsmConfig::default()
    };
    Arc::new(Credential::v3(config).unwrap())
}

fn sim_with(agent: SimAgent) -> SnmpSim {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    sim.devices.insert(peer(1), agent);
    sim
}

fn ask(
    sim: &mut SnmpSim,
    credential: &Arc<Credential>,
    retry_policy: RetryPolicy,
) -> Result<SnmpAnswer, SnmpError> {
    sim.core.request(9, peer(1), credential.clone(), &get(), retry_policy);
    let (ticket, result) = sim.result();
    assert_eq!(ticket, 9);
    *result
}

#[test]
fn snmp_probe_in_flight_needs_at_most_256_bytes_of_memory() {
    // The slot, its entry in the free list, its entries by id (a u32 pair) and by peer, its timer and its place in the
    // queue. The maps count at their lowest load, 7/16 after growing.
    let maps = (8 + 1 + size_of::<(SocketAddr, u32)>() + 1) * 16 / 7;
    let probe = size_of::<crate::in_flight::RequestSlot>() + 4 + maps + 2 * size_of::<SlotRef>();
    assert!(probe <= 256, "{probe} bytes");
}

#[test]
fn snmp_rtt_is_measured_from_the_transmission_that_was_answered() {
    let mut sim = sim_with(SimAgent::new(AgentVersion::V2c));
    // The answer to the first transmission arrives after the second was sent.
    sim.conditions.delay = (700_000, 700_000);

    let answer = ask(&mut sim, &public(), RetryPolicy::Normal).unwrap();
    assert_eq!(answer.rtt, Duration::from_millis(1400));
    assert!(sim.sent.len() >= 2);
    assert_eq!(answer.response.varbinds.len(), 1);
}

#[test]
fn snmp_request_to_a_silent_peer_is_sent_three_times_and_then_times_out() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    assert_eq!(ask(&mut sim, &public(), RetryPolicy::Normal).unwrap_err(), SnmpError::Timeout);
    assert_eq!(sim.sent.len(), 3);
    assert_eq!(sim.core.table.len(), 0);
}

#[test]
fn snmp_request_that_is_no_longer_awaited_is_not_retransmitted() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    sim.core.request(9, peer(1), public(), &get(), RetryPolicy::WakeSleeping);
    sim.step(sim.now + Duration::from_millis(1));
    assert_eq!(sim.sent.len(), 1);

    let later = sim.instant() + Duration::from_secs(5);
    sim.core.handle_timeout(later);
    assert_eq!(sim.core.poll_transmit(later, |ticket| ticket != 9, &mut Vec::new()), None);
    assert_eq!(sim.core.poll_event().unwrap().1.unwrap_err(), SnmpError::Closed);
    assert_eq!(sim.core.table.len(), 0);
}

#[test]
fn wake_sleeping_retry_policy_reaches_a_device_for_which_the_normal_one_times_out() {
    let asleep = || SimAgent { awake_at: Duration::from_millis(5900), ..SimAgent::new(AgentVersion::V2c) };
    let mut sim = sim_with(asleep());
    assert_eq!(ask(&mut sim, &public(), RetryPolicy::Normal).unwrap_err(), SnmpError::Timeout);

    let mut sim = sim_with(asleep());
    assert!(ask(&mut sim, &public(), RetryPolicy::WakeSleeping).is_ok());
    assert!(sim.now < Duration::from_millis(6500), "{:?}", sim.now);

    // A closed port does not end a request to a device that is waking up, but it ends a normal one.
    sim.core.request(1, peer(2), public(), &get(), RetryPolicy::WakeSleeping);
    sim.step(sim.now + Duration::from_millis(1));
    sim.core.handle_icmp(peer(2), IcmpError::ClosedPort, None, sim.instant());
    assert!(sim.core.poll_event().is_none());

    sim.core.request(2, peer(3), public(), &get(), RetryPolicy::Normal);
    sim.step(sim.now + Duration::from_millis(1));
    sim.core.handle_icmp(peer(3), IcmpError::ClosedPort, None, sim.instant());
    assert_eq!(sim.core.poll_event().unwrap().1.unwrap_err(), SnmpError::Unreachable);
}

#[test]
fn snmp_is_retried_after_icmp_no_host_but_not_after_closed_port_or_prohibited() {
    for icmp in [IcmpError::NoHost, IcmpError::ClosedPort, IcmpError::Prohibited] {
        let waking = || SimAgent { awake_at: Duration::from_millis(500), ..SimAgent::new(AgentVersion::V2c) };
        let is_retried = icmp == IcmpError::NoHost;

        let mut sim = sim_with(waking());
        sim.core.request(1, peer(1), public(), &get(), RetryPolicy::Normal);
        sim.step(Duration::from_millis(1));
        sim.core.handle_icmp(peer(1), icmp, None, sim.instant());
        assert_eq!(sim.result().1.is_ok(), is_retried, "{icmp:?}");

        let mut sim = sim_with(waking());
        let peers = Box::new(std::iter::once(peer(1)));
        let sweep = sim.core.sweep(Sweep { peers, credentials: vec![public()], oids: oids() });
        sim.step(Duration::from_millis(1));
        sim.core.handle_icmp(peer(1), icmp, None, sim.instant());
        let Some(SweepEvent::Done(counts)) = sim.sweep_events(sweep).pop() else { panic!("{icmp:?}") };
        let found = u64::from(is_retried);
        let refused = u64::from(!is_retried);
        assert_eq!((counts.answered, counts.unreachable), (found, refused), "{icmp:?}");
    }
}

#[test]
fn snmp_response_from_another_address_of_the_device_is_accepted() {
    let elsewhere: SocketAddr = "127.9.9.9:50000".parse().unwrap();
    for device in [
        SimAgent::new(AgentVersion::V2c),
        SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user("password", None)))),
    ] {
        let mut sim = sim_with(SimAgent { answers_from: Some(elsewhere), ..device });
        let v3 = user("password", None);
        let v2c = public();

        let found = [&v2c, &v3].map(|credential| ask(&mut sim, credential, RetryPolicy::Normal));
        let answers: Vec<_> = found.into_iter().flatten().collect();
        assert_eq!(answers.len(), 1);
        assert_eq!(answers[0].from, elsewhere);
    }
}

#[test]
fn snmp_too_big_status_is_returned_as_a_response_not_as_a_failure() {
    let mut sim = sim_with(SimAgent { error_status: 1, ..SimAgent::new(AgentVersion::V2c) });
    assert_eq!(ask(&mut sim, &public(), RetryPolicy::Normal).unwrap().response.error_status, 1);
}

#[test]
fn datagrams_that_do_not_match_the_snmp_request_are_ignored_and_counted() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    sim.core.request(1, peer(1), public(), &get(), RetryPolicy::Normal);
    sim.step(Duration::ZERO);
    let sent = sim.last_datagram.clone();
    let at = sent.windows(2).position(|window| window == [2, 4]).unwrap() + 2;
    let id = i64::from(u32::from_be_bytes(sent[at..at + 4].try_into().unwrap()));

    let binding = varbind("1.3.6.1.2.1.1.1.0", 4, b"x");
    let now = sim.instant();
    let core = &mut sim.core;
    let receive = |core: &mut EngineCore, datagram: &[u8]| core.handle_datagram(peer(1), None, datagram, now);
    let response =
        |v1, community: &[u8], report, id| community_message(v1, community, &pdu(report, id, 0, &binding));

    receive(core, &response(false, b"public", false, id ^ 0x100));
    receive(core, &response(false, b"public", false, id + 1));
    receive(core, &response(false, b"other", false, id));
    receive(core, &response(true, b"public", false, id));
    receive(core, &response(false, b"public", true, id));
    receive(core, b"\x30\x03abc");
    // The request itself, reflected back.
    receive(core, &sent);
    assert!(core.poll_event().is_none());

    receive(core, &response(false, b"public", false, id));
    assert!(core.poll_event().unwrap().1.is_ok());

    receive(core, &response(false, b"public", false, id));
    let stats = sim.stats();
    assert_eq!((stats.unmatched, stats.mismatched, stats.malformed), (3, 2, 3));
}

#[test]
fn snmp_peer_has_one_request_in_flight_and_a_bounded_queue() {
    let mut sim = sim_with(SimAgent::new(AgentVersion::V2c));
    for ticket in 0..40 {
        sim.core.request(ticket, peer(1), public(), &get(), RetryPolicy::Normal);
    }

    let results: Vec<_> = (0..40).map(|_| sim.result()).collect();
    assert_eq!(
        results.iter().filter(|(_, result)| **result == Err(SnmpError::Busy)).count(),
        40 - 1 - MAX_QUEUED_PER_PEER
    );
    for pair in sim.sent.windows(2) {
        assert!(pair[1].at - pair[0].at >= Duration::from_millis(40), "two in flight");
    }
}

/// The base of a request's id, which is the same in all its transmissions.
fn id_base(datagram: &[u8]) -> u32 {
    let at = datagram.windows(2).position(|window| window == [2, 4]).unwrap() + 2;
    u32::from_be_bytes(datagram[at..at + 4].try_into().unwrap()) >> 4
}

/// Steps until `count` requests have results. Returns the time and the id base of what each step sent.
fn run_until_results(sim: &mut SnmpSim, count: usize) -> Vec<(Duration, u32)> {
    let mut sent = Vec::new();
    let mut results = 0;
    while results < count {
        let before = sim.sent.len();
        assert!(sim.step(Duration::from_secs(600)));
        if sim.sent.len() > before {
            sent.push((sim.sent[before].at, id_base(&sim.last_datagram)));
        }
        results += std::iter::from_fn(|| sim.core.poll_event()).count();
    }
    sent
}

#[test]
fn next_snmp_request_to_a_peer_waits_for_the_answer_to_a_spurious_retransmission() {
    let user = user("password", None);
    for (credential, version) in
        [(public(), AgentVersion::V2c), (user.clone(), AgentVersion::V3(SimUsmEngine::new(&user)))]
    {
        let mut sim = sim_with(SimAgent::new(version));
        // Until the engine has learned this delay, answers arrive after the request was retransmitted.
        sim.conditions.delay = (700_000, 700_000);
        (0..3).for_each(|ticket| {
            sim.core.request(ticket, peer(1), credential.clone(), &get(), RetryPolicy::Normal)
        });

        let sent = run_until_results(&mut sim, 3);

        assert_eq!(sent.len(), sim.sent.len());
        assert!(sent.windows(2).any(|pair| pair[0].1 == pair[1].1), "nothing was repeated");
        for pair in sent.windows(2).filter(|pair| pair[0].1 != pair[1].1) {
            assert!(pair[1].0 - pair[0].0 >= Duration::from_millis(1400), "two in flight: {sent:?}");
        }
    }
}

#[test]
fn next_snmpv3_request_to_a_peer_waits_for_the_refusal_of_a_retransmission() {
    let right = user("password", None);
    let wrong = user("another password", None);
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));
    sim.conditions.delay = (10_000, 10_000);
    assert_eq!(ask(&mut sim, &wrong, RetryPolicy::Normal), Err(SnmpError::WrongDigest));

    // This delay exceeds the timeout of an authenticated request, after which the engine sends a discovery.
    sim.conditions.delay = (1_100_000, 1_100_000);
    (0..2).for_each(|ticket| sim.core.request(ticket, peer(1), wrong.clone(), &get(), RetryPolicy::Normal));
    let sent = run_until_results(&mut sim, 2);

    assert!(sent.windows(2).any(|pair| pair[0].1 == pair[1].1), "nothing was repeated");
    for pair in sent.windows(2).filter(|pair| pair[0].1 != pair[1].1) {
        assert!(pair[1].0 - pair[0].0 >= Duration::from_millis(1400), "two in flight: {sent:?}");
    }
}

#[test]
fn lost_snmp_retransmission_delays_the_next_request_by_one_round_trip() {
    let mut sim = sim_with(SimAgent::new(AgentVersion::V2c));
    sim.conditions.delay = (700_000, 700_000);
    (0..2).for_each(|ticket| sim.core.request(ticket, peer(1), public(), &get(), RetryPolicy::Normal));
    assert!(sim.result().1.is_ok());
    let repeated = sim.sent.last().unwrap().at;
    assert_eq!((sim.sent.len(), sim.now), (2, Duration::from_millis(1400)));

    let device = sim.devices.remove(&peer(1)).unwrap();
    while sim.sent.len() == 2 {
        assert!(sim.step(Duration::from_secs(600)));
    }
    let waited = sim.sent[2].at - repeated;
    assert!((1400..1410).contains(&waited.as_millis()), "{waited:?}");

    sim.devices.insert(peer(1), device);
    assert!(sim.result().1.is_ok());
    assert_eq!(sim.core.table.len(), 0);
}

impl PartialEq for SnmpAnswer {
    fn eq(&self, other: &SnmpAnswer) -> bool {
        self.response == other.response
    }
}

#[test]
fn snmpv3_engine_discovery_and_time_sync_are_not_repeated_after_idling() {
    let user = user("password", Some("private password"));
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user))));
    let answer = ask(&mut sim, &user, RetryPolicy::Normal).unwrap();
    assert_eq!(answer.engine_id.as_deref(), Some(&b"\x80\0\x1f\x88sim"[..]));
    // Discovery, time synchronisation (twice only if the hint of boots and time is wrong), and the request.
    assert_eq!(sim.sent.len(), 3);

    // snmp2's session fails once whenever 150 seconds have passed.
    for idle in [160, 1000, 100_000] {
        sim.step(sim.now);
        sim.now += Duration::from_secs(idle);
        let before = sim.sent.len();
        assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());
        assert_eq!(sim.sent.len(), before + 1, "after {idle} s");
    }

    // A reboot costs one Report.
    let AgentVersion::V3(engine) = &mut sim.devices.get_mut(&peer(1)).unwrap().version else {
        unreachable!()
    };
    engine.boots = 1;
    let before = sim.sent.len();
    assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());
    assert_eq!(sim.sent.len(), before + 2);
}

#[test]
fn forged_snmpv3_engine_boots_are_ignored() {
    let user = user("password", None);
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user))));
    assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());

    for authenticated in [true, false] {
        sim.core.request(2, peer(1), user.clone(), &get(), RetryPolicy::Normal);
        sim.step(sim.now);
        // Answers with the right msgID, boots of 2^31-1, and a digest that is wrong or missing.
        let forged = forge(&sim.last_datagram, authenticated);
        sim.core.handle_datagram(peer(1), None, &forged, sim.instant());
        let (_, result) = sim.result();
        assert!(result.is_ok(), "{result:?}");
        assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());
    }

    assert_eq!(sim.stats().wrong_digest, 1);
    assert_eq!(sim.stats().lower_level, 1);
}

/// An answer to `request` from an attacker who saw it but does not know the password.
fn forge(request: &[u8], authenticated: bool) -> Vec<u8> {
    use crate::codec::message::{ParsedMessage, SecurityParams, parse, write_v3_response};
    use crate::codec::usm::LocalizedKeys;

    let Ok(ParsedMessage::V3(parsed)) = parse(request) else { panic!("not SNMPv3") };
    let stranger = user("guessed password", None);
    let Credential::V3(stranger) = &*stranger else { unreachable!() };
    let keys = LocalizedKeys::localized(stranger, parsed.engine_id);
    let security = SecurityParams {
        user: "meter",
        context: "",
        engine_id: parsed.engine_id,
        boots: i32::MAX as u32,
        time: i32::MAX as u32,
        keys: authenticated.then_some(&keys),
        encrypt: false,
        salt: 0,
    };

    let mut out = Vec::new();
    let answer = pdu(false, parsed.id, 0, &varbind("1.3.6.1.2.1.1.1.0", 4, b"forged"));
    write_v3_response(&mut out, &security, parsed.id as u32, 65_507, &answer);
    out
}

#[test]
fn snmpv3_requests_succeed_with_unusual_engine_boots_or_max_message_size() {
    let user = user("password", Some("private password"));
    for (boots, max_size) in [(0, 65_507), (1, 65_535), (1, i32::MAX as u32), (1, 484)] {
        let engine = SimUsmEngine { boots, max_size, ..SimUsmEngine::new(&user) };
        let mut sim = sim_with(SimAgent::new(AgentVersion::V3(engine)));
        assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok(), "boots {boots}, msgMaxSize {max_size}");
    }
}

#[test]
fn snmpv3_request_succeeds_after_the_agent_reports_its_reboot_unauthenticated() {
    let user = user("password", Some("private password"));
    let engine = SimUsmEngine { unsigned_time_report: true, ..SimUsmEngine::new(&user) };
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(engine)));
    assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());

    for boots in [6, 1, 9] {
        let device = sim.devices.get_mut(&peer(1)).unwrap();
        let AgentVersion::V3(engine) = &mut device.version else { unreachable!() };
        engine.boots = boots;
        assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok(), "boots {boots}");
    }
}

#[test]
fn lost_snmpv3_packet_is_not_reported_as_a_wrong_password() {
    let user = user("password", Some("private password"));
    let engine = SimUsmEngine { misses: 1, ..SimUsmEngine::new(&user) };
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(engine)));
    assert!(ask(&mut sim, &user, RetryPolicy::Normal).is_ok());
}

#[test]
fn wrong_auth_and_privacy_passwords_give_different_errors() {
    let right = user("password", Some("private password"));
    for (credential, failure) in [
        (user("wrong password", None), SnmpError::WrongDigest),
        (user("password", Some("wrong private password")), SnmpError::Decryption),
    ] {
        let mut sim = sim_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));
        assert_eq!(ask(&mut sim, &credential, RetryPolicy::Normal).unwrap_err(), failure);
        // The right credential still works afterwards.
        assert!(ask(&mut sim, &right, RetryPolicy::Normal).is_ok());
    }
}

#[test]
fn wrong_snmpv3_privacy_key_extension_is_named_in_the_error() {
    let user = |extension| {
        let auth = (AuthProtocol::Sha1, "password");
        let privacy = (PrivProtocol::Aes256, "private password");
        let config =
            UsmConfig { user: "meter", auth: Some(auth), privacy: Some(privacy), extension, context: "" };
        Arc::new(Credential::v3(config).unwrap())
    };
    let usual = user(KeyExtension::Blumenthal);
    let reeder = user(KeyExtension::Reeder);
    let mut sim = sim_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&reeder))));

    let refused = ask(&mut sim, &usual, RetryPolicy::Normal).unwrap_err();
    assert_eq!(refused, SnmpError::Extension(KeyExtension::Blumenthal));
    assert!(ask(&mut sim, &reeder, RetryPolicy::Normal).is_ok());
}

#[test]
fn sweep_of_silent_addresses_keeps_the_rate_limit_and_predicted_packet_count() {
    let mut sim = SnmpSim::new(SnmpOptions { rate: 500, ..options() }, LOSSLESS);
    let sweep = sim.core.sweep(Sweep {
        peers: Box::new((0..1000).map(peer)),
        credentials: vec![public()],
        oids: oids(),
    });
    sim.sweep_events(sweep);

    for window in sim.sent.windows(504) {
        assert!(window[503].at - window[0].at >= Duration::from_secs(1));
    }
    assert_eq!(sim.sent.len(), 1000 * 4, "three transmissions and one engine discovery");
    let silent = Sweep::packets_when_silent(&[public()], &options());
    assert_eq!(sim.sent.len(), 1000 * silent as usize);
}

#[test]
fn snmp_sweep_pauses_while_its_events_are_not_consumed() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    for n in 0..20_000 {
        sim.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
    }
    sim.core.options.window = 100;

    let sweep = Sweep { peers: Box::new((0..20_000).map(peer)), credentials: vec![public()], oids: oids() };
    let sweep = sim.core.sweep(sweep);
    while sim.step(Duration::from_secs(60)) {}
    assert!(sim.sent.len() < 1300, "{}", sim.sent.len());

    let events = sim.sweep_events(sweep);
    assert_eq!(events.len(), 20_001);
    assert_eq!(sim.core.table.len(), 0);
}

#[test]
fn ended_snmp_sweep_leaves_no_probes_in_flight_or_queued() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    let sweep = sim.core.sweep(Sweep {
        peers: Box::new((0..500).map(peer)),
        credentials: vec![public()],
        oids: oids(),
    });
    sim.step(Duration::from_millis(1));

    sim.core.end_sweep(sweep);
    while sim.step(Duration::from_secs(60)) {}
    assert_eq!(sim.core.table.len(), 0);
    assert!(sim.core.active.is_empty() && sim.core.waiting.is_empty());
}

#[test]
fn sweep_finds_agents_of_each_snmp_version() {
    let mut sim = SnmpSim::new(options(), LOSSLESS);
    sim.devices.insert(peer(1), SimAgent::new(AgentVersion::V1));
    sim.devices.insert(peer(2), SimAgent::new(AgentVersion::V2c));
    let right = user("password", None);
    sim.devices.insert(peer(3), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));

    let v1 = Arc::new(Credential::v1("public").unwrap());
    let credentials = vec![right, v1, public()];
    let sweep = sim.core.sweep(Sweep { peers: Box::new((0..5).map(peer)), credentials, oids: oids() });

    let mut found = HashMap::new();
    for event in sim.sweep_events(sweep) {
        match event {
            SweepEvent::Answered { peer, credential, answer } => {
                assert_eq!(answer.response.varbinds[0].value, SnmpValue::OctetString("sim".into()));
                found.insert(peer, credential.version());
            }
            SweepEvent::NeedsCredentials { peer, .. } => {
                found.insert(peer, "3");
            }
            SweepEvent::Done(counts) => assert_eq!((counts.addresses, counts.answered), (5, 2)),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(found, HashMap::from([(peer(1), "1"), (peer(2), "2c"), (peer(3), "3")]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Every request has one result and every address of a sweep is finished once, whatever the network does. Without
    /// loss, with a rate limit and with delays below 0.9 s, the sweep finds every agent.
    #[test]
    fn every_snmp_request_and_swept_address_finishes_once_on_a_lossy_network(
        seed in 1u64..u64::MAX, lost in 0u64..300, doubled in 0u64..300, max_delay in 1_000u64..1_500_000, rate in prop::sample::select(vec![0u32, 400, 5000]),
    ) {
        let conditions = SimConditions { lost, duplicated: doubled, delay: (500, max_delay), ..LOSSLESS };
        let mut sim = SnmpSim::new(SnmpOptions { seed, rate, retries: 4, ..options() }, conditions);
        for n in 0..300 {
            if n % 3 == 0 {
                sim.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
            }
        }

        let peers = Box::new((0..300).map(peer));
        let sweep = sim.core.sweep(Sweep { peers, credentials: vec![public()], oids: oids() });
        for ticket in 0..100 {
            sim.core.request(ticket, peer(ticket as u32 % 50), public(), &get(), RetryPolicy::Normal);
        }

        let mut answered = HashMap::new();
        let mut counts = None;
        for event in sim.sweep_events(sweep) {
            match event {
                SweepEvent::Answered { peer, .. } => prop_assert!(answered.insert(peer, ()).is_none()),
                SweepEvent::Done(done) => counts = Some(done),
                other => prop_assert!(false, "{:?}", other),
            }
        }
        let counts = counts.unwrap();
        prop_assert_eq!(counts.addresses, 300);
        prop_assert_eq!(counts.answered as usize, answered.len());
        if lost == 0 && max_delay < 900_000 && rate > 0 {
            prop_assert_eq!(answered.len(), 100);
        }

        let mut tickets: Vec<u64> = (0..100).map(|_| sim.result().0).collect();
        tickets.sort_unstable();
        prop_assert_eq!(tickets, (0..100).collect::<Vec<_>>());

        while sim.step(sim.now + Duration::from_secs(30)) {}
        prop_assert!(sim.core.poll_event().is_none());
        prop_assert_eq!(sim.core.table.len(), 0);
        prop_assert!(sim.core.active.is_empty() && sim.core.waiting.is_empty());
    }

    /// Mutated datagrams arrive while a v2c and a v3 request are in flight: no panic, and no more results than
    /// requests.
    #[test]
    fn snmp_engine_neither_panics_nor_gives_extra_results_on_mutated_datagrams(seed in 1u64..u64::MAX, edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8), cut in any::<prop::sample::Index>()) {
        let private = user("password", Some("private password"));
        let mut sim = SnmpSim::new(SnmpOptions { seed, ..options() }, LOSSLESS);
        sim.devices.insert(peer(1), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&private))));
        sim.devices.insert(peer(2), SimAgent::new(AgentVersion::V2c));
        sim.core.request(1, peer(1), private, &get(), RetryPolicy::Normal);
        sim.core.request(2, peer(2), public(), &get(), RetryPolicy::Normal);

        let mut results = 0;
        for _ in 0..40 {
            let until = sim.now + Duration::from_secs(10);
            sim.step(until);
            let mut mutated = sim.last_datagram.clone();
            for (index, octet) in &edits {
                *index.get_mut(&mut mutated) = *octet;
            }
            let now = sim.instant();
            sim.core.handle_datagram(peer(1), None, &mutated, now);
            mutated.truncate(cut.index(mutated.len() + 1));
            sim.core.handle_datagram(peer(2), None, &mutated, now);
            while sim.core.poll_event().is_some() {
                results += 1;
            }
        }
        prop_assert!(results <= 2);
    }
}
