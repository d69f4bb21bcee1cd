//! The tasks in networks with a `rate` of their own. Only a few run in each, so that they take no other network's capacity.

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::NetworkRate;

/// The running and the waiting tasks of one kind, by a key.
#[derive(Clone, Debug)]
pub(super) struct SlowTasks<Key> {
    /// The network of each task.
    running: BTreeMap<Key, usize>,
    /// The tasks that were due while their network had no room. They are in no other queue.
    waiting: BTreeMap<usize, BTreeSet<Key>>,
}

impl<Key> Default for SlowTasks<Key> {
    fn default() -> Self {
        SlowTasks { running: BTreeMap::new(), waiting: BTreeMap::new() }
    }
}

impl<Key: Ord + Clone> SlowTasks<Key> {
    pub(super) fn running(&self) -> usize {
        self.running.len()
    }

    /// Whether a task that is due may begin. If not, it waits for the end of another in its network.
    pub(super) fn admit(&mut self, key: &Key, rate: Option<NetworkRate>) -> bool {
        let Some(rate) = rate else { return true };
        let running = self.running.values().filter(|network| **network == rate.network).count();

        let has_room = running < max_tasks(rate);
        if has_room {
            self.running.insert(key.clone(), rate.network);
        } else {
            self.waiting.entry(rate.network).or_default().insert(key.clone());
        }
        has_room
    }

    /// Records the end of any task. Returns those that must be queued again.
    pub(super) fn end(&mut self, key: &Key) -> BTreeSet<Key> {
        self.running.remove(key).and_then(|network| self.waiting.remove(&network)).unwrap_or_default()
    }
}

/// Enough tasks to use the rate while some of them wait for answers.
fn max_tasks(rate: NetworkRate) -> usize {
    (rate.packets_per_second as usize / 5).clamp(2, 32)
}
