//! Server side of the health RPCs, for callers that `server` has authorized.

use std::sync::atomic::Ordering;

use prost::Message as _;
use quire_coordinator::store::rows;
use quire_proto::cluster::{
    ProbeReply, ProbeRequest, PullResultsReply, TestNetworkReply, TestNetworkRequest,
};
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::{Observation, Record};
use tonic::Status;

use super::client::{RpcClient, padding};
use super::members::unavailable;
use super::server::RaftService;
use crate::admission::AdmissionState;
use crate::raft::propose;
use crate::storage::db::NodeDb;
use crate::{ClusterKeys, clock, outbound};

/// What the slowest link carries in about a second.
const MAX_PULLED_BYTES: usize = 32 << 10;
const MAX_PULLED_OBSERVATIONS: usize = 64;

impl RaftService {
    pub(super) fn answer_probe(&self, request: ProbeRequest) -> ProbeReply {
        let is_admitted = *self.admission.borrow() == AdmissionState::Open;
        let mut health = self.net.health();
        let now = clock::monotonic_millis();
        if let Some((envelope, report)) = request.envelope.zip(request.report) {
            health.handle_report(NodeId(envelope.from), report, now);
        }

        let report = is_admitted.then(|| health.own_report(now));
        ProbeReply { report, padding: padding(request.reply_padding_bytes), at_ms: clock::now().0 }
    }

    /// The command with this node's next spooled observations, for a leader that pulls them. This node may be
    /// proposing the same ones itself; their sequence numbers make them count once.
    pub(super) fn next_results(&self, recorded_through: u64) -> Result<PullResultsReply, Status> {
        // A higher number may be that of a clone, or of this node before it was reverted.
        self.spool
            .trim(recorded_through.min(self.pulled_through.load(Ordering::Relaxed)))
            .map_err(unavailable)?;

        let mut observations = self.spool.peek(MAX_PULLED_OBSERVATIONS).map_err(unavailable)?;
        let mut bytes = 0;
        observations.retain(|observation| {
            let has_room = bytes < MAX_PULLED_BYTES;
            bytes += observation.len();
            has_room
        });

        let Some(last) = observations.last() else { return Ok(PullResultsReply::default()) };
        let last_seq = Observation::decode(last.clone()).map_or(u64::MAX, |last| last.seq);
        self.pulled_through.store(last_seq, Ordering::Relaxed);

        let record = Kind::Record(Record { node: self.me, observations });
        Ok(PullResultsReply { command: propose::encode(record, "", clock::now()).map_err(unavailable)? })
    }
}

/// Runs network tests on this node.
pub(crate) async fn test_network(
    net: &RpcClient,
    store: &NodeDb,
    keys: &ClusterKeys,
    tests: TestNetworkRequest,
) -> Result<TestNetworkReply, Status> {
    let meta = rows::meta(&store.view().map_err(unavailable)?).map_err(unavailable)?;

    let web_admin =
        async { if tests.web_admin { outbound::test_web_admin(&meta, keys).await } else { Ok(()) } };
    let links = async { if tests.members { net.test_links().await } else { Vec::new() } };
    let (web_admin, links) = tokio::join!(web_admin, links);

    let web_admin_error =
        web_admin.err().map(|error| quire_proto::text::sanitize(&format!("{error:#}"))).unwrap_or_default();
    Ok(TestNetworkReply { web_admin_error, links })
}
