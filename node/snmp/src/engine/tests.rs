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
    let parts = UsmConfig {
        user: "meter",
        auth: Some((AuthProtocol::Sha256, auth)),
        privacy: privacy.map(|password| (PrivProtocol::Aes128, password)),
        ..UsmConfig::default()
    };
    Arc::new(Credential::v3(parts).unwrap())
}

fn world_with(device: SimAgent) -> SnmpSim {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    world.devices.insert(peer(1), device);
    world
}

fn ask(
    world: &mut SnmpSim,
    credential: &Arc<Credential>,
    retry_policy: RetryPolicy,
) -> Result<SnmpAnswer, SnmpError> {
    world.core.request(9, peer(1), credential.clone(), &get(), retry_policy);
    let (ticket, result) = world.result();
    assert_eq!(ticket, 9);
    *result
}

#[test]
fn a_probe_is_small() {
    // Slot, its place among the free, the entry by id (u32 pair), its turn, alarm and place in the queue; the maps
    // at their emptiest, 7/16 full after growing.
    let maps = (8 + 1 + size_of::<(SocketAddr, u32)>() + 1) * 16 / 7;
    let probe = size_of::<crate::in_flight::RequestSlot>() + 4 + maps + 2 * size_of::<SlotRef>();
    assert!(probe <= 256, "{probe} octets");
}

#[test]
fn an_answer_is_measured_from_the_transmission_that_it_answers() {
    let mut world = world_with(SimAgent::new(AgentVersion::V2c));
    // The first transmission comes back after the second went out.
    world.conditions.delay = (700_000, 700_000);
    let answer = ask(&mut world, &public(), RetryPolicy::Normal).unwrap();
    assert_eq!(answer.rtt, Duration::from_millis(1400));
    assert!(world.sent.len() >= 2);
    assert_eq!(answer.response.varbinds.len(), 1);
}

#[test]
fn silence_is_retried_and_reported() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    assert_eq!(ask(&mut world, &public(), RetryPolicy::Normal).unwrap_err(), SnmpError::Timeout);
    assert_eq!(world.sent.len(), 3);
    assert_eq!(world.core.table.len(), 0);
}

#[test]
fn what_nobody_awaits_any_more_is_not_repeated() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    world.core.request(9, peer(1), public(), &get(), RetryPolicy::WakeSleeping);
    world.step(world.now + Duration::from_millis(1));
    assert_eq!(world.sent.len(), 1);
    let later = world.instant() + Duration::from_secs(5);
    world.core.handle_timeout(later);
    assert_eq!(world.core.poll_transmit(later, |ticket| ticket != 9, &mut Vec::new()), None);
    assert_eq!(world.core.poll_event().unwrap().1.unwrap_err(), SnmpError::Closed);
    assert_eq!(world.core.table.len(), 0);
}

#[test]
fn a_sleeping_device_is_waited_for() {
    let asleep = || SimAgent { awake_at: Duration::from_millis(5900), ..SimAgent::new(AgentVersion::V2c) };
    let mut world = world_with(asleep());
    assert_eq!(ask(&mut world, &public(), RetryPolicy::Normal).unwrap_err(), SnmpError::Timeout);
    let mut world = world_with(asleep());
    assert!(ask(&mut world, &public(), RetryPolicy::WakeSleeping).is_ok());
    assert!(world.now < Duration::from_millis(6500), "{:?}", world.now);
    // A closed port is not believed of a device that is just waking; of others it is.
    world.core.request(1, peer(2), public(), &get(), RetryPolicy::WakeSleeping);
    world.step(world.now + Duration::from_millis(1));
    world.core.handle_icmp(peer(2), IcmpError::ClosedPort, world.instant());
    assert!(world.core.poll_event().is_none());
    world.core.request(2, peer(3), public(), &get(), RetryPolicy::Normal);
    world.step(world.now + Duration::from_millis(1));
    world.core.handle_icmp(peer(3), IcmpError::ClosedPort, world.instant());
    assert_eq!(world.core.poll_event().unwrap().1.unwrap_err(), SnmpError::Unreachable);
}

#[test]
fn what_is_unreachable_is_asked_again_and_what_refuses_is_not() {
    for icmp in [IcmpError::NoHost, IcmpError::ClosedPort, IcmpError::Prohibited] {
        let waking = || SimAgent { awake_at: Duration::from_millis(500), ..SimAgent::new(AgentVersion::V2c) };
        let goes_on = icmp == IcmpError::NoHost;
        let mut world = world_with(waking());
        world.core.request(1, peer(1), public(), &get(), RetryPolicy::Normal);
        world.step(Duration::from_millis(1));
        world.core.handle_icmp(peer(1), icmp, world.instant());
        assert_eq!(world.result().1.is_ok(), goes_on, "{icmp:?}");
        let mut world = world_with(waking());
        let peers = Box::new(std::iter::once(peer(1)));
        let sweep = world.core.sweep(Sweep { peers, credentials: vec![public()], oids: oids() });
        world.step(Duration::from_millis(1));
        world.core.handle_icmp(peer(1), icmp, world.instant());
        let Some(SweepEvent::Done(counts)) = world.sweep_events(sweep).pop() else { panic!("{icmp:?}") };
        let (found, refused) = (u64::from(goes_on), u64::from(!goes_on));
        assert_eq!((counts.answered, counts.unreachable), (found, refused), "{icmp:?}");
    }
}

#[test]
fn another_address_of_the_same_device_may_answer() {
    let elsewhere: SocketAddr = "127.9.9.9:50000".parse().unwrap();
    for device in [
        SimAgent::new(AgentVersion::V2c),
        SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user("password", None)))),
    ] {
        let mut world = world_with(SimAgent { answers_from: Some(elsewhere), ..device });
        let v3 = user("password", None);
        let v2c = public();
        let found = [&v2c, &v3].map(|credential| ask(&mut world, credential, RetryPolicy::Normal));
        let answers: Vec<_> = found.into_iter().flatten().collect();
        assert_eq!(answers.len(), 1);
        assert_eq!(answers[0].from, elsewhere);
    }
}

#[test]
fn too_big_is_an_answer() {
    let mut world = world_with(SimAgent { error_status: 1, ..SimAgent::new(AgentVersion::V2c) });
    assert_eq!(ask(&mut world, &public(), RetryPolicy::Normal).unwrap().response.error_status, 1);
}

#[test]
fn what_does_not_fit_the_request_is_ignored_and_counted() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    world.core.request(1, peer(1), public(), &get(), RetryPolicy::Normal);
    world.step(Duration::ZERO);
    let sent = world.last_datagram.clone();
    let at = sent.windows(2).position(|window| window == [2, 4]).unwrap() + 2;
    let id = i64::from(u32::from_be_bytes(sent[at..at + 4].try_into().unwrap()));
    let binding = varbind("1.3.6.1.2.1.1.1.0", 4, b"x");
    let now = world.instant();
    let core = &mut world.core;
    let hear = |core: &mut EngineCore, datagram: &[u8]| core.handle_datagram(peer(1), None, datagram, now);
    let say =
        |v1, community: &[u8], report, id| community_message(v1, community, &pdu(report, id, 0, &binding));
    hear(core, &say(false, b"public", false, id ^ 0x100));
    hear(core, &say(false, b"public", false, id + 1));
    hear(core, &say(false, b"other", false, id));
    hear(core, &say(true, b"public", false, id));
    hear(core, &say(false, b"public", true, id));
    hear(core, b"\x30\x03abc");
    // The request itself, sent back at us.
    hear(core, &sent);
    assert!(core.poll_event().is_none());
    hear(core, &say(false, b"public", false, id));
    assert!(core.poll_event().unwrap().1.is_ok());
    hear(core, &say(false, b"public", false, id));
    let stats = world.stats();
    assert_eq!((stats.unmatched, stats.mismatched, stats.malformed), (3, 2, 3));
}

#[test]
fn one_peer_is_asked_one_thing_at_a_time_and_its_queue_is_bounded() {
    let mut world = world_with(SimAgent::new(AgentVersion::V2c));
    for ticket in 0..40 {
        world.core.request(ticket, peer(1), public(), &get(), RetryPolicy::Normal);
    }
    let results: Vec<_> = (0..40).map(|_| world.result()).collect();
    assert_eq!(
        results.iter().filter(|(_, result)| **result == Err(SnmpError::Busy)).count(),
        40 - 1 - MAX_QUEUED_PER_PEER
    );
    for pair in world.sent.windows(2) {
        assert!(pair[1].0 - pair[0].0 >= Duration::from_millis(40), "two in flight");
    }
}

/// Which question a request is a transmission of.
fn question(datagram: &[u8]) -> u32 {
    let at = datagram.windows(2).position(|window| window == [2, 4]).unwrap() + 2;
    u32::from_be_bytes(datagram[at..at + 4].try_into().unwrap()) >> 4
}

#[test]
fn what_was_repeated_in_vain_is_answered_before_the_next_question() {
    let user = user("password", None);
    for (credential, speaks) in
        [(public(), AgentVersion::V2c), (user.clone(), AgentVersion::V3(SimUsmEngine::new(&user)))]
    {
        let mut world = world_with(SimAgent::new(speaks));
        // Until that is known, answers come after the question was repeated.
        world.conditions.delay = (700_000, 700_000);
        (0..3).for_each(|ticket| {
            world.core.request(ticket, peer(1), credential.clone(), &get(), RetryPolicy::Normal)
        });
        let (mut sent, mut results) = (Vec::new(), 0);
        while results < 3 {
            let before = world.sent.len();
            assert!(world.step(Duration::from_secs(600)));
            if world.sent.len() > before {
                sent.push((world.sent[before].0, question(&world.last_datagram)));
            }
            results += std::iter::from_fn(|| world.core.poll_event()).count();
        }
        assert_eq!(sent.len(), world.sent.len());
        assert!(sent.windows(2).any(|pair| pair[0].1 == pair[1].1), "nothing was repeated");
        for pair in sent.windows(2).filter(|pair| pair[0].1 != pair[1].1) {
            assert!(pair[1].0 - pair[0].0 >= Duration::from_millis(1400), "two in flight: {sent:?}");
        }
    }
}

#[test]
fn a_refusal_of_what_was_repeated_comes_before_the_next_question() {
    let (right, wrong) = (user("password", None), user("another password", None));
    let mut world = world_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));
    world.conditions.delay = (10_000, 10_000);
    assert_eq!(ask(&mut world, &wrong, RetryPolicy::Normal), Err(SnmpError::WrongDigest));
    // Longer than a password is waited for: then it is asked who is there.
    world.conditions.delay = (1_100_000, 1_100_000);
    (0..2).for_each(|ticket| world.core.request(ticket, peer(1), wrong.clone(), &get(), RetryPolicy::Normal));
    let (mut sent, mut results) = (Vec::new(), 0);
    while results < 2 {
        let before = world.sent.len();
        assert!(world.step(Duration::from_secs(600)));
        if world.sent.len() > before {
            sent.push((world.sent[before].0, question(&world.last_datagram)));
        }
        results += std::iter::from_fn(|| world.core.poll_event()).count();
    }
    assert!(sent.windows(2).any(|pair| pair[0].1 == pair[1].1), "nothing was repeated");
    for pair in sent.windows(2).filter(|pair| pair[0].1 != pair[1].1) {
        assert!(pair[1].0 - pair[0].0 >= Duration::from_millis(1400), "two in flight: {sent:?}");
    }
}

#[test]
fn a_repetition_that_is_lost_holds_the_next_question_up_for_one_round_trip() {
    let mut world = world_with(SimAgent::new(AgentVersion::V2c));
    world.conditions.delay = (700_000, 700_000);
    (0..2).for_each(|ticket| world.core.request(ticket, peer(1), public(), &get(), RetryPolicy::Normal));
    assert!(world.result().1.is_ok());
    let repeated = world.sent.last().unwrap().0;
    assert_eq!((world.sent.len(), world.now), (2, Duration::from_millis(1400)));
    let device = world.devices.remove(&peer(1)).unwrap();
    while world.sent.len() == 2 {
        assert!(world.step(Duration::from_secs(600)));
    }
    let waited = world.sent[2].0 - repeated;
    assert!((1400..1410).contains(&waited.as_millis()), "{waited:?}");
    world.devices.insert(peer(1), device);
    assert!(world.result().1.is_ok());
    assert_eq!(world.core.table.len(), 0);
}

impl PartialEq for SnmpAnswer {
    fn eq(&self, other: &SnmpAnswer) -> bool {
        self.response == other.response
    }
}

#[test]
fn a_user_costs_two_exchanges_once_and_one_afterwards_however_long_it_idled() {
    let user = user("password", Some("private password"));
    let mut world = world_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user))));
    let answer = ask(&mut world, &user, RetryPolicy::Normal).unwrap();
    assert_eq!(answer.engine_id.as_deref(), Some(&b"\x80\0\x1f\x88sim"[..]));
    // Discovery, synchronisation (twice only where the hint of boots and time is wrong), question.
    assert_eq!(world.sent.len(), 3);
    // snmp2's session fails once whenever 150 seconds have passed.
    for idle in [160, 1000, 100_000] {
        world.step(world.now);
        world.now += Duration::from_secs(idle);
        let before = world.sent.len();
        assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
        assert_eq!(world.sent.len(), before + 1, "after {idle} s");
    }
    // A reboot costs one Report.
    let AgentVersion::V3(authority) = &mut world.devices.get_mut(&peer(1)).unwrap().version else {
        unreachable!()
    };
    authority.boots = 1;
    let before = world.sent.len();
    assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
    assert_eq!(world.sent.len(), before + 2);
}

#[test]
fn forged_boots_change_nothing() {
    let user = user("password", None);
    let mut world = world_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user))));
    assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
    for authenticated in [true, false] {
        world.core.request(2, peer(1), user.clone(), &get(), RetryPolicy::Normal);
        world.step(world.now);
        // Answers with the right msgID, boots of 2^31-1, and a digest that is wrong or missing.
        let forged = forge(&world.last_datagram, authenticated);
        world.core.handle_datagram(peer(1), None, &forged, world.instant());
        let (_, result) = world.result();
        assert!(result.is_ok(), "{result:?}");
        assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
    }
    assert_eq!(world.stats().wrong_digest, 1);
    assert_eq!(world.stats().lower_level, 1);
}

/// An answer to `request` by someone who saw it but has not the password.
fn forge(request: &[u8], authenticated: bool) -> Vec<u8> {
    use crate::codec::message::{ParsedMessage, SecurityParams, parse, write_v3_response};
    use crate::codec::usm::LocalizedKeys;
    let Ok(ParsedMessage::V3(sealed)) = parse(request) else { panic!("not SNMPv3") };
    let stranger = user("guessed password", None);
    let Credential::V3(stranger) = &*stranger else { unreachable!() };
    let keys = LocalizedKeys::localized(stranger, sealed.engine_id);
    let security = SecurityParams {
        user: "meter",
        context: "",
        engine_id: sealed.engine_id,
        boots: i32::MAX as u32,
        time: i32::MAX as u32,
        keys: authenticated.then_some(&keys),
        encrypt: false,
        salt: 0,
    };
    let mut out = Vec::new();
    let answer = pdu(false, sealed.id, 0, &varbind("1.3.6.1.2.1.1.1.0", 4, b"forged"));
    write_v3_response(&mut out, &security, sealed.id as u32, 65_507, &answer);
    out
}

#[test]
fn devices_with_odd_engines_are_read() {
    let user = user("password", Some("private password"));
    for (boots, max_size) in [(0, 65_507), (1, 65_535), (1, i32::MAX as u32), (1, 484)] {
        let authority = SimUsmEngine { boots, max_size, ..SimUsmEngine::new(&user) };
        let mut world = world_with(SimAgent::new(AgentVersion::V3(authority)));
        assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok(), "boots {boots}, msgMaxSize {max_size}");
    }
}

#[test]
fn a_device_that_says_carelessly_that_it_rebooted_is_read_again() {
    let user = user("password", Some("private password"));
    let authority = SimUsmEngine { unsigned_time_report: true, ..SimUsmEngine::new(&user) };
    let mut world = world_with(SimAgent::new(AgentVersion::V3(authority)));
    assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
    for boots in [6, 1, 9] {
        let device = world.devices.get_mut(&peer(1)).unwrap();
        let AgentVersion::V3(authority) = &mut device.version else { unreachable!() };
        authority.boots = boots;
        assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok(), "boots {boots}");
    }
}

#[test]
fn a_lost_packet_is_no_wrong_password() {
    let user = user("password", Some("private password"));
    let authority = SimUsmEngine { misses: 1, ..SimUsmEngine::new(&user) };
    let mut world = world_with(SimAgent::new(AgentVersion::V3(authority)));
    assert!(ask(&mut world, &user, RetryPolicy::Normal).is_ok());
}

#[test]
fn refusals_are_told_apart() {
    let right = user("password", Some("private password"));
    for (credential, failure) in [
        (user("wrong password", None), SnmpError::WrongDigest),
        (user("password", Some("wrong private password")), SnmpError::Decryption),
    ] {
        let mut world = world_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));
        assert_eq!(ask(&mut world, &credential, RetryPolicy::Normal).unwrap_err(), failure);
        // And the right one is let in afterwards.
        assert!(ask(&mut world, &right, RetryPolicy::Normal).is_ok());
    }
}

#[test]
fn a_key_extension_that_may_be_wrong_is_named() {
    let user = |extension| {
        let (auth, privacy) = ((AuthProtocol::Sha1, "password"), (PrivProtocol::Aes256, "private password"));
        let parts =
            UsmConfig { user: "meter", auth: Some(auth), privacy: Some(privacy), extension, context: "" };
        Arc::new(Credential::v3(parts).unwrap())
    };
    let (usual, reeder) = (user(KeyExtension::Blumenthal), user(KeyExtension::Reeder));
    let mut world = world_with(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&reeder))));
    let refused = ask(&mut world, &usual, RetryPolicy::Normal).unwrap_err();
    assert_eq!(refused, SnmpError::Extension(KeyExtension::Blumenthal));
    assert!(ask(&mut world, &reeder, RetryPolicy::Normal).is_ok());
}

#[test]
fn a_sweep_under_a_ceiling_stays_under_it_and_asks_nobody_twice_at_once() {
    let mut world = SnmpSim::new(SnmpOptions { rate: 500, ..options() }, LOSSLESS);
    let sweep = world.core.sweep(Sweep {
        peers: Box::new((0..1000).map(peer)),
        credentials: vec![public()],
        oids: oids(),
    });
    world.sweep_events(sweep);
    for window in world.sent.windows(504) {
        assert!(window[503].0 - window[0].0 >= Duration::from_secs(1));
    }
    assert_eq!(world.sent.len(), 1000 * 4, "three transmissions and one engine discovery");
    let silent = Sweep::packets_when_silent(&[public()], &options());
    assert_eq!(world.sent.len(), 1000 * silent as usize);
}

#[test]
fn a_sweep_that_nobody_reads_stops_pulling() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    for n in 0..20_000 {
        world.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
    }
    world.core.options.window = 100;
    let sweep = Sweep { peers: Box::new((0..20_000).map(peer)), credentials: vec![public()], oids: oids() };
    let sweep = world.core.sweep(sweep);
    while world.step(Duration::from_secs(60)) {}
    assert!(world.sent.len() < 1300, "{}", world.sent.len());
    let events = world.sweep_events(sweep);
    assert_eq!(events.len(), 20_001);
    assert_eq!(world.core.table.len(), 0);
}

#[test]
fn a_dropped_sweep_leaves_nothing_behind() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    let sweep = world.core.sweep(Sweep {
        peers: Box::new((0..500).map(peer)),
        credentials: vec![public()],
        oids: oids(),
    });
    world.step(Duration::from_millis(1));
    world.core.end_sweep(sweep);
    while world.step(Duration::from_secs(60)) {}
    assert_eq!(world.core.table.len(), 0);
    assert!(world.core.active.is_empty() && world.core.waiting.is_empty());
}

#[test]
fn versions_are_tried_in_order() {
    let mut world = SnmpSim::new(options(), LOSSLESS);
    world.devices.insert(peer(1), SimAgent::new(AgentVersion::V1));
    world.devices.insert(peer(2), SimAgent::new(AgentVersion::V2c));
    let right = user("password", None);
    world.devices.insert(peer(3), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&right))));
    let v1 = Arc::new(Credential::v1("public").unwrap());
    let credentials = vec![right, v1, public()];
    let sweep = world.core.sweep(Sweep { peers: Box::new((0..5).map(peer)), credentials, oids: oids() });
    let mut found = HashMap::new();
    for event in world.sweep_events(sweep) {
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

    /// Every request has one result and every address of a sweep is finished once, whatever the wire does; and
    /// with the loss given, the chance that all three transmissions to one responder were in vain is known.
    #[test]
    fn nothing_is_lost_but_packets(
        seed in 1u64..u64::MAX, lost in 0u64..300, doubled in 0u64..300, most in 1_000u64..1_500_000, rate in prop::sample::select(vec![0u32, 400, 5000]),
    ) {
        let weather = SimConditions { lost, duplicated: doubled, delay: (500, most), ..LOSSLESS };
        let mut world = SnmpSim::new(SnmpOptions { seed, rate, retries: 4, ..options() }, weather);
        for n in 0..300 {
            if n % 3 == 0 {
                world.devices.insert(peer(n), SimAgent::new(AgentVersion::V2c));
            }
        }
        let peers = Box::new((0..300).map(peer));
        let sweep = world.core.sweep(Sweep { peers, credentials: vec![public()], oids: oids() });
        for ticket in 0..100 {
            world.core.request(ticket, peer(ticket as u32 % 50), public(), &get(), RetryPolicy::Normal);
        }
        let mut answered = HashMap::new();
        let mut counts = None;
        for event in world.sweep_events(sweep) {
            match event {
                SweepEvent::Answered { peer, .. } => prop_assert!(answered.insert(peer, ()).is_none()),
                SweepEvent::Done(done) => counts = Some(done),
                other => prop_assert!(false, "{:?}", other),
            }
        }
        let counts = counts.unwrap();
        prop_assert_eq!(counts.addresses, 300);
        prop_assert_eq!(counts.answered as usize, answered.len());
        if lost == 0 && most < 900_000 && rate > 0 {
            prop_assert_eq!(answered.len(), 100);
        }
        let mut tickets: Vec<u64> = (0..100).map(|_| world.result().0).collect();
        tickets.sort_unstable();
        prop_assert_eq!(tickets, (0..100).collect::<Vec<_>>());
        while world.step(world.now + Duration::from_secs(30)) {}
        prop_assert!(world.core.poll_event().is_none());
        prop_assert_eq!(world.core.table.len(), 0);
        prop_assert!(world.core.active.is_empty() && world.core.waiting.is_empty());
    }

    /// Whatever arrives while requests of every kind are in flight: no panic, no result but an honest one.
    #[test]
    fn hostile_datagrams_do_no_harm(seed in 1u64..u64::MAX, edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8), cut in any::<prop::sample::Index>()) {
        let private = user("password", Some("private password"));
        let mut world = SnmpSim::new(SnmpOptions { seed, ..options() }, LOSSLESS);
        world.devices.insert(peer(1), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&private))));
        world.devices.insert(peer(2), SimAgent::new(AgentVersion::V2c));
        world.core.request(1, peer(1), private, &get(), RetryPolicy::Normal);
        world.core.request(2, peer(2), public(), &get(), RetryPolicy::Normal);
        let mut results = 0;
        for _ in 0..40 {
            let until = world.now + Duration::from_secs(10);
            world.step(until);
            let mut mutated = world.last_datagram.clone();
            for (index, octet) in &edits {
                *index.get_mut(&mut mutated) = *octet;
            }
            let now = world.instant();
            world.core.handle_datagram(peer(1), None, &mutated, now);
            mutated.truncate(cut.index(mutated.len() + 1));
            world.core.handle_datagram(peer(2), None, &mutated, now);
            while world.core.poll_event().is_some() {
                results += 1;
            }
        }
        prop_assert!(results <= 2);
    }
}
