//! The decision of an empty node with `--peers`: to join, to found the cluster, or to wait.
//!
//! Invariant: no cluster is founded while a listed peer holds one. No timeout ends the wait.
//!
//! - Only the first peer of the sorted list founds, and only if all peers have the same list.
//! - A node stops answering "empty" before it joins or founds, and answers under a new session if that fails.
//! - The answers of a round come at different times, so every peer must give the same session in two rounds. All were
//!   then empty at one moment between those.

use std::collections::BTreeSet;

use bytes::Bytes;

/// What a listed peer answered in one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    Empty {
        session: Bytes,
    },
    Member {
        cluster_id: Bytes,
        has_quorum: bool,
    },
    /// No answer counts, for this reason.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingStep {
    /// Join through the peer at this position.
    Join(usize),
    Found,
    /// Ask again. The text says what the node waits for, and what an operator can do.
    Wait(String),
}

/// The state of one session of a node.
#[derive(Debug)]
pub struct FoundingRounds {
    own_session: Bytes,
    previous: Vec<PeerAnswer>,
}

impl FoundingRounds {
    pub fn new(own_session: Bytes) -> Self {
        FoundingRounds { own_session, previous: Vec::new() }
    }

    /// Decides from an answer of each of the sorted `peers`, which may include this node.
    pub fn decide(&mut self, peers: &[String], answers: &[PeerAnswer]) -> FoundingStep {
        let is_repeated = std::mem::replace(&mut self.previous, answers.to_vec()) == answers;

        let mut sessions = BTreeSet::new();
        let mut clusters = BTreeSet::new();
        let mut members = Vec::new();
        let mut unknown = Vec::new();
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                PeerAnswer::Empty { session } => _ = sessions.insert(session),
                PeerAnswer::Member { cluster_id, .. } => {
                    clusters.insert(cluster_id);
                    members.push(peer.as_str());
                }
                PeerAnswer::Unknown(why) => unknown.push(format!("{peer}: {why}")),
            }
        }

        let members = members.join(", ");
        let with_quorum =
            answers.iter().position(|answer| matches!(answer, PeerAnswer::Member { has_quorum: true, .. }));
        let is_first = answers.first() == Some(&PeerAnswer::Empty { session: self.own_session.clone() });
        FoundingStep::Wait(match (clusters.len(), with_quorum) {
            (1, Some(position)) => return FoundingStep::Join(position),
            (1, None) => format!(
                "the cluster at {members} has no quorum. Start its other nodes. If their data is lost, run `quire recover \
                 --i-have-lost-quorum` on one survivor, and empty nodes then join it"
            ),
            (2.., _) => format!("{members} belong to different clusters: correct --peers"),
            _ if !unknown.is_empty() => format!(
                "no member answers, and a cluster is founded only when all of --peers run and are empty. {}",
                unknown.join("; ")
            ),
            _ if sessions.len() < peers.len() => "--peers names one machine twice: correct it".to_owned(),
            _ if is_first && is_repeated => return FoundingStep::Found,
            _ => "all peers are empty, and the first is about to found the cluster".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests;
