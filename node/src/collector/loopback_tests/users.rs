//! Tests of which SNMPv3 users are sent to a known device, which locks a user after a few wrong passwords.

use quire_proto::store::{AddressOutcome, Ask, Tried, ask};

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

/// A device with the password `right`, which let the first user in when it was read last; and its port, as long as the task
/// lives.
async fn known(
    net: [u8; 3],
    users: &[&str],
    right: &str,
) -> (Fixture, u16, Arc<Mutex<V3TestAgent>>, JoinSet<()>) {
    known_as(V3TestAgent::reporting, net, users, right).await
}

/// The same of one that is as frank about wrong passwords as it is made.
async fn known_as(
    make: fn(&Arc<Credential>) -> V3TestAgent,
    net: [u8; 3],
    users: &[&str],
    right: &str,
) -> (Fixture, u16, Arc<Mutex<V3TestAgent>>, JoinSet<()>) {
    let mut addresses = SilentNetwork::new(net);
    let (socket, port) = (addresses.sockets.remove(&1).unwrap(), addresses.port);
    // At the other addresses nobody listens.
    drop(addresses);
    let auth = Some((AuthProtocol::Sha256, right));
    let user = Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap();
    let device = Arc::new(Mutex::new(make(&Arc::new(user))));
    let (mut answering, answers) = (JoinSet::new(), device.clone());
    answering.spawn(answer_at(socket, move |datagram| answers.lock().unwrap().answer(datagram)));
    let [a, b, c] = net;
    let prefix = format!("{a}.{b}.{c}.0/28");
    let world = Fixture::new(&prefix, &with_users(&prefix, port, users)).await;
    known_device(&world, &format!("{a}.{b}.{c}.1:{port}"), "meter", None).await;
    (world, port, device, answering)
}

/// Waits until the device was read in vain so many times.
async fn missed(world: &Fixture, misses: u32) {
    let mut changes = world.cluster.changes();
    let waiting = async {
        loop {
            let _ = changes.take();
            if world.device().misses >= misses {
                return;
            }
            changes.changed().await;
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, waiting).await.is_ok(), "{:?}", world.device());
}

/// Has the device read once more, which brings nothing.
async fn read_again(world: &Fixture) {
    let DeviceRow { id, misses, .. } = world.device();
    let what = Some(ask::What::ReadDevice(id));
    world.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
    missed(world, misses + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_that_was_mistyped_in_the_settings_is_heard_once_a_sweep() {
    let (mut world, port, device, _answering) =
        known([127, 77, 18], &["right password"], "right password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    world.apply(&with_users("127.77.18.0/28", port, &["wrong password"])).await;
    let index = world.settings_index();
    world.collect(reporter).await;
    let swept = |row: &UnitRow| {
        finished(row) && row.sweep.as_ref().is_some_and(|sweep| sweep.settings_index == index)
    };
    world.until("swept", swept).await;
    read_again(&world).await;
    assert_eq!(device.lock().unwrap().refused(), 1);
    assert_eq!(rejections(&world), ["user meter: wrong authentication password"]);
    world.end().await;
}

/// The reasons of the rejected logins in the unit's last sweep.
fn rejections(world: &Fixture) -> Vec<String> {
    let groups = world.row().last_sweep.unwrap_or_default().groups.into_iter();
    groups.filter(|group| group.outcome() == AddressOutcome::Rejected).map(|group| group.reason).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_that_was_changed_at_the_device_is_heard_once_and_the_next_user_is_tried() {
    for (net, users) in [(19, vec!["old password"]), (20, vec!["old password", "new password"])] {
        let (mut world, _, device, _answering) = known([127, 77, net], &users, "new password").await;
        let reporter = world.commit();
        world.until("known and swept", finished).await;
        world.collect(reporter).await;
        missed(&world, 1).await;
        assert_eq!(world.device().credential, 0, "whoever reads it next offers it no more");
        read_again(&world).await;
        let (heard, refused) = {
            let device = device.lock().unwrap();
            (device.attempts(), device.refused())
        };
        assert_eq!((refused, heard > refused), (1, users.len() == 2), "{users:?}");
        assert!(
            users.len() == 2 || rejections(&world) == ["user meter: was let in before, and is refused now"]
        );
        let tried = Tried { address: 1, users: u32::try_from(users.len()).unwrap() };
        assert_eq!(world.row().tried, [tried]);
        let events: Vec<EventRow> = world.cluster.view().all(Table::Events, &[]).unwrap();
        assert!(events.iter().any(|event| event.kind == "needs-credentials"), "{events:?}");
        world.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_ignores_a_wrong_password_is_left_alone_with_it_for_a_while() {
    let (mut world, port, device, _answering) =
        known_as(V3TestAgent::new, [127, 77, 22], &["old password"], "new password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    world.collect(reporter).await;
    missed(&world, 1).await;
    assert_eq!(world.device().credential, 1, "a packet may have been lost");
    read_again(&world).await;
    read_again(&world).await;
    // Settings that say nothing of him change nothing.
    world.apply(&(with_users("127.77.22.0/28", port, &["old password"]) + "[http]\nports = []\n")).await;
    read_again(&world).await;
    assert_eq!(device.lock().unwrap().refused(), 2);
    assert_eq!(world.device().credential, 1, "silence is no refusal");
    world.end().await;
}

/// Else it would be heard in the sweep, and as often as ever in the reads behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_in_which_a_device_ignores_its_user_counts_as_a_read() {
    let (mut world, _, device, _answering) =
        known_as(V3TestAgent::new, [127, 77, 25], &["old password"], "new password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    world.collect(reporter).await;
    missed(&world, 1).await;
    read_again(&world).await;
    assert_eq!(device.lock().unwrap().refused(), 2);
    let what = Some(ask::What::SweepSegment(world.unit.to_string()));
    world.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
    let asked_at_ms = world.row().asked_at_ms;
    let swept = |row: &UnitRow| {
        finished(row) && row.sweep.as_ref().is_some_and(|sweep| sweep.started_at_ms >= asked_at_ms)
    };
    world.until("swept again", swept).await;
    read_again(&world).await;
    assert_eq!(device.lock().unwrap().refused(), 3, "once more in the sweep");
    world.end().await;
}

/// Its password was changed, and one of them was read since.
#[tokio::test(flavor = "multi_thread")]
async fn printers_behind_one_server_begin_with_what_it_answered_to_last() {
    let (mut world, _, server, _answering) =
        known([127, 77, 26], &["old password", "new password"], "new password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    let first = world.device();
    let mut reading = convert::decode(&first.reading).unwrap();
    reading.facts.serial = Some("CNB1002".into());
    let further = Observation {
        unit: first.unit.clone(),
        epoch: world.row().epoch,
        address: format!("{}#2", first.address),
        at_ms: first.metered_at_ms + 1,
        credential: 2,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    world.cluster.spool().append(further).unwrap();
    world.until("both are known", |row| row.devices == 2).await;
    let mut collector = world.collector(reporter).await;
    collector.sync().unwrap();
    let (epoch, shut_out) = (Epoch(world.row().epoch), DeviceRow { credential: 0, ..first.clone() });
    assert_eq!(read::read_known(&collector.tools, &shut_out, epoch, true).await, TaskOutcome::Silent);
    assert_eq!(server.lock().unwrap().attempts(), 0, "another server may be there");
    read::read_known(&collector.tools, &first, epoch, false).await;
    let (heard, refused) = {
        let server = server.lock().unwrap();
        (server.attempts(), server.refused())
    };
    assert_eq!((heard > 0, refused), (true, 0));
    drop(collector);
    world.end().await;
}

/// One that was set up anew has other users.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_that_a_known_device_does_not_know_any_more_is_told_as_that() {
    let other = |_: &Arc<Credential>| {
        let auth = Some((AuthProtocol::Sha256, "right password"));
        V3TestAgent::reporting(&Arc::new(
            Credential::v3(UsmConfig { user: "other", auth, ..UsmConfig::default() }).unwrap(),
        ))
    };
    let (mut world, _, device, _answering) =
        known_as(other, [127, 77, 24], &["right password"], "right password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    world.collect(reporter).await;
    let told = || {
        let events: Vec<EventRow> = world.cluster.view().all(Table::Events, &[]).unwrap();
        let what = "user meter: was let in before, and is unknown now";
        events.iter().any(|event| event.kind == "needs-credentials" && event.what.contains(what))
    };
    missed(&world, 1).await;
    assert!(!told(), "it may be starting");
    read_again(&world).await;
    assert!(told());
    assert_eq!((device.lock().unwrap().attempts(), world.device().credential), (0, 1));
    world.end().await;
}

/// Devices that left the factory with one engine ID are not one device.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_keeps_its_user_whom_another_one_with_its_engine_id_refuses() {
    let (mut world, _, device, _answering) =
        known([127, 77, 23], &["right password"], "right password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    let mut collector = world.collector(reporter).await;
    collector.sync().unwrap();
    let (started_at, row) = (clock::now(), world.row());
    let refusal = EngineRefusal {
        zone: world.cluster.me().zone.clone(),
        engine: Bytes::from_static(b"\x80\0\x1f\x88sim"),
        user: 0,
        round_ms: u64::MAX,
        settings_index: world.settings_index(),
        reason: "wrong authentication password".into(),
    };
    world.propose(Kind::EngineRefusal(refusal)).await;
    let (epoch, coverage) = (Epoch(row.epoch), Coverage::new(world.unit.prefix().unwrap()));
    let sweep = sweep::UnitSweep::new(&collector.tools, row, epoch, started_at, coverage).unwrap();
    assert_eq!(sweep.run(&collector.tools, &CancellationToken::new()).await, TaskOutcome::Done);
    world.until("told", |row| row.refused == [1]).await;
    assert_eq!((device.lock().unwrap().attempts(), world.device().credential), (0, 1));
    drop(collector);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_device_is_asked_for_by_its_user_only_where_its_own_engine_answers() {
    let (mut world, _, engine, _answering) =
        known([127, 77, 21], &["right password"], "right password").await;
    let reporter = world.commit();
    world.until("known and swept", finished).await;
    let mut collector = world.collector(reporter).await;
    collector.sync().unwrap();
    let (mut device, epoch) = (world.device(), Epoch(world.row().epoch));
    for (id, is_offered) in [("another", false), ("sim", true)] {
        let mut reading = convert::decode(&device.reading).unwrap();
        reading.facts.engine_id = Some([&b"\x80\0\x1f\x88"[..], id.as_bytes()].concat());
        device.reading = convert::encode(&reading);
        assert_eq!(read::read_known(&collector.tools, &device, epoch, true).await, TaskOutcome::Silent);
        assert_eq!(engine.lock().unwrap().attempts() > 0, is_offered, "{id}");
    }
    drop(collector);
    world.end().await;
}
