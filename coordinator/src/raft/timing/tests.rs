//! Tests of the latency measurements and the heartbeat interval.

use super::*;
use proptest::prelude::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn heartbeat_interval_is_minimal_on_a_lan_and_grows_with_latency_up_to_its_limits() {
    let always = |us| RttPercentiles { p90_us: us, p99_us: us };
    assert_eq!(beat_ms(8_000, always(2_000)), MIN_BEAT_MS);
    assert!(max_silence_ms(MIN_BEAT_MS) < 2_000 && max_silence_ms(MAX_VOTE_BEAT_MS) < 2_500);

    assert_eq!((beat_ms(200_000, always(10_000)), beat_ms(10_000, always(200_000))), (132, 250));
    assert_eq!(
        (beat_ms(3_000_000, RttPercentiles::default()), beat_ms(0, always(3_000_000))),
        (MAX_VOTE_BEAT_MS, MAX_BEAT_MS)
    );

    assert_eq!(
        (clamp_beat_ms(0), clamp_beat_ms(1), clamp_beat_ms(u64::MAX)),
        (DEFAULT_BEAT_MS, MIN_BEAT_MS, 4_000)
    );
}

#[test]
fn latency_p99_ignores_one_slow_sample_in_a_hundred_and_old_samples_expire() {
    let mut latencies = LatencyHistogram::default();
    for n in 0..200 {
        latencies.record(if n % 100 == 0 { ms(900) } else { ms(3) }, Millis(n));
    }
    let p99 = latencies.percentile_us(99, Millis(200)).unwrap();
    assert!((3_000..=3_750).contains(&p99), "{p99}");

    (0..8).for_each(|_| latencies.record(ms(900), Millis(300)));
    assert!(latencies.percentile_us(99, Millis(400)).unwrap() >= 900_000);

    assert_eq!(latencies.percentile_us(99, Millis(400 + 2 * WINDOW_MS)), None);
}

#[test]
fn heartbeat_interval_follows_the_slowest_voter_and_ignores_unmeasured_peers() {
    let mut tracker = LatencyTracker::default();
    let now = Millis(1);
    assert_eq!(tracker.target_beat_ms([NodeId(2)], now), None);

    for _ in 0..100 {
        tracker.handle_fsync(ms(2), now);
        tracker.handle_answer(NodeId(2), ms(1), now);
        tracker.handle_answer(NodeId(3), ms(1), now);
    }
    assert_eq!(
        tracker.target_beat_ms([NodeId(2)], now),
        Some(DEFAULT_BEAT_MS),
        "a release that does not measure"
    );

    tracker.handle_report(NodeId(2), 2_000);
    assert_eq!(tracker.target_beat_ms([NodeId(2)], now), Some(MIN_BEAT_MS));

    tracker.handle_report(NodeId(3), 400_000);
    assert_eq!(tracker.target_beat_ms([NodeId(2), NodeId(3)], now), Some(MAX_VOTE_BEAT_MS));
    assert_eq!(
        tracker.target_beat_ms([NodeId(2), NodeId(9)], now),
        Some(MIN_BEAT_MS),
        "a dead peer does not lengthen the beat"
    );

    tracker.retain(|peer| peer == NodeId(2));
    assert_eq!(tracker.of_peer(NodeId(3), now), NodeLatency::default());
}

/// A paused host answers its pending requests late, and measures its own writes as slow when it resumes.
#[test]
fn host_pauses_lengthen_the_heartbeat_interval_only_up_to_the_election_limit() {
    let mut tracker = LatencyTracker::default();
    let now = Millis(1);
    for n in 0..100 {
        let took = if n % 11 == 0 { ms(5_000) } else { ms(1) };
        tracker.handle_fsync(took, now);
        tracker.handle_answer(NodeId(2), took, now);
    }

    tracker.handle_report(NodeId(2), 5_000_000);
    assert_eq!(tracker.target_beat_ms([NodeId(2)], now), Some(MAX_VOTE_BEAT_MS));

    (0..20).for_each(|_| tracker.handle_answer(NodeId(2), ms(200), now));
    assert!(
        tracker.target_beat_ms([NodeId(2)], now).unwrap() > MAX_VOTE_BEAT_MS,
        "a link that is usually slow"
    );
}

#[test]
fn heartbeat_interval_doubles_per_step_and_shrinks_only_after_a_delay() {
    let mut tuner = HeartbeatTuner::new(0);
    for expected in [2 * MIN_BEAT_MS, 4 * MIN_BEAT_MS, MAX_BEAT_MS] {
        tuner.handle_target(Some(MAX_BEAT_MS), Millis(0));
        assert_eq!(tuner.beat_ms(), expected);
    }

    let mut now = 10;
    for expected in [MAX_BEAT_MS, MAX_BEAT_MS / 2, MAX_BEAT_MS / 4, MIN_BEAT_MS] {
        tuner.handle_target(Some(MIN_BEAT_MS), Millis(now));
        assert_eq!(tuner.beat_ms(), expected, "at {now}");
        now += SHORTEN_AFTER_MS;
        tuner.handle_target(Some(MIN_BEAT_MS), Millis(now));
    }

    tuner.handle_leaderless(Some(140), None);
    assert_eq!(tuner.beat_ms(), 140);

    tuner.handle_leaderless(None, None);
    tuner.handle_leader(120);
    assert_eq!(tuner.beat_ms(), 120);
}

#[test]
fn new_leader_soon_shortens_a_heartbeat_interval_inherited_from_an_outage() {
    let mut tuner = HeartbeatTuner::new(MIN_BEAT_MS);
    tuner.handle_leader(MAX_BEAT_MS);

    for second in 0..20 {
        tuner.handle_target(Some(MIN_BEAT_MS), Millis(second * 1_000));
    }
    assert_eq!(tuner.beat_ms(), MIN_BEAT_MS);
}

#[test]
fn high_latency_raft_peer_gets_a_longer_timeout() {
    let mut tracker = LatencyTracker::default();
    for (peer, ms) in [(2, 1), (3, 300)] {
        (0..MIN_SAMPLES)
            .for_each(|_| tracker.handle_answer(NodeId(peer), Duration::from_millis(ms), Millis(0)));
    }

    let [near, far, new] =
        [2, 3, 4].map(|peer| tracker.peer_timeout_ms(NodeId(peer), MIN_BEAT_MS, Millis(0)));
    assert!(near == 1_500 && new == near && far > 15 * 300, "{near}, {far}, {new}");
}

proptest! {
    #[test]
    fn heartbeat_interval_grows_with_latency_and_leaves_time_for_replies_and_votes(fsync in 0u64..5_000_000, usual in 0u64..5_000_000, more in 0u64..1_000_000) {
        let rtt = RttPercentiles { p90_us: usual, p99_us: usual + more };
        let beat = beat_ms(fsync, rtt);
        prop_assert!((MIN_BEAT_MS..=MAX_BEAT_MS).contains(&beat));

        let longer = |p90_us, p99_us| beat_ms(fsync, RttPercentiles { p90_us, p99_us });
        prop_assert!(beat_ms(fsync + more, rtt) >= beat && longer(usual + more, usual + more) >= beat);
        prop_assert!(longer(usual, usual) <= beat);
        prop_assert!(beat == MAX_BEAT_MS || beat * 1_000 >= usual, "an answer fits into a beat");

        let vote = fsync + rtt.p99_us;
        prop_assert!(beat >= MAX_VOTE_BEAT_MS || 3 * beat * 1_000 >= vote, "a vote fits into its timeout");
        let spread = beat * (ELECTION_BEATS.1 - ELECTION_BEATS.0);
        prop_assert!(beat >= MAX_VOTE_BEAT_MS || spread * 1_000 >= 2 * vote, "a vote fits into the spread of the timeouts");
    }

    #[test]
    fn latency_histogram_rounds_a_sample_up_by_at_most_a_quarter(us in 64u64..50_000_000) {
        let mut latencies = LatencyHistogram::default();
        (0..MIN_SAMPLES).for_each(|_| latencies.record(Duration::from_micros(us), Millis(0)));
        let p99 = latencies.percentile_us(99, Millis(0)).unwrap();
        prop_assert!(p99 >= us && p99 <= us + us / 4 + 1, "{us} became {p99}");
    }

    /// Under any measurements, no step more than doubles or halves the beat, and the beat stays within its bounds.
    /// A constant target is reached, and the beat then stays as it is.
    #[test]
    fn heartbeat_interval_stays_bounded_and_settles_on_a_constant_target(targets in prop::collection::vec((prop::option::of(40u64..2_000), any::<bool>()), 1..60), end in MIN_BEAT_MS..=MAX_BEAT_MS) {
        let mut tuner = HeartbeatTuner::new(0);
        let mut now = 0;
        for (wanted, leads) in targets {
            let before = tuner.beat_ms();
            let wanted = wanted.map(|wanted| wanted.clamp(MIN_BEAT_MS, MAX_BEAT_MS));
            now += 20_000;
            if leads { tuner.handle_target(wanted, Millis(now)) } else { tuner.handle_leaderless(wanted, None) }
            let after = tuner.beat_ms();
            prop_assert!(after <= 2 * before && 2 * after >= before && (MIN_BEAT_MS..=MAX_BEAT_MS).contains(&after));
            prop_assert!(leads || after >= before);
        }

        for _ in 0..600 {
            now += 1_000;
            tuner.handle_target(Some(end), Millis(now));
        }
        let settled = tuner.beat_ms();
        prop_assert!(settled >= end && settled * 3 <= end * 4 + 3, "{settled} where {end} was wanted");

        tuner.handle_target(Some(end), Millis(now + 10 * SHORTEN_AFTER_MS));
        prop_assert_eq!(tuner.beat_ms(), settled);
    }
}

#[test]
fn heartbeat_interval_must_fit_a_future_voter_and_follows_a_link_that_slows_down() {
    let mut tracker = LatencyTracker::default();
    let peer = NodeId(2);
    let now = Millis(0);
    assert!(!tracker.prepare_for_voters(vec![peer], 100, now), "not measured");

    (0..1_000).for_each(|_| tracker.handle_answer(peer, Duration::from_millis(1), now));
    assert!(tracker.prepare_for_voters(vec![peer], 100, now));

    (0..4).for_each(|_| tracker.handle_answer(peer, Duration::from_millis(300), now));
    assert!(!tracker.prepare_for_voters(vec![peer], 200, now));
    assert_eq!(tracker.target_beat_ms([], now), Some(375));
    assert!(tracker.prepare_for_voters(vec![peer], 375, now));
}

#[test]
fn distant_busy_node_may_vote_only_once_most_of_its_replies_are_in_time() {
    let mut tracker = LatencyTracker::default();
    let peer = NodeId(2);
    let now = Millis(0);
    for took in [300, 380, 900, 400] {
        tracker.handle_answer(peer, ms(took), now);
    }

    assert!(!tracker.prepare_for_voters(vec![peer], 375, now), "three of four replies would be late");
    assert_eq!(tracker.target_beat_ms([], now), Some(500));
    assert!(tracker.prepare_for_voters(vec![peer], 450, now));

    tracker.handle_timeout(peer, ms(450), now);
    assert!(!tracker.prepare_for_voters(vec![peer], 450, now));
    assert!(tracker.prepare_for_voters(vec![peer], MAX_BEAT_MS, now), "no beat is longer");

    tracker.handle_answer(peer, ms(310), now);
    assert!(tracker.prepare_for_voters(vec![peer], 450, now));
}

#[test]
fn timeouts_lengthen_the_heartbeat_interval_only_briefly_and_without_a_majority() {
    let me = NodeId(1);
    let two = NodeId(2);
    let three = NodeId(3);
    let voters = BTreeSet::from([me, two, three]);
    let now = Millis(0);
    let mut tracker = LatencyTracker::default();
    let mut tuner = HeartbeatTuner::new(0);

    tracker.handle_timeout(two, ms(300), now);
    tracker.handle_answer(three, ms(1), now);
    assert_eq!(tracker.timeout_beat_ms(me, &voters, now), None, "only the former leader is silent");

    tracker.handle_timeout(three, ms(100), now);
    tracker.handle_answer(three, ms(320), now);
    for expected in [200, 400, MAX_BEAT_MS] {
        tuner.handle_leaderless(None, tracker.timeout_beat_ms(me, &voters, now));
        assert_eq!(tuner.beat_ms(), expected);
    }

    assert_eq!(tracker.timeout_beat_ms(me, &voters, Millis(OUTCOME_TTL_MS)), None);
    (0..20).for_each(|second| tuner.handle_target(Some(MIN_BEAT_MS), Millis(second * 1_000)));
    assert_eq!(tuner.beat_ms(), MIN_BEAT_MS, "it was an outage");
}

/// Node 1 leads these voters and the learner 9.
fn leading(voters: u64) -> TuningView {
    let voters = (1..=voters).map(NodeId).collect();
    TuningView {
        me: NodeId(1),
        voters,
        learners: [NodeId(9)].into(),
        is_leader: true,
        has_quorum: true,
        beat_ms: 400,
    }
}

#[test]
fn follower_adopts_the_leaders_interval_and_shortens_it_unmeasured_only_as_a_sole_voter() {
    for (voters, expected_ms) in [(1, 200), (3, 400)] {
        let mut latencies = LatencyTracker::default();
        let mut tuner = HeartbeatTuner::new(MIN_BEAT_MS);
        tuner.adjust(&mut latencies, &TuningView { is_leader: false, ..leading(3) }, Millis(0));
        tuner.adjust(&mut latencies, &leading(3), Millis(0));

        for now in [0, SHORTEN_AFTER_TIMEOUTS_MS] {
            tuner.adjust(&mut latencies, &leading(voters), Millis(now));
        }
        assert_eq!(tuner.beat_ms(), expected_ms);
    }
}

#[test]
fn tuner_follows_timeouts_only_without_a_quorum() {
    for (has_quorum, expected_ms) in [(true, 100), (false, 200)] {
        let mut latencies = LatencyTracker::default();
        latencies.handle_timeout(NodeId(2), ms(100), Millis(0));

        let mut tuner = HeartbeatTuner::new(MIN_BEAT_MS);
        tuner.adjust(&mut latencies, &TuningView { has_quorum, ..leading(3) }, Millis(0));
        assert_eq!(tuner.beat_ms(), expected_ms);
    }
}

#[test]
fn slightly_shorter_heartbeat_interval_is_taken_only_if_it_is_the_minimum() {
    for (target_ms, expected_ms) in [(110, 120), (MIN_BEAT_MS, MIN_BEAT_MS)] {
        let mut tuner = HeartbeatTuner::new(120);
        for now in [0, SHORTEN_AFTER_MS] {
            tuner.handle_target(Some(target_ms), Millis(now));
        }
        assert_eq!(tuner.beat_ms(), expected_ms);
    }
}

#[test]
fn learner_has_a_round_trip_time_and_may_vote_after_four_replies() {
    let mut latencies = LatencyTracker::default();
    for rtt_us in [0, 0, 0, 3_000] {
        latencies.handle_answer(NodeId(9), ms(3), Millis(0));
        HeartbeatTuner::new(MIN_BEAT_MS).adjust(&mut latencies, &leading(1), Millis(0));

        assert_eq!(latencies.displayed(NodeId(9), NodeId(1), Millis(0)).rtt_us, rtt_us);
        assert_eq!(latencies.prepare_for_voters(vec![NodeId(9)], MIN_BEAT_MS, Millis(0)), rtt_us > 0);
    }
}

#[test]
fn own_slow_writes_are_shown_and_lengthen_the_interval_through_the_next_window() {
    let mut latencies = LatencyTracker::default();
    (0..MIN_SAMPLES).for_each(|_| latencies.handle_fsync(ms(300), Millis(0)));

    assert_eq!(latencies.target_beat_ms([], Millis(WINDOW_MS)), Some(MAX_VOTE_BEAT_MS));
    assert_eq!(latencies.displayed(NodeId(1), NodeId(1), Millis(WINDOW_MS)).fsync_us, 327_680);
}

#[test]
fn candidates_turn_on_slow_disks_has_time_for_two_writes() {
    assert!(turn_ms(disk_beat_ms(2_000)) > 2 * 2_000);
}
