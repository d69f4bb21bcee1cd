//! Intervals that keep a large site's routine work small: of batched commits, and of scans.

use std::time::Duration;

use quire_proto::id::Millis;

use crate::store::rows::MAX_BATCH_INTERVAL_MS;

/// How often scheduled readings, sweep marks and acknowledgements are committed. Each commit costs every node a synced
/// write and several packets. A reading waits for at most a twentieth of the read interval.
fn batch_interval(read_every_ms: u64) -> Duration {
    Duration::from_millis((read_every_ms / 20).clamp(1, MAX_BATCH_INTERVAL_MS))
}

/// The time until the next batch. It follows the wall clock, so that the nodes commit together, and one renewal of the
/// claim and one upload follow all of their batches.
pub fn until_next_batch(read_every_ms: u64, now: Millis) -> Duration {
    let interval = batch_interval(read_every_ms);
    interval - Duration::from_millis(now.0 % interval.as_millis() as u64)
}

/// The shortest pause between two routine scans of this many rows. A row takes a few microseconds, so the scans stay
/// below a percent of a core at any size.
pub fn scan_interval(rows: u64) -> Duration {
    Duration::from_millis(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_ends_at_the_next_multiple_of_five_seconds_or_sooner_with_frequent_reads() {
        assert_eq!(until_next_batch(3_600_000, Millis(11_000)), Duration::from_secs(4));
        assert_eq!(until_next_batch(2_000, Millis(11_030)), Duration::from_millis(70));
    }
}
