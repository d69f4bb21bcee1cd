//! The exchange of probed pairs of address and MAC among the nodes of a zone. With it, a restart or a fail-over probes no
//! known host again. A failure costs only such probes.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use quire_cluster::Cluster;
use quire_coordinator::hints::Hint;
use quire_coordinator::hints::neighbours::{MAX_PAIRS, PAIRS_PER_MESSAGE};
use quire_proto::cluster::{HintReply, HintRequest};
use quire_proto::id::NodeId;
use quire_proto::store::FoundBy;

use super::zone_peers;
use crate::hints::{HintBoard, hint_board, send_hints};

const SEND_INTERVAL: Duration = Duration::from_secs(1);

/// Fetches the other nodes' pairs, and then sends them the new ones until it is dropped.
pub(super) async fn run(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.wait_caught_up().await;
    let peers = zone_peers(cluster.me(), &cluster.view())?;
    let fetch_from =
        |peer: NodeId| fetch(hint_board(cluster), move |request| send_hints(cluster, peer, request));
    join_all(peers.into_iter().map(fetch_from)).await;
    hint_board(cluster).fetched_pairs.cancel();

    loop {
        tokio::time::sleep(SEND_INTERVAL).await;
        let pairs = hint_board(cluster).queue().take_unshared(PAIRS_PER_MESSAGE);
        if pairs.is_empty() {
            continue;
        }

        let request =
            HintRequest { probed: pairs.iter().map(Hint::encode).collect(), ..HintRequest::default() };
        let peers = zone_peers(cluster.me(), &cluster.view())?;
        join_all(peers.into_iter().map(|peer| send_hints(cluster, peer, request.clone()))).await;
    }
}

async fn fetch<F: Future<Output = Result<HintReply, tonic::Status>>>(
    board: &HintBoard,
    ask: impl Fn(HintRequest) -> F,
) {
    let mut probed_after = Some(Hint::new(Ipv4Addr::UNSPECIFIED.into(), FoundBy::Router).encode());
    for _ in 0..MAX_PAIRS / PAIRS_PER_MESSAGE {
        let Ok(mut reply) = ask(HintRequest { probed_after, ..HintRequest::default() }).await else { return };
        board.add_probed(&reply.probed);
        if reply.probed.len() < PAIRS_PER_MESSAGE {
            return;
        }
        probed_after = reply.probed.pop();
    }
}

#[cfg(test)]
mod tests {
    use quire_cluster::PeerService as _;
    use quire_cluster::clock;

    use super::*;

    #[tokio::test]
    async fn restarted_node_probes_none_of_the_hosts_that_its_peer_knows() {
        let pairs =
            Vec::from_iter((1..=10_001).map(|host| Hint::new(Ipv4Addr::from(host).into(), FoundBy::Router)));
        let peer = HintBoard::default();
        peer.answer(&HintRequest {
            probed: pairs[1..].iter().map(Hint::encode).collect(),
            ..HintRequest::default()
        });

        let restarted = HintBoard::default();
        fetch(&restarted, |request| std::future::ready(Ok(peer.answer(&request)))).await;

        let new =
            pairs.iter().filter(|pair| restarted.queue().is_new_pair(**pair, clock::monotonic_millis()));
        assert_eq!(Vec::from_iter(new), [&pairs[0]]);
    }
}
