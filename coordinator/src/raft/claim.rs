//! The leader's claim: a committed lease that permits planning and use of the upstream link.
//!
//! Raft still reports the state `Leader` long after quorum is lost, so that state alone permits neither. A
//! claim is an entry committed during this leadership. Its log index is the epoch, the fencing token that
//! accompanies everything done under the claim.
//!
//! Invariant: there is no plan and no upstream link without a claim. The leader renews the claim by commits, and it
//! holds for [`LEASE_MS`] from the moment its last committed renewal was *sent*. So a partitioned leader loses it by
//! its own clock, and the Web Admin refuses its epoch once it has seen a later one. Slow disks lengthen the lease.
//!
//! A steady cluster (`health`) skips renewals that would carry nothing new, for up to [`MAX_SKIPPED_MS`]. In that
//! state a majority has just answered this leader's heartbeats, and that extends the lease instead.
//!
//! Several times a second, the caller:
//! 1. reports with `handle_leadership` whether this node leads;
//! 2. proposes what `poll` returns as `Command::Claim{renews}`, and hands the outcome back together with the
//!    same [`ProposeClaim`];
//! 3. acts only under the epoch that `held(now)` returns.
//!
//! `now` must come from a monotonic clock. That clock stops while a machine is suspended, which is why the Web Admin
//! checks epochs too.

use quire_proto::id::{Epoch, Millis};
use quire_proto::store::{Claim, Heard, Link, Meta};

use crate::raft::deadlines::{LEASE_MS, MAX_SKIPPED_MS, PROPOSAL_TIMEOUT_MS, RENEW_EVERY_MS};

/// The pause after a refused or failed proposal.
pub const RETRY_AFTER_MS: u64 = 100;

/// Whether a renewal would change only times and measurements, and no pending work depends on renewals to advance.
pub fn repeats_last_claim(claim: &Claim, meta: &Meta) -> bool {
    let state =
        |heard: &Heard| (heard.node, heard.lag, heard.stall, heard.rate_weight, heard.clock_off_ms != 0);
    let link_state = |link: &Link| Link { clock_off_ms: link.clock_off_ms.signum(), ..link.clone() };

    claim.heard.iter().map(state).eq(meta.heard.iter().map(state))
        && claim.heard.iter().all(|heard| heard.lag == 0 && !heard.is_behind)
        && meta.heard.iter().all(|heard| !heard.is_behind)
        && claim.link.as_ref().map(link_state) == meta.link.as_ref().map(link_state)
        && claim.overdue == meta.overdue
        && claim.stopped == meta.stopped
        && meta.trials == 0
        && meta.news_cursor.is_none()
}

/// A claim or renewal to propose. The caller hands it back with its outcome, so that a late outcome is matched to the
/// right proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposeClaim {
    /// The epoch of the claim to renew; 0 for a new claim.
    pub renews: u64,
    /// When `poll` returned the proposal.
    pub sent_at: Millis,
    /// The Raft term in which the proposal was made.
    pub term: u64,
}

/// The state machine with which one node acquires and renews the claim.
#[derive(Clone, Debug, Default)]
pub struct ClaimLease {
    leadership: Option<Leadership>,
    commit_delay_ms: u64,
}

#[derive(Clone, Debug)]
struct Leadership {
    term: u64,
    /// The claim committed in this leadership.
    held: Option<HeldClaim>,
    in_flight: Option<ProposeClaim>,
    /// When the next proposal is due.
    next_at: Millis,
    /// When the last proposal was sent, if it was committed.
    renewed_at: Option<Millis>,
    /// How many more renewals are proposed without waiting for `next_at`.
    early_renewals: u8,
}

#[derive(Clone, Copy, Debug)]
struct HeldClaim {
    epoch: Epoch,
    /// The end of the lease.
    until: Millis,
}

impl ClaimLease {
    /// The state of a node that does not lead.
    pub fn new() -> Self {
        ClaimLease::default()
    }

    /// Records the term in which this node leads; `None` if it does not lead. A new term starts without a claim.
    pub fn handle_leadership(&mut self, term: Option<u64>, now: Millis) {
        match (term, &self.leadership) {
            (None, _) => self.leadership = None,
            (Some(term), Some(current)) if current.term == term => {}
            (Some(term), _) => {
                self.leadership = Some(Leadership {
                    term,
                    held: None,
                    in_flight: None,
                    next_at: now,
                    renewed_at: None,
                    early_renewals: 0,
                });
            }
        }
    }

    /// Makes the next polls renew at once: first to publish new rate weights, and then to show that all nodes have
    /// them.
    pub fn renew_early(&mut self) {
        if let Some(leadership) = &mut self.leadership {
            leadership.early_renewals = 3;
        }
    }

    /// Sets the time that slow disks add to a commit.
    pub fn set_commit_delay(&mut self, delay_ms: u64) {
        self.commit_delay_ms = delay_ms;
    }

    /// Whether `poll` may have something to propose.
    pub fn is_due(&self, now: Millis) -> bool {
        self.leadership
            .as_ref()
            .is_some_and(|leadership| now >= leadership.next_at || leadership.early_renewals > 0)
    }

    /// Skips the renewal that is due, if the last one is recent. Call it before `poll`, and only in a steady cluster.
    pub fn skip_renewal(&mut self, now: Millis) {
        let Some(epoch) = self.held(now) else { return };
        let Some(leadership) = &mut self.leadership else { return };
        let Some(renewed_at) = leadership.renewed_at else { return };

        let next_at = Millis(now.0 + RENEW_EVERY_MS);
        if leadership.next_at <= now && next_at.0 <= renewed_at.0 + MAX_SKIPPED_MS {
            leadership.next_at = next_at;
            leadership.held = Some(HeldClaim { epoch, until: Millis(now.0 + LEASE_MS) });
        }
    }

    /// What to propose now, if anything. At most one proposal is in flight, not counting those that have timed out.
    pub fn poll(&mut self, now: Millis) -> Option<ProposeClaim> {
        let leadership = self.leadership.as_mut()?;
        if let Some(sent) = leadership.in_flight
            && now.0 < sent.sent_at.0.saturating_add(PROPOSAL_TIMEOUT_MS)
        {
            return None;
        }
        if now < leadership.next_at && leadership.early_renewals == 0 {
            return None;
        }

        let renews = leadership.held.map_or(0, |held| held.epoch.0);
        let proposal = ProposeClaim { renews, sent_at: now, term: leadership.term };

        leadership.early_renewals = leadership.early_renewals.saturating_sub(1);
        leadership.in_flight = Some(proposal);
        leadership.renewed_at = None;
        Some(proposal)
    }

    /// Records that the proposal was committed. `epoch` is the claim's epoch afterwards: that of a new claim, the
    /// renewed one, or a higher one to which the renewal raised it.
    pub fn handle_committed(&mut self, proposal: ProposeClaim, epoch: Epoch) {
        let Some(leadership) = self.finish_proposal(proposal) else { return };

        let until = Millis(proposal.sent_at.0.saturating_add(LEASE_MS));
        let until = match leadership.held {
            // A late answer to a proposal that timed out. A newer claim has replaced that one.
            Some(held) if held.epoch > epoch => return,
            Some(held) if held.epoch == epoch => held.until.max(until),
            _ => until,
        };
        leadership.held = Some(HeldClaim { epoch, until });

        leadership.renewed_at = Some(proposal.sent_at);
        leadership.next_at =
            leadership.next_at.max(Millis(proposal.sent_at.0.saturating_add(RENEW_EVERY_MS)));
    }

    /// Records that the state machine refused the proposal, because another claim came after the one that it renews.
    pub fn handle_refused(&mut self, proposal: ProposeClaim, now: Millis) {
        let Some(leadership) = self.finish_proposal(proposal) else { return };

        if leadership.held.is_some_and(|held| held.epoch.0 == proposal.renews) {
            leadership.held = None;
        }
        leadership.next_at = Millis(now.0.saturating_add(RETRY_AFTER_MS));
    }

    /// Records that the proposal's outcome is unknown (no quorum, no leader, or a timeout).
    pub fn handle_failed(&mut self, proposal: ProposeClaim, now: Millis) {
        if let Some(leadership) = self.finish_proposal(proposal) {
            leadership.next_at = Millis(now.0.saturating_add(RETRY_AFTER_MS));
        }
    }

    /// Marks the proposal as no longer in flight, and returns the leadership that made it; `None` if that has ended.
    fn finish_proposal(&mut self, proposal: ProposeClaim) -> Option<&mut Leadership> {
        let leadership = self.leadership.as_mut().filter(|leadership| leadership.term == proposal.term)?;
        if leadership.in_flight == Some(proposal) {
            leadership.in_flight = None;
        }
        Some(leadership)
    }

    /// The epoch under which this node may plan and upload at `now`; `None` if it may not.
    pub fn held(&self, now: Millis) -> Option<Epoch> {
        let HeldClaim { epoch, until } = self.leadership.as_ref()?.held?;
        // Between sending one renewal and committing the next, the leader may have to wait for three commits.
        (now.0 < until.0.saturating_add(3 * self.commit_delay_ms)).then_some(epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn leader() -> ClaimLease {
        let mut claim = ClaimLease::new();
        claim.handle_leadership(Some(5), Millis(1_000));
        claim
    }

    #[test]
    fn leader_holds_no_lease_until_one_is_committed() {
        let mut claim = leader();
        assert_eq!(claim.held(Millis(1_000)), None);

        let first = claim.poll(Millis(1_000)).unwrap();
        assert_eq!(first.renews, 0);
        assert_eq!(claim.poll(Millis(1_001)), None, "one at a time");

        claim.handle_committed(first, Epoch(88));
        assert_eq!(claim.held(Millis(1_400)), Some(Epoch(88)));
    }

    #[test]
    fn leader_lease_counts_from_when_the_renewal_was_sent() {
        let mut claim = leader();
        let first = claim.poll(Millis(1_000)).unwrap();
        claim.handle_committed(first, Epoch(88));

        assert_eq!(claim.poll(Millis(1_000 + RENEW_EVERY_MS - 1)), None);
        let renewal = claim.poll(Millis(1_000 + RENEW_EVERY_MS)).unwrap();
        assert_eq!(renewal.renews, 88);

        // However long the answer takes, the lease does not grow by that time.
        claim.handle_committed(renewal, Epoch(88));
        assert_eq!(claim.held(Millis(2_000 + LEASE_MS - 1)), Some(Epoch(88)));
        assert_eq!(claim.held(Millis(2_000 + LEASE_MS)), None);
    }

    #[test]
    fn leader_lease_lapses_on_an_unanswered_renewal_and_returns_with_a_late_commit() {
        let mut claim = leader();
        let first = claim.poll(Millis(1_000)).unwrap();
        claim.handle_committed(first, Epoch(88));

        let lost = claim.poll(Millis(2_000)).unwrap();
        assert_eq!(claim.poll(Millis(2_999)), None);
        let again = claim.poll(Millis(3_000)).unwrap();
        assert_eq!(claim.held(Millis(4_000)), None);

        claim.handle_committed(lost, Epoch(88));
        assert_eq!(claim.held(Millis(4_000)), Some(Epoch(88)), "late answers count from when they were sent");

        claim.handle_failed(again, Millis(4_000));
        assert_eq!(claim.poll(Millis(4_000 + RETRY_AFTER_MS - 1)), None);
        assert!(claim.poll(Millis(4_000 + RETRY_AFTER_MS)).is_some());
    }

    #[test]
    fn leader_lease_is_held_under_the_new_epoch_when_a_renewal_raises_it() {
        let mut claim = leader();
        let first = claim.poll(Millis(1_000)).unwrap();
        claim.handle_committed(first, Epoch(88));

        let renewal = claim.poll(Millis(2_000)).unwrap();
        claim.handle_committed(renewal, Epoch(901));

        assert_eq!(claim.held(Millis(2_001)), Some(Epoch(901)));
        assert_eq!(claim.poll(Millis(3_000)).unwrap().renews, 901);
    }

    #[test]
    fn leader_lease_ends_with_a_refused_renewal_or_a_lost_leadership() {
        let mut claim = leader();
        let first = claim.poll(Millis(1_000)).unwrap();
        claim.handle_committed(first, Epoch(88));

        let renewal = claim.poll(Millis(2_000)).unwrap();
        claim.handle_refused(renewal, Millis(2_050));
        assert_eq!(claim.held(Millis(2_050)), None);

        let new_claim = claim.poll(Millis(2_150)).unwrap();
        assert_eq!(new_claim.renews, 0);
        claim.handle_leadership(None, Millis(2_200));
        claim.handle_committed(new_claim, Epoch(99));
        assert_eq!((claim.held(Millis(2_200)), claim.poll(Millis(2_200))), (None, None));

        claim.handle_leadership(Some(6), Millis(2_300));
        claim.handle_committed(new_claim, Epoch(99));
        assert_eq!(claim.held(Millis(2_300)), None, "a claim of an earlier leadership is not ours");
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Pass(u64),
        Poll,
        Commit(usize),
        Refuse(usize),
        Fail(usize),
        Lead(Option<u64>),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0u64..2_000).prop_map(Step::Pass),
            Just(Step::Poll),
            Just(Step::Poll),
            (0usize..3).prop_map(Step::Commit),
            (0usize..3).prop_map(Step::Refuse),
            (0usize..3).prop_map(Step::Fail),
            prop::option::weighted(0.8, 5u64..8).prop_map(Step::Lead),
        ];
        prop::collection::vec(step, 0..80)
    }

    proptest! {
        /// For any order of events: a held claim was committed in the current term, by a proposal that was sent less
        /// than a lease ago.
        #[test]
        fn held_leader_lease_always_has_a_fresh_committed_renewal(steps in steps()) {
            let mut claim = ClaimLease::new();
            let mut now = Millis(0);
            let mut term = None;
            let mut waiting = Vec::new();
            let mut committed = Vec::new();
            let mut log_index = 100;

            for step in steps {
                match step {
                    Step::Pass(ms) => now.0 += ms,
                    Step::Poll => waiting.extend(claim.poll(now)),
                    Step::Lead(next) => {
                        term = next;
                        claim.handle_leadership(next, now);
                    }
                    Step::Commit(n) if n < waiting.len() => {
                        let proposal: ProposeClaim = waiting.remove(n);
                        log_index += 1;
                        let epoch = Epoch(if proposal.renews == 0 { log_index } else { proposal.renews });
                        committed.push((epoch, proposal));
                        claim.handle_committed(proposal, epoch);
                    }
                    Step::Refuse(n) if n < waiting.len() => claim.handle_refused(waiting.remove(n), now),
                    Step::Fail(n) if n < waiting.len() => claim.handle_failed(waiting.remove(n), now),
                    Step::Commit(_) | Step::Refuse(_) | Step::Fail(_) => {}
                }

                if let Some(epoch) = claim.held(now) {
                    let fresh = committed.iter().any(|(committed_epoch, proposal)| {
                        *committed_epoch == epoch && Some(proposal.term) == term && now.0 < proposal.sent_at.0 + LEASE_MS
                    });
                    prop_assert!(fresh, "{} at {:?}", epoch, now);
                }
            }
        }

        /// A leader whose proposals are answered holds its claim without a gap.
        #[test]
        fn leader_lease_has_no_gap_if_renewals_commit_within_a_second(delays in prop::collection::vec(0u64..900, 1..50)) {
            let mut claim = leader();
            let mut now = Millis(1_000);
            for (n, delay) in delays.iter().enumerate() {
                let proposal = claim.poll(now).unwrap();
                now.0 += delay;
                prop_assert!(n == 0 || claim.held(now) == Some(Epoch(7)));
                claim.handle_committed(proposal, Epoch(7));
                now = now.max(Millis(proposal.sent_at.0 + RENEW_EVERY_MS));
            }
        }
    }

    fn holder() -> ClaimLease {
        let mut lease = ClaimLease::new();
        lease.handle_leadership(Some(1), Millis(0));
        let proposal = lease.poll(Millis(0)).unwrap();
        lease.handle_committed(proposal, Epoch(7));
        lease
    }

    #[test]
    fn slow_disks_lengthen_the_leader_lease() {
        let mut lease = holder();
        lease.set_commit_delay(4_400);

        assert_eq!([16_199, 16_200].map(|now| lease.held(Millis(now))), [Some(Epoch(7)), None]);
    }

    #[test]
    fn skipped_renewals_extend_the_leader_lease_until_one_must_be_committed() {
        let mut lease = holder();
        let renewed_at = (1..100).map(|step| Millis(step * 200)).find(|now| {
            lease.skip_renewal(*now);
            assert_eq!(lease.held(*now), Some(Epoch(7)));
            lease.poll(*now).is_some()
        });
        assert_eq!(renewed_at, Some(Millis(MAX_SKIPPED_MS)));

        lease.skip_renewal(Millis(MAX_SKIPPED_MS + 1_000));
        assert_eq!(lease.held(Millis(MAX_SKIPPED_MS + 2_000)), None, "that renewal was not committed");
    }

    #[test]
    fn renewal_may_be_skipped_only_if_it_has_no_news_and_no_work_waits_for_it() {
        let repeats = |edit: fn(&mut Claim, &mut Meta)| {
            let mut claim = Claim { heard: vec![Heard::default()], ..Claim::default() };
            let mut meta = Meta { heard: claim.heard.clone(), ..Meta::default() };
            edit(&mut claim, &mut meta);
            repeats_last_claim(&claim, &meta)
        };

        assert!(repeats(|claim, _| claim.heard[0].acked = 7));
        assert!(!repeats(|claim, _| claim.heard.clear()));
        assert!(!repeats(|claim, _| claim.heard[0].is_behind = true));
        assert!(!repeats(|claim, _| claim.link = Some(Link::default())));
        assert!(!repeats(|_, meta| meta.heard[0].is_behind = true));
        assert!(!repeats(|_, meta| meta.trials = 1));
        assert!(!repeats(|_, meta| meta.news_cursor = Some(Default::default())));
    }

    #[test]
    fn renewal_within_one_term_is_due_after_its_interval_or_on_request() {
        let mut lease = holder();
        lease.handle_leadership(Some(1), Millis(1));
        assert_eq!([1, RENEW_EVERY_MS].map(|now| lease.is_due(Millis(now))), [false, true]);

        lease.renew_early();
        assert!(lease.is_due(Millis(1)));
    }

    #[test]
    fn late_answer_neither_lowers_the_epoch_nor_shortens_the_lease() {
        for epoch in [7, 8].map(Epoch) {
            let mut lease = holder();
            let late = lease.poll(Millis(RENEW_EVERY_MS)).unwrap();
            let newer = lease.poll(Millis(RENEW_EVERY_MS + PROPOSAL_TIMEOUT_MS)).unwrap();

            lease.handle_committed(newer, epoch);
            lease.handle_committed(late, Epoch(7));
            assert_eq!(lease.held(Millis(newer.sent_at.0 + LEASE_MS - 1)), Some(epoch));
        }
    }
}
