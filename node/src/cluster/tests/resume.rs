//! Tests of snapshot transfer over a connection that breaks, and to a disk that is too small.

use std::sync::atomic::{AtomicU64, Ordering};

use quire_proto::store::{Reach, ReportReach};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::members::{caught_up, member, raft_client_for};
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;

/// Total size of the rows, which carry their segment in key and value, and the bytes after which the
/// connection breaks. The data in flight at that point (the stream's 4 MiB window, four batches, the kernel's
/// buffers) is less than half of that, so a stream that started again is detected.
const ROW_BYTES: u64 = 400 * 2 * 60_000;
const BREAKS_AFTER: u64 = 30 << 20;

/// Forwards connections; the first that carried [`BREAKS_AFTER`] octets to the node stands still until `goes_on`, and ends.
struct Relay {
    to: watch::Sender<Option<SocketAddr>>,
    there: AtomicU64,
    breaks: AtomicU64,
    goes_on: tokio::sync::Notify,
}

impl Relay {
    async fn start() -> (SocketAddr, Arc<Relay>) {
        let listener = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (there, breaks) = (AtomicU64::new(0), AtomicU64::new(0));
        let relay =
            Arc::new(Relay { to: watch::Sender::new(None), there, breaks, goes_on: Default::default() });
        let accepting = Arc::clone(&relay);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&accepting).forward(stream));
            }
        });
        (address, relay)
    }

    async fn forward(self: Arc<Self>, stream: TcpStream) {
        let mut known = self.to.subscribe();
        let Ok(to) = known.wait_for(Option::is_some).await.map(|to| to.unwrap()) else { return };
        let Ok(node) = TcpStream::connect(to).await else { return };
        let ((mut from, mut back), (mut answers, mut there)) = (stream.into_split(), node.into_split());
        let answering = tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
        let (mut bytes, mut carried) = (vec![0; 64 << 10], 0);
        while let Ok(many @ 1..) = from.read(&mut bytes).await {
            if there.write_all(&bytes[..many]).await.is_err() {
                break;
            }
            carried += many as u64;
            self.there.fetch_add(many as u64, Ordering::Relaxed);
            let once = carried > BREAKS_AFTER
                && self.breaks.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
            if once {
                self.goes_on.notified().await;
                break;
            }
        }
        answering.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_whose_connection_broke_brings_only_the_rest_and_the_log_waits_for_it() {
    let dir = TempDir::new().unwrap();
    let tuning = RaftTuning { snapshot_entries: 20, keep_entries: 0, ..RaftTuning::default() };
    let one = init_tuned(&dir, "n1", tuning).await;
    for n in 0..400_u64 {
        let reaches = vec![Reach { segment: format!("{n:060000}"), ..Reach::default() }];
        let report = command::Kind::ReportReach(ReportReach { node: 1, reaches });
        one.propose(report, TIMEOUT).await.unwrap();
    }
    let (address, relay) = Relay::start().await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let behind = StartOptions { advertise: Some(address.to_string()), ..start(dir.path(), "n2") };
    let two = Cluster::join(behind, &one.me().address, &token).await.unwrap();
    relay.to.send_replace(Some(two.me().listen));
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait("half of the snapshot", || relay.breaks.load(Ordering::Relaxed) == 1).await;
    // Five times as much as the log would keep: without it, another snapshot would follow.
    let mut last = 0;
    for _ in 0..100 {
        last = one.propose(mode("normal"), TIMEOUT).await.unwrap().index;
    }
    relay.goes_on.notify_one();
    caught_up(&two, last).await;
    wait_members_synced(&[&one, &two]).await;
    let index = one.propose(mode("service"), TIMEOUT).await.unwrap().index;
    caught_up(&two, index).await;
    assert_eq!(super::rows(&one), super::rows(&two));
    assert_eq!(relay.breaks.load(Ordering::Relaxed), 1);
    let carried = relay.there.load(Ordering::Relaxed);
    assert!(carried < ROW_BYTES + BREAKS_AFTER / 2, "{carried} octets went there: it was sent again whole");
    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_would_fill_the_disk_is_refused_before_it_begins() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join_tuned(&dir, "n2", &one, RaftTuning::default()).await;
    let second = two.me().id.0;
    let mut client = raft_client_for(&one, forged_identity(&stolen_ca(&one), &one, second));
    let of = |bytes| quire_proto::cluster::StagedRequest {
        envelope: Some(envelope(second, &one)),
        id: "view".into(),
        octets: bytes,
    };
    let refused = client.staged(of(u64::MAX)).await.unwrap_err();
    assert!(refused.message().starts_with("no room for a snapshot"), "{refused}");
    assert_eq!(refused.code(), tonic::Code::Unavailable, "the sender pauses before it asks again");
    assert_eq!(client.staged(of(1 << 20)).await.unwrap().into_inner().rows, 0);
    for node in [one, two] {
        node.shutdown().await;
    }
}
