//! Bounded in-memory store for values that are needed again a few requests later, under random keys.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Values that expire. When the store is full, the oldest value is dropped.
pub struct ExpiringStore<T> {
    capacity: usize,
    lifetime: Duration,
    /// Oldest first.
    entries: Mutex<VecDeque<Entry<T>>>,
}

struct Entry<T> {
    key: String,
    stored_at: Instant,
    value: T,
}

impl<T> ExpiringStore<T> {
    /// An empty store.
    pub const fn new(capacity: usize, lifetime: Duration) -> Self {
        ExpiringStore { capacity, lifetime, entries: Mutex::new(VecDeque::new()) }
    }

    /// Stores a value and returns its key, which cannot be guessed. `None` if the system has no randomness.
    pub fn insert(&self, value: T) -> Option<String> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).ok()?;
        let key = data_encoding::HEXLOWER.encode(&random);

        let mut entries = self.unexpired();
        if entries.len() >= self.capacity {
            entries.pop_front();
        }
        entries.push_back(Entry { key: key.clone(), stored_at: Instant::now(), value });
        Some(key)
    }

    /// Removes and returns the value of a key, if `is_allowed` accepts it.
    pub(crate) fn take(&self, key: &str, is_allowed: impl Fn(&T) -> bool) -> Option<T> {
        let mut entries = self.unexpired();
        let index = entries.iter().position(|entry| entry.key == key && is_allowed(&entry.value))?;
        entries.remove(index).map(|entry| entry.value)
    }

    /// Drops all but the newest `keep` of the values that `matches` selects.
    pub(crate) fn limit(&self, keep: usize, matches: impl Fn(&T) -> bool) {
        let mut entries = self.unexpired();
        let mut excess = entries.iter().filter(|entry| matches(&entry.value)).count().saturating_sub(keep);
        entries.retain(|entry| {
            let is_dropped = excess > 0 && matches(&entry.value);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
    }

    /// Locks the entries and drops the expired ones.
    fn unexpired(&self) -> MutexGuard<'_, VecDeque<Entry<T>>> {
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.stored_at.elapsed() < self.lifetime);
        entries
    }
}

impl<T: Clone> ExpiringStore<T> {
    /// Returns a copy of the value of a key.
    pub fn get(&self, key: &str) -> Option<T> {
        self.unexpired().iter().find(|entry| entry.key == key).map(|entry| entry.value.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiring_store_drops_the_oldest_values_beyond_its_capacity_or_a_limit() {
        let store = ExpiringStore::new(3, Duration::MAX);
        let keys = [1, 2, 3, 4].map(|value| store.insert(value).unwrap());
        assert_eq!(keys.each_ref().map(|key| store.get(key)), [None, Some(2), Some(3), Some(4)]);

        store.limit(1, |value| value % 2 == 0);
        assert_eq!(keys.each_ref().map(|key| store.get(key)), [None, None, Some(3), Some(4)]);
    }

    #[test]
    fn expiring_store_value_can_be_taken_only_once_and_expires() {
        let store = ExpiringStore::new(3, Duration::MAX);
        let key = store.insert(1).unwrap();
        assert_eq!([false, true, true].map(|allowed| store.take(&key, |_| allowed)), [None, Some(1), None]);

        let expired = ExpiringStore::new(3, Duration::ZERO);
        assert_eq!(expired.get(&expired.insert(1).unwrap()), None);
    }
}
