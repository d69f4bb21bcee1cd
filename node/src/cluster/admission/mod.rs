//! Admission of a starting process: detection of rolled-back and cloned data directories.
//!
//! A node that runs on an old or copied data directory would break the promises that it made in Raft. This
//! folder keeps such a process out:
//!
//! - this file: the starting process draws its conclusion from the replies of the other members.
//! - `incarnations`: what each member remembers of the others, and how it checks an introduction.
//! - `divergence`: detects a log with another history, after a majority of the voters was rolled back.
//! - `refusal`: marker files that keep a refused or damaged node from starting again.
//!
//! Invariant: a process takes part only once other members know it. At every restart it introduces itself
//! with its session id, its start count and the end of its log. It neither votes nor accepts entries until a
//! majority of the voters, itself included, has confirmed that its directory is the newest. A learner needs
//! one voter, and a sole voter needs no other node. Waiting costs nothing, because without that majority no
//! leader could be elected either.
//!
//! The process takes the voters from its own log or from a leader's reply, because they may have changed
//! while it was down. While it waits, it also introduces itself to every node that calls it.
//!
//! A refusal ends the process. A node that was removed or rolled back never starts again. Only one that was
//! refused as a clone may, because the other process may have ended since.

pub(super) mod divergence;
pub(super) mod incarnations;
pub(crate) mod refusal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_proto::cluster::attend_reply::Verdict;

/// How long to wait for members that do not reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a duplicate must be reported before it counts. It may be this process's predecessor, whose
/// connections a dead host left open. Those stop counting after 5 s (`rpc::liveness_server`).
const DUPLICATE_GRACE: Duration = Duration::from_secs(8);
/// Interval at which a refusing member is asked again. At most this much of the time between two refusals
/// counts, because a machine that was suspended meanwhile has not closed any connection.
pub(super) const REFUSAL_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A duplicate report expires after this many failed requests and this much time. Both are needed: requests
/// may fail instantly, and this process may have been suspended.
const DUPLICATE_EXPIRY: (u32, Duration) = (6, Duration::from_secs(15));

/// The message for a removed node.
pub(super) const REMOVED_MESSAGE: &str = "this node was removed from the cluster: what this directory holds is out of use. Let \
    this machine join anew with an empty directory and a new token";
pub(super) const DUPLICATE_MESSAGE: &str = "duplicate node id: the other members are in touch with another process of this node. This directory \
    is a copy of one that is in use: stop one of the two, and let it join anew with an empty directory";
pub(super) const ROLLED_BACK_MESSAGE: &str = "data directory is older than acknowledged: the other members know a later state of it than it holds. \
    It was restored from a copy or a snapshot, and would break promises that this node made. Remove this node from the \
    cluster, and join anew with an empty directory";
/// See the `divergence` module.
pub(super) const DIVERGED_MESSAGE: &str = "most other nodes were put back to an earlier day and went on from there: they have \
    other entries than this node, and cannot take over what it knows. Remove this node from the cluster, and join anew \
    with an empty directory";

/// Whether this process may take part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionState {
    /// Nothing yet.
    Waiting,
    /// Take part.
    Open,
    /// Nothing ever again, and why.
    Shut(String),
}

/// The replies of other members to this process's introduction.
#[derive(Default)]
pub struct AdmissionReplies {
    welcome: BTreeSet<u64>,
    unreachable: BTreeSet<u64>,
    duplicate: BTreeMap<u64, DuplicateReport>,
    older: Option<u64>,
    removed: bool,
    /// Who votes, by the last word of a leader.
    voters: Option<BTreeSet<u64>>,
}

/// A member's report of a second process of this node, which it has not withdrawn since.
struct DuplicateReport {
    /// When it said so last.
    at: Instant,
    /// For how long it has been saying so.
    lasted: Duration,
    /// How often it was asked in vain since.
    unanswered: u32,
}

impl AdmissionReplies {
    /// A node's word.
    pub fn handle(&mut self, node: u64, verdict: Verdict, now: Instant) {
        self.unreachable.remove(&node);
        match verdict {
            Verdict::Welcome => {
                self.duplicate.remove(&node);
                self.welcome.insert(node);
            }
            Verdict::Older => {
                self.duplicate.remove(&node);
                self.older = Some(node);
            }
            Verdict::Duplicate => {
                let more = |doubt: &DuplicateReport| {
                    doubt.lasted + now.saturating_duration_since(doubt.at).min(REFUSAL_RETRY_INTERVAL)
                };
                let lasted = self.duplicate.get(&node).map_or(Duration::ZERO, more);
                self.duplicate.insert(node, DuplicateReport { at: now, lasted, unanswered: 0 });
            }
            Verdict::Removed => self.removed = true,
            Verdict::Leaving => self.handle_unreachable(node),
        }
    }

    /// Who votes, as a welcome says; nobody where no leader says it.
    pub fn handle_voters(&mut self, voters: &[u64]) {
        if !voters.is_empty() {
            self.voters = Some(voters.iter().copied().collect());
        }
    }

    /// A node that can't be asked now.
    pub fn handle_unreachable(&mut self, node: u64) {
        self.unreachable.insert(node);
        // Whoever is gone has no other process of ours in sight either.
        self.duplicate.remove(&node);
    }

    /// A node was asked in vain. One whose host has gone since it saw the predecessor would keep this process out for ever, so
    /// in the end it is as any other that never answered.
    pub fn handle_silence(&mut self, node: u64, now: Instant) {
        let Some(doubt) = self.duplicate.get_mut(&node) else { return };
        doubt.unanswered += 1;
        if doubt.unanswered >= DUPLICATE_EXPIRY.0
            && now.saturating_duration_since(doubt.at) >= DUPLICATE_EXPIRY.1
        {
            self.handle_unreachable(node);
        }
    }

    /// Whether any member sees a second process of this node.
    pub fn has_duplicate_report(&self) -> bool {
        !self.duplicate.is_empty()
    }

    /// The admission state of a process that has waited for `others` since `since`. `voters` includes `me` if
    /// it votes.
    pub fn decide(
        &self,
        me: u64,
        voters: &BTreeSet<u64>,
        others: &BTreeSet<u64>,
        since: Instant,
        now: Instant,
    ) -> AdmissionState {
        if self.removed {
            return AdmissionState::Shut(REMOVED_MESSAGE.to_owned());
        }
        let asked = |node: &u64| {
            let refused = self.older == Some(*node) || self.duplicate.contains_key(node);
            refused || self.welcome.contains(node) || self.unreachable.contains(node)
        };
        let waited = now.saturating_duration_since(since) >= REPLY_TIMEOUT;
        let patient = !waited && (self.has_duplicate_report() || !others.iter().all(asked));
        let twin = self.duplicate.values().any(|doubt| {
            // Old to one, and to another twice there for long: no predecessor is both.
            (self.older.is_some() && waited) || doubt.lasted >= DUPLICATE_GRACE
        });
        let known = self.voters.iter().chain([voters]).any(|voters| self.enough_welcomes(me, voters));
        match (self.older, twin) {
            (_, true) => AdmissionState::Shut(DUPLICATE_MESSAGE.to_owned()),
            (Some(_), false) if !patient => AdmissionState::Shut(ROLLED_BACK_MESSAGE.to_owned()),
            (None, false) if !patient && !self.has_duplicate_report() && known => AdmissionState::Open,
            _ => AdmissionState::Waiting,
        }
    }

    /// Whether a majority of the voters, this process included, has welcomed it. A learner needs one voter.
    fn enough_welcomes(&self, me: u64, voters: &BTreeSet<u64>) -> bool {
        let known = voters.iter().filter(|node| **node == me || self.welcome.contains(node)).count();
        match (voters.is_empty(), voters.contains(&me)) {
            (true, _) => true,
            (false, true) => known * 2 > voters.len(),
            (false, false) => known > 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> BTreeSet<u64> {
        BTreeSet::from([1, 2, 3])
    }

    #[test]
    fn a_majority_that_knows_the_process_opens_the_gate() {
        let (start, others) = (Instant::now(), BTreeSet::from([2, 3]));
        let mut answers = AdmissionReplies::default();
        let gate = |answers: &AdmissionReplies, ms| {
            answers.decide(1, &three(), &others, start, start + Duration::from_millis(ms))
        };
        assert_eq!(gate(&answers, 0), AdmissionState::Waiting);
        answers.handle(2, Verdict::Welcome, start);
        assert_eq!(gate(&answers, 10), AdmissionState::Waiting, "node 3 may know better");
        assert_eq!(gate(&answers, 1_000), AdmissionState::Open, "but not for ever");
        answers.handle_unreachable(3);
        assert_eq!(gate(&answers, 10), AdmissionState::Open);
        answers.handle(3, Verdict::Older, start);
        assert!(
            matches!(gate(&answers, 10), AdmissionState::Shut(why) if why.contains("older than acknowledged"))
        );
    }

    #[test]
    fn a_removed_node_is_shut_whatever_else_is_said() {
        let start = Instant::now();
        let mut answers = AdmissionReplies::default();
        answers.handle(2, Verdict::Welcome, start);
        answers.handle(3, Verdict::Removed, start);
        answers.handle(3, Verdict::Leaving, start);
        let admission = answers.decide(1, &three(), &BTreeSet::from([2, 3]), start, start);
        assert!(
            matches!(admission, AdmissionState::Shut(why) if why.contains("was removed from the cluster"))
        );
    }

    #[test]
    fn alone_among_the_dead_it_waits_and_a_lone_voter_does_not() {
        let start = Instant::now();
        let mut answers = AdmissionReplies::default();
        answers.handle_unreachable(2);
        answers.handle_unreachable(3);
        let late = start + Duration::from_secs(60);
        assert_eq!(
            answers.decide(1, &three(), &BTreeSet::from([2, 3]), start, late),
            AdmissionState::Waiting
        );
        let sole = BTreeSet::from([1]);
        assert_eq!(answers.decide(1, &sole, &BTreeSet::from([2, 3]), start, start), AdmissionState::Open);
        assert_eq!(
            answers.decide(4, &sole, &BTreeSet::from([1]), start, late),
            AdmissionState::Waiting,
            "a learner"
        );
        assert_eq!(
            answers.decide(4, &BTreeSet::new(), &BTreeSet::new(), start, start),
            AdmissionState::Open,
            "a new one"
        );
    }

    #[test]
    fn a_predecessor_is_waited_out_and_a_twin_is_not() {
        let (start, others) = (Instant::now(), BTreeSet::from([2, 3]));
        let mut answers = AdmissionReplies::default();
        let gate = |answers: &AdmissionReplies, s| {
            answers.decide(1, &three(), &others, start, start + Duration::from_secs(s))
        };
        answers.handle(2, Verdict::Duplicate, start);
        answers.handle(3, Verdict::Welcome, start);
        assert_eq!(gate(&answers, 7), AdmissionState::Waiting);
        assert_eq!(gate(&answers, 60), AdmissionState::Waiting, "this process may have stood still");
        (1..16).for_each(|time| answers.handle(2, Verdict::Duplicate, start + REFUSAL_RETRY_INTERVAL * time));
        assert_eq!(gate(&answers, 15), AdmissionState::Waiting);
        answers.handle(2, Verdict::Duplicate, start + REFUSAL_RETRY_INTERVAL * 16);
        assert!(matches!(gate(&answers, 8), AdmissionState::Shut(why) if why.contains("duplicate node id")));
        answers.handle(2, Verdict::Welcome, start);
        assert_eq!(gate(&answers, 8), AdmissionState::Open);
        answers.handle(2, Verdict::Duplicate, start);
        answers.handle(3, Verdict::Older, start);
        assert_eq!(gate(&answers, 0), AdmissionState::Waiting, "its predecessor may be going");
        assert!(matches!(gate(&answers, 1), AdmissionState::Shut(why) if why.contains("duplicate node id")));
    }

    #[test]
    fn a_member_whose_host_went_after_it_saw_the_predecessor_keeps_nobody_out() {
        let (start, others) = (Instant::now(), BTreeSet::from([2, 3]));
        let mut answers = AdmissionReplies::default();
        let gate =
            |answers: &AdmissionReplies| answers.decide(1, &three(), &others, start, start + DUPLICATE_GRACE);
        answers.handle(3, Verdict::Welcome, start);
        let (times, late) = (DUPLICATE_EXPIRY.0, start + DUPLICATE_EXPIRY.1);
        for (times, at) in [(10 * times, start), (times - 1, late)] {
            answers.handle(2, Verdict::Duplicate, start);
            (0..times).for_each(|_| answers.handle_silence(2, at));
            assert_eq!(gate(&answers), AdmissionState::Waiting);
        }
        answers.handle_silence(2, late);
        assert_eq!(gate(&answers), AdmissionState::Open);
    }

    #[test]
    fn a_member_that_stood_still_has_not_seen_a_twin_meanwhile() {
        let (start, others) = (Instant::now(), BTreeSet::from([2, 3]));
        let mut answers = AdmissionReplies::default();
        answers.handle(3, Verdict::Welcome, start);
        // For six seconds of its own it holds the predecessor's connection.
        let back = start + Duration::from_secs(25);
        let words = (0..3).map(|time| start + REFUSAL_RETRY_INTERVAL * time);
        for at in words.chain((0..10).map(|time| back + REFUSAL_RETRY_INTERVAL * time)) {
            answers.handle(2, Verdict::Duplicate, at);
            assert_eq!(answers.decide(1, &three(), &others, start, at), AdmissionState::Waiting);
        }
    }
}
