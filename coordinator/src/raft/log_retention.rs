//! Log retention: when to take a snapshot and how far to purge the log.
//!
//! openraft would limit the log by its number of entries, but an entry may have four bytes or four million. It would
//! also purge the entries that follow a snapshot that is still being sent.
//!
//! Beyond its limits in entries and bytes, the log is kept for as long as it is cheaper to send than a snapshot and the disk has
//! room: see [`log_budget_bytes`].
//!
//! The caller reports appends to [`LogRetention`], and tells [`SnapshotTransfers`] which followers are being
//! sent a snapshot and how far they are. Every few seconds it calls [`LogRetention::poll`] for what to do.
//!
//! One view of the tables is kept for sending at a time, until it has not been read for two minutes.
//! The entries after a snapshot stay until every follower that received it has caught up or has stalled for two
//! minutes, up to 640 MB or that budget. That limit ends the view too, and so bounds the disk space of the old rows that it pins.
//!
//! Invariant: only entries that a snapshot covers are purged, and the log is never kept for a follower
//! without a bound.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quire_proto::id::Millis;

/// How long a view without a reader is kept, and likewise a partly received snapshot. openraft retries within a
/// second, and a host restarts in a minute.
pub const SNAPSHOT_IDLE_TIMEOUT_MS: u64 = 120_000;
/// Milliseconds between two calls of [`LogRetention::poll`]. At 50 MB a second, the log grows by 100 MB
/// meanwhile.
pub const RETENTION_POLL_MS: u64 = 2_000;
/// How many of the newest bytes of a node's log are kept: four minutes of a million devices read every hour
/// (280 readings of 1 KB a second). The log grows by as much again before it is purged.
pub const RETAINED_BYTES: u64 = 64 << 20;
/// This many times as much is kept for a follower that is being sent a snapshot: ten minutes at 1 MB a
/// second. If the entries after the snapshot were purged, it would need another snapshot.
const SNAPSHOT_RETENTION_FACTOR: u64 = 10;
/// The number of marks in the retained bytes, and so the granularity of a purge by size.
const MARKS: u64 = 64;
/// Tables below this size get no budget. Their snapshot takes at most four minutes at 512 kbit/s.
const MIN_TABLE_BYTES: u64 = 16 << 20;

/// How much disk space the log may take, so that a follower that was away needs no snapshot: as much as the tables, because
/// both are sent about as compressed as they are stored.
///
/// `available_bytes` is what the log could take without a shortage, its present size included. The log leaves room to
/// receive a snapshot, and half of the rest.
pub fn log_budget_bytes(table_bytes: u64, available_bytes: u64) -> u64 {
    if table_bytes < MIN_TABLE_BYTES {
        return 0;
    }
    table_bytes.min(available_bytes.saturating_sub(table_bytes) / 2)
}

/// Tracks what this process has appended to the log, and how much of that may be purged. Entries from before
/// its start are bounded only by their number.
#[derive(Debug)]
pub struct LogRetention {
    retained_entries: u64,
    retained_bytes: u64,
    /// All bytes that this process has appended.
    appended_bytes: u64,
    /// The points at which the log can be cut by size, oldest first.
    marks: VecDeque<LogMark>,
    /// The entries through this index exceed the size limit.
    excess_through: u64,
    /// The entries after this index are within the budget, and stay whatever the limits.
    budget_after: u64,
    /// The transfers that end before this index were abandoned.
    abandoned_before: u64,
    /// The caller was told to purge through this index.
    purged_through: u64,
}

#[derive(Clone, Copy, Debug)]
struct LogMark {
    index: u64,
    /// The bytes that were appended through this entry.
    appended_bytes: u64,
}

/// What the caller must do with the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionAction {
    /// Take a snapshot, without which nothing can be purged.
    pub snapshot: bool,
    /// Purge through this entry.
    pub through: Option<u64>,
}

impl LogRetention {
    /// Keeps this many `entries`, or fewer if they exceed the given size in bytes. A follower that is further
    /// behind gets a snapshot.
    pub fn new(entries: u64, bytes: u64) -> LogRetention {
        LogRetention {
            retained_entries: entries,
            retained_bytes: bytes,
            appended_bytes: 0,
            marks: VecDeque::new(),
            excess_through: 0,
            budget_after: u64::MAX,
            abandoned_before: 0,
            purged_through: 0,
        }
    }

    /// Keeps the entries after `index`, which fit into [`log_budget_bytes`]. `None` keeps no more than the limits.
    pub fn keep_after(&mut self, index: Option<u64>) {
        self.budget_after = index.unwrap_or(u64::MAX);
    }

    /// Records that `bytes` of entries through `index` were appended.
    pub fn appended(&mut self, index: u64, bytes: u64) {
        self.appended_bytes += bytes;

        // After the log was truncated, the same indices are written again.
        while self.marks.back().is_some_and(|mark| mark.index >= index) {
            self.marks.pop_back();
        }

        let mark_spacing = self.retained_bytes / MARKS;
        if self.marks.back().is_none_or(|mark| self.appended_bytes - mark.appended_bytes >= mark_spacing) {
            self.marks.push_back(LogMark { index, appended_bytes: self.appended_bytes });
        }
    }

    /// What to do now, given that the latest snapshot covers the entries through `covered`. Transfers that
    /// the purge makes useless are abandoned.
    pub fn poll<V>(&mut self, transfers: &mut SnapshotTransfers<V>, covered: u64) -> RetentionAction {
        let needed_after = transfers.needed_after();
        let excess = self.take_excess(needed_after);
        self.excess_through = excess.unwrap_or(self.excess_through);

        let too_large_through = self.excess_through.min(self.budget_after);
        if too_large_through > self.abandoned_before {
            self.abandoned_before = too_large_through;
            transfers.abandon_before(too_large_through);
        }

        let by_count = covered.saturating_sub(self.retained_entries).min(needed_after.unwrap_or(u64::MAX));
        let by_size = self.excess_through.min(covered);
        let through = by_count.max(by_size).min(self.budget_after);

        let is_new = through > self.purged_through;
        if is_new {
            self.purged_through = through;
        }
        RetentionAction { snapshot: excess.is_some(), through: is_new.then_some(through) }
    }

    /// Once the log holds twice the retained bytes, drops the marks beyond the limit and returns the index of the last one.
    /// The limit is higher for the entries after `needed_after`, which a follower needs after its snapshot.
    fn take_excess(&mut self, needed_after: Option<u64>) -> Option<u64> {
        let appended_bytes = self.appended_bytes;
        let retained_bytes = self.retained_bytes;
        let oldest = self.marks.front()?;
        if appended_bytes - oldest.appended_bytes < 2 * retained_bytes {
            return None;
        }

        let is_excess = |mark: &LogMark| {
            let is_needed = needed_after.is_some_and(|index| mark.index > index);
            let limit = if is_needed { SNAPSHOT_RETENTION_FACTOR * retained_bytes } else { retained_bytes };
            appended_bytes - mark.appended_bytes >= limit
        };
        let mut last_dropped = None;
        while self.marks.front().is_some_and(is_excess) {
            last_dropped = self.marks.pop_front();
        }
        last_dropped.map(|mark| mark.index)
    }
}

/// The one view `V` of the tables that is being sent as a snapshot, and the followers that still need the log
/// after a snapshot. Times are monotonic.
#[derive(Debug)]
pub struct SnapshotTransfers<V> {
    held: Option<HeldView<V>>,
    /// The followers that have received a snapshot, but not yet the entries that were committed meanwhile.
    catching_up: BTreeMap<u64, CatchUpProgress>,
}

#[derive(Debug)]
struct CatchUpProgress {
    /// The last entry that the follower has.
    last: u64,
    /// When `last` was set.
    advanced_at: Millis,
}

#[derive(Debug)]
struct HeldView<V> {
    view: V,
    /// The last entry that the view covers.
    last: u64,
    /// The followers that have started to receive the view, and have not finished.
    readers: BTreeSet<u64>,
    read_at: Millis,
}

impl<V> Default for SnapshotTransfers<V> {
    fn default() -> Self {
        SnapshotTransfers { held: None, catching_up: BTreeMap::new() }
    }
}

impl<V> SnapshotTransfers<V> {
    /// Drops the view and the followers that have timed out. Call it before the other methods.
    pub fn handle_timeout(&mut self, now: Millis) {
        let is_older = |since: Millis, limit_ms: u64| now.0.saturating_sub(since.0) > limit_ms;

        self.held.take_if(|held| is_older(held.read_at, SNAPSHOT_IDLE_TIMEOUT_MS));
        self.catching_up.retain(|_, progress| !is_older(progress.advanced_at, SNAPSHOT_IDLE_TIMEOUT_MS));
    }

    /// The view that is being sent.
    pub fn held(&self) -> Option<&V> {
        self.held.as_ref().map(|held| &held.view)
    }

    /// Keeps a view through entry `last`, which is about to be sent.
    pub fn hold(&mut self, view: V, last: u64, now: Millis) {
        self.held = Some(HeldView { view, last, readers: BTreeSet::new(), read_at: now });
    }

    /// Registers `node` as a reader of the held view, if `is_wanted` matches that view, and returns the view.
    pub fn add_reader(&mut self, node: u64, is_wanted: impl FnOnce(&V) -> bool) -> Option<&V> {
        let held = self.held.as_mut().filter(|held| is_wanted(&held.view))?;
        held.readers.insert(node);
        Some(&held.view)
    }

    /// Records that more of the held view was sent at `now`, if `is_wanted` matches that view, and returns the view.
    pub fn handle_progress(&mut self, is_wanted: impl FnOnce(&V) -> bool, now: Millis) -> Option<&mut V> {
        let held = self.held.as_mut().filter(|held| is_wanted(&held.view))?;
        held.read_at = now;
        Some(&mut held.view)
    }

    /// Records that `node` has received a view through entry `last`. If `is_wanted` matches the held view, that view
    /// is dropped with its last reader.
    pub fn handle_delivered(
        &mut self,
        node: u64,
        is_wanted: impl FnOnce(&V) -> bool,
        last: u64,
        now: Millis,
    ) {
        self.catching_up.insert(node, CatchUpProgress { last, advanced_at: now });

        if let Some(held) = &mut self.held
            && is_wanted(&held.view)
            && held.readers.remove(&node)
            && held.readers.is_empty()
        {
            self.held = None;
        }
    }

    /// Records that `node` has the log through entry `last`; `committed` was the commit index when that was
    /// sent.
    pub fn handle_ack(&mut self, node: u64, last: u64, committed: u64, now: Millis) {
        if last >= committed {
            self.catching_up.remove(&node);
        } else if let Some(progress) = self.catching_up.get_mut(&node)
            && progress.last < last
        {
            *progress = CatchUpProgress { last, advanced_at: now };
        }
    }

    /// Whether the log is kept for `node`, which is catching up after a snapshot.
    pub fn waits_for(&self, node: u64) -> bool {
        self.catching_up.contains_key(&node)
    }

    /// The entry after which the log must be kept. Otherwise a follower that is receiving a snapshot, or has
    /// just received one, would need another.
    pub fn needed_after(&self) -> Option<u64> {
        let sent = self.held.iter().map(|held| held.last);
        sent.chain(self.catching_up.values().map(|progress| progress.last)).min()
    }

    /// The log is being purged through `index` regardless of followers: drops the transfers that end earlier.
    pub fn abandon_before(&mut self, index: u64) {
        self.held.take_if(|held| held.last < index);
        self.catching_up.retain(|_, progress| progress.last >= index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: u64 = RETAINED_BYTES / 100 + 100;
    const NOW: Millis = Millis(7);

    #[test]
    fn older_half_of_the_raft_log_is_purged_at_twice_the_retained_bytes() {
        let mut log = LogRetention::new(u64::MAX, RETAINED_BYTES);
        (1..=200).for_each(|index| log.appended(index, ENTRY));
        assert_eq!(log.take_excess(None), None, "the first mark comes after the first entry");

        log.appended(201, ENTRY);
        let transfers = &mut SnapshotTransfers::<()>::default();
        assert_eq!(log.poll(transfers, 0), RetentionAction { snapshot: true, through: None });
        let through = log.poll(transfers, 201).through.unwrap();
        assert!((99..=102).contains(&through), "{through}");
        assert_eq!(log.poll(transfers, 201), RetentionAction::default());

        // A new leader truncates the log.
        log.appended(150, ENTRY);
        (151..=220).for_each(|index| log.appended(index, ENTRY));
        assert!(log.take_excess(None).is_none_or(|through| through < 220));
    }

    #[test]
    fn raft_log_entries_after_a_snapshot_in_transfer_are_kept_up_to_a_higher_limit() {
        let mut log = LogRetention::new(u64::MAX, RETAINED_BYTES);
        (1..=500).for_each(|index| log.appended(index, ENTRY));
        assert!(log.take_excess(Some(50)).unwrap() <= 50);

        (501..=900).for_each(|index| log.appended(index, ENTRY));
        assert_eq!(log.take_excess(Some(50)), None);

        (901..=1_100).for_each(|index| log.appended(index, ENTRY));
        let through = log.take_excess(Some(50)).unwrap();
        assert!((99..=102).contains(&through), "the higher limit is reached: {through}");
        assert!(log.take_excess(None).unwrap() >= 999, "the transfer has ended");
    }

    #[test]
    fn raft_log_is_kept_for_a_catching_up_follower_until_it_times_out() {
        let mut log = LogRetention::new(10, RETAINED_BYTES);
        let mut transfers = SnapshotTransfers::default();

        transfers.hold("view", 30, NOW);
        assert!(transfers.add_reader(2, |view| *view == "view").is_some());
        assert_eq!(log.poll(&mut transfers, 100).through, Some(30));

        transfers.handle_delivered(2, |_| true, 30, NOW);
        transfers.handle_ack(2, 50, 100, NOW);
        assert_eq!((transfers.held().copied(), log.poll(&mut transfers, 100).through), (None, Some(50)));

        transfers.handle_timeout(Millis(NOW.0 + SNAPSHOT_IDLE_TIMEOUT_MS + 1));
        assert_eq!(log.poll(&mut transfers, 100).through, Some(90));
    }

    #[test]
    fn raft_log_within_its_budget_outlasts_the_limits_and_so_does_a_transfer() {
        let mut log = LogRetention::new(10, RETAINED_BYTES);
        let mut transfers = SnapshotTransfers::default();
        transfers.hold((), 60, NOW);
        (1..=2_000).for_each(|index| log.appended(index, ENTRY));

        log.keep_after(Some(50));
        assert_eq!(log.poll(&mut transfers, 2_000).through, Some(50));
        assert!(transfers.held().is_some());

        // The disk fills up.
        log.keep_after(None);
        assert_eq!(log.poll(&mut transfers, 2_000).through, Some(999), "the limit for a transfer");
        assert!(transfers.held().is_none());
    }

    #[test]
    fn raft_log_budget_is_the_size_of_large_tables_while_the_disk_has_room() {
        let budget_mb = |tables: u64, available: u64| log_budget_bytes(tables << 20, available << 20) >> 20;

        assert_eq!(budget_mb(1_400, 15_000), 1_400);
        assert_eq!(budget_mb(1_400, 2_000), 300);
        assert_eq!(budget_mb(1_400, 1_000), 0);
        assert_eq!(budget_mb(15, 15_000), 0);
    }

    #[test]
    fn snapshot_view_is_kept_for_ten_hours_while_its_transfer_progresses() {
        let mut transfers = SnapshotTransfers::default();
        transfers.hold((), 1, Millis(0));
        for minute in 0..600 {
            transfers.handle_timeout(Millis(minute * 60_000));
            assert!(transfers.handle_progress(|()| true, Millis(minute * 60_000)).is_some());
        }

        transfers.handle_timeout(Millis(602 * 60_000));
        assert!(transfers.held().is_none());
    }
}
