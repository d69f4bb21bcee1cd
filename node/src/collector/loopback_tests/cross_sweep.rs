//! Tests of cross-sweeps of another node's unit.

use prost::Message as _;
use quire_coordinator::planner::CROSS_SWEEP_PERIOD_MS;
use quire_proto::store::Record;

use super::*;

const NET: &str = "127.77.13.0/28";
const USER: &str = "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\n\
                    auth_pass = \"right password\"\npermission = \"test\"\n";

/// The unit is swept by node 9, whom a firewall lets reach nobody there.
async fn swept_in_vain(world: &Fixture) {
    world.grant(9, false).await;
    let (unit, epoch, now) = (world.unit.to_string(), world.row().epoch, clock::now().0);
    let mark = SweepMark { started_at_ms: now, finished: true, ..SweepMark::default() };
    let what = Some(What::Sweep(mark));
    let swept = Observation { seq: 1, unit, epoch, at_ms: now, what, ..Observation::default() };
    let observations = vec![swept.encode_to_vec().into()];
    world.propose(Kind::Record(Record { node: 9, observations })).await;
    assert!(finished(&world.row()));
}

/// Who may visit the unit, which was swept in vain.
async fn visitor(world: &mut Fixture) -> Collector {
    swept_in_vain(world).await;
    let reporter = world.commit();
    let mut collector = world.collector(reporter).await;
    let mut standing = world.cluster.watch_status();
    standing.wait_for(|now| now.quorum).await.unwrap();
    collector.sync().unwrap();
    collector
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visit_finds_whom_the_owner_does_not_hear_and_tries_no_user() {
    let mut net = SilentNetwork::new([127, 77, 13]);
    let [open, closed] = [1, 2].map(|host| net.sockets.remove(&host).unwrap());
    let text = settings(NET, net.port, "") + USER;
    // At the other addresses nobody listens.
    drop(net);
    let printer = MemoryResponder::parse(
        "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|A1\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n",
    );
    let user = UsmConfig {
        user: "meter",
        auth: Some((AuthProtocol::Sha256, "right password")),
        ..UsmConfig::default()
    };
    let mut engine = V3TestAgent::reporting(&Arc::new(Credential::v3(user).unwrap()));

    let mut world = Fixture::new(NET, &text).await;
    let mut collector = visitor(&mut world).await;
    let before = world.row();
    collector.start_cross_sweep(clock::now());
    assert!(collector.cross_sweeps.task.is_empty(), "its owner comes first");
    collector.cross_sweeps = CrossSweeps::new();
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);
    collector.start_cross_sweep(tomorrow);

    let visited = async {
        let ended = collector.cross_sweeps.task.join_next().await.unwrap().unwrap();
        assert_eq!(ended, TaskOutcome::Done);
        collector.cross_sweeps.finish(ended);
        world.until("reported", |row| row.devices == 1 && row.refused == [2]).await;
    };
    let visited = async {
        tokio::select! {
            () = visited => (),
            () = answer_at(open, |datagram| serve(datagram, |request| Some(printer.answer(request)))) => (),
            () = answer_at(closed, |datagram| engine.answer(datagram)) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, visited).await.is_ok(), "{:?}", world.row());
    let device = world.device();
    assert_eq!((device.node, device.unit, device.misses), (1, world.unit.to_string(), 0));
    assert_eq!(engine.attempts(), 0, "only the owner may try users");
    assert_eq!(world.row().sweep, before.sweep, "and tell how far it is");

    collector.start_cross_sweep(Millis(tomorrow.0 + CROSS_SWEEP_PERIOD_MS));
    assert!(collector.cross_sweeps.task.is_empty(), "somebody is known there now");
    drop(collector);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visit_ends_with_the_grant_and_the_settings_that_it_is_based_on() {
    let net = SilentNetwork::new([127, 77, 14]);
    // At one packet a second it takes longer than the test.
    let text = |more: &str| settings("127.77.14.0/28", net.port, &format!("rate = 1\n{more}"));
    let mut world = Fixture::new("127.77.14.0/28", &text("")).await;
    let mut collector = visitor(&mut world).await;
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);
    for changed in ["settings", "grant"] {
        collector.start_cross_sweep(tomorrow);
        match changed {
            "settings" => world.apply(&text("exclude = [\"127.77.14.8/29\"]")).await,
            _ => world.grant(1, false).await,
        }
        collector.sync().unwrap();
        let ended =
            tokio::time::timeout(HANG_TIMEOUT, collector.cross_sweeps.task.join_next()).await.unwrap();
        assert_eq!(ended.unwrap().unwrap(), TaskOutcome::Stopped, "{changed}");
        collector.cross_sweeps.finish(TaskOutcome::Stopped);
    }
    collector.start_cross_sweep(tomorrow);
    assert!(collector.cross_sweeps.task.is_empty(), "the unit is its own now");
    drop(collector);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visit_makes_way_for_a_sweep_of_an_own_unit() {
    let net = SilentNetwork::new([127, 77, 16]);
    // At one packet a second it takes longer than the test.
    let mut world = Fixture::new("127.77.16.0/28", &settings("127.77.16.0/28", net.port, "rate = 1")).await;
    let mut collector = visitor(&mut world).await;
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);
    collector.start_cross_sweep(tomorrow);
    assert!(!collector.cross_sweeps.task.is_empty());

    let own = "127.77.16.16/28";
    let (unit, zone, prefix, segment) = (format!("any:{own}"), "any".into(), own.into(), own.into());
    let grant = Grant { unit, node: 1, zone, prefix, segment, ..Grant::default() };
    let claim = rows::meta(&world.cluster.view()).unwrap().claim_epoch;
    world.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
    collector.sync().unwrap();
    collector.start_due();
    let ended = tokio::time::timeout(HANG_TIMEOUT, collector.cross_sweeps.task.join_next()).await.unwrap();
    assert_eq!(ended.unwrap().unwrap(), TaskOutcome::Stopped);
    collector.cross_sweeps.finish(TaskOutcome::Stopped);
    collector.start_cross_sweep(tomorrow);
    assert!(collector.cross_sweeps.task.is_empty(), "not before that sweep has ended");
    drop(collector);
    world.end().await;
}
