//! The deadlines of a fail-over that depend on each other. A change that breaks their order does not compile.
//!
//! Most follow from the renewal interval, the commit timeout and the probe interval. Raft's own timeouts adapt to the
//! network and the disks (`timing`); the order here holds for a healthy LAN unless it names another beat.

use std::time::Duration;

use super::timing::{MAX_BEAT_MS, MIN_BEAT_MS, max_silence_ms};

// The leader's claim.

/// The time between two renewals.
pub const RENEW_EVERY_MS: u64 = 1_000;
/// How long a committed renewal holds, from when it was sent. One lost and one slow commit do not close the link. A
/// leader that has lost its quorum stops within this time.
pub const LEASE_MS: u64 = 3 * RENEW_EVERY_MS;
/// The timeout for an unanswered proposal of a claim. A late answer still counts.
pub const PROPOSAL_TIMEOUT_MS: u64 = RENEW_EVERY_MS;
/// A longer gap between two renewals means that the quorum was lost. `state::apply` uses it, so all releases must agree.
pub const MAX_RENEWAL_GAP_MS: u64 = 10_000;
/// The longest time for which a steady cluster commits no renewal.
pub const MAX_SKIPPED_MS: u64 = MAX_RENEWAL_GAP_MS - RENEW_EVERY_MS;

// Commits.

const LEADER_COMMIT_MS: u64 = LEASE_MS - RENEW_EVERY_MS;
const COMMIT_MS: u64 = 5_000;

/// Timeout for a commit of the leader's duties, which its claim must outlast. Slow disks add the commit delay to it.
pub const LEADER_COMMIT_TIMEOUT: Duration = Duration::from_millis(LEADER_COMMIT_MS);
/// Timeout for a commit of background work.
pub const COMMIT_TIMEOUT: Duration = Duration::from_millis(COMMIT_MS);
/// Timeout for a commit whose failure a user would see, or that is not retried soon.
pub const LONG_COMMIT_TIMEOUT: Duration = Duration::from_millis(2 * COMMIT_MS);

// Shares of the packet rate.

/// How long a renewal that lists a node gives it its full share.
pub const SHARE_LEASE_MS: u64 = 5 * RENEW_EVERY_MS;
/// The delay before a share grows. This long after an entry was committed, each node has either applied it, for which
/// it has two seconds, or has lost its lease.
pub const GROW_DELAY_MS: u64 = SHARE_LEASE_MS + 2_000;
/// A node whose share was below its reserve gets the full reserve only this long after its lease has ended. The leader
/// may still hear the node, and sets the reserve aside only once it finds the node stalled.
pub const RESERVE_DELAY_MS: u64 = LATE_AFTER_MS;
/// The pause between two heartbeats to a learner in a steady cluster.
pub const LEARNER_PAUSE_MS: u64 = 3_000;
/// The silence after which a connection to another member is pinged.
pub const PING_INTERVAL: Duration = Duration::from_millis(LEARNER_PAUSE_MS + 500);

// Partial faults.

/// The probe interval on paths to or from the leader.
pub const LEADER_PROBE_INTERVAL_MS: u64 = 2_000;
/// How long a health report stays valid: two probe intervals and a timeout. While the cluster is steady, reports do not
/// expire.
pub const REPORT_TTL_MS: u64 = 2 * LEADER_PROBE_INTERVAL_MS + 3_000;
/// How long a path must be missing before it counts.
pub const NO_PATH_AFTER_MS: u64 = 5_000;
/// The leader fetches results that a node has failed to send in one commit timeout.
pub const PULL_AFTER_MS: u64 = COMMIT_MS + LEADER_PROBE_INTERVAL_MS;
/// How late the log or the results may be on a path that works.
pub const LATE_AFTER_MS: u64 = 3 * COMMIT_MS;
/// How long nothing must be suspicious before the cluster is steady.
pub const SETTLE_MS: u64 = 12_000;

/// Timeout of a probe for each hop. The probe may have to connect first.
pub const fn probe_hop_timeout_ms(beat_ms: u64) -> u64 {
    2_000 + 8 * beat_ms
}

// Lost nodes.

/// The minimum time without a leader before a node stands in, however short the read interval.
pub const MIN_STAND_IN_AFTER_MS: u64 = 10_000;
/// The time after which a dead voter is replaced. It is longer than a small VM's reboot: replacing a voter costs a
/// snapshot, while waiting costs nothing as long as the others have a quorum.
pub const REPLACE_AFTER_MS: u64 = 60_000;
/// A node alerts the site after this time without a working leader.
pub const NO_LEADER_ALERT_AFTER_MS: u64 = 300_000;

const _: () = {
    let election_ms = max_silence_ms(MIN_BEAT_MS);
    assert!(RENEW_EVERY_MS + PROPOSAL_TIMEOUT_MS < LEASE_MS, "a lost renewal must not end the claim");
    assert!(election_ms < COMMIT_MS, "a commit must outlast an election");
    assert!(RENEW_EVERY_MS + election_ms < SHARE_LEASE_MS, "an election must cost no node its share");
    assert!(LEARNER_PAUSE_MS < SHARE_LEASE_MS, "steady heartbeats must extend a learner's share in time");

    let probe_ms = probe_hop_timeout_ms(MIN_BEAT_MS);
    assert!(2 * LEADER_PROBE_INTERVAL_MS + probe_ms <= REPORT_TTL_MS, "a report must outlast a lost probe");
    assert!(probe_ms < NO_PATH_AFTER_MS, "another probe must end before a path counts as missing");
    assert!(PULL_AFTER_MS + COMMIT_MS < LATE_AFTER_MS, "results must be fetched before they are late");
    assert!(
        3 * probe_ms + LEADER_PROBE_INTERVAL_MS < SETTLE_MS,
        "a direct and a relayed probe must be reported before the cluster is steady"
    );

    let slow_election_ms = max_silence_ms(MAX_BEAT_MS);
    assert!(slow_election_ms < MIN_STAND_IN_AFTER_MS, "an election must come before a stand-in");
    assert!(LATE_AFTER_MS < REPLACE_AFTER_MS, "a node must lose its work before its vote");
    assert!(MIN_STAND_IN_AFTER_MS < NO_LEADER_ALERT_AFTER_MS, "a short outage must not alert the site");
};
