//! Tests of the collector on a real single-node cluster.
//!
//! They use loopback addresses that count every packet, and that are silent unless a test answers there.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quire_cluster::StartOptions;
use quire_coordinator::planner::cost::WorkFrequency;
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_device::RefusalExchange as _;
use quire_device::responder::MemoryResponder;
use quire_device::script;
use quire_proto::convert;
use quire_proto::id::{DeviceId, Epoch, Millis, UnitId};
use quire_proto::reading::{Facts, Reading, Via};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Claim, DeviceRow, EngineRefusal, EventRow, Grant, Observation, Plan, Release, Releases, SweepMark,
    UnitRow,
};
use quire_snmp::sim::{V3TestAgent, serve};
use quire_snmp::{AuthProtocol, Credential, SnmpOptions, SnmpRequest, UsmConfig};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::search::sweep;
use super::shared::workload::TaskOutcome;
use super::shared::{credentials, usm_attempts};
use super::*;

mod blocks;
mod communities;
mod cut_short;
mod displaced;
mod follow;
mod multi_device;
mod pause;
mod readers;
mod scopes;
mod turns;
mod users;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Only a hang can make a test wait so long.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// UDP sockets at one port on all host addresses of a /28. They never answer.
struct SilentNetwork {
    port: u16,
    sockets: BTreeMap<u8, UdpSocket>,
}

impl SilentNetwork {
    fn new(net: [u8; 3]) -> SilentNetwork {
        let at = |host, port| SocketAddr::from((Ipv4Addr::new(net[0], net[1], net[2], host), port));
        loop {
            let first = UdpSocket::bind(at(1, 0)).unwrap();
            let port = first.local_addr().unwrap().port();
            let others = (2..15).map(|host| UdpSocket::bind(at(host, port)).map(|socket| (host, socket)));
            // Try another port if this one is in use at one of the addresses.
            let Ok(mut sockets) = others.collect::<Result<BTreeMap<_, _>, _>>() else { continue };

            sockets.insert(1, first);
            sockets.values().for_each(|socket| socket.set_nonblocking(true).unwrap());
            return SilentNetwork { port, sockets };
        }
    }

    /// How many packets each address received since the last call.
    fn packets(&self) -> Vec<usize> {
        let mut bytes = [0; 2048];
        self.sockets
            .values()
            .map(|socket| std::iter::from_fn(|| socket.recv(&mut bytes).ok()).count())
            .collect()
    }

    /// The last bytes of the addresses that received a packet since the last call.
    fn contacted_hosts(&self) -> Vec<u8> {
        self.sockets
            .keys()
            .zip(self.packets())
            .filter(|(_, packets)| *packets > 0)
            .map(|(host, _)| *host)
            .collect()
    }
}

/// Answers the datagrams at a socket until the future is dropped.
async fn answer_at(socket: UdpSocket, mut answer: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
    let mut datagram = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
        if let Some(answer) = answer(&datagram[..length]) {
            socket.send_to(&answer, from).await.unwrap();
        }
    }
}

/// A single-node cluster with one unit, and the collector's tasks once they are started.
struct Fixture {
    _dir: TempDir,
    cluster: Cluster,
    unit: UnitId,
    stop: CancellationToken,
    tasks: JoinSet<anyhow::Result<()>>,
    /// Short by default, because most tests wait for silent addresses.
    snmp_timeout: Duration,
}

impl Fixture {
    async fn new(prefix: &str, settings: &str) -> Fixture {
        Fixture::in_segment(prefix, prefix, settings).await
    }

    /// The unit is a part of a larger network.
    async fn in_segment(prefix: &str, segment: &str, settings: &str) -> Fixture {
        let dir = TempDir::new().unwrap();
        let listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let data_dir = dir.path().join("n1");
        let start = StartOptions { data_dir, name: Some("n1".into()), listen, ..StartOptions::default() };
        let cluster = Cluster::init(start, "site").await.unwrap();

        let unit = UnitId::new("any", prefix.parse().unwrap());
        let fixture = Fixture {
            _dir: dir,
            cluster,
            unit,
            stop: CancellationToken::new(),
            tasks: JoinSet::new(),
            snmp_timeout: Duration::from_millis(500),
        };
        fixture.apply_settings(settings).await;

        let claim = Kind::Claim(Claim { node: 1, ..Claim::default() });
        let Some(Answer::Epoch(claim)) = fixture.propose(claim).await else { panic!("no claim") };
        let grant = Grant {
            unit: fixture.unit.to_string(),
            node: 1,
            zone: "any".into(),
            prefix: prefix.to_owned(),
            segment: segment.to_owned(),
            ..Grant::default()
        };
        fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
        fixture
    }

    async fn propose(&self, kind: Kind) -> Option<Answer> {
        self.cluster.propose(kind, WAIT_TIMEOUT).await.unwrap().result
    }

    async fn apply_settings(&self, settings: &str) {
        let (command, _) = self.cluster.seal_settings(settings, "test").unwrap();
        self.propose(Kind::PutSettings(command)).await;
    }

    fn unit_row(&self) -> UnitRow {
        rows::unit(&self.cluster.view(), &self.unit).unwrap().unwrap()
    }

    /// The unit's only device.
    fn device(&self) -> DeviceRow {
        let mut devices = Vec::new();
        let prefix = self.unit.prefix().unwrap();
        rows::devices_in(&self.cluster.view(), "any", prefix, |row| {
            devices.push(row);
            true
        })
        .unwrap();
        devices.pop().unwrap()
    }

    fn settings_index(&self) -> u64 {
        rows::meta(&self.cluster.view()).unwrap().settings_index
    }

    /// Starts the task that commits the spool, and returns the reporter that fills it.
    fn start_reporter(&mut self) -> Reporter {
        let (reporter, committer) = Reporter::new(Arc::new(self.cluster.clone()));
        self.tasks.spawn(committer.run(self.stop.clone()));
        reporter
    }

    async fn start_collector(&mut self, reporter: Reporter) {
        let collector = self.new_collector(reporter).await;
        self.tasks.spawn(collector.run(self.stop.clone()));
    }

    async fn new_collector(&self, reporter: Reporter) -> Collector {
        let snmp = Snmp::bind(SnmpOptions { timeout: self.snmp_timeout, ..SnmpOptions::default() }).await;
        Collector::on_cluster(
            &self.cluster,
            snmp.unwrap(),
            reporter,
            ProfileRegistry::built_in(),
            quire_device::web::browser::Browser::off(),
        )
    }

    /// Waits until the unit's row meets the condition. `what` describes it for the failure message.
    async fn wait_until(&self, what: &str, condition: impl Fn(&UnitRow) -> bool) {
        let mut changes = self.cluster.changes();
        let waiting = async {
            loop {
                let _ = changes.take();
                if condition(&self.unit_row()) {
                    return;
                }
                changes.changed().await;
            }
        };

        let waited = tokio::time::timeout(HANG_TIMEOUT, waiting).await;
        assert!(waited.is_ok(), "{what}: {:?}", self.unit_row());
    }

    /// Commits a plan that moves the unit to `node`. With `hand_over`, the former owner must release it first.
    async fn grant(&self, node: u64, hand_over: bool) {
        let claim = rows::meta(&self.cluster.view()).unwrap().claim_epoch;
        let UnitRow { unit, zone, prefix, segment, .. } = self.unit_row();
        let grant = Grant { unit, node, zone, prefix, segment, hand_over, ..Grant::default() };
        self.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;
    }

    async fn shutdown(mut self) {
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap().unwrap();
        }
        self.cluster.shutdown().await;
    }
}

fn settings(net: &str, port: u16, more: &str) -> String {
    format!(
        "[discovery]\nsegments = [\"{net}\"]\nport = {port}\n{more}\n[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n"
    )
}

/// Spools a device that was read two hours ago with the first credential, and a sweep of the unit that has just
/// finished. The reading came by SNMPv3 unless `user` is empty. `total` is a counter with its source.
async fn spool_known_device(fixture: &Fixture, address: &str, user: &str, total: Option<(u64, &str)>) {
    let facts = Facts { serial: Some("A1".into()), ..Facts::default() };
    let via = vec![if user.is_empty() { Via::SnmpV2c } else { Via::SnmpV3 }];
    let mut reading = Reading { facts: facts.into(), via, ..Reading::default() };
    reading.counters.total = total.map(|(total, _)| total);
    reading.sources.extend(total.map(|(_, source)| ("counters.total".to_owned(), source.to_owned())));
    spool_old_reading(fixture, address, &reading);
}

fn spool_old_reading(fixture: &Fixture, address: &str, reading: &Reading) {
    let unit = fixture.unit.to_string();
    let epoch = fixture.unit_row().epoch;
    let now = clock::now().0;

    let read = Observation {
        address: address.into(),
        at_ms: now - 2 * 3_600_000,
        credential: 1,
        what: Some(What::Reading(convert::encode(reading))),
        ..Observation::default()
    };

    let settings_index = fixture.settings_index();
    let mark = SweepMark { started_at_ms: now, finished: true, settings_index, ..SweepMark::default() };
    let swept = Observation { at_ms: now, what: Some(What::Sweep(mark)), ..Observation::default() };

    for observation in [read, swept] {
        fixture.cluster.spool().append(Observation { unit: unit.clone(), epoch, ..observation }).unwrap();
    }
}

fn has_first_pass(row: &UnitRow) -> bool {
    row.sweep.as_ref().and_then(|sweep| sweep.passes).is_some_and(|passes| passes.first_done)
}

fn is_swept(row: &UnitRow) -> bool {
    row.sweep.as_ref().is_some_and(|sweep| sweep.finished)
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_resumes_from_its_committed_progress_and_skips_covered_addresses() {
    let net = SilentNetwork::new([127, 77, 0]);
    let mut fixture = Fixture::new("127.77.0.0/28", &settings("127.77.0.0/28", net.port, "")).await;

    let mut bitmap = SweepBitmap::new("127.77.0.0/28".parse().unwrap());
    (1..8).for_each(|host| bitmap.cover(Ipv4Addr::new(127, 77, 0, host).into()));
    let started_at = clock::now().0 - 60_000;
    let mark = SweepMark {
        started_at_ms: started_at,
        total: 14,
        done: 7,
        responders: 5,
        covered: Bytes::from(bitmap.take_mark()),
        settings_index: fixture.settings_index(),
        ..SweepMark::default()
    };
    let unit = fixture.unit.to_string();
    let epoch = fixture.unit_row().epoch;
    let what = Some(What::Sweep(mark));
    let observation = Observation { unit, epoch, at_ms: clock::now().0, what, ..Observation::default() };
    fixture.cluster.spool().append(observation).unwrap();
    let reporter = fixture.start_reporter();
    fixture.wait_until("the mark to be committed", |row| row.sweep.is_some()).await;

    fixture.start_collector(reporter).await;
    fixture.wait_until("swept", is_swept).await;

    assert_eq!(net.contacted_hosts(), (8..15).collect::<Vec<_>>(), "covered addresses are not probed again");
    let sweep = fixture.unit_row().sweep.unwrap();
    assert_eq!((sweep.started_at_ms, sweep.done, sweep.responders), (started_at, 14, 5));
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusion_added_during_a_sweep_is_honoured() {
    let net = SilentNetwork::new([127, 77, 1]);
    // Fifty-six packets take some six seconds.
    let slow = settings("127.77.1.0/28", net.port, "rate = 10");
    let mut fixture = Fixture::new("127.77.1.0/28", &slow).await;
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
    fixture.wait_until("begun", |row| row.sweep.is_some()).await;

    fixture
        .apply_settings(&settings("127.77.1.0/28", net.port, "rate = 10\nexclude = [\"127.77.1.8/29\"]"))
        .await;
    let has_new_settings = |row: &UnitRow| row.sweep.as_ref().is_some_and(|sweep| sweep.total == 7);
    fixture.wait_until("resumed", has_new_settings).await;
    let _ = net.contacted_hosts();
    fixture.wait_until("swept", |row| has_new_settings(row) && is_swept(row)).await;

    assert_eq!(net.contacted_hosts(), (1..8).collect::<Vec<_>>());
    assert_eq!(fixture.unit_row().sweep.unwrap().total, 7);
    fixture.shutdown().await;
}

/// 127.77.11.4/30 is one of the prefixes that the range consists of.
#[tokio::test(flavor = "multi_thread")]
async fn sweep_of_a_configured_range_probes_the_first_and_last_address_of_a_subnet_in_it() {
    let net = SilentNetwork::new([127, 77, 11]);
    let mut fixture = Fixture::new("127.77.11.4/30", &settings("127.77.11.3-8", net.port, "")).await;
    let reporter = fixture.start_reporter();

    fixture.start_collector(reporter).await;
    fixture.wait_until("swept", is_swept).await;

    assert_eq!(net.contacted_hosts(), [4, 5, 6, 7]);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_address_exclusion_aborts_web_page_renders_running_for_other_nodes() {
    let net = SilentNetwork::new([127, 77, 5]);
    let mut fixture = Fixture::new("127.77.5.0/28", &settings("127.77.5.0/28", net.port, "")).await;
    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;

    collector.reader.renders.spawn(async { panic!("a hostile page") });
    let (alive, aborted) = tokio::sync::oneshot::channel::<()>();
    collector.reader.renders.spawn(async move {
        std::future::pending::<()>().await;
        drop(alive);
    });
    fixture.tasks.spawn(collector.run(fixture.stop.clone()));
    fixture.wait_until("begun", |row| row.sweep.is_some()).await;

    fixture.apply_settings(&settings("127.77.5.0/28", net.port, "exclude = [\"127.77.5.8/29\"]")).await;
    assert!(tokio::time::timeout(HANG_TIMEOUT, aborted).await.unwrap().is_err());

    // The collector survives both the panic and the abort.
    let has_new_settings = |row: &UnitRow| row.sweep.as_ref().is_some_and(|sweep| sweep.total == 7);
    fixture.wait_until("swept", |row| has_new_settings(row) && is_swept(row)).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_stops_when_its_address_range_is_reassigned_and_resumes_when_granted_back() {
    let net = SilentNetwork::new([127, 77, 2]);
    let slow = settings("127.77.2.0/28", net.port, "rate = 10");
    let mut fixture = Fixture::new("127.77.2.0/28", &slow).await;
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
    fixture.wait_until("begun", |row| row.sweep.is_some()).await;

    let row = fixture.unit_row();
    fixture.grant(9, false).await;
    // The unit comes back at once. If the sweep under the old grant still ran, it would block the new one until its
    // end.
    fixture.grant(1, false).await;
    let epoch = fixture.unit_row().epoch;
    let begun = row.sweep.unwrap().started_at_ms;
    fixture
        .wait_until("goes on under the new grant", |row| row.marked_at_ms > begun && row.epoch == epoch)
        .await;
    fixture.wait_until("swept", is_swept).await;

    let sweep = fixture.unit_row().sweep.unwrap();
    assert_eq!((sweep.started_at_ms, sweep.done), (begun, 14));
    assert!(Millis(fixture.unit_row().swept_at_ms) > Millis(begun));
    assert_eq!(net.contacted_hosts(), (1..15).collect::<Vec<_>>());
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_of_a_handed_over_address_range_waits_for_the_former_owners_release() {
    let net = SilentNetwork::new([127, 77, 3]);
    let slow = settings("127.77.3.0/28", net.port, "rate = 10");
    let mut fixture = Fixture::new("127.77.3.0/28", &slow).await;

    // The unit comes from a live node that has not released it.
    fixture.grant(9, false).await;
    fixture.grant(1, true).await;
    assert_eq!((fixture.unit_row().node, fixture.unit_row().from), (1, 9));
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
    // Another commit gives the collector time to see the grant.
    fixture.apply_settings(&settings("127.77.3.0/28", net.port, "rate = 20")).await;
    assert!(fixture.unit_row().sweep.is_none() && net.contacted_hosts().is_empty());

    let unit = fixture.unit.to_string();
    let epoch = fixture.unit_row().epoch;
    fixture.propose(Kind::Release(Releases { releases: vec![Release { unit, epoch }] })).await;
    fixture.wait_until("begun", |row| row.sweep.is_some()).await;

    // The unit moves on, and this node releases it once its sweep has stopped.
    fixture.grant(9, true).await;
    fixture.wait_until("let go of", |row| row.node == 9 && row.from == 0).await;

    let _ = net.contacted_hosts();
    fixture.grant(1, false).await;
    fixture.wait_until("swept", is_swept).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn device_read_sends_an_unproven_snmpv3_users_password_only_once() {
    let right = UsmConfig {
        user: "meter",
        auth: Some((AuthProtocol::Sha256, "right password")),
        ..UsmConfig::default()
    };
    let mut agent = V3TestAgent::new(&Arc::new(Credential::v3(right).unwrap()));
    let socket = tokio::net::UdpSocket::bind("127.77.4.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();

    let settings = format!(
        "[discovery]\nsegments = [\"127.77.4.0/28\"]\nport = {}\n[[snmp]]\nversion = \"3\"\nuser = \"meter\"\n\
         auth = \"sha256\"\nauth_pass = \"wrong password\"\npermission = \"test\"\n",
        at.port()
    );
    let mut fixture = Fixture::new("127.77.4.0/28", &settings).await;
    spool_known_device(&fixture, &at.to_string(), "meter", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;

    fixture.start_collector(reporter).await;
    let device = || fixture.device();
    let answering = async {
        let mut datagram = [0; 2048];
        loop {
            let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
            if let Some(answer) = agent.answer(&datagram[..length]) {
                socket.send_to(&answer, from).await.unwrap();
            }
        }
    };

    let mut changes = fixture.cluster.changes();
    let missed = async {
        while device().misses == 0 {
            changes.changed().await;
            let _ = changes.take();
        }
    };
    let read = async {
        tokio::select! { () = missed => (), () = answering => () }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", device());

    assert_eq!((device().misses, agent.attempts()), (1, 1));
    fixture.shutdown().await;
}

/// A router has many addresses, and each login that it refuses counts towards locking the user.
#[tokio::test(flavor = "multi_thread")]
async fn snmpv3_user_is_tried_once_at_an_engine_with_many_addresses() {
    const USER: &str = "stranger";
    let other = UsmConfig {
        user: USER,
        auth: Some((AuthProtocol::Sha256, "other password")),
        ..UsmConfig::default()
    };
    let engine = Arc::new(Mutex::new(V3TestAgent::reporting(&Arc::new(Credential::v3(other).unwrap()))));
    let logins = Arc::new(AtomicU32::new(0));

    let net = SilentNetwork::new([127, 77, 8]);
    let settings = format!(
        "[discovery]\nsegments = [\"127.77.8.0/28\"]\nport = {}\n[[snmp]]\nversion = \"3\"\nuser = \"{USER}\"\n\
         auth = \"sha256\"\nauth_pass = \"any password\"\npermission = \"test\"\n",
        net.port
    );
    let mut fixture = Fixture::new("127.77.8.0/28", &settings).await;
    fixture.snmp_timeout = WAIT_TIMEOUT;

    let mut servers = JoinSet::<()>::new();
    for socket in net.sockets.into_values() {
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let engine = engine.clone();
        let logins = logins.clone();
        servers.spawn(async move {
            let mut datagram = [0; 2048];
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                let names_user = datagram[..length].windows(USER.len()).any(|part| part == USER.as_bytes());
                logins.fetch_add(u32::from(names_user), Ordering::Relaxed);
                let answer = engine.lock().unwrap().answer(&datagram[..length]);
                socket.send_to(&answer.unwrap(), from).await.unwrap();
            }
        });
    }

    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
    fixture.wait_until("swept", is_swept).await;

    assert_eq!(logins.load(Ordering::Relaxed), 1);
    let sweep = fixture.unit_row().sweep.unwrap();
    assert_eq!((sweep.done, sweep.responders), (14, 14));

    let events: Vec<EventRow> = fixture.cluster.view().all(Table::Events, &[]).unwrap();
    let count_events = |what: &str| events.iter().filter(|event| event.what.contains(what)).count();
    let refused = count_events("user stranger: wrong authentication password");
    let skipped =
        count_events("shows the same engine ID and refuses the user: wrong authentication password");
    assert_eq!((events.len(), refused, skipped), (14, 1, 13), "{events:?}");

    // The refusal is committed for the other nodes in the background.
    let mut changes = fixture.cluster.changes();
    let refusal = async {
        loop {
            let _ = changes.take();
            if let Some(refusal) =
                fixture.cluster.view().all::<EngineRefusal>(Table::Engines, &[]).unwrap().pop()
            {
                return refusal;
            }
            changes.changed().await;
        }
    };
    let refusal = tokio::time::timeout(HANG_TIMEOUT, refusal).await.unwrap();

    let reason = |user| {
        let sought = EngineRefusal { zone: String::new(), reason: String::new(), user, ..refusal.clone() };
        usm_attempts::ReplicatedRefusals(Arc::new(fixture.cluster.clone())).known_refusal(sought)
    };
    assert_eq!((reason(0).as_deref(), reason(1)), (Some("wrong authentication password"), None));
    fixture.shutdown().await;
}

/// The OID of the counter block that the Brother profile reads.
const BLOCK: &str = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0";

/// Reads a Brother whose last `total` came from [`BLOCK`], and whose standard total is 900. The request for the block
/// now gets no answer if `is_lost`; otherwise the device has no block. Returns the reason why the reading has no
/// total.
async fn read_without_block(total: u64, is_lost: bool) -> String {
    let printer = MemoryResponder::parse(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|A1\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n",
    );
    let socket = tokio::net::UdpSocket::bind("127.77.7.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();

    let mut fixture = Fixture::new("127.77.7.0/28", &settings("127.77.7.0/28", at.port(), "")).await;
    spool_known_device(&fixture, &at.to_string(), "", Some((total, BLOCK))).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let before = fixture.device();

    fixture.start_collector(reporter).await;
    let is_dropped = |request: &SnmpRequest| {
        is_lost && matches!(request, SnmpRequest::Get(oids) if oids.contains(&BLOCK.parse().unwrap()))
    };
    let answering = async {
        let mut datagram = [0; 2048];
        loop {
            let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
            let answer = |request: &SnmpRequest| (!is_dropped(request)).then(|| printer.answer(request));
            if let Some(answer) = serve(&datagram[..length], answer) {
                socket.send_to(&answer, from).await.unwrap();
            }
        }
    };

    let mut changes = fixture.cluster.changes();
    let metered = async {
        while fixture.device().metered_at_ms == before.metered_at_ms {
            changes.changed().await;
            let _ = changes.take();
        }
    };
    let read = async {
        tokio::select! { () = metered => (), () = answering => () }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", fixture.device());

    let device = fixture.device();
    let reading = convert::decode(&device.reading).unwrap();
    let others: Vec<_> = reading.others.iter().map(|other| (&*other.field, other.value)).collect();
    assert_eq!((reading.counters.total, others), (None, vec![("counters.total", 900)]), "{reading:?}");
    assert_eq!(device.meters, before.meters);
    fixture.shutdown().await;
    reading.others[0].why.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_omits_a_fallback_page_total_when_the_usual_counter_source_is_missing() {
    assert!(read_without_block(300, true).await.contains("failed in this read"));
    assert!(read_without_block(1_000, false).await.contains("lower than before"));
}

#[tokio::test(flavor = "multi_thread")]
async fn time_waiting_for_silent_devices_is_not_counted_in_an_address_ranges_cost() {
    let mut fixture = Fixture::new("127.77.6.0/28", &settings("127.77.6.0/28", 161, "")).await;
    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    let unit = fixture.unit.clone();
    let row = UnitRow { cost: 1, ..fixture.unit_row() };
    let device = DeviceId::from("a".to_owned());
    let mut cost_after = |outcome: TaskOutcome| {
        let started_at = clock::monotonic().checked_sub(Duration::from_secs(9)).unwrap();
        for _ in 0..100 {
            let stop = CancellationToken::new();
            let unit = unit.clone();
            let running = read::ScheduledRead { stop, peer: None, unit, started_at, measures_cost: true };
            collector.reader.reads.insert(device.clone(), running);
            collector.reader.finish_read(&mut collector.work, &device, outcome);
        }
        let frequency = WorkFrequency { reads_a_day: 24.0, sweeps_a_day: 1.0 };
        collector.work.costs.changed_costs(|_| Some((&row, 1)), frequency)[0].cost
    };

    let silent = cost_after(TaskOutcome::Silent);
    let working = cost_after(TaskOutcome::Done);

    assert!(silent + 100_000 < working, "{silent} {working}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn collector_fails_when_its_snmp_engine_has_ended() {
    let mut fixture = Fixture::new("127.77.17.0/28", &settings("127.77.17.0/28", 161, "")).await;
    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;

    let runtime = tokio::runtime::Runtime::new().unwrap();
    collector.work.context.snmp = runtime.spawn(Snmp::bind(SnmpOptions::default())).await.unwrap().unwrap();
    runtime.shutdown_background();

    let result = tokio::time::timeout(HANG_TIMEOUT, collector.run(CancellationToken::new())).await;
    assert!(result.unwrap().is_err());
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_sweep_of_an_address_range_with_recent_devices_ends_as_silent() {
    let net = SilentNetwork::new([127, 77, 10]);
    let mut fixture = Fixture::new("127.77.10.0/28", &settings("127.77.10.0/28", net.port, "")).await;
    spool_known_device(&fixture, &format!("127.77.10.1:{}", net.port), "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();

    let started_at = clock::now();
    for (outcome, packets) in [(TaskOutcome::FirstPass, 1), (TaskOutcome::Silent, 5)] {
        let row = fixture.unit_row();
        let bitmap = SweepBitmap::new(fixture.unit.prefix().unwrap());
        let epoch = Epoch(row.epoch);
        let sweep = sweep::UnitSweep::new(&collector.work.context, row, epoch, started_at, bitmap).unwrap();

        assert_eq!(sweep.run(&collector.work.context, &CancellationToken::new()).await, outcome);
        assert_eq!(net.packets(), [packets; 14]);
        fixture.wait_until("the first pass to be committed", has_first_pass).await;
    }

    drop(collector);
    fixture.shutdown().await;
}
