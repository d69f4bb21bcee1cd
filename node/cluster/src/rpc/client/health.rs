//! Client side of the health RPCs: probes, network tests, and the fetching of another node's results.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::MutexGuard;
use quire_coordinator::health::{NodeHealth, ProbeRoute};
use quire_proto::cluster::link_test::Verdict;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::cluster::{
    HealthReport, LinkTest, ProbeRequest, PullResultsRequest, TestNetworkReply, TestNetworkRequest,
};
use quire_proto::id::NodeId;
use quire_proto::store::Member;
use tokio_util::either::Either;
use tonic::Status;

use super::connect::handshake;
use super::{CONNECT_TIMEOUT, RpcClient, TrafficClass, channel_over, server_name};
use crate::{clock, net};

/// One full packet.
const PROBE_PADDING_BYTES: u32 = net::SAFE_SEGMENT_BYTES;
/// Two jumbo frames.
const LARGE_PADDING_BYTES: u32 = 18_000;
const LINK_TEST_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_CONCURRENT_LINK_TESTS: usize = 24;

pub(crate) fn padding(bytes: u32) -> Bytes {
    static ZEROS: [u8; LARGE_PADDING_BYTES as usize] = [0; LARGE_PADDING_BYTES as usize];
    Bytes::from_static(&ZEROS[..bytes.min(LARGE_PADDING_BYTES) as usize])
}

impl RpcClient {
    pub(crate) fn health(&self) -> MutexGuard<'_, NodeHealth> {
        self.0.health.lock()
    }

    /// Makes later calls of these classes to `node` use new connections. Calls in progress finish on the old ones.
    pub(crate) fn disconnect(&self, node: u64, classes: impl Fn(TrafficClass) -> bool) {
        let mut channels = self.0.channels.lock();
        channels.retain(|(peer, class), _| *peer != node || !classes(*class));
    }

    /// Makes the liveness stream to a node reconnect.
    pub(crate) fn redial(&self, node: u64) {
        let _ = self.0.redials.send(node);
    }

    /// Waits for the next [`RpcClient::redial`] of a node.
    pub(crate) async fn redial_requested(&self, node: u64) {
        let mut redials = self.0.redials.subscribe();
        // After missed messages, a needless redial is the safe choice.
        while redials.recv().await.is_ok_and(|named| named != node) {}
    }

    /// Exchanges reports on one path, and returns whether the peer answered.
    pub(crate) async fn probe_path(&self, route: ProbeRoute, report: Option<HealthReport>) -> bool {
        let Ok(peer) = self.client_for(route.peer.0, None, TrafficClass::of_probe(route.via)) else {
            return false;
        };

        let request = ProbeRequest {
            envelope: peer.envelope(),
            report,
            padding: padding(PROBE_PADDING_BYTES),
            reply_padding_bytes: PROBE_PADDING_BYTES,
        };

        let sent_at = clock::monotonic();
        match peer.client().probe(request).await.map(tonic::Response::into_inner) {
            Ok(reply) => {
                self.0.timing.record_peer_clock(route.peer, sent_at, reply.at_ms);
                if let Some(report) = reply.report {
                    self.health().handle_report(route.peer, report, clock::monotonic_millis());
                }
                true
            }
            Err(_) => false,
        }
    }

    /// The command with a node's next observations; empty if it has none.
    pub(crate) async fn pull_results(&self, node: NodeId, recorded_through: u64) -> Result<Bytes, Status> {
        let peer = self.client_for(node.0, None, TrafficClass::Proposals)?;
        let request = PullResultsRequest { envelope: peer.envelope(), recorded_through };
        Ok(peer.client().pull_results(request).await?.into_inner().command)
    }

    /// Asks another member to run tests, over the connection that probes have shown to work.
    pub(crate) async fn request_network_test(
        &self,
        node: NodeId,
        tests: TestNetworkRequest,
    ) -> Result<TestNetworkReply, Status> {
        let via = self.health().paths.relay_to(node);
        let peer = self.client_for(node.0, None, TrafficClass::of_probe(via))?;
        let request = TestNetworkRequest { envelope: peer.envelope(), ..tests };
        Ok(peer.client().test_network(request).await?.into_inner())
    }

    /// Tests the direct links to the members that this node probes, with packets as large as the interfaces allow.
    pub(crate) async fn test_links(&self) -> Vec<LinkTest> {
        let report = self.health().own_report(clock::monotonic_millis());
        let peers: Vec<Member> =
            report.reachable.iter().chain(&report.unreachable).filter_map(|id| self.member(*id)).collect();

        let tests = futures::stream::iter(peers).map(|peer| self.test_link(peer));
        tests.buffered(MAX_CONCURRENT_LINK_TESTS).collect().await
    }

    async fn test_link(&self, peer: Member) -> LinkTest {
        /// The segment size that every IPv4 path carries.
        const SMALLEST_SEGMENT_BYTES: u32 = 536;

        let verdict = if self.exchange(&peer, None, LARGE_PADDING_BYTES, LARGE_PADDING_BYTES).await {
            Verdict::Works
        } else {
            let small = self.exchange(&peer, Some(SMALLEST_SEGMENT_BYTES), 0, 0);
            let sent = self.exchange(&peer, None, LARGE_PADDING_BYTES, 0);
            let received = self.exchange(&peer, None, 0, LARGE_PADDING_BYTES);
            match tokio::join!(small, sent, received) {
                (_, true, true) => Verdict::Works,
                (_, false, true) => Verdict::LosesLargeSent,
                (_, true, false) => Verdict::LosesLargeReceived,
                (true, false, false) => Verdict::LosesLarge,
                (false, false, false) => Verdict::NoConnection,
            }
        };
        LinkTest { to: peer.id, verdict: verdict.into() }
    }

    /// Whether a new direct connection carries this much padding in each direction.
    async fn exchange(&self, peer: &Member, max_segment: Option<u32>, sent: u32, received: u32) -> bool {
        let exchange = async {
            let tcp = net::connect_with_segment(&peer.address, CONNECT_TIMEOUT, max_segment).await?;
            tcp.set_nodelay(true)?;
            let stream = handshake(Either::Left(tcp), &self.0.connector, &server_name(peer.id)).await?;

            let envelope = Some(self.envelope(peer.id, &peer.incarnation));
            let request = ProbeRequest {
                envelope,
                report: None,
                padding: padding(sent),
                reply_padding_bytes: received,
            };
            RaftClient::new(channel_over(stream).await?).probe(request).await
        };

        let reply = tokio::time::timeout(LINK_TEST_TIMEOUT, exchange).await;
        reply.is_ok_and(|reply| reply.is_ok())
    }
}

impl TrafficClass {
    pub(crate) fn of_probe(via: Option<NodeId>) -> TrafficClass {
        via.map_or(TrafficClass::DirectProbe, |relay| TrafficClass::RelayProbe(relay.0))
    }
}
