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
//!
//! The simulation runs this module, so it takes all time from `clock`, and all I/O and random numbers from a
//! [`ProposerHost`].

use std::time::Duration;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::errors::{ClientWriteError, RaftError};
use prost::Message;
use quire_coordinator::raft::upgrade;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableRead;
use quire_proto::id::Millis;
use quire_proto::message::SiteMessage;
use quire_proto::store::{Command, Observation, Outcome, command, outcome};

use crate::clock;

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

/// The result of one attempt to propose a command.
#[derive(Debug)]
pub enum ProposeAttempt {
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

/// Raft's answer to a write.
pub type WriteResult<C> = Result<Outcome, RaftError<C, ClientWriteError<C>>>;

/// The tables, Raft instance and network of the node that proposes.
pub trait ProposerHost: Sync {
    type Tables: TableRead;
    type RaftTypes: RaftTypeConfig<NodeId = u64>;

    fn node_id(&self) -> u64;
    /// The tables as applied so far. `None` if they cannot be read, for which other code stops the node.
    fn tables(&self) -> Option<Self::Tables>;
    /// A process that is not admitted may be a clone. The cluster would take its observations for the
    /// original's, and then drop the original's own as duplicates.
    fn is_admitted(&self) -> bool;
    /// The leader, as far as this node knows.
    fn leader(&self) -> Option<u64>;
    /// The time with which this node stamps commands as the leader.
    fn cluster_time(&self) -> Millis;
    /// The time that slow disks add to a commit.
    fn commit_delay(&self) -> Duration;
    fn random_id(&self) -> u128;
    /// Gives a stamped command to this node's Raft, and waits until it is applied.
    fn write(&self, command: Bytes) -> impl Future<Output = WriteResult<Self::RaftTypes>> + Send;
    /// Sends a command to a peer, which writes it if it leads.
    fn forward(&self, node: u64, command: Bytes) -> impl Future<Output = ProposeAttempt> + Send;
}

/// Encodes a command that is proposed at the time `at`. `job` is its id, or empty.
pub fn encode(kind: command::Kind, job: &str, at: Millis) -> Result<Bytes, ProposeError> {
    let command = Command { at_ms: at.0, led_at_ms: 0, job: job.to_owned(), kind: Some(kind) };
    let command = Bytes::from(command.encode_to_vec());
    if command.len() > MAX_PROPOSAL_BYTES {
        return Err(ProposeError::TooLong(command.len()));
    }
    Ok(command)
}

/// A random id for commands that would be rejected if repeated, so that a retry gets the original outcome.
fn dedup_id(host: &impl ProposerHost, kind: &command::Kind) -> String {
    use command::Kind::{DecideIdentity, RemoveMember, RemoveScript, RevokeToken, Rotate};
    let needs_id =
        matches!(kind, RemoveMember(_) | DecideIdentity(_) | RevokeToken(_) | RemoveScript(_) | Rotate(_));
    if needs_id { format!("{:032x}", host.random_id()) } else { String::new() }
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

/// Sends a command to the leader and waits until it is applied there.
pub async fn propose(
    host: &impl ProposerHost,
    kind: command::Kind,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    rejection_to_error(commit(host, kind, timeout).await?)
}

/// Like [`propose`], but a rejection is an outcome, with the index of its entry.
pub(crate) async fn commit(
    host: &impl ProposerHost,
    kind: command::Kind,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    if !upgrade::is_allowed_before(&kind) {
        // Once all nodes are started, the upgrade takes only a moment.
        let upgraded = clock::timeout_at(clock::monotonic() + timeout, wait_upgraded(host)).await;
        if upgraded.is_none() {
            check_upgraded(host)?;
        }
    }

    let id = dedup_id(host, &kind);
    let observation = single_observation(&kind);
    let command = match encode(kind, &id, clock::now()) {
        Err(ProposeError::TooLong(bytes)) => {
            let dropped = observation.and_then(|observation| drop_oversized(observation, bytes));
            return dropped.ok_or(ProposeError::TooLong(bytes));
        }
        encoded => encoded?,
    };

    let mut sent = false;
    let retries = retry_until_done(host, &command, &mut sent);
    let result = with_commit_timeout(timeout, || host.commit_delay(), retries).await;
    result.unwrap_or(Err(if sent { ProposeError::Timeout } else { ProposeError::NoQuorum }))
}

/// Like [`propose`], but with one attempt and no forwarding. For commands that another leader must not commit.
pub async fn propose_as_leader(
    host: &impl ProposerHost,
    kind: command::Kind,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    propose_job(host, "", kind, timeout).await
}

/// Like [`propose_as_leader`], for a job of the Web Admin.
pub async fn propose_job(
    host: &impl ProposerHost,
    job: &str,
    kind: command::Kind,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    if !upgrade::is_allowed_before(&kind) {
        check_upgraded(host)?;
    }
    propose_encoded(host, &encode(kind, job, host.cluster_time())?, timeout).await
}

/// Like [`propose_as_leader`], for an encoded command.
pub async fn propose_encoded(
    host: &impl ProposerHost,
    command: &Bytes,
    timeout: Duration,
) -> Result<Outcome, ProposeError> {
    let attempt = with_commit_timeout(timeout, || host.commit_delay(), try_local(host, command)).await;
    match attempt.transpose()? {
        Some(ProposeAttempt::Done(outcome)) => rejection_to_error(outcome),
        Some(ProposeAttempt::NotLeader(_)) => Err(ProposeError::NoQuorum),
        Some(ProposeAttempt::Unknown) | None => Err(ProposeError::Timeout),
    }
}

/// What a required upgrade waits for, if there is one.
pub(crate) fn upgrade_wait(host: &impl ProposerHost) -> Option<String> {
    let tables = host.tables()?;
    if !upgrade::is_required(&rows::meta(&tables).ok()?) {
        return None;
    }
    Some(upgrade::describe_wait(&rows::members(&tables).ok()?, host.node_id()))
}

/// Waits until no upgrade is required.
pub(crate) async fn wait_upgraded(host: &impl ProposerHost) {
    while upgrade_wait(host).is_some() {
        clock::sleep(UPGRADE_POLL_INTERVAL).await;
    }
}

fn check_upgraded(host: &impl ProposerHost) -> Result<(), ProposeError> {
    upgrade_wait(host).map_or(Ok(()), |wait| Err(ProposeError::AwaitsUpgrade(wait)))
}

/// Runs work that waits for a commit, with a timeout that grows by the commit delay. `None` after the timeout.
pub(super) async fn with_commit_timeout<T>(
    timeout: Duration,
    commit_delay: impl Fn() -> Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let began = clock::monotonic();
    let deadline = || began + timeout + commit_delay();

    let mut work = std::pin::pin!(work);
    loop {
        if let Some(result) = clock::timeout_at(deadline(), &mut work).await {
            return Some(result);
        }
        // The delay is bounded, and may have grown meanwhile.
        if deadline() <= clock::monotonic() {
            return None;
        }
    }
}

/// Retries until a leader returns an outcome. `sent` tells the caller whether some log may hold the command.
async fn retry_until_done(
    host: &impl ProposerHost,
    command: &Bytes,
    sent: &mut bool,
) -> Result<Outcome, ProposeError> {
    let mut redirect = None;
    let mut hops = 0;
    for round in 0_usize.. {
        if !host.is_admitted() {
            clock::sleep(RETRY_PAUSE).await;
            continue;
        }

        let target = redirect.take().or_else(|| host.leader()).or_else(|| next_member_to_ask(host, round));
        let was_sent = *sent;
        // The timeout may end this function during the attempt.
        *sent = true;
        let attempt = match target {
            Some(node) if node == host.node_id() => try_local(host, command).await?,
            Some(node) => host.forward(node, command.clone()).await,
            None => ProposeAttempt::NotLeader(None),
        };
        *sent = attempt.may_be_in_log(was_sent);

        match attempt {
            ProposeAttempt::Done(outcome) => return Ok(outcome),
            ProposeAttempt::NotLeader(leader) => {
                redirect = leader;
                hops += 1;
                if !should_follow_redirect(leader, target, hops) {
                    clock::sleep(RETRY_PAUSE).await;
                    hops = 0;
                }
            }
            ProposeAttempt::Unknown => clock::sleep(RETRY_PAUSE).await,
        }
    }
    Err(ProposeError::NoQuorum)
}

/// Another member to ask for the leader. A node that moved to a new address receives no heartbeats.
fn next_member_to_ask(host: &impl ProposerHost, round: usize) -> Option<u64> {
    let members = rows::members(&host.tables()?).ok()?;
    let others: Vec<u64> =
        members.iter().map(|member| member.id).filter(|id| *id != host.node_id()).collect();
    others.get(round.checked_rem(others.len())?).copied()
}

/// Stamps a command and writes it, if this node leads. Fails only if its Raft has stopped.
pub async fn try_local(host: &impl ProposerHost, command: &Bytes) -> Result<ProposeAttempt, ProposeError> {
    match host.write(stamp_leader_time(command, host.cluster_time())).await {
        Ok(outcome) => Ok(ProposeAttempt::Done(outcome)),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            Ok(ProposeAttempt::NotLeader(to.leader_id.filter(|leader| *leader != host.node_id())))
        }
        Err(RaftError::APIError(_)) => Ok(ProposeAttempt::Unknown),
        Err(RaftError::Fatal(fatal)) => Err(ProposeError::Stopped(fatal.to_string())),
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
        let id = dedup_id(cluster.proposer(), &revoke);
        let command = encode(revoke, &id, clock::now()).unwrap();

        for _ in 0..2 {
            let Ok(ProposeAttempt::Done(outcome)) = try_local(cluster.proposer(), &command).await else {
                panic!("not done")
            };
            rejection_to_error(outcome).unwrap();
        }

        cluster.shutdown().await;
    }
}
