//! Joining a cluster: the join handler (gRPC service `Door`) and the new node's client.
//!
//! The new node's private key stays on that node. The cluster key comes with the reply, inside a TLS session
//! whose CA the join token pins, or in which both sides have proved the cluster secret.
//! The member decrypts the CA's key for one signature at a time and does not
//! keep it.

use std::time::Duration;

use bytes::Bytes;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::{admission, rotation};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt};
use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::door_server::Door;
use quire_proto::cluster::{
    ClockReply, ClockRequest, GreetReply, GreetRequest, GreetedMember, GreetingNode, JoinReply, JoinRequest,
    RaftNode,
};
use quire_proto::id::NodeId;
use quire_proto::input::HostPort;
use quire_proto::store::{
    Join, JoinWithSecret, Member, Meta, Outcome, RotationRow, TokenRow, command, outcome,
};
use tokio::sync::{Semaphore, watch};
use tonic::{Code, Request, Response, Status};

use super::greeting::{ProofChecker, SharedCallers, history_of};
use super::join_retry::JoinRetry;
use crate::pki::cluster_key::ClusterKeys;
use crate::pki::cluster_secret::ClusterSecret;
use crate::pki::join_token::JoinToken;
use crate::pki::renewal::{certificate_expiry, signing_ca};
use crate::pki::trust_roots::TrustRoots;
use crate::raft::propose;
use crate::raft::proposer::Proposer;
use crate::raft::run_blocking;
use crate::rpc::anonymous::AnonymousCaller;
use crate::rpc::client::{channel_over, dial, is_handshake_interrupted, node_uri, server_name};
use crate::tls::{self, CertNames, Connector};
use crate::{OpenError, RaftStatus, clock};

/// Joins handled concurrently; further ones wait. Each costs a proposal and two signatures.
const MAX_CONCURRENT_JOINS: usize = 2;
/// How long a member waits for its own tables before it tells the new node to ask again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

const CATCHING_UP: &str = "this node is still catching up: ask another member, or wait";

/// The purpose under which the CA's key is sealed.
pub(crate) fn ca_key_purpose(cluster_id: &[u8]) -> Vec<u8> {
    [b"quire ca key ".as_slice(), cluster_id].concat()
}

/// The names of a node's certificate.
pub(crate) fn certificate_names(cluster_id: &[u8], node: u64) -> CertNames {
    CertNames {
        common_name: format!("quire node {node}"),
        dns: server_name(node),
        uri: node_uri(cluster_id, node),
    }
}

/// Validates a node name or zone, which will appear in listings, certificates and files.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.len() > 63 || !name.chars().all(is_allowed) {
        return Err(format!("{what} `{name}` must be 1 to 63 letters, digits, `-`, `_` or `.`"));
    }
    Ok(())
}

/// Validates an address that other nodes will dial.
pub(crate) fn check_address(address: &str) -> Result<(), String> {
    let parts = HostPort::split(address);
    match parts.port_number() {
        Some(1..) if !parts.host.is_empty() => Ok(()),
        _ => Err(format!("`{address}` is not HOST:PORT")),
    }
}

/// Handles the requests that need no client certificate: joins and clock queries.
pub(crate) struct JoinService {
    proposer: Proposer,
    keys: ClusterKeys,
    certificate_life: Duration,
    permits: Semaphore,
    proofs: ProofChecker,
    sender: GreetingNode,
    callers: SharedCallers,
    status: watch::Receiver<RaftStatus>,
}

impl JoinService {
    pub(crate) fn new(
        proposer: Proposer,
        keys: ClusterKeys,
        certificate_life: Duration,
        status: watch::Receiver<RaftStatus>,
        sender: GreetingNode,
        callers: SharedCallers,
    ) -> Self {
        JoinService {
            proposer,
            keys,
            certificate_life,
            permits: Semaphore::new(MAX_CONCURRENT_JOINS),
            proofs: ProofChecker::default(),
            sender,
            callers,
            status,
        }
    }

    /// Checks a proof of the secret in force. Returns that secret's id, and this node's own proof.
    fn check_proof<T>(&self, request: &Request<T>, proof: &[u8]) -> Result<(String, Bytes), Status> {
        let view = self.proposer.store.view().map_err(|error| Status::internal(error.to_string()))?;
        let secret = ClusterSecret::load(&view, &self.keys).map_err(|_| Status::unavailable(CATCHING_UP))?;
        let secret = secret.ok_or_else(|| {
            Status::permission_denied("its cluster has no secret: run `quire secret set @FILE` there")
        })?;

        let caller = request.extensions().get::<AnonymousCaller>();
        let checked = self.proofs.check(&secret, caller, proof, clock::monotonic());

        // A node with a wrong secret greets every listed member, and cannot report its problem itself.
        if checked.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied)
            && self.status.borrow().leading_term().is_some()
            && let Some(ip) = caller.and_then(|caller| caller.ip)
        {
            self.raise_join_alert(&format!(
                "the machine at {ip} cannot join, because it has another cluster secret: give it the same --secret, or stop it"
            ));
        }
        Ok((secret.id(), checked?))
    }

    fn raise_join_alert(&self, problem: &str) {
        self.proposer.net.health().note_problem(ProblemKind::Join, problem, clock::monotonic_millis());
    }

    fn read_rows(&self) -> Result<(Meta, RotationRow), Status> {
        let view = self.proposer.store.view().map_err(|error| Status::internal(error.to_string()))?;
        let meta = rows::meta(&view).map_err(|error| Status::internal(error.to_string()))?;
        if meta.cluster_id.is_empty() {
            return Err(Status::unavailable(CATCHING_UP));
        }

        let row = rotation::row(&view).map_err(|error| Status::internal(error.to_string()))?;
        Ok((meta, row))
    }

    /// The member created by an earlier attempt of the same join whose reply was lost. This requires the same
    /// key and an unexpired token, so a used token admits no other node.
    fn find_earlier_join(&self, request: &JoinRequest, public_key: &[u8]) -> Option<u64> {
        let view = self.proposer.store.view().ok()?;
        let token: TokenRow = view.row(Table::Tokens, request.token_id.as_bytes()).ok()??;
        let member = rows::member(&view, NodeId(token.used_by)).ok()??;

        let known_key = tls::parse_cert(&member.certificate_der).map(|(info, _)| info.public_key);
        let is_same_join = token.secret_sha256.as_ref() == tls::pin(&request.token_secret)
            && member.incarnation == request.incarnation
            && known_key.is_none_or(|known_key| known_key == public_key);
        (is_same_join && clock::now().0 < token.expires_at_ms).then_some(member.id)
    }

    /// `secret_id` names the secret that the node has proved; without one, its token counts.
    async fn commit_join(
        &self,
        request: &JoinRequest,
        secret_id: Option<String>,
        certificate: Vec<u8>,
    ) -> Result<u64, Status> {
        let public_key = tls::parse_cert(&certificate).map(|(info, _)| info.public_key).unwrap_or_default();
        let join = Join {
            token_id: request.token_id.clone(),
            token_secret_sha256: Bytes::copy_from_slice(&tls::pin(&request.token_secret)),
            member: Some(Member {
                name: request.name.clone(),
                zone: request.zone.clone(),
                address: request.address.clone(),
                version: request.version.clone(),
                cluster_version: request.cluster_version,
                witness: request.witness,
                vote: request.vote,
                incarnation: request.incarnation.clone(),
                upstream_csr_der: request.upstream_csr_der.clone(),
                // From this entry on, members identify the new node by the key in this certificate. Its other fields
                // are provisional, and the new member corrects them itself.
                certificate_der: certificate.into(),
                ..Member::default()
            }),
        };

        let command = match secret_id {
            Some(secret_id) => command::Kind::JoinWithSecret(JoinWithSecret {
                secret_id,
                member: join.member,
                former_id: request.former_id,
            }),
            None => command::Kind::Join(join),
        };
        let committed = propose::commit(&self.proposer, command, LONG_COMMIT_TIMEOUT).await;
        let Outcome { index, result, .. } =
            committed.map_err(|error| Status::unavailable(error.to_string()))?;

        match result {
            Some(outcome::Result::Node(node)) => Ok(node),
            Some(outcome::Result::Rejected(why)) if why.ends_with(admission::RETRY_ADVICE) => {
                Err(Status::unavailable(why))
            }
            Some(outcome::Result::Rejected(why)) => {
                // An earlier attempt may have used the token, and a follower's tables may not show that yet.
                let wait = self.proposer.raft.wait(Some(CATCH_UP_TIMEOUT));
                let applied = wait.applied_index_at_least(Some(index), "the refusal of a join").await;
                applied
                    .map_err(|_| Status::unavailable(format!("{CATCHING_UP} (the leader says: {why})")))?;
                self.find_earlier_join(request, &public_key).ok_or_else(|| Status::permission_denied(why))
            }
            _ => Err(Status::internal("the leader's answer to the join has no node id")),
        }
    }

    fn certify(&self, meta: &Meta, row: &RotationRow, node: u64, csr_der: &[u8]) -> Result<Vec<u8>, Status> {
        let ca = signing_ca(&self.keys, meta, row).map_err(|error| Status::internal(format!("{error:#}")))?;
        let names = certificate_names(&meta.cluster_id, node);
        let expiry = certificate_expiry(meta, self.certificate_life);
        ca.sign(csr_der, &names, expiry).map_err(|error| Status::invalid_argument(error.to_string()))
    }

    /// This node's own address, through which the new node can reach the cluster.
    fn own_raft_node(&self) -> Option<RaftNode> {
        let view = self.proposer.store.view().ok()?;
        let me = rows::member(&view, NodeId(self.proposer.me)).ok()??;
        Some(RaftNode { id: me.id, address: me.address, incarnation: me.incarnation })
    }
}

fn validate_request(request: &JoinRequest) -> Result<(), String> {
    check_name("the name", &request.name)?;
    check_name("the zone", &request.zone)?;
    check_address(&request.address)?;
    if request.incarnation.len() != 16 {
        return Err("the id of the data directory must have 16 bytes".into());
    }
    if request.wire_version != quire_proto::WIRE_VERSION {
        return Err(format!(
            "wire version {} cannot join a cluster of version {}: install the same release",
            request.wire_version,
            quire_proto::WIRE_VERSION
        ));
    }
    Ok(())
}

#[tonic::async_trait]
impl Door for JoinService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let proof = &request.get_ref().secret_proof;
        let secret_id = if proof.is_empty() { None } else { Some(self.check_proof(&request, proof)?.0) };

        let _permit = self.permits.acquire().await.map_err(|_| Status::unavailable("closing"))?;
        let request = request.into_inner();
        validate_request(&request).map_err(Status::invalid_argument)?;

        // A trial certificate is signed first, because a malformed request must not use up the operator's token.
        let (meta, row) = self.read_rows()?;
        let trial_certificate = self.certify(&meta, &row, 0, &request.csr_der)?;
        let node = self.commit_join(&request, secret_id, trial_certificate).await?;
        tracing::info!(node, name = request.name, "a node joined");

        // The rows are read again: a CA rotation may have been committed before the join, and retired the old CA.
        let (meta, row) = self.read_rows()?;
        let trust_roots = TrustRoots::from_tables(&meta, &row).unwrap_or_default();
        let host = self.own_raft_node();
        Ok(Response::new(JoinReply {
            node,
            cluster_id: meta.cluster_id.clone(),
            cluster_name: meta.cluster_name.clone(),
            certificate_der: self.certify(&meta, &row, node, &request.csr_der)?.into(),
            cluster_key: Bytes::copy_from_slice(&self.keys.verified_against(&row).to_bytes()),
            authorities_der: trust_roots
                .certificates()
                .iter()
                .map(|der| Bytes::copy_from_slice(der))
                .collect(),
            host,
        }))
    }

    async fn greet(&self, request: Request<GreetRequest>) -> Result<Response<GreetReply>, Status> {
        let (meta, _) = self.read_rows()?;
        let (_, proof) = self.check_proof(&request, &request.get_ref().proof)?;
        if !request.get_ref().problem.is_empty() {
            self.raise_join_alert(&request.get_ref().problem);
        }

        let has_quorum = self.status.borrow().quorum;
        if !has_quorum {
            self.callers.note_sender(request.get_ref());
        }

        let view = self.proposer.store.view().map_err(|error| Status::internal(error.to_string()))?;
        let members = rows::members(&view).map_err(|error| Status::internal(error.to_string()))?;
        let history = run_blocking(move || history_of(&view)).await?;

        // A member that has missed the rebuild of all others knows none of them, so it cannot call to report its new address.
        // An online member keeps its address: the greeting would be its clone's.
        if has_quorum
            && let Some(sender) = request.get_ref().sender.as_ref().filter(|sender| !sender.is_withdrawn)
            && members.iter().any(|member| member.id == sender.id && member.name == sender.name)
            && rows::node_liveness(&meta, sender.id).is_none()
            && check_address(&sender.address).is_ok()
        {
            self.proposer.net.note_address(sender.id, &sender.address, true);
        }

        let greeted = |member: &Member| GreetedMember {
            id: member.id,
            name: member.name.clone(),
            address: member.address.clone(),
            is_online: rows::node_liveness(&meta, member.id).is_some(),
        };
        Ok(Response::new(GreetReply {
            proof,
            cluster_name: meta.cluster_name.clone(),
            cluster_id: meta.cluster_id.clone(),
            has_quorum,
            certificates: members.iter().map(|member| member.certificate_der.clone()).collect(),
            history: Some(history),
            members: members.iter().map(greeted).collect(),
            sender: Some(self.sender.clone()),
            ..GreetReply::default()
        }))
    }

    async fn clock(&self, _: Request<ClockRequest>) -> Result<Response<ClockReply>, Status> {
        Ok(Response::new(ClockReply { at_ms: clock::now().0 }))
    }
}

/// Asks the member at `seed` to admit this node. Only the cluster's refusal and a foreign certificate are final.
/// Everything else is retried: the same incarnation makes it the same join, also if a lost attempt used the token.
pub(crate) async fn request_join(
    seed: &str,
    token: &JoinToken,
    request: JoinRequest,
    mut retry: JoinRetry,
) -> Result<JoinReply, OpenError> {
    check_address(seed).map_err(OpenError::Address)?;
    crate::net::dns::revalidate(crate::net::host_of(seed)).await;
    let connector = Connector::pinned(token.ca_pin);

    loop {
        let dialed = dial(seed, &connector, "node.quire").await;
        if dialed.as_ref().err().is_none_or(is_handshake_interrupted) {
            retry.mark_reached();
        }

        let is_connected = dialed.is_ok();
        let status = match dialed {
            Ok(stream) => {
                let call = async { DoorClient::new(channel_over(stream).await?).join(request.clone()).await };
                match tokio::time::timeout(2 * LONG_COMMIT_TIMEOUT, call).await {
                    Ok(Ok(reply)) => return Ok(reply.into_inner()),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("no answer in time"),
                }
            }
            Err(reason) if reason.to_string().contains("UnknownIssuer") => {
                return Err(OpenError::WrongAuthority(seed.to_owned()));
            }
            Err(reason) => Status::unavailable(reason.to_string()),
        };

        let why = status.message().to_owned();
        if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) {
            return Err(OpenError::Refused(why));
        }

        let error = match is_connected {
            true => OpenError::MemberNotReady(seed.to_owned(), why),
            false => OpenError::NoMember(seed.to_owned(), why),
        };
        if !retry.pause(&error.to_string()).await {
            return Err(error);
        }
    }
}

/// Checks a join reply against the token, if there was one, and returns the CAs to trust.
pub(crate) fn verify_reply(token: Option<&JoinToken>, reply: &JoinReply) -> Result<TrustRoots, OpenError> {
    let bad_reply = |what: &str| OpenError::Refused(format!("the answer to the join {what}"));

    let trust_roots = TrustRoots::from_certificates(&reply.authorities_der)
        .ok_or_else(|| bad_reply("has no CA certificate"))?;
    if token.is_some_and(|token| !trust_roots.roots().iter().any(|root| tls::pin(root) == token.ca_pin)) {
        return Err(bad_reply("has a CA that does not match the token"));
    }

    let uri = tls::uri_of(&reply.certificate_der);
    if uri.as_deref() != Some(node_uri(&reply.cluster_id, reply.node).as_str()) {
        return Err(bad_reply("has a certificate for another node"));
    }
    Ok(trust_roots)
}
