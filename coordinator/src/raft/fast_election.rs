//! Fast election when the leader's process is known to be gone, without waiting for the election timeout.
//!
//! The caller knows which processes are gone. [`Campaign::due`] says whether this node should campaign; it
//! runs one campaign at a time against a leadership. The node first drops the lease that it holds for that
//! leader. Then it loops: it waits for [`Campaign::next_turns`] turns, and does what
//! [`Campaign::handle_turn`] returns. The surviving voters take turns, so that their votes do not split.
//!
//! Invariant: a node never requests votes against a leader that it has heard from since the last turn. A leader that
//! is only silent causes no campaign, because a slow disk can delay its heartbeats. One that also leaves a probe
//! unanswered, which needs no disk, counts as gone for a while.

use std::collections::{BTreeMap, BTreeSet};

/// A voter probes a leader that has been silent for this many heartbeats, and waits as long for the answer.
pub const SUSPECT_AFTER_BEATS: u64 = 3;
/// How long a leader that did not answer the probe counts as gone. By then the ordinary election timeouts have
/// expired.
pub const SUSPECT_FOR_BEATS: u64 = 12;

/// How many times the pause between a candidate's attempts doubles.
const MAX_DOUBLINGS: u32 = 4;

/// One node's campaign against one leadership. `T` is an instant of the caller's monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Campaign<T> {
    /// Messages from a leader up to this time are accounted for. At first it is when the leader's process was found gone,
    /// and later when a leader was last heard.
    since: T,
    /// This node's position among the surviving voters.
    rank: u64,
    /// The number of surviving voters.
    survivors: u64,
    attempts: u32,
}

/// What a candidate does when its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignAction {
    RequestVotes,
    /// Drop the lease again, and skip this turn.
    Skip,
    /// End the campaign.
    End,
}

impl<T: Copy + Ord> Campaign<T> {
    /// Returns the leader and a campaign against it, if the leader's process is gone and `me` is a voter. `gone` says
    /// for each such process since when it is gone.
    pub fn due<I: Copy + Ord>(
        me: I,
        leader: Option<I>,
        voters: &BTreeSet<I>,
        gone: &BTreeMap<I, T>,
    ) -> Option<(I, Self)> {
        let leader = leader.filter(|leader| *leader != me && voters.contains(&me))?;
        let since = *gone.get(&leader)?;

        let surviving: Vec<I> = voters.iter().copied().filter(|id| !gone.contains_key(id)).collect();
        let rank = surviving.iter().position(|id| *id == me).unwrap_or(0) as u64;
        Some((leader, Campaign { since, rank, survivors: surviving.len().max(1) as u64, attempts: 0 }))
    }

    /// How many turns to wait before the next attempt. The survivors take turns, so that votes do not split, and then
    /// wait longer each time, because on a busy host a vote may take more than a turn. The attempts never stop by
    /// themselves: one survivor may notice the failure later than the others, and may not be the one that can win.
    pub fn next_turns(&mut self) -> u64 {
        let turns = match self.attempts {
            0 => self.rank,
            attempts => self.survivors << (attempts - 1).min(MAX_DOUBLINGS),
        };
        self.attempts = self.attempts.saturating_add(1);
        turns
    }

    /// Decides what to do in this node's turn. `is_leader_lost` says that the leader's process is still gone and no other
    /// node leads. `last_heard` is when the last message from a leader arrived.
    ///
    /// A new message skips the turn. It may come from a leader that has announced its stop, or have been in transit when the
    /// stream broke.
    pub fn handle_turn(&mut self, is_leader_lost: bool, last_heard: Option<T>) -> CampaignAction {
        if !is_leader_lost {
            return CampaignAction::End;
        }

        match last_heard {
            Some(at) if at > self.since => {
                self.since = at;
                CampaignAction::Skip
            }
            _ => CampaignAction::RequestVotes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The campaign of `me` among these voters, where leader 1 is gone since 100 and node 4 since 50.
    fn due(me: u64, voters: &[u64]) -> Option<Campaign<u64>> {
        let voters = voters.iter().copied().collect();
        Campaign::due(me, Some(1), &voters, &[(1, 100), (4, 50)].into()).map(|(_, campaign)| campaign)
    }

    #[test]
    fn only_surviving_voters_campaign_in_a_fast_election_and_one_after_another() {
        let first = |me| due(me, &[1, 2, 3, 4, 5]).map(|mut campaign| campaign.next_turns());
        assert_eq!([2, 3, 5].map(first), [Some(0), Some(1), Some(2)]);
        assert_eq!((first(1), first(6)), (None, None), "the leader itself, and a learner");

        let voters = [1, 2, 3].into();
        assert_eq!(Campaign::due(2, Some(1), &voters, &[(3, 100)].into()), None, "the leader lives");
        assert_eq!(Campaign::due(2, None, &voters, &[(1, 100)].into()), None, "nobody leads");
    }

    #[test]
    fn fast_election_candidate_retries_indefinitely_with_a_capped_backoff() {
        let mut second = due(3, &[1, 2, 3]).unwrap();
        assert_eq!((0..8).map(|_| second.next_turns()).collect::<Vec<_>>(), [1, 2, 4, 8, 16, 32, 32, 32]);

        let mut alone = due(2, &[1, 2]).unwrap();
        assert_eq!((0..100_000).map(|_| alone.next_turns()).last(), Some(16));
    }

    #[test]
    fn fast_election_candidate_skips_one_attempt_after_a_new_message_from_the_leader() {
        let mut campaign = due(2, &[1, 2, 3]).unwrap();
        assert_eq!(campaign.handle_turn(true, Some(100)), CampaignAction::RequestVotes, "nothing since");
        assert_eq!(campaign.handle_turn(true, Some(101)), CampaignAction::Skip);
        assert_eq!(campaign.handle_turn(true, Some(101)), CampaignAction::RequestVotes);
        assert_eq!(campaign.handle_turn(false, Some(102)), CampaignAction::End);
    }
}
