//! Bounded map that keeps the recently used entries (an approximate LRU cache with two generations).

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use crate::in_flight::KeyedHashBuilder;

/// A used entry moves to the young generation. When that reaches half of the capacity, it replaces the old
/// generation, whose entries are dropped.
#[derive(Debug)]
pub(crate) struct BoundedMap<K, V, const CAPACITY: usize> {
    young: HashMap<K, V, KeyedHashBuilder>,
    old: HashMap<K, V, KeyedHashBuilder>,
}

impl<K, V, const CAPACITY: usize> Default for BoundedMap<K, V, CAPACITY> {
    fn default() -> Self {
        BoundedMap { young: HashMap::default(), old: HashMap::default() }
    }
}

impl<K: Copy + Eq + Hash, V: Default, const CAPACITY: usize> BoundedMap<K, V, CAPACITY> {
    /// The entry for `key`, if there is one. This counts as a use.
    pub(crate) fn get(&mut self, key: K) -> Option<&mut V> {
        self.rotate_if_full();
        match self.young.entry(key) {
            Entry::Occupied(occupied) => Some(occupied.into_mut()),
            Entry::Vacant(vacant) => Some(vacant.insert(self.old.remove(&key)?)),
        }
    }

    /// The entry for `key`, inserted with the default value if it is missing.
    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V {
        self.rotate_if_full();
        let old = &mut self.old;
        self.young.entry(key).or_insert_with(|| old.remove(&key).unwrap_or_default())
    }

    fn rotate_if_full(&mut self) {
        if self.young.len() >= CAPACITY / 2 {
            self.old = std::mem::take(&mut self.young);
        }
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.young.iter().chain(&self.old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_map_stays_within_its_capacity_and_keeps_recently_used_entries() {
        let mut map = BoundedMap::<u32, u32, 1000>::default();
        *map.get_or_default(0) = 5;

        for n in 1..30_000 {
            *map.get_or_default(n) += 1;
            if n % 100 == 0 {
                assert_eq!(map.get(0), Some(&mut 5));
                assert!(map.iter().count() <= 1000);
            }
        }

        assert_eq!(map.get(1), None);
        assert_eq!(*map.get_or_default(1), 0, "an evicted entry starts again from the default");
    }
}
