//! The start of a node with `--peers` and without a usable data directory. It greets its peers in rounds, and carries out
//! what `quire_coordinator::raft::founding` decides.
//!
//! Invariant: former data is set aside only after a cluster has proved a newer history and committed the join. A former
//! member never counts as empty, and never founds.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use quire_coordinator::raft::admission::{self, JoinApplicant, MAY_NOT_RETURN};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::founding::{AskedPeer, FormerData, FoundingRounds, FoundingStep, PeerAnswer};
use quire_coordinator::store::rows;
use quire_proto::cluster::{GreetReply, GreetRequest, HistorySummary, JoinReply, JoinRequest};
use tokio::sync::watch;
use tonic::{Code, Status};

use super::addresses::{NodeAddresses, name_and_zone};
use super::greeting::{self, GreetedPeer, ProblemReport, ROUND_INTERVAL, SharedCallers};
use super::launch::RunningNode;
use super::node_identity::random_id;
use super::peers::{PeerLookup, PeerTarget, add_known};
use super::start::{self, JoiningNode};
use super::template::ClusterTemplate;
use crate::admission::refusal;
use crate::raft::{RaftTuning, run_blocking};
use crate::storage::data_dir::{DB, SET_ASIDE, decode_hex16, read_metadata};
use crate::storage::db::NodeDb;
use crate::{DataDir, OpenError, ProblemFile, StartOptions, clock, holds_node, write_file_atomically};

/// The pause after the cluster has refused a join, which costs a log entry.
const REFUSED_INTERVAL: Duration = Duration::from_secs(15);
/// How long a wait that needs an operator lasts before the node reports it to the cluster.
const REPORT_REFUSAL_AFTER: Duration = Duration::from_secs(10);
/// The same for any other wait. The replacement of a member at another address takes less.
const REPORT_WAIT_AFTER: Duration = Duration::from_secs(45);

/// A member of this node's name that stays online for this long is not the machine that this one replaces.
const NAMESAKE_AFTER: Duration = Duration::from_secs(12);
/// The file with the id of such a member.
const NAMESAKE_FILE: &str = "namesake";

/// What the data directory says of the member that it held.
struct FormerMembership {
    data: FormerData,
    /// As in a `JoinRequest`.
    id: Option<u64>,
    cluster_id: Option<[u8; 16]>,
    member_addresses: Vec<String>,
}

impl FormerMembership {
    /// Blocks on the disk.
    fn read(data_dir: &Path) -> FormerMembership {
        let aside = data_dir.join(SET_ASIDE);
        let has_node = holds_node(data_dir);
        let (history, mut member_addresses) = read_database(data_dir).unzip();
        // A node that never caught up knows no members.
        if member_addresses.as_ref().is_none_or(Vec::is_empty) {
            member_addresses = read_database(&aside).map(|(_, addresses)| addresses);
        }
        let member_addresses = member_addresses.unwrap_or_default();

        if !has_node || refusal::is_rejoin_requested(data_dir) {
            let data = if has_node || aside.exists() { FormerData::Released } else { FormerData::Nothing };
            return FormerMembership { data, id: None, cluster_id: None, member_addresses };
        }

        let data = match history {
            _ if refusal::has_diverged(data_dir) => FormerData::Contradicted,
            Some(history) => FormerData::Readable(history),
            None => FormerData::Unreadable,
        };
        let metadata = read_metadata(data_dir).ok();
        let id = metadata.as_ref().map_or(0, |metadata| metadata.id);
        let cluster_id = metadata.and_then(|metadata| decode_hex16(&metadata.cluster_id));
        FormerMembership { data, id: Some(id), cluster_id, member_addresses }
    }
}

/// The history and the members' addresses in the database of a directory, if it can be read.
fn read_database(directory: &Path) -> Option<(HistorySummary, Vec<String>)> {
    let path = Some(directory.join(DB)).filter(|path| path.exists())?;
    let view = NodeDb::open_read_only(&path).ok()?.view().ok()?;
    let addresses = rows::members(&view).ok()?.into_iter().map(|member| member.address).collect();
    Some((greeting::history_of(&view).ok()?, addresses))
}

/// Joins or founds the cluster. It waits for as long as neither is safe.
pub(crate) async fn join_or_found(
    mut start: StartOptions,
    template: &ClusterTemplate,
) -> Result<RunningNode, OpenError> {
    let data_dir = start.data_dir.clone();
    let directory = DataDir::lock(&data_dir, true)?;
    if let Ok(former) = directory.read_metadata().or_else(|_| read_metadata(&data_dir.join(SET_ASIDE))) {
        start::inherit_options(&mut start, former);
    }
    let (name, _) = name_and_zone(&start)?;

    let path = data_dir.clone();
    let former = run_blocking(move || Ok(FormerMembership::read(&path))).await;
    let mut node = Newcomer {
        start,
        template,
        name,
        former: former.map_err(OpenError::during("read the former data"))?,
        callers: SharedCallers::default(),
        report: ProblemReport::default(),
        waiting_since: None,
        namesake_since: None,
    };

    ProblemFile::Waiting.set(&data_dir, None);
    let result = node.run(directory).await;
    ProblemFile::Waiting.set(&data_dir, None);
    result
}

struct Newcomer<'t> {
    start: StartOptions,
    template: &'t ClusterTemplate,
    name: String,
    former: FormerMembership,
    callers: SharedCallers,
    report: ProblemReport,
    /// Since when a member with a quorum has answered without a break.
    waiting_since: Option<Instant>,
    /// The online member that has this node's name, and since when.
    namesake_since: Option<(u64, Instant)>,
}

impl Newcomer<'_> {
    async fn run(&mut self, directory: DataDir) -> Result<RunningNode, OpenError> {
        let tuning = RaftTuning::default();
        loop {
            let Some(member) = self.wait_for_cluster().await? else {
                tracing::info!("all peers are empty: founding the cluster");
                let ClusterTemplate { name, secret, .. } = self.template;
                return start::found(self.start.clone(), directory, name, Some(secret), tuning).await;
            };

            let joining = JoiningNode::new(&self.start).await?;
            let status = match self.request_join(member, joining.request(None, &tuning)?).await {
                Ok(reply) => {
                    directory.set_aside()?;
                    drop(fs::remove_file(self.start.data_dir.join(NAMESAKE_FILE)));
                    return joining.launch(directory, &reply, None, &tuning).await;
                }
                Err(status) => status,
            };
            drop(joining);

            if status.message() == MAY_NOT_RETURN {
                refusal::record(&self.start.data_dir, MAY_NOT_RETURN);
                return Err(OpenError::Refused(MAY_NOT_RETURN.to_owned()));
            }
            if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) {
                self.note_wait(status.message(), REPORT_REFUSAL_AFTER);
                pause(REFUSED_INTERVAL).await;
            } else {
                self.note_wait(status.message(), REPORT_WAIT_AFTER);
                pause(ROUND_INTERVAL).await;
            }
        }
    }

    async fn request_join(&self, mut member: GreetedPeer, request: JoinRequest) -> Result<JoinReply, Status> {
        let request = JoinRequest { secret_proof: member.proof, former_id: self.former.id, ..request };
        let reply = tokio::time::timeout(2 * LONG_COMMIT_TIMEOUT, member.client.join(request)).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("no answer to the join in time"))??.into_inner())
    }

    /// Answers and asks the peers. Returns the member to join, or `None` if this node founds the cluster.
    async fn wait_for_cluster(&mut self) -> Result<Option<GreetedPeer>, OpenError> {
        let addresses = loop {
            match NodeAddresses::bind_for(&self.start).await {
                Err(error) if error.is_network_down() => {
                    self.note_wait(&error.to_string(), REPORT_WAIT_AFTER)
                }
                bound => break bound?,
            }
            pause(ROUND_INTERVAL).await;
        };

        let session = random_id()?;
        let empty = (self.former.data == FormerData::Nothing).then(|| GreetReply {
            cluster_name: self.template.name.clone(),
            session: session.clone(),
            peers: self.template.peers.names().to_vec(),
            founder: Some(Default::default()),
            ..GreetReply::default()
        });
        let (own_reply, reply) = watch::channel(empty);
        let secret = self.template.secret.clone();
        let serving = greeting::serve_while_waiting(addresses.listener, secret, reply, self.callers.clone());

        tokio::select! {
            member = self.ask_peers(FoundingRounds::new(session), own_reply, &addresses.advertise) => Ok(member),
            ended = serving => {
                let why = ended.map_or_else(|error| error.to_string(), |()| "the listener has ended".into());
                Err(OpenError::Start("answer the peers", why))
            }
        }
    }

    async fn ask_peers(
        &mut self,
        mut rounds: FoundingRounds,
        own_reply: watch::Sender<Option<GreetReply>>,
        own_address: &str,
    ) -> Option<GreetedPeer> {
        loop {
            let mut targets = self.template.peers.resolve(PeerLookup::Fresh).await;
            add_known(&mut targets, self.former.member_addresses.iter().cloned());
            add_known(&mut targets, self.callers.lock().addresses(clock::monotonic_millis()));

            let secret = &self.template.secret;
            let mut greeted =
                greeting::greet_all(&targets, secret, GreetRequest::default(), &mut self.report).await;
            let peers: Vec<AskedPeer> =
                targets.iter().zip(&greeted).map(|(to, reply)| self.asked(to, reply)).collect();
            self.callers.lock().forget_empty(&peers);

            let step = rounds.decide(&self.former.data, &peers);
            own_reply.send_modify(|reply| {
                reply.iter_mut().for_each(|reply| reply.founder = Some(rounds.founder()))
            });
            match step {
                FoundingStep::Found => return None,
                FoundingStep::Wait(why) => self.note_wait(&why, REPORT_WAIT_AFTER),
                FoundingStep::AwaitChoice(why) => self.note_wait(&why, REPORT_REFUSAL_AFTER),
                FoundingStep::Join(position) => {
                    if let Ok(member) = greeted.swap_remove(position)
                        && !self.waits_for_namesake(&member.reply, &targets, own_address)
                    {
                        return Some(member);
                    }
                }
            }
            pause(ROUND_INTERVAL).await;
        }
    }

    fn asked(&self, target: &PeerTarget, greeted: &Result<GreetedPeer, Status>) -> AskedPeer {
        let answer = match greeted {
            Ok(peer) => self.answer_of(&peer.reply),
            Err(status) => PeerAnswer::Unknown(greeting::failure_text(status)),
        };
        AskedPeer { address: target.address.clone(), source: target.source, answer }
    }

    fn answer_of(&self, reply: &GreetReply) -> PeerAnswer {
        let GreetReply { cluster_name, cluster_id, peers, .. } = reply;

        if *cluster_name != self.template.name {
            PeerAnswer::Unknown(format!("its cluster is named `{cluster_name}`: correct --cluster"))
        } else if cluster_id.is_empty() && peers != self.template.peers.names() {
            PeerAnswer::Unknown(format!(
                "it has different --peers, {}: give all nodes the same",
                peers.join(",")
            ))
        } else if cluster_id.is_empty() {
            PeerAnswer::Empty { session: reply.session.clone(), founder: reply.founder.clone() }
        } else if self.former.cluster_id.is_some_and(|former| former[..] != cluster_id[..]) {
            PeerAnswer::Unknown(
                "this node's data belongs to another cluster: stop this node, and run `quire rejoin`".into(),
            )
        } else {
            PeerAnswer::Member(greeting::member_answer(reply, None))
        }
    }

    /// Whether another machine is a member under this node's name. One that stays online is remembered across restarts.
    fn waits_for_namesake(&mut self, reply: &GreetReply, targets: &[PeerTarget], own_address: &str) -> bool {
        let data_dir = &self.start.data_dir;
        let stored = fs::read_to_string(data_dir.join(NAMESAKE_FILE)).ok().and_then(|id| id.parse().ok());
        let listed = targets.iter().filter(|target| target.is_listed());
        let listed: Vec<String> = listed.map(|target| target.address.clone()).collect();
        let applicant = JoinApplicant {
            name: &self.name,
            address: own_address,
            former_id: self.former.id,
            listed: &listed,
            seen_namesake: stored,
        };
        let namesake = applicant.namesake(&reply.members);

        let online = namesake.filter(|member| member.is_online).map(|member| member.id);
        if online != self.namesake_since.map(|(id, _)| id) {
            self.namesake_since = online.map(|id| (id, clock::monotonic()));
        }
        if let Some((id, since)) = self.namesake_since
            && since.elapsed() >= NAMESAKE_AFTER
            && stored != Some(id)
            && let Err(error) = write_file_atomically(data_dir, NAMESAKE_FILE, id.to_string().as_bytes())
        {
            tracing::warn!(%error, "cannot write to the data directory: check this node's disk");
        }

        if namesake.is_some() {
            let why = admission::name_in_use(&self.name);
            self.note_wait(&format!("{why}. Clones of a VM need host names of their own"), NAMESAKE_AFTER);
        }
        namesake.is_some()
    }

    /// Shows why this node waits. Once a quorum has been in reach for `report_after`, the next greeting tells it too.
    fn note_wait(&mut self, why: &str, report_after: Duration) {
        if ProblemFile::Waiting.set(&self.start.data_dir, Some(why)) {
            tracing::warn!("waiting for the cluster: {why}");
        }

        let since = self.waiting_since.unwrap_or_else(clock::monotonic);
        self.waiting_since = self.report.has_receiver().then_some(since);
        let is_due = self.waiting_since.is_some() && since.elapsed() >= report_after;
        self.report.set(&self.name, is_due.then_some(why));
    }
}

/// The jitter keeps nodes behind one address from meeting the same rate limit in every round.
async fn pause(time: Duration) {
    tokio::time::sleep(time.mul_f64(1.0 + rand::random::<f64>() / 2.0)).await;
}
