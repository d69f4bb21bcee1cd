//! Proposals: forwarding a command to the current leader and waiting until it is applied.
//!
//! A proposal with an unknown outcome, as after a change of leader, is retried. Every command is safe to
//! repeat: a join is recognised by its incarnation, and a command whose result an operator sees carries an
//! id, under which a repeat gets the same outcome.
//!
//! Slow disks lengthen every timeout here.
//!
//! While an upgrade is required (`raft::upgrade`), only the commands that lead to it are proposed.
//!
//! The leader stamps each command that it accepts with its time (`led_at_ms`), which bounds the times of
//! all other nodes. If the other clocks show that its own is wrong, it stamps theirs.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use prost::Message;
use quire_coordinator::raft::upgrade;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt};
use quire_proto::cluster::propose_reply;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message::SiteMessage;
use quire_proto::store::{Command, Member, Observation, Outcome, command, outcome};
use tokio::sync::watch;

use super::{Proposal, Raft};
use crate::admission::AdmissionState;
use crate::clock;
use crate::rpc::client::{RpcClient, known_peer};
use crate::storage::db::NodeDb;

/// Size limit of a command: about 5,000 observations of 800 bytes.
pub const MAX_PROPOSAL_BYTES: usize = 4 << 20;
/// Pause between attempts while there is no leader: a tenth of an election.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Redirects that are followed without a pause. During a leadership transfer two nodes name each other, and a
/// command may be [`MAX_PROPOSAL_BYTES`] long.
const MAX_REDIRECTS: u32 = 2;

/// Why a proposal has no outcome.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader, or it cannot reach a majority. The command was not accepted.
    #[error(
        "no quorum: a majority of the voters cannot be reached; check `quire status` and the links between nodes"
    )]
    NoQuorum,
    /// The cluster's version is too old for this command, which was not accepted. The text says what to do.
    #[error("{0}")]
    AwaitsUpgrade(String),
    /// The command was sent, and may or may not be applied.
    #[error("no answer from the leader in time; the change may still take effect")]
    Timeout,
    /// The state machine rejected the command, with this message.
    #[error("{0}")]
    Rejected(SiteMessage),
    /// Longer than [`MAX_PROPOSAL_BYTES`].
    #[error("a change of {0} bytes is too large to replicate: split it")]
    TooLong(usize),
    /// This node's store failed and it has stopped.
    #[error("this node has stopped: {0}")]
    Stopped(String),
}

/// Proposes on behalf of this node; clones share it.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) me: u64,
    pub(crate) raft: Raft,
    pub(crate) net: RpcClient,
    pub(crate) store: NodeDb,
    /// Whether this process may take part. `None` if it runs alone and needs no admission.
    pub(crate) admission: Option<watch::Receiver<AdmissionState>>,
}

impl fmt::Debug for Proposer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposer(node {})", self.me)
    }
}

pub(crate) fn encode(kind: command::Kind, job: &str, at: Millis) -> Result<Bytes, ProposeError> {
    let command = Command { at_ms: at.0, led_at_ms: 0, job: job.to_owned(), kind: Some(kind) };
    let command = Bytes::from(command.encode_to_vec());
    if command.len() > MAX_PROPOSAL_BYTES {
        return Err(ProposeError::TooLong(command.len()));
    }
    Ok(command)
}

/// A random id for commands that would be rejected if repeated, so that a retry gets the original outcome.
fn dedup_id(kind: &command::Kind) -> String {
    use command::Kind::{DecideIdentity, RemoveMember, RemoveScript, RevokeToken, Rotate};
    let needs_id =
        matches!(kind, RemoveMember(_) | DecideIdentity(_) | RevokeToken(_) | RemoveScript(_) | Rotate(_));
    if needs_id { format!("{:032x}", rand::random::<u128>()) } else { String::new() }
}

/// The observation of a `Record` command that holds only one.
fn single_observation(kind: &command::Kind) -> Option<Bytes> {
    let command::Kind::Record(record) = kind else { return None };
    let [observation] = record.observations.as_slice() else { return None };
    Some(observation.clone())
}

/// Drops an observation that is too long for an entry of its own, and reports it as recorded. Otherwise the
/// spool would offer it forever and block all later ones. `None` if it cannot be decoded.
fn drop_oversized(observation: Bytes, bytes: usize) -> Option<Outcome> {
    let Observation { seq, unit, address, .. } = Observation::decode(observation).ok()?;
    tracing::error!(device = %address, %unit, bytes, "a device's result is dropped, because it is too large to replicate");
    Some(Outcome { result: Some(outcome::Result::RecordedThrough(seq)), ..Outcome::default() })
}

/// Appends the leader's time to an encoded command. In protobuf the last occurrence of a field wins, so this
/// overrides the stamp of any node that wrongly believed itself the leader.
pub(crate) fn stamp_leader_time(command: &Bytes, at: Millis) -> Bytes {
    let stamp = Command { led_at_ms: at.0, ..Command::default() };
    let mut stamped = Vec::with_capacity(command.len() + 16);
    stamped.extend_from_slice(command);
    stamped.extend(stamp.encode_to_vec());
    stamped.into()
}

fn rejection_to_error(outcome: Outcome) -> Result<Outcome, ProposeError> {
    match outcome.result {
        Some(outcome::Result::Rejected(text)) => {
            Err(ProposeError::Rejected(SiteMessage { text, coded: outcome.coded }))
        }
        _ => Ok(outcome),
    }
}

/// Whether to follow at once the redirect from `target` to `leader`, `hops` redirects after the last pause.
fn should_follow_redirect(leader: Option<u64>, target: Option<u64>, hops: u32) -> bool {
    leader.is_some() && leader != target && hops < MAX_REDIRECTS
}

enum ProposeAttempt {
    Done(Outcome),
    /// Another node leads, or the leader is unknown.
    NotLeader(Option<u64>),
    /// The command may or may not have been accepted.
    Unknown,
}

impl ProposeAttempt {
    /// Whether some log may hold the command now, given whether one may have held it `before`. A refused
    /// command enters no log.
    fn may_be_in_log(&self, before: bool) -> bool {
        before || !matches!(self, ProposeAttempt::NotLeader(_))
    }
}

impl Proposer {
    pub(crate) async fn propose(
        &self,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        rejection_to_error(self.commit(kind, timeout).await?)
    }

    /// Like [`Proposer::propose`], but a rejection is an outcome, with the index of its entry.
    pub(crate) async fn commit(
        &self,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        if !upgrade::is_allowed_before(&kind) {
            // Once all nodes are started, the upgrade takes only a moment.
            let upgraded = tokio::time::timeout(timeout, self.wait_upgraded()).await;
            upgraded.or_else(|_| self.check_upgraded())?;
        }

        let id = dedup_id(&kind);
        let observation = single_observation(&kind);
        let command = match encode(kind, &id, clock::now()) {
            Err(ProposeError::TooLong(bytes)) => {
                let dropped = observation.and_then(|observation| drop_oversized(observation, bytes));
                return dropped.ok_or(ProposeError::TooLong(bytes));
            }
            encoded => encoded?,
        };

        let mut sent = false;
        let result =
            self.net.timing().with_commit_timeout(timeout, self.retry_until_done(&command, &mut sent)).await;
        result.unwrap_or(Err(if sent { ProposeError::Timeout } else { ProposeError::NoQuorum }))
    }

    /// Like [`Proposer::propose`], but with one attempt and no forwarding. For commands that another leader
    /// must not commit.
    pub(crate) async fn propose_as_leader(
        &self,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        self.propose_job("", kind, timeout).await
    }

    /// Like [`Proposer::propose_as_leader`], for a job of the Web Admin.
    pub(crate) async fn propose_job(
        &self,
        job: &str,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        if !upgrade::is_allowed_before(&kind) {
            self.check_upgraded()?;
        }
        self.propose_encoded(&encode(kind, job, self.cluster_time())?, timeout).await
    }

    /// What a required upgrade waits for, if there is one. Other code stops the node if its tables cannot be read.
    pub(crate) fn upgrade_wait(&self) -> Option<String> {
        let tables = self.store.view().ok()?;
        if !upgrade::is_required(&rows::meta(&tables).ok()?) {
            return None;
        }
        Some(upgrade::describe_wait(&rows::members(&tables).ok()?, self.me))
    }

    /// Waits until no upgrade is required.
    pub(crate) async fn wait_upgraded(&self) {
        while self.upgrade_wait().is_some() {
            tokio::time::sleep(UPGRADE_POLL_INTERVAL).await;
        }
    }

    fn check_upgraded(&self) -> Result<(), ProposeError> {
        self.upgrade_wait().map_or(Ok(()), |wait| Err(ProposeError::AwaitsUpgrade(wait)))
    }

    fn cluster_time(&self) -> Millis {
        self.net.timing().cluster_time(NodeId(self.me))
    }

    /// Like [`Proposer::propose_as_leader`], for an encoded command.
    pub(crate) async fn propose_encoded(
        &self,
        command: &Bytes,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        let attempt = self.net.timing().with_commit_timeout(timeout, self.try_local(command)).await;
        match attempt.transpose()? {
            Some(ProposeAttempt::Done(outcome)) => rejection_to_error(outcome),
            Some(ProposeAttempt::NotLeader(_)) => Err(ProposeError::NoQuorum),
            Some(ProposeAttempt::Unknown) | None => Err(ProposeError::Timeout),
        }
    }

    /// Retries until a leader returns an outcome. `sent` tells the caller whether some log may hold the command.
    async fn retry_until_done(&self, command: &Bytes, sent: &mut bool) -> Result<Outcome, ProposeError> {
        let mut redirect = None;
        let mut hops = 0;
        for round in 0_usize.. {
            if !self.is_admitted() {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }

            let target = redirect.take().or_else(|| self.leader()).or_else(|| self.next_member_to_ask(round));
            let was_sent = *sent;
            let attempt = match target {
                Some(node) if node == self.me => {
                    *sent = true;
                    self.try_local(command).await?
                }
                Some(node) => self.try_remote(node, command, sent).await,
                None => ProposeAttempt::NotLeader(None),
            };
            *sent = attempt.may_be_in_log(was_sent);

            match attempt {
                ProposeAttempt::Done(outcome) => return Ok(outcome),
                ProposeAttempt::NotLeader(leader) => {
                    redirect = leader;
                    hops += 1;
                    if !should_follow_redirect(leader, target, hops) {
                        tokio::time::sleep(RETRY_PAUSE).await;
                        hops = 0;
                    }
                }
                ProposeAttempt::Unknown => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        Err(ProposeError::NoQuorum)
    }

    /// A process that is not admitted may be a clone. The cluster would take its observations for the
    /// original's, and then drop the original's own as duplicates.
    pub(crate) fn is_admitted(&self) -> bool {
        self.admission.as_ref().is_none_or(|admission| *admission.borrow() == AdmissionState::Open)
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_leader
    }

    /// Another member to ask for the leader. A node that moved to a new address receives no heartbeats.
    fn next_member_to_ask(&self, round: usize) -> Option<u64> {
        let members: Vec<Member> = self.store.view().ok()?.all(Table::Members, &[]).ok()?;
        let others: Vec<u64> = members.iter().map(|member| member.id).filter(|id| *id != self.me).collect();
        others.get(round.checked_rem(others.len())?).copied()
    }

    async fn try_local(&self, command: &Bytes) -> Result<ProposeAttempt, ProposeError> {
        match self.raft.client_write(Proposal(stamp_leader_time(command, self.cluster_time()))).await {
            Ok(written) => Ok(ProposeAttempt::Done(written.data.0)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Ok(ProposeAttempt::NotLeader(to.leader_id.filter(|leader| *leader != self.me)))
            }
            Err(RaftError::APIError(_)) => Ok(ProposeAttempt::Unknown),
            Err(RaftError::Fatal(fatal)) => Err(ProposeError::Stopped(fatal.to_string())),
        }
    }

    async fn try_remote(&self, node: u64, command: &Bytes, sent: &mut bool) -> ProposeAttempt {
        *sent = true;
        match self.net.propose(node, known_peer(&self.raft, node), command.clone()).await {
            Ok(propose_reply::Result::Outcome(bytes)) => {
                Outcome::decode(bytes).map_or(ProposeAttempt::Unknown, ProposeAttempt::Done)
            }
            Ok(propose_reply::Result::Leader(0)) => ProposeAttempt::NotLeader(None),
            Ok(propose_reply::Result::Leader(leader)) => ProposeAttempt::NotLeader(Some(leader)),
            Err(status) => {
                tracing::debug!(node, %status, "cannot forward a proposal to the leader");
                match status.code() {
                    tonic::Code::Unavailable
                    | tonic::Code::PermissionDenied
                    | tonic::Code::FailedPrecondition => ProposeAttempt::NotLeader(None),
                    _ => ProposeAttempt::Unknown,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::observation::What;
    use quire_proto::store::{CreateApiToken, Record, RevokeToken};

    use super::*;
    use crate::test_support::init;

    #[tokio::test(flavor = "multi_thread")]
    async fn oversized_observation_is_dropped_and_does_not_block_later_ones() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let spool = cluster.spool();

        let long = Some(What::Reading(vec![0; MAX_PROPOSAL_BYTES].into()));
        let observations = [None, long, None].map(|what| Observation { what, ..Observation::default() });
        let last = spool.append_all(observations.into()).unwrap();

        for waiting in [2, 1, 0] {
            let observations = spool.peek(1).unwrap();
            let record = Record { node: cluster.me().id.0, observations };
            let outcome =
                cluster.propose(command::Kind::Record(record), Duration::from_secs(20)).await.unwrap();

            let through = last - waiting;
            assert_eq!(outcome.result, Some(outcome::Result::RecordedThrough(through)));
            spool.trim(through).unwrap();
            assert_eq!(spool.len(), waiting);
        }

        cluster.shutdown().await;
    }

    #[test]
    fn proposal_may_be_in_the_raft_log_if_any_attempt_had_an_unknown_outcome() {
        let may_be_in_log = |attempts: &[ProposeAttempt]| {
            attempts.iter().fold(false, |before, attempt| attempt.may_be_in_log(before))
        };
        assert!(!may_be_in_log(&[ProposeAttempt::NotLeader(None), ProposeAttempt::NotLeader(Some(2))]));
        assert!(may_be_in_log(&[
            ProposeAttempt::NotLeader(None),
            ProposeAttempt::Unknown,
            ProposeAttempt::NotLeader(Some(2))
        ]));
    }

    #[test]
    fn proposal_redirects_stop_at_a_limit_when_two_nodes_name_each_other_as_leader() {
        assert!(
            should_follow_redirect(Some(2), Some(3), 1)
                && !should_follow_redirect(Some(3), Some(3), 1)
                && !should_follow_redirect(None, Some(3), 1)
        );

        let mut leader = Some(2);
        let mut other = Some(3);
        let mut hops = 1;
        while should_follow_redirect(leader, other, hops) {
            std::mem::swap(&mut leader, &mut other);
            hops += 1;
        }
        assert_eq!(hops, MAX_REDIRECTS);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn repeated_proposal_of_a_committed_raft_command_is_not_rejected() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let token = CreateApiToken { id: "t".into(), role: "viewer".into(), ..CreateApiToken::default() };
        cluster.propose(command::Kind::CreateApiToken(token), Duration::from_secs(20)).await.unwrap();

        let revoke = command::Kind::RevokeToken(RevokeToken { id: "t".into(), by: "test".into() });
        let id = dedup_id(&revoke);
        let command = encode(revoke, &id, clock::now()).unwrap();

        for _ in 0..2 {
            let Ok(ProposeAttempt::Done(outcome)) = cluster.proposer().try_local(&command).await else {
                panic!("not done")
            };
            rejection_to_error(outcome).unwrap();
        }

        cluster.shutdown().await;
    }
}
