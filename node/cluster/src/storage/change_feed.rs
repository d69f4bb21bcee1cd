//! Change feed: the keys of the rows that applied entries wrote.
//!
//! Invariant: no task scans a large table to find out what changed. The state machine publishes the changed
//! keys in a bounded buffer. A subscriber then takes a view and reads the rows that it needs, so it sees at
//! least that change. A subscriber rescans everything only at its start, after a snapshot was installed, or
//! when it has fallen too far behind.
//!
//! The feed also records the error that stopped the state machine or one of the node's tasks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quire_coordinator::store::tables::Table;
use tokio::sync::watch;

/// Keys are buffered until all subscribers have taken them, usually within a second. At about 100 bytes each
/// this is 6.5 MB, and more than one second at 50,000 devices a second. At the limit the oldest are dropped,
/// and subscribers that missed them rescan everything.
const MAX_BUFFERED_KEYS: usize = 65_536;

/// Tables whose changed keys are published. For the others, subscribers learn only that an entry was applied.
const TRACKED_TABLES: [Table; 7] = [
    Table::Units,
    Table::Devices,
    Table::Members,
    Table::Scripts,
    Table::Alerts,
    Table::Segments,
    Table::Audit,
];

/// Table and key of a row that was written or deleted.
pub type ChangedRow = (Table, Bytes);

/// The changes since a subscriber's last call of `take`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeSet {
    /// The changes are not known, so the subscriber must rescan everything. `rows` is then empty.
    pub everything: bool,
    /// The changed rows of the tracked tables, each once, in the order of their changes. Other tables may have changed
    /// too.
    pub rows: Vec<ChangedRow>,
}

/// The publishing side, used by the state machine. Clones share it.
#[derive(Clone)]
pub struct ChangeFeed {
    ring: Arc<Mutex<Ring>>,
    /// Counts the published batches.
    published: watch::Sender<u64>,
    /// Counts the batches that changed the `Reach` table.
    reach_version: Arc<AtomicU64>,
    /// Counts the batches that changed the `Units` table.
    units_version: Arc<AtomicU64>,
    /// The error that stopped the node. No more changes follow it.
    fatal_error: Arc<OnceLock<String>>,
}

/// The buffer of changed keys. Each key has a position, counted from the creation of the feed.
struct Ring {
    /// The position of the first key in `rows`.
    first: u64,
    rows: VecDeque<ChangedRow>,
    capacity: usize,
    /// The position that each subscriber takes next, by subscriber id. A subscriber has none before its first `take`.
    cursors: BTreeMap<u64, u64>,
    /// The id of the newest subscriber.
    last_subscriber_id: u64,
}

impl Ring {
    fn end(&self) -> u64 {
        self.first + self.rows.len() as u64
    }

    /// Drops the keys that all subscribers have taken, and the oldest ones beyond the capacity.
    fn trim(&mut self) {
        let first_needed = self.cursors.values().min().map_or(self.end(), |cursor| self.first.max(*cursor));
        let taken = (first_needed - self.first) as usize;
        let dropped = taken.max(self.rows.len().saturating_sub(self.capacity));

        self.rows.drain(..dropped);
        self.first += dropped as u64;
    }
}

impl ChangeFeed {
    #[allow(clippy::new_without_default, reason = "a feed belongs to one state machine")]
    pub fn new() -> Self {
        ChangeFeed::with_capacity(MAX_BUFFERED_KEYS)
    }

    fn with_capacity(capacity: usize) -> Self {
        let ring = Ring {
            first: 0,
            rows: VecDeque::new(),
            capacity,
            cursors: BTreeMap::new(),
            last_subscriber_id: 0,
        };
        ChangeFeed {
            ring: Arc::new(Mutex::new(ring)),
            published: watch::Sender::new(0),
            reach_version: Arc::default(),
            units_version: Arc::default(),
            fatal_error: Arc::default(),
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock()
    }

    /// Whether [`ChangeFeed::publish`] takes the keys of this table.
    pub fn is_tracked(table: Table) -> bool {
        TRACKED_TABLES.contains(&table)
    }

    /// Signals that a batch, visible to readers by now, changed the `Reach` table. Its keys are not
    /// published.
    pub fn bump_reach_version(&self) {
        self.reach_version.fetch_add(1, Ordering::Release);
    }

    /// A number that changes whenever the `Reach` table may have changed. Take the view after this call.
    pub fn reach_version(&self) -> u64 {
        self.reach_version.load(Ordering::Acquire)
    }

    /// A number that changes whenever an entry has changed the `Units` table. Take the view after this call.
    pub fn units_version(&self) -> u64 {
        self.units_version.load(Ordering::Acquire)
    }

    /// Publishes the keys of a batch that is visible to readers by now.
    pub fn publish(&self, changed: Vec<ChangedRow>) {
        if changed.iter().any(|(table, _)| *table == Table::Units) {
            self.units_version.fetch_add(1, Ordering::Release);
        }

        {
            let mut ring = self.ring();
            ring.rows.extend(changed);
            ring.trim();
        }
        self.published.send_modify(|count| *count += 1);
    }

    /// Makes all subscribers rescan everything, because a snapshot was installed.
    pub fn publish_reset(&self) {
        {
            let mut ring = self.ring();
            // Skipping a position leaves every cursor behind `first`, even one that was up to date.
            ring.first = ring.end() + 1;
            ring.rows.clear();
        }
        self.bump_reach_version();
        self.published.send_modify(|count| *count += 1);
    }

    /// Records why this node must stop; the first error is kept. Raft may notice only that entries are no
    /// longer applied.
    pub(crate) fn set_fatal_error(&self, why: &impl ToString) {
        let _ = self.fatal_error.set(why.to_string());
    }

    /// Why this node must stop, if it must.
    pub(crate) fn fatal_error(&self) -> Option<&str> {
        self.fatal_error.get().map(String::as_str)
    }

    /// A new subscriber that has seen nothing yet.
    pub fn subscribe(&self) -> ChangeSubscriber {
        let published = self.published.subscribe();
        let mut ring = self.ring();
        ring.last_subscriber_id += 1;
        ChangeSubscriber { feed: self.clone(), published, id: ring.last_subscriber_id }
    }
}

/// One subscriber. Its first `take` asks for a full scan.
pub struct ChangeSubscriber {
    feed: ChangeFeed,
    published: watch::Receiver<u64>,
    id: u64,
}

impl std::fmt::Debug for ChangeSubscriber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Changes({})", self.id)
    }
}

impl Drop for ChangeSubscriber {
    fn drop(&mut self) {
        self.feed.ring().cursors.remove(&self.id);
    }
}

impl ChangeSubscriber {
    /// Waits until an entry was applied since the last [`ChangeSubscriber::take`], and returns at once if one
    /// was. Cancel safe.
    pub async fn changed(&self) {
        let mut published = self.published.clone();
        // This cannot fail, because `self.feed` holds the sender.
        let _ = published.changed().await;
    }

    /// A number that changes whenever the `Reach` table may have changed. Its keys are not published.
    pub fn reach_version(&self) -> u64 {
        self.feed.reach_version()
    }

    /// What changed since the last call. Take a view afterwards, not before.
    pub fn take(&mut self) -> ChangeSet {
        self.published.mark_unchanged();
        let mut ring = self.feed.ring();
        let end = ring.end();
        let cursor = ring.cursors.insert(self.id, end);
        let Some(skip) = cursor.and_then(|cursor| cursor.checked_sub(ring.first)) else {
            return ChangeSet { everything: true, rows: Vec::new() };
        };

        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let mut seen = std::collections::HashSet::new();
        let rows = ring.rows.iter().skip(skip).filter(|row| seen.insert((*row).clone()));
        let rows = rows.cloned().collect();

        ring.trim();
        ChangeSet { everything: false, rows }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(numbers: std::ops::Range<u8>) -> Vec<ChangedRow> {
        numbers.map(|n| (Table::Devices, Bytes::from(vec![n]))).collect()
    }

    #[test]
    fn change_feed_subscriber_sees_each_change_once_and_in_order() {
        let feed = ChangeFeed::with_capacity(100);
        feed.publish(keys(0..3));
        let mut changes = feed.subscribe();
        assert!(changes.take().everything, "a new subscriber must rescan");
        assert_eq!(changes.take(), ChangeSet::default());

        feed.publish(keys(3..5));
        feed.publish(keys(4..6));
        let mut other = feed.subscribe();
        assert!(other.take().everything);
        assert_eq!(changes.take(), ChangeSet { everything: false, rows: keys(3..6) });
        assert_eq!(changes.take(), ChangeSet::default());
        assert!(feed.ring().rows.is_empty(), "all subscribers have taken the keys");

        feed.publish(keys(6..8));
        assert_eq!(changes.take().rows, keys(6..8));
        assert_eq!(feed.ring().rows.len(), 2, "kept for the other subscriber");

        drop(other);
        feed.publish(keys(8..9));
        assert_eq!(feed.ring().rows.len(), 1);
        assert_eq!(changes.take().rows, keys(8..9));
    }

    #[test]
    fn lagging_change_feed_subscriber_rescans_once_and_then_gets_rows_again() {
        let feed = ChangeFeed::with_capacity(4);
        let mut slow = feed.subscribe();
        let mut fast = feed.subscribe();
        let _ = (slow.take(), fast.take());

        for n in 0..3 {
            feed.publish(keys(n * 3..n * 3 + 3));
            assert_eq!(fast.take().rows, keys(n * 3..n * 3 + 3));
        }
        assert_eq!(slow.take(), ChangeSet { everything: true, rows: Vec::new() });

        feed.publish(keys(9..10));
        assert_eq!(slow.take().rows, keys(9..10));
        assert!(feed.ring().rows.len() <= 4);
    }

    #[test]
    fn change_feed_reset_makes_even_an_up_to_date_subscriber_rescan() {
        let feed = ChangeFeed::with_capacity(4);
        let mut changes = feed.subscribe();
        let _ = changes.take();

        feed.publish_reset();
        assert!(changes.take().everything);

        feed.publish(keys(0..2));
        assert_eq!(changes.take().rows, keys(0..2));
    }

    #[tokio::test]
    async fn change_feed_wait_returns_at_once_until_changes_are_taken_and_then_blocks() {
        let feed = ChangeFeed::with_capacity(4);
        let mut changes = feed.subscribe();
        let _ = changes.take();

        feed.publish(Vec::new());
        changes.changed().await;
        // A second call returns too, because nothing has been taken yet.
        changes.changed().await;

        let _ = changes.take();
        let waiting = changes.changed();
        tokio::pin!(waiting);
        assert!(futures::poll!(waiting.as_mut()).is_pending());

        feed.publish(keys(0..1));
        waiting.await;
    }
}
