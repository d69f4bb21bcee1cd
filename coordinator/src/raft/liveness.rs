//! The leader's failure detector: since when each member has been alive, or silent.
//!
//! Replacing a voter and moving units both wait until a member's state has lasted long enough. A new term
//! starts all of these durations over.

use std::collections::BTreeMap;

use quire_proto::id::{Millis, NodeId};

/// Longest gap between two observations, in milliseconds. After a longer one the leader does not know what
/// happened meanwhile, and all durations start over. A slow commit makes the claim lapse for less than this:
/// if each lapse reset the durations, a dead voter would stay as long as a live voter's disk is slow.
const MAX_GAP_MS: u64 = 10_000;

/// The liveness of all members, as observed during one leadership.
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    members: BTreeMap<NodeId, (bool, Millis)>,
    /// Raft term and monotonic time of the last observation.
    last_observed: Option<(u64, Millis)>,
}

impl Liveness {
    /// Records whether each member is alive, in Raft's `term`, at monotonic time `ticks` and wall-clock time
    /// `now`.
    pub fn observe(
        &mut self,
        members: impl IntoIterator<Item = (NodeId, bool)>,
        (term, ticks): (u64, Millis),
        now: Millis,
    ) {
        let last = self.last_observed.replace((term, ticks));
        let goes_on =
            last.is_some_and(|(then, at)| then == term && ticks.0.saturating_sub(at.0) <= MAX_GAP_MS);
        let since = |id, lives| match self.members.get(&id) {
            // Never since a time that is yet to come: the calendar may have been ahead.
            Some((lived, since)) if goes_on && *lived == lives => now.min(*since),
            _ => now,
        };
        self.members = members.into_iter().map(|(id, lives)| (id, (lives, since(id, lives)))).collect();
    }

    /// Whether a member was alive at the last observation, and since when it has been in that state.
    pub fn status(&self, member: NodeId) -> (bool, Millis) {
        self.members.get(&member).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Since when a member is silent, after looks in these terms at these steady times, by a calendar that says the same.
    fn silent_since(looks: &[(u64, u64)]) -> u64 {
        let mut attendance = Liveness::default();
        for (term, at) in looks {
            attendance.observe([(NodeId(2), false)], (*term, Millis(*at)), Millis(*at));
        }
        attendance.status(NodeId(2)).1.0
    }

    #[test]
    fn a_claim_that_lapsed_for_a_moment_loses_nothing() {
        assert_eq!(silent_since(&[(1, 100), (1, 4_000), (1, 9_000), (1, 15_000)]), 100);
        assert_eq!(silent_since(&[(1, 100), (1, 15_000)]), 15_000, "it may have been back");
        assert_eq!(silent_since(&[(1, 100), (3, 4_000)]), 4_000, "another led meanwhile");
    }

    #[test]
    fn a_clock_that_was_ahead_keeps_nobody_waiting() {
        let mut attendance = Liveness::default();
        for (lives, now) in [(true, 0), (false, 86_400_000), (false, 500), (false, 501)] {
            attendance.observe([(NodeId(2), lives)], (1, Millis(0)), Millis(now));
        }
        assert_eq!(attendance.status(NodeId(2)), (false, Millis(500)), "from when the clock was set right");
    }
}
