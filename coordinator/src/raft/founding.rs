//! The decision of a node with `--peers` and without usable data: to join, to found the cluster, or to wait.
//!
//! Invariant: no cluster is founded while a listed peer holds one, or a member is known to exist. No timeout ends the wait.
//!
//! - Every address of a listed name is a peer. Only the first of the sorted list founds, and only if all peers have the same
//!   list and take it for the first.
//! - A node stops answering "empty" before it joins or founds, and answers under a new session if that fails.
//! - The answers of a round come at different times, so every peer must give the same session in several rounds. All were
//!   then empty at one moment, and for long enough that an unlisted member has called them.
//! - A node that a member has called does not answer "empty" until that machine is empty too ([`KnownCallers`]).
//!
//! Invariant: a node with former data joins only a cluster that proves to have a newer history (`history`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quire_proto::cluster::HistorySummary;
use quire_proto::id::Millis;

use super::healing::MemberAnswer;
use super::history::HistoryOrder;

/// For how many rounds in a row all peers must be empty. They last longer than the pause between a member's greetings.
pub const EMPTY_ROUNDS: u32 = 4;

/// The advice to the operator of a node whose history differs from its cluster's.
pub const CHOICE_OF_HISTORY: &str = "To keep the others' state, stop this node, run `quire rejoin` there and start it. To keep this node's, \
    stop the others, recover this node and rejoin them";

/// Why a node asks an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerSource {
    /// It is an address of the name at this position of `--peers`, and must be empty for a founding.
    Listed(usize),
    /// A member may be there: one that the node's former data names, one that has called, or one with IPv6 too.
    Known,
}

#[derive(Clone, Debug, PartialEq)]
pub enum PeerAnswer {
    Empty {
        session: Bytes,
        /// The session at its first listed address; empty if it has seen none there. Release 0.6.0 does not say.
        founder: Option<Bytes>,
    },
    Member(MemberAnswer),
    /// No answer counts, for this reason.
    Unknown(String),
}

/// An address, and what it answered in one round.
#[derive(Clone, Debug, PartialEq)]
pub struct AskedPeer {
    pub address: String,
    pub source: PeerSource,
    pub answer: PeerAnswer,
}

impl AskedPeer {
    fn session(&self) -> Option<&Bytes> {
        match &self.answer {
            PeerAnswer::Empty { session, .. } => Some(session),
            _ => None,
        }
    }
}

/// What a node would give up by a join.
#[derive(Clone, Debug, PartialEq)]
pub enum FormerData {
    /// It has never been a member.
    Nothing,
    /// An operator has given it up, or it is set aside already.
    Released,
    /// It is too damaged to show its history.
    Unreadable,
    Readable(HistorySummary),
    /// Its log has contradicted a leader's.
    Contradicted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingStep {
    /// Join through the peer at this position.
    Join(usize),
    Found,
    /// Ask again. The text says what the node waits for, and what an operator can do.
    Wait(String),
    /// The same, but only an operator's choice ends the wait.
    AwaitChoice(String),
}

/// The state of one session of a node.
#[derive(Debug)]
pub struct FoundingRounds {
    own_session: Bytes,
    /// The session at each listed address in the last round, and for how many rounds these have been the same.
    sessions: Vec<Option<Bytes>>,
    equal_rounds: u32,
}

impl FoundingRounds {
    pub fn new(own_session: Bytes) -> Self {
        FoundingRounds { own_session, sessions: Vec::new(), equal_rounds: 0 }
    }

    /// The `founder` of this node's own answers.
    pub fn founder(&self) -> Bytes {
        self.sessions.first().cloned().flatten().unwrap_or_default()
    }

    /// Decides from one round. The listed `peers` are sorted, and may include this node.
    pub fn decide(&mut self, former: &FormerData, peers: &[AskedPeer]) -> FoundingStep {
        let listed: Vec<&AskedPeer> = peers.iter().filter(|peer| peer.source != PeerSource::Known).collect();
        let sessions: Vec<Option<Bytes>> = listed.iter().map(|peer| peer.session().cloned()).collect();
        self.equal_rounds = if sessions == self.sessions { self.equal_rounds.saturating_add(1) } else { 1 };
        self.sessions = sessions;

        let members = answering_members(peers);
        if !members.is_empty() {
            return choose_member(former, &members);
        }
        if let Some(why) = obstacle_to_founding(&listed) {
            return FoundingStep::Wait(why);
        }

        let is_chosen = |peer: &&AskedPeer| match &peer.answer {
            PeerAnswer::Empty { founder: Some(founder), .. } => *founder == self.own_session,
            _ => true,
        };
        let is_founder = self.founder() == self.own_session && listed.iter().all(is_chosen);
        if is_founder && self.equal_rounds >= EMPTY_ROUNDS && *former == FormerData::Nothing {
            return FoundingStep::Found;
        }
        FoundingStep::Wait(
            "all peers are empty, and the first is about to found the cluster; if this lasts, they resolve --peers differently"
                .to_owned(),
        )
    }
}

fn obstacle_to_founding(listed: &[&AskedPeer]) -> Option<String> {
    let mut unknown = Vec::new();
    let mut source_of_session = BTreeMap::new();
    let mut is_named_twice = false;
    for peer in listed {
        match &peer.answer {
            PeerAnswer::Unknown(why) => unknown.push(format!("{}: {why}", peer.address)),
            // One name may have several addresses of one machine.
            _ => {
                is_named_twice |=
                    *source_of_session.entry(peer.session()).or_insert(peer.source) != peer.source
            }
        }
    }

    if !unknown.is_empty() {
        return Some(format!(
            "no member answers, and a cluster is founded only when all of --peers run and are empty. {}",
            unknown.join("; ")
        ));
    }
    is_named_twice.then(|| "--peers names one machine twice: correct it".to_owned())
}

#[derive(Clone, Copy)]
struct AnsweringMember<'p> {
    position: usize,
    address: &'p str,
    answer: &'p MemberAnswer,
}

impl AnsweringMember<'_> {
    /// How the history of `other` relates to this member's, if both are known and of one cluster.
    fn order_of(&self, other: &AnsweringMember<'_>) -> Option<HistoryOrder> {
        let own = self.answer.history.as_ref().filter(|_| self.answer.cluster_id == other.answer.cluster_id);
        other.answer.order_against(own?)
    }
}

/// The members that answer, without one that was reverted to when it was alone.
fn answering_members(peers: &[AskedPeer]) -> Vec<AnsweringMember<'_>> {
    let mut members = Vec::new();
    for (position, peer) in peers.iter().enumerate() {
        if let PeerAnswer::Member(answer) = &peer.answer {
            members.push(AnsweringMember { position, address: &peer.address, answer });
        }
    }

    let is_superseded = |member: &AnsweringMember<'_>| {
        members.iter().any(|other| {
            let has_joined =
                other.answer.cluster_id == member.answer.cluster_id && !other.answer.is_lone_founder;
            (member.answer.is_lone_founder && has_joined)
                || member.order_of(other) == Some(HistoryOrder::Supersedes)
        })
    };
    members.iter().copied().filter(|member| !is_superseded(member)).collect()
}

fn choose_member(former: &FormerData, members: &[AnsweringMember<'_>]) -> FoundingStep {
    let addresses = |members: &[AnsweringMember<'_>]| {
        members.iter().map(|member| member.address).collect::<Vec<_>>().join(", ")
    };

    let clusters: BTreeSet<&Bytes> = members.iter().map(|member| &member.answer.cluster_id).collect();
    if clusters.len() > 1 {
        let why = format!("{} belong to different clusters: correct --peers", addresses(members));
        return FoundingStep::AwaitChoice(why);
    }

    let quorate: Vec<_> = members.iter().copied().filter(|member| member.answer.has_quorum).collect();
    if quorate.is_empty() {
        return FoundingStep::Wait(format!(
            "the cluster at {} has no quorum. Start its other nodes. If their data is lost, run `quire recover \
             --i-have-lost-quorum` on one survivor, and empty nodes then join it",
            addresses(members)
        ));
    }

    let differs = |one: &AnsweringMember<'_>| {
        quorate.iter().any(|other| one.order_of(other) == Some(HistoryOrder::Diverged))
    };
    if quorate.iter().any(differs) {
        return FoundingStep::AwaitChoice(format!(
            "{} have gone on from different states: stop those whose state you give up, and run `quire rejoin` there",
            addresses(&quorate)
        ));
    }

    let is_contradicted = match former {
        FormerData::Readable(own) => {
            quorate.iter().any(|member| member.answer.order_against(own) == Some(HistoryOrder::Diverged))
        }
        other => *other == FormerData::Contradicted,
    };
    if is_contradicted {
        return FoundingStep::AwaitChoice(format!(
            "the cluster at {} has gone on from another state, and lacks what this node has. {CHOICE_OF_HISTORY}",
            addresses(&quorate)
        ));
    }

    match quorate.iter().find(|member| may_give_up(former, member.answer)) {
        Some(member) => FoundingStep::Join(member.position),
        None => FoundingStep::Wait(format!(
            "the cluster at {} may be older than this node's data: start its other nodes. {CHOICE_OF_HISTORY}",
            addresses(&quorate)
        )),
    }
}

/// Whether a node may give up its data for that of a member with a quorum.
///
/// Where a history is missing, the node has been refused by a member or is damaged. The join itself then checks that the
/// cluster has known it.
fn may_give_up(former: &FormerData, member: &MemberAnswer) -> bool {
    match former {
        FormerData::Nothing | FormerData::Released => true,
        FormerData::Unreadable => !member.is_lone_founder,
        FormerData::Readable(own) => {
            member.order_against(own).map_or(!member.is_lone_founder, HistoryOrder::is_proof)
        }
        FormerData::Contradicted => false,
    }
}

/// A member calls several times a second. A single failed handshake may be an admin's test of the port.
const MIN_MEMBER_CALLS: u32 = 3;
/// How long a caller counts that has not been recognised as a member.
const STRAY_CALL_TTL_MS: u64 = 15_000;
/// At the limit, further callers without the secret are ignored. The known ones prevent a founding anyway.
const MAX_CALLERS: usize = 16;

#[derive(Clone, Copy, Debug)]
struct CallerRecord {
    calls: u32,
    last_at: Millis,
}

/// The addresses of the members that have called a waiting node. It greets them too, however long ago that was.
#[derive(Clone, Debug, Default)]
pub struct KnownCallers(BTreeMap<String, CallerRecord>);

impl KnownCallers {
    /// Records a member that has proved the secret.
    pub fn note_member(&mut self, address: &str, now: Millis) {
        if self.0.len() < 2 * MAX_CALLERS {
            self.0.insert(address.to_owned(), CallerRecord { calls: MIN_MEMBER_CALLS, last_at: now });
        }
    }

    /// Records a caller that expected a certificate of its own CA here.
    pub fn note_handshake(&mut self, address: &str, now: Millis) {
        self.expire(now);
        if self.0.len() < MAX_CALLERS || self.0.contains_key(address) {
            let calls = self.0.get(address).map_or(0, |record| record.calls).saturating_add(1);
            self.0.insert(address.to_owned(), CallerRecord { calls, last_at: now });
        }
    }

    /// Forgets the callers that are empty now.
    pub fn forget_empty(&mut self, peers: &[AskedPeer]) {
        self.0.retain(|address, _| {
            !peers.iter().any(|peer| peer.address == *address && peer.session().is_some())
        });
    }

    pub fn addresses(&mut self, now: Millis) -> Vec<String> {
        self.expire(now);
        self.0.keys().cloned().collect()
    }

    fn expire(&mut self, now: Millis) {
        self.0.retain(|_, record| {
            record.calls >= MIN_MEMBER_CALLS || now.0 < record.last_at.0 + STRAY_CALL_TTL_MS
        });
    }
}

#[cfg(test)]
mod tests;
