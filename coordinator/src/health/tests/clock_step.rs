//! Tests of the hand-over after a step of the wall clocks.

use std::time::Duration;

use super::*;
use crate::raft::clock_skew::PeerClocks;

const START_MS: u64 = 1_795_348_800_000;
const HOUR_MS: i64 = 3_600_000;

/// A leader that compares its wall clock with those in the members' replies.
struct ClockFixture {
    leader: LeaderFixture,
    clocks: PeerClocks,
    /// The sum of the steps of the leader's clock.
    own_step_ms: i64,
    /// The same for each other member.
    members_step_ms: i64,
}

impl ClockFixture {
    /// Has run for a while with equal clocks.
    fn new() -> ClockFixture {
        let mut site = ClockFixture {
            leader: LeaderFixture::new(),
            clocks: PeerClocks::default(),
            own_step_ms: 0,
            members_step_ms: 0,
        };
        site.assert_no_handover();
        site
    }

    fn wall_time_ms(&self, step_ms: i64) -> u64 {
        (START_MS + self.leader.now.0).saturating_add_signed(step_ms)
    }

    fn step_all_clocks(&mut self, step_ms: i64) {
        self.own_step_ms += step_ms;
        self.members_step_ms += step_ms;
    }

    fn receive_replies(&mut self) {
        let at_ms = self.wall_time_ms(self.members_step_ms);
        for node in 2..=4 {
            self.clocks.handle_member(NodeId(node), at_ms, Duration::ZERO, self.leader.now);
        }
    }

    /// Stores the clocks' offsets as a renewal of the claim does, and runs for a second. Returns the hand-over that is due.
    fn compare_clocks(&mut self) -> Option<(HandoverReason, Vec<u64>)> {
        let own_time = Millis(self.wall_time_ms(self.own_step_ms));
        let offsets = self.clocks.skewed_nodes(self.leader.view.me, own_time, self.leader.now);
        for heard in &mut self.leader.view.meta.heard {
            heard.clock_off_ms = offsets.get(&NodeId(heard.node)).copied().unwrap_or(0);
        }

        self.leader.run(1)
    }

    /// Runs for ten seconds, with replies before each comparison.
    fn assert_no_handover(&mut self) {
        for _ in 0..10 {
            self.receive_replies();
            assert_eq!(self.compare_clocks(), None);
        }
    }
}

#[test]
fn leader_whose_clock_alone_steps_by_over_a_minute_hands_over() {
    for (step_ms, hands_over) in [(HOUR_MS, true), (-HOUR_MS, true), (61_000, true), (60_000, false)] {
        let mut site = ClockFixture::new();
        site.own_step_ms = step_ms;
        site.receive_replies();

        let expected = hands_over.then(|| (HandoverReason::WrongClock, vec![2, 3, 4]));
        assert_eq!(site.compare_clocks(), expected, "after a step of {step_ms} ms");
    }
}

#[test]
fn leader_stays_after_a_step_of_all_clocks_also_if_it_compares_them_before_the_next_replies() {
    let mut site = ClockFixture::new();
    site.step_all_clocks(HOUR_MS);
    site.assert_no_handover();

    site.step_all_clocks(HOUR_MS);
    assert_eq!([site.compare_clocks(), site.compare_clocks()], [None, None]);
    site.assert_no_handover();
}

#[test]
fn leader_whose_clock_steps_between_two_replies_hands_over_after_the_second() {
    let mut site = ClockFixture::new();
    site.own_step_ms = HOUR_MS;
    assert_eq!(site.compare_clocks(), None);

    site.receive_replies();
    assert_eq!(site.compare_clocks(), Some((HandoverReason::WrongClock, vec![2, 3, 4])));
}
