//! Fast election when the leader's process is known to be gone, without waiting for the election timeout.
//!
//! The caller knows which processes are gone. [`Campaign::due`] says whether this node should campaign; it
//! runs one campaign at a time against a leadership. The node first drops the lease that it holds for that
//! leader. Then it loops: it waits for [`Campaign::next_turns`] turns, and does what
//! [`Campaign::handle_turn`] returns. The surviving voters take turns, so that their votes do not split.
//!
//! Invariant: a node never requests votes against a leader that it has heard from since the last turn. A
//! leader that is only silent starts no campaign, because a slow disk can delay its heartbeats. One that also
//! leaves a probe unanswered, which needs no disk, counts as gone for a while.

use std::collections::{BTreeMap, BTreeSet};

/// A voter probes a leader that has been silent for this many heartbeats, and waits as long for the answer.
pub const SUSPECT_AFTER_BEATS: u64 = 3;
/// How long a leader that did not answer counts as gone. By then the ordinary timeouts have run out.
pub const SUSPECT_FOR_BEATS: u64 = 12;

/// How many times the pause between a candidate's attempts doubles.
const MAX_DOUBLINGS: u32 = 4;

/// One node's campaign against one leadership. `T` is a moment of the shell's steady clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Campaign<T> {
    /// What a leader said by then is taken in: at first when its process was gone, then when it spoke last.
    since: T,
    /// This node's place among the survivors, and how many they are.
    rank: u64,
    survivors: u64,
    tries: u32,
}

/// What a candidate does when its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignAction {
    /// Request votes.
    RequestVotes,
    /// Drop the lease again, and skip this turn.
    Skip,
    /// Gives up: the campaign is over.
    End,
}

impl<T: Copy + Ord> Campaign<T> {
    /// The campaign of `me` against its leader, whom it names: if that one's process is among those that are `gone`, with
    /// since when, and `me` votes.
    pub fn due<I: Copy + Ord>(
        me: I,
        leader: Option<I>,
        voters: &BTreeSet<I>,
        gone: &BTreeMap<I, T>,
    ) -> Option<(I, Self)> {
        let leader = leader.filter(|leader| *leader != me && voters.contains(&me))?;
        let since = *gone.get(&leader)?;
        let living: Vec<I> = voters.iter().copied().filter(|id| !gone.contains_key(id)).collect();
        let rank = living.iter().position(|id| *id == me).unwrap_or(0) as u64;
        Some((leader, Campaign { since, rank, survivors: living.len().max(1) as u64, tries: 0 }))
    }

    /// How many turns to let pass before the next try. Survivors take turns, so that votes don't split, and then wait longer
    /// each time: on a busy host a vote may take more than a turn. It has no end, because one survivor may see late what the
    /// others saw, and may not be the one who can lead.
    pub fn next_turns(&mut self) -> u64 {
        let tries = self.tries;
        self.tries = tries.saturating_add(1);
        tries.checked_sub(1).map_or(self.rank, |again| self.survivors << again.min(MAX_DOUBLINGS))
    }

    /// The turn has come. `lost`: the leader's process is still gone, and nobody else leads; `spoke`: when a leader's last
    /// word came. If that was since, of one that took its leave or that was on its way when the stream broke, there are no
    /// votes against it in this turn.
    pub fn handle_turn(&mut self, lost: bool, spoke: Option<T>) -> CampaignAction {
        match spoke.filter(|at| *at > self.since) {
            _ if !lost => CampaignAction::End,
            Some(at) => {
                self.since = at;
                CampaignAction::Skip
            }
            None => CampaignAction::RequestVotes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of `me` among these voters, after leader 1 was gone at 100 and 4 before.
    fn due(me: u64, voters: &[u64]) -> Option<Campaign<u64>> {
        let voters = voters.iter().copied().collect();
        Campaign::due(me, Some(1), &voters, &[(1, 100), (4, 50)].into()).map(|(_, campaign)| campaign)
    }

    #[test]
    fn voters_who_survive_a_leader_take_turns() {
        let first = |me| due(me, &[1, 2, 3, 4, 5]).map(|mut campaign| campaign.next_turns());
        assert_eq!([2, 3, 5].map(first), [Some(0), Some(1), Some(2)]);
        assert_eq!((first(1), first(6)), (None, None), "the leader itself, and who does not vote");
        let voters = [1, 2, 3].into();
        assert_eq!(Campaign::due(2, Some(1), &voters, &[(3, 100)].into()), None, "the leader lives");
        assert_eq!(Campaign::due(2, None, &voters, &[(1, 100)].into()), None, "nobody leads");
    }

    #[test]
    fn a_candidate_tries_again_for_as_long_as_nobody_leads() {
        let mut second = due(3, &[1, 2, 3]).unwrap();
        assert_eq!((0..8).map(|_| second.next_turns()).collect::<Vec<_>>(), [1, 2, 4, 8, 16, 32, 32, 32]);
        let mut alone = due(2, &[1, 2]).unwrap();
        assert_eq!((0..100_000).map(|_| alone.next_turns()).last(), Some(16));
    }

    #[test]
    fn a_leader_that_spoke_is_spared_one_turn() {
        let mut campaign = due(2, &[1, 2, 3]).unwrap();
        assert_eq!(campaign.handle_turn(true, Some(100)), CampaignAction::RequestVotes, "nothing since");
        assert_eq!(campaign.handle_turn(true, Some(101)), CampaignAction::Skip);
        assert_eq!(campaign.handle_turn(true, Some(101)), CampaignAction::RequestVotes);
        assert_eq!(campaign.handle_turn(false, Some(102)), CampaignAction::End);
    }
}
