//! The Raft cluster: the replicated log and tables, the members, and how a node becomes one.
//!
//! The rest of the node uses only [`Cluster`]. It proposes commands, reads the tables through a [`DbView`]
//! and watches the [`RaftStatus`]. The leader's duties change the membership through it.
//!
//! ```text
//! start       init  join  open  recover  restore  shutdown
//! read        me  keys  spool  view  changes  settings
//! propose     propose  propose_as_leader  propose_job  create_token
//! status      watch_status  contact_ages  down_nodes  acked  lag  wait_fenced  wait_for_new_address
//! membership  add_learner  change_voters  remove
//! leadership  transfer_leader  request_leader_transfer  hand_over
//! health      watch_health  health  test_network  test_web_admin
//! readiness   readiness  failure_tolerance  check_stop
//! display     role_of  links  activity  backlog_of  condition_of  reported_node
//! peers       probe_members  check_quorum_lost  render_on_peer  take_render_requests  fetch_release_part  fetch_log
//!             learn_on  take_learn_requests  diagnose_on  take_diagnose_requests
//! service     service  call_service
//! ```
//!
//! The folders:
//!
//! - `raft`: the openraft integration: log, state machine, snapshots, proposals and timing.
//! - `storage`: the data directory, RocksDB, the spool and backups.
//! - `rpc`: gRPC between members, and liveness detection.
//! - `health`: probes, and the reaction to partial faults.
//! - `admission`: detection of rolled-back and cloned data directories.
//! - `pki`: certificates, the cluster key and join tokens.
//! - `lifecycle`: starting, joining, recovering and stopping a node.
//! - `net`, `tls`: connections, which the link to the Web Admin uses too.
//!
//! Invariants:
//!
//! - Only `state::apply` writes tables, and only from the log. Rows and the `applied` log id are one batch.
//! - A message reaches Raft only if it comes from the member that its certificate names, and is addressed to
//!   this incarnation of this node.
//! - A restarted node takes part only after a majority has confirmed that its data directory is the newest.
//! - No name lookup runs inside a connect timeout.
//! - Private keys never leave their node.
//! - Losing any one node of a cluster with at least three voters loses no committed reading and needs no
//!   operator.

mod activity;
mod admission;
pub mod clock;
#[doc(hidden)]
pub mod fuzz;
mod health;
mod held_claim;
mod lifecycle;
pub mod net;
mod outbound;
mod pki;
mod raft;
pub mod recent_log;
mod rpc;
mod settings;
#[doc(hidden)]
pub mod sim;
mod storage;
#[cfg(any(test, feature = "test-support"))]
pub mod test_support;
pub mod tls;
mod unit_totals;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::upgrade;
use quire_coordinator::raft::{history, rotation};
use quire_coordinator::store::rows;
use quire_proto::cluster::GreetingNode;
use quire_proto::id::NodeId;
use quire_proto::store::{CreateToken, Member, Meta, Outcome, command};
use tokio::sync::{mpsc, watch};

pub use admission::refusal;
pub use health::NodeHost;
pub use health::task::{HealthHost, timeout as host_timeout};
pub use held_claim::while_claim_held;
pub use lifecycle::addresses::{default_name, detect_address};
pub use lifecycle::join_retry::JoinRetry;
pub use lifecycle::open_error::OpenError;
pub use lifecycle::peer_watch::PeerVerdict;
pub use lifecycle::peers::{DEFAULT_PORT, PeerList};
pub use lifecycle::template::{ClusterTemplate, may_replace_directory};
pub use pki::cluster_key::{ClusterKeys, KeyError};
pub use pki::cluster_secret::ClusterSecret;
pub use pki::join_token::BadJoinToken;
pub use quire_coordinator::settings::SettingsOrigin;
pub use raft::propose::{MAX_PROPOSAL_BYTES, ProposeError};
pub use raft::status::{RaftRole, RaftStatus};
pub use rpc::client::{MemberProbe, MemberProbeResult, ProbeFailure};
pub use rpc::collector_queue::{PeerDiagnoseRequest, PeerLearnRequest, PeerRenderRequest};
pub use rpc::peer_service::PeerService;
pub use settings::{
    PutSettingsError, SettingsChange, SettingsError, SettingsOutcome, open_settings, settings_secrets,
};
pub use storage::change_feed::{ChangeFeed, ChangeSet, ChangeSubscriber, ChangedRow};
pub use storage::data_dir::{DataDir, LOCK, SET_ASIDE, VoteOption, holds_node, write_file_atomically};
pub use storage::db::DbView;
pub use storage::disk_space::{DiskSpace, resume_threshold};
pub use storage::inspect::{DataDirInspection, SECRET_FILES, is_data_dir_locked, last_claim_renewal};
pub use storage::newer_format;
pub use storage::problem_file::ProblemFile;
pub use storage::releases::{MAX_RELEASE_PART_BYTES, ReleaseCache};
pub use storage::spool::{MAX_SPOOLED_OBSERVATIONS, Spool, SpoolError};

use pki::join_token::JoinToken;
use raft::proposer::Proposer;
use raft::timing::RaftTiming;
use raft::{RaftPeer, TypeConfig, propose};

/// The command line's options for a start. On later starts, given values replace the stored ones.
#[derive(Clone, Debug, Default)]
pub struct StartOptions {
    pub data_dir: PathBuf,
    /// Default: the host name.
    pub name: Option<String>,
    /// Default: `default`.
    pub zone: Option<String>,
    /// Where this node listens for other nodes. Default: all addresses, port 7440.
    pub listen: Option<SocketAddr>,
    /// The `host:port` that other nodes dial. Default: the listen address.
    pub advertise: Option<String>,
    /// A witness votes and keeps the log, but collects nothing.
    pub witness: bool,
    /// Default: the cluster decides.
    pub vote: Option<VoteOption>,
    /// No person waits for the result, so a join is retried for ten minutes.
    pub is_unattended: bool,
    /// The node advertises the address by which these reach it, unless an option names one.
    pub peers: PeerList,
}

/// This node's identity and addresses.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The log index of this node's join entry; 1 for the first node.
    pub id: NodeId,
    pub name: String,
    pub zone: String,
    /// The `host:port` that other nodes dial.
    pub address: String,
    pub listen: SocketAddr,
    /// A witness votes and keeps the log, but collects nothing.
    pub witness: bool,
    pub vote: VoteOption,
    /// 16 bytes that identify the cluster and never change.
    pub cluster_id: Bytes,
    pub cluster_name: String,
    /// 16 bytes that identify this data directory.
    pub incarnation: Bytes,
}

impl LocalNode {
    /// What a running node's greetings say of it.
    fn as_sender(&self) -> GreetingNode {
        GreetingNode {
            id: self.id.0,
            name: self.name.clone(),
            address: self.address.clone(),
            is_withdrawn: false,
        }
    }
}

/// Why the membership or the leader did not change.
#[derive(Debug, thiserror::Error)]
pub enum MembershipChangeError {
    #[error("this node is not the leader{}", .0.map(|id| format!(", node {id} is")).unwrap_or_default())]
    NotLeader(Option<NodeId>),
    /// Raft's rules forbid the change. Retry later, or ask for another one.
    #[error("{0}")]
    Refused(String),
    /// The request did not reach the leader, or got no answer.
    #[error("{0}")]
    Unreachable(String),
    #[error("this node has stopped: {0}")]
    Stopped(String),
}

/// This node's part of the cluster; clones share it.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<lifecycle::launch::RunningNode>,
    settings: Arc<settings::SettingsCache>,
    unit_totals: Arc<unit_totals::UnitTotalsCache>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster(node {})", self.me().id)
    }
}

impl Cluster {
    /// Creates a cluster with this node as its first and only voter.
    pub async fn init(start: StartOptions, cluster_name: &str) -> Result<Cluster, OpenError> {
        lifecycle::start::init(start, cluster_name, raft::RaftTuning::default())
            .await
            .map(Cluster::from_running)
    }

    /// Joins the cluster that `token` names through the member at `seed` (`host:port`). The leader adds
    /// this node to the membership afterwards.
    pub async fn join(start: StartOptions, seed: &str, token: &str) -> Result<Cluster, OpenError> {
        lifecycle::start::join(start, seed, token, raft::RaftTuning::default())
            .await
            .map(Cluster::from_running)
    }

    /// Like [`Cluster::join`], for a stopped node whose data is then set aside.
    pub async fn rejoin(start: StartOptions, seed: &str, token: &str) -> Result<Cluster, OpenError> {
        lifecycle::start::rejoin(start, seed, token, raft::RaftTuning::default())
            .await
            .map(Cluster::from_running)
    }

    /// Starts a node without a usable data directory in the template's cluster.
    pub async fn join_or_found(
        start: StartOptions,
        template: &ClusterTemplate,
    ) -> Result<Cluster, OpenError> {
        Box::pin(lifecycle::newcomer::join_or_found(start, template)).await.map(Cluster::from_running)
    }

    /// Starts the node in an existing data directory.
    pub async fn open(start: StartOptions) -> Result<Cluster, OpenError> {
        lifecycle::start::open(start, raft::RaftTuning::default()).await.map(Cluster::from_running)
    }

    /// Makes the stopped node in `data_dir` the only member of its cluster, whose other nodes are lost for good, and
    /// returns its name. `is_checked` means that `check_quorum_lost` has already probed the others.
    ///
    /// # Errors
    /// When the directory is in use, holds no node or is damaged, or the other nodes are not lost.
    pub async fn recover(data_dir: &Path, is_checked: bool) -> Result<String, OpenError> {
        lifecycle::recover::recover(data_dir, &raft::RaftTuning::default(), is_checked).await
    }

    /// Like [`Cluster::recover`], after [`PeerVerdict::ContinueAlone`].
    pub async fn continue_alone(data_dir: &Path) -> Result<String, OpenError> {
        use lifecycle::recover::{BY_HEALING, recover_locked};

        recover_locked(DataDir::lock(data_dir, false)?, &raft::RaftTuning::default(), true, BY_HEALING).await
    }

    /// Restores the cluster from the backup in `file`, with this node as its only member. Returns the cluster's name.
    pub async fn restore(
        start: StartOptions,
        file: &Path,
        passphrases: &[&str],
    ) -> Result<String, OpenError> {
        storage::backup::restore(start, file, passphrases, &raft::RaftTuning::default()).await
    }

    /// Writes a backup of the tables as they are now. Blocks on the disk, and on `out`.
    pub fn backup(&self, passphrase: Option<&str>, out: impl io::Write) -> io::Result<()> {
        storage::backup::write(self.view(), &self.keys(), passphrase, out)
    }

    fn from_running(running: lifecycle::launch::RunningNode) -> Cluster {
        Cluster { inner: Arc::new(running), settings: Arc::default(), unit_totals: Arc::default() }
    }

    pub fn me(&self) -> &LocalNode {
        &self.inner.me
    }

    /// Whether this node founded the cluster with `--peers` of several machines, and none of them has joined yet.
    pub fn is_lone_founder(&self) -> bool {
        let view = self.view();
        let is_only_member = || rows::members(&view).is_ok_and(|members| members.len() == 1);
        let has_no_joins =
            || lifecycle::greeting::history_of(&view).is_ok_and(|own| history::is_of_lone_founder(&own));
        self.inner.peers.count > 1 && is_only_member() && has_no_joins()
    }

    /// This node's generations of the cluster key, without any that differs from the committed one.
    pub fn keys(&self) -> ClusterKeys {
        match rotation::row(&self.view()) {
            Ok(row) => self.inner.node_keys.keys().verified_against(&row),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "the cluster keys cannot be verified, so none is used, and stored secrets cannot be \
                     read: check this node's disk"
                );
                ClusterKeys::default()
            }
        }
    }

    /// This node's own observations that are not committed yet.
    pub fn spool(&self) -> Spool {
        self.inner.spool.clone()
    }

    /// The certificate that this node presents to other members.
    pub fn certificate(&self) -> Vec<u8> {
        self.inner.node_keys.certificate()
    }

    /// The PKCS#8 private key for the upstream link; it never leaves this node.
    pub fn upstream_key(&self) -> &crate::tls::TlsKeyPair {
        &self.inner.upstream_key
    }

    fn proposer(&self) -> &Proposer {
        &self.inner.proposer
    }

    /// Sends a command to the leader and waits until it is applied there.
    pub async fn propose(&self, kind: command::Kind, timeout: Duration) -> Result<Outcome, ProposeError> {
        propose::propose(self.proposer(), kind, timeout).await
    }

    /// Like [`Cluster::propose`], but never forwards. For commands that another leader must not commit, such
    /// as this node's own claim.
    ///
    /// # Errors
    /// As [`Cluster::propose`], and [`ProposeError::NoQuorum`] if this node is not the leader.
    pub async fn propose_as_leader(
        &self,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        propose::propose_as_leader(self.proposer(), kind, timeout).await
    }

    /// Like [`Cluster::propose_as_leader`], for a job of the Web Admin. The job runs once however often it is
    /// proposed, and repeats return the same outcome.
    pub async fn propose_job(
        &self,
        id: &str,
        kind: command::Kind,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        propose::propose_job(self.proposer(), id, kind, timeout).await
    }

    /// Whether a member is alive, as far as this node knows. This node always is. Another member is alive if the
    /// leader's last claim renewal lists it and there is a quorum. Without a quorum, the leader cannot renew that list.
    pub fn is_alive(&self, meta: &Meta, member: NodeId) -> bool {
        member == self.me().id || (self.watch_status().borrow().quorum && self.was_heard(meta, member))
    }

    /// Whether the last renewal of the claim lists this member. There are no renewals before a required upgrade, so a member
    /// then counts once it has announced its new release.
    pub fn was_heard(&self, meta: &Meta, member: NodeId) -> bool {
        if !upgrade::is_required(meta) {
            return rows::node_liveness(meta, member.0).is_some();
        }
        rows::member(&self.view(), member).is_ok_and(|row| row.is_some_and(|row| !upgrade::awaits(&row)))
    }

    /// What the cluster waits for, if its version is too old for any work.
    pub fn upgrade_wait(&self) -> Option<String> {
        propose::upgrade_wait(self.proposer())
    }

    /// Waits until the cluster's version allows work.
    pub async fn wait_upgraded(&self) {
        propose::wait_upgraded(self.proposer()).await;
    }

    /// A consistent view of this node's tables.
    ///
    /// # Panics
    /// When the database cannot be read. The node cannot continue without it.
    pub fn view(&self) -> DbView {
        match self.proposer().store.view() {
            Ok(view) => view,
            Err(error) => panic!("the node's database cannot be read: {error}"),
        }
    }

    /// Waits until this node has applied what the others had when it started. With older tables it would
    /// contact devices that are now excluded or belong to another node.
    pub async fn wait_caught_up(&self) {
        self.inner.startup.wait_caught_up(&self.proposer().store, self.watch_status()).await;
    }

    /// Subscribes to the changes that applied entries make in this node's tables.
    pub fn changes(&self) -> ChangeSubscriber {
        self.inner.feed.subscribe()
    }

    pub fn feed(&self) -> &ChangeFeed {
        &self.inner.feed
    }

    /// This node's Raft status. The receiver is notified of every change.
    pub fn watch_status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Whether this node has enough disk space.
    pub fn disk_space(&self) -> watch::Receiver<DiskSpace> {
        self.inner.space.clone()
    }

    /// Time since each peer last acknowledged or, for the former leader, last sent a message. Empty unless
    /// this node leads.
    pub fn contact_ages(&self) -> BTreeMap<NodeId, Duration> {
        raft::status::contact_ages(&self.proposer().raft, &self.inner.leader_contact)
    }

    /// The nodes whose process is known to be down, each with the time since that was noticed.
    pub fn down_nodes(&self) -> BTreeMap<NodeId, Duration> {
        let now = crate::clock::monotonic();
        let down = self.inner.down_nodes.borrow();
        down.iter().map(|(id, since)| (*id, now.saturating_duration_since(*since))).collect()
    }

    /// The last committed entry that each node acknowledged, this one included; empty unless this node leads.
    pub fn acked(&self) -> BTreeMap<NodeId, u64> {
        raft::status::acked(&self.proposer().raft)
    }

    /// How many log entries each peer lacks; empty unless this node leads.
    pub fn lag(&self) -> BTreeMap<NodeId, u64> {
        raft::status::lag(&self.proposer().raft)
    }

    /// The receiver of other nodes' render requests. `None` after the first call.
    pub fn take_render_requests(&self) -> Option<mpsc::Receiver<PeerRenderRequest>> {
        self.inner.render_queue.take_receiver()
    }

    /// Asks another member to render a device's web page.
    pub async fn render_on_peer(
        &self,
        node: NodeId,
        page: quire_proto::cluster::ShowRequest,
    ) -> Result<quire_proto::cluster::ShowReply, tonic::Status> {
        self.proposer().net.render_page(node.0, page).await
    }

    /// The last lines of another member's log.
    pub async fn fetch_log(&self, node: NodeId) -> Result<Vec<String>, tonic::Status> {
        self.proposer().net.recent_log(node.0).await
    }

    /// A part of a release's file from another member; empty if it does not have that part.
    pub async fn fetch_release_part(
        &self,
        node: NodeId,
        part: quire_proto::cluster::ReleasePartRequest,
    ) -> Result<Bytes, tonic::Status> {
        self.proposer().net.release_part(node.0, part).await
    }

    /// Starts replication to a member. Returns once the change is committed, before the member has caught up.
    ///
    /// # Errors
    /// When this node does not lead or a change is under way.
    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipChangeError> {
        let peer = RaftPeer { address: member.address.clone(), incarnation: member.incarnation.clone() };
        map_change_result(self.proposer().raft.add_learner(member.id, peer, false).await)
    }

    /// Replaces the set of voters. A node that loses its vote stays as a learner.
    ///
    /// # Errors
    /// When this node does not lead, a change is under way, or one of them is not a learner yet.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipChangeError> {
        let voters: BTreeSet<u64> = voters.into_iter().map(|id| id.0).collect();
        map_change_result(self.proposer().raft.change_membership(voters, true).await)
    }

    /// Removes a voter or learner from Raft's membership. Only the removal of its row in the members table
    /// (`RemoveMember`) makes the other nodes refuse it.
    ///
    /// # Errors
    /// When this node does not lead or a change is under way.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipChangeError> {
        let voters = self.inner.status.borrow().voters.clone();
        if voters.contains(&node) {
            let remaining: BTreeSet<u64> = voters.iter().map(|id| id.0).filter(|id| *id != node.0).collect();
            return map_change_result(self.proposer().raft.change_membership(remaining, false).await);
        }

        let removal = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        map_change_result(self.proposer().raft.change_membership(removal, false).await)
    }

    /// Asks the voter `node` to take over the leadership. Returns before it has.
    ///
    /// # Errors
    /// When this node does not lead or the other is no voter.
    pub async fn transfer_leader(&self, node: NodeId) -> Result<(), MembershipChangeError> {
        raft::transfer_leader::start_transfer(&self.proposer().raft, self.me().id.0, node.0).await
    }

    /// Like [`Cluster::transfer_leader`], but forwards the request if another node leads.
    pub async fn request_leader_transfer(&self, node: NodeId) -> Result<(), MembershipChangeError> {
        match self.transfer_leader(node).await {
            Err(MembershipChangeError::NotLeader(Some(leader))) => {
                raft::transfer_leader::forward_to_leader(&self.proposer().net, leader.0, node.0).await
            }
            result => result,
        }
    }

    /// This node's heartbeat interval and the measurements behind it.
    pub fn timing(&self) -> &RaftTiming {
        &self.inner.timing
    }

    /// Probes these members, which may include this node, at their advertised addresses.
    pub async fn probe_members(&self, members: Vec<Member>) -> Vec<MemberProbeResult> {
        self.proposer().net.probe_members(members).await
    }

    /// Checks that this running node may be recovered, which it may not while the other members carry on
    /// without it.
    ///
    /// # Errors
    /// When it may not. The message names those members and says what to do.
    pub async fn check_quorum_lost(&self) -> Result<(), OpenError> {
        const FIX: &str = "`quire doctor` shows why this node cannot reach them";

        admission::refusal::check_recoverable(self.inner.node_keys.path())?;
        let members = rows::members(&self.view()).map_err(OpenError::during("read the members"))?;
        lifecycle::recover::check_quorum_lost(&self.proposer().net, members, self.me().id.0, &[], FIX).await
    }

    /// Waits until the other members refuse this process for good, and returns the reason.
    pub async fn wait_fenced(&self) -> String {
        self.inner.startup.wait_fenced().await
    }

    /// Waits until another address of this host has replaced the detected one, and returns it. The next start
    /// advertises it. Never returns if an option has fixed the address.
    pub async fn wait_for_new_address(&self) -> String {
        if !self.inner.is_address_detected {
            return std::future::pending().await;
        }
        lifecycle::addresses::wait_for_replacement(&self.me().address, &self.inner.peers).await
    }

    /// Commits a join token that works once within `ttl`, and returns its text, which is stored nowhere.
    pub async fn create_token(&self, ttl: Duration, by: &str) -> Result<String, ProposeError> {
        // The token pins the CA of this node's certificate. During a CA rotation the other nodes present that CA too,
        // or soon will.
        let token = JoinToken::generate(self.inner.node_keys.ca_pin())
            .map_err(|error| ProposeError::Stopped(error.to_string()))?;

        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let create = CreateToken {
            id: token.id.clone(),
            secret_sha256: Bytes::copy_from_slice(&token.secret_sha256()),
            expires_at_ms: crate::clock::now().0.saturating_add(ttl_ms),
            by: by.to_owned(),
            ca_sha256: Bytes::copy_from_slice(&token.ca_pin),
        };

        self.propose(command::Kind::CreateToken(create), LONG_COMMIT_TIMEOUT).await?;
        Ok(token.text().to_string())
    }

    /// Stops Raft and the listener, and closes the database. Other clones are useless afterwards, and the directory
    /// stays locked until the last one is dropped.
    pub async fn shutdown(self) {
        self.inner.stop().await;
        if let Some(running) = Arc::into_inner(self.inner) {
            running.close().await;
        }
    }
}

fn map_change_result<T>(
    result: Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
) -> Result<(), MembershipChangeError> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            Err(MembershipChangeError::NotLeader(to.leader_id.map(NodeId)))
        }
        Err(RaftError::APIError(refused)) => Err(MembershipChangeError::Refused(refused.to_string())),
        Err(RaftError::Fatal(fatal)) => Err(MembershipChangeError::Stopped(fatal.to_string())),
    }
}

#[cfg(test)]
mod tests;
