//! Tests of snapshot transfer over a connection that breaks, and to a disk that is too small.

use std::sync::atomic::{AtomicU64, Ordering};

use quire_proto::store::{Reach, ReportReach};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::members::{member, raft_client_for, wait_applied};
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;

/// Total size of the rows, and the bytes after which the connection breaks. The data in flight at that point (the stream's
/// 4 MiB window, four batches, the kernel's buffers) is less than half of that, so a stream that started again is detected.
const ROW_BYTES: u64 = 400 * 120_000;
const BREAKS_AFTER: u64 = 30 << 20;

/// A TCP proxy in front of a node. The first connection that carries more than [`BREAKS_AFTER`] bytes to the node stalls
/// until `release` is notified, and is then closed.
struct Relay {
    target: watch::Sender<Option<SocketAddr>>,
    /// Bytes forwarded to the node, over all connections.
    forwarded: AtomicU64,
    breaks: AtomicU64,
    release: tokio::sync::Notify,
}

impl Relay {
    async fn start() -> (SocketAddr, Arc<Relay>) {
        let listener = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let relay = Arc::new(Relay {
            target: watch::Sender::new(None),
            forwarded: AtomicU64::new(0),
            breaks: AtomicU64::new(0),
            release: Default::default(),
        });

        let accepting = Arc::clone(&relay);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&accepting).forward(stream));
            }
        });
        (address, relay)
    }

    async fn forward(self: Arc<Self>, stream: TcpStream) {
        let mut target = self.target.subscribe();
        let Ok(to) = target.wait_for(Option::is_some).await.map(|to| to.unwrap()) else { return };
        let Ok(node) = TcpStream::connect(to).await else { return };

        let (mut from_client, mut to_client) = stream.into_split();
        let (mut from_node, mut to_node) = node.into_split();
        let replies = tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });

        let mut buffer = vec![0; 64 << 10];
        let mut carried = 0;
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            if to_node.write_all(&buffer[..length]).await.is_err() {
                break;
            }
            carried += length as u64;
            self.forwarded.fetch_add(length as u64, Ordering::Relaxed);

            let breaks_now = carried > BREAKS_AFTER
                && self.breaks.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_ok();
            if breaks_now {
                self.release.notified().await;
                break;
            }
        }
        replies.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_snapshot_resumes_and_the_log_is_kept_meanwhile() {
    let dir = TempDir::new().unwrap();
    let tuning = RaftTuning { snapshot_entries: 20, keep_entries: 0, ..RaftTuning::default() };
    let one = init_tuned(&dir, "n1", tuning).await;
    for n in 0..400 {
        // Compression saves only an eighth of random ASCII, so the relay's count follows the rows.
        let mut ascii = vec![0_u8; 120_000];
        rand::fill(&mut ascii[..]);
        ascii.iter_mut().for_each(|byte| *byte >>= 1);

        let links = vec![String::from_utf8(ascii).unwrap()];
        let reaches = vec![Reach { segment: n.to_string(), links, ..Reach::default() }];
        let report = command::Kind::ReportReach(ReportReach { node: 1, reaches });
        one.propose(report, TIMEOUT).await.unwrap();
    }

    let (address, relay) = Relay::start().await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let behind_relay =
        StartOptions { advertise: Some(address.to_string()), ..start_options(dir.path(), "n2") };
    let two = Cluster::join(behind_relay, &one.me().address, &token).await.unwrap();
    relay.target.send_replace(Some(two.me().listen));
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait_until("half of the snapshot", || relay.breaks.load(Ordering::Relaxed) == 1).await;

    // Five times as many entries as the log normally keeps. If they were purged, another snapshot would follow.
    let mut last = 0;
    for _ in 0..100 {
        last = one.propose(set_mode("normal"), TIMEOUT).await.unwrap().index;
    }

    relay.release.notify_one();
    wait_applied(&two, last).await;
    wait_members_synced(&[&one, &two]).await;
    let index = one.propose(set_mode("service"), TIMEOUT).await.unwrap().index;
    wait_applied(&two, index).await;

    assert_eq!(super::rows(&one), super::rows(&two));
    assert_eq!(relay.breaks.load(Ordering::Relaxed), 1);
    let carried = relay.forwarded.load(Ordering::Relaxed);
    assert!(carried < ROW_BYTES + BREAKS_AFTER / 2, "{carried} bytes were sent: the snapshot started again");

    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_would_fill_the_disk_is_refused_before_it_begins() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join_tuned(&dir, "n2", &one, RaftTuning::default()).await;
    let second = two.me().id.0;
    let mut client = raft_client_for(&one, forged_identity(&stolen_ca(&one), &one, second));
    let request_for = |bytes| quire_proto::cluster::StagedRequest {
        envelope: Some(envelope(second, &one)),
        id: "view".into(),
        octets: bytes,
    };

    let refused = client.staged(request_for(u64::MAX)).await.unwrap_err();
    assert!(refused.message().starts_with("no room for a snapshot"), "{refused}");
    assert_eq!(refused.code(), tonic::Code::Unavailable, "the sender pauses before it asks again");
    assert_eq!(client.staged(request_for(1 << 20)).await.unwrap().into_inner().rows, 0);

    for node in [one, two] {
        node.shutdown().await;
    }
}
