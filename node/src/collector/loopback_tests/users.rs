//! Tests of which SNMPv3 users are sent to a known device, which locks a user after a few wrong passwords.

use quire_coordinator::discovery::sweep_result;
use quire_coordinator::planner::prober::ProbeResult;
use quire_proto::store::{AddressOutcome, Ask, Trial, Tried, ask};

use super::*;

/// Settings with a user for each of these passwords.
fn with_users(net: &str, port: u16, passwords: &[&str]) -> String {
    let user = |password: &&str| {
        format!(
            "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\nauth_pass = \"{password}\"\n\
             permission = \"test\"\n"
        )
    };
    let users: String = passwords.iter().map(user).collect();
    format!("[discovery]\nsegments = [\"{net}\"]\nport = {port}\n{users}")
}

/// A cluster with a known SNMPv3 device, and the agent that plays the device.
struct V3Setup {
    fixture: Fixture,
    port: u16,
    agent: Arc<Mutex<V3TestAgent>>,
    /// The agent answers until this is dropped.
    _answering: JoinSet<()>,
}

/// A known device that has the password `device_password` now, and accepted the first of `passwords` in its last
/// read. It reports wrong passwords.
async fn known_v3_device(net: [u8; 3], passwords: &[&str], device_password: &str) -> V3Setup {
    known_v3_device_with(V3TestAgent::reporting, net, passwords, device_password).await
}

/// Like [`known_v3_device`], but `make_agent` decides whether the device reports wrong passwords or ignores them.
async fn known_v3_device_with(
    make_agent: fn(&Arc<Credential>) -> V3TestAgent,
    net: [u8; 3],
    passwords: &[&str],
    device_password: &str,
) -> V3Setup {
    let mut addresses = SilentNetwork::new(net);
    let socket = addresses.sockets.remove(&1).unwrap();
    let port = addresses.port;
    // Close the sockets of the other addresses.
    drop(addresses);

    let auth = Some((AuthProtocol::Sha256, device_password));
    let user = Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap();
    let agent = Arc::new(Mutex::new(make_agent(&Arc::new(user))));
    let shared_agent = agent.clone();
    let mut answering = JoinSet::new();
    answering.spawn(answer_at(socket, move |datagram| shared_agent.lock().unwrap().answer(datagram)));

    let [a, b, c] = net;
    let prefix = format!("{a}.{b}.{c}.0/28");
    let fixture = Fixture::new(&prefix, &with_users(&prefix, port, passwords)).await;
    spool_known_device(&fixture, &format!("{a}.{b}.{c}.1:{port}"), "meter", None).await;
    V3Setup { fixture, port, agent, _answering: answering }
}

/// Waits until the device has missed this many reads.
async fn wait_for_misses(fixture: &Fixture, misses: u32) {
    let mut changes = fixture.cluster.changes();
    let waiting = async {
        loop {
            let _ = changes.take();
            if fixture.device().misses >= misses {
                return;
            }
            changes.changed().await;
        }
    };

    assert!(tokio::time::timeout(HANG_TIMEOUT, waiting).await.is_ok(), "{:?}", fixture.device());
}

/// Requests a read of the device, and waits until it has failed.
async fn read_again(fixture: &Fixture) {
    let DeviceRow { id, misses, .. } = fixture.device();
    let what = Some(ask::What::ReadDevice(id));
    fixture.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
    wait_for_misses(fixture, misses + 1).await;
}

/// The logins that an agent has received, and how many of them it refused.
fn attempts_and_refusals(agent: &Mutex<V3TestAgent>) -> (u32, u32) {
    let agent = agent.lock().unwrap();
    (agent.attempts(), agent.refused())
}

#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_password_mistyped_in_the_settings_is_sent_once_per_sweep() {
    let V3Setup { mut fixture, port, agent, _answering } =
        known_v3_device([127, 77, 18], &["right password"], "right password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;

    fixture.apply_settings(&with_users("127.77.18.0/28", port, &["wrong password"])).await;
    let index = fixture.settings_index();
    fixture.start_collector(reporter).await;
    let swept = |row: &UnitRow| {
        is_swept(row) && row.sweep.as_ref().is_some_and(|sweep| sweep.settings_index == index)
    };
    fixture.wait_until("swept", swept).await;
    read_again(&fixture).await;

    assert_eq!(agent.lock().unwrap().refused(), 1);
    assert_eq!(rejections(&fixture), ["user meter: wrong authentication password"]);
    fixture.shutdown().await;
}

/// The reasons of the rejected logins in the unit's last sweep.
fn rejections(fixture: &Fixture) -> Vec<String> {
    let groups = fixture.unit_row().last_sweep.unwrap_or_default().groups.into_iter();
    groups.filter(|group| group.outcome() == AddressOutcome::Rejected).map(|group| group.reason).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_snmpv3_password_is_sent_once_and_then_the_next_user_is_tried() {
    for (net, users) in [(19, vec!["old password"]), (20, vec!["old password", "new password"])] {
        let V3Setup { mut fixture, agent, _answering, .. } =
            known_v3_device([127, 77, net], &users, "new password").await;
        let reporter = fixture.start_reporter();
        fixture.wait_until("known and swept", is_swept).await;

        fixture.start_collector(reporter).await;
        wait_for_misses(&fixture, 1).await;
        assert_eq!(fixture.device().credential, 0, "no node offers the user again");

        read_again(&fixture).await;
        let (attempts, refused) = attempts_and_refusals(&agent);
        assert_eq!((refused, attempts > refused), (1, users.len() == 2), "{users:?}");
        assert!(
            users.len() == 2 || rejections(&fixture) == ["user meter: was let in before, and is refused now"]
        );

        let tried = Tried { address: 1, users: u32::try_from(users.len()).unwrap(), accepted: 0 };
        assert_eq!(fixture.unit_row().tried, [tried]);
        let events: Vec<EventRow> = fixture.cluster.view().all(Table::Events, &[]).unwrap();
        assert!(events.iter().any(|event| event.kind == "needs-credentials"), "{events:?}");
        fixture.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_user_that_a_device_ignores_in_two_reads_is_not_offered_for_a_while() {
    let V3Setup { mut fixture, port, agent, _answering } =
        known_v3_device_with(V3TestAgent::new, [127, 77, 22], &["old password"], "new password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;

    fixture.start_collector(reporter).await;
    wait_for_misses(&fixture, 1).await;
    assert_eq!(fixture.device().credential, 1, "a packet may have been lost");

    read_again(&fixture).await;
    read_again(&fixture).await;
    // A change of other settings does not end the backoff.
    fixture
        .apply_settings(&(with_users("127.77.22.0/28", port, &["old password"]) + "[http]\nports = []\n"))
        .await;
    read_again(&fixture).await;

    assert_eq!(agent.lock().unwrap().refused(), 2);
    assert_eq!(fixture.device().credential, 1, "silence is no refusal");
    fixture.shutdown().await;
}

/// Otherwise the device would get the password in the sweep, and just as often as before in the reads after it.
#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_user_ignored_in_a_sweep_counts_towards_the_backoff_of_reads() {
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device_with(V3TestAgent::new, [127, 77, 25], &["old password"], "new password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;

    fixture.start_collector(reporter).await;
    wait_for_misses(&fixture, 1).await;
    read_again(&fixture).await;
    assert_eq!(agent.lock().unwrap().refused(), 2);

    let what = Some(ask::What::SweepSegment(fixture.unit.to_string()));
    fixture.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
    let asked_at_ms = fixture.unit_row().asked_at_ms;
    let swept = |row: &UnitRow| {
        is_swept(row) && row.sweep.as_ref().is_some_and(|sweep| sweep.started_at_ms >= asked_at_ms)
    };
    fixture.wait_until("swept again", swept).await;
    read_again(&fixture).await;

    assert_eq!(agent.lock().unwrap().refused(), 3, "once more in the sweep");
    fixture.shutdown().await;
}

/// The server's password was changed, and one of its printers has been read since.
#[tokio::test(flavor = "multi_thread")]
async fn read_behind_a_print_server_starts_with_the_credential_of_the_last_read_sibling() {
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device([127, 77, 26], &["old password", "new password"], "new password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;

    let first = fixture.device();
    let mut reading = convert::decode(&first.reading).unwrap();
    reading.facts.serial = Some("CNB1002".into());
    let sibling = Observation {
        unit: first.unit.clone(),
        epoch: fixture.unit_row().epoch,
        address: format!("{}#2", first.address),
        at_ms: first.metered_at_ms + 1,
        credential: 2,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    fixture.cluster.spool().append(sibling).unwrap();
    fixture.wait_until("both are known", |row| row.devices == 2).await;

    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();
    let epoch = Epoch(fixture.unit_row().epoch);
    let without_user = DeviceRow { credential: 0, ..first.clone() };
    assert_eq!(
        read::known::read_known(&collector.work.context, &without_user, epoch, true).await,
        TaskOutcome::Silent
    );
    assert_eq!(agent.lock().unwrap().attempts(), 0, "another server may be there");

    read::known::read_known(&collector.work.context, &first, epoch, false).await;
    let (attempts, refused) = attempts_and_refusals(&agent);
    assert_eq!((attempts > 0, refused), (true, 0));
    drop(collector);
    fixture.shutdown().await;
}

/// A device that was reinstalled has other users.
#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_user_that_a_device_no_longer_knows_is_reported_after_the_second_read() {
    let other = |_: &Arc<Credential>| {
        let auth = Some((AuthProtocol::Sha256, "right password"));
        V3TestAgent::reporting(&Arc::new(
            Credential::v3(UsmConfig { user: "other", auth, ..UsmConfig::default() }).unwrap(),
        ))
    };
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device_with(other, [127, 77, 24], &["right password"], "right password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    fixture.start_collector(reporter).await;

    let is_reported = || {
        let events: Vec<EventRow> = fixture.cluster.view().all(Table::Events, &[]).unwrap();
        let what = "user meter: was let in before, and is unknown now";
        events.iter().any(|event| event.kind == "needs-credentials" && event.what.contains(what))
    };

    wait_for_misses(&fixture, 1).await;
    assert!(!is_reported(), "it may be starting");

    read_again(&fixture).await;
    assert!(is_reported());
    assert_eq!((agent.lock().unwrap().attempts(), fixture.device().credential), (0, 1));
    fixture.shutdown().await;
}

/// Devices that left the factory with one engine ID are not one device.
#[tokio::test(flavor = "multi_thread")]
async fn device_keeps_its_snmpv3_user_when_another_device_with_its_engine_id_refuses_it() {
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device([127, 77, 23], &["right password"], "right password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let started_at = clock::now();
    let row = fixture.unit_row();
    let refusal = EngineRefusal {
        zone: fixture.cluster.me().zone.clone(),
        engine: Bytes::from_static(b"\x80\0\x1f\x88sim"),
        user: 0,
        round_ms: u64::MAX,
        settings_index: fixture.settings_index(),
        reason: "wrong authentication password".into(),
    };
    fixture.propose(Kind::EngineRefusal(refusal)).await;

    let epoch = Epoch(row.epoch);
    let bitmap = SweepBitmap::new(fixture.unit.prefix().unwrap());
    let sweep = sweep::UnitSweep::new(&collector.work.context, row, epoch, started_at, bitmap).unwrap();
    assert_eq!(sweep.run(&collector.work.context, &CancellationToken::new()).await, TaskOutcome::Done);

    fixture.wait_until("reported", |row| row.refused == [1]).await;
    assert_eq!((agent.lock().unwrap().attempts(), fixture.device().credential), (0, 1));
    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_user_of_a_lost_device_is_sent_only_where_its_engine_id_answers() {
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device([127, 77, 21], &["right password"], "right password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let mut device = fixture.device();
    let epoch = Epoch(fixture.unit_row().epoch);
    for (id, is_offered) in [("another", false), ("sim", true)] {
        let mut reading = convert::decode(&device.reading).unwrap();
        reading.facts.engine_id = Some([&b"\x80\0\x1f\x88"[..], id.as_bytes()].concat());
        device.reading = convert::encode(&reading);

        assert_eq!(
            read::known::read_known(&collector.work.context, &device, epoch, true).await,
            TaskOutcome::Silent
        );
        assert_eq!(agent.lock().unwrap().attempts() > 0, is_offered, "{id}");
    }

    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn reach_probe_of_an_snmpv3_printer_checks_its_engine_id_without_a_login() {
    let V3Setup { mut fixture, agent, _answering, .. } =
        known_v3_device([127, 77, 193], &["right password"], "right password").await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let mut device = fixture.device();
    let peer = device.address.parse().unwrap();
    for (id, expected) in [("another", ProbeResult::Silent), ("sim", ProbeResult::Answered { hops: None })] {
        let mut reading = convert::decode(&device.reading).unwrap();
        reading.facts.engine_id = Some([&b"\x80\0\x1f\x88"[..], id.as_bytes()].concat());
        device.reading = convert::encode(&reading);

        assert_eq!(reach::printers::probe(&collector.work.context, &device, peer).await, Some(expected));
    }
    assert_eq!(attempts_and_refusals(&agent), (0, 0));

    drop(collector);
    fixture.shutdown().await;
}

/// The former owner committed its attempt with the right user, and died before it learned the result.
#[tokio::test(flavor = "multi_thread")]
async fn device_whose_login_was_interrupted_is_shown_as_incomplete_and_not_as_rejected() {
    for (net, users) in [(27, vec!["right password"]), (28, vec!["right password", "other password"])] {
        let V3Setup { mut fixture, agent, _answering, .. } =
            known_v3_device([127, 77, net], &users, "right password").await;
        let reporter = fixture.start_reporter();
        fixture.wait_until("known and swept", is_swept).await;
        let mut collector = fixture.new_collector(reporter).await;
        collector.sync().unwrap();

        let started_at = clock::now();
        let epoch = fixture.unit_row().epoch;
        let trial = Trial {
            node: 1,
            unit: fixture.unit.to_string(),
            epoch,
            started_at_ms: started_at.0,
            settings_index: fixture.settings_index(),
            tried: vec![Tried { address: 1, users: 1, accepted: 0 }],
            ..Trial::default()
        };
        fixture.propose(Kind::Trial(trial)).await;

        let context = &collector.work.context;
        let bitmap = SweepBitmap::new(fixture.unit.prefix().unwrap());
        let sweep =
            sweep::UnitSweep::new(context, fixture.unit_row(), Epoch(epoch), started_at, bitmap).unwrap();
        sweep.run(context, &CancellationToken::new()).await;

        let outcome =
            |row: &UnitRow| sweep_result::outcome_at(row, [127, 77, net, 1].into()).map(|(it, _)| it);
        fixture
            .wait_until("it has an outcome", |row| outcome(row).is_some_and(sweep_result::is_failure))
            .await;
        assert_eq!(outcome(&fixture.unit_row()), Some(AddressOutcome::Incomplete), "{users:?}");
        assert!(fixture.unit_row().refused.is_empty(), "no event says that it needs credentials");
        assert_eq!(attempts_and_refusals(&agent).1 as usize, users.len() - 1);

        drop(collector);
        fixture.shutdown().await;
    }
}
