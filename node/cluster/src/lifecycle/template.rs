//! The start of a node with `--cluster`, `--peers` and `--secret`, which are the same on every machine.
//!
//! A usable data directory is opened as always. Otherwise the node asks its peers, and joins or founds the cluster as
//! `quire_coordinator::raft::founding` decides.
//!
//! Invariant: an outdated or damaged directory is set aside only after its own cluster has committed the join. A majority
//! without this node thus has everything that was committed. A former member never counts as empty, and never founds.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use quire_coordinator::raft::admission::MAY_NOT_RETURN;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::founding::{FoundingRounds, FoundingStep, PeerAnswer};
use quire_proto::cluster::{GreetReply, JoinReply, JoinRequest};
use tonic::{Code, Status};

use super::addresses::{DEFAULT_PORT, NodeAddresses, name_and_zone};
use super::greeting::{self, GreetedPeer};
use super::join::check_address;
use super::launch::RunningNode;
use super::node_identity::random_id;
use super::start::{self, JoiningNode};
use crate::admission::{ROLLED_BACK_MESSAGE, refusal};
use crate::raft::RaftTuning;
use crate::storage::data_dir::{SET_ASIDE, decode_hex16, read_metadata};
use crate::{Cluster, ClusterSecret, DataDir, OpenError, ProblemFile, StartOptions, holds_node};

/// The pause between two rounds of greetings. It lets the members of an earlier cluster call this node.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after the cluster has refused a join, which costs a log entry.
const REFUSED_INTERVAL: Duration = Duration::from_secs(15);

/// How often a member without a quorum asks its peers whether they have one.
const OUTDATED_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Several, because the cluster learns of a renewed certificate only once its node is in touch.
const OUTDATED_AFTER_ROUNDS: u32 = 3;

/// The options that name a cluster.
#[derive(Clone)]
pub struct ClusterTemplate {
    name: String,
    /// Sorted, each once, and never empty.
    peers: Vec<String>,
    pub secret: ClusterSecret,
}

impl ClusterTemplate {
    /// A peer without a port has the default one.
    pub fn new(name: String, peers: &[String], secret: ClusterSecret) -> Result<Self, OpenError> {
        start::check_cluster_name("--cluster", &name)?;

        let with_port = |peer: &str| match peer.contains(':') && !peer.ends_with(']') {
            true => peer.to_lowercase(),
            false => format!("{}:{DEFAULT_PORT}", peer.to_lowercase()),
        };
        let words = peers.iter().flat_map(|list| list.split(|c: char| c == ',' || c.is_whitespace()));
        let mut peers: Vec<String> = words.filter(|word| !word.is_empty()).map(with_port).collect();
        peers.sort();
        peers.dedup();

        if peers.is_empty() {
            return Err(OpenError::Address("--peers is empty: list the cluster's first machines".into()));
        }
        peers
            .iter()
            .try_for_each(|peer| check_address(peer))
            .map_err(|why| OpenError::Address(format!("--peers: {why}")))?;
        Ok(ClusterTemplate { name, peers, secret })
    }

    /// Waits until the cluster turns out to work without this node, and returns the refusal. A snapshot can be so old that
    /// it accepts the certificate of no member, and then none can refuse it.
    pub async fn wait_outdated(&self, cluster: &Cluster) -> String {
        let mut rounds = 0;
        while rounds < OUTDATED_AFTER_ROUNDS {
            tokio::time::sleep(OUTDATED_CHECK_INTERVAL).await;
            let has_quorum = cluster.watch_status().borrow().quorum;
            rounds = if !has_quorum && self.is_unknown_to_quorum(cluster).await { rounds + 1 } else { 0 };
        }
        ROLLED_BACK_MESSAGE.to_owned()
    }

    async fn is_unknown_to_quorum(&self, cluster: &Cluster) -> bool {
        let greeted = join_all(self.peers.iter().map(|peer| greeting::greet(peer, &self.secret))).await;
        let own = cluster.certificate().into();
        greeted.into_iter().flatten().any(|GreetedPeer { reply, .. }| {
            reply.has_quorum
                && reply.cluster_id == cluster.me().cluster_id
                && !reply.certificates.contains(&own)
        })
    }
}

/// Whether a data directory that fails to open with this error may be replaced.
pub fn may_replace_directory(data_dir: &Path, error: &OpenError) -> bool {
    match error {
        OpenError::Fenced(why) => refusal::is_outdated(why),
        OpenError::Damaged { .. } | OpenError::Foreign(..) => true,
        _ => refusal::check_damage(data_dir).is_err(),
    }
}

/// A node without a usable data directory.
struct Newcomer<'t> {
    start: StartOptions,
    template: &'t ClusterTemplate,
    tuning: RaftTuning,
    was_member: bool,
    /// As in a `JoinRequest`.
    former_id: Option<u64>,
    former_cluster: Option<[u8; 16]>,
}

/// Joins or founds the cluster. It waits for as long as neither is safe.
pub(crate) async fn join_or_found(
    mut start: StartOptions,
    template: &ClusterTemplate,
) -> Result<RunningNode, OpenError> {
    let directory = DataDir::lock(&start.data_dir, true)?;
    let aside = start.data_dir.join(SET_ASIDE);
    let former = directory.read_metadata().ok();
    let has_node = holds_node(&start.data_dir);
    let is_returning = has_node && !refusal::is_rejoin_requested(&start.data_dir);
    let former_id = is_returning.then(|| former.as_ref().map_or(0, |former| former.id));
    let former_cluster =
        former.as_ref().filter(|_| is_returning).and_then(|former| decode_hex16(&former.cluster_id));
    if let Some(former) = former.or_else(|| read_metadata(&aside).ok()) {
        start::inherit_options(&mut start, former);
    }
    name_and_zone(&start)?;

    let was_member = has_node || aside.exists();
    let node =
        Newcomer { start, template, tuning: RaftTuning::default(), was_member, former_id, former_cluster };
    ProblemFile::Waiting.set(&node.start.data_dir, None);
    let result = node.run(directory).await;
    ProblemFile::Waiting.set(&node.start.data_dir, None);
    result
}

impl Newcomer<'_> {
    async fn run(&self, directory: DataDir) -> Result<RunningNode, OpenError> {
        loop {
            let Some(member) = self.wait_for_cluster().await? else {
                tracing::info!("all peers are empty: founding the cluster");
                let ClusterTemplate { name, secret, .. } = self.template;
                return start::found(
                    self.start.clone(),
                    directory,
                    name,
                    Some(secret),
                    RaftTuning::default(),
                )
                .await;
            };

            let joining = JoiningNode::new(&self.start).await?;
            match self.request_join(member, joining.request(None, &self.tuning)?).await {
                Ok(reply) => {
                    directory.set_aside()?;
                    return joining.launch(directory, &reply, None, &self.tuning).await;
                }
                Err(status) if status.message() == MAY_NOT_RETURN => {
                    refusal::record(&self.start.data_dir, MAY_NOT_RETURN);
                    return Err(OpenError::Refused(MAY_NOT_RETURN.to_owned()));
                }
                Err(status) => {
                    drop(joining);
                    let pause = if status.code() == Code::PermissionDenied {
                        REFUSED_INTERVAL
                    } else {
                        ROUND_INTERVAL
                    };
                    self.pause(status.message(), pause).await;
                }
            }
        }
    }

    async fn request_join(&self, mut member: GreetedPeer, request: JoinRequest) -> Result<JoinReply, Status> {
        let request = JoinRequest { secret_proof: member.proof, former_id: self.former_id, ..request };
        let reply = tokio::time::timeout(2 * LONG_COMMIT_TIMEOUT, member.client.join(request)).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer to the join in time"))??.into_inner())
    }

    /// Answers and asks the peers. Returns the member to join, or `None` if this node founds the cluster.
    async fn wait_for_cluster(&self) -> Result<Option<GreetedPeer>, OpenError> {
        let addresses = loop {
            match NodeAddresses::bind(self.start.listen, self.start.advertise.clone()).await {
                Err(error) if error.is_network_down() => self.pause(&error.to_string(), ROUND_INTERVAL).await,
                bound => break bound?,
            }
        };

        let ClusterTemplate { name, peers, secret } = self.template.clone();
        let session = random_id()?;
        let rounds = FoundingRounds::new(session.clone());
        let reply = (!self.was_member).then(|| GreetReply {
            cluster_name: name,
            session,
            peers,
            ..GreetReply::default()
        });
        tokio::select! {
            member = self.ask_peers(rounds) => Ok(member),
            ended = greeting::serve_while_waiting(addresses.listener, secret, reply) => {
                Err(OpenError::Start("answer the peers", ended.map_or_else(|error| error.to_string(), |()| "the listener has ended".into())))
            }
        }
    }

    async fn ask_peers(&self, mut rounds: FoundingRounds) -> Option<GreetedPeer> {
        let ClusterTemplate { peers, secret, .. } = self.template;
        loop {
            let mut greeted = join_all(peers.iter().map(|peer| greeting::greet(peer, secret))).await;
            let answers: Vec<PeerAnswer> = greeted.iter().map(|peer| self.answer_of(peer)).collect();

            match rounds.decide(peers, &answers) {
                FoundingStep::Join(position) => {
                    if let Ok(member) = greeted.swap_remove(position) {
                        return Some(member);
                    }
                }
                FoundingStep::Found => return None,
                FoundingStep::Wait(why) => self.pause(&why, ROUND_INTERVAL).await,
            }
        }
    }

    fn answer_of(&self, greeted: &Result<GreetedPeer, Status>) -> PeerAnswer {
        let GreetReply { cluster_name, cluster_id, has_quorum, session, peers, .. } = match greeted {
            Ok(peer) => peer.reply.clone(),
            // The text may come from a server that has proved nothing.
            Err(status) => {
                return PeerAnswer::Unknown(
                    status.message().chars().filter(|c| !c.is_control()).take(200).collect(),
                );
            }
        };

        if cluster_name != self.template.name {
            PeerAnswer::Unknown(format!("its cluster is named `{cluster_name}`: correct --cluster"))
        } else if cluster_id.is_empty() && peers != self.template.peers {
            PeerAnswer::Unknown(format!(
                "it has different --peers, {}: give all nodes the same",
                peers.join(",")
            ))
        } else if cluster_id.is_empty() {
            PeerAnswer::Empty { session }
        } else if self.former_cluster.is_some_and(|former| former[..] != cluster_id) {
            PeerAnswer::Unknown(
                "this node's data belongs to another cluster: stop this node, and run `quire rejoin`".into(),
            )
        } else {
            PeerAnswer::Member { cluster_id, has_quorum }
        }
    }

    async fn pause(&self, why: &str, time: Duration) {
        if ProblemFile::Waiting.set(&self.start.data_dir, Some(why)) {
            tracing::warn!("waiting for the cluster: {why}");
        }
        // The jitter keeps nodes behind one address from meeting the same rate limit in every round.
        tokio::time::sleep(time.mul_f64(1.0 + rand::random::<f64>() / 2.0)).await;
    }
}
