//! The checks of a starting process's introduction, which keep a rolled-back or cloned data directory out of Raft.
//!
//! Each node stores a `Seen` record of every peer: the start count of its directory, the session of its process, and the
//! last entry that it acknowledged. A process is admitted only if its directory is at least as new.

use std::collections::BTreeSet;

use bytes::Bytes;
use quire_proto::cluster::attend_reply::Verdict;
use quire_proto::cluster::{AttendReply, AttendRequest, Seen};

use super::history::base_of;

/// The term and index of a log entry. The term is 0 if it is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// Whether a log that ends with `last` lacks the committed entry `acked`. By Raft's rule a log with that entry
/// ends at no lower index and in no earlier term. The term matters because an isolated leader may have written
/// a long tail that was never committed.
fn lacks_acked_entry(last: LogPosition, acked: LogPosition) -> bool {
    last.index < acked.index || (last.term > 0 && last.term < acked.term)
}

/// Checks an introduction against the stored record `seen`, and against the session of the node's connected
/// process, if it has one. On success returns the new record, if it changed.
///
/// # Errors
/// The refusal to send.
pub fn check_introduction(
    connected_session: Option<&Bytes>,
    seen: &Seen,
    request: &AttendRequest,
) -> Result<Option<Seen>, Box<AttendReply>> {
    let refuse = |verdict: Verdict, LogPosition { term, index: acked }| {
        Err(Box::new(AttendReply { verdict: verdict.into(), acked, term, ..AttendReply::default() }))
    };

    if connected_session.is_some_and(|session| *session != request.session) {
        return refuse(Verdict::Duplicate, LogPosition { term: 0, index: 0 });
    }

    // If a new process has no higher start count, the directory has two histories.
    let is_new = seen.session != request.session;
    if is_new && request.boot <= seen.boot {
        return refuse(Verdict::Older, LogPosition { term: 0, index: u64::MAX });
    }

    // A known process is checked too, because a virtual machine can be rolled back with its memory.
    let last = LogPosition { term: request.term, index: request.last };
    let acked = LogPosition { term: seen.term, index: seen.acked };
    if lacks_acked_entry(last, acked) {
        return refuse(Verdict::Older, acked);
    }

    Ok(is_new.then(|| Seen { boot: request.boot, session: request.session.clone(), ..seen.clone() }))
}

/// Whether `me` should store an introduction of `node`. Every process is connected to all voters, and a sole
/// voter to all members, so these nodes recognise a clone. Any other node would take the clone for the newer
/// process and refuse the original for good.
pub fn should_remember(me: u64, node: u64, voters: &BTreeSet<u64>) -> bool {
    voters.contains(&me) || voters.iter().all(|voter| *voter == node)
}

/// Whether a reply to an introduction counts. `last` is the term and index at which the local log ends now,
/// and `seen` the record of the replying node. A refusal can be outdated, because an admitted process's log
/// keeps growing, and so does the peers' record of it. A welcome is worthless from a node that has less than
/// it once acknowledged, because that node was itself rolled back.
pub fn reply_counts(reply: &AttendReply, last: LogPosition, seen: &Seen) -> bool {
    match reply.verdict() {
        Verdict::Older => {
            let acked = LogPosition { term: reply.term, index: reply.acked };
            lacks_acked_entry(last, acked)
        }
        Verdict::Welcome => {
            let Some(theirs) = reply.last else { return true };
            let acked = LogPosition { term: seen.term, index: seen.acked };
            !lacks_acked_entry(LogPosition { term: theirs.term, index: theirs.index }, acked)
        }
        Verdict::Duplicate | Verdict::Leaving | Verdict::Removed => true,
    }
}

/// What a caller that is not in a sole voter's tables means. No other node confirms that voter's directory, but its log
/// holds every join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrangerVerdict {
    /// The caller's join lies beyond this log, so a later state of this directory admitted it.
    OwnRollback,
    /// The caller may have joined in a later state of this directory. It must not be told that it was removed.
    Unknown,
    Removed,
}

/// Judges the caller `node`, whose id is the index of its join, on a sole voter whose log ends at `last_index`.
pub fn judge_stranger(node: u64, was_ever_admitted: bool, last_index: u64) -> StrangerVerdict {
    if node > last_index {
        StrangerVerdict::OwnRollback
    } else if was_ever_admitted || node < base_of(last_index) {
        StrangerVerdict::Removed
    } else {
        StrangerVerdict::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::history::next_base;

    #[test]
    fn recovered_sole_voter_calls_only_the_nodes_from_before_its_recovery_removed() {
        let base = next_base(0);

        assert_eq!(judge_stranger(7, false, base + 90), StrangerVerdict::Removed);
        assert_eq!(judge_stranger(base + 7, false, base + 90), StrangerVerdict::Unknown);
        assert_eq!(judge_stranger(base + 7, true, base + 90), StrangerVerdict::Removed);
        assert_eq!(judge_stranger(base + 91, false, base + 90), StrangerVerdict::OwnRollback);
    }

    #[test]
    fn process_is_refused_beside_its_duplicate_or_with_an_older_directory() {
        let seen = Seen { boot: 3, session: "old".into(), term: 5, acked: 90 };
        let verdict = |connected: Option<&Bytes>, boot, term, last| {
            let request =
                AttendRequest { session: "new".into(), boot, term, last, ..AttendRequest::default() };
            check_introduction(connected, &seen, &request)
                .map_or_else(|reply| reply.verdict(), |_| Verdict::Welcome)
        };

        assert_eq!(verdict(None, 4, 5, 90), Verdict::Welcome);
        assert_eq!(verdict(None, 4, 0, 90), Verdict::Welcome, "its term is unknown");
        assert_eq!(verdict(Some(&seen.session), 4, 5, 90), Verdict::Duplicate);
        assert_eq!(verdict(None, 3, 5, 90), Verdict::Older);
        assert_eq!(verdict(None, 4, 5, 89), Verdict::Older);
        assert_eq!(verdict(None, 4, 4, 99), Verdict::Older, "a tail that was never committed");
    }

    #[test]
    fn voter_remembers_every_introduction_and_a_learner_only_a_sole_voters() {
        assert!(should_remember(1, 4, &[1, 2, 3].into()));
        assert!(should_remember(4, 1, &[1].into()));
        assert!(!should_remember(4, 1, &[1, 2, 3].into()));
    }
}
