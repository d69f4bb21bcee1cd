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
    let config = UsmConfig {
        user: USER,
        auth: Some((AuthProtocol::Sha256, auth)),
        privacy: privacy.map(|password| (PrivProtocol::Aes128, password)),
        ..UsmConfig::default()
    };
    Arc::new(Credential::v3(config).unwrap())
}

fn sim_with(usm_engine: SimUsmEngine) -> SnmpSim {
    let conditions = SimConditions { delay: (20_000, 20_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(SnmpOptions { rate: 0, seed: 1, ..SnmpOptions::default() }, conditions);
    sim.devices.insert(peer(), SimAgent::new(AgentVersion::V3(usm_engine)));
    sim
}

/// Makes the device sleep until that time.
fn sleep(sim: &mut SnmpSim, until: Duration) {
    sim.devices.get_mut(&peer()).unwrap().awake_at = until;
}

/// Lets enough time pass that the password may have been changed.
fn idle(sim: &mut SnmpSim) {
    sim.now += Duration::from_secs(600);
}

fn usm_engine(sim: &SnmpSim) -> &SimUsmEngine {
    let AgentVersion::V3(usm_engine) = &sim.devices[&peer()].version else { unreachable!() };
    usm_engine
}

/// Whether the last packet contains the user name.
fn names_user(sim: &SnmpSim) -> bool {
    sim.last_datagram.windows(USER.len()).any(|part| part == USER.as_bytes())
}

fn begin(sim: &mut SnmpSim, credential: &Arc<Credential>, retry_policy: RetryPolicy) {
    let request = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    sim.core.request(1, peer(), credential.clone(), &request, retry_policy);
}

/// Sends a request with `WakeSleeping`. Returns its result, and how many packets named the user.
fn ask(sim: &mut SnmpSim, credential: &Arc<Credential>) -> (Result<(), SnmpError>, usize) {
    begin(sim, credential, RetryPolicy::WakeSleeping);

    let mut named = 0;
    loop {
        if let Some((_, result)) = sim.core.poll_event() {
            return (result.map(drop), named);
        }

        let before = sim.sent.len();
        assert!(sim.step(sim.now + Duration::from_secs(600)));
        named += usize::from(sim.sent.len() > before && names_user(sim));
    }
}

#[test]
fn sleeping_device_is_woken_by_engine_discovery_before_the_snmpv3_user_is_sent() {
    let known = user(RIGHT, Some("private password"));
    let mut sim = sim_with(SimUsmEngine::new(&known));

    sleep(&mut sim, Duration::from_millis(5_900));
    // Two packets name the user: the synchronisation and the request.
    assert_eq!(ask(&mut sim, &known), (Ok(()), 2));

    // A new credential for the same user has not been verified yet.
    sleep(&mut sim, Duration::MAX);
    assert_eq!(ask(&mut sim, &user(RIGHT, Some("private password"))), (Err(SnmpError::Timeout), 0));
    sleep(&mut sim, Duration::ZERO);
    assert_eq!(ask(&mut sim, &known), (Ok(()), 2));

    // A verified password is sent at once, but is not resent to a silent device.
    sleep(&mut sim, Duration::MAX);
    idle(&mut sim);
    assert_eq!(ask(&mut sim, &known), (Err(SnmpError::Timeout), 1));
    assert_eq!(ask(&mut sim, &known), (Err(SnmpError::Timeout), 0));
}

#[test]
fn formerly_valid_snmpv3_password_is_sent_twice_to_a_device_that_ignores_it() {
    let before = user(RIGHT, None);
    let mut sim = sim_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut sim, &before), (Ok(()), 2));

    let changed =
        SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user("another password", None)) };
    sim.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut sim);

    assert_eq!(ask(&mut sim, &before), (Err(SnmpError::Ignored), 2));
    assert_eq!(ask(&mut sim, &before), (Err(SnmpError::Ignored), 1));
}

#[test]
fn snmpv3_password_ignored_in_a_sweep_is_sent_once_in_the_following_read() {
    let before = user(RIGHT, None);
    let mut sim = sim_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut sim, &before), (Ok(()), 2));

    let changed =
        SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user("another password", None)) };
    sim.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut sim);

    begin(&mut sim, &before, RetryPolicy::Normal);
    assert_eq!(sim.result().1.map(drop), Err(SnmpError::Ignored));
    assert_eq!(ask(&mut sim, &before), (Err(SnmpError::Ignored), 1));
    assert_eq!(usm_engine(&sim).refused, 2);
}

/// Most devices cannot tell a wrongly encrypted request from noise, and so do not answer it.
#[test]
fn outdated_snmpv3_privacy_password_is_sent_twice_at_first_then_once_per_request() {
    let before = user(RIGHT, Some("private password"));
    let mut sim = sim_with(SimUsmEngine::new(&before));
    assert_eq!(ask(&mut sim, &before).0, Ok(()));

    let changed = SimUsmEngine::new(&user(RIGHT, Some("another private password")));
    sim.devices.insert(peer(), SimAgent::new(AgentVersion::V3(changed)));
    idle(&mut sim);

    for garbled in [2, 3] {
        assert_eq!(ask(&mut sim, &before).0, Err(SnmpError::Ignored));
        assert_eq!(usm_engine(&sim).garbled, garbled);
    }
}

#[test]
fn snmpv3_request_with_a_recently_accepted_password_is_retransmitted_normally() {
    let known = user(RIGHT, Some("private password"));
    let mut sim = sim_with(SimUsmEngine::new(&known));
    assert_eq!(ask(&mut sim, &known), (Ok(()), 2));

    let AgentVersion::V3(device) = &mut sim.devices.get_mut(&peer()).unwrap().version else { unreachable!() };
    device.misses = 2;
    assert_eq!(ask(&mut sim, &known), (Ok(()), 3));
}

#[test]
fn snmpv3_packet_dropped_by_a_full_local_queue_is_not_taken_for_a_wrong_password() {
    let known = user(RIGHT, None);
    let mut sim = sim_with(SimUsmEngine::new(&known));
    begin(&mut sim, &known, RetryPolicy::Normal);

    // The discovery request arrives, and then its answer.
    let soon = Duration::from_millis(100);
    (0..2).for_each(|_| assert!(sim.step(sim.now + soon)));
    let until = sim.now + soon;
    sleep(&mut sim, until);
    assert!(sim.step(until) && names_user(&sim));

    sim.core.handle_queue_full(peer(), sim.instant());
    assert!(sim.result().1.is_ok());
}

#[test]
fn late_snmpv3_response_that_arrives_during_engine_discovery_is_accepted() {
    let known = user(RIGHT, Some("private password"));
    let mut sim = sim_with(SimUsmEngine::new(&known));
    assert_eq!(ask(&mut sim, &known), (Ok(()), 2));

    idle(&mut sim);
    sim.conditions.delay = (1_050_000, 1_050_000);
    let before = sim.sent.len();
    assert_eq!(ask(&mut sim, &known), (Ok(()), 1));
    assert!(sim.sent.len() > before + 1, "a discovery was sent");
}

#[test]
fn unverified_snmpv3_password_is_sent_once_even_when_waking_a_device() {
    let mut sim =
        sim_with(SimUsmEngine { drops_wrong_digest: true, ..SimUsmEngine::new(&user(RIGHT, None)) });
    for _ in 0..2 {
        assert_eq!(ask(&mut sim, &user("wrong password", None)), (Err(SnmpError::Ignored), 1));
    }
}

#[test]
fn snmpv3_silence_gives_the_ignored_error_and_a_report_gives_the_decryption_error() {
    let private = user(RIGHT, Some("private password"));
    let mut silent = sim_with(SimUsmEngine { misses: u32::MAX, ..SimUsmEngine::new(&private) });
    assert_eq!(ask(&mut silent, &private).0, Err(SnmpError::Ignored));

    // A device whose user has no privacy reports decryption errors.
    let mut reporting = sim_with(SimUsmEngine::new(&user(RIGHT, None)));
    assert_eq!(ask(&mut reporting, &private).0, Err(SnmpError::Decryption));
}

/// Sweeps a hundred copies of `device` over a network that loses `lost` of 1000 packets each way, and tries the user
/// at each one that is found. Returns the simulation and how many devices accepted the user.
fn first_sweep(seed: u64, lost: u64, device: &SimUsmEngine, tried: &Arc<Credential>) -> (SnmpSim, usize) {
    let conditions = SimConditions { lost, delay: (5_000, 30_000), ..SimConditions::default() };
    let mut sim = SnmpSim::new(SnmpOptions { seed, ..SnmpOptions::default() }, conditions);
    let peers: Vec<_> = (1..=100).map(|host| SocketAddr::from(([127, 2, 0, host], 1161))).collect();
    for peer in &peers {
        let version = AgentVersion::V3(SimUsmEngine {
            drops_wrong_digest: device.drops_wrong_digest,
            ..SimUsmEngine::new(&device.user)
        });
        sim.devices.insert(*peer, SimAgent::new(version));
    }

    let sweep =
        Sweep { peers: Box::new(peers.into_iter()), credentials: vec![tried.clone()], oids: Vec::new() };
    let sweep = sim.core.sweep(sweep);

    let request = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
    let mut asked = 0;
    for event in sim.sweep_events(sweep) {
        if let SweepEvent::NeedsCredentials { peer, .. } = event {
            sim.core.request(asked, peer, tried.clone(), &request, RetryPolicy::Normal);
            asked += 1;
        }
    }

    let accepted = (0..asked).filter(|_| sim.result().1.is_ok()).count();
    (sim, accepted)
}

#[test]
fn first_sweep_finds_most_v3_devices_despite_packet_loss() {
    let known = user(RIGHT, Some("private password"));
    let device = SimUsmEngine::new(&known);
    let found: Vec<_> = (1..=10).map(|seed| (seed, first_sweep(seed, 50, &device, &known).1)).collect();
    // Of a hundred devices, ten are silent once and three are silent twice.
    assert!(found.iter().map(|(_, found)| found).sum::<usize>() >= 940, "by seed: {found:?}");
}

#[test]
fn wrong_snmpv3_password_is_sent_once_and_at_most_twice_with_packet_loss() {
    let right = user(RIGHT, None);
    let wrong = user("wrong password", None);

    // A device that reports the wrong password gets it again only if its Report was lost: one in twenty, of 300.
    for (drops_wrong_digest, lost, seeds, max_twice) in
        [(false, 0, 1..=1, 0), (true, 0, 1..=1, 0), (false, 50, 2..=4, 30), (true, 50, 2..=4, 300)]
    {
        let device = SimUsmEngine { drops_wrong_digest, ..SimUsmEngine::new(&right) };
        let mut twice = 0;
        for seed in seeds {
            let (sim, accepted) = first_sweep(seed, lost, &device, &wrong);

            let refusals = sim.devices.values().map(|device| match &device.version {
                AgentVersion::V3(usm_engine) => usm_engine.refused,
                AgentVersion::V1 | AgentVersion::V2c | AgentVersion::V1AndV2c => 0,
            });
            let refusals: Vec<u32> = refusals.collect();
            let allowed = u32::from(lost == 0)..=2;
            assert!(
                accepted == 0 && refusals.iter().all(|count| allowed.contains(count)),
                "seed {seed}: {refusals:?}"
            );
            twice += refusals.iter().filter(|count| **count == 2).count();

            let paths = sim.core.path_stats(sim.instant());
            let shows_loss = paths.iter().any(|(_, path)| path.loss_per_mille > 0);
            assert_eq!(shows_loss, lost > 0, "seed {seed}: silence is no loss");
        }
        assert!(twice <= max_twice, "{twice} got it twice, silent: {drops_wrong_digest}, lost: {lost}");
    }
}

#[test]
fn snmpv3_time_sync_is_encrypted_for_a_device_that_rejects_plaintext() {
    let right = user(RIGHT, Some(RIGHT));
    let strict = || sim_with(SimUsmEngine { rejects_plaintext: true, ..SimUsmEngine::new(&right) });

    assert_eq!(ask(&mut strict(), &right).0, Ok(()));
    assert_eq!(ask(&mut strict(), &user(RIGHT, None)).0, Err(SnmpError::UnsupportedLevel));

    let mut sim = strict();
    assert_eq!(ask(&mut sim, &user("wrong password", Some(RIGHT))).0, Err(SnmpError::WrongDigest));
    assert_eq!(usm_engine(&sim).refused, 1);
}

/// An HP device that has its objects in only one context.
fn sim_with_context(user: &Arc<Credential>, context: &'static str, other: OtherContext) -> SnmpSim {
    let engine_id = b"\x80\0\0\x0bsim".to_vec();
    sim_with(SimUsmEngine { engine_id, context: Some((context, other)), ..SimUsmEngine::new(user) })
}

fn error_status(sim: &mut SnmpSim, user: &Arc<Credential>, policy: RetryPolicy) -> Result<u32, SnmpError> {
    begin(sim, user, policy);
    sim.result().1.map(|answer| answer.response.error_status)
}

#[test]
fn snmpv3_context_name_of_a_device_is_found_and_remembered() {
    use OtherContext::{Denies, IgnoresAll, IgnoresEncrypted, Reports};
    let known = user(RIGHT, Some("private password"));
    for context in ["Jetdirect", "MFP", "mfpdirect"] {
        for other in [IgnoresEncrypted, IgnoresAll, Denies, Reports] {
            for policy in [RetryPolicy::Normal, RetryPolicy::WakeSleeping] {
                let mut sim = sim_with_context(&known, context, other);
                assert_eq!(error_status(&mut sim, &known, policy), Ok(0), "{context} {other:?} {policy:?}");
                idle(&mut sim);
                assert_eq!(ask(&mut sim, &known), (Ok(()), 1), "{context} {other:?} {policy:?}");
            }
        }
    }
}

#[test]
fn empty_default_snmpv3_context_starts_the_search_for_another_context() {
    let known = user(RIGHT, Some("private password"));
    let mut sim = sim_with_context(&known, "mfpdirect", OtherContext::HasNoObjects);

    begin(&mut sim, &known, RetryPolicy::Normal);
    let response = sim.result().1.unwrap().response;

    assert_ne!(response.varbinds[0].value, crate::SnmpValue::NoSuchObject);
}

#[test]
fn snmpv3_request_returns_its_first_result_if_no_other_context_answers() {
    let known = user(RIGHT, Some("private password"));
    for (other, result) in [
        (OtherContext::Denies, Ok(16)),
        (OtherContext::HasNoObjects, Ok(0)),
        (OtherContext::Reports, Err(SnmpError::UnknownContext)),
        (OtherContext::IgnoresEncrypted, Err(SnmpError::Decryption)),
    ] {
        let mut sim = sim_with_context(&known, "other", other);
        assert_eq!(error_status(&mut sim, &known, RetryPolicy::Normal), result, "{other:?}");
    }
}

#[test]
fn rejected_snmpv3_login_is_not_tried_in_other_contexts() {
    let right = user(RIGHT, None);
    let wrong = user("wrong password", None);

    for drops_wrong_digest in [false, true] {
        let context = Some(("MFP", OtherContext::Denies));
        let mut sim = sim_with(SimUsmEngine { drops_wrong_digest, context, ..SimUsmEngine::new(&right) });
        assert!(error_status(&mut sim, &wrong, RetryPolicy::Normal).is_err());
        assert_eq!(usm_engine(&sim).refused, 1);
    }

    // This device reports a decryption error. Only the synchronisation and one request name the user.
    let mut sim = sim_with(SimUsmEngine::new(&right));
    assert_eq!(ask(&mut sim, &user(RIGHT, Some(RIGHT))), (Err(SnmpError::Decryption), 2));
}
