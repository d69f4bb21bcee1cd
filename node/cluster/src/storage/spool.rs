//! The spool: a persistent queue of this node's observations that the cluster has not committed yet.
//!
//! Invariant: sequence numbers increase strictly and are never reused, even after a power cut, because they
//! are reserved on disk before use. A gap is harmless, but a repeated number would be taken for a duplicate
//! and its observation lost.
//!
//! A machine that is reverted to a snapshot does repeat numbers. It then boots, or its clock is set, and each begins a new *run*.
//! The cluster compares numbers only within a run.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::Observation;
use rocksdb::WriteBatch;
use tokio::sync::Notify;

use super::db::{META, NodeDb, NodeDbError, SPOOL, key};
use super::inherited;
use super::late_clock::{ClockSample, LateObservations};
use crate::clock;

/// 1,000,000 observations of about 600 bytes are 600 MB, or four days without quorum for 10,000 devices read
/// hourly. At the limit the oldest is dropped for the newest, because meters are lifetime totals.
/// [`Spool::dropped`] counts these.
pub const MAX_SPOOLED_OBSERVATIONS: u64 = 1_000_000;

/// Numbers reserved by one synced write: so many that a slow disk seldom holds up an append.
const SEQUENCE_RESERVATION: u64 = 1_000_000;

/// So many deferred observations fill a log entry, and wait no longer.
const MAX_DEFERRED: u64 = 500;

/// The disk failed; the node cannot keep observations.
#[derive(Debug, thiserror::Error)]
#[error("spool: {0}")]
pub struct SpoolError(pub String);

impl From<NodeDbError> for SpoolError {
    fn from(error: NodeDbError) -> Self {
        SpoolError(error.to_string())
    }
}

/// The disk below a spool. An observation's key is its number, big-endian.
pub trait SpoolStore: Send + Sync {
    /// Records with a synced write that the numbers below this one may be in use.
    fn reserve(&self, below: u64) -> Result<(), SpoolError>;
    /// Stores all of the observations, or none.
    fn insert(&self, observations: &[Observation]) -> Result<(), SpoolError>;
    /// Visits keys and values from a number on, until `visit` returns false.
    fn scan(&self, from: u64, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SpoolError>;
    fn remove(&self, keys: &[Vec<u8>]) -> Result<(), SpoolError>;
    /// A time that has passed for certain, or 0.
    fn cluster_time_ms(&self) -> u64;
    /// The id of a new run of numbers; 0 stands for none.
    fn new_run(&self) -> u32 {
        0
    }
}

impl SpoolStore for NodeDb {
    fn reserve(&self, below: u64) -> Result<(), SpoolError> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(META)?, key::SPOOL_RESERVED, below.to_be_bytes());
        Ok(self.write_synced(batch)?)
    }

    fn insert(&self, observations: &[Observation]) -> Result<(), SpoolError> {
        let family = self.family(SPOOL)?;
        let mut batch = WriteBatch::default();
        for observation in observations {
            batch.put_cf(family, observation.seq.to_be_bytes(), observation.encode_to_vec());
        }
        Ok(self.write(batch)?)
    }

    fn scan(&self, from: u64, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SpoolError> {
        let mut iterator = self.db().raw_iterator_cf(self.family(SPOOL)?);
        iterator.seek(from.to_be_bytes());
        while iterator.item().is_some_and(|(key, value)| visit(key, value)) {
            iterator.next();
        }
        Ok(iterator.status().map_err(|reason| NodeDbError::new("walk the spool", reason))?)
    }

    /// Keys are deleted one by one, not as a range. Trims happen several times a second, and RocksDB sorts a memtable's
    /// deleted ranges again for each reader. Where they overlap, that takes quadratic memory: 900 MB after half an hour
    /// with 60 devices.
    fn remove(&self, keys: &[Vec<u8>]) -> Result<(), SpoolError> {
        let family = self.family(SPOOL)?;
        let mut batch = WriteBatch::default();
        keys.iter().for_each(|key| batch.delete_cf(family, key));
        Ok(self.write(batch)?)
    }

    fn cluster_time_ms(&self) -> u64 {
        let meta = self.view().ok().and_then(|view| rows::meta(&view).ok());
        meta.map_or(0, |meta| meta.claim_renewed_at_ms)
    }

    fn new_run(&self) -> u32 {
        // A machine that is reverted with its memory repeats its random numbers.
        let mixed = rand::random::<u64>() ^ clock::now().0;
        u32::try_from(mixed % u64::from(u32::MAX)).unwrap_or(0) + 1
    }
}

/// What a spool continues from.
pub struct SpoolStart {
    /// The last value of [`SpoolStore::reserve`].
    pub reserved: u64,
    /// The node's highest committed number.
    pub committed: u64,
    pub is_held: bool,
}

fn parse_number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().map(u64::from_be_bytes).ok()
}

/// The node's spool; clones share it. Its calls take microseconds, except for one synced write in every million
/// appends.
#[derive(Clone)]
pub struct Spool {
    store: Arc<dyn SpoolStore>,
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

impl std::fmt::Debug for Spool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Spool({} waiting)", self.len())
    }
}

struct State {
    /// The next sequence number to assign.
    next: u64,
    /// Numbers below this are reserved on disk.
    reserved: u64,
    /// No stored observation has a lower number. There may be gaps between this and `next`.
    first: u64,
    /// How many observations are stored.
    len: u64,
    dropped: u64,
    limit: u64,
    /// Until then, the stored observations wait for more.
    due_at: Instant,
    late: Option<LateObservations>,
    run: u32,
    run_began: ClockSample,
    /// Nothing is due until the readings of the node's former data are committed (`inherited`).
    is_held: bool,
}

impl State {
    /// Notes the clock with which the observations `numbers` were made. `cluster_ms` is a time that has passed for certain.
    fn track_clock(&mut self, numbers: Range<u64>, now: ClockSample, cluster_ms: u64) {
        if let Some(late) = &mut self.late
            && late.numbers.end == numbers.start
            && late.has_same_clock(now)
        {
            late.numbers.end = numbers.end;
        } else if now.wall_ms + rows::CLOCK_TOLERANCE_MS < cluster_ms {
            self.late = Some(LateObservations { numbers, found_at: now });
        }
    }
}

impl Spool {
    /// Opens the spool of `node`. Numbering continues above every number that was used or committed before.
    pub(crate) fn open(store: &NodeDb, node: NodeId, limit: u64) -> Result<Self, SpoolError> {
        let reserved = store.meta(key::SPOOL_RESERVED)?.and_then(|bytes| parse_number(&bytes)).unwrap_or(0);
        let committed = rows::recorded_through(&store.view()?, node);
        let committed = committed.map_err(|error| SpoolError(error.to_string()))?;

        let start = SpoolStart { reserved, committed, is_held: inherited::has_any(store)? };
        Spool::on_store(Arc::new(store.clone()), start, limit)
    }

    /// Opens a spool of at most `limit` observations on any store.
    pub fn on_store(store: Arc<dyn SpoolStore>, start: SpoolStart, limit: u64) -> Result<Self, SpoolError> {
        let SpoolStart { reserved, committed, is_held } = start;
        let mut first = None;
        let mut len = 0;
        store.scan(0, &mut |key, _| {
            first.get_or_insert(parse_number(key).unwrap_or(0));
            len += 1;
            true
        })?;

        // If the committed number is `u64::MAX`, no number is left, and `append_all` reports that.
        let next = reserved.max(committed.saturating_add(1)).max(1);
        let state = State {
            next,
            reserved: 0,
            first: first.unwrap_or(next),
            len,
            dropped: 0,
            limit,
            due_at: clock::monotonic(),
            late: None,
            run: 0,
            run_began: ClockSample::now(),
            is_held,
        };
        Ok(Spool { store, state: Arc::new(Mutex::new(state)), changed: Arc::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Stores an observation under the next sequence number, and returns that number.
    pub fn append(&self, observation: Observation) -> Result<u64, SpoolError> {
        self.append_all(vec![observation])
    }

    /// Stores observations in one write, so that a failure stores none. Returns the number of the last one, or 0 if
    /// there are none.
    pub fn append_all(&self, observations: Vec<Observation>) -> Result<u64, SpoolError> {
        self.append_deferred(observations, Duration::ZERO)
    }

    /// Like [`Spool::append_all`], for observations whose commit may wait for up to `delay`.
    pub fn append_deferred(
        &self,
        observations: Vec<Observation>,
        delay: Duration,
    ) -> Result<u64, SpoolError> {
        self.append_at(observations, delay, ClockSample::now(), self.store.cluster_time_ms())
    }

    fn append_at(
        &self,
        observations: Vec<Observation>,
        delay: Duration,
        now: ClockSample,
        cluster_ms: u64,
    ) -> Result<u64, SpoolError> {
        let Some(count) = u64::try_from(observations.len()).ok().filter(|count| *count > 0) else {
            return Ok(0);
        };

        let mut state = self.state();
        let next = state
            .next
            .checked_add(count)
            .ok_or_else(|| SpoolError("the sequence numbers are used up".to_owned()))?;
        if next > state.reserved {
            let reserved = next.saturating_add(SEQUENCE_RESERVATION);
            self.store.reserve(reserved)?;
            state.reserved = reserved;
        }

        if state.run == 0 || !state.run_began.has_same_clock(now) {
            state.run = self.store.new_run();
            state.run_began = now;
        }

        let run = state.run;
        let first = state.next;
        let numbered =
            (first..next).zip(observations).map(|(seq, observation)| Observation { seq, run, ..observation });
        self.store.insert(&Vec::from_iter(numbered))?;
        state.track_clock(first..next, now, cluster_ms);

        let delay = if state.len + count < MAX_DEFERRED { delay } else { Duration::ZERO };
        let due_at = clock::monotonic() + delay;
        if state.len == 0 || due_at < state.due_at || delay.is_zero() {
            state.due_at = due_at;
            self.changed.notify_one();
        }

        state.next = next;
        if state.len == 0 {
            state.first = first;
        }
        state.len += count;
        self.drop_oldest(&mut state)?;
        Ok(state.next - 1)
    }

    /// Makes the deferred observations due now.
    pub fn flush(&self) {
        self.state().due_at = clock::monotonic();
        self.changed.notify_one();
    }

    pub(crate) fn end_hold(&self) {
        self.state().is_held = false;
        self.changed.notify_one();
    }

    /// Waits until observations are due for their commit. Only one task may call it.
    pub async fn wait_until_due(&self) {
        while self.head().is_none() {
            let due_at = self.state().due_at;
            let is_held = self.state().is_held;
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = clock::sleep_until(due_at), if !self.is_empty() && !is_held => {}
            }
        }
    }

    fn drop_oldest(&self, state: &mut State) -> Result<(), SpoolError> {
        let excess = state.len.saturating_sub(state.limit);
        if excess == 0 {
            return Ok(());
        }

        let mut keys = Vec::new();
        self.store.scan(state.first, &mut |key, _| {
            keys.push(key.to_vec());
            state.first = parse_number(key).unwrap_or(state.first).saturating_add(1);
            (keys.len() as u64) < excess
        })?;

        self.store.remove(&keys)?;
        state.len -= excess;
        state.dropped += excess;
        Ok(())
    }

    /// Returns up to `limit` of the oldest observations, encoded.
    pub fn peek(&self, limit: usize) -> Result<Vec<Bytes>, SpoolError> {
        let mut page = self.read_oldest(limit)?;
        let late = self.state().late.clone();
        if let Some(late) = late {
            late.correct(&mut page, ClockSample::now());
        }
        Ok(page)
    }

    fn read_oldest(&self, limit: usize) -> Result<Vec<Bytes>, SpoolError> {
        let (first, next) = {
            let state = self.state();
            (state.first, state.next)
        };
        if first == next || limit == 0 {
            return Ok(Vec::new());
        }

        // Beginning at `first` avoids iterating over the tombstones of trimmed observations.
        let mut page = Vec::new();
        self.store.scan(first, &mut |_, value| {
            page.push(Bytes::copy_from_slice(value));
            page.len() < limit
        })?;
        Ok(page)
    }

    /// Deletes all observations up to and including this number.
    pub fn trim(&self, through: u64) -> Result<(), SpoolError> {
        let mut state = self.state();
        let through = through.min(state.next.saturating_sub(1));
        if state.len == 0 || through < state.first {
            return Ok(());
        }

        let mut keys = Vec::new();
        self.store.scan(state.first, &mut |key, _| {
            let is_trimmed = *key <= through.to_be_bytes()[..];
            keys.extend(is_trimmed.then(|| key.to_vec()));
            is_trimmed
        })?;

        self.store.remove(&keys)?;
        state.first = through.saturating_add(1);
        state.len = state.len.saturating_sub(keys.len() as u64);
        state.late.take_if(|late| late.numbers.end <= through + 1);
        Ok(())
    }

    /// A number that changes whenever the oldest observations are trimmed. `None` while none is due.
    pub fn head(&self) -> Option<u64> {
        let state = self.state();
        let is_due = state.len > 0 && !state.is_held && state.due_at <= clock::monotonic();
        // Dropping the oldest at the limit is no progress.
        is_due.then(|| state.first.saturating_sub(state.dropped))
    }

    /// How many observations are stored.
    pub fn len(&self) -> u64 {
        self.state().len
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many observations were dropped at the limit since this start.
    pub fn dropped(&self) -> u64 {
        self.state().dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(spool: &Spool) -> Vec<u64> {
        let page = spool.peek(100).unwrap();
        page.iter().map(|stored| Observation::decode(stored.clone()).unwrap().seq).collect()
    }

    #[test]
    fn spool_trim_leaves_no_range_deletions_and_sequence_numbers_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let spool = Spool::open(&store, NodeId(1), MAX_SPOOLED_OBSERVATIONS).unwrap();

        for round in 0..20 {
            let last = spool.append_all(vec![Observation::default(); 3]).unwrap();
            spool.trim(last - 1).unwrap();
            assert_eq!((numbers(&spool), spool.len()), (vec![last], 1), "round {round}");
        }

        let family = store.family(SPOOL).unwrap();
        store.db().flush_cf(family).unwrap();
        let properties =
            store.db().property_value_cf(family, "rocksdb.aggregated-table-properties").unwrap().unwrap();
        assert!(properties.contains("# range deletions=0;"), "readers pay for each: {properties}");

        drop(spool);
        let reopened = Spool::open(&store, NodeId(1), MAX_SPOOLED_OBSERVATIONS).unwrap();
        assert_eq!(numbers(&reopened), [60], "the rest survives a restart");
        let next = reopened.append(Observation::default()).unwrap();
        assert!(next > 60, "no number is given twice");

        reopened.trim(u64::MAX).unwrap();
        assert!(reopened.is_empty() && numbers(&reopened).is_empty());
        assert!(reopened.append(Observation::default()).unwrap() > next);
    }

    #[test]
    fn spooled_observations_follow_a_jump_forward_only_if_the_clock_was_behind() {
        const DAY_MS: u64 = rows::DAY_MS;
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::open(&NodeDb::open(dir.path()).unwrap(), NodeId(1), 9).unwrap();
        let now = ClockSample::now();
        let append = |clock_days_ago: u64, claim_days_ago: u64| {
            let wall_ms = now.wall_ms - clock_days_ago * DAY_MS;
            let observation = Observation { at_ms: wall_ms, ..Observation::default() };
            let cluster_ms = now.wall_ms - claim_days_ago * DAY_MS;
            spool
                .append_at(vec![observation], Duration::ZERO, ClockSample { wall_ms, ..now }, cluster_ms)
                .unwrap();
        };
        let days_off = |encoded: Bytes| {
            let off_ms = Observation::decode(encoded).unwrap().at_ms.abs_diff(now.wall_ms);
            (off_ms + DAY_MS / 2) / DAY_MS
        };

        // Before a suspension.
        append(2, 2);
        // The clock is behind. It still is when it has passed the last claim that this node knows.
        append(900, 0);
        append(900, 900);
        // It is set right.
        append(0, 0);

        assert_eq!(Vec::from_iter(spool.peek(9).unwrap().into_iter().map(days_off)), [2, 0, 0, 0]);
    }

    #[test]
    fn full_spool_drops_the_oldest_observations() {
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::open(&NodeDb::open(dir.path()).unwrap(), NodeId(1), 3).unwrap();

        let last = spool.append_all(vec![Observation::default(); 5]).unwrap();
        assert_eq!(numbers(&spool), [last - 2, last - 1, last]);
        assert_eq!((spool.len(), spool.dropped()), (3, 2));
    }

    #[test]
    fn deferred_observation_is_stored_at_once_and_due_after_a_flush_an_urgent_one_or_a_full_batch() {
        const HOUR: Duration = Duration::from_secs(3_600);
        let dir = tempfile::TempDir::new().unwrap();
        let spool = Spool::open(&NodeDb::open(dir.path()).unwrap(), NodeId(1), 1_000).unwrap();
        let defer = |count| spool.append_deferred(vec![Observation::default(); count], HOUR).unwrap();
        let causes: [&dyn Fn(); 3] =
            [&|| spool.flush(), &|| _ = spool.append(Observation::default()), &|| _ = defer(499)];

        for cause in causes {
            let first = defer(1);
            assert_eq!((spool.peek(9).unwrap().len(), spool.head()), (1, None));

            cause();
            let last = defer(1);
            assert_eq!(spool.head(), Some(first));
            spool.trim(last).unwrap();
        }
    }
}
