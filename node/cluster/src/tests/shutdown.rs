//! Tests that a stopped node has released its port and its database, in whatever state its connections were.

use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpListener;

use super::rotation::{forged_identity, stolen_ca};
use super::*;
use crate::rpc::client::{TrafficClass, dial, server_name};
use crate::tls::Connector;

async fn restart(dir: &TempDir, node: Cluster) {
    node.shutdown().await;
    Cluster::open(restart_options(dir.path(), "n1")).await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restarts_while_peers_stall_in_the_handshake() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;

    let mut stalled = Vec::new();
    for identity in [None, forged_identity(&stolen_ca(&one), &one, 1)] {
        let connector = Connector::new(identity, one.inner.node_keys.trust());
        let mut stream = dial(&one.me().address, &connector, &server_name(1)).await.unwrap();
        // The server speaks first, and then waits for the peer.
        assert!(!stream.inner_mut().fill_buf().await.unwrap().is_empty());
        stalled.push(stream);
    }

    restart(&dir, one).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restarts_after_a_request_was_cancelled_while_connecting() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let silent = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
    let peer = RaftPeer { address: silent.local_addr().unwrap().to_string(), incarnation: Bytes::new() };
    let mut client = one.proposer().net.client_for(9, Some(peer), TrafficClass::Log).unwrap().client();

    let _connection = tokio::select! {
        biased;
        accepted = silent.accept() => accepted.unwrap(),
        reply = client.look(quire_proto::cluster::LookRequest::default()) => panic!("{reply:?}"),
    };
    drop(client);

    restart(&dir, one).await;
}
