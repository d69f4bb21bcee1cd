//! Tests of this node's turns in another node's range.

use prost::Message as _;
use quire_coordinator::store::search_log;
use quire_proto::store::{Heard, Record};

use super::*;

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

/// Makes this node one that the leader hears, and starts its collector beside the empty sweep of node 9.
async fn start_beside_owner(fixture: &mut Fixture) {
    commit_empty_sweep(fixture).await;

    let renews = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    let heard = vec![Heard { node: 1, ..Heard::default() }];
    fixture.propose(Kind::Claim(Claim { node: 1, renews, heard, ..Claim::default() })).await;

    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn survey_finds_the_printer_that_the_owner_missed_and_tries_a_refused_user_once() {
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
        auth: Some((AuthProtocol::Sha256, "another password")),
        ..UsmConfig::default()
    };
    let mut engine = V3TestAgent::reporting(&Arc::new(Credential::v3(user).unwrap()));

    let mut fixture = Fixture::new(NET, &text).await;
    start_beside_owner(&mut fixture).await;
    let before = fixture.unit_row();

    let swept = fixture.wait_until("surveyed", |row| search_log::entry(row, 1).searched_at_ms > 0);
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
    assert_eq!((engine.attempts(), fixture.unit_row().tried.len()), (1, 1));
    assert_eq!(fixture.unit_row().sweep, before.sweep);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn survey_of_a_silent_range_probes_only_its_first_and_last_host() {
    let net = SilentNetwork::new([127, 77, 14]);
    // Every node searches all of a tiny network that has no printer.
    let text = settings("127.77.14.0/28", net.port, "ping = false\nexclude = ['127.77.14.15']");
    let mut fixture = Fixture::in_segment("127.77.14.0/28", "127.77.8.0/21", &text).await;
    start_beside_owner(&mut fixture).await;

    fixture.wait_until("surveyed", |row| search_log::entry(row, 1).round_ms > 0).await;
    assert_eq!(net.contacted_hosts(), [1, 14]);
    fixture.shutdown().await;
}
