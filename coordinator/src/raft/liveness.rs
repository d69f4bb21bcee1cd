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
    /// Whether each member is alive, and since what wall-clock time it has been in that state.
    members: BTreeMap<NodeId, (bool, Millis)>,
    /// The Raft term and the monotonic time of the last observation.
    last_observed: Option<(u64, Millis)>,
}

impl Liveness {
    /// Records whether each member is alive, in Raft's `term`, at monotonic time `now` and wall-clock time
    /// `wall_now`.
    pub fn observe(
        &mut self,
        members: impl IntoIterator<Item = (NodeId, bool)>,
        term: u64,
        now: Millis,
        wall_now: Millis,
    ) {
        let last = self.last_observed.replace((term, now));
        let is_continuous = last.is_some_and(|(last_term, last_at)| {
            last_term == term && now.0.saturating_sub(last_at.0) <= MAX_GAP_MS
        });

        let since = |id, is_alive| match self.members.get(&id) {
            // The time is never in the future, even if the wall clock was ahead when it was recorded.
            Some((was_alive, since)) if is_continuous && *was_alive == is_alive => wall_now.min(*since),
            _ => wall_now,
        };
        self.members =
            members.into_iter().map(|(id, is_alive)| (id, (is_alive, since(id, is_alive)))).collect();
    }

    /// Whether a member was alive at the last observation, and since when it has been in that state.
    pub fn status(&self, member: NodeId) -> (bool, Millis) {
        self.members.get(&member).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Since when a member counts as silent, after observations at these pairs of term and time.
    fn silent_since(observations: &[(u64, u64)]) -> u64 {
        let mut liveness = Liveness::default();
        for (term, at) in observations {
            liveness.observe([(NodeId(2), false)], *term, Millis(*at), Millis(*at));
        }
        liveness.status(NodeId(2)).1.0
    }

    #[test]
    fn node_silence_timer_survives_short_observation_gaps_but_not_long_or_a_new_term() {
        assert_eq!(silent_since(&[(1, 100), (1, 4_000), (1, 9_000), (1, 15_000)]), 100);
        assert_eq!(silent_since(&[(1, 100), (1, 15_000)]), 15_000, "it may have been back");
        assert_eq!(silent_since(&[(1, 100), (3, 4_000)]), 4_000, "another led meanwhile");
    }

    #[test]
    fn node_silence_timer_started_in_the_future_is_reset_when_the_clock_is_corrected() {
        let mut liveness = Liveness::default();
        for (is_alive, now) in [(true, 0), (false, 86_400_000), (false, 500), (false, 501)] {
            liveness.observe([(NodeId(2), is_alive)], 1, Millis(0), Millis(now));
        }
        assert_eq!(liveness.status(NodeId(2)), (false, Millis(500)), "from when the clock was set right");
    }
}
