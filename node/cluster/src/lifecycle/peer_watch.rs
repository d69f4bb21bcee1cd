//! The greetings of a running member with `--peers`.
//!
//! A node without a quorum greets the listed peers and all members that it knows, and learns whether it is outdated
//! (`quire_coordinator::raft::healing`), where the members are now, and whether the cluster continues from it (`restore`).
//!
//! A leader greets the listed peers that are not online as members. So an empty
//! machine hears of the cluster before it founds another, and a founder that was reverted finds the later members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::founding::{CHOICE_OF_HISTORY, KnownCallers};
use quire_coordinator::raft::healing::{MemberAnswer, MemberStanding, judge_standing};
use quire_coordinator::raft::restore::RestoreStep;
use quire_coordinator::store::rows;
use quire_proto::cluster::{GreetReply, GreetRequest};
use quire_proto::store::Member;
use tonic::{Code, Status};

use super::greeting::{self, GreetedPeer, ProblemReport, ROUND_INTERVAL};
use super::peers::{PeerLookup, PeerTarget, add_known, addresses_of};
use super::restore::{OwnData, RestoreRound, RestoreTimer};
use super::template::ClusterTemplate;
use crate::admission::ROLLED_BACK_MESSAGE;
use crate::raft::run_blocking;
use crate::{Cluster, RaftStatus, clock};

/// How long a node without a quorum must look outdated. The cluster learns of a renewed certificate only once its node is
/// in touch.
const OUTDATED_AFTER: Duration = Duration::from_secs(10);
/// How long a problem lasts before it is reported. A rebuilt machine is a member again sooner.
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// A leader's pause before it greets a peer again that is a member at another address, or has another secret.
const SETTLED_INTERVAL: Duration = Duration::from_secs(60);

/// Why a running node must start again.
#[derive(Debug)]
pub enum PeerVerdict {
    /// Another node has newer data. The text is this node's refusal.
    Outdated(&'static str),
    /// All other voters have withdrawn, so the cluster continues from this node.
    ContinueAlone,
}

/// What a leader knows of a listed address at which no member is online.
struct AbsentPeer {
    next_greeting: Instant,
    /// Since when and why it does not answer as a member.
    missing: Option<(Instant, String)>,
}

struct PeerWatch<'a> {
    template: &'a ClusterTemplate,
    cluster: &'a Cluster,
    /// The latest standing, and since when it has been of that kind.
    standing: (MemberStanding, Instant),
    absent: BTreeMap<String, AbsentPeer>,
    report: ProblemReport,
    restore_timer: RestoreTimer,
}

impl ClusterTemplate {
    /// Greets the peers until they prove that this node cannot go on as it is.
    pub async fn watch_peers(&self, cluster: &Cluster) -> PeerVerdict {
        let mut watch = PeerWatch {
            template: self,
            cluster,
            standing: (MemberStanding::Sound, clock::monotonic()),
            absent: BTreeMap::new(),
            report: ProblemReport::default(),
            restore_timer: RestoreTimer::default(),
        };

        loop {
            tokio::time::sleep(ROUND_INTERVAL).await;
            match watch.run_round().await {
                Ok(Some(verdict)) => return verdict,
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "cannot greet the peers"),
            }
        }
    }
}

impl PeerWatch<'_> {
    async fn run_round(&mut self) -> anyhow::Result<Option<PeerVerdict>> {
        let status = self.cluster.watch_status().borrow().clone();
        let members = rows::members(&self.cluster.view())?;
        let targets = self.targets(&status, &members).await?;

        let request = GreetRequest {
            member_address: self.cluster.me().address.clone(),
            sender: Some(self.cluster.me().as_sender()),
            ..Default::default()
        };
        let greeted = greeting::greet_all(&targets, &self.template.secret, request, &mut self.report).await;
        self.track_absent(&targets, &greeted);
        self.report_missing(&members).await;
        if !status.quorum {
            self.learn_addresses(&members, &greeted);
        }

        let certificate = self.cluster.certificate();
        let (addresses, answers): (Vec<&str>, Vec<MemberAnswer>) = targets
            .iter()
            .zip(&greeted)
            .filter_map(|(target, greeted)| Some((target.address.as_str(), &greeted.as_ref().ok()?.reply)))
            .filter(|(_, reply)| reply.cluster_id == self.cluster.me().cluster_id)
            .map(|(address, reply)| (address, greeting::member_answer(reply, Some(&certificate))))
            .unzip();
        let standing = self.judge(&answers).await?;
        if matches!(standing, MemberStanding::Unreached(_)) {
            self.greet_online_members(&greeted);
        }
        if std::mem::discriminant(&standing) != std::mem::discriminant(&self.standing.0) {
            self.standing = (standing, clock::monotonic());
        }

        let lasted = self.standing.1.elapsed();
        let is_newcomer = !members.iter().any(|member| member.id == self.cluster.me().id.0);
        let problem = self.describe(standing, &addresses, is_newcomer).filter(|_| lasted >= REPORT_AFTER);
        let restore = self.restore_step(&targets, &greeted).await?;
        self.report_own(restore.as_ref().map(RestoreStep::to_string).or(problem), status.quorum);

        // A node that is outdated although it has a quorum is alone, and writes a branch that will be given up.
        let is_outdated =
            matches!(standing, MemberStanding::Outdated(_)) && (status.quorum || lasted >= OUTDATED_AFTER);
        let is_due = self.restore_timer.is_due(restore.as_ref(), clock::monotonic());
        if is_outdated || (is_due && restore == Some(RestoreStep::Withdraw)) {
            return Ok(Some(PeerVerdict::Outdated(ROLLED_BACK_MESSAGE)));
        }
        Ok(is_due.then_some(PeerVerdict::ContinueAlone))
    }

    fn is_of_member(&self, reply: &GreetReply) -> bool {
        reply.cluster_id == self.cluster.me().cluster_id && !greeting::is_withdrawn(reply)
    }

    /// Adds the cluster's online members to the next round. The leader, which must learn this node's address, may be unlisted.
    fn greet_online_members(&self, greeted: &[Result<GreetedPeer, Status>]) {
        let replies =
            greeted.iter().flatten().map(|peer| &peer.reply).filter(|reply| self.is_of_member(reply));
        for member in replies.flat_map(|reply| &reply.members).filter(|member| member.is_online) {
            self.cluster.inner.callers.lock().note_member(&member.address, clock::monotonic_millis());
        }
    }

    /// Lets Raft call the members where they have answered. If a clone answers too, the stored address wins.
    fn learn_addresses(&self, members: &[Member], greeted: &[Result<GreetedPeer, Status>]) {
        for member in members.iter().filter(|member| member.id != self.cluster.me().id.0) {
            let replies =
                greeted.iter().flatten().map(|peer| &peer.reply).filter(|reply| self.is_of_member(reply));
            let senders =
                replies.filter_map(|reply| reply.sender.as_ref()).filter(|sender| sender.id == member.id);
            if let Some(sender) = senders.max_by_key(|sender| sender.address == member.address) {
                self.cluster.proposer().net.note_address(member.id, &sender.address, false);
            }
        }
    }

    async fn restore_step(
        &self,
        targets: &[PeerTarget],
        greeted: &[Result<GreetedPeer, Status>],
    ) -> anyhow::Result<Option<RestoreStep>> {
        let has_quorum = self.cluster.watch_status().borrow().quorum;
        if has_quorum || !greeted.iter().flatten().any(|peer| greeting::is_withdrawn(&peer.reply)) {
            return Ok(None);
        }

        let view = self.cluster.view();
        let own = run_blocking(move || OwnData::read(&view)).await?;
        let me = self.cluster.me();
        let certificate = self.cluster.certificate();
        let round = RestoreRound {
            sender: &me.as_sender(),
            cluster_id: &me.cluster_id,
            certificate: Some(&certificate),
            targets,
            greeted,
        };
        Ok(round.decide(&own, &mut BTreeSet::new()))
    }

    async fn targets(&mut self, status: &RaftStatus, members: &[Member]) -> anyhow::Result<Vec<PeerTarget>> {
        let me = self.cluster.me();
        let callers = &self.cluster.inner.callers;
        if status.quorum {
            *callers.lock() = KnownCallers::default();
        }

        if status.leading_term().is_none() {
            self.absent.clear();
            if status.quorum {
                return Ok(Vec::new());
            }

            let mut targets = self.template.peers.resolve(PeerLookup::Fresh).await;
            add_known(&mut targets, members.iter().map(|member| member.address.clone()));
            add_known(&mut targets, callers.lock().addresses(clock::monotonic_millis()));
            targets.retain(|target| target.address != me.address);
            return Ok(targets);
        }

        let meta = rows::meta(&self.cluster.view())?;
        let is_online =
            |member: &&Member| member.id == me.id.0 || rows::node_liveness(&meta, member.id).is_some();
        let online = resolved_addresses(members.iter().filter(is_online)).await;
        let mut targets = self.template.peers.resolve(PeerLookup::Cached).await;
        targets.retain(|target| target.is_listed() && !online.contains(&target.address));

        let now = clock::monotonic();
        self.absent.retain(|address, _| targets.iter().any(|target| target.address == *address));
        targets.retain(|target| {
            let new = AbsentPeer { next_greeting: now, missing: None };
            self.absent.entry(target.address.clone()).or_insert(new).next_greeting <= now
        });
        Ok(targets)
    }

    /// The own history is read after the answers, so that it has whatever they have from this node.
    async fn judge(&self, answers: &[MemberAnswer]) -> anyhow::Result<MemberStanding> {
        if answers.is_empty() {
            return Ok(MemberStanding::Sound);
        }

        let view = self.cluster.view();
        let own = run_blocking(move || greeting::history_of(&view)).await?;
        let has_quorum = self.cluster.watch_status().borrow().quorum;
        Ok(judge_standing(&own, has_quorum, answers))
    }

    fn track_absent(&mut self, targets: &[PeerTarget], greeted: &[Result<GreetedPeer, Status>]) {
        let me = self.cluster.me();
        let now = clock::monotonic();

        for (target, greeted) in targets.iter().zip(greeted) {
            let Some(peer) = self.absent.get_mut(&target.address) else { continue };
            let (why, is_settled) = match greeted.as_ref().map(|greeted| &greeted.reply) {
                Ok(reply) if greeting::is_withdrawn(reply) => {
                    (Some(greeting::WAITS_TO_JOIN.to_owned()), false)
                }
                Ok(reply) if reply.cluster_id == me.cluster_id => {
                    let knows_me =
                        reply.members.iter().any(|member| member.id == me.id.0 && member.is_online);
                    (None, knows_me)
                }
                Ok(reply) if reply.cluster_id.is_empty() => (Some("it is empty".to_owned()), false),
                Ok(_) => (Some("it belongs to another cluster".to_owned()), true),
                Err(status) => {
                    (Some(greeting::failure_text(status)), status.code() == Code::PermissionDenied)
                }
            };

            peer.missing = match (peer.missing.take(), why) {
                // Errors of connections vary, and each new text of a reported problem costs a log entry.
                (Some((since, reported)), Some(_)) if now >= since + REPORT_AFTER && !is_settled => {
                    Some((since, reported))
                }
                (earlier, why) => why.map(|why| (earlier.map_or(now, |(since, _)| since), why)),
            };
            peer.next_greeting = if is_settled { now + SETTLED_INTERVAL } else { now };
        }
    }

    /// Reports the listed peers that are no members. One that is merely offline has an alert already.
    async fn report_missing(&self, members: &[Member]) {
        let mut missing = Vec::new();
        if !self.absent.is_empty() {
            let known = resolved_addresses(members.iter()).await;
            for (address, peer) in self.absent.iter().filter(|(address, _)| !known.contains(*address)) {
                let lasting = peer.missing.as_ref().filter(|(since, _)| since.elapsed() >= REPORT_AFTER);
                missing.extend(lasting.map(|(_, why)| format!("{address} ({why})")));
            }
        }

        let text = format!(
            "--peers lists machines that are no members, so a rebuilt node may not find this cluster. Start them, or \
             correct --peers on all nodes: {}",
            missing.join(", ")
        );
        let problem = (!missing.is_empty()).then_some(text.as_str());
        if self.cluster.health().set_problem(ProblemKind::Peer, problem) && problem.is_some() {
            tracing::warn!("{text}");
        }
    }

    fn describe(&self, standing: MemberStanding, addresses: &[&str], is_newcomer: bool) -> Option<String> {
        match standing {
            MemberStanding::Diverged(position) => Some(format!(
                "the cluster at {} has gone on from another state, and lacks what this node has. {CHOICE_OF_HISTORY}",
                addresses[position]
            )),
            MemberStanding::Unreached(_) if is_newcomer => Some(format!(
                "the cluster has admitted this node, but does not reach it at {}: open that TCP port in the firewalls, or \
                 correct --advertise",
                self.cluster.me().address
            )),
            MemberStanding::Sound | MemberStanding::Outdated(_) | MemberStanding::Unreached(_) => None,
        }
    }

    /// A node without a quorum cannot commit its problem, so its next greeting also tells a member that can.
    fn report_own(&mut self, problem: Option<String>, has_quorum: bool) {
        if self.cluster.health().set_problem(ProblemKind::Waiting, problem.as_deref())
            && let Some(why) = &problem
        {
            tracing::warn!("this node keeps its data, and waits: {why}");
        }

        self.report.set(&self.cluster.me().name, problem.as_deref().filter(|_| !has_quorum));
    }
}

/// The members' addresses, with host names resolved.
async fn resolved_addresses(members: impl Iterator<Item = &Member>) -> BTreeSet<String> {
    let lookups: Vec<_> = members.map(|member| addresses_of(&member.address, PeerLookup::Cached)).collect();
    join_all(lookups).await.into_iter().flatten().flatten().map(|address| address.to_string()).collect()
}
