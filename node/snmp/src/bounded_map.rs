//! A map with a bound that keeps what was used lately.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use crate::in_flight::Keyed;

/// Two generations: what is used moves to the young one; when that has grown to half of the bound it becomes the old one,
/// and the old one is forgotten.
#[derive(Debug)]
pub(crate) struct Recent<K, V, const MOST: usize> {
    young: HashMap<K, V, Keyed>,
    old: HashMap<K, V, Keyed>,
}

impl<K, V, const MOST: usize> Default for Recent<K, V, MOST> {
    fn default() -> Self {
        Recent { young: HashMap::default(), old: HashMap::default() }
    }
}

impl<K: Copy + Eq + Hash, V: Default, const MOST: usize> Recent<K, V, MOST> {
    /// What is known of `key`.
    pub(crate) fn get(&mut self, key: K) -> Option<&mut V> {
        self.make_room();
        match self.young.entry(key) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(room) => Some(room.insert(self.old.remove(&key)?)),
        }
    }

    /// What is known of `key`, beginning now if nothing is.
    pub(crate) fn meet(&mut self, key: K) -> &mut V {
        self.make_room();
        let old = &mut self.old;
        self.young.entry(key).or_insert_with(|| old.remove(&key).unwrap_or_default())
    }

    fn make_room(&mut self) {
        if self.young.len() >= MOST / 2 {
            self.old = std::mem::take(&mut self.young);
        }
    }

    /// All that is known, in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.young.iter().chain(&self.old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_what_is_used_stays() {
        let mut recent = Recent::<u32, u32, 1000>::default();
        *recent.meet(0) = 5;
        for n in 1..30_000 {
            *recent.meet(n) += 1;
            if n % 100 == 0 {
                assert_eq!(recent.get(0), Some(&mut 5));
                assert!(recent.iter().count() <= 1000);
            }
        }
        assert_eq!(recent.get(1), None);
        assert_eq!(*recent.meet(1), 0, "it begins anew");
    }
}
