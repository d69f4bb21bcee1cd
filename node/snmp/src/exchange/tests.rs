//! Tests of the SNMPv3 handshake with devices that sleep, refuse users or lose packets, in simulated time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::sim::{AgentVersion, OtherContext, SimAgent, SimConditions, SimUsmEngine, SnmpSim};
use crate::{
    AuthProtocol, Credential, PrivProtocol, RetryPolicy, SnmpError, SnmpOptions, SnmpRequest, Sweep,
    SweepEvent, UsmConfig,
};

const USER: &str = "meter";
const RIGHT: &str = "right password";

fn peer() -> SocketAddr {
    SocketAddr::from(([127, 2, 0, 1], 1161))
}

fn user(auth: &str, privacy: Option<&str>) -> Arc<Credential> {
    let parts = UsmConfig {
        user: USER,
        auth: Some((AuthProtocol::Sha256, auth)),
        privacy: privacy.map(|password| (PrivProtocol::Aes128, password)),
        ..UsmConfig::default()
    };
    Arc::new(Credential::v3(parts).unwrap())
}

fn world_with(authority: SimUsmEngine) -> SnmpSim {
    let weather = SimConditions { delay: (20_000, 20_000), ..SimConditions::default() };
    let mut world = SnmpSim::new(SnmpOptions { rate: 0, seed: 1, ..SnmpOptions::default() }, weather);
    world.devices.insert(peer(), SimAgent::new(AgentVersion::V3(authority)));
    world
}

/// Lets the device sleep until then.
fn sleep(world: &mut SnmpSim, until: Duration) {
    world.devices.get_mut(&peer()).unwrap().awake_at = until;
}

/// Lets time pass in which a password may be changed.
fn idle(world: &mut SnmpSim) {
    world.now += Duration::from_secs(600);
}

fn authority(world: &SnmpSim) -> &SimUsmEngine {
    let AgentVersion::V3(authority) = &world.devices[&peer()].version else { unreachable!() };
    authority
}

/// Whether the last packet did.
fn names_user(world: &SnmpSim) -> bool {
    world.last_datagram.windows(USER.len()).any(|part| part == USER.as_bytes())
}

fn begin(world: &mut SnmpSim, credential: &Arc<Credential>, retry_policy: RetryPolicy) {
    let question = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    world.core.request(1, peer(), credential.clone(), &question, retry_policy);
}

/// Asks patiently; gives what came of it, and how many packets named the user.
fn ask(world: &mut SnmpSim, credential: &Arc<Credential>) -> (Result<(), SnmpError>, usize) {
    begin(world, credential, RetryPolicy::WakeSleeping);
    let mut named = 0;
    loop {
        if let Some((_, result)) = world.core.poll_event() {
            return (result.map(drop), named);
        }
        let before = world.sent.len();
        assert!(world.step(world.now + Duration::from_secs(600)));
        named += usize::from(world.sent.len() > before && names_user(world));
    }
}

#[test]
fn a_device_that_sleeps_is_woken_before_it_hears_of_a_user() {
    let known = user(RIGHT, Some("private password"));
    let mut world = world_with(SimUsmEngine::new(&known));
    sleep(&mut world, Duration::from_millis(5_900));
    // Whether the password is right, and the question.
    assert_eq!(ask(&mut world, &known), (Ok(()), 2));
    // The same user under new settings has proved nothing yet.
    sleep(&mut world, Duration::MAX);
    assert_eq!(ask(&mut world, &user(RIGHT, Some("private password"))), (Err(SnmpError::Timeout), 0));
    sleep(&mut world, Duration::ZERO);
    assert_eq!(ask(&mut world, &known), (Ok(()), 2));
    // One that proved right is said at once, and not again to somebody who is silent.
    sleep(&mut world, Duration::MAX);
    idle(&mut world);
    assert_eq!(ask(&mut world, &known), (Err(SnmpError::Timeout), 1));
    assert_eq!(ask(&mut world, &known), (Err(SnmpError::Timeout), 0));
}

#[test]
fn a_password_that_was_right_is_said_twice_to_a_device_that_ignores_it() {
    let before = user(RIGHT, None);
    let mut world = world_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut world, &before), (Ok(()), 2));
    let changed =
        SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user("another password", None)) };
    world.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut world);
    assert_eq!(ask(&mut world, &before), (Err(SnmpError::Ignored), 2));
    assert_eq!(ask(&mut world, &before), (Err(SnmpError::Ignored), 1));
}

#[test]
fn a_password_that_was_ignored_in_a_sweep_is_said_once_in_the_read_behind_it() {
    let before = user(RIGHT, None);
    let mut world = world_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut world, &before), (Ok(()), 2));
    let changed =
        SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user("another password", None)) };
    world.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut world);
    begin(&mut world, &before, RetryPolicy::Normal);
    assert_eq!(world.result().1.map(drop), Err(SnmpError::Ignored));
    assert_eq!(ask(&mut world, &before), (Err(SnmpError::Ignored), 1));
    assert_eq!(authority(&world).refused, 2);
}

/// Which most devices cannot tell from noise, and so say nothing.
#[test]
fn a_password_for_privacy_that_was_right_is_said_twice_and_then_once() {
    let before = user(RIGHT, Some("private password"));
    let mut world = world_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut world, &before).0, Ok(()));
    let changed = SimUsmEngine::new(&user(RIGHT, Some("another private password")));
    world.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut world);
    for garbled in [2, 3] {
        assert_eq!(ask(&mut world, &before).0, Err(SnmpError::Ignored));
        assert_eq!(authority(&world).garbled, garbled);
    }
}

#[test]
fn a_password_that_was_right_a_moment_ago_is_repeated_as_any_question() {
    let known = user(RIGHT, Some("private password"));
    let mut world = world_with(SimUsmEngine::new(&known));
    assert_eq!(ask(&mut world, &known), (Ok(()), 2));
    let AgentVersion::V3(device) = &mut world.devices.get_mut(&peer()).unwrap().version else {
        unreachable!()
    };
    device.misses = 2;
    assert_eq!(ask(&mut world, &known), (Ok(()), 3));
}

#[test]
fn a_password_that_did_not_leave_this_machine_is_not_taken_for_wrong() {
    let known = user(RIGHT, None);
    let mut world = world_with(SimUsmEngine::new(&known));
    begin(&mut world, &known, RetryPolicy::Normal);
    // The question who it is arrives, and then its answer.
    let soon = Duration::from_millis(100);
    (0..2).for_each(|_| assert!(world.step(world.now + soon)));
    let until = world.now + soon;
    sleep(&mut world, until);
    assert!(world.step(until) && names_user(&world));
    world.core.handle_queue_full(peer(), world.instant());
    assert!(world.result().1.is_ok());
}

#[test]
fn an_answer_that_comes_while_its_device_is_asked_who_it_is_counts() {
    let known = user(RIGHT, Some("private password"));
    let mut world = world_with(SimUsmEngine::new(&known));
    assert_eq!(ask(&mut world, &known), (Ok(()), 2));
    idle(&mut world);
    world.conditions.delay = (1_050_000, 1_050_000);
    let before = world.sent.len();
    assert_eq!(ask(&mut world, &known), (Ok(()), 1));
    assert!(world.sent.len() > before + 1, "it was asked who it is");
}

#[test]
fn a_password_that_has_not_proved_right_is_sent_once_however_patient_the_request_is() {
    let mut world =
        world_with(SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user(RIGHT, None)) });
    for _ in 0..2 {
        assert_eq!(ask(&mut world, &user("wrong password", None)), (Err(SnmpError::Ignored), 1));
    }
}

#[test]
fn a_known_device_refuses_by_its_word_and_ignores_by_silence() {
    let private = user(RIGHT, Some("private password"));
    let mut silent = world_with(SimUsmEngine { misses: u32::MAX, ..SimUsmEngine::new(&private) });
    assert_eq!(ask(&mut silent, &private).0, Err(SnmpError::Ignored));
    // One whose user has no privacy reports decryption errors.
    let mut frank = world_with(SimUsmEngine::new(&user(RIGHT, None)));
    assert_eq!(ask(&mut frank, &private).0, Err(SnmpError::Decryption));
}

/// A first sweep over a hundred such devices, which loses so many of 1000 packets each way, and a trial of the user at all that
/// it finds; gives how many let him in.
fn first_sweep(seed: u64, lost: u64, device: &SimUsmEngine, tried: &Arc<Credential>) -> (SnmpSim, usize) {
    let weather = SimConditions { lost, delay: (5_000, 30_000), ..SimConditions::default() };
    let mut world = SnmpSim::new(SnmpOptions { seed, ..SnmpOptions::default() }, weather);
    let peers: Vec<_> = (1..=100).map(|host| SocketAddr::from(([127, 2, 0, host], 1161))).collect();
    for peer in &peers {
        let speaks = AgentVersion::V3(SimUsmEngine {
            drops_wrong_digest: device.drops_wrong_digest,
            ..SimUsmEngine::new(&device.user)
        });
        world.devices.insert(*peer, SimAgent::new(speaks));
    }
    let sweep =
        Sweep { peers: Box::new(peers.into_iter()), credentials: vec![tried.clone()], oids: Vec::new() };
    let sweep = world.core.sweep(sweep);
    let question = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    let mut asked = 0;
    for event in world.sweep_events(sweep) {
        if let SweepEvent::NeedsCredentials { peer, .. } = event {
            world.core.request(asked, peer, tried.clone(), &question, RetryPolicy::Normal);
            asked += 1;
        }
    }
    let let_in = (0..asked).filter(|_| world.result().1.is_ok()).count();
    (world, let_in)
}

#[test]
fn a_first_sweep_finds_devices_whose_packets_get_lost() {
    let known = user(RIGHT, Some("private password"));
    let device = SimUsmEngine::new(&known);
    let found: Vec<_> = (1..=10).map(|seed| (seed, first_sweep(seed, 50, &device, &known).1)).collect();
    // Three of a hundred are silent twice; ten are once.
    assert!(found.iter().map(|(_, found)| found).sum::<usize>() >= 940, "by seed: {found:?}");
}

#[test]
fn a_wrong_password_is_heard_once_and_where_packets_get_lost_twice_at_most() {
    let (right, wrong) = (user(RIGHT, None), user("wrong password", None));
    // Whoever says that it is wrong hears it again only if that was lost: one of twenty, of 300.
    for (mute, lost, seeds, most) in
        [(false, 0, 1..=1, 0), (true, 0, 1..=1, 0), (false, 50, 2..=4, 30), (true, 50, 2..=4, 300)]
    {
        let (device, mut twice) = (SimUsmEngine { drops_wrong_digest: mute, ..SimUsmEngine::new(&right) }, 0);
        for seed in seeds {
            let (world, let_in) = first_sweep(seed, lost, &device, &wrong);
            let heard = world.devices.values().map(|device| match &device.version {
                AgentVersion::V3(authority) => authority.refused,
                AgentVersion::V1 | AgentVersion::V2c | AgentVersion::V1AndV2c => 0,
            });
            let heard: Vec<u32> = heard.collect();
            let times = u32::from(lost == 0)..=2;
            assert!(let_in == 0 && heard.iter().all(|heard| times.contains(heard)), "seed {seed}: {heard:?}");
            twice += heard.iter().filter(|times| **times == 2).count();
            let lines = world.core.path_stats(world.instant());
            let is_blamed = lines.iter().any(|(_, line)| line.loss_per_mille > 0);
            assert_eq!(is_blamed, lost > 0, "seed {seed}: silence is no loss");
        }
        assert!(twice <= most, "{twice} heard it twice, mute: {mute}, lost: {lost}");
    }
}

#[test]
fn who_takes_nothing_in_the_clear_is_asked_with_privacy_from_the_start() {
    let right = user(RIGHT, Some(RIGHT));
    let strict = || world_with(SimUsmEngine { rejects_plaintext: true, ..SimUsmEngine::new(&right) });
    assert_eq!(ask(&mut strict(), &right).0, Ok(()));
    assert_eq!(ask(&mut strict(), &user(RIGHT, None)).0, Err(SnmpError::UnsupportedLevel));
    let mut world = strict();
    assert_eq!(ask(&mut world, &user("wrong password", Some(RIGHT))).0, Err(SnmpError::WrongDigest));
    assert_eq!(authority(&world).refused, 1);
}

/// An HP that has its objects in one context alone.
fn world_with_context(user: &Arc<Credential>, context: &'static str, other: OtherContext) -> SnmpSim {
    let engine_id = b"\x80\0\0\x0bsim".to_vec();
    world_with(SimUsmEngine { engine_id, context: Some((context, other)), ..SimUsmEngine::new(user) })
}

fn error_status(world: &mut SnmpSim, user: &Arc<Credential>, policy: RetryPolicy) -> Result<u32, SnmpError> {
    begin(world, user, policy);
    world.result().1.map(|answer| answer.response.error_status)
}

#[test]
fn a_valid_user_finds_the_context_of_a_device_and_keeps_it() {
    use OtherContext::{Denies, IgnoresAll, IgnoresEncrypted, Reports};
    let known = user(RIGHT, Some("private password"));
    for context in ["Jetdirect", "MFP", "mfpdirect"] {
        for other in [IgnoresEncrypted, IgnoresAll, Denies, Reports] {
            for policy in [RetryPolicy::Normal, RetryPolicy::WakeSleeping] {
                let mut world = world_with_context(&known, context, other);
                assert_eq!(error_status(&mut world, &known, policy), Ok(0), "{context} {other:?} {policy:?}");
                idle(&mut world);
                assert_eq!(ask(&mut world, &known), (Ok(()), 1), "{context} {other:?} {policy:?}");
            }
        }
    }
}

#[test]
fn a_default_context_without_objects_starts_the_search() {
    let known = user(RIGHT, Some("private password"));
    let mut world = world_with_context(&known, "mfpdirect", OtherContext::HasNoObjects);

    begin(&mut world, &known, RetryPolicy::Normal);
    let response = world.result().1.unwrap().response;

    assert_ne!(response.varbinds[0].value, crate::SnmpValue::NoSuchObject);
}

#[test]
fn without_a_known_context_the_first_result_counts() {
    let known = user(RIGHT, Some("private password"));
    for (other, result) in [
        (OtherContext::Denies, Ok(16)),
        (OtherContext::HasNoObjects, Ok(0)),
        (OtherContext::Reports, Err(SnmpError::UnknownContext)),
        (OtherContext::IgnoresEncrypted, Err(SnmpError::Decryption)),
    ] {
        let mut world = world_with_context(&known, "other", other);
        assert_eq!(error_status(&mut world, &known, RetryPolicy::Normal), result, "{other:?}");
    }
}

#[test]
fn a_rejected_login_is_tried_in_no_other_context() {
    let (right, wrong) = (user(RIGHT, None), user("wrong password", None));
    for drops_wrong_digest in [false, true] {
        let context = Some(("MFP", OtherContext::Denies));
        let mut world = world_with(SimUsmEngine { drops_wrong_digest, context, ..SimUsmEngine::new(&right) });
        assert!(error_status(&mut world, &wrong, RetryPolicy::Normal).is_err());
        assert_eq!(authority(&world).refused, 1);
    }
    // It reports a decryption error: the synchronisation and one request.
    let mut world = world_with(SimUsmEngine::new(&right));
    assert_eq!(ask(&mut world, &user(RIGHT, Some(RIGHT))), (Err(SnmpError::Decryption), 2));
}
