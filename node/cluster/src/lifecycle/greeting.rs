//! The greeting in which two nodes prove the cluster secret to each other: its client, the check of a proof, and the
//! server of a node that is no member yet.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use quire_coordinator::raft::founding::KnownCallers;
use quire_coordinator::raft::healing::MemberAnswer;
use quire_coordinator::raft::history;
use quire_platform::conn_limit::LimitedListener;
use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::door_server::Door;
use quire_proto::cluster::{
    ClockReply, ClockRequest, GreetReply, GreetRequest, HistorySummary, JoinReply, JoinRequest,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::join::{certificate_names, check_address};
use super::peers::{DEFAULT_PORT, PeerTarget};
use crate::clock;
use crate::pki::cluster_secret::{ClusterSecret, Prover};
use crate::raft::wire;
use crate::rpc::anonymous::AnonymousCaller;
use crate::rpc::client::{channel_over, dial};
use crate::rpc::listener::{MAX_UNAUTHENTICATED_CONNECTIONS, received_alert, serve_without_raft};
use crate::storage::db::{DbView, key};
use crate::tls::{self, Acceptor, ClusterCa, Connector, TlsError, TlsIdentity, TlsKeyPair, TrustStore};

/// The pause between two rounds of greetings.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// After a wrong proof, no proof from that address is checked for this long.
const WRONG_PROOF_PAUSE: Duration = Duration::from_secs(1);
/// While so many addresses are paused, all are.
const MAX_PAUSED_ADDRESSES: usize = 256;

pub(super) const WAITS_TO_JOIN: &str = "it waits to join: `quire status` there says why";

/// A connection to a node that has proved the secret.
pub(super) struct GreetedPeer {
    pub(super) reply: GreetReply,
    pub(super) client: DoorClient<Channel>,
    /// This node's proof for that connection.
    pub(super) proof: Bytes,
}

/// A problem of this node that its greetings tell one member with a quorum, which raises the alert.
#[derive(Default)]
pub(super) struct ProblemReport {
    text: Option<String>,
    /// The first address that had a quorum in the last round.
    receiver: Option<String>,
}

impl ProblemReport {
    /// The alert is another node's, where "this node" would send the operator to the wrong machine.
    pub(super) fn set(&mut self, name: &str, why: Option<&str>) {
        self.text = why.map(|why| format!("node `{name}` waits: {}", why.replace("this node", name)));
    }

    pub(super) fn has_receiver(&self) -> bool {
        self.receiver.is_some()
    }
}

/// Greets all targets at once, and returns the results in their order.
pub(super) async fn greet_all(
    targets: &[PeerTarget],
    secret: &ClusterSecret,
    request: GreetRequest,
    report: &mut ProblemReport,
) -> Vec<Result<GreetedPeer, Status>> {
    let mut greetings = Vec::new();
    for target in targets {
        let is_receiver = report.receiver.as_ref() == Some(&target.address);
        let problem = report.text.clone().filter(|_| is_receiver).unwrap_or_default();
        let request = GreetRequest { problem, ..request.clone() };
        greetings.push(async move {
            match &target.lookup_error {
                Some(why) => Err(Status::unavailable(why)),
                None => greet(&target.address, secret, request).await,
            }
        });
    }
    let greeted = join_all(greetings).await;

    let receiver = greeted.iter().position(|peer| peer.as_ref().is_ok_and(|peer| peer.reply.has_quorum));
    report.receiver = receiver.map(|position| targets[position].address.clone());
    greeted
}

/// Why a greeting failed. The text may come from a server that has proved nothing.
pub(super) fn failure_text(status: &Status) -> String {
    status.message().chars().filter(|c| !c.is_control()).take(200).collect()
}

/// Whether the reply is that of a former member that only shows its history.
pub(super) fn is_withdrawn(reply: &GreetReply) -> bool {
    reply.sender.as_ref().is_some_and(|sender| sender.is_withdrawn)
}

/// A member's reply, as the decisions see it. `own_certificate` is that of a caller that is a member itself.
pub(super) fn member_answer(reply: &GreetReply, own_certificate: Option<&[u8]>) -> MemberAnswer {
    // The certificate that a join stores is provisional: only its key and its issuer are those that the node presents.
    let identity = |der: &[u8]| tls::parse_cert(der).map(|(info, _)| (info.public_key, info.issuer));
    let own = own_certificate.and_then(identity);

    MemberAnswer {
        cluster_id: reply.cluster_id.clone(),
        has_quorum: reply.has_quorum,
        history: reply.history.clone(),
        is_lone_founder: reply.history.as_ref().is_some_and(history::is_of_lone_founder),
        knows_caller: own.is_some() && reply.certificates.iter().any(|der| identity(der) == own),
    }
}

/// The history of a node's tables. Blocks on the disk.
pub(crate) fn history_of(view: &DbView) -> io::Result<HistorySummary> {
    let applied = wire::decode_log_id("the id of the last applied log entry", view.meta(key::APPLIED)?)?;
    history::summarize(view, applied.map_or(0, |id| id.index)).map_err(io::Error::other)
}

async fn greet(address: &str, secret: &ClusterSecret, request: GreetRequest) -> Result<GreetedPeer, Status> {
    let stream = dial(address, &Connector::unverified(), "node.quire").await?;
    let binding =
        tls::session_binding(stream.inner().get_ref().1).ok_or_else(|| Status::internal("no TLS session"))?;
    let proof = secret.prove(Prover::Client, &binding);

    let call = async {
        let mut client = DoorClient::new(channel_over(stream).await?);
        let reply = client.greet(GreetRequest { proof: proof.clone(), ..request }).await?.into_inner();
        Ok::<_, Status>(GreetedPeer { reply, client, proof })
    };
    match tokio::time::timeout(GREETING_TIMEOUT, call).await {
        Ok(Ok(peer)) if secret.verify(Prover::Server, &binding, &peer.reply.proof) => Ok(peer),
        Ok(Ok(_)) => Err(Status::permission_denied("it answers, but does not know the cluster secret")),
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

        let mut paused = self.paused_until.lock();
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

/// The members that have called a node without a quorum; clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedCallers(Arc<Mutex<KnownCallers>>);

impl SharedCallers {
    /// Remembers a caller with data, so that it is greeted in turn.
    pub(super) fn note_sender(&self, request: &GreetRequest) {
        if let Some(sender) = request.sender.as_ref().filter(|sender| check_address(&sender.address).is_ok())
        {
            self.lock().note_member(&sender.address, clock::monotonic_millis());
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, KnownCallers> {
        self.0.lock()
    }
}

/// The answers of a node that waits for its cluster.
struct WaitingNode {
    secret: ClusterSecret,
    proofs: ProofChecker,
    /// Without a proof. `None` for a former member that has not withdrawn. It is closed when the node stops waiting.
    reply: watch::Receiver<Option<GreetReply>>,
    callers: SharedCallers,
}

/// Answers greetings with `reply` until it is dropped.
pub(super) async fn serve_while_waiting(
    listener: TcpListener,
    secret: ClusterSecret,
    reply: watch::Receiver<Option<GreetReply>>,
    callers: SharedCallers,
) -> Result<(), TlsError> {
    let service = WaitingNode { secret, proofs: ProofChecker::default(), reply, callers: callers.clone() };

    // A member without the template shows itself only by calling the node that used to be here. It probably has the same port.
    let port = listener.local_addr().map_or(DEFAULT_PORT, |address| address.port());
    let on_refusal = move |peer: SocketAddr, error: TlsError| {
        if received_alert(&error) == Some(rustls::AlertDescription::UnknownCA) {
            let address = SocketAddr::new(peer.ip().to_canonical(), port).to_string();
            callers.lock().note_handshake(&address, clock::monotonic_millis());
        }
    };

    let listener = LimitedListener::new(listener, MAX_UNAUTHENTICATED_CONNECTIONS);
    serve_without_raft(listener, temporary_acceptor()?, service, on_refusal).await;
    Ok(())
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

        let reply = self.reply.borrow().clone();
        let is_waiting = self.reply.has_changed().is_ok();
        if let Some(reply) = reply.clone().filter(is_withdrawn)
            && is_waiting
            && request.get_ref().sender.is_some()
        {
            self.callers.note_sender(request.get_ref());
            return Ok(Response::new(GreetReply { proof, ..reply }));
        }

        let mut callers = self.callers.lock();
        let member_address = &request.get_ref().member_address;
        if check_address(member_address).is_ok() {
            callers.note_member(member_address, clock::monotonic_millis());
            return Err(Status::unavailable(WAITS_TO_JOIN));
        }
        if let Some(member) = callers.addresses(clock::monotonic_millis()).first() {
            return Err(Status::unavailable(format!(
                "it waits for the member at {member}, which has called it. If that cluster is gone for good, restart the waiting \
                 node"
            )));
        }

        self.reply.has_changed().map_err(|_| Status::unavailable("it is joining a cluster"))?;
        let reply = reply.filter(|reply| !is_withdrawn(reply)).ok_or_else(|| {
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

        assert_eq!(refusal(1, b"wrong", now), Some(tonic::Code::PermissionDenied));
        assert_eq!(refusal(1, &right, now), Some(tonic::Code::ResourceExhausted));
        assert_eq!(refusal(2, &right, now), None);
        assert_eq!(refusal(1, &right, now + WRONG_PROOF_PAUSE), None);
    }

    #[tokio::test]
    async fn empty_node_stops_saying_so_when_a_member_of_a_cluster_calls_or_greets_it() {
        for is_greeting in [false, true] {
            let secret = ClusterSecret::generate().unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let (_waiting, reply) = watch::channel(Some(GreetReply::default()));
            tokio::spawn(serve_while_waiting(listener, secret.clone(), reply, SharedCallers::default()));
            assert!(greet(&address, &secret, GreetRequest::default()).await.is_ok());

            if is_greeting {
                let request = GreetRequest { member_address: address.clone(), ..GreetRequest::default() };
                assert!(greet(&address, &secret, request).await.is_err());
            } else {
                let trust =
                    TrustStore::new(&[ClusterCa::generate("quire site").unwrap().certificate()]).unwrap();
                assert!(dial(&address, &Connector::new(None, trust), "node-2.quire").await.is_err());
            }

            let greeted = greet(&address, &secret, GreetRequest::default()).await;
            assert!(
                greeted.is_err_and(|status| status.message().contains(&format!("the member at {address}")))
            );
        }
    }
}
