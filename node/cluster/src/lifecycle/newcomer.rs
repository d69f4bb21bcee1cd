//! The start of a node with `--peers` and without a usable data directory. It greets its peers in rounds, and carries out
//! what `quire_coordinator::raft::founding` decides. After a restore, the cluster may instead continue from its data.
//!
//! Invariant: former data is set aside only after a cluster has proved a newer history and committed the join. A former
//! member never counts as empty, and never founds.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use quire_coordinator::raft::admission::{self, JoinApplicant, MAY_NOT_RETURN};
use quire_coordinator::raft::cloning::DataOrigin;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::founding::{AskedPeer, FormerData, FoundingRounds, FoundingStep, PeerAnswer};
use quire_coordinator::raft::restore::RestoreStep;
use quire_proto::cluster::{GreetReply, GreetRequest, GreetingNode, JoinReply, JoinRequest};
use tokio::sync::watch;
use tonic::{Code, Status};

use super::addresses::{NodeAddresses, default_name, name_and_zone};
use super::former::FormerMembership;
use super::greeting::{self, GreetedPeer, ProblemReport, ROUND_INTERVAL, SharedCallers};
use super::launch::RunningNode;
use super::node_identity::random_id;
use super::origin::{data_origin, has_new_host_name};
use super::peers::{PeerLookup, PeerTarget, add_known};
use super::recover::{self, BY_HEALING, BY_OPERATOR};
use super::restore::{RestoreRound, RestoreTimer};
use super::start::{self, JoiningNode};
use super::template::ClusterTemplate;
use crate::admission::refusal;
use crate::raft::{RaftTuning, run_blocking};
use crate::storage::data_dir::{SET_ASIDE, read_metadata};
use crate::{DataDir, OpenError, ProblemFile, StartOptions, clock, write_file_atomically};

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

/// How a wait ends.
enum NewcomerStep {
    Join(Box<GreetedPeer>),
    Found,
    /// The cluster continues from this node's former data. The audit log names this actor.
    Recover(&'static str),
}

/// Joins or founds the cluster. It waits for as long as neither is safe.
pub(crate) async fn join_or_found(
    mut start: StartOptions,
    template: &ClusterTemplate,
) -> Result<RunningNode, OpenError> {
    let data_dir = start.data_dir.clone();
    let directory = DataDir::lock(&data_dir, true)?;
    refusal::take_recovery_request(&data_dir);

    let given_name = start.name.clone();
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
        given_name,
        origin: DataOrigin::default(),
        former: former.map_err(OpenError::during("read the former data"))?,
        callers: SharedCallers::default(),
        answered: BTreeSet::new(),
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
    /// The value of `--name`.
    given_name: Option<String>,
    origin: DataOrigin,
    former: FormerMembership,
    callers: SharedCallers,
    /// The addresses at which nodes have shown data of this cluster.
    answered: BTreeSet<String>,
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
            let member = match self.wait_for_cluster().await? {
                NewcomerStep::Join(member) => *member,
                NewcomerStep::Found => {
                    tracing::info!("all peers are empty: founding the cluster");
                    let ClusterTemplate { name, secret, .. } = self.template;
                    return start::found(self.start.clone(), directory, name, Some(secret), tuning).await;
                }
                NewcomerStep::Recover(by) => {
                    tracing::warn!(by, "the cluster continues from this node's data");
                    recover::recover_locked(directory, &tuning, true, by).await?;
                    return start::open(self.start.clone(), tuning).await;
                }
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

    /// Answers and asks the peers.
    async fn wait_for_cluster(&mut self) -> Result<NewcomerStep, OpenError> {
        let addresses = loop {
            match NodeAddresses::bind_for(&self.start).await {
                Err(error) if error.is_network_down() => {
                    self.note_wait(&error.to_string(), REPORT_WAIT_AFTER)
                }
                bound => break bound?,
            }
            pause(ROUND_INTERVAL).await;
        };

        if let Some(row) = &self.former.row {
            self.origin =
                data_origin(&self.start.data_dir, self.given_name.as_deref(), row, &addresses).await;
        }
        // The clone of an only voter admits itself, so its tables may have its own address already.
        if !self.origin.may_keep_name() || has_new_host_name(&self.start.data_dir) {
            self.name = self.given_name.clone().unwrap_or_else(default_name);
            self.start.name = Some(self.name.clone());
        }

        let session = random_id()?;
        let empty = (self.former.data == FormerData::Nothing).then(|| GreetReply {
            cluster_name: self.template.name.clone(),
            session: session.clone(),
            peers: self.template.peers.names().to_vec(),
            founder: Some(Default::default()),
            ..GreetReply::default()
        });
        let (own_reply, reply) = watch::channel(empty.or_else(|| self.withdrawn_reply(&addresses.advertise)));
        let secret = self.template.secret.clone();
        let serving = greeting::serve_while_waiting(addresses.listener, secret, reply, self.callers.clone());

        tokio::select! {
            step = self.ask_peers(FoundingRounds::new(session), own_reply, &addresses.advertise) => Ok(step),
            ended = serving => {
                let why = ended.map_or_else(|error| error.to_string(), |()| "the listener has ended".into());
                Err(OpenError::Start("answer the peers", why))
            }
        }
    }

    /// The answer of a node that has withdrawn. A clone does not speak for its original.
    fn withdrawn_reply(&self, address: &str) -> Option<GreetReply> {
        if self.origin == DataOrigin::Clone || self.former.data == FormerData::Contradicted {
            return None;
        }

        let sender = GreetingNode {
            id: self.former.id?,
            name: self.name.clone(),
            address: address.to_owned(),
            is_withdrawn: true,
        };
        Some(GreetReply {
            cluster_name: self.template.name.clone(),
            cluster_id: self.former.cluster_id?.to_vec().into(),
            history: Some(self.former.intact.as_ref()?.history.clone()),
            sender: Some(sender),
            ..GreetReply::default()
        })
    }

    async fn ask_peers(
        &mut self,
        mut rounds: FoundingRounds,
        own_reply: watch::Sender<Option<GreetReply>>,
        own_address: &str,
    ) -> NewcomerStep {
        let sender = own_reply.borrow().as_ref().and_then(|reply| reply.sender.clone());
        let mut timer = RestoreTimer::default();

        loop {
            let mut targets = self.template.peers.resolve(PeerLookup::Fresh).await;
            add_known(&mut targets, self.former.member_addresses.iter().cloned());
            add_known(&mut targets, self.callers.lock().addresses(clock::monotonic_millis()));

            let secret = &self.template.secret;
            let request = GreetRequest { sender: sender.clone(), ..GreetRequest::default() };
            let mut greeted = greeting::greet_all(&targets, secret, request, &mut self.report).await;
            let peers: Vec<AskedPeer> =
                targets.iter().zip(&greeted).map(|(to, reply)| self.asked(to, reply)).collect();
            self.callers.lock().forget_empty(&peers);

            let restore = sender.as_ref().and_then(|sender| self.restore_step(sender, &targets, &greeted));
            if timer.is_due(restore.as_ref(), clock::monotonic()) {
                return NewcomerStep::Recover(BY_HEALING);
            }
            if self.accepts_recovery_request(&peers) {
                return NewcomerStep::Recover(BY_OPERATOR);
            }

            let step = rounds.decide(&self.former.data, &peers);
            own_reply.send_modify(|reply| {
                reply.iter_mut().for_each(|reply| reply.founder = Some(rounds.founder()))
            });
            match restore.map_or(step, |restore| FoundingStep::Wait(restore.to_string())) {
                FoundingStep::Found => return NewcomerStep::Found,
                FoundingStep::Wait(why) => self.note_wait(&why, REPORT_WAIT_AFTER),
                FoundingStep::AwaitChoice(why) => self.note_wait(&why, REPORT_REFUSAL_AFTER),
                FoundingStep::Join(position) => {
                    if let Ok(member) = greeted.swap_remove(position)
                        && !self.waits_as_clone(own_address)
                        && !self.waits_for_namesake(&member.reply, &targets, own_address)
                    {
                        return NewcomerStep::Join(Box::new(member));
                    }
                }
            }
            pause(ROUND_INTERVAL).await;
        }
    }

    /// Never [`RestoreStep::Withdraw`], because this node has withdrawn.
    fn restore_step(
        &mut self,
        sender: &GreetingNode,
        targets: &[PeerTarget],
        greeted: &[Result<GreetedPeer, Status>],
    ) -> Option<RestoreStep> {
        let cluster_id = self.former.cluster_id.as_ref()?;
        RestoreRound { sender, cluster_id, certificate: None, targets, greeted }
            .decide(self.former.intact.as_ref()?, &mut self.answered)
    }

    /// Answers an operator's request to recover, if there is one. The command takes it as refused if this node still waits
    /// once the request is gone.
    fn accepts_recovery_request(&self, peers: &[AskedPeer]) -> bool {
        let data_dir = &self.start.data_dir;
        if !refusal::is_recovery_requested(data_dir) {
            return false;
        }

        let has_quorum =
            |peer: &AskedPeer| matches!(&peer.answer, PeerAnswer::Member(member) if member.has_quorum);
        let may_recover =
            self.former.intact.is_some() && self.former.row.is_some() && !peers.iter().any(has_quorum);
        if may_recover {
            ProblemFile::Waiting.set(data_dir, None);
        }
        refusal::take_recovery_request(data_dir) && may_recover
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
        } else if greeting::is_withdrawn(reply) {
            PeerAnswer::Unknown(greeting::WAITS_TO_JOIN.into())
        } else if reply.history.is_none() {
            PeerAnswer::Unknown("it runs a release before 0.7.0: upgrade it".into())
        } else {
            PeerAnswer::Member(greeting::member_answer(reply, None))
        }
    }

    /// Whether this node is a clone that would replace its original.
    fn waits_as_clone(&mut self, own_address: &str) -> bool {
        let Some(original) = self.former.row.as_ref().filter(|_| !self.origin.may_keep_name()) else {
            return false;
        };
        let fix = if original.address == own_address {
            "Give it an --advertise of its own, or delete it"
        } else if original.name == self.name {
            "Clones of a VM need host names of their own, or another --name"
        } else {
            return false;
        };

        let why = format!(
            "the machine at {own_address} is a clone of `{}` at {} (duplicate node id). {fix}. If the original is gone for good, \
             stop the clone, run `quire rejoin` there and start it",
            original.name, original.address
        );
        self.note_wait(&why, Duration::ZERO);
        true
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
            origin: self.origin,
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

        if let Some(other) = namesake {
            let why = admission::name_in_use(&self.name);
            let places =
                format!("The member is at {}, and the waiting machine at {own_address}", other.address);
            self.note_wait(
                &format!("{why}. {places}. Clones of a VM need host names of their own"),
                NAMESAKE_AFTER,
            );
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
