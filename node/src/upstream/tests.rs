//! Tests of the upstream link, with a one-node cluster and a mock Web Admin that each test scripts.

mod markers;
mod proxy;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use prost::Message as _;
use quire_cluster::net::route::SERVER_NAME;
use quire_cluster::test_support::init;
use quire_cluster::tls::{Acceptor, CertNames, ClusterCa, TlsKeyPair};
use quire_cluster::{SettingsChange, SettingsOrigin};
use quire_coordinator::alert;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{Table, TableRead as _};
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading, Via};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Alert, AlertChange, Claim, CreateToken, Grant, Join, Member, Observation, OutboxEntry, Plan, PutSettings,
    Record, SetUpstreamMode, UpstreamIdentity,
};
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::job::What as JobWhat;
use quire_proto::upstream::link_server::{Link as Service, LinkServer};
use quire_proto::upstream::to_site::What as Down;
use quire_proto::upstream::{FromSite, Job, JobResult, Received, Refused, Signed, ToSite, Welcome};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::read_now::READ_TIMEOUT;

/// The site's messages, and the sender for the Web Admin's.
type Stream = (Streaming<FromSite>, mpsc::Sender<Result<ToSite, Status>>);

/// Passes every stream to the test.
struct MockWebAdmin(mpsc::Sender<Stream>);

#[tonic::async_trait]
impl Service for MockWebAdmin {
    type StreamStream = ReceiverStream<Result<ToSite, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<FromSite>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let (answers, stream) = mpsc::channel(8);
        let passed = self.0.send((request.into_inner(), answers)).await;
        passed.map_err(|_| Status::cancelled("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

fn to_site(what: Down) -> Result<ToSite, Status> {
    Ok(ToSite { what: Some(what), ..ToSite::default() })
}

/// Accepts the next stream and sends it a default welcome.
async fn accept_and_welcome(streams: &mut mpsc::Receiver<Stream>) -> Stream {
    let (input, answers) = streams.recv().await.unwrap();
    answers.send(to_site(Down::Welcome(Welcome::default()))).await.unwrap();
    (input, answers)
}

/// Confirms delta batches until a job's result arrives, which waits for that.
async fn next_job_result((input, answers): &mut Stream) -> JobResult {
    loop {
        match input.message().await.unwrap().unwrap().what {
            Some(Up::JobResult(result)) => return result,
            Some(Up::DeltaBatch(batch)) => {
                let through = batch.first_seq + batch.entries.len() as u64 - 1;
                answers.send(to_site(Down::Received(Received { through }))).await.unwrap();
            }
            _ => {}
        }
    }
}

async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
    cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
}

/// Starts a mock Web Admin, and a node that is enrolled there and holds a claim. Returns the mock's incoming streams
/// too.
async fn start_enrolled_node(dir: &TempDir) -> (UpstreamContext, Epoch, mpsc::Receiver<Stream>) {
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    let cluster = init(dir, "n1").await;

    let authority = ClusterCa::generate("web admin").unwrap();
    let sign = |key: &TlsKeyPair, name: &str| {
        let names = CertNames { common_name: name.into(), dns: name.into(), uri: format!("quire://{name}") };
        let until = "2100-01-01T00:00:00Z".parse().unwrap();
        authority.sign(&key.signing_request(name).unwrap(), &names, until).unwrap()
    };
    let key = TlsKeyPair::generate().unwrap();
    let identity = TlsIdentity::new(&[&sign(&key, SERVER_NAME), authority.certificate()], &key).unwrap();
    let acceptor = Acceptor::new(identity, TrustStore::new(&[authority.certificate()]).unwrap());

    let listener = TcpListener::bind(loopback).await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let incoming = futures::stream::unfold((listener, acceptor), |(listener, acceptor)| async move {
        let (stream, _) = listener.accept().await.ok()?;
        let stream = acceptor.accept(stream).await.map_err(io::Error::other);
        Some((stream, (listener, acceptor)))
    });
    let (stream_sender, streams) = mpsc::channel(1);
    let link = LinkServer::new(MockWebAdmin(stream_sender))
        .accept_compressed(tonic::codec::CompressionEncoding::Zstd);
    let server = tonic::transport::Server::builder().add_service(link);
    tokio::spawn(async move { server.serve_with_incoming(incoming).await });

    let certificate_der = sign(cluster.upstream_key(), "n1.quire").into();
    let enroll = Enroll {
        url,
        ca_certificate_der: authority.certificate().to_vec().into(),
        identities: vec![UpstreamIdentity { node: 1, certificate_der }],
        ..Enroll::default()
    };
    propose(&cluster, Kind::Enroll(enroll)).await;

    let claim = propose(&cluster, Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
    let Some(Answer::Epoch(epoch)) = claim else { panic!("{claim:?}") };

    let context = UpstreamContext {
        cluster,
        scripts: ProfileRegistry::built_in(),
        chunks: crate::update::ChunkQueue::new(),
        bundler: Arc::new(|| mpsc::channel(1).1),
        console: Arc::new(|_| Box::pin(async { Err("no console".to_owned()) })),
        tested_credentials: super::TestedCredentials::default(),
        sent_report: Arc::default(),
        checks: FindingsCache::new(Arc::new(|| Box::pin(async { Vec::new() }))),
    };
    (context, Epoch(epoch), streams)
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_link_is_refused_only_on_auth_errors_and_keeps_its_state_during_a_retry() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let mut last = Link { state: "connecting".into(), mode: "service".into(), ..Link::default() };

    for (status, state) in [
        (Status::permission_denied("revoked"), "refused"),
        (Status::unavailable("the database failed"), "connecting"),
        (Status::unauthenticated("enrol first"), "refused"),
    ] {
        let why = status.message().to_owned();
        let answer = async {
            let (_input, answers) = streams.recv().await.unwrap();
            let during = link.borrow().clone();
            answers.send(Err(status)).await.unwrap();
            during
        };
        let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
        let (_, during) = tokio::join!(attempt, answer);

        assert_eq!(during, last);
        last = link.borrow().clone();
        assert!(last.state == state && last.detail.contains(&why), "{last:?}");
    }

    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_refusal_reason_from_the_web_admin_is_truncated_in_the_link_state() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);

    let answer = async {
        let (input, answers) = streams.recv().await.unwrap();
        let reason = "gone\n".repeat(600_000);
        answers.send(to_site(Down::Refused(Refused { reason, ..Refused::default() }))).await.unwrap();
        input
    };
    tokio::join!(run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff), answer);

    let link = link.borrow().clone();
    assert!(link.state == "refused" && link.detail.starts_with("gone gone"), "{}", link.detail.len());
    assert!(link.detail.len() < 1_000, "{}", link.detail.len());
    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_link_state_reports_a_leader_without_a_certificate() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, _streams) = start_enrolled_node(&dir).await;
    // The stored enrolment lists no certificates, so committing it again leaves the leader without one.
    let enroll = rows::meta(&context.cluster.view()).unwrap().upstream.unwrap();
    propose(&context.cluster, Kind::Enroll(enroll)).await;

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff).await;

    let link = link.borrow().clone();
    assert!(link.state == "connecting" && link.detail.contains("gave the leader no certificate"), "{link:?}");
    context.cluster.shutdown().await;
}

/// A Web Admin with a full disk behaves like this.
#[tokio::test(flavor = "multi_thread")]
async fn upstream_reconnect_backoff_grows_while_the_web_admin_stores_nothing() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    propose(&context.cluster, reading(1)).await;
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);

    for (failures, welcomes) in [(1, false), (2, true), (3, true)] {
        let admin = async {
            let (mut input, answers) = streams.recv().await.unwrap();
            if welcomes {
                answers.send(to_site(Down::Welcome(Welcome::default()))).await.unwrap();
                while !matches!(input.message().await.unwrap().unwrap().what, Some(Up::Batch(_))) {}
                answers.send(Err(Status::unavailable("the database failed"))).await.unwrap();
            }
            input
        };
        let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
        tokio::join!(attempt, admin);
        assert_eq!((backoff.failures(), link.borrow().state.as_str()), (failures, "connecting"));
    }

    context.cluster.shutdown().await;
}

/// A command that records one more reading, for the outbox.
fn reading(seq: u64) -> Kind {
    reading_of(seq, "CNB1234567", Counters::default())
}

/// A reading of the printer with this serial number, at 127.0.0.9.
fn reading_of(seq: u64, serial: &str, counters: Counters) -> Kind {
    let facts = Facts { serial: Some(serial.into()), model: Some("Laser 400".into()), ..Facts::default() };
    let reading = Reading { facts: facts.into(), counters, via: vec![Via::Usb], ..Reading::default() };
    let observation = Observation {
        seq,
        unit: "any:127.0.0.9/32".into(),
        address: "127.0.0.9:161".into(),
        at_ms: quire_cluster::clock::now().0,
        local: true,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    Kind::Record(Record { node: 1, observations: vec![observation.encode_to_vec().into()] })
}

#[tokio::test(flavor = "multi_thread")]
async fn web_admin_check_in_in_normal_mode_ends_although_new_readings_keep_arriving() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let normal = SetUpstreamMode { mode: "normal".into(), by: "test".into() };
    propose(&context.cluster, Kind::SetUpstreamMode(normal)).await;
    propose(&context.cluster, reading(1)).await;

    let admin = async {
        let (mut input, answers) = accept_and_welcome(&mut streams).await;
        let mut seq = 1;
        while let Ok(Some(message)) = input.message().await {
            let Some(Up::Batch(batch)) = message.what else { continue };
            seq += 1;
            propose(&context.cluster, reading(seq)).await;
            let last = OutboxEntry::decode(batch.entries.last().unwrap().clone()).unwrap();
            let through = last.seq.max(last.superseded_through);
            // The site may have closed the stream meanwhile.
            let _ = answers.send(to_site(Down::Received(Received { through }))).await;
        }
    };

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
    // The timeout only guards against a hang.
    let pause = tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(attempt, admin).0 }).await;

    let next = Duration::from_millis(Settings::default().upstream.check_in_ms);
    assert_eq!(pause.expect("the check-in ends"), next);
    assert_eq!(link.borrow().state, "connected", "until it fails to check in");
    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn link_state_reports_a_web_admin_that_is_ahead_of_the_outbox() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let normal = SetUpstreamMode { mode: "normal".into(), by: "test".into() };
    propose(&context.cluster, Kind::SetUpstreamMode(normal)).await;
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);

    for (through, ahead) in [(0, 0), (900, 900)] {
        let admin = async {
            let (mut input, answers) = streams.recv().await.unwrap();
            let welcome = Welcome { through, ..Welcome::default() };
            answers.send(to_site(Down::Welcome(welcome))).await.unwrap();
            while let Ok(Some(_)) = input.message().await {}
        };
        let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
        tokio::join!(attempt, admin);
        assert_eq!(link.borrow().ahead, ahead, "{:?}", link.borrow());
    }

    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_admin_check_in_succeeds_with_unreadable_settings_of_a_later_version() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let normal = SetUpstreamMode { mode: "normal".into(), by: "test".into() };
    propose(&context.cluster, Kind::SetUpstreamMode(normal)).await;

    let text = "[discovery]\nsegments = [\"10.2.0.0/24\"]\n";
    let (known, _) = context.cluster.seal_settings(text, "test").unwrap();
    let later = PutSettings { toml: format!("{}\n[later]\n", known.toml), ..known };
    propose(&context.cluster, Kind::PutSettings(later)).await;
    assert!(context.cluster.settings().is_err());

    let admin = async {
        let (mut input, _answers) = accept_and_welcome(&mut streams).await;
        while let Ok(Some(_)) = input.message().await {}
    };
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
    let (next, ()) = tokio::join!(attempt, admin);

    assert_eq!(next, Duration::from_millis(Settings::default().upstream.check_in_ms));
    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_or_removal_of_a_member_ends_the_wait_for_the_next_web_admin_check_in() {
    let dir = TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let propose_during_wait = async |command: Kind| {
        let both = async {
            let wait = wait_for_next_attempt(&cluster, Duration::from_secs(3_600));
            let ((), answer) = tokio::join!(wait, propose(&cluster, command));
            answer
        };
        // The timeout only guards against a hang.
        tokio::time::timeout(Duration::from_secs(60), both).await.unwrap()
    };

    let mut joined = Vec::new();
    for (name, address) in [("n2", "127.0.0.1:1"), ("n3", "127.0.0.1:2")] {
        let expires_at_ms = quire_cluster::clock::now().0 + 3_600_000;
        let token = CreateToken { id: name.into(), expires_at_ms, ..CreateToken::default() };
        propose(&cluster, Kind::CreateToken(token)).await;

        let cluster_version = quire_proto::CLUSTER_VERSION;
        let member =
            Member { name: name.into(), address: address.into(), cluster_version, ..Member::default() };
        let answer = propose_during_wait(Kind::Join(Join {
            token_id: name.into(),
            member: Some(member),
            ..Join::default()
        }))
        .await;
        let Some(Answer::Node(id)) = answer else { panic!("{answer:?}") };
        joined.push(id);
    }

    propose_during_wait(Kind::RemoveMember(quire_proto::store::RemoveMember {
        id: joined[0],
        by: "test".into(),
    }))
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_alerts_that_differ_at_the_web_admin_are_sent_after_pending_outbox_entries() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let normal = SetUpstreamMode { mode: "normal".into(), by: "test".into() };
    propose(&context.cluster, Kind::SetUpstreamMode(normal)).await;

    let change = AlertChange {
        rule: "node down".into(),
        subject: "node/2".into(),
        raised: true,
        upstream: true,
        ..AlertChange::default()
    };
    let settings_index = rows::meta(&context.cluster.view()).unwrap().settings_index;
    let raised = Alert { claim: epoch.0, settings_index, changes: vec![change] };
    propose(&context.cluster, Kind::Alert(raised)).await;
    let [id] = &alert::open_upstream_ids(&context.cluster.view()).unwrap()[..] else { panic!("not raised") };

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let local_ids = format!("{id}\n");
    for (remote_ids, expected) in
        [("of a lost day\n", vec!["a batch", id.as_str()]), (local_ids.as_str(), vec![])]
    {
        let admin = async {
            let (mut input, answers) = streams.recv().await.unwrap();
            let open_alerts = digest(&SHA256, remote_ids.as_bytes()).as_ref().to_vec().into();
            let welcome = Welcome { open_alerts, ..Welcome::default() };
            answers.send(to_site(Down::Welcome(welcome))).await.unwrap();

            let mut received = Vec::new();
            while let Ok(Some(message)) = input.message().await {
                match message.what {
                    Some(Up::OpenAlerts(open)) => received.extend(open.ids),
                    Some(Up::Batch(batch)) => {
                        received.push("a batch".to_owned());
                        let through = batch.first_seq + batch.entries.len() as u64 - 1;
                        answers.send(to_site(Down::Received(Received { through }))).await.unwrap();
                    }
                    _ => {}
                }
            }
            received
        };

        let attempt = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff);
        assert_eq!(tokio::join!(attempt, admin).1, expected);
    }
    context.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_admin_jobs_accept_a_plain_device_address_and_a_prefix_without_zone() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    propose(&context.cluster, reading(1)).await;
    let grant = Grant {
        unit: "any:10.1.3.0/24".into(),
        zone: "any".into(),
        prefix: "10.1.3.0/24".into(),
        segment: "10.1.0.0/16".into(),
        node: 1,
        ..Grant::default()
    };
    propose(&context.cluster, Kind::Plan(Plan { claim: epoch.0, grants: vec![grant], ..Plan::default() }))
        .await;

    let admin = async {
        let mut stream = accept_and_welcome(&mut streams).await;
        for (id, what) in [
            ("1", JobWhat::ReadDevice("127.0.0.9".into())),
            ("2", JobWhat::SweepSegment("10.1.3.0/24".into())),
        ] {
            let job = Job { id: id.into(), what: Some(what), ..Job::default() };
            stream.1.send(to_site(Down::Job(job))).await.unwrap();
        }

        let mut results = BTreeMap::new();
        while results.len() < 2 {
            let result = next_job_result(&mut stream).await;
            if result.id == "2" {
                propose(&context.cluster, reading(2)).await;
            }
            results.insert(result.id.clone(), result);
        }

        assert!(results["1"].ok && results["1"].detail.contains("CNB1234567"), "{results:?}");
        assert!(
            results["2"].ok && results["2"].detail == "asked for a sweep of 1 address range",
            "{results:?}"
        );
    };

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    tokio::select! {
        () = admin => {}
        _ = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff) => panic!("{:?}", link.borrow()),
    }
    context.cluster.shutdown().await;
}

/// Runs a read job for the printer of [`reading`], and returns its result. The node then finds a printer with `serial`
/// at that address.
async fn read_job(settings: &str, serial: &str, counters: Counters) -> JobResult {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let cluster = &context.cluster;
    let settings = format!("[upstream]\nmode = \"service\"\n{settings}");
    let change = SettingsChange::new(&settings, "test", SettingsOrigin::Site);
    cluster.change_settings(change, Duration::from_secs(20)).await.unwrap();
    propose(cluster, reading(1)).await;

    let admin = async {
        let mut stream = accept_and_welcome(&mut streams).await;
        let job =
            Job { id: "1".into(), what: Some(JobWhat::ReadDevice("CNB1234567".into())), ..Job::default() };
        stream.1.send(to_site(Down::Job(job))).await.unwrap();

        let is_asked = |_: &_| cluster.view().get(Table::Jobs, b"1").unwrap().is_some();
        cluster.watch_status().wait_for(is_asked).await.unwrap();
        propose(cluster, reading_of(2, serial, counters)).await;
        next_job_result(&mut stream).await
    };

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let result = tokio::select! {
        // The timeout only guards against a hang.
        result = tokio::time::timeout(2 * READ_TIMEOUT, admin) => result.unwrap(),
        _ = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff) => panic!("{:?}", link.borrow()),
    };
    context.cluster.shutdown().await;
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn web_admin_read_job_returns_the_device_counters_and_their_counting_unit() {
    let unit = Some("sheets".to_owned());
    let counters = Counters { total: Some(900), scans: Some(7), unit, ..Counters::default() };
    let result = read_job("", "CNB1234567", counters).await;

    assert!(result.ok && result.detail.ends_with("(serial CNB1234567): total 900 sheets"), "{result:?}");
    let counters = BTreeMap::from_iter(result.read.unwrap().counters);
    assert_eq!(counters, [("scans".to_owned(), 7), ("total".to_owned(), 900)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn read_job_fails_and_names_another_printer_that_answers_at_the_address() {
    for (settings, place) in [("", "127.0.0.9:161"), ("[privacy]\nmask = [\"address\"]", "masked-")] {
        let JobResult { ok, detail, read, coded, .. } =
            read_job(settings, "CNB7654321", Counters::default()).await;

        assert!(!ok && read.is_none(), "{detail}");
        assert!(detail.contains(&format!("another printer answers at {place}")), "{detail}");
        assert!(detail.contains("(Laser 400, serial CNB7654321, device "), "{detail}");
        assert_eq!(detail.contains("127.0.0.9"), settings.is_empty(), "{detail}");
        let answer = &coded.unwrap().arguments["answer"];
        assert!(answer.contains(place) && detail.contains(answer), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_session_keeps_handling_messages_while_the_web_admin_reads_nothing() {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let endless: BundleBuilder = Arc::new(|| {
        let (pieces, receiver) = mpsc::channel::<io::Result<Bytes>>(1);
        let noise: Bytes = (0..256 << 10).map(|_| rand::random::<u8>()).collect();
        tokio::spawn(async move { while pieces.send(Ok(noise.clone())).await.is_ok() {} });
        receiver
    });
    let context = UpstreamContext { bundler: endless, ..context };
    let mut status = context.cluster.watch_status();

    let admin = async {
        let (_unread, answers) = accept_and_welcome(&mut streams).await;
        let bundle = Job { id: "1".into(), what: Some(JobWhat::Bundle(true)), ..Job::default() };
        answers.send(to_site(Down::Job(bundle))).await.unwrap();
        // Each message causes a log entry. There are far more of them than the send queue has room for bundle parts.
        for _ in 0..100 {
            let before = status.borrow().applied;
            answers.send(to_site(Down::Signed(Signed::default()))).await.unwrap();
            status.wait_for(|current| current.applied > before).await.unwrap();
        }
    };

    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let handled = async {
        tokio::select! {
            () = admin => {}
            _ = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff) => panic!("{:?}", link.borrow()),
        }
    };
    // The timeout only guards against a hang.
    assert!(tokio::time::timeout(Duration::from_secs(60), handled).await.is_ok());
    context.cluster.shutdown().await;
}
