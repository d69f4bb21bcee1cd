//! Lost groups: canaries that the search no longer waits for, because they have stopped answering.
//!
//! Their branch may be down. Hosts farther away then cannot confirm the silence beside them, so the engine's owner learns which
//! ranges it must search again, and when one of the hosts answers.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::canaries::{Canary, MAX_GROUPS, RangeKey};
use super::throttle::PathFailure;
use super::{MINUTE, SECOND};

/// A group is asked again after an eighth of the time for which it has been lost, within these limits.
const MIN_CHECK_INTERVAL: u64 = 4 * SECOND;
const MAX_CHECK_INTERVAL: u64 = 10 * MINUTE;

pub(super) struct LostGroup {
    pub(super) hosts: Vec<Canary>,
    /// It concerns the ranges whose [`RangeKey::distance`] is less than this.
    pub(super) distance: u128,
    pub(super) lost_at: u64,
    pub(super) checked_at: u64,
    /// Its failure, if the search may have caused that.
    pub(super) failure: Option<PathFailure>,
}

#[derive(Default)]
pub(super) struct LostGroups {
    /// At most [`MAX_GROUPS`]. Further ones are forgotten.
    groups: BTreeMap<RangeKey, LostGroup>,
    has_changed: bool,
}

impl LostGroups {
    pub(super) fn insert(&mut self, key: RangeKey, group: LostGroup) {
        if self.groups.len() < MAX_GROUPS {
            self.groups.insert(key, group);
            self.has_changed = true;
        }
    }

    pub(super) fn remove(&mut self, key: RangeKey) -> Option<LostGroup> {
        self.groups.remove(&key).inspect(|_| self.has_changed = true)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Canary) -> bool) {
        let before = self.groups.len();
        self.groups.retain(|_, group| {
            group.hosts.retain(&is_kept);
            !group.hosts.is_empty()
        });
        self.has_changed |= self.groups.len() < before;
    }

    pub(super) fn hosts(&self, key: RangeKey) -> &[Canary] {
        self.groups.get(&key).map_or(&[], |group| &group.hosts)
    }

    /// The lost group that concerns a range, and shares a longer prefix with it than the group that has `answered`.
    pub(super) fn beside(&self, range: RangeKey, answered: Option<RangeKey>) -> Option<RangeKey> {
        let shared_bits = |key: RangeKey| key.distance(range).leading_zeros();
        let near = self.groups.range(range.neighbourhood());

        near.filter(|(key, group)| key.distance(range) < group.distance)
            .map(|(key, _)| *key)
            .max_by_key(|key| shared_bits(*key))
            .filter(|key| answered.is_none_or(|answered| shared_bits(*key) > shared_bits(answered)))
    }

    /// The groups of these ranges whose next check is due.
    pub(super) fn due(&self, ranges: &BTreeSet<IpNet>, now: u64) -> Vec<RangeKey> {
        let is_due = |group: &LostGroup| {
            let interval =
                (now.saturating_sub(group.lost_at) / 8).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
            now >= group.checked_at + interval
        };
        let due = self.groups.iter().filter(|(key, group)| is_due(group) && ranges.contains(&key.prefix()));
        due.map(|(key, _)| *key).collect()
    }

    /// The host that gets a group's next check, which counts as sent. Those that may be asked take turns.
    pub(super) fn next_host(
        &mut self,
        key: RangeKey,
        may_ask: impl Fn(&Canary) -> bool,
        now: u64,
    ) -> Option<&Canary> {
        let group = self.groups.get_mut(&key)?;
        let host = group.hosts.iter_mut().filter(|host| may_ask(host)).min_by_key(|host| host.unanswered)?;

        host.unanswered = host.unanswered.saturating_add(1);
        group.checked_at = now;
        Some(host)
    }

    /// The ranges of all groups, if they have changed since the last call.
    pub(super) fn take_ranges(&mut self) -> Option<BTreeSet<IpNet>> {
        std::mem::take(&mut self.has_changed).then(|| self.groups.keys().map(|key| key.prefix()).collect())
    }
}
