//! Tests of the steady state, and of the time without a leader.

use super::*;

const HEARTBEAT: HeartbeatContent = HeartbeatContent { term: 1, committed: 5, pause_ms: 0 };

fn steady_leader() -> LeaderFixture {
    let mut leader = LeaderFixture::new();
    for peer in 2..=4 {
        leader.health.handle_accepted(NodeId(peer), HEARTBEAT, leader.now, true);
    }

    leader.run(20);
    assert!(leader.health.is_steady());
    leader
}

fn count_probes(leader: &mut LeaderFixture, seconds: u64) -> u64 {
    let count = std::cell::Cell::new(0_u64);
    leader.run_with(seconds, |_| {
        count.set(count.get() + 1);
        true
    });
    count.get()
}

#[test]
fn leader_in_steady_state_probes_peers_rarely_and_keeps_health_reports_fresh() {
    let mut leader = steady_leader();

    assert_eq!(count_probes(&mut leader, 240), 2 * 8 + 2);
    assert!(leader.health.reports.fresh(NodeId(4), leader.now).is_some());
    assert!(!leader.health.is_claim_stale());
}

#[test]
fn leader_leaves_the_steady_state_and_probes_every_peer_on_any_sign_of_a_fault() {
    let faults: [fn(&mut LeaderFixture); 6] = [
        |leader| leader.health.handle_accepted(NodeId(4), HEARTBEAT, leader.now, false),
        |leader| leader.view.lags.retain(|node, _| node.0 != 2),
        |leader| leader.view.spool_head = Some(1),
        |leader| leader.view.commit_delay_ms = crate::raft::slow_disk::MAX_COMMIT_DELAY_MS,
        |leader| leader.view.has_claim = false,
        |leader| leader.view.members[3].draining = true,
    ];

    for (number, fault) in faults.iter().enumerate() {
        let mut leader = steady_leader();
        fault(&mut leader);

        assert_eq!(count_probes(&mut leader, 2), 3, "fault {number}");
        assert_eq!(leader.health.heartbeat_pause_ms(NodeId(3)), 0, "fault {number}");
    }
}

#[test]
fn slow_writes_keep_the_steady_state_until_results_wait_longer_than_any_slow_write() {
    let mut leader = steady_leader();
    leader.view.has_slow_disks = true;
    leader.view.commit_delay_ms = 10_000;
    leader.view.spool_head = Some(1);
    leader.view.meta.heard[0].acked = 9;

    leader.run(6);
    assert_eq!(leader.health.heartbeat_pause_ms(NodeId(4)), 3_000);

    leader.run(2);
    assert!(!leader.health.is_steady());
}

#[test]
fn heartbeat_is_skipped_only_within_a_pause_that_the_peer_accepted() {
    let mut leader = steady_leader();
    let peer = NodeId(4);
    let now = leader.now;
    let content = HeartbeatContent { pause_ms: leader.health.heartbeat_pause_ms(peer), ..HEARTBEAT };
    assert!(!leader.health.may_skip_heartbeat(peer, content, now));

    leader.health.handle_accepted(peer, content, now, true);
    let skips = |content, ms| leader.health.may_skip_heartbeat(peer, content, Millis(now.0 + ms));
    assert_eq!([skips(content, 3_000), skips(content, 3_100)], [true, false]);
    assert!(!skips(HeartbeatContent { committed: 6, ..content }, 0));

    leader.view.beat_ms = 200;
    leader.run(1);
    assert!(!leader.health.may_skip_heartbeat(peer, content, leader.now), "the beat has grown");
}

#[test]
fn node_stands_in_for_lost_range_owners_after_one_read_interval_without_a_quorum() {
    let mut node = LeaderFixture::new();
    node.view.leader = None;
    node.report_of(2).is_standing_in = true;

    node.run(59);
    assert_eq!(node.health.stand_in(NodeId(1), 60_000, node.now), None);

    node.run(2);
    let survivors = node.health.stand_in(NodeId(1), 60_000, node.now).unwrap();
    assert_eq!((survivors.alive.len(), survivors.standing_in), (4, [1, 2].map(NodeId).into()));
    assert!(!node.health.has_working_leader());

    node.view.leader = Some(NodeId(2));
    node.view.meta.claim_renewed_at_ms = 1;
    node.run(1);
    assert_eq!(node.health.stand_in(NodeId(1), 60_000, node.now), None);
    assert_eq!((node.health.has_working_leader(), node.health.without_leader_ms()), (true, 0));
}

#[test]
fn start_and_end_of_a_sweep_interrupt_the_steady_state_only_briefly() {
    let mut leader = steady_leader();
    for demand in [rate::WHOLE_RATE, 0] {
        leader.health.set_rate_demand(demand);
        leader.run(1);
        assert!(!leader.health.is_steady());

        leader.run(20);
        assert!(leader.health.is_steady());
    }
}
