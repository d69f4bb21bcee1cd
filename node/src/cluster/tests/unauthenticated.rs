//! Tests of connections without a client certificate: their limit, closing them at shutdown, and the retry of
//! an interrupted join.

use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::cluster::{ClockRequest, LookRequest};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;

use super::members::join;
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;
use crate::tls::{Connector, TlsIdentity};

/// One connection, which is not dialled again.
async fn connect(to: &Cluster, identity: Option<Arc<TlsIdentity>>) -> Channel {
    let connector = Connector::new(identity, to.inner.node_keys.trust());
    let name = crate::cluster::rpc::client::server_name(to.me().id.0);
    let stream = crate::cluster::rpc::client::dial(&to.me().address, &connector, &name).await.unwrap();
    crate::cluster::rpc::client::channel_over(stream).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_keep_few_connections_and_nobody_out() {
    let dir = TempDir::new().unwrap();
    let one = init_tuned(&dir, "n1", RaftTuning { max_unauthenticated: 4, ..RaftTuning::default() }).await;
    let member = connect(&one, forged_identity(&stolen_ca(&one), &one, 1)).await;
    let look = async || {
        let request = LookRequest { envelope: Some(envelope(1, &one)) };
        RaftClient::new(member.clone()).look(request).await
    };
    look().await.unwrap();
    let stranger = connect(&one, None).await;
    let ask = async || DoorClient::new(stranger.clone()).clock(ClockRequest {}).await;
    ask().await.unwrap();

    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(TcpStream::connect(&one.me().address).await.unwrap());
    }
    let cut_off = async { while ask().await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(60), cut_off).await.expect("it still has a place");
    look().await.unwrap();
    let two = join(&dir, "n2", &one).await;
    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_lets_go_of_its_port_whoever_stays_connected() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let (address, connector) = (one.me().address.clone(), Connector::new(None, one.inner.node_keys.trust()));
    let mut silent =
        crate::cluster::rpc::client::dial(&address, &connector, &crate::cluster::rpc::client::server_name(1))
            .await
            .unwrap();
    // The server speaks first, and then waits for it.
    assert!(!silent.inner_mut().fill_buf().await.unwrap().is_empty());
    let free = async {
        wait("the port", || std::net::TcpListener::bind(&address).is_ok()).await;
        drop(silent);
    };
    tokio::join!(one.shutdown(), free);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_whose_connection_is_lost_is_asked_for_again() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let busy = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
    let (address, node) = (busy.local_addr().unwrap().to_string(), one.me().address.clone());
    tokio::spawn(async move {
        drop(busy.accept().await);
        let (mut caller, _) = busy.accept().await.unwrap();
        let mut node = TcpStream::connect(node).await.unwrap();
        tokio::io::copy_bidirectional(&mut caller, &mut node).await
    });
    let two = Cluster::join(start(dir.path(), "n2"), &address, &token).await.unwrap();
    for node in [one, two] {
        node.shutdown().await;
    }
}
