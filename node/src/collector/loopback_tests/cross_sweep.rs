//! Tests of cross-sweeps of another node's unit.

use prost::Message as _;
use quire_coordinator::planner::CROSS_SWEEP_PERIOD_MS;
use quire_proto::store::Record;

use super::*;
use crate::collector::search::cross_sweep::CrossSweeps;

const NET: &str = "127.77.13.0/28";
const USER: &str = "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\n\
                    auth_pass = \"right password\"\npermission = \"test\"\n";

/// Gives the unit to node 9 and commits a sweep that found nothing, as behind a firewall.
async fn commit_empty_sweep(fixture: &Fixture) {
    fixture.grant(9, false).await;

    let unit = fixture.unit.to_string();
    let epoch = fixture.unit_row().epoch;
    let now = clock::now().0;
    let mark = SweepMark { started_at_ms: now, finished: true, ..SweepMark::default() };
    let what = Some(What::Sweep(mark));
    let swept = Observation { seq: 1, unit, epoch, at_ms: now, what, ..Observation::default() };
    let observations = vec![swept.encode_to_vec().into()];
    fixture.propose(Kind::Record(Record { node: 9, observations })).await;
    assert!(is_swept(&fixture.unit_row()));
}

/// A collector that may cross-sweep the unit, in which its owner found nothing.
async fn cross_sweeper(fixture: &mut Fixture) -> Collector {
    commit_empty_sweep(fixture).await;

    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    let mut status = fixture.cluster.watch_status();
    status.wait_for(|now| now.quorum).await.unwrap();
    collector.sync().unwrap();
    collector
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_of_another_nodes_range_finds_missed_devices_and_tries_no_snmpv3_user() {
    let mut net = SilentNetwork::new([127, 77, 13]);
    let [open, closed] = [1, 2].map(|host| net.sockets.remove(&host).unwrap());
    let text = settings(NET, net.port, "") + USER;
    // Close the sockets of the other addresses.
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

    let mut fixture = Fixture::new(NET, &text).await;
    let mut collector = cross_sweeper(&mut fixture).await;
    let before = fixture.unit_row();
    collector.searcher.start_cross_sweep(&collector.work, clock::now());
    assert!(collector.searcher.cross_sweeps.task.is_empty(), "its owner comes first");

    collector.searcher.cross_sweeps = CrossSweeps::new();
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);
    collector.searcher.start_cross_sweep(&collector.work, tomorrow);

    let swept = async {
        let outcome = collector.searcher.cross_sweeps.task.join_next().await.unwrap().unwrap();
        assert_eq!(outcome, TaskOutcome::Done);
        collector.searcher.cross_sweeps.finish(outcome);
        fixture.wait_until("reported", |row| row.devices == 1 && row.refused == [2]).await;
    };
    let swept = async {
        tokio::select! {
            () = swept => (),
            () = answer_at(open, |datagram| serve(datagram, |request| Some(printer.answer(request)))) => (),
            () = answer_at(closed, |datagram| engine.answer(datagram)) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, swept).await.is_ok(), "{:?}", fixture.unit_row());

    let device = fixture.device();
    assert_eq!((device.node, device.unit, device.misses), (1, fixture.unit.to_string(), 0));
    assert_eq!(engine.attempts(), 0, "only the owner may try users");
    assert_eq!(fixture.unit_row().sweep, before.sweep, "only the owner reports progress");

    collector.searcher.start_cross_sweep(&collector.work, Millis(tomorrow.0 + CROSS_SWEEP_PERIOD_MS));
    assert!(collector.searcher.cross_sweeps.task.is_empty(), "the unit has a known device now");
    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_of_another_nodes_range_stops_when_the_settings_or_its_owner_change() {
    let net = SilentNetwork::new([127, 77, 14]);
    // At one packet a second it takes longer than the test.
    let text = |more: &str| settings("127.77.14.0/28", net.port, &format!("rate = 1\n{more}"));
    let mut fixture = Fixture::new("127.77.14.0/28", &text("")).await;
    let mut collector = cross_sweeper(&mut fixture).await;
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);

    for changed in ["settings", "grant"] {
        collector.searcher.start_cross_sweep(&collector.work, tomorrow);
        match changed {
            "settings" => fixture.apply_settings(&text("exclude = [\"127.77.14.8/29\"]")).await,
            _ => fixture.grant(1, false).await,
        }
        collector.sync().unwrap();

        let outcome = tokio::time::timeout(HANG_TIMEOUT, collector.searcher.cross_sweeps.task.join_next())
            .await
            .unwrap();
        assert_eq!(outcome.unwrap().unwrap(), TaskOutcome::Stopped, "{changed}");
        collector.searcher.cross_sweeps.finish(TaskOutcome::Stopped);
    }

    collector.searcher.start_cross_sweep(&collector.work, tomorrow);
    assert!(collector.searcher.cross_sweeps.task.is_empty(), "the unit is its own now");
    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_of_another_nodes_range_stops_when_a_sweep_of_an_own_range_starts() {
    let net = SilentNetwork::new([127, 77, 16]);
    // At one packet a second it takes longer than the test.
    let mut fixture = Fixture::new("127.77.16.0/28", &settings("127.77.16.0/28", net.port, "rate = 1")).await;
    let mut collector = cross_sweeper(&mut fixture).await;
    let tomorrow = Millis(clock::now().0 + rows::DAY_MS);
    collector.searcher.start_cross_sweep(&collector.work, tomorrow);
    assert!(!collector.searcher.cross_sweeps.task.is_empty());

    let own = "127.77.16.16/28";
    let grant = Grant {
        unit: format!("any:{own}"),
        node: 1,
        zone: "any".into(),
        prefix: own.into(),
        segment: own.into(),
        ..Grant::default()
    };
    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
    collector.sync().unwrap();
    collector.start_due();

    let outcome =
        tokio::time::timeout(HANG_TIMEOUT, collector.searcher.cross_sweeps.task.join_next()).await.unwrap();
    assert_eq!(outcome.unwrap().unwrap(), TaskOutcome::Stopped);
    collector.searcher.cross_sweeps.finish(TaskOutcome::Stopped);

    collector.searcher.start_cross_sweep(&collector.work, tomorrow);
    assert!(collector.searcher.cross_sweeps.task.is_empty(), "not before that sweep has ended");
    drop(collector);
    fixture.shutdown().await;
}
