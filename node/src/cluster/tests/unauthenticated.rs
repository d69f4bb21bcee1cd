//! Tests of connections without a client certificate: their limit, and the retry of an interrupted join.

use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::door_server::Door as _;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::cluster::{ClockRequest, JoinRequest, LookRequest};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;

use super::members::{caught_up, join, member};
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;
use crate::cluster::admission::AdmissionState;
use crate::cluster::lifecycle::join::JoinService;
use crate::cluster::pki::join_token::JoinToken;
use crate::cluster::raft::propose::Proposer;
use crate::tls::{Connector, TlsIdentity, TlsKeyPair};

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
async fn a_join_whose_connection_is_lost_is_asked_for_again() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();
    let busy = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
    let (address, node) = (busy.local_addr().unwrap().to_string(), one.me().address.clone());
    tokio::spawn(async move {
        let first = busy.accept().await;
        // As a member that restarts: the connection breaks, and the next ones are refused.
        let own = busy.local_addr().unwrap();
        drop((busy, first));
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let busy = TcpListener::bind(own).await.unwrap();
        let (mut caller, _) = busy.accept().await.unwrap();
        let mut node = TcpStream::connect(node).await.unwrap();
        tokio::io::copy_bidirectional(&mut caller, &mut node).await
    });
    let two = Cluster::join(start(dir.path(), "n2"), &address, &token).await.unwrap();
    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lags_does_not_refuse_a_join_whose_reply_was_lost() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    caught_up(&two, two.me().id.0).await;
    let token = JoinToken::parse(&one.create_token(Duration::from_secs(60), "test").await.unwrap()).unwrap();
    let request = JoinRequest {
        token_id: token.id.clone(),
        token_secret: token.secret.to_vec().into(),
        csr_der: TlsKeyPair::generate().unwrap().signing_request("n3").unwrap().into(),
        name: "n3".into(),
        zone: "hq".into(),
        address: "127.0.0.1:1".into(),
        incarnation: vec![3; 16].into(),
        wire_version: quire_proto::WIRE_VERSION,
        cluster_version: quire_proto::CLUSTER_VERSION,
        ..JoinRequest::default()
    };
    // The second node takes no more entries, but still forwards joins.
    let admission = &two.inner.startup.admission;
    admission.send_replace(AdmissionState::Shut(String::new()));
    let proposer = Proposer { admission: None, ..two.inner.proposer.clone() };
    let door = JoinService::new(proposer, two.keys(), RaftTuning::default().certificate_life);
    let ask = async || door.join(tonic::Request::new(request.clone())).await.map(|it| it.into_inner().node);
    let admitted = ask().await.unwrap();
    let again = ask().await.unwrap_err();
    assert_eq!(again.code(), tonic::Code::Unavailable, "{again}");
    admission.send_replace(AdmissionState::Open);
    caught_up(&two, one.propose(mode("service"), TIMEOUT).await.unwrap().index).await;
    assert_eq!(ask().await.unwrap(), admitted);
    drop(door);
    for node in [one, two] {
        node.shutdown().await;
    }
}
