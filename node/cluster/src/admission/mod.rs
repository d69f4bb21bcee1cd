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
pub mod refusal;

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
const DUPLICATE_EXPIRY_FAILURES: u32 = 6;
const DUPLICATE_EXPIRY_TIME: Duration = Duration::from_secs(15);

pub(super) const REMOVED_MESSAGE: &str = "this node was removed from the cluster: what this directory holds is out of use. Let \
    it join anew with `quire rejoin`";
pub(super) const DUPLICATE_MESSAGE: &str = "duplicate node id: the other members are in touch with another process of this node. This directory \
    is a copy of one that is in use: stop one of the two, and let it join anew with an empty directory";
pub(super) const ROLLED_BACK_MESSAGE: &str = "data directory is older than acknowledged: the other members know a later state of it than it holds. \
    It was restored from a copy or a snapshot, and would break promises that this node made. Let it join anew with \
    `quire rejoin`";
/// See the `divergence` module.
pub(super) const DIVERGED_MESSAGE: &str = "most other nodes were put back to an earlier day and went on from there: they have \
    other entries than this node, and cannot take over what it knows. To give up this node's state, let it join anew \
    with `quire rejoin`";

/// Whether this process may take part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionState {
    /// Too few members have replied yet.
    Waiting,
    /// The process is admitted.
    Open,
    /// The process is refused for good, for this reason.
    Refused(String),
}

/// The replies of other members to this process's introduction.
#[derive(Default)]
pub struct AdmissionReplies {
    welcomed_by: BTreeSet<u64>,
    unreachable: BTreeSet<u64>,
    duplicate_reports: BTreeMap<u64, DuplicateReport>,
    /// A member that knows a later state of this node than its directory holds.
    rollback_reported_by: Option<u64>,
    is_removed: bool,
    /// The voters that a leader last reported.
    voters: Option<BTreeSet<u64>>,
}

/// A member's report of a second process of this node, which it has not withdrawn since.
struct DuplicateReport {
    last_reported_at: Instant,
    /// How long the member has kept reporting it.
    duration: Duration,
    /// Requests to the member that have failed since.
    failed_requests: u32,
}

impl AdmissionReplies {
    /// Records a member's reply.
    pub fn handle(&mut self, node: u64, verdict: Verdict, now: Instant) {
        self.unreachable.remove(&node);
        match verdict {
            Verdict::Welcome => {
                self.duplicate_reports.remove(&node);
                self.welcomed_by.insert(node);
            }
            Verdict::Older => {
                self.duplicate_reports.remove(&node);
                self.rollback_reported_by = Some(node);
            }
            Verdict::Duplicate => {
                let duration = self.duplicate_reports.get(&node).map_or(Duration::ZERO, |previous| {
                    let elapsed = now.saturating_duration_since(previous.last_reported_at);
                    previous.duration + elapsed.min(REFUSAL_RETRY_INTERVAL)
                });
                let report = DuplicateReport { last_reported_at: now, duration, failed_requests: 0 };
                self.duplicate_reports.insert(node, report);
            }
            Verdict::Removed => self.is_removed = true,
            Verdict::Leaving => self.handle_unreachable(node),
        }
    }

    /// Records the voters that a welcome names. The list is empty unless it comes from a leader.
    pub fn handle_voters(&mut self, voters: &[u64]) {
        if !voters.is_empty() {
            self.voters = Some(voters.iter().copied().collect());
        }
    }

    /// Records that a member's process is down.
    pub fn handle_unreachable(&mut self, node: u64) {
        self.unreachable.insert(node);
        // A member that is down sees no second process of this node either.
        self.duplicate_reports.remove(&node);
    }

    /// Records a request to a member that got no answer. The member's host may have died after it reported this
    /// process's predecessor as a duplicate. That report would keep this process out forever, so it expires, and the
    /// member counts as unreachable.
    pub fn handle_silence(&mut self, node: u64, now: Instant) {
        let Some(report) = self.duplicate_reports.get_mut(&node) else { return };
        report.failed_requests += 1;

        let has_expired = report.failed_requests >= DUPLICATE_EXPIRY_FAILURES
            && now.saturating_duration_since(report.last_reported_at) >= DUPLICATE_EXPIRY_TIME;
        if has_expired {
            self.handle_unreachable(node);
        }
    }

    /// Whether any member sees a second process of this node.
    pub fn has_duplicate_report(&self) -> bool {
        !self.duplicate_reports.is_empty()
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
        if self.is_removed {
            return AdmissionState::Refused(REMOVED_MESSAGE.to_owned());
        }

        let has_timed_out = now.saturating_duration_since(since) >= REPLY_TIMEOUT;
        let is_rolled_back = self.rollback_reported_by.is_some();
        // A predecessor cannot explain that one member reports a rollback while another keeps reporting a duplicate.
        let proves_clone = |report: &DuplicateReport| {
            (is_rolled_back && has_timed_out) || report.duration >= DUPLICATE_GRACE
        };
        if self.duplicate_reports.values().any(proves_clone) {
            return AdmissionState::Refused(DUPLICATE_MESSAGE.to_owned());
        }

        let expects_replies =
            self.has_duplicate_report() || !others.iter().all(|node| self.has_result(*node));
        if expects_replies && !has_timed_out {
            return AdmissionState::Waiting;
        }
        if is_rolled_back {
            return AdmissionState::Refused(ROLLED_BACK_MESSAGE.to_owned());
        }

        let is_confirmed = self.voters.iter().chain([voters]).any(|voters| self.enough_welcomes(me, voters));
        if is_confirmed && !self.has_duplicate_report() {
            AdmissionState::Open
        } else {
            AdmissionState::Waiting
        }
    }

    /// Whether `node` has replied, or is known to be down.
    fn has_result(&self, node: u64) -> bool {
        let has_refused =
            self.rollback_reported_by == Some(node) || self.duplicate_reports.contains_key(&node);
        has_refused || self.welcomed_by.contains(&node) || self.unreachable.contains(&node)
    }

    /// Whether a majority of the voters, this process included, has welcomed it. A learner needs one voter.
    fn enough_welcomes(&self, me: u64, voters: &BTreeSet<u64>) -> bool {
        if voters.is_empty() {
            return true;
        }

        let confirmed = voters.iter().filter(|node| **node == me || self.welcomed_by.contains(node)).count();
        if voters.contains(&me) { confirmed * 2 > voters.len() } else { confirmed > 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_voters() -> BTreeSet<u64> {
        BTreeSet::from([1, 2, 3])
    }

    #[test]
    fn starting_node_is_admitted_by_a_majority_unless_a_member_reports_a_rollback() {
        let start = Instant::now();
        let others = BTreeSet::from([2, 3]);
        let mut replies = AdmissionReplies::default();
        let state_after = |replies: &AdmissionReplies, ms| {
            replies.decide(1, &three_voters(), &others, start, start + Duration::from_millis(ms))
        };
        assert_eq!(state_after(&replies, 0), AdmissionState::Waiting);

        replies.handle(2, Verdict::Welcome, start);
        assert_eq!(state_after(&replies, 10), AdmissionState::Waiting, "node 3 may still report a rollback");
        assert_eq!(state_after(&replies, 1_000), AdmissionState::Open, "the wait for node 3 has timed out");

        replies.handle_unreachable(3);
        assert_eq!(state_after(&replies, 10), AdmissionState::Open);

        replies.handle(3, Verdict::Older, start);
        assert!(
            matches!(state_after(&replies, 10), AdmissionState::Refused(why) if why.contains("older than acknowledged"))
        );
    }

    #[test]
    fn removed_node_is_refused_admission_despite_other_members_replies() {
        let start = Instant::now();
        let mut replies = AdmissionReplies::default();
        replies.handle(2, Verdict::Welcome, start);
        replies.handle(3, Verdict::Removed, start);
        replies.handle(3, Verdict::Leaving, start);

        let admission = replies.decide(1, &three_voters(), &BTreeSet::from([2, 3]), start, start);
        assert!(
            matches!(admission, AdmissionState::Refused(why) if why.contains("was removed from the cluster"))
        );
    }

    #[test]
    fn node_admission_waits_while_other_voters_are_down_unless_it_is_the_sole_voter() {
        let start = Instant::now();
        let mut replies = AdmissionReplies::default();
        replies.handle_unreachable(2);
        replies.handle_unreachable(3);
        let late = start + Duration::from_secs(60);

        assert_eq!(
            replies.decide(1, &three_voters(), &BTreeSet::from([2, 3]), start, late),
            AdmissionState::Waiting
        );

        let sole = BTreeSet::from([1]);
        assert_eq!(replies.decide(1, &sole, &BTreeSet::from([2, 3]), start, start), AdmissionState::Open);
        assert_eq!(
            replies.decide(4, &sole, &BTreeSet::from([1]), start, late),
            AdmissionState::Waiting,
            "a learner"
        );
        assert_eq!(
            replies.decide(4, &BTreeSet::new(), &BTreeSet::new(), start, start),
            AdmissionState::Open,
            "a node that has just joined"
        );
    }

    #[test]
    fn starting_node_is_refused_as_a_clone_only_if_the_duplicate_report_persists() {
        let start = Instant::now();
        let others = BTreeSet::from([2, 3]);
        let mut replies = AdmissionReplies::default();
        let state_after = |replies: &AdmissionReplies, s| {
            replies.decide(1, &three_voters(), &others, start, start + Duration::from_secs(s))
        };

        replies.handle(2, Verdict::Duplicate, start);
        replies.handle(3, Verdict::Welcome, start);
        assert_eq!(state_after(&replies, 7), AdmissionState::Waiting);
        assert_eq!(
            state_after(&replies, 60),
            AdmissionState::Waiting,
            "this process may have been suspended"
        );

        (1..16).for_each(|time| replies.handle(2, Verdict::Duplicate, start + REFUSAL_RETRY_INTERVAL * time));
        assert_eq!(state_after(&replies, 15), AdmissionState::Waiting);
        replies.handle(2, Verdict::Duplicate, start + REFUSAL_RETRY_INTERVAL * 16);
        assert!(
            matches!(state_after(&replies, 8), AdmissionState::Refused(why) if why.contains("duplicate node id"))
        );

        replies.handle(2, Verdict::Welcome, start);
        assert_eq!(state_after(&replies, 8), AdmissionState::Open);

        replies.handle(2, Verdict::Duplicate, start);
        replies.handle(3, Verdict::Older, start);
        assert_eq!(state_after(&replies, 0), AdmissionState::Waiting, "its predecessor may be stopping");
        assert!(
            matches!(state_after(&replies, 1), AdmissionState::Refused(why) if why.contains("duplicate node id"))
        );
    }

    #[test]
    fn restarted_node_is_not_refused_for_a_report_of_its_predecessor_from_before_a_partition() {
        let start = Instant::now();
        let healed_at = start + 10 * DUPLICATE_GRACE;
        let mut replies = AdmissionReplies::default();
        let state = |replies: &AdmissionReplies| {
            replies.decide(1, &three_voters(), &BTreeSet::from([2, 3]), start, healed_at)
        };

        replies.handle(2, Verdict::Duplicate, start);
        replies.handle(3, Verdict::Welcome, start);
        assert_eq!(state(&replies), AdmissionState::Waiting);

        // Node 2 has yet to notice that the predecessor's stream is dead.
        replies.handle(2, Verdict::Duplicate, healed_at);
        assert_eq!(state(&replies), AdmissionState::Waiting);

        replies.handle(2, Verdict::Welcome, healed_at);
        assert_eq!(state(&replies), AdmissionState::Open);
    }

    #[test]
    fn duplicate_node_report_expires_when_the_reporting_member_stops_answering() {
        let start = Instant::now();
        let others = BTreeSet::from([2, 3]);
        let mut replies = AdmissionReplies::default();
        let state = |replies: &AdmissionReplies| {
            replies.decide(1, &three_voters(), &others, start, start + DUPLICATE_GRACE)
        };
        replies.handle(3, Verdict::Welcome, start);
        let late = start + DUPLICATE_EXPIRY_TIME;

        // Neither the failures nor the time alone are enough.
        for (failures, at) in [(10 * DUPLICATE_EXPIRY_FAILURES, start), (DUPLICATE_EXPIRY_FAILURES - 1, late)]
        {
            replies.handle(2, Verdict::Duplicate, start);
            (0..failures).for_each(|_| replies.handle_silence(2, at));
            assert_eq!(state(&replies), AdmissionState::Waiting);
        }

        replies.handle_silence(2, late);
        assert_eq!(state(&replies), AdmissionState::Open);
    }

    #[test]
    fn duplicate_node_grace_period_excludes_time_the_reporting_member_was_suspended() {
        let start = Instant::now();
        let others = BTreeSet::from([2, 3]);
        let mut replies = AdmissionReplies::default();
        replies.handle(3, Verdict::Welcome, start);

        // Member 2 holds the predecessor's connection for six seconds of its own running time, with a suspension in
        // between.
        let resumed = start + Duration::from_secs(25);
        let before_suspension = (0..3).map(|time| start + REFUSAL_RETRY_INTERVAL * time);
        for at in before_suspension.chain((0..10).map(|time| resumed + REFUSAL_RETRY_INTERVAL * time)) {
            replies.handle(2, Verdict::Duplicate, at);
            assert_eq!(replies.decide(1, &three_voters(), &others, start, at), AdmissionState::Waiting);
        }
    }
}
