//! Log retention: when to take a snapshot and how far to purge the log.
//!
//! openraft would bound the log by entries, which may have four bytes or four million. It would also purge
//! the entries that follow a snapshot that is still being sent.
//!
//! The caller reports appends to [`LogRetention`], and tells [`SnapshotTransfers`] which followers are being
//! sent a snapshot and how far they are. Every few seconds it calls [`LogRetention::poll`] for what to do.
//!
//! One view of the tables is kept for sending at a time: for two minutes without a reader, and an hour in
//! all. The entries after a snapshot stay until every follower that got it has caught up or has stalled for
//! two minutes, up to 640 MB.
//!
//! Invariant: only entries that a snapshot covers are purged, and the log is never kept for a follower
//! without a bound.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quire_proto::id::Millis;

/// How long a view without a reader is kept, in milliseconds, and likewise what was received of one.
/// openraft retries within a second, and a host restarts in a minute.
pub const SNAPSHOT_IDLE_TIMEOUT_MS: u64 = 120_000;
/// How long a view is kept in all. It pins the disk space of rows that change: 3 GB at 1 MB a second.
const MAX_VIEW_AGE_MS: u64 = 3_600_000;
/// Milliseconds between two calls of [`LogRetention::poll`]. At 50 MB a second, the log grows by 100 MB
/// meanwhile.
pub const RETENTION_POLL_MS: u64 = 2_000;
/// How many of the newest bytes of a node's log are kept: four minutes of a million devices read every hour
/// (280 readings of 1 KB a second). The log grows by as much again before it is purged.
pub const RETAINED_BYTES: u64 = 64 << 20;
/// This many times as much is kept for a follower that is being sent a snapshot: ten minutes at 1 MB a
/// second. If the entries after the snapshot were purged, it would need another snapshot.
const SNAPSHOT_RETENTION_FACTOR: u64 = 10;
/// Marks in what is kept.
const MARKS: u64 = 64;

/// Tracks what this process has appended to the log, and how much of that may be purged. Entries from before
/// its start are bounded only by their number.
#[derive(Debug)]
pub struct LogRetention {
    entries: u64,
    bytes: u64,
    appended: u64,
    /// Index of an entry, and what was appended through it.
    marks: VecDeque<(u64, u64)>,
    /// Through which entry the log is too large, and through which it was told to go.
    large: u64,
    purged: u64,
}

/// What the caller must do with the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionAction {
    /// Take a snapshot: without one nothing is purged.
    pub snapshot: bool,
    /// Purge through this entry.
    pub through: Option<u64>,
}

impl LogRetention {
    /// Keeps this many `entries`, or fewer if they exceed the given size in bytes. A follower that is further
    /// behind gets a snapshot.
    pub fn new(entries: u64, bytes: u64) -> LogRetention {
        LogRetention { entries, bytes, appended: 0, marks: VecDeque::new(), large: 0, purged: 0 }
    }

    /// Entries through `index` were appended.
    pub fn appended(&mut self, index: u64, bytes: u64) {
        self.appended += bytes;
        // Entries that were taken back are written again under lower numbers.
        while self.marks.back().is_some_and(|(last, _)| *last >= index) {
            self.marks.pop_back();
        }
        if self.marks.back().is_none_or(|(_, before)| self.appended - before >= self.bytes / MARKS) {
            self.marks.push_back((index, self.appended));
        }
    }

    /// What to do now, given that the latest snapshot covers the entries through `covered`. Transfers that
    /// the purge makes useless are abandoned.
    pub fn poll<V>(&mut self, shelf: &mut SnapshotTransfers<V>, covered: u64) -> RetentionAction {
        let needed = shelf.needed_after();
        let excess = self.excess(needed);
        if let Some(through) = excess {
            self.large = through;
            shelf.abandon_before(through);
        }
        let old = covered.saturating_sub(self.entries).min(needed.unwrap_or(u64::MAX));
        let through = Some(old.max(self.large.min(covered))).filter(|through| *through > self.purged);
        self.purged = through.unwrap_or(self.purged);
        RetentionAction { snapshot: excess.is_some(), through }
    }

    /// Through which entry the log may go, once it holds twice what is kept. Behind `needed`, where somebody goes on
    /// after a snapshot, more is kept.
    fn excess(&mut self, needed: Option<u64>) -> Option<u64> {
        let (appended, kept) = (self.appended, self.bytes);
        let (_, oldest) = *self.marks.front()?;
        if appended - oldest < 2 * kept {
            return None;
        }
        let goes = |(index, then): &(u64, u64)| {
            let wanted = needed.is_some_and(|needed| *index > needed);
            appended - then >= if wanted { SNAPSHOT_RETENTION_FACTOR * kept } else { kept }
        };
        let mut through = None;
        while self.marks.front().is_some_and(goes) {
            through = self.marks.pop_front();
        }
        through.map(|(index, _)| index)
    }
}

/// The one view `V` of the tables that is being sent as a snapshot, and the followers that still need the log
/// after a snapshot. Times are monotonic.
#[derive(Debug)]
pub struct SnapshotTransfers<V> {
    held: Option<HeldView<V>>,
    /// Who has got a snapshot and not yet what was committed meanwhile: its last entry, and since when it has that.
    behind: BTreeMap<u64, (u64, Millis)>,
}

#[derive(Debug)]
struct HeldView<V> {
    view: V,
    /// The last entry in it.
    last: u64,
    /// Who began to get it, and does not have it yet.
    readers: BTreeSet<u64>,
    taken: Millis,
    read: Millis,
}

impl<V> Default for SnapshotTransfers<V> {
    fn default() -> Self {
        SnapshotTransfers { held: None, behind: BTreeMap::new() }
    }
}

impl<V> SnapshotTransfers<V> {
    /// Lets go of what nobody came back for. Before anything else is asked.
    pub fn handle_timeout(&mut self, now: Millis) {
        let over = |since: Millis, most| now.0.saturating_sub(since.0) > most;
        self.held
            .take_if(|held| over(held.read, SNAPSHOT_IDLE_TIMEOUT_MS) || over(held.taken, MAX_VIEW_AGE_MS));
        self.behind.retain(|_, (_, since)| !over(*since, SNAPSHOT_IDLE_TIMEOUT_MS));
    }

    /// The view whose sending is not done.
    pub fn held(&self) -> Option<&V> {
        self.held.as_ref().map(|held| &held.view)
    }

    /// A view through entry `last` is about to be sent.
    pub fn hold(&mut self, view: V, last: u64, now: Millis) {
        self.held = Some(HeldView { view, last, readers: BTreeSet::new(), taken: now, read: now });
    }

    /// Registers `node` as a reader of the held view, if `is` matches that view, and returns the view.
    pub fn add_reader(&mut self, node: u64, is: impl FnOnce(&V) -> bool) -> Option<&V> {
        let held = self.held.as_mut().filter(|held| is(&held.view))?;
        held.readers.insert(node);
        Some(&held.view)
    }

    /// Records that more of the held view was sent at `now`, if `is` matches that view, and returns the view.
    pub fn handle_progress(&mut self, is: impl FnOnce(&V) -> bool, now: Millis) -> Option<&mut V> {
        let held = self.held.as_mut().filter(|held| is(&held.view))?;
        held.read = now;
        Some(&mut held.view)
    }

    /// Records that `node` has received a view through entry `last`. If `is` matches the held view, that view
    /// is dropped with its last reader.
    pub fn handle_delivered(&mut self, node: u64, is: impl FnOnce(&V) -> bool, last: u64, now: Millis) {
        self.behind.insert(node, (last, now));
        self.held.take_if(|held| is(&held.view) && held.readers.remove(&node) && held.readers.is_empty());
    }

    /// Records that `node` has the log through entry `last`; `committed` was the commit index when that was
    /// sent.
    pub fn handle_ack(&mut self, node: u64, last: u64, committed: u64, now: Millis) {
        if last >= committed {
            self.behind.remove(&node);
        } else if let Some(known) = self.behind.get_mut(&node).filter(|(known, _)| *known < last) {
            *known = (last, now);
        }
    }

    /// Whether the log waits for `node`, which has got a snapshot.
    pub fn waits_for(&self, node: u64) -> bool {
        self.behind.contains_key(&node)
    }

    /// The entry after which the log must be kept. Otherwise a follower that is receiving a snapshot, or has
    /// just received one, would need another.
    pub fn needed_after(&self) -> Option<u64> {
        let sent = self.held.iter().map(|held| held.last);
        sent.chain(self.behind.values().map(|(last, _)| *last)).min()
    }

    /// The log is being purged through `index` regardless of followers: drops the transfers that end earlier.
    pub fn abandon_before(&mut self, index: u64) {
        self.held.take_if(|held| held.last < index);
        self.behind.retain(|_, (last, _)| *last >= index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: u64 = RETAINED_BYTES / 100 + 100;
    const NOW: Millis = Millis(7);

    #[test]
    fn the_oldest_half_goes_when_it_holds_twice_what_is_kept() {
        let mut log = LogRetention::new(u64::MAX, RETAINED_BYTES);
        (1..=200).for_each(|index| log.appended(index, ENTRY));
        assert_eq!(log.excess(None), None, "the first mark lies behind the first entry");
        log.appended(201, ENTRY);
        let shelf = &mut SnapshotTransfers::<()>::default();
        assert_eq!(log.poll(shelf, 0), RetentionAction { snapshot: true, through: None });
        let through = log.poll(shelf, 201).through.unwrap();
        assert!((99..=102).contains(&through), "{through}");
        assert_eq!(log.poll(shelf, 201), RetentionAction::default());
        // A new leader takes entries back.
        log.appended(150, ENTRY);
        (151..=220).for_each(|index| log.appended(index, ENTRY));
        assert!(log.excess(None).is_none_or(|through| through < 220));
    }

    #[test]
    fn what_follows_a_snapshot_under_way_stays_for_a_while() {
        let mut log = LogRetention::new(u64::MAX, RETAINED_BYTES);
        (1..=500).for_each(|index| log.appended(index, ENTRY));
        assert!(log.excess(Some(50)).unwrap() <= 50);
        (501..=900).for_each(|index| log.appended(index, ENTRY));
        assert_eq!(log.excess(Some(50)), None);
        (901..=1_100).for_each(|index| log.appended(index, ENTRY));
        let through = log.excess(Some(50)).unwrap();
        assert!((99..=102).contains(&through), "nobody takes so long: {through}");
        assert!(log.excess(None).unwrap() >= 999, "it was sent");
    }

    #[test]
    fn the_log_waits_for_who_has_got_a_snapshot_but_not_for_who_stays_away() {
        let (mut log, mut shelf) = (LogRetention::new(10, RETAINED_BYTES), SnapshotTransfers::default());
        shelf.hold("view", 30, NOW);
        assert!(shelf.add_reader(2, |view| *view == "view").is_some());
        assert_eq!(log.poll(&mut shelf, 100).through, Some(30));
        shelf.handle_delivered(2, |_| true, 30, NOW);
        shelf.handle_ack(2, 50, 100, NOW);
        assert_eq!((shelf.held().copied(), log.poll(&mut shelf, 100).through), (None, Some(50)));
        shelf.handle_timeout(Millis(NOW.0 + SNAPSHOT_IDLE_TIMEOUT_MS + 1));
        assert_eq!(log.poll(&mut shelf, 100).through, Some(90));
    }
}
