//! The greeting in which two nodes prove the cluster secret to each other: its client, the check of a proof, and the
//! server of a node that is no member yet.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::door_server::Door;
use quire_proto::cluster::{ClockReply, ClockRequest, GreetReply, GreetRequest, JoinReply, JoinRequest};
use quire_web::LimitedListener;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::join::certificate_names;
use crate::clock;
use crate::pki::cluster_secret::{ClusterSecret, Prover};
use crate::rpc::anonymous::AnonymousCaller;
use crate::rpc::client::{channel_over, dial};
use crate::rpc::listener::{MAX_UNAUTHENTICATED_CONNECTIONS, serve_without_raft};
use crate::tls::{self, Acceptor, ClusterCa, Connector, TlsError, TlsIdentity, TlsKeyPair, TrustStore};

const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// After a wrong proof, no proof from that address is checked for this long.
const WRONG_PROOF_PAUSE: Duration = Duration::from_secs(1);
/// While so many addresses are paused, all are.
const MAX_PAUSED_ADDRESSES: usize = 256;
/// How long a call from a member shows that its cluster still runs.
const MEMBER_CALL_TTL: Duration = Duration::from_secs(15);

/// A connection to a node that has proved the secret.
pub(super) struct GreetedPeer {
    pub(super) reply: GreetReply,
    pub(super) client: DoorClient<Channel>,
    /// This node's proof for that connection.
    pub(super) proof: Bytes,
}

pub(super) async fn greet(address: &str, secret: &ClusterSecret) -> Result<GreetedPeer, Status> {
    let stream = dial(address, &Connector::unverified(), "node.quire").await?;
    let binding =
        tls::session_binding(stream.inner().get_ref().1).ok_or_else(|| Status::internal("no TLS session"))?;
    let proof = secret.prove(Prover::Client, &binding);

    let call = async {
        let mut client = DoorClient::new(channel_over(stream).await?);
        let reply = client.greet(GreetRequest { proof: proof.clone() }).await?.into_inner();
        Ok::<_, Status>(GreetedPeer { reply, client, proof })
    };
    match tokio::time::timeout(GREETING_TIMEOUT, call).await {
        Ok(Ok(peer)) if secret.verify(Prover::Server, &binding, &peer.reply.proof) => Ok(peer),
        Ok(Ok(_)) => Err(Status::permission_denied("it answers, but does not know the cluster secret")),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err(Status::unimplemented("it runs a release before 0.6.0: upgrade it"))
        }
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("no answer in time")),
    }
}

/// Checks proofs, and limits the rate of wrong ones.
#[derive(Default)]
pub(super) struct ProofChecker {
    paused_until: Mutex<HashMap<Option<IpAddr>, Instant>>,
}

impl ProofChecker {
    /// Returns this side's proof if the caller's is right.
    pub(super) fn check(
        &self,
        secret: &ClusterSecret,
        caller: Option<&AnonymousCaller>,
        proof: &[u8],
        now: Instant,
    ) -> Result<Bytes, Status> {
        let Some(AnonymousCaller { ip, binding: Some(binding) }) = caller else {
            return Err(Status::internal("no TLS session"));
        };

        let mut paused = self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        paused.retain(|_, until| *until > now);
        if paused.contains_key(ip) || paused.len() >= MAX_PAUSED_ADDRESSES {
            return Err(Status::resource_exhausted("too many attempts with a wrong cluster secret"));
        }
        if secret.verify(Prover::Client, binding, proof) {
            return Ok(secret.prove(Prover::Server, binding));
        }

        paused.insert(*ip, now + WRONG_PROOF_PAUSE);
        tracing::warn!(
            from = ip.map(tracing::field::display),
            "refused a node with a wrong cluster secret: if it should join, give it the same --secret as \
             the others"
        );
        Err(Status::permission_denied(
            "it refuses this node's cluster secret: give all nodes the same --secret",
        ))
    }
}

/// The answers of a node that waits for its cluster.
struct WaitingNode {
    secret: ClusterSecret,
    proofs: ProofChecker,
    /// Without a proof. `None` for a former member. It is closed when the node stops waiting.
    reply: watch::Receiver<Option<GreetReply>>,
    member_call: Arc<Mutex<Option<(IpAddr, Instant)>>>,
}

/// Answers greetings with `reply` until it is dropped.
pub(super) async fn serve_while_waiting(
    listener: TcpListener,
    secret: ClusterSecret,
    reply: Option<GreetReply>,
) -> Result<(), TlsError> {
    let (_still_waiting, reply) = watch::channel(reply);
    let member_call = Arc::default();
    let service =
        WaitingNode { secret, proofs: ProofChecker::default(), reply, member_call: Arc::clone(&member_call) };

    // A member that is not in `--peers` shows itself only by calling the node that used to be here.
    let on_refusal = move |peer: SocketAddr, error: TlsError| {
        if has_rejected_certificate(&error) {
            *member_call.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((peer.ip(), clock::monotonic()));
        }
    };

    let listener = LimitedListener::new(listener, MAX_UNAUTHENTICATED_CONNECTIONS);
    serve_without_raft(listener, temporary_acceptor()?, service, on_refusal).await;
    Ok(())
}

fn has_rejected_certificate(error: &TlsError) -> bool {
    let TlsError::Handshake(error) = error else { return false };
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause == Some(&rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA))
}

/// An acceptor whose certificate no one trusts.
fn temporary_acceptor() -> Result<Acceptor, TlsError> {
    let ca = ClusterCa::generate("empty quire node")?;
    let key = TlsKeyPair::generate()?;
    let year_2100 = quire_proto::id::Millis(4_102_444_800_000);
    let certificate = ca.sign(&key.signing_request("node")?, &certificate_names(&[], 0), year_2100)?;
    Ok(Acceptor::new(TlsIdentity::new(&[&certificate], &key)?, TrustStore::new(&[ca.certificate()])?))
}

#[tonic::async_trait]
impl Door for WaitingNode {
    async fn greet(&self, request: Request<GreetRequest>) -> Result<Response<GreetReply>, Status> {
        let now = clock::monotonic();
        let proof =
            self.proofs.check(&self.secret, request.extensions().get(), &request.get_ref().proof, now)?;

        if let Some((member, at)) = *self.member_call.lock().unwrap_or_else(PoisonError::into_inner)
            && now < at + MEMBER_CALL_TTL
        {
            return Err(Status::unavailable(format!(
                "it is empty, but a member of a cluster at {member} still calls it: add that node to --peers, or stop it"
            )));
        }

        self.reply.has_changed().map_err(|_| Status::unavailable("it is joining a cluster"))?;
        let reply = self.reply.borrow().clone();
        let reply = reply.ok_or_else(|| {
            Status::unavailable(
                "it was a member, and waits for its cluster; if no node has usable data, restore a backup",
            )
        })?;
        Ok(Response::new(GreetReply { proof, ..reply }))
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        Err(Status::unavailable("this node is not a member yet"))
    }

    async fn clock(&self, _: Request<ClockRequest>) -> Result<Response<ClockReply>, Status> {
        Ok(Response::new(ClockReply { at_ms: clock::now().0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::SessionBinding;

    #[test]
    fn wrong_proof_is_refused_and_pauses_only_its_address() {
        let secret = ClusterSecret::generate().unwrap();
        let binding = SessionBinding([1; 32]);
        let right = secret.prove(Prover::Client, &binding);
        let checker = ProofChecker::default();
        let now = clock::monotonic();
        let refusal = |host: u8, proof: &[u8], now| {
            let caller =
                AnonymousCaller { ip: Some([127, 0, 0, host].into()), binding: Some(binding.clone()) };
            checker.check(&secret, Some(&caller), proof, now).err().map(|status| status.code())
        };

        assert_eq!(refusal(1, b"wrong", now), Some(Code::PermissionDenied));
        assert_eq!(refusal(1, &right, now), Some(Code::ResourceExhausted));
        assert_eq!(refusal(2, &right, now), None);
        assert_eq!(refusal(1, &right, now + WRONG_PROOF_PAUSE), None);
    }

    #[tokio::test]
    async fn empty_node_stops_saying_so_when_a_member_of_a_cluster_calls_it() {
        let secret = ClusterSecret::generate().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve_while_waiting(listener, secret.clone(), Some(GreetReply::default())));
        assert!(greet(&address, &secret).await.is_ok());

        let trust = TrustStore::new(&[ClusterCa::generate("quire site").unwrap().certificate()]).unwrap();
        assert!(dial(&address, &Connector::new(None, trust), "node-2.quire").await.is_err());
        assert!(
            greet(&address, &secret).await.is_err_and(|status| status.message().contains("still calls it"))
        );
    }
}
