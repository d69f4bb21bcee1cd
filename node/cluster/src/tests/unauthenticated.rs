//! Tests of connections without a client certificate: their limit, and the retry of an interrupted join.

use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::door_server::Door as _;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::cluster::{ClockRequest, JoinRequest, LookRequest};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;

use super::members::{join, member, wait_applied};
use super::rotation::{envelope, forged_identity, stolen_ca};
use super::*;
use crate::admission::AdmissionState;
use crate::lifecycle::join::JoinService;
use crate::pki::join_token::JoinToken;
use crate::raft::proposer::Proposer;
use crate::tls::{Connector, TlsIdentity, TlsKeyPair};

/// One connection, which is not dialled again.
async fn connect(to: &Cluster, identity: Option<Arc<TlsIdentity>>) -> Channel {
    let connector = Connector::new(identity, to.inner.node_keys.trust());
    let name = crate::rpc::client::server_name(to.me().id.0);
    let stream = crate::rpc::client::dial(&to.me().address, &connector, &name).await.unwrap();
    crate::rpc::client::channel_over(stream).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_connections_are_limited_and_block_neither_members_nor_joins() {
    let dir = TempDir::new().unwrap();
    let one = init_tuned(&dir, "n1", RaftTuning { max_unauthenticated: 4, ..RaftTuning::default() }).await;
    let member = connect(&one, forged_identity(&stolen_ca(&one), &one, 1)).await;
    let look = async || {
        let request = LookRequest { envelope: Some(envelope(1, &one)) };
        RaftClient::new(member.clone()).look(request).await
    };
    look().await.unwrap();

    let stranger = connect(&one, None).await;
    let ask_clock = async || DoorClient::new(stranger.clone()).clock(ClockRequest {}).await;
    ask_clock().await.unwrap();

    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(TcpStream::connect(&one.me().address).await.unwrap());
    }
    let cut_off = async { while ask_clock().await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(60), cut_off).await.expect("the stranger is still connected");

    look().await.unwrap();
    let two = join(&dir, "n2", &one).await;

    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_is_retried_after_its_connection_is_lost() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let token = one.create_token(Duration::from_secs(60), "test").await.unwrap();

    let relay = TcpListener::bind(SocketAddr::from((own_host(), 0))).await.unwrap();
    let address = relay.local_addr().unwrap().to_string();
    let node_address = one.me().address.clone();
    tokio::spawn(async move {
        // Like a member that restarts: the first connection breaks, and the next ones are refused for a while.
        let first = relay.accept().await;
        let relay_address = relay.local_addr().unwrap();
        drop((relay, first));
        tokio::time::sleep(Duration::from_millis(1_500)).await;

        let relay = TcpListener::bind(relay_address).await.unwrap();
        let (mut caller, _) = relay.accept().await.unwrap();
        let mut node = TcpStream::connect(node_address).await.unwrap();
        tokio::io::copy_bidirectional(&mut caller, &mut node).await
    });

    let two = Cluster::join(start_options(dir.path(), "n2"), &address, &token).await.unwrap();
    for node in [one, two] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_does_not_refuse_a_repeated_join() {
    let dir = TempDir::new().unwrap();
    let one = init(&dir, "n1").await;
    let two = join(&dir, "n2", &one).await;
    one.add_learner(&member(&one, &two)).await.unwrap();
    wait_applied(&two, two.me().id.0).await;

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
    admission.send_replace(AdmissionState::Refused(String::new()));
    let proposer = Proposer { admission: None, ..two.inner.proposer.clone() };
    let join_service = JoinService::new(
        proposer,
        two.keys(),
        RaftTuning::default().certificate_life,
        two.watch_status(),
        two.me().as_sender(),
        Default::default(),
    );
    let send_join = async || {
        join_service.join(tonic::Request::new(request.clone())).await.map(|reply| reply.into_inner().node)
    };

    let admitted = send_join().await.unwrap();
    let again = send_join().await.unwrap_err();
    assert_eq!(again.code(), tonic::Code::Unavailable, "{again}");

    admission.send_replace(AdmissionState::Open);
    wait_applied(&two, one.propose(set_mode("service"), TIMEOUT).await.unwrap().index).await;
    assert_eq!(send_join().await.unwrap(), admitted);

    drop(join_service);
    for node in [one, two] {
        node.shutdown().await;
    }
}
