//! The inputs and delays of `quire_coordinator::raft::restore`, for running and for withdrawn nodes.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use quire_coordinator::raft::restore::{DataHolder, RestoreStep, RestoreView};
use quire_coordinator::store::rows;
use quire_proto::cluster::{GreetingNode, HistorySummary};
use quire_proto::store::Member;
use tonic::Status;

use super::greeting::{self, GreetedPeer};
use super::peers::PeerTarget;
use super::recover::voter_sets;
use crate::DbView;

/// The answers of one round come at different times, so a step must follow from several rounds.
const STEP_AFTER: Duration = Duration::from_secs(4);
/// The time that a member without a vote gets to boot, and to show newer data.
const SILENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// What a node's own tables say.
pub(super) struct OwnData {
    pub(super) history: HistorySummary,
    pub(super) members: Vec<Member>,
    voter_sets: Vec<BTreeSet<u64>>,
}

impl OwnData {
    /// Blocks on the disk.
    pub(super) fn read(view: &DbView) -> io::Result<OwnData> {
        Ok(OwnData {
            history: greeting::history_of(view)?,
            members: rows::members(view).map_err(io::Error::other)?,
            voter_sets: voter_sets(view)?,
        })
    }
}

/// One round of greetings of a node without a quorum.
pub(super) struct RestoreRound<'a> {
    pub(super) sender: &'a GreetingNode,
    pub(super) cluster_id: &'a [u8],
    /// That of a running node.
    pub(super) certificate: Option<&'a [u8]>,
    pub(super) targets: &'a [PeerTarget],
    pub(super) greeted: &'a [Result<GreetedPeer, Status>],
}

impl RestoreRound<'_> {
    /// `answered` collects the addresses that have shown data. Such a node may have continued, so it must answer again.
    pub(super) fn decide(&self, data: &OwnData, answered: &mut BTreeSet<String>) -> Option<RestoreStep> {
        let mut answers = Vec::new();
        let mut silent_peers = Vec::new();
        for (target, greeted) in self.targets.iter().zip(self.greeted) {
            match greeted.as_ref().map(|peer| &peer.reply) {
                Ok(reply) if reply.cluster_id == self.cluster_id => {
                    answered.insert(target.address.clone());
                    answers.push(DataHolder {
                        node: reply.sender.clone()?,
                        history: reply.history.clone()?,
                        has_quorum: reply.has_quorum,
                        knows_caller: greeting::member_answer(reply, self.certificate).knows_caller,
                    });
                }
                _ if target.is_listed() || answered.contains(&target.address) => {
                    silent_peers.push(target.address.clone());
                }
                _ => {}
            }
        }

        let own = DataHolder {
            node: self.sender.clone(),
            history: data.history.clone(),
            has_quorum: false,
            knows_caller: true,
        };
        let OwnData { members, voter_sets, .. } = data;
        RestoreView { own: &own, members, voter_sets, answers: &answers, silent_peers: &silent_peers }
            .decide()
    }
}

/// The step of the latest rounds, and since when.
#[derive(Default)]
pub(super) struct RestoreTimer(Option<(RestoreStep, Instant)>);

impl RestoreTimer {
    /// Notes the step of a round, and returns whether it has lasted long enough to be taken.
    pub(super) fn is_due(&mut self, step: Option<&RestoreStep>, now: Instant) -> bool {
        if step != self.0.as_ref().map(|(step, _)| step) {
            self.0 = step.map(|step| (step.clone(), now));
        }

        match self.0 {
            None | Some((RestoreStep::Wait(_), _)) => false,
            Some((RestoreStep::Continue { has_silent_member: true }, since)) => {
                now >= since + SILENT_MEMBER_TIMEOUT
            }
            Some((_, since)) => now >= since + STEP_AFTER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_after_a_restore_is_due_once_it_has_lasted_without_a_break() {
        let start = Instant::now();
        let mut timer = RestoreTimer::default();
        let mut is_due = |has_silent_member, seconds| {
            timer.is_due(
                Some(&RestoreStep::Continue { has_silent_member }),
                start + Duration::from_secs(seconds),
            )
        };

        assert_eq!([is_due(true, 0), is_due(true, 59), is_due(true, 60)], [false, false, true]);
        assert_eq!([is_due(false, 61), is_due(false, 65)], [false, true]);
    }
}
